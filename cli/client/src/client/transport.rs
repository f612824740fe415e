//! Connections to home nodes: TLS 1.3, HTTP/1.1, kept alive.
//!
//! [`SendError`] tells a request that never left this machine from one that may have arrived. hyper returns an
//! unsent request; only then is another connection tried at once.

use crate::clock::date_ms;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, IF_MATCH, RANGE,
};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_authz::officers::KeyHash;
use quorate_core::types::NodeId;
use quorate_deployment::pki::verify::ClaimsLocked;
use quorate_deployment::pki::{Descriptor, tls};
use quorate_platform::TcpStream;
use quorate_platform::boxed;
use quorate_protocol::api::{HEARTBEAT_HEADER, LEADER_HEADER, REQUEST_HEADER};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::BufReader;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

/// Largest reply that is read.
pub const REPLY_BYTES_MAX: usize = 32 << 20;
/// Interval of comments on an idle event stream. A node is probed only after a longer silence.
const HEARTBEAT_MS: u64 = 400;
/// Most idle connections to one node.
const IDLE_MAX: usize = 128;
/// Holds an ordinary page of messages. rustls alone makes a system call for each 4 KiB.
const READ_BUFFER_BYTES: usize = 32 << 10;

/// Why a connection failed, if a certificate is the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateProblem {
    /// The node does not accept the client's certificate.
    Refused,
    /// The node's certificate is not valid.
    Invalid,
    /// The node's certificate says that it is locked. Anybody can claim that.
    ClaimsLocked,
}

/// Why a client cannot be made.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SetupError {
    /// No endpoint.
    #[error("no endpoint is given")]
    NoEndpoint,
    /// Not `https://HOST:PORT`.
    #[error("the endpoint \"{0}\" is not https://HOST:PORT")]
    Endpoint(String),
    /// The CA file has no certificate, or a broken one.
    #[error("the CA file holds no usable certificate: {0}")]
    Ca(String),
    /// The operator's certificate or key cannot be used.
    #[error("the operator's certificate and key cannot be used: {0}")]
    Identity(String),
}

/// Why a request has no reply.
#[derive(Clone, Debug)]
pub enum SendError {
    /// The request never left this machine.
    NotSent(String),
    /// No node read the request, because a certificate was not accepted.
    Certificate(CertificateProblem, String),
    /// The request may have arrived.
    Unknown(String),
    /// The reply is longer than [`REPLY_BYTES_MAX`], or than the client's lower limit.
    TooLarge,
}

/// An HTTP response, whatever its status.
#[derive(Debug)]
pub struct Reply {
    /// HTTP status.
    pub status: StatusCode,
    /// The whole body.
    pub body: Bytes,
    /// Whether the node leads the home's only shard, if it says so.
    pub leads: Option<bool>,
    /// The node's time in Unix milliseconds, if it has refused the request.
    pub date_ms: Option<u64>,
}

/// A response whose body is read while it arrives.
pub struct Stream {
    body: Incoming,
    /// Keeps the connection open.
    _sender: Sender,
}

impl Stream {
    /// The next bytes; `None` when the response ended or broke off.
    pub async fn more(&mut self) -> Option<Bytes> {
        loop {
            let frame = self.body.frame().await?;
            let frame =
                frame.inspect_err(|error| tracing::debug!(%error, "a stream broke")).ok()?;
            if let Ok(data) = frame.into_data() {
                return Some(data);
            }
        }
    }
}

/// One connection.
struct Sender {
    requests: SendRequest<Full<Bytes>>,
    /// The task that reads and writes the socket.
    ///
    /// If the connection fails while no request is in flight, only this task's result has the cause.
    driver: JoinHandle<hyper::Result<()>>,
}

struct Node {
    authority: String,
    server_name: ServerName<'static>,
    idle: Mutex<Vec<Sender>>,
}

/// Connections to the nodes of one cluster.
pub struct Transport {
    nodes: Vec<Node>,
    tls: TlsConnector,
    connect_ms_max: u64,
}

/// A client certificate with its key, both PEM: an operator's.
#[derive(Clone, Copy)]
pub struct Identity<'a> {
    /// Certificate chain, the operator's own first.
    pub certificate_pem: &'a [u8],
    /// Private key. Only the TLS configuration keeps a copy.
    pub key_pem: &'a [u8],
}

fn bad_ca(why: &dyn std::fmt::Display) -> SetupError {
    SetupError::Ca(why.to_string())
}

fn roots_of(ca_pem: &[u8]) -> Result<rustls::RootCertStore, SetupError> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem) {
        roots.add(certificate.map_err(|e| bad_ca(&e))?).map_err(|e| bad_ca(&e))?;
    }
    if roots.is_empty() {
        return Err(bad_ca(&"it is empty"));
    }
    Ok(roots)
}

