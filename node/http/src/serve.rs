//! Accepts connections, with limits, deadlines, TLS and graceful shutdown.
//!
//! This uses hyper directly, because `axum::serve` has no header deadline, connection limit or
//! shutdown deadline. ALPN selects HTTP/1.1 or HTTP/2: sniffing the first bytes would wait for ever
//! for a client that sends nothing.

use crate::connection::{Connection, Expiry, PIECE_BYTES};
use crate::proxies;
use axum::Router;
use axum::extract::Request;
use axum::http::Extensions;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_core::types::DeploymentId;
use quorate_deployment::config::{CONNECTIONS_MAX, ProxyRange};
use quorate_deployment::pki::{CertIdentity, CertRole, tls::public_server_for_proxy};
use quorate_net::limits::{self, Acceptor, count_dropped};
use quorate_platform::boxed;
use quorate_platform::panics;
use quorate_platform::{TcpListener, TcpStream};
use rustls_pki_types::CertificateDer;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::Service;

const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Longest wait for a request's headers.
const HEAD_MS_MAX: u64 = 30_000;
/// Longest time without a request, or with a reply that does not move.
const IDLE_MS_MAX: u64 = 30_000;
/// Longest time without a request from a proxy. Proxies keep idle connections for up to ten
/// minutes, and answer 502 if the server closes one while they send a request.
const PROXY_IDLE_MS_MAX: u64 = 620_000;
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 64;
/// Most concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;
/// How long a shutdown waits for running requests.
const DRAIN_MS_MAX: u64 = 10_000;
/// How long input is discarded before a socket is closed.
const LINGER_MAX: Duration = Duration::from_secs(2);

/// The TLS configuration of a listener. Each handshake uses the newest value.
pub type TlsSource = tokio::sync::watch::Receiver<Arc<rustls::ServerConfig>>;

#[derive(Clone, Debug)]
pub struct ServeLimits {
    pub handshake_ms_max: u64,
    pub head_ms_max: u64,
    pub connections_max: usize,
    /// The setting that chooses `connections_max`, if there is one.
    pub setting: Option<&'static str>,
    /// Further connections, one for each open sync stream.
    pub streams_max: usize,
    pub drain_ms_max: u64,
    pub idle_ms_max: u64,
    /// Addresses that may name their callers. They are never asked for a client certificate.
    pub proxies: Vec<ProxyRange>,
}

impl Default for ServeLimits {
    fn default() -> Self {
        Self {
            handshake_ms_max: HANDSHAKE_MS_MAX,
            head_ms_max: HEAD_MS_MAX,
            connections_max: CONNECTIONS_MAX,
            setting: None,
            streams_max: 0,
            drain_ms_max: DRAIN_MS_MAX,
            idle_ms_max: IDLE_MS_MAX,
            proxies: Vec::new(),
        }
    }
}

/// The verified leaf certificate of the client, as a request extension.
type Leaf = Arc<CertificateDer<'static>>;

/// Returns the caller's identity and DER certificate, if it has this role in this deployment.
pub(crate) fn client_certificate(
    extensions: &Extensions,
    role: CertRole,
    deployment: DeploymentId,
) -> Option<(CertIdentity, &[u8])> {
    let leaf: &[u8] = extensions.get::<Leaf>()?;
    let identity = CertIdentity::of_certificate(leaf).ok()?;
    (identity.role == role && identity.deployment == deployment).then_some((identity, leaf))
}

/// State that all connections of a listener share.
struct Server {
    plane: &'static str,
    tls: Option<TlsSource>,
    router: Router,
    limits: ServeLimits,
    stop: CancellationToken,
}

