//! A custodian's node: it stores key shares, and releases them after logging the release.
//!
//! ```text
//!  home ─▶ HomeService ─▶ authorise ─▶ prepare ─▶ Batcher ─▶ raft ─▶ Custody::apply
//!              ▲                                     │
//!              └──────────── finish ◀── Committed ───┘
//! ```
//!
//! `quorate_custody` makes every decision. This crate adds queues, caches, timers, the vault file
//! and communication. Only the leader answers homes, and only while it has all live key versions.

mod admin;
mod consensus;
mod custodian;
mod key_versions;
mod log;
mod metrics;
mod open;
mod requests;
mod statements;
mod task_state;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub mod testkit;
mod trust;
mod unlock;

pub use admin::officers::{AtPosition, ScopedOrder};
pub use admin::operator::{CustodianStatus, OperatorProblem, Recorded};
pub use consensus::guard::PeerGuard;
pub use consensus::internal::{NodeReply, NodeRequest};
pub use consensus::{Consensus, Lead, Peers, SubmitError};
pub use custodian::{Custodian, CustodianOptions, SigningKeys};
pub use key_versions::ring::Ring;
pub use key_versions::vault::{Vault, VaultProblem};
pub use log::cosigning::WitnessLag;
pub use log::waiting::{COSIGNED_WAIT_MAX, Waiting};
pub use open::{GROUP, OpenProblem, Parts, check_files, log_key, machine};
pub use statements::exchange::{ExchangeReply, ExchangeRequest};
pub use trust::{PeerCustodian, TrustDirectory, TrustedHome};

#[cfg(test)]
mod tests;
