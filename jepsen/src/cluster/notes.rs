//! Buffers the observations of faults for `records/`. Times are relative to the start of the run.

use serde_json::Value;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

#[derive(Debug)]
pub struct Notes {
    start: Instant,
    lines: Vec<(&'static str, Value)>,
}

impl Notes {
    pub fn since(start: Instant) -> Self {
        Self { start, lines: Vec::new() }
    }

    pub fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Converts a Unix timestamp to the run's time.
    pub fn at_ms(&self, unix_s: f64) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let ago_s = now.map_or(0.0, |now| now.as_secs_f64()) - unix_s;
        self.now_ms().saturating_sub((ago_s.max(0.0) * 1e3) as u64)
    }

    pub fn add(&mut self, record: &'static str, line: Value) {
        self.lines.push((record, line));
    }

    pub fn take(&mut self) -> Vec<(&'static str, Value)> {
        std::mem::take(&mut self.lines)
    }
}
