//! Sends a surveyed export to the home.
//!
//! The import creates all chats first. Then it sends several chats at once, each one batch after
//! another. Idempotency keys depend only on the import, the chat and the record's number, so repeating
//! an interrupted import stores nothing twice.

use super::batch::{Batch, Batcher};
use super::files;
use super::identify::survey_file;
use super::journal::{self, ChatProgress, ImportJournal};
use super::records::{self, Messages, records};
use super::survey::{Ending, NAMED_MAX, SourceChat, Survey, Unread};
use super::value::Notes;
use crate::progress::Progress;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate_client::client::{Client, ClientError, NewChat};
use quorate_client::exit::{Exit, Failure};
use quorate_client::objects::{self, Source};
use quorate_core::types::Secret;
use quorate_protocol::api::Content;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

const CHATS_AT_ONCE: usize = 4;
/// Batches that are read ahead for each chat.
const BATCHES_AHEAD: usize = 2;
/// Marks the profile of an archive.
pub const ARCHIVE: &str = "quorate:archive";
/// Marks the profile of an imported chat, and the chat's record in the archive.
pub const CHAT: &str = "quorate:chat";
/// Marks the archive's last record.
pub const COMPLETE: &str = "quorate:complete";
pub const MAPPING_VERSION: u64 = 1;

#[derive(Clone, Debug)]
pub struct ImportPlan {
    pub file: PathBuf,
    pub journals: PathBuf,
    /// Distinguishes repeated imports of one file; 0 for the first.
    pub copy: u32,
    pub part: Phase,
    /// Whether to upload the media files next to `file`.
    pub files: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    All,
    /// Only create the chats, which needs a user's device.
    Chats,
    /// Only send the messages, which a service credential can do.
    Messages,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct ImportSummary {
    /// The archive chat, for `export telegram`.
    pub archive: String,
    pub import: String,
    pub chats: u64,
    pub messages: u64,
    /// Messages that an earlier run had stored.
    pub already: u64,
    pub complete: bool,
    pub notes: Notes,
    /// Media files that messages name: stored or missing.
    pub media_files: u64,
    pub files_stored: u64,
    pub files_missing: u64,
    /// The first 1,000 parts that could not be read.
    pub unread: Vec<Unread>,
    pub unread_total: u64,
    pub warnings: Vec<String>,
}

pub async fn import(
    client: &Client,
    secret: &Secret<32>,
    plan: &ImportPlan,
    progress: Arc<Progress>,
) -> Result<ImportSummary, Failure> {
    let (client, secret, plan) = (client.clone(), secret.duplicate(), plan.clone());
    let importer = spawn_blocking(move || Importer::open(client, secret, plan, progress)).await;
    let importer = Arc::new(importer.map_err(Failure::internal)??);
    let result = importer.run().await;
    importer.progress.end();
    result.and(importer.journal.lock().save(true))?;
    Ok(importer.summary.lock().clone())
}

/// Makes the summary of the first pass.
fn summarise(survey: &Survey, id: &str) -> ImportSummary {
    let (import, chats, unread) = (id.to_owned(), survey.chats.len() as u64, survey.unread.clone());
    let mut summary =
        ImportSummary { import, chats, unread, notes: survey.notes, ..ImportSummary::default() };
    summary.unread_total = survey.unread.len() as u64;
    let (path, offset, reason) = match survey.ending.clone() {
        Ending::Whole => return summary,
        Ending::Cut { offset, path } => (path, offset, "the file ends inside a value".into()),
        Ending::Damaged { offset, reason } => ("the rest of the file".into(), offset, reason),
    };
    summary.unread_total += 1;
    summary.unread.push(Unread { path, offset, reason, kept: false });
    let warning = "the file is incomplete, so only its beginning was imported. Import the complete file to continue from there";
    summary.warnings.push(warning.to_owned());
    summary
}

/// A chat's profile, and the records that hold its fields if they are too long for it.
type Profile = (Content, Vec<String>);

fn archive_profile(survey: &Survey, file: &Path) -> Profile {
    let name = format!("Telegram export {}", file.file_name().unwrap_or_default().display());
    let mut fields = Content::from_iter([("name".to_owned(), name.into())]);
    let layout = if survey.single { "single" } else { "full" };
    let mut mark = json!({"version": MAPPING_VERSION, "source": "telegram", "layout": layout});
    let root = Value::Object(survey.root.clone());
    let (text, mut pieces) = (root.to_string(), Vec::new());
    if text.len() > records::PART_BYTES_MAX {
        pieces = records::pieces(text);
        mark["profile_records"] = json!(pieces.len());
    } else {
        fields.insert("root".into(), root);
    }
    fields.insert(ARCHIVE.into(), mark);
    (fields, pieces)
}

fn chat_profile(source: &SourceChat, archive: &str) -> Profile {
    let mut mark = json!({"archive": archive, "list": source.list, "index": source.index});
    if let Some(span) = source.messages {
        mark["messages_at"] = json!(span.position);
    }
    let mut fields = source.fields.clone();
    let (text, mut pieces) = (Value::Object(fields.clone()).to_string(), Vec::new());
    if text.len() > records::RECORD_BYTES_MAX - 4096 {
        pieces = records::pieces(text);
        mark["profile_records"] = json!(pieces.len());
        fields.retain(|key, name| key == "name" && name.as_str().is_some_and(|n| n.len() < 1024));
    }
    fields.insert(CHAT.into(), mark);
    (fields, pieces)
}

fn profile_records(profile: &Content) -> Option<&Value> {
    [ARCHIVE, CHAT].iter().find_map(|mark| profile.get(*mark)?.get("profile_records"))
}

fn not_resumable(code: &str, what: &str) -> Failure {
    Failure::new(Exit::Conflict, code, what, "import the file again with --copy 1")
}

/// A running import. In its methods, `index` is a chat's position in the file; `None` is the archive.
struct Importer {
    client: Client,
    secret: Secret<32>,
    plan: ImportPlan,
    progress: Arc<Progress>,
    id: String,
    survey: Survey,
    journal: Mutex<ImportJournal>,
    summary: Mutex<ImportSummary>,
}

impl Importer {
    /// Runs the first pass and locks the journal. Blocks the thread.
    fn open(
        client: Client,
        secret: Secret<32>,
        plan: ImportPlan,
        progress: Arc<Progress>,
    ) -> Result<Self, Failure> {
        let cut = journal::cut_imports(&plan.journals)?;
        let (survey, id, bytes) = survey_file(&plan.file, plan.copy, &secret, &cut, &progress)?;
        let journal = ImportJournal::open(&plan.journals, &id, bytes)?;
        let state = &journal.state;
        if let (true, Some(ChatProgress { chat, .. })) = (state.complete, &state.archive) {
            let what = format!("this file is imported already, as archive {chat}");
            let next = format!("use that archive, or import a copy with --copy {}", plan.copy + 1);
            return Err(Failure::new(Exit::Conflict, "already_imported", what, next));
        }
        let prepared = state.archive.is_some() && state.chats.len() == survey.chats.len();
        if plan.part == Phase::Messages && !prepared {
            let what = "this file's chats do not exist yet, and a service cannot create them";
            let next = "run the same import with --prepare first, from this client directory";
            return Err(Failure::new(Exit::Conflict, "import_not_prepared", what, next));
        }
        let (journal, summary) = (Mutex::new(journal), Mutex::new(summarise(&survey, &id)));
        Ok(Self { client, secret, plan, progress, id, survey, journal, summary })
    }

