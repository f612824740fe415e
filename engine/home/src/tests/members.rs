//! Chats' chains of statements, as a shard keeps them.

use super::fixtures::*;
use crate::command::{ChatStatement, Command, EditMessage, NewRecord, Proposal, Reply};
use crate::rows::table;
use crate::statements::{adoptable, changes_of};
use crate::{PRECEDENCE_MS, listed_statements, read};
use quorate_authz::identity::device_id;
use quorate_authz::membership::{
    ChatChange, ChatGenesis, ChatKind, ChatPayload, ChatRefusal, ChatStatement as Statement,
    Invite, Member,
};
use quorate_authz::standing::Role;
use quorate_core::types::{
    AccountId, ChatId, DeploymentId, Nonce, PROFILE_EPOCH, StatementHash, WallMs,
};
use quorate_protocol::peer::{ChainId, SignedTip, Vouched, Voucher};

const NOW: WallMs = 1_000;

/// Builds account `by`'s next chat statement, as the leader proposes it.
fn next(shard: &Shard, chat: ChatId, by: u8, change: ChatChange) -> ChatStatement {
    let tip = read::chat(&shard.kv, &chat).unwrap().unwrap().summary.tip;
    at(chat, by, tip.number + 1, tip.hash, change)
}

fn at(
    chat: ChatId,
    by: u8,
    number: u64,
    previous: StatementHash,
    change: ChatChange,
) -> ChatStatement {
    let payload = ChatPayload::Statement(Statement {
        chat,
        number,
        previous,
        nonce: quorate_core::types::Nonce([0; 16]),
        at_ms: NOW,
        account: account(by),
        device: device_id(&public(by)),
        change,
    });
    says(by, &payload)
}

fn add(who: u8) -> ChatChange {
    ChatChange::Add { account: account(who), role: Role::Member, from_epoch: 3, history: true }
}

fn remove(who: u8) -> ChatChange {
    let account = account(who);
    ChatChange::Remove { account }
}

fn take(shard: &mut Shard, statement: &ChatStatement) -> Reply {
    shard.apply(NOW, Command::ChatStatement(statement.clone()))
}

fn refusal(reply: Reply) -> (String, Option<u64>) {
    match reply {
        Reply::Refused(why) => (why.code.to_string(), why.have),
        other => panic!("{other:?}"),
    }
}

fn accounts(shard: &Shard, chat: ChatId) -> Vec<(AccountId, Member)> {
    read::members(&shard.kv, &chat, None, 100).unwrap()
}

fn listed(shard: &Shard, who: u8) -> Vec<ChatId> {
    let chats = read::chats_of(&shard.kv, &account(who), None, 100).unwrap();
    chats.into_iter().map(|(id, _)| id).collect()
}

#[test]
fn members_come_and_go_and_their_chats_are_listed() {
    let mut shard = Shard::new(MARGINS);
    let (a, b) = (shard.chat("a"), shard.chat("b"));
    assert_eq!(listed(&shard, 1).len(), 2);
    let statement = next(&shard, a, 1, add(2));
    let chained = |repeated| Reply::Chained {
        number: 1,
        hash: StatementHash(statement.statement.hash()),
        repeated,
    };
    assert_eq!(take(&mut shard, &statement), chained(false));
    let member = Member::new;
    let both = [
        (account(1), member(Role::Creator, 0)),
        (account(2), Member { since: 1, ..member(Role::Member, 3) }),
    ];
    assert_eq!(accounts(&shard, a), both);
    let page = read::members(&shard.kv, &a, Some(&account(1)), 1).unwrap();
    assert_eq!(page, both[1..]);
    assert_eq!(listed(&shard, 2), [a]);
    assert_eq!(accounts(&shard, b).len(), 1, "the other chat is as it was");

    // The client retries after a lost reply, even after later statements.
    let before = shard.kv.clone();
    assert_eq!(take(&mut shard, &statement), chained(true));
    assert_eq!(shard.kv, before);
    let removal = next(&shard, a, 1, remove(2));
    assert!(matches!(take(&mut shard, &removal), Reply::Chained { number: 2, .. }));
    assert_eq!(take(&mut shard, &statement), chained(true));
    assert_eq!(accounts(&shard, a), both[..1]);
    assert_eq!(listed(&shard, 2), []);

    let kept = read::statements(&shard.kv, &a, 1).unwrap();
    assert_eq!(kept, [statement.statement, removal.statement].map(Vouched::from));
    let all = read::statements(&shard.kv, &a, 0).unwrap();
    assert_eq!(all[0].envelope, genesis("a").statement);
    assert_eq!(read::statements(&shard.kv, &a, 3).unwrap(), []);
}

