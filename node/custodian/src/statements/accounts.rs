//! Merges the peers' statements about an account into this custodian's.
//!
//! Accounts can have several branches, so custodians compare sets of statements instead of tips.

use crate::statements::exchange::Exchange;
use crate::trust::PeerCustodian;
use quorate_authz::chain::ChainId;
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, CustodianId};
use quorate_custody::{ChainPosition, ChainTip, Shown};
use quorate_platform::join_few;
use std::collections::{BTreeMap, BTreeSet};

impl Exchange {
    /// Proposes the statements that only peers have.
    ///
    /// Returns whether releases may continue, and the peers with numbered statements that are
    /// still missing.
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
        let is_behind = self.chains.behind.lock().contains(&chain);
        let retry = is_behind || self.postponed.lock().contains_key(&chain);
        let differs = |id| reported.get(id).is_some_and(|tip| Some(tip.digest) != own);
        let peers: Vec<_> = others.iter().filter(|peer| retry || differs(&peer.id)).collect();
        if peers.is_empty() {
            return Ok((true, BTreeSet::new()));
        }
        if !retry && self.is_ahead_elsewhere(chain, reported)? {
            self.chains.set_behind(chain, true);
        }
        let lists = join_few(peers.iter().map(|peer| self.fetch_statements(peer, chain, 0))).await;
        // The next round compares a skipped peer's report anyway.
        let unanswered = peers.iter().zip(&lists).any(|(peer, list)| {
            if self.budgets.lock().is_skipped(&peer.id) { retry } else { list.is_empty() }
        });

        let read_held = || {
            let history = self.replica.view(|kv| quorate_custody::account_history(kv, &account));
            history.map(|h| BTreeSet::from_iter(h.iter().flat_map(|h| h.hashes()).map(|h| h.0)))
        };
        let (held, mut shown, mut numbered) = (read_held()?, Vec::new(), Vec::new());
        for (peer, mut statements) in peers.iter().zip(lists) {
            statements.retain(|s| !held.contains(&s.envelope.hash()));
            let all = statements.iter().filter_map(|s| ChainPosition::within(&chain, &s.envelope));
            numbered.extend(all.filter(|at| !at.is_restriction()).map(|at| (&peer.id, at.hash.0)));
            shown.push(Shown {
                peer: peer.id.clone(),
                identity: peer.identity,
                statements,
                tip: None,
            });
        }
        let progress = self.take(chain, shown).await?;
        let held = read_held()?;
        numbered.retain(|(_, hash)| !held.contains(hash));
        self.set_postponed(chain, unanswered || progress.has_refusals || !numbered.is_empty());
        Ok((progress.is_current, numbered.into_iter().map(|(id, _)| id.clone()).collect()))
    }
}
