//! Reads the home's register: a hash chain of the events that auditors must see.
//!
//! ```text
//!  disclosure, restore, credential, program, … ─▶ entry (number, hash of the one before)
//!                                                   │ hashes alone
//!                               custodians' logs ◀──┘
//! ```
//!
//! Custodians record the newest hash, so nobody can change or remove an entry unnoticed. The
//! register cannot prove that every event was entered.
//!
//! Only the register of shard 0 is published. A shard does not know its number, so the others also
//! enter the events that reach every shard.
//!
//! The command that causes an event also enters it, so no crash can separate the two. Entries have
//! no signature. A node signs the journal when it is read, so a new CA does not invalidate old
//! entries.
//!
//! A custodian records whatever entry the home calls its newest, because it cannot tell a restore
//! from a rollback. The audit judges that. Custodians do not store the entries, because they would
//! learn legal bases and the names of operators.

use crate::backup::compare::blocks;
use crate::moderation::COUNTED_MS;
use crate::read;
use crate::rows::{KvResult, RegisterMarks, table};
use quorate_core::policy::Policy;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{CustodianId, NodeId, StatementHash, WallMs};
use quorate_protocol::api::register::{
    CHECKPOINT_MS, HomeEvent, RegisterEntry, RegisterPage, register_hash,
};
use quorate_protocol::peer::{RegisterCheckpoint, RegisterReply, RegisterSeen};
use std::collections::{BTreeMap, BTreeSet};

pub const ENTRIES_READ_MAX: usize = 256;
/// Keeps a checkpoint within the size of an entry, also with the largest numbers.
pub(crate) const TAKEDOWN_HOURS_MAX: usize = 4096;
const WITNESSES_READ_MAX: usize = 256;

/// Returns the number and hash of the newest entry.
pub fn register_tip(kv: &dyn KvRead) -> KvResult<(u64, StatementHash)> {
    let newest = table::REGISTER.all().reverse().first(kv)?;
    Ok(newest.map(|(number, row)| (number, row.hash())).unwrap_or_default())
}

pub fn entry(kv: &dyn KvRead, number: u64) -> KvResult<Option<RegisterEntry>> {
    table::REGISTER.get(kv, number)
}

pub fn marks(kv: &dyn KvRead) -> KvResult<RegisterMarks> {
    Ok(table::REGISTER_MARKS.get(kv, ())?.unwrap_or_default())
}

/// Returns the entries after number `after`, up to [`ENTRIES_READ_MAX`].
pub fn page(kv: &dyn KvRead, after: u64) -> KvResult<RegisterPage> {
    let last_disclosure = table::DISCLOSURE.all().reverse().first(kv)?;
    Ok(RegisterPage {
        number: register_tip(kv)?.0,
        disclosures: marks(kv)?.disclosures,
        last_disclosure: last_disclosure.map_or(0, |(number, _)| number),
        entries: table::REGISTER.all().after(after).values(kv, ENTRIES_READ_MAX)?,
        seen: register_seen(kv)?,
    })
}

/// Returns the event that names the program which `node` ran last.
pub fn program(kv: &dyn KvRead, node: NodeId) -> KvResult<Option<HomeEvent>> {
    let Some(number) = table::NODE_PROGRAM.get(kv, node)? else { return Ok(None) };
    Ok(entry(kv, number)?.map(|entry| entry.event.clone()))
}

/// Returns the newest entry that each custodian has logged.
pub fn register_seen(kv: &dyn KvRead) -> KvResult<BTreeMap<CustodianId, RegisterSeen>> {
    Ok(table::REGISTER_SEEN.all().rows(kv, WITNESSES_READ_MAX)?.into_iter().collect())
}

/// Whether the register has the entry that a custodian recorded. A restore can lose it.
pub fn contains(kv: &dyn KvRead, seen: &RegisterSeen) -> KvResult<bool> {
    Ok(entry(kv, seen.number)?.is_some_and(|entry| entry.hash().0 == seen.hash))
}

/// Whether a custodian has recorded a later entry of this register than was known.
pub fn is_progress(kv: &dyn KvRead, by: &CustodianId, seen: &RegisterSeen) -> KvResult<bool> {
    let known = table::REGISTER_SEEN.get(kv, by)?;
    Ok(known.is_none_or(|known| known.number < seen.number) && contains(kv, seen)?)
}

/// Whether a custodian's newest entry shows that this home has gone back to older data.
///
/// A takeover explains a missing entry, until the custodian has recorded one from after it.
pub fn shows_rollback(kv: &dyn KvRead, by: &CustodianId, seen: &RegisterSeen) -> KvResult<bool> {
    let known = table::REGISTER_SEEN.get(kv, by)?.map_or(0, |known| known.number);
    let known_ms = entry(kv, known)?.map_or(0, |entry| entry.time_ms);
    Ok(!contains(kv, seen)? && known_ms >= read::meta(kv)?.backup.restored_ms)
}

