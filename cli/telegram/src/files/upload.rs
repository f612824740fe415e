//! Uploads the media files of an import, and accounts for everything else in its directory.

use super::{FILES, NamedFiles, Skipped, named};
use crate::records::PART;
use crate::senders::trusted_fields;
use crate::with_old;
use parking_lot::Mutex;
use quorate_client::directory::{Directory, escape, unescape};
use quorate_client::exit::{Exit, Failure};
use quorate_client::objects::{self, OpenFile, Source};
use quorate_client::{Client, Dates, idempotency_key};
use quorate_core::types::{ChatId, Secret};
use quorate_protocol::api::objects::FILES_OF_MESSAGE_MAX;
use quorate_protocol::api::{CONTENT_BYTES_MAX, Content, GetMessage, Message};
use quorate_protocol::code::ErrorCode;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use unicode_normalization::UnicodeNormalization;

/// Files that are uploaded at once, however many chats are being sent.
const UPLOADS_MAX: usize = 4;
const MISSING: &str = "the file is missing";

/// What became of the files in an export's directory. Each path counts once.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MediaSummary {
    pub files_stored: u64,
    /// Stored files that an earlier run lacked, or had stored with other content.
    pub files_repaired: u64,
    /// Files that the export names and that were not stored.
    pub files_failed: Vec<Skipped>,
    /// All other entries of the directory.
    pub files_ignored: Vec<Skipped>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MediaMode {
    Upload,
    /// The user wants no files.
    Ignore,
    /// A service credential cannot upload.
    Service,
}

#[derive(Default)]
struct Outcomes {
    /// The object's id or the reason why there is none, by path, and by chat with owner.
    uploads: BTreeMap<(String, String), Result<String, String>>,
    /// Why a message could not refer to its file, by path.
    unattached: BTreeMap<String, String>,
    repaired: BTreeSet<String>,
    /// The name on disk of each path that was found in another Unicode form.
    spellings: BTreeMap<String, String>,
}

/// Its methods block the thread.
pub struct MediaUploader {
    client: Client,
    old: Option<Dates>,
    secret: Secret<32>,
    dir: Directory,
    /// The name of the export's JSON file.
    json: PathBuf,
    mode: MediaMode,
    outcomes: Mutex<Outcomes>,
    uploads: Semaphore,
}

impl MediaUploader {
    pub fn new(
        client: Client,
        old: Option<Dates>,
        secret: Secret<32>,
        json: &Path,
        mode: MediaMode,
    ) -> Result<Self, Failure> {
        let (dir, json) = Directory::containing(json)?;
        let (outcomes, uploads) = (Mutex::default(), Semaphore::new(UPLOADS_MAX));
        Ok(Self { client, old, secret, dir, json: json.to_owned(), mode, outcomes, uploads })
    }

    /// Uploads `files`, and adds their ids to the JSON text of a new record.
    ///
    /// `owner` must be unique for the record in its chat, and the same in each run.
    pub fn attach(
        &self,
        chat: &str,
        owner: &str,
        files: &NamedFiles,
        record: &mut String,
    ) -> Result<(), Failure> {
        let ids = self.upload_all(chat, owner, files, true)?;
        if ids.is_empty() {
            return Ok(());
        }
        let member = format!(",\"{FILES}\":{}", Value::Object(ids));
        if record.len() + member.len() > CONTENT_BYTES_MAX {
            self.unattached(files, "its message names too many files");
        } else {
            record.insert_str(record.len() - 1, &member);
        }
        Ok(())
    }

    /// Uploads those files of a new record again that have expired, and puts their ids into its JSON text.
    pub fn attach_again(
        &self,
        chat: &str,
        owner: &str,
        mut record: String,
    ) -> Result<String, Failure> {
        let place = format!("{chat} {owner}");
        let earlier: Vec<(String, String)> = (self.outcomes.lock().uploads.iter())
            .filter(|((_, of), _)| *of == place)
            .filter_map(|((path, _), id)| Some((path.clone(), id.clone().ok()?)))
            .collect();
        for (path, old) in earlier {
            let new = self.upload(chat, owner, &path, true)?.map_err(|why| {
                let what = format!("cannot upload {path} again: {why}");
                Failure::new(Exit::Failed, ErrorCode::File, what, "check the file")
            })?;
            record = record.replace(&old, &new);
            self.outcomes.lock().uploads.insert((path, place.clone()), Ok(new));
        }
        Ok(record)
    }

