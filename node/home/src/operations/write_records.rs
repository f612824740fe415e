//! Writes records. Each busy chat has one task that groups waiting requests into one proposal.
//!
//! A proposal contains only whole requests, so each request is atomic. Chats write concurrently,
//! and the shard commits their proposals in batches.

use crate::access::directory::is_announced;
use crate::access::{Author, require_right};
use crate::context::Context;
use crate::context::leases::LeasedKey;
use crate::data_keys::{DataKeys, create_epoch};
use crate::error::{OperationError, Result, invalid, no_chat, not_done, not_found, rejected};
use crate::operations::files::{self, UnsentFile};
use crate::shard::{Shard, blocking};
use parking_lot::Mutex;
use quorate_authz::membership::ChatAction;
use quorate_core::crypto::authorship::Authorship;
use quorate_core::crypto::message::{self, RecordBinding, RecordKind};
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::types::{ChatId, DeviceId, MessageId};

use quorate_home::apply::{preview, rights};
use quorate_home::command::{
    DeletionStep, EditMessage, NewRecord, RecordDeletion, Repeat, Reply, WriteMessages, WriteResult,
};
use quorate_home::deletion::timers::Writing;
use quorate_home::objects::EditedFiles;
use quorate_home::rows::{ChatRow, IdempotencyRow, record_kind};
use quorate_home::view::View;
use quorate_home::view::withheld::{shown_header, shown_record};
use quorate_home::{Command, IDEMPOTENCY_MS_MAX, read};
use quorate_http::home_api::HomeError;
use quorate_protocol::api::objects::FILES_OF_REQUEST_MAX;
use quorate_protocol::api::{
    self, ANNOTATION_BYTES_MAX, CONTENT_BYTES_MAX, ContentText, DRAFT_KEY_PREFIX,
    MESSAGES_PER_CALL_MAX, Written,
};
use quorate_protocol::peer::KeyRef;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use subtle::ConstantTimeEq;
use tokio::sync::oneshot;

/// Requests waiting for one chat; more are refused as busy.
const WAITING_MAX: usize = 1_024;
/// Records in one proposal, unless one request alone has more.
const GROUP_RECORDS_MAX: usize = 256;
/// Content bytes in one proposal, unless one request alone has more.
const GROUP_BYTES_MAX: usize = 2 << 20;
/// Consecutive conflicts before an attempt fails.
const ATTEMPTS_MAX: usize = 12;
/// From this size on, encryption runs outside the async runtime.
const BLOCKING_BYTES_MIN: usize = 64 << 10;

/// One request's records.
pub struct NewRecords {
    pub who: Author,
    pub kind: RecordKind,
    /// Idempotency key and content bytes of each. The keys must be distinct.
    pub messages: Vec<(String, Arc<[u8]>)>,
}

impl NewRecords {
    fn is_profile(&self) -> bool {
        self.kind == RecordKind::Profile
    }

    fn action(&self) -> ChatAction {
        if self.is_profile() { ChatAction::WriteProfile } else { ChatAction::Write }
    }
}

/// Returns the bytes of a message's content, unless there are too many.
pub fn encode_content(content: &ContentText) -> Result<Arc<[u8]>> {
    let bytes = content.as_str().as_bytes();
    if bytes.len() > CONTENT_BYTES_MAX {
        let max = CONTENT_BYTES_MAX;
        return Err(invalid(format!("the content has {} bytes; at most {max}", bytes.len())));
    }
    Ok(bytes.into())
}

/// Validates a request, and returns each message's idempotency key and serialised content.
pub fn contents(request: api::Append) -> Result<Vec<(String, Arc<[u8]>)>> {
    let (count, max) = (request.messages.len(), MESSAGES_PER_CALL_MAX);
    if count == 0 || count > max {
        return Err(invalid(format!("{count} messages; 1 to {max} are allowed")));
    }
    let mut keys: Vec<&str> = request.messages.iter().map(|m| m.idempotency_key.as_str()).collect();
    keys.sort_unstable();
    if let Some(twice) = keys.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(invalid(format!("idempotency key {:?} is used twice", twice[0])));
    }
    let mut out = Vec::with_capacity(count);
    for m in request.messages {
        let content = encode_content(&m.content)?;
        let (bytes, max) = (content.len(), ANNOTATION_BYTES_MAX);
        if request.annotation.is_some() && bytes > max {
            return Err(invalid(format!("the annotation has {bytes} bytes; at most {max}")));
        }
        out.push((m.idempotency_key, content));
    }
    Ok(out)
}

