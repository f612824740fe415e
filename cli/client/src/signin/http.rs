//! Single requests to a sign-in service: HTTPS with the system's CAs, or HTTP on this machine.

use crate::client::transport::public_tls_config;
use crate::exit::{Exit, Failure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use quorate_platform::TcpStream;
use quorate_platform::boxed;
use quorate_protocol::api::Problem;
use rustls_pki_types::ServerName;
use serde::de::DeserializeOwned;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

/// Longer than the service's own waits for a pairing or for custodians.
const REPLY_WAIT: Duration = Duration::from_secs(60);
const REPLY_BYTES_MAX: usize = 4 << 20;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// A URL that is safe to send a proof to, or to open in a browser.
pub(super) struct Url {
    uri: Uri,
    /// Without the brackets of an IPv6 address.
    host: String,
    is_tls: bool,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let checked = || {
            let uri: Uri = text.parse().ok()?;
            let host = uri.host()?.trim_matches(['[', ']']).to_owned();
            let is_local =
                host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
            let is_tls = uri.scheme_str()? == "https";
            (is_tls || (is_local && uri.scheme_str()? == "http")).then_some(Self {
                uri,
                host,
                is_tls,
            })
        };
        checked().ok_or_else(|| {
            let what = format!("\"{text:.200}\" is neither an https URL nor on this machine");
            Failure::usage(what, "check `sign_in` in client.toml, or --service")
        })
    }

    /// Sends a `GET`, or a `POST` of a body with its content type. Follows no redirect.
    #[boxed]
    pub(super) async fn send(
        &self,
        body: Option<(&str, Vec<u8>)>,
    ) -> Result<Response<Bytes>, Failure> {
        let sent = tokio::time::timeout(REPLY_WAIT, Box::pin(self.exchange(body))).await;
        sent.unwrap_or_else(|_| Err("no answer in time".into())).map_err(|e| {
            let address = self.uri.authority().map_or("", |authority| authority.as_str());
            let what = format!("cannot reach the sign-in service at {address}: {e}");
            let next = "check that `quorate identity serve` runs there, and run the command again";
            Failure::new(Exit::Unavailable, "sign_in_unreachable", what, next)
        })
    }

    async fn exchange(&self, body: Option<(&str, Vec<u8>)>) -> Result<Response<Bytes>, AnyError> {
        let authority = self.uri.authority().ok_or("no host")?;
        let mut request = Request::builder()
            .uri(self.uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, authority.as_str());
        if let Some((content_type, _)) = &body {
            request = request.method(Method::POST).header(CONTENT_TYPE, *content_type);
        }
        let request = request.body(Full::from(body.unwrap_or_default().1))?;
        let port = authority.port_u16().unwrap_or(if self.is_tls { 443 } else { 80 });
        let tcp = TcpStream::connect(&format!("{}:{port}", authority.host())).await?;
        if !self.is_tls {
            return exchange_over(tcp, request).await;
        }
        let name = ServerName::try_from(self.host.clone())?;
        exchange_over(TlsConnector::from(public_tls_config()?).connect(name, tcp).await?, request)
            .await
    }
}

async fn exchange_over(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, AnyError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // It ends when the sender is dropped, and the request reports its errors.
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Response::from_parts(head, Limited::new(body, REPLY_BYTES_MAX).collect().await?.to_bytes()))
}

/// Reads a reply as `T`, or its problem document as a failure with the service's code.
pub(super) fn decode<T: DeserializeOwned>(reply: &Response<Bytes>) -> Result<T, Failure> {
    let status = reply.status();
    if status.is_success() {
        return serde_json::from_slice(reply.body()).map_err(bad_answer);
    }
    let problem: Problem = serde_json::from_slice(reply.body())
        .map_err(|_| bad_answer(format!("it has the status {status}")))?;
    Err(crate::ClientError::Problem(problem.into()).into())
}

pub(super) fn bad_answer(why: impl std::fmt::Display) -> Failure {
    let what = format!("the answer of the sign-in service is unusable: {why}");
    let next = "try again; if it still fails, tell the identity authority";
    Failure::new(Exit::Failed, "bad_answer", what, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_stays_on_this_machine() {
        for good in
            ["https://id.example", "http://127.0.0.1:7/a", "http://[::1]:7", "http://localhost"]
        {
            assert!(Url::parse(good).is_ok(), "{good}");
        }
        for bad in ["http://id.example", "http://localhost@id.example", "file:///a", "--help", "/a"]
        {
            assert!(Url::parse(bad).is_err(), "{bad}");
        }
    }
}
