//! Network faults. Partitions spare the clients' links, so an isolated node still gets requests.

use super::{
    Expect, Injection, Nemesis, Random, expectation, home_node, one_cluster, one_custodian,
};
use crate::cluster::attach::host::HostFault;
use crate::cluster::{CLIENTS_PORT, Cluster};
use crate::machine::inside::command_in;
use crate::machine::net::{Rule, Traffic};
use crate::machine::poll;
use rand::RngExt;
use rand::seq::SliceRandom;
use std::time::Duration;

/// The kind of a partition. [`NEMESES`](super::NEMESES) describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    One,
    Half,
    OneWay,
    Ring,
    Bridge,
    Jurisdiction,
    Custodians,
    Leader,
    Authorities,
}

/// The plain `partition` fault picks one of these at random.
const SHAPES: [Shape; 7] = [
    Shape::One,
    Shape::Half,
    Shape::OneWay,
    Shape::Ring,
    Shape::Bridge,
    Shape::Jurisdiction,
    Shape::Custodians,
];

#[derive(Default)]
pub struct Partition {
    /// `None` for a random one.
    shape: Option<Shape>,
    /// Whether the targets reach no other node.
    isolates: bool,
    what: &'static str,
    /// Directed links, by ports.
    cuts: Vec<(Vec<usize>, Vec<usize>)>,
    dropped_before: u64,
}

impl Partition {
    pub fn new(shape: Shape) -> Self {
        Self { shape: Some(shape), ..Self::default() }
    }

    fn dropped(&self, cluster: &Cluster) -> u64 {
        if cluster.is_attached() {
            return cluster.nodes.iter().filter_map(|n| n.host.as_ref()).map(|h| h.dropped()).sum();
        }
        self.cuts.iter().map(|(from, to)| cluster.switch.traffic(from, to).dropped).sum()
    }
}

