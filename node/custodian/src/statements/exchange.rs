//! Synchronises account chains and chat chains between custodians.
//!
//! The leader polls each peer custodian for changed tips, then fetches and proposes the statements
//! that it lacks. It also proposes a conflicting statement of a chat, so that `apply` marks the
//! fork. `accounts.rs` merges accounts.
//!
//! A peer may lie. So the leader stops a chat's releases only while it lacks a statement that a
//! blocking set of peers has. A peer may also be slow, so `budget.rs` limits the time for each.

use super::PAYLOADS_BYTES_MAX;
use crate::consensus::submit::{Proposer, Replica};
use crate::statements::budget::PeerBudgets;
use crate::statements::chains::{Chains, Kind, Senders, position_of};
use crate::statements::inherited_freezes::InheritedFreezes;
use crate::trust::PeerCustodian;
use crate::trust::approved::Trust;
use crate::trust::messages::to_peer;
use parking_lot::Mutex;
use quorate_authz::chain::{ChainId, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::ACCOUNT_STATEMENTS_MAX;
use quorate_authz::membership::ChatPayload;
use quorate_authz::officers::ChatBranch;
use quorate_core::policy::Policy;
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, ChatId, CustodianId, NodeId, PolicyId};
use quorate_custody::ChainTip;
use quorate_net::workers::{Next, Signal, WorkResult, Workers};
use quorate_platform::join_few;
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::ACCOUNTS_PER_PAGE;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

pub const EXCHANGE_EVERY: Duration = Duration::from_secs(2);
/// The delay of a round that a request waits for.
const WANTED_MS: u64 = 25;
/// The timeout for all of one peer's tips in a round.
const TIPS_WAIT_MAX: Duration = Duration::from_secs(1);
/// Replies per peer and round.
const PAGES_MAX: usize = 64;
/// Statements per chain and round.
const STATEMENTS_MAX: usize = 2 * ACCOUNT_STATEMENTS_MAX;
/// The retry delay for a statement that a peer accepted and this custodian refused.
const DISPUTED_AGAIN: Duration = Duration::from_secs(600);
const DISPUTED_MAX: usize = 4_096;

/// The tips that each peer reported, by chain.
pub(crate) type Tips = BTreeMap<ChainId, BTreeMap<CustodianId, ChainTip>>;

/// Compares the chains with those of peer custodians, in rounds on the leader.
pub(crate) struct Exchange {
    pub replica: Arc<Replica>,
    pub proposer: Arc<Proposer>,
    pub trust: Arc<Trust>,
    pub chains: Arc<Chains>,
    pub freezes: Arc<InheritedFreezes>,
    /// Statements that a peer accepted and this custodian refused, with the time of the next try.
    pub disputed: Mutex<BTreeMap<ChainId, ([u8; 32], tokio::time::Instant)>>,
    /// Accounts with statements that only peers have: when to compare again, and the last delay.
    pub postponed: Mutex<BTreeMap<AccountId, (tokio::time::Instant, Duration)>>,
    /// Chat statements that only a peer has, with a description of each.
    pub branches: Mutex<BTreeMap<CustodianId, BTreeMap<ChatId, (ChatBranch, Vec<String>)>>>,
    /// For each peer, the next log entry to ask for and its last known leader.
    pub at: Mutex<BTreeMap<CustodianId, (u64, Option<NodeId>)>>,
    /// The tips of skipped peers. Locked during a round.
    pub unfinished: tokio::sync::Mutex<Tips>,
    pub budgets: Mutex<PeerBudgets>,
    /// For each peer, the log index before which all changed chains have been compared.
    pub compared_to: watch::Sender<BTreeMap<CustodianId, u64>>,
    /// Starts the next round early.
    pub wanted: Signal,
    /// The old policies of approved moves. The approvals have only their ids.
    pub sources: Mutex<BTreeMap<PolicyId, Policy>>,
}

