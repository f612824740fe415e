//! Collects vouchers for signed statements about chats and accounts, and relays the statements.

use crate::access::Access;
use crate::context::Context;
use crate::context::moves::ActivePolicy;
use crate::error::{OperationError, Result, no_chat, no_quorum, not_done, not_found};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_authz::chain::{Assurance, assurance, most_reported};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountPayload;
use quorate_authz::membership::ChatPayload;
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, ChatId, CustodianId, Nonce, StatementHash};
use quorate_home::rows::table;
use quorate_home::statements::{ADOPTED_MAX, adoptable, ancestors, is_deliverable};
use quorate_home::{Command, Reply, read};
use quorate_http::home_api::HomeError;
use quorate_platform::join_few;
use quorate_protocol::api::registry::{Account, Statement};
use quorate_protocol::api::{AccountChain, QuorumProblem, StatementAck, StatementAcks};
use quorate_protocol::backup::InventoryRequest;
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{
    ChainId, ChainRequest, SignedTip, StatementRefused, StatementRequest, VouchRequest, Vouched,
    Voucher, to_custodian,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Extra wait for slow custodians after the others have decided about a statement.
const LATE_MS: u64 = 400;

/// Timeout for one custodian.
const STATEMENT_MS_MAX: u64 = 5_000;

/// Timeout for a question without whose answer a statement can go on.
const OPTIONAL_MS_MAX: u64 = 1_000;

/// The JSON of an account's views and statements in one reply. Clients read up to 16 MiB.
const CHAIN_BYTES_MAX: usize = 15 << 20;

/// A chat's statement that was relayed, with the custodians that have not signed it.
pub type Relayed = (StatementHash, BTreeSet<CustodianId>);

/// What a custodian is asked to do with a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Vouch,
    Store,
    /// Acknowledge it with a client's challenge, if it is still in effect.
    Confirm(Nonce),
}

/// The custodians' answers to one statement.
#[derive(Debug, Default)]
pub struct StatementReplies {
    /// Verified vouchers and acknowledgements. Only the check of a restriction has neither.
    consents: BTreeMap<CustodianId, Option<Voucher>>,
    pub refused: BTreeMap<CustodianId, StatementRefused>,
    /// Custodians that timed out or sent an invalid answer.
    pub silent: BTreeSet<CustodianId>,
}

impl StatementReplies {
    pub fn accepted(&self) -> BTreeSet<CustodianId> {
        self.consents.keys().cloned().collect()
    }

    pub fn vouchers(&self) -> impl Iterator<Item = &Voucher> {
        self.consents.values().flatten()
    }

    /// Returns the signatures of the custodians that have the statement.
    pub fn acks(&self) -> impl Iterator<Item = &SignedTip> {
        self.vouchers().filter(|voucher| voucher.is_held).map(|voucher| &voucher.tip)
    }

    pub fn unsigned(&self) -> BTreeSet<CustodianId> {
        self.refused.keys().chain(&self.silent).cloned().collect()
    }

    /// Whether the accepting custodians both satisfy the policy and form a blocking set.
    fn is_effective(&self, policy: &Policy) -> bool {
        let accepted = self.accepted();
        policy.satisfied_by(&accepted) && !policy.satisfied_by(&(&policy.custodians() - &accepted))
    }

    /// Whether so many have refused that the silent custodians cannot outvote them.
    pub fn is_refused(&self, policy: &Policy) -> bool {
        !self.refused.is_empty() && !policy.satisfied_by(&(&self.accepted() | &self.silent))
    }

    /// Whether every custodian has refused, and none for a reason that passes.
    pub fn is_refused_for_good(&self) -> bool {
        use StatementCode::{Behind, Budget, Forked, Level};
        self.consents.is_empty()
            && self.silent.is_empty()
            && self
                .refused
                .values()
                .all(|why| !matches!(why.code, Behind | Budget | Forked | Level))
    }

    /// Explains why no quorum has accepted a statement that cannot take effect any more.
    pub fn into_error(self, policy: &Policy) -> OperationError {
        match self.refusal().filter(|_| self.is_refused(policy)) {
            Some(why) => why.into(),
            None => no_quorum(policy, self.accepted(), self.silent).into(),
        }
    }