/// Returns when custodians last showed a rollback, if they did so after `since_ms`.
///
/// One custodian counts only if it could be a blocking set together with the `silent` ones.
pub fn rolled_back_ms(
    kv: &dyn KvRead,
    (policy, silent): (&Policy, &BTreeSet<CustodianId>),
    since_ms: WallMs,
) -> KvResult<Option<WallMs>> {
    let mut shown = table::REGISTER_MISSED.all().rows(kv, WITNESSES_READ_MAX)?;
    shown.retain(|(_, at_ms)| *at_ms > since_ms);
    let by = shown.iter().map(|(custodian, _)| custodian).chain(silent).cloned().collect();
    Ok(shown.iter().map(|(_, at_ms)| *at_ms).max().filter(|_| blocks(policy, &by)))
}

/// Returns what a custodian must record next: a disclosure, or the newest entry.
pub fn next_checkpoint(
    kv: &dyn KvRead,
    custodian: &CustodianId,
    RegisterReply { seen, was_rolled_back }: RegisterReply,
) -> KvResult<Option<RegisterCheckpoint>> {
    let have = match seen {
        Some(seen) if contains(kv, &seen)? => seen.number,
        // The home has lost that entry, but the custodian still has what it confirmed before.
        Some(_) if !was_rolled_back => {
            table::REGISTER_SEEN.get(kv, custodian)?.map_or(0, |known| known.number)
        }
        _ => 0,
    };
    let (number, disclosure) = match table::DISCLOSURE.all().after(have).first(kv)? {
        Some((number, hash)) => (number, Some(hash.0)),
        None => (register_tip(kv)?.0, None),
    };
    let previous = seen.map_or([0; 32], |seen| seen.hash);
    let next = entry(kv, number)?.filter(|_| number > have);
    Ok(next.map(|entry| RegisterCheckpoint { number, previous, hash: entry.hash().0, disclosure }))
}

/// What a checkpoint takes from one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardSummary {
    is_unused: bool,
    /// Writes, deletions and releases of keys change it.
    state: StatementHash,
    takedowns: Vec<(WallMs, u64)>,
}

impl ShardSummary {
    /// Reads a shard, with its takedowns from the hour of `since_ms` on.
    pub fn read(kv: &dyn KvRead, since_ms: WallMs) -> KvResult<Self> {
        let meta = read::meta(kv)?;
        let receipt = table::RECEIPT.all().reverse().first(kv)?.map(|(_, receipt)| receipt.leaf);
        let takedown = table::TAKEDOWN_COUNT.all().reverse().first(kv)?;
        let hours = table::TAKEDOWN_COUNT.all().from(since_ms - since_ms % COUNTED_MS);
        Ok(Self {
            is_unused: meta.is_unused(),
            state: register_hash(
                "shard",
                &(meta.chats, meta.records, meta.epochs, receipt, takedown),
            ),
            takedowns: hours.rows(kv, ENTRIES_READ_MAX)?,
        })
    }
}

/// Returns the time of the last checkpoint, or of the first entry, if that is an interval ago.
pub fn checkpoint_due_since(kv: &dyn KvRead, now_ms: WallMs) -> KvResult<Option<WallMs>> {
    let since_ms = entry(kv, marks(kv)?.checkpoint.max(1))?.map(|entry| entry.time_ms);
    // An entry time that ran ahead must not stop checkpoints once it has been set back.
    let now_ms = now_ms.max(read::meta(kv)?.time_ms);
    Ok(since_ms.filter(|ms| ms.abs_diff(now_ms) >= CHECKPOINT_MS))
}

/// Returns the next checkpoint, unless neither the shards nor the register have changed.
///
/// New nodes that wait for a restore make none, because that restore would lose it.
pub fn checkpoint(kv: &dyn KvRead, shards: &[ShardSummary]) -> KvResult<Option<HomeEvent>> {
    let state = register_hash("state", &Vec::from_iter(shards.iter().map(|shard| shard.state)));
    let newest = entry(kv, register_tip(kv)?.0)?.map(|entry| entry.event.clone());
    let is_same = matches!(newest, Some(HomeEvent::Checkpoint { state: old, .. }) if old == state);
    if is_same || shards.iter().all(|shard| shard.is_unused) {
        return Ok(None);
    }
    let mut takedowns = BTreeMap::<WallMs, u64>::new();
    for (hour, count) in shards.iter().flat_map(|shard| &shard.takedowns) {
        *takedowns.entry(*hour).or_default() += count;
    }
    let backup_ms = read::meta(kv)?.backup.newest.map(|(at_ms, _)| at_ms);
    let takedowns = takedowns.into_iter().take(TAKEDOWN_HOURS_MAX).collect();
    Ok(Some(HomeEvent::Checkpoint { state, backup_ms, takedowns }))
}
