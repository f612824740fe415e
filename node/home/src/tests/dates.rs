//! Reads end at the dates of a grant and of a membership, with leases and without.

use super::accounts::{ANNA, BORIS, Person};
use super::calls::as_received;
use super::fixtures::content;
use super::grants::{add, next, say, why};
use super::world::{World, append, caller};
use quorate_authz::deletion::{Deletion, DeletionScope};
use quorate_authz::grant::{Claims, GrantRefusal};
use quorate_authz::membership::{ChatChange, ChatGenesis, ChatPayload, chat_id};
use quorate_authz::standing::Role;
use quorate_core::types::{BlobId, ChatId, Dates, WallMs};
use quorate_home::inbox::ChatPart;
use quorate_http::home_api::{Caller, HomeApi, HomeError, Perform};
use quorate_protocol::api::objects::BeginUpload;
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::timers::{
    ListRemovedTexts, RemovedQuery, RemovedSetting, SetRemovedSetting,
};
use quorate_protocol::api::{Closed, CreateChat, Edit, EditMessage, ListMessages, Page, PageQuery};

const DAY_MS: u64 = 86_400_000;
const ALL: Option<Dates> = Some(Dates::ALL);

fn asks(who: Person, chat: ChatId, old: Option<Dates>) -> Caller {
    who.shows(Claims { old, ..who.claims(&[chat]) })
}

pub fn around(date_ms: WallMs) -> Option<Dates> {
    Some(Dates { from: date_ms / 1000, to: date_ms / 1000 + 1 })
}

