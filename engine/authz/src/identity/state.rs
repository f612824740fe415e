//! The state of an account: its devices, authorities and pending recovery.
//!
//! ```text
//! account:  open ─▶ closed
//! device:   unknown ─▶ live ◀─ renewal ─▶ expired        live or expired ─▶ revoked
//! ```
//!
//! - A device among the revoked ones is never live, whatever its expiry.
//! - An expired or revoked device keeps its veto, unless the revocation ended it or the account closed.
//! - Closing revokes every device, and ends the recovery and all announcements.
//! - A wait counts from the statement's arrival at this custodian, so no signer can backdate it.

use super::statement::{AccountChange, CHANGE_ITEMS_MAX, Intent, device_id};
use crate::chain::{STATEMENT_AHEAD_MS_MAX, Tip};
use crate::envelope::PAYLOAD_BYTES_MAX;
use crate::standing::DeviceStanding;
use quorate_core::crypto::labels;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::bound::AtMost;
use quorate_core::types::{AccountId, AuthorityId, DeviceId, PublicKey, StatementHash, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ForkStatus {
    /// The rules settled it.
    Merged,
    /// It contradicts another branch. Until it is settled, the stricter of the two applies.
    Disputed,
    /// Officers decided that it has no effect.
    Discarded,
}

/// A statement that is disputed, discarded, or not on the branch of the tip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkedStatement {
    pub number: u64,
    pub hash: StatementHash,
    pub change: AccountChange,
    pub status: ForkStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRecord {
    pub public: PublicKey,
    pub expires_ms: WallMs,
    pub added_ms: WallMs,
    /// The device that added it. `None` after a sign-up or a recovery.
    pub by: Option<DeviceId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedDevice {
    pub record: DeviceRecord,
    pub revoked_ms: WallMs,
    /// Whether only the closing of its account revoked it.
    pub by_closing: bool,
    /// Whether it has also lost its veto.
    pub ends_veto: bool,
    /// Whether its revocation keeps a device that is unknown here, and so can still arrive.
    pub keeps_unknown: bool,
}

/// The effect of an account's revocations and vetoes at one custodian.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restrictions {
    /// Each revoked device, and whether it has lost its veto. A closing adds none.
    #[serde(with = "AtMost::<{ Restrictions::REVOKED_MAX }>")]
    pub revoked: BTreeMap<DeviceId, bool>,
    #[serde(with = "AtMost::<{ Restrictions::VETOED_MAX }>")]
    pub vetoed: BTreeSet<StatementHash>,
    /// The revoked devices whose revocation keeps a device that the custodian does not know.
    #[serde(with = "AtMost::<{ Restrictions::REVOKED_MAX }>")]
    pub keeps_unknown: BTreeSet<DeviceId>,
}

impl Restrictions {
    /// No history has room for more devices.
    pub const REVOKED_MAX: usize = 4_096;
    /// No history has room for more recoveries and announcements.
    pub const VETOED_MAX: usize = 32_768;

    /// Returns the hash that a custodian signs with the account's tip.
    pub fn hash(&self) -> [u8; 32] {
        let revoked = self.revoked.iter().map(|(id, ends_veto)| (u8::from(*ends_veto), id.0));
        let vetoed = self.vetoed.iter().map(|hash| (2, hash.0));
        let unfinished = self.keeps_unknown.iter().map(|id| (3, id.0));
        let mut hasher = blake3::Hasher::new_derive_key(labels::RESTRICTIONS);
        for (kind, id) in BTreeSet::from_iter(revoked.chain(vetoed).chain(unfinished)) {
            hasher.update(&[kind]).update(&id);
        }
        hasher.finalize().into()
    }

    /// Whether `device` is revoked, and no addition of it can still get access.
    pub fn has_finished(&self, device: &DeviceId) -> bool {
        self.revoked.contains_key(device) && !self.keeps_unknown.contains(device)
    }
}

/// A pending recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The `RecoverBegin`, which a veto names.
    pub statement: StatementHash,
    /// The device to add.
    pub public: PublicKey,
    /// The time of the log entry that began the recovery at this custodian.
    pub begun_ms: WallMs,
    /// Fixed at the start, so that changing the setting cannot shorten a pending recovery.
    pub ready_ms: WallMs,
    /// The issuers of the logins on which authorities relied.
    #[serde(with = "AtMost::<CHANGE_ITEMS_MAX, AtMost<PAYLOAD_BYTES_MAX>>")]
    pub providers: BTreeMap<AuthorityId, String>,
}

