//! Deletion statements and their mandates.
//!
//! A device names what to delete. This gives its home a mandate to fetch the keys of the epochs
//! concerned, to replace them, and to have custodians destroy the old ones.
//!
//! Custodians know nothing about messages. They check the device, the membership, the epochs and
//! the time. The home checks that the messages belong to the account and to the named epochs. A
//! mandate therefore opens no more than a grant from the same device, but works while the device is
//! offline. It names each epoch's round, so it does not open the key that replaces the deleted one.
//! The exceptions are in `engine/home/src/apply/deletions/rounds.rs`.
//!
//! Release counts, lease keys and budgets are tracked in the custodian's state.
//!
//! A mandate survives its signer's departure or closing. A revocation, a removal or a demotion ends
//! it, because that is how a thief is stopped. A bot gets no mandate: its key is often on a server
//! of the home's own company, which could then read the bot's chats at any time.

pub mod pending;
pub mod restores;

pub use quorate_core::refusal::MandateRefusal;

use super::chain::STATEMENT_AHEAD_MS_MAX;
use super::envelope::Envelope;
use super::grant::KeyFacts;
use super::membership::{ChatAction, ChatKind, NO_EPOCH};
use super::standing::{DeviceStanding, MemberStanding, Role};
use pending::PENDING_MS;
use quorate_core::crypto::labels::SIGN_DELETION;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::refusal::require;
use quorate_core::types::{
    AccountId, BlobId, ChatId, Dates, DeploymentId, DeviceId, EpochNo, HomeId, KeyAge, KeyEpoch,
    KeyTerms, MessageId, Nonce, PROFILE_EPOCH, ROUND_MAX, Round, StatementHash, WallMs,
};
use restores::Restores;
use serde::{Deserialize, Serialize};

pub const DELETION_EPOCHS_MAX: usize = 256;
pub const DELETION_OBJECTS_MAX: usize = 32;
pub const DELETION_MESSAGES_MAX: usize = 512;
/// Maximum releases of one epoch under one mandate, per custodian and day.
pub const MANDATE_RELEASES_MAX: usize = 8;
/// How long after its date a home records a statement.
pub const RECORD_LIFE_MS: u64 = 24 * 60 * 60 * 1000;
/// How long after its date a statement releases and destroys keys, so that it outlasts an outage.
///
/// A custodian does not count the time in which it delays the erasure itself.
pub const ERASURE_LIFE_MS: u64 = 60 * RECORD_LIFE_MS;

/// How much too early a statement can be dated, because clients adjust to their home's clock.
const BACKDATED_MS_MAX: u64 = 5 * 60 * 1000;

/// What a statement deletes. Both people in a dialogue are admins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub enum DeletionScope {
    /// The account's own messages and objects, for everyone. Without epochs, it only hides them.
    Own,
    /// Anybody's messages and objects, for everyone. An admin must sign.
    Anyone,
    /// Messages, from this member's view. They are destroyed once no member of a chat with fixed
    /// members sees them.
    Me,
    /// The texts that the account's messages had before they were edited.
    Former,
    /// Everything but the profile, up to and including the one named epoch. An admin must sign.
    Clear,
    /// The chat, for ever. Its creator or a person in a dialogue must sign.
    Chat,
    /// Nothing more. It lets the home replace keys for which an earlier deletion has no mandate.
    Rekey,
}

impl DeletionScope {
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether whole epochs are deleted, so that their keys need no successor.
    pub fn ends_epochs(self) -> bool {
        matches!(self, Self::Clear | Self::Chat)
    }

    fn required_role(self, kind: ChatKind) -> Role {
        match self {
            Self::Own | Self::Me | Self::Former | Self::Rekey => Role::Member,
            Self::Chat if kind.partner().is_none() => Role::Creator,
            Self::Anyone | Self::Clear | Self::Chat => Role::Admin,
        }
    }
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
    pub what: DeletionScope,
    /// At most [`DELETION_MESSAGES_MAX`], ascending. Only `former` may name 0, the chat's profile.
    pub messages: Vec<MessageId>,
    /// Only for `me`, instead of `messages`: the first and the last message.
    pub range: Option<(MessageId, MessageId)>,
    /// Only with `messages` or `range`: the chat's restores, which say what those ids mean.
    #[serde(default, skip_serializing_if = "Restores::is_empty")]
    pub restores: Restores,
    /// Only for `own` and `anyone`: at most [`DELETION_OBJECTS_MAX`], ascending.
    pub objects: Vec<BlobId>,
    /// The epochs whose keys may be replaced: at most [`DELETION_EPOCHS_MAX`], ascending.
    ///
    /// Each has its present round, or 0 if no key of it has to be opened.
    /// Only an admin's `former` or `rekey` may name [`PROFILE_EPOCH`].
    pub epochs: Vec<(EpochNo, Round)>,
    /// The dates that the user asked for. Without them, no key older than 30 days opens.
    pub old: Option<Dates>,
    /// Only for `anyone`, `clear` and `chat`: nothing is destroyed for [`PENDING_MS`].
    pub pending: bool,
    /// Repeats a deletion only so that its old keys are destroyed. It releases no key.
    pub retry: bool,
    pub at_ms: WallMs,
    /// Makes every statement unique.
    pub nonce: Nonce,
}

