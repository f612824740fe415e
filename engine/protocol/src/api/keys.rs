//! Key slots and key ceremonies of a node. A custodian records each `reason` in its log.

use super::operator::OPERATOR_BODY_BYTES_MAX;
use super::registry::Statement;
use crate::binary::Binary;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;
use zeroize::Zeroize;

/// A secret in a JSON body. It is wiped on drop and hidden from `Debug`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
pub struct SecretText(pub String);

impl Drop for SecretText {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}
impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretText(..)")
    }
}

/// The key slots and ceremonies of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeysView {
    pub node: u64,
    /// Whether the node is unlocked.
    pub open: bool,
    /// The provider in its configuration.
    pub provider: String,
    /// Whether the storage key is in locked memory that core dumps exclude.
    pub memory_locked: bool,
    pub slots: Vec<SlotView>,
    /// New slots that are not in use, because they need the officers' approval.
    pub waiting: Vec<SlotView>,
    /// The fingerprint of the key to which other nodes seal keys. Only a running custodian has it.
    pub transfer_key: Option<String>,
    /// The number of the period with whose keys a custodian's node signs.
    pub key_period: Option<u32>,
    pub gathering: Option<GatheringView>,
    pub rekey: Option<RekeyView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlotView {
    pub name: String,
    /// `key-file`, `passphrase`, `shares`, `pkcs11` or `command`.
    #[schema(value_type = String)]
    pub provider: ProviderName,
    /// For `shares`: which holders are needed.
    pub holders: Option<String>,
    /// Id of the ceremony that created the unlock shares, hex.
    pub ceremony: Option<String>,
    /// The slot's public data, hex. It can be copied to the custodian's other nodes.
    pub public: String,
    /// The hash of `public`, which officers approve.
    pub fingerprint: String,
}

quorate_core::open_enum! {
    /// What protects a key slot.
    pub enum ProviderName {
        KeyFile = "key-file",
    }
}

/// A ceremony in which holders submit their unlock shares to open a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GatheringView {
    /// A random id, hex, that each holder's request must include.
    pub ceremony: String,
    pub slot: String,
    pub purpose: Purpose,
    /// Which holders are needed.
    pub holders: String,
    /// The holders who have submitted their unlock shares.
    pub have: Vec<String>,
}

/// A ceremony that gives new unlock shares to holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RekeyView {
    /// A random id, hex.
    pub ceremony: String,
    /// The challenge for the holders' proofs of possession, hex.
    pub challenge: String,
    pub slot: String,
    /// The holders of the new unlock shares.
    pub holders: String,
    /// The holders who have proved possession.
    pub confirmed: Vec<String>,
}

/// Why a slot is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// Load the keys.
    Unlock,
    /// Only test that the slot can be opened.
    Check,
}

/// A slot to open, and the secret for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OpenRequest {
    pub purpose: Purpose,
    pub reason: String,
    /// Not needed with an unlock share, which names its slot.
    pub slot: Option<String>,
    /// The key derived from the slot's passphrase, hex.
    pub unlock_key: Option<SecretText>,
    /// The content of a holder's unlock share file.
    pub share: Option<SecretText>,
    /// The ceremony to join. The first holder omits it to start one.
    pub ceremony: Option<String>,
    /// Freezes the custodian before this node serves a home, even if the secret is wrong.
    #[serde(default)]
    pub frozen: bool,
}

/// Why the node is locked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LockRequest {
    pub reason: String,
}

/// A new slot. Give exactly one of `holders`, `public` and `own`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RekeyRequest {
    /// The slot to add or replace. Not needed with `public`.
    pub slot: Option<String>,
    pub reason: String,
    /// Starts a ceremony that gives unlock shares to these holders.
    pub holders: Option<String>,
    /// Installs a slot that was derived from a passphrase or copied from another node.
    pub public: Option<String>,
    /// Uses the node's configured provider (`key-file`, `pkcs11` or `command`).
    #[serde(default)]
    pub own: bool,
}

/// The holder whose new unlock share is fetched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CollectRequest {
    pub ceremony: String,
    pub holder: String,
}

/// A holder's proof of possession.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmRequest {
    pub ceremony: String,
    pub holder: String,
    /// The proof, hex.
    pub proof: String,
}

/// The period for which a custodian makes log and witness keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PeriodRequest {
    /// Its end, in Unix milliseconds.
    pub until_ms: u64,
}

