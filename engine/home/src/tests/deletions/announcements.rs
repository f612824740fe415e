//! Which deletions, edits and departures need an announcement.

use super::scene::{Scene, outcome, signed};
use super::statements::{change_as, change_members, rows_of};
use crate::apply::preview::edit_refusal;
use crate::command::{Command, DeletionStep, NewMark, RecordDeletion};
use crate::deletion::pending::must_announce_leaving;
use crate::rows::table;
use crate::statements::changes_of;
use crate::tests::fixtures::*;
use quorate_authz::deletion::DeletionScope::{self, Chat, Clear, Former, Me, Own};
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::identity::{ANNOUNCEMENT_WAIT_MS, device_id};
use quorate_authz::membership::{ChatChange, ChatKind};
use quorate_authz::standing::Role;

fn unannounced(s: &Scene, what: DeletionScope, ids: &[u64]) -> RecordDeletion {
    RecordDeletion { is_announced: false, ..signed(&s.statement(1, what, ids), 1, true) }
}

/// Returns whether account 1 has deleted this without an announcement.
fn deletes(s: &mut Scene, what: DeletionScope, ids: &[u64]) -> bool {
    let command = unannounced(s, what, ids);
    let done = outcome(&command, s.step(DeletionStep::Record(command.clone())));
    done.inspect_err(|code| assert_eq!(code, "unannounced")).is_ok()
}

fn add(n: u8, role: Role) -> ChatChange {
    ChatChange::Add { account: account(n), role, from_epoch: 0, history: true }
}

#[test]
fn an_only_admin_deletes_or_edits_a_hundred_old_messages_a_day() {
    let mut s = Scene::new(ChatKind::Own);
    (1..=102).for_each(|id: u64| _ = s.write(1, &id.to_string()));
    assert!(deletes(&mut s.clone(), Clear, &[]), "the chat is new");
    s.now += PENDING_MS + 1;
    let recent = s.write(1, "recent");
    let edits = |s: &Scene| {
        let former = unannounced(s, Former, &[101]);
        edit_refusal(&s.shard.kv, s.now, (s.chat, 101, 0), &former).unwrap().is_none()
    };
    assert!(deletes(&mut s, Own, &Vec::from_iter(1..=99)) && edits(&s));
    assert!(deletes(&mut s, Me, &[100]) && !edits(&s));
    for (what, ids) in [(Own, &[101][..]), (Me, &[101]), (Clear, &[]), (Chat, &[])] {
        assert!(!deletes(&mut s, what, ids), "{what:?}");
        s.clone().delete(1, what, ids);
    }
    assert!(deletes(&mut s, Own, &[recent]));
    s.now += PENDING_MS + 1;
    assert!(deletes(&mut s, Own, &[101]));
}

#[test]
fn hiding_old_messages_from_oneself_counts_in_a_guarded_group() {
    let mut s = Scene::new(ChatKind::Group);
    (1..=101).for_each(|id: u64| _ = s.write(1, &id.to_string()));
    s.now += PENDING_MS + 1;
    assert!(deletes(&mut s, Me, &Vec::from_iter(1..=100)));
    assert!(!deletes(&mut s, Me, &[101]));
}

#[test]
fn each_member_hides_a_hundred_old_messages_a_day() {
    let mut group = Scene::new(ChatKind::Group);
    change_members(&mut group, add(2, Role::Member));
    for mut s in [group, Scene::dialogue()] {
        (1..=101).for_each(|id: u64| _ = s.write(1, &id.to_string()));
        s.now += PENDING_MS + 1;
        for by in [2, 1] {
            let refusals = [1..=100, 101..=101].map(|ids| {
                let d = s.statement(by, Me, &Vec::from_iter(ids));
                let command = RecordDeletion { is_announced: false, ..signed(&d, by, true) };
                outcome(&command, s.step(DeletionStep::Record(command.clone()))).err()
            });
            assert_eq!(refusals, [None, Some("unannounced".to_owned())]);
        }
        s.delete(2, Me, &[101]);
    }
}

#[test]
fn leaving_a_long_dialogue_is_announced_unless_it_declines_a_request() {
    let mut s = Scene::dialogue();
    let waits = |s: &Scene| {
        [1, 2].map(|n| must_announce_leaving(&s.shard.kv, (&s.chat, &account(n)), s.now).unwrap())
    };
    (1..=100).for_each(|id: u64| _ = s.write(1, &id.to_string()));
    s.now += PENDING_MS + 1;
    s.write(1, "recent");
    assert_eq!(waits(&s), [false, false]);
    s.now += PENDING_MS + 1;
    assert_eq!(waits(&s), [true, false]);
    s.apply(Command::SetMarks(vec![NewMark { chat: s.chat, account: account(2), id: 0 }]));
    assert_eq!(waits(&s), [true, true]);
}

#[test]
fn a_second_admin_counts_only_after_the_wait_and_while_its_account_is_open() {
    let mut s = Scene::new(ChatKind::Group);
    s.now += PENDING_MS;
    change_members(&mut s, add(2, Role::Admin));
    s.now += ANNOUNCEMENT_WAIT_MS - 1;
    assert!(!deletes(&mut s, Chat, &[]));
    s.now += 1;
    assert!(deletes(&mut s.clone(), Chat, &[]));
    s.apply(Command::CloseAccount(account(2)));
    assert!(!deletes(&mut s, Chat, &[]));
}

#[test]
fn leaving_a_dialogue_last_is_announced_unless_it_declines_a_request() {
    for (has_accepted, is_last) in [(true, true), (true, false), (false, true)] {
        let mut s = Scene::dialogue();
        if has_accepted {
            s.apply(Command::SetMarks(vec![NewMark { chat: s.chat, account: account(2), id: 0 }]));
        }
        if is_last {
            change_as(&mut s, 1, ChatChange::Leave);
        }
        let waits =
            |at_ms| must_announce_leaving(&s.shard.kv, (&s.chat, &account(2)), at_ms).unwrap();
        assert_eq!([s.now, s.now + PENDING_MS].map(waits), [false, has_accepted && is_last]);
    }
}

#[test]
fn a_devices_changes_include_its_pending_deletions_and_end_with_their_chat() {
    let mut s = Scene::new(ChatKind::Group);
    change_members(&mut s, add(2, Role::Member));
    assert!(deletes(&mut s, Chat, &[]));
    let signer = (account(1), device_id(&public(1)));
    let page = changes_of(&s.shard.kv, signer, &mut Vec::new()).unwrap();
    assert_eq!([page.statements.len(), page.pending_deletions.len()], [1, 1]);
    s.end_pending();
    s.finish();
    assert_eq!(rows_of(&s, table::SIGNED.id), 0);
}
