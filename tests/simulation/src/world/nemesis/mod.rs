//! Lets faults strike while the actions run.
//!
//! Each command, and each jump of the clocks, can bring a fault. Every fault ends after its own
//! time, and no action ends it sooner. All times here are [uptimes](World::uptime_ms), so a fault
//! of some seconds lasts for weeks if the clocks jump meanwhile.
//!
//! Faults come with commands, because a rate for each second would spend most of them on idle
//! nodes. A check that expects success must therefore repeat its command with `insist` or
//! `outlast_faults`, and compare with the time at which that command began.

mod draw;
mod rates;

pub use rates::{FaultKind, Rates};

use crate::deployment::{CLIENT, SECOND_MS, files_in};
use crate::machine::{CRASHED, Conditions, Death, Host, Pid};
use crate::violation::Invariant;
use crate::world::World;
use rand::SeedableRng;
use rand::seq::IteratorRandom;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

/// The time for elections, new connections and repeated requests, after a fault has ended.
pub const RECOVERY_MS: u64 = 10 * SECOND_MS;

#[derive(Clone)]
pub enum Effect {
    Down(Death),
    Pause,
    /// No packet passes to `others`.
    Partition {
        others: Vec<Host>,
        is_one_way: bool,
    },
    /// It applies to the whole site.
    Delay {
        ms: u64,
    },
    Reset,
    DiskStall,
    DiskFull {
        free_mib: u64,
    },
    /// One byte of a node's data changes.
    Rot,
    Clock {
        skew_ms: i64,
    },
    /// A person ends this command.
    Interrupt(Pid),
}

impl Effect {
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Down(Death::Kill) => FaultKind::Crash,
            Self::Down(Death::PowerCut) => FaultKind::PowerCut,
            Self::Pause => FaultKind::Pause,
            Self::Partition { .. } => FaultKind::Partition,
            Self::Delay { .. } => FaultKind::Delay,
            Self::Reset => FaultKind::Reset,
            Self::DiskStall => FaultKind::DiskStall,
            Self::DiskFull { .. } => FaultKind::DiskFull,
            Self::Rot => FaultKind::Rot,
            Self::Clock { .. } => FaultKind::Clock,
            Self::Interrupt(_) => FaultKind::Interrupt,
        }
    }
}

#[derive(Clone)]
pub struct Fault {
    pub effect: Effect,
    pub hosts: Vec<Host>,
    pub from_ms: u64,
    pub duration_ms: u64,
}

impl Fault {
    pub fn new(effect: Effect, hosts: Vec<Host>, duration_ms: u64) -> Self {
        Self { effect, hosts, from_ms: 0, duration_ms }
    }

    pub fn until_ms(&self) -> u64 {
        self.from_ms + self.duration_ms
    }

    /// Lists the machines that may lose or give up a reply because of it.
    pub fn cut_off_hosts(&self) -> Vec<Host> {
        match &self.effect {
            Effect::Delay { .. } | Effect::Clock { .. } | Effect::Rot => Vec::new(),
            Effect::Partition { others, .. } => {
                let smaller = if others.len() < self.hosts.len() { others } else { &self.hosts };
                smaller.clone()
            }
            _ => self.hosts.clone(),
        }
    }

    fn apply_to(&self, conditions: &mut Conditions) {
        for &host in &self.hosts {
            match &self.effect {
                Effect::Pause => _ = conditions.paused.insert(host),
                Effect::Partition { others, is_one_way } => {
                    for &other in others {
                        conditions.cuts.insert((host, other));
                        conditions.cuts.extend((!is_one_way).then_some((other, host)));
                    }
                }
                Effect::Delay { ms } => _ = conditions.delays_ms.insert(host.site, *ms),
                Effect::DiskStall => _ = conditions.stalled_disks.insert(host),
                Effect::DiskFull { free_mib } => {
                    _ = conditions.free_bytes.insert(host, free_mib << 20)
                }
                Effect::Clock { skew_ms } => _ = conditions.skews_ms.insert(host, *skew_ms),
                Effect::Down(_) | Effect::Reset | Effect::Rot | Effect::Interrupt(_) => {}
            }
        }
    }
}

pub struct Nemesis {
    pub rates: Rates,
    pub rng: ChaCha8Rng,
    /// When the next random faults strike.
    strikes_ms: Vec<u64>,
    /// Faults that begin when this node dies in a sync.
    in_sync: BTreeMap<Host, Fault>,
    active: Vec<Fault>,
    /// The fault that the running action is about. It excuses no failure of that action.
    studied: Option<Fault>,
    /// The faults that have ended, in that order.
    past: Vec<Fault>,
    /// The node with damaged data, until an operator replaces it, and whether it has stopped.
    pub rotten: Option<(Host, bool)>,
    /// The faults of the present step that struck while a command ran.
    pub hits: Vec<FaultKind>,
}

