//! Uploads files as large objects, and downloads them. Both continue after an interruption.
//!
//! An upload sends only chunks that the home lacks. A download goes to a `.partial` file, which is renamed
//! when it is complete.

use crate::client::{Client, ClientError};
use crate::directory::{self, Directory, PartialFile, escape};
use crate::exit::{Exit, Failure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_core::crypto::blob::{BlobKey, Layout};
use quorate_core::crypto::device_file::{self, PIECE_BYTES, PLAIN_BYTES};
use quorate_core::crypto::labels::UPLOAD_KEY;
use quorate_core::types::content::FILES;
use quorate_core::types::{BlobId, Secret};
use quorate_protocol::api::Content;
use quorate_protocol::api::objects::{AbandonUpload, BeginUpload, NAME_CHARS_MAX, Object};
use quorate_protocol::code::ErrorCode;
use serde_json::json;
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CHUNKS_AT_ONCE: usize = 4;
const RANGES_AT_ONCE: usize = 3;
/// Smallest range that is downloaded, in bytes; always whole chunks.
const RANGE_BYTES_MIN: u64 = 4 << 20;
/// Length of an idempotency key, in hex characters.
const KEY_CHARS: usize = 32;
/// Deleted copies of a file that an upload skips. The home remembers them for 7 days.
const DELETED_COPIES_MAX: usize = 1024;
/// How often a message is sent while the home answers that one of its files has expired.
const SEND_ATTEMPTS_MAX: usize = 3;

/// Is called with the number of bytes that were transferred.
pub type Progress<'a> = &'a (dyn Fn(u64) + Send + Sync);

/// A file that is to be uploaded.
#[derive(Clone, Debug)]
pub struct Source {
    /// Path of the file.
    pub path: PathBuf,
    /// Idempotency key: the same key continues the upload, or finds its object.
    pub key: String,
    /// The key only identifies the file. If its object was deleted, or the chat has another timer
    /// by now, the file is uploaded again.
    pub is_key_derived: bool,
    /// Name of the object.
    pub name: Option<String>,
    /// Media type of the object.
    pub media_type: Option<String>,
    /// Seconds for which the object exists after its recipient has seen it.
    pub seen_ttl_s: Option<u32>,
    /// A message will name the object. Set it with [`Source::for_message`].
    pub is_for_message: bool,
}

impl Source {
    /// Uploads a file under its own name. The idempotency key changes when the file does.
    pub fn of(path: &Path, secret: &Secret<32>) -> Result<Self, Failure> {
        let unreadable = |e| Failure::file("read", path, &e);
        let full = escape(path.canonicalize().map_err(unreadable)?.as_os_str().as_encoded_bytes());
        let version = version(&path.metadata().map_err(unreadable)?);
        let key = key(secret, &format!("{version} {full}"));
        Ok(Self { is_key_derived: true, ..Self::with_key(path, key) })
    }

    /// Uploads a file under its own name, with the given idempotency key.
    pub fn with_key(path: &Path, key: String) -> Self {
        let name = path.file_name().map(|n| escape(n.as_encoded_bytes()));
        let name = name.map(|name| name.chars().take(NAME_CHARS_MAX).collect());
        Self {
            path: path.to_owned(),
            key,
            is_key_derived: false,
            name,
            media_type: media_type(path).map(str::to_owned),
            seen_ttl_s: None,
            is_for_message: false,
        }
    }

    /// Makes it an object of its own for the message with this idempotency key.
    ///
    /// Nobody else sees the object until that message is stored. It then shares the message's timer
    /// and deletion, so two messages must not name the same object. If no message names it within a
    /// day (30 minutes in a chat with a short timer), it expires, and the same call uploads it again.
    #[must_use]
    pub fn for_message(self, idempotency_key: &str) -> Self {
        let hash = blake3::hash(format!("{} {idempotency_key}", self.key).as_bytes());
        let key = hash.to_hex()[..KEY_CHARS].to_owned();
        Self { key, is_key_derived: false, is_for_message: true, ..self }
    }

    pub(crate) fn open(&self) -> Result<OpenFile, Failure> {
        let file = File::open(&self.path).and_then(OpenFile::new);
        file.map_err(|e| Failure::file("read", &self.path, &e))
    }
}

/// Describes a file's state. Unlike the modification time, programs cannot set `ctime` back.
fn version(about: &Metadata) -> String {
    format!("{} {}.{:09}", about.len(), about.ctime(), about.ctime_nsec())
}

/// An open file whose reads fail once it has changed, so that no object mixes two versions.
#[derive(Debug)]
pub struct OpenFile {
    file: File,
    about: Metadata,
}

impl OpenFile {
    /// Remembers the file's present state.
    pub fn new(file: File) -> io::Result<Self> {
        Ok(Self { about: file.metadata()?, file })
    }

    /// Hashes the content. Blocks the thread.
    pub fn hash(&self) -> io::Result<blake3::Hash> {
        self.if_unchanged(directory::hash(&self.file))
    }

    fn if_unchanged<T>(&self, read: io::Result<T>) -> io::Result<T> {
        if version(&self.file.metadata()?) != version(&self.about) {
            return Err(io::Error::other("the file changed while it was read"));
        }
        read
    }
}

/// Derives an idempotency key from `what`. Only this client, with its `secret`, can link the two.
pub fn key(secret: &Secret<32>, what: &str) -> String {
    let key = blake3::derive_key(UPLOAD_KEY, secret.expose());
    blake3::keyed_hash(&key, what.as_bytes()).to_hex()[..KEY_CHARS].to_owned()
}

/// Guesses the media type from a file's name.
fn media_type(path: &Path) -> Option<&'static str> {
    let end = path.extension()?.to_str()?.to_ascii_lowercase();
    Some(match end.as_str() {
        "jpg" | "jpeg" => "image/jpeg",
        "png" => "image/png",
        "gif" => "image/gif",
        "webp" => "image/webp",
        "mp4" => "video/mp4",
        "webm" => "video/webm",
        "mov" => "video/quicktime",
        "mp3" => "audio/mpeg",
        "ogg" | "oga" | "opus" => "audio/ogg",
        "m4a" => "audio/mp4",
        "pdf" => "application/pdf",
        "txt" => "text/plain",
        "json" => "application/json",
        "zip" => "application/zip",
        "vcard" | "vcf" => "text/vcard",
        _ => return None,
    })
}

