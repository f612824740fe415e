//! Limits the bytes that one home adds to a custodian's store, so that it cannot fill the disk.
//!
//! `apply` counts, and the leader refuses before it proposes. So a refusal writes nothing, and the
//! limit can be a setting of each node. Requests that are already under way can exceed it.

use super::HOUR_MS;
use crate::command::{Command, Stamped};
use crate::state::homes::{first_foreign_key, taken_over_ms};
use crate::state::view::{self, Held};
use crate::state::{epochs, tables};
use quorate_authz::membership::ChatPayload;
use quorate_core::types::kv::{Kv, KvError, KvRead, Row};
use quorate_core::types::{HomeId, WallMs};
use std::cell::Cell;

/// By default, a home's rows may take this fraction of the disk. Files are twice as large as rows.
const DISK_DIVISOR: u64 = 4;
/// Beyond its limit, a home may write this fraction of it in an hour: about as much again in a year.
const RATION_DIVISOR: u64 = 8_192;
const RATION_BYTES_MIN: u64 = 1 << 20;
/// A thief of a node's key can use up the ration, and must not prevent a takeover with that.
const TAKEOVER_EVERY_MS: u64 = 10_000;

/// The most that each home may write.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorageLimit {
    /// The operators' setting.
    pub bytes_max: Option<u64>,
    /// The size of the disk, which gives the default.
    pub disk_bytes: Option<u64>,
}

/// What one home has written, and may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HomeStorage {
    pub bytes: u64,
    pub bytes_max: Option<u64>,
}

impl HomeStorage {
    pub fn is_full(&self) -> bool {
        self.bytes_max.is_some_and(|max| self.bytes >= max)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "home {home} has written {bytes} bytes at this custodian, which allows {bytes_max}; its operators must raise limits.home_storage_bytes_max"
)]
pub struct StorageFull {
    pub home: HomeId,
    pub bytes: u64,
    pub bytes_max: u64,
}

/// What becomes of a command once its home has reached the limit.
enum AtLimit {
    /// It takes something away that was counted when it was added, or has a budget of its own.
    Served,
    /// A deletion or a removal can depend on it, but a home can also send any number of them.
    Rationed,
    Refused,
}

impl StorageLimit {
    /// Returns the home's use and limit. The default applies only if there is another home.
    pub fn of(&self, kv: &dyn KvRead, home: &HomeId) -> Result<HomeStorage, KvError> {
        let bytes = tables::HOME_STORAGE.get(kv, home)?.map_or(0, |row| row.bytes);
        let bytes_max = match (self.bytes_max, self.disk_bytes) {
            (None, Some(disk)) if view::home_entities(kv)?.keys().any(|other| other != home) => {
                Some(disk / DISK_DIVISOR)
            }
            (set, _) => set,
        };
        Ok(HomeStorage { bytes, bytes_max })
    }

    /// Decides whether the leader may propose a command of `home`.
    pub fn admit(
        &self,
        kv: &dyn KvRead,
        (home, command): (&HomeId, &Command),
        now_ms: WallMs,
    ) -> Result<Result<(), StorageFull>, KvError> {
        let row = tables::HOME_STORAGE.get(kv, home)?.unwrap_or_default();
        let lowest = self.bytes_max.or(self.disk_bytes.map(|disk| disk / DISK_DIVISOR));
        if lowest.is_none_or(|max| row.bytes < max) {
            return Ok(Ok(()));
        }
        let Some(bytes_max) = self.of(kv, home)?.bytes_max else { return Ok(Ok(())) };
        let is_admitted = match at_limit(kv, home, command, now_ms)? {
            AtLimit::Served => true,
            AtLimit::Rationed => {
                row.hour < now_ms / HOUR_MS
                    || row.bytes_in_hour < (bytes_max / RATION_DIVISOR).max(RATION_BYTES_MIN)
            }
            AtLimit::Refused => false,
        };
        let full = || StorageFull { home: home.clone(), bytes: row.bytes, bytes_max };
        Ok(if is_admitted { Ok(()) } else { Err(full()) })
    }
}

