//! Legal holds: while custodians who can open keys together hold a chat, the home preserves what
//! is removed from it. Only a disclosure order reads these rows.
//!
//! ```text
//!  no row ─holders satisfy a policy─▶ in force ─they no longer do─▶ ended ─a day─▶ rows dropped
//!                                        ▲────────── they do again ───┘
//! ```
//!
//! Deletions go on as usual, so a preserved item's key is soon retired. The home keeps the split of
//! each key that is retired meanwhile. Lists of record keys are large, so it keeps only one for each
//! epoch and *era*: a time in which the holders stay the same.
//!
//! Invariant: an item that was removed in an era is encrypted under a key that was in use in that
//! era, or it is on the list of the era's first key. So it needs no key that other holders let go.
//!
//! Removed rows move to tables that no query of a user reads, so none can show them by mistake.
//! Postponing the deletion would show members what its author has deleted. On the new key's list,
//! the records would open for every reader's grant. Asking the custodians before each deletion
//! would stop deletions whenever they are away.
//!
//! The holders must satisfy a policy, so one custodian cannot make a home keep content. The rows
//! outlast the hold by a day, so that a late renewal or a custodian's rollback does not lose them.

use super::read::{has_waited, retired};
use super::rows::{Era, HoldRow, Preserved};

use crate::command::RetiredKeyId;
use crate::limits::BATCH_ITEMS_MAX;
use crate::moves::repair::is_owed;
use crate::moves::state;
use crate::objects::{ObjectRef, ObjectRow};
use crate::read;
use crate::rows::{EpochRow, KvResult, LeafState, RecordRow, table};
use crate::view::withheld::{is_withheld, shown_object};
use quorate_core::policy::Policy;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{
    BlobId, ChatId, CustodianId, EpochNo, KeyId, MessageId, PolicyId, Revision, WallMs,
};
use quorate_protocol::peer::{Holds, KeyRef};
use std::collections::{BTreeMap, BTreeSet};

/// The custodians that hold a chat.
pub type Holders = BTreeSet<CustodianId>;

/// A record, with an era unless users see it.
pub type EraRecord = (MessageId, RecordRow, Option<Era>);

/// The policies of a shard's present and future keys.
pub(crate) struct PoliciesInUse(Vec<Policy>);

impl PoliciesInUse {
    pub(crate) fn read(kv: &dyn KvRead) -> KvResult<Self> {
        let mut ids = state::recent_policies(kv)?;
        ids.extend(state::key_counts(kv)?.into_iter().map(|(class, _)| class.policy));
        load_policies(kv, &ids).map(Self)
    }

    /// Whether `holders` can open a key in use, or one that the chat's `row` has preserved.
    pub(crate) fn can_open(
        &self,
        kv: &dyn KvRead,
        row: Option<&HoldRow>,
        holders: &Holders,
    ) -> KvResult<bool> {
        let suffice = |all: &[Policy]| all.iter().any(|policy| policy.satisfied_by(holders));
        let preserved = || row.map_or(Ok(Vec::new()), |row| load_policies(kv, &row.policies));
        Ok(suffice(&self.0) || suffice(&preserved()?))
    }
}

fn load_policies(kv: &dyn KvRead, ids: &BTreeSet<PolicyId>) -> KvResult<Vec<Policy>> {
    let found = ids.iter().filter_map(|id| read::policy(kv, id).transpose());
    found.map(|found| Ok(found?.0)).collect()
}

