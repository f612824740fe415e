//! `quorate-node run` on a volume as Kubernetes presents it with `fsGroup`, but without Kubernetes.

use super::enrolment::{ok, until};
use super::guide::Shell;
use crate::operators::entities::free_ports;
use crate::world::{HOME, World, node, topology};
use quorate_tests::deployment::{Process, binary};
use quorate_tests::shared::skip;
use std::process::Command;
use std::time::Duration;

/// Mounts the volume, and starts the node as a user who may be unable to reach the program's path.
const POD: &str = r#"chgrp -R 10001 volume; chmod -R g+rwX volume; chmod g+s volume
    exec setpriv --reuid 10001 --regid 10001 --clear-groups /proc/self/fd/9 run 9<"$0""#;

#[test]
#[ignore = "slow"]
fn a_node_enrols_once_and_restarts_on_a_volume_that_belongs_to_its_group() {
    let world = World::lay_out(&topology(1, [1; 3], ""));
    let machine = tempfile::tempdir_in("/tmp").unwrap();
    let shell = Shell::new(machine.path());
    if shell.execute("test $EUID = 0; type setpriv faketime jq").code != Some(0) {
        skip("a node on a volume with fsGroup", "it needs root, setpriv, faketime and jq");
        return;
    }
    let health = format!("127.0.0.1:{}", free_ports());
    shell.set("HEALTH", &health).set("COMPANIES", world.dir().display());
    ok(&shell, "chmod 755 .; mkdir -m 755 volume");
    let start = |log: &str| {
        let mut pod = Command::new("bash");
        pod.args(["-ec", POD]).arg(binary("quorate-node").unwrap()).current_dir(machine.path());
        pod.env("QUORATE_NODE_ADDRESS", world.d.node(&node(HOME, 1)).peer.to_string());
        pod.env("QUORATE_NODE_DIR", "volume").env("QUORATE_NODE_TOKEN_FILE", "token");
        pod.env("QUORATE__LISTEN__HEALTH", &health).env("QUORATE_LOG_FORMAT", "json");
        Process::spawn(&mut pod, machine.path().join(log)).unwrap()
    };
    let stop = |mut pod: Process| {
        pod.signal("TERM").unwrap();
        assert_eq!(pod.wait(Duration::from_secs(30)).unwrap(), Some(0));
    };
    let request = |log: &str| {
        let script = format!("jq -er '.fields.request // empty' {log}");
        until(&shell, &script, 0, "/");
        shell.execute(&script).out
    };
    let wait_ready = || until(&shell, r#"curl -fsS "http://$HEALTH/readyz?scope=node""#, 0, "true");

    let pod = start("first.log");
    shell.set("REQUEST", request("first.log").trim());
    stop(pod);
    let pod = start("second.log");
    assert_eq!(request("second.log"), request("first.log"));
    ok(&shell, r#"quorate home token "$COMPANIES/ae" --node 1"#);
    let give_token = r#"install -m 644 "$COMPANIES/ae/node-1.token" new; mv new token"#;
    ok(&shell, give_token);
    until(&shell, "cat second.log", 0, "the token is for another key");
    ok(&shell, r#"quorate home move-node "$COMPANIES/ae" --new-cluster --node "1=$REQUEST""#);
    ok(&shell, give_token);
    wait_ready();
    stop(pod);

    // The enrolled node ignores a newer token.
    ok(&shell, "cp token taken; cp volume/enrolment.json .");
    ok(&shell, r#"quorate home token "$COMPANIES/ae" --node 1"#);
    ok(&shell, give_token);
    let pod = start("third.log");
    wait_ready();
    stop(pod);
    ok(&shell, "test $(stat -c %a volume/node.key) = 600; jq empty *.log");
    ok(&shell, "test $(stat -c %a volume/data) = 700");

    // A day later, only the token that the node took is still accepted.
    let enrol = |token: &str| {
        let arguments = "--dir volume --no-start";
        shell.execute(&format!("faketime -f +25h quorate-node enrol {token} {arguments}"))
    };
    assert_eq!(enrol("taken").code, Some(0));
    assert!(enrol("token").err.contains("has expired"));
    ok(&shell, "cmp enrolment.json volume/enrolment.json");
}
