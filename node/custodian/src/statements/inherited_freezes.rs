//! Carries freezes from the old custodians of a move to the new ones.
//!
//! An old custodian tells the new ones before it confirms a freeze. They also ask in every round of
//! the exchange, which covers thaws, lost messages and new leaders.

use crate::consensus::RequestResult;
use crate::custodian::Custodian;
use crate::statements::exchange::{ExchangeReply, ExchangeRequest};
use crate::task_state::PeerFreezes;
use crate::trust::PeerCustodian;
use futures::future::join_all;
use quorate_core::policy::Policy;
use quorate_core::types::CustodianId;
use quorate_custody::{
    COMMANDS_PER_PROPOSAL_MAX, Command, FREEZES_MAX, FreezeReport, ReportedFreezes,
};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const REPORT_WAIT_MAX: Duration = Duration::from_secs(1);
/// A new leader may need 2.5 s until its earlier releases have expired.
const HEIR_WAIT_MAX: Duration = Duration::from_secs(3);
const TELL_AGAIN: Duration = Duration::from_millis(200);

impl Custodian {
    /// Tells the new custodians of this custodian's freezes. Describes those that did not confirm.
    pub(crate) async fn tell_heirs(&self) -> RequestResult<Option<String>> {
        let heirs = self.view(|kv| quorate_custody::heirs(kv, self.now()))?;
        let mut peers = self.approved_peers();
        peers.retain(|peer| heirs.contains(&peer.id));
        if peers.is_empty() {
            return Ok(None);
        }
        let request = &ExchangeRequest::Froze(self.view(quorate_custody::freeze_report)?);
        let tell = |peer| async move {
            while self.ask_leader(peer, &mut None, request).await != Some(ExchangeReply::Done) {
                sleep(TELL_AGAIN).await;
            }
        };
        let told = join_all(peers.iter().map(|peer| timeout(HEIR_WAIT_MAX, tell(peer)))).await;
        let silent = peers.iter().zip(told).filter(|(_, told)| told.is_err());
        let names = Vec::from_iter(silent.map(|(peer, _)| peer.id.as_str())).join(", ");
        let text = format!("a move of shares to {names} is approved, but they did not answer");
        Ok((!names.is_empty()).then_some(text))
    }

    /// Handles what [`Self::tell_heirs`] sent. Afterwards, no share that it blocks can leave.
    pub(super) async fn take_freeze_report(
        &self,
        from: CustodianId,
        mut report: FreezeReport,
    ) -> RequestResult<()> {
        let term = self.require_leader()?.term;
        let mut reports = self.0.exchange.freeze_reports.lock().await;
        // Two such requests may overtake each other, so they only add freezes.
        let known = reports.of_term(term).remove(&from).map(|(_, known)| known.scopes);
        report.scopes.extend(known.into_iter().flatten().take(FREEZES_MAX));
        reports.of_term(term).insert(from, (Instant::now(), report));
        self.inherit_freezes(reports.of_term(term)).await?;
        drop(reports);
        self.0.gate.confirmed(term).await;
        Ok(())
    }

    /// Asks the peers for their freezes, if this custodian inherits any.
    pub(super) async fn poll_freezes(&self, peers: &[PeerCustodian]) -> RequestResult<()> {
        let (term, asked, own) =
            (self.require_leader()?.term, Instant::now(), &self.0.place.custodian);
        if self.view(|kv| quorate_custody::watched_policies(kv, own, self.now()))?.is_empty() {
            return Ok(());
        }
        let ask =
            |peer| async move { self.ask_leader(peer, &mut None, &ExchangeRequest::Freezes).await };
        let replies = join_all(peers.iter().map(|peer| timeout(REPORT_WAIT_MAX, ask(peer)))).await;
        let mut reports = self.0.exchange.freeze_reports.lock().await;
        let reports = reports.of_term(term);
        reports.retain(|id, _| peers.iter().any(|peer| peer.id == *id));
        for (peer, reply) in peers.iter().zip(replies) {
            if let Ok(Some(ExchangeReply::Freezes(Some(report)))) = reply
                && reports.get(&peer.id).is_none_or(|(at, _)| *at < asked)
            {
                reports.insert(peer.id.clone(), (asked, report));
            }
        }
        self.inherit_freezes(reports).await
    }

    async fn inherit_freezes(&self, reports: &PeerFreezes) -> RequestResult<()> {
        let (own, own_report) =
            (&self.0.place.custodian, self.view(quorate_custody::freeze_report)?);
        let all = reports.iter().map(|(id, (_, report))| (id, report)).chain([(own, &own_report)]);
        let watched = self.view(|kv| quorate_custody::watched_policies(kv, own, self.now()))?;
        let canonical = all.clone().flat_map(|(_, report)| &report.policies);
        let parsed = canonical.filter_map(|bytes| Policy::from_canonical(bytes).ok());
        let policies =
            parsed.map(|policy| (policy.id(), policy)).filter(|(id, _)| watched.contains(id));
        let policies = policies.collect();
        let reported =
            ReportedFreezes::from_iter(all.map(|(id, r)| (id.clone(), r.scopes.clone())));
        let changes = self.view(|kv| {
            quorate_custody::inherit_freezes(kv, (own, self.now()), &policies, &reported)
        })?;
        for some in changes.chunks(COMMANDS_PER_PROPOSAL_MAX) {
            let commands = some.iter().map(|c| self.submit(Command::InheritFreeze(c.clone())));
            join_all(commands).await.into_iter().try_for_each(|result| result.map(drop))?;
        }
        Ok(())
    }
}
