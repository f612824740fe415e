//! Accounts: the devices that act for a person, and who may add one.
//!
//! ```text
//!  authority ─┐                      ┌─ genesis ──▶ AccountId, AccountHistory
//!  device ────┼─ sign ─▶ Envelope ───┤
//!  code ──────┘                      └─ advance ──▶ the next AccountHistory
//! ```
//!
//! An authority alone cannot add a device: an existing device must sign too. Recovery without a
//! device needs two authorities of different entities, and a waiting period in which any device can
//! veto. The recovery code and one authority add a device at once. Revocation is deliberately easy:
//! one live device or one of the account's authorities suffices, but one authority cannot take a
//! device's veto. A change that cannot be undone needs the code, or is announced and waits.
//!
//! Each custodian applies these rules independently, to its own state.

mod admission;
mod authority;
mod code;
mod history;
mod restriction;
mod room;
mod signers;
mod state;
mod statement;
#[cfg(test)]
mod tests;

pub use authority::{
    AUTHORITY_KEY_LIFE_MS_MAX, AUTHORITY_KEYS_MAX, AuthorityKey, AuthorityKeys, AuthorityRecord,
    AuthorityRefusal, ENTITY_BYTES_MAX,
};
pub use history::{AccountHistory, SettlementError};
pub use state::{
    AccountState, Announcement, DEVICE_LIFE_MS_MAX, DeviceRecord, ForkStatus, ForkedStatement,
    INACTIVITY_MONTHS, Recovery, Restrictions, RevokedDevice, absence_ms,
};
pub use statement::{
    AccountChange, AccountGenesis, AccountPayload, AccountStatement, Intent, KEEPS_MAX, Restrict,
    Restriction, account_id, device_id, keeps_for,
};

use super::chain::{BadDate, SequenceError, Source, check_date};
use super::envelope::{Envelope, EnvelopeError, VerifiedSigners};
use admission::Submission;
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::policy::Policy;
use quorate_core::refusal::require;
use quorate_core::types::{
    AccountId, AuthorityId, CustodianId, DeploymentId, DeviceId, HomeId, PublicKey, StatementHash,
    WallMs,
};
use state::DAY_MS;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of unrevoked devices per account. A recovery can exceed it.
pub const DEVICES_MAX: usize = 32;
/// Maximum number of new devices, settings and early renewals within 30 days.
pub const CHANGES_PER_MONTH_MAX: usize = 128;
/// Small statements that an account has room for: monthly renewals of 32 devices for 40 years.
pub const ACCOUNT_STATEMENTS_MAX: usize = 16_384;
/// With this many statements on other branches, a statement must follow the tip.
pub const FORKED_STATEMENTS_MAX: usize = 64;
/// Maximum number of authorities per account.
pub const AUTHORITIES_MAX: usize = 8;
/// Maximum length of the issuer URL that names a provider.
pub const PROVIDER_BYTES_MAX: usize = 255;
/// Default waiting period of a recovery.
pub const RECOVERY_WAIT_MS: u64 = 7 * DAY_MS;
pub const RECOVERY_WAIT_MS_MIN: u64 = 3 * DAY_MS;
pub const RECOVERY_WAIT_MS_MAX: u64 = 10 * DAY_MS;
/// The wait of an announcement. It is longer than that of any recovery, which cancels it.
pub const ANNOUNCEMENT_WAIT_MS: u64 = 14 * DAY_MS;
/// Maximum number of open announcements per device. Those with the code can exceed it.
pub const ANNOUNCEMENTS_MAX: usize = 64;
/// How long a recovery or an announcement can still be used after its waiting period.
pub const RECOVERY_OPEN_MS: u64 = 30 * DAY_MS;

/// The inputs of a decision about an account, other than its state.
#[derive(Clone, Copy)]
pub struct IdentityContext<'a> {
    pub deployment: &'a DeploymentId,
    /// The time of the log entry.
    pub now_ms: WallMs,
    pub source: Source,
    /// The authorities this custodian's officers registered.
    pub authorities: &'a BTreeMap<AuthorityId, AuthorityRecord>,
    /// Legal entities that run homes: their authorities never count for a recovery.
    pub home_entities: &'a BTreeSet<String>,
    /// It is kept between [`RECOVERY_WAIT_MS_MIN`] and [`RECOVERY_WAIT_MS_MAX`].
    pub recovery_wait_ms: u64,
}

