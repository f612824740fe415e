//! A key's terms: the date and the rounds that decide which grants and mandates open it.
//!
//! The home seals them into each share at the key split, and they never change. Custodians can take
//! its word: a home that lied at the split has known the key ever since.

use super::{EPOCHS_MAX, EpochNo, WallMs};
use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The largest integer that every JSON parser reads exactly.
const JSON_INTEGER_MAX: u64 = (1 << 53) - 1;

/// How long after its date a key opens without being named by [`Dates`].
pub const RECENT_MS: u64 = 30 * DAY_MS;
/// How far a key's date may be ahead of the time at which it is judged.
pub const DATE_AHEAD_MS_MAX: u64 = DAY_MS;
/// The epoch that holds a chat's profile and nothing else. Its keys have no date and no expiry.
///
/// It is the last number, so every reader's first epoch includes it, and a `clear` spares it.
pub const PROFILE_EPOCH: EpochNo = EPOCHS_MAX - 1;

/// A number that rises with each replacement of an epoch's key. Keys have at least 1.
pub type Round = u64;
/// Rounds stop rising here.
pub const ROUND_MAX: Round = JSON_INTEGER_MAX;

/// Decides which grants and mandates open a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyTerms {
    /// When its epoch began. `None` for [`PROFILE_EPOCH`], and in a chat of the kind `settings`.
    pub date_ms: Option<WallMs>,
    /// A deletion statement opens the key only if it names this round or a later one.
    pub round: Round,
    /// Replaces `round` for a pending deletion.
    pub pending_round: Round,
}

/// The dates of keys that a user has asked for, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Dates {
    /// Inclusive.
    pub from: u64,
    /// Exclusive.
    pub to: u64,
}

impl Dates {
    /// Includes every key.
    pub const ALL: Self = Self { from: 0, to: JSON_INTEGER_MAX };

    /// Whether a device may sign these dates.
    pub fn is_valid(&self) -> bool {
        self.from < self.to && self.to <= JSON_INTEGER_MAX
    }

    /// Whether they include a key of this date.
    pub fn contains(&self, date_ms: WallMs) -> bool {
        (self.from..self.to).contains(&(date_ms / 1000))
    }
}

/// Why a key's date lets it open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyAge {
    /// It has no date.
    Undated,
    /// It is younger than [`RECENT_MS`].
    Recent,
    /// It opens only because a user named its date.
    Old,
}

impl KeyTerms {
    /// Returns the terms of an epoch's first key.
    pub const fn first(date_ms: Option<WallMs>) -> Self {
        Self { date_ms, round: 1, pending_round: 1 }
    }

    /// Returns why the key opens at `now_ms` for a user who named `old`, or `None` if it does not.
    pub fn reach(&self, now_ms: WallMs, old: Option<Dates>) -> Option<KeyAge> {
        let Some(date_ms) = self.date_ms else { return Some(KeyAge::Undated) };
        if now_ms.saturating_sub(date_ms) < RECENT_MS && !self.is_ahead_of(now_ms) {
            return Some(KeyAge::Recent);
        }
        old.filter(|old| old.contains(date_ms)).map(|_| KeyAge::Old)
    }

    /// Whether the date is more than [`DATE_AHEAD_MS_MAX`] after `now_ms`.
    pub fn is_ahead_of(&self, now_ms: WallMs) -> bool {
        self.date_ms.is_some_and(|date_ms| date_ms.saturating_sub(now_ms) > DATE_AHEAD_MS_MAX)
    }

    /// Whether the key is dated before `since_ms`. A key without a date never is.
    pub fn is_before(&self, since_ms: WallMs) -> bool {
        self.date_ms.is_some_and(|date_ms| date_ms < since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_boundary_holds_to_the_millisecond() {
        let (now_ms, old) = (100 * DAY_MS, Some(Dates { from: 5, to: 7 }));
        for (date_ms, age) in [
            (4_999, None),
            (5_000, Some(KeyAge::Old)),
            (6_999, Some(KeyAge::Old)),
            (7_000, None),
            (70 * DAY_MS, None),
            (70 * DAY_MS + 1, Some(KeyAge::Recent)),
            (101 * DAY_MS, Some(KeyAge::Recent)),
            (101 * DAY_MS + 1, None),
        ] {
            let terms = KeyTerms::first(Some(date_ms));
            assert_eq!(terms.reach(now_ms, old), age, "{date_ms}");
            assert_eq!(terms.reach(now_ms, None), age.filter(|age| *age != KeyAge::Old));
            assert_eq!(terms.reach(now_ms, Some(Dates::ALL)), age.or(Some(KeyAge::Old)));
        }
        assert_eq!(KeyTerms::first(None).reach(now_ms, None), Some(KeyAge::Undated));
    }
}
