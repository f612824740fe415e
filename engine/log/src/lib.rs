//! A custodian's tamper-evident, append-only log of everything it did with keys.
//!
//! ```text
//!  command ──apply──▶ Entry (JSON) ──leaf hash──▶ CompactRange ──▶ root, size
//!                        │                            │
//!                     ENTRY row                  NODE rows ──▶ inclusion, consistency proofs
//!                     DISCLOSED_FIELDS row (salts and values, erasable, never hashed)
//! ```
//!
//! Hashes follow RFC 6962, section 2.1, so any Certificate Transparency verifier can check them.
//! [`publish`] has the public formats. As in Trillian and Tessera, the log keeps a compact range
//! (the roots of its perfect subtrees), so an append needs O(1) reads.
//!
//! Each entry contains 16 random bytes, so that nobody can guess a withheld entry from its leaf
//! hash.
#![forbid(unsafe_code)]

pub mod archive;
mod entry;
mod event;
mod hex_bytes;
mod log;
mod merkle;
mod name;
mod proof;
pub mod publish;

pub use archive::archived_until;
pub use entry::{
    DisclosedField, DisclosedKind, Entry, EntryRandomness, EntryTooLarge, FIELDS_KEEP_MS, FORMAT,
    KeyLine, KeyOutcome, Operator, OperatorMark, RESTORE_DRILL, SEARCH, UNLOGGED_SUFFIX,
};
pub use event::{
    ChainLink, EntryKind, Event, InheritedFreeze, MoveBatch, OfficersStatement, Release, Signer,
    Subject,
};
pub use hex_bytes::HexBytes;
pub use log::{
    DISCLOSED_FIELDS, ENTRIES, EntryRef, LEAVES, Log, NODES, NodeRows, PREVIOUS, TIME_MS_MAX, TIP,
    disclosed_fields, entry_bytes, erase_fields, prune,
};
pub use merkle::{CompactRange, Hash, empty_root, leaf_hash, node_hash};
pub use name::LoggedName;
pub use proof::{
    NodeSource, ProofError, consistency_proof, inclusion_proof, root_at, verify_consistency,
    verify_inclusion,
};

/// Maximum size of an entry's JSON.
pub const ENTRY_BYTES_MAX: usize = 60 << 10;

#[cfg(debug_assertions)]
#[doc(hidden)]
pub mod testkit;
#[cfg(test)]
mod tests;
