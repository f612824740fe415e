//! Writes `records/NAME.jsonl`, and selects the checkers that read these files.

use super::Spec;
use crate::history::{History, Kind, Operation, Process};
use anyhow::Context;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

const EVERY_RUN: [&str; 7] = [
    "audit",
    "audit-before-release",
    "audit-truth",
    "convergence",
    "create-atomicity",
    "releases-counted",
    "theft",
];

/// Pairs of a workload or fault, and a checker that it enables.
const SOME_RUNS: [(&str, &str); 10] = [
    ("custody", "late-nodes"),
    ("custody", "deletion-permanence"),
    ("deletion", "unreadable"),
    ("eio", "fsync-discipline"),
    ("freeze", "frozen-releases"),
    ("freeze-all", "frozen-releases"),
    ("liar", "liars-caught"),
    ("split-view", "split-view"),
    ("minority", "no-release-below-quorum"),
    ("rollback-custodian", "rollback-detected"),
];

pub fn checks(spec: &Spec) -> Vec<&'static str> {
    if spec.attach.is_some() {
        return vec!["audit", "convergence"];
    }
    let asked = |name: &str| spec.workload == name || spec.nemesis.iter().any(|n| n == name);
    let some = SOME_RUNS.iter().filter(|(of, _)| asked(of));
    let some = some.map(|(_, check)| *check);
    let mut all: Vec<&str> = EVERY_RUN.into_iter().chain(some).collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// Returns the limits for the `liveness` checker.
///
/// Operations that run external programs, or that the harness may answer itself, are excluded.
pub fn liveness(workload: &str) -> Value {
    let mut limits = json!({"settle_ms": 6_000, "window_ms_min": 2_000, "min_ok": 3});
    // Other workloads can succeed without a key, for example with "no such message".
    limits["opens"] = json!(["append", "register", "set"].contains(&workload));
    let tell: &[&str] = match workload {
        // Its other operations mostly wait for external programs.
        "custody" => &["release"],
        "log" => &["add"],
        "sync" => &["send"],
        "moves" => &["add", "read"],
        _ => &[],
    };
    if !tell.is_empty() {
        limits["min_ok"] = json!(1);
        limits["fs"] = json!(tell);
    }
    limits
}

/// Adds to an fsync record how many operations succeeded on the node after the failure.
///
/// `nodes` is the size of the home's cluster.
pub fn with_acknowledged(mut note: Value, history: &History, spec: &Spec, nodes: usize) -> Value {
    let mut taken = |name: &str| {
        let value = note.as_object_mut().and_then(|note| note.remove(name));
        value.and_then(|v| v.as_u64()).unwrap_or(0)
    };
    let (at, to_ms) = (taken("at"), taken("to_ms"));
    let from_ms = note["failed_ms"].as_u64().unwrap_or(0);
    let there = |process| match process {
        // This must match how `Clients::work` assigns nodes.
        Process::Client(n) => (n % spec.common.concurrency) % nodes.max(1) as u64 == at,
        Process::Nemesis => false,
    };
    let between = |op: &Operation<'_>| (from_ms..to_ms).contains(&(op.invoked.time / 1_000_000));
    let ok = history.operations().filter(|op| op.outcome() == Kind::Ok);
    let after = ok.filter(|op| there(op.invoked.process) && between(op));
    note["acknowledged_after"] = json!(after.count());
    note
}

pub struct Records {
    dir: PathBuf,
    open: BTreeMap<&'static str, BufWriter<File>>,
}

impl Records {
    pub fn of(dir: &Path) -> anyhow::Result<Self> {
        let dir = dir.join("records");
        std::fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        Ok(Self { dir, open: BTreeMap::new() })
    }

    pub fn line(&mut self, name: &'static str, value: &Value) -> anyhow::Result<()> {
        let path = self.dir.join(format!("{name}.jsonl"));
        let into = match self.open.entry(name) {
            std::collections::btree_map::Entry::Occupied(open) => open.into_mut(),
            std::collections::btree_map::Entry::Vacant(vacant) => {
                vacant.insert(BufWriter::new(File::create(&path)?))
            }
        };
        writeln!(into, "{value}").with_context(|| format!("write {}", path.display()))
    }

    /// Flushes all files.
    pub fn close(self) -> anyhow::Result<()> {
        for (name, mut file) in self.open {
            file.flush().with_context(|| format!("write {name}"))?;
        }
        Ok(())
    }
}
