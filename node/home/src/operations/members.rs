//! Lists the members, invites and statements of a chat, and checks who may submit a statement.

use crate::access::directory::{Subject, is_announced};
use crate::access::require_right;
use crate::error::{OperationError, Result, invalid, no_chat};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::relay::require_account;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_authz::grant::{GrantAction, GrantRefusal};
use quorate_authz::membership::{
    self, ADD_MANY_MAX, ChatAction, ChatChange, ChatRefusal, ChatStatement, Invite,
    MembershipRefusal,
};
use quorate_authz::standing::Role;
use quorate_core::types::AccountId;
use quorate_home::deletion::pending::must_announce_leaving;
use quorate_home::{listed_statements, read};
use quorate_http::home_api::HomeError;
use quorate_protocol::api::{
    Invites, ListChatStatements, ListInvites, ListMembers, ListedInvite, ListedStatements, Member,
    Members,
};
use quorate_protocol::peer::StatementRefused;
use std::collections::BTreeSet;

/// Accounts of one statement that the custodians are asked about at a time.
const CHECKS_AT_ONCE: usize = 64;

impl LeaderOperation for ListMembers {
    type Reply = Members;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, after, limit) = (&self.chat, self.query.after, self.query.limit.0);
        // Clients read the tip here before they leave.
        leader.despite_takedown(GrantAction::Read, *chat).await?.require_member()?;
        let (row, rows) = leader.shard.view(|kv| {
            let mut rows = Vec::new();
            for (id, row) in read::members(kv, chat, after.as_ref(), limit)? {
                rows.push((id, row, read::member(kv, chat, &id)?.map(|m| m.role)));
            }
            Ok((read::chat(kv, chat)?, rows))
        })?;
        let tip = row.ok_or_else(|| no_chat(chat))?.summary.tip;
        let next = rows.last().filter(|_| rows.len() == limit).map(|(id, ..)| id.to_string());
        let member = |(account, row, role): (AccountId, membership::Member, _)| Member {
            account: account.to_string(),
            role: match role {
                Some(Role::Creator) => "creator",
                Some(Role::Admin) => "admin",
                Some(Role::Member) => "member",
                None => "closed",
            }
            .to_owned(),
            from_epoch: row.reads.first_epoch(),
            bot: row.is_bot(),
        };
        let members = rows.into_iter().map(member).collect();
        Ok((leader.index, Members { number: tip.number, hash: tip.hash, members, next }))
    }
}

impl LeaderOperation for ListInvites {
    type Reply = Invites;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.reader(self.chat).await?;
        require_right(&leader.shard, &self.chat, who.account(), ChatAction::Administer).await?;
        let rows = leader.shard.view(|kv| read::invites(kv, &self.chat))?;
        let mut revoked = BTreeSet::new();
        let devices: BTreeSet<_> = rows.iter().map(|(_, i)| (i.issuer, i.device)).collect();
        for (account, device) in devices {
            let issuer = Subject { account, device, chat: None };
            if is_revoked(leader.access.directory.standing(&leader.cx, issuer, &[]).await)? {
                revoked.insert((account, device));
            }
        }
        let invites = rows.into_iter().map(|(key, invite)| {
            let Invite { from_epoch, history, expires_ms, uses } = invite.limits;
            let (key, issuer) = (key.to_string(), invite.issuer.to_string());
            let device_revoked = revoked.contains(&(invite.issuer, invite.device));
            ListedInvite { key, issuer, device_revoked, from_epoch, history, expires_ms, uses }
        });
        Ok((leader.index, Invites { invites: invites.collect() }))
    }
}

impl LeaderOperation for ListChatStatements {
    type Reply = ListedStatements;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, who) = (self.chat, leader.reader(self.chat).await?);
        who.require_member()?;
        let before = self.query.before.as_deref().map_or(Some((u64::MAX, u64::MAX)), parse_place);
        let before = before.ok_or_else(|| invalid("`before` must have the form AFTER.NUMBER"))?;
        let (account, limit) = (who.account(), self.query.limit.0);
        let page =
            leader.shard.view(|kv| listed_statements::page(kv, chat, &account, before, limit))?;
        Ok((leader.index, page.ok_or(HomeError::Forbidden { why: ChatRefusal::NotMember })?))
    }
}