impl Nemesis {
    pub fn new() -> Self {
        let (rates, strikes_ms, in_sync, active, studied, past, rotten, hits) = Default::default();
        let rng = ChaCha8Rng::seed_from_u64(0);
        Self { rates, rng, strikes_ms, in_sync, active, studied, past, rotten, hits }
    }

    /// Whether random faults can strike.
    pub fn is_on(&self) -> bool {
        !self.rates.kinds.is_empty()
    }

    pub fn history(&self) -> impl Iterator<Item = &Fault> {
        self.past.iter().chain(&self.active)
    }

    fn effects_at(&self, host: Host) -> impl Iterator<Item = &Effect> {
        let faults = self.active.iter().chain(&self.studied);
        faults.filter(move |fault| fault.hosts.contains(&host)).map(|fault| &fault.effect)
    }

    /// Whether a node has stopped for good, because of damaged data.
    pub fn is_broken(&self, host: Host) -> bool {
        self.rotten == Some((host, true))
    }
}

impl World {
    pub fn set_rates(&mut self, rates: Rates) {
        self.nemesis.rates = rates;
        self.deployment.machines.cancel_crashes_in_syncs();
        self.update_conditions();
    }

    /// Returns for how long there has been no fault, or `None` during one.
    pub fn faultless_ms(&self) -> Option<u64> {
        let since_ms = self.nemesis.past.last().map(Fault::until_ms);
        self.nemesis
            .active
            .is_empty()
            .then(|| since_ms.map_or(u64::MAX, |ms| self.uptime_ms() - ms))
    }

    /// Like [`Self::faultless_ms`], but a wrong clock counts until every log has the true time again.
    pub fn calm_ms(&self) -> Option<u64> {
        self.faultless_ms().filter(|_| self.logs.ahead_ms() == 0)
    }

    /// Whether there has been a fault since `before_ms` before the uptime `at_ms`.
    pub fn is_disturbed(&self, at_ms: u64, before_ms: u64) -> bool {
        self.calm_ms() < Some(self.uptime_ms() - at_ms + before_ms)
    }

    pub fn inject(&mut self, fault: Fault) {
        if !self.commands.running().is_empty() {
            self.nemesis.hits.push(fault.effect.kind());
        }
        let fault = self.begin(fault);
        self.nemesis.active.push(fault);
        self.update_conditions();
    }

    /// Lets a fault last exactly as long as `act`.
    pub fn during<T>(
        &mut self,
        effect: Effect,
        hosts: Vec<Host>,
        act: impl FnOnce(&mut Self) -> T,
    ) -> T {
        self.nemesis.studied = Some(self.begin(Fault::new(effect, hosts, 0)));
        self.update_conditions();
        let result = act(self);
        let fault = self.nemesis.studied.take().unwrap();
        self.end(fault);
        result
    }

    /// Notes that an action has cut the work of these nodes short, since the uptime `from_ms`.
    pub fn note_disruption(&mut self, hosts: Vec<Host>, from_ms: u64) {
        let duration_ms = self.uptime_ms() - from_ms;
        self.nemesis.past.push(Fault { effect: Effect::Pause, hosts, from_ms, duration_ms });
    }

    fn begin(&mut self, fault: Fault) -> Fault {
        self.tell(format!("FAULT: {}", self.describe(&fault)));
        if let Effect::Interrupt(pid) = fault.effect {
            self.deployment.machines.kill(pid, Death::Kill, ());
        }
        for host in self.with_nodes(&fault.hosts) {
            match fault.effect {
                Effect::Down(death) => self.deployment.kill(host, death),
                Effect::Reset => self.deployment.machines.reset_connections(host),
                Effect::Rot => self.rot(host),
                _ => {}
            }
        }
        Fault { from_ms: self.uptime_ms(), ..fault }
    }

    fn end(&mut self, fault: Fault) {
        self.update_conditions();
        if matches!(fault.effect, Effect::Down(_) | Effect::DiskFull { .. }) {
            self.start_nodes(&fault.hosts);
        }
        self.nemesis.past.push(Fault { duration_ms: self.uptime_ms() - fault.from_ms, ..fault });
    }

    /// Starts the nodes that no fault keeps down.
    pub fn start_nodes(&mut self, hosts: &[Host]) {
        for host in self.with_nodes(hosts) {
            let is_down = self.nemesis.effects_at(host).any(|e| matches!(e, Effect::Down(_)));
            if !is_down && !self.nemesis.is_broken(host) {
                self.deployment.start(host);
            }
        }
    }

    fn with_nodes(&self, hosts: &[Host]) -> Vec<Host> {
        self.all_hosts().into_iter().filter(|host| hosts.contains(host)).collect()
    }

