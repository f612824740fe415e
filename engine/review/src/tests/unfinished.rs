//! Deletions that a home does not carry out, and the delays that are not its fault.

use super::super::*;
use super::world::*;
use quorate_core::types::*;
use quorate_log::KeyOutcome::{Destroyed, Due, ErasureBudget, Scheduled};
use quorate_log::{DisclosedKind, EntryKind, Event, HexBytes, KeyLine, KeyOutcome};

/// Nine days before the audit.
const LATE: u64 = T0 + 11 * DAY;
const STATEMENT: HexBytes<32> = HexBytes([8; 32]);

/// Logs a deletion that covers key 3.
fn deletion(log: &mut Made, at_ms: u64, is_pending: bool) -> &mut Line {
    let pending_until_ms = is_pending.then_some(at_ms + DAY);
    let event = Event::Deletion { what: "own".into(), authority: STATEMENT, pending_until_ms };
    log.put(event, at_ms, |l| {
        l.entry.home = Some(home());
        l.person(ANNA, PHONE);
        l.keys(CHAT, &[3], Due);
    });
    log.lines.last_mut().unwrap()
}

fn erase(log: &mut Made, at_ms: u64, outcome: KeyOutcome) -> &mut KeyLine {
    log.put(Event::Erase { cause: "clear".into(), authority: Some(STATEMENT) }, at_ms, |l| {
        l.entry.home = Some(home());
        l.person(ANNA, PHONE);
        l.keys(CHAT, &[3], outcome);
    });
    &mut log.lines.last_mut().unwrap().entry.keys[0]
}

/// Cancels the deletion in the last entry, or another one.
fn cancel(log: &mut Made, is_same: bool) {
    let cancels = log.last().entry.event.authority().filter(|_| is_same).unwrap_or(STATEMENT);
    log.put(Event::DeletionCancelled { authority: HexBytes([9; 32]), cancels }, LATE, |l| {
        l.person(ANNA, PHONE);
        l.chat(CHAT);
    });
}

fn take_over(log: &mut Made, at_ms: u64) {
    let (cluster, signature) = (HexBytes([1; 32]), Default::default());
    let event = Event::Takeover { cluster, number: 1, is_confirmed: true, signature };
    log.put(event, at_ms, |l| l.entry.home = Some(home()));
}

/// Lets the first `count` custodians do `act`, and returns the findings about deletions.
fn found(count: usize, act: impl Fn(&mut Made)) -> Vec<Finding> {
    let mut w = World::honest();
    w.logs[..count].iter_mut().for_each(act);
    w.journal();
    w.audit().findings.into_iter().filter(|f| f.code == Code::DeletionUnfinished).collect()
}

/// Checks cases that follow a deletion in all logs.
fn assert_after_deletion(is_found: bool, cases: &[fn(&mut Made)]) {
    for (n, act) in cases.iter().enumerate() {
        let found = found(3, |log| {
            deletion(log, LATE, false);
            act(log);
        });
        assert_eq!(found.len(), usize::from(is_found), "case {n}: {found:?}");
    }
}

#[test]
fn a_deletion_that_is_not_carried_out_is_a_finding_about_the_home_alone() {
    let mut w = World::honest();
    w.logs.iter_mut().for_each(|log| _ = deletion(log, LATE, false));
    assert_eq!(w.codes(), ["deletion_unfinished"]);
    let findings = w.audit().findings;
    let Finding { whom, what, .. } = findings.iter().find(|f| f.counts()).unwrap();
    assert_eq!(whom, "ae");
    assert!(what.starts_with("home ae has not") && what.contains("ch, is, sg can still"), "{what}");
    assert!(!what.contains(&short(&CHAT)) && !what.contains(&short(&ANNA)));
}

#[test]
fn one_custodian_can_neither_accuse_the_home_nor_cover_for_it() {
    let cases: [fn(&mut Made); 2] = [
        |l| _ = deletion(l, LATE, false),
        // The home has not handed the statement over, but has fetched the key with it.
        |l| _ = l.release(LATE, (EntryKind::MandateRelease, "deletion"), 8, (CHAT, &[3])),
    ];
    for act in cases {
        assert_eq!([1, 2].map(|count| found(count, act).len()), [0, 1]);
    }
    assert_after_deletion(true, &[|l| _ = (l.name == "ch").then(|| erase(l, LATE, Destroyed))]);
}

#[test]
fn a_home_has_four_days_and_one_more_for_a_pending_deletion() {
    for (days, is_pending) in [(4, false), (5, true)] {
        let found =
            |ms| found(3, |log| _ = deletion(log, NOW - days * DAY + ms - HOUR, is_pending));
        assert_eq!([0, 2 * HOUR].map(|ms| found(ms).len()), [1, 0], "{days}");
    }
}

