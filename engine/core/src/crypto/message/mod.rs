//! Sealing of records: a chat's profile and its messages.
//!
//! XChaCha20-Poly1305 under the `message` subkey with a fresh random nonce. The
//! associated data binds deployment, chat, message id, revision, key id, kind
//! and format version, each length-prefixed: a record that was moved to another
//! chat, renumbered, rolled back to another revision or relabelled does not open.

pub mod record_keys;

use super::{aead, fields::join_fixed, labels};
use crate::crypto::subkeys::{self, Subkeys};
use crate::types::{ChatId, DataKey, DeploymentId, KeyId, MessageId, Revision, Secret};

/// Format version of a sealed record; part of the associated data.
pub const RECORD_VERSION: u8 = 1;
/// Bytes of nonce and tag.
pub const RECORD_OVERHEAD: usize = aead::OVERHEAD;
/// Bytes of the associated data: eight fields, each after its length.
const ASSOCIATED_LEN: usize = 8 * 4 + labels::RECORD.len() + 1 + 16 + 32 + 8 + 4 + 16 + 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum RecordKind {
    /// A chat's profile (message 0).
    Profile,
    Message,
}

impl RecordKind {
    /// Returns the frozen encoding in the associated data.
    fn byte(self) -> u8 {
        match self {
            RecordKind::Profile => 0,
            RecordKind::Message => 1,
        }
    }
}

/// Everything a sealed record is bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordBinding {
    pub deployment: DeploymentId,
    pub chat: ChatId,
    pub message: MessageId,
    pub revision: Revision,
    pub key_id: KeyId,
    pub kind: RecordKind,
}

