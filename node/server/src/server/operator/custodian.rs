//! Operator routes of a custodian: freezes, rotations, and statements signed by officers.

use super::handler::{Caller, Reply, to_failure};
use crate::server::officers;
use crate::server::state::NodeState;
use quorate_core::types::KeyId;
use quorate_custodian_node::{Custodian, OperatorProblem, Recorded};
use quorate_http::problem::{self, Failure, HttpResult};
use quorate_http::routes::Handle;
use quorate_protocol::api::archive::*;
use quorate_protocol::api::erasures::*;
use quorate_protocol::api::keys::*;
use quorate_protocol::api::officers::*;
use quorate_protocol::api::operator::*;
use quorate_protocol::peer::FreezeScope;

fn custodian(node: &NodeState) -> HttpResult<&Custodian> {
    node.custodian().ok_or_else(|| problem::WRONG_ROLE.because("only a custodian has this route"))
}

impl Handle<FreezeShares> for NodeState {
    async fn handle(&self, by: Caller, freeze: FreezeShares) -> Reply {
        let (scope, reason) = (freeze.body.scope, check_reason(freeze.body.reason)?);
        let recorded =
            custodian(self)?.freeze(by.operator(), scope, reason).await.map_err(to_failure)?;
        let detail = match scope {
            FreezeScope::All => {
                "Froze all chats. No share is released here until officers thaw".into()
            }
            FreezeScope::Chat(chat) => {
                format!(
                    "Froze chat {chat}. None of its shares is released here until officers thaw"
                )
            }
        };
        confirm_restriction(detail, recorded)
    }
}

impl Handle<GetArchive> for NodeState {
    async fn handle(&self, _: Caller, _: GetArchive) -> Reply<ArchiveView> {
        let mut view = custodian(self)?.check_archive().await.map_err(Failure::unavailable)?;
        let node = self.config.node;
        view.problems.iter_mut().for_each(|problem| *problem = format!("node {node}: {problem}"));
        Ok(view)
    }
}

impl Handle<SetArchiveTarget> for NodeState {
    async fn handle(&self, by: Caller, SetArchiveTarget { body }: SetArchiveTarget) -> Reply {
        let detail = match &body.url {
            Some(url) => format!("Started to archive the log in {url}"),
            None => {
                "Began to bring all entries back. Keep the bucket until the archive is off".into()
            }
        };
        let recorded =
            custodian(self)?.set_archive(by.operator(), body).await.map_err(to_failure)?;
        let (entry, index) = (Some(recorded.entry), Some(recorded.position.index));
        Ok(OperatorReply { detail, entry, index, waits: None })
    }
}

impl Handle<VerifyArchive> for NodeState {
    async fn handle(&self, _: Caller, verify: VerifyArchive) -> Reply<VerifiedBundles> {
        custodian(self)?.verify_archive(verify.bundle).await.map_err(to_failure)
    }
}

impl Handle<RotateKey> for NodeState {
    async fn handle(&self, by: Caller, rotate: RotateKey) -> Reply<KeysReply> {
        let step = KeysStep::Rotate(rotate.body);
        custodian(self)?.keys_step(by.operator(), step).await.map_err(to_failure)
    }
}

impl Handle<OfferKeyPeriod> for NodeState {
    async fn handle(&self, _: Caller, offer: OfferKeyPeriod) -> Reply<PeriodOffer> {
        let (period, follows_end) =
            custodian(self)?.offer_period(offer.body.until_ms).await.map_err(to_failure)?;
        self.certs
            .offer(&period, follows_end)
            .map_err(|e| to_failure(OperatorProblem::Refused(e.0)))
    }
}

impl Handle<SubmitOfficerStatement> for NodeState {
    /// The officers' signatures authorise a statement. The operator only delivers it.
    async fn handle(&self, by: Caller, submit: SubmitOfficerStatement) -> Reply {
        let recorded = custodian(self)?
            .submit_officer_statement(by.operator(), (&submit.body.statement).into())
            .await
            .map_err(to_failure)?;
        confirm_restriction(recorded.value.clone(), recorded)
    }
}

impl Handle<GetOfficers> for NodeState {
    async fn handle(&self, _: Caller, _: GetOfficers) -> Reply<OfficersView> {
        Ok(officers::officers(custodian(self)?)?)
    }
}

impl Handle<GetProposal> for NodeState {
    async fn handle(
        &self,
        _: Caller,
        GetProposal { proposal }: GetProposal,
    ) -> Reply<ProposalView> {
        let found = officers::proposal(custodian(self)?, &proposal)?;
        found.ok_or_else(|| not_submitted("proposal", proposal))
    }
}

impl Handle<ListErasures> for NodeState {
    async fn handle(&self, _: Caller, _: ListErasures) -> Reply<ErasuresView> {
        list_erasures(custodian(self)?.clone(), None).await
    }
}

impl Handle<ListErasuresAfter> for NodeState {
    async fn handle(&self, _: Caller, list: ListErasuresAfter) -> Reply<ErasuresView> {
        list_erasures(custodian(self)?.clone(), Some(list.after)).await
    }
}

async fn list_erasures(custodian: Custodian, after: Option<KeyId>) -> Reply<ErasuresView> {
    let unreadable = |e: String| Failure::unavailable(format!("cannot read the erasures: {e}"));
    let page =
        quorate_platform::panics::catch_blocking(move || custodian.pending_erasures(after)).await;
    page.map_err(|e| unreadable(e.to_string()))?.map_err(|e| unreadable(e.0))
}

impl Handle<ListOrders> for NodeState {
    async fn handle(&self, _: Caller, list: ListOrders) -> Reply<OrdersView> {
        Ok(officers::orders(custodian(self)?, list.query.after)?)
    }
}

impl Handle<GetOrder> for NodeState {
    async fn handle(&self, _: Caller, GetOrder { order }: GetOrder) -> Reply<OrderDetail> {
        let custodian = custodian(self)?.clone();
        // This may scan thousands of rows.
        let found =
            quorate_platform::panics::catch_blocking(move || officers::order(&custodian, &order))
                .await;
        let found =
            found.map_err(|e| Failure::unavailable(format!("cannot read the order: {e}")))??;
        found.ok_or_else(|| not_submitted("order", order))
    }
}

fn not_submitted(kind: &str, id: impl std::fmt::Display) -> Failure {
    problem::NOT_SUBMITTED.because(format!("{kind} {id} was never submitted here"))
}

/// A restriction takes effect at once. Only its confirmation waits for cosignatures.
fn confirm_restriction<T>(mut detail: String, recorded: Recorded<T>) -> Reply {
    if let Some(missing) = &recorded.waits {
        detail += &format!("; not confirmed yet: {missing}");
    }
    let (entry, index) = (Some(recorded.entry), Some(recorded.position.index));
    Ok(OperatorReply { detail, entry, index, waits: recorded.waits })
}

pub(super) fn check_reason(text: String) -> HttpResult<String> {
    let chars = text.chars().count();
    if (1..=REASON_CHARS_MAX).contains(&chars) && !text.chars().any(char::is_control) {
        return Ok(text);
    }
    let detail =
        format!("reason must be 1 to {REASON_CHARS_MAX} printable characters, it has {chars}");
    Err(problem::BODY_INVALID.because(detail).next_step("give a one-line reason for the auditors"))
}

pub fn format_scope(scope: FreezeScope) -> String {
    match scope {
        FreezeScope::All => "all".into(),
        FreezeScope::Chat(chat) => chat.to_string(),
    }
}
