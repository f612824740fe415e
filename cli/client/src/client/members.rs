//! Changes of a chat's members, which race with each other for the chain's next number.

use super::{Client, ClientError};
use crate::accounts::Tip;
use quorate_authz::membership::{ADD_MANY_MAX, ChatChange};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, ChatId, EpochNo, StatementHash};
use quorate_protocol::api::{
    ChatKindName, GetChatTip, PostStatement, StatementAcks, SubmitChatStatement, TipQuery,
};
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_protocol::operation::Operation;
use std::time::Duration;
use tokio::time::Instant;

/// How long a change is signed again while other changes win.
const RACE_MAX: Duration = Duration::from_secs(60);
/// Growth of the longest pause with each lost race.
const PAUSE_STEP_MS: u64 = 10;
const PAUSE_MS_MAX: u64 = 1_000;
/// Conflicts in a row at one tip. Nobody wins those, so waiting does not help.
const STALLS_MAX: u32 = 3;

/// Decides whether to sign a change again after another statement took its number.
#[derive(Debug, Default)]
pub struct Races {
    began: Option<Instant>,
    lost: u64,
    last_tip: Option<Tip>,
    stalls: u32,
}

impl Races {
    /// Returns `true` after a random pause, if `error` is a lost race for the number after `tip`.
    ///
    /// It gives up after a minute, or when the tip stays the same.
    pub async fn should_retry(&mut self, error: &ClientError, tip: Tip) -> bool {
        let is_race = matches!(
            code_of(error),
            Some(ErrorCode::Statement(StatementCode::Fork | StatementCode::Behind))
        );
        self.stalls = if self.last_tip.replace(tip) == Some(tip) { self.stalls + 1 } else { 0 };
        let is_late = self.began.get_or_insert_with(Instant::now).elapsed() >= RACE_MAX;
        if !is_race || is_late || self.stalls >= STALLS_MAX {
            return false;
        }
        self.lost += 1;
        let pause_ms = rand::random::<u64>() % (self.lost * PAUSE_STEP_MS).min(PAUSE_MS_MAX);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        true
    }
}

/// Divides accounts among `add_many` statements, and finds those that cannot be added.
#[derive(Debug)]
pub struct MemberBatches<'a> {
    /// The next batch is last.
    waiting: Vec<&'a [AccountId]>,
    /// The accounts that were left out, because they have blocked the signer.
    pub blockers: Vec<AccountId>,
    /// The ids that were left out, because no account has them.
    pub unknown: Vec<AccountId>,
}

impl<'a> MemberBatches<'a> {
    /// Starts with batches of the largest size.
    pub fn new(accounts: &'a [AccountId]) -> Self {
        let waiting = accounts.chunks(ADD_MANY_MAX).rev().collect();
        Self { waiting, blockers: Vec::new(), unknown: Vec::new() }
    }

    /// Returns the accounts for the next statement.
    pub fn pop(&mut self) -> Option<&'a [AccountId]> {
        self.waiting.pop()
    }

    /// Halves a batch that the home refused with `code`, or leaves out its only account.
    ///
    /// Returns false if the refusal is not about one of the accounts.
    pub async fn split(
        &mut self,
        (client, chat): (&Client, ChatId),
        batch: &'a [AccountId],
        code: &ErrorCode,
    ) -> bool {
        let left_out = match code {
            ErrorCode::Blocked => &mut self.blockers,
            // A chat that is gone has the same code as an account that does not exist.
            ErrorCode::NotFound if client.chat(&chat.to_string(), false).await.is_ok() => {
                &mut self.unknown
            }
            _ => return false,
        };
        match batch.split_at(batch.len() / 2) {
            ([], single) => left_out.extend(single),
            (first, second) => self.waiting.extend([second, first]),
        }
        true
    }
}

/// The result of [`Client::add_members`].
#[derive(Debug)]
pub struct AddedMembers {
    /// Each statement with its answers. Judge all: a hostile home could have withheld any of them.
    pub statements: Vec<(Tip, StatementAcks)>,
    /// The accounts that were left out, because they have blocked the signer.
    pub blockers: Vec<AccountId>,
    /// The ids that were left out, because no account has them.
    pub unknown: Vec<AccountId>,
}

fn code_of(error: &ClientError) -> Option<&ErrorCode> {
    match error {
        ClientError::Problem(problem) => Some(&problem.code),
        _ => None,
    }
}

