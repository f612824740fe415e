//! Streams an archive, or one chat, back as the JSON it came from.
//!
//! The export fetches a few pages ahead and holds nothing larger in memory.

use super::completion::{FilePaths, Numbering, add_dates, imported_id, keep_original, link_files};
use super::files::download::{MediaWriter, Renamed};
use super::files::{FILES, Skipped};
use super::records::{ARCHIVE, CHAT, COMPLETE, Joiner, MAPPING_VERSION, PART};
use super::senders::{self, read_profile};
use super::survey::CHATS;
use super::value::{JsonWriter, VALUE};
use super::with_old;
use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt, TryStreamExt};
use quorate_authz::membership::ChatKind;
use quorate_client::client::{Client, ClientError};
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::{ChatId, Dates};
use quorate_platform::boxed;
use quorate_protocol::api::{Content, Message};
use quorate_protocol::code::ErrorCode;
use serde::Serialize;
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::rc::Rc;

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
    pub renamed: Vec<Renamed>,
    pub skipped: Vec<Skipped>,
}

/// The dates that the user has named for an export.
#[derive(Debug)]
pub struct OldHistory {
    pub dates: Dates,
    /// The archive's chats in this client's journal. Only it shows which chats an import continued.
    pub in_journal: BTreeSet<String>,
}

/// Writes the JSON of an archive or a chat to `out`. Calls `progress` with numbers of written messages.
///
/// It opens the dates in `old`, also in the chats of an archive's import. Without `old`, it opens
/// all dates of `chat` alone.
#[boxed(?Send)]
pub async fn export<'a>(
    client: &'a Client,
    chat: &str,
    old: Option<OldHistory>,
    partial: bool,
    out: &mut dyn Write,
    files: Option<MediaWriter<'a>>,
    progress: &dyn Fn(u64),
) -> Result<ExportSummary, Failure> {
    let (json, summary) = Default::default();
    let (named, alone) = (chat, None);
    Exporter { client, named, old, out, json, summary, files, progress, alone }.run(partial).await
}

/// Writes one chat of an account's export (`docs/export.md`), whose files are at `paths`.
///
/// An archive has only its contacts and other fields, without its chats.
#[boxed(?Send)]
pub async fn export_alone(
    client: &Client,
    chat: &str,
    out: &mut dyn Write,
    paths: &FilePaths,
    progress: &dyn Fn(u64),
) -> Result<ExportSummary, Failure> {
    let (json, summary, files) = Default::default();
    let (named, old, alone) = (chat, None, Some(paths));
    Exporter { client, named, old, out, json, summary, files, progress, alone }.run(true).await
}

struct Exporter<'a> {
    client: &'a Client,
    /// The chat that the user has named.
    named: &'a str,
    old: Option<OldHistory>,
    out: &'a mut dyn Write,
    json: JsonWriter,
    summary: ExportSummary,
    files: Option<MediaWriter<'a>>,
    progress: &'a dyn Fn(u64),
    /// Only in an account's export, which has written the files already.
    alone: Option<&'a FilePaths>,
}

fn damaged(chat: &str, why: impl std::fmt::Display) -> Failure {
    let next = "if it was edited by hand, undo that; else import the file again";
    Failure::new(Exit::Failed, "archive_damaged", format!("chat {chat} is damaged: {why}"), next)
}