#[test]
fn what_is_not_the_next_statement_of_one_who_may_changes_nothing() {
    let mut shard = Shard::new(MARGINS);
    let chat = shard.chat("a");
    let tip = read::chat(&shard.kv, &chat).unwrap().unwrap().summary.tip;
    let good = next(&shard, chat, 1, add(2));
    take(&mut shard, &good);
    let before = shard.kv.clone();
    let refused = |shard: &mut Shard, c: &ChatStatement| refusal(take(shard, c));

    let fork = at(chat, 1, 1, tip.hash, add(3));
    assert_eq!(refused(&mut shard, &fork).0, "fork");
    let ahead = at(chat, 1, 5, StatementHash([9; 32]), add(3));
    assert_eq!(refused(&mut shard, &ahead), ("behind".into(), Some(1)));
    let by_member = next(&shard, chat, 2, add(3));
    assert_eq!(refused(&mut shard, &by_member).0, "role");
    let by_stranger = next(&shard, chat, 4, add(3));
    assert_eq!(refused(&mut shard, &by_stranger).0, "not_a_member");
    // The leader looked up a device or account other than the signer's.
    let mut other = next(&shard, chat, 1, add(3));
    other.device = public(2);
    assert_eq!(refused(&mut shard, &other).0, "device");
    let mut other = next(&shard, chat, 1, add(3));
    other.account = account(2);
    assert_eq!(refused(&mut shard, &other).0, "device");
    let mut other = next(&shard, chat, 1, add(3));
    other.deployment = DeploymentId([1; 16]);
    assert_eq!(refused(&mut shard, &other).0, "envelope");
    let mut unsigned = next(&shard, chat, 1, add(3));
    let (meant, put) = (account(3).to_string(), account(4).to_string());
    unsigned.statement.payload = unsigned.statement.payload.replace(&meant, &put);
    assert_eq!(refused(&mut shard, &unsigned).0, "envelope");
    assert_eq!(refused(&mut shard, &genesis("a")).0, "wrong_kind");
    let mut nowhere = good.clone();
    nowhere.statement.payload =
        nowhere.statement.payload.replace(&chat.to_string(), &"ab".repeat(32));
    assert_eq!(take(&mut shard, &nowhere), Reply::NotFound);
    assert_eq!(shard.kv, before);
    // Control: the next statement from an authorised account.
    let good = next(&shard, chat, 1, add(3));
    assert!(matches!(take(&mut shard, &good), Reply::Chained { number: 2, .. }));
}

#[test]
fn a_genesis_that_does_not_hold_founds_nothing() {
    let mut shard = Shard::new(MARGINS);
    let before = shard.kv.clone();
    let mut forged = genesis("a");
    forged.device = public(2);
    let reply = shard.apply(1, Command::CreateChat(forged));
    assert_eq!(refusal(reply).0, "device");
    let later = at(genesis("a").chat(), 1, 1, StatementHash([0; 32]), add(2));
    let reply = shard.apply(1, Command::CreateChat(later));
    assert_eq!(refusal(reply).0, "wrong_kind");
    assert_eq!(shard.kv, before);
    assert_eq!(shard.chat("a"), genesis("a").chat());
}

#[test]
fn a_join_in_a_chat_of_ten_thousand_is_one_small_entry() {
    let mut shard = Shard::new(MARGINS);
    let payload = ChatPayload::Genesis(ChatGenesis {
        deployment: DEPLOYMENT,
        home: "ae".parse().unwrap(),
        creator: account(1),
        device: device_id(&public(1)),
        kind: ChatKind::Group,
        public: true,
        created_ms: 1,
        nonce: Nonce([1; 16]),
        requires: [].into(),
        archive: None,
    });
    let founding = says(1, &payload);
    let chat = founding.chat();
    shard.apply(1, Command::CreateChat(founding));
    let mut row = read::chat(&shard.kv, &chat).unwrap().unwrap();
    for n in 0..10_000u32 {
        let mut id = [200; 32];
        id[..4].copy_from_slice(&n.to_be_bytes());
        let who = AccountId(id);
        let member = Member::new(Role::Member, 0);
        table::MEMBER.put(&mut shard.kv, (chat, who), &member).unwrap();
    }
    row.summary.members += 10_000;
    table::CHAT.put(&mut shard.kv, chat, &row).unwrap();

    let before = shard.kv.clone();
    let join = ChatChange::Join { invite: None, from_epoch: 7 };
    let command = Command::ChatStatement(next(&shard, chat, 2, join));
    let entry = Proposal { now_ms: NOW, command: command.clone() };
    assert!(entry.encode().len() < 2_048);
    assert!(matches!(shard.apply(NOW, command), Reply::Chained { .. }));
    let written = |(key, value): &(&Vec<u8>, &Vec<u8>)| before.0.get(*key) != Some(*value);
    let changed: Vec<_> = shard.kv.0.iter().filter(written).collect();
    assert!(changed.len() <= 11, "{} rows", changed.len());
    let bytes: usize = changed.iter().map(|(k, v)| k.len() + v.len()).sum();
    assert!(bytes < 4_096, "{bytes} bytes");
    assert_eq!(listed(&shard, 2), [chat]);
}