#[test]
#[ignore = "slow"]
fn a_home_does_not_answer_for_what_custodians_or_admins_delay() {
    assert_after_deletion(
        false,
        &[
            |l| _ = erase(l, LATE, Destroyed),
            // A legal hold, or a successor that has not arrived.
            |l| _ = erase(l, LATE, Scheduled),
            |l| _ = erase(l, LATE, ErasureBudget),
            |l| l.freeze(LATE + DAY, EntryKind::Freeze),
            |l| {
                l.freeze(LATE, EntryKind::Freeze);
                l.freeze(LATE + 6 * DAY, EntryKind::OfficerProposal);
            },
            |l| take_over(l, NOW - DAY),
            |l| l.lines.last_mut().unwrap().entry.keys[0].due_ms = Some(NOW - DAY),
            // The deletion only hides, or its keys were gone already.
            |l| l.lines.last_mut().unwrap().entry.keys.clear(),
        ],
    );
    assert_after_deletion(
        true,
        &[
            |l| l.freeze(NOW - DAY, EntryKind::Freeze),
            |l| _ = (l.name == "ch").then(|| l.freeze(LATE, EntryKind::Freeze)),
            |l| {
                for day in 0..9 {
                    l.freeze(LATE + day * DAY, EntryKind::Freeze);
                    l.freeze(LATE + day * DAY + HOUR, EntryKind::OfficerProposal);
                }
            },
            // It was not pending.
            |l| cancel(l, true),
            |l| [LATE + DAY, NOW - DAY].into_iter().for_each(|at_ms| take_over(l, at_ms)),
            |l| _ = erase(l, LATE, KeyOutcome::Refused),
        ],
    );
}

#[test]
fn a_home_must_keep_asking_for_an_erasure_that_waits_for_the_budget() {
    let mut w = World::honest();
    for log in &mut w.logs {
        log.lines.retain(|line| line.entry.time_ms < T0 + 7 * DAY);
        erase(log, T0 + 7 * DAY, ErasureBudget);
    }
    assert!(w.codes().contains(&"deletion_unfinished"));
    w.logs.iter_mut().for_each(|log| _ = erase(log, T0 + 14 * DAY, ErasureBudget));
    assert!(!w.codes().contains(&"deletion_unfinished"));
}

#[test]
fn a_pending_deletion_also_covers_a_key_that_was_made_during_its_day() {
    for (made_ms, count) in [(LATE + HOUR, 1), (LATE + DAY, 0)] {
        let next = KeyId((u128::from(made_ms) << 80).to_be_bytes());
        let found = found(3, |log| {
            deletion(log, LATE, true);
            log.store(made_ms, CHAT, &[103]);
            log.lines.last_mut().unwrap().entry.keys[0].key = next;
            erase(log, made_ms, Destroyed).successor = Some(next);
        });
        assert_eq!(found.len(), count);
    }
}

#[test]
fn a_deletion_is_followed_after_its_account_and_chat_were_erased() {
    assert_after_deletion(
        true,
        &[|log| {
            for line in &mut log.lines {
                line.disclosed_fields.retain(|field| field.kind != DisclosedKind::Chat);
            }
        }],
    );
}

#[test]
fn a_deletion_without_its_statement_is_a_finding_about_the_custodian() {
    let cases: [fn(&mut Line); 2] = [Line::detach, |line| line.keys(OTHER, &[50], Due)];
    for falsify in cases {
        let mut w = World::honest();
        falsify(deletion(&mut w.logs[0], LATE, false));
        assert_eq!(w.codes(), ["deletion_invented"]);
    }
}

#[test]
fn a_pending_deletion_is_excused_by_its_own_cancellation_at_enough_custodians() {
    for (at, is_same, count) in [(2, true, 0), (1, true, 1), (3, false, 1)] {
        let found = found(3, |log| {
            deletion(log, LATE, true);
            if NAMES[..at].contains(&log.name) {
                cancel(log, is_same);
            }
        });
        assert_eq!(found.len(), count, "{at} {is_same}");
    }
}

#[test]
fn an_invented_cancellation_names_its_custodian_and_excuses_nothing() {
    let forgeries: [fn(&mut Line, [u8; 32]); 4] = [
        |line, _| line.detach(),
        |line, _| line.attach_cancellation([7; 32], &super::signing::phone_key()),
        |line, id| line.attach_cancellation(id, &quorate_authz::officers::testkit::key(0x77)),
        |line, id| {
            line.attach_cancellation([7; 32], &super::signing::phone_key());
            let text = line.disclosed_fields.last().unwrap().text.clone();
            line.attach(text.replace(&hex::encode([7; 32]), &hex::encode(id)));
        },
    ];
    for (n, forge) in forgeries.into_iter().enumerate() {
        let mut w = World::honest();
        for (at, log) in w.logs[..3].iter_mut().enumerate() {
            let id = deletion(log, LATE, true).entry.event.authority().unwrap();
            if at < 2 {
                cancel(log, true);
                forge(log.last(), id.0);
            }
        }
        w.journal();
        let findings = w.audit().findings;
        let named =
            |code| Vec::from_iter(findings.iter().filter(|f| f.code == code).map(|f| &*f.whom));
        assert_eq!(named(Code::DeletionInvented), NAMES[..2], "{n}");
        assert_eq!(named(Code::DeletionUnfinished), ["ae"], "{n}");
    }
}
