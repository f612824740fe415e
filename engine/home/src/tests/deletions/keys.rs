//! The replacement of keys: nothing that stays is lost, and nothing deleted can be opened.

use super::scene::Scene;
use crate::command::{Command, DeletionStep, KeySplitState, Reply};
use crate::deletion::read as deleted;
use crate::moves::repair::missing_shares;
use crate::rows::table;
use crate::tests::fixtures::*;
use crate::view::View;
use crate::{
    COLLECTION_MS_MIN, METADATA_MS_MAX, REKEY_BURST_MAX, REKEY_INTERVAL_MS, REKEY_WAIT_MS_MAX, read,
};
use proptest::prelude::*;
use quorate_authz::deletion::DeletionScope::{Anyone, Clear, Former};
use quorate_protocol::api::DeletionLevel::{Hidden, Purged, Unreadable};
use quorate_protocol::api::KeyStage;
use std::collections::BTreeMap;

fn two_messages() -> Scene {
    let mut s = Scene::dialogue();
    s.write(1, "goes");
    s.write(2, "stays");
    s
}

fn pass(s: &mut Scene, ms: u64) {
    s.now += ms;
    s.apply(Command::Sweep);
}

#[test]
fn a_crash_after_any_step_loses_nothing_and_the_next_leader_finishes() {
    let mut first = two_messages();
    let id = first.delete(2, Anyone, &[1]);
    assert!(first.exposed().contains("goes"), "the control");
    for steps in 0.. {
        let mut s = first.clone();
        s.crash();
        loop {
            assert_eq!(s.texts(1), ["profile", "stays"], "crash after {steps} steps");
            assert_eq!(s.exposed().contains("goes"), s.level(&id) == Hidden);
            if !s.work() {
                break;
            }
        }
        assert_eq!(s.level(&id), Purged);
        assert_eq!(s.row().open.unwrap().epoch, 0, "the epoch takes writes again");
        if !first.work() {
            // Pause, list, intent, shares, switch, replication and six custodians.
            return assert_eq!(steps, 12);
        }
    }
}

#[test]
fn each_rename_replaces_only_the_profiles_key_which_takes_no_write_meanwhile() {
    let mut s = two_messages();
    let open = s.row().open;
    for (revision, title) in [(0, "title 1"), (1, "title 2")] {
        let id = s.edit(&s.statement(1, Former, &[0]), (0, revision), title).unwrap();
        assert!(s.work(), "the pause");
        let early = s.edit(&s.statement(1, Former, &[0]), (0, revision + 1), "early");
        assert!(early.unwrap_err().contains("NotOpen"));
        s.crash();
        s.finish();
        assert_eq!((s.level(&id), &s.row().open), (Purged, &open));
        assert!(s.exposed().iter().eq(["goes", "stays", title]));
    }
}

#[test]
fn an_old_key_is_erasable_only_when_all_voters_have_the_switch_or_after_a_day() {
    let mut s = two_messages();
    let id = s.delete(1, Anyone, &[1]);
    while s.work_on_keys() {}
    let before_switch = DeletionStep::Replicated { index: s.shard.index - 1 };
    pass(&mut s, REKEY_WAIT_MS_MAX - 1);
    // Only a sweep confirms the time.
    s.now += REKEY_WAIT_MS_MAX;
    s.step(before_switch.clone());
    assert!(!s.erase_one());
    assert_eq!(s.old_keys(&id)[0].stage, KeyStage::Replicating);
    pass(&mut s, 0);
    s.step(before_switch);
    assert!(s.erase_one());
}

#[test]
fn the_switch_waits_a_day_for_the_write_margin_and_absent_custodians_get_no_old_share() {
    let mut s = Scene::dialogue();
    s.up = set(&["br", "ch", "is"]);
    let old = s.next_epoch();
    s.write(1, "goes");
    s.write(1, "stays");
    let outbox = |s: &Scene| read::outbox(&s.shard.kv, &id("sg"), None, 9).unwrap();
    assert_eq!(outbox(&s)[0].item.key_id, old.key_id);
    let deletion = s.delete(1, Anyone, &[1]);
    s.finish();
    assert_eq!(s.old_keys(&deletion)[0].stage, KeyStage::Splitting);
    pass(&mut s, REKEY_WAIT_MS_MAX);
    s.finish();
    assert_eq!(s.level(&deletion), Unreadable);
    assert_eq!(s.old_keys(&deletion)[0].reduced_fault_tolerance, Some(0));
    let new = s.open_key().key_id;
    assert!(outbox(&s).iter().map(|share| share.item.key_id).eq([new]));
    let late = s.apply(Command::EpochAcks(vec![ack(old, &[id("sg")], true)]));
    assert_eq!(late, Reply::Acks(vec![KeySplitState::Abandoned]));

    s.up = policy().custodians();
    s.deliver(new);
    s.finish();
    assert_eq!(
        (s.level(&deletion), s.old_keys(&deletion)[0].reduced_fault_tolerance),
        (Purged, None)
    );
    let meta = read::meta(&s.shard.kv).unwrap();
    assert_eq!((meta.under_replicated, meta.outbox), (0, 0));
    assert_eq!(s.texts(1), ["profile", "stays"]);
}

