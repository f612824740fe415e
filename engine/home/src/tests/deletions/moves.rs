//! Moves of shares, alone and together with deletions.

use super::holds::report;
use super::scene::Scene;
use crate::backup::compare::is_missed;
use crate::command::{
    BackupStep, Command, DeletionStep, EpochIntent, MoveStep, Reply, RestoreStep, SetPolicy,
    StartMove, SwitchBatch, TimerStep,
};
use crate::deletion::holds;
use crate::moves::decide::{KeyVerdict, NewerSplits, judge_key, may_leave_out, newer_splits, plan};
use crate::moves::state;
use crate::read;
use crate::rows::{ShardPhase, table};
use crate::tests::fixtures::*;
use quorate_authz::deletion::DeletionScope::{Anyone, Chat, Clear};
use quorate_authz::membership::ChatKind;
use quorate_core::policy::Policy;
use quorate_core::types::{HomeId, KeyEpoch, PROFILE_EPOCH};
use quorate_protocol::api::DeletionLevel::{Hidden, Purged, Unreadable};
use quorate_protocol::api::moves::{MovePace, MoveProgress, MoveState};
use quorate_protocol::peer::{ChainId, KeyRef};
use quorate_protocol::reshare::{
    Batch, Confirmation, Holding, KeyRefusal, MovedKey, Signed, Transcript,
};
use std::collections::BTreeSet;

const OLD: [&str; 6] = ["br", "ch", "de", "is", "nl", "sg"];
const NEW: [&str; 3] = ["ca", "jp", "nz"];

fn new_policy() -> Policy {
    policy_of(flat(2, &NEW))
}

fn setting(policy: &Policy) -> SetPolicy {
    SetPolicy { canonical: policy.canonical(), margins: MARGINS }
}

/// A chat with two keys whose move has started. One share of the second is still in the outbox.
fn started() -> Scene {
    let mut s = Scene::with_profile_only(ChatKind::Dialogue { with: account(2) });
    s.up.remove(&id("sg"));
    s.next_epoch();
    assert_eq!(s.start(1), Reply::Done);
    s
}

impl Scene {
    fn do_move(&mut self, step: MoveStep) -> Reply {
        self.apply(Command::Move(step))
    }

    fn start(&mut self, id: u64) -> Reply {
        let (policy, (text, lost)) = (setting(&new_policy()), Default::default());
        self.do_move(MoveStep::Start(StartMove {
            id,
            policy,
            text,
            refresh: true,
            lost,
            keys_per_second: 1,
        }))
    }

    fn progress(&self) -> MoveProgress {
        state::progress(&self.shard.kv).unwrap()
    }

    fn keys(&self) -> Vec<MovedKey> {
        let (mut cursor, mut keys) = (Vec::new(), Vec::new());
        loop {
            let page = state::next_splits(&self.shard.kv, &mut cursor, 1).unwrap();
            keys.extend(page.into_iter().map(|(key, _)| key));
            if cursor.is_empty() {
                return keys;
            }
        }
    }

    fn batch(&self, generation: u64, dealers: &[&str]) -> SwitchBatch {
        let (from, to, keys) = (policy().canonical(), new_policy().canonical(), self.keys());
        let body = Confirmation {
            transcript: Transcript { dealers: set(dealers), hash: [0; 32] },
            entry: 0,
        };
        SwitchBatch {
            move_number: 1,
            confirmations: NEW
                .map(|c| Signed { custodian: id(c), body: body.clone(), signature: Vec::new() })
                .into(),
            commitments: vec![vec![7; 32 * keys.len()].into(); 3],
            batch: Batch {
                deployment: DEPLOYMENT,
                home: HomeId::new("ae").unwrap(),
                from,
                to,
                generation,
                keys,
            },
            cursor: Vec::new(),
            is_doubtful: false,
        }
    }

    fn switch(&mut self, batch: SwitchBatch) -> bool {
        self.do_move(MoveStep::Switch(Box::new(batch))) == Reply::Done
    }

    /// Has custodians destroy what the home asks them to.
    fn retire(&mut self, batch: u64, custodians: &[&str]) {
        let keep = state::retire_request(&self.shard.kv, batch).unwrap().unwrap().keep;
        self.do_move(MoveStep::Retired(
            custodians.iter().map(|c| (id(c), batch, Some(keep.clone()))).collect(),
        ));
    }
}

