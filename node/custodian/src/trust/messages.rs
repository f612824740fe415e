//! The requests that custodians send to each other, and their replies.

use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{AccountId, CustodianId, NodeId, WallMs};
use quorate_custody::{ChainTip, FreezeReport};
use quorate_log::publish::WitnessRefusal;
use quorate_protocol::peer::SealingKeyStatement;
use quorate_protocol::reshare::{Batch, MoveRefusal};
use quorate_protocol::takeover::SignedTakeover;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(crate) const FORMAT: u8 = 1;

/// The signature lines for a submitted checkpoint, or the refusal.
pub(crate) type Cosignature = Result<String, WitnessRefusal>;

quorate_protocol::requests! {
    /// A request from one custodian to another.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ExchangeRequest, typed in to_peer, handled as ExchangeCall;
    /// A custodian's reply to another.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ExchangeReply {
        NotLeader { leader: Option<NodeId> },
        Busy(String),
    }

    /// Asks for the tips that changed at or after this entry of the receiver's log.
    ///
    /// Oldest first. The next page starts after the last tip's entry; an empty page is the end.
    Changed { since: u64 } => Changed(Vec<ChainTip>),
    /// Asks for a chain's statements, in order of arrival, starting at position `from`.
    ///
    /// An empty page is the end.
    Statements { chain: ChainId, from: u64 } => Statements(Vec<Envelope>),
    /// Asks for a cosignature. Holds the body of an `add-checkpoint` request.
    AddCheckpoint(body: String) => Cosigned(Cosignature),
    /// Asks for the caller's newest checkpoint that the receiver recorded.
    Witnessed => Witnessed(Option<String>),
    /// Asks for the hash of the caller's appointment that the receiver's officers endorsed.
    Endorsed => Endorsed(Option<[u8; 32]>),
    /// Asks which of these accounts are closed, or due to close, by the receiver's log and clock.
    DueToClose(accounts: Vec<AccountId>) => DueToClose(Vec<AccountId>),
    /// Asks for the receiver's freezes. They count even if it has approved no move.
    Freezes => Freezes(FreezeReport),
    /// Tells a new custodian of a move about a new freeze.
    Froze(report: FreezeReport) => Done(()),
    /// Asks for the newest confirmed takeover of each home.
    Takeovers => Takeovers(Vec<SignedTakeover>),
    /// Asks before a repair whether the receiver lacks these shares, and has this sealing key.
    Lacks(asked: Box<(Batch, SealingKeyStatement)>) => Lacking(Result<(), MoveRefusal>),
    /// Asks which custodians the receiver's officers have declared lost.
    DeclaredLost => DeclaredLost(BTreeSet<CustodianId>),
    /// Asks any node for its custodian's own clock, which no other company has corrected.
    Time => Time(WallMs),
}