/// Accepts connections until the server is stopped, then drains them.
async fn serve(listener: TcpListener, server: Arc<Server>) {
    let Server { limits, stop, .. } = &*server;
    let listener = Acceptor::new(server.plane, listener, limits.connections_max, &limits.proxies);
    listener.allow_extra(limits.streams_max);
    if let Some(setting) = limits.setting {
        listener.set_by(setting);
    }
    let mut tasks = JoinSet::new();
    loop {
        let incoming = tokio::select! {
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
            // Reap finished tasks, so that the set does not grow until shutdown.
            Some(_ended) = tasks.join_next() => continue,
        };
        tasks.spawn(panics::catch_async(Box::pin(supervise(incoming, server.clone()))));
    }
    drop(listener);
    let drain = Duration::from_millis(limits.drain_ms_max);
    let drained = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(drain, drained).await.is_err() {
        tracing::warn!(connections = tasks.len(), "drain deadline passed, closing connections");
        tasks.shutdown().await;
    }
}

/// Serves a connection until it ends, makes no progress, or loses its place.
async fn supervise(incoming: limits::Incoming, server: Arc<Server>) {
    let Server { plane, limits, stop, .. } = &*server;
    let handshake_max = Duration::from_millis(limits.handshake_ms_max);
    let admitted = incoming.admit(handshake_max);
    let Some(Some((stream, mut admission))) = stop.run_until_cancelled(admitted).await else {
        return;
    };
    // Larger reads bypass this buffer.
    let mut stream = BufReader::with_capacity(proxies::SIGNATURE_BYTES, stream);
    let revoked = admission.revoked.clone();
    let header = proxies::read_header(&mut stream, &mut admission, &limits.proxies);
    let header = revoked.run_until_cancelled(tokio::time::timeout(handshake_max, header));
    let Some(header) = stop.run_until_cancelled(header).await else { return };
    if !matches!(header, Some(Ok(Ok(())))) {
        return count_dropped(plane, if header.is_none() { "revoked" } else { "proxy_header" });
    }
    let connection = Connection::new(admission, limits.proxies.clone());
    let idle_max = wait_for_request(&connection, limits.idle_ms_max);
    let serving = async {
        if let Err(error) = serve_connection(&mut stream, &connection, &server).await {
            let address = connection.admission.address;
            tracing::debug!(%address, %error, "connection ended with an error");
            // In TLS 1.3, a client sends its request before it learns that it is refused.
            if !is_refused_certificate(&error) {
                return;
            }
        }
        // Closing with an unread body resets the connection, and the client may lose the refusal
        // that was just sent (RFC 9112 section 9.6).
        let mut sink = tokio::io::sink();
        let discard = tokio::time::timeout(LINGER_MAX, tokio::io::copy(&mut stream, &mut sink));
        stop.run_until_cancelled(discard).await;
    };
    let stalled_max = Duration::from_millis(limits.idle_ms_max);
    let reason = tokio::select! {
        () = serving => return,
        () = connection.admission.revoked.cancelled() => "revoked",
        expiry = connection.expired(idle_max, stalled_max) => match expiry {
            Expiry::Idle => return count_dropped(plane, "idle"),
            Expiry::Stalled => "stalled",
        },
    };
    count_dropped(plane, reason);
    // Otherwise the kernel keeps the unsent part of a reply.
    let _ = stream.get_ref().set_zero_linger();
}

/// Extends a deadline for the next request if a proxy sends it.
fn wait_for_request(connection: &Connection, ms_max: u64) -> Duration {
    let of_proxy = if connection.is_proxied() { PROXY_IDLE_MS_MAX } else { 0 };
    Duration::from_millis(ms_max.max(of_proxy))
}

fn is_refused_certificate(error: &axum::BoxError) -> bool {
    use rustls::Error::{InvalidCertificate, NoCertificatesPresented};
    let tls = error.downcast_ref::<std::io::Error>().and_then(|e| e.get_ref()?.downcast_ref());
    matches!(tls, Some(InvalidCertificate(_) | NoCertificatesPresented))
}

