//! Tests the chaos harness: its machine check, a short run, and cleanup here and through ssh.
//!
//! Needs root, namespaces, TUN and loop devices. Without them tests skip, or fail under `CI=true`.

use quorate_tests::deployment::binary;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const NEEDED: &str = "root,namespaces,netns,tun,loop";

/// Two deployments under load would make each other miss heartbeats.
static LOAD: Mutex<()> = Mutex::new(());

fn harness(args: &[&str]) -> Output {
    Command::new(binary("quorate-jepsen").unwrap()).args(args).output().unwrap()
}

/// Returns true if this machine cannot run the harness. Panics under `CI=true`.
fn skipped() -> bool {
    let out = harness(&["doctor", "--need", NEEDED]);
    if out.status.success() {
        return false;
    }
    let why = String::from_utf8_lossy(&out.stderr).into_owned();
    assert_eq!(out.status.code(), Some(3), "{why}");
    assert!(std::env::var("CI").as_deref() != Ok("true"), "cannot run in CI: {why}");
    eprintln!("SKIPPED: {why}");
    true
}

#[test]
fn doctor_prints_a_table_and_refuses_what_is_not_there() {
    let out = harness(&["doctor", "--json"]);
    assert!(out.status.success());
    let report: Value = serde_json::from_slice(&out.stdout).unwrap();
    let probes = report["probes"].as_array().unwrap();
    assert!(probes.len() >= 12);
    assert!(probes.iter().all(|p| p["works"].is_boolean() && p["detail"].is_string()));
    let out = harness(&["doctor", "--need", "an-earthquake"]);
    assert_eq!(out.status.code(), Some(3));
    let said = String::from_utf8_lossy(&out.stderr);
    assert!(said.contains("an-earthquake: no probe is defined"), "{said}");
}

