//! Orders from submission to release, attacks on them, and which epochs they cover.

use super::*;
use crate::officers::testkit::*;
use crate::officers::{Action, DocumentHash, OfficerKey, Waits};
use quorate_core::types::ChatId;
use std::collections::BTreeSet;

const HOUR: u64 = 60 * 60 * 1000;
const DAY: u64 = 24 * HOUR;

fn order() -> Order {
    Order {
        issuer: "Tribunal de première instance".into(),
        legal_basis: "CPP 269, file 4711".into(),
        country: None,
        basis_kind: None,
        document_hash: DocumentHash([5; 32]),
        scope: OrderScope {
            chats: BTreeSet::from([ChatId([1; 32])]),
            accounts: BTreeSet::new(),
            chat_range: None,
            from_ms: T0 - DAY,
            to_ms: T0,
        },
        reason: "kidnapping".into(),
        submitted_by: OfficerKey(key(9).public()),
        expires_ms: T0 + 30 * DAY,
        recipient: "ab".repeat(32),
    }
}

fn signed(order: &Order, n: u8) -> Envelope {
    sign(&Statement::Order(order.clone()), &[n])
}

fn open() -> OrderState {
    submit(&signed(&order(), 9), &at(T0)).unwrap()
}

fn says(s: &OrderState, n: u8, verdict: Verdict) -> Decision {
    let e = sign(&Statement::Decision(decision(Subject::Order(s.id()), verdict, n)), &[n]);
    Decision::verified(&e, &at(T0)).unwrap()
}

#[test]
fn two_officers_a_cool_off_and_then_until_it_expires() {
    let r = roster(3, 2);
    let s = open();
    assert_eq!(s.status(&r, 0, T0), OrderStatus::Open { missing: 2 });
    let s = s.decide(&r, &says(&s, 1, Verdict::Approve), &at(T0 + 1)).unwrap();
    assert_eq!(s.status(&r, 0, T0 + DAY), OrderStatus::Open { missing: 1 });
    let s = s.decide(&r, &says(&s, 2, Verdict::Approve), &at(T0 + 2)).unwrap();
    let until_ms = T0 + 2 + COOL_OFF_MS_MIN;
    assert_eq!(s.status(&r, 0, until_ms - 1), OrderStatus::CoolingOff { until_ms });
    assert_eq!(s.status(&r, 0, until_ms), OrderStatus::Releasable);
    let longer = s.status(&r, DAY, until_ms);
    assert_eq!(longer, OrderStatus::CoolingOff { until_ms: T0 + 2 + DAY });
    let mut done = s.clone();
    done.executed = Some(7);
    assert_eq!(done.status(&r, 0, until_ms), OrderStatus::Executed);
    assert_eq!(done.status(&r, 0, T0 + 30 * DAY), OrderStatus::Expired);
    // An approval stops counting once its officer has left.
    let left = without(&r, 2);
    assert_eq!(s.status(&left, 0, until_ms), OrderStatus::Open { missing: 1 });
}

#[test]
fn officers_make_the_cool_off_longer_and_never_shorter_than_the_code() {
    let waits = |cool_off_ms| Waits { cool_off_ms: Some(cool_off_ms), recovery_ms: None };
    let after = |r: &Roster, ms| {
        let act = Action::SetWaits { waits: waits(ms) };
        r.after(&act).unwrap().unwrap()
    };
    let r = after(&roster(3, 2), DAY);
    let mut s = open();
    for n in [1, 2] {
        s = s.decide(&r, &says(&s, n, Verdict::Approve), &at(T0)).unwrap();
    }
    let until = |r: &Roster, own| match s.status(r, own, T0 + COOL_OFF_MS_MIN - 1) {
        OrderStatus::CoolingOff { until_ms } => until_ms - T0,
        other => panic!("{other:?}"),
    };
    assert_eq!(until(&r, 0), DAY);
    assert_eq!(until(&r, 2 * DAY), 2 * DAY, "the node's own, if it is longer");
    assert_eq!(until(&after(&r, COOL_OFF_MS_MIN), 0), COOL_OFF_MS_MIN);
}

