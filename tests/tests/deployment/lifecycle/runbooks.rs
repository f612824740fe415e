//! The runbooks that no test of a single fault runs.

use super::enrolment::until;
use super::guide::Shell;
use super::restore::{lose_home, put_object, restore, restore_args};
use crate::failures::old_disks::not_ready;
use crate::world::{CUSTODIANS, HOME, World, all, eventually, node, topology};
use quorate_deployment::pki::Descriptor;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);

/// Starts a deployment with one message, whose shares all custodians have.
fn start() -> (World, String) {
    let world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("runbooks");
    world.send(&chat, &["kept".into()]);
    let stored = || {
        anyhow::ensure!(!world.wait(world.client().chat(&chat, false))?.under_replicated);
        Ok(())
    };
    eventually(WAIT, stored).unwrap();
    (world, chat)
}

/// Restarts the home, so that reading needs the custodians.
fn assert_readable(world: &mut World, chat: &str) {
    world.d.kill(&node(HOME, 1));
    world.d.start_node(&node(HOME, 1)).unwrap();
    assert_eq!(eventually(WAIT, || world.wait(all(&world.client(), chat))).unwrap(), ["kept"]);
}

#[test]
#[ignore = "slow"]
fn a_breached_home_returns_with_a_new_ca_and_one_witness_is_enough_if_officers_say_so() {
    const STATUS: &str = "incidents#a-permission-waits/1";
    let (mut world, chat) = start();
    let (home, custodians) =
        (Shell::at(&world, HOME, 1), CUSTODIANS.map(|c| Shell::at(&world, c, 1)));
    let [ch, is, _] = &custodians;
    home.set("ACCOUNT", world.person().account()).run("reference#service-credentials");
    home.set("PASSWORD", "for the browser").run("monitor#open-the-console");
    assert!(!ch.run(STATUS).contains("no majority"));
    ch.set("WITNESSES", 1).run("plan#choose-the-number-of-witnesses");
    ch.run_until(STATUS, "only 1 of 2 witnesses, which is no majority");
    let target = world.scratch().join("target").display().to_string();
    put_object(&world, &chat, "photo");
    let written = world.quorate_ok(&["home", "backup", &target]);
    let backup = written.split(' ').nth(2).unwrap();

    for custodian in &custodians {
        custodian.run("incidents#the-home-is-breached/1");
        custodian.set("HOME_NAME", HOME).run("incidents#the-home-is-breached/2");
    }
    world.d.kill(&node(HOME, 1));
    let path = world.dir().join("ae/descriptor.json");
    let old = Descriptor::load(&path).unwrap();
    home.on_node(&world.dir().join("ae/node-1")).set("ADDRESS", world.d.node(&node(HOME, 1)).peer);
    home.run("nodes#replace-the-ca");
    assert_ne!(Descriptor::load(&path).unwrap().ca_pem, old.ca_pem);
    assert!(world.setup(HOME, &["status"]).out.contains("has a new CA, which the charter lacks"));
    home.run("incidents#the-home-is-breached/3");
    // Repeating the command returns the same revision.
    let revision = world.revise(&[path.to_str().unwrap(), "--readmit", HOME]);
    let accept = |world: &World, company| {
        let ran = world.accept(company, &revision);
        assert_eq!(ran.code, Some(0), "{ran:?}");
    };
    accept(&world, HOME);
    accept(&world, "is");
    is.run("incidents#the-home-is-breached/4");
    let thawed = || {
        let status = is.try_run(STATUS);
        anyhow::ensure!(status.code == Some(0) && !status.out.contains("FROZEN"), "{status:?}");
        Ok(())
    };
    eventually(WAIT, thawed).unwrap();
    // The decisions of `ch` take effect without `sg`.
    world.d.kill(&node("sg", 1));
    accept(&world, "ch");
    ch.run("incidents#the-home-is-breached/4");
    assert_readable(&mut world, &chat);
    let behind = world.setup("sg", &["status"]);
    assert!(behind.out.contains("has a certificate from another CA"), "{behind:?}");

    // Control: those of `is` do not.
    let decided = is.set("WITNESSES", 1).try_run("plan#choose-the-number-of-witnesses");
    assert!(decided.err.contains("no majority"), "{decided:?}");
    is.run_until(STATUS, "WAITING: set_witnesses");
    let proposal = decided.out.split(' ').find(|word| word.len() == 64).unwrap();
    is.set("PROPOSAL", proposal).run("incidents#a-permission-waits/2");
    assert!(!is.run(STATUS).contains("WAITING"));

    // A backup under the old CA survives the next one, and needs the operator's consent.
    world.quorate_ok(&["home", "backup", &target]);
    assert!(restore(&world, &target, &["--backup", backup]).err.contains("not from this home"));
    lose_home(&mut world);
    world.d.start_node_with(&node(HOME, 1), &[]).unwrap();
    let former = world.dir().join(format!("ae/descriptor-{}.json", old.revision));
    let options = ["--backup", backup, "--former-descriptor", former.to_str().unwrap()];
    let restored = || {
        let ran = restore(&world, &target, &options);
        anyhow::ensure!(ran.out.contains("Restored") && !ran.out.contains("damaged"), "{ran:?}");
        Ok(())
    };
    eventually(WAIT, restored).unwrap();
}

