//! The trait for operations that run on a shard's leader.

use crate::access::{self, Access, AuthorizedCaller};
use crate::context::Context;
use crate::context::locks::LockMap;
use crate::data_keys::DataKeys;
use crate::error::{OperationError, Result, not_done};
use crate::objects::Objects;
use crate::operations::write_records::Writers;
use crate::shard::{Shard, shard_of};
use quorate_authz::grant::GrantAction;
use quorate_authz::membership::ChatRefusal;
use quorate_core::types::{AccountId, ChatId};
use quorate_home::rows::ShardPhase;
use quorate_http::home_api::{At, Caller, HomeError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// An operation that runs on a shard's leader, whichever node received it.
///
/// It must be idempotent, because it is retried when a request or reply is lost.
pub trait LeaderOperation: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// Whether it can have an effect, so that a lost answer leaves the outcome unknown.
    const WRITES: bool;
    /// Whether it may run while the shard is being restored.
    const RESTORES: bool = false;
    /// Whether it may run on the nodes of a restore before that has begun.
    const PREPARES_RESTORE: bool = false;

    fn shard(&self) -> ShardRef;
    /// Whether the node of a restore drill serves it.
    fn is_drill_read(&self) -> bool {
        false
    }
    /// Leaves out what needs feature level 4, because the leader may still run 0.2.0.
    fn below_level_4(self) -> Self {
        self
    }

    /// Returns the reply and the log index at which it is valid.
    ///
    /// That is [`Leader::index`] for a read, the commit index for a write, and 0 for a repeated write.
    fn run(self, leader: &Leader) -> impl Future<Output = Outcome<Self>> + Send;
}

/// Log index and reply of an operation.
pub type Outcome<O> = Result<(u64, <O as LeaderOperation>::Reply)>;

/// A shard, by its number or by one of its chats or accounts.
#[derive(Clone, Copy, Debug)]
pub enum ShardRef {
    Chat(ChatId),
    Account(AccountId),
    Shard(u32),
}

impl ShardRef {
    pub fn number(self, shards: u32) -> u32 {
        match self {
            ShardRef::Chat(chat) => shard_of(&chat, shards),
            // Accounts are divided by the same ranges of ids as chats.
            ShardRef::Account(account) => shard_of(&ChatId(account.0), shards),
            ShardRef::Shard(number) => number,
        }
    }
}

/// Locks of signers and chats that are kept while not in use.
const CHAINS_MAX: usize = 4_096;

/// The locks that put statements in order.
#[derive(Default)]
pub struct StatementLocks {
    /// Taken before `chats`, so that each account has one place in a chat's queue.
    pub signers: LockMap<(ChatId, AccountId), (), CHAINS_MAX>,
    /// Lets one statement of a chat at a time ask for vouchers, because only one gets the number.
    pub chats: LockMap<ChatId, (), CHAINS_MAX>,
}

/// The parts of a node that operations work with.
#[derive(Clone)]
pub struct Parts {
    pub cx: Arc<Context>,
    pub access: Arc<Access>,
    pub data_keys: Arc<DataKeys>,
    pub objects: Arc<Objects>,
    pub writers: Arc<Writers>,
    pub locks: Arc<StatementLocks>,
}

/// One operation on a shard's leader: the node's [`Parts`], the shard and the caller.
pub struct Leader {
    pub cx: Arc<Context>,
    pub access: Arc<Access>,
    pub data_keys: Arc<DataKeys>,
    pub objects: Arc<Objects>,
    pub writers: Arc<Writers>,
    pub locks: Arc<StatementLocks>,
    pub shard: Shard,
    pub caller: Caller,
    /// For a read, the result of ReadIndex.
    pub index: u64,
}

impl Leader {
    /// Admits the caller as a member or subscriber who may read the chat.
    pub async fn reader(&self, chat: ChatId) -> Result<AuthorizedCaller> {
        let who = self.despite_takedown(GrantAction::Read, chat).await?;
        access::require_no_takedown(&self.cx, &chat).map(|()| who)
    }

    /// Admits the caller as a member who may write to the chat.
    pub async fn writer(&self, chat: ChatId) -> Result<AuthorizedCaller> {
        let who = self.despite_takedown(GrantAction::Write, chat).await?;
        access::require_no_takedown(&self.cx, &chat).map(|()| who)
    }

