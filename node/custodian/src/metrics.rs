//! A custodian's metrics. Labels never contain keys, chats or accounts.

use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};
use quorate_core::types::{CustodianId, NodeId};
use quorate_custody::Overview;
use quorate_protocol::api::erasures::ErasureBudgetView;
use quorate_protocol::peer::{Refusal, ReleaseReply, ShareResult, StoreOutcome};
use std::sync::Arc;

/// Defines a constant for each metric's name, and `describe`, which registers the help texts.
macro_rules! define {
    ($($describe:ident { $($id:ident = $name:literal, $help:literal;)* })*) => {
        $($(pub(crate) const $id: &str = concat!("quorate_custodian_", $name);)*)*

        pub(crate) fn describe() {
            $($($describe!($id, $help);)*)*
        }
    };
}

define! {
    describe_counter {
        STORES = "stores_total", "Shares received, by outcome";
        RELEASES = "releases_total", "Shares released";
        REFUSALS = "refusals_total", "Shares whose release was refused, by reason";
        REQUESTS = "requests_total", "Requests from homes, by kind and result";
        STATEMENTS = "statements_total", "Account and chat statements, by chain and outcome";
        REWRAPPED = "rewrapped_total", "Shares rewrapped after a rotation";
        RECHECKED = "shares_checked_total", "Stored shares that this node verified, by result";
    }
    describe_gauge {
        UNAPPROVED = "unapproved", "Trusted descriptors that lack the officers' approval";
        BEHIND = "chains_behind", "Chains known to be longer at another custodian";
        FORKED = "chains_forked", "Chats and accounts with a fork that is not settled";
        LOG_SIZE = "log_entries", "Entries in the log";
        FREEZES = "freezes", "Active freezes";
        LIVE = "shares", "Shares stored";
        SEALING_EXPIRES = "sealing_key_expires_seconds", "Unix time when the sealing key expires";
        UNLOCKED = "unlocked", "1 if the node's keys are loaded, 0 if it is locked";
        REWRAP_LEFT = "shares_under_old_versions", "Shares that still need rewrapping";
        UNSOUND = "shares_unsound", "Missing or damaged shares found in the last complete pass";
        COSIGN_ENTRIES = "cosigning_lag_entries", "Log entries that a witness has not cosigned";
        COSIGN_SECONDS = "cosigning_lag_seconds",
            "Age of the oldest entry that a witness has not cosigned; alert above 60";
        WAITING = "permissions_waiting", "Approved permissions that wait for cosignatures";
        WAITING_SECONDS = "permissions_waiting_seconds",
            "Age of the oldest permission that waits for cosignatures; alert above 60";
        ERASURES_USED = "erasure_budget_used_ratio",
            "The part of a home's budget for erasures that it has used in the last day";
        ERASURES_EXCEEDED = "erasure_budget_exceeded",
            "1 if an erasure of this home had to wait for the budget in the last day";
        CLOSED = "closed", "1 if this custodian lost part of its log and releases nothing";
        CLOCK_OFF = "clock_off_seconds", "Distance of this clock from its peers' median";
    }
    describe_histogram {
        BATCH = "commands_per_proposal", "Commands in one raft proposal";
    }
}

/// Labels metrics by cluster and node, because embedded custodians share a process.
#[derive(Clone)]
pub(crate) struct Metrics {
    cluster: Arc<str>,
    node: Arc<str>,
}

macro_rules! of {
    ($kind:ident, $self:ident, $name:expr $(, $label:literal => $value:expr)*) => {
        $kind!($name, "cluster" => $self.cluster.clone(), "node" => $self.node.clone() $(, $label => $value)*)
    };
}

impl Metrics {
    pub(crate) fn new(cluster: &CustodianId, node: NodeId) -> Self {
        Self { cluster: cluster.as_str().into(), node: node.to_string().into() }
    }

    pub(crate) fn batch(&self, commands: usize) {
        of!(histogram, self, BATCH).record(commands as f64);
    }

    pub(crate) fn request(&self, kind: &'static str, result: &'static str) {
        of!(counter, self, REQUESTS, "kind" => kind, "result" => result).increment(1);
    }

