//! Errors of all planes, as RFC 9457 problem documents.
//!
//! A handler picks a kind from the table and adds the detail: `problem::NOT_FOUND.because("…")`.

mod failure;
mod kinds;
pub(crate) mod responses;

pub use failure::*;
pub use kinds::*;
