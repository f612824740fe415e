//! The statement that sets up a roster: its officers and its waiting times.

use super::order::COOL_OFF_MS_MIN;
use super::{Floor, OfficerKey, OfficerRefusal, Statement};
use crate::canonical::canonical;
use crate::envelope::Envelope;
use crate::identity::{RECOVERY_WAIT_MS_MAX, RECOVERY_WAIT_MS_MIN};
use quorate_core::types::{CustodianId, WallMs};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Officer {
    /// 1 to [`NAME_BYTES_MAX`](super::NAME_BYTES_MAX) bytes, unique in the roster.
    pub name: String,
    pub public: OfficerKey,
}

/// Appoints a custodian's officers. Every officer in it signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bootstrap {
    pub custodian: CustodianId,
    /// [`OFFICERS_MIN`](super::OFFICERS_MIN) to [`OFFICERS_MAX`](super::OFFICERS_MAX).
    pub officers: Vec<Officer>,
    /// How many must agree; 2 to [`quorum_max`](super::quorum_max).
    pub quorum: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor: Option<Floor>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits: Option<Waits>,
    /// Present if these officers replace others who have lost their quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RosterRecovery>,
}

/// Binds a recovery to one roster and a deadline, so that it cannot be replayed or saved for later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RosterRecovery {
    /// The [`Roster::version`](super::Roster::version) to replace.
    pub replaces: u64,
    pub expires_ms: WallMs,
}

impl Bootstrap {
    pub fn read(envelope: &Envelope) -> Result<Self, OfficerRefusal> {
        match Statement::read(envelope)? {
            Statement::Bootstrap(bootstrap) => Ok(bootstrap),
            _ => Err(OfficerRefusal::Type("bootstrap of officers")),
        }
    }

    /// Returns the hash by which other custodians endorse it: that of its statement.
    pub fn hash(&self) -> [u8; 32] {
        Envelope::unsigned(canonical(&Statement::Bootstrap(self.clone()))).hash()
    }
}

/// Longest waiting period that officers can set.
pub const WAIT_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;

/// Waiting periods at a custodian. An absent value stays unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Waits {
    /// An approved order, before its first release: [`COOL_OFF_MS_MIN`] to [`WAIT_MS_MAX`].
    #[serde(default)]
    pub cool_off_ms: Option<u64>,
    /// A recovery that begins later: [`RECOVERY_WAIT_MS_MIN`] to [`RECOVERY_WAIT_MS_MAX`].
    #[serde(default)]
    pub recovery_ms: Option<u64>,
}

impl Waits {
    pub(super) fn check(&self) -> Result<(), OfficerRefusal> {
        let each = [
            ("the cool-off of orders", self.cool_off_ms, COOL_OFF_MS_MIN, WAIT_MS_MAX),
            (
                "the wait of recoveries",
                self.recovery_ms,
                RECOVERY_WAIT_MS_MIN,
                RECOVERY_WAIT_MS_MAX,
            ),
        ];
        for (what, wait, min, max) in each {
            if wait.is_some_and(|ms| !(min..=max).contains(&ms)) {
                return Err(OfficerRefusal::Action(format!("{what} must be {min} to {max} ms")));
            }
        }
        if *self == Self::default() {
            return Err(OfficerRefusal::Action("it sets no wait".into()));
        }
        Ok(())
    }
}