/// A chat with two messages in each of three old epochs and a recent one, and their dates.
///
/// Message 1 was edited in the third epoch. All keys are leased.
pub async fn aged() -> (World, ChatId, Vec<WallMs>) {
    let w = World::new().await;
    let (chat, mut dates) = (w.chat("a").await, Vec::new());
    let body = RemovedSetting { keeps_removed: true };
    w.home().perform(asks(ANNA, chat, None), SetRemovedSetting { chat, body }).await.unwrap();
    for (epoch, days) in [(0, 400), (1, 200), (2, 100), (3, 0)] {
        w.home().backdate_keys(days * DAY_MS);
        let [first, second] = ["a", "b"].map(|name| format!("word {name}{epoch}"));
        w.home().append(caller(), chat, append(&[&first, &second])).await.unwrap();
        dates.extend(w.home().parts.cx.key_facts(&chat, epoch).unwrap().terms.date_ms);
        if epoch == 2 {
            let former = Deletion { old: ALL, ..ANNA.deletion(chat, DeletionScope::Former, &[1]) };
            let (former, content) = (ANNA.sign_deletion(&former), content("word edited"));
            let body = Edit {
                keep_files: false,
                idempotency_key: "e".into(),
                content: content.into(),
                former,
                now: false,
            };
            let edit = EditMessage { chat, id: 1, revision: 0, body };
            w.home().perform(asks(ANNA, chat, ALL), edit).await.unwrap();
        }
    }
    w.wait_for_shares().await;
    (w, chat, dates)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_ends_where_the_grants_dates_end_and_says_where_they_go_on() {
    let (w, chat, dates) = aged().await;
    let (first, second, end) = (around(dates[0]), around(dates[1]), Some(u64::MAX));
    let date_of = |id: u64| dates[if id == 1 { 2 } else { (id as usize - 1) / 2 }];
    let closed = |id| Closed { id, date_ms: date_of(id) };
    let none = std::ops::Range::<u64>::default();
    let cases = [
        // (old, from, before, messages, edited at a closed date, beyond, next_open)
        (ALL, 1, None, 1..9, None, None, None),
        (None, 1, end, 7..9, None, Some(6), None),
        (None, 1, None, none.clone(), Some(1), Some(2), Some(7)),
        (second, 1, None, none.clone(), Some(1), Some(2), Some(3)),
        (second, 3, None, 3..5, None, Some(5), Some(7)),
        (second, 1, end, 7..9, None, Some(6), Some(5)),
        (second, 5, end, 7..9, None, Some(6), None),
        (second, 1, Some(5), 3..5, None, Some(2), None),
        (first, 1, Some(3), 2..3, Some(1), None, None),
    ];
    for is_cold in [false, true] {
        for (old, from, before, ids, edited, beyond, next_open) in cases.clone() {
            if is_cold {
                w.drop_leases();
            }
            let query = PageQuery { from: Some(from), before, ..PageQuery::default() };
            let sent =
                w.homes[1].perform(asks(ANNA, chat, old), ListMessages { chat, query }).await;
            let page = as_received::<Page>(sent.unwrap()).value;
            let expected = ids.map(|id: u64| (id, Some(date_of(id))));
            assert!(page.messages.iter().map(|m| (m.id, m.key_ms)).eq(expected), "{page:?}");
            assert_eq!(page.closed, Vec::from_iter(edited.map(closed)));
            assert_eq!(
                (page.beyond, page.next_open, page.next),
                (beyond.map(closed), next_open, None)
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_message_or_object_is_refused_with_its_date_and_no_custodian_is_asked() {
    let w = World::new().await;
    let (chat, home) = (w.chat("a").await, w.home());
    home.backdate_keys(31 * DAY_MS);
    home.append(caller(), chat, append(&["x"])).await.unwrap();
    let upload = BeginUpload {
        for_message: false,
        idempotency_key: "u".into(),
        length: 1,
        chunk_bytes: None,
        name: Some("cat.jpg".into()),
        media_type: None,
        seen_ttl_s: None,
    };
    let id: BlobId = home.begin(caller(), chat, upload).await.unwrap().value.id.parse().unwrap();
    home.put_chunk(caller(), chat, id, 0, vec![7u8].into()).await.unwrap();
    let key_ms = home.complete(caller(), chat, id).await.unwrap().value.key_ms;
    let read = async |who: Caller| {
        [home.message(who.clone(), chat, 1).await.err(), home.object(who, chat, id).await.err()]
    };
    for _leased in [true, false] {
        for refusal in read(caller()).await {
            let Some(HomeError::Denied { why, date_ms, .. }) = refusal else {
                panic!("{refusal:?}")
            };
            assert_eq!((why, date_ms), (GrantRefusal::DateNotGranted, key_ms));
        }
        let listed = home.list(caller(), chat, None, 9).await.unwrap().value.objects.remove(0);
        assert_eq!((listed.name, listed.key_ms), (None, key_ms));
        w.drop_leases();
    }
    assert_eq!(w.net.releases(), 0);
    let title = home.message(caller(), chat, 0).await.unwrap().value;
    assert_eq!((title.content, title.key_ms), (content("a"), None));
    assert!(read(asks(ANNA, chat, around(key_ms.unwrap()))).await.iter().all(Option::is_none));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_admin_list_shows_an_old_text_only_for_its_date() {
    let (w, chat, dates) = aged().await;
    for (old, count, older_ms) in [(None, 0, Some(dates[0])), (around(dates[0]), 1, None)] {
        let list = ListRemovedTexts { chat, query: RemovedQuery::default() };
        let page = w.home().perform(asks(ANNA, chat, old), list).await.unwrap().value;
        assert_eq!((page.texts.len(), page.older_ms), (count, older_ms));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_history_gets_the_title_and_no_old_epoch_that_its_statement_names() {
    let (w, chat, dates) = aged().await;
    let account = BORIS.account();
    let without = ChatChange::Add { account, role: Role::Member, from_epoch: 0, history: false };
    for (who, change, first) in [(BORIS, without, 9), (Person(3), add(Person(3), 0), 1)] {
        say(&w, ANNA, chat, next(&w, ANNA, chat, change)).await.unwrap();
        w.drop_leases();
        let page = w.home().page(asks(who, chat, ALL), chat, 0, 50).await.unwrap().value;
        assert!(page.messages.iter().map(|m| m.id).eq([0].into_iter().chain(first..9)), "{page:?}");
        assert_eq!((page.skipped, page.beyond), (first - 1, None));
        let shard = w.home().parts.cx.shard(&chat);
        let row = shard.view(|kv| ChatPart::read(kv, &chat)?.unwrap().read_row(kv, &who.account()));
        let row = row.unwrap().1.unwrap();
        let expected = if who.0 == BORIS.0 { (0, None) } else { (first, Some(dates[3])) };
        assert_eq!((row.first, row.last_key_ms), expected);
    }
    let leased = w.home().message(asks(BORIS, chat, ALL), chat, 2).await;
    assert_eq!(why(leased), GrantRefusal::EpochBeforeMembership);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_history_reads_nothing_that_was_imported_before_it_came() {
    let w = World::new().await;
    let ChatPayload::Genesis(plain) = ANNA.genesis("a").read("genesis").unwrap() else {
        panic!("not a genesis")
    };
    for archive in [None, Some(ChatId([9; 32]))] {
        let genesis = ANNA.signs(&ChatPayload::Genesis(ChatGenesis { archive, ..plain.clone() }));
        let (chat, genesis) = (chat_id(&genesis), Statement::from(&genesis));
        let request = CreateChat { genesis, ..ANNA.founds("a") };
        w.home().create_chat(asks(ANNA, chat, None), request).await.unwrap();
        for (who, first) in [BORIS, Person(3)].into_iter().zip([2, 4]) {
            let (account, text) = (who.account(), format!("imported before {}", who.0));
            let imported = w.home().append(asks(ANNA, chat, None), chat, append(&[&text])).await;
            let imported = imported.unwrap().value.messages[0].id;
            // A lying home makes the admin sign epoch 0.
            let add =
                ChatChange::Add { account, role: Role::Member, from_epoch: 0, history: false };
            say(&w, ANNA, chat, next(&w, ANNA, chat, add)).await.unwrap();
            w.home().append(asks(who, chat, None), chat, append(&["hello"])).await.unwrap();
            w.wait_for_shares().await;
            w.drop_leases();
            let page = w.home().page(asks(who, chat, ALL), chat, 1, 50).await.unwrap().value;
            assert!(page.messages.iter().map(|m| m.id).eq(first..imported + 2), "{page:?}");
            let direct = w.home().message(asks(who, chat, ALL), chat, imported).await;
            assert_eq!(why(direct), GrantRefusal::EpochBeforeMembership);
        }
    }
}