async fn serve_connection(
    stream: &mut BufReader<TcpStream>,
    connection: &Arc<Connection>,
    server: &Server,
) -> Result<(), axum::BoxError> {
    let Some(tls) = &server.tls else {
        return Ok(serve_http(stream, false, None, connection.clone(), server).await?);
    };
    let config = tls.borrow().clone();
    let config = if connection.is_proxied() { public_server_for_proxy(&config) } else { config };
    // Without the boxes, the task of each connection would have room for several TLS sessions.
    let handshake = Box::pin(tokio_rustls::TlsAcceptor::from(config).accept(stream));
    let deadline = Duration::from_millis(server.limits.handshake_ms_max);
    let stream = tokio::time::timeout(deadline, handshake).await.unwrap_or_else(|e| Err(e.into()));
    let stream = stream.map(Box::new).inspect_err(|_| {
        metrics::counter!("quorate_http_handshakes_failed_total").increment(1);
    })?;
    let session = stream.get_ref().1;
    let leaf = session.peer_certificates().and_then(|chain| chain.first().cloned()).map(Arc::new);
    let http2 = session.alpn_protocol() == Some(b"h2".as_slice());
    Ok(serve_http(stream, http2, leaf, connection.clone(), server).await?)
}

/// Runs each HTTP/2 stream in a task of its own. A panic ends only that stream.
#[derive(Clone)]
struct StreamExecutor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        panics::spawn_caught(stream);
    }
}

async fn serve_http<S: AsyncRead + AsyncWrite + Unpin + Send>(
    stream: S,
    http2: bool,
    leaf: Option<Leaf>,
    connection: Arc<Connection>,
    server: &Server,
) -> hyper::Result<()> {
    let router = server.router.clone();
    // With HTTP/1, hyper counts the time between requests as part of the next head.
    let next_head = wait_for_request(&connection, server.limits.head_ms_max);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(leaf) = &leaf {
            request.extensions_mut().insert(leaf.clone());
        }
        request.extensions_mut().insert(connection.clone());
        router.clone().call(request)
    });
    let io = TokioIo::new(stream);
    let head = Duration::from_millis(server.limits.head_ms_max);
    if http2 {
        let mut builder = hyper::server::conn::http2::Builder::new(StreamExecutor);
        builder
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .max_send_buf_size(PIECE_BYTES)
            // Notice a vanished client during an event stream.
            .keep_alive_interval(head)
            .keep_alive_timeout(head);
        let mut connection = Box::pin(builder.serve_connection(io, service));
        tokio::select! {
            ended = connection.as_mut() => return ended,
            () = server.stop.cancelled() => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    } else {
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(next_head)
            .max_headers(HEADERS_MAX)
            .max_buf_size(HEAD_BYTES_MAX);
        let mut connection = pin!(builder.serve_connection(io, service));
        tokio::select! {
            ended = connection.as_mut() => return ended,
            () = server.stop.cancelled() => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    }
}

/// A handle to a running listener.
pub struct Listener {
    /// The bound address, with the real port if port 0 was requested.
    pub address: SocketAddr,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

impl Listener {
    /// Stops accepting at once. The future waits for running requests, up to the drain deadline.
    pub fn stop(self) -> impl Future<Output = ()> {
        self.stop.cancel();
        // A join error means that the runtime aborted the task, so it has ended, too.
        async move { drop(self.task.await) }
    }
}

/// Binds `address` and serves `router` in a new task. Without `tls` it serves plain HTTP.
#[boxed]
pub async fn spawn(
    plane: &'static str,
    address: SocketAddr,
    tls: Option<TlsSource>,
    router: Router,
    limits: ServeLimits,
) -> std::io::Result<Listener> {
    let listener = TcpListener::bind(address).await?;
    let address = listener.local_addr()?;
    let stop = CancellationToken::new();
    let server = Server { plane, tls, router, limits, stop: stop.clone() };
    let task = tokio::spawn(serve(listener, Arc::new(server)));
    Ok(Listener { address, stop, task })
}
