//! Checks the files of a backup without the home: `quorate home backup verify`.

use super::files::{
    ABSENT, BackupFiles, COPIES, IN_FLIGHT_MAX, Listing, Result, chunk_hash, copies_of, damaged,
    decode, decode_manifest,
};
use crate::commands::Context;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::WallMs;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::attest::open_backup_file;
use quorate_protocol::backup::{ChunkName, IndexPage, Manifest, PartHash};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{list, time};
use quorate_terminal::progress::Progress;
use std::path::{Path, PathBuf};

/// Files of each kind that a report names.
const NAMED_MAX: usize = 10_000;

#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    /// A directory, or s3://BUCKET/PREFIX with credentials in target.env or the AWS_* variables
    target: String,
    /// Check this backup instead of the newest
    #[arg(long, value_name = "ID")]
    backup: Option<WallMs>,
    /// The home's descriptor.json. With it, no deployment is needed
    #[arg(long, value_name = "FILE")]
    descriptor: Option<PathBuf>,
    /// Also accept files signed under the CA in this earlier descriptor of the home; repeatable
    #[arg(long, value_name = "FILE")]
    former_descriptor: Vec<PathBuf>,
}

/// Returns a file that the backup needs, and that is missing or has a wrong size.
///
/// It reads only the index pages and a listing.
pub async fn first_missing(files: &BackupFiles, manifest: &Manifest) -> Result<Option<String>> {
    first_missing_of(files, &Listing::read(files).await?, &manifest.shards.concat()).await
}