impl Exchange {
    /// Returns whether this statement was refused and is not due for a retry.
    fn disputes(&self, chain: &ChainId, hash: &[u8; 32]) -> bool {
        let disputed = self.disputed.lock();
        let row = disputed.get(chain);
        row.is_some_and(|(h, retry_at)| h == hash && tokio::time::Instant::now() < *retry_at)
    }

    fn dispute(&self, chain: ChainId, hash: [u8; 32], retry_after: Duration) {
        let mut disputed = self.disputed.lock();
        if disputed.len() >= DISPUTED_MAX {
            // This is harmless: a forgotten statement is refused and recorded again.
            disputed.clear();
        }
        disputed.insert(chain, (hash, tokio::time::Instant::now() + retry_after));
    }

    /// Returns the chains to check in the next round, even if no peer reports a change.
    pub(crate) fn open(&self) -> BTreeSet<ChainId> {
        let mut open = self.chains.behind.lock().clone();
        open.extend(self.disputed.lock().keys());
        let (postponed, now) = (self.postponed.lock(), tokio::time::Instant::now());
        let due = postponed.iter().filter(|(_, (at, _))| *at <= now);
        open.extend(due.map(|(account, _)| ChainId::Account(*account)));
        open
    }
}

/// Whether a blocking set vouches for a statement, and the peers that have it.
type Origin = (Source, Senders);

pub(crate) fn start(exchange: &Arc<Exchange>, workers: &Workers) {
    let leadership = exchange.replica.consensus.signals().leadership.wakeup(0);
    let wanted = exchange.wanted.wakeup(WANTED_MS);
    let worker = workers.add("exchange-statements").woken_by([leadership, wanted]);
    worker.backoff_max(EXCHANGE_EVERY).spawn_fn(exchange, |exchange| async move {
        let lead = exchange.replica.consensus.lead();
        if !lead.is_leader {
            return Ok(Next::Idle);
        }
        let result = exchange.exchange_round().await;
        exchange.chains.term.store(lead.term, Ordering::Release);
        result.map(|()| Next::Within(EXCHANGE_EVERY))
    });
}

impl Exchange {
    /// Returns the accounts that this custodian agrees to close.
    pub(crate) fn due_among(&self, accounts: Vec<AccountId>) -> Result<Vec<AccountId>, KvError> {
        // An unconfirmed clock must not count anybody as absent.
        let (now, mut due) = (self.replica.confirmed_now().unwrap_or(0), Vec::new());
        for account in accounts.into_iter().take(ACCOUNTS_PER_PAGE) {
            if self.chains.require_current([], Some(account)).is_ok()
                && self.replica.view(|kv| quorate_custody::is_due_to_close(kv, &account, now))?
            {
                due.push(account);
            }
        }
        Ok(due)
    }

