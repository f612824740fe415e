//! The key with which a custodian's node proves itself to the other nodes.

use super::seal::RecipientKey;
use super::sign::{self, SigningKey};
use super::{fields::Fields, labels, subkeys};
use crate::types::{NodeId, Secret};
use serde::{Deserialize, Serialize};

/// A signing key that is derived from the seed of the node's transfer key.
pub struct NodeKey {
    signing: SigningKey,
    public: NodePublic,
}

/// Both public keys of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePublic {
    pub signing: [u8; 32],
    pub transfer_hash: [u8; 32],
}

/// What a node key signs.
#[derive(Clone, Copy)]
pub enum NodeClaim<'a> {
    /// The signer is at the end of a TLS session that has this channel binding.
    Session(&'a [u8; 32]),
    /// The signer has accepted these keys for this node.
    Endorsement(NodeId, &'a NodePublic),
}

impl NodeClaim<'_> {
    fn encode(self) -> Vec<u8> {
        match self {
            Self::Session(binding) => Fields::new(labels::SIGN_NODE_SESSION).add(binding),
            Self::Endorsement(node, public) => Fields::new(labels::SIGN_NODE_ENDORSEMENT)
                .add(&node.to_le_bytes())
                .add(&public.fingerprint()),
        }
        .finish()
    }
}

impl NodeKey {
    pub fn of(transfer_key: &RecipientKey) -> Self {
        let seed: Secret<32> = subkeys::derive(labels::NODE_KEY, transfer_key.seed().expose());
        let signing = SigningKey::from_seed(&seed);
        let transfer_hash = transfer_key.public().hash();
        Self { public: NodePublic { signing: signing.public(), transfer_hash }, signing }
    }

    pub fn public(&self) -> NodePublic {
        self.public
    }

    pub fn sign(&self, claim: NodeClaim<'_>) -> Vec<u8> {
        self.signing.sign(&claim.encode()).to_vec()
    }
}

impl NodePublic {
    /// Returns the hash that officers approve.
    pub fn fingerprint(&self) -> [u8; 32] {
        blake3::derive_key(labels::NODE_FINGERPRINT, &[self.signing, self.transfer_hash].concat())
    }

    pub fn has_signed(&self, claim: NodeClaim<'_>, signature: &[u8]) -> bool {
        sign::verify(&self.signing, &claim.encode(), signature).is_ok()
    }
}
