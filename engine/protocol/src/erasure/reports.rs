//! What a custodian signs about a chat when its home asks, without changing or logging anything.
//!
//! Both reports are for clients, which can check neither another account's devices nor the shares
//! that a custodian holds.

use crate::api::schema;
use crate::signature::{StatementError, check_signature, signed};
use quorate_core::crypto::labels;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{
    ChatId, CustodianId, DeploymentId, EpochNo, HomeId, StatementHash, WallMs,
};
use quorate_log::HexBytes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The feature level from which a custodian knows the requests for these reports.
pub const REPORTS_LEVEL: u32 = 4;
/// Deletions that one request asks a custodian to confirm.
pub const CONFIRMATIONS_MAX: usize = 8;

/// A custodian's signed statement that a member of a chat has signed a deletion.
///
/// When it signed, the deletion was neither pending nor cancelled there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeletionConfirmation {
    #[schema(value_type = String)]
    pub custodian: CustodianId,
    #[schema(value_type = schema::Hex32)]
    pub chat: ChatId,
    /// The hash of the deletion statement.
    #[schema(value_type = schema::Hex32)]
    pub deletion: StatementHash,
    /// Ed25519 by the custodian's log key.
    #[schema(value_type = schema::HexSignature)]
    pub signature: HexBytes<64>,
}

impl DeletionConfirmation {
    fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let Self { custodian, chat, deletion, signature: _ } = self;
        signed(labels::SIGN_DELETION_CONFIRMATION, &(deployment, custodian, chat, deletion.0))
    }

    pub fn sign(
        (deployment, custodian): (&DeploymentId, CustodianId),
        (chat, deletion): (ChatId, StatementHash),
        log_key: &SigningKey,
    ) -> Self {
        let unsigned = Self { custodian, chat, deletion, signature: HexBytes([0; 64]) };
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

/// A custodian's signed statement of which keys of a chat it holds at present.
///
/// An [`Attestation`](super::Attestation) says that too, but it has the time at which a key was
/// destroyed, and only a custodian of that key can give it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChatAttestation {
    #[schema(value_type = String)]
    pub custodian: CustodianId,
    /// The home that asked. Keys that other homes have stored under the chat's id do not count.
    #[schema(value_type = String)]
    pub home: HomeId,
    #[schema(value_type = schema::Hex32)]
    pub chat: ChatId,
    /// It describes every share that had arrived by this time, Unix milliseconds.
    #[schema(value_type = u64)]
    pub time_ms: WallMs,
    /// The chat's two lowest epochs with a content key. `None` if it had too many keys to search.
    #[schema(value_type = Option<Vec<u32>>)]
    #[serde(default, with = "AtMost::<2>")]
    pub first_epochs: Option<Vec<EpochNo>>,
    /// When the chat's oldest content key was made, except the profile's. `None` if it holds none.
    #[schema(value_type = Option<u64>)]
    pub oldest_ms: Option<WallMs>,
    /// Ed25519 by the custodian's log key.
    #[schema(value_type = schema::HexSignature)]
    pub signature: HexBytes<64>,
}

impl ChatAttestation {
    fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let Self { custodian, home, chat, time_ms, first_epochs, oldest_ms, signature: _ } = self;
        let fields = (deployment, custodian, home, chat, time_ms, first_epochs, oldest_ms);
        signed(labels::SIGN_CHAT_KEYS, &fields)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The TypeScript SDK tests the same vectors.
    #[test]
    fn the_signed_bytes_are_as_documented() {
        let (deployment, chat) = (DeploymentId([1; 16]), ChatId([2; 32]));
        let (custodian, signature) = (CustodianId::new("ch").unwrap(), HexBytes([0; 64]));
        let deletion = StatementHash([3; 32]);
        let confirmation =
            DeletionConfirmation { custodian: custodian.clone(), chat, deletion, signature };
        let attestation = ChatAttestation {
            custodian,
            home: HomeId::new("ae").unwrap(),
            chat,
            time_ms: 1_800_000_000_000,
            first_epochs: Some(vec![5, 300]),
            oldest_ms: Some(7),
            signature,
        };
        let page = include_str!("../../../../docs/format.md");
        for bytes in [confirmation.signed_bytes(&deployment), attestation.signed_bytes(&deployment)]
        {
            let bytes = hex::encode(bytes);
            assert!(page.contains(&bytes), "docs/format.md lacks {bytes}");
        }
    }
}
