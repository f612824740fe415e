//! A semaphore that addresses and accounts share fairly.
//!
//! One owner may use the whole pool while nobody else needs it. When the pool is full, an owner with
//! less than an eighth of it takes a place from an owner with at least two places more. Other callers
//! wait, and a released place goes to the waiting owner who has the fewest.

use super::owner::{Origin, Owner, Principal};
use super::throttle::warn_at_limit;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// An owner can claim one part in this many.
const SHARES: usize = 8;
/// How often a waiting caller looks for a place that has become old enough to be taken.
const RETRY: Duration = Duration::from_millis(200);
/// Time for a new connection to send its first byte before its place counts as unused.
const SILENT_GRACE: Duration = Duration::from_millis(20);
/// Time for a handshake or the next request before a place counts as unused.
const IDLE_GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub struct PoolLimits {
    pub places: usize,
    /// How long a holder is safe from losing its place, so that short work can finish.
    pub grace: Duration,
    pub waiters_max: usize,
    pub wait_max: Duration,
}

impl PoolLimits {
    /// Limits of a pool that answers at once.
    pub fn without_queue(places: usize) -> Self {
        Self { places, grace: Duration::ZERO, waiters_max: 0, wait_max: Duration::ZERO }
    }

    pub(super) fn share(&self) -> usize {
        self.places.div_ceil(SHARES)
    }
}

/// What a holder does with its place. An unused place is also lost to owners who have as many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// A connection that has sent nothing.
    Silent,
    /// A connection without a request.
    Idle,
    Busy,
}

struct Holder {
    owner: Owner,
    activity: Activity,
    /// When the activity began.
    since: Instant,
    revoked: CancellationToken,
}

#[derive(Default)]
struct Table {
    last_id: u64,
    holders: BTreeMap<u64, Holder>,
    /// Whether the next three maps are kept: from when the pool is full until it is half empty.
    indexed: bool,
    /// The places of each owner for each activity, oldest first.
    by_owner: HashMap<Owner, [BTreeSet<(Instant, u64)>; 3]>,
    origins: HashMap<Origin, usize>,
    principals: HashMap<Principal, usize>,
    waiters: BTreeMap<u64, (Holder, Arc<Notify>)>,
    /// The number of [`ExtraPlace`]s, and how many of them count.
    extra: usize,
    extra_max: usize,
}

fn decrement<K: Hash + Eq>(counts: &mut HashMap<K, usize>, key: K) {
    if let Some(count @ 2..) = counts.remove(&key) {
        counts.insert(key, count - 1);
    }
}

impl Table {
    fn is_full(&self, limits: &PoolLimits) -> bool {
        self.holders.len() >= limits.places + self.extra.min(self.extra_max)
    }

    fn insert(&mut self, id: u64, mut holder: Holder) {
        holder.since = Instant::now();
        if self.indexed {
            self.index(id, &holder);
        }
        self.holders.insert(id, holder);
    }

    fn index(&mut self, id: u64, holder: &Holder) {
        let Holder { owner, activity, since, .. } = *holder;
        self.by_owner.entry(owner).or_default()[activity as usize].insert((since, id));
        *self.origins.entry(owner.origin).or_default() += 1;
        *self.principals.entry(owner.principal).or_default() += 1;
    }

    fn set_indexed(&mut self, indexed: bool) {
        if std::mem::replace(&mut self.indexed, indexed) == indexed {
            return;
        }
        (self.by_owner, self.origins, self.principals) = Default::default();
        if indexed {
            let holders = std::mem::take(&mut self.holders);
            holders.iter().for_each(|(id, holder)| self.index(*id, holder));
            self.holders = holders;
        }
    }

    fn remove(&mut self, id: u64) -> Option<Holder> {
        let holder = self.holders.remove(&id)?;
        if !self.indexed {
            return Some(holder);
        }
        let places = self.by_owner.get_mut(&holder.owner)?;
        places[holder.activity as usize].remove(&(holder.since, id));
        if places.iter().all(BTreeSet::is_empty) {
            self.by_owner.remove(&holder.owner);
        }
        decrement(&mut self.origins, holder.owner.origin);
        decrement(&mut self.principals, holder.owner.principal);
        Some(holder)
    }

