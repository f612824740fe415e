//! A client for one custodian's audit plane, on top of the SDK's transport.

use super::files::Dir;
use super::key::AuditorKey;
use super::logs::LogSource;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode};
use quorate_client::api::deserialize_content;
use quorate_client::client::transport::{SendError, Transport};
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::{DeploymentId, OrderId};
use quorate_log::inclusion_proof;
use quorate_log::publish::{Checkpoint, Note, Tile, TileKind, TileRecorder, TileSource, tiles_of};
use quorate_platform::boxed;
use quorate_platform::join_few;
use quorate_protocol::api::audit::{CHECKPOINT, ORDERS, POSSESSION};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::possession::{PossessionAnswer, PossessionRequest};
use quorate_review::entry_tiles;
use std::sync::Arc;
use std::time::Duration;

const CONNECT_MS_MAX: u64 = 5_000;
const ANSWER_MAX: Duration = Duration::from_secs(30);
const CONCURRENT_TILES: usize = 8;
/// Rounds over all nodes for a file that lagging nodes do not have yet.
const ROUNDS_MAX: usize = 20;
/// Connection attempts before a node counts as unreachable.
const CONNECTIONS_MAX: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(250);

pub fn is_pruned(e: &Failure) -> bool {
    e.code == ErrorCode::EntriesPruned
}

pub fn is_lost(e: &Failure) -> bool {
    e.code == ErrorCode::EntriesLost
}

pub struct LogClient {
    wire: Transport,
    pub place: LogSource,
    deployment: DeploymentId,
    key: Option<Arc<AuditorKey>>,
}

impl LogClient {
    /// Without an auditor's key, the client can read only checkpoints and hashes.
    pub fn new(
        place: &LogSource,
        deployment: DeploymentId,
        key: Option<Arc<AuditorKey>>,
    ) -> Result<Self, Failure> {
        let name = &place.custodian;
        let ca = place.ca_pem.as_bytes();
        let wire = Transport::new(&place.endpoints, ca, None, CONNECT_MS_MAX).map_err(|e| {
            Failure::usage(
                format!("audit plane of {name}: {e}"),
                format!("name it in client.toml as audit.{name} = [\"https://HOST:PORT\"]"),
            )
        })?;
        Ok(Self { wire, place: place.clone(), deployment, key })
    }

    pub fn reads_entries(&self) -> bool {
        self.key.is_some()
    }

    fn failure(&self, what: impl std::fmt::Display) -> Failure {
        let next = "check its address under [audit] in client.toml, and ask its operator whether its nodes are running";
        let what = format!("log of {}: {what}", self.place.custodian);
        Failure::new(Exit::Unavailable, ErrorCode::Unavailable, what, next)
    }

