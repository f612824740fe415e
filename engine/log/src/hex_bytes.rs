//! Hashes and other public bytes, as JSON shows them.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// `N` public bytes that print as lowercase hex.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HexBytes<const N: usize>(pub [u8; N]);

impl<const N: usize> fmt::Display for HexBytes<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
impl<const N: usize> fmt::Debug for HexBytes<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        quorate_core::types::write_hex(f, &self.0)
    }
}
impl<const N: usize> Serialize for HexBytes<N> {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}
impl<'de, const N: usize> Deserialize<'de> for HexBytes<N> {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        quorate_core::types::bound::parse_text(d, 2 * N, |text| {
            let mut out = [0; N];
            hex::decode_to_slice(text, &mut out).map(|()| Self(out))
        })
    }
}
