//! The leader's work after a deletion, with shards and custodians in memory.

use super::accounts::{ANNA, BORIS};
use super::custodians::SPENT_NODE_BUDGET;
use super::fixtures::{content, id, until, wall};
use super::grants::{add, next, say};
use super::world::{Mode, World, append, caller};
use crate::access;
use crate::deletion::{HAND_OVER_MS_MAX, await_hand_over};
use quorate_authz::deletion::{Deletion, DeletionScope, RECORD_LIFE_MS};
use quorate_authz::grant::GrantAction;
use quorate_authz::membership::ChatChange;
use quorate_core::types::{BlobId, ChatId};
use quorate_custody::Held;
use quorate_home::deletion::read::rekey;
use quorate_http::home_api::{HomeApi, HomeError, Perform};
use quorate_protocol::api::objects::BeginUpload;
use quorate_protocol::api::{
    self, DeletionLevel, GetDeletion, KeyStage, PostDeletion, ShareStatus,
};
use quorate_protocol::peer::Reason;
use std::sync::atomic::Ordering;

const WAIT_MS: u64 = 60_000;

/// A chat of Anna's with the messages "x" and "y" in its first epoch.
async fn written() -> (World, ChatId) {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x", "y"])).await.unwrap();
    (w, chat)
}

pub fn of_messages(chat: ChatId, messages: &[u64]) -> Deletion {
    ANNA.deletion(chat, DeletionScope::Anyone, messages)
}

pub async fn planned(w: &World, chat: ChatId, what: DeletionScope, messages: &[u64]) -> Deletion {
    let request = api::PlanDeletion { chat, body: api::DeletionTarget::new(what, messages) };
    let plan = w.home().perform(caller(), request).await.unwrap().value;
    Deletion { epochs: plan.epochs, pending: plan.pending, ..ANNA.deletion(chat, what, messages) }
}

pub async fn submit(w: &World, d: &Deletion, now: bool) -> Result<api::Deletion, HomeError> {
    let request = PostDeletion { keep_files: false, statement: ANNA.sign_deletion(d), now };
    Ok(w.homes[1].delete(caller(), d.chat, request).await?.value)
}

fn set_lag(w: &World, entries: u64) {
    w.groups.iter().for_each(|group| group.lag.store(entries, Ordering::Relaxed));
}

async fn wait_for(
    w: &World,
    d: &Deletion,
    holds: impl Fn(&api::Deletion) -> bool,
) -> api::Deletion {
    let deletion = quorate_core::types::StatementHash(d.sign(&ANNA.key()).unwrap().hash());
    let deadline = wall() + WAIT_MS;
    loop {
        let shown =
            w.home().perform(caller(), GetDeletion { chat: d.chat, deletion }).await.unwrap().value;
        if holds(&shown) {
            return shown;
        }
        assert!(wall() < deadline, "{shown:?}");
        crate::shard::sleep_ms(10).await;
    }
}

