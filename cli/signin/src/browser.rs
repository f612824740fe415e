//! The routes that a person's browser visits during a login.

use crate::calls::address_of;
use crate::pages;
use crate::provider::LoginError;
use crate::service::{Rate, Service, TRIAL_ISSUER};
use crate::settings::TRIAL;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Form, Path, Query, State};
use axum::http::{Extensions, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use quorate_authz::identity::device_id;
use quorate_client::now_ms;
use quorate_http::middleware::Requester;
use quorate_signin::api::{Login, Suggested};
use quorate_signin::logins::{Flow, Identity, Recipient};
use quorate_signin::{login_id, names};
use serde::Deserialize;
use std::sync::Arc;

const FORM_BYTES_MAX: usize = 8 << 10;

type Shared = State<Arc<Service>>;

pub(crate) fn routes(service: &Service) -> Router<Arc<Service>> {
    let mut routes = Router::new()
        .route("/callback/{provider}", get(callback))
        .route("/style.css", get(pages::style));
    if service.settings.code_login {
        routes = routes.route("/code", get(code)).route("/confirm", post(confirm));
    }
    if service.settings.trial {
        routes = routes.route("/trial", get(trial_form).post(trial));
    }
    routes.layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
}

/// The fields of all queries and forms. Providers add others.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    state: String,
    code: Option<String>,
    iss: Option<String>,
    error: Option<String>,
    provider: Option<String>,
    name: String,
    ticket: String,
}

/// Opens `state`, if its login began at `provider`.
///
/// Each provider has its own redirect URI, so none can obtain another's code (RFC 9700, 4.4.2).
fn flow_at(service: &Service, provider: &str, state: &str) -> Option<Flow> {
    service.desk.lock().flow(state).filter(|flow| flow.provider == provider)
}

fn unknown_flow() -> Response {
    pages::failed(StatusCode::BAD_REQUEST, "This login is not known here, or no longer.")
}

fn require_unexpired(flow: &Flow) -> Result<(), LoginError> {
    if now_ms() < flow.expires_ms {
        Ok(())
    } else {
        Err(LoginError::new("expired", "it took too long"))
    }
}

async fn callback(
    State(service): Shared,
    extensions: Extensions,
    Path(name): Path<String>,
    Query(fields): Query<Fields>,
) -> Response {
    let flow = flow_at(&service, &name, &fields.state);
    let Some((flow, provider)) = flow.zip(service.provider(&name)) else { return unknown_flow() };
    let result = async {
        require_unexpired(&flow)?;
        let (Some(code), None) = (fields.code, &fields.error) else {
            return Err(LoginError::new(
                "denied",
                format!("{:.64}", fields.error.unwrap_or_default()),
            ));
        };
        let secrets = service.desk.lock().nonce_and_verifier(&flow);
        provider.finish(&flow, secrets, code, fields.iss.as_deref()).await
    };
    let result = result.await;
    conclude(&service, &extensions, flow, result)
}

/// Passes the result of a login to its recipient.
fn conclude(
    service: &Service,
    extensions: &Extensions,
    flow: Flow,
    result: Result<Identity, LoginError>,
) -> Response {
    let ticket = result.and_then(|identity| {
        // A thief who has the login must not use up the owner's limit, which a recovery needs.
        let mut caller = address_of(&Requester::of(extensions));
        caller.extend(identity.login.id.0);
        let counted = service.count(Rate::Logins, &caller);
        counted.map_err(|refusal| LoginError::new("rate_limited", refusal))?;
        Ok(service.desk.lock().ticket(flow.clone(), identity, now_ms(), &mut rand::rng()))
    });
    let Flow { provider, recipient, .. } = flow;
    if let Err(LoginError { code, detail }) = &ticket {
        quorate_net::warn_throttled!(provider, code, ?detail, "a login failed");
    }
    let result = ticket.as_ref().map_or_else(|error| error.code, |_| "ok");
    metrics::counter!("quorate_sign_in_logins_total", "provider" => provider, "result" => result)
        .increment(1);
    match (recipient, ticket) {
        (Recipient::Redirect { device, return_to, state }, ticket) => {
            let fields = serde_urlencoded::to_string([
                ("ticket", ticket.as_deref().ok()),
                ("error", ticket.as_ref().err().map(|error| error.code)),
                ("state", state.as_deref()),
                // Without these, a client would give the ticket to another service (RFC 9207).
                ("iss", Some(service.settings.url.as_str())),
                ("device", Some(device_id(&device).to_string().as_str())),
            ]);
            Redirect::to(&(return_to + &fields.unwrap_or_default())).into_response()
        }
        (Recipient::Code, Ok(ticket)) => pages::confirm(&service.info(), &ticket, None),
        (Recipient::Code, Err(error)) => {
            let why = match error.code {
                "denied" => "The login was cancelled.",
                "expired" => "The login took more than ten minutes.",
                "not_allowed" => "This login may not use this service. Ask its operator.",
                "rate_limited" => "You have logged in too often. Wait a few minutes.",
                "unavailable" => "The provider does not answer.",
                _ => "The provider's answer was not accepted.",
            };
            pages::failed(StatusCode::BAD_REQUEST, why)
        }
    }
}

async fn code(State(service): Shared, Query(fields): Query<Fields>) -> Response {
    let Some(provider) = fields.provider.and_then(|name| service.choose(Some(&name)).ok()) else {
        return pages::choose_provider(&service.info().providers);
    };
    match service.begin(&provider, Recipient::Code, None).await {
        Ok(url) => Redirect::to(&url).into_response(),
        Err(_) => pages::failed(StatusCode::SERVICE_UNAVAILABLE, "The provider does not answer."),
    }
}

async fn confirm(State(service): Shared, Form(fields): Form<Fields>) -> Response {
    let Some(code) = service.desk.lock().read_code(&fields.code.unwrap_or_default()) else {
        let problem = "This code is not valid. Check it, and enter it again.";
        return pages::confirm(&service.info(), &fields.ticket, Some(problem));
    };
    match service.desk.lock().confirm(&fields.ticket, &code, now_ms()) {
        Ok(()) => pages::confirmed(),
        Err(_) => {
            pages::failed(StatusCode::BAD_REQUEST, "This login has expired, or was used already.")
        }
    }
}

async fn trial_form(State(service): Shared, Query(fields): Query<Fields>) -> Response {
    let form = |_| pages::trial(&fields.state, &fields.name, None);
    flow_at(&service, TRIAL, &fields.state).map_or_else(unknown_flow, form)
}

async fn trial(
    State(service): Shared,
    extensions: Extensions,
    Form(fields): Form<Fields>,
) -> Response {
    let Some(flow) = flow_at(&service, TRIAL, &fields.state) else { return unknown_flow() };
    let Ok(name) = names::display_name(fields.name.trim_start_matches('@')) else {
        return pages::trial(
            &fields.state,
            &fields.name,
            Some("Enter a name of 1 to 64 characters."),
        );
    };
    let id = login_id(TRIAL_ISSUER, &name.to_lowercase());
    let login = Login { id, provider: TRIAL.into(), issuer: TRIAL_ISSUER.into(), linked_ms: None };
    let suggested = Suggested { username: names::username(&name).ok(), display_name: Some(name) };
    let result = require_unexpired(&flow).map(|()| Identity { login, suggested });
    conclude(&service, &extensions, flow, result)
}
