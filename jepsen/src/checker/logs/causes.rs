//! Finds the fault that explains a finding of the audit, by the time and parties of its log entry.
//!
//! | finding | is explained by |
//! |---|---|
//! | `release_without_receipt` | a fault of that custodian or of the node that asked, or a stall of the harness |
//! | `log_rolled_back`, `receipt_contradicted`, `receipt_unproven` | a rollback of that custodian |
//! | `margin_lost` | a rollback or a lost custodian, for the keys whose shares it took |
//! | `margin_lost`, `key_lost` | a shred in the workload `custody` |
//! | `home_restored` | a restore |
//! | `one_custodian`, `opens_together`, `near_home` | the topology |
//!
//! A release that a home hides near a fault looks like a lost reply, and passes. An audit also asks
//! for no receipts of its last minute.

use crate::checker::health::refusals::INVISIBLE;
use crate::checker::health::stalls;
use crate::checker::{TestRecord, records};
use crate::history::{Fault, Value};
use crate::store::read_json;
use anyhow::Context;
use quorate_log::publish::{Tile, TileKind, decode_bundle, tiles_of};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Findings about the topology, which no fault changes.
const PLACEMENT: &[&str] = &["one_custodian", "opens_together", "near_home"];
/// A fault can lose the receipt of a release that came this long before it.
const IN_FLIGHT_MS: u64 = 2_000;
/// After a fault, TCP still delivers requests whose sender has given up.
const RECOVERY_MS: u64 = 15_000;
/// A share can reach one custodian this long after the others.
const DELIVERY_MS: u64 = 60_000;

#[derive(Deserialize)]
pub(super) struct Finding {
    pub(super) id: String,
    pub(super) code: String,
    pub(super) severity: String,
    pub(super) whom: String,
    pub(super) entries: Vec<u64>,
    pub(super) what: String,
}

/// The judged fields of a log entry, or of a receipt for one.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LogEntry {
    custodian: String,
    #[serde(alias = "entry")]
    index: u64,
    time_ms: u64,
    kind: String,
    /// The home and its node that asked for a release.
    home: String,
    node: u64,
    keys: Vec<LoggedKey>,
}

#[derive(Deserialize)]
struct LoggedKey {
    key: String,
    outcome: String,
}

/// A run's faults, and the logs and receipts that its auditor has kept.
#[derive(Default)]
pub(super) struct Causes<'a> {
    /// The start of the run, by the custodians' clocks.
    start_ms: u64,
    faults: Vec<Fault<'a>>,
    stalls: Vec<(u64, u64)>,
    /// Whether the workload shreds keys.
    shreds: bool,
    entries: Vec<LogEntry>,
    receipts: Vec<LogEntry>,
}

/// Returns the cluster of the first node that a fault hit.
pub(super) fn cluster_of<'a>(fault: &Fault<'a>) -> Option<&'a str> {
    match fault.field("nodes")?.as_list()?.first()? {
        Value::Text(name) => name.split('/').next(),
        _ => None,
    }
}

/// Whether a fault hit a cluster or node. One whose injection failed may have hit any.
fn hits(fault: &Fault<'_>, party: &str) -> bool {
    let is_party = |node: &Value| match node {
        Value::Text(name) => name == party || name.split('/').next() == Some(party),
        _ => false,
    };
    match fault.field("nodes").and_then(Value::as_list) {
        Some(nodes) => nodes.iter().any(is_party),
        None => fault.field("outcome").is_some_and(|outcome| outcome.is_keyword("indeterminate")),
    }
}

impl<'a> Causes<'a> {
    /// Reads the files of a run. `sizes` has the size of each log that the audit read.
    pub(super) fn read(test: &'a TestRecord, sizes: BTreeMap<&str, u64>) -> Result<Self, String> {
        let mut causes = Self {
            start_ms: records::read(test, "start")?[0],
            faults: test.history.faults(),
            stalls: stalls(test),
            shreds: test.spec["workload"] == "custody",
            ..Self::default()
        };
        causes.read_kept(&test.dir.join("audit/kept"), sizes).map_err(|e| format!("{e:#}"))?;
        Ok(causes)
    }

