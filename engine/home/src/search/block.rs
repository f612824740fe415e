//! Builds the text block of an epoch from its records.

use super::SearchedEpoch;
use crate::deletion::list::{Ciphertext, Opener};
use crate::rows::{KvResult, RecordRow, table};
use quorate_core::crypto::text_block::{self, Plaintext};
use quorate_core::types::content::SearchFields;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, EpochNo, MessageId, Revision, WallMs, codec};
use quorate_core::words::push_normalized;
use rand_core::CryptoRng;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// A block ends early when it has this much text.
const TEXTS_BYTES_MAX: usize = 4 << 20;
/// A block ends early when it has loaded this much ciphertext.
const RECORDS_BYTES_MAX: usize = 8 << 20;
/// Records that one read of the store loads.
const LOADED_MAX: usize = 256;
/// How much of an imported sender's name is searched.
const NAME_BYTES_MAX: usize = 256;
const DETAILS_VERSION: u8 = 1;

/// The encrypted, normalised texts of an epoch's messages, the highest id first.
///
/// It includes hidden messages, because all readers share it.
#[derive(Debug)]
pub struct TextBlock {
    /// One line for each entry of the details.
    texts: Vec<u8>,
    /// Sealed apart, because a search without a match does not need them.
    details: Vec<u8>,
}

/// A new block, and what it lacks.
#[derive(Debug)]
pub struct BuiltBlock {
    pub block: TextBlock,
    /// Set if the block became too large. It lacks the messages below this id.
    pub rest: Option<MessageId>,
    /// A message that did not open: it is damaged, or the epoch got a new key meanwhile.
    pub unopened: Option<MessageId>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Details {
    pub epoch: EpochNo,
    pub senders: Vec<Sender>,
    pub entries: Vec<Entry>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Sender {
    pub account: AccountId,
    pub imported_name: Option<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Entry {
    pub id: MessageId,
    pub revision: Revision,
    /// An index into [`Details::senders`].
    pub sender: usize,
    pub stored_ms: WallMs,
    /// How much earlier an imported message's own date is.
    pub older_ms: u64,
}

struct Builder {
    texts: String,
    details: Details,
    senders: BTreeMap<Sender, usize>,
}

impl Builder {
    fn add(&mut self, id: MessageId, row: &RecordRow, json: &[u8]) {
        let fields = SearchFields::parse(json);
        let start = self.texts.len();
        push_normalized(&fields.searched_text(), &mut self.texts);
        if self.texts.len() == start {
            return;
        }
        let SearchFields { sender, original_ms, .. } = fields;
        if self.texts[start..].contains('\n') {
            let lines = self.texts.split_off(start);
            self.texts.push_str(&lines.replace('\n', " "));
        }
        self.texts.push('\n');
        let imported_name =
            sender.map(|name| name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned());
        let (sender, senders) =
            (Sender { account: row.account, imported_name }, &mut self.details.senders);
        let sender = *self.senders.entry(sender).or_insert_with_key(|new| {
            senders.push(new.clone());
            senders.len() - 1
        });
        let stored_ms = row.edited_ms.unwrap_or(row.sent_ms);
        let older_ms = original_ms.map_or(0, |ms| stored_ms.saturating_sub(ms));
        let entry = Entry { id, revision: row.revision, sender, stored_ms, older_ms };
        self.details.entries.push(entry);
    }
}

impl TextBlock {
    /// Decrypts the epoch's messages below the id `before`, and seals their texts.
    ///
    /// `kv` may change between two reads, if it is never older than `epoch`.
    pub fn build<R: CryptoRng + ?Sized>(
        kv: &dyn KvRead,
        epoch: &SearchedEpoch,
        opener: &mut Opener,
        before: MessageId,
        rng: &mut R,
    ) -> KvResult<BuiltBlock> {
        let details = Details { epoch: epoch.number, senders: Vec::new(), entries: Vec::new() };
        let mut builder = Builder { texts: String::new(), details, senders: BTreeMap::new() };
        let (chat, mut loaded_bytes, mut rest, mut unopened) = (epoch.key.chat, 0, None, None);
        'all: for ids in epoch.message_ids(kv)?.into_iter().rev() {
            let mut ids = ids.start..ids.end.min(before);
            while !ids.is_empty() {
                for ((_, id), row) in take_newest(kv, chat, &mut ids)? {
                    if loaded_bytes >= RECORDS_BYTES_MAX || builder.texts.len() >= TEXTS_BYTES_MAX {
                        rest = Some(id + 1);
                        break 'all;
                    }
                    loaded_bytes += row.sealed.len();
                    if row.epoch != epoch.number || row.kind.is_annotation() {
                        continue;
                    }
                    let place = row.binding(opener.deployment, chat, id);
                    let key = opener.record_key(kv, Ciphertext::record(id, &row))?;
                    match key.and_then(|key| key.open(&place, &row.sealed).ok()) {
                        Some(json) => builder.add(id, &row, &json),
                        None => unopened = Some(id),
                    }
                }
            }
        }
        let details = codec::encode(DETAILS_VERSION, &builder.details);
        let block = Self {
            texts: text_block::seal(&opener.subkeys, builder.texts.into_bytes(), rng),
            details: text_block::seal(&opener.subkeys, details, rng),
        };
        Ok(BuiltBlock { block, rest, unopened })
    }

    /// Returns the size of its ciphertext.
    pub fn bytes(&self) -> usize {
        self.texts.len() + self.details.len()
    }

    pub(super) fn texts(&self, opener: &Opener) -> KvResult<Plaintext> {
        text_block::open(&opener.subkeys, &self.texts).map_err(damaged)
    }

    pub(super) fn details(&self, opener: &Opener) -> KvResult<Details> {
        let plain = text_block::open(&opener.subkeys, &self.details).map_err(damaged)?;
        codec::decode("text block", DETAILS_VERSION, &plain).map_err(damaged)
    }
}

fn damaged<E>(_: E) -> KvError {
    KvError("a text block does not open".into())
}

/// Loads records from the end of `ids`, and shortens it. At most one of them is large.
fn take_newest(
    kv: &dyn KvRead,
    chat: ChatId,
    ids: &mut Range<MessageId>,
) -> KvResult<Vec<((ChatId, MessageId), RecordRow)>> {
    let large = table::LARGE_RECORD.between((chat, ids.start), (chat, ids.end)).reverse();
    let from = large.first(kv)?.map_or(ids.start, |((_, id), _)| id);
    let records = table::RECORD.between((chat, from), (chat, ids.end)).reverse();
    let records = records.rows(kv, LOADED_MAX)?;
    ids.end = records.get(LOADED_MAX - 1).map_or(from, |((_, id), _)| *id);
    Ok(records)
}
