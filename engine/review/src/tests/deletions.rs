//! Findings about destroyed shares, and the figures of deletions.

use super::super::*;
use super::world::*;
use quorate_authz::officers::testkit;
use quorate_core::policy::Policy;
use quorate_core::types::*;
use quorate_log::KeyOutcome::{Destroyed, Scheduled};
use quorate_log::{Event, *};

const LATE: u64 = T0 + 12 * DAY;

fn erasure(cause: &str) -> Event {
    Event::Erase { cause: cause.into(), authority: Some(HexBytes([8; 32])) }
}

/// Logs what a deletion by Anna did to key 3.
fn erase<'a>(
    log: &'a mut Made,
    what: &str,
    outcome: KeyOutcome,
    successor: Option<u8>,
) -> &'a mut Entry {
    log.put(erasure(what), LATE, |l| {
        l.person(ANNA, PHONE);
        l.keys(CHAT, &[3], outcome);
        l.entry.keys[0].successor = successor.map(key);
    });
    &mut log.lines.last_mut().unwrap().entry
}

fn destroy(log: &mut Made, event: Event, at_ms: u64) {
    log.put(event, at_ms, |l| l.keys(CHAT, &[3], Destroyed));
}

fn hold(log: &mut Made, action: &str) {
    log.put_decision(action, LATE, |l| {
        l.officers().change = Some(action.into());
        l.chat(CHAT);
    });
}

/// Two custodians replace key 3 by key 103. The third does `act`.
fn world(act: fn(&mut Made)) -> World {
    let mut w = World::honest();
    w.logs.iter_mut().for_each(|log| log.store(LATE, CHAT, &[103]));
    w.logs[1..].iter_mut().for_each(|log| _ = erase(log, "own", Destroyed, Some(103)));
    act(&mut w.logs[0]);
    w
}

fn assert_found(codes: &[&str], cases: &[fn(&mut Made)]) {
    for (n, act) in cases.iter().enumerate() {
        assert_eq!(world(*act).codes(), codes, "case {n}");
    }
}

#[test]
#[ignore = "slow"]
fn a_destruction_needs_a_cause_and_a_successor() {
    assert_found(
        &[],
        &[
            |l| _ = erase(l, "own", Destroyed, Some(103)),
            |l| _ = erase(l, "clear", Destroyed, None),
            |l| {
                erase(l, "own", Scheduled, None);
                erase(l, "own", Destroyed, Some(103));
            },
        ],
    );
    assert_found(
        &["destroyed_without_cause"],
        &[
            |l| {
                erase(l, "own", Destroyed, Some(103)).event =
                    Event::Erase { cause: "own".into(), authority: None }
            },
            |l| _ = erase(l, "own", Destroyed, None),
            |l| _ = erase(l, "own", Destroyed, Some(3)),
            |l| _ = erase(l, "own", Destroyed, Some(4)),
            |l| _ = erase(l, "accounts_closed", Destroyed, None),
            |l| destroy(l, Event::Expire {}, LATE),
            |l| destroy(l, Event::Abandon {}, LATE),
            |l| {
                l.freeze(LATE, EntryKind::Freeze);
                erase(l, "clear", Destroyed, None);
            },
            |l| {
                erase(l, "own", Scheduled, None);
                destroy(l, Event::Expire {}, LATE + DAY - 1);
            },
            |l| {
                l.put(erasure("chat"), LATE, |l| {
                    l.person(AccountId([1; 32]), PHONE);
                    l.keys(CHAT, &[3], Destroyed);
                });
            },
        ],
    );
    assert_found(
        &["destroyed_without_successor"],
        &[|l| {
            erase(l, "own", Scheduled, None);
            destroy(l, Event::Expire {}, LATE + DAY);
        }],
    );
}

#[test]
fn a_field_that_was_left_out_does_not_pass_for_an_erased_one() {
    let cases: [fn(&mut Made); 3] = [
        |l| {
            l.put(Event::Erase { cause: LoggedName::AccountsClosed, authority: None }, LATE, |l| {
                l.entry.keys.push(KeyLine::new(key(3), 0, Destroyed, None));
            });
        },
        |l| _ = l.put(Event::AccountClosed { agreed: Vec::new() }, LATE, |_| {}),
        |l| {
            l.read(LATE, 7, &[1]);
            let line = l.lines.last_mut().unwrap();
            line.entry.devices.clear();
            line.disclosed_fields.retain(|field| field.kind != DisclosedKind::Device);
        },
    ];
    for (n, act) in cases.into_iter().enumerate() {
        assert!(world(act).codes().contains(&"opening_withheld"), "case {n}");
    }
}

