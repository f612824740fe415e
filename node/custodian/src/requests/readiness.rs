//! Decides whether this node may answer homes.

use crate::consensus::{RequestResult, busy};
use crate::custodian::Custodian;
use std::sync::atomic::Ordering;

impl Custodian {
    /// Returns whether this node is the leader and ready to release shares.
    ///
    /// It must have all live key versions, and have compared its chains and its log with the peer
    /// custodians that it can reach.
    pub fn serves(&self) -> bool {
        let lead = self.0.consensus.lead();
        self.unlocked()
            && lead.is_leader
            && self.0.ready_term.load(Ordering::Acquire) == lead.term
            && self.0.exchange.compared(lead.term)
            && self.0.cosigning.compared(lead.term)
    }

    pub(crate) fn ready(&self) -> RequestResult<()> {
        let lead = self.require_leader()?;
        if !self.unlocked() {
            return Err(busy("locked: the custodian's operators must unlock this node"));
        }
        if self.0.ready_term.load(Ordering::Acquire) != lead.term {
            return Err(busy("the new leader is checking its keys"));
        }
        Ok(())
    }
}
