//! Faults and their schedule.
//!
//! A fault implements [`Nemesis`] and has a row in [`NEMESES`], or is an external `script:PATH`.
//!
//! The seed determines the schedule and each fault's random numbers. It does not determine which
//! node is the leader at that time, so the history records the affected nodes.

mod catalog;
mod custodians;
mod disk;
mod fork;
mod images;
mod lifecycle;
pub mod limits;
mod links;
mod nodes;
mod operators;
mod pair;
pub mod points;
mod script;
mod sync;
mod trace;

pub use catalog::{NEMESES, find, needs};

use crate::cluster::Cluster;
use crate::machine::poll;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The result of injecting a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Installed {
        what: String,
        nodes: Vec<String>,
        /// Raft groups that those nodes led just before the fault.
        led: Vec<String>,
        expect: Option<Expect>,
    },
    Skipped {
        why: String,
    },
    /// The injection failed, and may have been applied partly.
    Indeterminate {
        why: String,
    },
}

/// The behaviour that the `liveness` checker expects during a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Expect {
    /// Operations succeed: only a minority of the home, or one custodian, is down.
    Progress,
    /// None succeeds: the home has no quorum.
    Stop,
}

impl Expect {
    /// Its keyword in the history.
    pub fn word(self) -> &'static str {
        match self {
            Self::Progress => "progress",
            Self::Stop => "stop",
        }
    }
}

/// The part of a deployment that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// At least one home node.
    Home,
    /// Only custodians, so that a working home has to cope with the fault.
    Custodians,
}

impl Side {
    fn of(nodes: &[usize], cluster: &Cluster) -> Self {
        if nodes.iter().any(|at| cluster.nodes[*at].home) { Self::Home } else { Self::Custodians }
    }
}

pub type Random = ChaCha8Rng;

/// A description of the fault, and the groups whose leadership the nodes gained through it.
pub struct FaultEffect {
    what: String,
    led: Vec<String>,
    /// Affected nodes that were not known before the injection.
    nodes: Vec<usize>,
}

impl<T: Into<String>> From<T> for FaultEffect {
    fn from(what: T) -> Self {
        Self { what: what.into(), led: Vec::new(), nodes: Vec::new() }
    }
}

pub type Injection = anyhow::Result<FaultEffect>;

/// A fault. Nodes are indexes into [`Cluster::nodes`].
pub trait Nemesis: Send {
    /// Chooses the target nodes, or returns why it found none. It can be called repeatedly.
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        home_node(cluster, rng)
    }

    /// Replaces the chosen nodes by those that a schedule names. See [`AIMABLE`].
    fn aim(&mut self, _cluster: &Cluster, _nodes: &[usize]) {}

    /// Injects the fault. [`Nemesis::recover`] is called even if this fails.
    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], rng: &mut Random) -> Injection;

    /// Returns the expected behaviour while the fault is active.
    fn expectation(&self, _cluster: &Cluster, _nodes: &[usize]) -> Option<Expect> {
        None
    }

    /// Checks, just before recovery, that the fault had an effect, and describes the result.
    fn observe(&mut self, _cluster: &mut Cluster, _nodes: &[usize]) -> Result<String, String> {
        Ok("nothing to observe".into())
    }

    /// Removes the fault. An error fails the run.
    fn recover(&mut self, cluster: &mut Cluster, _nodes: &[usize]) -> anyhow::Result<()> {
        cluster.reset_links();
        Ok(())
    }
}

/// Returns the nodes that the step names, or draws targets until they are on its side.
fn targets(
    nemesis: &mut dyn Nemesis,
    cluster: &Cluster,
    step: &Step,
    rng: &mut Random,
) -> Result<Vec<usize>, String> {
    let mut why = "it found no target on its side".to_owned();
    for _ in 0..DRAWS_MAX {
        match nemesis.choose(cluster, rng) {
            Ok(_) if !step.nodes.is_empty() => {
                let named = step.nodes.iter().map(|name| cluster.find(name));
                let named = named.collect::<Result<Vec<_>, _>>()?;
                nemesis.aim(cluster, &named);
                return Ok(named);
            }
            Ok(nodes) if step.side.is_some_and(|side| side != Side::of(&nodes, cluster)) => {}
            Ok(nodes) => return Ok(nodes),
            Err(e) => why = e,
        }
    }
    Err(why)
}

