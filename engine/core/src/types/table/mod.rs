//! Typed tables in the ordered key space of a state machine.
//!
//! A stored key is the table's number, followed by the bytes of a [`Key`]. A stored value follows
//! the table's [`RowFormat`]. A key or value that cannot be decoded means that the store is damaged.
//!
//! ```
//! use quorate_core::types::kv::MemKv;
//! use quorate_core::types::table::Table;
//! use quorate_core::types::{ChatId, MessageId};
//!
//! const LIKES: Table<(ChatId, MessageId), u32> = Table::new(0x01, "likes");
//!
//! let (mut kv, chat) = (MemKv::default(), ChatId([7; 32]));
//! LIKES.put(&mut kv, (&chat, 5), &2)?;
//! LIKES.put(&mut kv, (&chat, 9), &1)?;
//! assert_eq!(LIKES.get(&kv, (&chat, 5))?, Some(2));
//! assert_eq!(LIKES.under(&chat).after((&chat, 5)).rows(&kv, 10)?, [((chat, 9), 1)]);
//! # Ok::<(), quorate_core::types::KvError>(())
//! ```
//!
//! A state machine declares all its tables in one [`tables!`](crate::tables).
//!
//! The declarations use plain generics and `macro_rules!`, because a derive macro would make builds
//! slower and hide the bytes of keys.

mod key;
mod level;
mod row;
mod scan;
#[cfg(test)]
mod tests;
mod versions;

pub use key::{AsKey, Key, KeyPart, StartsWith};
pub use level::{PROGRESS, Progress, level};
pub use row::{Nothing, Raw, RawArray, RowFormat};
pub use scan::Scan;
pub(crate) use versions::Simulated;
pub use versions::{First, Migrate, RowVersion, Versions};

use crate::types::codec::DECODE_BYTES_MAX;
use crate::types::kv::{Kv, KvError, KvRead, Row};
use crate::version::NEWEST_LEVEL;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::marker::PhantomData;

/// The longest stored key of any table.
pub const KEY_BYTES_MAX: usize = 1 << 10;
/// The largest row that a table can declare. Snapshots and the codec read at least this much.
pub const ROW_BYTES_MAX: usize = DECODE_BYTES_MAX / 4 * 3;
/// Almost every key fits, so its buffer never grows.
const KEY_BYTES_TYPICAL: usize = 112;

/// What identifies a table and its format, whatever its types are.
#[derive(Clone, Copy, Debug)]
pub struct TableId {
    /// The first byte of every key.
    pub number: u8,
    /// The name in errors and dumps.
    pub name: &'static str,
    /// The format version of the row type. Stored rows can have another one.
    pub version: u8,
    /// The largest stored value, or 0 until a table with rows of variable size has declared it.
    pub row_bytes_max: usize,
    /// Set if the rows have had more than one version.
    versions: Option<Versions>,
}

impl PartialEq for TableId {
    fn eq(&self, other: &Self) -> bool {
        (self.number, self.name, self.version) == (other.number, other.name, other.version)
    }
}

impl Eq for TableId {}

impl TableId {
    /// Returns the versions of the rows, if this process knows more than one.
    pub fn versions(&self) -> Option<Versions> {
        self.versions.filter(Versions::are_known)
    }

    /// Encodes a stored row in `version`, unless it has that version already.
    fn convert<'a>(&self, value: Cow<'a, [u8]>, version: u8) -> Result<Cow<'a, [u8]>, KvError> {
        match self.versions() {
            Some(versions) if value.first() != Some(&version) => {
                versions.convert(&value, version).map(Cow::Owned).map_err(|e| self.damaged(&e))
            }
            _ => Ok(value),
        }
    }

    fn damaged(&self, reason: &dyn std::fmt::Display) -> KvError {
        KvError(format!("table {:#04x} ({}): {reason}", self.number, self.name))
    }

    fn start_key(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(KEY_BYTES_TYPICAL);
        bytes.push(self.number);
        bytes
    }
}

/// A table that maps keys of type `K` to rows in the format `R`.
pub struct Table<K, R> {
    pub id: TableId,
    types: PhantomData<fn() -> (K, R)>,
}

impl<K, R> Clone for Table<K, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, R> Copy for Table<K, R> {}

impl<K, R> std::fmt::Debug for Table<K, R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.id.fmt(f)
    }
}

impl<K: Key, R: RowFormat> Table<K, R> {
    /// Describes a table whose rows have format version 1.
    ///
    /// # Panics
    /// If `number` is 0xff, because a scan needs a key that sorts after the table.
    pub const fn new(number: u8, name: &'static str) -> Self {
        assert!(number < u8::MAX, "0xff is not a table number");
        // A type without a heap allocation is bounded by its size, even if it is encoded as hex.
        let is_variable = std::mem::needs_drop::<R::Owned>();
        let row_bytes_max = if is_variable { 0 } else { 3 * size_of::<R::Owned>() + 32 };
        let id = TableId { number, name, version: 1, row_bytes_max, versions: None };
        Self { id, types: PhantomData }
    }

