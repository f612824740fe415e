//! HTTP client of home clusters, and of operator and registry planes.
//!
//! Every write carries an idempotency key, so it is always safe to send a request again. After a
//! timeout the outcome is unknown, not failed: the client repeats the request at the next node, and returns
//! [`ClientError::Unknown`] only when it has used up its attempts.

mod budget;
mod connection;
mod deletions;
mod error;
mod events;
mod failover;
mod genesis;
mod inbox;
mod members;
mod memory;
mod message_files;
mod moderation;
mod operations;
mod planted;
mod search;
mod settings;
mod traffic;
pub mod transport;
mod unfinished;

pub use deletions::Replacement;
pub use error::ClientError;
pub use events::EventStream;
pub use genesis::needs_update;
pub use inbox::{Inbox, InboxChange, InboxStream};
pub use members::{AddedMembers, MemberBatches, Races};
pub use message_files::MessageFiles;
pub use operations::NewChat;
pub use search::{Search, SearchEnd, SearchGap, SearchOptions};
pub use settings::{Contact, Draft, Settings};
pub use transport::{Identity, SetupError, Transport};

use crate::accounts::service::Service;
use crate::accounts::signer::Signer;
use crate::dates::EPOCH_S;
use bytes::Bytes;
use failover::NodeChoice;
use hyper::Method;
use quorate_core::refusal::ServiceRefusal;
use quorate_core::types::{ChatId, Dates, HomeId, Outcome, RequestId};
use quorate_protocol::api::Problem;
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_protocol::operation::{Access, Operation};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;
use traffic::Traffic;
use transport::{REPLY_BYTES_MAX, Reply, SendError};

/// Longest wait before another attempt.
const BACKOFF_MS_MAX: u64 = 2_000;
/// First wait before another attempt; it doubles with each round through the nodes.
const BACKOFF_MS: u64 = 50;
/// Most chats in a page of a list with profiles: one grant names them all.
pub const CHATS_PER_PAGE: usize = 48;

/// Time limits and number of attempts.
#[derive(Clone, Copy, Debug)]
pub struct ClientOptions {
    /// Longest wait for the reply to one attempt.
    pub attempt_ms_max: u64,
    /// Longest wait for a connection, TLS included.
    pub connect_ms_max: u64,
    /// Most attempts for one request, at all nodes together.
    pub attempts_max: u32,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self { attempt_ms_max: 30_000, connect_ms_max: 3_000, attempts_max: 6 }
    }
}

/// The source of the header `authorization`.
#[derive(Clone)]
enum Credentials {
    None,
    Signer(Arc<Signer>),
    Service(Arc<Service>),
    Token(Arc<str>),
}

/// A client of one cluster; clones share its connections.
#[derive(Clone)]
pub struct Client {
    transport: Arc<Transport>,
    credentials: Credentials,
    choice: Arc<NodeChoice>,
    traffic: Arc<Traffic>,
    options: ClientOptions,
    /// If set, requests wait for exhausted release budgets.
    on_budget_wait: Option<fn(Duration)>,
    reply_bytes_max: usize,
    /// The bytes that remain of [`Self::with_memory_limit`].
    memory_left: Option<Arc<AtomicUsize>>,
    /// The home that errors name, if the deployment has several.
    label: Option<HomeId>,
    /// The arguments of [`Self::with_old`].
    old: Option<Arc<(BTreeSet<ChatId>, Dates)>>,
}

struct Request {
    method: Method,
    uri: String,
    /// What a grant must allow; `None`: the operation takes no grant.
    access: Option<Access>,
    body: Option<Bytes>,
    media_type: &'static str,
    /// The revision that is replaced.
    if_match: Option<u32>,
    /// Offsets of the first byte wanted and of the one behind the last.
    range: Option<(u64, u64)>,
}

impl Request {
    fn new(method: Method, uri: impl Into<String>, access: Option<Access>) -> Self {
        let (uri, media_type) = (uri.into(), "application/json");
        Self { method, uri, access, body: None, media_type, if_match: None, range: None }
    }

    fn of<O: Operation>(operation: &O, access: Option<Access>) -> Result<Self, ClientError> {
        let if_match = operation.replaced();
        let request = Self { if_match, ..Self::new(O::METHOD, operation.uri(), access) };
        match operation.body() {
            Some(body) => request.with_json(body),
            None => Ok(request),
        }
    }

    /// Plans and searches are posted, but change nothing either.
    fn only_reads(&self) -> bool {
        self.method.is_safe() || self.uri.ends_with("/plan") || self.uri.ends_with("/search")
    }

