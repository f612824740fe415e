//! Background maintenance of a custodian node.
//!
//! Every node fetches missing key versions, attests the ones it has, destroys obsolete ones and
//! verifies some of its shares. The leader also rotates keys, rewraps and expires shares, and
//! prunes the log.
//!
//! A new leader serves homes only once it has all live key versions. If it cannot get them from the
//! other nodes, it transfers leadership.

use crate::consensus::Lead;
use crate::custodian::Custodian;
use crate::options::TaskResult;
use quorate_custody::{Command, Effect, ExpireShares, KeyKind, Voters};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The pause between the rounds of a new leader that does not serve yet.
const FRESH_EVERY: Duration = Duration::from_millis(50);

/// A leader that still lacks keys after this time transfers leadership.
const LACKING_MAX: Duration = Duration::from_secs(5);

/// Limit for expiry commands in one round.
const SWEEPS_MAX: usize = 64;

struct Maintenance {
    custodian: Custodian,
    /// Since when the rounds have failed.
    lacking: Option<Instant>,
}

pub(crate) fn start(custodian: &Custodian, workers: &Workers) {
    let leadership = custodian.0.consensus.signals().leadership.wakeup(0);
    let maintenance = Maintenance { custodian: custodian.clone(), lacking: None };
    workers.add("maintain-keys").woken_by([leadership]).spawn(maintenance);
}

impl Worker for Maintenance {
    async fn work(&mut self, step: &Step) -> WorkResult {
        let (custodian, began) = (&self.custodian, Instant::now());
        let lead = custodian.0.consensus.lead();
        if lead.is_leader {
            custodian.0.gate.leads(lead.term);
        }
        let is_fresh =
            || lead.is_leader && custodian.0.ready_term.load(Ordering::Acquire) != lead.term;
        let fresh = is_fresh();
        match custodian.maintain(lead, fresh).await {
            Ok(()) => self.lacking = None,
            // No backoff: the other duties of a round must keep their pace.
            Err(why) => {
                step.failed(why);
                let since = *self.lacking.get_or_insert_with(Instant::now);
                if fresh && custodian.unlocked() && since.elapsed() > LACKING_MAX {
                    self.lacking = None;
                    custodian.0.consensus.hand_over().await;
                }
            }
        }
        let rest = custodian.0.options.tick.saturating_sub(began.elapsed());
        Ok(Next::Within(if is_fresh() && custodian.unlocked() { FRESH_EVERY } else { rest }))
    }
}

impl Custodian {
    /// Runs one round. `fresh`: this node leads, but has not confirmed its keys in this term.
    async fn maintain(&self, lead: Lead, fresh: bool) -> TaskResult {
        if fresh {
            // Apply the entries of earlier leaders before deciding anything.
            self.0.consensus.read_index().await?;
            self.compare_clocks().await;
        }
        let state = self.snapshot()?;
        self.0.metrics.state(&state.overview, self.unlocked());
        let budgets = self.view(|kv| quorate_custody::erasure_budgets(kv, self.now()))?;
        budgets.iter().for_each(|budget| self.0.metrics.erasure_budget(budget));
        self.record_events().await;
        // Unresponsive peers must not delay the round.
        let watch = self.clone();
        tokio::spawn(async move { watch.challenge_peers().await });
        if !self.unlocked() {
            if self.request_handover().await {
                return Ok(());
            }
            if lead.is_leader {
                self.transfer_to_unlocked().await;
            }
            return Err("this node is locked; it replicates, but serves no requests".into());
        }
        self.destroy_obsolete(&state).await?;
        let lacking = self.fetch_missing(&state, lead).await;
        self.attest_held(&state).await;
        // Stop here if keys are missing, or their shares would be reported as damaged.
        lacking?;
        let scrubbed = self.scrub().await.map_err(|e| format!("cannot verify the shares: {e}"));
        if !lead.is_leader {
            return Ok(scrubbed?);
        }
        if fresh {
            self.0.ready_term.store(lead.term, Ordering::Release);
        }
        self.maintain_as_leader().await?;
        Ok(scrubbed?)
    }

    async fn maintain_as_leader(&self) -> TaskResult {
        let voters = self.0.consensus.voters();
        if !voters.is_empty() && self.snapshot()?.overview.voters != voters {
            self.execute(Command::Voters(Voters { voters })).await?;
        }
        let state = self.snapshot()?;
        // The tasks are independent: a stalled rotation must not delay the expiry of shares.
        let results = [
            self.rotate_if_due(KeyKind::Sealing, self.0.options.sealing_rotate, &state).await,
            self.rotate_if_due(KeyKind::Wrapping, self.0.options.wrapping_rotate, &state).await,
            self.register_trusted().await.map_err(Into::into),
            if state.shares_expired { self.sweep().await } else { Ok(()) },
            self.retire_after_hold().await,
            self.rewrap_some(&state.overview).await,
            self.prune_old().await,
            self.drop_unused(KeyKind::Sealing, &state).await,
            self.drop_unused(KeyKind::Wrapping, &state).await,
        ];
        let errors = results.into_iter().filter_map(Result::err);
        let errors: Vec<_> = errors.map(|e| e.to_string()).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors.join("; ").into()) }
    }

    /// Destroys one batch of old shares that a legal hold has kept.
    async fn retire_after_hold(&self) -> TaskResult {
        let due = self.view(|kv| quorate_custody::due_retirement(kv, self.now()))?;
        // A rolled-back custodian may have lost a freeze or a hold.
        if let Some(command) = due.filter(|_| self.require_log_compared().is_ok()) {
            self.execute(Command::Move(Box::new(command))).await?;
        }
        Ok(())
    }

    async fn sweep(&self) -> TaskResult {
        for _ in 0..SWEEPS_MAX {
            let up_to_ms = self.now();
            let effect = self.execute(Command::ExpireShares(ExpireShares { up_to_ms })).await?;
            if !matches!(effect, Effect::Expired { more: true, .. }) {
                break;
            }
        }
        Ok(())
    }
}
