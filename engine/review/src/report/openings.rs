//! Counts requests for a chat's keys. A request counts once, however many custodians answered it.
//!
//! The auditor's own list says which chats were tests. The reason `drill` in a log cannot, because
//! the home chooses it.

use crate::examine::Audit;
use crate::input::{Files, TEST_CHATS, read_json};
use crate::journal::access::{AccessQuery, accesses};
use crate::replay::tally::{ByReason, DAY_MS};
use quorate_core::policy::satisfied;
use quorate_core::types::ChatId;
use quorate_log::RESTORE_DRILL;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Openings {
    /// Requests that at least one custodian granted, without the audit's tests.
    pub(super) by_day: BTreeMap<u64, ByReason>,
    /// Requests that no custodian granted, without the audit's tests.
    pub(super) refused: u64,
    /// The chats for which enough custodians to open a key released shares under one order.
    ///
    /// `None` stands for all chats whose ids are erased or have expired.
    pub(super) ordered: BTreeSet<Option<ChatId>>,
    /// Requests of the audit's drills and decoys.
    pub(super) tests: u64,
}

impl Openings {
    /// Counts the granted requests with this reason, or with any.
    pub(super) fn granted(&self, reason: Option<&str>) -> u64 {
        let all = self.by_day.values().flatten();
        all.filter(|(own, _)| reason.is_none_or(|r| r == *own)).map(|(_, n)| n).sum()
    }
}

pub(super) fn count(audit: &Audit, files: &dyn Files) -> Openings {
    // The home chooses a request's reason, so only the auditor's list can mark one as a test.
    let mut test_chats: BTreeSet<ChatId> =
        read_json(files, TEST_CHATS).ok().flatten().unwrap_or_default();
    let query = AccessQuery { chat: None, account: None, order: None, period: audit.period };
    let mut out = Openings::default();
    let mut all = accesses(files, audit, &query).accesses;
    all.retain(|access| !access.request.is_new_key);
    // Only the auditor opens a test chat, so the list cannot hide a chat of several people.
    let mut first_account = BTreeMap::new();
    for (chat, account) in all.iter().filter_map(|a| a.request.chat.zip(a.request.account)) {
        if test_chats.contains(&chat) && *first_account.entry(chat).or_insert(account) != account {
            test_chats.remove(&chat);
        }
    }
    let mut under_orders = BTreeMap::<_, BTreeSet<_>>::new();
    for access in all {
        let request = &access.request;
        // The auditor's list must not hide an order.
        if request.order.is_none() && request.chat.is_some_and(|c| test_chats.contains(&c)) {
            out.tests += 1;
        } else if access.released_by.is_empty() {
            out.refused += 1;
        } else {
            if let Some(order) = request.order {
                let by = under_orders.entry((order, request.chat)).or_default();
                by.extend(access.released_by.iter().cloned());
            }
            let reason = match request.reason.as_str() {
                _ if request.order.is_some() => "order",
                known @ ("read" | "write" | "search" | "deletion" | "drill") => known,
                RESTORE_DRILL => "drill",
                _ => "other",
            };
            let day = out.by_day.entry(access.time_ms / DAY_MS).or_default();
            *day.entry(reason.to_owned()).or_default() += 1;
        }
    }
    // Without a policy, any share may have opened a key.
    let policies = &audit.policies;
    under_orders.retain(|_, by| {
        policies.is_empty() || policies.iter().any(|p| satisfied(&p.structure, by))
    });
    out.ordered = under_orders.into_keys().map(|(_, chat)| chat).collect();
    out
}
