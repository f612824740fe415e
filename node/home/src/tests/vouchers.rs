//! What happens to a numbered statement that custodians do not take.

use super::accounts::{ANNA, BORIS, Person, chat_named};
use super::custodians::Mode;
use super::fixtures::{DEPLOYMENT, policy, until, wall};
use super::grants::{add, next, ready, say};
use super::world::{World, caller};
use quorate_authz::membership::ChatChange;
use quorate_core::types::{ChatId, PublicKey};
use quorate_home::Command;
use quorate_home::command::ChatStatement;
use quorate_home::rows::table;
use quorate_http::home_api::HomeError;
use quorate_protocol::peer::{ChainId, SignedTip, Voucher};

/// Adds Boris at the home, with vouchers that no present key has signed, and lets the worker run.
async fn add_with_retired_vouchers(w: &World, chat: ChatId) {
    let statement = next(w, ANNA, chat, add(BORIS, 0));
    let tip = |id| SignedTip::unsigned(id, ChainId::Chat(chat), (1, statement.hash()), (0, 0));
    let tips = policy().custodians().into_iter().map(tip);
    let vouchers = tips.map(|tip| Voucher { tip, is_held: false }).collect();
    let (account, device) = (ANNA.account(), PublicKey(ANNA.public()));
    let added = ChatStatement { deployment: DEPLOYMENT, statement, account, device, vouchers };
    w.home().parts.cx.shard(&chat).propose(Command::ChatStatement(added)).await.unwrap();
    w.wait_for_relay(chat).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retired_vouchers_are_renewed() {
    let (w, chat) = ready().await;
    w.net.all().for_each(|c| c.faults().needs_vouchers = true);
    w.net.get("ch").faults().needs_vouchers = false;
    add_with_retired_vouchers(&w, chat).await;
    until("all have it", 60_000, || w.net.all().all(|c| c.tip(&chat) == Some(1))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_genesis_that_a_custodian_has_missed_needs_the_signatures_of_a_quorum() {
    let (w, chat) = (World::new().await, chat_named("a"));
    let liars = ["br", "ch"].map(|name| w.net.get(name));
    w.net.set(&["sg"], Mode::Down);
    for liar in liars {
        liar.faults().misnames_chat_tips = true;
        liar.faults().withholds_vouchers = true;
    }
    let e = w.home().create_chat(caller(), ANNA.founds("a")).await.unwrap_err();
    assert!(matches!(e, HomeError::Quorum { .. }), "{e:?}");
    let shard = w.home().parts.cx.shard(&chat);
    assert!(shard.chat(&chat).is_err());

    for liar in liars {
        liar.faults().withholds_vouchers = false;
    }
    assert_eq!(w.chat("a").await, chat);
    let genesis = shard.view(|kv| table::STATEMENT.get(kv, (chat, 0))).unwrap().unwrap();
    assert!(genesis.vouchers.iter().all(|voucher| voucher.tip.hash == genesis.envelope.hash()));
    assert!(policy().satisfied_by(&genesis.vouched_by()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_whose_vouchers_nobody_renews_frees_its_number() {
    let (w, chat) = ready().await;
    w.net.all().for_each(|c| c.faults().needs_vouchers = true);
    w.net.all().for_each(|c| c.faults().refuses_vouchers = Some("bad_date"));
    add_with_retired_vouchers(&w, chat).await;
    w.net.all().for_each(|c| c.faults().refuses_vouchers = None);
    let again = say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await.unwrap();
    assert_eq!(again.acks[0].number, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_follows_the_branch_that_all_custodians_have_kept() {
    let (w, chat) = ready().await;
    w.wait_for_shares().await;
    let kept = next(&w, ANNA, chat, add(Person(3), 0));
    for custodian in w.net.all() {
        custodian.submit_chat_statement(kept.clone()).await;
        custodian.faults().refuses = Some("forked");
    }
    add_with_retired_vouchers(&w, chat).await;
    w.net.all().for_each(|c| c.faults().refuses = None);
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(Person(4), 0))).await.unwrap_err();
    let removal = ChatChange::Remove { account: Person(3).account() };
    say(&w, ANNA, chat, next(&w, ANNA, chat, removal)).await.unwrap();
    let listed = w.home().members(caller(), chat, None, 9).await.unwrap().value;
    assert_eq!((listed.number, listed.members.len()), (2, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_custodian_gets_a_removal_again_that_it_had_signed() {
    let (w, chat) = ready().await;
    w.wait_for_shares().await;
    let (ch, shard) = (w.net.get("ch"), w.home().parts.cx.shard(&chat));
    let old_disk = ch.state().clone();
    for change in [add(BORIS, 0), ChatChange::Remove { account: BORIS.account() }] {
        say(&w, ANNA, chat, next(&w, ANNA, chat, change)).await.unwrap();
    }
    w.wait_for_relay(chat).await;
    let is_empty = || !shard.view(|kv| table::UNDELIVERED.all().any(kv)).unwrap();
    until("all have signed", 60_000, is_empty).await;
    *ch.state() = old_disk;
    ch.faults().rolled_back_ms = wall();
    until("ch has both again", 60_000, || ch.tip(&chat) == Some(2)).await;
}
