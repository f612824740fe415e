//! Applies statements about a chat's members, by the rules of `quorate_authz::membership`.
//!
//! A statement writes a bounded number of rows: itself, the chat, the members and invites that it
//! changes, and their previous values.

use crate::apply::context::Context;
use crate::apply::deletions::pending::{
    deserts_too_soon, evades_cancellation, imposes_chat, note_losses, note_removal,
};
use crate::apply::deletions::unseen;
use crate::apply::moderation::statement_refusal;
use crate::apply::{marks, starts};
use crate::command::{ChatStatement, NewMark, Reply};
use crate::limits::PRECEDENCE_MS;
use crate::listed_statements;
use crate::marks::{MarkEffect, effect};
use crate::read;
use crate::rows::{ChatRow, KvResult, PrecedenceRow, table};
use quorate_authz::chain::{ChainId, SequenceError, Source};
use quorate_authz::identity::device_id;
use quorate_authz::membership::{
    self, ChatChange, ChatPayload, IssuedInvite, Member, MembershipContext, MembershipDelta,
    MembershipReads, MembershipRefusal, Succession,
};
use quorate_authz::standing::{DeviceStanding, Role};
use quorate_core::crypto::labels;
use quorate_core::types::kv::Kv;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeploymentId, DeviceId, PublicKey, StatementHash, WallMs,
};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::Vouched;
use std::collections::BTreeSet;

/// Reads members and invites from the store, and the signing device from the command.
struct MemberReader<'a> {
    kv: &'a dyn Kv,
    chat: ChatId,
    by: &'a ChatStatement,
}

impl MemberReader<'_> {
    fn context(&self, now_ms: WallMs, source: Source) -> MembershipContext<'_> {
        MembershipContext { deployment: &self.by.deployment, now_ms, source, reads: self }
    }
}

impl MembershipReads for MemberReader<'_> {
    fn succession(&self) -> KvResult<Option<Succession>> {
        table::CLOSURES.succession(self.kv, &self.chat)
    }
    fn is_closed(&self, account: &AccountId) -> KvResult<bool> {
        table::CLOSURES.is_closed(self.kv, account)
    }
    fn member(&self, account: &AccountId) -> KvResult<Option<Member>> {
        table::MEMBER.get(self.kv, (self.chat, account))
    }
    fn invite(&self, key: &PublicKey) -> KvResult<Option<IssuedInvite>> {
        table::INVITE.get(self.kv, (self.chat, key))
    }
    fn invites(&self) -> KvResult<Vec<(PublicKey, IssuedInvite)>> {
        read::invites(self.kv, &self.chat)
    }
    fn device(
        &self,
        account: &AccountId,
        device: &DeviceId,
        _at_ms: WallMs,
        _ever: bool,
    ) -> KvResult<DeviceStanding> {
        let confirmed = *account == self.by.account && *device == device_id(&self.by.device);
        let public = self.by.device.0;
        Ok(if confirmed { DeviceStanding::Live { public } } else { DeviceStanding::Unknown })
    }
    /// The custodians decide this when they vouch.
    fn is_ripe(&self, _: &AccountId, _: &DeviceId, _: WallMs) -> KvResult<bool> {
        Ok(true)
    }
    fn standing(&self, number: u64) -> KvResult<Option<StatementHash>> {
        let row = table::STATEMENT.get(self.kv, (self.chat, number))?;
        Ok(row.map(|row| StatementHash(row.envelope.hash())))
    }
}

pub(super) fn create_chat(cx: &mut Context<'_>, c: &ChatStatement) -> KvResult<Reply> {
    let chat = c.chat();
    // The id is the hash of the genesis, so an existing chat has the same genesis.
    if let Some(row) = cx.chat(&chat)? {
        return Ok(Reply::Chat { chat, created_ms: row.created_ms, repeated: true });
    }
    if read::cleared(cx.kv, &chat)?.is_some() {
        return Ok(Reply::refused(
            StatementCode::ChatDeleted,
            "this chat was deleted; create a new one",
            None,
        ));
    }
    // The custodians checked the statement's age when they accepted it.
    let reads = MemberReader { kv: cx.kv, chat, by: c };
    let delta = match membership::genesis(&c.statement, &reads.context(cx.now, Source::Vouched))? {
        Ok(delta) => delta,
        Err(e) => return Ok(refused(&e)),
    };
    let summary = delta.summary;
    let row = ChatRow {
        summary,
        created_ms: cx.now,
        next: 0,
        deleted: 0,
        annotations: 0,
        open: None,
        last: None,
        intent: None,
    };
    store_statement(cx, &chat, c, &delta)?;
    cx.put_chat(&chat, &row)?;
    cx.meta.chats += 1;
    // A client may repeat a genesis that another cluster has stored, with other messages.
    if cx.meta.backup.restored_ms > 0 {
        cx.note_restore(&chat, 0)?;
    }
    Ok(Reply::Chat { chat, created_ms: cx.now, repeated: false })
}

