//! Decides which nodes and key slots may get a custodian's keys, and which keys a node accepts.
//!
//! Officers approve a node's transfer key and not its TLS key, which operators can replace alone.
//! They approve the fingerprint of a finished key slot, because an operator could use a general
//! permission for a passphrase of their own.
//!
//! A node asks both its own state and the leader. Its own state may be from before the first share,
//! when nothing needs an approval.

use crate::state::log::waiting::has_stored_shares;
use crate::state::rows::VersionState;
use crate::state::tables;
use crate::state::view::{key_version, versions};
use quorate_authz::officers::KeyHash;
use quorate_core::crypto::vault::KeyKind;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, NodeId, WallMs};
use serde::{Deserialize, Serialize};

/// How far beyond the last used version a node stores keys that the log does not name.
const VERSIONS_AHEAD_MAX: u32 = 4;

/// A change of who can obtain the custodian's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyAccess {
    /// A node whose public keys have this fingerprint joins, and gets the keys.
    Node { node: NodeId, key: KeyHash },
    /// A node installs the key slot with this fingerprint. With `None`, it removes the slot.
    Slot { name: CustodianId, key: Option<KeyHash> },
}

impl KeyAccess {
    /// Returns whether the officers approved it, or the keys protect no share yet.
    pub fn is_allowed(&self, kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
        Ok(self.is_approved(kv, now_ms)? || !has_stored_shares(kv)?)
    }

    /// Returns whether the officers approved it.
    pub fn is_approved(&self, kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
        Ok(match self {
            Self::Node { node, key } => tables::APPROVED_NODE
                .get(kv, node)?
                .is_some_and(|(approved, end_ms)| approved == *key && now_ms < end_ms),
            Self::Slot { name, key } => tables::APPROVED_SLOT
                .get(kv, name)?
                .is_some_and(|all| key.map_or(all.is_empty(), |key| all.contains(&key))),
        })
    }
}

/// Returns whether this key was put into use, and is not dropped yet.
pub fn is_key_in_use(
    kv: &dyn KvRead,
    (kind, version): (KeyKind, u32),
    fingerprint: &[u8; 32],
) -> Result<bool, KvError> {
    Ok(key_version(kv, kind, version)?
        .is_some_and(|row| row.state == VersionState::InUse && row.fingerprint == *fingerprint))
}

/// Returns whether a node may store this key although the sender has proved no other one.
///
/// A stranger's key must never become the next version. A node that is still copying the log sees
/// no shares, so it takes only keys that the log names, or will contradict.
pub fn accepts_unproven_key(
    kv: &dyn KvRead,
    (kind, version): (KeyKind, u32),
    fingerprint: &[u8; 32],
) -> Result<bool, KvError> {
    let is_named =
        key_version(kv, kind, version)?.map_or(version == 1, |row| row.fingerprint == *fingerprint);
    Ok(is_key_in_use(kv, (kind, version), fingerprint)? || is_named && !has_stored_shares(kv)?)
}

/// Returns whether a node has room for a key that another member sends unasked.
///
/// A member must not use up the version numbers, or fill the vault. A leader that has to skip
/// further numbers attests its key, and then sends it again.
pub fn has_room_for_key(
    kv: &dyn KvRead,
    (kind, version): (KeyKind, u32),
    fingerprint: &[u8; 32],
) -> Result<bool, KvError> {
    let used = versions(kv, kind)?.into_iter().rfind(|(_, row)| row.used_from.is_some());
    Ok(version.saturating_sub(used.map_or(0, |(used, _)| used)) <= VERSIONS_AHEAD_MAX
        || key_version(kv, kind, version)?.is_some_and(|row| row.fingerprint == *fingerprint))
}
