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

/// The name under which a [numbered](crate::numbered) enum asks for its value.
pub(crate) const NUMBERED_MARKER: &str = "$numbered";
/// Only a type that contains itself is deeper.
const DEPTH_MAX: usize = 48;
/// No type of fixed length is longer.
const SAMPLE_BYTES_MAX: usize = 4096;
/// Without a bound, a text is invented that also parses as an id.
const SAMPLE_BYTES_DEFAULT: usize = 64;
/// In an example, a field with a higher bound is short. A signature in hex has this length.
const EXAMPLE_BYTES_MAX: usize = 128;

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
    let (root, _) = Shape::of::<T>(false);
    let mut unbounded = Vec::new();
    let bytes = root.measure(&mut unbounded).saturating_add(1);
    if unbounded.is_empty() { Ok(bytes) } else { Err(unbounded) }
}

/// The kind of value at one place of a type.
#[derive(Default)]
pub(super) enum Form {
    #[default]
    Unseen,
    /// A value without parts, in words.
    Plain(String),
    Optional,
    List,
    Map,
    Tuple,
    /// The fields of a variant have an empty name.
    Struct(&'static str),
    Enum(&'static str),
}

/// What the passes have found at one place of a type.
#[derive(Default)]
pub(super) struct Shape {
    pub(super) name: String,
    pub(super) form: Form,
    /// For a numbered enum: whether it is open, then its numbers.
    pub(super) numbering: Option<String>,
    is_example: bool,
    path: String,
    depth: usize,
    /// The length without the parts. `None` until a pass gets here.
    own_bytes: Option<usize>,
    pub(super) parts: Vec<Shape>,
    /// How often all parts can occur. `None` if they are variants.
    pub(super) repeats: Option<usize>,
    pub(super) unbounded: Option<Unbounded>,
}

fn integer_bytes(value: usize) -> usize {
    crate::types::codec::encode(0, &value).len() - 1
}

impl Shape {
    /// Runs the passes, and also returns the value of each.
    pub(super) fn of<T: DeserializeOwned>(is_example: bool) -> (Self, Vec<T>) {
        let (mut root, mut values) = (Self { is_example, ..Self::default() }, Vec::new());
        while !root.is_complete() {
            match T::deserialize(&mut root) {
                Ok(value) => values.push(value),
                Err(error) => panic!("cannot measure {}: {error}", std::any::type_name::<T>()),
            }
        }
        (root, values)
    }

    fn with(&mut self, form: Form) -> &mut Self {
        self.form = form;
        self
    }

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
        let length = if self.numbering.is_some() { integer_bytes(bytes) } else { 0 };
        bytes.saturating_add(self.own_bytes.unwrap_or(0) + length)
    }

    /// Records that this place has parts with these names, which may be empty.
    fn enter(&mut self, own: usize, repeats: Option<usize>, names: &[&str]) -> Result<Parts<'_>> {
        if self.depth > DEPTH_MAX {
            return Err(Error::custom(format!("{} contains itself", self.path)));
        }
        (self.own_bytes, self.repeats) = (Some(own), repeats);
        for name in &names[self.parts.len()..] {
            let path = format!("{}.{name}", self.path).trim_matches('.').to_owned();
            let (name, depth, is_example) = ((*name).to_owned(), self.depth + 1, self.is_example);
            self.parts.push(Self { name, path, depth, is_example, ..Self::default() });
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

    /// Invents a text that is valid as a name and as hex, unless the visitor suggests one.
    fn text(&mut self, visitor: &dyn Expected, what: &str) -> String {
        let max = self.bound(visitor, Unbounded::Text).unwrap_or(SAMPLE_BYTES_DEFAULT);
        self.own_bytes = Some(integer_bytes(max) + max);
        let expected = visitor.to_string();
        let is_maximum = expected.contains("maximum");
        self.form = Form::Plain(match (&self.unbounded, is_maximum) {
            (Some(_), _) => what.to_owned(),
            (None, true) => format!("{what} of up to {max} bytes"),
            (None, false) => format!("{what} of {max} bytes"),
        });
        match expected.split_once("such as `").and_then(|(_, rest)| rest.split_once('`')) {
            Some((suggested, _)) => suggested.to_owned(),
            None if self.is_example && is_maximum && max > EXAMPLE_BYTES_MAX => "aa".to_owned(),
            None => "a".repeat(max.min(SAMPLE_BYTES_MAX)),
        }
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
    ($($name:ident: $words:literal, $bytes:literal, $visit:ident($($value:expr)?);)+) => {
        methods! { shape, v; $($name() => {
            shape.with(Form::Plain($words.into())).own_bytes = Some($bytes);
            v.$visit($($value)?)
        },)+ }
    };
}

type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for &mut Shape {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    scalars! {
        deserialize_unit: "nothing", 0, visit_unit();
        deserialize_ignored_any: "nothing", 0, visit_unit();
        deserialize_bool: "boolean", 1, visit_bool(true);
        deserialize_u8: "u8", 1, visit_u8(1);
        deserialize_u16: "u16", 3, visit_u16(1);
        deserialize_u32: "u32", 5, visit_u32(1);
        deserialize_u64: "u64", 9, visit_u64(1);
        deserialize_i64: "i64", 9, visit_i64(1);
    }

    serde::forward_to_deserialize_any! { i8 i16 i32 f32 f64 char identifier }

    methods! { shape, v;
        deserialize_any() => shape.json(Unbounded::Any).deserialize_any(v),
        deserialize_str() => { let text = shape.text(&v, "text"); v.visit_str(&text) },
        deserialize_bytes() => {
            let text = shape.text(&v, "byte string");
            v.visit_bytes(text.as_bytes())
        },
        deserialize_string() => shape.deserialize_str(v),
        deserialize_byte_buf() => shape.deserialize_bytes(v),
        deserialize_option() => {
            v.visit_some(shape.with(Form::Optional).enter(1, Some(1), &[""])?.take())
        },
        deserialize_seq() => {
            let item = shape.with(Form::List).list(&v, &[""])?;
            v.visit_seq(item)
        },
        deserialize_map() => {
            let entry = shape.with(Form::Map).list(&v, &["key", ""])?;
            v.visit_map(entry)
        },
        deserialize_tuple(len: usize) => {
            v.visit_seq(shape.with(Form::Tuple).enter(0, Some(1), &vec![""; len])?)
        },
        deserialize_tuple_struct(_: &str, len: usize) => shape.deserialize_tuple(len, v),
        deserialize_unit_struct(_: &str) => shape.deserialize_unit(v),
        deserialize_newtype_struct(name: &'static str) => match name.starts_with("$serde_json") {
            true => shape.json(Unbounded::Text).deserialize_newtype_struct(name, v),
            false if name == NUMBERED_MARKER => {
                shape.numbering = Some((&v as &dyn Expected).to_string());
                v.visit_some(shape)
            }
            false => v.visit_newtype_struct(shape),
        },
        deserialize_struct(name: &'static str, fields: Names) => {
            let mut parts = shape.with(Form::Struct(name)).enter(0, Some(1), fields)?;
            let value = v.visit_seq(&mut parts)?;
            // The names include aliases, which have no value of their own.
            parts.0.for_each(|alias| alias.own_bytes = Some(0));
            Ok(value)
        },
        deserialize_enum(name: &'static str, variants: Names) => {
            shape.with(Form::Enum(name)).enter(integer_bytes(variants.len()), None, variants)?;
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
