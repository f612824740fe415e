//! Reloads a certificate and its key while the node runs.
//!
//! New handshakes use the new pair, and open connections continue. A pair that is malformed,
//! mismatched, expired or for another identity is ignored with a warning.
//!
//! A server's certificate may also come from a public CA. It then names no Quorate identity.

use super::ca::{PkiError, cert_error, generate_key, not_after_der};
use super::credentials::Credentials;
use super::files::{self, FileError};
use super::identity::{CertIdentity, IdentityError};
use parking_lot::{Mutex, RwLock};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

#[derive(Debug, thiserror::Error)]
pub enum RotateError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("{path}: {source}")]
    Identity { path: PathBuf, source: IdentityError },
    #[error("{path}: {reason}; replace certificate and key together")]
    Pair { path: PathBuf, reason: String },
    #[error(
        "{path}: the certificate expired {ago_s} s ago; if this machine's clock is right, issue a new one with the CA key; a node needs a new issuing key (docs/operations/keys.md)"
    )]
    Expired { path: PathBuf, ago_s: u64 },
    #[error("{path}: issued for {got}, but this is {known}; rotation cannot change the identity")]
    Another { path: PathBuf, known: Box<CertIdentity>, got: Box<CertIdentity> },
}

type FileStamp = Option<(SystemTime, u64, u64)>;

struct LoadedPair {
    key: Arc<CertifiedKey>,
    /// `None` for a certificate of a public CA.
    identity: Option<CertIdentity>,
    ends: SystemTime,
}

impl LoadedPair {
    fn require_unexpired(&self, path: &Path) -> Result<(), RotateError> {
        match SystemTime::now().duration_since(self.ends) {
            Ok(ago) => Err(RotateError::Expired { path: path.to_owned(), ago_s: ago.as_secs() }),
            Err(_) => Ok(()),
        }
    }
}

/// The current certificate and key of one listener or node.
pub struct CertSource {
    label: &'static str,
    cert: PathBuf,
    key: PathBuf,
    may_be_public: bool,
    credentials: Credentials,
    current: RwLock<LoadedPair>,
    seen: Mutex<(FileStamp, FileStamp)>,
}

impl std::fmt::Debug for CertSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CertSource({} {})", self.label, self.cert.display())
    }
}

fn stamp(path: &Path) -> FileStamp {
    use std::os::unix::fs::MetadataExt;
    let meta = std::fs::metadata(path).ok()?;
    Some((meta.modified().ok()?, meta.len(), meta.ino()))
}

fn read_pair(
    cert: &Path,
    key: &Path,
    may_be_public: bool,
    credentials: &Credentials,
) -> Result<LoadedPair, RotateError> {
    let pair = |reason: String| RotateError::Pair { path: cert.to_owned(), reason };
    let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(&files::read(cert)?)
        .collect::<Result<_, _>>()
        .map_err(|e| pair(format!("not PEM: {e}")))?;
    let first = chain.first().ok_or_else(|| pair("no certificate in it".into()))?.clone();
    for der in &chain {
        not_after_der(der)?;
    }
    let identity = match CertIdentity::of_certificate(&first) {
        Ok(identity) => Some(identity),
        Err(_) if may_be_public => None,
        Err(source) => return Err(RotateError::Identity { path: cert.to_owned(), source }),
    };
    // An ACME client runs as another user, and shares its key through a group.
    let forbidden = if identity.is_some() { 0o077 } else { 0o027 };
    let key_pem = credentials.open(key, files::read_unless_mode(key, forbidden)?)?;
    let key_der = PrivateKeyDer::from_pem_slice(&key_pem)
        .map_err(|e| pair(format!("the key is not PEM: {e}")))?;
    let signing = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key_der)
        .map_err(|e| pair(e.to_string()))?;
    let certified = CertifiedKey::new(chain, signing);
    certified.keys_match().map_err(|e| pair(format!("key and certificate differ: {e}")))?;
    let ends = not_after_der(&first)?;
    Ok(LoadedPair { key: Arc::new(certified), identity, ends })
}

impl CertSource {
    /// Loads the pair. `label` names it in metrics and warnings (`peer`, `client-plane`).
    pub fn load(label: &'static str, cert: &Path, key: &Path) -> Result<Arc<Self>, RotateError> {
        Self::open(label, cert, key, false, &Credentials::default())
    }

