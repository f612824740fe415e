//! Files in a directory, readable only by their owner.

use crate::{Backend, Entry, optional};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use quorate_deployment::pki::files::sync;
use quorate_platform::spawn_blocking;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// The prefix of files that are being written.
const PARTIAL: &str = ".quorate-partial-";
/// An older partial file was left by a crash.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(3_600);

pub struct Directory(PathBuf);

impl Directory {
    pub fn new(path: &str) -> Self {
        Self(Path::new(".").join(path))
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn write(root: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let existing = root.ancestors().find(|dir| dir.is_dir()).unwrap_or(root);
    DirBuilder::new().recursive(true).mode(0o700).create(parent(path))?;
    let mut file = tempfile::Builder::new().prefix(PARTIAL).tempfile_in(parent(path))?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    // A concurrent write may have created these directories without having synced them yet.
    let mut dirs = parent(path).ancestors().take_while(|dir| dir.starts_with(existing));
    dirs.try_for_each(sync)
}

fn read(path: &Path, max_bytes: u64) -> io::Result<Bytes> {
    let meta = fs::metadata(path)?;
    if !meta.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    if meta.len() > max_bytes {
        return Err(ErrorKind::FileTooLarge.into());
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

/// Lists the files of the last directory in `pending`, and replaces it with its subdirectories.
fn list_next(
    root: &Path,
    mut pending: Vec<PathBuf>,
) -> io::Result<Option<(Vec<Entry>, Vec<PathBuf>)>> {
    let Some(dir) = pending.pop() else { return Ok(None) };
    let mut files = Vec::new();
    for entry in optional(fs::read_dir(root.join(&dir)))?.into_iter().flatten() {
        let entry = entry?;
        let Some(meta) = optional(entry.metadata())? else { continue };
        let (name, modified) = (dir.join(entry.file_name()), meta.modified()?);
        if meta.is_dir() {
            pending.push(name);
        } else if !entry.file_name().to_string_lossy().starts_with(PARTIAL) {
            let modified_ms =
                modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
            files.push(Entry { name: name.display().to_string(), bytes: meta.len(), modified_ms });
        } else if modified.elapsed().is_ok_and(|age| age > PARTIAL_AGE_MAX) {
            // The directory may be read-only.
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(Some((files, pending)))
}

#[async_trait]
impl Backend for Directory {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let (root, path) = (self.0.clone(), self.0.join(name));
        spawn_blocking(move || write(&root, &path, &bytes)).await?
    }

    async fn get(&self, name: &str, max_bytes: u64) -> io::Result<Bytes> {
        let path = self.0.join(name);
        spawn_blocking(move || read(&path, max_bytes)).await?
    }

    async fn size(&self, name: &str) -> io::Result<u64> {
        let path = self.0.join(name);
        Ok(spawn_blocking(move || fs::metadata(path)).await??.len())
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        let delete = move || fs::remove_file(&path).and_then(|()| sync(parent(&path)));
        spawn_blocking(delete).await?
    }

    fn list(&self, folder: &str) -> BoxStream<'static, io::Result<Entry>> {
        let root = self.0.clone();
        let dirs = stream::try_unfold(vec![PathBuf::from(folder)], move |pending| {
            let root = root.clone();
            async move { spawn_blocking(move || list_next(&root, pending)).await? }
        });
        dirs.map_ok(|files| stream::iter(files).map(io::Result::Ok)).try_flatten().boxed()
    }
}
