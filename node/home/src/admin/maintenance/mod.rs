//! The workers that every node of a home runs. `leader` starts those of a shard's leader.

pub mod clocks;
mod closures;
mod feeds;
pub mod journal;
pub(super) mod leader;
mod outbox;
pub mod proofs;
mod register;
mod statements;

use crate::context::Context;
use crate::objects::repair;
use crate::operations::leader::Parts;
use quorate_core::types::CustodianId;
use quorate_home::rows::table;
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Delay from a change to the update of the gauges.
const GAUGES_MS: u64 = 250;
/// Delay from a step of a move to the update of the policies in force.
const POLICY_MS: u64 = 20;
/// Pause between two looks at the trusted custodians.
const TRUSTED_MS: u64 = 1_000;

pub fn start(parts: &Parts, workers: &Workers) {
    let cx = &parts.cx;
    let changes = |tables, delay_ms| {
        cx.shards.iter().flat_map(move |shard| shard.group.signals().tables(tables, delay_ms))
    };
    let leased = cx.leases.inserted.wakeup(GAUGES_MS);
    workers.add("expire-leases").woken_by([leased]).spawn_fn(cx, |cx| async move {
        Ok(cx.leases.sweep().map_or(Next::Idle, Next::within_ms))
    });
    let counts = &[table::META.id, table::MOVE.id, table::KEY_COUNT.id, table::RETIRE_REQUEST.id];
    let worker = workers.add("read-policy").woken_by([cx.custodian_news.wakeup(0)]);
    let worker = worker.woken_by(changes(&[table::MOVE.id, table::POLICY.id], POLICY_MS));
    worker.woken_by(changes(counts, GAUGES_MS)).spawn_fn(cx, |cx| async move {
        cx.update_active_policy()?;
        Ok(Next::Idle)
    });
    clocks::start(cx, workers);
    let of_feeds = cx.clone();
    let feeds = PerCustodian::new(cx, workers, move |id, scope| feeds::start(&of_feeds, id, scope));
    workers.add("start-feeds").spawn(TrustWatch(feeds));
    for shard in &cx.shards {
        let workers = workers.scope(&format!("shard-{}", shard.number));
        leader::start(parts, shard, &workers);
        repair::start(&parts.objects, shard, &workers);
        crate::objects::bucket_check::start(&parts.objects, shard, &workers);
    }
}

/// Keeps a scope of workers running for each trusted custodian.
struct PerCustodian {
    cx: Arc<Context>,
    workers: Workers,
    start: Box<dyn Fn(CustodianId, &Workers) + Send>,
    scopes: BTreeMap<CustodianId, Workers>,
}

impl PerCustodian {
    fn new(
        cx: &Arc<Context>,
        workers: &Workers,
        start: impl Fn(CustodianId, &Workers) + Send + 'static,
    ) -> Self {
        let (cx, workers) = (cx.clone(), workers.clone());
        Self { cx, workers, start: Box::new(start), scopes: BTreeMap::new() }
    }

    /// Returns whether the set of custodians has changed.
    fn update(&mut self) -> bool {
        let trusted = self.cx.transport.custodians();
        let has_changed = !trusted.keys().eq(self.scopes.keys());
        for (_, scope) in self.scopes.extract_if(.., |id, _| !trusted.contains_key(id)) {
            scope.stop_token().cancel();
        }
        for id in trusted.into_keys() {
            self.scopes.entry(id).or_insert_with_key(|id| {
                let scope = self.workers.scope(id.as_str());
                (self.start)(id.clone(), &scope);
                scope
            });
        }
        has_changed
    }
}

impl Worker for PerCustodian {
    async fn work(&mut self, _: &Step) -> WorkResult {
        self.update();
        Ok(Next::Idle)
    }
}

/// Polls the trusted custodians on behalf of all workers of the node.
struct TrustWatch(PerCustodian);

impl Worker for TrustWatch {
    async fn work(&mut self, _: &Step) -> WorkResult {
        if self.0.update() {
            self.0.cx.custodian_news.raise();
        }
        Ok(Next::after_ms(TRUSTED_MS))
    }
}
