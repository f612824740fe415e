//! The keystore: a device's private key, and what is known of its account.
//!
//! It is a directory with the file `device.json` (mode 0600, replaced as a whole). Whoever has that file can act
//! for the account until the device is revoked. A passphrase encrypts the key; the rest is not secret.

use super::card::AccountCard;
use super::signer::Signer;
use crate::exit::{Exit, Failure};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    AUTHORITIES_MAX, AccountChange, AccountPayload, account_id, device_id,
};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::crypto::vault;
use quorate_core::types::{
    AccountId, AuthorityId, DeploymentId, DeviceId, HomeId, PublicKey, RootKey, Secret,
    StatementHash, WallMs,
};
use quorate_custody::unlock::{Passphrase, PassphraseParams};
use quorate_net::pki::files::{self, Access, FileError};
use quorate_protocol::api::registry::Statement;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The file in the keystore's directory.
pub const DEVICE_FILE: &str = "device.json";
/// Format of the file.
const FORMAT: u64 = 1;
/// Most statements kept. The genesis stays; the oldest others go first.
const STATEMENTS_MAX: usize = 64;

/// A secret key as 64 hex characters, on its way between a file and [`SigningKey`].
pub(super) struct SeedText(pub(super) Zeroizing<String>);

impl Serialize for SeedText {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&self.0)
    }
}
impl<'de> Deserialize<'de> for SeedText {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        Ok(Self(Zeroizing::new(String::deserialize(d)?)))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum KeyForm {
    Seed(SeedText),
    Sealed { argon2id: PassphraseParams, locked: String },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    format: u64,
    name: String,
    deployment: DeploymentId,
    account: AccountId,
    enrolled: bool,
    authorities: BTreeSet<AuthorityId>,
    number: u64,
    hash: StatementHash,
    device: KeyForm,
    statements: Vec<Statement>,
    /// Number and hash of a statement that an identity authority has not returned yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    awaited: Option<(u64, StatementHash)>,
}

/// How the device's key is stored in the file.
enum Key {
    Open(SigningKey),
    Sealed {
        argon2id: PassphraseParams,
        locked: Vec<u8>,
        /// Decrypted, once the passphrase was given.
        open: Option<SigningKey>,
    },
}

/// A device of the account, according to the statements in the keystore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KnownDevice {
    /// The device's id.
    pub id: DeviceId,
    /// When it stops being valid.
    pub expires_ms: WallMs,
    /// It was revoked.
    pub revoked: bool,
}

/// A keystore that was read or made.
pub struct Keystore {
    /// Its directory.
    pub dir: PathBuf,
    /// The user's name on this machine.
    pub name: String,
    /// The deployment in which its signatures are valid.
    pub deployment: DeploymentId,
    /// The account.
    pub account: AccountId,
    /// The custodians have accepted the account and this device.
    pub enrolled: bool,
    /// The account's identity authorities.
    pub authorities: BTreeSet<AuthorityId>,
    /// Number and hash of the account's newest statement that is known here.
    pub head: (u64, StatementHash),
    statements: Vec<Envelope>,
    awaited: Option<(u64, StatementHash)>,
    key: Key,
}

impl std::fmt::Debug for Keystore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Keystore({}, account {})", self.name, self.account)
    }
}

fn bad(path: &Path, what: impl std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Usage,
        "keystore",
        format!("{}: {what}", path.display()),
        "put back a copy of it, or move the directory away and log in anew",
    )
}