fn at_limit(
    kv: &dyn KvRead,
    home: &HomeId,
    command: &Command,
    now_ms: WallMs,
) -> Result<AtLimit, KvError> {
    Ok(match command {
        // To delete single messages, a home replaces the key of their epoch.
        Command::StoreShares(c) => {
            for item in &c.items {
                let of_epoch = item.epoch..=item.epoch;
                if !epochs::scan(kv, (home, &item.chat), of_epoch, 1, false)?.is_empty() {
                    return Ok(AtLimit::Rationed);
                }
            }
            AtLimit::Refused
        }
        // The answer must not tell whether another home's key is here.
        Command::Erase(c) if first_foreign_key(kv, home, &c.named_keys())?.is_some() => {
            AtLimit::Rationed
        }
        // A key that never arrived gets a tombstone, too.
        Command::Erase(c) => {
            for key in &c.keys {
                if matches!(view::share(kv, &key.key_id)?, Held::Nothing) {
                    return Ok(AtLimit::Rationed);
                }
            }
            AtLimit::Served
        }
        Command::ChatStatement(c) => match c.envelope.read("chat statement") {
            Ok(ChatPayload::Statement(s)) if !s.is_charged(&c.envelope) => AtLimit::Served,
            // A statement that is missing here blocks its chat's chain, and so the next removal.
            Ok(ChatPayload::Statement(_)) => AtLimit::Rationed,
            Ok(ChatPayload::Genesis(_)) | Err(_) => AtLimit::Refused,
        },
        Command::Takeover(_) if now_ms < taken_over_ms(kv, home)? + TAKEOVER_EVERY_MS => {
            AtLimit::Rationed
        }
        Command::Abandon(_) | Command::KeepDeletions(_) | Command::Move(_) => AtLimit::Rationed,
        _ => AtLimit::Served,
    })
}

impl Command {
    /// Whether a home's storage pays for it. Releases and accounts have only their own budgets.
    pub fn uses_storage(&self) -> bool {
        !matches!(
            self,
            Command::Release(_)
                | Command::OrderRelease(_)
                | Command::MandateRelease(_)
                | Command::AccountStatement(_)
        )
    }
}

/// Adds the bytes that a command has written to those of the home that sent it.
///
/// Statements from other custodians are free, because nothing proves that their home sent them.
pub(crate) fn charge_storage(
    kv: &mut dyn Kv,
    Stamped { command, caller, .. }: &Stamped,
    bytes: u64,
    now_ms: WallMs,
) -> Result<(), KvError> {
    let home = match (command, caller) {
        _ if bytes == 0 || !command.uses_storage() => return Ok(()),
        (Command::Takeover(signed), _) => &signed.body.home,
        (_, Some(caller)) => &caller.home,
        (_, None) => return Ok(()),
    };
    let mut row = tables::HOME_STORAGE.get(kv, home)?.unwrap_or_default();
    if row.hour < now_ms / HOUR_MS {
        (row.hour, row.bytes_in_hour) = (now_ms / HOUR_MS, 0);
    }
    row.bytes += bytes;
    row.bytes_in_hour += bytes;
    tables::HOME_STORAGE.put(kv, home, &row)
}

/// Counts the bytes of all rows that are written, so that no table can be forgotten.
pub(crate) struct MeteredKv<'a> {
    pub(crate) kv: &'a mut dyn Kv,
    pub(crate) written: &'a Cell<u64>,
}

impl KvRead for MeteredKv<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.kv.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        self.kv.scan(from, to, limit, reverse)
    }
}

impl Kv for MeteredKv<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), KvError> {
        self.written.set(self.written.get() + (key.len() + value.len()) as u64);
        self.kv.put(key, value)
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), KvError> {
        self.kv.delete(key)
    }
}
