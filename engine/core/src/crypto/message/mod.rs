//! Sealing of records: a chat's profile, its messages and its annotations.
//!
//! XChaCha20-Poly1305 under the `message` subkey with a fresh random nonce. The associated data is
//! the [`RecordBinding`]: a record does not open if it was moved to another chat, renumbered, rolled
//! back to another revision, relabelled, or given another author or time.

pub mod record_keys;

use super::authorship::{AUTHORSHIP_LEN, Authorship};
use super::fields::{join_fixed, optional_u64};
use super::{aead, labels};
use crate::crypto::subkeys::{self, Subkeys};
use crate::types::{ChatId, DataKey, DeploymentId, KeyId, MessageId, Revision, Secret};

/// Format version of a sealed record; part of the associated data.
pub const RECORD_VERSION: u8 = 1;
/// Bytes of nonce and tag.
pub const RECORD_OVERHEAD: usize = aead::OVERHEAD;
/// Bytes of the associated data before the authorship: nine fields, each after its length.
const PLACE_LEN: usize = 9 * 4 + labels::RECORD.len() + 1 + 16 + 32 + 8 + 4 + 16 + 1 + 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum RecordKind {
    /// A chat's profile (message 0).
    Profile,
    Message,
    /// A record that is not a message, such as a reaction. It is hidden and dropped with `target`.
    Annotation {
        target: Option<MessageId>,
    },
}

impl RecordKind {
    pub fn is_annotation(self) -> bool {
        matches!(self, Self::Annotation { .. })
    }

    /// Returns the message that an annotation belongs to.
    pub fn target(self) -> Option<MessageId> {
        if let Self::Annotation { target } = self { target } else { None }
    }

    /// Returns the frozen encoding in the associated data: the kind, and the target.
    pub fn fields(self) -> ([u8; 1], [u8; 9]) {
        let byte = match self {
            Self::Profile => 0,
            Self::Message => 1,
            Self::Annotation { .. } => 2,
        };
        ([byte], optional_u64(self.target()))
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
    pub authorship: Authorship,
}

impl RecordBinding {
    fn associated_data(&self) -> [u8; PLACE_LEN + AUTHORSHIP_LEN] {
        let (kind, target) = self.kind.fields();
        let place: [u8; PLACE_LEN] = join_fixed(&[
            labels::RECORD.as_bytes(),
            &[RECORD_VERSION],
            &self.deployment.0,
            &self.chat.0,
            &self.message.to_le_bytes(),
            &self.revision.to_le_bytes(),
            &self.key_id.0,
            &kind,
            &target,
        ]);
        let mut all = [0; PLACE_LEN + AUTHORSHIP_LEN];
        all[..PLACE_LEN].copy_from_slice(&place);
        all[PLACE_LEN..].copy_from_slice(&self.authorship.fields());
        all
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
    use crate::crypto::blob::{self, BlobBinding, BlobKey};
    use crate::types::{AccountId, BlobId, DeviceId};
    use proptest::prelude::*;
    use serde_json::Value;

    pub(super) const AUTHORSHIP: Authorship =
        Authorship::new(AccountId([0x66; 32]), DeviceId([0x77; 32]), 1_700_000_000_000);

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
                authorship: AUTHORSHIP,
            })
    }

    /// Every binding that differs from `b` in exactly one field, by one bit.
    fn variations(b: RecordBinding, bit: u32) -> Vec<RecordBinding> {
        let flip = |bytes: &mut [u8]| {
            let n = bit as usize % (bytes.len() * 8);
            bytes[n / 8] ^= 1 << (n % 8);
        };
        let mut all = vec![b; 11];
        flip(&mut all[0].deployment.0);
        flip(&mut all[1].chat.0);
        all[2].message ^= 1 << (bit % 64);
        all[3].revision ^= 1 << (bit % 32);
        flip(&mut all[4].key_id.0);
        all[5].kind = match b.kind {
            RecordKind::Profile => RecordKind::Message,
            _ => RecordKind::Profile,
        };
        all[6].kind = RecordKind::Annotation { target: None };
        flip(&mut all[7].authorship.account.0);
        flip(&mut all[8].authorship.device.0);
        all[9].authorship.sent_ms ^= 1 << (bit % 64);
        all[10].authorship.edited_ms = Some(0);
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
            authorship: Authorship { edited_ms: Some(1_700_000_060_000), ..AUTHORSHIP },
        };
        assert_eq!(
            hex::encode(b.associated_data()),
            "1000000071756f726174652f7265636f72642f310100000001100000001111111111111111111111111111111120000000222222222222222222222222222222222222222222222222222222222222222208000000070000000000000004000000010000001000000033333333333333333333333333333333010000000109000000000000000000000000200000006666666666666666666666666666666666666666666666666666666666666666200000007777777777777777777777777777777777777777777777777777777777777777080000000068e5cf8b01000009000000016052e6cf8b01000000000000"
        );
        assert_eq!(
            hex::encode(seal(&keys(0x44), &b, [0x55; 24], b"hello")),
            "5555555555555555555555555555555555555555555555550bc87afdcb6f16eaca6e1fbbb56209f44cafa01db9"
        );
    }

    /// Seals a vector's plaintext with these fields, and tries to open the vector's ciphertext.
    fn seal_and_open(case: &Value, fields: &Value) -> (String, bool) {
        let bytes = |value: &Value| hex::decode(value.as_str().unwrap()).unwrap();
        let number = |name: &str| fields[name].as_u64();
        let (plain, sealed, keys) = (bytes(&case["plaintext"]), bytes(&case["sealed"]), keys(0x44));
        let (deployment, chat) = (DeploymentId([0x11; 16]), ChatId([0x22; 32]));
        let key_id = KeyId([0x33; 16]);
        let authorship = Authorship {
            account: AccountId(bytes(&fields["account"]).try_into().unwrap()),
            device: DeviceId(bytes(&fields["device"]).try_into().unwrap()),
            sent_ms: number("sent_ms").unwrap(),
            edited_ms: number("edited_ms"),
        };
        let kind = match fields["kind"].as_str().unwrap() {
            "profile" => RecordKind::Profile,
            "message" => RecordKind::Message,
            "annotation" => RecordKind::Annotation { target: number("target") },
            _ => {
                let b =
                    BlobBinding { deployment, chat, key_id, blob: BlobId([0xb1; 16]), authorship };
                let key = BlobKey(Secret::from_slice(&plain).unwrap());
                let wrapped = blob::wrap_key(&keys, &b, [0x55; 24], &key);
                return (hex::encode(wrapped), blob::unwrap_key(&keys, &b, &sealed).is_ok());
            }
        };
        let (message, revision) = (number("message").unwrap(), number("revision").unwrap() as u32);
        let b = RecordBinding { deployment, chat, message, revision, key_id, kind, authorship };
        (hex::encode(seal(&keys, &b, [0x55; 24], &plain)), open(&keys, &b, &sealed).is_ok())
    }

    #[test]
    fn the_published_vectors_open_only_with_their_author_times_kind_and_target() {
        let file = include_str!("../../../../../docs/api/vectors/records.json");
        let file: Value = serde_json::from_str(file).unwrap();
        for case in file["cases"].as_array().unwrap() {
            let expected = case["sealed"].as_str().unwrap().to_owned();
            assert_eq!(seal_and_open(case, &case["fields"]), (expected, true));
            for change in case["refused"].as_array().unwrap() {
                let mut fields = case["fields"].clone();
                fields.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
                assert!(!seal_and_open(case, &fields).1, "{change}");
            }
        }
    }
}
