//! Limits the time that each peer can cost a round of the exchange.
//!
//! A peer whose budget is spent is *skipped*: it is not asked, and its remaining tips wait for the
//! next round. So do those of a peer that does not answer. Budgets are kept by peer and cause, so
//! that one peer's reports cannot use up the time for another's.

use super::PAYLOADS_BYTES_MAX;
use quorate_authz::chain::ChainId;
use quorate_core::types::{CustodianId, codec};
use quorate_protocol::peer::Vouched;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long the pages of an interrupted comparison are used after the last one arrived.
const SAVED_FOR: Duration = Duration::from_secs(60);

/// The time that peers have cost the current round of the exchange.
#[derive(Default)]
pub(crate) struct PeerBudgets {
    pub spent: BTreeMap<(CustodianId, Cause), Duration>,
    pub turn: ChainTurn,
    pub saved: BTreeMap<CustodianId, SavedPages>,
}

/// Why a chain is compared.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Report(CustodianId),
    /// A blocking set was ahead. One peer cannot add such chains, so it cannot spend this budget.
    Behind {
        of_chat: bool,
    },
    /// An earlier round left it open for another reason.
    Recheck {
        of_chat: bool,
    },
}

/// The comparison of one chain.
#[derive(Default)]
pub(crate) struct ChainTurn {
    pub reporters: BTreeSet<CustodianId>,
    /// Whether [`Cause::Behind`] applies to the peers that did not report the chain.
    pub is_behind: bool,
    pub skipped: BTreeSet<CustodianId>,
    /// The sum of the waits for answers.
    pub waited: Duration,
    /// The size of each peer's statements.
    pub bytes: BTreeMap<CustodianId, usize>,
}

/// One peer's answers about one chain, by their first position.
pub(crate) struct SavedPages {
    pub chain: ChainId,
    pub pages: BTreeMap<u64, Vec<Vouched>>,
    pub bytes: usize,
    /// When the last one arrived.
    pub at: tokio::time::Instant,
    pub is_interrupted: bool,
}

impl PeerBudgets {
    pub(super) fn begin_round(&mut self) {
        self.spent.clear();
        self.saved.retain(|_, saved| saved.is_interrupted && saved.at.elapsed() < SAVED_FOR);
    }

    pub(super) fn begin_chain(
        &mut self,
        reporters: impl Iterator<Item = CustodianId>,
        is_behind: bool,
    ) {
        self.turn = Default::default();
        self.turn.reporters = reporters.collect();
        self.turn.is_behind = is_behind;
    }

    /// Charges the time for processing statements to their senders. Returns the skipped peers.
    pub(super) fn end_chain(&mut self, chain: ChainId, took: Duration) -> BTreeSet<CustodianId> {
        let own_time = took.saturating_sub(self.turn.waited);
        let all_bytes: usize = self.turn.bytes.values().sum();
        for (peer, bytes) in std::mem::take(&mut self.turn.bytes) {
            *self.spent_on(&peer, chain) += own_time.mul_f64(bytes as f64 / all_bytes as f64);
        }
        let skipped = std::mem::take(&mut self.turn.skipped);
        self.saved.retain(|peer, saved| {
            saved.is_interrupted |= skipped.contains(peer);
            saved.chain != chain || (saved.is_interrupted && !skipped.is_empty())
        });
        skipped
    }

    /// Returns whether a question to `peer` about the current chain got no answer or was left out.
    pub(super) fn is_skipped(&self, peer: &CustodianId) -> bool {
        self.turn.skipped.contains(peer)
    }

    pub(super) fn spent_on(&mut self, peer: &CustodianId, chain: ChainId) -> &mut Duration {
        let key = |reporter: &CustodianId| (peer.clone(), Cause::Report(reporter.clone()));
        let reporters = &self.turn.reporters;
        let least_spent = || reporters.iter().map(key).min_by_key(|key| self.spent.get(key));
        let of_chat = matches!(chain, ChainId::Chat(_));
        let behind = self.turn.is_behind.then(|| (peer.clone(), Cause::Behind { of_chat }));
        let key = reporters.get(peer).map(key).or(behind).or_else(least_spent);
        let recheck = || (peer.clone(), Cause::Recheck { of_chat });
        self.spent.entry(key.unwrap_or_else(recheck)).or_default()
    }

    pub(super) fn save(
        &mut self,
        peer: &CustodianId,
        (chain, from): (ChainId, u64),
        page: &[Vouched],
    ) {
        let (bytes, at) = (codec::encode(0, &page).len(), Instant::now());
        *self.turn.bytes.entry(peer.clone()).or_default() += bytes;
        let empty =
            SavedPages { chain, pages: Default::default(), bytes: 0, at, is_interrupted: false };
        let saved = self.saved.entry(peer.clone()).or_insert(empty);
        if saved.chain == chain && saved.bytes < PAYLOADS_BYTES_MAX {
            saved.pages.insert(from, page.to_vec());
            (saved.bytes, saved.at) = (saved.bytes + bytes, at);
        }
    }
}
