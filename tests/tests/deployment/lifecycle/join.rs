//! Five entities follow `docs/operations/join.md`, each in its own network namespace and directory.

use super::guide::{Shell, script};
use crate::world::{Ran, Slot, World, eventually, topology};
use quorate_tests::source::read;
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// A network namespace with a directory. Its processes end with it, even if the test is killed.
struct Machine {
    name: &'static str,
    init: Child,
    dir: TempDir,
    shell: Shell,
}

impl Machine {
    fn boot(name: &'static str) -> Self {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--pid", "--fork", "sh", "-c", "echo; exec cat"]);
        let mut init = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        init.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let (dir, ns) = (tempfile::tempdir().unwrap(), format!("/proc/{}/ns", init.id()));
        let mut shell = Shell::new(dir.path());
        shell.launcher = vec![
            "nsenter".into(),
            format!("--net={ns}/net"),
            format!("--pid={ns}/pid_for_children"),
        ];
        shell.set("HOME", dir.path().display()).set("NAME", name).set("JURISDICTION", name);
        shell.set("ENTITY", format!("{name} Ltd")).set("PROVIDER", name).set("NETWORK", name);
        shell.set("HOME_NAME", "ae").set("CUSTODIANS", "ch is sg").set("AUTHORITY", "id-ee");
        Self { name, init, dir, shell }
    }

    /// Connects to the bridge on `switch` as 10.0.0.`host`.
    fn connect(&self, switch: &Self, host: u8) {
        let own = format!("/proc/{}/ns/net", self.init.id());
        ok(
            switch,
            &format!("ip link add port{host} up master switch type veth peer eth0 netns {own}"),
        );
        ok(
            self,
            &format!(
                "ip address add 10.0.0.{host}/24 dev eth0; ip link set eth0 up; ip link set lo up"
            ),
        );
        self.set("NODES", format!("--node 1=10.0.0.{host}:7101"));
    }

    /// Sends a file as the guide says, for example by email. Machines share nothing else.
    fn send(&self, file: &str, to: &Self, saved_as: &str) {
        std::fs::copy(self.dir.path().join(file), to.dir.path().join(saved_as)).unwrap();
    }

    fn send_descriptor(&self, to: &Self) {
        ok(to, "mkdir -p received");
        self.send(
            &format!("{}/descriptor.json", self.name),
            to,
            &format!("received/{}.json", self.name),
        );
    }

    /// Imports the bundle on a terminal, and types `answer`.
    fn import(&self, answer: &str) -> Ran {
        self.set("BLOCK", script("join#exchange-descriptors/2"));
        self.execute(&format!(r#"echo {answer} | script -qec 'bash -ec "$BLOCK"' /dev/null"#))
    }

    fn start_node(&self, id: u64) {
        self.set("NODE_DIR", format!("server-{id}"));
        ok(self, &format!("cp -a $NAME/node-{id} $NODE_DIR"));
        // The default elections are slow enough for a busy machine.
        ok(self, "sed -i /^election_ms/d $NODE_DIR/config.toml");
        self.run("join#start-the-nodes");
    }
}

impl std::ops::Deref for Machine {
    type Target = Shell;
    fn deref(&self) -> &Shell {
        &self.shell
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}: {}", self.name, self.execute("tail server-*/node.log").out);
        }
        // This closes the input of the namespace's first process.
        let _ = self.init.wait();
    }
}

#[track_caller]
fn ok(shell: &Shell, script: &str) -> String {
    let ran = shell.execute(script);
    assert_eq!(ran.code, Some(0), "{script}: {ran:?}");
    ran.out.trim().to_owned()
}

#[track_caller]
fn until(shell: &Shell, script: &str) {
    let succeeds = || {
        let ran = shell.execute(script);
        anyhow::ensure!(ran.code == Some(0), "{script}: {ran:?}");
        Ok(())
    };
    eventually(Duration::from_secs(60), succeeds).unwrap();
}

#[track_caller]
fn assert_prints(ran: &Ran, code: i32, texts: &[&str]) {
    let printed = texts.iter().all(|text| ran.out.contains(text) || ran.err.contains(text));
    assert!(ran.code == Some(code) && printed, "expected {code} and {texts:?}: {ran:?}");
}

