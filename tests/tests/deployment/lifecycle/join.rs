//! Companies follow `docs/operations/join.md`. Each person and each node has a network namespace.

use super::guide::{Shell, script};
use crate::world::{Ran, Slot};
use quorate_tests::source::read;
use std::cell::Cell;
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// Stands in for sshd and systemd: runs a command in a node's network and directory.
const SSH: &str = r#"ssh() {
    local run=(nsenter --net="$HOST_NET" "${@:2}" --dir "$HOST_DIR/node")
    [ "$3" = enrol ] || { "${run[@]}"; return; }
    "${run[@]}" <&0 >"$HOST_DIR/node.log" 2>&1 &
    echo $! >"$HOST_DIR/pid"
}"#;
const OFFICERS: [&str; 3] = ["ANNA", "BO", "CY"];

/// A network namespace with a directory. Its processes end with it, even if the test is killed.
struct Machine {
    init: Child,
    dir: TempDir,
    shell: Shell,
    /// How many commands were typed here. Sending a file counts as one.
    commands: Cell<usize>,
}

impl Machine {
    /// Starts a machine without a network.
    fn boot() -> Self {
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
        shell.set("HOME", dir.path().display());
        Self { init, dir, shell, commands: Cell::new(0) }
    }

    fn network(&self) -> String {
        format!("/proc/{}/ns/net", self.init.id())
    }

    /// Starts a machine that is connected to the bridge on `switch` as 10.0.0.`host`.
    fn connected(switch: &Self, host: u8) -> Self {
        let machine = Self::boot();
        let peer = format!("peer eth0 netns {}", machine.network());
        ok(switch, &format!("ip link add port{host} up master switch type veth {peer}"));
        machine.set("HOST", format!("10.0.0.{host}"));
        ok(&machine, "ip address add $HOST/24 dev eth0; ip link set eth0 up; ip link set lo up");
        machine
    }

    fn count(&self, block: &str) {
        let script = script(block).replace("\\\n", "");
        assert!(!script.contains([';', '|', '&', '(', '>']), "{block} hides a command");
        self.commands.update(|count| count + script.lines().count());
    }

    /// Runs a block on a terminal, answers its questions, and returns the screen.
    #[track_caller]
    fn enter(&self, block: &str, answers: &str) -> String {
        self.count(block);
        self.set("BLOCK", script(block)).set("ANSWERS", answers);
        ok(self, r#"echo "$ANSWERS" | script -qec 'bash -ec "$BLOCK"' /dev/null"#)
    }

    /// Sends a file in one email. Machines share nothing else.
    fn send<'a>(&self, file: &str, to: impl IntoIterator<Item = &'a Self>) {
        self.commands.update(|count| count + 1);
        let from = self.dir.path().join(file);
        for machine in to {
            std::fs::copy(&from, machine.dir.path().join(from.file_name().unwrap())).unwrap();
        }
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
            print!("{}", self.execute("tail node.log").out);
        }
        // This closes the input of the namespace's first process.
        let _ = self.init.wait();
    }
}

struct Company {
    name: &'static str,
    operator: Machine,
    officers: Vec<Machine>,
    nodes: Vec<Machine>,
}

impl Company {
    /// Boots the machines of the company with this `number`, and prepares nodes and officers.
    fn prepare(switch: &Machine, number: u8, name: &'static str) -> Self {
        let (nodes, officers) = match name {
            "ae" => (1, 0),
            "id-ee" => (0, 0),
            "ch" => (3, 3),
            _ => (1, 3),
        };
        let company = Self {
            name,
            operator: Machine::connected(switch, number * 10),
            officers: (0..officers).map(|_| Machine::boot()).collect(),
            nodes: (1..=nodes).map(|id| Machine::connected(switch, number * 10 + id)).collect(),
        };
        // Each passphrase costs processor time, so only one company of each kind has them.
        if ["ae", "id-ee", "is"].contains(&name) {
            company.people().for_each(|person| _ = person.with_passphrases());
        }
        let operator = &company.operator;
        operator.set("NAME", name).set("ENTITY", format!("{name} Ltd")).set("PERSON", "olga");
        operator.set("KEYS", "key-file");
        ok(operator, SSH);
        operator.count("join#prepare/1");
        operator.run("join#prepare/1");
        operator.set("NODES", company.on_nodes("join#prepare/2").join(","));
        for (officer, variable) in company.officers.iter().zip(OFFICERS) {
            officer.set("NAME", name).set("OFFICER_KEY", "officer.key");
            operator.set(variable, last_line(&officer.enter("join#prepare/3", "")));
        }
        company
    }

