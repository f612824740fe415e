//! Says which custodians work, and why the others do not.

use crate::context::Context;
use crate::context::custodians::FIRST_CONTACT_MS;
use crate::shard::sleep_ms;
use quorate_core::types::CustodianId;
use quorate_home::condition::{FeedState, explain};
use quorate_home::tolerance::Tolerance;
use quorate_protocol::api::{Condition, QuorumProblem};
use quorate_protocol::peer::FreezeScope;
use std::collections::BTreeSet;

const FIRST_CONTACT_STEP_MS: u64 = 25;

impl Context {
    pub fn condition(&self, id: &CustodianId) -> Condition {
        quorate_net::failpoint!("home::custodian_condition", |_| Condition::Ok);
        let answers = self.custodians.answers(id) && self.custodians.state(id).has_feed;
        let is_frozen = self.leases.freezes(id).contains(&FreezeScope::All);
        let state = self.custodians.state(id);
        let feed = match (answers, is_frozen) {
            _ if state.serves_other => FeedState::ServesOther,
            (false, _) => FeedState::Silent,
            (true, true) => FeedState::Frozen,
            (true, false) => FeedState::Open,
        };
        state.observed.condition(self.clock.mono(), feed)
    }

    /// Returns the custodians of the policy for new keys that release shares.
    pub fn available_custodians(&self) -> BTreeSet<CustodianId> {
        let mut available = self.active_policy().policy.custodians();
        available.retain(|id| self.condition(id).releases_shares());
        available
    }

    /// Returns the fault tolerance of the weakest stored key, or of a new key if that is lower.
    ///
    /// `lowest` is `None` if the available custodians do not satisfy the policy for new keys.
    pub fn fault_tolerance(&self) -> Tolerance {
        let mut all = self.transport.custodians().into_keys().collect::<BTreeSet<_>>();
        all.retain(|id| self.condition(id).releases_shares());
        let available = all.iter().map(|id| (id.clone(), self.custodians.state(id).rolled_back_ms));
        let (available, mut tolerance) = (available.collect(), Tolerance::default());
        let active = self.active_policy();
        if !active.policy.satisfied_by(&all) {
            return tolerance;
        }
        all.retain(|id| self.condition(id) != Condition::DiskFull);
        tolerance.lower_to(active.policy.margin_of(&all).unwrap_or(0));
        for shard in &self.shards {
            if shard.view(|kv| tolerance.add_shard(kv, &available)).is_err() {
                tolerance.lower_to(0);
            }
        }
        tolerance
    }

    /// Waits briefly for custodians that have sent no feed yet: they may just have come up.
    pub async fn wait_for_first_feeds(&self) {
        let (trusted, deadline) =
            (self.transport.custodians(), self.clock.mono() + FIRST_CONTACT_MS);
        let is_known = |id| {
            let state = self.custodians.state(id);
            state.has_feed || state.serves_other
        };
        while !trusted.keys().all(is_known) && self.clock.mono() < deadline {
            sleep_ms(FIRST_CONTACT_STEP_MS).await;
        }
    }

    /// Appends to a user's error what is known about its unreachable custodians.
    pub fn add_causes(&self, mut detail: String, problem: &QuorumProblem) -> String {
        for id in problem.unreachable.iter().filter_map(|name| CustodianId::new(name).ok()) {
            let condition = self.condition(&id);
            if !matches!(condition, Condition::Unreachable | Condition::Unknown)
                && let Some((what, _)) = explain(&condition)
            {
                detail += &format!("; custodian {id} {what}");
            }
        }
        detail
    }
}
