//! A device's key, and everything that it signs: grants, statements, deletions.
//!
//! Grants are signed when a call needs one, and reused until they have nearly expired. Each names one action, and
//! only the chats and dates of that call: a home that is compromised meanwhile gets no more than that.

use super::card::Tip;
use super::finished::{DatedDeletion, FinishedDeletions};
use crate::clock::Clock;
use crate::exit::Failure;
use crate::small_file::{self, read_limited};
use lru::LruCache;
use parking_lot::Mutex;
use quorate_authz::deletion::pending::Cancellation;
use quorate_authz::deletion::restores::Restores;
use quorate_authz::deletion::{Deletion, Mandate, MandateRefusal};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::{
    AccessToken, Claims, GRANT_LIFE_S_MAX, Grant, GrantRefusal, GrantSecret,
};
use quorate_authz::identity::device_id;
use quorate_authz::membership::{
    ChatChange, ChatGenesis, ChatKind, ChatPayload, ChatStatement, chat_id,
};
use quorate_authz::names;
use quorate_core::crypto::blob::BlobKey;
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::crypto::labels::{CHAT_FILE_NAME, NAME_CACHE};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{
    AccountId, ChatId, Dates, DeploymentId, DeviceId, EpochNo, HomeId, Nonce, PublicKey, Round,
    Secret,
};
use quorate_deployment::pki::files;
use quorate_protocol::api::sync::MARKED_CHATS_MAX;
use quorate_protocol::api::{Content, DeletionTarget, PendingDeletion};
use quorate_protocol::operation::Access;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock};

/// Grants and tokens begin this many seconds in the past, because clocks differ.
pub(super) const BACKDATE_S: u64 = 60;
/// How long a grant is valid after it is signed, in seconds, unless the user wants it shorter.
pub const GRANT_LIFE_S: u64 = GRANT_LIFE_S_MAX - BACKDATE_S;
/// Seconds before its end at which a grant is replaced; a quarter of its life, where that is shorter.
const RENEW_S: u64 = 120;
/// Sets of chats whose grants are kept: enough to read and write each chat of a full inbox.
const ACCESSES_MAX: NonZeroUsize = NonZeroUsize::new(2 * MARKED_CHATS_MAX).expect("not zero");
const GENESES_MAX: NonZeroUsize = NonZeroUsize::new(4_096).expect("not zero");
/// Keeps a file of geneses well below the limit for small files.
const GENESES_PER_FILE_MAX: usize = 256;
/// How long a home remembers idempotency keys, in seconds: seven days.
const KEY_LIFE_S: u64 = 7 * 24 * 60 * 60;
/// The keystore's folder with one file for each home that the user has used on this device.
const USED_HOMES_DIR: &str = "used-homes";

/// Milliseconds since the Unix epoch, by the device's own clock.
pub fn now_ms() -> u64 {
    quorate_platform::now_ms()
}

struct KeptGrant {
    token: AccessToken,
    expires_s: u64,
}

/// A device of an account, at one home.
pub struct Signer {
    account: AccountId,
    device: DeviceId,
    key: SigningKey,
    deployment: DeploymentId,
    home: HomeId,
    life_s: AtomicU64,
    clock: Clock,
    grants: Mutex<LruCache<Access, KeptGrant>>,
    /// Signed geneses of chats, by idempotency key.
    geneses: Mutex<LruCache<String, Envelope>>,
    geneses_dir: OnceLock<PathBuf>,
    cleanup: Once,
    /// Whether this process has called [`Self::use_home`].
    is_home_used: AtomicBool,
    /// Used only without a keystore.
    finished: Mutex<FinishedDeletions>,
}

impl std::fmt::Debug for Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Signer({}, device {})", self.account, self.device)
    }
}

