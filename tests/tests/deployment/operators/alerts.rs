//! The alert rules, their runbooks and the dashboard, with a real Prometheus.

use crate::custody::keys::wait_locked;
use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, all, eventually, node, sleep, topology};
use anyhow::ensure;
use quorate_tests::deployment::{Process, tail};
use quorate_tests::source::{files, read, root};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const DIR: &str = "node/server/monitoring";
/// Where `.ci/common.sh` unpacks the programs, unless they are in `PATH`.
const INSTALLED: &str = "/opt/prometheus/usr/bin";
const WAIT: Duration = Duration::from_secs(120);
/// How long the right alerts must stay the only ones. A wrong one would fire within this time.
const STEADY: Duration = Duration::from_secs(4);

fn program(name: &str) -> Option<PathBuf> {
    let runs = |path: &PathBuf| Command::new(path).arg("--version").output().is_ok();
    let found = [name.into(), Path::new(INSTALLED).join(name)].into_iter().find(runs);
    if found.is_none() {
        quorate_tests::shared::skip("a test of alerts", &format!("{name} is not installed"));
    }
    found
}

fn shipped(file: &str) -> String {
    read(&Path::new(DIR).join(file))
}

/// Returns the commands in an alert's runbook.
fn runbook(alert: &str) -> Vec<String> {
    let page = read(Path::new("docs/operations/alerts.md"));
    let (_, rest) = page.split_once(&format!("### {alert}\n\n- **Run** ")).expect(alert);
    let (run, rest) = rest.split_once('\n').unwrap();
    assert!(rest.starts_with("- **Call** "), "{alert}");
    run.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
#[ignore = "slow"]
fn every_rule_has_a_runbook_a_firing_case_and_a_silent_case() {
    let (rules, cases) = (shipped("alerts.yml"), shipped("alerts.test.yml"));
    let rules = Vec::from_iter(rules.split("- alert: ").skip(1));
    assert_eq!(rules.len(), read(Path::new("docs/operations/alerts.md")).matches("\n### ").count());
    for rule in rules {
        let name = rule.lines().next().unwrap();
        assert!(rule.contains(&format!("/alerts.md#{}\n", name.to_lowercase())), "{name}");
        assert!((1..=3).contains(&runbook(name).len()), "{name}");
        let own = cases.split("- name: ").filter(|case| case.starts_with(&format!("{name} ")));
        let fires = own.map(|case| case.contains(&format!("alertname=\"{name}\"")));
        assert_eq!(BTreeSet::from_iter(fires), [false, true].into(), "{name}");
    }
    let Some(promtool) = program("promtool") else { return };
    for args in [["check", "config", "prometheus.yml"], ["test", "rules", "alerts.test.yml"]] {
        let ran =
            Command::new(&promtool).args(args).current_dir(root().join(DIR)).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
    }
}

/// One server for all companies. The rules keep them apart by the label `company`.
struct Prometheus {
    process: Process,
    address: String,
}

impl Prometheus {
    /// Loads the shipped rules, with seconds in place of their minutes of patience.
    fn start(program: &Path, world: &World) -> Self {
        let rules = shipped("alerts.yml").replace(" > 120\n", " > 3\n").replace("[15m]", "[15s]");
        let shorten = |line: &str| match line.split_once(" for: ") {
            Some((indent, _)) => format!("{indent} for: 1s\n"),
            None => format!("{line}\n"),
        };
        let targets = world.d.names().into_iter().map(
            |name| json!({"targets": [world.d.node(&name).health], "labels": {"company": name.0}}),
        );
        let config = json!({
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "quorate", "static_configs": Vec::from_iter(targets)}],
        });
        let dir = world.scratch();
        std::fs::write(dir.join("alerts.yml"), String::from_iter(rules.lines().map(shorten)))
            .unwrap();
        std::fs::write(dir.join("prometheus.yml"), config.to_string()).unwrap();
        // This port belongs to the world's slot, and is above those of its nodes.
        let address = format!("127.0.0.1:{}", world.d.node(&node(HOME, 1)).peer.port() + 120);
        let mut command = Command::new(program);
        command.current_dir(dir).args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]);
        command.args(["--web.listen-address", &address]);
        Self { process: Process::spawn(&mut command, dir.join("prometheus.log")).unwrap(), address }
    }

    fn get(&self, route: &str, query: &str) -> anyhow::Result<Value> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail-with-body", "--noproxy", "*", "--max-time", "30", "--get"]);
        curl.args(["--data-urlencode", &format!("query={query}")]);
        let ran = curl.arg(format!("http://{}/api/v1/{route}", self.address)).output()?;
        ensure!(ran.status.success(), "{query}: {ran:?}\n{}", tail(&self.process.log));
        Ok(serde_json::from_slice::<Value>(&ran.stdout)?["data"].take())
    }

    #[track_caller]
    fn expect_data(&self, query: &str) {
        let found = eventually(WAIT, || {
            let data = self.get("query", query)?;
            let has_value =
                data["result"].as_array().unwrap().iter().any(|s| s["value"][1] != "NaN");
            ensure!(has_value, "no data for {query}");
            Ok(())
        });
        found.unwrap();
    }

    /// Lists the firing alerts as `COMPANY: ALERT`, followed by the custodian that they name.
    fn firing(&self) -> anyhow::Result<BTreeSet<String>> {
        let (data, mut firing) = (self.get("rules", "")?, BTreeSet::new());
        let groups = data["groups"].as_array().unwrap();
        for rule in groups.iter().flat_map(|group| group["rules"].as_array().unwrap()) {
            ensure!(rule["health"] == "ok", "{rule}");
            for alert in
                rule["alerts"].as_array().into_iter().flatten().filter(|a| a["state"] == "firing")
            {
                let [company, name, custodian, witness] =
                    ["company", "alertname", "custodian", "witness"]
                        .map(|label| alert["labels"][label].as_str().unwrap_or_default());
                let summary = alert["annotations"]["summary"].as_str().unwrap();
                assert!(
                    custodian.is_empty() || summary.contains(&format!("Keys of {custodian}")),
                    "{alert}"
                );
                let name = name.trim_start_matches("Quorate");
                firing.insert(format!("{company}: {name} {custodian}{witness}").trim().to_owned());
            }
        }
        Ok(firing)
    }

    /// Waits until all `required` alerts keep firing, and no others except `allowed` ones.
    #[track_caller]
    fn expect_alerts(&self, required: &[&str], allowed: &[&str]) {
        let steady = eventually(WAIT, || {
            let since = Instant::now();
            while since.elapsed() < STEADY {
                sleep(Duration::from_millis(500));
                let firing = self.firing()?;
                let rest =
                    firing.iter().map(String::as_str).filter(|alert| !allowed.contains(alert));
                ensure!(
                    rest.eq(BTreeSet::from_iter(required.iter().copied())),
                    "firing: {firing:?}"
                );
            }
            Ok(())
        });
        steady.unwrap();
    }
}