    fn with_json(mut self, body: &impl Serialize) -> Result<Self, ClientError> {
        let body = serde_json::to_vec(body).map_err(|e| ClientError::Body(e.to_string()))?;
        self.body = Some(Bytes::from(body));
        Ok(self)
    }
}

impl Client {
    /// Makes a client of the home nodes at `endpoints` (`https://HOST:PORT`), whose certificates the CA in
    /// `ca_pem` signed. Without a `signer` it can only check availability.
    pub fn new(
        endpoints: &[String],
        ca_pem: &[u8],
        signer: Option<Arc<Signer>>,
        options: ClientOptions,
    ) -> Result<Self, SetupError> {
        let credentials = signer.map_or(Credentials::None, Credentials::Signer);
        let mut tls = transport::tls_config(ca_pem, None)?;
        // The home may have a public certificate for the same name.
        Arc::make_mut(&mut tls)
            .alpn_protocols
            .push(quorate_deployment::pki::tls::OWN_CA_ALPN.to_vec());
        Ok(Self { credentials, ..Self::with_tls(endpoints, tls, options)? })
    }

    /// Like [`Self::new`], for a home with a certificate of a CA that this system trusts.
    pub fn public(
        endpoints: &[String],
        signer: Option<Arc<Signer>>,
        options: ClientOptions,
    ) -> Result<Self, SetupError> {
        let credentials = signer.map_or(Credentials::None, Credentials::Signer);
        Ok(Self {
            credentials,
            ..Self::with_tls(endpoints, transport::public_tls_config()?, options)?
        })
    }

    /// Makes a client with its own TLS configuration, for planes that need a client certificate.
    pub fn with_tls(
        endpoints: &[String],
        tls: Arc<rustls::ClientConfig>,
        options: ClientOptions,
    ) -> Result<Self, SetupError> {
        let transport = Arc::new(Transport::over(endpoints, tls, options.connect_ms_max)?);
        Ok(Self {
            transport,
            credentials: Credentials::None,
            choice: Arc::default(),
            traffic: Arc::default(),
            options,
            on_budget_wait: None,
            reply_bytes_max: REPLY_BYTES_MAX,
            memory_left: None,
            label: None,
            old: None,
        })
    }

    /// Stores in `file` which node answered last, and begins with the node that it names.
    pub fn remember_node_in(&self, file: std::path::PathBuf) {
        self.choice.load(&self.transport, file);
    }

    /// The device that signs this client's grants.
    pub fn signer(&self) -> Option<&Arc<Signer>> {
        match &self.credentials {
            Credentials::Signer(signer) => Some(signer),
            _ => None,
        }
    }

    /// The home at which this client's grants or service tokens are valid.
    pub fn home(&self) -> Option<&HomeId> {
        match &self.credentials {
            Credentials::Signer(signer) => Some(signer.home()),
            Credentials::Service(service) => Some(service.home()),
            Credentials::None | Credentials::Token(_) => None,
        }
    }

    /// Lets this device's searches of all chats send their words to this home, from now on.
    ///
    /// Call it only for something that the user has chosen to do there. Creating or accepting
    /// a chat calls it, and so does appending a message.
    pub fn use_home(&self) {
        if let (Some(signer), Some(_)) = (self.signer(), &self.label) {
            signer.use_home();
        }
    }

    /// The same client, but its errors say which home does not answer.
    pub(crate) fn with_label(self, home: HomeId) -> Self {
        Self { label: Some(home), ..self }
    }

    fn labelled(&self, mut error: ClientError) -> ClientError {
        if let (Some(home), ClientError::NotSent { detail, .. } | ClientError::Unknown { detail }) =
            (&self.label, &mut error)
        {
            *detail = format!("home {home}: {detail}");
        }
        error
    }

    /// Returns once no node accepts a connection. Run it beside a request that must not block.
    pub(crate) async fn until_unreachable(&self) -> ClientError {
        self.labelled(ClientError::send("", failover::until_unreachable(&self.transport).await))
    }

    /// The same client with other time limits.
    #[must_use]
    pub fn with_options(&self, options: ClientOptions) -> Self {
        Self { options, ..self.clone() }
    }

    /// The same client, but it waits for exhausted release budgets without a limit.
    ///
    /// It calls `announce` before each wait.
    #[must_use]
    pub fn with_budget_wait(&self, announce: fn(Duration)) -> Self {
        Self { on_budget_wait: Some(announce), ..self.clone() }
    }

    /// The same client for another device.
    #[must_use]
    pub fn with_signer(&self, signer: Arc<Signer>) -> Self {
        Self { credentials: Credentials::Signer(signer), ..self.clone() }
    }

