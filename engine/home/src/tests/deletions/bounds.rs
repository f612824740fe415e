//! How much of the store one command or page loads, whatever a chat contains.

use super::scene::{Scene, signed};
use crate::apply::{self, preview};
use crate::command::{Command, DeletionStep, EpochIntent, Reply, TimerStep};
use crate::deletion::admin_list::{UnsealedKeys, admin_key_id};
use crate::deletion::read::{deletion, has_garbage, retired};
use crate::deletion::status::KeyReport;
use crate::deletion::timers::any_due;
use crate::limits::{COMMAND_BYTES_MAX, PAGE_BYTES_MAX, SMALL_RECORD_BYTES_MAX};
use crate::read;
use crate::rows::{self, KvResult, RecordHeader, table};
use crate::tests::fixtures::{account, fake_intent, record, write};
use crate::view::View;
use proptest::prelude::*;
use quorate_authz::deletion::{Deletion, DeletionScope};
use quorate_authz::membership::ChatKind;
use quorate_core::types::KeyEpoch;
use quorate_core::types::kv::{Kv, KvRead, MemKv, Row};
use quorate_core::types::machine::Position;
use quorate_core::types::table::TableId;
use quorate_protocol::api::KeyStage;
use std::cell::Cell;

const MIB: usize = 1 << 20;

/// Counts the bytes of the values that are read.
struct MeteredKv<'a>(&'a mut MemKv, Cell<usize>);

impl KvRead for MeteredKv<'_> {
    fn get(&self, key: &[u8]) -> KvResult<Option<Vec<u8>>> {
        let value = self.0.get(key)?;
        self.1.update(|bytes| bytes + value.as_ref().map_or(0, Vec::len));
        Ok(value)
    }
    fn scan(&self, from: &[u8], to: &[u8], limit: usize, reverse: bool) -> KvResult<Vec<Row>> {
        let rows = self.0.scan(from, to, limit, reverse)?;
        self.1.update(|bytes| bytes + rows.iter().map(|(_, value)| value.len()).sum::<usize>());
        Ok(rows)
    }
}

impl Kv for MeteredKv<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> KvResult<()> {
        self.0.put(key, value)
    }
    fn delete(&mut self, key: &[u8]) -> KvResult<()> {
        self.0.delete(key)
    }
}

/// Applies a command, and returns its reply and the bytes that it loaded.
fn metered(s: &mut Scene, command: Command) -> (Reply, usize) {
    s.shard.index += 1;
    let at = Position { term: s.term, index: s.shard.index };
    let proposal = s.shard.proposal(s.now, command);
    let mut kv = MeteredKv(&mut s.shard.kv, Cell::new(0));
    (apply::apply(&mut kv, at, proposal).unwrap(), kv.1.get())
}

/// Appends messages of account 1 with so many bytes of ciphertext.
pub(super) fn fill(s: &mut Scene, sizes: &[usize]) {
    for size in sizes {
        let (key, id) = (s.open_key(), s.row().next);
        let mut new = record(id, &id.to_string(), 1);
        (new.account, new.sealed) = (account(1), vec![id as u8; *size]);
        assert!(matches!(s.apply(write(key, id, vec![new])), Reply::Written(_)));
    }
}

pub(super) fn submit(d: &Deletion) -> Command {
    Command::Deletion(DeletionStep::Record(signed(d, d.account.0[0], false)))
}

fn count(s: &Scene, table: TableId) -> usize {
    s.shard.kv.0.keys().filter(|key| key[0] == table.number).count()
}

#[test]
fn a_deletion_loads_no_large_message_whether_it_is_refused_or_not() {
    let mut s = Scene::dialogue();
    fill(&mut s, &[MIB; 12]);
    let all = Vec::from_iter(1..=12);
    let wrong = Deletion { epochs: vec![(7, 1)], ..s.statement(1, DeletionScope::Anyone, &all) };
    let (refusal, bytes) = metered(&mut s, submit(&wrong));
    assert!(matches!(refusal, Reply::Refused(_)) && bytes < MIB / 16, "{refusal:?} {bytes}");
    assert_eq!(preview::refusal(&s.shard.kv, s.now + 1, submit(&wrong)), Some(refusal));
    for (by, what, ids) in [
        (1, DeletionScope::Me, &all[..4]),
        (2, DeletionScope::Me, &all[..4]),
        (1, DeletionScope::Own, &all[4..8]),
        (2, DeletionScope::Anyone, &all[8..]),
    ] {
        let command = submit(&s.statement(by, what, ids));
        assert_eq!(preview::refusal(&s.shard.kv, s.now, command.clone()), None);
        let (reply, bytes) = metered(&mut s, command);
        assert!(matches!(reply, Reply::DeletionRecorded { .. }) && bytes < MIB / 16, "{bytes}");
    }
    assert_eq!((count(&s, table::RECORD.id), count(&s, table::LARGE_RECORD.id)), (1, 0));
}

