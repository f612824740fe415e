//! Statements of a node, signed with the key of its peer certificate.
//!
//! A home has no online signing key other than its nodes' keys. A statement therefore includes the
//! certificate, which must have been valid at the time that the statement claims.

use super::ca::not_after_der;
use super::descriptor::Descriptor;
use super::identity::{CertIdentity, CertRole};
use super::rotate::CertSource;
use super::trust::roots_of;
use super::verify::check_floor;
use quorate_authz::envelope::Envelope;
use quorate_authz::periods::KeyStanding;
use quorate_core::crypto::labels::SIGN_KEY_PERIOD;
use quorate_core::types::codec;
use quorate_protocol::api::keys::PeriodOffer;
use quorate_protocol::backup::{BACKUP_VERSION, ChunkName, SignedFile};
use quorate_protocol::binary::Binary;
use rustls::SignatureScheme;
use rustls_pki_types::{CertificateDer, UnixTime};
use std::time::{Duration, SystemTime};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Quorate's CAs issue only P-256 certificates, except in a simulation.
fn scheme() -> SignatureScheme {
    match quorate_platform::simulator() {
        None => SignatureScheme::ECDSA_NISTP256_SHA256,
        Some(_) => SignatureScheme::ED25519,
    }
}

pub const CERTIFICATE_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attestation {
    /// The node's certificate, followed by its issuing certificate, both DER.
    pub certificate: Vec<u8>,
    /// ECDSA P-256 with SHA-256, ASN.1.
    pub signature: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AttestError(pub String);

fn verify_chain(
    cluster: &Descriptor,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    at: UnixTime,
) -> Result<(), rustls::Error> {
    let who =
        CertIdentity::of_certificate(leaf).map_err(|e| rustls::Error::General(e.to_string()))?;
    rustls::client::verify_server_cert_signed_by_trust_anchor(
        &rustls::server::ParsedCertificate::try_from(leaf)?,
        &roots_of(cluster).map_err(|e| rustls::Error::General(e.to_string()))?,
        &who.own_issuers(intermediates),
        at,
        super::tls::hybrid_provider().signature_verification_algorithms.all,
    )
}

impl CertSource {
    /// Checks that the certificate is valid now under the CA of `cluster`.
    pub fn verify_issuer(&self, cluster: &Descriptor) -> Result<(), AttestError> {
        let certified = self.certified();
        verify_chain(cluster, &certified.cert[0], &certified.cert[1..], UnixTime::now()).map_err(
            |e| {
                AttestError(format!(
                    "not valid under the CA of {} ({e}); enrol the node again",
                    cluster.id
                ))
            },
        )
    }

    /// Signs `bytes`, which must begin with a domain separation label.
    pub fn attest(&self, bytes: &[u8]) -> Result<Attestation, AttestError> {
        let certified = self.certified();
        let other = || AttestError("the certificate's key is not P-256; issue a new one".into());
        let signer = certified.key.choose_scheme(&[scheme()]).ok_or_else(other)?;
        let signature = signer.sign(bytes).map_err(|e| AttestError(e.to_string()))?;
        let certificate = certified.cert.iter().take(2).flat_map(|der| der.to_vec()).collect();
        Ok(Attestation { certificate, signature })
    }

    /// Vouches for a key period whose keys this node has made.
    pub fn offer(&self, period: &Envelope, follows_end: bool) -> Result<PeriodOffer, AttestError> {
        let Attestation { certificate, signature } =
            self.attest(&offer_bytes(period, follows_end))?;
        Ok(PeriodOffer {
            period: period.into(),
            follows_end,
            certificate: Binary(certificate),
            signature: Binary(signature),
        })
    }
}

fn offer_bytes(period: &Envelope, follows_end: bool) -> Vec<u8> {
    [SIGN_KEY_PERIOD.as_bytes(), &[0, u8::from(follows_end)], period.payload.as_bytes()].concat()
}

/// Checks that a node of `custodian` has made `offer` with its present issuing key.
pub(super) fn check_offer(custodian: &Descriptor, offer: PeriodOffer) -> Result<(), AttestError> {
    let bytes = offer_bytes(&Envelope::from(&offer.period), offer.follows_end);
    let by = Attestation { certificate: offer.certificate.0, signature: offer.signature.0 };
    match attested_by(custodian, quorate_platform::now_ms(), &bytes, &by)? {
        (_, KeyStanding::Present) => Ok(()),
        (who, _) => Err(AttestError(format!("it is from a retired key of {who}"))),
    }
}

/// Verifies a signature made at `made_ms` and returns the node of `cluster` that made it.
///
/// The signer chooses that time, so a key that is revoked, replaced or expired by now is retired.
/// For a descriptor from [`Descriptor::as_of`], "now" is that date.
pub fn attested_by(
    cluster: &Descriptor,
    made_ms: u64,
    bytes: &[u8],
    attestation: &Attestation,
) -> Result<(CertIdentity, KeyStanding), AttestError> {
    let then = cluster.as_of_ms.map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
    attested_as_of(then.unwrap_or_else(SystemTime::now), cluster, made_ms, bytes, attestation)
}

/// Verifies that a node of `cluster` signed, according to a certificate that anybody could issue.
///
/// If this succeeds and [`attested_by`] fails, the verifier may only lack the signer's CA.
pub fn claimed_signer(
    cluster: &str,
    bytes: &[u8],
    attestation: &Attestation,
) -> Result<CertIdentity, AttestError> {
    let wrong = |e: &dyn std::fmt::Display| AttestError(e.to_string());
    let (der, x509, _) = split_chain(attestation)?;
    let who = CertIdentity::of_certificate(&der).map_err(|e| wrong(&e))?;
    if who.cluster != cluster {
        return Err(wrong(&format_args!("signed by {who}, not by a node of {cluster}")));
    }
    let algorithms = super::tls::hybrid_provider().signature_verification_algorithms;
    let key = &x509.public_key().subject_public_key.data;
    let of_scheme = algorithms.mapping.iter().find(|(s, _)| *s == scheme());
    let holds = of_scheme
        .and_then(|(_, all)| all.first())
        .is_some_and(|a| a.verify_signature(key, bytes, &attestation.signature).is_ok());
    if !holds {
        return Err(wrong(&format_args!("the signature is not by {who}")));
    }
    Ok(who)
}

/// Returns the node's certificate, also parsed, and its issuing certificate.
fn split_chain(
    attestation: &Attestation,
) -> Result<(CertificateDer<'_>, X509Certificate<'_>, &[u8]), AttestError> {
    let chain = attestation.certificate.as_slice();
    if chain.len() > CERTIFICATE_BYTES_MAX {
        return Err(AttestError("the certificate is too long".into()));
    }
    let (issuer, x509) =
        X509Certificate::from_der(chain).map_err(|e| AttestError(e.to_string()))?;
    Ok((CertificateDer::from(&chain[..chain.len() - issuer.len()]), x509, issuer))
}

/// Like [`attested_by`], for a verifier whose clock shows `now`.
pub fn attested_as_of(
    now: SystemTime,
    cluster: &Descriptor,
    made_ms: u64,
    bytes: &[u8],
    attestation: &Attestation,
) -> Result<(CertIdentity, KeyStanding), AttestError> {
    let wrong = |e: &dyn std::fmt::Display| AttestError(e.to_string());
    let who = claimed_signer(&cluster.id, bytes, attestation)?;
    if (who.deployment, who.role) != (cluster.deployment, CertRole::from(cluster.role)) {
        return Err(wrong(&format_args!(
            "signed by {who}, not by a node of {} {}",
            cluster.role, cluster.id
        )));
    }
    let (der, _, issuer) = split_chain(attestation)?;
    let made = UnixTime::since_unix_epoch(Duration::from_millis(made_ms));
    verify_chain(cluster, &der, &[issuer.into()], made)
        .map_err(|e| wrong(&format_args!("the certificate of {who}: {e}")))?;
    let is_present = check_floor(&who, &[issuer.into()], cluster.issuer_floor(who.node)).is_ok()
        && not_after_der(issuer).is_ok_and(|end| now < end);
    Ok((who, if is_present { KeyStanding::Present } else { KeyStanding::Retired }))
}

/// Returns the payload of a backup's manifest or chunk, if a node of `home` signed it.
///
/// A replaced CA counts only if its descriptor is in `former`, because keys may have been stolen.
/// Retired issuing keys count: a restore follows the loss of the nodes that signed.
pub fn open_backup_file(
    (home, former): (&Descriptor, &[Descriptor]),
    chunk: Option<ChunkName>,
    file: &Binary,
) -> Option<Binary> {
    let file: SignedFile = codec::decode("signed file", BACKUP_VERSION, &file.0).ok()?;
    file.padding.0.iter().all(|byte| *byte == 0).then_some(())?;
    let (bytes, made_ms) = (file.signed_bytes(&home.deployment, chunk), file.made_ms);
    let attestation = Attestation { certificate: file.certificate.0, signature: file.signature.0 };
    let former = former.iter().filter(|former| {
        former.fingerprint() == home.fingerprint() || home.claims_to_succeed(former)
    });
    let mut signers = [home].into_iter().chain(former);
    signers.any(|by| attested_by(by, made_ms, &bytes, &attestation).is_ok()).then_some(file.payload)
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{certs, entity, forged, source};
    use super::*;
    use crate::config::ClusterRole;

    fn now_ms() -> u64 {
        quorate_platform::now_ms()
    }

    #[test]
    fn a_statement_is_its_nodes_and_nobody_elses() {
        let dir = tempfile::tempdir().unwrap();
        let home = entity(dir.path(), ClusterRole::Home, "ae", 2);
        let other = entity(dir.path(), ClusterRole::Home, "af", 1);
        let said = certs(&home, 2).attest(b"said").unwrap();
        let (who, _) = attested_by(&home.descriptor, now_ms(), b"said", &said).unwrap();
        assert_eq!((who.cluster.as_str(), who.node), ("ae", 2));
        for refused in [
            attested_by(&home.descriptor, now_ms(), b"said!", &said),
            attested_by(&other.descriptor, now_ms(), b"said", &said),
            attested_by(&home.descriptor, now_ms() + 91 * 86_400_000, b"said", &said),
            attested_by(&home.descriptor, now_ms() - 86_400_000, b"said", &said),
        ] {
            assert!(refused.is_err(), "{refused:?}");
        }
        // Try a certificate for this home from another CA, and one from its CA with the wrong role.
        let forgery = forged(&other, CertRole::Home, "ae", 2);
        let forgery = source(dir.path(), "forged", &forgery).attest(b"said").unwrap();
        assert!(attested_by(&home.descriptor, now_ms(), b"said", &forgery).is_err());
        let operator = forged(&home, CertRole::Operator, "ae", 2);
        let operator = source(dir.path(), "operator", &operator).attest(b"said").unwrap();
        assert!(attested_by(&home.descriptor, now_ms(), b"said", &operator).is_err());
        let drill = source(dir.path(), "drill", &forged(&home, CertRole::Drill, "ae", 2));
        let drill = drill.attest(b"said").unwrap();
        assert!(attested_by(&home.descriptor, now_ms(), b"said", &drill).is_err());
        let mixed = Attestation {
            certificate: certs(&home, 1).attest(b"said").unwrap().certificate,
            ..said
        };
        assert!(attested_by(&home.descriptor, now_ms(), b"said", &mixed).is_err());
    }
}