/// Log index and results, in order.
type AppendResult = Result<(u64, Vec<Written>)>;

struct AppendJob {
    append: NewRecords,
    done: Option<oneshot::Sender<AppendResult>>,
    /// Results of the records that this job wrote, by index. They must not be reported as repeated.
    wrote: BTreeMap<usize, Written>,
    index: u64,
}

impl AppendJob {
    fn finish(&mut self, result: AppendResult) {
        if let Some(done) = self.done.take() {
            quorate_net::failpoint!("home::before_reply");
            let _ = done.send(result);
        }
    }
    fn bytes(&self) -> usize {
        self.append.messages.iter().map(|(_, c)| c.len()).sum()
    }
}

/// Queues of busy chats.
#[derive(Default)]
pub struct Writers(Mutex<HashMap<ChatId, VecDeque<AppendJob>>>);

impl Writers {
    /// Queues a request and waits for its result.
    pub async fn append(
        self: &Arc<Self>,
        data_keys: &Arc<DataKeys>,
        chat: ChatId,
        append: NewRecords,
    ) -> AppendResult {
        let (done, wait) = oneshot::channel();
        let job = AppendJob { append, done: Some(done), wrote: BTreeMap::new(), index: 0 };
        {
            let mut queues = self.0.lock();
            let busy = queues.contains_key(&chat);
            let queue = queues.entry(chat).or_insert_with(|| VecDeque::with_capacity(1));
            if queue.len() >= WAITING_MAX {
                return Err(not_done(format!(
                    "{WAITING_MAX} writes are already queued for this chat"
                )));
            }
            queue.push_back(job);
            if !busy {
                quorate_platform::panics::spawn_caught(run(self.clone(), data_keys.clone(), chat));
            }
        }
        wait.await.unwrap_or_else(|_| Err(OperationError::Unknown("the write's task ended".into())))
    }

    /// Takes the requests for one proposal. `None` ends the chat's task.
    fn take(&self, chat: &ChatId) -> Option<Vec<AppendJob>> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(chat)?;
        let mut group = Vec::with_capacity(queue.len().min(GROUP_RECORDS_MAX));
        let (mut records, mut bytes) = (0, 0);
        while let Some(job) = queue.front() {
            records += job.append.messages.len();
            bytes += job.bytes();
            // Never group services with users: a service must not use a key released for a user.
            let apart = group.first().is_some_and(|first: &AppendJob| {
                first.append.who.is_service() != job.append.who.is_service()
            });
            let full = records > GROUP_RECORDS_MAX || bytes > GROUP_BYTES_MAX;
            if !group.is_empty() && (apart || full) {
                break;
            }
            group.extend(queue.pop_front());
        }
        if group.is_empty() {
            queues.remove(chat);
            return None;
        }
        Some(group)
    }
}

/// Removes a chat's queue if its task panics, so that later writes start a new task.
struct QueueGuard<'a>(&'a Writers, Option<ChatId>);

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        if let Some(chat) = self.1 {
            self.0.0.lock().remove(&chat);
        }
    }
}

async fn run(writers: Arc<Writers>, data_keys: Arc<DataKeys>, chat: ChatId) {
    let mut guard = QueueGuard(&writers, Some(chat));
    while let Some(mut group) = writers.take(&chat) {
        if let Err(e) = write(&data_keys, chat, &mut group).await {
            for job in &mut group {
                job.finish(Err(e.clone()));
            }
        }
    }
    guard.1.take();
}

/// The index of a request in its group, and of a record in that request.
type RecordIndex = (usize, usize);