    /// Declares the largest row. A table whose rows contain a list, a map or a text needs this.
    ///
    /// A [transaction](crate::types::transaction) refuses the command that would exceed it. That is
    /// a last defence: no removal and no worker's step may ever reach it, so leave room.
    pub const fn up_to(mut self, row_bytes_max: usize) -> Self {
        assert!(row_bytes_max <= ROW_BYTES_MAX, "divide such a row into several");
        self.id.row_bytes_max = row_bytes_max;
        self
    }

    pub fn get(&self, kv: &dyn KvRead, key: impl AsKey<K>) -> Result<Option<R::Owned>, KvError> {
        self.get_stored(kv, &self.key(key))
    }

    /// Like [`Self::get`], with the result of [`Self::key`], so that a hot path builds it only once.
    pub fn get_stored(&self, kv: &dyn KvRead, key: &[u8]) -> Result<Option<R::Owned>, KvError> {
        kv.get(key)?.map(|value| self.decode_row(value)).transpose()
    }

    /// Whether the row exists. It is not decoded.
    pub fn contains(&self, kv: &dyn KvRead, key: impl AsKey<K>) -> Result<bool, KvError> {
        Ok(kv.get(&self.key(key))?.is_some())
    }

    /// Writes the row in the version of the state's [feature level](level()).
    pub fn put(
        &self,
        kv: &mut dyn Kv,
        key: impl AsKey<K>,
        row: &R::Borrowed,
    ) -> Result<(), KvError> {
        self.put_stored(kv, &self.key(key), row)
    }

    /// Like [`Self::put`], with the result of [`Self::key`].
    pub fn put_stored(
        &self,
        kv: &mut dyn Kv,
        key: &[u8],
        row: &R::Borrowed,
    ) -> Result<(), KvError> {
        debug_assert!(self.holds(key), "the key belongs to another table");
        let mut value = self.encode_row(row);
        if let Some(versions) = self.id.versions() {
            value = self.id.convert(value, versions.at(level(kv)?))?;
        }
        kv.put(key, &value)
    }

    /// Removes the row, if it exists.
    pub fn delete(&self, kv: &mut dyn Kv, key: impl AsKey<K>) -> Result<(), KvError> {
        kv.delete(&self.key(key))
    }

    /// Starts a scan of the whole table.
    pub fn all(&self) -> Scan<K, R> {
        Scan::new(*self, vec![self.id.number])
    }

    /// Starts a scan of the keys that start with `prefix`.
    pub fn under<P>(&self, prefix: impl AsKey<P>) -> Scan<K, R>
    where
        K: StartsWith<P>,
    {
        Scan::new(*self, self.prefix(prefix))
    }

    /// Starts a scan from the prefix `from`, inclusive, to the prefix `to`, exclusive.
    pub fn between<P, Q>(&self, from: impl AsKey<P>, to: impl AsKey<Q>) -> Scan<K, R>
    where
        K: StartsWith<P> + StartsWith<Q>,
    {
        Scan::between(*self, self.prefix(from), self.prefix(to))
    }

    /// Returns a key as it is stored.
    pub fn key(&self, key: impl AsKey<K>) -> Vec<u8> {
        self.prefix::<K>(key)
    }

    fn prefix<P>(&self, prefix: impl AsKey<P>) -> Vec<u8> {
        let mut bytes = self.id.start_key();
        prefix.write_key(&mut bytes);
        bytes
    }

    /// Encodes a row in the version of its type. Only [`Self::put`] follows the feature level.
    pub fn encode_row<'a>(&self, row: &'a R::Borrowed) -> Cow<'a, [u8]> {
        R::encode(self.id.version, row)
    }

    /// Whether a stored key belongs to this table.
    pub fn holds(&self, key: &[u8]) -> bool {
        key.first() == Some(&self.id.number)
    }

    /// Reverses [`Self::key`]. A key of another table is an error.
    pub fn decode_key(&self, key: &[u8]) -> Result<K, KvError> {
        let decoded = key.strip_prefix(&[self.id.number]).and_then(K::decode);
        decoded.ok_or_else(|| self.id.damaged(&"a key is malformed"))
    }

    /// Decodes a stored row of any of the table's versions.
    pub fn decode_row<'a>(&self, value: impl Into<Cow<'a, [u8]>>) -> Result<R::Owned, KvError> {
        let value = self.id.convert(value.into(), self.id.version)?;
        R::decode(self.id.version, value).map_err(|error| self.id.damaged(&error))
    }

    /// Decodes a stored key and its value.
    pub fn decode(&self, (key, value): Row) -> Result<(K, R::Owned), KvError> {
        Ok((self.decode_key(&key)?, self.decode_row(value)?))
    }
}

