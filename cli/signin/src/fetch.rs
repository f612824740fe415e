//! The HTTP client for providers: one request for each connection, no redirects, bounded replies.

use crate::settings::is_protected;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper_util::rt::TokioIo;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use std::io::{Error, ErrorKind, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use url::{Position, Url};

const REPLY_BYTES_MAX: usize = 256 << 10;
const REQUEST_MAX: Duration = Duration::from_secs(8);

#[derive(Clone)]
pub(crate) struct Fetcher(Arc<ClientConfig>);

impl Fetcher {
    pub fn new(roots: RootCertStore) -> Self {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().expect("the default provider");
        Self(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
    }

    async fn send(self, mut request: HttpRequest) -> Result<HttpResponse> {
        let url = Url::parse(&request.uri().to_string()).map_err(Error::other)?;
        let (Some(host), Some(port), true) =
            (url.host_str(), url.port_or_known_default(), is_protected(&url))
        else {
            return Err(Error::other(format!("{url} is not an https URL")));
        };
        let authority = HeaderValue::from_str(&url[Position::BeforeHost..Position::AfterPort]);
        request.headers_mut().insert(HOST, authority.map_err(Error::other)?);
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("quorate"));
        *request.uri_mut() = url[Position::BeforePath..].parse().map_err(Error::other)?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let stream = tokio::net::TcpStream::connect((host.as_str(), port)).await?;
        if url.scheme() == "http" {
            return exchange(stream, request).await;
        }
        let name = ServerName::try_from(host).map_err(Error::other)?;
        exchange(tokio_rustls::TlsConnector::from(self.0).connect(name, stream).await?, request)
            .await
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: HttpRequest,
) -> Result<HttpResponse> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(Error::other)?;
    // Dropping the set ends the connection.
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(connection);
    let reply = sender.send_request(request.map(Full::<Bytes>::from)).await;
    let (parts, body) = reply.map_err(Error::other)?.into_parts();
    let body = Limited::new(body, REPLY_BYTES_MAX).collect().await.map_err(Error::other)?;
    Ok(HttpResponse::from_parts(parts, body.to_bytes().into()))
}

impl AsyncHttpClient<'_> for Fetcher {
    type Error = Error;
    type Future = BoxFuture<'static, Result<HttpResponse>>;

    fn call(&self, request: HttpRequest) -> Self::Future {
        let sent = tokio::time::timeout(REQUEST_MAX, self.clone().send(request));
        Box::pin(async { sent.await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) })
    }
}
