//! Opens every outgoing TCP connection of a real machine, directly or through a proxy.
//!
//! A proxy only gets `CONNECT` (RFC 9110, 9.3.6). The caller runs TLS through that tunnel.
//!
//! An HTTP client such as `reqwest` could not carry the protocol between nodes, so this uses the
//! parts of `hyper-util`. `HTTPS_PROXY` and `NO_PROXY` are the only settings, because companies set
//! them already.
//!
//! Three kinds of connection never use a proxy. Loopback would reach the proxy's own machine.
//! Within a cluster, the proxy would be a single point of failure for raft. Without TLS, it could
//! read and change the data.

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::net::TcpStream;
use tower::ServiceExt;

/// The head start of the preferred address family, as RFC 8305 recommends.
const HEAD_START: Duration = Duration::from_millis(250);
/// The time that all addresses of one family share in the first round.
const FIRST_ROUND_MAX: Duration = Duration::from_secs(2);
/// This machine, in the syntax of `NO_PROXY`. A proxy would connect to itself instead.
const THIS_MACHINE: &str = "localhost,127.0.0.0/8,::1,::ffff:7f00:0/104,0.0.0.0,::";

#[derive(Clone, Copy)]
pub(crate) enum Route {
    Direct,
    /// Through `HTTPS_PROXY`, unless the host is this machine or in `NO_PROXY`.
    FromEnvironment,
}

/// Connects to `address`, which has the form `host:port`. The caller limits the time.
pub(crate) fn dial(address: &str, route: Route) -> BoxFuture<'_, io::Result<TcpStream>> {
    Box::pin(async move {
        let target = parse_address(address)?;
        let proxy = match route {
            Route::Direct => None,
            Route::FromEnvironment => {
                choose_proxy(&target, &variable("https_proxy"), &variable("no_proxy"))?
            }
        };
        let stream = match proxy {
            Some(proxy) => tunnel(proxy, target).await?,
            None => race(target).await?,
        };
        Ok(stream.into_inner())
    })
}

/// Reads a variable as curl does: in lower case, or else in upper case.
fn variable(name: &str) -> String {
    let read = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let value = read(name).or_else(|| read(&name.to_uppercase())).unwrap_or_default();
    value.to_string_lossy().trim().to_owned()
}

fn parse_address(address: &str) -> io::Result<Uri> {
    // RFC 6761 reserves these names for loopback, but not every resolver knows that.
    let local = address.rsplit_once(".localhost:").map(|(_, port)| format!("localhost:{port}"));
    let authority = local.as_deref().unwrap_or(address);
    match Uri::builder().scheme("https").authority(authority).path_and_query("/").build() {
        Ok(uri) if uri.port_u16().is_some() && !address.contains('@') => Ok(uri),
        _ => Err(io::Error::new(ErrorKind::InvalidInput, "the address is not HOST:PORT")),
    }
}

/// Returns the proxy for `target`, given the values of `HTTPS_PROXY` and `NO_PROXY`.
fn choose_proxy(target: &Uri, proxy: &str, exempt: &str) -> io::Result<Option<Intercept>> {
    if proxy.is_empty() {
        return Ok(None);
    }
    let exempt = format!("{THIS_MACHINE},{exempt}");
    let find =
        |proxy: &str| Matcher::builder().https(proxy).no(&exempt).build_lossy().intercept(target);
    // The matcher ignores a value that it cannot parse. A typing error must not bypass the proxy.
    if find("http://any").is_none() {
        return Ok(None);
    }
    // With a bare `@` or `/` in the password, the matcher takes a part of that for the host.
    let last_part = proxy.trim_end_matches('/').rsplit(['@', '/']).next().unwrap_or_default();
    let is_usable = |uri: &Uri| {
        uri.scheme_str() == Some("http")
            && uri.authority().is_some_and(|authority| authority.as_str() == last_part)
            && (uri.port_u16().is_some() || uri.host() == Some(last_part))
    };
    let why = "HTTPS_PROXY must be like http://HOST:PORT or http://USER:PASSWORD@HOST:PORT; \
        write special characters in USER and PASSWORD as %XX";
    match find(proxy) {
        Some(found) if is_usable(found.uri()) => Ok(Some(found)),
        _ => Err(io::Error::new(ErrorKind::InvalidInput, why)),
    }
}

async fn tunnel(proxy: Intercept, target: Uri) -> io::Result<TokioIo<TcpStream>> {
    let mut connector = Tunnel::new(proxy.uri().clone(), tower::service_fn(race));
    if let Some(credentials) = proxy.basic_auth() {
        connector = connector.with_auth(credentials.clone());
    }
    connector.oneshot(target).await.map_err(|e| {
        // The matcher has removed the user and the password from this URI.
        let (uri, cause) = (proxy.uri(), root_cause(&e));
        let next = "check HTTPS_PROXY and the proxy's rules, or list this host in NO_PROXY";
        io::Error::other(format!("no connection through the proxy {uri}: {cause}; {next}"))
    })
}

