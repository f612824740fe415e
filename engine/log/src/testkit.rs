//! A slow, literal implementation of RFC 6962 as a reference for tests.

use super::{Hash, NodeSource, ProofError, empty_root, node_hash};

/// RFC 6962 section 2.1, word for word.
pub fn naive(leaves: &[Hash]) -> Hash {
    match leaves {
        [] => empty_root(),
        [one] => *one,
        _ => {
            let mut k = 1;
            while k * 2 < leaves.len() {
                k *= 2;
            }
            node_hash(&naive(&leaves[..k]), &naive(&leaves[k..]))
        }
    }
}

/// Hashes computed from the leaves each time.
pub struct Naive<'a>(pub &'a [Hash]);
impl NodeSource for Naive<'_> {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        let (lo, hi) = ((index << level) as usize, ((index + 1) << level) as usize);
        Ok(naive(&self.0[lo..hi]))
    }
}
