//! A node whose data is gone must not pass for a new cluster.

use super::guide::Shell;
use super::restore::{assert_fails, lose_home, own_chat, restore, start, texts};
use crate::custody::officers::done;
use crate::world::{HOME, World, eventually, http_get, node, topology};
use anyhow::ensure;
use quorate_deployment::pki::enrolment::FirstStart;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Restarts the only node of a cluster with an empty data directory.
fn lose_data(world: &mut World, cluster: &str) {
    let name = node(cluster, 1);
    let dir = world.d.node(&name).config.parent().unwrap().to_owned();
    let has_ended = || {
        ensure!(FirstStart::load(&dir)?.is_none(), "{cluster} may still form a cluster");
        Ok(())
    };
    eventually(WAIT, has_ended).unwrap();
    world.d.kill(&name);
    std::fs::remove_dir_all(dir.join("data")).unwrap();
    world.d.start_node(&name).unwrap();
}

#[track_caller]
fn assert_not_ready(world: &World, cluster: &str, why: &str) {
    let health = world.d.node(&node(cluster, 1)).health.to_string();
    let refuses = || {
        let (status, said) = http_get(&health, "/readyz?scope=cluster")?;
        ensure!(status == 503 && said.contains(why), "{status} {said}");
        Ok(())
    };
    eventually(WAIT, refuses).unwrap();
}

#[test]
#[ignore = "slow"]
fn an_empty_node_forms_no_cluster_and_the_nodes_of_a_restore_serve_nobody_before_it() {
    let mut world = World::start(&topology(1, [1, 1, 1], ""));
    let (chat, home) = (own_chat(&world), node(HOME, 1));
    let target = world.scratch().join("backup").display().to_string();
    world.quorate_ok(&["home", "backup", &target]);

    lose_data(&mut world, HOME);
    assert_not_ready(&world, HOME, "data directory is empty");
    assert_fails(&world.quorate(&["chat", "create", "early"]), "has joined no cluster");

    let shell = Shell::of(&world);
    let move_node = |options: &str| {
        done(shell.execute(&format!(
            "REQUEST=$(quorate-node prepare $ADDRESS --dir ae/node-1)
             quorate home move-node ae {options} --node 1=$REQUEST"
        )));
    };
    shell.set("ADDRESS", world.d.node(&home).peer);
    move_node("--restore");
    // In the second round, the cluster is already formed.
    for _ in 0..2 {
        world.d.kill(&home);
        start(&mut world);
        assert_not_ready(&world, HOME, "quorate home restore");
        for line in ["chat create early", "chat list --by-id", "inbox"] {
            assert_fails(&world.quorate(&Vec::from_iter(line.split(' '))), "restored");
        }
    }
    assert_fails(&shell.execute("quorate cluster add-node ae --node 2 --address a:1"), "restore");
    let restored = restore(&world, &target, &[]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_eq!(texts(&world, &chat), ["a", "b"]);

    for cluster in [HOME, "ch"] {
        lose_data(&mut world, cluster);
        assert_not_ready(&world, cluster, "data directory is empty");
    }

    // Neither a later token nor a new machine may form a cluster.
    world.d.kill(&home);
    for script in ["", "rm -r ae/node-1"] {
        done(shell.execute(script));
        move_node("--no-push");
        assert!(world.dir().join("ae/node-1/enrolment.json").exists());
        assert_eq!(FirstStart::load(&world.dir().join("ae/node-1")).unwrap(), None);
    }
}

#[test]
#[ignore = "slow"]
fn nodes_without_their_first_start_file_also_wait_for_the_restore() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let (chat, target) = (own_chat(&world), world.scratch().join("backup").display().to_string());
    world.quorate_ok(&["home", "backup", &target]);
    lose_home(&mut world);
    for id in [1, 2] {
        FirstStart::end(&world.dir().join(format!("ae/node-{id}"))).unwrap();
    }
    start(&mut world);
    world.d.kill(&node(HOME, 3));
    assert_not_ready(&world, HOME, "quorate home restore");
    let is_refused = || {
        let ran = world.quorate(&["chat", "create", "early"]);
        assert_ne!(ran.code, Some(0), "{ran:?}");
        ensure!(ran.err.contains("quorate home restore"), "{ran:?}");
        Ok(())
    };
    eventually(WAIT, is_refused).unwrap();

    let restored = restore(&world, &target, &[]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_eq!(texts(&world, &chat), ["a", "b"]);
}
