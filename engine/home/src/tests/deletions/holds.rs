//! Legal holds: what the home preserves, and for how long.

use super::scene::{Scene, data_key};
use crate::command::{Command, DeletionStep, Reply};
use crate::deletion::Opener;
use crate::deletion::holds::{Hold, Holders, changes};
use crate::deletion::list::Ciphertext;
use crate::read;
use crate::rows::table;
use crate::tests::fixtures::{DEPLOYMENT, SESSION_EXPIRES_MS, id, policy, set, write};
use crate::tests::objects::upload;
use quorate_authz::deletion::DeletionScope;
use quorate_authz::membership::ChatKind;
use quorate_core::types::{ChatId, CustodianId, KeyId};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{Holds, KeyRef};
use std::collections::{BTreeMap, BTreeSet};

const DAY_MS: u64 = 24 * 3_600_000;

fn custodians() -> Vec<CustodianId> {
    Vec::from_iter(policy().custodians())
}

/// Lets all custodians but this one hold the chat.
pub(super) fn hold(s: &mut Scene, except: usize) {
    let holders = &policy().custodians() - &[custodians().remove(except)].into();
    assert_eq!(s.step(DeletionStep::Hold(s.chat, holders)), Reply::Done);
}

fn end_hold(s: &mut Scene) {
    assert_eq!(s.step(DeletionStep::Hold(s.chat, Holders::new())), Reply::Done);
}

fn sweep_after(s: &mut Scene, ms: u64) {
    s.now += ms;
    s.apply(Command::Sweep);
    s.finish();
}

/// Decrypts the preserved records, each with a key that was still in use in its era.
pub(super) fn preserved(s: &Scene) -> BTreeSet<String> {
    let (kv, mut texts, mut at) = (&s.shard.kv, BTreeSet::new(), (0, 0));
    let Some(hold) = Hold::in_force(kv, &s.chat).unwrap() else { return texts };
    while let Some((id, found)) = hold.record_from(kv, at).unwrap() {
        let (era, row) = (found.era, found.row);
        at = (id, row.revision + 1);
        let key_id = hold.key_for(kv, era, row.epoch, row.key_id).unwrap();
        let key = KeyRef { chat: s.chat, key_id };
        match table::PRESERVED_KEY.get(kv, (s.chat, hold.row.first_ms, key_id)).unwrap() {
            Some(retired) => {
                let has_ended = read::current_key(kv, &s.chat, row.epoch).unwrap().is_none();
                assert!(retired.era >= era || has_ended, "other holders may have destroyed it");
            }
            None => assert!(read::epoch_of(kv, &key).unwrap().is_some(), "its split is gone"),
        }
        let mut opener = Opener::new(DEPLOYMENT, key, &data_key(key_id));
        let key = opener.record_key(kv, Ciphertext::record(id, &row)).unwrap().unwrap();
        let text = key.open(&row.binding(DEPLOYMENT, s.chat, id), &row.sealed).unwrap();
        texts.insert(String::from_utf8(text.to_vec()).unwrap());
    }
    texts
}

/// Tries every sequence of `depth` further events. `removed` has what the hold must preserve.
fn explore(s: &Scene, removed: &BTreeSet<String>, depth: u8) {
    let mut settled = s.clone();
    settled.finish();
    assert_eq!(&preserved(&settled), removed);
    assert!(
        !Hold::in_force(&settled.shard.kv, &s.chat)
            .unwrap()
            .unwrap()
            .has_backlog(&settled.shard.kv)
            .unwrap()
    );
    if depth == 0 || read::chat(&s.shard.kv, &s.chat).unwrap().is_none() {
        return;
    }
    let live = read::records(&s.shard.kv, &s.chat, 1..u64::MAX, 99).unwrap();
    for event in 0..8 {
        let (mut s, mut removed) = (s.clone(), removed.clone());
        let (before, text) = (s.texts(1), format!("text {depth}"));
        let mut after = None;
        match (event, live.first(), live.last()) {
            (0, ..) => drop(s.write(1, &text)),
            (1, Some((id, _)), _) | (2, _, Some((id, _))) => {
                s.delete(1, DeletionScope::Own, &[*id]);
            }
            (3, Some((id, row)), _) => {
                let former = s.statement(1, DeletionScope::Former, &[*id]);
                s.edit(&former, (*id, row.revision), &text).unwrap();
            }
            (4, ..) => s.finish(),
            (5, ..) => hold(&mut s, usize::from(depth % 3)),
            (6, Some(_), _) => drop(s.delete(1, DeletionScope::Clear, &[])),
            (7, ..) => {
                s.delete(1, DeletionScope::Chat, &[]);
                after = Some(Vec::new());
            }
            _ => continue,
        }
        let after = after.unwrap_or_else(|| s.texts(1));
        removed.extend(before.into_iter().filter(|text| !after.contains(text)));
        explore(&s, &removed, depth - 1);
    }
}

