//! Computes how far a deletion has come from the state of its keys.
//!
//! The home uses this for its replies, and a client for the attestations that it has verified.

use crate::api::schema;
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, KeyEpoch, KeyId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use utoipa::ToSchema;

/// How far a deletion has come. From `hidden` on, each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeletionLevel {
    /// An admin cancelled it while it was pending. It hides and destroys nothing.
    Cancelled,
    /// The home does not show the content, but an admin can still cancel the deletion.
    Pending,
    /// The home no longer shows the content.
    Hidden,
    /// The custodians that have not attested the destruction of the old keys cannot open them.
    Unreadable,
    /// All custodians destroyed their shares, and the keys that protected copies of them.
    Purged,
}

impl fmt::Display for DeletionLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cancelled => "cancelled",
            Self::Pending => "pending",
            Self::Hidden => "hidden",
            Self::Unreadable => "unreadable",
            Self::Purged => "purged",
        })
    }
}

/// The step that the home is at with an old key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyStage {
    /// The statement does not open this key, so a later one must name its epoch.
    AwaitingStatement,
    /// It works through the epochs of a cleared or deleted chat.
    Ending,
    /// It collects further deletions in this epoch.
    Collecting,
    /// It needs the old key, and the sealing keys of enough custodians.
    Opening,
    /// It needs enough custodians to store the new key.
    Splitting,
    /// It waits until all of its voting nodes have stored the switch to the new key.
    Replicating,
    /// It waits for a backup that has the switch to the new key.
    AwaitingBackup,
    /// It has asked the custodians to destroy the old key.
    Erasing,
}

/// What became of one custodian's share of an old key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum ShareStatus {
    /// The custodian has not answered.
    Pending,
    /// It lacks a share of the new key, so it destroys the old one only after a day.
    Deferred,
    /// It got the statement of a pending deletion less than 24 hours ago.
    Waiting,
    /// It destroys nothing until it is thawed.
    Frozen,
    /// Its officers have put the chat on legal hold.
    Held,
    /// The home or the signer has used up the keys that this custodian destroys in a day.
    OverBudget,
    /// Its officers have cancelled the erasure. A later statement starts it again.
    Cancelled,
    /// It does not accept the statement.
    Refused,
    /// It was declared lost, and will never attest.
    Lost,
    /// It attested the destruction at this time, Unix milliseconds.
    Destroyed { at_ms: u64 },
    /// It has since destroyed the wrapping and sealing keys of that time, too.
    Purged { at_ms: u64 },
}

impl ShareStatus {
    /// Returns when the share was destroyed, if it was.
    pub fn destroyed_ms(self) -> Option<u64> {
        match self {
            Self::Destroyed { at_ms } | Self::Purged { at_ms } => Some(at_ms),
            _ => None,
        }
    }
}

/// A data key that can decrypt deleted content, and therefore has to be destroyed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OldKey {
    /// The number of its epoch. For an admin key, `{"admin": number}`.
    #[schema(schema_with = crate::api::any_json)]
    pub epoch: KeyEpoch,
    #[schema(value_type = schema::Hex16)]
    pub key_id: KeyId,
    /// The policy that it was split under: its canonical form, in hex.
    #[schema(value_type = String)]
    #[serde(with = "canonical_hex")]
    pub policy: Policy,
    pub stage: KeyStage,
    /// By custodian. A custodian of the policy that is missing here is `pending`.
    #[schema(value_type = BTreeMap<String, ShareStatus>)]
    pub shares: BTreeMap<CustodianId, ShareStatus>,
    /// The fault tolerance of the epoch's new key, if it is below the write margin.
    pub reduced_fault_tolerance: Option<u32>,
    /// Shares from before a move, or from an unfinished one, that may also exist.
    #[serde(default)]
    pub other_splits: Vec<OtherSplit>,
}

/// The custodians that may hold shares of an old key under another policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OtherSplit {
    /// Its canonical form, in hex.
    #[schema(value_type = String)]
    #[serde(with = "canonical_hex")]
    pub policy: Policy,
    #[schema(value_type = Vec<String>)]
    pub holders: BTreeSet<CustodianId>,
}

impl OldKey {
    /// Returns the custodians that have to destroy a share.
    pub fn custodians(&self) -> BTreeSet<CustodianId> {
        self.statuses().map(|(c, _)| c.clone()).collect()
    }

    pub(super) fn opens(&self, set: &BTreeSet<CustodianId>) -> bool {
        self.policy.satisfied_by(set)
            || self.other_splits.iter().any(|s| s.policy.satisfied_by(&(set & &s.holders)))
    }

    /// Returns each of these custodians with the status of its share.
    pub fn statuses(&self) -> impl Iterator<Item = (&CustodianId, ShareStatus)> {
        let status = |c| self.shares.get(c).copied().unwrap_or(ShareStatus::Pending);
        let others = self.other_splits.iter().flat_map(|split| &split.holders);
        let all: BTreeSet<_> = self.policy.identities().keys().chain(others).collect();
        all.into_iter().map(move |c| (c, status(c)))
    }

