//! Sends a surveyed export to the home.
//!
//! The import creates a window of chats. Then it sends several of them at once, each one batch after
//! another. Idempotency keys depend only on the import, the chat and the record's number, so repeating
//! an interrupted import stores nothing twice. Records of earlier runs are edited if their files changed.
//!
//! The journal lets a run skip records only after the home has shown that it still has them.

use super::batch::{Batch, Batcher};
use super::earlier::{Candidate, Comparison, EarlierImports, Novelty};
use super::files::upload::{MediaMode, MediaSummary, MediaUploader};
use super::files::{self, FILES, Skipped};
use super::identify::survey_file;
use super::journal::{self, ChatProgress, ImportJournal, Receipt};
use super::own_export::ExportedMessages;
use super::records::{self, ARCHIVE, CHAT, COMPLETE, MAPPING_VERSION, Messages, records};
use super::survey::{Ending, Item, NAMED_MAX, SourceChat, Survey, Unread};
use super::value::Notes;
use super::with_old;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate_authz::membership::ChatKind;
use quorate_client::client::{Client, ClientError, NewChat};
use quorate_client::exit::{Exit, Failure};
use quorate_client::objects::send_with_files;
use quorate_core::types::{ChatId, Dates, Secret};
use quorate_platform::boxed;
use quorate_platform::{now_ms, spawn_blocking};
use quorate_protocol::api::{Append, Chat, Content, NewMessage, Written};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::progress::Progress;
use serde::Serialize;
use serde_json::{Value, json};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

/// Chats that are created before their messages are sent.
///
/// The client then still has their grants, and the home their keys. A key that the home has
/// dropped costs a release at the custodians, and a token of the account's budget.
const WINDOW_CHATS: usize = 1_024;
/// Chats that are created together, and small chats that are sent at once.
const CHATS_AT_ONCE_MAX: usize = 128;
/// The first number of chats that are created together, and the limit for sending large chats.
const CHATS_AT_ONCE_MIN: usize = 4;
/// The number of chats doubles after a faster round, and halves after a slower one.
const ROUND_TARGET: Duration = Duration::from_secs(1);
/// A chat with more bytes in the file counts as large.
const SMALL_CHAT_BYTES_MAX: u64 = 64 << 10;
/// Batches that are read ahead for each chat.
const BATCHES_AHEAD: usize = 2;
/// Longer fields of a chat go into records.
const PROFILE_BYTES_MAX: usize = 2 << 10;

#[derive(Clone, Debug)]
pub struct ImportPlan {
    pub file: PathBuf,
    pub journals: PathBuf,
    /// Distinguishes repeated imports of one file; 0 for the first.
    pub copy: u32,
    pub part: Phase,
    /// Whether to upload the media files next to `file`.
    pub files: bool,
    /// The dates for reading what earlier runs have stored.
    pub old: Option<Dates>,
    /// Whether to write in existing chats that may have other readers.
    pub into_shared: bool,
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
    /// Messages that the chat had from another export, or that were written in it. `already` includes them.
    pub from_other_exports: u64,
    /// Those of them that were edited in Telegram since. They keep their former text.
    pub edits_ignored: u64,
    /// Stored messages that may have been deleted since. No other number includes them.
    pub deleted: u64,
    /// Chats that the home no longer has as this import left them.
    pub chats_lost: Vec<Skipped>,
    /// Chats that were left unchanged or unfinished, because they may have other readers.
    pub chats_shared: Vec<String>,
    pub complete: bool,
    pub notes: Notes,
    #[serde(flatten)]
    pub media: MediaSummary,
    /// The first 1,000 parts that could not be read.
    pub unread: Vec<Unread>,
    pub unread_total: u64,
    pub warnings: Vec<String>,
}

impl ImportSummary {
    /// Whether a chat of the file was left out.
    pub fn has_skipped_chats(&self) -> bool {
        !self.chats_lost.is_empty() || !self.chats_shared.is_empty()
    }
}

