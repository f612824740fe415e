//! Bounds for fields that come from another party.
//!
//! A field keeps its type and its encoding, and names its bound with `#[serde(with = "…")]`:
//!
//! | field | bound |
//! |---|---|
//! | text, list, set or map, also an optional one | `AtMost::<MAX>` |
//! | list of texts | `AtMost::<ITEMS_MAX, AtMost<BYTES_MAX>>` |
//! | `Vec<u8>` | `ByteString::<MAX>` |
//! | text that only people read | `FreeText` |
//! | pair or `Result` | `Both::<A, B>`, with `()` for a side that needs no bound |
//!
//! Only decoding checks a bound, in every format. So code that builds or grows such a value must
//! keep to the same constant: a row that cannot be decoded stops every node.
//!
//! In tests, [`largest_encoding`] finds the fields that lack a bound.
//!
//! A bound also applies to stored rows and raft commands, so lowering one changes the format.
//! Bounded types would check the sender, too, but every place that builds a message would then have
//! to handle an error. One limit in bytes for a whole reply would let one item take the room of
//! all.

mod layout;
mod measure;
#[cfg(test)]
mod tests;

pub use layout::Layouts;
pub(crate) use measure::NUMBERED_MARKER;
pub use measure::{Unbounded, largest_encoding};

use serde::de::{DeserializeOwned, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

pub const FREE_TEXT_BYTES_MAX: usize = 2048;
/// A claimed length reserves memory for no more items than this.
const RESERVED_ITEMS_MAX: usize = 256;

/// Decodes a `T` within a bound. `()` adds none to those of `T` itself.
pub trait Bound<T> {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<T, D::Error>;
}

/// Refuses more than `MAX` bytes of text, or items. `Each` bounds each item, or a map's values.
pub struct AtMost<const MAX: usize, Each = ()>(PhantomData<Each>);
/// Refuses more than `MAX` bytes.
pub struct ByteString<const MAX: usize>;
/// Cuts a text to [`FREE_TEXT_BYTES_MAX`], so that a long explanation fails no message.
pub struct FreeText;
/// Bounds the two sides of a pair or a `Result`.
pub struct Both<A, B>(PhantomData<(A, B)>);

/// Defines the two functions that `#[serde(with)]` calls.
macro_rules! serde_functions {
    ($serialize:path) => {
        pub fn serialize<T: $serialize, S: Serializer>(v: &T, to: S) -> Result<S::Ok, S::Error> {
            <T as $serialize>::serialize(v, to)
        }

        pub fn deserialize<'de, T, D: Deserializer<'de>>(from: D) -> Result<T, D::Error>
        where
            Self: Bound<T>,
        {
            Self::read(from)
        }
    };
}

impl<const MAX: usize, Each> AtMost<MAX, Each> {
    serde_functions!(Serialize);
}
impl<const MAX: usize> ByteString<MAX> {
    serde_functions!(serde_bytes::Serialize);
}
impl FreeText {
    serde_functions!(Serialize);
}
impl<A, B> Both<A, B> {
    serde_functions!(Serialize);
}

/// A `T` that was decoded within the bound `B`.
struct Within<B, T>(T, PhantomData<B>);

impl<'de, T, B: Bound<T>> Deserialize<'de> for Within<B, T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self(B::read(from)?, PhantomData))
    }
}

impl<T: DeserializeOwned> Bound<T> for () {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        T::deserialize(from)
    }
}

impl<const MAX: usize> Bound<String> for AtMost<MAX> {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
        parse_text(from, MAX, |text| match text.len() <= MAX {
            true => Ok(text.to_owned()),
            false => Err(format!("a text has more than {MAX} bytes")),
        })
    }
}

impl Bound<String> for FreeText {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
        parse_text::<_, String, _>(from, FREE_TEXT_BYTES_MAX, |text| {
            Ok(text[..text.floor_char_boundary(FREE_TEXT_BYTES_MAX)].to_owned())
        })
    }
}

impl<const MAX: usize> Bound<Vec<u8>> for ByteString<MAX> {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        from.deserialize_bytes(BytesVisitor(MAX))
    }
}

impl<const MAX: usize, T, Each: Bound<T>> Bound<Vec<T>> for AtMost<MAX, Each> {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<T>, D::Error> {
        from.deserialize_seq(ListVisitor::<Each, T>(MAX, PhantomData))
    }
}

