//! Every share that does not reach its custodian is listed for a repair, while its key lives.

use super::fixtures::*;
use crate::command::{Command, EpochAck, EpochIntent, Reply, TimerStep};
use crate::moves::repair::{is_owed, missing_shares, outcome_of};
use crate::moves::state::live_split;
use crate::read;
use crate::rows::EpochRow;
use quorate_core::types::KeyEpoch;
use quorate_protocol::peer::{KeyRef, StoreOutcome};
use quorate_protocol::reshare::Holding;

/// Returns a shard with an intent that has no share for `br`.
fn split_without_br() -> (Shard, KeyRef) {
    let mut shard = Shard::new(MARGINS);
    let chat = shard.chat("a");
    shard.sessions();
    let mut intent = fake_intent(chat, 0, None, 1);
    intent.leaves[0].sealed = None;
    let key = KeyRef { chat, key_id: intent.key_id };
    assert_eq!(shard.apply(20, Command::EpochIntent(intent)), Reply::Intent(key));
    (shard, key)
}

/// Returns the custodians with a missing share, and the number that the status shows.
fn missing(shard: &Shard) -> (String, u64) {
    let mut all = policy().custodians();
    all.retain(|custodian| !missing_shares(&shard.kv, custodian, None, 9).unwrap().is_empty());
    let names = Vec::from_iter(all.iter().map(|custodian| custodian.as_str())).join(" ");
    (names, read::meta(&shard.kv).unwrap().lost)
}

fn first_missing(shard: &Shard, custodian: &str) -> EpochRow {
    let keys = missing_shares(&shard.kv, &id(custodian), None, 1).unwrap();
    live_split(&shard.kv, &keys[0]).unwrap().unwrap()
}

fn answer(shard: &mut Shard, key: KeyRef, custodians: &[&str], outcome: StoreOutcome) {
    let mut ack = EpochAck { waited: true, ..EpochAck::new(key) };
    custodians.iter().for_each(|custodian| ack.add(id(custodian), outcome));
    shard.apply(30, Command::EpochAcks(vec![ack]));
}

#[test]
fn an_unsealed_refused_or_expired_share_is_missing_until_it_is_confirmed() {
    let (mut shard, key) = split_without_br();
    answer(&mut shard, key, &["ch", "de", "is"], StoreOutcome::Stored);
    assert_eq!(missing(&shard), ("br".into(), 1));
    answer(&mut shard, key, &["nl"], StoreOutcome::SealingKeyGone);
    shard.apply(SESSION_EXPIRES_MS, Command::Sweep);
    assert_eq!(missing(&shard), ("br nl sg".into(), 3));
    let row = first_missing(&shard, "sg");
    assert!(row.under_replicated && !is_owed(&row, &id("ch")));
    assert!(["br", "nl", "sg"].iter().all(|name| is_owed(&row, &id(name))));

    answer(&mut shard, key, &["br", "nl"], StoreOutcome::Stored);
    answer(&mut shard, key, &["sg"], StoreOutcome::Tombstoned);
    assert_eq!(missing(&shard), ("sg".into(), 1), "the status keeps showing it");
    let row = first_missing(&shard, "sg");
    assert!(!row.under_replicated && !is_owed(&row, &id("sg")));
}

#[test]
fn a_key_that_is_given_up_needs_no_repair() {
    let (mut shard, key) = split_without_br();
    answer(&mut shard, key, &["nl"], StoreOutcome::BadShare);
    assert_eq!(shard.apply(40, Command::Abandon(key)), Reply::Done);
    assert_eq!(missing(&shard), (String::new(), 0));
}

#[test]
fn the_shares_of_an_admin_key_are_missing_until_they_are_confirmed_or_expire() {
    let mut shard = Shard::new(MARGINS);
    let chat = shard.chat("a");
    let mut split = EpochIntent {
        epoch: KeyEpoch::Admin(0),
        expires_ms: Some(99),
        ..fake_intent(chat, 0, None, 1)
    };
    split.leaves.iter_mut().for_each(|leaf| leaf.sealed = None);
    let key = KeyRef { chat, key_id: split.key_id };
    shard.apply(20, Command::Timer(TimerStep::AdminKey { split, keys: vec![] }));
    answer(&mut shard, key, &["ch", "de", "is", "nl"], StoreOutcome::AlreadyStored);
    assert_eq!(missing(&shard), ("br sg".into(), 0));
    assert_eq!(first_missing(&shard, "br").acked(), set(&["ch", "de", "is", "nl"]));
    shard.apply(100, Command::Sweep);
    assert_eq!(missing(&shard), (String::new(), 0));
}

#[test]
fn only_the_share_that_was_split_counts_as_held() {
    let row = first_missing(&split_without_br().0, "br");
    let outcome = |generation, commitment| {
        let shares = vec![(generation, row.policy, [commitment; 32])];
        outcome_of(&row, &id("br"), &Holding { origin: row.history.origin, shares })
    };
    assert_eq!(outcome(0, 1), StoreOutcome::AlreadyStored);
    assert_eq!([outcome(0, 2), outcome(5, 1)], [StoreOutcome::Conflict; 2]);
}
