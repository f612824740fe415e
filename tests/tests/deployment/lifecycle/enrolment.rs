//! The commands that set up and check a node's directory.

use super::guide::Shell;
use crate::world::{HOME, Ran, World, node, topology};
use quorate_net::config::Config;
use quorate_net::pki::{Descriptor, renewal};
use std::time::{Duration, SystemTime};

#[track_caller]
fn ok(shell: &Shell, script: &str) {
    assert_ends(&shell.execute(script), 0, "");
}

#[track_caller]
fn assert_ends(ran: &Ran, code: i32, error: &str) {
    assert!(ran.code == Some(code) && ran.err.contains(error), "expected {error:?}: {ran:?}");
}

#[test]
fn a_node_starts_from_its_token_and_replaces_invalid_certificates_by_itself() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let shell = Shell::at(&world, HOME, 1);
    let home = world.d.node(&node(HOME, 1));
    shell.set("ADDRESS", home.peer).set("CLIENT", home.client.unwrap());
    for (command, code, error) in [
        ("quorate home token ae --node 9", 1, "has no node 9"),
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
}

#[test]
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
