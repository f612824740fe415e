//! Custodian faults: an isolated minority, altered shares, and a permanent loss.

use super::{
    Expect, FaultEffect, Injection, Nemesis, Random, expectation, one_cluster, one_custodian,
};
use crate::cluster::{Cluster, health};
use crate::machine::Ticker;
use anyhow::Context;
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::json;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const SAMPLE_EVERY: Duration = Duration::from_millis(400);
/// Time for releases that were committed before the partition to complete.
const IN_FLIGHT: Duration = Duration::from_secs(2);

/// A sample of a node's counters of release requests and released shares.
struct CounterSample {
    at: Instant,
    asked: f64,
    released: f64,
}

fn count(node: SocketAddr) -> Option<CounterSample> {
    let requests = "quorate_custodian_requests_total";
    let asked = health::metric_with(node, requests, "kind=\"release\"").ok()?;
    let released = health::metric(node, RELEASES).ok()?;
    Some(CounterSample { at: Instant::now(), asked, released })
}

/// Isolates one custodian node from its peers, and lets the home reach only that node.
///
/// Half the time a second custodian is cut off too, so that the home depends on the isolated node.
#[derive(Default)]
pub struct Minority {
    /// The nodes that cannot serve the home.
    gone: Vec<usize>,
    watch: Option<Ticker<Vec<CounterSample>>>,
}

impl Nemesis for Minority {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        let members = one_cluster(cluster, rng, |c| c.role != "home" && c.nodes.len() > 2);
        let members = members.ok_or("no custodian has three nodes")?;
        // Prefer the leader, because only it could release shares.
        let leads = members.iter().find(|at| !cluster.leads(**at).is_empty());
        Ok(leads.or(members.choose(rng)).copied().into_iter().collect())
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], rng: &mut Random) -> Injection {
        let name = cluster.nodes[nodes[0]].cluster.clone();
        let members = cluster.members(&name);
        let rest: Vec<usize> = members.iter().copied().filter(|at| !nodes.contains(at)).collect();
        let other = match rng.random_bool(0.5) {
            true => one_cluster(cluster, rng, |c| c.role != "home" && c.name != name),
            false => None,
        };
        let other = other.unwrap_or_default();
        let home = cluster.home();
        cluster.cut(nodes, &rest);
        cluster.cut(&home, &rest);
        cluster.cut(&home, &other);
        self.gone = [members, other.clone()].concat();
        let (plane, cut_at) = (cluster.nodes[nodes[0]].place.health, Instant::now());
        self.watch = Some(Ticker::start(SAMPLE_EVERY, move |samples: &mut Vec<CounterSample>| {
            if cut_at.elapsed() >= IN_FLIGHT {
                samples.extend(count(plane));
            }
        }));
        let what = "the home reaches only the first of these nodes, and no other of its custodian";
        Ok(FaultEffect { nodes: other, ..what.into() })
    }

    fn expectation(&self, cluster: &Cluster, _: &[usize]) -> Option<Expect> {
        expectation(&self.gone, cluster)
    }

    fn observe(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> Result<String, String> {
        let seen = self.watch.take().map(Ticker::stop).unwrap_or_default();
        let (Some(first), Some(last)) = (seen.first(), seen.last()) else {
            return Err("the node's metrics could not be read".into());
        };
        let now_ms = cluster.notes.now_ms();
        let ms = |at: Instant| now_ms.saturating_sub(at.elapsed().as_millis() as u64);
        let node = &cluster.nodes[nodes[0]];
        let (custodian, node) = (node.cluster.clone(), node.place.id);
        let line = json!({"custodian": custodian, "node": node, "from_ms": ms(first.at), "to_ms": ms(last.at)});
        cluster.notes.add("minorities", line);
        for pair in seen.windows(2).filter(|p| p[1].asked > p[0].asked) {
            let line = json!({
                "custodian": custodian, "node": node, "begun_ms": ms(pair[0].at), "ended_ms": ms(pair[1].at),
                "released": pair[1].released > pair[0].released,
            });
            cluster.notes.add("answers", line);
        }
        match last.asked - first.asked {
            0.0 => Err("it received no release request".into()),
            n => Ok(format!("the custodian received {n} requests")),
        }
    }
}

const RELEASES: &str = "quorate_custodian_releases_total";
const FALSE_SHARES: &str = "quorate_home_false_shares_total";

/// A custodian that alters every share. Debug builds only.
#[derive(Default)]
pub struct Liar {
    caught_before: f64,
}

/// A metric, summed over those of `nodes` that answer.
fn total(cluster: &Cluster, nodes: &[usize], metric: &str) -> f64 {
    let of = |at: &usize| health::metric(cluster.nodes[*at].place.health, metric);
    nodes.iter().filter_map(|at| of(at).ok()).sum()
}

impl Nemesis for Liar {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        one_custodian(cluster, rng)
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        self.caught_before = total(cluster, &cluster.home(), FALSE_SHARES);
        for at in nodes {
            cluster.kill_node(*at);
            cluster.start_node_with(*at, &[("QUORATE_PLANTED", "share-altered")])?;
        }
        Ok("gives altered shares".into())
    }

    fn expectation(&self, cluster: &Cluster, nodes: &[usize]) -> Option<Expect> {
        expectation(nodes, cluster)
    }

    fn observe(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> Result<String, String> {
        // The restart has reset this counter.
        let given = total(cluster, nodes, RELEASES) as u64;
        let caught = total(cluster, &cluster.home(), FALSE_SHARES) - self.caught_before;
        let custodian = &cluster.nodes[nodes[0]].cluster;
        let line = json!({"custodian": custodian, "given": given, "caught": caught as u64});
        cluster.notes.add("liars", line);
        match caught > 0.0 {
            true => Ok(format!("a home reported it {caught} times")),
            false => Err(format!("the home reported none of {given} altered shares")),
        }
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        nodes.iter().for_each(|at| cluster.kill_node(*at));
        cluster.start_ended(nodes)
    }
}

/// A custodian disappears for ever, possibly during a move. Recovery replaces it by the spare.
pub struct Lost;

impl Nemesis for Lost {
    fn choose(&mut self, cluster: &Cluster, _: &mut Random) -> Result<Vec<usize>, String> {
        let name = cluster.mover.as_ref().and_then(|mover| mover.next_to_leave());
        Ok(cluster.members(&name.ok_or("there is no spare custodian")?))
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        // To the others this is abrupt. The clean stop only keeps its log complete for the checkers.
        cluster
            .cut(nodes, &Vec::from_iter((0..cluster.nodes.len()).filter(|at| !nodes.contains(at))));
        nodes.iter().try_for_each(|at| cluster.stop_node(*at, Duration::from_secs(40)))?;
        Ok("lost for ever".into())
    }

    fn expectation(&self, cluster: &Cluster, nodes: &[usize]) -> Option<Expect> {
        expectation(nodes, cluster)
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        let name = cluster.nodes[nodes[0]].cluster.clone();
        cluster.remove_custodian(&name);
        cluster.mover.as_ref().context("nobody moves shares")?.replace_lost(&name)
    }
}