/// Deletes without a collection window, and waits until all custodians have attested.
pub async fn purge(w: &World, d: &Deletion) {
    set_lag(w, 0);
    submit(w, d, true).await.unwrap();
    wait_for(w, d, |shown| shown.level == DeletionLevel::Purged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_key_leaves_the_lease_then_waits_for_all_voters_and_is_erased_again_after_a_rollback()
 {
    let (w, chat) = written().await;
    let (old, d) = (w.home().parts.cx.current_key(chat, 0).unwrap(), of_messages(chat, &[2]));
    let first = submit(&w, &d, false).await.unwrap();
    assert_eq!((first.level, first.keys[0].stage), (DeletionLevel::Hidden, KeyStage::Collecting));
    assert!(w.home().parts.cx.leases.get(&old).is_some());
    set_lag(&w, 999);
    w.net.set(&["sg"], Mode::Lies);
    assert!(submit(&w, &d, true).await.unwrap().repeated);
    wait_for(&w, &d, |shown| shown.keys[0].stage == KeyStage::Replicating).await;
    until("the lease ends", WAIT_MS, || w.home().parts.cx.leases.get(&old).is_none()).await;
    assert_eq!(w.net.releases(), 0, "the lease was used");
    let all = w.all(chat).await;
    assert_eq!((all.len(), &all[0].content), (1, &content("x")));
    let again = w.home().append(caller(), chat, append(&["x", "y"])).await.unwrap().value;
    assert!(again.messages.iter().map(|m| (m.id, m.deleted)).eq([(1, false), (2, true)]));
    let has_erased = |name| matches!(w.net.get(name).share(&old.key_id), Held::Tombstone(_));
    assert!(!has_erased("ch"));
    let old_disk = w.net.get("ch").state().clone();

    set_lag(&w, 0);
    until("sg answers", WAIT_MS, || has_erased("sg")).await;
    let shown = wait_for(&w, &d, |shown| shown.keys[0].remaining().len() <= 1).await;
    assert_eq!(shown.keys[0].shares[&id("sg")], ShareStatus::Pending, "its signature is false");
    *w.net.get("ch").state() = old_disk;
    w.net.get("ch").faults().rolled_back_ms = wall();
    until("ch is asked again", WAIT_MS, || has_erased("ch")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signed_attestation_that_is_too_large_is_not_stored() {
    let (w, chat) = written().await;
    let d = of_messages(chat, &[2]);
    set_lag(&w, 0);
    w.net.get("ch").faults().pads_attestations = quorate_protocol::reshare::GENERATIONS_MAX + 1;
    submit(&w, &d, true).await.unwrap();
    until("ch is asked again", WAIT_MS, || w.net.get("ch").faults().attestations > 1).await;
    let shown = wait_for(&w, &d, |shown| shown.keys[0].remaining().len() <= 1).await;
    assert_eq!(shown.keys[0].shares[&id("ch")], ShareStatus::Refused, "the answer is unreadable");
    w.net.get("ch").faults().pads_attestations -= 1;
    wait_for(&w, &d, |shown| shown.keys[0].remaining().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_uses_the_mandate_and_asks_again_after_a_lost_answer() {
    let (w, chat) = written().await;
    w.drop_leases();
    w.net.exhaust(&SPENT_NODE_BUDGET);
    let d = of_messages(chat, &[1]);
    assert_eq!(submit(&w, &d, true).await.unwrap().keys[0].stage, KeyStage::Opening);
    w.net.all().for_each(|c| c.faults().loses_mandates = 1);
    w.elect(2);
    wait_for(&w, &d, |shown| shown.level == DeletionLevel::Purged).await;
    assert_eq!(w.homes[1].parts.cx.leases.metrics().0, 0, "neither key is leased");
    assert_eq!(w.all(chat).await[0].content, content("y"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_that_arrives_after_its_round_is_signed_again_and_opens_the_new_key() {
    let (w, chat) = written().await;
    purge(&w, &of_messages(chat, &[2])).await;
    let late = submit(&w, &of_messages(chat, &[1]), true).await.unwrap_err();
    assert!(format!("{late:?}").contains("sign it again"), "{late:?}");
    w.drop_leases();
    purge(&w, &planned(&w, chat, DeletionScope::Anyone, &[1]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_and_readers_go_on_while_keys_are_replaced() {
    let (w, chat) = written().await;
    w.home().append(caller(), chat, append(&["3", "4", "5", "6"])).await.unwrap();
    let is_done = std::sync::atomic::AtomicBool::new(false);
    let delete = async {
        for message in 1..=6 {
            purge(&w, &planned(&w, chat, DeletionScope::Anyone, &[message]).await).await;
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let write = async {
        let mut texts = Vec::new();
        while !is_done.load(Ordering::Relaxed) && texts.len() < 500 {
            let text = format!("w{}", texts.len());
            w.home().append(caller(), chat, append(&[&text])).await.unwrap();
            texts.push(content(&text));
        }
        texts
    };
    let read = async {
        while !is_done.load(Ordering::Relaxed) {
            w.all(chat).await;
        }
    };
    let ((), texts, ()) = tokio::join!(delete, write, read);
    w.drop_leases();
    assert_eq!(Vec::from_iter(w.all(chat).await.into_iter().map(|m| m.content)), texts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_and_uploads_outlive_a_deletion_in_their_epoch_but_not_the_chat() {
    let (w, chat) = written().await;
    let (home, mut blobs) = (w.home(), Vec::<BlobId>::new());
    for name in ["goes", "stays", "unfinished"] {
        let request = serde_json::json!({"idempotency_key": name, "length": 1, "name": name});
        let request: BeginUpload = serde_json::from_value(request).unwrap();
        blobs.push(home.begin(caller(), chat, request).await.unwrap().value.id.parse().unwrap());
    }
    let finish = async |blob| {
        home.put_chunk(caller(), chat, blob, 0, vec![7].into()).await.unwrap();
        home.complete(caller(), chat, blob).await.unwrap();
    };
    finish(blobs[0]).await;
    finish(blobs[1]).await;
    purge(&w, &Deletion { objects: vec![blobs[0]], ..of_messages(chat, &[]) }).await;
    finish(blobs[2]).await;
    let names = async || {
        let list = home.list(caller(), chat, None, 9).await.unwrap().value.objects;
        std::collections::BTreeSet::from_iter(list.into_iter().map(|object| object.name.unwrap()))
    };
    assert!(names().await.iter().eq(["stays", "unfinished"]));

    w.drop_leases();
    purge(&w, &ANNA.deletion(chat, DeletionScope::Clear, &[])).await;
    assert!(names().await.is_empty() && w.all(chat).await.is_empty());
    assert_eq!(
        home.chat(caller(), chat, true).await.unwrap().value.profile,
        Some(content("a").into())
    );
    let end = Deletion { epochs: Vec::new(), ..ANNA.deletion(chat, DeletionScope::Chat, &[]) };
    purge(&w, &end).await;
    assert!(submit(&w, &end, false).await.unwrap().repeated);
    let shares = quorate_custody::overview(&w.net.get("ch").state().0).unwrap().live;
    assert!(shares.iter().all(|(_, count)| *count == 0), "{shares:?}");
    assert!(home.create_chat(caller(), ANNA.founds("a")).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_must_be_the_callers_and_only_its_signer_sees_it() {
    let (w, chat) = written().await;
    let (hers, his) = (of_messages(chat, &[1]), BORIS.deletion(chat, DeletionScope::Own, &[1]));
    let old = Deletion { at_ms: wall() - RECORD_LIFE_MS, ..hers.clone() };
    let mut read_only = ANNA.claims(&[chat]);
    read_only.actions = vec![GrantAction::Read];
    for (caller, statement, why) in [
        (caller(), BORIS.sign_deletion(&hers), "code: Signature"),
        (caller(), BORIS.sign_deletion(&his), "different devices"),
        (BORIS.calls(&[chat]), BORIS.sign_deletion(&his), "NotMember"),
        (caller(), ANNA.sign_deletion(&old), "horizon_over"),
        (caller(), ANNA.sign_deletion(&of_messages(chat, &[9])), "NotFound"),
        (ANNA.shows(read_only), ANNA.sign_deletion(&hers), "ActionNotGranted"),
    ] {
        let e = w
            .home()
            .delete(caller, chat, PostDeletion { keep_files: false, statement, now: true })
            .await
            .unwrap_err();
        assert!(format!("{e:?}").contains(why), "{e:?}");
    }
    assert_eq!(w.all(chat).await.len(), 2);
    let deletion = submit(&w, &hers, false).await.unwrap().id;
    let shown = w.home().perform(BORIS.calls(&[chat]), GetDeletion { chat, deletion }).await;
    assert!(matches!(shown, Err(HomeError::NotFound { .. })), "{shown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_outlives_its_nodes_leadership_leaves_no_lease() {
    let (w, chat) = written().await;
    let parts = &w.homes[0].parts;
    let who =
        access::admit(&parts.access, &caller(), GrantAction::Write, Some(chat)).await.unwrap();
    let key = parts.cx.current_key(chat, 0).unwrap();
    w.drop_leases();
    assert!(parts.data_keys.exact_key(key, 0, Reason::Write, &who).await.is_ok(), "the control");
    w.elect(2);
    until("the lease ends", WAIT_MS, || parts.cx.leases.get(&key).is_none()).await;
    assert!(parts.data_keys.exact_key(key, 0, Reason::Write, &who).await.is_err());
    assert_eq!(parts.cx.leases.metrics().0, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_that_races_its_messages_deletion_stays_out_of_the_raft_log() {
    let (w, chat) = written().await;
    let (parts, d) = (&w.homes[0].parts, of_messages(chat, &[1]));
    let lock = &parts.data_keys.deleters.chats.get(chat);
    let held = lock.lock().await;
    let waiting = |n: usize| {
        until("they queue", WAIT_MS, move || std::sync::Arc::strong_count(lock) == 2 + n)
    };
    // Both run in this task, so the deletion is in the lock's queue before the edit begins.
    let request = PostDeletion { keep_files: false, statement: ANNA.sign_deletion(&d), now: false };
    let edit = async {
        waiting(1).await;
        w.homes[0].edit(caller(), chat, 1, 0, ("late".into(), content("late"))).await
    };
    let release = async {
        waiting(2).await;
        drop(held);
    };
    let (deleted, edited, ()) =
        tokio::join!(w.homes[0].delete(caller(), chat, request), edit, release);
    assert!(deleted.is_ok() && matches!(edited, Err(HomeError::NotFound { .. })), "{edited:?}");
    assert_eq!(parts.cx.shard(&chat).view(|kv| rekey(kv, &chat, 0)).unwrap().removals, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_departure_waits_for_the_hand_over_but_no_custodian_can_prevent_it() {
    let (w, chat) = written().await;
    let cx = &w.homes[0].parts.cx;
    w.net.get("ch").faults().delays_deletions = true;
    submit(&w, &of_messages(chat, &[1]), false).await.unwrap();
    let began = cx.clock.mono();
    say(&w, ANNA, chat, next(&w, ANNA, chat, ChatChange::Leave)).await.unwrap();
    assert!(cx.clock.mono() - began >= HAND_OVER_MS_MAX);
    w.net.get("ch").faults().delays_deletions = false;
    while !await_hand_over(cx, cx.shard(&chat)).await.unwrap() {
        assert!(cx.clock.mono() - began < WAIT_MS, "the confirmation ends no wait");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leaver_finds_the_chats_genesis_but_not_its_tip_and_a_removed_member_neither() {
    let (w, chat) = written().await;
    let remove = ChatChange::Remove { account: BORIS.account() };
    for (by, change, shown) in [(BORIS, ChatChange::Leave, Some((0, true))), (ANNA, remove, None)] {
        say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await.unwrap();
        say(&w, by, chat, next(&w, by, chat, change)).await.unwrap();
        let tip = w.home().tip(BORIS.calls(&[]), chat, None).await.ok();
        assert_eq!(tip.map(|tip| (tip.value.number, tip.value.genesis.is_some())), shown);
    }
}
