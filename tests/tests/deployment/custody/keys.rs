//! Locking and unlocking custodian nodes with each kind of key slot.

use crate::world::{HOME, Ran, World, eventually, node, topology};
use quorate_protocol::api::keys::KeysView;
use quorate_tests::deployment::{NodeName, binary, http_get};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Exit code for too few custodians.
const NO_QUORUM: Option<i32> = Some(4);
pub const CONFLICT: Option<i32> = Some(5);
const WAIT: Duration = Duration::from_secs(40);

/// Runs `quorate` with a passphrase on its standard input.
pub fn with_passphrase(world: &World, args: &[&str], passphrase: &str) -> Ran {
    let mut child = Command::new(binary("quorate").unwrap())
        .arg("--deployment")
        .arg(world.dir())
        .args(args)
        .arg("--passphrase-stdin")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    writeln!(stdin, "{passphrase}").unwrap();
    drop(stdin);
    let out = child.wait_with_output().unwrap();
    Ran {
        code: out.status.code(),
        out: String::from_utf8_lossy(&out.stdout).into_owned(),
        err: String::from_utf8_lossy(&out.stderr).into_owned(),
    }
}

/// Has the officers approve the slot `main` that waits, and puts it into use.
pub fn approve_slot(world: &World, custodian: &str) {
    let shown = world.quorate_ok(&["--json", "custodian", "keys", "show", custodian]);
    let views: Vec<KeysView> = serde_json::from_str(&shown).unwrap();
    let slot = views.iter().find_map(|view| view.waiting.first()).expect("a slot waits");
    let sync = ["custodian", "keys", "sync-slot", custodian, "--slot", "main", "--reason", "x"];
    let early = world.quorate(&sync);
    assert!(early.code == CONFLICT && early.out.contains("NOT in use"), "{early:?}");
    let mistyped = world.decide(custodian, &["approve-slot", "mian", &slot.fingerprint]);
    assert!(mistyped.contains("has a slot mian with the fingerprint"), "{mistyped}");
    let approved = world.decide(custodian, &["approve-slot", "main", &slot.fingerprint]);
    assert!(!approved.contains("NO node"), "{approved}");
    succeeds_soon(world, &sync);
}

/// Has the officers approve removing the key file's slot, and removes it.
pub fn remove_key_file(world: &World, custodian: &str) {
    let remove = ["custodian", "keys", "remove", custodian, "--slot", "key-file", "--reason", "x"];
    assert_eq!(world.quorate(&remove).code, CONFLICT);
    let approved = world.decide(custodian, &["approve-slot-removal", "key-file"]);
    assert!(
        approved.contains("approve_slot_removal") && !approved.contains("NO node"),
        "{approved}"
    );
    let removed = eventually(WAIT, || {
        let ran = world.quorate(&remove);
        let shown = world.quorate_ok(&["custodian", "keys", "show", custodian]);
        anyhow::ensure!(!shown.contains("slot key-file"), "{ran:?}");
        Ok(())
    });
    removed.unwrap();
}

fn succeeds_soon(world: &World, args: &[&str]) {
    let done = eventually(WAIT, || {
        let ran = world.quorate(args);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(())
    });
    done.unwrap();
}

pub fn restart(world: &mut World, name: &NodeName) {
    world.d.stop(name).unwrap();
    world.d.start_node(name).unwrap();
}

/// Restarts the home to drop its leases.
fn restart_home(world: &mut World) {
    restart(world, &node(HOME, 1));
}

pub fn set_provider(world: &World, name: &NodeName, provider: &str) {
    let path = world.d.node(name).config.clone();
    let text = std::fs::read_to_string(&path).unwrap();
    let set = text.replace("provider = \"key-file\"", &format!("provider = \"{provider}\""));
    assert_ne!(text, set);
    std::fs::write(&path, set).unwrap();
}

/// Returns the response of `/readyz`, or `None` if the node is unreachable.
fn readiness(world: &World, name: &NodeName) -> Option<(u16, String)> {
    http_get(&world.d.node(name).health.to_string(), "/readyz?scope=node").ok()
}

