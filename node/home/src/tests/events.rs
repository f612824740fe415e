//! Event streams over shards and custodians in memory.

use super::accounts::BORIS;
use super::grants::{add, next, ready, say};
use super::*;
use futures::StreamExt;
use futures::stream::BoxStream;
use quorate_authz::membership::ChatChange;
use quorate_core::types::ChatId;
use quorate_http::home_api::Notification;
use quorate_protocol::api::events::Event;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(10);

async fn next_notification(stream: &mut BoxStream<'static, Notification>) -> Notification {
    let next = tokio::time::timeout(WAIT, stream.next()).await;
    next.expect("an event in time").expect("the stream goes on")
}

/// What it is about, and the id behind it.
async fn message(stream: &mut BoxStream<'static, Notification>) -> (u64, u32, String) {
    let notification = next_notification(stream).await;
    match notification.event {
        Event::Message { id, revision, .. } => (id, revision, notification.id.unwrap()),
        other => panic!("{other:?}"),
    }
}

async fn opened(stream: &mut BoxStream<'static, Notification>) -> String {
    match next_notification(stream).await.event {
        Event::Opened { stream, chats, .. } => {
            assert_eq!(chats.len(), 1);
            stream
        }
        other => panic!("{other:?}"),
    }
}

async fn ended(stream: &mut BoxStream<'static, Notification>) -> String {
    let last = next_notification(stream).await;
    let Event::End { code, .. } = last.event else { panic!("{last:?}") };
    assert_eq!(last.id, None, "the one before still counts");
    assert!(stream.next().await.is_none());
    code.to_string()
}

async fn edit(w: &World, chat: ChatId, id: u64, revision: u32) {
    let request = (format!("e-{id}-{revision}"), content("edited"));
    let done = w.home().edit(caller(), chat, id, revision, request).await;
    assert_eq!(done.unwrap().value.revision, revision + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_goes_on_where_a_stream_stopped() {
    let (w, chat) = ready().await;
    let open = |node: usize, after| w.homes[node].events(ANNA.calls(&[chat]), after);
    let mut follower = open(1, None).await.unwrap();
    assert!(opened(&mut follower).await.starts_with("2."));
    let write = |texts| w.home().append(caller(), chat, append(texts));
    write(&["m2", "m3"]).await.unwrap();
    let (id, revision, first) = message(&mut follower).await;
    assert_eq!((id, revision), (2, 0), "what was there before is not told");
    // The node dies; the reader keeps only the events that it received.
    drop(follower);
    edit(&w, chat, 1, 0).await;
    write(&["m4"]).await.unwrap();
    let mut leader = open(0, Some(first)).await.unwrap();
    opened(&mut leader).await;
    let mut seen = Vec::new();
    for _ in 0..3 {
        let (id, revision, _) = message(&mut leader).await;
        seen.push((id, revision));
    }
    assert_eq!(seen, [(3, 0), (4, 0), (1, 1)]);
    let silent = tokio::time::timeout(Duration::from_millis(300), leader.next()).await;
    assert!(silent.is_err(), "nothing is told twice: {silent:?}");
    let wrong = open(0, Some("nonsense".into())).await;
    assert!(matches!(wrong, Err(HomeError::Invalid { .. })));
    let nothing = w.home().events(ANNA.calls(&[]), None).await;
    assert!(matches!(nothing, Err(HomeError::Invalid { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_put_out_of_the_chat_is_told_nothing_more() {
    let (w, chat) = ready().await;
    let stranger = w.home().events(BORIS.calls(&[chat]), None).await;
    assert!(
        matches!(stranger, Err(HomeError::Denied { why, .. }) if why == GrantRefusal::NotMember)
    );
    let added = next(&w, ANNA, chat, add(BORIS, 0));
    say(&w, ANNA, chat, added).await.unwrap();
    let mut boris = w.homes[1].events(BORIS.calls(&[chat]), None).await.unwrap();
    opened(&mut boris).await;
    let account = BORIS.account();
    let removed = next(&w, ANNA, chat, ChatChange::Remove { account });
    say(&w, ANNA, chat, removed).await.unwrap();
    w.home().append(caller(), chat, append(&["secret"])).await.unwrap();
    let code = ended(&mut boris).await;
    assert_eq!(code, "not_member");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_stream_ends_with_its_grant_unless_a_fresh_one_came() {
    let (w, chat) = ready().await;
    let brief = |seconds: u64| {
        let mut claims = ANNA.claims(&[chat]);
        claims.expires_s = fixtures::wall() / 1000 + seconds;
        ANNA.shows(claims)
    };
    let mut stream = w.homes[1].events(brief(3), None).await.unwrap();
    let name = opened(&mut stream).await;
    // Any node accepts a renewal from the same device for the same chats.
    let others = w.home().renew_events(BORIS.calls(&[chat]), name.clone());
    assert!(matches!(others.await, Err(HomeError::NotFound { .. })));
    let fewer = w.home().renew_events(ANNA.calls(&[]), name.clone()).await;
    assert!(
        matches!(fewer, Err(HomeError::Denied { why, .. }) if why == GrantRefusal::ChatNotGranted)
    );
    let renewed = w.home().renew_events(brief(8), name.clone()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;
    w.home().append(caller(), chat, append(&["m2"])).await.unwrap();
    assert_eq!(message(&mut stream).await.0, 2, "past the first grant's end");
    assert_eq!(ended(&mut stream).await, "grant_expired");
    assert!(fixtures::wall() >= renewed.ends_ms);
    let gone = w.home().renew_events(brief(60), name).await;
    assert!(matches!(gone, Err(HomeError::NotFound { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_freeze_that_makes_the_chat_unavailable_is_an_event() {
    let (w, chat) = ready().await;
    let mut stream = w.home().events(ANNA.calls(&[chat]), None).await.unwrap();
    opened(&mut stream).await;
    for custodian in w.net.all() {
        custodian.freeze(FreezeScope::Chat(chat)).await;
    }
    let event = next_notification(&mut stream).await.event;
    assert_eq!(event, Event::Unavailable { chat: chat.to_string(), unavailable: true });
}