    /// Polls every peer once and catches up with the reported tips.
    pub(crate) async fn exchange_round(&self) -> WorkResult<()> {
        let others = self.trust.approved_peers();
        let mut unfinished = self.unfinished.lock().await;
        self.budgets.lock().begin_round();
        let mut tips = std::mem::take(&mut *unfinished);
        for reported in tips.values_mut() {
            reported.retain(|id, _| others.iter().any(|peer| peer.id == *id));
        }
        // A peer's next tips wait for its last ones, which limits their number.
        let busy = BTreeSet::from_iter(tips.values().flat_map(BTreeMap::keys));
        let polled = Vec::from_iter(others.iter().filter(|peer| !busy.contains(&peer.id)));
        let asked = join_few(polled.iter().map(|peer| self.changed(peer)));
        let (asked, freezes) = tokio::join!(asked, self.freezes.poll_freezes(&others));
        let mut result = freezes.map_err(|e| format!("cannot update the inherited freezes: {e}"));
        for (other, reported) in polled.iter().zip(asked) {
            for tip in reported {
                tips.entry(tip.chain).or_default().insert(other.id.clone(), tip);
            }
        }
        let mut open = self.open();
        match self.replica.view(quorate_custody::settling_chats) {
            Ok(settling) => open.extend(settling.into_iter().map(ChainId::Chat)),
            Err(e) => result = Err(e.to_string()),
        }
        open.iter().for_each(|chain| _ = tips.entry(*chain).or_default());
        // Accounts go first, because chats need their signers. Chains about which all peers are
        // asked have no fixed order, or the same ones would always exceed the budget.
        let mut tips = Vec::from_iter(tips);
        tips.sort_by_cached_key(|(chain, _)| {
            let is_postponed = |id| self.postponed.lock().contains_key(id);
            let asks_all =
                open.contains(chain) || matches!(chain, ChainId::Account(id) if is_postponed(id));
            (matches!(chain, ChainId::Chat(_)), asks_all.then(rand::random::<u64>))
        });
        for (chain, mut reported) in tips {
            // Most comparisons never wait, and there may be thousands.
            tokio::task::consume_budget().await;
            match self.compare_chain(chain, &reported, open.contains(&chain), &others).await {
                Ok(skipped) => reported.retain(|id, _| skipped.contains(id)),
                Err(e) => {
                    result = Err(format!("cannot compare a chain: {e}"));
                    continue;
                }
            }
            unfinished.extend((!reported.is_empty()).then_some((chain, reported)));
        }
        let mut ends =
            BTreeMap::from_iter(self.at.lock().iter().map(|(id, at)| (id.clone(), at.0)));
        for (id, tip) in unfinished.values().flatten() {
            ends.entry(id.clone()).and_modify(|end| *end = tip.entry.min(*end));
        }
        self.compared_to.send_replace(ends);
        Ok(result?)
    }

    /// Compares one chain, and notes whether it is behind. Returns the peers that were skipped.
    async fn compare_chain(
        &self,
        chain: ChainId,
        reported: &BTreeMap<CustodianId, ChainTip>,
        is_open: bool,
        others: &[PeerCustodian],
    ) -> Result<BTreeSet<CustodianId>, KvError> {
        let began = tokio::time::Instant::now();
        let (mut tips, was_behind) = (reported.clone(), self.chains.behind.lock().contains(&chain));
        // One peer is enough to put an account behind whose genesis is missing here.
        let was_vouched = was_behind
            && (matches!(chain, ChainId::Chat(_))
                || self.replica.view(|kv| quorate_custody::chain_tip(kv, &chain))?.is_some());
        self.budgets.lock().begin_chain(reported.keys().cloned(), was_vouched);
        let compared = match chain {
            ChainId::Account(account) => self.merge_account(account, &tips, others).await,
            ChainId::Chat(chat) => {
                // Ask all peers about a chat that was behind or disputed in the last round.
                let silent = others.iter().filter(|n| is_open && !reported.contains_key(&n.id));
                let asked = join_few(silent.map(|n| self.tip_of(n, chain))).await;
                tips.extend(asked.into_iter().flatten());
                self.compare_chat(chat, tips.clone(), others).await.and_then(|is_current| {
                    let own = self.replica.view(|kv| quorate_custody::chain_tip(kv, &chain))?;
                    let ahead = tips.iter().filter(|(_, tip)| is_ahead(chain, tip, own));
                    Ok((is_current, ahead.map(|(id, _)| id.clone()).collect()))
                })
            }
        };
        let skipped = self.budgets.lock().end_chain(chain, began.elapsed());
        let (is_current, ahead) = compared?;
        // Lack of time must not end a wait for a blocking set: a skipped peer may have the same
        // statements as the peers that are ahead. One slow peer is not such a set.
        let is_unfinished = !skipped.is_empty()
            && (self.is_ahead_elsewhere(chain, &tips, others)?
                || (was_behind && self.can_vouch_for(chain, &(&skipped | &ahead))?));
        self.chains.set_behind(chain, !is_current || is_unfinished);
        Ok(skipped)
    }

