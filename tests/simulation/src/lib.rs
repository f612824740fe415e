//! A deterministic simulation of a whole deployment, driven by one seed.
//!
//! ```text
//!  seed ─▶ run ─▶ World { shards, leaders, custodians, accounts, clients, queue }
//!                   │ rows written, messages sent, answers given
//!                   ▼
//!                 Fact ─▶ invariants ─▶ Outcome { hash, broken, tail }
//! ```
//!
//! The engine's real code makes all decisions. Sockets, disks, raft and tasks are modelled.
//!
//! Proposals commit, commit unreported or vanish. Leaders crash or keep running after being
//! deposed. Messages are lost, duplicated and delayed, and wall clocks are up to an hour off.
//! Custodians stop, lie, restart, cosign late or are rolled back. Meanwhile users join and leave
//! chats and revoke devices, and officers decide on orders, thaws and shreds. An attacker who
//! controls the home presents invalid grants, deletion statements and orders.
//!
//! The design (weighted random actions, invariants after each, then liveness) follows Oxide's
//! trust-quorum cluster test and openraft's turmoil tests. Not simulated: raft itself, disks, TLS,
//! HTTP, key rotation, expiry, closing epochs by age or size, policy changes, forked chains, and
//! the home's own access checks.

pub mod actors;
pub mod checks;
pub mod nodes;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod planted;
pub mod run;
pub mod world;

pub use run::{Outcome, run, run_and_audit};

/// A bug planted in the simulation's own glue, which an invariant must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedFault {
    /// Shares leave before their intent is committed.
    SendsBeforeCommit,
    /// Openings count custodians that never answered.
    OpensTooEarly,
    /// Custodians answer a release before it is committed.
    ReleasesBeforeCommit,
    /// A new leader begins without the idempotency table.
    ForgetsIdempotency,
    /// Custodians confirm a shred or a freeze as soon as it is committed.
    ConfirmsAtCommit,
    /// Custodians send releases however late.
    ReleasesLate,
    /// A new custodian leader begins without tombstones.
    ForgetsTombstones,
    /// One replica skips an entry.
    ReplicaDrifts,
    /// Leases outlive their age, freezes and silence.
    KeepsLeases,
    /// False shares count as refusals.
    HidesLiars,
    /// A data key is written to replicated state.
    StoresInTheClear,
    /// Clients are answered before their write is committed.
    AcknowledgesEarly,
    /// Custodians treat every account as a member.
    SkipsMembers,
    /// Custodians treat a revoked device as live.
    SkipsDevices,
    /// Custodians ignore a grant's epoch ranges.
    SkipsEpochs,
    /// Custodians forget how much of a grant's ceiling is used.
    SkipsCeilings,
    /// Clients report a removal as done after one acknowledgement.
    DoneTooEarly,
    /// Custodians treat an order as approved by all officers.
    SkipsApprovals,
    /// Custodians ignore an order's cool-off.
    SkipsCoolOff,
    /// Custodians ignore an order's date range.
    SkipsDates,
    /// Custodians forget how often a deletion's mandate was used.
    SkipsMandates,
}

impl PlantedFault {
    /// Every planted fault, with the invariant that must catch it.
    pub const ALL: [(PlantedFault, &'static str); 21] = [
        (PlantedFault::SendsBeforeCommit, "IntentBeforeSend"),
        (PlantedFault::OpensTooEarly, "OpensWithEnough"),
        (PlantedFault::ReleasesBeforeCommit, "RecordedFirst"),
        (PlantedFault::ForgetsIdempotency, "AtMostOnce"),
        (PlantedFault::ConfirmsAtCommit, "ConfirmedIsFinal"),
        (PlantedFault::ReleasesLate, "ConfirmedIsFinal"),
        (PlantedFault::ForgetsTombstones, "TombstonesStand"),
        (PlantedFault::ReplicaDrifts, "ReplicasAgree"),
        (PlantedFault::KeepsLeases, "LeasesEnd"),
        (PlantedFault::HidesLiars, "LiarsAreBlamed"),
        (PlantedFault::StoresInTheClear, "OnlySealed"),
        (PlantedFault::AcknowledgesEarly, "NothingAcknowledgedIsLost"),
        (PlantedFault::SkipsMembers, "NothingWithoutGrant"),
        (PlantedFault::SkipsDevices, "NothingWithoutGrant"),
        (PlantedFault::SkipsEpochs, "NothingWithoutGrant"),
        (PlantedFault::SkipsCeilings, "NothingWithoutGrant"),
        (PlantedFault::DoneTooEarly, "RevokedReadsNothing"),
        (PlantedFault::SkipsApprovals, "NothingWithoutOrder"),
        (PlantedFault::SkipsCoolOff, "NothingWithoutOrder"),
        (PlantedFault::SkipsDates, "NothingWithoutOrder"),
        (PlantedFault::SkipsMandates, "NothingWithoutMandate"),
    ];
}