/// Waits until the node is locked, and returns the fingerprint that it shows on its machine.
pub fn wait_locked(world: &World, name: &NodeName) -> String {
    let locked = eventually(WAIT, || {
        let said = readiness(world, name);
        anyhow::ensure!(matches!(&said, Some((503, text)) if text.contains("locked")), "{said:?}");
        anyhow::ensure!(world.metrics(name).contains("quorate_unlocked 0"), "the metric");
        Ok(())
    });
    locked.unwrap();
    let file = world.d.node(name).config.with_file_name("unlock.fingerprint");
    std::fs::read_to_string(file).unwrap().trim().to_owned()
}

/// Unlocks the only node of a cluster.
pub fn unlock_with(world: &World, name: &NodeName, passphrase: &str) -> Ran {
    let role = if name.0 == HOME { "home" } else { "custodian" };
    with_passphrase(
        world,
        &[role, "unlock", &name.0, "--fingerprint", &wait_locked(world, name)],
        passphrase,
    )
}

fn holds_nothing_of(vault: &Path, texts: &[&str]) {
    let bytes = std::fs::read(vault).unwrap();
    for t in texts {
        assert!(!bytes.windows(t.len()).any(|w| w == t.as_bytes()));
    }
}

#[test]
#[ignore = "slow"]
fn holders_open_a_custodian_together_and_a_locked_one_serves_nothing() {
    let mut world = World::start(&topology(1, [3, 1, 1], ""));
    let chat = world.chat("behind shares");
    world.send(&chat, &["kept".into()]);
    let get = ["message", "get", chat.as_str(), "1"];
    let ch: Vec<NodeName> = (1..=3).map(|n| node("ch", n)).collect();
    let scratch = world.scratch().to_owned();
    let file = |holder: &str| -> PathBuf { scratch.join(format!("{holder}.share")) };
    let text = |p: &Path| p.to_str().unwrap().to_owned();

    // The key ceremony cannot be altered, and takes effect only after the last proof.
    let begin =
        ["custodian", "keys", "replace-slot", "ch", "--reason", "no key files", "--holders"];
    world.quorate_ok(&[&begin[..], &["2 of (anna, bo, cy)"]].concat());
    let other = world.quorate(&[&begin[..], &["2 of (eve, mallory)"]].concat());
    assert_ne!(other.code, Some(0), "{other:?}");
    assert!(other.err.contains("cancel it first"), "{other:?}");
    let collect = |holder: &str, to: &Path| {
        world.quorate(&[
            "custodian",
            "keys",
            "fetch-share",
            "ch",
            "--holder",
            holder,
            "--out",
            &text(to),
        ])
    };
    for holder in ["anna", "bo", "cy"] {
        assert_eq!(collect(holder, &file(holder)).code, Some(0));
    }
    let again = collect("anna", &scratch.join("twice"));
    assert_eq!(again.code, CONFLICT, "{again:?}");
    assert!(again.err.contains("handed out already"), "{again:?}");
    let confirm = |holder: &str| {
        world.quorate(&["custodian", "keys", "verify-share", "ch", "--share", &text(&file(holder))])
    };
    for holder in ["anna", "bo"] {
        assert_eq!(confirm(holder).code, Some(0));
        let shown = world.quorate_ok(&["custodian", "keys", "show", "ch"]);
        assert!(
            shown.contains("confirmed by anna") && !shown.contains("slot main: shares"),
            "{shown}"
        );
    }
    let last = confirm("cy");
    assert!(last.code == CONFLICT && last.out.contains("NOT in use yet"), "{last:?}");
    approve_slot(&world, "ch");
    let shown = world.quorate_ok(&["custodian", "keys", "show", "ch"]);
    assert_eq!(shown.matches("slot main: shares, 2 of (anna, bo, cy)").count(), 3, "{shown}");
    assert!(shown.contains("for development only"), "the key file is called what it is");

    // Verify every provider before removing the key file.
    let check = |holder: &str| {
        world.quorate(&["custodian", "keys", "check", "ch", "--share", &text(&file(holder))])
    };
    for holder in ["bo", "cy"] {
        assert_eq!(check(holder).out.matches("is valid for slot main").count(), 3);
        let shown = world.quorate_ok(&["custodian", "keys", "show", "ch"]);
        assert!(!shown.contains("collecting unlock shares"), "a node got the share: {shown}");
    }
    let own = world.quorate_ok(&["custodian", "keys", "check", "ch", "--own"]);
    assert_eq!(own.matches("slot key-file would open").count(), 3, "{own}");
    remove_key_file(&world, "ch");
    for name in &ch {
        set_provider(&world, name, "shares");
    }

    // No peer unlocks a restarted node.
    let second = &ch[1];
    world.d.kill(second);
    world.d.start_node(second).unwrap();
    wait_locked(&world, second);
    std::thread::sleep(Duration::from_secs(5));
    wait_locked(&world, second);

    // From here on reading needs this custodian; all its nodes start locked.
    world.d.stop(&node("sg", 1)).unwrap();
    for name in &ch {
        world.d.stop(name).unwrap();
    }
    for name in &ch {
        world.d.start_node(name).unwrap();
    }
    let pins = Vec::from_iter(ch.iter().map(|name| wait_locked(&world, name))).join(",");
    let status = world.quorate(&["custodian", "keys", "show", "ch", "--fingerprint", &pins]);
    assert_eq!(status.out.matches("LOCKED").count(), 3, "{status:?}");
    restart_home(&mut world);
    let refused = eventually(WAIT, || {
        let ran = world.quorate(&get);
        anyhow::ensure!(ran.code == NO_QUORUM, "{ran:?}");
        Ok(ran)
    });
    assert!(!refused.unwrap().out.contains("kept"));

    // One holder cannot unlock, a corrupt share is identified, and two holders can unlock.
    let unlock = |path: &Path| {
        world.quorate(&[
            "custodian",
            "unlock",
            "ch",
            "--fingerprint",
            &pins,
            "--share",
            &text(path),
        ])
    };
    let first = unlock(&file("anna"));
    assert_eq!(first.out.matches("received anna of 2 of").count(), 3, "{first:?}");
    let twice = unlock(&file("anna"));
    assert!(!twice.out.contains("unlocked"), "one holder twice is one: {twice:?}");
    let mine = std::fs::read_to_string(file("anna")).unwrap();
    let altered = scratch.join("altered");
    std::fs::copy(file("anna"), &altered).unwrap();
    std::fs::write(&altered, mine.replace("holder anna", "holder bo")).unwrap();
    let ran = unlock(&altered);
    assert!(ran.code != Some(0) && ran.err.contains("checksum does not match"), "{ran:?}");
    wait_locked(&world, &ch[0]);
    let second = unlock(&file("cy"));
    assert_eq!(second.out.matches("this node is unlocked").count(), 3, "{second:?}");
    let read = eventually(WAIT, || {
        let ran = world.quorate(&get);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(ran)
    });
    assert!(read.unwrap().out.contains("kept"));

    // Locking drops the keys immediately. An unlocked node, if any, becomes leader.
    let lead = world.leader("ch");
    let args = ["custodian", "lock", "ch", "--node", &lead.to_string(), "--reason", "a drill"];
    world.quorate_ok(&args);
    wait_locked(&world, &node("ch", lead));
    let moved = eventually(WAIT, || {
        let now = world.leader("ch");
        anyhow::ensure!(now != lead, "node {now} still leads");
        Ok(())
    });
    moved.unwrap();
    restart_home(&mut world);
    eventually(WAIT, || {
        let ran = world.quorate(&get);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(())
    })
    .unwrap();
    // Anybody could claim to be the locked node, so the command does not confirm that one.
    let rest = world.quorate(&["custodian", "lock", "ch", "--reason", "a drill"]);
    assert_eq!((rest.code, rest.out.matches("keys are dropped").count()), (Some(6), 2), "{rest:?}");
    restart_home(&mut world);
    eventually(WAIT, || {
        let ran = world.quorate(&get);
        anyhow::ensure!(ran.code == NO_QUORUM, "{ran:?}");
        Ok(())
    })
    .unwrap();
    let share = mine.lines().find_map(|l| l.strip_prefix("share ")).unwrap();
    for name in &ch {
        let dir = world.d.node(name).config.parent().unwrap().to_owned();
        holds_nothing_of(&dir.join("data/keys.vault"), &[share]);
        let log = std::fs::read_to_string(dir.join("process.log")).unwrap();
        assert!(!log.contains(share), "a share stands in {}'s log", name.1);
    }
}