/// An announced action. Its wait counts from its arrival at this custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The `Announce`, which a veto names.
    pub statement: StatementHash,
    /// The only device that may act.
    pub device: DeviceId,
    pub intent: Intent,
    pub ready_ms: WallMs,
    /// The last moment in which the device may act.
    pub until_ms: WallMs,
}

/// The periods of absence that an account can choose. The longest is the default.
pub const INACTIVITY_MONTHS: [u8; 3] = [6, 12, 18];
pub(super) const DAY_MS: u64 = 24 * 60 * 60 * 1000;
pub const DEVICE_LIFE_MS_MAX: u64 = 30 * DAY_MS;

/// Returns how long after its last statement an account closes.
///
/// A device can be in use until it expires, so the absence counts from then. No month is too short.
pub fn absence_ms(months: u8) -> u64 {
    DEVICE_LIFE_MS_MAX + u64::from(months) * 31 * DAY_MS
}

/// A custodian's state of one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountState {
    pub account: AccountId,
    pub tip: Tip,
    #[serde(with = "AtMost::<CHANGE_ITEMS_MAX>")]
    pub authorities: BTreeSet<AuthorityId>,
    /// Unrevoked devices, including expired ones.
    #[serde(with = "AtMost::<{ AccountState::ITEMS_MAX }>")]
    pub devices: BTreeMap<DeviceId, DeviceRecord>,
    #[serde(with = "AtMost::<{ AccountState::ITEMS_MAX }>")]
    pub revoked: BTreeMap<DeviceId, RevokedDevice>,
    /// The public key of the recovery code, where one is set.
    pub code: Option<PublicKey>,
    /// Whether every recovery needs the code.
    pub code_only: bool,
    /// Announcements that nothing has cancelled, including expired ones.
    #[serde(with = "AtMost::<{ Restrictions::VETOED_MAX }>")]
    pub announced: Vec<Announcement>,
    #[serde(with = "AtMost::<{ Restrictions::VETOED_MAX }>")]
    pub vetoed: BTreeSet<StatementHash>,
    pub recovery: Option<Recovery>,
    /// When the account was closed. That revoked all its devices.
    pub closed_ms: Option<WallMs>,
    /// The absence after which the account closes.
    pub inactivity_months: u8,
    /// Whether its owner has restricted the use of its data to reading and writing.
    pub restricted: bool,
    /// Empty if the account never forked.
    #[serde(with = "AtMost::<{ AccountState::ITEMS_MAX }>")]
    pub fork: Vec<ForkedStatement>,
}

impl AccountState {
    /// Bound for devices and forked statements.
    ///
    /// No stored history reaches it, because each of them takes over 64 bytes there.
    const ITEMS_MAX: usize = quorate_core::types::codec::DECODE_BYTES_MAX / 64;

    /// Returns the statements of a fork that is not settled.
    pub fn disputed(&self) -> impl Iterator<Item = &ForkedStatement> {
        self.fork.iter().filter(|s| s.status == ForkStatus::Disputed)
    }

    pub(super) fn close(&mut self, at_ms: WallMs) {
        let revoked_ms = *self.closed_ms.get_or_insert(at_ms);
        (self.recovery, self.announced) = (None, Vec::new());
        for (device, record) in std::mem::take(&mut self.devices) {
            let (by_closing, ends_veto, keeps_unknown) = (true, true, false);
            let revoked =
                RevokedDevice { record, revoked_ms, by_closing, ends_veto, keeps_unknown };
            self.revoked.insert(device, revoked);
        }
    }

