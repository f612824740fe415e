//! What each table declares about its rows: whom they are about, and how long they stay.
//!
//! The one-year limit on metadata follows from these declarations. `apply/destroy/metadata.rs` names
//! no table: it calls the [`Expiry`] of each one that is kept for [`Retention::Year`].

use quorate_core::types::kv::{Kv, KvError, Row};
use quorate_core::types::table::{Key, KeyPart, Nothing, RowFormat, StartsWith, Table, TableId};
use quorate_core::types::{AccountId, ChatId, WallMs};
use quorate_log::FIELDS_KEEP_MS;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;

/// A row's time can be this much later than the entry that wrote it.
const ROW_LEAD_MS: u64 = 2 * 24 * 60 * 60 * 1000;
const _: () = assert!(quorate_authz::orders::MEMBERSHIP_KNOWN_MS < FIELDS_KEEP_MS - ROW_LEAD_MS);
/// Expired rows removed for each new row. More than one, so that the table shrinks again.
const PRUNED_PER_INSERT: usize = 2;
/// Limit for the rows that one table with [`Retention::Year`] has about one subject.
const ROWS_PER_SUBJECT_MAX: usize = 256;
/// The oldest rows of a table that one command removes.
const OLDEST_ROWS_MAX: usize = 4096;

/// The most personal thing that a table's rows describe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum About {
    /// This custodian, its officers, or the parties that they approved.
    Custodian,
    /// A home as a whole.
    Home,
    /// A data key, without its chat.
    Key,
    /// A chat, without its members.
    Chat,
    /// An account or its devices, alone or in a chat.
    Account,
}