/// Waits until one line of a text has all of `words`.
#[track_caller]
fn expect_line(words: &[&str], text: impl Fn() -> String) {
    let found = eventually(WAIT, || {
        let text = text();
        ensure!(
            text.lines().any(|line| words.iter().all(|w| line.contains(w))),
            "no {words:?} in:\n{text}"
        );
        Ok(())
    });
    found.unwrap();
}

/// Empties the nodes' logs, because a starting node also reports outages.
fn clear_logs(world: &World) {
    for name in world.d.names() {
        std::fs::write(world.d.log_of(&name), "").unwrap();
    }
}

/// Checks that a company's operator learns `words` from the runbook, and from the node's log.
#[track_caller]
fn expect_cause(world: &World, company: &str, alert: &str, words: &[&str]) {
    let (shell, name) = (Shell::of(world), node(company, 1));
    shell.set("NAME", company).set("HEALTH", world.d.node(&name).health);
    let commands = runbook(&format!("Quorate{alert}"));
    expect_line(words, || commands.iter().map(|command| shell.execute(command).out).collect());
    expect_line(words, || std::fs::read_to_string(world.d.log_of(&name)).unwrap());
}

/// Lists the metrics in `rules` that Prometheus has not seen, and that no rare event creates.
fn unknown_metrics<'a>(prometheus: &Prometheus, rules: &'a str) -> Vec<&'a str> {
    let scraped = prometheus.get("label/__name__/values", "").unwrap().to_string();
    let sources = [files("node", &["rs"]), files("cli/signin", &["rs"])].concat();
    let servers: String = sources.iter().map(|path| read(path)).collect();
    let watcher = read(Path::new("cli/audit/src/watch/metrics.rs"));
    let exists = |name: &str| match name.strip_prefix("quorate_audit_") {
        Some(rest) => watcher.contains(&format!("\"{rest}\",")),
        None => {
            scraped.contains(&format!("\"{name}\"")) || servers.contains(&format!("!(\"{name}\""))
        }
    };
    let words = rules.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("quorate_") && !exists(word)).collect()
}

