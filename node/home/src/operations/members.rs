//! Listing the members and invites of a chat.

use crate::access::require_right;
use crate::error::no_chat;
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use quorate_authz::membership::{ChatAction, Invite};
use quorate_authz::standing::Role;
use quorate_core::types::AccountId;
use quorate_home::read;
use quorate_protocol::api::{Invites, ListInvites, ListMembers, ListedInvite, Member, Members};

impl LeaderOperation for ListMembers {
    type Reply = Members;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, after, limit) = (&self.chat, self.query.after, self.query.limit.0);
        leader.reader(*chat).await?;
        let (row, rows) = leader.shard.view(|kv| {
            let mut rows = Vec::new();
            for (id, row) in read::members(kv, chat, after.as_ref(), limit)? {
                rows.push((id, row.from_epoch, read::member(kv, chat, &id)?.map(|m| m.role)));
            }
            Ok((read::chat(kv, chat)?, rows))
        })?;
        let head = row.ok_or_else(|| no_chat(chat))?.head.head;
        let next = rows.last().filter(|_| rows.len() == limit).map(|(id, ..)| id.to_string());
        let member = |(account, from_epoch, role): (AccountId, _, _)| Member {
            account: account.to_string(),
            role: match role {
                Some(Role::Creator) => "creator",
                Some(Role::Admin) => "admin",
                Some(Role::Member) => "member",
                None => "closed",
            }
            .to_owned(),
            from_epoch,
        };
        let members = rows.into_iter().map(member).collect();
        Ok((leader.index, Members { number: head.number, hash: head.hash, members, next }))
    }
}

impl LeaderOperation for ListInvites {
    type Reply = Invites;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.reader(self.chat).await?;
        require_right(&leader.shard, &self.chat, who.account(), ChatAction::Administer).await?;
        let rows = leader.shard.view(|kv| read::invites(kv, &self.chat))?;
        let invites = rows.into_iter().map(|(key, invite)| {
            let Invite { from_epoch, expires_ms, uses } = invite.limits;
            let (key, issuer) = (key.to_string(), invite.issuer.to_string());
            ListedInvite { key, issuer, from_epoch, expires_ms, uses }
        });
        Ok((leader.index, Invites { invites: invites.collect() }))
    }
}
