//! Binary encoding: a version byte, then the value (little-endian, varint) with a size limit.
//!
//! `docs/format.md` describes the bytes. They are those of bincode 2, and tests compare the two.

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use reader::Reader;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::fmt::Display;
use writer::Writer;
pub(crate) use writer::serialize_array;

/// Maximum size of a raft command or peer message. Network frames have the same limit.
pub const DECODE_BYTES_MAX: usize = 16 << 20;
/// Most rows and small messages fit, so their buffer never grows.
const ENCODE_BYTES_TYPICAL: usize = 256;

// The first byte of an integer above 250 says how wide it is.
const MARK_U16: u8 = 0xfb;
const MARK_U32: u8 = 0xfc;
const MARK_U64: u8 = 0xfd;
const MARK_U128: u8 = 0xfe;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{what}: format version {got}, this build reads {expected}")]
    Version { what: &'static str, got: u8, expected: u8 },
    #[error("{what}: cannot be decoded: {reason}")]
    Malformed { what: &'static str, reason: String },
}

/// Why the reader or the writer stopped. It is one pointer, so that results fit in registers.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Failure(Box<Cow<'static, str>>);

impl Failure {
    #[cold]
    fn new(reason: &'static str) -> Self {
        Self(Box::new(reason.into()))
    }

    #[cold]
    fn formatted(reason: &dyn Display) -> Self {
        Self(Box::new(reason.to_string().into()))
    }
}

impl serde::ser::Error for Failure {
    fn custom<T: Display>(reason: T) -> Self {
        Self::formatted(&reason)
    }
}

impl serde::de::Error for Failure {
    fn custom<T: Display>(reason: T) -> Self {
        Self::formatted(&reason)
    }
}

/// Encodes `value` behind the version byte `version`.
///
/// # Panics
/// When `value`'s own `Serialize` fails, which the types of this crate never do.
pub fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(ENCODE_BYTES_TYPICAL);
    encode_into(&mut out, version, value);
    out
}

/// Like [`encode`], but appends to `out`.
pub fn encode_into<T: Serialize>(out: &mut Vec<u8>, version: u8, value: &T) {
    out.push(version);
    // Encoding has no limit to hit: only decoding sees hostile lengths.
    value
        .serialize(&mut Writer::new(out))
        .expect("serializing this crate's types into memory cannot fail");
}

/// Reverses [`encode`] and refuses trailing bytes. `what` names the value in errors.
pub fn decode<T: DeserializeOwned>(
    what: &'static str,
    version: u8,
    bytes: &[u8],
) -> Result<T, CodecError> {
    let mut reader = open(what, version, bytes)?;
    match T::deserialize(&mut reader) {
        Ok(value) if reader.rest.is_empty() => Ok(value),
        Ok(_) => Err(malformed(what, &format_args!("{} bytes left over", reader.rest.len()))),
        Err(failure) => Err(malformed(what, &failure)),
    }
}

/// Checks the version and the size, and returns a reader of the bytes after the version.
fn open<'a>(what: &'static str, version: u8, bytes: &'a [u8]) -> Result<Reader<'a>, CodecError> {
    let (&got, body) = bytes.split_first().ok_or_else(|| malformed(what, &"empty"))?;
    if got != version {
        return Err(CodecError::Version { what, got, expected: version });
    }
    if body.len() > DECODE_BYTES_MAX {
        let reason = format!("{} bytes, the limit is {DECODE_BYTES_MAX}", body.len());
        return Err(malformed(what, &reason));
    }
    Ok(Reader::new(body))
}

#[cold]
fn malformed(what: &'static str, reason: &dyn Display) -> CodecError {
    CodecError::Malformed { what, reason: reason.to_string() }
}
