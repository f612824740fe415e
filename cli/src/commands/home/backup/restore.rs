//! Loads a backup into an empty home, and reports what is lost. The home stores the progress.

use super::compare::{compare, report_losses};
use super::files::ABSENT;
use super::takeover::TakeoverArgs;
use super::target::{IN_FLIGHT_MAX, Result, Target, chunk_hash, damaged};
use super::{check, drill, sample};
use crate::commands::Context;
use crate::commands::args::DatesArgs;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::WallMs;
use quorate_deployment::pki::Descriptor;
use quorate_protocol::backup::{FORMER_DESCRIPTORS_MAX, Manifest, PartInfo, RestoreRequest};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{remark, table, time};
use quorate_terminal::progress::Progress;
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX with credentials in target.env or the AWS_* variables
    target: String,
    /// Restore this backup instead of the newest
    #[arg(long, value_name = "ID")]
    backup: Option<WallMs>,
    /// Read N random records and chunks back, and decrypt the records that your login may read
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    verify: Option<u32>,
    /// Lose each epoch with a later deletion or edit that cannot be repeated, instead of undoing that
    #[arg(long)]
    drop_changed_epochs: bool,
    /// Also accept files signed under the CA in this earlier descriptor of the home; repeatable
    #[arg(long, value_name = "FILE")]
    former_descriptor: Vec<PathBuf>,
    /// Give up records and objects whose files are missing or damaged, instead of stopping
    #[arg(long)]
    skip_lost: bool,
    /// List the backups, and restore nothing
    #[arg(long, conflicts_with_all = ["backup", "verify"])]
    list: bool,
    /// Test the backup on a node from `home new-drill` while the home runs, and decrypt messages with your login
    #[arg(long, conflicts_with_all = ["list", "identity_key", "yes"])]
    drill: bool,
    #[command(flatten)]
    dates: DatesArgs,
    #[command(flatten)]
    takeover: TakeoverArgs,
}

pub async fn run(args: RestoreArgs, context: &Context) -> CommandResult {
    let former = load_descriptors(&args.former_descriptor)?;
    let target = &Target { former, ..Target::open(&args.target, context)? };
    let backups = target.backups().await?;
    if args.list {
        let rows = backups.iter().map(|at_ms| [at_ms.to_string(), time(*at_ms)]);
        return context.done(&backups, || match backups.is_empty() {
            true => format!("Found no backup in {}/{}.", target.bucket, target.folder),
            false => table(["backup", "time"], rows),
        });
    }
    let Some(&at_ms) = args.backup.map_or(backups.last(), |id| backups.get(&id)) else {
        let what = format!("found no such backup in {}/{}", target.bucket, target.folder);
        return Err(Failure::new(
            Exit::Conflict,
            ErrorCode::NotFound,
            what,
            "name the same target as for `quorate home backup`; --list shows its backups",
        ));
    };
    let manifest = target.manifest(at_ms).await?;
    let (signer, reader) = match args.drill {
        true => (None, Some(drill::reader(context)?)),
        false => (Some(args.takeover.signer(context)?), None),
    };
    // Nothing begins with a copy that is still arriving.
    if !args.skip_lost
        && !target.restore::<bool>(at_ms, RestoreRequest::HasBegun).await?
        && let Some(name) = check::first_missing(target, &manifest).await?
    {
        return Err(incomplete(&name));
    }
    let (level, shards) = (manifest.level, manifest.shards.len() as u32);
    let begin = RestoreRequest::Begin { level, shards, is_drill: args.drill };
    let loaded: Vec<Option<u64>> = target.restore(at_ms, begin).await?;
    if loaded.iter().any(Option::is_some) {
        let claim = match &signer {
            Some(signer) => Some((signer, signer.prepare(true).await?)),
            None => None,
        };
        load(target, &manifest, &loaded, args.skip_lost, context).await?;
        // Only now, so that a backup that cannot be loaded does not stop a running home.
        if let Some((signer, claim)) = claim {
            let takeover = signer.take_over(claim).await?;
            context.show(&json!({"takeover": takeover}), || takeover.text())?;
        }
        compare(&target.home, at_ms, args.drop_changed_epochs || args.drill, context).await?;
        target.restore::<()>(at_ms, RestoreRequest::Finish).await?;
    }
    let chats = report_losses(&target.home, at_ms, args.drill, context).await?;
    if let Some(reader) = reader {
        return drill::prove(
            target,
            &manifest,
            (args.verify, &reader, args.dates.old()?),
            chats,
            context,
        )
        .await;
    }
    let sample = match args.verify {
        Some(count) => {
            let member = super::member(context).ok();
            Some(sample::read_back(target, &manifest, count, member.as_ref()).await?)
        }
        None => None,
    };
    context.show(
        &json!({"backup": at_ms, "chats_with_losses": chats, "sample": sample}),
        || {
            format!(
                "Restored backup {at_ms}. Everything written after {} is lost.\n  \
             chats with known losses: {chats}\n  \
             service credentials from the backup are revoked{}",
                time(at_ms),
                sample.as_ref().map(sample::Sample::text).unwrap_or_default(),
            )
        },
    )?;
    if !context.output.json {
        remark(
            "The home now serves users. Check that `quorate status` shows today's policy: see docs/operations/restore.md.",
        );
    }
    Ok(match sample {
        Some(sample) if !sample.failures.is_empty() => Exit::Failed,
        _ if chats > 0 => Exit::Partial,
        _ => Exit::Ok,
    })
}