/// Uploads a file as an object of `chat`. If it fails, the same call continues the upload.
pub async fn put(
    client: &Client,
    chat: &str,
    source: &Source,
    progress: Progress<'_>,
) -> Result<Object, Failure> {
    put_open(client, chat, source, source.open()?, progress).await
}

/// Like [`put`], but reads `file` and uses the source's path only in errors.
pub async fn put_open(
    client: &Client,
    chat: &str,
    source: &Source,
    file: OpenFile,
    progress: Progress<'_>,
) -> Result<Object, Failure> {
    upload(client, chat, source, file, None, progress).await
}

/// Uploads a file. With `key`, each chunk is a piece of a [`device_file`].
pub(crate) async fn upload(
    client: &Client,
    chat: &str,
    source: &Source,
    file: OpenFile,
    key: Option<&BlobKey>,
    progress: Progress<'_>,
) -> Result<Object, Failure> {
    let unreadable = |e: io::Error| Failure::file("read", &source.path, &e);
    let about = &file.about;
    if !about.is_file() {
        let what = format!("{} is not a regular file", source.path.display());
        return Err(Failure::usage(what, "give a file; a directory or pipe has no length"));
    }
    // An object keeps the timer that it got, so it must not stand for an upload under another one.
    let ttl_s = if source.is_key_derived { client.chat(chat, false).await?.ttl_s } else { None };
    let first_key = ttl_s.map_or_else(|| source.key.clone(), |s| format!("{}-t{s}", source.key));
    let mut request = BeginUpload {
        idempotency_key: first_key.clone(),
        length: key.map_or(about.len(), |_| device_file::sealed_length(about.len())),
        chunk_bytes: key.map(|_| PIECE_BYTES as u32),
        name: source.name.clone(),
        media_type: source.media_type.clone(),
        seen_ttl_s: source.seen_ttl_s,
        for_message: source.is_for_message,
    };
    let mut copies = (1..=DELETED_COPIES_MAX).filter(|_| source.is_key_derived);
    let upload = loop {
        match (client.begin_upload(chat, &request).await, copies.next()) {
            (Err(ClientError::Problem(p)), Some(n)) if p.code == ErrorCode::UploadDeleted => {
                request.idempotency_key = format!("{first_key}-{n}");
            }
            (result, _) => break result?,
        }
    };
    if !upload.complete {
        let (file, chunk) = (Arc::new(file), u64::from(upload.chunk_bytes));
        let there = |i: &u32| upload.has(*i);
        let length = |i: u32| chunk.min(upload.length - u64::from(i) * chunk);
        progress((0..upload.chunks).filter(there).map(length).sum());
        let (file, id, length) = (&file, &upload.id, &length);
        let send = |index: u32| async move {
            let bytes = match key {
                Some(key) => seal_piece(file.clone(), key, &source.key, index).await,
                None => read_at(file.clone(), u64::from(index) * chunk, length(index)).await,
            };
            client.put_chunk(chat, id, index, bytes.map_err(unreadable)?).await.map_err(ended)?;
            progress(length(index));
            Ok::<_, Failure>(())
        };
        let sends: Vec<_> = (0..upload.chunks).filter(|i| !there(i)).map(send).collect();
        let sent = stream::iter(sends).buffer_unordered(CHUNKS_AT_ONCE).try_collect::<()>().await;
        // A changed file gets another key, and the home limits the number of unfinished uploads.
        if sent.is_err()
            && file.if_unchanged(Ok(())).is_err()
            && let (Ok(chat), Ok(object)) = (chat.parse(), id.parse())
        {
            let _ = client.call(&AbandonUpload { chat, object }).await;
        }
        sent?;
    }
    client.complete_upload(chat, &upload.id).await.map_err(ended)
}

