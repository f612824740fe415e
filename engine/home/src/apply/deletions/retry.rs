//! Stores a new statement for a deletion that a custodian has cancelled or refused.
//!
//! It deletes nothing at the home. Custodians check the signer's rights when the home presents it.

use super::{check_signer, refused};
use crate::apply::context::Context;
use crate::command::{RecordDeletion, Reply};
use crate::deletion::pending::pending_deletion;
use crate::deletion::read::deletion_for;
use crate::quota::{self, DEPOSIT_BYTES};
use crate::rows::{KvResult, table};
use quorate_authz::deletion::{Deletion, Mandate};
use quorate_core::types::StatementHash;
use quorate_protocol::code::StatementCode;

/// Statements that are kept for one account in one chat. Further ones need quota.
const RETRIES_MAX: usize = 8;

pub(super) fn retry(
    cx: &mut Context<'_>,
    hash: StatementHash,
    c: &RecordDeletion,
) -> KvResult<Reply> {
    let mandate = Mandate::read(&c.statement).and_then(|m| check_signer(cx, c, &m).map(|()| m));
    let mandate = match mandate {
        Ok(mandate) => mandate,
        Err(why) => return Ok(refused(why)),
    };
    let new = mandate.deletion();
    let Some(row) = deletion_for(cx.kv, &new.chat, new.account, hash)? else {
        return Ok(Reply::NotFound);
    };
    if pending_deletion(cx.kv, &new.chat, hash)?.is_some() {
        let why = "a pending deletion needs no retry, and a cancelled one needs a new deletion";
        return Ok(Reply::refused(StatementCode::Form, why, None));
    }
    // A retry opens no key, so its dates and rounds mean nothing.
    let Deletion { account, device, old, at_ms, nonce, .. } = *new;
    let is_same = |first: Mandate| {
        let (first, epochs) = (first.deletion().clone(), new.epochs.clone());
        let names_same = first.epoch_numbers().eq(new.epoch_numbers());
        names_same
            && *new == Deletion { account, device, epochs, old, at_ms, nonce, retry: true, ..first }
    };
    if !Mandate::read(&row.statement).is_ok_and(is_same) {
        let why = "add \"retry\": true to the statement, and keep what it deletes and its epochs";
        return Ok(Reply::refused(StatementCode::Form, why, None));
    }
    let chat = new.chat;
    let earlier = table::RETRIED_DELETION.under((chat, account)).raw(cx.kv, RETRIES_MAX)?;
    if earlier.len() == RETRIES_MAX
        && let Some(why) = quota::refusal(cx.kv, &account, 0)?
    {
        return Ok(Reply::Forbidden(why));
    }
    cx.pay(&account, DEPOSIT_BYTES)?;
    table::RETRIED_DELETION.put(cx.kv, (chat, account, at_ms, mandate.id()), &c.statement)?;
    let newest_first = table::RETRIED_DELETION.under((chat, account)).reverse();
    if let Some(oldest) = newest_first.keys(cx.kv, RETRIES_MAX + 1)?.get(RETRIES_MAX) {
        table::RETRIED_DELETION.delete(cx.kv, oldest)?;
    }
    Ok(Reply::Done)
}
