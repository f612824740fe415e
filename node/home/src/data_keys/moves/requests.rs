//! Sends one step of a move or a repair to several custodians.

use crate::context::Context;
use crate::error::{OperationError, Result, not_done};
use quorate_core::types::{CustodianId, KeyId};
use quorate_net::join::join_few;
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

/// Asks several custodians at once. Fails if any of them refuses single keys of `batch`.
pub async fn ask_each<R: Request<ReshareRequest>>(
    cx: &Context,
    ids: &[CustodianId],
    batch: &Batch,
    wait_ms: u64,
    request: &(dyn Fn(&CustodianId) -> R + Sync),
) -> Result<Vec<(CustodianId, Result<Result<R::Reply, MoveRefusal>>)>, BatchError> {
    let asked = Vec::from_iter(ids.iter().map(|id| cx.ask_reshare(id, request(id), wait_ms)));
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
