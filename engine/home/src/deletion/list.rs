//! Finds the key of a record, and builds an epoch's list of record keys.

use super::rows::{BLOCK_IDS, ListPartRow, RekeyRow, block_bit};
use crate::command::{EpochIntent, ListPart, RekeyIntent};
use crate::limits::{EPOCH_RECORDS_MAX, LIST_PARTS_MAX};
use crate::objects::{ObjectHeader, ObjectRef};
use crate::read;
use crate::rows::{self, KvResult, RecordRow, missing, table};
use quorate_core::crypto::message::record_keys::{
    ListBinding, ListItem, ListKey, PART_KEYS_MAX, RecordKey,
};
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{
    BlobId, ChatId, DataKey, DeploymentId, EpochNo, KeyEpoch, KeyId, KeyTerms, MessageId,
    PROFILE_EPOCH,
};
use quorate_protocol::peer::KeyRef;
use rand_core::CryptoRng;
use std::ops::Range;

/// A record or an object's wrapped key, with the data key that encrypted it.
#[derive(Clone, Copy, Debug)]
pub struct Ciphertext<'a> {
    pub item: ListItem,
    pub key_id: KeyId,
    pub bytes: &'a [u8],
}

impl<'a> Ciphertext<'a> {
    pub fn record(id: MessageId, row: &'a RecordRow) -> Self {
        Self { item: ListItem::Record(id, row.revision), key_id: row.key_id, bytes: &row.sealed }
    }

    /// Has only as many bytes as the record key is derived from.
    pub(super) fn header(id: MessageId, header: &'a rows::RecordHeader) -> Self {
        Self {
            item: ListItem::Record(id, header.revision),
            key_id: header.key_id,
            bytes: &header.nonce,
        }
    }

    pub fn object(blob: BlobId, header: &'a ObjectHeader) -> Self {
        Self { item: ListItem::Object(blob), key_id: header.key_id, bytes: &header.wrapped_key }
    }
}

/// Gives the record keys of one epoch. Its secrets are not in locked memory, so drop it soon.
#[derive(Debug)]
pub struct Opener {
    pub(crate) deployment: DeploymentId,
    key: KeyRef,
    pub(crate) subkeys: Subkeys,
    list_key: ListKey,
    /// The parts of the list that were loaded last.
    part: Vec<(ListItem, RecordKey)>,
}

impl Opener {
    pub fn new(deployment: DeploymentId, key: KeyRef, data_key: &DataKey) -> Self {
        let (subkeys, list_key) = (Subkeys::derive(data_key), ListKey::derive(data_key));
        Self { deployment, key, subkeys, list_key, part: Vec::new() }
    }

    /// Makes an opener for the records in one sealed part.
    pub(super) fn of_part(at: &ListBinding, data_key: &DataKey, sealed: &[u8]) -> Option<Self> {
        let opener =
            Self::new(at.deployment, KeyRef { chat: at.chat, key_id: at.key_id }, data_key);
        Some(Self { part: opener.list_key.open(at, sealed).ok()?, ..opener })
    }

    pub fn key(&self) -> KeyRef {
        self.key
    }

    /// Returns a record key if that needs no read from the store.
    pub fn known_key(&self, of: Ciphertext<'_>) -> Option<RecordKey> {
        if of.key_id == self.key.key_id {
            return Some(RecordKey::derive(&self.subkeys, of.item, of.bytes));
        }
        let at = self.part.binary_search_by_key(&of.item, |(item, _)| *item).ok()?;
        Some(RecordKey(self.part[at].1.0.duplicate()))
    }

    /// Returns a record key, or `None` if the record was deleted or this data key replaced.
    pub fn record_key(
        &mut self,
        kv: &dyn KvRead,
        of: Ciphertext<'_>,
    ) -> KvResult<Option<RecordKey>> {
        if let Some(key) = self.known_key(of) {
            return Ok(Some(key));
        }
        self.load(kv, of.item, 1)?;
        Ok(self.known_key(of))
    }

    /// Opens up to `count` parts of the list, beginning with the one that would contain `from`.
    ///
    /// Returns how many parts the whole list has, or 0 if none was found.
    fn load(&mut self, kv: &dyn KvRead, from: ListItem, count: usize) -> KvResult<u32> {
        let (deployment, KeyRef { chat, key_id }) = (self.deployment, self.key);
        let found = table::KEY_LIST.under(key_id).from((key_id, from)).values(kv, count)?;
        self.part = Vec::with_capacity(found.len() * PART_KEYS_MAX);
        let mut total = 0;
        for ListPartRow { epoch, part, parts, removals, sealed } in found {
            let epoch = KeyEpoch::Content(epoch);
            let at = ListBinding { deployment, chat, epoch, key_id, part, parts, removals };
            let damaged =
                |_| KvError(format!("part {part} of the list of key {key_id} is damaged"));
            self.part.extend(self.list_key.open(&at, &sealed).map_err(damaged)?);
            total = parts;
        }
        Ok(total)
    }
}

/// The record keys of everything that stays in an epoch.
#[derive(Debug)]
pub struct Survivors {
    replaces: KeyRef,
    deployment: DeploymentId,
    removals: u64,
    /// The terms that the new key must have.
    pub terms: KeyTerms,
    keys: Vec<(ListItem, RecordKey)>,
}

