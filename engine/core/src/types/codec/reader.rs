//! Reads values in the binary encoding from a slice, which may be hostile.

use super::{DECODE_BYTES_MAX, Failure, MARK_U16, MARK_U32, MARK_U64, MARK_U128};
use serde::de::value::{U8Deserializer, U32Deserializer};
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

pub(super) struct Reader<'de> {
    pub(super) rest: &'de [u8],
    /// Bytes that the value may still have. An integer counts with its size in memory, which
    /// limits how much larger than the input a value can be.
    budget: usize,
}

impl<'de> Reader<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, budget: DECODE_BYTES_MAX }
    }

    #[inline]
    fn charge(&mut self, size: usize) -> Result<(), Failure> {
        let Some(budget) = self.budget.checked_sub(size) else {
            return Err(Failure::new("the value exceeds the size limit"));
        };
        self.budget = budget;
        Ok(())
    }

    /// Removes `length` bytes from the input without charging for them.
    #[inline]
    fn advance(&mut self, length: usize) -> Result<&'de [u8], Failure> {
        let Some((bytes, rest)) = self.rest.split_at_checked(length) else {
            return Err(Failure::new("the input ends inside a value"));
        };
        self.rest = rest;
        Ok(bytes)
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'de [u8], Failure> {
        self.charge(length)?;
        self.advance(length)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Failure> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, Failure> {
        Ok(self.take(1)?[0])
    }

    fn flag(&mut self) -> Result<bool, Failure> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Failure::new("a boolean or the tag of an option is neither 0 nor 1")),
        }
    }

    /// Reads an integer of a type that has `size` bytes. The result fits that type.
    fn integer(&mut self, size: usize) -> Result<u64, Failure> {
        self.charge(size)?;
        let mut bytes = [0; 8];
        match self.advance(1)?[0] {
            small @ ..MARK_U16 => return Ok(small.into()),
            MARK_U16 => bytes[..2].copy_from_slice(self.advance(2)?),
            MARK_U32 if size >= 4 => bytes[..4].copy_from_slice(self.advance(4)?),
            MARK_U64 if size >= 8 => bytes.copy_from_slice(self.advance(8)?),
            _ => return Err(Failure::new("an integer is too wide for its type")),
        }
        Ok(u64::from_le_bytes(bytes))
    }

    fn wide_integer(&mut self) -> Result<u128, Failure> {
        match self.rest {
            [MARK_U128, rest @ ..] => {
                self.rest = rest;
                self.array().map(u128::from_le_bytes)
            }
            _ => self.integer(16).map(u128::from),
        }
    }

    fn length(&mut self) -> Result<usize, Failure> {
        match usize::try_from(self.integer(8)?) {
            Ok(length) if length <= DECODE_BYTES_MAX => Ok(length),
            _ => Err(Failure::new("a length exceeds the size limit")),
        }
    }

    fn bytes(&mut self) -> Result<&'de [u8], Failure> {
        let length = self.length()?;
        self.take(length)
    }

    fn text(&mut self) -> Result<&'de str, Failure> {
        str::from_utf8(self.bytes()?).map_err(|_| Failure::new("a text is not UTF-8"))
    }

    fn character(&mut self) -> Result<char, Failure> {
        let length = self.rest.first().map_or(1, |first| first.leading_ones().max(1));
        let text = str::from_utf8(self.take(length as usize)?).unwrap_or_default();
        text.chars().next().ok_or_else(|| Failure::new("a character is not UTF-8"))
    }
}

/// Reverses the zigzag encoding: 0, 1, 2, 3 become 0, -1, 1, -2.
fn signed(value: u128) -> i128 {
    (value >> 1) as i128 ^ -((value & 1) as i128)
}