    fn on_nodes(&self, block: &str) -> Vec<String> {
        let run = |(id, node): (u8, &Machine)| {
            node.count(block);
            self.operator.set("NODE", id).set("HOST", ok(node, "echo $HOST"));
            self.operator
                .set("HOST_NET", node.network())
                .set("HOST_DIR", node.dir.path().display());
            last_line(&self.operator.run(block))
        };
        (1..).zip(&self.nodes).map(run).collect()
    }

    fn people(&self) -> impl Iterator<Item = &Machine> {
        self.officers.iter().chain([&self.operator])
    }

    fn answer(&self, invited: &str, home: &Machine) {
        self.operator.set("INVITATION", line_with(invited, "invitation:"));
        self.operator
            .enter(if self.nodes.is_empty() { "join#answer/2" } else { "join#answer/1" }, "");
        self.operator.send(&format!("{0}/{0}.answer", self.name), [home]);
    }

    /// Takes part in the phone call. Every screen must show `hash`.
    fn accept_first(&self, hash: &str) {
        let mut answers = String::from("yes\n");
        for officer in &self.officers {
            let screen = officer.enter("join#the-phone-call/1", "yes");
            assert!(screen.contains(hash) && screen.contains("fingerprint"), "{screen}");
            answers += &(last_line(&screen) + "\n");
        }
        assert!(self.operator.enter("join#the-phone-call/2", &answers).contains(hash));
    }

    fn stop(&self) {
        for node in &self.nodes {
            ok(&self.operator, &format!("kill -9 $(<{}/pid)", node.dir.path().display()));
        }
    }
}

fn last_line(text: &str) -> String {
    text.lines().last().unwrap_or_default().trim().to_owned()
}

#[track_caller]
fn line_with<'a>(text: &'a str, start: &str) -> &'a str {
    text.lines().find(|line| line.starts_with(start)).expect(text).trim()
}

#[track_caller]
fn ok(shell: &Shell, script: &str) -> String {
    let ran = shell.execute(script);
    assert_eq!(ran.code, Some(0), "{script}: {ran:?}");
    ran.out.trim().to_owned()
}

#[track_caller]
fn assert_prints(ran: &Ran, code: i32, texts: &[&str]) {
    let printed = texts.iter().all(|text| ran.out.contains(text) || ran.err.contains(text));
    assert!(ran.code == Some(code) && printed, "expected {code} and {texts:?}: {ran:?}");
}

