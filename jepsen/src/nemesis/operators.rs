//! Administrative actions under load: restarts, upgrades, policy changes, rotation, replacement, freezes.

use super::{Expect, Injection, Nemesis, Random, one_cluster, one_custodian};
use crate::cluster::charter::Companies;
use crate::cluster::quorate::retry;
use crate::cluster::{Cluster, health, moves};
use anyhow::{Context, ensure};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use std::path::Path;
use std::time::{Duration, Instant};

/// Time limit for a graceful stop, and again for becoming ready.
const TURN_MAX: Duration = Duration::from_secs(40);

/// Custodians freeze everything; their officers thaw it.
#[derive(Default)]
pub struct Freeze {
    /// Freezes every custodian, which makes all keys unavailable.
    pub all: bool,
    frozen: Vec<String>,
}

impl Freeze {
    pub fn all() -> Self {
        Self { all: true, ..Self::default() }
    }
}

impl Nemesis for Freeze {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        match self.all {
            true => Ok(cluster.custodian_nodes()),
            false => one_custodian(cluster, rng),
        }
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let mut custodians: Vec<_> = nodes.iter().map(|at| &cluster.nodes[*at].cluster).collect();
        custodians.dedup();
        for name in custodians {
            self.frozen.push(name.clone());
            retry(|| cluster.quorate.run(&["custodian", "freeze", name, "--reason", "chaos"]))?;
        }
        Ok("froze everything".into())
    }

    fn expectation(&self, _: &Cluster, _: &[usize]) -> Option<Expect> {
        self.all.then_some(Expect::Stop)
    }

    fn recover(&mut self, cluster: &mut Cluster, _: &[usize]) -> anyhow::Result<()> {
        let thaw = |name: String| retry(|| cluster.quorate.decide(&name, &["thaw"]));
        self.frozen.drain(..).try_for_each(thaw)
    }
}

/// Rotates a custodian's wrapping key.
#[derive(Default)]
pub struct Rotate {
    said: Option<String>,
}

impl Nemesis for Rotate {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        one_custodian(cluster, rng)
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let name = &cluster.nodes[nodes[0]].cluster;
        let rotate = ["custodian", "keys", "rotate", name, "--reason", "chaos"];
        let said = retry(|| cluster.quorate.run(&rotate))?;
        self.said = Some(said.trim().to_owned());
        Ok("rotates its wrapping key".into())
    }

    fn observe(&mut self, _: &mut Cluster, _: &[usize]) -> Result<String, String> {
        self.said.take().ok_or("no key was rotated".into())
    }
}

/// Restarts a node gracefully, and waits until it is ready.
fn restart(cluster: &mut Cluster, at: usize) -> anyhow::Result<()> {
    cluster.stop_node(at, TURN_MAX)?;
    cluster.start_node(at)?;
    let until = Instant::now() + TURN_MAX;
    while let Err(e) = health::ready(cluster.nodes[at].place.health) {
        ensure!(Instant::now() < until, "{}: {e:#}", cluster.nodes[at].name);
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn table(path: &Path) -> anyhow::Result<toml::Table> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    text.parse().with_context(|| path.display().to_string())
}

/// Sets how often a node takes snapshots, from its next start on.
fn retune(config: &Path, entries: u32) -> anyhow::Result<()> {
    let mut all = table(config)?;
    let raft = all.entry("raft").or_insert_with(|| toml::Table::new().into());
    let raft = raft.as_table_mut().context("[raft] is not a table")?;
    raft.insert("snapshot_entries".into(), i64::from(entries).into());
    std::fs::write(config, toml::to_string(&all)?)?;
    Ok(())
}

/// A rolling restart of one cluster with a changed configuration.
#[derive(Default)]
pub struct Rolling {
    restarted: usize,
}

impl Nemesis for Rolling {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        // Prefer the home, because it has several nodes in every topology.
        let home = rng.random_bool(0.5);
        let members = one_cluster(cluster, rng, |c| !home || c.role == "home");
        members.ok_or("there is no cluster".into())
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], rng: &mut Random) -> Injection {
        let entries = rng.random_range(100..=400);
        for at in nodes {
            retune(&cluster.nodes[*at].place.config, entries)?;
            restart(cluster, *at)?;
            self.restarted += 1;
        }
        Ok(format!("restarted in turn, with a snapshot every {entries} entries").into())
    }

    fn observe(&mut self, _: &mut Cluster, _: &[usize]) -> Result<String, String> {
        match self.restarted {
            0 => Err("no node was restarted".into()),
            n => Ok(format!("{n} nodes were restarted")),
        }
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        cluster.start_ended(nodes)
    }
}

/// Upgrades all nodes in turn. Then it either finalizes, or takes all but one node back.
pub struct Upgrade {
    pub finalize: bool,
}

/// Finalizes every cluster, and returns what `quorate` printed.
fn finalize_all(cluster: &Cluster) -> anyhow::Result<String> {
    let finalize =
        |name: &str| retry(|| cluster.quorate.run(&["cluster", "finalize-upgrade", name]));
    cluster.layout.clusters.iter().map(|c| finalize(&c.name)).collect()
}

/// Returns the rows that a cluster has migrated, or `None` if its upgrade is not finalized.
///
/// Fails while the migration runs.
fn migrated_rows(cluster: &Cluster, name: &str) -> anyhow::Result<Option<u64>> {
    let view = cluster.quorate.json(&["cluster", "show", name])?;
    let groups = view["groups"].as_array().context("the cluster shows no groups")?;
    ensure!(groups.iter().all(|g| g["is_migrating"] != true), "{name} is still migrating");
    let is_finalized = view["members"][0]["feature_level_max"] == view["feature_level"];
    Ok(is_finalized.then(|| groups.iter().filter_map(|g| g["migrated_rows"].as_u64()).sum()))
}

