//! Remembers the retirements of old shares that a legal hold delays.
//!
//! A home asks again, unless it was restored from before the move. So the custodian repeats the
//! verified command itself.

use crate::command::{Move, MoveStep};
use crate::state::erasure::blocked;
use crate::state::tables;
use quorate_authz::officers::ErasureScope;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, KeyId, WallMs};
use quorate_protocol::reshare::{Batch, KeyRefusal};
use std::collections::{BTreeMap, BTreeSet};

/// Forgets a batch, and returns the chats that it waited for.
pub(crate) fn take_held(kv: &mut dyn Kv, batch: &Batch) -> Result<BTreeSet<ChatId>, KvError> {
    let (hash, mut chats) = (batch.hash(), BTreeSet::new());
    if !tables::HELD_RETIREMENT.contains(kv, hash)? {
        return Ok(chats);
    }
    for key in &batch.keys {
        if tables::HELD_BATCH.contains(kv, (key.chat, hash))? {
            tables::HELD_BATCH.delete(kv, (key.chat, hash))?;
            chats.insert(key.chat);
        }
    }
    tables::HELD_RETIREMENT.delete(kv, hash).map(|()| chats)
}

/// Remembers `command` if a hold `kept` shares. A freeze only prolongs the wait of `waited`.
pub(crate) fn remember_held(
    kv: &mut dyn Kv,
    (entry, command): (u64, &Move),
    kept: &BTreeMap<KeyId, KeyRefusal>,
    waited: &BTreeSet<ChatId>,
) -> Result<(), KvError> {
    let waiting = command.batch.keys.iter().filter(|key| match kept.get(&key.key_id) {
        Some(KeyRefusal::Frozen) => waited.contains(&key.chat),
        why => why == Some(&KeyRefusal::Held),
    });
    let chats = BTreeSet::from_iter(waiting.map(|key| key.chat));
    if chats.is_empty() {
        return Ok(());
    }
    let hash = command.batch.hash();
    for chat in chats {
        tables::HELD_BATCH.insert(kv, (chat, hash))?;
    }
    tables::HELD_RETIREMENT.put(kv, hash, &(entry, command.clone()))
}

/// Returns a retirement to repeat, because the hold of one of its chats has ended.
pub fn due_retirement(kv: &dyn KvRead, now_ms: WallMs) -> Result<Option<Move>, KvError> {
    let mut after = None;
    while let Some(((chat, hash), _)) = tables::HELD_BATCH.all().resume(after).first(kv)? {
        if blocked(kv, &chat, now_ms)?.is_none()
            && let Some((entry, command)) = tables::HELD_RETIREMENT.get(kv, hash)?
        {
            return keep_cancelled(kv, entry, command).map(Some);
        }
        // The chat's other batches wait for the same hold.
        after = Some((chat, [u8::MAX; 32]));
    }
    Ok(None)
}

/// Makes `command` keep the shares whose erasures the officers have cancelled since `entry`.
fn keep_cancelled(kv: &dyn KvRead, entry: u64, mut command: Move) -> Result<Move, KvError> {
    let MoveStep::Retire { keep, .. } = &mut command.step else { return Ok(command) };
    for key in &command.batch.keys {
        for scope in [ErasureScope::Home(command.batch.home.clone()), ErasureScope::Chat(key.chat)]
        {
            let latest = tables::CANCELLATION.get(kv, scope)?;
            keep.extend(latest.is_some_and(|row| entry < row.entry).then_some(key.key_id));
        }
    }
    Ok(command)
}