/// Writes a group. On error, the caller must fail the unfinished jobs.
async fn write(data_keys: &Arc<DataKeys>, chat: ChatId, group: &mut [AppendJob]) -> Result<()> {
    let cx = &data_keys.cx;
    let shard = cx.shard(&chat);
    let mut turns = 0;
    while turns < ATTEMPTS_MAX {
        if group.iter().all(|job| job.done.is_none()) {
            return Ok(());
        }
        let WritePlan { row, permitted, mut fresh } =
            answer_repeats(data_keys, shard, &chat, group).await?;
        let Some(who) = fresh.first().map(|(j, _)| group[*j].append.who.clone()) else {
            return Ok(());
        };
        if !permitted && reject_forbidden(shard, &chat, group).await {
            continue;
        }
        let Some(unsent) = find_files(shard, chat, group, &mut fresh) else { continue };
        let count = u32::try_from(fresh.len()).unwrap_or(u32::MAX);
        let first = row.next;
        let what =
            if first == 0 { Writing::PROFILE } else { Writing::New(count + unsent.len() as u32) };
        let found =
            create_epoch::writable_key_from(data_keys, shard, &chat, Some(row), what, &who, None);
        let (key, lease) = match found.await {
            Ok(found) => found,
            // This finishes at least one job, so the loop ends.
            Err(e) if create_epoch::is_caller_error(&e) => {
                let same = |j: &&mut AppendJob| j.append.who.same(&who);
                let hit = group.iter_mut().filter(|j| j.done.is_some()).filter(same);
                hit.for_each(|job| job.finish(Err(e.clone())));
                continue;
            }
            Err(e) => return Err(e),
        };
        turns += 1;
        if reject_uncovered(&lease, group) {
            continue;
        }
        let mut sent = Vec::with_capacity(unsent.len());
        for (place, file) in &unsent {
            let job = &mut group[fresh[*place].0];
            let message = (first + *place as u64, what);
            match Box::pin(file.send(data_keys, &job.append.who, message, (key, &lease))).await {
                Ok(file) => sent.push(file),
                Err(e) => {
                    job.finish(Err(e));
                    break;
                }
            }
        }
        if sent.len() < unsent.len() {
            continue;
        }
        let records = seal_all(cx, key, lease, first, group, &fresh).await?;
        let messages = WriteMessages { key, first, records };
        let command = match sent.is_empty() {
            true => Command::WriteMessages(messages),
            false => Command::WriteWithFiles(messages, sent),
        };
        quorate_net::failpoint!("home::before_write");
        let (index, reply) = shard.propose(command).await?;
        quorate_net::failpoint!("home::after_write");
        match reply {
            Reply::Written(results) if results.iter().all(|r| r.repeat == Repeat::First) => {
                metrics::counter!("quorate_home_records_written_total").increment(u64::from(count));
                finish(group, index, &fresh, &results);
                // The next turn answers duplicates within the group and partly repeated requests.
            }
            // The records were written before, or the state changed. The next turn finds out.
            Reply::Written(_) | Reply::Conflict(_) | Reply::Forbidden(_) => {
                metrics::counter!("quorate_home_conflicts_total").increment(1);
            }
            Reply::NotFound => return Err(no_chat(&chat)),
            other => return Err(rejected("write", other)),
        }
    }
    Err(not_done(format!("writes to chat {chat} keep conflicting")))
}

/// Returns the files of the records `fresh`, each with its record's place there.
///
/// It leaves the requests with further files to the next turn. `None` means that it has failed a job.
fn find_files(
    shard: &Shard,
    chat: ChatId,
    group: &mut [AppendJob],
    fresh: &mut Vec<RecordIndex>,
) -> Option<Vec<(usize, UnsentFile)>> {
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    for (place, &(j, m)) in fresh.iter().enumerate() {
        let NewRecords { who, kind, messages } = &group[j].append;
        let found = match kind {
            RecordKind::Message => files::unsent(shard, chat, who.account(), &messages[m].1),
            _ => continue,
        };
        let refusal = match found {
            Ok(found) => {
                let new = found.into_iter().filter(|file| seen.insert(file.of));
                all.extend(new.map(|file| (place, file)));
                if all.len() <= FILES_OF_REQUEST_MAX {
                    continue;
                }
                if let Some(before @ 1..) = fresh.iter().position(|(job, _)| *job == j) {
                    fresh.truncate(before);
                    all.retain(|(place, _)| *place < before);
                    break;
                }
                invalid(format!(
                    "the messages of one request can have at most {FILES_OF_REQUEST_MAX} files"
                ))
            }
            Err(e) => e,
        };
        group[j].finish(Err(refusal));
        return None;
    }
    Some(all)
}

