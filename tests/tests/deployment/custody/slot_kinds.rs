//! The allowed kinds of key slot, the key command, and the slots and keys of new nodes.

use super::keys::{approve_slot, remove_key_file, restart, wait_locked, with_passphrase};
use crate::lifecycle::enrolment::{ok, until};
use crate::lifecycle::guide::{Shell, script};
use crate::operators::entities::{free_ports, start_enrolled};
use crate::world::{HOME, World, node, topology};
use quorate_tests::deployment::{Process, binary};
use std::process::Command;
use tempfile::TempDir;

const CONFLICT: i32 = 5;
const PARTIAL: i32 = 6;
/// The passphrase that `prepare` gets.
const FIRST: &str = "typed on the new machine";

/// Enrols a home with a key command, and two nodes of `ch`, which allows only shares.
const SET_UP: &str = r#"
at() { quorate --deployment "$@"; }
node() { quorate-node prepare 127.0.0.1:$2 --dir $1 "${@:3}" <<<"$FIRST"; }
key() { quorate officer init-key --out $1.key; }
answer() { at $1 setup join $INVITATION $1 --entity $1 --keys $2 --nodes $3 --officer a=$A --officer b=$B; }
sign() { quorate --json officer accept charter --key $1.key --hash $HASH --custodian ch | jq -r .signature; }
unlock() { at $2 $1 unlock $2 --node $3 --fingerprint "$(cat $2-$3/unlock.fingerprint)" --passphrase-stdin <<<"$FIRST"; }
A=$(key a) B=$(key b)
INVITATION=$(at ae setup new ae --entity ae --keys command --nodes $(node ae-1 $PORT_AE --passphrase) \
    --custodians ch,is,sg --threshold 2 | grep ^invitation)
