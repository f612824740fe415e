//! Routes for the operations of planes that take no grants: operator, registry and audit.

use crate::input;
use crate::problem::HttpResult;
use axum::extract::{FromRequestParts, Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use axum::{Json, Router};
use futures::future::BoxFuture;
use quorate_protocol::api::planes::Register;
use quorate_protocol::operation::Operation;
use std::sync::Arc;

pub(crate) type BoxedReply = BoxFuture<'static, HttpResult<Response>>;

/// The state that the handlers of one plane share.
pub trait Handlers: Sized + Send + Sync + 'static {
    /// Identifies the caller. A request that it rejects is not parsed.
    type Caller: FromRequestParts<Arc<Self>> + Send + 'static;
}

/// The handler of one operation.
#[diagnostic::on_unimplemented(
    message = "the operation `{O}` has no handler",
    note = "write `impl Handle<{O}> for {Self}`"
)]
pub trait Handle<O: Operation>: Handlers {
    /// Runs the operation for the caller `by`.
    fn handle(
        &self,
        by: Self::Caller,
        operation: O,
    ) -> impl Future<Output = HttpResult<O::Reply>> + Send;
}

/// The routes of a plane. Fill it with a function of [`quorate_protocol::api::planes`].
pub struct Routes<H>(Router<Arc<H>>);

impl<H: Handlers> Default for Routes<H> {
    fn default() -> Self {
        Self(Router::new())
    }
}

impl<H: Handlers> Routes<H> {
    /// Returns a router that passes each request to `handlers`.
    pub fn served_by(self, handlers: Arc<H>) -> Router {
        self.0.with_state(handlers)
    }

    /// Takes a function pointer, so that axum's layers are compiled once for the whole plane.
    fn add(
        self,
        method: Method,
        path: &str,
        answer: fn(Arc<H>, H::Caller, Request) -> BoxedReply,
    ) -> Self {
        let method = MethodFilter::try_from(method).expect("an ordinary method");
        let handler = move |State(handlers): State<Arc<H>>, by: H::Caller, request: Request| {
            answer(handlers, by, request)
        };
        Self(self.0.route(path, on(method, handler)))
    }
}

impl<H: Handle<O>, O: Operation> Register<O> for Routes<H> {
    fn register(self) -> Self {
        // Only the client plane checks grants, so this route would serve callers without one.
        const { assert!(!O::NEEDS_GRANT, "list operations with a grant for the client plane") };
        self.add(O::METHOD, O::PATH, |handlers, by, request| {
            Box::pin(answer::<H, O>(handlers, by, request))
        })
    }
}

async fn answer<H: Handle<O>, O: Operation>(
    handlers: Arc<H>,
    by: H::Caller,
    request: Request,
) -> HttpResult<Response> {
    let (mut parts, body) = request.into_parts();
    let operation = input::operation::<O>(&mut parts, body).await?;
    let status = StatusCode::from_u16(O::STATUS).expect("operations have valid statuses");
    let reply = handlers.handle(by, operation).await?;
    Ok((status, Json(reply)).into_response())
}
