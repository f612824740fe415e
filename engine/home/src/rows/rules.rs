//! What each table must declare about its rows: their owner, their backups and their expiry.
//!
//! The code that deletes chats, closes accounts, writes and loads backups, and sweeps reads these
//! properties from [`TABLES`](super::table::TABLES). It has no list of tables of its own.
//!
//! No property has a default, because a forgotten table would leave deleted data on the disk. The
//! compiler cannot tell whether a row describes a past event, so a reviewer must question each
//! table that never expires or that the whole shard owns.

use crate::limits::METADATA_MS_MAX;
use quorate_core::types::table::{StartsWith, Table};
use quorate_core::types::{AccountId, ChatId, WallMs};
use quorate_protocol::api::journal::RECEIPT_MS_MAX;
use quorate_protocol::backup::REMOVED_ROW;
use std::marker::PhantomData;

/// An index of this cluster's raft log, as part of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogIndex(pub u64);

quorate_core::key_part!(struct LogIndex { 0 });

/// What the rows of a table are deleted with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Chat,
    Account,
    /// Names the code that deletes the rows with their chat or account.
    Custom(&'static str),
    /// Says why no chat or account owns the rows.
    Shard(&'static str),
}

impl Owner {
    /// Deleting a chat drops its rows, in bounded steps.
    pub const fn chat<K: StartsWith<ChatId>>() -> ForKey<Self, K> {
        ForKey::new(Self::Chat)
    }

    /// Closing an account drops its rows, in bounded steps.
    pub const fn account<K: StartsWith<AccountId>>() -> ForKey<Self, K> {
        ForKey::new(Self::Account)
    }

    /// A chat or account owns the rows, but dropping them is not enough. Name the code that does it.
    pub const fn custom<K>(removed_by: &'static str) -> ForKey<Self, K> {
        ForKey::new(Self::Custom(removed_by))
    }

    /// The rows outlive every chat and account. If they name one, say why they must.
    pub const fn shard<K>(reason: &'static str) -> ForKey<Self, K> {
        ForKey::new(Self::Shard(reason))
    }
}

/// Whether the rows of a table come back in a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backup {
    Included,
    WithoutLogIndex,
    Omitted,
}

impl Backup {
    /// A restore loads the rows unchanged. They must not be compared with indexes of the raft log.
    pub const fn included<K>() -> ForKey<Self, K> {
        ForKey::new(Self::Included)
    }

    /// A restore sets the log index in each key to 0, because the new cluster has a new log.
    pub const fn without_log_index<K: StartsWith<LogIndex>>() -> ForKey<Self, K> {
        ForKey::new(Self::WithoutLogIndex)
    }

    /// The rows describe one cluster, and not its data.
    pub const fn omitted<K>() -> ForKey<Self, K> {
        ForKey::new(Self::Omitted)
    }
}

/// When the rows of a table are deleted for their age.
///
/// A row about a past event must expire, because a home keeps such metadata for 12 months at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    Never,
    AfterCreation {
        ms: u64,
    },
    AfterTimeInKey {
        ms: u64,
    },
    /// Says what deletes the rows, and when.
    Custom(&'static str),
}

impl Expiry {
    /// The rows describe the present. They stay until a command deletes them or their owner.
    pub const fn never<K>() -> ForKey<Self, K> {
        ForKey::new(Self::Never)
    }

    /// A sweep deletes each row this long after it was created. Overwriting it does not extend that.
    ///
    /// Each write costs an extra read, and each new row a timer, which has a copy of the key.
    pub const fn after_ms<K>(ms: u64) -> ForKey<Self, K> {
        assert!(ms <= METADATA_MS_MAX, "a home keeps metadata for 12 months at most");
        ForKey::new(Self::AfterCreation { ms })
    }

    /// A sweep deletes each row [`RECEIPT_MS_MAX`] after the time that begins its key.
    ///
    /// That is more than 12 months, so the rows must not name an account, a device or a chat.
    pub const fn like_receipts<K: StartsWith<WallMs>>() -> ForKey<Self, K> {
        ForKey::new(Self::AfterTimeInKey { ms: RECEIPT_MS_MAX })
    }

    /// Other code deletes old rows, for example with `Context::forget_at`. Say which, and when.
    pub const fn custom<K>(removed_by: &'static str) -> ForKey<Self, K> {
        ForKey::new(Self::Custom(removed_by))
    }
}

/// A property that the compiler has checked against the key type `K`.
pub struct ForKey<Property, K>(Property, PhantomData<fn() -> K>);

impl<Property, K> ForKey<Property, K> {
    const fn new(property: Property) -> Self {
        Self(property, PhantomData)
    }
}

/// The declaration of a table with keys of type `K`.
pub struct Rules<K> {
    pub owner: ForKey<Owner, K>,
    pub backup: ForKey<Backup, K>,
    pub expiry: ForKey<Expiry, K>,
}

/// The declaration of any table.
#[derive(Clone, Copy, Debug)]
pub struct Properties {
    pub owner: Owner,
    pub backup: Backup,
    pub expiry: Expiry,
}

impl<K> Rules<K> {
    /// Checks the declaration against its table. An owner that does not fit the key is refused:
    ///
    /// ```compile_fail,E0277
    /// # use quorate_core::types::{ChatId, WallMs, table::{Nothing, Table}};
    /// # use quorate_home::rows::rules::*;
    /// let table: Table<(WallMs, ChatId), Nothing> = Table::new(1, "visits");
    /// Rules { owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never() }.of(table);
    /// ```
    pub const fn of<R>(self, table: Table<K, R>) -> Properties {
        assert!(table.id.number < REMOVED_ROW, "backups mark removed rows with this number");
        Properties { owner: self.owner.0, backup: self.backup.0, expiry: self.expiry.0 }
    }
}
