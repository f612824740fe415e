//! Heads of logs: those of other custodians that this one recorded before it
//! cosigned them, and of its own log those that others cosigned.
//!
//! | row | written by | value |
//! |---|---|---|
//! | `0x41`, custodian | [`Witness`], [`AcceptHead`] | [`WitnessedRow`] |
//! | `0x42` | [`Cosigned`] | [`CosignedRow`] |
//! | `0x43` | [`LoseHead`], [`AcceptHead`] | [`LostRow`] |

use crate::command::{Operator, at_most};
use crate::state::audits::kept_from;
use crate::state::rows::{self, COSIGNED, LOST, WITNESSED, get};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, LogHead, WallMs};
use quorate_log::publish::{CHECKPOINT_BYTES_MAX, PROOF_HASHES_MAX, SeenHead};
use quorate_log::{Entry, Hash, Log, NodeRows, entry_bytes, root_at};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Longest checkpoint with its log's signature, in bytes.
const SIGNED_BYTES_MAX: usize = CHECKPOINT_BYTES_MAX + 1024;
/// Longest checkpoint with all cosignatures, in bytes.
const COSIGNED_BYTES_MAX: usize = 32 << 10;
/// Most custodians that witness one another.
const WITNESSES_MAX: usize = 64;
/// Most heads that a log is known to have lost. One for each witness and rollback.
pub(crate) const LOST_MAX: usize = 256;
/// A newer checkpoint with fewer cosignatures takes the place of one so old, in milliseconds of entry time.
pub const COSIGNED_AGAIN_MS: u64 = 10_000;

/// See [`Command::Witness`](crate::Command::Witness). Its log's signature was verified before proposing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    /// Whose log.
    pub log: CustodianId,
    /// The size that was recorded last, as the log thinks.
    pub old: u64,
    /// At most [`PROOF_HASHES_MAX`].
    pub proof: Vec<Hash>,
    /// The checkpoint with its log's signature alone.
    pub note: String,
}

/// See [`Command::Cosigned`](crate::Command::Cosigned). The cosignatures were verified before proposing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cosigned {
    /// The checkpoint, as it is served.
    pub note: String,
    /// Who cosigned it, and when, in Unix seconds.
    pub by: BTreeMap<CustodianId, u64>,
}

/// See [`Command::LoseHead`](crate::Command::LoseHead). That this custodian's log key signed the head
/// was verified before proposing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoseHead {
    /// Who showed it.
    pub witness: CustodianId,
    /// How many entries.
    pub size: u64,
    /// RFC 6962 root over them.
    pub root: Hash,
}

/// See [`Command::AcceptHead`](crate::Command::AcceptHead).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptHead {
    /// Who.
    pub operator: Operator,
    /// Why, at most [`REASON_BYTES_MAX`](crate::REASON_BYTES_MAX).
    pub reason: String,
    /// Where the log goes on. Of this custodian's own log: one that it has.
    pub head: LogHead,
}

impl Witness {
    pub(crate) fn within_limits(&self) -> Result<(), String> {
        if self.proof.len() > PROOF_HASHES_MAX {
            return Err(format!("a proof of {} hashes", self.proof.len()));
        }
        at_most("bytes of checkpoint", self.note.len(), SIGNED_BYTES_MAX)
    }
}

impl Cosigned {
    pub(crate) fn within_limits(&self) -> Result<(), String> {
        at_most("witnesses", self.by.len(), WITNESSES_MAX)?;
        at_most("bytes of checkpoint", self.note.len(), COSIGNED_BYTES_MAX)
    }
}

/// The newest head of another custodian's log that was recorded here. Key: custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessedRow {
    /// What may be cosigned.
    pub head: SeenHead,
    /// The checkpoint with its log's signature, to be shown to it. Empty when people accepted the head.
    pub note: String,
}

/// What one witness cosigned last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CosignedBy {
    /// Entries.
    pub size: u64,
    /// As the witness says, in Unix seconds.
    pub time_s: u64,
}

/// This custodian's newest cosigned checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CosignedRow {
    /// With its signatures.
    pub note: String,
    /// Its size.
    pub size: u64,
    /// How many cosigned it.
    pub witnesses: usize,
    /// Entry time when it was kept.
    pub time_ms: WallMs,
    /// What each witness cosigned last, this checkpoint or another.
    pub by: BTreeMap<CustodianId, CosignedBy>,
}

/// Heads of this log that others cosigned and that it does not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRow {
    /// Size and root of each.
    pub heads: BTreeSet<(u64, Hash)>,
    /// The log entry that closed this custodian; `None`: its people opened it again.
    pub closed: Option<u64>,
}

/// The newest head of `log` that was recorded here.
///
/// # Errors
/// [`KvError`] when the store fails or the row is damaged.
pub fn witnessed<K: KvRead + ?Sized>(
    kv: &K,
    log: &CustodianId,
) -> Result<Option<WitnessedRow>, KvError> {
    get(kv, &rows::witnessed_key(log))
}

/// The same of every log that is witnessed here.
///
/// # Errors
/// [`KvError`] when the store fails or a row is damaged.
pub fn witnessed_logs<K: KvRead + ?Sized>(kv: &K) -> Result<Vec<(CustodianId, SeenHead)>, KvError> {
    let found = kv.scan(&[WITNESSED], &[WITNESSED + 1], WITNESSES_MAX, false)?;
    let name = |key: &[u8]| {
        let text = std::str::from_utf8(key.get(1..).unwrap_or_default()).ok();
        text.and_then(|t| CustodianId::new(t).ok())
            .ok_or_else(|| KvError("witnessed row with a key of another shape".into()))
    };
    let one = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let row: WitnessedRow = rows::decode(value)?;
        Ok((name(key)?, row.head))
    };
    found.iter().map(one).collect()
}

/// This custodian's newest cosigned checkpoint.
///
/// # Errors
/// [`KvError`] when the store fails or the row is damaged.
pub fn cosigned<K: KvRead + ?Sized>(kv: &K) -> Result<Option<CosignedRow>, KvError> {
    get(kv, &[COSIGNED])
}

/// Heads that this log lost, if it ever lost one.
///
/// # Errors
/// [`KvError`] when the store fails or the row is damaged.
pub fn lost<K: KvRead + ?Sized>(kv: &K) -> Result<Option<LostRow>, KvError> {
    get(kv, &[LOST])
}

/// Whether the first `size` entries of this log have this root.
///
/// # Errors
/// [`KvError`] when the store fails or a hash is missing.
pub fn has_head<K: KvRead + ?Sized>(kv: &K, size: u64, root: &Hash) -> Result<bool, KvError> {
    if size > Log::load(kv)?.size() {
        return Ok(false);
    }
    let own = root_at(&NodeRows(kv), size).map_err(|e| KvError(e.to_string()))?;
    Ok(own == *root)
}

/// When the first entry was made that a checkpoint of `size` does not have; `None`: it has all.
///
/// # Errors
/// [`KvError`] when the store fails or the entry is damaged.
pub fn uncosigned_since<K: KvRead + ?Sized>(kv: &K, size: u64) -> Result<Option<WallMs>, KvError> {
    // Of entries that were pruned the oldest that is left tells how long it has been at least.
    let index = size.max(kept_from(kv)?);
    let Some(json) = entry_bytes(kv, index)? else {
        return Ok(None);
    };
    let entry = Entry::from_json(&json).map_err(|e| KvError(format!("entry {index}: {e}")))?;
    Ok(Some(entry.time_ms))
}
