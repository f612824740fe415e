//! Keeps a home's deletion statements, so that a restore from an earlier backup can repeat them.
//!
//! They release and destroy nothing, and therefore get no log entries.

use crate::apply::Run;
use crate::apply::release::{index_by_time, prune};
use crate::command::KeepDeletions;
use crate::command::reply::Effect;
use crate::state::budget::KEPT_DELETION_BUDGET;
use crate::state::erasure::kept_deletions::{kept_deletion_key, kept_deletions_are_due};
use crate::state::erasure::verify_deletion;
use crate::state::rows::{self, KEPT_DELETION, KEPT_DELETION_AGE};
use quorate_authz::deletion::{ERASURE_LIFE_MS, Mandate};
use quorate_core::types::WallMs;
use quorate_core::types::kv::KvError;
use quorate_protocol::backup::DeletionCursor;

/// Calls of `prune` in one command.
const PRUNE_STEPS_MAX: usize = 1024;

impl Run<'_> {
    /// Skips invalid statements, so that a home cannot make a restore delete what nobody deleted.
    pub(in crate::apply) fn keep_deletions(
        &mut self,
        c: &KeepDeletions,
        now_ms: WallMs,
    ) -> Result<Effect, KvError> {
        let (home, count) = (c.home.as_str().as_bytes(), c.statements.len() as u64);
        if let Err(retry_ms) = KEPT_DELETION_BUDGET.spend_for(self.kv, home, now_ms, count)? {
            return Ok(Effect::OverBudget { retry_ms });
        }
        let (standings, deployment) = (&*self.custody.standings, self.custody.deployment.as_ref());
        let mut kept = Vec::new();
        for statement in &c.statements {
            let verified =
                verify_deletion(self.kv, standings, (deployment, &c.home, now_ms), statement)?;
            let is_recent = |m: &Mandate| now_ms < m.deletion().at_ms + ERASURE_LIFE_MS;
            let valid = match verified {
                Ok(valid) if !valid.exceeds_history(self.kv, now_ms)? => {
                    Some(valid.mandate).filter(is_recent)
                }
                _ => None,
            };
            kept.push(valid.is_some());
            if let Some(mandate) = valid {
                let at = DeletionCursor::of(&mandate);
                let key = kept_deletion_key(&c.home, &mandate.deletion().chat, at);
                index_by_time(self.kv, KEPT_DELETION_AGE, at.at_ms + ERASURE_LIFE_MS, &key)?;
                rows::put(self.kv, &key, statement)?;
            }
        }
        Ok(Effect::DeletionsKept(kept))
    }

    pub(in crate::apply) fn forget_deletions(&mut self, now_ms: WallMs) -> Result<Effect, KvError> {
        for _ in 0..PRUNE_STEPS_MAX {
            if !kept_deletions_are_due(self.kv, now_ms)? {
                break;
            }
            prune(self.kv, KEPT_DELETION, KEPT_DELETION_AGE, now_ms)?;
        }
        Ok(Effect::Done)
    }
}
