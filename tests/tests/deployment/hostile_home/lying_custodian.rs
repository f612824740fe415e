//! One custodian shows its peers a member's statement that the home never saw.

use super::chat_forks::sign;
use super::forks::Device;
use super::taken::Hostile;
use crate::simulated;
use crate::world::{HOME, World, eventually, node, topology};
use anyhow::ensure;
use quorate_authz::membership::ChatChange;
use quorate_core::types::{ChatId, StatementHash};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Lets `sg` show the departure of its own member. An admin must still be able to remove another.
fn withstands_a_lie(is_number_taken: bool) {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let [anna, boris, mallory] = ["anna", "boris", "mallory"]
        .map(|name| Device::load(&world, &world.wait(world.d.log_in(name)).unwrap().dir));
    let id =
        anna.done(&["chat", "create", "square", "--public"])["id"].as_str().unwrap().to_owned();
    let chat: ChatId = id.parse().unwrap();
    anna.done(&["chat", "add", &id, "boris"]);
    mallory.done(&["chat", "join", &id]);
    anna.done(&["message", "send", &id, "hello"]);
    let tip_at = |custodian| {
        simulated::custodian_state(custodian, |kv| {
            quorate_custody::chat(kv, &chat).unwrap().unwrap().tip
        })
    };
    let home_tip = || -> StatementHash {
        anna.done(&["chat", "members", &id])["hash"].as_str().unwrap().parse().unwrap()
    };
    let reaches = |custodian, hash| {
        let look = || {
            ensure!(tip_at(custodian).hash == hash, "{custodian} has another tip");
            Ok(())
        };
        eventually(WAIT, look).unwrap();
    };
    reaches("sg", home_tip());
    let tip = (tip_at("sg").number, home_tip().0);
    let lie = sign(&Hostile::new(&world), &mallory, chat, tip, ChatChange::Leave);

    let honest = ["ch", "is", HOME].map(|name| node(name, 1));
    world.d.stop(&node("sg", 1)).unwrap();
    if is_number_taken {
        anna.done(&["chat", "invite", &id]);
    }
    for name in &honest {
        world.d.stop(name).unwrap();
    }
    world.d.start_node(&node("sg", 1)).unwrap();
    // A liar writes into its own store. Here the home's certificate does that, and nothing else.
    _ = Hostile::new(&world).chat_statement("sg", &lie);
    reaches("sg", StatementHash(lie.hash()));
    // A new leader serves nobody before it has asked its peers.
    world.d.start_all().unwrap();
    world.wait_ready();
    assert_eq!(boris.done(&["message", "get", &id, "1"])["content"]["text"], "hello");

    anna.done(&["chat", "remove", &id, "boris"]);
    for custodian in ["ch", "is"] {
        reaches(custodian, home_tip());
    }
}

#[test]
#[ignore = "slow"]
fn one_custodian_cannot_close_a_chat_with_a_taken_number() {
    withstands_a_lie(true);
}

#[test]
#[ignore = "slow"]
fn one_custodian_cannot_block_removals_with_a_statement_that_the_home_never_saw() {
    withstands_a_lie(false);
}