impl RecordBinding {
    fn associated_data(&self) -> [u8; ASSOCIATED_LEN] {
        join_fixed(&[
            labels::RECORD.as_bytes(),
            &[RECORD_VERSION],
            &self.deployment.0,
            &self.chat.0,
            &self.message.to_le_bytes(),
            &self.revision.to_le_bytes(),
            &self.key_id.0,
            &[self.kind.byte()],
        ])
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decrypt the record: wrong key, or the record was moved or altered")]
pub struct OpenError;

/// Seals: 24-byte nonce, ciphertext, 16-byte tag. `nonce` must be fresh and random.
pub fn seal(keys: &Subkeys, binding: &RecordBinding, nonce: [u8; 24], plaintext: &[u8]) -> Vec<u8> {
    aead::bulk::seal(keys.message.expose(), nonce, &binding.associated_data(), plaintext)
}

/// Reverses [`seal`]. Fails for any other key or binding.
pub fn open(
    keys: &Subkeys,
    binding: &RecordBinding,
    sealed: &[u8],
) -> Result<zeroize::Zeroizing<Vec<u8>>, OpenError> {
    aead::bulk::open(keys.message.expose(), &binding.associated_data(), sealed)
        .map_err(|_| OpenError)
}

/// The `message` subkey alone, which is all that a reader of records needs.
#[derive(Debug)]
pub struct MessageKey(Secret<32>);

impl MessageKey {
    pub fn derive(key: &DataKey) -> Self {
        Self(subkeys::derive(labels::SUBKEY_MESSAGE, key.expose()))
    }

    /// Like [`open`], into `out`, which must be [`RECORD_OVERHEAD`] bytes shorter than `sealed`.
    pub fn open_into(
        &self,
        binding: &RecordBinding,
        sealed: &[u8],
        out: &mut [u8],
    ) -> Result<(), OpenError> {
        aead::bulk::open_into(self.0.expose(), &binding.associated_data(), sealed, out)
            .or(Err(OpenError))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn keys(byte: u8) -> Subkeys {
        Subkeys::derive(&DataKey(Secret::from_slice(&[byte; 32]).unwrap()))
    }

    fn binding() -> impl Strategy<Value = RecordBinding> {
        (
            any::<[u8; 16]>(),
            any::<[u8; 32]>(),
            any::<u64>(),
            any::<u32>(),
            any::<[u8; 16]>(),
            any::<bool>(),
        )
            .prop_map(|(d, c, message, revision, k, profile)| RecordBinding {
                deployment: DeploymentId(d),
                chat: ChatId(c),
                message,
                revision,
                key_id: KeyId(k),
                kind: if profile { RecordKind::Profile } else { RecordKind::Message },
            })
    }

    /// Every binding that differs from `b` in exactly one field, by one bit.
    fn variations(b: RecordBinding, bit: u32) -> Vec<RecordBinding> {
        let flip = |bytes: &mut [u8]| {
            let n = bit as usize % (bytes.len() * 8);
            bytes[n / 8] ^= 1 << (n % 8);
        };
        let mut all = vec![b; 6];
        flip(&mut all[0].deployment.0);
        flip(&mut all[1].chat.0);
        all[2].message ^= 1 << (bit % 64);
        all[3].revision ^= 1 << (bit % 32);
        flip(&mut all[4].key_id.0);
        all[5].kind = match b.kind {
            RecordKind::Profile => RecordKind::Message,
            RecordKind::Message => RecordKind::Profile,
        };
        all
    }

    proptest! {
        #[test]
        fn opens_in_its_place_and_nowhere_else(
            b in binding(),
            nonce in any::<[u8; 24]>(),
            text in prop::collection::vec(any::<u8>(), 0..300),
            bit in any::<u32>(),
        ) {
            let sealed = seal(&keys(1), &b, nonce, &text);
            prop_assert_eq!(sealed.len(), text.len() + RECORD_OVERHEAD);
            prop_assert_eq!(&**open(&keys(1), &b, &sealed).unwrap(), &text[..]);
            prop_assert!(open(&keys(2), &b, &sealed).is_err());
            let key = MessageKey::derive(&DataKey(Secret::take(&mut [1; 32])));
            let mut out = vec![0; text.len()];
            key.open_into(&b, &sealed, &mut out).unwrap();
            prop_assert_eq!(&out, &text);
            for other in variations(b, bit) {
                prop_assert!(key.open_into(&other, &sealed, &mut out).is_err());
                prop_assert_eq!(open(&keys(1), &other, &sealed).unwrap_err(), OpenError);
            }
        }

        #[test]
        fn an_altered_record_does_not_open(
            b in binding(),
            text in prop::collection::vec(any::<u8>(), 0..100),
            at in any::<prop::sample::Index>(),
            bit in 0u8..8,
        ) {
            let sealed = seal(&keys(1), &b, [9; 24], &text);
            let mut bad = sealed.clone();
            bad[at.index(sealed.len())] ^= 1 << bit;
            prop_assert!(open(&keys(1), &b, &bad).is_err());
            prop_assert!(open(&keys(1), &b, &sealed[..at.index(sealed.len())]).is_err());
            bad = sealed.clone();
            bad.push(0);
            prop_assert!(open(&keys(1), &b, &bad).is_err());
        }
    }

    #[test]
    fn frozen_vector() {
        let b = RecordBinding {
            deployment: DeploymentId([0x11; 16]),
            chat: ChatId([0x22; 32]),
            message: 7,
            revision: 1,
            key_id: KeyId([0x33; 16]),
            kind: RecordKind::Message,
        };
        assert_eq!(
            hex::encode(b.associated_data()),
            "1000000071756f726174652f7265636f72642f3101000000011000000011111111111111111111111111111111200000002222222222222222222222222222222222222222222222222222222222222222080000000700000000000000040000000100000010000000333333333333333333333333333333330100000001"
        );
        assert_eq!(
            hex::encode(seal(&keys(0x44), &b, [0x55; 24], b"hello")),
            "5555555555555555555555555555555555555555555555550bc87afdcb5a61a954a524a248e81f3f9f6e49193a"
        );
    }
}
