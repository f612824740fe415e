//! Annotations are never unread or the latest, and go with their target.

use super::holds::{hold, preserved};
use super::scene::Scene;
use super::statements::{group, rows_of};

use crate::annotations::records_without;
use crate::command::{Command, ConflictReason, DeletionStep, NewMark, Reply};
use crate::deletion::read::has_garbage;
use crate::inbox::ChatPart;
use crate::read;
use crate::rows::{ChatEvent, table};
use crate::tests::fixtures::{account, write};
use quorate_authz::deletion::DeletionScope::{Anyone, Clear, Me, Rekey};
use quorate_authz::membership::ChatKind;
use quorate_core::crypto::message::RecordKind;
use quorate_core::types::MessageId;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

/// Lets account 1 write `count` annotations, whose texts are "note ID".
fn annotate(s: &mut Scene, target: Option<MessageId>, count: u64) -> Reply {
    let (key, first, kind) = (s.open_key(), s.row().next, RecordKind::Annotation { target });
    let records =
        (first..first + count).map(|id| s.seal_as(kind, 1, (id, 0), &format!("note {id}")));
    let records = records.collect();
    s.apply(write(key, first, records))
}

fn is_shown(s: &Scene, reader: u8, target: MessageId) -> bool {
    let kind = RecordKind::Annotation { target: Some(target) };
    s.view(reader).shows_target(kind).unwrap()
}

fn drop_garbage(s: &mut Scene) -> usize {
    let mut steps = 0;
    while has_garbage(&s.shard.kv).unwrap() {
        s.step(DeletionStep::DropGarbage);
        steps += 1;
    }
    steps
}

#[test]
fn pages_events_and_the_inbox_pass_over_annotations() {
    for seed in 0..8 {
        let (mut s, mut rng) = (Scene::dialogue(), ChaCha20Rng::seed_from_u64(seed));
        let (mut messages, mut mark) = (Vec::<MessageId>::new(), 0);
        for step in 0..40 {
            s.now += 1;
            match rng.next_u32() % 4 {
                0 => messages.push(s.write(1, &format!("text {step}"))),
                1 => {
                    mark = mark.max(rng.next_u64() % s.row().next);
                    let new = NewMark { chat: s.chat, account: account(2), id: mark };
                    s.apply(Command::SetMarks(vec![new]));
                }
                count => {
                    let reply = annotate(&mut s, messages.last().copied(), count.into());
                    assert!(matches!(reply, Reply::Written(_)), "{reply:?}");
                }
            }
            let (kv, chat, next) = (&s.shard.kv, &s.chat, s.row().next);
            let part = ChatPart::read(kv, chat).unwrap().unwrap();
            let row = |n| part.read_row(kv, &account(n)).unwrap().1.unwrap();
            let [first, last] = [messages.first(), messages.last()].map(|id| *id.unwrap_or(&0));
            let unread = messages.iter().filter(|id| **id > mark).count() as u64;
            assert_eq!((row(2).first, row(2).last, row(2).unread()), (first, last, unread));
            assert_eq!(row(1).mark, Some(last), "only a message moves its author's mark");
            let from = 1 + rng.next_u64() % next;
            let forwards = records_without(kv, chat, from..next, 3).unwrap();
            let expected = messages.iter().filter(|id| **id >= from).take(3);
            assert!(forwards.iter().map(|(id, _)| id).eq(expected));
            let (backwards, _) = s.view(1).last_headers(1..from, 3).unwrap();
            let expected = messages.iter().rev().filter(|id| **id < from).take(3);
            assert!(backwards.iter().map(|(id, _)| id).eq(expected));
            let is_sent = |id: &u64| {
                ChatEvent::Written(*id).seen_by(kv, chat, &account(2)).unwrap().is_some()
            };
            assert_eq!(Vec::from_iter((1..next).filter(is_sent)), messages);
        }
    }
}

