//! Chooses the node to ask: remembers which one answered, and notices one that is unresponsive.
//!
//! A slow request is not a reason to leave a node, because repeating it would add to the load. The
//! client leaves when the node does not even complete a TLS handshake, while another node does.
//! A busy client also moves to the home's leader, which saves forwarding each request.

use super::transport::{SendError, Transport};
use futures::future::{pending, select_ok};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a node may be silent before it is probed.
const PROBE_AFTER: Duration = Duration::from_millis(500);
/// How long a probe may take before the other nodes are probed, too.
const COMPARE_AFTER: Duration = Duration::from_millis(300);
/// The least time that a node is given after another node has answered its probe.
const GRACE: Duration = Duration::from_millis(500);
/// How often a home is probed while other homes wait for it.
const PROBE_ALL_EVERY: Duration = Duration::from_secs(2);
/// Forwarded requests before the leader is searched. A short command would gain nothing.
const SEARCH_AFTER_REQUESTS: usize = 16;
/// The least time between two searches, because the leader may be out of this client's reach.
const SEARCH_EVERY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct NodeChoice {
    preferred: AtomicUsize,
    /// The file that names the preferred node, and the node in it.
    stored: Mutex<Option<(PathBuf, usize)>>,
    /// The node that last showed a sign of life, and when.
    alive: Mutex<Option<(usize, Instant)>>,
    /// Concurrent requests share one probe. Holds the node last found unresponsive, and when.
    probe: tokio::sync::Mutex<Option<(usize, Instant)>>,
    /// Forwarded requests since the last search for the leader, and when that began.
    forwarded: Mutex<(usize, Option<Instant>)>,
}

impl NodeChoice {
    pub fn preferred(&self) -> usize {
        self.preferred.load(Relaxed)
    }

    /// Prefers `next`, unless another request has left `node` already.
    pub fn leave(&self, node: usize, next: usize) {
        let _ = self.preferred.compare_exchange(node, next, Relaxed, Relaxed);
    }

    /// Prefers the node that `file` names. The file is only a hint, so errors are ignored.
    pub fn load(&self, transport: &Transport, file: PathBuf) {
        let name = crate::small_file::read_limited(&file).unwrap_or_default();
        let node = (0..transport.nodes()).find(|n| transport.name(*n).as_bytes() == name);
        self.preferred.store(node.unwrap_or(0), Relaxed);
        *self.stored.lock() = Some((file, self.preferred()));
    }

    /// Records that `node` served a request.
    pub fn answered(&self, transport: &Transport, node: usize) {
        *self.alive.lock() = Some((node, Instant::now()));
        if let Some((file, stored)) = &mut *self.stored.lock()
            && std::mem::replace(stored, node) != node
            && let Err(error) = std::fs::write(file, transport.name(node))
        {
            tracing::debug!(%error, "cannot remember which node answered");
        }
    }

    /// Counts a forwarded request, and returns whether to search for the leader now.
    pub fn count_forwarded(&self) -> bool {
        let (count, searched) = &mut *self.forwarded.lock();
        *count += 1;
        let due = *count >= SEARCH_AFTER_REQUESTS
            && searched.is_none_or(|at| at.elapsed() >= SEARCH_EVERY);
        if due {
            (*count, *searched) = (0, Some(Instant::now()));
        }
        due
    }

    /// Runs `work`, but fails with `error` if `node` is unresponsive and another node is not.
    pub async fn unless_unresponsive<T>(
        &self,
        transport: &Transport,
        node: usize,
        error: fn(String) -> SendError,
        work: impl Future<Output = Result<T, SendError>>,
    ) -> Result<T, SendError> {
        tokio::select! {
            biased;
            done = work => done,
            () = self.unresponsive(transport, node), if transport.nodes() > 1 => {
                Err(error(format!("{} does not respond", transport.name(node))))
            }
        }
    }

    async fn unresponsive(&self, transport: &Transport, node: usize) {
        let recent = |(which, at): (usize, Instant)| which == node && at.elapsed() < PROBE_AFTER;
        loop {
            sleep(PROBE_AFTER).await;
            let mut verdict = self.probe.lock().await;
            if verdict.is_some_and(recent) {
                return;
            }
            if self.alive.lock().is_some_and(recent) {
                continue;
            }
            tokio::select! {
                biased;
                // A refusal counts, too: a node that shuts down still finishes its requests.
                _ = Box::pin(transport.probe(node)) => *self.alive.lock() = Some((node, Instant::now())),
                next = Box::pin(faster_node(transport, node)) => {
                    *verdict = Some((node, Instant::now()));
                    return self.leave(node, next);
                }
            }
        }
    }
}

/// Returns the last error once no node completes a TLS handshake.
pub(super) async fn until_unreachable(transport: &Transport) -> SendError {
    sleep(PROBE_AFTER).await;
    loop {
        let probes = (0..transport.nodes()).map(|node| Box::pin(transport.probe(node)));
        if let Err(error) = select_ok(Vec::from_iter(probes)).await.map(drop) {
            return error;
        }
        sleep(PROBE_ALL_EVERY).await;
    }
}

/// Returns another node that responds, once `slow` has had much longer than that node needed.
async fn faster_node(transport: &Transport, slow: usize) -> usize {
    sleep(COMPARE_AFTER).await;
    let began = Instant::now();
    let others = (0..transport.nodes()).filter(|node| *node != slow);
    let probes = others.map(|n| Box::pin(async move { transport.probe(n).await.map(|()| n) }));
    let Ok((node, _)) = select_ok(probes).await else { return pending().await };
    sleep(began.elapsed().max(GRACE)).await;
    node
}
