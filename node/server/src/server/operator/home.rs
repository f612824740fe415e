//! Operator routes of a home: service credentials, receipts, and disclosures.

use super::handler::{Caller, Reply, confirm, to_failure};
use crate::server::problems::{
    add_missing, contact_notes, key_file_note, node_warnings, not_ready,
};
use crate::server::state::NodeState;
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_authz::orders::order_id;
use quorate_authz::service::service_id;
use quorate_deployment::pki::person::PersonRole;
use quorate_deployment::pki::trust::bundle::Bundle;
use quorate_home::command::ServiceChange;
use quorate_home_node::Home;
use quorate_http::health::Scope;
use quorate_http::problem::{self, Failure, HttpResult};
use quorate_http::routes::Handle;
use quorate_protocol::api::Status;
use quorate_protocol::api::disclosure::objects::ObjectsOf;
use quorate_protocol::api::disclosure::{DisclosePart, SignedPart, signed_bytes};
use quorate_protocol::api::journal::*;
use quorate_protocol::api::moderation::{LiftTakedown, ListTakedowns, TakeDownChat, Takedowns};
use quorate_protocol::api::moves::*;
use quorate_protocol::api::operator::*;
use quorate_protocol::api::register::*;
use quorate_protocol::api::services::*;
use quorate_protocol::backup::{BackupRequest, RestoreRequest, RunBackupStep};
use quorate_protocol::takeover::TakeoverRequest;
use std::sync::Arc;

/// A journal cursor consists of a time, a custodian's name and an entry number.
const CURSOR_BYTES_MAX: usize = 64;

fn home(node: &NodeState) -> HttpResult<&Arc<Home>> {
    node.home().ok_or_else(|| problem::WRONG_ROLE.because("only a home has this route"))
}

impl Handle<GetHomeStatus> for NodeState {
    async fn handle(&self, _: Caller, _: GetHomeStatus) -> Reply<Status> {
        let mut status = home(self)?.status().await;
        add_missing(&mut status.outages, not_ready(self, Scope::Node));
        add_missing(&mut status.warnings, node_warnings(self));
        status.notes.extend(key_file_note(self));
        if !(status.outages.is_empty() && status.warnings.is_empty()) {
            status.notes.extend(contact_notes(self));
        }
        Ok(status)
    }
}

fn is_part_of_backup(step: &BackupRequest) -> bool {
    use BackupRequest::*;
    match step {
        Begin { .. } | Newest | Snapshot(..) | Chunk(_) | Verify(..) => true,
        Disable | Restore(..) | Takeover(_) => false,
    }
}