    /// Returns whether `peers` together can vouch for a statement of `chain`.
    pub(super) fn can_vouch_for(
        &self,
        chain: ChainId,
        peers: &BTreeSet<CustodianId>,
    ) -> Result<bool, KvError> {
        // Peers that can open every key decide an account's access anyway.
        let opens = |p: &Policy| matches!(chain, ChainId::Account(_)) && p.satisfied_by(peers);
        self.can_vouch(|p| opens(p) || !p.satisfied_by(&(&p.custodians() - peers)))
    }

    /// Returns whether the tips of a blocking set may include statements that are missing here.
    pub(super) fn is_ahead_elsewhere(
        &self,
        chain: ChainId,
        reported: &BTreeMap<CustodianId, ChainTip>,
        others: &[PeerCustodian],
    ) -> Result<bool, KvError> {
        let own = self.replica.view(|kv| quorate_custody::chain_tip(kv, &chain))?;
        Ok(self.blocking_set(reported, others, |tip| is_ahead(chain, tip, own))?.is_some())
    }

    /// Fetches the tips that changed at `other` since the last round.
    ///
    /// After a timeout, the next round continues behind the last page that arrived.
    async fn changed(&self, other: &PeerCustodian) -> Vec<ChainTip> {
        let until = tokio::time::Instant::now() + TIPS_WAIT_MAX;
        let mut out = Vec::new();
        let (mut since, mut leader) = self.at.lock().get(&other.id).copied().unwrap_or_default();
        for _ in 0..PAGES_MAX {
            let ask = to_peer::Changed { since };
            let Ok(Some(page)) =
                tokio::time::timeout_at(until, self.trust.ask_leader(other, &mut leader, ask))
                    .await
            else {
                break;
            };
            // Also stop if the peer's log went backwards, or this would not make progress.
            let Some(last) = page.last().filter(|tip| tip.entry >= since) else { break };
            since = last.entry.saturating_add(1);
            out.extend(page);
        }
        self.at.lock().insert(other.id.clone(), (since, leader));
        out
    }

    /// Derives a chain's tip at `other` from the statements that it returns.
    async fn tip_of(
        &self,
        other: &PeerCustodian,
        chain: ChainId,
    ) -> Option<(CustodianId, ChainTip)> {
        let own = self.replica.view(|kv| quorate_custody::chain_tip(kv, &chain)).ok()?;
        let from = own.map_or(0, |h| h.number);
        let statements = self.fetch_statements(other, chain, from).await;
        let last = statements.last()?;
        let number = position_of(Kind::of(&chain), last).ok()?.number;
        let hash = quorate_core::types::StatementHash(last.hash());
        let tip =
            ChainTip { chain, number, hash, entry: 0, time_ms: 0, forked: false, digest: hash.0 };
        Some((other.id.clone(), tip))
    }

    pub(super) async fn fetch_statements(
        &self,
        other: &PeerCustodian,
        chain: ChainId,
        from: u64,
    ) -> Vec<Envelope> {
        let mut out: Vec<Envelope> = Vec::new();
        let mut bytes = 0;
        while out.len() < STATEMENTS_MAX && bytes < PAYLOADS_BYTES_MAX {
            let more = self.fetch_page(other, chain, from + out.len() as u64).await;
            if more.is_empty() || more.last() == out.last() {
                break;
            }
            bytes += more.iter().map(|s| s.payload.len()).sum::<usize>();
            out.extend(more);
        }
        out
    }