/// Returns a held chat whose key is a replacement, so that two messages are only on its list.
fn held_chat() -> Scene {
    let mut s = Scene::new(ChatKind::Own);
    let ids = ["gone before", "a", "b"].map(|text| s.write(1, text));
    s.delete(1, DeletionScope::Own, &ids[..1]);
    s.finish();
    hold(&mut s, 0);
    s
}

#[test]
#[ignore = "slow"]
fn whatever_is_removed_during_a_hold_opens_with_a_key_of_its_holders() {
    explore(&held_chat(), &BTreeSet::new(), 4);
}

/// Clears a chat whose key reached neither `is`, one of just enough holders, nor `nl`.
fn cleared_while_a_holder_is_down() -> (Scene, KeyId) {
    let mut s = Scene::with_profile_only(ChatKind::Own);
    s.step(DeletionStep::Hold(s.chat, set(&["br", "ch", "is"])));
    s.up = set(&["br", "ch", "de", "sg"]);
    let key_id = s.next_epoch().key_id;
    s.write(1, "evidence");
    s.delete(1, DeletionScope::Clear, &[]);
    s.finish();
    (s, key_id)
}

fn undelivered(s: &Scene) -> (u64, u64) {
    let meta = read::meta(&s.shard.kv).unwrap();
    (meta.outbox, meta.lost)
}

#[test]
fn a_holder_gets_its_share_of_a_retired_key_before_it_is_asked_to_erase_it() {
    let (mut s, key_id) = cleared_while_a_holder_is_down();
    let is_asked = |s: &Scene, name: &str| {
        table::ERASE_ANSWER.contains(&s.shard.kv, (key_id, &id(name))).unwrap()
    };
    s.up.insert(id("is"));
    s.finish();
    assert_eq!((undelivered(&s), is_asked(&s, "is"), is_asked(&s, "sg")), ((1, 0), false, false));
    let mut late = s.clone();
    sweep_after(&mut late, DAY_MS);
    assert_eq!((is_asked(&late, "is"), is_asked(&late, "sg")), (false, true));

    s.deliver(key_id);
    s.finish();
    assert_eq!((undelivered(&s), is_asked(&s, "is"), is_asked(&s, "sg")), ((0, 0), true, true));
}

#[test]
fn an_undelivered_share_of_a_preserved_key_awaits_a_repair_and_goes_with_the_hold() {
    for (wait_ms, expected) in [(0, (1, 0)), (SESSION_EXPIRES_MS, (0, 1))] {
        let (mut s, _) = cleared_while_a_holder_is_down();
        sweep_after(&mut s, wait_ms);
        assert_eq!(undelivered(&s), expected);
        end_hold(&mut s);
        sweep_after(&mut s, DAY_MS);
        assert_eq!(undelivered(&s), (0, 0));
    }
}

#[test]
fn an_order_reads_what_a_pending_deletion_hides_during_a_hold() {
    for (what, hidden) in [(DeletionScope::Clear, [false, true]), (DeletionScope::Chat, [true; 2])]
    {
        let mut s = Scene::dialogue();
        s.write(1, "evidence");
        let key = s.open_key();
        let blob = upload(&mut s.shard, s.now, key, 1);
        hold(&mut s, 0);
        s.submit(&s.statement(1, what, &[]), true).unwrap();
        let kv = &s.shard.kv;
        let hold = Hold::in_force(kv, &s.chat).unwrap().unwrap();
        let found = hold.live_records(kv, 0).unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|(.., era)| era.is_some())), hidden);
        assert_eq!(read::objects_by(kv, &s.chat, None, 9, read::object).unwrap().rows.len(), 1);
        let era = hold.era_of_hidden(kv, blob).unwrap().unwrap();
        assert_eq!(hold.key_for(kv, era, 0, key.key_id).unwrap(), key.key_id);
    }
}

#[test]
fn rows_of_a_cleared_chat_are_a_backlog_until_they_are_preserved() {
    let mut s = held_chat();
    s.delete(1, DeletionScope::Clear, &[]);
    let hold = Hold::in_force(&s.shard.kv, &s.chat).unwrap().unwrap();
    assert!(hold.has_backlog(&s.shard.kv).unwrap());
}

#[test]
fn a_statement_cannot_make_one_command_copy_any_number_of_bytes() {
    let mut s = held_chat();
    let large = |n: u8| {
        let id = s.row().next;
        let mut record = s.seal(1, (id, 0), &format!("large {n}"));
        record.sealed.resize(1 << 20, 0);
        let command = write(s.open_key(), id, vec![record]);
        assert!(matches!(s.apply(command), Reply::Written(_)));
        id
    };
    let ids = Vec::from_iter((0..9).map(large));
    for what in [DeletionScope::Own, DeletionScope::Me] {
        let (mut s, all) = (s.clone(), s.statement(1, what, &ids));
        assert_eq!(s.submit(&all, true), Err(StatementCode::TooLarge.to_string()));
        s.delete(1, what, &ids[..8]);
    }
}

