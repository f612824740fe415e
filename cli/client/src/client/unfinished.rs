//! Finishes deletions that have no mandate of their own, without asking the user.

use super::{Client, ClientError};
use crate::accounts::TrustedCustodians;
use crate::exit::Failure;
use quorate_authz::deletion::DeletionScope;
use quorate_core::types::ChatId;
use quorate_protocol::api::{DeletionTarget, ListUnfinishedDeletions, PlanDeletion};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::erasure::CONFIRMATIONS_MAX;

impl Client {
    /// Signs a `rekey` for the last 30 days, if a member's deletion waits for one.
    ///
    /// Call it when the chat's row in the inbox has `unfinished_deletion`. Returns whether the home
    /// has recorded a `rekey`. The deletion must be this device's own, or confirmed by a blocking
    /// set of custodians, so the home's word alone gets no signature.
    ///
    /// A device signs once for each deletion, even if the submission then fails: a hostile home
    /// could keep the statement and report a failure. Another device, or [`Self::rekey`] at the
    /// user's request, finishes the deletion then.
    pub async fn finish_deletions(
        &self,
        chat: ChatId,
        trusted: &TrustedCustodians,
    ) -> Result<bool, Failure> {
        let signer = self.signer().ok_or(ClientError::NoKeystore)?;
        // The user has opened older dates only for another action.
        let client = self.with_old(&[], None).with_small_replies();
        let mut listed = client.call(&ListUnfinishedDeletions { chat }).await?.deletions;
        listed.truncate(CONFIRMATIONS_MAX);
        let trusted = trusted.updated_for_deletions(&listed).await;
        let finisher = trusted.finisher(signer, chat);
        let verified = listed.iter().filter_map(|deletion| deletion.verify(&finisher));
        let causes = Vec::from_iter(verified.map(|m| (m.deletion().at_ms, m.id())));
        if !signer.has_unfinished(&causes)? {
            return Ok(false);
        }
        // If there is nothing to sign, the deletions must not be used up.
        let body = DeletionTarget::new(DeletionScope::Rekey, &[]);
        let plan = match client.call(&PlanDeletion { chat, body }).await {
            Err(ClientError::Problem(p)) if p.code == ErrorCode::NotFound => return Ok(false),
            other => other?,
        };
        if plan.epochs.is_empty() || !signer.note_finished(&causes)? {
            return Ok(false);
        }
        Ok(client.rekey(chat).await?.is_some())
    }
}
