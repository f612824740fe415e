//! The versions of a table's rows, and the conversions between them.

use crate::types::codec::{self, CodecError};
use crate::version::{Build, NEWEST_LEVEL};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A row type that replaces an older one, and converts from and to it.
///
/// The code works only with the newest type. Until the group reaches `LEVEL`, its rows are stored
/// as `Previous`, and nodes of the older program apply the same commands. So converting a row
/// forward and back must give the same row, and new fields must stay unused below `LEVEL`. To remove
/// a field, keep it with `#[serde(skip)]`.
///
/// Old types stay for ever, because backups and lagging nodes have their rows. If one is missing
/// from the chain that leads back to [`First`], the table's declaration does not compile.
pub trait Migrate: Serialize + DeserializeOwned {
    /// The first byte of a stored row. It is one more than that of `Previous`.
    const VERSION: u8;
    /// The feature level from which rows are written in this version.
    const LEVEL: u32;
    /// `First<OldRow>` if `VERSION` is 2.
    type Previous: RowVersion;

    fn from_previous(previous: Self::Previous) -> Self;
    fn into_previous(self) -> Self::Previous;
}

/// Marks a row type as version 1, which has no predecessor.
#[derive(Debug, Serialize, Deserialize)]
pub struct First<R>(pub R);

/// A row type with all its predecessors. Do not implement it: implement [`Migrate`].
pub trait RowVersion: Sized {
    /// The version byte, and the feature level from which it is written.
    const NEWEST: (u8, u32);

    fn version_at(level: u32) -> u8;
    fn decode_any(value: &[u8]) -> Result<Self, CodecError>;
    fn encode_as(self, version: u8) -> Vec<u8>;
}

impl<R: Serialize + DeserializeOwned> RowVersion for First<R> {
    const NEWEST: (u8, u32) = (1, 0);

    fn version_at(_: u32) -> u8 {
        1
    }

    fn decode_any(value: &[u8]) -> Result<Self, CodecError> {
        codec::decode("row", 1, value)
    }

    fn encode_as(self, _: u8) -> Vec<u8> {
        codec::encode(1, &self)
    }
}

impl<R: Migrate> RowVersion for R {
    const NEWEST: (u8, u32) = {
        let (version, level) = R::Previous::NEWEST;
        assert!(R::VERSION == version + 1, "a row's versions must lead back to 1 without a gap");
        assert!(R::LEVEL > level, "each version of a row needs a later feature level");
        (R::VERSION, R::LEVEL)
    };

    fn version_at(level: u32) -> u8 {
        if level < R::LEVEL { R::Previous::version_at(level) } else { R::VERSION }
    }

    fn decode_any(value: &[u8]) -> Result<Self, CodecError> {
        if value.first().is_some_and(|version| *version < R::VERSION) {
            return R::Previous::decode_any(value).map(R::from_previous);
        }
        codec::decode("row", R::VERSION, value)
    }

    fn encode_as(self, version: u8) -> Vec<u8> {
        if version < R::VERSION {
            return self.into_previous().encode_as(version);
        }
        codec::encode(R::VERSION, &self)
    }
}

/// The versions of one table's rows, for code that does not know their type.
#[derive(Clone, Copy, Debug)]
pub struct Versions {
    /// The feature level of the newest version.
    level: u32,
    version_at: fn(u32) -> u8,
    convert: fn(&[u8], u8) -> Result<Vec<u8>, CodecError>,
}

impl Versions {
    pub(crate) const fn of<R: RowVersion>() -> Self {
        Self {
            level: R::NEWEST.1,
            version_at: R::version_at,
            convert: |value, version| Ok(R::decode_any(value)?.encode_as(version)),
        }
    }

    /// Whether this process knows the newest version, which can be a [`Simulated`] one.
    pub(crate) fn are_known(&self) -> bool {
        cfg!(test) || self.level <= NEWEST_LEVEL || self.level <= Build::current().level_max
    }

    /// Returns the version in which rows are written at a feature level.
    pub fn at(&self, level: u32) -> u8 {
        (self.version_at)(level)
    }

    /// Encodes a stored row in another version.
    pub(crate) fn convert(&self, value: &[u8], version: u8) -> Result<Vec<u8>, CodecError> {
        (self.convert)(value, version)
    }

    /// Converts a row that is older than the version of `level`. Returns `None` for other rows.
    ///
    /// A damaged row stays as it is, and fails when it is read. An error here would stop all nodes
    /// at the same command, for a row that nobody may need.
    pub fn upgrade(&self, value: &[u8], level: u32) -> Option<Vec<u8>> {
        let version = self.at(level);
        if *value.first()? < version { self.convert(value, version).ok() } else { None }
    }
}

/// A row of the [simulated](crate::version::simulate_later) next version: it has a new first field.
#[derive(Serialize, Deserialize)]
pub(crate) struct Simulated<R> {
    label: String,
    row: R,
}

impl<R: Serialize + DeserializeOwned> Migrate for Simulated<R> {
    const VERSION: u8 = 2;
    const LEVEL: u32 = NEWEST_LEVEL + 1;
    type Previous = First<R>;

    fn from_previous(First(row): First<R>) -> Self {
        Self { label: "simulated format".into(), row }
    }

    fn into_previous(self) -> First<R> {
        First(self.row)
    }
}