impl Handle<RunBackupStep> for NodeState {
    async fn handle(&self, by: Caller, step: RunBackupStep) -> Reply<serde_json::Value> {
        if !is_part_of_backup(&step.body) {
            by.require(PersonRole::Operate)?;
        }
        match step.body {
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
        self.backups.answer(home(self)?, step.body).await.map_err(to_failure)
    }
}

impl Handle<GetMove> for NodeState {
    async fn handle(&self, _: Caller, _: GetMove) -> Reply<MoveProgress> {
        home(self)?.move_progress().await.map_err(to_failure)
    }
}

/// Refuses a bundle without a custodian that this home's keys depend on.
pub(super) fn require_needed_custodians(node: &NodeState, bundle: &Bundle) -> HttpResult<()> {
    let Some(home) = node.home() else { return Ok(()) };
    let needed = home.needed_custodians().map_err(to_failure)?;
    match needed.iter().find(|id| !bundle.members.contains_key(id.as_str())) {
        None => Ok(()),
        Some(id) => Err(problem::REFUSED
            .because(format!("the bundle drops {id}, but keys still depend on that custodian"))
            .next_step("finish the move (`quorate move status`), or add the custodian again with `quorate setup revise ANSWER`")),
    }
}

impl Handle<PlanMove> for NodeState {
    async fn handle(&self, _: Caller, plan: PlanMove) -> Reply<MovePlan> {
        Ok(home(self)?.plan_move(plan.body).await.map_err(to_failure)?.0)
    }
}

impl Handle<StartMove> for NodeState {
    async fn handle(&self, by: Caller, start: StartMove) -> Reply<MoveProgress> {
        let progress = home(self)?.start_move(start.body).await.map_err(to_failure)?;
        tracing::warn!(operator = by.name, policy = progress.policy, "started a move of shares");
        Ok(progress)
    }
}

impl Handle<PaceMove> for NodeState {
    async fn handle(&self, by: Caller, PaceMove { body: pace }: PaceMove) -> Reply<MoveProgress> {
        tracing::warn!(
            operator = by.name,
            paused = pace.paused,
            "pausing or resuming a move of shares"
        );
        home(self)?.pace_move(pace).await.map_err(to_failure)
    }
}

impl Handle<ListCredentials> for NodeState {
    async fn handle(&self, _: Caller, _: ListCredentials) -> Reply<ServicesView> {
        let rows = home(self)?.services().await.map_err(to_failure)?;
        Ok(ServicesView { services: rows.value.iter().map(ServiceView::from).collect() })
    }
}

impl Handle<EnrolCredential> for NodeState {
    async fn handle(&self, by: Caller, enrol: EnrolCredential) -> Reply {
        let home = home(self)?;
        let key = enrol.body.key().map_err(|e| problem::INVALID.because(e))?;
        let (service, by) = (service_id(&key.public), by.0.name);
        tracing::warn!(operator = by, %service, name = key.name, "enrolling a service credential");
        home.change_service(ServiceChange::Enrol { key, by }).await.map_err(to_failure)?;
        confirm(format!("Enrolled service credential {service}."))
    }
}

impl Handle<RevokeCredential> for NodeState {
    async fn handle(&self, by: Caller, revoke: RevokeCredential) -> Reply {
        let (service, home) = (revoke.service, home(self)?);
        tracing::warn!(operator = by.name, %service, "revoking a service credential");
        home.change_service(ServiceChange::End { service }).await.map_err(to_failure)?;
        confirm(format!("Revoked service credential {service}."))
    }
}

impl Handle<ListTakedowns> for NodeState {
    async fn handle(&self, _: Caller, list: ListTakedowns) -> Reply<Takedowns> {
        home(self)?.takedowns(list.query.after).await.map_err(to_failure)
    }
}

impl Handle<TakeDownChat> for NodeState {
    async fn handle(&self, by: Caller, TakeDownChat { chat, body }: TakeDownChat) -> Reply {
        let home = home(self)?;
        tracing::warn!(operator = by.name, %chat, "taking a chat down");
        home.change_takedown(chat, Some(body.reason), by.0.name).await.map_err(to_failure)?;
        confirm(format!("Took down chat {chat}."))
    }
}

impl Handle<LiftTakedown> for NodeState {
    async fn handle(&self, by: Caller, LiftTakedown { chat }: LiftTakedown) -> Reply {
        let home = home(self)?;
        tracing::warn!(operator = by.name, %chat, "lifting a takedown");
        home.change_takedown(chat, None, by.0.name).await.map_err(to_failure)?;
        confirm(format!("Chat {chat} is available to its members."))
    }
}

impl Handle<GetObjectPlacement> for NodeState {
    async fn handle(&self, _: Caller, _: GetObjectPlacement) -> Reply<Vec<PlacementView>> {
        home(self)?.place_objects(None).await.map_err(to_failure)
    }
}

impl Handle<RelocateObjects> for NodeState {
    async fn handle(
        &self,
        by: Caller,
        RelocateObjects { body: step }: RelocateObjects,
    ) -> Reply<Vec<PlacementView>> {
        // A path would let an operator's certificate write to the node's file system.
        if step.bucket.as_ref().is_some_and(|url| !url.starts_with("s3://")) {
            return Err(
                problem::INVALID.because("the target must be s3://BUCKET/PREFIX or `disks`")
            );
        }
        let shards = home(self)?.place_objects(Some(step.clone())).await.map_err(to_failure)?;
        if step.start {
            tracing::warn!(operator = by.name, bucket = step.bucket, "moving large objects");
        }
        Ok(shards)
    }
}

impl Handle<GetJournal> for NodeState {
    async fn handle(&self, _: Caller, get: GetJournal) -> Reply<JournalPage> {
        let GetJournal { shard, after } = get;
        let Some(cursor) = hex::decode(after).ok().filter(|c| c.len() <= CURSOR_BYTES_MAX) else {
            let advice = "start with 00, and continue with `next` from each reply";
            return Err(problem::PATH_INVALID.because("invalid journal cursor").next_step(advice));
        };
        Ok(home(self)?.journal(shard, cursor).await.map_err(to_failure)?.value)
    }
}

impl Handle<GetReceipt> for NodeState {
    async fn handle(&self, _: Caller, get: GetReceipt) -> Reply<ReceiptView> {
        let GetReceipt { custodian, entry } = get;
        let proof = home(self)?.receipt(&custodian, entry).map_err(Failure::unavailable)?;
        Ok(ReceiptView { proof })
    }
}

impl Handle<DisclosePart> for NodeState {
    /// Returns one part of an order's result. The shard leader seals it, and this node signs it.
    async fn handle(&self, by: Caller, disclose: DisclosePart) -> Reply<SignedPart> {
        let DisclosePart { order: id, body: request } = disclose;
        let (home, order) = (home(self)?, order_id(&(&request.statement).into()));
        if order != id {
            return Err(
                problem::INVALID.because(format!("the statement is order {order}, not {id}"))
            );
        }
        // A large object has too many chunks to log each one.
        if !matches!(request.objects, Some(ObjectsOf::Chunk { .. })) {
            tracing::warn!(operator = by.name, %order, "executing a disclosure order");
        }
        let part = home.disclose(request).await.map_err(to_failure)?.value;
        let bytes = signed_bytes(&self.config.deployment, &part.manifest);
        let (certificate, signature) = sign(self, &bytes)?;
        Ok(SignedPart { part, certificate, signature })
    }
}

async fn register_page(home: &Home, after: u64) -> Reply<RegisterPage> {
    Ok(home.register(after).await.map_err(to_failure)?.value)
}

impl Handle<GetRegister> for NodeState {
    async fn handle(&self, _: Caller, get: GetRegister) -> Reply<RegisterPage> {
        register_page(home(self)?, get.after).await
    }
}

impl Handle<RecordDisclosure> for NodeState {
    /// Stores a disclosure of metadata. A repeated request adds no second entry.
    async fn handle(&self, by: Caller, record: RecordDisclosure) -> Reply<RegisterPage> {
        let (home, metadata) = (home(self)?, record.body);
        metadata.check().map_err(|e| problem::INVALID.because(e))?;
        tracing::warn!(operator = by.name, "recording a disclosure of metadata");
        let number = home.enter_disclosure(by.0.name, metadata).await.map_err(to_failure)?.value;
        register_page(home, number.saturating_sub(1)).await
    }
}

/// Signs with the node's own key. Returns its certificate and the signature, both in base64.
fn sign(node: &NodeState, bytes: &[u8]) -> HttpResult<(String, String)> {
    let signed = node.certs.attest(bytes);
    let signed = signed.map_err(|e| Failure::unavailable(format!("the node cannot sign: {e}")))?;
    Ok((BASE64_STANDARD.encode(signed.certificate), BASE64_STANDARD.encode(signed.signature)))
}
