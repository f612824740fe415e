//! Decides which of an account's commands may use the reserve of nearly full disks.
//!
//! The leader tries the command as if no account had quota left, so whatever needs quota needs
//! space. The other commands were paid for in advance, but that has set no space aside. They pass
//! if they free as much as they store, or while their account has some of its allowance left.

use crate::command::{Command, DeletionStep, Proposal, Reply, SpaceUse, TimerStep};
use crate::deletion::list::candidates;
use crate::deletion::read::{rekey, replaced_epochs};
use crate::rows::{KvResult, QuotaSetting, table};
use crate::{apply, read};
use quorate_authz::deletion::Mandate;
use quorate_core::crypto::message::record_keys::{PART_BYTES_MAX, PART_KEYS_MAX};
use quorate_core::types::AccountId;
use quorate_core::types::kv::{Kv, KvRead, Row};
use quorate_core::types::machine::Position;
use std::collections::BTreeMap;

/// What one account may add to one shard while the disks are nearly full.
pub const ALLOWANCE_BYTES: usize = 1 << 20;
/// What the replacement of a key stores besides its list: a split, receipts and attestations.
const NEW_KEY_BYTES: usize = 4 << 10;

/// What each account has added to a shard since the disks became nearly full.
#[derive(Debug, Default)]
pub struct ReserveUse(BTreeMap<AccountId, usize>);

impl ReserveUse {
    /// Charges an account for a command's [`growth`]. Returns false if it does not fit.
    pub fn charge(&mut self, account: AccountId, bytes: usize) -> bool {
        let used = self.0.get(&account).map_or(bytes, |used| used.saturating_add(bytes));
        if bytes > 0 && used <= ALLOWANCE_BYTES {
            self.0.insert(account, used);
        }
        used <= ALLOWANCE_BYTES
    }
}

/// Returns how many more bytes a command of [`SpaceUse::Allowance`] stores than it frees.
///
/// Returns `None` if it needs quota. That includes every other refusal, because the command could
/// succeed in a later state, without having been charged.
pub fn growth(kv: &dyn KvRead, proposal: Proposal) -> KvResult<Option<usize>> {
    debug_assert!(matches!(proposal.command.footprint().space, SpaceUse::Allowance(_)));
    let mandate = match &proposal.command {
        Command::Deletion(DeletionStep::Record(c) | DeletionStep::RecordKeepingFiles(c))
        | Command::Timer(TimerStep::Seen { deletion: c, .. }) => Mandate::read(&c.statement).ok(),
        _ => None,
    };
    let mut trial = TrialKv { kv, stored: 0, freed: 0 };
    // At this index, a command does not sweep.
    match apply::apply(&mut trial, Position { term: 0, index: 1 }, proposal)? {
        Reply::DeletionRecorded { repeated: true, .. } => return Ok(Some(0)),
        Reply::Done | Reply::Chained { .. } | Reply::DeletionRecorded { .. } => {}
        _ => return Ok(None),
    }
    // The new keys follow in commands of the leader, which nothing refuses.
    let TrialKv { mut stored, freed, .. } = trial;
    if let Some(d) = mandate.as_ref().map(Mandate::deletion) {
        for (epoch, _) in replaced_epochs(d) {
            stored += NEW_KEY_BYTES;
            // Only an epoch's first list of record keys needs more space.
            if stored <= freed + ALLOWANCE_BYTES
                && let Some(row) = read::epoch(kv, &d.chat, epoch)?
                && !table::KEY_LIST.under(row.key_id).any(kv)?
                && rekey(kv, &d.chat, epoch)?.pending.is_none()
            {
                let (ids, others) = candidates(kv, &d.chat, epoch, row.first)?;
                stored += (ids.count() + others.len()) * PART_BYTES_MAX / PART_KEYS_MAX;
            }
        }
    }
    Ok(Some(stored.saturating_sub(freed)))
}

/// A store in which no account has quota. It counts a command's changes, and drops them.
struct TrialKv<'a> {
    kv: &'a dyn KvRead,
    stored: usize,
    freed: usize,
}

impl KvRead for TrialKv<'_> {
    fn get(&self, key: &[u8]) -> KvResult<Option<Vec<u8>>> {
        if !table::QUOTA_SETTING.holds(key) {
            return self.kv.get(key);
        }
        let none = QuotaSetting { bytes: 0, unlimited: Vec::new() };
        Ok(Some(table::QUOTA_SETTING.encode_row(&none).into_owned()))
    }
    fn scan(&self, from: &[u8], to: &[u8], limit: usize, reverse: bool) -> KvResult<Vec<Row>> {
        self.kv.scan(from, to, limit, reverse)
    }
}

impl Kv for TrialKv<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> KvResult<()> {
        self.stored += key.len() + value.len();
        self.delete(key)
    }
    fn delete(&mut self, key: &[u8]) -> KvResult<()> {
        self.freed += self.kv.get(key)?.map_or(0, |old| key.len() + old.len());
        Ok(())
    }
}
