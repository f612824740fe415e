use super::*;
use serde_bytes::ByteBuf;

#[test]
fn frozen_vector() {
    let v: (u64, String, Vec<u8>, Option<u32>) = (300, "ch".into(), vec![1, 2, 3], Some(7));
    assert_eq!(hex::encode(encode(1, &v)), "01fb2c01026368030102030107");
    assert_eq!(decode::<(u64, String, Vec<u8>, Option<u32>)>("t", 1, &encode(1, &v)).unwrap(), v);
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

#[test]
fn integers_count_towards_the_limit_with_their_size_in_memory() {
    // The two lengths and the integer count as 8 bytes each, but take only 7 in all.
    let value = |length| encode(1, &(ByteBuf::from(vec![0; length]), vec![0u64]));
    assert!(decode::<(ByteBuf, Vec<u64>)>("t", 1, &value(DECODE_BYTES_MAX - 24)).is_ok());
    assert!(decode::<(ByteBuf, Vec<u64>)>("t", 1, &value(DECODE_BYTES_MAX - 23)).is_err());
}