/// Returns the chats whose rows differ from what the custodians report, with their new holders.
///
/// `reports` has every trusted custodian, with `None` for one that has not answered. That one keeps
/// the holds that the rows give it. `is_own` selects the chats of this shard.
pub fn changes(
    kv: &dyn KvRead,
    reports: &BTreeMap<CustodianId, Option<Holds>>,
    is_own: impl Fn(&ChatId) -> bool,
) -> KvResult<Vec<(ChatId, Holders)>> {
    let reported = reports.values().flatten().flat_map(|holds| &holds.chats);
    let mut known = BTreeMap::from_iter(reported.map(|chat| (*chat, Holders::new())));
    let mut rows = table::HOLDERS.all();
    while let page = rows.next_page(kv, BATCH_ITEMS_MAX)?
        && !page.is_empty()
    {
        known.extend(page);
    }
    known.retain(|chat, _| is_own(chat));
    if known.is_empty() {
        return Ok(Vec::new());
    }
    let listed = |holds: &Holds| (BTreeSet::from_iter(holds.chats.clone()), holds.is_partial);
    let reports = reports.iter().map(|(id, holds)| (id, holds.as_ref().map(listed)));
    let reports = Vec::from_iter(reports.map(|(id, said)| (id, said.unwrap_or(([].into(), true)))));
    let (policies, mut changes) = (PoliciesInUse::read(kv)?, Vec::new());
    for (chat, before) in known {
        let holding = reports.iter().filter(|(id, (chats, is_partial))| {
            chats.contains(&chat) || *is_partial && before.contains(*id)
        });
        let holders = Holders::from_iter(holding.map(|(id, _)| (*id).clone()));
        let row = table::HOLD.get(kv, chat)?;
        let can_open = policies.can_open(kv, row.as_ref(), &holders)?;
        // Otherwise one custodian could fill the table with ids that it makes up.
        let is_stored = can_open || !before.is_empty() || table::CHAT.contains(kv, chat)?;
        if is_stored && holders != before || can_open != row.is_some_and(|row| row.is_in_force()) {
            changes.push((chat, holders));
        }
    }
    Ok(changes)
}

/// Counts the holds whose holders can open a new key, up to `limit` rows.
pub fn count(kv: &dyn KvRead, limit: usize) -> KvResult<usize> {
    let Some((policy, _)) = read::current_policy(kv)? else { return Ok(0) };
    let rows = table::HOLD.all().values(kv, limit)?;
    Ok(rows.iter().filter(|row| policy.satisfied_by(&row.holders)).count())
}

/// Returns a preserved object, also during the day after its hold has ended.
pub fn stored_object(kv: &dyn KvRead, of: &ObjectRef) -> KvResult<Option<ObjectRow>> {
    let Some(row) = table::HOLD.get(kv, of.chat)? else { return Ok(None) };
    let found = table::PRESERVED_OBJECT.get(kv, (of.chat, row.first_ms, of.blob))?;
    Ok(found.map(|preserved| preserved.row))
}

/// Like [`stored_object`], for the split of a retired key. Also returns [`HoldRow::first_ms`].
pub fn stored_key(
    kv: &dyn KvRead,
    key: &KeyRef,
) -> KvResult<Option<(WallMs, Preserved<EpochRow>)>> {
    let Some(row) = table::HOLD.get(kv, key.chat)? else { return Ok(None) };
    let found = table::PRESERVED_KEY.get(kv, (key.chat, row.first_ms, key.key_id))?;
    Ok(found.map(|preserved| (row.first_ms, preserved)))
}

/// Whether `custodian` must not be asked to erase a key yet, because a holder lacks its share.
///
/// That holder would refuse the share afterwards, and the others could no longer repair it. Audits
/// expect the request, so after a day it waits only for a holder whose share is in the outbox.
pub fn delays_erasure(
    kv: &dyn KvRead,
    id: &RetiredKeyId,
    custodian: &CustodianId,
) -> KvResult<bool> {
    let Some(hold) = Hold::in_force(kv, &id.chat)? else { return Ok(false) };
    let (Some(split), Some(row)) = (hold.split(kv, id.key_id)?, retired(kv, id)?) else {
        return Ok(false);
    };
    let mut is_awaited = false;
    for leaf in split.leaves.iter().filter(|leaf| is_owed(&split, &leaf.custodian)) {
        let is_in_outbox = leaf.state == LeafState::Pending;
        if is_in_outbox && leaf.custodian == *custodian {
            return Ok(true);
        }
        is_awaited |=
            is_in_outbox || table::MISSING_SHARE.contains(kv, (&leaf.custodian, id.key_id))?;
    }
    Ok(is_awaited && !has_waited(kv, row.retired_ms)?)
}

/// A hold in force, and what it has preserved.
#[derive(Clone, Debug)]
pub struct Hold {
    pub(crate) chat: ChatId,
    pub(crate) row: HoldRow,
}

