//! The name cache: titles, contacts and usernames in the keystore, encrypted under the device's key.

use super::text::fold;
use crate::accounts::Signer;
use crate::exit::{Exit, Failure};
use quorate_core::crypto::device_file::{PIECE_BYTES, PLAIN_BYTES, PieceReader, seal_piece};
use quorate_core::types::{AccountId, BlobId, ChatId, HomeId};
use quorate_deployment::pki::files::{self, Access};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use zeroize::Zeroizing;

/// The file in the keystore's directory.
const FILE: &str = "names.cache";
/// Longest file that is read. A full inbox with the longest titles needs 12 MB.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// Most names that are remembered. The oldest go first.
const USED_NAMES_MAX: usize = 10_000;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct NameCache {
    /// When each home was last restored. After a restore, a revision can stand for another text.
    pub(super) restored_ms: BTreeMap<HomeId, u64>,
    /// The settings chats that `contacts` came from, each with its position.
    pub(super) settings: Vec<(ChatId, String)>,
    pub(super) contacts: BTreeMap<AccountId, String>,
    pub(super) titles: BTreeMap<ChatId, Title>,
    pub(super) usernames: BTreeMap<AccountId, Username>,
    pub(super) used: UsedNames,
}

/// What the sign-in service has said about an account.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Username {
    /// Without `@`.
    pub(super) text: Option<String>,
    pub(super) asked_ms: u64,
}

/// What each name stood for when the user last gave it. No answer of the home changes that.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct UsedNames {
    names: Vec<UsedName>,
    /// The last name that was refused because it had moved. Giving that chat's id confirms it.
    pub(super) moved: Option<UsedName>,
    /// The account behind each username, folded and without `@`.
    usernames: BTreeMap<String, AccountId>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct UsedName {
    pub(super) chat: ChatId,
    pub(super) partner: Option<AccountId>,
    /// The name, while the chat is in the inbox. A later release may fold it by other rules.
    text: Option<String>,
    /// The start of the folded name's hash.
    digest: [u8; 3],
}

fn digest(name: &str) -> [u8; 3] {
    let [a, b, c, ..] = *blake3::hash(fold(name).as_bytes()).as_bytes();
    [a, b, c]
}

impl UsedName {
    pub(super) fn new(name: &str, chat: ChatId, partner: Option<AccountId>) -> Self {
        let folded = fold(name);
        Self { chat, partner, digest: digest(&folded), text: Some(folded) }
    }

    fn has_name_of(&self, other: &Self) -> bool {
        match (&self.text, &other.text) {
            (Some(own), Some(other)) => fold(own) == fold(other),
            _ => self.digest == other.digest,
        }
    }
}

impl UsedNames {
    /// Returns the last use of the same name.
    pub(super) fn former(&self, new: &UsedName) -> Option<&UsedName> {
        self.names.iter().rfind(|used| used.has_name_of(new))
    }

    /// Returns the chat for which the user last gave this name.
    pub(super) fn chat_of(&self, name: &str) -> Option<ChatId> {
        self.former(&UsedName::new(name, ChatId([0; 32]), None)).map(|used| used.chat)
    }

    pub(super) fn insert(&mut self, new: UsedName) {
        if self.former(&new) != Some(&new) {
            self.names.retain(|used| !used.has_name_of(&new));
            self.names.push(new);
            self.names.drain(..self.names.len().saturating_sub(USED_NAMES_MAX));
        }
    }

    /// Returns the account that this device has recorded for a username without `@`.
    pub(super) fn account_of(&self, username: &str) -> Option<&AccountId> {
        self.usernames.get(&quorate_signin::names::fold(username))
    }

    /// Records the account of a username that is shown, unless the username has one.
    pub(super) fn note_username(&mut self, username: &str, account: AccountId) {
        // Other people choose what is shown. They must neither fill the file nor displace a record.
        if self.usernames.len() < USED_NAMES_MAX {
            self.usernames.entry(quorate_signin::names::fold(username)).or_insert(account);
        }
    }

    /// Keeps only the digests of the names of chats that are gone. The home may just hide them.
    pub(super) fn redact(&mut self, exists: impl Fn(&ChatId) -> bool) {
        self.moved.take_if(|moved| !exists(&moved.chat));
        self.names.iter_mut().filter(|used| !exists(&used.chat)).for_each(|used| used.text = None);
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Title {
    /// The chat's home. The title stays while that does not answer.
    pub(super) home: HomeId,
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

/// Records the title that the user has given to a chat, so that the home cannot redirect it.
pub fn remember_title(signer: &Signer, chat: ChatId, title: &str) {
    let mut cache = NameCache::load(signer);
    cache.used.insert(UsedName::new(title, chat, None));
    cache.save(signer);
}

/// Records the account behind a username, which is only an authority's word.
///
/// # Errors
/// `username_moved` if this device has recorded another account, unless `accept` is set.
pub fn pin_username(
    signer: &Signer,
    username: &str,
    account: AccountId,
    accept: bool,
) -> Result<(), Failure> {
    let (mut cache, name) =
        (NameCache::load(signer), quorate_signin::names::fold(username.trim_start_matches('@')));
    match cache.used.usernames.insert(name.clone(), account) {
        Some(former) if former == account => {}
        Some(former) if !accept => {
            let what = format!("@{name} was account {former}, and is now account {account}");
            let next = format!(
                "ask the person in another way; if the new account is right, run `quorate contact find @{name} --accept`"
            );
            return Err(Failure::new(Exit::Conflict, "username_moved", what, next));
        }
        _ => cache.save(signer),
    }
    Ok(())
}

/// Removes a chat from the name cache of `signer`'s keystore. It makes no request.
///
/// The digests of its used names stay, so that no other chat takes one of them unnoticed.
pub fn forget_chat(signer: &Signer, chat: &ChatId) {
    let mut cache = NameCache::load(signer);
    let before = cache.clone();
    cache.titles.remove(chat);
    cache.used.redact(|other| other != chat);
    if cache != before {
        cache.save(signer);
    }
}

/// Removes all titles and contacts, and keeps only the digests of the used names.
pub(super) fn forget_texts(signer: &Signer) {
    let before = NameCache::load(signer);
    let mut cache = NameCache { used: before.used.clone(), ..NameCache::default() };
    cache.used.redact(|_| false);
    if cache != before {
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
