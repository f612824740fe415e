//! Reaches the shards' leaders from the node that serves a backup or restore.

use crate::OPERATION_MS_MAX;
use crate::error::{Result, not_done};
use crate::forward::{Home, internal_caller};
use crate::operations::admin::{ShardAction, ShardCommand};
use crate::shard::sleep_ms;
use futures::future::try_join_all;
use quorate_core::types::codec;
use quorate_home::command::{BackupStep, COMMAND_VERSION};
use quorate_protocol::binary::Binary;

const POLL_MS: u64 = 2;

/// Runs `action`, and waits until this node has applied the log index that it returns.
async fn run(home: &Home, shard: u32, action: ShardAction) -> Result<u64> {
    let index = Box::pin(home.run(internal_caller(), ShardCommand { shard, action })).await?.index;
    let (cx, began) = (&home.parts.cx, home.parts.cx.clock.mono());
    while cx.shards[shard as usize].group.applied() < index {
        if cx.clock.mono() - began > OPERATION_MS_MAX {
            return Err(not_done(format!("this node is behind the leader of shard {shard}")));
        }
        sleep_ms(POLL_MS).await;
    }
    Ok(index)
}

pub async fn commit(home: &Home, shard: u32, step: &BackupStep) -> Result<()> {
    let step = Binary(codec::encode(COMMAND_VERSION, step));
    run(home, shard, ShardAction::Commit(step)).await.map(drop)
}

pub async fn commit_everywhere(home: &Home, step: &BackupStep) -> Result<()> {
    try_join_all((0..home.parts.cx.shard_count()).map(|shard| commit(home, shard, step)))
        .await
        .map(drop)
}

pub async fn catch_up_with(home: &Home, shard: u32) -> Result<()> {
    run(home, shard, ShardAction::ReadIndex { hold_ms: None }).await.map(drop)
}

/// Brings this node up to date, and returns each shard's index. New writes wait for `hold_ms`.
pub async fn catch_up(home: &Home, hold_ms: u64) -> Result<Vec<u64>> {
    let ask = |shard| run(home, shard, ShardAction::ReadIndex { hold_ms: Some(hold_ms) });
    try_join_all((0..home.parts.cx.shard_count()).map(ask)).await
}