#[test]
fn the_fault_tolerance_is_lower_while_a_custodian_lacks_the_key_that_a_deletion_made() {
    let (mut s, all) = (two_messages(), ["br", "ch", "de", "is", "nl", "sg"]);
    let lowest = |s: &Scene| s.tolerance(&all, 0).lowest;
    assert_eq!(lowest(&s), Some(2));
    s.up.remove(&id("sg"));
    s.delete(1, Anyone, &[1]);
    s.finish();
    assert_eq!(lowest(&s), Some(1));
    assert_eq!(s.tolerance(&all[..5], 0).lowest, Some(1), "sg does not count twice");
    assert_eq!(s.tolerance(&["br", "ch", "sg"], 0).without_quorum, 1);

    // The share expires in the outbox, and so needs a repair.
    s.now = SESSION_EXPIRES_MS;
    s.apply(Command::Sweep);
    let missing = missing_shares(&s.shard.kv, &id("sg"), None, 9).unwrap();
    assert_eq!((missing.len(), lowest(&s)), (1, Some(1)));
    s.up.insert(id("sg"));
    s.deliver(missing[0].key_id);
    assert_eq!(lowest(&s), Some(2));
}

#[test]
fn deletions_share_a_window_that_doubles_while_they_go_on() {
    let mut s = Scene::dialogue();
    let ids: Vec<_> = (0..300).map(|n| s.write(1, &n.to_string())).collect();
    let rows = View::of_all(&s.shard.kv, &s.chat).records(17, 999).unwrap();
    for (pair, factor) in ids.chunks(2).zip([1, 2, 4, 8, 16, 20, 20, 1]) {
        if factor == 1 {
            s.now += 20 * COLLECTION_MS_MIN;
        }
        let keys = s.holders.len();
        s.submit(&s.statement(1, Anyone, &pair[..1]), false).unwrap();
        s.now += factor * COLLECTION_MS_MIN - 1;
        let second = s.submit(&s.statement(2, Anyone, &pair[1..]), false).unwrap();
        assert!(!s.work());
        s.now += 1;
        s.finish();
        assert_eq!((s.level(&second), s.holders.len()), (Purged, keys + 1));
    }
    assert_eq!(s.texts(1).len(), 285, "from three parts of the list");
    // So court orders cover the same dates, and grants the same epochs.
    assert_eq!(View::of_all(&s.shard.kv, &s.chat).records(1, 999).unwrap(), rows);
    assert_eq!(s.row().open.unwrap().opened_ms, 1_000);
}

#[test]
fn a_window_that_began_while_the_time_was_ahead_does_not_wait_for_that_time() {
    let mut s = two_messages();
    s.now += REKEY_WAIT_MS_MAX;
    s.submit(&s.statement(1, Anyone, &[1]), false).unwrap();
    s.now -= REKEY_WAIT_MS_MAX;
    assert!(!s.work());
    s.apply(Command::SetTimeBack);
    let due = deleted::due(&s.shard.kv, s.now, None, 9).unwrap();
    assert!(deleted::due(&s.shard.kv, s.now, Some(due[0]), 9).unwrap().is_empty());
}

#[test]
fn a_statement_names_no_epoch_whose_old_keys_are_purged_and_forgotten() {
    let mut s = two_messages();
    // Epoch 0 is stained, and holds a former revision.
    s.crash();
    s.next_epoch();
    s.edit(&s.statement(1, Former, &[1]), (1, 0), "edited").unwrap();
    s.finish();
    assert_eq!(s.statement(1, Anyone, &[1]).epochs, [(0, 0), (1, 1)]);
    pass(&mut s, METADATA_MS_MAX + 1);
    assert_eq!(s.statement(1, Anyone, &[1]).epochs, [(1, 1)]);
}