    /// The prefix of a chat's idempotency keys.
    fn prefix(&self, index: Option<usize>) -> String {
        format!("imp-{}-{}", self.id, index.map_or("archive".into(), |index| format!("c{index}")))
    }

    fn batcher(&self, index: Option<usize>) -> Batcher {
        Batcher::new(self.prefix(index), self.journal.lock().chat(index).map_or(0, |c| c.records))
    }

    fn stopped(&self, e: impl Into<Failure>) -> Failure {
        let (done, e) = (self.summary.lock().messages, e.into());
        let what = format!("the import stopped after {done} messages: {}", e.what);
        Failure { what, next: format!("run the same command again to continue; {}", e.next), ..e }
    }

    async fn run(self: &Arc<Self>) -> Result<(), Failure> {
        let Self { plan, survey, journal, .. } = &**self;
        self.progress.begin(survey.messages(), plan.file.metadata().map_or(0, |m| m.len()));
        let (archive, mut records) = self.create(None, archive_profile(survey, &plan.file)).await?;
        journal.lock().created(None, &archive)?;
        self.summary.lock().archive.clone_from(&archive);

        let create = |i| self.create(Some(i), chat_profile(&survey.chats[i], &archive));
        let mut creating = stream::iter(0..survey.chats.len()).map(create).buffered(CHATS_AT_ONCE);
        let mut transfers = Vec::new();
        while let Some((chat, pieces)) = creating.try_next().await? {
            let position = transfers.len();
            journal.lock().created(Some(position), &chat)?;
            let SourceChat { list, index, .. } = survey.chats[position];
            records.push(json!({CHAT: {"list": list, "index": index, "chat": chat}}).to_string());
            transfers.push((position, chat, pieces));
        }
        journal.lock().save(true)?;
        if plan.part == Phase::Chats {
            return Ok(());
        }

        self.send_archive(&archive, &records).await?;
        let send = |(index, chat, pieces)| self.send_chat(index, chat, pieces);
        stream::iter(transfers).map(Ok).try_for_each_concurrent(CHATS_AT_ONCE, send).await?;
        if survey.ending != Ending::Whole {
            journal.lock().state.cut = true;
            return Ok(());
        }
        let totals = json!({"chats": survey.chats.len(), "messages": survey.messages()});
        records.push(json!({COMPLETE: totals}).to_string());
        self.send_archive(&archive, &records).await?;
        self.summary.lock().complete = true;
        journal.lock().state.complete = true;
        Ok(())
    }

