//! The lease table: which data keys one node may hold, and until when.
//!
//! Ages use the monotonic clock, so a jump of the wall clock cannot extend a lease. The caller picks
//! the key type `K`: locked memory in a node, plain values in tests. Methods return the keys that
//! they remove, and dropping them wipes them.

use super::planted;
use crate::feed::FreezeView;
use crate::limits::LEASE_MS_MAX;
use quorate_core::planted::{Fault, planted};
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, EpochNo, KeyId, Mono, PolicyId};
use quorate_protocol::api::SEARCH_KEYS_MAX;
use quorate_protocol::peer::{Feed, KeyRef};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseLimits {
    /// Beyond this many leases, the least recently used one is evicted.
    pub max: usize,
    /// Capped at [`LEASE_MS_MAX`].
    pub age_ms_max: u64,
}

impl Default for LeaseLimits {
    fn default() -> Self {
        Self { max: 8192, age_ms_max: LEASE_MS_MAX }
    }
}

impl LeaseLimits {
    /// Returns how many search leases there may be, besides the [`Self::max`] others.
    pub fn search_max(&self) -> usize {
        self.max.saturating_mul(2).max(SEARCH_KEYS_MAX)
    }

    /// Returns the limit for both kinds of leases together.
    pub fn total_max(&self) -> usize {
        self.max + self.search_max()
    }
}

/// A key to lease, and where it came from.
#[derive(Debug)]
pub struct NewLease<K> {
    pub key: KeyRef,
    pub epoch: EpochNo,
    pub policy: Arc<Policy>,
    /// Custodian and log position of each release. Empty if this node generated the key.
    pub releases: Vec<(CustodianId, u64)>,
    /// When the key was requested or generated. The lease's age counts from here.
    pub asked: Mono,
    /// Whether it was released for a search. Then it serves nothing else.
    pub is_for_search: bool,
    pub holder: K,
}

/// Why a key was not leased. The caller must drop it, and may fetch it again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseRefusal {
    #[error("the release by {custodian} precedes a known freeze")]
    BeforeFreeze { custodian: CustodianId },
    #[error("live and unfrozen custodians do not satisfy the policy")]
    Unavailable,
    #[error("the release took longer than a lease may last")]
    TooOld,
}

struct Lease<K> {
    key: KeyRef,
    epoch: EpochNo,
    policy: Arc<Policy>,
    since: Mono,
    used: u64,
    is_for_search: bool,
    holder: K,
}

/// The leases of one node.
pub struct LeaseTable<K> {
    limits: LeaseLimits,
    leases: BTreeMap<KeyId, Lease<K>>,
    /// By last use, for eviction. Search leases are in the second map, and evict only each other.
    order: [BTreeMap<u64, KeyId>; 2],
    /// By start, for expiry.
    ages: BTreeSet<(Mono, KeyId)>,
    uses: u64,
    swept: Mono,
    view: FreezeView,
}

impl<K> LeaseTable<K> {
    pub fn new(limits: LeaseLimits) -> Self {
        Self {
            limits: LeaseLimits {
                max: limits.max.max(1),
                age_ms_max: planted::extend_lease(limits.age_ms_max.min(LEASE_MS_MAX)),
            },
            leases: BTreeMap::new(),
            order: Default::default(),
            ages: BTreeSet::new(),
            uses: 0,
            swept: 0,
            view: FreezeView::default(),
        }
    }

    pub fn limits(&self) -> LeaseLimits {
        self.limits
    }