impl Nemesis for Partition {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        let shape = self.shape.unwrap_or(SHAPES[rng.random_range(0..SHAPES.len())]);
        self.isolates = matches!(shape, Shape::One | Shape::Jurisdiction);
        let mut home = cluster.home();
        if home.len() < 3 && matches!(shape, Shape::Ring | Shape::Bridge) {
            return Err("the home has fewer than three nodes".into());
        }
        let needs_custodian =
            matches!(shape, Shape::Jurisdiction | Shape::Custodians | Shape::Authorities);
        if needs_custodian && cluster.custodian_nodes().is_empty() {
            return Err("the inventory has no custodian".into());
        }
        let others = |of: &[usize]| (0..cluster.nodes.len()).filter(|i| !of.contains(i)).collect();
        let (what, nodes, peers): (_, Vec<usize>, Vec<usize>) = match shape {
            Shape::One | Shape::OneWay => {
                let node = home_node(cluster, rng)?;
                let others = others(&node);
                ("cut from all nodes", node, others)
            }
            Shape::Half => {
                let mut half: Vec<usize> = (0..cluster.nodes.len()).collect();
                half.shuffle(rng);
                half.truncate(half.len() / 2);
                let others = others(&half);
                ("cut from the other half", half, others)
            }
            Shape::Ring => {
                home.shuffle(rng);
                ("receive from one other node each", home, Vec::new())
            }
            Shape::Bridge => {
                home.shuffle(rng);
                ("cut from each other", vec![home[0]], vec![home[1]])
            }
            Shape::Jurisdiction => {
                let nodes = one_cluster(cluster, rng, |c| c.role != "home").unwrap_or_default();
                let others = others(&nodes);
                ("cut off with their jurisdiction", nodes, others)
            }
            Shape::Leader => {
                let node = leader(cluster, rng)?;
                home.retain(|at| !node.contains(at));
                ("cut from the other home nodes only", node, home)
            }
            Shape::Custodians | Shape::Authorities => {
                let mut clusters: Vec<_> = cluster.layout.clusters[1..].iter().collect();
                clusters.shuffle(rng);
                let count = rng.random_range(1..=clusters.len());
                let nodes = clusters[..count].iter().flat_map(|c| cluster.members(&c.name));
                match shape {
                    Shape::Custodians => ("cut from the home", nodes.collect(), home),
                    _ => ("cut from identity authorities and auditors", nodes.collect(), vec![]),
                }
            }
        };
        let (a, mut b) = (cluster.ports(&nodes), cluster.ports(&peers));
        if shape == Shape::Authorities {
            // Authorities and auditors run in the clients' namespace.
            b = vec![cluster.switch.port(CLIENTS_PORT).map_err(|e| e.to_string())?];
        }
        self.what = what;
        self.cuts = vec![(a.clone(), b.clone()), (b, a.clone())];
        if shape == Shape::OneWay {
            let heard = rng.random_bool(0.5);
            self.what = if heard { "cannot receive" } else { "cannot send" };
            self.cuts.remove(usize::from(!heard));
        }
        if shape == Shape::Ring {
            // Only i → i+1 is left.
            let next = |i: usize| a[(i + 1) % a.len()];
            let cut = |(i, from): (usize, &usize)| {
                let deaf = a.iter().copied().filter(|to| to != from && *to != next(i));
                (vec![*from], deaf.collect())
            };
            self.cuts = a.iter().enumerate().map(cut).collect();
        }
        Ok(if shape == Shape::Bridge { [nodes, peers].concat() } else { nodes })
    }

    fn aim(&mut self, cluster: &Cluster, nodes: &[usize]) {
        let others = Vec::from_iter((0..cluster.nodes.len()).filter(|at| !nodes.contains(at)));
        let (a, b) = (cluster.ports(nodes), cluster.ports(&others));
        self.cuts = vec![(a.clone(), b.clone()), (b, a)];
    }

    fn inject(&mut self, cluster: &mut Cluster, _: &[usize], _: &mut Random) -> Injection {
        self.dropped_before = self.dropped(cluster);
        for (from, to) in &self.cuts {
            if !cluster.is_attached() {
                cluster.switch.change(from, to, |rule| rule.cut = true);
                continue;
            }
            let from = Vec::from_iter(from.iter().map(|at| cluster.nodes[*at].place.peer));
            for at in to {
                let node = &mut cluster.nodes[*at];
                node.host.as_mut().map_or(Ok(()), |host| host.cut(node.place.peer, &from))?;
            }
        }
        Ok(self.what.into())
    }

    /// Clients still reach an isolated node, which must not answer them as a leader.
    fn expectation(&self, cluster: &Cluster, nodes: &[usize]) -> Option<Expect> {
        // A majority of the home that is cut off together still has its quorum.
        expectation(nodes, cluster).filter(|e| self.isolates && *e == Expect::Progress)
    }

    fn observe(&mut self, cluster: &mut Cluster, _: &[usize]) -> Result<String, String> {
        match self.dropped(cluster).saturating_sub(self.dropped_before) {
            0 => Err("no packet was dropped".into()),
            n => Ok(format!("{n} packets were dropped")),
        }
    }

    fn recover(&mut self, cluster: &mut Cluster, _: &[usize]) -> anyhow::Result<()> {
        cluster.reset_links();
        cluster.undo_on_hosts(HostFault::Partition)
    }
}

/// Returns the home node that leads the most groups, or a random one if none leads.
fn leader(cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
    let any = home_node(cluster, rng)?;
    let led = cluster.home().into_iter().map(|at| (cluster.leads(at).len(), at)).max();
    Ok(led.filter(|(groups, _)| *groups > 0).map_or(any, |(_, at)| vec![at]))
}

/// Drops the replies to a leader, then isolates it until another node is elected.
#[derive(Default)]
pub struct Depose {
    another_led: bool,
}

/// How long the leader can still send.
const DEAF: Duration = Duration::from_millis(700);
const DEPOSED_MAX: Duration = Duration::from_secs(10);

impl Nemesis for Depose {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        leader(cluster, rng)
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let mut peers = cluster.home();
        peers.retain(|at| !nodes.contains(at));
        let led = cluster.leads(nodes[0]).len();
        let (from, to) = (cluster.ports(nodes), cluster.ports(&peers));
        cluster.switch.change(&to, &from, |rule| rule.cut = true);
        std::thread::sleep(DEAF);
        cluster.switch.change(&from, &to, |rule| rule.cut = true);
        self.another_led = poll(DEPOSED_MAX, 50, || {
            peers.iter().map(|i| cluster.leads(*i).len()).sum::<usize>() >= led.max(1)
        });
        cluster.reset_links();
        Ok("received no replies, then was cut off until another node led".into())
    }

    fn observe(&mut self, _: &mut Cluster, _: &[usize]) -> Result<String, String> {
        match self.another_led {
            true => Ok("another node was elected".into()),
            false => Err("no other node was elected in time".into()),
        }
    }
}