fn results(store: &Path) -> Value {
    let path = store.join("latest/results.json");
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

#[test]
#[ignore = "slow"]
fn a_short_run_with_kills_is_valid_and_can_be_checked_again_offline() {
    if skipped() {
        return;
    }
    let _alone = LOAD.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let at = store.to_str().unwrap();
    let run = [
        "run",
        "--workload",
        "append",
        "--nemesis",
        "kill",
        "--topology",
        "tiny",
        "--time",
        "30",
        "--seed",
        "3",
        "--store",
        at,
    ];
    let out = harness(&run);
    let said = String::from_utf8_lossy(&out.stderr);
    assert_eq!(out.status.code(), Some(0), "{said}");
    let first = results(&store);
    assert_eq!(first["valid?"], true);
    for file in ["spec.json", "history.edn", "history.jsonl", "seen.json", "logs/ae-1.log"] {
        assert!(store.join("latest").join(file).exists(), "{file}");
    }
    let again = harness(&["analyze", store.join("latest").to_str().unwrap()]);
    assert_eq!(again.status.code(), Some(0), "{}", String::from_utf8_lossy(&again.stderr));
    assert_eq!(results(&store), first);
    damaged_records_are_found(&store);
    lost_acknowledgement_is_found(&store);
}

/// A checker, one of its input files, and a corruption to apply to each line.
type Slip = (&'static str, &'static str, fn(&mut Value));

const SLIPS: &[Slip] = &[
    ("audit", "audit.json", |audit| {
        audit["findings"] = serde_json::json!([{
            "id": "0", "code": "log_forked", "severity": "breach", "whom": "ch", "entries": [], "what": "",
        }]);
    }),
    ("audit-truth", "records/log.jsonl", |line| {
        line["leaf"] = "00".repeat(32).into();
    }),
    ("audit-before-release", "records/entries.jsonl", |line| {
        line["request"] = "another".into();
    }),
    ("releases-counted", "records/counts.jsonl", |line| {
        line["entries"] = 0.into();
    }),
    ("convergence", "records/hashes.jsonl", |line| {
        if line["node"] == 1 {
            line["hash"] = "another".into();
        }
    }),
    ("create-atomicity", "records/shares.jsonl", |line| {
        line["state"] = "tombstone".into();
    }),
    ("theft", "attack.loot.json", |loot| {
        loot["breaches"] = serde_json::json!(["one custodian gave a data key"]);
    }),
];

/// Corrupting any record of the run must fail both its checker and the run.
fn damaged_records_are_found(store: &Path) {
    let dir = store.join("latest");
    for (checker, file, slip) in SLIPS {
        let path = dir.join(file);
        let sound = std::fs::read_to_string(&path).unwrap();
        let values = serde_json::Deserializer::from_str(&sound).into_iter::<Value>();
        let damaged = values.map(|value| {
            let mut value = value.unwrap();
            slip(&mut value);
            format!("{value}\n")
        });
        std::fs::write(&path, damaged.collect::<String>()).unwrap();
        let out = harness(&["analyze", dir.to_str().unwrap()]);
        assert_eq!(out.status.code(), Some(1), "{file}: {out:?}");
        let found = &results(store)["checkers"][checker]["valid?"];
        assert_eq!(found, false, "{checker}");
        std::fs::write(&path, sound).unwrap();
    }
}

/// Removing an acknowledged element from all reads must fail the run.
fn lost_acknowledgement_is_found(store: &Path) {
    let dir = store.join("latest");
    let path = dir.join("history.jsonl");
    let text = std::fs::read_to_string(&path).unwrap();
    let acknowledged = text.lines().find_map(|line| {
        let op: Value = serde_json::from_str(line).unwrap();
        let step = &op["value"][0];
        (op["type"] == ":ok" && step[0] == ":append").then(|| step[2].as_i64().unwrap())
    });
    let lost = acknowledged.expect("something was appended");
    let without = text.lines().map(|line| {
        let mut op: Value = serde_json::from_str(line).unwrap();
        if let Some(list) = op.pointer_mut("/value/0/2").and_then(Value::as_array_mut) {
            list.retain(|v| v.as_i64() != Some(lost));
        }
        serde_json::to_string(&op).unwrap() + "\n"
    });
    let without: String = without.collect();
    assert_ne!(without, text);
    std::fs::write(&path, without).unwrap();
    let out = harness(&["analyze", dir.to_str().unwrap()]);
    assert_eq!(out.status.code(), Some(1), "{}", String::from_utf8_lossy(&out.stderr));
}

#[test]
#[ignore = "slow"]
fn a_killed_harness_leaves_nothing_behind() {
    if skipped() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let said = dir.path().join("said");
    let mut child = Command::new(binary("quorate-jepsen").unwrap())
        .args(["run", "--topology", "tiny", "--time", "600", "--store"])
        .arg(&store)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&said).unwrap())
        .spawn()
        .unwrap();
    let mine = store.to_str().unwrap().to_owned();
    let began = Instant::now();
    while nodes_with(&mine) == 0 {
        let ended = child.try_wait().unwrap();
        assert!(
            ended.is_none() && began.elapsed() < Duration::from_secs(120),
            "no node was started: {ended:?}\n{}",
            std::fs::read_to_string(&said).unwrap()
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    let killed = Instant::now();
    loop {
        let loops = Command::new("losetup").arg("-a").output().unwrap();
        let loops = String::from_utf8_lossy(&loops.stdout).matches(&mine).count();
        let nodes = nodes_with(&mine);
        if (nodes, loops) == (0, 0) {
            break;
        }
        assert!(
            killed.elapsed() < Duration::from_secs(30),
            "{nodes} nodes and {loops} loop devices are left"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
#[ignore = "slow"]
fn faults_through_ssh_need_consent_and_never_outlast_the_harness() {
    if skipped() {
        return;
    }
    if !Path::new("/usr/sbin/sshd").exists() {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "CI needs openssh-server");
        return eprintln!("SKIPPED: openssh-server is not installed");
    }
    let _alone = LOAD.lock().unwrap_or_else(PoisonError::into_inner);
    let out = Command::new(quorate_tests::source::root().join("tests/chaos/hosts.sh"))
        .env("QUORATE_BIN", binary("quorate-jepsen").unwrap().parent().unwrap())
        .arg("undo")
        .output()
        .unwrap();
    let [said, errors] = [&out.stdout, &out.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(out.status.success(), "{said}{errors}");
}

/// Counts running nodes whose configuration is under `dir`.
fn nodes_with(dir: &str) -> usize {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|p| std::fs::read(p.path().join("cmdline")).ok());
    let ours = |line: &Vec<u8>| {
        let line = String::from_utf8_lossy(line);
        line.contains("quorate-node") && line.contains(dir)
    };
    lines.filter(ours).count()
}
