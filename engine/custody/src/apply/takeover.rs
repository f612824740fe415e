//! Records takeovers, and skips the commands of clusters that they replaced.

use super::{Draft, Run};
use crate::command::HomeCluster;
use crate::command::reply::Effect;
use crate::state::homes::takeovers;
use crate::state::tables;
use quorate_core::types::kv::KvError;
use quorate_log::Event;
use quorate_protocol::takeover::SignedTakeover;

impl Run<'_> {
    /// The leader checks this too, but a takeover may be committed before the command is.
    pub(super) fn is_replaced(&self, caller: Option<&HomeCluster>) -> Result<bool, KvError> {
        let Some(caller) = caller else { return Ok(false) };
        Ok(!takeovers(self.kv, &caller.home)?.serves(caller.id))
    }

    pub(super) fn take_over(
        &mut self,
        draft: &mut Draft<'_>,
        c: &SignedTakeover,
    ) -> Result<Effect, KvError> {
        let home = &c.body.home;
        draft.entry.home = Some(home.clone());
        draft.record(Event::Takeover {
            cluster: c.body.cluster,
            number: c.body.number,
            is_confirmed: c.body.is_confirmed,
            signature: (c.identity.to_string(), c.signature.to_string()),
        });
        let Some(next) = takeovers(self.kv, home)?.with(c) else {
            return Ok(draft.refuse("a takeover with this or a higher number came first"));
        };
        tables::TAKEOVER.put(self.kv, home, &next)?;
        tables::TAKEOVER_TIME.put(self.kv, home, &draft.time_ms())?;
        Ok(Effect::Done)
    }
}
