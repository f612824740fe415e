//! Gives each number of an account's chain to one statement.
//!
//! The custodians store the chain. The shard keeps only the newest statement, so that a new leader
//! can deliver it before it accepts another.

use crate::apply::context::Context;
use crate::command::{NumberedStatement, Reply};
use crate::read;
use crate::rows::{self, KvResult, table};
use quorate_authz::identity::AccountPayload;
use quorate_core::types::StatementHash;

pub(super) fn assign_number(cx: &mut Context<'_>, c: &NumberedStatement) -> KvResult<Reply> {
    let Ok(AccountPayload::Statement(s)) = c.statement.read("account statement") else {
        return Ok(Reply::invalid("not a later statement of an account"));
    };
    let (number, hash) = (s.number, StatementHash(c.statement.hash()));
    if let Some((taken, newest)) = read::account_statement(cx.kv, &s.account)? {
        let newest = StatementHash(newest.hash());
        if newest == hash {
            return Ok(Reply::Chained { number, hash, repeated: true });
        }
        if number <= taken && c.replaces != Some(newest) {
            let why = format!("another statement has number {number}; sign the change again");
            return Ok(Reply::refused("fork", why, Some(taken)));
        }
    }
    let key = rows::key(table::ACCOUNT_STATEMENT, &[&s.account.0]);
    rows::put(cx.kv, &key, &(number, &c.statement))?;
    Ok(Reply::Chained { number, hash, repeated: false })
}