answer ch shares $(node ch-1 $PORT_1 --passphrase),$(node ch-2 $PORT_2 --passphrase)
answer is key-file $(node is-1 1)
answer sg key-file $(node sg-1 11)
at id setup join $INVITATION id --entity id --authority --contact id@example.org
at ae setup charter ??/*.answer --out charter
HASH=$(quorate --json setup show charter | jq -r .hash)
at ae setup accept charter --hash $HASH
at ch setup accept charter --hash $HASH --signature $(sign a) --signature $(sign b)
for n in ae-1 ch-1 ch-2; do quorate-node enrol ${n/-//node-}.token --dir $n --no-start; done
"#;

fn set_up() -> (TempDir, Shell) {
    // `/tmp` may be in memory.
    let dir = tempfile::tempdir_in("/var/tmp").unwrap();
    let shell = Shell::new(dir.path());
    for name in ["PORT_AE", "PORT_1", "PORT_2"] {
        shell.set(name, free_ports());
    }
    ok(shell.set("FIRST", FIRST).set("HOME", dir.path().display()), SET_UP);
    (dir, shell)
}

fn start(dir: &TempDir, name: &str) -> Process {
    let (mut command, dir) = (Command::new(binary("quorate-node").unwrap()), dir.path().join(name));
    Process::spawn(command.arg("--config").arg(dir.join("config.toml")), dir.join("log")).unwrap()
}

#[test]
#[ignore = "slow"]
fn vault_unlocks_a_node_unless_its_disk_alone_would() {
    let path = format!("{}:/opt/vault/bin", std::env::var("PATH").unwrap());
    let (mut server, address) = (Command::new("vault"), format!("127.0.0.1:{}", free_ports()));
    server.args(["server", "-dev", "-dev-no-store-token", "-dev-root-token-id=vault-secret"]);
    server.env("PATH", &path).env("VAULT_DEV_LISTEN_ADDRESS", &address);
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let Ok(_server) = Process::spawn(&mut server, memory.path().join("log")) else {
        return quorate_tests::shared::skip("a test with Vault", "see .ci/common.sh to install it");
    };
    let (dir, shell) = set_up();
    let local = format!("http://{address} PATH='{path}' HOME={}", dir.path().display());
    let recipe = script("keys#unlock-with-a-command").replace("https://vault.example:8200", &local);
    shell.set("RECIPE", recipe).set("TOKEN", memory.path().join("token").display());
    let vault = format!("VAULT_ADDR={local} VAULT_TOKEN=vault-secret vault");
    until(&shell, &format!("{vault} secrets enable transit"), 0, "Success");
    ok(&shell, &format!("{vault} write -f transit/keys/quorate"));
    ok(
        &shell,
        r#"echo "$RECIPE" >key-command; chmod +x key-command
        sed -i "s|/etc/quorate|$PWD|; s|/run/quorate/credential|$TOKEN|" ae-1/config.toml
        printf vault-secret >.vault-token; ln -s "$PWD/.vault-token" "$TOKEN""#,
    );
    let mut home = start(&dir, "ae-1");
    until(&shell, "unlock home ae 1", CONFLICT, "comes from a disk");
    ok(&shell, r#"cp --remove-destination .vault-token "$TOKEN""#);
    until(&shell, "unlock home ae 1", CONFLICT, "works without its credential");
    until(&shell, "rm -f .vault-token; unlock home ae 1", 0, "unlocked");
    until(&shell, "at ae home keys check ae --own", 0, "slot command would open");
    until(&shell, "at ae status || true", 0, "note: key files are allowed at is, sg,");

    // The disk alone leaves it locked. With the token, it needs no person.
    home.kill();
    ok(&shell, r#"mv "$TOKEN" "$TOKEN.away""#);
    let _home = start(&dir, "ae-1");
    until(&shell, "curl -s 127.0.0.1:$((PORT_AE + 2))/readyz", 0, "locked");
    ok(&shell, r#"mv "$TOKEN.away" "$TOKEN""#);
    until(&shell, "at ae home keys show ae", 0, "node 1: unlocked");
    assert_eq!(shell.execute("grep -r vault-secret ae-1").code, Some(1));

    let add = r#"at ae home keys replace-slot ae --reason test --passphrase-stdin <<<"$FIRST""#;
    until(&shell, add, CONFLICT, "the descriptor does not allow");
    until(&shell, "quorate home allow-slot ae key-file", 2, "--yes");
    ok(&shell, "quorate home allow-slot ae key-file --yes");
    until(&shell, add, 0, "is in use");
    until(&shell, "at ae status || true", 0, "note: key files are allowed at ae, is, sg,");

    // A contact, too, changes without a new charter.
    until(&shell, "at ae status || true", 0, "call id (id@example.org)");
    until(&shell, "quorate home set-contact ae '<b>'", 2, "printable ASCII");
    ok(&shell, "quorate home set-contact ae '+971 4 555 0100'");
    until(&shell, "jq .descriptor.contact ae-1/trust/ae.json", 0, "+971 4 555 0100");
}

#[test]
#[ignore = "slow"]
fn a_forbidden_slot_gets_no_key_and_the_only_node_with_keys_stays() {
    let (dir, shell) = set_up();
    let _nodes = ["ch-1", "ch-2"].map(|name| start(&dir, name));
    for id in [1, 2] {
        until(&shell, &format!("unlock custodian ch {id}"), 0, "is unlocked");
    }
    let status = "at ch custodian status ch || true";
    until(&shell, status, 0, "note: key files are allowed at is, sg,");
    until(&shell, status, 0, "warning: key slot main is of the kind passphrase");
    until(&shell, "cat ch-1/log", 0, "sent no keys to node 2: key slot main");
    let rotate = "at ch custodian keys rotate ch --reason test";
    until(&shell, rotate, CONFLICT, "key slot main is of the kind passphrase");
    let remove = "at ch cluster remove-node ch --node 1 --yes";
    until(&shell, remove, CONFLICT, "no other voter confirms that it has the keys");

    ok(&shell, "test ! -e ch-2/log.key; quorate custodian allow-slot ch passphrase");
    until(&shell, remove, 0, "revoke its certificate");
    ok(&shell, "test -e ch-2/log.key");
}

/// Enrols and starts a node whose `prepare` gets `options`, and returns its company's shell.
fn new_node(world: &mut World, cluster: &str, id: u64, options: &str) -> Shell {
    let (shell, address) = (Shell::at(world, cluster, 1), format!("127.0.0.1:{}", free_ports()));
    let dir = world.scratch().join(format!("{cluster}-{id}"));
    shell.on_node(&dir).set("NEW_NODE", id).set("ADDRESS", &address);
    let prepare = format!("prepare {options} <<<'{FIRST}'");
    ok(&shell, &script("nodes#one-node-lost/1").replace("prepare", &prepare));
    start_enrolled(world, &dir, &address);
    shell.set("QUORATE_DEPLOYMENT", cluster);
    shell
}

#[test]
#[ignore = "slow"]
fn a_new_node_takes_its_peers_slots_and_brings_no_key_file_back() {
    const OURS: &str = "the passphrase of the cluster";
    const ADD: &str = "quorate cluster add-node $NAME --node $NEW_NODE";
    let mut world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("before the new nodes");
    world.send(&chat, &["kept".into()]);
    let has_shares = "quorate --json custodian status ch | grep -E '\"shares\": ?[1-9]'";
    until(&Shell::of(&world), has_shares, 0, "");
    for (role, name) in [("custodian", "ch"), ("home", HOME)] {
        let replace = [role, "keys", "replace-slot", name, "--reason", "test"];
        let code = if name == HOME { 0 } else { CONFLICT };
        assert_eq!(with_passphrase(&world, &replace, OURS).code, Some(code));
        if name == HOME {
            world.quorate_ok(&[role, "keys", "remove", name, "--slot=key-file", "--reason=test"]);
        } else {
            approve_slot(&world, name);
            remove_key_file(&world, name);
        }
        let approve = |world: &World, id| {
            if name != HOME {
                let officer = Shell::at(world, name, id);
                officer.set("NEW_NODE", id).run_until("nodes#approve-a-custodians-new-node", "");
            }
        };
        let shell = new_node(&mut world, name, 2, "");
        approve(&world, 2);
        until(&shell, ADD, CONFLICT, "it is unlocked by key-file, and its cluster by passphrase");
        until(&shell, "quorate cluster show $NAME", 0, ": learner");
        ok(&shell, "sleep 3; test ! -e $NODE_DIR/log.key");
        world.d.kill(&node(name, 2));
        until(&shell, "quorate cluster remove-node $NAME --node 2", 0, "");
        ok(&shell, "quorate $ROLE revoke-node $NAME --node 2 --yes");

        shell.set("KIND", "passphrase").run("keys#choose-the-kinds-of-slot");
        let (shell, new) = (new_node(&mut world, name, 3, "--passphrase"), node(name, 3));
        let unlock = |world: &World, passphrase, code, text| {
            shell.set("PIN", wait_locked(world, &new)).set("PASSPHRASE", passphrase);
            let command =
                "quorate $ROLE unlock $NAME --node 3 --fingerprint $PIN --passphrase-stdin";
            until(&shell, &format!("{command} <<<$PASSPHRASE"), code, text);
        };
        unlock(&world, FIRST, 0, "is unlocked");
        approve(&world, 3);
        until(&shell, ADD, 0, "It votes");
        ok(&shell, "test ! -e $NODE_DIR/root.key; test $ROLE = home -o -e $NODE_DIR/log.key");
        restart(&mut world, &new);
        unlock(&world, FIRST, CONFLICT, "does not open");
        unlock(&world, OURS, 0, "is unlocked");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_away_gets_only_slots_that_work_there() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let shell = Shell::at(&world, HOME, 1);
    let keys = |args: &str| format!("quorate home keys {args} $NAME --reason test");
    let replace = keys("replace-slot --passphrase-stdin");
    ok(&shell, &format!("{replace} <<<'the former passphrase'"));
    let away = [node(HOME, 2), node(HOME, 3)];
    for name in &away {
        world.d.stop(name).unwrap();
    }
    until(&shell, &keys("replace-slot --own --slot spare"), PARTIAL, "is in use");
    until(&shell, &format!("{replace} <<<'{FIRST}'"), PARTIAL, "is in use");
    for name in &away {
        world.d.start_node(name).unwrap();
    }
    world.wait_ready();
    until(&shell, "quorate status", 0, "have different key slots");
    until(&shell, &keys("sync-slot --slot spare"), PARTIAL, "cannot open the offered slot");
    until(&shell, &keys("sync-slot --slot main"), 2, "--from");
    ok(&shell, &keys("sync-slot --slot main --from 1"));
    ok(&shell, &format!("{} <<<'{FIRST}'", keys("check --passphrase-stdin")));
    until(&shell, "SHOWN=$(quorate status); [[ $SHOWN != *'different key slots'* ]]", 0, "");
}

#[test]
#[ignore = "slow"]
fn prepare_drops_a_space_after_a_typed_passphrase() {
    let dir = tempfile::tempdir().unwrap();
    let shell = Shell::new(dir.path());
    let prepare = "quorate-node prepare 127.0.0.1 --dir node --passphrase";
    ok(&shell, &format!(r"printf '{FIRST} \n{FIRST} \n' | script -qec '{prepare}' /dev/null"));
    // A repetition succeeds only with the same passphrase.
    ok(&shell, &format!("{prepare} <<<'{FIRST}'"));
}
