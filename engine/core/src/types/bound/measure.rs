//! Computes a type's largest encoding, by watching what its `Deserialize` asks for.
//!
//! Each pass decodes one invented value, in which every list has one item. The passes choose
//! other variants until all are seen. The model is the crate `serde-reflection`.

use serde::de::value::U32Deserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, Expected, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};
use serde_json::{Error, Result};

/// Only a type that contains itself is deeper.
const DEPTH_MAX: usize = 48;
/// No type of fixed length is longer.
const SAMPLE_BYTES_MAX: usize = 4096;
/// Without a bound, a text is invented that also parses as an id.
const SAMPLE_BYTES_DEFAULT: usize = 64;

/// A field without a bound, with the path to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unbounded {
    /// A text, a byte string, or JSON that is kept as text.
    Text(String),
    /// A list, set or map.
    List(String),
    /// A value that describes itself, such as free-form JSON.
    Any(String),
}

/// Returns the length of the longest `T` that can be decoded, as the codec encodes it.
///
/// It includes the version byte, and ignores the codec's own limit.
///
/// # Panics
/// If `T` contains itself, or refuses an invented value. Call this only in tests.
pub fn largest_encoding<T: DeserializeOwned>() -> std::result::Result<usize, Vec<Unbounded>> {
    let mut root = Shape::default();
    while !root.is_complete() {
        if let Err(error) = T::deserialize(&mut root) {
            panic!("cannot measure {}: {error}", std::any::type_name::<T>());
        }
    }
    let mut unbounded = Vec::new();
    let bytes = root.measure(&mut unbounded).saturating_add(1);
    if unbounded.is_empty() { Ok(bytes) } else { Err(unbounded) }
}

/// What the passes have found at one place of a type.
#[derive(Default)]
struct Shape {
    path: String,
    depth: usize,
    /// The length without the parts. `None` until a pass gets here.
    own_bytes: Option<usize>,
    parts: Vec<Shape>,
    /// How often all parts can occur. `None` if they are variants.
    repeats: Option<usize>,
    unbounded: Option<Unbounded>,
}

fn integer_bytes(value: usize) -> usize {
    crate::types::codec::encode(0, &value).len() - 1
}

impl Shape {
    fn is_complete(&self) -> bool {
        self.own_bytes.is_some() && self.parts.iter().all(Self::is_complete)
    }

    fn measure(&self, unbounded: &mut Vec<Unbounded>) -> usize {
        unbounded.extend(self.unbounded.clone());
        let parts = self.parts.iter().map(|part| part.measure(unbounded));
        let bytes = match self.repeats {
            Some(repeats) => parts.fold(0, usize::saturating_add).saturating_mul(repeats),
            None => parts.max().unwrap_or(0),
        };
        bytes.saturating_add(self.own_bytes.unwrap_or(0))
    }

    /// Records that this place has parts with these names, which may be empty.
    fn enter(&mut self, own: usize, repeats: Option<usize>, names: &[&str]) -> Result<Parts<'_>> {
        if self.depth > DEPTH_MAX {
            return Err(Error::custom(format!("{} contains itself", self.path)));
        }
        (self.own_bytes, self.repeats) = (Some(own), repeats);
        for name in &names[self.parts.len()..] {
            let path = format!("{}.{name}", self.path).trim_matches('.').to_owned();
            self.parts.push(Self { path, depth: self.depth + 1, ..Self::default() });
        }
        Ok(Parts(self.parts.iter_mut()))
    }

    /// Reads the bound of one of our visitors, or the length of an array in `serde_bytes`.
    fn bound(&mut self, visitor: &dyn Expected, lacking: fn(String) -> Unbounded) -> Option<usize> {
        let text = visitor.to_string();
        let max = text.rsplit_once(" length ").and_then(|(_, max)| max.parse().ok());
        self.unbounded = max.is_none().then(|| lacking(self.path.clone()));
        max
    }

    /// Invents a text that is valid as a name and as hex.
    fn text(&mut self, visitor: &dyn Expected) -> String {
        let max = self.bound(visitor, Unbounded::Text).unwrap_or(SAMPLE_BYTES_DEFAULT);
        self.own_bytes = Some(integer_bytes(max) + max);
        "a".repeat(max.min(SAMPLE_BYTES_MAX))
    }

    fn list(&mut self, visitor: &dyn Expected, names: &[&str]) -> Result<Parts<'_>> {
        let max = self.bound(visitor, Unbounded::List).unwrap_or(0);
        self.enter(integer_bytes(max), Some(max), names)
    }

    fn json(&mut self, lacking: fn(String) -> Unbounded) -> serde_json::Value {
        (self.own_bytes, self.unbounded) = (Some(0), Some(lacking(self.path.clone())));
        serde_json::Map::new().into()
    }
}

