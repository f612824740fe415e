//! Lets a shard continue without the rows of damaged pages, as a restore does without lost parts.
//!
//! It runs on a stopped node, so it may pass over whole tables.

use crate::read;
use crate::rows::{ChatRow, KvResult, table};
use quorate_core::types::ChatId;
use quorate_core::types::kv::{Kv, KvError};
use quorate_core::types::table::TableId;
use std::collections::BTreeMap;
use std::ops::Range;

/// The tables that may lose rows.
pub const EXPENDABLE: &[TableId] = &[table::RECORD.id, table::IDEMPOTENCY.id];
/// Rows held in memory at a time. Each can have a mebibyte.
const STEP: usize = 64;

/// Counts the records that are missing in `gaps` as deleted, and returns each chat's number.
///
/// # Errors
/// Also if a deletion of such a record is pending: it would no longer destroy the record's key.
pub fn repair(kv: &mut dyn Kv, gaps: &[Range<Vec<u8>>]) -> KvResult<BTreeMap<ChatId, u64>> {
    let (mut lost, mut chats) = (BTreeMap::new(), table::CHAT.all());
    while let page = chats.next_page(kv, STEP)?
        && !page.is_empty()
    {
        for (chat, row) in page {
            let (from, to) = table::RECORD.under(chat).into_bounds();
            if gaps.iter().any(|gap| gap.start < to && from < gap.end) {
                lost.insert(chat, repair_chat(kv, chat, row, gaps)?);
            }
        }
    }
    lost.retain(|_, count| *count > 0);
    let mut meta = read::meta(kv)?;
    meta.records = meta.records.saturating_sub(lost.values().sum());
    table::META.put(kv, (), &meta)?;
    // Pages would count the headers of large records that are gone. Deleted chats have some, too.
    let mut headers = table::LARGE_RECORD.all();
    while let page = headers.next_page(kv, STEP)?
        && !page.is_empty()
    {
        for (key, _) in page {
            if is_lost(kv, gaps, table::RECORD.key(key))? {
                table::LARGE_RECORD.delete(kv, key)?;
            }
        }
    }
    Ok(lost)
}

/// The log's last entries may have written a row into a gap.
fn is_lost(kv: &dyn Kv, gaps: &[Range<Vec<u8>>], key: Vec<u8>) -> KvResult<bool> {
    Ok(gaps.iter().any(|gap| gap.contains(&key)) && kv.get(&key)?.is_none())
}

fn repair_chat(
    kv: &mut dyn Kv,
    chat: ChatId,
    row: ChatRow,
    gaps: &[Range<Vec<u8>>],
) -> KvResult<u64> {
    for (_, id, _) in table::WITHHELD_MESSAGE.under(chat).keys(kv, usize::MAX)? {
        if is_lost(kv, gaps, table::RECORD.key((chat, id)))? {
            return Err(KvError(format!(
                "a pending deletion needs the lost message {id} of chat {chat}"
            )));
        }
    }
    let first = read::cleared(kv, &chat)?.map_or(1, |cleared| cleared.next);
    let (mut records, mut kept) = (table::RECORD.under(chat).from((chat, first)), 0);
    while let count @ 1.. = records.next_page(kv, STEP)?.len() {
        kept += count as u64;
    }
    let messages = row.next.saturating_sub(1 + row.deleted + kept);
    let lacks_profile = row.next > 0 && is_lost(kv, gaps, table::RECORD.key((chat, 0)))?;
    table::CHAT.put(kv, chat, &ChatRow { deleted: row.deleted + messages, ..row })?;
    Ok(messages + u64::from(lacks_profile))
}