#[test]
#[ignore = "nightly: custody::keys tests the same commands, and Argon2 is slow"]
fn holders_take_over_a_custodians_keys_as_the_guide_says() {
    let (mut world, chat) = start();
    let (shell, ch) = (Shell::at(&world, "ch", 1), node("ch", 1));
    let each = |holders: &[&str], block| {
        for holder in holders {
            shell.set("HOLDER", holder).run(block);
        }
    };
    shell.run("keys#set-up-unlock-shares/1");
    each(&["anna", "bo"], "keys#set-up-unlock-shares/2");
    let last = shell.set("HOLDER", "cy").try_run("keys#set-up-unlock-shares/2");
    assert!(last.code == Some(5) && last.out.contains("NOT in use yet"), "{last:?}");
    shell.set("SLOT", "main").run("keys#approve-a-slot");
    each(&["anna", "bo"], "keys#set-up-unlock-shares/3");
    std::fs::write(world.dir().join("safe"), "a long emergency passphrase").unwrap();
    let waiting = shell.set("PASSPHRASE_FILE", "safe").try_run("keys#set-up-unlock-shares/4");
    assert!(waiting.code == Some(5) && waiting.out.contains("NOT in use yet"), "{waiting:?}");
    shell.set("SLOT", "emergency").run("keys#approve-a-slot");
    shell.run("keys#set-up-unlock-shares/5");
    shell.run("keys#set-up-unlock-shares/6");
    shell.set("KIND", "shares").run("keys#choose-the-kinds-of-slot");
    shell.run("join#if-something-goes-wrong");
    shell.run("keys#rotate-keys");
    shell.run("keys#lock-in-danger");
    not_ready(&world, &ch, "locked");
    world.d.stop(&ch).unwrap();
    world.d.start_node(&ch).unwrap();
    not_ready(&world, &ch, "locked");
    shell.set("FINGERPRINTS", crate::custody::keys::wait_locked(&world, &ch));
    each(&["bo", "cy"], "keys#unlock-after-a-restart");
    world.d.kill(&node("sg", 1));
    assert_readable(&mut world, &chat);
}

/// Opens a shell with the variables of `keys.md` for a node.
fn on_node(world: &World, cluster: &str, id: u64) -> Shell {
    let (shell, place) = (Shell::at(world, cluster, id), world.d.node(&node(cluster, id)));
    shell.on_node(place.config.parent().unwrap()).set("ADDRESS", place.peer);
    shell
}

#[test]
#[ignore = "slow"]
fn running_nodes_renew_their_keys_as_the_guide_says() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let chat = world.chat("renewal");
    for (cluster, id) in [(HOME, 1), (HOME, 2), (HOME, 3), ("ch", 1)] {
        let shell = on_node(&world, cluster, id);
        shell.run("keys#renew-the-issuing-keys");
        until(&shell, "cmp $NAME/descriptor.json is/node-1/trust/$NAME.json", 0, "");
        world.wait_ready();
        world.send(&chat, &[format!("{cluster}/{id}")]);
    }
    let ch = on_node(&world, "ch", 1);
    ch.run_until("keys#renew-the-log-and-witness-keys", "");
    until(&ch, "jq -e .descriptor.period ae/node-1/trust/ch.json", 0, "");
    world.wait_equal_states(HOME, WAIT);
    assert_eq!(world.texts(&chat), ["ae/1", "ae/2", "ae/3", "ch/1"]);
}

#[test]
#[ignore = "slow"]
fn a_home_and_a_custodian_get_new_identity_keys_and_keep_their_shares_and_backups() {
    let (mut world, chat) = start();
    let target = world.scratch().join("target").display().to_string();
    world.quorate_ok(&["home", "backup", &target]);
    let [of_home, of_ch] = [HOME, "ch"].map(|name| world.dir().join(name).join("descriptor.json"));
    let former = format!("ae/descriptor-{}.json", Descriptor::load(&of_home).unwrap().revision);
    let options = [(HOME, &of_home), ("ch", &of_ch)].map(|(name, descriptor)| {
        world.d.kill(&node(name, 1));
        let shell = on_node(&world, name, 1);
        shell.run("keys#replace-the-identity-key/1");
        let fingerprint = Descriptor::load(descriptor).unwrap().fingerprint();
        shell.set("FINGERPRINT", &fingerprint).run("keys#replace-the-identity-key/2");
        format!("--new-identity={fingerprint}")
    });
    let revision = world.revise(&[of_ch.to_str().unwrap()]);
    let accept = |world: &World, company| {
        let ran = world.accept_with(company, &revision, &[&options[0], &options[1]]);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(())
    };
    for company in [HOME, "is", "sg"] {
        accept(&world, company).unwrap();
    }
    world.d.start_node(&node("ch", 1)).unwrap();
    on_node(&world, "ch", 1).run_until("keys#renew-the-log-and-witness-keys", "");
    eventually(WAIT, || accept(&world, "ch")).unwrap();
    // Each revision waits for the cosignatures of both other custodians.
    for name in CUSTODIANS {
        let push = format!("quorate --deployment {name} setup push");
        until(&Shell::of(&world), &push, 0, "has taken effect");
    }
    world.d.kill(&node("sg", 1));
    assert_readable(&mut world, &chat);

    lose_home(&mut world);
    world.d.start_node(&node(HOME, 1)).unwrap();
    let restore = restore_args(&world, &target).join(" ");
    until(
        &Shell::of(&world),
        &format!("quorate {restore} --former-descriptor {former}"),
        0,
        "(takeover 100",
    );
    assert_readable(&mut world, &chat);
}