#[test]
fn one_statement_copies_a_limited_amount_to_the_admin_list() {
    let mut s = Scene::new(ChatKind::Group);
    s.keep_removed();
    fill(&mut s, &[MIB; 9]);
    let mut delete = |last| {
        s.submit(&s.statement(1, DeletionScope::Own, &Vec::from_iter(1..=last)), false).map(drop)
    };
    assert_eq!((delete(9), delete(8)), (Err("too_large".into()), Ok(())));
}

#[test]
fn a_new_key_loads_no_text_of_the_admin_list() {
    let mut s = Scene::new(ChatKind::Group);
    s.keep_removed();
    fill(&mut s, &[MIB; 6]);
    s.delete(1, DeletionScope::Own, &[1, 2, 3, 4, 5, 6]);
    assert_eq!(count(&s, table::UNSEALED.id), 6);
    let epoch = s.row().last.unwrap().0;
    let mut opener = s.opener(epoch);
    let kv = MeteredKv(&mut s.shard.kv, Cell::new(0));
    assert!(UnsealedKeys::collect(&kv, &mut opener, epoch).unwrap().until_ms > s.now);
    assert!(kv.1.get() < MIB / 16, "{:?}", kv.1);
}

#[test]
fn admin_keys_are_retired_in_small_steps_and_the_deletion_waits_for_the_last() {
    for what in [DeletionScope::Clear, DeletionScope::Chat] {
        let mut s = Scene::new(ChatKind::Group);
        s.write(1, "goes");
        for n in 100..140 {
            let split = fake_intent(s.chat, 0, None, n);
            let split =
                EpochIntent { epoch: KeyEpoch::Admin(0), expires_ms: Some(u64::MAX), ..split };
            s.apply(Command::Timer(TimerStep::AdminKey { split, keys: vec![] }));
        }
        let id = s.delete(1, what, &[]);
        for left in [24, 8, 0] {
            let kv = &s.shard.kv;
            let row = deletion(kv, &s.chat, &id).unwrap().unwrap();
            let keys = KeyReport::read(kv, &row, s.now).unwrap().admin_keys;
            let ids =
                Vec::from_iter(keys.iter().map(|(key, _)| admin_key_id(s.chat, 0, key.key_id)));
            let waits = keys.iter().any(|(key, _)| key.stage == KeyStage::Ending);
            assert_eq!((count(&s, table::ADMIN_KEY.id), waits), (left, left > 0), "{what:?}");
            let rows = ids.iter().filter_map(|key| retired(kv, key).unwrap());
            assert_eq!(rows.filter(|row| row.causes == [id]).count(), 40 - left);
            s.step(DeletionStep::DropGarbage);
        }
        assert!(!has_garbage(&s.shard.kv).unwrap());
    }
}

#[test]
fn a_large_chat_is_read_and_dropped_in_small_steps() {
    let mut s = Scene::dialogue();
    fill(&mut s, &[MIB; 30]);
    let kv = MeteredKv(&mut s.shard.kv, Cell::new(0));
    assert_eq!(View::of_all(&kv, &s.chat).records(1, 256).unwrap().len(), 1);
    assert!(kv.1.get() < PAGE_BYTES_MAX + MIB / 16, "{:?}", kv.1);
    s.delete(1, DeletionScope::Chat, &[]);
    while has_garbage(&s.shard.kv).unwrap() {
        let (_, bytes) = metered(&mut s, Command::Deletion(DeletionStep::DropGarbage));
        assert!(bytes < COMMAND_BYTES_MAX + 5 * MIB, "{bytes}");
    }
    assert_eq!((count(&s, table::RECORD.id), count(&s, table::LARGE_RECORD.id)), (0, 0));
}

#[test]
fn large_messages_survive_a_new_key_and_an_edit() {
    let mut s = Scene::dialogue();
    let [kept, edited] = ["k", "e"].map(|text| text.repeat(SMALL_RECORD_BYTES_MAX + 1));
    for text in [&kept, &edited] {
        let (key, id) = (s.open_key(), s.row().next);
        let mut new = s.seal(1, (id, 0), text);
        new.idempotency.truncate(1);
        assert!(matches!(s.apply(write(key, id, vec![new])), Reply::Written(_)));
    }
    s.edit(&s.statement(1, DeletionScope::Former, &[2]), (2, 0), "short").unwrap();
    s.finish();
    assert_eq!(s.texts(1), ["profile", &kept, "short"]);
    assert!(!s.exposed().contains(&edited) && count(&s, table::LARGE_RECORD.id) == 1);
}

