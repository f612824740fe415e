//! What each kind of deletion statement hides, and which statements are refused.

use super::scene::{Scene, outcome, signed};
use crate::command::{Command, DeletionStep, EditMessage, Reply};
use crate::deletion::read as deleted;
use crate::events::{Cursor, Watcher};
use crate::rows::{ChatEvent, table};
use crate::tests::fixtures::*;
use crate::{METADATA_MS_MAX, read};
use quorate_authz::deletion::DeletionScope::{self, Anyone, Chat, Clear, Former, Me, Own};
use quorate_authz::deletion::{Deletion, RECORD_LIFE_MS};
use quorate_authz::identity::device_id;
use quorate_authz::membership::{ChatChange, ChatKind, ChatPayload, ChatStatement};
use quorate_authz::standing::Role;
use quorate_core::types::table::TableId;
use quorate_core::types::{BlobId, ChatId, HomeId, Nonce};
use quorate_protocol::api::DeletionLevel::{Hidden, Purged};
use quorate_protocol::api::KeyStage;

/// A group with account 1's message "a" in epoch 0, then "b" of member 2 and "c" in epoch 1.
pub(super) fn group() -> Scene {
    filled(Scene::new(ChatKind::Group))
}

fn filled(mut s: Scene) -> Scene {
    s.write(1, "a");
    change_members(
        &mut s,
        ChatChange::Add { account: account(2), role: Role::Member, from_epoch: 1, history: true },
    );
    s.next_epoch();
    s.write(2, "b");
    s.write(1, "c");
    s
}

pub(super) fn change_members(s: &mut Scene, change: ChatChange) {
    change_as(s, 1, change);
}

pub(super) fn change_as(s: &mut Scene, by: u8, change: ChatChange) {
    let payload = ChatPayload::Statement(ChatStatement {
        chat: s.chat,
        number: s.row().summary.tip.number + 1,
        previous: s.row().summary.tip.hash,
        at_ms: s.now,
        account: account(by),
        device: device_id(&public(by)),
        nonce: Nonce([0; 16]),
        change,
    });
    s.apply(Command::ChatStatement(says(by, &payload)));
}

pub(super) fn rows_of(s: &Scene, table: TableId) -> usize {
    s.shard.kv.0.keys().filter(|key| key[0] == table.number).count()
}

#[test]
fn a_refused_statement_changes_nothing() {
    type Change = fn(&mut Deletion);
    let rows: [(u8, Change, &str); 18] = [
        (1, |d| d.messages = vec![1, 2, 3], "role_missing"),
        (1, |d| d.messages = vec![1, 3, 9], "NotFound"),
        (1, |d| d.objects = vec![BlobId([9; 16])], "NotFound"),
        (1, |d| d.epochs.truncate(1), "epochs"),
        (1, |d| d.epochs[0].1 = 0, "epochs"),
        (1, |d| d.epochs[0].1 = 2, "epochs"),
        (1, |d| d.epochs.push((2, 1)), "epochs"),
        (1, |d| (d.what, d.messages, d.epochs) = (Clear, vec![], vec![(0, 0)]), "epochs"),
        (1, |d| d.what = Former, "form"),
        (1, |d| d.chat = ChatId([9; 32]), "NotFound"),
        (1, |d| d.home = HomeId::new("zz").unwrap(), "other_home"),
        (1, |d| d.at_ms += RECORD_LIFE_MS, "not_yet_valid"),
        (1, |d| d.account = account(2), "device_unknown"),
        (1, |d| d.device = device_id(&public(2)), "device_unknown"),
        (2, |d| d.what = Anyone, "role_missing"),
        (2, |_| (), "role_missing"),
        (2, |d| d.messages = vec![2], "epochs"),
        (3, |_| (), "not_member"),
    ];
    let mut s = group();
    let before = s.shard.kv.clone();
    for (by, change, why) in rows {
        let mut d = s.statement(by, Own, &[1, 3]);
        change(&mut d);
        let command = signed(&d, by, false);
        let reply = s.step(DeletionStep::Record(command.clone()));
        assert_eq!(outcome(&command, reply).unwrap_err(), why, "{d:?}");
        assert_eq!(s.shard.kv, before);
    }
    for other in [s.statement(1, Former, &[1]), s.statement(1, Own, &[3])] {
        assert_eq!(s.edit(&other, (3, 0), "x").unwrap_err(), "form");
    }
    assert_eq!(s.texts(1), ["profile", "a", "b", "c"]);
    s.delete(1, Own, &[1, 3]);
    assert_eq!(s.texts(1), ["profile", "b"]);
}

