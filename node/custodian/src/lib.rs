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

mod consensus;
mod custodian;
mod key_versions;
mod log;
mod maintenance;
mod metrics;
mod options;
mod problem;
mod requests;
mod services;
mod statements;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub mod testkit;
mod trust;
mod unlock;

pub use consensus::guard::PeerGuard;
pub use consensus::internal::{NodeReply, NodeRequest};
pub use consensus::{Consensus, Lead, Peers, SubmitError};
pub use custodian::Custodian;
pub use custodian::officers::{AtPosition, ScopedOrder};
pub use custodian::open::{GROUP, OpenProblem, check_files, log_key, machine};
pub use custodian::operator::{CustodianStatus, Recorded};
pub use custodian::start::Parts;
pub use key_versions::ring::Ring;
pub use key_versions::vault::{Vault, VaultProblem};
pub use log::cosigning::WitnessLag;
pub use log::waiting::{COSIGNED_WAIT_MAX, Waiting};
pub use options::{CustodianOptions, SigningKeys};
pub use problem::OperatorProblem;
pub use trust::messages::{ExchangeReply, ExchangeRequest};
pub use trust::{PeerCustodian, TrustDirectory, TrustedHome};

#[cfg(test)]
mod tests;