/// Why an account statement is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum IdentityRefusal {
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error(transparent)]
    SequenceError(#[from] SequenceError),
    #[strum(serialize = "bad_date")]
    #[error(transparent)]
    BadDate(#[from] BadDate),
    #[strum(serialize = "wrong_kind")]
    #[error("expected {0}")]
    Expected(&'static str),
    #[strum(serialize = "other_deployment")]
    #[error("the account belongs to deployment {0}")]
    Deployment(DeploymentId),
    #[error("the statement is about account {0}")]
    OtherAccount(AccountId),
    #[error("no device and no authority of the account signed the statement")]
    Stranger,
    #[error("home {0} is not approved here; sign up at a home of this deployment")]
    HomeNotApproved(HomeId),
    #[error(
        "only home {0} takes this change of the account; submit it there, or wait until it is back"
    )]
    OtherHome(HomeId),
    #[error("the statement also needs the signature of {0}")]
    Unsigned(&'static str),
    #[error("the statement has a signature that it does not need; submit it without that one")]
    UnneededSignature,
    #[error("authority {0} is not registered here; ask this custodian's officers to approve it")]
    UnknownAuthority(AuthorityId),
    #[error("an account must have 1 to {AUTHORITIES_MAX} authorities, not {0}")]
    Authorities(usize),
    #[error("a device must expire within 30 days after the statement; renew it to keep it longer")]
    Life,
    #[error("device {0} already belongs to this account")]
    AlreadyThere(DeviceId),
    #[error("device {0} was revoked and cannot be used again; generate a new key")]
    Revoked(DeviceId),
    #[error("device {0} is not a device of this account")]
    NoDevice(DeviceId),
    #[error("the account has {DEVICES_MAX} devices; revoke one")]
    TooMany,
    #[error(
        "this needs two authorities of different entities and providers, neither of an entity that runs a home"
    )]
    NotIndependent,
    #[error(
        "no home is registered here, so the authorities' independence of it cannot be checked; register the home first"
    )]
    HomeUnknown,
    #[error(
        "a provider must have 1 to {PROVIDER_BYTES_MAX} bytes, and belong to an authority of the account"
    )]
    Providers,
    #[error("this is not the account's recovery code; it may have been used or replaced")]
    WrongCode,
    #[error("the next recovery code must be a new one")]
    SameCode,
    #[error("no recovery is pending for this device")]
    NoRecovery,
    #[error("the waiting period is not over; try again in {} h", .retry_ms.div_ceil(3_600_000))]
    TooEarly { retry_ms: u64 },
    #[error("the recovery or announcement has expired; start again")]
    TooLate,
    #[strum(serialize = "fork")]
    #[error("the account has changed meanwhile; read its tip and sign the change again")]
    Outdated,
    #[error(
        "the account has forked; `quorate device list` shows the disputed statements and how to settle them"
    )]
    Forked,
    #[error("the account has no room for more changes of this kind; create a new account")]
    Full,
    #[error("the account changed {CHANGES_PER_MONTH_MAX} times in 30 days; try again later")]
    TooOften,
    #[strum(serialize = "too_often")]
    #[error("the account has used its announcements with the code; it gets one more each week")]
    AnnouncedTooOften,
    #[error("the account is closed, by its owner or after a long absence; create a new one")]
    Closed,
    #[error("an account can close after 6, 12 or 18 months of absence, not {0}")]
    Inactivity(u8),
    #[error("this cannot be undone; use the recovery code, or announce it and wait 14 days")]
    Unannounced,
    #[strum(serialize = "too_many")]
    #[error("the device has {ANNOUNCEMENTS_MAX} open announcements; use the recovery code")]
    TooManyAnnouncements,
    #[error("the owner has switched off recoveries without the code; use the recovery code")]
    CodeOnly,
}

impl IdentityRefusal {
    /// Whether the statement was accepted before, or is a restriction that is in effect already.
    pub fn is_repetition(&self) -> bool {
        matches!(self, Self::SequenceError(SequenceError::AlreadyApplied { .. }))
    }

    /// Returns the stable code for metrics, log entries and clients.
    pub fn code(&self) -> &'static str {
        match self {
            Self::SequenceError(reason) => reason.into(),
            other => other.into(),
        }
    }
}

type Signers = BTreeSet<[u8; 32]>;

fn check_lifetime(expires_ms: WallMs, at_ms: WallMs) -> Result<(), IdentityRefusal> {
    let life_ms = expires_ms.saturating_sub(at_ms);
    require((1..=DEVICE_LIFE_MS_MAX).contains(&life_ms), IdentityRefusal::Life)
}