/// Injects a fault, and returns its target nodes and the outcome.
pub fn inject(
    nemesis: &mut dyn Nemesis,
    cluster: &mut Cluster,
    step: &Step,
) -> (Vec<usize>, Outcome) {
    let mut rng = ChaCha8Rng::seed_from_u64(step.seed);
    let mut nodes = match targets(nemesis, cluster, step, &mut rng) {
        Ok(nodes) => nodes,
        Err(why) => return (Vec::new(), Outcome::Skipped { why }),
    };
    if step.first && !nodes.is_empty() {
        // Moving the leader to the target, not the target to the leader, keeps a seed's meaning.
        poll(HAND_OVER_MAX, 300, || {
            let leads = !led(&nodes, cluster).is_empty();
            if !leads {
                cluster.hand_leadership_to(nodes[0]);
            }
            leads
        });
    }
    let mut led = led(&nodes, cluster);
    let outcome = match nemesis.inject(cluster, &nodes, &mut rng) {
        Err(e) => Outcome::Indeterminate { why: format!("{e:#}") },
        Ok(injected) => {
            led.extend(injected.led);
            nodes.extend(injected.nodes);
            Outcome::Installed {
                what: injected.what,
                nodes: nodes.iter().map(|at| cluster.nodes[*at].name.clone()).collect(),
                led,
                expect: nemesis.expectation(cluster, &nodes),
            }
        }
    };
    (nodes, outcome)
}

/// One fault of the schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    /// Relative to the start of the run.
    pub at_ms: u64,
    pub hold_ms: u64,
    pub nemesis: String,
    /// The target. If this is empty, the fault chooses one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// Where the fault must choose its target. It is `None` if `nodes` names the target.
    pub side: Option<Side>,
    /// Whether its target is made a leader. A seed's schedule does that for the first of each kind.
    pub first: bool,
    /// Follows from the run's seed.
    #[serde(skip)]
    pub seed: u64,
}

/// The faults whose target a schedule can name.
pub const AIMABLE: &[&str] = &["kill", "pause", "power", "partition-one"];

/// The faults that a seed's schedule aims at each [`Side`] in turn.
const TWO_SIDED: &[&str] = &["kill", "pause", "power", "partition", "slow", "lossy", "rolling"];
/// Draws of targets before a fault is skipped. Few draws fit both faults of a pair.
const DRAWS_MAX: usize = 500;

/// Time for the target of a fault to become a leader.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);

/// Delay before the first fault.
const QUIET_MS: u64 = 3_000;
const HOLD_MS: std::ops::Range<u64> = 3_000..12_000;
/// Minimum duration of the first injection of each [`WITH_EXPECTATION`] fault, for `liveness`.
const HOLD_JUDGED_MS: u64 = 10_000;
/// Faults that usually have an [`Expect`].
const WITH_EXPECTATION: &[&str] = &[
    "kill",
    "kill-home",
    "pause",
    "partition",
    "partition-one",
    "partition-jurisdiction",
    "power",
    "power-home",
    "power-all",
    "minority",
    "custodian-lost",
    "freeze-all",
];
pub const GAP_MS: std::ops::Range<u64> = 2_000..6_000;

/// Alternates the side among the steps of one fault, and among the first steps of all faults.
fn next_side(name: &str, earlier: &[Step]) -> Option<Side> {
    let same = earlier.iter().rfind(|step| step.nemesis == name);
    let last = same.or(earlier.iter().rfind(|step| step.side.is_some())).and_then(|step| step.side);
    let side = if last == Some(Side::Home) { Side::Custodians } else { Side::Home };
    let mut parts = name.trim_start_matches("restore+").split('+');
    parts.all(|part| TWO_SIDED.contains(&part)).then_some(side)
}

