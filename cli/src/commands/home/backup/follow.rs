//! `quorate home backup --follow`: full backups, and the changes between them.
//!
//! ```text
//!  slow work:  full backup ─────────▶ prune ──▶ pause ──▶ full backup ─────────▶ …
//!  rounds:       Δ    Δ    Δ    Δ    Δ    Δ    Δ    Δ    Δ    Δ    Δ    Δ    Δ
//! ```
//!
//! Each round writes the changed rows, and a manifest that names the last finished full backup and
//! all changes since its snapshot. Rounds go on during the slow work.

use super::files::{Listing, Result, disappeared};
use super::run::Run;
use super::target::Target;
use super::writer::{write_changes, write_full};
use super::{BackupArgs, check, create, retention};
use crate::commands::Context;
use futures::future::try_join;
use quorate_client::exit::{CommandResult, Exit};
use quorate_core::types::WallMs;
use quorate_protocol::backup::{BackupPurpose, Manifest, PartHash, SnapshotRequest};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::remark;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const ROUND: Duration = Duration::from_secs(10);
/// The most that a restore should lose. It leaves a round 20 seconds.
const LOSS_MAX: Duration = Duration::from_secs(30);
/// Pause before a new run, after the home or the target was unavailable.
const RETRY: Duration = Duration::from_secs(2);
/// Manifests of rounds that are kept. The first one after each full backup stays until it expires.
const RECENT_MAX: usize = 3;
/// Index pages of earlier rounds whose files each round looks up again.
const RECHECKED_PAGES: usize = 4;

pub async fn run(url: &str, args: &BackupArgs, context: &Context) -> CommandResult {
    let (mut verify_all, mut has_begun) = (args.verify_all, false);
    loop {
        // Each run reads the operator's certificate again.
        let target = &Target::open(url, context)?;
        let failure = match Run::begin(target, BackupPurpose::Follow, false).await {
            Ok(run) => {
                has_begun = true;
                let Err(failure) = Follower::new(&run).follow(args, &mut verify_all, context).await;
                if failure.code == ErrorCode::BackupTargetFull {
                    retention::make_room(&run, args.keep_days, failure).await?;
                    continue;
                }
                failure
            }
            Err(failure) => failure,
        };
        // A replaced home counts as unavailable, but waiting does not bring it back.
        let is_temporary = matches!(failure.exit, Exit::Unavailable | Exit::NoQuorum)
            && failure.code != ErrorCode::HomeReplaced;
        // At the start, the cause is more likely a wrong setting.
        if !(is_temporary || failure.code == ErrorCode::BackupIncomplete) || !has_begun {
            return Err(failure);
        }
        remark(format!("warning: {}; beginning again with a full backup", failure.what));
        sleep(RETRY).await;
    }
}

struct Follower<'a> {
    run: &'a Run<'a>,
    /// The time of the latest snapshot, by the home's clock and by this machine's.
    latest: (WallMs, Instant),
    /// The last finished full backup, with all changes since.
    current: Option<Manifest>,
    /// The snapshot of the full backup that is being written, and the changes since.
    next: Option<(WallMs, Manifest)>,
    /// The backups of rounds, oldest first.
    recent: VecDeque<WallMs>,
    /// The index pages of the changes that the newest backup needs, in the order of their next check.
    change_pages: VecDeque<PartHash>,
}

impl<'a> Follower<'a> {
    fn new(run: &'a Run<'a>) -> Self {
        let latest = (run.empty.at_ms, Instant::now());
        Self {
            run,
            latest,
            current: None,
            next: None,
            recent: VecDeque::new(),
            change_pages: VecDeque::new(),
        }
    }

