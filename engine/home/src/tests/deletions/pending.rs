//! Which deletions are pending, what they hide, and what a cancellation brings back.

use super::backups::finish_restore;
use super::scene::Scene;
use super::statements::{change_members, rows_of};
use crate::command::{Command, DeletionStep, RecordDeletion, Reply};
use crate::deletion::hand_over::{recent_deletions, with_keys};
use crate::deletion::pending::{FOREIGN, PENDING_MAX, WHOLE_CHAT_MAX, announced, next_due_ms};
use crate::deletion::read::deletion;
use crate::deletion::rows::DeletionId;
use crate::read;
use crate::rows::table;
use crate::tests::fixtures::*;
use crate::view::View;
use crate::view::withheld::deleted_count;
use quorate_authz::deletion::Deletion;
use quorate_authz::deletion::DeletionScope::{self, Anyone, Chat, Clear, Former, Own};
use quorate_authz::deletion::pending::{Cancellation, FOREIGN_PER_DAY_MAX, PENDING_MS};
use quorate_authz::identity::device_id;
use quorate_authz::membership::{ChatChange, ChatKind, ChatRefusal};
use quorate_authz::standing::Role;
use quorate_core::types::HomeId;
use quorate_protocol::api::DeletionLevel::Purged;
use std::collections::BTreeSet;

/// A group of its creator 1, admin 2 and member 3, in which 3 has written "1", "2" and so on.
pub(super) fn group(messages: u64) -> Scene {
    let mut s = Scene::new(ChatKind::Group);
    for (n, role) in [(2, Role::Admin), (3, Role::Member)] {
        change_members(
            &mut s,
            ChatChange::Add { account: account(n), role, from_epoch: 0, history: true },
        );
    }
    (1..=messages).for_each(|id| _ = s.write(3, &id.to_string()));
    s
}

/// Runs `act` as if the admins had used up their deletions for the day.
pub(super) fn over_the_limit<T>(s: &mut Scene, act: impl FnOnce(&mut Scene) -> T) -> T {
    let key = (s.chat, FOREIGN, s.now, quorate_core::types::StatementHash::default());
    table::DELETED_COUNT.put(&mut s.shard.kv, key, &FOREIGN_PER_DAY_MAX).unwrap();
    let result = act(s);
    table::DELETED_COUNT.delete(&mut s.shard.kv, key).unwrap();
    result
}

fn try_begin(s: &mut Scene, what: DeletionScope, messages: &[u64]) -> Result<DeletionId, String> {
    over_the_limit(s, |s| s.submit(&s.statement(1, what, messages), true))
}

fn begin(s: &mut Scene, what: DeletionScope, messages: &[u64]) -> DeletionId {
    let id = try_begin(s, what, messages).unwrap();
    assert!(is_pending(s));
    id
}

/// Has account `by` submit a cancellation that the key of account `key` has signed.
fn cancel_with(s: &mut Scene, (by, key): (u8, u8), id: DeletionId) -> Result<(), String> {
    s.now += 1;
    let (deployment, home, account) = (DEPLOYMENT, HomeId::new("ae").unwrap(), account(by));
    let statement = Cancellation {
        deployment,
        home: home.clone(),
        chat: s.chat,
        account,
        device: device_id(&public(by)),
        cancels: id.hash,
        at_ms: s.now,
    };
    let (statement, device) = (statement.sign(&signer(key)), public(by));
    let command = RecordDeletion {
        deployment,
        home,
        statement,
        account,
        device,
        now: false,
        is_announced: false,
    };
    match s.step(DeletionStep::Cancel(command)) {
        Reply::Done => Ok(()),
        Reply::Refused(why) => Err(why.code.to_string()),
        other => Err(format!("{other:?}")),
    }
}

pub(super) fn cancel(s: &mut Scene, by: u8, id: DeletionId) -> Result<(), String> {
    cancel_with(s, (by, by), id)
}

fn pass(s: &mut Scene, ms: u64) {
    s.now += ms;
    (0..4).for_each(|_| _ = s.apply(Command::Sweep));
    s.finish();
}

fn is_pending(s: &Scene) -> bool {
    next_due_ms(&s.shard.kv, &s.chat).unwrap().is_some()
}