/// The next key period. The node signs it too, because the founding key is on every old disk.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PeriodOffer {
    /// Signed by the founding key.
    pub period: Statement,
    /// Whether officers have ended the period that this one replaces.
    pub follows_end: bool,
    /// The node's certificate and its issuing certificate.
    #[schema(value_type = String)]
    pub certificate: Binary,
    #[schema(value_type = String)]
    pub signature: Binary,
}

/// The key to rotate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateRequest {
    /// `sealing` or `wrapping`.
    #[schema(value_type = String)]
    pub kind: KeyKindName,
    pub reason: String,
}

quorate_core::open_enum! {
    /// A kind of key that a custodian rotates.
    pub enum KeyKindName {
        Sealing = "sealing",
        Wrapping = "wrapping",
    }
}

/// The ceremony to cancel, or the slot to remove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NamedRequest {
    /// The ceremony or slot.
    pub name: String,
    pub reason: String,
}

/// The outcome of a request about a node's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeysReply {
    pub detail: String,
    pub view: KeysView,
    /// The holder's new share. Only `collect` returns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<SecretText>,
}

/// An operator's request about a node's keys.
#[derive(Clone, Debug)]
pub enum KeysStep {
    Open(OpenRequest),
    /// Wipes the keys from memory.
    Lock(LockRequest),
    /// Adds or replaces a slot.
    Rekey(RekeyRequest),
    /// Fetches a holder's new share.
    Collect(CollectRequest),
    /// Proves that the holder has the new share.
    Confirm(ConfirmRequest),
    /// Cancels a ceremony.
    Cancel(NamedRequest),
    /// Removes a slot.
    Remove(NamedRequest),
    /// Switches to the next version of a key.
    Rotate(RotateRequest),
}

request_bodies!(OPERATOR_BODY_BYTES_MAX => OpenRequest, LockRequest, RekeyRequest, RotateRequest);
request_bodies!(OPERATOR_BODY_BYTES_MAX => CollectRequest, ConfirmRequest, NamedRequest, PeriodRequest);

operation! {
    /// List this node's key slots and ceremonies.
    GetKeys "keys" GET "/v1/keys" {}
    tag: "cluster",
    reply: 200 KeysView, "The node's keys",
}

operation! {
    /// Open a key slot, to unlock this node or to check the slot.
    OpenSlot "open_slot" POST "/v1/keys/open" {}
    tag: "cluster",
    body: OpenRequest,
    reply: 200 KeysReply, "The node's keys afterwards",
}

operation! {
    /// Wipe the keys from this node's memory.
    LockNode "lock" POST "/v1/keys/lock" {}
    tag: "cluster",
    body: LockRequest,
    reply: 200 KeysReply, "The node's keys afterwards",
}

operation! {
    /// Add or replace a key slot.
    PutSlot "put_slot" POST "/v1/keys/rekey" {}
    tag: "cluster",
    body: RekeyRequest,
    reply: 200 KeysReply, "The node's keys afterwards",
}

operation! {
    /// Fetch a holder's new share. This works only once.
    FetchShare "fetch_share" POST "/v1/keys/collect" {}
    tag: "cluster",
    body: CollectRequest,
    reply: 200 KeysReply, "The share, and the node's keys",
}

operation! {
    /// Prove that a holder has the new share.
    VerifyShare "verify_share" POST "/v1/keys/confirm" {}
    tag: "cluster",
    body: ConfirmRequest,
    reply: 200 KeysReply, "The node's keys afterwards",
}

operation! {
    /// Cancel a ceremony.
    CancelCeremony "cancel_ceremony" POST "/v1/keys/cancel" {}
    tag: "cluster",
    body: NamedRequest,
    reply: 200 KeysReply, "The node's keys afterwards",
}

operation! {
    /// Remove a key slot.
    RemoveSlot "remove_slot" POST "/v1/keys/remove" {}
    tag: "cluster",
    body: NamedRequest,
    reply: 200 KeysReply, "The node's keys afterwards",
}

operation! {
    /// Switch to the next version of a key. Send it to the leader.
    RotateKey "rotate_key" POST "/v1/keys/rotate" {}
    tag: "custodian",
    body: RotateRequest,
    reply: 200 KeysReply, "The node's keys afterwards",
}

operation! {
    /// Make log and witness keys for the next period. Send it to the leader.
    OfferKeyPeriod "offer_key_period" POST "/v1/keys/period" {}
    tag: "custodian",
    body: PeriodRequest,
    reply: 200 PeriodOffer, "The offer, for the identity key to sign",
}