fn ascending<T: PartialOrd>(items: &[T], max: usize) -> bool {
    items.len() <= max && items.windows(2).all(|w| w[0] < w[1])
}

impl Deletion {
    /// Signs the statement with its device's key, unless it is malformed or too long.
    pub fn sign(&self, key: &SigningKey) -> Result<Envelope, MandateRefusal> {
        let signed = Envelope::sign(SIGN_DELETION, &self.deployment, self, &[key]);
        Mandate::read(&signed).map(|_| signed)
    }

    /// Returns when the mandate begins. No key is replaced while a deletion is pending.
    pub fn begins_ms(&self) -> WallMs {
        self.at_ms.saturating_add(if self.pending { PENDING_MS } else { 0 })
    }

    /// Returns the time by which a home has recorded the statement and removed its content.
    pub fn recordable_until_ms(&self) -> WallMs {
        self.begins_ms().saturating_add(RECORD_LIFE_MS)
    }

    /// Returns the named messages as inclusive ranges, ascending.
    pub fn ranges(&self) -> impl Iterator<Item = (MessageId, MessageId)> + '_ {
        self.messages.iter().map(|id| (*id, *id)).chain(self.range)
    }

    /// Returns the named epochs, ascending.
    pub fn epoch_numbers(&self) -> impl Iterator<Item = EpochNo> + '_ {
        self.epochs.iter().map(|(epoch, _)| *epoch)
    }

    /// Returns the round that the statement names for `epoch`.
    pub fn round(&self, epoch: EpochNo) -> Option<Round> {
        let at = self.epochs.binary_search_by_key(&epoch, |(named, _)| *named).ok()?;
        Some(self.epochs[at].1)
    }

    /// Whether it hides the account's messages for everyone, but releases and destroys no key.
    pub fn only_hides(&self) -> bool {
        self.what == DeletionScope::Own && self.epochs.is_empty()
    }

    /// Whether the statement permits destroying the content keys of `epoch`.
    pub fn covers(&self, epoch: EpochNo) -> bool {
        match self.what {
            DeletionScope::Chat => true,
            DeletionScope::Clear => self.epochs.last().is_some_and(|(last, _)| epoch <= *last),
            _ => self.round(epoch).is_some(),
        }
    }

    /// Like [`Self::covers`], for a key of any purpose.
    pub fn covers_key(&self, epoch: KeyEpoch) -> bool {
        match epoch {
            KeyEpoch::Content(epoch) => self.covers(epoch),
            // A member who deletes a text must not be able to take it from the admins.
            KeyEpoch::Admin(epoch) => self.what.ends_epochs() && self.covers(epoch),
        }
    }

    /// Checks that the statement names the round and the date of a content key.
    ///
    /// The result is the same at any time, and for any signer.
    pub fn reach(&self, epoch: EpochNo, terms: &KeyTerms) -> Result<KeyAge, MandateRefusal> {
        // Nothing survives in an epoch that ends, so the home has no reason to open it.
        let opens_keys = !self.retry && !self.what.ends_epochs();
        let named = self.round(epoch).filter(|round| opens_keys && *round > 0);
        let named = named.ok_or(MandateRefusal::EpochNotNamed)?;
        let round = if self.pending { terms.pending_round } else { terms.round };
        require(round <= named, MandateRefusal::KeyTooNew)?;
        let signed_ms = self.at_ms.saturating_add(BACKDATED_MS_MAX);
        // The home plans the epochs, so even `old` must not open those that do not exist yet.
        require(!terms.is_ahead_of(signed_ms), MandateRefusal::DateNotNamed)?;
        terms.reach(signed_ms, self.old).ok_or(MandateRefusal::DateNotNamed)
    }

    fn check(&self) -> Result<(), MandateRefusal> {
        use DeletionScope::{Anyone, Chat, Clear, Former, Me, Own, Rekey};
        let (messages, objects) = (!self.messages.is_empty(), !self.objects.is_empty());
        let fits_scope = match self.what {
            Own => messages || objects,
            Anyone => (messages || objects) && !self.epochs.is_empty(),
            Former => messages && !objects && !self.epochs.is_empty(),
            Me => messages != self.range.is_some() && !objects,
            Clear => !messages && !objects && self.epochs.len() == 1,
            Chat => !messages && !objects && self.epochs.is_empty(),
            Rekey => !messages && !objects && !self.epochs.is_empty(),
        };
        let last_epoch = PROFILE_EPOCH - u32::from(!matches!(self.what, Former | Rekey));
        let valid = fits_scope
            && (!self.pending || matches!(self.what, Anyone | Clear | Chat))
            && (self.range.is_none() || self.what == Me)
            && (self.restores.is_empty() || self.ranges().next().is_some())
            && self
                .ranges()
                .all(|(first, last)| first <= last && (first > 0 || self.what == Former))
            && ascending(&self.messages, DELETION_MESSAGES_MAX)
            && ascending(&self.objects, DELETION_OBJECTS_MAX)
            && ascending(&Vec::from_iter(self.epoch_numbers()), DELETION_EPOCHS_MAX)
            && self.epochs.iter().all(|(epoch, round)| *epoch <= last_epoch && *round <= ROUND_MAX)
            && self.old.is_none_or(|old| old.is_valid());
        require(valid, MandateRefusal::Form)
    }
}