    /// Like [`Self::load`] for a server, whose certificate may come from a public CA.
    ///
    /// Such a certificate may have expired: a failed ACME client must not keep a node from starting.
    pub fn load_public(
        label: &'static str,
        cert: &Path,
        key: &Path,
    ) -> Result<Arc<Self>, RotateError> {
        Self::open(label, cert, key, true, &Credentials::default())
    }

    /// Loads a node's pair, whose key may be sealed.
    pub fn open(
        label: &'static str,
        cert: &Path,
        key: &Path,
        may_be_public: bool,
        credentials: &Credentials,
    ) -> Result<Arc<Self>, RotateError> {
        let seen = (stamp(cert), stamp(key));
        let current = read_pair(cert, key, may_be_public, credentials)?;
        if current.identity.is_some() {
            current.require_unexpired(cert)?;
        }
        let source = Self {
            label,
            cert: cert.to_owned(),
            key: key.to_owned(),
            may_be_public,
            credentials: credentials.clone(),
            current: RwLock::new(current),
            seen: Mutex::new(seen),
        };
        Ok(Arc::new(source))
    }

    /// Pairs a certificate with a new key, as its thief would. Every peer must refuse that.
    pub fn with_wrong_key(cert: &Path) -> Result<Arc<Self>, RotateError> {
        let invalid = |reason: String| RotateError::Pair { path: cert.to_owned(), reason };
        let pem = files::read(cert)?;
        let chain = Vec::from_iter(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
        let first = chain.first().ok_or_else(|| invalid("no certificate in it".into()))?;
        let (identity, ends) = (CertIdentity::of_certificate(first).ok(), not_after_der(first)?);
        let der = generate_key().map_err(cert_error("generating a key"))?.serialize_der();
        let signing =
            rustls::crypto::aws_lc_rs::sign::any_supported_type(&PrivateKeyDer::Pkcs8(der.into()))
                .map_err(|e| invalid(e.to_string()))?;
        let key = Arc::new(CertifiedKey::new(chain, signing));
        Ok(Arc::new(Self {
            label: "peer",
            cert: cert.to_owned(),
            key: PathBuf::new(),
            may_be_public: false,
            credentials: Credentials::default(),
            current: RwLock::new(LoadedPair { key, identity, ends }),
            seen: Mutex::default(),
        }))
    }

    /// Returns whom the certificate names. Panics if [`Self::is_public`].
    pub fn identity(&self) -> CertIdentity {
        self.current.read().identity.clone().expect("`load` requires an identity")
    }

    /// Whether the current certificate is not one of Quorate's own.
    pub fn is_public(&self) -> bool {
        self.current.read().identity.is_none()
    }

    /// Returns the name of the pair in metrics and warnings.
    pub fn label(&self) -> &'static str {
        self.label
    }

    /// Returns when the current certificate expires.
    pub fn ends(&self) -> SystemTime {
        self.current.read().ends
    }

    /// Makes the next reload read the files even if they seem unchanged.
    pub fn mark_changed(&self) {
        *self.seen.lock() = (None, None);
    }

    /// Reloads the files if they changed, and returns whether they did.
    ///
    /// After an error, the old pair stays in use.
    pub fn reload(&self) -> Result<bool, RotateError> {
        let now = (stamp(&self.cert), stamp(&self.key));
        if std::mem::replace(&mut *self.seen.lock(), now) == now {
            return Ok(false);
        }
        let new = read_pair(&self.cert, &self.key, self.may_be_public, &self.credentials)?;
        new.require_unexpired(&self.cert)?;
        let mut current = self.current.write();
        if let (Some(known), Some(got)) = (&current.identity, &new.identity)
            && known != got
        {
            return Err(RotateError::Another {
                path: self.cert.clone(),
                known: Box::new(known.clone()),
                got: Box::new(got.clone()),
            });
        }
        *current = new;
        drop(current);
        Ok(true)
    }

    pub(super) fn certified(&self) -> Arc<CertifiedKey> {
        self.current.read().key.clone()
    }
}

impl ResolvesServerCert for CertSource {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }
}

impl ResolvesClientCert for CertSource {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }
    fn has_certs(&self) -> bool {
        true
    }
}
