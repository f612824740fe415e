//! Runs the real nodes and commands on simulated machines, on one thread.
//!
//! The program `quorate-simulation` draws whole lives of a deployment on it, and the tests of
//! protocol rules in `tests/tests/deployment` run their scripts on it. Linking this crate replaces
//! the clocks, the randomness and the writes of the C library, which act as usual on all other threads.

pub mod deployment;
pub mod machine;
