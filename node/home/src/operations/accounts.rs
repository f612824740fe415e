//! Orders the statements of an account at its shard, and relays them to the custodians.
//!
//! Authorities and expired devices have no grant, so a statement's signatures authenticate it. The
//! custodians check them, without a log entry, before the shard stores anything. They refuse a change
//! that needs the account's own home at any other, so two homes never number conflicting ones.

use crate::deletion::await_hand_over;
use crate::error::{OperationError, Result, invalid, no_quorum, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::relay::{StatementReplies, broadcast, check_account_statement};
use quorate_authz::chain::most_reported;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountPayload, AccountStatement, IdentityRefusal};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::types::{AccountId, DeploymentId, StatementHash};
use quorate_home::command::{NumberedStatement, Reply};
use quorate_home::{Command, read};
use quorate_protocol::api::StatementAcks;
use quorate_protocol::peer::{ChainId, StatementRefused};
use serde::{Deserialize, Serialize};

/// A statement with valid signatures, by keys that are not checked yet.
#[derive(Clone, Serialize, Deserialize)]
pub struct NumberAccountStatement {
    signed: Envelope,
    pub payload: AccountStatement,
}

impl NumberAccountStatement {
    pub fn parse(deployment: &DeploymentId, account: AccountId, signed: Envelope) -> Result<Self> {
        let malformed = |e| invalid(format!("malformed statement: {e}"));
        let payload = signed.read("account statement").map_err(malformed)?;
        let AccountPayload::Statement(payload) = payload else {
            return Err(invalid("an identity authority submits a genesis to the custodians"));
        };
        if payload.account != account {
            return Err(invalid(format!("the statement is about account {}", payload.account)));
        }
        signed.signers(SIGN_ACCOUNT, deployment).map_err(malformed)?;
        Ok(Self { signed, payload })
    }

    async fn check(&self, leader: &Leader) -> StatementReplies {
        check_account_statement(&leader.cx, self.payload.account, &self.signed).await
    }

    /// Whether the statement was relayed before.
    ///
    /// One custodian's word is not enough: it would get the signatures of any change by claiming it.
    fn is_repetition(&self, leader: &Leader, checked: &StatementReplies) -> Result<bool> {
        let newest = leader.shard.view(|kv| read::account_statement(kv, &self.payload.account))?;
        let is_numbered = newest.is_some_and(|(_, newest)| newest.hash() == self.signed.hash());
        // Revocations and vetoes need no number, and can bypass the home.
        let may_be_known = is_numbered || self.payload.change.restricts();
        Ok(checked.is_vouched(&leader.cx.current_policy())
            || (may_be_known && checked.has_holder()))
    }

    async fn commit(&self, leader: &Leader, replaces: Option<StatementHash>) -> Result<Reply> {
        let numbered = NumberedStatement { statement: self.signed.clone(), replaces };
        Ok(leader.shard.propose(Command::AccountStatement(numbered)).await?.1)
    }

    /// Relays the statement if it follows the custodians' tip and its number is free.
    async fn append(&self, leader: &Leader) -> Result<StatementAcks> {
        let AccountStatement { account, previous, .. } = self.payload;
        let (chain, policy) = (ChainId::Account(account), &leader.cx.current_policy());
        let _turn = leader.locks.accounts.get(account).lock_owned().await;
        let newest = leader.shard.view(|kv| read::account_statement(kv, &account))?;
        // The statement before this one may have reached only some custodians. If it is not their
        // tip even after this delivery, they refuse it, and its number is free again. Renewals
        // through other homes may lie between the two.
        let mut replaces = None;
        if let Some((_, statement)) = newest {
            broadcast(&leader.access, chain, &statement).await;
            replaces = Some(StatementHash(statement.hash()));
        }
        let checked = self.check(leader).await;
        if !self.is_repetition(leader, &checked)? {
            if !policy.satisfied_by(&checked.accepted()) {
                return Err(refused(leader, checked));
            }
            let tips = checked.acks.values().map(|tip| (tip.number, tip.hash));
            if most_reported(tips).map(|(_, hash)| hash) != Some(previous.0) {
                return Err(StatementRefused::from(&IdentityRefusal::Outdated).into());
            }
            match self.commit(leader, replaces).await? {
                Reply::Chained { .. } => {}
                other => return Err(rejected("statement", other)),
            }
        }
        self.relay(leader).await
    }

    async fn relay(&self, leader: &Leader) -> Result<StatementAcks> {
        let replies =
            broadcast(&leader.access, ChainId::Account(self.payload.account), &self.signed).await;
        replies.into_reply(&leader.cx.active_policy(), !self.payload.change.restricts())
    }
}

impl LeaderOperation for NumberAccountStatement {
    type Reply = StatementAcks;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Account(self.payload.account)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        // Checked before the account's lock, so that strangers cannot delay its owner.
        let checked = self.check(leader).await;
        if !self.is_repetition(leader, &checked)? {
            if checked.acks.is_empty() {
                return Err(refused(leader, checked));
            }
            if !self.payload.change.restricts() {
                return Ok((0, self.append(leader).await?));
            }
            // A revocation or veto waits for no other statement, and is relayed even if its number
            // is taken. Otherwise a stolen device could keep taking the next number.
            self.commit(leader, None).await?;
        }
        Ok((0, self.relay(leader).await?))
    }
}

/// Reports a check that too few custodians passed. Nobody has got the statement.
fn refused(leader: &Leader, checked: StatementReplies) -> OperationError {
    let (policy, accepted) = (leader.cx.current_policy(), checked.accepted());
    // A refusal is not the reason if the silent custodians could still outvote it.
    match checked.refusal().filter(|_| !policy.satisfied_by(&(&accepted | &checked.silent))) {
        Some(why) => why.into(),
        None => no_quorum(&policy, accepted, checked.silent).into(),
    }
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
