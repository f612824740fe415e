//! Applies to a shard the legal holds that custodians report in their feeds.

use crate::context::{Context, LedShard};
use crate::error::{Result, rejected};
use crate::shard::Shard;
use quorate_core::types::{ChatId, CustodianId};
use quorate_home::Command;
use quorate_home::command::{DeletionStep, Reply};
use quorate_home::deletion::holds::{self, Holders};
use quorate_net::workers::{Next, WorkResult};
use quorate_protocol::peer::Holds;
use std::collections::BTreeMap;

/// Returns the changes of a shard's holds, given the `report` of each trusted custodian.
pub(crate) fn changes(
    cx: &Context,
    shard: &Shard,
    mut report: impl FnMut(&CustodianId) -> Option<Holds>,
) -> Result<Vec<(ChatId, Holders)>> {
    let trusted = cx.transport.custodians().into_keys();
    let reports = BTreeMap::from_iter(trusted.map(|id| (id.clone(), report(&id))));
    shard.view(|kv| holds::changes(kv, &reports, |chat| cx.shard(chat).number == shard.number))
}

pub(super) async fn follow((cx, shard): LedShard) -> WorkResult {
    let latest = |id: &CustodianId| cx.custodians.state(id).holds.as_deref().cloned();
    // A node that was cut off has old lists.
    let is_current = |id: &CustodianId| cx.custodians.answers(id) && latest(id).is_some();
    let has_all_feeds = cx.transport.custodians().keys().all(is_current);
    for (chat, holders) in changes(&cx, &shard, latest)? {
        match shard.propose(Command::Deletion(DeletionStep::Hold(chat, holders))).await?.1 {
            Reply::Done => {}
            other => return Err(rejected("legal hold", other).into()),
        }
    }
    if has_all_feeds {
        shard.set_knows_holds(true);
    }
    Ok(Next::Idle)
}
