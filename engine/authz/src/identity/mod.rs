//! Accounts: the devices that act for a person, and who may add one.
//!
//! ```text
//!  authority ─┐                      ┌─ genesis ──▶ AccountId, AccountState
//!  device ────┼─ sign ─▶ Envelope ───┤
//!  secret ────┘                      └─ advance ──▶ the next AccountState
//! ```
//!
//! An authority alone cannot add a device: an existing device must sign too. Recovery without a
//! device needs two authorities of different entities, a waiting period in which any device can
//! veto, and the account secret if one is set. Revocation is deliberately easy: one live device or
//! one of the account's authorities suffices.
//!
//! Each custodian applies these rules independently, to its own state.

mod authority;
mod statement;
#[cfg(test)]
mod tests;

pub use authority::{
    AUTHORITY_KEY_LIFE_MS_MAX, AUTHORITY_KEYS_MAX, AuthorityKey, AuthorityKeys, AuthorityRecord,
    AuthorityRefusal, ENTITY_BYTES_MAX,
};
pub use statement::{
    AccountChange, AccountGenesis, AccountPayload, AccountStatement, account_id, device_id,
};

use super::chain::{BadDate, SequenceError, Source, Tip, check_date, check_position};
use super::envelope::{Envelope, EnvelopeError};
use super::standing::DeviceStanding;
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::refusal::require;
use quorate_core::types::{
    AccountId, AuthorityId, DeploymentId, DeviceId, PublicKey, StatementHash, WallMs,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
pub const DEVICE_LIFE_MS_MAX: u64 = 30 * DAY_MS;
/// Maximum number of unrevoked devices per account.
pub const DEVICES_MAX: usize = 32;
/// Maximum including revoked devices, which are kept so that they cannot be added again.
///
/// It is checked when a device is added, so a revocation never fails for lack of room.
pub const DEVICES_EVER_MAX: usize = 128;
/// Maximum number of authorities per account.
pub const AUTHORITIES_MAX: usize = 8;
/// Default waiting period of a recovery.
pub const RECOVERY_WAIT_MS: u64 = 7 * DAY_MS;
pub const RECOVERY_WAIT_MS_MIN: u64 = 3 * DAY_MS;
/// How long a recovery can still be finished after its waiting period.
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
    /// Values below [`RECOVERY_WAIT_MS_MIN`] are raised to it.
    pub recovery_wait_ms: u64,
    /// The hash of the stored statement with the same number, if there is one.
    pub standing: Option<StatementHash>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRecord {
    pub public: PublicKey,
    pub expires_ms: WallMs,
    pub added_ms: WallMs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedDevice {
    pub record: DeviceRecord,
    pub revoked_ms: WallMs,
}

/// A pending recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The device to add.
    pub public: PublicKey,
    /// The time of the log entry that began the recovery at this custodian.
    pub begun_ms: WallMs,
    /// Fixed at the start, so that changing the setting cannot shorten a pending recovery.
    pub wait_ms: u64,
}

/// A custodian's state of one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountState {
    pub account: AccountId,
    pub head: Tip,
    pub authorities: BTreeSet<AuthorityId>,
    /// Unrevoked devices, including expired ones.
    pub devices: BTreeMap<DeviceId, DeviceRecord>,
    pub revoked: BTreeMap<DeviceId, RevokedDevice>,
    /// The public key of the account secret, where one is set.
    pub secret: Option<PublicKey>,
    pub recovery: Option<Recovery>,
}

/// Why an account statement is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum IdentityRefusal {
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error(transparent)]
    SequenceError(#[from] SequenceError),
    #[strum(serialize = "untimely")]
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
    #[error("the statement also needs the signature of {0}")]
    Unsigned(&'static str),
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
    #[error(
        "the account has {DEVICES_MAX} devices, or {DEVICES_EVER_MAX} including revoked ones; revoke one, or create a new account"
    )]
    TooMany,
    #[error(
        "recovery needs two authorities of different entities, neither of an entity that runs a home"
    )]
    NotIndependent,
    #[error(
        "no home is registered here, so the authorities' independence of it cannot be checked; register the home first"
    )]
    HomeUnknown,
    #[error("no recovery is pending for this device")]
    NoRecovery,
    #[error("the waiting period is not over; try again in {retry_ms} ms")]
    TooEarly { retry_ms: u64 },
    #[error("the recovery expired 30 days after its waiting period; start a new one")]
    TooLate,
}

