//! What the service stores: accounts with their logins and names, and its log.
//!
//! | key | value, as JSON |
//! |---|---|
//! | `a` account | [`AccountRecord`] |
//! | `l` login id | its account |
//! | `n` skeleton of a username | its account, and when the name was freed |
//! | `e` number | [`LogEntry`] |
//! | `i` account, number | `null`: an index of the log |
//!
//! No subject, address or token of a provider is stored. After an error, the caller must discard
//! the transaction.

use crate::api::{Login, LoginId, Name};
use crate::names;
use crate::refusal::{Refusal, SignInCode};
use quorate_core::types::{
    AccountId, DeviceId, Kv, KvError, KvRead, PublicKey, StatementHash, WallMs,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const LOGINS_MAX: usize = 8;
const PURGE_ROWS: usize = 1_000;
pub(crate) const DAY_MS: u64 = 24 * 3_600_000;
/// How long a freed username is kept for its last owner.
pub const NAME_HOLD_MS: u64 = 90 * DAY_MS;
/// Most usernames that an account frees in that time, so that it cannot block many.
pub const FREED_NAMES_MAX: usize = 8;

/// Why the service believes in an account that it has not seen at the custodians yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Claim {
    /// It has signed the genesis.
    Genesis { at_ms: WallMs },
    /// It has signed a `set_authorities`, after `device` and another authority.
    Introduced { device: PublicKey, statement: StatementHash, at_ms: WallMs },
}

/// The last device that used a login at a second authority, and the recovery code of that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sponsor {
    pub device: PublicKey,
    pub code: Option<PublicKey>,
}

/// The default is the record of an account that the service does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccountRecord {
    pub logins: Vec<Login>,
    /// Until this is settled, the logins give no rights, and another account can take them.
    pub claim: Option<Claim>,
    /// Set only if a `set_authorities` brought the first login.
    pub sponsor: Option<Sponsor>,
    /// When the service last signed for each live device with a fresh login.
    pub logged_in: BTreeMap<DeviceId, WallMs>,
    /// Whether it renews without a login.
    pub bot: bool,
    pub owner: Option<AccountId>,
    pub bots: Vec<AccountId>,
    pub username: Option<String>,
    pub display_name: Option<String>,
    pub freed_names_ms: Vec<WallMs>,
    /// The reason that staff gave.
    pub suspended: Option<String>,
    /// Whether the service has signed a statement that removes its own authority.
    pub leaving: bool,
}

impl AccountRecord {
    /// Whether the service signs for this account.
    pub fn is_served(&self) -> bool {
        self.claim.is_none() && (self.bot || !self.logins.is_empty())
    }

    pub fn has_login(&self, id: &LoginId) -> bool {
        self.claim.is_none() && self.logins.iter().any(|login| login.id == *id)
    }

    pub fn name(&self, account: AccountId) -> Name {
        let (username, display_name) = (self.username.clone(), self.display_name.clone());
        Name { account, username, display_name, bot: self.bot }
    }
}

#[derive(Serialize, Deserialize)]
struct NameRecord {
    account: AccountId,
    freed_ms: Option<WallMs>,
}

impl NameRecord {
    fn is_free(&self, now_ms: WallMs) -> bool {
        self.freed_ms.is_some_and(|at_ms| at_ms + NAME_HOLD_MS <= now_ms)
    }
}

/// One signature of the service, or one change of its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// Counts from 1, without gaps.
    pub number: u64,
    pub at_ms: WallMs,
    /// The name of the signed change, or of the change of the records.
    pub event: String,
    pub account: AccountId,
    /// The calling device. Staff have none.
    pub device: Option<DeviceId>,
    /// The fresh login of the call.
    pub login: Option<LoginId>,
    /// The hash of the signed statement.
    pub statement: Option<StatementHash>,
    /// The login that was linked or removed, or the reason of a suspension.
    pub note: Option<String>,
}