#[test]
fn the_submitter_an_officer_twice_and_strangers_do_not_count() {
    let r = roster(3, 2);
    let mine = Order { submitted_by: OfficerKey(key(1).public()), ..order() };
    let s = submit(&signed(&mine, 1), &at(T0)).unwrap();
    let approve = |s: &OrderState, n| s.decide(&r, &says(s, n, Verdict::Approve), &at(T0));
    assert_eq!(approve(&s, 1), Err(OfficerRefusal::Submitter(id(1))));
    let once = approve(&s, 2).unwrap();
    assert_eq!(approve(&once, 2), Err(OfficerRefusal::Twice(id(2))));
    assert_eq!(approve(&once, 7), Err(OfficerRefusal::NotAnOfficer(id(7))));
    assert_eq!(once.status(&r, 0, T0), OrderStatus::Open { missing: 1 });
    // The submitter cannot vote, so both other officers are needed and one rejection is final.
    let no = once.decide(&r, &says(&once, 3, Verdict::Reject), &at(T0)).unwrap();
    assert_eq!(no.status(&r, 0, T0), OrderStatus::Rejected);
    assert_eq!(no.rejections[&id(3)], "because");
    assert_eq!(approve(&no, 2), Err(OfficerRefusal::Closed("rejected")));
    // Only the submitter can withdraw the order.
    let withdraw = |n| once.decide(&r, &says(&once, n, Verdict::Withdraw), &at(T0));
    assert!(matches!(withdraw(2), Err(OfficerRefusal::NotTheSigner { .. })));
    let gone = withdraw(1).unwrap();
    assert_eq!(gone.status(&r, 0, T0), OrderStatus::Withdrawn);
    assert_eq!(approve(&gone, 3), Err(OfficerRefusal::Closed("withdrawn")));
}

#[test]
fn an_edited_order_is_another_order() {
    let r = roster(3, 2);
    let s = open();
    let approval = says(&s, 1, Verdict::Approve);
    let wider = Order { scope: OrderScope { from_ms: T0 - 9 * DAY, ..order().scope }, ..order() };
    let other = submit(&signed(&wider, 9), &at(T0)).unwrap();
    assert_ne!(other.id(), s.id());
    let refused = other.decide(&r, &approval, &at(T0));
    assert!(matches!(refused, Err(OfficerRefusal::Unknown(_))));
    // An order modified after signing has no valid signature.
    let mut bent = signed(&order(), 9);
    bent.payload = bent.payload.replace("kidnapping", "kidnapping2");
    assert!(matches!(submit(&bent, &at(T0)), Err(OfficerRefusal::Envelope(_))));
}

#[test]
fn an_approval_taken_back_stops_even_an_executed_order() {
    let r = roster(3, 2);
    let mut s = open();
    for n in [1, 2] {
        s = s.decide(&r, &says(&s, n, Verdict::Approve), &at(T0)).unwrap();
    }
    s.executed = Some(1);
    let later = T0 + DAY;
    assert!(s.status(&r, 0, later).releases());
    let s = s.decide(&r, &says(&s, 2, Verdict::Reject), &at(later)).unwrap();
    assert!(!s.status(&r, 0, later).releases());
    let again = s.decide(&r, &says(&s, 2, Verdict::Approve), &at(later));
    assert_eq!(again, Err(OfficerRefusal::Twice(id(2))));
}

