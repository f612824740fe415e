//! Encryption of shares in transit, with hybrid HPKE.
//!
//! RFC 9180 in base mode, export only, with HKDF-SHA-256. The KEM is X-Wing, which is secure as
//! long as either X25519 or ML-KEM-768 is.
//!
//! One encapsulation serves many shares. HPKE's nonce sequence would impose an order, so each share
//! gets its own key, `Export(key id, leaf)`, and a random nonce. Shares can thus be opened in any
//! order and repeatedly, and a later leader that has only the ciphertext can deliver them.
//!
//! The KEM rejects implicitly: a wrong key or corrupt encapsulation is detected only when a share
//! fails to open.

use super::{aead, fields::Fields, labels};
use crate::types::bound::ByteString;
use crate::types::{
    ChatId, CustodianId, DeploymentId, KeyEpoch, KeyId, KeyPurpose, KeyTerms, PolicyId, Secret,
    Share, WallMs,
};
use hpke::aead::{AeadCtxR, AeadCtxS, ExportOnlyAead};
use hpke::kdf::HkdfSha256;
use hpke::kem::XWing;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable};
use rand_core::CryptoRng;
use std::fmt;
use zeroize::Zeroizing;

pub const PUBLIC_LEN: usize = 1216;
pub const ENCAPSULATED_LEN: usize = 1120;
/// Bytes of a sealed share: 24 nonce, 32 share, 16 tag.
pub const SEALED_LEN: usize = 72;

/// What a sealed or wrapped share is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareBinding {
    pub deployment: DeploymentId,
    pub custodian: CustodianId,
    pub chat: ChatId,
    pub key_id: KeyId,
    pub purpose: KeyPurpose,
    pub policy: PolicyId,
}

impl ShareBinding {
    /// Returns the leaf's name. It equals the custodian's id, but is bound as a separate field.
    fn leaf(&self) -> &[u8] {
        self.custodian.as_str().as_bytes()
    }

    pub(crate) fn append_to(&self, fields: Fields) -> Fields {
        fields
            .add(&self.deployment.0)
            .add(self.custodian.as_str().as_bytes())
            .add(&self.chat.0)
            .add(&self.key_id.0)
            .add(self.leaf())
            .add(&self.policy.0)
            .add(&[self.purpose as u8])
    }
}

/// The direction in which a sealed share travels: [`StoreBinding`] or [`ReleaseBinding`].
pub trait Transit {
    /// Returns everything that the seal binds.
    fn associated_data(&self, share: &ShareBinding) -> Vec<u8>;
}

/// Additional associated data of a new share.
///
/// The home keeps a sealed share until it is delivered. Without this binding, an attacker who finds
/// one there could deliver it as the share of a recent key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreBinding {
    pub epoch: KeyEpoch,
    pub terms: KeyTerms,
    pub expires_ms: Option<WallMs>,
}

/// Additional associated data of a released share.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ReleaseBinding {
    /// Hash of the authority (grant, order, or peer certificate).
    pub authority: [u8; 32],
    /// The home node that asked.
    pub node: u64,
    /// [`RecipientPublic::hash`] of the lease key.
    pub lease_key: [u8; 32],
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("the recipient's key is not an X-Wing public key of {PUBLIC_LEN} bytes (it has {len})")]
    BadPublicKey { len: usize },
    #[error("invalid encapsulation of {len} bytes; expected {ENCAPSULATED_LEN}")]
    BadEncapsulation { len: usize },
    #[error("decryption failed: wrong key or context, or the data was altered")]
    DoesNotOpen,
}

/// A recipient's key pair: a custodian's sealing key version or a home node's lease key.
pub struct RecipientKey {
    seed: Secret<32>,
    public: RecipientPublic,
}

/// An unvalidated X-Wing public key of [`PUBLIC_LEN`] bytes.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RecipientPublic(#[serde(with = "ByteString::<PUBLIC_LEN>")] pub Vec<u8>);

impl fmt::Debug for RecipientPublic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecipientPublic({}..)", hex::encode(&self.hash()[..8]))
    }
}
impl fmt::Debug for RecipientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecipientKey({:?})", self.public)
    }
}

