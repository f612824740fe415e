//! Collects the custodians' signed reports about a chat, which clients verify.
//!
//! A custodian that is away, is below [`REPORTS_LEVEL`] or signs wrongly is left out. The client
//! decides whether the others are enough.

use crate::context::Context;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{ChatId, CustodianId};
use quorate_platform::join_few;
use quorate_protocol::api::{Deletion, DeletionLevel, UnfinishedDeletion};
use quorate_protocol::backup::DeletionCursor;
use quorate_protocol::erasure::{CONFIRMATIONS_MAX, ChatAttestation, REPORTS_LEVEL};
use quorate_protocol::peer::to_custodian;

/// How long one custodian can delay the answer to a client, with each request.
const ANSWER_MS_MAX: u64 = 2_000;
/// The highest number that every JSON parser reads exactly. A client refuses a proof with a higher one.
const NUMBER_MAX: u64 = (1 << 53) - 1;

/// Returns the log key of a custodian that can be asked for a report.
async fn reporting_key(cx: &Context, custodian: &CustodianId) -> Option<[u8; 32]> {
    let is_ready = cx.custodians.answers(custodian)
        && cx.custodians.has_level(custodian, REPORTS_LEVEL, ANSWER_MS_MAX).await;
    cx.custodians.log_key(custodian).filter(|_| is_ready)
}

/// Adds the custodians' confirmations to the first [`CONFIRMATIONS_MAX`] of a chat's deletions.
pub(crate) async fn confirm_deletions(
    cx: &Context,
    chat: ChatId,
    mut statements: Vec<Envelope>,
) -> Vec<UnfinishedDeletion> {
    statements.truncate(CONFIRMATIONS_MAX);
    let places = Vec::from_iter(statements.iter().filter_map(DeletionCursor::of).map(|(_, at)| at));
    let request = &to_custodian::ConfirmDeletions(chat, places);
    let ask = |custodian: CustodianId| async move {
        let log_key = reporting_key(cx, &custodian).await?;
        let mut all = cx.custodians.ask(&custodian, request.clone(), ANSWER_MS_MAX).await.ok()?;
        all.retain(|c| {
            (&c.custodian, c.chat) == (&custodian, chat)
                && c.verify(&cx.config.deployment, &log_key).is_ok()
        });
        Some(all)
    };
    let answers = join_few(cx.transport.custodians().into_keys().map(ask)).await;
    let with_confirmations = |statement: &Envelope| {
        let hash = statement.hash();
        let of_each = answers.iter().flatten();
        let found = of_each.filter_map(|all| all.iter().find(|c| c.deletion.0 == hash));
        UnfinishedDeletion { statement: statement.into(), confirmations: found.cloned().collect() }
    };
    statements.iter().map(with_confirmations).collect()
}

/// Asks which keys of the chat are left, if the proof of `deletion` depends on that.
pub(crate) async fn attest_chat(
    cx: &Context,
    chat: ChatId,
    deletion: &Deletion,
) -> Vec<ChatAttestation> {
    if !deletion.target.what.ends_epochs() || deletion.level < DeletionLevel::Hidden {
        return Vec::new();
    }
    let ask = |custodian: CustodianId| async move {
        let log_key = reporting_key(cx, &custodian).await?;
        let request = to_custodian::AttestChat { chat };
        let a = *cx.custodians.ask(&custodian, request, ANSWER_MS_MAX).await.ok()?;
        let is_valid = (&a.custodian, &a.home, a.chat) == (&custodian, &cx.config.home, chat)
            && a.time_ms.max(a.oldest_ms.unwrap_or(0)) <= NUMBER_MAX
            && a.verify(&cx.config.deployment, &log_key).is_ok();
        is_valid.then_some(a)
    };
    join_few(cx.transport.custodians().into_keys().map(ask)).await.into_iter().flatten().collect()
}
