//! Findings about a refresh of key 3.

use super::world::*;
use quorate_authz::officers::{Action, CharterRevision, testkit};
use quorate_core::types::PolicyId;
use quorate_log::{Entry, EntryKind, HexBytes, KeyOutcome};
use std::collections::BTreeMap;

const LATE: u64 = T0 + 12 * DAY;

fn step(log: &mut Made, kind: EntryKind, outcome: KeyOutcome) -> u64 {
    log.put(kind, LATE, |l| {
        (l.entry.from_policy, l.entry.policy) = (Some(policy().id()), Some(policy().id()));
        (l.entry.home, l.entry.number, l.entry.statement) =
            (Some(home()), Some(1), Some(HexBytes([7; 32])));
        l.keys(CHAT, &[3], outcome);
    })
}

fn last(log: &mut Made) -> &mut Entry {
    &mut log.lines.last_mut().unwrap().entry
}

/// All custodians deal, store and retire. Then `change` edits the log of the first.
fn assert_found(codes: &[&str], change: fn(&mut Made)) {
    let (mut w, mut confirmed) = (World::honest(), BTreeMap::new());
    for log in &mut w.logs {
        step(log, EntryKind::MoveDeal, KeyOutcome::Dealt);
        confirmed
            .insert(custodian(log.name), step(log, EntryKind::MoveStore, KeyOutcome::Received));
    }
    for log in &mut w.logs {
        step(log, EntryKind::MoveRetire, KeyOutcome::Retired);
        last(log).confirmed = confirmed.clone();
    }
    change(&mut w.logs[0]);
    assert_eq!(w.codes(), codes);
}

#[test]
fn an_audit_finds_unapproved_moves_and_old_shares_that_go_too_early_or_stay() {
    assert_found(&[], |_| {});
    assert_found(&["deletion_overdue"], |log| last(log).keys.clear());
    assert_found(&["destroyed_without_cause"], |log| _ = last(log).confirmed.pop_last());
    assert_found(&["destroyed_without_cause"], |log| {
        *last(log).confirmed.values_mut().next_back().unwrap() -= 1
    });
    assert_found(&["release_unjustified"], |log| {
        step(log, EntryKind::MoveDeal, KeyOutcome::Dealt);
        last(log).policy = Some(PolicyId([1; 32]));
    });
}

#[test]
fn a_revision_of_the_charter_approves_only_its_own_moves() {
    let codes = |from: u8, by: &[u8]| {
        let mut w = World::honest();
        let moves_from = [PolicyId([1; 32])].into();
        let revision = CharterRevision { moves_from, ..testkit::revision(1, &policy()) };
        let log = &mut w.logs[0];
        log.decide(LATE, Action::AcceptCharter(revision.into()), by).policy = Some(policy().id());
        step(log, EntryKind::MoveDeal, KeyOutcome::Dealt);
        last(log).from_policy = Some(PolicyId([from; 32]));
        w.codes()
    };
    assert!(codes(1, &[1, 2]).is_empty());
    assert!(!codes(1, &[1]).is_empty());
    assert_eq!(codes(2, &[1, 2]), ["release_unjustified"]);
}

#[test]
fn an_audit_finds_a_repair_for_a_custodian_that_had_its_share() {
    let codes = |key: u8| {
        let mut w = World::honest();
        let absent = w.logs[1].name;
        w.logs.iter_mut().for_each(|log| log.store(LATE, CHAT, &[103]));
        w.logs[0].put(EntryKind::MoveDeal, LATE, |l| {
            (l.entry.from_policy, l.entry.policy) = (Some(policy().id()), Some(policy().id()));
            (l.entry.home, l.entry.number, l.entry.reason) =
                (Some(home()), Some(0), Some(absent.into()));
            l.keys(CHAT, &[key], KeyOutcome::Dealt);
        });
        w.codes()
    };
    assert_eq!((codes(103), codes(3)), (vec![], vec!["release_unjustified"]));
}
