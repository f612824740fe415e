//! Reading one custodian's audit plane.

use super::key::AuditorKey;
use super::logs::LogPlace;
use super::shelf::Shelf;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode};
use quorate_client::client::transport::{SendError, Transport};
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::DeploymentId;
use quorate_custody::{PossessionAnswer, PossessionAsked};
use quorate_log::inclusion_proof;
use quorate_log::publish::{Note, Tile, TileKind, TileSource, Wanted, tiles_of};
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for a connection, in milliseconds.
const CONNECT_MS_MAX: u64 = 5_000;
/// Longest wait for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// Tiles asked for at once.
const AT_ONCE: usize = 8;
/// How often a tile that is not there yet is asked for again, of nodes that lag behind.
const AGAIN_MAX: usize = 20;
/// How often a node is connected to before it counts as silent.
const CONNECTIONS_MAX: usize = 4;
/// What a custodian answers that does not keep the entries any more.
const PRUNED: &str = "entries_pruned";
/// Wait in between.
const AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Whether entries were asked for that the custodian does not keep any more.
pub fn is_pruned(e: &Failure) -> bool {
    e.code == PRUNED
}

/// A custodian's audit plane.
pub struct LogClient {
    wire: Transport,
    place: LogPlace,
    deployment: DeploymentId,
    key: Option<Arc<AuditorKey>>,
}

impl LogClient {
    /// Of a place; with an auditor's key it reads entries as well.
    pub fn new(
        place: &LogPlace,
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
        let place = place.clone();
        Ok(Self { wire, place, deployment, key })
    }

    pub fn place(&self) -> &LogPlace {
        &self.place
    }

    pub fn reads_entries(&self) -> bool {
        self.key.is_some()
    }

    fn failure(&self, what: impl std::fmt::Display) -> Failure {
        let next = "see whether its nodes run; the log is the same on all of them";
        let what = format!("log of {}: {what}", self.place.custodian);
        Failure::new(Exit::Unavailable, "unavailable", what, next)
    }

