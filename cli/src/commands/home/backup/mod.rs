//! `quorate home backup` and `quorate home restore`.
//!
//! Both move files between a target and the operator plane. Nodes never get the target's credentials.

pub mod create;
pub mod restore;
mod retention;
mod sample;
pub mod takeover;
mod target;
