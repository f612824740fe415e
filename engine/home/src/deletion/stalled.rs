//! Finds the epochs in which a deletion is unfinished, for a statement `rekey`.

use super::read::answer;
use super::rows::EraseQueue;
use crate::command::RetiredKeyId;
use crate::limits::EXTRA_EPOCHS_MAX;
use crate::moves::state;
use crate::read;
use crate::rows::{KvResult, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, EpochNo, KeyId};
use quorate_protocol::erasure::{EraseOutcome, KeptReason};
use std::collections::BTreeSet;
use std::ops::Range;

/// Keys that are read from the queue of each custodian.
const KEPT_READ_MAX: usize = 512;

/// Returns the newest of `epochs` that wait for a new key, or whose old key a custodian keeps.
pub(super) fn stalled_epochs(
    kv: &dyn KvRead,
    chat: &ChatId,
    epochs: Range<EpochNo>,
) -> KvResult<BTreeSet<EpochNo>> {
    let waiting = table::CHAT_REKEY.between((chat, epochs.start), (chat, epochs.end)).reverse();
    let waiting = waiting.keys(kv, EXTRA_EPOCHS_MAX)?;
    let mut found = BTreeSet::from_iter(waiting.into_iter().map(|(_, epoch)| epoch));
    let mut custodians = BTreeSet::new();
    for policy in state::recent_policies(kv)? {
        custodians.extend(state::custodians(kv, &policy)?);
    }
    for custodian in &custodians {
        let [from, to] = [epochs.start, epochs.end].map(|epoch| {
            (custodian, EraseQueue::Kept, RetiredKeyId::of_content(*chat, epoch, 0, KeyId([0; 16])))
        });
        for (.., id) in table::ERASE_QUEUE.between(from, to).reverse().keys(kv, KEPT_READ_MAX)? {
            if let Some(EraseOutcome::Kept(why)) = answer(kv, &id.key_id, custodian)?
                && (why.is_refusal() || why == KeptReason::Cancelled)
            {
                found.extend(id.epoch.content());
            }
        }
    }
    let mut live = BTreeSet::new();
    while live.len() < EXTRA_EPOCHS_MAX
        && let Some(epoch) = found.pop_last()
    {
        live.extend(read::current_key(kv, chat, epoch)?.map(|_| epoch));
    }
    Ok(live)
}
