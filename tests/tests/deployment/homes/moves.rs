//! A custodian is replaced under two homes, one of which is down at first.

use super::accounts::{create, wait_for_shares};
use super::topology;
use crate::world::{HOME, SECOND_HOME, World, eventually, node};
use anyhow::ensure;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Repeats a command until it succeeds.
#[track_caller]
fn succeeds(world: &World, args: &[&str]) {
    let ran = eventually(WAIT, || {
        let ran = world.quorate(args);
        ensure!(ran.code == Some(0), "{args:?}: {ran:?}");
        Ok(())
    });
    ran.unwrap();
}

fn move_shares(world: &World, home: &str) {
    succeeds(world, &["--home", home, "move", "start", "--yes", "--no-wait"]);
    succeeds(world, &["--home", home, "move", "status", "--wait"]);
}

#[test]
#[ignore = "slow"]
fn a_custodian_leaves_only_when_every_home_has_moved_its_keys() {
    let Some(mut world) = World::simulated(&topology("")) else { return };
    let clients = [HOME, SECOND_HOME].map(|home| world.client_of(home));
    let chats = clients.each_ref().map(|client| create(&world, client));
    wait_for_shares(&world, &["sg"], 4);

    let answer = world.join_custodian("nz");
    let revision = world.revise(&[answer.to_str().unwrap(), "--replace", "sg=nz"]);
    for company in [HOME, SECOND_HOME, "nz", "ch", "is", "sg"] {
        let accepted = world.accept(company, &revision);
        assert_eq!(accepted.code, Some(0), "{accepted:?}");
    }
    world.start_joined("nz");

    // One home moves while the other is down. The other's keys stay where they are.
    world.d.kill(&node(SECOND_HOME, 1));
    move_shares(&world, HOME);
    wait_for_shares(&world, &["sg", "nz"], 2);
    let leave = ["officer", "propose", "sg", "--reason", "agreed", "leave"];
    let refused = world.quorate(&leave);
    assert!(refused.err.contains("still holds shares of us;"), "{refused:?}");

    // It still splits new keys under the old policy, and they move with the others.
    world.d.start_node(&node(SECOND_HOME, 1)).unwrap();
    world.wait_ready();
    let later = create(&world, &clients[1]);
    wait_for_shares(&world, &["sg"], 4);
    move_shares(&world, SECOND_HOME);
    wait_for_shares(&world, &["sg"], 0);
    succeeds(&world, &leave);

    // Without leases, `sg` and `ch`, each read needs the new custodian's share.
    for cluster in ["sg", "ch", HOME, SECOND_HOME] {
        world.d.kill(&node(cluster, 1));
    }
    for home in [HOME, SECOND_HOME] {
        world.d.start_node(&node(home, 1)).unwrap();
    }
    for (client, chat) in clients.iter().zip(&chats).chain([(&clients[1], &later)]) {
        let read = eventually(WAIT, || Ok(world.wait(client.message(chat, 1))?));
        assert_eq!(read.unwrap().content["text"], "hello");
    }
}
