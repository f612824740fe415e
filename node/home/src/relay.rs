//! Relays signed statements about chats and accounts to every custodian.

use crate::access::Access;
use crate::context::Context;
use crate::context::moves::ActivePolicy;
use crate::error::{Result, no_quorum, not_done, not_found};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_authz::chain::most_reported;
use quorate_authz::envelope::Envelope;
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, ChatId, CustodianId};
use quorate_home::command::{Reply, UndoStatement};
use quorate_home::{Command, read};
use quorate_http::home_api::HomeError;
use quorate_protocol::api::registry::{Account, Statement};
use quorate_protocol::api::{AccountChain, QuorumProblem, StatementAck, StatementAcks};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{
    ChainId, ChainRequest, CustodianRequest, SignedTip, StatementRefused, StatementRequest,
    to_custodian,
};
use quorate_protocol::request::Request;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Extra wait for slow custodians after enough others have accepted a statement.
const LATE_MS: u64 = 400;

/// Timeout for one custodian.
const STATEMENT_MS_MAX: u64 = 5_000;

/// Longest check that an account exists. A signer's reservation must outlast it.
const EXISTENCE_MS_MAX: u64 = 1_000;

/// Marks a chat's newest statement as confirmed if nobody refused it, or undoes it if all did.
pub(crate) async fn conclude(
    cx: &Context,
    undo: UndoStatement,
    replies: &StatementReplies,
    confirmed: &mut Option<u64>,
) -> Result<()> {
    let UndoStatement { chat, number, .. } = undo;
    if replies.is_stored_anywhere() {
        *confirmed = replies.lacking().is_empty().then_some(number);
    } else if let Some(why) = replies.refused_by_all() {
        tracing::info!(%chat, number, "undoing a statement that every custodian refused: {why}");
        let (_, reply) = cx.shard(&chat).propose(Command::UndoStatement(undo)).await?;
        if reply != Reply::Done {
            tracing::warn!(%chat, number, "could not undo the statement: {reply:?}");
        }
    }
    Ok(())
}

/// Ends a chat that its last open account has left. A custodian must have that statement.
pub(crate) async fn end_if_orphaned(cx: &Context, chat: ChatId) -> Result<()> {
    let shard = cx.shard(&chat);
    if shard.view(|kv| read::is_orphaned(kv, &chat))? {
        shard.propose(Command::EndIfOrphaned(chat)).await?;
    }
    Ok(())
}

/// The custodians' answers to one statement.
#[derive(Debug, Default)]
pub struct StatementReplies {
    /// Verified acknowledgements.
    pub acks: BTreeMap<CustodianId, SignedTip>,
    pub refused: BTreeMap<CustodianId, StatementRefused>,
    /// Custodians that timed out or sent an invalid answer.
    pub silent: BTreeSet<CustodianId>,
}

impl StatementReplies {
    pub fn accepted(&self) -> BTreeSet<CustodianId> {
        self.acks.keys().cloned().collect()
    }

    /// Returns the custodians that answered a check by saying that they have the statement.
    fn holders(&self) -> impl Iterator<Item = CustodianId> {
        self.refused
            .iter()
            .filter(|(_, why)| why.code == StatementCode::AlreadyApplied)
            .map(|(id, _)| id.clone())
    }

    /// Whether any custodian says that it has the statement. It may lie.
    pub fn has_holder(&self) -> bool {
        self.holders().next().is_some()
    }

    /// Whether the custodians that have the statement satisfy the policy or form a blocking set.
    pub fn is_vouched(&self, policy: &Policy) -> bool {
        let holders = self.holders().collect();
        policy.satisfied_by(&holders) || !policy.satisfied_by(&(&policy.custodians() - &holders))
    }

    /// Whether the accepting custodians both satisfy the policy and form a blocking set.
    fn is_effective(&self, policy: &Policy) -> bool {
        let accepted: BTreeSet<_> = self.holders().chain(self.accepted()).collect();
        policy.satisfied_by(&accepted) && !policy.satisfied_by(&(&policy.custodians() - &accepted))
    }

