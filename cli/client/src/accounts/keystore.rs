//! The keystore: a device's private key, and what is known of its account.
//!
//! It is a directory with the file `device.json` (mode 0600, replaced atomically). Anyone with that file can act
//! for the account until the device is revoked. A passphrase encrypts the key; the rest is not secret.

use super::card::{AccountCard, Tip};
use super::known_devices::KnownDevices;
use super::signer::Signer;
use crate::exit::{Exit, Failure};
use crate::private_file::parse_seed;
use crate::small_file::{self, FORMAT};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    AUTHORITIES_MAX, AccountChange, AccountPayload, Restrict, account_id, device_id,
};
use quorate_authz::unlock::{Passphrase, PassphraseParams};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::crypto::vault;
use quorate_core::types::{
    AccountId, AuthorityId, DeploymentId, DeviceId, HomeId, PublicKey, RootKey, StatementHash,
};
use quorate_deployment::pki::files::{self, Access, FileError};
use quorate_protocol::api::keys::SecretText;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The file in the keystore's directory.
pub const DEVICE_FILE: &str = "device.json";
/// The file with the account's home, in a keystore that lacks the genesis.
pub(crate) const HOME_FILE: &str = "home.json";
/// The file with [`Keystore::known`], which can outgrow a key file.
const KNOWN_FILE: &str = "known-devices.json";
/// Room for about a hundred statements. The oldest one after the genesis is dropped first.
///
/// It counts bytes, because a stolen device chooses the size of its statements.
const STATEMENTS_BYTES_MAX: usize = 192 << 10;

/// The device's key in the file, in hex: plain, or encrypted under a passphrase.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum StoredKey {
    Seed(SecretText),
    Sealed { argon2id: PassphraseParams, locked: String },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DeviceFile<K> {
    format: u32,
    device: StoredKey,
    #[serde(flatten)]
    keystore: K,
}

/// A device's key and its account. Serializing it leaves out the key; use [`Self::save`].
#[derive(Serialize, Deserialize)]
pub struct Keystore {
    /// Its directory.
    #[serde(skip)]
    pub dir: PathBuf,
    /// The user's name on this machine.
    pub name: String,
    /// The deployment in which its signatures are valid.
    pub deployment: DeploymentId,
    /// The account.
    pub account: AccountId,
    /// The custodians have accepted the account and this device.
    pub enrolled: bool,
    /// The custodians have accepted the closing of the account.
    pub closed: bool,
    /// The account's identity authorities.
    pub authorities: BTreeSet<AuthorityId>,
    /// The account's newest statement that this device knows.
    pub tip: Tip,
    /// A statement that an identity authority has not returned yet.
    pub awaited: Option<Tip>,
    /// What this device has learned of the others.
    #[serde(skip)]
    pub known: KnownDevices,
    /// Empty if the device joined with a card: then the genesis is not known.
    statements: Vec<Envelope>,
    /// `None` until the passphrase is given.
    #[serde(skip)]
    key: Option<SigningKey>,
    #[serde(skip)]
    sealed: Option<StoredKey>,
}

impl std::fmt::Debug for Keystore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Keystore({}, account {})", self.name, self.account)
    }
}

fn bad(dir: &Path, why: impl std::fmt::Display) -> Failure {
    let what = format!("{}: {why}", dir.join(DEVICE_FILE).display());
    let next = "restore it from a backup, or move the directory away and log in again";
    Failure::new(Exit::Usage, "keystore", what, next)
}

fn file(e: &FileError) -> Failure {
    let next = match e {
        FileError::Mode { path, .. } => format!("run chmod 600 {}", path.display()),
        _ => "check the file and the disk it is on".to_owned(),
    };
    Failure::new(Exit::Usage, "keystore", e, next)
}

/// Returns the home that `genesis` names, if it is the genesis of `account`.
pub(crate) fn home_in_genesis(account: AccountId, genesis: &Envelope) -> Option<HomeId> {
    match genesis.read_known("account statement") {
        Ok(AccountPayload::Genesis(g)) if account_id(genesis) == account => Some(g.home),
        _ => None,
    }
}

