//! Receives snapshots in chunks. An interrupted transfer resumes where it stopped.
//!
//! ```text
//!  leader                          follower
//!  Begin{id, len}      ─▶  opens incoming/ID.part, returns its length
//!  Chunk{offset, data} ─▶  appends, returns the new length   (repeated)
//!  Install{len, meta}  ─▶  syncs, checks the file's own checksums, hands it to raft
//! ```

use crate::SnapshotFile;
use crate::storage::snapshot;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Small enough that heartbeats get through between chunks.
pub const CHUNK_BYTES: usize = 1 << 20;
pub const SNAPSHOT_BYTES_MAX: u64 = 1 << 40;
const PART: &str = "part";
/// A transfer without a chunk for this long counts as abandoned.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Runs file work off the raft threads.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, String> {
    match quorate_platform::spawn_blocking(work).await {
        Ok(done) => done.map_err(|e| e.to_string()),
        Err(e) => Err(format!("the file task stopped: {e}")),
    }
}

#[derive(Debug)]
pub struct Incoming {
    id: String,
    path: PathBuf,
    file: Arc<File>,
    have: u64,
    len: u64,
    active_until: Instant,
}

impl Incoming {
    /// Starts or resumes the transfer `id` and returns its offset. Deletes other transfers.
    pub async fn begin(dir: &Path, id: String, len: u64) -> Result<(Self, u64), String> {
        if !snapshot::is_id(&id) || len > SNAPSHOT_BYTES_MAX {
            return Err(format!("snapshot id or length {len} is not allowed"));
        }
        let path = dir.join(format!("{id}.{PART}"));
        let (dir, at) = (dir.to_owned(), path.clone());
        let (file, have) = blocking(move || {
            for entry in std::fs::read_dir(&dir)? {
                let other = entry?.path();
                if other != at && other.extension().is_some_and(|e| e == PART) {
                    std::fs::remove_file(other)?;
                }
            }
            let file =
                File::options().create(true).truncate(false).read(true).write(true).open(&at)?;
            let have = file.metadata()?.len();
            if have > len {
                file.set_len(0)?;
                return Ok((file, 0));
            }
            Ok((file, have))
        })
        .await?;
        let active_until = Instant::now() + IDLE_MAX;
        Ok((Self { id, path, file: Arc::new(file), have, len, active_until }, have))
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// Appends a chunk and returns the new length. Ignores chunks at any other offset.
    pub async fn take(&mut self, offset: u64, data: Vec<u8>) -> Result<u64, String> {
        let end = offset.checked_add(data.len() as u64).filter(|end| *end <= self.len);
        let Some(end) = end else {
            return Err(format!("snapshot {}: a chunk beyond its length", self.id));
        };
        if offset != self.have {
            return Ok(self.have);
        }
        let file = self.file.clone();
        blocking(move || file.write_all_at(&data, offset)).await?;
        (self.have, self.active_until) = (end, Instant::now() + IDLE_MAX);
        Ok(end)
    }

    /// Syncs and verifies the complete file. Deletes a damaged one, which would be fatal to raft.
    pub async fn finish(self, len: u64) -> Result<SnapshotFile, String> {
        if self.have != len || self.len != len {
            return Err(format!("snapshot {}: received {} of {len} bytes", self.id, self.have));
        }
        let (file, path) = (self.file.clone(), self.path.clone());
        blocking(move || {
            file.sync_all()?;
            let verified = snapshot::verify(&path);
            if verified.is_err() {
                std::fs::remove_file(path)?;
            }
            Ok(verified?)
        })
        .await?;
        Ok(SnapshotFile { id: self.id, path: self.path, len })
    }
}

/// Deletes received parts of snapshots that contain no entry after the index `applied`.
pub async fn remove_obsolete(
    dir: &Path,
    running: &mut Option<Incoming>,
    applied: u64,
) -> Result<(), String> {
    // A leader that missed the answer sends an installed snapshot again, and must get to its end.
    if running.as_ref().is_some_and(|incoming| Instant::now() < incoming.active_until) {
        return Ok(());
    }
    let is_obsolete = move |id: &str| snapshot::index_of(id).is_some_and(|index| index <= applied);
    // An open file would keep its blocks.
    drop(running.take_if(|incoming| is_obsolete(&incoming.id)));
    let dir = dir.to_owned();
    blocking(move || {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.file_stem().and_then(|id| id.to_str()).is_some_and(is_obsolete) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_abandoned_transfer_is_deleted_once_the_log_has_overtaken_it() {
        let dir = tempfile::tempdir().unwrap();
        let begun = Incoming::begin(dir.path(), "0-2-1-70-ab".into(), 9).await.unwrap();
        let mut running = Some(begun.0);
        for (applied, is_idle, files) in [(70, false, 1), (69, true, 1), (70, true, 0)] {
            if is_idle {
                running.as_mut().unwrap().active_until = Instant::now();
            }
            remove_obsolete(dir.path(), &mut running, applied).await.unwrap();
            let found = std::fs::read_dir(dir.path()).unwrap().count();
            assert_eq!((found, running.iter().count()), (files, files));
        }
    }

    #[tokio::test]
    async fn a_broken_transfer_resumes() {
        let dir = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (0..50_000u32).flat_map(u32::to_le_bytes).collect();
        let len = content.len() as u64;
        let id = "0-1-2-3-abc";
        std::fs::write(dir.path().join("0-1-1-1-old.part"), "x").unwrap();
        let (mut first, at) = Incoming::begin(dir.path(), id.into(), len).await.unwrap();
        assert_eq!(at, 0);
        assert!(!dir.path().join("0-1-1-1-old.part").exists(), "older transfers are given up");
        assert_eq!(first.take(0, content[..70_000].to_vec()).await.unwrap(), 70_000);
        assert_eq!(first.take(0, content[..70_000].to_vec()).await.unwrap(), 70_000, "repeated");
        assert_eq!(first.take(90_000, vec![1]).await.unwrap(), 70_000, "a gap is not taken");
        assert!(first.take(len, vec![1]).await.is_err());
        assert!(first.take(u64::MAX, vec![1]).await.is_err());
        drop(first);
        let (mut second, at) = Incoming::begin(dir.path(), id.into(), len).await.unwrap();
        assert_eq!(at, 70_000, "goes on where it stopped");
        second.take(at, content[70_000..].to_vec()).await.unwrap();
        assert_eq!(std::fs::read(&second.path).unwrap(), content);
        for bad in ["../../etc/passwd", "a/b", ""] {
            assert!(Incoming::begin(dir.path(), bad.into(), 1).await.is_err(), "{bad}");
        }
    }
}