/// Like [`tls_config`], but accepts only the nodes of `company` that meet their `floors`.
pub(crate) fn operator_tls_config(
    ca_pem: &[u8],
    identity: Identity<'_>,
    company: &Descriptor,
    floors: BTreeMap<NodeId, u64>,
    pinned: &[KeyHash],
) -> Result<Arc<rustls::ClientConfig>, SetupError> {
    let mut config = tls_config(ca_pem, Some(identity))?;
    let own = CertificateDer::from_pem_slice(identity.certificate_pem);
    let own = own.map_err(|e| SetupError::Identity(e.to_string()))?;
    let verifier = tls::operator_verifier(roots_of(ca_pem)?, company, floors, &own, pinned);
    // rustls calls any custom verifier "dangerous". This one adds checks to the default.
    Arc::make_mut(&mut config)
        .dangerous()
        .set_certificate_verifier(verifier.map_err(|e| bad_ca(&e))?);
    Ok(config)
}

/// TLS 1.3 with the CA in `ca_pem` as the only root, and a client certificate where one is given.
pub fn tls_config(
    ca_pem: &[u8],
    identity: Option<Identity<'_>>,
) -> Result<Arc<rustls::ClientConfig>, SetupError> {
    tls_config_with(roots_of(ca_pem)?, identity)
}

/// TLS 1.3 with the system's CAs, for a server with a public certificate.
pub fn public_tls_config() -> Result<Arc<rustls::ClientConfig>, SetupError> {
    let roots = tls::system_roots();
    if roots.is_empty() {
        let file = tls::system_ca_file();
        return Err(bad_ca(&format!(
            "{}; install the system's CAs, or set SSL_CERT_FILE",
            file.display()
        )));
    }
    tls_config_with(roots, None)
}