    /// Creates a chat unless the journal has it. Returns its id and the records of its profile.
    async fn create(
        &self,
        index: Option<usize>,
        (profile, pieces): Profile,
    ) -> Result<(String, Vec<String>), Failure> {
        let (prefix, stopped) = (self.prefix(index), |e: ClientError| self.stopped(e));
        let existing = self.journal.lock().chat(index).map(|c| c.chat.clone());
        let Some(chat) = existing else {
            let new = NewChat { keep: true, ..NewChat::new(format!("{prefix}-new"), profile) };
            return Ok((self.client.create_chat(&new).await.map_err(stopped)?.id, pieces));
        };
        if !self.journal.lock().state.cut {
            return Ok((chat, pieces));
        }
        // The chat was created from a truncated file, so its profile may lack later fields.
        let count = self.client.chat(&chat, false).await.map_err(stopped)?.messages;
        let parsed = pieces.iter().map(|piece| serde_json::from_str(piece));
        for (id, content) in (0..=count).zip(std::iter::once(Ok(profile)).chain(parsed)) {
            let content = content.map_err(Failure::internal)?;
            let old = self.client.message(&chat, id).await.map_err(stopped)?;
            if old.content == content {
                continue;
            }
            let fits = id == 0 && profile_records(&old.content) == profile_records(&content);
            if !fits && ![&old.content, &content].iter().all(|c| c.contains_key(records::PART)) {
                let what = format!("the longer file's fields do not fit into chat {chat}");
                return Err(not_resumable("import_not_resumable", &what));
            }
            let key = format!("{prefix}-fix-{id}-{}", old.revision);
            self.client.edit(&chat, id, old.revision, key, content).await.map_err(stopped)?;
        }
        Ok((chat, pieces))
    }

    /// Appends those of `records` that the archive does not have yet.
    async fn send_archive(&self, archive: &str, records: &[String]) -> Result<(), Failure> {
        let mut batcher = self.batcher(None);
        let batches: Vec<_> = records.iter().filter_map(|record| batcher.push(record)).collect();
        for batch in batches.into_iter().chain(batcher.flush()) {
            self.send(archive, None, batch).await?;
        }
        Ok(())
    }

    async fn send_chat(
        self: &Arc<Self>,
        index: usize,
        chat: String,
        pieces: Vec<String>,
    ) -> Result<(), Failure> {
        // Once the home has forgotten the idempotency keys, unacknowledged records must not be sent again.
        if !self.journal.lock().repeatable() {
            let there = self.client.chat(&chat, false).await.map_err(|e| self.stopped(e))?.messages;
            if there != self.batcher(Some(index)).skip {
                let what = format!(
                    "this import stopped more than six days ago; continuing could duplicate messages of chat {chat}"
                );
                return Err(not_resumable("import_too_old", &what));
            }
        }
        let (sender, mut batches) = mpsc::channel(BATCHES_AHEAD);
        let (this, id) = (self.clone(), chat.clone());
        let reading = spawn_blocking(move || this.read_chat(index, &id, &pieces, &sender));
        while let Some(batch) = batches.recv().await {
            self.send(&chat, Some(index), batch).await?;
        }
        reading.await.map_err(Failure::internal)?
    }

