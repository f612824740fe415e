//! Decides which freezes a custodian inherits from the old custodians of a move.
//!
//! A set that blocks the old policy need not block the new one, so a move could bypass its freeze.
//! Each new custodian therefore freezes what such a set has frozen, until the old custodians
//! without that freeze satisfy their policy again. It stores their reports, so a freeze still counts
//! after its custodian was switched off.

use crate::command::{FREEZES_MAX, InheritFreeze, PeerFreezes};
use crate::state::moves::approvals;
use crate::state::rows::FreezeReport;
use crate::state::rows::{self, FreezeOrigin};
use crate::state::view;
use crate::state::{chains, tables};
use quorate_core::policy::Policy;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, PolicyId, WallMs};
use quorate_protocol::peer::FreezeScope;
use std::collections::{BTreeMap, BTreeSet};

pub fn freeze_report(kv: &dyn KvRead) -> Result<FreezeReport, KvError> {
    let mut report = FreezeReport::default();
    for id in view::approved_policies(kv)? {
        report.policies.extend(view::approved_policy(kv, &id)?.map(|row| row.canonical));
    }
    let own = view::freezes(kv)?.into_iter().filter(|(_, row)| row.inherited_from().is_none());
    report.scopes.extend(own.map(|(scope, _)| scope));
    Ok(report)
}

/// Returns the new custodians of all approved moves away from this custodian's policies.
pub fn move_receivers(kv: &dyn KvRead, now_ms: WallMs) -> Result<BTreeSet<CustodianId>, KvError> {
    let mut all = BTreeSet::new();
    for (from, approval) in approvals(kv)? {
        if now_ms < approval.end_ms && tables::POLICY.contains(kv, from)? {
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

pub(crate) fn stored_report(
    kv: &dyn KvRead,
    peer: &CustodianId,
) -> Result<Option<FreezeReport>, KvError> {
    tables::PEER_FREEZES.get(kv, peer)
}

/// Returns the command that stores what is new in a report. It keeps only `watched` policies.
///
/// A report that may have been overtaken by another one must not thaw anything.
pub fn report_change(
    kv: &dyn KvRead,
    watched: &BTreeSet<PolicyId>,
    (peer, report): (&CustodianId, &FreezeReport),
    may_thaw: bool,
) -> Result<Option<PeerFreezes>, KvError> {
    let parsed =
        report.policies.iter().take(view::LIST_MAX).filter_map(|p| Policy::from_canonical(p).ok());
    let own = parsed
        .filter(|policy| watched.contains(&policy.id()) && policy.identities().contains_key(peer));
    let policies = Vec::from_iter(BTreeSet::from_iter(own.map(|policy| policy.canonical())));
    let known = stored_report(kv, peer)?.unwrap_or_default();
    let scopes = BTreeSet::from_iter(report.scopes.iter().copied().take(FREEZES_MAX));
    let frozen = &scopes - &known.scopes;
    let thawed = if may_thaw { &known.scopes - &scopes } else { BTreeSet::new() };
    let is_new = policies != known.policies || !frozen.is_empty() || !thawed.is_empty();
    Ok((is_new && !policies.is_empty()).then(|| PeerFreezes {
        peer: peer.clone(),
        policies,
        frozen,
        thawed,
    }))
}

/// What this custodian and its approved peers have frozen.
pub(crate) struct Reports {
    scopes: BTreeMap<CustodianId, BTreeSet<FreezeScope>>,
    policies: BTreeMap<PolicyId, Policy>,
    sources: Vec<PolicyId>,
}

impl Reports {
    pub(crate) fn load(
        kv: &dyn KvRead,
        own: &CustodianId,
        now_ms: WallMs,
    ) -> Result<Self, KvError> {
        let mut all = vec![(own.clone(), freeze_report(kv)?)];
        for peer in chains::custodians(kv)?.into_iter().flat_map(|row| row.others.into_keys()) {
            all.extend(stored_report(kv, &peer)?.map(|report| (peer, report)));
        }
        let canonical = all.iter().flat_map(|(_, report)| &report.policies);
        let parsed = canonical.filter_map(|bytes| Policy::from_canonical(bytes).ok());
        Ok(Self {
            policies: parsed.map(|policy| (policy.id(), policy)).collect(),
            scopes: all.into_iter().map(|(id, report)| (id, report.scopes)).collect(),
            sources: sources(kv, own, now_ms)?,
        })
    }

    /// Returns the custodians of `policy` that reported this state.
    fn those(
        &self,
        policy: &Policy,
        scope: &FreezeScope,
        is_frozen: bool,
    ) -> BTreeSet<CustodianId> {
        let covers = |all: &BTreeSet<_>| all.contains(scope) || all.contains(&FreezeScope::All);
        let mut members = policy.custodians();
        members.retain(|id| self.scopes.get(id).map(covers) == Some(is_frozen));
        members
    }

    /// Returns the freeze to inherit, if a blocking set of an old policy has frozen `scope`.
    pub(crate) fn blocked(&self, scope: &FreezeScope) -> Option<InheritFreeze> {
        self.sources.iter().find_map(|from| {
            let policy = self.policies.get(from)?;
            let by = self.those(policy, scope, true);
            let blocks = !policy.satisfied_by(&(&policy.custodians() - &by));
            blocks.then_some(InheritFreeze { scope: *scope, from: *from, by, is_frozen: true })
        })
    }
}

/// Returns the inherited freezes that must begin or end. A custodian without a report does neither.
pub fn inherit_freezes(
    kv: &dyn KvRead,
    own: &CustodianId,
    now_ms: WallMs,
) -> Result<Vec<InheritFreeze>, KvError> {
    let (reports, in_force) = (Reports::load(kv, own, now_ms)?, inherited(kv)?);
    let mut scopes = BTreeSet::from_iter(reports.scopes.values().flatten());
    scopes.retain(|scope| !in_force.contains_key(scope));
    let new = scopes.into_iter().filter_map(|scope| reports.blocked(scope));
    // The freeze of everything sorts first, and always has room.
    let room = (FREEZES_MAX - 1).saturating_sub(view::freezes(kv)?.len());
    let fits = |(n, new): &(usize, InheritFreeze)| *n < room || new.scope == FreezeScope::All;
    let mut changes = Vec::from_iter(new.enumerate().take_while(fits).map(|(_, new)| new));
    for (scope, from) in in_force {
        let Some(policy) = reports.policies.get(&from) else { continue };
        let by = reports.those(policy, &scope, false);
        if policy.satisfied_by(&by) && reports.blocked(&scope).is_none() {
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