    /// Asks one node for what may be asked again: a connection that fails is tried again.
    async fn ask(
        &self,
        node: usize,
        path: &str,
        token: bool,
        body: Option<&Bytes>,
    ) -> Result<(StatusCode, Bytes), Failure> {
        let mut asked = self.ask_once(node, path, token, body).await;
        for _ in 1..CONNECTIONS_MAX {
            if asked.is_ok() {
                break;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
            asked = self.ask_once(node, path, token, body).await;
        }
        asked
    }

    /// Tells the custodian something, at whichever node takes it. Telling it twice does no harm.
    pub async fn tell(&self, path: &str, body: &str) -> Result<(), Failure> {
        let body = Bytes::from(body.to_owned());
        let mut last = self.failure("it has no nodes");
        for node in 0..self.wire.nodes() {
            match self.ask_once(node, path, true, Some(&body)).await {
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
        let problem: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let text = |key: &str| problem[key].as_str().unwrap_or_default().to_owned();
        let what = format!(
            "log of {}: {path}: {} {}",
            self.place.custodian,
            status.as_u16(),
            text("detail")
        );
        let exit = match status.as_u16() {
            401 | 403 => Exit::Denied,
            404 | 409 | 410 => Exit::Conflict,
            _ => Exit::Unavailable,
        };
        Failure::new(exit, &text("code"), what, text("next_step"))
    }

    async fn ask_once(
        &self,
        node: usize,
        path: &str,
        token: bool,
        body: Option<&Bytes>,
    ) -> Result<(StatusCode, Bytes), Failure> {
        let mut request =
            Request::builder().uri(format!("/{path}")).header(HOST, self.wire.name(node));
        if body.is_some() {
            let kind = (CONTENT_TYPE, "application/json");
            request = request.method(Method::POST).header(kind.0, kind.1);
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
            Ok(Err(SendError::NotSent(e) | SendError::Unknown(e))) => Err(self.failure(e)),
            Ok(Err(SendError::TooLarge)) => Err(self.failure("an answer over 32 MiB")),
            Err(_) => Err(self.failure(format!("{} does not answer", self.wire.name(node)))),
        }
    }

    async fn get(&self, path: &str, token: bool) -> Result<Bytes, Failure> {
        self.fetch(path, token, None).await
    }

    /// Asks the nodes in turn until one has it, or with a `body` until the one that leads answers.
    async fn fetch(
        &self,
        path: &str,
        token: bool,
        posted: Option<&Bytes>,
    ) -> Result<Bytes, Failure> {
        let mut last = None;
        for again in 0..AGAIN_MAX {
            let mut missing = false;
            for node in 0..self.wire.nodes() {
                let (status, body) = match self.ask(node, path, token, posted).await {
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
                if failure.exit == Exit::Denied || is_pruned(&failure) {
                    return Err(failure);
                }
                last = Some(failure);
            }
            if !missing || again + 1 == AGAIN_MAX {
                break;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
        Err(last.unwrap_or_else(|| self.failure("it has no nodes")))
    }

    /// The newest checkpoint of any of its nodes, as it came. Nothing of it is verified.
    pub async fn checkpoint(&self) -> Result<Note, Failure> {
        let all: Vec<usize> = (0..self.wire.nodes()).collect();
        let asked = all.iter().map(|n| self.ask(*n, "checkpoint", false, None));
        let mut best: Option<(u64, usize, Note)> = None;
        let mut last = None;
        for answer in futures::future::join_all(asked).await {
            let read = answer.and_then(|(status, body)| {
                if status != StatusCode::OK {
                    return Err(self.failure(format!("checkpoint: {status}")));
                }
                let note = Note::parse(&body).map_err(|e| self.failure(e))?;
                let size = quorate_log::publish::Checkpoint::parse(note.text());
                Ok((size.map_err(|e| self.failure(e))?.size, note))
            });
            match read {
                Ok((size, note)) => {
                    let rank = (size, note.signatures().len());
                    if best.as_ref().is_none_or(|(s, n, _)| (*s, *n) < rank) {
                        best = Some((rank.0, rank.1, note));
                    }
                }
                Err(e) => last = Some(e),
            }
        }
        let nobody = || last.unwrap_or_else(|| self.failure("it has no nodes"));
        Ok(best.ok_or_else(nobody)?.2)
    }

    /// Fetches the tiles of a tree that are not on the shelf, and the bundles of entries from `from` on where
    /// it has an auditor's key. What the custodian says of entries that it does not keep any more, if there are some.
    pub async fn fill(
        &self,
        shelf: &Shelf,
        size: u64,
        from: u64,
    ) -> Result<Option<Failure>, Failure> {
        let mut wanted: Vec<Tile> = Vec::new();
        for tile in tiles_of(size) {
            if tile.kind == TileKind::Hashes(0) && self.reads_entries() {
                let kind = TileKind::Entries;
                if tile.start() + u64::from(tile.width) > from {
                    wanted.push(Tile { kind, ..tile });
                }
            }
            wanted.push(tile);
        }
        wanted.retain(|t| !shelf.has(t));
        let mut asked = stream::iter(wanted.into_iter().map(|tile| async move {
            let entries = tile.kind == TileKind::Entries;
            match self.get(&tile.to_string(), entries).await {
                Ok(bytes) => shelf.put(&tile, &bytes).map(|()| None),
                Err(e) if is_pruned(&e) => Ok(Some(e)),
                Err(e) => Err(e),
            }
        }))
        .buffer_unordered(AT_ONCE);
        let mut pruned = None;
        while let Some(done) = asked.next().await {
            pruned = done?.or(pruned);
        }
        Ok(pruned)
    }

    /// What auditors are given beside entries: `openings/N` or `orders`, as it came.
    pub async fn given(&self, path: &str) -> Result<Bytes, Failure> {
        self.get(path, true).await
    }

    /// Fetches the hashes that prove entry `index` of a tree of `size`.
    pub async fn hashes(&self, index: u64, size: u64) -> Result<TileSource, Failure> {
        let wanted = Wanted::new(size);
        inclusion_proof(&wanted, index, size).map_err(|e| self.failure(e))?;
        let mut out = TileSource::new(size);
        for tile in wanted.into_tiles() {
            let bytes = self.get(&tile.to_string(), false).await?;
            out.add(tile, &bytes).map_err(|e| self.failure(e))?;
        }
        Ok(out)
    }

    /// Has the custodian open its shares of some keys; its answer, with a signature that holds.
    pub async fn possession(
        &self,
        asked: &PossessionAsked,
        log_key: &[u8; 32],
    ) -> Result<PossessionAnswer, Failure> {
        let body = serde_json::to_vec(asked).map_err(|e| self.failure(e))?;
        let bytes = self.fetch("possession", true, Some(&body.into())).await?;
        let answer: PossessionAnswer =
            serde_json::from_slice(&bytes).map_err(|e| self.failure(e))?;
        let own = answer.custodian == self.place.custodian && answer.answers(asked);
        match own && answer.is_by(&self.deployment, log_key) {
            true => Ok(answer),
            false => {
                Err(self.failure("its answer about shares is not to the question, or not signed"))
            }
        }
    }
}