#[test]
fn only_a_legal_hold_excuses_an_overdue_deletion() {
    assert_found(&[], &[|l| hold(l, "hold")]);
    assert_found(
        &["deletion_overdue"],
        &[
            |_| {},
            |l| _ = erase(l, "own", Scheduled, None),
            |l| {
                hold(l, "hold");
                hold(l, "end_hold");
            },
        ],
    );
    // The hold also counts once the log no longer shows the share's chat.
    let mut w = world(|l| hold(l, "hold"));
    let stores = w.logs[0].lines.iter_mut().filter(|line| line.entry.kind() == EntryKind::Store);
    stores.for_each(|line| line.disclosed_fields.clear());
    assert!(!w.codes().contains(&"deletion_overdue"));
}

#[test]
fn a_cancellation_excuses_only_the_erasures_that_were_pending() {
    assert_found(
        &[],
        &[
            |l| {
                erase(l, "own", Scheduled, None);
                hold(l, "cancel_erasures");
            },
            |l| {
                erase(l, "own", KeyOutcome::ErasureBudget, None);
                hold(l, "cancel_erasures");
            },
        ],
    );
    assert_found(
        &["deletion_overdue"],
        &[
            |l| hold(l, "cancel_erasures"),
            |l| {
                erase(l, "own", Scheduled, None);
                hold(l, "cancel_erasures");
                erase(l, "own", Scheduled, None);
            },
        ],
    );
}

#[test]
fn keys_that_never_fit_their_timer_are_noted() {
    let mut w = World::honest();
    for _ in 0..2 {
        w.logs[0].put(Event::Store { version: 1, policies: [].into() }, LATE, |l| {
            l.entry.home = Some(home());
            l.keys(CHAT, &[70, 71, 72], KeyOutcome::TimerMismatch);
        });
    }
    // The custodian has caught up with the timer that this key was made for.
    w.logs.iter_mut().for_each(|log| log.store(LATE, CHAT, &[70]));
    let mut found = w.audit().findings;
    found.retain(|f| f.code.name() == "timer_mismatch");
    assert!(found.len() == 1 && found[0].what.starts_with("refused 2 keys of home"), "{found:?}");
    assert!(w.codes().is_empty());
}

#[test]
fn the_report_counts_a_deletion_once() {
    let w = world(|l| hold(l, "hold"));
    let figures = report(&w.audit(), &w.parties, &w.files()).figures;
    let total = |name| figures.iter().find(|f| f.name == name).unwrap().all.unwrap();
    assert_eq!(["deletions", "destroyed_deletion", "holds"].map(total), [1, 2, 1]);
}

#[test]
fn disclosed_fields_may_expire_after_364_days_and_no_earlier() {
    for (days, codes) in [(364, &[][..]), (363, &["opening_withheld"])] {
        let mut w = World::honest();
        let log = &mut w.logs[0];
        let size = log.lines.len() as u64;
        log.lines.iter_mut().for_each(|line| line.disclosed_fields.clear());
        log.put(Event::FieldsExpired { kept_from: size }, T0 + (10 + days) * DAY, |_| {});
        // The world's possession answer is older than this entry.
        let found = w.codes().into_iter().filter(|code| *code != "possession_unrecorded");
        assert_eq!(found.collect::<Vec<_>>(), codes);
    }
}

#[test]
fn only_a_custodian_that_a_move_replaces_needs_no_share_of_the_successor() {
    fn approve_move(log: &mut Made, names: [&str; 3]) {
        let children = names.map(|name| Structure::Leaf(custodian(name))).into();
        let identities = names.map(|name| (custodian(name), [name.as_bytes()[1]; 32])).into();
        let to = Policy::new(Structure::Gate { threshold: 2, children }, identities).unwrap();
        log.decide(LATE, testkit::approve_policy(&to).moving_from(policy().id()), &[1, 2]);
    }
    let is_reported = |act: fn(&mut Made)| world(act).codes().contains(&"destroyed_without_cause");
    assert!(!is_reported(|l| {
        approve_move(l, ["xa", "xb", "xc"]);
        erase(l, "own", Destroyed, Some(104));
    }));
    assert!(is_reported(|l| {
        approve_move(l, ["xa", "xb", "xc"]);
        erase(l, "own", Destroyed, None);
    }));
    assert!(is_reported(|l| {
        let own = l.name;
        approve_move(l, [own, "xb", "xc"]);
        erase(l, "own", Destroyed, Some(104));
    }));
}

#[test]
fn neither_a_bot_nor_a_removed_member_makes_the_end_of_a_chat_a_finding() {
    let cases: [(&[&str], bool); 3] = [
        (&["add_bo_as_admin", "leave"], true),
        (&["add_bo_as_bot", "close", "closed"], false),
        (&["add_bo", "remove_bo", "leave", "settle_chat"], false),
    ];
    for (changes, is_found) in cases {
        let mut w = World::honest();
        for change in changes.iter().copied() {
            match change {
                "settle_chat" => hold(&mut w.logs[0], change),
                _ => w.logs[0].steps(LATE, &[change]),
            }
        }
        erase(&mut w.logs[0], "accounts_closed", Destroyed, None);
        assert_eq!(w.codes().contains(&"destroyed_without_cause"), is_found, "{changes:?}");
    }
}