impl RecipientKey {
    pub fn generate<R: CryptoRng + ?Sized>(rng: &mut R) -> Self {
        Self::from_seed(&Secret::generate(rng))
    }

    /// Expands an X-Wing decapsulation key (draft-connolly-cfrg-xwing-kem, section 5.2).
    pub fn from_seed(seed: &Secret<32>) -> Self {
        let public = XWing::sk_to_pk(&private(seed)).to_bytes().to_vec();
        Self { seed: seed.duplicate(), public: RecipientPublic(public) }
    }

    pub fn seed(&self) -> Secret<32> {
        self.seed.duplicate()
    }

    pub fn public(&self) -> RecipientPublic {
        self.public.clone()
    }
}

fn private(seed: &Secret<32>) -> <XWing as Kem>::PrivateKey {
    <XWing as Kem>::PrivateKey::from_bytes(seed.expose())
        .expect("every 32 bytes are an X-Wing seed")
}

impl RecipientPublic {
    pub fn hash(&self) -> [u8; 32] {
        blake3::derive_key(labels::RECIPIENT_HASH, &self.0)
    }

    /// Checks that the bytes are a public key, before anything relies on them.
    pub fn validate(&self) -> Result<(), SealError> {
        self.parse().map(|_| ())
    }

    fn parse(&self) -> Result<<XWing as Kem>::PublicKey, SealError> {
        <XWing as Kem>::PublicKey::from_bytes(&self.0)
            .map_err(|_| SealError::BadPublicKey { len: self.0.len() })
    }
}

/// Seals any number of shares under one encapsulation.
pub struct Sender(AeadCtxS<ExportOnlyAead, HkdfSha256, XWing>);

/// The receiving side of [`Sender`].
pub struct Receiver(AeadCtxR<ExportOnlyAead, HkdfSha256, XWing>);

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sender(..)")
    }
}
impl fmt::Debug for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Receiver(..)")
    }
}

impl Sender {
    /// Encapsulates to `to`. Also returns the encapsulation.
    ///
    /// For shares, `info` is [`deal_info`] or [`release_info`].
    pub fn new<R: CryptoRng + ?Sized>(
        to: &RecipientPublic,
        info: &[u8],
        rng: &mut R,
    ) -> Result<(Self, Vec<u8>), SealError> {
        let public = to.parse()?;
        let mut rng = rng;
        let (encapsulated, context) =
            hpke::setup_sender_with_rng(&OpModeS::Base, &public, info, &mut rng)
                .map_err(|_| SealError::BadPublicKey { len: to.0.len() })?;
        Ok((Self(context), encapsulated.to_bytes().to_vec()))
    }

    pub(super) fn export(&self, context: &[u8]) -> Secret<32> {
        export_key(|out| self.0.export(context, out))
    }

    /// Seals one share under Export(key id, leaf); `nonce` must be fresh and random.
    pub fn seal(
        &self,
        b: &ShareBinding,
        transit: &dyn Transit,
        nonce: [u8; 24],
        share: &Share,
    ) -> Vec<u8> {
        let key = self.export(&export_context(b));
        aead::seal(key.expose(), nonce, &transit.associated_data(b), share.expose())
    }
}

impl Receiver {
    /// Decapsulates. Fails only if `encapsulated` is malformed.
    pub fn new(key: &RecipientKey, encapsulated: &[u8], info: &[u8]) -> Result<Self, SealError> {
        let bad = || SealError::BadEncapsulation { len: encapsulated.len() };
        if encapsulated.len() != ENCAPSULATED_LEN {
            return Err(bad());
        }
        let parsed = <XWing as Kem>::EncappedKey::from_bytes(encapsulated).map_err(|_| bad())?;
        hpke::setup_receiver(&OpModeR::Base, &private(&key.seed), &parsed, info)
            .map(Self)
            .map_err(|_| bad())
    }

    pub(super) fn export(&self, context: &[u8]) -> Secret<32> {
        export_key(|out| self.0.export(context, out))
    }

    pub fn open(
        &self,
        b: &ShareBinding,
        transit: &dyn Transit,
        sealed: &[u8],
    ) -> Result<Share, SealError> {
        let key = self.export(&export_context(b));
        let share = aead::open_secret(key.expose(), &transit.associated_data(b), sealed);
        share.map(Share).map_err(|_| SealError::DoesNotOpen)
    }
}

