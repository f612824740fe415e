//! Merges the peers' statements about an account into this custodian's.
//!
//! Accounts can have several branches, so custodians compare sets of statements instead of tips.

use crate::statements::chains::{Kind, Senders, position_of};
use crate::statements::exchange::Exchange;
use crate::trust::PeerCustodian;
use quorate_authz::chain::{ChainId, Source};
use quorate_authz::envelope::Envelope;
use quorate_core::policy::Policy;
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, CustodianId};
use quorate_custody::ChainTip;
use quorate_platform::join_few;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The delay before a refused statement is checked again doubles from the first to the second.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));
const POSTPONED_MAX: usize = 4_096;

impl Exchange {
    /// Proposes the statements that only peers have.
    ///
    /// Returns whether releases may continue, and the peers whose statements are still missing.
    /// Only a missing statement that is vouched for stops releases. Any other is not in force yet,
    /// and one custodian must not be able to lock an account out with it.
    pub(super) async fn merge_account(
        &self,
        account: AccountId,
        reported: &BTreeMap<CustodianId, ChainTip>,
        others: &[PeerCustodian],
    ) -> Result<(bool, BTreeSet<CustodianId>), KvError> {
        let chain = ChainId::Account(account);
        let own =
            self.replica.view(|kv| quorate_custody::chain_tip(kv, &chain))?.map(|tip| tip.digest);
        // Invented accounts can push an account that is behind out of `postponed`.
        let is_behind = own.is_some() && self.chains.behind.lock().contains(&chain);
        let retry = is_behind || self.postponed.lock().contains_key(&account);
        let differs = |id| reported.get(id).is_some_and(|tip| Some(tip.digest) != own);
        let peers: Vec<_> = others.iter().filter(|peer| retry || differs(&peer.id)).collect();
        if peers.is_empty() {
            return Ok((true, BTreeSet::new()));
        }
        if !retry && self.is_ahead_elsewhere(chain, reported, others)? {
            self.chains.set_behind(chain, true);
        }
        let lists = join_few(peers.iter().map(|peer| self.fetch_statements(peer, chain, 0))).await;
        // The next round compares a skipped peer's report anyway.
        let unanswered = peers.iter().zip(&lists).any(|(peer, list)| {
            if self.budgets.lock().is_skipped(&peer.id) { retry } else { list.is_empty() }
        });

        let history = self.replica.view(|kv| quorate_custody::account_history(kv, &account))?;
        let mut held: BTreeSet<_> = history.iter().flat_map(|h| h.hashes()).map(|h| h.0).collect();
        let mut holders = BTreeMap::<[u8; 32], Senders>::new();
        // Each peer's copy is tried, because a hash does not cover the signatures.
        let mut missing: Vec<(Source, Envelope)> = Vec::new();
        for (peer, list) in peers.iter().zip(lists) {
            for statement in list.into_iter().filter(|s| !held.contains(&s.hash())) {
                if position_of(Kind::Account, &statement).is_ok_and(|p| p.chain == chain) {
                    let senders = holders.entry(statement.hash()).or_default();
                    senders.insert(peer.id.clone(), peer.identity);
                    missing.push((Source::Peer, statement));
                }
            }
        }
        for (source, statement) in &mut missing {
            let set: BTreeSet<_> = holders[&statement.hash()].keys().cloned().collect();
            if self.can_vouch_for(chain, &set)? {
                *source = Source::Vouched;
            }
        }
        // A confirmed revocation must apply before anything that the revoked device signed.
        missing.sort_by_key(|(source, _)| *source != Source::Vouched);
        for (source, statement) in &missing {
            let hash = statement.hash();
            // Checking first keeps the retries out of the log.
            if held.contains(&hash) || self.chains.check_account(*source, statement)?.is_err() {
                continue;
            }
            let by = (*source, holders[&hash].clone());
            if let Ok(Ok(_)) = self
                .chains
                .submit_statement(&self.proposer, Kind::Account, by, statement.clone())
                .await
            {
                held.insert(hash);
            }
        }
        missing.retain(|(_, statement)| !held.contains(&statement.hash()));
        if missing.is_empty() && !unanswered {
            self.postponed.lock().remove(&account);
        } else {
            self.postpone(account);
        }
        // Statements about chats wait while their signer's genesis is missing.
        let waits = missing.iter().any(|(source, _)| *source == Source::Vouched || held.is_empty());
        let ahead = missing.iter().flat_map(|(_, statement)| holders[&statement.hash()].keys());
        Ok((!waits, ahead.cloned().collect()))
    }

    /// Notes the old policy of a move. Its custodians may vouch for statements that were refused before.
    pub(crate) fn add_source(&self, policy: &Policy) {
        if self.sources.lock().insert(policy.id(), policy.clone()).is_none() {
            let at_once = (Instant::now(), RETRY_DELAYS.0);
            self.postponed.lock().values_mut().for_each(|retry| *retry = at_once);
        }
    }

    fn postpone(&self, account: AccountId) {
        let mut postponed = self.postponed.lock();
        let (first, longest) = RETRY_DELAYS;
        let delay = postponed.remove(&account).map_or(first, |(_, last)| longest.min(2 * last));
        if postponed.len() >= POSTPONED_MAX {
            // That account is compared again at its next change, or by the next leader.
            postponed.pop_first();
        }
        postponed.insert(account, (Instant::now() + delay, delay));
    }
}