    /// `code` is one of the engine's refusal codes, or `stands`.
    pub(crate) fn statement(&self, chain: &'static str, code: String) {
        of!(counter, self, STATEMENTS, "chain" => chain, "outcome" => code).increment(1);
    }

    pub(crate) fn set(&self, name: &'static str, value: f64) {
        of!(gauge, self, name).set(value);
    }

    pub(crate) fn add(&self, name: &'static str, count: u64) {
        of!(counter, self, name).increment(count);
    }

    pub(crate) fn cosigning_lag(&self, witness: &CustodianId, entries: u64, age_ms: u64) {
        of!(gauge, self, COSIGN_ENTRIES, "witness" => witness.to_string()).set(entries as f64);
        of!(gauge, self, COSIGN_SECONDS, "witness" => witness.to_string()).set(age_ms as f64 / 1e3);
    }

    pub(crate) fn erasure_budget(&self, budget: &ErasureBudgetView) {
        let used = budget.used as f64 / budget.limit as f64;
        of!(gauge, self, ERASURES_USED, "home" => budget.home.to_string()).set(used);
        of!(gauge, self, ERASURES_EXCEEDED, "home" => budget.home.to_string())
            .set(f64::from(budget.is_exceeded));
    }

    pub(crate) fn stored(&self, outcomes: &[StoreOutcome]) {
        for run in outcomes.chunk_by(|a, b| a == b) {
            let text = match run[0] {
                StoreOutcome::Stored => "stored",
                StoreOutcome::AlreadyStored => "already_stored",
                StoreOutcome::Conflict => "conflict",
                StoreOutcome::Tombstoned => "tombstoned",
                StoreOutcome::BadShare => "bad_share",
                StoreOutcome::PolicyNotApproved => "policy_not_approved",
                StoreOutcome::SealingKeyGone => "sealing_key_gone",
                StoreOutcome::HomeNotApproved => "home_not_approved",
                StoreOutcome::TimerMismatch => "timer_mismatch",
            };
            of!(counter, self, STORES, "outcome" => text).increment(run.len() as u64);
        }
    }

    pub(crate) fn released(&self, reply: &ReleaseReply) {
        let mut released = 0;
        for share in &reply.shares {
            match share {
                ShareResult::Share { .. } | ShareResult::Generations(_) => released += 1,
                ShareResult::Refused(reason) => {
                    of!(counter, self, REFUSALS, "reason" => refusal_label(reason)).increment(1);
                }
            }
        }
        self.add(RELEASES, released);
    }

    pub(crate) fn rechecked(&self, sound: u64, unsound: usize) {
        of!(counter, self, RECHECKED, "result" => "whole").increment(sound);
        of!(counter, self, RECHECKED, "result" => "unsound").increment(unsound as u64);
    }

    pub(crate) fn state(&self, view: &Overview, unlocked: bool) {
        self.set(UNLOCKED, unlocked.into());
        self.set(LOG_SIZE, view.log_size as f64);
        self.set(FREEZES, view.freezes as f64);
        self.set(LIVE, view.live.iter().map(|(_, n)| *n as f64).sum());
        self.set(REWRAP_LEFT, view.under_former_versions() as f64);
        self.set(SEALING_EXPIRES, view.sealing_expires_ms.unwrap_or(0) as f64 / 1e3);
    }
}

/// Returns a label without numbers, which keeps the set of label values small.
pub(crate) fn refusal_label(reason: &Refusal) -> String {
    match reason {
        Refusal::NotHeld => "not_held",
        Refusal::Tombstoned => "tombstoned",
        Refusal::Frozen => "frozen",
        Refusal::WrongChat => "wrong_chat",
        Refusal::RequestMismatch => "request_mismatch",
        Refusal::NotAuthorised => "another_homes_key",
        Refusal::Grant(why) => return format!("grant_{}", why.code()),
        Refusal::AccountBudget { .. } => "account_budget",
        Refusal::HomeNodeBudget { .. } => "home_node_budget",
        Refusal::OverallBudget { .. } => "overall_budget",
        Refusal::Damaged => "damaged",
        Refusal::Order => "order_not_in_force",
        Refusal::HomeNotApproved => "home_not_approved",
        Refusal::Mandate(why) => return format!("mandate_{}", why.code()),
    }
    .into()
}
