//! Loads and decrypts records, and fetches the keys that are not leased.
//!
//! Small reads run on the async runtime, because a thread hop would cost more than they do.
//! Records are loaded only in a [`Turn`], and are not kept while their keys are fetched.

use crate::access::{AuthorizedCaller, HeldGrant};
use crate::context::Context;
use crate::context::large_reads::{SMALL_READ_BYTES_MAX, Turn};
use crate::context::leases::LeasedKey;
use crate::data_keys::DataKeys;
use crate::error::{OperationError, Result, denied, no_chat, not_done, not_found};
use crate::shard::blocking;
use quorate_authz::grant::GrantRefusal;
use quorate_core::crypto::message::{MessageKey, RECORD_OVERHEAD};
use quorate_core::types::{AccountId, ChatId, EpochNo, KeyId, MessageId, WallMs};
use quorate_home::annotations::{end_of_runs, records_without};
use quorate_home::dates::{Direction, PageGaps};
use quorate_home::deletion::list::{Ciphertext, Opener};
use quorate_home::rows::{ChatRow, RecordHeader, RecordRow};
use quorate_home::view::{LastRecords, View};
use quorate_home::{PAGE_BYTES_MAX, marks, read};
use quorate_http::home_api::HomeError;
use quorate_platform::panics;
use quorate_protocol::api::{Annotation, ContentText, JsonText, MessageText, RawMessage};
use quorate_protocol::peer::{KeyRef, Reason};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

type Records = Vec<(MessageId, RecordRow)>;
type LeasedKeys = BTreeMap<KeyId, LeasedKey>;
type MissingKeys = BTreeMap<KeyId, EpochNo>;

/// The most JSON that a page needs for a message, beyond the length of its ciphertext.
const FIELDS_BYTES_MAX: usize = 352;
const PAGE_START: &[u8] = br#"{"messages":["#;
const NOT_AN_OBJECT: &str = "its content is not a JSON object";

/// Which records a page has.
#[derive(Clone, Copy)]
pub struct Wanted {
    pub limit: usize,
    pub annotations: bool,
}

/// A [`Page`](quorate_protocol::api::Page) whose JSON is written up to its last message.
pub struct RawPage {
    json: Vec<u8>,
    skipped: u64,
    next: Option<MessageId>,
    gaps: PageGaps,
}

impl RawPage {
    fn append(&mut self, later: &Self) {
        let messages = &later.json[PAGE_START.len()..];
        if self.json.len() > PAGE_START.len() && !messages.is_empty() {
            self.json.push(b',');
        }
        self.json.extend_from_slice(messages);
        self.skipped += later.skipped;
        self.gaps.closed.extend(&later.gaps.closed);
    }

