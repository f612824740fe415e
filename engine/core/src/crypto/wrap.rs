//! Shares at rest: XChaCha20-Poly1305 under a custodian's wrapping key.
//!
//! The associated data contains the wrapping key's version and the [`ShareBinding`], so a stored
//! share cannot be moved to another key id, chat or purpose.

use super::{aead, fields::Fields, labels};
use crate::crypto::seal::ShareBinding;
use crate::types::{Share, WrappingKey};

/// 24-byte nonce, 32 bytes, 16-byte tag.
pub const WRAPPED_LEN: usize = 72;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot unwrap the share: wrong key, or the share was moved or altered")]
pub struct UnwrapError;

fn associated_data(version: u32, b: &ShareBinding) -> Vec<u8> {
    let fields = Fields::new(labels::SHARE_WRAPPED).add(&version.to_le_bytes());
    b.append_to(fields).finish()
}

/// Encrypts a share for storage. `nonce` must be fresh and random.
pub fn wrap(
    key: &WrappingKey,
    version: u32,
    b: &ShareBinding,
    nonce: [u8; 24],
    share: &Share,
) -> [u8; WRAPPED_LEN] {
    aead::seal(key.expose(), nonce, &associated_data(version, b), share.expose())
        .try_into()
        .expect("a share is 32 bytes and sealing adds 40")
}

/// Reverses [`wrap`]. Fails for another key, version or binding, or altered bytes.
pub fn unwrap(
    key: &WrappingKey,
    version: u32,
    b: &ShareBinding,
    wrapped: &[u8],
) -> Result<Share, UnwrapError> {
    let share = aead::open_secret(key.expose(), &associated_data(version, b), wrapped);
    share.map(Share).map_err(|_| UnwrapError)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::seal::testing::{binding, variations};
    use crate::types::Secret;
    use proptest::prelude::*;

    fn secret(bytes: [u8; 32]) -> Secret<32> {
        Secret::from_slice(&bytes).unwrap()
    }

    proptest! {
        #[test]
        fn opens_in_its_place_and_nowhere_else(
            b in binding(), share in any::<[u8; 32]>(), nonce in any::<[u8; 24]>(), version in any::<u32>(), bit in any::<u32>(),
        ) {
            let (key, other) = (WrappingKey(secret([1; 32])), WrappingKey(secret([2; 32])));
            let wrapped = wrap(&key, version, &b, nonce, &Share(secret(share)));
            prop_assert_eq!(*unwrap(&key, version, &b, &wrapped).unwrap().expose(), share);
            prop_assert!(unwrap(&other, version, &b, &wrapped).is_err());
            prop_assert!(unwrap(&key, version ^ (1 << (bit % 32)), &b, &wrapped).is_err());
            for n in variations(&b, bit) {
                prop_assert!(unwrap(&key, version, &n, &wrapped).is_err());
            }
            let mut bad = wrapped;
            bad[bit as usize % WRAPPED_LEN] ^= 1 << (bit >> 29);
            prop_assert!(unwrap(&key, version, &b, &bad).is_err());
            prop_assert!(unwrap(&key, version, &b, &wrapped[..bit as usize % WRAPPED_LEN]).is_err());
        }
    }

    #[test]
    fn frozen_vector() {
        let b = crate::crypto::seal::testing::fixed();
        let wrapped =
            wrap(&WrappingKey(secret([0x66; 32])), 3, &b, [0x55; 24], &Share(secret([0x77; 32])));
        assert_eq!(
            hex::encode(wrapped),
            "5555555555555555555555555555555555555555555555557923070e9e2f03171f49ee5d8d8e29101ac7136215f069bd350de9e61b88d9dda9175fa37934d4166f0ebd770ea59fa2"
        );
    }
}
