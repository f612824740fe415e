//! A custodian: what it stores, when it releases, what it refuses for ever.
//!
//! ```text
//!  StoreRequest ─▶ leader::prepare_store ─┐ opens, checks, wraps, forgets
//!  ReleaseRequest ▶ leader::prepare_release ┤
//!                                          ▼
//!                      Proposal (clock, blinds, commands) ── raft ──▶ Custody::apply
//!                                                                        │ one log entry a command
//!  ReleaseReply ◀─ leader::finish_release ◀── Committed<ReleaseGranted> ◀┘ keys granted, wrapped
//! ```
//!
//! Whatever depends on state is decided in `apply`, in log order: freezes,
//! tombstones, which chat a key belongs to, devices, members, grants, budgets, time. Whatever needs a
//! secret happens on the leader before (`prepare_*`) or after (`finish_release`)
//! and never enters the raft log. [`Committed`] is how "recorded first" (P4) is
//! kept by type: a share can be unwrapped only out of the reply to a committed
//! entry. [`Departures`] says when a shred or a freeze may be confirmed: when
//! nothing released before it can leave any more.
//!
//! Deliberately not here: sockets, caches, the vault file, retries, batching
//! policy (`node::custodian`), and who may ask at all (`authz`).
#![forbid(unsafe_code)]

mod apply;
mod command;
mod leader;
mod state;
pub mod unlock;

pub use apply::Custody;
pub use command::register::{CUSTODIANS_MAX, RegisterAuthority, RegisterCustodians, RegisterHome};
pub use command::reply::{
    Applied, ApplyReply, Committed, Effect, Granted, ReleaseGranted, ReplyError, ShredOutcome,
    committed,
};
pub use command::{
    Abandon, ApprovePolicy, AttestKey, COMMANDS_PER_PROPOSAL_MAX, Chained, Command, DropVersion,
    EraseOpenings, ExpireShares, Freeze, KeyEvent, KeyEventKind, KeyKind, MandateRelease,
    OPERATOR_NAME_BYTES_MAX, Officers, Operator, OrderRelease, Proposal, REASON_BYTES_MAX, Release,
    Rewrap, RewrapItem, Shred, Stamped, StoreItem, StoreShares, Thaw, UseVersion, VOTERS_MAX,
    Voters, Wrapped,
};
pub use leader::departure::{DEPARTURE_MS_MAX, Departure, Departures, Restricted, SETTLED_MS};
pub use leader::possession::{
    CheckPossession, Found, POSSESSION_BODY_BYTES_MAX, PossessionAnswer, PossessionAsked,
    ShareFound, is_whole, look_for,
};
pub use leader::{
    LeaseSender, Place, PreparedStore, RequestError, StoreDecision, WrappingKeys, check_store,
    finish_release, open_session, prepare_abandon, prepare_mandate_release, prepare_order_release,
    prepare_release, prepare_store, wrap_anew, wrapping_fingerprint,
};
pub use quorate_protocol::program::{FileHash, Program, StartedRow, program_status};
pub use quorate_protocol::statement::{SEALING_LIFE_MS_MAX, StatementError};
pub use state::audits::{
    AUDIT_NOTE_BYTES_MAX, AuditSigned, AuditedRow, Audits, PRUNE_ENTRIES_MAX, Prune, PrunedRow,
    RegisterHead, audited, due_for_pruning, kept_from, pruned, register_row,
};
pub use state::budget::{
    ABANDON_BUDGET, ACCOUNT_BUDGET, Budget, HOME_NODE_BUDGET, ORDER_BUDGET, OVERALL_BUDGET,
    POSSESSION_BUDGET, Purse, REGISTER_BUDGET, SHRED_BUDGET, Spent,
};
pub use state::chains::{
    ChainHead, STATEMENTS_BYTES_MAX, account, authorities, chain_head, changed_since, chat,
    custodians, device, forks, home_row, homes, member, statements,
};
pub use state::memberships::{MEMBERSHIPS_READ_MAX, ORDER_CHATS_MAX};
pub use state::programs::{NodeStarted, programs};
pub use state::rows::{
    AccountRow, ChatRow, CustodiansRow, ForkRow, FreezeRow, HomeRow, LinkRow, PolicyRow, ShareRow,
    TABLES, Tombstone, TombstoneCause, VersionRow, VersionState,
};
pub use state::standings::{Rows, Standings};
pub use state::view::{
    ChatEpochs, EPOCHS_LISTED_MAX, Held, HeldPage, Overview, SharePage, approved_policies,
    approved_policy, auditor, auditors, due, feed, freezes, key_version, order, order_chats,
    order_scope, order_told, orders, overview, proposal, proposals_open, roster, sealing_statement,
    share, stored_after, under_other_versions, version_in_use, versions, voters,
};

pub use state::waiting::{
    REPLACE_WITNESSES_MS, WAITING_MAX, WaitingRow, WaitsFor, Witnesses, order_status,
    restricted_at, waiting, waits_for,
};
pub use state::witness::{
    AcceptHead, COSIGNED_AGAIN_MS, Cosigned, CosignedBy, CosignedRow, LoseHead, LostRow, Witness,
    WitnessedRow, cosigned, has_head, lost, uncosigned_since, witnessed, witnessed_logs,
};

/// Least time between two handovers of keys to one restarted node, in milliseconds of entry time.
pub const HANDOVER_MS_MIN: u64 = 15 * 60 * 1000;
/// Longest time between a store and an `Abandon` of it, in milliseconds of entry time.
pub const ABANDON_MS_MAX: u64 = 60 * 60 * 1000;
/// How long a request id stays bound to its request, in milliseconds of entry time.
pub const REQUEST_KEEP_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// Old request ids forgotten with each new one: more than one, so the table shrinks again.
pub const REQUESTS_PRUNED_MAX: usize = 2;
/// Spent grants forgotten with each new one, once they have expired.
pub const GRANTS_PRUNED_MAX: usize = 2;
/// Spent mandates forgotten with each new one, once they are over.
pub const MANDATES_PRUNED_MAX: usize = 2;
/// Most freezes in force at once; a feed must fit a peer message. Above it, freeze everything.
pub const FREEZES_MAX: usize = 65_536;
/// Most shares destroyed by one expiry sweep.
pub const EXPIRED_PER_SWEEP_MAX: usize = 256;

#[cfg(test)]
mod tests;
