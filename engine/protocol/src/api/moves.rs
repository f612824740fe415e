//! Moving shares to other custodians, on a home's operator plane.

use super::operator::OPERATOR_BODY_BYTES_MAX;
use quorate_core::policy::POLICY_CUSTODIANS_MAX;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{CustodianId, PolicyId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// The default limit for a whole home: a million keys in less than nine minutes.
pub const KEYS_PER_SECOND_DEFAULT: u32 = 2_000;

/// The policy that all keys move to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MoveTarget {
    /// The policy of the node's charter, which must have at least this revision.
    Charter { revision: u64 },
    /// The policy in use.
    Refresh,
}

/// A move of all shares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveRequest {
    /// A random number. A repeated request starts no second move.
    pub id: u64,
    pub target: MoveTarget,
    /// Custodians that take no part, and that the move does not wait for, besides the charter's.
    #[serde(default)]
    #[schema(value_type = BTreeSet<String>)]
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub lost: BTreeSet<CustodianId>,
    #[serde(default)]
    pub lower_fault_tolerance: bool,
    pub keys_per_second: u32,
}

/// Whether a move runs, and how fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MovePace {
    pub paused: bool,
    /// Unchanged if absent.
    pub keys_per_second: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlannedPolicy {
    #[schema(value_type = String)]
    pub id: PolicyId,
    pub text: String,
    pub keys: u64,
    /// Without the lost custodians. Absent if the others cannot open a key.
    pub fault_tolerance: Option<usize>,
    /// The size of the smallest set of custodians that opens a key.
    pub threshold: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MovePlan {
    /// The policies that keys are split under now.
    pub from: Vec<PlannedPolicy>,
    pub to: PlannedPolicy,
    pub warnings: Vec<String>,
    /// Why the move cannot start. Empty if it can.
    pub obstacles: Vec<String>,
}

/// A home is in the greatest state of its shards.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum MoveState {
    /// No move was ever started.
    #[default]
    None,
    Finished,
    /// All keys have moved. Some custodians have not attested the destruction of old shares.
    Retiring,
    Paused,
    Moving,
}

/// The progress of the latest move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveProgress {
    pub state: MoveState,
    /// The new policy in words.
    pub policy: String,
    pub moved: u64,
    pub remaining: u64,
    /// Keys that moved without a full check. Their old shares stay until their first read.
    pub unproven: u64,
    /// Keys that stay where they are, because shares of them were shredded or lost.
    pub unmovable: u64,
    /// Absent while no keys are moving.
    pub seconds_left: Option<u64>,
    #[schema(value_type = BTreeSet<String>)]
    pub lost: BTreeSet<CustodianId>,
    /// The custodians that keys or the move depend on.
    #[schema(value_type = BTreeSet<String>)]
    pub needed: BTreeSet<CustodianId>,
    pub waits_for: BTreeSet<String>,
    /// Custodians that lied, or lack shares.
    pub findings: BTreeSet<String>,
}

impl MoveProgress {
    /// Adds the progress of another shard.
    ///
    /// Old shares are awaited only once all keys have moved. Until then, other shards may need them,
    /// so the advice to give them up would be wrong.
    #[must_use]
    pub fn merge(mut self, mut other: Self) -> Self {
        let is_partial = self.policy != other.policy;
        let state = if is_partial { MoveState::Moving } else { self.state.max(other.state) };
        for shard in [&mut self, &mut other] {
            if shard.state == MoveState::Retiring && state != MoveState::Retiring {
                shard.waits_for.clear();
            }
        }
        if is_partial {
            self.waits_for.insert("the move began in only some shards; repeat its command".into());
        }
        self.state = state;
        self.moved += other.moved;
        self.remaining += other.remaining;
        self.unproven += other.unproven;
        self.unmovable += other.unmovable;
        self.seconds_left = self.seconds_left.max(other.seconds_left);
        self.lost.extend(other.lost);
        self.needed.extend(other.needed);
        self.waits_for.extend(other.waits_for);
        self.findings.extend(other.findings);
        self
    }
}

request_bodies!(OPERATOR_BODY_BYTES_MAX => MoveRequest);
request_bodies!(OPERATOR_BODY_BYTES_MAX => MovePace);

operation! {
    /// Get the progress of the latest move of shares.
    GetMove "move" GET "/v1/move" {}
    tag: "home",
    reply: 200 MoveProgress, "The progress",
}

operation! {
    /// Describe what a move of shares would do. Nothing is changed.
    PlanMove "plan_move" POST "/v1/move/plan" {}
    tag: "home",
    body: MoveRequest,
    reply: 200 MovePlan, "The plan",
}

operation! {
    /// Start a move of shares.
    StartMove "start_move" POST "/v1/move" {}
    tag: "home",
    body: MoveRequest,
    reply: 200 MoveProgress, "The progress",
}

operation! {
    /// Pause or resume the move of shares.
    PaceMove "pace_move" POST "/v1/move/pace" {}
    tag: "home",
    body: MovePace,
    reply: 200 MoveProgress, "The progress",
}

#[cfg(test)]
mod tests {
    use super::*;
    use MoveState::{Finished, Moving, Paused, Retiring};

    #[test]
    fn old_shares_are_awaited_only_when_no_shard_has_keys_to_move() {
        let shard = |state| MoveProgress {
            state,
            waits_for: BTreeSet::from_iter((state != Finished).then(|| format!("{state:?}"))),
            ..MoveProgress::default()
        };
        for third in [Finished, Retiring, Paused, Moving] {
            for place in 0..3 {
                let mut states = [Retiring, Finished, third];
                states.swap(place, 2);
                let all = states.map(shard).into_iter().reduce(MoveProgress::merge).unwrap();
                assert_eq!(all, shard(third.max(Retiring)), "{states:?}");
            }
        }
    }
}
