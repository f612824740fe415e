//! Versions of the program, and the feature levels that each one supports.
//!
//! A feature level names the formats that a cluster may write. A version supports its own level and
//! the one before. `RELEASING.md` explains how to add one.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// The first version of each feature level, from [`OLDEST_LEVEL`] on.
const FIRST_VERSIONS: &[Version] = &[Version(0, 2, 0), Version(0, 3, 0)];

/// The level of 0.2.0, which is the first version with stable formats.
pub const OLDEST_LEVEL: u32 = 3;

/// Why a file or a peer from before the stable formats is refused, and what to do.
pub const UNREADABLE: &str = "it is from a version before 0.2.0 whose data this version cannot read; \
     follow \"Leave an earlier version\" in docs/operations/upgrade.md";

/// The highest real feature level. Higher ones exist only in [simulated](simulate_later) versions.
pub const NEWEST_LEVEL: u32 = OLDEST_LEVEL + FIRST_VERSIONS.len() as u32 - 1;

/// Major, minor and patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(pub u32, pub u32, pub u32);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

impl FromStr for Version {
    type Err = std::num::ParseIntError;

    /// Ignores a suffix such as `-rc.1`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.split(['.', '-', '+']);
        let mut number = || parts.next().unwrap_or_default().parse::<u32>();
        Ok(Self(number()?, number()?, number()?))
    }
}

/// A feature level with its first version, so that older programs can name that version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureLevel {
    pub number: u32,
    pub since: Version,
}

impl FeatureLevel {
    /// Looks a level up. A simulated one belongs to the version that simulates it.
    pub fn new(number: u32) -> Self {
        let known = FIRST_VERSIONS.get(number.saturating_sub(OLDEST_LEVEL) as usize).copied();
        Self { number, since: known.unwrap_or_else(|| Build::later(number - NEWEST_LEVEL).version) }
    }
}

/// A program's version, and the range of feature levels that it supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    pub version: Version,
    pub level_min: u32,
    pub level_max: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionMismatch {
    #[error("version {version} is too old for feature level {level}; use version {needed}")]
    TooOld { version: Version, level: u32, needed: Version },
    #[error(
        "version {version} is too new for feature level {level}; use version {needed}, and run \
         `quorate cluster finalize-upgrade` before each further upgrade"
    )]
    TooNew { version: Version, level: u32, needed: Version },
    #[error("{UNREADABLE}")]
    Unreadable,
}

impl Build {
    /// Returns the build of this process.
    pub fn current() -> Self {
        Self::later(SIMULATED_STEPS.load(Relaxed).into())
    }

    /// Returns the build that is `steps` minor versions and feature levels after the real one.
    pub fn later(steps: u32) -> Self {
        let real: Version = env!("CARGO_PKG_VERSION").parse().expect("cargo checks versions");
        let version = if steps == 0 { real } else { Version(real.0, real.1 + steps, 0) };
        let level_max = NEWEST_LEVEL + steps;
        Self { version, level_min: (level_max - 1).max(OLDEST_LEVEL), level_max }
    }

    /// Checks that this build can work with data or peers at `level`.
    pub fn check(self, level: FeatureLevel) -> Result<(), VersionMismatch> {
        let (version, FeatureLevel { number: level, since }) = (self.version, level);
        refuse_unreadable(level.min(self.level_max))?;
        if level > self.level_max {
            return Err(VersionMismatch::TooOld { version, level, needed: since });
        }
        if level < self.level_min {
            // A process that checks another node's build may not know the next level.
            let next_is_known = level < Self::current().level_max;
            let needed = if next_is_known { FeatureLevel::new(level + 1).since } else { since };
            return Err(VersionMismatch::TooNew { version, level, needed });
        }
        Ok(())
    }
}

/// Returns the version of this process with its suffix, such as `0.2.0-dev`.
pub fn full_version() -> String {
    match env!("CARGO_PKG_VERSION_PRE") {
        "" => Build::current().version.to_string(),
        suffix => format!("{}-{suffix}", Build::current().version),
    }
}

/// Fails if data at this feature level was written by a build before 0.2.0.
pub fn refuse_unreadable(level: u32) -> Result<(), VersionMismatch> {
    if level < OLDEST_LEVEL { Err(VersionMismatch::Unreadable) } else { Ok(()) }
}

static SIMULATED_STEPS: AtomicU8 = AtomicU8::new(0);

/// Makes this process act as [`Build::later`], so that tests of upgrades need no second build.
///
/// It has no effect in release builds.
pub fn simulate_later(steps: u8) {
    if cfg!(debug_assertions) {
        SIMULATED_STEPS.store(steps, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_supports_its_own_level_and_the_one_before() {
        let check = |steps| Build::later(steps).check(FeatureLevel::new(NEWEST_LEVEL + 1));
        let next = Build::later(1).version;
        assert!(matches!(check(0), Err(VersionMismatch::TooOld { needed, .. }) if needed == next));
        assert_eq!((check(1), check(2)), (Ok(()), Ok(())));
        assert!(matches!(check(3), Err(VersionMismatch::TooNew { needed, .. }) if needed == next));
    }

    #[test]
    fn no_version_reads_unstable_formats_or_accepts_their_nodes() {
        for steps in 0..3 {
            for level in 0..OLDEST_LEVEL {
                let checked = Build::later(steps).check(FeatureLevel::new(level));
                assert_eq!(checked, Err(VersionMismatch::Unreadable));
            }
        }
        let node = Build { version: Version(0, 2, 0), level_min: 2, level_max: 2 };
        assert_eq!(node.check(FeatureLevel::new(OLDEST_LEVEL)), Err(VersionMismatch::Unreadable));
    }

    #[test]
    fn each_level_has_its_own_version_and_none_is_later_than_this_build() {
        assert!(FIRST_VERSIONS.is_sorted_by(|a, b| a < b));
        assert!(FeatureLevel::new(NEWEST_LEVEL).since <= Build::current().version);
        assert_eq!("1.20.3-rc.1".parse(), Ok(Version(1, 20, 3)));
        assert!("1.2".parse::<Version>().is_err());
    }
}
