//! Attaches strace to a running node, to observe and change its system calls.

use crate::cluster::Node;
use anyhow::Context;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// Detaches on drop.
pub(super) struct Trace {
    tracer: Child,
    log: PathBuf,
}

impl Trace {
    /// Traces the comma-separated `calls`, and applies the strace expression `inject` to them.
    pub(super) fn attach(node: &Node, calls: &str, inject: &str) -> anyhow::Result<Self> {
        let pid = node.pid()?;
        let log = node.log.with_extension("strace");
        let seen = std::fs::File::create(&log)?;
        let tracer = Command::new("strace")
            .args(["-f", "-q", "-ttt", "-p", &pid.to_string()])
            .args(["-e", &format!("trace={calls}")])
            .args(["-e", &format!("inject={calls}:{inject}")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            // The output of -o would be buffered.
            .stderr(seen)
            .spawn()
            .context("start strace; is it installed?")?;
        Ok(Self { tracer, log })
    }

    pub(super) fn seen(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Returns the Unix time of the first line that contains `what`.
    pub(super) fn first(&self, what: &str) -> Option<f64> {
        let seen = self.seen();
        let line = seen.lines().find(|l| l.contains(what))?;
        // `[pid 7] 1797500684.404527 fsync(1) = 0 (INJECTED)`, without the pid while there is one thread.
        let mut words = line.split([' ', ']']).filter(|w| w.contains('.'));
        words.find_map(|w| w.parse().ok())
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        // strace has already exited if the node has.
        let _ = self.tracer.kill();
        let _ = self.tracer.wait();
    }
}
