//! Streams an archive, or one chat, back as the JSON it came from.
//!
//! The export fetches a few pages ahead and holds nothing larger in memory.

use super::files;
use super::import::{ARCHIVE, CHAT, COMPLETE, MAPPING_VERSION};
use super::records::Joiner;
use super::survey::CHATS;
use super::value::{JsonWriter, VALUE};
use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt, TryStreamExt};
use quorate_client::client::Client;
use quorate_client::exit::{Exit, Failure};
use quorate_protocol::api::{Content, Message};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;

const PAGE_MESSAGES: u64 = 256;
const PAGES_AHEAD: usize = 3;
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, Default, Serialize)]
pub struct ExportSummary {
    pub chats: u64,
    pub messages: u64,
    pub bytes: u64,
    pub files: u64,
    /// Whether the import of this archive was finished.
    pub complete: bool,
}

/// Writes the JSON of an archive or a chat to `out`. Calls `progress` with numbers of written messages.
pub async fn export(
    client: &Client,
    chat: &str,
    partial: bool,
    out: &mut dyn Write,
    files: Option<files::MediaWriter>,
    progress: &dyn Fn(u64),
) -> Result<ExportSummary, Failure> {
    let profile = client.message(chat, 0).await?.content;
    let (json, summary) = Default::default();
    let mut exporter = Exporter { client, out, json, summary, files, progress };
    if profile.contains_key(ARCHIVE) {
        exporter.archive(chat, profile, partial).await?;
    } else {
        exporter.summary.complete = true;
        exporter.chat(chat).await?;
    }
    exporter.json.text.push(b'\n');
    exporter.flush_above(0)?;
    Ok(ExportSummary {
        files: exporter.files.map_or(0, |f| f.written.len() as u64),
        ..exporter.summary
    })
}

struct Exporter<'a> {
    client: &'a Client,
    out: &'a mut dyn Write,
    json: JsonWriter,
    summary: ExportSummary,
    files: Option<files::MediaWriter>,
    progress: &'a dyn Fn(u64),
}

fn damaged(chat: &str, why: impl std::fmt::Display) -> Failure {
    let next = "if it was edited by hand, undo that; else import the file again";
    Failure::new(Exit::Failed, "archive_damaged", format!("chat {chat} is damaged: {why}"), next)
}