    /// Returns the refusal with the most common code. Its reason lists those of all custodians.
    fn refusal(&self) -> Option<StatementRefused> {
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
        let policies = Vec::from_iter(active.all().map(|policy| Policy::clone(policy)));
        let opens = !gives_access || active.policy.satisfied_by(&accepted);
        if opens && assurance(&policies, &active.lost, &accepted) >= Assurance::InForce {
            return Ok(self.to_api());
        }
        Err(self.into_unknown())
    }

    /// Reports a statement that too few custodians have signed, but that they can still get.
    pub fn into_unknown(self) -> OperationError {
        let state = match self.acks().next().is_some() {
            true => "may be in force already",
            false => "may still take effect",
        };
        let names = |set: &BTreeSet<CustodianId>| set.iter().map(ToString::to_string).collect();
        let refused = self.refused.iter();
        let refused =
            refused.map(|(c, why)| (c.to_string(), format!("{} ({})", why.reason, why.code)));
        HomeError::Quorum {
            detail: format!(
                "the statement {state}, but too few custodians confirmed it; submit it again"
            ),
            problem: QuorumProblem {
                answered: names(&self.accepted()),
                refused: refused.collect(),
                unreachable: names(&self.silent),
                ..QuorumProblem::default()
            },
            outcome: quorate_core::types::Outcome::Unknown,
        }
        .into()
    }

    pub fn to_api(&self) -> StatementAcks {
        let refused = |(c, why): (&CustodianId, &StatementRefused)| {
            (c.to_string(), why.code.clone(), why.reason.clone())
        };
        StatementAcks {
            acks: self.acks().map(StatementAck::from).collect(),
            refused: self.refused.iter().map(refused).collect(),
            unreachable: self.silent.iter().map(ToString::to_string).collect(),
        }
    }
}

/// Sends a statement to every custodian, and invalidates affected lookups before and after.
pub async fn broadcast(access: &Access, chain: ChainId, statement: &Vouched) -> StatementReplies {
    access.directory.forget_affected(&chain, &statement.envelope);
    let replies = collect(&access.cx, Purpose::Store, chain, statement).await;
    access.directory.forget_affected(&chain, &statement.envelope);
    replies
}

/// Asks every custodian. Once the result is clear, the rest get only [`LATE_MS`].
///
/// Clients cannot know which of the charter's policies have keys, and want each one blocked. So the
/// custodians of unused policies are asked too, but only their acknowledgements count.
pub async fn collect(
    cx: &Context,
    purpose: Purpose,
    chain: ChainId,
    statement: &Vouched,
) -> StatementReplies {
    let (active, policy) = (cx.active_policy(), cx.current_policy());
    let ask = |id: CustodianId| async move {
        (ask_in_order(cx, &id, purpose, chain, statement).await, id)
    };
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
                Ok(consent) => drop(replies.consents.insert(custodian, consent)),
                Err(why) => drop(replies.refused.insert(custodian, why)),
            }
        }
        let is_blocked = |policy: &Policy| !policy.satisfied_by(&(&optional - &replies.accepted()));
        let (is_clear, is_complete) = match purpose {
            Purpose::Vouch => {
                let is_vouched = policy.satisfied_by(&replies.accepted());
                let is_clear = is_vouched || replies.is_refused(&policy);
                (is_clear, is_clear && !awaited.iter().any(|id| cx.custodians.answers(id)))
            }
            Purpose::Store | Purpose::Confirm(_) => (
                active.all().all(|policy| replies.is_effective(policy)),
                awaited.is_empty() && (replies.consents.is_empty() || listed().all(is_blocked)),
            ),
        };
        if is_complete {
            break;
        }
        if late.is_none() && is_clear {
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
    let (mut custodians, mut sizes) = (BTreeMap::new(), BTreeMap::new());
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
        let view = Account { homes, ..Account::from(&*reply.state) };
        sizes.insert(custodian.clone(), (json_bytes(&view), json_bytes(&reply.statements)));
        custodians.insert(custodian.to_string(), view);
        chains.insert(custodian.clone(), ((reply.tip.number, reply.tip.hash), reply.statements));
        replies.consents.insert(custodian, Some(Voucher { tip: reply.tip, is_held: true }));
        while let Some(largest) = oversized(&sizes) {
            quorate_net::warn_throttled!(%largest, "left out a custodian's large view of an account");
            sizes.remove(&largest);
            chains.remove(&largest);
            custodians.remove(largest.as_str());
            replies.consents.remove(&largest);
            silent.insert(largest);
            late = None;
        }
        let agree = chains.values().all(|chain| Some(chain) == chains.values().next());
        if late.is_none() && agree && replies.is_effective(&cx.current_policy()) {
            late = Some(Instant::now() + Duration::from_millis(LATE_MS));
        }
    }
    replies.silent = silent;
    let tip = most_reported(chains.values().map(|(tip, _)| *tip));
    // A liar can sign the right tip, and send other statements.
    let candidates = chains.values().filter(|chain| Some(chain.0) == tip);
    let best =
        candidates.max_by_key(|chain| chains.values().filter(|other| other == chain).count());
    let Some((tip, statements)) = best else {
        return Err(match replies.silent.is_empty() {
            true => not_found(format!("account {account}")),
            false => no_quorum(&cx.current_policy(), replies.accepted(), replies.silent).into(),
        });
    };
    let shown = replies.to_api();
    Ok(AccountChain {
        number: tip.0,
        hash: hex::encode(tip.1),
        statements: statements.iter().map(Statement::from).collect(),
        acks: shown.acks,
        custodians,
        unreachable: shown.unreachable,
    })
}

