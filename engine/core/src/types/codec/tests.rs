use super::*;
use proptest::prelude::*;
use serde::Deserialize;
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::fmt::Debug;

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

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Digest([u8; 32]);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Pair(bool, [u16; 2]);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Fields {
    text: String,
    bytes: ByteBuf,
    list: Vec<Option<u8>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Empty,
    Digest(Digest),
    Unsigned(u8, u16, u32, u64, u128),
    Signed(i8, i16, i32, i64, i128),
    Other(f32, f64, char, (), Unit, Pair),
    Nested { fields: Fields, map: BTreeMap<u8, [u8; 3]> },
}

/// Decodes `bytes` with both implementations, which must agree.
fn assert_reads_like_bincode<T: DeserializeOwned + Debug>(bytes: &[u8]) {
    let config = bincode::config::standard().with_limit::<DECODE_BYTES_MAX>();
    let expected = bincode::serde::decode_from_slice::<T, _>(&bytes[1..], config).ok();
    let expected = expected.filter(|(_, used)| *used == bytes.len() - 1).map(|(value, _)| value);
    // As text, because NaN differs from itself.
    assert_eq!(format!("{:?}", decode::<T>("t", 1, bytes).ok()), format!("{expected:?}"));
}

#[test]
fn every_first_byte_of_a_scalar_is_read_as_bincode_reads_it() {
    for first in 0..=u8::MAX {
        for (length, fill) in [0, 1, 2, 3, 4, 8, 16].into_iter().flat_map(|n| [(n, 0), (n, 0x9f)]) {
            let bytes = [vec![1, first], vec![fill; length]].concat();
            assert_reads_like_bincode::<u16>(&bytes);
            assert_reads_like_bincode::<u32>(&bytes);
            assert_reads_like_bincode::<u64>(&bytes);
            assert_reads_like_bincode::<i128>(&bytes);
            assert_reads_like_bincode::<char>(&bytes);
            assert_reads_like_bincode::<Option<bool>>(&bytes);
            assert_reads_like_bincode::<String>(&bytes);
        }
    }
}

proptest! {
    #[test]
    fn values_and_damaged_bytes_are_treated_as_bincode_treats_them(
        number in prop_oneof![
            (any::<u128>(), 0..128u32).prop_map(|(number, shift)| number >> shift),
            249..253u128,
            (1..8u32, 0..2u128).prop_map(|(power, less)| (1u128 << (16 * power)) - less),
        ],
        (hash, text, character, map) in any::<([u8; 32], String, char, BTreeMap<u8, [u8; 3]>)>(),
        (position, byte) in any::<(prop::sample::Index, u8)>(),
    ) {
        let (n, i) = (number, if byte < 128 { number as i128 } else { !number as i128 });
        let pair = Pair(byte < 128, [n as u16, 7]);
        let fields = Fields { text, bytes: hash.to_vec().into(), list: vec![None, Some(byte)] };
        for shape in [
            Shape::Empty,
            Shape::Digest(Digest(hash)),
            Shape::Unsigned(n as u8, n as u16, n as u32, n as u64, n),
            Shape::Signed(i as i8, i as i16, i as i32, i as i64, i),
            Shape::Other(i as f32, i as f64, character, (), Unit, pair),
            Shape::Nested { fields, map },
        ] {
            let mut bytes = encode(1, &shape);
            let expected = bincode::serde::encode_to_vec(&shape, bincode::config::standard());
            prop_assert_eq!(&bytes[1..], expected.unwrap());
            prop_assert_eq!(decode::<Shape>("t", 1, &bytes), Ok(shape));

            let position = 1 + position.index(bytes.len() - 1);
            assert_reads_like_bincode::<Shape>(&bytes[..position]);
            bytes[position] = byte;
            assert_reads_like_bincode::<Shape>(&bytes);
        }
    }
}