fn check_authorities(
    ids: &BTreeSet<AuthorityId>,
    ctx: &IdentityContext<'_>,
) -> Result<(), IdentityRefusal> {
    require((1..=AUTHORITIES_MAX).contains(&ids.len()), IdentityRefusal::Authorities(ids.len()))?;
    match ids.iter().find(|id| !ctx.authorities.contains_key(id)) {
        Some(id) => Err(IdentityRefusal::UnknownAuthority(id.clone())),
        None => Ok(()),
    }
}

/// Returns the authorities among `ids` that signed with a key valid at `at_ms`.
fn signing_authorities<'a>(
    ids: &BTreeSet<AuthorityId>,
    signers: &Signers,
    at_ms: WallMs,
    ctx: &IdentityContext<'a>,
) -> Vec<&'a AuthorityRecord> {
    let records = ids.iter().filter_map(|id| ctx.authorities.get(id));
    records.filter(|a| signers.iter().any(|key| a.signs_with(key, at_ms))).collect()
}

fn require_signed(signed: bool, signer: &'static str) -> Result<(), IdentityRefusal> {
    require(signed, IdentityRefusal::Unsigned(signer))
}

/// Creates an account from its genesis statement.
pub fn genesis(
    envelope: &Envelope,
    ctx: &IdentityContext<'_>,
) -> Result<(AccountId, AccountHistory), IdentityRefusal> {
    genesis_by(envelope, envelope.signers(SIGN_ACCOUNT, ctx.deployment), ctx)
}

pub(crate) fn genesis_by(
    envelope: &Envelope,
    signers: VerifiedSigners,
    ctx: &IdentityContext<'_>,
) -> Result<(AccountId, AccountHistory), IdentityRefusal> {
    let AccountPayload::Genesis(g) = envelope.read("account statement")? else {
        return Err(IdentityRefusal::Expected("the genesis of an account"));
    };
    let signers = signers?;
    require(g.deployment == *ctx.deployment, IdentityRefusal::Deployment(g.deployment))?;
    check_date(g.created_ms, 0, ctx.now_ms, ctx.source, false)?;
    check_authorities(&g.authorities, ctx)?;
    let by = signing_authorities(&g.authorities, &signers, g.created_ms, ctx);
    require_signed(!by.is_empty(), "one of the account's authorities")?;
    require_signed(signers.contains(&g.device.0), "the device")?;
    require_signed(g.code.is_none_or(|code| signers.contains(&code.0)), "the recovery code")?;
    check_lifetime(g.expires_ms, g.created_ms)?;
    signers::check_genesis(&g, &signers, ctx)?;
    let account = account_id(envelope);
    Ok((account, AccountHistory::new(account, g, StatementHash(envelope.hash()), ctx.now_ms)))
}

/// Returns the account with one more restriction, or statement on any branch.
///
/// The signers need their rights in the present state, whichever predecessor they name. So a
/// revoked device cannot start a branch before its revocation. `admission.rs` has the exceptions.
pub fn advance(
    history: &AccountHistory,
    envelope: &Envelope,
    ctx: &IdentityContext<'_>,
) -> Result<AccountHistory, IdentityRefusal> {
    advance_by(history, envelope, envelope.signers(SIGN_ACCOUNT, ctx.deployment), ctx)
}

pub(crate) fn advance_by(
    history: &AccountHistory,
    envelope: &Envelope,
    signers: VerifiedSigners,
    ctx: &IdentityContext<'_>,
) -> Result<AccountHistory, IdentityRefusal> {
    let hash = StatementHash(envelope.hash());
    let signers_for = |account: AccountId| -> Result<Signers, IdentityRefusal> {
        let signers = signers?;
        require(account == history.account, IdentityRefusal::OtherAccount(account))?;
        // This comes first, because every other answer describes the account. Custodians know it.
        let is_known = ctx.source != Source::Client || has_known_signer(history, &signers, ctx);
        require(is_known, IdentityRefusal::Stranger).map(|()| signers)
    };
    match envelope.read("account statement")? {
        AccountPayload::Genesis(_) => {
            Err(IdentityRefusal::Expected("a later statement of an account"))
        }
        AccountPayload::Statement(s) => {
            let signers = signers_for(s.account)?;
            Submission { history, statement: &s, hash, signers: &signers, ctx }.decide()
        }
        AccountPayload::Restriction(r) => {
            restriction::decide(history, (&r, hash), &signers_for(r.account)?, ctx)
        }
    }
}