#[test]
fn five_entities_on_five_machines_follow_the_guide_to_the_first_message() {
    if Shell::new(Path::new("/")).execute("unshare --net --pid --fork ip link").code != Some(0) {
        return quorate_tests::shared::skip("five machines", "needs root and iproute2");
    }
    let _slot = Slot::acquire();
    let all = ["ae", "ch", "is", "sg", "id-ee"].map(Machine::boot);
    let ([home, ch, .., authority], custodians, clusters) = (&all, &all[1..4], &all[..4]);
    ok(home, "ip link add switch up type bridge");
    for (machine, host) in all.iter().zip(1..) {
        machine.connect(home, host);
        machine.set("HOME_URLS", r#""https://10.0.0.1:7104""#).set("HEALTH", "127.0.0.1:7103");
        machine.set("OPERATOR_URLS", r#""https://127.0.0.1:7102""#);
    }
    ch.set("NODES", "--node 1=10.0.0.2:7101 --node 2=10.0.0.2:7201");
    ch.set("OPERATOR_URLS", r#""https://127.0.0.1:7102", "https://127.0.0.1:7202""#);

    create_and_exchange(&all);
    clusters.iter().for_each(|machine| machine.start_node(1));
    ch.start_node(2);
    authority.run("join#connect-the-command-line/1");
    for machine in clusters {
        machine.run("join#connect-the-command-line");
    }
    for machine in custodians {
        machine.run("reference#decide-as-officers");
        machine.run("join#appoint-officers");
    }
    for machine in clusters {
        machine.run_until("watch#what-to-watch", "quorate_http_requests_total");
        machine.run("join#start-the-nodes/1");
    }

    authority.set("DEVICE", home.run("join#send-the-first-message/1").trim());
    home.send("request.json", authority, "request.json");
    let registries = ["ch=10.0.0.2:7104,10.0.0.2:7204", "is=10.0.0.3:7104", "sg=10.0.0.4:7104"];
    authority.set("REGISTRIES", registries.map(|at| format!("--registry {at}")).join(" "));
    authority.run("join#send-the-first-message/2");
    authority.send("request.json", home, "request.json");
    assert!(home.run("join#send-the-first-message/3").contains("Hello, custodians"));
    change_trust(home, ch, authority);
    assert_files_are_documented(&all);
}

fn create_and_exchange(all: &[Machine; 5]) {
    let [home, others @ ..] = all;
    home.run("plan#write-a-policy");
    home.run("join#create-your-entity/1");
    for machine in others {
        machine.set("DEPLOYMENT_ID", ok(home, "echo $DEPLOYMENT_ID"));
        match machine.name {
            "id-ee" => machine.run("join#create-your-entity/3"),
            _ => machine.run("join#create-your-entity/2"),
        };
        machine.send_descriptor(home);
    }
    home.run("join#exchange-descriptors/1");
    for machine in others {
        home.send("deployment.bundle", machine, "deployment.bundle");
        home.send("policy.toml", machine, "policy.toml");
    }
    assert_prints(&home.import("no"), 2, &["new: custodian ch", "nothing was imported"]);
    let early = home.set("NODE_DIR", "ae/node-1").try_run("join#start-the-nodes/1");
    assert_prints(&early, 2, &["no other entity is trusted", "policy.toml"]);
    let fingerprint = fingerprint(home);
    for machine in all {
        assert_prints(&machine.import("yes"), 0, &[&fingerprint, "Imported", "until"]);
        machine.run("join#check-the-policy/1");
    }
    home.run("join#check-the-policy/2");
    let lint =
        "sed s/sg/id-ee/ policy.toml >wrong; quorate policy lint wrong --descriptors ae/trust";
    assert_prints(&home.execute(lint), 1, &["id-ee"]);
}

fn fingerprint(machine: &Machine) -> String {
    ok(machine, "quorate --json trust show $NAME/descriptor.json | jq -r .fingerprint")
}

/// Changes reach a node of `ch` that its operator does not reach, and cannot be rolled back.
fn change_trust(home: &Machine, ch: &Machine, authority: &Machine) {
    authority.run("join#identity-authorities");
    authority.send_descriptor(home);
    home.set("DESCRIPTOR", "received/id-ee.json").set("FINGERPRINT", fingerprint(authority));
    home.set("OTHER", "sg").run("join#change-whom-you-trust");
    ok(home, "rm received/sg.json");
    home.run("join#exchange-descriptors/1");
    home.send("deployment.bundle", ch, "deployment.bundle");

    ok(
        ch,
        r#"cp -a ch old; cp client.toml both; sed -i 's|, "https://127.0.0.1:7202"||' client.toml"#,
    );
    let changes = ["\nchanged: authority id-ee", "revision: 1 -> 2", "gone: custodian sg"];
    assert_prints(&ch.import("yes"), 0, &changes);
    ok(ch, "test -e server-2/trust/sg.json");
    assert_eq!(
        ch.run("join#change-whom-you-trust/3").trim(),
        "ch: Node 1 trusts ae, ch, id-ee, is."
    );
    let same = "diff -r -x policy.toml ch/trust server-2/trust";
    until(ch, same);
    let rollback = ch.execute("cp both client.toml; quorate trust push old");
    assert!(rollback.code != Some(0) && rollback.err.contains("has a newer one"), "{rollback:?}");
    ok(ch, same);
}

fn assert_files_are_documented(all: &[Machine]) {
    let page = read(Path::new("docs/operations/reference.md"));
    let documented: String = page.lines().filter_map(|row| row.split('|').nth(1)).collect();
    for machine in all {
        let names = ok(machine, r"find $NAME -type f ! -path '*/trust/*.json' -printf '%f\n'");
        names.lines().for_each(|name| assert!(documented.contains(name), "{name}"));
    }
}

#[test]
fn the_check_names_every_missing_or_wrong_file_at_once() {
    let world = World::lay_out(&topology(1, [2, 1, 1], ""));
    for (cluster, damage, named) in [
        (
            "ch",
            "rm node.crt *.key descriptor.json",
            "node.crt node.key log.key witness.key root.key descriptor.json",
        ),
        (
            "ch",
            "cp ../ch/node-2/node.* ../is/log.key .; chmod 644 root.key",
            "node.crt log.key root.key",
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
            "sed -i s/sg/xx/ policy.toml; cp ../ch/node-1/node.key client-plane.key",
            "policy.toml client-plane.crt",
        ),
        (
            "ae",
            "quorate home replace-ca ../ae --yes; cp ../ae/descriptor.json .",
            "node.crt client-plane.crt",
        ),
    ] {
        let shell = Shell::of(&world);
        ok(shell.set("NODE_DIR", "copy"), &format!("rm -rf copy; cp -a {cluster}/node-1 copy"));
        shell.run("join#start-the-nodes/1");
        ok(&shell, &format!("diff -r {cluster}/node-1 copy; cd copy; {damage}"));
        let ran = shell.try_run("join#start-the-nodes/1");
        named.split(' ').for_each(|file| assert_prints(&ran, 2, &[&format!("copy/{file}")]));
        let problems = ran.err.lines().filter(|line| line.contains("copy/")).count();
        assert_eq!(problems, named.split(' ').count(), "{}", ran.err);
    }
}
