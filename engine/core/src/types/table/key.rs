//! Keys whose bytes sort like their values.
//!
//! A key is nothing, one [`KeyPart`], or a tuple of them. Its bytes are those of its parts, in
//! order. Numbers are big-endian. Names are followed by a zero byte, which no name contains.

/// One field of a key. [`key_part!`](crate::key_part) implements it for a struct or an enum.
///
/// Scans rely on two rules: the bytes sort like the values, and no value's bytes begin with those
/// of another value.
pub trait KeyPart: Sized {
    /// Whether the part takes the rest of the key. The compiler then accepts it only at the end.
    const TAKES_REST: bool = false;

    fn write(&self, out: &mut Vec<u8>);

    /// Removes the part from the front of `bytes`. Returns `None` if they are malformed.
    fn read(bytes: &mut &[u8]) -> Option<Self>;
}

/// The whole key of a table.
pub trait Key: Sized {
    /// Reads the bytes after the table's number. Returns `None` if they are malformed.
    fn decode(bytes: &[u8]) -> Option<Self>;

    /// Appends the key's bytes.
    fn encode(&self, out: &mut Vec<u8>);
}

/// A key of type `K` whose parts may be borrowed, so that a lookup clones nothing.
#[diagnostic::on_unimplemented(message = "`{Self}` is not a key of type `{K}`")]
pub trait AsKey<K> {
    fn write_key(&self, out: &mut Vec<u8>);
}

/// Says that the bytes of this key begin with those of a `Prefix`.
#[diagnostic::on_unimplemented(message = "the key `{Self}` does not start with `{Prefix}`")]
pub trait StartsWith<Prefix> {}

impl<K> StartsWith<K> for K {}
impl<A, B> StartsWith<A> for (A, B) {}
impl<A, B, C> StartsWith<A> for (A, B, C) {}
impl<A, B, C> StartsWith<(A, B)> for (A, B, C) {}
impl<A, B, C, D> StartsWith<A> for (A, B, C, D) {}
impl<A, B, C, D> StartsWith<(A, B)> for (A, B, C, D) {}
impl<A, B, C, D> StartsWith<(A, B, C)> for (A, B, C, D) {}
impl<A, B, C, D, E> StartsWith<A> for (A, B, C, D, E) {}
impl<A, B, C, D, E> StartsWith<(A, B)> for (A, B, C, D, E) {}
impl<A, B, C, D, E> StartsWith<(A, B, C)> for (A, B, C, D, E) {}
impl<A, B, C, D, E> StartsWith<(A, B, C, D)> for (A, B, C, D, E) {}

impl<P: KeyPart> Key for P {
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        P::read(&mut bytes).filter(|_| bytes.is_empty())
    }
    fn encode(&self, out: &mut Vec<u8>) {
        self.write(out);
    }
}

impl<P: KeyPart> AsKey<P> for P {
    fn write_key(&self, out: &mut Vec<u8>) {
        self.write(out);
    }
}

impl<K: Key> AsKey<K> for &K {
    fn write_key(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }
}

/// The key of a table that has one row.
impl Key for () {
    fn decode(bytes: &[u8]) -> Option<Self> {
        bytes.is_empty().then_some(())
    }
    fn encode(&self, _: &mut Vec<u8>) {}
}

impl AsKey<()> for () {
    fn write_key(&self, _: &mut Vec<u8>) {}
}

macro_rules! tuple_keys {
    ($($($part:ident $given:ident $index:tt),+;)+) => {$(
        impl<$($part: KeyPart),+> Key for ($($part,)+) {
            fn decode(mut bytes: &[u8]) -> Option<Self> {
                const { assert_only_last(&[$($part::TAKES_REST),+]) };
                Some(($($part::read(&mut bytes)?,)+)).filter(|_| bytes.is_empty())
            }
            fn encode(&self, out: &mut Vec<u8>) {
                const { assert_only_last(&[$($part::TAKES_REST),+]) };
                $(self.$index.write(out);)+
            }
        }

        impl<$($part: KeyPart, $given: AsKey<$part>),+> AsKey<($($part,)+)> for ($($given,)+) {
            fn write_key(&self, out: &mut Vec<u8>) {
                const { assert_only_last(&[$($part::TAKES_REST),+]) };
                $(self.$index.write_key(out);)+
            }
        }
    )+};
}

tuple_keys! {
    A V 0, B W 1;
    A V 0, B W 1, C X 2;
    A V 0, B W 1, C X 2, D Y 3;
    A V 0, B W 1, C X 2, D Y 3, E Z 4;
}

const fn assert_only_last(mut takes_rest: &[bool]) {
    while let [first, others @ ..] = takes_rest {
        assert!(!*first || others.is_empty(), "only the last part of a key can take the rest");
        takes_rest = others;
    }
}

impl<const N: usize> KeyPart for [u8; N] {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let (part, rest) = bytes.split_first_chunk()?;
        *bytes = rest;
        Some(*part)
    }
}

macro_rules! number_parts {
    ($($number:ty),+) => {$(
        impl KeyPart for $number {
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }
            fn read(bytes: &mut &[u8]) -> Option<Self> {
                KeyPart::read(bytes).map(Self::from_be_bytes)
            }
        }
    )+};
}

number_parts!(u8, u16, u32, u64);

impl KeyPart for Vec<u8> {
    const TAKES_REST: bool = true;

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Some(std::mem::take(bytes).to_vec())
    }
}

impl AsKey<Vec<u8>> for &[u8] {
    fn write_key(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
}

impl KeyPart for String {
    const TAKES_REST: bool = true;

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(KeyPart::read(bytes)?).ok()
    }
}

impl AsKey<String> for &str {
    fn write_key(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }
}

/// Implements [`KeyPart`] for a struct or an enum.
///
/// A struct is its fields in order. An enum is a byte, followed by the fields of that variant.
///
/// ```
/// # use quorate_core::{key_part, types::ChatId};
/// struct Page { chat: ChatId, number: u32 }
/// key_part!(struct Page { chat, number });
///
/// enum Queue { Waiting, Sent(ChatId) }
/// key_part!(enum Queue { Waiting = 0, Sent(chat) = 1 });
/// ```
#[macro_export]
macro_rules! key_part {
    (struct $name:ident { $($field:tt),+ $(,)? }) => {
        impl $crate::types::table::KeyPart for $name {
            fn write(&self, out: &mut Vec<u8>) {
                $($crate::types::table::KeyPart::write(&self.$field, out);)+
            }
            #[allow(clippy::init_numbered_fields, reason = "one form serves tuple structs, too")]
            fn read(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: $crate::types::table::KeyPart::read(bytes)?),+ })
            }
        }
    };
    (enum $name:ident { $($variant:ident $(($($field:ident),+))? = $byte:literal),+ $(,)? }) => {
        impl $crate::types::table::KeyPart for $name {
            fn write(&self, out: &mut Vec<u8>) {
                match self {$(
                    Self::$variant $(($($field),+))? => {
                        out.push($byte);
                        $($($crate::types::table::KeyPart::write($field, out);)+)?
                    }
                )+}
            }
            fn read(bytes: &mut &[u8]) -> Option<Self> {
                match <u8 as $crate::types::table::KeyPart>::read(bytes)? {
                    $($byte => {
                        $($(let $field = $crate::types::table::KeyPart::read(bytes)?;)+)?
                        Some(Self::$variant $(($($field),+))?)
                    })+
                    _ => None,
                }
            }
        }
    };
}
