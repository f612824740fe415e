//! Blocks, bans, takedowns and bots, and what becomes of them when a chat or an account ends.

use super::scene::{Scene, fits};
use crate::command::ModerationStep::{self, Ban, Block, LiftTakedown, TakeDown, Unban, Unblock};
use crate::command::{Command, DeletionStep, Reply, SpaceUse};
use crate::deletion::pending::may_cancel;
use crate::deletion::read::has_garbage;
use crate::inbox::Selection;
use crate::rows::{QuotaSetting, table};
use crate::tests::fixtures::{account, public, says};
use crate::{marks, moderation, read};
use quorate_authz::deletion::DeletionScope;
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::identity::device_id;
use quorate_authz::membership::{
    ChatChange, ChatKind, ChatPayload, ChatStatement, Member, NO_EPOCH,
};
use quorate_authz::standing::Role;
use quorate_core::types::{AccountId, Nonce};
use quorate_protocol::api::moderation::BLOCKS_PER_PAGE;

const JOIN: ChatChange = ChatChange::Join { invite: None, from_epoch: 0 };

fn outcome(reply: Reply) -> String {
    match reply {
        Reply::Done | Reply::Chained { .. } | Reply::Written(_) => "ok".into(),
        Reply::Forbidden(why) => why.code().into(),
        Reply::Refused(why) => why.code.to_string(),
        Reply::Invalid { .. } => "invalid".into(),
        other => panic!("{other:?}"),
    }
}

fn step(s: &mut Scene, step: ModerationStep) -> String {
    outcome(s.apply(Command::Moderation(step)))
}

fn sign(s: &mut Scene, by: u8, change: ChatChange) -> String {
    outcome(s.apply(signed(s, by, change)))
}

pub(super) fn signed(s: &Scene, by: u8, change: ChatChange) -> Command {
    let tip = s.row().summary.tip;
    let statement = ChatPayload::Statement(ChatStatement {
        chat: s.chat,
        number: tip.number + 1,
        previous: tip.hash,
        at_ms: s.now,
        account: account(by),
        device: device_id(&public(by)),
        nonce: Nonce([0; 16]),
        change,
    });
    Command::ChatStatement(says(by, &statement))
}

fn write(s: &mut Scene, by: u8) -> String {
    let command = s.write_command(by, &s.shard.index.to_string());
    outcome(s.apply(command))
}

/// A public group of the accounts 1 and 2.
fn public_group() -> Scene {
    let mut s = Scene::new(ChatKind::Group);
    assert_eq!(sign(&mut s, 1, ChatChange::SetPublic { public: true }), "ok");
    assert_eq!(sign(&mut s, 2, JOIN), "ok");
    s
}

/// Drops all garbage, and counts the rows of blocks and bans.
fn rows(s: &mut Scene) -> usize {
    while has_garbage(&s.shard.kv).unwrap() {
        s.step(DeletionStep::DropGarbage);
    }
    let tables = table::BAN.id.number..=table::BLOCKED_BY.id.number;
    s.shard.kv.0.keys().filter(|key| tables.contains(&key[0])).count()
}

#[test]
fn a_block_stops_either_person_of_a_dialogue_but_not_their_deleting_or_leaving() {
    for (blocker, blocked) in [(1, 2), (2, 1)] {
        let (mut s, by, other) = (Scene::dialogue(), account(blocker), account(blocked));
        let id = s.write(blocked, "earlier");
        assert_eq!(step(&mut s, Block { by, account: other }), "ok");
        assert_eq!([write(&mut s, blocked), write(&mut s, blocker)], ["blocked", "ok"]);
        let timer = ChatChange::SetTimer { ttl_s: Some(1), from_epoch: 1 };
        assert_eq!(sign(&mut s, blocked, timer), "blocked");
        s.delete(blocked, DeletionScope::Anyone, &[id]);
        assert_eq!(sign(&mut s.clone(), blocked, ChatChange::Leave), "ok");
        assert_eq!(step(&mut s, Unblock { by, account: other }), "ok");
        assert_eq!((write(&mut s, blocked), rows(&mut s)), ("ok".into(), 0));
    }
}

#[test]
fn a_full_disk_refuses_joins_but_no_block_ban_or_departure() {
    let s = public_group();
    let (chat, by, account) = (s.chat, account(1), account(2));
    assert_eq!(signed(&s, 3, JOIN).footprint().space, SpaceUse::NewData);
    assert!(fits(&s, &mut Default::default(), &signed(&s, 2, ChatChange::Leave)));
    for step in [
        Block { by, account },
        Unblock { by, account },
        Ban { chat, by, account },
        Unban { chat, by, account },
    ] {
        assert!(fits(&s, &mut Default::default(), &Command::Moderation(step)));
    }
}

