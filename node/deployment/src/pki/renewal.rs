//! A node issues and renews its own certificates.
//!
//! ```text
//!  ca.crt (key offline) ─▶ issuer.crt (400 days) ─▶ node.crt, client-plane.crt (90 days)
//! ```
//!
//! Renewal needs no network, no quorum and no person, so it also works after a node was off for
//! months. An online CA would give every node a key that can name other nodes, and a cluster with
//! expired certificates could not elect the leader that renews them. Some TLS clients refuse
//! certificates that last ten years.
//!
//! X.509 cannot constrain the path of a URI, so our verifiers accept an issuing certificate only
//! for the node that it names. A new CA certifies only new keys, because a thief could use the new
//! issuing certificate with an old key.

use super::ca::{self, NODE_CERT_DAYS, PkiError, cert_error};
use super::credentials::{Credentials, is_sealed};
use super::descriptor::Descriptor;
use super::files::{self, Access, FileError};
use super::identity::{CertIdentity, CertRole};
use crate::config::Config;
use rcgen::{Issuer, KeyPair, PublicKeyData};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The issuing certificate and its key are next to the node's descriptor.
pub const ISSUER_CERT: &str = "issuer.crt";
pub use super::credentials::ISSUER_KEY;
const LIFE: Duration = Duration::from_secs(NODE_CERT_DAYS * 86_400);
const RENEW_BEFORE: Duration = Duration::from_secs(45 * 86_400);

/// A certificate file, and the fields of its first certificate.
struct CertFile {
    pem: String,
    who: CertIdentity,
    names: Vec<String>,
    key: Vec<u8>,
    valid: Range<SystemTime>,
}

impl CertFile {
    fn read(path: &Path) -> Result<Self, PkiError> {
        let parse = |bytes: Vec<u8>| {
            let der = CertificateDer::from_pem_slice(&bytes).ok()?;
            let (_, cert) = X509Certificate::from_der(&der).ok()?;
            let names = &cert.subject_alternative_name().ok()??.value.general_names;
            let valid = cert.validity();
            Some(Self {
                pem: String::from_utf8(bytes).ok()?,
                who: CertIdentity::of_certificate(&der).ok()?,
                names: names.iter().filter_map(host_name).collect(),
                key: cert.public_key().raw.to_vec(),
                valid: valid.not_before.to_datetime().into()..valid.not_after.to_datetime().into(),
            })
        };
        Ok(parse(files::read(path)?).ok_or_else(|| files::content(path, "not a certificate"))?)
    }
}

fn host_name(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.into()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    }
}

/// Returns the public key in the issuing certificate of the node in `dir`.
pub(super) fn certified_key(dir: &Path) -> Result<Vec<u8>, PkiError> {
    Ok(CertFile::read(&dir.join(ISSUER_CERT))?.key)
}

/// Returns the generation of the issuing certificate in `dir`, unless that certifies `key`.
pub(super) fn replaced_generation(dir: &Path, key: &[u8]) -> Option<u64> {
    let cert = CertFile::read(&dir.join(ISSUER_CERT)).ok().filter(|cert| cert.key != key)?;
    ca::generation(&CertificateDer::from_pem_slice(cert.pem.as_bytes()).ok()?)
}

/// Returns whom the node's certificate names or will name. This needs no private key.
pub fn certified_identity(config: &Config) -> Option<CertIdentity> {
    let issuer = |_| CertFile::read(&config.node_dir().join(ISSUER_CERT));
    Some(CertFile::read(&config.tls.cert).or_else(issuer).ok()?.who)
}

fn read_key(credentials: &Credentials, path: &Path) -> Result<KeyPair, FileError> {
    ca::parse_key(path, &credentials.read(path)?)
}

/// A node's issuing certificate with its key.
pub struct NodeIssuer {
    cert: CertFile,
    signer: Issuer<'static, KeyPair>,
    credentials: Credentials,
}

impl NodeIssuer {
    pub fn load(dir: &Path, credentials: &Credentials) -> Result<Self, PkiError> {
        let cert = CertFile::read(&dir.join(ISSUER_CERT))?;
        let key = read_key(credentials, &dir.join(ISSUER_KEY))?;
        if key.subject_public_key_info() != cert.key {
            let what = "this key has no certificate; run `quorate-node enrol` with its token";
            return Err(files::content(&dir.join(ISSUER_KEY), what).into());
        }
        let signer = Issuer::from_ca_cert_pem(&cert.pem, key)
            .map_err(cert_error("reading the issuing certificate"))?;
        Ok(Self { cert, signer, credentials: credentials.clone() })
    }

