//! The input and the output of one search.

use crate::acts::{Act, Key};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    // Violations.
    /// The honest custodians that serve the chat are no quorum.
    ChatClosed,
    /// An admin's removal does not reach every honest custodian.
    RemovalBlocked,
    /// Honest custodians end with different tips of the account.
    AccountDiverged,
    /// The owner's recovery does not reach every honest custodian.
    RecoveryBlocked,
    /// A custodian has the recovery with the code, but the owner is not alone in control there.
    RecoveryDefeated,
    /// A device has access although its recovery was vetoed in time.
    Intruder,
    /// A key that the account never had has changed its place in the chat.
    Forgery,
    /// A quorum serves somebody whose removal or revocation was confirmed.
    ConfirmationFalse,
    /// That is still so after honest custodians have told each other everything.
    ConfirmationFalseForGood,
    /// The thief reached a goal without having waited.
    WaitSkipped,
    /// A statement of the thief first changes the account after a confirmed recovery.
    LateAfterRecovery,
    // Limits, whose consequences are in `docs/limits.md`.
    /// A thief that has waited and has vouchers still counts after a revocation.
    LateAfterRevocation,
    /// A restored home reuses a number. If a custodian lies, officers must settle the chat.
    SplitAfterRestore,
    /// A thief's revocation reached only some custodians. The recovery code still works.
    RestrictionsDiffer,
    /// After the liar ended its key, a custodian lacks the renewal of a revoked device.
    BranchesDiffer,
    // Proof that the rules do not simply refuse everything.
    Confirmation,
    Adoption,
    Replacement,
    GoalReached,
}

/// A wrong way to call the engine, which a search must notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    BelieveOnePeer,
    NoVouchers,
    ConfirmByBlockingSet,
    AdoptFromBlockingSet,
    IgnoreVetoes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Liar {
    None,
    /// One custodian has no state, and says anything to anybody.
    Custodian,
    /// It also ends its key period, so that its earlier vouchers no longer count.
    CustodianEndingItsKey,
    CustodianAndHome,
}

#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    pub liar: Liar,
    pub founder: Key,
    pub is_public: bool,
    /// What every party has accepted before the search.
    pub before: &'static [Act],
    /// The times that the clock takes, counted from then. It can move on at any moment.
    pub times_ms: &'static [u64],
    /// Whether the home can once return to any earlier state.
    pub restores: bool,
    /// Each can be signed once, after any statement.
    pub hostile: &'static [Act],
    /// Each can be signed once, after a present tip.
    pub honest: &'static [Act],
    /// What must still succeed, whatever has happened.
    pub probes: &'static [Act],
    /// The most hostile statements at 2 of 3 and at 3 of 5: in CI, and at night.
    pub bounds: [[usize; 2]; 2],
    pub expected: &'static [Finding],
    pub flaw: Option<Flaw>,
}
