//! Searches, with shards and custodians in memory.

use super::accounts::{ANNA, BORIS, Person};
use super::dates::{aged, around};
use super::deletions::{of_messages, planned, purge, submit};
use super::fixtures::{content, until, wall};
use super::grants::{add, next, say};
use super::world::{World, append, caller};
use crate::context::scans::BlockCache;
use quorate_authz::budget::ReleaseBudget;
use quorate_authz::deletion::DeletionScope;
use quorate_authz::grant::{Claims, GrantAction};
use quorate_core::types::kv::MemKv;
use quorate_core::types::{ChatId, Dates, HomeId, KeyAge};
use quorate_home::rows::table;
use quorate_home::search::Search;
use quorate_home::{Command, read};
use quorate_http::home_api::Perform;
use quorate_protocol::api::{
    Append, Content, Edit, EditMessage, NewMessage, SearchMessages, SearchPage, SearchRequest,
};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::peer::{FreezeScope, KeyRef};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Each word of a query, the spellings that it must find, and one that it must not.
const WORDS: [(&str, [&str; 2], &str); 4] = [
    ("CAFE", ["café", "Cafeteria"], "decafe"),
    ("елк", ["Ёлка", "ЕЛКИ"], "белка"),
    ("كتاب", ["الكتاب", "كِتَابٌ"], "كاتب"),
    ("北京", ["我在北京", "北京人"], "京北"),
];

fn words(words: &str) -> SearchRequest {
    SearchRequest { words: words.into(), ..SearchRequest::default() }
}

fn claims(who: Person, chat: ChatId) -> Claims {
    Claims { actions: vec![GrantAction::Search], ..who.claims(&[chat]) }
}

/// Sends one request as Anna, through the node that does not lead.
///
/// On a loaded machine, a request can end because it took too long. Only that one is continued.
async fn search_under(w: &World, claims: Claims, mut body: SearchRequest) -> SearchPage {
    let (chat, caller, mut all) = (claims.chats[0], ANNA.shows(claims), SearchPage::default());
    let limit = body.limit.unwrap_or(20);
    loop {
        let (began, request) = (Instant::now(), SearchMessages { chat, body: body.clone() });
        let mut page = w.homes[1].perform(caller.clone(), request).await.unwrap().value;
        page.hits = [all.hits, page.hits].concat();
        page.skipped = [all.skipped, page.skipped].concat();
        page.keys_fetched += all.keys_fetched;
        page.older_ms = page.older_ms.max(all.older_ms);
        all = page;
        // The node's shortest limit is a second, and it rounds its times.
        let was_slow = began.elapsed() >= Duration::from_millis(900);
        if !was_slow || all.next.is_none() || all.stopped.is_some() || all.hits.len() >= limit {
            return all;
        }
        (body.after, body.limit) = (all.next, Some(limit - all.hits.len()));
    }
}

async fn search(w: &World, chat: ChatId, body: SearchRequest) -> SearchPage {
    search_under(w, claims(ANNA, chat), body).await
}

/// Follows `next` to the end, and returns the epoch, id and revision of each hit.
async fn all_hits(
    w: &World,
    who: Person,
    chat: ChatId,
    mut body: SearchRequest,
) -> Vec<(u32, u64, u32)> {
    let (caller, mut hits) = (who.shows(claims(who, chat)), Vec::new());
    loop {
        let request = SearchMessages { chat, body: body.clone() };
        let page = w.homes[1].perform(caller.clone(), request).await.unwrap().value;
        assert!(page.skipped.is_empty() && page.stopped.is_none(), "{page:?}");
        assert!(page.hits.len() <= body.limit.unwrap_or(20));
        hits.extend(page.hits.iter().map(|hit| (hit.epoch, hit.id, hit.revision)));
        body.after = page.next;
        if page.next.is_none() {
            return hits;
        }
    }
}

fn ids(page: &SearchPage) -> Vec<u64> {
    page.hits.iter().map(|hit| hit.id).collect()
}

async fn send(w: &World, chat: ChatId, contents: impl IntoIterator<Item = Value>) {
    let message = |value| NewMessage {
        idempotency_key: rand::random::<u128>().to_string(),
        content: serde_json::from_value::<Content>(value).unwrap().into(),
    };
    let messages = contents.into_iter().map(message).collect();
    w.home().append(caller(), chat, Append { messages, annotation: None }).await.unwrap();
}