    /// Signs a certificate and appends the chain. Verifiers decide whether it counts for `who`.
    pub(super) fn sign(
        &self,
        who: &CertIdentity,
        names: &[String],
        now: SystemTime,
    ) -> Result<ca::Issued, PkiError> {
        // With this limit, warnings about the leaf also cover the issuing certificate.
        let life = LIFE.min(self.cert.valid.end.duration_since(now).unwrap_or_default());
        let mut issued = ca::sign_leaf(ca::leaf_params(who, names, now, life)?, &self.signer)?;
        issued.cert_pem.push_str(&self.cert.pem);
        Ok(issued)
    }

    fn issue(&self, leaf: &Leaf, now: SystemTime) -> Result<(), PkiError> {
        let who = CertIdentity { role: leaf.role, ..self.cert.who.clone() };
        let issued = self.sign(&who, &self.cert.names, now)?;
        self.credentials.write(&leaf.key, issued.key_pem.as_bytes())?;
        Ok(files::replace(&leaf.cert, issued.cert_pem.as_bytes(), Access::Public)?)
    }

    fn is_due(&self, leaf: &Leaf, now: SystemTime) -> bool {
        let Ok(found) = CertFile::read(&leaf.cert) else {
            return leaf.cert.symlink_metadata().is_err();
        };
        let is_own = found.pem.ends_with(&self.cert.pem) && found.who.role == leaf.role;
        // A crash between the two writes of a renewal leaves a key that does not match.
        let lacks_key = read_key(&self.credentials, &leaf.key)
            .map_or(!leaf.key.exists(), |key| key.subject_public_key_info() != found.key);
        let ends_soon = found.valid.end < self.cert.valid.end.min(now + RENEW_BEFORE);
        is_own && (lacks_key || ends_soon || now < found.valid.start)
    }
}

struct Leaf {
    role: CertRole,
    cert: PathBuf,
    key: PathBuf,
}

/// Replaces the certificates of the node in `dir`, under their default names.
///
/// With a sealed issuing key, it only deletes them. The node makes new ones once it is unlocked.
pub fn issue_leaves(dir: &Path) -> Result<(), PkiError> {
    let load = || NodeIssuer::load(dir, &Credentials::at(dir));
    let issuer = (!is_sealed(&dir.join(ISSUER_KEY))).then(load).transpose()?;
    let role = CertFile::read(&dir.join(ISSUER_CERT))?.who.role;
    let client_plane = (role == CertRole::Home).then_some((CertRole::ClientPlane, "client-plane"));
    for (role, stem) in [(role, "node")].into_iter().chain(client_plane) {
        let [cert, key] = ["crt", "key"].map(|ending| dir.join(stem).with_extension(ending));
        if role == CertRole::ClientPlane && is_public(&cert) {
            continue;
        }
        if let Some(issuer) = &issuer {
            issuer.issue(&Leaf { role, cert, key }, SystemTime::now())?;
        } else if cert.exists() {
            std::fs::remove_file(&cert).map_err(|source| FileError::Io { path: cert, source })?;
        }
    }
    Ok(())
}

/// Whether the file has a certificate that is not one of Quorate's own.
fn is_public(path: &Path) -> bool {
    let der = files::read(path).ok().and_then(|pem| CertificateDer::from_pem_slice(&pem).ok());
    der.is_some_and(|der| CertIdentity::of_certificate(&der).is_err())
}

/// Returns the directory with the issuing certificate. A restore drill has none.
pub fn issuer_dir(config: &Config) -> Option<&Path> {
    config.trust.own.parent().filter(|_| !config.is_drill())
}

/// Renews the certificates that are due, and returns their number.
///
/// Leaves certificates of other issuers alone, and does nothing at a removed node.
pub fn renew_due(config: &Config, own: &Descriptor, now: SystemTime) -> Result<usize, PkiError> {
    let is_member = !own.removed_nodes.contains(&config.node);
    let Some(dir) = issuer_dir(config).filter(|_| is_member) else { return Ok(0) };
    let (issuer, tls) = (NodeIssuer::load(dir, &config.credentials)?, config.tls.clone());
    // Either the clock is wrong or the issuing key has expired. A new leaf would not help.
    if !issuer.cert.valid.contains(&now) {
        return Ok(0);
    }
    let mut due = vec![Leaf { role: config.role.into(), cert: tls.cert, key: tls.key }];
    let client_plane = tls.client_cert.zip(tls.client_key);
    due.extend(client_plane.map(|(cert, key)| Leaf { role: CertRole::ClientPlane, cert, key }));
    due.retain(|leaf| issuer.is_due(leaf, now));
    for leaf in &due {
        issuer.issue(leaf, now)?;
        tracing::info!(file = %leaf.cert.display(), "renewed a certificate");
    }
    Ok(due.len())
}