    /// Sends an idempotent request to one node, and retries if the connection fails.
    async fn send(
        &self,
        node: usize,
        path: &str,
        token: bool,
        body: Option<&Bytes>,
    ) -> Result<(StatusCode, Bytes), Failure> {
        for _ in 1..CONNECTIONS_MAX {
            match self.send_once(node, path, token, body).await {
                Ok(reply) => return Ok(reply),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
        self.send_once(node, path, token, body).await
    }

    /// Posts an idempotent request to the first node that is available.
    pub async fn post(&self, path: &str, body: &str) -> Result<(), Failure> {
        let body = Bytes::from(body.to_owned());
        let mut last = self.failure("the custodian has no nodes");
        for node in 0..self.wire.nodes() {
            match self.send_once(node, path, true, Some(&body)).await {
                Ok((status, _)) if status.is_success() => return Ok(()),
                Ok((status, body)) => last = self.refused(path, status, &body),
                Err(e) => last = e,
            }
            if last.exit != Exit::Unavailable {
                break;
            }
        }
        Err(last)
    }

    fn refused(&self, path: &str, status: StatusCode, body: &[u8]) -> Failure {
        let problem = deserialize_content(&mut serde_json::Deserializer::from_slice(body));
        let problem = serde_json::Value::Object(problem.unwrap_or_default());
        let text = |key: &str| problem[key].as_str().unwrap_or_default().to_owned();
        let (custodian, status) = (&self.place.custodian, status.as_u16());
        let what = format!("log of {custodian}: {path}: {status} {}", text("detail"));
        let exit = match status {
            401 | 403 => Exit::Denied,
            404 | 409 | 410 => Exit::Conflict,
            _ => Exit::Unavailable,
        };
        Failure::new(exit, text("code").as_str(), what, text("next_step"))
    }

    #[boxed]
    async fn send_once(
        &self,
        node: usize,
        path: &str,
        token: bool,
        body: Option<&Bytes>,
    ) -> Result<(StatusCode, Bytes), Failure> {
        let mut request =
            Request::builder().uri(format!("/{path}")).header(HOST, self.wire.name(node));
        if body.is_some() {
            request = request.method(Method::POST).header(CONTENT_TYPE, "application/json");
        }
        if let (true, Some(key)) = (token, &self.key) {
            let text = key.token(self.deployment, &self.place.custodian)?;
            let value = HeaderValue::from_str(&format!("Bearer {text}"));
            let mut value = value.map_err(|e| self.failure(e))?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        let request =
            request.body(Full::new(body.cloned().unwrap_or_default())).map_err(|e| e.to_string());
        let send = tokio::time::timeout(ANSWER_MAX, self.wire.send(node, request)).await;
        match send {
            Ok(Ok(reply)) => Ok((reply.status, reply.body)),
            Ok(Err(
                SendError::NotSent(e) | SendError::Certificate(_, e) | SendError::Unknown(e),
            )) => Err(self.failure(e)),
            Ok(Err(SendError::TooLarge)) => Err(self.failure("the reply is over 32 MiB")),
            Err(_) => Err(self.failure(format!("{} does not answer", self.wire.name(node)))),
        }
    }

    /// Fetches a file without verifying it. With `token`, authenticates as the auditor.
    pub async fn get(&self, path: &str, token: bool) -> Result<Bytes, Failure> {
        self.fetch(path, token, None).await
    }

    /// Fetches a list that grows with the log, from a node that has at least `size` entries.
    pub async fn get_list(&self, path: &str, size: u64) -> Result<Bytes, Failure> {
        self.get(&format!("{path}?size={size}"), true).await
    }

    /// Like [`Self::get_list`], for the page of orders that follows `after`.
    pub async fn get_orders(&self, size: u64, after: Option<OrderId>) -> Result<Bytes, Failure> {
        let after = after.map(|id| format!("&after={id}")).unwrap_or_default();
        self.get(&format!("{}?size={size}{after}", ORDERS.relative()), true).await
    }

    /// Tries the nodes in turn until one has the file or, for a POST, until the leader answers.
    async fn fetch(
        &self,
        path: &str,
        token: bool,
        posted: Option<&Bytes>,
    ) -> Result<Bytes, Failure> {
        let mut last = None;
        for round in 0..ROUNDS_MAX {
            let mut missing = false;
            for node in 0..self.wire.nodes() {
                let (status, body) = match self.send(node, path, token, posted).await {
                    Ok(answer) => answer,
                    Err(e) => {
                        last.get_or_insert(e);
                        continue;
                    }
                };
                if status == StatusCode::OK {
                    return Ok(body);
                }
                let failure = self.refused(path, status, &body);
                missing |= failure.exit == Exit::Conflict;
                missing |= posted.is_some() && failure.exit == Exit::Unavailable;
                if failure.exit == Exit::Denied || is_pruned(&failure) || is_lost(&failure) {
                    return Err(failure);
                }
                last = Some(failure);
            }
            if !missing || round + 1 == ROUNDS_MAX {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(last.unwrap_or_else(|| self.failure("the custodian has no nodes")))
    }

    /// Returns the largest checkpoint of any node, with the most signatures. It is not verified.
    pub async fn checkpoint(&self) -> Result<Note, Failure> {
        let replies = (0..self.wire.nodes()).map(|node| async move {
            let (status, body) = self.send(node, CHECKPOINT.relative(), false, None).await?;
            if status != StatusCode::OK {
                return Err(self.failure(format!("checkpoint: {status}")));
            }
            let note = Note::parse(&body).map_err(|e| self.failure(e))?;
            let size = Checkpoint::parse(note.text()).map_err(|e| self.failure(e))?.size;
            Ok(((size, note.signatures().len()), note))
        });
        let replies = join_few(replies).await.into_iter();
        let best = replies.max_by_key(|reply| reply.as_ref().ok().map(|(rank, _)| *rank));
        Ok(best.ok_or_else(|| self.failure("the custodian has no nodes"))??.1)
    }

    /// Downloads the missing hash tiles and, for an auditor, the entries starting at `from`.
    ///
    /// Returns the custodian's refusal if some of these entries were pruned.
    pub async fn fill(&self, dir: &Dir, size: u64, from: u64) -> Result<Option<Failure>, Failure> {
        self.download(dir, tiles_of(size)).await?;
        if !self.reads_entries() {
            return Ok(None);
        }
        self.download(dir, entry_tiles(size).filter(|t| t.start() + u64::from(t.width) > from))
            .await
    }

    /// Downloads those of `tiles` that `dir` lacks. Returns the refusal if some were pruned.
    ///
    /// If some are lost, it fails after it has downloaded the others.
    pub async fn download(
        &self,
        dir: &Dir,
        tiles: impl Iterator<Item = Tile>,
    ) -> Result<Option<Failure>, Failure> {
        let mut asked = stream::iter(tiles.filter(|t| !dir.has_tile(t)).map(|tile| async move {
            let entries = tile.kind == TileKind::Entries;
            match self.get(&tile.to_string(), entries).await {
                Ok(bytes) => dir.write(&tile.to_string(), &bytes).map(|()| None),
                Err(e) if is_pruned(&e) || is_lost(&e) => Ok(Some(e)),
                Err(e) => Err(e),
            }
        }))
        .buffer_unordered(CONCURRENT_TILES);
        let (mut pruned, mut loss) = (None, None);
        while let Some(done) = asked.next().await {
            match done? {
                Some(e) if is_lost(&e) => loss = Some(e),
                other => pruned = other.or(pruned),
            }
        }
        loss.map_or(Ok(pruned), Err)
    }

    /// Fetches the hashes that prove entry `index` of a tree of `size`.
    pub async fn hashes(&self, index: u64, size: u64) -> Result<TileSource, Failure> {
        let wanted = TileRecorder::new(size);
        inclusion_proof(&wanted, index, size).map_err(|e| self.failure(e))?;
        let mut out = TileSource::new(size);
        for tile in wanted.into_tiles() {
            let bytes = self.get(&tile.to_string(), false).await?;
            out.add(tile, &bytes).map_err(|e| self.failure(e))?;
        }
        Ok(out)
    }

    /// Sends a possession check, and verifies the signature of the answer.
    pub async fn possession(&self, asked: &PossessionRequest) -> Result<PossessionAnswer, Failure> {
        let body = serde_json::to_vec(asked).map_err(|e| self.failure(e))?;
        let bytes = self.fetch(POSSESSION.relative(), true, Some(&body.into())).await?;
        let answer: PossessionAnswer =
            serde_json::from_slice(&bytes).map_err(|e| self.failure(e))?;
        let own = answer.custodian == self.place.custodian && answer.answers(asked);
        match own && answer.is_by(&self.deployment, self.place.log.public()) {
            true => Ok(answer),
            false => Err(Failure {
                next: "compare the fingerprint of its descriptor with its owner".into(),
                ..self.failure("its answer is unsigned or does not match the request")
            }),
        }
    }
}