pub fn schedule(seed: u64, names: &[String], time: Duration) -> Vec<Step> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut steps = Vec::new();
    let end_ms = time.as_millis() as u64;
    let mut at_ms = QUIET_MS.min(end_ms / 4);
    let mut round: Vec<&String> = Vec::new();
    while !names.is_empty() {
        // Use every fault once before repeating any.
        if round.is_empty() {
            round = names.iter().collect();
            round.shuffle(&mut rng);
        }
        let mut hold_ms = rng.random_range(HOLD_MS);
        let (gap_ms, seed) = (rng.random_range(GAP_MS), rng.next_u64());
        let Some(name) = round.pop() else { break };
        let first = steps.iter().all(|s: &Step| s.nemesis != *name);
        if first && name.split('+').any(|part| WITH_EXPECTATION.contains(&part)) {
            hold_ms = hold_ms.max(HOLD_JUDGED_MS);
        }
        if at_ms + hold_ms > end_ms && !steps.is_empty() {
            break;
        }
        let (nemesis, side) = (name.clone(), next_side(name, &steps));
        steps.push(Step { at_ms, hold_ms, nemesis, nodes: Vec::new(), side, first, seed });
        at_ms += hold_ms + gap_ms;
    }
    steps
}

/// How long a run must be for each of `names` to be injected once and recovered from.
pub fn time_for_each(seed: u64, names: &[String]) -> Duration {
    const LONG: Duration = Duration::from_secs(24 * 60 * 60);
    let steps = schedule(seed, names, LONG);
    let last = names.len().checked_sub(1).and_then(|n| steps.get(n));
    Duration::from_millis(last.map_or(0, |s| s.at_ms + s.hold_ms))
}

/// Returns the expectation while `gone` are down. There is none if several custodians are,
/// or one that the policy needs.
fn expectation(gone: &[usize], cluster: &Cluster) -> Option<Expect> {
    let lost = |members: &[usize]| {
        let n = members.iter().filter(|i| gone.contains(i)).count();
        n * 2 >= members.len().max(1)
    };
    if lost(&cluster.home()) {
        return Some(Expect::Stop);
    }
    let custodians = cluster.layout.clusters[1..].iter();
    let lost = custodians.filter(|c| lost(&cluster.members(&c.name)));
    let lost = BTreeSet::from_iter(lost.map(|c| c.name.as_str()));
    (lost.len() <= 1 && !cluster.quorum.blocked(&lost)).then_some(Expect::Progress)
}

/// Groups that these nodes lead, as `node: labels`.
fn led(nodes: &[usize], cluster: &Cluster) -> Vec<String> {
    let of = |at: &usize| {
        let name = &cluster.nodes[*at].name;
        cluster.leads(*at).into_iter().map(move |group| format!("{name}: {group}"))
    };
    nodes.iter().flat_map(of).collect()
}

/// Picks a home node, and prefers a leader half the time.
fn home_node(cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
    let home = cluster.home();
    let any = home.choose(rng).copied().ok_or("the home has no node")?;
    let leader = rng.random_bool(0.5).then(|| home.iter().find(|i| !cluster.leads(**i).is_empty()));
    Ok(vec![leader.flatten().copied().unwrap_or(any)])
}

fn one_custodian(cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
    one_cluster(cluster, rng, |c| c.role != "home").ok_or("there is no custodian".into())
}

