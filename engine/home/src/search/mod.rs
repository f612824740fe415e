//! Search: which epochs to scan, and which of their messages are hits.
//!
//! A home stores no index. It joins the texts of an epoch into a [`TextBlock`], and scans that.
//! A block may be older than a deletion, so [`Search::is_shown`] has the last word on each match.
//! So deletions and timers need not invalidate a block, and all members share one.
//! `docs/reasons.md` explains why there is no index.

mod block;

pub use block::{BuiltBlock, TextBlock};

use crate::deletion::list::{Opener, candidates};
use crate::events::{self, EDITS_KEPT};
use crate::limits::EPOCH_AGE_MS_MAX;
use crate::read;
use crate::rows::{ChatEvent, KvResult, table};
use crate::view::View;
use block::{Details, Sender};
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, EpochNo, KeyTerms, MessageId, WallMs};
use quorate_core::words::{Query, normalize};
use quorate_protocol::api::{SearchHit, SearchRequest};
use quorate_protocol::operation::InvalidRequest;
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeSet;
use std::iter::{once, repeat};
use std::ops::Range;

/// Headers that one read of the store loads.
const HEADERS_MAX: usize = 64;

/// What one account looks for in one chat.
#[derive(Debug)]
pub struct Search {
    chat: ChatId,
    reader: AccountId,
    words: Query,
    sender: Option<AccountId>,
    sender_name: Option<Query>,
    times: Range<WallMs>,
}

/// An epoch, as one view of the shard showed it to a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchedEpoch {
    pub number: EpochNo,
    pub key: KeyRef,
    pub terms: KeyTerms,
    /// The records written so far, while it is open.
    ///
    /// An epoch reopens only under a new key. So it gains no text while this and the key stay.
    pub written: Option<u32>,
    pub opened_ms: WallMs,
    /// Nothing in it was stored later.
    pub end_ms: WallMs,
    /// Whether it can have a hit. Otherwise its key is not needed.
    pub may_match: bool,
    first: MessageId,
}

impl SearchedEpoch {
    /// Returns the highest number that the epoch before it can have.
    pub fn previous(&self) -> Option<EpochNo> {
        self.number.checked_sub(1 + u32::from(planted(Fault::SearchSkipsEpoch)))
    }

    /// Returns ascending ranges that contain all its messages, and maybe those of other epochs.
    fn message_ids(&self, kv: &dyn KvRead) -> KvResult<Vec<Range<MessageId>>> {
        let (appended, others) = candidates(kv, &self.key.chat, self.number, self.first)?;
        let edited = others.into_iter().filter_map(|item| match item {
            ListItem::Record(id, _) if (1..appended.start).contains(&id) => Some(id..id + 1),
            _ => None,
        });
        Ok(edited.chain([appended.clone()]).collect())
    }
}

impl Search {
    /// Takes the words and filters of `request`.
    pub fn new(
        chat: ChatId,
        reader: AccountId,
        request: &SearchRequest,
    ) -> Result<Self, InvalidRequest> {
        let (words, sender_name) = request.queries()?;
        let times = request.since_ms.unwrap_or(0)..request.until_ms.unwrap_or(WallMs::MAX);
        Ok(Self { chat, reader, words, sender: request.sender, sender_name, times })
    }

    /// Returns the newest epoch up to `last`, unless the chat was cleared after it.
    pub fn epoch(&self, kv: &dyn KvRead, last: EpochNo) -> KvResult<Option<SearchedEpoch>> {
        let chat = self.chat;
        let newest = read::last_epochs(kv, &chat, 0..last.saturating_add(1), 1)?.pop();
        let (Some((number, row)), Some(of)) = (newest, read::chat(kv, &chat)?) else {
            return Ok(None);
        };
        if read::is_cleared(kv, &chat, number)? {
            return Ok(None);
        }
        // The last epoch of a quiet chat stays open, but accepts no writes.
        let aged_ms = row.opened_ms.map_or(WallMs::MAX, |ms| ms.saturating_add(EPOCH_AGE_MS_MAX));
        let mut epoch = SearchedEpoch {
            number,
            key: KeyRef { chat, key_id: row.key_id },
            terms: row.terms,
            written: of.open.filter(|open| open.epoch == number).map(|open| open.records),
            opened_ms: row.opened_ms.unwrap_or(row.intent_ms),
            end_ms: aged_ms.min(row.closed_ms.unwrap_or(WallMs::MAX)),
            may_match: false,
            first: row.first,
        };
        // The end of `times` excludes no epoch, because an imported message has an earlier date.
        let is_wanted = row.opened_ms.is_some() && !row.ended && epoch.end_ms >= self.times.start;
        epoch.may_match = is_wanted && self.shows_any(kv, &epoch)?;
        Ok(Some(epoch))
    }

