//! Reads the deletion statements that custodians must get, and the keys that each one destroys.

use super::pending::pending_deletion;
use super::read::{deletion, rekey, replaced_epochs};
use super::rows::{ALL_REMOVED, DeletionId, DeletionRow};
use crate::read;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_authz::envelope::Envelope;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{EpochNo, KeyEpoch, PROFILE_EPOCH};
use quorate_protocol::backup::{DELETIONS_PER_PAGE, DUE_KEYS_MAX, HandedStatement};

/// Retired keys of one epoch that are named. Earlier deletions have named the older ones.
const RETIRED_MAX: usize = 2;

/// Returns the next statements that the shard has carried out lately, and advances `cursor`.
pub fn recent_deletions(kv: &dyn KvRead, cursor: &mut Vec<u8>) -> KvResult<Vec<Envelope>> {
    let recent = table::RECENT_DELETION.all().after_stored(cursor);
    let mut statements = Vec::new();
    for key @ (_, chat, account, hash) in recent.keys(kv, DELETIONS_PER_PAGE)? {
        statements.extend(table::DELETION.get(kv, (chat, account, hash))?.map(|row| row.statement));
        *cursor = table::RECENT_DELETION.key(key);
    }
    Ok(statements)
}

/// Returns the cursor before the last page of [`recent_deletions`].
pub fn before_newest_deletions(kv: &dyn KvRead) -> KvResult<Vec<u8>> {
    let newest = table::RECENT_DELETION.all().reverse().raw(kv, DELETIONS_PER_PAGE + 1)?;
    Ok(newest.into_iter().nth(DELETIONS_PER_PAGE).map(|(key, _)| key).unwrap_or_default())
}

/// Returns the stored key of the last row in each table whose statements custodians must get.
pub fn last_rows(kv: &dyn KvRead) -> KvResult<Vec<Vec<u8>>> {
    let recent = table::RECENT_DELETION.all().reverse().raw(kv, 1)?;
    let announced = table::ANNOUNCED.all().reverse().raw(kv, 1)?;
    Ok(recent.into_iter().chain(announced).map(|(key, _)| key).collect())
}

/// Adds the keys that open what a statement deletes. A cancellation has none.
pub fn with_keys(kv: &dyn KvRead, statement: &Envelope) -> KvResult<HandedStatement> {
    let mut handed = HandedStatement { statement: statement.clone(), keys: Vec::new() };
    let Ok(mandate) = Mandate::read(statement) else { return Ok(handed) };
    let chat = &mandate.deletion().chat;
    let id = DeletionId { account: mandate.deletion().account, hash: mandate.id() };
    let Some(row) = deletion(kv, chat, &id)? else { return Ok(handed) };
    for (epoch, removals) in affected_epochs(kv, &mandate, row)? {
        if rekey(kv, chat, epoch)?.covers < removals {
            handed.keys.extend(read::current_key(kv, chat, epoch)?);
        }
        let epoch = KeyEpoch::Content(epoch);
        let retired = table::RETIRED.between((chat, epoch), (chat, epoch, removals)).reverse();
        handed.keys.extend(retired.keys(kv, RETIRED_MAX)?.into_iter().map(|id| id.key_id));
    }
    handed.keys.truncate(DUE_KEYS_MAX);
    Ok(handed)
}

/// Returns a deletion's newest epochs, each with the removals that its key must cover.
fn affected_epochs(
    kv: &dyn KvRead,
    mandate: &Mandate,
    row: DeletionRow,
) -> KvResult<Vec<(EpochNo, u64)>> {
    let (d, hash) = (mandate.deletion(), mandate.id());
    let (mut epochs, ends_before) = match pending_deletion(kv, &d.chat, hash)? {
        None => (row.epochs, row.ends_before),
        Some((_, pending)) if pending.cancellation.is_some() => (Vec::new(), 0),
        // The content of a pending deletion is still under all keys of its epochs.
        Some(_) if !d.what.ends_epochs() => {
            (Vec::from_iter(replaced_epochs(d).map(|(epoch, _)| (epoch, ALL_REMOVED))), 0)
        }
        Some(_) => {
            let last = match d.what {
                DeletionScope::Chat => read::chat(kv, &d.chat)?.and_then(|c| Some(c.last?.0)),
                _ => d.epochs.last().map(|(epoch, _)| *epoch),
            };
            let profile = d.covers(PROFILE_EPOCH).then_some((PROFILE_EPOCH, ALL_REMOVED));
            (Vec::from_iter(profile), last.map_or(0, |last| last + 1))
        }
    };
    for ended in (0..ends_before).rev().take(DUE_KEYS_MAX) {
        if epochs.iter().all(|(kept, _)| *kept != ended) {
            epochs.push((ended, ALL_REMOVED));
        }
    }
    epochs.sort_by_key(|(epoch, _)| std::cmp::Reverse(*epoch));
    epochs.truncate(DUE_KEYS_MAX);
    Ok(epochs)
}