/// Fails the jobs whose account may not write in the chat. Returns whether there were any.
async fn reject_forbidden(shard: &Shard, chat: &ChatId, group: &mut [AppendJob]) -> bool {
    let mut decided = BTreeMap::new();
    for job in group {
        if job.done.is_none() {
            continue;
        }
        let (account, profile) = (job.append.who.account(), job.append.is_profile());
        let action = job.append.action();
        let decision = match decided.entry((account, profile)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(require_right(shard, chat, account, action).await),
        };
        if let Err(e) = decision {
            job.finish(Err(e.clone()));
        }
    }
    decided.values().any(Result::is_err)
}

/// Fails the jobs whose grant does not cover the epoch. Returns whether there were any.
fn reject_uncovered(lease: &LeasedKey, group: &mut [AppendJob]) -> bool {
    let mut any = false;
    for job in group.iter_mut().filter(|j| j.done.is_some()) {
        if let Err(e) = job.append.who.may_use(&lease.facts) {
            job.finish(Err(e));
            any = true;
        }
    }
    any
}

fn written(result: &WriteResult) -> Written {
    Written {
        id: result.id,
        revision: result.revision,
        at_ms: result.at_ms,
        repeated: false,
        deleted: false,
    }
}

/// Records the results, and answers the jobs that are now complete.
fn finish(group: &mut [AppendJob], index: u64, fresh: &[RecordIndex], results: &[WriteResult]) {
    for ((job, place), r) in fresh.iter().zip(results) {
        group[*job].wrote.insert(*place, written(r));
        group[*job].index = index;
    }
    for job in group {
        if job.done.is_some() && job.wrote.len() == job.append.messages.len() {
            let written = std::mem::take(&mut job.wrote).into_values().collect();
            job.finish(Ok((index, written)));
        }
    }
}

/// What a group needs from the shard's state. It is read in one view.
struct WritePlan {
    row: ChatRow,
    /// Whether all authors have the right to write.
    permitted: bool,
    /// The records to write, without duplicates.
    fresh: Vec<RecordIndex>,
}

/// Answers the jobs that were fully written before, and plans the rest.
async fn answer_repeats(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    chat: &ChatId,
    group: &mut [AppendJob],
) -> Result<WritePlan> {
    let mut permitted = true;
    let (row, found) = shard.view(|kv| {
        let Some(row) = read::chat(kv, chat)? else { return Ok((None, Vec::new())) };
        let mut found: Vec<Vec<Option<IdempotencyRow>>> = Vec::with_capacity(group.len());
        for job in group.iter().map(|j| &j.append) {
            let writer = (job.who.account(), job.who.device());
            let mut rows = Vec::with_capacity(job.messages.len());
            for (key, _) in &job.messages {
                rows.push(read::first_result(kv, chat, &read::key_owner(kv, writer, key)?, key)?);
            }
            found.push(rows);
            permitted &= rights::refusal_in(kv, &row, &job.who.account(), job.action())?.is_none();
        }
        for known in found.iter_mut().flatten().filter(|known| known.is_some()) {
            let now_ms = read::meta(kv)?.time_ms.max(data_keys.cx.clock.wall());
            known.take_if(|first| now_ms.saturating_sub(first.at_ms) >= IDEMPOTENCY_MS_MAX);
        }
        Ok((Some(row), found))
    })?;
    let row = row.ok_or_else(|| no_chat(chat))?;
    let mut fresh: Vec<RecordIndex> = Vec::new();
    // The keys of one request are distinct, so only several requests can have duplicates.
    let (mut seen, is_alone) = (BTreeSet::new(), group.len() == 1);
    for (j, (job, rows)) in group.iter_mut().zip(found).enumerate() {
        if job.done.is_none() {
            continue;
        }
        if row.next == 0 && !job.append.is_profile() {
            job.finish(Err(no_chat(chat)));
            continue;
        }
        // Compare before writing anything, so that the request stays atomic.
        let known = repeated(data_keys, chat, job, &rows).await;
        if !known.as_ref().is_ok_and(|known| known.len() < rows.len()) {
            job.finish(known.map(|known| (job.index, known)));
            continue;
        }
        // Otherwise the command would fail for the whole group.
        if let Err(e) = require_target(shard, chat, &job.append).await {
            job.finish(Err(e));
            continue;
        }
        if job.append.is_profile() && row.next > 0 {
            // The profile exists, but its idempotency key has expired.
            let written = Written {
                id: 0,
                revision: 0,
                at_ms: row.created_ms,
                repeated: true,
                deleted: false,
            };
            job.finish(Ok((0, vec![written])));
            continue;
        }
        for (m, ((key, _), known)) in job.append.messages.iter().zip(&rows).enumerate() {
            let writer = (job.append.who.account(), job.append.who.device());
            // A second device's copy of a draft waits for the next turn, which finds the first.
            let owner = if key.starts_with(DRAFT_KEY_PREFIX) { writer.0.0 } else { writer.1.0 };
            if known.is_none() && (is_alone || seen.insert((owner, key.clone()))) {
                fresh.push((j, m));
            }
        }
    }
    // Only one profile can become record 0.
    if row.next == 0 && fresh.len() > 1 {
        fresh.truncate(1);
    }
    Ok(WritePlan { row, permitted, fresh })
}

