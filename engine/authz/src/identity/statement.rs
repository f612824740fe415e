//! Payloads of account statements.

use crate::envelope::{Envelope, PAYLOAD_BYTES_MAX};
use quorate_core::crypto::labels;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{
    AccountId, AuthorityId, DeploymentId, DeviceId, HomeId, Nonce, PublicKey, StatementHash, WallMs,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Bound for the lists of an [`AccountChange`]. The rules allow fewer, and explain their refusal.
pub(super) const CHANGE_ITEMS_MAX: usize = 1024;

pub fn device_id(public: &PublicKey) -> DeviceId {
    DeviceId(blake3::derive_key(labels::DEVICE_ID, &public.0))
}

/// Derives an account's id from its genesis statement.
pub fn account_id(envelope: &Envelope) -> AccountId {
    AccountId(blake3::derive_key(labels::ACCOUNT_GENESIS, envelope.payload.as_bytes()))
}

/// The payload of an envelope signed under [`labels::SIGN_ACCOUNT`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AccountPayload {
    Genesis(AccountGenesis),
    Statement(AccountStatement),
}

/// Statement 0 of an account's chain.
///
/// Signed by its device, one of its authorities, and the secret and code that it names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountGenesis {
    pub deployment: DeploymentId,
    /// The home of the account's region, where its new chats go. It works at every home.
    pub home: HomeId,
    /// The 1 to 8 authorities that confirm the owner's identity.
    pub authorities: BTreeSet<AuthorityId>,
    pub device: PublicKey,
    /// When the device expires, at most 30 days after `created_ms`.
    pub expires_ms: WallMs,
    /// Ed25519 key that the client derives from the account secret by Argon2id.
    pub secret: Option<PublicKey>,
    /// Ed25519 key that the client derives from the recovery code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<PublicKey>,
    pub created_ms: WallMs,
    /// Makes the account id unique.
    pub nonce: Nonce,
}

/// A later statement of an account's chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountStatement {
    pub account: AccountId,
    pub number: u64,
    pub previous: StatementHash,
    pub at_ms: WallMs,
    pub change: AccountChange,
}

/// What a statement changes, and who has to sign it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AccountChange {
    /// Signed by an authority, a live device and the new device.
    AddDevice { public: PublicKey, expires_ms: WallMs },
    /// Signed by an authority and the device itself, which may have expired.
    Renew { device: DeviceId, expires_ms: WallMs },
    /// Permanent. Signed by any live device or any authority.
    Revoke { device: DeviceId },
    /// Signed by the new device, the account secret if set, and two authorities of different
    /// entities and providers, neither of which runs a home.
    RecoverBegin {
        public: PublicKey,
        /// For each authority that relies on a login: the issuer of that login.
        #[serde(default)]
        #[serde(with = "AtMost::<CHANGE_ITEMS_MAX, AtMost<PAYLOAD_BYTES_MAX>>")]
        providers: BTreeMap<AuthorityId, String>,
    },
    /// Cancels a pending recovery. Signed by any live device.
    Veto,
    /// Signed by the new device and an authority, after the waiting period.
    RecoverFinish { public: PublicKey, expires_ms: WallMs },
    /// Signed by a live device, an authority, and the old and new secrets if they exist.
    SetSecret { public: Option<PublicKey> },
    /// Replaces the set. Signed by a live device, one old authority and every new one, and by the
    /// recovery code if it removes an authority.
    SetAuthorities {
        #[serde(with = "AtMost::<CHANGE_ITEMS_MAX>")]
        authorities: BTreeSet<AuthorityId>,
    },
    /// Permanent. Signed by a live device, an authority, and the account secret if set.
    Close,
    /// Sets after how long an absence the account closes. Signed like `Close`.
    SetInactivity { months: u8 },
    /// Sets whether keys are refused for searches. Signed by a live device and an authority.
    SetRestricted { restricted: bool },
    /// Adds a device at once, and replaces the code. Signed by that device, an authority and both codes.
    RecoverWithCode {
        public: PublicKey,
        expires_ms: WallMs,
        code: PublicKey,
        next_code: PublicKey,
        /// Devices that are revoked in the same step, so that they cannot revoke the new one.
        #[serde(with = "AtMost::<CHANGE_ITEMS_MAX>")]
        revoke: BTreeSet<DeviceId>,
    },
    /// Starts the wait for a `SetCode` without the present code.
    ///
    /// Signed by `device`, an authority, the next code, and the account secret if set.
    AnnounceCode { device: DeviceId, code: Option<PublicKey>, next_code: PublicKey },
    /// Signed by a live device, an authority and both codes; or, after the wait of an announcement,
    /// by its device and an authority.
    SetCode { code: Option<PublicKey>, next_code: PublicKey },
}

