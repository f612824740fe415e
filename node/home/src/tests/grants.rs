//! Access control with grants, and relaying statements to custodians.

use super::accounts::{ANNA, BORIS, Person, chat_named};
use super::custodians::{SPENT_NODE_BUDGET, TestCustodian, spent_budgets};
use super::fixtures::{DEPLOYMENT, content, policy, until, wall};
use super::world::{Mode, PATIENCE, World, append, caller};
use crate::OperationError;
use crate::access::directory::{Directory, Subject};
use quorate_authz::budget::{ACCOUNT_BUDGET, Budget, HOME_NODE_BUDGET};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::{Claims, Grant, GrantAction, GrantRefusal};
use quorate_authz::membership::{ChatChange, Invite};
use quorate_authz::standing::Role;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{
    ChatId, DeploymentId, EpochNo, HomeId, Outcome, PublicKey, RequestId, Secret, StatementHash,
};
use quorate_home::command::ChatStatement;
use quorate_home::rows::table;
use quorate_home::{Command, read};
use quorate_http::home_api::{Caller, HomeApi, HomeError, HomeResult, Perform};
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::{
    ChatTip, DeviceChangesQuery, GetAccountChain, ListDeviceChanges, PostStatement, StatementAcks,
    SubmitAccountStatement,
};
use quorate_protocol::peer::ChainId;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A chat of Anna's with one message, its key leased.
pub(crate) async fn ready() -> (World, ChatId) {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let written = w.home().append(caller(), chat, append(&["x"]));
    written.await.unwrap();
    (w, chat)
}

