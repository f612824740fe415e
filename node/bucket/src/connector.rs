//! The HTTP client below `object_store`. It follows no redirects.

use crate::FILE_BYTES_MAX;
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use quorate_platform::TcpStream;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

const CONNECT_MAX: Duration = Duration::from_secs(10);
/// Timeout for the answer to one attempt, without the time to send a file.
const ATTEMPT_S_MAX: u64 = 60;
const SENT_BYTES_PER_S_MIN: u64 = 8 << 10;
/// Least time between two announcements of a wait.
const ANNOUNCE_EVERY_S: u64 = 10;
const ERROR_BYTES_MAX: usize = 64 << 10;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Clone)]
struct Dialer(Option<TlsConnector>);

impl Dialer {
    async fn dial(self, uri: &Uri) -> io::Result<Box<dyn Stream>> {
        let host = uri.host().unwrap_or_default();
        let port = uri.port_u16().unwrap_or(if self.0.is_some() { 443 } else { 80 });
        let address = format!("{host}:{port}");
        let Some(tls) = self.0 else {
            return Ok(Box::new(TcpStream::connect_direct(&address).await?));
        };
        let name = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let tcp = TcpStream::connect(&address).await?;
        Ok(Box::new(tls.connect(name, tcp).await?))
    }
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move {
            let dialed = tokio::time::timeout(CONNECT_MAX, dialer.dial(&uri)).await;
            dialed.unwrap_or_else(|e| Err(e.into())).map(TokioIo::new).map_err(|e| {
                let advice = "check the server, AWS_ENDPOINT_URL and AWS_CA_BUNDLE";
                io::Error::other(format!("no connection to {uri}: {e}; {advice}"))
            })
        })
    }
}

/// Returns a TLS client that trusts the certificates in a PEM file.
pub fn tls(ca_file: &Path) -> Result<TlsConnector, Box<dyn Error>> {
    let mut roots = RootCertStore::empty();
    let pem = std::fs::read(ca_file)?;
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}

#[derive(Clone, Debug)]
pub struct Connector {
    client: Client<Dialer, HttpRequestBody>,
    /// Until the server has answered once, a failed connection is more likely a wrong address.
    has_answered: Arc<AtomicBool>,
    announce: Option<fn(&str)>,
    /// The next announcement is due this many seconds after `created`.
    announce_s: Arc<AtomicU64>,
    created: Instant,
}

impl Connector {
    pub fn new(tls: Option<TlsConnector>, announce: Option<fn(&str)>) -> Self {
        Self {
            client: Client::builder(TokioExecutor::new()).build(Dialer(tls)),
            has_answered: Arc::default(),
            announce,
            announce_s: Arc::default(),
            created: Instant::now(),
        }
    }

