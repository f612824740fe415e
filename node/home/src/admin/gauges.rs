//! Turns what the status knows into gauges, for each scrape.

use super::maintenance::proofs;
use super::status::own_problem;
use crate::context::Context;
use crate::context::custodians::custodian_node;
use crate::error::{Result, not_done};
use crate::forward::Home;
use metrics::gauge;
use quorate_core::types::CustodianId;
use quorate_deployment::pki::Descriptor;
use quorate_home::deletion::holds;
use quorate_home::deletion::read::retired_ids;
use quorate_home::deletion::rows::EraseQueue;
use quorate_protocol::api::Condition;
use quorate_protocol::limits::HOLDS_MAX;

/// Keys that one scrape counts in one queue.
const COUNTED_KEYS_MAX: usize = 1_000;

impl Home {
    /// Sets the gauges of the present state, for [`quorate_net::metrics::render_gauges`].
    pub fn set_gauges(&self) -> Result<()> {
        let cx = &self.parts.cx;
        let active = cx.active_policy();
        let tolerance = cx.fault_tolerance().lowest;
        gauge!("quorate_home_fault_tolerance").set(tolerance.map_or(-1.0, |n| n as f64));
        gauge!("quorate_home_fault_tolerance_wanted").set(active.margins.write_margin);
        let state = own_problem(cx).map_or(Condition::Ok, |(state, _)| state);
        gauge!("quorate_home_state", "state" => state.to_string()).set(1);
        gauge!("quorate_home_replaced").set(u8::from(state == Condition::Replaced));
        gauge!("quorate_home_leases_max").set(cx.config.leases.total_max() as f64);
        gauge!("quorate_home_memory_locked").set(u8::from(cx.leases.is_locked()));
        gauge!("quorate_home_backup_age_seconds")
            .set(cx.backup_age_ms().map_or(-1.0, |ms| ms as f64 / 1e3));
        for (id, descriptor) in cx.transport.custodians() {
            set_custodian_gauges(cx, &id, &descriptor)?;
        }
        let mut errors = Vec::new();
        let totals = cx.totals(&mut errors);
        if let Some(error) = errors.pop() {
            return Err(not_done(error));
        }
        gauge!("quorate_home_epochs_under_replicated").set(totals.under_replicated as f64);
        gauge!("quorate_home_outbox").set(totals.outbox as f64);
        gauge!("quorate_home_shares_lost").set(totals.lost as f64);
        let held = cx.shards.iter().map(|shard| shard.view(|kv| holds::count(kv, HOLDS_MAX)));
        gauge!("quorate_home_legal_holds").set(held.sum::<Result<usize>>()? as f64);
        super::moves::set_gauges(cx);
        proofs::set_gauges(cx)
    }
}

fn set_custodian_gauges(cx: &Context, id: &CustodianId, descriptor: &Descriptor) -> Result<()> {
    let mut labels =
        vec![("custodian", id.to_string()), ("entity", descriptor.legal_entity.clone())];
    let set = |name: &'static str, value: f64| gauge!(name, &labels).set(value);
    let (condition, seen) = (cx.condition(id), cx.custodians.state(id).clone());
    let nodes = || descriptor.endpoints.keys();
    let nodes_up = nodes().filter(|node| seen.up.get(node) == Some(&true)).count();
    let is_in_policy = cx.active_policy().policy.custodians().contains(id);
    set("quorate_home_custodian_available", condition.releases_shares().into());
    set("quorate_home_custodian_in_policy", is_in_policy.into());
    set("quorate_home_custodian_nodes", nodes().len() as f64);
    set("quorate_home_custodian_nodes_up", nodes_up as f64);
    set("quorate_home_custodian_freezes", cx.leases.freezes(id).len() as f64);
    if let Some(level) = seen.feature_level {
        set("quorate_home_custodian_feature_level", level.into());
    }
    if let Some(ms) = seen.latency_ms.filter(|_| cx.custodians.answers(id)) {
        set("quorate_home_custodian_latency_seconds", ms / 1e3);
    }
    let ends = nodes().filter_map(|n| cx.transport.certificate_ends_ms(&custodian_node(id, *n)));
    if let Some(left_ms) = ends.min().map(|ms| ms.saturating_sub(cx.clock.wall())) {
        set("quorate_home_custodian_certificate_expires_seconds", left_ms as f64 / 1e3);
    }
    let mut pending = 0;
    for shard in &cx.shards {
        for queue in [EraseQueue::Unanswered, EraseQueue::Kept] {
            let queue = Some((queue, id));
            pending += shard.view(|kv| retired_ids(kv, queue, None, COUNTED_KEYS_MAX))?.len();
        }
    }
    set("quorate_home_erasures_pending", pending as f64);
    labels.extend(descriptor.contact.clone().map(|contact| ("contact", contact)));
    labels.push(("state", condition.to_string()));
    gauge!("quorate_home_custodian_state", &labels).set(1);
    Ok(())
}
