//! The HTTP client below `object_store`. It follows no redirects and uses no proxy.

use crate::FILE_BYTES_MAX;
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const CONNECT_MAX: Duration = Duration::from_secs(10);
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
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(if self.0.is_some() { 443 } else { 80 });
        let tcp = TcpStream::connect((host, port)).await?;
        tcp.set_nodelay(true)?;
        let Some(tls) = self.0 else { return Ok(Box::new(tcp)) };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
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
pub fn tls(ca_file: &Path) -> Result<TlsConnector, Box<dyn std::error::Error>> {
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
pub struct Connector(Client<Dialer, HttpRequestBody>);

impl Connector {
    pub fn new(tls: Option<TlsConnector>) -> Self {
        Self(Client::builder(TokioExecutor::new()).build(Dialer(tls)))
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
        // `object_store` retries errors of the kind `Request`. All our requests are idempotent.
        let response = self.0.request(request).await;
        let response = response.map_err(|e| HttpError::new(HttpErrorKind::Request, e))?;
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
        match refusal(status, &String::from_utf8_lossy(&body.bytes().await?)) {
            Some(error) => Err(error),
            None => Ok(HttpResponse::from_parts(head, Bytes::new().into())),
        }
    }
}

fn interrupted(e: Box<dyn std::error::Error + Send + Sync>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Interrupted, e)
}

/// Explains an error reply, unless it says that a file does not exist.
///
/// Keeps only the error code, because servers repeat the access key id and the session token.
fn refusal(status: StatusCode, body: &str) -> Option<HttpError> {
    let code = body.split_once("<Code>").map_or("", |(_, rest)| rest).chars();
    let code: String = code.take_while(char::is_ascii_alphanumeric).take(40).collect();
    let (kind, advice) = match status.as_u16() {
        404 if body.is_empty() || code == "NoSuchKey" => return None,
        404 => (HttpErrorKind::Unknown, "create the bucket, or correct its name"),
        401 | 403 => (HttpErrorKind::Unknown, "check the credentials, their rights and the clock"),
        408 | 429 | 500.. => (HttpErrorKind::Request, "check the server"),
        _ => (HttpErrorKind::Unknown, "check AWS_REGION and AWS_ENDPOINT_URL"),
    };
    let answer = format!("{status} {code}");
    let why = format!("the server answered {}; {advice}", answer.trim_end());
    Some(HttpError::new_boxed(kind, why.into()))
}