impl Survivors {
    /// Collects them from one view. Returns `None` unless a `Pause` of this key came first.
    ///
    /// Reading records is the largest cost of a deletion, so unchanged blocks come from the old list.
    pub fn collect(kv: &dyn KvRead, opener: &mut Opener) -> KvResult<Option<Self>> {
        let (replaces, deployment, chat) = (opener.key, opener.deployment, opener.key.chat);
        let closed = read::epoch_of(kv, &replaces)?.filter(|(_, row)| row.closed_ms.is_some());
        let Some((epoch, row)) = closed else { return Ok(None) };
        let RekeyRow { listed: removals, next_terms: Some(terms), changed_blocks, .. } =
            super::read::rekey(kv, &chat, epoch)?
        else {
            return Ok(None);
        };
        let (appended, others) = candidates(kv, &chat, epoch, row.first)?;
        let parts = opener.load(kv, ListItem::Record(0, 0), LIST_PARTS_MAX)?;
        if opener.part.len().div_ceil(PART_KEYS_MAX) != parts as usize {
            return Err(missing("part of a list of record keys", &chat));
        }
        let is_reused = |item: &ListItem| matches!(item, ListItem::Record(id, _) if appended.contains(id) && changed_blocks & block_bit(*id) == 0);
        let last_listed = opener.part.iter().rev().find_map(|(item, _)| match item {
            ListItem::Record(id, _) => Some(*id),
            ListItem::Object(_) => None,
        });
        let (mut fresh, mut ranges, mut from) = (Vec::new(), Vec::new(), appended.start);
        while from < appended.end {
            let to = appended.end.min((from + 1).next_multiple_of(BLOCK_IDS));
            if changed_blocks & block_bit(from) != 0 || last_listed < Some(to - 1) {
                ranges.push(from..to);
            }
            from = to;
        }
        let mut add = |of: Ciphertext<'_>| -> KvResult<()> {
            let key = opener.known_key(of).ok_or_else(|| missing("key of a record", &chat))?;
            fresh.push((of.item, key));
            Ok(())
        };
        for item in others {
            match item {
                ListItem::Record(id, _) => ranges.push(id..id + 1),
                ListItem::Object(blob) => {
                    let of = ObjectRef { chat, blob };
                    let object = table::OBJECT.get(kv, of)?;
                    let upload = read::upload(kv, &of)?.map(|row| row.header);
                    if let Some(header) = object.map(|row| row.header).or(upload) {
                        add(Ciphertext::object(blob, &header))?;
                    }
                }
            }
        }
        for ids in ranges {
            let found = read::headers(kv, &chat, ids, BLOCK_IDS as usize)?;
            let mut own = found.iter().filter(|(_, row)| row.epoch == epoch);
            own.try_for_each(|(id, header)| add(Ciphertext::header(*id, header)))?;
        }
        let mut keys = std::mem::take(&mut opener.part);
        if !planted(Fault::ListKeepsDeleted) {
            keys.retain(|(item, _)| is_reused(item));
        }
        keys.append(&mut fresh);
        keys.sort_by_key(|(item, _)| *item);
        keys.dedup_by_key(|(item, _)| *item);
        Ok(Some(Self { replaces, deployment, removals, terms, keys }))
    }

    /// Seals the list under the key of `split`.
    pub(crate) fn seal<R: CryptoRng + ?Sized>(
        self,
        split: EpochIntent,
        key: DataKey,
        rng: &mut R,
    ) -> RekeyIntent {
        let Self { replaces, deployment, removals, keys, .. } = self;
        let EpochIntent { chat, epoch, key_id, .. } = split;
        let (list_key, parts) = (ListKey::derive(&key), keys.len().div_ceil(PART_KEYS_MAX) as u32);
        let list = (0..).zip(keys.chunks(PART_KEYS_MAX)).map(|(part, keys)| {
            let at = ListBinding { deployment, chat, epoch, key_id, part, parts, removals };
            let mut nonce = [0; 24];
            rng.fill_bytes(&mut nonce);
            ListPart { last: keys[keys.len() - 1].0, sealed: list_key.seal(&at, nonce, keys) }
        });
        let split = EpochIntent { previous: Some(replaces.key_id), ..split };
        RekeyIntent { split, removals, list: list.collect() }
    }
}

/// Returns the messages that may have been appended in an epoch, and all else that it may contain.
pub(crate) fn candidates(
    kv: &dyn KvRead,
    chat: &ChatId,
    epoch: EpochNo,
    first: MessageId,
) -> KvResult<(Range<MessageId>, Vec<ListItem>)> {
    if epoch == PROFILE_EPOCH {
        return Ok((Range::default(), vec![ListItem::Record(0, 0)]));
    }
    if read::is_cleared(kv, chat, epoch)? {
        return Ok((Range::default(), Vec::new()));
    }
    let end = match read::epoch(kv, chat, epoch.saturating_add(1))? {
        Some(next) if next.opened_ms.is_some() && epoch + 1 < PROFILE_EPOCH => next.first,
        _ => read::chat(kv, chat)?.map_or(first, |chat| chat.next),
    };
    let items = table::EPOCH_ITEM.under((chat, epoch)).keys(kv, EPOCH_RECORDS_MAX as usize)?;
    let others = Vec::from_iter(items.into_iter().map(|(.., item)| item));
    // The next epoch's row is gone a year after it expired.
    Ok((first.max(1)..end.min(first + u64::from(EPOCH_RECORDS_MAX)), others))
}
