//! A node's private keys and other credentials, in files that only its key slots open.
//!
//! Each file is sealed to the *credential key*, whose seed is in the vault. Writing needs only the
//! public key, so it works at a locked node. A node that has always had a key file has no
//! credential key, and its files are plain.
//!
//! The credentials are not inside the vault, because `prepare`, `enrol` and an ACME hook would then
//! each need a slot's secret. A home's cluster token is not sealed: every custodian knows it, and
//! it counts only together with a node's key.

use super::files::{self, Access, FileError};
use parking_lot::RwLock;
use quorate_core::crypto::labels::SEAL_CREDENTIAL;
use quorate_core::crypto::seal::{
    ENCAPSULATED_LEN, RecipientKey, RecipientPublic, open_parts, seal_parts,
};
use quorate_core::types::Secret;
use quorate_platform::system_rng;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

pub const ISSUER_KEY: &str = "issuer.key";
pub const VAULT_FILE: &str = "keys.vault";
/// The seed of a custodian node's transfer key.
pub const TRANSFER_FILE: &str = "keys.transfer";
/// The slot that `quorate-node prepare` made. The first unlock moves it into the vault.
pub const FIRST_SLOT_FILE: &str = "first.slot";
pub(super) const PUBLIC_FILE: &str = "credentials.pub";
pub const CREDENTIAL_BYTES_MAX: usize = 64 << 10;
/// The error for a sealed file in a process that has no credential key.
pub const NEEDS_UNLOCK: &str = "it is sealed, so only its own node can read it, once unlocked";
const HEADER: &[u8] = b"quorate-sealed-1\n";
const INFO: &[u8] = SEAL_CREDENTIAL.as_bytes();

/// Reads and writes the credentials of one node. Clones share their keys.
///
/// The default belongs to no node, and handles only plain files.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    dir: Option<PathBuf>,
    /// Every credential key that the node has had, oldest first.
    keys: Arc<RwLock<Vec<RecipientKey>>>,
}

pub fn is_sealed(path: &Path) -> bool {
    files::read(path).map(Zeroizing::new).is_ok_and(|bytes| bytes.starts_with(HEADER))
}

fn unseal(key: &RecipientKey, file: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (encapsulated, sealed) = file.strip_prefix(HEADER)?.split_at_checked(ENCAPSULATED_LEN)?;
    open_parts(key, encapsulated, INFO, sealed).ok()
}

impl Credentials {
    /// Returns the credentials of the node in `dir`, without any key.
    pub fn at(dir: &Path) -> Self {
        Self { dir: Some(dir.to_owned()), keys: Arc::default() }
    }

    fn public_file(&self) -> Option<PathBuf> {
        Some(self.dir.as_ref()?.join(PUBLIC_FILE)).filter(|path| path.try_exists().unwrap_or(true))
    }

    /// Whether the node has a credential key.
    pub fn are_sealed(&self) -> bool {
        !self.keys.read().is_empty() || self.public_file().is_some()
    }

    /// Reads a file of mode 0600, sealed or plain.
    pub fn read(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, FileError> {
        self.open(path, files::read_secret(path)?)
    }

    /// Returns the credential in `file`, which is the content of `path`.
    pub fn open(
        &self,
        path: &Path,
        file: Zeroizing<Vec<u8>>,
    ) -> Result<Zeroizing<Vec<u8>>, FileError> {
        if !file.starts_with(HEADER) {
            return Ok(file);
        }
        let keys = self.keys.read();
        let why = if keys.is_empty() {
            NEEDS_UNLOCK
        } else {
            "it is damaged, or sealed to a key that this node's vault lacks"
        };
        let next = "if data/ or keys.vault is an older copy, put the present one back; otherwise see docs/operations/reference.md";
        let opened = keys.iter().rev().find_map(|key| unseal(key, &file));
        opened.ok_or_else(|| files::content(path, format!("{why}; {next}")))
    }

    /// Replaces a file atomically. It is sealed if the node has a credential key.
    pub fn write(&self, path: &Path, credential: &[u8]) -> Result<(), FileError> {
        let newest = self.keys.read().last().map(RecipientKey::public);
        let public = match (newest, self.public_file()) {
            (Some(public), _) => public,
            (None, Some(file)) => RecipientPublic(files::read(&file)?),
            (None, None) => return files::replace(path, credential, Access::Secret),
        };
        let (encapsulated, sealed) = seal_parts(&public, INFO, credential, &mut system_rng())
            .map_err(|e| files::content(path, format!("{PUBLIC_FILE}: {e}; unlock the node")))?;
        files::replace(path, &[HEADER, &encapsulated, &sealed].concat(), Access::Secret)
    }

    pub fn read32(&self, path: &Path) -> Result<Secret<32>, FileError> {
        files::parse_secret32(path, &self.read(path)?)
    }

    pub fn write32(&self, path: &Path, secret: &Secret<32>) -> Result<(), FileError> {
        self.write(path, files::hex_line(secret).as_ref())
    }

    /// Reads a key, or generates it if the file does not exist.
    pub fn ensure32(&self, path: &Path) -> Result<Secret<32>, FileError> {
        if path.try_exists().unwrap_or(true) {
            return self.read32(path);
        }
        let secret = Secret::generate(&mut system_rng());
        self.write32(path, &secret).map(|()| secret)
    }

    /// Starts to use `keys`, which the vault has stored, and seals `paths` to the last one.
    ///
    /// Errors are only logged: a file that stays as it is can still be read.
    pub fn use_keys(&self, keys: Vec<RecipientKey>, paths: &[PathBuf]) {
        let (Some(dir), Some(newest)) = (&self.dir, keys.last()) else { return };
        let newest = RecipientKey::from_seed(&newest.seed());
        *self.keys.write() = keys;
        let _lock = files::lock_dir(dir);
        // The first slot has the salt with which the first credential key could be guessed.
        let _ = std::fs::remove_file(dir.join(FIRST_SLOT_FILE));
        let published = files::replace(&dir.join(PUBLIC_FILE), &newest.public().0, Access::Public);
        let reseal = |path: &PathBuf| {
            let file = Zeroizing::new(files::read(path)?);
            if !file.starts_with(HEADER) {
                tracing::warn!(file = %path.display(), "sealing a credential that was plain; older copies of the disk have it");
            }
            match unseal(&newest, &file) {
                Some(_) => Ok(()),
                None => self.write(path, &self.open(path, file)?),
            }
        };
        // The target of a link belongs to another program.
        let own = paths.iter().filter(|path| path.is_file() && !path.is_symlink());
        for error in own.map(reseal).chain([published]).filter_map(Result::err) {
            tracing::error!("cannot seal a credential: {error}");
        }
    }
}
