//! Fixtures: an in-memory home, certificates, and an HTTP client that returns raw replies.

use super::tls;
use crate::client::ClientPlane;
use crate::home_api::{At, Caller, HomeApi, HomeError, HomeResult, Notification, Perform, Session};
use crate::middleware::Limits;
use crate::serve::{Listener, ServeLimits, spawn};
use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_core::types::{AccountId, BlobId, ChatId, MessageId, StatementHash};
use quorate_protocol::api::drills::{DrillChat, Drilled};
use quorate_protocol::api::events::{Event, RenewStream, StreamRenewed};
use quorate_protocol::api::objects::{
    AbandonUpload, CompleteUpload, GetObject, GetUpload, ListObjects, StartUpload,
};
use quorate_protocol::api::*;
use quorate_protocol::operation::PageLimit;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// A placeholder grant that is never verified.
pub(super) const GRANT: (&str, &str) = ("authorization", "Bearer phone");
/// The start of a body that creates a chat; the idempotency key and `}` follow.
pub(super) const CREATE: &str =
    r#"{"genesis":{"payload":"{}","signatures":[]},"profile":{"title":"t"},"idempotency_key":"#;

/// A stub home without shards, custodians or encryption.
#[derive(Default)]
pub(super) struct FakeHome {
    chats: Mutex<BTreeMap<ChatId, Vec<Message>>>,
    /// When set, every operation answers this.
    pub(super) fails: Mutex<Option<HomeError>>,
    /// How long every operation takes first, in milliseconds.
    pub(super) delay_ms: Mutex<u64>,
    /// When set, every operation panics.
    pub(super) panics: Mutex<bool>,
    /// Callers seen.
    pub(super) callers: Mutex<Vec<Caller>>,
    /// Large objects.
    pub(super) shelf: super::objects::Shelf,
}

impl FakeHome {
    fn run<T: Send + 'static>(
        &self,
        caller: Caller,
        work: impl FnOnce(&mut BTreeMap<ChatId, Vec<Message>>, &str) -> Result<T, HomeError>
        + Send
        + 'static,
    ) -> BoxFuture<'_, HomeResult<T>> {
        async move {
            let device = caller.grant.as_str().to_owned();
            self.callers.lock().unwrap().push(caller);
            let delay = *self.delay_ms.lock().unwrap();
            tokio::time::sleep(Duration::from_millis(delay)).await;
            assert!(!*self.panics.lock().unwrap(), "planted panic");
            if let Some(error) = self.fails.lock().unwrap().clone() {
                return Err(error);
            }
            let value = work(&mut self.chats.lock().unwrap(), &device)?;
            Ok(At { shard: 3, index: 42, value })
        }
        .boxed()
    }
}

fn missing(what: impl std::fmt::Display) -> HomeError {
    HomeError::NotFound { what: what.to_string() }
}

fn show(id: ChatId, messages: &[Message], profile: bool) -> Chat {
    Chat {
        id: id.to_string(),
        genesis: None,
        created_ms: 1,
        messages: messages.len() as u64 - 1,
        deleted: 0,
        annotations: None,
        pending_until_ms: None,
        allows_subscribers: false,
        ttl_s: None,
        keeps_removed: false,
        kind: "group".into(),
        public: false,
        epochs: 1,
        under_replicated: false,
        profile: profile.then(|| messages[0].content.clone().into()),
    }
}

fn record(id: MessageId, device: &str, content: serde_json::Map<String, Value>) -> Message {
    Message {
        id,
        revision: 0,
        sent_ms: 5,
        edited_ms: None,
        account: Default::default(),
        device: blake3::hash(device.as_bytes()).to_string(),
        epoch: 0,
        key_ms: None,
        views: None,
        annotation: None,
        content,
    }
}

impl Perform<AddChat> for FakeHome {
    async fn perform(&self, caller: Caller, o: AddChat) -> HomeResult<Chat> {
        let request = o.body;
        self.run(caller, move |chats, device| {
            let id = ChatId(blake3::hash(request.idempotency_key.as_bytes()).into());
            let messages = chats
                .entry(id)
                .or_insert_with(|| vec![record(0, device, request.profile.to_content())]);
            Ok(show(id, messages, true))
        })
        .await
    }
}

impl Perform<ListChats> for FakeHome {
    async fn perform(&self, caller: Caller, o: ListChats) -> HomeResult<ChatList> {
        let ChatsQuery { after, limit: PageLimit(limit), profile } = o.query;
        self.run(caller, move |chats, _| {
            let all: Vec<Chat> = chats
                .iter()
                .filter(|(id, _)| after.is_none_or(|a| **id > a))
                .map(|(id, m)| show(*id, m, profile))
                .collect();
            let next = (all.len() > limit).then(|| all[limit - 1].id.clone());
            Ok(ChatList { chats: all.into_iter().take(limit).collect(), next })
        })
        .await
    }
}

