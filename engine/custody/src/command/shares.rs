//! Commands that store, release and destroy shares.
//!
//! In every command, `ca` is the hash of the CA that issued the home's certificate, and
//! `lease_key` is the hash of the key that released shares are sealed to.

use quorate_authz::envelope::Envelope;
use quorate_core::sharing::reshare::Origin;
use quorate_core::types::{
    ChatId, CustodianId, HomeId, KeyEpoch, KeyId, KeyTerms, NodeId, OrderId, PolicyId, RequestId,
    WallMs,
};
use quorate_protocol::erasure::{EraseCause, EraseKey};
use quorate_protocol::peer::{KeyRef, Reason};
use quorate_protocol::reshare::{Batch, Generation, MoveRefusal};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A share encrypted under the custodian's wrapping key (72 bytes).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wrapped(#[serde(with = "serde_bytes")] pub Vec<u8>);

impl fmt::Debug for Wrapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Wrapped({} bytes)", self.0.len())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreShares {
    pub home: HomeId,
    #[serde(with = "serde_bytes")]
    pub ca: [u8; 32],
    /// The wrapping key version of all items.
    pub version: u32,
    pub items: Vec<StoreItem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreItem {
    pub chat: ChatId,
    pub epoch: KeyEpoch,
    pub key_id: KeyId,
    pub policy: PolicyId,
    /// The leader checks the share against this before wrapping it.
    #[serde(with = "serde_bytes")]
    pub commitment: [u8; 32],
    pub wrapped: Wrapped,
    pub origin: Origin,
    /// `None` keeps the share until it is shredded.
    pub expires_ms: Option<WallMs>,
    /// The deletion statement for which the expiry may differ from the chat's timer.
    pub exemption: Option<Envelope>,
    pub terms: KeyTerms,
}

/// Decides and records which shares a device's grant releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub request: RequestId,
    pub home: HomeId,
    #[serde(with = "serde_bytes")]
    pub ca: [u8; 32],
    pub node: NodeId,
    /// The grant in compact form.
    pub grant: String,
    /// Whether the device's signature is valid. The leader also proposes requests with a bad
    /// signature, so that the refusal is logged.
    pub signature_holds: bool,
    /// Whether the grant's secret signed the lease key for this custodian.
    pub is_lease_signed: bool,
    #[serde(with = "serde_bytes")]
    pub lease_key: [u8; 32],
    pub reason: Reason,
    pub keys: Vec<KeyRef>,
}

/// Destroys the shares of keys that the home never used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abandon {
    pub home: HomeId,
    #[serde(with = "serde_bytes")]
    pub ca: [u8; 32],
    pub keys: Vec<KeyRef>,
}

/// Destroys shares of one chat after a deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erase {
    pub home: HomeId,
    #[serde(with = "serde_bytes")]
    pub ca: [u8; 32],
    pub chat: ChatId,
    pub cause: EraseCause,
    pub keys: Vec<EraseKey>,
}

impl Erase {
    pub(crate) fn named_keys(&self) -> Vec<KeyRef> {
        self.keys.iter().map(|key| KeyRef { chat: self.chat, key_id: key.key_id }).collect()
    }
}

/// Destroys expired shares, and those whose erasure had to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireShares {
    /// `apply` caps this at the entry time.
    pub up_to_ms: WallMs,
}

/// Replaces shares by copies that the leader wrapped under the current version, `to`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewrap {
    pub to: u32,
    pub items: Vec<RewrapItem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrapItem {
    pub key_id: KeyId,
    pub generation: Generation,
    /// The previous wrapping key version.
    pub from: u32,
    pub wrapped: Wrapped,
}

/// Decides and records which shares a disclosure order releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderRelease {
    pub order: OrderId,
    pub request: RequestId,
    pub home: HomeId,
    #[serde(with = "serde_bytes")]
    pub ca: [u8; 32],
    pub node: NodeId,
    #[serde(with = "serde_bytes")]
    pub lease_key: [u8; 32],
    pub keys: Vec<KeyRef>,
}

/// Decides and records which shares a deletion statement releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MandateRelease {
    pub statement: Envelope,
    pub request: RequestId,
    pub home: HomeId,
    #[serde(with = "serde_bytes")]
    pub ca: [u8; 32],
    pub node: NodeId,
    #[serde(with = "serde_bytes")]
    pub lease_key: [u8; 32],
    pub keys: Vec<KeyRef>,
}

/// One step in moving a batch of shares. The leader has verified all signatures and checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    #[serde(with = "serde_bytes")]
    pub ca: [u8; 32],
    pub batch: Batch,
    pub step: MoveStep,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStep {
    /// Has the hash of each receiver's sealing key statement.
    Deal(BTreeMap<CustodianId, [u8; 32]>),
    Store {
        /// The wrapping key version.
        version: u32,
        /// One for each key of the batch.
        shares: Vec<MovedShare>,
    },
    Retire {
        /// The entry in which each new custodian stored its shares.
        confirmed: BTreeMap<CustodianId, u64>,
        keep: BTreeSet<KeyId>,
        dealers: BTreeSet<CustodianId>,
    },
    /// Records why the leader refused a request.
    Refuse(MoveRefusal),
    /// Sends this custodian parts of shares that it has confirmed to lack, under this key.
    RepairParts(CustodianId, [u8; 32]),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedShare {
    pub transcript: Option<[u8; 32]>,
    #[serde(with = "serde_bytes")]
    pub commitment: [u8; 32],
    pub wrapped: Wrapped,
    pub stored_ms: WallMs,
}

/// A share of a later generation, held beside the oldest one while its key moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewerShare {
    pub transcript: Option<[u8; 32]>,
    pub generation: Generation,
    pub policy: PolicyId,
    #[serde(with = "serde_bytes")]
    pub commitment: [u8; 32],
    pub version: u32,
    pub wrapped: Wrapped,
}