    /// Makes an error that `object_store` retries. All our requests are idempotent.
    fn transient(&self, error: io::Error) -> HttpError {
        let now_s = self.created.elapsed().as_secs();
        if let Some(announce) = self.announce.filter(|_| now_s >= self.announce_s.load(Relaxed)) {
            self.announce_s.store(now_s + ANNOUNCE_EVERY_S, Relaxed);
            announce(&error.to_string());
        }
        HttpError::new(HttpErrorKind::Request, error)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_head = request.method() == Method::HEAD;
        let seconds = ATTEMPT_S_MAX + request.body().content_length() as u64 / SENT_BYTES_PER_S_MIN;
        let sent = self.client.request(request);
        let response = match tokio::time::timeout(Duration::from_secs(seconds), sent).await {
            Ok(Ok(response)) => response,
            Ok(Err(e)) if e.is_connect() && !self.has_answered.load(Relaxed) => {
                return Err(HttpError::new(HttpErrorKind::Unknown, e));
            }
            Ok(Err(e)) => return Err(self.transient(io::Error::other(root_cause(&e).to_string()))),
            Err(_) => {
                let why = format!("no answer within {seconds} s; check the server");
                return Err(self.transient(io::Error::other(why)));
            }
        };
        self.has_answered.store(true, Relaxed);
        let status = response.status();
        let limit = if status.is_success() { FILE_BYTES_MAX } else { ERROR_BYTES_MAX };
        let (head, body) = response.into_parts();
        // `object_store` allocates the announced length.
        let length = head.headers.get(http::header::CONTENT_LENGTH);
        if length.and_then(|n| n.to_str().ok()?.parse().ok()) > Some(limit as u64) {
            let why = format!("the server answered {status} with more than {limit} bytes");
            return Err(HttpError::new_boxed(HttpErrorKind::Decode, why.into()));
        }
        let body = HttpResponseBody::new(Limited::new(body, limit).map_err(interrupted));
        if status.is_success() {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let body = body.bytes().await?;
        // Only the code is kept, because servers repeat the access key id and the session token.
        let text = String::from_utf8_lossy(&body);
        let code = text.split_once("<Code>").map_or("", |(_, rest)| rest).chars();
        let code: String = code.take_while(char::is_ascii_alphanumeric).take(40).collect();
        // A bare 404 can come from a proxy. Only an answer to HEAD has no room for the code.
        if status == StatusCode::NOT_FOUND && (is_head || code == "NoSuchKey") {
            return Ok(HttpResponse::from_parts(head, Bytes::new().into()));
        }
        let (kind, advice) = explain(status, &code);
        let answer = format!("{status} {code}");
        let why = format!("the server answered {}; {advice}", answer.trim_end());
        Err(match io::Error::new(kind, why) {
            error if kind == ErrorKind::ResourceBusy => self.transient(error),
            error => HttpError::new(HttpErrorKind::Unknown, error),
        })
    }
}

pub fn root_cause<'a>(mut e: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(source) = e.source() {
        e = source;
    }
    e
}

fn interrupted(e: Box<dyn Error + Send + Sync>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Interrupted, e)
}

/// Returns the kind of an error reply, and what to do. `ResourceBusy` is worth a retry.
fn explain(status: StatusCode, code: &str) -> (ErrorKind, &'static str) {
    let advice = match (status.as_u16(), code) {
        (status, _) if status == 507 || code.ends_with("QuotaExceeded") => {
            return (ErrorKind::StorageFull, "the bucket is full, or over its quota");
        }
        (429, _) | (_, "SlowDown") => {
            return (ErrorKind::ResourceBusy, "it limits the rate of requests");
        }
        (408, _) | (_, "RequestTimeout") => return (ErrorKind::ResourceBusy, "the link is slow"),
        (501, _) => "the server lacks this feature of S3",
        (500.., _) | (_, "OperationAborted") => {
            return (ErrorKind::ResourceBusy, "check the server");
        }
        (_, "ExpiredToken" | "TokenRefreshRequired" | "InvalidToken") => {
            "renew the temporary credentials and AWS_SESSION_TOKEN"
        }
        (_, "InvalidAccessKeyId") => "check AWS_ACCESS_KEY_ID",
        (_, "SignatureDoesNotMatch") => "check AWS_SECRET_ACCESS_KEY",
        (_, "RequestTimeTooSkewed") => "correct this machine's clock",
        (_, "InvalidObjectState") => "the file is archived; restore it to a readable storage class",
        (_, "BadDigest" | "XAmzContentSHA256Mismatch") => "the file was changed on its way",
        (_, "NoSuchBucket") => "create the bucket, or correct its name",
        (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => {
            "set AWS_S3_ADDRESSING_STYLE=virtual"
        }
        (300..=399 | 404, _) | (_, "AuthorizationHeaderMalformed" | "InvalidRegion") => {
            "check AWS_REGION, AWS_ENDPOINT_URL and AWS_S3_ADDRESSING_STYLE"
        }
        (401 | 403, _) => "check that the credentials may read, write, list and delete there",
        _ => "look this code up in the server's documentation",
    };
    (ErrorKind::Other, advice)
}