#[test]
fn joining_accepts_a_chat_and_a_block_hides_only_requests() {
    let mut s = public_group();
    sign(
        &mut s,
        1,
        ChatChange::AddMany {
            accounts: vec![account(3), account(4)],
            from_epoch: 0,
            history: true,
        },
    );
    s.write(4, "accepted");
    let states = [2, 3, 4].map(account).map(|by| {
        step(&mut s, Block { by, account: account(1) });
        let mut selection = Selection::default();
        selection.add_shard(&s.shard.kv, &by).unwrap();
        (marks::mark(&s.shard.kv, &s.chat, &by).unwrap(), selection.into_chats().len())
    });
    assert_eq!(states, [(Some(0), 1), (None, 0), (Some(1), 1)]);
}

#[test]
fn nobody_is_added_by_an_account_that_they_have_blocked() {
    let mut s = public_group();
    step(&mut s, Block { by: account(3), account: account(1) });
    let many = ChatChange::AddMany {
        accounts: vec![account(4), account(3)],
        from_epoch: 0,
        history: true,
    };
    let add =
        ChatChange::Add { account: account(3), role: Role::Member, from_epoch: 0, history: true };
    for change in [add, many.clone(), ChatChange::AddBot { account: account(3), from_epoch: 0 }] {
        assert_eq!(sign(&mut s, 1, change), "blocked");
    }
    assert_eq!([sign(&mut s, 3, JOIN), sign(&mut s, 1, many)], ["ok"; 2]);
    assert_eq!(sign(&mut s, 1, ChatChange::Remove { account: account(3) }), "ok");
}

#[test]
fn a_ban_survives_leaving_and_is_suspended_for_an_admin() {
    let mut s = public_group();
    let (chat, admin, member) = (s.chat, account(1), account(2));
    assert_eq!(step(&mut s, Ban { chat, by: member, account: account(3) }), "not_admin");
    assert_eq!(step(&mut s, Ban { chat, by: admin, account: admin }), "ban_of_admin");
    assert_eq!(step(&mut s, Ban { chat, by: admin, account: member }), "ok");
    assert_eq!(write(&mut s, 2), "banned");
    assert_eq!([sign(&mut s, 2, ChatChange::Leave), sign(&mut s, 2, JOIN)], ["ok", "banned"]);
    let promote =
        ChatChange::Add { account: member, role: Role::Admin, from_epoch: 0, history: true };
    assert_eq!(sign(&mut s, 1, promote), "ok");
    let demote = ChatChange::SetRole { account: member, role: Role::Member };
    assert_eq!(
        [write(&mut s, 2), sign(&mut s, 1, demote), write(&mut s, 2)],
        ["ok", "ok", "banned"]
    );
    let mut inherited = s.clone();
    inherited.apply(Command::CloseAccount(admin));
    assert_eq!(write(&mut inherited, 2), "banned", "a banned account inherits no chat");
    assert_ne!(step(&mut inherited, Ban { chat, by: member, account: account(3) }), "ok");
    assert_eq!(step(&mut s, Unban { chat, by: admin, account: member }), "ok");
    assert_eq!((write(&mut s, 2), rows(&mut s)), ("ok".into(), 0));
}

#[test]
fn blocks_and_bans_are_limited_and_end_with_either_side() {
    let mut s = public_group();
    let (chat, by) = (s.chat, account(1));
    let numbered = |n: usize| AccountId(*blake3::hash(&n.to_be_bytes()).as_bytes());
    let mut full = s.clone();
    for account in (0..=BLOCKS_PER_PAGE).map(numbered) {
        assert_eq!(step(&mut full, Block { by, account }), "ok");
    }
    let page = |after| moderation::blocks(&full.shard.kv, &by, after).unwrap();
    assert_eq!(page(page(None).pop()).len(), 1);
    full.apply(Command::SetQuota(QuotaSetting { bytes: 1, unlimited: Vec::new() }));
    assert_eq!(step(&mut full, Block { by, account: numbered(0) }), "ok");
    assert_eq!(sign(&mut full, 8, JOIN), "ok");
    for (account, expected) in [(account(9), "quota_exhausted"), (account(8), "ok")] {
        assert_eq!(step(&mut full, Block { by, account }), expected);
        assert_eq!(step(&mut full, Ban { chat, by, account }), expected);
    }

    // More rows than a closing drops at once.
    for other in (0..40).map(numbered) {
        step(&mut s, Block { by: other, account: account(2) });
        step(&mut s, Block { by: account(2), account: other });
    }
    for account in [account(2), account(3), account(3)] {
        step(&mut s, Ban { chat, by, account });
    }
    assert_eq!(rows(&mut s), 164);
    s.apply(Command::CloseAccount(account(2)));
    step(&mut s, Block { by, account: account(2) });
    step(&mut s, Ban { chat, by, account: account(2) });
    assert_eq!(rows(&mut s), 2);
    s.delete(1, DeletionScope::Chat, &[]);
    assert_eq!(rows(&mut s), 0);
}

