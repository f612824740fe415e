//! Signed audits, log pruning and the homes' disclosure registers.

use super::officers::{DAY, carried, refused, signed_statement, submit_signed};
use super::*;
use quorate_authz::auditor::{Auditor, auditor_id};
use quorate_authz::membership::ReadRight;
use quorate_authz::officers::Action;
use quorate_log::publish::{Checkpoint, auditor_name, log_name, tile_hashes, tiles_of};
use quorate_log::{Event, HexBytes, NodeRows, root_at};

const YEAR: u64 = 365 * DAY;

fn auditor(n: u8) -> SigningKey {
    SigningKey::from_seed(&Secret::from_slice(&[n; 32]).unwrap())
}

/// Builds auditor `n`'s statement for the log with this size and root.
pub(super) fn signed(log: &str, size: u64, root: [u8; 32], n: u8) -> Command {
    let name = log_name(&DEPLOYMENT, &custodian(log));
    let mut note = Checkpoint::new(&name, size, root).to_note().unwrap();
    let id = auditor_id(&PublicKey(auditor(n).public()));
    note.add(note.cosign(&auditor_name(&id), &auditor(n), 1)).unwrap();
    let note = note.to_string();
    Command::Audits(Audits::Signed(AuditSigned { note }))
}

fn prune(kept_from: u64) -> Command {
    let keep_ms = YEAR;
    Command::Audits(Audits::Prune(Prune { kept_from, keep_ms }))
}

/// A log of over 800 entries, and auditor 9 admitted.
pub(super) fn grown() -> Bench {
    let mut b = Bench::ready();
    let admitted = Auditor {
        name: "Treuhand".into(),
        public: PublicKey(auditor(9).public()),
        expires_ms: T0 + 300 * DAY,
    };
    let act = Action::AdmitAuditor { auditor: admitted };
    assert!(carried(&b.effect(submit_signed(signed_statement(1, act, &[1, 2])))));
    for _ in 0..4 {
        b.effects(vec![expire(T0); 200]);
    }
    b
}

pub(super) fn root(b: &Bench, size: u64) -> [u8; 32] {
    root_at(&NodeRows(&b.kv), size).unwrap()
}

fn tiles(b: &Bench, size: u64) -> Vec<Vec<u8>> {
    let all = tiles_of(size).map(|t| tile_hashes(&NodeRows(&b.kv), &t).unwrap());
    all.collect()
}

#[test]
fn only_an_admitted_auditor_signs_for_a_log_and_only_for_what_it_has() {
    let mut b = grown();
    let good = root(&b, 600);
    let no = [
        (signed("ch", 600, good, 8), "no auditor"),
        (signed("is", 600, good, 9), "another log"),
        (signed("ch", 600, [7; 32], 9), "no such checkpoint"),
        (signed("ch", 9_000, good, 9), "no such checkpoint"),
    ];
    for (command, why) in no {
        let said = refused(&b.effect(command));
        assert!(said.contains(why), "{said}");
        assert_eq!(audited(&b.kv).unwrap(), None);
    }
    assert_eq!(b.effect(signed("ch", 600, good, 9)), Effect::Done);
    let entry = b.last_entry();
    assert!(matches!(entry.event, Event::AuditSigned { checkpoint, .. } if checkpoint.size == 600));
    assert_eq!(audited(&b.kv).unwrap().unwrap().name, "Treuhand");
    // The audited size never decreases, and an expired auditor cannot sign.
    let less = signed("ch", 300, root(&b, 300), 9);
    assert_eq!(b.effect(less), Effect::Unchanged);
    b.clock += 301 * DAY;
    let late = signed("ch", 700, root(&b, 700), 9);
    assert!(refused(&b.effect(late)).contains("no auditor"));
    assert_eq!(audited(&b.kv).unwrap().unwrap().checkpoint.size, 600);
}

#[test]
fn entries_go_when_they_are_old_and_audited_and_their_hashes_stay() {
    let mut b = grown();
    assert!(refused(&b.effect(prune(256))).contains("no auditor"));
    b.effect(signed("ch", 600, root(&b, 600), 9));
    assert_eq!(due_for_pruning(&b.kv, b.clock, YEAR).unwrap(), None);
    assert!(refused(&b.effect(prune(256))).contains("younger"));
    b.clock += YEAR;
    let due = due_for_pruning(&b.kv, b.clock, YEAR).unwrap().unwrap();
    assert_eq!(due.kept_from, 512, "whole bundles, and not past the audit");
    for (kept_from, why) in [(768, "beyond"), (300, "bundles"), (0, "bundles")] {
        assert!(refused(&b.effect(prune(kept_from))).contains(why));
    }
    let size = Log::load(&b.kv).unwrap().size();
    let before = tiles(&b, size);
    // The bench compares the root with that of all hashes after each command.
    assert_eq!(b.effect(Command::Audits(Audits::Prune(due))), Effect::Done);
    assert_eq!(tiles(&b, size), before);
    assert_eq!(kept_from(&b.kv).unwrap(), 512);
    for gone in [0, 511] {
        assert_eq!(quorate_log::entry_bytes(&b.kv, gone).unwrap(), None);
        assert!(quorate_log::disclosed_fields(&b.kv, gone).unwrap().is_empty());
    }
    assert!(quorate_log::entry_bytes(&b.kv, 512).unwrap().is_some());
    assert_eq!(due_for_pruning(&b.kv, b.clock, YEAR).unwrap(), None);
    // A witness that cosigned nothing is still late.
    assert!(uncosigned_since(&b.kv, 0).unwrap().is_some());
}