    /// Returns the custodians that answered without storing the statement.
    pub(crate) fn lacking(&self) -> BTreeSet<CustodianId> {
        self.refused
            .iter()
            .filter(|(_, why)| why.code != StatementCode::Unconfirmed)
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Whether any custodian has stored the statement, even without signing for it.
    pub(crate) fn is_stored_anywhere(&self) -> bool {
        !self.acks.is_empty()
            || self.refused.values().any(|why| why.code == StatementCode::Unconfirmed)
    }

    /// Returns a refusal if every custodian refused permanently.
    ///
    /// One that is behind may still accept. One that reports a fork may have the statement already.
    pub fn refused_by_all(&self) -> Option<&StatementRefused> {
        let refused = self.acks.is_empty() && self.silent.is_empty();
        let later = [StatementCode::Behind, StatementCode::Forked, StatementCode::Unconfirmed];
        let for_good = self.refused.values().all(|why| !later.contains(&why.code));
        self.refused.values().next().filter(|_| refused && for_good)
    }

    /// Returns the refusal with the most common code. Its reason lists those of all custodians.
    pub fn refusal(&self) -> Option<StatementRefused> {
        let count =
            |code: &StatementCode| self.refused.values().filter(|why| why.code == *code).count();
        let common = self.refused.values().max_by_key(|why| count(&why.code))?;
        let mut reason = "the custodians refused the statement".to_owned();
        for (custodian, why) in &self.refused {
            reason += &format!("\n  {custodian} refused ({}): {}", why.code, why.reason);
        }
        Some(StatementRefused { reason, ..common.clone() })
    }

    /// Answers a client whose statement was relayed. Fails unless it is known to be in force.
    ///
    /// That needs acknowledgements from a blocking set, and from a quorum if it `gives_access`.
    pub fn into_reply(self, active: &ActivePolicy, gives_access: bool) -> Result<StatementAcks> {
        let accepted = self.accepted();
        let others = |policy: &Policy| &(&policy.custodians() - &accepted) - &active.lost;
        let blocks = active.all().all(|policy| !policy.satisfied_by(&others(policy)));
        let opens = !gives_access || active.policy.satisfied_by(&accepted);
        if blocks && opens && !accepted.is_empty() {
            return Ok(self.to_api());
        }
        if let Some(why) = self.refusal().filter(|_| self.refused_by_all().is_some()) {
            return Err(why.into());
        }
        // The home keeps the statement, and a worker delivers it again.
        let state = match self.is_stored_anywhere() {
            true => "may be in force already",
            false => "may still take effect",
        };
        let names = |set: &BTreeSet<CustodianId>| set.iter().map(ToString::to_string).collect();
        let refused = self.refused.iter();
        let refused =
            refused.map(|(c, why)| (c.to_string(), format!("{} ({})", why.reason, why.code)));
        Err(HomeError::Quorum {
            detail: format!(
                "the statement {state}, but too few custodians confirmed it; submit it again"
            ),
            problem: QuorumProblem {
                answered: names(&accepted),
                refused: refused.collect(),
                unreachable: names(&self.silent),
                ..QuorumProblem::default()
            },
            outcome: quorate_core::types::Outcome::Unknown,
        }
        .into())
    }

    pub fn to_api(&self) -> StatementAcks {
        let refused = |(c, why): (&CustodianId, &StatementRefused)| {
            (c.to_string(), why.code.clone(), why.reason.clone())
        };
        StatementAcks {
            acks: self.acks.values().map(StatementAck::from).collect(),
            refused: self.refused.iter().map(refused).collect(),
            unreachable: self.silent.iter().map(ToString::to_string).collect(),
        }
    }
}

/// Sends a statement to every custodian, and invalidates affected lookups before and after.
pub async fn broadcast(access: &Access, chain: ChainId, statement: &Envelope) -> StatementReplies {
    access.directory.forget_affected(&chain, statement);
    let replies = submit_to_all(&access.cx, chain, statement).await;
    access.directory.forget_affected(&chain, statement);
    replies
}

/// Like [`broadcast`], but keeps the cache. Only for a genesis, which takes no right away.
pub async fn submit_to_all(cx: &Context, chain: ChainId, statement: &Envelope) -> StatementReplies {
    let submit = |id| async move { (submit_to(cx, &id, &chain, statement).await, id) };
    collect(&cx.active_policy(), submit).await
}

/// Asks every custodian whether it would accept a statement. `acks` has the tips of those that would.
///
/// They get no signatures. Otherwise one of them could pass on a statement that the home then refuses.
pub async fn check_account_statement(
    cx: &Context,
    account: AccountId,
    statement: &Envelope,
) -> StatementReplies {
    let request =
        &to_custodian::CheckAccountStatement(request_for(cx, &statement.without_signatures()));
    let chain = &ChainId::Account(account);
    let check =
        |id| async move { (ask(cx, &id, chain, request.clone(), STATEMENT_MS_MAX).await, id) };
    collect(&cx.active_policy(), check).await
}

/// Once enough have accepted, the rest get only [`LATE_MS`], since they can learn it from their peers.
///
/// Clients cannot know which of the charter's policies have keys, and want each one blocked. So the
/// custodians of unused policies are asked too, but only their acknowledgements count.
async fn collect<F>(active: &ActivePolicy, ask: impl Fn(CustodianId) -> F) -> StatementReplies
where
    F: Future<Output = (Option<StatementReply>, CustodianId)>,
{
    let all = &BTreeSet::from_iter(active.all().flat_map(|p| p.custodians())) - &active.lost;
    let mut replies = StatementReplies { silent: all.clone(), ..StatementReplies::default() };
    let listed = || active.charter.all().map(|named| &named.policy);
    let optional =
        &BTreeSet::from_iter(listed().flat_map(Policy::custodians)) - &active.charter.lost;
    let mut asked: FuturesUnordered<_> = all.union(&optional).cloned().map(ask).collect();
    let (mut late, mut awaited) = (None, all);
    while let Some((reply, custodian)) = next_before(late, &mut asked).await {
        let is_required = awaited.remove(&custodian);
        if let Some(reply) = reply.filter(|reply| is_required || reply.is_ok()) {
            replies.silent.remove(&custodian);
            match reply {
                Ok(tip) => drop(replies.acks.insert(custodian, tip)),
                Err(why) => drop(replies.refused.insert(custodian, why)),
            }
        }
        let is_blocked = |policy: &Policy| !policy.satisfied_by(&(&optional - &replies.accepted()));
        if awaited.is_empty() && (replies.acks.is_empty() || listed().all(is_blocked)) {
            break;
        }
        if late.is_none() && active.all().all(|policy| replies.is_effective(policy)) {
            late = Some(Instant::now() + Duration::from_millis(LATE_MS));
        }
    }
    replies
}

async fn next_before<F: Future>(
    deadline: Option<Instant>,
    asked: &mut FuturesUnordered<F>,
) -> Option<F::Output> {
    match deadline {
        None => asked.next().await,
        Some(until) => timeout_at(until, asked.next()).await.unwrap_or(None),
    }
}

/// Returns the most reported chain of an account from number `from`, with each custodian's signed tip.
pub async fn account_chain(cx: &Context, account: AccountId, from: u64) -> Result<AccountChain> {
    let chain = ChainId::Account(account);
    let request = to_custodian::AccountChain(ChainRequest {
        home: cx.config.home.clone(),
        deployment: cx.config.deployment,
        account,
        from,
    });
    let mut silent = cx.current_policy().custodians();
    let (mut replies, mut chains) = (StatementReplies::default(), BTreeMap::new());
    let mut custodians = BTreeMap::new();
    let mut asked = FuturesUnordered::from_iter(cx.ask_all(&request, STATEMENT_MS_MAX));
    let mut late = None;
    while let Some((custodian, reply)) = next_before(late, &mut asked).await {
        let Ok(reply) = reply else {
            continue;
        };
        silent.remove(&custodian);
        let Some(reply) = reply else { continue };
        if !verify_tip(cx, &custodian, &chain, &reply.tip) {
            tracing::warn!(%custodian, "invalid signature on the tip of an account chain");
            continue;
        }
        let homes = reply.homes.iter().map(ToString::to_string).collect();
        custodians.insert(custodian.to_string(), Account { homes, ..Account::from(&*reply.state) });
        chains.insert((reply.tip.number, reply.tip.hash), reply.statements);
        replies.acks.insert(custodian, reply.tip);
        if late.is_none() && chains.len() == 1 && replies.is_effective(&cx.current_policy()) {
            late = Some(Instant::now() + Duration::from_millis(LATE_MS));
        }
    }
    replies.silent = silent;
    let Some(tip) = most_reported(replies.acks.values().map(|tip| (tip.number, tip.hash))) else {
        return Err(match replies.silent.is_empty() {
            true => not_found(format!("account {account}")),
            false => no_quorum(&cx.current_policy(), replies.accepted(), replies.silent).into(),
        });
    };
    let shown = replies.to_api();
    Ok(AccountChain {
        number: tip.0,
        hash: hex::encode(tip.1),
        statements: chains[&tip].iter().map(Statement::from).collect(),
        acks: shown.acks,
        custodians,
        unreachable: shown.unreachable,
    })
}

/// Fails if custodians that form a quorum and a blocking set do not know the account.
///
/// This only catches a wrong id, so it passes when too few answer.
pub async fn require_account(cx: &Context, account: AccountId) -> Result<()> {
    let (home, deployment) = (cx.config.home.clone(), cx.config.deployment);
    let request =
        to_custodian::AccountChain(ChainRequest { home, deployment, account, from: u64::MAX });
    let (policy, mut denying) = (cx.current_policy(), BTreeSet::new());
    let mut asked = FuturesUnordered::from_iter(cx.ask_all(&request, EXISTENCE_MS_MAX));
    while let Some((custodian, reply)) = asked.next().await {
        match reply {
            Ok(Some(_)) => break,
            Ok(None) => _ = denying.insert(custodian),
            Err(_) => {}
        }
        if policy.satisfied_by(&denying) && !policy.satisfied_by(&(&policy.custodians() - &denying))
        {
            return Err(not_found(format!("account {account}")));
        }
    }
    Ok(())
}

pub(crate) type StatementReply = Result<SignedTip, StatementRefused>;

/// Sends a statement to one custodian, preceded by any earlier chat statements that it lacks.
async fn submit_to(
    cx: &Context,
    custodian: &CustodianId,
    chain: &ChainId,
    statement: &Envelope,
) -> Option<StatementReply> {
    let deadline = cx.clock.mono() + STATEMENT_MS_MAX;
    let mut reply = send(cx, custodian, chain, statement, deadline).await?;
    let ChainId::Chat(chat) = chain else {
        return Some(reply);
    };
    // The loop ends because each round must start at a higher number.
    let mut from = None;
    while let Err(why) = &reply
        && why.code == StatementCode::Behind
        && let Some(next) = why.have.map_or(Some(0), |have| have.checked_add(1))
        && from < Some(next)
    {
        from = Some(next);
        let missing = cx.shard(chat).view(|kv| read::statements(kv, chat, next));
        for missing in missing.unwrap_or_default() {
            reply = send(cx, custodian, chain, &missing, deadline).await?;
            if reply.is_err() {
                break;
            }
        }
    }
    Some(reply)
}

async fn send(
    cx: &Context,
    custodian: &CustodianId,
    chain: &ChainId,
    statement: &Envelope,
    deadline: u64,
) -> Option<StatementReply> {
    let body = request_for(cx, statement);
    let attempt = || async {
        let (body, left_ms) = (body.clone(), deadline.saturating_sub(cx.clock.mono()));
        match chain {
            ChainId::Chat(_) => {
                ask(cx, custodian, chain, to_custodian::ChatStatement(body), left_ms).await
            }
            ChainId::Account(_) => {
                ask(cx, custodian, chain, to_custodian::AccountStatement(body), left_ms).await
            }
        }
    };
    let reply = attempt().await?;
    // The cosignatures may still arrive before the deadline.
    if reply.as_ref().is_err_and(|why| why.code == StatementCode::Unconfirmed)
        && let Some(Ok(tip)) = attempt().await
    {
        return Some(Ok(tip));
    }
    Some(reply)
}

fn request_for(cx: &Context, statement: &Envelope) -> StatementRequest {
    let (home, deployment) = (cx.config.home.clone(), cx.config.deployment);
    StatementRequest { home, deployment, statement: statement.clone() }
}

async fn ask(
    cx: &Context,
    custodian: &CustodianId,
    chain: &ChainId,
    request: impl Request<CustodianRequest, Reply = StatementReply>,
    wait_ms: u64,
) -> Option<StatementReply> {
    match cx.custodians.ask(custodian, request, wait_ms).await {
        Ok(Ok(tip)) if verify_tip(cx, custodian, chain, &tip) => Some(Ok(tip)),
        Ok(Err(why)) => Some(Err(why)),
        Ok(Ok(_)) => {
            tracing::warn!(%custodian, "invalid acknowledgement of a statement");
            None
        }
        Err(e) => {
            tracing::debug!("could not submit a statement: {e}");
            None
        }
    }
}

fn verify_tip(cx: &Context, custodian: &CustodianId, chain: &ChainId, tip: &SignedTip) -> bool {
    let log_key = cx.custodians.log_key(custodian);
    log_key.is_some_and(|key| tip.verify(&cx.config.deployment, custodian, chain, &key).is_ok())
}

/// Ensures that a chat's newest statement is either accepted by a custodian or undone.
///
/// Returns the custodians that refuse it, if the others form a quorum.
pub async fn confirm_or_undo_tip(
    access: &Access,
    chat: &ChatId,
    confirmed: &mut Option<u64>,
) -> Result<BTreeSet<CustodianId>> {
    let cx = &access.cx;
    let tip = cx.shard(chat).chat(chat)?.summary.tip;
    // The custodians accepted the genesis before this home did.
    if *confirmed == Some(tip.number) || tip.number == 0 {
        return Ok(BTreeSet::new());
    }
    let newest = cx.shard(chat).view(|kv| read::statements(kv, chat, tip.number))?;
    let newest =
        newest.first().ok_or_else(|| not_done("the chat's newest statement is missing"))?;
    let replies = broadcast(access, ChainId::Chat(*chat), newest).await;
    let undo = UndoStatement { chat: *chat, number: tip.number, hash: tip.hash };
    conclude(cx, undo, &replies, confirmed).await?;
    if replies.is_stored_anywhere() || replies.refused_by_all().is_some() {
        let (policy, behind) = (cx.current_policy(), replies.lacking());
        let is_minority = policy.satisfied_by(&(&policy.custodians() - &behind));
        return Ok(if is_minority { behind } else { BTreeSet::new() });
    }
    if let Some(why) = replies.refused.values().find(|why| why.code == StatementCode::Forked) {
        return Err(why.clone().into());
    }
    Err(no_quorum(&cx.current_policy(), replies.accepted(), replies.silent).into())
}
