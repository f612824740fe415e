//! Records the history during a run.

use crate::history::{History, Kind, Op, Process, Value};
use parking_lot::Mutex;
use std::time::Instant;

pub struct Recorder {
    start: Instant,
    ops: Mutex<Vec<Op>>,
}

impl Recorder {
    pub fn new(start: Instant) -> Self {
        Self { start, ops: Mutex::default() }
    }

    pub fn start(&self) -> Instant {
        self.start
    }

    pub fn push(&self, process: Process, kind: Kind, f: &str, value: Value, error: Option<String>) {
        let mut ops = self.ops.lock();
        // Read the clock under the lock, so that times increase with the index.
        let (index, time) = (ops.len() as u64, self.start.elapsed().as_nanos() as u64);
        ops.push(Op { index, time, process, kind, f: f.to_owned(), value, error });
    }

    /// Returns the history so far. An error indicates a bug in the harness.
    pub fn history(&self) -> anyhow::Result<History> {
        let ops = self.ops.lock().clone();
        History::new(ops).map_err(anyhow::Error::msg)
    }
}
