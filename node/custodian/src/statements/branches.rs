//! Finds where a peer's statements about a chat differ, so that officers can choose a branch.

use super::chains::{Kind, Senders};
use super::exchange::linked;
use crate::statements::exchange::Exchange;
use crate::trust::PeerCustodian;
use quorate_authz::chain::{ChainId, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatPayload;
use quorate_authz::officers::{ChatBranch, KEPT_STATEMENTS_MAX};
use quorate_core::types::kv::KvError;
use quorate_core::types::{ChatId, CustodianId, StatementHash};
use quorate_custody::{ChainTip, chat_statement_hash, kept_statement};
use std::collections::BTreeMap;

/// Branches of one peer that the status shows.
const BRANCHES_MAX: usize = 64;

impl Exchange {
    /// Synchronises one chat with the peers. Returns whether this custodian is up to date.
    pub(super) async fn compare_chat(
        &self,
        chat: ChatId,
        mut reported: BTreeMap<CustodianId, ChainTip>,
        others: &[PeerCustodian],
    ) -> Result<bool, KvError> {
        let chain = ChainId::Chat(chat);
        // The home sends each statement to all custodians, so the tips are usually equal.
        let own = self.replica.view(|kv| quorate_custody::chat(kv, &chat))?;
        let own = own.map(|summary| (summary.tip.number, summary.tip.hash));
        let differs = reported.values().any(|tip| Some((tip.number, tip.hash)) != own);
        if differs && self.replica.view(|kv| quorate_custody::has_settlement(kv, &chat))? {
            for other in others {
                if !self.follow_settlement(other, chat, reported.get(&other.id)).await? {
                    reported.remove(&other.id);
                }
            }
        }
        let current = !differs || self.catch_up(chain, &reported, others).await?;
        for other in others {
            let Some(tip) = reported.get(&other.id) else { continue };
            let branch = if differs { self.branch_of(other, chat, tip).await? } else { None };
            if self.budgets.lock().is_skipped(&other.id) {
                continue;
            }
            let mut all = self.branches.lock();
            let of_peer = all.entry(other.id.clone()).or_default();
            of_peer.remove(&chat);
            if let Some((branch, statements)) = branch.filter(|_| of_peer.len() < BRANCHES_MAX) {
                of_peer.insert(chat, (branch, statements.iter().filter_map(describe).collect()));
            }
        }
        Ok(current)
    }

    /// Fetches kept statements from `other`. Returns false if it is on a discarded branch.
    async fn follow_settlement(
        &self,
        other: &PeerCustodian,
        chat: ChatId,
        tip: Option<&ChainTip>,
    ) -> Result<bool, KvError> {
        let Some(tip) = tip else { return Ok(true) };
        let Some((branch, mut statements)) = self.branch_of(other, chat, tip).await? else {
            return Ok(true);
        };
        let mut kept = Vec::new();
        for number in (branch.from..).take(statements.len()) {
            kept.push(self.replica.view(|kv| kept_statement(kv, &chat, number))?);
        }
        let same = kept.iter().zip(&branch.keep).take_while(|(k, h)| **k == Some(**h)).count();
        statements.truncate(same);
        let by = (Source::Peer, Senders::from([(other.id.clone(), other.identity)]));
        for statement in statements {
            // The next round tries again.
            let answer = self
                .chains
                .submit_statement(&self.proposer, Kind::Chat, by.clone(), statement)
                .await;
            if !matches!(answer, Ok(Ok(_))) {
                break;
            }
            self.disputed.lock().remove(&tip.chain);
        }
        Ok(kept.get(same).is_none_or(Option::is_none))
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
            let Some(theirs) = page(next).await.first().map(Envelope::hash) else {
                return Ok(None);
            };
            match own(next)? == Some(StatementHash(theirs)) {
                true => common = next,
                false => from = next,
            }
            next = u64::midpoint(common, from);
        }
        let base = own(common)?.map(|hash| (common, hash.0));
        let mut statements = linked(&tip.chain, base, page(from).await).unwrap_or_default();
        statements.truncate(KEPT_STATEMENTS_MAX);
        let keep: Vec<_> = statements.iter().map(|s| StatementHash(s.hash())).collect();
        Ok((!keep.is_empty()).then_some((ChatBranch { chat, from, keep }, statements)))
    }

    /// Describes the peers' branches that are neither accepted nor settled here.
    pub(crate) fn branch_warnings(&self) -> Result<Vec<String>, KvError> {
        let mut warnings = Vec::new();
        for (peer, branches) in self.branches.lock().iter_mut() {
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
                    "custodian {peer} has chat statements that were refused here ({changes}); to keep \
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
