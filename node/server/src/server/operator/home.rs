//! Operator routes of a home: service credentials, receipts, and disclosures.

use super::handler::{Body, Caller, Reply, ThisNode, confirm, parse, to_failure};
use crate::server::state::NodeState;
use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_authz::orders::order_id;
use quorate_authz::service::service_id;
use quorate_core::types::{CustodianId, HomeId};
use quorate_home::command::ServiceChange;
use quorate_home::register::DISCLOSURES_READ_MAX;
use quorate_home_node::Home;
use quorate_http::home_api::HomeError;
use quorate_http::input::{JsonBody, Segments};
use quorate_http::problem::{self, Failure, HttpResult};
use quorate_protocol::api::Status;
use quorate_protocol::api::disclosure::objects::ObjectsOf;
use quorate_protocol::api::disclosure::{ExecuteOrder, SignedPart, signed_bytes};
use quorate_protocol::api::journal::{JournalPage, ReceiptView};
use quorate_protocol::api::moves::*;
use quorate_protocol::api::officers::STATEMENT_BODY_BYTES_MAX;
use quorate_protocol::api::operator::{MoveObjects, PlacementView};
use quorate_protocol::api::register::*;
use quorate_protocol::api::services::*;
use quorate_protocol::backup::{BACKUP_FILE_BYTES_MAX, BackupRequest, RestoreRequest};
use quorate_protocol::takeover::TakeoverRequest;
use std::sync::Arc;

/// A journal cursor consists of a time, a custodian's name and an entry number.
const CURSOR_BYTES_MAX: usize = 64;
/// How often a disclosure is renumbered because a concurrent one took its number.
const ATTEMPTS_MAX: usize = 8;

pub fn routes() -> Router<Arc<NodeState>> {
    Router::new()
        .route("/v1/deployment", get(show_deployment))
        .route("/v1/backup", post(backup))
        .route("/v1/move", get(show_move).post(start_move))
        .route("/v1/move/plan", post(plan_move))
        .route("/v1/move/pace", post(pace_move))
        .route("/v1/service-credentials", get(list_services).post(enrol_service))
        .route("/v1/service-credentials/{service}/revoke", post(revoke_service))
        .route("/v1/objects", get(show_objects))
        .route("/v1/objects/move", post(move_objects))
        .route("/v1/journal/{shard}/{after}", get(read_journal))
        .route("/v1/receipts/{custodian}/{entry}", get(prove_receipt))
        .route("/v1/orders/{order}/execute", post(execute_order))
        .route("/v1/disclosures", post(record_disclosure))
        .route("/v1/disclosures/{after}", get(list_disclosures))
}

fn home(node: &NodeState) -> HttpResult<&Arc<Home>> {
    node.home().ok_or_else(|| problem::WRONG_ROLE.because("only a home has this route"))
}

async fn show_deployment(node: ThisNode) -> Reply<Status> {
    Ok(Json(home(&node)?.status().await))
}

async fn backup(
    node: ThisNode,
    by: Caller,
    JsonBody(request): JsonBody<BackupRequest, BACKUP_FILE_BYTES_MAX>,
) -> Reply<serde_json::Value> {
    match request {
        BackupRequest::Begin { .. } => tracing::info!(operator = by.name, "beginning a backup"),
        BackupRequest::Disable => tracing::warn!(operator = by.name, "disabling backups"),
        BackupRequest::Restore(backup, RestoreRequest::Begin { .. }) => {
            tracing::warn!(operator = by.name, backup, "beginning a restore")
        }
        BackupRequest::Takeover(TakeoverRequest::Prepare { .. }) => {
            tracing::warn!(operator = by.name, "beginning a takeover")
        }
        _ => {}
    }
    Ok(Json(node.backups.answer(home(&node)?, request).await.map_err(to_failure)?))
}

async fn show_move(node: ThisNode) -> Reply<MoveProgress> {
    Ok(Json(home(&node)?.move_progress().await.map_err(to_failure)?))
}

