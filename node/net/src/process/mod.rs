//! Keeps the process working: a log that never blocks, and workers.

pub mod logging;
pub mod program;
pub mod workers;
