//! Binary encoding: a version byte, then bincode 2 (little-endian, varint) with a size limit.
//!
//! bincode is unmaintained (RUSTSEC-2025-0141). Only this module uses it and test vectors freeze
//! the format, so replacing it changes one file.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum size of a raft command or peer message. Network frames have the same limit.
pub const DECODE_BYTES_MAX: usize = 16 << 20;
/// Most rows and small messages fit, so their buffer never grows.
const ENCODE_BYTES_TYPICAL: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{what}: format version {got}, this build reads {expected}")]
    Version { what: &'static str, got: u8, expected: u8 },
    #[error("{what}: cannot be decoded: {reason}")]
    Malformed { what: &'static str, reason: String },
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<DECODE_BYTES_MAX>()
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
    bincode::serde::encode_into_std_write(value, out, bincode::config::standard())
        .expect("serializing this crate's types into memory cannot fail");
}

/// Reverses [`encode`] and refuses trailing bytes. `what` names the value in errors.
pub fn decode<T: DeserializeOwned>(
    what: &'static str,
    version: u8,
    bytes: &[u8],
) -> Result<T, CodecError> {
    let malformed = |reason: String| CodecError::Malformed { what, reason };
    let (&got, body) = bytes.split_first().ok_or_else(|| malformed("empty".into()))?;
    if got != version {
        return Err(CodecError::Version { what, got, expected: version });
    }
    if body.len() > DECODE_BYTES_MAX {
        return Err(malformed(format!("{} bytes, the limit is {DECODE_BYTES_MAX}", body.len())));
    }
    let (value, used) =
        bincode::serde::decode_from_slice(body, config()).map_err(|e| malformed(e.to_string()))?;
    if used != body.len() {
        return Err(malformed(format!("{} bytes left over", body.len() - used)));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_vector() {
        let v: (u64, String, Vec<u8>, Option<u32>) = (300, "ch".into(), vec![1, 2, 3], Some(7));
        assert_eq!(hex::encode(encode(1, &v)), "01fb2c01026368030102030107");
        assert_eq!(
            decode::<(u64, String, Vec<u8>, Option<u32>)>("t", 1, &encode(1, &v)).unwrap(),
            v
        );
    }

    #[test]
    fn hostile_lengths_are_errors_not_allocations() {
        // Varint marker 0xfd: a u64 length of 2^62 follows.
        let mut bytes = vec![1, 0xfd];
        bytes.extend_from_slice(&(1u64 << 62).to_le_bytes());
        assert!(matches!(decode::<Vec<u8>>("t", 1, &bytes), Err(CodecError::Malformed { .. })));
        assert!(matches!(decode::<String>("t", 1, &bytes), Err(CodecError::Malformed { .. })));
    }

    #[test]
    fn version_truncation_and_leftovers_are_named() {
        let bytes = encode(1, &(7u32, 9u32));
        assert!(matches!(
            decode::<(u32, u32)>("t", 2, &bytes),
            Err(CodecError::Version { got: 1, expected: 2, .. })
        ));
        assert!(decode::<(u32, u32)>("t", 1, &bytes[..2]).is_err());
        assert!(decode::<u32>("t", 1, &bytes).is_err());
        assert!(decode::<u32>("t", 1, &[]).is_err());
    }
}
