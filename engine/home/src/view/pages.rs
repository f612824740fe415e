//! Walks forwards and backwards over the records of a view.

use super::withheld::first_shown;
use super::{IdRange, View};
use crate::limits::PAGE_BYTES_MAX;
use crate::rows::{KvResult, RecordHeader, RecordRow, table};
use crate::{annotations, read};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, MessageId};
use std::ops::Range;

/// Hidden ranges that one walk over a chat's messages passes.
pub(crate) const WALKED_RANGES_MAX: usize = 64;

/// The result of [`View::last_records`]. Both lists begin with the newest message.
#[derive(Debug)]
pub struct LastRecords {
    pub headers: Vec<(MessageId, RecordHeader)>,
    /// The records of those headers, except the large ones.
    pub small: Vec<(MessageId, RecordRow)>,
    /// The id before which the walk has not looked.
    pub end: MessageId,
}

impl View<'_> {
    /// Reads up to `limit` shown records with `read`, which is [`read::records`] or [`read::headers`].
    pub fn page<T>(
        &self,
        ids: Range<MessageId>,
        limit: usize,
        read: impl Fn(&dyn KvRead, &ChatId, Range<MessageId>, usize) -> KvResult<Vec<T>>,
    ) -> KvResult<Vec<T>> {
        Ok(self.bounded_page(ids, limit, usize::MAX, read)?.unwrap_or_default())
    }

    /// Like [`Self::page`], but returns `None` if many hidden ranges are in the way.
    pub fn short_page<T>(
        &self,
        ids: Range<MessageId>,
        limit: usize,
        read: impl Fn(&dyn KvRead, &ChatId, Range<MessageId>, usize) -> KvResult<Vec<T>>,
    ) -> KvResult<Option<Vec<T>>> {
        self.bounded_page(ids, limit, WALKED_RANGES_MAX, read)
    }

    fn bounded_page<T>(
        &self,
        mut ids: Range<MessageId>,
        limit: usize,
        ranges_max: usize,
        read: impl Fn(&dyn KvRead, &ChatId, Range<MessageId>, usize) -> KvResult<Vec<T>>,
    ) -> KvResult<Option<Vec<T>>> {
        let (mut page, mut ranges) = (Vec::new(), 0);
        while page.len() < limit && !ids.is_empty() {
            if ranges > ranges_max {
                return Ok(None);
            }
            let hidden = self.next_hidden(ids.start)?;
            let end = hidden.map_or(ids.end, |(first, _)| first.min(ids.end));
            let found = read(self.kv, &self.chat, ids.start..end, limit - page.len())?;
            if page.is_empty() {
                page = found;
            } else {
                page.extend(found);
            }
            let Some((_, last)) = hidden else { break };
            ids.start = last + 1;
            ranges += 1;
        }
        Ok(Some(page))
    }

    /// Up to `limit` records from `from` on, in order. Fewer if they are large, but at least one.
    pub fn records(
        &self,
        mut from: MessageId,
        limit: usize,
    ) -> KvResult<Vec<(MessageId, RecordRow)>> {
        loop {
            let end = self.page_end(from, limit, PAGE_BYTES_MAX)?;
            let found = self.page(from..end, limit, read::records)?;
            if !found.is_empty() || end == MessageId::MAX || end <= from {
                return Ok(found);
            }
            from = end;
        }
    }

    /// Returns the id before which the reader gets no message.
    pub(super) fn floor(&self) -> KvResult<MessageId> {
        let first_kept = read::cleared(self.kv, &self.chat)?.map_or(1, |row| row.next);
        Ok(first_kept.max(first_shown(self.kv, &self.chat)?).max(self.start.message))
    }

    /// Returns the id at which a page must end, so that its large records have at most `bytes_max`.
    pub fn page_end(&self, from: MessageId, limit: usize, bytes_max: usize) -> KvResult<MessageId> {
        let mut bytes = 0;
        for ids in [from..1, from.max(self.floor()?)..MessageId::MAX] {
            let large = read::scan_ids(self.kv, table::LARGE_RECORD, &self.chat, ids, limit + 1)?;
            for (seen, (id, header)) in large.into_iter().enumerate() {
                bytes += header.bytes;
                // A reader may have hidden these, so that its page would reach unmeasured ones.
                if bytes > bytes_max || seen == limit {
                    return Ok(id);
                }
            }
        }
        Ok(MessageId::MAX)
    }

    /// Returns the id at which a page must end, so that it passes a limited number of hidden ranges.
    pub fn end_of_hidden(&self, from: MessageId) -> KvResult<MessageId> {
        const ROWS_MAX: usize = 2048;
        let (kv, chat, from) = (self.kv, &self.chat, from.max(self.start.message));
        let mut own = None;
        if let Some(account) = &self.reader {
            let ranges = table::HIDDEN.under((chat, account)).from((chat, account, from));
            own = ranges.keys(kv, ROWS_MAX)?.get(ROWS_MAX - 1).map(|(.., last)| last + 1);
        }
        let withheld = table::WITHHELD_MESSAGE.under(chat).from((chat, from));
        let withheld = withheld.values(kv, ROWS_MAX)?.get(ROWS_MAX - 1).map(|last| last + 1);
        Ok(own.into_iter().chain(withheld).min().unwrap_or(MessageId::MAX))
    }

    /// Walks backwards over the messages in `ids`.
    ///
    /// Returns up to `limit` headers, the newest first, and the id before which it has not looked. That
    /// is `ids.start` if no message is left. Many hidden ranges end the walk early.
    pub fn last_headers(
        &self,
        ids: Range<MessageId>,
        limit: usize,
    ) -> KvResult<(Vec<(MessageId, RecordHeader)>, MessageId)> {
        self.last_records(ids, limit, false).map(|last| (last.headers, last.end))
    }

    /// Like [`Self::last_headers`], but keeps the small records, which the walk must load anyway.
    pub fn last_records(
        &self,
        ids: Range<MessageId>,
        limit: usize,
        with_annotations: bool,
    ) -> KvResult<LastRecords> {
        let (kv, chat, floor) = (self.kv, &self.chat, ids.start.max(self.floor()?));
        let (mut found, mut kept, mut end, mut ranges) = (Vec::new(), Vec::new(), ids.end, 0);
        while end > floor && found.len() < limit && ranges < WALKED_RANGES_MAX {
            let run = if with_annotations { None } else { annotations::run_before(kv, chat, end)? };
            let skipped = run.map(|run| (run.first, run.last)).into_iter();
            let hidden = skipped.chain(self.last_hidden(end)?).max_by_key(|range| range.1);
            let start = hidden.map_or(floor, |(_, last)| last.saturating_add(1).clamp(floor, end));
            let large =
                table::LARGE_RECORD.between((chat, start), (chat, end)).reverse().first(kv)?;
            let large = large.map(|((_, id), header)| (id, header));
            let small =
                table::RECORD.between((chat, large.map_or(start, |(id, _)| id + 1)), (chat, end));
            let small = small.reverse().rows(kv, limit - found.len())?;
            found.extend(small.iter().map(|((_, id), row)| (*id, RecordHeader::from(row))));
            kept.extend(small.into_iter().map(|((_, id), row)| (id, row)));
            found.extend(large.filter(|_| found.len() < limit));
            end = match found.last() {
                Some((id, _)) if found.len() == limit || large.is_some() => *id,
                _ => {
                    ranges += 1;
                    let before = hidden.map_or(floor, |(first, _)| first);
                    if run.is_some() && before > floor {
                        // Runs outlive their records, so the walk goes on at the next stored one.
                        let stored = table::RECORD.between((chat, floor), (chat, before)).reverse();
                        stored.keys(kv, 1)?.first().map_or(floor, |(_, id)| id + 1)
                    } else {
                        before
                    }
                }
            };
        }
        Ok(LastRecords {
            headers: found,
            small: kept,
            end: if end > floor { end } else { ids.start },
        })
    }

    /// Returns the last range that begins before `end`, and that the reader or a pending deletion hides.
    ///
    /// It ignores what lies below the floor, and may return only the end of a long range.
    fn last_hidden(&self, end: MessageId) -> KvResult<Option<IdRange>> {
        /// Rows of withheld messages that are read at once.
        const RUN_MAX: usize = 64;
        let (kv, chat) = (self.kv, &self.chat);
        let mut own = self.own_hidden(end)?.filter(|(first, _)| *first < end);
        if let Some(account) = self.reader.filter(|_| own.is_none()) {
            let earlier = table::HIDDEN.between((chat, account, 0u64), (chat, account, end));
            own = earlier.reverse().first(kv)?.map(|((.., last), first)| (first, last));
        }
        let keys =
            table::WITHHELD_MESSAGE.between(chat, (chat, end)).reverse().keys(kv, RUN_MAX)?;
        let run = keys.chunk_by(|later, earlier| later.1 - earlier.1 <= 1).next();
        let withheld = run.map(|run| (run[run.len() - 1].1, run[0].1));
        Ok(own.into_iter().chain(withheld).max_by_key(|(_, last)| *last))
    }
}