    pub fn restrictions(&self) -> Restrictions {
        let revoked = self.revoked.iter().filter(|(_, r)| !r.by_closing);
        let revoked = revoked.map(|(id, r)| (*id, r.ends_veto)).collect();
        let unfinished = self.revoked.iter().filter(|(_, r)| r.keeps_unknown);
        let keeps_unknown = unfinished.map(|(id, _)| *id).collect();
        Restrictions { revoked, vetoed: self.vetoed.clone(), keeps_unknown }
    }

    /// Returns the key of a device that may veto, even if it has expired or was revoked.
    pub fn veto_key(&self, device: &DeviceId) -> Option<PublicKey> {
        match self.revoked.get(device) {
            Some(r) => (!r.ends_veto && self.closed_ms.is_none()).then_some(r.record.public),
            None => self.devices.get(device).map(|record| record.public),
        }
    }

    /// Returns the announcements that wait or are ripe.
    pub fn open_announcements(&self, now_ms: WallMs) -> impl Iterator<Item = &Announcement> {
        self.announced.iter().filter(move |a| now_ms <= a.until_ms)
    }

    /// Whether an open announcement or recovery is in a fork, where devices may not see it.
    pub fn waits_in_fork(&self, now_ms: WallMs) -> bool {
        let is_open = |r: &&Recovery| now_ms <= r.ready_ms.saturating_add(super::RECOVERY_OPEN_MS);
        let recovery = self.recovery.iter().filter(is_open).map(|r| r.statement);
        let mut open = self.open_announcements(now_ms).map(|a| a.statement).chain(recovery);
        open.any(|hash| self.fork.iter().any(|forked| forked.hash == hash))
    }

    /// Whether `device` has announced `intent`, and may now act.
    pub fn is_ripe(&self, device: &DeviceId, intent: &Intent, now_ms: WallMs) -> bool {
        self.open_announcements(now_ms)
            .filter(|a| a.ready_ms <= now_ms || planted(Fault::WaitSkipped))
            .any(|a| a.device == *device && a.intent == *intent)
    }

    /// Returns `Live` for every device that any branch added. Use it only for vouched statements.
    pub fn device_ever(&self, device: &DeviceId) -> DeviceStanding {
        let record = self.devices.get(device).or(self.revoked.get(device).map(|r| &r.record));
        let mut forked = self.fork.iter().filter_map(|s| Some(s.change.added()?.0));
        let key = record.map(|r| r.public).or_else(|| forked.find(|k| device_id(k) == *device));
        key.map_or(DeviceStanding::Unknown, |key| DeviceStanding::Live { public: key.0 })
    }

    /// Returns the status of `device` at `now_ms`.
    pub fn device(&self, device: &DeviceId, now_ms: WallMs) -> DeviceStanding {
        if self.revoked.contains_key(device) {
            return DeviceStanding::Revoked;
        }
        self.devices.get(device).map_or(DeviceStanding::Unknown, |d| standing_at(d, now_ms))
    }

    /// Returns the key of a device that no statement has revoked, even after an expiry or a closing.
    pub fn unrevoked_key(&self, device: &DeviceId) -> Option<PublicKey> {
        match self.revoked.get(device) {
            Some(revoked) => revoked.by_closing.then_some(revoked.record.public),
            None => self.devices.get(device).map(|record| record.public),
        }
    }

    /// Returns the status of `device` at `at_ms`, ignoring a later revocation.
    ///
    /// Use it only for statements that a blocking set accepted at that time. They may be dated
    /// ahead, and the revocation may have reached that set a little later than this custodian.
    pub fn device_then(&self, device: &DeviceId, at_ms: WallMs) -> DeviceStanding {
        match self.revoked.get(device) {
            Some(r) if at_ms < r.revoked_ms.saturating_add(2 * STATEMENT_AHEAD_MS_MAX) => {
                standing_at(&r.record, at_ms)
            }
            _ => self.device(device, at_ms),
        }
    }
}

fn standing_at(record: &DeviceRecord, at_ms: WallMs) -> DeviceStanding {
    if at_ms < record.expires_ms {
        DeviceStanding::Live { public: record.public.0 }
    } else {
        DeviceStanding::Expired
    }
}
