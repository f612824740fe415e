//! Finds other statements for a retired key whose own ones a custodian does not accept.
//!
//! A later deletion in the same epoch waits for that key too, so no signer may be able to block it.

use super::read::deletion;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::Mandate;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, KeyEpoch};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Retried deletions of a chat that are searched.
const RETRIES_READ_MAX: usize = 256;
/// Each statement may cost a request.
const STATEMENTS_MAX: usize = 16;

/// Returns statements that cover one of `epochs`, the newest first.
///
/// They are retried deletions, and the causes of each epoch's latest `keys_max` retired keys.
pub fn later_statements(
    kv: &dyn KvRead,
    chat: &ChatId,
    epochs: &BTreeSet<KeyEpoch>,
    keys_max: usize,
) -> KvResult<Vec<Mandate>> {
    let mut found = table::RETRIED_DELETION.under(chat).values(kv, RETRIES_READ_MAX)?;
    let mut causes = BTreeSet::new();
    for epoch in epochs {
        for row in table::RETIRED.under((chat, epoch)).reverse().values(kv, keys_max)? {
            causes.extend(row.causes);
        }
    }
    for id in causes.iter().take(RETRIES_READ_MAX) {
        found.extend(deletion(kv, chat, id)?.map(|row| row.statement));
    }
    let mut mandates = Vec::from_iter(found.iter().filter_map(|s| Mandate::read(s).ok()));
    mandates.retain(|mandate| epochs.iter().any(|epoch| mandate.deletion().covers_key(*epoch)));
    mandates.sort_by_key(|mandate| Reverse(mandate.deletion().at_ms));
    mandates.truncate(STATEMENTS_MAX);
    Ok(mandates)
}
