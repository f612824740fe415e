//! The state of one log's audit, from which the next audit continues.
//!
//! It is a cache: an audit that lacks it, or has a reason to doubt it, starts at the first entry
//! and finds the same. So there is one set of checks, and a bundle needs no state. The auditor
//! signs the state, because whoever can write the directory could otherwise write "no findings".
//!
//! The checks that compare logs still run over all keys each time. They depend on today's date,
//! policies and custodians, so no earlier result would stay true.
//!
//! A state in the bundle would make a stranger repeat only a part of the audit, and take the
//! auditor's word for the rest.

use crate::input::ReceiptLine;
use crate::input::expiry::{Expiry, Retention};
use crate::replay::Replay;
use quorate_core::types::{CustodianId, HomeId, RequestId, WallMs, codec};
use quorate_log::Hash;
use quorate_log::publish::CheckedEntry;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Raise this when a check of entries or receipts changes, so that all logs are read again.
pub const CHECKS_VERSION: u8 = 2;

pub type SavedLogs = BTreeMap<CustodianId, SavedLog>;

/// What to do with each log's saved state. `None` deletes it. A log that is absent keeps its own.
pub type SavedChanges = BTreeMap<CustodianId, Option<SavedLog>>;

/// How far a log was read.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) size: u64,
    pub(crate) root: Hash,
    pub(crate) retention: Retention,
    /// The entry of `retention.oldest_ms`.
    pub(crate) oldest_request: u64,
    /// The auditor had erased the requests before this time.
    pub(crate) expiry_ms: WallMs,
    /// The number of [`Refetched::losses`](crate::Refetched::losses) by then.
    pub(crate) losses: usize,
}

impl Position {
    /// Records the next entry, and returns whether the auditor erased its fields.
    pub(crate) fn record(
        &mut self,
        expiry: &Expiry,
        checked: &CheckedEntry,
        has_fields: bool,
    ) -> bool {
        if self.retention.oldest_ms.is_none() {
            self.oldest_request = checked.index;
        }
        self.retention.record(expiry, &checked.entry, has_fields)
    }
}

/// An entry that answers a request for shares.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReleaseRecord {
    pub(crate) leaf: Hash,
    pub(crate) request: RequestId,
    pub(crate) time_ms: WallMs,
    /// Whether at least one share was released.
    pub(crate) released: bool,
    /// Whether it went to a restore drill, whose receipts the home does not have.
    pub(crate) is_drill: bool,
    pub(crate) home: Option<HomeId>,
}

impl ReleaseRecord {
    pub(crate) fn is_to(&self, home: &HomeId) -> bool {
        self.home.as_ref() == Some(home)
    }
}

/// A batch's number of receipts, and how many of its entries the log had.
pub(crate) type BatchVersion = (u64, u64);

/// What is left of one batch once each receipt is matched with its release.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Remainder {
    pub(crate) version: BatchVersion,
    /// The receipts that match no release, each with the release that the log has at its entry.
    pub(crate) receipts: Vec<(ReceiptLine, Option<ReleaseRecord>)>,
    /// The releases to the home that no receipt matches, with their times.
    pub(crate) releases: Vec<(u64, WallMs)>,
}

/// The remainders of one log, by home and batch.
pub(crate) type Unmatched = BTreeMap<HomeId, BTreeMap<u64, Remainder>>;

/// What an audit knows after it has read a log up to a checkpoint. It names accounts and chats.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedLog {
    pub(crate) position: Position,
    pub(crate) replay: Replay,
    pub(crate) receipts: Unmatched,
}

impl SavedLog {
    /// Returns the size and root of that checkpoint.
    pub fn checkpoint(&self) -> (u64, Hash) {
        (self.position.size, self.position.root)
    }

    pub fn encode(&self) -> Vec<u8> {
        codec::encode(CHECKS_VERSION, self)
    }

    /// Reverses [`Self::encode`]. The caller must have verified its own signature of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        codec::decode_own("saved audit", CHECKS_VERSION, bytes).map_err(|e| e.to_string())
    }
}
