//! The task that owns the connection to one peer. It connects on demand.
//!
//! A request changes from *queued* to *sent* by compare-and-set, just before it enters the write
//! buffer. A caller that gives up tries to change it to *cancelled*. Only if that succeeds may the
//! caller report that the request was not sent.

use super::frame::{self, Frame, FrameError, Kind};
use super::guard::{Check, NodeGuard};
use super::{
    CallError, PeerTarget, RefusedCertificate, ServiceError, ServiceId, WRITE_WAIT_MAX, flush,
};
use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, RwLock};
use quorate_core::types::codec;
use quorate_deployment::pki::{CertIdentity, CertSource, TrustStore, ca, tls};
use quorate_platform::panics;
use quorate_platform::{TcpStream, system_rng};
use rand::RngExt;
use rustls_pki_types::ServerName;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};
use tokio::io::{BufReader, WriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

/// Longest wait for TCP and TLS together.
pub(super) const CONNECT_WAIT_MAX: Duration = Duration::from_secs(3);
/// First wait after a failed attempt; doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(1_000);
const PING_EVERY: Duration = Duration::from_secs(2);
/// A peer that sends nothing for this long, not even a pong, is considered down.
const SILENCE_MAX: Duration = Duration::from_secs(7);
/// Requests written with one flush.
pub(super) const WRITE_BATCH_MAX: usize = 64;
/// A batch is flushed early when it holds this many bytes.
const WRITE_BATCH_BYTES_MAX: usize = 1 << 20;

/// Without a buffer, rustls reads 4 KiB with each system call.
const READ_BUFFER_BYTES: usize = 32 << 10;

pub(super) type Socket = BufReader<TcpStream>;

pub(super) fn buffered(tcp: TcpStream) -> Socket {
    BufReader::with_capacity(READ_BUFFER_BYTES, tcp)
}

/// Lets the tasks that are ready run, and adds the frames that they queue to `batch`.
///
/// tokio runs a woken task next, so a writer would otherwise send each frame alone.
pub(super) async fn gather<T>(queue: &mut mpsc::Receiver<T>, batch: &mut Vec<T>) {
    tokio::task::yield_now().await;
    let room = WRITE_BATCH_MAX.saturating_sub(batch.len());
    batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
}

const QUEUED: u8 = 0;
const SENT: u8 = 1;
const CANCELLED: u8 = 2;

/// The state that a client shares with its links.
pub(super) struct Dialer {
    pub trust: Arc<TrustStore>,
    pub certs: Arc<CertSource>,
    pub in_flight_max: usize,
    /// Addresses from raft membership or the configuration.
    pub addresses: RwLock<BTreeMap<PeerTarget, String>>,
    /// Addresses reported by peers, for nodes that their descriptor does not list yet.
    pub learned: RwLock<BTreeMap<PeerTarget, String>>,
    pub links: Mutex<HashMap<PeerTarget, Arc<Link>>>,
    /// Expiry of the certificate that each peer presented last.
    pub ends: Mutex<BTreeMap<PeerTarget, SystemTime>>,
    pub refused: Mutex<BTreeMap<PeerTarget, Option<RefusedCertificate>>>,
    pub guard: OnceLock<Arc<dyn NodeGuard>>,
}

impl Dialer {
    pub fn address(&self, to: &PeerTarget) -> Option<String> {
        let configured = self.addresses.read().get(to).cloned();
        configured
            .or_else(|| self.trust.endpoint(&to.cluster, to.node))
            .or_else(|| self.learned.read().get(to).cloned())
    }

    fn cert_identity(&self, to: &PeerTarget) -> CertIdentity {
        let deployment = self.trust.own().deployment;
        CertIdentity {
            deployment,
            role: to.role.into(),
            cluster: to.cluster.clone(),
            node: to.node,
        }
    }
}

/// The state of a request, shared by its caller and the link.
#[derive(Debug, Default)]
pub(super) struct Ticket(AtomicU8);

impl Ticket {
    fn to(&self, state: u8) -> bool {
        self.0.compare_exchange(QUEUED, state, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
    /// Returns true if the request was not sent and never will be.
    pub(super) fn cancel(&self) -> bool {
        self.to(CANCELLED)
    }
}

pub(super) type CallResult = Result<Bytes, CallError>;

pub(super) struct Outgoing {
    pub(super) service: ServiceId,
    pub(super) body: Vec<u8>,
    pub(super) ticket: Arc<Ticket>,
    pub(super) answer: oneshot::Sender<CallResult>,
}

type Waiting = Arc<Mutex<HashMap<u64, oneshot::Sender<CallResult>>>>;

/// The caller's end of a link.
pub(super) struct Link {
    pub(super) queue: mpsc::Sender<Outgoing>,
    pub(super) in_flight: Arc<tokio::sync::Semaphore>,
    /// Closes the connection, even with requests in flight.
    pub(super) hang_up: CancellationToken,
}

/// Starts the task for `target`. It ends when the client is dropped.
pub(super) fn spawn(dialer: &Arc<Dialer>, target: PeerTarget) -> Link {
    let (queue, rx) = mpsc::channel(dialer.in_flight_max);
    let in_flight = Arc::new(tokio::sync::Semaphore::new(dialer.in_flight_max));
    let hang_up = CancellationToken::new();
    tokio::spawn(run(Arc::downgrade(dialer), target, rx, hang_up.clone()));
    Link { queue, in_flight, hang_up }
}

async fn run(
    dialer: Weak<Dialer>,
    target: PeerTarget,
    mut queue: mpsc::Receiver<Outgoing>,
    hang_up: CancellationToken,
) {
    let mut backoff = BACKOFF_MIN;
    let mut blocked: Option<(Instant, String)> = None;
    while let Some(first) = queue.recv().await {
        if let Some((until, why)) = &blocked
            && Instant::now() < *until
        {
            fail(first, format!("{target}: {why}"));
            continue;
        }
        let Some(strong) = dialer.upgrade() else {
            return;
        };
        // Read before the handshake, so that a change during it closes the connection, too.
        let Some(cluster) = strong.trust.entry(&target.cluster) else {
            fail(first, format!("{target}: its cluster is not trusted here"));
            continue;
        };
        let mut refused = None;
        let connecting = async {
            let connected = panics::catch_async(Box::pin(connect(&strong, &target, &mut refused)));
            connected.await.map_err(|e| format!("connecting failed: {e}"))?
        };
        let connected = tokio::time::timeout(CONNECT_WAIT_MAX, connecting).await;
        strong.refused.lock().insert(target.clone(), refused);
        let trust = strong.trust.clone();
        drop(strong);
        let stream = match connected.unwrap_or_else(|_| Err("connecting timed out".into())) {
            Ok(stream) => stream,
            Err(why) => {
                tracing::debug!(%target, "peer cannot be reached: {why}");
                // Jitter keeps the nodes of a cluster from reconnecting at the same time.
                let wait = backoff.mul_f64(system_rng().random_range(0.7..1.3));
                backoff = (backoff * 2).min(BACKOFF_MAX);
                blocked = Some((Instant::now() + wait, why.clone()));
                fail(first, format!("{target}: {why}"));
                continue;
            }
        };
        tracing::debug!(%target, "peer connected");
        metrics::counter!("quorate_peer_connects_total", "cluster" => target.cluster.clone())
            .increment(1);
        let began = Instant::now();
        let removed = trust.wait_revoked(&cluster.descriptor, target.node);
        let revoked = cluster.revoked.run_until_cancelled(removed);
        let why = serve(stream, first, &mut queue, &hang_up, revoked).await;
        tracing::debug!(%target, "peer connection ended: {why}");
        if hang_up.is_cancelled() {
            return;
        }
        // Keep backing off if the connection closed at once, as with a rejected certificate.
        if began.elapsed() > BACKOFF_MAX {
            backoff = BACKOFF_MIN;
            blocked = None;
        } else {
            blocked = Some((Instant::now() + backoff, why));
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }
}

fn fail(out: Outgoing, why: String) {
    if out.ticket.cancel() {
        let _ = out.answer.send(Err(CallError::NotSent(why)));
    }
}

fn tls_error(error: &std::io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

async fn connect(
    dialer: &Dialer,
    target: &PeerTarget,
    refused: &mut Option<RefusedCertificate>,
) -> Result<TlsStream<Socket>, String> {
    let address = dialer.address(target).ok_or_else(|| {
        format!("no address is known for node {} of {}", target.node, target.cluster)
    })?;
    // A cluster must keep its quorum while a proxy is down.
    let is_own = target.cluster == dialer.trust.own().id;
    let tcp = match is_own {
        true => TcpStream::connect_direct(&address).await,
        false => TcpStream::connect(&address).await,
    };
    let tcp = tcp.map_err(|e| format!("{address}: {e}"))?;
    let config = tls::peer_client(&dialer.trust, &dialer.certs, dialer.cert_identity(target));
    // Not sent (no SNI) and not checked: the identity checked is the SAN URI.
    let name = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::UNSPECIFIED).into());
    let mut stream =
        TlsConnector::from(config).connect(name, buffered(tcp)).await.map_err(|e| {
            if let Some(rustls::Error::InvalidCertificate(_)) = tls_error(&e) {
                *refused = Some(RefusedCertificate::Peer);
            }
            format!("{address}: TLS: {e}")
        })?;
    if stream.get_ref().1.alpn_protocol() != Some(tls::PEER_ALPN) {
        return Err(format!("{address}: unsupported peer protocol"));
    }
    let shown = stream.get_ref().1.peer_certificates().and_then(|c| c.first());
    if let Some(Ok(ends)) = shown.map(|der| ca::not_after_der(der)) {
        dialer.ends.lock().insert(target.clone(), ends);
    }
    // In TLS 1.3, the client finishes before the server has checked its certificate. Wait for the
    // greeting, so that a rejection is reported as "not sent".
    match frame::read(&mut stream).await {
        Ok(f) if f.kind == Kind::Pong => {}
        Ok(f) => return Err(format!("{address}: expected a greeting, got a {:?} frame", f.kind)),
        Err(e) => {
            if let FrameError::Io(e) = &e
                && let Some(rustls::Error::AlertReceived(_)) = tls_error(e)
            {
                *refused = Some(RefusedCertificate::Own);
            }
            return Err(format!("{address}: refused this node: {e}"));
        }
    }
    if let Some(guard) = dialer.guard.get().filter(|_| is_own) {
        let check = Check::new(&**guard, target.node, stream.get_ref().1)?;
        check.run_client(&mut stream).await.map_err(|why| format!("{address}: {why}"))?;
    }
    Ok(stream)
}

/// Runs a connection and returns why it ended. Unanswered requests fail as unknown.
async fn serve(
    stream: TlsStream<Socket>,
    first: Outgoing,
    queue: &mut mpsc::Receiver<Outgoing>,
    hang_up: &CancellationToken,
    revoked: impl Future,
) -> String {
    let (mut reader, writer) = tokio::io::split(stream);
    let waiting: Waiting = Arc::default();
    let heard = Arc::new(AtomicU64::new(0));
    let began = Instant::now();
    let mut read = {
        let (waiting, heard) = (waiting.clone(), heard.clone());
        tokio::spawn(async move {
            loop {
                match frame::read(&mut reader).await {
                    Ok(f) => {
                        heard.store(began.elapsed().as_millis() as u64, Ordering::Relaxed);
                        let _ = panics::catch(|| deliver(&waiting, f));
                    }
                    Err(e) => return e,
                }
            }
        })
    };
    let why = tokio::select! {
        biased;
        _ = revoked => {
            read.abort();
            "it was revoked, or its descriptor was removed or replaced".to_owned()
        }
        () = hang_up.cancelled() => {
            read.abort();
            "this node closed the connection".to_owned()
        }
        why = write(writer, first, queue, &waiting, &heard, began) => {
            read.abort();
            why
        }
        ended = &mut read => match ended {
            Ok(e @ (FrameError::Length(_) | FrameError::Header { .. })) => {
                tracing::warn!("peer sent a malformed frame: {e}");
                e.to_string()
            }
            Ok(e) => e.to_string(),
            Err(e) => format!("reader stopped: {e}"),
        },
    };
    let left: Vec<_> = waiting.lock().drain().collect();
    for (_, answer) in left {
        let _ = answer.send(Err(CallError::Unknown(format!("the connection ended: {why}"))));
    }
    why
}

fn deliver(waiting: &Waiting, f: Frame) {
    let answer = match f.kind {
        Kind::Reply => Ok(f.body),
        Kind::Error => Err(CallError::Refused(
            codec::decode::<ServiceError>("service error", 1, &f.body)
                .unwrap_or_else(|e| ServiceError::Failed(e.to_string())),
        )),
        Kind::Pong | Kind::Ping | Kind::Request => return,
    };
    // The entry is missing if the caller gave up.
    if let Some(tx) = waiting.lock().remove(&f.id) {
        let _ = tx.send(answer);
    }
}

async fn write(
    mut writer: WriteHalf<TlsStream<Socket>>,
    first: Outgoing,
    queue: &mut mpsc::Receiver<Outgoing>,
    waiting: &Waiting,
    heard: &AtomicU64,
    began: Instant,
) -> String {
    let mut next_id = 1u64;
    let mut batch = vec![first];
    let mut buffer = BytesMut::new();
    let mut ping = tokio::time::interval(PING_EVERY);
    ping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ping.reset();
    loop {
        for out in batch.drain(..) {
            if !out.ticket.to(SENT) {
                continue; // The caller gave up in time.
            }
            let id = next_id;
            next_id += 1;
            waiting.lock().insert(id, out.answer);
            frame::put(&mut buffer, Kind::Request, out.service, id, &out.body);
            if buffer.len() > WRITE_BATCH_BYTES_MAX
                && let Err(e) = flush(&mut writer, &mut buffer, WRITE_WAIT_MAX).await
            {
                return e;
            }
        }
        if let Err(e) = flush(&mut writer, &mut buffer, WRITE_WAIT_MAX).await {
            return e;
        }
        tokio::select! {
            n = queue.recv_many(&mut batch, WRITE_BATCH_MAX) => {
                if n == 0 {
                    return "this node closes its peer connections".into();
                }
                let concurrent = !waiting.lock().is_empty();
                if concurrent {
                    gather(queue, &mut batch).await;
                }
            }
            _ = ping.tick() => {
                let silent = began.elapsed().saturating_sub(Duration::from_millis(heard.load(Ordering::Relaxed)));
                if silent > SILENCE_MAX {
                    return format!("silent for {} s", silent.as_secs());
                }
                // Forget requests whose callers gave up.
                waiting.lock().retain(|_, tx| !tx.is_closed());
                frame::put(&mut buffer, Kind::Ping, 0, 0, &[]);
            }
        }
    }
}