#[test]
fn dropped_annotations_end_no_walk_and_spoil_no_deletion() {
    let mut s = group();
    let mut targets = Vec::new();
    for n in 0..70 {
        targets.push(s.write(1, &format!("text {n}")));
        annotate(&mut s, targets.last().copied(), 1);
    }
    s.delete(1, Anyone, &targets);
    drop_garbage(&mut s);
    let (newest, _) = s.view(1).last_headers(1..s.row().next, 1).unwrap();
    assert_eq!(newest.first().map(|(id, _)| *id), Some(3));
    s.delete(1, Anyone, &[3, targets[0] + 1]);
    assert!(read::header(&s.shard.kv, &s.chat, 3).unwrap().is_none());
}

#[test]
fn only_a_shown_message_can_be_a_target() {
    let mut s = group();
    annotate(&mut s, None, 1);
    s.delete(1, Anyone, &[3]);
    for target in [0, 3, 4, 5] {
        let reply = annotate(&mut s, Some(target), 1);
        assert!(
            matches!(reply, Reply::Conflict(c) if c.why == ConflictReason::NoTarget),
            "{target}"
        );
    }
}

#[test]
fn annotations_are_destroyed_with_their_message_in_another_epoch() {
    let mut s = group();
    annotate(&mut s, Some(1), 3);
    annotate(&mut s, Some(2), 1);
    s.delete(1, Anyone, &[1]);
    assert!(!is_shown(&s, 1, 1) && is_shown(&s, 1, 2));
    s.finish();
    assert_eq!(s.texts(1), ["profile", "b", "c", "note 7"]);
    assert_eq!(Vec::from_iter(s.exposed()), ["b", "c", "note 7", "profile"]);
}

#[test]
fn annotations_beyond_the_limit_are_dropped_in_steps_and_wait_for_a_rekey() {
    let mut s = group();
    (0..33).for_each(|_| _ = annotate(&mut s, Some(1), 100));
    s.delete(1, Anyone, &[1]);
    assert!(!is_shown(&s, 1, 1));
    assert!(drop_garbage(&mut s) > 1);
    assert_eq!((rows_of(&s, table::ANNOTATION.id), s.row().deleted), (0, 3_301));
    s.finish();
    if super::unfinished::is_offered(&s, 2) {
        s.delete(2, Rekey, &[]);
        s.finish();
    }
    assert_eq!(Vec::from_iter(s.exposed()), ["b", "c", "profile"]);
}

#[test]
fn at_level_3_annotations_are_dropped_without_a_new_key() {
    let mut s = Scene::at_level_3(ChatKind::Group);
    s.write(1, "a");
    let key = s.next_epoch();
    annotate(&mut s, Some(1), 1);
    s.delete(1, Anyone, &[1]);
    s.finish();
    assert_eq!(s.texts(1), ["profile"]);
    assert_eq!(read::current_key(&s.shard.kv, &s.chat, 1).unwrap(), Some(key.key_id));
}

#[test]
fn annotations_follow_a_target_that_is_hidden_for_one_account_or_cleared() {
    let mut s = group();
    annotate(&mut s, Some(3), 1);
    s.delete(2, Me, &[3]);
    assert!(is_shown(&s, 1, 3) && !is_shown(&s, 2, 3));
    s.submit(&s.statement(1, Clear, &[]), true).unwrap();
    assert!(!is_shown(&s, 1, 3));
    assert_eq!(rows_of(&s, table::ANNOTATION.id), 1, "a cancellation would show it again");
    s.end_pending();
    drop_garbage(&mut s);
    assert_eq!([table::ANNOTATION.id, table::RECORD.id].map(|id| rows_of(&s, id)), [0, 1]);
}

#[test]
fn a_hold_preserves_the_annotations_of_a_deleted_message() {
    let mut s = group();
    annotate(&mut s, Some(3), 1);
    hold(&mut s, 0);
    s.delete(1, Anyone, &[3]);
    drop_garbage(&mut s);
    s.finish();
    assert_eq!(Vec::from_iter(preserved(&s)), ["c", "note 4"]);
}