#[test]
fn timers_end_in_small_steps_and_for_one_chat_alone() {
    let mut s = Scene::dialogue();
    s.set_timer(Some(1));
    s.expires_ms = Some(s.now + 60_000);
    s.next_epoch();
    fill(&mut s, &[MIB; 12]);
    let (chat, other, now_ms) = (s.chat, s.shard.chat("other"), s.now + 1_000);
    let is_due = |s: &Scene| {
        [None, Some(&chat), Some(&other)].map(|of| any_due(&s.shard.kv, of, now_ms).unwrap())
    };
    assert_eq!(is_due(&s), [true, true, false]);
    for (chat, now_ms, deleted) in [(other, now_ms, 0), (chat, now_ms - 1, 0), (chat, now_ms, 8)] {
        let (_, bytes) = metered(&mut s, Command::Timer(TimerStep::EndDue { chat, now_ms }));
        assert!(s.row().deleted == deleted && bytes < MIB / 16, "{bytes}");
    }
    s.now = now_ms;
    s.apply(Command::Sweep);
    assert_eq!((s.row().deleted, is_due(&s), count(&s, table::CHAT_TIMER.id)), (12, [false; 3], 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn headers_describe_the_same_records_as_rows(
        sizes in prop::collection::vec(prop::sample::select(vec![40, SMALL_RECORD_BYTES_MAX + 1]), 0..12),
        (from, to, limit) in (0..14u64, 0..14u64, 1..14usize),
    ) {
        let mut s = Scene::dialogue();
        fill(&mut s, &sizes);
        let header = |(id, row): (u64, rows::RecordRow)| (id, RecordHeader::from(&row));
        let rows = read::records(&s.shard.kv, &s.chat, from..to, limit).unwrap();
        let expected = Vec::from_iter(rows.into_iter().map(header));
        prop_assert_eq!(read::headers(&s.shard.kv, &s.chat, from..to, limit).unwrap(), expected);
    }
}

#[test]
fn a_quota_refuses_only_its_account_charges_no_repetition_and_refills() {
    let mut s = Scene::dialogue();
    let set = |s: &mut Scene, unlimited| {
        s.apply(Command::SetQuota(rows::QuotaSetting { bytes: MIB as u64, unlimited }))
    };
    let writes = |s: &mut Scene, by| {
        let command = s.write_command(by, &s.shard.index.to_string());
        matches!(s.apply(command), Reply::Written(_))
    };
    set(&mut s, vec![]);
    let first = s.write_command(1, "first");
    s.apply(first.clone());
    fill(&mut s, &[MIB]);
    assert_eq!([writes(&mut s, 1), writes(&mut s, 2)], [false, true]);
    let used = table::QUOTA.get(&s.shard.kv, account(1));
    assert!(matches!(s.apply(first), Reply::Written(_)));
    assert_eq!(table::QUOTA.get(&s.shard.kv, account(1)), used);
    for (unlimited, expected) in [(vec![account(1)], true), (vec![], false)] {
        set(&mut s, unlimited);
        assert_eq!(writes(&mut s, 1), expected);
    }
    s.now += 24 * 3_600_000;
    s.apply(Command::Sweep);
    assert!(writes(&mut s, 1));
}

#[test]
fn the_status_of_a_huge_chat_is_read_in_steps_and_finds_its_last_key() {
    let mut s = Scene::dialogue();
    let live = read::epoch(&s.shard.kv, &s.chat, 0).unwrap().unwrap();
    let id = s.delete(1, DeletionScope::Chat, &[]);
    let mut row = deletion(&s.shard.kv, &s.chat, &id).unwrap().unwrap();
    row.ends_before = 100_000;
    table::EPOCH.put(&mut s.shard.kv, (s.chat, 99_999), &live).unwrap();
    let (last, _) = KeyReport::read(&s.shard.kv, &row, s.now).unwrap().content_keys.pop().unwrap();
    assert_eq!((last.epoch, last.stage), (KeyEpoch::Content(99_999), KeyStage::Ending));
}

#[test]
fn an_epoch_is_paid_for_once_even_if_no_write_follows() {
    let mut s = Scene::dialogue();
    let left = |s: &Scene| crate::quota::bytes_left(&s.shard.kv, &account(2)).unwrap();
    let (row, before) = (s.row(), left(&s));
    let split = crate::tests::fixtures::fake_intent(
        s.chat,
        row.next_epoch(),
        row.last.map(|(_, key)| key),
        200,
    );
    let intent = Command::EpochIntent(EpochIntent { payer: Some(account(2)), ..split });
    for _ in 0..2 {
        assert!(matches!(s.shard.apply(s.now, intent.clone()), Reply::Intent(_)));
        assert_eq!(before - left(&s), crate::quota::EPOCH_BYTES);
    }
}
