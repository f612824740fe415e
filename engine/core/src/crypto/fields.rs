//! Unambiguous concatenation of values, for use as associated data.
//!
//! Each field is preceded by its length as four little-endian bytes, so no two
//! different lists of fields give the same bytes. The first field is always a
//! label of [`labels`](super::labels).

pub(crate) struct Fields(Vec<u8>);

impl Fields {
    pub(crate) fn new(label: &str) -> Self {
        Self(Vec::with_capacity(256)).add(label.as_bytes())
    }
    pub(crate) fn add(mut self, field: &[u8]) -> Self {
        let len =
            u32::try_from(field.len()).expect("fields are ids, names and hashes, never 4 GiB");
        self.0.extend_from_slice(&len.to_le_bytes());
        self.0.extend_from_slice(field);
        self
    }
    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// Like [`Fields`], without allocating. `N` must be the length of the result.
pub(crate) fn join_fixed<const N: usize>(fields: &[&[u8]]) -> [u8; N] {
    let (mut out, mut at) = ([0; N], 0);
    for field in fields {
        out[at..at + 4].copy_from_slice(&(field.len() as u32).to_le_bytes());
        out[at + 4..at + 4 + field.len()].copy_from_slice(field);
        at += 4 + field.len();
    }
    assert_eq!(at, N);
    out
}

/// Encodes a number that may be absent: 1 and the number, or nine zeros.
pub(crate) fn optional_u64(value: Option<u64>) -> [u8; 9] {
    let mut out = [u8::from(value.is_some()); 9];
    out[1..].copy_from_slice(&value.unwrap_or(0).to_le_bytes());
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn different_lists_give_different_bytes(
            a in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..4), 0..4),
            b in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..4), 0..4),
        ) {
            let join = |list: &[Vec<u8>]| list.iter().fold(Fields::new("l"), |f, x| f.add(x)).finish();
            prop_assert_eq!(join(&a) == join(&b), a == b);
        }
    }

    #[test]
    fn frozen_vector() {
        let bytes = Fields::new("ab").add(&[]).add(&[7; 3]).finish();
        assert_eq!(join_fixed::<17>(&[b"ab", &[], &[7; 3]])[..], bytes[..]);
        assert_eq!(hex::encode(bytes), "0200000061620000000003000000070707");
    }
}
