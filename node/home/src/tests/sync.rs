//! Sync streams, read marks and pages backwards, over shards and custodians in memory.

use super::accounts::{ANNA, BORIS, Person};
use super::grants::{add, next, ready, say};
use super::world::{World, append, caller};
use crate::sync::STREAMS_OF_ACCOUNT_MAX;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::BoxStream;
use quorate_authz::grant::GrantRefusal;
use quorate_authz::membership::ChatChange;
use quorate_core::types::ChatId;
use quorate_home::rows::table;
use quorate_http::home_api::{HomeApi, HomeError, Perform};
use quorate_net::workers::ChangedRows;
use quorate_protocol::api::sync::*;
use quorate_protocol::api::{ListMessages, Page, PageQuery};
use quorate_protocol::operation::PageLimit;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(30);

type Rows = BTreeMap<ChatId, InboxRow>;

/// A client with its rows, connected to the node that leads no shard.
struct Device {
    rows: Rows,
    stream: BoxStream<'static, SyncEvent>,
    /// The events after `opened`.
    events: Vec<SyncEvent>,
}

impl Device {
    async fn synced(w: &World, who: Person, rows: Rows) -> Self {
        let stream = w.homes[1].sync(who.calls(&[]), SyncCursor::of(rows.values())).await;
        let mut device = Self { rows, stream: stream.unwrap(), events: Vec::new() };
        assert!(matches!(device.stream.next().await, Some(SyncEvent::Opened { .. })));
        device.until(|d| matches!(d.events.last(), Some(SyncEvent::Synced { .. }))).await;
        device
    }

    async fn until(&mut self, holds: impl Fn(&Self) -> bool) {
        while !holds(self) {
            let event = tokio::time::timeout(WAIT, self.stream.next()).await;
            let event = event.ok().flatten().unwrap_or_else(|| panic!("only {:#?}", self.events));
            match event.clone() {
                SyncEvent::Slice { slice, rows } => {
                    self.rows.retain(|chat, _| slice_of(chat) != slice);
                    self.rows.extend(rows.into_iter().map(|row| (row.chat, row)));
                }
                SyncEvent::Chat { row } => _ = self.rows.insert(row.chat, row),
                SyncEvent::Left { chat } => assert!(self.rows.remove(&chat).is_some()),
                _ => {}
            }
            self.events.push(event);
        }
    }

    /// Waits until the rows are those of a new client.
    async fn at_rest(&mut self, w: &World, who: Person) {
        let fresh = Self::synced(w, who, Rows::new()).await.rows;
        self.until(|device| device.rows == fresh).await;
    }

    async fn end_code(mut self) -> String {
        self.until(|d| matches!(d.events.last(), Some(SyncEvent::End { .. }))).await;
        assert_eq!(self.stream.next().await, None);
        let Some(SyncEvent::End { code, .. }) = self.events.pop() else { unreachable!() };
        code.to_string()
    }
}

async fn change(w: &World, chat: ChatId, change: ChatChange) {
    say(w, ANNA, chat, next(w, ANNA, chat, change)).await.unwrap();
}

