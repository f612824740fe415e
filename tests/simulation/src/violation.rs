//! The names of the invariants, and the report of a broken one.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Invariant {
    /// An acknowledged message or file that nobody deleted can be read once faults end.
    Durability,
    /// Deleted content is hidden at once, becomes unreadable, and never returns.
    Deletion,
    /// Nobody gets content or a share, or changes a chat, without permission.
    Permission,
    /// A home gets an old key only for dates that a user named, and no new key for a used mandate.
    History,
    /// No custodian lacks a removal or revocation that was reported as confirmed.
    Confirmation,
    /// Custodians agree on each chain without officers, and take no chat statement from one peer.
    Convergence,
    /// A search finds what its user can read and nothing else, and its keys serve no read.
    Search,
    /// An acknowledged block, ban or takedown holds until it is lifted.
    Moderation,
    /// All devices agree on inbox, drafts and contacts, and only a restore lowers a read mark.
    Sync,
    /// Every share that leaves a custodian has an entry in its log, and entries name who signed.
    Logging,
    /// No entry of a log is lost or changed on its way into a bucket and back.
    Archive,
    /// A home can neither reach another home's chats, nor stop them by being down.
    Isolation,
    /// Whatever concerns all homes covers each of them, or names those that it lacks.
    Coverage,
    /// Revisions take effect only with the officers' signatures, in order, and one for each number.
    Charter,
    /// Once faults end, nodes become ready, and restores, revisions, moves and renewals end.
    Progress,
    /// The audit of an honest history is clean.
    HonestAudit,
    /// The audit of a dishonest history is not.
    DishonestAudit,
    /// A court gets every kept message that its order covers.
    Disclosure,
    /// A report, a proof or a result of any earlier day still verifies.
    Evidence,
    /// What `quorate status` calls `ok` works, and it shows each worker that keeps failing.
    VisibleFailure,
    /// No node panics or exits.
    NoCrash,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Violation {
    pub invariant: Invariant,
    pub what: String,
}