/// Fails if the records are annotations of something that is no message of their author's view.
async fn require_target(shard: &Shard, chat: &ChatId, append: &NewRecords) -> Result<()> {
    let Some(target) = append.kind.target() else { return Ok(()) };
    let is_shown =
        || shard.view(|kv| View::of(kv, chat, &append.who.account())?.shows_target(append.kind));
    if is_shown()? {
        return Ok(());
    }
    // A new or deposed leader may have looked at old state.
    shard.read_index().await?;
    is_shown()?.then_some(()).ok_or_else(|| not_found(format!("message {target} of chat {chat}")))
}

/// Returns the original results of a job's repeated records. Fails if a content differs.
async fn repeated(
    data_keys: &Arc<DataKeys>,
    chat: &ChatId,
    job: &AppendJob,
    rows: &[Option<IdempotencyRow>],
) -> Result<Vec<Written>> {
    let mut out = Vec::new();
    for (place, (row, (key, content))) in rows.iter().zip(&job.append.messages).enumerate() {
        let Some(row) = row else { continue };
        out.push(match job.wrote.get(&place) {
            Some(own) => own.clone(),
            None => {
                let NewRecords { who, kind, .. } = &job.append;
                compare(data_keys, who, chat, row, key, (*kind, content)).await?
            }
        });
    }
    Ok(out)
}

/// Returns the original result if `content` matches the row's digest.
///
/// If the digest's key is replaced, unavailable or not granted, the comparison is skipped.
async fn compare(
    data_keys: &Arc<DataKeys>,
    who: &Author,
    chat: &ChatId,
    row: &IdempotencyRow,
    idempotency: &str,
    content: (RecordKind, &[u8]),
) -> Result<Written> {
    let key = KeyRef { chat: *chat, key_id: row.key_id };
    let (epoch, record) = data_keys
        .cx
        .shard(chat)
        .view(|kv| Ok((read::epoch_of(kv, &key)?, shown_record(kv, chat, row.id)?)))?;
    let (IdempotencyRow { id, revision, at_ms, .. }, deleted) = (row.clone(), record.is_none());
    let first = Written { id, revision, at_ms, repeated: true, deleted };
    // A comparison would let the writer's device confirm guesses of deleted content.
    // Two devices may spell one draft differently.
    let is_compared = !deleted && !idempotency.starts_with(DRAFT_KEY_PREFIX);
    let Some((epoch, _)) = epoch.filter(|_| is_compared) else { return Ok(first) };
    let is_same =
        |keys: &Subkeys| digest(keys, who.device(), idempotency, content).ct_eq(&row.digest);
    match data_keys.key_to_write(key, epoch, who).await {
        Ok(lease) if bool::from(is_same(&lease.subkeys())) => {}
        Ok(_) => return Err(HomeError::IdempotencyMismatch.into()),
        Err(e) => tracing::info!(%chat, "answered a retry without comparing its content: {e}"),
    }
    Ok(first)
}

