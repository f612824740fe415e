//! The foundations that home and custodian nodes share.
//!
//! Connections between nodes, workers, limits, locked memory, metrics, failpoints.
//! No consensus and no database: the program `quorate` links this crate, too.

pub mod certificates;
pub mod clock;
pub mod failpoints;
pub mod grants;
pub mod limits;
pub mod locked;
pub mod metrics;
pub mod peer;
mod process;

pub use locked::disable_core_dumps;
pub use process::{logging, program, workers};
