//! A custodian's replicated state machine: it stores, releases and destroys key shares.
//!
//! ```text
//! request ─▶ prepare_* ─▶ Proposal ── raft ──▶ Custody::apply ─▶ one log entry per command
//!                                                   │
//! reply ◀── finish_release ◀── Committed<ReleaseGranted>
//! ```
//!
//! `apply` makes every decision that depends on state, in log order. Work that needs a secret runs
//! on the leader before or after, so secrets never enter the raft log. Unwrapping shares for a
//! release needs a [`Committed`] result. [`Departures`] delays the confirmation of
//! a freeze or shred until no earlier release can still be sent.
//!
//! Queries return a `KvError` if the store fails or a row is damaged. This crate does no I/O:
//! networking, caches and the vault file are in `quorate-custodian-node`.
#![forbid(unsafe_code)]

mod apply;
mod command;
mod known_peers;
mod leader;
pub mod salvage;
mod state;

pub use apply::{Custody, REQUEST_KEEP_MS};
pub use command::trust::{CUSTODIANS_MAX, Party, PeerLosses, RecoverOfficers, Unapproved};
pub use command::{reply::*, *};
pub use known_peers::{KnownPeers, NodeIntroduction, PeerRefusal, PeerStanding};
pub use leader::{departure::*, moves::*, relayed::*, share_checks::*, time::*, *};
pub use quorate_protocol::program::{FileHash, Program, StartedRow, program_status};
pub use quorate_protocol::signature::StatementError;
pub use quorate_protocol::statement::SEALING_LIFE_MS_MAX;
pub use state::budget_status::used_budgets;
pub use state::retention::{About, Expiry, Retention, TableRules};
pub use state::rows::{
    AccountRow, ArchiveRow, AuditedRow, CharterRow, ChatRow, ClosingKey, CosignedBy, CosignedRow,
    CustodiansRow, DestroyedShare, EpochKey, ForkRow, FreezeOrigin, FreezeReport, FreezeRow,
    HomeRow, KeyPeriodRow, LinkRow, LostRow, PolicyRow, PrunedRow, SetBackRow, ShareRow, Tombstone,
    TombstoneCause, VersionRow, VersionState, WaitingRow, WitnessedRow,
};
pub use state::tables::{self, TABLES};
pub use state::view::{authorities, home_entities as homes};
pub use state::{
    accounts::*, allowances::*, chains::*, charter::*, erasure::budget::*,
    erasure::confirmations::*, erasure::holds::*, erasure::kept_deletions::*, erasure::pending::*,
    erasure::remaining::*, erasure::timers::*, erasure::*, homes::*, inventory::*, key_access::*,
    log::archive::*, log::audits::*, log::losses::*, log::waiting::*, log::witness::*,
    memberships::*, moves::held_retirements::*, moves::inherited_freezes::*, moves::*, releases::*,
    standings::*, storage::*, view::*,
};
#[cfg(test)]
mod tests;