/// How long a table's rows stay.
#[derive(Clone, Copy, Debug)]
pub enum Retention {
    /// The text says why the rows must stay.
    ForEver(&'static str),
    /// The text names the event after which a command removes a row.
    Until(&'static str),
    /// The rows are metadata, and go within 365 days after they were last needed.
    Year(Expiry),
}

/// The declaration of a custodian's table, without its types.
#[derive(Clone, Copy, Debug)]
pub struct TableRules {
    pub about: About,
    pub kept: Retention,
}

/// The declaration of a `Table<K, R>`. The compiler refuses a retention that does not fit it.
pub(super) struct Rules<K, R> {
    pub(super) about: About,
    pub(super) kept: Kept<K, R>,
}

impl<K, R> Rules<K, R> {
    pub(super) const fn of(self, _: Table<K, R>) -> TableRules {
        TableRules { about: self.about, kept: self.kept.0 }
    }
}

/// A [`Retention`] that is possible for a `Table<K, R>`.
pub(super) struct Kept<K, R>(Retention, PhantomData<fn() -> (K, R)>);

pub(super) const fn for_ever<K, R>(reason: &'static str) -> Kept<K, R> {
    Kept(Retention::ForEver(reason), PhantomData)
}

pub(super) const fn until<K, R>(event: &'static str) -> Kept<K, R> {
    Kept(Retention::Until(event), PhantomData)
}

/// Expires the rows about a subject `S` together with the log entries that name it.
///
/// Every command that ends or uses such a row must therefore disclose `S` in its entry.
pub(super) const fn a_year_by<S, K, R>() -> Kept<K, R>
where
    S: Subject,
    K: Key + StartsWith<S>,
    R: Expires,
{
    let expiry =
        Expiry { named: expire_named::<S, K, R>, swept: expire_swept::<K, R>, ..Expiry::NOTHING };
    Kept(Retention::Year(expiry), PhantomData)
}

/// Declares a [`TimeIndex`] of `rows`, whose old entries expire with the rows that they list.
///
/// New rows remove expired ones much earlier. The limit matters only if no new rows come.
pub(super) const fn a_year_with<K: KeyPart, R>(rows: Table<K, R>) -> Kept<(WallMs, K), Nothing> {
    let expiry = Expiry { listed: Some(rows.id), oldest: prune_listed::<K>, ..Expiry::NOTHING };
    Kept(Retention::Year(expiry), PhantomData)
}

/// Expires the first rows of a table whose keys start with their date.
///
/// Every command that adds such a row must have a log entry.
pub(super) const fn a_year_in_order<K: Dated, R>() -> Kept<K, R> {
    let expiry = Expiry { oldest: prune_oldest::<K>, ..Expiry::NOTHING };
    Kept(Retention::Year(expiry), PhantomData)
}

/// The moment at which rows are checked for their age.
#[derive(Clone, Copy)]
pub(crate) struct Age {
    pub(crate) now_ms: WallMs,
    /// The first log entry that has neither expired nor been pruned.
    pub(crate) first_entry: u64,
}

impl Age {
    /// Returns the time before which a row counts as a year old.
    pub(crate) fn limit_ms(self) -> WallMs {
        self.now_ms - FIELDS_KEEP_MS + ROW_LEAD_MS
    }
}

/// A row of metadata.
pub(crate) trait Expires: Serialize + DeserializeOwned {
    /// Returns the part of the row that decisions still need, if there is one.
    fn remainder(self, age: Age) -> Option<Self>;
}

/// A key that starts with a number which grows with time.
pub(super) trait Dated: Key + StartsWith<u64> {
    /// Returns the first number whose rows stay.
    fn first_kept(age: Age) -> u64;
}

/// The subjects in the disclosed fields of one log entry.
pub(crate) struct Named {
    pub(crate) accounts: Vec<AccountId>,
    /// Entries about members and holds name one chat.
    pub(crate) chat: Option<ChatId>,
}

/// The start of a key that a log entry can name.
pub(super) trait Subject: Key {
    fn all(named: &Named) -> Vec<Self>;
}

impl Subject for AccountId {
    fn all(named: &Named) -> Vec<Self> {
        named.accounts.clone()
    }
}

impl Subject for ChatId {
    fn all(named: &Named) -> Vec<Self> {
        Vec::from_iter(named.chat)
    }
}

impl Subject for (AccountId, ChatId) {
    fn all(named: &Named) -> Vec<Self> {
        named.accounts.iter().filter_map(|account| Some((*account, named.chat?))).collect()
    }
}

/// A table, and the one that it lists if it is a [`TimeIndex`].
type TableIds = (TableId, Option<TableId>);

/// The functions that remove one table's old rows. They know the table's types.
#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    listed: Option<TableId>,
    named: fn(&mut dyn Kv, TableIds, &Named, Age) -> Result<(), KvError>,
    swept: fn(&mut dyn Kv, TableIds, Row, Age) -> Result<(), KvError>,
    oldest: fn(&mut dyn Kv, TableIds, Age) -> Result<usize, KvError>,
}

impl Expiry {
    const NOTHING: Self = Self {
        listed: None,
        named: |_, _, _, _| Ok(()),
        swept: |_, _, _, _| Ok(()),
        oldest: |_, _, _| Ok(0),
    };

    /// Removes old rows from the start of a table that is ordered by date. Returns whether none is left.
    pub(crate) fn forget_oldest(
        &self,
        kv: &mut dyn Kv,
        table: TableId,
        age: Age,
    ) -> Result<bool, KvError> {
        Ok((self.oldest)(kv, (table, self.listed), age)? < OLDEST_ROWS_MAX)
    }

    /// Removes the old rows of `table` about the subjects of an expiring log entry.
    pub(crate) fn forget_named(
        &self,
        kv: &mut dyn Kv,
        table: TableId,
        named: &Named,
        age: Age,
    ) -> Result<(), KvError> {
        (self.named)(kv, (table, self.listed), named, age)
    }