impl Signer {
    /// Signs with `key`, as a device of `account`.
    pub fn new(
        account: AccountId,
        key: SigningKey,
        deployment: DeploymentId,
        home: HomeId,
    ) -> Arc<Self> {
        Arc::new(Self {
            account,
            device: device_id(&PublicKey(key.public())),
            key,
            deployment,
            home,
            clock: Clock::default(),
            life_s: AtomicU64::new(GRANT_LIFE_S),
            grants: Mutex::new(LruCache::sparse(ACCESSES_MAX)),
            geneses: Mutex::new(LruCache::sparse(GENESES_MAX)),
            geneses_dir: OnceLock::new(),
            cleanup: Once::new(),
            is_home_used: AtomicBool::new(false),
            finished: Mutex::default(),
        })
    }

    /// Writes geneses that a later process may need to `dir`.
    pub(super) fn keeping(self: Arc<Self>, dir: PathBuf) -> Arc<Self> {
        let _ = self.geneses_dir.set(dir);
        self
    }

    /// The directory of the keystore that this signer came from.
    pub(crate) fn keystore_dir(&self) -> Option<&Path> {
        self.geneses_dir.get()?.parent()
    }

    /// Records that the user has chosen to do something at this home.
    ///
    /// If the keystore is read-only, only this process remembers it.
    pub(crate) fn use_home(&self) {
        if !self.is_home_used.swap(true, Ordering::Relaxed)
            && let Some(file) = self.used_home_file()
            && read_limited(&file).is_err()
            && file.parent().is_some_and(|dir| files::make_dir(dir).is_ok())
        {
            let _ = small_file::save(&file, &self.home);
        }
    }

    /// Whether any process has called [`Self::use_home`] for this device and home.
    pub(crate) fn has_used_home(&self) -> bool {
        self.is_home_used.load(Ordering::Relaxed)
            || self.used_home_file().is_some_and(|file| read_limited(&file).is_ok())
    }

    fn used_home_file(&self) -> Option<PathBuf> {
        Some(self.keystore_dir()?.join(USED_HOMES_DIR).join(self.home.as_str()))
    }

    /// Whether this device has not signed a `rekey` for one of these deletions yet.
    pub(crate) fn has_unfinished(&self, deletions: &[DatedDeletion]) -> Result<bool, Failure> {
        let has_new = |list: &FinishedDeletions| deletions.iter().any(|each| list.is_new(each));
        Ok(match self.finished_file() {
            Some(file) => has_new(&FinishedDeletions::load(&file)?),
            None => has_new(&self.finished.lock()),
        })
    }

    /// Records durably that it signs a `rekey` for these deletions. Returns whether one was new.
    pub(crate) fn note_finished(&self, deletions: &[DatedDeletion]) -> Result<bool, Failure> {
        match self.finished_file() {
            Some(file) => FinishedDeletions::note_in(&file, deletions, now_ms()),
            None => Ok(self.finished.lock().note(deletions, now_ms())),
        }
    }

    fn finished_file(&self) -> Option<PathBuf> {
        Some(self.keystore_dir()?.join(format!("finished-deletions-{}.json", self.home)))
    }

    /// Derives the key of the name cache, which a keystore's passphrase thereby protects too.
    pub(crate) fn cache_key(&self) -> BlobKey {
        let mut key = blake3::derive_key(NAME_CACHE, self.key.seed().expose());
        BlobKey(Secret::take(&mut key))
    }

    /// Signs the `name` of a chat, a contact or a device. It must come from the user.
    pub fn sign_name(&self, fields: &mut Content, of: impl Into<names::NameSubject>) {
        names::sign(fields, of, &self.deployment, &self.key);
    }

    /// Returns a file name for a chat. Without the device's key, it does not show the chat.
    pub(crate) fn file_name_of(&self, chat: ChatId) -> String {
        let mut hasher = blake3::Hasher::new_derive_key(CHAT_FILE_NAME);
        hasher.update(self.key.seed().expose()).update(&chat.0).finalize().to_hex()[..32].to_owned()
    }

    /// Makes grants expire after so many seconds, at most [`GRANT_LIFE_S`].
    #[must_use]
    pub fn with_grant_life(self: Arc<Self>, seconds: u64) -> Arc<Self> {
        self.life_s.store(seconds.clamp(1, GRANT_LIFE_S), Ordering::Relaxed);
        self
    }