#[test]
fn content_is_hidden_at_once_and_either_returns_or_is_destroyed_after_a_day() {
    for (what, messages, left) in
        [(Anyone, &[1, 2][..], &["profile"][..]), (Clear, &[], &["profile"]), (Chat, &[], &[])]
    {
        let mut s = group(2);
        let statement = Deletion { pending: true, ..s.statement(1, what, messages) };
        let id = over_the_limit(&mut s, |s| s.submit(&statement, true)).unwrap();
        pass(&mut s, PENDING_MS - 2);
        assert_eq!(s.texts(3), left);
        assert_eq!(
            View::of_all(&s.shard.kv, &s.chat).records(0, 9).unwrap().len(),
            left.len(),
            "an order"
        );
        assert_eq!(rows_of(&s, table::RETIRED.id), 0);

        let mut cancelled = s.clone();
        assert_eq!(
            [cancel(&mut cancelled, 2, id), cancel(&mut cancelled, 1, id)],
            [Ok(()), Ok(())]
        );
        cancelled.submit(&statement, true).unwrap();
        pass(&mut cancelled, 2 * PENDING_MS);
        assert_eq!(cancelled.texts(3), ["profile", "1", "2"], "{what:?}, also after a replay");

        pass(&mut s, 2);
        assert_eq!(Vec::from_iter(s.exposed()), left);
        assert_eq!((s.level(&id), cancel(&mut s, 2, id).is_ok()), (Purged, false));
        for table in [
            table::WITHHELD_CHAT.id,
            table::WITHHELD_MESSAGE.id,
            table::WITHHELD_OBJECT.id,
            table::PENDING_DUE.id,
        ] {
            assert_eq!([&s, &cancelled].map(|s| rows_of(s, table)), [0, 0]);
        }
    }
}

#[test]
fn admins_together_delete_a_hundred_foreign_messages_a_day_at_once() {
    let mut s = group(104);
    let own = s.write(1, "own");
    for id in 1..=100 {
        assert!(!s.statement(1, Anyone, &[id]).pending);
        s.delete(1 + id as u8 % 2, Anyone, &[id]);
    }
    let next = s.statement(2, Anyone, &[101]);
    assert_eq!(s.submit(&Deletion { pending: false, ..next }, true).unwrap_err(), "pending");
    for (by, what, id) in [(1, Anyone, own), (3, Own, 101)] {
        s.submit(&s.statement(by, what, &[id]), true).unwrap();
    }
    assert!(!is_pending(&s));
    s.now += PENDING_MS - 1;
    s.apply(Command::Sweep);
    assert!(s.statement(1, Anyone, &[102]).pending);
    pass(&mut s, 1);
    assert!(!s.statement(1, Anyone, &[102]).pending);
    let s = group(101);
    assert!(s.statement(1, Anyone, &Vec::from_iter(1..=101)).pending);
}

#[test]
fn an_admin_is_removed_only_after_the_remover_has_cancelled_its_own_deletion() {
    let admin = account(2);
    let demotion = ChatChange::SetRole { account: admin, role: Role::Member };
    for change in [ChatChange::Remove { account: admin }, demotion] {
        let mut s = group(1);
        s.now += PENDING_MS;
        let id = begin(&mut s, Clear, &[]);
        change_members(&mut s, change.clone());
        change_members(&mut s, ChatChange::Remove { account: account(3) });
        assert_eq!((s.row().summary.admins, s.row().summary.members), (1, 2));
        assert_eq!(cancel(&mut s, 1, id), Ok(()));
        s.submit(&s.statement(2, Clear, &[]), true).unwrap();
        assert!(is_pending(&s));
        change_members(&mut s, change);
        assert_eq!(s.row().summary.admins, 0, "its own deletion protects no admin");
    }
}

#[test]
fn removing_everybody_first_neither_skips_the_day_nor_prevents_a_cancellation() {
    let mut s = group(1);
    for n in [2, 3] {
        change_members(&mut s, ChatChange::Remove { account: account(n) });
    }
    let mut later = s.clone();
    let at_once = Deletion { pending: false, ..s.statement(1, Chat, &[]) };
    assert_eq!(s.submit(&at_once, true).unwrap_err(), "pending");
    let id = begin(&mut s, Chat, &[]);
    let write = s.write_command(1, "during the day");
    assert_eq!(s.apply(write), Reply::Forbidden(ChatRefusal::BeingDeleted));
    assert_eq!(cancel(&mut s, 3, id), Err("role_missing".into()));
    assert_eq!(cancel_with(&mut s, (2, 3), id), Err("signature".into()));
    assert_eq!(cancel(&mut s, 2, id), Ok(()));
    assert_eq!(s.texts(1), ["profile", "1"]);

    pass(&mut later, PENDING_MS + 1);
    assert!(!later.statement(1, Chat, &[]).pending, "the creator has been alone for a day");
    change_members(
        &mut later,
        ChatChange::Add { account: account(3), role: Role::Member, from_epoch: 0, history: true },
    );
    let id = begin(&mut later, Chat, &[]);
    assert_eq!(cancel(&mut later, 2, id), Err("role_missing".into()));
}

