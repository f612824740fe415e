//! `CheckPossession`: that an auditor has shares opened is recorded before they are.

use super::{Draft, Run};
use crate::command::reply::Effect;
use crate::leader::possession::CheckPossession;
use crate::state::budget::POSSESSION_BUDGET;
use crate::state::view;
use quorate_core::types::kv::KvError;
use quorate_log::HexBytes;

impl Run<'_> {
    pub(super) fn check_possession(
        &mut self,
        draft: &mut Draft<'_>,
        c: CheckPossession,
    ) -> Result<Effect, KvError> {
        draft.entry.authority = Some(HexBytes(c.auditor.0));
        draft.entry.statement = Some(HexBytes(c.asked));
        let now_ms = draft.time_ms();
        let admitted = view::auditor(self.kv, &c.auditor)?;
        if admitted.is_none_or(|a| a.expires_ms <= now_ms) {
            return Ok(draft.refuse("no auditor whom the officers admitted"));
        }
        if let Err(retry_ms) = POSSESSION_BUDGET.spend(self.kv, now_ms, 1)? {
            draft.refuse("the budget for auditors' questions is spent");
            return Ok(Effect::OverBudget { retry_ms });
        }
        draft.entry.checked = Some(c.keys);
        Ok(Effect::Done)
    }
}
