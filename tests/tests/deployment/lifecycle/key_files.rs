//! Keys that are not on a node: a copy of their files, or of a backup, gives a thief nothing.

use super::enrolment::until;
use super::guide::{Shell, script};
use super::restore::{assert_fails, files_in, own_chat, restore_args, texts};
use crate::canaries::{patterns, search};
use crate::custody::keys::unlock_with;
use crate::custody::officers::done;
use crate::world::{HOME, TESTER, World, eventually, node, topology};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_core::types::codec;
use quorate_home::rows::table;
use quorate_protocol::backup::{BACKUP_VERSION, PartRows};
use quorate_tests::deployment::{Process, binary, http_get};
use quorate_tests::faulty_s3::FaultyS3;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);
const WRONG: &str = "wrong passphrase";
/// Begins a command that has neither a terminal nor another source of passphrases.
const UNATTENDED: &str = "QUORATE_PASSPHRASE_COMMAND= setsid --wait";

#[test]
#[ignore = "slow"]
fn an_officers_key_needs_its_passphrase_which_can_be_changed() {
    let dir = tempfile::tempdir().unwrap();
    let sh = Shell::new(dir.path());
    sh.with_passphrases();
    let run =
        |before: &str| sh.execute(&format!("{before} quorate --json officer init-key --out a.key"));
    assert_fails(&run(UNATTENDED), "--no-passphrase");
    assert_fails(&run("OFFLINE=short"), "has 5 bytes");
    assert_fails(&run("QUORATE_PASSPHRASE_COMMAND='echo $OFFLINE; false'"), "exit status: 1");
    assert_fails(&run("QUORATE_PASSPHRASE_COMMAND='echo $OFFLINE $$'"), "differ");
    assert!(files_in(dir.path()).is_empty());

    let key = done(run(""));
    assert_fails(&run(UNATTENDED), "QUORATE_PASSPHRASE_COMMAND");
    // A typed passphrase is the same as a printed one, also with a space at its end.
    done(
        sh.execute(
            r#"echo "$OFFLINE " | script -qec 'quorate passphrase --check a.key' /dev/null"#,
        ),
    );
    done(sh.execute(
        "ln -s a.key link; quorate passphrase link --passphrase-stdin <<<$ONLINE; rm link",
    ));
    assert_fails(&run(""), WRONG);
    let huge = r#"cp -p a.key b.key; sed -i 's/:65536/:4000000000/' b.key"#;
    assert_fails(
        &sh.execute(&format!("{huge}; quorate passphrase --remove b.key")),
        "is damaged; use",
    );

    done(sh.execute("OFFLINE=$ONLINE quorate passphrase --remove a.key"));
    assert_eq!(done(run(UNATTENDED)), key);
    assert_fails(&sh.execute("quorate passphrase --check a.key"), "has no passphrase");
    let plain = dir.path().join("a.key");
    assert_eq!(search(dir.path(), &patterns(&seed_in(&plain))).0, [plain]);
}