/// Picks a random cluster that `fits`, and returns its nodes.
fn one_cluster(
    cluster: &Cluster,
    rng: &mut Random,
    fits: impl Fn(&crate::cluster::layout::ClusterPlace) -> bool,
) -> Option<Vec<usize>> {
    let all: Vec<_> = cluster.layout.clusters.iter().filter(|c| fits(c)).collect();
    all.choose(rng).map(|c| cluster.members(&c.name))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Victims {
    /// Usually one node, sometimes a whole cluster or all nodes.
    #[default]
    Random,
    Home,
    All,
}

impl Victims {
    fn choose(self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        let draw = rng.random_range(0..10);
        Ok(match (self, draw) {
            (Self::Home, _) | (Self::Random, 7) => cluster.home(),
            (Self::All, _) | (Self::Random, 9..) => (0..cluster.nodes.len()).collect(),
            (Self::Random, ..5) => return home_node(cluster, rng),
            (Self::Random, _) if cluster.custodian_nodes().is_empty() => {
                return home_node(cluster, rng);
            }
            (Self::Random, _) => {
                let mut nodes = one_custodian(cluster, rng)?;
                nodes.shuffle(rng);
                nodes.truncate(if draw == 8 { nodes.len() } else { 1 });
                nodes
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(all: &[&str]) -> Vec<String> {
        all.iter().map(|n| (*n).to_owned()).collect()
    }

    #[test]
    fn the_same_seed_gives_the_same_schedule_and_another_gives_another() {
        let what = names(&["kill", "partition", "power"]);
        let time = Duration::from_secs(300);
        let first = schedule(7, &what, time);
        assert_eq!(first, schedule(7, &what, time));
        assert_ne!(first, schedule(8, &what, time));
        assert!(first.len() >= 12, "{}", first.len());
        // A longer run begins like the shorter one.
        let longer = schedule(7, &what, time * 2);
        assert_eq!(longer[..first.len()], first[..]);
    }

    #[test]
    fn a_schedule_is_frozen() {
        let steps = schedule(1, &names(&["kill", "pause"]), Duration::from_secs(30));
        let actual: Vec<_> =
            steps.iter().map(|s| (s.at_ms, s.hold_ms, s.nemesis.as_str())).collect();
        assert_eq!(actual, FROZEN, "a seed that failed must fail again with later builds");
    }
    const FROZEN: &[(u64, u64, &str)] = &[(3_000, 11_861, "kill"), (17_705, 10_492, "pause")];

    #[test]
    fn faults_do_not_overlap_and_end_in_time_and_each_comes_before_any_comes_twice() {
        let what = names(&["kill", "partition", "power", "slow"]);
        for seed in 0..50 {
            let steps = schedule(seed, &what, Duration::from_secs(120));
            for pair in steps.windows(2) {
                assert!(pair[0].at_ms + pair[0].hold_ms + GAP_MS.start <= pair[1].at_ms);
            }
            let last = steps.last().unwrap();
            assert!(last.at_ms + last.hold_ms <= 120_000);
            let first: std::collections::BTreeSet<_> =
                steps[..4].iter().map(|s| &s.nemesis).collect();
            assert_eq!(first.len(), 4);
        }
        assert!(schedule(1, &[], Duration::from_secs(60)).is_empty());
        // Even a very short run gets one fault.
        assert_eq!(schedule(1, &what, Duration::from_secs(4)).len(), 1);
        // For any seed, 30 seconds are enough to check a fault's liveness expectation.
        for seed in 0..50 {
            let steps = schedule(seed, &names(&["kill"]), Duration::from_secs(30));
            assert!(steps[0].hold_ms >= HOLD_JUDGED_MS);
            assert!(steps[0].at_ms + steps[0].hold_ms <= 30_000);
        }
    }

    #[test]
    fn faults_take_turns_between_the_home_and_custodians() {
        let what = names(&["kill", "partition", "rotate"]);
        for seed in 0..50 {
            let steps = schedule(seed, &what, Duration::from_secs(120));
            let sides = |prefix: &str| {
                let named = steps.iter().filter(|step| step.nemesis.starts_with(prefix));
                Vec::from_iter(named.filter_map(|step| step.side))
            };
            assert_eq!(sides("")[..2], [Side::Home, Side::Custodians]);
            assert_ne!(sides("kill")[0], sides("kill")[1]);
            assert_eq!(sides("rotate"), []);
        }
    }

    #[test]
    fn names_are_found_or_refused() {
        for known in NEMESES {
            assert!(find(known.name).is_ok());
        }
        let Err(e) = find("earthquake") else { panic!("found") };
        assert!(e.to_string().contains("partition-ring"), "{e}");
        for wrong in ["script:/nowhere", "kill+pause", "kill+rotate", "kill+slow+clock", "kill+"] {
            assert!(find(wrong).is_err(), "{wrong}");
        }
        assert!(find("partition+power-all").is_err());
        assert!(find("restore+power-all").is_ok());
        assert!(find("kill+partition-one").is_ok());
        assert_eq!(needs(&names(&["lossy+clock"])), ["faketime", "tun"]);
        assert_eq!(needs(&names(&["power", "kill", "disk-full"])), ["ext4-shutdown", "loop"]);
    }
}
