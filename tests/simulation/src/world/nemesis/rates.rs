//! The kinds of faults, and how often each strikes in one life.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};
use strum::IntoEnumIterator;

#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumIter,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum FaultKind {
    /// Like `kill -9`, between two tasks or inside an fsync.
    Crash,
    /// A crash in which the disk loses a random part of its unsynced data.
    PowerCut,
    /// The processes stand still.
    Pause,
    /// Packets are held back in one or both directions.
    Partition,
    /// Packets take up to a second.
    Delay,
    /// All connections break.
    Reset,
    /// The write-ahead log and blocking work wait.
    DiskStall,
    /// Only a part of the reserve is left, or every write fails.
    DiskFull,
    /// One byte of a node's data changes. The next inspection replaces the node.
    Rot,
    /// The clocks of one company are up to a day wrong, and come back.
    Clock,
    /// A command ends in the middle. Operators, officers and auditors then repeat it.
    Interrupt,
}

impl FaultKind {
    /// Returns the share of lives that have this kind, and its usual weight in them.
    fn frequency(self) -> (f64, u32) {
        match self {
            Self::Crash | Self::PowerCut | Self::Partition => (0.7, 6),
            Self::Interrupt | Self::Reset => (0.6, 4),
            Self::Pause | Self::Delay | Self::DiskStall | Self::DiskFull => (0.5, 2),
            Self::Clock => (0.4, 1),
            Self::Rot => (0.2, 1),
        }
    }
}

/// The default has no faults, and one command at a time.
#[derive(Clone, Default)]
pub struct Rates {
    /// The chance that a fault follows the start of a command.
    pub fault_chance: f64,
    /// The kinds that are switched on, with their weights.
    pub kinds: Vec<(FaultKind, u32)>,
    pub at_once_max: usize,
    pub duration_ms_max: u64,
    /// The chance that somebody else acts while a command runs.
    pub overlap_chance: f64,
    /// See [`crate::machine::Conditions::lag_chance`].
    pub lag_chance: f64,
}

impl Rates {
    pub fn draw(seed: u64) -> Self {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let kinds = FaultKind::iter().filter_map(|kind| {
            let (share, weight) = kind.frequency();
            rng.random_bool(share).then(|| (kind, weight * rng.random_range(1..=3)))
        });
        Self {
            kinds: kinds.collect(),
            fault_chance: rng.random_range(0.1..0.5),
            at_once_max: rng.random_range(1..=4),
            duration_ms_max: *[1_000, 5_000, 5_000, 30_000].choose(rng).unwrap(),
            overlap_chance: rng.random_range(0.02..0.2),
            lag_chance: *[0.0, 0.02, 0.2].choose(rng).unwrap(),
        }
    }

    /// Returns the chance that a fault of this kind follows the start of a command.
    pub fn chance_of(&self, kind: FaultKind) -> f64 {
        let total: u32 = self.kinds.iter().map(|(_, weight)| weight).sum();
        let found = self.kinds.iter().find(|(other, _)| *other == kind);
        found.map_or(0.0, |(_, weight)| self.fault_chance * f64::from(*weight) / f64::from(total))
    }
}