    /// Returns the device's time in Unix milliseconds, as the home's refusals have corrected it.
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Takes the home's time, and drops the grants that were signed by another.
    pub(crate) fn correct_clock(&self, home_ms: u64) {
        if self.clock.observe(home_ms) {
            self.grants.lock().clear();
        }
    }

    /// The account.
    pub fn account(&self) -> AccountId {
        self.account
    }
    /// The device.
    pub fn device(&self) -> DeviceId {
        self.device
    }
    /// The home at which the grants are valid.
    pub fn home(&self) -> &HomeId {
        &self.home
    }
    /// The deployment in which the signatures are valid.
    pub fn deployment(&self) -> &DeploymentId {
        &self.deployment
    }

    /// Returns a grant for exactly `access`, with its secret.
    ///
    /// It stays valid for two more minutes, or a quarter of its life. Fails if `access` names too many chats.
    pub fn token(&self, access: &Access) -> Result<AccessToken, GrantRefusal> {
        let renew_s = RENEW_S.min(self.life_s.load(Ordering::Relaxed).div_ceil(4));
        let usable_until_s = self.now_ms() / 1000 + renew_s;
        let mut grants = self.grants.lock();
        if let Some(kept) = grants.get(access).filter(|kept| usable_until_s < kept.expires_s) {
            return Ok(kept.token.clone());
        }
        let claims = self.claims(access);
        let (expires_s, token) = (claims.expires_s, self.sign_token(claims)?);
        grants.put(access.clone(), KeptGrant { token: token.clone(), expires_s });
        Ok(token)
    }

    /// Makes the claims of a new grant. [`Signer::sign_token`] adds the secret's hash.
    pub fn claims(&self, access: &Access) -> Claims {
        let not_before_s = (self.now_ms() / 1000).saturating_sub(BACKDATE_S);
        Claims {
            account: self.account,
            deployment: self.deployment,
            home: self.home.clone(),
            actions: vec![access.action],
            chats: access.chats.clone(),
            old: access.old,
            not_before_s,
            expires_s: not_before_s + BACKDATE_S + self.life_s.load(Ordering::Relaxed),
            secret_hash: Default::default(),
            secret_public: Default::default(),
        }
    }

    /// Signs these claims for a new secret. The token is not cached.
    pub fn sign_token(&self, claims: Claims) -> Result<AccessToken, GrantRefusal> {
        let secret = GrantSecret::generate(&mut rand::rng());
        let claims =
            Claims { secret_hash: secret.hash(), secret_public: secret.public(), ..claims };
        Ok(AccessToken::new(&Grant::sign(self.device, &self.key, claims)?, &secret))
    }

    /// Stops using `token`, because it was refused.
    pub fn forget(&self, token: &str) {
        let mut grants = self.grants.lock();
        for (_, kept) in grants.iter_mut().filter(|(_, kept)| &**kept.token.expose() == token) {
            kept.expires_s = 0;
        }
    }

    /// Returns the genesis that was signed for an idempotency key, or signs a new one.
    ///
    /// A chat's id is the hash of its genesis, so one key gives one chat. With `keep` the genesis is
    /// written to the keystore first, for a later process that repeats the key.
    pub(crate) fn genesis_for(
        &self,
        key: &str,
        kind: ChatKind,
        public: bool,
        archive: Option<ChatId>,
        keep: bool,
    ) -> Result<(ChatId, Envelope), Failure> {
        if let Some(statement) = self.known_genesis(key, kind, public, archive, keep) {
            return Ok((chat_id(&statement), statement));
        }
        let (chat, statement) = self.sign_genesis(kind, public, archive);
        self.remember_geneses(BTreeMap::from([(key, statement.clone())]), keep)?;
        Ok((chat, statement))
    }