/// Reads and seals one piece. Its place comes from the file, because the home is not trusted.
async fn seal_piece(
    file: Arc<OpenFile>,
    key: &BlobKey,
    idempotency_key: &str,
    index: u32,
) -> io::Result<Bytes> {
    let at = u64::from(index) * PLAIN_BYTES as u64;
    let left = file.about.len().saturating_sub(at);
    let last = left <= PLAIN_BYTES as u64;
    let plain = read_at(file, at, left.min(PLAIN_BYTES as u64)).await?;
    let mut id = BlobId::default();
    id.0.copy_from_slice(&blake3::hash(idempotency_key.as_bytes()).as_bytes()[..BlobId::LEN]);
    Ok(device_file::seal_piece(key, &id, index, last, rand::random(), &plain).into())
}

/// Copies an object of the chat `from` to the chat `to`, without writing it to a disk.
///
/// The copy waits for its message, as with [`Source::for_message`]. Repeating the idempotency key
/// `key` continues it.
pub async fn copy_for_message(
    (source, from): (&Client, &str),
    object: &Object,
    (client, to): (&Client, &str),
    key: String,
) -> Result<Object, Failure> {
    let request = BeginUpload {
        idempotency_key: key,
        length: object.length,
        chunk_bytes: None,
        name: object.name.clone(),
        media_type: object.media_type.clone(),
        seen_ttl_s: None,
        for_message: true,
    };
    let upload = client.begin_upload(to, &request).await?;
    let layout = Layout::new(object.length, upload.chunk_bytes).map_err(Failure::bad_answer)?;
    let id = &upload.id;
    let send = |index: u32| async move {
        let at = u64::from(index) * u64::from(layout.chunk_bytes());
        let bytes = match layout.chunk_len(index).unwrap_or(0) as u64 {
            0 => Bytes::new(),
            length => source.object_bytes(from, &object.id, (at, at + length)).await?,
        };
        client.put_chunk(to, id, index, bytes).await.map_err(ended)
    };
    let missing = (0..layout.chunks()).filter(|index| !upload.complete && !upload.has(*index));
    let sends: Vec<_> = missing.map(send).collect();
    stream::iter(sends).buffer_unordered(CHUNKS_AT_ONCE).try_collect::<()>().await?;
    client.complete_upload(to, id).await.map_err(ended)
}

