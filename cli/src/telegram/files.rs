//! Media files of an export: they lie beside its JSON, on the way in and on the way out.
//!
//! A message names a file by its path, in a field of its own. The file becomes an
//! object of the message's chat, and `quorate:files` in the message says which:
//! `{"photo": OBJECT}`. An export writes the file to its path and leaves the key
//! out, so that the message is what it was. Notices in place of a path stay.

use quorate_client::client::Client;
use quorate_client::exit::Failure;
use quorate_client::objects::{self, Source};
use quorate_core::types::Secret;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};
use tokio::runtime::Handle;

/// Names the objects of a message's files, by the field that has the path.
pub const FILES: &str = "quorate:files";
/// Fields that hold paths.
const FIELDS: [&str; 4] = ["photo", "file", "thumbnail", "contact_vcard"];
/// Stands for an object's id where only the length of a record matters.
const SOME_ID: &str = "00000000000000000000000000000000";

/// The path below the export that `text` is: never one that leads elsewhere. A notice is none.
fn path_in(text: &str) -> Option<PathBuf> {
    let path = Path::new(text);
    let inside = path.components().all(|c| matches!(c, Component::Normal(_)));
    (inside && !text.is_empty() && !text.starts_with('(')).then(|| path.to_owned())
}

/// The files that a message names, with their fields.
fn named(message: &Map<String, Value>) -> Vec<(&'static str, PathBuf)> {
    let path = |field: &&'static str| {
        let text = message.get(*field)?.as_str()?;
        Some((*field, path_in(text)?))
    };
    FIELDS.iter().filter_map(path).collect()
}

/// What became of the files of one chat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub named: u64,
    pub stored: u64,
    /// Files among them that are not beside the export.
    pub missing: u64,
}

/// Uploads the files of one chat's messages.
pub struct Uploader {
    pub client: Client,
    pub chat: String,
    /// Where the export's JSON is.
    pub dir: PathBuf,
    /// Keys of uploads follow from it and the import: repeating one finds its object.
    pub secret: Secret<32>,
    pub import: String,
    pub runtime: Handle,
    /// Objects of files that were met before: stickers come again and again.
    pub known: BTreeMap<PathBuf, String>,
    pub counts: Counts,
}

impl Uploader {
    /// Uploads the files that `message` names and notes their objects in it. Runs on a thread of its own.
    pub fn attach(&mut self, message: &mut Value) -> Result<(), Failure> {
        self.note(message, |this, path, full| {
            if let Some(id) = this.known.get(path) {
                return Ok(id.clone());
            }
            let source = Source {
                path: full.to_owned(),
                key: objects::key(&this.secret, &format!("{} {}", this.import, path.display())),
                name: path.file_name().map(|n| n.to_string_lossy().into_owned()),
                media_type: objects::media_type(path).map(str::to_owned),
            };
            let put = objects::put(&this.client, &this.chat, &source, &|_| {});
            let object = this.runtime.block_on(put).map_err(|e| Failure {
                what: format!("{} is not stored: {}", full.display(), e.what),
                next: format!("run the same import again, it goes on from there; {}", e.next),
                ..e
            })?;
            this.known.insert(path.to_owned(), object.id.clone());
            Ok(object.id)
        })
    }

    /// As long as [`Uploader::attach`] makes it, without uploading: for messages that were stored before.
    pub fn lengthen(&mut self, message: &mut Value) {
        let same = self.note(message, |_, _, _| Ok(SOME_ID.to_owned()));
        debug_assert!(same.is_ok(), "nothing is asked of anybody");
    }

