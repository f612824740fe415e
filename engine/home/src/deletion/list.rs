//! Finds the key of a record, and builds an epoch's list of record keys.

use super::rows::{ListPartRow, epoch_prefix, list_key};
use crate::command::{EpochIntent, ListPart, RekeyIntent};
use crate::limits::EPOCH_RECORDS_MAX;
use crate::objects::{ObjectHead, ObjectRef, ObjectRow};
use crate::read;
use crate::rows::{self, KvResult, RecordRow, missing, table};
use quorate_core::crypto::message::record_keys::{
    ListBinding, ListItem, ListKey, PART_KEYS_MAX, RecordKey,
};
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::planted::planted;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{BlobId, DataKey, DeploymentId, EpochNo, KeyId, MessageId};
use quorate_protocol::peer::KeyRef;
use rand_core::CryptoRng;
use std::collections::BTreeSet;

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

    pub fn object(blob: BlobId, head: &'a ObjectHead) -> Self {
        Self { item: ListItem::Object(blob), key_id: head.key_id, bytes: &head.wrapped_key }
    }
}

/// Gives the record keys of one epoch. Its secrets are not in locked memory, so drop it soon.
#[derive(Debug)]
pub struct Opener {
    deployment: DeploymentId,
    key: KeyRef,
    subkeys: Subkeys,
    list_key: ListKey,
    /// The part of the list that was used last.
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
        let (deployment, KeyRef { chat, key_id }) = (self.deployment, self.key);
        let end = rows::prefix_end(&rows::key(table::KEY_LIST, &[&key_id.0]));
        let Some((key, value)) = kv.scan(&list_key(&key_id, of.item), &end, 1, false)?.pop() else {
            return Ok(None);
        };
        let ListPartRow { epoch, part, parts, removals, sealed } = rows::decode(&key, &value)?;
        let at = ListBinding { deployment, chat, epoch, key_id, part, parts, removals };
        let damaged = |_| KvError(format!("part {part} of the list of key {key_id} is damaged"));
        self.part = self.list_key.open(&at, &sealed).map_err(damaged)?;
        Ok(self.known_key(of))
    }
}

/// The record keys of everything that stays in an epoch.
#[derive(Debug)]
pub struct Survivors {
    replaces: KeyRef,
    deployment: DeploymentId,
    removals: u64,
    keys: Vec<(ListItem, RecordKey)>,
}

impl Survivors {
    /// Collects them from one view. Returns `None` if the epoch is open or has another key.
    pub fn collect(kv: &dyn KvRead, opener: &mut Opener) -> KvResult<Option<Self>> {
        let (replaces, deployment, chat) = (opener.key, opener.deployment, opener.key.chat);
        let closed = read::epoch_of(kv, &replaces)?.filter(|(_, row)| row.closed_ms.is_some());
        let Some((epoch, row)) = closed else { return Ok(None) };
        let removals = super::read::rekey(kv, &chat, epoch)?.removals;
        let mut keys = Vec::new();
        let mut add = |of: Ciphertext<'_>| -> KvResult<()> {
            let key = opener.record_key(kv, of)?;
            keys.push((of.item, key.ok_or_else(|| missing("key of a record", &chat))?));
            Ok(())
        };
        for item in candidates(kv, &replaces, epoch, row.first)? {
            match item {
                ListItem::Record(id, _) => {
                    let row: Option<RecordRow> = rows::get(kv, &rows::record_key(&chat, id))?;
                    if let Some(row) = row.filter(|row| row.epoch == epoch) {
                        add(Ciphertext::record(id, &row))?;
                    }
                }
                ListItem::Object(blob) => {
                    let of = ObjectRef { chat, blob };
                    let object = rows::get::<ObjectRow>(kv, &rows::object_key(table::OBJECT, &of))?;
                    let upload = read::upload(kv, &of)?.map(|row| row.head);
                    if let Some(head) = object.map(|row| row.head).or(upload) {
                        add(Ciphertext::object(blob, &head))?;
                    }
                }
            }
        }
        if planted("list-keeps-deleted") {
            keys.append(&mut opener.part);
            keys.sort_by_key(|(item, _)| *item);
            keys.dedup_by_key(|(item, _)| *item);
        }
        Ok(Some(Self { replaces, deployment, removals, keys }))
    }

    /// Seals the list under the key of `split`.
    pub(crate) fn seal<R: CryptoRng + ?Sized>(
        self,
        split: EpochIntent,
        key: DataKey,
        rng: &mut R,
    ) -> RekeyIntent {
        let Self { replaces, deployment, removals, keys } = self;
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

/// Lists the records, at revision 0, and the objects that may be in an epoch.
fn candidates(
    kv: &dyn KvRead,
    key: &KeyRef,
    epoch: EpochNo,
    first: MessageId,
) -> KvResult<BTreeSet<ListItem>> {
    let mut items = BTreeSet::from([ListItem::Record(0, 0)]);
    if read::is_cleared(kv, &key.chat, epoch)? {
        return Ok(items);
    }
    let end = match read::epoch(kv, &key.chat, epoch.saturating_add(1))? {
        Some(next) if next.opened_ms.is_some() => next.first,
        _ => read::chat(kv, &key.chat)?.map_or(first, |chat| chat.next),
    };
    // The next epoch's row is gone a year after it expired.
    items.extend((first..end).take(EPOCH_RECORDS_MAX as usize).map(|id| ListItem::Record(id, 0)));
    let prefix = epoch_prefix(table::EPOCH_ITEM, &key.chat, epoch);
    items.extend(rows::scan(kv, &prefix, None, EPOCH_RECORDS_MAX as usize, |row, _| {
        let item = ListItem::parse(&row[prefix.len()..]);
        Ok(item.ok_or_else(|| missing("item of an epoch", &key.chat))?.0)
    })?);
    Ok(items)
}
