//! The base of the engine: types, cryptography, secret sharing and policies.
//!
//! The crates below `engine/` decide. They are deterministic: no I/O, no clock, no ambient
//! randomness. Time and random bytes come in as arguments, effects go out as values, so a seed
//! reproduces a whole deployment. The crates below `node/` turn these decisions into I/O.
#![forbid(unsafe_code)]

pub mod crypto;
pub mod migration;
pub mod planted;
pub mod policy;
pub mod refusal;
pub mod sharing;
pub mod types;
pub mod version;
pub mod words;
