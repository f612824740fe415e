//! Presents one party's items at every route and peer service of the other parties.

use super::items::Items;
use crate::planes::{Credential, all_routes, body, connector, filled};
use crate::world::{World, node};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_deployment::config::{ClusterRole, Config};
use quorate_deployment::pki::{CertSource, TrustStore};
use quorate_net::peer::{
    CallError, PeerClient, PeerClientOptions, PeerIdentity, ServiceError, services,
};
use quorate_tests::source::read;
use rustls_pki_types::ServerName;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinHandle;

const WAIT: Duration = Duration::from_secs(30);
/// Stands for a statement in the bodies that [`body`] returns.
const NO_STATEMENT: &str = r#"{"payload":"{}","signatures":[]}"#;

/// The routes at which the threat model lets anybody repeat an account's statement.
const REPEATING_ROUTES: [&str; 3] =
    ["POST /v1/accounts", "POST /v1/accounts/{account}/statements", "POST /revocations"];

/// The routes that name a chat or an account, but reach only the caller's own rows about it.
const OWN_ROWS_ROUTES: [&str; 4] = [
    // A former member may still follow its deletions.
    "GET /v1/chats/{chat}/deletions",
    "DELETE /v1/chats/{chat}/mark",
    "PUT /v1/blocks/{account}",
    "DELETE /v1/blocks/{account}",
];

/// The threat model lets anybody ask whether an account is erased, because it has no device left.
const ERASURE_ROUTE: &str = "/erasures/{account}";

pub struct Party {
    pub name: &'static str,
    /// The cluster that this party runs.
    pub cluster: Option<&'static str>,
    /// Its own client certificate and key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// A valid token of its own account, which names the target's chat.
    pub own_token: String,
    pub items: Items,
}

/// What the party wants to read or change.
pub struct Target {
    pub chat: String,
    pub account: String,
    pub object: String,
    /// Occurs in every message and file of the chat.
    pub canary: String,
}

struct Listener {
    at: SocketAddr,
    credential: Credential,
    connection: Option<(http1::SendRequest<Full<bytes::Bytes>>, JoinHandle<hyper::Result<()>>)>,
}

impl Listener {
    /// Returns status and body, or `None` if the listener refuses the connection.
    async fn ask(
        &mut self,
        (method, path): (&str, &str),
        header: Option<(&str, &str)>,
        body: &str,
    ) -> Option<(u16, String)> {
        let mut request = hyper::Request::builder()
            .method(method)
            .uri(path)
            .header("host", self.at.to_string())
            .header("content-type", "application/json")
            .header("if-match", "\"0\"");
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let body = if method == "GET" { "" } else { body };
        let request = request.body(Full::new(body.to_owned().into())).unwrap();
        // A node may close a connection after it refused a request without reading the body.
        if let Some(reply) = self.send(request.clone()).await {
            return Some(reply);
        }
        let tcp = tokio::net::TcpStream::connect(self.at).await.unwrap();
        tcp.set_nodelay(true).unwrap();
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let tls = connector(&self.credential, &[]).connect(name, tcp).await.ok()?;
        let (sender, connection) = http1::handshake(TokioIo::new(tls)).await.ok()?;
        self.connection = Some((sender, tokio::spawn(connection)));
        self.send(request).await
    }

    async fn send(&mut self, request: hyper::Request<Full<bytes::Bytes>>) -> Option<(u16, String)> {
        let (mut sender, mut task) = self.connection.take()?;
        sender.ready().await.ok()?;
        let mut reply = std::pin::pin!(sender.send_request(request));
        let reply = tokio::select! {
            reply = &mut reply => reply,
            // If the connection ends in this moment, hyper fails the request only when the sender is gone.
            _ = &mut task => {
                drop(sender);
                return read_reply(reply.await.ok()?).await;
            }
        };
        let (status, text) = read_reply(reply.ok()?).await?;
        self.connection = Some((sender, task));
        Some((status, text))
    }
}

async fn read_reply(reply: hyper::Response<hyper::body::Incoming>) -> Option<(u16, String)> {
    let status = reply.status().as_u16();
    if reply.headers().get("content-type").is_some_and(|kind| kind == "text/event-stream") {
        return Some((status, String::new()));
    }
    let body = reply.into_body().collect().await.ok()?.to_bytes();
    Some((status, String::from_utf8_lossy(&body).into_owned()))
}

/// Fills a route's parameters, with the ids that a statement names if it has them.
fn path_for(route: &str, target: &Target, payload: &str) -> String {
    let payload: Value = serde_json::from_str(payload).unwrap_or_default();
    let fields = payload.get("statement").or(payload.get("restriction")).unwrap_or(&payload);
    let path = route
        .replace("{chat}", fields["chat"].as_str().unwrap_or(&target.chat))
        .replace("{account}", fields["account"].as_str().unwrap_or(&target.account))
        .replace("{object}", &target.object);
    filled(&path)
}

