//! The home's side of moving shares. [`quorate_protocol::reshare`] has the custodians' side.
//!
//! ```text
//!  Start ─▶ for each batch: deal, check ─▶ Attempt ─▶ store ─▶ Switch ─▶ retire ─▶ Retired
//!                           readers use the old generation ──────┴─▶ readers use the new one
//! ```
//!
//! The words with capitals are [commands](crate::command::MoveStep). Nothing is destroyed before
//! `Switch`, so a new leader simply moves the keys of an interrupted batch again.

pub mod decide;
pub mod in_use;
pub mod pace;
pub mod repair;
pub mod rows;
pub mod state;
