//! Packs one chat's records into request bodies, without parsing them again.

use quorate_protocol::api::MESSAGES_PER_CALL_MAX;
use quorate_protocol::api::objects::FILES_OF_REQUEST_MAX;
use std::fmt::Write;
use std::time::{Duration, Instant};

/// The largest body that nginx accepts by default. The largest record fits, too.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// How long a batch with files waits for further uploads. Files expire without their message.
const FILES_WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Batch {
    pub body: String,
    pub records: u64,
    /// Messages whose last record is in this batch.
    pub messages: u64,
    /// The size of these messages in the file.
    pub bytes: u64,
    /// The files that its records name.
    files: usize,
    /// When it got the first of them.
    first_file: Option<Instant>,
}

impl Batch {
    /// Counts a message whose last record is in this batch.
    pub fn count_message(&mut self, bytes: u64, files: usize) {
        self.messages += 1;
        self.bytes += bytes;
        self.files += files;
        if files > 0 {
            self.first_file.get_or_insert_with(Instant::now);
        }
    }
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

    /// Returns the open batch if it must be sent before `files` further ones are uploaded.
    pub fn flush_before(&mut self, files: usize) -> Option<Batch> {
        let has_waited = self.open.first_file.is_some_and(|at| at.elapsed() >= FILES_WAIT_MAX);
        if has_waited || self.open.files + files > FILES_OF_REQUEST_MAX {
            self.flush()
        } else {
            None
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_names_no_more_files_than_a_request_may() {
        let mut batcher = Batcher::new("key".into(), 0);
        assert!(batcher.push("{}").is_none());
        batcher.open.count_message(2, FILES_OF_REQUEST_MAX - 1);
        assert!(batcher.flush_before(1).is_none());
        assert_eq!(batcher.flush_before(2).map(|batch| batch.messages), Some(1));
    }
}
