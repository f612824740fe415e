//! Reading the replicated state and proposing commands.

use crate::consensus::{Lead, SubmitError, busy, view};
use crate::custodian::Custodian;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{NodeId, WallMs};
use quorate_custody::{Applied, Command, Committed, Effect};
use std::collections::BTreeSet;

impl Custodian {
    /// Reads this node's applied state.
    pub(crate) fn view<T>(
        &self,
        read: impl FnOnce(&dyn KvRead) -> Result<T, KvError>,
    ) -> Result<T, KvError> {
        view(self.0.consensus.as_ref(), read)
    }

    pub(crate) fn require_leader(&self) -> Result<Lead, SubmitError> {
        if self.0.consensus.is_cut_off() {
            // The others may have a new leader, so send the caller to them.
            return Err(SubmitError::NotLeader { leader: None });
        }
        let lead = self.0.consensus.lead();
        if lead.is_leader { Ok(lead) } else { Err(SubmitError::NotLeader { leader: lead.leader }) }
    }

    pub(crate) fn other_nodes(&self) -> BTreeSet<NodeId> {
        let mut members = self.0.consensus.members();
        members.remove(&self.0.consensus.node());
        members
    }

    /// Proposes a command and waits for its commit.
    pub(crate) async fn submit(&self, command: Command) -> Result<Committed<Applied>, SubmitError> {
        let term = self.require_leader()?.term;
        if matches!(command, Command::StoreShares(_)) {
            self.0.consensus.check_space()?;
        }
        if matches!(
            command,
            Command::Freeze(_) | Command::PeerFreezes(_) | Command::InheritFreeze(_)
        ) {
            // A freeze must not wait for a good clock. Time 0 leaves the entry time unchanged.
            let clock = self.clock_known(term).filter(|clock| !clock.out());
            let committed =
                self.0.batcher.submit(command, None, clock.map_or(0, |_| self.now())).await;
            self.0.restrictions.send_modify(|n| *n += 1);
            return committed;
        }
        let clock = match self.clock_known(term) {
            Some(clock) => clock,
            None => self.compare_clocks().await,
        };
        if clock.out() {
            let off = clock.off_ms;
            return Err(busy(format!("the leader's clock is {off} ms off its peers' median")));
        }
        let committed =
            self.0.batcher.submit(command, self.1.as_deref().cloned(), self.now()).await?;
        match committed.value().effect {
            // The caller asks again, and is then told of the takeover.
            Effect::Replaced => Err(busy("another cluster has just taken this home over")),
            _ => Ok(committed),
        }
    }

    /// Submits a command and treats a refusal as an error.
    pub(crate) async fn execute(&self, command: Command) -> Result<Effect, String> {
        let kind = command.kind().map_or("checkpoint".into(), |k| format!("{k:?}"));
        match self.submit(command).await.map_err(|e| e.to_string())?.into_value().effect {
            Effect::Refused { reason } => Err(format!("{kind} was refused: {reason}")),
            effect => Ok(effect),
        }
    }

    pub(crate) fn now(&self) -> WallMs {
        self.0.clock.now()
    }
}