pub(super) fn advance(cx: &mut Context<'_>, c: &ChatStatement) -> KvResult<Reply> {
    let statement = match c.statement.read("chat statement") {
        Ok(ChatPayload::Statement(s)) => s,
        Ok(ChatPayload::Genesis(_)) => {
            let what = "a later statement of a chat, not a genesis";
            return Ok(refused(&MembershipRefusal::Expected(what)));
        }
        Err(e) => return Ok(refused(&e.into())),
    };
    let (chat, number) = (statement.chat, statement.number);
    let Some(row) = cx.chat(&chat)? else {
        return Ok(Reply::NotFound);
    };
    let reads = MemberReader { kv: cx.kv, chat, by: c };
    let context = reads.context(cx.now, Source::Client);
    let hash = StatementHash(c.statement.hash());
    let delta = match membership::advance(&row.summary, &c.statement, &context)? {
        Ok(delta) => delta,
        Err(MembershipRefusal::SequenceError(SequenceError::AlreadyApplied { .. })) => {
            return Ok(Reply::Chained { number, hash, repeated: true });
        }
        // A fork is reported only after the signature is verified.
        Err(e @ MembershipRefusal::SequenceError(SequenceError::Fork { .. })) => {
            claim_precedence(cx, &statement)?;
            return Ok(refused(&e));
        }
        Err(e) => return Ok(refused(&e)),
    };
    if let Some(refusal) = statement_refusal(cx, &row, &statement, &delta)? {
        return Ok(refusal);
    }
    if starts::is_barred(cx, &statement)? {
        return Ok(refused(&MembershipRefusal::Invite("was made before you were removed")));
    }
    if let ChatChange::SetTimer { from_epoch, .. } = statement.change {
        // The profile must not get a timer, so it has to exist first.
        if row.next == 0 {
            return Ok(Reply::NotFound);
        }
        let first = row.first_unsplit_epoch();
        if from_epoch != first {
            let why = format!("the timer must begin with epoch {first}; sign it again");
            return Ok(Reply::refused(StatementCode::Epochs, why, None));
        }
    }
    if deserts_too_soon(cx, &statement)? {
        let why = "the last member cannot leave a chat with subscribers, or for 24 hours after \
                   they or a member lost access, because that ends it; use `quorate chat delete`";
        return Ok(Reply::refused(StatementCode::LastMember, why, None));
    }
    if imposes_chat(cx, &statement, &delta)? {
        let why = "no other admin has accepted the chat; ask one to run `quorate inbox accept`";
        return Ok(Reply::refused(MembershipRefusal::LastAdmin.code().into(), why, None));
    }
    if row.summary.is_established(cx.now) && evades_cancellation(cx, &statement)? {
        let why = "you cannot remove or demote an admin while a deletion of yours is pending; \
                   cancel it first with `quorate deletion cancel`";
        return Ok(Reply::refused(StatementCode::AlreadyPending, why, None));
    }
    if !take_turn(cx, &statement)? {
        let seconds = PRECEDENCE_MS / 1000;
        let why =
            format!("an admin is restricting access to the chat; try again in {seconds} seconds");
        return Ok(Reply::refused(StatementCode::RemovalPending, why, None));
    }
    append(cx, row, (c, &statement), &delta)?;
    Ok(Reply::Chained { number, hash, repeated: false })
}

