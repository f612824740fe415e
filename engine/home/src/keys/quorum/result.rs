//! The result of collecting one key's shares.

use quorate_core::types::{CustodianId, Share};
use quorate_protocol::peer::Refusal;
use std::collections::BTreeSet;

/// The shares of an authorised set, each checked against its commitment.
#[derive(Debug)]
pub struct Quorum {
    /// Enough for [`sharing::combine`](quorate_core::sharing::combine).
    pub shares: Vec<(CustodianId, Share)>,
    /// Custodians whose share did not match its commitment.
    pub lied: BTreeSet<CustodianId>,
}

/// Why there is no quorum for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.text())]
pub struct NoQuorum {
    /// Gave a good share.
    pub answered: BTreeSet<CustodianId>,
    pub refused: Vec<(CustodianId, Refusal)>,
    /// Gave a share that does not match its commitment.
    pub lied: BTreeSet<CustodianId>,
    /// Did not answer in time, or could not be reached.
    pub unreachable: BTreeSet<CustodianId>,
    /// Had not answered yet when failure became certain.
    pub pending: BTreeSet<CustodianId>,
    /// Sets that would satisfy the policy together with `answered`. Empty if the key is lost.
    pub would_suffice: Vec<BTreeSet<CustodianId>>,
}

impl NoQuorum {
    fn text(&self) -> String {
        let mut parts = Vec::new();
        if !self.answered.is_empty() {
            parts.push(format!("answered: {}", join_names(&self.answered)));
        }
        let refused: Vec<String> =
            self.refused.iter().map(|(c, why)| format!("{c} ({why})")).collect();
        if !refused.is_empty() {
            parts.push(format!("refused: {}", refused.join(", ")));
        }
        if !self.lied.is_empty() {
            parts.push(format!("gave a false share: {}", join_names(&self.lied)));
        }
        if !self.unreachable.is_empty() {
            parts.push(format!("unreachable: {}", join_names(&self.unreachable)));
        }
        let sets: Vec<String> =
            self.would_suffice.iter().map(|s| format!("{{{}}}", join_names(s))).collect();
        parts.push(match sets.len() {
            0 => "no set of custodians would suffice any more".to_owned(),
            _ => format!("would suffice in addition: {}", sets.join(" or ")),
        });
        parts.join("; ")
    }
}

/// Whether a refusal can end without anything being repaired or restored.
pub(super) fn is_temporary(refusal: Refusal) -> bool {
    matches!(
        refusal,
        Refusal::Frozen
            | Refusal::RequestMismatch
            | Refusal::NotAuthorised
            | Refusal::Order
            | Refusal::HomeNotApproved
            | Refusal::Damaged
            | Refusal::Grant(_)
            | Refusal::Mandate(_)
            | Refusal::AccountBudget { .. }
            | Refusal::HomeNodeBudget { .. }
            | Refusal::OverallBudget { .. }
            | Refusal::Unrecognised
    )
}

/// Formats custodians as a comma-separated list.
pub fn join_names<'a>(custodians: impl IntoIterator<Item = &'a CustodianId>) -> String {
    custodians.into_iter().map(CustodianId::as_str).collect::<Vec<_>>().join(", ")
}
