//! Every table behaves as it is declared. These tests cover a new table without a change.

use super::scene::Scene;
use crate::apply::expiry::ExpiringKv;
use crate::backup::parts;
use crate::command::{BackupStep, Command, DeletionStep, Reply, RestoreStep};
use crate::deletion::read::has_garbage;
use crate::read::first_result;
use crate::rows::rules::{Backup, Expiry, Owner, Properties};
use crate::rows::table::{self, TABLES};
use crate::tests::fixtures::{MARGINS, Shard, account};
use quorate_authz::deletion::DeletionScope;
use quorate_authz::membership::ChatKind;
use quorate_core::types::codec;
use quorate_core::types::kv::{Kv, MemKv};
use quorate_core::types::table::{Declared, TableId};
use quorate_protocol::backup::{BACKUP_VERSION, PartRows};
use quorate_protocol::binary::Binary;

/// Returns a key of `table` that begins with `first`.
fn key_in(table: TableId, first: &[u8]) -> Vec<u8> {
    // Dropping a row decodes the keys of these tables.
    let lengths = [(table::RECORD.id, 8), (table::MEMBER.id, 32), (table::EPOCH_ITEM.id, 17)];
    let rest = lengths.iter().find(|(id, _)| *id == table).map_or(1, |(_, length)| *length);
    [&[table.number], first, &vec![0; rest]].concat()
}

/// Stores a row in each table that `select` accepts, and returns these tables.
fn plant(kv: &mut dyn Kv, first: &[u8], select: impl Fn(&Properties) -> bool) -> Vec<TableId> {
    let tables = TABLES.iter().filter(|table| select(&table.properties));
    let tables = Vec::from_iter(tables.map(|table| table.id));
    assert!(!tables.is_empty());
    tables.iter().for_each(|table| kv.put(&key_in(*table, first), b"row").unwrap());
    tables
}

fn has(s: &Scene, table: TableId, first: &[u8]) -> bool {
    s.shard.kv.0.contains_key(&key_in(table, first))
}

fn drop_garbage(s: &mut Scene) {
    while has_garbage(&s.shard.kv).unwrap() {
        s.step(DeletionStep::DropGarbage);
    }
}

#[test]
fn the_rows_of_a_chat_go_with_it_and_those_of_other_chats_stay() {
    let mut s = Scene::new(ChatKind::Group);
    let (own, other) = (s.chat.0, s.chat.0.map(|byte| !byte));
    s.delete(1, DeletionScope::Chat, &[]);
    // The deletion itself would decode some of these rows.
    plant(&mut s.shard.kv, &other, |table| table.owner == Owner::Chat);
    let tables = plant(&mut s.shard.kv, &own, |table| table.owner == Owner::Chat);
    drop_garbage(&mut s);
    for table in tables {
        assert_eq!([has(&s, table, &own), has(&s, table, &other)], [false, true], "{}", table.name);
    }
}

#[test]
fn only_tables_of_the_shard_name_a_deleted_chat() {
    let mut s = Scene::new(ChatKind::Group);
    let id = s.write(1, "text");
    s.write(1, "more");
    s.delete(1, DeletionScope::Own, &[id]);
    s.finish();
    s.delete(1, DeletionScope::Chat, &[]);
    s.finish();
    for key in s.shard.kv.0.keys().filter(|key| key.windows(32).any(|id| id == s.chat.0)) {
        let table = Declared::find(TABLES, key).unwrap();
        assert!(matches!(table.properties.owner, Owner::Shard(_)), "{}", table.id.name);
    }
}

#[test]
fn a_deleted_chat_answers_no_repeated_write() {
    let mut s = Scene::new(ChatKind::Group);
    let (key, chat, device) = table::IDEMPOTENCY.all().keys(&s.shard.kv, 1).unwrap().remove(0);
    assert!(first_result(&s.shard.kv, &chat, &device, &key.0).unwrap().is_some());
    s.delete(1, DeletionScope::Chat, &[]);
    s.finish();
    assert_eq!(first_result(&s.shard.kv, &chat, &device, &key.0).unwrap(), None);
}

#[test]
fn the_rows_of_an_account_go_with_it_however_many_there_are() {
    let mut s = Scene::dialogue();
    let rows = Vec::from_iter((0..40).map(|n| [&account(1).0[..], &[n]].concat()));
    for first in &rows {
        plant(&mut s.shard.kv, first, |table| table.owner == Owner::Account);
    }
    let tables = plant(&mut s.shard.kv, &account(2).0, |table| table.owner == Owner::Account);
    s.apply(Command::CloseAccount(account(1)));
    drop_garbage(&mut s);
    for table in tables {
        assert!(!rows.iter().any(|first| has(&s, table, first)), "{}", table.name);
        assert!(has(&s, table, &account(2).0), "{}", table.name);
    }
}

#[test]
fn a_restore_brings_back_exactly_the_tables_that_backups_have() {
    let (mut saved, mut s) = (MemKv::default(), Scene::dialogue());
    plant(&mut saved, &[7; 8], |_| true);
    // A restore merges this row with its own.
    saved.0.retain(|key, _| !table::META.holds(key));
    s.shard = Shard::new(MARGINS);
    let restore = |step| Command::Backup(BackupStep::Restore(1, step));
    s.apply(restore(RestoreStep::Begin));
    // Records have parts of their own.
    let (mut after, mut number) = (Vec::new(), 0);
    loop {
        let file = parts::part(&saved, &after).unwrap();
        let rows: PartRows = codec::decode("part", BACKUP_VERSION, &file).unwrap();
        let Some((last, _)) = rows.last() else { break };
        let step = RestoreStep::Part { number, rows: Ok(Binary(file)) };
        assert_eq!(s.apply(restore(step)), Reply::Done);
        (after, number) = (last.0.clone(), number + 1);
    }
    for Declared { id, properties } in TABLES.iter().filter(|t| t.id != table::META.id) {
        let expected = match properties.backup {
            Backup::Included => [true, false],
            Backup::WithoutLogIndex => [false, true],
            Backup::Omitted => [false, false],
        };
        assert_eq!([has(&s, *id, &[7; 8]), has(&s, *id, &[0; 8])], expected, "{}", id.name);
    }
    let timers = table::TIMER.all().raw(&s.shard.kv, 9).unwrap();
    assert_eq!(timers.len(), 1, "loading a row starts no timer");
}

#[test]
fn a_sweep_deletes_each_row_when_its_declared_lifetime_ends() {
    for Declared { id, properties } in TABLES {
        let ms = match properties.expiry {
            Expiry::AfterCreation { ms } => ms,
            Expiry::AfterTimeInKey { ms } => ms + 1,
            Expiry::Never | Expiry::Custom(_) => continue,
        };
        let mut s = Scene::dialogue();
        s.shard = Shard::new(MARGINS);
        let (created_ms, first) = (s.now, s.now.to_be_bytes());
        for now_ms in [created_ms, created_ms + 5] {
            let mut kv = ExpiringKv::new(&mut s.shard.kv, now_ms);
            kv.put(&key_in(*id, &first), b"row").unwrap();
            kv.store.commit().unwrap();
        }
        for (age_ms, stays) in [(ms - 1, true), (ms, false)] {
            s.shard.apply(created_ms + age_ms, Command::Sweep);
            assert_eq!(has(&s, *id, &first), stays, "{} after {age_ms} ms", id.name);
        }
        assert!(!table::TIMER.all().any(&s.shard.kv).unwrap(), "{} left a timer", id.name);
    }
}
