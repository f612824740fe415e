//! Orders the statements of an account at its shard, and relays them to the custodians.
//!
//! Authorities and expired devices have no grant, so a statement's signatures authenticate it. The
//! custodians check them, without a log entry, before the shard stores anything. They refuse a change
//! that needs the account's own home at any other, so two homes never number conflicting ones.

use crate::deletion::await_hand_over;
use crate::error::{OperationError, Result, invalid, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::relay::{Purpose, StatementReplies, broadcast, collect, share_acks};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountPayload, AccountStatement};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::types::{AccountId, DeploymentId, StatementHash};
use quorate_home::command::{NumberedStatement, Reply};
use quorate_home::rows::table;
use quorate_home::statements::{is_deliverable, is_replaceable};
use quorate_home::{Command, read};
use quorate_protocol::api::StatementAcks;
use quorate_protocol::peer::{ChainId, Vouched};
use serde::{Deserialize, Serialize};

/// A statement with valid signatures, by keys that are not checked yet.
#[derive(Clone, Serialize, Deserialize)]
pub struct NumberAccountStatement {
    account: AccountId,
    signed: Vouched,
    /// `None` for a revocation or veto, which gets no number.
    pub payload: Option<AccountStatement>,
}

impl NumberAccountStatement {
    pub fn parse(deployment: &DeploymentId, account: AccountId, signed: Envelope) -> Result<Self> {
        let malformed = |e| invalid(format!("malformed statement: {e}"));
        let (about, payload) = match signed.read("account statement").map_err(malformed)? {
            AccountPayload::Statement(s) => (s.account, Some(s)),
            AccountPayload::Restriction(r) => (r.account, None),
            AccountPayload::Genesis(_) => {
                return Err(invalid("an identity authority submits a genesis to the custodians"));
            }
        };
        if about != account {
            return Err(invalid(format!("the statement is about account {about}")));
        }
        signed.signers(SIGN_ACCOUNT, deployment).map_err(malformed)?;
        Ok(Self { account, signed: signed.into(), payload })
    }

    async fn check(&self, leader: &Leader) -> StatementReplies {
        collect(&leader.cx, Purpose::Vouch, ChainId::Account(self.account), &self.signed).await
    }

    /// Fails unless a quorum vouches for the statement.
    async fn collect_vouchers(&self, leader: &Leader) -> Result<StatementReplies> {
        let checked = self.check(leader).await;
        match leader.cx.current_policy().satisfied_by(&checked.accepted()) {
            true => Ok(checked),
            false => Err(too_few(leader, checked)),
        }
    }

    /// Queues the account's newest statement for the custodians that have not signed it.
    async fn queue_for_others(&self, leader: &Leader, replies: &StatementReplies) -> Result<()> {
        let (chain, hash) =
            (ChainId::Account(self.account), StatementHash(self.signed.envelope.hash()));
        let newest = leader.shard.view(|kv| read::account_statement(kv, &self.account))?;
        // Anybody can repeat a statement, and that must cause no write.
        let mut unsigned = replies.unsigned();
        unsigned.retain(|id| {
            leader.shard.view(|kv| table::UNDELIVERED.get(kv, (id, chain))).ok() != Some(Some(hash))
        });
        if !unsigned.is_empty() && newest.is_some_and(|(_, s)| s.envelope.hash() == hash.0) {
            leader.shard.propose(Command::StatementsRelayed(vec![(chain, hash, unsigned)])).await?;
        }
        Ok(())
    }

    /// Commits the statement unless it has its number already. Returns it with its vouchers.
    async fn assign_number(&self, leader: &Leader, number: u64) -> Result<Vouched> {
        let (policy, now_ms) = (&leader.cx.current_policy(), leader.cx.clock.wall());
        let envelope = self.signed.envelope.clone();
        let newest = leader.shard.view(|kv| read::account_statement(kv, &self.account))?;
        let rival = newest.filter(|(taken, _)| number <= *taken).map(|(_, rival)| rival);
        if let Some(same) = rival.as_ref().filter(|rival| rival.envelope == envelope)
            && is_deliverable(&envelope, now_ms)
        {
            return Ok(same.clone());
        }
        let (mut checked, mut replaces) = (self.collect_vouchers(leader).await?, None);
        let holders = checked.acks().map(|ack| ack.custodian.clone()).collect();
        let is_repeated = policy.satisfied_by(&holders);
        // If custodians still vouch after they got the rival, it is not their tip.
        if let Some(rival) = rival.filter(|_| !is_repeated) {
            let mut informed = checked.accepted();
            if is_deliverable(&rival.envelope, now_ms) {
                let sent = broadcast(&leader.access, ChainId::Account(self.account), &rival).await;
                checked = self.collect_vouchers(leader).await?;
                informed = &checked.accepted() - &sent.silent;
            }
            replaces = is_replaceable(policy, &rival.envelope, &informed, now_ms)
                .then(|| StatementHash(rival.envelope.hash()));
        }
        let statement = Vouched { envelope, vouchers: checked.vouchers().cloned().collect() };
        if is_repeated {
            return Ok(statement);
        }
        let numbered = NumberedStatement { statement: statement.clone(), replaces };
        match leader.shard.propose_checked(Command::AccountStatement(numbered)).await?.1 {
            Reply::Chained { .. } => Ok(statement),
            other => Err(rejected("statement", other)),
        }
    }
}

impl LeaderOperation for NumberAccountStatement {
    type Reply = StatementAcks;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Account(self.account)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let statement = match &self.payload {
            Some(s) => Box::pin(self.assign_number(leader, s.number)).await?,
            None => {
                // The check keeps strangers from causing log entries.
                let checked = self.check(leader).await;
                if checked.accepted().is_empty() {
                    return Err(too_few(leader, checked));
                }
                self.signed.clone()
            }
        };
        let chain = ChainId::Account(self.account);
        let replies = broadcast(&leader.access, chain, &statement).await;
        if self.payload.is_none() {
            share_acks(&leader.cx, chain, statement.envelope, &replies).await;
        }
        if !replies.accepted().is_empty() {
            let queued = self.queue_for_others(leader, &replies).await;
            queued.map_err(|e| OperationError::Unknown(e.to_string()))?;
        } else if self.payload.is_none() && replies.silent.is_empty() {
            return Err(too_few(leader, replies));
        }
        Ok((0, replies.into_reply(&leader.cx.active_policy(), self.payload.is_some())?))
    }
}

/// Reports a statement that too few custodians accept. Any that has seen it can submit it again.
fn too_few(leader: &Leader, checked: StatementReplies) -> OperationError {
    let policy = leader.cx.current_policy();
    if checked.is_refused(&policy) { checked.into_error(&policy) } else { checked.into_unknown() }
}

/// Invalidates the cached standings of an account or chat at a shard's confirmed leader.
#[derive(Clone, Serialize, Deserialize)]
pub struct ForgetChain {
    pub shard: u32,
    pub chain: ChainId,
}

impl LeaderOperation for ForgetChain {
    type Reply = ();
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        leader.access.directory.forget(&self.chain);
        Ok((leader.index, ()))
    }
}

/// Runs [`await_hand_over`] at a shard's leader. It asks no custodian, so it needs no grant.
#[derive(Clone, Serialize, Deserialize)]
pub struct AwaitHandOver {
    pub shard: u32,
}

impl LeaderOperation for AwaitHandOver {
    type Reply = bool;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        Ok((leader.index, await_hand_over(&leader.cx, &leader.shard).await?))
    }
}
