//! Removes old backups, and the files that no remaining backup uses.

use super::target::{COPIES, Result, Target, chunk_hash, stem, unavailable};
use crate::output::remark;
use futures::TryStreamExt;
use hex::FromHex;
use quorate_core::types::WallMs;
use quorate_protocol::backup::{Manifest, PartHash, SnapshotRequest};
use std::collections::BTreeSet;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// Larger backups are pruned in several passes, which limits the hashes in memory.
const FILES_PER_PASS: u64 = 1 << 20;

/// Returns the number of removed backups.
pub async fn prune(target: &Target, newest: &Manifest, keep_days: u64) -> Result<usize> {
    let mut expired = target.backups().await?;
    // One clock that jumps ahead must not expire all older backups.
    let now_ms = newest.at_ms.min(quorate_client::now_ms());
    let kept = expired.split_off(&now_ms.saturating_sub(keep_days * DAY_MS));
    for at_ms in kept.iter().filter(|at_ms| **at_ms > newest.at_ms) {
        remark(format!(
            "warning: backup {at_ms} has a later date, so a restore would prefer it to this one; \
             check the home's clocks, and delete {} and its copy",
            target.manifest_name(*at_ms)
        ));
    }
    for at_ms in &expired {
        for copy in COPIES {
            target
                .bucket
                .delete(&(target.manifest_name(*at_ms) + copy))
                .await
                .map_err(unavailable)?;
        }
    }
    let passes = 1 + (newest.parts + newest.chunks) / FILES_PER_PASS;
    for pass in 0..passes {
        let is_in_pass =
            |hash: &PartHash| u64::from(u16::from_be_bytes([hash[0], hash[1]])) % passes == pass;
        let mut used = BTreeSet::new();
        mark(target, newest.at_ms, &is_in_pass, &mut used).await?;
        for at_ms in kept.iter().filter(|at_ms| **at_ms != newest.at_ms) {
            match mark(target, *at_ms, &is_in_pass, &mut used).await {
                Err(e) if e.code == "backup_damaged" => {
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
                // The files of a running backup are in no manifest yet.
                target.snapshot::<()>(newest.at_ms, SnapshotRequest::IsNewest).await?;
                target.bucket.delete(&file.name).await.map_err(unavailable)?;
            }
        }
    }
    Ok(expired.len())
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
            used.extend(info.chunks.iter().map(chunk_hash).chain([info.hash]).filter(is_in_pass));
        }
    }
    Ok(())
}