/// Computes the digest that a repeated write is compared with.
///
/// It is stored unencrypted, so it must differ between writes of equal contents.
fn digest(
    keys: &Subkeys,
    device: DeviceId,
    idempotency: &str,
    (kind, content): (RecordKind, &[u8]),
) -> [u8; 32] {
    let (kind, target) = kind.fields();
    let parts = [&keys.digest(content)[..], &kind, &target, &device.0, idempotency.as_bytes()];
    keys.digest(&parts.concat())
}

async fn seal_all(
    cx: &Arc<Context>,
    KeyRef { chat, key_id }: KeyRef,
    lease: LeasedKey,
    first: MessageId,
    group: &[AppendJob],
    fresh: &[RecordIndex],
) -> Result<Vec<NewRecord>> {
    let (deployment, sent_ms) = (cx.config.deployment, cx.shard(&chat).content_time_ms().await?);
    let plain = |(message, &(j, m)): (MessageId, &RecordIndex)| {
        let NewRecords { ref who, kind, ref messages } = group[j].append;
        let authorship = Authorship::new(who.account(), who.device(), sent_ms);
        let at = RecordBinding { deployment, chat, message, revision: 0, key_id, kind, authorship };
        (at, messages[m].clone())
    };
    let plain: Vec<_> = (first..).zip(fresh).map(plain).collect();
    let bytes: usize = plain.iter().map(|(_, (_, content))| content.len()).sum();
    let seal = move || {
        let keys = lease.subkeys();
        let sealed = plain.into_iter().map(|(at, (idempotency, content))| {
            record(&keys, &at, idempotency, &content, &content)
        });
        sealed.collect()
    };
    if bytes < BLOCKING_BYTES_MIN { Ok(seal()) } else { blocking(seal).await }
}

/// Encrypts a record. Its visible fields come from the binding, so the two cannot differ.
fn record(
    keys: &Subkeys,
    place: &RecordBinding,
    idempotency: String,
    content: &[u8],
    digested: &[u8],
) -> NewRecord {
    let sealed = message::seal(keys, place, rand::random(), content);
    let Authorship { account, device, sent_ms, edited_ms } = place.authorship;
    let (at_ms, kind) = (edited_ms.unwrap_or(sent_ms), place.kind);
    let digest = digest(keys, device, &idempotency, (kind, digested));
    NewRecord { account, device, idempotency, digest, at_ms, kind, sealed }
}

