//! Accepts connections, with limits, deadlines, TLS and graceful shutdown.
//!
//! This uses hyper directly, because `axum::serve` has no header deadline, connection limit or
//! shutdown deadline. ALPN selects HTTP/1.1 or HTTP/2: sniffing the first bytes would wait for ever
//! for a client that sends nothing.

use axum::Router;
use axum::extract::Request;
use axum::http::Extensions;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_core::types::DeploymentId;
use quorate_net::pki::{CertIdentity, CertRole};
use rustls_pki_types::CertificateDer;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::Service;

const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Longest wait for a request's headers. Also the idle timeout of a connection.
const HEAD_MS_MAX: u64 = 30_000;
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 64;
/// Most connections of one listener. Further ones wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 1_024;
/// Most concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;
/// How long a shutdown waits for running requests.
const DRAIN_MS_MAX: u64 = 10_000;
/// Wait after `accept` failed, for example for lack of file descriptors.
const ACCEPT_RETRY_MS: u64 = 100;

/// The TLS configuration of a listener. Each handshake uses the newest value.
pub type TlsSource = tokio::sync::watch::Receiver<Arc<rustls::ServerConfig>>;

#[derive(Clone, Copy, Debug)]
pub struct ServeLimits {
    pub handshake_ms_max: u64,
    pub head_ms_max: u64,
    pub connections_max: usize,
    pub drain_ms_max: u64,
}

impl Default for ServeLimits {
    fn default() -> Self {
        Self {
            handshake_ms_max: HANDSHAKE_MS_MAX,
            head_ms_max: HEAD_MS_MAX,
            connections_max: CONNECTIONS_MAX,
            drain_ms_max: DRAIN_MS_MAX,
        }
    }
}

/// The verified leaf certificate of the client, as a request extension.
type Leaf = Option<Arc<CertificateDer<'static>>>;

/// Returns the caller's identity and DER certificate, if it has this role in this deployment.
pub(crate) fn client_certificate(
    extensions: &Extensions,
    role: CertRole,
    deployment: DeploymentId,
) -> Option<(CertIdentity, &[u8])> {
    let leaf: &[u8] = extensions.get::<Leaf>()?.as_ref()?;
    let identity = CertIdentity::of_certificate(leaf).ok()?;
    (identity.role == role && identity.deployment == deployment).then_some((identity, leaf))
}

/// State that all connections of a listener share.
struct Server {
    tls: Option<TlsSource>,
    router: Router,
    limits: ServeLimits,
    stop: CancellationToken,
}

/// Accepts connections until the server is stopped, then drains them.
async fn serve(listener: TcpListener, server: Arc<Server>) {
    let Server { limits, stop, .. } = &*server;
    let slots = Arc::new(Semaphore::new(limits.connections_max));
    let mut tasks = JoinSet::new();
    loop {
        let (stream, address, slot) = tokio::select! {
            () = stop.cancelled() => break,
            accepted = accept(&listener, &slots) => accepted,
            // Reap finished tasks, so that the set does not grow until shutdown.
            Some(_ended) = tasks.join_next() => continue,
        };
        let server = server.clone();
        tasks.spawn(async move {
            if let Err(error) = serve_connection(stream, &server).await {
                tracing::debug!(%address, %error, "connection ended with an error");
            }
            drop(slot);
        });
    }
    drop(listener);
    let drain = Duration::from_millis(limits.drain_ms_max);
    let drained = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(drain, drained).await.is_err() {
        tracing::warn!(connections = tasks.len(), "drain deadline passed, closing connections");
        tasks.shutdown().await;
    }
}

async fn accept(
    listener: &TcpListener,
    slots: &Arc<Semaphore>,
) -> (TcpStream, SocketAddr, tokio::sync::OwnedSemaphorePermit) {
    let slot = slots.clone().acquire_owned().await.expect("the semaphore is never closed");
    loop {
        match listener.accept().await {
            Ok((stream, address)) => return (stream, address, slot),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, server: &Server) -> Result<(), axum::BoxError> {
    // Otherwise the last packet of a reply waits for an acknowledgement.
    let _ = stream.set_nodelay(true);
    let Some(tls) = &server.tls else {
        return Ok(serve_http(stream, false, None, server).await?);
    };
    let config = tls.borrow().clone();
    let handshake = tokio_rustls::TlsAcceptor::from(config).accept(stream);
    let deadline = Duration::from_millis(server.limits.handshake_ms_max);
    let stream = tokio::time::timeout(deadline, handshake).await.unwrap_or_else(|e| Err(e.into()));
    let stream = stream.map_err(|error| {
        metrics::counter!("quorate_http_handshakes_failed_total").increment(1);
        format!("TLS handshake failed: {error}")
    })?;
    let session = stream.get_ref().1;
    let leaf = session.peer_certificates().and_then(|chain| chain.first().cloned()).map(Arc::new);
    let http2 = session.alpn_protocol() == Some(b"h2".as_slice());
    Ok(serve_http(stream, http2, leaf, server).await?)
}

async fn serve_http<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    http2: bool,
    leaf: Leaf,
    server: &Server,
) -> hyper::Result<()> {
    let router = server.router.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(leaf.clone());
        router.clone().call(request)
    });
    let io = TokioIo::new(stream);
    let head = Duration::from_millis(server.limits.head_ms_max);
    if http2 {
        let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            // Close the connection to a silent peer, as with HTTP/1.1.
            .keep_alive_interval(head)
            .keep_alive_timeout(head);
        let mut connection = pin!(builder.serve_connection(io, service));
        tokio::select! {
            ended = connection.as_mut() => return ended,
            () = server.stop.cancelled() => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    } else {
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(head)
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
pub async fn spawn(
    address: SocketAddr,
    tls: Option<TlsSource>,
    router: Router,
    limits: ServeLimits,
) -> std::io::Result<Listener> {
    let listener = TcpListener::bind(address).await?;
    let address = listener.local_addr()?;
    let stop = CancellationToken::new();
    let server = Server { tls, router, limits, stop: stop.clone() };
    let task = tokio::spawn(serve(listener, Arc::new(server)));
    Ok(Listener { address, stop, task })
}
