//! What a custodian's log is told for the sake of audits: that an auditor
//! signed for its beginning, which entries may go because of that, and what
//! homes say that they disclosed of metadata.
//!
//! | row | written by | value |
//! |---|---|---|
//! | `0x58` | [`AuditSigned`] | [`AuditedRow`] |
//! | `0x59` | [`Prune`] | [`PrunedRow`] |
//! | `0x5a`, home | [`RegisterHead`] | [`DisclosureSeen`] |
//!
//! Pruning takes entries and openings. Their hashes stay, so every root and
//! every proof is as before, and whoever has the entries can show them.

use crate::command::at_most;
use crate::state::rows::{self, AUDITED, PRUNED, get};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AuditorId, HomeId, LogHead, WallMs};
use quorate_log::publish::{CHECKPOINT_BYTES_MAX, WIDTH};
use quorate_log::{Entry, EntryKind, entry_bytes};
use quorate_protocol::peer::{DisclosureHead, DisclosureSeen};
use serde::{Deserialize, Serialize};

/// Longest checkpoint with its auditor's cosignature, in bytes.
pub const AUDIT_NOTE_BYTES_MAX: usize = CHECKPOINT_BYTES_MAX + 1024;
/// Most entries that one command prunes.
pub const PRUNE_ENTRIES_MAX: u64 = 4 * WIDTH as u64;

/// See [`Command::Audits`](crate::Command::Audits).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audits {
    /// An auditor signed for the beginning of this log.
    Signed(AuditSigned),
    /// Old entries go, as far as an auditor signed for them.
    Prune(Prune),
    /// A home's register of metadata disclosures grew.
    Register(RegisterHead),
}

/// See [`Audits::Signed`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditSigned {
    /// A checkpoint of this log with the auditor's cosignature, at most [`AUDIT_NOTE_BYTES_MAX`].
    pub note: String,
}

/// See [`Audits::Prune`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prune {
    /// The first entry that stays; whole bundles go.
    pub kept_from: u64,
    /// Entries are kept for so long, in milliseconds.
    pub keep_ms: u64,
}

/// See [`Audits::Register`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterHead {
    /// The home.
    pub home: HomeId,
    /// Hash of the CA that its certificate was believed under.
    pub ca: [u8; 32],
    /// What it entered.
    pub head: DisclosureHead,
}

/// What an auditor signed for last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedRow {
    /// The beginning of this log that was audited.
    pub head: LogHead,
    /// Who.
    pub auditor: AuditorId,
    /// As the officers call it.
    pub name: String,
    /// Entry time.
    pub time_ms: WallMs,
}

/// What was pruned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrunedRow {
    /// The first entry that is left.
    pub kept_from: u64,
    /// Entry time of the last pruning.
    pub time_ms: WallMs,
    /// The audit that it rested on.
    pub audit: AuditedRow,
}

impl Audits {
    pub(crate) fn kind(&self) -> EntryKind {
        match self {
            Self::Signed(_) => EntryKind::AuditSigned,
            Self::Prune(_) => EntryKind::Pruned,
            Self::Register(_) => EntryKind::MetadataDisclosed,
        }
    }

    pub(crate) fn within_limits(&self) -> Result<(), String> {
        match self {
            Self::Signed(c) => at_most("bytes of checkpoint", c.note.len(), AUDIT_NOTE_BYTES_MAX),
            Self::Prune(_) | Self::Register(_) => Ok(()),
        }
    }
}

/// What an auditor signed for last, if one ever did.
///
/// # Errors
/// [`KvError`] when the store fails or the row is damaged.
pub fn audited<K: KvRead + ?Sized>(kv: &K) -> Result<Option<AuditedRow>, KvError> {
    get(kv, &[AUDITED])
}

/// What was pruned, if anything was.
///
/// # Errors
/// [`KvError`] when the store fails or the row is damaged.
pub fn pruned<K: KvRead + ?Sized>(kv: &K) -> Result<Option<PrunedRow>, KvError> {
    get(kv, &[PRUNED])
}

/// The first entry that is left.
///
/// # Errors
/// [`KvError`] when the store fails or the row is damaged.
pub fn kept_from<K: KvRead + ?Sized>(kv: &K) -> Result<u64, KvError> {
    Ok(pruned(kv)?.map_or(0, |p| p.kept_from))
}

/// The newest entry of `home`'s register that was recorded here.
///
/// # Errors
/// [`KvError`] when the store fails or the row is damaged.
pub fn register_row<K: KvRead + ?Sized>(
    kv: &K,
    home: &HomeId,
) -> Result<Option<DisclosureSeen>, KvError> {
    get(kv, &rows::register_key(home))
}

pub(crate) fn entry_time<K: KvRead + ?Sized>(kv: &K, index: u64) -> Result<WallMs, KvError> {
    let damaged = |why: String| KvError(format!("entry {index}: {why}"));
    let json = entry_bytes(kv, index)?.ok_or_else(|| damaged("it is not there".into()))?;
    let entry = Entry::from_json(&json).map_err(|e| damaged(e.to_string()))?;
    Ok(entry.time_ms)
}

/// The next pruning at `now_ms`, where entries are kept for `keep_ms`; `None`: nothing may go.
///
/// # Errors
/// [`KvError`] when the store fails or a row is damaged.
pub fn due_for_pruning<K: KvRead + ?Sized>(
    kv: &K,
    now_ms: WallMs,
    keep_ms: u64,
) -> Result<Option<Prune>, KvError> {
    let Some(audit) = audited(kv)? else {
        return Ok(None);
    };
    let first = kept_from(kv)?;
    let step = u64::from(WIDTH);
    let mut kept = first;
    while kept + step <= audit.head.size.min(first + PRUNE_ENTRIES_MAX) {
        // Entry time never goes back: the last of a bundle is its newest.
        if entry_time(kv, kept + step - 1)?.saturating_add(keep_ms) > now_ms {
            break;
        }
        kept += step;
    }
    let kept_from = kept;
    Ok((kept > first).then_some(Prune { kept_from, keep_ms }))
}
