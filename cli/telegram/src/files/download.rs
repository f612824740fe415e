//! Writes the media files of an export. Any member of a chat may have chosen their paths.

use super::{Skipped, named};
use quorate_client::directory::{Directory, PartialFile, is_partial, is_plain, safe_name};
use quorate_client::exit::{Exit, Failure};
use quorate_client::{Client, objects};
use quorate_core::types::BlobId;
use quorate_protocol::code::ErrorCode;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::Path;

/// The directory for files that cannot keep their paths.
const RENAMED_DIR: &str = "quorate-renamed";

/// A file that was written under another path than its message names.
#[derive(Clone, Debug, Serialize)]
pub struct Renamed {
    pub from: String,
    pub to: String,
    pub reason: String,
}

/// Downloads media files into an export's directory. It never replaces a file.
pub struct MediaWriter<'a> {
    dir: &'a Directory,
    /// The name of the export's JSON file.
    json: &'a Path,
    /// Where each object was written, by the path that messages give it.
    written: BTreeMap<(String, BlobId), String>,
    renamed: Vec<Renamed>,
    claim: Option<Claim<'a>>,
}

/// Lists the names that an unfinished export has put into its directory, for the next attempt.
struct Claim<'a> {
    file: PartialFile<'a>,
    names: BTreeSet<String>,
}

impl<'a> Claim<'a> {
    /// Fails if `dir` has anything but `json` and the files of an interrupted export to `json`.
    fn open(dir: &'a Directory, json: &Path) -> Result<Self, Failure> {
        let file = dir.partial(&[b"media of ", json.as_os_str().as_encoded_bytes()].concat())?;
        let names = io::read_to_string(&file.file).map_err(|e| file.unwritable(&e))?;
        let names: BTreeSet<String> = names.lines().map(str::to_owned).collect();
        let is_own = |name: &str| names.contains(name) || is_partial(name);
        let entries = dir.list("".as_ref()).map_err(|e| Failure::file("list beside", json, &e))?;
        let mut others = entries.iter().map(|(path, _)| path).filter(|path| *path != json);
        let Some(other) = others.find(|path| !path.to_str().is_some_and(is_own)) else {
            return Ok(Self { file, names });
        };
        if names.is_empty() {
            file.discard();
        }
        let what = format!(
            "the directory of {} has other files, such as {}, and members of the chat chose the names of its media files",
            json.display(),
            other.display()
        );
        let next = "export into an empty directory, or leave the files out with --no-files";
        Err(Failure::new(Exit::Conflict, "directory_not_empty", what, next))
    }

    /// Call it before `path` is created.
    fn add(&mut self, path: &str) -> Result<(), Failure> {
        let first = path.split('/').next().unwrap_or_default();
        if self.names.insert(first.to_owned()) {
            writeln!(&self.file.file, "{first}").map_err(|e| self.file.unwritable(&e))?;
        }
        Ok(())
    }
}

impl<'a> MediaWriter<'a> {
    /// Writes into a directory that the user chose. The first file fails if it has other files.
    ///
    /// Beside them, a name such as `Makefile` or `conftest.py` would make other programs run it.
    pub fn if_empty(dir: &'a Directory, json: &'a Path) -> Self {
        let (written, renamed) = Default::default();
        Self { dir, json, written, renamed, claim: None }
    }

    /// Ends a successful export. Returns the files that got another path.
    pub fn finish(self) -> Vec<Renamed> {
        self.claim.iter().for_each(|claim| claim.file.discard());
        self.renamed
    }

    pub fn files_written(&self) -> u64 {
        self.written.values().collect::<BTreeSet<_>>().len() as u64
    }

    /// Downloads the objects in `ids`, and corrects the paths of renamed files in `message`.
    pub async fn write(
        &mut self,
        client: &Client,
        chat: &str,
        message: &mut Value,
        ids: &Value,
    ) -> Result<Vec<Skipped>, Failure> {
        let mut skipped = Vec::new();
        for (field, path) in named(message) {
            let Some(id) = ids.get(&field) else { continue };
            let Some(id) = id.as_str().and_then(|id| id.parse().ok()) else {
                skipped.push(Skipped::new(path, "the message has an invalid object id"));
                continue;
            };
            if self.claim.is_none() {
                self.claim = Some(Claim::open(self.dir, self.json)?);
            }
            match self.download(client, chat, &path, id).await {
                Ok(written) => {
                    if let Some(value) = message.pointer_mut(&format!("/{field}")) {
                        *value = written.into();
                    }
                }
                // Without the home or the disk, all other files would fail, too.
                Err(e) if e.exit == Exit::Unavailable || e.code == ErrorCode::File => {
                    return Err(e);
                }
                Err(e) => skipped.push(Skipped::new(path, e.what)),
            }
        }
        Ok(skipped)
    }

    /// Downloads one object. Returns the path that it got.
    async fn download(
        &mut self,
        client: &Client,
        chat: &str,
        path: &str,
        id: BlobId,
    ) -> Result<String, Failure> {
        let key = (path.to_owned(), id);
        if let Some(written) = self.written.get(&key) {
            return Ok(written.clone());
        }
        let object = client.object(chat, &id.to_string()).await?;
        let partial = objects::download(client, chat, &object, self.dir, &|_| {}).await?;
        let finish = |path: &str| partial.finish(path.as_ref(), false).map_err(|e| e.to_string());
        let mut to = path.to_owned();
        let checked = self.check(path);
        let mut claim = |path: &str| self.claim.as_mut().map_or(Ok(()), |claim| claim.add(path));
        if checked.is_ok() {
            claim(path)?;
        }
        if let Err(reason) = checked.and_then(|()| finish(path)) {
            claim(RENAMED_DIR)?;
            to = format!("{RENAMED_DIR}/{}", safe_name(&id, path));
            finish(&to).map_err(|e| {
                partial.discard();
                Failure::usage(format!("cannot create {to}: {e}"), "export to an empty directory")
            })?;
            self.renamed.push(Renamed { from: path.to_owned(), to: to.clone(), reason });
        }
        self.written.insert(key, to.clone());
        Ok(to)
    }

    fn check(&self, path: &str) -> Result<(), String> {
        let first = path.split('/').next().unwrap_or_default();
        let reserved = [self.json.as_os_str(), RENAMED_DIR.as_ref()];
        if reserved.iter().any(|name| name.eq_ignore_ascii_case(first)) {
            return Err("the export itself uses this name".into());
        }
        is_plain(path).then_some(()).ok_or_else(|| "not a plain relative path".into())
    }
}