    /// Signs and stores the geneses of the groups that an import will create with these keys.
    ///
    /// They share their disk syncs, which [`NewChat::keep`](crate::NewChat::keep) pays for each chat.
    pub fn keep_geneses(&self, keys: &[String], archive: ChatId) -> Result<(), Failure> {
        let (kind, archive) = (ChatKind::Group, Some(archive));
        keys.chunks(GENESES_PER_FILE_MAX).try_for_each(|keys| {
            let new = keys
                .iter()
                .filter(|key| self.known_genesis(key, kind, false, archive, true).is_none());
            let signed = new.map(|key| (key.as_str(), self.sign_genesis(kind, false, archive).1));
            self.remember_geneses(signed.collect(), true)
        })
    }

    fn known_genesis(
        &self,
        key: &str,
        kind: ChatKind,
        public: bool,
        archive: Option<ChatId>,
        keep: bool,
    ) -> Option<Envelope> {
        let stored = || {
            let text = read_limited(&self.genesis_path(key).filter(|_| keep)?).ok()?;
            let mut all: BTreeMap<String, Envelope> = serde_json::from_slice(&text).ok()?;
            all.remove(key).filter(|s| s.signers(SIGN_MEMBERSHIP, &self.deployment).is_ok())
        };
        let cached = self.geneses.lock().get(key).cloned();
        let wanted = (self.device, self.account, kind, public, archive);
        cached.or_else(stored).filter(|statement| match statement.read("genesis of a chat") {
            Ok(ChatPayload::Genesis(g)) => {
                (g.device, g.creator, g.kind, g.public, g.archive) == wanted
            }
            _ => false,
        })
    }

    /// Caches geneses. With `keep`, first writes them to one file that has a name for each key.
    fn remember_geneses(
        &self,
        by_key: BTreeMap<&str, Envelope>,
        keep: bool,
    ) -> Result<(), Failure> {
        let paths: Vec<_> = by_key.keys().filter_map(|key| self.genesis_path(key)).collect();
        if keep && let (Some(dir), [first, others @ ..]) = (self.geneses_dir.get(), &paths[..]) {
            files::make_dir(dir)?;
            self.cleanup.call_once(|| remove_expired(dir));
            small_file::save(first, &by_key)?;
            for path in others {
                // The name may exist, and some file systems have no hard links.
                std::fs::hard_link(first, path).or_else(|_| small_file::save(path, &by_key))?;
            }
            files::sync(dir).map_err(|e| Failure::file("sync", dir, &e))?;
        }
        for (key, statement) in by_key {
            self.geneses.lock().put(key.to_owned(), statement);
        }
        Ok(())
    }

    /// Drops a genesis that is too old, so that the key gets a new one.
    pub(crate) fn forget_genesis(&self, key: &str) {
        self.geneses.lock().pop(key);
        // If the file stays, its genesis is refused for its age again, and dropped again.
        let _ = self.genesis_path(key).map(std::fs::remove_file);
    }

    fn genesis_path(&self, key: &str) -> Option<PathBuf> {
        // A key has at most 64 characters, so its hex form fits a file name.
        Some(self.geneses_dir.get()?.join(format!("{}.json", hex::encode(key))))
    }

    /// Signs the genesis of a new group: the chat's id, and the genesis.
    pub fn sign_chat_genesis(&self, public: bool) -> (ChatId, Envelope) {
        self.sign_genesis(ChatKind::Group, public, None)
    }

    fn sign_genesis(
        &self,
        kind: ChatKind,
        public: bool,
        archive: Option<ChatId>,
    ) -> (ChatId, Envelope) {
        let genesis = ChatPayload::Genesis(ChatGenesis {
            deployment: self.deployment,
            home: self.home.clone(),
            creator: self.account,
            device: self.device,
            kind,
            public,
            created_ms: self.now_ms(),
            nonce: Nonce(rand::random()),
            requires: [].into(),
            archive,
        });
        let signed = self.sign(&genesis, None);
        (chat_id(&signed), signed)
    }