    /// The same client with a service credential: it may append messages and nothing else.
    #[must_use]
    pub fn with_service(&self, service: Arc<Service>) -> Self {
        Self { credentials: Credentials::Service(service), ..self.clone() }
    }

    /// The same client with a fixed bearer token, which it sends with every request.
    #[must_use]
    pub fn with_token(&self, token: &str) -> Self {
        Self { credentials: Credentials::Token(token.into()), ..self.clone() }
    }

    /// The same client, but its grants and deletions also open these dates of `chats` to the home.
    ///
    /// Otherwise they open the last 30 days. Pass only chats and dates that the user has chosen,
    /// never a date from a reply, and drop the result once that action is done.
    /// [`dates_between`](crate::dates_between) makes the range.
    #[must_use]
    pub fn with_old(&self, chats: &[ChatId], old: impl Into<Option<Dates>>) -> Self {
        let old = old.into().map(|old| Arc::new((BTreeSet::from_iter(chats.iter().copied()), old)));
        Self { old, ..self.clone() }
    }

    /// Returns the dates that the user has opened in all of `chats`.
    fn old_for(&self, chats: &[ChatId]) -> Option<Dates> {
        let (opened, old) = self.old.as_deref()?;
        (!chats.is_empty() && chats.iter().all(|chat| opened.contains(chat))).then_some(*old)
    }

    /// Fails if the home has named any closed dates. The error also spans those that are open.
    fn unless_closed(&self, dates_ms: &[u64]) -> Result<(), ClientError> {
        let open = self.old.iter().filter(|_| !dates_ms.is_empty());
        let open =
            open.flat_map(|old| [old.1.from.saturating_add(EPOCH_S), old.1.to.saturating_sub(1)]);
        let all =
            Vec::from_iter(open.map(|s| s.saturating_mul(1000)).chain(dates_ms.iter().copied()));
        match all.iter().min().zip(all.iter().max()) {
            Some((&first_ms, &last_ms)) => Err(ClientError::Closed { first_ms, last_ms }),
            None => Ok(()),
        }
    }

    /// Calls an operation of [`quorate_protocol::api`], under a grant if it needs one.
    pub async fn call<O: Operation>(&self, operation: &O) -> Result<O::Reply, ClientError> {
        self.call_under(operation, operation.access()).await
    }

    /// Calls an operation under a grant for `access`, to open several chats with one grant.
    pub async fn call_under<O: Operation>(
        &self,
        operation: &O,
        access: Option<Access>,
    ) -> Result<O::Reply, ClientError> {
        let request = Request::of(operation, access)?;
        let reply = self.send(&request).await?;
        let json: &[u8] = if O::STATUS == 204 { b"null" } else { &reply };
        decode(&request.uri, json)
    }

    /// Like [`Self::call`], but returns the JSON of a successful reply without parsing it.
    pub async fn call_raw<O: Operation>(&self, operation: &O) -> Result<Bytes, ClientError> {
        self.send(&Request::of(operation, operation.access())?).await
    }