impl Perform<GetChat> for FakeHome {
    async fn perform(&self, caller: Caller, o: GetChat) -> HomeResult<Chat> {
        let (chat, profile) = (o.chat, o.query.profile);
        self.run(caller, move |chats, _| {
            let messages = chats.get(&chat).ok_or_else(|| missing(format!("chat {chat}")))?;
            Ok(show(chat, messages, profile))
        })
        .await
    }
}

impl Perform<AppendMessages> for FakeHome {
    async fn perform(&self, caller: Caller, o: AppendMessages) -> HomeResult<Appended> {
        let (chat, request) = (o.chat, o.body);
        self.run(caller, move |chats, device| {
            let messages = chats.get_mut(&chat).ok_or_else(|| missing(format!("chat {chat}")))?;
            let mut written = Vec::new();
            for new in request.messages {
                let id = messages.len() as u64;
                messages.push(record(id, device, new.content.to_content()));
                written.push(Written {
                    id,
                    revision: 0,
                    at_ms: 5,
                    repeated: false,
                    deleted: false,
                });
            }
            Ok(Appended { messages: written })
        })
        .await
    }
}

impl Perform<EditMessage> for FakeHome {
    async fn perform(&self, caller: Caller, o: EditMessage) -> HomeResult<Written> {
        let EditMessage { chat, id: message, revision, body: request } = o;
        self.run(caller, move |chats, _| {
            let messages = chats.get_mut(&chat).ok_or_else(|| missing(format!("chat {chat}")))?;
            let found = messages
                .get_mut(message as usize)
                .ok_or_else(|| missing(format!("message {message}")))?;
            if found.revision != revision {
                return Err(HomeError::RevisionMismatch { current: found.revision });
            }
            found.revision += 1;
            found.content = request.content.to_content();
            Ok(Written {
                id: message,
                revision: found.revision,
                at_ms: 6,
                repeated: false,
                deleted: false,
            })
        })
        .await
    }
}

impl Perform<GetMessage> for FakeHome {
    async fn perform(&self, caller: Caller, o: GetMessage) -> HomeResult<RawMessage> {
        let GetMessage { chat, id: message } = o;
        self.run(caller, move |chats, _| {
            let messages = chats.get(&chat).ok_or_else(|| missing(format!("chat {chat}")))?;
            let found = messages.get(message as usize);
            let found = found.ok_or_else(|| missing(format!("message {message}")))?;
            let json = JsonText(serde_json::to_vec(found).unwrap());
            Ok(RawMessage { revision: found.revision, json })
        })
        .await
    }
}

impl Perform<ListMessages> for FakeHome {
    async fn perform(&self, caller: Caller, o: ListMessages) -> HomeResult<JsonText> {
        let (chat, from, limit) = (o.chat, o.query.from.unwrap_or(1), o.query.limit.0);
        self.run(caller, move |chats, _| {
            let messages = chats.get(&chat).ok_or_else(|| missing(format!("chat {chat}")))?;
            let rest = messages.get(from as usize..).unwrap_or_default();
            let next = (rest.len() > limit).then(|| from + limit as u64);
            let messages = rest.iter().take(limit).cloned().collect();
            let page = Page { messages, next, ..Page::default() };
            Ok(JsonText(serde_json::to_vec(&page).unwrap()))
        })
        .await
    }
}

impl Perform<DrillChat> for FakeHome {
    async fn perform(&self, caller: Caller, o: DrillChat) -> HomeResult<Drilled> {
        let chat = o.chat;
        self.run(caller, move |chats, _| {
            let messages = chats.get(&chat);
            let messages = messages.ok_or_else(|| missing(format!("chat {chat}")))?;
            let text = |message| MessageText(JsonText(serde_json::to_vec(message).unwrap()));
            Ok(Drilled { keys: Vec::new(), messages: messages.iter().map(text).collect() })
        })
        .await
    }
}

impl Perform<SubmitChatStatement> for FakeHome {
    async fn perform(&self, caller: Caller, o: SubmitChatStatement) -> HomeResult<StatementAcks> {
        let (chat, statement) = (o.chat, o.body.statement);
        self.run(caller, move |chats, _| {
            let known = chats.get(&chat);
            known.ok_or_else(|| missing(format!("chat {chat}")))?;
            Ok(StatementAcks {
                acks: Vec::new(),
                refused: vec![("ch".into(), "role".into(), statement.payload)],
                unreachable: vec!["is".into()],
            })
        })
        .await
    }
}

