//! Typed access to one shard's raft group, and the node's clocks.

mod clock;
mod marks;
mod proposals;
mod raft;
mod readers;

pub use clock::{CLOCK_OFF_MS_MAX, Clock};
pub use proposals::Proposed;

use crate::context::locks::LockMap;
use crate::error::{OperationError, Result, no_chat, not_done};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proposals::ProposalQueue;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, EpochNo, NodeId};
use quorate_home::apply::preview;
use quorate_home::command::{Reply, SpaceUse, TimerStep};
use quorate_home::deletion::timers::any_due;
use quorate_home::reserve::{self, ReserveUse};
use quorate_home::rows::ShardPhase;
use quorate_home::rows::{ChatRow, EpochRow};
use quorate_home::{Command, Proposal, read};
use quorate_net::workers::ChangeSignals;
use quorate_platform::panics;
use quorate_protocol::peer::KeyRef;
use quorate_raft::store::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// After an outage, reads of a chat wait for those of its timers that are later than this.
const TIMER_LATE_MS_MAX: u64 = 1_000;
/// Locks that are kept while not in use.
const LOCKS_MAX: usize = 1_024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leading {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Whether this node is the leader.
    pub here: bool,
}

/// The nodes of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
}

/// A raft group that runs [`HomeMachine`](quorate_home::HomeMachine). Tests use one in memory.
pub trait ShardGroup: Send + Sync + 'static {
    /// Commits commands in order, and returns one result for each.
    fn propose(&self, commands: Vec<Vec<u8>>) -> BoxFuture<'_, Vec<Proposed>>;
    /// Confirms leadership, waits until all committed entries are applied, and returns the index.
    fn read_index(&self) -> BoxFuture<'_, Result<u64>>;
    /// Reads this node's applied state.
    fn view(&self, read: &mut dyn FnMut(&dyn KvRead)) -> Result<(), KvError>;
    /// Returns a view that later commands do not change.
    fn snapshot(&self) -> Result<Arc<dyn View>> {
        Err(not_done("this store has no snapshots"))
    }
    /// Returns this node's view of the leadership.
    fn leading(&self) -> Leading;
    /// Waits until [`ShardGroup::leading`] differs from `seen`.
    fn changed(&self, seen: Leading) -> BoxFuture<'_, ()>;
    /// Returns the signals for applied commands and changes of leadership.
    fn signals(&self) -> &ChangeSignals;
    /// Returns the last applied index. It may be slightly out of date.
    fn applied(&self) -> u64;
    /// On the leader, returns how many entries each other node lags.
    fn lags(&self) -> Vec<(NodeId, Option<u64>)>;
    fn members(&self) -> Members;
    /// Returns the rolled-back nodes, which are excluded, each with the reason.
    fn rolled_back(&self) -> BTreeMap<NodeId, String> {
        BTreeMap::new()
    }
    /// Checks that the nodes' disks have space for new data.
    fn check_space(&self) -> Result<()> {
        Ok(())
    }
    fn feature_level(&self) -> u32 {
        quorate_core::version::NEWEST_LEVEL
    }
    /// Lists the nodes that were started twice, or whose disk is nearly full.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Whether this node reaches no majority, or not the leader that the others follow.
    fn is_cut_off(&self) -> bool {
        false
    }
    /// Sets whether this node passes leadership to another one that can take it.
    fn avoid_leading(&self, _avoid: bool) {}
}

/// How long a new leader's timers wait for the custodians' legal holds.
const HOLDS_WAIT_MS_MAX: u64 = 3_000;
/// Pause between two looks at whether that wait is over.
const HOLDS_POLL_MS: u64 = 20;

/// A numbered [`ShardGroup`] with typed commands and replies.
#[derive(Clone)]
pub struct Shard {
    pub number: u32,
    pub group: Arc<dyn ShardGroup>,
    proposals: ProposalQueue,
    marks: Arc<marks::MarkQueue>,
    reserve: Arc<Mutex<ReserveUse>>,
    /// The monotonic time until which new commands wait.
    held_until: Arc<AtomicU64>,
    /// Lets one reader of each chat end its overdue timers, while the others wait.
    ending_timers: Arc<LockMap<ChatId, (), LOCKS_MAX>>,
    /// Whether timers no longer wait for the custodians' legal holds in this term.
    knows_holds: Arc<AtomicBool>,
    clock: Clock,
}

