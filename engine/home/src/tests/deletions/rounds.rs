//! A statement opens each key that its deletion must replace, and none that stays.

use super::backups::finish_restore;
use super::pending::{cancel, over_the_limit};
use super::scene::{Scene, signed};
use crate::command::{BackupStep, Command, DeletionStep, Reply, TimerStep};
use crate::deletion::read::{deletion, deletion_for, retired_ids};
use crate::tests::fixtures::*;
use crate::tests::objects::upload;
use crate::{COLLECTION_MS_MAX, REKEY_INTERVAL_MS, read};
use proptest::prelude::*;
use quorate_authz::deletion::DeletionScope::{Anyone, Clear, Former, Rekey};
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::deletion::{Deletion, Mandate};
use quorate_core::types::{Dates, EpochNo};
use quorate_protocol::api::DeletionLevel::Purged;
use quorate_protocol::erasure::{EraseOutcome, KeptReason};

/// A dialogue in which account 1 wrote "1" to "3".
fn written() -> Scene {
    let mut s = Scene::dialogue();
    (1..=3).for_each(|n| _ = s.write(1, &n.to_string()));
    s
}

/// Whether custodians release the epoch's present key for the statement.
fn opens(s: &Scene, d: &Deletion, epoch: EpochNo) -> bool {
    let row = read::epoch(&s.shard.kv, &s.chat, epoch).unwrap().unwrap();
    d.reach(epoch, &row.terms).is_ok()
}

/// Does the leader's next step, and checks that it has a mandate for each key that it needs.
fn work(s: &mut Scene) -> bool {
    for epoch in 0..s.row().next_epoch() {
        let Some(pending) = s.rekey(epoch).pending else { continue };
        let has_mandate = pending.causes.iter().any(|id| {
            let row = deletion(&s.shard.kv, &s.chat, id).unwrap().unwrap();
            opens(s, Mandate::read(&row.statement).unwrap().deletion(), epoch)
        });
        assert!(has_mandate, "no cause opens epoch {epoch}");
    }
    s.work()
}

fn finish(s: &mut Scene) {
    for _ in 0..2 {
        s.now += COLLECTION_MS_MAX;
        assert!((0..10_000).any(|_| !work(s)));
    }
}

#[test]
fn two_deletions_in_one_epoch_both_end_whichever_step_lies_between_them() {
    for (steps, crashes) in (0..7).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut s = written();
        let keys = s.holders.len();
        let [first, early] = [1, 2].map(|id| s.statement(1, Anyone, &[id]));
        s.submit(&first, true).unwrap();
        (0..steps).for_each(|_| assert!(work(&mut s)));
        let refusal = s.clone().submit(&early, true).err();
        assert_eq!(refusal.as_deref(), (steps > 0).then_some("epochs"));
        let second = s.planned(early);
        s.submit(&second, true).unwrap();
        // The repetition has an old round, and must not displace the second statement.
        s.submit(&first, true).unwrap();
        if crashes {
            s.crash();
        }
        finish(&mut s);
        assert!(!opens(&s, &first, 0) && !opens(&s, &second, 0), "after {steps} steps");
        assert!(s.exposed().iter().eq(["3", "profile"]));
        assert!(crashes || s.holders.len() == keys + 1 + usize::from(steps > 0));
    }
}

#[test]
fn a_new_key_of_an_earlier_round_is_refused() {
    let mut s = written();
    s.delete(1, Anyone, &[1]);
    assert!(s.work() && s.work(), "it pauses, and makes the list");
    let mut control = s.clone();
    assert!(control.work() && control.rekey(0).successor.is_some());
    s.step(DeletionStep::Pause(s.opener(0).key()));
    assert!(s.work() && s.rekey(0).successor.is_none());
}