    /// Whether the reader gets any message of the epoch. The first header usually decides it.
    fn shows_any(&self, kv: &dyn KvRead, epoch: &SearchedEpoch) -> KvResult<bool> {
        let view = View::of(kv, &self.chat, &self.reader)?;
        for mut ids in epoch.message_ids(kv)?.into_iter().rev() {
            for limit in once(1).chain(repeat(HEADERS_MAX)) {
                let page = view.page(ids.clone(), limit, read::headers)?;
                if page
                    .iter()
                    .any(|(_, row)| row.epoch == epoch.number && !row.kind.is_annotation())
                {
                    return Ok(true);
                }
                let Some((last, _)) = page.get(limit - 1) else { break };
                ids.start = last + 1;
            }
        }
        Ok(false)
    }

    /// Passes the block's matches below the id `before` to `found`, the highest id first.
    ///
    /// It stops when `found` returns false. `opener` must have the key that built the block.
    pub fn scan(
        &self,
        block: &TextBlock,
        opener: &Opener,
        before: MessageId,
        mut found: impl FnMut(SearchHit) -> KvResult<bool>,
    ) -> KvResult<()> {
        let texts = block.texts(opener)?;
        let mut lines = self.words.matching_lines(&texts).peekable();
        if lines.peek().is_none() {
            return Ok(());
        }
        let Details { epoch, senders, entries } = block.details(opener)?;
        let is_wanted: Vec<bool> = senders.iter().map(|sender| self.wants(sender)).collect();
        for entry in lines.filter_map(|line| entries.get(line)) {
            let block::Entry { id, revision, sender, stored_ms, older_ms } = *entry;
            let (at_ms, account) = (stored_ms - older_ms, senders[sender].account);
            if id < before
                && is_wanted[sender]
                && self.times.contains(&at_ms)
                && !found(SearchHit { id, revision, account, epoch, stored_ms, at_ms })?
            {
                break;
            }
        }
        Ok(())
    }

    fn wants(&self, sender: &Sender) -> bool {
        match (&sender.imported_name, &self.sender_name) {
            _ if self.sender.is_none() && self.sender_name.is_none() => true,
            (None, _) => self.sender == Some(sender.account),
            // Nobody escapes the filter by naming a sender. Readers trust only their own imports.
            _ if self.sender == Some(sender.account) && sender.account != self.reader => true,
            (Some(name), wanted) => wanted.as_ref().is_some_and(|it| it.matches(normalize(name))),
        }
    }

    /// Whether the reader would get this revision of the message now.
    pub fn is_shown(&self, kv: &dyn KvRead, hit: &SearchHit) -> KvResult<bool> {
        let shown = View::of(kv, &self.chat, &self.reader)?.header(hit.id)?;
        Ok(shown.is_some_and(|header| header.revision == hit.revision)
            || planted(Fault::SearchReturnsDeleted))
    }

    /// Returns the epochs into which edits have moved messages since the chat had `since` edits.
    ///
    /// A search walks back from the newest epoch, so it may have missed both texts of such a
    /// message, unless `hits` has it. Also returns the present number of edits.
    pub fn edited_epochs(
        &self,
        kv: &dyn KvRead,
        since: u64,
        hits: &[SearchHit],
    ) -> KvResult<(BTreeSet<EpochNo>, u64)> {
        let (chat, mut epochs) = (&self.chat, BTreeSet::new());
        let (view, edits) = (View::of(kv, chat, &self.reader)?, events::edits(kv, chat)?);
        if edits.saturating_sub(since) > EDITS_KEPT {
            epochs.extend(read::chat(kv, chat)?.and_then(|row| row.last).map(|(epoch, _)| epoch));
        }
        for event in table::EDIT.under(chat).after((chat, since)).values(kv, EDITS_KEPT as usize)? {
            if let ChatEvent::Edited(edit) = event
                && edit.message > 0
                && hits.iter().all(|hit| hit.id != edit.message)
            {
                epochs.extend(view.header(edit.message)?.map(|header| header.epoch));
            }
        }
        Ok((epochs, edits))
    }
}
