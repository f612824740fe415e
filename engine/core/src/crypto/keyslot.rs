//! A custodian's root key, sealed to key slots.
//!
//! Every provider (passphrase, operator shares, key file, token) yields a 32-byte *unlock key*, the
//! seed of an X-Wing key pair. The slot stores the public key and the root key sealed to it. An
//! unlocked node can therefore replace its root key without any passphrase or share, and the public
//! key from one ceremony serves all nodes of a custodian.
//!
//! An attacker with write access to the disk could plant a public key in a slot and wait for the
//! next root key. The slot table therefore has a tag, derived from the root key and checked at
//! every unlock.

use super::seal::{Receiver, RecipientKey, RecipientPublic, SealError, Sender};
use super::subkeys::keyed;
use super::{aead, fields::Fields, labels, subkeys};
use crate::types::{CustodianId, DeploymentId, NodeId, RootKey, Secret, Share};
use argon2::{Algorithm, Argon2, Block, Params, Version};
use rand_core::CryptoRng;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use zeroize::{Zeroize, Zeroizing};

/// Bytes of a sealed root beside its encapsulation: 24 nonce, 32 root, 16 tag.
pub const SEALED_ROOT_LEN: usize = 72;
/// OWASP's lowest recommendation for Argon2id.
pub const ARGON_MEMORY_KIB_MIN: u32 = 19 << 10;
/// A stored parameter must not be able to exhaust a machine's memory.
pub const ARGON_MEMORY_KIB_MAX: u32 = 1 << 20;
pub const ARGON_PASSES_MIN: u32 = 2;
pub const ARGON_PASSES_MAX: u32 = 16;
pub const ARGON_LANES_MAX: u32 = 8;

/// What a sealed root is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotBinding<'a> {
    pub deployment: &'a DeploymentId,
    pub custodian: &'a CustodianId,
    pub node: NodeId,
    pub slot: &'a str,
    /// Increases with every new root key of the node.
    pub generation: u32,
    /// The provider's encoded parameters, bound so that they cannot be altered.
    pub provider: &'a [u8],
}

impl SlotBinding<'_> {
    fn fields(&self, label: &str) -> Vec<u8> {
        Fields::new(label)
            .add(&self.deployment.0)
            .add(self.custodian.as_str().as_bytes())
            .add(&self.node.to_le_bytes())
            .add(self.slot.as_bytes())
            .add(&self.generation.to_le_bytes())
            .add(self.provider)
            .finish()
    }
}

/// A root sealed to one slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedRoot {
    /// X-Wing encapsulation, 1120 bytes.
    #[serde(with = "serde_bytes")]
    pub encapsulated: Vec<u8>,
    /// Nonce, root, tag: 72 bytes.
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyslotError {
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error("the slot does not open: wrong passphrase, unlock shares, key file or token")]
    DoesNotOpen,
    #[error(
        "Argon2id with {memory_kib} KiB, {passes} passes, {lanes} lanes is out of bounds: {ARGON_MEMORY_KIB_MIN} to {ARGON_MEMORY_KIB_MAX} KiB, {ARGON_PASSES_MIN} to {ARGON_PASSES_MAX} passes, 1 to {ARGON_LANES_MAX} lanes"
    )]
    Argon { memory_kib: u32, passes: u32, lanes: u32 },
}

/// Seals `root` to a slot. `nonce` must be fresh and random.
pub fn seal_root<R: CryptoRng + ?Sized>(
    to: &RecipientPublic,
    at: &SlotBinding<'_>,
    root: &RootKey,
    nonce: [u8; 24],
    rng: &mut R,
) -> Result<SealedRoot, KeyslotError> {
    let (sender, encapsulated) = Sender::new(to, &at.fields(labels::KEYSLOT_SEAL), rng)?;
    let key = sender.export(labels::KEYSLOT_EXPORT.as_bytes());
    let sealed = aead::seal(key.expose(), nonce, &at.fields(labels::KEYSLOT_ROOT), root.expose());
    Ok(SealedRoot { encapsulated, sealed })
}

