//! Secret sharing: a data key becomes shares along an access structure, and
//! enough shares become the data key again.
//!
//! ```text
//! DataKey ──split──▶ root polynomial ─x=1─▶ share of br
//!                         ├──────────x=2─▶ share of ch
//!                         └──────────x=3─▶ polynomial of bloc eu ─x=1─▶ de
//!                                                    └───────────x=2─▶ nl
//! ```
//!
//! [`split`] and [`combine`] work on data keys and a [`Structure`](crate::types::Structure). A
//! share stores only its 32 y bytes; x follows from its position. Combining cannot detect a wrong
//! share, so check its [`commitment()`] first. [`split_bytes`] and [`combine_bytes`] are a single
//! gate over untrusted bytes of any length.
//!
//! Existing crates do not fit: `shamir` indexes tables by secret bytes and accepts x = 0, and
//! `vsss-rs` has no nesting. Tests compare every share with a naive implementation.
//!
//! [`reshare`] moves shares to another structure.

mod commitment;
mod flat;
mod gf256;
mod nested;
pub mod reshare;

pub use commitment::{commitment, commitment_holds, possession};
pub use flat::{
    FlatError, PointShare, SECRET_BYTES_MAX, SHARES_MAX, ThresholdError, ValidThreshold,
    combine_bytes, split_bytes,
};
pub use gf256::{invert, mul};
pub use nested::{GATES_DEPTH_MAX, SharingError, combine, split};
