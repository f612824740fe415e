//! Keeps a home's deletion statements, so that a restore from an earlier backup can repeat them.
//!
//! Cancellations are kept with them. Storing a pending deletion begins its 24 hours.
//! They release and destroy nothing, and therefore get no log entries.

use crate::apply::Run;
use crate::command::KeepDeletions;
use crate::command::reply::Effect;
use crate::state::budget::KEPT_DELETION_BUDGET;
use crate::state::erasure::kept_deletions::kept_deletions_are_due;
use crate::state::erasure::pending_deletions::{PERIOD_KEPT_MS, cancel, obstacle};
use crate::state::erasure::verify_deletion;
use crate::state::retention::prune;
use crate::state::rows::{KeptDeletionKey, PendingPeriod, PeriodKey, Spender};
use crate::state::tables;
use quorate_authz::deletion::{ERASURE_LIFE_MS, Mandate};
use quorate_core::types::WallMs;
use quorate_core::types::kv::{Kv, KvError};
use quorate_protocol::backup::DeletionCursor;
use quorate_protocol::erasure::KeptReason;

/// Calls of `prune` in one command.
const PRUNE_STEPS_MAX: usize = 1024;

/// Begins the 24 hours of a valid statement that is pending, unless they have begun.
fn begin_period(kv: &mut dyn Kv, mandate: &Mandate, now_ms: WallMs) -> Result<(), KvError> {
    if obstacle(&*kv, mandate, now_ms)? != Some(KeptReason::Pending { until_ms: None }) {
        return Ok(());
    }
    let d = mandate.deletion();
    let key = PeriodKey { chat: d.chat, statement: mandate.id() };
    tables::PENDING_PERIOD_AGE.insert(kv, (now_ms + PERIOD_KEPT_MS, key))?;
    tables::PENDING_PERIOD.put(
        kv,
        key,
        &PendingPeriod { signed_ms: d.at_ms, since_ms: now_ms, is_cancelled: false },
    )
}

impl Run<'_> {
    /// Skips invalid statements, so that a home cannot make a restore delete what nobody deleted.
    pub(in crate::apply) fn keep_deletions(
        &mut self,
        c: &KeepDeletions,
        now_ms: WallMs,
    ) -> Result<Effect, KvError> {
        let (home, count) = (Spender::Home(c.home.clone()), c.statements.len() as u64);
        if let Err(retry_ms) = KEPT_DELETION_BUDGET.spend_for(self.kv, &home, now_ms, count)? {
            return Ok(Effect::OverBudget { retry_ms });
        }
        let (standings, deployment) = (&*self.custody.standings, self.custody.deployment.as_ref());
        let mut kept = Vec::new();
        for statement in &c.statements {
            let shown = (deployment, &c.home, now_ms);
            let is_valid = match verify_deletion(self.kv, standings, shown, statement)? {
                Ok(valid) => {
                    begin_period(self.kv, &valid.mandate, now_ms)?;
                    !valid.exceeds_history(self.kv, now_ms)?
                }
                Err(_) => cancel(self.kv, standings, shown, statement)?,
            };
            let place = DeletionCursor::of(statement);
            let place = place.filter(|(_, at)| is_valid && now_ms < at.at_ms + ERASURE_LIFE_MS);
            kept.push(place.is_some());
            if let Some((chat, at)) = place {
                let key = KeptDeletionKey::new(&c.home, &chat, at);
                tables::KEPT_DELETION_AGE.insert(self.kv, (at.at_ms + ERASURE_LIFE_MS, &key))?;
                tables::KEPT_DELETION.put(self.kv, key, statement)?;
            }
        }
        Ok(Effect::DeletionsKept(kept))
    }

    pub(in crate::apply) fn forget_deletions(&mut self, now_ms: WallMs) -> Result<Effect, KvError> {
        for _ in 0..PRUNE_STEPS_MAX {
            if !kept_deletions_are_due(self.kv, now_ms)? {
                break;
            }
            prune(self.kv, tables::KEPT_DELETION, tables::KEPT_DELETION_AGE, now_ms)?;
            prune(self.kv, tables::PENDING_PERIOD, tables::PENDING_PERIOD_AGE, now_ms)?;
        }
        Ok(Effect::Done)
    }
}