/// A well-formed deletion statement. [`Mandate::decide`] verifies its signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mandate {
    deletion: Deletion,
    envelope: Envelope,
    /// The signer's key, if [evidence](crate::evidence) has replaced the signature.
    proven_signer: Option<[u8; 32]>,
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

impl MandateContext<'_> {
    /// Checks a statement's deployment, home and date, and that only its live device signed it.
    fn verify(
        &self,
        is_signed_by: impl FnOnce(&[u8; 32]) -> bool,
        (deployment, home, at_ms): (&DeploymentId, &HomeId, WallMs),
    ) -> Result<(), MandateRefusal> {
        require(deployment == self.deployment, MandateRefusal::OtherDeployment)?;
        require(home == self.home, MandateRefusal::OtherHome)?;
        let public = match self.device {
            DeviceStanding::Live { public } => public,
            DeviceStanding::Unknown => return Err(MandateRefusal::DeviceUnknown),
            DeviceStanding::Expired => return Err(MandateRefusal::DeviceExpired),
            DeviceStanding::Revoked => return Err(MandateRefusal::DeviceRevoked),
        };
        require(is_signed_by(&public), MandateRefusal::Signature)?;
        let latest_ms = self.now_ms.saturating_add(STATEMENT_AHEAD_MS_MAX);
        require(at_ms <= latest_ms, MandateRefusal::NotYetValid)
    }

    fn is_only_signer(&self, envelope: &Envelope, label: &str, public: &[u8; 32]) -> bool {
        let signers = envelope.signers(label, self.deployment);
        signers.is_ok_and(|keys| keys.len() == 1 && keys.contains(public))
    }

    /// Checks that a statement of this date is recent enough for a home to record it.
    pub fn require_recent(&self, at_ms: WallMs) -> Result<(), MandateRefusal> {
        require(self.now_ms < at_ms.saturating_add(RECORD_LIFE_MS), MandateRefusal::HorizonOver)
    }
}

impl Mandate {
    pub fn read(envelope: &Envelope) -> Result<Self, MandateRefusal> {
        let form = |_| MandateRefusal::Form;
        let deletion: Deletion = envelope.read("deletion statement").map_err(form)?;
        deletion.check()?;
        Ok(Self { deletion, envelope: envelope.clone(), proven_signer: None })
    }

