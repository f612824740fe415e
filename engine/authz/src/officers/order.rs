//! The text of a disclosure order, as an officer signs it.
//!
//! An account can be in more chats than one order may cover, so an order can narrow them by a range
//! of ids. If each custodian took the first chats instead, custodians with different memberships
//! would take different ones, and officers could not tell what is left out.

use super::{DocumentHash, OfficerKey};
use crate::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_core::types::{AccountId, ChatId, KeyTerms, WallMs};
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
    /// The issuer's country, as two capital letters (ISO 3166). Reports publish it.
    pub country: Option<String>,
    /// Reports publish this instead of `legal_basis`, whose text can identify a case.
    pub basis_kind: Option<BasisKind>,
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

/// The kind of an order's legal basis.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum BasisKind {
    Criminal,
    Civil,
    Administrative,
    NationalSecurity,
    /// A danger to life.
    Emergency,
    /// Legal assistance for another country.
    MutualAssistance,
}

/// What an order covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderScope {
    /// All messages in these chats; at most [`SCOPE_MAX`](crate::orders::SCOPE_MAX).
    pub chats: BTreeSet<ChatId>,
    /// Messages by these accounts, in their current and former chats; at most [`SCOPE_MAX`](crate::orders::SCOPE_MAX).
    pub accounts: BTreeSet<AccountId>,
    /// If set, the accounts lead only to chats from the first id through the second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chat_range: Option<(ChatId, ChatId)>,
    pub from_ms: WallMs,
    /// Exclusive.
    pub to_ms: WallMs,
}

impl OrderScope {
    /// Whether the dates are over at `now_ms`, allowing for a clock that is ahead.
    ///
    /// Custodians accept no other order, so that none can follow a chat into the future.
    pub fn has_ended(&self, now_ms: WallMs) -> bool {
        self.to_ms <= now_ms.saturating_add(STATEMENT_AHEAD_MS_MAX)
    }

    /// Whether a key's own date shows that its epoch began after the dates.
    ///
    /// The times of stores do not always show that: a home can store junk under the numbers of
    /// future epochs, and one that was rolled back uses numbers again.
    pub fn ends_before(&self, terms: &KeyTerms) -> bool {
        terms.is_ahead_of(self.to_ms)
    }
}
