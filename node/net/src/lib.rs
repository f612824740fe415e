//! The foundations that home and custodian nodes share.
//!
//! Configuration, certificates and trust, connections between nodes, locked memory, metrics.
//! No consensus and no database: client programs link this crate, too.

pub mod clock;
pub mod config;
pub mod failpoints;
pub mod grants;
pub mod join;
pub mod layout;
pub mod limits;
pub mod locked;
pub mod metrics;
pub mod peer;
pub mod pki;
pub mod platform;
mod process;
pub mod topology;
pub mod trust_file;

pub use locked::disable_core_dumps;
pub use process::{logging, program, tasks, workers};
