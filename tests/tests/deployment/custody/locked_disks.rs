//! The disk of a node without a key file has no credential, and does not identify the node.

use super::keys::{
    approve_slot, remove_key_file, restart, unlock_with, wait_locked, with_passphrase,
};
use super::rotation::{copy, dir_of};
use crate::lifecycle::enrolment::until;
use crate::lifecycle::guide::{Shell, script};
use crate::operators::support::plant_credentials;
use crate::world::{HOME, World, all, eventually, node, topology};
use quorate_custodian_node::Slots;
use quorate_deployment::config::Config;
use quorate_deployment::pki::CertSource;
use quorate_deployment::pki::TrustStore;
use quorate_tests::deployment::NodeName;
use std::net::TcpStream;
use std::time::Duration;

const WORDS: &str = "six random words are good here";
const WAIT: Duration = Duration::from_secs(60);

/// Opens a copy of a node's disk as the node would, and counts what a thief can use.
///
/// Returns whether the TLS key works, the readable credentials, and the files that look like one.
fn loot(world: &World, name: &NodeName) -> (bool, usize, usize) {
    let scratch = tempfile::tempdir().unwrap();
    let image = scratch.path().join("image");
    copy(&dir_of(world, name), &image);
    let config = Config::load(&image.join("config.toml")).unwrap();
    let trust = TrustStore::load(&config.trust.own, &config.trust.dir).unwrap();
    let _slots = Slots::open(&config, &trust).unwrap();
    let Config { tls, credentials, .. } = &config;
    let connects = CertSource::open("peer", &tls.cert, &tls.key, false, credentials).is_ok();
    let files = config.credential_files();
    let search = "grep -rlE 'PRIVATE KEY|AWS_SECRET|token-of|^[0-9a-f]{64}$' --exclude=root.key .";
    let found = Shell::new(&image).execute(search).out.lines().count();
    (connects, files.iter().filter(|path| credentials.read(path).is_ok()).count(), found)
}

fn assert_readable(world: &World, chat: &str) {
    assert_eq!(eventually(WAIT, || world.wait(all(&world.client(), chat))).unwrap(), ["kept"]);
}