impl Perform<SubmitDeletion> for FakeHome {
    async fn perform(&self, caller: Caller, o: SubmitDeletion) -> HomeResult<Deletion> {
        let (chat, request) = (o.chat, o.body);
        self.run(caller, move |chats, _| {
            let known = chats.get(&chat);
            known.ok_or_else(|| missing(format!("chat {chat}")))?;
            let level = if request.now { "unreadable" } else { "hidden" };
            let reply = serde_json::json!({
                "id": chat, "account": chat, "target": {"what": request.statement.payload}, "recorded_ms": 1,
                "repeated": false, "kept_by_others": false, "level": level, "waits_for": [], "keys": [],
            });
            Ok(serde_json::from_value(reply).unwrap())
        })
        .await
    }
}

impl Perform<SubmitAccountStatement> for FakeHome {
    async fn perform(
        &self,
        caller: Caller,
        o: SubmitAccountStatement,
    ) -> HomeResult<StatementAcks> {
        let account = o.account;
        self.run(caller, move |_, _| {
            Ok(StatementAcks {
                acks: Vec::new(),
                refused: Vec::new(),
                unreachable: vec![account.to_string()],
            })
        })
        .await
    }
}

impl Perform<GetAccountChain> for FakeHome {
    async fn perform(&self, caller: Caller, o: GetAccountChain) -> HomeResult<AccountChain> {
        let (account, from) = (o.account, o.query.from.unwrap_or(0));
        self.run(caller, move |_, _| {
            Ok(AccountChain {
                number: from,
                hash: account.to_string(),
                statements: Vec::new(),
                custodians: Default::default(),
                acks: Vec::new(),
                unreachable: Vec::new(),
            })
        })
        .await
    }
}

impl Perform<ListMembers> for FakeHome {
    async fn perform(&self, caller: Caller, o: ListMembers) -> HomeResult<Members> {
        let (chat, after, limit) = (o.chat, o.query.after, o.query.limit.0);
        self.run(caller, move |chats, _| {
            let known = chats.get(&chat);
            known.ok_or_else(|| missing(format!("chat {chat}")))?;
            let all = (0..3).map(|n| AccountId([n; 32]));
            let all = all.filter(|a| after.is_none_or(|after| *a > after));
            let members: Vec<Member> = all
                .take(limit)
                .map(|account| Member {
                    account: account.to_string(),
                    role: "member".into(),
                    from_epoch: Some(0),
                    bot: false,
                })
                .collect();
            let next = (members.len() == limit).then(|| members[limit - 1].account.clone());
            Ok(Members { number: 7, hash: StatementHash([1; 32]), members, next })
        })
        .await
    }
}

impl Perform<GetChatTip> for FakeHome {
    async fn perform(&self, caller: Caller, o: GetChatTip) -> HomeResult<ChatTip> {
        let (chat, invite) = (o.chat, o.query.invite);
        self.run(caller, move |chats, _| {
            let known = chats.get(&chat);
            known.ok_or_else(|| missing(format!("chat {chat}")))?;
            Ok(ChatTip {
                number: 7,
                hash: StatementHash(invite.map_or([1; 32], |key| key.0)),
                public_from: None,
                genesis: None,
                acks: Vec::new(),
            })
        })
        .await
    }
}

impl Perform<GetStatus> for FakeHome {
    async fn perform(&self, _: Caller, _: GetStatus) -> HomeResult<Availability> {
        Ok(At { shard: 0, index: 0, value: Availability { available: true } })
    }
}

impl Perform<GetDeployment> for FakeHome {
    async fn perform(&self, _: Caller, _: GetDeployment) -> HomeResult<Status> {
        let value = Status {
            deployment: "d".into(),
            node: "ae/1".into(),
            release_authority: "peer certificate".into(),
            clusters: Vec::new(),
            policy: PolicyStatus {
                id: Default::default(),
                text: "any 1 of ch".into(),
                available: vec!["ch".into()],
                margin: None,
                under_replicated: false,
                would_suffice: Vec::new(),
            },
            leases: LeaseStatus::default(),
            under_replicated_epochs: 0,
            backup_age_ms: None,
            notes: Vec::new(),
            outbox: 0,
            outages: Vec::new(),
            warnings: Vec::new(),
        };
        Ok(At { shard: 0, index: 0, value })
    }
}

impl Perform<RenewStream> for FakeHome {
    async fn perform(&self, caller: Caller, o: RenewStream) -> HomeResult<StreamRenewed> {
        let known = o.stream == "1.ab";
        let found = move || known.then_some(StreamRenewed { ends_ms: 9 });
        self.run(caller, move |_, _| found().ok_or_else(|| missing("stream"))).await
    }
}

