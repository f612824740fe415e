//! `quorate custodian archive`.

use crate::commands::Context;
use crate::commands::operator::{ask_each, operate};
use quorate_client::exit::{CommandResult, Exit};
use quorate_log::archive::BUNDLE_ENTRIES;
use quorate_protocol::api::archive::{
    ArchiveState, ArchiveTarget, ArchiveView, GetArchive, SetArchiveTarget, VerifiedBundles,
    VerifyArchive,
};
use quorate_review::counted;
use quorate_terminal::output::plain;
use quorate_terminal::progress::Progress;

#[derive(Debug, clap::Subcommand)]
pub enum ArchiveCommand {
    /// Move old log entries to a bucket from now on
    ///
    /// Every node must be running and reach the bucket. Each reads the credentials from its own file bucket.env.
    /// Repeat the command to change --keep-hours, or to cancel a stop.
    ///
    /// Only whole bundles of 256 entries move. Under systemd, add a shared directory to ReadWritePaths.
    Start {
        /// The custodian
        custodian: String,
        /// s3://BUCKET/PREFIX, or the absolute path of a directory that all nodes share
        #[arg(long, value_name = "URL")]
        to: String,
        /// Keep younger entries on the nodes
        #[arg(long, value_name = "HOURS", default_value_t = 24)]
        keep_hours: u32,
    },
    /// Bring all entries back to the nodes, in the background
    ///
    /// Keep the bucket until `archive status` says that the archive is off.
    ///
    /// The stop waits at a damaged file, until you restore it or the officers decide `declare-bundles-lost`. If
    /// such files turn up later, start the archive at the same URL, wait until it has passed them, and stop it
    /// again.
    Stop {
        /// The custodian
        custodian: String,
    },
    /// Show how much of the log is archived, and check that every node reaches the bucket
    ///
    /// The exit code is 3 if a node has a problem.
    Status {
        /// The custodian
        custodian: String,
    },
    /// Read every file of the archive, and name those that are missing or damaged
    ///
    /// The exit code is 6 if it names any.
    Verify {
        /// The custodian
        custodian: String,
    },
}

pub(super) async fn run(command: ArchiveCommand, context: &Context) -> CommandResult {
    let (custodian, body) = match command {
        ArchiveCommand::Status { custodian } => return status(&custodian, context).await,
        ArchiveCommand::Verify { custodian } => return verify(&custodian, context).await,
        ArchiveCommand::Start { custodian, to, keep_hours } => {
            (custodian, ArchiveTarget { url: Some(to), keep_hours })
        }
        ArchiveCommand::Stop { custodian } => {
            (custodian, ArchiveTarget { url: None, keep_hours: 0 })
        }
    };
    operate(&custodian, &SetArchiveTarget { body }, context).await
}

async fn status(custodian: &str, context: &Context) -> CommandResult {
    let (answers, silent) = ask_each(custodian, &GetArchive {}, context).await?;
    let mut views = Vec::from_iter(answers.into_iter().map(|(_, view)| view));
    let problems = views.iter().flat_map(|view| view.problems.clone());
    let problems = problems.chain(silent.into_iter().map(|e| e.what)).collect();
    // Among equals, the node that still needs the most of the bucket.
    views.sort_by_key(|view| (view.entries, view.archived));
    let view = ArchiveView { problems, ..views.pop().expect("`ask_each` fails without an answer") };
    context.show(&view, || with_problems(describe(&view), &view.problems))?;
    Ok(if view.problems.is_empty() { Exit::Ok } else { Exit::Unavailable })
}

fn describe(view: &ArchiveView) -> String {
    let ArchiveView { entries, cosigned, archived, .. } = view;
    let (url, hours) = (plain(view.url.as_deref().unwrap_or_default()), view.keep_hours);
    let state = match view.state {
        ArchiveState::Off => "The archive is off. No entry is in a bucket".into(),
        ArchiveState::Stopping => {
            format!("The archive is stopping. {archived} entries have yet to come back from {url}")
        }
        ArchiveState::On => format!(
            "{archived} of {entries} entries are archived in {url}\n\
             Entries leave the nodes in full bundles of {BUNDLE_ENTRIES}, after {} hours, and once every witness has cosigned them. The witnesses have cosigned {cosigned}",
            hours.unwrap_or_default()
        ),
    };
    match view.first_lost_bundle {
        Some(first) => format!(
            "{state}\nBundles that officers declared lost did not come back; the oldest is {first}. Keep what is left of their files"
        ),
        None => state,
    }
}

fn with_problems(text: String, problems: &[String]) -> String {
    problems.iter().fold(text, |text, problem| text + "\n  " + &plain(problem))
}

async fn verify(custodian: &str, context: &Context) -> CommandResult {
    let client = context.deployment()?.checked_operator(custodian).await?;
    let progress = Progress::of("verifying", "bundles", 0, context.output.json);
    let mut all = VerifiedBundles { end: 0, total: 0, problems: Vec::new() };
    loop {
        let more = client.call(&VerifyArchive { bundle: all.end }).await?;
        progress.set_total(more.total);
        progress.advance(more.end.saturating_sub(all.end), 0);
        all.problems.extend(more.problems);
        (all.end, all.total) = (more.end, more.total);
        if all.end >= all.total {
            break;
        }
    }
    progress.end();
    let (bundles, bad) = (counted(all.end, "bundle"), all.problems.len());
    let text = format!("Read the files of {bundles}. Missing or damaged: {bad}");
    context.show(&all, || with_problems(text, &all.problems))?;
    Ok(if bad == 0 { Exit::Ok } else { Exit::Partial })
}
