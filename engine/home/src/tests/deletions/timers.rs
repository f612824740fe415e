//! Timers, and how long a shard keeps metadata.

use super::scene::Scene;
use crate::command::{Command, Reply};
use crate::rows::table;
use crate::tests::fixtures::account;
use quorate_authz::deletion::DeletionScope;
use quorate_authz::membership::ChatKind;
use quorate_protocol::code::StatementCode;
use std::collections::BTreeSet;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

fn set_ttl(s: &mut Scene, ttl_ms: Option<u64>) {
    s.set_timer(ttl_ms.map(|ms| (ms / 1000) as u32));
}

fn sweep_at(s: &mut Scene, now_ms: u64) {
    s.now = now_ms;
    s.apply(Command::Sweep);
    s.finish();
}

/// Lists the tables that contain `id`.
fn tables_with(s: &Scene, id: [u8; 32]) -> BTreeSet<u8> {
    let rows = s.shard.kv.0.iter();
    rows.filter(|(k, v)| k.windows(32).chain(v.windows(32)).any(|w| w == id))
        .map(|(k, _)| k[0])
        .collect()
}

#[test]
fn a_timer_begins_with_the_next_epoch() {
    let mut s = Scene::dialogue();
    for from_epoch in [0, 2] {
        let reply = s.sign_timer(Some(60), from_epoch);
        assert!(format!("{reply:?}").contains("must begin with epoch 1"), "{reply:?}");
    }
    s.set_timer(Some(60));
    assert_eq!((s.row().summary.ttl_s(), s.row().next_epoch()), (Some(60), 1));
}

#[test]
fn a_timer_that_lost_a_race_against_another_is_to_be_signed_again() {
    let mut s = Scene::dialogue();
    let outdated = s.row().first_unsplit_epoch();
    s.next_epoch();
    let after_new_epoch = s.sign_timer(Some(60), outdated);
    s.set_timer(Some(30));
    for reply in [after_new_epoch, s.sign_timer(Some(60), outdated)] {
        let Reply::Refused(refusal) = reply else { panic!("{reply:?}") };
        assert_eq!(refusal.code, StatementCode::Epochs);
    }
}

#[test]
fn a_message_is_refused_unless_its_key_expires_within_an_eighth_after_it() {
    for (ttl_ms, key_ms, is_accepted) in [
        (Some(DAY_MS), None, false),
        (Some(DAY_MS), Some(DAY_MS - 1), false),
        (Some(DAY_MS), Some(DAY_MS), true),
        (Some(DAY_MS), Some(27 * HOUR_MS), true),
        (Some(DAY_MS), Some(27 * HOUR_MS + 1), false),
        (Some(1_000), Some(HOUR_MS), true),
        (None, Some(DAY_MS), false),
    ] {
        let mut s = Scene::dialogue();
        set_ttl(&mut s, ttl_ms);
        s.expires_ms = key_ms.map(|ms| s.now + ms);
        s.next_epoch();
        let write = s.write_command(1, "text");
        assert_eq!(
            matches!(s.apply(write), Reply::Written(_)),
            is_accepted,
            "{ttl_ms:?} {key_ms:?}"
        );
    }
}

#[test]
fn each_message_ends_at_its_own_time_and_only_by_a_sweep() {
    let mut s = Scene::dialogue();
    let start = s.now;
    set_ttl(&mut s, Some(DAY_MS));
    s.expires_ms = Some(start + 27 * HOUR_MS);
    s.next_epoch();
    s.write(1, "first");
    s.now += HOUR_MS;
    s.write(1, "second");

    s.now += 3_650 * DAY_MS;
    (0..32).for_each(|_| drop(s.apply(Command::Journal(Vec::new()))));
    sweep_at(&mut s, start + DAY_MS - 1);
    assert_eq!(s.texts(1), ["profile", "first", "second"]);
    sweep_at(&mut s, start + DAY_MS);
    s.now = start;
    s.apply(Command::SetTimeBack);
    assert_eq!(s.texts(1), ["profile", "second"]);
    assert!(s.exposed().contains("first"), "control");
    sweep_at(&mut s, start + 27 * HOUR_MS);
    assert_eq!(Vec::from_iter(s.exposed()), ["profile"]);
}

#[test]
fn a_year_after_a_chat_was_deleted_only_the_refusal_of_its_id_is_left() {
    for custodian_is_lost in [false, true] {
        let mut s = Scene::new(ChatKind::Group);
        let id = s.write(1, "text");
        s.delete(1, DeletionScope::Own, &[id]);
        s.finish();
        if custodian_is_lost {
            s.up.pop_first();
        }
        s.delete(1, DeletionScope::Chat, &[]);
        s.finish();
        sweep_at(&mut s, 363 * DAY_MS);
        assert!(tables_with(&s, account(1).0).contains(&table::DELETION.id.number), "control");
        sweep_at(&mut s, 365 * DAY_MS);
        // The fake commitments in an epoch's row look like the account's id.
        assert!(tables_with(&s, account(1).0).is_subset(&[table::EPOCH.id.number].into()));
        let left = tables_with(&s, s.chat.0);
        match custodian_is_lost {
            true => assert!(left.contains(&table::ERASE_QUEUE.id.number), "it must still be asked"),
            false => assert_eq!(left, [table::CLEARED.id.number].into()),
        }
    }
}