impl HomeApi for FakeHome {
    async fn identify(&self, caller: &Caller, _: Option<ChatId>) -> Result<[u8; 32], HomeError> {
        Ok(blake3::hash(caller.grant.as_str().as_bytes()).into())
    }
    async fn open_session(&self, caller: Caller) -> Result<Session, HomeError> {
        self.run(caller, |_, _| Ok(())).await?;
        Ok(Session { token: "1.ab".into(), rest_s: 7 })
    }
    async fn session(&self, token: String) -> Option<String> {
        (token == "1.ab").then(|| "phone".to_owned())
    }
    async fn events(
        &self,
        caller: Caller,
        after: Option<String>,
    ) -> Result<BoxStream<'static, Notification>, HomeError> {
        let device = self.run(caller, |_, device| Ok(device.to_owned())).await?.value;
        let unavailable = |chat: String, id: Option<String>| Notification {
            id,
            event: Event::Unavailable { chat, unavailable: true },
        };
        // Echo the caller and the cursor in the chat fields.
        let events = [unavailable(device, after), unavailable("second".into(), None)];
        Ok(futures::stream::iter(events).boxed())
    }
    async fn sync(
        &self,
        caller: Caller,
        cursor: sync::SyncCursor,
    ) -> Result<BoxStream<'static, sync::SyncEvent>, HomeError> {
        let more =
            self.run(caller, move |_, _| Ok(cursor != sync::SyncCursor::default())).await?.value;
        Ok(futures::stream::iter([sync::SyncEvent::Synced { more }]).boxed())
    }
    async fn put_chunk(
        &self,
        _: Caller,
        _: ChatId,
        id: BlobId,
        index: u32,
        bytes: Bytes,
    ) -> HomeResult<()> {
        self.shelf.put_chunk(id, index, bytes)
    }
    async fn chunk(&self, _: Caller, _: ChatId, id: BlobId, index: u32) -> HomeResult<Bytes> {
        self.shelf.chunk(id, index)
    }
}

/// Every route that a home has, over a [`FakeHome`].
pub(super) fn plane() -> ClientPlane<FakeHome> {
    ClientPlane::default()
        .with::<AddChat>()
        .with::<ListChats>()
        .with::<GetChat>()
        .with::<GetChatTip>()
        .with::<AppendMessages>()
        .with::<ListMessages>()
        .with::<GetMessage>()
        .with::<EditMessage>()
        .with::<ListMembers>()
        .with::<SubmitChatStatement>()
        .with::<SubmitAccountStatement>()
        .with::<GetAccountChain>()
        .with::<SubmitDeletion>()
        .with::<DrillChat>()
        .with::<StartUpload>()
        .with::<GetUpload>()
        .with::<CompleteUpload>()
        .with::<AbandonUpload>()
        .with::<ListObjects>()
        .with::<GetObject>()
        .with::<RenewStream>()
        .with::<GetStatus>()
        .with::<GetDeployment>()
}

/// A certificate authority for one test.
pub(super) struct Ca {
    pub(super) certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

pub(super) type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

impl Ca {
    pub(super) fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        Self { certificate: certificate.der().clone(), issuer: Issuer::new(params, key) }
    }
    /// A leaf for `localhost` with these SAN URIs.
    pub(super) fn issue(&self, uris: &[&str]) -> Identity {
        self.issue_with_roles(uris, "view,backup,operate,freeze")
    }
    pub(super) fn issue_with_roles(&self, uris: &[&str], roles: &str) -> Identity {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, "ada");
        params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, roles);
        for uri in uris {
            params.subject_alt_names.push(SanType::URI((*uri).try_into().unwrap()));
        }
        let leaf = params.signed_by(&key, &self.issuer).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        (vec![leaf.der().clone()], key)
    }
    pub(super) fn roots(&self) -> Arc<rustls::RootCertStore> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        Arc::new(roots)
    }
    pub(super) fn connector(&self, identity: Option<Identity>) -> rustls::ClientConfig {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(self.roots());
        match identity {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
        }
    }
}

pub(super) async fn connect(
    address: SocketAddr,
    config: rustls::ClientConfig,
) -> std::io::Result<TlsStream<TcpStream>> {
    let tcp = TcpStream::connect(address).await?;
    let name = ServerName::try_from("localhost").unwrap();
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await
}

/// A reply, read to its end.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Vec<u8>,
}

