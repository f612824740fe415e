//! Appends values to a vector in the binary encoding.

use super::{Failure, MARK_U16, MARK_U32, MARK_U64, MARK_U128};
use serde::ser::{self, Serialize, Serializer};

type Written = Result<(), Failure>;

/// Marks a byte string whose length is left out. No Rust type has this name.
const WITHOUT_LENGTH: &str = "$without_length";

/// Gives the same bytes as `array.serialize(to)`, in one copy. `to` must be this codec.
pub(crate) fn serialize_array<S: Serializer, const N: usize>(
    array: &[u8; N],
    to: S,
) -> Result<S::Ok, S::Error> {
    to.serialize_newtype_struct(WITHOUT_LENGTH, serde_bytes::Bytes::new(array))
}

pub(super) struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// Set between the mark [`WITHOUT_LENGTH`] and its byte string.
    omits_length: bool,
}

impl<'a> Writer<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, omits_length: false }
    }

    #[inline]
    fn byte(&mut self, byte: u8) -> Written {
        self.out.push(byte);
        Ok(())
    }

    #[inline]
    fn raw(&mut self, bytes: &[u8]) -> Written {
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    fn integer(&mut self, value: u64) -> Written {
        let [a, b, c, d, e, f, g, h] = value.to_le_bytes();
        match value {
            0..=250 => self.byte(a),
            251..=0xffff => self.raw(&[MARK_U16, a, b]),
            0x1_0000..=0xffff_ffff => self.raw(&[MARK_U32, a, b, c, d]),
            _ => self.raw(&[MARK_U64, a, b, c, d, e, f, g, h]),
        }
    }

    fn length(&mut self, length: Option<usize>) -> Result<&mut Self, Failure> {
        let length = length.ok_or_else(|| Failure::new("a list or map has no known length"))?;
        self.integer(length as u64)?;
        Ok(self)
    }

    fn variant(&mut self, index: u32) -> Result<&mut Self, Failure> {
        self.integer(index.into())?;
        Ok(self)
    }
}

impl Serializer for &mut Writer<'_> {
    type Ok = ();
    type Error = Failure;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn is_human_readable(&self) -> bool {
        false
    }
    fn serialize_bool(self, value: bool) -> Written {
        self.byte(value.into())
    }
    #[inline]
    fn serialize_u8(self, value: u8) -> Written {
        self.byte(value)
    }
    fn serialize_u16(self, value: u16) -> Written {
        self.integer(value.into())
    }
    fn serialize_u32(self, value: u32) -> Written {
        self.integer(value.into())
    }
    fn serialize_u64(self, value: u64) -> Written {
        self.integer(value)
    }
    fn serialize_u128(self, value: u128) -> Written {
        match u64::try_from(value) {
            Ok(value) => self.integer(value),
            Err(_) => self.byte(MARK_U128).and_then(|()| self.raw(&value.to_le_bytes())),
        }
    }
    fn serialize_i8(self, value: i8) -> Written {
        self.byte(value as u8)
    }
    fn serialize_i16(self, value: i16) -> Written {
        self.serialize_i128(value.into())
    }
    fn serialize_i32(self, value: i32) -> Written {
        self.serialize_i128(value.into())
    }
    fn serialize_i64(self, value: i64) -> Written {
        self.serialize_i128(value.into())
    }
    /// Zigzag: 0, -1, 1, -2 become 0, 1, 2, 3.
    fn serialize_i128(self, value: i128) -> Written {
        self.serialize_u128(((value << 1) ^ (value >> 127)) as u128)
    }
    fn serialize_f32(self, value: f32) -> Written {
        self.raw(&value.to_le_bytes())
    }
    fn serialize_f64(self, value: f64) -> Written {
        self.raw(&value.to_le_bytes())
    }
    fn serialize_char(self, value: char) -> Written {
        self.raw(value.encode_utf8(&mut [0; 4]).as_bytes())
    }
    fn serialize_str(self, value: &str) -> Written {
        self.serialize_bytes(value.as_bytes())
    }
    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Written {
        if !std::mem::take(&mut self.omits_length) {
            self.integer(value.len() as u64)?;
        }
        self.raw(value)
    }
    fn serialize_none(self) -> Written {
        self.byte(0)
    }
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        self.out.push(1);
        value.serialize(self)
    }
    fn serialize_unit(self) -> Written {
        Ok(())
    }
    fn serialize_unit_struct(self, _: &str) -> Written {
        Ok(())
    }
    fn serialize_unit_variant(self, _: &str, index: u32, _: &str) -> Written {
        self.integer(index.into())
    }
    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Written {
        self.omits_length = name == WITHOUT_LENGTH;
        value.serialize(self)
    }
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        index: u32,
        _: &str,
        value: &T,
    ) -> Written {
        value.serialize(self.variant(index)?)
    }
    fn serialize_seq(self, length: Option<usize>) -> Result<Self, Failure> {
        self.length(length)
    }
    fn serialize_map(self, length: Option<usize>) -> Result<Self, Failure> {
        self.length(length)
    }
    fn serialize_tuple(self, _: usize) -> Result<Self, Failure> {
        Ok(self)
    }
    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, Failure> {
        Ok(self)
    }
    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Failure> {
        Ok(self)
    }
    fn serialize_tuple_variant(
        self,
        _: &str,
        index: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, Failure> {
        self.variant(index)
    }
    fn serialize_struct_variant(
        self,
        _: &str,
        index: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, Failure> {
        self.variant(index)
    }
}

/// The parts of every compound value follow each other without names or separators.
macro_rules! compounds {
    ($($kind:ident: $($method:ident($($name:ty)?)),+;)+) => {$(
        impl ser::$kind for &mut Writer<'_> {
            type Ok = ();
            type Error = Failure;

            $(
                #[inline]
                fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Written {
                    value.serialize(&mut **self)
                }
            )+
            fn end(self) -> Written {
                Ok(())
            }
        }
    )+};
}

compounds! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&str);
    SerializeStructVariant: serialize_field(&str);
}
