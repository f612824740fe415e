//! Leased keys in locked memory, behind the engine's lease table.

use crate::error::{Result, not_done};
use crate::shard::Clock;
use parking_lot::Mutex;
use quorate_authz::grant::KeyFacts;
use quorate_core::crypto::message::MessageKey;
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::planted::{Fault, planted};
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, DataKey, DeploymentId, KeyId};
use quorate_home::deletion::Opener;
use quorate_home::lease::{LeaseLimits, LeaseRefusal, LeaseTable, NewLease};
use quorate_net::locked::{LockedKey, LockedSlab};
use quorate_net::workers::Signal;
use quorate_protocol::peer::{Feed, FreezeScope, KeyRef};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Extra slots for keys that left the table but are still in use.
const SPARE_SLOTS: usize = 1024;
/// The longest pause between two updates of the gauges while there are leases.
const GAUGES_MS: u64 = 1_000;

/// A leased key. Dropping the last clone wipes it.
#[derive(Clone, Debug)]
pub struct LeasedKey {
    id: KeyRef,
    key: Arc<LockedKey>,
    pub facts: KeyFacts,
    /// This node generated the key, so no custodian released it.
    pub generated: bool,
}

impl LeasedKey {
    pub(super) fn opener(&self, deployment: DeploymentId) -> Opener {
        Opener::new(deployment, self.id, &self.key.key())
    }

    /// Derives the subkey for records, if this is the key `key_id`. Drop it soon.
    pub fn message_key(&self, key_id: KeyId) -> Option<MessageKey> {
        (self.id.key_id == key_id).then(|| MessageKey::derive(&self.key.key()))
    }

    /// Derives the subkeys. They are not in locked memory, so drop them soon.
    pub fn subkeys(&self) -> Subkeys {
        Subkeys::derive(&self.key.key())
    }
}

/// The leases of this node.
pub struct Leases {
    slab: Arc<LockedSlab>,
    table: Mutex<LeaseTable<LeasedKey>>,
    clock: Clock,
    pub inserted: Signal,
}

impl Leases {
    pub fn new(limits: LeaseLimits, clock: Clock) -> std::io::Result<Self> {
        let slots = limits.total_max() + SPARE_SLOTS;
        let slab = LockedSlab::new(slots)?;
        if !slab.is_locked() {
            tracing::warn!(
                "key memory is not locked: raise RLIMIT_MEMLOCK (`ulimit -l`, LimitMEMLOCK=) above {} KiB, or lower home.lease_count_max",
                slots * 32 / 1024
            );
        }
        Ok(Self {
            slab,
            table: Mutex::new(LeaseTable::new(limits)),
            clock,
            inserted: Signal::default(),
        })
    }

    pub fn is_locked(&self) -> bool {
        self.slab.is_locked()
    }

    pub fn get(&self, key: &KeyRef) -> Option<LeasedKey> {
        let now = self.clock.mono();
        self.table.lock().get(now, key).map(|(holder, _)| holder.clone())
    }

    /// Like [`Self::get`], but also returns a key that was released only for searches.
    pub fn get_for_search(&self, key: &KeyRef) -> Option<LeasedKey> {
        let now = self.clock.mono();
        self.table.lock().get_for_search(now, key).map(|(holder, _)| holder.clone())
    }

    /// Fails with the outer error if locked memory is full, and the inner if the table refuses.
    pub fn insert(
        &self,
        lease: NewLease<DataKey>,
        facts: KeyFacts,
    ) -> Result<Result<LeasedKey, LeaseRefusal>> {
        let NewLease { key, epoch, policy, releases, asked, is_for_search, holder } = lease;
        let locked = self.slab.store(holder).ok_or_else(|| not_done("all key slots are in use"))?;
        let leased =
            LeasedKey { id: key, key: Arc::new(locked), facts, generated: releases.is_empty() };
        let lease =
            NewLease { key, epoch, policy, releases, asked, is_for_search, holder: leased.clone() };
        let inserted = self.table.lock().insert(self.clock.mono(), lease);
        self.inserted.raise();
        Ok(inserted.map(|_evicted| leased).map_err(|(refused, _)| refused))
    }

    pub fn on_feed(&self, custodian: &CustodianId, feed: &Feed) {
        let removed = self.table.lock().on_feed(self.clock.mono(), custodian, feed);
        count_dropped("freeze", removed.len());
    }

    /// Drops expired leases and updates the gauges. If any are left, returns when to do it again.
    pub fn sweep(&self) -> Option<u64> {
        let now = self.clock.mono();
        let mut table = self.table.lock();
        let removed = table.sweep(now);
        let (live, oldest) = (table.len(), table.oldest_ms(now));
        let due_ms = table.next_timeout(now).map_or(GAUGES_MS, |at| at.saturating_sub(now));
        drop(table);
        count_dropped("age", removed.len());
        metrics::gauge!("quorate_home_leases_live").set(live as f64);
        metrics::gauge!("quorate_home_leases_oldest_seconds").set(oldest as f64 / 1000.0);
        (live > 0).then_some(due_ms.clamp(1, GAUGES_MS))
    }

    pub fn remove_retired(&self, key_id: &KeyId) {
        if planted(Fault::LeaseSurvivesSwitch) {
            return;
        }
        let removed = self.table.lock().remove(key_id);
        count_dropped("deletion", removed.iter().len());
    }

    pub fn set_policy(&self, key: &KeyRef, policy: Arc<Policy>) {
        let removed = self.table.lock().set_policy(self.clock.mono(), key, policy);
        count_dropped("freeze", removed.iter().len());
    }

    pub fn remove_if(&self, which: impl FnMut(&KeyRef) -> bool) {
        let removed = self.table.lock().remove_if(which);
        count_dropped("leadership", removed.len());
    }

    /// Returns the number of leases, the age of the oldest in milliseconds, and the limits.
    pub fn metrics(&self) -> (usize, u64, LeaseLimits) {
        let table = self.table.lock();
        (table.len(), table.oldest_ms(self.clock.mono()), table.limits())
    }

    /// Custodians that are live and have not frozen this chat.
    pub fn usable(&self, chat: &ChatId) -> BTreeSet<CustodianId> {
        self.table.lock().view().usable(self.clock.mono(), chat)
    }

    pub fn frozen(&self, custodian: &CustodianId, chat: &ChatId) -> bool {
        self.table.lock().view().frozen(custodian, chat)
    }

    /// Whether a custodian's release at log position `entry` precedes a known freeze of the chat.
    pub fn before_freeze(&self, custodian: &CustodianId, chat: &ChatId, entry: u64) -> bool {
        self.table.lock().view().before_freeze(custodian, chat, entry)
    }

    /// Whether a custodian's feed arrived within the grace period.
    pub fn is_live(&self, custodian: &CustodianId) -> bool {
        self.table.lock().view().live(self.clock.mono(), custodian)
    }

    pub fn freezes(&self, custodian: &CustodianId) -> Vec<FreezeScope> {
        self.table.lock().view().freezes(custodian)
    }
}

fn count_dropped(why: &'static str, count: usize) {
    if count > 0 {
        metrics::counter!("quorate_home_leases_dropped_total", "why" => why)
            .increment(count as u64);
    }
}