fn load_descriptors(paths: &[PathBuf]) -> Result<Vec<String>> {
    let next = "name the files that `replace-ca` has saved since the backup";
    if paths.len() > FORMER_DESCRIPTORS_MAX {
        return Err(Failure::usage(
            format!("more than {FORMER_DESCRIPTORS_MAX} former descriptors"),
            next,
        ));
    }
    let loaded = paths.iter().map(|path| Descriptor::load(path).map(|d| d.to_json()));
    loaded.map(|json| json.map_err(|e| Failure::usage(e, next))).collect()
}

fn incomplete(name: &str) -> Failure {
    let what = format!("{name} is missing, damaged, or not from this home; nothing was given up");
    let next = "complete the copy, and run the command again; it resumes. \
                `quorate home backup verify` lists all such files, and --skip-lost restores without them. \
                If the home's CA was replaced since, give --former-descriptor";
    Failure::new(Exit::Failed, ErrorCode::BackupIncomplete, what, next)
}

async fn load(
    target: &Target,
    manifest: &Manifest,
    loaded: &[Option<u64>],
    skips_lost: bool,
    context: &Context,
) -> Result<()> {
    let progress =
        Progress::of("restore", "files", manifest.parts + manifest.chunks, context.output.json);
    for (shard, (pages, loaded)) in (0..).zip(manifest.shards.iter().zip(loaded)) {
        let mut numbers = 0..;
        for page in pages {
            for (info, number) in target.index(page).await?.into_iter().zip(&mut numbers) {
                if loaded.is_some_and(|loaded| number >= loaded) {
                    load_part(target, manifest.at_ms, (shard, number), info, skips_lost, &progress)
                        .await?;
                } else {
                    progress.advance(info.chunks.len() as u64, 0);
                }
                progress.advance(1, 0);
            }
        }
    }
    progress.end();
    Ok(())
}

/// Sends the chunks first, so that a loaded part needs no more work.
async fn load_part(
    target: &Target,
    at_ms: WallMs,
    (shard, number): (u32, u64),
    info: PartInfo,
    skips_lost: bool,
    progress: &Progress,
) -> Result<()> {
    let rows = match target.part(&info.hash).await? {
        None if info.records.is_empty() => return Err(damaged(&target.data_name(&info.hash))),
        None if !skips_lost => return Err(incomplete(&target.data_name(&info.hash))),
        file => file.ok_or(info.records),
    };
    let chunks = stream::iter(info.chunks).map(|chunk| chunk.name).map(|chunk| async move {
        let name = target.data_name(&chunk_hash(&chunk));
        let store = RestoreRequest::Chunk(chunk, target.read(&name).await?, target.former.clone());
        progress.advance(1, 0);
        if target.restore::<bool>(at_ms, store).await? {
            return Ok(());
        }
        if !skips_lost && target.size(&(name.clone() + ABSENT)).await?.is_none() {
            return Err(incomplete(&name));
        }
        target.restore::<()>(at_ms, RestoreRequest::SkipChunk(chunk)).await
    });
    chunks.buffer_unordered(IN_FLIGHT_MAX).try_collect::<()>().await?;
    target.restore(at_ms, RestoreRequest::Part { shard, number, rows }).await
}
