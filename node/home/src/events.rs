//! Event streams, served from this node's applied state. Events carry no content.
//!
//! A worker wakes the streams whose chats an applied command changed. When its connection asks for
//! an event, a stream checks its permission and reads what is new. It keeps cursors instead of a
//! backlog, so a slow reader costs no memory and any node can continue the stream.

use crate::access::{self, Access};
use crate::context::Context;
use crate::error::{OperationError, Result, invalid, not_found, unavailable};
use crate::sync::Inboxes;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use quorate_authz::grant::{GrantAction, GrantRefusal};
use quorate_core::types::table::TableId;
use quorate_core::types::{AccountId, ChatId, DeviceId, NodeId, WallMs};
use quorate_home::events::{Cursor, Watcher, latest};
use quorate_home::moderation::takedown;
use quorate_home::rows::{ChatEvent, table};
use quorate_http::home_api::{Caller, HomeError, Notification};
use quorate_net::workers::{
    ChangedRows, Next, Signal, Step, TICK, Wakeup, WorkResult, Worker, Workers,
};
use quorate_protocol::api::events::{EVENT_ID_BYTES_MAX, Event, StreamRenewed};
use quorate_protocol::code::ErrorCode;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::broadcast::{self, error::TryRecvError};

/// Streams of one account on one node. `quorate_http` limits the total.
pub const STREAMS_OF_ACCOUNT_MAX: usize = 16;
/// A stream is closed if its events stay unread for this long.
pub const UNREAD_MS_MAX: u64 = 30_000;
/// The tables that [`check_chat`] reads. Their keys begin with a chat's id.
const CHAT_TABLES: [TableId; 3] = [table::CHAT.id, table::EDIT_COUNT.id, table::TAKEDOWN.id];
/// Pause between two checks whether this node is cut off, while it has streams.
const CUT_OFF_MS: u64 = 250;
/// How often a stream's device is looked up again. Equals the feeds' grace period.
const RECHECK_MS: u64 = 30_000;
/// Events of one chat that are read at once.
const AT_ONCE_MAX: usize = 256;
/// Retry delay while the store fails, or custodians cannot confirm the reader's permission.
const HOLD_BACK_MS: u64 = 500;
/// Bytes of a chat id that appear in an event id.
const SHORT_ID_LEN: usize = 8;

pub type StreamId = [u8; 16];

/// Splits a stream's name into its node and id.
pub fn parse_stream_name(text: &str) -> Option<(NodeId, StreamId)> {
    let (node, id) = text.split_once('.')?;
    let mut out = [0; 16];
    hex::decode_to_slice(id, &mut out).ok()?;
    let named = (node.parse().ok()?, out);
    (stream_name(named) == text).then_some(named)
}

fn stream_name((node, id): (NodeId, StreamId)) -> String {
    format!("{node}.{}", hex::encode(id))
}

/// The part of a stream that is shared with the [`StreamWaker`].
struct Subscription {
    id: StreamId,
    account: AccountId,
    device: DeviceId,
    chats: Vec<ChatId>,
    grant: Mutex<(Caller, WallMs)>,
    wake: Notify,
    /// Monotonic time since which an event has been waiting, or 0 if none is.
    unread: AtomicU64,
    /// Set after [`UNREAD_MS_MAX`].
    timed_out: AtomicBool,
}

/// A chat with at least one stream.
#[derive(Default)]
struct WatchedChat {
    seen: Option<Cursor>,
    frozen: bool,
    streams: Vec<Arc<Subscription>>,
}

#[derive(Default)]
struct StreamTable {
    by_id: BTreeMap<StreamId, Arc<Subscription>>,
    chats: BTreeMap<ChatId, WatchedChat>,
    /// Chats that are new here, or that have changed since they were last read.
    unchecked: BTreeSet<ChatId>,
}

/// The streams open at this node.
pub struct Events {
    cx: Arc<Context>,
    access: Arc<Access>,
    /// The sync streams, which get the same reports of changed rows.
    pub inboxes: Arc<Inboxes>,
    table: Mutex<StreamTable>,
    closing: AtomicBool,
    added: Signal,
}

