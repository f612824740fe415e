//! The dates and rounds of released keys, and how long a mandate lasts.

use super::super::*;
use super::signing::*;
use super::world::*;
use quorate_authz::budget::ACCOUNT_BUDGET;
use quorate_authz::deletion::{Deletion, DeletionScope};
use quorate_authz::grant::Claims;
use quorate_core::types::*;
use quorate_log::EntryKind;

const LATE: u64 = T0 + 12 * DAY;
const OLD: KeyTerms = KeyTerms::first(Some(LATE - RECENT_MS));
const RECENT: KeyTerms = KeyTerms::first(Some(LATE - RECENT_MS + 1));
const NONE: [&str; 0] = [];

/// Lets each custodian store key 9 with its own terms. Then `ch` does `act`.
fn world(terms: [Option<KeyTerms>; 3], act: impl FnOnce(&mut Made)) -> World {
    let mut w = World::honest();
    for (log, terms) in w.logs.iter_mut().zip(terms) {
        log.store(LATE, CHAT, &[9]);
        log.last().entry.keys[0].terms = terms;
    }
    act(&mut w.logs[0]);
    w.journal();
    w
}

/// Replays only the log of `ch`, so that its entries may be of any time.
fn replay(terms: KeyTerms, act: impl FnOnce(&mut Made)) -> Vec<&'static str> {
    let mut replay = Replay::new(D, &custodian("ch"), [].into(), Period::default());
    for line in &world([Some(terms); 3], act).logs[0].lines {
        replay.entry(&line.entry, Some(&line.disclosed_fields));
    }
    let codes = replay.findings().into_iter().map(|finding| finding.code);
    codes.filter(|code| *code != Code::SignedOrderMissing).map(Code::name).collect()
}

fn read(log: &mut Made, old: Option<Dates>) {
    log.read(LATE, 7, &[9]);
    log.last().attach_grant(Claims { old, ..claims(LATE) });
}

fn own() -> Deletion {
    deletion(DeletionScope::Own, LATE)
}

fn release(log: &mut Made, at_ms: u64, statement: &Deletion) {
    log.release(at_ms, (EntryKind::MandateRelease, "deletion"), 8, (CHAT, &[9]));
    log.last().attach_deletion(statement);
}

#[test]
fn an_audit_finds_an_old_key_whose_date_no_user_signed() {
    let date_s = (LATE - RECENT_MS) / 1000;
    let named = Some(Dates { from: date_s, to: date_s + 1 });
    assert_eq!(replay(RECENT, |log| read(log, None)), NONE);
    assert_eq!(replay(OLD, |log| read(log, named)), NONE);
    assert_eq!(replay(OLD, |log| release(log, LATE, &Deletion { old: named, ..own() })), NONE);
    for old in [None, Some(Dates { from: 0, to: date_s })] {
        assert_eq!(replay(OLD, |log| read(log, old)), ["release_unjustified"]);
        let statement = Deletion { old, ..own() };
        assert_eq!(replay(OLD, |log| release(log, LATE, &statement)), ["release_unjustified"]);
    }
}

#[test]
fn a_custodian_cannot_hide_an_old_release_by_logging_other_terms() {
    let with = |logged| world([logged, Some(OLD), Some(OLD)], |log| read(log, None));
    assert_eq!(with(None).codes(), ["release_unjustified"]);
    for logged in [RECENT, KeyTerms::first(None)] {
        let mut found = with(Some(logged)).audit().findings;
        found.retain(Finding::counts);
        let [only] = &found[..] else { panic!("{found:#?}") };
        assert_eq!((only.code, only.whom.as_str()), (Code::TermsDiffer, "ch"));
        assert!(only.what.contains("sg for 1 key (home ae"), "{}", only.what);
    }
    let successor = KeyTerms { round: 2, ..OLD };
    assert_eq!(world([OLD, successor, successor].map(Some), |_| {}).codes(), ["terms_differ"]);
}

#[test]
fn the_report_counts_old_and_undated_releases_apart() {
    for (terms, expected) in [(RECENT, [0, 0]), (OLD, [1, 0]), (KeyTerms::first(None), [0, 1])] {
        let w = world([Some(terms); 3], |log| read(log, Some(Dates::ALL)));
        let figures = report(&w.audit(), &w.parties, &w.files()).figures;
        let total = |name| figures.iter().find(|f| f.name == name).unwrap().all.unwrap();
        assert_eq!(["released_old", "released_undated"].map(total), expected);
        assert_eq!(w.codes(), NONE);
    }
}

#[test]
fn an_audit_finds_old_keys_and_searches_in_the_last_quarter_of_a_budget() {
    let last_key = |terms, reason| {
        replay(terms, |log| {
            for _ in 0..ACCOUNT_BUDGET.capacity * 3 / 4 / 256 {
                log.read(LATE, 7, &[9; 256]);
            }
            log.release(LATE, (EntryKind::Release, reason), 7, (CHAT, &[9]));
            release(log, LATE, &Deletion { old: Some(Dates::ALL), ..own() });
        })
    };
    assert_eq!(last_key(RECENT, "read"), NONE);
    assert_eq!([last_key(OLD, "read"), last_key(RECENT, "search")], [["budget_exceeded"]; 2]);
}

#[test]
fn an_audit_finds_a_mandate_that_released_a_later_key() {
    let successor = KeyTerms { round: 2, ..KeyTerms::first(Some(LATE)) };
    assert_eq!(replay(successor, |log| release(log, LATE, &own())), ["mandate_exceeded"]);
    let next = Deletion { epochs: vec![(9, 2)], ..own() };
    assert_eq!(replay(successor, |log| release(log, LATE, &next)), NONE);
}

#[test]
fn an_audit_allows_a_mandate_eight_releases_a_day_for_60_days_without_freezes() {
    let after = |frozen_ms: u64, age_ms: u64| {
        replay(KeyTerms::first(Some(LATE)), |log| {
            (0..8).for_each(|_| release(log, LATE, &own()));
            log.freeze(LATE, EntryKind::Freeze);
            log.freeze(LATE + frozen_ms, EntryKind::OfficerProposal);
            release(log, LATE + age_ms, &own());
        })
    };
    assert_eq!(after(0, 0), ["mandate_exceeded"]);
    for frozen_ms in [0, 3 * DAY] {
        assert_eq!(after(frozen_ms, frozen_ms + 60 * DAY - 1), NONE);
        assert_eq!(after(frozen_ms, frozen_ms + 60 * DAY), ["authority_outlived"]);
    }
}

#[test]
fn an_audit_lets_a_mandate_outlast_leaving_and_closing_but_no_removal_or_revocation() {
    let after = |changes: &[&str], request: fn(&mut Made)| {
        replay(KeyTerms::first(Some(LATE)), |log| {
            log.hand_over(LATE);
            log.steps(LATE, &["add", "public"]);
            log.steps(LATE, changes);
            request(log);
        })
    };
    let delete = |log: &mut Made| release(log, LATE, &own());
    for change in ["leave", "close"] {
        assert_eq!(after(&[change], delete), NONE);
        assert_eq!(after(&[change], |log| read(log, None)), ["release_to_stranger"]);
    }
    for changes in [&["remove"][..], &["leave", "join", "remove"], &["revoke", "close"]] {
        assert_eq!(after(changes, delete), ["release_to_stranger"], "{changes:?}");
    }
}