#[test]
#[ignore = "slow"]
fn five_outages_raise_the_right_alerts_and_their_runbooks_name_the_cause() {
    let (Some(server), Some(promtool)) = (program("prometheus"), program("promtool")) else {
        return;
    };
    let mut world = World::start(&topology(3, [1; 3], ""));
    let prometheus = Prometheus::start(&server, &world);
    let chat = world.chat("watched");
    prometheus.expect_data(r#"ALERTS{alertname="QuorateNoBackup", alertstate="firing"}"#);
    world.send(&chat, &["hello".into()]);
    world.quorate_ok(&["home", "backup", world.scratch().join("backups").to_str().unwrap()]);
    prometheus.expect_alerts(&[], &[]);

    let dashboard: Value = serde_json::from_str(&shipped("dashboard.json")).unwrap();
    for panel in dashboard["panels"].as_array().unwrap().iter().filter(|p| p["type"] != "row") {
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            prometheus
                .expect_data(&query.replace("$company", ".+").replace("$__rate_interval", "10m"));
        }
    }

    // 1. A custodian is locked. Whether its peers notice depends on when their logs grow.
    clear_logs(&world);
    let peers =
        ["ch: WitnessBehind is", "sg: WitnessBehind is", "ch: OtherWarning", "sg: OtherWarning"];
    world.quorate_ok(&["custodian", "lock", "is", "--reason", "a test"]);
    // Its key file must not undo the lock.
    world.d.kill(&node("is", 1));
    world.d.start_node(&node("is", 1)).unwrap();
    prometheus.expect_alerts(
        &["ae: CustodianUnreachable is", "ae: NoFaultTolerance", "is: NodeLocked"],
        &peers,
    );
    expect_cause(&world, HOME, "CustodianUnreachable", &["locked", "Keys of is"]);
    expect_cause(&world, "is", "NodeLocked", &["locked by an operator"]);
    let fingerprint = wait_locked(&world, &node("is", 1));
    let log = std::fs::read_to_string(world.d.log_of(&node("is", 1))).unwrap();
    assert!(
        log.lines().any(|line| line.contains(&fingerprint) && line.contains("a test")),
        "{log}"
    );
    world.quorate_ok(&["custodian", "unlock", "is", "--own", "--fingerprint", &fingerprint]);
    // The home must see it work, or its log would not report the next outage.
    prometheus.expect_alerts(&[], &peers);

    // 2. It is stopped. The healthy ones then cannot prove new receipts, and must get no blame.
    clear_logs(&world);
    world.d.kill(&node("is", 1));
    // A new leader has no lease, so its read makes the custodians issue receipts.
    for (group, to) in [("0", "1"), ("1", "1"), ("0", "2"), ("1", "2")] {
        let transferred = eventually(WAIT, || {
            let ran =
                world.quorate(&["cluster", "transfer-leader", HOME, "--group", group, "--to", to]);
            ensure!(ran.code == Some(0), "{ran:?}");
            Ok(())
        });
        transferred.unwrap();
    }
    eventually(WAIT, || world.wait(all(&world.client(), &chat))).unwrap();
    prometheus.expect_data("quorate_home_receipts_unproven_seconds > 3");
    let stopped = ["ae: CustodianUnreachable is", "is: NodeDown"];
    prometheus.expect_alerts(&[&stopped[..], &peers[..2], &["ae: NoFaultTolerance"]].concat(), &[]);
    expect_cause(&world, HOME, "CustodianUnreachable", &["does not answer", "Keys of is"]);

    // 3. A second one is stopped.
    clear_logs(&world);
    world.d.kill(&node("sg", 1));
    let second = ["ae: CustodianUnreachable sg", "sg: NodeDown", "ae: NoKeyCanBeOpened"];
    prometheus.expect_alerts(&[&stopped[..], &second, &["ch: NoWitness"]].concat(), &[]);
    expect_cause(&world, HOME, "NoKeyCanBeOpened", &["no key can be opened"]);
    expect_cause(&world, HOME, "NoKeyCanBeOpened", &["does not answer", "Keys of sg"]);
    world.d.start_all().unwrap();
    world.wait_ready();

    // 4. The home loses its majority.
    clear_logs(&world);
    world.d.kill(&node(HOME, 2));
    world.d.kill(&node(HOME, 3));
    prometheus.expect_alerts(&["ae: NoMajority", "ae: NodeDown"], &[]);
    expect_cause(&world, HOME, "NoMajority", &["no leader"]);
    expect_line(&["group 0", "no leader"], || world.quorate(&["cluster", "show", HOME]).out);
    world.d.start_all().unwrap();

    // 5. A custodian's officers withdraw the home.
    clear_logs(&world);
    world.decide("sg", &["withdraw-home", HOME]);
    prometheus.expect_alerts(
        &["ae: HomeNotApproved sg", "ae: NoFaultTolerance", "sg: OtherOutage"],
        &["sg: OtherWarning"],
    );
    expect_line(&["the officers withdrew home ae"], || {
        world.quorate(&["custodian", "status", "sg"]).out
    });
    expect_cause(&world, HOME, "HomeNotApproved", &["approved", "Keys of sg"]);

    for name in [node(HOME, 1), node("ch", 1)] {
        let path = world.scratch().join("metrics");
        std::fs::write(&path, world.metrics(&name)).unwrap();
        let metrics = std::fs::File::open(path).unwrap();
        let ran =
            Command::new(&promtool).args(["check", "metrics"]).stdin(metrics).output().unwrap();
        assert!(ran.status.success(), "{name:?}: {ran:?}");
    }
    let rules = shipped("alerts.yml") + "quorate_invented";
    assert_eq!(unknown_metrics(&prometheus, &rules), ["quorate_invented"]);

    // A custodian's new CA has its own words on both sides.
    let ch = node("ch", 1);
    world.d.kill(&ch);
    let shell = Shell::at(&world, "ch", 1);
    shell.on_node(&world.dir().join("ch/node-1")).set("ADDRESS", world.d.node(&ch).peer);
    shell.run("nodes#replace-the-ca");
    world.d.start_node(&ch).unwrap();
    expect_cause(&world, HOME, "CertificateRefused", &["new CA", "Keys of ch"]);
    expect_cause(&world, "ch", "NoWitness", &["refuse this node's certificate"]);
}