#[test]
#[ignore = "slow"]
fn a_passphrase_opens_a_node_and_replacing_it_leaves_the_old_one_nothing() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("behind a passphrase");
    world.send(&chat, &["kept".into()]);
    let is = node("is", 1);
    let rekey = ["custodian", "keys", "replace-slot", "is", "--reason", "setup"];
    let short = with_passphrase(&world, &rekey, "short");
    assert!(short.code == Some(2) && short.err.contains("12"), "{short:?}");
    let lines = with_passphrase(&world, &rekey, "six random words\nlogin: anna");
    assert!(lines.code == Some(2) && lines.err.contains("one line"), "{lines:?}");
    let old = "six random words are good here";
    assert_eq!(with_passphrase(&world, &rekey, old).code, CONFLICT, "the slot only waits");
    approve_slot(&world, "is");
    remove_key_file(&world, "is");
    set_provider(&world, &is, "passphrase");
    restart(&mut world, &is);
    wait_locked(&world, &is);
    let wrong = unlock_with(&world, &is, "six random words are bad here");
    assert!(wrong.code == CONFLICT && wrong.out.contains("does not open"), "{wrong:?}");
    wait_locked(&world, &is);
    let right = unlock_with(&world, &is, old);
    assert!(right.code == Some(0) && right.out.contains("is unlocked"), "{right:?}");
    world.wait_ready();

    // A new passphrase generates a new root key. The old one cannot open the new file.
    // It is set with a combining accent, and typed later with the accented letter.
    let (set, new) = ("quite another cafe\u{301} of words", "quite another caf\u{e9} of words");
    assert_eq!(with_passphrase(&world, &rekey, set).code, CONFLICT);
    let check = ["custodian", "keys", "check", "is"];
    let early = with_passphrase(&world, &check, new);
    assert_eq!(early.code, CONFLICT, "a certificate is not enough");
    assert!(
        early.out.contains("is right") && early.out.contains("officer propose is"),
        "{early:?}"
    );
    approve_slot(&world, "is");
    assert_eq!(with_passphrase(&world, &check, old).code, CONFLICT);
    let good = with_passphrase(&world, &check, new);
    assert!(good.out.contains("slot main would open; no secret was sent"), "{good:?}");
    restart(&mut world, &is);
    wait_locked(&world, &is);
    assert_eq!(unlock_with(&world, &is, old).code, CONFLICT);
    assert_eq!(unlock_with(&world, &is, new).code, Some(0));
    world.wait_ready();
    world.d.stop(&node("sg", 1)).unwrap();
    restart_home(&mut world);
    let read = eventually(WAIT, || {
        let ran = world.quorate(&["message", "get", &chat, "1"]);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(ran)
    });
    assert!(read.unwrap().out.contains("kept"));
}

