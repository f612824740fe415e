//! The admin list: texts that members of a group or channel removed in the last 48 hours.
//! A chat has it only if an admin has [turned it on](crate::moderation::keeps_removed).
//!
//! Before a deletion replaces an epoch's key, the record keys of these texts are sealed under an
//! *admin key*. Custodians release it only to admins, and destroy it when the last text expires.

use super::list::{Ciphertext, Opener};
use super::rows::RemovedRow;
use crate::command::{EpochIntent, RetiredKeyId, SealedRecordKey};
use crate::limits::EPOCH_RECORDS_MAX;
use crate::read;
use crate::rows::{EpochRow, KvResult, RecordRow, table};
use crate::view::withheld::first_shown;
use quorate_core::crypto::message::record_keys::{ListBinding, ListItem, ListKey, RecordKey};
use quorate_core::types::kv::KvRead;
use quorate_core::types::table::{RowFormat, Table};
use quorate_core::types::{
    ChatId, DataKey, DeploymentId, EpochNo, KeyEpoch, KeyId, MessageId, Revision, WallMs,
};
use std::collections::BTreeSet;

/// Texts, and therefore admin keys, of one epoch.
pub(crate) const TEXTS_MAX: usize = EPOCH_RECORDS_MAX as usize;

/// Identifies a removed text within its chat.
pub type TextId = (MessageId, Revision);

pub fn admin_key_id(chat: ChatId, epoch: EpochNo, key_id: KeyId) -> RetiredKeyId {
    RetiredKeyId { chat, epoch: KeyEpoch::Admin(epoch), covers: 0, key_id }
}

/// Returns the key split of an admin key that is not retired.
pub fn admin_key(kv: &dyn KvRead, id: &RetiredKeyId) -> KvResult<Option<EpochRow>> {
    table::ADMIN_KEY.get(kv, id)
}

/// Lists an epoch's admin keys in the table of live or of retired keys.
pub(crate) fn admin_keys<R: RowFormat>(
    kv: &dyn KvRead,
    table: Table<RetiredKeyId, R>,
    chat: &ChatId,
    epoch: EpochNo,
    limit: usize,
) -> KvResult<Vec<RetiredKeyId>> {
    table.under((chat, KeyEpoch::Admin(epoch))).keys(kv, limit)
}

/// A text on the list.
#[derive(Clone, Debug)]
pub struct ListedText {
    pub id: MessageId,
    pub record: RecordRow,
    pub removed: RemovedRow,
}

/// Returns the next text after `after`.
pub fn next_text(kv: &dyn KvRead, chat: &ChatId, after: TextId) -> KvResult<Option<ListedText>> {
    let cleared = read::cleared(kv, chat)?.map_or(0, |row| row.next - 1);
    let cleared = cleared.max(first_shown(kv, chat)? - 1);
    let (id, revision) = after.max((cleared, Revision::MAX));
    let next = table::REMOVED_TEXT.under(chat).after((chat, id, revision)).first(kv)?;
    let Some((key @ (_, id, _), record)) = next else { return Ok(None) };
    Ok(table::REMOVED.get(kv, key)?.map(|removed| ListedText { id, record, removed }))
}

/// Whether a text may have been removed before the list was last turned on. It then stays closed.
pub fn is_of_earlier_list(kv: &dyn KvRead, chat: &ChatId, text: &ListedText) -> KvResult<bool> {
    Ok(table::KEEPS_REMOVED.get(kv, chat)?.is_some_and(|end_ms| text.removed.until_ms < end_ms))
}

/// Each record key is a list of its own, so that a text can be opened without the others.
fn binding(deployment: DeploymentId, chat: ChatId, epoch: KeyEpoch, key_id: KeyId) -> ListBinding {
    ListBinding { deployment, chat, epoch, key_id, part: 0, parts: 1, removals: 0 }
}

impl RemovedRow {
    /// Returns an opener for the text, given its admin key.
    pub fn opener(&self, deployment: DeploymentId, chat: ChatId, key: &DataKey) -> Option<Opener> {
        Opener::of_part(
            &binding(deployment, chat, KeyEpoch::Admin(self.epoch), self.admin_key?),
            key,
            &self.sealed,
        )
    }
}

