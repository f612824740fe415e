//! Recovers a home from a node that is behind, as `docs/operations/nodes.md` says.

use super::guide::Shell;
use super::restore::{assert_fails, texts};
use crate::world::{HOME, World, eventually, http_get, node, topology};
use anyhow::ensure;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);
const CLOSED: &str = "closed after a forced recovery";

#[test]
#[ignore = "slow"]
fn a_recovered_home_serves_nobody_until_it_has_taken_over_and_caught_up_with_the_custodians() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let (chat, shell) = (world.chat("recovered"), Shell::at(&world, HOME, 3));
    // After a takeover, all three nodes have the token that custodians serve.
    shell.run("restore#reverse-a-takeover");
    let anna = world.wait(world.d.log_in("anna")).unwrap().account.to_string();
    world.quorate_ok(&["chat", "add", &chat, &anna]);
    world.send(&chat, &["goes".into(), "stays".into()]);
    world.wait_equal_states(HOME, WAIT);
    let anna_reads = |world: &World| world.quorate_as("anna", &["chat", "show", &chat]).code;
    assert_eq!(anna_reads(&world), Some(0));

    world.d.kill(&node(HOME, 3));
    world.send(&chat, &["lost".into()]);
    world.quorate_ok(&["message", "delete", &chat, "1", "--now"]);
    world.quorate_ok(&["chat", "remove", &chat, &anna]);
    let late = world.chat("late");
    let is_handed_over = || {
        let of = |id| world.metric(&node(HOME, id), "quorate_home_deletions_handed_over_total");
        ensure!(of(1) + of(2) >= 3.0, "a custodian lacks the deletion");
        Ok(())
    };
    eventually(WAIT, is_handed_over).unwrap();
    let former = [1, 2].map(|id| node(HOME, id));
    former.iter().for_each(|name| world.d.kill(name));

    shell.run("nodes#majority-lost");
    let target = world.scratch().join("target").display().to_string();
    // The file that records the recovery does not decide.
    for _ in 0..2 {
        world.d.kill(&node(HOME, 3));
        world.d.start_node(&node(HOME, 3)).unwrap();
        world.wait_ready();
        assert!(world.quorate(&["status"]).out.contains(CLOSED));
        assert_fails(&world.quorate(&["home", "backup", &target]), CLOSED);
        let note = world.d.node(&node(HOME, 3)).config.with_file_name("data/recovered.json");
        _ = std::fs::remove_file(note);
    }
    assert_fails(&world.quorate(&["message", "history", &chat]), CLOSED);
    assert_fails(&world.quorate(&["chat", "create", "early"]), CLOSED);

    let opened = shell.try_run("nodes#open-a-recovered-home");
    assert_eq!(opened.code, Some(6), "{opened:?}");
    assert!(opened.out.contains(&format!("chat {late}: created after")), "{opened:?}");
    world.send(&chat, &["new".into()]);
    assert_eq!(texts(&world, &chat), ["stays", "new"]);
    assert_ne!(anna_reads(&world), Some(0));
    world.quorate_ok(&["home", "backup", &target]);

    former.iter().for_each(|name| world.d.start_node(name).unwrap());
    let is_replaced = || {
        http_get(&world.d.node(&former[0]).health.to_string(), "/metrics")?;
        ensure!(world.metric(&former[0], "quorate_home_replaced") == 1.0, "it is still served");
        Ok(())
    };
    eventually(WAIT, is_replaced).unwrap();
}