    /// Signs the statement after the one with this number and hash. Joining by an invite also needs the invite's key.
    pub fn chat_statement(
        &self,
        chat: ChatId,
        (number, previous): Tip,
        change: ChatChange,
        invite: Option<&SigningKey>,
    ) -> Envelope {
        let (number, at_ms, account, device) =
            (number + 1, self.now_ms(), self.account, self.device);
        let nonce = Nonce(rand::random());
        let statement =
            ChatStatement { chat, number, previous, at_ms, nonce, account, device, change };
        self.sign(&ChatPayload::Statement(statement), invite)
    }

    /// Signs what is to be deleted, and that the home may replace the keys of `epochs` for it.
    ///
    /// That covers only keys that are recent, or whose date is in `old`.
    pub fn deletion(
        &self,
        chat: ChatId,
        target: &DeletionTarget,
        (epochs, restores): (Vec<(EpochNo, Round)>, Restores),
        old: Option<Dates>,
    ) -> Result<Envelope, MandateRefusal> {
        let deletion = Deletion {
            deployment: self.deployment,
            home: self.home.clone(),
            chat,
            account: self.account,
            device: self.device,
            what: target.what,
            messages: target.messages.clone(),
            range: target.range,
            restores,
            pending: target.pending,
            objects: target.objects.clone(),
            epochs,
            old,
            at_ms: self.clock.deletion_ms(),
            nonce: Nonce(rand::random()),
            retry: false,
        };
        deletion.sign(&self.key)
    }

    /// Signs a deletion again, with a statement that destroys the same keys and releases none.
    pub fn retry(
        &self,
        original: &Deletion,
        target: &DeletionTarget,
    ) -> Result<Envelope, MandateRefusal> {
        let planned = (original.epochs.clone(), original.restores.clone());
        let again = self.deletion(original.chat, target, planned, None)?;
        Deletion { retry: true, ..Mandate::read(&again)?.deletion().clone() }.sign(&self.key)
    }

    /// Signs the cancellation of a pending deletion.
    pub fn cancellation(&self, chat: ChatId, deletion: &PendingDeletion) -> Envelope {
        let cancellation = Cancellation {
            deployment: self.deployment,
            home: self.home.clone(),
            chat,
            account: self.account,
            device: self.device,
            cancels: deletion.id,
            at_ms: self.now_ms().max(deletion.signed_ms.saturating_add(1)),
        };
        cancellation.sign(&self.key)
    }

    fn sign(&self, payload: &ChatPayload, also: Option<&SigningKey>) -> Envelope {
        let keys: Vec<_> = std::iter::once(&self.key).chain(also).collect();
        Envelope::sign(SIGN_MEMBERSHIP, &self.deployment, payload, &keys)
    }
}