#[test]
#[ignore = "slow"]
fn a_stolen_disk_has_no_credential_and_gets_no_passphrase() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    plant_credentials(&world);
    world.d.start_all().unwrap();
    world.wait_ready();
    let (chat, home, ch) = (world.chat("stolen"), node(HOME, 1), node("ch", 1));
    world.send(&chat, &["kept".into()]);
    for (name, count) in [(&home, 4), (&ch, 6)] {
        world.d.stop(name).unwrap();
        assert_eq!(loot(&world, name), (true, count, count), "control: a key file");
        world.d.start_node(name).unwrap();
    }
    world.wait_ready();
    for (role, name, code) in [("home", HOME, 0), ("custodian", "ch", 5)] {
        let ran =
            with_passphrase(&world, &[role, "keys", "replace-slot", name, "--reason=x"], WORDS);
        assert_eq!(ran.code, Some(code), "{ran:?}");
    }
    world.quorate_ok(&["home", "keys", "remove", HOME, "--slot=key-file", "--reason=x"]);
    approve_slot(&world, "ch");
    remove_key_file(&world, "ch");
    for name in [&home, &ch] {
        world.d.stop(name).unwrap();
        assert_eq!(loot(&world, name), (false, 0, 0));
        world.d.start_node(name).unwrap();
        wait_locked(&world, name);
        assert!(TcpStream::connect(world.d.node(name).peer).is_err(), "a locked node votes");
    }

    // A thief who runs the disk at the node's address is just another process with that disk.
    let genuine = wait_locked(&world, &home);
    restart(&mut world, &home);
    let other = wait_locked(&world, &home);
    for args in
        [&["home", "unlock", HOME, "--fingerprint", &genuine][..], &["home", "unlock", HOME]]
    {
        let ran = with_passphrase(&world, args, WORDS);
        assert!(
            ran.code == Some(3) && ran.err.contains("LOCKED") && !ran.err.contains(&other),
            "{ran:?}"
        );
    }
    let as_drill = Shell::at(&world, HOME, 1).execute(&format!(
        r#"quorate home new-drill ae drill; sed -i "s/127.0.0.1:7902/$OPERATOR/" drill/client.toml
        quorate --deployment drill home keys show ae --fingerprint {other}"#
    ));
    assert_eq!(as_drill.code, Some(7), "{as_drill:?}");
    world.quorate_ok(&["home", "lock", HOME, "--reason=x", "--fingerprint", &other]);
    assert!(dir_of(&world, &home).join("keys.locked").exists());
    let pushed = world.setup(HOME, &["push", "--fingerprint", &other]);
    assert!(pushed.code == Some(0) && pushed.out.contains("locked node 1"), "{pushed:?}");
    for name in [&home, &ch] {
        assert_eq!(unlock_with(&world, name, WORDS).code, Some(0));
    }
    world.wait_ready();
    let stale = world.quorate(&["home", "unlock", HOME, "--fingerprint", &other]);
    assert!(stale.code == Some(6) && stale.out.contains("matches no node"), "{stale:?}");
    world.d.stop(&node("sg", 1)).unwrap();
    assert_readable(&world, &chat);

    world.quorate_ok(&["home", "lock", HOME, "--reason=x"]);
    world.quorate_ok(&["custodian", "lock", "ch", "--reason=x"]);
    let frozen =
        ["custodian", "unlock", "ch", "--frozen", "--fingerprint", &wait_locked(&world, &ch)];
    let ran = with_passphrase(&world, &frozen, WORDS);
    assert!(ran.code == Some(0) && ran.out.contains("Froze all chats"), "{ran:?}");
    assert_eq!(unlock_with(&world, &home, WORDS).code, Some(0));
    let refused = eventually(WAIT, || {
        let ran = world.quorate(&["message", "get", &chat, "1"]);
        assert!(!ran.out.contains("kept"), "{ran:?}");
        anyhow::ensure!(ran.code == Some(4) && ran.err.contains("frozen"), "{ran:?}");
        Ok(())
    });
    refused.unwrap();
}

#[test]
#[ignore = "slow"]
fn a_home_node_enrols_again_after_its_slots_are_lost_and_keeps_its_rows() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, home) = (world.chat("lost slots"), node(HOME, 1));
    world.send(&chat, &["kept".into()]);
    super::keys::set_provider(&world, &home, "passphrase");
    let shell = Shell::at(&world, HOME, 1);
    shell.on_node(&dir_of(&world, &home)).set("ADDRESS", world.d.node(&home).peer);
    let again =
        |words: &str| shell.execute(&format!("exec <<<'{words}'\n{}", script("keys#lost-slots")));
    assert_eq!(again(WORDS).code, Some(1), "the node still runs");
    let unsealed = shell.execute(&script("keys#lost-slots").replace(" --passphrase", ""));
    assert!(unsealed.err.contains("add --passphrase"), "{unsealed:?}");
    // First the key file is lost, and then the passphrase.
    for words in ["a passphrase that gets lost", WORDS] {
        world.d.stop(&home).unwrap();
        let ran = again(words);
        assert_eq!(ran.code, Some(0), "{ran:?}");
        world.d.start_node(&home).unwrap();
        assert_eq!(unlock_with(&world, &home, words).code, Some(0));
        assert_readable(&world, &chat);
    }
    // A sealed node takes a new issuing key while it runs. The operator refuses the old one.
    shell.run("keys#renew-the-issuing-keys");
    until(&shell, "quorate cluster show ae", 0, "leader");

    let check = r#"quorate-node --check --config "$NODE_DIR/config.toml""#;
    let access = r"printf 'AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n'";
    let plain = shell.execute(&format!(r#"umask 077; {access} >"$NODE_DIR/bucket.env"; {check}"#));
    assert!(plain.err.contains("bucket.env is not encrypted"), "{plain:?}");
    let sealed = shell
        .execute(&format!(r#"{access} | quorate-node seal bucket.env --dir "$NODE_DIR"; {check}"#));
    assert!(sealed.code == Some(0) && sealed.out.contains("Sealed "), "{sealed:?}");
}
