//! Callers behind proxies. A connection from 127.0.0.1 plays the proxy.

use super::fixture::{Bench, GRANT, connect, request, send, start};
use crate::middleware::{Limits, Requester, wrap};
use crate::serve::{Listener, ServeLimits};
use axum::extract::Request;
use axum::routing::get;
use quorate_deployment::config::ProxyRange;
use quorate_net::limits::Origin;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

const PROXY: &str = "127.0.0.1";
const STRANGER: &str = "127.0.0.2";

fn with_proxies() -> ServeLimits {
    let proxies = [PROXY, "10.0.0.0/28"].map(|text| ProxyRange::try_from(text.to_owned()).unwrap());
    ServeLimits { proxies: proxies.to_vec(), ..ServeLimits::default() }
}

async fn name_caller(request: Request) -> String {
    match Requester::of(request.extensions()).origin() {
        Origin::Network(address) => address.to_string(),
        Origin::Proxied(_) => "nobody".to_owned(),
    }
}

async fn never_end() -> axum::body::Body {
    axum::body::Body::from_stream(futures::stream::pending::<std::io::Result<String>>())
}

async fn serve(limits: ServeLimits) -> Listener {
    let routes = axum::Router::new().route("/", get(name_caller)).route("/stream", get(never_end));
    start(wrap("test", Limits::default(), routes), None, limits).await
}

async fn dial(from: &str, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(from.parse().unwrap(), 0)).unwrap();
    socket.connect(to).await.unwrap()
}

/// Asks in HTTP/1.0, as nginx does, for whom the request counts. A refusal has no answer.
async fn caller(server: &Listener, from: &str, header: &[u8], forwarded: &[&str]) -> String {
    let lines = String::from_iter(forwarded.iter().map(|l| format!("x-forwarded-for: {l}\r\n")));
    let request = format!("GET / HTTP/1.0\r\n{lines}\r\n");
    let mut stream = dial(from, server.address).await;
    stream.write_all(&[header, request.as_bytes()].concat()).await.unwrap();
    let mut reply = String::new();
    // A refusal can reset the connection.
    let _ = stream.read_to_string(&mut reply).await;
    reply.split_once("\r\n\r\n").unwrap_or_default().1.to_owned()
}

/// Sends a request on a connection that stays open, and reads the head of a successful reply.
async fn exchange(stream: &mut TcpStream, method_and_path: &str, forwarded: &str) {
    let head =
        format!("{method_and_path} HTTP/1.1\r\nhost: a\r\nx-forwarded-for: {forwarded}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut reply = Vec::new();
    while !reply.ends_with(b"\r\n\r\n") {
        reply.push(stream.read_u8().await.unwrap());
    }
    assert!(reply.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&reply));
}

#[tokio::test]
async fn the_caller_is_the_last_forwarded_address_that_is_no_proxy() {
    let server = serve(with_proxies()).await;
    let cases: [(&[&str], &str); 9] = [
        (&["[2001:db8::1]"], "2001:db8::"),
        (&[], "nobody"),
        (&["ü, 192.0.2.66, 192.0.2.1"], "192.0.2.1"),
        (&["192.0.2.66, 10.0.0.1, 192.0.2.1, 10.0.0.2,10.0.0.3"], "192.0.2.1"),
        (&["192.0.2.66", "192.0.2.1, 10.0.0.2", "10.0.0.3"], "192.0.2.1"),
        (&["192.0.2.1:4711, 10.0.0.2:80"], "192.0.2.1"),
        (&["[2001:db8::1]:4711, ::ffff:10.0.0.2"], "2001:db8::"),
        (&["192.0.2.66, unknown, 10.0.0.2"], "10.0.0.2"),
        (&["192.0.2.66", ""], "nobody"),
    ];
    for (forwarded, expected) in cases {
        assert_eq!(caller(&server, PROXY, b"", forwarded).await, expected, "{forwarded:?}");
        assert_eq!(caller(&server, STRANGER, b"", forwarded).await, STRANGER, "{forwarded:?}");
    }
}

