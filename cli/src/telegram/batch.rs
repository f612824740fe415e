//! From one chat's messages to request bodies, on a thread of its own.

use super::files::{Counts, Uploader};
use super::records::{Messages, records};
use super::survey::{NAMED_MAX, Survey, Unread};
use super::value::Notes;
use bytes::Bytes;
use quorate_client::exit::{Exit, Failure};
use quorate_protocol::api::MESSAGES_PER_CALL_MAX;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Largest body of one append, in bytes.
pub const BATCH_BYTES_MAX: usize = 2 << 20;

pub struct Batch {
    pub body: Bytes,
    pub records: u64,
    /// Messages of the file that end in it.
    pub messages: u64,
    /// Bytes of the file they took.
    pub bytes: u64,
}

pub struct Builder {
    id: String,
    chat: String,
    next: u64,
    body: String,
    records: u64,
    messages: u64,
    bytes: u64,
}

impl Builder {
    /// Of import `id`, for `chat` (`archive`, `c0`, …), whose next record is number `next`.
    pub fn new(id: String, chat: String, next: u64) -> Self {
        Self { id, chat, next, body: String::new(), records: 0, messages: 0, bytes: 0 }
    }

    /// Adds a record; gives back the batch that was full before it.
    pub fn push(&mut self, record: &str) -> Option<Batch> {
        let full = self.records as usize >= MESSAGES_PER_CALL_MAX
            || self.body.len() + record.len() + 256 > BATCH_BYTES_MAX;
        let batch = if full { self.flush() } else { None };
        self.body.push_str(if self.records == 0 { "{\"messages\":[" } else { "," });
        let key = format!("imp-{}-{}-{}", self.id, self.chat, self.next);
        // The key needs no escaping: hex, letters, digits and dashes.
        self.body.push_str("{\"idempotency_key\":\"");
        self.body.push_str(&key);
        self.body.push_str("\",\"content\":");
        self.body.push_str(record);
        self.body.push('}');
        self.records += 1;
        self.next += 1;
        batch
    }

    pub fn flush(&mut self) -> Option<Batch> {
        if self.records == 0 {
            return None;
        }
        self.body.push_str("]}");
        Some(Batch {
            body: Bytes::from(std::mem::take(&mut self.body)),
            records: std::mem::take(&mut self.records),
            messages: std::mem::take(&mut self.messages),
            bytes: std::mem::take(&mut self.bytes),
        })
    }
}

/// Reads one chat's messages on a thread of its own.
pub struct Reader {
    pub survey: Arc<Survey>,
    pub file: PathBuf,
    pub index: usize,
    /// Records that are stored already.
    pub skip: u64,
    pub builder: Builder,
    pub to_send: mpsc::Sender<Batch>,
    /// Records of the chat's profile, before its messages.
    pub pieces: Vec<String>,
    /// Uploads media files; without it they are left out.
    pub files: Option<Uploader>,
}

/// What reading found besides messages.
#[derive(Default)]
pub struct ReadOut {
    /// What was unusual but kept.
    pub notes: Notes,
    /// Messages that could not be read (the first of them).
    pub unread: Vec<Unread>,
    pub unread_total: u64,
    /// Messages that were stored already.
    pub skipped: u64,
    pub files: Counts,
}

impl Reader {
    /// Reads to the end, or until nobody takes batches any more.
    pub fn run(mut self) -> Result<ReadOut, Failure> {
        let survey = self.survey.clone();
        let source = &survey.chats[self.index];
        let mut out = ReadOut::default();
        let mut skip = self.skip;
        for piece in std::mem::take(&mut self.pieces) {
            if !self.put(&piece, &mut skip) {
                return Ok(out);
            }
        }
        let Some(span) = source.messages else {
            self.finish();
            return Ok(out);
        };
        let path = match source.list {
            "root" => "messages".to_owned(),
            list => format!("{list}.list[{}].messages", source.index),
        };
        let mut messages = Messages::open(&self.file, span, path)
            .map_err(|e| Failure::file("open", &self.file, &e))?;
        let mut offset = messages.offset();
        while let Some(item) = messages.next_item().map_err(|e| changed(&self.file, &e))? {
            if let Some(unread) = item.unread {
                out.unread_total += 1;
                if out.unread.len() < NAMED_MAX {
                    out.unread.push(unread);
                }
            }
            let taken = messages.offset() - offset;
            offset = messages.offset();
            let records = match self.records(item.message, &mut skip)? {
                Some(records) => records,
                None => {
                    out.skipped += 1;
                    continue;
                }
            };
            for record in &records {
                if !self.put(record, &mut skip) {
                    return Ok(out);
                }
            }
            self.builder.messages += 1;
            self.builder.bytes += taken;
        }
        out.files = self.files.as_ref().map(|f| f.counts).unwrap_or_default();
        out.notes = messages.notes;
        self.finish();
        Ok(out)
    }

    /// What a message is stored as, its files first; `None` when all of it is stored already.
    fn records(&mut self, message: Value, skip: &mut u64) -> Result<Option<Vec<String>>, Failure> {
        let mut message = message;
        let Some(files) = &mut self.files else {
            let records = records(message);
            let stored = records.len() as u64 <= *skip;
            *skip -= if stored { records.len() as u64 } else { 0 };
            return Ok((!stored).then_some(records));
        };
        if *skip > 0 {
            let mut stored = message.clone();
            files.lengthen(&mut stored);
            let count = records(stored).len() as u64;
            if count <= *skip {
                *skip -= count;
                return Ok(None);
            }
        }
        files.attach(&mut message)?;
        Ok(Some(records(message)))
    }

    /// False when nobody takes batches any more.
    fn put(&mut self, record: &str, skip: &mut u64) -> bool {
        if *skip > 0 {
            *skip -= 1;
            return true;
        }
        match self.builder.push(record) {
            Some(batch) => self.to_send.blocking_send(batch).is_ok(),
            None => true,
        }
    }

    fn finish(mut self) {
        if let Some(batch) = self.builder.flush() {
            // Nobody takes it only when sending failed, which is reported there.
            let _ = self.to_send.blocking_send(batch);
        }
    }
}

fn changed(file: &Path, e: &dyn std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Failed,
        "file_changed",
        format!("{} is not what it was a moment ago: {e}", file.display()),
        "let nothing write to it, and run the command again",
    )
}