impl Hold {
    pub fn in_force(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<Self>> {
        let row = table::HOLD.get(kv, chat)?.filter(HoldRow::is_in_force);
        Ok(row.map(|row| Self { chat: *chat, row }))
    }

    /// Returns the time since which nothing is missing. A restore loses what followed its backup.
    pub fn since_ms(&self, kv: &dyn KvRead) -> KvResult<WallMs> {
        Ok(self.row.since_ms.max(read::meta(kv)?.backup.restored_ms))
    }

    /// Whether rows of a cleared or deleted chat still wait to be preserved.
    pub fn has_backlog(&self, kv: &dyn KvRead) -> KvResult<bool> {
        let chat = &self.chat;
        let Some(cleared) = read::cleared(kv, chat)? else { return Ok(false) };
        let items = table::EPOCH_ITEM.under(chat).through((chat, cleared.last_epoch));
        Ok(items.any(kv)? || table::RECORD.between((chat, 1), (chat, cleared.next)).any(kv)?)
    }

    /// Returns the next records that are not removed, also those that a pending deletion hides.
    ///
    /// These come with the present era, as if they had just been preserved.
    pub fn live_records(&self, kv: &dyn KvRead, from: MessageId) -> KvResult<Vec<EraRecord>> {
        /// Each record can have a mebibyte.
        const STEP: usize = 16;
        let with_era = |(id, row): (MessageId, RecordRow)| {
            Ok((id, row, is_withheld(kv, &self.chat, id)?.then_some(self.row.era)))
        };
        let found = read::records(kv, &self.chat, from..MessageId::MAX, STEP)?;
        found.into_iter().map(with_era).collect()
    }

    /// Returns the present era if a pending deletion hides this live object.
    pub fn era_of_hidden(&self, kv: &dyn KvRead, blob: BlobId) -> KvResult<Option<Era>> {
        let shown = shown_object(kv, &ObjectRef { chat: self.chat, blob })?;
        Ok(shown.is_none().then_some(self.row.era))
    }

    /// Returns the first preserved revision at or after this one.
    pub fn record_from(
        &self,
        kv: &dyn KvRead,
        (id, revision): (MessageId, Revision),
    ) -> KvResult<Option<(MessageId, Preserved<RecordRow>)>> {
        let (chat, first_ms) = (self.chat, self.row.first_ms);
        let all = table::PRESERVED_RECORD.under((chat, first_ms));
        let found = all.from((chat, first_ms, id, revision)).first(kv)?;
        Ok(found.map(|((_, _, id, _), preserved)| (id, preserved)))
    }

    pub fn has_record(&self, kv: &dyn KvRead, id: MessageId, revision: Revision) -> KvResult<bool> {
        table::PRESERVED_RECORD.contains(kv, (self.chat, self.row.first_ms, id, revision))
    }

    /// Returns up to `limit` preserved objects in order of id.
    pub fn objects(
        &self,
        kv: &dyn KvRead,
        after: Option<BlobId>,
        limit: usize,
    ) -> KvResult<Vec<(BlobId, Preserved<ObjectRow>)>> {
        let (chat, first_ms) = (self.chat, self.row.first_ms);
        let all = table::PRESERVED_OBJECT.under((chat, first_ms));
        let found = all.resume(after.map(|blob| (chat, first_ms, blob))).rows(kv, limit)?;
        Ok(found.into_iter().map(|((.., blob), preserved)| (blob, preserved)).collect())
    }

    /// Returns the key that opens an item of `epoch` that `own` encrypted, and `era` preserved.
    ///
    /// If its epoch ended before the hold began, that is a key of which no split is left.
    pub fn key_for(
        &self,
        kv: &dyn KvRead,
        era: Era,
        epoch: EpochNo,
        own: KeyId,
    ) -> KvResult<KeyId> {
        let (chat, first_ms) = (self.chat, self.row.first_ms);
        let current = read::current_key(kv, &chat, epoch)?;
        let lists = || table::PRESERVED_LIST.under((chat, first_ms, epoch));
        // The rows of a cleared chat may be preserved in a later era than its last key.
        let last = lists().reverse().first(kv)?.filter(|_| current.is_none());
        let era = last.map_or(era, |((.., last), _)| era.min(last));
        let retired = table::PRESERVED_KEY.get(kv, (chat, first_ms, own))?;
        if current == Some(own) || retired.is_some_and(|key| key.era >= era) {
            return Ok(own);
        }
        let first = lists().from((chat, first_ms, epoch, era)).first(kv)?;
        Ok(first.map(|(_, key_id)| key_id).or(current).unwrap_or(own))
    }

    /// Returns the split of a key that was retired during the hold.
    pub fn split(&self, kv: &dyn KvRead, key_id: KeyId) -> KvResult<Option<EpochRow>> {
        let found = table::PRESERVED_KEY.get(kv, (self.chat, self.row.first_ms, key_id))?;
        Ok(found.map(|preserved| preserved.row))
    }
}
