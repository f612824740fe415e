//! Stores a record, and reads its header without its content.
//!
//! The store cannot tell a row's size without loading it, and a record can have a mebibyte. So a
//! record above 2 KiB has a second row with its size and its metadata. Pages are measured and
//! deletions are planned with these rows, so that one account cannot make a shard load hundreds of
//! mebibytes. Code that changes a record's row must keep the second row in step.

use super::table;
use super::{KvResult, RecordHeader, RecordRow};
use crate::limits::SMALL_RECORD_BYTES_MAX;
use quorate_core::types::kv::{Kv, KvRead};
use quorate_core::types::{ChatId, MessageId};

/// Writes a record, and keeps [`table::LARGE_RECORD`] in step with it.
pub(crate) fn put_record(
    kv: &mut dyn Kv,
    (chat, id): (&ChatId, MessageId),
    row: &RecordRow,
    is_new: bool,
) -> KvResult<()> {
    if row.sealed.len() > SMALL_RECORD_BYTES_MAX {
        table::LARGE_RECORD.put(kv, (chat, id), &RecordHeader::from(row))?;
    } else if !is_new {
        table::LARGE_RECORD.delete(kv, (chat, id))?;
    }
    table::RECORD.put(kv, (chat, id), row)
}

/// Reads a record's header, even if its chat was cleared.
pub(crate) fn record_header(
    kv: &dyn KvRead,
    chat: &ChatId,
    id: MessageId,
) -> KvResult<Option<RecordHeader>> {
    match table::LARGE_RECORD.get(kv, (chat, id))? {
        None => Ok(table::RECORD.get(kv, (chat, id))?.as_ref().map(RecordHeader::from)),
        large => Ok(large),
    }
}