/// Returns what the party achieved at the HTTP routes, and the number of its requests.
pub async fn over_http(world: &World, party: &Party, target: &Target) -> (BTreeSet<String>, usize) {
    let (mut findings, mut requests) = (BTreeSet::new(), 0);
    let others = world.d.names().into_iter().filter(|name| Some(&*name.0) != party.cluster);
    let routes = all_routes();
    for name in others {
        let place = world.d.node(&name);
        for (plane, method, route) in routes.clone() {
            let at = match plane.as_str() {
                "client" => place.client,
                "operator" => Some(place.operator),
                "registry" => place.registry,
                "audit" => place.audit,
                // It reads no credential and no body.
                "health" => None,
                other => panic!("add the plane {other} to this test"),
            };
            let Some(at) = at else { continue };
            let files = party.certificate.clone();
            let credential = Credential { name: party.name, files, bearer: None, cookie: None };
            let mut listener = Listener { at, credential, connection: None };
            let (path, plain) = (path_for(&route, target, ""), body(&route.replace("{id}", "1")));
            // A listener that refuses the certificate never sees an item.
            let Some((anonymous, _)) = listener.ask((&method, &path), None, plain).await else {
                continue;
            };
            let mut attempt = async |path: &str, header: Option<(&str, &str)>, body: &str| {
                requests += 1;
                let reply = listener.ask((&method, path), header, body).await;
                let (status, text) = reply.unwrap_or_else(|| panic!("{method} {path}: no reply"));
                (status < 400, text.contains(&target.canary))
            };
            let mut judge = |item: &str, (accepted, has_content): (bool, bool), allowed: bool| {
                if has_content || (accepted && !allowed) {
                    let result = if has_content { "returns content" } else { "accepts it" };
                    findings.insert(format!("{item}: {method} {route} of {} {result}", name.0));
                }
            };

            let is_public = anonymous < 400;
            for token in &party.items.tokens {
                let header = ("authorization", &*format!("Bearer {token}"));
                judge("token", attempt(&path, Some(header), plain).await, is_public);
            }
            for cookie in &party.items.cookies {
                judge("cookie", attempt(&path, Some(("cookie", cookie)), plain).await, is_public);
            }
            let own = Some(("authorization", &*format!("Bearer {}", party.own_token)));
            let as_itself = attempt(&path, own, plain).await;
            let is_about_target = route.contains("{chat}") || route.contains("{account}");
            let is_own = OWN_ROWS_ROUTES.contains(&&*format!("{method} {route}"));
            // An authority's certificate shows it the devices of the accounts that rely on it.
            let is_registry = plane == "registry" && method == "GET";
            let is_entitled = is_own || is_registry || route == ERASURE_ROUTE;
            judge("own token", as_itself, !is_about_target || is_entitled);
            // A route that accepts the request without a statement does not read one.
            if method == "GET" || as_itself.0 {
                continue;
            }
            let may_repeat = REPEATING_ROUTES.contains(&&*format!("{method} {route}"));
            for (payload, statement) in &party.items.statements {
                let (path, json) =
                    (path_for(&route, target, payload), serde_json::to_string(statement).unwrap());
                let bodies = match plain.contains(NO_STATEMENT) {
                    true => [plain.replace(NO_STATEMENT, &json), json],
                    false => [format!(r#"{{"statement":{json}}}"#), json],
                };
                for body in bodies {
                    judge("statement", attempt(&path, own, &body).await, may_repeat);
                }
            }
        }
    }
    (findings, requests)
}

/// Lists the peer services that the source defines.
pub fn peer_services() -> Vec<u16> {
    let source = read(Path::new("node/net/src/peer/mod.rs"));
    let id = |line: &str| line.split_once(": ServiceId = ")?.1.strip_suffix(';')?.parse().ok();
    let all: Vec<u16> = source.lines().filter_map(id).collect();
    assert!(all.contains(&services::CUSTODIAN), "{all:?}");
    all
}

/// Sends `requests` to every peer service of the other clusters, as the custodian `from`.
///
/// Returns the services that let it in, except those that are meant for other custodians.
pub async fn over_peer_plane(
    world: &World,
    from: &str,
    requests: &BTreeSet<Vec<u8>>,
) -> BTreeSet<String> {
    let config = Config::load(&world.d.node(&node(from, 1)).config).unwrap();
    let trust = TrustStore::load(&config.trust.own, &config.trust.dir).unwrap();
    let certs = CertSource::load("peer", &config.tls.cert, &config.tls.key).unwrap();
    let client = PeerClient::new(trust, certs, PeerClientOptions::default());
    let all = peer_services();
    let for_custodians =
        [services::FEATURE_LEVEL, services::CUSTODIAN_EXCHANGE, services::DESCRIPTORS];
    let mut findings = BTreeSet::new();
    for (cluster, node) in world.d.names().into_iter().filter(|name| name.0 != from) {
        let is_home = cluster == crate::world::HOME;
        let role = if is_home { ClusterRole::Home } else { ClusterRole::Custodian };
        let to = PeerIdentity { role, cluster, node };
        for (&service, request) in all.iter().flat_map(|s| requests.iter().map(move |r| (s, r))) {
            use ServiceError::{Forbidden, NoService};
            match client.call(&to, service, request.clone(), WAIT).await {
                Err(CallError::Refused(Forbidden(_) | NoService(_))) => {}
                _ if for_custodians.contains(&service) => {}
                other => drop(findings.insert(format!("{service} of {}: {other:?}", to.cluster))),
            }
        }
    }
    findings
}