#[test]
fn an_invite_is_used_up() {
    let mut shard = Shard::new(MARGINS);
    let chat = shard.chat("a");
    let invite = Invite { from_epoch: 0, history: true, expires_ms: NOW + 1_000, uses: 1 };
    let key = public(9);
    let invited = next(&shard, chat, 1, ChatChange::Invite { key, invite });
    take(&mut shard, &invited);
    let join = |shard: &Shard, by: u8| {
        let change = ChatChange::Join { invite: Some(key), from_epoch: 0 };
        let mut join = next(shard, chat, by, change);
        let label = quorate_core::crypto::labels::SIGN_MEMBERSHIP;
        join.statement.add(label, &DEPLOYMENT, &signer(9));
        join
    };
    let first = join(&shard, 2);
    assert!(matches!(take(&mut shard, &first), Reply::Chained { .. }));
    let second = join(&shard, 3);
    assert_eq!(refusal(take(&mut shard, &second)).0, "invite");
    assert_eq!(accounts(&shard, chat).len(), 2);
}

#[test]
fn a_home_adopts_one_custodians_statement_only_with_the_vouchers_of_a_quorum() {
    let mut shard = Shard::new(MARGINS);
    let chat = shard.chat("a");
    let vouched = |who, by: &[&str]| {
        let envelope = next(&shard, chat, 1, add(who)).statement;
        let (chain, place) = (ChainId::Chat(chat), (1, envelope.hash()));
        let tips = by.iter().map(|name| SignedTip::unsigned(id(name), chain, place, (0, 0)));
        Vouched { envelope, vouchers: tips.map(|tip| Voucher { tip, is_held: false }).collect() }
    };
    let (lost, invented) = (vouched(2, &["br", "ch", "is"]), vouched(3, &["br"]));
    let mut stripped = lost.clone();
    stripped.envelope.signatures.clear();
    let adopt = |shown: &[(&str, &Vouched)]| {
        let shown = shown.iter().map(|(name, s)| (id(name), vec![Vouched::clone(s)])).collect();
        let mut shard = shard.clone();
        shard.apply(NOW, Command::AdoptStatements(chat, DEPLOYMENT, adoptable(&policy(), &shown)));
        let adopted = read::statements(&shard.kv, &chat, 1).unwrap().pop();
        assert_eq!(table::UNRELAYED.contains(&shard.kv, chat).unwrap(), adopted.is_some());
        adopted
    };
    assert_eq!(adopt(&[("br", &invented), ("sg", &invented)]), None);
    for lie in [&invented, &stripped] {
        assert_eq!(adopt(&[("br", lie), ("ch", &lost)]), Some(lost.clone()));
    }
    let held = [("br", &invented), ("ch", &lost), ("is", &invented), ("sg", &invented)];
    assert_eq!(adopt(&held), Some(invented.clone()), "the most holders win");
}

#[test]
fn a_devices_statements_are_listed_in_pages_also_after_it_has_left() {
    let (mut shard, chat) = group();
    for step in (10..80).map(add).chain([ChatChange::Leave]) {
        assert!(change(&mut shard, chat, 2, step));
    }
    let (signer, mut cursor) = ((account(2), device_id(&public(2))), Vec::new());
    let pages = [(); 3].map(|()| changes_of(&shard.kv, signer, &mut cursor).unwrap().statements);
    assert_eq!(pages.each_ref().map(Vec::len), [64, 7, 0]);
    assert!(pages[1][6].payload.contains("leave"));
}

#[test]
fn a_page_of_listed_statements_ends_after_1024_accounts() {
    let (mut shard, chat) = group();
    for batch in 0..9 {
        let id = |n: u8| AccountId(std::array::from_fn(|at| if at == 0 { n } else { 200 + batch }));
        let accounts = (0..128).map(id).collect();
        let many = ChatChange::AddMany { accounts, from_epoch: 0, history: true };
        assert!(change(&mut shard, chat, 1, many));
    }
    let page = listed_statements::page(&shard.kv, chat, &account(1), (u64::MAX, 0), 256);
    let page = page.unwrap().unwrap();
    assert_eq!((page.statements.len(), page.next.as_deref()), (8, Some("0.5")));
}