impl Events {
    pub fn new(cx: Arc<Context>, access: Arc<Access>, inboxes: Arc<Inboxes>) -> Self {
        Self {
            cx,
            access,
            inboxes,
            table: Mutex::default(),
            closing: AtomicBool::new(false),
            added: Signal::default(),
        }
    }

    fn add(&self, subscription: &Arc<Subscription>) -> Result<(), String> {
        let mut table = self.table.lock();
        let of_account = table.by_id.values().filter(|l| l.account == subscription.account);
        if of_account.count() >= STREAMS_OF_ACCOUNT_MAX {
            return Err(format!("the account has {STREAMS_OF_ACCOUNT_MAX} event streams here"));
        }
        table.by_id.insert(subscription.id, subscription.clone());
        for chat in &subscription.chats {
            table.chats.entry(*chat).or_default().streams.push(subscription.clone());
        }
        table.unchecked.extend(&subscription.chats);
        self.added.raise();
        Ok(())
    }

    fn remove(&self, subscription: &Arc<Subscription>) {
        let mut table = self.table.lock();
        table.by_id.remove(&subscription.id);
        for chat in &subscription.chats {
            if let Some(watched) = table.chats.get_mut(chat) {
                watched.streams.retain(|l| !Arc::ptr_eq(l, subscription));
                if watched.streams.is_empty() {
                    table.chats.remove(chat);
                }
            }
        }
    }

    /// Whether this node may miss events of one of these chats.
    fn is_cut_off_from(&self, chats: &[ChatId]) -> bool {
        chats.iter().any(|chat| self.cx.shard(chat).group.is_cut_off())
    }

    fn frozen(&self, chat: &ChatId) -> bool {
        self.table.lock().chats.get(chat).is_some_and(|f| f.frozen)
    }

    /// Extends a stream with a new grant of the same device. On failure it keeps its old grant.
    pub async fn renew(&self, caller: Caller, id: StreamId) -> Result<StreamRenewed, HomeError> {
        let who = access::admit(&self.access, &caller, GrantAction::Read, None).await?;
        let subscription = self.table.lock().by_id.get(&id).cloned();
        // Do not reveal that another device's stream exists.
        let own = |subscription: &Arc<Subscription>| {
            (subscription.account, subscription.device) == (who.account(), *who.grant.device())
        };
        let subscription = subscription.filter(own).ok_or_else(|| not_found("the event stream"))?;
        for chat in &subscription.chats {
            access::require_chat(&who.grant, chat)?;
        }
        let mut held = subscription.grant.lock();
        if who.grant.expires_ms() > held.1 {
            *held = (caller, who.grant.expires_ms());
        }
        subscription.wake.notify_one();
        Ok(StreamRenewed { ends_ms: held.1 })
    }

    /// Ends every stream, for shutdown.
    pub fn close(&self) {
        self.inboxes.close();
        self.closing.store(true, Ordering::Relaxed);
        self.table.lock().by_id.values().for_each(|l| l.wake.notify_one());
    }
}

/// Wakes the streams whose chats have changed or have become unavailable.
struct StreamWaker {
    events: Arc<Events>,
    /// One for each shard.
    changes: Vec<broadcast::Receiver<ChangedRows>>,
    custodian_news: Wakeup,
    checked_all: tokio::time::Instant,
}

pub fn start(events: &Arc<Events>, workers: &Workers) {
    let cx = &events.cx;
    let signals = || cx.shards.iter().map(|shard| shard.group.signals());
    let worker =
        workers.add("wake-streams").woken_by([events.added.wakeup(0), cx.custodian_news.wakeup(0)]);
    // It reads every report at once, because one that is lost ends all sync streams.
    worker.woken_by(signals().map(|of| of.applied.wakeup(0))).spawn(StreamWaker {
        events: events.clone(),
        changes: signals().map(|of| of.rows()).collect(),
        custodian_news: cx.custodian_news.wakeup(0),
        checked_all: tokio::time::Instant::now(),
    });
}