impl IdentityRefusal {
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
) -> Result<(AccountId, AccountState), IdentityRefusal> {
    let AccountPayload::Genesis(g) = envelope.read("account statement")? else {
        return Err(IdentityRefusal::Expected("the genesis of an account"));
    };
    let signers = envelope.signers(SIGN_ACCOUNT, ctx.deployment)?;
    require(g.deployment == *ctx.deployment, IdentityRefusal::Deployment(g.deployment))?;
    check_date(g.created_ms, 0, ctx.now_ms, ctx.source, false)?;
    check_authorities(&g.authorities, ctx)?;
    let by = signing_authorities(&g.authorities, &signers, g.created_ms, ctx);
    require_signed(!by.is_empty(), "one of the account's authorities")?;
    require_signed(signers.contains(&g.device.0), "the device")?;
    require_signed(g.secret.is_none_or(|s| signers.contains(&s.0)), "the account secret")?;
    check_lifetime(g.expires_ms, g.created_ms)?;
    let account = account_id(envelope);
    let record =
        DeviceRecord { public: g.device, expires_ms: g.expires_ms, added_ms: g.created_ms };
    let state = AccountState {
        account,
        head: Tip { number: 0, hash: StatementHash(envelope.hash()), at_ms: g.created_ms },
        authorities: g.authorities,
        devices: BTreeMap::from([(device_id(&g.device), record)]),
        revoked: BTreeMap::new(),
        secret: g.secret,
        recovery: None,
    };
    Ok((account, state))
}

/// Returns the account's state after the next statement of its chain.
pub fn advance(
    state: &AccountState,
    envelope: &Envelope,
    ctx: &IdentityContext<'_>,
) -> Result<AccountState, IdentityRefusal> {
    let AccountPayload::Statement(s) = envelope.read("account statement")? else {
        return Err(IdentityRefusal::Expected("a later statement of an account"));
    };
    let signers = envelope.signers(SIGN_ACCOUNT, ctx.deployment)?;
    require(s.account == state.account, IdentityRefusal::OtherAccount(s.account))?;
    // Checked before the position, because a conflict signed by an outsider proves no fork.
    // A recovery passes through its authority's signature.
    require(state.knows_any(&signers, ctx), IdentityRefusal::Stranger)?;
    let hash = StatementHash(envelope.hash());
    check_position(&state.head, s.number, s.previous, hash, ctx.standing)?;
    let restricts = s.change.restricts();
    check_date(s.at_ms, state.head.at_ms, ctx.now_ms, ctx.source, restricts)?;
    let mut next = state.clone();
    let step = AccountStep { state, signers: &signers, at_ms: s.at_ms, ctx };
    step.change(&mut next, &s.change)?;
    next.head = Tip { number: s.number, hash, at_ms: s.at_ms };
    Ok(next)
}

/// Checks one statement against the state before it.
struct AccountStep<'a> {
    state: &'a AccountState,
    signers: &'a Signers,
    at_ms: WallMs,
    ctx: &'a IdentityContext<'a>,
}

