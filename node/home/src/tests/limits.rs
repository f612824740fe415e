//! One account cannot make others wait: each test holds a lock, or counts work.

use super::accounts::{ANNA, BORIS, Person};
use super::fixtures::{content, until, wall};
use super::grants::{add, next, ready, say};
use super::world::{World, append, caller};
use crate::context::large_reads::SMALL_PLACES;
use futures::FutureExt;
use quorate_authz::deletion::{Deletion, DeletionScope};
use quorate_authz::membership::ChatChange;
use quorate_core::types::StatementHash;
use quorate_home::deletion::timers::any_due;
use quorate_home::rows::table;
use quorate_http::home_api::{HomeError, Perform};
use quorate_protocol::api::{PostDeletion, SubmitDeletion};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(60);

fn code<T: std::fmt::Debug>(result: Result<T, HomeError>) -> String {
    match result {
        Err(HomeError::Statement { code, .. }) => code.to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_reads_of_an_account_take_turns_and_delay_no_other_read() {
    let (w, chat) = ready().await;
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await.unwrap();
    let mut large = append(&["a", "b", "c"]);
    large.messages.iter_mut().for_each(|m| m.content = content(&"x".repeat(400_000)).into());
    w.home().append(caller(), chat, large).await.unwrap();
    let turn = w.home().parts.data_keys.large_reads.turn(ANNA.account()).await;
    let mut page = Box::pin(w.home().page(caller(), chat, 1, 50));
    let mut message = Box::pin(w.home().message(caller(), chat, 2));
    let others = async {
        w.home().page(caller(), chat, 1, 1).await.unwrap();
        w.home().page(BORIS.calls(&[chat]), chat, 1, 50).await.unwrap();
        w.home().page(BORIS.calls(&[chat]), chat, 1, 50).await.unwrap();
    };
    tokio::select! {
        _ = &mut page => panic!("a large page did not wait for its turn"),
        _ = &mut message => panic!("a large message did not wait for its turn"),
        done = timeout(PATIENCE, others) => done.unwrap(),
    }
    drop(turn);
    let (page, message) = tokio::join!(page, message);
    let page = page.unwrap().value;
    assert_eq!((page.messages.len(), page.next, message.unwrap().value.id), (3, Some(4), 2));
    assert_eq!(w.all(chat).await.len(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_reads_of_an_account_are_limited_and_many_small_messages_count_as_large() {
    let (w, chat) = ready().await;
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await.unwrap();
    for (n, bytes) in [1_800; 80].into_iter().chain([20_000]).enumerate() {
        let mut one = append(&[n.to_string().as_str()]);
        one.messages[0].content = content(&"x".repeat(bytes)).into();
        w.home().append(caller(), chat, one).await.unwrap();
    }
    let (home, reads) = (w.home(), &w.home().parts.data_keys.large_reads);
    let others = async || {
        for _ in 0..3 {
            home.page(BORIS.calls(&[chat]), chat, 2, 80).await.unwrap();
        }
    };
    let turn = reads.turn(ANNA.account()).await;
    home.page(caller(), chat, 2, 40).await.unwrap();
    tokio::select! {
        _ = home.page(caller(), chat, 2, 80) => panic!("a long page did not wait"),
        _ = home.list_chats(caller(), None, 9, true) => panic!("a list of profiles did not wait"),
        done = timeout(PATIENCE, others()) => done.unwrap(),
    }
    let places = (0..SMALL_PLACES).map(|_| reads.small_turn(ANNA.account()));
    let places = futures::future::join_all(places).await;
    tokio::select! {
        _ = home.page(caller(), chat, 1, 1) => panic!("a small page did not wait"),
        _ = home.message(caller(), chat, 82) => panic!("a message did not wait"),
        done = timeout(PATIENCE, others()) => done.unwrap(),
    }
    drop((turn, places));
    assert_eq!(home.page(caller(), chat, 2, 80).await.unwrap().value.messages.len(), 80);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_behind_many_hidden_ranges_counts_as_large() {
    let (w, chat) = ready().await;
    let texts = Vec::from_iter((2..=200).map(|id| format!("message {id}")));
    let texts = Vec::from_iter(texts.iter().map(String::as_str));
    w.home().append(caller(), chat, append(&texts)).await.unwrap();
    let (home, shard) = (w.home(), w.home().parts.cx.shard(&chat).number as usize);
    for id in (1..200u64).step_by(2) {
        let mut held = w.groups[shard].kv.lock().unwrap();
        table::HIDDEN.put(&mut held.0, (&chat, &ANNA.account(), id), &id).unwrap();
    }
    let turn = home.parts.data_keys.large_reads.turn(ANNA.account()).await;
    let mut long = Box::pin(home.page(caller(), chat, 1, 90));
    let short = async {
        for _ in 0..3 {
            assert_eq!(home.page(caller(), chat, 1, 50).await.unwrap().value.next, Some(101));
        }
    };
    tokio::select! {
        _ = &mut long => panic!("a long walk did not wait for its turn"),
        done = timeout(PATIENCE, short) => done.unwrap(),
    }
    drop(turn);
    let page = long.await.unwrap().value;
    assert_eq!((page.messages.len(), page.next), (90, Some(181)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_statements_take_no_lock_and_reach_neither_log_nor_custodians() {
    let (w, chat) = ready().await;
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await.unwrap();
    let join = ChatChange::Join { invite: None, from_epoch: 0 };
    let outdated = BORIS.says(chat, 1, StatementHash([0; 32]), join);
    let wrong = Deletion { epochs: vec![(7, 1)], ..BORIS.deletion(chat, DeletionScope::Own, &[1]) };
    let refuse = async || {
        assert_eq!(code(say(&w, BORIS, chat, outdated.clone()).await), "fork");
        let body =
            PostDeletion { keep_files: false, statement: BORIS.sign_deletion(&wrong), now: false };
        code(w.home().perform(BORIS.calls(&[chat]), SubmitDeletion { chat, body }).await);
    };
    refuse().await;
    let parts = &w.home().parts;
    let _chain = parts.data_keys.chains.get(chat).lock_owned().await;
    let _turn = parts.locks.chats.get(chat).lock_owned().await;
    let _edits = parts.data_keys.deleters.chats.get(chat).lock_owned().await;
    let work = || w.proposals() + w.net.get("ch").lookups();
    let before = work();
    for _ in 0..40 {
        timeout(PATIENCE, refuse()).await.unwrap();
    }
    // Background work goes on meanwhile.
    assert!(work() - before < 20, "{}", work() - before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_account_has_one_place_in_a_chats_queue_and_a_removal_passes_it() {
    let (w, chat) = ready().await;
    let (w, added) = (Arc::new(w), add(BORIS, 0));
    say(&w, ANNA, chat, next(&w, ANNA, chat, added)).await.unwrap();
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(Person(3), 0))).await.unwrap();
    w.wait_for_relay(chat).await;
    let parts = &w.home().parts;
    let (chain, place) =
        (parts.locks.chats.get(chat), parts.locks.signers.get((chat, BORIS.account())));
    let held = chain.lock().await;
    // These can be checked only under the chat's lock.
    let ahead = BORIS.says(chat, 9, StatementHash([0; 32]), ChatChange::Leave);
    let flood = Vec::from_iter((0..20).map(|_| {
        let (w, ahead) = (w.clone(), ahead.clone());
        tokio::spawn(async move { say(&w, BORIS, chat, ahead).await })
    }));
    // The map and this test have one reference each.
    let queued = || [Arc::strong_count(&place) - 2, Arc::strong_count(&chain) - 2];
    until("one of them waits for the chat", 60_000, || queued() == [20, 1]).await;
    let removal = ChatChange::Remove { account: Person(3).account() };
    say(&w, ANNA, chat, next(&w, ANNA, chat, removal)).await.unwrap();
    drop(held);
    for refused in flood {
        assert_eq!(code(refused.await.unwrap()), "behind");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_ends_the_overdue_timers_of_its_own_chat_only() {
    let w = World::new().await;
    let mut chats = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        chats.push(w.chat(name).await);
    }
    let number = |chat| w.home().parts.cx.shard(chat).number;
    let pairs = chats.iter().flat_map(|a| chats.iter().map(move |b| (a, b)));
    let (&timed, &other) =
        pairs.into_iter().find(|(a, b)| a != b && number(a) == number(b)).unwrap();
    let set = ChatChange::SetTimer { ttl_s: Some(1), from_epoch: 0 };
    say(&w, ANNA, timed, next(&w, ANNA, timed, set)).await.unwrap();
    let written = w.home().append(caller(), timed, append(&["x"])).await.unwrap().value;
    // Like after an outage, no worker has ended the timer.
    let shard = w.home().parts.cx.shard(&timed);
    shard.hold_writes(600_000);
    until("the timer is overdue", 60_000, || wall() > written.messages[0].at_ms + 2_100).await;
    assert!(shard.view(|kv| any_due(kv, Some(&timed), wall())).unwrap());
    timeout(PATIENCE, w.home().page(caller(), other, 1, 9)).await.unwrap().unwrap();
    assert!(shard.end_late_timers(timed).now_or_never().is_none());
    shard.hold_writes(0);
    assert!(w.all(timed).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_beyond_the_budget_takes_no_number_and_delays_no_removal() {
    let (w, chat) = ready().await;
    let sign = |change| say(&w, ANNA, chat, next(&w, ANNA, chat, change));
    w.net.get("ch").faults().refuses_vouchers = Some("budget");
    sign(add(BORIS, 0)).await.unwrap();
    w.net.all().for_each(|custodian| custodian.faults().refuses_vouchers = Some("budget"));
    assert_eq!(code(sign(ChatChange::SetPublic { public: true }).await), "budget");
    sign(ChatChange::Remove { account: BORIS.account() }).await.unwrap();
    assert!(w.net.all().any(|custodian| custodian.tip(&chat) == Some(2)));
}