/// Uploads a JSON text for a message. Repeating the idempotency key `key` continues the upload.
pub(crate) async fn put_json(
    client: &Client,
    chat: &str,
    name: &str,
    json: &[u8],
    key: String,
) -> Result<Object, Failure> {
    let request = BeginUpload {
        idempotency_key: key,
        length: json.len() as u64,
        chunk_bytes: None,
        name: Some(name.to_owned()),
        media_type: Some("application/json".to_owned()),
        seen_ttl_s: None,
        for_message: true,
    };
    let upload = client.begin_upload(chat, &request).await?;
    let layout = Layout::new(request.length, upload.chunk_bytes).map_err(Failure::bad_answer)?;
    for (index, chunk) in (0..layout.chunks()).zip(json.chunks(layout.chunk_bytes() as usize)) {
        if !upload.complete && !upload.has(index) {
            let bytes = Bytes::copy_from_slice(chunk);
            client.put_chunk(chat, &upload.id, index, bytes).await.map_err(ended)?;
        }
    }
    client.complete_upload(chat, &upload.id).await.map_err(ended)
}

/// Calls `send`, which uploads files and then sends their message, again if a file has expired.
///
/// With the same idempotency keys, only the expired files are uploaded again.
pub async fn send_with_files<T, F: Future<Output = Result<T, Failure>>>(
    mut send: impl FnMut() -> F,
) -> Result<T, Failure> {
    let mut attempts = 1..SEND_ATTEMPTS_MAX;
    loop {
        match Box::pin(send()).await {
            Err(e) if e.code == ErrorCode::UploadDeleted && attempts.next().is_some() => {}
            result => return result,
        }
    }
}