#[test]
fn a_takedown_outlasts_privacy_is_counted_once_and_stops_no_deletion() {
    let mut s = public_group();
    let (chat, id) = (s.chat, s.write(1, "text"));
    let take_down = |reason: &str| TakeDown { chat, reason: reason.into(), by: "1".into() };
    assert_eq!(step(&mut s, take_down("two\nlines")), "invalid");
    assert_eq!(step(&mut s, take_down("first")), "ok");
    assert_eq!([write(&mut s, 1), sign(&mut s, 3, JOIN)], ["taken_down"; 2]);
    assert_eq!(sign(&mut s, 1, ChatChange::SetPublic { public: false }), "ok");
    assert_eq!([write(&mut s, 1), step(&mut s, take_down("second"))], ["taken_down", "ok"]);
    assert_eq!(moderation::takedown(&s.shard.kv, &chat).unwrap().unwrap().reason, "second");

    let mut lifted = s.clone();
    assert_eq!([step(&mut lifted, LiftTakedown { chat }), write(&mut lifted, 1)], ["ok"; 2]);
    assert_eq!(step(&mut lifted, take_down("of a private chat")), "invalid");

    s.delete(1, DeletionScope::Anyone, &[id]);
    s.finish();
    assert!(!s.exposed().contains("text"));
    s.delete(1, DeletionScope::Chat, &[]);
    s.finish();
    assert_eq!(moderation::takedown(&s.shard.kv, &chat).unwrap(), None);
    assert_eq!(moderation::takedown_counts(&s.shard.kv).unwrap(), [(0, 1)].into());
}

#[test]
fn a_bot_neither_inherits_a_chat_nor_keeps_it_from_ending() {
    let mut s = Scene::new(ChatKind::Group);
    s.write(1, "note");
    for from_epoch in [NO_EPOCH, NO_EPOCH + 1] {
        let unnamed =
            ChatChange::Add { account: account(2), role: Role::Member, from_epoch, history: true };
        assert_eq!(sign(&mut s, 1, unnamed), "wrong_kind");
    }
    assert_eq!(sign(&mut s, 1, ChatChange::AddBot { account: account(2), from_epoch: 0 }), "ok");
    assert!(read::member(&s.shard.kv, &s.chat, &account(2)).unwrap().unwrap().is_bot());
    s.apply(Command::CloseAccount(account(1)));
    s.finish();
    assert!(!s.exposed().contains("note"));
}

#[test]
fn bots_keep_nobody_from_leaving_and_do_not_count_as_remaining_members() {
    let mut s = public_group();
    for n in 0..1_100_u16 {
        let mut id = [0; 32];
        id[30..].copy_from_slice(&n.to_be_bytes());
        let (bot, id) = (Member::bot(), AccountId(id));
        table::CLOSURES.set_member(&mut s.shard.kv, (&s.chat, &id), Some(&bot)).unwrap();
    }
    let promote = ChatChange::SetRole { account: account(4), role: Role::Admin };
    assert_eq!(sign(&mut s, 1, ChatChange::AddBot { account: account(4), from_epoch: 0 }), "ok");
    assert_eq!([sign(&mut s, 1, promote), sign(&mut s, 3, JOIN)], ["ok"; 2]);
    assert_eq!(sign(&mut s, 1, ChatChange::Remove { account: account(3) }), "ok");
    assert_eq!([2, 1].map(|by| sign(&mut s, by, ChatChange::Leave)), ["ok", "last_admin"]);
    s.apply(Command::CloseAccount(account(1)));
    assert_eq!([sign(&mut s, 2, JOIN), sign(&mut s, 2, ChatChange::Leave)], ["ok", "last_member"]);
    for change in
        [ChatChange::Remove { account: account(2) }, ChatChange::SetPublic { public: false }]
    {
        assert_eq!(sign(&mut s, 4, change), "role");
    }
    assert_eq!(sign(&mut s, 4, ChatChange::Leave), "ok");
}

