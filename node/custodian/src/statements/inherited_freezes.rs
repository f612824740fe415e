//! Carries freezes from the old custodians of a move to the new ones.
//!
//! An old custodian tells the new ones before it confirms a freeze. They also ask in every round of
//! the exchange, which covers thaws and lost messages.

use crate::consensus::RequestResult;
use crate::consensus::submit::{Proposer, Replica};
use crate::requests::departure::Gate;
use crate::trust::PeerCustodian;
use crate::trust::approved::Trust;
use crate::trust::messages::to_peer;
use futures::future::join_all;
use quorate_core::types::kv::KvError;
use quorate_core::types::{CustodianId, PolicyId};
use quorate_custody::{COMMANDS_PER_PROPOSAL_MAX, Command, FreezeReport};
use quorate_platform::join_few;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const REPORT_WAIT_MAX: Duration = Duration::from_secs(1);
/// A new leader may need 2.5 s until its earlier releases have expired.
const TELL_WAIT_MAX: Duration = Duration::from_secs(3);
const TELL_AGAIN: Duration = Duration::from_millis(200);

/// Passes freezes from the old custodians of a move to the new ones.
pub(crate) struct InheritedFreezes {
    pub gate: Arc<Gate>,
    pub replica: Arc<Replica>,
    pub proposer: Arc<Proposer>,
    pub trust: Arc<Trust>,
    /// When each peer last told of a freeze. Locked while a report and its effects are committed.
    pub freeze_reported_at: tokio::sync::Mutex<BTreeMap<CustodianId, Instant>>,
}

impl InheritedFreezes {
    /// Tells the new custodians of this custodian's freezes. Describes those that did not confirm.
    pub(crate) async fn tell_receivers(&self) -> RequestResult<Option<String>> {
        let receivers =
            self.replica.view(|kv| quorate_custody::move_receivers(kv, self.replica.now()))?;
        // Officers may have approved the move, but not its custodians as peers.
        let mut peers = self.trust.directory.custodians();
        peers.retain(|peer| receivers.contains(&peer.id));
        if peers.is_empty() {
            return Ok(None);
        }
        let request = &to_peer::Froze(self.replica.view(quorate_custody::freeze_report)?);
        let tell = |peer| async move {
            while self.trust.ask_leader(peer, &mut None, request.clone()).await.is_none() {
                sleep(TELL_AGAIN).await;
            }
        };
        let sent = join_few(peers.iter().map(|peer| timeout(TELL_WAIT_MAX, tell(peer)))).await;
        let silent = peers.iter().zip(sent).filter(|(_, sent)| sent.is_err());
        let names = Vec::from_iter(silent.map(|(peer, _)| peer.id.as_str())).join(", ");
        let text = format!("a move of shares to {names} is approved, but they did not answer");
        Ok((!names.is_empty()).then_some(text))
    }

    /// Handles what [`Self::tell_receivers`] sent. Afterwards, no share that it blocks can leave.
    pub(crate) async fn take_freeze_report(
        &self,
        from: CustodianId,
        report: FreezeReport,
    ) -> RequestResult<()> {
        let term = self.replica.require_leader()?.term;
        let mut reported_at = self.freeze_reported_at.lock().await;
        reported_at.insert(from.clone(), Instant::now());
        self.inherit_freezes(vec![(from, report)], false).await?;
        drop(reported_at);
        self.gate.confirmed(term).await;
        Ok(())
    }

    /// Asks the peers for their freezes, if this custodian inherits any.
    pub(super) async fn poll_freezes(&self, peers: &[PeerCustodian]) -> RequestResult<()> {
        if self.watched_policies()?.is_empty() {
            return Ok(());
        }
        let asked = Instant::now();
        let ask =
            |peer| async move { self.trust.ask_leader(peer, &mut None, to_peer::Freezes).await };
        let replies = join_few(peers.iter().map(|peer| timeout(REPORT_WAIT_MAX, ask(peer)))).await;
        let (reported_at, mut reports) = (self.freeze_reported_at.lock().await, Vec::new());
        for (peer, reply) in peers.iter().zip(replies) {
            // A reply may be older than a freeze that the peer has told of meanwhile.
            if let Ok(Some(report)) = reply
                && reported_at.get(&peer.id).is_none_or(|at| *at < asked)
            {
                reports.push((peer.id.clone(), report));
            }
        }
        self.inherit_freezes(reports, true).await
    }

    fn watched_policies(&self) -> Result<BTreeSet<PolicyId>, KvError> {
        self.replica.view(|kv| {
            quorate_custody::watched_policies(kv, &self.replica.place.custodian, self.replica.now())
        })
    }

    /// Stores reports, and acts on them.
    async fn inherit_freezes(
        &self,
        reports: Vec<(CustodianId, FreezeReport)>,
        may_thaw: bool,
    ) -> RequestResult<()> {
        self.replica.consensus.read_index().await?;
        let watched = self.watched_policies()?;
        for (peer, report) in &reports {
            let change = self.replica.view(|kv| {
                quorate_custody::report_change(kv, &watched, (peer, report), may_thaw)
            })?;
            if let Some(change) = change {
                self.proposer.submit(Command::PeerFreezes(change)).await?;
            }
        }
        let own = &self.replica.place.custodian;
        let changes = self
            .replica
            .view(|kv| quorate_custody::inherit_freezes(kv, own, self.replica.now()))?;
        for some in changes.chunks(COMMANDS_PER_PROPOSAL_MAX) {
            let commands =
                some.iter().map(|c| self.proposer.submit(Command::InheritFreeze(c.clone())));
            join_all(commands).await.into_iter().try_for_each(|result| result.map(drop))?;
        }
        Ok(())
    }
}