#[test]
fn a_deletion_reports_a_key_of_each_named_epoch_for_as_long_as_it_is_kept() {
    const DAY_MS: u64 = 86_400_000;
    for age_ms in [0, METADATA_MS_MAX / 2, METADATA_MS_MAX - DAY_MS] {
        let mut s = two_messages();
        s.next_epoch();
        s.edit(&s.statement(1, Former, &[1]), (1, 0), "edited").unwrap();
        s.finish();
        pass(&mut s, age_ms);
        let id = s.delete(1, Anyone, &[1]);
        pass(&mut s, METADATA_MS_MAX - DAY_MS);
        let epochs = Vec::from_iter(s.old_keys(&id).iter().map(|key| key.epoch.content()));
        assert_eq!(epochs, [Some(0), Some(1)], "edited {age_ms} ms before");
        pass(&mut s, METADATA_MS_MAX / 2);
        assert!(!table::RETIRED.all().any(&s.shard.kv).unwrap(), "edited {age_ms} ms before");
    }
}

#[test]
fn a_deletion_still_reports_the_key_that_was_used_if_later_ones_reached_no_custodian() {
    const DAY_MS: u64 = 86_400_000;
    for unused_keys in 0..4 {
        let mut s = Scene::dialogue();
        let (first, second) = (s.write(1, "first"), s.write(1, "second"));
        let used = s.open_key();
        s.next_epoch();
        s.edit(&s.statement(1, Former, &[first]), (first, 0), "edited").unwrap();
        let store_next_key = |s: &mut Scene| {
            assert_eq!(s.step(DeletionStep::Pause(used)), Reply::Done);
            assert!(s.prepare_successor(0) && s.work_on_keys());
        };
        (0..unused_keys).for_each(|_| store_next_key(&mut s));
        s.edit(&s.statement(1, Former, &[second]), (second, 0), "edited, too").unwrap();
        store_next_key(&mut s);
        s.finish();
        assert_eq!(table::RETIRED.all().keys(&s.shard.kv, 9).unwrap().len(), 1 + unused_keys);

        pass(&mut s, METADATA_MS_MAX / 2);
        let id = s.delete(1, Anyone, &[second]);
        pass(&mut s, METADATA_MS_MAX - DAY_MS);
        assert!(
            s.old_keys(&id).iter().any(|key| key.key_id == used.key_id),
            "{unused_keys} unused"
        );
        pass(&mut s, 2 * DAY_MS);
        assert!(!table::RETIRED.all().any(&s.shard.kv).unwrap(), "{unused_keys} unused");
    }
}

#[test]
fn after_a_burst_deletions_without_a_window_share_one_new_key_in_each_interval() {
    let mut s = Scene::dialogue();
    let delete_one = |s: &mut Scene| {
        let message = s.write(1, &s.shard.index.to_string());
        let id = s.delete(1, Anyone, &[message]);
        s.finish();
        id
    };
    for _ in 0..REKEY_BURST_MAX {
        let id = delete_one(&mut s);
        assert_eq!(s.level(&id), Purged);
    }
    for _ in 0..2 {
        let (keys, first) = (s.holders.len(), delete_one(&mut s));
        s.now += REKEY_INTERVAL_MS - 1;
        let second = delete_one(&mut s);
        assert_eq!(s.level(&first), Hidden);
        s.now += 1;
        s.finish();
        assert_eq!((s.level(&second), s.holders.len()), (Purged, keys + 1));
    }
}

#[test]
fn a_list_that_reuses_the_old_one_opens_exactly_what_stays() {
    let mut s = Scene::dialogue();
    let append = |s: &mut Scene, count| {
        (0..count).for_each(|_| _ = s.write(1, &s.row().next.to_string()));
    };
    let check = |s: &mut Scene| {
        s.finish();
        assert_eq!(s.exposed(), s.texts(1).into_iter().collect());
    };
    append(&mut s, 127);
    s.delete(1, Anyone, &[63]);
    // Another block changes after the list was made.
    assert!(s.work() && s.work());
    s.delete(1, Anyone, &[64]);
    check(&mut s);
    append(&mut s, 1);
    s.edit(&s.statement(1, Former, &[1]), (1, 0), "in the same epoch").unwrap();
    check(&mut s);
    append(&mut s, 1);
    s.next_epoch();
    s.edit(&s.statement(1, Former, &[127]), (127, 0), "in the next epoch").unwrap();
    check(&mut s);
}