#[test]
fn many_deletions_preserve_one_list_and_nothing_outlasts_the_hold_by_over_a_day() {
    let mut s = held_chat();
    let lists = |s: &Scene| table::KEY_LIST.all().keys(&s.shard.kv, 99).unwrap().len();
    for n in 0..5 {
        let id = s.write(1, &format!("text {n}"));
        s.delete(1, DeletionScope::Own, &[id]);
        s.finish();
    }
    assert_eq!((preserved(&s).len(), lists(&s)), (5, 2));

    // A hold that returns within the day has lost only what was removed in between.
    end_hold(&mut s);
    assert!(preserved(&s).is_empty());
    s.delete(1, DeletionScope::Own, &[2]);
    sweep_after(&mut s, DAY_MS - 1);
    hold(&mut s, 0);
    let since_ms = Hold::in_force(&s.shard.kv, &s.chat).unwrap().unwrap().since_ms(&s.shard.kv);
    assert_eq!(since_ms.unwrap(), s.now);
    sweep_after(&mut s, DAY_MS);
    assert_eq!(preserved(&s).len(), 5);

    // The next hold begins while the rows of this one are still garbage.
    end_hold(&mut s);
    s.now += DAY_MS;
    s.apply(Command::Sweep);
    hold(&mut s, 0);
    s.delete(1, DeletionScope::Own, &[3]);
    s.finish();
    assert_eq!(Vec::from_iter(preserved(&s)), ["b"]);
    end_hold(&mut s);
    sweep_after(&mut s, DAY_MS);
    let numbers = table::HOLD.id.number..=table::HOLDERS.id.number;
    assert!(!s.shard.kv.0.keys().any(|key| numbers.contains(&key[0])));
    assert_eq!(lists(&s), 0);
}

#[test]
fn a_custodian_holds_what_it_lists_and_silence_does_not_end_that() {
    let mut s = Scene::new(ChatKind::Own);
    let (all, chat) = (custodians(), s.chat);
    let lists = Some(Holds { chats: vec![chat], is_partial: false });
    let partial = Some(Holds { chats: Vec::new(), is_partial: true });
    let answers = [None, partial, Some(Holds::default()), lists];
    for is_held in [false, true] {
        let before = if is_held { policy().custodians() } else { Holders::new() };
        s.step(DeletionStep::Hold(chat, before.clone()));
        for choice in 0..answers.len().pow(all.len() as u32) {
            let answer = |n: usize| choice / answers.len().pow(n as u32) % answers.len();
            let each = all.iter().cloned().enumerate();
            let reports = each.clone().map(|(n, id)| (id, answers[answer(n)].clone()));
            let holding = each.filter(|(n, _)| answer(*n) == 3 || is_held && answer(*n) < 2);
            let holding = Holders::from_iter(holding.map(|(_, id)| id));
            let reports = BTreeMap::from_iter(reports);
            let found = changes(&s.shard.kv, &reports, |_| true).unwrap();
            assert_eq!(found, Vec::from_iter((holding != before).then_some((chat, holding))));
            assert!(changes(&s.shard.kv, &reports, |_| false).unwrap().is_empty());
        }
    }
}

/// Applies the reports of these custodians that they hold `chat`. The others are silent.
pub(super) fn report(s: &mut Scene, chat: ChatId, names: &[&str]) -> bool {
    let mut reports = BTreeMap::from_iter(custodians().into_iter().map(|id| (id, None)));
    let holds = Holds { chats: vec![chat], is_partial: false };
    reports.extend(names.iter().map(|name| (id(name), Some(holds.clone()))));
    for (chat, holders) in changes(&s.shard.kv, &reports, |_| true).unwrap() {
        s.step(DeletionStep::Hold(chat, holders));
    }
    assert!(changes(&s.shard.kv, &reports, |_| true).unwrap().is_empty());
    Hold::in_force(&s.shard.kv, &chat).unwrap().is_some()
}

#[test]
fn holds_add_up_although_their_custodians_never_answer_at_the_same_time() {
    let mut s = Scene::new(ChatKind::Own);
    let chat = s.chat;
    assert_eq!(["br", "ch", "is"].map(|name| report(&mut s, chat, &[name])), [false, false, true]);
    report(&mut s, ChatId([9; 32]), &["br"]);
    assert_eq!(table::HOLDERS.all().keys(&s.shard.kv, 9).unwrap(), [chat]);
}
