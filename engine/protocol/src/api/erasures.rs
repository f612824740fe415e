//! The operator plane's JSON for the erasures that a custodian has accepted and not carried out.

use quorate_core::types::{ChatId, EpochNo, HomeId, KeyId, StatementHash};
use serde::{Deserialize, Serialize};

/// `GET /v1/erasures` and `GET /v1/erasures/{after}`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasuresView {
    /// The size of the custodian's log that this reply reflects.
    pub position: u64,
    /// In order of key id.
    pub erasures: Vec<PendingErasure>,
    /// Pass as `after` for the next page; absent at the end.
    pub next: Option<KeyId>,
}

/// A share that a home asked to destroy, with a valid cause, and that still exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingErasure {
    pub key: KeyId,
    pub home: HomeId,
    pub chat: ChatId,
    pub epoch: EpochNo,
    /// The log entry of the request. Its disclosed fields name the signer.
    pub entry: u64,
    /// The time of that entry, Unix milliseconds.
    pub since_ms: u64,
    /// Absent if the chat's accounts are closed.
    pub statement: Option<StatementHash>,
    pub state: ErasureState,
    /// When the custodian destroys it by itself, unless a hold or freeze lasts longer.
    pub due_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErasureState {
    /// It waits for a share of the new key, or for the end of a freeze.
    Scheduled,
    /// It waits for the end of a legal hold.
    Held,
    Cancelled,
}