#[test]
#[ignore = "slow"]
fn setup_encrypts_the_keys_and_their_successors_keep_the_passphrase() {
    let world = World::lay_out(&topology(1, [1; 3], ""));
    let sh = Shell::of(&world);
    let ok = |script: &str| done(sh.execute(script));
    sh.with_passphrases();
    ok("INVITATION=$(quorate --deployment ae setup invite | grep ^invitation)
        opens() { quorate passphrase --check --passphrase-stdin ${@:2} <<<$1; }
        join() { quorate --deployment id setup join $INVITATION id --entity id --authority; }");
    assert_fails(&sh.execute("ONLINE=$OFFLINE join"), "a passphrase of its own");
    // The descriptor is the last file that is written, so this is an interrupted command.
    ok("join; rm id/{descriptor.json,identity.key}; rm -r id/trust; join");
    ok(r#"opens "$OFFLINE" id/{ca,identity}.key"#);
    let rotate = "quorate --deployment id identity rotate --no-push";
    ok(&format!(r#"{rotate}; opens "$ONLINE" id/{{statement,authority}}.key"#));
    // The root keys replace keys whose passphrase is lost.
    ok(&format!(r#"rm id/statement.key; {rotate}; opens "$OFFLINE" id/*.key"#));

    ok(r#"quorate --deployment new setup new ae --entity ae --keys key-file --threshold 2 \
            --custodians ch,is,sg --nodes $(quorate-node prepare 127.0.0.1 --dir machine)
        opens "$OFFLINE" new/{ca,identity,operator}.key"#);
    ok(r#"OFFLINE='the old words are lost' quorate home replace-ca new --yes --new-identity
        opens 'the old words are lost' new/{ca,identity,operator}.key"#);

    ok("quorate passphrase ch/*.key --passphrase-stdin <<<$OFFLINE");
    ok(r#"quorate custodian replace-ca ch --yes; opens "$OFFLINE" ch/*.key"#);
    assert_fails(&sh.execute("quorate passphrase ch/node-1/root.key"), "belongs to a node");
}

#[test]
#[ignore = "slow"]
fn the_sign_in_service_needs_its_passphrase_and_refuses_any_secret_in_the_clear() {
    let world = World::lay_out(&topology(1, [1; 3], ""));
    let (dir, log) = (&world.d.layout.authorities[0].dir, world.scratch().join("service.log"));
    let (sh, passphrase) = (Shell::new(dir), "the server knows this");
    sh.with_passphrases().set("ONLINE", passphrase).set("QUORATE_DEPLOYMENT", dir.display());
    let provider = "[[provider]]\nname = 'company'\nissuer = 'https://127.0.0.1:1'\n\
        client_id = 'quorate'\nclient_secret_file = 'company.secret'";
    done(sh.set("PROVIDER", provider).execute(
        r#"printf '\n%s\n' "$PROVIDER" >>sign-in.toml; umask 077; echo secret >company.secret"#,
    ));
    let encrypt = |file: &str| {
        done(sh.execute(&format!("quorate passphrase {file} --passphrase-stdin <<<$ONLINE")))
    };
    let serve = |before: &str| sh.execute(&format!("{before} quorate identity serve"));
    encrypt("statement.key");
    for file in ["authority.key", "company.secret"] {
        assert_fails(&serve(""), &format!("{file}: it is not encrypted"));
        encrypt(file);
    }
    assert_fails(&serve("ONLINE=guess"), WRONG);
    // After the code 2, systemd would not try again.
    assert_eq!(serve(UNATTENDED).code, Some(1));

    let mut command = Command::new(binary("quorate").unwrap());
    command.args(["identity", "serve", "--authority"]).arg(dir);
    command.env("QUORATE_PASSPHRASE_COMMAND", format!("echo {passphrase}"));
    let _service = Process::spawn(&mut command, log).unwrap();
    let address = &world.d.layout.sign_in.as_ref().unwrap()["http://".len()..];
    assert_eq!(eventually(WAIT, || http_get(address, "/v1/service")).unwrap().0, 200);
}

#[test]
#[ignore = "slow"]
fn a_drill_asks_a_person_for_the_only_passphrase_that_a_restore_needs() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, sh) = (own_chat(&world), Shell::of(&world));
    sh.with_passphrases();
    done(sh.execute("quorate passphrase ae/{ca,identity}.key --passphrase-stdin <<<$OFFLINE"));
    done(sh.execute("quorate home backup target"));

    let drill = |rest: &str| sh.execute(&format!("setsid --wait quorate home new-drill {rest}"));
    assert_fails(&drill("ae drill"), "from the terminal");
    assert_fails(&drill("ae drill --passphrase-stdin <<<guess"), WRONG);
    done(sh.execute("mkdir copy; cp -a ae/*.* ae/{trust,nodes} copy; cp ch/identity.key copy"));
    assert_fails(&drill("copy drill --passphrase-stdin <<<$OFFLINE"), "a restore would fail");
    assert!(done(drill("ae drill --passphrase-stdin <<<$OFFLINE")).contains("opened identity.key"));

    // The node's slots are lost with its disk.
    let (home, words) = (node(HOME, 1), "chosen at the new site");
    world.d.kill(&home);
    done(sh.set("ADDRESS", world.d.node(&home).peer).set("WORDS", words).execute(
        "rm -r ae/node-1
         quorate home allow-slot ae passphrase --no-push
         REQUEST=$(quorate-node prepare $ADDRESS --dir ae/node-1 --passphrase <<<$WORDS)
         quorate home move-node ae --restore --node 1=$REQUEST
         sed -i s/0.0.0.0:/127.0.0.1:/ ae/node-1/config.toml",
    ));
    world.d.start_node(&home).unwrap();
    done(unlock_with(&world, &home, words));
    world.wait_ready();
    done(sh.execute("quorate passphrase ae/operator.key --passphrase-stdin <<<$OFFLINE"));
    let restore = restore_args(&world, "target").join(" ");
    assert_fails(&sh.execute(&format!("OFFLINE=guess quorate {restore}")), WRONG);
    done(sh.execute(&format!("quorate {restore}")));
    assert_eq!(texts(&world, &chat), ["a", "b"]);
}

#[test]
#[ignore = "slow"]
fn the_disks_of_the_backup_machine_and_of_a_drill_have_no_credential() {
    let (world, s3) = (World::start(&topology(1, [1; 3], "")), FaultyS3::start());
    let (_, sh) = (own_chat(&world), Shell::of(&world));
    let ok = |script: &str| done(sh.execute(script));
    let plain_in = |dir: &str| sh.execute(&format!("grep -rlE 'PRIVATE KEY|AWS_SECRET' {dir}")).out;
    sh.with_passphrases().set("OWN_DIR", "machine").set("TARGET", "s3://backups/ae");
    ok("unset ${!AWS_*}; REQUEST=$(quorate --deployment machine person request)
        quorate --deployment ae person add backup $REQUEST --roles backup
        quorate --deployment machine person install ae/backup.person");
    for (name, value) in s3.env() {
        sh.set(name, value);
    }
    let store = |encrypt: &str| {
        ok(&script("restore#store-the-targets-credentials").replace("quorate passphrase", encrypt))
    };
    let backup = "unset ${!AWS_*}; quorate --deployment machine home backup $TARGET";
    store("true");
    assert_eq!(plain_in("machine"), "machine/target.env\n");
    assert_fails(&sh.execute(backup), "target.env has no passphrase");
    store("quorate passphrase --passphrase-stdin <<<$OFFLINE");
    assert_fails(&sh.execute(&format!("OFFLINE=guess; {backup}")), WRONG);
    ok(&format!("({backup})"));

    sh.set("NAME", HOME).set("DRILL", "drill").set("KEYSTORE", format!("keystores/{TESTER}"));
    sh.set("PORT", world.d.node(&node(HOME, 1)).peer.port() + 110);
    ok("quorate home allow-slot ae passphrase --no-push");
    let created = sh.run("restore#prove-a-backup-with-a-drill/1");
    assert_eq!(plain_in("machine drill"), "");
    let (mut command, dir) =
        (Command::new(binary("quorate-node").unwrap()), world.dir().join("drill"));
    command.arg("--config").arg(dir.join("config.toml"));
    let _drill = Process::spawn(&mut command, dir.join("log")).unwrap();
    let unlock = "quorate --deployment drill home unlock ae --passphrase-stdin \
        --fingerprint $(cat drill/unlock.fingerprint) <<<$OFFLINE";
    until(sh.set("OFFLINE", created.lines().last().unwrap()), unlock, 0, "is unlocked, through");
    sh.run_until("restore#prove-a-backup-with-a-drill/2", "passed");
    assert_eq!(plain_in("drill"), "");
}

/// Reads the private key in a file of JSON, hex or PEM. A simulation's PEM keys are Ed25519.
fn seed_in(path: &Path) -> Vec<u8> {
    let text = std::fs::read_to_string(path).unwrap();
    match (text.split_once("\"seed\""), text.lines().nth(1)) {
        (Some((_, rest)), _) => hex::decode(rest.split('"').nth(1).unwrap()).unwrap(),
        (None, Some(line)) => STANDARD.decode(line).unwrap()[16..48].to_vec(),
        (None, None) => hex::decode(text.trim()).unwrap(),
    }
}

#[test]
#[ignore = "slow"]
fn a_backup_has_no_private_key_and_no_cluster_token() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, restore) = (own_chat(&world), restore_args(&world, "target"));
    let issue =
        "quorate home service-credential issue --name bot --everybody --days 3 --out bot.key";
    done(Shell::of(&world).execute(issue));
    world.quorate_ok(&["message", "delete", &chat, "1"]);
    world.quorate_ok(&["home", "take-over", &restore[3], &restore[4], "--yes"]);
    world.quorate_ok(&["home", "backup", "target"]);

    let (target, mut keys) = (Path::new("target"), files_in(world.dir()));
    keys.retain(|path| {
        path.extension().is_some_and(|e| e == "key") || path.ends_with("device.json")
    });
    assert!(keys.len() > 30, "{keys:?}");
    let is_in_backup = |bytes: &[u8]| !search(target, &patterns(bytes)).0.is_empty();
    assert_eq!(keys.iter().find(|path| is_in_backup(&seed_in(path))), None);
    let rows = files_in(target).into_iter().flat_map(|path| {
        let rows: Result<PartRows, _> =
            codec::decode("part", BACKUP_VERSION, &std::fs::read(path).unwrap());
        rows.unwrap_or_default()
    });
    let tables = BTreeSet::from_iter(rows.filter_map(|(key, _)| key.0.first().copied()));
    assert!(!tables.contains(&table::INCARNATION.id.number));

    // The control: both searches find metadata.
    assert!(is_in_backup(&hex::decode(&chat).unwrap()));
    assert!(tables.contains(&table::SERVICE.id.number));
}