#[test]
fn repeated_statements_and_writes_get_their_first_answer_and_bring_nothing_back() {
    let mut s = group();
    let d = s.statement(1, Anyone, &[2]);
    let id = s.submit(&d, false).unwrap();
    assert_eq!((s.write(2, "b"), s.work()), (2, false));
    s.submit(&d, true).unwrap();
    s.finish();
    assert_eq!((s.level(&id), s.write(2, "b")), (Purged, 2));
    assert_eq!(s.texts(1), ["profile", "a", "c"]);
    assert_eq!(s.submit(&s.statement(1, Anyone, &[2]), true).unwrap_err(), "NotFound");
    s.now += 2 * RECORD_LIFE_MS;
    let late = s.step(DeletionStep::Record(signed(&d, 1, false)));
    assert_eq!(late, Reply::DeletionRecorded { at_ms: d.at_ms, repeated: true });
}

#[test]
fn a_message_that_both_people_hid_is_destroyed() {
    let mut s = Scene::dialogue();
    for n in 1..=100 {
        s.write(1, &n.to_string());
    }
    let hide = |s: &mut Scene, by, range| {
        let d = s.planned(Deletion { range: Some(range), ..s.statement(by, Me, &[]) });
        let id = s.submit(&d, true)?;
        s.finish();
        Ok::<_, String>(
            deleted::deletion(&s.shard.kv, &s.chat, &id).unwrap().unwrap().kept_by_others,
        )
    };
    for range in [(2, 9), (20, quorate_authz::canonical::INTEGER_MAX), (10, 19)] {
        assert_eq!(hide(&mut s, 1, range), Ok(true));
    }
    assert_eq!(hide(&mut s, 1, (5, 30)).unwrap_err(), "NotFound");
    s.write(2, "later");
    assert_eq!(s.texts(1), ["profile", "1", "later"]);
    assert_eq!((s.texts(2).len(), s.holders.len(), rows_of(&s, table::HIDDEN.id)), (102, 2, 1));
    let events = Watcher::at(Cursor::default()).next_events(&s.shard.kv, &s.chat, 999).unwrap();
    let count = |by, deletions| {
        let own = events.iter().filter(|(e, _)| {
            e.clone().seen_by(&s.shard.kv, &s.chat, &account(by)).unwrap().is_some()
        });
        own.filter(|(e, _)| {
            if deletions {
                matches!(e, ChatEvent::Deleted(_))
            } else {
                matches!(e, ChatEvent::Written(_))
            }
        })
        .count()
    };
    assert_eq!([count(1, false), count(1, true), count(2, false), count(2, true)], [2, 3, 101, 0]);

    assert_eq!(hide(&mut s, 2, (3, 99)), Ok(true), "the signer learns nothing of the partner");
    assert_eq!(hide(&mut s, 2, (1, 2)), Ok(true));
    s.delete(2, DeletionScope::Rekey, &[]);
    s.finish();
    assert_eq!(s.texts(2), ["profile", "100", "later"]);
    assert!(s.exposed().iter().eq(["1", "100", "later", "profile"]));
}

#[test]
fn a_late_member_deletes_its_own_earlier_messages_and_nothing_else_from_that_time() {
    let mut s = group();
    change_members(&mut s, ChatChange::Remove { account: account(2) });
    change_members(
        &mut s,
        ChatChange::Add { account: account(2), role: Role::Admin, from_epoch: 2, history: true },
    );
    s.next_epoch();
    for (what, messages) in [(Anyone, &[3][..]), (Clear, &[])] {
        let refusal = s.submit(&s.statement(2, what, messages), true).unwrap_err();
        assert_eq!(refusal, "epoch_before_membership");
    }
    s.delete(2, Own, &[2]);
    assert_eq!(s.texts(1), ["profile", "a", "c"]);

    // Once the older epochs have ended, it can clear the chat.
    s.edit(&s.statement(1, Former, &[0]), (0, 0), "new profile").unwrap();
    s.delete(1, Clear, &[]);
    s.finish();
    s.next_epoch();
    s.write(2, "later");
    s.delete(2, Clear, &[]);
    assert_eq!(s.texts(1), ["new profile"]);
}