    /// Returns the custodians that have not attested the destruction.
    pub fn remaining(&self) -> BTreeSet<CustodianId> {
        self.remaining_at(u64::MAX)
    }

    fn remaining_at(&self, time_ms: u64) -> BTreeSet<CustodianId> {
        let kept = self.statuses().filter(|(_, s)| s.destroyed_ms().is_none_or(|at| at > time_ms));
        kept.map(|(c, _)| c.clone()).collect()
    }

    /// Whether the key can be computed if old disks of these custodians come back.
    ///
    /// A purge does not help here: an old disk has the wrapping keys of its time.
    pub fn opens_with(&self, returned: &BTreeSet<CustodianId>) -> bool {
        let set = &self.remaining() | returned;
        self.opens(&set) || self.other_splits.iter().any(|s| s.policy.satisfied_by(&set))
    }

    /// Returns the time of the attestation that left too few shares, Unix milliseconds.
    pub fn unreadable_ms(&self) -> Option<u64> {
        let times = self.statuses().filter_map(|(_, s)| s.destroyed_ms());
        times.filter(|at| !self.opens(&self.remaining_at(*at))).min()
    }

    pub fn level(&self) -> DeletionLevel {
        if self.statuses().all(|(_, s)| matches!(s, ShareStatus::Purged { .. })) {
            DeletionLevel::Purged
        } else if self.opens(&self.remaining()) {
            DeletionLevel::Hidden
        } else {
            DeletionLevel::Unreadable
        }
    }
}

/// Returns the lowest level of these keys. Without a key, nothing was destroyed.
pub fn level_of(keys: &[OldKey]) -> DeletionLevel {
    keys.iter().map(OldKey::level).min().unwrap_or(DeletionLevel::Hidden)
}

/// Lists what keeps the keys that are at `level` from reaching the next one.
pub(super) fn obstacles(keys: &[OldKey], level: DeletionLevel) -> Vec<String> {
    let mut steps = BTreeSet::new();
    let mut custodians = BTreeMap::<_, BTreeSet<&str>>::new();
    for key in keys.iter().filter(|key| key.level() == level) {
        let step = step_awaited(key.stage);
        steps.extend(step);
        let is_awaited = |status| step.is_none() || status == ShareStatus::Frozen;
        for (custodian, status) in key.statuses().filter(|(_, status)| is_awaited(*status)) {
            if let Some(words) = share_awaited(status, level) {
                custodians.entry(words).or_default().insert(custodian.as_str());
            }
        }
    }
    let named = custodians.into_iter().map(|((before, after), names)| {
        format!("{before}{}{after}", Vec::from_iter(names).join(", "))
    });
    steps.into_iter().map(str::to_owned).chain(named).collect()
}

fn step_awaited(stage: KeyStage) -> Option<&'static str> {
    Some(match stage {
        KeyStage::AwaitingStatement => {
            "the next deletion in that epoch, or a member's `quorate deletion retry` (with --since if it is old)"
        }
        KeyStage::Ending => "the home to work through the chat's epochs",
        KeyStage::Collecting => "the end of the collection window",
        KeyStage::Opening => {
            "enough custodians to release the old key and to accept a new one (if they refuse, a member can retry the deletion)"
        }
        KeyStage::Splitting => "enough custodians to store the new key",
        KeyStage::Replicating => {
            "every home node to store the switch to the new key (at most a day)"
        }
        KeyStage::AwaitingBackup => "the home's next backup (at most a day)",
        KeyStage::Erasing => return None,
    })
}

/// Returns the words before and after the custodians' names.
fn share_awaited(
    status: ShareStatus,
    level: DeletionLevel,
) -> Option<(&'static str, &'static str)> {
    Some(match status {
        ShareStatus::Pending => ("", " (no answer yet)"),
        ShareStatus::Deferred => ("", " (without a share of the new key, it takes a day)"),
        ShareStatus::Waiting => ("", " (24 hours have not passed since it got the statement)"),
        ShareStatus::Frozen => ("", " (frozen)"),
        ShareStatus::Held => ("", " (held: the chat is on legal hold)"),
        ShareStatus::OverBudget => ("", " (the daily budget for erasures is used up)"),
        ShareStatus::Cancelled => ("", " (cancelled by its officers: retry the deletion)"),
        ShareStatus::Refused => (
            "",
            " (refused the statement: retry the deletion; for a whole chat, run `quorate chat announce` first)",
        ),
        ShareStatus::Lost => ("", " (lost or no longer trusted: never counted as purged)"),
        ShareStatus::Destroyed { .. } if level == DeletionLevel::Unreadable => {
            ("the wrapping and sealing keys of ", " to be replaced")
        }
        ShareStatus::Destroyed { .. } | ShareStatus::Purged { .. } => return None,
    })
}

mod canonical_hex {
    use quorate_core::policy::Policy;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(policy: &Policy, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&hex::encode(policy.canonical()))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Policy, D::Error> {
        let bytes = hex::decode(String::deserialize(d)?).map_err(D::Error::custom)?;
        Policy::from_canonical(&bytes).map_err(D::Error::custom)
    }
}
