//! Tracks the running processes of a cluster, and admits only one for each node id.
//!
//! ```text
//!  every process ── each second: Presence(the processes it heard) ──▶ all members
//!  starting process ── Rejoin ──▶ all members ── Presence ──▶ each other ──▶ admitted or waiting
//! ```
//!
//! Two copies of one data directory could each form a majority with a different peer. A peer
//! therefore records a starting process and then asks the other peers before it answers, so at
//! least one of two copies learns of the other. This needs some network path between them.
//!
//! Processes also report their address, their version, and whether their disk is nearly full.

pub mod level;
mod table;

pub use table::{Conflict, Phase, Process, Sighting};

use crate::acknowledged::{Acknowledged, Standing};
use crate::space::Space;
use level::NodeLevel;
use parking_lot::Mutex;
use quorate_core::types::NodeId;
use quorate_core::version::Build;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;
use table::{SILENCE_MS_MAX, Table};

/// A refused process runs this long beside the accepted one, so that all peers can report both.
const REFUSED_MS_MAX: i64 = 5_000;
/// Requests share a measurement of the disk for this long.
const MEASUREMENT_MS_MAX: i64 = 5;

/// Why a group takes no new data at this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoSpace {
    /// The other nodes have space, and are a majority.
    #[error("this node's disk is nearly full, so the other nodes continue without it")]
    Here,
    /// There is no majority without a node whose disk is nearly full.
    #[error("the disk of node {0} is nearly full, so no new data is accepted")]
    Cluster(NodeId),
}

#[derive(Debug)]
pub struct Processes {
    node: NodeId,
    start: u64,
    /// Locked before `table`, and while the standing changes here.
    own: Mutex<Process>,
    table: Mutex<Table>,
    pub acknowledged: Arc<Acknowledged>,
    pub level: Arc<NodeLevel>,
    data_dir: Option<PathBuf>,
    started: Instant,
    measured_ms: AtomicI64,
}

fn lock_id(data_dir: &Path) -> Option<u64> {
    let boot = std::fs::read("/proc/sys/kernel/random/boot_id").ok()?;
    let dir = std::fs::metadata(data_dir).ok()?;
    // Every version must compute the same id, or an upgraded node would wait for its predecessor.
    let hash =
        blake3::hash(&[&boot[..], &dir.dev().to_le_bytes(), &dir.ino().to_le_bytes()].concat());
    Some(u64::from_le_bytes(*hash.as_bytes().first_chunk()?))
}