impl Exporter<'_> {
    fn reader(&self, chat: &str) -> Client {
        let dates = self.old.as_ref().map(|old| old.dates);
        with_old(self.client, chat, dates.or((chat == self.named).then_some(Dates::ALL)))
    }

    /// Reads the profile of a chat that the archive lists. Call it before [`Self::reader`].
    ///
    /// The home can forge the list, so no dates are opened in a chat of unproven origin.
    async fn listed_profile(&self, chat: &str) -> Result<Content, Failure> {
        if self.old.as_ref().is_some_and(|old| !old.in_journal.contains(chat)) {
            let id = chat.parse::<ChatId>().map_err(Failure::bad_answer)?;
            let archive = self.named.parse::<ChatId>().map_err(Failure::internal)?;
            let genesis = Box::pin(self.client.genesis(id, None)).await?;
            let is_own = self.client.signer().is_some_and(|me| me.account() == genesis.creator);
            if !is_own || genesis.archive != Some(archive) {
                let what = "this archive's import did not make the chat, so its dates stay closed";
                let next = "export the chat by its name, or the archive where you imported it";
                return Err(Failure::new(Exit::Conflict, "chat_not_in_archive", what, next));
            }
        }
        read_profile(self.client, chat).await
    }

    async fn run(mut self, partial: bool) -> Result<ExportSummary, Failure> {
        let chat = self.named;
        let profile = match read_profile(self.client, chat).await {
            // A salvage can lose the profile of a chat that still exists.
            Err(e) if e.code == ErrorCode::NotFound => {
                self.client.chat(chat, false).await?;
                self.skip(chat, "its profile is missing");
                Content::new()
            }
            profile => profile?,
        };
        if profile.contains_key(ARCHIVE) && self.is_archive(chat).await? {
            self.archive(chat, profile, partial).await?;
        } else {
            self.summary.complete = true;
            self.chat(chat, profile).await?;
        }
        self.json.text.push(b'\n');
        self.flush_above(0)?;
        Ok(ExportSummary {
            files: self.files.as_ref().map_or(0, MediaWriter::files_written),
            renamed: self.files.map_or_else(Vec::new, MediaWriter::finish),
            ..self.summary
        })
    }

    /// Only the genesis shows that no other account has written the list of chats.
    async fn is_archive(&self, chat: &str) -> Result<bool, Failure> {
        let chat = chat.parse::<ChatId>().map_err(Failure::bad_answer)?;
        Ok(Box::pin(self.client.genesis(chat, None)).await?.kind == ChatKind::Archive)
    }

    fn flush_above(&mut self, bytes: usize) -> Result<(), Failure> {
        if self.json.text.len() > bytes {
            let written = self.out.write_all(&self.json.text).and_then(|()| self.out.flush());
            written.map_err(|e| Failure::file("write", "the export".as_ref(), &e))?;
            self.summary.bytes += self.json.text.len() as u64;
            self.json.text.clear();
        }
        Ok(())
    }

    fn skip(&mut self, chat: &str, reason: impl Into<String>) {
        self.summary.skipped.push(Skipped::new(format!("chat {chat}"), reason));
    }

    /// Returns the next page's readable messages, and reports the others.
    async fn next_page(&mut self, pages: &mut Pages<'_>) -> Result<Option<Vec<Message>>, Failure> {
        let (messages, skipped) = pages.try_next().await?.unzip();
        self.summary.skipped.extend(skipped.unwrap_or_default());
        Ok(messages)
    }

    async fn write_files(
        &mut self,
        chat: &str,
        value: &mut Value,
        ids: Option<Value>,
    ) -> Result<(), Failure> {
        let Some(ids) = ids else { return Ok(()) };
        let reader = self.reader(chat);
        if let Some(paths) = self.alone {
            link_files(value, &ids, paths);
        } else if let Some(files) = &mut self.files {
            self.summary.skipped.extend(files.write(&reader, chat, value, &ids).await?);
        }
        Ok(())
    }

    /// Restores a profile's fields and writes their files. Also returns how many records held them.
    async fn fields(
        &mut self,
        chat: &str,
        mark: &Value,
        inline: Content,
        ids: Option<Value>,
    ) -> Result<(Content, u64), Failure> {
        let (mut fields, used) = self.overflow(chat, mark).await?.unwrap_or((inline.into(), 0));
        self.write_files(chat, &mut fields, ids).await?;
        Ok((fields.as_object_mut().map(std::mem::take).unwrap_or_default(), used))
    }

    /// Reads the fields that are not in the profile. Returns them and the number of their records.
    async fn overflow(
        &mut self,
        chat: &str,
        mark: &Value,
    ) -> Result<Option<(Value, u64)>, Failure> {
        let Some(records) = mark["profile_records"].as_u64() else { return Ok(None) };
        let mut joiner = Joiner::default();
        for id in 1..=records.min(self.client.chat(chat, false).await?.messages) {
            let record = match self.reader(chat).message(chat, id).await {
                // These records can be deleted like any message.
                Err(ClientError::Problem(p)) if matches!(p.status, 404 | 410) => break,
                Ok(record) if !senders::is_own(self.client, &record) => break,
                record => record?,
            };
            match joiner.push(id, record.content) {
                Ok(None) => {}
                Ok(Some(fields)) if id == records => return Ok(Some((fields, records))),
                _ => break,
            }
        }
        self.skip(chat, "the records of its profile are missing or damaged");
        Ok(None)
    }

    async fn archive(&mut self, id: &str, profile: Content, partial: bool) -> Result<(), Failure> {
        let (mark, version) = (&profile[ARCHIVE], &profile[ARCHIVE]["version"]);
        if *version != MAPPING_VERSION {
            return Err(damaged(id, format!("this release cannot read mapping version {version}")));
        }
        let used = mark["profile_records"].as_u64().unwrap_or(0);
        let mut lists: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let reader = self.reader(id);
        let mut pages = pages(&reader, id, used.saturating_add(1)).await?;
        while let Some(page) = self.next_page(&mut pages).await? {
            self.summary.complete |= page.iter().any(|m| m.content.contains_key(COMPLETE));
            for (record, entry) in page.iter().filter_map(|m| Some((m.id, m.content.get(CHAT)?))) {
                let list = entry["list"].as_str().map(|list| lists.entry(list.into()).or_default());
                match (list, entry["chat"].as_str(), entry["index"].as_u64()) {
                    (Some(list), Some(chat), Some(index)) if index >= list.len() as u64 => {
                        if index > list.len() as u64 {
                            self.skip(id, format!("a chat before record {record} is missing"));
                        }
                        list.push(chat.to_owned());
                    }
                    _ => self.skip(id, format!("record {record} is invalid or out of order")),
                }
            }
        }
        if !self.summary.complete && !partial {
            let what = format!("the import into archive {id} was not finished");
            let next = "run the same import again to finish it, or export with --partial";
            return Err(Failure::new(Exit::Conflict, "import_unfinished", what, next));
        }
        if self.alone.is_some() {
            lists.clear();
        } else if mark["layout"] == "single" {
            let chat = lists.get("root").and_then(|list| list.first());
            let chat = chat.ok_or_else(|| damaged(id, "its chat is missing"))?;
            let profile = self.listed_profile(chat).await?;
            return self.chat(chat, profile).await;
        }
        let (root, _) = self.fields(id, mark, Content::new(), profile.get(FILES).cloned()).await?;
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
                match self.listed_profile(chat).await {
                    Ok(profile) => {
                        self.json.item();
                        self.chat(chat, profile).await?;
                    }
                    Err(e) if matches!(e.exit, Exit::Unavailable | Exit::NoQuorum) => {
                        return Err(e);
                    }
                    Err(e) => self.skip(chat, e.what),
                }
            }
            self.json.close(b']');
        }
        self.json.close(b'}');
        Ok(())
    }

    async fn chat(&mut self, chat: &str, mut profile: Content) -> Result<(), Failure> {
        let ids = profile.shift_remove(FILES);
        let imported = profile.contains_key(CHAT);
        // In a chat that was not imported, the messages follow all other fields.
        let mark = profile.shift_remove(CHAT).unwrap_or(json!({"messages_at": u32::MAX}));
        let (mut fields, used) = self.fields(chat, &mark, profile, ids).await?;
        self.summary.chats += 1;
        let mut messages_at = mark["messages_at"].as_u64();
        if self.alone.is_some() {
            // Whatever was imported, the chat can have got messages since.
            fields.shift_remove("messages");
            messages_at = Some(fields.len() as u64);
        } else if let (1, Some(bare)) = (fields.len(), fields.get(VALUE)) {
            self.json.value(bare);
            return Ok(());
        }
        self.json.open(b'{');
        let mut members = fields.iter();
        if let Some(position) = messages_at {
            let before = members.by_ref().take(position as usize);
            before.for_each(|(key, value)| self.json.member(&fields, key, value));
            self.messages(chat, used + 1, imported).await?;
        }
        members.for_each(|(key, value)| self.json.member(&fields, key, value));
        self.json.close(b'}');
        self.flush_above(BUFFER_BYTES)
    }

    async fn messages(&mut self, chat: &str, from: u64, imported: bool) -> Result<(), Failure> {
        self.json.key("messages").open(b'[');
        let mut joiner = Joiner::default();
        let reader = self.reader(chat);
        let mut numbering = Numbering::new(&reader, chat, imported, self.alone.is_none());
        let mut pages = pages(&reader, chat, from).await?;
        while let Some(page) = self.next_page(&mut pages).await? {
            let before = self.summary.messages;
            for mut m in page {
                let is_own = senders::is_own(self.client, &m);
                let is_own_import = imported && is_own;
                let ids = m.content.shift_remove(FILES);
                // Another account's parts stay as they are, or an invalid one would spoil the export.
                let joined = match is_own || !m.content.contains_key(PART) {
                    true => self.join(chat, &mut joiner, m.id, m.content),
                    false => Some(m.content.into()),
                };
                let Some(mut message) = joined else { continue };
                let is_lossless = is_own_import && self.alone.is_none();
                let content = (!is_lossless).then(|| message.clone());
                self.write_files(chat, &mut message, ids).await?;
                // The account can also write new messages in a chat that it has imported.
                let is_new = self.alone.is_some() && message.get("id").is_none();
                let (is_kept, claimed) = (is_own_import && !is_new, imported_id(&message));
                if !is_kept {
                    senders::attribute(&mut message, &m.account.to_string());
                    if self.alone.is_some() {
                        add_dates(&mut message, m.sent_ms, m.edited_ms);
                    }
                }
                if !is_kept || !numbering.keeps(&message["id"]) {
                    numbering.apply(m.id, m.account, claimed, &mut message).await?;
                }
                if let Some(content) = content {
                    keep_original(&mut message, content);
                }
                self.json.item().value(&message);
                self.summary.messages += 1;
                self.flush_above(BUFFER_BYTES)?;
            }
            (self.progress)(self.summary.messages - before);
        }
        if joiner.is_open() {
            self.skip(chat, "the end of a long message is missing");
        }
        self.json.close(b']');
        Ok(())
    }

    /// Returns the message that a record completes.
    fn join(&mut self, chat: &str, joiner: &mut Joiner, id: u64, record: Content) -> Option<Value> {
        let Some(part) = record.get(PART).filter(|_| record.len() == 1) else {
            // The account's other devices can write between the parts of a long message.
            return Joiner::default().push(id, record).ok().flatten();
        };
        if part["part"] == 0 && std::mem::take(joiner).is_open() {
            self.skip(chat, format!("the long message before record {id} is incomplete"));
        }
        joiner.push(id, record).unwrap_or_else(|reason| {
            // Continuing could mix an unrelated part into the message.
            *joiner = Joiner::default();
            self.skip(chat, reason);
            None
        })
    }
}