fn append(
    cx: &mut Context<'_>,
    row: ChatRow,
    (c, s): (&ChatStatement, &membership::ChatStatement),
    delta: &MembershipDelta,
) -> KvResult<()> {
    let hash = delta.summary.tip.hash;
    note_removal(cx, s)?;
    starts::record(cx, &row, s, delta)?;
    if s.change == ChatChange::Leave {
        unseen::note_lost_reader(cx, &s.chat)?;
    }
    let mut undo = MembershipDelta { summary: row.summary, ..delta.clone() };
    for (account, member) in &mut undo.members {
        *member = table::MEMBER.get(cx.kv, (s.chat, *account))?;
    }
    for (key, invite) in &mut undo.invites {
        *invite = read::invite(cx.kv, &s.chat, key)?;
    }
    table::UNDO.put(cx.kv, s.chat, &(s.account, s.device, undo))?;
    table::UNRELAYED.put(cx.kv, s.chat, &hash)?;
    table::SIGNED.insert(cx.kv, (s.account, s.device, s.chat, s.number, hash))?;
    listed_statements::record(cx.kv, &row, s, delta, cx.now)?;
    store_statement(cx, &s.chat, c, delta)?;
    cx.put_chat(&s.chat, &ChatRow { summary: delta.summary, ..row })
}

pub(super) fn note_relayed(
    cx: &mut Context<'_>,
    statements: &[(ChainId, StatementHash, BTreeSet<CustodianId>)],
) -> KvResult<Reply> {
    for (chain, hash, unsigned) in statements {
        if let ChainId::Chat(chat) = chain
            && table::UNRELAYED.get(cx.kv, chat)? == Some(*hash)
        {
            table::UNRELAYED.delete(cx.kv, chat)?;
        }
        for custodian in unsigned {
            table::UNDELIVERED.put(cx.kv, (custodian, chain), hash)?;
        }
    }
    Ok(Reply::Done)
}

pub(super) fn note_delivered(
    cx: &mut Context<'_>,
    custodian: &CustodianId,
    statements: &[(ChainId, StatementHash)],
) -> KvResult<Reply> {
    for (chain, hash) in statements {
        if table::UNDELIVERED.get(cx.kv, (custodian, chain))? == Some(*hash) {
            table::UNDELIVERED.delete(cx.kv, (custodian, chain))?;
        }
    }
    Ok(Reply::Done)
}

/// Appends those of the custodians' statements that fit. Returns whether all are in the chain.
///
/// A statement can come twice, because a custodian may show a copy that lacks a signature.
pub(super) fn adopt_all(
    cx: &mut Context<'_>,
    chat: &ChatId,
    deployment: DeploymentId,
    statements: Vec<Vouched>,
) -> KvResult<bool> {
    let mut left = BTreeSet::from_iter(statements.iter().map(|s| s.envelope.hash()));
    for statement in statements {
        let hash = statement.envelope.hash();
        if adopt(cx, chat, deployment, statement)? {
            left.remove(&hash);
        }
    }
    Ok(left.is_empty())
}

fn adopt(
    cx: &mut Context<'_>,
    chat: &ChatId,
    deployment: DeploymentId,
    Vouched { envelope: statement, vouchers }: Vouched,
) -> KvResult<bool> {
    let Ok(ChatPayload::Statement(s)) = statement.read("chat statement") else { return Ok(false) };
    let signers = statement.signers(labels::SIGN_MEMBERSHIP, &deployment).unwrap_or_default();
    let device = signers.into_iter().map(PublicKey).find(|key| device_id(key) == s.device);
    let (Some(device), Some(row)) = (device, cx.chat(chat)?) else { return Ok(false) };
    let c = ChatStatement { deployment, statement, account: s.account, device, vouchers };
    let reads = MemberReader { kv: cx.kv, chat: *chat, by: &c };
    let context = reads.context(cx.now, Source::Vouched);
    match membership::advance(&row.summary, &c.statement, &context)? {
        Ok(delta) => append(cx, row, (&c, &s), &delta).map(|()| true),
        Err(MembershipRefusal::SequenceError(SequenceError::AlreadyApplied { .. })) => Ok(true),
        Err(_) => Ok(false),
    }
}

/// Returns the role that the chat's next number is reserved for, if any.
fn precedence(cx: &Context<'_>, chat: &ChatId) -> KvResult<Option<Role>> {
    let row: Option<PrecedenceRow> = table::PRECEDENCE.get(cx.kv, chat)?;
    Ok(row.filter(|row| cx.now.abs_diff(row.at_ms) < PRECEDENCE_MS).map(|row| row.role))
}

