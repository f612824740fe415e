//! Queries on a shard's applied state.
//!
//! For a linearizable read, the caller must run ReadIndex first. Errors mean that the store failed
//! or is damaged.
//!
//! [`record`], [`header`], [`records()`], [`headers`] and [`object`] also return what a pending
//! deletion hides. To show content, use [`crate::view`].

use crate::limits::{IDEMPOTENCY_MS_MAX, SERVICES_MAX, STATEMENTS_BYTES_MAX};
use crate::objects::{ChunkRef, FileState, ObjectRef, ObjectRow, UploadRow};
use crate::rows::{
    ChatRow, ClearedRow, EpochRow, IdempotencyRow, KeySplitRow, KvResult, LeafState, Meta,
    OutboxRow, PolicyRow, RecordHeader, RecordRow, ServiceRow, has_level_4, missing, place,
    records, table,
};
use quorate_authz::deletion::restores::Restores;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{INVITES_MAX, IssuedInvite, Member};
use quorate_core::planted::forgotten;
use quorate_core::policy::{Margins, Policy};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::table::{Key, KeyPart, RowFormat, StartsWith, Table};
use quorate_core::types::{
    AccountId, BlobId, ChatId, CustodianId, DeviceId, EpochNo, KeyId, MessageId, PROFILE_EPOCH,
    PolicyId, PublicKey, ServiceId, SessionId, WallMs,
};
use quorate_protocol::api::DRAFT_KEY_PREFIX;
use quorate_protocol::api::objects::FILES_OF_MESSAGE_MAX;
use quorate_protocol::peer::{KeyRef, Receipt, SealSession, SealedItem, Vouched};
use std::collections::BTreeMap;
use std::ops::Range;

const POLICIES_READ_MAX: usize = 4096;
const STATEMENTS_MAX: usize = 1024;

/// A committed intent whose epoch has not opened. A new leader completes or abandons it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingIntent {
    pub(super) key: KeyRef,
    pub(super) epoch: EpochNo,
    pub(super) row: EpochRow,
    pub(super) undelivered: BTreeMap<CustodianId, (SessionId, SealedItem)>,
}

impl PendingIntent {
    pub fn key(&self) -> KeyRef {
        self.key
    }
    pub fn policy(&self) -> PolicyId {
        self.row.policy
    }
}

/// One undelivered sealed share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxItem {
    pub custodian: CustodianId,
    pub session: SessionId,
    pub item: SealedItem,
}

pub fn meta(kv: &dyn KvRead) -> KvResult<Meta> {
    Ok(table::META.get(kv, ())?.unwrap_or_default())
}

/// Returns the policy for new epochs.
pub fn current_policy(kv: &dyn KvRead) -> KvResult<Option<(Policy, Margins)>> {
    meta(kv)?.policy.map_or(Ok(None), |id| policy(kv, &id))
}

/// Like [`current_policy`], but does not parse the policy.
pub fn current_policy_id(kv: &dyn KvRead) -> KvResult<Option<(PolicyId, Margins)>> {
    let Some(id) = meta(kv)?.policy else { return Ok(None) };
    Ok(table::POLICY.get(kv, id)?.map(|row| (id, row.margins)))
}

pub fn policy(kv: &dyn KvRead, id: &PolicyId) -> KvResult<Option<(Policy, Margins)>> {
    let Some(row) = table::POLICY.get(kv, id)? else {
        return Ok(None);
    };
    let policy = Policy::from_canonical(&row.canonical)
        .map_err(|e| KvError(format!("policy {id} does not parse: {e}")))?;
    Ok(Some((policy, row.margins)))
}