/// Defines methods that read one value and pass it to the visitor.
macro_rules! scalars {
    ($reader:ident; $($method:ident => $visit:ident($($value:expr)?);)+) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>($reader, visitor: V) -> Result<V::Value, Failure> {
            visitor.$visit($($value)?)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Failure;

    fn is_human_readable(&self) -> bool {
        false
    }

    scalars! {
        self;
        deserialize_unit => visit_unit();
        deserialize_bool => visit_bool(self.flag()?);
        deserialize_u8 => visit_u8(self.byte()?);
        deserialize_u16 => visit_u16(self.integer(2)? as u16);
        deserialize_u32 => visit_u32(self.integer(4)? as u32);
        deserialize_u64 => visit_u64(self.integer(8)?);
        deserialize_u128 => visit_u128(self.wide_integer()?);
        deserialize_i8 => visit_i8(self.byte()? as i8);
        deserialize_i16 => visit_i16(signed(self.integer(2)?.into()) as i16);
        deserialize_i32 => visit_i32(signed(self.integer(4)?.into()) as i32);
        deserialize_i64 => visit_i64(signed(self.integer(8)?.into()) as i64);
        deserialize_i128 => visit_i128(signed(self.wide_integer()?));
        deserialize_f32 => visit_f32(f32::from_le_bytes(self.array()?));
        deserialize_f64 => visit_f64(f64::from_le_bytes(self.array()?));
        deserialize_char => visit_char(self.character()?);
        deserialize_str => visit_borrowed_str(self.text()?);
        deserialize_string => visit_string(self.text()?.to_owned());
        deserialize_bytes => visit_borrowed_bytes(self.bytes()?);
        deserialize_byte_buf => visit_byte_buf(self.bytes()?.to_vec());
        deserialize_seq => visit_seq(Items { left: self.length()?, reader: self });
        deserialize_map => visit_map(Items { left: self.length()?, reader: self });
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failure> {
        if self.flag()? { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Failure> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Failure> {
        visitor.visit_newtype_struct(self)
    }

    #[inline]
    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Failure> {
        // serde reads an id or a hash as a tuple of bytes, and only the type's name reveals that.
        // With one check of the length, the compiler makes a single copy of it. Both branches give
        // the same value, so another spelling of the name would only cost time.
        if std::any::type_name::<V::Value>().starts_with("[u8; ") {
            visitor.visit_seq(ArrayBytes(self.take(length)?))
        } else {
            visitor.visit_seq(Items { reader: self, left: length })
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Failure> {
        visitor.visit_seq(Items { reader: self, left: length })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Failure> {
        visitor.visit_seq(Items { reader: self, left: fields.len() })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Failure> {
        visitor.visit_enum(self)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Failure> {
        Err(Failure::new("the type needs an encoding that describes itself"))
    }

    serde::forward_to_deserialize_any!(identifier ignored_any);
}

/// The items of a list or a map, or the fields of a tuple or a structure.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl Items<'_, '_> {
    /// Counts the next item, or returns false at the end.
    #[inline]
    fn begin_item(&mut self) -> bool {
        let exists = self.left > 0;
        self.left -= usize::from(exists);
        exists
    }

    /// Returns how many items to reserve memory for: no more than the input has bytes.
    fn capacity(&self) -> usize {
        self.left.min(self.reader.rest.len())
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Failure;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Failure> {
        if self.begin_item() { seed.deserialize(&mut *self.reader).map(Some) } else { Ok(None) }
    }

    /// The default would compile three more functions for each type of field.
    #[inline]
    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>, Failure> {
        if !self.begin_item() {
            return Ok(None);
        }
        match T::deserialize(&mut *self.reader) {
            Ok(item) => Ok(Some(item)),
            Err(failure) => Err(failure),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.capacity())
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = Failure;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Failure> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Failure> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.capacity())
    }
}

/// The items of a `[u8; N]`.
struct ArrayBytes<'de>(&'de [u8]);

impl<'de> SeqAccess<'de> for ArrayBytes<'de> {
    type Error = Failure;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Failure> {
        let [byte, rest @ ..] = self.0 else { return Ok(None) };
        self.0 = rest;
        seed.deserialize(U8Deserializer::new(*byte)).map(Some)
    }
}

impl<'de> EnumAccess<'de> for &mut Reader<'de> {
    type Error = Failure;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Failure> {
        let index = U32Deserializer::<Failure>::new(self.integer(4)? as u32);
        Ok((seed.deserialize(index)?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Reader<'de> {
    type Error = Failure;

    fn unit_variant(self) -> Result<(), Failure> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Failure> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Failure> {
        visitor.visit_seq(Items { reader: self, left: length })
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Failure> {
        visitor.visit_seq(Items { reader: self, left: fields.len() })
    }
}
