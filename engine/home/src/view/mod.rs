//! What a reader gets of a chat. Pages, single reads, search, the inbox, events and files all ask here.
//!
//! A stored message is shown unless one of these holds:
//!
//! | rule | stored in | for |
//! |---|---|---|
//! | the chat was cleared after it | [`table::CLEARED`] | everybody |
//! | a pending deletion [withholds](withheld) it | [`table::WITHHELD_MESSAGE`], [`table::WITHHELD_CHAT`] | everybody |
//! | it was sent before the reader's [`Start`] | [`table::MEMBER_START`], [`table::PUBLIC_START`] | one account |
//! | the reader has deleted it for itself | [`table::HIDDEN`] | one account |
//!
//! The rules look at ids, which no edit and no new key changes. An annotation and a file follow
//! their message. Custodians know only epochs, so callers check a reader's right to each key, too.

mod count;
mod files;
mod pages;
pub mod withheld;

pub use files::is_deleted_upload;
pub use pages::LastRecords;
pub(crate) use pages::WALKED_RANGES_MAX;

use crate::read;
use crate::rows::{KvResult, RecordHeader, RecordRow, Start, table};
use quorate_core::crypto::message::RecordKind;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, MessageId};
use withheld::withheld_range;

/// The first and the last id of a run of messages.
pub type IdRange = (MessageId, MessageId);

/// The start of an account that may not read the chat.
const NOWHERE: Start = Start { message: MessageId::MAX, statement: u64::MAX };

/// One reader's part of one chat, in one state of the shard.
#[derive(Clone, Copy)]
pub struct View<'a> {
    kv: &'a dyn KvRead,
    chat: ChatId,
    reader: Option<AccountId>,
    start: Start,
}

impl<'a> View<'a> {
    /// Returns the view of a member or subscriber. Any other account gets only the profile.
    pub fn of(kv: &'a dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<Self> {
        let start = match table::MEMBER.get(kv, (chat, account))? {
            Some(founder) if founder.since == 0 => None,
            Some(_) => table::MEMBER_START.get(kv, (chat, account))?,
            None => match read::chat(kv, chat)?.and_then(|row| row.summary.subscribers_from) {
                Some(_) => table::PUBLIC_START.get(kv, chat)?,
                None => Some(NOWHERE),
            },
        };
        Ok(Self { kv, chat: *chat, reader: Some(*account), start: start.unwrap_or_default() })
    }

    /// Returns the view that has what any reader gets.
    pub fn of_all(kv: &'a dyn KvRead, chat: &ChatId) -> Self {
        Self { kv, chat: *chat, reader: None, start: Start::default() }
    }

    pub fn start(&self) -> Start {
        self.start
    }

    /// Whether the reader is neither a member nor a subscriber.
    pub fn is_outside(&self) -> bool {
        self.start == NOWHERE
    }

    /// Whether `id` was given out before the reader's start.
    pub fn is_earlier(&self, id: MessageId) -> bool {
        (1..self.start.message).contains(&id)
    }

    /// Whether the reader has deleted any message for itself.
    pub(crate) fn has_hidden(&self) -> KvResult<bool> {
        Ok(self.own_hidden(0)?.is_some())
    }

    fn own_hidden(&self, from: MessageId) -> KvResult<Option<IdRange>> {
        self.reader.map_or(Ok(None), |reader| hidden_range(self.kv, &self.chat, &reader, from))
    }

    /// Returns the first range that ends at or after `from`, and of which the reader gets nothing.
    pub(crate) fn next_hidden(&self, from: MessageId) -> KvResult<Option<IdRange>> {
        let earlier = self.is_earlier(from.max(1)).then(|| (1, self.start.message - 1));
        let withheld = withheld_range(self.kv, &self.chat, from)?;
        Ok([earlier, self.own_hidden(from)?, withheld].into_iter().flatten().min())
    }

    fn hides(&self, id: MessageId) -> KvResult<bool> {
        Ok(self.next_hidden(id)?.is_some_and(|(first, _)| first <= id))
    }

    /// Returns the header of a message or of the profile, but not of an annotation.
    pub fn header(&self, id: MessageId) -> KvResult<Option<RecordHeader>> {
        let header = if self.hides(id)? { None } else { read::header(self.kv, &self.chat, id)? };
        Ok(header.filter(|header| !header.kind.is_annotation()))
    }

    /// Like [`Self::header`], with the ciphertext.
    pub fn message(&self, id: MessageId) -> KvResult<Option<RecordRow>> {
        let row = if self.hides(id)? { None } else { read::record(self.kv, &self.chat, id)? };
        Ok(row.filter(|row| !row.kind.is_annotation()))
    }

    /// Like [`Self::message`], but also returns `None` for a large one.
    pub fn small_message(&self, id: MessageId) -> KvResult<Option<RecordRow>> {
        let is_large = table::LARGE_RECORD.contains(self.kv, (self.chat, id))?;
        if is_large { Ok(None) } else { self.message(id) }
    }

    /// Whether a record of this kind has no target, or one that the reader gets.
    pub fn shows_target(&self, kind: RecordKind) -> KvResult<bool> {
        let Some(target) = kind.target() else { return Ok(true) };
        Ok(self.header(target)?.is_some_and(|header| header.kind == RecordKind::Message))
    }
}

/// Returns the first range of messages that `account` hid and that ends at or after `from`.
pub fn hidden_range(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    from: MessageId,
) -> KvResult<Option<IdRange>> {
    let ranges = table::HIDDEN.between((chat, account, from), (chat, account, MessageId::MAX));
    Ok(ranges.first(kv)?.map(|((.., last), first)| (first, last)))
}

/// Whether `account` has hidden all messages from `first` to `last`.
pub fn hides(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    (first, last): IdRange,
) -> KvResult<bool> {
    Ok(hidden_range(kv, chat, account, last)?.is_some_and(|(start, _)| start <= first))
}