#[test]
fn a_cancellation_brings_back_nothing_that_was_deleted_or_expired_meanwhile() {
    let mut s = group(4);
    s.set_timer(Some(60));
    s.expires_ms = Some(s.now + 120_000);
    s.next_epoch();
    s.write(3, "expires");
    s.expires_ms = None;
    let (other, clear) = (begin(&mut s, Anyone, &[3]), begin(&mut s, Clear, &[]));
    // The epoch gets a new key, which must open the hidden messages, too.
    s.submit(&s.statement(2, Anyone, &[1]), true).unwrap();
    pass(&mut s, 60_000);
    assert!(!s.exposed().contains("1"));
    cancel(&mut s, 2, clear).unwrap();
    assert_eq!(s.texts(3), ["profile", "2", "4"]);
    pass(&mut s, PENDING_MS);
    assert_eq!((s.level(&other), s.texts(3).len()), (Purged, 3));
}

#[test]
fn a_clear_spares_what_is_written_during_its_day() {
    let mut s = group(2);
    s.write(1, "old");
    let id = begin(&mut s, Clear, &[]);
    let edit = s.edit(&s.statement(1, Former, &[3]), (3, 0), "moved to a later epoch");
    assert_eq!(edit.unwrap_err(), "NotFound");
    let [_, spam] = ["new", "spam"].map(|text| s.write(3, text));
    s.submit(&s.statement(2, Anyone, &[spam]), true).unwrap();
    assert_eq!(deleted_count(&s.shard.kv, &s.row()), Ok(4));
    pass(&mut s, PENDING_MS);
    assert_eq!((s.level(&id), s.row().deleted), (Purged, 4));
    assert_eq!(s.texts(3), ["profile", "new"]);
    assert!(s.exposed().iter().eq(["new", "profile"]));
}

#[test]
fn a_restore_repeats_a_cancellation_and_gives_a_pending_deletion_a_new_day() {
    for (what, messages) in [(Anyone, &[1, 3][..]), (Clear, &[]), (Chat, &[])] {
        let before = group(2);
        let mut lost = before.clone();
        lost.write(3, "in no backup");
        let id = begin(&mut lost, what, messages);
        let during = lost.clone();
        cancel(&mut lost, 2, id).unwrap();
        let statements = announced(&lost.shard.kv, &mut Vec::new()).unwrap();
        for backup in [&before, &during] {
            let restored = |count: usize| {
                let mut s = backup.clone();
                s.now += 2 * PENDING_MS;
                finish_restore(&mut s, &statements[..count]);
                pass(&mut s, PENDING_MS - 2);
                s
            };
            let mut s = restored(2);
            pass(&mut s, PENDING_MS);
            assert_eq!(s.texts(3)[..3], ["profile", "1", "2"], "{what:?}");

            // The cancellation has not reached the custodians.
            let mut s = restored(1);
            let mut uncancelled = s.clone();
            assert!(is_pending(&s) && !s.texts(3).contains(&"1".to_owned()));
            cancel(&mut s, 2, id).unwrap();
            assert_eq!(s.texts(3)[..3], ["profile", "1", "2"], "{what:?}");

            if what != Chat {
                uncancelled.write(3, "may get a named id");
            }
            pass(&mut uncancelled, 2);
            let texts = uncancelled.texts(3);
            assert!(!is_pending(&uncancelled) && !texts.contains(&"1".to_owned()));
            assert_eq!(texts.contains(&"may get a named id".to_owned()), what != Chat);
        }
    }
}

#[test]
fn the_last_member_cannot_leave_for_a_day_after_a_removal() {
    for has_closed_member in [false, true] {
        let mut s = group(1);
        change_members(&mut s, ChatChange::Remove { account: account(2) });
        if has_closed_member {
            s.apply(Command::CloseAccount(account(3)));
        }
        change_members(&mut s, ChatChange::Remove { account: account(3) });
        for (ms, has_left) in [(PENDING_MS - 1, false), (1, true)] {
            s.now += ms;
            change_members(&mut s, ChatChange::Leave);
            assert_eq!(
                read::member(&s.shard.kv, &s.chat, &account(1)).unwrap().is_none(),
                has_left
            );
        }
    }
}