impl Reply {
    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |v| v.to_str().unwrap())
    }
    /// The problem, after checking what every problem must have.
    pub(super) fn problem(&self, status: u16, code: &str) -> quorate_protocol::api::Problem {
        assert_eq!(self.status.as_u16(), status, "{self:?}");
        assert_eq!(self.header("content-type"), "application/problem+json");
        let problem: quorate_protocol::api::Problem = serde_json::from_slice(&self.body).unwrap();
        assert_eq!(problem.code.to_string(), code, "{problem:?}");
        assert_eq!(problem.status, status);
        assert_eq!(problem.kind, format!("urn:quorate:problem:{code}"));
        assert_eq!(problem.request, self.header("quorate-request"));
        assert!(!problem.title.is_empty() && !problem.next_step.is_empty(), "{problem:?}");
        // The command line shows this text to people.
        assert!(!problem.next_step.contains("openapi"), "{problem:?}");
        let retry_after = problem.retry_ms.map(|ms| ms.div_ceil(1000).to_string());
        assert_eq!(self.header("retry-after"), retry_after.unwrap_or_default());
        problem
    }
}

/// A client plane on loopback over a [`FakeHome`].
pub(super) struct Bench {
    pub(super) home: Arc<FakeHome>,
    pub(super) running: Listener,
    pub(super) ca: Ca,
}

impl Bench {
    pub(super) async fn new() -> Self {
        Self::with(Limits::default(), ServeLimits::default()).await
    }
    pub(super) async fn with(limits: Limits, serve: ServeLimits) -> Self {
        let home = Arc::new(FakeHome::default());
        let ca = Ca::new();
        let (chain, key) = ca.issue(&[]);
        let config = tls::server_config(chain, key, None).unwrap();
        let router = plane().router(home.clone(), limits);
        let running = start(router, Some(tls::fixed(config)), serve).await;
        Self { home, running, ca }
    }
    /// A request with a grant; a body is sent as JSON.
    pub(super) async fn call(&self, method: &str, path: &str, body: &str) -> Reply {
        self.call_with(method, path, body, &[GRANT]).await
    }
    pub(super) async fn call_with(
        &self,
        method: &str,
        path: &str,
        body: &str,
        headers: &[(&str, &str)],
    ) -> Reply {
        let stream = connect(self.running.address, self.ca.connector(None)).await.unwrap();
        send(stream, request(method, path, body, headers)).await
    }
    /// A chat with `n` messages; its id.
    pub(super) async fn chat(&self, n: usize) -> String {
        let made = self.call("POST", "/v1/chats", &format!("{CREATE}\"k\"}}")).await;
        assert_eq!(made.status, 201, "{made:?}");
        let id = made.json()["id"].as_str().unwrap().to_owned();
        for i in 0..n {
            let body = format!(
                r#"{{"messages":[{{"idempotency_key":"m{i}","content":{{"text":"{i}"}}}}]}}"#
            );
            let reply = self.call("POST", &format!("/v1/chats/{id}/messages"), &body).await;
            assert_eq!(reply.status, 201, "{reply:?}");
        }
        id
    }
}

pub(super) async fn start(
    router: Router,
    tls: Option<tls::TlsSource>,
    limits: ServeLimits,
) -> Listener {
    spawn("test", "127.0.0.1:0".parse().unwrap(), tls, router, limits).await.unwrap()
}

pub(super) fn request(
    method: &str,
    path: &str,
    body: &str,
    headers: &[(&str, &str)],
) -> Request<Body> {
    let mut request = Request::builder()
        .method(method)
        .uri(format!("https://localhost{path}"))
        .header("host", "localhost");
    let typed = headers.iter().any(|(name, _)| *name == "content-type");
    if !body.is_empty() && !typed {
        request = request.header("content-type", "application/json");
    }
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    request.body(Body::from(body.to_owned())).unwrap()
}

/// One request on a connection of its own, in the protocol the handshake chose.
pub(super) async fn send<S>(stream: S, request: Request<Body>) -> Reply
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
{
    try_send(stream, false, request).await.unwrap()
}

pub(super) async fn try_send<S>(
    stream: S,
    http2: bool,
    request: Request<Body>,
) -> Result<Reply, hyper::Error>
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
{
    let io = TokioIo::new(stream);
    let reply = if http2 {
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await?;
        tokio::spawn(connection);
        sender.send_request(request).await?
    } else {
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await?;
        tokio::spawn(connection);
        sender.send_request(request).await?
    };
    let (parts, body) = reply.into_parts();
    let body = axum::body::to_bytes(Body::new(body), 64 << 20).await.unwrap();
    Ok(Reply { status: parts.status, headers: parts.headers, body: body.to_vec() })
}
