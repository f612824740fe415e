//! The pools of a plane, and the places that one request holds in them.
//!
//! A request begins in the pool for anonymous callers. It moves to another pool once its credential
//! is verified, so anonymous callers cannot displace it.

use crate::connection::{Connection, HeldPlaces, POOLS};
use crate::problem::{self, HttpResult, RETRY_MS};
use axum::http::{Extensions, HeaderMap};
use parking_lot::Mutex;
use quorate_deployment::config;
use quorate_deployment::config::CONNECTIONS_MAX;
use quorate_net::limits::{
    Activity, ExtraPlace, FairPool, Origin, Owner, PoolLimits, Principal, SYNC_STREAMS_MAX,
};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A longer JSON body or reply needs a place in [`Pool::LargeBodies`].
pub(crate) const SMALL_BYTES_MAX: u64 = 256 << 10;
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(10);
/// A transfer that ends within this time never loses its place.
const TRANSFER_GRACE: Duration = Duration::from_secs(2);

/// Longest time from the arrival of a request's headers to its reply.
const REQUEST_MS_MAX: u64 = 30_000;
/// Most concurrent requests on one plane of one node, before and after verification each.
const REQUESTS_MAX: usize = 512;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub request_ms_max: u64,
    pub requests_max: usize,
    pub event_streams_max: usize,
    pub sync_streams_max: usize,
    pub large_bodies_max: usize,
    pub uploads_max: usize,
    pub downloads_max: usize,
    /// Whether these come from a file's `[limits]`. The log then names the setting of a full pool.
    pub is_configured: bool,
}

