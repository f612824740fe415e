//! Decides which witnesses are lost, from the declarations of several custodians' officers.
//!
//! A declaration counts here as soon as it is in the log: it would otherwise wait for the witness
//! that it declares lost. It has an effect only if custodians that satisfy the policy in effect
//! agree. Together they could decrypt everything, so the rule trusts them with nothing new.

use crate::command::trust::{CUSTODIANS_MAX, PeerLosses};
use crate::state::charter::charter;
use crate::state::rows::Withdrawals;
use crate::state::{chains, tables};
use quorate_authz::officers::{Action, ApprovedCustodian, MOVE_MS};
use quorate_core::policy::Policy;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, WallMs};
use std::collections::{BTreeMap, BTreeSet};

/// Limit for the declarations that are read from one table.
pub(crate) const DECLARATIONS_MAX: usize = 1_024;

/// Returns the custodians that this one's officers have declared lost, with or without cosignatures.
pub fn declared_lost(kv: &dyn KvRead, now_ms: WallMs) -> Result<BTreeSet<CustodianId>, KvError> {
    let rows = tables::DECLARED_LOST.all().rows(kv, DECLARATIONS_MAX)?.into_iter();
    let current = rows.filter(|(_, row)| now_ms < row.end_ms);
    let mut lost: BTreeSet<_> = current.flat_map(|(_, row)| row.custodians).collect();
    let Some(roster) = tables::ROSTER.get(kv, ())? else { return Ok(lost) };
    for (_, row) in tables::WAITING.all().rows(kv, DECLARATIONS_MAX)? {
        let state = tables::PROPOSAL.get(kv, row.proposal)?;
        let is_current = now_ms < row.time_ms.saturating_add(MOVE_MS);
        let state = state.filter(|state| is_current && state.has_quorum(&roster) == Ok(true));
        let Some(proposal) = state.and_then(|state| state.proposal().ok()) else { continue };
        match proposal.act {
            Action::DeclareLost { custodians, .. } => lost.extend(custodians),
            Action::AcceptCharter(revision) => {
                let withdrawn = Withdrawals::load(kv)?.after(&revision, proposal.signed_ms);
                lost.extend(withdrawn.lost_in(&revision, proposal.signed_ms));
            }
            _ => {}
        }
    }
    Ok(lost)
}

/// Returns whether the peers' declarations could change a decision, or may have been withdrawn.
pub fn needs_loss_reports(kv: &dyn KvRead) -> Result<bool, KvError> {
    Ok(tables::WAITING.all().any(kv)? || tables::PEER_LOSSES.all().any(kv)?)
}

/// Reduces a peer's report to this custodian's witnesses. Returns `None` if that is stored already.
pub fn loss_report_change(
    kv: &dyn KvRead,
    mut report: PeerLosses,
) -> Result<Option<PeerLosses>, KvError> {
    let others = chains::custodians(kv)?.map(|row| row.others).unwrap_or_default();
    report.lost.retain(|id| others.contains_key(id));
    let stored = tables::PEER_LOSSES.get(kv, &report.peer)?.map(|row| row.lost);
    Ok((stored.unwrap_or_default() != report.lost).then_some(report))
}

/// Returns those of the `others` that no longer count as witnesses. At least one always remains.
pub(crate) fn lost_witnesses(
    kv: &dyn KvRead,
    others: &BTreeMap<CustodianId, ApprovedCustodian>,
) -> Result<BTreeSet<CustodianId>, KvError> {
    let reports = tables::PEER_LOSSES.all().rows(kv, CUSTODIANS_MAX)?;
    // An own declaration that had ended when a peer's arrived must not add to it.
    let Some(at_ms) = reports.iter().map(|(_, report)| report.time_ms).max() else {
        return Ok(BTreeSet::new());
    };
    // Nor does it last longer if the operators keep further reports away.
    let at_ms = quorate_log::Log::load(kv)?.time_for(at_ms);
    let Some(charter) = charter(kv)? else { return Ok(BTreeSet::new()) };
    let policy = Policy::from_canonical(&charter.policy).map_err(|e| KvError(e.to_string()))?;
    let mut declared = BTreeMap::from([(charter.custodian, declared_lost(kv, at_ms)?)]);
    for (peer, report) in reports {
        if policy.identities().get(&peer) == Some(&report.identity) {
            declared.insert(peer, report.lost);
        }
    }
    let is_agreed = |id: &CustodianId, without: &BTreeSet<CustodianId>| {
        let by = declared.iter().filter(|(by, lost)| lost.contains(id) && !without.contains(*by));
        policy.satisfied_by(&by.map(|(by, _)| by.clone()).collect())
    };
    // The declarations of a lost custodian do not count. So those who agree remain witnesses, and
    // the floor ensures that one of them is a peer.
    let named: BTreeSet<_> =
        others.keys().filter(|id| is_agreed(id, &BTreeSet::new())).cloned().collect();
    Ok(named.iter().filter(|id| is_agreed(id, &named)).cloned().collect())
}
