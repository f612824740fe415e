//! Divides a shard's rows into parts.
//!
//! A row's own key and size decide whether a part ends after it. So a change affects only the part
//! around it, and the next backup reuses all others. Index pages end in the same way.

use crate::deletion::holds::stored_object;
use crate::objects::ObjectRef;
use crate::rows::rules::Backup;
use crate::rows::{KvResult, table};
use quorate_core::crypto::blob::sealed_chunk_len;
use quorate_core::types::kv::{KvRead, Row};
use quorate_core::types::table::KEY_BYTES_MAX;
use quorate_core::types::{ChatId, codec};
use quorate_protocol::backup::{
    BACKUP_FILE_BYTES_MAX, BACKUP_VERSION, ChunkInfo, ChunkName, IndexPage, PartInfo, PartRows,
    REMOVED_ROW,
};
use quorate_protocol::binary::Binary;

const PART_BYTES_MEAN: usize = 256 << 10;
/// A part ends with the row that reaches this size.
const PART_BYTES_MAX: usize = 1 << 20;
const PAGE_PARTS_MEAN: u8 = 16;
const PAGE_PARTS_MAX: usize = 64;
/// A page ends with the part that reaches this number of chats and chunks.
const PAGE_ITEMS_MAX: usize = 16_384;
/// Rows read at once. Each can have a mebibyte.
const STEP: usize = 32;

// A restore gets each part as base64, in one request. So every row that a shard can store fits.
const _: () = {
    let mut tables = table::TABLES;
    while let [first, others @ ..] = tables {
        // The half is for the lengths of short rows, and for the signature.
        let part_bytes = PART_BYTES_MAX * 3 / 2 + KEY_BYTES_MAX + first.id.row_bytes_max;
        assert!(part_bytes / 3 * 4 < BACKUP_FILE_BYTES_MAX, "a restore could not load this row");
        tables = others;
    }
};

/// Whether a backup has the row with this stored key.
pub fn is_backed_up(key: &[u8]) -> bool {
    table::properties(key).is_none_or(|table| table.backup != Backup::Omitted)
}

fn rows_after(kv: &dyn KvRead, after: &[u8]) -> KvResult<PartRows> {
    let (mut part, mut bytes, mut from) = (PartRows::new(), 0, [after, &[0]].concat());
    let is_record = |key: &[u8]| table::RECORD.holds(key);
    loop {
        let found = kv.scan(&from, &[u8::MAX], STEP, false)?;
        let Some((last, _)) = found.last() else { return Ok(part) };
        from = [last, &[0][..]].concat();
        for (key, value) in found.into_iter().filter(|(key, _)| is_backed_up(key)) {
            if part.first().is_some_and(|(first, _)| is_record(&first.0) != is_record(&key)) {
                return Ok(part);
            }
            let size = key.len() + value.len();
            let [a, b, c, d, ..] = *blake3::hash(&key).as_bytes();
            let draw = u32::from_le_bytes([a, b, c, d]) as usize;
            part.push((Binary(key), Binary(value)));
            bytes += size;
            if draw % PART_BYTES_MEAN < size || bytes >= PART_BYTES_MAX {
                return Ok(part);
            }
        }
    }
}

/// Encodes the part after the key `after`, which is empty for the first one.
pub fn part(kv: &dyn KvRead, after: &[u8]) -> KvResult<Vec<u8>> {
    Ok(codec::encode(BACKUP_VERSION, &rows_after(kv, after)?))
}

/// Returns the length of a sealed chunk, unless its object or upload is gone.
fn sealed_bytes(kv: &dyn KvRead, of: ObjectRef, index: u32) -> KvResult<Option<u64>> {
    let object = table::OBJECT.get(kv, of)?;
    let header = match object.map_or_else(|| stored_object(kv, &of), |row| Ok(Some(row)))? {
        Some(object) => Some(object.header),
        None => table::UPLOAD.get(kv, of)?.map(|upload| upload.header),
    };
    Ok(header.and_then(|header| Some(sealed_chunk_len(header.layout.chunk_len(index)?) as u64)))
}

/// Describes the next parts after the key `after`.
pub fn index(kv: &dyn KvRead, after: &[u8]) -> KvResult<IndexPage> {
    let (mut page, mut items) = (IndexPage::new(), 0);
    while page.len() < PAGE_PARTS_MAX && items < PAGE_ITEMS_MAX {
        let part = rows_after(kv, page.last().map_or(after, |info| &info.last_key.0))?;
        let Some((last_key, _)) = part.last() else { break };
        let (mut records, mut chunks) = (Vec::<(ChatId, u64)>::new(), Vec::new());
        for (Binary(key), Binary(value)) in &part {
            if table::RECORD.holds(key) {
                let (chat, _) = table::RECORD.decode_key(key)?;
                match records.last_mut() {
                    Some((last, count)) if *last == chat => *count += 1,
                    _ => records.push((chat, 1)),
                }
            } else if table::CHUNK.holds(key) {
                let (of, index) = table::CHUNK.decode_key(key)?;
                let tag = table::CHUNK.decode_row(value)?;
                let name = ChunkName { chat: of.chat, blob: of.blob, index, tag };
                chunks.push(ChunkInfo { name, bytes: sealed_bytes(kv, of, index)? });
            }
        }
        items += records.len() + chunks.len();
        let file = codec::encode(BACKUP_VERSION, &part);
        let (hash, bytes) = (blake3::hash(&file).into(), file.len() as u64);
        page.push(PartInfo { hash, bytes, last_key: last_key.clone(), records, chunks });
        if blake3::hash(&last_key.0).as_bytes()[31].is_multiple_of(PAGE_PARTS_MEAN) {
            break;
        }
    }
    Ok(page)
}

/// The rows of some keys: first those that exist, then a [`REMOVED_ROW`] for each other one.
pub struct RowChanges<'a> {
    pub kv: &'a dyn KvRead,
    /// In ascending order.
    pub keys: &'a [Vec<u8>],
}

impl RowChanges<'_> {
    /// Like [`index`]. It counts no records, because skipping a change could undo an edit.
    pub fn index(&self, after: &[u8]) -> KvResult<IndexPage> {
        let mut page = index(self, after)?;
        page.iter_mut().for_each(|info| info.records.clear());
        Ok(page)
    }

    fn keys_from(&self, from: &[u8]) -> impl Iterator<Item = &Vec<u8>> {
        let keys = &self.keys[self.keys.partition_point(|key| key.as_slice() < from)..];
        keys.iter().filter(|key| !key.is_empty() && is_backed_up(key))
    }
}

/// Supports only the scans of this module, which ascend to the end.
impl KvRead for RowChanges<'_> {
    fn get(&self, key: &[u8]) -> KvResult<Option<Vec<u8>>> {
        self.kv.get(key)
    }

    fn scan(&self, from: &[u8], _: &[u8], limit: usize, _: bool) -> KvResult<Vec<Row>> {
        let stored = self.keys_from(from).map(|key| Ok(self.get(key)?.map(|v| (key.clone(), v))));
        let removed = self.keys_from(from.strip_prefix(&[REMOVED_ROW]).unwrap_or_default());
        let removed = removed.map(|key| {
            Ok(self.get(key)?.is_none().then(|| ([&[REMOVED_ROW], &key[..]].concat(), Vec::new())))
        });
        stored.chain(removed).filter_map(KvResult::transpose).take(limit).collect()
    }
}