/// Readable and damaged messages.
type FetchedPage = (Vec<Message>, Vec<Skipped>);
type Pages<'a> = LocalBoxStream<'a, Result<FetchedPage, Failure>>;

/// Streams a chat's messages from number `from` on, in order.
pub(super) async fn pages<'a>(
    client: &'a Client,
    chat: &'a str,
    from: u64,
) -> Result<Pages<'a>, Failure> {
    let about = client.chat(chat, false).await?;
    let hidden = about.pending_until_ms.map(|_| {
        let why = "a pending deletion hides content, which returns if an admin cancels it";
        Ok((Vec::new(), vec![Skipped::new(format!("chat {chat}"), why)]))
    });
    let to = about.messages;
    // Each range before the membership would fetch the first page after it again.
    let first_shown = Rc::new(Cell::new(0));
    let known = first_shown.clone();
    let starts = (from..=to).step_by(PAGE_MESSAGES as usize);
    let starts = starts.filter(move |start| start + PAGE_MESSAGES > known.get());
    let fetch = move |start: u64| {
        range(client, chat, (start, to.min(start + PAGE_MESSAGES - 1)), first_shown.clone())
    };
    let pages = stream::iter(starts).map(fetch).buffered(PAGES_AHEAD);
    Ok(stream::iter(hidden).chain(pages).boxed_local())
}

