//! One sync stream: first the slices that differ from the cursor, then each change.

use super::{Ending, Inboxes, PAUSE_MS, StreamNumber, Update};
use crate::access;
use crate::context::Context;
use crate::error::{OperationError, Result, not_done};
use crate::relay;
use crate::shard::{blocking, sleep_ms};
use futures::stream::BoxStream;
use quorate_authz::chain::ChainId;
use quorate_authz::grant::{Grant, GrantAction, GrantRefusal};
use quorate_authz::identity::Restrictions;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, WallMs};
use quorate_home::inbox::{AccountPart, Change, ChatPart, Selection};
use quorate_home::read;
use quorate_http::home_api::{Caller, HomeError};
use quorate_protocol::api::sync::{
    InboxRow, SLICES, SyncCursor, SyncEvent, Tag, slice_hash, slice_of,
};
use quorate_protocol::code::ErrorCode;
use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// How often the device is checked again. The answer is usually cached.
const RECHECK_MS: u64 = 10_000;
/// Whole slices are read together until they have this many chats.
const SLICES_AT_ONCE_CHATS: usize = 256;
/// An inbox waits one more millisecond between two listings for this many chats.
const LISTED_PER_MS: usize = 10;

/// One chat of the inbox.
struct Watched {
    chat: ChatId,
    own: AccountPart,
    /// A part of the tag of the client's row, if it has one.
    sent: Option<NonZeroU64>,
}

fn shorten([a, b, c, d, e, f, g, h, ..]: Tag) -> NonZeroU64 {
    NonZeroU64::MIN | u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

fn ending(error: OperationError) -> Ending {
    use GrantRefusal::{DeviceExpired, DeviceRevoked, DeviceUnknown, Expired};
    match error {
        OperationError::Home(HomeError::Denied {
            why: why @ (DeviceExpired | DeviceRevoked | DeviceUnknown | Expired),
            detail,
            ..
        }) => (why.into(), detail),
        other => (ErrorCode::Unavailable, other.to_string()),
    }
}

/// A stream, as its connection reads it. Times without a type are on the monotonic clock.
struct Stream {
    inboxes: Arc<Inboxes>,
    number: StreamNumber,
    wake: Arc<Notify>,
    account: AccountId,
    caller: Caller,
    ends_ms: WallMs,
    restored_ms: WallMs,
    /// In order of id.
    chats: Vec<Watched>,
    has_more: bool,
    /// Until `synced`, the client's cursor and the next slice.
    catching_up: Option<(SyncCursor, u8)>,
    /// The worker's step at `synced`. What it read until then may be older than the slices.
    synced_step: u64,
    needs_listing: bool,
    /// Whether the account may have a statement that the client was not told of.
    has_statement: bool,
    /// The highest number of a statement that the client was told of.
    told_number: u64,
    /// The hashes of the custodians' revocations and vetoes at the last check.
    told_restrictions: BTreeSet<String>,
    /// The version of the account in the custodians' feeds when they were last asked for its tip.
    seen_version: u64,
    next_listing: u64,
    next_check: u64,
    queue: VecDeque<SyncEvent>,
    is_over: bool,
}

/// Opens a stream for an admitted caller. This node must have applied each shard's read index.
pub async fn open(
    inboxes: &Arc<Inboxes>,
    (caller, grant): (Caller, &Grant),
    cursor: SyncCursor,
) -> Result<BoxStream<'static, SyncEvent>> {
    let (account, ends_ms) = (grant.claims().account, grant.expires_ms());
    let restored_ms = inboxes.cx.restored_ms()?;
    // A stream registers before it reads, so that each later change reaches it.
    let (number, wake) = inboxes.add(account)?;
    let mut stream = Box::new(Stream {
        inboxes: inboxes.clone(),
        number,
        wake,
        account,
        caller,
        ends_ms,
        restored_ms,
        chats: Vec::new(),
        has_more: false,
        catching_up: Some((cursor, 0)),
        synced_step: 0,
        needs_listing: false,
        has_statement: true,
        told_number: 0,
        told_restrictions: BTreeSet::from([hex::encode(Restrictions::default().hash())]),
        seen_version: inboxes.cx.changes.read().version(&ChainId::Account(account)),
        next_listing: 0,
        next_check: inboxes.cx.clock.mono() + RECHECK_MS,
        queue: VecDeque::from([SyncEvent::Opened { ends_ms, restored_ms }]),
        is_over: false,
    });
    stream.list().await?;
    let next = |mut stream: Box<Stream>| async move { Some((stream.next().await?, stream)) };
    Ok(Box::pin(futures::stream::unfold(stream, next)))
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.inboxes.remove(self.number, self.account, self.chats.iter().map(|w| w.chat));
    }
}