#[test]
fn a_batch_switches_only_with_all_confirmations_and_the_move_ends_with_all_attestations() {
    let mut s = started();
    let (batch, mut unconfirmed) = (s.batch(5, &OLD), s.batch(5, &OLD));
    unconfirmed.confirmations.pop();
    assert!(!s.switch(unconfirmed) && !s.switch(SwitchBatch { move_number: 0, ..batch.clone() }));
    s.do_move(MoveStep::Pace(MovePace { paused: true, keys_per_second: None }));
    assert!(!s.switch(batch.clone()));
    assert_eq!((s.progress().remaining, state::retiring(&s.shard.kv).unwrap()), (2, vec![]));
    assert_eq!(read::meta(&s.shard.kv).unwrap().outbox, 1);

    s.start(2);
    let of_former_leader = s.batch(9, &OLD);
    assert!(s.switch(batch) && s.switch(of_former_leader));
    assert!(s.keys().iter().all(|key| key.generation == 5));
    assert_eq!(state::retire_request(&s.shard.kv, 9).unwrap().unwrap().keep.len(), 2);
    assert_eq!(read::meta(&s.shard.kv).unwrap().outbox, 0);
    s.retire(5, &OLD);
    assert_eq!(s.progress().state, MoveState::Retiring);
    s.retire(5, &NEW);
    s.start(2);
    assert_eq!((s.progress().state, s.progress().moved), (MoveState::Finished, 2));
    assert_eq!(state::retire_request(&s.shard.kv, 5).unwrap(), None);

    s.apply(Command::SetPolicy(setting(&policy())));
    assert_eq!(read::meta(&s.shard.kv).unwrap().policy, Some(new_policy().id()));
    s.next_epoch();
    assert_eq!(s.progress().remaining, 1, "a key that was split just before the start");
}

#[test]
fn after_a_move_the_former_custodians_hold_only_keys_that_are_already_preserved() {
    for has_preserved_key in [false, true] {
        let mut s = Scene::new(ChatKind::Own);
        let chat = s.chat;
        assert!(report(&mut s, chat, &OLD));
        if has_preserved_key {
            s.write(1, "evidence");
            s.delete(1, Clear, &[]);
        }
        s.start(1);
        assert!(report(&mut s, chat, &OLD));
        assert!(s.switch(s.batch(5, &OLD)));
        assert_eq!(report(&mut s, chat, &OLD), has_preserved_key);
        assert_eq!(holds::count(&s.shard.kv, 9).unwrap(), 0);
        assert!(report(&mut s, chat, &NEW));
        assert_eq!(holds::count(&s.shard.kv, 9).unwrap(), 1);
    }
}

#[test]
fn the_former_custodians_are_needed_while_they_can_open_a_preserved_key() {
    let needed = |s: &Scene| state::needed_custodians(&s.shard.kv).unwrap();
    let mut s = Scene::new(ChatKind::Own);
    let chat = s.chat;
    assert!(report(&mut s, chat, &OLD));
    s.write(1, "evidence");
    s.delete(1, Clear, &[]);
    s.start(1);
    assert!(s.switch(s.batch(5, &OLD)));
    s.retire(5, &OLD);
    s.retire(5, &NEW);
    assert_eq!(s.progress().state, MoveState::Finished);
    assert_eq!(needed(&s), &policy().custodians() | &new_policy().custodians());
    s.step(DeletionStep::Hold(chat, set(&OLD[..1])));
    assert_eq!(needed(&s), new_policy().custodians());
}

#[test]
fn a_moved_chat_is_queued_for_each_new_custodian() {
    let mut s = started();
    assert!(s.switch(s.batch(5, &OLD)));
    let chain = ChainId::Chat(s.keys()[0].chat);
    let queued = table::UNDELIVERED.all().keys(&s.shard.kv, 9).unwrap();
    assert_eq!(queued, NEW.map(|name| (id(name), chain)));
}

#[test]
fn only_a_move_changes_the_policy_and_frees_a_custodian() {
    let needed = |s: &Scene| state::needed_custodians(&s.shard.kv).unwrap();
    let (old, new) = (policy().custodians(), new_policy().custodians());
    let mut s = Scene::dialogue();
    s.apply(Command::SetPolicy(setting(&new_policy())));
    assert_eq!(needed(&s), old);
    s.start(1);
    assert_eq!(needed(&s), &old | &new);
    let batch = s.batch(5, &OLD);
    assert!(s.switch(batch));
    assert_eq!(needed(&s), &old | &new, "old shares are left");
    s.retire(5, &OLD);
    assert_eq!(needed(&s), new);
}

