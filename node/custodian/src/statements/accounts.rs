//! Merges the peers' statements about an account into this custodian's.
//!
//! Accounts can have several branches, so custodians compare sets of statements instead of tips.
//! A statement that too few peers hold appears in the status, like a chat's in `branches.rs`.
//!
//! Officers can decide to keep such a statement of a chat, but not of an account. A liar could show
//! them one that nobody vouched for, such as the end of a vetoed recovery. Their custodian and the
//! liar would then be a blocking set, and a third custodian would give the account to the new
//! device, too.

use crate::problem::cut_off;
use crate::statements::branches::BRANCHES_MAX;
use crate::statements::exchange::Exchange;
use crate::trust::PeerCustodian;
use quorate_authz::chain::{ChainId, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountPayload;
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, CustodianId, StatementHash};
use quorate_custody::{ChainPosition, ChainTip, Chained, Command, Effect, Shown};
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
        let mut firsts = Vec::new();
        for (peer, mut statements) in peers.iter().zip(lists) {
            statements.retain(|s| !held.contains(&s.envelope.hash()));
            let all = statements.iter().filter_map(|s| ChainPosition::within(&chain, &s.envelope));
            numbered.extend(all.filter(|at| !at.is_restriction()).map(|at| (&peer.id, at.hash.0)));
            let first = statements.iter().find(|s| {
                ChainPosition::within(&chain, &s.envelope).is_some_and(|at| at.previous.is_some())
            });
            firsts.push((*peer, first.map(|s| s.envelope.clone())));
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
        for (peer, first) in firsts {
            self.record_unvouched(peer, account, first.filter(|s| !held.contains(&s.hash())))?;
        }
        self.set_postponed(chain, unanswered || progress.has_refusals || !numbered.is_empty());
        Ok((progress.is_current, numbered.into_iter().map(|(id, _)| id.clone()).collect()))
    }

    /// Notes the first numbered statement of an account that `peer` has and this custodian has not.
    fn record_unvouched(
        &self,
        peer: &PeerCustodian,
        account: AccountId,
        first: Option<Envelope>,
    ) -> Result<(), KvError> {
        if self.budgets.lock().is_skipped(&peer.id) {
            return Ok(());
        }
        let mut found = None;
        if let Some(envelope) = first
            && let Ok(AccountPayload::Statement(s)) = envelope.read("account statement")
            && self.lacks_only_vouchers(peer, &envelope)?
        {
            let change = format!("{}, number {}", s.change.name(), s.number);
            found = Some((StatementHash(envelope.hash()), change));
        }
        let mut all = self.unvouched.lock();
        let of_peer = all.entry(peer.id.clone()).or_default();
        of_peer.remove(&account);
        if of_peer.len() < BRANCHES_MAX {
            of_peer.extend(found.map(|found| (account, found)));
        }
        Ok(())
    }

    /// Whether this custodian would accept an account's statement if enough peers held it.
    ///
    /// A peer cannot invent such a statement: it needs signers that once had the right.
    pub(crate) fn lacks_only_vouchers(
        &self,
        peer: &PeerCustodian,
        envelope: &Envelope,
    ) -> Result<bool, KvError> {
        let command = Command::AccountStatement(Chained {
            source: Source::Held,
            senders: [(peer.id.clone(), peer.identity)].into(),
            envelope: envelope.clone(),
            vouchers: Vec::new(),
        });
        Ok(matches!(self.chains.dry_run(&command)?, Effect::Chained { .. }))
    }

    /// Describes the peers' account statements that are still missing here for lack of vouchers.
    pub(crate) fn account_warnings(&self) -> Result<Vec<String>, KvError> {
        let (peers, mut warnings) = (self.trust.approved_peers(), Vec::new());
        let mut all = self.unvouched.lock();
        all.retain(|id, _| peers.iter().any(|peer| peer.id == *id));
        for (peer, of_peer) in all.iter_mut() {
            let what = format!("account statements of custodian {peer}");
            warnings.extend(cut_off(&what, of_peer.len(), BRANCHES_MAX));
            for (account, (hash, change)) in of_peer.clone() {
                let own = self.replica.view(|kv| quorate_custody::account_history(kv, &account))?;
                if own.is_none_or(|own| own.hashes().any(|known| known == hash)) {
                    of_peer.remove(&account);
                    continue;
                }
                warnings.push(format!(
                    "custodian {peer} has a statement of account {account} that too few custodians \
                     vouch for ({change}, hash {hash}), which can block the account's renewals and \
                     recoveries; ask the other custodians whether they have it"
                ));
            }
        }
        Ok(warnings)
    }
}