/// Defines methods of `Deserializer` or `VariantAccess`, without their common signature.
macro_rules! methods {
    ($shape:ident, $visitor:ident; $($name:ident($($arg:tt: $type:ty),*) => $body:expr,)+) => {$(
        fn $name<V: Visitor<'de>>(self, $($arg: $type,)* $visitor: V) -> Result<V::Value> {
            let $shape = self;
            $body
        }
    )+};
}

macro_rules! scalars {
    ($($name:ident: $bytes:literal, $visit:ident($($value:expr)?);)+) => {
        methods! { shape, v; $($name() => { shape.own_bytes = Some($bytes); v.$visit($($value)?) },)+ }
    };
}

type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for &mut Shape {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    scalars! {
        deserialize_unit: 0, visit_unit();
        deserialize_ignored_any: 0, visit_unit();
        deserialize_bool: 1, visit_bool(true);
        deserialize_u8: 1, visit_u8(1);
        deserialize_u16: 3, visit_u16(1);
        deserialize_u32: 5, visit_u32(1);
        deserialize_u64: 9, visit_u64(1);
        deserialize_i64: 9, visit_i64(1);
    }

    serde::forward_to_deserialize_any! { i8 i16 i32 f32 f64 char identifier }

    methods! { shape, v;
        deserialize_any() => shape.json(Unbounded::Any).deserialize_any(v),
        deserialize_str() => { let text = shape.text(&v); v.visit_str(&text) },
        deserialize_bytes() => { let text = shape.text(&v); v.visit_bytes(text.as_bytes()) },
        deserialize_string() => shape.deserialize_str(v),
        deserialize_byte_buf() => shape.deserialize_bytes(v),
        deserialize_option() => v.visit_some(shape.enter(1, Some(1), &[""])?.take()),
        deserialize_seq() => { let item = shape.list(&v, &[""])?; v.visit_seq(item) },
        deserialize_map() => { let entry = shape.list(&v, &["key", ""])?; v.visit_map(entry) },
        deserialize_tuple(len: usize) => v.visit_seq(shape.enter(0, Some(1), &vec![""; len])?),
        deserialize_tuple_struct(_: &str, len: usize) => shape.deserialize_tuple(len, v),
        deserialize_unit_struct(_: &str) => shape.deserialize_unit(v),
        deserialize_newtype_struct(name: &'static str) => match name.starts_with("$serde_json") {
            true => shape.json(Unbounded::Text).deserialize_newtype_struct(name, v),
            false => v.visit_newtype_struct(shape),
        },
        deserialize_struct(_: &str, fields: Names) => {
            let mut parts = shape.enter(0, Some(1), fields)?;
            let value = v.visit_seq(&mut parts)?;
            // The names include aliases, which have no value of their own.
            parts.0.for_each(|alias| alias.own_bytes = Some(0));
            Ok(value)
        },
        deserialize_enum(_: &str, variants: Names) => {
            shape.enter(integer_bytes(variants.len()), None, variants)?;
            v.visit_enum(shape)
        },
    }
}

impl<'de> EnumAccess<'de> for &mut Shape {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let next = self.parts.iter().position(|variant| !variant.is_complete()).unwrap_or(0);
        Ok((seed.deserialize(U32Deserializer::<Error>::new(next as u32))?, &mut self.parts[next]))
    }
}

impl<'de> VariantAccess<'de> for &mut Shape {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        self.newtype_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    methods! { shape, v;
        tuple_variant(len: usize) => shape.deserialize_tuple(len, v),
        struct_variant(fields: Names) => shape.deserialize_struct("", fields, v),
    }
}

/// The parts of a [`Shape`] that this pass has yet to visit.
struct Parts<'a>(std::slice::IterMut<'a, Shape>);

impl<'a> Parts<'a> {
    fn take(&mut self) -> &'a mut Shape {
        self.0.next().expect("the caller named this part")
    }
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.0.next().map(|part| seed.deserialize(part)).transpose()
    }
}

impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.take())
    }
}
