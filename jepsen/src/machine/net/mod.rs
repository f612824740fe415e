//! A user-space switch that connects the nodes.
//!
//! ```text
//!  node's namespace ── TUN ──▶ reader ──▶ rule of (from, to) ──▶ TUN ── node's namespace
//!                                             └─ queue of delayed packets
//! ```
//!
//! Every directed link has a [`Rule`] and its own seeded generator, so its behaviour does not
//! depend on other links. It counts passed and dropped packets, to show whether a fault had an
//! effect.

mod capture;
mod rule;

use capture::Capture;
pub use rule::{Fate, Link, Rule};

use anyhow::Context;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Large, to save CPU time on small machines.
pub const MTU: usize = 8_900;
/// Limit for delayed packets, across all links.
const WAITING_MAX: usize = 100_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// `home/1`, or `clients`.
    pub name: String,
    pub address: Ipv4Addr,
}

/// The destination port and bytes of delayed packets, by due time and arrival number.
type DelayQueue = BTreeMap<(Instant, u64), (usize, Vec<u8>)>;

struct Shared {
    ports: Vec<Port>,
    files: Vec<File>,
    /// Indexed by source port, then destination port.
    links: Vec<Vec<Mutex<Link>>>,
    delayed: Mutex<DelayQueue>,
    woken: Condvar,
    number: AtomicU64,
    capture: Option<PathBuf>,
}

/// The switch's threads run until the process exits.
#[derive(Clone)]
pub struct Switch(Arc<Shared>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Traffic {
    /// Packets delivered or queued.
    pub passed: u64,
    pub dropped: u64,
}

impl Switch {
    /// Starts a switch. `files` are the ports' TUN devices, `capture` is a directory for pcaps.
    pub fn start(
        ports: Vec<Port>,
        files: Vec<File>,
        seed: u64,
        capture: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let n = ports.len();
        let links = (0..n).map(|from| {
            let one = |to| Mutex::new(Link::new(seed, from, to));
            (0..n).map(one).collect()
        });
        let switch = Self(Arc::new(Shared {
            links: links.collect(),
            ports,
            files,
            delayed: Mutex::default(),
            woken: Condvar::new(),
            number: AtomicU64::new(0),
            capture,
        }));
        for from in 0..n {
            let of = switch.clone();
            let name = format!("port {from}");
            let thread = std::thread::Builder::new().name(name);
            thread.spawn(move || of.read(from)).context("start a thread")?;
        }
        let of = switch.clone();
        let thread = std::thread::Builder::new().name("later".into());
        thread.spawn(move || of.deliver_later()).context("start a thread")?;
        Ok(switch)
    }

    pub fn ports(&self) -> &[Port] {
        &self.0.ports
    }

    pub fn port(&self, name: &str) -> anyhow::Result<usize> {
        let mut ports = self.0.ports.iter();
        ports
            .position(|p| p.name == name)
            .with_context(|| format!("no port {name:?} at the switch"))
    }

    fn read(&self, from: usize) {
        let mut packet = vec![0u8; MTU + 100];
        let name = self.0.ports[from].name.replace('/', "-");
        let capture = self.0.capture.as_ref();
        let mut capture = capture.and_then(|dir| Capture::begin(&dir.join(format!("{name}.pcap"))));
        // Reading fails once the interface is removed.
        while let Ok(size) = (&self.0.files[from]).read(&mut packet) {
            let packet = &packet[..size];
            let Some(to) =
                destination(packet).and_then(|a| self.0.ports.iter().position(|p| p.address == a))
            else {
                continue;
            };
            if let Some(capture) = &mut capture {
                capture.packet(packet);
            }
            let now = Instant::now();
            let (fate, instead) = {
                let mut link = self.0.links[from][to].lock();
                (link.pass(now, size), link.rule.instead)
            };
            let to = instead.unwrap_or(to);
            let Fate::At(times) = fate else { continue };
            for due in times.into_iter().flatten() {
                if due <= now { self.deliver(to, packet) } else { self.delay(due, to, packet) }
            }
        }
    }

    /// Like a real network, a full or absent receiver loses the packet.
    fn deliver(&self, to: usize, packet: &[u8]) {
        let _ = (&self.0.files[to]).write(packet);
    }

    fn delay(&self, due: Instant, to: usize, packet: &[u8]) {
        let mut delayed = self.0.delayed.lock();
        if delayed.len() < WAITING_MAX {
            let number = self.0.number.fetch_add(1, Ordering::Relaxed);
            delayed.insert((due, number), (to, packet.to_vec()));
            self.0.woken.notify_one();
        }
    }

    fn deliver_later(&self) {
        let mut delayed = self.0.delayed.lock();
        loop {
            let Some(next) = delayed.first_entry() else {
                self.0.woken.wait(&mut delayed);
                continue;
            };
            let (due, _) = *next.key();
            if due > Instant::now() {
                self.0.woken.wait_until(&mut delayed, due);
            } else {
                let (to, packet) = next.remove();
                MutexGuard::unlocked(&mut delayed, || self.deliver(to, &packet));
            }
        }
    }

    /// Changes the rules of all links from `from` to `to`, and keeps their counters.
    pub fn change(&self, from: &[usize], to: &[usize], change: impl Fn(&mut Rule)) {
        for f in from {
            for t in to.iter().filter(|t| *t != f) {
                change(&mut self.0.links[*f][*t].lock().rule);
            }
        }
    }

    /// Resets the rule of every link to `base(from, to)`.
    pub fn reset(&self, base: impl Fn(usize, usize) -> Rule) {
        for (from, links) in self.0.links.iter().enumerate() {
            for (to, link) in links.iter().enumerate() {
                link.lock().rule = base(from, to);
            }
        }
    }

    /// Sums the counters of all links from `from` to `to`.
    pub fn traffic(&self, from: &[usize], to: &[usize]) -> Traffic {
        let mut sum = Traffic::default();
        for f in from {
            for t in to {
                let link = self.0.links[*f][*t].lock();
                sum.passed += link.traffic.passed;
                sum.dropped += link.traffic.dropped;
            }
        }
        sum
    }
}

fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    let (first, to) = (packet.first()?, packet.get(16..20)?);
    (first >> 4 == 4).then(|| Ipv4Addr::new(to[0], to[1], to[2], to[3]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ipv4_packets_have_a_destination() {
        let mut packet = vec![0u8; 20];
        packet[0] = 0x45;
        packet[16..].copy_from_slice(&[10, 77, 1, 2]);
        assert_eq!(destination(&packet), Some(Ipv4Addr::new(10, 77, 1, 2)));
        packet[0] = 0x60;
        assert_eq!(destination(&packet), None);
        assert_eq!(destination(&packet[..10]), None);
        assert_eq!(destination(&[]), None);
    }

    #[test]
    fn the_next_due_is_delivered_first() {
        let now = Instant::now();
        let at = |ms, n| ((now + std::time::Duration::from_millis(ms), n), (0, Vec::new()));
        let queue = DelayQueue::from([at(5, 0), at(1, 1), at(5, 2), at(3, 3)]);
        let order: Vec<u64> = queue.into_keys().map(|(_, number)| number).collect();
        assert_eq!(order, [1, 3, 0, 2]);
    }
}
