//! Media files, which are stored next to an export's JSON.
//!
//! A message names a file by its relative path. The import uploads the file as an object and adds
//! `"quorate:files": {"photo": OBJECT}` to the message. The export writes the file back and removes the key.

use quorate_client::{Client, Failure, objects};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

const FILES: &str = "quorate:files";
/// Fields that hold paths.
const FIELDS: [&str; 4] = ["photo", "file", "thumbnail", "contact_vcard"];

/// Accepts only paths below the export's directory, and no notices such as "(File not included.)".
fn path_in(text: &str) -> Option<PathBuf> {
    let inside = Path::new(text).components().all(|c| matches!(c, Component::Normal(_)));
    (inside && !text.is_empty() && !text.starts_with('(')).then(|| text.into())
}

/// The files that a message names, with their fields.
pub(super) fn named(message: &Map<String, Value>) -> Vec<(&'static str, PathBuf)> {
    let path = |field| Some((field, path_in(message.get(field)?.as_str()?)?));
    FIELDS.into_iter().filter_map(path).collect()
}

/// Adds the object ids of `files`, which [`named`] found in `message`.
pub(super) fn attach(
    mut message: Value,
    files: &[(&str, PathBuf)],
    mut object_id: impl FnMut(&Path) -> Result<String, Failure>,
) -> Result<Value, Failure> {
    for (field, path) in files {
        message[FILES][field] = object_id(path)?.into();
    }
    Ok(message)
}

/// Downloads media files into an export's directory.
pub struct MediaWriter {
    pub dir: PathBuf,
    /// Whether to replace existing files with other content.
    pub force: bool,
    pub written: BTreeSet<PathBuf>,
}

impl MediaWriter {
    /// Downloads the objects in `ids` to the paths that `message` names.
    pub(super) async fn write(
        &mut self,
        client: &Client,
        chat: &str,
        message: &Value,
        ids: &Value,
    ) -> Result<(), Failure> {
        for (field, path) in message.as_object().into_iter().flat_map(named) {
            let Some(id) = ids[field].as_str() else { continue };
            if !self.written.insert(path.clone()) {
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

/// Removes and returns the object ids that [`attach`] added.
pub(super) fn take(message: &mut Value) -> Option<Value> {
    message.as_object_mut()?.shift_remove(FILES)
}

/// Makes the fields with which a new message refers to an uploaded object.
pub fn describe(object: &quorate_protocol::api::objects::Object) -> Map<String, Value> {
    let (id, size, name) = (&object.id, object.length, object.name.as_deref().unwrap_or("file"));
    // The id in the path keeps two files with the same name apart.
    let (photo, file) = (format!("photos/{id:.8}/{name}"), format!("files/{id:.8}/{name}"));
    let media_type = object.media_type.as_deref().filter(|t| !t.is_empty());
    let fields = if media_type.is_some_and(|t| t.starts_with("image/")) {
        json!({"photo": photo, "photo_file_size": size, FILES: {"photo": id}})
    } else {
        json!({"file": file, "file_size": size, "file_name": name, "mime_type": media_type, FILES: {"file": id}})
    };
    fields.as_object().cloned().into_iter().flatten().filter(|(_, v)| !v.is_null()).collect()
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
