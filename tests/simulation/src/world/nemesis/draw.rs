//! Chooses when a random fault strikes, whom it hits, and how long it lasts.

use super::{Effect, Fault, FaultKind, Nemesis};
use crate::deployment::{CLIENT, DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::machine::{Death, Host, now_ms};
use crate::world::World;
use rand::RngExt;
use rand::seq::IndexedRandom;

/// The chance that a fault strikes during the recovery from another.
pub(super) const AFTERSHOCK_CHANCE: f64 = 0.2;
/// A custodian's wrong clock can make everybody wait until that time, and devices must outlive the wait.
const DEVICE_LIFE_MS: u64 = 29 * DAY_MS;

impl Nemesis {
    fn pick<T: Copy>(&mut self, options: &[T]) -> Option<T> {
        options.choose(&mut self.rng).copied()
    }

    /// Draws a time, with the same chance for each order of magnitude.
    pub fn draw_ms(&mut self, least: u64, most: u64) -> u64 {
        self.rng.random_range((least as f64).ln()..(most as f64).ln()).exp() as u64
    }
}

impl World {
    /// With this chance, lets a random fault strike soon.
    pub fn risk_fault(&mut self, chance: f64) {
        let (uptime_ms, nemesis) = (self.uptime_ms(), &mut self.nemesis);
        if nemesis.is_on() && nemesis.rng.random_bool(chance) {
            // Most commands take less than the first time. Long ones and workers need the second.
            let most_ms = if nemesis.rng.random_bool(0.7) { 200 } else { 5 * SECOND_MS };
            let at_ms = uptime_ms + nemesis.draw_ms(15, most_ms);
            nemesis.strikes_ms.push(at_ms);
        }
    }

    /// Begins a random fault, or prepares one for one of a node's next syncs.
    pub(super) fn strike(&mut self) -> Option<()> {
        let nemesis = &mut self.nemesis;
        (nemesis.active.len() < nemesis.rates.at_once_max).then_some(())?;
        let (kind, _) = *nemesis.rates.kinds.choose_weighted(&mut nemesis.rng, |k| k.1).ok()?;
        let (host, cluster) = self.draw_node()?;
        let hits_cluster = kind != FaultKind::Rot && self.nemesis.rng.random_bool(0.3);
        let mut hosts = if hits_cluster { cluster.clone() } else { vec![host] };
        let mut ms = self.nemesis.draw_ms(50, self.nemesis.rates.duration_ms_max);
        let effect = match kind {
            FaultKind::Crash => Effect::Down(Death::Kill),
            FaultKind::PowerCut => Effect::Down(Death::PowerCut),
            FaultKind::Pause => Effect::Pause,
            FaultKind::Partition => self.draw_partition(&mut hosts)?,
            FaultKind::Delay => Effect::Delay { ms: self.nemesis.draw_ms(30, SECOND_MS) },
            FaultKind::Reset => Effect::Reset,
            FaultKind::DiskStall => Effect::DiskStall,
            // Nothing is left, or a small or a large part of the reserve.
            FaultKind::DiskFull => {
                Effect::DiskFull { free_mib: self.nemesis.pick(&[0, 100, 500])? }
            }
            FaultKind::Rot => self.can_rot(host).then_some(Effect::Rot)?,
            FaultKind::Clock => self.draw_skew()?,
            FaultKind::Interrupt => {
                hosts.clear();
                Effect::Interrupt(self.nemesis.pick(&self.commands.running())?)
            }
        };
        if matches!(effect, Effect::Reset | Effect::Rot | Effect::Interrupt(_)) {
            ms = 0;
        }
        // Between two turns of a process, its write-ahead log is always synced.
        if let Effect::Down(death) = effect
            && self.nemesis.rng.random_bool(0.5)
        {
            let count = self.nemesis.rng.random_range(0..4);
            self.deployment.machines.crash_in_sync(self.deployment.node(host).pid()?, count, death);
            self.nemesis.in_sync.insert(host, Fault::new(effect, hosts, ms));
        } else {
            self.inject(Fault::new(effect, hosts, ms));
        }
        Some(())
    }

    /// Returns a running node, which is often a leader, and the machines of its cluster.
    fn draw_node(&mut self) -> Option<(Host, Vec<Host>)> {
        let (custodians, rng) = (self.custodians(), &mut self.nemesis.rng);
        let (at_custodian, at_leader) = (rng.random_bool(0.5), rng.random_bool(0.5));
        let nodes = self.deployment.nodes.iter().filter(|node| {
            let leads =
                node.inspect(|n| n.cluster().groups().iter().any(|group| group.is_leader()));
            custodians.contains(&node.cluster) == at_custodian
                && node.is_running()
                && node.host != CLIENT
                && (leads == Some(true) || !at_leader)
        });
        let node = self.nemesis.pick(&Vec::from_iter(nodes))?;
        Some((node.host, self.deployment.hosts_of(node.cluster)))
    }

    /// Draws the other side of a partition. One that blocks one direction may change sides with `hosts`.
    fn draw_partition(&mut self, hosts: &mut Vec<Host>) -> Option<Effect> {
        let nodes = self.deployment.nodes.iter().map(|node| node.host);
        let mut others = match self.nemesis.rng.random_range(0..5) {
            0 => vec![CLIENT],
            1 => nodes.chain([CLIENT]).collect(),
            2 => nodes.collect(),
            _ => self.draw_node()?.1,
        };
        others.retain(|other| !hosts.contains(other));
        others.first()?;
        let is_one_way = self.nemesis.rng.random_bool(0.3);
        if is_one_way && self.nemesis.rng.random() {
            std::mem::swap(hosts, &mut others);
        }
        Some(Effect::Partition { others, is_one_way })
    }

    /// Draws a wrong time, unless a clock is wrong already: most companies must have the right one.
    fn draw_skew(&mut self) -> Option<Effect> {
        let is_skew = |fault: &Fault| fault.effect.kind() == FaultKind::Clock;
        (!self.nemesis.active.iter().any(is_skew) && self.logs.ahead_ms() == 0).then_some(())?;
        let ms = self.nemesis.pick(&[MINUTE_MS / 2, 5 * MINUTE_MS, 2 * HOUR_MS, DAY_MS])?;
        (now_ms() + ms < self.model.devices_renewed_ms + DEVICE_LIFE_MS).then_some(())?;
        Some(Effect::Clock { skew_ms: self.nemesis.pick(&[1, -1])? * ms as i64 })
    }
}