#[test]
fn an_edits_new_key_stays_open_to_a_pending_deletion_but_not_to_the_edit() {
    let mut s = written();
    let pending = Deletion { pending: true, ..s.statement(2, Anyone, &[1]) };
    let id = over_the_limit(&mut s, |s| s.submit(&pending, true)).unwrap();
    let edit = s.statement(1, Former, &[2]);
    s.edit(&edit, (2, 0), "edited").unwrap();
    finish(&mut s);
    assert!(opens(&s, &pending, 0) && !opens(&s, &edit, 0));
    let mut cancelled = s.clone();
    s.end_pending();
    finish(&mut s);
    assert!(s.level(&id) == Purged && !opens(&s, &pending, 0));

    cancel(&mut cancelled, 1, id).unwrap();
    cancelled.delete(1, Anyone, &[3]);
    finish(&mut cancelled);
    assert!(!opens(&cancelled, &pending, 0));
}

#[test]
fn a_cancellation_closes_the_key_that_it_kept_open_to_a_finished_deletion() {
    for steps in 0..13 {
        let mut s = written();
        let [(first, _), (_, second)] = [1, 2].map(|id| {
            s.now += PENDING_MS / 2;
            let d = Deletion { pending: true, ..s.statement(2, Anyone, &[id]) };
            let id = over_the_limit(&mut s, |s| s.submit(&d, true)).unwrap();
            (d, id)
        });
        s.now += PENDING_MS / 2;
        s.apply(Command::Sweep);
        (0..steps).for_each(|_| assert!(work(&mut s)));
        assert!(opens(&s, &first, 0), "the control");
        cancel(&mut s, 1, second).unwrap();
        finish(&mut s);
        assert!(!opens(&s, &first, 0) && s.rekey(0).carried_out.is_none(), "after {steps} steps");
        assert_eq!(s.texts(1), ["profile", "2", "3"]);
    }
}

#[test]
fn a_seen_object_holds_the_round_back_until_its_timer_ends_even_if_it_is_gone() {
    let mut s = written();
    let key = s.open_key();
    let objects = vec![upload(&mut s.shard, s.now, key, 1)];
    let [own, seen] = [1, 2]
        .map(|by| s.planned(Deletion { objects: objects.clone(), ..s.statement(by, Anyone, &[]) }));
    s.apply(Command::Timer(TimerStep::Seen { deletion: signed(&seen, 2, true), ttl_s: 60 }));
    let id = s.submit(&own, true).unwrap();
    finish(&mut s);
    assert!(s.level(&id) == Purged && opens(&s, &seen, 0));
    s.apply(Command::Sweep);
    finish(&mut s);
    assert!(!opens(&s, &seen, 0) && !opens(&s, &own, 0));
}

#[test]
fn a_repeated_statement_opens_the_backups_key_and_no_new_one() {
    let mut s = written();
    // The lost home's clock was ahead.
    let d = Deletion { epochs: vec![(0, 1 << 40)], ..s.statement(1, Anyone, &[1]) };
    finish_restore(&mut s, &[d.sign(&signer(1)).unwrap()]);
    assert!(opens(&s, &d, 0));
    s.apply(Command::Backup(BackupStep::Disable));
    finish(&mut s);
    assert!(!opens(&s, &d, 0) && !s.exposed().contains("1"));
}

#[test]
fn only_a_key_that_must_be_replaced_needs_its_date() {
    let mut s = written();
    let old = Some(Dates { from: 0, to: 2 });
    s.age_first_epoch();
    // Epoch 0 gets a stain when it closes, weeks after its last write.
    s.crash();
    s.next_epoch();
    let new = s.write(1, "new");
    s.delete(1, Anyone, &[new]);
    for too_few in [None, Some(Dates { from: 2, to: 9 })] {
        let d = Deletion { old: too_few, ..s.statement(1, Anyone, &[1]) };
        assert_eq!(s.submit(&d, true).unwrap_err(), "date_not_named");
    }
    s.edit(&Deletion { old, ..s.statement(1, Former, &[1]) }, (1, 0), "edited").unwrap();
    finish(&mut s);
    let d = s.statement(1, Anyone, &[1]);
    let id = s.submit(&d, true).unwrap();
    finish(&mut s);
    assert_eq!((d.round(0), s.level(&id)), (Some(0), Purged));
}