fn known_in(dir: &Path) -> KnownDevices {
    let text = small_file::read_limited(&dir.join(KNOWN_FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Binds the encrypted key to its account.
fn label(account: &AccountId) -> String {
    format!("keystore-device/1/{account}")
}

impl Keystore {
    /// Makes the keystore of a new account; nothing is written or sent yet.
    pub fn new(
        dir: &Path,
        name: &str,
        genesis: Envelope,
        key: SigningKey,
    ) -> Result<Self, Failure> {
        let Ok(AccountPayload::Genesis(g)) = genesis.read_known("account statement") else {
            return Err(bad(dir, "an account must begin with a genesis"));
        };
        let card = AccountCard {
            format: FORMAT,
            deployment: g.deployment,
            account: account_id(&genesis),
            number: 0,
            hash: StatementHash(genesis.hash()),
            authorities: g.authorities,
            writer: None,
            known: KnownDevices::default(),
        };
        Ok(Self { statements: vec![genesis], ..Self::from_card(dir, name, &card, key) })
    }

    /// Makes the keystore of another device of the same account.
    pub fn for_device(&self, dir: &Path, key: SigningKey) -> Self {
        let statements = self.statements.clone();
        Self { statements, ..Self::from_card(dir, &self.name, &self.card(), key) }
    }

    /// Makes the keystore of a device that wants to join the card's account.
    pub fn from_card(dir: &Path, name: &str, card: &AccountCard, key: SigningKey) -> Self {
        Self {
            dir: dir.to_owned(),
            name: name.to_owned(),
            deployment: card.deployment,
            account: card.account,
            enrolled: false,
            closed: false,
            authorities: card.authorities.clone(),
            tip: card.tip(),
            awaited: None,
            known: card.known.clone(),
            statements: Vec::new(),
            key: Some(key),
            sealed: None,
        }
    }

    /// Makes a card from the statements that this device knows.
    pub fn card(&self) -> AccountCard {
        let Self { deployment, account, tip: (number, hash), .. } = *self;
        let authorities = self.authorities.clone();
        let (writer, known) = (self.device().ok(), self.known.clone());
        AccountCard {
            format: FORMAT,
            deployment,
            account,
            number,
            hash,
            authorities,
            writer,
            known,
        }
    }

    /// Returns this device's revocation of `device`, which spares all others that it knows.
    pub fn revocation(&self, device: DeviceId) -> Restrict {
        self.known.revocation(device, self.device().ok(), true)
    }

    /// Whether `dir` is a keystore.
    pub fn exists(dir: &Path) -> bool {
        dir.join(DEVICE_FILE).exists()
    }

    /// Reads the keystore in `dir`. Refuses a file that others may read.
    pub fn load(dir: &Path) -> Result<Self, Failure> {
        let text = files::read_secret(&dir.join(DEVICE_FILE)).map_err(|e| match e {
            FileError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
                Failure::no_keystore(format!("no keystore in {}", dir.display()))
            }
            other => file(&other),
        })?;
        Self::parse(dir, &text).map_err(|why| bad(dir, why))
    }

    fn parse(dir: &Path, text: &[u8]) -> Result<Self, String> {
        let DeviceFile::<Self> { device, keystore, .. } = small_file::parse(text)?;
        if keystore.genesis().is_some_and(|g| account_id(g) != keystore.account)
            || keystore.statements.last().is_some_and(|s| s.hash() != keystore.tip.1.0)
        {
            return Err("the account's statements do not belong to its id".into());
        }
        if !(1..=AUTHORITIES_MAX).contains(&keystore.authorities.len()) {
            return Err(format!("an account needs 1 to {AUTHORITIES_MAX} authorities"));
        }
        let (key, sealed) = match device {
            StoredKey::Seed(seed) => (Some(SigningKey::from_seed(&parse_seed(&seed.0)?)), None),
            sealed => (None, Some(sealed)),
        };
        Ok(Self { dir: dir.to_owned(), known: known_in(dir), key, sealed, ..keystore })
    }

    /// Writes the keystore to its directory, atomically.
    pub fn save(&self) -> Result<(), Failure> {
        let device = match &self.sealed {
            Some(sealed) => sealed.clone(),
            None => StoredKey::Seed(SecretText(hex::encode(self.key()?.seed().expose()))),
        };
        // Preallocate: reallocation would leave copies of the key in memory.
        let mut text = Zeroizing::new(Vec::with_capacity(16_384 + self.statements_bytes()));
        let content = DeviceFile { format: FORMAT, device, keystore: self };
        serde_json::to_writer(&mut *text, &content).map_err(Failure::internal)?;
        if text.len() as u64 > files::FILE_BYTES_MAX {
            return Err(Failure::internal("the keystore would be too large to be read again"));
        }
        files::make_dir(&self.dir).map_err(|e| file(&e))?;
        // Another process may have learned more meanwhile.
        let mut known = known_in(&self.dir);
        if known != self.known {
            known.merge(&self.known);
            small_file::save(&self.dir.join(KNOWN_FILE), &known)?;
        }
        files::replace(&self.dir.join(DEVICE_FILE), &text, Access::Secret).map_err(|e| file(&e))
    }

    /// Encrypts the device's key with `passphrase`, from the next [`Self::save`] on.
    pub fn seal(&mut self, passphrase: &Passphrase) -> Result<(), Failure> {
        let argon2id = PassphraseParams::recommended(&mut rand::rng());
        let root = RootKey(argon2id.derive(passphrase).map_err(|e| bad(&self.dir, e))?);
        let locked = vault::lock(&root, &label(&self.account), rand::random(), &self.key()?.seed());
        self.sealed = Some(StoredKey::Sealed { argon2id, locked: hex::encode(locked) });
        Ok(())
    }

    /// Whether the device cannot sign before a passphrase is given.
    pub fn is_sealed(&self) -> bool {
        self.key.is_none()
    }

    /// Decrypts the device's key.
    pub fn open(&mut self, passphrase: &Passphrase) -> Result<(), Failure> {
        let Some(StoredKey::Sealed { argon2id, locked }) = &self.sealed else { return Ok(()) };
        let locked = hex::decode(locked).map_err(|_| bad(&self.dir, "the key is not hex"))?;
        let root = RootKey(argon2id.derive(passphrase).map_err(|e| bad(&self.dir, e))?);
        let seed = vault::unlock(&root, &label(&self.account), &locked).map_err(|_| {
            let what = format!("wrong passphrase for the keystore in {}", self.dir.display());
            let next = "try again; if you lost it, run `quorate recover begin`";
            Failure::new(Exit::Usage, "keystore_passphrase", what, next)
        })?;
        self.key = Some(SigningKey::from_seed(&seed));
        Ok(())
    }

    /// Takes the device's key from an earlier [`Self::open`] of the same keystore.
    pub fn open_with_key(&mut self, key: &SigningKey) {
        self.key = Some(SigningKey::from_seed(&key.seed()));
    }

    /// Returns a copy of the device's key. Fails while it is encrypted.
    pub fn key(&self) -> Result<SigningKey, Failure> {
        let what = format!("the keystore in {} is encrypted", self.dir.display());
        let key = self.key.as_ref().ok_or_else(|| Failure::usage(what, "give its passphrase"))?;
        Ok(SigningKey::from_seed(&key.seed()))
    }

    /// The device's id. Fails while the key is encrypted.
    pub fn device(&self) -> Result<DeviceId, Failure> {
        Ok(device_id(&PublicKey(self.key()?.public())))
    }

    /// Signs for this device at `home`. Fails while the key is encrypted.
    pub fn signer(&self, home: HomeId) -> Result<Arc<Signer>, Failure> {
        let geneses = self.dir.join(format!("founded-{home}"));
        Ok(Signer::new(self.account, self.key()?, self.deployment, home).keeping(geneses))
    }

    /// The account's home, if this device has seen the genesis.
    pub fn home(&self) -> Option<HomeId> {
        let stored = || {
            serde_json::from_slice(&small_file::read_limited(&self.dir.join(HOME_FILE)).ok()?).ok()
        };
        self.genesis().and_then(|genesis| home_in_genesis(self.account, genesis)).or_else(stored)
    }

    /// Stores the awaited statement, after the custodians have accepted it.
    pub fn finish(&mut self, statement: &Envelope) {
        let number = self.awaited.take().map_or(0, |tip| tip.0);
        self.keep(number, statement);
        // The device of a recovery is valid only once the recovery is finished.
        let begins = matches!(statement.read_known("account statement"), Ok(AccountPayload::Statement(s))
            if matches!(s.change, AccountChange::RecoverBegin { .. }));
        self.enrolled |= !begins;
    }

    /// Takes over the account's tip from a card, if the card is newer.
    pub fn follow(&mut self, card: &AccountCard) {
        if card.number > self.tip.0 {
            self.tip = card.tip();
            // The statements in between are missing, so those kept here no longer lead to the tip.
            self.statements.clear();
            self.authorities = card.authorities.clone();
        }
    }

    /// Keeps a statement that the custodians have accepted, if it is newer.
    pub fn keep(&mut self, number: u64, statement: &Envelope) {
        self.known.learn(statement);
        if number <= self.tip.0 {
            return;
        }
        self.tip = (number, StatementHash(statement.hash()));
        if let Ok(AccountPayload::Statement(s)) = statement.read_known("account statement") {
            match s.change {
                AccountChange::Close => self.closed = true,
                AccountChange::SetAuthorities { authorities } => self.authorities = authorities,
                // This device may not know the authority that remains, and needs at least one.
                AccountChange::RecoverWithCode { drop, .. }
                    if !drop.is_superset(&self.authorities) =>
                {
                    self.authorities = &self.authorities - &drop;
                }
                _ => {}
            }
        }
        if self.statements.is_empty() {
            return;
        }
        self.statements.push(statement.clone());
        while self.statements.len() > 2 && self.statements_bytes() > STATEMENTS_BYTES_MAX {
            self.statements.remove(1);
        }
    }

    /// Returns a bound for the statements' size in the file, where each payload is escaped.
    fn statements_bytes(&self) -> usize {
        self.statements.iter().map(|s| 2 * s.payload.len() + 256 * (s.signatures.len() + 1)).sum()
    }

    /// Starts again at the genesis, to follow another branch of a forked account.
    pub fn restart_at(&mut self, genesis: &Envelope) {
        self.tip = (0, StatementHash(genesis.hash()));
        self.statements = vec![genesis.clone()];
    }

    /// Whether a statement with this hash is stored.
    pub fn has_statement(&self, hash: &StatementHash) -> bool {
        self.statements.iter().any(|statement| statement.hash() == hash.0)
    }

    /// The account's genesis, unless the keystore came from a recovery.
    pub fn genesis(&self) -> Option<&Envelope> {
        self.statements.first()
    }

    /// The devices in the stored statements, each with its expiry in Unix milliseconds.
    pub fn devices(&self) -> BTreeMap<DeviceId, u64> {
        let expiry = |statement: &Envelope| match statement.read_known("account statement") {
            Ok(AccountPayload::Genesis(g)) => Some((device_id(&g.device), g.expires_ms)),
            Ok(AccountPayload::Statement(s)) => match s.change {
                AccountChange::Renew { device, expires_ms } => Some((device, expires_ms)),
                change => change.added().map(|(key, expires_ms)| (device_id(&key), expires_ms)),
            },
            _ => None,
        };
        let mut all = BTreeMap::new();
        all.extend(self.statements.iter().filter_map(expiry));
        all
    }
}

#[cfg(test)]
#[path = "keystore_tests.rs"]
mod tests;