/// Applies account `by`'s next statement, and returns whether it was accepted.
fn change(shard: &mut Shard, chat: ChatId, by: u8, change: ChatChange) -> bool {
    let statement = next(shard, chat, by, change);
    matches!(take(shard, &statement), Reply::Chained { .. })
}

/// A chat of account 1, with the admin 2 and the member 3.
fn group() -> (Shard, ChatId) {
    let mut shard = Shard::new(MARGINS);
    shard.sessions();
    let chat = shard.chat("a");
    for step in [add(2), add(3), ChatChange::SetRole { account: account(2), role: Role::Admin }] {
        assert!(change(&mut shard, chat, 1, step));
    }
    (shard, chat)
}

#[test]
fn only_the_newest_statement_is_undone_with_its_members_and_invites() {
    let (mut shard, chat) = group();
    let invite = Invite { from_epoch: 3, history: true, expires_ms: NOW + 1_000, uses: 1 };
    assert!(change(&mut shard, chat, 2, ChatChange::Invite { key: public(8), invite }));
    let state = |shard: &Shard| {
        let summary = read::chat(&shard.kv, &chat).unwrap().unwrap().summary;
        let told =
            listed_statements::page(&shard.kv, chat, &account(1), (u64::MAX, 0), 99).unwrap();
        let signed = table::SIGNED.all().keys(&shard.kv, 99).unwrap();
        (summary, accounts(shard, chat), read::invites(&shard.kv, &chat).unwrap(), signed, told)
    };
    let before = state(&shard);
    assert!(change(&mut shard, chat, 1, remove(2)));
    let hashes = [before.0.tip.hash, state(&shard).0.tip.hash, before.0.tip.hash];
    let replies = hashes.map(|hash| shard.apply(NOW, Command::UndoStatement(chat, hash)));
    assert_eq!(replies, [Reply::NotFound, Reply::Done, Reply::NotFound]);
    assert_eq!(state(&shard), before);
}

#[test]
fn a_removal_that_lost_a_race_gets_the_next_number() {
    let (mut shard, chat) = group();
    let lost = [next(&shard, chat, 1, remove(2)), next(&shard, chat, 2, remove(3))];
    assert!(change(&mut shard, chat, 2, add(4)));
    for removal in &lost {
        assert_eq!(refusal(take(&mut shard, removal)).0, "fork");
    }
    let again = next(&shard, chat, 2, add(5));
    assert_eq!(refusal(take(&mut shard, &again)).0, "removal_pending");
    let later = shard.clone().apply(NOW + PRECEDENCE_MS, Command::ChatStatement(again));
    assert!(matches!(later, Reply::Chained { .. }), "{later:?}");
    assert!(change(&mut shard, chat, 3, ChatChange::Leave));
    assert!(!change(&mut shard, chat, 2, add(5)));
    assert!(change(&mut shard, chat, 1, remove(4)));
    assert!(change(&mut shard, chat, 2, add(5)), "the reservation is used up");
}

#[test]
fn apply_checks_the_writer_and_records_who_wrote_each_revision() {
    let (mut shard, chat) = group();
    let of_profile = shard.profile(chat, 100);
    // The members join at epoch 3.
    let [.., key] = [7, 8, 9, 1].map(|key| shard.open(NOW, chat, key));
    let by = |n: u8, id, name| NewRecord {
        account: account(n),
        device: device_id(&public(n)),
        ..record(id, name, 1)
    };
    shard.apply(NOW, write(key, 1, vec![by(3, 1, "first")]));
    let mut edit = |n, message| {
        let key = if message == 0 { of_profile } else { key };
        let edit = EditMessage { key, message, revision: 0, record: by(n, message, "edit") };
        shard.apply(NOW, shard.edit_command(edit))
    };
    assert_eq!(edit(1, 1), Reply::Forbidden(ChatRefusal::NotAuthor));
    assert_eq!(edit(3, 0), Reply::Forbidden(ChatRefusal::NotAdmin));
    assert!(matches!((edit(3, 1), edit(2, 0)), (Reply::Written(_), Reply::Written(_))));

    assert!(change(&mut shard, chat, 1, remove(3)));
    let late = shard.apply(NOW, write(key, 2, vec![by(1, 2, "a"), by(3, 3, "b")]));
    assert_eq!(late, Reply::Forbidden(ChatRefusal::NotMember));

    let row = read::record(&shard.kv, &chat, 0).unwrap().unwrap();
    assert_eq!(
        (row.account, row.device, row.revision, row.epoch),
        (account(2), device_id(&public(2)), 1, PROFILE_EPOCH)
    );
}