fn key(table: u8, id: &[u8]) -> Vec<u8> {
    [&[table], id].concat()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, KvError> {
    serde_json::from_slice(bytes).map_err(|e| KvError(format!("a record is damaged: {e}")))
}

fn get<T: DeserializeOwned>(kv: &dyn KvRead, table: u8, id: &[u8]) -> Result<Option<T>, KvError> {
    kv.get(&key(table, id))?.map(|bytes| decode(&bytes)).transpose()
}

fn put(kv: &mut dyn Kv, table: u8, id: &[u8], value: &impl Serialize) -> Result<(), KvError> {
    kv.put(&key(table, id), &serde_json::to_vec(value).expect("records serialise"))
}

pub fn record(kv: &dyn KvRead, account: &AccountId) -> Result<AccountRecord, KvError> {
    Ok(get(kv, b'a', &account.0)?.unwrap_or_default())
}

/// Changes a record. Logins and usernames have their own functions, which keep the indexes.
pub(crate) fn update(
    kv: &mut dyn Kv,
    account: &AccountId,
    change: impl FnOnce(&mut AccountRecord),
) -> Result<(), KvError> {
    let mut record = record(kv, account)?;
    change(&mut record);
    match record == AccountRecord::default() {
        true => kv.delete(&key(b'a', &account.0)),
        false => put(kv, b'a', &account.0, &record),
    }
}

/// Returns the first account with a record after `after`.
pub fn next_account(kv: &dyn KvRead, after: &AccountId) -> Result<Option<AccountId>, KvError> {
    let from = [&key(b'a', &after.0)[..], &[0]].concat();
    let first = kv.scan(&from, b"b", 1, false)?.pop();
    Ok(first.and_then(|(key, _)| key.last_chunk().copied()).map(AccountId))
}

/// Returns the account that has a login, even if it has only a [`Claim`].
pub fn account_of(kv: &dyn KvRead, login: &LoginId) -> Result<Option<AccountId>, KvError> {
    get(kv, b'l', &login.0)
}

/// Adds a login to an account. An account that has only claimed the login is erased.
pub(crate) fn link(
    kv: &mut dyn Kv,
    account: &AccountId,
    login: &Login,
    now_ms: WallMs,
) -> Result<(), Refusal> {
    match account_of(kv, &login.id)? {
        Some(holder) if holder == *account => return Ok(()),
        Some(holder) => {
            let held = record(kv, &holder)?;
            let is_free = held.claim.is_some() && held.suspended.is_none();
            SignInCode::LoginTaken.unless(is_free, "this login belongs to another account")?;
            erase(kv, &holder, now_ms)?;
        }
        None => {}
    }
    let logins = record(kv, account)?.logins;
    SignInCode::TooMany.unless(logins.len() < LOGINS_MAX, "an account has at most 8 logins")?;
    // An announcement names a login by this time, because its id would identify the person.
    let linked_ms = logins.iter().filter_map(|l| Some(l.linked_ms? + 1)).chain([now_ms]).max();
    update(kv, account, |r| r.logins.push(Login { linked_ms, ..login.clone() }))?;
    Ok(put(kv, b'l', &login.id.0, account)?)
}

/// Removes a login from an account, if the account has it.
pub(crate) fn unlink(kv: &mut dyn Kv, account: &AccountId, login: &LoginId) -> Result<(), KvError> {
    if account_of(kv, login)? == Some(*account) {
        kv.delete(&key(b'l', &login.0))?;
    }
    update(kv, account, |record| {
        record.logins.retain(|other| other.id != *login);
        record.sponsor = record.sponsor.filter(|_| !record.logins.is_empty());
    })
}

fn free_name(kv: &mut dyn Kv, account: AccountId, name: &str, now_ms: u64) -> Result<(), KvError> {
    put(kv, b'n', names::skeleton(name).as_bytes(), &NameRecord { account, freed_ms: Some(now_ms) })
}

/// Forgets an account, frees its logins and its name, and keeps its entries in the log.
pub(crate) fn erase(kv: &mut dyn Kv, account: &AccountId, now_ms: WallMs) -> Result<(), KvError> {
    let record = record(kv, account)?;
    for login in &record.logins {
        unlink(kv, account, &login.id)?;
    }
    if let Some(name) = &record.username {
        free_name(kv, *account, name, now_ms)?;
    }
    if let Some(owner) = &record.owner {
        update(kv, owner, |owner| owner.bots.retain(|bot| bot != account))?;
    }
    kv.delete(&key(b'a', &account.0))
}

/// Replaces both names of an account. It can keep a username that was `reserved` later.
pub(crate) fn set_names(
    kv: &mut dyn Kv,
    account: AccountId,
    (username, display_name): (Option<&str>, Option<&str>),
    reserved: &[String],
    now_ms: WallMs,
) -> Result<(), Refusal> {
    let username = username.map(names::username).transpose()?;
    let display_name = display_name.map(names::display_name).transpose()?;
    let AccountRecord { username: old, mut freed_names_ms, .. } = record(kv, &account)?;
    freed_names_ms.retain(|at_ms| now_ms < at_ms + NAME_HOLD_MS);
    if let Some(old) = old.as_ref().filter(|_| old != username) {
        free_name(kv, account, old, now_ms)?;
        freed_names_ms.push(now_ms);
    }
    if let Some(new) = username.as_ref().filter(|_| old != username) {
        if let Some(at_ms) = freed_names_ms.iter().rev().nth(FREED_NAMES_MAX) {
            let refusal = SignInCode::RateLimited.because("too many changes of the username");
            return Err(refusal.retry(at_ms + NAME_HOLD_MS - now_ms));
        }
        SignInCode::NameTaken
            .unless(!names::is_reserved(new, reserved), "this name is reserved")?;
        let skeleton = names::skeleton(new);
        let is_free = get::<NameRecord>(kv, b'n', skeleton.as_bytes())?
            .is_none_or(|held| held.account == account || held.is_free(now_ms));
        SignInCode::NameTaken.unless(is_free, "this name, or one that looks like it, is taken")?;
        put(kv, b'n', skeleton.as_bytes(), &NameRecord { account, freed_ms: None })?;
    }
    Ok(update(kv, &account, |record| {
        (record.username, record.display_name) = (username, display_name);
        record.freed_names_ms = freed_names_ms;
    })?)
}

/// Forgets the names that are no longer held, in one page. Returns where the next page starts.
pub fn purge_names(
    kv: &mut dyn Kv,
    from: &[u8],
    now_ms: WallMs,
) -> Result<Option<Vec<u8>>, KvError> {
    let page = kv.scan(&key(b'n', from), b"o", PURGE_ROWS, false)?;
    for (key, value) in &page {
        if decode::<NameRecord>(value)?.is_free(now_ms) {
            kv.delete(key)?;
        }
    }
    Ok(page.last().map(|(key, _)| [&key[1..], &[0]].concat()))
}

/// Finds the account with this username, in any case. It finds no look-alike.
pub fn find(kv: &dyn KvRead, username: &str) -> Result<(AccountId, AccountRecord), Refusal> {
    let missing = || SignInCode::NotFound.because("nobody has this username");
    let name = names::username(username).map_err(|_| missing())?;
    let held: NameRecord = get(kv, b'n', names::skeleton(&name).as_bytes())?.ok_or_else(missing)?;
    let record = record(kv, &held.account)?;
    let is_same = record.username.as_deref().map(names::fold) == Some(names::fold(&name));
    if is_same { Ok((held.account, record)) } else { Err(missing()) }
}

/// Appends an entry to the log, and gives it its number.
pub(crate) fn log(kv: &mut dyn Kv, entry: LogEntry) -> Result<(), KvError> {
    let last = kv.scan(b"e", b"f", 1, true)?.pop();
    let last = last.and_then(|(key, _)| key.last_chunk().copied()).map_or(0, u64::from_be_bytes);
    let entry = LogEntry { number: last + 1, ..entry };
    let number = entry.number.to_be_bytes();
    put(kv, b'i', &[&entry.account.0[..], &number].concat(), &())?;
    put(kv, b'e', &number, &entry)
}

/// Reads up to `limit` entries with a number of at least `from`, oldest first.
pub fn read_log(
    kv: &dyn KvRead,
    account: Option<AccountId>,
    from: u64,
    limit: usize,
) -> Result<Vec<LogEntry>, KvError> {
    let prefix = account.map_or_else(|| key(b'e', &[]), |account| key(b'i', &account.0));
    let [from, to] = [from, u64::MAX].map(|number| [&prefix[..], &number.to_be_bytes()].concat());
    let mut entries = Vec::new();
    for (key, _) in kv.scan(&from, &to, limit, false)? {
        entries.extend(get::<LogEntry>(kv, b'e', &key[prefix.len()..])?);
    }
    Ok(entries)
}
