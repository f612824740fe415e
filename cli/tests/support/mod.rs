//! An in-memory home that serves the client plane over real TLS.
//!
//! It implements grants per chat and action, write-once idempotency keys per device and chat, dense
//! message ids and `If-Match`. Tests can inject lost replies, lost writes and refusals.

#![allow(dead_code, reason = "each test binary uses a part of it")]

pub mod data;
pub mod objects;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use quorate_authz::grant::{Grant, GrantAction};
use quorate_authz::membership::{ChatPayload, chat_id};
use quorate_client::accounts::keystore::Keystore;
use quorate_client::accounts::{enrolment, now_ms};
use quorate_client::deployment::{ClientFile, HomeFile};
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, AuthorityId, DeploymentId, Outcome, Secret};
use quorate_protocol::api::*;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_rustls::TlsAcceptor;

#[derive(Default)]
pub struct Room {
    pub messages: Vec<Message>,
    pub keys: BTreeMap<(String, String), Written>,
    /// The number of deleted messages that the chat reports.
    pub deleted: u64,
    pub genesis: String,
    pub ttl_s: Option<u32>,
}

/// Faults to inject.
#[derive(Default)]
pub struct Faults {
    /// Every n-th append is applied, and its connection closed without an answer.
    pub lose_answer_every: AtomicU64,
    /// After this many appends, further ones fail with 503 and have no effect. 0: never.
    pub refuse_after: AtomicU64,
    /// Appends fail in the same way once there are more chats than this. 0: never.
    pub refuse_above_chats: AtomicU64,
    /// Every n-th request fails with an expired grant. 0: never.
    pub expire_every: AtomicU64,
    /// Everything is answered with a missing quorum.
    pub no_quorum: AtomicBool,
    /// Requests for messages get a proxy's 502.
    pub bad_gateway: AtomicBool,
    /// Requests for a chat's genesis fail.
    pub hide_genesis: AtomicBool,
    /// At most so many messages in a page. 0: as asked.
    pub page_max: AtomicU64,
    /// Pages with this message fail, as if it were damaged. 0: none.
    pub corrupt: AtomicU64,
    /// The first large append waits for a second one.
    pub pair_appends: AtomicBool,
    /// Once the home has this many records, every chat reports a change of its members. 0: never.
    pub share_at_records: AtomicU64,
}

#[derive(Default)]
pub struct Store {
    pub rooms: BTreeMap<String, Room>,
}

#[derive(Default)]
pub struct Shared {
    pub store: Mutex<Store>,
    pub objects: Mutex<objects::Shelf>,
    pub faults: Faults,
    pub appends: AtomicU64,
    /// The distinct grants received.
    pub grants: Mutex<BTreeSet<String>>,
    pub requests: AtomicU64,
    /// Whether the second append of `pair_appends` came while the first one waited.
    pub paired: AtomicBool,
    next_append: tokio::sync::Notify,
}

impl Shared {
    fn stored(&self) -> usize {
        self.store.lock().unwrap().rooms.values().map(|r| r.messages.len()).sum()
    }
}

pub struct FakeHome {
    pub shared: Arc<Shared>,
    pub address: SocketAddr,
    ca_pem: String,
    runtime: Option<tokio::runtime::Runtime>,
}

impl Drop for FakeHome {
    fn drop(&mut self) {
        if let Some(r) = self.runtime.take() {
            r.shutdown_background();
        }
    }
}