pub(crate) fn why<T: std::fmt::Debug>(result: Result<T, HomeError>) -> GrantRefusal {
    match result {
        Err(HomeError::Denied { why, .. }) => why,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn add(who: Person, from_epoch: EpochNo) -> ChatChange {
    ChatChange::Add { account: who.account(), role: Role::Member, from_epoch, history: true }
}

/// The next statement of a chat as this home has it.
pub(crate) fn next(w: &World, by: Person, chat: ChatId, change: ChatChange) -> Envelope {
    let shard = w.home().parts.cx.shard(&chat);
    let row = shard.view(|kv| read::chat(kv, &chat)).unwrap().unwrap();
    let tip = row.summary.tip;
    by.says(chat, tip.number + 1, tip.hash, change)
}

pub(crate) async fn say(
    w: &World,
    by: Person,
    chat: ChatId,
    statement: Envelope,
) -> Result<StatementAcks, HomeError> {
    let said = w.homes[1].chat_statement(by.calls(&[]), chat, Statement::from(&statement));
    said.await.map(|at| at.value)
}

/// Asserts an unknown outcome. Returns how many custodians accepted, refused and were silent.
fn undecided(result: Result<StatementAcks, HomeError>) -> [usize; 3] {
    match result {
        Err(HomeError::Quorum { problem: p, outcome: Outcome::Unknown, .. }) => {
            [p.answered.len(), p.refused.len(), p.unreachable.len()]
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_reaches_the_custodians_although_its_request_ended_after_the_commit() {
    let (w, chat) = ready().await;
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await.unwrap();
    let read = || w.home().message(BORIS.calls(&[chat]), chat, 1);
    read().await.unwrap();
    let leave = Command::ChatStatement(ChatStatement {
        deployment: DEPLOYMENT,
        statement: next(&w, BORIS, chat, ChatChange::Leave),
        account: BORIS.account(),
        device: PublicKey(BORIS.public()),
        vouchers: Vec::new(),
    });
    w.home().parts.cx.shard(&chat).propose(leave).await.unwrap();
    w.wait_for_relay(chat).await;
    assert_eq!(why(read().await), GrantRefusal::NotMember);
}

/// Changes one claim of a valid grant.
type Spoil = fn(&mut Claims);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_refusal_of_a_grant_beside_the_one_that_is_accepted() {
    let (w, chat) = ready().await;
    let before = w.net.releases();
    let read = |claims: Claims| w.homes[1].message(ANNA.shows(claims), chat, 1);
    let cases: [(Spoil, GrantRefusal); 7] = [
        (
            |c| (c.not_before_s, c.expires_s) = (c.not_before_s - 800, c.not_before_s),
            GrantRefusal::Expired,
        ),
        (
            |c| (c.not_before_s, c.expires_s) = (c.expires_s, c.expires_s + 60),
            GrantRefusal::NotYetValid,
        ),
        (|c| c.home = HomeId::new("zz").unwrap(), GrantRefusal::OtherHome),
        (|c| c.deployment = DeploymentId([6; 16]), GrantRefusal::OtherDeployment),
        (|c| c.chats[0] = chat_named("b"), GrantRefusal::ChatNotGranted),
        (|c| c.chats.clear(), GrantRefusal::ChatNotGranted),
        (|c| c.account = BORIS.account(), GrantRefusal::DeviceUnknown),
    ];
    for (spoil, refusal) in cases {
        let good = ANNA.claims(&[chat]);
        let mut bad = good.clone();
        spoil(&mut bad);
        assert_eq!(why(read(bad).await), refusal);
        assert_eq!(read(good).await.unwrap().value.content, content("x"));
    }
    let malformed = Caller { grant: "not.a.grant".into(), request: RequestId([1; 16]) };
    let refused = w.home().message(malformed, chat, 1).await;
    assert_eq!(why(refused), GrantRefusal::NotBase64url);
    // These calls bypass the listener, as a request from another node does. The key is leased.
    let shown = ANNA.calls(&[chat]);
    for home in &w.homes {
        home.message(shown.clone(), chat, 1).await.unwrap();
        let bare = Caller { grant: shown.grant.as_str().into(), request: shown.request };
        assert!(matches!(home.message(bare, chat, 1).await, Err(HomeError::GrantSecret)));
    }
    // Boris's key under Anna's name.
    let forger = SigningKey::from_seed(&Secret::from_slice(&[BORIS.0; 32]).unwrap());
    let forged = Grant::sign(ANNA.device(), &forger, ANNA.claims(&[chat])).unwrap();
    let forged = super::accounts::with_secret(&forged);
    let refused = w.home().message(forged, chat, 1).await;
    assert_eq!(why(refused), GrantRefusal::Signature);
    let stranger = w.home().message(Person(9).calls(&[chat]), chat, 1).await;
    assert_eq!(why(stranger), GrantRefusal::DeviceUnknown);
    let outsider = w.home().message(BORIS.calls(&[chat]), chat, 1).await;
    assert_eq!(why(outsider), GrantRefusal::NotMember);
    assert_eq!(w.net.releases(), before, "all of it under a lease");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_looks_at_the_grant() {
    let (w, chat) = ready().await;
    let home = w.home();
    let reads = |c: &Caller| {
        let c = c.clone();
        async move {
            let message = home.message(c.clone(), chat, 0).await.map(drop);
            let page = home.page(c.clone(), chat, 1, 9).await.map(drop);
            let shown = home.chat(c.clone(), chat, true).await.map(drop);
            let members = home.members(c, chat, None, 9).await.map(drop);
            [message, page, shown, members]
        }
    };
    let edit = |text: &str| (format!("e-{text}"), content(text));
    let mut claims = ANNA.claims(&[chat]);
    claims.actions = vec![GrantAction::Read];
    let reader = ANNA.shows(claims);
    for result in reads(&reader).await {
        result.unwrap();
    }
    let refused = home.append(reader.clone(), chat, append(&["y"])).await;
    assert_eq!(why(refused), GrantRefusal::ActionNotGranted);
    let refused = home.edit(reader, chat, 1, 0, edit("y")).await;
    assert_eq!(why(refused), GrantRefusal::ActionNotGranted);
    let outsider = BORIS.calls(&[chat]);
    for result in reads(&outsider).await {
        assert_eq!(why(result), GrantRefusal::NotMember);
    }
    let refused = home.append(outsider.clone(), chat, append(&["y"])).await;
    assert_eq!(why(refused), GrantRefusal::NotMember);
    let refused = home.edit(outsider, chat, 1, 0, edit("y")).await;
    assert_eq!(why(refused), GrantRefusal::NotMember);
    let shown = home.chat(caller(), chat, false).await.unwrap().value;
    assert_eq!((shown.messages, shown.epochs), (1, 1));
    // The control.
    home.edit(caller(), chat, 1, 0, edit("y")).await.unwrap();
    home.append(caller(), chat, append(&["y"])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_device_and_a_removed_member_are_refused_under_a_lease_too() {
    let (w, chat) = ready().await;
    let boris = BORIS.calls(&[chat]);
    let added = next(&w, ANNA, chat, add(BORIS, 0));
    let acks = say(&w, ANNA, chat, added).await.unwrap();
    assert_eq!((acks.acks.len(), acks.refused.len()), (6, 0));
    assert!(acks.acks.iter().all(|a| a.number == 1));
    for home in &w.homes {
        let message = home.message(boris.clone(), chat, 1).await.unwrap();
        assert_eq!(message.value.content, content("x"));
    }
    let listed = w.home().list_chats(BORIS.calls(&[]), None, 9, false);
    assert_eq!(listed.await.unwrap().value.chats.len(), 1);
    let before = w.net.releases();
    let account = BORIS.account();
    let removed = next(&w, ANNA, chat, ChatChange::Remove { account });
    say(&w, ANNA, chat, removed).await.unwrap();
    for home in &w.homes {
        let refused = home.message(boris.clone(), chat, 1).await;
        assert_eq!(why(refused), GrantRefusal::NotMember);
        assert!(home.message(caller(), chat, 1).await.is_ok());
    }
    let listed = w.home().list_chats(BORIS.calls(&[]), None, 9, false);
    assert_eq!(listed.await.unwrap().value.chats.len(), 0);

    for custodian in w.net.all() {
        custodian.submit_account_statement(ANNA.revocation()).await;
    }
    // The change bypassed this home, so simulate the expiry of its cache.
    w.home().parts.access.directory.clear();
    let refused = w.home().message(caller(), chat, 1).await;
    assert_eq!(why(refused), GrantRefusal::DeviceRevoked);
    assert_eq!(w.net.releases(), before, "all of it under a lease");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_reads_from_its_first_epoch_on() {
    let (w, chat) = ready().await;
    let added = next(&w, ANNA, chat, add(BORIS, 1));
    say(&w, ANNA, chat, added).await.unwrap();
    let refused = w.home().message(BORIS.calls(&[chat]), chat, 1).await;
    assert_eq!(why(refused), GrantRefusal::EpochBeforeMembership);
    let carla = Person(3);
    let added = next(&w, ANNA, chat, add(carla, 0));
    say(&w, ANNA, chat, added).await.unwrap();
    let message = w.home().message(carla.calls(&[chat]), chat, 1).await;
    assert_eq!(message.unwrap().value.content, content("x"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_custodian_that_was_away_is_sent_what_it_lacks() {
    let (w, chat) = ready().await;
    w.net.set(&["sg"], Mode::Down);
    for person in [BORIS, Person(3)] {
        let added = next(&w, ANNA, chat, add(person, 0));
        let acks = say(&w, ANNA, chat, added).await.unwrap();
        assert_eq!((acks.acks.len(), acks.unreachable), (5, vec!["sg".into()]));
    }
    assert_eq!(w.net.get("sg").tip(&chat), Some(0));
    w.net.set(&["sg"], Mode::Honest);
    let added = next(&w, ANNA, chat, add(Person(4), 0));
    let acks = say(&w, ANNA, chat, added.clone()).await.unwrap();
    let numbers: Vec<u64> = acks.acks.iter().map(|a| a.number).collect();
    assert_eq!(numbers, [3; 6]);
    assert_eq!(w.net.get("sg").tip(&chat), Some(3));
    // A retry succeeds; a different statement with the same number is not forwarded.
    let again = say(&w, ANNA, chat, added).await.unwrap();
    assert_eq!(again.acks.len(), 6);
    let shard = w.home().parts.cx.shard(&chat).clone();
    let kept = shard.view(|kv| read::statements(kv, &chat, 2)).unwrap();
    let previous = StatementHash(kept[0].envelope.hash());
    let fork = ANNA.says(chat, 3, previous, ChatChange::Leave);
    let refused = say(&w, ANNA, chat, fork).await.unwrap_err();
    assert!(
        matches!(&refused, HomeError::Statement { code, .. } if code.to_string() == "fork"),
        "{refused:?}"
    );
    let page = async |after| w.home().members(caller(), chat, after, 3).await.unwrap().value;
    let first = page(None).await;
    let rest = page(Some(first.next.unwrap().parse().unwrap())).await;
    assert_eq!((first.number, first.members.len(), rest.members.len()), (3, 3, 1));
    let members = Vec::from_iter(first.members.iter().chain(&rest.members));
    assert!(members.is_sorted_by(|a, b| a.account < b.account));
    let anna = members.iter().find(|member| member.account == ANNA.account().to_string());
    assert_eq!(anna.unwrap().role, "creator");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_takes_a_number_only_if_a_quorum_vouches_for_it() {
    let (w, chat) = ready().await;
    // A custodian that vouches, or falsely claims to be behind or ahead, decides nothing.
    for (name, code) in [("br", "behind"), ("ch", "fork"), ("is", "device"), ("de", "device")] {
        w.net.get(name).faults().refuses_vouchers = Some(code);
    }
    let first = next(&w, ANNA, chat, add(BORIS, 0));
    let refused = say(&w, ANNA, chat, first.clone()).await.unwrap_err();
    assert!(matches!(refused, HomeError::Statement { .. }), "{refused:?}");
    assert_eq!(w.home().tip(caller(), chat, None).await.unwrap().value.number, 0);
    assert!(w.net.all().all(|custodian| custodian.tip(&chat) == Some(0)));

    w.net.get("is").faults().refuses_vouchers = None;
    say(&w, ANNA, chat, first).await.unwrap();
    let kept = w.home().parts.cx.shard(&chat).view(|kv| read::statements(kv, &chat, 0)).unwrap();
    assert!(kept.iter().all(|statement| policy().satisfied_by(&statement.vouched_by())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_custodian_that_did_not_sign_gets_the_statements_without_a_further_request() {
    let (w, chat) = ready().await;
    w.net.set(&["sg"], Mode::Down);
    for change in [add(BORIS, 0), ChatChange::Remove { account: BORIS.account() }] {
        say(&w, ANNA, chat, next(&w, ANNA, chat, change)).await.unwrap();
    }
    let (account, mut statement) = (ANNA.account(), ANNA.account_genesis());
    for number in 1..=3 {
        statement = ANNA.renewal(number, &statement);
        let body = PostStatement { statement: Statement::from(&statement) };
        w.home().perform(caller(), SubmitAccountStatement { account, body }).await.unwrap();
    }
    w.wait_for_relay(chat).await;
    w.net.set(&["sg"], Mode::Honest);
    for shard in &w.home().parts.cx.shards {
        let is_empty = || !shard.view(|kv| table::UNDELIVERED.all().any(kv)).unwrap();
        until("the queue is empty", 60_000, is_empty).await;
    }
    assert_eq!(w.net.get("sg").tip(&chat), Some(2));
    let state = quorate_custody::account(&w.net.get("sg").state().0, &account).unwrap();
    assert_eq!(state.unwrap().tip.number, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_that_has_lost_a_statement_adopts_it_and_goes_on() {
    let (w, chat) = ready().await;
    w.wait_for_shares().await;
    let lost = next(&w, ANNA, chat, add(BORIS, 0));
    for name in ["br", "ch", "is"] {
        w.net.get(name).submit_chat_statement(lost.clone()).await;
    }
    let refused = say(&w, ANNA, chat, next(&w, ANNA, chat, add(Person(3), 0))).await.unwrap_err();
    assert!(matches!(&refused, HomeError::Statement { code, .. } if code.to_string() == "fork"));
    let removal = next(&w, ANNA, chat, ChatChange::Remove { account: BORIS.account() });
    say(&w, ANNA, chat, removal).await.unwrap();
    until("all have both", 60_000, || w.net.all().all(|c| c.tip(&chat) == Some(2))).await;

    let (account, device) = (ANNA.account(), ANNA.device());
    let list = |after| ListDeviceChanges { account, device, query: DeviceChangesQuery { after } };
    let page = w.homes[1].perform(caller(), list(None)).await.unwrap().value;
    assert_eq!((page.statements.len(), &page.statements[0]), (2, &Statement::from(&lost)));
    let end = w.homes[1].perform(caller(), list(page.next)).await.unwrap().value;
    assert_eq!((end.statements.len(), end.next), (0, None));
    assert_eq!(
        why(w.home().perform(BORIS.calls(&[]), list(None)).await),
        GrantRefusal::DeviceUnknown
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_custodians_huge_answer_is_left_out_of_an_accounts_chain() {
    let w = World::new().await;
    w.net.set(&["br"], Mode::Lies);
    let get = GetAccountChain { account: ANNA.account(), query: Default::default() };
    let chain = w.home().perform(caller(), get).await.unwrap().value;
    assert!(chain.statements.len() == 1 && chain.acks.len() >= 3);
    assert!(!chain.custodians.contains_key("br") && chain.unreachable.contains(&"br".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_device_reads_only_its_accounts_chain_and_only_while_it_may_veto() {
    let (w, chat) = ready().await;
    for (who, revocation) in [(ANNA, ANNA.revocation()), (BORIS, BORIS.revoked_by(BORIS, true))] {
        let body = PostStatement { statement: Statement::from(&revocation) };
        let submit = SubmitAccountStatement { account: who.account(), body };
        w.homes[1].perform(caller(), submit).await.unwrap();
    }
    let chain = |caller: Caller, of: Person| {
        w.home()
            .perform(caller, GetAccountChain { account: of.account(), query: Default::default() })
    };
    w.home().identify(&caller(), None).await.unwrap();
    assert_eq!(chain(caller(), ANNA).await.unwrap().value.number, 0);
    assert_eq!(why(chain(caller(), BORIS).await), GrantRefusal::DeviceUnknown);
    let forged = Grant::sign(ANNA.device(), &BORIS.key(), ANNA.claims(&[])).unwrap();
    for refusal in [
        why(chain(super::accounts::with_secret(&forged), ANNA).await),
        why(chain(BORIS.calls(&[]), BORIS).await),
        why(w.home().message(caller(), chat, 1).await),
        why(w.home().list_chats(caller(), None, 9, false).await),
    ] {
        assert_eq!(refusal, GrantRefusal::DeviceRevoked);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_succeeds_only_when_enough_custodians_have_acknowledged_it() {
    let (w, chat) = ready().await;
    let added = next(&w, ANNA, chat, add(BORIS, 0));
    let accept = |names: &[&str]| {
        w.net.all().for_each(|c| c.faults().refuses = Some("budget"));
        names.iter().for_each(|name| w.net.get(name).faults().refuses = None);
        say(&w, ANNA, chat, added.clone())
    };
    assert_eq!(undecided(accept(&[]).await), [0, 6, 0]);
    assert_eq!(undecided(accept(&["br", "ch"]).await), [2, 4, 0]);
    assert_eq!(accept(&["br", "ch", "is"]).await.unwrap().acks.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_numbered_statement_stays_while_its_chat_is_forked() {
    let (w, chat) = ready().await;
    w.net.all().for_each(|c| c.faults().refuses = Some("forked"));
    assert_eq!(
        undecided(say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await),
        [0, 6, 0]
    );
    // It waits for the officers, and later ones are refused.
    let later = next(&w, ANNA, chat, add(Person(4), 0));
    let refused = say(&w, ANNA, chat, later.clone()).await.unwrap_err();
    assert!(matches!(&refused, HomeError::Statement { code, .. } if code.to_string() == "forked"));
    assert_eq!(w.home().tip(caller(), chat, None).await.unwrap().value.number, 1);
    w.net.all().for_each(|c| c.faults().refuses = None);
    assert_eq!(say(&w, ANNA, chat, later).await.unwrap().acks.len(), 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_tells_a_non_member_nothing_about_the_tip() {
    let (w, chat) = ready().await;
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(BORIS, 0))).await.unwrap();
    let left = next(&w, BORIS, chat, ChatChange::Leave);
    for _ in 0..2 {
        assert_eq!(say(&w, BORIS, chat, left.clone()).await.unwrap().acks.len(), 6);
    }
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(Person(3), 0))).await.unwrap();

    let answer = async |statement| format!("{:?}", say(&w, BORIS, chat, statement).await);
    let join = |invite| ChatChange::Join { invite, from_epoch: 0 };
    for change in [ChatChange::Leave, join(None), join(Some(PublicKey(BORIS.public())))] {
        let expected = answer(next(&w, BORIS, chat, change.clone())).await;
        for number in [1, 3, 4, 99] {
            let guess = BORIS.says(chat, number, StatementHash([0; 32]), change.clone());
            assert_eq!(answer(guess).await, expected);
        }
    }
    assert!(answer(left).await.contains("code: NotAMember"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_chat_is_founded_by_its_creator_and_with_the_custodians() {
    let w = World::new().await;
    let create = |caller: Caller| w.home().create_chat(caller, ANNA.founds("a"));
    let chat = chat_named("a");
    let invalid = create(BORIS.calls(&[chat])).await.unwrap_err();
    assert!(matches!(invalid, HomeError::Invalid { .. }), "{invalid:?}");
    assert_eq!(why(create(ANNA.calls(&[chat_named("b")])).await), GrantRefusal::ChatNotGranted);
    let mut claims = ANNA.claims(&[chat]);
    claims.actions = vec![GrantAction::Read];
    assert_eq!(why(create(ANNA.shows(claims)).await), GrantRefusal::ActionNotGranted);
    let known = |name: &str| w.net.get(name).tip(&chat);
    assert_eq!(known("ch"), None, "nobody was told");
    // Only the custodians' leaders verify the signature.
    let mut forged = ANNA.founds("a");
    forged.genesis.signatures = ANNA.founds("b").genesis.signatures;
    let e = w.home().create_chat(caller(), forged).await.unwrap_err();
    assert!(matches!(&e, HomeError::Statement { code, .. } if code.to_string() == "envelope"));
    assert_eq!(known("ch"), None);
    assert!(w.home().parts.cx.shard(&chat).chat(&chat).is_err());
    w.net.set(&["br", "ch", "is"], Mode::Down);
    let e = create(caller()).await.unwrap_err();
    assert!(matches!(e, HomeError::Quorum { .. }), "{e:?}");
    w.net.set(&["br", "ch", "is"], Mode::Honest);
    assert!(create(caller()).await.is_ok());
    assert_eq!(known("ch"), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spent_budget_says_when_to_come_back_and_opens_no_epoch() {
    let (w, chat) = ready().await;
    let refill_ms = |budget: Budget| 3_600_000u64.div_ceil(budget.per_hour);
    // A grant for many chats would cost more than one key.
    let caller = || ANNA.calls(&[chat]);
    let annas = spent_budgets([ANNA.account()]);
    w.net.exhaust(&annas);
    w.drop_leases();
    let read = || w.home().message(caller(), chat, 1);
    let exhausted = |e: HomeError| match e {
        HomeError::Spent { retry_ms, account, .. } => (retry_ms, account),
        other => panic!("{other:?}"),
    };
    assert_eq!(exhausted(read().await.unwrap_err()), (refill_ms(ACCOUNT_BUDGET), true));
    let written = w.home().append(caller(), chat, append(&["y"])).await;
    assert_eq!(exhausted(written.unwrap_err()), (refill_ms(ACCOUNT_BUDGET), true));
    let shown = w.home().chat(caller(), chat, false).await.unwrap().value;
    assert_eq!((shown.messages, shown.epochs), (1, 1));
    w.net.refill(&annas);
    w.net.exhaust(&SPENT_NODE_BUDGET);
    assert_eq!(exhausted(read().await.unwrap_err()), (refill_ms(HOME_NODE_BUDGET), false));
    w.net.refill(&SPENT_NODE_BUDGET);
    assert!(read().await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_callers_ask_custodians_once() {
    let (w, chat) = ready().await;
    let w = Arc::new(w);
    w.home().parts.access.directory.clear();
    let before = lookups(&w);
    let mut tasks = Vec::new();
    for _ in 0..50 {
        let w = w.clone();
        let reads = async move { w.home().message(caller(), chat, 1).await };
        tasks.push(tokio::spawn(reads));
    }
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    assert_asked_once(&w, &before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_creators_cached_membership_admits_nobody_else_and_ends_when_it_leaves() {
    let (w, chat) = ready().await;
    let outsider = w.home().message(BORIS.calls(&[chat]), chat, 1).await;
    assert_eq!(why(outsider), GrantRefusal::NotMember);
    let admin = ChatChange::Add {
        account: BORIS.account(),
        role: Role::Admin,
        from_epoch: 0,
        history: true,
    };
    say(&w, ANNA, chat, next(&w, ANNA, chat, admin)).await.unwrap();
    say(&w, BORIS, chat, next(&w, BORIS, chat, add(Person(3), 0))).await.unwrap();
    say(&w, ANNA, chat, next(&w, ANNA, chat, ChatChange::Leave)).await.unwrap();
    assert_eq!(why(w.home().message(caller(), chat, 1).await), GrantRefusal::NotMember);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_feed_outdates_a_creator_who_left_before_the_chat_was_committed() {
    let w = World::new().await;
    let (cx, directory, chat) = (&w.home().parts.cx, Directory::new(16), chat_named("a"));
    until("all feeds have begun", 20_000, || cx.leases.usable(&chat).len() == 6).await;
    let device = Subject { account: ANNA.account(), device: ANNA.device(), chat: None };
    let creator = Subject { chat: Some(chat), ..device };
    directory.standing(cx, device, &[]).await.unwrap();
    let entry = directory.creator_entry(creator).await;

    let genesis = ANNA.genesis("a");
    let admin = ChatChange::Add {
        account: BORIS.account(),
        role: Role::Admin,
        from_epoch: 0,
        history: true,
    };
    let added = ANNA.says(chat, 1, StatementHash(genesis.hash()), admin);
    let left = ANNA.says(chat, 2, StatementHash(added.hash()), ChatChange::Leave);
    for statement in [genesis, added, left] {
        for custodian in w.net.all() {
            custodian.submit_chat_statement(statement.clone()).await;
        }
    }
    // The log positions of this second answer are beyond the statements.
    directory.forget_subject(&device);
    directory.standing(cx, device, &[]).await.unwrap();
    directory.confirm_creator(entry, &policy().custodians());

    let is_outdated = || directory.fresh_standing(cx, &creator).is_none();
    until("the creator's membership is outdated", 20_000, is_outdated).await;
    let Err(OperationError::Home(HomeError::Denied { why, .. })) =
        directory.standing(cx, creator, &[]).await
    else {
        panic!("the creator is not refused");
    };
    assert_eq!(why, GrantRefusal::NotMember);
}

/// Returns the number of lookups that each custodian received.
fn lookups(w: &World) -> Vec<u64> {
    w.net.all().map(TestCustodian::lookups).collect()
}

fn assert_asked_once(w: &World, before: &[u64]) {
    let now = lookups(w);
    let more: Vec<u64> = now.iter().zip(before).map(|(now, then)| now - then).collect();
    assert!(more.iter().all(|n| *n <= 1) && more.contains(&1), "{more:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chats_of_one_grant_are_asked_about_together() {
    let (w, first) = ready().await;
    let mut chats = vec![first];
    for name in ["b", "c", "d"] {
        let chat = w.chat(name).await;
        let written = w.home().append(ANNA.calls(&[chat]), chat, append(&["x"]));
        written.await.unwrap();
        chats.push(chat);
    }
    w.home().parts.access.directory.clear();
    let before = lookups(&w);
    for chat in &chats {
        let read = w.home().message(ANNA.calls(&chats), *chat, 1).await;
        assert_eq!(read.unwrap().value.content, content("x"));
    }
    assert_asked_once(&w, &before);
    // Cached results for one account do not apply to another.
    let boris = w.home().message(BORIS.calls(&chats), first, 1).await;
    assert_eq!(why(boris), GrantRefusal::NotMember);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn cut_off_from_custodians_what_they_said_last_holds_for_a_while() {
    let (w, chat) = ready().await;
    assert!(w.home().message(caller(), chat, 1).await.is_ok());
    let leaves = policy().custodians();
    let names: Vec<&str> = leaves.iter().map(|c| c.as_str()).collect();
    w.net.set(&names, Mode::Down);
    let wait_ms = crate::access::directory::STANDING_MS + 100;
    tokio::time::sleep(std::time::Duration::from_millis(wait_ms)).await;
    let asked = Instant::now();
    assert!(w.home().message(caller(), chat, 1).await.is_ok());
    let took = asked.elapsed();
    assert!(took < Duration::from_secs(3), "held up for {took:?}");
    // Callers that are not cached are refused without queueing behind each other.
    let asked = Instant::now();
    let crowd = (0..20).map(|_| w.home().message(BORIS.calls(&[chat]), chat, 1));
    for boris in futures::future::join_all(crowd).await {
        assert!(matches!(boris, Err(HomeError::Quorum { .. })), "{boris:?}");
    }
    let took = asked.elapsed();
    assert!(took < Duration::from_secs(12), "told after {took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn where_a_chat_stands_is_told_to_who_may_join_it() {
    let (w, chat) = ready().await;
    let tip = async |who: Person, invite| w.home().tip(who.calls(&[]), chat, invite).await;
    let hidden = |r: HomeResult<ChatTip>| matches!(r, Err(HomeError::NotFound { .. }));
    let key = PublicKey([7; 32]);
    assert!(hidden(tip(BORIS, None).await));
    assert!(hidden(tip(BORIS, Some(key)).await));
    let invite = |expires_ms| Invite { from_epoch: 0, history: true, expires_ms, uses: 1 };
    let invited = ChatChange::Invite { key, invite: invite(wall() + 60_000) };
    say(&w, ANNA, chat, next(&w, ANNA, chat, invited)).await.unwrap();
    let known = tip(ANNA, None).await.unwrap().value;
    assert_eq!(known.number, 1);
    assert_eq!(tip(BORIS, Some(key)).await.unwrap().value, known);
    assert!(hidden(tip(BORIS, None).await));
    assert!(hidden(tip(BORIS, Some(PublicKey([8; 32]))).await));
    // Another account joined meanwhile; the invite resolves to the current tip.
    say(&w, ANNA, chat, next(&w, ANNA, chat, add(Person(3), 0))).await.unwrap();
    assert_eq!(tip(BORIS, Some(key)).await.unwrap().value.number, 2);
    let revoked = ChatChange::RevokeInvite { key };
    say(&w, ANNA, chat, next(&w, ANNA, chat, revoked)).await.unwrap();
    assert!(hidden(tip(BORIS, Some(key)).await));
    let open = ChatChange::SetPublic { public: true };
    say(&w, ANNA, chat, next(&w, ANNA, chat, open)).await.unwrap();
    assert_eq!(tip(BORIS, None).await.unwrap().value.number, 4);
}

/// A cold read runs the access check and the key request concurrently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn keys_are_asked_for_while_their_reader_is_being_let_in() {
    let (w, chat) = ready().await;
    w.wait_for_shares().await;
    w.disable_hedging();
    let cold = async |caller: Caller| {
        w.home().parts.access.directory.forget(&ChainId::Chat(chat));
        w.drop_leases();
        let (asked, before) = (Instant::now(), w.net.releases());
        w.net.lookups_wait.store(before + 1, Ordering::Relaxed);
        let read = w.home().message(caller, chat, 1).await;
        (read, asked.elapsed() >= PATIENCE, w.net.releases() - before)
    };
    let (read, in_turn, asked) = cold(caller()).await;
    assert_eq!(read.unwrap().value.content, content("x"));
    assert!(!in_turn, "the lookups were answered before any key was asked for");
    assert_eq!(asked, 3, "a minimal set, once");
    // No key is prefetched for an unknown device or a forged grant.
    let (read, in_turn, asked) = cold(BORIS.calls(&[chat])).await;
    assert!(read.is_err() && in_turn && asked == 0, "{asked} {read:?}");
    let forger = SigningKey::from_seed(&Secret::from_slice(&[BORIS.0; 32]).unwrap());
    let forged = Grant::sign(ANNA.device(), &forger, ANNA.claims(&[chat])).unwrap();
    let forged = super::accounts::with_secret(&forged);
    let (read, in_turn, asked) = cold(forged).await;
    assert_eq!(why(read), GrantRefusal::Signature);
    assert!(in_turn && asked == 0, "{asked}");
}
