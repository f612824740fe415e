//! Stores which custodians the officers here, and those of peers, have declared lost.

use super::Run;
use super::decisions::{ActionResult, impossible};
use super::trust::require;
use crate::command::reply::Effect;
use crate::command::trust::PeerLosses;
use crate::state::charter::charter;
use crate::state::log::losses::DECLARATIONS_MAX;
use crate::state::rows::{LossDeclaration, LossReport, Withdrawals};
use crate::state::tables;
use quorate_authz::officers::{ApprovedCustodian, MOVE_MS};
use quorate_core::types::kv::KvError;
use quorate_core::types::{CustodianId, PolicyId, WallMs};
use std::collections::{BTreeMap, BTreeSet};

type Peers = BTreeMap<CustodianId, ApprovedCustodian>;

impl Run<'_> {
    fn approved_peers(&self) -> Result<Peers, KvError> {
        Ok(tables::CUSTODIANS.get(self.kv, ())?.map(|row| row.others).unwrap_or_default())
    }

    /// Checks a declaration for all policies of the charter.
    pub(super) fn check_losses(&self, lost: &BTreeSet<CustodianId>) -> ActionResult<()> {
        require(
            charter(self.kv)?.is_some(),
            "no charter is in effect here; name a policy with --policy",
        )?;
        let peers = self.approved_peers()?;
        match lost.iter().find(|id| **id != self.custody.custodian && !peers.contains_key(*id)) {
            Some(id) => Err(impossible(format!("the charter has no custodian {id}"))),
            None => Ok(()),
        }
    }

    /// Replaces the declaration for one policy, or for all. A loss that it omits is withdrawn.
    pub(super) fn declare_lost(
        &mut self,
        policy: Option<PolicyId>,
        lost: &BTreeSet<CustodianId>,
        now_ms: WallMs,
    ) -> Result<(), KvError> {
        let mut policies = BTreeSet::from_iter(policy);
        if policy.is_none() {
            policies.extend(charter(self.kv)?.into_iter().flat_map(|row| row.policies));
            policies.extend(tables::DECLARED_LOST.all().keys(self.kv, DECLARATIONS_MAX)?);
        }
        let mut withdrawn = Withdrawals::load(self.kv)?;
        let row = LossDeclaration { custodians: lost.clone(), end_ms: now_ms + MOVE_MS };
        for policy in policies {
            let before = tables::DECLARED_LOST.get(self.kv, policy)?.unwrap_or_default();
            withdrawn.losses.extend(before.custodians.into_iter().map(|id| (id, now_ms)));
            tables::DECLARED_LOST.put(self.kv, policy, &row)?;
        }
        withdrawn.losses.retain(|id, _| !lost.contains(id));
        tables::WITHDRAWALS.put(self.kv, (), &withdrawn)
    }

    pub(super) fn add_losses(
        &mut self,
        policies: &BTreeSet<PolicyId>,
        lost: &BTreeSet<CustodianId>,
        now_ms: WallMs,
    ) -> Result<(), KvError> {
        for policy in policies.iter().filter(|_| !lost.is_empty()) {
            let known =
                tables::DECLARED_LOST.get(self.kv, policy)?.filter(|row| now_ms < row.end_ms);
            let custodians = lost | &known.unwrap_or_default().custodians;
            let row = LossDeclaration { custodians, end_ms: now_ms + MOVE_MS };
            tables::DECLARED_LOST.put(self.kv, policy, &row)?;
        }
        Ok(())
    }

    pub(super) fn end_losses(&mut self, found: &BTreeSet<CustodianId>) -> Result<(), KvError> {
        for (policy, row) in tables::DECLARED_LOST.all().rows(self.kv, DECLARATIONS_MAX)? {
            let row = LossDeclaration { custodians: &row.custodians - found, ..row };
            tables::DECLARED_LOST.put(self.kv, policy, &row)?;
        }
        Ok(())
    }

    /// Forgets the reports of peers that leave, and the losses under the names of those that join.
    pub(super) fn forget_losses_of_replaced(&mut self, new: &Peers) -> Result<(), KvError> {
        let only_in = |a: &Peers, b: &Peers| -> BTreeSet<CustodianId> {
            let differing =
                a.iter().filter(|(id, c)| b.get(*id).is_none_or(|d| d.identity != c.identity));
            differing.map(|(id, _)| id.clone()).collect()
        };
        let old = self.approved_peers()?;
        for id in only_in(&old, new) {
            tables::PEER_LOSSES.delete(self.kv, &id)?;
        }
        self.end_losses(&only_in(new, &old))
    }

    pub(super) fn store_peer_losses(
        &mut self,
        c: &PeerLosses,
        time_ms: WallMs,
    ) -> Result<Effect, KvError> {
        if self.approved_peers()?.get(&c.peer).is_none_or(|peer| peer.identity.0 != c.identity) {
            let reason = format!("{} is not approved with that identity key", c.peer);
            return Ok(Effect::Refused { reason, code: None });
        }
        if c.lost.is_empty() {
            tables::PEER_LOSSES.delete(self.kv, &c.peer)?;
        } else {
            let report = LossReport { identity: c.identity, lost: c.lost.clone(), time_ms };
            tables::PEER_LOSSES.put(self.kv, &c.peer, &report)?;
        }
        Ok(Effect::Done)
    }
}
