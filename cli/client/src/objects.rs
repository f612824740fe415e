//! Uploads files as large objects, and downloads them. Both continue after an interruption.
//!
//! An upload sends only chunks that the home lacks. A download goes to a `.partial` file, which is renamed
//! when it is complete.

use crate::client::Client;
use crate::exit::{Exit, Failure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_core::types::Secret;
use quorate_protocol::api::objects::{BeginUpload, Object};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

const CHUNKS_AT_ONCE: usize = 4;
const RANGES_AT_ONCE: usize = 3;
/// Smallest range that is downloaded, in bytes; always whole chunks.
const RANGE_BYTES_MIN: u64 = 4 << 20;
/// Length of an idempotency key, in hex characters.
const KEY_CHARS: usize = 32;

/// Is called with the number of bytes that were transferred.
pub type Progress<'a> = &'a (dyn Fn(u64) + Send + Sync);

/// A file that is to be uploaded.
#[derive(Clone, Debug)]
pub struct Source {
    /// Path of the file.
    pub path: PathBuf,
    /// Idempotency key: the same key continues the upload, or finds its object.
    pub key: String,
    /// Name of the object.
    pub name: Option<String>,
    /// Media type of the object.
    pub media_type: Option<String>,
}

impl Source {
    /// Uploads a file under its own name. The idempotency key changes when the file does.
    pub fn of(path: &Path, secret: &Secret<32>) -> Result<Self, Failure> {
        let seen = || -> io::Result<(PathBuf, u64, u128)> {
            let (full, about) = (path.canonicalize()?, path.metadata()?);
            let changed = about.modified()?.duration_since(UNIX_EPOCH);
            Ok((full, about.len(), changed.unwrap_or_default().as_nanos()))
        };
        let (full, length, changed) = seen().map_err(|e| Failure::file("read", path, &e))?;
        Ok(Self::with_key(path, key(secret, &format!("{length} {changed} {}", full.display()))))
    }

    /// Uploads a file under its own name, with the given idempotency key.
    pub fn with_key(path: &Path, key: String) -> Self {
        let name = path.file_name().map(|n| n.to_string_lossy().into_owned());
        Self { path: path.to_owned(), key, name, media_type: media_type(path).map(str::to_owned) }
    }
}

/// Derives an idempotency key from `what`. Only this client, with its `secret`, can link the two.
pub fn key(secret: &Secret<32>, what: &str) -> String {
    let key = blake3::derive_key("quorate 2026 object key", secret.expose());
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
    let unreadable = |e: io::Error| Failure::file("read", &source.path, &e);
    let file = File::open(&source.path).map_err(unreadable)?;
    let about = file.metadata().map_err(unreadable)?;
    if !about.is_file() {
        let what = format!("{} is not a regular file", source.path.display());
        return Err(Failure::usage(what, "give a file; a directory or pipe has no length"));
    }
    let request = BeginUpload {
        idempotency_key: source.key.clone(),
        length: about.len(),
        chunk_bytes: None,
        name: source.name.clone(),
        media_type: source.media_type.clone(),
    };
    let upload = client.begin_upload(chat, &request).await?;
    if !upload.complete {
        let (file, chunk) = (Arc::new(file), u64::from(upload.chunk_bytes));
        let there = |i: &u32| upload.has(*i);
        let length = |i: u32| chunk.min(upload.length - u64::from(i) * chunk);
        progress((0..upload.chunks).filter(there).map(length).sum());
        let (file, id, length) = (&file, &upload.id, &length);
        let send = |index: u32| async move {
            let bytes = read_at(file.clone(), u64::from(index) * chunk, length(index)).await;
            client.put_chunk(chat, id, index, bytes.map_err(unreadable)?).await?;
            progress(length(index));
            Ok::<_, Failure>(())
        };
        let sends: Vec<_> = (0..upload.chunks).filter(|i| !there(i)).map(send).collect();
        stream::iter(sends).buffer_unordered(CHUNKS_AT_ONCE).try_collect::<()>().await?;
    }
    Ok(client.complete_upload(chat, &upload.id).await?)
}

async fn read_at(file: Arc<File>, at: u64, length: u64) -> io::Result<Bytes> {
    let read = move || {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, at)?;
        Ok(Bytes::from(bytes))
    };
    tokio::task::spawn_blocking(read).await?
}

/// Downloads an object to `out`, and continues an earlier download. Replaces a different file only with `force`.
/// The file `out` is always complete.
pub async fn get(
    client: &Client,
    chat: &str,
    object: &Object,
    out: &Path,
    force: bool,
    progress: Progress<'_>,
) -> Result<(), Failure> {
    let name = out.file_name().unwrap_or_default().display();
    let part = out.with_file_name(format!("{name}.{}.partial", object.id));
    let unwritable = |e: io::Error| Failure::file("write", &part, &e);
    let mut file = File::options().create(true).append(true).open(&part).map_err(unwritable)?;
    let mut have = file.metadata().map_err(unwritable)?.len();
    if have > object.length {
        file.set_len(0).map_err(unwritable)?;
        have = 0;
    }
    progress(have);
    write_rest(client, chat, object, have, &mut file, progress).await?;
    file.sync_all().map_err(unwritable)?;
    drop(file);
    if out.exists() && !force {
        let same = equal(out, &part).map_err(|e| Failure::file("read", out, &e))?;
        std::fs::remove_file(&part).map_err(unwritable)?;
        let what = format!("{} exists already, with other content", out.display());
        let next = "give another name, or --force to replace it";
        return same.then_some(()).ok_or(Failure::new(Exit::Conflict, "file_exists", what, next));
    }
    std::fs::rename(&part, out).map_err(|e| Failure::file("create", out, &e))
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
        out.write_all(&piece).map_err(|e| {
            let what = format!("cannot write object {}: {e}", object.id);
            Failure::new(Exit::Failed, "file", what, "free disk space, and run the command again")
        })?;
        progress(piece.len() as u64);
    }
    Ok(())
}

fn equal(a: &Path, b: &Path) -> io::Result<bool> {
    let hash = |path| blake3::Hasher::new().update_reader(File::open(path)?).map(|h| h.finalize());
    Ok(a.metadata()?.len() == b.metadata()?.len() && hash(a)? == hash(b)?)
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
    fn files_are_compared_to_their_end() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, bytes: &[u8]| {
            let path = dir.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            path
        };
        let long = vec![7; 200_000];
        let a = file("a", &long);
        assert!(equal(&a, &file("b", &long)).unwrap());
        let mut other = long.clone();
        other[199_999] = 8;
        assert!(!equal(&a, &file("c", &other)).unwrap());
        assert!(!equal(&a, &file("d", &long[1..])).unwrap());
    }
}