/// Connects to any address of `target`'s host.
///
/// The connector races IPv6 against IPv4, but tries the addresses of one family in turn. So the
/// first round gives each a share of a short time. The second one has no limit, for slow links.
async fn race(target: Uri) -> io::Result<TokioIo<TcpStream>> {
    match try_addresses(target.clone(), Some(FIRST_ROUND_MAX)).await {
        Err(e) if e.kind() == ErrorKind::TimedOut => try_addresses(target, None).await,
        result => result,
    }
}

async fn try_addresses(target: Uri, limit: Option<Duration>) -> io::Result<TokioIo<TcpStream>> {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_happy_eyeballs_timeout(Some(HEAD_START));
    connector.set_connect_timeout(limit);
    connector.oneshot(target).await.map_err(|e| root_cause(&e))
}

/// Returns the innermost error, because the connector's own say only "tcp connect error".
fn root_cause(mut error: &(dyn Error + 'static)) -> io::Error {
    while let Some(source) = error.source() {
        error = source;
    }
    let kind = error.downcast_ref::<io::Error>().map_or(ErrorKind::Other, io::Error::kind);
    io::Error::new(kind, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROXY: &str = "http://anna:secret@proxy.example:3128";

    fn chosen(address: &str, proxy: &str, exempt: &str) -> io::Result<Option<String>> {
        let found = choose_proxy(&parse_address(address)?, proxy, exempt)?;
        Ok(found.map(|found| found.uri().to_string()))
    }

    #[test]
    fn this_machine_and_exempt_hosts_get_no_proxy() {
        for (address, exempt, is_direct) in [
            ("home.example:443", "", false),
            ("10.1.2.3:7001", "", false),
            ("[fd00::1]:7001", "", false),
            ("localhost.example:443", "", false),
            ("myhome.example:443", "home.example", false),
            ("localhost:1", "", true),
            ("bucket.localhost:1", "", true),
            ("127.0.0.2:1", "", true),
            ("[::1]:1", "", true),
            ("[::ffff:127.0.0.1]:1", "", true),
            ("0.0.0.0:1", "", true),
            ("a.home.example:443", "other.example, home.example", true),
            ("10.1.2.3:7001", "10.0.0.0/8", true),
            ("10.1.2.3:7001", "*", true),
        ] {
            let expected = (!is_direct).then_some("http://proxy.example:3128/");
            assert_eq!(chosen(address, PROXY, exempt).unwrap().as_deref(), expected, "{address}");
        }
        assert_eq!(chosen("home.example:443", "", "").unwrap(), None);
    }

    #[test]
    fn an_unusable_proxy_is_neither_bypassed_nor_quoted() {
        for good in ["proxy:3128", "http://proxy", "http://[fd00::1]:1/", "http://a:b%40@proxy:1"] {
            assert!(chosen("home.example:443", good, "").unwrap().is_some(), "{good}");
        }
        for bad in [
            "https://anna:secret@proxy:1",
            "socks5://anna:secret@proxy:1",
            "htp://anna:secret@proxy:1",
            "http://anna:a@secret@proxy:1",
            "http://anna:1/secret@proxy:1",
            "http://anna:secret#a@proxy:1",
            "http://anna:secret a@proxy:1",
            "http://anna:secret",
        ] {
            let error = chosen("home.example:443", bad, "").unwrap_err().to_string();
            assert!(error.contains("HTTPS_PROXY") && !error.contains("secret"), "{bad}: {error}");
            assert_eq!(chosen("home.example:443", bad, "home.example").unwrap(), None);
        }
    }

    /// Other companies choose addresses, and a proxy gets them in a request.
    #[test]
    fn an_address_is_only_a_host_and_a_port() {
        for bad in ["", "a", "a:99999", "a:1/b", "b@a:1", "a:1\r\nHost: b:1"] {
            assert!(parse_address(bad).is_err(), "{bad}");
        }
        assert_eq!(parse_address("a.localhost:9").unwrap().to_string(), "https://localhost:9/");
    }

    #[tokio::test]
    async fn errors_name_the_cause_and_the_proxy_but_not_its_password() {
        // This port is below the ephemeral range, so no other test can get it.
        let error = dial("127.0.0.1:1", Route::Direct).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);

        let target = parse_address("home.example:443").unwrap();
        let proxy = choose_proxy(&target, "http://anna:secret@127.0.0.1:1", "").unwrap().unwrap();
        let error = tunnel(proxy, target).await.unwrap_err().to_string();
        assert!(error.contains("proxy http://127.0.0.1:1/: Connection refused"), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}