    /// Makes the stored record `id` refer to the present content of `files`. Record 0 is the profile.
    pub fn update(
        &self,
        chat: &str,
        id: u64,
        owner: &str,
        files: &NamedFiles,
    ) -> Result<(), Failure> {
        if self.mode != MediaMode::Upload || files.is_empty() {
            return self.upload_all(chat, owner, files, id != 0).map(drop);
        }
        // Unlike `Client::message`, this keeps the signature of a title.
        let get = GetMessage { chat: chat.parse::<ChatId>().map_err(Failure::bad_answer)?, id };
        let stored =
            Handle::current().block_on(self.client_for(chat).call(&get)).map_err(Failure::from);
        // Repeating an import must not bring back the files of a deleted message.
        if stored.as_ref().is_err_and(|e| e.code == ErrorCode::NotFound) {
            return Ok(());
        }
        let ids = self.upload_all(chat, owner, files, id != 0)?;
        if let Err(e) =
            stored.and_then(|m| Handle::current().block_on(self.edit(chat, owner, m, files, ids)))
        {
            if matches!(e.exit, Exit::Unavailable | Exit::NoQuorum)
                || e.code == ErrorCode::GrantDate
            {
                return Err(e);
            }
            self.unattached(files, &format!("cannot update message {id} of {chat}: {}", e.what));
        }
        Ok(())
    }

    async fn edit(
        &self,
        chat: &str,
        owner: &str,
        stored: Message,
        files: &NamedFiles,
        mut ids: Content,
    ) -> Result<(), Failure> {
        let id = stored.id;
        let mut content = trusted_fields(&self.client, stored.clone());
        let old = content.shift_remove(FILES).unwrap_or_default();
        if id != 0 && !content.contains_key(PART) && named(&content.clone().into()) != *files {
            return Err(Failure::usage("it was edited and names other files now", ""));
        }
        let mut changed = Vec::new();
        for (field, path) in files {
            match (ids.get(field), old[field].as_str()) {
                (Some(new), old) if new.as_str() != old => changed.push((path, old.is_some())),
                // A stored file stays when the user deletes the original.
                (None, Some(old)) => {
                    ids.insert(field.clone(), old.into());
                    match self.client_for(chat).object(chat, old).await.map_err(Failure::from) {
                        Err(e) if e.code == ErrorCode::NotFound => continue,
                        object => object?,
                    };
                    let mut outcomes = self.outcomes.lock();
                    let outcome =
                        outcomes.uploads.get_mut(&(path.clone(), format!("{chat} {owner}")));
                    if let Some(outcome) = outcome.filter(|o| **o == Err(MISSING.to_owned())) {
                        *outcome = Ok(old.to_owned());
                    }
                }
                _ => {}
            }
        }
        if !changed.is_empty() {
            content.insert(FILES.into(), ids.into());
            let (client, chat) =
                (self.client_for(chat), chat.parse().map_err(Failure::bad_answer)?);
            client.edit_message(chat, &stored, idempotency_key(), content).await?;
            // A profile gets its files by an edit in the first run, too.
            let repaired = changed.into_iter().filter(|(_, replaced)| id != 0 || *replaced);
            self.outcomes.lock().repaired.extend(repaired.map(|(path, _)| path.clone()));
        }
        Ok(())
    }

    fn client_for(&self, chat: &str) -> Client {
        with_old(&self.client, chat, self.old)
    }

    fn unattached(&self, files: &NamedFiles, reason: &str) {
        let reasons = files.values().map(|path| (path.clone(), reason.to_owned()));
        self.outcomes.lock().unattached.extend(reasons);
    }

    /// Returns object ids by field. A file that two fields of the record name is uploaded once.
    ///
    /// The files of a profile, and those of a message with more than the home allows, are stored as
    /// objects without a message.
    fn upload_all(
        &self,
        chat: &str,
        owner: &str,
        files: &NamedFiles,
        is_message: bool,
    ) -> Result<Content, Failure> {
        let is_for_message = is_message && files.len() <= FILES_OF_MESSAGE_MAX;
        let mut ids = Content::new();
        for (field, path) in files.iter().filter(|_| self.mode != MediaMode::Ignore) {
            let key = (path.clone(), format!("{chat} {owner}"));
            let known = self.outcomes.lock().uploads.get(&key).cloned();
            let outcome =
                known.map_or_else(|| self.upload(chat, owner, path, is_for_message), Ok)?;
            ids.extend(outcome.iter().map(|id| (field.clone(), id.as_str().into())));
            self.outcomes.lock().uploads.insert(key, outcome);
        }
        Ok(ids)
    }