#[test]
fn without_redundancy_old_shares_stay_until_a_first_read() {
    let mut s = started();
    let before = s.keys();
    assert!(s.switch(s.batch(5, &["br", "ch", "is"])));
    assert_eq!((s.progress().state, s.progress().unproven), (MoveState::Finished, 2));
    s.do_move(MoveStep::Proven(before.clone()));
    assert_eq!(s.progress().unproven, 2, "reads of the old generation prove nothing");

    s.do_move(MoveStep::Proven(vec![s.keys()[0]]));
    s.do_move(MoveStep::Revert { key: s.keys()[1], opened: 0 });
    assert_eq!((s.keys()[1], s.progress().remaining), (before[1], 1));
    assert_eq!(
        state::retire_request(&s.shard.kv, 5).unwrap().unwrap().keep,
        [before[1].key_id].into()
    );
    s.retire(5, &OLD);
    assert_eq!(state::retiring(&s.shard.kv).unwrap(), NEW.map(id));
}

#[test]
fn no_order_of_reads_and_a_refresh_destroys_the_shares_from_before_a_lie() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut s = started();
        let right = s.keys();
        assert!(s.switch(s.batch(5, &["br", "ch", "is"])));
        let wrong = s.keys();
        s.start(2);
        // All dealers agree on the wrong shares, so this batch has redundancy.
        let mut refresh = SwitchBatch { move_number: 2, ..s.batch(9, &NEW) };
        refresh.batch.from = new_policy().canonical();
        let steps = [
            MoveStep::Revert { key: wrong[0], opened: 0 },
            MoveStep::Proven(right.clone()),
            MoveStep::Switch(Box::new(refresh)),
        ];
        order.iter().for_each(|n| assert_eq!(s.do_move(steps[*n].clone()), Reply::Done));
        for batch in [5, 9] {
            let request = state::retire_request(&s.shard.kv, batch).unwrap().unwrap();
            assert!(request.keep.contains(&right[0].key_id), "{order:?}, batch {batch}");
        }
    }
}

#[test]
fn a_deletion_counts_every_custodian_that_may_hold_any_generation() {
    let level = |mut s: Scene, erasing: &[&str]| {
        let deletion = s.delete(1, Chat, &[]);
        s.up = set(erasing);
        s.finish();
        assert_eq!(state::key_counts(&s.shard.kv).unwrap(), []);
        assert!(s.old_keys(&deletion)[0].opens_with(&set(&OLD)), "old disks still count");
        s.level(&deletion)
    };
    let (mut s, all) = (started(), [&OLD[..], &NEW].concat());
    assert_eq!((level(s.clone(), &OLD), level(s.clone(), &all)), (Hidden, Purged));
    assert!(s.switch(s.batch(5, &OLD)));
    assert_eq!((level(s.clone(), &NEW), level(s.clone(), &all)), (Hidden, Purged));
    s.retire(5, &OLD[..5]);
    let mut lost = s.clone();
    lost.do_move(MoveStep::Retired(vec![(id("sg"), 5, None)]));
    s.retire(5, &["sg"]);
    assert_eq!((level(lost, &NEW), level(s, &NEW)), (Unreadable, Purged));
}

#[test]
fn the_fault_tolerance_follows_moved_keys_and_a_move_makes_up_for_a_rollback() {
    let mut s = started();
    let all = [&OLD[..], &NEW].concat();
    assert_eq!(s.tolerance(&all, 0).lowest, Some(1), "sg lacks a share");
    assert_eq!(s.tolerance(&NEW, 0).without_quorum, 2, "no key has moved yet");
    let rolled_back = s.tolerance(&all, s.now - 1);
    assert_eq!((rolled_back.lowest, rolled_back.rolled_back), (Some(0), set(&["br"])));

    assert!(s.switch(s.batch(5, &OLD)));
    let at = |rollback_ms| s.tolerance(&NEW, rollback_ms).lowest;
    assert_eq!([at(0), at(s.now - 1), at(s.now + 1)], [Some(1), Some(1), Some(0)]);
}

