//! Retires the epochs that a deletion names and that a restored shard does not have.

use super::{erasure, id_of};
use crate::apply::context::Context;
use crate::deletion::rows::{ALL_REMOVED, DeletionRow};
use crate::read;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::Mandate;
use quorate_core::types::{ChatId, EpochNo};
use std::collections::BTreeSet;

/// Retires the orphans of a deletion's epochs that the backup lacks, and returns these epochs.
///
/// They get no new key, so nothing else would retire their orphans.
pub(crate) fn retire_lost_epochs(
    cx: &mut Context<'_>,
    mandate: &Mandate,
) -> KvResult<BTreeSet<EpochNo>> {
    let (d, mut lost) = (mandate.deletion(), BTreeSet::new());
    for (epoch, _) in erasure::orphans(cx, &d.chat, None)? {
        if d.covers(epoch) && !has_key(cx, &d.chat, epoch)? && lost.insert(epoch) {
            erasure::retire_orphans(cx, &d.chat, Some(epoch), &[id_of(mandate)])?;
        }
    }
    Ok(lost)
}

/// Whether the backup has a key with which the epoch's content was written.
pub(crate) fn has_key(cx: &Context<'_>, chat: &ChatId, epoch: EpochNo) -> KvResult<bool> {
    Ok(read::epoch(cx.kv, chat, epoch)?.is_some_and(|row| row.opened_ms.is_some() && !row.ended))
}

/// Makes a deletion report the orphans of `epochs`, and keeps its statement for their destruction.
pub(crate) fn add_lost_epochs(
    cx: &mut Context<'_>,
    mandate: &Mandate,
    epochs: &BTreeSet<EpochNo>,
) -> KvResult<()> {
    if epochs.is_empty() {
        return Ok(());
    }
    let key = id_of(mandate).key(&mandate.deletion().chat);
    let mut row = table::DELETION.get(cx.kv, key)?.unwrap_or_else(|| DeletionRow {
        statement: mandate.envelope().clone(),
        at_ms: cx.now,
        epochs: Vec::new(),
        ends_before: 0,
        kept_by_others: false,
    });
    row.epochs.retain(|(epoch, _)| !epochs.contains(epoch));
    row.epochs.extend(epochs.iter().map(|epoch| (*epoch, ALL_REMOVED)));
    table::DELETION.put(cx.kv, key, &row)
}
