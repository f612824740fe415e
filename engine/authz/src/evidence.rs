//! Evidence for auditors that a grant or a statement was signed.
//!
//! It has the signed text, and a [proof](signature_proof) instead of the signature. An auditor can
//! therefore run a custodian's checks on it, but no home or custodian accepts it.
//!
//! The form is `base64url(public key ‖ proof)` with one such pair for each signer, a space,
//! and the signed text.
//!
//! The first log entry that uses a statement has its evidence. A refused request has none, because
//! it costs an attacker nothing. Officers' statements keep their signatures, because each names one
//! custodian, which accepts it once. The proof works only for Ed25519, and no release depends on
//! it.

use crate::deletion::pending::Cancellation;
use crate::deletion::{Mandate, MandateRefusal};
use crate::envelope::{Envelope, SIGNATURES_MAX, Signature, signed_bytes};
use crate::grant::{Grant, GrantRefusal};
use crate::identity::{
    self, AccountHistory, AuthorityRecord, AuthorityRefusal, IdentityContext, IdentityRefusal,
    device_id,
};
use crate::jws;
use crate::membership::{self, ChatSummary, MembershipContext, MembershipDecision};
use crate::standing::DeviceStanding;
use quorate_core::crypto::labels::{SIGN_CANCELLATION, SIGN_DELETION};
use quorate_core::crypto::sign::{PUBLIC_LEN, SIGNATURE_LEN};
use quorate_core::crypto::signature_proof::{self, SignatureProof};
use quorate_core::refusal::require;
use quorate_core::types::{DeploymentId, DeviceId, PublicKey};
use std::collections::BTreeSet;

/// A statement whose proof is valid for the device that it names.
#[derive(Clone, Debug)]
pub struct Proven<T> {
    /// It has no signature.
    pub statement: T,
    /// The device's key, as the checks of a grant or mandate take it.
    pub device: DeviceStanding,
}

fn encode(public: &[u8; PUBLIC_LEN], proof: &SignatureProof, text: &str) -> String {
    format!("{} {text}", jws::encode(&[public, proof.as_flattened()].concat()))
}

fn decode(evidence: &str) -> Option<([u8; PUBLIC_LEN], SignatureProof, &str)> {
    let (head, text) = evidence.split_once(' ')?;
    let head: [u8; 128] = jws::decode(head).ok()?.try_into().ok()?;
    let [public, r, t, z] = *head.as_chunks().0 else { return None };
    Some((public, [r, t, z], text))
}

/// Returns the evidence for a grant that the key `public` has signed.
pub fn of_grant(grant: &Grant, public: &[u8; PUBLIC_LEN]) -> String {
    let (text, signature) = grant.signed_parts();
    encode(public, &signature_proof::prove(public, text.as_bytes(), signature), text)
}

/// Parses the evidence for a grant, and verifies its proof.
pub fn read_grant(evidence: &str) -> Result<Proven<Grant>, GrantRefusal> {
    let (public, proof, text) = decode(evidence).ok_or(GrantRefusal::SignatureForm)?;
    let grant = Grant::parse(&format!("{text}.{}", jws::encode(&[0; SIGNATURE_LEN])))?;
    let is_signed = device_id(&PublicKey(public)) == *grant.device()
        && signature_proof::verify(&public, text.as_bytes(), &proof).is_ok();
    require(is_signed, GrantRefusal::Signature)?;
    Ok(Proven { statement: grant, device: DeviceStanding::Live { public } })
}

/// The label of a statement's signature, its deployment, and the device that it names.
type Signer<'a> = (&'a str, &'a DeploymentId, DeviceId);

fn of_envelope(envelope: &Envelope, (label, deployment, device): Signer<'_>) -> Option<String> {
    let public = envelope.signers(label, deployment).ok()?.pop_first()?;
    let [only] = &envelope.signatures[..] else { return None };
    let signature = hex::FromHex::from_hex(&only.signature).ok()?;
    let signed = signed_bytes(label, deployment, envelope.payload.as_bytes());
    let proof = signature_proof::prove(&public, &signed, &signature);
    (device_id(&PublicKey(public)) == device).then(|| encode(&public, &proof, &envelope.payload))
}

/// Parses evidence with `read`, and verifies its proof. Returns the statement and the device's key.
fn read_envelope<T>(
    evidence: &str,
    read: impl FnOnce(&Envelope) -> Result<T, MandateRefusal>,
    signer: impl FnOnce(&T) -> Signer<'_>,
) -> Result<(T, [u8; PUBLIC_LEN]), MandateRefusal> {
    let (public, proof, text) = decode(evidence).ok_or(MandateRefusal::Form)?;
    let blank = Signature { key: PublicKey(public).to_string(), signature: String::new() };
    let statement = read(&Envelope { payload: text.to_owned(), signatures: vec![blank] })?;
    let (label, deployment, device) = signer(&statement);
    let signed = signed_bytes(label, deployment, text.as_bytes());
    let is_signed = device_id(&PublicKey(public)) == device
        && signature_proof::verify(&public, &signed, &proof).is_ok();
    require(is_signed, MandateRefusal::Signature)?;
    Ok((statement, public))
}