impl<K: Key, R: Serialize + DeserializeOwned> Table<K, R> {
    /// Declares that the row type has predecessors, whose rows are read and [migrated](crate::migration).
    pub const fn migrated(mut self) -> Self
    where
        R: Migrate,
    {
        const { assert!(cfg!(test) || R::LEVEL <= NEWEST_LEVEL, "add the level to FIRST_VERSIONS") };
        self.id.version = R::VERSION;
        self.id.versions = Some(Versions::of::<R>());
        self
    }

    /// Lets the [simulated](crate::version::simulate_later) next version change this table's rows.
    ///
    /// It has no effect in release builds.
    pub const fn migrated_by_simulated_version(mut self) -> Self {
        assert!(self.id.version == 1, "choose a table that has never changed");
        if cfg!(debug_assertions) {
            self.id.versions = Some(Versions::of::<Simulated<R>>());
        }
        self
    }
}

impl<K: Key> Table<K, Nothing> {
    /// Adds a key to the set.
    pub fn insert(&self, kv: &mut dyn Kv, key: impl AsKey<K>) -> Result<(), KvError> {
        self.put(kv, key, &[])
    }
}

/// Returns the first key after all keys that start with `prefix`, which begins with a table number.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![u8::MAX; prefix.len() + 1]
}

/// An entry in the list of a state machine's tables.
#[derive(Clone, Copy, Debug)]
pub struct Declared<Properties> {
    pub id: TableId,
    pub properties: Properties,
}

impl<Properties> Declared<Properties> {
    /// Returns the table that a stored key belongs to.
    pub fn find<'a>(tables: &'a [Self], key: &[u8]) -> Option<&'a Self> {
        tables.iter().find(|table| key.first() == Some(&table.id.number))
    }

    /// Whether exactly one table has this number.
    pub const fn is_unique(mut tables: &[Self], number: u8) -> bool {
        let mut count = 0;
        while let [first, others @ ..] = tables {
            count += (first.id.number == number) as usize;
            tables = others;
        }
        count == 1
    }
}

/// The name and the largest row of each table of a state machine, by its number.
pub struct RowLimits([(&'static str, usize); 256]);

impl RowLimits {
    pub const fn new<Properties>(mut tables: &[Declared<Properties>]) -> Self {
        let mut all = [("without a declaration", 0); 256];
        while let [Declared { id, .. }, others @ ..] = tables {
            all[id.number as usize] = (id.name, id.row_bytes_max);
            tables = others;
        }
        Self(all)
    }

    /// Returns those of the table that a stored key belongs to.
    pub fn of(&self, key: &[u8]) -> (&'static str, usize) {
        self.0[usize::from(*key.first().unwrap_or(&u8::MAX))]
    }
}

/// Declares a state machine's tables: a constant for each, and the list of all.
///
/// The braces after a table are the fields of the struct that follows `from`, so the compiler asks
/// for each of them. That struct's `const fn of(self, Table<K, R>)` returns the properties in the
/// list. It sees the table's types, so it can refuse a property that does not fit the key.
///
/// ```
/// use quorate_core::types::table::{Nothing, Table};
/// use quorate_core::types::{ChatId, WallMs};
///
/// pub struct Rules { in_backups: bool }
///
/// impl Rules {
///     const fn of<K, R>(self, _: Table<K, R>) -> Self { self }
/// }
///
/// quorate_core::tables! {
///     /// All tables.
///     pub const TABLES: [Rules] from Rules;
///
///     /// When each chat was last read.
///     pub READ: Table<ChatId, WallMs> = Table::new(0x01, "read"), { in_backups: false };
///     pub MUTED: Table<ChatId, Nothing> = Table::new(0x02, "muted"), { in_backups: true };
/// }
/// assert!(TABLES[1].properties.in_backups);
/// ```
///
/// Two tables with the same number do not compile. Nor does one that lacks a needed [`Table::up_to`].
#[macro_export]
macro_rules! tables {
    (
        $(#[$list_meta:meta])*
        $list_vis:vis const $list:ident: [$properties:ty] from $rules:ident;
        $(
            $(#[$meta:meta])*
            $vis:vis $name:ident: $type:ty = $table:expr, { $($field:ident: $value:expr),* $(,)? };
        )+
    ) => {
        $($(#[$meta])* $vis const $name: $type = $table;)+

        $(#[$list_meta])*
        $list_vis const $list: &[$crate::types::table::Declared<$properties>] = &[$(
            $crate::types::table::Declared {
                id: $name.id,
                properties: $rules { $($field: $value),* }.of($name),
            },
        )+];

        $(const _: () = {
            assert!(
                $name.id.row_bytes_max > 0,
                concat!("declare the largest row of ", stringify!($name), " with `up_to`"),
            );
            assert!(
                $crate::types::table::Declared::is_unique($list, $name.id.number),
                concat!("another table has the number of ", stringify!($name)),
            );
        };)+
    };
}
