//! Counts the messages of a view without reading them.

use super::View;
use crate::annotations::count_before;
use crate::rows::{KvResult, Start, table};
use quorate_core::types::MessageId;
use std::ops::Range;

/// Gaps and hidden ranges that one count passes. The ids beyond them all count as messages.
const RANGES_MAX: usize = 1024;

impl View<'_> {
    /// Counts the messages in `ids`, which must end at or before the chat's next id.
    pub fn count(&self, mut ids: Range<MessageId>) -> KvResult<u64> {
        let (mut count, mut ranges_left) = (0, RANGES_MAX);
        ids.start = ids.start.max(self.floor()?);
        while !ids.is_empty() {
            let hidden = if ranges_left > 0 { self.next_hidden(ids.start)? } else { None };
            let end = hidden.map_or(ids.end, |(first, _)| first.min(ids.end));
            if ids.start < end {
                count += self.count_stored(ids.start..end, &mut ranges_left)?;
            }
            let Some((_, last)) = hidden else { break };
            (ids.start, ranges_left) = (last + 1, ranges_left.saturating_sub(1));
        }
        Ok(count)
    }

    /// Counts those messages in `ids` that the reader lacks only because they precede its start.
    pub fn count_earlier(&self, ids: Range<MessageId>) -> KvResult<u64> {
        let ids = ids.start.max(1)..ids.end.min(self.start.message);
        if ids.is_empty() || self.is_outside() {
            return Ok(0);
        }
        Self { start: Start::default(), ..*self }.count(ids)
    }

    fn count_stored(&self, ids: Range<MessageId>, ranges_left: &mut usize) -> KvResult<u64> {
        let (kv, chat) = (self.kv, &self.chat);
        let mut gaps =
            table::GAP.between((chat, ids.start), (chat, ids.end)).rows(kv, *ranges_left)?;
        *ranges_left -= gaps.len();
        gaps.extend(table::GAP.under(chat).from((chat, ids.end)).first(kv)?);
        let overlap = |&((_, last), first): &((_, MessageId), MessageId)| {
            ids.end.min(last + 1).saturating_sub(first.max(ids.start))
        };
        let annotations = count_before(kv, chat, ids.end)? - count_before(kv, chat, ids.start)?;
        Ok((ids.end - ids.start)
            .saturating_sub(annotations + gaps.iter().map(overlap).sum::<u64>()))
    }

    /// Returns the last id whose message is gone or withheld, or 0.
    pub(crate) fn last_absent(&self) -> KvResult<MessageId> {
        let gap = table::GAP.under(self.chat).reverse().keys(self.kv, 1)?.pop();
        let withheld = table::WITHHELD_MESSAGE.under(self.chat).reverse().keys(self.kv, 1)?.pop();
        Ok(gap.map_or(0, |(_, last)| last).max(withheld.map_or(0, |(_, id, _)| id)))
    }
}