impl Shard {
    pub fn new(number: u32, group: Arc<dyn ShardGroup>, clock: Clock) -> Self {
        Self {
            number,
            proposals: ProposalQueue::start(group.clone()),
            group,
            clock,
            marks: Arc::default(),
            reserve: Arc::default(),
            held_until: Arc::default(),
            ending_timers: Arc::default(),
            knows_holds: Arc::default(),
        }
    }

    /// Commits a command with the current time. Returns its log index and the reply.
    pub async fn propose(&self, command: Command) -> Result<(u64, Reply)> {
        // Operators' commands must work without custodians, so go on if the wait is in vain.
        self.clock.wait_checked().await;
        self.propose_at(self.clock.wall(), command).await
    }

    /// Returns the time for content that is about to be encrypted.
    ///
    /// The entry time of its command is not known yet. Like that, it does not precede earlier ones.
    pub async fn content_time_ms(&self) -> Result<u64> {
        self.clock.wait_checked().await;
        Ok(self.clock.wall().max(self.view(read::meta)?.time_ms))
    }

    /// Returns the shard's refusal of `command`, if that needs no log entry.
    pub async fn refusal(&self, command: &Command) -> Result<Option<Reply>> {
        self.clock.wait_checked().await;
        let preview = || {
            let (shard, command, now_ms) = (self.clone(), command.clone(), self.clock.wall());
            blocking(move || shard.view(|kv| Ok(preview::refusal(kv, now_ms, command.clone()))))
        };
        if preview().await??.is_none() {
            return Ok(None);
        }
        // A new or deposed leader may have looked at old state.
        self.read_index().await?;
        let refusal = preview().await??;
        metrics::counter!("quorate_home_refused_early_total").increment(refusal.is_some().into());
        Ok(refusal)
    }

    /// Like [`Self::propose`], for a command that a client can have refused at will.
    ///
    /// A refusal has the index 0.
    pub async fn propose_checked(&self, command: Command) -> Result<(u64, Reply)> {
        match self.refusal(&command).await? {
            Some(refusal) => Ok((0, refusal)),
            None => self.propose(command).await,
        }
    }

    pub async fn propose_at(&self, now_ms: u64, command: Command) -> Result<(u64, Reply)> {
        while self.clock.mono() < self.held_until.load(Ordering::Relaxed) {
            sleep_ms(1).await;
        }
        let proposal = Proposal { now_ms, command };
        let bytes = proposal.encode();
        let needs_space = self.needs_space(proposal).await?;
        let (index, reply) = self.proposals.propose(bytes, needs_space).await?;
        let reply = Reply::decode(&reply)
            .map_err(|e| OperationError::Unknown(format!("malformed reply from the shard: {e}")))?;
        match reply {
            // As an error, it also reaches the status from workers that expect only `Done`.
            Reply::RowTooLarge { reason } => Err(not_done(reason).without_retry()),
            reply => Ok((index, reply)),
        }
    }

    /// Whether nearly full disks must refuse a command. If not, it may charge an allowance.
    async fn needs_space(&self, proposal: Proposal) -> Result<bool> {
        let account = match proposal.command.footprint().space {
            SpaceUse::NewData => return Ok(true),
            _ if self.group.check_space().is_ok() => {
                *self.reserve.lock() = ReserveUse::default();
                return Ok(false);
            }
            SpaceUse::Reserve => return Ok(false),
            SpaceUse::Allowance(account) => account,
        };
        let shard = self.clone();
        let growth = blocking(move || shard.view(|kv| reserve::growth(kv, proposal.clone())));
        let growth = growth.await??;
        Ok(!growth.is_some_and(|bytes| self.reserve.lock().charge(account, bytes)))
    }

    /// Delays new commands until `ms` from now. Replaces an earlier delay.
    pub fn hold_writes(&self, ms: u64) {
        self.held_until.store(self.clock.mono() + ms, Ordering::Relaxed);
    }

    pub fn phase(&self) -> Result<ShardPhase> {
        Ok(self.view(read::meta)?.backup.phase)
    }

    /// Also true if the state is unreadable, so that nobody is served an unfinished restore.
    pub fn is_restoring(&self) -> bool {
        self.phase().map_or(true, ShardPhase::is_restoring)
    }

    /// Sets whether the shard has applied the legal holds of all custodians in this term.
    pub(crate) fn set_knows_holds(&self, knows: bool) {
        self.knows_holds.store(knows, Ordering::Relaxed);
    }

