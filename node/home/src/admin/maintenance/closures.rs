//! Applies to a shard the closings of accounts that enough custodians report.

use crate::context::{Context, LedShard};
use crate::error::{Result, not_done};
use crate::shard::Shard;
use quorate_authz::identity::agree_to_close;
use quorate_core::types::{AccountId, CustodianId};
use quorate_home::{Command, read};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_protocol::peer::{ACCOUNTS_PER_PAGE, to_custodian};
use std::collections::{BTreeMap, BTreeSet};

/// Pause between two rounds while a list has unread accounts.
const POLL_MS: u64 = 500;
const ANSWER_MS_MAX: u64 = 2_000;
const PAGES_PER_ROUND: usize = 16;
/// With this many reports that no others confirm, a custodian's list is not read further.
const PENDING_MAX: usize = 65_536;

/// What one custodian reported to this leader.
#[derive(Default)]
struct Reported {
    /// The number of accounts read from its list.
    count: u64,
    /// Those of them that the shard has not closed.
    pending: BTreeSet<AccountId>,
}

type Reports = BTreeMap<CustodianId, Reported>;

/// Each leader reads all lists, which also repairs a restored shard.
struct Closures(LedShard, Reports);

pub fn start(led: &LedShard, workers: &Workers) {
    let worker = workers.add("close-accounts").woken_by([led.0.custodian_news.wakeup(0)]);
    worker.spawn(Closures(led.clone(), Reports::new()));
}

impl Worker for Closures {
    async fn work(&mut self, step: &Step) -> WorkResult {
        let (Self((cx, shard), reports), mut has_unread) = (self, false);
        for custodian in cx.current_policy().custodians() {
            // One custodian's failure must not delay the reports of the others.
            if let Err(e) = catch_up(cx, shard, &custodian, reports).await {
                step.failed(e);
            }
            has_unread |= reports[&custodian].count < cx.changes.read().closed_accounts(&custodian);
        }
        Ok(Next::poll_if(has_unread, POLL_MS))
    }
}

async fn catch_up(
    cx: &Context,
    shard: &Shard,
    custodian: &CustodianId,
    reports: &mut Reports,
) -> Result<()> {
    let total = cx.changes.read().closed_accounts(custodian);
    let is_done = |account: &AccountId| shard.view(|kv| read::closing_is_complete(kv, account));
    for _ in 0..PAGES_PER_ROUND {
        let own = reports.entry(custodian.clone()).or_default();
        // The list is shorter after a rollback.
        own.count = own.count.min(total);
        if own.count == total || own.pending.len() >= PENDING_MAX {
            break;
        }
        let request = to_custodian::ClosedAccounts { skip: own.count };
        let page = cx.custodians.ask(custodian, request, ANSWER_MS_MAX).await.map_err(not_done)?;
        for account in page.into_iter().take(ACCOUNTS_PER_PAGE) {
            let others = reports.iter().filter(|(_, other)| other.pending.contains(&account));
            let agreed = others.map(|(id, _)| id).chain([custodian]).cloned().collect();
            let mut done = is_done(&account)?;
            while !done && agree_to_close(&cx.current_policy(), &agreed) {
                // A hold may have been decided while the home was down.
                shard.await_holds().await;
                // Time 0 leaves the entry time unchanged.
                let now = cx.clock.undisputed().unwrap_or(0);
                shard.propose_at(now, Command::CloseAccount(account)).await?;
                done = is_done(&account)?;
            }
            let own = reports.entry(custodian.clone()).or_default();
            own.count += 1;
            match done {
                true => reports.values_mut().for_each(|each| _ = each.pending.remove(&account)),
                false => _ = own.pending.insert(account),
            }
        }
    }
    Ok(())
}