fn tls_config_with(
    roots: rustls::RootCertStore,
    identity: Option<Identity<'_>>,
) -> Result<Arc<rustls::ClientConfig>, SetupError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| bad_ca(&e))?
        .with_root_certificates(roots);
    let mut config = match identity {
        None => config.with_no_client_auth(),
        Some(identity) => {
            let wrong = |e: &dyn std::fmt::Display| SetupError::Identity(e.to_string());
            let chain = CertificateDer::pem_slice_iter(identity.certificate_pem)
                .collect::<Result<Vec<_>, _>>()
                .map_err(|e| wrong(&e))?;
            let key = PrivateKeyDer::from_pem_slice(identity.key_pem).map_err(|e| wrong(&e))?;
            config.with_client_auth_cert(chain, key).map_err(|e| wrong(&e))?
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

impl Transport {
    /// Trusts the CA in `ca_pem`, and shows `identity` where one is given.
    pub fn new(
        endpoints: &[String],
        ca_pem: &[u8],
        identity: Option<Identity<'_>>,
        connect_ms_max: u64,
    ) -> Result<Self, SetupError> {
        Self::over(endpoints, tls_config(ca_pem, identity)?, connect_ms_max)
    }

    /// Connects with a TLS configuration made elsewhere; it must offer the protocol `http/1.1`.
    pub fn over(
        endpoints: &[String],
        tls: Arc<rustls::ClientConfig>,
        connect_ms_max: u64,
    ) -> Result<Self, SetupError> {
        let nodes = endpoints.iter().map(|e| parse_endpoint(e)).collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            return Err(SetupError::NoEndpoint);
        }
        Ok(Self { nodes, tls: TlsConnector::from(tls), connect_ms_max })
    }

    /// How many nodes there are.
    pub fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// A node's `HOST:PORT`.
    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].authority
    }

    pub(super) fn request(
        &self,
        node: usize,
        call: &super::Request,
        request_id: &str,
        grant: Option<&str>,
    ) -> Result<Request<Full<Bytes>>, String> {
        let value = |text: &str| HeaderValue::from_str(text).map_err(|e| e.to_string());
        let mut request = Request::new(Full::new(call.body.clone().unwrap_or_default()));
        *request.method_mut() = call.method.clone();
        *request.uri_mut() = call.uri.parse::<Uri>().map_err(|e| e.to_string())?;
        let headers = request.headers_mut();
        headers.insert(HOST, value(self.name(node))?);
        headers.insert(const { HeaderName::from_static(REQUEST_HEADER) }, value(request_id)?);
        if let Some(grant) = grant {
            let bearer = HeaderValue::from_maybe_shared(Bytes::from(["Bearer ", grant].concat()));
            let mut bearer = bearer.map_err(|e| e.to_string())?;
            bearer.set_sensitive(true);
            headers.insert(AUTHORIZATION, bearer);
        }
        if call.body.is_some() {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(call.media_type));
        }
        if let Some((from, to)) = call.range {
            headers.insert(RANGE, value(&format!("bytes={from}-{}", to.saturating_sub(1)))?);
        }
        if let Some(revision) = call.if_match {
            headers.insert(IF_MATCH, value(&format!("\"{revision}\""))?);
        }
        Ok(request)
    }

    /// Sends `request` to `node` and reads the whole reply. Dropping the future closes the connection.
    pub async fn send(
        &self,
        node: usize,
        request: Result<Request<Full<Bytes>>, String>,
    ) -> Result<Reply, SendError> {
        self.send_limited(node, request, REPLY_BYTES_MAX).await
    }

    pub(super) async fn send_limited(
        &self,
        node: usize,
        request: Result<Request<Full<Bytes>>, String>,
        bytes_max: usize,
    ) -> Result<Reply, SendError> {
        let mut request = request.map_err(SendError::NotSent)?;
        loop {
            let (mut sender, reused) = match self.idle(node) {
                Some(sender) => (sender, true),
                None => (self.connect(node).await?, false),
            };
            if let Err(e) = sender.requests.ready().await {
                if reused {
                    continue;
                }
                return Err(self.not_sent(node, sender, &e).await);
            }
            match sender.requests.try_send_request(request).await {
                Ok(response) => return self.read(node, sender, response, bytes_max).await,
                Err(mut e) => match e.take_message() {
                    Some(unsent) if reused => request = unsent,
                    Some(_) => return Err(self.not_sent(node, sender, e.error()).await),
                    None => return Err(self.failure(node, e.error(), SendError::Unknown)),
                },
            }
        }
    }

    /// Describes a failed exchange. It is of this `kind` unless the node refused our certificate.
    fn failure(
        &self,
        node: usize,
        error: &hyper::Error,
        kind: fn(String) -> SendError,
    ) -> SendError {
        let name = self.name(node);
        match certificate_refusal(error) {
            Some(why) => SendError::Certificate(
                CertificateProblem::Refused,
                format!("{name} refused your certificate: {why}"),
            ),
            None => kind(format!("{name}: {error}")),
        }
    }

    /// Describes a new connection that ended before it took a request.
    ///
    /// hyper may tell that request only "closed". The cause then comes when the driver has ended.
    async fn not_sent(&self, node: usize, sender: Sender, error: &hyper::Error) -> SendError {
        let limit = Duration::from_millis(self.connect_ms_max);
        match tokio::time::timeout(limit, sender.driver).await {
            Ok(Ok(Err(cause))) => self.failure(node, &cause, SendError::NotSent),
            _ => self.failure(node, error, SendError::NotSent),
        }
    }

    /// Opens an event stream over a connection of its own, for events after the one with id `last`. The
    /// inner error is the reply of a node that refuses.
    pub async fn stream(
        &self,
        node: usize,
        request: Result<Request<Full<Bytes>>, String>,
        last: Option<&str>,
    ) -> Result<Result<Stream, Reply>, SendError> {
        let mut request = request.map_err(SendError::NotSent)?;
        let name = self.name(node);
        let headers = request.headers_mut();
        headers.insert(ACCEPT, HeaderValue::from_static("text/event-stream"));
        headers.insert(HEARTBEAT_HEADER, HEARTBEAT_MS.into());
        if let Some(last) = last {
            let last = HeaderValue::from_str(last);
            let last = last.map_err(|e| SendError::NotSent(e.to_string()))?;
            headers.insert("last-event-id", last);
        }
        let mut sender = self.connect(node).await?;
        let response = sender.requests.send_request(request).await;
        let response = response.map_err(|e| SendError::Unknown(format!("{name}: {e}")))?;
        if response.status() != StatusCode::OK {
            return self.read(node, sender, response, REPLY_BYTES_MAX).await.map(Err);
        }
        Ok(Ok(Stream { body: response.into_body(), _sender: sender }))
    }

    async fn read(
        &self,
        node: usize,
        sender: Sender,
        response: hyper::Response<Incoming>,
        bytes_max: usize,
    ) -> Result<Reply, SendError> {
        let status = response.status();
        let leads = response.headers().get(const { HeaderName::from_static(LEADER_HEADER) });
        let leads = leads.map(|value| value == "true");
        let date_ms = status.is_client_error().then(|| date_ms(response.headers())).flatten();
        let body = Limited::new(response.into_body(), bytes_max).collect().await;
        let body = body.map_err(|e| match e.is::<LengthLimitError>() {
            true => SendError::TooLarge,
            false => SendError::Unknown(format!(
                "{}: the response was interrupted: {e}",
                self.name(node)
            )),
        })?;
        let mut idle = self.nodes[node].idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push(sender);
        }
        Ok(Reply { status, body: body.to_bytes(), leads, date_ms })
    }

    /// Checks that `node` accepts a new connection.
    pub(super) async fn probe(&self, node: usize) -> Result<(), SendError> {
        self.connect(node).await.map(drop)
    }

    /// Makes sure that a connection to `node` is ready for [`Self::send`].
    pub(super) async fn prepare(&self, node: usize) -> Result<(), SendError> {
        let sender = match self.idle(node) {
            Some(sender) => sender,
            None => self.connect(node).await?,
        };
        self.nodes[node].idle.lock().push(sender);
        Ok(())
    }

    fn idle(&self, node: usize) -> Option<Sender> {
        let mut idle = self.nodes[node].idle.lock();
        std::iter::from_fn(|| idle.pop()).find(|sender| !sender.requests.is_closed())
    }

    #[boxed]
    async fn connect(&self, node: usize) -> Result<Sender, SendError> {
        let (node, limit_ms) = (&self.nodes[node], self.connect_ms_max);
        let connecting = async {
            let tcp = TcpStream::connect(&node.authority).await?;
            let tcp = BufReader::with_capacity(READ_BUFFER_BYTES, tcp);
            let tls = self.tls.connect(node.server_name.clone(), tcp).await;
            let tls = TokioIo::new(tls.map_err(TlsError)?);
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(http1::handshake(tls).await?)
        };
        // The TLS state has several KiB, which each request's future would otherwise contain.
        let connecting = Box::pin(connecting);
        let (requests, connection) =
            tokio::time::timeout(Duration::from_millis(limit_ms), connecting)
                .await
                .unwrap_or_else(|_| Err(format!("no connection within {limit_ms} ms").into()))
                .map_err(|e| {
                    let detail = format!("{}: {e}", node.authority);
                    match e.downcast_ref::<TlsError>().and_then(TlsError::certificate_problem) {
                        Some(problem) => SendError::Certificate(problem, detail),
                        None => SendError::NotSent(detail),
                    }
                })?;
        let driver = tokio::spawn(async move {
            connection.await.inspect_err(|error| tracing::debug!(%error, "connection closed"))
        });
        Ok(Sender { requests, driver })
    }
}