    fn note(
        &mut self,
        message: &mut Value,
        mut id: impl FnMut(&mut Self, &Path, &Path) -> Result<String, Failure>,
    ) -> Result<(), Failure> {
        let Value::Object(message) = message else {
            return Ok(());
        };
        let mut ids = Map::new();
        for (field, path) in named(message) {
            self.counts.named += 1;
            let full = self.dir.join(&path);
            if !full.is_file() {
                self.counts.missing += 1;
                continue;
            }
            ids.insert(field.to_owned(), json!(id(self, &path, &full)?));
            self.counts.stored += 1;
        }
        if !ids.is_empty() {
            message.insert(FILES.to_owned(), Value::Object(ids));
        }
        Ok(())
    }
}

/// Writes files back beside an export.
pub struct Writer {
    dir: PathBuf,
    force: bool,
    done: BTreeSet<PathBuf>,
}

impl Writer {
    /// Below `dir`; other files that are there already are replaced only with `force`.
    pub fn new(dir: PathBuf, force: bool) -> Self {
        Self { dir, force, done: BTreeSet::new() }
    }

    pub fn count(&self) -> u64 {
        self.done.len() as u64
    }

    /// Writes the files of a message of `chat` whose objects `ids` names.
    pub(super) async fn write(
        &mut self,
        client: &Client,
        chat: &str,
        message: &Map<String, Value>,
        ids: &Value,
    ) -> Result<(), Failure> {
        for (field, path) in named(message) {
            let Some(id) = ids.get(field).and_then(Value::as_str) else {
                continue;
            };
            if !self.done.insert(path.clone()) {
                continue;
            }
            let full = self.dir.join(path);
            let parent = full.parent().unwrap_or(&self.dir);
            std::fs::create_dir_all(parent).map_err(|e| Failure::file("make", parent, &e))?;
            let object = client.object(chat, id).await?;
            objects::get(client, chat, &object, &full, self.force, &|_| {}).await?;
        }
        Ok(())
    }
}

/// Takes the objects of a message's files out of it.
pub(super) fn take(message: &mut Value) -> Option<Value> {
    message.as_object_mut()?.shift_remove(FILES)
}

/// What a message says of a file that was stored for it as an object.
pub fn describe(object: &quorate_protocol::api::objects::Object) -> Map<String, Value> {
    let name = object.name.clone().unwrap_or_else(|| "file".to_owned());
    let kind = object.media_type.clone().unwrap_or_default();
    let picture = kind.starts_with("image/");
    let (field, dir) = if picture { ("photo", "photos") } else { ("file", "files") };
    let mut out = Map::new();
    // Two files of one name keep apart by the object's id.
    let path = format!("{dir}/{}/{name}", &object.id[..object.id.len().min(8)]);
    out.insert(field.to_owned(), json!(path));
    let size = if picture { "photo_file_size" } else { "file_size" };
    out.insert(size.to_owned(), json!(object.length));
    if !picture {
        out.insert("file_name".to_owned(), json!(name));
    }
    if !picture && !kind.is_empty() {
        out.insert("mime_type".to_owned(), json!(kind));
    }
    out.insert(FILES.to_owned(), json!({field: object.id}));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lead_below_the_export_and_notices_lead_nowhere() {
        for good in ["photos/a.jpg", "files/a b (1).pdf", "./x".trim_start_matches("./")] {
            assert_eq!(path_in(good), Some(PathBuf::from(good)), "{good}");
        }
        for bad in [
            "",
            "/etc/passwd",
            "../x",
            "files/../../x",
            "(File not included. Change data exporting settings to download.)",
        ] {
            assert_eq!(path_in(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_message_names_its_files_by_field() {
        let message =
            json!({"photo": "photos/a.jpg", "file": "(File unavailable)", "thumbnail": 7});
        let found = named(message.as_object().unwrap());
        assert_eq!(found, [("photo", PathBuf::from("photos/a.jpg"))]);
        let mut stored = json!({"id": 1, "quorate:files": {"photo": "ab"}, "text": ""});
        assert_eq!(take(&mut stored), Some(json!({"photo": "ab"})));
        assert_eq!(stored.to_string(), r#"{"id":1,"text":""}"#);
        assert_eq!(take(&mut json!([1])), None);
    }
}