/// Makes the fields with which a new message refers to an uploaded object.
///
/// Only one message may name an object. Upload it with [`Source::for_message`].
pub fn describe(object: &Object) -> Content {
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

/// Explains the failure of an upload that has begun. Its id came from the home, so it was right.
fn ended(e: ClientError) -> Failure {
    let failure = Failure::from(e);
    if failure.code != ErrorCode::NotFound {
        return failure;
    }
    let what = "the upload ended before it was complete: the chat's timer ran out, the chat was cleared or deleted, or a day has passed";
    let next = "check the chat and its timer with `quorate chat show`, and send the file again";
    Failure::new(failure.exit, failure.code, what, next)
}

async fn read_at(file: Arc<OpenFile>, at: u64, length: u64) -> io::Result<Bytes> {
    let read = move || {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        file.if_unchanged(file.file.read_exact_at(&mut bytes, at))?;
        Ok(Bytes::from(bytes))
    };
    quorate_platform::spawn_blocking(read).await?
}

/// Downloads an object to `out`, and continues an earlier download. Replaces a different file only with `force`.
/// The file `out` is always complete, and has mode 0600.
pub async fn get(
    client: &Client,
    chat: &str,
    object: &Object,
    out: &Path,
    force: bool,
    progress: Progress<'_>,
) -> Result<(), Failure> {
    let (dir, name) = Directory::containing(out)?;
    let partial = download(client, chat, object, &dir, progress).await?;
    finish(&partial, name, out, force)
}

/// Gives a complete download its `name`, which is the last part of `out`.
pub(crate) fn finish(
    partial: &PartialFile<'_>,
    name: &Path,
    out: &Path,
    force: bool,
) -> Result<(), Failure> {
    partial.finish(name, force).map_err(|e| {
        partial.discard();
        if e.kind() != io::ErrorKind::AlreadyExists {
            return Failure::file("create", out, &e);
        }
        let what = format!("{} exists already, with other content", out.display());
        let next = "give another name with --out FILE, or replace it with --out FILE --force";
        Failure::new(Exit::Conflict, "file_exists", what, next)
    })
}

/// Downloads an object into `dir`, and continues an earlier download. The caller names the file.
pub async fn download<'d>(
    client: &Client,
    chat: &str,
    object: &Object,
    dir: &'d Directory,
    progress: Progress<'_>,
) -> Result<PartialFile<'d>, Failure> {
    let partial = dir.partial(format!("object {chat} {}", object.id).as_bytes())?;
    let mut file = &partial.file;
    let mut have = file.metadata().map_err(|e| partial.unwritable(&e))?.len();
    if have > object.length {
        file.set_len(0).map_err(|e| partial.unwritable(&e))?;
        have = 0;
    }
    progress(have);
    let written = write_rest(client, chat, object, have, &mut file, progress).await;
    if written.is_err() && file.metadata().is_ok_and(|about| about.len() == 0) {
        partial.discard();
    }
    written.map(|()| partial)
}

/// Downloads an object's bytes from offset `from` on, in order.
pub async fn write_rest(
    client: &Client,
    chat: &str,
    object: &Object,
    from: u64,
    out: &mut (dyn Write + Send),
    progress: Progress<'_>,
) -> Result<(), Failure> {
    let chunk = u64::from(object.chunk_bytes.max(1));
    let step = RANGE_BYTES_MIN.next_multiple_of(chunk);
    let mut fetches = Vec::new();
    let mut at = from;
    while at < object.length {
        let to = (at / step + 1).saturating_mul(step).min(object.length);
        fetches.push(client.object_bytes(chat, &object.id, (at, to)));
        at = to;
    }
    let mut pieces = stream::iter(fetches).buffered(RANGES_AT_ONCE);
    while let Some(piece) = pieces.try_next().await.map_err(Failure::from)? {
        out.write_all(&piece).map_err(|e| unwritable(object, &e))?;
        progress(piece.len() as u64);
    }
    Ok(())
}

pub(crate) fn unwritable(object: &Object, error: &io::Error) -> Failure {
    let what = format!("cannot write object {}: {error}", object.id);
    Failure::new(Exit::Failed, ErrorCode::File, what, "free disk space, and run the command again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_of_the_file_as_it_is_now_and_of_this_client() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cat.JPG");
        std::fs::write(&path, "one").unwrap();
        let secret = |n| Secret::take(&mut [n; 32]);
        let first = Source::of(&path, &secret(1)).unwrap();
        assert_eq!(first.key, Source::of(&path, &secret(1)).unwrap().key);
        assert_ne!(first.key, Source::of(&path, &secret(2)).unwrap().key);
        assert_eq!(first.name.as_deref(), Some("cat.JPG"));
        assert_eq!(first.media_type.as_deref(), Some("image/jpeg"));
        std::fs::write(&path, "other").unwrap();
        assert_ne!(first.key, Source::of(&path, &secret(1)).unwrap().key);
    }

    #[test]
    fn a_file_that_changes_after_opening_is_not_read() {
        let mut file = tempfile::tempfile().unwrap();
        let open = OpenFile::new(file.try_clone().unwrap()).unwrap();
        assert_eq!(open.hash().unwrap(), blake3::hash(b""));
        file.write_all(b"more").unwrap();
        assert!(open.hash().is_err());
    }
}