#[test]
fn an_admin_bot_neither_bans_nor_cancels_and_can_be_banned() {
    let mut s = Scene::new(ChatKind::Channel);
    let (chat, bot) = (s.chat, account(4));
    assert_eq!(sign(&mut s, 1, ChatChange::AddBot { account: bot, from_epoch: 0 }), "ok");
    assert_eq!(sign(&mut s, 1, ChatChange::SetRole { account: bot, role: Role::Admin }), "ok");
    assert_eq!(step(&mut s, Ban { chat, by: bot, account: account(2) }), "not_admin");
    assert_eq!(step(&mut s, Ban { chat, by: account(1), account: bot }), "ok");
    assert!(!may_cancel(&s.shard.kv, &chat, &bot, s.now).unwrap());
    assert_eq!(sign(&mut s, 1, ChatChange::Remove { account: bot }), "ok");
    assert!(!may_cancel(&s.shard.kv, &chat, &bot, s.now).unwrap());
}

#[test]
fn a_full_disk_refuses_a_promotion_but_no_demotion() {
    let s = public_group();
    let set = |role| signed(&s, 1, ChatChange::SetRole { account: account(2), role });
    assert_eq!(set(Role::Admin).footprint().space, SpaceUse::NewData);
    assert_ne!(set(Role::Member).footprint().space, SpaceUse::NewData);
}

/// A channel of account 1 that allows subscribers.
fn public_channel() -> Scene {
    let mut s = Scene::new(ChatKind::Channel);
    assert_eq!(sign(&mut s, 1, ChatChange::SetPublic { public: true }), "ok");
    assert_eq!(sign(&mut s, 1, ChatChange::AllowSubscribers), "ok");
    s
}

#[test]
fn a_chat_ends_with_its_last_member_but_only_a_day_after_another_one_left() {
    for (is_public, alone_ms) in [(false, 0), (true, PENDING_MS - 1), (true, PENDING_MS)] {
        let mut s = Scene::new(ChatKind::Group);
        let exists_after = |s: &mut Scene, command| {
            s.apply(command);
            read::chat(&s.shard.kv, &s.chat).unwrap().is_some()
        };
        let chat = s.chat;
        if is_public {
            assert_eq!(sign(&mut s, 1, ChatChange::SetPublic { public: true }), "ok");
        }
        let add = ChatChange::Add {
            account: account(2),
            role: Role::Member,
            from_epoch: 0,
            history: true,
        };
        assert_eq!([sign(&mut s, 1, add), sign(&mut s, 2, ChatChange::Leave)], ["ok"; 2]);
        s.now += alone_ms;
        s.apply(Command::Sweep);
        assert!(exists_after(&mut s, Command::EndIfOrphaned(chat)));
        assert_eq!(sign(&mut s, 1, ChatChange::Leave), "ok");
        assert!(exists_after(&mut s, Command::Sweep), "custodians may still refuse the statement");
        assert_eq!(exists_after(&mut s, Command::EndIfOrphaned(chat)), alone_ms < PENDING_MS);
        s.now += PENDING_MS - alone_ms;
        assert!(!exists_after(&mut s, Command::Sweep));
    }
}

#[test]
fn nobody_inherits_a_channel_by_joining_it() {
    let mut s = public_channel();
    assert_eq!(sign(&mut s, 2, JOIN), "ok");
    let add =
        ChatChange::Add { account: account(3), role: Role::Member, from_epoch: 0, history: true };
    assert_eq!(sign(&mut s, 1, add), "ok");
    let private = || ChatChange::SetPublic { public: false };
    s.apply(Command::CloseAccount(account(1)));
    assert_eq!([2, 3].map(|by| sign(&mut s.clone(), by, private())), ["role", "ok"]);
    s.apply(Command::CloseAccount(account(3)));
    assert!(!table::CLOSURES.is_deserted(&s.shard.kv, &s.chat).unwrap());
    let changes = [private(), ChatChange::Leave, JOIN, private()];
    assert_eq!(changes.map(|change| sign(&mut s, 2, change)), ["role", "ok", "ok", "role"]);
}

#[test]
fn an_account_that_a_stranger_made_an_admin_can_decline() {
    let mut s = public_channel();
    let add = |n| ChatChange::Add {
        account: account(n),
        role: Role::Admin,
        from_epoch: 0,
        history: true,
    };
    assert_eq!([add(2), ChatChange::Leave].map(|c| sign(&mut s, 1, c)), ["ok", "last_admin"]);
    let mut closed = s.clone();
    closed.apply(Command::CloseAccount(account(1)));
    assert_eq!(sign(&mut closed, 2, ChatChange::Leave), "ok");

    // Signing accepts the chat, so a thief's second account cannot end it by declining.
    assert_eq!([sign(&mut s, 2, add(3)), sign(&mut s, 1, ChatChange::Leave)], ["ok"; 2]);
    let resign = ChatChange::SetRole { account: account(2), role: Role::Member };
    assert_eq!(sign(&mut s, 2, resign), "last_admin");
    assert_eq!([3, 2].map(|by| sign(&mut s, by, ChatChange::Leave)), ["ok", "last_member"]);
}
