//! Disk rollbacks of one home node, and of a whole custodian whose officers must accept the loss.

use crate::custody::officers::{Officers, done, refused};
use crate::custody::rotation::{copy, dir_of};
use crate::lifecycle::guide::Shell;
use crate::load::{Load, check};
use crate::operators::operations::join;
use crate::world::{HOME, World, eventually, http_get, node, sleep, topology};
use quorate_tests::deployment::NodeName;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Copies a node's data directory.
pub(crate) fn image(world: &mut World, name: &NodeName) -> PathBuf {
    let to = world.scratch().join(format!("{}-{}.image", name.0, name.1));
    world.d.stop(name).unwrap();
    copy(&dir_of(world, name).join("data"), &to);
    world.d.start_node(name).unwrap();
    world.wait_ready();
    to
}

/// Restores a node's data directory from `image`.
pub(crate) fn put_back(world: &mut World, name: &NodeName, image: &Path) {
    world.d.stop(name).unwrap();
    let data = dir_of(world, name).join("data");
    std::fs::remove_dir_all(&data).unwrap();
    copy(image, &data);
    world.d.start_node(name).unwrap();
}

pub(crate) fn not_ready(world: &World, name: &NodeName, why: &str) -> String {
    let closed = eventually(WAIT, || {
        let (status, said) =
            http_get(&world.d.node(name).health.to_string(), "/readyz?scope=node")?;
        anyhow::ensure!(status == 503 && said.contains(why), "{status}: {said}");
        Ok(said)
    });
    closed.unwrap()
}

#[test]
#[ignore = "slow"]
fn a_home_node_with_an_old_disk_is_closed_and_replaced_while_writes_go_on() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let chats: Vec<String> = (0..3).map(|i| world.chat(&format!("chat {i}"))).collect();
    let victim = node(HOME, 3);
    let old = image(&mut world, &victim);
    let since = world.chat("since the image");
    world.send(&since, &["one".into(), "two".into()]);
    world.wait_equal_states(HOME, WAIT);
    let load = Load::start(&world, &chats);
    load.wait_for(10, WAIT);

    put_back(&mut world, &victim, &old);
    let said = not_ready(&world, &victim, "closed: this node lost what it had acknowledged");
    assert!(said.contains("quorate cluster replace-node ae --node 3"), "{said}");
    load.wait_for(20, WAIT);
    let shown = eventually(WAIT, || {
        let shown = world.quorate_ok(&["cluster", "show", HOME]);
        anyhow::ensure!(shown.contains("OUT: "), "{shown}");
        Ok(shown)
    });
    assert!(shown.unwrap().contains("comes back with"));
    let status = world.quorate(&["status"]);
    assert!(status.out.contains("node 3 of this home is excluded"), "{status:?}");
    // Metrics are updated within a second.
    let counted = eventually(WAIT, || {
        let out = world.metric(&node(HOME, 1), "quorate_raft_rolled_back_nodes");
        anyhow::ensure!(out > 0.0, "no node is counted as out");
        Ok(())
    });
    counted.unwrap();

    // Replace the node, as the message advises.
    join(&mut world, HOME, 4);
    Shell::at(&world, HOME, 3).set("NEW_NODE", 4).run("nodes#one-node-lost/2");
    world.d.kill(&victim);
    world.wait_ready();
    load.wait_for(20, WAIT);
    // Kill another voter, so that the majority depends on the new node.
    world.d.kill(&node(HOME, 2));
    load.wait_for(20, WAIT);
    let ledgers = load.stop(&world);
    assert!(check(&world, &ledgers) >= 70);
    assert_eq!(world.texts(&since), ["one", "two"]);
    world.wait_equal_states(HOME, WAIT);
}

/// Returns the size and root of the newest checkpoint as CLI arguments.
pub(crate) fn log_checkpoint(world: &World, custodian: &str) -> [String; 2] {
    let shown = world.quorate_ok(&["--json", "log", "checkpoint", custodian]);
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let root = shown["root"].as_str().unwrap();
    [shown["size"].to_string(), root.to_owned()]
}

