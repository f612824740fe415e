//! Enums whose variants have explicit numbers, for messages between companies.
//!
//! The codec writes the number, then the variant's fields as one byte string. So the order in the
//! source means nothing, and a reader can skip a variant that it does not know. JSON has the names.
//!
//! All unknown refusals of a type are one value, which is neither a success nor final. So these
//! types stay small, and a custodian cannot put its own bytes into a home's rows.

use super::bound::NUMBERED_MARKER;
use super::codec;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::Bytes;
use std::fmt;
use std::marker::PhantomData;

/// The codec writes a number up to this one in one byte.
const NUMBER_MAX: u8 = 250;

/// An enum that [`numbered!`](crate::numbered) has declared.
pub trait Numbered: Sized {
    /// The name and the number of each variant, in the order of the source.
    const VARIANTS: &'static [(&'static str, u8)];

    /// Returns the value that stands for every variant that this version cannot read, if any.
    fn unrecognised() -> Option<Self>;

    #[doc(hidden)]
    fn write_by_position<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error>;
    #[doc(hidden)]
    fn read_by_position<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>;
}

/// Declares an enum with a number after each variant. It must derive both traits of serde.
///
/// A last line `unknown => value;` makes the enum *open*: a variant with another number, or with
/// fields that cannot be read, is decoded as that value. Treat it neither as a success nor as final.
#[macro_export]
macro_rules! numbered {
    (
        $(#[$($meta:tt)*])*
        $vis:vis enum $name:ident {$(
            $(#[$($about:tt)*])*
            $variant:ident $(($($items:tt)*))? $({$($fields:tt)*})? = $number:literal,
        )+}
        $(unknown => $unknown:expr;)?
    ) => {
        $(#[$($meta)*])*
        // The derives then become inherent functions.
        #[serde(remote = "Self")]
        $vis enum $name {
            $($(#[$($about)*])* $variant $(($($items)*))? $({$($fields)*})?,)+
        }

        const _: () = $crate::types::numbered::check_numbers(&[$($number),+]);

        impl $crate::types::numbered::Numbered for $name {
            const VARIANTS: &'static [(&'static str, u8)] = &[$((stringify!($variant), $number)),+];

            fn unrecognised() -> Option<Self> {
                None$(.or(Some($unknown)))?
            }

            fn write_by_position<S: serde::Serializer>(
                &self,
                to: S,
            ) -> ::std::result::Result<S::Ok, S::Error> {
                Self::serialize(self, to)
            }

            fn read_by_position<'de, D: serde::Deserializer<'de>>(
                from: D,
            ) -> ::std::result::Result<Self, D::Error> {
                Self::deserialize(from)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(
                &self,
                to: S,
            ) -> ::std::result::Result<S::Ok, S::Error> {
                $crate::types::numbered::serialize(self, to)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(
                from: D,
            ) -> ::std::result::Result<Self, D::Error> {
                $crate::types::numbered::deserialize(from)
            }
        }
    };
}

#[doc(hidden)]
pub const fn check_numbers(mut numbers: &[u8]) {
    let mut is_used = [false; NUMBER_MAX as usize + 1];
    while let [number, rest @ ..] = numbers {
        assert!(*number <= NUMBER_MAX, "a variant's number is above 250");
        assert!(!is_used[*number as usize], "two variants have the same number");
        is_used[*number as usize] = true;
        numbers = rest;
    }
}

/// Encodes a variant as serde's derives do: its position, then its fields.
struct ByPosition<T>(T);

impl<T: Numbered> Serialize for ByPosition<&T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.write_by_position(to)
    }
}

impl<'de, T: Numbered> Deserialize<'de> for ByPosition<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        T::read_by_position(from).map(Self)
    }
}

#[doc(hidden)]
pub fn serialize<T: Numbered, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() {
        return value.write_by_position(to);
    }
    // The version and the position have one byte each.
    let bytes = codec::encode(0, &ByPosition(value));
    (T::VARIANTS[usize::from(bytes[1])].1, Bytes::new(&bytes[2..])).serialize(to)
}

#[doc(hidden)]
pub fn deserialize<'de, T: Numbered, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    match from.is_human_readable() {
        true => T::read_by_position(from),
        false => from.deserialize_newtype_struct(NUMBERED_MARKER, VariantVisitor(PhantomData)),
    }
}

struct VariantVisitor<T>(PhantomData<T>);

impl<'de, T: Numbered> Visitor<'de> for VariantVisitor<T> {
    type Value = T;

    /// `largest_encoding` reads this text.
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if T::unrecognised().is_some() { "open" } else { "numbered" })?;
        T::VARIANTS.iter().try_for_each(|(_, number)| write!(f, " {number}"))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        let (number, fields) = <(u32, &Bytes)>::deserialize(from)?;
        let position = T::VARIANTS.iter().position(|(_, known)| u32::from(*known) == number);
        let Some(position) = position else {
            let unknown = || Error::custom(format!("this version does not know number {number}"));
            return T::unrecognised().ok_or_else(unknown);
        };
        let bytes = [&[0, position as u8][..], &fields[..]].concat();
        match codec::decode::<ByPosition<T>>(T::VARIANTS[position].0, 0, &bytes) {
            Ok(value) => Ok(value.0),
            Err(error) => T::unrecognised().ok_or_else(|| Error::custom(error)),
        }
    }

    /// Only `largest_encoding` calls this, to see the fields.
    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        T::read_by_position(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::refusal::{GrantRefusal, by_code};
    use crate::types::bound::largest_encoding;

    crate::numbered! {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        enum Old {
            Wait { ms: u64 } = 9,
            Grant(#[serde(with = "by_code")] GrantRefusal) = 3,
            Unrecognised = 0,
        }
        unknown => Self::Unrecognised;
    }

    crate::numbered! {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        enum New {
            Added(u64, String) = 10,
            Grant(String) = 3,
            Wait { ms: u64 } = 9,
        }
    }

    #[test]
    fn the_order_of_variants_changes_no_byte() {
        assert_eq!(codec::encode(1, &Old::Wait { ms: 300 }), [1, 9, 3, 0xfb, 0x2c, 1]);
        assert_eq!(codec::encode(1, &New::Wait { ms: 300 }), [1, 9, 3, 0xfb, 0x2c, 1]);
        assert_eq!(serde_json::to_string(&Old::Wait { ms: 1 }).unwrap(), r#"{"Wait":{"ms":1}}"#);
        // The version, the number, the length of the fields, and a code with its length.
        assert_eq!(largest_encoding::<Old>(), Ok(3 + 1 + 64));
    }

    #[test]
    fn only_an_open_enum_skips_what_it_does_not_know() {
        let grant = |code: &str| New::Grant(code.into());
        let sent = vec![New::Added(7, "x".into()), grant("of_next_year"), grant("expired")];
        let read: Vec<Old> = codec::decode("list", 1, &codec::encode(1, &sent)).unwrap();
        assert_eq!(read, [Old::Unrecognised, Old::Unrecognised, Old::Grant(GrantRefusal::Expired)]);
        for refused in [&[1, 11, 0][..], &[1, 9, 0], &[1, 9, 2, 5, 5], &[1, 9, 2, 5]] {
            assert!(codec::decode::<New>("variant", 1, refused).is_err(), "{refused:?}");
        }
    }
}