    pub fn view(&self) -> &FreezeView {
        &self.view
    }
    /// Counts the leases, including expired ones that have not been swept.
    pub fn len(&self) -> usize {
        self.leases.len()
    }
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }
    /// Returns the age of the oldest lease.
    pub fn oldest_ms(&self, now: Mono) -> u64 {
        self.ages.first().map_or(0, |(since, _)| now.saturating_sub(*since))
    }

    /// Leases a key and returns the evicted ones. An error hands the key back to be dropped.
    pub fn insert(&mut self, now: Mono, request: NewLease<K>) -> Result<Vec<K>, (LeaseRefusal, K)> {
        let refused = self.refusal(now, &request);
        let NewLease { key, epoch, policy, asked, is_for_search, holder, .. } = request;
        if let Some(refused) = refused {
            return Err((refused, holder));
        }
        if is_for_search && self.get(now, &key).is_some() {
            return Ok(vec![holder]);
        }
        // If two readers fetched the same key, the later lease replaces the earlier one.
        let mut removed = Vec::from_iter(self.remove(&key.key_id));
        let kind = usize::from(is_for_search);
        let max = if is_for_search { self.limits.search_max() } else { self.limits.max };
        while self.order[kind].len() >= max {
            let Some((_, &oldest)) = self.order[kind].first_key_value() else { break };
            removed.extend(self.remove(&oldest));
        }
        self.uses += 1;
        self.order[kind].insert(self.uses, key.key_id);
        self.ages.insert((asked, key.key_id));
        let lease =
            Lease { key, epoch, policy, since: asked, used: self.uses, is_for_search, holder };
        self.leases.insert(key.key_id, lease);
        Ok(removed)
    }

    fn refusal(&self, now: Mono, request: &NewLease<K>) -> Option<LeaseRefusal> {
        let chat = &request.key.chat;
        if now.saturating_sub(request.asked) >= self.limits.age_ms_max {
            return Some(LeaseRefusal::TooOld);
        }
        for (custodian, entry) in &request.releases {
            if self.view.before_freeze(custodian, chat, *entry) {
                return Some(LeaseRefusal::BeforeFreeze { custodian: custodian.clone() });
            }
        }
        if !request.policy.satisfied_by(&self.view.usable(now, chat)) {
            return Some(LeaseRefusal::Unavailable);
        }
        None
    }

    /// Returns a key whose lease has not expired, and marks it as used. Ignores search leases.
    pub fn get(&mut self, now: Mono, key: &KeyRef) -> Option<(&K, EpochNo)> {
        if self.leases.get(&key.key_id)?.is_for_search && !planted(Fault::SearchLeaseReads) {
            return None;
        }
        self.get_for_search(now, key)
    }

    /// Like [`Self::get`], for a lease of either kind.
    pub fn get_for_search(&mut self, now: Mono, key: &KeyRef) -> Option<(&K, EpochNo)> {
        let age_max = self.limits.age_ms_max;
        let lease = self.leases.get_mut(&key.key_id)?;
        if lease.key != *key || now.saturating_sub(lease.since) >= age_max {
            return None;
        }
        let order = &mut self.order[usize::from(lease.is_for_search)];
        order.remove(&lease.used);
        self.uses += 1;
        lease.used = self.uses;
        order.insert(lease.used, key.key_id);
        Some((&lease.holder, lease.epoch))
    }

    /// Applies a custodian's feed, and removes the keys that its freezes make unavailable.
    pub fn on_feed(&mut self, now: Mono, custodian: &CustodianId, feed: &Feed) -> Vec<K> {
        if self.view.on_feed(now, custodian, feed) {
            return self.drop_unavailable(now);
        }
        Vec::new()
    }

    /// Removes the keys that have expired or whose custodians have been silent too long.
    pub fn sweep(&mut self, now: Mono) -> Vec<K> {
        let mut removed = Vec::new();
        while let Some((since, key_id)) = self.ages.first().copied() {
            if now.saturating_sub(since) < self.limits.age_ms_max {
                break;
            }
            removed.extend(self.remove(&key_id));
        }
        // Feeds and `insert` handle freezes, so only a new silence needs a look at every lease.
        let previous = std::mem::replace(&mut self.swept, now);
        if self.view.next_timeout(previous).is_some_and(|silent| silent <= now) {
            removed.extend(self.drop_unavailable(now));
        }
        removed
    }

    /// Returns the deadline for the next [`LeaseTable::sweep`].
    pub fn next_timeout(&self, now: Mono) -> Option<Mono> {
        let age = self.ages.first().map(|(since, _)| since + self.limits.age_ms_max);
        let silence = self.view.next_timeout(now);
        [age, silence].into_iter().flatten().min()
    }

    /// Judges a lease by the policy that its key has moved to. Returns the key if that ends the lease.
    pub fn set_policy(&mut self, now: Mono, key: &KeyRef, policy: Arc<Policy>) -> Option<K> {
        let is_usable = policy.satisfied_by(&self.view.usable(now, &key.chat));
        self.leases.get_mut(&key.key_id)?.policy = policy;
        if is_usable { None } else { self.remove(&key.key_id) }
    }

    pub fn remove(&mut self, key_id: &KeyId) -> Option<K> {
        let lease = self.leases.remove(key_id)?;
        self.order[usize::from(lease.is_for_search)].remove(&lease.used);
        self.ages.remove(&(lease.since, *key_id));
        Some(lease.holder)
    }

    pub fn remove_if(&mut self, mut which: impl FnMut(&KeyRef) -> bool) -> Vec<K> {
        let leases = self.leases.values();
        let keys: Vec<KeyId> =
            leases.map(|l| l.key).filter(|k| which(k)).map(|k| k.key_id).collect();
        keys.iter().filter_map(|id| self.remove(id)).collect()
    }

    fn drop_unavailable(&mut self, now: Mono) -> Vec<K> {
        if planted(Fault::LeaseOutlivesFreeze) {
            return Vec::new();
        }
        // Most leases have the same policy and usable custodians, so cache the result.
        let mut verdicts: BTreeMap<(PolicyId, BTreeSet<CustodianId>), bool> = BTreeMap::new();
        let mut unavailable = Vec::new();
        for lease in self.leases.values() {
            let usable = self.view.usable(now, &lease.key.chat);
            let verdict = verdicts
                .entry((lease.policy.id(), usable))
                .or_insert_with_key(|(_, usable)| lease.policy.satisfied_by(usable));
            if !*verdict {
                unavailable.push(lease.key.key_id);
            }
        }
        unavailable.iter().filter_map(|id| self.remove(id)).collect()
    }
}