/// Returns how much of the log of `is` ch has cosigned, and how much is missing.
fn cosigned(o: &Officers<'_>) -> (u64, u64) {
    let status = o.json(&["custodian", "status", "is"]);
    let all = status[0]["witnesses"].as_array().unwrap();
    let ch = all.iter().find(|w| w["witness"] == "ch").unwrap();
    (ch["size"].as_u64().unwrap_or(0), ch["lag_entries"].as_u64().unwrap())
}

#[test]
#[ignore = "slow"]
fn officers_of_both_sides_let_a_log_go_on_after_a_rollback() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("before the image");
    world.send(&chat, &["kept".into()]);
    let is = node("is", 1);
    let old = image(&mut world, &is);
    let then: u64 = log_checkpoint(&world, "is")[0].parse().unwrap();
    let lost = world.chat("after the image");
    world.send(&lost, &["lost at is".into()]);
    let seen = eventually(WAIT, || {
        let (size, lag) = cosigned(&Officers::new(&world));
        anyhow::ensure!(size > then && lag == 0, "{size} of {then}, lag {lag}");
        Ok(())
    });
    seen.unwrap();
    put_back(&mut world, &is, &old);
    not_ready(&world, &is, "closed");
    // These disks may still be exchanged for the newer ones, so they must get no share.
    let shares = || world.metric(&is, "quorate_custodian_shares");
    let before = shares();
    world.send(&world.chat("while closed"), &["kept by the others".into()]);
    crate::simulated::sleep(std::time::Duration::from_secs(20));
    assert!(before > 0.0 && shares() == before);

    let o = Officers::of(&world, "is");
    // An operator cannot accept the loss, at the custodian or at its witness.
    for at in ["is", "ch"] {
        let alone = ["custodian", "accept-head", at, "--log", "is"];
        let ran = world.quorate(&[&alone[..], &["--reason", "in a hurry"]].concat());
        refused(ran, "unrecognized subcommand");
    }
    let propose = |at: &str, by: &[&str]| {
        let [size, root] = log_checkpoint(&world, "is");
        let act = ["--reason", "the disk was lost", "accept-checkpoint", "is", &size, &root];
        world.quorate(&[&["officer", "propose", at][..], by, &act].concat())
    };
    // Accepting the loss takes two officers.
    done(propose("is", &["--key", o.file("anna")]));
    not_ready(&world, &is, "closed");
    let open = o.json(&["officer", "list", "is"]);
    let id = open["proposals"][0]["id"].as_str().unwrap().to_owned();
    let carried = done(o.as_officer("bo", &["approve", "is", &id]));
    assert!(carried.contains("carried out: accept"), "{carried}");
    eventually(WAIT, || {
        let status = world.custodian_status("is");
        anyhow::ensure!(!status.contains("CLOSED"), "{status}");
        Ok(())
    })
    .unwrap();

    // The witness keeps the old checkpoint until its own officers accept the new one.
    sleep(Duration::from_secs(3));
    let (_, lag) = cosigned(&o);
    assert!(lag > 0, "ch cosigned another history");
    Shell::at(&world, "ch", 1)
        .set("CLOSED", "is")
        .run("incidents#a-custodian-is-closed-after-a-rollback");
    eventually(WAIT, || {
        let (size, lag) = cosigned(&o);
        anyhow::ensure!(size > 0 && lag == 0, "{size} entries, lag {lag}");
        Ok(())
    })
    .unwrap();
    // With sg stopped, reads need a release from `is`.
    world.d.stop(&node("sg", 1)).unwrap();
    let home = node(HOME, 1);
    world.d.stop(&home).unwrap();
    world.d.start_node(&home).unwrap();
    let read = eventually(WAIT, || {
        let ran = world.quorate(&["message", "get", &chat, "1"]);
        anyhow::ensure!(ran.code == Some(0) && ran.out.contains("kept"), "{ran:?}");
        Ok(())
    });
    read.unwrap();
}