fn json_bytes(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).map_or(CHAIN_BYTES_MAX, |json| json.len())
}

/// Returns the custodian with the largest answer, unless all views fit beside anybody's statements.
fn oversized(sizes: &BTreeMap<CustodianId, (usize, usize)>) -> Option<CustodianId> {
    let views: usize = sizes.values().map(|(view, _)| view).sum();
    let fits = sizes.values().all(|(_, statements)| views + statements <= CHAIN_BYTES_MAX);
    let (largest, _) = sizes.iter().max_by_key(|(_, (view, statements))| view + statements)?;
    (!fits).then(|| largest.clone())
}

/// Fails if custodians that form a quorum and a blocking set do not know the account.
///
/// This only catches a wrong id, so it passes when too few answer.
pub async fn require_account(cx: &Context, account: AccountId) -> Result<()> {
    let (home, deployment) = (cx.config.home.clone(), cx.config.deployment);
    let request =
        to_custodian::AccountChain(ChainRequest { home, deployment, account, from: u64::MAX });
    let (policy, mut denying) = (cx.current_policy(), BTreeSet::new());
    let mut asked = FuturesUnordered::from_iter(cx.ask_all(&request, OPTIONAL_MS_MAX));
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

type StatementReply = Result<Option<Voucher>, StatementRefused>;

/// Asks one custodian, and first gives it the earlier statements that it lacks.
pub async fn ask_in_order(
    cx: &Context,
    custodian: &CustodianId,
    purpose: Purpose,
    chain: ChainId,
    statement: &Vouched,
) -> Option<StatementReply> {
    let (deadline, mut from) = (cx.clock.mono() + STATEMENT_MS_MAX, None);
    loop {
        let reply = match purpose {
            Purpose::Store => deliver(cx, custodian, chain, statement, deadline).await?,
            _ => ask(cx, custodian, purpose, chain, statement, deadline).await?,
        };
        let behind = reply.as_ref().err().filter(|why| why.code == StatementCode::Behind);
        let next = behind.and_then(|why| why.have.map_or(Some(0), |have| have.checked_add(1)));
        // The loop ends because each round must start at a higher number, and before the deadline.
        let Some(next) = next.filter(|next| from < Some(*next)) else { return Some(reply) };
        from = Some(next);
        if let ChainId::Account(account) = chain {
            let sources = Vec::from_iter(cx.current_policy().custodians());
            let mut passed = Vec::new();
            for source in sources.iter().filter(|source| *source != custodian) {
                passed.push(pass_on(cx, (source, custodian), (account, next), deadline));
            }
            join_few(passed).await;
        }
        for earlier in stored(cx, chain, next).await.unwrap_or_default() {
            if let Err(why) = deliver(cx, custodian, chain, &earlier, deadline).await? {
                return Some(Err(why));
            }
        }
    }
}

/// Passes the ancestors of an account's newest statement from one custodian to another.
///
/// Custodians do that themselves, unless a liar has retired the key of its vouchers.
async fn pass_on(
    cx: &Context,
    (source, to): (&CustodianId, &CustodianId),
    (account, from): (AccountId, u64),
    deadline: u64,
) -> Option<()> {
    let row = cx.shard(&ChatId(account.0)).view(|kv| read::account_statement(kv, &account));
    let (_, newest) = row.ok()?.filter(|(number, _)| *number > from)?;
    let (home, deployment) = (cx.config.home.clone(), cx.config.deployment);
    let request = to_custodian::AccountChain(ChainRequest { home, deployment, account, from });
    let shown = cx.custodians.ask(source, request, OPTIONAL_MS_MAX).await.ok()??.statements;
    let chain = ChainId::Account(account);
    for envelope in ancestors(&newest.envelope, shown) {
        let mut earlier = Vouched::from(envelope);
        let held = ask(cx, source, Purpose::Vouch, chain, &earlier, deadline).await?.ok()?;
        earlier.vouchers.extend(held);
        ask(cx, to, Purpose::Store, chain, &earlier, deadline).await?.ok()?;
    }
    Some(())
}

/// Returns a chain's statements from number `from` on. Of an account, the home has only the newest.
pub async fn stored(cx: &Context, chain: ChainId, from: u64) -> Result<Vec<Vouched>> {
    let row = match chain {
        ChainId::Chat(chat) => return cx.shard(&chat).view(|kv| read::statements(kv, &chat, from)),
        ChainId::Account(id) => {
            cx.shard(&ChatId(id.0)).view(|kv| read::account_statement(kv, &id))?
        }
    };
    let Some((_, mut newest)) = row.filter(|(number, _)| *number >= from) else {
        return Ok(Vec::new());
    };
    // An old one must not take effect now, unless a custodian has it already.
    if !is_deliverable(&newest.envelope, cx.clock.wall()) {
        newest.vouchers.clear();
        newest.vouchers = further_vouchers(cx, chain, &newest).await;
    }
    Ok(if newest.vouchers.is_empty() { Vec::new() } else { vec![newest] })
}

/// Asks the custodians whose vouchers a statement lacks. Those that have it sign at any age.
async fn further_vouchers(cx: &Context, chain: ChainId, statement: &Vouched) -> Vec<Voucher> {
    let (until, mut asked) = (cx.clock.mono() + OPTIONAL_MS_MAX, Vec::new());
    for id in &cx.current_policy().custodians() - &statement.vouched_by() {
        asked.push(async move { ask(cx, &id, Purpose::Vouch, chain, statement, until).await });
    }
    join_few(asked).await.into_iter().filter_map(|reply| reply?.ok().flatten()).collect()
}

/// Returns the vouchers to keep with a chat's genesis. `stored` are the replies to its submission.
///
/// Those may name another tip. A custodian that has missed the genesis needs a quorum's signatures
/// for the genesis itself, if the creator's device is revoked before it catches up.
pub async fn genesis_vouchers(
    cx: &Context,
    chat: ChatId,
    genesis: &Vouched,
    stored: &StatementReplies,
) -> Result<Vec<Voucher>> {
    let (policy, mut signed) = (cx.current_policy(), Vouched::from(genesis.envelope.clone()));
    let tip = (0, genesis.envelope.hash());
    signed
        .vouchers
        .extend(stored.vouchers().filter(|v| (v.tip.number, v.tip.hash) == tip).cloned());
    if stored.unsigned().is_empty() || policy.satisfied_by(&signed.vouched_by()) {
        return Ok(signed.vouchers);
    }
    let checked = collect(cx, Purpose::Vouch, ChainId::Chat(chat), genesis).await;
    match policy.satisfied_by(&checked.accepted()) {
        true => Ok(checked.vouchers().cloned().collect()),
        false => Err(checked.into_error(&policy)),
    }
}

/// Gives the signers of a restriction each other's acknowledgements, if a custodian has missed it.
pub async fn share_acks(cx: &Context, chain: ChainId, envelope: Envelope, of: &StatementReplies) {
    let proven = Vouched { envelope, vouchers: of.vouchers().cloned().collect() };
    if proven.vouchers.len() >= 2 && !of.unsigned().is_empty() {
        let (until, mut asked) = (cx.clock.mono() + OPTIONAL_MS_MAX, Vec::new());
        for signer in of.consents.keys() {
            asked.push(ask(cx, signer, Purpose::Store, chain, &proven, until));
        }
        join_few(asked).await;
    }
}

/// Whether a custodian signs that it has a statement. Unlike a submission, this writes nothing.
pub async fn is_held(cx: &Context, by: &CustodianId, chain: ChainId, statement: &Vouched) -> bool {
    let until = cx.clock.mono() + OPTIONAL_MS_MAX;
    let reply = ask(cx, by, Purpose::Vouch, chain, statement, until).await;
    matches!(reply, Some(Ok(Some(Voucher { is_held: true, .. }))))
}

/// Submits a statement. If a stored chat statement is refused, it tries again with new vouchers.
///
/// That helps after custodians have changed their keys, because a retired key vouches for nothing.
async fn deliver(
    cx: &Context,
    custodian: &CustodianId,
    chain: ChainId,
    statement: &Vouched,
    deadline: u64,
) -> Option<StatementReply> {
    use StatementCode::{Behind, Fork, Forked};
    let reply = ask(cx, custodian, Purpose::Store, chain, statement, deadline).await?;
    let may_help = reply.as_ref().is_err_and(|why| !matches!(why.code, Behind | Fork | Forked))
        && matches!(chain, ChainId::Chat(chat) if cx.shard(&chat).chat(&chat).is_ok());
    if !may_help {
        return Some(reply);
    }
    let mut renewed = verified(cx, &chain, statement.clone());
    let further = further_vouchers(cx, chain, &renewed).await;
    if further.is_empty() {
        return Some(reply);
    }
    renewed.vouchers.extend(further);
    ask(cx, custodian, Purpose::Store, chain, &renewed, deadline).await
}

/// Sends one request, and verifies that the answer is about the statement.
async fn ask(
    cx: &Context,
    custodian: &CustodianId,
    purpose: Purpose,
    chain: ChainId,
    signed: &Vouched,
    deadline: u64,
) -> Option<StatementReply> {
    let (home, deployment) = (cx.config.home.clone(), cx.config.deployment);
    let Vouched { envelope: statement, vouchers } = signed.clone();
    let (number, hash) = (number_of(&statement), statement.hash());
    let request = StatementRequest { home, deployment, statement, vouchers };
    let (all, wait_ms) = (&cx.custodians, deadline.saturating_sub(cx.clock.mono()));
    let held = |reply: Result<SignedTip, StatementRefused>| {
        reply.map(|tip| Some(Voucher { tip, is_held: true }))
    };
    let reply = match (purpose, chain) {
        (Purpose::Vouch | Purpose::Confirm(_), _) => {
            let challenge = if let Purpose::Confirm(nonce) = purpose { Some(nonce) } else { None };
            let request = VouchRequest { chain, request, challenge };
            all.ask(custodian, to_custodian::Vouch(request), wait_ms).await
        }
        (Purpose::Store, ChainId::Chat(_)) => {
            all.ask(custodian, to_custodian::ChatStatement(request), wait_ms).await.map(held)
        }
        (Purpose::Store, ChainId::Account(_)) => {
            all.ask(custodian, to_custodian::AccountStatement(request), wait_ms).await.map(held)
        }
    };
    let reply = reply.inspect_err(|e| tracing::debug!("could not submit a statement: {e}")).ok()?;
    let is_chat_genesis = number == 0 && matches!(chain, ChainId::Chat(_));
    let is_valid = match &reply {
        Err(_) => true,
        // It would accept the genesis, but only a holder signs for one.
        Ok(None) if is_chat_genesis => return None,
        Ok(None) => number == 0,
        // Custodians answer a chat's repeated genesis with their present tip.
        Ok(Some(voucher)) if is_chat_genesis && purpose == Purpose::Store => {
            verify_tip(cx, custodian, &chain, &voucher.tip)
        }
        Ok(Some(voucher @ Voucher { tip, .. })) => {
            let is_signed = |key: [u8; 32]| voucher.is_valid(&deployment, (&chain, &hash), &key);
            (&tip.custodian, tip.number) == (custodian, number)
                && all.log_key(custodian).is_some_and(is_signed)
        }
    };
    if !is_valid {
        tracing::warn!(%custodian, "invalid acknowledgement of a statement");
    }
    is_valid.then_some(reply)
}

/// Returns 0 for a genesis, a revocation or a veto.
fn number_of(statement: &Envelope) -> u64 {
    match (statement.read("chat statement"), statement.read("account statement")) {
        (Ok(ChatPayload::Statement(s)), _) => s.number,
        (_, Ok(AccountPayload::Statement(s))) => s.number,
        _ => 0,
    }
}

fn verified(cx: &Context, chain: &ChainId, statement: Vouched) -> Vouched {
    statement.verified(&cx.config.deployment, chain, &|id| cx.custodians.log_key(id))
}

fn verify_tip(cx: &Context, custodian: &CustodianId, chain: &ChainId, tip: &SignedTip) -> bool {
    let log_key = cx.custodians.log_key(custodian);
    log_key.is_some_and(|key| tip.verify(&cx.config.deployment, custodian, chain, &key).is_ok())
}

/// Prepares the statements that one custodian shows for [`adoptable`].
pub fn verify_shown(cx: &Context, chat: ChatId, shown: Vec<Vouched>) -> Vec<Vouched> {
    shown.into_iter().take(ADOPTED_MAX).map(|s| verified(cx, &ChainId::Chat(chat), s)).collect()
}

/// Takes the statements that this home has lost from the custodians that reported a taken number.
pub async fn adopt_lost(access: &Access, chat: ChatId, checked: &StatementReplies) -> Result<()> {
    let (cx, mut asked) = (&access.cx, Vec::new());
    let from_statement = cx.shard(&chat).chat(&chat)?.summary.tip.number + 1;
    for (id, _) in checked.refused.iter().filter(|(_, why)| why.code == StatementCode::Fork) {
        let request =
            InventoryRequest { chat, keys: Vec::new(), since_ms: u64::MAX, from_statement };
        asked.push(async move {
            let reply =
                cx.custodians.ask(id, to_custodian::Inventory(request), OPTIONAL_MS_MAX).await;
            (id.clone(), verify_shown(cx, chat, reply.unwrap_or_default().statements))
        });
    }
    let shown = BTreeMap::from_iter(join_few(asked).await);
    let lost = adoptable(&cx.current_policy(), &shown);
    if !lost.is_empty() {
        cx.shard(&chat).propose(Command::AdoptStatements(chat, cx.config.deployment, lost)).await?;
        access.directory.forget(&ChainId::Chat(chat));
    }
    Ok(())
}

/// Sends a stored statement of a chat. If it is the newest, and decided, notes that in `relayed`.
///
/// If no custodian will ever take it, this undoes it and fails, so that the request starts again.
pub async fn relay_chat_statement(
    access: &Access,
    (chat, number): (ChatId, u64),
    relayed: &mut Option<Relayed>,
) -> Result<StatementReplies> {
    let (shard, policy) = (access.cx.shard(&chat), access.cx.current_policy());
    let statement = shard.view(|kv| table::STATEMENT.get(kv, (chat, number)))?;
    let statement = statement.ok_or_else(|| no_chat(&chat))?;
    let replies = broadcast(access, ChainId::Chat(chat), &statement).await;
    let is_stored = policy.satisfied_by(&replies.accepted());
    if let Some(row) = shard.view(|kv| read::chat(kv, &chat))?
        && row.summary.tip.number == number
        && (is_stored || replies.is_refused(&policy))
    {
        // All its vouchers' keys are retired, or officers have kept another branch.
        if replies.is_refused_for_good() {
            let undo = Command::UndoStatement(chat, row.summary.tip.hash);
            if shard.propose_checked(undo).await?.1 == Reply::Done {
                tracing::warn!(%chat, number, "undid a statement that every custodian refuses");
                *relayed = None;
                adopt_lost(access, chat, &replies).await?;
                return Err(not_done("every custodian refused the chat's newest statement"));
            }
        }
        // Ending a chat drops its statements, so the custodians must have them first.
        if is_stored && shard.view(|kv| read::is_orphaned(kv, &chat))? {
            shard.propose(Command::EndIfOrphaned(chat)).await?;
        }
        *relayed = Some((row.summary.tip.hash, replies.unsigned()));
    }
    Ok(replies)
}

/// Relays a chat's newest statement, unless that has happened. Fails if too few custodians answer.
pub async fn relay_tip(access: &Access, chat: ChatId, relayed: &mut Option<Relayed>) -> Result<()> {
    let (shard, policy) = (access.cx.shard(&chat), access.cx.current_policy());
    let tip = shard.chat(&chat)?.summary.tip;
    if relayed.as_ref().is_some_and(|(hash, _)| *hash == tip.hash)
        || !shard.view(|kv| table::UNRELAYED.contains(kv, chat))?
    {
        return Ok(());
    }
    let replies = relay_chat_statement(access, (chat, tip.number), relayed).await?;
    match policy.satisfied_by(&replies.accepted()) || replies.is_refused(&policy) {
        true => Ok(()),
        false => Err(replies.into_error(&policy)),
    }
}