fn file(e: &FileError) -> Failure {
    let next = match e {
        FileError::Mode { path, .. } => format!("run chmod 600 {}", path.display()),
        _ => "check the file and the disk it is on".to_owned(),
    };
    Failure::new(Exit::Usage, "keystore", e.to_string(), next)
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
        let path = dir.join(DEVICE_FILE);
        let read = genesis.read("account statement");
        let AccountPayload::Genesis(g) = read.map_err(|e| bad(&path, e))? else {
            return Err(bad(&path, "an account begins with its genesis"));
        };
        Ok(Self {
            dir: dir.to_owned(),
            name: name.to_owned(),
            deployment: g.deployment,
            account: account_id(&genesis),
            enrolled: false,
            authorities: g.authorities,
            head: (0, StatementHash(genesis.hash())),
            statements: vec![genesis],
            awaited: None,
            key: Key::Open(key),
        })
    }

    /// Makes the keystore of another device of the same account.
    pub fn beside(of: &Self, dir: &Path, key: SigningKey) -> Self {
        Self {
            dir: dir.to_owned(),
            name: of.name.clone(),
            deployment: of.deployment,
            account: of.account,
            enrolled: false,
            authorities: of.authorities.clone(),
            head: of.head,
            statements: of.statements.clone(),
            awaited: None,
            key: Key::Open(key),
        }
    }

    /// Makes the keystore of a device that is to join the card's account. The account's statements are not known.
    pub fn asking(dir: &Path, name: &str, card: &AccountCard, key: SigningKey) -> Self {
        Self {
            dir: dir.to_owned(),
            name: name.to_owned(),
            deployment: card.deployment,
            account: card.account,
            enrolled: false,
            authorities: card.authorities.clone(),
            head: card.head(),
            statements: Vec::new(),
            awaited: None,
            key: Key::Open(key),
        }
    }

    /// Whether `dir` is a keystore.
    pub fn exists(dir: &Path) -> bool {
        dir.join(DEVICE_FILE).exists()
    }

    /// Reads the keystore in `dir`. Refuses a file that others may read.
    pub fn load(dir: &Path) -> Result<Self, Failure> {
        let path = dir.join(DEVICE_FILE);
        let text = match files::read_secret(&path) {
            Err(FileError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
                let what = format!("no keystore in {}", dir.display());
                return Err(crate::client::no_keystore(what));
            }
            other => other.map_err(|e| file(&e))?,
        };
        Self::parse(dir, &text).map_err(|what| bad(&path, what))
    }

    /// Errors never show the file's content.
    fn parse(dir: &Path, text: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Head {
            format: u64,
        }
        let place = |e: serde_json::Error| {
            format!("not as this version writes it, at line {} column {}", e.line(), e.column())
        };
        let head: Head = serde_json::from_slice(text).map_err(place)?;
        if head.format != FORMAT {
            return Err(format!(
                "format {}, this build reads {FORMAT}; use a release that reads it",
                head.format
            ));
        }
        let form: Form = serde_json::from_slice(text).map_err(place)?;
        let statements: Vec<_> = form.statements.iter().map(Envelope::from).collect();
        // The keystore of a recovery has no statements.
        let founds = statements.first().is_none_or(|g| account_id(g) == form.account);
        let last = statements.last().is_none_or(|s| s.hash() == form.hash.0);
        if !founds || !last {
            return Err("the account's statements do not belong to its id".into());
        }
        if !(1..=AUTHORITIES_MAX).contains(&form.authorities.len()) {
            return Err("an account has 1 to 8 authorities".into());
        }
        let key = match form.device {
            KeyForm::Seed(seed) => {
                let mut bytes = Zeroizing::new([0u8; 32]);
                hex::decode_to_slice(seed.0.as_bytes(), bytes.as_mut())
                    .map_err(|_| "the device's key is not 64 hex characters")?;
                Key::Open(SigningKey::from_seed(&Secret::take(&mut bytes)))
            }
            KeyForm::Sealed { argon2id, locked } => Key::Sealed {
                argon2id,
                locked: hex::decode(&locked).map_err(|_| "the sealed key is not hex")?,
                open: None,
            },
        };
        Ok(Self {
            dir: dir.to_owned(),
            name: form.name,
            deployment: form.deployment,
            account: form.account,
            enrolled: form.enrolled,
            authorities: form.authorities,
            head: (form.number, form.hash),
            statements,
            awaited: form.awaited,
            key,
        })
    }

    /// Writes the keystore to its directory, and replaces what was there.
    pub fn save(&self) -> Result<(), Failure> {
        let device = match &self.key {
            Key::Open(key) => {
                let mut digits = Zeroizing::new([0u8; 64]);
                hex::encode_to_slice(key.seed().expose(), digits.as_mut())
                    .expect("64 characters hold 32 bytes");
                let text = Zeroizing::new(String::from_utf8_lossy(digits.as_ref()).into_owned());
                KeyForm::Seed(SeedText(text))
            }
            Key::Sealed { argon2id, locked, .. } => {
                KeyForm::Sealed { argon2id: argon2id.clone(), locked: hex::encode(locked) }
            }
        };
        let form = Form {
            format: FORMAT,
            name: self.name.clone(),
            deployment: self.deployment,
            account: self.account,
            enrolled: self.enrolled,
            authorities: self.authorities.clone(),
            number: self.head.0,
            hash: self.head.1,
            device,
            statements: self.statements.iter().map(Statement::from).collect(),
            awaited: self.awaited,
        };
        // Large enough from the start: growing would leave copies of the key behind.
        let room = self.statements.iter().map(|s| 2 * s.payload.len() + 8_192);
        let mut text = Zeroizing::new(Vec::with_capacity(16_384 + room.sum::<usize>()));
        serde_json::to_writer(&mut *text, &form)
            .map_err(|_| bad(&self.dir, "the keystore cannot be written as JSON"))?;
        files::make_dir(&self.dir)
            .and_then(|()| files::replace(&self.dir.join(DEVICE_FILE), &text, Access::Secret))
            .map_err(|e| file(&e))
    }

    /// Encrypts the device's key with `passphrase` from now on; nothing is written yet.
    pub fn seal(&mut self, passphrase: &Passphrase) -> Result<(), Failure> {
        let seed = self.key()?.seed();
        let argon2id = PassphraseParams::recommended(&mut rand::rng());
        let root = self.root(&argon2id, passphrase)?;
        let locked = vault::lock(&root, &label(&self.account), rand::random(), &seed);
        self.key = Key::Sealed { argon2id, locked, open: Some(SigningKey::from_seed(&seed)) };
        Ok(())
    }

    fn root(
        &self,
        argon2id: &PassphraseParams,
        passphrase: &Passphrase,
    ) -> Result<RootKey, Failure> {
        let root = argon2id.derive(&passphrase.0);
        root.map(RootKey).map_err(|e| bad(&self.dir.join(DEVICE_FILE), e))
    }

    /// Whether the device cannot sign before a passphrase is given.
    pub fn is_sealed(&self) -> bool {
        matches!(self.key, Key::Sealed { open: None, .. })
    }

    /// Decrypts the device's key.
    pub fn open(&mut self, passphrase: &Passphrase) -> Result<(), Failure> {
        let Key::Sealed { argon2id, locked, .. } = &self.key else {
            return Ok(());
        };
        let root = self.root(argon2id, passphrase)?;
        let seed = vault::unlock(&root, &label(&self.account), locked).map_err(|_| {
            Failure::new(
                Exit::Usage,
                "keystore_passphrase",
                format!("the passphrase does not open the keystore in {}", self.dir.display()),
                "try again; without it the way back is `quorate recover begin`",
            )
        })?;
        if let Key::Sealed { open, .. } = &mut self.key {
            *open = Some(SigningKey::from_seed(&seed));
        }
        Ok(())
    }

    /// The device's key. Fails while it is encrypted.
    pub fn key(&self) -> Result<&SigningKey, Failure> {
        match &self.key {
            Key::Open(key) | Key::Sealed { open: Some(key), .. } => Ok(key),
            Key::Sealed { .. } => Err(Failure::usage(
                format!("the keystore in {} is sealed", self.dir.display()),
                "give its passphrase",
            )),
        }
    }

    /// The device's id. Fails while the key is encrypted.
    pub fn device(&self) -> Result<DeviceId, Failure> {
        Ok(device_id(&PublicKey(self.key()?.public())))
    }

    /// Signs for this device at `home`. Fails while the key is encrypted.
    pub fn signer(&self, home: HomeId) -> Result<Arc<Signer>, Failure> {
        let key = SigningKey::from_seed(&self.key()?.seed());
        let signer = Signer::new(self.account, key, self.deployment, home);
        Ok(signer.keeping(self.dir.join("founded")))
    }

    /// Remembers a statement that was sent to an identity authority.
    pub fn await_back(&mut self, number: u64, statement: &Envelope) {
        self.awaited = Some((number, StatementHash(statement.hash())));
    }

    /// Remembers a statement that another device of the account sent.
    pub fn awaited_like(&mut self, number: u64, hash: StatementHash) {
        self.awaited = Some((number, hash));
    }

    /// Hash of the statement that an identity authority has not returned yet.
    pub fn awaits(&self) -> Option<StatementHash> {
        self.awaited.map(|(_, hash)| hash)
    }

    /// Number of that statement; 0 is the genesis.
    pub fn awaited_number(&self) -> u64 {
        self.awaited.map_or(0, |(number, _)| number)
    }

    /// Keeps the returned statement, which the custodians have accepted.
    pub fn finish(&mut self, statement: &Envelope) {
        let number = self.awaited_number();
        self.keep(number, statement);
        self.awaited = None;
        // The device of a recovery is valid only once the recovery is finished.
        let begins = matches!(statement.read("account statement"), Ok(AccountPayload::Statement(s))
            if matches!(s.change, AccountChange::RecoverBegin { .. }));
        self.enrolled |= !begins;
    }

    /// Takes over the account's tip from a card, if the card is newer.
    pub fn follow(&mut self, card: &AccountCard) {
        if card.number > self.head.0 {
            self.head = card.head();
            // The statements in between are missing, so those kept here no longer lead to the tip.
            self.statements.clear();
            self.authorities = card.authorities.clone();
        }
    }

    /// Whether a recovery needs an account secret, according to the statements here.
    pub fn has_secret(&self) -> bool {
        let mut set = false;
        for statement in &self.statements {
            match statement.read("account statement") {
                Ok(AccountPayload::Genesis(g)) => set = g.secret.is_some(),
                Ok(AccountPayload::Statement(s)) => {
                    if let AccountChange::SetSecret { public } = s.change {
                        set = public.is_some();
                    }
                }
                Err(_) => {}
            }
        }
        set
    }

    /// Keeps a statement that the custodians have accepted, if it is newer.
    pub fn keep(&mut self, number: u64, statement: &Envelope) {
        if number <= self.head.0 {
            return;
        }
        self.head = (number, StatementHash(statement.hash()));
        if self.statements.is_empty() {
            return;
        }
        self.statements.push(statement.clone());
        if self.statements.len() > STATEMENTS_MAX {
            self.statements.remove(1);
        }
        if let Ok(AccountPayload::Statement(s)) = statement.read("account statement")
            && let AccountChange::SetAuthorities { authorities } = s.change
        {
            self.authorities = authorities;
        }
    }

    /// The account's genesis, unless the keystore came from a recovery.
    pub fn genesis(&self) -> Option<&Envelope> {
        self.statements.first()
    }

    /// The account's devices, according to the statements here.
    pub fn devices(&self) -> Vec<KnownDevice> {
        let mut all: BTreeMap<DeviceId, KnownDevice> = BTreeMap::new();
        let live = |public: &PublicKey, expires_ms| {
            let id = device_id(public);
            let device = KnownDevice { id, expires_ms, revoked: false };
            (id, device)
        };
        for statement in &self.statements {
            match statement.read("account statement") {
                Ok(AccountPayload::Genesis(g)) => {
                    all.extend([live(&g.device, g.expires_ms)]);
                }
                Ok(AccountPayload::Statement(s)) => match s.change {
                    AccountChange::AddDevice { public, expires_ms }
                    | AccountChange::RecoverFinish { public, expires_ms } => {
                        all.extend([live(&public, expires_ms)]);
                    }
                    AccountChange::Renew { device, expires_ms } => {
                        if let Some(d) = all.get_mut(&device) {
                            d.expires_ms = expires_ms;
                        }
                    }
                    AccountChange::Revoke { device } => {
                        if let Some(d) = all.get_mut(&device) {
                            d.revoked = true;
                        }
                    }
                    _ => {}
                },
                Err(_) => {}
            }
        }
        all.into_values().collect()
    }
}

#[cfg(test)]
#[path = "keystore_tests.rs"]
mod tests;