pub fn open_root(
    key: &RecipientKey,
    at: &SlotBinding<'_>,
    sealed: &SealedRoot,
) -> Result<RootKey, KeyslotError> {
    let receiver = Receiver::new(key, &sealed.encapsulated, &at.fields(labels::KEYSLOT_SEAL))?;
    let key = receiver.export(labels::KEYSLOT_EXPORT.as_bytes());
    let root = aead::open_secret(key.expose(), &at.fields(labels::KEYSLOT_ROOT), &sealed.sealed);
    root.map(RootKey).map_err(|_| KeyslotError::DoesNotOpen)
}

/// Tag of a table of slots, under a key derived from the root.
pub fn table_tag(root: &RootKey, table: &[u8]) -> [u8; 32] {
    let key = subkeys::derive(labels::KEYSLOT_TABLE, root.expose());
    keyed(&key, table)
}

/// Constant-time check of [`table_tag`].
pub fn table_holds(root: &RootKey, table: &[u8], tag: &[u8; 32]) -> bool {
    table_tag(root, table).ct_eq(tag).into()
}

/// The unlock key of a passphrase: Argon2id (RFC 9106), 32 bytes.
///
/// # Errors
/// [`KeyslotError::Argon`] before any work when the parameters are out of bounds.
pub fn passphrase_key(
    passphrase: &[u8],
    salt: &[u8; 16],
    memory_kib: u32,
    passes: u32,
    lanes: u32,
) -> Result<Secret<32>, KeyslotError> {
    let argon = |_| KeyslotError::Argon { memory_kib, passes, lanes };
    let bounded = (ARGON_MEMORY_KIB_MIN..=ARGON_MEMORY_KIB_MAX).contains(&memory_kib)
        && (ARGON_PASSES_MIN..=ARGON_PASSES_MAX).contains(&passes)
        && (1..=ARGON_LANES_MAX).contains(&lanes);
    if !bounded {
        return Err(argon(()));
    }
    let params = Params::new(memory_kib, passes, lanes, Some(32)).map_err(|_| argon(()))?;
    let mut blocks = vec![Block::default(); params.block_count()];
    let mut out = Secret::take(&mut [0; 32]);
    let done = Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into_with_memory(passphrase, salt, out.expose_mut(), &mut blocks);
    blocks.iter_mut().for_each(Zeroize::zeroize);
    done.map_err(|_| argon(()))?;
    Ok(out)
}

/// Derives the seed of a node's first credential key from its first unlock key.
///
/// The vault keeps this seed for ever, so it must not open the slot on an old disk.
pub fn first_credential_seed(unlock_key: &Secret<32>) -> Secret<32> {
    subkeys::derive(labels::SEAL_CREDENTIAL, unlock_key.expose())
}

/// Commits to a share of an unlock key, so that a wrong share is found before combining.
pub fn share_commitment(ceremony: &[u8; 16], holder: &CustodianId, share: &Share) -> [u8; 32] {
    let mut bytes = Fields::new(labels::KEYSLOT_SHARE)
        .add(ceremony)
        .add(holder.as_str().as_bytes())
        .add(share.expose())
        .finish();
    let out = blake3::derive_key(labels::KEYSLOT_SHARE, &bytes);
    bytes.zeroize();
    out
}

/// Constant-time check of [`share_commitment`].
pub fn share_holds(
    ceremony: &[u8; 16],
    holder: &CustodianId,
    share: &Share,
    expected: &[u8; 32],
) -> bool {
    share_commitment(ceremony, holder, share).ct_eq(expected).into()
}

/// Answers a ceremony's challenge to prove possession of a share.
pub fn possession(
    ceremony: &[u8; 16],
    holder: &CustodianId,
    challenge: &[u8; 32],
    share: &Share,
) -> [u8; 32] {
    let key = subkeys::derive(labels::KEYSLOT_PROOF, share.expose());
    let bytes = Fields::new(labels::KEYSLOT_PROOF)
        .add(ceremony)
        .add(holder.as_str().as_bytes())
        .add(challenge)
        .finish();
    keyed(&key, &bytes)
}