    /// Waits until the shard has the holds that were decided before this node began to lead.
    ///
    /// Call it before a command that ends timers or closes an account. A custodian that does not answer delays them
    /// once in a term, by [`HOLDS_WAIT_MS_MAX`].
    pub(crate) async fn await_holds(&self) {
        let until_ms = self.clock.mono() + HOLDS_WAIT_MS_MAX;
        // No worker follows the holds during a restore or a drill.
        while !self.knows_holds.load(Ordering::Relaxed) && !self.is_restoring() {
            if self.clock.mono() >= until_ms {
                return self.set_knows_holds(true);
            }
            sleep_ms(HOLDS_POLL_MS).await;
        }
    }

    /// Ends a chat's overdue timers, before a read. Does nothing while the time is disputed.
    pub async fn end_late_timers(&self, chat: ChatId) -> Result<()> {
        let Some(now_ms) = self.clock.undisputed() else { return Ok(()) };
        let late_ms = now_ms.saturating_sub(TIMER_LATE_MS_MAX);
        let is_late = || self.view(|kv| any_due(kv, Some(&chat), late_ms));
        if is_late()? {
            self.await_holds().await;
            let _turn = self.ending_timers.get(chat).lock_owned().await;
            while is_late()? {
                let command = Command::Timer(TimerStep::EndDue { chat, now_ms });
                Box::pin(self.propose_at(now_ms, command)).await?;
            }
        }
        Ok(())
    }

    /// See [`ShardGroup::read_index`].
    pub async fn read_index(&self) -> Result<u64> {
        if planted(Fault::StaleRead) {
            return Ok(0);
        }
        self.group.read_index().await
    }

    /// Reads this node's applied state.
    pub fn view<T>(&self, mut read: impl FnMut(&dyn KvRead) -> Result<T, KvError>) -> Result<T> {
        let mut out = None;
        self.group.view(&mut |kv| out = Some(read(kv))).map_err(not_done)?;
        out.ok_or_else(|| not_done("cannot open a read view of the store"))?.map_err(not_done)
    }

    /// The shard, if this node leads it.
    pub fn led(&self) -> Result<Shard> {
        let leading = self.group.leading();
        if leading.here { Ok(self.clone()) } else { Err(OperationError::NotLeader(leading.leader)) }
    }

    /// Reads a chat's row, which must exist.
    pub fn chat(&self, chat: &ChatId) -> Result<ChatRow> {
        self.view(|kv| read::chat(kv, chat))?.ok_or_else(|| no_chat(chat))
    }

    /// Reads the epoch of a key, which must exist.
    pub fn epoch_of(&self, key: &KeyRef) -> Result<(EpochNo, EpochRow)> {
        let found = self.view(|kv| read::epoch_of(kv, key))?;
        found.ok_or_else(|| not_done(format!("the epoch of key {} is not known here", key.key_id)))
    }

    /// Whether an account is a member of a chat, or the chat allows subscribers.
    pub fn may_read(&self, chat: &ChatId, account: &AccountId) -> Result<bool> {
        Ok(self.view(|kv| read::first_readable_epoch(kv, chat, account))?.is_some())
    }
}

/// Maps a chat to its shard. Shards hold equal, consecutive ranges of ids.
pub fn shard_of(chat: &ChatId, shards: u32) -> u32 {
    let prefix = u32::from(u16::from_be_bytes([chat.0[0], chat.0[1]]));
    (prefix * shards.max(1)) >> 16
}

pub(crate) fn sleep_ms(ms: u64) -> tokio::time::Sleep {
    tokio::time::sleep(std::time::Duration::from_millis(ms))
}

/// Runs file I/O or heavy cryptography outside the async runtime. A panic is an error.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    panics::catch_blocking(work).await.map_err(not_done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_equal_ranges_in_order() {
        let at = |a: u8, b: u8| {
            let mut id = [0; 32];
            (id[0], id[1]) = (a, b);
            shard_of(&ChatId(id), 8)
        };
        assert_eq!((at(0, 0), at(0x1f, 0xff), at(0x20, 0), at(0xff, 0xff)), (0, 0, 1, 7));
        let mut count = [0; 7];
        for prefix in 0..=u16::MAX {
            let [a, b] = prefix.to_be_bytes();
            let mut id = [0; 32];
            (id[0], id[1]) = (a, b);
            count[shard_of(&ChatId(id), 7) as usize] += 1;
        }
        assert!(count.iter().all(|n| (9362..=9363).contains(n)), "{count:?}");
    }
}
