//! Decides which freezes a custodian inherits from the old custodians of a move.
//!
//! A set that blocks the old policy need not block the new one, so a move could bypass its freeze.
//! Each new custodian therefore freezes what such a set has frozen, until the old custodians
//! without that freeze satisfy their policy again.

use crate::command::InheritFreeze;
use crate::state::moves::approvals;
use crate::state::rows::{self, FreezeOrigin};
use crate::state::view::{self, FREEZES_MAX};
use quorate_core::policy::Policy;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, PolicyId, WallMs};
use quorate_protocol::peer::FreezeScope;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What an old custodian tells the new ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeReport {
    /// Its policies that shares may move away from, in canonical form.
    pub policies: Vec<Vec<u8>>,
    /// Without inherited freezes, which would otherwise keep each other in force.
    pub scopes: BTreeSet<FreezeScope>,
}

/// The latest scopes of each custodian that has reported.
pub type ReportedFreezes = BTreeMap<CustodianId, BTreeSet<FreezeScope>>;

pub fn freeze_report(kv: &dyn KvRead) -> Result<FreezeReport, KvError> {
    let mut report = FreezeReport::default();
    for id in BTreeSet::from_iter(approvals(kv)?.into_iter().map(|(from, _)| from)) {
        report.policies.extend(view::approved_policy(kv, &id)?.map(|row| row.canonical));
    }
    let own = view::freezes(kv)?.into_iter().filter(|(_, row)| row.inherited_from().is_none());
    report.scopes.extend(own.map(|(scope, _)| scope));
    Ok(report)
}

/// Returns the new custodians of all approved moves away from this custodian's policies.
pub fn heirs(kv: &dyn KvRead, now_ms: WallMs) -> Result<BTreeSet<CustodianId>, KvError> {
    let mut all = BTreeSet::new();
    for (from, approval) in approvals(kv)? {
        if now_ms < approval.end_ms && kv.get(&rows::policy_key(&from))?.is_some() {
            all.extend(approval.receivers);
        }
    }
    Ok(all)
}

/// Returns the old policies of all approved moves to this custodian.
fn sources(kv: &dyn KvRead, own: &CustodianId, now_ms: WallMs) -> Result<Vec<PolicyId>, KvError> {
    let mut all = approvals(kv)?;
    all.retain(|(_, approval)| now_ms < approval.end_ms && approval.receivers.contains(own));
    Ok(all.into_iter().map(|(from, _)| from).collect())
}

fn inherited(kv: &dyn KvRead) -> Result<BTreeMap<FreezeScope, PolicyId>, KvError> {
    let all = view::freezes(kv)?.into_iter();
    Ok(all.filter_map(|(scope, row)| Some((scope, row.inherited_from()?))).collect())
}

/// Returns the policies whose custodians `own` must ask for reports.
pub fn watched_policies(
    kv: &dyn KvRead,
    own: &CustodianId,
    now_ms: WallMs,
) -> Result<BTreeSet<PolicyId>, KvError> {
    // Most custodians have never approved a move, and need not read their freezes.
    if approvals(kv)?.is_empty() {
        return Ok(BTreeSet::new());
    }
    Ok(inherited(kv)?.into_values().chain(sources(kv, own, now_ms)?).collect())
}

/// Returns the inherited freezes that must begin or end. Silence does neither.
pub fn inherit_freezes(
    kv: &dyn KvRead,
    (own, now_ms): (&CustodianId, WallMs),
    policies: &BTreeMap<PolicyId, Policy>,
    reported: &ReportedFreezes,
) -> Result<Vec<InheritFreeze>, KvError> {
    let those = |policy: &Policy, scope: &FreezeScope, is_frozen: bool| {
        let covers = |all: &BTreeSet<_>| all.contains(scope) || all.contains(&FreezeScope::All);
        let mut members = policy.custodians();
        members.retain(|id| reported.get(id).map(covers) == Some(is_frozen));
        members
    };
    let (sources, in_force) = (sources(kv, own, now_ms)?, inherited(kv)?);
    let blocked = |scope: &FreezeScope| {
        sources.iter().filter_map(|id| Some((*id, policies.get(id)?))).find_map(|(from, policy)| {
            let by = those(policy, scope, true);
            let blocks = !policy.satisfied_by(&(&policy.custodians() - &by));
            blocks.then_some(InheritFreeze { scope: *scope, from, by, is_frozen: true })
        })
    };
    let scopes = BTreeSet::from_iter(reported.values().flatten());
    let new = scopes.into_iter().filter(|scope| !in_force.contains_key(scope)).filter_map(blocked);
    // The freeze of everything sorts first, and always has room.
    let room = (FREEZES_MAX - 1).saturating_sub(view::freezes(kv)?.len());
    let fits = |(n, new): &(usize, InheritFreeze)| *n < room || new.scope == FreezeScope::All;
    let mut changes = Vec::from_iter(new.enumerate().take_while(fits).map(|(_, new)| new));
    for (scope, from) in in_force {
        let Some(policy) = policies.get(&from) else { continue };
        let by = those(policy, &scope, false);
        if policy.satisfied_by(&by) && blocked(&scope).is_none() {
            changes.push(InheritFreeze { scope, from, by, is_frozen: false });
        }
    }
    Ok(changes)
}

impl rows::FreezeRow {
    fn inherited_from(&self) -> Option<PolicyId> {
        match self.origin {
            FreezeOrigin::Operator(_) => None,
            FreezeOrigin::Move { from } => Some(from),
        }
    }
}