/// The texts that each visible message ever had or nearly got, with the current one last.
type Versions = BTreeMap<u64, Vec<String>>;

/// Writes a message. An earlier attempt under the previous epoch may be refused or truncated.
fn write_after_attempt(s: &mut Scene, text: &str, kind: usize) -> u64 {
    if kind < 2 {
        let attempt = s.write_command(1, text);
        if kind == 0 {
            s.crash();
        }
        s.next_epoch();
        assert!(kind == 0 || matches!(s.apply(attempt), Reply::Conflict(_)));
    }
    s.write(1, text)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    #[ignore = "slow"]
    fn no_edited_refused_or_truncated_version_opens_once_a_deletion_is_unreadable(
        ops in prop::collection::vec((0..16u8, 0..60usize), 10..50),
    ) {
        let (mut s, mut live, mut gone) = (Scene::dialogue(), Versions::new(), Vec::new());
        for (n, (op, pick)) in ops.into_iter().chain([(99, 0)]).enumerate() {
            let text = n.to_string();
            s.now += REKEY_INTERVAL_MS;
            match (op, live.keys().copied().nth(pick % live.len().max(1))) {
                (0..4, _) => drop(live.insert(write_after_attempt(&mut s, &text, pick % 6), vec![text])),
                (4..6, Some(id)) => gone.push((s.delete(2, Anyone, &[id]), live.remove(&id).unwrap())),
                (6..9, Some(id)) => {
                    let revision = read::record(&s.shard.kv, &s.chat, id).unwrap().unwrap().revision;
                    let (former, versions) = (s.statement(1, Former, &[id]), live.get_mut(&id).unwrap());
                    let done = s.edit(&former, (id, revision + u32::from(op == 8)), &text);
                    prop_assert_eq!(done.is_err(), op == 8, "{:?}", done);
                    gone.extend(done.ok().map(|id| (id, vec![versions.last().unwrap().clone()])));
                    versions.insert(if op == 8 { 0 } else { versions.len() }, text);
                }
                (9, Some(_)) if pick < 20 => {
                    gone.push((s.delete(1, Clear, &[]), std::mem::take(&mut live).into_values().flatten().collect()));
                }
                (9, _) => _ = s.next_epoch(),
                (10, _) => s.crash(),
                (11, _) => while s.erase_one() {},
                (99, _) => s.finish(),
                _ => (0..=pick % 6).for_each(|_| _ = s.work()),
            }
            let current: Vec<_> = live.values().map(|v| v.last().unwrap().clone()).collect();
            prop_assert_eq!(&s.texts(1)[1..], &current[..]);
            let exposed = s.exposed();
            prop_assert!(current.iter().all(|text| exposed.contains(text)), "the control");
            for (id, texts) in &gone {
                prop_assert!(s.level(id) == Hidden || !texts.iter().any(|text| exposed.contains(text)));
            }
        }
        prop_assert!(gone.iter().all(|(id, _)| s.level(id) == Purged));
        prop_assert_eq!(read::meta(&s.shard.kv).unwrap().records, live.len() as u64 + 1);
        prop_assert_eq!(s.row().next - s.row().deleted, live.len() as u64 + 1);
    }
}

#[test]
fn a_deletion_also_destroys_an_abandoned_key_that_a_custodian_has_kept() {
    use crate::command::{Command, DeletionStep};
    let mut s = Scene::dialogue();
    let intent = crate::tests::fixtures::fake_intent(s.chat, 1, Some(s.open_key().key_id), 99);
    let (chat, key_id) = (s.chat, intent.key_id);
    s.apply(Command::EpochIntent(intent));
    s.apply(Command::Abandon(quorate_protocol::peer::KeyRef { chat, key_id }));
    s.next_epoch();
    let in_use = s.open_key().key_id;
    s.step(DeletionStep::NotAbandoned(vec![key_id, in_use]));
    let message = s.write(1, "text");
    let id = s.delete(1, quorate_authz::deletion::DeletionScope::Own, &[message]);
    s.finish();
    let destroyed = Vec::from_iter(s.old_keys(&id).iter().map(|key| key.key_id));
    assert_eq!(destroyed, [key_id, in_use]);
}
