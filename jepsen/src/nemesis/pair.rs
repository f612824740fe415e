//! Two faults at once, written `kill+partition`.
//!
//! A stopped node notices no other fault. So `kill`, `pause` and `power` spare the other fault's
//! targets, and a majority of the home.

use super::{Expect, FaultEffect, Injection, Nemesis, Random, expectation};
use crate::cluster::Cluster;

const STOPPING: &[&str] = &["kill", "pause", "power"];
/// Prefixes of the faults that can be combined. Two of one group would undo each other.
const GROUPS: [&[&str]; 4] = [&["restore"], STOPPING, &["partition", "slow", "lossy"], &["clock"]];

/// Each fault with its own target nodes, in the order of [`GROUPS`].
pub struct Pair {
    faults: [(Box<dyn Nemesis>, Vec<usize>); 2],
    /// The name of the first fault.
    first: String,
}

impl Pair {
    pub fn new(mut faults: [(&str, Box<dyn Nemesis>); 2]) -> anyhow::Result<Self> {
        let group = |name: &str| GROUPS.iter().position(|g| g.iter().any(|p| name.starts_with(p)));
        faults.sort_by_key(|(name, _)| group(name));
        let (a, b) = (faults[0].0, faults[1].0);
        anyhow::ensure!(
            group(a).zip(group(b)).is_some_and(|(a, b)| a != b) && ![a, b].contains(&"slow-disk"),
            "{a} and {b} cannot be combined: take faults from two of these groups: {}",
            GROUPS.map(|group| group.join(", ")).join("; ")
        );
        anyhow::ensure!(
            !["kill-home", "power-home", "power-all"].contains(&a),
            "{a} stops the whole home, so {b} would have no effect: use kill or power"
        );
        Ok(Self { first: a.into(), faults: faults.map(|(_, fault)| (fault, Vec::new())) })
    }
}

impl Nemesis for Pair {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        let mut all = std::collections::BTreeSet::new();
        for (fault, nodes) in &mut self.faults {
            *nodes = fault.choose(cluster, rng)?;
            all.extend(nodes.iter().copied());
        }
        let [(_, first), (_, second)] = &self.faults;
        let stops_home = expectation(first, cluster) == Some(Expect::Stop);
        if STOPPING.contains(&&*self.first)
            && (stops_home || second.iter().any(|at| first.contains(at)))
        {
            return Err("one fault would stop the nodes that must notice the other".into());
        }
        Ok(all.into_iter().collect())
    }

    fn inject(&mut self, cluster: &mut Cluster, all: &[usize], rng: &mut Random) -> Injection {
        let mut both = FaultEffect::from("");
        let [a, b] = self.faults.each_mut().map(|(fault, nodes)| {
            let FaultEffect { what, led, nodes: more } = fault.inject(cluster, nodes, rng)?;
            nodes.extend(&more);
            both.nodes.extend(more.into_iter().filter(|at| !all.contains(at)));
            both.led.extend(led);
            let names: Vec<&str> = nodes.iter().map(|at| &*cluster.nodes[*at].name).collect();
            anyhow::Ok(format!("{what} ({})", names.join(", ")))
        });
        Ok(FaultEffect { what: format!("{} and {}", a?, b?), ..both })
    }

    fn expectation(&self, cluster: &Cluster, all: &[usize]) -> Option<Expect> {
        match self.faults.each_ref().map(|(fault, nodes)| fault.expectation(cluster, nodes)) {
            // Clients wait, so there are no operations to judge.
            _ if self.first == "restore" => None,
            [Some(Expect::Stop), _] | [_, Some(Expect::Stop)] => Some(Expect::Stop),
            [Some(_), Some(_)] => expectation(all, cluster),
            _ => None,
        }
    }

    fn observe(&mut self, cluster: &mut Cluster, _: &[usize]) -> Result<String, String> {
        let [a, b] = self.faults.each_mut().map(|(fault, nodes)| fault.observe(cluster, nodes));
        Ok(format!("{}; {}", a?, b?))
    }

    fn recover(&mut self, cluster: &mut Cluster, _: &[usize]) -> anyhow::Result<()> {
        // A restore may be unable to complete until the other fault has ended.
        let [(first, first_nodes), (second, second_nodes)] = &mut self.faults;
        second.recover(cluster, second_nodes).and(first.recover(cluster, first_nodes))
    }
}
