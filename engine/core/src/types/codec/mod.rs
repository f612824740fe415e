//! Binary encoding: a version byte, then the value (little-endian, varint) with a size limit.
//!
//! `docs/format.md` describes the bytes. Only this module calls bincode, so nothing that another
//! party wrote is decoded without the limit.

#[cfg(test)]
mod tests;

use bincode::config::{self, Configuration, Limit, LittleEndian, Varint};
use bincode::error::DecodeError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum size of a raft command or peer message. Network frames have the same limit.
pub const DECODE_BYTES_MAX: usize = 16 << 20;
/// Most rows and small messages fit, so their buffer never grows.
const ENCODE_BYTES_TYPICAL: usize = 256;

/// An integer or a length counts towards the limit with its size in memory, not in the input.
const CONFIG: Configuration<LittleEndian, Varint, Limit<DECODE_BYTES_MAX>> =
    config::standard().with_limit();

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{what}: format version {got}, this build reads {expected}")]
    Version { what: &'static str, got: u8, expected: u8 },
    #[error("{what}: cannot be decoded: {reason}")]
    Malformed { what: &'static str, reason: String },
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
    bincode::serde::encode_into_std_write(value, out, CONFIG)
        .expect("serializing this crate's types into memory cannot fail");
}

/// Reverses [`encode`] and refuses trailing bytes. `what` names the value in errors.
pub fn decode<T: DeserializeOwned>(
    what: &'static str,
    version: u8,
    bytes: &[u8],
) -> Result<T, CodecError> {
    let body = body(what, version, bytes)?;
    // The borrowing decoder reads an id without an allocation.
    match bincode::serde::borrow_decode_from_slice(body, CONFIG) {
        Ok((value, used)) if used == body.len() => Ok(value),
        Ok((_, used)) => Err(malformed(what, format!("{} bytes left over", body.len() - used))),
        Err(error) => Err(malformed(what, explain(error))),
    }
}

/// Like [`decode`], but for any size.
///
/// A false length can exhaust the memory. So the caller must have written `bytes` itself, and have
/// verified its own signature of them.
pub fn decode_own<T: DeserializeOwned>(
    what: &'static str,
    version: u8,
    bytes: &[u8],
) -> Result<T, CodecError> {
    let (head, body) = bytes.split_at(bytes.len().min(1));
    self::body(what, version, head)?;
    let decoded = bincode::serde::borrow_decode_from_slice(body, config::standard());
    decoded.map(|(value, _)| value).map_err(|error| malformed(what, explain(error)))
}

/// Checks the version and the size, and returns the bytes after the version.
fn body<'a>(what: &'static str, version: u8, bytes: &'a [u8]) -> Result<&'a [u8], CodecError> {
    let (&got, body) = bytes.split_first().ok_or_else(|| malformed(what, "empty".into()))?;
    if got != version {
        return Err(CodecError::Version { what, got, expected: version });
    }
    if body.len() > DECODE_BYTES_MAX {
        let reason = format!("{} bytes, the limit is {DECODE_BYTES_MAX}", body.len());
        return Err(malformed(what, reason));
    }
    Ok(body)
}

/// Describes an error in words. bincode itself prints only Rust's `Debug` form.
fn explain(error: DecodeError) -> String {
    let reason = match error {
        DecodeError::OtherString(reason) => return reason,
        DecodeError::UnexpectedEnd { .. } => "the input ends inside a value",
        DecodeError::LimitExceeded => "the value exceeds the size limit",
        DecodeError::InvalidIntegerType { .. } => "an integer is too wide for its type",
        DecodeError::Utf8 { .. } => "a text is not UTF-8",
        DecodeError::Serde(_) => "the type needs an encoding that describes itself",
        _ => "a value is not valid for its type",
    };
    reason.into()
}

#[cold]
fn malformed(what: &'static str, reason: String) -> CodecError {
    CodecError::Malformed { what, reason }
}