/// Path of the SoftHSM2 library on Debian.
const SOFTHSM: &str = "/usr/lib/softhsm/libsofthsm2.so";

/// Creates a token in `dir`. Returns its config file, or `None` without SoftHSM2.
fn soft_token(dir: &Path) -> Option<PathBuf> {
    if !Path::new(SOFTHSM).exists() {
        assert!(
            std::env::var_os("CI").is_none(),
            "CI installs softhsm2, and {SOFTHSM} is not there"
        );
        println!("skipped: no {SOFTHSM}; install the package softhsm2");
        return None;
    }
    let tokens = dir.join("tokens");
    std::fs::create_dir_all(&tokens).unwrap();
    let conf = dir.join("softhsm2.conf");
    let text = format!("directories.tokendir = {}\nobjectstore.backend = file\n", tokens.display());
    std::fs::write(&conf, text).unwrap();
    let made = Command::new("softhsm2-util")
        .env("SOFTHSM2_CONF", &conf)
        .args([
            "--init-token",
            "--free",
            "--label",
            "quorate",
            "--pin",
            "123456",
            "--so-pin",
            "654321",
        ])
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    Some(conf)
}

/// Lays out a deployment whose custodian `is` uses a token through `module`. Its PIN is in `dir`.
fn lay_out_with_token(dir: &Path, module: &str) -> Option<World> {
    let conf = soft_token(dir)?;
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    // The library reads its configuration from the environment of the node.
    world.d.env.push(("SOFTHSM2_CONF".into(), conf.to_str().unwrap().into()));
    let pin = dir.join("pin");
    std::fs::write(&pin, "123456\n").unwrap();
    std::fs::set_permissions(&pin, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let config = &world.d.node(&node("is", 1)).config;
    let text = std::fs::read_to_string(config).unwrap();
    let table = format!(
        "[keys.pkcs11]\nmodule = \"{module}\"\ntoken = \"quorate\"\nkey = \"root\"\npin_file = \"{}\"\n\n[trust]",
        pin.display()
    );
    let text =
        text.replace("provider = \"key-file\"", "provider = \"pkcs11\"").replace("[trust]", &table);
    std::fs::write(config, text).unwrap();
    Some(world)
}

#[test]
#[ignore = "slow"]
fn a_token_that_chooses_its_own_nonce_makes_a_slot_that_opens_or_none() {
    let scratch = tempfile::tempdir().unwrap();
    let module = scratch.path().join("module.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/deployment/custody/own_nonce_token.c");
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", &format!("-DMODULE=\"{SOFTHSM}\""), source, "-ldl", "-o"]);
    assert!(compile.arg(&module).status().unwrap().success());
    let Some(mut world) = lay_out_with_token(scratch.path(), module.to_str().unwrap()) else {
        return;
    };
    let is = node("is", 1);
    let log = world.d.log_of(&is);
    world.d.start_node_with(&is, &[("HIDE_NONCE", "1")]).unwrap();
    let refused = eventually(WAIT, || {
        let text = std::fs::read_to_string(&log)?;
        anyhow::ensure!(text.contains("its provider cannot open it again"), "{text}");
        Ok(())
    });
    refused.unwrap();
    world.d.kill(&is);

    world.d.start_all().unwrap();
    world.wait_ready();
    restart(&mut world, &is);
    world.wait_ready();
}

