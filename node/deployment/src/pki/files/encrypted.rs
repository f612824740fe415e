//! Secret files that are encrypted under a passphrase. Nodes have key slots instead.
//!
//! [`super::read_secret`] decrypts them. Files that are written together share their salt, and the
//! process keeps each derived key, so one command asks once for each passphrase.
//!
//! Encrypted PKCS #8 would fit only some of the files, and both it and age would add a second key
//! derivation. The sign-in service uses these files instead of key slots, because all its keys can
//! be replaced, and it has no operator plane through which to unlock it.
//!
//! Not every key has a passphrase by default: a freeze must not wait for a forgotten passphrase.

use super::{Access, FileError, content};
use parking_lot::Mutex;
use quorate_authz::unlock::{Passphrase, PassphraseParams};
use quorate_core::crypto::blob::BlobKey;
use quorate_core::crypto::device_file::{PieceError, PieceReader, seal_piece};
use quorate_core::crypto::keyslot::KeyslotError;
use quorate_core::types::BlobId;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use zeroize::Zeroizing;

const HEADER: &[u8] = b"quorate-encrypted-1 ";
/// Keeps an encrypted file below [`super::FILE_BYTES_MAX`].
pub const PLAIN_BYTES_MAX: usize = 64 << 10;
const KNOWN_KEYS_MAX: usize = 16;

type Source = Box<dyn Fn(&Path) -> Result<Passphrase, String> + Send>;

static SOURCE: Mutex<Option<Source>> = Mutex::new(None);
static KNOWN_KEYS: Mutex<Vec<Arc<DerivedKey>>> = Mutex::new(Vec::new());
static IS_REQUIRED: AtomicBool = AtomicBool::new(false);

/// Tells this process how to get the passphrase of a file.
pub fn set_source(source: impl Fn(&Path) -> Result<Passphrase, String> + Send + 'static) {
    *SOURCE.lock() = Some(Box::new(source));
}

/// Makes this process refuse every secret file that is not encrypted.
pub fn require() {
    IS_REQUIRED.store(true, Ordering::Relaxed);
}

pub fn is_encrypted(path: &Path) -> bool {
    super::read(path).is_ok_and(|bytes| Zeroizing::new(bytes).starts_with(HEADER))
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EncryptedFile {
    argon2id: PassphraseParams,
    sealed: String,
}

struct DerivedKey {
    argon2id: PassphraseParams,
    key: BlobKey,
}

impl DerivedKey {
    fn new(argon2id: PassphraseParams, passphrase: &Passphrase) -> Result<Arc<Self>, KeyslotError> {
        Ok(Arc::new(Self { key: BlobKey(argon2id.derive(passphrase)?), argon2id }))
    }

    fn remember(self: Arc<Self>) -> Protection {
        let mut known = KNOWN_KEYS.lock();
        known.retain(|other| other.argon2id != self.argon2id);
        known.insert(0, self.clone());
        known.truncate(KNOWN_KEYS_MAX);
        Protection(Some(self))
    }
}

/// How to write a secret file: under one passphrase, or in the clear.
#[derive(Clone)]
pub struct Protection(Option<Arc<DerivedKey>>);

impl Protection {
    pub const NONE: Self = Self(None);

    /// Derives the key of a new passphrase. `argon2id` must have a fresh salt.
    pub fn new(argon2id: PassphraseParams, passphrase: &Passphrase) -> Result<Self, KeyslotError> {
        DerivedKey::new(argon2id, passphrase).map(DerivedKey::remember)
    }

    /// Returns the protection of a file, or `None` if the file does not exist.
    pub fn of(path: &Path) -> Result<Option<Self>, FileError> {
        path.exists().then(|| Ok(open(path, super::read(path)?.into())?.0)).transpose()
    }

    /// Returns the content of a file that holds `secret`.
    pub fn encode(&self, secret: &[u8]) -> Zeroizing<Vec<u8>> {
        let Some(derived) = &self.0 else { return secret.to_vec().into() };
        let id = BlobId(rand::random());
        let sealed = hex::encode(seal_piece(&derived.key, &id, 0, true, rand::random(), secret));
        let file = EncryptedFile { argon2id: derived.argon2id.clone(), sealed };
        [HEADER, serde_json::json!(file).to_string().as_bytes(), b"\n"].concat().into()
    }

    /// Replaces a secret file atomically and durably.
    pub fn replace(&self, path: &Path, secret: &[u8]) -> Result<(), FileError> {
        super::replace(path, &self.encode(secret), Access::Secret)
    }
}

/// Returns the secret in `bytes`, which were read from `path` and may be encrypted.
pub fn decode(path: &Path, bytes: Vec<u8>) -> Result<Zeroizing<Vec<u8>>, FileError> {
    Ok(open(path, bytes.into())?.1)
}

fn open(
    path: &Path,
    bytes: Zeroizing<Vec<u8>>,
) -> Result<(Protection, Zeroizing<Vec<u8>>), FileError> {
    let Some(json) = bytes.strip_prefix(HEADER) else {
        return match IS_REQUIRED.load(Ordering::Relaxed) {
            true => Err(content(path, "it is not encrypted; run `quorate passphrase` for it")),
            false => Ok((Protection::NONE, bytes)),
        };
    };
    let damaged = || content(path, "the encrypted file is damaged; use a copy of it");
    let EncryptedFile { argon2id, sealed } = serde_json::from_slice(json).map_err(|_| damaged())?;
    let sealed = hex::decode(sealed).map_err(|_| damaged())?;
    let known = KNOWN_KEYS.lock().iter().find(|known| known.argon2id == argon2id).cloned();
    let derived = match known {
        Some(known) => known,
        None => DerivedKey::new(argon2id, &ask(path)?).map_err(|_| damaged())?,
    };
    let mut reader = PieceReader::new(&derived.key, sealed.len() as u64).ok_or_else(damaged)?;
    let wrong = |why| match why {
        PieceError::Format => {
            content(path, format!("{why}; remove its passphrase with that version"))
        }
        PieceError::Key => content(path, "wrong passphrase, or the file is damaged; try again"),
        PieceError::Piece => damaged(),
    };
    let secret = reader.open(&sealed).map_err(wrong)?;
    Ok((derived.remember(), secret))
}

fn ask(path: &Path) -> Result<Passphrase, FileError> {
    match &*SOURCE.lock() {
        Some(source) => source(path).map_err(|why| content(path, why)),
        None => Err(content(path, "it has a passphrase, which only the program `quorate` reads")),
    }
}