    async fn follow(
        mut self,
        args: &BackupArgs,
        verify_all: &mut bool,
        context: &Context,
    ) -> Result<!> {
        let run = self.run;
        *verify_all |= run.is_target_unproven;
        loop {
            let (at_ms, began) = self.latest;
            self.next = Some((at_ms, Manifest { at_ms, ..run.empty.clone() }));
            let (mut full, files) = self.during(write_full(run, at_ms, *verify_all, true)).await?;
            *verify_all = false;
            if let Some((_, changes)) = self.next.take() {
                self.change_pages = changes.shards.concat().into();
                self.check_changes(self.change_pages.len()).await?;
                full.extend(&changes);
            }
            // A restore resumes by the numbers of parts, so a round's id must keep its manifest.
            match self.current.replace(full.clone()) {
                Some(_) => self.round().await?,
                None => _ = run.publish(&full).await?,
            }
            let full = self.current.clone().unwrap_or(full);
            self.recent.retain(|at_ms| *at_ms != full.at_ms);

            let backups = run.target.backups().await?;
            *run.spared.lock().await = Some(Default::default());
            let prune = async { Ok(retention::prune(run, backups, &full, args.keep_days).await) };
            let removed = self.during(prune).await?.unwrap_or_else(|e| {
                remark(format!("warning: cannot remove old backups: {}", e.what));
                0
            });
            *run.spared.lock().await = None;
            create::show(&full, &files, removed, context)?;

            let pause = async {
                sleep_until(began + Duration::from_secs(args.full_every)).await;
                Ok(())
            };
            self.during(pause).await?;
            // The next full backup needs a later snapshot.
            if self.latest.0 == at_ms {
                self.round().await?;
            }
        }
    }

    /// Runs rounds until `work` ends. Only an error interrupts a round.
    async fn during<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let ended = tokio::sync::Notify::new();
        let work = async {
            let result = work.await;
            ended.notify_one();
            result
        };
        let rounds = async {
            loop {
                tokio::select! {
                    biased;
                    () = ended.notified() => return Ok(()),
                    () = sleep_until(self.latest.1 + ROUND) => self.round().await?,
                }
            }
        };
        Box::pin(try_join(work, rounds)).await.map(|(result, ())| result)
    }

    /// Fails if a file of the next `count` pages is gone. Every later round would need it.
    async fn check_changes(&mut self, count: usize) -> Result<()> {
        let pages = Vec::from_iter(self.change_pages.iter().take(count).copied());
        self.change_pages.rotate_left(pages.len());
        let missing = check::first_missing_of(self.run.target, &Listing::default(), &pages).await?;
        missing.map_or(Ok(()), |name| Err(disappeared(&name, self.run.target)))
    }

    async fn round(&mut self) -> Result<()> {
        let (run, (since_ms, previous), began) = (self.run, self.latest, Instant::now());
        let keep_ms = self.next.as_ref().map(|(at_ms, _)| *at_ms);
        let at_ms = run.ask(SnapshotRequest::Advance { since_ms, keep_ms }).await?;
        let (changes, files) = write_changes(run, at_ms).await?;
        self.latest = (at_ms, began);
        for object in files.incomplete_objects {
            remark(format!("warning: no home node has all chunks of object {object}"));
        }
        if let Some((_, since_next)) = &mut self.next {
            since_next.extend(&changes);
        }
        let Some(current) = &mut self.current else { return Ok(()) };
        current.extend(&changes);
        let (current, pages) = (current.clone(), changes.shards.concat());
        pages.iter().for_each(|page| self.change_pages.push_front(*page));
        self.check_changes(pages.len() + RECHECKED_PAGES).await?;
        run.publish(&current).await?;
        if previous.elapsed() > LOSS_MAX {
            let seconds = previous.elapsed().as_secs();
            remark(format!(
                "warning: the newest backup was {seconds} s old; the target or the home is slow"
            ));
        }
        self.recent.push_back(at_ms);
        // Pruning reads the manifests, and would take a removed one for damaged.
        while self.recent.len() > RECENT_MAX
            && run.spared.lock().await.is_none()
            && let Some(at_ms) = self.recent.pop_front()
        {
            if let Err(e) = run.delete_manifest(at_ms).await {
                remark(format!("warning: cannot remove backup {at_ms}: {}", e.what));
            }
        }
        Ok(())
    }
}
