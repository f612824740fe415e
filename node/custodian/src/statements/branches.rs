//! Compares a chat with the peers', and finds the branches between which officers can choose.
//!
//! One peer's word marks no fork: its branch only appears in the status, for the officers. That list is
//! in memory and has a limit for each peer. A branch that the officers have discarded is ignored.

use crate::problem::cut_off;
use crate::statements::exchange::{Exchange, has_unreadable};
use crate::trust::PeerCustodian;
use quorate_authz::chain::{ChainId, Names};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatPayload;
use quorate_authz::officers::{ChatBranch, KEPT_STATEMENTS_MAX};
use quorate_core::types::kv::KvError;
use quorate_core::types::{ChatId, CustodianId, StatementHash};
use quorate_custody::{ChainPosition, ChainTip, Shown, chat_statement_hash, kept_statement};
use quorate_platform::join_few;
use quorate_protocol::peer::Vouched;
use std::collections::BTreeMap;

/// Chats of one peer that the status shows, and as many accounts.
pub(super) const BRANCHES_MAX: usize = 64;

impl Exchange {
    /// Synchronises one chat. Returns whether releases may continue, and the peers that are ahead.
    pub(super) async fn compare_chat(
        &self,
        chat: ChatId,
        reported: &BTreeMap<CustodianId, ChainTip>,
        is_open: bool,
        others: &[PeerCustodian],
    ) -> Result<(bool, Names), KvError> {
        let (chain, mut tips) = (ChainId::Chat(chat), BTreeMap::new());
        for (peer, tip) in reported {
            if self.replica.view(|kv| chat_statement_hash(kv, &chat, tip.number))? != Some(tip.hash)
            {
                tips.insert(peer.clone(), *tip);
            } else if let Some(branches) = self.branches.lock().get_mut(peer) {
                branches.remove(&chat);
            }
        }
        // The home sends each statement to all custodians, so there is usually nothing to fetch.
        if tips.is_empty() && !is_open {
            return Ok((true, Names::new()));
        }
        if self.is_ahead_elsewhere(chain, reported)? {
            self.chains.set_behind(chain, true);
        }
        // Each peer reports a tip only once, so a blocking set shows only if all are asked.
        let own = self.replica.view(|kv| quorate_custody::chat(kv, &chat))?;
        let from = own.map_or(0, |summary| summary.tip.number);
        let conflicts = Vec::from_iter(tips.values().map(|tip| tip.number).filter(|n| *n < from));
        let lists =
            join_few(others.iter().map(|peer| self.fetch_chat(peer, chain, &conflicts, from)))
                .await;
        let mut shown = Vec::new();
        for (peer, statements) in others.iter().zip(lists) {
            let last = statements.last().and_then(|s| ChainPosition::within(&chain, &s.envelope));
            if let Some(ChainPosition { number, hash, .. }) = last {
                let (entry, time_ms, forked, digest) = (0, 0, false, hash.0);
                let tip = ChainTip { chain, number, hash, entry, time_ms, forked, digest };
                tips.entry(peer.id.clone()).or_insert(tip);
            }
            let tip = tips.get(&peer.id).copied();
            if let Some(tip) = &tip
                && self.is_on_discarded_branch(peer, chat, tip).await?
            {
                tips.remove(&peer.id);
            } else if tip.is_some() || has_unreadable(&statements) {
                let (peer, identity) = (peer.id.clone(), peer.identity);
                shown.push(Shown { peer, identity, statements, tip: tip.map(|tip| tip.hash) });
            }
        }
        let is_current = self.take(chain, shown).await?.is_current;
        for peer in others {
            let Some(tip) = tips.get(&peer.id) else { continue };
            let branch = self.branch_of(peer, chat, tip).await?;
            self.record_branch(&peer.id, chat, branch)?;
        }
        let (ahead, skipped) =
            (self.ahead_among(chain, &tips)?, self.budgets.lock().turn.skipped.clone());
        self.set_postponed(chain, !ahead.is_empty() || self.can_hold(chain, &skipped)?);
        Ok((is_current, ahead))
    }

    /// Fetches a page at each of the earlier `conflicts`, and then the statements from `from` on.
    async fn fetch_chat(
        &self,
        peer: &PeerCustodian,
        chain: ChainId,
        conflicts: &[u64],
        from: u64,
    ) -> Vec<Vouched> {
        let mut statements = Vec::new();
        for number in conflicts {
            statements.extend(self.fetch_page(peer, chain, *number).await);
        }
        statements.extend(self.fetch_statements(peer, chain, from).await);
        statements
    }

