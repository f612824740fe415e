//! The commands that set up and check a node's directory.

use super::guide::{Shell, script};
use crate::operators::entities::{free_ports, start_enrolled};
use crate::world::{HOME, Ran, TESTER, World, eventually, node, topology};
use quorate_deployment::config::Config;
use quorate_deployment::pki::{Descriptor, Entity, renewal};
use std::time::{Duration, SystemTime};

#[track_caller]
pub(crate) fn ok(shell: &Shell, script: &str) {
    assert_ends(&shell.execute(script), 0, "");
}

#[track_caller]
fn assert_ends(ran: &Ran, code: i32, error: &str) {
    assert!(ran.code == Some(code) && ran.err.contains(error), "expected {error:?}: {ran:?}");
}

#[test]
#[ignore = "slow"]
fn a_node_starts_from_its_token_and_replaces_invalid_certificates_by_itself() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let shell = Shell::at(&world, HOME, 1);
    let home = world.d.node(&node(HOME, 1));
    shell.set("ADDRESS", home.peer).set("CLIENT", home.client.unwrap());
    for (command, code, error) in [
        ("quorate home token ae --node 9", 1, "has no node 9; its nodes are: 1"),
        ("cd ch; quorate home token ae --node 1", 1, "the path of the company's directory"),
        (
            "quorate --deployment bo person request; quorate --deployment bo status",
            2,
            "person install",
        ),
        ("quorate custodian token ae --node 1", 2, "belongs to a home"),
        (
            "quorate home token ae --node 1; quorate-node enrol ae/node-1.token --dir ch/node-1",
            1,
            "another key",
        ),
    ] {
        assert_ends(&shell.execute(command), code, error);
    }
    ok(
        &shell,
        r#"mkdir machine; [ $EUID != 0 ] || chown 10001:10001 machine
        quorate home token ae --node 1 --request "$(quorate-node prepare $ADDRESS --dir machine)"
        quorate-node enrol - --dir machine <ae/node-1.token &
        trap 'kill $!; wait' EXIT
        curl -sS --retry 60 --retry-delay 1 --retry-connrefused --cacert ae/ca.crt https://$CLIENT/v1/openapi.json >/dev/null
        test -z "$(find machine ! -uid "$(stat -c %u machine)")""#,
    );
    // The token for `machine` has ended the key in the node's usual directory.
    Entity::open(&world.dir().join(HOME)).unwrap().rekey_local_node(1).unwrap();
    Shell::at(&world, "ch", 1)
        .on_node(&world.dir().join("ch/node-1"))
        .run("nodes#a-token-has-expired");

    // A clock that was a year ahead has left certificates that nobody accepts.
    for (cluster, count) in [(HOME, 2), ("ch", 1)] {
        let config = Config::load(&world.d.node(&node(cluster, 1)).config).unwrap();
        let own = Descriptor::load(&config.trust.own).unwrap();
        let next_year = SystemTime::now() + Duration::from_secs(365 * 86_400);
        assert_eq!(renewal::renew_due(&config, &own, next_year).unwrap(), count);
    }
    world.d.start_all().unwrap();
    world.wait_ready();
    assert!(world.quorate_ok(&["cluster", "show", "ch"]).contains("leader"));
    let chat = world.chat("renewal");
    world.send(&chat, &["after".into()]);
    assert_eq!(world.texts(&chat), ["after"]);

    ok(&shell, "mkdir old; tar -c -C ae --exclude='node-*' . | tar -xp -C old");
    shell.set("QUORATE_KEYSTORE", world.dir().join("keystores").join(TESTER).display());
    replace_founder(&mut world, shell.set("QUORATE_DEPLOYMENT", HOME).set("TARGET", "target"));
    restore_from_old_copy(&mut world, shell.set("QUORATE_DEPLOYMENT", "old").set("NAME", "old"));
    until(&shell, &format!("quorate message history {chat}"), 0, "after");
}

/// Repeats a script until it ends with `code` and prints `text`.
#[track_caller]
pub(crate) fn until(shell: &Shell, script: &str, code: i32, text: &str) {
    let attempt = || {
        let ran = shell.execute(script);
        let has_text = ran.out.contains(text) || ran.err.contains(text);
        anyhow::ensure!(ran.code == Some(code) && has_text, "{script}: {ran:?}");
        Ok(())
    };
    eventually(Duration::from_secs(90), attempt).unwrap();
}