#[test]
fn a_chat_with_subscribers_does_not_end_at_once_although_it_has_one_member() {
    for (private_for_ms, is_kept) in
        [(None, true), (Some(PENDING_MS - 1), true), (Some(PENDING_MS), false)]
    {
        let mut s = Scene::new(ChatKind::Channel);
        change_members(&mut s, ChatChange::SetPublic { public: true });
        change_members(&mut s, ChatChange::AllowSubscribers);
        if let Some(ms) = private_for_ms {
            change_members(&mut s, ChatChange::SetPublic { public: false });
            s.now += ms;
            s.apply(Command::Sweep);
        }
        assert_eq!(s.planned(s.statement(1, Chat, &[])).pending, is_kept);
        change_members(&mut s, ChatChange::Leave);
        assert_eq!(read::member(&s.shard.kv, &s.chat, &account(1)).unwrap().is_some(), is_kept);
    }
}

#[test]
fn a_deletion_is_pending_only_if_it_must_be_and_hides_something_and_has_room() {
    let last = PENDING_MAX as u64 + 1;
    let mut s = group(last);
    let needless = Deletion { pending: true, ..s.statement(1, Anyone, &[1]) };
    assert_eq!(s.submit(&needless, true).unwrap_err(), "pending");
    let first = begin(&mut s, Anyone, &[1]);
    assert_eq!(try_begin(&mut s, Anyone, &[1]).unwrap_err(), "already_pending");
    (2..last).for_each(|id| _ = begin(&mut s, Anyone, &[1, id]));
    assert_eq!(try_begin(&mut s, Anyone, &[last]).unwrap_err(), "too_many_pending");
    cancel(&mut s, 2, first).unwrap();
    begin(&mut s, Anyone, &[last]);
    begin(&mut s, Clear, &[]);
}

#[test]
fn another_admins_clears_do_not_keep_a_chat_from_being_deleted() {
    let mut s = group(1);
    for _ in 0..WHOLE_CHAT_MAX {
        s.submit(&s.statement(2, Clear, &[]), true).unwrap();
    }
    assert_eq!(try_begin(&mut s, Clear, &[]).unwrap_err(), "too_many_pending");
    begin(&mut s, Chat, &[]);
    assert_eq!(try_begin(&mut s, Chat, &[]).unwrap_err(), "too_many_pending");
    s.end_pending();
    assert!(read::chat(&s.shard.kv, &s.chat).unwrap().is_none());
}

#[test]
fn closing_the_last_account_ends_a_chat_only_a_day_after_a_removal() {
    let mut s = group(1);
    for n in [2, 3] {
        change_members(&mut s, ChatChange::Remove { account: account(n) });
    }
    s.apply(Command::CloseAccount(account(1)));
    for (ms, exists) in [(PENDING_MS - 1, true), (1, false)] {
        pass(&mut s, ms);
        assert_eq!(read::chat(&s.shard.kv, &s.chat).unwrap().is_some(), exists);
    }
}

#[test]
fn custodians_are_told_exactly_the_keys_that_a_deletion_destroys() {
    let named = |s: &Scene, id: &DeletionId| {
        let row = deletion(&s.shard.kv, &s.chat, id).unwrap().unwrap();
        BTreeSet::from_iter(with_keys(&s.shard.kv, &row.statement).unwrap().keys)
    };
    for (by, what, messages) in
        [(3, Own, &[1][..]), (1, Anyone, &[1, 2]), (1, Clear, &[]), (1, Chat, &[])]
    {
        let mut s = group(1);
        s.next_epoch();
        s.write(3, "2");
        let id = match by {
            1 => begin(&mut s, what, messages),
            _ => s.submit(&s.statement(by, what, messages), false).unwrap(),
        };
        let at_first = named(&s, &id);
        assert_eq!(
            at_first.len(),
            if what == Own { 1 } else { 2 + usize::from(what == Chat) },
            "{what:?}"
        );
        if by == 1 {
            let mut cancelled = s.clone();
            cancel(&mut cancelled, 2, id).unwrap();
            assert!(named(&cancelled, &id).is_empty());
        }
        pass(&mut s, PENDING_MS);
        let destroyed = BTreeSet::from_iter(s.old_keys(&id).iter().map(|key| key.key_id));
        // A custodian that gets the statement late is not told of the successor.
        assert_eq!([&at_first, &named(&s, &id)], [&destroyed; 2], "{what:?}");
        let handed = recent_deletions(&s.shard.kv, &mut Vec::new()).unwrap();
        assert_eq!(handed.len(), 1, "also without backups");
    }
}
