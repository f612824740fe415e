//! Measures a disk's free space and inodes, so that a node stops writing before they are gone.
//!
//! Each disk has a *reserve*. New data may not use it. It is left for elections, and for small
//! writes that must not be refused, such as freezes and revocations.

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

const RESERVE_BYTES_MIN: u64 = 32 << 20;
const RESERVE_BYTES_MAX: u64 = 512 << 20;
/// Enough for a new snapshot of every group, and for log segments that fill the reserve.
pub const RESERVE_INODES: u64 = 128;
/// The size of the stores' caches that even the smallest disk allows.
const SMALL_DISK_CACHE_BYTES: u64 = 32 << 20;
const START_BYTES_MIN: u64 = 1 << 20;
const START_INODES_MIN: u64 = 4;

/// The sum of all [`Reservation`]s of this process.
static RESERVED_BYTES: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// `None` if the file system has no fixed number of inodes.
    pub free_inodes: Option<u64>,
}

impl Space {
    /// Measures the file system of `dir`. Returns `None` if it reports no size.
    pub fn of(dir: &Path) -> Option<Self> {
        if let Some(simulator) = quorate_platform::simulator() {
            let (total_bytes, free_bytes) = simulator.disk_bytes();
            return Some(Self { total_bytes, free_bytes, free_inodes: None });
        }
        let disk = rustix::fs::statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
        Some(Self {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            free_inodes: (disk.f_files > 0).then_some(disk.f_favail),
        })
    }

    pub fn has(self, bytes: u64, inodes: u64) -> bool {
        self.free_bytes >= bytes && self.free_inodes.is_none_or(|free| free >= inodes)
    }

    fn reserve_bytes(self) -> u64 {
        let tenth = self.total_bytes / 10;
        tenth.clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX).min(self.total_bytes / 3)
    }

    /// The bytes of rows that a store may buffer, so that their pages fit into the reserve.
    ///
    /// A row may need a page that is several times its size. The reserve is at least a tenth of
    /// a disk of up to 5 GiB.
    pub(crate) fn buffered_bytes_max(self) -> u64 {
        self.total_bytes / 256
    }

    /// The size of all stores' caches together. Half of it may be pages that are not written yet.
    pub(crate) fn cache_bytes_max(self) -> usize {
        usize::try_from(SMALL_DISK_CACHE_BYTES.max(self.total_bytes / 16)).unwrap_or(usize::MAX)
    }

    /// The free bytes that new data may use.
    pub(crate) fn usable_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes())
    }

    /// Whether only the reserve is left.
    pub fn is_low(self) -> bool {
        !self.has(self.reserve_bytes(), RESERVE_INODES)
    }

    /// Whether a quarter of the reserve is used, too.
    pub fn is_very_low(self) -> bool {
        !self.has(self.reserve_bytes() / 4 * 3, RESERVE_INODES / 4 * 3)
    }

    /// Whether a node would fail at its first writes.
    pub fn is_full(self) -> bool {
        !self.has(START_BYTES_MIN, START_INODES_MIN)
    }

    /// Compaction may use half of the reserve, because it frees space afterwards.
    fn allows_compaction(self, bytes: u64) -> bool {
        self.has(bytes.saturating_add(self.reserve_bytes() / 2), RESERVE_INODES / 2)
    }
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB", self.free_bytes >> 20)?;
        if let Some(inodes) = self.free_inodes {
            write!(f, " and {inodes} inodes")?;
        }
        f.write_str(" are free")
    }
}

/// Space for a snapshot or a rewrite of the log, so that concurrent ones do not count on the same.
pub(crate) struct Reservation(u64);

impl Reservation {
    /// Returns `None` if `bytes` more do not fit into `dir`.
    pub(crate) fn new(dir: &Path, bytes: u64) -> Option<Self> {
        let all = RESERVED_BYTES.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let reservation = Self(bytes);
        Space::of(dir).is_none_or(|space| space.allows_compaction(all)).then_some(reservation)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        RESERVED_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_follows_the_size_of_the_disk_and_includes_inodes() {
        for (total_mib, reserve_mib) in [(60u64, 20u64), (200, 32), (1_000, 100), (1 << 20, 512)] {
            let (total_bytes, free_bytes) = (total_mib << 20, reserve_mib << 20);
            let space = Space { total_bytes, free_bytes, free_inodes: None };
            assert!(!space.is_low());
            assert!(Space { free_bytes: free_bytes - 1, ..space }.is_low());
            assert!(Space { free_inodes: Some(RESERVE_INODES - 1), ..space }.is_low());
            assert!(!Space { free_bytes: free_bytes / 4 * 3, ..space }.is_very_low());
            assert!(Space { free_bytes: free_bytes / 4 * 3 - 1, ..space }.is_very_low());
            assert!(space.allows_compaction(free_bytes / 2));
            assert!(!space.allows_compaction(free_bytes / 2 + 1));
        }
    }
}