#[test]
fn a_plan_compares_fault_tolerance_without_the_lost_custodians() {
    let obstacles = |lost: &[&str], may_lower| {
        plan(&[(policy(), 1)], &new_policy(), &set(lost), may_lower).obstacles.concat()
    };
    assert!(obstacles(&[], false).contains("falls from 2 to 1"));
    assert_eq!([obstacles(&[], true), obstacles(&["sg"], false)], ["", ""]);
    assert!(obstacles(&["br", "ch", "is"], true).contains("cannot open any key"));
    assert!(obstacles(&["nz"], true).contains("names nz, declared lost"));
}

#[test]
fn no_single_custodian_is_bypassed_or_believed() {
    let [ca, jp, _] = NEW.map(id);
    let verdict = |why| judge_key([(&ca, KeyRefusal::NotHeld), (&jp, why)].into_iter());
    assert_eq!(
        verdict(KeyRefusal::Damaged),
        KeyVerdict::Without(BTreeSet::from([ca.clone(), jp.clone()]))
    );
    assert_eq!(verdict(KeyRefusal::Frozen), KeyVerdict::Wait(jp.clone(), KeyRefusal::Frozen));
    assert_eq!(verdict(KeyRefusal::Destroyed), KeyVerdict::Shredded(jp.clone()));

    let key = started().keys()[0];
    let holding = |all: &[u64]| Holding {
        origin: key.origin,
        shares: all.iter().map(|g| (*g, new_policy().id(), [0; 32])).collect(),
    };
    let newest = |known: Policy| {
        newer_splits(
            &key,
            &[known],
            [(&ca, &holding(&[3, 5, 9])), (&jp, &holding(&[3, 5]))].into_iter(),
            &BTreeSet::new(),
        )
        .usable
        .first()
        .map(|s| s.generation)
    };
    assert_eq!((newest(new_policy()), newest(policy())), (Some(5), None));
}

/// Returns what a restored home finds of `key`, if the new custodians report these generations.
fn found(key: &MovedKey, generations: [&[u64]; 3], silent: &[&str]) -> NewerSplits {
    let held = generations.map(|all| Holding {
        origin: key.origin,
        shares: all.iter().map(|g| (*g, new_policy().id(), [0; 32])).collect(),
    });
    newer_splits(key, &[new_policy(), policy()], NEW.map(id).iter().zip(&held), &set(silent))
}

#[test]
fn a_generation_that_was_stored_in_part_does_not_hide_a_complete_one() {
    let key = started().keys()[0];
    let order =
        |held| Vec::from_iter(found(&key, held, &[]).usable.iter().map(|split| split.generation));
    assert_eq!(order([&[3, 5, 9], &[3, 5, 9], &[3, 5]]), [5, 3, 9]);
    assert_eq!(order([&[3, 5, 9], &[3, 5, 9], &[9]]), [9, 5, 3]);
    assert_eq!(order([&[3, 5, 9], &[3, 5], &[]]), [5, 3]);
}

#[test]
fn a_move_doubts_its_source_whenever_another_generation_could_be_the_right_one() {
    let key = started().keys()[0];
    let held: [&[u64]; 4] = [&[], &[3], &[5], &[3, 5]];
    for n in 0..64 {
        let whole = found(&key, [held[n % 4], held[n / 4 % 4], held[n / 16]], &[]);
        let all = &whole.usable;
        for own in [None, Some(0)] {
            for opened in [None, Some(0), Some(3), Some(5)] {
                let (mut rest, case) = (whole.clone(), format!("{all:?} {own:?} {opened:?}"));
                let is_found = all.iter().any(|split| Some(split.generation) == opened);
                let Some(source) = rest.take_source(own, opened) else {
                    let is_none_better = own == opened || all.iter().all(|s| !s.exposes_liars);
                    assert!(
                        all.is_empty() || own.is_some() && is_none_better && !is_found,
                        "{case}"
                    );
                    continue;
                };
                let is_proven = Some(source.split.generation) == opened;
                let is_alone = rest.usable.is_empty() && own.is_none() && opened.is_none();
                assert_eq!((is_proven, rest.usable.len() + 1), (is_found, all.len()), "{case}");
                assert_eq!(source.is_doubtful, !is_proven && !is_alone, "{case}");
                assert!(own.is_none() || own != opened, "{case}");
            }
        }
    }
}