impl Limits {
    /// Applies a file's `[limits]` to a listener that accepts `connections_max` connections.
    ///
    /// With few open files, that number is below the default that the file was checked against.
    pub fn configured(limits: &config::Limits, connections_max: usize) -> Self {
        let event_streams = limits.event_streams_max.unwrap_or(connections_max / 2);
        Self {
            request_ms_max: REQUEST_MS_MAX,
            requests_max: limits.client_in_flight_max,
            event_streams_max: event_streams.min(connections_max / 4 * 3),
            sync_streams_max: limits.sync_streams_max.unwrap_or(SYNC_STREAMS_MAX),
            large_bodies_max: limits.large_bodies_max,
            uploads_max: limits.uploads_max,
            downloads_max: limits.downloads_max,
            is_configured: true,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        let defaults = Self::configured(&config::Limits::default(), CONNECTIONS_MAX);
        Self { requests_max: REQUESTS_MAX, is_configured: false, ..defaults }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Pool {
    Anonymous,
    Verified,
    EventStreams,
    SyncStreams,
    LargeBodies,
    WaitingReplies,
    Uploads,
    Downloads,
}

const _: () = assert!(Pool::Downloads as usize + 1 == POOLS);

/// The pools of one plane with their names, in the order of [`Pool`].
pub(crate) struct Pools([(&'static str, Arc<FairPool>); POOLS]);

impl Pools {
    pub(crate) fn new(plane: &'static str, limits: &Limits) -> Arc<Self> {
        let transfers = |places| PoolLimits {
            places,
            grace: TRANSFER_GRACE,
            // Each waiter holds a place as a request, which limits their number.
            waiters_max: usize::MAX,
            wait_max: TRANSFER_WAIT_MAX,
        };
        let at_once = PoolLimits::without_queue;
        let pools = [
            ("requests", "limits.client_in_flight_max", at_once(limits.requests_max)),
            ("verified_requests", "limits.client_in_flight_max", at_once(limits.requests_max)),
            ("event_streams", "limits.event_streams_max", at_once(limits.event_streams_max)),
            ("sync_streams", "limits.sync_streams_max", at_once(limits.sync_streams_max)),
            ("large_bodies", "limits.large_bodies_max", transfers(limits.large_bodies_max)),
            // A reply that waits for one of those places is in memory already.
            ("waiting_replies", "", at_once(limits.large_bodies_max.div_ceil(2))),
            ("uploads", "limits.uploads_max", transfers(limits.uploads_max)),
            ("downloads", "limits.downloads_max", transfers(limits.downloads_max)),
        ];
        Arc::new(Self(pools.map(|(name, setting, places)| {
            let pool = FairPool::new(plane, name, places);
            if limits.is_configured && !setting.is_empty() {
                pool.set_by(setting);
            }
            (name, pool)
        })))
    }
}

/// The places of one request. The request carries them as an extension.
pub(crate) struct Places {
    pools: Arc<Pools>,
    /// `None` if the router is called without a listener.
    connection: Option<Arc<Connection>>,
    owner: Mutex<Owner>,
    held: Mutex<HeldPlaces>,
    /// Cancelled when another caller takes one of the places.
    pub(crate) revoked: CancellationToken,
}

impl Places {
    pub(crate) fn new(
        pools: Arc<Pools>,
        connection: Option<Arc<Connection>>,
        headers: &HeaderMap,
    ) -> Arc<Self> {
        let (origin, principal) = match &connection {
            Some(from) => (from.attribute(headers), Principal::Connection(from.admission.address)),
            None => (Origin::Network(Ipv4Addr::LOCALHOST.into()), Principal::Unknown),
        };
        let (owner, revoked) = (Mutex::new(Owner { origin, principal }), CancellationToken::new());
        Arc::new(Self { pools, connection, owner, held: Mutex::default(), revoked })
    }

    pub(crate) fn of(extensions: &Extensions) -> &Arc<Self> {
        extensions.get().expect("the middleware adds the places")
    }

    pub(crate) fn origin(&self) -> Origin {
        self.owner.lock().origin
    }

    /// Takes a place in `pool`, unless the request has one.
    pub(crate) async fn acquire(&self, pool: Pool) -> HttpResult<()> {
        let index = pool as usize;
        if self.held.lock()[index].is_some() {
            return Ok(());
        }
        let ((name, pool), owner) = (&self.pools.0[index], *self.owner.lock());
        let Some(place) = pool.acquire(owner, Activity::Busy, self.revoked.clone()).await else {
            let detail = format!("the limit of concurrent {} is reached", name.replace('_', " "));
            return Err(problem::OVERLOADED.because(detail).retry(RETRY_MS));
        };
        self.held.lock()[index] = Some(place);
        Ok(())
    }

    /// Takes a place for a reply of more than [`SMALL_BYTES_MAX`].
    ///
    /// Its queue is a pool, too. So the queue can be short, and one caller still cannot fill it.
    pub(crate) async fn acquire_for_large_reply(&self) -> HttpResult<()> {
        if self.held.lock()[Pool::LargeBodies as usize].is_some() {
            return Ok(());
        }
        self.acquire(Pool::WaitingReplies).await?;
        let acquired = self.acquire(Pool::LargeBodies).await;
        self.held.lock()[Pool::WaitingReplies as usize] = None;
        acquired
    }

    /// Releases all places, and takes one in `pool`.
    pub(crate) async fn move_to(&self, pool: Pool) -> HttpResult<()> {
        drop(self.take());
        self.acquire(pool).await
    }

    /// Counts the request and its connection for the account, service or auditor `id`.
    pub(crate) async fn verified(&self, id: [u8; 32]) -> HttpResult<()> {
        let principal = Principal::Verified(id);
        self.owner.lock().principal = principal;
        if let Some(connection) = &self.connection {
            connection.admission.place.set_principal(principal);
        }
        self.move_to(Pool::Verified).await
    }

    /// Lets the listener accept one more connection, for as long as the result is kept.
    pub(crate) fn enlarge_listener(&self) -> Option<ExtraPlace> {
        self.connection.as_ref().map(|connection| connection.admission.place.enlarge_pool())
    }

    pub(crate) fn take(&self) -> HeldPlaces {
        std::mem::take(&mut *self.held.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn unread_replies_are_few_and_leave_room_for_another_account() {
        let limits = Limits::default();
        let pools = Pools::new("test", &limits);
        let mut requests = Vec::new();
        for account in [1; 100].into_iter().chain([2]) {
            let places = Places::new(pools.clone(), None, &HeaderMap::new());
            assert!(places.verified([account; 32]).await.is_ok());
            requests.push(places);
        }
        let (honest, greedy) = requests.split_last().unwrap();
        let mut replies =
            Vec::from_iter(greedy.iter().map(|p| p.acquire_for_large_reply().boxed()));
        let results = Vec::from_iter(replies.iter_mut().map(|r| Some(r.now_or_never()?.is_ok())));
        let count = |result| results.iter().filter(|other| **other == result).count();
        assert_eq!([count(Some(true)), count(None)], [32, 16]);

        let mut reply = honest.acquire_for_large_reply().boxed();
        assert!((&mut reply).now_or_never().is_none(), "it waits");
        assert!(greedy[limits.large_bodies_max].revoked.is_cancelled());
        drop(greedy[0].take());
        assert!(reply.now_or_never().is_some_and(|result| result.is_ok()), "it is served first");
    }

    #[test]
    fn event_streams_leave_connections_for_requests() {
        let streams = |event_streams_max, connections| {
            let file = config::Limits { event_streams_max, ..config::Limits::default() };
            Limits::configured(&file, connections).event_streams_max
        };
        assert_eq!([streams(None, 1_024), streams(None, 256)], [512, 128]);
        assert_eq!([streams(Some(768), 1_024), streams(Some(768), 256)], [768, 192]);
    }
}
