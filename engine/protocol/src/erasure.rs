//! Requests to destroy shares after a deletion, and custodians' signed attestations.
//!
//! A home repeats a request until every key is attested as purged. A repetition that changes
//! nothing is answered from the custodian's state, without a log entry.

mod reports;

pub use reports::{CONFIRMATIONS_MAX, ChatAttestation, DeletionConfirmation, REPORTS_LEVEL};

use crate::api::schema;
use crate::limits::{KEYS_PER_REQUEST_MAX, UNFINISHED_MOVES_MAX};
use crate::reshare::GENERATIONS_MAX;
use crate::signature::{StatementError, check_signature, signed};
use quorate_authz::deletion::{ERASURE_LIFE_MS, MandateRefusal};
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::labels;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::refusal::by_code;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeploymentId, EpochNo, HomeId, KeyEpoch, KeyId, PolicyId,
    WallMs,
};
use quorate_log::HexBytes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How often a repeated request for an erasure that waits is stored and logged.
pub const RENEW_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// How long entries can refer to the evidence for a deletion. A later one attaches it again.
///
/// Freezes and holds can keep a statement in use until its first entry has lost its fields.
pub const DELETION_EVIDENCE_MS: u64 = ERASURE_LIFE_MS;
/// How long after storing a share a home may abandon it.
pub const ABANDON_MS_MAX: u64 = 60 * 60 * 1000;
/// How long a custodian keeps a share when it holds no share of the successor key.
pub const ERASE_DELAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Keys in [`RemainingKeys::of_epoch`].
pub const REMAINING_KEYS_MAX: usize = 16;

/// Asks a custodian to destroy its shares of some keys of one chat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    pub chat: ChatId,
    pub cause: EraseCause,
    /// 1 to [`KEYS_PER_REQUEST_MAX`], each key id once.
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub keys: Vec<EraseKey>,
}

/// The permission to destroy shares. A key that is already destroyed is attested without one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EraseCause {
    /// A deletion statement that covers the keys' epochs.
    Statement(Envelope),
    /// Nobody can read the chat again, because its members have left or closed their accounts.
    AccountsClosed,
    /// The shares were stored with an expiry. Destroys nothing before that time.
    Expiry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseKey {
    pub epoch: KeyEpoch,
    pub key_id: KeyId,
    /// The epoch's present key, stored with the same chat, epoch and expiry.
    pub successor: Option<KeyId>,
}

quorate_core::numbered! {
    /// A custodian's answer about one key.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
    pub enum EraseOutcome {
        Destroyed(Attestation) = 1,
        Kept(KeptReason) = 2,
    }
    unknown => Self::Kept(KeptReason::Unrecognised);
}

quorate_core::numbered! {
    /// Why a custodian still has a share. In the first two cases it destroys it later by itself.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
    #[serde(rename_all = "snake_case")]
    pub enum KeptReason {
        /// A repeated request ends the delay once the successor's share has arrived.
        #[error("waits for a share of the new key, at most for a day")]
        Delayed { until_ms: WallMs } = 1,
        #[error("keeps its share under a legal hold")]
        Held { until_ms: WallMs } = 2,
        #[error("is frozen by its officers")]
        Frozen = 3,
        #[error("refused the deletion statement: {0}")]
        Statement(#[serde(with = "by_code")] MandateRefusal) = 4,
        #[error("sees neither closed accounts nor a passed expiry")]
        NoCause = 5,
        #[error("holds the key for another home, chat or epoch")]
        OtherKey = 6,
        #[error("refused a new key that expires later than the old one")]
        SuccessorExpiresLater = 7,
        #[error("has not approved this home with its present CA")]
        HomeNotApproved = 8,
        /// Only a statement that is signed later starts the erasure again.
        #[error("keeps its share, because its officers cancelled the erasure")]
        Cancelled = 9,
        #[error("keeps its share until the budget for erasures has room")]
        Budget = 10,
        /// `until_ms` is `None` while the custodian has not stored the statement.
        #[error("keeps its share for 24 hours after it got the statement")]
        Pending { until_ms: Option<WallMs> } = 11,
        #[error("refused the deletion statement, because an admin of the chat cancelled it")]
        CancelledByAdmin = 12,
        #[error("keeps its share, because it has no ripe announcement of the deletion")]
        Unannounced = 13,
        #[error("keeps its share for a reason that this version does not know")]
        Unrecognised = 0,
    }
    unknown => Self::Unrecognised;
}

impl KeptReason {
    /// Whether the custodian rejects the request, so that waiting is unlikely to help.
    pub fn is_refusal(self) -> bool {
        matches!(
            self,
            Self::Statement(_)
                | Self::CancelledByAdmin
                | Self::Unannounced
                | Self::OtherKey
                | Self::SuccessorExpiresLater
                | Self::HomeNotApproved
                | Self::Unrecognised
        )
    }
}

/// The keys that a custodian still holds beside a destroyed one.
///
/// Without them, a home could prove a deletion with a key that does not open the message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemainingKeys {
    /// The oldest keys of the same epoch, ascending.
    #[schema(value_type = Vec<schema::Hex16>)]
    #[serde(with = "AtMost::<REMAINING_KEYS_MAX>")]
    pub of_epoch: Vec<KeyId>,
    /// Whether `of_epoch` may lack newer keys.
    pub has_more: bool,
    /// The chat's two lowest epochs with a content key. `None` if it had too many keys to search.
    #[schema(value_type = Option<Vec<u32>>)]
    #[serde(default, with = "AtMost::<2>")]
    pub first_epochs: Option<Vec<EpochNo>>,
    /// When the chat's oldest content key was made, except the profile's. `None` if it holds none.
    #[schema(value_type = Option<u64>)]
    pub oldest_ms: Option<WallMs>,
}

