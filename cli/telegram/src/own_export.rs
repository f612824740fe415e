//! Recognises the messages of a file that were written in the chat which the file continues.
//!
//! No import has stored such a message, so it has no fingerprint. An export gives it the id of its
//! record, or leaves it without an id. The file can also be the export of a copy of the chat, so
//! only the chat's records show whether the chat has the message.

use super::completion::record_of;
use super::export::pages;
use super::files::{FILES, PATH_FIELDS};
use super::senders::is_own;
use super::value::{JsonWriter, UNREADABLE};
use futures::TryStreamExt;
use quorate_client::{Client, Failure};
use quorate_protocol::api::{Content, Message};
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

type Digest = [u8; 32];

/// What a message of the file says about the record that its id names.
struct Claim {
    position: u64,
    sender: Option<String>,
    sent_s: Option<u64>,
    text: Digest,
}

impl Claim {
    fn fits(&self, record: &Message) -> bool {
        let is_same = match self.sent_s {
            Some(sent_s) if !record.content.contains_key("date") => sent_s == record.sent_ms / 1000,
            // The record may have been edited since the export.
            _ => record.revision > 0 || self.text == text_digest(&record.content),
        };
        is_same && self.sender == Some(format!("account{}", record.account))
    }
}

/// Hashes a value as an export writes it, which undoes the escapes of an import.
fn digest(value: &Value) -> Digest {
    let mut writer = JsonWriter::default();
    writer.value(value);
    blake3::hash(&writer.text).into()
}

fn text_digest(content: &Content) -> Digest {
    digest(content.get("text").unwrap_or(&Value::Null))
}

/// Leaves out the paths of files, because an export can change them.
fn content_digest(mut content: Content) -> Digest {
    content.retain(|key, _| key != FILES && !PATH_FIELDS.contains(&key.as_str()));
    digest(&content.into())
}

/// The messages of one chat in the file that an export of Quorate may have written.
#[derive(Default)]
pub(super) struct ExportedMessages {
    by_record: BTreeMap<u64, Claim>,
    /// The positions of the messages without an id, in the file's order.
    by_content: BTreeMap<Digest, VecDeque<u64>>,
}

impl ExportedMessages {
    /// Notes a message that no import has stored. Telegram's own messages are ignored.
    pub(super) fn note(&mut self, position: u64, message: Value) {
        let Value::Object(content) = message else { return };
        let Some(id) = content.get("id") else {
            if !content.contains_key(UNREADABLE) {
                self.by_content.entry(content_digest(content)).or_default().push_back(position);
            }
            return;
        };
        if let Some(record) = record_of(id) {
            let field = |name: &str| content.get(name).and_then(Value::as_str);
            let claim = Claim {
                position,
                sender: field("from_id").map(str::to_owned),
                sent_s: field("date_unixtime").and_then(|seconds| seconds.parse().ok()),
                text: text_digest(&content),
            };
            self.by_record.insert(record, claim);
        }
    }

    /// Returns the sorted positions of the messages that `chat` has, or had before a deletion.
    ///
    /// `imported` has the ids of the records that imports stored, and `last` is the highest id.
    pub(super) async fn find_in(
        mut self,
        client: &Client,
        chat: &str,
        imported: &[Range<u64>],
        last: u64,
    ) -> Result<Vec<Range<u64>>, Failure> {
        let is_imported = |id: u64| imported.iter().any(|ids| ids.contains(&id));
        let first_written = (1..=last).find(|id| !is_imported(*id));
        let first_written = first_written.filter(|_| !self.by_content.is_empty());
        let Some(from) = self.by_record.keys().copied().take(1).chain(first_written).min() else {
            return Ok(Vec::new());
        };
        let (mut found, mut is_other_chat) = (Vec::<u64>::new(), false);
        let mut pages = pages(client, chat, from).await?;
        while let Some((records, _)) = pages.try_next().await? {
            for record in records {
                if let Some(claim) = self.by_record.remove(&record.id) {
                    match claim.fits(&record) {
                        true => found.push(claim.position),
                        false => is_other_chat = true,
                    }
                } else if is_own(client, &record) && !is_imported(record.id) {
                    let same = self.by_content.get_mut(&content_digest(record.content));
                    found.extend(same.and_then(VecDeque::pop_front));
                }
            }
        }
        // A deleted record cannot be compared, so the other records decide whose export this is.
        if !found.is_empty() && !is_other_chat {
            found.extend(self.by_record.range(..=last).map(|(_, claim)| claim.position));
        }
        found.sort_unstable();
        let runs = found.chunk_by(|a, b| a + 1 == *b);
        Ok(runs.map(|run| run[0]..run[0] + run.len() as u64).collect())
    }
}