/// Fetches messages `from..=to`, also if the home answers with shorter pages.
///
/// If a page jumps over messages from before the membership, `first_shown` gets the id after them.
async fn range(
    client: &Client,
    chat: &str,
    (from, to): (u64, u64),
    first_shown: Rc<Cell<u64>>,
) -> Result<FetchedPage, Failure> {
    let (mut out, mut skipped, mut next, mut limit) = (Vec::new(), Vec::new(), from, PAGE_MESSAGES);
    while next <= to {
        let page = match client.page(chat, next, limit.min(to - next + 1) as usize).await {
            // One damaged record fails its whole page, so continue one by one.
            Err(ClientError::Problem(p)) if p.code == ErrorCode::Corrupt => {
                if std::mem::replace(&mut limit, 1) == 1 {
                    skipped.push(Skipped::new(format!("message {next} of chat {chat}"), p.detail));
                    next += 1;
                }
                continue;
            }
            page => page?,
        };
        client.require_open(&page, to)?;
        // Deleted messages leave gaps, so a page can reach beyond `to`.
        let end = page.next.unwrap_or(u64::MAX);
        let ascending = page.messages.is_sorted_by(|a, b| a.id < b.id);
        if end <= next || !ascending || page.messages.iter().any(|m| !(next..end).contains(&m.id)) {
            let what = format!("messages {next} to {to} of {chat} are missing or out of order");
            return Err(Failure::bad_answer(what));
        }
        if let Some(first) =
            page.messages.first().filter(|_| page.skipped > 0 && page.closed.is_empty())
        {
            first_shown.set(first.id);
        }
        next = end;
        out.extend(page.messages.into_iter().filter(|m| m.id <= to));
    }
    Ok((out, skipped))
}