#[test]
fn a_move_doubts_its_source_if_silent_custodians_could_complete_another_generation() {
    let key = started().keys()[0];
    let is_doubtful =
        |held, silent| found(&key, held, silent).take_source(None, None).unwrap().is_doubtful;
    assert!(is_doubtful([&[3, 5], &[5], &[]], &["nz"]));
    assert!(is_doubtful([&[5], &[5], &[5]], &OLD));
    assert!(!is_doubtful([&[5], &[5], &[]], &["nz"]));
    assert!(!is_doubtful([&[3, 5], &[5], &[5]], &["sg"]));
}

#[test]
fn a_move_awaits_exactly_the_silent_custodians_that_could_complete_a_generation() {
    let key = started().keys()[0];
    let awaited = |held, silent| found(&key, held, silent).awaited;
    assert_eq!(awaited([&[5], &[], &[]], &["nz", "sg"]), set(&["nz"]));
    assert_eq!(awaited([&[], &[], &[]], &OLD), set(&OLD));
    assert_eq!(awaited([&[], &[], &[]], &["nz"]), set(&[]));
    assert_eq!(awaited([&[5], &[], &[]], &["sg"]), set(&[]));
}

#[test]
fn a_doubtful_source_keeps_all_old_shares_until_a_first_read() {
    let mut s = started();
    let keep = |s: &Scene| state::retire_request(&s.shard.kv, 5).unwrap().unwrap().keep.len();
    assert!(s.switch(SwitchBatch { is_doubtful: true, ..s.batch(5, &OLD) }));
    assert_eq!((s.progress().unproven, keep(&s)), (2, 2));
    s.do_move(MoveStep::Proven(s.keys()));
    assert_eq!((s.progress().unproven, keep(&s)), (0, 0));
}

#[test]
fn a_reverted_key_names_the_generation_that_opened_it_until_it_has_moved_again() {
    let mut s = started();
    let opened = |s: &Scene| {
        let row = |key| state::live_split(&s.shard.kv, &key).unwrap().unwrap();
        Vec::from_iter(s.keys().into_iter().map(|key| row(key).history.opened))
    };
    assert!(s.switch(SwitchBatch { is_doubtful: true, ..s.batch(5, &OLD) }));
    s.do_move(MoveStep::Revert { key: s.keys()[0], opened: 3 });
    assert_eq!(opened(&s), [Some(3), None]);
    assert!(s.switch(s.batch(9, &OLD)));
    assert_eq!(opened(&s), [None, None]);
}

/// Restores the shard's present state into a new shard, and applies `steps` during that restore.
fn restore_with(s: &mut Scene, steps: impl IntoIterator<Item = RestoreStep>) {
    let set_phase = |s: &mut Scene, phase| {
        let mut meta = read::meta(&s.shard.kv).unwrap();
        let before = std::mem::replace(&mut meta.backup.phase, phase);
        table::META.put(&mut s.shard.kv, (), &meta).unwrap();
        before
    };
    let (backup, serving) = (s.shard.kv.0.clone(), set_phase(s, ShardPhase::Restoring));
    let restore = |step| Command::Backup(BackupStep::Restore(1, step));
    s.shard = Shard::new(MARGINS);
    s.apply(restore(RestoreStep::Begin));
    s.shard.kv.0.extend(backup);
    set_phase(s, ShardPhase::Restoring);
    steps.into_iter().for_each(|step| assert_eq!(s.apply(restore(step)), Reply::Done));
    set_phase(s, serving);
}

#[test]
fn the_target_of_a_restored_move_counts_for_the_unmoved_keys_and_needs_no_refresh() {
    let (mut s, charter) = (started(), [policy().id(), new_policy().id()]);
    let missed =
        |s: &Scene| charter.map(|id| is_missed(&s.shard.kv, id, charter[1], &charter).unwrap());
    assert_eq!(missed(&s), [false, true]);
    restore_with(&mut s, [RestoreStep::MissedPolicy(setting(&new_policy()))]);
    let in_use = |s: &Scene| state::missed_policies_in_use(&s.shard.kv).unwrap();
    assert_eq!(in_use(&s), [charter[1]].into());
    assert!(!state::needs_refresh(&s.shard.kv).unwrap());
    assert!(s.switch(s.batch(5, &OLD)));
    assert_eq!((in_use(&s), missed(&s)), ([].into(), [false, false]));
}

