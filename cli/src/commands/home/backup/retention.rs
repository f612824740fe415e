//! Removes old backups, and the files that no remaining backup uses.

use super::check;
use super::files::{Result, chunk_hash, stem, unavailable};
use super::run::Run;
use super::target::Target;
use crate::commands::Context;
use futures::TryStreamExt;
use hex::FromHex;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::WallMs;
use quorate_protocol::backup::{BackupPurpose, Manifest, PartHash, SnapshotRequest};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::remark;
use std::collections::BTreeSet;
use std::time::Duration;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// Larger backups are pruned in several passes, which limits the hashes in memory.
const FILES_PER_PASS: u64 = 1 << 20;
/// A removal is not repeated for longer without asking the home, because a new run may reuse the file.
const REMOVAL_MAX: Duration = Duration::from_secs(5);
const REMOVAL_ATTEMPTS_MAX: usize = 48;

#[derive(Debug, clap::Args)]
pub struct PruneArgs {
    /// A directory, or s3://BUCKET/PREFIX with credentials in target.env or the AWS_* variables
    target: String,
    /// Remove backups older than this. The newest one always stays
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(..=365))]
    keep_days: u64,
}

pub async fn run(args: &PruneArgs, context: &Context) -> CommandResult {
    let target = &Target::open(&args.target, context)?;
    let run = &Run::begin(target, BackupPurpose::Prune, false).await?;
    let backups = target.backups().await?;
    let Some(newest) = newest_whole(run, &backups).await? else {
        let what = format!("found no backup in {}/{}", target.bucket, target.folder);
        return Err(Failure::new(
            Exit::Conflict,
            ErrorCode::NotFound,
            what,
            "check the target's name",
        ));
    };
    let removed = prune(run, backups, &newest, args.keep_days).await?;
    context.done(&serde_json::json!({"backup": newest.at_ms, "backups_removed": removed}), || {
        format!("Removed {removed} older backups and unused files. The newest is {}.", newest.at_ms)
    })
}

/// Removes the expired backups from a full target. Fails with `full` if there are none.
pub async fn make_room(run: &Run<'_>, keep_days: u64, full: Failure) -> Result<usize> {
    let backups = run.target.backups().await?;
    match newest_whole(run, &backups).await? {
        // Otherwise only the files would go that let the next run resume.
        Some(newest) if backups.first() < Some(&kept_from(run, &newest, keep_days)) => {
            remark("The target is full; removing the expired backups first.");
            prune(run, backups, &newest, keep_days).await
        }
        _ => Err(full),
    }
}

/// Returns the backup that must stay. Fails if it lacks a file, because older ones may then be needed.
async fn newest_whole(run: &Run<'_>, backups: &BTreeSet<WallMs>) -> Result<Option<Manifest>> {
    let Some(at_ms) = run.newest_ms().or(backups.last().copied()) else { return Ok(None) };
    let manifest = run.target.manifest(at_ms).await?;
    // All backups share one file for a chunk, so a damaged chunk is no reason to keep older ones.
    let bad = match check::first_missing(run.target, &manifest).await? {
        None => check::first_damaged(run.target, &manifest).await?,
        missing => missing,
    };
    let Some(name) = bad else { return Ok(Some(manifest)) };
    let what =
        format!("{name} of the newest backup is missing or damaged, so no older one is removed");
    Err(Failure::new(
        Exit::Failed,
        ErrorCode::BackupIncomplete,
        what,
        "make room for a new backup, and make one with --verify-all",
    ))
}

/// Returns the time of the oldest backup that stays.
fn kept_from(run: &Run<'_>, newest: &Manifest, keep_days: u64) -> WallMs {
    // One clock that jumps ahead must not expire all older backups.
    let now_ms = newest.at_ms.max(run.empty.at_ms).min(quorate_client::now_ms());
    now_ms.saturating_sub(keep_days * DAY_MS).min(newest.at_ms)
}

/// Removes the expired ones of `backups`, and returns their number.
pub async fn prune(
    run: &Run<'_>,
    mut backups: BTreeSet<WallMs>,
    newest: &Manifest,
    keep_days: u64,
) -> Result<usize> {
    let kept = backups.split_off(&kept_from(run, newest, keep_days));
    let (target, expired) = (run.target, backups);
    for at_ms in kept.iter().filter(|at_ms| **at_ms > newest.at_ms.max(run.empty.at_ms)) {
        remark(format!(
            "warning: backup {at_ms} has a later date, so a restore would prefer it to this one; \
             check the home's clocks, and delete {} and its copy",
            target.manifest_name(*at_ms)
        ));
    }
    for at_ms in &expired {
        run.ask::<()>(SnapshotRequest::IsNewest).await?;
        run.delete_manifest(*at_ms).await?;
    }
    let passes = 1 + (newest.parts + newest.chunks) / FILES_PER_PASS;
    for pass in 0..passes {
        let is_in_pass =
            |hash: &PartHash| u64::from(u16::from_be_bytes([hash[0], hash[1]])) % passes == pass;
        let mut used = BTreeSet::new();
        mark(target, newest.at_ms, &is_in_pass, &mut used).await?;
        for at_ms in kept.iter().filter(|at_ms| **at_ms != newest.at_ms) {
            match mark(target, *at_ms, &is_in_pass, &mut used).await {
                Err(e) if e.code == ErrorCode::BackupDamaged => {
                    remark(format!("warning: cannot verify backup {at_ms}: {}", e.what));
                    // It may need any file. A name in the future must not stop the cleanup for ever.
                    if *at_ms < newest.at_ms {
                        remark("Unused files are kept until that backup expires.");
                        return Ok(expired.len());
                    }
                }
                other => other?,
            }
        }
        let mut files = target.bucket.list(&format!("{}/data", target.folder));
        while let Some(file) = files.try_next().await.map_err(unavailable)? {
            if PartHash::from_hex(stem(&file.name))
                .is_ok_and(|hash| is_in_pass(&hash) && !used.contains(&hash))
            {
                remove(run, &file.name).await?;
            }
        }
    }
    Ok(expired.len())
}

/// Removes a file that no manifest names, unless a running backup may need it.
async fn remove(run: &Run<'_>, name: &str) -> Result<()> {
    for _ in 0..REMOVAL_ATTEMPTS_MAX {
        let spared = run.spared.lock().await;
        if spared.as_ref().is_some_and(|spared| spared.contains(name)) {
            return Ok(());
        }
        run.ask::<()>(SnapshotRequest::IsNewest).await?;
        if let Ok(done) = tokio::time::timeout(REMOVAL_MAX, run.target.bucket.delete(name)).await {
            return done.map_err(unavailable);
        }
    }
    let what = format!("cannot delete {name}: {} does not answer", run.target.bucket);
    Err(Failure::new(Exit::Unavailable, "backup_target", what, "run the command again later"))
}

/// Adds the files of one backup to `used`.
async fn mark(
    target: &Target,
    at_ms: WallMs,
    is_in_pass: &impl Fn(&PartHash) -> bool,
    used: &mut BTreeSet<PartHash>,
) -> Result<()> {
    for page in target.manifest(at_ms).await?.shards.concat() {
        if is_in_pass(&page) && !used.insert(page) {
            continue;
        }
        for info in target.index(&page).await? {
            let chunks = info.chunks.iter().map(|chunk| chunk_hash(&chunk.name));
            used.extend(chunks.chain([info.hash]).filter(is_in_pass));
        }
    }
    Ok(())
}