    /// Gets JSON from a plane that takes no grants.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        decode(path, &self.get_bytes(path).await?)
    }

    /// Gets raw bytes from a plane that takes no grants.
    pub async fn get_bytes(&self, path: &str) -> Result<Bytes, ClientError> {
        self.send(&Request::new(Method::GET, path, None)).await
    }

    /// Posts JSON to a plane that takes no grants. The request may be sent again, always with the same
    /// request id.
    pub async fn post<B: Serialize, T: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
    ) -> Result<T, ClientError> {
        decode(path, &self.send(&Request::new(Method::POST, path, None).with_json(body)?).await?)
    }

    /// Returns the bearer token for a request. Signs a new grant if the last one has nearly expired.
    fn authorization(&self, request: &Request) -> Result<Option<Arc<str>>, ClientError> {
        let grant = match (&self.credentials, &request.access) {
            (Credentials::Token(token), _) => Ok(token.clone()),
            (_, None) => return Ok(None),
            (Credentials::None, _) => return Err(ClientError::NoKeystore),
            (Credentials::Signer(s), Some(access)) => {
                let token = s.token(&Access { old: self.old_for(&access.chats), ..access.clone() });
                token.map(|token| token.expose().clone()).map_err(|e| e.to_string())
            }
            (Credentials::Service(service), Some(access)) => {
                service.token(&access.chats).map(Arc::from).map_err(|e| e.to_string())
            }
        };
        grant.map(Some).map_err(ClientError::Grant)
    }

    async fn send(&self, request: &Request) -> Result<Bytes, ClientError> {
        let result = self.send_with_retries(request).await;
        if let (Err(ClientError::Problem(p)), Some(_)) = (&result, &self.old) {
            self.unless_closed(p.date_ms.as_slice())?;
        }
        result.map_err(|error| match self.labelled(error) {
            ClientError::Unknown { detail } if request.only_reads() => {
                ClientError::NoAnswer { detail }
            }
            error => error,
        })
    }

    async fn send_with_retries(&self, request: &Request) -> Result<Bytes, ClientError> {
        let request_id = RequestId(rand::random()).to_string();
        let (mut attempt, mut renewed, mut sent) = (0, false, false);
        let (mut budget_wait_ms, mut last_problem) = (0, None);
        loop {
            let grant = self.authorization(request)?;
            let node = self.choice.preferred();
            let http = self.transport.request(node, request, &request_id, grant.as_deref());
            let last = attempt + 1 >= self.options.attempts_max;
            let sending = Box::pin(self.transport.send_limited(node, http, self.reply_bytes_max));
            let reply = match last {
                true => self.in_time(node, sending).await,
                false => {
                    // Pinned here, or the timeout would hold a second copy of it.
                    let sending = std::pin::pin!(self.with_failover(node, request, sending));
                    self.in_time(node, sending).await
                }
            };
            if reply.as_ref().is_ok_and(|reply| !reply.status.is_server_error()) {
                self.choice.answered(&self.transport, node);
            }
            if matches!(reply, Ok(Reply { leads: Some(false), .. }))
                && self.choice.count_forwarded()
            {
                self.search_leader(node, grant.as_deref());
            }
            if let Ok(reply) = &reply {
                self.traffic.count(reply.body.len());
                self.count_reply(&request.uri, &reply.body)?;
            }
            let reply = reply.map_err(|e| ClientError::send(&request.uri, e));
            let error = match reply.and_then(|reply| self.read_reply(&request.uri, reply)) {
                Ok(body) => {
                    self.traffic.advance();
                    return Ok(body);
                }
                Err(ClientError::NotSent { detail, .. }) if sent => ClientError::Unknown { detail },
                // That this attempt failed says nothing about the earlier one.
                Err(ClientError::Problem(mut p)) if sent && p.status >= 500 => {
                    p.outcome = Outcome::Unknown;
                    ClientError::Problem(p)
                }
                Err(e) => e,
            };
            if !renewed && grant.is_some_and(|grant| self.renew(&grant, &error)) {
                renewed = true;
                continue;
            }
            if let Some(announce) = self.on_budget_wait
                && let Some(wait_ms) = budget::next_wait_ms(&error, budget_wait_ms)
            {
                let wait = Duration::from_millis(wait_ms);
                announce(wait);
                tokio::time::sleep(wait).await;
                // Connections and the grant can end during each wait.
                (budget_wait_ms, attempt, renewed) = (wait_ms, 0, false);
                continue;
            }
            attempt += 1;
            sent |= error.outcome() == Outcome::Unknown;
            let wait_ms = retry_after(&error).filter(|_| attempt < self.options.attempts_max);
            let Some(wait_ms) = wait_ms else {
                // One node's answer says more than that another node is down.
                let is_down = matches!(error, ClientError::NotSent { .. });
                return Err(last_problem.filter(|_| is_down).map_or(error, ClientError::Problem));
            };
            if let ClientError::Problem(problem) = &error {
                last_problem = Some(problem.clone());
            }
            self.choice.leave(node, (node + 1) % self.transport.nodes());
            let rounds = (attempt - 1) / self.transport.nodes() as u32;
            let backoff = (BACKOFF_MS << rounds.min(10)).max(wait_ms).min(BACKOFF_MS_MAX);
            tracing::debug!(attempt, backoff, %error, "retrying a request");
            tokio::time::sleep(Duration::from_millis(backoff)).await;
        }
    }

    /// Returns the body of a success. If the home has refused a date, takes the home's time.
    fn read_reply(&self, path: &str, reply: Reply) -> Result<Bytes, ClientError> {
        let date_ms = reply.date_ms;
        success(path, reply).inspect_err(|error| {
            let is_about_date = matches!(error, ClientError::Problem(p)
                if is_token_misdated(&p.code) || p.code == ErrorCode::Statement(StatementCode::BadDate));
            match (&self.credentials, date_ms.filter(|_| is_about_date)) {
                (Credentials::Signer(signer), Some(ms)) => signer.correct_clock(ms),
                (Credentials::Service(service), Some(ms)) => _ = service.clock.observe(ms),
                _ => {}
            }
        })
    }

    /// Drops a refused `token` if the home may accept a fresh one. Returns whether it did.
    fn renew(&self, token: &str, error: &ClientError) -> bool {
        match &self.credentials {
            Credentials::Signer(signer) if needs_fresh_grant(error) => {
                signer.forget(token);
                true
            }
            Credentials::Service(_) => needs_fresh_grant(error),
            _ => false,
        }
    }

    /// Asks the other nodes in the background, and leaves `follower` for one that answers as leader.
    fn search_leader(&self, follower: usize, grant: Option<&str>) {
        let request = Request::new(Method::GET, "/v1/chats?limit=1", None);
        for node in (0..self.transport.nodes()).filter(|node| *node != follower) {
            let id = RequestId(rand::random()).to_string();
            let (client, http) = (self.clone(), self.transport.request(node, &request, &id, grant));
            tokio::spawn(async move {
                let reply = client.in_time(node, client.transport.send(node, http)).await;
                if matches!(reply, Ok(Reply { leads: Some(true), .. })) {
                    client.choice.leave(follower, node);
                }
            });
        }
    }

    /// Sends a request, but gives up early on an unresponsive node.
    async fn with_failover(
        &self,
        node: usize,
        request: &Request,
        sending: impl Future<Output = Result<Reply, SendError>>,
    ) -> Result<Reply, SendError> {
        let Self { transport, choice, .. } = self;
        let connecting = std::pin::pin!(transport.prepare(node));
        choice.unless_unresponsive(transport, node, SendError::NotSent, connecting).await?;
        // Operators' commands have no idempotency key, so a repetition may be refused.
        if request.access.is_none() && request.method != Method::GET {
            return sending.await;
        }
        choice.unless_unresponsive(transport, node, SendError::Unknown, sending).await
    }

    async fn in_time<T>(
        &self,
        node: usize,
        sending: impl Future<Output = Result<T, SendError>>,
    ) -> Result<T, SendError> {
        let limit = self.attempt_time_max();
        let late = |_| {
            let (node, seconds) = (self.transport.name(node), limit.as_secs());
            SendError::Unknown(format!("{node} did not answer within {seconds} s"))
        };
        tokio::time::timeout(limit, sending).await.map_err(late)?
    }
}

