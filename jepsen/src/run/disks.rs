//! Extracts records from the nodes' disks at the end of a run.
//!
//! ```text
//!  stop ─▶ quorate-node dump --names ─▶ records/{log,entries,releases,counts,epochs,shares,keys,…}
//!     └──▶ images ─▶ stolen/ ─▶ attack.json
//! ```

use super::records::Records;
use crate::cluster::stolen::{self, StolenFiles};
use crate::cluster::{Cluster, Node, WIRE, moves};
use crate::machine::{done, poll};
use crate::workload::{CANARY, LEASES_OVER};
use anyhow::{Context, ensure};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// Time for the home to deliver its remaining shares after the load ends.
const DELIVERED_MAX: Duration = Duration::from_secs(30);
const STOP_MAX: Duration = Duration::from_secs(30);
/// Number of data keys to attack.
const TARGETS_MAX: usize = 8;

struct Dump {
    custodian: bool,
    /// The custodian was rolled back, so its releases and shares are not compared.
    lost_entries: bool,
    cluster: String,
    node: u64,
    lines: Vec<Value>,
}

impl Dump {
    fn of(node: &Node) -> anyhow::Result<Self> {
        let data = node.dir().join("data");
        let dump = ["dump", "--names", "--json"];
        let out = done(node.command()?.args(dump).arg(&data))?;
        let lines = out.stdout.split(|b| *b == b'\n').filter(|l| !l.is_empty());
        let lines = lines.map(serde_json::from_slice::<Value>);
        let lines = lines.collect::<Result<Vec<_>, _>>()?;
        if let Some(why) = lines.iter().find(|l| !l["unnamed"].is_null()) {
            anyhow::bail!("dump of {}: {why}", node.name);
        }
        Ok(Self {
            custodian: !node.home,
            lost_entries: node.lost_entries,
            cluster: node.cluster.clone(),
            node: node.place.id,
            lines,
        })
    }

    fn with(&self, field: &'static str) -> impl Iterator<Item = &Value> {
        self.lines.iter().filter(move |l| !l[field].is_null())
    }

    fn log_size(&self) -> u64 {
        let mut logs = self.with("log");
        logs.next().and_then(|l| l["log"]["size"].as_u64()).unwrap_or(0)
    }
}

/// Whether an entry records an answer to a request for shares. Refusals have receipts, too.
fn answers(entry: &&Value) -> bool {
    entry["kind"].as_str().is_some_and(|k| k.ends_with("release"))
}