impl AccountStep<'_> {
    fn require_live_device(&self, except: Option<DeviceId>) -> Result<(), IdentityRefusal> {
        let live = self.state.devices.iter().any(|(id, d)| {
            Some(*id) != except && self.at_ms < d.expires_ms && self.signers.contains(&d.public.0)
        });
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
    fn require_secret(&self) -> Result<(), IdentityRefusal> {
        match &self.state.secret {
            Some(secret) => self.require_key(secret, "the account secret"),
            None => Ok(()),
        }
    }

    /// Refuses a current or revoked device, and any device beyond the limits.
    fn check_new_device(&self, public: &PublicKey) -> Result<DeviceId, IdentityRefusal> {
        let id = device_id(public);
        let AccountState { devices, revoked, .. } = self.state;
        require(!revoked.contains_key(&id), IdentityRefusal::Revoked(id))?;
        require(!devices.contains_key(&id), IdentityRefusal::AlreadyThere(id))?;
        let ever = devices.len() + revoked.len();
        require(devices.len() < DEVICES_MAX && ever < DEVICES_EVER_MAX, IdentityRefusal::TooMany)?;
        Ok(id)
    }

    fn record(&self, public: PublicKey, expires_ms: WallMs) -> DeviceRecord {
        DeviceRecord { public, expires_ms, added_ms: self.at_ms }
    }

    fn change(
        &self,
        next: &mut AccountState,
        change: &AccountChange,
    ) -> Result<(), IdentityRefusal> {
        match change {
            AccountChange::AddDevice { public, expires_ms } => {
                let id = self.check_new_device(public)?;
                self.require_authority()?;
                self.require_live_device(Some(id))?;
                self.require_key(public, "the new device")?;
                check_lifetime(*expires_ms, self.at_ms)?;
                next.devices.insert(id, self.record(*public, *expires_ms));
            }
            AccountChange::Renew { device, expires_ms } => {
                let record = self.find_device(device)?;
                self.require_authority()?;
                self.require_key(&record.public, "the device")?;
                check_lifetime(*expires_ms, self.at_ms)?;
                next.devices.insert(*device, DeviceRecord { expires_ms: *expires_ms, ..record });
            }
            AccountChange::Revoke { device } => {
                let record = self.find_device(device)?;
                if self.by_authorities().is_empty() {
                    self.require_live_device(None)?;
                }
                next.devices.remove(device);
                next.revoked.insert(*device, RevokedDevice { record, revoked_ms: self.at_ms });
            }
            AccountChange::RecoverBegin { public } => self.recover_begin(next, public)?,
            AccountChange::Veto => {
                self.require_live_device(None)?;
                next.recovery.take().ok_or(IdentityRefusal::NoRecovery)?;
            }
            AccountChange::RecoverFinish { public, expires_ms } => {
                self.recover_finish(next, public, *expires_ms)?;
            }
            AccountChange::SetSecret { public } => {
                self.require_live_device(None)?;
                self.require_authority()?;
                self.require_secret()?;
                if let Some(public) = public {
                    self.require_key(public, "the new account secret")?;
                }
                next.secret = *public;
                // The account still has a device, and a pending recovery relied on the old secret.
                next.recovery = None;
            }
            AccountChange::SetAuthorities { authorities: ids } => {
                check_authorities(ids, self.ctx)?;
                self.require_live_device(None)?;
                self.require_authority()?;
                let new: BTreeSet<_> = ids.difference(&self.state.authorities).cloned().collect();
                let signed = signing_authorities(&new, self.signers, self.at_ms, self.ctx).len();
                require_signed(signed == new.len(), "every authority that is new")?;
                next.authorities = ids.clone();
                next.recovery = None;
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
        next: &mut AccountState,
        public: &PublicKey,
    ) -> Result<(), IdentityRefusal> {
        self.check_new_device(public)?;
        require(!self.ctx.home_entities.is_empty(), IdentityRefusal::HomeUnknown)?;
        let by = self.by_authorities();
        require_signed(by.len() >= 2, "two of the account's authorities")?;
        // One signature must not count twice, even if two authorities share a key.
        let independent: Vec<(&str, &[u8; 32])> = by
            .iter()
            .filter(|a| !self.ctx.home_entities.contains(&a.entity))
            .flat_map(|a| {
                let keys = self.signers.iter();
                keys.filter(|key| a.signs_with(key, self.at_ms)).map(|key| (a.entity.as_str(), key))
            })
            .collect();
        let apart = |a: &(&str, _), b: &(&str, _)| a.0 != b.0 && a.1 != b.1;
        if !independent.iter().any(|a| independent.iter().any(|b| apart(a, b))) {
            return Err(IdentityRefusal::NotIndependent);
        }
        self.require_key(public, "the new device")?;
        self.require_secret()?;
        next.recovery = Some(Recovery {
            public: *public,
            begun_ms: self.ctx.now_ms,
            wait_ms: self.ctx.recovery_wait_ms,
        });
        Ok(())
    }

    fn recover_finish(
        &self,
        next: &mut AccountState,
        public: &PublicKey,
        expires_ms: WallMs,
    ) -> Result<(), IdentityRefusal> {
        let recovery = self.state.recovery.filter(|r| r.public == *public);
        let recovery = recovery.ok_or(IdentityRefusal::NoRecovery)?;
        let id = self.check_new_device(public)?;
        self.require_authority()?;
        self.require_key(public, "the new device")?;
        let wait = recovery.wait_ms.max(RECOVERY_WAIT_MS_MIN);
        let ready = recovery.begun_ms.saturating_add(wait);
        let now_ms = self.ctx.now_ms;
        let retry_ms = ready.saturating_sub(now_ms);
        require(now_ms >= ready, IdentityRefusal::TooEarly { retry_ms })?;
        require(now_ms <= ready.saturating_add(RECOVERY_OPEN_MS), IdentityRefusal::TooLate)?;
        check_lifetime(expires_ms, self.at_ms)?;
        next.devices.insert(id, self.record(*public, expires_ms));
        next.recovery = None;
        Ok(())
    }
}

impl AccountState {
    /// Returns the status of `device` at `now_ms`.
    pub fn device(&self, device: &DeviceId, now_ms: WallMs) -> DeviceStanding {
        if self.revoked.contains_key(device) {
            return DeviceStanding::Revoked;
        }
        self.devices.get(device).map_or(DeviceStanding::Unknown, |d| standing_at(d, now_ms))
    }

    /// Returns the status of `device` at `at_ms`, ignoring a later revocation.
    ///
    /// Use it only for statements that a blocking set accepted at that time.
    pub fn device_then(&self, device: &DeviceId, at_ms: WallMs) -> DeviceStanding {
        match self.revoked.get(device) {
            Some(r) if at_ms < r.revoked_ms => standing_at(&r.record, at_ms),
            _ => self.device(device, at_ms),
        }
    }

    /// Whether `signers` includes a current or revoked device, or an authority, of the account.
    fn knows_any(&self, signers: &Signers, ctx: &IdentityContext<'_>) -> bool {
        let device = |key: &[u8; 32]| {
            let id = device_id(&PublicKey(*key));
            self.devices.contains_key(&id) || self.revoked.contains_key(&id)
        };
        let authority = |key: &[u8; 32]| {
            let mut records = self.authorities.iter().filter_map(|id| ctx.authorities.get(id));
            records.any(|a| a.keys.iter().any(|k| k.public.0 == *key))
        };
        signers.iter().any(|key| device(key) || authority(key))
    }
}

fn standing_at(record: &DeviceRecord, at_ms: WallMs) -> DeviceStanding {
    if at_ms < record.expires_ms {
        DeviceStanding::Live { public: record.public.0 }
    } else {
        DeviceStanding::Expired
    }
}