impl Worker for StreamWaker {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let (changed, events) = (self.changed_chats(), &self.events);
        let chats = {
            let StreamTable { chats, unchecked, .. } = &mut *events.table.lock();
            match &changed {
                Some(ids) => unchecked.extend(ids.iter().filter(|id| chats.contains_key(id))),
                None => unchecked.extend(chats.keys()),
            }
            std::mem::take(unchecked)
        };
        if changed.is_none() {
            self.checked_all = tokio::time::Instant::now();
            close_unread(events, events.cx.clock.mono());
        }
        let mut result = Ok(());
        for chat in chats {
            if let Err(e) = check_chat(events, &chat) {
                events.table.lock().unchecked.insert(chat);
                result = Err(e);
            }
        }
        let is_cut_off = events.cx.shards.iter().any(|shard| shard.group.is_cut_off());
        let table = events.table.lock();
        if is_cut_off {
            let affected =
                table.by_id.values().filter(|stream| events.is_cut_off_from(&stream.chats));
            affected.for_each(|stream| stream.wake.notify_one());
        }
        result?;
        Ok(Next::poll_if(!table.by_id.is_empty(), CUT_OFF_MS))
    }
}

impl StreamWaker {
    /// Returns the chats that have changed since the last call, or `None` if any may have.
    fn changed_chats(&mut self) -> Option<Vec<ChatId>> {
        let mut all = self.custodian_news.take() || self.checked_all.elapsed() >= TICK;
        let mut chats = Vec::new();
        for changes in &mut self.changes {
            loop {
                match changes.try_recv() {
                    Ok(ChangedRows::Some(rows)) => {
                        self.events.inboxes.note_rows(&rows);
                        let of_chats = rows
                            .iter()
                            .filter(|row| CHAT_TABLES.iter().any(|table| table.number == row.0));
                        chats.extend(of_chats.map(|(_, [id, _])| ChatId(*id)));
                    }
                    Ok(ChangedRows::All) | Err(TryRecvError::Lagged(_)) => {
                        let why = "this node has fallen behind, or has installed a snapshot";
                        self.events.inboxes.end_all(ErrorCode::Unavailable, why);
                        all = true;
                    }
                    Err(_) => break,
                }
            }
        }
        (!all).then_some(chats)
    }
}

/// Wakes a chat's streams if it differs from what they were last woken for.
fn check_chat(events: &Events, chat: &ChatId) -> Result<()> {
    let cx = &events.cx;
    // Like a deleted chat, one that is taken down has no position.
    let position = cx.shard(chat).view(|kv| match takedown(kv, chat)? {
        Some(_) => Ok(None),
        None => latest(kv, chat),
    });
    let now = (position?, is_frozen(cx, chat));
    let mut table = events.table.lock();
    if let Some(watched) = table.chats.get_mut(chat).filter(|w| (w.seen, w.frozen) != now) {
        (watched.seen, watched.frozen) = now;
        let (since, relaxed) = (cx.clock.mono().max(1), Ordering::Relaxed);
        for subscription in &watched.streams {
            let _ = subscription.unread.compare_exchange(0, since, relaxed, relaxed);
            subscription.wake.notify_one();
        }
    }
    Ok(())
}

/// Whether a blocking set of custodians has frozen the chat.
fn is_frozen(cx: &Context, chat: &ChatId) -> bool {
    let mut open = cx.current_policy().custodians();
    open.retain(|c| !cx.leases.frozen(c, chat));
    !cx.current_policy().satisfied_by(&open)
}

/// Closes streams that nobody reads, to free their slots.
fn close_unread(events: &Events, now: u64) {
    let late = |subscription: &&Arc<Subscription>| {
        let since = subscription.unread.load(Ordering::Relaxed);
        since != 0 && now.saturating_sub(since) > UNREAD_MS_MAX
    };
    let unread: Vec<_> = events.table.lock().by_id.values().filter(late).cloned().collect();
    for subscription in unread {
        subscription.timed_out.store(true, Ordering::Relaxed);
        events.remove(&subscription);
        subscription.wake.notify_one();
    }
}

/// One chat in a stream.
struct ChatCursor {
    watcher: Watcher,
    frozen: bool,
    /// Whether this node has seen that the account may read. Tells a removal from a lagging node.
    member: bool,
}

/// Builds the last event of a stream that the client can resume.
fn end(code: ErrorCode, detail: impl ToString) -> Event {
    let next_step = "open a new stream on any node, with the last event id that you received";
    Event::End { code, detail: detail.to_string(), next_step: next_step.into() }
}