    pub(crate) fn proven_by(self, public: [u8; 32]) -> Self {
        Self { proven_signer: Some(public), ..self }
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
    /// `frozen_ms` is how long the chat was frozen since the statement's date.
    ///
    /// # Errors
    /// The first refusal that applies, in the order of [`MandateRefusal::ALL`].
    pub fn decide(&self, shown: &MandateContext<'_>, frozen_ms: u64) -> Result<(), MandateRefusal> {
        self.decide_signer(shown)?;
        let latest_ms = shown.now_ms.saturating_add(STATEMENT_AHEAD_MS_MAX);
        require(self.deletion.begins_ms() <= latest_ms, MandateRefusal::NotYetValid)?;
        let age_ms = shown.now_ms.saturating_sub(self.deletion.at_ms).saturating_sub(frozen_ms);
        require(age_ms < ERASURE_LIFE_MS, MandateRefusal::HorizonOver)
    }

    /// Like [`Mandate::decide`], but accepts a statement of any age.
    pub fn decide_signer(&self, shown: &MandateContext<'_>) -> Result<(), MandateRefusal> {
        let d = &self.deletion;
        let is_signed_by = |public: &[u8; 32]| {
            self.proven_signer == Some(*public)
                || shown.is_only_signer(&self.envelope, SIGN_DELETION, public)
        };
        shown.verify(is_signed_by, (&d.deployment, &d.home, d.at_ms))
    }

    /// Checks that the account may sign this statement, and returns the first epoch it may read.
    pub fn decide_member(
        &self,
        kind: ChatKind,
        member: MemberStanding,
    ) -> Result<EpochNo, MandateRefusal> {
        let d = &self.deletion;
        let (role, from_epoch) = match member {
            MemberStanding::UnknownChat => return Err(MandateRefusal::ChatUnknown),
            MemberStanding::Forked => return Err(MandateRefusal::ChatForked),
            MemberStanding::NotMember | MemberStanding::Subscriber { .. } => {
                return Err(MandateRefusal::NotMember);
            }
            MemberStanding::Member { role, from_epoch, .. } => (role, from_epoch),
            MemberStanding::Bot { role } => (role, NO_EPOCH),
        };
        require(role >= d.what.required_role(kind), MandateRefusal::RoleMissing)?;
        require(
            role >= Role::Admin || d.round(PROFILE_EPOCH).is_none(),
            MandateRefusal::RoleMissing,
        )?;
        // In a group, hiding a message from oneself never destroys a key.
        let hides_only = d.what == DeletionScope::Me && !kind.has_fixed_members();
        require(!hides_only || d.epochs.is_empty(), MandateRefusal::RoleMissing)?;
        Ok(from_epoch)
    }

    /// Like [`Mandate::decide_member`], for a party that does not know who wrote which message.
    ///
    /// `wrote_from` is the first epoch of the account's earlier rights to write, if it had any.
    /// Returns the first epoch whose keys the statement may destroy.
    pub fn decide_author(
        &self,
        kind: ChatKind,
        member: MemberStanding,
        wrote_from: Option<EpochNo>,
    ) -> Result<EpochNo, MandateRefusal> {
        use DeletionScope::{Former, Own, Rekey};
        if self.deletion.only_hides() && wrote_from.is_some() {
            return Ok(NO_EPOCH);
        }
        let from_epoch = self.decide_member(kind, member)?;
        if !matches!(self.deletion.what, Own | Former | Rekey) {
            return Ok(from_epoch);
        }
        let writes = matches!(member, MemberStanding::Member { role, .. } | MemberStanding::Bot { role }
            if kind.permits(Some(role), ChatAction::Write).is_ok());
        require(writes || wrote_from.is_some(), MandateRefusal::NeverWrote)?;
        Ok(from_epoch.min(wrote_from.unwrap_or(from_epoch)))
    }

    /// Checks that a key of `epoch` may be destroyed, given the signer's first epoch.
    pub fn decide_destruction(
        &self,
        from_epoch: EpochNo,
        chat: &ChatId,
        epoch: KeyEpoch,
    ) -> Result<(), MandateRefusal> {
        let d = &self.deletion;
        require(d.chat == *chat, MandateRefusal::ChatNotNamed)?;
        require(d.covers_key(epoch), MandateRefusal::EpochNotNamed)?;
        require(epoch.ignoring_purpose() >= from_epoch, MandateRefusal::EpochBeforeMembership)
    }

    /// Checks that a key may be released or replaced. Call [`Mandate::decide`] first.
    ///
    /// `member` is the status of the statement's account in the chat.
    pub fn decide_key(
        &self,
        kind: ChatKind,
        member: MemberStanding,
        key: &KeyFacts,
    ) -> Result<KeyAge, MandateRefusal> {
        self.decide_destruction(self.decide_member(kind, member)?, &key.chat, key.epoch)?;
        let epoch = key.epoch.content().ok_or(MandateRefusal::EpochNotNamed)?;
        require(member.includes(epoch, &key.terms), MandateRefusal::EpochBeforeMembership)?;
        self.deletion.reach(epoch, &key.terms)
    }
}

#[cfg(test)]
mod tests;