    /// Counts the places of the owner's origin and those of its principal.
    fn counts(&self, owner: &Owner) -> (usize, usize) {
        let of_origin = self.origins.get(&owner.origin).copied().unwrap_or(0);
        match owner.principal {
            Principal::Unknown => (of_origin, of_origin),
            known => (of_origin, self.principals.get(&known).copied().unwrap_or(0)),
        }
    }

    /// Orders owners by how much they hold.
    fn weight(&self, owner: &Owner) -> (usize, usize) {
        let (of_origin, of_principal) = self.counts(owner);
        (of_origin.max(of_principal), of_origin.min(of_principal))
    }

    /// Counts the places of `owner`, ignoring an origin or principal that it shares with `other`.
    fn load(&self, owner: &Owner, other: &Owner) -> usize {
        let (of_origin, of_principal) = self.counts(owner);
        match (owner.origin == other.origin, owner.principal == other.principal) {
            (true, _) => of_principal,
            (false, true) => of_origin,
            (false, false) => of_origin.max(of_principal),
        }
    }

    /// Chooses the place that `claimant` may take from its holder.
    fn victim(&self, claimant: &Owner, limits: &PoolLimits) -> Option<u64> {
        let (now, claimant_weight) = (Instant::now(), self.weight(claimant));
        let oldest = self.by_owner.values().flatten().filter_map(BTreeSet::first);
        let candidates = oldest.filter_map(|&(since, id)| {
            let Holder { owner, activity, .. } = &self.holders[&id];
            let (age, weight) = (now.duration_since(since), self.weight(owner));
            let unused = match activity {
                Activity::Silent => age >= SILENT_GRACE,
                Activity::Idle => age >= IDLE_GRACE,
                Activity::Busy => false,
            };
            let own = self.load(claimant, owner);
            // With a difference of one, two owners would take the same place from each other in turn.
            let unfair = own < limits.share() && self.load(owner, claimant) >= own + 2;
            let eligible =
                (unfair && age >= limits.grace) || (unused && weight.0 >= claimant_weight.0);
            let silent = unused && *activity == Activity::Silent;
            let rank = (weight.0 > limits.share(), unused, weight, silent, Reverse((since, id)));
            eligible.then_some((rank, id))
        });
        candidates.max().map(|(_, id)| id)
    }
}

/// A limited number of places. See [`Activity`] and [`PoolLimits`] for when holders lose them.
pub struct FairPool {
    /// The labels of the pool's metrics.
    labels: [(&'static str, &'static str); 2],
    limits: PoolLimits,
    table: Mutex<Table>,
    setting: OnceLock<&'static str>,
}

impl FairPool {
    pub fn new(plane: &'static str, name: &'static str, limits: PoolLimits) -> Arc<Self> {
        let labels = [("plane", plane), ("pool", name)];
        Arc::new(Self { labels, limits, table: Mutex::default(), setting: OnceLock::new() })
    }

    /// Names the setting that chooses the number of places, for the log.
    pub fn set_by(&self, setting: &'static str) {
        self.setting.get_or_init(|| setting);
    }

    /// Lets [`Place::enlarge_pool`] add up to this many places.
    pub fn allow_extra(&self, places: usize) {
        self.table.lock().extra_max = places;
    }