#[test]
fn a_restore_adopts_a_replaced_policy_only_if_the_charter_has_gone_back_to_it() {
    let adopted = |steps: &[RestoreStep]| {
        let (mut s, adopt) = (started(), RestoreStep::AdoptPolicy(setting(&policy())));
        restore_with(&mut s, steps.iter().cloned().chain([adopt]));
        (read::meta(&s.shard.kv).unwrap().policy, state::latest(&s.shard.kv).unwrap().unwrap().to)
    };
    let (old, new) = (policy().id(), new_policy().id());
    assert_eq!(adopted(&[]), (Some(new), new));
    assert_eq!(adopted(&[RestoreStep::Readopted(old)]), (Some(old), old));
}

#[test]
fn a_policy_that_only_a_lost_home_used_counts_until_the_keys_have_moved_again() {
    const MISSED: [&str; 3] = ["au", "fi", "za"];
    let mut s = Scene::with_profile_only(ChatKind::Own);
    restore_with(&mut s, [RestoreStep::MissedPolicy(setting(&policy_of(flat(2, &MISSED))))]);

    // Whether a refresh is advised, whether `za` is needed, and the fault tolerance without it.
    let state = |s: &Scene| {
        let (kv, others) = (&s.shard.kv, [&OLD[..], &NEW, &MISSED[..2]].concat());
        let is_needed = state::needed_custodians(kv).unwrap().contains(&id("za"));
        (state::needs_refresh(kv).unwrap(), is_needed, s.tolerance(&others, 0).lowest)
    };
    assert_eq!(state(&s), (true, true, Some(0)));
    s.start(1);
    assert_eq!(state(&s), (false, true, Some(0)));
    s.do_move(MoveStep::Skip { move_number: 1, keys: s.keys() });
    assert_eq!(state(&s), (false, true, Some(0)), "one liar can have a move give keys up");
    s.start(2);
    assert!(s.switch(SwitchBatch { move_number: 2, ..s.batch(5, &OLD) }));
    s.retire(5, &MISSED);
    assert_eq!(state(&s), (false, false, Some(1)));
    s.start(3);
    s.do_move(MoveStep::Skip { move_number: 3, keys: s.keys() });
    assert_eq!(state(&s), (false, false, Some(1)), "the keys have left that policy for good");
}

#[test]
fn an_unmovable_key_in_a_backup_is_no_reason_for_a_refresh() {
    let mut s = started();
    s.do_move(MoveStep::Skip { move_number: 1, keys: s.keys() });
    restore_with(&mut s, [RestoreStep::MissedPolicy(setting(&new_policy()))]);
    assert!(!state::needs_refresh(&s.shard.kv).unwrap());
}

#[test]
fn the_old_policy_gets_statements_until_its_shares_are_destroyed() {
    let is_listed =
        |s: &Scene| state::policies_with_old_shares(&s.shard.kv).unwrap().contains(&policy().id());
    let mut s = started();
    assert!(s.switch(s.batch(5, &["br", "ch", "is"])));
    assert!(s.progress().remaining == 0 && is_listed(&s), "kept for a first read");
    s.do_move(MoveStep::Proven(s.keys()));
    s.retire(5, &NEW);
    assert!(is_listed(&s), "not retired");
    s.retire(5, &OLD);
    assert!(!is_listed(&s));
}

#[test]
fn an_accusation_removes_no_dealer_that_is_needed_to_expose_liars() {
    let goes_on = |threshold, dealers: usize, accused: &str| {
        may_leave_out(&policy_of(flat(threshold, &OLD)), &set(&OLD[..dealers]), &set(&[accused]))
    };
    assert!(goes_on(3, 6, "br") && !goes_on(3, 5, "br"));
    assert!(goes_on(2, 4, "br") && !goes_on(2, 3, "br"));
    assert!(!goes_on(3, 5, "sg"), "it is no dealer, so the check would repeat for ever");
}

#[test]
fn a_move_finds_every_live_key_in_the_order_of_ids_and_then_the_admin_keys() {
    let mut s = Scene::dialogue();
    s.write(1, "goes");
    s.delete(1, Anyone, &[1]);
    s.finish();
    let admin = EpochIntent {
        epoch: KeyEpoch::Admin(0),
        expires_ms: Some(s.now + 1),
        ..fake_intent(s.chat, 0, None, 99)
    };
    let mut expected = vec![s.open_key().key_id, admin.key_id];
    assert_eq!(
        s.apply(Command::Timer(TimerStep::AdminKey { split: admin, keys: vec![] })),
        Reply::Done
    );
    s.apply(Command::CloseEpoch(KeyRef { chat: s.chat, key_id: expected[0] }));
    expected.insert(1, s.next_epoch().key_id);
    expected.insert(0, s.opener(PROFILE_EPOCH).key().key_id);
    assert_eq!(Vec::from_iter(s.keys().iter().map(|key| key.key_id)), expected);
}

