//! A home shard's replicated state machine.
//!
//! `apply` is deterministic. It makes every check before its first write, so a command is atomic.
//! Only the size of a row is checked later, by the command's transaction, which then rolls it back.
//! A refusal is a [`Reply`], because the command is committed and every node must answer it in the
//! same way. `Err` means that the store failed or is damaged.
//!
//! *Entry time* is the greater of the previous entry time and the proposing leader's clock, so it
//! never runs backwards when the leader changes. Only [`Command::SetTimeBack`] lowers it.

mod accounts;
mod backup;
mod context;
mod deletions;
mod epochs;
pub(crate) mod expiry;
mod files;
mod marks;
mod members;
mod messages;
mod moderation;
mod moves;
mod objects;
pub mod preview;
mod receipts;
mod register;
pub mod rights;
mod services;
mod starts;
mod sweep;
mod timers;

use crate::command::{BackupStep, Command, Proposal, Reply, TimerStep};
use crate::limits::BATCH_ITEMS_MAX;
use crate::read;
use crate::rows::{KvResult, Meta, table};
use context::Context;
use expiry::ExpiringKv;
use quorate_core::types::kv::Kv;
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::table::TableId;
use quorate_protocol::peer::SealSession;

/// At this interval of log indexes, any command also deletes some expired rows.
const SWEEP_EVERY: u64 = 16;
/// Rows of each kind that such a command deletes.
const SWEEP_PER_COMMAND: usize = 32;
/// Rows of each kind that [`Command::Sweep`] deletes.
const SWEEP_PER_SWEEP: usize = 512;

/// The state machine of one shard. All its state is in the `Kv`.
#[derive(Clone, Copy, Debug, Default)]
pub struct HomeMachine;

impl Machine for HomeMachine {
    fn apply(&self, kv: &mut dyn Kv, at: Position, command: &[u8]) -> KvResult<Vec<u8>> {
        let proposal = match Proposal::decode(command) {
            Ok(proposal) => proposal,
            Err(e) => return Ok(Reply::invalid(e.to_string()).encode()),
        };
        Ok(apply(kv, at, proposal)?.encode())
    }

    fn tables(&self) -> Vec<TableId> {
        table::TABLES.iter().map(|table| table.id).collect()
    }
}

/// Applies one decoded proposal.
pub fn apply(kv: &mut dyn Kv, at: Position, proposal: Proposal) -> KvResult<Reply> {
    let before = read::meta(kv)?;
    if before.backup.phase.is_restoring()
        && let Some(why) = before.backup.phase.why_closed()
        && !matches!(
            proposal.command,
            Command::Backup(BackupStep::Restore(..) | BackupStep::Incarnation(_))
                | Command::Backup(BackupStep::Found { .. } | BackupStep::Recovered)
                // A drill never leaves this state, and needs these two for reading.
                | Command::SetPolicy(_)
                | Command::Timer(TimerStep::EndDue { .. })
        )
    {
        return Ok(Reply::invalid(why));
    }
    let now = before.time_ms.max(proposal.now_ms);
    let kv = &mut ExpiringKv::new(kv, now);
    let mut cx = Context { kv, at, now, meta: Meta { time_ms: now, ..before } };
    let sealed_under = proposal.command.footprint().sealed_under;
    let reply = cx.atomically(|cx| decide(cx, proposal))?;
    let reply = reply.unwrap_or_else(|why| Reply::RowTooLarge { reason: why.to_string() });
    if let (Some(key), Reply::Conflict(_) | Reply::Forbidden(_) | Reply::RowTooLarge { .. }) =
        (sealed_under, &reply)
    {
        cx.note_refused(&key, None)?;
        cx.kv.store.commit()?;
    }
    if at.index.is_multiple_of(SWEEP_EVERY) && !cx.meta.backup.phase.is_restoring() {
        // If this is rolled back, so is the next `Sweep`, whose worker reports it.
        _ = cx.atomically(|cx| sweep::sweep(cx, SWEEP_PER_COMMAND))?;
    }
    if cx.meta != before {
        table::META.put(cx.kv, (), &cx.meta)?;
    }
    cx.kv.store.commit().map(|()| reply)
}

