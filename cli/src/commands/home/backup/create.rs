//! Writes one backup. The manifest comes last, so an interrupted run leaves only reusable files.

use super::files::{COPIES, Result};
use super::run::Run;
use super::target::Target;
use super::writer::{FileCounts, write_full};
use super::{BackupArgs, retention};
use crate::commands::Context;
use quorate_client::exit::{CommandResult, Exit};
use quorate_core::types::WallMs;
use quorate_protocol::backup::{BackupPurpose, Manifest};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{list, time};

#[derive(serde::Serialize)]
struct Summary<'a> {
    backup: WallMs,
    records: u64,
    chunks: u64,
    #[serde(flatten)]
    files: &'a FileCounts,
    backups_removed: usize,
}

pub async fn run(target: &Target, args: &BackupArgs, context: &Context) -> CommandResult {
    let run = &Run::begin(target, BackupPurpose::Once, args.new_target).await?;
    let verify_all = args.verify_all || run.is_target_unproven;
    let write = async || -> Result<(Manifest, FileCounts)> {
        let (manifest, mut files) =
            write_full(run, run.empty.at_ms, verify_all, context.output.json).await?;
        files.bytes_written += COPIES.len() as u64 * run.publish(&manifest).await?;
        files.files_written += COPIES.len() as u64;
        Ok((manifest, files))
    };
    let mut removed = 0;
    let (manifest, files) = match write().await {
        Err(full) if full.code == ErrorCode::BackupTargetFull => {
            removed = retention::make_room(run, args.keep_days, full).await?;
            write().await?
        }
        written => written?,
    };
    removed += retention::prune(run, target.backups().await?, &manifest, args.keep_days).await?;
    show(&manifest, &files, removed, context)?;
    Ok(if files.incomplete_objects.is_empty() { Exit::Ok } else { Exit::Partial })
}

pub fn show(
    manifest: &Manifest,
    files: &FileCounts,
    backups_removed: usize,
    context: &Context,
) -> Result<()> {
    let Manifest { at_ms, records, chunks, .. } = *manifest;
    context.show(&Summary { backup: at_ms, records, chunks, files, backups_removed }, || {
        format!(
            "Wrote backup {at_ms} ({}): {records} records, {chunks} chunks\n  \
             files: {} written and read back ({:.1} MB), {} reused, {} repaired\n  \
             older backups removed: {backups_removed}{}",
            time(at_ms),
            files.files_written,
            files.bytes_written as f64 / 1e6,
            files.files_reused,
            files.files_repaired,
            list("Objects of which no home node has all chunks", files.incomplete_objects.iter()),
        )
    })
}
