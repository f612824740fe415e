//! Encryption, key derivation and signatures.
//!
//! ```text
//!   data key ─┬─ subkeys ──▶ message   records of a chat
//!             │         └──▶ blob      large objects, chunk by chunk
//!             └─ sharing ──▶ share ──▶ seal   in transit (hybrid HPKE)
//!                                  └─▶ wrap   at rest at its custodian
//!   unlock key ─▶ keyslot ─▶ root key ─▶ vault   a custodian's own keys at rest
//!   record ──▶ disclosure               for the recipient of a disclosure order
//!   identity and log keys ─▶ sign      statements and receipts
//! ```
//!
//! Each purpose has its own label ([`labels`]), and all encryption goes through [`aead`]. Callers
//! pass in random nonces, because the engine has no source of randomness. `docs/format.md` has
//! layouts and test vectors. Key storage and locked memory belong to the node crates.

pub mod aead;
pub mod archive;
pub mod authorship;
pub mod blob;
pub mod device_file;
pub mod disclosure;
pub(crate) mod fields;
pub mod keyslot;
pub mod labels;
pub mod message;
pub mod node_key;
pub mod recovery_code;
pub mod seal;
pub mod sign;
pub mod signature_proof;
pub mod subkeys;
pub mod text_block;
pub mod vault;
pub mod wrap;

#[cfg(test)]
#[path = "tests/secrecy.rs"]
mod secrecy_tests;
