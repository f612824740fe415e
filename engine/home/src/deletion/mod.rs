//! Deletion: rows leave the visible state at once, then their epoch's data key is replaced.
//!
//! ```text
//!  Record ─window─▶ Pause ─▶ Intent ─shares stored─▶ Switch ─all voters─▶ Replicated ─▶ Erased
//!  hidden           fixes the  new key, with the      the old key          custodians    their
//!                   records    list of record keys    is retired           are asked     answers
//! ```
//!
//! Each epoch counts its *removals*. Each of its keys *covers* a number of them: it opens nothing
//! that those removed. A deletion notes the count, and is complete when every key that covers
//! fewer is destroyed. See `docs/decisions/0012-replace-the-key.md`.

pub mod admin_list;
pub mod hand_over;
pub mod holds;
pub mod later_statements;
pub mod list;
pub mod own;
pub mod pending;
pub mod plan;
pub mod read;
pub mod rows;
mod stalled;
pub mod status;
pub mod timers;
pub mod withheld;

pub use list::Opener;