#[test]
#[ignore = "slow"]
fn a_token_opens_a_node_by_itself_and_without_it_the_node_stays_locked() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(mut world) = lay_out_with_token(scratch.path(), SOFTHSM) else { return };
    let (is, pin) = (node("is", 1), scratch.path().join("pin"));
    let config = world.d.node(&is).config.clone();
    world.d.start_all().unwrap();
    world.wait_ready();
    let chat = world.chat("behind a token");
    world.send(&chat, &["kept".into()]);
    let shown = world.quorate_ok(&["custodian", "keys", "show", "is"]);
    assert!(shown.contains("slot pkcs11: pkcs11"), "{shown}");
    let check = world.quorate_ok(&["custodian", "keys", "check", "is", "--own"]);
    assert!(check.contains("would open"), "{check}");
    restart(&mut world, &is);
    world.wait_ready();
    world.d.stop(&node("sg", 1)).unwrap();
    restart_home(&mut world);
    let read = eventually(WAIT, || {
        let ran = world.quorate(&["message", "get", &chat, "1"]);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(ran)
    });
    assert!(read.unwrap().out.contains("kept"));

    // After a lock, the token unlocks the node, but only with its PIN.
    world.quorate_ok(&["custodian", "lock", "is", "--reason", "a drill"]);
    let unlock = ["custodian", "unlock", "is", "--own", "--fingerprint", &wait_locked(&world, &is)];
    std::fs::rename(&pin, scratch.path().join("away")).unwrap();
    let refused = world.quorate(&unlock);
    assert!(refused.code == CONFLICT && refused.out.contains("pin"), "{refused:?}");
    wait_locked(&world, &is);
    std::fs::rename(scratch.path().join("away"), &pin).unwrap();
    world.quorate_ok(&unlock);
    let vault = config.parent().unwrap().join("data/keys.vault");
    assert!(std::fs::read(vault).unwrap().len() > 1000);
    let log = std::fs::read_to_string(config.parent().unwrap().join("process.log")).unwrap();
    assert!(!log.contains("123456"), "the PIN stands in the log");
}

#[test]
#[ignore = "slow"]
fn a_long_reason_does_not_keep_changes_of_slots_out_of_the_log() {
    let world = World::start(&topology(1, [1; 3], ""));
    crate::audits::log::admitted_auditor(&world, world.scratch());
    for reason in ["€".repeat(400).as_str(), "the second change"] {
        let replace = ["custodian", "keys", "replace-slot", "ch", "--reason", reason];
        let ran = with_passphrase(&world, &replace, "six random words are good here");
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }
    let key = world.scratch().join("auditor.key");
    let show = ["--json", "log", "show", "ch", "--key", key.to_str().unwrap(), "--count", "1000"];
    let logged = eventually(WAIT, || {
        let log = world.quorate(&show);
        anyhow::ensure!(
            log.out.contains("€€€") && log.out.contains("the second change"),
            "{log:?}"
        );
        Ok(())
    });
    logged.unwrap();
}