#[test]
#[ignore = "slow"]
fn seven_companies_follow_the_guide_to_the_first_message_and_replace_a_lost_custodian() {
    if Shell::new(Path::new("/")).execute("unshare --net --pid --fork ip link").code != Some(0) {
        return quorate_tests::shared::skip("seven companies", "needs root and iproute2");
    }
    let (_slot, switch) = (Slot::acquire(), Machine::boot());
    ok(&switch, "ip link add switch up type bridge");
    let names = (1..).zip(["ae", "id-ee", "ch", "is", "nz", "br", "sg"]);
    let mut all: Vec<_> = names.map(|(n, name)| Company::prepare(&switch, n, name)).collect();
    set_up(&all);

    let (home, authority) = (&all[0].operator, &all[1].operator);
    let shown = home.run("join#send-the-first-message/1");
    let mut words = shown.split_whitespace().skip_while(|word| !word.ends_with("evice"));
    authority.set("DEVICE", words.find(|word| word.len() >= 32).expect(&shown));
    home.send("request.json", [authority]);
    authority.run("join#send-the-first-message/2");
    authority.send("request.json", [home]);
    assert!(home.run("join#send-the-first-message/3").contains("Hello, custodians"));
    all[0].nodes[0]
        .set("HEALTH", "127.0.0.1:7103")
        .run_until("monitor#what-to-watch", "quorate_http_requests_total");
    assert_files_are_documented(&all);

    all.pop().unwrap().stop();
    all.push(Company::prepare(&switch, 8, "jp"));
    // The revision also reaches the nodes that their operator does not, and cannot be rolled back.
    let ch = &all[2];
    ok(&ch.operator, r#"cp -a ch old; sed -i 's|, "https://10.0.0.3[23]:7102"||g' ch/client.toml"#);
    replace_lost(&all);
    for node in &ch.nodes {
        ok(node, "until grep -q 'jp Ltd' node/trust/accepted.bundle; do sleep 1; done");
    }
    assert_prints(
        &ch.operator.execute("quorate --deployment old setup push"),
        5,
        &["has a newer one"],
    );

    // A restarted home has no key, and without `nz` and `br` it needs the share of `jp`.
    [0, 4, 5].into_iter().for_each(|position| all[position].stop());
    // `kill` returns while the process may still hold its ports and its data directory.
    ok(&all[0].nodes[0], r#"while [ -n "$(ss -Hltn)" ]; do sleep 0.1; done"#);
    ok(&all[0].nodes[0], "quorate-node --config node/config.toml >node.log 2>&1 &");
    let read = ok(&all[0].operator, "until quorate message get 'First chat' 1; do sleep 1; done");
    assert!(read.contains("Hello, custodians"), "{read}");
}

fn set_up(all: &[Company]) {
    let (home, others) = (&all[0].operator, &all[1..]);
    let invited = home.enter("join#invite", "");
    assert!(invited.contains("3 lost: all messages can be lost"), "{invited}");
    others.iter().for_each(|company| company.answer(&invited, home));
    let written = home.enter("join#write-the-charter", "");
    home.send("first.charter", others.iter().flat_map(Company::people));
    all.iter().for_each(|company| company.accept_first(line_with(&written, "Hash: ")));
    all.iter().for_each(|company| drop(company.on_nodes("join#start-the-nodes/1")));
    for Company { name, operator, officers, nodes } in all {
        assert!(operator.enter("join#start-the-nodes/2", "").ends_with("is complete."));
        let most = |all: &[Machine]| all.iter().map(|m| m.commands.get()).max().unwrap_or(0);
        let (operator, officer, node) = (operator.commands.get(), most(officers), most(nodes));
        println!(
            "commands at {name}: operator {operator}, each officer {officer}, each node {node}"
        );
        assert!(operator <= 6 && officer <= 2 && node <= 2);
    }
}

/// Gives the last company the place of `sg`.
fn replace_lost(all: &[Company]) {
    let (home, new) = (&all[0].operator, all.last().unwrap());
    new.answer(&home.run("companies#invite-the-new-custodian"), home);
    home.set("CHANGE", "jp.answer --replace sg=jp --lost sg").set("CHARTER", "second.charter");
    let written = home.run("companies#revise-the-charter");
    home.send("second.charter", all[1..].iter().flat_map(Company::people));
    for company in all {
        for person in company.people() {
            person
                .set("CHARTER", "second.charter")
                .set("HASH", &line_with(&written, "Hash: ")[6..]);
        }
        let (is_new, mut signatures) = (company.name == new.name, String::new());
        for officer in company.officers.iter().take(if is_new { 3 } else { 2 }) {
            let screen = officer.enter("companies#accept-the-revision/2", "");
            let changes = ["NEW: custodian jp", "POLICY: from", "LOST: sg"];
            assert!(is_new || changes.iter().all(|change| screen.contains(change)), "{screen}");
            signatures += &format!(" --signature {}", last_line(&screen));
        }
        company.operator.set("SIGNATURES", signatures).run("companies#accept-the-revision/1");
        match company.name {
            "is" => accept_offline(company),
            _ => drop(company.operator.run("companies#accept-the-revision/3")),
        }
    }
    // The new custodian does not run yet, so the home cannot start the move.
    ok(home, "quorate --json setup status | jq -e 'all(.parties[]; .is_your_turn | not)'");
    new.on_nodes("join#start-the-nodes/1");
    new.operator.run("join#start-the-nodes/2");
    assert_prints(&home.try_run("join#start-the-nodes/2"), 5, &["quorate move start"]);
    home.run_until("companies#move-the-shares", "Finished");
    home.run_until("join#start-the-nodes/2", "setup revise --remove sg");
}

/// Accepts the revision with `--no-push`, at first with the signature of a stranger.
fn accept_offline(Company { operator, nodes, .. }: &Company) {
    let accept = "quorate setup accept $CHARTER --hash $HASH $SIGNATURES --no-push";
    let sign = "quorate officer init-key --out x.key
        X=$(quorate officer accept $CHARTER --hash $HASH --key x.key --custodian $NAME --since first.charter | tail -1)";
    ok(operator, &format!("{sign}; {accept} --signature $X --officers-changed"));
    assert_prints(&operator.execute("quorate setup push"), 5, &["not one of your officers"]);
    ok(&nodes[0], "test ! -e node/trust/jp.json");
    ok(operator, &format!("{accept}; quorate setup push"));
}

/// Also checks that no private key of a node is on the operator's machine, or the other way round.
fn assert_files_are_documented(all: &[Company]) {
    let page = read(Path::new("docs/operations/reference.md"));
    let documented: String = page.lines().filter_map(|row| row.split('|').nth(1)).collect();
    for company in all {
        let list = r"-maxdepth 1 -type f ! -name '*.answer' -printf '%f\n' | tr 1-3 N";
        let mut names = ok(&company.operator, &format!("find $NAME {list}"));
        let hashes = "find . -name '*.key' -exec sha256sum {} + | cut -c-64";
        let own_keys = ok(&company.operator, hashes);
        for node in &company.nodes {
            names += &format!("\n{}", ok(node, &format!("find node {list}")));
            assert!(ok(node, hashes).lines().all(|key| !own_keys.contains(key)));
        }
        let names = names.replace("home-ae.crt", "home-NAME.crt");
        let missing: Vec<_> = names.lines().filter(|name| !documented.contains(name)).collect();
        assert_eq!(missing, [""; 0]);
        let table = read(Path::new("docs/threat-model.md"));
        let is_unlisted = |name: &&str| name.ends_with(".key") && !table.contains(name);
        assert_eq!(names.lines().find(is_unlisted), None);
    }
}

/// Functions for several companies in one directory. `answer DIR NAME PORT` creates a custodian.
const ON_ONE_MACHINE: &str = r#"
at() { quorate --deployment "$1" setup "${@:2}"; }
node() { quorate-node prepare 127.0.0.1:$1 --dir node-$1; }
key() { quorate officer init-key --out $1.key; }
answer() { at $1 join $INVITATION $2 --entity $2 --keys key-file --nodes $(node $3) --officer a=$(key a) --officer b=$(key b) "${@:4}"; }
hash() { quorate --json setup show $1 | jq -r .hash; }
sign() { quorate --json officer accept $2 --key $1.key --hash $(hash $2) --custodian ch "${@:3}" | jq -r .signature; }
accept() { at $1 accept $2 --hash $(hash $2) "${@:3}"; }
new() { at ae new ae --entity ae --keys key-file --nodes $(node 7000) "$@"; }
"#;

#[test]
#[ignore = "slow"]
fn bad_input_gets_a_clear_error_and_repeats_are_harmless() {
    let dir = tempfile::tempdir().unwrap();
    let shell = Shell::new(dir.path());
    let fails = |script, code, why| assert_prints(&shell.execute(script), code, &[why]);
    let twice = |script| assert_eq!(ok(&shell, script), ok(&shell, script));
    ok(&shell, ON_ONE_MACHINE);
    shell.run("plan#write-a-policy");
    fails("at ae new ae --entity ae --nodes $(node 7000)", 2, "--keys is missing");
    fails("new --custodians ch,is,sg", 2, "--threshold is missing");
    fails("new --custodians ch,is,sg --threshold 3", 2, "would lose all messages");
    twice("INVITATION=$(new --policy policy.toml | grep ^invitation); echo $INVITATION");
    fails("INVITATION=${INVITATION/ae/af} answer ch ch 7010", 2, "mistyped");
    fails("answer ch ch 7010 --quorum 3", 2, "a quorum of 3 with 2 officers");
    fails("answer . ch 7010", 2, "has other files");
    // The descriptor is the last file that is written, so this is an interrupted command.
    ok(&shell, "answer ch ch 7010; rm ch/descriptor.json ch/ch.answer");
    twice("answer ch ch 7010; cat ch/ch.answer");
    fails("answer ch ch 7010 --keys shares", 2, "other options");
    ok(&shell, "answer is is 7020; answer sg sg 7030; answer impostor ch 7040");
    fails("at ae charter {ch,is}/*.answer", 5, "no answer from sg");
    fails("at ae charter ??/*.answer", 5, "no identity authority");
    ok(&shell, "at id join $INVITATION id --entity id --authority");
    fails("at ae charter */*.answer", 5, "another key has the name ch");
    ok(&shell, "cp -a ae hostile; at hostile charter {impostor,is,sg,id}/*.answer --out swapped");
    twice("at ae charter ??/*.answer --out good");

    ok(&shell, "cp -a ch before; key stranger; A=$(sign a good) B=$(sign b good)");
    fails("accept ch swapped", 5, "another identity key for ch");
    let shown = shell.execute("at ch show swapped");
    assert_prints(&shown, 5, &["another identity key for ch"]);
    assert_eq!(shown.out, "");
    assert!(ok(&shell, "at ch show good").contains("true keys of ch"));
    assert!(ok(&shell, "quorate setup show swapped").contains("not checked"));
    fails("at is accept swapped --hash $(hash good)", 5, "another hash");
    fails("at ch accept good", 2, "nothing was accepted");
    fails("sign a swapped", 5, "contradicts revision 1");
    fails("sign stranger good", 5, "no officer with your key");
    fails("accept ch good --signature $A --signature $A", 5, "missing: b");
    fails("accept is good --signature $A --signature $B", 5, "has not signed this charter for is");
    ok(&shell, "diff -r before ch");
    twice("accept ch good --signature $A --signature $B; accept ae good");

    twice("at ae revise --lost sg --out second");
    fails("jq '.issued_ms += 3600000' second >early; sign a early", 5, "in the future");
    fails("jq '.issued_ms = 1' second >late; sign a late", 5, "too old");
    fails("jq '.revision = 3' second >skips; quorate setup show skips", 5, "does not name each");
    fails("accept ch second --signature $A --signature $B", 5, "has not signed this charter");
    fails("sign stranger second", 5, "no officer with your key");
    fails("sign stranger second --since second", 5, "no officer with your key");
    ok(&shell, "A=$(sign a second) B=$(sign stranger second --since good); cp -a ch first");
    fails(
        "accept ch second --no-push --signature $A --signature $B",
        5,
        "not one of your officers",
    );
    ok(&shell, "diff -r first ch");
    fails("accept ae second --no-push; accept ae good", 5, "already accepted revision 2");

    let prints = |script, text| assert_prints(&shell.execute(script), 0, &[text]);
    ok(&shell, "mv node-7030 node-of-sg; answer nz nz 7030");
    prints("at ae revise ch/ch.answer", "ignored ch/ch.answer");
    fails("at ae revise nz/nz.answer --replace nz=sg", 5, "did you mean --replace sg=nz?");
    prints("at ae revise nz/nz.answer --replace sg=nz", "nz and sg both have a node");
    prints("at ae revise nz/nz.answer --replace sg=nz --lost is", "stays in the policy");

    let replace_ca = |option: &str| {
        ok(&shell, &format!("quorate custodian replace-ca ch --yes {option} >&2; cat ch/*.crt"))
    };
    let replaced = replace_ca("");
    assert_eq!(replaced, replace_ca(""));
    assert_ne!(replaced, replace_ca("--again"));

    ok(&shell, "rm ch/{ca,identity}.key");
    twice(
        "NEW=$(quorate --json custodian replace-ca ch --yes --new-identity | jq -r .fingerprint); echo $NEW",
    );
    prints("at ae revise ch/descriptor.json --out third", "identity key");
    fails("sign a third", 5, "another identity key for ch");
    fails("accept ae third --no-push --new-identity 0$NEW", 5, "another identity key for ch");
    ok(&shell, "sign a third --new-identity $NEW; accept ae third --no-push --new-identity $NEW");
}