    /// Takes a place, or returns `None` if the owner cannot get one in time.
    ///
    /// The pool cancels `revoked` when it gives the place to another owner. The holder must then
    /// stop at once. Dropping the future leaves the queue.
    pub async fn acquire(
        self: &Arc<Self>,
        owner: Owner,
        activity: Activity,
        revoked: CancellationToken,
    ) -> Option<Place> {
        let since = Instant::now();
        let holder = Holder { owner, activity, since, revoked };
        let (id, mut holds, may_wait, granted) = {
            let mut table = self.table.lock();
            table.last_id += 1;
            let (id, may_wait) = (table.last_id, table.waiters.len() < self.limits.waiters_max);
            if !table.is_full(&self.limits) {
                table.insert(id, holder);
                return Some(Place { pool: self.clone(), id });
            }
            table.set_indexed(true);
            let granted = Arc::new(Notify::new());
            table.waiters.insert(id, (holder, granted.clone()));
            (id, self.try_promote(&mut table, id), may_wait, granted)
        };
        let place = Place { pool: self.clone(), id };
        if let Some(setting) = self.setting.get() {
            warn_at_limit(setting, self.limits.places);
        }
        while !holds && may_wait && since.elapsed() < self.limits.wait_max {
            let _ = tokio::time::timeout(RETRY, granted.notified()).await;
            holds = self.try_promote(&mut self.table.lock(), id);
        }
        if !holds {
            metrics::counter!("quorate_places_refused_total", &self.labels).increment(1);
        }
        holds.then_some(place)
    }

    /// Gives a waiter a place if there is one for it. Returns whether its wait is over.
    fn try_promote(&self, table: &mut Table, id: u64) -> bool {
        let Some((waiter, _)) = table.waiters.get(&id) else { return true };
        if table.is_full(&self.limits) {
            let victim = table.victim(&waiter.owner, &self.limits);
            let Some(victim) = victim.and_then(|id| table.remove(id)) else { return false };
            victim.revoked.cancel();
            metrics::counter!("quorate_places_revoked_total", &self.labels).increment(1);
        }
        if let Some((waiter, granted)) = table.waiters.remove(&id) {
            table.insert(id, waiter);
            granted.notify_one();
        }
        true
    }
}

/// A place in a [`FairPool`]. Dropping it releases the place.
pub struct Place {
    pool: Arc<FairPool>,
    id: u64,
}

impl Place {
    fn update(&self, change: impl FnOnce(&mut Holder)) {
        let mut table = self.pool.table.lock();
        if !table.indexed
            && let Some(holder) = table.holders.get_mut(&self.id)
        {
            change(holder);
            holder.since = Instant::now();
        } else if let Some(mut holder) = table.remove(self.id) {
            change(&mut holder);
            table.insert(self.id, holder);
        }
    }

    /// Adds a place to the pool, so that long work with a limit of its own takes none from others.
    pub fn enlarge_pool(&self) -> ExtraPlace {
        self.pool.table.lock().extra += 1;
        ExtraPlace(self.pool.clone())
    }

    pub fn set_activity(&self, activity: Activity) {
        self.update(|holder| holder.activity = activity);
    }

    pub fn set_origin(&self, origin: Origin) {
        self.update(|holder| holder.owner.origin = origin);
    }

    pub fn set_principal(&self, principal: Principal) {
        self.update(|holder| holder.owner.principal = principal);
    }

    /// Replaces the token that a revocation cancels. Cancels it now if the place is already lost.
    pub fn on_revoke(&self, revoked: CancellationToken) {
        match self.pool.table.lock().holders.get_mut(&self.id) {
            Some(holder) => holder.revoked = revoked,
            None => revoked.cancel(),
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut table = self.pool.table.lock();
        table.waiters.remove(&self.id);
        if table.remove(self.id).is_some() {
            let waiters = table.waiters.iter();
            let next = waiters.map(|(id, (waiter, _))| (table.weight(&waiter.owner), *id)).min();
            if let Some((_, id)) = next {
                self.pool.try_promote(&mut table, id);
            } else if table.holders.len() <= self.pool.limits.places / 2 {
                table.set_indexed(false);
            }
        }
    }
}

/// One more place in a [`FairPool`], until it is dropped.
pub struct ExtraPlace(Arc<FairPool>);

impl Drop for ExtraPlace {
    fn drop(&mut self) {
        self.0.table.lock().extra -= 1;
    }
}
