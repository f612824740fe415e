//! Keeps the process working: a log that never blocks, and supervised background tasks.

pub mod logging;
pub mod tasks;