impl Processes {
    pub fn new(
        node: NodeId,
        listen: SocketAddr,
        address: Option<String>,
        data_dir: Option<PathBuf>,
        acknowledged: Arc<Acknowledged>,
        level: Arc<NodeLevel>,
    ) -> Self {
        let start = rand::random();
        let own = Mutex::new(Process {
            node,
            start,
            sequence: 0,
            phase: Phase::Asking,
            generation: 0,
            lock: data_dir.as_deref().and_then(lock_id).unwrap_or(start),
            pid: std::process::id(),
            listen,
            address,
            disk_low: false,
            build: Build::current(),
            level: level.get(),
        });
        let (table, started) = (Mutex::default(), Instant::now());
        Self {
            node,
            start,
            own,
            table,
            acknowledged,
            level,
            data_dir,
            started,
            measured_ms: i64::MIN.into(),
        }
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Describes this process for an outgoing message.
    pub fn describe(&self) -> Process {
        let mut own = self.own.lock();
        self.refresh(&mut own);
        own.clone()
    }

    fn refresh(&self, own: &mut Process) {
        own.sequence += 1;
        own.level = self.level.get();
        own.phase = match self.acknowledged.standing() {
            Standing::RolledBack(_) => Phase::RolledBack,
            Standing::Duplicate => Phase::Waiting,
            Standing::Asking => Phase::Asking,
            Standing::Member => Phase::Member,
        };
        self.table.lock().record(own.clone(), self.now_ms());
    }

    /// Records the sender of a message. Fails if another process counts as its node.
    pub fn meet(&self, process: Process) -> Result<(), String> {
        let (start, now_ms) = (process.start, self.now_ms());
        let mut table = self.table.lock();
        table.record(process, now_ms);
        let other = table.preferred_to(start, now_ms);
        other.map_or(Ok(()), |other| Err(format!("{other} already runs as node {}", other.node)))
    }

    /// Records a peer's report. Leaves raft if another process counts as this node.
    pub fn merge(&self, sightings: Vec<Sighting>) {
        let mut own = self.own.lock();
        self.refresh(&mut own);
        let (mut table, now_ms) = (self.table.lock(), self.now_ms());
        for Sighting { process, silent_ms } in sightings {
            table.record(process, now_ms - i64::from(silent_ms));
        }
        if table.preferred_to(self.start, now_ms).is_some() {
            self.acknowledged.suspend();
        }
    }

    /// Lets this process ask for admission again, if the one that it waited for has stopped.
    pub fn resume(&self) {
        let mut own = self.own.lock();
        self.refresh(&mut own);
        if self.table.lock().preferred_to(self.start, self.now_ms()).is_none() {
            self.acknowledged.resume();
        }
    }

    /// Lets this process take part in raft, unless it has a competitor.
    pub fn admit(&self) {
        let mut own = self.own.lock();
        let table = self.table.lock();
        if table.may_admit(self.start, self.now_ms()) {
            let newest = table.of(self.node).map(|process| process.generation).max();
            own.generation = newest.unwrap_or(0).saturating_add(1);
            self.acknowledged.admit();
        }
    }

    pub fn may_admit(&self, start: u64) -> bool {
        self.table.lock().may_admit(start, self.now_ms())
    }

    pub fn running(&self) -> Vec<Sighting> {
        let table = self.table.lock();
        table.sightings(self.now_ms()).filter(|s| i64::from(s.silent_ms) < SILENCE_MS_MAX).collect()
    }

    /// Returns the known processes of `node`, including stopped ones.
    pub fn history(&self, node: NodeId) -> Vec<Sighting> {
        self.table.lock().sightings(self.now_ms()).filter(|s| s.process.node == node).collect()
    }

    /// Returns the running process that counts as `node`.
    pub fn current(&self, node: NodeId) -> Option<Process> {
        self.table.lock().current(node, self.now_ms()).cloned()
    }

    /// Returns the conflict because of which this process must stop.
    pub fn lost_conflict(&self) -> Option<Conflict> {
        let (table, now_ms) = (self.table.lock(), self.now_ms());
        table.preferred_to(self.start, now_ms)?;
        let mut conflicts = table.conflicts(now_ms).into_iter();
        conflicts.find(|c| c.refused.start == self.start && c.overlap_ms >= REFUSED_MS_MAX)
    }

    /// Measures this node's disk. Peers learn the result with the next message.
    pub fn measure_disk(&self) -> Option<Space> {
        let space = self.data_dir.as_deref().and_then(Space::of);
        self.own.lock().disk_low = space.is_some_and(Space::is_low);
        self.measured_ms.store(self.now_ms(), Ordering::Relaxed);
        space
    }

    /// Whether the disk of `node` is nearly full. `None` if that node does not take part in raft.
    pub fn disk_low(&self, node: NodeId) -> Option<bool> {
        if node == self.node {
            if self.measured_ms.load(Ordering::Relaxed) + MEASUREMENT_MS_MAX <= self.now_ms() {
                self.measure_disk();
            }
            return Some(self.own.lock().disk_low);
        }
        self.current(node).filter(|p| p.phase == Phase::Member).map(|p| p.disk_low)
    }

    pub fn check_space(&self, voters: &[NodeId]) -> Result<(), NoSpace> {
        let own = self.disk_low(self.node);
        let low = |node: NodeId| if node == self.node { own } else { self.disk_low(node) };
        let with_space = voters.iter().filter(|node| low(**node) == Some(false)).count();
        match voters.iter().find(|node| low(**node) == Some(true)) {
            Some(node) if with_space <= voters.len() / 2 => Err(NoSpace::Cluster(*node)),
            _ if own == Some(true) => Err(NoSpace::Here),
            _ => Ok(()),
        }
    }

    /// Lists the nodes that were started twice, and those of `members` whose disk is nearly full.
    pub fn warnings(&self, members: &[NodeId]) -> Vec<String> {
        let conflicts = self.table.lock().conflicts(self.now_ms());
        let newest: BTreeMap<_, _> = conflicts.iter().map(|c| (c.accepted.node, c)).collect();
        let twice = newest.values().map(|c| format!("{c}; do not start the refused copy again"));
        let low = members.iter().filter(|node| self.disk_low(**node) == Some(true)).map(|node| {
            format!(
                "the disk of node {node} is nearly full; free space or inodes there, but delete \
                 nothing in its data directory; the space of deleted chats returns by itself"
            )
        });
        twice.chain(low).collect()
    }
}