impl AccountChange {
    /// Returns the name used in log entries.
    pub fn name(&self) -> &'static str {
        self.into()
    }

    /// Returns the affected device.
    pub fn device(&self) -> Option<DeviceId> {
        match self {
            AccountChange::AddDevice { public, .. }
            | AccountChange::RecoverBegin { public, .. }
            | AccountChange::RecoverWithCode { public, .. }
            | AccountChange::RecoverFinish { public, .. } => Some(device_id(public)),
            AccountChange::Renew { device, .. }
            | AccountChange::Revoke { device }
            | AccountChange::AnnounceCode { device, .. } => Some(*device),
            _ => None,
        }
    }

    /// Returns the key and the expiry of the device that gets access.
    pub fn added(&self) -> Option<(PublicKey, WallMs)> {
        match self {
            AccountChange::AddDevice { public, expires_ms }
            | AccountChange::RecoverFinish { public, expires_ms }
            | AccountChange::RecoverWithCode { public, expires_ms, .. } => {
                Some((*public, *expires_ms))
            }
            _ => None,
        }
    }

    /// Returns the devices that the change names for revocation.
    pub fn revoked(&self) -> BTreeSet<DeviceId> {
        match self {
            AccountChange::Revoke { device } => BTreeSet::from([*device]),
            AccountChange::RecoverWithCode { revoke, .. } => revoke.clone(),
            _ => BTreeSet::new(),
        }
    }

    /// Returns the recovery code that the change replaces, and the next one.
    pub fn replaced_code(&self) -> Option<(Option<PublicKey>, PublicKey)> {
        match *self {
            AccountChange::RecoverWithCode { code, next_code, .. } => Some((Some(code), next_code)),
            AccountChange::SetCode { code, next_code } => Some((code, next_code)),
            _ => None,
        }
    }

    pub(super) fn is_about_code(&self) -> bool {
        self.replaced_code().is_some() || matches!(self, AccountChange::AnnounceCode { .. })
    }

    /// Whether the change counts on every branch of a fork, because its position does not matter.
    pub fn merges(&self) -> bool {
        self.removes_rights() || self.is_about_code() || matches!(self, AccountChange::Renew { .. })
    }

    /// Whether only the account's own home may give the change its number.
    ///
    /// Two such changes with one number would dispute or override each other. The others keep an
    /// account usable and safe while its home is down, so every home takes them.
    pub fn needs_own_home(&self) -> bool {
        use AccountChange::{Close, RecoverWithCode, Renew, Revoke, Veto};
        !matches!(self, Close | RecoverWithCode { .. } | Renew { .. } | Revoke { .. } | Veto)
    }

    pub fn removes_rights(&self) -> bool {
        self.restricts() || *self == AccountChange::Close || !self.revoked().is_empty()
    }

    /// Whether the change defends the account: it needs one signature and may bypass the home.
    pub fn restricts(&self) -> bool {
        matches!(self, AccountChange::Revoke { .. } | AccountChange::Veto)
    }
}