impl Stream {
    async fn next(&mut self) -> Option<SyncEvent> {
        while self.queue.is_empty() && !self.is_over {
            // An idle stream keeps no buffer.
            self.queue = VecDeque::new();
            if let Err((code, detail)) = self.advance().await {
                let next_step = "open a new stream on any node, with a valid grant".into();
                self.queue.push_back(SyncEvent::End { code, detail, next_step });
                self.is_over = true;
            }
        }
        self.queue.pop_front()
    }

    /// Does one piece of work, or waits for some. Rare work is boxed, to keep idle streams small.
    async fn advance(&mut self) -> Result<(), Ending> {
        let (now, wall_ms) = (self.inboxes.cx.clock.mono(), self.inboxes.cx.clock.wall());
        if wall_ms >= self.ends_ms {
            return Err((ErrorCode::GrantExpired, "the grant expired".into()));
        }
        if now >= self.next_check {
            self.next_check = now + RECHECK_MS;
            Box::pin(self.check()).await.map_err(ending)?;
            Box::pin(self.send_tip_number()).await;
            return Ok(());
        }
        let update = self.take_mail()?;
        let done = if let Some((chat, update)) = update {
            self.update(chat, update).await
        } else if let Some((cursor, slice)) = self.catching_up.take() {
            Box::pin(self.send_slices(cursor, slice)).await
        } else if self.has_statement {
            Box::pin(self.send_statement_number()).await
        } else if self.needs_listing && now >= self.next_listing {
            let added = Box::pin(self.list()).await;
            added.map(|chats| self.ask_worker(chats))
        } else {
            let until = if self.needs_listing { self.next_listing } else { self.next_check };
            let wait_ms =
                until.min(self.next_check).saturating_sub(now).min(self.ends_ms - wall_ms);
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = sleep_ms(wait_ms) => {}
            }
            Ok(())
        };
        done.map_err(ending)
    }

    /// Fails if the device may no longer read, or if the home's data was replaced.
    async fn check(&self) -> Result<()> {
        let Inboxes { cx, access, .. } = &*self.inboxes;
        access::admit(access, &self.caller, GrantAction::Read, None).await?;
        if cx.restored_ms()? != self.restored_ms || cx.is_restoring() {
            return Err(not_done("the home was restored"));
        }
        Ok(())
    }

    /// Returns the next changed chat, once the slices are sent.
    fn take_mail(&mut self) -> Result<Option<(ChatId, Update)>, Ending> {
        let mut table = self.inboxes.table.lock();
        let Some(mailbox) = table.mailboxes.get_mut(&self.number) else { return Ok(None) };
        if let Some(ending) = mailbox.ending.take() {
            return Err(ending);
        }
        self.needs_listing |= std::mem::take(&mut mailbox.needs_listing);
        self.has_statement |= std::mem::take(&mut mailbox.has_statement);
        if std::mem::take(&mut mailbox.is_restricted) {
            // The custodians' feeds may not have raised the version yet.
            (self.next_check, self.seen_version) = (0, u64::MAX);
        }
        let is_listing_due =
            self.needs_listing && self.inboxes.cx.clock.mono() >= self.next_listing;
        if self.catching_up.is_some() || self.has_statement || is_listing_due {
            return Ok(None);
        }
        if !mailbox.blockers.is_empty() {
            let blockers = std::mem::take(&mut mailbox.blockers);
            drop(table);
            let is_changed =
                |w: &&Watched| w.own.partner_prefix.is_some_and(|byte| blockers.contains(&byte));
            self.ask_worker(Vec::from_iter(self.chats.iter().filter(is_changed).map(|w| w.chat)));
            return self.take_mail();
        }
        // Go round, so that busy chats with low ids do not starve the others.
        let later = mailbox.updates.range(mailbox.turn..).next();
        let Some((&chat, _)) = later.or_else(|| mailbox.updates.first_key_value()) else {
            return Ok(None);
        };
        let update = mailbox.updates.remove_entry(&chat);
        mailbox.turn = mailbox.updates.range(chat..).next().map(|(id, _)| *id).unwrap_or_default();
        Ok(update)
    }

    /// Queues the number of the account's newest statement, if it has one besides its genesis.
    async fn send_statement_number(&mut self) -> Result<()> {
        self.has_statement = false;
        let newest = self.read(|cx, account| {
            cx.shard(&ChatId(account.0)).view(|kv| read::account_statement(kv, account))
        });
        let newest = newest.await?;
        if let Some((number, _)) = newest {
            self.told_number = self.told_number.max(number);
            self.queue.push_back(SyncEvent::Account { number });
        }
        Ok(())
    }

    /// Queues the tip's number after a restriction, or a statement through another home.
    async fn send_tip_number(&mut self) {
        let cx = &self.inboxes.cx;
        let version = cx.changes.read().version(&ChainId::Account(self.account));
        if version == self.seen_version || self.catching_up.is_some() {
            return;
        }
        // After a failure, the next check asks again.
        let Ok(chain) = relay::account_chain(cx, self.account, u64::MAX).await else { return };
        self.seen_version = version;
        let restrictions = BTreeSet::from_iter(chain.acks.into_iter().map(|ack| ack.restrictions));
        if chain.number > self.told_number || restrictions != self.told_restrictions {
            self.told_number = self.told_number.max(chain.number);
            self.told_restrictions = restrictions;
            self.queue.push_back(SyncEvent::Account { number: chain.number });
        }
    }

    /// Has the worker read these chats for this account.
    fn ask_worker(&self, chats: impl IntoIterator<Item = ChatId>) {
        self.inboxes.note(chats.into_iter().map(|chat| (chat, Change::Account(self.account))));
    }

    /// Runs `work` on a blocking thread, in the account's turn.
    ///
    /// It has a task of its own, because a client that stops reading would otherwise keep the turn.
    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Context, &AccountId) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (inboxes, account, mut task) = (self.inboxes.clone(), self.account, JoinSet::new());
        task.spawn(async move {
            let turn = inboxes.reads.small_turn(account).await;
            blocking(move || (work(&inboxes.cx, &account), turn)).await?.0
        });
        let done = task.join_next().await.and_then(|done| done.ok());
        done.ok_or_else(|| not_done("a read of the inbox was cancelled"))?
    }

    /// Lists the chats of the inbox, and queues `left` for the former ones. Returns the new ones.
    async fn list(&mut self) -> Result<Vec<ChatId>> {
        self.needs_listing = false;
        let selection = self.read(|cx, account| {
            let mut selection = Selection::default();
            for shard in &cx.shards {
                shard.view(|kv| selection.add_shard(kv, account))?;
            }
            Ok((selection.has_more, selection.into_chats()))
        });
        let (has_more, listed) = selection.await?;
        let added = Vec::from_iter(listed.iter().copied().filter(|id| self.find(id).is_none()));
        let is_gone = |watched: &Watched| listed.binary_search(&watched.chat).is_err();
        let removed = Vec::from_iter(self.chats.iter().filter(|w| is_gone(w)).map(|w| w.chat));
        self.inboxes.watch(self.number, (&added, &removed), listed.len())?;
        let left = self.chats.extract_if(.., |w| is_gone(w)).filter(|w| w.sent.is_some());
        self.queue.extend(left.map(|w| SyncEvent::Left { chat: w.chat }));
        self.chats.reserve_exact(added.len());
        let new = |&chat: &ChatId| Watched { chat, own: AccountPart::default(), sent: None };
        self.chats.extend(added.iter().map(new));
        self.chats.sort_by_key(|watched| watched.chat);
        self.has_more = has_more;
        let pause_ms = PAUSE_MS + (listed.len() / LISTED_PER_MS) as u64;
        self.next_listing = self.inboxes.cx.clock.mono() + pause_ms;
        Ok(added)
    }

    fn find(&self, chat: &ChatId) -> Option<usize> {
        self.chats.binary_search_by_key(chat, |watched| watched.chat).ok()
    }

    /// Reads some slices from `first` on, and queues those that differ. After the last, `synced`.
    async fn send_slices(&mut self, cursor: SyncCursor, first: u8) -> Result<()> {
        let start_of = |slice: u8| self.chats.partition_point(|w| slice_of(&w.chat) < slice);
        let start = start_of(first);
        let last_chat = self.chats.get(start + SLICES_AT_ONCE_CHATS);
        let end_slice = last_chat.map_or(SLICES, |watched| slice_of(&watched.chat) + 1);
        let range = start..start_of(end_slice);
        let chats = Vec::from_iter(self.chats[range.clone()].iter().map(|watched| watched.chat));
        let rows = self.read(move |cx, account| read_rows(cx, account, &chats)).await?;
        let mut slices = vec![(Vec::new(), Vec::new()); usize::from(end_slice - first)];
        for (watched, (own, row)) in self.chats[range].iter_mut().zip(rows) {
            (watched.own, watched.sent) = (own, row.as_ref().map(|(tag, _)| shorten(*tag)));
            let (tags, rows) = &mut slices[usize::from(slice_of(&watched.chat) - first)];
            if let Some((tag, row)) = row {
                tags.push(tag);
                rows.push(row);
            }
        }
        for (slice, (tags, rows)) in (first..).zip(slices) {
            if !cursor.has(slice, &slice_hash(tags)) {
                self.queue.push_back(SyncEvent::Slice { slice, rows });
            }
        }
        if end_slice < SLICES {
            self.catching_up = Some((cursor, end_slice));
        } else {
            self.synced_step = self.inboxes.table.lock().step;
            self.queue.push_back(SyncEvent::Synced { more: self.has_more });
        }
        Ok(())
    }

    /// Queues the event for a changed chat, unless the client has its row.
    async fn update(&mut self, chat: ChatId, update: Update) -> Result<()> {
        let Some(index) = self.find(&chat) else {
            // The chat may have returned while the inbox was being listed.
            self.needs_listing = true;
            return Ok(());
        };
        if update.step <= self.synced_step {
            self.ask_worker([chat]);
            return Ok(());
        }
        let Watched { own: before, sent, .. } = self.chats[index];
        let (own, row) = match update.part {
            None => (AccountPart::default(), None),
            Some(part) if update.is_own || sent.is_none() || part.needs_store(&before) => {
                let read = move |cx: &Context, account: &AccountId| {
                    cx.shard(&chat).view(|kv| part.read_row(kv, account))
                };
                Box::pin(self.read(read)).await?
            }
            Some(part) => (before, part.row(&self.account, &before)),
        };
        // In a full inbox, a first mark makes room for another chat.
        self.needs_listing |= update.is_own && (self.has_more || row.is_none());
        let tag = row.as_ref().map(|row| shorten(row.tag()));
        self.chats[index] = Watched { chat, own, sent: tag };
        if tag != sent {
            self.queue
                .push_back(row.map_or(SyncEvent::Left { chat }, |row| SyncEvent::Chat { row }));
        }
        Ok(())
    }
}

/// An account's part of a chat, and its row with the tag.
type TaggedRow = (AccountPart, Option<(Tag, InboxRow)>);

/// Reads the rows of `chats`, which must be in order, with one view of each shard.
fn read_rows(cx: &Context, account: &AccountId, chats: &[ChatId]) -> Result<Vec<TaggedRow>> {
    let read = |kv: &dyn KvRead, chat: &ChatId| -> Result<TaggedRow, KvError> {
        let Some(part) = ChatPart::read(kv, chat)? else { return Ok(TaggedRow::default()) };
        let (own, row) = part.read_row(kv, account)?;
        Ok((own, row.map(|row| (row.tag(), row))))
    };
    let mut rows = Vec::with_capacity(chats.len());
    for chats in chats.chunk_by(|a, b| cx.shard(a).number == cx.shard(b).number) {
        let of_shard: Vec<TaggedRow> =
            cx.shard(&chats[0]).view(|kv| chats.iter().map(|chat| read(kv, chat)).collect())?;
        rows.extend(of_shard);
    }
    Ok(rows)
}