async fn close_epoch(w: &World, chat: ChatId) {
    let shard = w.home().parts.cx.shard(&chat);
    let (_, key_id) = shard.chat(&chat).unwrap().last.unwrap();
    shard.propose(Command::CloseEpoch(KeyRef { chat, key_id })).await.unwrap();
}

fn random_text(rng: &mut StdRng) -> String {
    let word = |_| {
        let (_, [one, other], similar) = WORDS[rng.random_range(0..WORDS.len())];
        [one, other, similar][rng.random_range(0..3)]
    };
    Vec::from_iter((0..4).map(word)).join(if rng.random_bool(0.5) { " " } else { ",\n" })
}

/// Compares searches for one word and for two with a filter over what `who` can read.
async fn compare(w: &World, who: Person, chat: ChatId, limit: usize) -> usize {
    let page = w.home().page(who.calls(&[chat]), chat, 1, 256).await.unwrap().value;
    let mut found = 0;
    for query in WORDS.chunks(1).chain([&WORDS[1..3]]) {
        let matching = page.messages.iter().filter(|message| {
            let text = message.content["text"].as_str().unwrap();
            query.iter().all(|(_, spellings, _)| spellings.iter().any(|s| text.contains(s)))
        });
        let mut expected = Vec::from_iter(matching.map(|m| (m.epoch, m.id, m.revision)));
        expected.sort_by(|a, b| b.cmp(a));
        let text = Vec::from_iter(query.iter().map(|(word, ..)| *word)).join(" ");
        let body = SearchRequest { limit: Some(limit), ..words(&text) };
        assert_eq!(all_hits(w, who, chat, body).await, expected, "{text}");
        found += expected.len();
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hits_equal_a_simple_filter_in_four_languages_with_any_cache() {
    let (w, mut rng) = (World::new().await, StdRng::seed_from_u64(1));
    let chat = w.chat("a").await;
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 2))).await.unwrap();
    let mut found = 0;
    // The first cache outlives all changes of the rounds that use it.
    for (cache_bytes, rounds) in [(1 << 20, 4), (700, 1), (0, 1)] {
        *w.home().parts.data_keys.scans.blocks.lock() = BlockCache::new(cache_bytes);
        for round in 0..rounds {
            let texts = Vec::from_iter((0..8).map(|_| json!({"text": random_text(&mut rng)})));
            send(&w, chat, texts).await;
            found += compare(&w, ANNA, chat, 100).await;
            let mut messages = w.all(chat).await;
            let mut pick = || messages.swap_remove(rng.random_range(0..messages.len()));
            let (edited, hidden, deleted) = (pick(), pick(), pick());
            let former = planned(&w, chat, DeletionScope::Former, &[edited.id]).await;
            let body = Edit {
                keep_files: false,
                idempotency_key: rand::random::<u128>().to_string(),
                content: content(&random_text(&mut rng)).into(),
                former: ANNA.sign_deletion(&former),
                now: false,
            };
            let edit = EditMessage { chat, id: edited.id, revision: edited.revision, body };
            w.home().perform(caller(), edit).await.unwrap();
            let hiding = planned(&w, chat, DeletionScope::Me, &[hidden.id]).await;
            submit(&w, &hiding, false).await.unwrap();
            let deletion = planned(&w, chat, DeletionScope::Own, &[deleted.id]).await;
            submit(&w, &deletion, round == 2).await.unwrap();
            found += compare(&w, ANNA, chat, 100).await;
            close_epoch(&w, chat).await;
        }
        w.drop_leases();
        found += compare(&w, ANNA, chat, 3).await;
        assert!(compare(&w, BORIS, chat, 5).await > 0);
    }
    assert!(found > 300, "{found}");

    *w.home().parts.data_keys.scans.blocks.lock() = BlockCache::new(1 << 20);
    compare(&w, ANNA, chat, 100).await;
    let clear = planned(&w, chat, DeletionScope::Clear, &[]).await;
    assert!(clear.pending);
    submit(&w, &clear, false).await.unwrap();
    assert_eq!(compare(&w, ANNA, chat, 100).await + compare(&w, BORIS, chat, 100).await, 0);
}

