//! Queries about the statements of an account, which may have several branches.

use crate::state::chains::STATEMENTS_BYTES_MAX;
use crate::state::rows::{self, LinkRow};
use crate::state::view;
use quorate_authz::chain::{ChainId, SequenceError, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    self, AccountHistory, AccountPayload, IdentityContext, IdentityRefusal, account_id,
};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, DeploymentId, StatementHash, WallMs};
use std::collections::BTreeMap;

pub fn account_history(kv: &dyn KvRead, id: &AccountId) -> Result<Option<AccountHistory>, KvError> {
    rows::get(kv, &rows::history_key(id))
}

/// Returns the account as it would be with this statement, or the refusal. Changes nothing.
pub fn check_account_statement(
    kv: &dyn KvRead,
    deployment: &DeploymentId,
    now_ms: WallMs,
    source: Source,
    statement: &Envelope,
) -> Result<Result<AccountHistory, IdentityRefusal>, KvError> {
    let waits = view::roster(kv)?.and_then(|roster| roster.waits().recovery_ms);
    let ctx = IdentityContext {
        deployment,
        now_ms,
        source,
        authorities: &rows::authorities(kv)?,
        home_entities: &rows::home_entities(kv)?.into_values().collect(),
        recovery_wait_ms: waits.unwrap_or(identity::RECOVERY_WAIT_MS),
    };
    Ok(match statement.read("account statement") {
        Err(e) => Err(e.into()),
        Ok(AccountPayload::Genesis(_)) => match account_history(kv, &account_id(statement))? {
            // The id is the hash of the genesis statement, so this is a repetition.
            Some(_) => Err(SequenceError::AlreadyApplied { number: 0 }.into()),
            None => identity::genesis(statement, &ctx).map(|(_, history)| history),
        },
        Ok(AccountPayload::Statement(s)) => match account_history(kv, &s.account)? {
            Some(history) => identity::advance(&history, statement, &ctx),
            // Anybody can ask, so the answer must not reveal whether an account exists.
            None => Err(IdentityRefusal::Stranger),
        },
    })
}

/// Returns an accepted statement, from any branch.
pub fn account_link(
    kv: &dyn KvRead,
    id: &AccountId,
    hash: &StatementHash,
) -> Result<Option<LinkRow>, KvError> {
    let history = account_history(kv, id)?;
    let position = history.and_then(|history| history.hashes().position(|h| h == *hash));
    position.map(|n| link_at(kv, id, n)).transpose()
}

/// Returns the branch of the account's tip from number `from` on, up to [`STATEMENTS_BYTES_MAX`].
pub fn account_branch(
    kv: &dyn KvRead,
    history: &AccountHistory,
    from: u64,
) -> Result<Vec<Envelope>, KvError> {
    let positions: BTreeMap<StatementHash, usize> = history.hashes().zip(0..).collect();
    let branch = history.branch(&history.head.hash);
    let branch = branch.ok_or_else(|| KvError("an account's tip has no genesis".into()))?;
    let (mut out, mut bytes) = (Vec::new(), 0);
    for hash in branch.hashes().skip(usize::try_from(from).unwrap_or(usize::MAX)) {
        let envelope = link_at(kv, &history.account, positions[&hash])?.envelope;
        let signatures = envelope.signatures.iter().map(|s| s.key.len() + s.signature.len());
        bytes += envelope.payload.len() + signatures.sum::<usize>();
        if bytes > STATEMENTS_BYTES_MAX {
            break;
        }
        out.push(envelope);
    }
    Ok(out)
}

fn link_at(kv: &dyn KvRead, id: &AccountId, position: usize) -> Result<LinkRow, KvError> {
    let row = rows::get(kv, &rows::link_key(&ChainId::Account(*id), position as u64))?;
    row.ok_or_else(|| KvError("a statement of an account is missing".into()))
}
