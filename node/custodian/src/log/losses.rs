//! Exchanges the officers' declarations of lost witnesses with the peer custodians.
//!
//! The leader asks only while a witness fails, a permission waits, or a peer has declared a loss.

use crate::consensus::{RequestResult, busy};
use crate::log::cosigning::Cosigning;
use crate::options::TaskResult;
use crate::trust::PeerCustodian;
use crate::trust::messages::to_peer;
use quorate_core::types::CustodianId;
use quorate_custody::{Command, PeerLosses};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_platform::join_few;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const ASK_EVERY: Duration = Duration::from_secs(2);
/// The delay from a command to the next round.
const DELAY_MS: u64 = 500;

struct LossCollector {
    cosigning: Arc<Cosigning>,
    /// When the last round began.
    round: Option<Instant>,
}

pub(crate) fn start(cosigning: &Arc<Cosigning>, workers: &Workers) {
    let signals = cosigning.replica.consensus.signals();
    let wakeups = [signals.leadership.wakeup(0), signals.applied.wakeup(DELAY_MS)];
    let collector = LossCollector { cosigning: cosigning.clone(), round: None };
    workers.add("collect-losses").woken_by(wakeups).backoff_max(ASK_EVERY).spawn(collector);
}

impl Worker for LossCollector {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let (cosigning, replica) = (&self.cosigning, &self.cosigning.replica);
        let any_failed = cosigning.others.lock().values().any(|of| of.failed.is_some());
        let is_needed = any_failed || replica.view(quorate_custody::needs_loss_reports)?;
        if !is_needed || !replica.consensus.lead().is_leader {
            return Ok(Next::Idle);
        }
        if let Some(passed) = self.round.map(|at| at.elapsed()).filter(|passed| *passed < ASK_EVERY)
        {
            return Ok(Next::Within(ASK_EVERY.saturating_sub(passed)));
        }
        self.round = Some(Instant::now());
        let peers = cosigning.trust.approved_peers();
        for result in join_few(peers.iter().map(|peer| cosigning.collect_losses(peer))).await {
            result?;
        }
        Ok(Next::Within(ASK_EVERY))
    }
}

impl Cosigning {
    /// Stores a peer's report if it has changed. Without an answer, the stored one stays.
    async fn collect_losses(&self, peer: &PeerCustodian) -> TaskResult {
        let mut leader = self.others.lock().get(&peer.id).and_then(|known| known.leader);
        let Some(lost) = self.trust.ask_leader(peer, &mut leader, to_peer::DeclaredLost).await
        else {
            return Ok(());
        };
        let report = PeerLosses { peer: peer.id.clone(), identity: peer.identity, lost };
        let change =
            self.replica.view(|kv| quorate_custody::loss_report_change(kv, report.clone()))?;
        if let Some(change) = change {
            self.proposer.execute(Command::PeerLosses(change)).await?;
            self.asked.wake();
            // The report may have put a thaw into effect.
            self.replica.restrictions.send_modify(|n| *n += 1);
        }
        Ok(())
    }

    /// Answers a peer's question for the declarations of this custodian's officers.
    pub(crate) async fn report_losses(&self) -> RequestResult<BTreeSet<CustodianId>> {
        self.replica.consensus.read_index().await?;
        // A rollback may have brought back a declaration that was withdrawn.
        self.require_log_compared()?;
        if self.closed()?.is_some() {
            return Err(busy("this custodian lost a part of its log and is closed"));
        }
        Ok(self.replica.view(|kv| quorate_custody::declared_lost(kv, self.replica.now()))?)
    }
}
