//! The HTTP client for providers: one request for each connection, no redirects, bounded replies.

use crate::settings::is_protected;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper_util::rt::TokioIo;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use quorate_platform::TcpStream;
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
        let stream = TcpStream::connect(&format!("{host}:{port}")).await?;
        let host = host.trim_matches(['[', ']']).to_owned();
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

#[cfg(test)]
mod tests {
    use super::*;
    use axum::extract::Path;
    use quorate_deployment::pki::files::{self, Access};
    use quorate_deployment::pki::{CertSource, tls};
    use quorate_http::serve::{ServeLimits, spawn};

    #[tokio::test]
    async fn a_provider_needs_a_valid_certificate_and_a_short_reply() {
        let (dir, made) = (tempfile::tempdir().unwrap(), ["localhost".to_owned()]);
        let made = rcgen::generate_simple_self_signed(made).unwrap();
        let [cert, key] = ["cert", "key"].map(|name| dir.path().join(name));
        files::create(&cert, made.cert.pem().as_bytes(), Access::Public).unwrap();
        files::create(&key, made.signing_key.serialize_pem().as_bytes(), Access::Secret).unwrap();
        let config =
            tls::client_plane_server(&CertSource::load_public("test", &cert, &key).unwrap());
        let bytes = axum::routing::get(async |Path(count): Path<usize>| vec![0u8; count]);
        let (router, tls) =
            (axum::Router::new().route("/{count}", bytes), tokio::sync::watch::channel(config).1);
        let server =
            spawn("test", ([127, 0, 0, 1], 0).into(), Some(tls), router, ServeLimits::default());
        let server = server.await.unwrap();

        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let get = async |roots: &RootCertStore, origin: &str, count: usize| {
            let request =
                hyper::Request::get(format!("{origin}:{}/{count}", server.address.port()));
            let reply = Fetcher::new(roots.clone()).call(request.body(Vec::new()).unwrap()).await;
            reply.map(|reply| reply.body().len()).map_err(|e| e.to_string())
        };
        assert_eq!(get(&roots, "https://localhost", REPLY_BYTES_MAX).await, Ok(REPLY_BYTES_MAX));
        for (roots, origin, count, error) in [
            (&roots, "https://localhost", REPLY_BYTES_MAX + 1, "limit"),
            (&roots, "https://127.0.0.1", 1, "certificate"),
            (&RootCertStore::empty(), "https://localhost", 1, "certificate"),
            (&roots, "http://login.example", 1, "not an https URL"),
        ] {
            let result = get(roots, origin, count).await;
            assert!(result.as_ref().is_err_and(|e| e.contains(error)), "{origin}: {result:?}");
        }
    }
}
