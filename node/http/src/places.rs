//! The pools of a plane, and the places that one request holds in them.
//!
//! A request begins in the pool for anonymous callers. It moves to another pool once its credential
//! is verified, so anonymous callers cannot displace it.

use crate::connection::Connection;
use crate::problem::{self, HttpResult, RETRY_MS};
use axum::http::{Extensions, HeaderMap};
use parking_lot::Mutex;
use quorate_net::limits::{
    Activity, ExtraPlace, FairPool, Origin, Owner, Place, PoolLimits, Principal, SYNC_STREAMS_MAX,
};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A longer JSON body or reply needs a place in [`Pool::LargeBodies`].
pub(crate) const SMALL_BYTES_MAX: u64 = 256 << 10;
/// A body has up to 4 MiB, and a page of messages less than 2 MiB.
const LARGE_BODIES_MAX: usize = 32;
/// A reply that waits for one of those places is in memory already.
const WAITING_REPLIES_MAX: usize = 16;
/// Each upload holds one chunk in memory, and each download a few.
const UPLOADS_MAX: usize = 16;
const DOWNLOADS_MAX: usize = 32;
/// Half of the client plane's connections.
const EVENT_STREAMS_MAX: usize = 512;
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(10);
/// A transfer that ends within this time never loses its place.
const TRANSFER_GRACE: Duration = Duration::from_secs(2);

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

const POOLS: usize = Pool::Downloads as usize + 1;

/// The pools of one plane with their names, in the order of [`Pool`].
pub(crate) struct Pools([(&'static str, Arc<FairPool>); POOLS]);

impl Pools {
    pub(crate) fn new(plane: &'static str, requests_max: usize) -> Arc<Self> {
        let transfers = |places| PoolLimits {
            places,
            grace: TRANSFER_GRACE,
            // Each waiter holds a place as a request, which limits their number.
            waiters_max: usize::MAX,
            wait_max: TRANSFER_WAIT_MAX,
        };
        let pools = [
            ("requests", PoolLimits::without_queue(requests_max)),
            ("verified_requests", PoolLimits::without_queue(requests_max)),
            ("event_streams", PoolLimits::without_queue(EVENT_STREAMS_MAX)),
            ("sync_streams", PoolLimits::without_queue(SYNC_STREAMS_MAX)),
            ("large_bodies", transfers(LARGE_BODIES_MAX)),
            ("waiting_replies", PoolLimits::without_queue(WAITING_REPLIES_MAX)),
            ("uploads", transfers(UPLOADS_MAX)),
            ("downloads", transfers(DOWNLOADS_MAX)),
        ];
        Arc::new(Self(pools.map(|(name, limits)| (name, FairPool::new(plane, name, limits)))))
    }
}

/// The places of one request. The request carries them as an extension.
pub(crate) struct Places {
    pools: Arc<Pools>,
    /// `None` if the router is called without a listener.
    connection: Option<Arc<Connection>>,
    owner: Mutex<Owner>,
    held: Mutex<[Option<Place>; POOLS]>,
    /// Cancelled when another caller takes one of the places.
    pub(crate) revoked: CancellationToken,
}

impl Places {
    pub(crate) fn new(
        pools: Arc<Pools>,
        connection: Option<Arc<Connection>>,
        headers: &HeaderMap,
    ) -> Arc<Self> {
        let (origin, principal) = match connection.as_ref().map(|c| &c.admission) {
            Some(from) => (origin_of(from.origin, headers), Principal::Connection(from.address)),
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

    pub(crate) fn take(&self) -> Vec<Place> {
        self.held.lock().iter_mut().filter_map(Option::take).collect()
    }
}

/// Returns the origin of a request. Only a configured proxy may name another one.
fn origin_of(connection: Origin, headers: &HeaderMap) -> Origin {
    // The proxy appends the last address. Earlier ones come from the caller.
    let forwarded = || {
        let list = headers.get_all("x-forwarded-for").iter().next_back()?.as_bytes();
        let last = list.rsplit(|byte| *byte == b',').next()?;
        str::from_utf8(last).ok()?.trim().parse::<IpAddr>().ok()
    };
    match connection {
        Origin::Proxied(_) => forwarded().map_or(connection, Origin::from),
        Origin::Network(_) => connection,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn unread_replies_are_few_and_leave_room_for_another_account() {
        let pools = Pools::new("test", 512);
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
        assert_eq!([count(Some(true)), count(None)], [LARGE_BODIES_MAX, WAITING_REPLIES_MAX]);

        let mut reply = honest.acquire_for_large_reply().boxed();
        assert!((&mut reply).now_or_never().is_none(), "it waits");
        assert!(greedy[LARGE_BODIES_MAX].revoked.is_cancelled());
        drop(greedy[0].take());
        assert!(reply.now_or_never().is_some_and(|result| result.is_ok()), "it is served first");
    }

    #[test]
    fn only_the_last_address_from_a_proxy_is_believed() {
        let network = |last| Origin::from(IpAddr::from([10, 0, 0, last]));
        let proxy = Origin::Proxied(([10, 0, 0, 1], 4_000).into());
        let mut headers = HeaderMap::new();
        assert_eq!(origin_of(proxy, &headers), proxy);
        headers.append("x-forwarded-for", "10.0.0.2".parse().unwrap());
        headers.append("x-forwarded-for", "ü, 10.0.0.3, 10.0.0.4".parse().unwrap());
        assert_eq!(origin_of(proxy, &headers), network(4));
        assert_eq!(origin_of(network(1), &headers), network(1));
    }
}