#[test]
fn rows_about_people_expire_although_their_entries_were_pruned_early() {
    let mut b = grown();
    let start_ms = b.clock;
    let keys = [1, 2, 3].map(|n| tables::MEMBERSHIP.key((person(), chat(n))));
    for (key, until_ms) in keys.iter().zip([Some(start_ms), Some(start_ms + 30 * DAY), None]) {
        let period = rows::MembershipPeriod { from_ms: start_ms, until_ms, restricted_by: None };
        b.kv.0.insert(key.clone(), codec::encode(1, &period));
    }
    b.effect(signed("ch", 600, root(&b, 600), 9));
    let early = Prune { kept_from: 512, keep_ms: 0 };
    assert_eq!(b.effect(Command::Audits(Audits::Prune(early))), Effect::Done);
    for (age_ms, expired) in [(363 * DAY, false), (364 * DAY, true)] {
        b.clock = start_ms + age_ms;
        assert_eq!(fields_are_due(&b.kv, b.clock).unwrap(), expired);
        b.effect(Command::Audits(Audits::ExpireFields));
        assert!(!fields_are_due(&b.kv, b.clock).unwrap());
        assert!(
            matches!(b.last_entry().event, Event::FieldsExpired { kept_from } if (kept_from > 0) == expired)
        );
        assert_eq!(keys.each_ref().map(|key| b.kv.0.contains_key(key)), [!expired, true, true]);
    }
}

#[test]
fn a_checkpoint_must_name_the_last_one_and_may_come_after_a_restore() {
    let mut b = Bench::ready();
    let grew = |ca, number, previous: u8, hash: u8| {
        let tip = RegisterCheckpoint {
            number,
            previous: [previous; 32],
            hash: [hash; 32],
            disclosure: None,
        };
        let home = home("ae");
        Command::Audits(Audits::Register(RegisterTip { home, ca, tip }))
    };
    assert!(refused(&b.effect(grew([0; 32], 1, 0, 1))).contains("home_not_approved"));
    assert!(refused(&b.effect(grew(CA, 0, 0, 2))).contains("follow"));
    assert_eq!(b.effect(grew(CA, 1, 0, 1)), Effect::Done);
    let entry = b.last_entry();
    assert_eq!(
        entry.event,
        Event::HomeCheckpoint { number: 1, hash: HexBytes([1; 32]), disclosure: None }
    );
    assert_eq!(b.effect(grew(CA, 1, 0, 1)), Effect::Unchanged);
    // Conflicting entries: a different hash, or a different predecessor.
    for (number, previous, hash) in [(1, 0, 7), (2, 7, 8)] {
        assert!(refused(&b.effect(grew(CA, number, previous, hash))).contains("follow"));
    }
    assert_eq!(b.effect(grew(CA, 5, 1, 5)), Effect::Done);
    assert_eq!(b.effect(grew(CA, 2, 5, 2)), Effect::Done);
    let row = register_row(&b.kv, &home("ae")).unwrap().unwrap();
    assert_eq!((row.number, row.hash), (2, [2; 32]));
    assert_eq!(register_row(&b.kv, &home("af")).unwrap(), None);

    let before = b.last_entry().index;
    // `Bench::effect` requires an entry for each command.
    for _ in 0..100 {
        let bytes = Proposal::new(b.clock, vec![grew(CA, 0, 2, 9)], &mut b.rng).encode();
        b.index += 1;
        b.machine.apply(&mut b.kv, Position { term: 1, index: b.index }, &bytes).unwrap();
    }
    assert!(b.last_entry().index - before < 50, "refusals fill the log");
}

#[test]
fn a_sweep_removes_only_ended_holds_and_roles_that_were_lost_a_year_ago() {
    let mut b = grown();
    let (start_ms, key) = (b.clock, (person(), chat(1)));
    for (n, days) in [(1, 30), (2, 400)] {
        let hold = crate::state::rows::HoldRow { until_ms: start_ms + days * DAY };
        tables::HOLD.put(&mut b.kv, chat(n), &hold).unwrap();
    }
    let recent = (Role::Member, (ReadRight::From(0), start_ms + 30 * DAY));
    tables::FORMER_ROLE
        .put(&mut b.kv, key, &[recent, (Role::Admin, (ReadRight::From(0), start_ms))].into())
        .unwrap();
    b.effect(signed("ch", 600, root(&b, 600), 9));
    b.effect(Command::Audits(Audits::Prune(Prune { kept_from: 512, keep_ms: 0 })));
    b.clock = start_ms + 364 * DAY;
    b.effect(Command::Audits(Audits::ExpireFields));
    assert_eq!(tables::HOLD.all().keys(&b.kv, 9).unwrap(), [chat(2)]);
    assert_eq!(tables::FORMER_ROLE.get(&b.kv, key).unwrap(), Some([recent].into()));
}
