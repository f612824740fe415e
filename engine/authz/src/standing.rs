//! The status of a device or member at one moment.
//!
//! Decisions about grants, membership and deletions use these types instead of stored rows.

use quorate_core::types::{EPOCHS_MAX, EpochNo, KeyTerms, WallMs};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceStanding {
    /// May act for the account, with this Ed25519 key.
    Live { public: [u8; 32] },
    /// Can be renewed.
    Expired,
    /// Can never be used again.
    Revoked,
    /// Not a device of the account according to the statements received here.
    Unknown,
}

impl DeviceStanding {
    /// Returns the key of a live device.
    pub fn live(&self) -> Option<&[u8; 32]> {
        match self {
            DeviceStanding::Live { public } => Some(public),
            _ => None,
        }
    }
}

/// A member's role, ordered by increasing rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Can read and leave, and write except in a channel.
    Member,
    /// Can also add, remove and invite members, change the profile, and make the chat public.
    Admin,
    /// Can also demote and remove admins.
    Creator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberStanding {
    /// May read `from_epoch` and later epochs, unless they are dated before `since_ms`.
    Member { role: Role, from_epoch: EpochNo, since_ms: WallMs },
    /// The chat is known, the account is not in it.
    NotMember,
    /// The chat's genesis statement has not arrived here.
    UnknownChat,
    /// Two statements have the same number. The chain is halted and its members count as unknown.
    Forked,
    /// The account is not in the chat, but may read content within the same limits.
    Subscriber { from_epoch: EpochNo, since_ms: WallMs },
    /// A member that may read no epoch.
    Bot { role: Role },
}

impl MemberStanding {
    /// Returns the first epoch that a member or subscriber may read.
    pub fn first_epoch(self) -> Option<EpochNo> {
        self.history().map(|(from_epoch, _)| from_epoch)
    }

    /// Returns the first epoch and the earliest date that a member or subscriber may read.
    ///
    /// A bot has a history, because it is in the chat, but that has no epoch.
    pub fn history(self) -> Option<(EpochNo, WallMs)> {
        match self {
            Self::Member { from_epoch, since_ms, .. }
            | Self::Subscriber { from_epoch, since_ms } => Some((from_epoch, since_ms)),
            Self::Bot { .. } => Some((EPOCHS_MAX, 0)),
            Self::NotMember | Self::UnknownChat | Self::Forked => None,
        }
    }

    /// Whether the account's history includes a key of this epoch.
    pub fn includes(self, epoch: EpochNo, terms: &KeyTerms) -> bool {
        self.history().is_some_and(|(first, since_ms)| epoch >= first && !terms.is_before(since_ms))
    }
}