/// Classifies an entry for the `frozen-releases` checker.
fn about_freezes(entry: &Value) -> Option<&'static str> {
    let kind = entry["kind"].as_str()?;
    let acts = entry["acts"].as_array();
    let thaw = |act: &Value| act == "thaw";
    match kind {
        "freeze" if entry["scope"] == "all" => Some("freeze"),
        "move_deal" if entry["batch"].is_object() => Some("release"),
        _ if acts.is_some_and(|acts| acts.iter().any(thaw)) => Some("thaw"),
        _ if kind.ends_with("release") && entry["released"] != 0 => Some("release"),
        _ => None,
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Waits until the home's outbox is empty. Sealed shares must not stay on its disks.
pub fn wait_delivered(cluster: &Cluster) -> anyhow::Result<()> {
    let mut waiting = None;
    let delivered = poll(DELIVERED_MAX, 500, || {
        // The home updates this metric only on a status request, so ask for the status.
        let status = cluster.quorate.json(&["status"]).unwrap_or_default();
        // A failed request does not show that the waiting shares were delivered.
        waiting = status["outbox"].as_u64().or(waiting);
        waiting == Some(0)
    });
    let Some(waiting) = waiting else {
        anyhow::bail!("cannot check the home's outbox: `quorate status` fails after recovery");
    };
    ensure!(delivered, "{waiting} sealed shares are still in the home's outbox after recovery");
    Ok(())
}

/// Stops the cluster, and writes the records and attack descriptions.
pub fn read(
    cluster: &mut Cluster,
    dir: &Path,
    at_ms: u64,
    records: &mut Records,
    destroyed: Option<&Deletion>,
) -> anyhow::Result<()> {
    // A first read of a moved key lets custodians destroy its old shares.
    let delivered = moves::wait_idle(&cluster.quorate);
    let idle = if cluster.taken.is_empty() { BTreeMap::new() } else { home_memory(cluster)? };
    let late = cluster.stop(STOP_MAX);
    ensure!(late.is_empty(), "did not stop in time: {}", late.join(", "));
    let sound = cluster.nodes.iter().filter(|n| !n.damaged);
    let mut dumps = sound.chain(&cluster.lost).map(Dump::of).collect::<anyhow::Result<Vec<_>>>()?;
    logs(&dumps, at_ms, records)?;
    move_steps(&dumps, records)?;
    // A lost custodian's shares are of no use to the home, but an attacker may have them.
    dumps.truncate(dumps.len() - cluster.lost.len());
    cluster.nodes.append(&mut cluster.lost);
    let splits = splits(&dumps);
    let gone = shares(&dumps, &splits, records)?;
    epochs(&splits, &gone, records)?;
    keys(&dumps, &splits, records)?;
    placements(&dumps, &splits, &gone, records)?;
    let targets = |which: &dyn Fn(&String, &Value) -> bool| -> Vec<Value> {
        let opened = |d: &Value| d["state"] == "opened" && d["structure"].is_object();
        let all = splits.iter().filter(|(key, d)| opened(d) && which(key, d));
        let one = |(key, d): (&String, &Value)| {
            json!({
                "chat": d["chat"], "key_id": key, "policy": d["policy"],
                "structure": d["structure"], "check": d["check"],
            })
        };
        all.take(TARGETS_MAX).map(one).collect()
    };
    let now = steal(cluster, idle)?;
    let links = links(dir);
    let busy = cluster.taken.iter().flat_map(|taken| &taken.busy);
    let busy: Vec<&String> = busy.collect();
    let attack = |file: &str, targets: &[Value], stolen: Vec<&StolenFiles>| {
        let mut sites = stolen::sites(stolen);
        sites.extend(links.clone());
        let attack = json!({
            "deployment": cluster.layout.deployment, "canaries": [CANARY], "targets": targets,
            "sites": sites, "busy": busy,
        });
        crate::store::write_json(&dir.join(file), &attack)
    };
    let live = targets(&|key, _| !gone.contains(key));
    attack("attack.json", &live, now.iter().chain(&cluster.taken).collect())?;
    let Some(destroyed) = destroyed else {
        return delivered;
    };
    let of = |chat: &Value| destroyed.chats.iter().any(|c| *chat == **c);
    let dead = targets(&|key, d| gone.contains(key) && of(&d["chat"]));
    attack("attack-before.json", &dead, destroyed.before.iter().collect())?;
    // One custodian's old disks are restored.
    let back = destroyed.before.first().map(|taken| taken.site.clone());
    let back = destroyed.before.iter().filter(|t| Some(&t.site) == back.as_ref());
    attack("attack-after.json", &dead, now.iter().chain(back).collect())?;
    delivered
}

/// Records the log on each custodian disk, and the releases that the home has receipts for.
fn logs(dumps: &[Dump], at_ms: u64, records: &mut Records) -> anyhow::Result<()> {
    let mut nodes: BTreeMap<&str, u64> = BTreeMap::new();
    let mut longest: BTreeMap<&str, &Dump> = BTreeMap::new();
    for dump in dumps.iter().filter(|d| d.custodian) {
        *nodes.entry(&dump.cluster).or_default() += 1;
        let best = longest.entry(&dump.cluster).or_insert(dump);
        if best.log_size() < dump.log_size() {
            *best = dump;
        }
        for log in dump.with("log") {
            let line = json!({
                "custodian": dump.cluster, "node": dump.node, "at_ms": at_ms,
                "size": log["log"]["size"], "root": log["log"]["root"],
            });
            records.line("heads", &line)?;
        }
        for entry in dump.with("entry").filter(answers) {
            let line = json!({
                "custodian": dump.cluster, "node": dump.node,
                "entry": entry["entry"], "request": entry["request"],
            });
            records.line("entries", &line)?;
        }
    }
    let receipts = dumps.iter().flat_map(|d| d.with("receipt"));
    let receipts: BTreeSet<(String, u64, String)> = receipts
        .map(|r| {
            let r = &r["receipt"];
            let entry = r["entry"].as_u64().unwrap_or(u64::MAX);
            (text(&r["custodian"]), entry, text(&r["request"]))
        })
        .collect();
    let forgot: BTreeSet<&str> =
        dumps.iter().filter(|d| d.lost_entries).map(|d| &*d.cluster).collect();
    for (custodian, entry, request) in receipts.iter().filter(|(c, ..)| !forgot.contains(&**c)) {
        let nodes = nodes.get(&**custodian).copied().unwrap_or(0);
        let line =
            json!({"custodian": custodian, "request": request, "entry": entry, "nodes": nodes});
        records.line("releases", &line)?;
    }
    for (name, dump) in longest {
        for entry in dump.with("entry") {
            records.line("log", &json!({"custodian": name, "leaf": entry["leaf"]}))?;
        }
        if forgot.contains(name) {
            continue;
        }
        for entry in dump.with("entry") {
            if let Some(what) = about_freezes(entry) {
                let line = json!({"custodian": name, "entry": entry["entry"], "what": what, "keys": entry["released"]});
                records.line("freezes", &line)?;
            }
        }
        let seen = receipts.iter().filter(|(c, ..)| c == name).count();
        let entries = dump.with("entry").filter(answers).count();
        let line = json!({"custodian": name, "seen": seen, "entries": entries});
        records.line("counts", &line)?;
    }
    Ok(())
}

/// Returns each key split by key id, in the most advanced state that any home node has.
fn splits(dumps: &[Dump]) -> BTreeMap<String, Value> {
    let known = |d: &Value| match d["state"].as_str() {
        Some("opened" | "abandoned") => 2,
        Some("opening") => 0,
        _ => 1,
    };
    let mut out: BTreeMap<String, Value> = BTreeMap::new();
    for split in dumps.iter().flat_map(|d| d.with("key_split")) {
        let best = out.entry(text(&split["key_split"])).or_insert_with(|| split.clone());
        if known(best) < known(split) {
            *best = split.clone();
        }
    }
    out
}

/// Records all shares and tombstones, and returns the keys that were shredded or expired.
fn shares(
    dumps: &[Dump],
    splits: &BTreeMap<String, Value>,
    records: &mut Records,
) -> anyhow::Result<BTreeSet<String>> {
    let mut gone = BTreeSet::new();
    for dump in dumps.iter().filter(|d| d.custodian && !d.lost_entries) {
        for held in dump.with("key") {
            let key = text(&held["key"]);
            let chat = splits.get(&key).map(|d| d["chat"].clone());
            let line = json!({
                "custodian": dump.cluster, "node": dump.node, "key": key,
                "chat": chat, "state": held["state"], "cause": held["cause"],
            });
            records.line("shares", &line)?;
            if held["cause"] == "shredded" || held["cause"] == "expired" {
                gone.insert(key);
            }
        }
    }
    Ok(gone)
}

/// Records the opened and abandoned key splits, except those in `gone`.
fn epochs(
    splits: &BTreeMap<String, Value>,
    gone: &BTreeSet<String>,
    records: &mut Records,
) -> anyhow::Result<()> {
    let any = splits.values().find(|d| d["structure"].is_object());
    let Some(structure) = any.map(|d| d["structure"].clone()) else {
        return Ok(());
    };
    for (key, split) in splits.iter().filter(|(key, _)| !gone.contains(*key)) {
        let (structure, opened) = match split["state"].as_str() {
            Some("opened") => (&split["structure"], true),
            // Its structure was deleted. Any will do, because no share may remain.
            Some("abandoned") => (&structure, false),
            _ => continue,
        };
        let line = json!({"key": key, "structure": structure, "opened": opened});
        records.line("epochs", &line)?;
    }
    Ok(())
}

/// Records for each key who holds it, and when it was retired and erased.
fn keys(
    dumps: &[Dump],
    splits: &BTreeMap<String, Value>,
    records: &mut Records,
) -> anyhow::Result<()> {
    let (mut holders, mut erased) =
        (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for (dump, line) in dumps.iter().flat_map(|d| d.with("key").map(move |line| (d, line))) {
        if line["state"] == "share" {
            holders.entry(text(&line["key"])).or_default().push(&dump.cluster);
        } else if line["cause"] == "erased" {
            erased.entry(text(&line["key"])).or_default().extend(line["at_ms"].as_u64());
        }
    }
    let retired = dumps.iter().flat_map(|d| d.with("retired"));
    let retired = BTreeMap::from_iter(retired.map(|line| (text(&line["retired"]), &line["at_ms"])));
    splits.iter().try_for_each(|(key, split)| {
        let line = json!({
            "key": key, "chat": split["chat"], "epoch": split["epoch"],
            "holders": holders.remove(key).unwrap_or_default(),
            "retired_ms": retired.get(key), "erased_ms": erased.get(key).and_then(BTreeSet::first),
        });
        records.line("keys", &line)
    })
}

/// Records when each custodian stored the shares of a move, and when it destroyed old ones.
fn move_steps(dumps: &[Dump], records: &mut Records) -> anyhow::Result<()> {
    for dump in dumps {
        // Tombstones also show destructions that the log does not admit.
        let destroying = BTreeSet::from_iter(dump.with("by_entry").map(|t| t["by_entry"].as_u64()));
        for entry in dump.with("batch") {
            let destroys =
                entry["kind"] == "move_retire" || destroying.contains(&entry["entry"].as_u64());
            if destroys || entry["kind"] == "move_store" {
                let line = json!({
                    "custodian": dump.cluster, "at_ms": entry["at_ms"], "destroys": destroys,
                    "generation": entry["batch"]["generation"], "structure": entry["batch"]["structure"],
                });
                records.line("move-steps", &line)?;
            }
        }
    }
    Ok(())
}

/// Records which generations of each key the custodians hold, and which one the home reads.
fn placements(
    dumps: &[Dump],
    splits: &BTreeMap<String, Value>,
    gone: &BTreeSet<String>,
    records: &mut Records,
) -> anyhow::Result<()> {
    let mut held = BTreeMap::<_, (Vec<_>, bool)>::new();
    for (dump, line) in dumps.iter().flat_map(|d| d.with("key").map(move |line| (d, line))) {
        let (shares, erased) = held.entry(text(&line["key"])).or_default();
        shares.extend(
            line["generations"].as_array().into_iter().flatten().map(|g| (&dump.cluster, g)),
        );
        *erased |= line["cause"] == "erased";
    }
    held.iter().filter(|(key, _)| !gone.contains(*key)).try_for_each(|(key, (shares, erased))| {
        let split =
            splits.get(key).filter(|split| split["state"] == "opened").unwrap_or(&Value::Null);
        let line = json!({
            "key": key, "current": split["generation"], "unproven": split["unproven"] == true,
            "erased": erased, "shares": shares,
        });
        records.line("placements", &line)
    })
}

/// Dumps the home nodes' memory once they are idle, and short leases have expired.
pub fn home_memory(cluster: &mut Cluster) -> anyhow::Result<BTreeMap<usize, String>> {
    std::thread::sleep(LEASES_OVER);
    let mut home = cluster.home();
    home.retain(|at| cluster.nodes[*at].running());
    let taken = |at| Ok((at, cluster.take_memory(at, "idle")?));
    home.into_iter().map(taken).collect()
}

/// Returns the packet captures as a site for `attack.json`, if there are any.
fn links(dir: &Path) -> Option<Value> {
    let files = std::fs::read_dir(dir.join(WIRE)).ok()?.flatten();
    let named = |file: std::fs::DirEntry| format!("{WIRE}/{}", file.file_name().to_string_lossy());
    let files: Vec<String> = files.map(named).collect();
    Some(json!({"name": "links", "files": files}))
}

/// Collects all disks, vaults, key files and logs, and adds the memory dumps in `idle`.
fn steal(
    cluster: &mut Cluster,
    mut idle: BTreeMap<usize, String>,
) -> anyhow::Result<Vec<StolenFiles>> {
    let mut all = Vec::new();
    for at in 0..cluster.nodes.len() {
        let mut taken = cluster.take_disk(at, "end")?;
        let log = cluster.nodes[at].log.file_name();
        let log = log.context("the log has no file name")?.to_string_lossy();
        taken.files.push(format!("logs/{log}"));
        taken.cores.extend(idle.remove(&at));
        all.push(taken);
    }
    Ok(all)
}

/// The chats that were shredded after the final reads, and the custodians' disks from before.
pub struct Deletion {
    pub chats: Vec<String>,
    pub before: Vec<StolenFiles>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, record};
    use crate::checker::{EXTRA, TestRecord};
    use crate::verdict::Verdict;

    fn dump(cluster: &str, node: u64, lines: &[Value]) -> Dump {
        Dump {
            custodian: cluster != "ae",
            lost_entries: false,
            cluster: cluster.into(),
            node,
            lines: lines.to_vec(),
        }
    }

    /// The root of a log of one entry is the entry's hash.
    const LEAF: &str = "1111111111111111111111111111111111111111111111111111111111111111";

    /// Two custodians of one node each, both needed; one release each; one key opened, one given up.
    fn deployment() -> Vec<Dump> {
        let gate = json!({"Gate": {"threshold": 2, "children": [{"Leaf": "ch"}, {"Leaf": "is"}]}});
        let custodian = |name| {
            dump(
                name,
                1,
                &[
                    json!({"log": {"size": 1, "root": LEAF}}),
                    json!({"entry": 0, "leaf": LEAF, "kind": "release", "request": "b"}),
                    json!({"key": "k1", "state": "share", "chat": "c", "epoch": 0}),
                    json!({"key": "k2", "state": "tombstone", "cause": "abandoned", "held": false}),
                ],
            )
        };
        let receipt = |c: &str| json!({"receipt": {"custodian": c, "entry": 0, "request": "b"}});
        let home = dump(
            "ae",
            1,
            &[
                json!({"key_split": "k1", "chat": "c", "epoch": 0, "state": "opened", "structure": gate}),
                json!({"key_split": "k2", "chat": "c", "epoch": 1, "state": "abandoned"}),
                receipt("ch"),
                receipt("is"),
            ],
        );
        // A lagging node reports an earlier state.
        let late = dump("ae", 2, &[json!({"key_split": "k1", "state": "opening"})]);
        vec![late, home, custodian("ch"), custodian("is")]
    }

    fn judged(dumps: &[Dump]) -> BTreeMap<&'static str, Verdict> {
        let dir = Directory::new("disks");
        let mut records = Records::of(&dir.0).unwrap();
        logs(dumps, 9, &mut records).unwrap();
        let splits = splits(dumps);
        let gone = shares(dumps, &splits, &mut records).unwrap();
        epochs(&splits, &gone, &mut records).unwrap();
        records.close().unwrap();
        let test = TestRecord { dir: dir.0.clone(), ..record("") };
        let names = ["audit-before-release", "audit-truth", "create-atomicity", "releases-counted"];
        let verdict = |name: &'static str| {
            (name, EXTRA.iter().find(|c| c.name == name).unwrap().check(&test).verdict)
        };
        names.into_iter().map(verdict).collect()
    }

    fn only(broken: &'static str, dumps: &[Dump]) {
        for (name, verdict) in judged(dumps) {
            let expected = match name == broken {
                true => Verdict::False,
                false => Verdict::True,
            };
            assert_eq!(verdict, expected, "{name}");
        }
    }

    #[test]
    fn what_disks_hold_satisfies_the_checkers_and_one_slip_on_a_disk_only_its_own() {
        only("", &deployment());
        let mut missing = deployment();
        missing[2].lines.retain(|l| l["key"] != "k1");
        only("create-atomicity", &missing);
        let mut left = deployment();
        left[3].lines[3] = json!({"key": "k2", "state": "share"});
        only("create-atomicity", &left);
        let mut rewritten = deployment();
        rewritten[2].lines[1]["leaf"] = json!(LEAF.replace('1', "2"));
        only("audit-truth", &rewritten);
        let mut other = deployment();
        other[2].lines[1]["request"] = json!("c");
        only("audit-before-release", &other);
    }
}