fn policy_file(node: &NodeState) -> HttpResult<String> {
    let path = node.config.trust.policy.clone().unwrap_or_default();
    std::fs::read_to_string(&path)
        .map_err(|e| Failure::unavailable(format!("cannot read {}: {e}", path.display())))
}

type MoveBody = JsonBody<MoveRequest, MOVE_BODY_BYTES_MAX>;

async fn plan_move(node: ThisNode, JsonBody(request): MoveBody) -> Reply<MovePlan> {
    Ok(Json(home(&node)?.plan_move(request, policy_file(&node)?).await.map_err(to_failure)?.0))
}

async fn start_move(
    node: ThisNode,
    by: Caller,
    JsonBody(request): MoveBody,
) -> Reply<MoveProgress> {
    let progress =
        home(&node)?.start_move(request, policy_file(&node)?).await.map_err(to_failure)?;
    tracing::warn!(operator = by.name, policy = progress.policy, "started a move of shares");
    Ok(Json(progress))
}

async fn pace_move(
    node: ThisNode,
    by: Caller,
    JsonBody(pace): Body<MovePace>,
) -> Reply<MoveProgress> {
    tracing::warn!(
        operator = by.name,
        paused = pace.paused,
        "pausing or resuming a move of shares"
    );
    Ok(Json(home(&node)?.pace_move(pace).await.map_err(to_failure)?))
}

async fn list_services(node: ThisNode) -> Reply<ServicesView> {
    let rows = home(&node)?.services().await.map_err(to_failure)?;
    Ok(Json(ServicesView { services: rows.value.iter().map(ServiceView::from).collect() }))
}

async fn enrol_service(
    node: ThisNode,
    by: Caller,
    JsonBody(request): JsonBody<EnrolService, SERVICE_BODY_BYTES_MAX>,
) -> Reply {
    let home = home(&node)?;
    let key = request.key().map_err(|e| problem::INVALID.because(e))?;
    let (service, by) = (service_id(&key.public), by.0.name);
    tracing::warn!(operator = by, %service, name = key.name, "enrolling a service credential");
    home.change_service(ServiceChange::Enrol { key, by }).await.map_err(to_failure)?;
    confirm(format!("Enrolled service credential {service}."))
}

async fn revoke_service(node: ThisNode, by: Caller, Path(id): Path<String>) -> Reply {
    let (service, home) = (parse("service", &id)?, home(&node)?);
    tracing::warn!(operator = by.name, %service, "revoking a service credential");
    home.change_service(ServiceChange::End { service }).await.map_err(to_failure)?;
    confirm(format!("Revoked service credential {service}."))
}

async fn show_objects(node: ThisNode) -> Reply<Vec<PlacementView>> {
    Ok(Json(home(&node)?.place_objects(None).await.map_err(to_failure)?))
}

async fn move_objects(
    node: ThisNode,
    by: Caller,
    JsonBody(step): Body<MoveObjects>,
) -> Reply<Vec<PlacementView>> {
    // A path would let an operator's certificate write to the node's file system.
    if step.bucket.as_ref().is_some_and(|url| !url.starts_with("s3://")) {
        return Err(problem::INVALID.because("the target must be s3://BUCKET/PREFIX or `disks`"));
    }
    let shards = home(&node)?.place_objects(Some(step.clone())).await.map_err(to_failure)?;
    if step.start {
        tracing::warn!(operator = by.name, bucket = step.bucket, "moving large objects");
    }
    Ok(Json(shards))
}

async fn read_journal(node: ThisNode, path: Segments<(u32, String)>) -> Reply<JournalPage> {
    let (shard, after) = path.0;
    let Some(cursor) = hex::decode(after).ok().filter(|c| c.len() <= CURSOR_BYTES_MAX) else {
        let advice = "start with 00, and continue with `next` from each reply";
        return Err(problem::PATH_INVALID.because("invalid journal cursor").next_step(advice));
    };
    Ok(Json(home(&node)?.journal(shard, cursor).await.map_err(to_failure)?.value))
}