/// How long to wait before the next attempt; `None` if it would not help. A missing quorum is returned at
/// once: a person can do more about it than a retry.
fn retry_after(e: &ClientError) -> Option<u64> {
    match e {
        ClientError::Problem(p) if p.quorum.is_none() => p.retry_ms,
        ClientError::NotSent { .. } | ClientError::Unknown { .. } => Some(0),
        _ => None,
    }
}

/// Whether the home may accept a fresh grant where it refused this one.
fn needs_fresh_grant(e: &ClientError) -> bool {
    matches!(e, ClientError::Problem(p) if is_token_misdated(&p.code))
}

fn is_token_misdated(code: &ErrorCode) -> bool {
    let of_services = [ServiceRefusal::Expired, ServiceRefusal::NotYetValid];
    matches!(code, ErrorCode::GrantExpired | ErrorCode::GrantNotYet)
        || of_services.iter().any(|why| *code == ErrorCode::from(why.code()))
}

fn success(path: &str, reply: Reply) -> Result<Bytes, ClientError> {
    let status = reply.status;
    if status.is_success() {
        return Ok(reply.body);
    }
    Err(match serde_json::from_slice::<Problem>(&reply.body) {
        Ok(problem) => ClientError::Problem(Box::new(problem)),
        Err(_) if status.is_server_error() => {
            ClientError::Unknown { detail: format!("status {status} without a reason") }
        }
        Err(_) if status.as_u16() == 413 => ClientError::malformed(
            path,
            "a proxy refused the request as too large; its operator must allow bodies of 4 MiB",
        ),
        Err(e) => ClientError::malformed(path, format!("status {status}, no problem+json: {e}")),
    })
}

fn decode<T: DeserializeOwned>(path: &str, bytes: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(bytes).map_err(|e| ClientError::malformed(path, e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Outcome;
    use quorate_protocol::api::{Content, ContentText};

    #[test]
    fn a_body_that_cannot_be_written_is_certainly_not_sent() {
        let content = Content::from_iter([("$serde_json::private::RawValue".into(), "1".into())]);
        let request = Request::new(Method::POST, "/", None).with_json(&ContentText::from(content));
        assert_eq!(request.err().map(|error| error.outcome()), Some(Outcome::NotDone));
    }
}