/// With one thread, a request queues all its keys before the first batch is sent.
#[tokio::test]
async fn a_search_fetches_few_keys_that_serve_no_read_and_leaves_budget_for_reads() {
    let w = World::new().await;
    w.disable_hedging();
    let chat = w.chat("a").await;
    for _ in 0..18 {
        send(&w, chat, [json!({"text": "word"})]).await;
        close_epoch(&w, chat).await;
    }
    w.wait_for_shares().await;
    w.drop_leases();
    let beyond = SearchRequest { horizon_ms: Some(wall() + 60_000), ..words("word") };
    for idle in [beyond, SearchRequest { keys_max: Some(0), ..words("word") }] {
        let page = search(&w, chat, idle).await;
        assert_eq!((page.hits.len(), page.next.unwrap().epoch, w.net.releases()), (0, 17, 0));
        assert!(page.reached_ms.is_some());
    }
    let later = SearchRequest { since_ms: Some(wall() + 60_000), ..words("word") };
    assert_eq!(
        search(&w, chat, later).await,
        SearchPage { edits: Some(0), ..SearchPage::default() }
    );

    let first = search(&w, chat, SearchRequest { limit: Some(1), ..words("word") }).await;
    assert_eq!((ids(&first), first.keys_fetched), (vec![18], 16));
    assert_eq!(w.net.releases(), 3, "one request to each custodian of a minimal set");
    w.home().message(caller(), chat, 18).await.unwrap();
    assert_eq!(w.net.releases(), 6, "reading needs a release of its own");

    let mut spent = MemKv::default();
    let home = HomeId::new("ae").unwrap();
    let budget = ReleaseBudget::open(&spent, u64::MAX, &ANNA.account(), &home, 1);
    let mut budget = budget.unwrap();
    while budget.take(KeyAge::Old).is_ok() {}
    budget.save(&mut spent).unwrap();
    w.net.exhaust(&spent);
    let second = search(&w, chat, SearchRequest { after: first.next, ..words("word") }).await;
    assert_eq!(ids(&second), Vec::from_iter((3..=17).rev()));
    let stop = second.stopped.unwrap();
    assert!(stop.code == ErrorCode::AccountBudget && stop.retry_ms.is_some(), "{stop:?}");
    w.home().message(caller(), chat, 1).await.unwrap();

    w.net.refill(&spent);
    let rest = search(&w, chat, SearchRequest { after: second.next, ..words("word") }).await;
    assert_eq!((ids(&rest), rest.keys_fetched, rest.next), (vec![2, 1], 1, None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_keeps_to_the_grants_dates_although_keys_and_texts_are_cached() {
    let (w, chat, dates) = aged().await;
    for (old, until_ms, hits, older_ms) in [
        (Some(Dates::ALL), None, vec![8, 7, 6, 5, 1, 4, 3, 2], None),
        (None, None, vec![8, 7], Some(dates[2])),
        (around(dates[1]), None, vec![8, 7, 4, 3], Some(dates[2])),
        (around(dates[0]), None, vec![8, 7, 2], Some(dates[2])),
        // Only the keys are backdated, so these filters let no message pass.
        (around(dates[0]), Some(dates[2]), vec![], Some(dates[1])),
        (around(dates[0]), Some(dates[1]), vec![], None),
        (None, Some(dates[0]), vec![], None),
    ] {
        let body = SearchRequest { until_ms, ..words("word") };
        let page = search_under(&w, Claims { old, ..claims(ANNA, chat) }, body).await;
        assert_eq!((ids(&page), page.older_ms, page.next), (hits, older_ms, None));
        assert!(page.skipped.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_warm_cache_gives_nothing_away_after_a_deletion_or_a_freeze() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["kept", "secret"])).await.unwrap();
    assert_eq!(ids(&search(&w, chat, words("secret")).await), [2]);
    let (cx, scans) = (&w.home().parts.cx, &w.home().parts.data_keys.scans);
    let secret = Search::new(chat, ANNA.account(), &words("secret")).unwrap();
    let cached = || {
        let epoch = cx.shard(&chat).view(|kv| secret.epoch(kv, 0)).unwrap().unwrap();
        let block = scans.blocks.lock().get(&epoch).unwrap();
        (block, cx.opener(&cx.leases.get_for_search(&epoch.key).unwrap()))
    };
    let (old_block, old_opener) = cached();
    purge(&w, &of_messages(chat, &[2])).await;
    assert_eq!(ids(&search(&w, chat, words("kept")).await), [1]);
    let (block, opener) = cached();
    // Unlike a search, this counts matches without asking whether they still exist.
    let matches = |block, opener| {
        let mut count = 0;
        let scanned = secret.scan(block, opener, u64::MAX, |_| {
            count += 1;
            Ok(true)
        });
        scanned.ok().map(|()| count)
    };
    assert_eq!(matches(&*old_block, &old_opener), Some(1));
    assert!(cx.leases.get_for_search(&old_opener.key()).is_none());
    assert_eq!((matches(&*old_block, &opener), matches(&*block, &opener)), (None, Some(0)));

    // From here on, the key is in a search lease.
    w.drop_leases();
    assert_eq!(search(&w, chat, words("kept")).await.keys_fetched, 1);
    for name in ["ch", "is", "sg"] {
        w.net.get(name).freeze(FreezeScope::Chat(chat)).await;
    }
    until("the lease ends", 10_000, || cx.leases.metrics().0 == 0).await;
    let frozen = search(&w, chat, words("kept")).await;
    assert_eq!((frozen.hits.len(), &frozen.skipped[0].code), (0, &ErrorCode::QuorumRefused));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_use_an_imported_sender_and_date_and_odd_records_stop_no_search() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let contents = [
        json!({"text": "plan", "from": "Zoë Smith", "date_unixtime": "1119873600"}),
        json!({"text": ["the ", {"type": "bold", "text": "Pl"}, "an"]}),
        json!({"file_name": "Plan.pdf", "date_unixtime": "99999999999"}),
        json!({"text": {"plan": "plan"}, "other": "plan"}),
    ];
    send(&w, chat, contents).await;
    let all = search(&w, chat, words("plan")).await;
    assert_eq!(ids(&all), [3, 2, 1]);
    assert_eq!((all.hits[0].at_ms, all.hits[2].at_ms), (all.hits[0].stored_ms, 1_119_873_600_000));
    let (anna, zoe) = (Some(ANNA.account()), || Some("zoe".to_owned()));
    for (body, expected) in [
        (SearchRequest { sender: anna, ..words("plan") }, &[3, 2][..]),
        (SearchRequest { sender: Some(BORIS.account()), ..words("plan") }, &[]),
        (SearchRequest { sender_name: zoe(), ..words("plan") }, &[1]),
        (SearchRequest { sender: anna, sender_name: zoe(), ..words("plan") }, &[3, 2, 1]),
        (SearchRequest { until_ms: Some(1_119_873_600_001), ..words("plan") }, &[1]),
        (SearchRequest { since_ms: Some(1_119_873_600_001), ..words("plan") }, &[3, 2]),
    ] {
        assert_eq!(ids(&search(&w, chat, body).await), expected);
    }
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await.unwrap();
    let of_anna = all_hits(&w, BORIS, chat, SearchRequest { sender: anna, ..words("plan") }).await;
    assert_eq!(of_anna.len(), 3, "to others, a claimed sender hides nothing");

    // More small records than one read loads, and more large ones than fit into a block.
    for _ in 0..2 {
        send(&w, chat, vec![json!({"text": "many"}); 150]).await;
    }
    for _ in 0..10 {
        send(&w, chat, [json!({"text": "many", "other": "x".repeat(1_000_000)})]).await;
    }
    let body = SearchRequest { limit: Some(100), ..words("many") };
    let found = all_hits(&w, ANNA, chat, body).await;
    assert!(found.iter().map(|(_, id, _)| *id).eq((5..=314).rev()), "{found:?}");

    close_epoch(&w, chat).await;
    send(&w, chat, vec![json!({"text": "plan"}); 2]).await;
    let shard = w.home().parts.cx.shard(&chat);
    let other = shard.view(|kv| read::record(kv, &chat, 315)).unwrap().unwrap();
    let group = &w.groups[shard.number as usize];
    table::RECORD.put(&mut group.kv.lock().unwrap().0, (chat, 316u64), &other).unwrap();
    for _ in 0..2 {
        let page = search(&w, chat, SearchRequest { limit: Some(1), ..words("plan") }).await;
        assert_eq!((ids(&page), page.skipped.len()), (vec![315], 1));
        assert_eq!((page.skipped[0].epoch, &page.skipped[0].code), (1, &ErrorCode::Corrupt));
    }
}