#[test]
fn a_restore_notes_a_later_move_that_a_blocking_set_reports_until_the_next_one_starts() {
    use crate::backup::compare::newer_holders;
    let mut s = Scene::dialogue();
    let rows = [state::live_split(&s.shard.kv, &s.keys()[0]).unwrap().unwrap()];
    let is_reported = |by: &[&str]| {
        let held = |name| {
            let generation = u64::from(by.contains(&name));
            let shares = vec![(generation, policy().id(), [0; 32])];
            (id(name), vec![Some(Holding { origin: rows[0].history.origin, shares })])
        };
        newer_holders(&policy(), &rows, &OLD.map(held).into(), |_, newest, _| newest > 0).is_some()
    };
    assert!(is_reported(&["br", "ch", "is"]) && !is_reported(&["br", "ch"]));

    s.shard = Shard::new(MARGINS);
    for step in [RestoreStep::Begin, RestoreStep::MissedMove, RestoreStep::Finish] {
        assert_eq!(s.apply(Command::Backup(BackupStep::Restore(1, step))), Reply::Done);
    }
    assert!(read::meta(&s.shard.kv).unwrap().backup.missed_move);
    s.start(1);
    assert!(!read::meta(&s.shard.kv).unwrap().backup.missed_move);
}

#[test]
fn a_restore_takes_the_charters_policy_only_if_keys_have_left_the_backups() {
    let (s, old, new) = (Scene::dialogue(), policy(), new_policy());
    let rows = [state::live_split(&s.shard.kv, &s.keys()[0]).unwrap().unwrap()];
    let find = |charter: &[&Policy], unmoved: &[&str], moved: &[&str]| {
        let held = |name: &&str| {
            let (generation, under) = if moved.contains(name) { (1, &new) } else { (0, &old) };
            let shares = vec![(generation, under.id(), [0; 32])];
            (id(name), vec![Some(Holding { origin: rows[0].history.origin, shares })])
        };
        let answers = unmoved.iter().chain(moved).map(held).collect();
        crate::backup::compare::last_used_policy(charter, &old, &rows, &answers)
    };
    assert_eq!(find(&[&old, &new], &OLD, &[]), Some(0));
    assert_eq!(find(&[&old, &new], &OLD, &["ch"]), Some(0), "one liar");
    assert_eq!(find(&[&old, &new], &[], &NEW), Some(1));
    assert_eq!(find(&[&old, &new], &["ch"], &[]), None);
    assert_eq!(find(&[&new], &["ch"], &[]), Some(0), "an old custodian has left");
}

#[test]
fn a_restored_move_goes_to_todays_policy_but_never_back_to_a_replaced_one() {
    use quorate_core::types::Structure;
    let leaves = OLD.map(|name| Structure::Leaf(id(name))).to_vec();
    let gate = Structure::Gate { threshold: 4, children: leaves };
    let later = Policy::new(gate, policy().identities().clone()).unwrap();
    for (today, target) in
        [(policy(), new_policy()), (new_policy(), new_policy()), (later.clone(), later)]
    {
        let backup = started();
        let mut s = Scene::dialogue();
        s.shard = Shard::new(MARGINS);
        let restore = |step| Command::Backup(BackupStep::Restore(1, step));
        s.apply(restore(RestoreStep::Begin));
        s.shard.kv.0.extend(backup.shard.kv.0.clone());
        let mut meta = read::meta(&s.shard.kv).unwrap();
        meta.backup.phase = crate::rows::ShardPhase::Restoring;
        crate::rows::table::META.put(&mut s.shard.kv, (), &meta).unwrap();

        assert_eq!(s.apply(restore(RestoreStep::AdoptPolicy(setting(&today)))), Reply::Done);
        assert_eq!(state::latest(&s.shard.kv).unwrap().unwrap().to, target.id());
        assert_eq!(s.progress().remaining, backup.progress().remaining);
    }
}