fn device_ids(signers: &Signers) -> impl Iterator<Item = DeviceId> {
    signers.iter().map(|key| device_id(&PublicKey(*key)))
}

/// Whether one of the account's authorities signed, or a device that it ever had.
fn has_known_signer(
    history: &AccountHistory,
    signers: &Signers,
    ctx: &IdentityContext<'_>,
) -> bool {
    let authorities = history.authorities.iter().filter_map(|id| ctx.authorities.get(id));
    authorities.flat_map(|a| &a.keys).any(|key| signers.contains(&key.public.0))
        || device_ids(signers).any(|id| history.ever_had(&id))
}

/// Whether these custodians can close an account: they are a blocking set and a majority.
pub fn agree_to_close(policy: &Policy, agreed: &BTreeSet<CustodianId>) -> bool {
    let all = policy.custodians();
    let others = &all - agreed;
    !policy.satisfied_by(&others) && 2 * others.len() < all.len()
}

/// Checks one statement against the state before it.
struct AccountStep<'a> {
    state: &'a AccountState,
    signers: &'a Signers,
    at_ms: WallMs,
    ctx: &'a IdentityContext<'a>,
}

impl AccountStep<'_> {
    fn is_live_signer(&self, device: &DeviceId) -> bool {
        self.state.device(device, self.at_ms).live().is_some_and(|key| self.signers.contains(key))
    }
    fn require_live_device(&self) -> Result<(), IdentityRefusal> {
        let live = device_ids(self.signers).any(|id| self.is_live_signer(&id));
        require_signed(live, "a live device of the account")
    }
    fn by_authorities(&self) -> Vec<&AuthorityRecord> {
        let ids = &self.state.authorities;
        signing_authorities(ids, self.signers, self.at_ms, self.ctx)
    }
    fn require_authority(&self) -> Result<(), IdentityRefusal> {
        require_signed(!self.by_authorities().is_empty(), "one of the account's authorities")
    }
    fn require_key(&self, key: &PublicKey, whose: &'static str) -> Result<(), IdentityRefusal> {
        require_signed(self.signers.contains(&key.0), whose)
    }
    fn require_owner(&self) -> Result<(), IdentityRefusal> {
        self.require_live_device()?;
        self.require_authority()
    }

    /// Refuses a current or revoked device.
    fn check_new_device(&self, public: &PublicKey) -> Result<DeviceId, IdentityRefusal> {
        let id = device_id(public);
        let AccountState { devices, revoked, .. } = self.state;
        require(!revoked.contains_key(&id), IdentityRefusal::Revoked(id))?;
        require(!devices.contains_key(&id), IdentityRefusal::AlreadyThere(id))?;
        Ok(id)
    }

    fn check(&self, change: &AccountChange) -> Result<(), IdentityRefusal> {
        match change {
            AccountChange::AddDevice { public, expires_ms, by } => {
                self.check_new_device(public)?;
                let has_room = self.state.devices.len() < DEVICES_MAX;
                require(has_room || self.ctx.source != Source::Client, IdentityRefusal::TooMany)?;
                self.require_authority()?;
                require_signed(self.is_live_signer(by), "a live device of the account")?;
                self.require_key(public, "the new device")?;
                check_lifetime(*expires_ms, self.at_ms)?;
            }
            AccountChange::Renew { device, expires_ms } => {
                let record = self.find_device(device)?;
                self.require_authority()?;
                self.require_key(&record.public, "the device")?;
                check_lifetime(*expires_ms, self.at_ms)?;
            }
            AccountChange::RecoverBegin { public, providers } => {
                self.recover_begin(public, providers)?
            }
            AccountChange::RecoverWithCode {
                public, expires_ms, code, next_code, drop, ..
            } => {
                self.recover_with_code((public, *expires_ms), (code, next_code), drop)?;
            }
            AccountChange::Announce { device, intent, code } => {
                self.announce(device, intent, code.as_ref())?;
            }
            AccountChange::SetCode { code, next_code } => {
                self.set_code(code.as_ref(), next_code)?
            }
            AccountChange::RecoverFinish { public, expires_ms } => {
                self.recover_finish(public, *expires_ms)?;
            }
            AccountChange::Close => {
                self.require_owner()?;
                self.require_code_or_wait(&Intent::Close)?;
            }
            AccountChange::SetInactivity { months } => {
                require(INACTIVITY_MONTHS.contains(months), IdentityRefusal::Inactivity(*months))?;
                self.require_owner()?;
            }
            AccountChange::SetRestricted { .. } => self.require_owner()?,
            AccountChange::SetRecovery { .. } => {
                self.require_owner()?;
                require_signed(self.is_signed_by_code(), "the recovery code")?;
            }
            AccountChange::SetAuthorities { authorities: ids } => {
                check_authorities(ids, self.ctx)?;
                self.require_owner()?;
                let new: BTreeSet<_> = ids.difference(&self.state.authorities).cloned().collect();
                let signed = signing_authorities(&new, self.signers, self.at_ms, self.ctx).len();
                require_signed(signed == new.len(), "every authority that is new")?;
                // The code is useless without an authority that signs for the owner.
                if !ids.is_superset(&self.state.authorities) {
                    self.require_code_or_wait(&Intent::Authorities { authorities: ids.clone() })?;
                }
            }
        }
        Ok(())
    }

    fn find_device(&self, device: &DeviceId) -> Result<DeviceRecord, IdentityRefusal> {
        require(!self.state.revoked.contains_key(device), IdentityRefusal::Revoked(*device))?;
        self.state.devices.get(device).copied().ok_or(IdentityRefusal::NoDevice(*device))
    }

    fn recover_begin(
        &self,
        public: &PublicKey,
        providers: &BTreeMap<AuthorityId, String>,
    ) -> Result<(), IdentityRefusal> {
        require(!self.state.code_only, IdentityRefusal::CodeOnly)?;
        self.check_new_device(public)?;
        let fits = |(id, issuer): (&AuthorityId, &String)| {
            self.state.authorities.contains(id) && (1..=PROVIDER_BYTES_MAX).contains(&issuer.len())
        };
        require(providers.iter().all(fits), IdentityRefusal::Providers)?;
        self.require_independent(&self.by_authorities(), providers)?;
        self.require_key(public, "the new device")
    }

    /// Requires that two of the signing authorities `by` are independent.
    fn require_independent(
        &self,
        by: &[&AuthorityRecord],
        providers: &BTreeMap<AuthorityId, String>,
    ) -> Result<(), IdentityRefusal> {
        require(!self.ctx.home_entities.is_empty(), IdentityRefusal::HomeUnknown)?;
        require_signed(by.len() >= 2, "two of the account's authorities")?;
        // One signature must not count twice, even if two authorities share a key.
        let independent: Vec<(&AuthorityRecord, &[u8; 32])> = by
            .iter()
            .filter(|a| !self.ctx.home_entities.contains(&a.entity))
            .flat_map(|a| {
                let keys = self.signers.iter();
                keys.filter(|key| a.signs_with(key, self.at_ms)).map(|key| (*a, key))
            })
            .collect();
        let apart = |a: &(&AuthorityRecord, _), b: &(&AuthorityRecord, _)| {
            let [first, second] = [a, b].map(|signer| providers.get(&signer.0.id));
            a.0.entity != b.0.entity && a.1 != b.1 && (first.is_none() || first != second)
        };
        let has_pair = independent.iter().any(|a| independent.iter().any(|b| apart(a, b)));
        require(has_pair, IdentityRefusal::NotIndependent)
    }

    fn recover_finish(
        &self,
        public: &PublicKey,
        expires_ms: WallMs,
    ) -> Result<(), IdentityRefusal> {
        let recovery = self.state.recovery.as_ref().filter(|r| r.public == *public);
        let recovery = recovery.ok_or(IdentityRefusal::NoRecovery)?;
        self.check_new_device(public)?;
        self.require_authority()?;
        self.require_key(public, "the new device")?;
        self.check_wait(recovery.ready_ms, recovery.ready_ms.saturating_add(RECOVERY_OPEN_MS))?;
        check_lifetime(expires_ms, self.at_ms)
    }

    fn check_wait(&self, ready_ms: WallMs, until_ms: WallMs) -> Result<(), IdentityRefusal> {
        let now_ms = self.ctx.now_ms;
        let retry_ms = ready_ms.saturating_sub(now_ms);
        require(now_ms >= ready_ms, IdentityRefusal::TooEarly { retry_ms })?;
        // The peers checked this when they accepted it. A custodian that was away must catch up.
        require(now_ms <= until_ms || self.ctx.source.is_vouched(), IdentityRefusal::TooLate)
    }
}
