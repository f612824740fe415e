//! One of two homes is backed up, proved in a drill, lost and restored, while the other works.

use super::topology;
use super::users::{json, ok, run, two_regions};
use crate::operators::console;
use crate::world::{HOME, SECOND_HOME, World, eventually, node};
use anyhow::ensure;
use quorate_tests::deployment::{Process, binary};
use std::process::Command;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);

/// Proves the backup of `us` with anna's login, although her account belongs to `ae`.
fn check_drill(w: &World, target: &str) {
    let (dir, port) = (w.scratch().join("drill"), w.d.node(&node(HOME, 1)).peer.port() + 110);
    let company = w.dir().join(SECOND_HOME);
    ok(w, "anna", &format!("home new-drill {} {} --port {port}", company.display(), dir.display()));
    let mut command = Command::new(binary("quorate-node").unwrap());
    command.arg("--config").arg(dir.join("config.toml"));
    let _drill = Process::spawn(&mut command, dir.join("log")).unwrap();
    let prove = format!(
        "--deployment {} --keystore {} home restore {target} --drill",
        dir.display(),
        w.dir().join("keystores/anna").display()
    );
    let passed = eventually(WAIT, || {
        let ran = crate::world::run("quorate", &Vec::from_iter(prove.split(' ')));
        ensure!(ran.code == Some(0), "{ran:?}");
        Ok(ran.out)
    });
    let passed = passed.unwrap();
    assert!(passed.contains("messages decrypted in your chats: 1\n"), "{passed}");
}

#[test]
#[ignore = "needs a deployment of its own; run by tests/nightly.sh"]
fn one_of_two_homes_is_drilled_and_restored_and_the_other_is_untouched() {
    let mut world = World::start(&topology(""));
    let (w, us) = (&world, node(SECOND_HOME, 1));
    let [family, work] = two_regions(w);
    let target = w.scratch().join("target").display().to_string();
    run(w, "anna", 2, &format!("home backup {target}"));
    // The newest backup in the common target is that of the other home.
    for home in [SECOND_HOME, HOME] {
        ok(w, "anna", &format!("home backup {target} --home {home}"));
    }
    check_drill(w, &target);
    ok(w, "anna", "account block bo");

    world.d.kill(&us);
    crate::lifecycle::restore::empty_for_restore(&world.d.node(&us).config);
    ok(&world, "anna", &format!("message send {family} while-us-is-lost"));
    console::check_names_other_home(&world, SECOND_HOME);
    world.d.start_node(&us).unwrap();
    world.wait_ready();

    let w = &world;
    let restore = |key_of: &str| {
        let key = w.dir().join(key_of).join("identity.key");
        let options = format!("--home us --verify 100 --identity-key {} --yes", key.display());
        format!("home restore {target} {options}")
    };
    let foreign = w.quorate_as("anna", &Vec::from_iter(restore(HOME).split(' ')));
    assert!(foreign.code != Some(0) && foreign.err.contains("identity"), "{foreign:?}");
    assert_eq!(json(w, "anna", 0, &restore(SECOND_HOME))["chats_with_losses"], 0);
    assert!(ok(w, "anna", &format!("message history {work}")).contains("tea-in-us"));
    ok(w, "anna", &format!("message send {work} after-the-restore"));

    // The block came after the backup. Her inbox brings it back from her own home.
    assert_eq!(json(w, "anna", 0, "inbox")["chats"].as_array().unwrap().len(), 2);
    run(w, "bo", 7, "chat create --with anna");

    // Without its leases, `ae` needs the custodians, which must still serve it after the takeover.
    world.d.kill(&node(HOME, 1));
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    let history = ok(&world, "anna", &format!("message history {family}"));
    assert!(history.contains("tea-in-ae") && history.contains("while-us-is-lost"), "{history}");
    ok(&world, "anna", &format!("message send {family} after-the-restore"));
}