fn parse_place(text: &str) -> Option<(u64, u64)> {
    let (after, number) = text.split_once('.')?;
    after.parse().ok().zip(number.parse().ok())
}

/// Checks what custodians cannot know about a chat's next statement.
pub async fn check_next(leader: &Leader, s: &ChatStatement) -> Result<()> {
    let (cx, shard, now_ms) = (&leader.cx, &leader.shard, leader.cx.clock.wall());
    match s.change {
        ChatChange::Add { account, .. } | ChatChange::AddBot { account, .. } => {
            require_account(cx, account).await?;
        }
        ChatChange::AddMany { ref accounts, .. } => {
            quorate_net::failpoint!("home::check_added_accounts", |_| Ok(()));
            let checks =
                accounts.iter().take(ADD_MANY_MAX).map(|account| require_account(cx, *account));
            stream::iter(Vec::from_iter(checks))
                .buffer_unordered(CHECKS_AT_ONCE)
                .try_collect::<()>()
                .await?;
        }
        // Custodians go by the statement's date, which the joining device chooses.
        ChatChange::Join { invite: Some(key), .. } => {
            let invite = shard.view(|kv| read::invite(kv, &s.chat, &key))?;
            if invite.is_some_and(|invite| now_ms >= invite.limits.expires_ms) {
                return Err(refused(&MembershipRefusal::INVITE_EXPIRED));
            }
        }
        ChatChange::Leave => {
            let ends = shard.view(|kv| must_announce_leaving(kv, (&s.chat, &s.account), now_ms))?;
            if ends && !is_announced(cx, (s.account, s.device), s.chat).await? {
                return Err(refused(&MembershipRefusal::Unannounced));
            }
        }
        _ => {}
    }
    Ok(())
}

/// Refuses a statement whose signer may not see the chat's tip, whatever its number is.
///
/// Conflicts and acknowledgements reveal the tip.
pub fn require_visible_tip(leader: &Leader, statement: &ChatStatement) -> Result<()> {
    let (chat, account) = (&statement.chat, statement.account);
    if leader.shard.chat(chat)?.summary.public_from.is_some()
        || leader.shard.view(|kv| read::member(kv, chat, &account))?.is_some()
    {
        return Ok(());
    }
    Err(refused(&match statement.change {
        ChatChange::Join { invite: Some(key), .. } => {
            match leader.shard.view(|kv| read::invite(kv, chat, &key))? {
                Some(invite) if leader.cx.clock.wall() < invite.limits.expires_ms => return Ok(()),
                Some(_) => MembershipRefusal::INVITE_EXPIRED,
                None => MembershipRefusal::INVITE_UNKNOWN,
            }
        }
        ChatChange::Join { invite: None, .. } => MembershipRefusal::NotPublic,
        _ => MembershipRefusal::NotAMember(account),
    }))
}

/// Refuses a statement whose signer is not a member now.
pub fn require_member(leader: &Leader, statement: &ChatStatement) -> Result<()> {
    let (chat, account) = (&statement.chat, statement.account);
    let member = leader.shard.view(|kv| read::member(kv, chat, &account))?;
    member.map(drop).ok_or_else(|| refused(&MembershipRefusal::NotAMember(account)))
}

fn refused(why: &MembershipRefusal) -> OperationError {
    StatementRefused { code: why.code().into(), reason: why.to_string(), have: None }.into()
}

/// Evaluates the lookup of a device. The invites of an expired one stay valid.
fn is_revoked<T>(lookup: Result<T>) -> Result<bool> {
    match lookup {
        Err(OperationError::Home(HomeError::Denied { why, .. })) => {
            Ok(why == GrantRefusal::DeviceRevoked)
        }
        other => other.map(|_| false),
    }
}