#[tokio::test]
async fn only_a_listed_proxy_names_a_caller_with_the_proxy_protocol() {
    let server = serve(with_proxies()).await;
    let v1 = |source: &str| format!("PROXY TCP4 {source} 10.0.0.9 4711 443\r\n").into_bytes();
    let v2 = |command: u8, protocol: u8, body: &[u8]| {
        let (signature, length) = (b"\r\n\r\n\0\r\nQUIT\n", (body.len() as u16).to_be_bytes());
        [&signature[..], &[command, protocol][..], &length[..], body].concat()
    };
    // The last four bytes are an extension.
    let ipv4: [u8; 16] = [192, 0, 2, 1, 10, 0, 0, 9, 18, 103, 1, 187, 4, 0, 1, 0];
    let cases: [(Vec<u8>, &str); 9] = [
        (v1("192.0.2.1"), "192.0.2.1"),
        (v2(0x21, 0x11, &ipv4), "192.0.2.1"),
        (v2(0x21, 0x21, &[0x20; 36]), "2020:2020:2020:2020::"),
        // Only another listed proxy may go on to name a caller in HTTP.
        (v1("10.0.0.2"), "192.0.2.66"),
        (b"PROXY UNKNOWN\r\n".to_vec(), PROXY),
        (v2(0x20, 0x11, &ipv4), PROXY),
        (v2(0x21, 0x11, &ipv4[..9]), PROXY),
        (v2(0x21, 0x11, &[0; 4_097]), ""),
        // The caller has sent the second header.
        ([v1("192.0.2.1"), v1("192.0.2.2")].concat(), ""),
    ];
    for (header, expected) in cases {
        assert_eq!(caller(&server, PROXY, &header, &["192.0.2.66"]).await, expected, "{header:?}");
        assert_eq!(caller(&server, STRANGER, &header, &[]).await, "", "{header:?}");
    }
}

#[tokio::test]
async fn one_caller_cannot_occupy_all_connections_through_a_proxy() {
    let server = serve(ServeLimits { connections_max: 4, ..with_proxies() }).await;
    let mut streams = Vec::new();
    for _ in 0..4 {
        let mut stream = dial(PROXY, server.address).await;
        exchange(&mut stream, "GET /stream", "192.0.2.66").await;
        streams.push(stream);
    }
    assert_eq!(caller(&server, PROXY, b"", &["192.0.2.1"]).await, "192.0.2.1");
}

#[tokio::test]
async fn the_idle_connection_of_a_proxy_outlives_those_of_others() {
    let server =
        serve(ServeLimits { idle_ms_max: 1_000, head_ms_max: 200, ..with_proxies() }).await;
    let mut kept = dial(PROXY, server.address).await;
    exchange(&mut kept, "HEAD /", "192.0.2.1").await;
    let began = std::time::Instant::now();
    while began.elapsed().as_millis() < 1_500 {
        let mut closed = dial(STRANGER, server.address).await;
        closed.write_all(b"G").await.unwrap();
        let _ = closed.read_to_end(&mut Vec::new()).await;
    }
    exchange(&mut kept, "HEAD /", "192.0.2.1").await;
}

#[tokio::test]
async fn only_a_listed_proxy_may_use_tls_1_2() {
    let bench = Bench::with(Limits::default(), with_proxies()).await;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let old = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(bench.ca.roots())
        .with_no_client_auth();
    let stream = connect(bench.running.address, old.clone()).await.unwrap();
    assert_eq!(send(stream, request("GET", "/v1/status", "", &[])).await.status, 200);

    let connector = tokio_rustls::TlsConnector::from(Arc::new(old));
    let name = rustls_pki_types::ServerName::try_from("localhost").unwrap();
    let direct = dial(STRANGER, bench.running.address).await;
    assert!(connector.connect(name.clone(), direct).await.is_err());
    let mut forwarded = dial(PROXY, bench.running.address).await;
    forwarded.write_all(b"PROXY TCP4 192.0.2.1 10.0.0.9 4711 443\r\n").await.unwrap();
    assert!(connector.connect(name, forwarded).await.is_err());
}

#[tokio::test]
async fn a_home_tells_proxies_not_to_buffer_its_replies() {
    let bench = Bench::new().await;
    for path in ["/v1/events", "/v1/chats"] {
        let reply = bench.call_with("GET", path, "", &[GRANT]).await;
        assert_eq!((reply.status.as_u16(), reply.header("x-accel-buffering")), (200, "no"));
    }
}
