//! The container image and the systemd units, as `docs/operations/install.md` describes them.

use super::guide::{Shell, script};
use crate::audits::audit::auditor;
use crate::world::{HOME, World, eventually, node, topology};
use quorate_tests::deployment::{READY_WAIT, binary, http_get};
use quorate_tests::shared::skip;
use quorate_tests::source::root;
use std::path::Path;

/// A shell with the functions of `install.sh`. Dropping it removes its containers.
struct Machine(Shell);

impl Machine {
    fn new(dir: &Path, requirement: &str) -> Option<Self> {
        let sh = Shell::new(dir);
        if sh.execute(requirement).code != Some(0) {
            skip("a test of the installation", &format!("`{requirement}` fails"));
            return None;
        }
        sh.set("RELEASE", binary("quorate-node").unwrap().parent().unwrap().display());
        sh.set("SOURCE", root().canonicalize().unwrap().display());
        let machine = Self(sh);
        machine.ok(r#"source "$SOURCE/tests/tests/deployment/lifecycle/install.sh""#);
        Some(machine)
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        let ran = self.0.execute(script);
        assert_eq!(ran.code, Some(0), "{script}: {ran:?}\n{}", self.0.execute("logs").out);
        ran.out
    }

    #[track_caller]
    fn wait_ready(&self, world: &World, cluster: &str) {
        let health = world.d.node(&node(cluster, 1)).health.to_string();
        let ready = eventually(READY_WAIT, || {
            let answer = http_get(&health, "/readyz")?;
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
    let requirement = "test $EUID = 0; type podman runc systemctl";
    let Some(machine) = Machine::new(world.scratch(), requirement) else { return };
    let sh = &machine.0;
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
    sh.set("INSTALL", script("install#run-it-with-systemd/1"));
    sh.set("PREPARE", script("install#run-it-with-systemd/2"));
    sh.set("ENROL", script("install#run-it-with-systemd/3"));
    machine.ok(r#"boot_systemd; inside "$INSTALL"
        quorate home token d/ae --node 1 --request "$(inside "$PREPARE")"
        cp d/ae/node-1.token machine/; inside "$ENROL""#);
    machine.wait_ready(&world, HOME);
    world.wait_ready();
    let chat = world.chat("installed");
    world.send(&chat, &["hello".into()]);
    auditor(&world);
    machine.ok("run_audit_timer d auditor.key");

    // After a crash, systemd starts the home again. It then needs the container's share.
    machine.ok("inside 'systemctl kill -s KILL quorate-node'; wait_for quorate-node NRestarts 1");
    machine.wait_ready(&world, HOME);
    world.d.kill(&node("sg", 1));
    assert_eq!(world.texts(&chat), ["hello"]);

    machine.ok("inside 'systemctl stop quorate-node'; wait_for quorate-node Result success");
    assert_eq!(machine.ok("podman stop quorate-node >&2; podman wait quorate-node"), "0\n");
}
