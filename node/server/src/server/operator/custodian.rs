//! Operator routes of a custodian: freezes, key slots, and statements signed by officers.

use super::handler::{Body, Caller, Reply, ThisNode, parse, to_failure};
use crate::server::officers;
use crate::server::state::NodeState;
use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_core::types::KeyId;
use quorate_custodian_node::{Custodian, Recorded};
use quorate_http::input::JsonBody;
use quorate_http::problem::{self, Failure, HttpResult};
use quorate_protocol::api::erasures::ErasuresView;
use quorate_protocol::api::keys::{KeysReply, KeysStep, KeysView};
use quorate_protocol::api::officers::*;
use quorate_protocol::api::operator::*;
use quorate_protocol::peer::FreezeScope;
use std::sync::Arc;

pub fn routes() -> Router<Arc<NodeState>> {
    Router::new()
        .route("/v1/freeze", post(freeze))
        .route("/v1/keys", get(show_keys))
        .route("/v1/keys/open", post(|n, by, body| keys(n, by, body, KeysStep::Open)))
        .route("/v1/keys/rotate", post(|n, by, body| keys(n, by, body, KeysStep::Rotate)))
        .route("/v1/keys/lock", post(|n, by, body| keys(n, by, body, KeysStep::Lock)))
        .route("/v1/keys/rekey", post(|n, by, body| keys(n, by, body, KeysStep::Rekey)))
        .route("/v1/keys/collect", post(|n, by, body| keys(n, by, body, KeysStep::Collect)))
        .route("/v1/keys/confirm", post(|n, by, body| keys(n, by, body, KeysStep::Confirm)))
        .route("/v1/keys/cancel", post(|n, by, body| keys(n, by, body, KeysStep::Cancel)))
        .route("/v1/keys/remove", post(|n, by, body| keys(n, by, body, KeysStep::Remove)))
        .route("/v1/officers", get(show_officers))
        .route("/v1/officers/statements", post(submit))
        .route("/v1/officers/proposals/{proposal}", get(show_proposal))
        .route("/v1/erasures", get(first_erasures))
        .route("/v1/erasures/{after}", get(further_erasures))
        .route("/v1/orders", get(list_orders))
        .route("/v1/orders/{order}", get(show_order))
}

fn custodian(node: &NodeState) -> HttpResult<&Custodian> {
    node.custodian().ok_or_else(|| problem::WRONG_ROLE.because("only a custodian has this route"))
}

async fn freeze(node: ThisNode, by: Caller, JsonBody(request): Body<FreezeRequest>) -> Reply {
    let (scope, reason) = (parse_scope(&request.scope)?, check_reason(request.reason)?);
    let recorded = custodian(&node)?.freeze(by.0, scope, reason).await.map_err(to_failure)?;
    let detail = match scope {
        FreezeScope::All => "Froze all chats. No share is released here until officers thaw".into(),
        FreezeScope::Chat(chat) => {
            format!("Froze chat {chat}. None of its shares is released here until officers thaw")
        }
    };
    confirm_restriction(detail, recorded)
}

async fn show_keys(node: ThisNode) -> Reply<KeysView> {
    Ok(Json(custodian(&node)?.keys_view()))
}

async fn keys<T>(
    node: ThisNode,
    by: Caller,
    body: Body<T>,
    step: fn(T) -> KeysStep,
) -> Reply<KeysReply> {
    Ok(Json(custodian(&node)?.keys_step(by.0, step(body.0)).await.map_err(to_failure)?))
}

/// The officers' signatures authorise a statement. The operator only delivers it.
async fn submit(
    node: ThisNode,
    by: Caller,
    JsonBody(request): JsonBody<SubmitStatement, STATEMENT_BODY_BYTES_MAX>,
) -> Reply {
    let recorded = custodian(&node)?
        .submit_officer_statement(by.0, (&request.statement).into())
        .await
        .map_err(to_failure)?;
    confirm_restriction(recorded.value.clone(), recorded)
}

async fn show_officers(node: ThisNode) -> Reply<OfficersView> {
    Ok(Json(officers::officers(custodian(&node)?)?))
}

async fn show_proposal(node: ThisNode, Path(id): Path<String>) -> Reply<ProposalView> {
    let found = officers::proposal(custodian(&node)?, &parse("proposal", &id)?)?;
    found.map(Json).ok_or_else(|| not_submitted("proposal", &id))
}

async fn first_erasures(node: ThisNode) -> Reply<ErasuresView> {
    list_erasures(custodian(&node)?.clone(), None).await
}

async fn further_erasures(node: ThisNode, Path(after): Path<String>) -> Reply<ErasuresView> {
    list_erasures(custodian(&node)?.clone(), Some(parse("key", &after)?)).await
}

async fn list_erasures(custodian: Custodian, after: Option<KeyId>) -> Reply<ErasuresView> {
    let unreadable = |e: String| Failure::unavailable(format!("cannot read the erasures: {e}"));
    let page =
        quorate_net::platform::spawn_blocking(move || custodian.pending_erasures(after)).await;
    Ok(Json(page.map_err(|e| unreadable(e.to_string()))?.map_err(|e| unreadable(e.0))?))
}

async fn list_orders(node: ThisNode) -> Reply<OrdersView> {
    Ok(Json(officers::orders(custodian(&node)?)?))
}

async fn show_order(node: ThisNode, Path(id): Path<String>) -> Reply<OrderDetail> {
    let (order, custodian) = (parse("order", &id)?, custodian(&node)?.clone());
    // This may scan thousands of rows.
    let found =
        quorate_net::platform::spawn_blocking(move || officers::order(&custodian, &order)).await;
    let found =
        found.map_err(|e| Failure::unavailable(format!("cannot read the order: {e}")))??;
    found.map(Json).ok_or_else(|| not_submitted("order", &id))
}

fn not_submitted(kind: &str, id: &str) -> Failure {
    problem::NOT_SUBMITTED.because(format!("{kind} {id} was never submitted here"))
}

/// A restriction takes effect at once. Only its confirmation waits for cosignatures.
fn confirm_restriction<T>(mut detail: String, recorded: Recorded<T>) -> Reply {
    if let Some(missing) = &recorded.waits {
        detail += &format!("; not confirmed yet: {missing}");
    }
    let (entry, index) = (Some(recorded.entry), Some(recorded.position.index));
    Ok(Json(OperatorReply { detail, entry, index, waits: recorded.waits }))
}

fn check_reason(text: String) -> HttpResult<String> {
    let chars = text.chars().count();
    if (1..=REASON_CHARS_MAX).contains(&chars) && !text.chars().any(char::is_control) {
        return Ok(text);
    }
    let detail =
        format!("reason must be 1 to {REASON_CHARS_MAX} printable characters, it has {chars}");
    Err(problem::BODY_INVALID.because(detail).next_step("give a one-line reason for the auditors"))
}

fn parse_scope(text: &str) -> HttpResult<FreezeScope> {
    match text {
        "all" => Ok(FreezeScope::All),
        chat => parse("scope (`all` or a chat id)", chat).map(FreezeScope::Chat),
    }
}

pub fn format_scope(scope: FreezeScope) -> String {
    match scope {
        FreezeScope::All => "all".into(),
        FreezeScope::Chat(chat) => chat.to_string(),
    }
}