    pub fn finish(mut self) -> JsonText {
        write_field(&mut self.json, r#"],"skipped":"#, self.skipped);
        write_field(&mut self.json, r#","next":"#, self.next);
        write_field(&mut self.json, r#","closed":"#, &self.gaps.closed);
        write_field(&mut self.json, r#","beyond":"#, self.gaps.beyond);
        write_field(&mut self.json, r#","next_open":"#, self.gaps.next_open);
        self.json.push(b'}');
        JsonText(self.json)
    }
}

/// Opens the records that one data key encrypted.
pub struct RecordKeys {
    source: KeySource,
    date_ms: Option<WallMs>,
}

enum KeySource {
    Own(MessageKey),
    /// A deletion has replaced that key, and its successor has a list of record keys.
    Listed(Opener),
}

impl RecordKeys {
    fn new(cx: &Context, lease: &LeasedKey, key_id: KeyId) -> Self {
        let listed = || KeySource::Listed(cx.opener(lease));
        let source = lease.message_key(key_id).map_or_else(listed, KeySource::Own);
        Self { source, date_ms: lease.facts.terms.date_ms }
    }

    /// For the records of `epoch`, if its key is not in a lease.
    pub fn of_opener(cx: &Context, opener: Opener, chat: &ChatId, epoch: EpochNo) -> Result<Self> {
        let date_ms = cx.key_facts(chat, epoch)?.terms.date_ms;
        Ok(Self { source: KeySource::Listed(opener), date_ms })
    }
}

/// Returns the first messages in `ids`. The caller must have run ReadIndex.
pub async fn page(
    data_keys: &Arc<DataKeys>,
    who: &AuthorizedCaller,
    chat: ChatId,
    ids: Range<MessageId>,
    wanted: Wanted,
) -> Result<RawPage> {
    let (from, end) = (ids.start, ids.end);
    let (mut keys, mut is_large) = (LeasedKeys::new(), false);
    // An attempt is repeated only with more keys, or with a turn for large reads.
    loop {
        let (work, allowed) = (data_keys.cx.clone(), who.clone());
        let attempt = in_turn(data_keys, who.account(), is_large, move |turn| {
            let turn = is_large.then_some(turn);
            let loaded = load(&work, &chat, &allowed.account(), from, wanted, turn)?;
            let Some(Loaded { records, earlier, next }) = loaded else {
                return Ok((Attempt::Large, keys));
            };
            let mut attempt = open_page(&work, &allowed, &chat, records, end, next, &mut keys)?;
            if let Attempt::Done(page) = &mut attempt {
                page.skipped += earlier;
            }
            Result::<_>::Ok((attempt, keys))
        });
        let (attempt, known) = attempt.await??;
        keys = known;
        match attempt {
            Attempt::Done(page) => return Ok(page),
            Attempt::Large => is_large = true,
            Attempt::Missing(missing) => {
                for (key_id, lease) in Box::pin(data_keys.keys(chat, missing, who)).await {
                    keys.insert(key_id, lease?);
                }
            }
        }
    }
}

/// Like [`page`], for the last messages in `ids`. Its `next` is the end of the earlier ids.
pub async fn last_page(
    data_keys: &Arc<DataKeys>,
    who: &AuthorizedCaller,
    chat: ChatId,
    ids: Range<MessageId>,
    wanted: Wanted,
) -> Result<RawPage> {
    let (cx, allowed, account) = (data_keys.cx.clone(), who.clone(), who.account());
    let (first, before) = (ids.start, ids.end);
    let walk = move |_: &Turn| {
        let shard = cx.shard(&chat);
        shard.chat(&chat)?;
        let Wanted { limit, annotations } = wanted;
        let (LastRecords { mut headers, mut small, mut end }, earlier) =
            shard.view_as((&chat, &account), |_, view| {
                let last = view.last_records(first..before, limit, annotations)?;
                let earlier = if last.end > first { 0 } else { view.count_earlier(first..before)? };
                Ok((last, earlier))
            })?;
        let messages = headers.iter().map(|(id, header)| (*id, header.epoch));
        let gaps = find_gaps(&cx, &allowed, &chat, messages, Direction::Backwards)?;
        if let Some(beyond) = gaps.beyond {
            headers.retain(|(id, _)| *id > beyond.id);
            small.retain(|(id, _)| *id > beyond.id);
            end = first;
        }
        let bytes: usize = small.iter().map(|(_, row)| row.sealed.len()).sum();
        if small.len() < headers.len() || bytes > SMALL_READ_BYTES_MAX {
            return Ok((Attempt::Large, headers, end, gaps, earlier));
        }
        small.reverse();
        let (next, mut keys) = ((end > first).then_some(end), LeasedKeys::new());
        let attempt = open_page(&cx, &allowed, &chat, small, before, next, &mut keys)?;
        Result::<_>::Ok((attempt, headers, end, gaps, earlier))
    };
    let (attempt, mut headers, mut end, gaps, mut earlier) =
        in_turn(data_keys, account, false, walk).await??;
    let next_open = gaps.next_open.filter(|before| *before > first);
    let mut gaps = PageGaps { closed: Vec::new(), next_open, ..gaps };
    if let Attempt::Done(mut page) = attempt {
        (page.gaps.beyond, page.gaps.next_open) = (gaps.beyond, next_open);
        page.skipped += earlier;
        return Ok(page);
    }
    // The page is large or needs keys from custodians, so it is read again, forwards.
    let mut bytes = 0;
    let is_too_much = |(_, header): &(MessageId, RecordHeader)| {
        bytes += header.bytes;
        bytes > PAGE_BYTES_MAX
    };
    if let Some(count @ 1..) = headers.iter().position(is_too_much) {
        headers.truncate(count);
        (end, gaps, earlier) = (headers[count - 1].0, PageGaps::default(), 0);
    }
    let next = (end > first).then_some(end);
    let mut all = RawPage { json: PAGE_START.to_vec(), skipped: earlier, next, gaps };
    // A page ends early at large messages, even at those that the reader has hidden.
    while let Some(&(from, _)) = headers.last() {
        let wanted = Wanted { limit: headers.len(), ..wanted };
        let part = page(data_keys, who, chat, from..ids.end, wanted).await?;
        all.append(&part);
        headers.retain(|(id, _)| *id > from && part.next.is_some_and(|next| *id >= next));
    }
    Ok(all)
}

/// Runs `work` in a turn, and a large read on a blocking thread.
async fn in_turn<T: Send + 'static>(
    data_keys: &DataKeys,
    account: AccountId,
    is_large: bool,
    work: impl FnOnce(&Turn) -> T + Send + 'static,
) -> Result<T> {
    if is_large {
        let turn = data_keys.large_reads.turn(account).await;
        return blocking(move || (work(&turn), turn)).await.map(|(done, _turn)| done);
    }
    let turn = data_keys.large_reads.small_turn(account).await;
    // Further reads now queue for a turn. In the runtime's queue, they would delay raft's tasks.
    tokio::task::yield_now().await;
    Ok(work(&turn))
}

/// How an attempt to read a page ended. It keeps no records, so a waiting reader needs no memory.
enum Attempt {
    Done(RawPage),
    Large,
    Missing(MissingKeys),
}

/// Returns a chat's profile. The caller must have run ReadIndex.
pub async fn profile(
    data_keys: &Arc<DataKeys>,
    who: &AuthorizedCaller,
    chat: ChatId,
) -> Result<ContentText> {
    #[derive(Deserialize)]
    struct Profile {
        content: ContentText,
    }
    let JsonText(json) = message(data_keys, who, chat, 0).await?.json;
    let profile = serde_json::from_slice::<Profile>(&json);
    Ok(profile.map_err(|_| corrupt(&chat, 0, NOT_AN_OBJECT.to_owned()))?.content)
}

/// Returns one message. The caller must have run ReadIndex.
pub async fn message(
    data_keys: &Arc<DataKeys>,
    who: &AuthorizedCaller,
    chat: ChatId,
    id: MessageId,
) -> Result<RawMessage> {
    let cx = &data_keys.cx;
    let account = who.account();
    // Most reads find a small record whose key is leased. They need no header first.
    if let Some(row) =
        cx.shard(&chat).view(|kv| View::of(kv, &chat, &account)?.small_message(id))?
        && let Some(lease) = leased_key(cx, chat, &row)
    {
        who.may_use(&lease.facts, Reason::Read)?;
        let message = open_leased(cx, &lease, &chat, id, row)?;
        metrics::counter!("quorate_home_records_read_total").increment(1);
        return Ok(message);
    }
    // The loop repeats only if the message is edited while its key is fetched.
    loop {
        let header = cx.shard(&chat).view_as((&chat, &account), |_, view| {
            Ok(view.header(id)?.ok_or_else(|| match view.is_earlier(id) {
                true => denied(GrantRefusal::EpochBeforeMembership),
                false => not_found(format!("message {id} of chat {chat}")),
            }))
        })??;
        let key = KeyRef { chat, key_id: header.key_id };
        let lease = Box::pin(data_keys.key(key, header.epoch, Reason::Read, who)).await?;
        let is_large = header.bytes > SMALL_READ_BYTES_MAX;
        let own = cx.clone();
        let work = move || {
            let cx = &own;
            let row = cx.shard(&chat).view_as((&chat, &account), |_, view| view.message(id))?;
            let row = row.ok_or_else(|| not_found(format!("message {id} of chat {chat}")))?;
            let has_same_key = (row.epoch, row.key_id) == (header.epoch, header.key_id);
            has_same_key.then(|| open_leased(cx, &lease, &chat, id, row)).transpose()
        };
        // Decrypting a small record is cheaper than taking a turn.
        let opened = match header.bytes < 16 << 10 {
            true => work()?,
            false => in_turn(data_keys, account, is_large, move |_| work()).await??,
        };
        if let Some(message) = opened {
            metrics::counter!("quorate_home_records_read_total").increment(1);
            return Ok(message);
        }
    }
}

/// Starts fetching a page's keys while its reader is still being admitted.
pub fn prefetch(
    data_keys: &Arc<DataKeys>,
    grant: &HeldGrant,
    chat: ChatId,
    from: MessageId,
    limit: usize,
) {
    let (data_keys, grant) = (data_keys.clone(), grant.clone());
    // Best effort: the reader requests any key that is still missing.
    let prefetch = move || {
        let cx = &data_keys.cx;
        let headers = cx.shard(&chat).view(|kv| {
            let view = View::of(kv, &chat, &grant.parsed.claims().account)?;
            let ids = from..view.page_end(from, limit, PAGE_BYTES_MAX)?;
            let found = view.short_page(ids, limit, read::headers)?;
            Ok(found.unwrap_or_default())
        });
        let messages = headers.iter().flatten().filter(|(_, header)| !header.kind.is_annotation());
        let epochs: BTreeSet<_> = messages.map(|(_, header)| header.epoch).collect();
        // Custodians would refuse and log each epoch from before the membership.
        let account = &grant.parsed.claims().account;
        let first = cx.shard(&chat).view(|kv| read::first_readable_epoch(kv, &chat, account));
        let first = first.ok().flatten().unwrap_or(0);
        for epoch in epochs.into_iter().filter(|epoch| *epoch >= first) {
            if let Ok(key) = cx.current_key(chat, epoch) {
                data_keys.prefetch(&grant, key, epoch, Reason::Read);
            }
        }
    };
    quorate_platform::spawn_blocking(|| panics::catch(prefetch));
}

/// The records of a page that goes forwards.
#[derive(Default)]
pub struct Loaded {
    pub records: Records,
    /// The messages that it has passed because they precede the reader's start.
    earlier: u64,
    next: Option<MessageId>,
}

/// Loads a page. Without a large turn, returns `None` for a large page.
pub fn load(
    cx: &Context,
    chat: &ChatId,
    reader: &AccountId,
    from: MessageId,
    Wanted { limit, annotations }: Wanted,
    turn: Option<&Turn>,
) -> Result<Option<Loaded>> {
    let bytes_max = if turn.is_some() { PAGE_BYTES_MAX } else { SMALL_READ_BYTES_MAX };
    let loaded = cx.shard(chat).view_as((chat, reader), |kv, view| {
        let Some(row) = read::chat(kv, chat)?.filter(|r| r.next > 0) else {
            return Ok(None);
        };
        let mut end = view.page_end(from, limit, bytes_max)?.min(row.next);
        let skips = !annotations && has_annotations(&row);
        if skips {
            end = end.min(end_of_runs(kv, chat, from.max(view.start().message))?);
        }
        let read = if skips { records_without } else { read::records };
        let records = match turn {
            Some(_) => {
                end = end.min(view.end_of_hidden(from)?);
                Some(view.page(from..end, limit, read)?)
            }
            None => view.short_page(from..end, limit, read)?,
        };
        let last = records.as_ref().and_then(|found| found.get(limit - 1));
        let earlier = view.count_earlier(from..last.map_or(end, |(id, _)| *id))?;
        Ok(Some((records, earlier, end, row.next)))
    })?;
    let (records, earlier, end, chat_end) = loaded.ok_or_else(|| no_chat(chat))?;
    let Some(records) = records else { return Ok(None) };
    // Small records have no row with their size. Together they have at most 512 KiB.
    let bytes: usize = records.iter().map(|(_, row)| row.sealed.len()).sum();
    if bytes > SMALL_READ_BYTES_MAX && turn.is_none() {
        return Ok(None);
    }
    let at = match records.last().filter(|_| records.len() == limit) {
        Some((last, _)) => last + 1,
        None if end < chat_end && turn.is_none() => return Ok(None),
        None => end,
    };
    Ok(Some(Loaded { records, earlier, next: (at < chat_end).then_some(at) }))
}

/// Opens the records before `end`, unless one of their keys is neither in `keys` nor leased.
fn open_page(
    cx: &Context,
    who: &AuthorizedCaller,
    chat: &ChatId,
    mut records: Records,
    end: MessageId,
    next: Option<MessageId>,
    keys: &mut LeasedKeys,
) -> Result<Attempt> {
    records.retain(|(id, _)| *id < end);
    let hidden = hidden_annotations(cx, chat, &who.account(), &records)?;
    records.retain(|(id, _)| !hidden.contains(id));
    let messages = records.iter().map(|(id, row)| (*id, row.epoch));
    let gaps = find_gaps(cx, who, chat, messages, Direction::Forwards)?;
    let (end, next) = gaps.beyond.map_or((end, next), |beyond| (beyond.id, None));
    records.retain(|(id, _)| *id < end && gaps.closed.iter().all(|closed| closed.id != *id));
    let skipped = records.extract_if(.., |(_, row)| who.joined_after(row.epoch)).count();
    let missing = add_leased(cx, who, chat, &records, keys)?;
    if !missing.is_empty() {
        return Ok(Attempt::Missing(missing));
    }
    let json = open_all(cx, chat, &records, keys)?;
    Ok(Attempt::Done(RawPage { json, skipped: skipped as u64, next, gaps }))
}

/// Finds the annotations whose target the reader does not get.
fn hidden_annotations(
    cx: &Context,
    chat: &ChatId,
    reader: &AccountId,
    records: &[(MessageId, RecordRow)],
) -> Result<BTreeSet<MessageId>> {
    let mut hidden = BTreeSet::new();
    for (id, row) in records.iter().filter(|(_, row)| row.kind.target().is_some()) {
        if !cx.shard(chat).view(|kv| View::of(kv, chat, reader)?.shows_target(row.kind))? {
            hidden.insert(*id);
        }
    }
    Ok(hidden)
}

/// Finds the messages that the reader would get with other dates in its grant.
fn find_gaps(
    cx: &Context,
    who: &AuthorizedCaller,
    chat: &ChatId,
    messages: impl Iterator<Item = (MessageId, EpochNo)> + Clone,
    direction: Direction,
) -> Result<PageGaps> {
    let readable = messages.filter(|(_, epoch)| !who.joined_after(*epoch));
    cx.shard(chat).view(|kv| who.dates.gaps(kv, chat, readable.clone(), direction))
}

/// Adds the records' leased keys, which the grant must cover. Returns the other keys.
fn add_leased(
    cx: &Context,
    who: &AuthorizedCaller,
    chat: &ChatId,
    records: &[(MessageId, RecordRow)],
    keys: &mut LeasedKeys,
) -> Result<MissingKeys> {
    let mut missing = MissingKeys::new();
    for (_, row) in records {
        if keys.contains_key(&row.key_id) || missing.contains_key(&row.key_id) {
            continue;
        }
        match leased_key(cx, *chat, row) {
            Some(lease) => {
                who.may_use(&lease.facts, Reason::Read)?;
                keys.insert(row.key_id, lease);
            }
            None => drop(missing.insert(row.key_id, row.epoch)),
        }
    }
    Ok(missing)
}

/// Returns the lease of a record's key, or of the key that replaced it after a deletion.
fn leased_key(cx: &Context, chat: ChatId, row: &RecordRow) -> Option<LeasedKey> {
    let own = cx.leases.get(&KeyRef { chat, key_id: row.key_id });
    own.or_else(|| cx.leases.get(&cx.current_key(chat, row.epoch).ok()?))
}

/// Returns the JSON of a page, up to its last message.
fn open_all(
    cx: &Context,
    chat: &ChatId,
    records: &[(MessageId, RecordRow)],
    keys: &LeasedKeys,
) -> Result<Vec<u8>> {
    let ids = Vec::from_iter(records.iter().map(|(id, _)| *id));
    let views = cx.shard(chat).view(|kv| marks::views(kv, chat, &ids))?;
    let mut keys: BTreeMap<_, _> =
        keys.iter().map(|(id, lease)| (*id, RecordKeys::new(cx, lease, *id))).collect();
    let bytes: usize = records.iter().map(|(_, row)| row.sealed.len() + FIELDS_BYTES_MAX).sum();
    let mut json = Vec::with_capacity(bytes + FIELDS_BYTES_MAX);
    json.extend_from_slice(PAGE_START);
    for (id, row) in records {
        let key = keys.get_mut(&row.key_id).ok_or_else(|| not_done("a record's key is missing"))?;
        if json.len() > PAGE_START.len() {
            json.push(b',');
        }
        write_message(cx, key, chat, *id, row, views.get(id).copied(), &mut json)?;
    }
    metrics::counter!("quorate_home_records_read_total").increment(records.len() as u64);
    Ok(json)
}

/// Decrypts one record.
pub fn open(
    cx: &Context,
    keys: &mut RecordKeys,
    chat: &ChatId,
    id: MessageId,
    row: &RecordRow,
) -> Result<MessageText> {
    let mut json = Vec::with_capacity(row.sealed.len() + FIELDS_BYTES_MAX);
    write_message(cx, keys, chat, id, row, None, &mut json)?;
    Ok(MessageText(JsonText(json)))
}

fn open_leased(
    cx: &Context,
    lease: &LeasedKey,
    chat: &ChatId,
    id: MessageId,
    row: RecordRow,
) -> Result<RawMessage> {
    let MessageText(json) = open(cx, &mut RecordKeys::new(cx, lease, row.key_id), chat, id, &row)?;
    Ok(RawMessage { revision: row.revision, json })
}

/// Appends the JSON of a message, and decrypts the content into its place.
fn write_message(
    cx: &Context,
    keys: &mut RecordKeys,
    chat: &ChatId,
    id: MessageId,
    row: &RecordRow,
    views: Option<u64>,
    json: &mut Vec<u8>,
) -> Result<()> {
    write_field(json, r#"{"id":"#, id);
    write_field(json, r#","revision":"#, row.revision);
    write_field(json, r#","sent_ms":"#, row.sent_ms);
    write_field(json, r#","edited_ms":"#, row.edited_ms);
    write_id(json, r#","account":"#, row.account);
    write_id(json, r#","device":"#, row.device);
    write_field(json, r#","epoch":"#, row.epoch);
    write_field(json, r#","key_ms":"#, keys.date_ms);
    if views.is_some() {
        write_field(json, r#","views":"#, views);
    }
    if let Some(annotation) = Annotation::of(row.kind) {
        write_field(json, r#","annotation":"#, annotation);
    }
    json.extend_from_slice(br#","content":"#);
    let (start, place) = (json.len(), row.binding(cx.config.deployment, *chat, id));
    json.resize(start + row.sealed.len().saturating_sub(RECORD_OVERHEAD), 0);
    let content = &mut json[start..];
    let opened = match &mut keys.source {
        KeySource::Own(key) => key.open_into(&place, &row.sealed, content),
        KeySource::Listed(opener) => {
            let key = cx.record_key(opener, Ciphertext::record(id, row))?;
            key.open(&place, &row.sealed).map(|plain| content.copy_from_slice(&plain))
        }
    };
    opened.map_err(|e| corrupt(chat, id, e.to_string()))?;
    if !is_json_object(&json[start..]) {
        return Err(corrupt(chat, id, NOT_AN_OBJECT.to_owned()));
    }
    json.push(b'}');
    Ok(())
}

fn write_field(json: &mut Vec<u8>, name: &str, value: impl Serialize) {
    json.extend_from_slice(name.as_bytes());
    serde_json::to_writer(json, &value).expect("writing numbers to memory cannot fail");
}

fn write_id(json: &mut Vec<u8>, name: &str, id: impl Display) {
    write!(json, "{name}\"{id}\"").expect("writing an id to memory cannot fail");
}

/// Checks the syntax without building a value, so that content cannot change the JSON around it.
///
/// A home writes only valid content. But anybody who once had the key could have made this record.
fn is_json_object(plain: &[u8]) -> bool {
    serde_json::from_slice::<&RawValue>(plain).is_ok_and(|json| json.get().starts_with('{'))
}

fn corrupt(chat: &ChatId, id: MessageId, detail: String) -> OperationError {
    tracing::error!(%chat, message = id, "cannot decrypt a record: {detail}");
    metrics::counter!("quorate_home_corrupt_records_total").increment(1);
    OperationError::Home(HomeError::Corrupt { chat: *chat, message: id, detail })
}

fn has_annotations(row: &ChatRow) -> bool {
    quorate_net::failpoint!("home::find_annotations", |_| false);
    row.annotations > 0
}