pub fn chat(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<ChatRow>> {
    table::CHAT.get(kv, chat)
}

/// Whether a chat still exists although nobody can read or join it any more.
pub fn is_orphaned(kv: &dyn KvRead, id: &ChatId) -> KvResult<bool> {
    chat(kv, id)?.map_or(Ok(false), |row| table::CLOSURES.is_orphaned(kv, &row.summary))
}

/// Members of a chat in order of account, after `after`.
pub fn members(
    kv: &dyn KvRead,
    chat: &ChatId,
    after: Option<&AccountId>,
    limit: usize,
) -> KvResult<Vec<(AccountId, Member)>> {
    let found = table::MEMBER.under(chat).resume(after.map(|id| (chat, id))).rows(kv, limit)?;
    Ok(found.into_iter().map(|((_, account), member)| (account, member)).collect())
}

/// Returns a member with the role that it acts in. A closed account is a member of nothing.
pub fn member(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<Option<Member>> {
    let member = table::MEMBER.get(kv, (chat, account))?;
    Ok(match table::CLOSURES.succession(kv, chat)? {
        None => member,
        Some(_) if table::CLOSURES.is_closed(kv, account)? => None,
        // Custodians know no bans, so only the home can keep a banned account from inheriting a chat.
        Some(succession)
            if succession.acting_admin == Some(*account)
                && table::BAN.contains(kv, (chat, account))?
                && has_level_4(kv)? =>
        {
            member
        }
        Some(succession) => member.map(|member| succession.promote(account, member)),
    })
}

/// Returns the first epoch that an account may read, as a member or as a subscriber.
pub fn first_readable_epoch(
    kv: &dyn KvRead,
    id: &ChatId,
    account: &AccountId,
) -> KvResult<Option<EpochNo>> {
    if let Some(member) = member(kv, id, account)? {
        return first_epoch(kv, id, member.reads.start(), member.since_ms).map(Some);
    }
    let first = chat(kv, id)?.map_or(Ok(None), |row| first_public_epoch(kv, &row))?;
    Ok(if first.is_some() && table::CLOSURES.is_closed(kv, account)? { None } else { first })
}

/// Returns the first epoch that subscribers may read.
pub(crate) fn first_public_epoch(kv: &dyn KvRead, row: &ChatRow) -> KvResult<Option<EpochNo>> {
    let first = |from| first_epoch(kv, &row.summary.chat, from, row.summary.public_since_ms);
    row.summary.subscribers_from.map(first).transpose()
}

/// Returns the lowest number from `from_epoch` on that follows all epochs dated before `since_ms`.
///
/// Dates rise within a chat, so this is an exponential search. It usually reads one row.
pub fn first_epoch(
    kv: &dyn KvRead,
    chat: &ChatId,
    from_epoch: EpochNo,
    since_ms: WallMs,
) -> KvResult<EpochNo> {
    let (mut low, mut high) = (from_epoch, PROFILE_EPOCH);
    while since_ms > 0 && low < high {
        let probe = low + (high - low).min(low - from_epoch) / 2;
        match table::EPOCH.between((chat, probe), (chat, high)).first(kv)? {
            Some(((_, epoch), row)) if row.terms.is_before(since_ms) => {
                low = epoch + 1;
            }
            _ => high = probe,
        }
    }
    Ok(low)
}

/// Returns the first epoch from `from` on that was opened for messages.
pub(crate) fn opened_from(
    kv: &dyn KvRead,
    chat: &ChatId,
    from: EpochNo,
) -> KvResult<Option<EpochRow>> {
    let first = table::EPOCH.under(chat).from((chat, from)).first(kv)?;
    let first = first.filter(|((_, epoch), row)| *epoch < PROFILE_EPOCH && row.opened_ms.is_some());
    Ok(first.map(|(_, row)| row))
}

/// Whether an account is closed and all its chats are updated.
pub fn closing_is_complete(kv: &dyn KvRead, account: &AccountId) -> KvResult<bool> {
    Ok(!table::ACCOUNT.under(account).any(kv)? && table::CLOSURES.is_closed(kv, account)?)
}

/// Returns an invite that is neither revoked nor used up. It may have expired.
pub fn invite(kv: &dyn KvRead, chat: &ChatId, key: &PublicKey) -> KvResult<Option<IssuedInvite>> {
    table::INVITE.get(kv, (chat, key))
}

/// All invites of a chat in order of key, including expired ones.
pub fn invites(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Vec<(PublicKey, IssuedInvite)>> {
    let found = table::INVITE.under(chat).rows(kv, INVITES_MAX as usize)?;
    Ok(found.into_iter().map(|((_, key), invite)| (key, invite)).collect())
}

/// Returns a service credential, which may be revoked.
pub fn service(kv: &dyn KvRead, id: &ServiceId) -> KvResult<Option<ServiceRow>> {
    table::SERVICE.get(kv, id)
}

/// All service credentials in order of id, including revoked ones.
pub fn services(kv: &dyn KvRead) -> KvResult<Vec<ServiceRow>> {
    table::SERVICE.all().values(kv, SERVICES_MAX)
}

/// Chats that an account is a member of, in order of id, after `after`.
pub fn chats_of(
    kv: &dyn KvRead,
    account: &AccountId,
    after: Option<&ChatId>,
    limit: usize,
) -> KvResult<Vec<(ChatId, ChatRow)>> {
    let ids = table::ACCOUNT.under(account).resume(after.map(|id| (account, id)));
    ids.filter_map(kv, limit, |(_, id), _| Ok(chat(kv, &id)?.map(|row| (id, row))))
}

/// The first statement of a chat's chain.
pub fn genesis(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<Envelope>> {
    Ok(table::STATEMENT.get(kv, (chat, 0u64))?.map(|row| row.envelope))
}

/// Statements of a chat's chain from number `from` on, in order, up to [`STATEMENTS_BYTES_MAX`].
pub fn statements(kv: &dyn KvRead, chat: &ChatId, from: u64) -> KvResult<Vec<Vouched>> {
    let (mut out, mut bytes) = (Vec::new(), 0);
    for (_, value) in table::STATEMENT.under(chat).from((chat, from)).raw(kv, STATEMENTS_MAX)? {
        bytes += value.len();
        if bytes > STATEMENTS_BYTES_MAX && !out.is_empty() {
            break;
        }
        out.push(table::STATEMENT.decode_row(value)?);
    }
    Ok(out)
}

/// Chats in order of id, after `after`.
pub fn chats(
    kv: &dyn KvRead,
    after: Option<&ChatId>,
    limit: usize,
) -> KvResult<Vec<(ChatId, ChatRow)>> {
    table::CHAT.all().resume(after).rows(kv, limit)
}

/// Returns the list that a deletion statement about the chat's messages must name.
pub fn restores(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Restores> {
    Ok(table::RESTORES.get(kv, chat)?.unwrap_or_default())
}

pub fn cleared(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<ClearedRow>> {
    table::CLEARED.get(kv, chat)
}

/// Whether an epoch's messages and objects were all deleted. Their rows may still exist.
pub fn is_cleared(kv: &dyn KvRead, chat: &ChatId, epoch: EpochNo) -> KvResult<bool> {
    Ok(cleared(kv, chat)?.is_some_and(|row| epoch <= row.last_epoch))
}

pub fn record(kv: &dyn KvRead, chat: &ChatId, message: MessageId) -> KvResult<Option<RecordRow>> {
    if message > 0 && cleared(kv, chat)?.is_some_and(|row| message < row.next) {
        return Ok(None);
    }
    table::RECORD.get(kv, (chat, message))
}

/// Like [`record`], but loads no large ciphertext.
pub fn header(
    kv: &dyn KvRead,
    chat: &ChatId,
    message: MessageId,
) -> KvResult<Option<RecordHeader>> {
    if message > 0 && cleared(kv, chat)?.is_some_and(|row| message < row.next) {
        return Ok(None);
    }
    records::record_header(kv, chat, message)
}

/// Up to `limit` records with ids in `ids`, in order. Each can have a mebibyte; see [`View::page_end`](crate::view::View::page_end).
pub fn records(
    kv: &dyn KvRead,
    chat: &ChatId,
    ids: Range<MessageId>,
    limit: usize,
) -> KvResult<Vec<(MessageId, RecordRow)>> {
    let [profile, messages] = uncleared(kv, chat, ids)?;
    let profile = scan_ids(kv, table::RECORD, chat, profile, limit)?.pop();
    let limit = limit - usize::from(profile.is_some());
    let mut found = scan_ids(kv, table::RECORD, chat, messages, limit)?;
    if let Some(profile) = profile {
        found.insert(0, profile);
    }
    Ok(found)
}

/// Like [`records()`], but loads no large ciphertext.
pub fn headers(
    kv: &dyn KvRead,
    chat: &ChatId,
    ids: Range<MessageId>,
    limit: usize,
) -> KvResult<Vec<(MessageId, RecordHeader)>> {
    let mut found = Vec::new();
    for mut ids in uncleared(kv, chat, ids)? {
        while !ids.is_empty() && found.len() < limit {
            let large = scan_ids(kv, table::LARGE_RECORD, chat, ids.clone(), 1)?.pop();
            let before = ids.start..large.map_or(ids.end, |(id, _)| id);
            ids.start = before.end.saturating_add(1);
            let small = scan_ids(kv, table::RECORD, chat, before, limit - found.len())?;
            found.extend(small.iter().map(|(id, row)| (*id, RecordHeader::from(row))));
            found.extend(large.filter(|_| found.len() < limit));
        }
    }
    Ok(found)
}

/// Splits `ids` into the profile and the messages that were not cleared.
fn uncleared(
    kv: &dyn KvRead,
    chat: &ChatId,
    ids: Range<MessageId>,
) -> KvResult<[Range<MessageId>; 2]> {
    let first_kept = cleared(kv, chat)?.map_or(1, |row| row.next);
    Ok([ids.start..ids.end.min(1), ids.start.max(first_kept)..ids.end])
}

/// Reads a table whose keys are a chat and a message id.
pub(crate) fn scan_ids<T: RowFormat<Owned = T>>(
    kv: &dyn KvRead,
    table: Table<(ChatId, MessageId), T>,
    chat: &ChatId,
    ids: Range<MessageId>,
    limit: usize,
) -> KvResult<Vec<(MessageId, T)>> {
    if ids.is_empty() || limit == 0 {
        return Ok(Vec::new());
    }
    let scan = table.between((chat, ids.start), (chat, ids.end));
    scan.decode_with(kv, limit, |key, value| {
        Ok((table.decode_key(key)?.1, table.decode_row(value)?))
    })
}

/// Returns the key that opens an epoch's records, unless the epoch has ended.
pub fn current_key(kv: &dyn KvRead, chat: &ChatId, number: EpochNo) -> KvResult<Option<KeyId>> {
    Ok(epoch(kv, chat, number)?.filter(|row| !row.ended).map(|row| row.key_id))
}

pub fn epoch(kv: &dyn KvRead, chat: &ChatId, epoch: EpochNo) -> KvResult<Option<EpochRow>> {
    table::EPOCH.get(kv, (chat, epoch))
}

/// Returns the last `limit` of these epochs of a chat, newest first, without the profile's.
pub fn last_epochs(
    kv: &dyn KvRead,
    chat: &ChatId,
    numbers: Range<EpochNo>,
    limit: usize,
) -> KvResult<Vec<(EpochNo, EpochRow)>> {
    let numbers = numbers.start..numbers.end.min(PROFILE_EPOCH);
    if numbers.is_empty() {
        return Ok(Vec::new());
    }
    let scan = table::EPOCH.between((chat, numbers.start), (chat, numbers.end)).reverse();
    Ok(scan.rows(kv, limit)?.into_iter().map(|((_, number), row)| (number, row)).collect())
}

pub fn key_split(kv: &dyn KvRead, key_id: &KeyId) -> KvResult<Option<KeySplitRow>> {
    table::KEY_SPLIT.get(kv, key_id)
}

/// Returns the epoch that uses a key. Abandoned and retired keys have none.
pub fn epoch_of(kv: &dyn KvRead, key: &KeyRef) -> KvResult<Option<(EpochNo, EpochRow)>> {
    match key_split(kv, &key.key_id)? {
        Some(d) if d.chat == key.chat && d.abandoned_ms.is_none() => {
            let row = epoch(kv, &d.chat, d.epoch)?;
            Ok(row.filter(|row| row.key_id == key.key_id && !row.ended).map(|row| (d.epoch, row)))
        }
        _ => Ok(None),
    }
}

/// Returns under whose id an idempotency key is stored. All devices of an account share a draft's.
pub fn key_owner(
    kv: &dyn KvRead,
    (account, device): (AccountId, DeviceId),
    idempotency: &str,
) -> KvResult<DeviceId> {
    let is_shared = idempotency.starts_with(DRAFT_KEY_PREFIX) && has_level_4(kv)?;
    Ok(if is_shared { DeviceId(account.0) } else { device })
}

/// Returns the original result for an idempotency key, even if it has expired.
///
/// A deleted chat has no results, although their rows stay until they expire.
pub fn first_result(
    kv: &dyn KvRead,
    chat: &ChatId,
    device: &DeviceId,
    idempotency: &str,
) -> KvResult<Option<IdempotencyRow>> {
    let row = table::IDEMPOTENCY.get(kv, (idempotency, chat, device))?;
    if row.is_some() && !table::CHAT.contains(kv, chat)? {
        return Ok(None);
    }
    Ok(row.filter(|row| !forgotten(row.at_ms)))
}

/// Whether a `Sweep` at `now_ms` would find idempotency keys to delete.
pub fn has_expired_results(kv: &dyn KvRead, now_ms: WallMs) -> KvResult<bool> {
    let oldest = earliest_ms(kv, table::IDEMPOTENCY_TIME)?;
    Ok(oldest.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) >= IDEMPOTENCY_MS_MAX))
}

pub fn session(kv: &dyn KvRead, id: &SessionId) -> KvResult<Option<SealSession>> {
    table::SESSION.get(kv, id)
}

/// Intents that are neither open nor abandoned, after `after`, in order of chat.
pub fn pending_intents(
    kv: &dyn KvRead,
    after: Option<&ChatId>,
    limit: usize,
) -> KvResult<Vec<PendingIntent>> {
    let chats = table::INTENT.all().resume(after).keys(kv, limit)?;
    chats.iter().filter_map(|chat| pending_intent(kv, chat).transpose()).collect()
}

pub fn pending_intent(kv: &dyn KvRead, id: &ChatId) -> KvResult<Option<PendingIntent>> {
    let Some((epoch_no, key_id)) = chat(kv, id)?.and_then(|c| c.intent) else {
        return Ok(None);
    };
    let row = epoch(kv, id, epoch_no)?
        .filter(|r| r.key_id == key_id)
        .ok_or_else(|| missing("intent", id))?;
    let (key, undelivered) = (KeyRef { chat: *id, key_id }, undelivered(kv, &row)?);
    Ok(Some(PendingIntent { key, epoch: epoch_no, row, undelivered }))
}

/// Returns the shares of a committed key split that are in the outbox.
pub fn undelivered(
    kv: &dyn KvRead,
    row: &EpochRow,
) -> KvResult<BTreeMap<CustodianId, (SessionId, SealedItem)>> {
    let (mut undelivered, key_id) = (BTreeMap::new(), row.key_id);
    for leaf in row.leaves.iter().filter(|l| l.state == LeafState::Pending) {
        let Some(session) = leaf.session else {
            continue;
        };
        let key = (&leaf.custodian, session, key_id);
        if let Some(row) = table::OUTBOX.get(kv, key)? {
            undelivered.insert(leaf.custodian.clone(), (session, item(row, key_id)));
        }
    }
    Ok(undelivered)
}

/// Undelivered shares for one custodian, in order of session and key id, after `after`.
pub fn outbox(
    kv: &dyn KvRead,
    custodian: &CustodianId,
    after: Option<(SessionId, KeyId)>,
    limit: usize,
) -> KvResult<Vec<OutboxItem>> {
    let after = after.map(|(session, key_id)| (custodian, session, key_id));
    let found = table::OUTBOX.under(custodian).resume(after).rows(kv, limit)?;
    let to_item = |((custodian, session, key_id), row)| OutboxItem {
        custodian,
        session,
        item: item(row, key_id),
    };
    Ok(found.into_iter().map(to_item).collect())
}

/// Abandonments one custodian has not confirmed.
pub fn abandoned(kv: &dyn KvRead, custodian: &CustodianId, limit: usize) -> KvResult<Vec<KeyRef>> {
    let found = table::ABANDONED.under(custodian).rows(kv, limit)?;
    Ok(found.into_iter().map(|((_, key_id), chat)| KeyRef { chat: ChatId(chat), key_id }).collect())
}

/// Returns the earliest time in a table whose keys begin with one, such as [`table::TIMER`].
pub fn earliest_ms<K: Key + StartsWith<WallMs>, R: RowFormat>(
    kv: &dyn KvRead,
    table: Table<K, R>,
) -> KvResult<Option<WallMs>> {
    let first = table.all().raw(kv, 1)?.pop();
    Ok(first.and_then(|(key, _)| WallMs::read(&mut key.get(1..)?)))
}

pub fn under_replicated_epochs(kv: &dyn KvRead, limit: usize) -> KvResult<Vec<(ChatId, EpochNo)>> {
    table::UNDER_REPLICATED.all().keys(kv, limit)
}

/// Journalled receipts, oldest first.
pub fn receipts(kv: &dyn KvRead, limit: usize) -> KvResult<Vec<Receipt>> {
    table::RECEIPT.all().values(kv, limit)
}

/// Returns a page of receipts and the cursor for the next one. The first cursor is empty.
pub fn receipts_after(
    kv: &dyn KvRead,
    after: &[u8],
    limit: usize,
) -> KvResult<(Vec<Receipt>, Option<Vec<u8>>)> {
    let after = [&[table::RECEIPT.id.number], after].concat();
    let (keys, receipts): (Vec<_>, _) =
        table::RECEIPT.all().after_stored(&after).rows(kv, limit)?.into_iter().unzip();
    Ok((receipts, keys.last().map(place)))
}

/// Every policy that was ever set, in order of id.
pub fn policies(kv: &dyn KvRead) -> KvResult<Vec<(PolicyId, PolicyRow)>> {
    table::POLICY.all().rows(kv, POLICIES_READ_MAX)
}

fn item(row: OutboxRow, key_id: KeyId) -> SealedItem {
    let OutboxRow { chat, epoch, policy, commitment, origin, sealed, terms, expires_ms, exemption } =
        row;
    SealedItem {
        chat,
        epoch,
        key_id,
        policy,
        commitment,
        origin,
        sealed,
        terms,
        expires_ms,
        exemption,
    }
}

/// Returns an upload, which may have expired.
pub fn upload(kv: &dyn KvRead, of: &ObjectRef) -> KvResult<Option<UploadRow>> {
    table::UPLOAD.get(kv, of)
}

pub fn object(kv: &dyn KvRead, of: &ObjectRef) -> KvResult<Option<ObjectRow>> {
    let cleared = cleared(kv, &of.chat)?.map(|row| row.last_epoch);
    let row: Option<ObjectRow> = table::OBJECT.get(kv, of)?;
    Ok(row.filter(|row| Some(row.header.epoch) > cleared))
}

/// Returns an object's encrypted manifest.
pub fn manifest(kv: &dyn KvRead, of: &ObjectRef) -> KvResult<Option<Vec<u8>>> {
    table::MANIFEST.get(kv, of)
}

/// Finds an upload or object by its idempotency key.
pub fn upload_id(
    kv: &dyn KvRead,
    chat: &ChatId,
    device: &DeviceId,
    idempotency: &str,
) -> KvResult<Option<BlobId>> {
    table::UPLOAD_KEY.get(kv, (chat, device, idempotency))
}

/// Returns what an upload or object belongs to, unless it is from level 3.
pub fn file_state(kv: &dyn KvRead, of: &ObjectRef) -> KvResult<Option<FileState>> {
    Ok(table::FILE.get(kv, of)?.map(|row| row.state))
}

/// Returns the files of a message.
pub fn files_of(kv: &dyn KvRead, chat: &ChatId, id: MessageId) -> KvResult<Vec<BlobId>> {
    let keys = table::MESSAGE_FILE.under((chat, id)).keys(kv, FILES_OF_MESSAGE_MAX)?;
    Ok(keys.into_iter().map(|(.., blob)| blob).collect())
}

/// A page of objects. Behind many hidden ones, it can be empty and still have a successor.
#[derive(Debug, Default)]
pub struct ObjectPage {
    pub rows: Vec<(BlobId, ObjectRow)>,
    pub next: Option<BlobId>,
}

/// The objects of a chat that `read` finds, in order of id, after `after`.
pub fn objects_by(
    kv: &dyn KvRead,
    chat: &ChatId,
    after: Option<&BlobId>,
    limit: usize,
    read: impl Fn(&dyn KvRead, &ObjectRef) -> KvResult<Option<ObjectRow>>,
) -> KvResult<ObjectPage> {
    const PASSED_MAX: usize = 4096;
    let after = after.map(|&blob| ObjectRef { chat: *chat, blob });
    let (mut all, mut page) =
        (table::OBJECT.under::<ChatId>(chat).resume(after), ObjectPage::default());
    for _ in 0..PASSED_MAX {
        page.next = all.next_page(kv, 1)?.pop().map(|(of, _)| of.blob);
        let Some(blob) = page.next else { break };
        page.rows.extend(read(kv, &ObjectRef { chat: *chat, blob })?.map(|row| (blob, row)));
        if page.rows.len() >= limit {
            break;
        }
    }
    Ok(page)
}

/// Index and tag of an upload's or object's chunks from `from` on.
pub fn chunks(
    kv: &dyn KvRead,
    of: &ObjectRef,
    from: u32,
    limit: usize,
) -> KvResult<Vec<(u32, [u8; 16])>> {
    let found = table::CHUNK.under(of).from((of, from)).rows(kv, limit)?;
    Ok(found.into_iter().map(|((_, index), tag)| (index, tag)).collect())
}

/// Returns the tag of a chunk's current version.
pub fn tag(kv: &dyn KvRead, of: &ObjectRef, index: u32) -> KvResult<Option<[u8; 16]>> {
    table::CHUNK.get(kv, (of, index))
}

/// All chunks that a node of this shard should have, in order, after `after`.
pub fn chunks_after(
    kv: &dyn KvRead,
    after: Option<&ChunkRef>,
    limit: usize,
) -> KvResult<Vec<ChunkRef>> {
    let after = after.map(|chunk| (chunk.of, chunk.index));
    let found = table::CHUNK.all().resume(after).rows(kv, limit)?;
    Ok(found.into_iter().map(|((of, index), tag)| ChunkRef { of, index, tag }).collect())
}

/// Returns the newest statement of an account that got its number here, with that number.
pub fn account_statement(kv: &dyn KvRead, id: &AccountId) -> KvResult<Option<(u64, Vouched)>> {
    table::ACCOUNT_STATEMENT.get(kv, id)
}
