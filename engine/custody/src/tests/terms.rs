//! A key's date comes with its share, and nothing that a home stores later changes it.

use super::*;
use crate::state::view::scoped_epoch;
use quorate_authz::officers::OrderScope;
use quorate_core::types::KeyEpoch::Content;

const CLOSED: Result<u8, Refusal> = Err(Refusal::Grant(GrantRefusal::DateNotGranted));

/// Returns the share of key `k` of chat 1.
fn dated(k: u8, epoch: EpochNo, date_ms: Option<WallMs>) -> StoreItem {
    StoreItem { epoch: Content(epoch), terms: KeyTerms::first(date_ms), ..item(1, k, k) }
}

fn read(b: &mut Bench, keys: &[u8], old: Option<Dates>) -> Vec<Result<u8, Refusal>> {
    let keys = Vec::from_iter(keys.iter().map(|k| key_ref(1, *k)));
    let claims = Claims { old, ..claims(&home("ae"), &keys, b.clock) };
    let grant = Grant::sign(phone(), &device_key(), claims).unwrap().compact().to_owned();
    let Command::Release(c) = release(b.index as u8, keys) else { panic!("a release") };
    results(&b.effect(Command::Release(Release { grant, ..c })))
}

#[test]
fn an_old_key_stays_closed_however_late_it_arrives_and_whatever_epochs_surround_it() {
    let (mut b, old_ms) = (Bench::ready(), T0 - RECENT_MS);
    // Key 1 is a successor, and this custodian has never seen its epoch.
    b.effect(store(1, vec![dated(1, EPOCH, Some(old_ms))]));
    assert_eq!(b.last_entry().keys[0].terms, Some(KeyTerms::first(Some(old_ms))));
    assert_eq!(read(&mut b, &[1], None), [CLOSED], "it is the chat's newest key");
    b.effect(store(1, vec![dated(2, 0, Some(T0)), dated(3, EPOCH, None)]));
    assert_eq!(read(&mut b, &[1, 2, 3], None), [CLOSED, Ok(2), Ok(3)]);
    b.clock += RECENT_MS - 1;
    assert_eq!(read(&mut b, &[2], None), [Ok(2)]);
    b.clock += 1;
    let named = Dates { from: old_ms / 1000, to: T0 / 1000 };
    assert_eq!(read(&mut b, &[1, 2, 3], Some(named)), [Ok(1), CLOSED, Ok(3)]);
}

#[test]
fn a_share_keeps_its_first_terms_and_waits_while_it_is_over_a_day_ahead() {
    use StoreOutcome::{AlreadyStored, Conflict, Stored, TermsMismatch};
    let mut b = Bench::ready();
    let ahead = dated(1, EPOCH, Some(T0 + DATE_AHEAD_MS_MAX + 1));
    for (terms, outcome) in [
        (ahead.terms, TermsMismatch),
        (ahead.terms, Stored),
        (KeyTerms::first(None), Conflict),
        (KeyTerms { round: 2, ..ahead.terms }, Conflict),
        (ahead.terms, AlreadyStored),
    ] {
        let effect = b.effect(store(1, vec![StoreItem { terms, ..ahead.clone() }]));
        assert_eq!(effect, Effect::Stored(vec![outcome]));
        b.clock += 1;
    }
}

#[test]
fn an_order_covers_the_profile_which_ends_no_epoch() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![dated(1, PROFILE_EPOCH, None)]));
    b.clock += RECENT_MS;
    b.effect(store(1, vec![dated(2, 0, Some(b.clock)), dated(3, 1, Some(b.clock))]));
    let (from_ms, to_ms) = (b.clock, b.clock + 1);
    let scope =
        OrderScope { chats: [].into(), accounts: [].into(), chat_range: None, from_ms, to_ms };
    let week_later_ms = from_ms + quorate_authz::orders::EPOCH_RUN_MS_MAX;
    for (epoch, k, end_ms) in [(PROFILE_EPOCH, 1, to_ms), (0, 2, to_ms), (1, 3, week_later_ms)] {
        let scoped =
            scoped_epoch(&b.kv, (&home("ae"), &chat(1)), (Content(epoch), key(k)), (&scope, 0));
        assert_eq!(scoped.unwrap().map(|e| e.to_ms), Some(end_ms), "{epoch}");
    }
}