/// Drops the replies to a leader, so that it gives up writes that its followers have stored.
pub struct Deaf;

impl Nemesis for Deaf {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        leader(cluster, rng)
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let mut peers = cluster.home();
        peers.retain(|at| !nodes.contains(at));
        let (from, to) = (cluster.ports(&peers), cluster.ports(nodes));
        cluster.switch.change(&from, &to, |rule| rule.cut = true);
        Ok("receives nothing from other home nodes".into())
    }
}

/// Repeatedly resets all TCP connections of a node.
#[derive(Default)]
pub struct Reset {
    closed: usize,
}

/// The number of resets and their interval.
const RESETS: (u32, Duration) = (6, Duration::from_millis(400));

impl Nemesis for Reset {
    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        for _ in 0..RESETS.0 {
            let mut command = command_in(&cluster.nodes[nodes[0]].netns, "ss".as_ref());
            let out = command.args(["-K", "-H", "-t", "state", "established"]).output()?;
            // `ss` prints one line per closed connection.
            self.closed += out.stdout.iter().filter(|b| **b == b'\n').count();
            std::thread::sleep(RESETS.1);
        }
        Ok("connections are reset".into())
    }

    fn observe(&mut self, _: &mut Cluster, _: &[usize]) -> Result<String, String> {
        match self.closed {
            0 => Err("no connection was open".into()),
            n => Ok(format!("{n} connections were reset")),
        }
    }
}

/// Links that are slow or lose packets.
pub struct Links {
    lossy: bool,
    before: Traffic,
}

impl Links {
    pub fn new(lossy: bool) -> Self {
        Self { lossy, before: Traffic::default() }
    }
}

/// Returns the traffic from and to `nodes`, and the list of all ports.
fn traffic(cluster: &Cluster, nodes: &[usize]) -> (Traffic, Vec<usize>) {
    let (of, all) = (cluster.ports(nodes), (0..cluster.switch.ports().len()).collect::<Vec<_>>());
    let (a, b) = (cluster.switch.traffic(&of, &all), cluster.switch.traffic(&all, &of));
    (Traffic { passed: a.passed + b.passed, dropped: a.dropped + b.dropped }, all)
}

impl Nemesis for Links {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        match rng.random_range(0..4) {
            0 => home_node(cluster, rng),
            1 => Ok(cluster.home()),
            2 => one_custodian(cluster, rng),
            _ => Ok((0..cluster.nodes.len()).collect()),
        }
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], rng: &mut Random) -> Injection {
        let (before, mut outside) = traffic(cluster, nodes);
        self.before = before;
        let rule = match self.lossy {
            true => Rule {
                loss_ppm: rng.random_range(20_000..150_000),
                dup_ppm: rng.random_range(0..50_000),
                reorder_ppm: rng.random_range(0..200_000),
                ..Rule::default()
            },
            false if rng.random_bool(0.25) => {
                Rule { rate_bps: rng.random_range(100_000..1_000_000), ..Rule::default() }
            }
            false => Rule {
                delay_us: rng.random_range(20_000..300_000),
                jitter_us: rng.random_range(0..100_000),
                ..Rule::default()
            },
        };
        let change =
            |old: &mut Rule| *old = Rule { delay_us: old.delay_us + rule.delay_us, ..rule };
        let ports = cluster.ports(nodes);
        cluster.switch.change(&ports, &outside, change);
        // The reverse direction. Links within the set were already changed.
        outside.retain(|port| !ports.contains(port));
        cluster.switch.change(&outside, &ports, change);
        Ok(rule.to_string().into())
    }

    fn observe(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> Result<String, String> {
        let (now, _) = traffic(cluster, nodes);
        let (passed, dropped) =
            (now.passed - self.before.passed, now.dropped - self.before.dropped);
        match self.lossy {
            true if dropped == 0 => Err("no packet was lost".into()),
            false if passed == 0 => Err("the links carried no packets".into()),
            _ => Ok(format!("{passed} packets passed, {dropped} were dropped")),
        }
    }
}
