//! Writes the files of one snapshot, except those that the target has.

use super::check;
use super::files::{
    ABSENT, COPIES, IN_FLIGHT_MAX, Listing, Result, chunk_hash, copies_of, decode, disappeared,
};
use super::run::Run;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate_client::client::ClientError;
use quorate_client::exit::Failure;
use quorate_core::types::WallMs;
use quorate_protocol::backup::{
    BackupRequest, ChunkInfo, IndexPage, Manifest, PartHash, PartInfo, SnapshotRequest,
    SnapshotRows,
};
use quorate_protocol::binary::Binary;
use quorate_protocol::code::ErrorCode;
use quorate_terminal::progress::Progress;
use std::collections::BTreeSet;

#[derive(Default, serde::Serialize)]
pub struct FileCounts {
    pub files_written: u64,
    pub bytes_written: u64,
    pub files_reused: u64,
    pub files_repaired: u64,
    /// Objects of which the home itself has lost a chunk.
    pub incomplete_objects: BTreeSet<String>,
}

/// Writes all rows of a snapshot, and checks that the target then has every file.
pub async fn write_full(
    run: &Run<'_>,
    at_ms: WallMs,
    verify_all: bool,
    is_quiet: bool,
) -> Result<(Manifest, FileCounts)> {
    let listing = Listing::read(run.target).await?;
    let progress = Progress::of("backup", "files", 0, is_quiet);
    let writer = Writer { run, listing, verify_all, progress, counts: Mutex::default() };
    let (manifest, counts) = writer.snapshot(at_ms, false).await?;
    if let Some(name) = check::first_missing(run.target, &manifest).await? {
        return Err(disappeared(&name, run.target));
    }
    Ok((manifest, counts))
}

/// Writes the rows that changed since the previous snapshot. It reuses no file.
pub async fn write_changes(run: &Run<'_>, at_ms: WallMs) -> Result<(Manifest, FileCounts)> {
    let (listing, progress) = (Listing::default(), Progress::of("backup", "files", 0, true));
    let writer = Writer { run, listing, verify_all: false, progress, counts: Mutex::default() };
    writer.snapshot(at_ms, true).await
}

struct Writer<'a> {
    run: &'a Run<'a>,
    listing: Listing,
    verify_all: bool,
    progress: Progress,
    counts: Mutex<FileCounts>,
}

impl Writer<'_> {
    async fn snapshot(self, at_ms: WallMs, only_changes: bool) -> Result<(Manifest, FileCounts)> {
        let mut manifest = Manifest { at_ms, ..self.run.empty.clone() };
        for shard in 0..manifest.shards.len() as u32 {
            self.shard(SnapshotRows { at_ms, shard, only_changes }, &mut manifest).await?;
        }
        self.progress.end();
        Ok((manifest, self.counts.into_inner()))
    }

    async fn shard(&self, of: SnapshotRows, manifest: &mut Manifest) -> Result<()> {
        let mut after = Binary::default();
        loop {
            let file: Binary =
                self.run.ask(SnapshotRequest::Index { of, after: after.clone() }).await?;
            let page: IndexPage = decode(&file.0)?;
            if page.is_empty() {
                return Ok(());
            }
            let hash = blake3::hash(&file.0).into();
            manifest.add_page(of.shard, &page, hash);
            let mut parts = Vec::new();
            for info in &page {
                parts.push(self.part(
                    of,
                    std::mem::replace(&mut after, info.last_key.clone()),
                    info,
                ));
            }
            stream::iter(parts).buffer_unordered(IN_FLIGHT_MAX).try_collect::<()>().await?;
            let chunks = Vec::from_iter(page.into_iter().flat_map(|info| info.chunks));
            stream::iter(chunks)
                .map(|chunk| self.chunk(chunk))
                .buffer_unordered(IN_FLIGHT_MAX)
                .try_collect::<()>()
                .await?;
            for name in self.lacking(&hash, file.0.len() as u64, &COPIES).await? {
                self.write(&name, &file).await?;
            }
        }
    }

    async fn write(&self, name: &str, file: &Binary) -> Result<()> {
        self.run.write(name, file).await?;
        let mut counts = self.counts.lock();
        counts.files_written += 1;
        counts.bytes_written += file.0.len() as u64;
        Ok(())
    }

    fn count(&self, exists: bool, is_good: bool) {
        let mut counts = self.counts.lock();
        counts.files_reused += u64::from(is_good);
        counts.files_repaired += u64::from(exists && !is_good);
        self.progress.advance(1, 0);
    }

    /// Returns the names of the copies that must be written.
    async fn lacking(&self, hash: &PartHash, bytes: u64, copies: &[&str]) -> Result<Vec<String>> {
        let (target, mut names) = (self.run.target, Vec::new());
        for copy in copies {
            let name = target.data_name(hash) + copy;
            let size = self.listing.size(target, &name).await?;
            let is_good = size == Some(bytes)
                && (!self.verify_all || blake3::hash(&target.read(&name).await?.0) == *hash);
            self.count(size.is_some(), is_good);
            names.extend((!is_good).then_some(name));
        }
        Ok(names)
    }

    async fn part(&self, of: SnapshotRows, after: Binary, info: &PartInfo) -> Result<()> {
        let names = self.lacking(&info.hash, info.bytes, copies_of(info)).await?;
        if names.is_empty() {
            return Ok(());
        }
        let file: Binary = self.run.ask(SnapshotRequest::Part { of, after }).await?;
        if blake3::hash(&file.0) != info.hash {
            return Err(Failure::bad_answer("the home sent a part that differs from its index"));
        }
        for name in names {
            self.write(&name, &file).await?;
        }
        Ok(())
    }

    async fn chunk(&self, info: ChunkInfo) -> Result<()> {
        let (target, chunk) = (self.run.target, info.name);
        let name = target.data_name(&chunk_hash(&chunk));
        let size = self.listing.size(target, &name).await?;
        let is_good = size.is_some_and(|bytes| info.fits_file(bytes))
            && (!self.verify_all || target.verified(&name, Some(chunk)).await?.is_some());
        self.count(size.is_some(), is_good);
        let marker = name.clone() + ABSENT;
        if is_good {
            return self.remove_marker(&marker).await;
        }
        let lost = || {
            let object = format!("{} in chat {}", chunk.blob, chunk.chat);
            self.counts.lock().incomplete_objects.insert(object);
            None
        };
        let file = match target.send(BackupRequest::Chunk(chunk)).await {
            Err(ClientError::Problem(problem)) if problem.code == ErrorCode::NotFound => lost(),
            reply => match serde_json::from_value::<Option<Binary>>(reply?)
                .map_err(Failure::bad_answer)?
            {
                // The server of the home's bucket must not stop all backups by changing one chunk.
                Some(file) if !info.fits_file(file.0.len() as u64) => lost(),
                file => file,
            },
        };
        match file {
            Some(file) => self.write(&name, &file).await?,
            // Otherwise a restore would wait for this file to arrive.
            None => return self.write(&marker, &Binary::default()).await,
        }
        self.remove_marker(&marker).await
    }

    /// An outdated marker would let a restore give the chunk up without asking.
    async fn remove_marker(&self, name: &str) -> Result<()> {
        if self.listing.get(name).is_some() {
            self.run.target.bucket.delete(name).await.map_err(super::files::unavailable)?;
        }
        Ok(())
    }
}
