//! Decides which custodians to ask for shares, which to blame, and when to give up.
//!
//! ```text
//!   WantedKey (with commitments) ─▶ Collector ─▶ Ask { custodian, keys }
//!                                      ▲              │ the node sends it
//!                                      └── Answer ────┘
//!                              take(key) ─▶ shares of an authorised set, or NoQuorum
//! ```
//!
//! The collector asks the fastest minimal set that satisfies the policy, in parallel. If a custodian
//! is late, it hedges by asking another one. It replaces a custodian that refuses, times out or sends
//! a false share. It always terminates, because it asks each custodian at most once for each key.
//!
//! The idea of hedged requests is from Dean and Barroso, "The Tail at Scale" (CACM 2013).

mod collector;
mod result;
#[cfg(test)]
mod tests;

pub use collector::KEYS_MAX;
pub use collector::{Answer, Ask, AskId, Collector, CollectorConfig, Hint, WantedKey};
pub use result::{NoQuorum, Quorum, join_names};
