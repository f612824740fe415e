//! The progress clock of a connection, and reply bodies that report to it.
//!
//! Only requests and replies count as progress, so HTTP/2 pings keep nothing open. Each reply has
//! its own clock, so a client cannot cover a stalled reply with other requests.

use crate::proxies::origin_of;
use axum::body::{Body, HttpBody};
use axum::http::HeaderMap;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use quorate_deployment::config::ProxyRange;
use quorate_net::limits::{Activity, Admission, Origin, Place};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// A reply makes progress when this much of it has been sent.
pub(crate) const PIECE_BYTES: usize = 64 << 10;

/// The number of pools that a plane has.
pub(crate) const POOLS: usize = 8;

/// The place that a request holds in each pool.
pub(crate) type HeldPlaces = [Option<Place>; POOLS];

/// The progress of one request and its reply.
struct Progress {
    /// Whether the node is still preparing the reply or its next part.
    preparing: bool,
    /// Pieces that hyper has taken and not yet written.
    unsent: usize,
    moved: Instant,
}

impl Progress {
    fn waits_for_client(&self) -> bool {
        !self.preparing || self.unsent > 0
    }
}

struct Clock {
    last_id: u64,
    exchanges: BTreeMap<u64, Progress>,
    idle_since: Instant,
}

/// Why a connection ran out of time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    Idle,
    Stalled,
}

/// One connection. Requests carry it as an extension.
pub(crate) struct Connection {
    pub(crate) admission: Admission,
    proxies: Vec<ProxyRange>,
    clock: Mutex<Clock>,
}

impl Connection {
    pub(crate) fn new(admission: Admission, proxies: Vec<ProxyRange>) -> Arc<Self> {
        let clock = Clock { last_id: 0, exchanges: BTreeMap::new(), idle_since: Instant::now() };
        Arc::new(Self { admission, proxies, clock: Mutex::new(clock) })
    }

    /// Whether the other end is a listed proxy, which sends the requests of many callers.
    pub(crate) fn is_proxied(&self) -> bool {
        matches!(self.admission.origin, Origin::Proxied(_))
    }

    /// Returns the origin of a request, and counts a proxy's connection for it.
    ///
    /// Otherwise one caller could occupy all connections of a listener through the proxy.
    pub(crate) fn attribute(&self, headers: &HeaderMap) -> Origin {
        let origin = origin_of(self.admission.origin, headers, &self.proxies);
        if self.is_proxied() {
            self.admission.place.set_origin(origin);
        }
        origin
    }

    /// Returns when the connection has had no request, or a reply has not moved, for too long.
    pub(crate) async fn expired(&self, idle_max: Duration, stalled_max: Duration) -> Expiry {
        loop {
            let (since, expiry) = self.longest_wait();
            let limit = if expiry == Expiry::Idle { idle_max } else { stalled_max };
            if since.elapsed() >= limit {
                return expiry;
            }
            // A reply can begin and stall during this sleep.
            tokio::time::sleep_until((since + limit).min(Instant::now() + stalled_max)).await;
        }
    }

    fn longest_wait(&self) -> (Instant, Expiry) {
        let clock = self.clock.lock();
        if clock.exchanges.is_empty() {
            return (clock.idle_since, Expiry::Idle);
        }
        let waiting = clock.exchanges.values().filter(|p| p.waits_for_client());
        (waiting.map(|p| p.moved).min().unwrap_or_else(Instant::now), Expiry::Stalled)
    }

    pub(crate) fn begin(self: Arc<Self>) -> Exchange {
        let mut clock = self.clock.lock();
        if clock.exchanges.is_empty() {
            self.admission.place.set_activity(Activity::Busy);
        }
        clock.last_id += 1;
        let id = clock.last_id;
        clock.exchanges.insert(id, Progress { preparing: true, unsent: 0, moved: Instant::now() });
        drop(clock);
        Exchange { connection: self, id, places: HeldPlaces::default() }
    }
}

/// A request, from its headers until the last byte of its reply is written.
pub(crate) struct Exchange {
    connection: Arc<Connection>,
    id: u64,
    places: HeldPlaces,
}

impl Exchange {
    /// Starts the reply's clock, and keeps `places` for as long as the reply is in memory.
    pub(crate) fn reply(mut self, body: Body, places: HeldPlaces) -> Body {
        self.places = places;
        for place in self.places.iter().flatten() {
            // Only closing the connection makes hyper drop a reply that the client does not read.
            place.on_revoke(self.connection.admission.revoked.clone());
        }
        self.update(|progress| progress.preparing = false);
        Body::new(ReplyBody { body, rest: Bytes::new(), exchange: Arc::new(self) })
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        if let Some(progress) = self.connection.clock.lock().exchanges.get_mut(&self.id) {
            if !progress.waits_for_client() {
                progress.moved = Instant::now();
            }
            change(progress);
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut clock = self.connection.clock.lock();
        clock.exchanges.remove(&self.id);
        if clock.exchanges.is_empty() {
            clock.idle_since = Instant::now();
            self.connection.admission.place.set_activity(Activity::Idle);
        }
    }
}

/// A part of a reply. hyper drops it after writing it.
struct Piece(Bytes, Arc<Exchange>);

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.1.update(|progress| {
            progress.unsent -= 1;
            progress.moved = Instant::now();
        });
    }
}

/// Passes a body to hyper in [`Piece`]s.
struct ReplyBody {
    body: Body,
    /// The remainder of the body's last frame.
    rest: Bytes,
    exchange: Arc<Exchange>,
}

impl HttpBody for ReplyBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, rest, exchange } = self.get_mut();
        if rest.is_empty() {
            let polled = Pin::new(body).poll_frame(context);
            exchange.update(|progress| progress.preparing = polled.is_pending());
            match polled {
                Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                    *rest = frame.into_data().unwrap_or_default();
                }
                other => return other,
            }
        }
        exchange.update(|progress| progress.unsent += 1);
        let piece = Piece(rest.split_to(rest.len().min(PIECE_BYTES)), exchange.clone());
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map(|bytes| SizeHint::with_exact(bytes + self.rest.len() as u64)).unwrap_or_default()
    }
}
