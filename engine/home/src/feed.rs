//! Tracks the freezes that custodians report in their feeds.
//!
//! A custodian whose feed has been silent for [`FEED_GRACE_MS`] counts as unusable.

use crate::limits::FEED_GRACE_MS;
use quorate_core::types::{ChatId, CustodianId, Mono};
use quorate_protocol::peer::{Feed, FreezeScope};
use std::collections::{BTreeMap, BTreeSet};

/// Past freezes kept per custodian. Beyond this they merge into one that covers all chats.
pub const FLOORS_MAX: usize = 16_384;

#[derive(Debug, Default)]
struct FeedState {
    heard: Option<Mono>,
    position: u64,
    freezes: BTreeMap<FreezeScope, u64>,
    /// For each scope, the highest log position at which a freeze began.
    floors: BTreeMap<FreezeScope, u64>,
}

/// The freezes that this node knows of.
#[derive(Debug, Default)]
pub struct FreezeView {
    custodians: BTreeMap<CustodianId, FeedState>,
}

impl FreezeView {
    /// Applies a feed. Returns whether the freezes changed, which may end leases.
    pub fn on_feed(&mut self, now: Mono, custodian: &CustodianId, feed: &Feed) -> bool {
        let state = self.custodians.entry(custodian.clone()).or_default();
        // A feed from a lagging replica does not even prove that the custodian is live.
        if feed.position < state.position {
            return false;
        }
        state.heard = Some(now);
        state.position = feed.position;
        let freezes: BTreeMap<FreezeScope, u64> = feed.freezes.iter().copied().collect();
        for (scope, position) in &freezes {
            let floor = state.floors.entry(*scope).or_default();
            *floor = (*floor).max(*position);
        }
        if state.floors.len() > FLOORS_MAX {
            let highest = state.floors.values().copied().max().unwrap_or(0);
            state.floors = BTreeMap::from([(FreezeScope::All, highest)]);
        }
        let changed = freezes != state.freezes;
        state.freezes = freezes;
        changed
    }

    /// Whether a feed arrived within [`FEED_GRACE_MS`].
    pub fn live(&self, now: Mono, custodian: &CustodianId) -> bool {
        let heard = self.custodians.get(custodian).and_then(|s| s.heard);
        heard.is_some_and(|at| now.saturating_sub(at) <= FEED_GRACE_MS)
    }

    pub fn frozen(&self, custodian: &CustodianId, chat: &ChatId) -> bool {
        self.custodians.get(custodian).is_some_and(|s| {
            s.freezes.contains_key(&FreezeScope::All)
                || s.freezes.contains_key(&FreezeScope::Chat(*chat))
        })
    }

    pub fn freezes(&self, custodian: &CustodianId) -> Vec<FreezeScope> {
        let state = self.custodians.get(custodian);
        state.map_or_else(Vec::new, |s| s.freezes.keys().copied().collect())
    }

    /// Custodians that are live and have not frozen this chat.
    pub fn usable(&self, now: Mono, chat: &ChatId) -> BTreeSet<CustodianId> {
        let ids = self.custodians.keys();
        ids.filter(|id| self.live(now, id) && !self.frozen(id, chat)).cloned().collect()
    }

    /// Whether the release at log position `entry` precedes a known freeze of the chat.
    ///
    /// Such a key must not be leased, even if the freeze has been lifted.
    pub fn before_freeze(&self, custodian: &CustodianId, chat: &ChatId, entry: u64) -> bool {
        self.custodians.get(custodian).is_some_and(|s| {
            [FreezeScope::All, FreezeScope::Chat(*chat)]
                .iter()
                .any(|scope| s.floors.get(scope).is_some_and(|begin| entry < *begin))
        })
    }

    /// Returns when the next custodian's grace period ends.
    pub fn next_timeout(&self, now: Mono) -> Option<Mono> {
        let heard = self.custodians.values().filter_map(|s| s.heard);
        heard.map(|at| at + FEED_GRACE_MS + 1).filter(|at| *at > now).min()
    }
}
