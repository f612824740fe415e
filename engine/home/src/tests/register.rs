//! The home's register, as shard 0 keeps it.

use super::fixtures::*;
use crate::command::{BackupStep, Command, RegisterStep, Reply, RestoreStep};
use crate::register::*;
use crate::rows::Incarnation;
use quorate_authz::officers::DocumentHash;
use quorate_log::HexBytes;
use quorate_protocol::api::register::*;
use quorate_protocol::peer::{RegisterReply, RegisterSeen};

fn disclosure(accounts: u64) -> HomeEvent {
    let metadata = DisclosedMetadata {
        at_ms: 4,
        legal_basis: "Art. 1, file 7".into(),
        document_hash: DocumentHash([1; 32]),
        categories: ["times".to_owned()].into(),
        accounts,
        records: 9,
    };
    HomeEvent::Disclosure { by: "1".into(), metadata }
}

fn runs(node: u64, binary: u8) -> HomeEvent {
    HomeEvent::Program { node, version: "1".into(), binary: HexBytes([binary; 32]) }
}

/// Returns the number of the event's entry, unless it is refused.
fn enter(shard: &mut Shard, event: HomeEvent) -> Option<u64> {
    match shard.apply(10, Command::Register(RegisterStep::Enter(event))) {
        Reply::Chained { number, .. } => Some(number),
        _ => None,
    }
}

fn events(shard: &Shard) -> Vec<HomeEvent> {
    let entries = page(&shard.kv, 0).unwrap().entries;
    assert_eq!(RegisterEntry::chain_hash(&entries), Ok(register_tip(&shard.kv).unwrap().1));
    entries.iter().map(|entry| entry.event.clone()).collect()
}

fn seen(shard: &Shard, number: u64) -> RegisterSeen {
    RegisterSeen { number, hash: entry(&shard.kv, number).unwrap().unwrap().hash().0, entry: 7 }
}

#[test]
fn a_repeated_event_adds_no_entry_and_a_restore_cannot_be_claimed() {
    let mut shard = Shard::new(MARGINS);
    let entered =
        [disclosure(1), runs(1, 1), runs(2, 1), runs(1, 1), disclosure(1), runs(1, 2), runs(1, 1)];
    assert_eq!(entered.map(|event| enter(&mut shard, event).unwrap()), [1, 2, 3, 2, 1, 4, 5]);
    assert_eq!(enter(&mut shard, HomeEvent::Takeover { number: 1, backup_ms: Some(1) }), None);
    assert_eq!(events(&shard).len(), 5);
    let page = page(&shard.kv, 4).unwrap();
    assert_eq!((page.entries.len(), page.disclosures, page.last_disclosure), (1, 1, 1));
    assert_eq!(marks(&shard.kv).unwrap().urgent, 1);
}

#[test]
fn a_custodian_gets_each_disclosure_and_the_newest_entry_also_after_a_restore() {
    let mut shard = Shard::new(MARGINS);
    for event in [disclosure(1), runs(1, 1), disclosure(2), runs(2, 1), runs(3, 1)] {
        enter(&mut shard, event);
    }
    let next = |shard: &Shard, seen: Option<RegisterSeen>| {
        let reply = RegisterReply { seen, was_rolled_back: false };
        let next = next_checkpoint(&shard.kv, &id("ch"), reply).unwrap()?;
        assert_eq!(next.previous, seen.map_or([0; 32], |seen| seen.hash));
        Some((next.number, next.disclosure.is_some()))
    };
    assert_eq!(next(&shard, None), Some((1, true)));
    let after = [1, 3, 5].map(|number| next(&shard, Some(seen(&shard, number))));
    assert_eq!(after, [Some((3, true)), Some((5, false)), None]);

    // Neither an older nor a lost entry replaces what the custodian is known to have.
    let lost = RegisterSeen { number: 4, hash: [9; 32], entry: 8 };
    for seen in [seen(&shard, 2), seen(&shard, 1), lost] {
        shard.apply(10, Command::Register(RegisterStep::Witnessed(id("ch"), seen)));
        assert_eq!(register_seen(&shard.kv).unwrap()[&id("ch")].number, 2);
    }
    assert_eq!(next(&shard, Some(lost)), Some((3, true)));
    let reply = RegisterReply { seen: Some(lost), was_rolled_back: true };
    assert_eq!(next_checkpoint(&shard.kv, &id("ch"), reply).unwrap().unwrap().number, 1);
}

#[test]
fn restores_takeovers_and_gaps_in_backups_are_entered_once() {
    let mut shard = Shard::new(MARGINS);
    enter(&mut shard, runs(1, 1));
    let won = |won| BackupStep::Incarnation(Incarnation { won, ..Incarnation::default() });
    let completed = |at_ms| BackupStep::Completed { begun_ms: 5, at_ms, index: 1 };
    let (from_ms, to_ms) = (5 + BACKUP_GAP_MS, 6 + 2 * BACKUP_GAP_MS);
    for step in [
        BackupStep::Restore(5, RestoreStep::Begin),
        won(1),
        BackupStep::Restore(5, RestoreStep::Finish),
        completed(from_ms),
        completed(to_ms),
        won(3),
        BackupStep::Disable,
        BackupStep::Begun { at_ms: 5 },
        completed(to_ms),
    ] {
        for _ in 0..2 {
            assert_eq!(shard.apply(10, Command::Backup(step.clone())), Reply::Done);
        }
    }
    let expected = [
        HomeEvent::Takeover { number: 1, backup_ms: Some(5) },
        HomeEvent::BackupGap { from_ms, to_ms },
        HomeEvent::Takeover { number: 3, backup_ms: None },
        HomeEvent::BackupsDisabled,
        HomeEvent::BackupsBegun,
    ];
    assert_eq!(events(&shard), expected);
    assert_eq!(program(&shard.kv, 1).unwrap(), None);
}

#[test]
fn a_checkpoint_needs_an_hour_and_a_change() {
    let mut shard = Shard::new(MARGINS);
    enter(&mut shard, runs(1, 1));
    let first_ms = entry(&shard.kv, 1).unwrap().unwrap().time_ms;
    let due = |after_ms| checkpoint_due_since(&shard.kv, first_ms + after_ms).unwrap();
    assert_eq!([due(CHECKPOINT_MS - 1), due(CHECKPOINT_MS)], [None, Some(first_ms)]);
    let next = |shard: &Shard| {
        checkpoint(&shard.kv, &[ShardSummary::read(&shard.kv, 0).unwrap()]).unwrap()
    };
    assert_eq!(next(&shard), None);
    for chats in [1, 2] {
        let meta = crate::rows::Meta { chats, ..crate::read::meta(&shard.kv).unwrap() };
        crate::rows::table::META.put(&mut shard.kv, (), &meta).unwrap();
        let event = next(&shard).unwrap();
        enter(&mut shard, event);
        assert_eq!(next(&shard), None);
    }
}
