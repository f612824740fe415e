//! How a table stores its values.

use crate::types::codec::{self, CodecError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::borrow::Cow;

/// The values of a table: any serde type, [`Raw`], [`RawArray`] or [`Nothing`].
///
/// Only serde types are stored behind the table's format version.
pub trait RowFormat {
    /// What a read returns.
    type Owned;
    /// What a write takes.
    type Borrowed: ?Sized;

    fn encode(version: u8, row: &Self::Borrowed) -> Cow<'_, [u8]>;

    fn decode(version: u8, bytes: Cow<'_, [u8]>) -> Result<Self::Owned, CodecError>;
}

impl<T: Serialize + DeserializeOwned> RowFormat for T {
    type Owned = T;
    type Borrowed = T;

    fn encode(version: u8, row: &T) -> Cow<'_, [u8]> {
        codec::encode(version, row).into()
    }
    fn decode(version: u8, bytes: Cow<'_, [u8]>) -> Result<T, CodecError> {
        codec::decode("row", version, &bytes)
    }
}

/// Bytes that are stored as they are.
#[derive(Debug)]
pub enum Raw {}

impl RowFormat for Raw {
    type Owned = Vec<u8>;
    type Borrowed = [u8];

    fn encode(_: u8, row: &[u8]) -> Cow<'_, [u8]> {
        row.into()
    }
    fn decode(_: u8, bytes: Cow<'_, [u8]>) -> Result<Vec<u8>, CodecError> {
        Ok(bytes.into_owned())
    }
}

/// Exactly `N` bytes that are stored as they are.
#[derive(Debug)]
pub enum RawArray<const N: usize> {}

impl<const N: usize> RowFormat for RawArray<N> {
    type Owned = [u8; N];
    type Borrowed = [u8; N];

    fn encode(_: u8, row: &[u8; N]) -> Cow<'_, [u8]> {
        row.as_slice().into()
    }
    fn decode(_: u8, bytes: Cow<'_, [u8]>) -> Result<[u8; N], CodecError> {
        <[u8; N]>::try_from(&*bytes).map_err(|_| CodecError::Malformed {
            what: "row",
            reason: format!("{} bytes instead of {N}", bytes.len()),
        })
    }
}

/// No value: the table is a set of keys.
pub type Nothing = RawArray<0>;