    /// Removes a row that a sweep has found in `table`, if it is old.
    pub(crate) fn forget_row(
        &self,
        kv: &mut dyn Kv,
        table: TableId,
        row: Row,
        age: Age,
    ) -> Result<(), KvError> {
        (self.swept)(kv, (table, self.listed), row, age)
    }
}

fn typed<K: Key, R: RowFormat>(id: TableId) -> Table<K, R> {
    let mut table = Table::new(id.number, id.name);
    table.id = id;
    table
}

fn expire_named<S: Subject, K: Key + StartsWith<S>, R: Expires>(
    kv: &mut dyn Kv,
    ids: TableIds,
    named: &Named,
    age: Age,
) -> Result<(), KvError> {
    for subject in S::all(named) {
        for row in typed::<K, R>(ids.0).under::<S>(&subject).raw(kv, ROWS_PER_SUBJECT_MAX)? {
            expire_swept::<K, R>(kv, ids, row, age)?;
        }
    }
    Ok(())
}

fn expire_swept<K: Key, R: Expires>(
    kv: &mut dyn Kv,
    (id, _): TableIds,
    (key, stored): Row,
    age: Age,
) -> Result<(), KvError> {
    let table = typed::<K, R>(id);
    let key = table.decode_key(&key)?;
    match table.decode_row(&stored[..])?.remainder(age) {
        None => table.delete(kv, &key),
        Some(rest) if *table.encode_row(&rest) == *stored => Ok(()),
        Some(rest) => table.put(kv, &key, &rest),
    }
}

fn prune_listed<K: KeyPart>(
    kv: &mut dyn Kv,
    (index, listed): TableIds,
    age: Age,
) -> Result<usize, KvError> {
    let rows = typed::<K, Nothing>(listed.expect("`a_year_with` names the listed table"));
    remove_listed(kv, (rows, typed(index)), age.limit_ms(), OLDEST_ROWS_MAX)
}

fn prune_oldest<K: Dated>(kv: &mut dyn Kv, (id, _): TableIds, age: Age) -> Result<usize, KvError> {
    let table = typed::<K, Nothing>(id);
    let old = table.all().before::<u64>(K::first_kept(age)).keys(kv, OLDEST_ROWS_MAX)?;
    old.iter().try_for_each(|key| table.delete(kv, key))?;
    Ok(old.len())
}

/// The time until which a row is needed, and the hash of its grant or statement.
pub(crate) type EndingKey = (WallMs, [u8; 32]);

impl Dated for EndingKey {
    fn first_kept(age: Age) -> u64 {
        age.now_ms
    }
}

/// Removes a few rows that have ended.
pub(crate) fn prune_ended<R: RowFormat>(
    kv: &mut dyn Kv,
    rows: Table<EndingKey, R>,
    now_ms: WallMs,
) -> Result<(), KvError> {
    for key in rows.all().before::<WallMs>(now_ms).keys(kv, PRUNED_PER_INSERT)? {
        rows.delete(kv, key)?;
    }
    Ok(())
}

/// Lists the keys of another table by a time, so that [`prune`] finds the old ones.
pub(crate) type TimeIndex<K> = Table<(WallMs, K), Nothing>;

/// Removes a few `rows` that `index` lists before `end_ms`.
pub(crate) fn prune<K: KeyPart, R: RowFormat>(
    kv: &mut dyn Kv,
    rows: Table<K, R>,
    index: TimeIndex<K>,
    end_ms: WallMs,
) -> Result<(), KvError> {
    prune_some(kv, rows, index, end_ms).map(|_| ())
}

/// Like [`prune`]. Returns `true` only if no such row is left.
pub(crate) fn prune_some<K: KeyPart, R: RowFormat>(
    kv: &mut dyn Kv,
    rows: Table<K, R>,
    index: TimeIndex<K>,
    end_ms: WallMs,
) -> Result<bool, KvError> {
    Ok(remove_listed(kv, (rows, index), end_ms, PRUNED_PER_INSERT)? < PRUNED_PER_INSERT)
}

/// Removes up to `limit` rows that `index` lists before `end_ms`, and returns their number.
pub(crate) fn remove_listed<K: KeyPart, R: RowFormat>(
    kv: &mut dyn Kv,
    (rows, index): (Table<K, R>, TimeIndex<K>),
    end_ms: WallMs,
    limit: usize,
) -> Result<usize, KvError> {
    let expired = index.all().before::<WallMs>(end_ms).keys(kv, limit)?;
    for listed in &expired {
        rows.delete(kv, &listed.1)?;
        index.delete(kv, listed)?;
    }
    Ok(expired.len())
}
