//! Remembers the retirements of old shares that a legal hold delays.
//!
//! A home asks again, unless it was restored from before the move. So the custodian repeats the
//! verified command itself.

use crate::command::{Move, MoveStep};
use crate::state::erasure::blocked;
use crate::state::erasure::pending::{Cancellation, cancellation_key};
use crate::state::rows::{self, HELD_BATCH, HELD_RETIREMENT};
use quorate_authz::officers::ErasureScope;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, KeyId, WallMs};
use quorate_protocol::reshare::{Batch, KeyRefusal};
use std::collections::{BTreeMap, BTreeSet};

/// Forgets a batch, and returns the chats that it waited for.
pub(crate) fn take_held(kv: &mut dyn Kv, batch: &Batch) -> Result<BTreeSet<ChatId>, KvError> {
    let (hash, mut chats) = (batch.hash(), BTreeSet::new());
    let command_key = rows::keyed(HELD_RETIREMENT, &[&hash]);
    if kv.get(&command_key)?.is_none() {
        return Ok(chats);
    }
    for key in &batch.keys {
        let index_key = rows::keyed(HELD_BATCH, &[&key.chat.0, &hash]);
        if kv.get(&index_key)?.is_some() {
            kv.delete(&index_key)?;
            chats.insert(key.chat);
        }
    }
    kv.delete(&command_key).map(|()| chats)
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
        kv.put(&rows::keyed(HELD_BATCH, &[&chat.0, &hash]), &[])?;
    }
    rows::put(kv, &rows::keyed(HELD_RETIREMENT, &[&hash]), &(entry, command))
}

/// Returns a retirement to repeat, because the hold of one of its chats has ended.
pub fn due_retirement(kv: &dyn KvRead, now_ms: WallMs) -> Result<Option<Move>, KvError> {
    let mut from = vec![HELD_BATCH];
    while let Some((key, _)) = kv.scan(&from, &[HELD_BATCH + 1], 1, false)?.pop() {
        let chat = ChatId(*key[1..].first_chunk().ok_or_else(|| rows::malformed(&key))?);
        let hash: [u8; 32] = rows::suffix(&key, 1 + chat.0.len())?;
        if blocked(kv, &chat, now_ms)?.is_none()
            && let Some((entry, command)) = rows::get(kv, &rows::keyed(HELD_RETIREMENT, &[&hash]))?
        {
            return keep_cancelled(kv, entry, command).map(Some);
        }
        from = rows::keyed(HELD_BATCH, &[&chat.0, &[0xff; 33]]);
    }
    Ok(None)
}

/// Makes `command` keep the shares whose erasures the officers have cancelled since `entry`.
fn keep_cancelled(kv: &dyn KvRead, entry: u64, mut command: Move) -> Result<Move, KvError> {
    let MoveStep::Retire { keep, .. } = &mut command.step else { return Ok(command) };
    for key in &command.batch.keys {
        for scope in [ErasureScope::Home(command.batch.home.clone()), ErasureScope::Chat(key.chat)]
        {
            let latest: Option<Cancellation> = rows::get(kv, &cancellation_key(&scope))?;
            keep.extend(latest.is_some_and(|row| entry < row.entry).then_some(key.key_id));
        }
    }
    Ok(command)
}
