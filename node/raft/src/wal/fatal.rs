//! Stops the process when a durable write fails or a raft group ends.
//!
//! A failed fsync is never retried: the kernel may drop the dirty pages and report success the next
//! time ("fsyncgate", 2018). The node's peers have its data.

use std::io::Write;
use std::sync::Arc;

/// `EX_SOFTWARE` of sysexits.h.
pub const EXIT_DISK_FAILED: i32 = 70;
/// `EX_OSERR` of sysexits.h.
pub const EXIT_CONSENSUS_ENDED: i32 = 71;

/// The handler for errors that a node cannot survive.
#[derive(Clone)]
pub struct Fatal(Arc<dyn Fn(&str) + Send + Sync>);

impl Fatal {
    /// Uses a custom handler. Tests record the reason instead of exiting.
    pub fn new(f: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(f))
    }

    /// Exits rather than aborts, because a core dump could contain leased keys.
    fn exit(code: i32, summary: &'static str, advice: &'static str) -> Self {
        Self::new(move |reason| {
            tracing::error!(reason, "stopping: {summary}");
            let _ = writeln!(std::io::stderr(), "quorate-node: stopping: {reason}\n{advice}");
            std::process::exit(code);
        })
    }

    /// Exits with [`EXIT_CONSENSUS_ENDED`], so that the supervisor restarts the node.
    pub fn consensus() -> Self {
        let advice = "acknowledged writes are safe; start this node again, and report the lines \
                      above if it happens twice";
        Self::exit(EXIT_CONSENSUS_ENDED, "consensus ended", advice)
    }

    /// Reports `reason`. With the default handler it does not return.
    pub fn report(&self, reason: &str) {
        (self.0)(reason);
    }
}

impl Default for Fatal {
    /// Exits with [`EXIT_DISK_FAILED`].
    fn default() -> Self {
        let advice = "acknowledged writes are safe on the other nodes; check this node's disk and \
                      free space, then replace the node or restart it on a healthy disk";
        Self::exit(EXIT_DISK_FAILED, "a durable write failed", advice)
    }
}

impl std::fmt::Debug for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Fatal")
    }
}