fn deletion_signer(mandate: &Mandate) -> Signer<'_> {
    (SIGN_DELETION, &mandate.deletion().deployment, mandate.deletion().device)
}

fn cancellation_signer(c: &Cancellation) -> Signer<'_> {
    (SIGN_CANCELLATION, &c.deployment, c.device)
}

/// Returns the evidence for a deletion statement, or `None` unless its own device signed it.
pub fn of_deletion(mandate: &Mandate) -> Option<String> {
    of_envelope(mandate.envelope(), deletion_signer(mandate))
}

/// Parses the evidence for a deletion statement, and verifies its proof.
pub fn read_deletion(evidence: &str) -> Result<Proven<Mandate>, MandateRefusal> {
    let (mandate, public) = read_envelope(evidence, Mandate::read, deletion_signer)?;
    Ok(Proven { statement: mandate.proven_by(public), device: DeviceStanding::Live { public } })
}

/// Returns the evidence for a cancellation, or `None` unless its own device signed it.
pub fn of_cancellation(statement: &Envelope) -> Option<String> {
    of_envelope(statement, cancellation_signer(&Cancellation::read(statement).ok()?))
}

/// Parses the evidence for a cancellation, and verifies its proof.
pub fn read_cancellation(evidence: &str) -> Result<Cancellation, MandateRefusal> {
    Ok(read_envelope(evidence, Cancellation::read, cancellation_signer)?.0)
}

/// Returns the evidence for a statement whose signatures under `label` are all valid.
pub fn of_statement(statement: &Envelope, label: &str, deployment: &DeploymentId) -> String {
    let signed = signed_bytes(label, deployment, statement.payload.as_bytes());
    let prove = |s: &Signature| {
        let PublicKey(public) = s.signer()?;
        let signature = hex::FromHex::from_hex(&s.signature).ok()?;
        let [r, t, z] = signature_proof::prove(&public, &signed, &signature);
        Some([public, r, t, z].concat())
    };
    let head = Vec::from_iter(statement.signatures.iter().filter_map(prove).flatten());
    format!("{} {}", jws::encode(&head), statement.payload)
}

/// A statement of an account, a chat or an authority, with a valid proof for each signer.
#[derive(Clone, Debug)]
pub struct ProvenStatement {
    /// It has the signers' keys, but no signature.
    envelope: Envelope,
}

impl ProvenStatement {
    /// Parses the result of [`of_statement`]. Returns `None` unless all proofs are valid.
    pub fn read(evidence: &str, label: &str, deployment: &DeploymentId) -> Option<Self> {
        let (head, text) = evidence.split_once(' ')?;
        let head = jws::decode(head).ok()?;
        let (pairs, rest) = head.as_chunks::<128>();
        if !rest.is_empty() || !(1..=SIGNATURES_MAX).contains(&pairs.len()) {
            return None;
        }
        let signed = signed_bytes(label, deployment, text.as_bytes());
        let verify = |pair: &[u8; 128]| {
            let [public, r, t, z] = *pair.as_chunks::<32>().0 else { return None };
            signature_proof::verify(&public, &signed, &[r, t, z]).ok()?;
            Some(Signature { key: PublicKey(public).to_string(), signature: String::new() })
        };
        let signatures = pairs.iter().map(verify).collect::<Option<_>>()?;
        Some(Self { envelope: Envelope { payload: text.to_owned(), signatures } })
    }

    pub fn envelope(&self) -> &Envelope {
        &self.envelope
    }

    pub fn signers(&self) -> BTreeSet<[u8; PUBLIC_LEN]> {
        self.envelope.claimed_signers()
    }

    /// Runs [`identity::advance`], or [`identity::genesis`] if there is no account yet.
    pub fn apply_to_account(
        &self,
        history: Option<&AccountHistory>,
        ctx: &IdentityContext<'_>,
    ) -> Result<AccountHistory, IdentityRefusal> {
        let signers = Ok(self.signers());
        match history {
            Some(history) => identity::advance_by(history, &self.envelope, signers, ctx),
            None => identity::genesis_by(&self.envelope, signers, ctx).map(|(_, new)| new),
        }
    }

    /// Runs [`membership::advance`], or [`membership::genesis`] if there is no chat yet.
    pub fn apply_to_chat(
        &self,
        chat: Option<&ChatSummary>,
        ctx: &MembershipContext<'_>,
    ) -> MembershipDecision {
        match chat {
            Some(chat) => membership::advance_by(chat, &self.envelope, Ok(self.signers()), ctx),
            None => membership::genesis(&self.envelope, ctx),
        }
    }

    /// Runs [`AuthorityRecord::rotate`].
    pub fn apply_to_authority(
        &self,
        record: &AuthorityRecord,
    ) -> Result<AuthorityRecord, AuthorityRefusal> {
        record.rotate_by(&self.envelope, Ok(self.signers()))
    }
}
