//! Pruned logs, and the time until a freeze takes effect.

use super::world::*;
use quorate_core::types::*;
use quorate_log::{Event, *};

const LATE: u64 = T0 + 12 * DAY;

fn checkpoint_of(log: &Made, size: u64) -> CheckpointRef {
    CheckpointRef { log: custodian(log.name), size, root: LogRoot([1; 32]) }
}

/// Builds a world whose first log was audited at 300 entries, pruned, then extended.
fn pruned(kept_from: u64) -> World {
    let mut w = World::honest();
    let log = &mut w.logs[0];
    while log.lines.len() < 300 {
        log.put(Event::Expire {}, LATE, |_| {});
    }
    let audited = checkpoint_of(log, 300);
    let (auditor, name) = (AuditorId([7; 32]), "Treuhand".into());
    log.put(Event::AuditSigned { auditor, name, checkpoint: audited.clone() }, LATE, |_| {});
    log.put(Event::Pruned { kept_from, checkpoint: Some(audited) }, LATE, |_| {});
    log.read(LATE + 1, 7, &[1, 2]);
    w.journal();
    w
}

fn without_the_first_bundle(w: &World) -> Named {
    let mut files = w.files();
    let gone = ["logs/ch/tile/entries/000", "logs/ch/openings/0"];
    let before = files.0.len();
    files.0.retain(|name, _| !gone.contains(&name.as_str()));
    assert_eq!(files.0.len(), before - 2);
    files
}

#[test]
fn whoever_kept_what_was_pruned_can_tell_and_nobody_else() {
    let w = pruned(256);
    let kept = w.audit();
    assert!(kept.clean(), "{:#?}\n{:?}", kept.findings, kept.inconclusive);
    let first = w.audit_of(&without_the_first_bundle(&w)).unwrap();
    assert!(!first.clean());
    let counted: Vec<_> = first.findings.iter().filter(|f| f.counts()).collect();
    assert!(counted.is_empty(), "{counted:#?}");
    let [inconclusive] = &first.inconclusive[..] else { panic!("{:?}", first.inconclusive) };
    assert_eq!(inconclusive.whom, "ch");
    assert!(inconclusive.what.contains("entries 0 to 255 were pruned"));
    let ch = &first.logs[&custodian("ch")];
    assert_eq!((ch.read, ch.from, ch.tally.released["read"]), (true, 256, 2));
    assert!(first.margins.is_empty(), "a part of a log counts no shares");
    // Pruning without a log entry is reported.
    let mut silent = w;
    silent.logs[0].lines[301].entry.refused = Some("no".into());
    let silent = silent.audit_of(&without_the_first_bundle(&silent)).unwrap();
    assert!(silent.inconclusive[0].what.contains("no later one says"));
}

#[test]
fn pruning_past_the_last_audit_is_found() {
    assert_eq!(pruned(512).codes(), ["pruned_unaudited"]);
    let mut w = pruned(256);
    w.logs[0].lines[300].entry.refused = Some("no".into());
    assert_eq!(w.codes(), ["pruned_unaudited"]);
}

#[test]
fn time_to_unavailable_runs_until_enough_have_frozen() {
    let mut w = World::honest();
    let all = w.audit().unavailable;
    // Two of three at once, which is enough.
    assert_eq!(all.len(), 1);
    assert_eq!(all[0].unavailable_ms, Some(all[0].from_ms));
    assert_eq!(all[0].to_ms, Some(T0 + 9 * DAY + 1));
    w.logs[2].freeze(LATE, EntryKind::Freeze);
    w.logs[0].freeze(LATE + 4_000, EntryKind::Freeze);
    w.logs[0].freeze(LATE + HOUR, EntryKind::OfficerProposal);
    w.logs[2].freeze(LATE + 2 * HOUR, EntryKind::OfficerProposal);
    w.logs[1].freeze(LATE + 3 * HOUR, EntryKind::Freeze);
    let all = w.audit().unavailable;
    let [_, unavailable, alone] = &all[..] else { panic!("{all:#?}") };
    assert_eq!((unavailable.from_ms, unavailable.unavailable_ms), (LATE, Some(LATE + 4_000)));
    assert_eq!(unavailable.to_ms, Some(LATE + 2 * HOUR));
    assert!(unavailable.everything && unavailable.by == [custodian("ch"), custodian("sg")].into());
    assert_eq!((alone.unavailable_ms, alone.to_ms), (None, None));

    let period = crate::input::Period { from_ms: LATE + HOUR, to_ms: LATE + HOUR + 1 };
    let (inside, _) = w.examine_period(&w.files(), Default::default(), period).unwrap();
    assert_eq!(inside.unavailable, all[1..2], "a freeze counts in each period that it overlaps");
}