#[test]
fn a_rekey_names_the_epochs_that_wait_for_a_key_or_whose_erasure_was_cancelled() {
    let mut s = written();
    let retry = |s: &mut Scene| s.submit(&s.statement(2, Rekey, &[]), true);
    assert_eq!(retry(&mut s).unwrap_err(), "NotFound");
    s.delete(1, Anyone, &[1]);
    let cause = retry(&mut s).unwrap();
    assert!(s.rekey(0).pending.unwrap().causes.contains(&cause));
    finish(&mut s);
    assert_eq!(s.texts(1), ["profile", "2", "3"]);
    let old = retired_ids(&s.shard.kv, None, None, 1).unwrap()[0];
    for (why, helps) in [(KeptReason::Frozen, false), (KeptReason::Cancelled, true)] {
        let answers = vec![(old, EraseOutcome::Kept(why))];
        s.step(DeletionStep::Erased { custodian: id("ch"), answers });
        assert_eq!(retry(&mut s).is_ok(), helps);
    }
}

#[test]
fn another_admin_retries_a_clear_but_sees_no_other_deletion() {
    let mut s = written();
    let (single, clear) = (s.delete(1, Anyone, &[1]), s.statement(1, Clear, &[]));
    let hash = s.submit(&clear, true).unwrap().hash;
    s.end_pending();
    assert_eq!(deletion_for(&s.shard.kv, &s.chat, account(2), single.hash), Ok(None));
    for (by, reply) in [(3, Reply::NotFound), (2, Reply::Done)] {
        let Deletion { account, device, at_ms, .. } = s.statement(by, Clear, &[]);
        let again = Deletion { account, device, at_ms, retry: true, ..clear.clone() };
        assert_eq!(s.step(DeletionStep::Retry(hash, signed(&again, by, false))), reply);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn no_deletion_is_stranded_and_no_finished_one_opens_a_key_that_stays(
        ops in prop::collection::vec((0..12u8, 0..60usize), 10..40),
    ) {
        let (mut s, mut live, mut done) = (written(), vec![1, 2, 3], Vec::new());
        for (n, (op, pick)) in ops.into_iter().enumerate() {
            s.now += REKEY_INTERVAL_MS;
            match (op, pick.checked_rem(live.len())) {
                (0..2, _) => live.push(s.write(1, &format!("new {n}"))),
                (2..4, Some(at)) => {
                    let d = s.statement(1, Anyone, &[live.remove(at)]);
                    done.push((s.submit(&d, pick < 40).unwrap(), d));
                }
                (4, Some(at)) => {
                    let d = Deletion { pending: true, ..s.statement(2, Anyone, &[live.remove(at)]) };
                    done.push((over_the_limit(&mut s, |s| s.submit(&d, true)).unwrap(), d));
                }
                (5, Some(at)) => {
                    let (id, d) = (live[at], s.statement(1, Former, &live[at..=at]));
                    let revision = read::header(&s.shard.kv, &s.chat, id).unwrap().unwrap().revision;
                    done.push((s.edit(&d, (id, revision), &format!("edit {n}")).unwrap(), d));
                }
                (6, _) => _ = s.next_epoch(),
                (7, _) => s.crash(),
                (8, _) => {
                    s.end_pending();
                    s.next_epoch();
                }
                _ => (0..=pick % 6).for_each(|_| _ = work(&mut s)),
            }
        }
        s.end_pending();
        finish(&mut s);
        for (id, d) in &done {
            prop_assert_eq!(s.level(id), Purged);
            prop_assert!(!d.epoch_numbers().any(|epoch| opens(&s, d, epoch)), "{:?}", d);
        }
    }
}