/// A custodian's signed statement that it has no share of a key, and will never accept one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Attestation {
    #[schema(value_type = String)]
    pub custodian: CustodianId,
    #[schema(value_type = schema::Hex32)]
    pub chat: ChatId,
    /// The number of the epoch. For an admin key, `{"admin": number}`.
    #[schema(schema_with = crate::api::any_json)]
    pub epoch: KeyEpoch,
    #[schema(value_type = schema::Hex16)]
    pub key_id: KeyId,
    /// The key's newest policy. `None` if no share arrived; chat and epoch are then the home's claim.
    #[schema(value_type = Option<schema::Hex32>)]
    pub policy: Option<PolicyId>,
    /// The other policies under which it still held a share, if the key was moving.
    #[schema(value_type = Vec<schema::Hex32>)]
    #[serde(with = "AtMost::<GENERATIONS_MAX>")]
    pub earlier: Vec<PolicyId>,
    /// The targets of unfinished moves. Their custodians may hold shares that the home hides.
    #[schema(value_type = Vec<schema::Hex32>)]
    #[serde(with = "AtMost::<UNFINISHED_MOVES_MAX>")]
    pub dealt_into: Vec<PolicyId>,
    /// The index of the log entry that records the destruction.
    pub entry: u64,
    #[schema(value_type = u64)]
    pub time_ms: WallMs,
    /// Whether all its nodes have destroyed every key version that could open a copy of the share.
    pub purged: bool,
    /// What it held when it signed. After an erasure, it accepts no older key of the epoch.
    pub remaining: RemainingKeys,
    /// Ed25519 by the custodian's log key.
    #[schema(value_type = schema::HexSignature)]
    pub signature: HexBytes<64>,
}

impl Attestation {
    fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let Self {
            custodian,
            chat,
            epoch,
            key_id,
            policy,
            earlier,
            dealt_into,
            entry,
            time_ms,
            purged,
            remaining,
            signature: _,
        } = self;
        let fields = (
            deployment, custodian, chat, epoch, key_id, policy, earlier, dealt_into, entry,
            time_ms, purged, remaining,
        );
        signed(labels::SIGN_ERASURE, &fields)
    }

    /// Replaces the signature.
    #[must_use]
    pub fn sign(mut self, deployment: &DeploymentId, log_key: &SigningKey) -> Self {
        self.signature = HexBytes(log_key.sign(&self.signed_bytes(deployment)));
        self
    }

    /// Checks the signature. `log_key` must come from the descriptor of `self.custodian`.
    pub fn verify(
        &self,
        deployment: &DeploymentId,
        log_key: &[u8; 32],
    ) -> Result<(), StatementError> {
        check_signature(log_key, &self.signed_bytes(deployment), &self.signature.0, &self.custodian)
    }
}

/// A custodian's signed statement that it has erased a closed account.
///
/// It has destroyed its shares of each chat, at any home, that ended with that account or before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AccountAttestation {
    #[schema(value_type = String)]
    pub custodian: CustodianId,
    #[schema(value_type = schema::Hex32)]
    pub account: AccountId,
    /// The time of its newest log entry, Unix milliseconds. The erasure was complete by then.
    #[schema(value_type = u64)]
    pub time_ms: WallMs,
    /// Ed25519 by the custodian's log key.
    #[schema(value_type = schema::HexSignature)]
    pub signature: HexBytes<64>,
}

impl AccountAttestation {
    fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let Self { custodian, account, time_ms, signature: _ } = self;
        signed(labels::SIGN_ACCOUNT_ERASURE, &(deployment, custodian, account, time_ms))
    }

    pub fn sign(
        (deployment, custodian): (&DeploymentId, CustodianId),
        account: AccountId,
        time_ms: WallMs,
        log_key: &SigningKey,
    ) -> Self {
        let unsigned = Self { custodian, account, time_ms, signature: HexBytes([0; 64]) };
        Self { signature: HexBytes(log_key.sign(&unsigned.signed_bytes(deployment))), ..unsigned }
    }

    /// Checks the signature. `log_key` must come from the descriptor of `self.custodian`.
    pub fn verify(
        &self,
        deployment: &DeploymentId,
        log_key: &[u8; 32],
    ) -> Result<(), StatementError> {
        check_signature(log_key, &self.signed_bytes(deployment), &self.signature.0, &self.custodian)
    }
}
