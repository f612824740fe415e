//! Encryption of disclosed records to the recipient of an order.
//!
//! Each part of a result has one HPKE encapsulation (see [`seal`](super::seal)) and one exported
//! key. Each record has a random nonce and is bound to its [`PartBinding`], message and revision,
//! so it cannot be moved. The description of a large object is bound to the object's id instead.

use super::seal::{Receiver, RecipientKey, RecipientPublic, SealError, Sender};
use super::{aead, fields::Fields, labels};
use crate::types::{
    BlobId, ChatId, CustodianId, DeploymentId, HomeId, MessageId, OrderId, Revision, Secret,
};
use rand_core::CryptoRng;
use zeroize::Zeroizing;

/// Identifies one part of an order's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartBinding {
    pub deployment: DeploymentId,
    pub home: HomeId,
    pub order: OrderId,
    pub chat: ChatId,
    /// The part's first message; 0 for parts that list a chat's objects.
    pub from: MessageId,
}

impl PartBinding {
    fn fields(&self, label: &str) -> Fields {
        Fields::new(label)
            .add(&self.deployment.0)
            .add(self.home.as_str().as_bytes())
            .add(&self.order.0)
            .add(&self.chat.0)
            .add(&self.from.to_le_bytes())
    }

    fn record(&self, message: MessageId, revision: Revision) -> Vec<u8> {
        self.fields(labels::DISCLOSURE_RECORD)
            .add(&message.to_le_bytes())
            .add(&revision.to_le_bytes())
            .finish()
    }

    fn object(&self, object: &BlobId) -> Vec<u8> {
        self.fields(labels::DISCLOSURE_OBJECT).add(&object.0).finish()
    }
}

/// Seals the records of one part.
#[derive(Debug)]
pub struct PartSender {
    at: PartBinding,
    key: Secret<32>,
}

/// Opens the records of one part.
#[derive(Debug)]
pub struct PartReceiver {
    at: PartBinding,
    key: Secret<32>,
}

impl PartSender {
    /// Encapsulates to the order's recipient. Also returns the encapsulation.
    pub fn new<R: CryptoRng + ?Sized>(
        to: &RecipientPublic,
        at: PartBinding,
        rng: &mut R,
    ) -> Result<(Self, Vec<u8>), SealError> {
        let info = at.fields(labels::SEAL_DISCLOSURE).finish();
        let (sender, encapsulated) = Sender::new(to, &info, rng)?;
        Ok((Self { at, key: sender.export(labels::DISCLOSURE_EXPORT.as_bytes()) }, encapsulated))
    }

    /// Seals one record; `nonce` must be fresh and random.
    pub fn seal(
        &self,
        message: MessageId,
        revision: Revision,
        nonce: [u8; 24],
        plain: &[u8],
    ) -> Vec<u8> {
        let bound = self.at.record(message, revision);
        aead::seal(self.key.expose(), nonce, &bound, plain)
    }

    /// Seals the description of a large object; `nonce` must be fresh and random.
    pub fn seal_object(&self, object: &BlobId, nonce: [u8; 24], plain: &[u8]) -> Vec<u8> {
        aead::seal(self.key.expose(), nonce, &self.at.object(object), plain)
    }
}

impl PartReceiver {
    /// Decapsulates. A wrong key or part is detected only when a record is opened.
    pub fn new(
        key: &RecipientKey,
        at: PartBinding,
        encapsulated: &[u8],
    ) -> Result<Self, SealError> {
        let info = at.fields(labels::SEAL_DISCLOSURE).finish();
        let receiver = Receiver::new(key, encapsulated, &info)?;
        Ok(Self { at, key: receiver.export(labels::DISCLOSURE_EXPORT.as_bytes()) })
    }

    pub fn open(
        &self,
        message: MessageId,
        revision: Revision,
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let bound = self.at.record(message, revision);
        aead::open(self.key.expose(), &bound, sealed).map_err(|_| SealError::DoesNotOpen)
    }

    pub fn open_object(
        &self,
        object: &BlobId,
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let bound = self.at.object(object);
        aead::open(self.key.expose(), &bound, sealed).map_err(|_| SealError::DoesNotOpen)
    }
}

/// Builds the HPKE `info` for a custodian's list of an order's chats.
pub fn chats_info(deployment: &DeploymentId, custodian: &CustodianId, order: &OrderId) -> Vec<u8> {
    let fields = Fields::new(labels::SEAL_ORDER_CHATS).add(&deployment.0);
    fields.add(custodian.as_str().as_bytes()).add(&order.0).finish()
}

/// Hashes a sealed record or an encapsulation for the manifest.
pub fn hash(bytes: &[u8]) -> [u8; 32] {
    blake3::derive_key(labels::DISCLOSURE_HASH, bytes)
}

#[cfg(test)]
#[path = "tests/disclosure.rs"]
mod tests;
