//! One run of a command that changes the target. A home permits one at a time.

use super::files::{COPIES, Result, unavailable};
use super::target::Target;
use parking_lot::Mutex;
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::WallMs;
use quorate_protocol::backup::{BackupPurpose, BackupRequest, Manifest, SnapshotRequest};
use quorate_protocol::binary::Binary;
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::time;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// The longest time between two rounds of a following backup that is not taken for a rollback.
const ROUND_MS_MAX: u64 = 3_600_000;

pub struct Run<'a> {
    pub target: &'a Target,
    /// A manifest without parts. Its time names the run and its first snapshot.
    pub empty: Manifest,
    /// Whether the files in the target may be from elsewhere, or signed under a former CA.
    pub is_target_unproven: bool,
    /// The home's newest complete backup, if it is in this target.
    newest_ms: Mutex<Option<WallMs>>,
    /// The times for the next catalog.
    backups: Mutex<BTreeSet<WallMs>>,
    /// While files are pruned: those that were written meanwhile. It is locked during a removal.
    pub spared: tokio::sync::Mutex<Option<BTreeSet<String>>>,
}

/// A backup elsewhere would let custodians destroy keys that the real newest one needs.
async fn require_backup(target: &Target, newest_ms: Option<WallMs>) -> Result<()> {
    let Some(at_ms) = newest_ms else { return Ok(()) };
    if target.has_manifest(at_ms).await? {
        return Ok(());
    }
    let what = format!(
        "{} lacks the home's newest backup {at_ms} ({}), so it is not the home's target",
        target.bucket,
        time(at_ms)
    );
    let next = "mount the target or correct its name; to change the target, make one backup with --new-target";
    Err(Failure::new(Exit::Conflict, "backup_wrong_target", what, next))
}

impl<'a> Run<'a> {
    /// Checks the target, and only then ends any other run.
    pub async fn begin(target: &'a Target, purpose: BackupPurpose, is_new: bool) -> Result<Self> {
        let mut newest_ms: Option<WallMs> = target.ask(BackupRequest::Newest).await?;
        let backups = target.backups().await?;
        let previous = match backups.last() {
            Some(at_ms) => match target.manifest(*at_ms).await {
                // A damaged backup must not prevent the next one.
                Err(e) if e.code != ErrorCode::BackupFormat && e.exit == Exit::Failed => None,
                manifest => Some(manifest?),
            },
            None => None,
        };
        if previous.is_none() && newest_ms.is_none() && !is_new && !backups.is_empty() {
            let what = format!(
                "the newest backup in {} is damaged or from another CA, and this home has made none",
                target.bucket
            );
            let next = "restore it first; to let this home replace those backups, add --new-target";
            return Err(Failure::new(Exit::Conflict, "backup_wrong_target", what, next));
        }
        // In a timer, this option would switch the check off for ever.
        if let Some(at_ms) = newest_ms.take_if(|_| is_new)
            && target.has_manifest(at_ms).await?
        {
            let what = format!("{} is already the home's target", target.bucket);
            return Err(Failure::usage(what, "run the command without --new-target"));
        }
        require_backup(target, newest_ms).await?;
        if let Some(at_ms) = newest_ms.filter(|at_ms| !backups.contains(at_ms)) {
            let what = format!(
                "{} has backup {at_ms}, but neither its listing nor its catalog shows that, so pruning could ruin backups",
                target.bucket
            );
            let next = "run the command again when the server lists all files";
            return Err(Failure::new(Exit::Unavailable, "backup_target", what, next));
        }
        let first_ms = previous.as_ref().map(|manifest| manifest.first_ms);
        // A crash can keep the home from recording the last round of a following backup.
        let mut times = backups.iter().rev().copied().filter(|_| previous.is_some());
        let (last, before) = (times.next().unwrap_or(0), times.next().unwrap_or(0));
        let reached_ms = before.max(last.saturating_sub(ROUND_MS_MAX));
        Ok(Self {
            target,
            empty: target.ask(BackupRequest::Begin { first_ms, reached_ms, purpose }).await?,
            is_target_unproven: is_new || previous.is_none(),
            newest_ms: Mutex::new(newest_ms),
            backups: Mutex::new(backups),
            spared: Default::default(),
        })
    }

    pub fn newest_ms(&self) -> Option<WallMs> {
        *self.newest_ms.lock()
    }

    pub async fn ask<T: DeserializeOwned>(&self, request: SnapshotRequest) -> Result<T> {
        self.target.snapshot(self.empty.at_ms, request).await
    }

    pub async fn write(&self, name: &str, file: &Binary) -> Result<()> {
        if let Some(spared) = &mut *self.spared.lock().await {
            spared.insert(name.to_owned());
        }
        self.target.write(name, file).await
    }

    pub async fn delete_manifest(&self, at_ms: WallMs) -> Result<()> {
        for copy in COPIES {
            let name = self.target.manifest_name(at_ms) + copy;
            self.target.bucket.delete(&name).await.map_err(unavailable)?;
        }
        self.backups.lock().remove(&at_ms);
        Ok(())
    }

    /// Writes the manifest, and tells the home that the backup is complete. Returns its size.
    pub async fn publish(&self, manifest: &Manifest) -> Result<u64> {
        let (target, at_ms) = (self.target, manifest.at_ms);
        let file: Binary = self.ask(SnapshotRequest::Sign(manifest.clone())).await?;
        // The catalog comes first, so that a crash leaves no backup that it lacks.
        self.backups.lock().insert(at_ms);
        let backups = self.backups.lock().clone();
        target.write_catalog(&backups).await?;
        for copy in COPIES {
            target.write(&(target.manifest_name(at_ms) + copy), &file).await?;
        }
        target.manifest(at_ms).await?;
        // The disk may have been unmounted since the run began.
        require_backup(target, self.newest_ms()).await?;
        self.ask::<()>(SnapshotRequest::Complete(at_ms)).await?;
        *self.newest_ms.lock() = Some(at_ms);
        Ok(file.0.len() as u64)
    }
}