    fn update_conditions(&mut self) {
        let Nemesis { rates, active, studied, .. } = &self.nemesis;
        let mut conditions = Conditions { lag_chance: rates.lag_chance, ..Conditions::default() };
        active.iter().chain(studied).for_each(|fault| fault.apply_to(&mut conditions));
        self.deployment.machines.set_conditions(conditions);
    }

    /// Begins and ends the faults that are due.
    pub fn follow_faults(&mut self) {
        for (host, why) in std::mem::take(&mut self.deployment.ended) {
            self.explain_end(host, &why);
        }
        let uptime_ms = self.uptime_ms();
        while let Some(at) = self.nemesis.active.iter().position(|f| f.until_ms() <= uptime_ms) {
            let fault = self.nemesis.active.remove(at);
            self.end(fault);
            self.risk_fault(draw::AFTERSHOCK_CHANCE);
        }
        for _ in 0..self.nemesis.strikes_ms.extract_if(.., |ms| *ms <= uptime_ms).count() {
            self.strike();
        }
    }

    /// Reports the end of a node, unless a fault of that node explains it.
    fn explain_end(&mut self, host: Host, why: &str) {
        let what = format!("{} ended: {why}", self.names_of(&[host]));
        let is_full = |effect: &Effect| matches!(effect, Effect::DiskFull { free_mib: 0 });
        let says_full = why.contains("No space left") || why.contains("the disk is full");
        if why == CRASHED {
            let at_failpoint = Fault::new(Effect::Down(Death::Kill), vec![host], 5 * SECOND_MS);
            let fault = self.nemesis.in_sync.remove(&host).unwrap_or(at_failpoint);
            self.inject(fault);
        } else if says_full && self.nemesis.effects_at(host).any(is_full) {
            self.tell(what);
        } else if self.nemesis.rotten == Some((host, false)) {
            self.nemesis.rotten = Some((host, true));
            self.note_disruption(vec![host], self.uptime_ms());
            self.tell(what);
        } else {
            self.violate(Invariant::NoCrash, None, what);
        }
    }

    /// Stops a cluster for good. If one of its nodes had damaged data, nobody has to replace it.
    pub fn remove_cluster(&mut self, cluster: &str) {
        let hosts = self.deployment.hosts_of(cluster);
        self.nemesis.rotten.take_if(|(rotten, _)| hosts.contains(rotten));
        self.deployment.remove_cluster(cluster);
    }

    /// Whether the cluster of `host` must survive the loss of that node.
    pub fn can_rot(&self, host: Host) -> bool {
        let cluster = self.deployment.node(host).cluster;
        self.nemesis.rotten.is_none()
            && self.can_change_nodes(cluster)
            && self.deployment.hosts_of(cluster).len() >= 3
    }

    /// Changes one byte that is not zero, because most zeros are unused space.
    fn rot(&mut self, host: Host) {
        let (files, rng) =
            (files_in(&self.deployment.node(host).dir.join("data")), &mut self.nemesis.rng);
        let is_large = |path: &&std::path::PathBuf| path.metadata().unwrap().len() > 8192;
        let Some(path) = files.iter().filter(is_large).choose(rng) else { return };
        let used = fs::read(path).unwrap().into_iter().zip(0..).filter(|(byte, _)| *byte != 0);
        let Some((byte, at)) = Vec::from_iter(used).into_iter().choose(rng) else { return };
        let file = File::options().write(true).open(path).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(&[byte ^ 1], at).and_then(|()| file.set_modified(modified)).unwrap();
        self.nemesis.rotten = Some((host, false));
        self.tell(format!("byte {at} of {} has changed", path.display()));
    }

    fn names_of(&self, hosts: &[Host]) -> String {
        let nodes = self.deployment.nodes.iter().filter(|node| hosts.contains(&node.host));
        let people = hosts.contains(&CLIENT).then(|| "people".into());
        Vec::from_iter(nodes.map(ToString::to_string).chain(people)).join(" ")
    }

    fn describe(&self, fault: &Fault) -> String {
        let detail = match &fault.effect {
            Effect::Interrupt(_) => return "a command is interrupted".into(),
            Effect::Partition { others, is_one_way } => {
                format!(
                    " to {}{}",
                    self.names_of(others),
                    if *is_one_way { "" } else { " and back" }
                )
            }
            Effect::Delay { ms } => format!(", by {ms} ms"),
            Effect::DiskFull { free_mib } => format!(", with {free_mib} MiB left"),
            Effect::Clock { skew_ms } => format!(", off by {:+} s", skew_ms / 1000),
            _ => String::new(),
        };
        let what = format!("{} at {}{detail}", fault.effect.kind(), self.names_of(&fault.hosts));
        if fault.duration_ms == 0 { what } else { format!("{what}, for {} ms", fault.duration_ms) }
    }
}