/// Removes geneses whose idempotency keys the home has forgotten.
fn remove_expired(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|m| m.modified());
        let age = modified.ok().and_then(|at| at.elapsed().ok());
        if age.is_some_and(|age| age.as_secs() > KEY_LIFE_S) {
            // If this fails, the next process tries again.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_authz::grant::GrantAction;
    use quorate_core::types::Secret;

    fn signer() -> Arc<Signer> {
        let key = SigningKey::from_seed(&Secret::take(&mut [0xa7; 32]));
        let home = HomeId::new("ae").unwrap();
        Signer::new(AccountId([1; 32]), key, DeploymentId([2; 16]), home)
    }

    #[test]
    fn a_server_that_repeats_a_tip_and_a_time_gets_another_statement() {
        let (signer, tip) = (signer(), (0, quorate_core::types::StatementHash([3; 32])));
        let nonce_of = |statement: Envelope| {
            let payload: serde_json::Value = serde_json::from_str(&statement.payload).unwrap();
            payload["statement"]["nonce"].as_str().unwrap().to_owned()
        };
        let of_chat = || signer.chat_statement(ChatId([4; 32]), tip, ChatChange::Leave, None);
        assert_ne!(nonce_of(of_chat()), nonce_of(of_chat()));
        let of_account = || {
            let (of, change) = (
                (signer.deployment, signer.account),
                quorate_authz::identity::AccountChange::Close,
            );
            crate::accounts::enrolment::sign_statement_at(of, tip, 1, change, &[&signer.key])
        };
        assert_ne!(of_account().hash(), of_account().hash());
    }

    #[test]
    fn one_grant_for_each_set_of_chats_until_it_is_refused() {
        let p = signer();
        let read = Access::read(vec![ChatId([3; 32])]);
        let first = p.token(&read).unwrap();
        assert_eq!(p.token(&read).unwrap(), first);
        let grant = Grant::parse(first.grant()).unwrap();
        let public = SigningKey::from_seed(&Secret::take(&mut [0xa7; 32])).public();
        grant.verify(&public).unwrap();
        let claims = grant.claims();
        assert_eq!((claims.account, claims.home.as_str()), (p.account(), "ae"));
        assert_eq!((claims.chats.len(), claims.old), (1, None));
        let now_s = now_ms() / 1000;
        assert!(claims.not_before_s < now_s && claims.expires_s > now_s + 12 * 60);
        assert!(grant.allows(GrantAction::Read) && !grant.allows(GrantAction::Write));
        let write = p.token(&Access::write(vec![ChatId([3; 32])])).unwrap();
        let for_writing = Grant::parse(write.grant()).unwrap();
        assert!(for_writing.allows(GrantAction::Write));
        let secret = quorate_authz::grant::split_token(first.expose()).1.unwrap();
        assert!(secret.belongs_to(&grant) && !secret.belongs_to(&for_writing));
        p.forget(first.expose());
        assert_ne!(p.token(&read).unwrap(), first);
        assert_eq!(p.token(&Access::write(vec![ChatId([3; 32])])).unwrap(), write);
        let many = (0..65).map(|n| ChatId([n; 32])).collect();
        assert!(p.token(&Access::read(many)).is_err());
    }

    #[test]
    fn a_grant_stays_while_all_chats_of_a_full_inbox_are_used() {
        let (p, read) = (signer(), Access::read(vec![ChatId([0xff; 32])]));
        let first = p.token(&read).unwrap();
        for n in 1..2 * MARKED_CHATS_MAX {
            let chat = ChatId(*blake3::hash(&n.to_le_bytes()).as_bytes());
            let kept = KeptGrant { token: first.clone(), expires_s: 0 };
            p.grants.lock().put(Access::write(vec![chat]), kept);
        }
        assert_eq!(p.token(&read).unwrap(), first);
    }

    #[test]
    fn a_short_grant_is_signed_anew_before_it_ends() {
        let p = signer().with_grant_life(4);
        let read = Access::read(vec![ChatId([3; 32])]);
        let first = p.token(&read).unwrap();
        let claims = Grant::parse(first.grant()).unwrap().claims().clone();
        let now_s = now_ms() / 1000;
        assert!(claims.expires_s <= now_s + 4 && claims.expires_s + 2 > now_s);
        assert_eq!(claims.expires_s - claims.not_before_s, BACKDATE_S + 4);
        let mut kept = p.grants.lock();
        kept.get_mut(&read).unwrap().expires_s = now_s + 1;
        drop(kept);
        assert_ne!(p.token(&read).unwrap(), first);
        let longest = signer().with_grant_life(u64::MAX).token(&read).unwrap();
        let claims = Grant::parse(longest.grant()).unwrap().claims().clone();
        assert_eq!(claims.expires_s - claims.not_before_s, GRANT_LIFE_S_MAX);
    }

    #[test]
    fn a_grant_for_old_dates_serves_no_other_call() {
        let p = signer();
        for old in [Some(Dates::ALL), None, Some(Dates { from: 5, to: 9 })] {
            let token = p.token(&Access { old, ..Access::read(vec![ChatId([3; 32])]) }).unwrap();
            assert_eq!(Grant::parse(token.grant()).unwrap().claims().old, old);
        }
    }

    #[test]
    fn nothing_of_the_key_is_printed() {
        let text = format!("{:?}", signer());
        assert!(!text.contains("a7a7") && !text.contains("167"), "{text}");
    }

    #[test]
    fn one_key_gives_one_chat_also_to_the_next_process() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path().join("founded");
        let p = signer().keeping(dir.clone());
        let (chat, _) = p.genesis_for("k 1", ChatKind::Group, false, None, true).unwrap();
        assert_eq!(p.genesis_for("k 1", ChatKind::Group, false, None, true).unwrap().0, chat);
        assert_ne!(p.genesis_for("k 2", ChatKind::Group, false, None, true).unwrap().0, chat);
        let (passing, _) = p.genesis_for("k 3", ChatKind::Group, false, None, false).unwrap();
        assert_eq!(p.genesis_for("k 3", ChatKind::Group, false, None, false).unwrap().0, passing);
        let next = signer().keeping(dir.clone());
        assert_eq!(next.genesis_for("k 1", ChatKind::Group, false, None, true).unwrap().0, chat);
        assert_ne!(
            next.genesis_for("k 3", ChatKind::Group, false, None, false).unwrap().0,
            passing
        );
        // A public chat gets a different id, as does a chat whose file was changed.
        assert_ne!(next.genesis_for("k 1", ChatKind::Group, true, None, true).unwrap().0, chat);
        let (chat, _) = next.genesis_for("k 4", ChatKind::Group, false, None, true).unwrap();
        let path = dir.join(format!("{}.json", hex::encode("k 4")));
        let text = std::fs::read_to_string(&path).unwrap();
        let other = text.replacen("created_ms\\\":1", "created_ms\\\":2", 1);
        assert_ne!(other, text);
        std::fs::write(&path, other).unwrap();
        let last = signer().keeping(dir);
        assert_ne!(last.genesis_for("k 4", ChatKind::Group, false, None, true).unwrap().0, chat);
        let (chat, _) = last.genesis_for("k 4", ChatKind::Group, false, None, true).unwrap();
        last.forget_genesis("k 4");
        assert_ne!(last.genesis_for("k 4", ChatKind::Group, false, None, true).unwrap().0, chat);
    }

    #[test]
    fn geneses_that_share_a_file_are_found_and_forgotten_separately() {
        let tmp = tempfile::tempdir().unwrap();
        let process = || signer().keeping(tmp.path().into());
        let keys = ["a", "b", "c"].map(String::from);
        let archive = ChatId([1; 32]);
        let id = |p: &Signer, key: &str| {
            p.genesis_for(key, ChatKind::Group, false, Some(archive), true).unwrap().0
        };
        let first = process();
        first.keep_geneses(&keys, archive).unwrap();
        let ids = keys.each_ref().map(|key| id(&first, key));
        assert_eq!(std::collections::BTreeSet::from(ids).len(), 3);
        first.forget_genesis("a");
        process().keep_geneses(&keys, archive).unwrap();
        assert_eq!([0, 1, 2].map(|n| id(&process(), &keys[n]) == ids[n]), [false, true, true]);
    }

    #[test]
    fn statements_hold_and_follow_their_tip() {
        let p = signer();
        use quorate_core::types::StatementHash;
        let (chat, genesis) = p.sign_chat_genesis(true);
        let signers = genesis.signers(SIGN_MEMBERSHIP, p.deployment()).unwrap();
        assert_eq!(signers.len(), 1);
        assert_eq!(chat, chat_id(&genesis));
        let tip = (0, StatementHash(genesis.hash()));
        let invite = SigningKey::from_seed(&Secret::take(&mut [9; 32]));
        let joined = p.chat_statement(chat, tip, ChatChange::Leave, Some(&invite));
        assert_eq!(joined.signers(SIGN_MEMBERSHIP, p.deployment()).unwrap().len(), 2);
        let ChatPayload::Statement(s) = joined.read("statement").unwrap() else {
            panic!("a statement")
        };
        assert_eq!((s.number, s.previous, s.chat), (1, tip.1, chat));
    }
}