/// Checks that all migrations end, and that the simulated next version has rewritten rows.
fn check_migrations(cluster: &Cluster) -> anyhow::Result<()> {
    let (began, mut rows) = (Instant::now(), Vec::new());
    for name in cluster.layout.clusters.iter().map(|c| &c.name) {
        rows.push(loop {
            match retry(|| migrated_rows(cluster, name)) {
                Err(_) if began.elapsed() < TURN_MAX => {}
                result => break result?,
            }
        });
    }
    // A real next version may change no table.
    let is_simulated = std::env::var_os("QUORATE_NEXT_NODE").is_none();
    let total: Option<u64> = rows.into_iter().sum();
    ensure!(!is_simulated || total != Some(0), "the simulated next version migrated no row");
    Ok(())
}

fn install(cluster: &mut Cluster, nodes: &[usize], upgraded: bool) -> anyhow::Result<()> {
    for at in nodes {
        if std::mem::replace(&mut cluster.nodes[*at].upgraded, upgraded) != upgraded {
            restart(cluster, *at)?;
        }
    }
    Ok(())
}

impl Nemesis for Upgrade {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        if cluster.nodes.iter().all(|node| node.upgraded) {
            return Err("the upgrade is finalized".into());
        }
        let mut nodes = Vec::from_iter(0..cluster.nodes.len());
        nodes.shuffle(rng);
        Ok(nodes)
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        install(cluster, nodes, true)?;
        Ok("upgraded in turn".into())
    }

    fn observe(&mut self, cluster: &mut Cluster, _: &[usize]) -> Result<String, String> {
        match self.finalize {
            true => finalize_all(cluster)
                .map(|text| text.replace('\n', " "))
                .map_err(|e| format!("{e:#}")),
            false => Ok("all nodes ran the next version".into()),
        }
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        // Fails the run if the next version has ended on any node.
        cluster.wait_ready(TURN_MAX)?;
        if self.finalize && cluster.nodes.iter().all(|node| node.upgraded) {
            check_migrations(cluster)?;
        }
        // The first node stays upgraded, so that later faults meet both versions.
        install(cluster, &nodes[1..], self.finalize)
    }
}

/// Changes the threshold with a revision, and restarts the home while the keys move.
#[derive(Default)]
pub struct Policy {
    before: String,
}

/// Raises the threshold by one, or lowers it if that would leave no fault tolerance.
fn next_threshold(threshold: i64, members: i64) -> i64 {
    match threshold + 1 < members {
        true => threshold + 1,
        false => threshold - 1,
    }
}

/// The id of the policy in force.
fn in_force(cluster: &Cluster) -> String {
    let status = cluster.quorate.json(&["status"]).unwrap_or_default();
    status["policy"]["id"].as_str().unwrap_or_default().into()
}

impl Nemesis for Policy {
    fn choose(&mut self, cluster: &Cluster, _: &mut Random) -> Result<Vec<usize>, String> {
        if cluster.layout.clusters.len() < 5 {
            return Err("another fault-tolerant policy needs at least four custodians".into());
        }
        Ok(cluster.home())
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let companies = Companies::of(cluster);
        let mut all: toml::Table = companies.policy_text()?.parse()?;
        let policy = all.get_mut("policy").and_then(|p| p.get_mut("default"));
        let policy = policy.and_then(toml::Value::as_table_mut);
        let policy = policy.context("the home has no [policy.default]")?;
        let members = policy.get("members").and_then(toml::Value::as_array);
        let members = members.map_or(0, Vec::len) as i64;
        let threshold = policy.get("threshold").and_then(toml::Value::as_integer);
        let threshold = threshold.context("the policy has no threshold")?;
        let next = next_threshold(threshold, members);
        policy.insert("threshold".into(), next.into());
        let text = toml::to_string(&all)?;
        self.before = in_force(cluster);
        let lower = "--lower-fault-tolerance";
        let mut revision = companies.revise(&text, &[lower])?;
        retry(|| companies.accept(&mut revision))?;
        retry(|| cluster.quorate.run(&["move", "start", "--yes", "--no-wait", lower]))?;
        for at in nodes {
            restart(cluster, *at)?;
        }
        Ok(format!("{next} of {members} custodians open a key, not {threshold}").into())
    }

    fn observe(&mut self, cluster: &mut Cluster, _: &[usize]) -> Result<String, String> {
        match in_force(cluster) {
            now if now.is_empty() || now == self.before => Err("the policy is unchanged".into()),
            now => Ok(format!("policy {now} is in force")),
        }
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        cluster.start_ended(nodes)?;
        moves::wait_idle(&cluster.quorate)
    }
}

/// A home node is lost with its disk, removed, and another joins under a new id at its address.
pub struct Replace;

impl Nemesis for Replace {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        let home = cluster.home();
        if home.len() < 3 || home.iter().any(|at| cluster.nodes[*at].damaged) {
            return Err("the home needs three undamaged nodes".into());
        }
        Ok(home.choose(rng).copied().into_iter().collect())
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let old = cluster.nodes[nodes[0]].name.clone();
        cluster.replace(nodes[0])?;
        Ok(format!("has joined in place of {old}, which is lost").into())
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        cluster.start_ended(nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_changes_back_and_forth_and_can_always_lose_one_custodian() {
        for (members, first) in [(4, 2), (5, 3), (7, 4)] {
            let mut threshold = first;
            for _ in 0..5 {
                let next = next_threshold(threshold, members);
                assert!(next != threshold && next > 1 && next < members);
                threshold = next;
            }
        }
    }
}