#[test]
fn clearing_keeps_only_the_profile_and_a_deleted_chat_never_returns() {
    let mut s = group();
    let cleared = s.delete(1, Clear, &[]);
    assert_eq!(read::record(&s.shard.kv, &s.chat, 1), Ok(None));
    assert_eq!(s.submit(&s.statement(1, Clear, &[]), true).unwrap_err(), "NotFound");
    assert_eq!(s.write(1, "new"), 4);
    assert_eq!(s.texts(1), ["profile", "new"]);
    s.finish();
    assert_eq!((s.level(&cleared), rows_of(&s, table::RECORD.id)), (Purged, 2));
    assert!(s.exposed().iter().eq(["new", "profile"]));

    let ended = s.delete(1, Chat, &[]);
    assert!(s.texts(1).is_empty());
    assert_eq!(read::chats_of(&s.shard.kv, &account(2), None, 9), Ok(vec![]));
    s.finish();
    assert_eq!((s.level(&ended), s.exposed().len()), (Purged, 0));
    s.now += METADATA_MS_MAX + 1;
    s.apply(Command::Sweep);
    for table in [
        table::RECORD.id,
        table::MEMBER.id,
        table::STATEMENT.id,
        table::DELETION.id,
        table::RETIRED.id,
        table::KEY_LIST.id,
    ] {
        assert_eq!(rows_of(&s, table), 0, "table {}", table.name);
    }
    let again = s.apply(Command::CreateChat(Scene::genesis(ChatKind::Group)));
    assert!(matches!(again, Reply::Refused(why) if why.code.to_string() == "chat_deleted"));
}

#[test]
fn one_member_cannot_use_up_a_chats_deletions_or_displace_anothers_statement() {
    let mut s = group();
    let first = s.delete(1, Anyone, &[3]);
    for n in 0..1_025 {
        let id = s.write(2, &n.to_string());
        s.delete(2, Own, &[id]);
    }
    assert!(s.rekey(1).pending.unwrap().causes.contains(&first));
    s.delete(1, Anyone, &[2]);
}

#[test]
fn a_deletion_covers_an_edit_that_arrived_after_its_author_was_removed() {
    let mut s = group();
    let (key, record) = (s.next_epoch(), s.seal(2, (2, 1), "late"));
    change_members(&mut s, ChatChange::Remove { account: account(2) });
    let edit = EditMessage { key, message: 2, revision: 0, record };
    assert!(matches!(s.apply(s.shard.edit_command(edit)), Reply::Forbidden(_)));
    assert!(s.exposed().contains("late"), "the control");
    s.delete(1, Anyone, &[2]);
    s.finish();
    assert!(s.exposed().iter().eq(["a", "c", "profile"]));
}

#[test]
fn the_next_statement_covers_an_edit_that_followed_its_messages_deletion() {
    let mut s = group();
    let (key, record) = (s.next_epoch(), s.seal(2, (2, 1), "late"));
    let edit = s.shard.edit_command(EditMessage { key, message: 2, revision: 0, record });
    s.delete(1, Anyone, &[2]);
    assert_eq!(s.apply(edit), Reply::NotFound);
    s.finish();
    assert!(s.exposed().contains("late"), "the control");
    s.delete(1, Anyone, &[1]);
    s.finish();
    assert!(s.exposed().iter().eq(["c", "profile"]));
}

#[test]
fn an_earlier_members_statement_completes_the_deletion_of_a_later_one() {
    // Only a member from level 3 sees a message that an edit has moved into its epochs.
    let mut s = filled(Scene::at_level_3(ChatKind::Group));
    let refused = s.edit(&s.statement(1, Former, &[1]), (1, 7), "refused in epoch 1");
    assert!(refused.is_err());
    change_members(
        &mut s,
        ChatChange::Add { account: account(3), role: Role::Admin, from_epoch: 2, history: true },
    );
    s.next_epoch();
    s.shard.upgrade();
    s.edit(&s.statement(1, Former, &[1]), (1, 0), "edited").unwrap();
    let id = s.delete(3, Anyone, &[1]);
    s.finish();
    assert!(s.old_keys(&id).iter().any(|key| key.stage == KeyStage::AwaitingStatement));
    let other = s.write(2, "d");
    assert!(s.statement(3, Anyone, &[other]).epoch_numbers().eq([2]));
    s.delete(2, Own, &[other]);
    s.finish();
    assert_eq!((s.level(&id), rows_of(&s, table::UNNAMED_EPOCH.id)), (Purged, 0));
    assert!(s.exposed().iter().eq(["b", "c", "profile"]));
}

#[test]
fn the_epochs_of_a_long_chat_end_over_several_commands() {
    let mut long = group();
    (0..70).for_each(|_| _ = long.next_epoch());
    for (what, left, profile_keys) in [(Clear, &["profile"][..], 0), (Chat, &[], 1)] {
        let mut s = long.clone();
        let id = s.delete(1, what, &[]);
        assert_eq!(
            (s.texts(1).len(), rows_of(&s, table::RETIRED.id)),
            (left.len(), 64 + profile_keys)
        );
        while s.work_on_keys() {}
        s.step(DeletionStep::Replicated { index: s.shard.index });
        while s.erase_one() {}
        assert!(s.exposed().contains("b") && s.level(&id) == Hidden);
        s.finish();
        assert_eq!((s.level(&id), s.old_keys(&id).len()), (Purged, 72 + profile_keys));
        assert_eq!(Vec::from_iter(s.exposed()), left);
    }
}
