//! Setting and deleting read marks.
//!
//! A mark opens no key, so the home's own rows decide who may have one.

use crate::access;
use crate::error::{OperationError, Result, no_chat, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use quorate_authz::grant::GrantAction;
use quorate_authz::membership::ChatRefusal;
use quorate_core::types::{AccountId, ChatId};
use quorate_home::Command;
use quorate_home::command::{NewMark, Reply};
use quorate_home::marks::{self, MarkEffect};
use quorate_http::home_api::HomeError;
use quorate_protocol::api::sync::{DeleteMark, ReadMark, SetMark};
use quorate_protocol::operation::Nothing;

impl LeaderOperation for SetMark {
    type Reply = ReadMark;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, shard) = (self.chat, &leader.shard);
        let new = NewMark { chat, account: admit(leader, &chat).await?, id: self.body.id };
        let effect = || shard.view(|kv| marks::effect(kv, &new));
        if !matches!(effect()?, MarkEffect::NotReader) {
            access::require_no_takedown(&leader.cx, &chat)?;
        }
        // A new or deposed leader may look at old state, so only a move goes on without ReadIndex.
        let moves = || effect().map(|effect| matches!(effect, MarkEffect::Moves(_)));
        let mut index = if moves()? { 0 } else { shard.read_index().await? };
        if moves()? {
            index = shard.propose_mark(new).await?;
        }
        match effect()? {
            MarkEffect::Stays(id) => Ok((index, ReadMark { id })),
            MarkEffect::BeyondLast(last) => Err(HomeError::MarkBeyondLast { last }.into()),
            MarkEffect::QuotaExhausted => {
                Err(HomeError::Forbidden { why: ChatRefusal::QuotaExhausted }.into())
            }
            MarkEffect::NotReader => Err(no_chat(&chat)),
            MarkEffect::Moves(_) => Err(OperationError::Unknown("the mark changed again".into())),
        }
    }
}

impl LeaderOperation for DeleteMark {
    type Reply = Nothing;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, shard) = (self.chat, &leader.shard);
        let account = admit(leader, &chat).await?;
        let index = shard.read_index().await?;
        if !shard.view(|kv| marks::is_subscribed(kv, &chat, &account))? {
            return Ok((index, Nothing));
        }
        match shard.propose(Command::Unsubscribe { chat, account }).await? {
            (index, Reply::Done) => Ok((index, Nothing)),
            (_, other) => Err(rejected("end of a subscription", other)),
        }
    }
}

/// Checks the caller's device, and that its grant names the chat.
async fn admit(leader: &Leader, chat: &ChatId) -> Result<AccountId> {
    let who = access::admit(&leader.access, &leader.caller, GrantAction::Read, None).await?;
    access::require_chat(&who.grant, chat).map(|()| who.account())
}