    fn record_branch(
        &self,
        peer: &CustodianId,
        chat: ChatId,
        branch: Option<(ChatBranch, Vec<Envelope>)>,
    ) -> Result<(), KvError> {
        if self.budgets.lock().is_skipped(peer) {
            return Ok(());
        }
        let mut all = self.branches.lock();
        let of_peer = all.entry(peer.clone()).or_default();
        of_peer.remove(&chat);
        let Some((branch, statements)) = branch else { return Ok(()) };
        // One peer's word marks no fork, so an alert must tell the operators.
        if self.replica.view(|kv| chat_statement_hash(kv, &chat, branch.from))?.is_some() {
            self.replica.metrics.statement("chat", "conflict".into());
        }
        if of_peer.len() < BRANCHES_MAX {
            of_peer.insert(chat, (branch, statements.iter().filter_map(describe).collect()));
        }
        Ok(())
    }

    /// Whether `peer` has a statement in the place of one that the officers kept.
    async fn is_on_discarded_branch(
        &self,
        peer: &PeerCustodian,
        chat: ChatId,
        tip: &ChainTip,
    ) -> Result<bool, KvError> {
        if self.replica.view(|kv| quorate_custody::has_settlement(kv, &chat))?
            && let Some((branch, _)) = self.branch_of(peer, chat, tip).await?
        {
            for (number, hash) in (branch.from..).zip(branch.keep) {
                let kept = self.replica.view(|kv| kept_statement(kv, &chat, number))?;
                if kept != Some(hash) {
                    return Ok(kept.is_some());
                }
            }
        }
        Ok(false)
    }

    /// Returns the first statements that `other` has and this custodian has not.
    async fn branch_of(
        &self,
        other: &PeerCustodian,
        chat: ChatId,
        tip: &ChainTip,
    ) -> Result<Option<(ChatBranch, Vec<Envelope>)>, KvError> {
        let own = |number| self.replica.view(|kv| chat_statement_hash(kv, &chat, number));
        let summary = self.replica.view(|kv| quorate_custody::chat(kv, &chat))?;
        let (Some(summary), false) = (summary, own(tip.number)? == Some(tip.hash)) else {
            return Ok(None);
        };
        let page = |from| self.fetch_page(other, ChainId::Chat(chat), from);
        // Each statement has the hash of the one before, so the common ones are a prefix.
        let (mut common, mut from) = (0, tip.number.min(summary.tip.number.saturating_add(1)));
        let mut next = from.saturating_sub(1);
        while common < next {
            let Some(theirs) = page(next).await.first().map(|s| s.envelope.hash()) else {
                return Ok(None);
            };
            match own(next)? == Some(StatementHash(theirs)) {
                true => common = next,
                false => from = next,
            }
            next = u64::midpoint(common, from);
        }
        let (base, mut keep, mut statements) = (own(common)?, Vec::new(), Vec::new());
        for Vouched { envelope, .. } in page(from).await.into_iter().take(KEPT_STATEMENTS_MAX) {
            let next = (from + keep.len() as u64, keep.last().copied().or(base));
            let at = ChainPosition::within(&tip.chain, &envelope);
            let Some(at) = at.filter(|at| (at.number, at.previous) == next) else { break };
            keep.push(at.hash);
            statements.push(envelope);
        }
        Ok((!keep.is_empty()).then_some((ChatBranch { chat, from, keep }, statements)))
    }

    /// Describes the peers' branches that are neither accepted nor settled here.
    pub(crate) fn branch_warnings(&self) -> Result<Vec<String>, KvError> {
        let mut warnings = Vec::new();
        for (peer, branches) in self.branches.lock().iter_mut() {
            let what = format!("chats that differ at custodian {peer}");
            warnings.extend(cut_off(&what, branches.len(), BRANCHES_MAX));
            for (chat, (ChatBranch { from, keep, .. }, changes)) in branches.clone() {
                let own = self.replica.view(|kv| chat_statement_hash(kv, &chat, from))?;
                let kept = self.replica.view(|kv| kept_statement(kv, &chat, from))?;
                if own.is_some_and(|own| keep.contains(&own) || kept.is_some()) {
                    branches.remove(&chat);
                    continue;
                }
                let keep: Vec<_> = keep.iter().map(ToString::to_string).collect();
                let (changes, keep) = (changes.join("; "), keep.join(","));
                warnings.push(format!(
                    "custodian {peer} has chat statements that were not taken here ({changes}); to keep \
                     them, run `quorate officer propose … settle-chat {chat} --from {from} --keep {keep}`"
                ));
            }
        }
        Ok(warnings)
    }
}

fn describe(statement: &Envelope) -> Option<String> {
    let Ok(ChatPayload::Statement(s)) = statement.read("chat statement") else { return None };
    let subject = match (s.change.subject(), s.change.added().len()) {
        (Some(account), _) => format!(" {account}"),
        (None, 0) => String::new(),
        (None, count) => format!(" ({count} accounts)"),
    };
    Some(format!("{}{subject} by {}", s.change.name(), s.account))
}
