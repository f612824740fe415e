//! Checks and stores deletion statements, and obtains keys under their mandates. Nothing is erased.

use crate::context::blocking;
use crate::data_keys::collect::{Authority, KeySplit, UnleasedKey, gather, new_lease_key};
use crate::error::{OperationError, Result, invalid, not_found, rejected, unavailable};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use quorate_authz::deletion::{Mandate, MandateRefusal};
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::message;
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::types::{ChatId, DeploymentId, KeyId, MessageId, StatementHash};
use quorate_home::command::{RecordDeletion, Reply};
use quorate_home::quorum::NoQuorum;
use quorate_home::rows::RecordRow;
use quorate_home::{Command, read};
use quorate_http::home_api::HomeError;
use quorate_protocol::api::{CheckedEpoch, Deletion, SubmitDeletion};
use quorate_protocol::peer::{KeyRef, Refusal};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Attempts to obtain keys. Each needs a new lease key, because a custodian answers each only once.
const ATTEMPTS_MAX: usize = 2;

impl LeaderOperation for SubmitDeletion {
    type Reply = Deletion;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    /// Stores the statement and, on request, tests that its mandate opens the messages.
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, request, shard) = (self.chat, self.body, &leader.shard);
        let who = leader.writer(chat).await?;
        let statement = Envelope::from(&request.statement);
        let mandate = Mandate::read(&statement).map_err(refused)?;
        let d = mandate.deletion();
        if d.chat != chat {
            return Err(invalid(format!("the statement is about chat {}", d.chat)));
        }
        if (d.account, d.device) != (who.account(), *who.grant.device()) {
            return Err(invalid("the statement and the grant are signed by different devices"));
        }
        let command = RecordDeletion {
            deployment: leader.config.deployment,
            home: leader.config.home.clone(),
            statement,
            account: who.account(),
            device: who.public,
        };
        let (index, reply) = shard.propose(Command::RecordDeletion(command)).await?;
        let (at_ms, repeated) = match reply {
            Reply::DeletionRecorded { at_ms, repeated } => (at_ms, repeated),
            Reply::NotFound => {
                return Err(not_found(format!(
                    "a message that the statement names in chat {chat}"
                )));
            }
            other => return Err(rejected("deletion", other)),
        };
        let checked =
            if request.check { Some(check(leader, chat, &mandate.id()).await?) } else { None };
        let shown = Deletion {
            id: mandate.id().to_string(),
            messages: d.messages.len() as u64,
            epochs: d.epochs.clone(),
            recorded_ms: at_ms,
            mandate_ends_ms: d.ends_ms(),
            repeated,
            checked,
        };
        Ok((index, shown))
    }
}

fn refused(why: MandateRefusal) -> OperationError {
    OperationError::Home(HomeError::Statement {
        code: why.code().to_owned(),
        reason: why.text().to_owned(),
    })
}

/// Decrypts and discards the messages of a stored statement. Uses one of the mandate's releases.
async fn check(leader: &Leader, chat: ChatId, id: &StatementHash) -> Result<Vec<CheckedEpoch>> {
    let row = leader.shard.view(|kv| read::deletion(kv, &chat, id))?;
    let row = row.ok_or_else(|| not_found(format!("deletion {id} of chat {chat}")))?;
    let mandate = Mandate::read(&row.statement).map_err(refused)?;
    let d = mandate.deletion();
    let opened = obtain(leader, &mandate).await?;
    let records = leader.shard.view(|kv| {
        let row = |id: &MessageId| Ok(read::record(kv, &chat, *id)?.map(|row| (*id, row)));
        d.messages.iter().map(row).collect::<Result<Vec<_>, _>>()
    })?;
    let deployment = leader.config.deployment;
    blocking(move || open_named(deployment, chat, records, opened)).await.map_err(unavailable)?
}

/// Counts the records that each key decrypts. Records edited into another epoch are skipped.
fn open_named(
    deployment: DeploymentId,
    chat: ChatId,
    records: Vec<Option<(MessageId, RecordRow)>>,
    opened: Vec<(KeyId, UnleasedKey)>,
) -> Result<Vec<CheckedEpoch>> {
    let mut out = Vec::with_capacity(opened.len());
    for (key_id, one) in opened {
        let keys = Subkeys::derive(&one.data_key);
        let mut messages = 0;
        let of_it = records.iter().flatten().filter(|(_, r)| r.key_id == key_id);
        for (id, row) in of_it {
            message::open(&keys, &row.binding(deployment, chat, *id), &row.sealed)
                .map_err(|e| HomeError::Corrupt { chat, message: *id, detail: e.to_string() })?;
            messages += 1;
        }
        let custodians = one.releases.iter().map(|(c, _)| c.to_string()).collect();
        out.push(CheckedEpoch { epoch: one.epoch, messages, custodians });
    }
    Ok(out)
}

/// Obtains the keys of all epochs in the mandate, without leasing them.
async fn obtain(leader: &Leader, mandate: &Mandate) -> Result<Vec<(KeyId, UnleasedKey)>> {
    let d = mandate.deletion();
    let chat = d.chat;
    let mut wanted = BTreeSet::new();
    for epoch in &d.epochs {
        let row = leader.shard.view(|kv| read::epoch(kv, &chat, *epoch))?;
        let row = row.ok_or_else(|| unavailable(format!("chat {chat} has no epoch {epoch}")))?;
        wanted.insert(KeyRef { chat, key_id: row.key_id });
    }
    let authority = Authority::Mandate(Arc::new(mandate.envelope().clone()));
    let mut opened = Vec::with_capacity(wanted.len());
    for attempt in 1..=ATTEMPTS_MAX {
        let found: Result<_> = wanted.iter().map(|key| KeySplit::load(leader, *key)).collect();
        let found = found.map_err(unavailable)?;
        for (split, quorum) in gather(leader, new_lease_key(), authority.clone(), found).await {
            match quorum {
                Ok(quorum) => {
                    let key = split.combine(leader, &quorum).await;
                    opened.push((split.key.key_id, key.map_err(OperationError::without_retry)?));
                    wanted.remove(&split.key);
                }
                Err(e) if attempt < ATTEMPTS_MAX && answer_lost(&e) => {}
                Err(e) => return Err(e.into()),
            }
        }
        if wanted.is_empty() {
            break;
        }
    }
    opened.sort_by_key(|(_, one)| one.epoch);
    Ok(opened)
}

/// Whether a custodian had already released a share under this lease key, which never arrived.
fn answer_lost(e: &NoQuorum) -> bool {
    let used = Refusal::Mandate(MandateRefusal::LeaseKeyUsed);
    e.refused.iter().any(|(_, why)| *why == used)
}
