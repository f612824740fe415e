//! The packages, the image, the compose file and the chart, as `docs/operations` describes them.

use super::guide::{Shell, script};
use crate::audits::audit::auditor;
use crate::world::{HOME, World, eventually, node, topology};
use quorate_tests::deployment::{READY_WAIT, binary, http_get};
use quorate_tests::shared::skip;
use quorate_tests::source::root;
use std::path::Path;
use std::process::Command;

/// A shell with the functions of `install.sh`. Dropping it removes its containers.
struct Machine(Shell);

impl Machine {
    fn new(dir: &Path, requirement: &str) -> Option<Self> {
        let sh = Shell::new(dir);
        sh.set("RELEASE", binary("quorate-node").unwrap().parent().unwrap().display());
        sh.set("SOURCE", root().canonicalize().unwrap().display());
        let machine = Self(sh);
        machine.ok(r#"source "$SOURCE/tests/tests/deployment/lifecycle/install.sh""#);
        if machine.0.execute(requirement).code != Some(0) {
            skip("a test of the installation", &format!("`{requirement}` fails"));
            return None;
        }
        Some(machine)
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        let ran = self.0.execute(script);
        assert_eq!(ran.code, Some(0), "{script}: {ran:?}\n{}", self.0.execute("logs").out);
        ran.out
    }

    /// Runs a script in the container of `boot_systemd`.
    #[track_caller]
    fn inside(&self, script: &str) -> String {
        self.ok(&format!("inside '{}'", script.replace('\'', r"'\''")))
    }

    #[track_caller]
    fn wait_ready(&self, world: &World, cluster: &str) {
        let health = world.d.node(&node(cluster, 1)).health.to_string();
        let ready = eventually(READY_WAIT, || {
            let answer = http_get(&health, "/readyz?scope=node")?;
            anyhow::ensure!(answer.0 == 200, "{answer:?}");
            Ok(())
        });
        assert!(ready.is_ok(), "{cluster}: {ready:?}\n{}", self.0.execute("logs").out);
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.0.execute("remove_containers");
    }
}

#[test]
#[ignore = "slow"]
fn systemd_accepts_the_units() {
    let dir = tempfile::tempdir().unwrap();
    let Some(machine) = Machine::new(dir.path(), "command -v systemd-analyze") else { return };
    assert_eq!(machine.ok("verify_units ''"), "");
    assert!(machine.0.execute("verify_units s/ProtectHome/Mistyped/").out.contains("Mistyped"));
}

#[test]
#[ignore = "nightly: copies the debug programs several times"]
fn nodes_run_in_the_container_image_and_under_systemd() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let requirement = "test $EUID = 0; type podman runc systemctl cargo-deb lintian";
    let Some(machine) = Machine::new(world.scratch(), requirement) else { return };
    let sh = &machine.0;
    machine.ok(r#""$SOURCE/.ci/package" "$RELEASE" packages; RELEASE=$PWD/packages"#);
    machine.ok("lintian --fail-on error,warning packages/*.deb");
    // GitHub would rename a file with a ~, and dpkg needs it to sort a candidate first.
    assert!(!machine.ok("ls packages").contains('~'));
    let version = machine.ok("dpkg-deb --field packages/quorate_*.deb Version");
    assert_eq!(version.trim(), env!("CARGO_PKG_VERSION").replace('-', "~"));
    world.d.start_node(&node("is", 1)).unwrap();
    world.d.start_node(&node("sg", 1)).unwrap();

    sh.set("NODE_DIR", world.dir().join("ch/node-1").display());
    sh.run("install#run-it-in-a-container/1");
    sh.set("ADDRESS", world.d.node(&node("ch", 1)).peer).run("install#run-it-in-a-container/2");
    machine.ok("quorate custodian token d/ch --node 1");
    sh.set("TOKEN", "d/ch/node-1.token").run("install#run-it-in-a-container/3");
    machine.wait_ready(&world, "ch");
    sh.run("install#run-it-in-a-container/4");
    machine.ok(r#"mv "$NODE_DIR/node.key" ."#);
    assert!(sh.try_run("install#run-it-in-a-container/4").out.contains("unhealthy"));
    machine.ok(r#"mv node.key "$NODE_DIR""#);

    sh.set("ADDRESS", world.d.node(&node(HOME, 1)).peer);
    machine.ok("boot_systemd");
    machine.inside(&script("install#run-it-with-systemd/1"));
    machine.inside("! systemctl is-enabled quorate-node && ! systemctl is-active quorate-node");
    assert_eq!(machine.inside("stat -c '%U %a' /var/lib/quorate"), "quorate 700\n");
    sh.set("REQUEST", machine.inside(&script("install#run-it-with-systemd/2")).trim());
    machine.ok(
        r#"quorate home move-node d/ae --new-cluster --node "1=$REQUEST"; cp d/ae/node-1.token machine"#,
    );
    machine.inside(&script("install#run-it-with-systemd/3"));
    machine.wait_ready(&world, HOME);
    world.wait_ready();
    let chat = world.chat("installed");
    world.send(&chat, &["hello".into()]);
    run_backup_service(&machine);
    check_installed_files(&machine);
    auditor(&world);
    machine.ok("run_audit_timer d auditor.key");

    upgrade_packages(&machine);
    machine.wait_ready(&world, HOME);

    // After a crash, systemd starts the home again. It then needs the container's share.
    machine.ok("inside 'systemctl kill -s KILL quorate-node'; wait_for quorate-node NRestarts 1");
    machine.wait_ready(&world, HOME);
    world.d.kill(&node("sg", 1));
    assert_eq!(world.texts(&chat), ["hello"]);

    machine.ok("inside 'systemctl stop quorate-node'; wait_for quorate-node Result success");
    machine.inside("systemctl start quorate-node");
    machine.wait_ready(&world, HOME);
    purge_packages(&machine);
    machine.inside(&script("install#run-it-with-systemd/1"));
    machine.inside("systemctl start quorate-node");
    machine.wait_ready(&world, HOME);
    assert_eq!(world.texts(&chat), ["hello"]);
    assert_eq!(machine.ok("podman stop quorate-node >&2; podman wait quorate-node"), "0\n");
}

fn run_backup_service(machine: &Machine) {
    let request = script("install#run-the-backup-service/1");
    let output =
        machine.inside(&request.replace("systemd-ask-password", "echo six words for backups"));
    machine.0.set("REQUEST", output.lines().last().unwrap());
    machine.ok(r#"quorate --deployment d/ae person add backup "$REQUEST" --roles backup --out machine/backup.person"#);
    machine.inside(&script("install#run-the-backup-service/2"));
    machine.inside("install -d -o quorate-backup $TARGET");
    machine.inside(&script("install#run-the-backup-service/3"));
    machine.ok(
        "until quorate home backup verify machine/srv/backups --descriptor d/ae/descriptor.json
        do test $SECONDS -lt 90; sleep 2; done",
    );
}

fn check_installed_files(machine: &Machine) {
    machine
        .inside("cd /usr/bin; grep -E '  quorate(-node)?$' /release/MANIFEST | sha256sum --check");
    for (file, text) in [
        ("man/man1/quorate-home-backup.1.gz", "follow"),
        ("man/man1/quorate-node-enrol.1.gz", "TOKEN"),
        ("bash-completion/completions/quorate", "custodian"),
        ("zsh/vendor-completions/_quorate-node", "enrol"),
        ("doc/quorate/third-party.txt.gz", "aws-lc/LICENSE"),
        ("doc/quorate-node/third-party.txt.gz", "openraft"),
        ("quorate/monitoring/alerts.yml", "alert:"),
    ] {
        machine.inside(&format!("zgrep -c {text} /usr/share/{file}"));
    }
}

fn upgrade_packages(machine: &Machine) {
    let processes = || machine.inside("systemctl show -p MainPID quorate-node quorate-backup");
    let program = || machine.inside("readlink /proc/$(systemctl show -P MainPID quorate-node)/exe");
    let before = processes();
    machine.ok("make_next_packages");
    let upgrade = format!("RELEASE=/release/next; {}", script("install#upgrade-the-packages/1"));
    assert!(machine.inside(&upgrade).contains("quorate-node still runs the previous program"));
    machine.inside("apt install --yes /release/next/quorate_*.deb");
    assert_eq!(processes(), before);
    assert_eq!(program(), "/usr/bin/quorate-node (deleted)\n");
    machine.inside(&script("install#upgrade-the-packages/2"));
    assert_eq!(program(), "/usr/bin/quorate-node\n");
    machine.inside("systemctl is-enabled quorate-node");
}

fn purge_packages(machine: &Machine) {
    let keys = || machine.inside("sha256sum /var/lib/quorate{,-audit,-backup}/*.key");
    let before = keys();
    let output = machine.inside(&script("install#remove-the-packages"));
    assert_eq!(output.matches("Kept the keys and data in").count(), 3, "{output}");
    assert_eq!(keys(), before);
    machine.inside("! systemctl is-active quorate-node quorate-backup quorate-audit.timer");
    assert_eq!(machine.inside("find /usr/bin /{etc,lib}/systemd -name 'quorate*' ! -type d"), "");
}

#[test]
#[ignore = "nightly: builds images, and waits for an alert"]
fn the_compose_file_runs_a_deployment_with_prometheus() {
    let dir = tempfile::tempdir().unwrap();
    let requirement =
        "test $EUID = 0; type -P podman runc catatonit docker-compose prometheus npm chromium";
    let Some(machine) = Machine::new(dir.path(), requirement) else { return };
    let sh = &machine.0;
    let wait_for = |query: &str| machine.ok(&format!("wait_for_metric '{query}'"));
    machine.ok(r#"build_stand_in_image prometheus 'ENTRYPOINT ["/bin/prometheus"]'"#);
    machine.ok("build_stand_in_image node");
    machine.ok(&script("install#start-the-trial"));
    wait_for("sum(up) == 4");
    sh.run_until("install#use-the-trial/1", "fault tolerance: 1");
    sh.run("install#use-the-trial/2");
    machine.ok("chat_in_browser");
    wait_for("quorate_home_backup_age_seconds >= 0 < 30");
    wait_for("absent(ALERTS)");

    sh.run("install#cause-an-outage/1");
    wait_for(r#"ALERTS{company="home", alertstate="firing", alertname="QuorateNoKeyCanBeOpened"}"#);
    sh.run_until("install#cause-an-outage/2", "Green or black?");
    machine.ok("docker-compose --profile backup down");
    sh.run_until("install#cause-an-outage/2", "Green or black?");

    sh.run("install#remove-the-trial");
    assert_eq!(machine.ok("podman ps --all --quiet; podman volume ls --quiet"), "");
}

#[test]
#[ignore = "nightly: starts a Kubernetes cluster"]
fn the_helm_chart_runs_on_kubernetes() {
    let dir = tempfile::tempdir().unwrap();
    let requirement = "test $EUID = 0; type -P podman containerd dnsmasq busybox
        test -x /opt/kubernetes/bin/kubelet -a -x /opt/vault/bin/vault";
    let Some(_machine) = Machine::new(dir.path(), requirement) else { return };
    let scripts = root().canonicalize().unwrap().join("tests/kubernetes");
    let mut test = Command::new(scripts.join("cluster.sh"));
    test.arg(scripts.join("chart.sh")).arg(binary("quorate-node").unwrap().parent().unwrap());
    let path = std::env::var("PATH").unwrap();
    test.env("PATH", format!("/opt/kubernetes/bin:/opt/vault/bin:{path}"));
    for (name, block) in [
        ("IMAGE", "install#build-the-image"),
        ("VAULT", "install#set-up-vault"),
        ("PASSPHRASE", "install#install-the-chart/1"),
        ("INSTALL", "install#install-the-chart/2"),
        ("REQUEST", "install#install-the-chart/3"),
        ("TOKEN", "install#enrol-the-nodes/1"),
        ("UNLOCK", "install#enrol-the-nodes/2"),
        ("FORGET", "install#enrol-the-nodes/3"),
        ("EMPTY_VOLUME", "install#a-volume-is-lost/1"),
        ("NEW_NODE", "install#a-volume-is-lost/2"),
    ] {
        test.env(format!("PAGE_{name}"), script(block));
    }
    assert!(test.status().unwrap().success());
}