async fn mark(w: &World, who: Person, chat: ChatId, id: u64) -> Result<u64, HomeError> {
    let request = SetMark { chat, body: ReadMark { id } };
    Ok(w.homes[1].perform(who.calls(&[chat]), request).await?.value.id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_gets_only_what_differs_and_then_each_change() {
    let (w, chat) = ready().await;
    let other = w.chat("b").await;
    let mut anna = Device::synced(&w, ANNA, Rows::new()).await;
    let mut boris = Device::synced(&w, BORIS, anna.rows.clone()).await;
    assert_eq!((anna.rows.len(), boris.rows.len()), (2, 0), "any rows are corrected");
    assert_eq!(Device::synced(&w, ANNA, anna.rows.clone()).await.events.len(), 1);

    w.home().append(caller(), other, append(&["y"])).await.unwrap();
    let returned = Device::synced(&w, ANNA, anna.rows.clone()).await;
    assert_eq!((returned.events.len(), returned.rows[&other].last), (2, 1));

    change(&w, chat, add(BORIS, 0)).await;
    boris.until(|d| d.rows.get(&chat).is_some_and(|row| row.unread() == 1)).await;
    assert_eq!(mark(&w, BORIS, chat, 1).await.unwrap(), 1);
    boris.until(|d| d.rows[&chat].mark == Some(1)).await;
    let third = w.chat("c").await;
    change(&w, chat, ChatChange::Remove { account: BORIS.account() }).await;
    w.home().append(caller(), chat, append(&["secret"])).await.unwrap();
    boris.until(|d| d.rows.is_empty()).await;
    let has_secret = |e: &SyncEvent| matches!(e, SyncEvent::Chat { row } if row.last > 1);
    assert!(!boris.events.iter().any(has_secret), "{:?}", boris.events);
    change(&w, chat, add(BORIS, 0)).await;
    boris.until(|d| d.rows.get(&chat).is_some_and(|row| row.mark.is_none())).await;
    change(&w, chat, ChatChange::Remove { account: BORIS.account() }).await;

    for _ in 0..2 {
        change(&w, third, ChatChange::SetPublic { public: true }).await;
        change(&w, third, ChatChange::AllowSubscribers).await;
        mark(&w, BORIS, third, 0).await.unwrap();
        boris.until(|d| d.rows.contains_key(&third)).await;
        change(&w, third, ChatChange::SetPublic { public: false }).await;
        boris.until(|d| d.rows.is_empty()).await;
    }
    anna.at_rest(&w, ANNA).await;
    assert_eq!(anna.rows.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_chat_has_four_events_a_second_and_an_idle_reader_gets_only_the_last() {
    let (w, chat) = ready().await;
    // The first pause can begin as soon as a stream is open.
    let began = Instant::now();
    let mut reading = Device::synced(&w, ANNA, Rows::new()).await;
    let mut idle = Device::synced(&w, ANNA, Rows::new()).await;
    let before = reading.events.len();
    let write = async {
        for n in 0..40 {
            w.home().append(caller(), chat, append(&[n.to_string().as_str()])).await.unwrap();
        }
    };
    tokio::join!(write, reading.until(|d| d.rows[&chat].last == 41));
    let allowed = 1 + began.elapsed().as_millis() as usize / 240;
    assert!(reading.events.len() - before <= allowed, "{:?}", reading.events);
    idle.until(|d| d.rows[&chat].last == 41).await;
    assert_eq!(idle.events.len() - before, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_inbox_shows_another_chat_once_one_is_accepted() {
    let (w, chat) = ready().await;
    change(&w, chat, add(BORIS, 0)).await;
    // Copies of the chat's rows, under ids that are next to its own.
    let copy_of = |n: usize| {
        let mut id = chat;
        id.0[4..8].copy_from_slice(&(n as u32).to_be_bytes());
        id
    };
    {
        let shard = w.home().parts.cx.shard(&chat).number as usize;
        let kv = &mut w.groups[shard].kv.lock().unwrap().0;
        let mut row = table::CHAT.get(kv, chat).unwrap().unwrap();
        let member = table::MEMBER.get(kv, (chat, BORIS.account())).unwrap().unwrap();
        for id in (0..UNMARKED_CHATS_MAX).map(copy_of) {
            (row.summary.chat, row.next) = (id, 1);
            table::CHAT.put(kv, id, &row).unwrap();
            table::MEMBER.put(kv, (id, BORIS.account()), &member).unwrap();
            table::ACCOUNT.put(kv, (BORIS.account(), id), &ANNA.account()).unwrap();
        }
    }
    let mut boris = Device::synced(&w, BORIS, Rows::new()).await;
    assert_eq!(boris.events.last(), Some(&SyncEvent::Synced { more: true }));
    assert!(boris.rows.len() == UNMARKED_CHATS_MAX && !boris.rows.contains_key(&chat));
    mark(&w, BORIS, copy_of(0), 0).await.unwrap();
    boris.until(|d| d.rows.contains_key(&chat)).await;
    boris.at_rest(&w, BORIS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn streams_are_limited_and_end_with_a_snapshot_a_revocation_and_their_grant() {
    let (w, _) = ready().await;
    let open = || Device::synced(&w, ANNA, Rows::new());
    let all = join_all((0..STREAMS_OF_ACCOUNT_MAX).map(|_| open())).await;
    let one_more = w.homes[1].sync(ANNA.calls(&[]), SyncCursor::default()).await;
    assert!(matches!(one_more, Err(HomeError::Unavailable { .. })));
    w.homes[1].parts.cx.shards[0].group.signals().report(ChangedRows::All);
    for device in all {
        assert_eq!(device.end_code().await, "unavailable");
    }

    let (revoked, mut life_s) = (open().await, 2);
    let stream = loop {
        let mut claims = BORIS.claims(&[]);
        claims.expires_s = super::fixtures::wall() / 1000 + life_s;
        match w.homes[1].sync(BORIS.shows(claims), SyncCursor::default()).await {
            // A loaded machine needs longer to open the stream.
            Err(HomeError::Denied { why: GrantRefusal::Expired, .. }) => life_s *= 2,
            opened => break opened.unwrap(),
        }
    };
    for custodian in w.net.all() {
        custodian.submit_account_statement(ANNA.revocation()).await;
    }
    let expiring = Device { rows: Rows::new(), stream, events: Vec::new() };
    assert_eq!(expiring.end_code().await, "grant_expired");
    assert_eq!(revoked.end_code().await, "device_revoked");
}

/// With one thread, all marks are queued before the first command is applied.
#[tokio::test]
async fn marks_share_commands_and_those_that_change_nothing_need_none() {
    let (w, chat) = ready().await;
    let texts = Vec::from_iter((2..=40).map(|n: u64| n.to_string()));
    let texts = Vec::from_iter(texts.iter().map(String::as_str));
    w.home().append(caller(), chat, append(&texts)).await.unwrap();
    assert!(matches!(mark(&w, BORIS, chat, 1).await, Err(HomeError::NotFound { .. })));
    change(&w, chat, add(BORIS, 0)).await;
    let shard = w.home().parts.cx.shard(&chat);
    let new = |id| quorate_home::command::NewMark { chat, account: BORIS.account(), id };
    let indexes = join_all((1..=39).map(|id| shard.propose_mark(new(id)))).await;
    let indexes = std::collections::BTreeSet::from_iter(indexes.into_iter().map(Result::unwrap));
    assert!(indexes.len() <= 2, "{indexes:?}");

    let mut written = shard.group.signals().tables(&[table::MARK.id], 0).remove(0);
    assert_eq!(mark(&w, BORIS, chat, 7).await.unwrap(), 39);
    let beyond = mark(&w, BORIS, chat, 41).await;
    assert!(matches!(beyond, Err(HomeError::MarkBeyondLast { last: 40 })));
    let request = SetMark { chat, body: ReadMark { id: 40 } };
    let unnamed = w.home().perform(BORIS.calls(&[]), request).await;
    assert!(matches!(unnamed, Err(HomeError::Denied { .. })));
    assert!(!written.take());
    assert_eq!(mark(&w, BORIS, chat, 40).await.unwrap(), 40);
    assert!(written.take());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_go_backwards_over_large_messages_and_show_views() {
    let (w, chat) = ready().await;
    let mut more = append(&["2", "3", "4", "5", "6"]);
    for large in &mut more.messages[1..3] {
        large.content = super::fixtures::content(&"x".repeat(600_000)).into();
    }
    w.home().append(caller(), chat, more).await.unwrap();
    let shard = w.home().parts.cx.shard(&chat).number as usize;
    table::VIEWS.put(&mut w.groups[shard].kv.lock().unwrap().0, (chat, 5u64), &7).unwrap();
    let page = async |from, before, limit| {
        let query =
            PageQuery { from, before: Some(before), limit: PageLimit(limit), annotations: false };
        let page = w.homes[1].perform(caller(), ListMessages { chat, query }).await.unwrap();
        let text = page.value.0;
        let page: Page = serde_json::from_slice(&text).unwrap();
        let is_same = serde_json::to_vec(&page).unwrap() == text;
        assert!(is_same, "the home writes the JSON that `Page` has");
        assert!(page.messages.iter().all(|m| m.views == (m.id == 5).then_some(7)));
        (Vec::from_iter(page.messages.iter().map(|m| m.id)), page.next)
    };
    assert_eq!(page(None, u64::MAX, 2).await, (vec![5, 6], Some(5)));
    assert_eq!(page(None, u64::MAX, 50).await, (vec![4, 5, 6], Some(4)), "two are too large");
    assert_eq!(page(None, 4, 50).await, (vec![1, 2, 3], None));
    assert_eq!(page(Some(2), 3, 50).await, (vec![2], None));
    assert_eq!(page(None, 0, 50).await, (vec![], None));
}
