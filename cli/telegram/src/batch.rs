//! Packs one chat's records into request bodies, without parsing them again.

use quorate_protocol::api::MESSAGES_PER_CALL_MAX;
use std::fmt::Write;

/// The largest body that nginx accepts by default. The largest record fits, too.
const BATCH_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct Batch {
    pub body: String,
    pub records: u64,
    /// Messages whose last record is in this batch.
    pub messages: u64,
    /// The size of these messages in the file.
    pub bytes: u64,
}

pub struct Batcher {
    /// Start of each idempotency key. It must need no escaping in JSON.
    prefix: String,
    next: u64,
    /// How many of the coming records an earlier run has stored. They are dropped.
    pub skip: u64,
    pub open: Batch,
}

impl Batcher {
    pub fn new(prefix: String, stored: u64) -> Self {
        Self { prefix, next: stored, skip: stored, open: Batch::default() }
    }

    /// Adds a record. Returns the previous batch if the record did not fit into it.
    pub fn push(&mut self, record: &str) -> Option<Batch> {
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        let full = self.open.records as usize >= MESSAGES_PER_CALL_MAX
            || self.open.body.len() + record.len() + 256 > BATCH_BYTES_MAX;
        let batch = if full { self.flush() } else { None };
        let Self { prefix, next, open, .. } = self;
        open.body += if open.records == 0 { r#"{"messages":["# } else { "," };
        let _ = write!(open.body, r#"{{"idempotency_key":"{prefix}-{next}","content":{record}}}"#);
        open.records += 1;
        *next += 1;
        batch
    }

    /// Returns the number of the last one of the coming `records`. An earlier run must lack it.
    pub fn last_of(&self, records: usize) -> u64 {
        self.next + records as u64 - self.skip - 1
    }

    pub fn flush(&mut self) -> Option<Batch> {
        let mut batch = (self.open.records > 0).then(|| std::mem::take(&mut self.open))?;
        batch.body += "]}";
        Some(batch)
    }
}
