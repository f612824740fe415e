//! A custodian's metrics. Labels never contain keys, chats or accounts.

use metrics::{counter, gauge, histogram};
use quorate_core::types::{CustodianId, HomeId, NodeId};
use quorate_custody::HomeStorage;
use quorate_protocol::api::erasures::ErasureBudgetView;
use quorate_protocol::peer::{Refusal, ReleaseReply, ShareResult, StoreOutcome};
use std::sync::Arc;

const STORES: &str = "quorate_custodian_stores_total";
const RELEASES: &str = "quorate_custodian_releases_total";
const REFUSALS: &str = "quorate_custodian_refusals_total";
const REQUESTS: &str = "quorate_custodian_requests_total";
const STATEMENTS: &str = "quorate_custodian_statements_total";
pub(crate) const REWRAPPED: &str = "quorate_custodian_rewrapped_total";
const RECHECKED: &str = "quorate_custodian_shares_checked_total";
pub(crate) const UNSOUND: &str = "quorate_custodian_shares_unsound";
const COSIGN_ENTRIES: &str = "quorate_custodian_cosigning_lag_entries";
const COSIGN_SECONDS: &str = "quorate_custodian_cosigning_lag_seconds";
const ERASURES_USED: &str = "quorate_custodian_erasure_budget_used_ratio";
const ERASURES_RECENT: &str = "quorate_custodian_erasure_budget_recent_keys";
const ERASURES_EXCEEDED: &str = "quorate_custodian_erasure_budget_exceeded";
const STORAGE_BYTES: &str = "quorate_custodian_home_storage_bytes";
const STORAGE_USED: &str = "quorate_custodian_home_storage_used_ratio";
pub(crate) const CLOCK_OFF: &str = "quorate_custodian_clock_off_seconds";
const ARCHIVE_REQUESTS: &str = "quorate_custodian_archive_requests_total";
const BATCH: &str = "quorate_custodian_commands_per_proposal";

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

    pub(crate) fn archive_request(&self, kind: &'static str, is_answered: bool) {
        let result = if is_answered { "ok" } else { "failed" };
        of!(counter, self, ARCHIVE_REQUESTS, "kind" => kind, "result" => result).increment(1);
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
        of!(gauge, self, ERASURES_RECENT, "home" => budget.home.to_string())
            .set(budget.used_by_accounts as f64);
        of!(gauge, self, ERASURES_EXCEEDED, "home" => budget.home.to_string())
            .set(f64::from(budget.is_exceeded));
    }

    pub(crate) fn home_storage(&self, home: &HomeId, storage: HomeStorage) {
        let used = storage.bytes_max.map_or(0.0, |max| storage.bytes as f64 / max as f64);
        of!(gauge, self, STORAGE_BYTES, "home" => home.to_string()).set(storage.bytes as f64);
        of!(gauge, self, STORAGE_USED, "home" => home.to_string()).set(used);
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
                StoreOutcome::TermsMismatch => "terms_mismatch",
                StoreOutcome::Unrecognised => "unrecognised",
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
        Refusal::Unrecognised => "unrecognised",
        Refusal::Damaged => "damaged",
        Refusal::Order => "order_not_in_force",
        Refusal::HomeNotApproved => "home_not_approved",
        Refusal::Mandate(why) => return format!("mandate_{}", why.code()),
    }
    .into()
}