#[test]
fn malformed_orders_are_refused() {
    type Bend = fn(&mut Order);
    let bends: [(&str, Bend); 12] = [
        ("issuer", |o| o.issuer.clear()),
        ("legal basis", |o| o.legal_basis = "x\ny".into()),
        ("country", |o| o.country = Some("ch".into())),
        ("country", |o| o.country = Some("ANNA".into())),
        ("reason", |o| o.reason = "x".repeat(1025)),
        ("scope", |o| o.scope.chats.clear()),
        ("scope", |o| o.scope.to_ms = o.scope.from_ms),
        ("scope", |o| o.scope.to_ms = T0 + crate::chain::STATEMENT_AHEAD_MS_MAX + 1),
        ("scope", |o| o.scope.to_ms = crate::canonical::INTEGER_MAX),
        ("scope", |o| {
            o.scope.chats = (0..65).map(|n| ChatId([n; 32])).collect();
        }),
        ("recipient", |o| o.recipient = "ab".into()),
        ("recipient", |o| o.recipient = "zz".repeat(32)),
    ];
    for (field, bend) in bends {
        let mut o = order();
        bend(&mut o);
        let refused = submit(&signed(&o, 9), &at(T0)).unwrap_err();
        assert!(
            matches!(refused, OfficerRefusal::Order { what, .. } if what == field),
            "{field}: {refused}"
        );
    }
    let late = submit(&signed(&order(), 9), &at(T0 + 30 * DAY));
    assert!(matches!(late, Err(OfficerRefusal::Expired { .. })));
    let long = Order { expires_ms: T0 + 91 * DAY, ..order() };
    assert!(matches!(submit(&signed(&long, 9), &at(T0)), Err(OfficerRefusal::Life { .. })));
    assert!(matches!(
        submit(&signed(&order(), 8), &at(T0)),
        Err(OfficerRefusal::NotTheSigner { .. })
    ));
}

/// Returns the epochs that a date range covers, given when each was stored.
fn hits(times: &[u64], from_ms: u64, to_ms: u64) -> Vec<u8> {
    let scope = OrderScope {
        chats: BTreeSet::new(),
        accounts: BTreeSet::new(),
        chat_range: None,
        from_ms,
        to_ms,
    };
    let one = |(n, at): (usize, &u64)| {
        let epoch = StoredEpoch {
            epoch: KeyEpoch::Content(n as u32),
            stored_ms: *at,
            key: KeyId([n as u8; 16]),
        };
        in_scope(&epoch, (*at, epoch.key), times.get(n + 1).map(|ms| (*ms, epoch.key)), (&scope, 0))
    };
    let found = times.iter().enumerate().filter_map(one);
    found.map(|e| e.key.0[0]).collect()
}

#[test]
fn an_epoch_runs_to_the_next_store_and_seven_days_at_most() {
    let t = [100, 200, 300];
    assert_eq!(hits(&t, 0, 100), [0u8; 0]);
    assert_eq!(hits(&t, 0, 101), [0]);
    assert_eq!(hits(&t, 199, 200), [0]);
    assert_eq!(hits(&t, 200, 201), [1]);
    assert_eq!(hits(&t, 150, 301), [0, 1, 2]);
    let end = 300 + EPOCH_RUN_MS_MAX;
    assert_eq!(hits(&t, end - 1, u64::MAX), [2]);
    assert_eq!(hits(&t, end, u64::MAX), [0u8; 0]);
    // A successor stored a month later does not extend the previous epoch.
    let far = [0, 4 * EPOCH_RUN_MS_MAX];
    assert_eq!(hits(&far, 2 * EPOCH_RUN_MS_MAX, 3 * EPOCH_RUN_MS_MAX), [0u8; 0]);
    // Of two epochs stored at the same time, the first has zero duration.
    assert_eq!(hits(&[100, 100, 200], 150, 160), [1]);
    assert_eq!(hits(&[100, 100, 200], 100, 101), [0, 1]);
}

#[test]
fn a_share_that_came_late_ran_before_its_successor() {
    let week = EPOCH_RUN_MS_MAX;
    let t = [3 * week, 2 * week];
    assert_eq!(hits(&t, 0, week), [0u8; 0]);
    assert_eq!(hits(&t, week, week + 1), [0]);
    assert_eq!(hits(&t, 2 * week, 2 * week + 1), [1]);
    assert_eq!(hits(&t, 3 * week, 4 * week), [0u8; 0]);
}

const END_MS: u64 = 10 * EPOCH_RUN_MS_MAX;

/// Whether an order for the 100 ms before [`END_MS`] covers the key `own` of an epoch.
///
/// Each key is given as the date in its id, and the time of its store.
fn covers(first: (u64, u64), own: (u64, u64), submitted_ms: u64) -> bool {
    let (from_ms, to_ms) = (END_MS - 100, END_MS);
    let scope = OrderScope {
        chats: BTreeSet::new(),
        accounts: BTreeSet::new(),
        chat_range: None,
        from_ms,
        to_ms,
    };
    let key = |made_ms: u64| KeyId((u128::from(made_ms) << 80).to_be_bytes());
    let epoch = StoredEpoch { epoch: KeyEpoch::Content(1), stored_ms: own.1, key: key(own.0) };
    in_scope(&epoch, (first.1, key(first.0)), None, (&scope, submitted_ms)).is_some()
}

