//! Listing and cancelling pending deletions.
//!
//! A cancellation is confirmed only when a blocking set of custodians has stored it. Otherwise a
//! restore could find the deletion and miss its cancellation. While custodians are away, the home
//! still cancels and reports the outcome as unknown, because the 24 hours would go on.

use super::{refused, signer};
use crate::access;
use crate::deletion::await_cancellation;
use crate::error::{OperationError, invalid, no_chat, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use quorate_authz::deletion::Mandate;
use quorate_authz::deletion::pending::Cancellation;
use quorate_authz::grant::GrantAction;
use quorate_home::command::{DeletionStep, RecordDeletion, Reply};
use quorate_home::deletion::pending::{
    may_cancel, oldest_signed_ms, pending_deletion, pending_deletions,
};
use quorate_home::deletion::rows::PendingRow;
use quorate_home::rows::Meta;
use quorate_home::{Command, read};
use quorate_protocol::api::{
    CancelDeletion, CancelledBy, Deletion, ListPendingDeletions, PendingDeletion,
    PendingDeletionList,
};

impl LeaderOperation for ListPendingDeletions {
    type Reply = PendingDeletionList;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, after, limit) = (self.chat, self.query.after, self.query.limit.0);
        let account = signer(leader, &chat).await?;
        // An admin whom a thief has removed must see what there is to cancel.
        let is_removed_admin = leader.shard.view(|kv| {
            let Some(signed_ms) = oldest_signed_ms(kv, &chat)? else { return Ok(false) };
            Ok(read::member(kv, &chat, &account)?.is_none()
                && may_cancel(kv, &chat, &account, signed_ms)?)
        })?;
        if !is_removed_admin {
            leader.despite_takedown(GrantAction::Read, chat).await?;
        }
        let (found, meta) = leader.shard.view(|kv| {
            Ok((pending_deletions(kv, &chat, after.as_ref(), limit)?, read::meta(kv)?))
        })?;
        let deletions = Vec::from_iter(found.into_iter().map(|found| to_api(found, &meta)));
        let next = deletions.get(limit - 1).map(|last| last.id);
        Ok((leader.index, PendingDeletionList { deletions, next }))
    }
}

impl LeaderOperation for CancelDeletion {
    type Reply = PendingDeletion;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, hash, statement) =
            (self.chat, self.deletion, leader.cx.admit_statement(&self.body.statement)?);
        // The caller may have been removed, so the shard checks its right.
        let who = access::admit(&leader.access, &leader.caller, GrantAction::Write, None).await?;
        access::require_chat(&who.grant, &chat)?;
        let named =
            Cancellation::read(&statement).map_err(|why| refused(why.code().into(), why))?;
        if (named.chat, named.cancels) != (chat, hash) {
            return Err(invalid("the statement cancels another deletion"));
        }
        // Others learn nothing about the chat. Without ReadIndex, a new deletion could be missing.
        leader.shard.read_index().await?;
        let account = who.account();
        if !leader.shard.view(|kv| may_cancel(kv, &chat, &account, 0))? {
            leader.despite_takedown(GrantAction::Write, chat).await?;
        }
        let (deployment, home) = (leader.cx.config.deployment, leader.cx.config.home.clone());
        let command = RecordDeletion {
            deployment,
            home,
            statement,
            account,
            device: who.public,
            now: false,
            is_announced: false,
        };
        let step = Command::Deletion(DeletionStep::Cancel(command));
        let index = match leader.shard.propose_checked(step).await? {
            (index, Reply::Done) => index,
            (_, Reply::NotFound) => return Err(no_chat(&chat)),
            (_, other) => return Err(rejected("cancellation", other)),
        };
        let shown =
            leader.shard.view(|kv| Ok((pending_deletion(kv, &chat, hash)?, read::meta(kv)?)));
        let Ok((Some(found), meta)) = shown else {
            return Err(OperationError::Unknown("cannot read the cancelled deletion".into()));
        };
        // After a repetition, the first statement is the one that counts.
        if let Some((_, first)) = found.1.cancellation.clone()
            && !await_cancellation(&leader.cx, first).await
        {
            let why = "the deletion is cancelled, but too few custodians have stored that, so a \
                       restore could make it pending again; cancel it again later";
            return Err(OperationError::Unknown(why.into()));
        }
        Ok((index, to_api(found, &meta)))
    }
}

fn to_api((mandate, row): (Mandate, PendingRow), meta: &Meta) -> PendingDeletion {
    let (d, Deletion { id, account, target, .. }) =
        (mandate.deletion(), Deletion::new(&mandate, 0));
    let until_ms = row.until_ms(meta);
    let cancelled = row.cancellation.and_then(|(at_ms, statement)| {
        let account = Cancellation::read(&statement).ok()?.account;
        Some(CancelledBy { account, at_ms, statement: (&statement).into() })
    });
    PendingDeletion {
        id,
        account,
        device: d.device,
        target,
        signed_ms: d.at_ms,
        until_ms,
        cancelled,
    }
}
