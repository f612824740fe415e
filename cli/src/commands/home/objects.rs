//! `quorate home objects`.

use crate::commands::Context;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_protocol::api::operator::{
    GetObjectPlacement, MoveObjects, PlacementPhase, PlacementView, RelocateObjects,
};
use quorate_terminal::output::plain;
use quorate_terminal::progress::Progress;

#[derive(Debug, clap::Subcommand)]
pub enum ObjectsCommand {
    /// Show where large objects are stored, and check that every node reaches the bucket
    ///
    /// The exit code is 3 if a node cannot use the bucket.
    Status,
    /// Move all large objects to an S3 bucket, or back to the nodes' disks
    ///
    /// Users can read and write meanwhile. Interrupt the command to pause the move, and repeat it to resume.
    /// Each node reads the bucket's credentials from its own file bucket.env.
    ///
    /// If you start another move before this one has ended, files may remain in the bucket. The exit code is 6 if
    /// --skip-lost gave up chunks.
    Move {
        /// s3://BUCKET/PREFIX, or `disks`
        target: String,
        /// Give up chunks that have no intact copy, instead of stopping at the first one
        #[arg(long)]
        skip_lost: bool,
    },
}

pub async fn run(command: ObjectsCommand, context: &Context) -> CommandResult {
    let deployment = context.deployment()?;
    let home = deployment.home_operator()?;
    let ObjectsCommand::Move { target, skip_lost } = command else {
        let shards = home.call(&GetObjectPlacement {}).await?;
        context
            .show(&shards, || (0..).zip(&shards).map(describe).collect::<Vec<_>>().join("\n"))?;
        let reachable = shards.iter().all(|shard| shard.problems.is_empty());
        return Ok(if reachable { Exit::Ok } else { Exit::Unavailable });
    };
    let bucket = (target != "disks").then(|| target.trim_end_matches('/').to_owned());
    let mut step = RelocateObjects { body: MoveObjects { bucket, start: true, skip_lost } };
    let progress = Progress::of("moving", "chunks", 0, context.output.json);
    let mut before = None;
    let mut shown = 0;
    loop {
        let reply = home.call(&step).await;
        let shards = reply.map_err(|e| {
            let Failure { exit, code, what, .. } = e.into();
            Failure::new(exit, code, what, "remove the cause, then repeat the command to resume")
        })?;
        let sum = |field: fn(&PlacementView) -> u64| shards.iter().map(field).sum::<u64>();
        let (copied, lost) = (sum(|s| s.copied), sum(|s| s.lost));
        // Chunks of an earlier run would distort the estimate of the time left.
        let before = *before.get_or_insert(copied);
        let moved = copied.saturating_sub(before);
        progress.set_total(sum(|s| s.total).saturating_sub(before));
        progress.advance(moved.saturating_sub(shown), 0);
        (shown, step.body.start) = (moved, false);
        if shards.iter().any(|shard| shard.phase.is_moving()) {
            continue;
        }
        progress.end();
        context.show(&shards, || {
            let place =
                step.body.bucket.map_or("on the nodes' disks".into(), |url| format!("in {url}"));
            let skipped = format!("\nSkipped {lost} lost chunks. The nodes' logs name them.");
            let skipped = if lost > 0 { skipped.as_str() } else { "" };
            format!("Moved {moved} chunks. Large objects are stored {place}.{skipped}")
        })?;
        return Ok(if lost == 0 { Exit::Ok } else { Exit::Partial });
    }
}

fn describe((number, shard): (u32, &PlacementView)) -> String {
    let url = plain(shard.bucket.as_deref().unwrap_or_default());
    let copied = format!("{} of {} chunks copied", shard.copied, shard.total);
    let place = match shard.phase {
        PlacementPhase::Disks => "on the nodes' disks".into(),
        PlacementPhase::ToBucket => format!("moving to {url}, {copied}"),
        PlacementPhase::Bucket => format!("in {url}"),
        PlacementPhase::ToDisks => format!("moving from {url} to the nodes' disks, {copied}"),
        PlacementPhase::Emptying => format!("on the nodes' disks, with copies left in {url}"),
    };
    let problems = shard.problems.iter().map(|problem| plain(problem));
    problems.fold(format!("shard {number}: {place}"), |text, problem| text + "\n  " + &problem)
}
