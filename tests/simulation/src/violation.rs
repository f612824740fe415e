//! The names of the invariants, and the report of a broken one.
//!
//! A command that fails may still have had its effect, so a run then accepts both outcomes. An
//! exception for a restore or for old disks applies only to the data of the home that had them. For
//! each invariant, `tests/simulation.rs` plants a fault that the invariant must find.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Invariant {
    /// An acknowledged message or file that nobody deleted can be read once faults end.
    ///
    /// The newest backup verifies, too. This holds against a hostile user or custodian. Exceptions:
    ///
    /// - A home that gets old disks has lost the only ciphertext, so the promise ends for its
    ///   chats.
    /// - A hostile home can erase a chat's keys with a revoked device's backdated statement, unless
    ///   all custodians are frozen.
    /// - A restore loses what came after the backup. It may also lose any message of a chat for
    ///   which it reports destroyed keys.
    /// - The promise ends for a chat when a second custodian loses its shares.
    Durability,
    /// Deleted content is hidden at once, becomes unreadable, and never returns.
    ///
    /// After seven inspections, the custodians' stores have too few shares of its key. This holds
    /// against a hostile user or custodian. Exceptions:
    ///
    /// - Admins who have turned their list on read removed texts for 48 hours.
    /// - A legal hold delays the destruction.
    /// - A deletion waits for a new signature if it was cancelled, or delayed by faults for 60
    ///   days. It may also wait if its signer has lost rights or a device.
    /// - A deletion that only hides waits for the next one in its epoch, or for a member's inbox.
    /// - A home with old disks can show content whose key still exists.
    /// - A restore may undo a deletion that was not followed by 15 seconds without a fault.
    Deletion,
    /// Nobody gets content or a share, or changes a chat, without permission.
    ///
    /// This holds against every hostile party. It includes that a frozen custodian releases
    /// nothing, that a replaced home serves nobody, and that a drill takes no write. A revoked
    /// device counts after 11 minutes, when leases have ended. A home with old disks has the old
    /// members.
    ///
    /// An honest home shows a member without history nothing that was stored before it joined, and
    /// admits no removed member with an earlier invite. Public chats are exempt from both.
    Permission,
    /// A home gets an old key only for dates that a user named, and no new key for a used mandate.
    ///
    /// A key is old after 30 days, and two more allow for wrong clocks. Named dates begin a week
    /// early.
    History,
    /// No custodian lacks a removal or revocation that was reported as confirmed.
    ///
    /// This is not checked within ten seconds of a random fault.
    Confirmation,
    /// Custodians agree on each chain without officers, and take no chat statement from one peer.
    ///
    /// This holds against a hostile custodian that is also a member, and against a home that loses
    /// a statement or reuses a number. An admin may have to sign two more statements. Forks are
    /// attempted only in new groups, and before a custodian is replaced.
    Convergence,
    /// A search finds what its user can read and nothing else, and its keys serve no read.
    ///
    /// A search may report a gap instead. A hostile home sees the words, and can answer anything.
    Search,
    /// An acknowledged block, ban or takedown holds until it is lifted.
    ///
    /// The restore of an earlier backup, old disks of the home, and the closing of either account
    /// also end it.
    Moderation,
    /// All devices agree on inbox, drafts and contacts, and only a restore lowers a read mark.
    ///
    /// An open stream misses no change. Leaving a chat deletes its mark, and a restore loses later
    /// drafts and contacts. Nothing is checked after the home got old disks.
    Sync,
    /// Every share that leaves a custodian has an entry in its log, and entries name who signed.
    ///
    /// This is checked for a hostile home's requests. For the honest home, audits compare receipts.
    Logging,
    /// No entry of a log is lost or changed on its way into a bucket and back.
    ///
    /// This holds against crashes, and a bucket that fails or lies. A damaged file is put back
    /// after the check, and disclosed fields are never damaged.
    Archive,
    /// A home can neither reach another home's chats, nor stop them by being down.
    ///
    /// A custodian that lacks the chat's genesis is not asked.
    Isolation,
    /// Whatever concerns all homes covers each of them, or names those that it lacks.
    ///
    /// Searches and exports are compared only for chats that their user created, and for messages
    /// without a timer.
    Coverage,
    /// Revisions take effect only with the officers' signatures, in order, and one for each number.
    ///
    /// This holds against a hostile home with one officer. Old revisions, forks and weak policies
    /// are refused even if all officers sign. A custodian with old disks has the old revision until
    /// the next one.
    Charter,
    /// Once faults end, nodes become ready, and restores, revisions, moves and renewals end.
    ///
    /// A legal hold, or a home with old disks, can stop a move.
    Progress,
    /// The audit of an honest history is clean.
    ///
    /// `audits.rs` says which events of a run explain a finding.
    HonestAudit,
    /// The audit of a dishonest history is not.
    ///
    /// Each finding must cite the misdeed's own log entry, or name the right party if there is
    /// none. Misdeeds count for 330 days, because custodians erase the details of entries within a
    /// year. These need no finding:
    ///
    /// - a misdeed whose log is lost;
    /// - a release between a backup and the takeover after its restore;
    /// - an undone deletion whose statement fewer than two custodians have, or whose keys are gone.
    DishonestAudit,
    /// A court gets every kept message that its order covers.
    ///
    /// It gets nothing that was written over a day after the order, and a result that withholds
    /// content is not complete. Items with a timer are exempt. So are the last eight days, if the
    /// result says that custodians find an epoch of that chat outside the dates.
    Disclosure,
    /// A report, a proof or a result of any earlier day still verifies.
    ///
    /// Only the first proof of each chat is kept for later days. Evidence may become inconclusive,
    /// but never false, after a renewal of keys, the revocation of its signer, or the removal of a
    /// lost custodian.
    Evidence,
    /// What `quorate status` calls `ok` works, and it shows each worker that keeps failing.
    ///
    /// Ready nodes that have applied the same entries also have the same data. A custodian names a
    /// damaged file of its archive, and an auditor is told when a bucket is down.
    VisibleFailure,
    /// No node panics or exits.
    ///
    /// A node may stop while its disk is full, if it says so, or when its data are damaged.
    NoCrash,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Violation {
    pub invariant: Invariant,
    pub what: String,
}