/// Builds the last event of a stream whose reader lost permission.
fn end_denied(why: GrantRefusal, detail: String) -> Event {
    let next_step = "open a new stream with a valid grant that names only the account's chats";
    Event::End { code: why.into(), detail, next_step: next_step.into() }
}

/// A stream, as its connection reads it.
struct Stream {
    events: Arc<Events>,
    subscription: Arc<Subscription>,
    chats: BTreeMap<ChatId, ChatCursor>,
    queue: VecDeque<Notification>,
    checked: u64,
    restored_ms: WallMs,
    opened: bool,
    over: bool,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.events.remove(&self.subscription);
    }
}

impl Stream {
    async fn next(&mut self) -> Option<Notification> {
        if self.over {
            return None;
        }
        if !self.opened {
            self.opened = true;
            let event = Event::Opened {
                stream: stream_name((self.events.cx.config.node, self.subscription.id)),
                chats: self.subscription.chats.iter().map(ToString::to_string).collect(),
                ends_ms: self.subscription.grant.lock().1,
                restored_ms: self.restored_ms,
            };
            return Some(self.notification(event));
        }
        loop {
            self.subscription.unread.store(0, Ordering::Relaxed);
            let more = match self.ended().await {
                Some(end) => Err(end),
                None => self.gather().await,
            };
            let waits = match more {
                Err(event) => {
                    self.over = true;
                    // No id, so that the next stream repeats the events that are still queued.
                    return Some(Notification { id: None, event });
                }
                Ok(waits) => waits,
            };
            if let Some(notification) = self.queue.pop_front() {
                if !self.queue.is_empty() {
                    let now = self.events.cx.clock.mono().max(1);
                    self.subscription.unread.store(now, Ordering::Relaxed);
                }
                return Some(notification);
            }
            tokio::select! {
                () = self.subscription.wake.notified() => {}
                () = tokio::time::sleep(waits) => {}
            }
        }
    }

    /// Adds the event id: the cursors of all chats after the events queued so far.
    fn notification(&self, event: Event) -> Notification {
        let one = |(chat, f): (&ChatId, &ChatCursor)| {
            let frozen = if f.frozen { "!" } else { "" };
            format!("{}:{}{frozen}", short_id(chat), f.watcher.cursor())
        };
        let cursors: Vec<String> = self.chats.iter().map(one).collect();
        Notification { id: Some(cursors.join(",")), event }
    }

    /// Returns the last event if the stream must end.
    async fn ended(&mut self) -> Option<Event> {
        let (events, cx) = (&self.events, &self.events.cx);
        if events.closing.load(Ordering::Relaxed) {
            return Some(end(ErrorCode::Closing, "this node is shutting down"));
        }
        if events.is_cut_off_from(&self.subscription.chats) {
            return Some(end(ErrorCode::Unavailable, cx.cut_off_reason()));
        }
        if self.subscription.timed_out.load(Ordering::Relaxed) {
            return Some(end(
                ErrorCode::Unread,
                format!("the client read nothing for {} s", UNREAD_MS_MAX / 1_000),
            ));
        }
        let (caller, ends_ms) = self.subscription.grant.lock().clone();
        if cx.clock.wall() >= ends_ms {
            return Some(end(ErrorCode::GrantExpired, "the grant expired and was not renewed"));
        }
        let account = self.subscription.account;
        for (chat, state) in &mut self.chats {
            // If the store cannot be read, no events are sent either.
            let Ok(member) = cx.shard(chat).may_read(chat, &account) else { continue };
            if state.member && !member {
                let detail = format!("the account may no longer read chat {chat}");
                return Some(end_denied(GrantRefusal::NotMember, detail));
            }
            state.member = member;
            if let Err(OperationError::Home(why)) = access::require_no_takedown(cx, chat) {
                let next_step =
                    "open a new stream with a grant that does not name this chat".into();
                let detail = format!("chat {chat}: {why}");
                return Some(Event::End { code: ErrorCode::TakenDown, detail, next_step });
            }
        }
        if cx.clock.mono().saturating_sub(self.checked) >= RECHECK_MS {
            self.checked = cx.clock.mono();
            let device = access::admit(&events.access, &caller, GrantAction::Read, None).await;
            if let Err(OperationError::Home(HomeError::Denied { why, detail, .. })) = device {
                return Some(end_denied(why, detail));
            }
        }
        None
    }