#[boxed(?Send)]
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
    let mut summary = importer.summary.lock().clone();
    summary.deleted = summary.deleted.min(summary.already);
    summary.already -= summary.deleted;
    summary.messages -= summary.deleted;
    summary.from_other_exports = summary.from_other_exports.min(summary.already);
    summary.chats -= (summary.chats_lost.len() + summary.chats_shared.len()) as u64;
    if importer.plan.part != Phase::Chats {
        let only_new = summary.from_other_exports + summary.deleted > 0;
        summary.media = importer.blocking(move |this| Ok(this.media.summary(only_new))).await?;
    }
    if importer.plan.part == Phase::Messages && summary.already > 0 {
        let warning = "a service cannot check that the home still has the messages of earlier runs; to check, run the import without --service";
        summary.warnings.push(warning.to_owned());
    }
    Ok(summary)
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

/// A chat's profile, and the records that hold its other fields.
///
/// A profile's key has no date, so every grant opens it for ever. It gets little more than a title.
type Profile = (Content, Vec<String>);

fn archive_profile(survey: &Survey, file: &Path) -> Profile {
    let name = format!("Telegram export {}", file.file_name().unwrap_or_default().display());
    let mut fields = Content::from_iter([("name".to_owned(), name.into())]);
    let layout = if survey.single { "single" } else { "full" };
    let mut mark = json!({"version": MAPPING_VERSION, "source": "telegram", "layout": layout});
    let mut pieces = Vec::new();
    if !survey.single {
        pieces = records::pieces(Value::Object(survey.root.clone()).to_string());
        mark["profile_records"] = json!(pieces.len());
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
    if text.len() > PROFILE_BYTES_MAX {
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

/// Why the home may lack a chat, or its newest messages.
const LOST: &str = "was deleted, or the home was restored from an older backup";

/// A chat that receives records, and those that hold its profile. `None` if the home has lost it.
type Destination = Option<(ChatProgress, Vec<String>)>;

/// A running import. In its methods, `index` is a chat's position in the file; `None` is the archive.
struct Importer {
    client: Client,
    media: MediaUploader,
    plan: ImportPlan,
    progress: Arc<Progress>,
    id: String,
    began_ms: u64,
    survey: Survey,
    earlier: EarlierImports,
    _continuing: Option<std::fs::File>,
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
        let others = journal::read_all(&plan.journals)?;
        let file_bytes = std::fs::metadata(&plan.file).map_or(0, |file| file.len());
        let cut = journal::cut_imports(&others, file_bytes);
        let (survey, id, bytes) = survey_file(&plan.file, plan.copy, &secret, &cut, &progress)?;
        let mut journal = ImportJournal::open(&plan.journals, &id, bytes)?;
        let state = &journal.state;
        let prepared = state.archive.is_some() && state.chats.len() == survey.chats.len();
        if plan.part == Phase::Messages && !prepared {
            let what = "this file's chats do not exist yet, and a service cannot create them";
            let next = "run the same import with --prepare first, from this client directory";
            return Err(Failure::new(Exit::Conflict, "import_not_prepared", what, next));
        }
        let others = if plan.copy == 0 { &others[..] } else { &[] };
        let dir = &plan.journals;
        let mut earlier = EarlierImports::load(dir, &secret, &survey, others, &mut journal)?;
        let mut _continuing = None;
        // Two imports that continue one chat would both add the messages that are new.
        if earlier.has_candidates() {
            let busy = "another import is adding messages to chats that were imported earlier";
            _continuing = Some(journal::lock(dir, "continuing", busy)?);
            let others = journal::read_all(dir)?;
            earlier = EarlierImports::load(dir, &secret, &survey, &others, &mut journal)?;
        }
        let (journal, summary) = (Mutex::new(journal), Mutex::new(summarise(&survey, &id)));
        let mode = match (plan.files, plan.part) {
            (false, _) => MediaMode::Ignore,
            (true, Phase::Messages) => MediaMode::Service,
            (true, _) => MediaMode::Upload,
        };
        let media = MediaUploader::new(client.clone(), plan.old, secret, &plan.file, mode)?;
        Ok(Self {
            client,
            media,
            plan,
            progress,
            id,
            began_ms: now_ms(),
            survey,
            earlier,
            _continuing,
            journal,
            summary,
        })
    }

    /// Starts `work` at once, on a thread that may block.
    fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, Failure> + Send + 'static,
    ) -> impl Future<Output = Result<T, Failure>> {
        let this = self.clone();
        let task = spawn_blocking(move || work(&this));
        async { task.await.map_err(Failure::internal)? }
    }

    /// The prefix of a chat's idempotency keys.
    fn prefix(&self, index: Option<usize>) -> String {
        format!("imp-{}-{}", self.id, index.map_or("archive".into(), |index| format!("c{index}")))
    }

    /// Names a record in the keys of its uploads, so that each message gets objects of its own.
    ///
    /// This is the record's idempotency key.
    fn file_owner(&self, index: usize, record: u64) -> String {
        format!("{}-{record}", self.prefix(Some(index)))
    }

    fn batcher(&self, index: Option<usize>) -> Batcher {
        Batcher::new(self.prefix(index), self.journal.lock().chat(index).map_or(0, |c| c.records))
    }

    fn stopped(&self, e: impl Into<Failure>) -> Failure {
        let (done, e) = (self.summary.lock().messages, e.into());
        let what = format!("the import stopped after {done} messages: {}", e.what);
        if e.code == ErrorCode::GrantDate {
            return Failure { what, ..e };
        }
        Failure { what, next: format!("run the same command again to continue; {}", e.next), ..e }
    }

    fn not_resumable(&self, code: &str, what: &str) -> Failure {
        let next =
            format!("import the file again with --copy {}", self.plan.copy.saturating_add(1));
        Failure::new(Exit::Conflict, code, what, next)
    }

    fn is_continued(&self, index: Option<usize>) -> bool {
        self.journal.lock().chat(index).is_some_and(|chat| chat.is_continued)
    }

    async fn run(self: &Arc<Self>) -> Result<(), Failure> {
        let Self { plan, survey, journal, .. } = &**self;
        self.progress.begin(survey.messages(), plan.file.metadata().map_or(0, |m| m.len()));
        let Some((created, mut records)) =
            self.create(None, None, archive_profile(survey, &plan.file)).await?
        else {
            let what = format!("this file was imported before, but its archive {LOST}");
            return Err(self.not_resumable("import_lost", &what));
        };
        let archive = created.chat.clone();
        let archive_id: ChatId = archive.parse().map_err(Failure::internal)?;
        journal.lock().created(None, created)?;
        self.summary.lock().archive.clone_from(&archive);

        let (mut position, mut at_once) = (0, CHATS_AT_ONCE_MIN);
        let large = &Semaphore::new(CHATS_AT_ONCE_MIN);
        while position < survey.chats.len() {
            let (mut transfers, end) =
                (Vec::new(), survey.chats.len().min(position + WINDOW_CHATS));
            while position < end {
                let round = position..end.min(position + at_once);
                let began = Instant::now();
                self.keep_geneses(round.clone(), archive_id)?;
                let create = |i| {
                    self.create(Some(i), Some(archive_id), chat_profile(&survey.chats[i], &archive))
                };
                let mut creating = stream::iter(round).map(create).buffered(at_once);
                while let Some(destination) = creating.try_next().await? {
                    if let Some((mut created, pieces)) = destination {
                        created.source = self.earlier.source(&survey.chats[position]);
                        if journal.lock().state.shared.contains(&created.chat) {
                            self.summary.lock().chats_shared.push(created.chat.clone());
                        } else {
                            transfers.push((position, created.chat.clone(), pieces));
                        }
                        journal.lock().created(Some(position), created)?;
                    }
                    let chat = journal.lock().state.chats[position].chat.clone();
                    let SourceChat { list, index, .. } = survey.chats[position];
                    let record = json!({CHAT: {"list": list, "index": index, "chat": chat}});
                    records.push(record.to_string());
                    position += 1;
                }
                let next = if began.elapsed() < ROUND_TARGET { at_once * 2 } else { at_once / 2 };
                at_once = next.clamp(CHATS_AT_ONCE_MIN, CHATS_AT_ONCE_MAX);
            }
            journal.lock().save(true)?;
            if plan.part != Phase::Chats {
                self.send_archive(&archive, &records).await?;
                let send = |(index, chat, pieces)| async move {
                    let _permit =
                        if self.is_small(index) { None } else { large.acquire().await.ok() };
                    self.send_chat(index, chat, pieces).await
                };
                stream::iter(transfers).map(Ok).try_for_each_concurrent(at_once, send).await?;
            }
        }
        if plan.part == Phase::Chats {
            return Ok(());
        }

        // Without chats, the records of the top level are still missing.
        self.send_archive(&archive, &records).await?;
        let id = archive.clone();
        self.blocking(move |this| this.update_profile(&id, &this.survey.root)).await?;
        if survey.ending != Ending::Whole {
            journal.lock().state.cut = true;
            return Ok(());
        }
        if self.summary.lock().has_skipped_chats() {
            return Ok(());
        }
        self.blocking(|this| this.earlier.save()).await?;
        let totals = json!({"chats": survey.chats.len(), "messages": survey.messages()});
        records.push(json!({COMPLETE: totals}).to_string());
        self.send_archive(&archive, &records).await?;
        self.summary.lock().complete = true;
        journal.lock().state.complete = true;
        Ok(())
    }

    /// Judges a chat's size by where the next chat's messages begin.
    fn is_small(&self, index: usize) -> bool {
        let offset = |index: usize| Some(self.survey.chats.get(index)?.messages?.offset);
        let span = offset(index).zip(offset(index + 1));
        span.is_some_and(|(from, to)| to.abs_diff(from) <= SMALL_CHAT_BYTES_MAX)
    }

    fn genesis_key(&self, index: Option<usize>) -> String {
        format!("{}-new", self.prefix(index))
    }

    /// Stores the geneses of those `chats` that the journal does not have.
    fn keep_geneses(&self, chats: Range<usize>, archive: ChatId) -> Result<(), Failure> {
        let Some(signer) = self.client.signer() else { return Ok(()) };
        let new = chats.start.max(self.journal.lock().state.chats.len())..chats.end;
        let keys: Vec<_> = new.map(|index| self.genesis_key(Some(index))).collect();
        signer.keep_geneses(&keys, archive)
    }

    /// Returns a chat, unless the home has lost it or its records up to `last`.
    async fn find(&self, chat: &str, last: Option<Receipt>) -> Result<Option<Chat>, Failure> {
        let is_gone = |e: &Failure| {
            matches!(e.code, ErrorCode::NotFound | ErrorCode::NotMember | ErrorCode::ChatUnknown)
        };
        let found = match self.client.chat(chat, false).await.map_err(|e| self.stopped(e)) {
            Err(e) if is_gone(&e) => return Ok(None),
            found => found?,
        };
        let Some(last) = last else { return Ok(Some(found)) };
        let reader = with_old(&self.client, chat, self.plan.old);
        let is_intact = match reader.message(chat, last.id).await.map_err(|e| self.stopped(e)) {
            // `count_deleted` reports messages that were deleted.
            Err(e) if is_gone(&e) => last.id <= found.messages,
            message => message?.sent_ms == last.sent_ms,
        };
        Ok(is_intact.then_some(found))
    }

    /// Decides whether to leave an existing chat unchanged, and notes that in the journal.
    ///
    /// Members without history read whatever is written or edited after they have joined.
    /// The home's word is enough here, because it sees all that is imported.
    async fn check_shared(&self, chat: &str) -> Result<bool, Failure> {
        let is_shared = match self.plan.part {
            _ if self.plan.into_shared => false,
            // A service can read nothing, so it follows the person's last run.
            Phase::Messages => self.journal.lock().state.shared.contains(chat),
            // Every way to let somebody read an imported chat needs a statement.
            _ => self.client.members(chat, None, 1).await.map_err(|e| self.stopped(e))?.number > 0,
        };
        let shared = &mut self.journal.lock().state.shared;
        match is_shared {
            true => shared.insert(chat.to_owned()),
            false => shared.remove(chat),
        };
        Ok(is_shared)
    }

    /// Checks a chat again before a write. If it has become shared, the import must leave it.
    async fn has_become_shared(&self, chat: &str) -> Result<bool, Failure> {
        let is_shared = self.check_shared(chat).await?;
        self.summary.lock().chats_shared.extend(is_shared.then(|| chat.to_owned()));
        Ok(is_shared)
    }

    /// Looks for the chat at `index` among those of other imports.
    async fn find_earlier(self: &Arc<Self>, index: usize) -> Result<Option<ChatProgress>, Failure> {
        let mut warning = None;
        for candidate in self.earlier.take_candidates(&self.survey.chats[index]) {
            let chat = candidate.chat.clone();
            let overlaps = self.blocking(move |this| {
                let (mut comparison, mut overlaps) =
                    (this.earlier.compare(&chat, Vec::new()), false);
                this.each_message(index, |item| {
                    overlaps = comparison.classify(&item.message) != Novelty::New;
                    Ok(!overlaps)
                })?;
                Ok(overlaps)
            });
            let (overlaps, chat) = (overlaps.await?, candidate.chat.clone());
            let why = match (candidate.is_finished, overlaps) {
                (false, _) => "has an unfinished import",
                (true, false) if candidate.last.is_none() => continue,
                (true, false) => "has none of these messages",
                (true, true) => match self.find(&chat, candidate.last).await? {
                    Some(found) => {
                        let mut continued =
                            ChatProgress::continuing(chat, found.messages, candidate.last);
                        continued.written_here =
                            self.find_written(index, &candidate, found.messages).await?;
                        return Ok(Some(continued));
                    }
                    None => LOST,
                },
            };
            warning =
                Some(format!("made a new chat: chat {chat} has the same Telegram id, but {why}"));
        }
        self.summary.lock().warnings.extend(warning);
        Ok(None)
    }

    /// Finds the messages of the chat at `index` that were written in `candidate`, up to `last`.
    ///
    /// The journal keeps the result, because records must keep their numbers in later runs.
    async fn find_written(
        self: &Arc<Self>,
        index: usize,
        candidate: &Candidate,
        last: u64,
    ) -> Result<Vec<Range<u64>>, Failure> {
        let chat = candidate.chat.clone();
        let exported = self.blocking(move |this| {
            let mut comparison = this.earlier.compare(&chat, Vec::new());
            let (mut exported, mut position) = (ExportedMessages::default(), 0);
            this.each_message(index, |item| {
                if comparison.classify(&item.message) == Novelty::New {
                    exported.note(position, item.message);
                }
                position += 1;
                Ok(true)
            })?;
            Ok(exported)
        });
        let reader = with_old(&self.client, &candidate.chat, self.plan.old);
        let found = exported.await?.find_in(&reader, &candidate.chat, &candidate.imported, last);
        Box::pin(found).await.map_err(|e| self.stopped(e))
    }

    /// Starts to compare the messages of the chat at `index` with those that `chat` has already.
    fn compare<'a>(&'a self, index: usize, chat: &'a str) -> Comparison<'a> {
        let written_here = self.journal.lock().state.chats[index].written_here.clone();
        self.earlier.compare(chat, written_here)
    }

    /// Creates a chat, unless this import or an earlier one has done that.
    async fn create(
        self: &Arc<Self>,
        index: Option<usize>,
        archive: Option<ChatId>,
        (profile, pieces): Profile,
    ) -> Result<Destination, Failure> {
        let (prefix, stopped) = (self.prefix(index), |e: ClientError| self.stopped(e));
        let existing = self.journal.lock().chat(index).map(|c| (c.chat.clone(), c.last));
        let Some((chat, last)) = existing else {
            if let Some(index) = index
                && let Some(continued) = self.find_earlier(index).await?
            {
                self.check_shared(&continued.chat).await?;
                return Ok(Some((continued, Vec::new())));
            }
            let kind = if index.is_some() { ChatKind::Group } else { ChatKind::Archive };
            let new = NewChat {
                keep: true,
                kind,
                archive,
                ..NewChat::new(self.genesis_key(index), profile)
            };
            let created = self.client.create_chat(&new).await.map_err(stopped)?;
            // A run whose journal is lost may have created it.
            if index.is_some() && (created.messages > 0 || created.created_ms < self.began_ms) {
                self.check_shared(&created.id).await?;
            }
            return Ok(Some((ChatProgress::new(created.id), pieces)));
        };
        // A service can read nothing.
        if self.plan.part != Phase::Messages && self.find(&chat, last).await?.is_none() {
            let lost = Skipped::new(format!("chat {chat}"), format!("it {LOST}"));
            self.summary.lock().chats_lost.push(lost);
            return Ok(None);
        }
        let is_shared = index.is_some() && self.check_shared(&chat).await?;
        if is_shared || self.is_continued(index) {
            return Ok(Some((ChatProgress::new(chat), Vec::new())));
        }
        let complete = self.journal.lock().state.complete;
        if complete || !self.journal.lock().state.cut {
            return Ok(Some((ChatProgress::new(chat), pieces)));
        }
        // The chat was created from a truncated file, so its profile may lack later fields.
        let count = self.client.chat(&chat, false).await.map_err(stopped)?.messages;
        let client = with_old(&self.client, &chat, self.plan.old);
        let parsed = pieces.iter().map(|piece| serde_json::from_str(piece));
        for (id, content) in (0..=count).zip(std::iter::once(Ok(profile)).chain(parsed)) {
            let mut content = content.map_err(Failure::internal)?;
            let old = client.message(&chat, id).await.map_err(stopped)?;
            content.extend(old.content.get(FILES).map(|ids| (FILES.to_owned(), ids.clone())));
            if old.content == content {
                continue;
            }
            if id == 0 && profile_records(&old.content) != profile_records(&content) {
                let what = format!("the longer file's fields do not fit into chat {chat}");
                return Err(self.not_resumable("import_not_resumable", &what));
            }
            let key = format!("{prefix}-fix-{id}-{}", old.revision);
            client.edit(&chat, id, old.revision, key, content).await.map_err(stopped)?;
        }
        Ok(Some((ChatProgress::new(chat), pieces)))
    }

    /// Appends those of `records` that the archive does not have yet.
    async fn send_archive(
        self: &Arc<Self>,
        archive: &str,
        records: &[String],
    ) -> Result<(), Failure> {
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
        let complete = self.journal.lock().state.complete;
        if !complete && !self.journal.lock().repeatable() {
            let there = self.client.chat(&chat, false).await.map_err(|e| self.stopped(e))?.messages;
            let next = self.journal.lock().chat(Some(index)).map(|c| c.message_id(c.records));
            if Some(there + 1) != next {
                let what = format!(
                    "this import stopped more than six days ago; continuing could duplicate messages of chat {chat}"
                );
                return Err(self.not_resumable("import_too_old", &what));
            }
        }
        let (sender, mut batches) = mpsc::channel(BATCHES_AHEAD);
        let (id, first) = (chat.clone(), pieces.len() as u64);
        let mut earlier = self.batcher(Some(index)).skip;
        let reading = self.blocking(move |this| this.read_chat(index, &id, &pieces, &sender));
        while let Some(batch) = batches.recv().await {
            if self.has_become_shared(&chat).await? {
                // The reader fails once the channel is closed.
                drop(batches);
                let _ = reading.await;
                return Ok(());
            }
            earlier += self.send(&chat, Some(index), batch).await?;
        }
        let (has_files, known) = reading.await?;
        self.count_deleted(&chat, earlier + known).await?;
        let earlier = if has_files { first..earlier } else { 0..0 };
        let profile_files = files::named(&self.survey.chats[index].fields.clone().into());
        if (earlier.is_empty() && profile_files.is_empty()) || self.has_become_shared(&chat).await?
        {
            return Ok(());
        }
        self.blocking(move |this| this.update_files(index, &chat, earlier)).await
    }

    /// Notes how many of the `stored` records of earlier runs may have been deleted since.
    async fn count_deleted(&self, chat: &str, stored: u64) -> Result<(), Failure> {
        if stored > 0 && self.plan.part != Phase::Messages {
            let found = self.client.chat(chat, false).await.map_err(|e| self.stopped(e))?;
            self.summary.lock().deleted += found.deleted.min(stored);
        }
        Ok(())
    }

    /// Passes a chat's messages to `visit`, until that returns false. Blocks the thread.
    fn each_message(
        &self,
        index: usize,
        mut visit: impl FnMut(Item) -> Result<bool, Failure>,
    ) -> Result<Notes, Failure> {
        let (file, source) = (&self.plan.file, &self.survey.chats[index]);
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
        while let Some(item) = messages.next_item().map_err(changed)?
            && visit(item)?
        {}
        Ok(messages.notes)
    }

    /// Reads one chat into batches and uploads its files. Blocks until the end, or until the channel closes.
    ///
    /// Returns whether any message names a file, and how many the imports of other exports stored.
    fn read_chat(
        &self,
        index: usize,
        chat: &str,
        pieces: &[String],
        to: &mpsc::Sender<Batch>,
    ) -> Result<(bool, u64), Failure> {
        let (mut comparison, mut known) = (self.compare(index, chat), 0);
        let send = |batch| to.blocking_send(batch).map_err(Failure::internal);
        let (mut batcher, mut has_files) = (self.batcher(Some(index)), false);
        pieces.iter().filter_map(|piece| batcher.push(piece)).try_for_each(send)?;
        let notes = self.each_message(index, |item| {
            if let Some(unread) = item.unread {
                let summary = &mut *self.summary.lock();
                summary.unread_total += 1;
                summary.unread.extend((summary.unread_total <= NAMED_MAX as u64).then_some(unread));
            }
            let novelty = comparison.classify(&item.message);
            if novelty != Novelty::New {
                known += 1;
                self.summary.lock().edits_ignored += u64::from(novelty == Novelty::Edited);
                return Ok(true);
            }
            let (files, mut records) = (files::named(&item.message), records(item.message));
            has_files |= !files.is_empty();
            if let Some(left) = batcher.skip.checked_sub(records.len() as u64) {
                batcher.skip = left;
                self.summary.lock().already += 1;
                self.summary.lock().messages += 1;
                return Ok(true);
            }
            if to.is_closed() {
                return Err(Failure::internal("the chat's messages are no longer sent"));
            }
            batcher.flush_before(files.len()).map_or(Ok(()), send)?;
            // Ids are added after splitting, so that files never change the number of records.
            let owner = self.file_owner(index, batcher.last_of(records.len()));
            let last = records.last_mut().expect("a message has at least one record");
            self.media.attach(chat, &owner, &files, last).map_err(|e| self.stopped(e))?;
            records.iter().filter_map(|record| batcher.push(record)).try_for_each(send)?;
            batcher.open.count_message(item.bytes, files.len());
            Ok(true)
        })?;
        comparison.keep();
        batcher.flush().map_or(Ok(()), send)?;
        let mut summary = self.summary.lock();
        summary.notes.add(notes);
        summary.messages += known;
        summary.already += known;
        summary.from_other_exports += known;
        Ok((has_files, known))
    }

    /// Stores the files that are named outside of messages, such as stories. Blocks the thread.
    fn update_profile(&self, chat: &str, fields: &Content) -> Result<(), Failure> {
        let files = files::named(&fields.clone().into());
        self.media.update(chat, 0, "profile", &files).map_err(|e| self.stopped(e))
    }

    /// Updates the files of a chat's profile, and of the records of `earlier` runs. Blocks the thread.
    fn update_files(&self, index: usize, chat: &str, earlier: Range<u64>) -> Result<(), Failure> {
        if !self.is_continued(Some(index)) {
            self.update_profile(chat, &self.survey.chats[index].fields)?;
        }
        if earlier.is_empty() {
            return Ok(());
        }
        let (mut next, mut comparison) = (earlier.start, self.compare(index, chat));
        let update = |item: Item| {
            if comparison.classify(&item.message) != Novelty::New {
                return Ok(true);
            }
            let files = files::named(&item.message);
            next += records(item.message).len() as u64;
            let id = self.journal.lock().state.chats[index].message_id(next - 1);
            if next <= earlier.end {
                if !files.is_empty() && Handle::current().block_on(self.has_become_shared(chat))? {
                    return Ok(false);
                }
                let owner = self.file_owner(index, next - 1);
                self.media.update(chat, id, &owner, &files).map_err(|e| self.stopped(e))?;
            }
            Ok(next < earlier.end)
        };
        self.each_message(index, update).map(drop)
    }

    /// Appends records. `None` stands for one that an earlier run stored with other files.
    async fn append(
        self: &Arc<Self>,
        chat: &str,
        body: Bytes,
    ) -> Result<Vec<Option<Written>>, Failure> {
        match self.client.append_raw(chat, body.clone()).await.map_err(Failure::from) {
            Err(e)
                if matches!(e.code, ErrorCode::IdempotencyMismatch | ErrorCode::UploadDeleted) => {}
            answer => return Ok(answer?.messages.into_iter().map(Some).collect()),
        }
        // The home refuses the whole batch, and does not say which record differs or lacks a file.
        let mut written = Vec::new();
        for record in serde_json::from_slice::<Append>(&body).map_err(Failure::internal)?.messages {
            match self.append_one(chat, record).await {
                Err(e) if e.code == ErrorCode::IdempotencyMismatch => written.push(None),
                answer => written.extend(answer?.into_iter().map(Some)),
            }
        }
        Ok(written)
    }

    /// Appends one record, and uploads its files again if they have expired.
    async fn append_one(
        self: &Arc<Self>,
        chat: &str,
        record: NewMessage,
    ) -> Result<Vec<Written>, Failure> {
        let text = Mutex::new(serde_json::to_string(&record).map_err(Failure::internal)?);
        let (text, owner, mut is_first) = (&text, &record.idempotency_key, true);
        send_with_files(|| {
            let is_repeated = !std::mem::take(&mut is_first);
            async move {
                if is_repeated {
                    let (chat, owner, old) = (chat.to_owned(), owner.clone(), text.lock().clone());
                    let new = self
                        .blocking(move |this| this.media.attach_again(&chat, &owner, old))
                        .await?;
                    *text.lock() = new;
                }
                let record = serde_json::from_str(&text.lock()).map_err(Failure::internal)?;
                Ok(self.client.append(chat, vec![record]).await?.messages)
            }
        })
        .await
    }

    /// Sends a batch. Returns how many of its records the home had already.
    async fn send(
        self: &Arc<Self>,
        chat: &str,
        index: Option<usize>,
        batch: Batch,
    ) -> Result<u64, Failure> {
        let written = self.append(chat, batch.body.into()).await.map_err(|e| self.stopped(e))?;
        if written.len() as u64 != batch.records {
            let count = format!("{} of {} records", written.len(), batch.records);
            return Err(Failure::bad_answer(format!("chat {chat}: the home acknowledged {count}")));
        }
        let receipt = |w: &Written| Receipt { id: w.id, sent_ms: w.at_ms };
        let receipts = written.iter().map(|record| record.as_ref().map(receipt));
        let interleaved = self.journal.lock().acknowledged(index, receipts)?;
        self.progress.advance(batch.messages, batch.bytes);
        let mut summary = self.summary.lock();
        if interleaved {
            let warning = "has messages that are not from this file; an export includes them";
            summary.warnings.push(format!("chat {chat} {warning}"));
        }
        let repeated =
            batch.records - written.iter().flatten().filter(|w| !w.repeated).count() as u64;
        if repeated == batch.records {
            summary.already += batch.messages;
        }
        summary.messages += batch.messages;
        Ok(repeated)
    }
}
