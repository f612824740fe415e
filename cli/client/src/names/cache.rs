//! The name cache: titles and contacts in the keystore, encrypted under the device's key.

use crate::accounts::Signer;
use quorate_core::crypto::device_file::{PIECE_BYTES, PLAIN_BYTES, PieceReader, seal_piece};
use quorate_core::types::{AccountId, BlobId, ChatId};
use quorate_net::pki::files::{self, Access};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use zeroize::Zeroizing;

/// The file in the keystore's directory.
const FILE: &str = "names.cache";
/// Longest file that is read. A full inbox with the longest titles needs 12 MB.
const FILE_BYTES_MAX: u64 = 32 << 20;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct NameCache {
    /// When the home was last restored. After a restore, a revision can stand for another text.
    pub(super) restored_ms: u64,
    /// The settings chats that `contacts` came from, each with its position.
    pub(super) settings: Vec<(ChatId, String)>,
    pub(super) contacts: BTreeMap<AccountId, String>,
    pub(super) titles: BTreeMap<ChatId, Title>,
    /// The folded name by which the user last found each chat.
    ///
    /// Fold it again to compare it, because another release may have had other rules.
    pub(super) used_as: BTreeMap<ChatId, String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Title {
    /// The profile's revision.
    pub(super) revision: u32,
    /// Empty if the profile has no title.
    pub(super) text: String,
    /// Whether this account wrote the revision.
    pub(super) is_own: bool,
}

impl NameCache {
    /// Reads the cache. A missing or damaged file gives an empty one.
    pub(super) fn load(signer: &Signer) -> Self {
        let read = || -> Option<Self> {
            let file = std::fs::File::open(signer.keystore_dir()?.join(FILE)).ok()?;
            let (key, mut sealed) = (signer.cache_key(), Vec::new());
            file.take(FILE_BYTES_MAX).read_to_end(&mut sealed).ok()?;
            let mut reader = PieceReader::new(&key, sealed.len() as u64)?;
            let mut json = Zeroizing::new(Vec::<u8>::with_capacity(sealed.len()));
            for piece in sealed.chunks(PIECE_BYTES) {
                json.extend_from_slice(&reader.open(piece).ok()?);
            }
            serde_json::from_slice(&json).ok()
        };
        read().unwrap_or_default()
    }

    /// Writes the cache. If it cannot, it removes the file, which may have deleted titles.
    pub(super) fn save(&self, signer: &Signer) {
        let (Some(dir), Ok(json)) = (signer.keystore_dir(), serde_json::to_vec(self)) else {
            return;
        };
        let (key, id, json) = (signer.cache_key(), BlobId(rand::random()), Zeroizing::new(json));
        let (pieces, mut sealed) = (json.len().div_ceil(PLAIN_BYTES), Vec::new());
        for (index, plain) in json.chunks(PLAIN_BYTES).enumerate() {
            let last = index + 1 == pieces;
            sealed.extend(seal_piece(&key, &id, index as u32, last, rand::random(), plain));
        }
        if let Err(error) = files::replace(&dir.join(FILE), &sealed, Access::Secret) {
            tracing::debug!(%error, "cannot write the name cache");
            forget_all(dir);
        }
    }
}

/// Removes a chat from the name cache of `signer`'s keystore. It makes no request.
pub fn forget_chat(signer: &Signer, chat: &ChatId) {
    let mut cache = NameCache::load(signer);
    let (title, name) = (cache.titles.remove(chat), cache.used_as.remove(chat));
    if title.is_some() || name.is_some() {
        cache.save(signer);
    }
}

/// Deletes the name cache of the keystore in `dir`.
pub fn forget_all(dir: &Path) {
    // A crash during a write leaves the second file.
    for name in [FILE.to_owned(), format!("{FILE}.new")] {
        let _ = std::fs::remove_file(dir.join(name));
    }
}