/// Reserves the next number for the signer's rank, if `lost` removes, demotes or makes private.
///
/// Otherwise its target could keep its rights by always submitting another statement first.
fn claim_precedence(cx: &mut Context<'_>, lost: &membership::ChatStatement) -> KvResult<()> {
    if let ChatChange::Remove { .. }
    | ChatChange::SetRole { role: Role::Member, .. }
    | ChatChange::SetPublic { public: false } = lost.change
        && let Some(Member { role, .. }) =
            read::member(cx.kv, &lost.chat, &lost.account)?.filter(Member::administers)
        && role >= precedence(cx, &lost.chat)?.unwrap_or(Role::Admin)
    {
        table::PRECEDENCE.put(cx.kv, lost.chat, &PrecedenceRow { role, at_ms: cx.now })?;
    }
    Ok(())
}

/// Returns whether a valid statement may have the next number, and ends a reservation that it uses.
fn take_turn(cx: &mut Context<'_>, s: &membership::ChatStatement) -> KvResult<bool> {
    let role = read::member(cx.kv, &s.chat, &s.account)?.map(|member| member.role);
    if role < precedence(cx, &s.chat)? {
        // An admin must not be able to keep members from leaving.
        return Ok(s.change == ChatChange::Leave);
    }
    table::PRECEDENCE.delete(cx.kv, s.chat)?;
    Ok(true)
}

/// Removes the newest statement. Only one step can be undone.
pub(super) fn undo(cx: &mut Context<'_>, chat: &ChatId, hash: StatementHash) -> KvResult<Reply> {
    let row = cx.chat(chat)?.filter(|row| row.summary.tip.hash == hash);
    let Some((row, (account, device, undo))) = row.zip(table::UNDO.get(cx.kv, chat)?) else {
        return Ok(Reply::NotFound);
    };
    write(cx, chat, &undo, account)?;
    starts::undo(cx, (chat, row.summary.tip.number), undo.members.iter().map(|(id, _)| id))?;
    table::SIGNED.delete(cx.kv, (account, device, chat, row.summary.tip.number, hash))?;
    table::STATEMENT.delete(cx.kv, (chat, row.summary.tip.number))?;
    listed_statements::undo(cx.kv, chat, row.summary.tip.number)?;
    table::UNDO.delete(cx.kv, chat)?;
    table::UNRELAYED.delete(cx.kv, chat)?;
    cx.put_chat(chat, &ChatRow { summary: undo.summary, ..row }).map(|()| Reply::Done)
}

fn store_statement(
    cx: &mut Context<'_>,
    chat: &ChatId,
    c: &ChatStatement,
    delta: &MembershipDelta,
) -> KvResult<()> {
    note_losses(cx, delta)?;
    write(cx, chat, delta, c.account)?;
    // An account accepts a chat by signing any statement but its departure.
    let is_member = table::MEMBER.contains(cx.kv, (chat, c.account))?;
    let accepted = NewMark { chat: *chat, account: c.account, id: 0 };
    if is_member && effect(cx.kv, &accepted)? == MarkEffect::Moves(None) {
        marks::put(cx, &accepted)?;
    }
    let key = (chat, delta.summary.tip.number);
    let row = Vouched { envelope: c.statement.clone(), vouchers: c.vouchers.clone() };
    table::STATEMENT.put(cx.kv, key, &row)
}

/// Stores the changes of a statement of `signer`.
fn write(
    cx: &mut Context<'_>,
    chat: &ChatId,
    delta: &MembershipDelta,
    signer: AccountId,
) -> KvResult<()> {
    if cx.chat(chat)?.is_some_and(|row| row.summary.loses_subscribers(&delta.summary)) {
        marks::end_subscriptions(cx, *chat, cx.now)?;
    }
    for (who, member) in &delta.members {
        table::CLOSURES.set_member(cx.kv, (chat, who), member.as_ref())?;
        if member.is_some() {
            let added_by = table::ACCOUNT.get(cx.kv, (who, chat))?.unwrap_or(signer);
            table::ACCOUNT.put(cx.kv, (who, chat), &added_by)?;
        } else {
            table::ACCOUNT.delete(cx.kv, (who, chat))?;
            marks::delete(cx, chat, who)?;
        }
    }
    delta.invites.iter().try_for_each(|(key, invite)| match invite {
        Some(invite) => table::INVITE.put(cx.kv, (chat, key), invite),
        None => table::INVITE.delete(cx.kv, (chat, key)),
    })
}

fn refused(e: &MembershipRefusal) -> Reply {
    let have = match e {
        MembershipRefusal::SequenceError(SequenceError::Behind { have, .. }) => Some(*have),
        _ => None,
    };
    Reply::refused(e.code().into(), e.to_string(), have)
}
