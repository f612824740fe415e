//! Which deletions are pending before anything is destroyed, and who can cancel them.
//!
//! Homes and custodians both apply these rules.
//!
//! The statement itself says that it is pending, because a custodian and a restore cannot count
//! messages. The limit for deleting at once applies to the chat and not to each admin, because the
//! thief of an admin's device can appoint more admins. Revoking a device does not cancel its
//! deletions, because an identity authority can revoke devices, and must not be able to undo a
//! deletion.

use super::{Deletion, MandateContext, MandateRefusal};
use crate::envelope::Envelope;
use crate::membership::ChatSummary;
use crate::standing::Role;
use quorate_core::crypto::labels::SIGN_CANCELLATION;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{
    AccountId, ChatId, DeploymentId, DeviceId, HomeId, StatementHash, WallMs,
};
use serde::{Deserialize, Serialize};

/// How long a deletion is pending.
pub const PENDING_MS: u64 = 24 * 60 * 60 * 1000;
/// Other people's messages and objects that a chat's admins together delete at once in a day.
pub const FOREIGN_PER_DAY_MAX: usize = 100;

/// Whether a chat has several members or allows subscribers, or did during the last day.
///
/// `departed_ms` is when the last departure was *recorded*, because a thief can remove all other
/// members first, and can backdate those statements. The end of subscribers counts as a departure.
pub fn is_shared(chat: Option<&ChatSummary>, departed_ms: Option<WallMs>, now_ms: WallMs) -> bool {
    chat.is_some_and(|chat| chat.members > 1 || chat.subscribers_from.is_some())
        || departed_ms.is_some_and(|at_ms| now_ms < at_ms.saturating_add(PENDING_MS))
}

/// Returns until when the last removal keeps a chat from ending without a deletion statement.
///
/// Otherwise a thief could remove everybody else, and then leave or close the last account.
pub fn kept_until_ms(removed_ms: Option<WallMs>, now_ms: WallMs) -> Option<WallMs> {
    removed_ms.map(|at_ms| at_ms.saturating_add(PENDING_MS)).filter(|until_ms| now_ms < *until_ms)
}

/// Whether an account may cancel a deletion that is dated `signed_ms`.
///
/// `demoted_ms` is when it last stopped being an admin. A thief can demote the others first.
pub fn may_cancel(role: Option<Role>, demoted_ms: Option<WallMs>, signed_ms: WallMs) -> bool {
    role >= Some(Role::Admin)
        || demoted_ms.is_some_and(|at_ms| signed_ms < at_ms.saturating_add(PENDING_MS))
}

/// The payload of a statement that cancels a pending deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cancellation {
    pub deployment: DeploymentId,
    pub home: HomeId,
    pub chat: ChatId,
    pub account: AccountId,
    pub device: DeviceId,
    /// The hash of the deletion statement.
    pub cancels: StatementHash,
    /// Later than the deletion's date, because a restore repeats statements in order of date.
    pub at_ms: WallMs,
}

impl Cancellation {
    pub fn sign(&self, key: &SigningKey) -> Envelope {
        Envelope::sign(SIGN_CANCELLATION, &self.deployment, self, &[key])
    }

    /// Parses a statement. [`Cancellation::verify`] checks its signature.
    pub fn read(envelope: &Envelope) -> Result<Self, MandateRefusal> {
        envelope.read("cancellation").map_err(|_| MandateRefusal::Form)
    }

    /// Checks that the statement's device signed `envelope`, from which it was read.
    pub fn verify(
        &self,
        envelope: &Envelope,
        shown: &MandateContext<'_>,
    ) -> Result<(), MandateRefusal> {
        let is_signed_by = |key: &[u8; 32]| shown.is_only_signer(envelope, SIGN_CANCELLATION, key);
        shown.verify(is_signed_by, (&self.deployment, &self.home, self.at_ms))
    }
}

/// Returns the chat and the date of a deletion statement or a cancellation.
pub fn chat_and_date(envelope: &Envelope) -> Option<(ChatId, WallMs)> {
    let deletion = envelope.read::<Deletion>("deletion statement").map(|d| (d.chat, d.at_ms));
    deletion.ok().or_else(|| Cancellation::read(envelope).ok().map(|c| (c.chat, c.at_ms)))
}
