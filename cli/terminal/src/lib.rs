//! What the program `quorate` shows on a terminal: results, remarks and progress.

pub mod output;
pub mod progress;