    /// Uploads a file, or finds the object of an earlier run. The inner error affects only this file.
    fn upload(
        &self,
        chat: &str,
        owner: &str,
        path: &str,
        is_for_message: bool,
    ) -> Result<Result<String, String>, Failure> {
        if self.mode == MediaMode::Service {
            return Ok(Err(
                "a service cannot upload; run the import again without --service".into()
            ));
        }
        let _permit = Handle::current().block_on(self.uploads.acquire());
        let (hash, file) = match self.open(path).and_then(|file| Ok((file.hash()?, file))) {
            Ok(opened) => opened,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Err(MISSING.into())),
            Err(e) => return Ok(Err(e.to_string())),
        };
        let key = objects::key(&self.secret, &format!("{chat} {hash} {path}"));
        let source =
            Source { is_for_message, ..Source::with_key(path.as_ref(), key).for_message(owner) };
        let put = objects::put_open(&self.client, chat, &source, file, &|_| {});
        match Handle::current().block_on(put) {
            Ok(object) => Ok(Ok(object.id)),
            Err(e)
                if e.code == ErrorCode::File
                    || e.code == ErrorCode::UploadDeleted
                    || e.exit == Exit::Usage =>
            {
                Ok(Err(e.what))
            }
            Err(e) => Err(Failure { what: format!("{path}: {}", e.what), ..e }),
        }
    }

    fn open(&self, path: &str) -> io::Result<OpenFile> {
        if is_hidden(path) {
            return Err(io::Error::other("hidden files are not imported"));
        }
        // macOS and its archives decompose names: "é" becomes "e" and an accent.
        for spelling in [path.to_owned(), path.nfd().collect(), path.nfc().collect()] {
            for name in [unescape(&spelling), PathBuf::from(&spelling)] {
                let file = match self.dir.open(&name) {
                    Err(e) if e.kind() == ErrorKind::NotFound => continue,
                    opened => opened?,
                };
                if spelling != path {
                    self.outcomes.lock().spellings.insert(path.to_owned(), spelling);
                }
                return OpenFile::new(file);
            }
        }
        Err(ErrorKind::NotFound.into())
    }

    /// `only_new` says that messages which another export had were left out.
    pub fn summary(&self, only_new: bool) -> MediaSummary {
        let outcomes = self.outcomes.lock();
        let mut failed = outcomes.unattached.clone();
        let uploads = outcomes.uploads.iter();
        failed
            .extend(uploads.filter_map(|((path, _), id)| Some((path.clone(), id.clone().err()?))));
        let paths: BTreeSet<_> = outcomes.uploads.keys().map(|(path, _)| path.as_str()).collect();
        let on_disk = outcomes.spellings.values().map(String::as_str).chain(paths.iter().copied());
        MediaSummary {
            files_stored: (paths.len() - failed.len()) as u64,
            files_repaired: outcomes.repaired.len() as u64,
            files_failed: failed.into_iter().map(|(path, why)| Skipped::new(path, why)).collect(),
            files_ignored: self.entries_except(&on_disk.collect(), only_new),
        }
    }

    /// Lists a directory without any of `paths` as one entry: the JSON may be in a large home directory.
    fn entries_except(&self, paths: &BTreeSet<&str>, only_new: bool) -> Vec<Skipped> {
        let paths: BTreeSet<_> =
            paths.iter().map(|p| Path::new(p.trim_start_matches("./"))).collect();
        let reason = match self.mode {
            MediaMode::Ignore => "left out with --no-files",
            _ if only_new => "no new message refers to it",
            _ => "the export does not refer to it",
        };
        let text = |path: &Path| escape(path.as_os_str().as_encoded_bytes());
        let (mut pending, mut others) = (vec![PathBuf::new()], Vec::new());
        while let Some(dir) = pending.pop() {
            let entries = self.dir.list(&dir).unwrap_or_else(|e| {
                others.push(Skipped::new(text(&dir) + "/", format!("cannot list it: {e}")));
                Vec::new()
            });
            for (path, is_dir) in entries.into_iter().filter(|(path, _)| *path != self.json) {
                let name = text(&path);
                let next = paths.range(Path::new(&name)..).next();
                match (is_dir, next.filter(|next| next.starts_with(&name))) {
                    (true, Some(_)) => pending.push(path),
                    (true, None) => others.push(Skipped::new(format!("{name}/"), reason)),
                    (false, Some(next)) if *next == Path::new(&name) => {}
                    (false, _) => others.push(Skipped::new(&name, reason)),
                }
            }
        }
        others.sort();
        others
    }
}

/// Whether a path leads to a hidden file, such as `.ssh/id_ed25519` beside a stranger's JSON file.
///
/// Telegram keeps the names of sent documents, so `files/.gitignore` is a normal media file.
fn is_hidden(path: &str) -> bool {
    let path = Path::new(path);
    let checked = path.parent().filter(|parent| parent.ends_with("files")).unwrap_or(path);
    let hidden = |c| matches!(c, Component::Normal(n) if n.as_encoded_bytes().starts_with(b"."));
    checked.components().any(hidden)
}
