//! The in-memory state of the workers. None of it is replicated or stored.
//!
//! It is defined apart from the workers, which all depend on the `Custodian` that holds it.

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::ChatBranch;
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, ChatId, CustodianId, KeyId, NodeId, PolicyId, WallMs};
use quorate_custody::unlock::{Gathering, Rekey, SlotPublic};
use quorate_custody::{ChainTip, KeyEvent};
use quorate_log::publish::{Checkpoint, Note, Tile};
use quorate_net::workers::Signal;
use quorate_protocol::api::keys::Purpose;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, watch};

/// The result of a clock comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockState {
    /// The distance from the median of the peers' clocks.
    pub off_ms: u64,
    /// How many peers answered.
    pub peers: usize,
    /// A single-node cluster cannot check its clock.
    pub alone: bool,
}

/// The leader's state between rounds.
#[derive(Default)]
pub(crate) struct Exchange {
    /// The term in which this leader completed a round, or 0.
    pub term: AtomicU64,
    /// Chains that are known to be longer elsewhere.
    pub behind: Mutex<BTreeSet<ChainId>>,
    /// Statements that a peer accepted and this custodian refused, with the time of the next try.
    pub disputed: Mutex<BTreeMap<ChainId, ([u8; 32], tokio::time::Instant)>>,
    /// Accounts with statements that only peers have: when to compare again, and the last delay.
    pub postponed: Mutex<BTreeMap<AccountId, (tokio::time::Instant, Duration)>>,
    /// Chat statements that only a peer has, with a description of each.
    pub branches: Mutex<BTreeMap<CustodianId, BTreeMap<ChatId, (ChatBranch, Vec<String>)>>>,
    /// Items of the trust directory that were refused.
    pub refused: Mutex<BTreeSet<String>>,
    /// For each peer, the next log entry to ask for and its last known leader.
    pub at: Mutex<BTreeMap<CustodianId, (u64, Option<NodeId>)>>,
    /// The tips of skipped peers. Locked during a round.
    pub unfinished: tokio::sync::Mutex<Tips>,
    pub budgets: Mutex<PeerBudgets>,
    /// For each peer, the log index before which all changed chains have been compared.
    pub compared_to: watch::Sender<BTreeMap<CustodianId, u64>>,
    /// Starts the next round early.
    pub wanted: Signal,
    /// The old policies of approved moves. The approvals have only their ids.
    pub sources: Mutex<BTreeMap<PolicyId, Policy>>,
    /// When each peer was last asked for takeovers and answered, and its leader.
    pub takeover_reports: Mutex<BTreeMap<CustodianId, (tokio::time::Instant, Option<NodeId>)>>,
    /// Asks the peers for takeovers early.
    pub takeovers_wanted: Signal,
    /// When each peer last told of a freeze. Locked while a report and its effects are committed.
    pub freeze_told: tokio::sync::Mutex<BTreeMap<CustodianId, Instant>>,
}

/// The tips that each peer reported, by chain.
pub(crate) type Tips = BTreeMap<ChainId, BTreeMap<CustodianId, ChainTip>>;

/// The time that peers have cost the current round of the exchange.
#[derive(Default)]
pub(crate) struct PeerBudgets {
    pub spent: BTreeMap<(CustodianId, Cause), Duration>,
    pub turn: ChainTurn,
    pub saved: BTreeMap<CustodianId, SavedPages>,
}

/// Why a chain is compared.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Report(CustodianId),
    /// A blocking set was ahead. One peer cannot add such chains, so it cannot spend this budget.
    Behind {
        of_chat: bool,
    },
    /// An earlier round left it open for another reason.
    Recheck {
        of_chat: bool,
    },
}

/// The comparison of one chain.
#[derive(Default)]
pub(crate) struct ChainTurn {
    pub reporters: BTreeSet<CustodianId>,
    /// Whether [`Cause::Behind`] applies to the peers that did not report the chain.
    pub is_behind: bool,
    pub skipped: BTreeSet<CustodianId>,
    /// The sum of the waits for answers.
    pub waited: Duration,
    /// The size of each peer's statements.
    pub bytes: BTreeMap<CustodianId, usize>,
}

/// One peer's answers about one chain, by their first position.
pub(crate) struct SavedPages {
    pub chain: ChainId,
    pub pages: BTreeMap<u64, Vec<Envelope>>,
    pub bytes: usize,
    /// When the last one arrived.
    pub at: tokio::time::Instant,
    pub is_interrupted: bool,
}

pub(crate) struct Cosigning {
    /// The term in which this leader compared its log with the witnesses, or 0.
    pub term: AtomicU64,
    pub others: Mutex<BTreeMap<CustodianId, WitnessState>>,
    pub readers: Semaphore,
    pub asked: CosignatureWaiters,
}

#[derive(Clone, Default)]
pub(crate) struct WitnessState {
    pub leader: Option<NodeId>,
    /// The log size that the witness recorded last.
    pub seen: Option<u64>,
    /// The size and time of its last cosignature.
    pub done: Option<(u64, tokio::time::Instant)>,
    /// The time and reason of the last failure, and the number of consecutive failures.
    pub failed: Option<(tokio::time::Instant, String, usize)>,
}

/// Connects the requests that wait for cosignatures with the worker that collects them.
#[derive(Default)]
pub(crate) struct CosignatureWaiters {
    pub waiting: AtomicUsize,
    pub asked: Signal,
    pub rounds: watch::Sender<u64>,
}

pub(crate) struct SignedCheckpoint {
    pub checkpoint: Checkpoint,
    /// Signed by the log key.
    pub note: Note,
}

#[derive(Default)]
pub(crate) struct Publisher {
    pub head: RwLock<Option<Arc<SignedCheckpoint>>>,
    pub full: Mutex<BTreeMap<Tile, Bytes>>,
}

/// Ceremonies in progress, and events that are not logged yet.
#[derive(Default)]
pub(crate) struct Ceremonies {
    pub gathering: Option<(Purpose, Gathering)>,
    pub rekey: Option<Rekey>,
    /// New slots that need the officers' approval, oldest first, and since when.
    pub waiting: Vec<(SlotPublic, WallMs)>,
    pub events: VecDeque<KeyEvent>,
}

#[derive(Default)]
pub(crate) struct Restart {
    /// When each peer last proved that it has a key, and the hash of its transfer key then.
    pub proved: BTreeMap<NodeId, (Instant, [u8; 32])>,
    pub challenged: Option<Instant>,
    pub asked: Option<Instant>,
    /// When this node stops asking for its keys.
    pub asks_until: Option<Instant>,
    /// Set if the node started locked; cleared by a handover or an operator's lock.
    pub may_ask: bool,
}

/// One leader's progress with one rotation.
#[derive(Default)]
pub(crate) struct RewrapProgress {
    /// The term and the target version.
    pub of: (u64, Option<u32>),
    /// The last share scanned in this pass.
    pub at: Option<KeyId>,
    pub damaged: usize,
    /// Damaged shares in the last complete pass.
    pub damaged_last: usize,
    pub rest_until: Option<Instant>,
    /// When each old version was first seen without shares.
    pub empty_since: BTreeMap<u32, Instant>,
}

#[derive(Default)]
pub(crate) struct ScrubProgress {
    /// The cursor of the current pass.
    pub at: Option<quorate_custody::EpochKey>,
    pub rest_until: Option<Instant>,
    /// Keys whose shares are missing or damaged, in the current pass and in the previous one.
    pub unsound: BTreeSet<KeyId>,
    pub unsound_before: BTreeSet<KeyId>,
}