fn decide(cx: &mut Context<'_>, proposal: Proposal) -> KvResult<Reply> {
    Ok(match proposal.command {
        Command::SetPolicy(c) => moves::set_policy(cx, c)?,
        Command::Move(c) => moves::step(cx, c)?,
        Command::CreateChat(c) => members::create_chat(cx, &c)?,
        Command::ChatStatement(c) => members::advance(cx, &c)?,
        Command::AdoptStatements(chat, deployment, list) => {
            members::adopt_all(cx, &chat, deployment, list).map(|_| Reply::Done)?
        }
        Command::SealSessions(c) => seal_sessions(cx, c)?,
        Command::EpochIntent(c) => epochs::intent(cx, c)?,
        Command::EpochAcks(c) => epochs::acks(cx, c)?,
        Command::Abandon(c) => epochs::abandon(cx, c)?,
        Command::AbandonAcks(c) => epochs::abandon_acks(cx, &c)?,
        Command::CloseEpoch(c) => epochs::close(cx, c)?,
        Command::WriteMessages(c) => messages::write(cx, c, Vec::new())?,
        Command::WriteWithFiles(c, files) => messages::write(cx, c, files)?,
        Command::Deletion(c) => deletions::step(cx, c)?,
        Command::Backup(c) => backup::step(cx, c)?,
        Command::Timer(c) => timers::step(cx, c)?,
        Command::Journal(c) => receipts::journal(cx, &c)?,
        Command::Sweep => {
            cx.meta.sweep_ms = cx.meta.sweep_ms.max(proposal.now_ms);
            sweep::sweep(cx, SWEEP_PER_SWEEP)?;
            Reply::Done
        }
        Command::Service(c) => services::change(cx, c)?,
        Command::Upload(c) => objects::step(cx, c)?,
        Command::Prove(c) => receipts::prove(cx, c)?,
        Command::Register(c) => register::step(cx, c)?,
        Command::AccountStatement(c) => accounts::assign_number(cx, &c)?,
        Command::CloseAccount(account) => accounts::close(cx, &account)?,
        Command::StatementsRelayed(list) => members::note_relayed(cx, &list)?,
        Command::StatementsDelivered(to, list) => members::note_delivered(cx, &to, &list)?,
        Command::UndoStatement(chat, hash) => members::undo(cx, &chat, hash)?,
        Command::EndIfOrphaned(chat) => accounts::end_if_orphaned(cx, &chat)?,
        Command::SetMarks(c) => marks::set(cx, &c)?,
        Command::Unsubscribe { chat, account } => marks::unsubscribe(cx, &chat, &account)?,
        Command::Moderation(c) => moderation::step(cx, c)?,
        Command::SetQuota(c) => table::QUOTA_SETTING.put(cx.kv, (), &c).map(|()| Reply::Done)?,
        Command::SetTimeBack => {
            cx.meta.time_ms = proposal.now_ms;
            cx.meta.sweep_ms = cx.meta.sweep_ms.min(proposal.now_ms);
            // Statements that are dated before it are refused.
            cx.meta.backup.restored_ms = cx.meta.backup.restored_ms.min(proposal.now_ms);
            Reply::Done
        }
    })
}

fn seal_sessions(cx: &mut Context<'_>, sessions: Vec<SealSession>) -> KvResult<Reply> {
    if sessions.len() > BATCH_ITEMS_MAX {
        return Ok(Reply::invalid("too many sessions in one command"));
    }
    let mut fresh = Vec::new();
    for session in sessions {
        if session.expires_ms <= cx.now {
            return Ok(Reply::invalid(format!("{}'s sealing key has expired", session.custodian)));
        }
        match table::SESSION.get(cx.kv, session.id)? {
            Some(there) if there == session => {}
            Some(_) => return Ok(Reply::invalid("the session id is used for another session")),
            None => fresh.push(session),
        }
    }
    for session in fresh {
        table::SESSION.put(cx.kv, session.id, &session)?;
        table::SESSION_TIME.insert(cx.kv, (session.expires_ms, session.id))?;
    }
    Ok(Reply::Done)
}
