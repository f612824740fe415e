//! Sends one step of a move or a repair to several custodians.

use crate::context::Context;
use crate::error::{OperationError, Result, not_done};
use crate::shard::{Shard, sleep_ms};
use quorate_core::types::{CustodianId, KeyId};
use quorate_home::moves::pace::batch_ms;
use quorate_home::moves::state;
use quorate_platform::join_few;
use quorate_protocol::api::moves::KEYS_PER_SECOND_DEFAULT;
use quorate_protocol::peer::ReshareRequest;
use quorate_protocol::request::Request;
use quorate_protocol::reshare::{Batch, KeyRefusal, MoveRefusal};
use std::collections::BTreeMap;

/// Timeout for dealing and for checking.
pub const STEP_MS_MAX: u64 = 15_000;

pub(super) type KeyRefusals = BTreeMap<CustodianId, BTreeMap<KeyId, KeyRefusal>>;

/// Why a batch did not move.
pub enum BatchError {
    Keys(KeyRefusals),
    Other(OperationError),
}

impl From<OperationError> for BatchError {
    fn from(e: OperationError) -> Self {
        Self::Other(e)
    }
}

/// Describes a custodian's refusal, or with `None` a reply that failed verification.
pub fn refusal(id: &CustodianId, why: Option<MoveRefusal>) -> BatchError {
    BatchError::Other(not_done(match why {
        Some(why) => format!("{id} refuses: {why}"),
        None => format!("{id} sent an invalid reply"),
    }))
}

/// Waits for the time of one request about `keys`, in a step that goes to this many `custodians`.
pub async fn await_turn(cx: &Context, shard: &Shard, keys: usize, custodians: usize) -> Result<()> {
    let rate = shard.view(state::latest)?.map(|job| job.start.keys_per_second);
    let ms = batch_ms(keys, cx.shard_count(), rate.unwrap_or(KEYS_PER_SECOND_DEFAULT));
    let notes = &cx.move_notes[shard.number as usize];
    let wait_ms = notes.lock().requests.reserve(cx.clock.mono(), ms, custodians);
    if wait_ms > 0 {
        sleep_ms(wait_ms).await;
    }
    Ok(())
}

/// Asks several custodians, each in its turn. Fails if any of them refuses single keys of `batch`.
pub async fn ask_each<R: Request<ReshareRequest>>(
    cx: &Context,
    shard: &Shard,
    ids: &[CustodianId],
    batch: &Batch,
    wait_ms: u64,
    request: &(dyn Fn(&CustodianId) -> R + Sync),
) -> Result<Vec<(CustodianId, Result<Result<R::Reply, MoveRefusal>>)>, BatchError> {
    let mut asked = Vec::new();
    for id in ids {
        asked.push(async move {
            await_turn(cx, shard, batch.keys.len(), ids.len()).await?;
            cx.ask_reshare(id, request(id), wait_ms).await
        });
    }
    let replies = join_few(asked).await;
    let (replies, mut refusals) =
        (Vec::from_iter(ids.iter().cloned().zip(replies)), KeyRefusals::new());
    for (id, reply) in &replies {
        if let Ok(Err(MoveRefusal::Keys(keys))) = reply
            && batch.keys.iter().any(|key| keys.contains_key(&key.key_id))
        {
            refusals.insert(id.clone(), keys.clone());
        }
    }
    if refusals.is_empty() { Ok(replies) } else { Err(BatchError::Keys(refusals)) }
}
