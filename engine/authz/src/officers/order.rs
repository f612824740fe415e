//! The text of a disclosure order, as an officer signs it.

use super::{DocumentHash, OfficerKey};
use quorate_core::types::{AccountId, ChatId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Minimum time between the approval that completes the quorum and the first release.
pub const COOL_OFF_MS_MIN: u64 = 60 * 60 * 1000;

/// An order, as the submitter signs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Order {
    /// The court or authority.
    pub issuer: String,
    /// The law and the case number.
    pub legal_basis: String,
    /// BLAKE3 of the document that was served.
    pub document_hash: DocumentHash,
    pub scope: OrderScope,
    pub reason: String,
    /// The submitter signs the order and cannot approve or reject it.
    pub submitted_by: OfficerKey,
    pub expires_ms: WallMs,
    /// The key that results are sealed to, in hex.
    pub recipient: String,
}

/// What an order covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderScope {
    /// All messages in these chats; at most [`SCOPE_MAX`](crate::orders::SCOPE_MAX).
    #[serde(default)]
    pub chats: BTreeSet<ChatId>,
    /// Messages by these accounts, in their current and former chats; at most [`SCOPE_MAX`](crate::orders::SCOPE_MAX).
    #[serde(default)]
    pub accounts: BTreeSet<AccountId>,
    pub from_ms: WallMs,
    /// Exclusive.
    pub to_ms: WallMs,
}