impl Client {
    /// Asks the home for the tip that `change` must follow. Custodians notice a false answer.
    pub async fn tip_for(&self, chat: ChatId, change: &ChatChange) -> Result<Tip, ClientError> {
        // Only members can list members.
        if let ChatChange::Join { invite, .. } = *change {
            let query = TipQuery { invite, signed: false };
            let tip = self.call(&GetChatTip { chat, query }).await?;
            return Ok((tip.number, tip.hash));
        }
        let page = self.members(&chat.to_string(), None, 1).await?;
        Ok((page.number, page.hash))
    }

    /// Signs and submits a change of a chat, and signs it again while it loses [`Races`].
    ///
    /// A join by an invite needs the invite's key. Returns the statement's tip and the custodians'
    /// answers, for [`TrustedCustodians::judge`](crate::accounts::TrustedCustodians::judge).
    pub async fn change_chat(
        &self,
        chat: ChatId,
        change: &ChatChange,
        invite: Option<&SigningKey>,
    ) -> Result<(Tip, StatementAcks), ClientError> {
        let signer = self.signer().ok_or(ClientError::NoKeystore)?;
        let mut races = Races::default();
        loop {
            let tip = self.tip_for(chat, change).await?;
            let statement = signer.chat_statement(chat, tip, change.clone(), invite);
            let body = PostStatement { statement: (&statement).into() };
            let error = match self
                .call(&SubmitChatStatement { chat, query: Default::default(), body })
                .await
            {
                Ok(acks) => return Ok(((tip.0 + 1, StatementHash(statement.hash())), acks)),
                Err(error) => error,
            };
            if !races.should_retry(&error, tip).await {
                return Err(error);
            }
        }
    }

    /// Joins a public chat, with the right to read all that it has made public.
    pub async fn join(&self, chat: ChatId) -> Result<(Tip, StatementAcks), ClientError> {
        let tip = self.call(&GetChatTip { chat, query: TipQuery::default() }).await?;
        let join = ChatChange::Join { invite: None, from_epoch: tip.public_from.unwrap_or(0) };
        self.change_chat(chat, &join, None).await
    }

    /// Adds any number of distinct accounts as members, who may read from `from_epoch` on.
    ///
    /// With `history` they get as much as the signer has, and otherwise nothing that was sent before.
    /// It skips members, so repeat it after a failure.
    pub async fn add_members(
        &self,
        chat: ChatId,
        accounts: &[AccountId],
        from_epoch: EpochNo,
        history: bool,
    ) -> Result<AddedMembers, ClientError> {
        let (mut batches, mut statements) = (MemberBatches::new(accounts), Vec::new());
        while let Some(batch) = batches.pop() {
            let change = ChatChange::AddMany { accounts: batch.to_vec(), from_epoch, history };
            match self.change_chat(chat, &change, None).await {
                Err(ClientError::Problem(p)) => {
                    if !batches.split((self, chat), batch, &p.code).await {
                        return Err(ClientError::Problem(p));
                    }
                }
                result => statements.push(result?),
            }
        }
        Ok(AddedMembers { statements, blockers: batches.blockers, unknown: batches.unknown })
    }

    /// Calls an operation that writes to `chat`. A subscriber of a group joins it for that.
    pub(super) async fn call_as_member<O: Operation>(
        &self,
        chat: ChatId,
        operation: &O,
    ) -> Result<O::Reply, ClientError> {
        let refusal = match self.call(operation).await {
            Err(error) if code_of(&error) == Some(&ErrorCode::Subscriber) => error,
            result => return result,
        };
        if !Box::pin(self.join_if_group(chat)).await? {
            return Err(refusal);
        }
        self.call(operation).await
    }

    /// Joins a chat unless it is a channel, where a new member could not write either.
    async fn join_if_group(&self, chat: ChatId) -> Result<bool, ClientError> {
        if self.chat(&chat.to_string(), false).await?.kind != ChatKindName::Group {
            return Ok(false);
        }
        // Another write of this account may have joined meanwhile.
        let joined = ErrorCode::Statement(StatementCode::AlreadyMember);
        match self.join(chat).await {
            Err(error) if code_of(&error) != Some(&joined) => Err(error),
            _ => Ok(true),
        }
    }
}
