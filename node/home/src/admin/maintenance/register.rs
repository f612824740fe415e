//! Enters checkpoints and this node's program into the home's register.

use crate::context::LedShard;
use crate::forward::{Home, internal_caller};
use crate::operations::register::EnterEvent;
use quorate_home::command::RegisterStep;
use quorate_home::{Command, register};
use quorate_log::HexBytes;
use quorate_net::workers::{Next, WorkResult};
use quorate_protocol::api::register::HomeEvent;
use std::sync::Arc;

/// Adds a checkpoint if one is due. It runs on the leader of shard 0.
pub(super) async fn add_checkpoint((cx, shard): LedShard) -> WorkResult {
    let Some(now_ms) = crate::deletion::sweep_time(&cx) else {
        return Ok(Next::Idle);
    };
    let Some(since_ms) = shard.view(|kv| register::checkpoint_due_since(kv, now_ms))? else {
        return Ok(Next::Idle);
    };
    let mut shards = Vec::new();
    for other in &cx.shards {
        shards.push(other.view(|kv| register::ShardSummary::read(kv, since_ms))?);
    }
    if let Some(event) = shard.view(|kv| register::checkpoint(kv, &shards))? {
        shard.propose_at(now_ms, Command::Register(RegisterStep::Enter(event))).await?;
    }
    Ok(Next::Idle)
}

impl Home {
    /// Starts the worker that keeps this node's program in the register.
    pub fn record_program(self: &Arc<Self>) {
        let cx = &self.parts.cx;
        if !cx.config.is_drill {
            let leadership = cx.shards[0].group.signals().leadership.wakeup(0);
            cx.workers.add("record-program").woken_by([leadership]).spawn_fn(self, enter_program);
        }
    }
}

/// It never ends, because a restore replaces the register.
async fn enter_program(home: Arc<Home>) -> WorkResult {
    let (cx, shard) = (&home.parts.cx, &home.parts.cx.shards[0]);
    let binary = match quorate_net::program::known_hash() {
        Some(hash) => hash?,
        None => quorate_platform::spawn_blocking(quorate_net::program::running_hash).await??,
    };
    let (node, version) = (cx.config.node, quorate_core::version::full_version());
    let event = HomeEvent::Program { node, version, binary: HexBytes(binary) };
    let can_write =
        shard.group.leading().leader.is_some() && !cx.is_restoring() && cx.replaced().is_none();
    if can_write && shard.view(|kv| register::program(kv, node))?.as_ref() != Some(&event) {
        home.run(internal_caller(), EnterEvent(event)).await?;
    }
    Ok(Next::Idle)
}