/// Answers another node's challenge to prove possession of a key version.
pub fn key_held(
    key: &Secret<32>,
    from: NodeId,
    to: NodeId,
    kind: &str,
    version: u32,
    challenge: &[u8; 32],
) -> [u8; 32] {
    let derived = subkeys::derive(labels::KEY_HELD, key.expose());
    let bytes = Fields::new(labels::KEY_HELD)
        .add(&from.to_le_bytes())
        .add(&to.to_le_bytes())
        .add(kind.as_bytes())
        .add(&version.to_le_bytes())
        .add(challenge)
        .finish();
    keyed(&derived, &bytes)
}

/// Builds the HPKE `info` for key versions that node `from` sends to node `to`.
///
/// With `shared`, only holders of that key version can seal or open them.
pub fn transfer_info(from: NodeId, to: NodeId, shared: Option<&Secret<32>>) -> Zeroizing<Vec<u8>> {
    let fields = Fields::new(labels::SEAL_TRANSFER).add(&from.to_le_bytes()).add(&to.to_le_bytes());
    let derived = shared.map(|key| subkeys::derive(labels::SEAL_TRANSFER, key.expose()));
    Zeroizing::new(fields.add(derived.as_ref().map_or(&[][..], |key| &key.expose()[..])).finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand_chacha::ChaCha20Rng;

    fn secret(byte: u8) -> Secret<32> {
        Secret::take(&mut [byte; 32])
    }
    fn ch() -> CustodianId {
        CustodianId::new("ch").unwrap()
    }

    #[test]
    fn a_root_opens_in_its_slot_and_nowhere_else() {
        let (deployment, custodian) = (DeploymentId([1; 16]), ch());
        let at = SlotBinding {
            deployment: &deployment,
            custodian: &custodian,
            node: 1,
            slot: "main",
            generation: 3,
            provider: b"p",
        };
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let key = RecipientKey::from_seed(&secret(4));
        let root = RootKey(secret(9));
        let sealed = seal_root(&key.public(), &at, &root, [7; 24], &mut rng).unwrap();
        assert_eq!(sealed.sealed.len(), SEALED_ROOT_LEN);
        assert_eq!(open_root(&key, &at, &sealed).unwrap().expose(), &[9; 32]);
        let other = CustodianId::new("is").unwrap();
        let d2 = DeploymentId([2; 16]);
        let elsewhere = [
            SlotBinding { deployment: &d2, ..at.clone() },
            SlotBinding { custodian: &other, ..at.clone() },
            SlotBinding { node: 2, ..at.clone() },
            SlotBinding { slot: "mai", ..at.clone() },
            SlotBinding { generation: 4, ..at.clone() },
            SlotBinding { provider: b"q", ..at.clone() },
        ];
        for b in elsewhere {
            assert_eq!(open_root(&key, &b, &sealed).unwrap_err(), KeyslotError::DoesNotOpen);
        }
        let wrong = RecipientKey::from_seed(&secret(5));
        assert!(open_root(&wrong, &at, &sealed).is_err());
        for n in 0..SEALED_ROOT_LEN {
            let mut bad = sealed.clone();
            bad.sealed[n] ^= 1;
            assert!(open_root(&key, &at, &bad).is_err());
        }
        let mut bad = sealed.clone();
        bad.encapsulated.pop();
        assert!(open_root(&key, &at, &bad).is_err());
    }

    #[test]
    fn argon2id_agrees_with_a_second_implementation() {
        // printf "correct horse battery" | argon2 UUUUUUUUUUUUUUUU -id -t 2 -k 19456 -p 1 -l 32 -r
        let key = passphrase_key(b"correct horse battery", &[0x55; 16], 19 << 10, 2, 1).unwrap();
        assert_eq!(
            hex::encode(key.expose()),
            "e70a8a181e0cc147698e792518d7458616c3fca5330c5643e2f7aa3205be83aa"
        );
        for (m, t, p) in [
            (1 << 10, 2, 1),
            (2 << 20, 2, 1),
            (19 << 10, 1, 1),
            (19 << 10, 17, 1),
            (19 << 10, 2, 0),
            (19 << 10, 2, 9),
        ] {
            assert!(matches!(
                passphrase_key(b"x", &[0; 16], m, t, p),
                Err(KeyslotError::Argon { .. })
            ));
        }
    }

    #[test]
    fn a_proof_of_a_key_is_of_one_key_both_nodes_version_and_challenge() {
        let of = |key: u8, from, to, kind, version, c: u8| {
            key_held(&secret(key), from, to, kind, version, &[c; 32])
        };
        let said = of(1, 2, 3, "wrapping", 4, 5);
        assert_eq!(said, of(1, 2, 3, "wrapping", 4, 5));
        for other in [
            of(9, 2, 3, "wrapping", 4, 5),
            of(1, 3, 2, "wrapping", 4, 5),
            of(1, 2, 2, "wrapping", 4, 5),
            of(1, 2, 3, "sealing", 4, 5),
            of(1, 2, 3, "wrapping", 5, 5),
            of(1, 2, 3, "wrapping", 4, 6),
        ] {
            assert_ne!(said, other);
        }
    }

    #[test]
    fn a_transfer_key_alone_does_not_open_keys_that_were_sealed_under_a_shared_one() {
        use crate::crypto::seal::{open_parts, seal_parts};
        let (key, mut rng) = (RecipientKey::from_seed(&secret(4)), ChaCha20Rng::seed_from_u64(1));
        let info = transfer_info(1, 2, Some(&secret(5)));
        let (encapsulated, sealed) = seal_parts(&key.public(), &info, b"keys", &mut rng).unwrap();
        let opens = |info: &[u8]| open_parts(&key, &encapsulated, info, &sealed).is_ok();
        assert!(opens(&info));
        assert!(!opens(&transfer_info(1, 2, None)));
        assert!(!opens(&transfer_info(1, 2, Some(&secret(6)))));
        assert!(!opens(&transfer_info(2, 1, Some(&secret(5)))));
    }

    #[test]
    fn frozen_vectors() {
        let share = Share(secret(0x77));
        assert_eq!(
            hex::encode(share_commitment(&[0x11; 16], &ch(), &share)),
            "201eaf4c334eb00a4d7cc5939b353823d3ca1d0ded3dc2f1e3b3b53013af835c"
        );
        assert_eq!(
            hex::encode(possession(&[0x11; 16], &ch(), &[0x22; 32], &share)),
            "98af88abb4515da6c90a2675d746d635c10abf4325805c2046e575987c23ec23"
        );
        assert_eq!(
            hex::encode(table_tag(&RootKey(secret(0x88)), b"table")),
            "1a944474725ec7ea1d9c664dbd4a90a50fcc0123d76c6caedea45c46a71ac8e2"
        );
    }

    proptest! {
        #[test]
        fn proofs_are_of_one_share_ceremony_holder_and_challenge(a in any::<[u8; 32]>(), bit in 0usize..128) {
            let (share, ceremony) = (Share(Secret::from_slice(&a).unwrap()), [3; 16]);
            let proof = possession(&ceremony, &ch(), &[1; 32], &share);
            let mut other = ceremony;
            other[bit / 8] ^= 1 << (bit % 8);
            prop_assert_ne!(proof, possession(&other, &ch(), &[1; 32], &share));
            prop_assert_ne!(proof, possession(&ceremony, &ch(), &[2; 32], &share));
            prop_assert!(share_holds(&ceremony, &ch(), &share, &share_commitment(&ceremony, &ch(), &share)));
            prop_assert!(!share_holds(&other, &ch(), &share, &share_commitment(&ceremony, &ch(), &share)));
        }
    }
}
