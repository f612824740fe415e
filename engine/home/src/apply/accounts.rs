//! Gives each number of an account's chain to one statement, and closes accounts.
//!
//! The custodians store the chain. The shard keeps only the newest statement, so that a new leader
//! can deliver it before it accepts another.

use crate::apply::context::Context;
use crate::apply::deletions;
use crate::command::{NumberedStatement, Reply};
use crate::deletion::rows::Timer;
use crate::read;
use crate::rows::table::CLOSURES;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::pending::kept_until_ms;
use quorate_authz::identity::AccountPayload;
use quorate_core::types::{AccountId, ChatId, StatementHash};
use quorate_protocol::code::StatementCode;

/// Chats that one closing command updates.
const CHATS_PER_COMMAND: usize = 16;

pub(super) fn assign_number(cx: &mut Context<'_>, c: &NumberedStatement) -> KvResult<Reply> {
    let Ok(AccountPayload::Statement(s)) = c.statement.envelope.read("account statement") else {
        return Ok(Reply::invalid("not a later statement of an account"));
    };
    let (number, hash) = (s.number, StatementHash(c.statement.envelope.hash()));
    if let Some((taken, newest)) = read::account_statement(cx.kv, &s.account)? {
        let newest = StatementHash(newest.envelope.hash());
        if newest == hash {
            return Ok(Reply::Chained { number, hash, repeated: true });
        }
        if number <= taken && c.replaces != Some(newest) {
            let why = format!("another statement has number {number}; sign the change again");
            return Ok(Reply::refused(StatementCode::Fork, why, Some(taken)));
        }
    }
    table::ACCOUNT_STATEMENT.put(cx.kv, s.account, &(number, c.statement.clone()))?;
    Ok(Reply::Chained { number, hash, repeated: false })
}

/// Records that the custodians closed an account, and updates some of its chats.
pub(super) fn close(cx: &mut Context<'_>, account: &AccountId) -> KvResult<Reply> {
    CLOSURES.close(cx.kv, account)?;
    for (_, chat) in table::ACCOUNT.under(account).keys(cx.kv, CHATS_PER_COMMAND)? {
        table::ACCOUNT.delete(cx.kv, (account, chat))?;
        CLOSURES.update(cx.kv, &chat, account)?;
        deletions::unseen::note_lost_reader(cx, &chat)?;
        end_if_orphaned(cx, &chat)?;
        if cx.is_step_full() {
            break;
        }
    }
    deletions::remove::drop_account_rows(cx, account)?;
    Ok(Reply::Done)
}

/// Ends a chat that no open account can read any more, and that nobody can join.
pub(super) fn end_if_orphaned(cx: &mut Context<'_>, chat: &ChatId) -> KvResult<Reply> {
    if read::is_orphaned(cx.kv, chat)? {
        match kept_until_ms(table::LAST_REMOVAL.get(cx.kv, chat)?, cx.now) {
            Some(until_ms) => Timer::Orphaned(*chat).start(cx.kv, until_ms)?,
            None => deletions::end_chat(cx, chat, None)?,
        }
    }
    Ok(Reply::Done)
}