/// Replaces the home's only node by node 2, makes a backup, and loses that node too.
fn replace_founder(world: &mut World, shell: &Shell) {
    let (dir, address) = (world.dir().join("second"), format!("127.0.0.1:{}", free_ports()));
    ok(shell, "quorate person add bo $(quorate --deployment bo person request) --roles backup");
    shell.on_node(&dir).set("NEW_NODE", 2).set("ADDRESS", &address);
    let created = shell.run("nodes#one-node-lost/1");
    assert!(created.contains("Give bo the new addresses"), "{created}");
    let add = "quorate cluster add-node ae --node 2";
    until(shell, add, 3, "if node 2 is not running");
    start_enrolled(world, &dir, &address);
    until(shell, add, 0, &address);
    let remove = "quorate cluster remove-node ae --node 1 --yes || true";
    let ask_first = "rm -f ae/client/last-node-ae; quorate status";
    until(shell, &format!("{remove}; {ask_first}"), 0, "node ae/1 does not serve users");
    world.d.kill(&node(HOME, 1));
    until(shell, "quorate home revoke-node ae --node 1 --yes", 0, "offline copies");
    until(
        shell,
        "for c in ch is sg; do cmp ae/descriptor.json $c/node-1/trust/ae.json; done",
        0,
        "",
    );
    shell.run_until("restore#backups/1", "Wrote");
    // A later charter also brings an old copy up to date.
    ok(
        shell,
        "quorate setup revise; cp -a old other
        HASH=$(quorate --json setup show ae/proposed.charter | jq -r .hash)
        quorate --deployment other setup accept ae/proposed.charter --hash $HASH --no-push
        cmp ae/descriptor.json other/descriptor.json",
    );
    world.d.kill(&node(HOME, 2));
}

/// Tries the revoked node 1 first, so that both copies of the directory have changed.
fn restore_from_old_copy(world: &mut World, shell: &Shell) {
    let address = format!("127.0.0.1:{}", free_ports());
    let prepare = |world: &World, id: u64| {
        let dir = world.dir().join(format!("restored-{id}"));
        let request = shell.on_node(&dir).set("ADDRESS", &address).run("restore#restore/1");
        shell.set("NODE", id).set("NODES", format!("{id}={}", request.trim()));
        dir
    };
    let restore = |world: &mut World, id, move_node: &str, code, text| {
        let dir = prepare(world, id);
        ok(shell, move_node);
        shell.run("restore#restore/3");
        start_enrolled(world, &dir, &address);
        until(shell, &script("restore#restore/4"), code, text);
    };
    let as_founder = &script("restore#restore/2");
    prepare(world, 2);
    assert_ends(&shell.execute(as_founder), 1, "quorate home catch-up old");
    restore(world, 1, as_founder, 4, "quorate home catch-up");
    world.d.kill(&node(HOME, 1));
    shell.set("RECEIVED", "ch/node-1/trust").run("restore#bring-an-old-copy-up-to-date");
    assert_ends(&shell.execute(as_founder), 1, "its nodes are: 2");
    restore(world, 2, "quorate home move-node old --node $NODES --no-push", 3, "joined no cluster");
    world.d.kill(&node(HOME, 2));
    restore(world, 2, as_founder, 0, "Restored");
    until(shell, "cmp old/descriptor.json ch/node-1/trust/ae.json", 0, "");
}

#[test]
#[ignore = "slow"]
fn the_check_names_every_missing_or_wrong_file_at_once() {
    let world = World::lay_out(&topology(1, [2, 1, 1], ""));
    for (cluster, damage, named) in [
        (
            "ch",
            "rm node.crt *.key descriptor.json",
            "node.crt node.key issuer.key root.key descriptor.json",
        ),
        (
            "ch",
            "cp ../ch/node-2/node.* ../is/node-1/{log,issuer}.key .; chmod 644 root.key",
            "node.crt issuer.key log.key root.key",
        ),
        (
            "ch",
            "rm trust/is.json; echo { | tee trust/sg.json >officers.json",
            "trust/is.json trust/sg.json officers.json",
        ),
        (
            "ch",
            "cp ../is/trust/*.bundle trust; mkdir data; echo x >data/OWNER",
            "trust/accepted.bundle data",
        ),
        (
            "ae",
            "rm issuer.crt; cp ../ch/node-1/node.key client-plane.key",
            "issuer.crt client-plane.crt",
        ),
        (
            "ae",
            "quorate home replace-ca ../ae --yes; cp ../ae/descriptor.json .",
            "node.crt client-plane.crt",
        ),
    ] {
        let shell = Shell::of(&world);
        ok(shell.set("NODE_DIR", "copy"), &format!("rm -rf copy; cp -a {cluster}/node-1 copy"));
        shell.run("join#if-something-goes-wrong");
        ok(&shell, &format!("diff -r {cluster}/node-1 copy; cd copy; {damage}"));
        let ran = shell.try_run("join#if-something-goes-wrong");
        named.split(' ').for_each(|file| assert_ends(&ran, 2, &format!("copy/{file}")));
        let problems = ran.err.lines().filter(|line| line.contains("copy/")).count();
        assert_eq!(problems, named.split(' ').count(), "{}", ran.err);
    }
}