/// Like [`first_missing`], for some index pages. It looks each file up that `listing` lacks.
pub async fn first_missing_of(
    files: &BackupFiles,
    listing: &Listing,
    pages: &[PartHash],
) -> Result<Option<String>> {
    for page in pages {
        let Some(index) = files.part(page).await? else { return Ok(Some(files.data_name(page))) };
        for info in decode::<IndexPage>(&index.0)? {
            let name = files.data_name(&info.hash);
            let has_size = |size| size == info.bytes;
            let copies = copies_of(&info)
                .iter()
                .map(|copy| (name.clone() + copy, &has_size as SizeCheck<'_>));
            if !has_any(files, listing, &Vec::from_iter(copies)).await? {
                return Ok(Some(name));
            }
            for chunk in &info.chunks {
                let name = files.data_name(&chunk_hash(&chunk.name));
                let either: [(_, SizeCheck<'_>); 2] = [
                    (name.clone(), &|size| chunk.fits_file(size)),
                    (name.clone() + ABSENT, &|size| size == 0),
                ];
                if !has_any(files, listing, &either).await? {
                    return Ok(Some(name));
                }
            }
        }
    }
    Ok(None)
}

/// Returns a part without an intact copy. It reads all parts, but no chunk.
pub async fn first_damaged(files: &BackupFiles, manifest: &Manifest) -> Result<Option<String>> {
    for page in manifest.shards.concat() {
        for info in files.index(&page).await? {
            if files.part(&info.hash).await?.is_none() {
                return Ok(Some(files.data_name(&info.hash)));
            }
        }
    }
    Ok(None)
}

type SizeCheck<'a> = &'a (dyn Fn(u64) -> bool + Sync);

/// Whether one of the files exists with the right size.
async fn has_any(
    files: &BackupFiles,
    listing: &Listing,
    any: &[(String, SizeCheck<'_>)],
) -> Result<bool> {
    if any.iter().any(|(name, fits)| listing.get(name).is_some_and(fits)) {
        return Ok(true);
    }
    // A listing can be late.
    for (name, fits) in any {
        if files.size(name).await?.is_some_and(fits) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[derive(Default, serde::Serialize)]
struct Report {
    backup: WallMs,
    intact_files: u64,
    /// Missing or damaged, without an intact copy.
    lost_files: Vec<String>,
    /// Missing or damaged, with an intact copy.
    damaged_copies: Vec<String>,
    /// Chunks that the home itself no longer had.
    absent_chunks: Vec<String>,
}

fn note(names: &mut Vec<String>, name: String) {
    if names.len() < NAMED_MAX {
        names.push(name);
    }
}

struct Verifier {
    files: BackupFiles,
    home: Descriptor,
    former: Vec<Descriptor>,
    report: Mutex<Report>,
}

fn load(path: &Path) -> Result<Descriptor> {
    Descriptor::load(path).map_err(|e| Failure::usage(e, "name a descriptor of the home"))
}

fn home_descriptor(args: &VerifyArgs, context: &Context) -> Result<Descriptor> {
    if let Some(path) = &args.descriptor {
        return load(path);
    }
    let next = "name the home's descriptor.json with --descriptor";
    let deployment = context.deployment().map_err(|e| Failure { next: next.into(), ..e })?;
    let trust = deployment.trust(context.global.trust.as_deref())?;
    let name = &deployment.home()?.name;
    let unknown =
        || Failure::usage(format!("the descriptor of home {name} is not known here"), next);
    Ok(Descriptor::clone(&*trust.and_then(|trust| trust.get(name)).ok_or_else(unknown)?))
}

pub async fn verify(args: &VerifyArgs, context: &Context) -> CommandResult {
    let home = home_descriptor(args, context)?;
    let former = args.former_descriptor.iter().map(|path| load(path)).collect::<Result<_>>()?;
    let files = BackupFiles::open(&args.target, &home.id, home.deployment, context)?;
    let backups = files.backups().await?;
    let Some(&at_ms) = args.backup.map_or(backups.last(), |id| backups.get(&id)) else {
        let what = format!("found no such backup in {}/{}", files.bucket, files.folder);
        let next = "name the same target as for `quorate home backup`, or a copy of it";
        return Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next));
    };
    let report = Mutex::new(Report { backup: at_ms, ..Report::default() });
    let verifier = Verifier { files, home, former, report };
    let checked = verifier.backup(at_ms, context).await;
    // Pruning removes the manifest first. What the check found after that says nothing.
    if !verifier.files.has_manifest(at_ms).await? {
        let what = format!("backup {at_ms} was removed while it was being checked");
        let next = "check a copy of the target, or stop the backups meanwhile";
        return Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next));
    }
    checked?;
    let report = verifier.report.into_inner();
    let (exit, verdict) = match &report {
        Report { lost_files, .. } if !lost_files.is_empty() => (Exit::Failed, "is INCOMPLETE"),
        r if r.damaged_copies.is_empty() && r.absent_chunks.is_empty() => (Exit::Ok, "is intact"),
        _ => (Exit::Partial, "can be restored"),
    };
    context.show(&report, || {
        format!(
            "Backup {at_ms} ({}) {verdict}: {} files are good.{}{}{}",
            time(at_ms),
            report.intact_files,
            list("Missing or damaged", report.lost_files.iter()),
            list("Missing or damaged, with an intact copy", report.damaged_copies.iter()),
            list("Chunks that the home itself no longer had", report.absent_chunks.iter()),
        )
    })?;
    Ok(exit)
}

impl Verifier {
    async fn backup(&self, at_ms: WallMs, context: &Context) -> Result<()> {
        let manifest = self.manifest(at_ms).await?;
        let progress =
            Progress::of("verify", "files", manifest.parts + manifest.chunks, context.output.json);
        for page in manifest.shards.concat() {
            self.page(&page, &progress).await?;
        }
        progress.end();
        Ok(())
    }

    /// Counts the copies of a file, of which `bad` failed. Returns whether one is intact.
    fn count(&self, name: String, copies: &[&str], bad: Vec<String>) -> bool {
        let (mut report, intact) = (self.report.lock(), copies.len() - bad.len());
        report.intact_files += intact as u64;
        match intact {
            0 => note(&mut report.lost_files, name),
            _ => bad.into_iter().for_each(|copy| note(&mut report.damaged_copies, copy)),
        }
        intact > 0
    }

    async fn manifest(&self, at_ms: WallMs) -> Result<Manifest> {
        let (name, mut found, mut bad) = (self.files.manifest_name(at_ms), None, Vec::new());
        for copy in COPIES.map(|copy| name.clone() + copy) {
            let file = self.files.read(&copy).await?;
            match decode_manifest(at_ms, open_backup_file((&self.home, &self.former), None, &file))?
            {
                Some(manifest) => found = Some(manifest),
                None => bad.push(copy),
            }
        }
        let manifest = found.ok_or_else(|| damaged(&name))?;
        self.count(name, &COPIES, bad);
        Ok(manifest)
    }

    /// Returns whether a part or index page has an intact copy.
    async fn hashed(&self, hash: &PartHash, copies: &[&str]) -> Result<bool> {
        let (name, mut bad) = (self.files.data_name(hash), Vec::new());
        for copy in copies {
            let copy = name.clone() + copy;
            if blake3::hash(&self.files.read(&copy).await?.0) != *hash {
                bad.push(copy);
            }
        }
        Ok(self.count(name, copies, bad))
    }

    async fn page(&self, hash: &PartHash, progress: &Progress) -> Result<()> {
        if !self.hashed(hash, &COPIES).await? {
            return Ok(());
        }
        for info in self.files.index(hash).await? {
            self.hashed(&info.hash, copies_of(&info)).await?;
            progress.advance(1, 0);
            let chunks = stream::iter(info.chunks).map(|chunk| self.chunk(chunk.name, progress));
            chunks.buffer_unordered(IN_FLIGHT_MAX).try_collect::<()>().await?;
        }
        Ok(())
    }

    async fn chunk(&self, chunk: ChunkName, progress: &Progress) -> Result<()> {
        let name = self.files.data_name(&chunk_hash(&chunk));
        let file = self.files.read(&name).await?;
        progress.advance(1, 0);
        if open_backup_file((&self.home, &self.former), Some(chunk), &file).is_some() {
            self.report.lock().intact_files += 1;
        } else if self.files.size(&(name.clone() + ABSENT)).await?.is_some() {
            let ChunkName { chat, blob, index, .. } = chunk;
            let what = format!("chunk {index} of object {blob} in chat {chat}");
            note(&mut self.report.lock().absent_chunks, what);
        } else {
            note(&mut self.report.lock().lost_files, name);
        }
        Ok(())
    }
}