    /// Queues new events that the reader may see. Returns how long to wait, or the last event.
    async fn gather(&mut self) -> Result<Duration, Event> {
        let (caller, ends_ms) = self.subscription.grant.lock().clone();
        if !self.queue.is_empty() {
            return Ok(Duration::ZERO);
        }
        let chats = self.subscription.chats.clone();
        let mut has_more = false;
        for chat in &chats {
            let state = &self.chats[chat];
            let mut watcher = state.watcher;
            let frozen = self.events.frozen(chat);
            let news = match state.member {
                true => {
                    self.events.cx.shard(chat).view(|kv| watcher.next_events(kv, chat, AT_ONCE_MAX))
                }
                // This node has not yet applied the statement that added the account.
                false => continue,
            };
            let Ok(news) = news else { return Ok(Duration::from_millis(HOLD_BACK_MS)) };
            has_more |= news.len() >= AT_ONCE_MAX;
            if news.is_empty() && frozen == state.frozen {
                continue;
            }
            match access::admit(&self.events.access, &caller, GrantAction::Read, Some(*chat)).await
            {
                Ok(_) => self.enqueue(*chat, news, frozen),
                Err(OperationError::Home(HomeError::Denied { why, detail, .. })) => {
                    return Err(end_denied(why, detail));
                }
                // Hold the events back until the custodians answer.
                Err(_) => return Ok(Duration::from_millis(HOLD_BACK_MS)),
            }
        }
        let rest = if has_more { 0 } else { ends_ms.saturating_sub(self.events.cx.clock.wall()) };
        Ok(Duration::from_millis(rest.clamp(1, RECHECK_MS)))
    }

    fn enqueue(&mut self, chat: ChatId, news: Vec<(ChatEvent, Cursor)>, frozen: bool) {
        for (what, at) in news {
            self.chats.get_mut(&chat).expect("a chat of this stream").watcher = Watcher::at(at);
            let account = &self.subscription.account;
            let seen =
                self.events.cx.shard(&chat).view(|kv| what.clone().seen_by(kv, &chat, account));
            // If the store fails, the client reads the chat again.
            let Some(what) = seen.unwrap_or(Some(ChatEvent::Missed)) else { continue };
            self.queue.push_back(self.notification(what.into_api(&chat, at)));
        }
        let state = self.chats.get_mut(&chat).expect("a chat of this stream");
        if state.frozen != frozen {
            state.frozen = frozen;
            let event = Event::Unavailable { chat: chat.to_string(), unavailable: frozen };
            self.queue.push_back(self.notification(event));
        }
    }
}

fn short_id(chat: &ChatId) -> String {
    hex::encode(&chat.0[..SHORT_ID_LEN])
}

/// Parses a `Last-Event-ID` into cursor and unavailability for each shortened chat id.
fn parse_event_id(text: &str) -> Result<BTreeMap<String, (Cursor, bool)>> {
    let wrong = || invalid("the last event id was not issued by this home");
    if text.len() > EVENT_ID_BYTES_MAX {
        return Err(wrong());
    }
    let one = |part: &str| {
        let (chat, at) = part.split_once(':')?;
        let (at, frozen) = at.strip_suffix('!').map_or((at, false), |at| (at, true));
        Some((chat.to_owned(), (at.parse().ok()?, frozen)))
    };
    text.split(',').map(|p| one(p).ok_or_else(wrong)).collect()
}

