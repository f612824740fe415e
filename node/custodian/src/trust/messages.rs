//! The requests that custodians send to each other, and their replies.

use quorate_authz::chain::ChainId;
use quorate_core::types::bound::{AtMost, Both, FreeText};
use quorate_core::types::{CustodianId, NodeId, WallMs};
use quorate_custody::{ChainTip, FreezeReport};
use quorate_log::publish::{SUBMISSION_BYTES_MAX, WitnessRefusal};
use quorate_protocol::api::audit::AUDIT_NOTE_BYTES_MAX;
use quorate_protocol::limits::{APPROVED_MAX, STATEMENTS_PER_REPLY_MAX};
use quorate_protocol::peer::{ACCOUNTS_PER_PAGE, SealingKeyStatement, Vouched};
use quorate_protocol::reshare::{Batch, MoveRefusal};
use quorate_protocol::takeover::SignedTakeover;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(crate) const FORMAT: u8 = 1;
/// Tips per reply.
pub(crate) const TIPS_MAX: usize = 256;
/// Officers can declare the custodians of many policies lost.
const LOST_MAX: usize = 4_096;

/// The signature lines for a submitted checkpoint, or the refusal.
pub(crate) type Cosignature = Result<String, WitnessRefusal>;

quorate_protocol::requests! {
    /// A request from one custodian to another.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ExchangeRequest, typed in to_peer, handled as ExchangeCall;
    /// A custodian's reply to another.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ExchangeReply {
        NotLeader { leader: Option<NodeId> } = 1,
        Busy(#[serde(with = "FreeText")] String) = 2,
    }

    /// Asks for the tips that changed at or after this entry of the receiver's log.
    ///
    /// Oldest first. The next page starts after the last tip's entry; an empty page is the end.
    Changed { since: u64 } = 10 => Changed(#[serde(with = "AtMost::<TIPS_MAX>")] Vec<ChainTip>) = 10,
    /// Asks for a chain's statements, in order of arrival, starting at position `from`.
    ///
    /// An empty page is the end.
    Statements { chain: ChainId, from: u64 } = 11
        => Statements(#[serde(with = "AtMost::<STATEMENTS_PER_REPLY_MAX>")] Vec<Vouched>) = 11,
    /// Asks for a cosignature. Holds the body of an `add-checkpoint` request.
    AddCheckpoint(#[serde(with = "AtMost::<SUBMISSION_BYTES_MAX>")] body: String) = 12
        => Cosigned(#[serde(with = "Both::<AtMost<AUDIT_NOTE_BYTES_MAX>, ()>")] Cosignature) = 12,
    /// Asks for the caller's newest checkpoint that the receiver recorded.
    Witnessed = 13 => Witnessed(#[serde(with = "AtMost::<AUDIT_NOTE_BYTES_MAX>")] Option<String>) = 13,
    /// Asks for the hash of the caller's appointment that the receiver's officers endorsed.
    Endorsed = 14 => Endorsed(Option<[u8; 32]>) = 14,
    /// Asks which accounts are due to close, and which chats have ended, by the receiver's log.
    DueToClose(#[serde(with = "AtMost::<ACCOUNTS_PER_PAGE>")] chains: Vec<ChainId>) = 15
        => DueToClose(#[serde(with = "AtMost::<ACCOUNTS_PER_PAGE>")] Vec<ChainId>) = 15,
    /// Asks for the receiver's freezes. They count even if it has approved no move.
    Freezes = 16 => Freezes(FreezeReport) = 16,
    /// Tells a new custodian of a move about a new freeze.
    Froze(report: FreezeReport) = 17 => Done(()) = 17,
    /// Asks for the newest confirmed takeover of each home.
    Takeovers = 18 => Takeovers(#[serde(with = "AtMost::<APPROVED_MAX>")] Vec<SignedTakeover>) = 18,
    /// Asks before a repair whether the receiver lacks these shares, and has this sealing key.
    Lacks(asked: Box<(Batch, SealingKeyStatement)>) = 19 => Lacking(Result<(), MoveRefusal>) = 19,
    /// Asks which custodians the receiver's officers have declared lost.
    DeclaredLost = 20 => DeclaredLost(#[serde(with = "AtMost::<LOST_MAX>")] BTreeSet<CustodianId>) = 20,
    /// Asks any node for its custodian's own clock, which no other company has corrected.
    Time = 21 => Time(WallMs) = 21,
}