    /// Admits a member even if the chat is taken down, so that it can still delete and leave.
    pub async fn despite_takedown(
        &self,
        action: GrantAction,
        chat: ChatId,
    ) -> Result<AuthorizedCaller> {
        access::admit_despite_takedown(&self.access, &self.caller, action, Some(chat)).await
    }
}

/// Runs an operation on this node, or fails with [`OperationError::NotLeader`].
pub async fn perform<O: LeaderOperation>(
    parts: &Parts,
    caller: Caller,
    operation: &O,
) -> Result<At<O::Reply>> {
    let kind = OperationKind {
        target: operation.shard(),
        writes: O::WRITES,
        restores: O::RESTORES,
        prepares_restore: O::PREPARES_RESTORE,
        is_drill_read: operation.is_drill_read(),
    };
    let leader = prepare(parts, caller, kind).await?;
    let mut may_be_stale = O::WRITES;
    let (index, value) = loop {
        match operation.clone().run(&leader).await {
            Ok(done) => break done,
            Err(error) => prepare_retry(&leader, kind.target, error, may_be_stale).await?,
        }
        may_be_stale = false;
    };
    // A repeated write committed nothing, so report the current index.
    let index = if index == 0 { leader.shard.read_index().await? } else { index };
    Ok(At { shard: leader.shard.number, index, value })
}

/// The properties of a [`LeaderOperation`] as values, so that their checks are compiled only once.
#[derive(Clone, Copy)]
struct OperationKind {
    target: ShardRef,
    writes: bool,
    restores: bool,
    prepares_restore: bool,
    is_drill_read: bool,
}

/// Checks that this node may run the operation now. For a read, it also waits for ReadIndex.
async fn prepare(parts: &Parts, caller: Caller, kind: OperationKind) -> Result<Leader> {
    let number = kind.target.number(parts.cx.shard_count());
    let shard = parts.cx.shards.get(number as usize);
    let shard = shard.ok_or_else(|| not_done(format!("there is no shard {number}")))?.led()?;
    // This comes first, because a recovered node leads before it knows that its shard is closed.
    let index = if kind.writes { 0 } else { shard.read_index().await? };
    if parts.cx.config.is_drill && kind.is_drill_read {
        parts.cx.require_loaded_drill()?;
    } else if !kind.restores {
        parts.cx.require_no_drill()?;
        let phase = shard.phase()?;
        match (phase, phase.why_closed().map(not_done)) {
            (ShardPhase::AwaitsRestore, _) if kind.prepares_restore => {}
            // This phase ends within moments, so the operation is tried again.
            (ShardPhase::Forming, Some(why)) => return Err(why),
            (_, Some(why)) => return Err(why.without_retry()),
            (_, None) => {}
        }
    }
    if kind.writes && !kind.restores {
        parts.cx.require_empty_or_not_replaced()?;
    }
    if let (false, ShardRef::Chat(chat)) = (kind.writes, kind.target) {
        shard.end_late_timers(chat).await?;
    }
    let Parts { cx, access, data_keys, objects, writers, locks } = parts.clone();
    Ok(Leader { cx, access, data_keys, objects, writers, locks, shard, caller, index })
}

/// Waits for the current state if old state may have caused `error`. Otherwise it fails.
async fn prepare_retry(
    leader: &Leader,
    target: ShardRef,
    error: OperationError,
    may_be_stale: bool,
) -> Result<()> {
    match error {
        // A write skips ReadIndex, so a new or deposed leader may have looked at old state.
        OperationError::Home(
            HomeError::NotFound { .. }
            | HomeError::RevisionMismatch { .. }
            | HomeError::TakenDown { .. },
        ) if may_be_stale => leader.shard.read_index().await.map(drop),
        // The shard's refusal lacks the operator's reason.
        OperationError::Home(HomeError::Forbidden { why: ChatRefusal::TakenDown }) => {
            if let ShardRef::Chat(chat) = target {
                access::require_no_takedown(&leader.cx, &chat)?;
            }
            Err(error)
        }
        _ => Err(error),
    }
}