    /// Applies the peers' statements of one chat. Returns whether this custodian is up to date.
    pub(super) async fn catch_up(
        &self,
        chain: ChainId,
        reported: &BTreeMap<CustodianId, ChainTip>,
        others: &[PeerCustodian],
    ) -> Result<bool, KvError> {
        let own = self.replica.view(|kv| quorate_custody::chain_tip(kv, &chain))?;
        if own.is_some_and(|h| h.forked) {
            return Ok(true); // Nobody can read it until officers settle it.
        }
        if own.is_some_and(|own| reported.values().all(|tip| tip.hash == own.hash)) {
            return Ok(true);
        }
        // Catch up with the longest chain first. Shorter ones are only checked for conflicts.
        let mut by_length: Vec<(&CustodianId, &ChainTip)> = reported.iter().collect();
        by_length.sort_by_key(|(_, h)| std::cmp::Reverse(h.number));
        let mut current = true;
        for (id, tip) in by_length {
            let Some(other) = others.iter().find(|n| n.id == *id) else { continue };
            let own = self.replica.view(|kv| quorate_custody::chain_tip(kv, &chain))?;
            let have = own.map(|h| h.number);
            if have.is_none_or(|n| n < tip.number) {
                let same = |t: &ChainTip| (t.number, t.hash) == (tip.number, tip.hash);
                let is_vouched = self.blocking_set(reported, others, same)?.is_some();
                if is_vouched {
                    self.chains.set_behind(chain, true);
                }
                let from = have.map_or(0, |n| n + 1);
                let shown = self.fetch_statements(other, chain, from).await;
                match linked(&chain, own.map(|h| (h.number, h.hash.0)), shown.clone()) {
                    Ok(statements) if statements.is_empty() => {
                        if !self.budgets.lock().is_skipped(id) {
                            quorate_net::warn_throttled!(custodian = %id, "peer claims a tip but sends no statements");
                        }
                    }
                    Ok(statements) => {
                        // A long chain takes several rounds.
                        current &= !is_vouched || statements.iter().any(|s| s.hash() == tip.hash.0);
                        let statements = self.with_origins(statements, other, reported, others)?;
                        current &= self.propose_all(&chain, statements).await;
                    }
                    Err(Some(_)) => {
                        current &= self
                            .propose_conflict(&chain, (from, shown), other, reported, others)
                            .await?;
                    }
                    Err(None) => {
                        tracing::warn!(custodian = %id, "peer sent statements of another chain");
                    }
                }
            } else if self.contradicts(&chain, tip)? {
                let shown = self.fetch_statements(other, chain, tip.number).await;
                current &= self
                    .propose_conflict(&chain, (tip.number, shown), other, reported, others)
                    .await?;
            }
        }
        Ok(current)
    }

    /// Proposes statement `from` of another branch. Returns whether releases may continue.
    ///
    /// The statements after it only show whether a blocking set has it.
    async fn propose_conflict(
        &self,
        chain: &ChainId,
        (from, shown): (u64, Vec<Envelope>),
        sender: &PeerCustodian,
        reported: &BTreeMap<CustodianId, ChainTip>,
        others: &[PeerCustodian],
    ) -> Result<bool, KvError> {
        let first = shown.first().and_then(|s| position_of(Kind::of(chain), s).ok());
        let Some(base) = from.checked_sub(1).zip(first.and_then(|first| first.previous)) else {
            return Ok(true);
        };
        let branch = linked(chain, Some(base), shown).unwrap_or_default();
        let mut branch = self.with_origins(branch, sender, reported, others)?;
        branch.truncate(1);
        Ok(self.propose_all(chain, branch).await)
    }

    /// Returns whether the local statement with the tip's number differs from the tip.
    fn contradicts(&self, chain: &ChainId, tip: &ChainTip) -> Result<bool, KvError> {
        let here = self.replica.view(|kv| quorate_custody::statements(kv, chain, tip.number))?;
        Ok(here.first().is_some_and(|s| s.hash() != tip.hash.0))
    }

    /// Returns whether the signer's account is behind here, which could explain a refusal.
    fn waits_for_signer(&self, statement: &Envelope) -> bool {
        let signer = match statement.read("statement about a chat") {
            Ok(ChatPayload::Genesis(g)) => g.creator,
            Ok(ChatPayload::Statement(s)) => s.account,
            Err(_) => return false,
        };
        self.chains.behind.lock().contains(&ChainId::Account(signer))
    }

