//! Divides the bytes of an account's history, so that no signer can use up those of another.
//!
//! A statement pays the most that it can ever add to the stored history. A new device also pays for
//! its revocations, and a recovery or announcement for its veto. Sizes are upper bounds for both
//! the encoding and the decoder's limit.

use super::{
    ACCOUNT_STATEMENTS_MAX, AccountChange, AccountHistory, Intent, KEEPS_MAX, Restrictions,
};
use quorate_core::types::table::ROW_BYTES_MAX;

/// The end of [`Room::Changes`], which only regular renewals can use.
pub(super) const RENEWALS_BYTES: usize = 4_096 * statement_bytes(1);
/// How far vouched statements can exceed all rooms together, because custodians race to fill them.
pub(super) const EXCESS_BYTES_MAX: usize = 3 << 20;
/// What each week of an account's age adds to [`Room::AnnouncedWithCode`]: one announcement.
///
/// It comes out of the excess, which lasts for 80 years at this rate.
pub(super) const WEEKLY_BYTES: usize = statement_bytes(3) + ANNOUNCED_BYTES;
/// A key, an id or a name, with its length.
const ID_BYTES: usize = 40;
/// A restriction's hash and position.
const RESTRICTION_BYTES: usize = ID_BYTES + 8;
const VETO_BYTES: usize = RESTRICTION_BYTES + 2 * ID_BYTES;
/// An announcement in the account's state, and its veto.
const ANNOUNCED_BYTES: usize = 4 * ID_BYTES + VETO_BYTES;
/// A list of kept devices, and three revocations: the first, one that takes unknown devices off the
/// list, and one that takes this device off another's list.
const REVOKED_BYTES: usize = (2 + KEEPS_MAX) * ID_BYTES + 3 * RESTRICTION_BYTES;
/// A device in the state, the end of its access and of its veto, and its first `Intent::Close`.
const DEVICE_BYTES: usize = 4 * ID_BYTES + 2 * REVOKED_BYTES + statement_bytes(3) + ANNOUNCED_BYTES;

const _: () = assert!(ROW_BYTES_MAX / DEVICE_BYTES <= Restrictions::REVOKED_MAX);
const _: () =
    assert!(ROW_BYTES_MAX / (statement_bytes(1) + VETO_BYTES) <= Restrictions::VETOED_MAX);
// The last term is for the settings, a pending recovery and the closing.
const _: () = assert!(
    Room::Changes.capacity()
        + Room::Recoveries.capacity()
        + Room::Code.capacity()
        + Room::Announced.capacity()
        + Room::AnnouncedWithCode.capacity()
        + EXCESS_BYTES_MAX
        + (64 << 10)
        <= ROW_BYTES_MAX
);

/// A part of the history. The variants say who can fill it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    /// A device together with an authority.
    Changes,
    /// Two independent authorities.
    Recoveries,
    /// The recovery code together with an authority.
    Code,
    /// A device together with an authority, at any rate, in order to close, leave or delete.
    Announced,
    /// The recovery code together with a device and an authority.
    AnnouncedWithCode,
}

impl Room {
    pub(super) const ALL: [Self; 5] =
        [Self::Changes, Self::Recoveries, Self::Code, Self::Announced, Self::AnnouncedWithCode];

    pub(super) fn of(change: &AccountChange) -> Self {
        use AccountChange::{Announce, RecoverBegin, RecoverFinish, RecoverWithCode};
        match change {
            RecoverBegin { .. } | RecoverFinish { .. } => Self::Recoveries,
            RecoverWithCode { .. } => Self::Code,
            Announce { code: Some(_), .. } => Self::AnnouncedWithCode,
            Announce { intent: Intent::Close | Intent::Chat { .. }, .. } => Self::Announced,
            _ => Self::Changes,
        }
    }

    pub(super) const fn capacity(self) -> usize {
        match self {
            Self::Changes => ACCOUNT_STATEMENTS_MAX * statement_bytes(1) + RENEWALS_BYTES,
            Self::Recoveries | Self::Code => 1 << 20,
            Self::Announced | Self::AnnouncedWithCode => 480 << 10,
        }
    }

    pub(super) fn used(self, history: &AccountHistory) -> usize {
        let changes = history.links.iter().map(|link| &link.change);
        changes.filter(|change| Self::of(change) == self).map(price).sum()
    }
}

/// Returns the size of a statement whose change has `ids` ids. A fork stores the change twice.
const fn statement_bytes(ids: usize) -> usize {
    const FIXED_BYTES: usize = 226;
    FIXED_BYTES + 2 * ids * ID_BYTES
}

pub(super) fn price(change: &AccountChange) -> usize {
    use AccountChange::*;
    let (ids, deposit) = match change {
        AddDevice { .. } | RecoverFinish { .. } => (2, DEVICE_BYTES),
        // It can make a closing void, after which the next one is free again.
        RecoverWithCode { drop, .. } => (3 + drop.len(), DEVICE_BYTES + statement_bytes(1)),
        RecoverBegin { providers, .. } => {
            let ids = providers.values().map(|issuer| 3 + issuer.len() / ID_BYTES);
            (1 + ids.sum::<usize>(), VETO_BYTES)
        }
        Announce { intent: Intent::Authorities { authorities }, .. } => {
            (3 + authorities.len(), ANNOUNCED_BYTES + authorities.len() * ID_BYTES)
        }
        Announce { .. } => (3, ANNOUNCED_BYTES),
        SetAuthorities { authorities } => (authorities.len(), 0),
        SetCode { .. } => (3, 0),
        Renew { .. } | Close => (1, 0),
        SetInactivity { .. } | SetRestricted { .. } | SetRecovery { .. } => (1, 0),
    };
    statement_bytes(ids) + deposit
}
