//! The home's side of moving shares. [`quorate_protocol::reshare`] has the custodians' side.
//!
//! ```text
//!  Start ─▶ for each batch: deal, check ─▶ Attempt ─▶ store ─▶ Switch ─▶ retire ─▶ Retired
//!                           readers use the old generation ──────┴─▶ readers use the new one
//! ```
//!
//! The words with capitals are [commands](crate::command::MoveStep). Nothing is destroyed before
//! `Switch`, so a new leader simply moves the keys of an interrupted batch again.
//!
//! `Switch` is one command for a whole batch, so it is atomic with respect to deletions and
//! crashes. Smaller batches would shorten it, but each batch costs every new custodian two
//! decapsulations for each dealer.

pub mod decide;
pub mod in_use;
pub mod pace;
pub mod repair;
pub mod rows;
pub mod state;