    /// Reads one chat into batches and uploads its files. Blocks until the end, or until the channel closes.
    fn read_chat(
        &self,
        index: usize,
        chat: &str,
        pieces: &[String],
        to: &mpsc::Sender<Batch>,
    ) -> Result<(), Failure> {
        let (file, source) = (&self.plan.file, &self.survey.chats[index]);
        let send = |batch| to.blocking_send(batch).map_err(Failure::internal);
        let mut batcher = self.batcher(Some(index));
        pieces.iter().filter_map(|piece| batcher.push(piece)).try_for_each(send)?;
        let path = match source.list {
            "root" => "messages".to_owned(),
            list => format!("{list}.list[{}].messages", source.index),
        };
        let messages = Messages::open(file, source.messages.unwrap_or_default(), path);
        let mut messages = messages.map_err(|e| Failure::file("open", file, &e))?;
        let changed = |e| {
            let what = format!("{} changed during the import: {e}", file.display());
            Failure::new(Exit::Failed, "file_changed", what, "stop writing to it, and try again")
        };
        // Stickers occur in many messages, and are uploaded once.
        let mut uploaded = BTreeMap::new();
        while let Some(item) = messages.next_item().map_err(changed)? {
            let media = self.inspect(&item.message, item.unread);
            if batcher.skip > 0 {
                // Only the number of records matters here, so any id of the right length works.
                let stored = files::attach(item.message.clone(), &media, |_| Ok("0".repeat(32)))?;
                if let Some(left) = batcher.skip.checked_sub(records(stored).len() as u64) {
                    batcher.skip = left;
                    self.summary.lock().already += 1;
                    self.summary.lock().messages += 1;
                    continue;
                }
            }
            let message = files::attach(item.message, &media, |path| {
                let id = uploaded.get(path).cloned().map_or_else(|| self.upload(chat, path), Ok)?;
                Ok(uploaded.entry(path.to_owned()).or_insert(id).clone())
            })?;
            records(message).iter().filter_map(|record| batcher.push(record)).try_for_each(send)?;
            batcher.open.messages += 1;
            batcher.open.bytes += item.bytes;
        }
        self.summary.lock().notes.add(messages.notes);
        batcher.flush().map_or(Ok(()), send)
    }

    /// Adds a message's problems and media files to the summary. Returns the files to upload.
    fn inspect(&self, message: &Value, unread: Option<Unread>) -> Vec<(&'static str, PathBuf)> {
        let wanted = self.plan.files && self.plan.part == Phase::All;
        let mut media = message.as_object().filter(|_| wanted).map_or(Vec::new(), files::named);
        let named = media.len() as u64;
        media.retain(|(_, path)| self.plan.file.with_file_name(path).is_file());
        let summary = &mut *self.summary.lock();
        summary.media_files += named;
        summary.files_stored += media.len() as u64;
        summary.files_missing = summary.media_files - summary.files_stored;
        summary.unread_total += u64::from(unread.is_some());
        summary.unread.extend(unread.filter(|_| summary.unread_total <= NAMED_MAX as u64));
        media
    }

    /// Uploads a media file, or finds the object of an earlier run. Blocks the thread.
    fn upload(&self, chat: &str, path: &Path) -> Result<String, Failure> {
        let key = objects::key(&self.secret, &format!("{} {}", self.id, path.display()));
        let source = Source::with_key(&self.plan.file.with_file_name(path), key);
        let object = Handle::current().block_on(objects::put(&self.client, chat, &source, &|_| {}));
        let named = |e: Failure| Failure { what: format!("{}: {}", path.display(), e.what), ..e };
        Ok(object.map_err(|e| self.stopped(named(e)))?.id)
    }

    async fn send(&self, chat: &str, index: Option<usize>, batch: Batch) -> Result<(), Failure> {
        let answer = self.client.append_raw(chat, batch.body.into()).await;
        let written = answer.map_err(|e| self.stopped(e))?.messages;
        if written.len() as u64 != batch.records {
            let count = format!("{} of {} records", written.len(), batch.records);
            return Err(Failure::bad_answer(format!("chat {chat}: the home acknowledged {count}")));
        }
        let before = self.journal.lock().acknowledged(index, batch.records)?;
        self.progress.advance(batch.messages, batch.bytes);
        let mut summary = self.summary.lock();
        if written[0].id != before + 1 {
            let warning = "has messages that are not from this file; an export includes them";
            summary.warnings.push(format!("chat {chat} {warning}"));
        }
        if written.iter().all(|m| m.repeated) {
            summary.already += batch.messages;
        }
        summary.messages += batch.messages;
        Ok(())
    }
}
