//! Retires the epochs that a deletion names and that a restored shard does not have.

use super::{erasure, id_of, rekey};
use crate::apply::context::Context;
use crate::deletion::rows::{ALL_REMOVED, DeletionRow, RetiredRow};
use crate::read;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_core::types::{ChatId, EpochNo, KeyEpoch};
use quorate_protocol::backup::RECENT_KEYS_MAX;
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
    lost.append(&mut join_retirements(cx, mandate)?);
    Ok(lost)
}

/// Returns those of a deletion's epochs whose keys are all retired already.
///
/// Its proof needs these keys, too. The deletion becomes a cause of the orphans among them.
fn join_retirements(cx: &mut Context<'_>, mandate: &Mandate) -> KvResult<BTreeSet<EpochNo>> {
    let (d, mut lost) = (mandate.deletion(), BTreeSet::new());
    let mut first = d.what.ends_epochs().then_some(0);
    for &(epoch, _) in &d.epochs {
        if first.is_none() && !has_key(cx, &d.chat, epoch)? {
            first = Some(epoch);
        }
    }
    let Some(first) = first else { return Ok(lost) };
    let [from, until] = [first, EpochNo::MAX].map(|epoch| (d.chat, KeyEpoch::Content(epoch)));
    let newest = table::RETIRED.between(from, until).reverse();
    for (id, mut row) in newest.rows(cx.kv, RECENT_KEYS_MAX)? {
        if let Some(epoch) = id.epoch.content()
            && (row.is_orphan || !d.what.ends_epochs())
            && d.covers(epoch)
            && !has_key(cx, &d.chat, epoch)?
        {
            lost.insert(epoch);
            if row.is_orphan {
                // Custodians may refuse the earlier statement, for example after a revocation.
                rekey::add_cause(&mut row.causes, id_of(mandate));
            }
            table::RETIRED.put(cx.kv, id, &RetiredRow { needed_ms: cx.now, ..row })?;
        }
    }
    Ok(lost)
}

/// Retires the orphans that were found only after their chat was cleared or deleted.
pub(crate) fn retire_late_orphans(cx: &mut Context<'_>, chat: &ChatId) -> KvResult<()> {
    if read::cleared(cx.kv, chat)?.is_none() {
        return Ok(());
    }
    let last = match table::ENDED_BY.under(chat).reverse().first(cx.kv)? {
        Some((_, id)) => table::DELETION.get(cx.kv, id.key(chat))?,
        None => None,
    };
    let last = last.and_then(|row| Mandate::read(&row.statement).ok());
    let ends_chat = |mandate: &Mandate| mandate.deletion().what == DeletionScope::Chat;
    if let Some(mandate) = &last {
        let lost = retire_lost_epochs(cx, mandate)?;
        add_lost_epochs(cx, mandate, &lost)?;
    }
    if cx.chat(chat)?.is_some() {
        return Ok(());
    }
    // A chat that ended with its accounts has no statement.
    let cause = last.filter(ends_chat).map(|mandate| id_of(&mandate));
    erasure::retire_orphans(cx, chat, None, cause.as_slice())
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
        covers_annotations: false,
    });
    row.epochs.retain(|(epoch, _)| !epochs.contains(epoch));
    row.epochs.extend(epochs.iter().map(|epoch| (*epoch, ALL_REMOVED)));
    table::DELETION.put(cx.kv, key, &row)
}
