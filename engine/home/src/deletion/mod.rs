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
//! fewer is destroyed.
//!
//! The list of record keys is committed with the new key's shares, before any share is sent. So any
//! leader can finish without knowing either key. A key seals only one list, because a refused list
//! would stay in the log and open what a corrected one leaves out.
//!
//! A deletion that arrives after the list was made waits for the next key. It does not cancel the
//! switch, so frequent deletions cannot delay earlier ones. The new key is not leased, so
//! replacements cannot extend a lease. `docs/reasons.md` explains why the data is not encrypted
//! again.

pub mod admin_list;
pub mod dependents;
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
pub mod unfinished;

pub use list::Opener;