impl Exporter<'_> {
    fn flush_above(&mut self, bytes: usize) -> Result<(), Failure> {
        if self.json.text.len() > bytes {
            let written = self.out.write_all(&self.json.text).and_then(|()| self.out.flush());
            written.map_err(|e| Failure::file("write", "the export".as_ref(), &e))?;
            self.summary.bytes += self.json.text.len() as u64;
            self.json.text.clear();
        }
        Ok(())
    }

    /// Reads fields that were too long for the profile. Returns them and the number of their records.
    async fn overflow(&self, chat: &str, mark: &Value) -> Result<Option<(Content, u64)>, Failure> {
        let Some(records) = mark["profile_records"].as_u64() else { return Ok(None) };
        let mut joiner = Joiner::default();
        for m in range(self.client, chat, 1, records).await? {
            let joined = joiner.push(m.id, m.content).map_err(|e| damaged(chat, e))?;
            if let Some(Value::Object(fields)) = joined {
                return Ok(Some((fields, records)));
            }
        }
        Err(damaged(chat, "the records of its profile are missing"))
    }

    async fn archive(&mut self, id: &str, profile: Content, partial: bool) -> Result<(), Failure> {
        let (mark, version) = (&profile[ARCHIVE], &profile[ARCHIVE]["version"]);
        if *version != MAPPING_VERSION {
            return Err(damaged(id, format!("this release cannot read mapping version {version}")));
        }
        let inline = profile.get("root").and_then(Value::as_object).cloned().unwrap_or_default();
        let (root, used) = self.overflow(id, mark).await?.unwrap_or((inline, 0));
        let mut lists: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut pages = pages(self.client, id, used + 1).await?;
        while let Some(page) = pages.try_next().await? {
            self.summary.complete |= page.iter().any(|m| m.content.contains_key(COMPLETE));
            for (record, entry) in page.iter().filter_map(|m| Some((m.id, m.content.get(CHAT)?))) {
                let invalid = || damaged(id, format!("record {record} is invalid or out of order"));
                let field = |key| entry[key].as_str().map(str::to_owned).ok_or_else(invalid);
                let list = lists.entry(field("list")?).or_default();
                if entry["index"] != list.len() {
                    return Err(invalid());
                }
                list.push(field("chat")?);
            }
        }
        if !self.summary.complete && !partial {
            let what = format!("the import into archive {id} was not finished");
            let next = "run the same import again to finish it, or export with --partial";
            return Err(Failure::new(Exit::Conflict, "import_unfinished", what, next));
        }
        if mark["layout"] == "single" {
            let chat = lists.get("root").and_then(|list| list.first());
            return self.chat(chat.ok_or_else(|| damaged(id, "its chat is missing"))?).await;
        }
        self.json.open(b'{');
        for (key, value) in &root {
            match value.as_object().filter(|_| value["list"].get(CHATS).is_some()) {
                Some(fields) => self.list(key, fields, lists.get(key).map_or(&[], |l| l)).await?,
                None => self.json.member(&root, key, value),
            }
        }
        self.json.close(b'}');
        Ok(())
    }

    async fn list(&mut self, key: &str, fields: &Content, chats: &[String]) -> Result<(), Failure> {
        self.json.key(key).open(b'{');
        for (key, value) in fields {
            if key != "list" {
                self.json.member(fields, key, value);
                continue;
            }
            self.json.key(key).open(b'[');
            for chat in chats {
                self.json.item();
                self.chat(chat).await?;
            }
            self.json.close(b']');
        }
        self.json.close(b'}');
        Ok(())
    }

    async fn chat(&mut self, chat: &str) -> Result<(), Failure> {
        let mut profile = self.client.message(chat, 0).await?.content;
        // In a chat that was not imported, the messages follow all other fields.
        let mark = profile.shift_remove(CHAT).unwrap_or(json!({"messages_at": u32::MAX}));
        let (fields, used) = self.overflow(chat, &mark).await?.unwrap_or((profile, 0));
        self.summary.chats += 1;
        if let (1, Some(bare)) = (fields.len(), fields.get(VALUE)) {
            self.json.value(bare);
            return Ok(());
        }
        self.json.open(b'{');
        let mut members = fields.iter();
        if let Some(position) = mark["messages_at"].as_u64() {
            let before = members.by_ref().take(position as usize);
            before.for_each(|(key, value)| self.json.member(&fields, key, value));
            self.messages(chat, used + 1).await?;
        }
        members.for_each(|(key, value)| self.json.member(&fields, key, value));
        self.json.close(b'}');
        self.flush_above(BUFFER_BYTES)
    }

    async fn messages(&mut self, chat: &str, from: u64) -> Result<(), Failure> {
        self.json.key("messages").open(b'[');
        let mut joiner = Joiner::default();
        let mut pages = pages(self.client, chat, from).await?;
        while let Some(page) = pages.try_next().await? {
            let before = self.summary.messages;
            for m in page {
                let joined = joiner.push(m.id, m.content).map_err(|e| damaged(chat, e))?;
                let Some(mut message) = joined else { continue };
                if let (Some(ids), Some(files)) = (files::take(&mut message), &mut self.files) {
                    files.write(self.client, chat, &message, &ids).await?;
                }
                self.json.item().value(&message);
                self.summary.messages += 1;
                self.flush_above(BUFFER_BYTES)?;
            }
            (self.progress)(self.summary.messages - before);
        }
        if joiner.is_open() {
            return Err(damaged(chat, "the end of a long message is missing; finish the import"));
        }
        self.json.close(b']');
        Ok(())
    }
}

type Pages<'a> = LocalBoxStream<'a, Result<Vec<Message>, Failure>>;

/// Streams a chat's messages from number `from` on, in order.
async fn pages<'a>(client: &'a Client, chat: &'a str, from: u64) -> Result<Pages<'a>, Failure> {
    let to = client.chat(chat, false).await?.messages;
    let starts = (from..=to).step_by(PAGE_MESSAGES as usize);
    let fetch = move |start: u64| range(client, chat, start, to.min(start + PAGE_MESSAGES - 1));
    Ok(stream::iter(starts).map(fetch).buffered(PAGES_AHEAD).boxed_local())
}

/// Fetches messages `from..=to`, also if the home answers with shorter pages.
async fn range(client: &Client, chat: &str, from: u64, to: u64) -> Result<Vec<Message>, Failure> {
    let (mut out, mut next) = (Vec::new(), from);
    while next <= to {
        let limit = PAGE_MESSAGES.min(to - next + 1) as usize;
        let page = client.page(chat, next, limit).await?.messages;
        if page.is_empty() || page.iter().zip(next..).any(|(message, id)| message.id != id) {
            let what = format!("messages {next} to {to} of {chat} are missing or out of order");
            return Err(Failure::bad_answer(what));
        }
        next += page.len() as u64;
        out.extend(page);
    }
    Ok(out)
}
