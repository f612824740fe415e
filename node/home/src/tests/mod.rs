//! The home over shards and custodians in memory.

pub mod accounts;
mod annotations;
mod batches;
mod calls;
mod clocks;
mod custodians;
mod dates;
mod deletions;
mod events;
pub mod fixtures;
mod grants;
mod leaders;
mod limits;
mod orders;
mod receipts;
mod search;
mod services;
mod sync;
mod vouchers;
pub mod world;

use accounts::ANNA;
use fixtures::{content, policy, until};
use quorate_authz::grant::GrantRefusal;
use quorate_authz::officers::{Action, ThawScope};
use quorate_core::crypto::message::seal;
use quorate_core::types::{KeyEpoch, KeyTerms, Outcome};
use quorate_custody::Held;
use quorate_home::command::Command;
use quorate_home::opening::{self, EpochTarget};
use quorate_home::read;
use quorate_home::rows::table;
use quorate_http::home_api::{HomeApi, HomeError};
use quorate_platform::system_rng;
use quorate_protocol::api::CreateChat;
use quorate_protocol::peer::FreezeScope;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use world::{Mode, World, append, caller};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_written_is_read_back_through_any_node() {
    let w = World::new().await;
    w.disable_hedging();
    let chat = w.chat("a").await;
    for (node, texts) in [(0, ["m1", "m2"]), (1, ["m3", "m4"])] {
        let done = w.homes[node].append(caller(), chat, append(&texts)).await.unwrap();
        assert!(done.value.messages.iter().all(|m| !m.repeated));
    }
    w.wait_for_shares().await;
    let all = w.all(chat).await;
    assert_eq!(all.iter().map(|m| m.id).collect::<Vec<_>>(), [1, 2, 3, 4]);
    assert_eq!(all[2].content, content("m3"));
    let one = w.homes[1].message(caller(), chat, 0).await.unwrap().value;
    assert_eq!((one.id, one.content), (0, content("a")));
    let shown = w.homes[1].chat(caller(), chat, true).await.unwrap().value;
    assert_eq!((shown.messages, shown.epochs, shown.under_replicated), (4, 1, false));
    assert_eq!(shown.profile, Some(content("a").into()));
    // No share left a custodian: the leader generated the key itself.
    assert_eq!(w.net.releases(), 0);
    w.drop_leases();
    assert_eq!(w.all(chat).await.len(), 4);
    assert_eq!(w.net.releases(), 3, "a minimal set, once");
    let wrong = quorate_core::types::ChatId([9; 32]);
    let wrong = w.home().page(ANNA.calls(&[wrong]), wrong, 1, 5).await;
    let why = GrantRefusal::ChatUnknown;
    assert!(
        matches!(wrong, Err(HomeError::Denied { why: w, .. }) if w == why),
        "nobody is a member of a chat that is not there: {wrong:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeating_is_safe_and_other_content_is_refused() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    assert_eq!(w.chat("a").await, chat);
    let other =
        CreateChat { profile: content("another profile").into(), ..accounts::ANNA.founds("a") };
    let other = w.home().create_chat(caller(), other).await;
    assert!(matches!(other, Err(HomeError::IdempotencyMismatch)), "{other:?}");
    let first = w.home().append(caller(), chat, append(&["x", "y"])).await.unwrap().value;
    w.drop_leases();
    let again = w.home().append(caller(), chat, append(&["x", "y"])).await.unwrap().value;
    for (a, b) in first.messages.iter().zip(&again.messages) {
        assert_eq!((a.id, a.at_ms, b.repeated), (b.id, b.at_ms, true));
    }
    // A resumed import batches differently; only new messages are written.
    let mixed = w.home().append(caller(), chat, append(&["y", "z"])).await.unwrap().value;
    assert_eq!(
        mixed.messages.iter().map(|m| (m.id, m.repeated)).collect::<Vec<_>>(),
        [(2, true), (3, false)]
    );
    let mut forged = append(&["x", "new"]);
    forged.messages[0].content = content("not x").into();
    let forged = w.home().append(caller(), chat, forged).await;
    assert!(matches!(forged, Err(HomeError::IdempotencyMismatch)));
    let twice = w.home().append(caller(), chat, append(&["q", "q"])).await;
    assert!(matches!(twice, Err(HomeError::Invalid { .. })));
    // Writes apply exactly once even if replies are lost.
    for group in &w.groups {
        group.lose.store(3, Ordering::Relaxed);
    }
    w.home().append(caller(), chat, append(&["lost"])).await.unwrap();
    assert_eq!(w.all(chat).await.len(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_digests_do_not_show_that_two_messages_are_equal() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let mut equal = append(&["x", "y"]);
    equal.messages[1].content = content("x").into();
    w.home().append(caller(), chat, equal).await.unwrap();
    let [first, second] = ["k-x", "k-y"].map(|key| {
        let rows = w
            .groups
            .iter()
            .map(|g| read::first_result(&g.kv.lock().unwrap().0, &chat, &ANNA.device(), key));
        rows.filter_map(Result::unwrap).next().unwrap()
    });
    assert_eq!(first.key_id, second.key_id);
    assert_ne!(first.digest, second.digest);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_is_conditional_on_the_revision() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x"])).await.unwrap();
    let edit = |key: &str, text: &str| (key.into(), content(text));
    let done = w.homes[1].edit(caller(), chat, 1, 0, edit("e", "x2")).await.unwrap().value;
    assert_eq!((done.id, done.revision, done.repeated), (1, 1, false));
    let again = w.homes[1].edit(caller(), chat, 1, 0, edit("e", "x2")).await.unwrap().value;
    assert!(again.repeated && again.revision == 1);
    let stale = w.home().edit(caller(), chat, 1, 0, edit("f", "x3")).await;
    assert!(matches!(stale, Err(HomeError::RevisionMismatch { current: 1 })));
    let other = w.home().edit(caller(), chat, 1, 1, edit("e", "x2")).await;
    assert!(matches!(other, Err(HomeError::IdempotencyMismatch)));
    let missing = w.home().edit(caller(), chat, 7, 0, edit("g", "x")).await;
    assert!(matches!(missing, Err(HomeError::NotFound { .. })));
    let now = w.home().message(caller(), chat, 1).await.unwrap().value;
    assert_eq!((now.revision, now.content, now.edited_ms.is_some()), (1, content("x2"), true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_liar_is_blamed_by_name_and_the_read_is_right() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x"])).await.unwrap();
    w.drop_leases();
    w.net.set(&["br", "ch"], Mode::Lies);
    assert_eq!(w.all(chat).await[0].content, content("x"));
    w.drop_leases();
    w.net.set(&["is"], Mode::Lies);
    let e = w.home().message(caller(), chat, 1).await.unwrap_err();
    let HomeError::Quorum { problem, outcome, .. } = e else { panic!("{e:?}") };
    assert_eq!(problem.lied, ["br", "ch", "is"]);
    assert_eq!((problem.would_suffice.len(), outcome), (0, Outcome::NotDone));
    let status = w.home().status().await;
    let warned = |name: &str| {
        status.warnings.iter().any(|t| t.contains(&format!("custodian {name} gave a share")))
    };
    assert!(warned("br") && warned("ch") && !warned("sg"), "{:?}", status.warnings);
    assert_eq!((status.policy.margin, status.outages.len()), (None, 1), "liars do not count");
    w.net.set(&["br", "ch", "is"], Mode::Honest);
    assert_eq!(w.all(chat).await[0].content, content("x"));
    assert!(w.home().status().await.outages.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_custodian_that_invents_a_freeze_blocks_no_read() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x"])).await.unwrap();
    w.wait_for_shares().await;
    let (liar, cx) = ("br".parse().unwrap(), &w.home().parts.cx);
    for is_frozen in [true, false] {
        w.net.get("br").faults().invents_freeze = is_frozen;
        until("the feed arrives", 20_000, || cx.leases.frozen(&liar, &chat) == is_frozen).await;
    }
    // The home asks the fastest custodians first.
    w.disable_hedging();
    cx.custodians.state(&liar).latency_ms = Some(0.0);
    w.drop_leases();
    let before = w.net.get("br").releases();
    assert_eq!(w.all(chat).await[0].content, content("x"));
    assert_eq!(w.net.get("br").releases(), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn two_custodians_lost_is_under_replicated_and_recovers() {
    let w = World::new().await;
    w.net.set(&["ch", "sg"], Mode::Down);
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x"])).await.unwrap();
    // The epoch can open before the last reachable custodian has acknowledged its share.
    let metas = || w.groups.iter().map(|g| read::meta(&g.kv.lock().unwrap().0).unwrap());
    until("no share waits for ch or sg", 20_000, || metas().all(|m| m.outbox == 0)).await;
    let status = w.home().status().await;
    assert_eq!(
        (status.under_replicated_epochs, status.outbox),
        (2, 0),
        "no key of theirs was known"
    );
    // A custodian counts as silent only after its last answer has aged; a busy machine takes longer.
    let mut status = status;
    for _ in 0..100 {
        if status.clusters.iter().filter(|c| !c.available).count() == 2 {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        status = w.home().status().await;
    }
    assert_eq!((status.policy.margin, status.policy.under_replicated), (Some(0), true));
    let down: Vec<_> =
        status.clusters.iter().filter(|c| !c.available).map(|c| c.name.as_str()).collect();
    assert_eq!(down, ["ch", "sg"]);
    // Back: the next chat has all; then lost again after seal sessions are made.
    w.net.set(&["ch", "sg"], Mode::Honest);
    tokio::time::sleep(std::time::Duration::from_millis(1200)).await;
    w.chat("b").await;
    w.net.set(&["is", "sg"], Mode::Down);
    let chats = ["c", "d", "e", "f", "g", "h"];
    for name in chats {
        w.chat(name).await;
    }
    let status = w.home().status().await;
    assert!(status.under_replicated_epochs > 1 && status.outbox > 0, "{status:?}");
    w.net.set(&["is", "sg"], Mode::Honest);
    until("the outbox is delivered", 20_000, || metas().all(|m| m.outbox == 0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn three_branches_lost_closes_everything_and_says_what_would_suffice() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.drop_leases();
    w.home().parts.access.directory.forget(&quorate_authz::chain::ChainId::Chat(chat));
    w.net.set(&["ch", "is", "sg"], Mode::Down);
    let home = w.home();
    let (read, written) =
        tokio::join!(home.message(caller(), chat, 0), home.append(caller(), chat, append(&["x"])));
    let Err(HomeError::Quorum { problem, .. }) = &read else { panic!("{read:?}") };
    assert!(!problem.would_suffice.is_empty());
    for set in &problem.would_suffice {
        assert!(set.iter().any(|c| ["ch", "is", "sg"].contains(&c.as_str())), "{problem:?}");
    }
    let e = written.unwrap_err();
    assert!(matches!(e, HomeError::Quorum { outcome: Outcome::NotDone, .. }), "{e:?}");
    w.net.set(&["ch"], Mode::Honest);
    // The home may take a moment to notice that ch is back.
    let back = std::time::Instant::now();
    while let Err(e) = home.append(caller(), chat, append(&["x"])).await {
        assert!(matches!(e, HomeError::Quorum { .. }) && back.elapsed().as_secs() < 20, "{e:?}");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert_eq!(w.all(chat).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_freeze_that_blocks_ends_leases_within_a_second() {
    let w = World::new().await;
    let (a, b) = (w.chat("a").await, w.chat("b").await);
    assert!(w.home().message(caller(), a, 0).await.is_ok());
    for name in ["ch", "is", "sg"] {
        w.net.get(name).freeze(FreezeScope::Chat(a)).await;
    }
    until("the lease of a is gone", 1_000, || w.home().parts.cx.leases.metrics().0 == 1).await;
    let e = w.home().message(caller(), a, 0).await.unwrap_err();
    let HomeError::Quorum { problem, .. } = &e else { panic!("{e:?}") };
    assert!(
        problem.refused.iter().any(|(c, why)| c == "ch" && why.contains("frozen")),
        "{problem:?}"
    );
    assert!(w.home().message(caller(), b, 0).await.is_ok());
    for name in ["ch", "is", "sg"] {
        w.net.get(name).decide(Action::Thaw { scope: ThawScope::Chat(a) }).await;
    }
    until("thawed", 20_000, || w.home().parts.cx.leases.usable(&a).len() == 6).await;
    assert!(w.home().message(caller(), a, 0).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reply_about_programs_does_not_delay_the_news_of_a_freeze() {
    let w = World::new().await;
    let (chat, ch) = (w.chat("a").await, w.net.get("ch"));
    for _ in &w.homes {
        ch.faults().withholds_programs = true;
        until("a node asks for the programs", 30_000, || !ch.faults().withholds_programs).await;
    }
    ch.freeze(FreezeScope::Chat(chat)).await;
    let is_known = || w.home().parts.cx.leases.frozen(&fixtures::id("ch"), &chat);
    until("the home knows of the freeze", 20_000, is_known).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_completes_the_intent_it_finds() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let parts = &w.homes[0].parts;
    let shard = parts.cx.shard(&chat).clone();
    // The old leader dies after the intent committed and before anything was sent.
    let sessions = parts.data_keys.sessions.ensure(&parts.cx, &shard, &policy()).await.unwrap();
    let prepared = {
        let cx = EpochTarget {
            home: quorate_core::types::HomeId::new("ae").unwrap().tag(),
            now_ms: 0,
            deployment: fixtures::DEPLOYMENT,
            chat,
            epoch: KeyEpoch::Content(0),
            previous: None,
            terms: KeyTerms::first(Some(fixtures::wall())),
            expires_ms: None,
        };
        let sessions = sessions.iter().map(|(c, s)| (c.clone(), &**s)).collect();
        opening::prepare(&cx, &policy(), &sessions, &mut system_rng()).unwrap()
    };
    shard.propose_at(parts.cx.clock.wall(), prepared.command()).await.unwrap();
    w.elect(2);
    let open = || shard.chat(&chat).unwrap().open.map(|open| open.key_id);
    until("it is open", 5_000, || open() == Some(prepared.key().key_id)).await;
    // The epoch can open without ch.
    let has_share = || matches!(w.net.get("ch").share(&prepared.key().key_id), Held::Share(_));
    until("ch has its share", 20_000, has_share).await;
    w.homes[0].append(caller(), chat, append(&["x"])).await.unwrap();
    assert_eq!(w.all(chat).await[0].content, content("x"));
    // The new leader had to ask the custodians: it cannot know the key.
    assert!(w.net.releases() > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_writers_while_leaders_change_write_once_each() {
    let w = Arc::new(World::new().await);
    let (a, b) = (w.chat("a").await, w.chat("b").await);
    let before = w.proposals();
    let mut tasks = Vec::new();
    for n in 0..200 {
        let to = w.clone();
        tasks.push(tokio::spawn(async move {
            let text = format!("m{n}");
            let chat = if n % 4 == 0 { b } else { a };
            to.homes[n % 2].append(caller(), chat, append(&[&text])).await.unwrap();
        }));
        if n == 60 || n == 130 {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            w.elect(if n == 60 { 2 } else { 1 });
        }
    }
    for task in tasks {
        task.await.unwrap();
    }
    let (in_a, in_b) = (w.all(a).await, w.all(b).await);
    assert_eq!((in_a.len(), in_b.len()), (150, 50));
    let texts: std::collections::BTreeSet<String> =
        in_a.iter().chain(&in_b).map(|m| m.content["text"].to_string()).collect();
    assert_eq!(texts.len(), 200);
    assert!(w.proposals() - before < 150, "one chat's waiting writes go together");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chats_are_listed_in_order_over_all_shards() {
    let w = World::new().await;
    let mut made = Vec::new();
    for n in 0..9 {
        made.push(w.chat(&n.to_string()).await.to_string());
    }
    made.sort();
    let mut seen = Vec::new();
    let mut after = None;
    loop {
        let page = w.homes[1].list_chats(caller(), after, 2, true).await.unwrap().value;
        assert!(page.chats.iter().all(|c| c.profile.is_some()));
        seen.extend(page.chats.iter().map(|c| c.id.clone()));
        let Some(next) = page.next else { break };
        after = Some(next.parse().unwrap());
    }
    assert_eq!(seen, made);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_record_is_named_and_never_returned() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x", "y"])).await.unwrap();
    let shard = w.home().parts.cx.shard(&chat).number as usize;
    {
        let mut held = w.groups[shard].kv.lock().unwrap();
        let (one, two) = (1u64, 2u64);
        let key = |n: u64| table::RECORD.key((chat, n));
        // Record 2's row where record 1 stood.
        let moved = held.0.0[&key(two)].clone();
        held.0.0.insert(key(one), moved);
    }
    let e = w.home().page(caller(), chat, 1, 9).await.unwrap_err();
    assert!(matches!(e, HomeError::Corrupt { message: 1, .. }), "{e:?}");
    assert!(w.home().message(caller(), chat, 2).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_is_not_one_json_object_never_reaches_a_reply() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x", "y"])).await.unwrap();
    let cx = &w.home().parts.cx;
    let keys = cx.leases.get(&cx.current_key(chat, 0).unwrap()).unwrap().subkeys();
    let forge = |text: &[u8]| {
        let mut held = w.groups[cx.shard(&chat).number as usize].kv.lock().unwrap();
        let mut row = read::record(&held.0, &chat, 1).unwrap().unwrap();
        row.sealed = seal(&keys, &row.binding(cx.config.deployment, chat, 1), [7; 24], text);
        table::RECORD.put(&mut held.0, (chat, 1u64), &row).unwrap();
    };
    let texts: [&[u8]; 6] =
        [br#"{},"id":7"#, br#"{}},{"id":7,"content":{}"#, br#"{"a":"#, b"[]", b"", b"{\"\xff\":1}"];
    for text in texts {
        forge(text);
        let page = w.home().page(caller(), chat, 1, 9).await.map(drop);
        for e in [page, w.home().message(caller(), chat, 1).await.map(drop)] {
            assert!(matches!(e, Err(HomeError::Corrupt { message: 1, .. })), "{text:?}: {e:?}");
        }
    }
    forge(br#"{"a":"\"},"}"#);
    assert_eq!(w.all(chat).await[0].content["a"], "\"},");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_ends_the_tasks_and_wipes_the_leases() {
    let w = World::new().await;
    w.chat("a").await;
    assert_eq!(w.home().parts.cx.leases.metrics().0, 1);
    w.home().shutdown().await;
    assert_eq!(w.home().parts.cx.leases.metrics().0, 0);
    let left = w.home().parts.cx.shards[0].propose_at(1, Command::Sweep).await;
    assert!(left.is_ok(), "the groups are the caller's to stop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_not_caught_up_does_not_refuse_a_valid_write() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let group = &w.groups[w.home().parts.cx.shard(&chat).number as usize];
    let state = || group.kv.lock().unwrap().0.clone();
    let mut before = state();
    w.home().append(caller(), chat, append(&["x"])).await.unwrap();
    // The leader lacks first the message, then its newest revision.
    for revision in 0..2 {
        *group.stale.lock().unwrap() = Some(std::mem::replace(&mut before, state()));
        let edit = (revision.to_string(), content("y"));
        w.home().edit(caller(), chat, 1, revision, edit).await.unwrap();
    }
}