/// Opens a stream for the chats in the caller's grant, starting after the event id `after`.
pub async fn open(
    events: &Arc<Events>,
    caller: Caller,
    after: Option<String>,
) -> Result<BoxStream<'static, Notification>, HomeError> {
    let cx = &events.cx;
    let who = access::admit(&events.access, &caller, GrantAction::Read, None).await?;
    let mut chats = who.grant.claims().chats.clone();
    chats.sort_unstable();
    if chats.is_empty() {
        return Err(invalid("the grant names no chat to watch").into());
    }
    if events.is_cut_off_from(&chats) {
        return Err(unavailable(cx.cut_off_reason()).into());
    }
    let (account, device) = (who.account(), *who.grant.device());
    events.access.directory.warm(cx, account, device, &chats).await;
    for chat in &chats {
        access::admit(&events.access, &caller, GrantAction::Read, Some(*chat)).await?;
    }
    let known = after.as_deref().map(parse_event_id).transpose()?.unwrap_or_default();
    let mut cursors = BTreeMap::new();
    for chat in &chats {
        let (at, frozen) = match known.get(&short_id(chat)) {
            Some(known) => *known,
            None => (cx.shard(chat).view(|kv| latest(kv, chat))?.unwrap_or_default(), false),
        };
        // Read this now, so that a removal before the stream's first poll is noticed too.
        let member = cx.shard(chat).may_read(chat, &account).unwrap_or(false);
        cursors.insert(*chat, ChatCursor { watcher: Watcher::at(at), frozen, member });
    }
    let restored_ms = cx.restored_ms()?;
    let subscription = Arc::new(Subscription {
        id: rand::random(),
        account,
        device,
        chats,
        grant: Mutex::new((caller, who.grant.expires_ms())),
        wake: Notify::new(),
        unread: AtomicU64::new(0),
        timed_out: AtomicBool::new(false),
    });
    events.add(&subscription).map_err(unavailable)?;
    let stream = Stream {
        events: events.clone(),
        subscription,
        chats: cursors,
        queue: VecDeque::new(),
        checked: cx.clock.mono(),
        restored_ms,
        opened: false,
        over: false,
    };
    let next = |mut stream: Stream| async move { Some((stream.next().await?, stream)) };
    Ok(Box::pin(futures::stream::unfold(stream, next)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::accounts::ANNA;
    use crate::tests::world::{World, append, caller};
    use futures::StreamExt;
    use quorate_http::home_api::HomeApi;

    /// A grant can expire between the stream's look at the clock and its check of the reader.
    #[test]
    fn a_grant_that_expires_during_a_check_ends_the_stream_like_any_expiry() {
        let last = end_denied(GrantRefusal::Expired, String::new());
        assert!(matches!(last, Event::End { code: ErrorCode::GrantExpired, .. }), "{last:?}");
    }

    /// A connection whose client does not read stops polling its stream.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_stream_that_nobody_reads_makes_room_and_says_so() {
        let w = World::new().await;
        let chat = w.chat("a").await;
        let open = || w.home().events(ANNA.calls(&[chat]), None);
        let mut all = Vec::new();
        for _ in 0..STREAMS_OF_ACCOUNT_MAX {
            all.push(open().await.unwrap());
        }
        let full = open().await;
        assert!(matches!(full, Err(HomeError::Unavailable { .. })));
        let events = &w.home().events;
        // The first check of a chat wakes its streams, although the chat has not changed.
        while events.table.lock().chats[&chat].seen.is_none() {
            crate::shard::sleep_ms(10).await;
        }
        events.table.lock().by_id.values().for_each(|s| s.unread.store(0, Ordering::Relaxed));
        let late = || events.cx.clock.mono() + UNREAD_MS_MAX + 1;
        close_unread(events, late());
        assert_eq!(events.table.lock().by_id.len(), all.len(), "nothing happened");
        let write = w.home().append(caller(), chat, append(&["m1"]));
        write.await.unwrap();
        let unread = |l: &Arc<Subscription>| l.unread.load(Ordering::Relaxed) != 0;
        while !events.table.lock().by_id.values().all(unread) {
            crate::shard::sleep_ms(10).await;
        }
        close_unread(events, late());
        assert!(open().await.is_ok());
        let mut notification = all.remove(0);
        notification.next().await.unwrap();
        let last = notification.next().await.unwrap().event;
        assert!(matches!(last, Event::End { code, .. } if code == ErrorCode::Unread));
        assert!(notification.next().await.is_none());
    }

    #[test]
    fn a_stream_is_named_in_one_way() {
        let id = [0xab; 16];
        let name = stream_name((7, id));
        assert_eq!(parse_stream_name(&name), Some((7, id)));
        for bad in ["", "7", "7.ab", &name.to_uppercase(), &format!("0{name}")] {
            assert_eq!(parse_stream_name(bad), None, "{bad}");
        }
    }
}