/// A failed TLS handshake.
#[derive(Debug, thiserror::Error)]
#[error("TLS: {0}")]
struct TlsError(std::io::Error);

impl TlsError {
    fn certificate_problem(&self) -> Option<CertificateProblem> {
        match self.0.get_ref()?.downcast_ref::<rustls::Error>()? {
            rustls::Error::InvalidCertificate(_) => Some(CertificateProblem::Invalid),
            rustls::Error::Other(other) if other.0.is::<ClaimsLocked>() => {
                Some(CertificateProblem::ClaimsLocked)
            }
            _ => None,
        }
    }
}

/// Returns why the server refused the client's certificate, if that caused `error`.
///
/// In TLS 1.3 this alert can arrive after the request was written, but the server never read that.
fn certificate_refusal(error: &hyper::Error) -> Option<&'static str> {
    use rustls::AlertDescription::*;
    let mut causes = std::iter::successors(std::error::Error::source(error), |e| e.source());
    let tls = causes.find_map(|e| e.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref())?;
    let rustls::Error::AlertReceived(alert) = tls else { return None };
    match alert {
        CertificateExpired => Some("by the node's clock, it has expired or is not valid yet"),
        UnknownCA | DecryptError => Some("the company's present CA did not issue it"),
        BadCertificate
        | UnsupportedCertificate
        | CertificateRevoked
        | CertificateUnknown
        | CertificateRequired
        | AccessDenied => Some("it is not valid at this address"),
        _ => None,
    }
}

fn parse_endpoint(text: &str) -> Result<Node, SetupError> {
    let wrong = || SetupError::Endpoint(text.chars().take(200).collect());
    let uri: Uri = text.parse().map_err(|_| wrong())?;
    let (Some("https"), Some(host)) = (uri.scheme_str(), uri.host()) else {
        return Err(wrong());
    };
    let is_bare = uri.authority().is_some_and(|authority| authority.as_str() == host);
    let port = uri.port_u16().or(is_bare.then_some(443)).ok_or_else(wrong)?;
    if !matches!(uri.path(), "" | "/") || uri.query().is_some() {
        return Err(wrong());
    }
    let name = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let server_name = ServerName::try_from(name).map_err(|_| wrong())?;
    Ok(Node { authority: format!("{host}:{port}"), server_name, idle: Mutex::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_https_with_host_and_port() {
        for good in
            ["https://a", "https://127.0.0.1:7000", "https://localhost:7000/", "https://[::1]:7000"]
        {
            assert!(parse_endpoint(good).is_ok(), "{good}");
        }
        for bad in ["", "http://a:1", "a:1", "https://a:1/x", "https://a:99999"] {
            assert!(matches!(parse_endpoint(bad), Err(SetupError::Endpoint(_))), "{bad}");
        }
    }
}
