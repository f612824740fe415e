//! The charter in effect, and the withdrawals that outlast its revisions.

use super::rows::{CharterRow, Withdrawals};
use crate::state::tables;
use quorate_authz::officers::CharterRevision;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, WallMs};
use std::collections::BTreeSet;

pub fn charter(kv: &dyn KvRead) -> Result<Option<CharterRow>, KvError> {
    tables::CHARTER.get(kv, ())
}

/// Returns the names of the homes and authorities that the officers withdrew and did not readmit.
pub fn withdrawn_parties(kv: &dyn KvRead) -> Result<BTreeSet<String>, KvError> {
    let Withdrawals { homes, authorities, .. } = Withdrawals::load(kv)?;
    let homes = homes.keys().map(ToString::to_string);
    Ok(homes.chain(authorities.keys().map(ToString::to_string)).collect())
}

impl Withdrawals {
    pub(crate) fn load(kv: &dyn KvRead) -> Result<Self, KvError> {
        Ok(tables::WITHDRAWALS.get(kv, ())?.unwrap_or_default())
    }

    /// Returns the withdrawals that remain in force after `revision`.
    pub(crate) fn after(mut self, revision: &CharterRevision, signed_ms: WallMs) -> Self {
        let stays =
            |name: &str, at_ms: WallMs| signed_ms <= at_ms || !revision.readmitted.contains(name);
        // A home must stay either approved or withdrawn, or another one could get its tag.
        self.homes
            .retain(|id, at_ms| stays(id.as_str(), *at_ms) || !revision.homes.contains_key(id));
        self.authorities.retain(|id, at_ms| stays(id.as_str(), *at_ms));
        self.losses.retain(|id, at_ms| stays(id.as_str(), *at_ms));
        self
    }

    /// Returns the losses in `revision` that are not withdrawn.
    pub(crate) fn lost_in(
        &self,
        revision: &CharterRevision,
        signed_ms: WallMs,
    ) -> BTreeSet<CustodianId> {
        let is_newer = self.no_losses_ms.is_none_or(|at_ms| at_ms < signed_ms);
        revision
            .lost
            .iter()
            .filter(|id| is_newer && !self.losses.contains_key(*id))
            .cloned()
            .collect()
    }
}
