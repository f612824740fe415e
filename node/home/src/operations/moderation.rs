//! Blocks, bans, takedowns and the setting of the admin list. The shard's state machine enforces them.

use crate::access::{self, require_right};
use crate::error::{Result, invalid, no_chat, rejected, unavailable};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::shard::Shard;
use quorate_authz::grant::GrantAction;
use quorate_authz::membership::{ChatAction, ChatRefusal};
use quorate_core::types::{AccountId, ChatId};
use quorate_home::command::{ModerationStep, Reply};
use quorate_home::rows::has_level_4;
use quorate_home::{Command, moderation};
use quorate_http::home_api::HomeError;
use quorate_protocol::api::moderation::{BanAccount, Bans, ListBans, ListedTakedown, UnbanAccount};
use quorate_protocol::api::timers::{RemovedSetting, SetRemovedSetting};
use quorate_protocol::operation::{Nothing, PAGE_ITEMS_MAX};
use serde::{Deserialize, Serialize};

async fn commit(shard: &Shard, step: ModerationStep) -> Result<(u64, Nothing)> {
    match (shard.propose_checked(Command::Moderation(step.clone())).await?, step) {
        ((index, Reply::Done), _) => Ok((index, Nothing)),
        ((_, Reply::Invalid { reason }), _) => Err(invalid(reason)),
        (
            (_, Reply::NotFound),
            ModerationStep::TakeDown { chat, .. } | ModerationStep::LiftTakedown { chat },
        ) => Err(no_chat(&chat)),
        ((_, other), _) => Err(rejected("request", other)),
    }
}

/// Fails if `blocker` has blocked `account`.
pub async fn require_not_blocked(
    shard: &Shard,
    blocker: &AccountId,
    account: &AccountId,
) -> Result<()> {
    // A new or deposed leader may not have applied the latest change.
    shard.read_index().await?;
    match shard.view(|kv| moderation::has_blocked(kv, blocker, account))? {
        true => Err(HomeError::Forbidden { why: ChatRefusal::Blocked }.into()),
        false => Ok(()),
    }
}

/// Blocks or unblocks an account for the caller, in one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeShardBlock {
    pub shard: u32,
    pub account: AccountId,
    pub is_blocked: bool,
}

impl LeaderOperation for ChangeShardBlock {
    type Reply = Nothing;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = access::admit(&leader.access, &leader.caller, GrantAction::Write, None).await?;
        let (by, account) = (who.account(), self.account);
        let step = match self.is_blocked {
            true => ModerationStep::Block { by, account },
            false => ModerationStep::Unblock { by, account },
        };
        commit(&leader.shard, step).await
    }
}

/// Lists a page of the accounts that the caller has blocked in one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListShardBlocks {
    pub shard: u32,
    pub after: Option<AccountId>,
}

impl LeaderOperation for ListShardBlocks {
    type Reply = Vec<AccountId>;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = access::admit(&leader.access, &leader.caller, GrantAction::Read, None).await?;
        Ok((
            leader.index,
            leader.shard.view(|kv| moderation::blocks(kv, &who.account(), self.after))?,
        ))
    }
}

impl LeaderOperation for BanAccount {
    type Reply = Nothing;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let Self { chat, account } = self;
        let by = leader.writer(chat).await?.account();
        commit(&leader.shard, ModerationStep::Ban { chat, by, account }).await
    }
}

impl LeaderOperation for UnbanAccount {
    type Reply = Nothing;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let Self { chat, account } = self;
        let by = leader.writer(chat).await?.account();
        commit(&leader.shard, ModerationStep::Unban { chat, by, account }).await
    }
}

impl LeaderOperation for ListBans {
    type Reply = Bans;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, after, limit) = (self.chat, self.query.after, self.query.limit.0);
        let who = leader.reader(chat).await?;
        require_right(&leader.shard, &chat, who.account(), ChatAction::Administer).await?;
        let accounts =
            leader.shard.view(|kv| moderation::bans(kv, &chat, after.as_ref(), limit))?;
        let next = accounts.last().copied().filter(|_| accounts.len() == limit);
        Ok((leader.index, Bans { accounts, next }))
    }
}

impl LeaderOperation for SetRemovedSetting {
    type Reply = RemovedSetting;
    const WRITES: bool = true;

    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }

    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, keeps) = (self.chat, self.body.keeps_removed);
        let by = leader.despite_takedown(GrantAction::Write, chat).await?.account();
        leader.shard.read_index().await?;
        if !leader.shard.view(has_level_4)? {
            let why = "the home has this setting only after `quorate cluster finalize-upgrade`; ask its operators";
            return Err(unavailable(why));
        }
        let (index, _) =
            commit(&leader.shard, ModerationStep::KeepRemoved { chat, by, keeps }).await?;
        Ok((index, self.body))
    }
}

/// Takes a chat down for an operator, or without a reason, lifts its takedown.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeTakedown {
    pub chat: ChatId,
    pub reason: Option<String>,
    pub by: String,
}

impl LeaderOperation for ChangeTakedown {
    type Reply = Nothing;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let Self { chat, reason, by } = self;
        let step = match reason {
            Some(reason) => ModerationStep::TakeDown { chat, reason, by },
            None => ModerationStep::LiftTakedown { chat },
        };
        commit(&leader.shard, step).await
    }
}

/// Lists a page of one shard's takedowns for an operator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListShardTakedowns {
    pub shard: u32,
    pub after: Option<ChatId>,
}

impl LeaderOperation for ListShardTakedowns {
    type Reply = Vec<ListedTakedown>;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let after = self.after.as_ref();
        let rows = leader.shard.view(|kv| moderation::takedowns(kv, after, PAGE_ITEMS_MAX))?;
        let listed = rows.into_iter().map(|(chat, row)| ListedTakedown {
            chat,
            reason: row.reason,
            by: row.by,
            at_ms: row.at_ms,
        });
        Ok((leader.index, listed.collect()))
    }
}