    /// Pairs consecutive statements from `sender` with their origins.
    ///
    /// A peer has every statement up to its tip. Those that a blocking set has are vouched for, and
    /// are accepted regardless of their age.
    fn with_origins(
        &self,
        statements: Vec<Envelope>,
        sender: &PeerCustodian,
        reported: &BTreeMap<CustodianId, ChainTip>,
        others: &[PeerCustodian],
    ) -> Result<Vec<(Envelope, Origin)>, KvError> {
        let mut origin = (Source::Peer, Senders::from([(sender.id.clone(), sender.identity)]));
        let (mut tips, mut out) = (BTreeSet::new(), Vec::new());
        for statement in statements.into_iter().rev() {
            let hash = statement.hash();
            if reported.values().any(|tip| tip.hash.0 == hash) {
                tips.insert(hash);
                let holders =
                    self.blocking_set(reported, others, |tip| tips.contains(&tip.hash.0))?;
                origin = holders.map_or(origin, |holders| (Source::Vouched, holders));
            }
            out.push((statement, origin.clone()));
        }
        out.reverse();
        Ok(out)
    }

    /// Returns the peers whose tip `counts`, if they are a blocking set of every policy.
    fn blocking_set(
        &self,
        reported: &BTreeMap<CustodianId, ChainTip>,
        others: &[PeerCustodian],
        counts: impl Fn(&ChainTip) -> bool,
    ) -> Result<Option<Senders>, KvError> {
        let same = others.iter().filter(|peer| reported.get(&peer.id).is_some_and(&counts));
        let same: Senders = same.map(|peer| (peer.id.clone(), peer.identity)).collect();
        let blocks = |policy: &Policy| {
            let all = policy.identities().keys();
            let rest: BTreeSet<_> = all.filter(|c| !same.contains_key(*c)).cloned().collect();
            !policy.satisfied_by(&rest)
        };
        Ok(self.can_vouch(blocks)?.then_some(same))
    }

    /// Returns whether a set of peers `decides` every policy here, or one whose keys move here.
    ///
    /// A superseded policy does not count. Homes no longer wait for its custodians, so a statement
    /// can take effect without a blocking set of it.
    pub(super) fn can_vouch(&self, decides: impl Fn(&Policy) -> bool) -> Result<bool, KvError> {
        let sources = self.sources.lock().clone();
        for (id, _) in sources.iter().filter(|(_, policy)| decides(policy)) {
            if self.replica.view(|kv| quorate_custody::is_source(kv, id, self.replica.now()))? {
                return Ok(true);
            }
        }
        let mut policies = Vec::new();
        for policy in self.trust.parsed_policies()? {
            if !self.replica.view(|kv| quorate_custody::is_superseded(kv, &policy.id()))? {
                policies.push(policy);
            }
        }
        Ok(!policies.is_empty() && policies.iter().all(decides))
    }

    /// Proposes statements until one is refused. Returns whether releases may continue.
    ///
    /// Until a blocking set has accepted a statement, its change is not final. So a refused one
    /// counts as a mistake or an attack: it is retried later and blocks nothing. Once a blocking
    /// set has it, it blocks releases until accepted.
    async fn propose_all(&self, chain: &ChainId, statements: Vec<(Envelope, Origin)>) -> bool {
        let kind = Kind::of(chain);
        for (statement, by) in statements {
            let (hash, vouched) = (statement.hash(), by.0 == Source::Vouched);
            if !vouched && self.disputes(chain, &hash) {
                return true;
            }
            if !vouched && self.waits_for_signer(&statement) {
                self.dispute(*chain, hash, Duration::ZERO);
                return true;
            }
            match self.chains.submit_statement(&self.proposer, kind, by, statement).await {
                Ok(Ok(_)) => _ = self.disputed.lock().remove(chain),
                Ok(Err(refusal))
                    if matches!(refusal.code, StatementCode::Fork | StatementCode::Forked) =>
                {
                    self.disputed.lock().remove(chain);
                    return true;
                }
                Ok(Err(_)) if vouched => return false,
                Ok(Err(refusal)) => {
                    let (code, reason) = (refusal.code, refusal.reason);
                    tracing::warn!(%code, "refused a statement that a peer accepted: {reason}");
                    self.dispute(*chain, hash, DISPUTED_AGAIN);
                    return true;
                }
                Err(e) => {
                    quorate_net::warn_throttled!(
                        "a statement of another custodian was not proposed: {e}"
                    );
                    self.dispute(*chain, hash, Duration::ZERO);
                    return !vouched;
                }
            }
        }
        true
    }
}