/// Replaces a record's content if the record is at the expected revision.
pub async fn edit(
    data_keys: &Arc<DataKeys>,
    who: &Author,
    edit: api::EditMessage,
    mut former: RecordDeletion,
) -> Result<(u64, Written)> {
    let cx = &data_keys.cx;
    let api::EditMessage { chat, id, revision, body } = edit;
    let (content, idempotency) = (encode_content(&body.content)?, body.idempotency_key);
    let (shard, device) = (cx.shard(&chat), who.device());
    let kind = record_kind(id);
    // The digest covers the target, so the same content for another message is a different request.
    let digested = [&id.to_le_bytes()[..], &revision.to_le_bytes(), &content].concat();
    for _ in 0..ATTEMPTS_MAX {
        if let Some(row) = shard.view(|kv| read::first_result(kv, &chat, &device, &idempotency))? {
            return Ok((
                0,
                compare(data_keys, who, &chat, &row, &idempotency, (kind, &digested)).await?,
            ));
        }
        // The whole row, because the new revision must be bound to the time that `apply` keeps.
        let old = shard.view(|kv| View::of(kv, &chat, &who.account())?.message(id))?;
        let old = old.filter(|row| row.kind == kind);
        let old = old.map(|row| (row.account, row.sent_ms));
        let action = rights::record_action(id, old.map(|(author, _)| author), &who.account());
        require_right(shard, &chat, who.account(), action).await?;
        let (_, sent_ms) = old.ok_or_else(|| not_found(format!("message {id} of chat {chat}")))?;
        let unsent = match kind {
            RecordKind::Message => files::unsent(shard, chat, who.account(), &content)?,
            _ => Vec::new(),
        };
        let (kept, dropped) = files::kept_and_dropped(shard, (chat, id), &content)?;
        files::require_few(kept.len() + unsent.len())?;
        let (row, what) = (shard.chat(&chat)?, Writing::Again(id, unsent.len() as u32));
        let exemption = row.summary.timer.map(|_| &former.statement);
        let (target, now_ms) = ((chat, id, revision), cx.clock.wall());
        let refusal = || shard.view(|kv| preview::edit_refusal(kv, now_ms, target, &former));
        // An edit that will be refused must not open an epoch that is exempt from the timer. Nor
        // should its statement reach the raft log, because no new key would end its mandate.
        if exemption.is_some() || refusal()?.is_some() {
            shard.read_index().await?;
            if let Some(reply) = refusal()? {
                if reply.is_unannounced() && is_announced(cx, (who.account(), device), chat).await?
                {
                    former.is_announced = true;
                    continue;
                }
                match shard.view(|kv| read::first_result(kv, &chat, &device, &idempotency))? {
                    Some(_) => continue,
                    None => return Err(edit_refused(&chat, id, reply)),
                }
            }
        }
        let (key, lease) = create_epoch::writable_key_from(
            data_keys,
            shard,
            &chat,
            Some(row),
            what,
            who,
            exemption,
        )
        .await?;
        let edited_ms = Some(shard.content_time_ms().await?);
        let at = RecordBinding {
            deployment: cx.config.deployment,
            chat,
            message: id,
            revision: revision.saturating_add(1),
            key_id: key.key_id,
            kind,
            authorship: Authorship { account: who.account(), device, sent_ms, edited_ms },
        };
        let record = record(&lease.subkeys(), &at, idempotency.clone(), &content, &digested);
        let edit = Box::new(EditMessage { key, message: id, revision, record });
        let mut edited = EditedFiles { sent: Vec::new(), dropped, keep: body.keep_files };
        for file in &unsent {
            edited.sent.push(file.send(data_keys, who, (id, what), (key, &lease)).await?);
        }
        let command =
            Command::Deletion(match edited.sent.is_empty() && edited.dropped.is_empty() {
                true => DeletionStep::Edit(edit, former.clone()),
                false => DeletionStep::EditWithFiles(edit, former.clone(), edited),
            });
        // A deletion does not cover a version that follows it in the raft log.
        let _deletions = data_keys.deleters.chats.get(chat).lock_owned().await;
        if shard.view(|kv| shown_header(kv, &chat, id))?.is_none() {
            continue;
        }
        let (index, reply) = shard.propose(command).await?;
        match reply {
            Reply::Written(results) => match results.first() {
                Some(r) if r.repeat == Repeat::First => return Ok((index, written(r))),
                _ => continue,
            },
            Reply::Conflict(_) => continue,
            other => return Err(edit_refused(&chat, id, other)),
        }
    }
    Err(not_done(format!("edits of chat {chat} keep conflicting")))
}

fn edit_refused(chat: &ChatId, id: u64, reply: Reply) -> OperationError {
    match reply {
        Reply::RevisionMismatch { current } => HomeError::RevisionMismatch { current }.into(),
        Reply::NotFound => not_found(format!("message {id} of chat {chat}")),
        other => rejected("edit", other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_keeps_its_order_and_must_have_distinct_keys() {
        let accepted = |keys: [&str; 3]| {
            let message = |key: &str| api::NewMessage {
                idempotency_key: key.to_owned(),
                content: api::Content::new().into(),
            };
            let checked = contents(Vec::from(keys.map(message)).into()).ok()?;
            Some(checked.into_iter().map(|(key, _)| key).collect::<String>())
        };
        assert_eq!(accepted(["c", "a", "b"]).as_deref(), Some("cab"));
        assert_eq!(accepted(["a", "b", "a"]), None);
    }
}