async fn prove_receipt(node: ThisNode, path: Segments<(CustodianId, u64)>) -> Reply<ReceiptView> {
    let (custodian, entry) = path.0;
    let proof = home(&node)?.receipt(&custodian, entry).map_err(Failure::unavailable)?;
    Ok(Json(ReceiptView { proof }))
}

/// Returns one part of an order's result. The shard leader seals it, and this node signs it.
async fn execute_order(
    node: ThisNode,
    by: Caller,
    Path(id): Path<String>,
    JsonBody(request): JsonBody<ExecuteOrder, STATEMENT_BODY_BYTES_MAX>,
) -> Reply<SignedPart> {
    let (home, order) = (home(&node)?, order_id(&(&request.statement).into()));
    if order != parse("order", &id)? {
        return Err(problem::INVALID.because(format!("the statement is order {order}, not {id}")));
    }
    // A large object has too many chunks to log each one.
    if !matches!(request.objects, Some(ObjectsOf::Chunk { .. })) {
        tracing::warn!(operator = by.name, %order, "executing a disclosure order");
    }
    let part = home.disclose(request).await.map_err(to_failure)?.value;
    let bytes = signed_bytes(&node.config.deployment, &part.manifest);
    let (certificate, signature) = sign(&node, &bytes)?;
    Ok(Json(SignedPart { part, certificate, signature }))
}

async fn list_disclosures(node: ThisNode, Segments(after): Segments<u64>) -> Reply<RegisterPage> {
    Ok(Json(home(&node)?.register(None, after).await.map_err(to_failure)?.value))
}

/// Numbers, signs and stores a disclosure of metadata. A repeated request adds no second entry.
async fn record_disclosure(
    node: ThisNode,
    by: Caller,
    JsonBody(metadata): JsonBody<DisclosedMetadata, DISCLOSURE_BODY_BYTES_MAX>,
) -> Reply<RegisterPage> {
    let (home, deployment) = (home(&node)?, node.config.deployment);
    let page_after = |number| list_disclosures(node.clone(), Segments(number));
    metadata.check().map_err(|e| problem::INVALID.because(e))?;
    for _ in 0..ATTEMPTS_MAX {
        let Json(newest) = page_after(u64::MAX - 1).await?;
        let before = newest.number.saturating_sub(DISCLOSURES_READ_MAX as u64);
        let recent = page_after(before).await?.0.disclosures;
        if let Some(at) = recent.iter().position(|d| d.read().is_ok_and(|d| d.told == metadata)) {
            return page_after(before + at as u64).await;
        }
        let number = newest.number + 1;
        let disclosure = Disclosure {
            deployment,
            home: HomeId::new(&node.config.cluster).map_err(|e| problem::INVALID.because(e))?,
            number,
            previous: newest.hash,
            entered_ms: home.clock().now(),
            by: by.name.clone(),
            told: metadata.clone(),
        };
        let payload = serde_json::to_string(&disclosure).map_err(Failure::unavailable)?;
        let bytes = SignedDisclosure::signed_bytes(&deployment, &payload);
        let (certificate, signature) = sign(&node, &bytes)?;
        let signed = SignedDisclosure { payload, certificate, signature };
        tracing::warn!(operator = by.name, number, "recording a disclosure of metadata");
        match home.register(Some(signed), newest.number).await {
            Err(HomeError::Statement { .. }) => continue,
            result => return Ok(Json(result.map_err(to_failure)?.value)),
        }
    }
    Err(Failure::unavailable("too many disclosures are being recorded at the same time"))
}

/// Signs with the node's own key. Returns its certificate and the signature, both in base64.
fn sign(node: &NodeState, bytes: &[u8]) -> HttpResult<(String, String)> {
    let signed = node.certs.attest(bytes);
    let signed = signed.map_err(|e| Failure::unavailable(format!("the node cannot sign: {e}")))?;
    Ok((BASE64_STANDARD.encode(signed.certificate), BASE64_STANDARD.encode(signed.signature)))
}