#[test]
fn a_share_that_arrived_between_the_dates_and_the_order_counts_from_its_keys_date() {
    let (late, submitted_ms) = ((END_MS - 1, END_MS + 10), END_MS + 50);
    assert!(covers(late, late, submitted_ms));
    let replacement = (END_MS + 20, END_MS + 20);
    assert!(covers(late, replacement, submitted_ms));
    let after_the_dates = (END_MS, END_MS + 10);
    assert!(!covers(after_the_dates, after_the_dates, submitted_ms));
}

#[test]
fn a_late_epoch_ends_when_its_successor_was_made() {
    let (from_ms, to_ms) = (END_MS - 100, END_MS);
    let scope = OrderScope {
        chats: BTreeSet::new(),
        accounts: BTreeSet::new(),
        chat_range: None,
        from_ms,
        to_ms,
    };
    let key = |made_ms: u64| KeyId((u128::from(made_ms) << 80).to_be_bytes());
    let late = StoredEpoch { epoch: KeyEpoch::Content(1), stored_ms: to_ms, key: key(to_ms - 500) };
    let is_covered = |next_ms| {
        let next = Some((to_ms + 1, key(next_ms)));
        in_scope(&late, (late.stored_ms, late.key), next, (&scope, to_ms + 50)).is_some()
    };
    assert_eq!([from_ms, from_ms + 1].map(is_covered), [false, true]);
}

#[test]
fn a_backdated_key_brings_no_later_key_into_an_order() {
    let submitted_ms = END_MS + 50;
    let backdated = |stored_ms| (END_MS - 1, stored_ms);
    // It was stored once the order was known.
    assert!(!covers(backdated(submitted_ms), backdated(submitted_ms), submitted_ms));
    // It took the number of an epoch that began after the order.
    assert!(!covers(backdated(END_MS + 10), (submitted_ms, submitted_ms), submitted_ms));
    // It was added to an epoch that began after the dates.
    assert!(!covers((END_MS + 5, END_MS + 5), backdated(END_MS + 10), submitted_ms));
    // Its date is too long before its store.
    let last_ms = END_MS - 1 + SHARE_LATE_MS_MAX;
    let is_covered = |stored_ms| covers(backdated(stored_ms), backdated(stored_ms), u64::MAX);
    assert_eq!([last_ms, last_ms + 1].map(is_covered), [true, false]);
}

#[test]
fn a_key_of_the_profile_is_covered_unless_it_was_made_long_after_the_dates() {
    let is_covered = |made_ms: u64| {
        let key = KeyId((u128::from(made_ms) << 80).to_be_bytes());
        let epoch = StoredEpoch { epoch: KeyEpoch::Content(PROFILE_EPOCH), stored_ms: 0, key };
        in_scope(&epoch, (0, key), None, (&order().scope, 0)).is_some()
    };
    let end = T0 + EPOCH_RUN_MS_MAX;
    assert_eq!([0, end - 1, end].map(is_covered), [true, true, false]);
}

proptest::proptest! {
    /// Compares with a brute-force check of every timestamp.
    #[test]
    fn overlap_is_what_a_walk_over_every_moment_finds(
        times in proptest::collection::vec(0u64..40, 0..8), from in 0u64..40, len in 1u64..20,
    ) {
        let runs = |n: usize, m: u64| match times.get(n + 1) {
            Some(next) if *next < times[n] => m < *next,
            Some(next) if *next == times[n] => m == times[n],
            next => m >= times[n] && next.is_none_or(|t| m < *t),
        };
        let naive: Vec<u8> = (0..times.len())
            .filter(|n| (from..from + len).any(|m| runs(*n, m)))
            .map(|n| n as u8)
            .collect();
        proptest::prop_assert_eq!(hits(&times, from, from + len), naive);
    }
}
