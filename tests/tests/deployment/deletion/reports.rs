//! The custodians' reports let a member finish a deletion, and prove the end of an expired chat.

use super::pending::{group, users};
use crate::simulated::{skip, sleep};
use crate::world::{HOME, World, eventually, topology};
use anyhow::ensure;
use quorate_client::accounts::{Keystore, TrustedCustodians};
use quorate_core::types::ChatId;
use quorate_protocol::api::{DeletionLevel, GetDeletion, ListUnfinishedDeletions};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);
const A_WHILE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow"]
fn a_member_finishes_a_confirmed_deletion_once_and_without_the_user() {
    let world = World::start(&topology(1, [1; 3], ""));
    let name = group(&world);
    world.quorate(&["login", "--name", "carl"]);
    world.quorate_ok(&["chat", "add", &name, "carl", "--from-epoch", "0"]);
    world.send(&name, &["stays".into()]);
    let chat: ChatId = name.parse().unwrap();
    let client_of = |name: &str| {
        let keystore = Keystore::load(&world.dir().join("keystores").join(name)).unwrap();
        world.client().with_signer(keystore.signer(HOME.parse().unwrap()).unwrap())
    };
    let (boris, trusted) = (client_of("boris"), TrustedCustodians::of_layout(&world.d.layout));
    let trusted = trusted.unwrap();
    // Each call has a new client, which knows only what the keystore has.
    let finishes = |trusted: &TrustedCustodians| {
        world.wait(client_of("carl").finish_deletions(chat, trusted)).unwrap()
    };
    assert!(!finishes(&trusted), "nothing is deleted yet");

    let deletion = world.wait(boris.hide_own(chat)).unwrap()[0].id;
    let listed = world.wait(client_of("carl").call(&ListUnfinishedDeletions { chat })).unwrap();
    assert!(listed.deletions[0].confirmations.len() >= 2, "{listed:?}");
    assert!(!finishes(&TrustedCustodians::default()), "the home's word is not enough");
    assert!(finishes(&trusted));
    assert!(!finishes(&trusted));
    let is_destroyed = || {
        let shown = world.wait(boris.call(&GetDeletion { chat, deletion }))?;
        ensure!(shown.level >= DeletionLevel::Unreadable, "{shown:?}");
        Ok(())
    };
    eventually(A_WHILE, is_destroyed).unwrap();
    assert_eq!(users(&world, &name)[0].history(9), "stays");
}

#[test]
#[ignore = "slow"]
fn a_clear_is_proven_although_a_timer_has_destroyed_the_keys_before_or_while_it_was_pending() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (own, shared) = (world.chat("notes"), world.chat("team"));
    world.quorate(&["login", "--name", "anna"]);
    world.quorate_ok(&["chat", "add", &shared, "anna"]);
    let ([alone, ..], [admin, ..]) = (users(&world, &own), users(&world, &shared));
    for user in [&alone, &admin] {
        user.exits(0, "chat ttl CHAT 1h");
        user.send("a");
    }
    let pending = admin.id("chat clear CHAT --yes");

    skip(4 * HOUR);
    sleep(A_WHILE);
    let cleared = alone.json("chat clear CHAT --yes --wait unreadable");
    assert!(cleared["cleared_before_ms"].is_u64(), "{cleared}");
    skip(21 * HOUR);
    sleep(A_WHILE);
    admin.exits(0, &format!("deletion show CHAT {pending} --wait unreadable"));
}
