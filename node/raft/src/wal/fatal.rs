//! Stops the process when its storage fails, a raft group ends, or the node runs twice.
//!
//! A failed fsync is never retried: the kernel may drop the dirty pages and report success the next
//! time ("fsyncgate", 2018).

use super::advice::disk_advice;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// `EX_SOFTWARE` of sysexits.h.
pub const EXIT_DISK_FAILED: i32 = 70;
/// `EX_OSERR` of sysexits.h.
pub const EXIT_CONSENSUS_ENDED: i32 = 71;
/// Another process runs under this node id.
pub const EXIT_STARTED_TWICE: i32 = 72;
/// The program is too old or too new for its data or its cluster.
pub const EXIT_WRONG_VERSION: i32 = 73;

/// The handler for errors that a node cannot survive.
#[derive(Clone)]
pub struct Fatal {
    handler: Arc<dyn Fn(&str) + Send + Sync>,
    /// The size of the cluster, or 0 while it is unknown.
    voters: Arc<AtomicUsize>,
}

impl Fatal {
    /// Uses a custom handler. Tests record the reason instead of exiting.
    pub fn new(f: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { handler: Arc::new(f), voters: Arc::default() }
    }

    /// Exits rather than aborts, because a core dump could contain leased keys.
    fn exit(code: i32, summary: &'static str, advice: fn(&str, usize) -> String) -> Self {
        let voters = Arc::new(AtomicUsize::new(0));
        let shared = voters.clone();
        let handler = Arc::new(move |reason: &str| {
            let advice = advice(reason, shared.load(Ordering::Relaxed));
            tracing::error!(reason, "stopping: {summary}");
            if let Some(simulator) = quorate_platform::simulator() {
                return simulator.exit(code, reason);
            }
            quorate_net::logging::write_and_flush(&format!(
                "quorate-node: stopping: {reason}\n{advice}"
            ));
            std::process::exit(code);
        });
        Self { handler, voters }
    }

    /// Exits with [`EXIT_CONSENSUS_ENDED`], so that the supervisor restarts the node.
    pub fn consensus() -> Self {
        Self::exit(EXIT_CONSENSUS_ENDED, "consensus ended", |_, _| {
            "acknowledged writes are safe; start this node again, and report the lines above if it \
             happens twice"
                .into()
        })
    }

    /// Exits with [`EXIT_STARTED_TWICE`].
    pub fn duplicate() -> Self {
        Self::exit(EXIT_STARTED_TWICE, "another process runs as this node", |_, _| {
            "the cluster continues with the other process; do not start this copy again. To add a \
             node, create one with `new-node` (docs/operations/nodes.md, a node was started twice)"
                .into()
        })
    }

    /// Exits with [`EXIT_WRONG_VERSION`].
    pub fn wrong_version() -> Self {
        Self::exit(EXIT_WRONG_VERSION, "this version is too old", |_, _| {
            "keep the data directory, and install that version (docs/operations/upgrade.md)".into()
        })
    }

    /// Sets the size of the cluster, which decides what advice is safe.
    pub fn set_voters(&self, voters: usize) {
        self.voters.store(voters, Ordering::Relaxed);
    }

    /// Reports `reason`. With the default handler it does not return.
    pub fn report(&self, reason: &str) {
        (self.handler)(reason);
    }
}

impl Default for Fatal {
    /// Exits with [`EXIT_DISK_FAILED`].
    fn default() -> Self {
        Self::exit(EXIT_DISK_FAILED, "the storage failed", disk_advice)
    }
}

impl std::fmt::Debug for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Fatal")
    }
}