    fn read_kept(&mut self, kept: &Path, sizes: BTreeMap<&str, u64>) -> anyhow::Result<()> {
        for (custodian, size) in sizes {
            for tile in tiles_of(size).filter(|tile| tile.kind == TileKind::Hashes(0)) {
                let tile = Tile { kind: TileKind::Entries, ..tile };
                // Pruned entries are missing. They explain nothing.
                let path = kept.join(format!("logs/{custodian}/{tile}"));
                let Ok(bundle) = std::fs::read(&path) else { continue };
                for entry in decode_bundle(&tile, &bundle)? {
                    let entry = serde_json::from_slice(entry);
                    self.entries.push(entry.with_context(|| format!("read {}", path.display()))?);
                }
            }
        }
        let list = |dir| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|f| f.path());
        let folders = list(kept.join("homes")).flat_map(|home| list(home.join("receipts")));
        for file in folders.flat_map(list) {
            self.receipts.extend(read_json::<Vec<LogEntry>>(&file)?);
        }
        Ok(())
    }

    /// Returns the name of the fault or other cause that explains a finding.
    pub(super) fn explain(&self, finding: &Finding) -> Option<&'a str> {
        let is_cited = |e: &&LogEntry| e.custodian == finding.whom && finding.entries == [e.index];
        let entry = self.entries.iter().find(is_cited);
        match finding.code.as_str() {
            "release_without_receipt" => self.explain_lost_receipt(entry?),
            "log_rolled_back" => self.explain_by_rollback(entry?),
            // The entry is lost, so only its receipt has its time.
            "receipt_contradicted" | "receipt_unproven" => {
                self.receipts.iter().filter(is_cited).find_map(|r| self.explain_by_rollback(r))
            }
            "margin_lost" | "key_lost" if self.were_shredded(&finding.what) == Some(true) => {
                Some("a shred")
            }
            "home_restored" => self.find(|fault| fault.begun.f.contains("restore")),
            "margin_lost" => {
                self.find(|fault| self.took_shares(fault, &finding.what) == Some(true))
            }
            code => PLACEMENT.contains(&code).then_some("the topology"),
        }
    }

    fn find(&self, explains: impl Fn(&Fault<'a>) -> bool) -> Option<&'a str> {
        self.faults.iter().find(|fault| explains(fault)).map(|fault| fault.begun.f.as_str())
    }

    /// Whether an entry was written in a span of the history, or within these margins of it.
    fn is_near(&self, entry: &LogEntry, span: (u64, u64), before_ms: u64, after_ms: u64) -> bool {
        let [from_ms, to_ms] = [span.0, span.1].map(|ns| self.start_ms + ns / 1_000_000);
        (from_ms.saturating_sub(before_ms)..=to_ms + after_ms).contains(&entry.time_ms)
    }

    fn explain_lost_receipt(&self, release: &LogEntry) -> Option<&'a str> {
        let LogEntry { custodian, home, node, .. } = release;
        let is_near = |span| self.is_near(release, span, IN_FLIGHT_MS, RECOVERY_MS);
        let asker = format!("{home}/{node}");
        let fault = self.find(|fault| {
            let hits_party = hits(fault, custodian) || hits(fault, &asker);
            // Without a leader, the receipt waits in the memory of the node that asked.
            let waiting = fault.span().0..fault.span().1.saturating_add(RECOVERY_MS * 1_000_000);
            let loses_it =
                |next: &Fault<'_>| hits(next, &asker) && waiting.contains(&next.span().0);
            let took_leader = hits(fault, home) && self.faults.iter().any(loses_it);
            !INVISIBLE.contains(&&*fault.begun.f)
                && is_near(fault.span())
                && (hits_party || took_leader)
        });
        fault.or(self.stalls.iter().any(|span| is_near(*span)).then_some("a stall"))
    }

    fn explain_by_rollback(&self, entry: &LogEntry) -> Option<&'a str> {
        self.find(|fault| {
            fault.begun.f == "rollback-custodian"
                && hits(fault, &entry.custodian)
                && self.is_near(entry, fault.span(), IN_FLIGHT_MS, 0)
        })
    }

    /// Whether the workload shredded the first key that a finding counts, and enough others.
    fn were_shredded(&self, what: &str) -> Option<bool> {
        let count: usize = what.split_once(" keys")?.0.parse().ok()?;
        let first = what.split_once("first: ")?.1.split_once(')')?.0;
        let decisions = self.entries.iter().filter(|entry| entry.kind.starts_with("officer_"));
        let lines = decisions.flat_map(|entry| &entry.keys).filter(|l| l.outcome == "destroyed");
        let keys = BTreeSet::from_iter(lines.map(|line| line.key.as_str()));
        Some(self.shreds && keys.contains(first) && count <= keys.len())
    }

    /// Whether a fault took a share of the first key of `margin_lost`, and of enough others.
    ///
    /// That finding cites no entry. Only its text has the count, the first key and the holders.
    fn took_shares(&self, fault: &Fault<'_>, what: &str) -> Option<bool> {
        let count: usize = what.split_once(" keys")?.0.parse().ok()?;
        let (first, rest) = what.split_once("first: ")?.1.split_once(") are held by ")?;
        let mut holders = rest.split_once(" only")?.0.split(", ");
        let custodian = cluster_of(fault)?;
        let stored_since = |before_ms| self.stored(|e| self.is_near(e, fault.span(), before_ms, 0));
        let keys = match fault.begun.f.as_str() {
            "rollback-custodian" => {
                &stored_since(DELIVERY_MS) - &self.stored(|entry| entry.custodian == custodian)
            }
            "custodian-lost" => stored_since(u64::MAX),
            _ => return None,
        };
        Some(keys.contains(first) && count <= keys.len() && holders.all(|name| name != custodian))
    }

    /// Returns the keys whose shares the selected entries stored.
    fn stored(&self, select: impl Fn(&&LogEntry) -> bool) -> BTreeSet<&str> {
        let keys = self.entries.iter().filter(select).flat_map(|entry| &entry.keys);
        keys.filter(|line| line.outcome == "stored").map(|line| line.key.as_str()).collect()
    }
}