impl FakeHome {
    pub fn start() -> Self {
        let shared = Arc::new(Shared::default());
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let (acceptor, ca_pem) = tls();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let state = shared.clone();
        runtime.spawn(async move {
            loop {
                let Ok((tcp, _)) = listener.accept().await else {
                    continue;
                };
                let (acceptor, state) = (acceptor.clone(), state.clone());
                tokio::spawn(async move {
                    let _ = tcp.set_nodelay(true);
                    let Ok(tls) = acceptor.accept(tcp).await else {
                        return;
                    };
                    let service = service_fn(move |r| handle(state.clone(), r));
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(tls), service)
                        .await;
                });
            }
        });
        Self { shared, address, ca_pem, runtime: Some(runtime) }
    }

    /// Writes a deployment directory that points here. `first` endpoints are put before this one.
    pub fn deployment(&self, dir: &Path, first: &[String]) {
        std::fs::write(dir.join("ca.pem"), &self.ca_pem).unwrap();
        let mut endpoints = first.to_vec();
        endpoints.push(format!("https://{}", self.address));
        let file = ClientFile {
            deployment: "00".repeat(16),
            homes: vec![HomeFile { name: "ae".into(), endpoints, ca: "ca.pem".into() }],
            trust: None,
            moderators: None,
            sign_in: None,
            audit: BTreeMap::new(),
            operator: BTreeMap::new(),
        };
        file.write(dir).unwrap();
        if !Keystore::exists(&keystore_in(dir)) {
            keystore(&keystore_in(dir));
        }
    }

    /// Adds a chat whose genesis has `from` replaced by `to`, and returns its id.
    pub fn copy_room(&self, chat: &str, from: &str, to: &str) -> String {
        let mut store = self.shared.store.lock().unwrap();
        let genesis = store.rooms[chat].genesis.replace(from, to);
        let id = chat_id(&quorate_authz::envelope::Envelope::unsigned(genesis.clone())).to_string();
        store.rooms.insert(id.clone(), Room { genesis, ..Room::default() });
        id
    }

    pub fn rooms(&self) -> usize {
        self.shared.store.lock().unwrap().rooms.len()
    }
    pub fn stored(&self) -> usize {
        self.shared.stored()
    }
}

/// Returns the path of the keystore next to a test deployment.
pub fn keystore_in(deployment: &Path) -> std::path::PathBuf {
    deployment.join("keystore")
}

fn key() -> SigningKey {
    SigningKey::from_seed(&Secret::take(&mut [7; 32]))
}

/// Creates a keystore whose device every in-memory home accepts.
pub fn keystore(dir: &Path) -> Keystore {
    let authorities = [AuthorityId::new("id-ee").unwrap()].into();
    let genesis = enrolment::sign_genesis(
        &DeploymentId([0; 16]),
        &"ae".parse().unwrap(),
        authorities,
        &key(),
    )
    .unwrap();
    let mut keystore = Keystore::new(dir, "anna", genesis, key()).unwrap();
    keystore.enrolled = true;
    keystore.save().unwrap();
    keystore
}

/// Checks that the grant is valid and covers the request; returns its device.
fn device(shared: &Shared, parts: &hyper::http::request::Parts, chat: Option<&str>) -> String {
    let bearer = parts.headers.get("authorization").expect("a grant");
    let compact = bearer.to_str().unwrap().strip_prefix("Bearer ").unwrap();
    shared.grants.lock().unwrap().insert(compact.to_owned());
    let (compact, secret) = quorate_authz::grant::split_token(compact);
    let grant = Grant::parse(compact).unwrap();
    assert!(secret.unwrap().belongs_to(&grant));
    grant.verify(&key().public()).unwrap();
    let claims = grant.claims();
    assert_eq!((claims.deployment, claims.home.as_str()), (DeploymentId([0; 16]), "ae"));
    let now_s = now_ms() / 1000;
    assert!((claims.not_before_s..claims.expires_s).contains(&now_s));
    let action = match parts.method {
        Method::GET => GrantAction::Read,
        _ => GrantAction::Write,
    };
    assert!(grant.allows(action), "{} needs more", parts.method);
    // The grant must allow no more than the request needs.
    assert_eq!(grant.allows(GrantAction::Write), action == GrantAction::Write);
    if let Some(chat) = chat {
        let named: Vec<_> = claims.chats.iter().map(ToString::to_string).collect();
        assert_eq!(named, [chat], "a grant for the chat of the request alone");
    }
    grant.device().to_string()
}