fn export_context(b: &ShareBinding) -> Vec<u8> {
    Fields::new(labels::SHARE_EXPORT).add(&b.key_id.0).add(b.leaf()).finish()
}

fn export_key(export: impl FnOnce(&mut [u8]) -> Result<(), hpke::HpkeError>) -> Secret<32> {
    let mut key = Secret::take(&mut [0; 32]);
    export(key.expose_mut()).expect("32 bytes are far below HKDF's limit of 8160");
    key
}

impl Transit for StoreBinding {
    fn associated_data(&self, share: &ShareBinding) -> Vec<u8> {
        let KeyTerms { date_ms, round, pending_round } = self.terms;
        let mut fields = share.append_to(Fields::new(labels::SHARE_DEALT));
        let epoch = u64::from(self.epoch.ignoring_purpose());
        for number in [Some(epoch), date_ms, Some(round), Some(pending_round), self.expires_ms] {
            fields = match number {
                Some(number) => fields.add(&number.to_le_bytes()),
                None => fields.add(&[]),
            };
        }
        fields.finish()
    }
}

impl Transit for ReleaseBinding {
    fn associated_data(&self, share: &ShareBinding) -> Vec<u8> {
        share
            .append_to(Fields::new(labels::SHARE_RELEASED))
            .add(&self.authority)
            .add(&self.node.to_le_bytes())
            .add(&self.lease_key)
            .finish()
    }
}

/// Builds the HPKE `info` for new shares that a home sends to a custodian.
pub fn deal_info(deployment: &DeploymentId, custodian: &CustodianId, version: u32) -> Vec<u8> {
    Fields::new(labels::SEAL_DEAL)
        .add(&deployment.0)
        .add(custodian.as_str().as_bytes())
        .add(&version.to_le_bytes())
        .finish()
}

/// Builds the HPKE `info` for shares that a custodian releases to a lease key.
pub fn release_info(deployment: &DeploymentId, custodian: &CustodianId) -> Vec<u8> {
    Fields::new(labels::SEAL_RELEASE).add(&deployment.0).add(custodian.as_str().as_bytes()).finish()
}

/// Builds the HPKE `info` for the parts of one batch that a dealer sends to a new custodian.
pub fn parts_info(batch: &[u8; 32], dealer: &CustodianId, receiver: &CustodianId) -> Vec<u8> {
    let fields = Fields::new(labels::SEAL_PARTS).add(batch);
    fields.add(dealer.as_str().as_bytes()).add(receiver.as_str().as_bytes()).finish()
}

/// Seals parts under an encapsulation of their own. Returns it and the ciphertext.
pub fn seal_parts(
    to: &RecipientPublic,
    info: &[u8],
    parts: &[u8],
    rng: &mut dyn CryptoRng,
) -> Result<(Vec<u8>, Vec<u8>), SealError> {
    let (sender, encapsulated) = Sender::new(to, info, rng)?;
    let mut nonce = [0; aead::NONCE_LEN];
    rng.fill_bytes(&mut nonce);
    Ok((encapsulated, aead::seal(sender.export(info).expose(), nonce, &[], parts)))
}

/// Reverses [`seal_parts`].
pub fn open_parts(
    key: &RecipientKey,
    encapsulated: &[u8],
    info: &[u8],
    sealed: &[u8],
) -> Result<Zeroizing<Vec<u8>>, SealError> {
    let key = Receiver::new(key, encapsulated, info)?.export(info);
    aead::open(key.expose(), &[], sealed).map_err(|_| SealError::DoesNotOpen)
}

#[cfg(test)]
#[path = "tests/seal.rs"]
mod tests;

#[cfg(test)]
pub(crate) use tests::testing;

/// Identifies a custodian within a deployment. Every ciphertext is bound to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub deployment: DeploymentId,
    pub custodian: CustodianId,
}

impl Place {
    pub fn binding(
        &self,
        chat: ChatId,
        key_id: KeyId,
        purpose: KeyPurpose,
        policy: PolicyId,
    ) -> ShareBinding {
        ShareBinding {
            deployment: self.deployment,
            custodian: self.custodian.clone(),
            chat,
            key_id,
            purpose,
            policy,
        }
    }
}