/// Returns whether a peer's `tip` may include statements that `own` does not.
fn is_ahead(chain: ChainId, tip: &ChainTip, own: Option<ChainTip>) -> bool {
    match (chain, own) {
        (_, None) => true,
        (ChainId::Account(_), Some(own)) => tip.digest != own.digest,
        (ChainId::Chat(_), Some(own)) => tip.number >= own.number && tip.hash != own.hash,
    }
}

/// Returns the longest prefix of `statements` that continues from `tip`.
///
/// If the first statement does not fit, the error holds it when it conflicts with `tip`, and is
/// `None` when it has the wrong chain or number.
pub(super) fn linked(
    chain: &ChainId,
    tip: Option<(u64, [u8; 32])>,
    statements: Vec<Envelope>,
) -> Result<Vec<Envelope>, Option<Envelope>> {
    let (mut number, mut hash) = tip.map_or((0, None), |(n, hash)| (n + 1, Some(hash)));
    let mut out = Vec::new();
    for statement in statements {
        let place = position_of(Kind::of(chain), &statement);
        let Some(place) = place.ok().filter(|p| p.chain == *chain && p.number == number) else {
            return if out.is_empty() { Err(None) } else { Ok(out) };
        };
        if place.previous != hash {
            return if out.is_empty() { Err(Some(statement)) } else { Ok(out) };
        }
        (number, hash) = (number + 1, Some(statement.hash()));
        out.push(statement);
    }
    Ok(out)
}

const BUDGET: Duration = Duration::from_secs(2);

impl Exchange {
    /// Fetches a page of statements within the peer's budget. It is empty if there is no answer.
    ///
    /// The pages of an interrupted comparison are saved, so that a long chain ends some time.
    pub(super) async fn fetch_page(
        &self,
        peer: &PeerCustodian,
        chain: ChainId,
        from: u64,
    ) -> Vec<Envelope> {
        let (id, began) = (&peer.id, Instant::now());
        let left = {
            let mut budgets = self.budgets.lock();
            let saved = budgets.saved.get(id).filter(|saved| saved.chain == chain);
            if let Some(page) = saved.and_then(|saved| saved.pages.get(&from)) {
                return page.clone();
            }
            BUDGET.saturating_sub(*budgets.spent_on(id, chain))
        };
        let mut leader = self.at.lock().get(id).and_then(|(_, leader)| *leader);
        let request = to_peer::Statements { chain, from };
        let reply = match left.is_zero() {
            true => None,
            false => timeout(left, self.trust.ask_leader(peer, &mut leader, request))
                .await
                .ok()
                .flatten(),
        };
        self.at.lock().entry(id.clone()).or_default().1 = leader;
        let mut budgets = self.budgets.lock();
        *budgets.spent_on(id, chain) += began.elapsed();
        budgets.turn.waited += began.elapsed();
        match reply {
            Some(page) if !page.is_empty() => {
                budgets.save(id, (chain, from), &page);
                return page;
            }
            Some(_) => {}
            None => _ = budgets.turn.skipped.insert(id.clone()),
        }
        Vec::new()
    }
}
