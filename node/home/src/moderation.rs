//! The requests about blocks and takedowns that span all shards.

use crate::forward::{Home, internal_caller};
use crate::operations::moderation::{
    ChangeShardBlock, ChangeTakedown, ListShardBlocks, ListShardTakedowns,
};
use crate::shard::shard_of;
use futures::future::try_join_all;
use quorate_core::types::{AccountId, ChatId, Outcome};
use quorate_http::home_api::{At, Caller, HomeError, HomeResult, Perform};
use quorate_platform::boxed;
use quorate_platform::join_few;
use quorate_protocol::api::moderation::{
    BLOCKS_PER_PAGE, BlockAccount, Blocks, ListBlocks, Takedowns, UnblockAccount,
};
use quorate_protocol::operation::{Nothing, PAGE_ITEMS_MAX};
use std::collections::BTreeMap;

impl Home {
    async fn change_block(
        &self,
        caller: Caller,
        account: AccountId,
        is_blocked: bool,
    ) -> HomeResult<Nothing> {
        let change =
            |shard| self.run(caller.clone(), ChangeShardBlock { shard, account, is_blocked });
        // An unreachable shard must not keep the others from blocking.
        let results = join_few((0..self.parts.cx.shard_count()).map(change)).await;
        let is_partly_done = results.iter().any(Result::is_ok);
        match results.into_iter().find_map(Result::err) {
            None => Ok(At { shard: 0, index: 0, value: Nothing }),
            Some(HomeError::Unavailable { detail, retry_ms, .. }) if is_partly_done => {
                Err(HomeError::Unavailable { detail, retry_ms, outcome: Outcome::Unknown })
            }
            Some(HomeError::Quorum { detail, problem, .. }) if is_partly_done => {
                Err(HomeError::Quorum { detail, problem, outcome: Outcome::Unknown })
            }
            Some(e) => Err(e),
        }
    }

    /// Takes a chat down for the operator `by`, or without a reason, lifts its takedown.
    #[boxed]
    pub async fn change_takedown(
        &self,
        chat: ChatId,
        reason: Option<String>,
        by: String,
    ) -> Result<(), HomeError> {
        self.run(internal_caller(), ChangeTakedown { chat, reason, by }).await.map(drop)
    }

    /// Returns a page of the takedowns, after the chat `after`.
    #[boxed]
    pub async fn takedowns(&self, after: Option<ChatId>) -> Result<Takedowns, HomeError> {
        let (shards, mut page) = (self.parts.cx.shard_count(), Takedowns::default());
        // Shards hold consecutive ranges of chat ids.
        for shard in after.map_or(0, |chat| shard_of(&chat, shards))..shards {
            let more = self.run(internal_caller(), ListShardTakedowns { shard, after }).await?;
            page.takedowns.extend(more.value);
            if page.takedowns.len() >= PAGE_ITEMS_MAX {
                page.takedowns.truncate(PAGE_ITEMS_MAX);
                page.next = page.takedowns.last().map(|last| last.chat);
                break;
            }
        }
        Ok(page)
    }
}

impl Perform<BlockAccount> for Home {
    async fn perform(&self, caller: Caller, operation: BlockAccount) -> HomeResult<Nothing> {
        self.change_block(caller, operation.account, true).await
    }
}

impl Perform<UnblockAccount> for Home {
    async fn perform(&self, caller: Caller, operation: UnblockAccount) -> HomeResult<Nothing> {
        self.change_block(caller, operation.account, false).await
    }
}

impl Perform<ListBlocks> for Home {
    async fn perform(&self, caller: Caller, operation: ListBlocks) -> HomeResult<Blocks> {
        let shards = self.parts.cx.shard_count();
        let lists = (0..shards).map(|shard| {
            self.run(caller.clone(), ListShardBlocks { shard, after: operation.query.after })
        });
        let mut copies = BTreeMap::<AccountId, u32>::new();
        for account in try_join_all(lists).await?.into_iter().flat_map(|list| list.value) {
            *copies.entry(account).or_default() += 1;
        }
        let next = copies.keys().nth(BLOCKS_PER_PAGE - 1).copied();
        let mut value = Blocks { next, ..Blocks::default() };
        for (account, count) in copies.into_iter().take(BLOCKS_PER_PAGE) {
            let list = if count == shards { &mut value.accounts } else { &mut value.incomplete };
            list.push(account);
        }
        Ok(At { shard: 0, index: 0, value })
    }
}