fn tls() -> (TlsAcceptor, String) {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    let ca_key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::new(Vec::new()).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_cert = ca.self_signed(&ca_key).unwrap();
    let key = KeyPair::generate().unwrap();
    let leaf =
        CertificateParams::new(vec!["127.0.0.1".to_owned(), "localhost".to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![leaf.der().clone()],
            rustls_pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
        )
        .unwrap();
    (TlsAcceptor::from(Arc::new(config)), ca_cert.pem())
}

type Answer = Result<Value, Box<Problem>>;

/// An answer with this key is not JSON: its value is the body in hex.
const RAW: &str = "raw";

fn problem(
    status: u16,
    code: &str,
    detail: impl Into<String>,
    retry_ms: Option<u64>,
) -> Box<Problem> {
    Box::new(Problem {
        kind: format!("urn:quorate:problem:{code}"),
        title: code.replace('_', " "),
        status,
        code: code.into(),
        detail: detail.into(),
        next_step: "do as the test says".into(),
        retry_ms,
        outcome: Outcome::NotDone,
        request: String::new(),
        quorum: None,
        date_ms: None,
    })
}

fn no_quorum() -> Box<Problem> {
    let mut p = problem(503, "quorum_unreachable", "2 of 3 shares are missing", Some(1000));
    p.quorum = Some(QuorumProblem {
        answered: vec!["ch".into()],
        refused: vec![("is".into(), "frozen".into())],
        frozen: vec!["is".into()],
        lied: vec!["br".into()],
        unreachable: vec!["sg".into()],
        would_suffice: vec![vec!["is".into(), "sg".into()]],
    });
    p
}

async fn handle(
    shared: Arc<Shared>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, std::io::Error> {
    let is_cut_off = shared.faults.bad_gateway.load(Ordering::SeqCst)
        && request.uri().path().contains("/messages");
    let (status, body) = match route(&shared, request).await? {
        _ if is_cut_off => (502, b"Bad Gateway".to_vec()),
        Ok(value) => match value.get(RAW).and_then(Value::as_str) {
            Some(raw) => (206, hex::decode(raw).unwrap()),
            None => (200, value.to_string().into_bytes()),
        },
        Err(p) => (p.status, serde_json::to_vec(&p).unwrap()),
    };
    Ok(Response::builder()
        .status(StatusCode::from_u16(status).unwrap())
        .body(Full::new(Bytes::from(body)))
        .unwrap())
}

async fn route(shared: &Shared, request: Request<Incoming>) -> Result<Answer, std::io::Error> {
    shared.requests.fetch_add(1, Ordering::SeqCst);
    let (parts, body) = request.into_parts();
    let body = body.collect().await.map_err(std::io::Error::other)?.to_bytes();
    assert!(body.len() <= APPEND_BODY_BYTES_MAX, "a body of {} bytes", body.len());
    assert!(parts.headers.contains_key(REQUEST_HEADER));
    let path: Vec<&str> = parts.uri.path().trim_start_matches("/v1/").split('/').collect();
    let query = |key: &str| {
        let all = parts.uri.query().unwrap_or("").split('&');
        all.filter_map(|p| p.split_once('=')).find(|(k, _)| *k == key).map(|(_, v)| v.to_owned())
    };
    if let ["status"] = path.as_slice() {
        assert!(!parts.headers.contains_key("authorization"));
        return Ok(Ok(json!({ "available": true })));
    }
    let device =
        device(shared, &parts, path.get(1).copied().filter(|_| path.get(2) != Some(&"head")));
    if let ["deployment"] = path.as_slice() {
        return Ok(Ok(json!(status())));
    }
    if shared.faults.no_quorum.load(Ordering::SeqCst) {
        return Ok(Err(no_quorum()));
    }
    let expire = shared.faults.expire_every.load(Ordering::SeqCst);
    if expire > 0 && shared.requests.load(Ordering::SeqCst).is_multiple_of(expire) {
        let over = problem(401, "grant_expired", "the grant has expired", None);
        return Ok(Err(over));
    }
    if let ["chats", chat, rest @ ..] = path.as_slice()
        && matches!(rest.first(), Some(&"uploads" | &"objects"))
    {
        let mut objects = shared.objects.lock().unwrap();
        return Ok(objects.answer(&parts, chat, rest, body));
    }
    Ok(match (&parts.method, path.as_slice()) {
        (&Method::POST, ["chats"]) => {
            create(shared, &device, serde_json::from_slice(&body).unwrap())
        }
        (&Method::GET, ["chats"]) => list(shared, query("after"), query("limit"), query("profile")),
        (&Method::GET, ["chats", chat]) => with_room(shared, chat, |id, room| {
            Ok(json!(chat_of(id, room, query("profile").as_deref() == Some("true"))))
        }),
        (&Method::GET, ["chats", _, "head"])
            if shared.faults.hide_genesis.load(Ordering::SeqCst) =>
        {
            Err(problem(404, "not_found", "there is no such chat", None))
        }
        (&Method::GET, ["chats", chat, "head"]) => with_room(shared, chat, |id, room| {
            Ok(json!({"number": 0, "hash": id, "genesis": room.genesis, "acks": []}))
        }),
        (&Method::GET, ["chats", chat, "members"]) => {
            let at = shared.faults.share_at_records.load(Ordering::SeqCst);
            let number = u64::from((1..=shared.stored() as u64).contains(&at));
            with_room(shared, chat, |id, _| {
                Ok(json!({"number": number, "hash": id, "members": []}))
            })
        }
        (&Method::POST, ["chats", chat, "messages"]) => {
            if body.len() > 10_000 {
                if shared.faults.pair_appends.swap(false, Ordering::SeqCst) {
                    let second = tokio::time::timeout(
                        Duration::from_secs(20),
                        shared.next_append.notified(),
                    );
                    shared.paired.store(second.await.is_ok(), Ordering::SeqCst);
                }
                shared.next_append.notify_one();
            }
            return append(shared, &device, chat, serde_json::from_slice(&body).unwrap());
        }
        (&Method::GET, ["chats", chat, "messages"]) => {
            let number = |key: &str, or: u64| query(key).map_or(or, |v| v.parse().unwrap());
            let (from, mut limit) = (number("from", 1), number("limit", 256));
            if let Some(before) = query("before").map(|id| id.parse::<u64>().unwrap()) {
                let from = before.saturating_sub(limit).max(1);
                let next = (from > 1).then_some(from);
                let last = |room: &Room| Page { next, ..page(room, from, before - from) };
                return Ok(with_room(shared, chat, |_, room| Ok(json!(last(room)))));
            }
            let most = shared.faults.page_max.load(Ordering::SeqCst);
            if most > 0 {
                limit = limit.min(most);
            }
            if (from.max(1)..from + limit).contains(&shared.faults.corrupt.load(Ordering::SeqCst)) {
                return Ok(Err(problem(500, "corrupt", "cannot decrypt a message", None)));
            }
            with_room(shared, chat, |_, room| Ok(json!(page(room, from, limit))))
        }
        (&Method::GET, ["chats", chat, "messages", id]) => with_room(shared, chat, |_, room| {
            room.messages
                .get(id.parse::<usize>().unwrap())
                .map(|m| json!(m))
                .ok_or_else(|| problem(404, "not_found", format!("message {id} not found"), None))
        }),
        (&Method::POST, ["chats", _, "deletions", "plan"]) => Ok(json!({
            "epochs": [[0, 1]], "needs_ms": [], "messages": [], "objects": [],
            "needs_announcement": false, "is_admin": true, "pending": false,
        })),
        (&Method::PUT, ["chats", chat, "messages", id]) => {
            let at = parts
                .headers
                .get("if-match")
                .unwrap()
                .to_str()
                .unwrap()
                .trim_matches('"')
                .parse()
                .unwrap();
            with_room(shared, chat, |_, room| {
                edit(room, &device, id.parse().unwrap(), at, serde_json::from_slice(&body).unwrap())
            })
        }
        _ => Err(problem(404, "not_found", format!("no route {}", parts.uri.path()), None)),
    })
}

fn with_room(shared: &Shared, chat: &str, f: impl FnOnce(&str, &mut Room) -> Answer) -> Answer {
    let mut store = shared.store.lock().unwrap();
    match store.rooms.get_mut(chat) {
        Some(room) => f(chat, room),
        None => Err(problem(404, "not_found", format!("chat {chat} not found"), None)),
    }
}

fn chat_of(id: &str, room: &Room, profile: bool) -> Chat {
    Chat {
        id: id.to_owned(),
        created_ms: 1_700_000_000_000,
        messages: room.messages.len() as u64 - 1,
        deleted: room.deleted,
        annotations: None,
        pending_until_ms: None,
        allows_subscribers: false,
        ttl_s: room.ttl_s,
        keeps_removed: false,
        kind: "group".into(),
        public: false,
        epochs: 1,
        under_replicated: false,
        genesis: Some(room.genesis.clone()),
        profile: profile.then(|| room.messages[0].content.clone().into()),
    }
}

fn message(id: u64, account: AccountId, device: &str, content: Content) -> Message {
    let size = serde_json::to_vec(&content).unwrap().len();
    assert!(size <= CONTENT_BYTES_MAX, "a content of {size} bytes");
    Message {
        id,
        revision: 0,
        sent_ms: 1_700_000_000_000,
        edited_ms: None,
        account,
        device: device.to_owned(),
        epoch: 0,
        key_ms: None,
        views: None,
        annotation: None,
        content,
    }
}

fn check_key(key: &str) {
    assert!(
        (1..=64).contains(&key.len()) && key.chars().all(|c| c.is_ascii_graphic()),
        "key {key:?}"
    );
}

fn create(shared: &Shared, device: &str, request: CreateChat) -> Answer {
    check_key(&request.idempotency_key);
    let mut store = shared.store.lock().unwrap();
    let genesis = quorate_authz::envelope::Envelope::from(&request.genesis);
    let signers = genesis.signers(SIGN_MEMBERSHIP, &DeploymentId([0; 16]));
    assert_eq!(signers.unwrap(), [key().public()].into());
    let Ok(ChatPayload::Genesis(founding)) = genesis.read("genesis") else {
        panic!("not a genesis")
    };
    // Like a real home, derive the chat id from the genesis alone.
    let id = chat_id(&genesis).to_string();
    let room = store.rooms.entry(id.clone()).or_insert_with(|| Room {
        messages: vec![message(0, founding.creator, device, request.profile.to_content())],
        genesis: genesis.payload.clone(),
        ..Room::default()
    });
    Ok(json!(chat_of(&id, room, false)))
}

fn list(
    shared: &Shared,
    after: Option<String>,
    limit: Option<String>,
    profile: Option<String>,
) -> Answer {
    let store = shared.store.lock().unwrap();
    let limit: usize = limit.map_or(100, |l| l.parse().unwrap());
    let rest = store.rooms.iter().filter(|(id, _)| after.as_ref().is_none_or(|a| *id > a));
    let chats: Vec<_> = rest
        .take(limit + 1)
        .map(|(id, r)| chat_of(id, r, profile.as_deref() == Some("true")))
        .collect();
    let more = chats.len() > limit;
    let chats: Vec<_> = chats.into_iter().take(limit).collect();
    let next = chats.last().filter(|_| more).map(|c| c.id.clone());
    Ok(json!(ChatList { chats, next }))
}

fn append(
    shared: &Shared,
    device: &str,
    chat: &str,
    request: Append,
) -> Result<Answer, std::io::Error> {
    let n = shared.appends.fetch_add(1, Ordering::SeqCst) + 1;
    let refuse = shared.faults.refuse_after.load(Ordering::SeqCst);
    let chats_max = shared.faults.refuse_above_chats.load(Ordering::SeqCst);
    let chats = shared.store.lock().unwrap().rooms.len() as u64;
    if (refuse > 0 && n > refuse) || (chats_max > 0 && chats > chats_max) {
        return Ok(Err(problem(503, "unavailable", "the shard has no leader", None)));
    }
    assert!((1..=MESSAGES_PER_CALL_MAX).contains(&request.messages.len()));
    if shared.objects.lock().unwrap().names_expired(chat, &request) {
        return Ok(Err(problem(409, "upload_deleted", "a file has expired", None)));
    }
    let answer = with_room(shared, chat, |_, room| {
        let mut messages = Vec::new();
        for new in request.messages {
            check_key(&new.idempotency_key);
            let key = (device.to_owned(), new.idempotency_key);
            if let Some(written) = room.keys.get(&key) {
                messages.push(Written { repeated: true, ..written.clone() });
                continue;
            }
            let id = room.messages.len() as u64;
            room.messages.push(message(
                id,
                room.messages[0].account,
                device,
                new.content.to_content(),
            ));
            let written = Written {
                id,
                revision: 0,
                at_ms: 1_700_000_000_000,
                repeated: false,
                deleted: false,
            };
            room.keys.insert(key, written.clone());
            messages.push(written);
        }
        Ok(json!(Appended { messages }))
    });
    let lose = shared.faults.lose_answer_every.load(Ordering::SeqCst);
    if lose > 0 && n.is_multiple_of(lose) {
        return Err(std::io::Error::other("the answer is lost"));
    }
    Ok(answer)
}

fn edit(room: &mut Room, device: &str, id: usize, at: u32, request: Edit) -> Answer {
    check_key(&request.idempotency_key);
    let key = (device.to_owned(), request.idempotency_key);
    if let Some(written) = room.keys.get(&key) {
        return Ok(json!(Written { repeated: true, ..written.clone() }));
    }
    let Some(m) = room.messages.get_mut(id) else {
        return Err(problem(404, "not_found", format!("message {id} not found"), None));
    };
    if m.revision != at {
        return Err(problem(
            412,
            "revision_mismatch",
            format!("the message is at revision {}", m.revision),
            None,
        ));
    }
    m.revision += 1;
    m.edited_ms = Some(1_700_000_001_000);
    m.content = request.content.to_content();
    let written = Written {
        id: id as u64,
        revision: m.revision,
        at_ms: 1_700_000_001_000,
        repeated: false,
        deleted: false,
    };
    room.keys.insert(key, written.clone());
    Ok(json!(written))
}

fn page(room: &Room, from: u64, limit: u64) -> Page {
    let messages: Vec<_> =
        room.messages.iter().skip(from.max(1) as usize).take(limit as usize).cloned().collect();
    let next = messages.last().map(|m| m.id + 1).filter(|n| *n < room.messages.len() as u64);
    Page { messages, skipped: 0, next, closed: Vec::new(), beyond: None, next_open: None }
}

fn status() -> Status {
    let node = |id, leads: &[u32]| NodeStatus {
        id,
        up: id != 3,
        leads: leads.to_vec(),
        lag: Some(id * 2),
        certificate_expires_ms: Some(4_000_000_000_000),
        runs: None,
        workers: Vec::new(),
    };
    let cluster = |role: &str, name: &str, available| ClusterStatus {
        role: role.into(),
        name: name.into(),
        jurisdiction: name.to_uppercase(),
        entity: format!("{name} entity"),
        available,
        state: if available { "ok" } else { "unreachable" }.into(),
        cause: None,
        freezes: Vec::new(),
        nodes: vec![node(1, &[0, 1]), node(2, &[2]), node(3, &[])],
        feature_level: Some(1),
        latency_ms: Some(1.25),
        log: None,
    };
    Status {
        deployment: "00".repeat(16),
        node: "ae/1".into(),
        release_authority: "the home's certificate alone".into(),
        clusters: vec![
            cluster("home", "ae", true),
            cluster("custodian", "ch", true),
            cluster("custodian", "is", false),
        ],
        policy: PolicyStatus {
            id: "ab".repeat(32).parse().unwrap(),
            text: "any 1 of ch, is".into(),
            available: vec!["ch".into()],
            margin: Some(0),
            under_replicated: true,
            would_suffice: Vec::new(),
        },
        leases: LeaseStatus {
            live: 3,
            oldest_ms: 61_000,
            max: 100,
            age_ms_max: 600_000,
            memory_locked: false,
        },
        under_replicated_epochs: 2,
        backup_age_ms: None,
        notes: Vec::new(),
        outbox: 5,
        outages: Vec::new(),
        warnings: vec!["custodian is does not answer".into()],
    }
}
