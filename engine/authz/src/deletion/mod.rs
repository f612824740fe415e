//! Deletion statements and their mandates.
//!
//! A device names the messages to delete. This gives its home a mandate to fetch the keys of their
//! epochs, so that the home can re-encrypt the remaining messages.
//!
//! Custodians know nothing about messages. They check the device, the membership, the epochs and
//! the time. The home checks that the messages belong to the account and to the named epochs. A
//! mandate therefore opens no more than a grant from the same device, but works while the device is
//! offline.
//!
//! Release counts, lease keys and budgets are tracked in the custodian's state.

pub use quorate_core::refusal::MandateRefusal;

use super::chain::STATEMENT_AHEAD_MS_MAX;
use super::envelope::Envelope;
use super::standing::{DeviceStanding, MemberStanding, Role};
use quorate_core::crypto::labels::SIGN_DELETION;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::refusal::require;
use quorate_core::types::{
    AccountId, ChatId, DeploymentId, DeviceId, EpochNo, HomeId, MessageId, Nonce, StatementHash,
    WallMs,
};
use serde::{Deserialize, Serialize};

pub const DELETION_EPOCHS_MAX: usize = 16;
/// Keeps the payload within the size limit of an envelope.
pub const DELETION_MESSAGES_MAX: usize = 512;
/// Maximum releases of one epoch under one mandate, per custodian.
pub const MANDATE_RELEASES_MAX: usize = 8;
/// A mandate expires this long after its statement was signed (the shred horizon).
pub const MANDATE_LIFE_MS: u64 = 24 * 60 * 60 * 1000;

/// Whose messages a statement names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeletionScope {
    /// The account's own, from any of its devices: any member may sign.
    Own,
    /// Anybody's: an admin or the creator of the chat must sign.
    Anyone,
}

/// The payload of a deletion statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deletion {
    pub deployment: DeploymentId,
    /// The only home that may present the statement.
    pub home: HomeId,
    pub chat: ChatId,
    pub account: AccountId,
    pub device: DeviceId,
    pub whose: DeletionScope,
    /// 1 to [`DELETION_MESSAGES_MAX`], ascending; never 0, the chat's profile.
    pub messages: Vec<MessageId>,
    /// The key epochs they are sealed under: 1 to [`DELETION_EPOCHS_MAX`], ascending.
    pub epochs: Vec<EpochNo>,
    pub at_ms: WallMs,
    /// Makes every statement unique.
    pub nonce: Nonce,
}

fn ascending<T: PartialOrd>(items: &[T], max: usize) -> bool {
    (1..=max).contains(&items.len()) && items.windows(2).all(|w| w[0] < w[1])
}

impl Deletion {
    /// Signs the statement with its device's key, unless it is malformed.
    pub fn sign(&self, key: &SigningKey) -> Result<Envelope, MandateRefusal> {
        self.check()?;
        Ok(Envelope::sign(SIGN_DELETION, &self.deployment, self, &[key]))
    }

    /// Returns when the mandate expires.
    pub fn ends_ms(&self) -> WallMs {
        self.at_ms.saturating_add(MANDATE_LIFE_MS)
    }

    fn check(&self) -> Result<(), MandateRefusal> {
        let messages = ascending(&self.messages, DELETION_MESSAGES_MAX) && self.messages[0] > 0;
        require(messages && ascending(&self.epochs, DELETION_EPOCHS_MAX), MandateRefusal::Form)
    }
}

/// A well-formed deletion statement. [`Mandate::decide`] verifies its signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mandate {
    deletion: Deletion,
    envelope: Envelope,
}

/// The facts about a request under a mandate that are the same for all its keys.
#[derive(Clone, Copy, Debug)]
pub struct MandateContext<'a> {
    pub deployment: &'a DeploymentId,
    /// The home named in the caller's certificate.
    pub home: &'a HomeId,
    /// The signing device's status in the statement's account.
    pub device: DeviceStanding,
    /// The time of the log entry.
    pub now_ms: WallMs,
}

impl Mandate {
    pub fn read(envelope: &Envelope) -> Result<Self, MandateRefusal> {
        let form = |_| MandateRefusal::Form;
        let deletion: Deletion = envelope.read("deletion statement").map_err(form)?;
        deletion.check()?;
        Ok(Self { deletion, envelope: envelope.clone() })
    }

    pub fn deletion(&self) -> &Deletion {
        &self.deletion
    }

    pub fn envelope(&self) -> &Envelope {
        &self.envelope
    }

    /// Returns the hash that names the mandate in log entries, receipts and sealed shares.
    pub fn id(&self) -> StatementHash {
        StatementHash(self.envelope.hash())
    }

    /// Runs the checks that do not depend on the requested key.
    ///
    /// # Errors
    /// The first refusal that applies, in the order of [`MandateRefusal::ALL`].
    pub fn decide(&self, shown: &MandateContext<'_>) -> Result<(), MandateRefusal> {
        let d = &self.deletion;
        require(d.deployment == *shown.deployment, MandateRefusal::OtherDeployment)?;
        require(d.home == *shown.home, MandateRefusal::OtherHome)?;
        let public = match shown.device {
            DeviceStanding::Live { public } => public,
            DeviceStanding::Unknown => return Err(MandateRefusal::DeviceUnknown),
            DeviceStanding::Expired => return Err(MandateRefusal::DeviceExpired),
            DeviceStanding::Revoked => return Err(MandateRefusal::DeviceRevoked),
        };
        let signers = self.envelope.signers(SIGN_DELETION, shown.deployment);
        let signed = signers.is_ok_and(|keys| keys.len() == 1 && keys.contains(&public));
        require(signed, MandateRefusal::Signature)?;
        let latest_ms = shown.now_ms.saturating_add(STATEMENT_AHEAD_MS_MAX);
        require(d.at_ms <= latest_ms, MandateRefusal::NotYetValid)?;
        require(shown.now_ms < d.ends_ms(), MandateRefusal::HorizonOver)
    }

    /// Checks one requested epoch. Call [`Mandate::decide`] first.
    ///
    /// `member` is the status of the statement's account in the chat.
    pub fn decide_key(
        &self,
        member: MemberStanding,
        chat: &ChatId,
        epoch: EpochNo,
    ) -> Result<(), MandateRefusal> {
        let d = &self.deletion;
        require(d.chat == *chat, MandateRefusal::ChatNotNamed)?;
        require(d.epochs.binary_search(&epoch).is_ok(), MandateRefusal::EpochNotNamed)?;
        match member {
            MemberStanding::UnknownChat => Err(MandateRefusal::ChatUnknown),
            MemberStanding::Forked => Err(MandateRefusal::ChatForked),
            MemberStanding::NotMember => Err(MandateRefusal::NotMember),
            MemberStanding::Member { role, from_epoch } => {
                require(
                    d.whose == DeletionScope::Own || role >= Role::Admin,
                    MandateRefusal::RoleMissing,
                )?;
                require(epoch >= from_epoch, MandateRefusal::EpochBeforeMembership)
            }
        }
    }
}

#[cfg(test)]
mod tests;
