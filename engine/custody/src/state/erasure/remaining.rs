//! Lists the keys that remain after an erasure, and keeps older ones from arriving later.

use super::made_ms;
use crate::state::{epochs, tables};
use quorate_authz::orders::StoredEpoch;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, CustodianId, EpochNo, HomeId, KeyEpoch, KeyId, WallMs};
use quorate_log::HexBytes;
use quorate_protocol::erasure::{ChatAttestation, EraseOutcome, REMAINING_KEYS_MAX, RemainingKeys};
use std::collections::BTreeMap;

/// Keys of one epoch that are searched, including destroyed ones: several for each of its records.
const EPOCH_KEYS_MAX: usize = 16_384;
/// Keys of a chat that are searched: a few, and then as many as a home's report has.
const CHAT_KEYS_MAX: [usize; 2] = [16, 1_024];
/// Keys with a share whose age is looked up.
const DATED_KEYS_MAX: usize = 1_024;

fn is_held(kv: &dyn KvRead, id: &KeyId) -> Result<bool, KvError> {
    tables::SHARE.contains(kv, id)
}

/// Completes the attestations among the answers about one chat, from the epoch `from` on.
///
/// Returns the epoch at which the next call must continue, if this one has read too many keys.
pub fn add_remaining_keys(
    kv: &dyn KvRead,
    (home, chat): (&HomeId, &ChatId),
    outcomes: &mut [EraseOutcome],
    from: Option<KeyEpoch>,
) -> Result<Option<KeyEpoch>, KvError> {
    let mut by_epoch = BTreeMap::<_, Vec<_>>::new();
    for outcome in outcomes {
        if let EraseOutcome::Destroyed(attestation) = outcome
            && Some(attestation.epoch) >= from
        {
            by_epoch.entry(attestation.epoch).or_default().push(attestation);
        }
    }
    let (of_chat, mut keys_read) = (remaining_of_chat(kv, (home, chat))?, 0);
    for (epoch, attestations) in by_epoch {
        if keys_read >= EPOCH_KEYS_MAX {
            return Ok(Some(epoch));
        }
        let all = epochs::scan(kv, (home, chat), epoch..=epoch, EPOCH_KEYS_MAX, false)?;
        keys_read += all.len();
        let (of_epoch, has_more) = held_keys(kv, &all)?;
        let remaining = RemainingKeys { of_epoch, has_more, ..of_chat.clone() };
        attestations.into_iter().for_each(|attestation| attestation.remaining = remaining.clone());
    }
    Ok(None)
}

/// Describes the keys that are left of a chat. The leader signs the result.
///
/// `kv` must have every share that had arrived at `time_ms`.
pub fn chat_attestation(
    kv: &dyn KvRead,
    custodian: CustodianId,
    (home, chat): (&HomeId, &ChatId),
    time_ms: WallMs,
) -> Result<ChatAttestation, KvError> {
    let RemainingKeys { first_epochs, oldest_ms, .. } = remaining_of_chat(kv, (home, chat))?;
    let (home, chat, signature) = (home.clone(), *chat, HexBytes([0; 64]));
    Ok(ChatAttestation { custodian, home, chat, time_ms, first_epochs, oldest_ms, signature })
}

/// Fills in the fields that concern the whole chat.
///
/// The date in a key's id comes from the home's clock, which may have been ahead. Such a key would
/// look newer than a `clear` that it precedes, so no key counts as newer than its share's arrival.
fn remaining_of_chat(
    kv: &dyn KvRead,
    (home, chat): (&HomeId, &ChatId),
) -> Result<RemainingKeys, KvError> {
    let (held, mut times_ms) = (epochs::held(kv, (home, chat), DATED_KEYS_MAX + 1)?, Vec::new());
    for id in &held {
        // The index keeps the time from before a move, and the share's row does not.
        let stored_ms = match tables::SHARE.get(kv, id)? {
            Some(row) => tables::CHAT_EPOCH.get(kv, (chat, home, row.epoch, id))?,
            None => None,
        };
        times_ms.push(made_ms(*id, stored_ms.unwrap_or(WallMs::MAX)));
    }
    // With more keys than were dated, a proof must say that it rests on the home's word.
    let first_epochs =
        if held.len() > DATED_KEYS_MAX { None } else { first_epochs(kv, (home, chat))? };
    Ok(RemainingKeys { first_epochs, oldest_ms: times_ms.into_iter().min(), ..Default::default() })
}

fn held_keys(kv: &dyn KvRead, all: &[StoredEpoch]) -> Result<(Vec<KeyId>, bool), KvError> {
    let mut held = Vec::new();
    for stored in all {
        if is_held(kv, &stored.key)? {
            if held.len() == REMAINING_KEYS_MAX {
                return Ok((held, true));
            }
            held.push(stored.key);
        }
    }
    Ok((held, all.len() == EPOCH_KEYS_MAX))
}

fn first_epochs(
    kv: &dyn KvRead,
    (home, chat): (&HomeId, &ChatId),
) -> Result<Option<Vec<EpochNo>>, KvError> {
    for limit in CHAT_KEYS_MAX {
        let (all, mut found) =
            (epochs::scan(kv, (home, chat), epochs::content_from(0), limit, false)?, Vec::new());
        for stored in &all {
            if found.last().copied() != stored.epoch.content() && is_held(kv, &stored.key)? {
                found.extend(stored.epoch.content());
            }
            if found.len() == 2 {
                return Ok(Some(found));
            }
        }
        if all.len() < limit {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Returns the epoch in which a newer key replaces this one, if its purpose has successors.
fn replaced_in(epoch: KeyEpoch) -> Option<EpochNo> {
    match epoch {
        KeyEpoch::Content(epoch) => Some(epoch),
        // Admin keys do not replace each other: an older one may still be in use.
        KeyEpoch::Admin(_) => None,
    }
}

/// Records the erasure of a key that existed at `known_ms`, whatever date its id has.
pub(crate) fn record_erasure(
    kv: &mut dyn Kv,
    (home, chat, epoch): (&HomeId, &ChatId, KeyEpoch),
    id: &KeyId,
    known_ms: WallMs,
) -> Result<(), KvError> {
    let Some(epoch) = replaced_in(epoch) else { return Ok(()) };
    let before = tables::ERASED_EPOCH.get(kv, (chat, epoch, home))?.unwrap_or(0);
    tables::ERASED_EPOCH.put(kv, (chat, epoch, home), &before.max(id.made_ms().min(known_ms)))
}

/// Whether a key is older than one of its epoch that was erased here.
pub(crate) fn precedes_erasure(
    kv: &dyn KvRead,
    (home, chat, epoch): (&HomeId, &ChatId, KeyEpoch),
    id: &KeyId,
) -> Result<bool, KvError> {
    let Some(epoch) = replaced_in(epoch) else { return Ok(false) };
    let erased_ms = tables::ERASED_EPOCH.get(kv, (chat, epoch, home))?;
    Ok(erased_ms.is_some_and(|made_ms| id.made_ms() < made_ms))
}