/// The record keys of the listed texts that only an epoch's current key opens.
#[derive(Debug, Default)]
pub struct UnsealedKeys {
    keys: Vec<(TextId, RecordKey)>,
    /// When the last of the texts leaves the list, or 0 if there is none.
    pub until_ms: WallMs,
}

impl UnsealedKeys {
    /// Loads no text, because an epoch's texts can have gibibytes.
    pub fn collect(kv: &dyn KvRead, opener: &mut Opener, epoch: EpochNo) -> KvResult<Self> {
        let (chat, mut all) = (opener.key().chat, Self::default());
        if read::is_cleared(kv, &chat, epoch)? {
            return Ok(all);
        }
        for ((.., id, revision), header) in
            table::UNSEALED.under((chat, epoch)).rows(kv, TEXTS_MAX)?
        {
            if let Some(removed) = table::REMOVED.get(kv, (chat, id, revision))?
                && let Some(key) = opener.record_key(kv, Ciphertext::header(id, &header))?
            {
                all.keys.push(((id, revision), key));
                all.until_ms = all.until_ms.max(removed.until_ms);
            }
        }
        Ok(all)
    }

    /// Seals them under the admin key `key` of `split`. Each nonce must be fresh and random.
    pub(crate) fn seal(
        self,
        deployment: DeploymentId,
        split: &EpochIntent,
        key: &DataKey,
        nonce: impl Fn() -> [u8; 24],
    ) -> Vec<SealedRecordKey> {
        let (list_key, at) =
            (ListKey::derive(key), binding(deployment, split.chat, split.epoch, split.key_id));
        let seal = |((id, revision), key)| {
            let sealed = list_key.seal(&at, nonce(), &[(ListItem::Record(id, revision), key)]);
            SealedRecordKey { id, revision, sealed }
        };
        self.keys.into_iter().map(seal).collect()
    }
}

/// What the admin list adds to the state of a deletion.
#[derive(Debug, Default)]
pub(super) struct AdminAccess {
    /// Until when admins can open one of the texts, or a former revision of it.
    pub until_ms: Option<WallMs>,
    /// The admin keys that could, and that custodians must now attest as destroyed.
    pub retired: BTreeSet<RetiredKeyId>,
    /// The number of removed texts that were read for this.
    pub texts: usize,
}

impl AdminAccess {
    pub fn of_ended_epoch(kv: &dyn KvRead, chat: &ChatId, epoch: EpochNo) -> KvResult<Self> {
        let mut retired =
            BTreeSet::from_iter(admin_keys(kv, table::RETIRED, chat, epoch, TEXTS_MAX)?);
        if read::is_cleared(kv, chat, epoch)? {
            // One key that waits to be retired is enough to keep the deletion at `hidden`.
            retired.extend(admin_keys(kv, table::ADMIN_KEY, chat, epoch, 1)?);
        }
        Ok(Self { retired, ..Self::default() })
    }

    /// Ignores the texts that were removed after each epoch's number of `removals`.
    pub fn of_message(
        kv: &dyn KvRead,
        (chat, id): (ChatId, MessageId),
        removals: &[(EpochNo, u64)],
    ) -> KvResult<Self> {
        let (mut access, sweep_ms) = (Self::default(), read::meta(kv)?.sweep_ms);
        for text in table::REMOVED.under((chat, id)).reverse().values(kv, TEXTS_MAX)? {
            access.texts += 1;
            if !removals.iter().any(|&(epoch, n)| epoch == text.epoch && n >= text.removals) {
                continue;
            }
            let until_ms = match text.admin_key.map(|key| admin_key_id(chat, text.epoch, key)) {
                None if read::is_cleared(kv, &chat, text.epoch)? => None,
                None => Some(text.until_ms).filter(|at| *at > sweep_ms),
                Some(key) => {
                    let live = admin_key(kv, &key)?;
                    access.retired.extend(live.is_none().then_some(key));
                    live.and_then(|split| split.expires_ms)
                }
            };
            access.until_ms = access.until_ms.max(until_ms);
        }
        Ok(access)
    }
}
