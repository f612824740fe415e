//! Writes the media files of an export. Any member of a chat may have chosen their paths.

use super::{Skipped, named};
use quorate_client::directory::{Directory, is_plain, safe_name};
use quorate_client::exit::{Exit, Failure};
use quorate_client::{Client, objects};
use quorate_core::types::BlobId;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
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
    pub renamed: Vec<Renamed>,
}

impl<'a> MediaWriter<'a> {
    pub fn new(dir: &'a Directory, json: &'a Path) -> Self {
        Self { dir, json, written: BTreeMap::new(), renamed: Vec::new() }
    }

    pub fn objects(&self) -> impl Iterator<Item = BlobId> {
        self.written.keys().map(|(_, id)| *id)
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
            match self.download(client, chat, &path, id).await {
                Ok(written) => {
                    if let Some(value) = message.pointer_mut(&format!("/{field}")) {
                        *value = written.into();
                    }
                }
                // Without the home or the disk, all other files would fail, too.
                Err(e) if e.exit == Exit::Unavailable || e.code == "file" => return Err(e),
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
        if let Err(reason) = self.check(path).and_then(|()| finish(path)) {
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