impl<const MAX: usize, T: Ord, Each: Bound<T>> Bound<BTreeSet<T>> for AtMost<MAX, Each> {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeSet<T>, D::Error> {
        // `collect` would compile a sort for each type.
        let mut set = BTreeSet::new();
        set.extend(<Self as Bound<Vec<T>>>::read(from)?);
        Ok(set)
    }
}

impl<const MAX: usize, K: Ord + DeserializeOwned, V, Each: Bound<V>> Bound<BTreeMap<K, V>>
    for AtMost<MAX, Each>
{
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<K, V>, D::Error> {
        from.deserialize_map(MapVisitor::<Each, K, V>(MAX, PhantomData))
    }
}

/// In JSON, such a field also needs `#[serde(default)]` to be optional.
impl<const MAX: usize, T, Each> Bound<Option<T>> for AtMost<MAX, Each>
where
    Self: Bound<T>,
{
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
        Ok(Option::<Within<Self, T>>::deserialize(from)?.map(|within| within.0))
    }
}

impl<T, U, A: Bound<T>, B: Bound<U>> Bound<(T, U)> for Both<A, B> {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<(T, U), D::Error> {
        <(Within<A, T>, Within<B, U>)>::deserialize(from).map(|(a, b)| (a.0, b.0))
    }
}

impl<T, U, A: Bound<T>, B: Bound<U>> Bound<Result<T, U>> for Both<A, B> {
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Result<T, U>, D::Error> {
        let result = Result::<Within<A, T>, Within<B, U>>::deserialize(from)?;
        Ok(result.map(|a| a.0).map_err(|b| b.0))
    }
}

/// Decodes a type that travels as text. `parse` must refuse or cut more than `bytes_max` bytes.
pub fn parse_text<'de, T, E: fmt::Display, D: Deserializer<'de>>(
    from: D,
    bytes_max: usize,
    parse: fn(&str) -> Result<T, E>,
) -> Result<T, D::Error> {
    from.deserialize_str(TextVisitor(bytes_max, parse))?.map_err(Error::custom)
}

/// Describes a bound in errors. [`largest_encoding`] reads the number from this text.
fn describe(f: &mut fmt::Formatter<'_>, what: &str, max: usize) -> fmt::Result {
    write!(f, "{what} of maximum length {max}")
}

fn check_count<E: Error>(count: usize, max: usize) -> Result<(), E> {
    match count <= max {
        true => Ok(()),
        false => Err(E::custom(format!("a list has more than {max} items; send fewer at a time"))),
    }
}

struct TextVisitor<T>(usize, fn(&str) -> T);

impl<T> Visitor<'_> for TextVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        describe(f, "a string", self.0)
    }

    fn visit_str<E>(self, text: &str) -> Result<T, E> {
        Ok(self.1(text))
    }
}

struct BytesVisitor(usize);

impl<'de> Visitor<'de> for BytesVisitor {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        describe(f, "a byte string", self.0)
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        match bytes.len() <= self.0 {
            true => Ok(bytes.to_vec()),
            false => Err(E::custom(format!("a byte string has more than {} bytes", self.0))),
        }
    }

    /// JSON has bytes as a list of numbers.
    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Vec<u8>, A::Error> {
        ListVisitor::<(), u8>(self.0, PhantomData).visit_seq(items)
    }
}

struct ListVisitor<Each, T>(usize, PhantomData<(Each, T)>);

impl<'de, T, Each: Bound<T>> Visitor<'de> for ListVisitor<Each, T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        describe(f, "a list", self.0)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        let claimed = items.size_hint().unwrap_or(0);
        check_count(claimed, self.0)?;
        let mut list = Vec::with_capacity(claimed.min(RESERVED_ITEMS_MAX));
        while let Some(item) = items.next_element::<Within<Each, T>>()? {
            check_count(list.len() + 1, self.0)?;
            list.push(item.0);
        }
        Ok(list)
    }
}

struct MapVisitor<Each, K, V>(usize, PhantomData<(Each, K, V)>);

impl<'de, K: Ord + DeserializeOwned, V, Each: Bound<V>> Visitor<'de> for MapVisitor<Each, K, V> {
    type Value = BTreeMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        describe(f, "a map", self.0)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        check_count(entries.size_hint().unwrap_or(0), self.0)?;
        let mut map = BTreeMap::new();
        while let Some((key, value)) = entries.next_entry::<K, Within<Each, V>>()? {
            map.insert(key, value.0);
            check_count(map.len(), self.0)?;
        }
        Ok(map)
    }
}
