//! Notes the deletions that custodians no longer accept, so that a member can finish them.

use crate::apply::context::Context;
use crate::command::{Reply, RetiredKeyId};
use crate::deletion::read::{answer, deletion};
use crate::deletion::rows::{Cause, DeletionId, RetiredRow};
use crate::read;
use crate::rows::{KvResult, has_level_4};
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_core::types::ChatId;
use quorate_protocol::erasure::{EraseOutcome, KeptReason};
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeSet;

/// Returns what a statement counts as, if an epoch waits because of it.
pub(super) fn cause_of(mandate: &Mandate) -> Cause {
    let id = super::id_of(mandate);
    match mandate.deletion().what {
        // A client would answer each refused `rekey` with another one.
        DeletionScope::Rekey => Cause::Unsigned,
        DeletionScope::Me => Cause::Secret(id),
        _ => Cause::Shared(id),
    }
}

fn newest_cause(cx: &Context<'_>, chat: &ChatId, causes: &[DeletionId]) -> KvResult<Cause> {
    for id in causes.iter().rev() {
        let mandate = deletion(cx.kv, chat, id)?.and_then(|row| Mandate::read(&row.statement).ok());
        if let Some(cause) = mandate.as_ref().map(cause_of).filter(|it| *it != Cause::Unsigned) {
            return Ok(cause);
        }
    }
    Ok(Cause::Unsigned)
}

/// Notes that no deletion opens a key that waits for its replacement.
pub(super) fn note_unopened(cx: &mut Context<'_>, key: &KeyRef) -> KvResult<Reply> {
    if let Some((epoch, _)) = read::epoch_of(cx.kv, key)?
        && let Some(pending) = cx.rekey(&key.chat, epoch)?.pending
    {
        let cause = newest_cause(cx, &key.chat, &pending.causes)?;
        cx.await_statement(&key.chat, epoch, cause)?;
    }
    Ok(Reply::Done)
}

pub(super) fn refuses_statement(outcome: Option<&EraseOutcome>) -> bool {
    matches!(outcome, Some(EraseOutcome::Kept(KeptReason::Statement(_))))
}

/// Notes that the custodians who refuse to destroy a retired key could open it together.
pub(super) fn note_refusal(
    cx: &mut Context<'_>,
    id: &RetiredKeyId,
    row: &RetiredRow,
) -> KvResult<()> {
    let found = id.epoch.content().zip(read::policy(cx.kv, &row.policy)?);
    let Some((epoch, (policy, _))) = found.filter(|_| !row.is_orphan) else { return Ok(()) };
    let mut refusing = BTreeSet::new();
    for custodian in policy.custodians() {
        if refuses_statement(answer(cx.kv, &id.key_id, &custodian)?.as_ref()) {
            refusing.insert(custodian);
        }
    }
    let is_in_use = read::current_key(cx.kv, &id.chat, epoch)?.is_some();
    if is_in_use && policy.satisfied_by(&refusing) && has_level_4(cx.kv)? {
        let cause = newest_cause(cx, &id.chat, &row.causes)?;
        cx.await_statement(&id.chat, epoch, cause)?;
    }
    Ok(())
}
