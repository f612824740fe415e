//! The planted fault of the archive.

use super::Archive;
use crate::options::TaskResult;
use quorate_custody::ArchiveStep;
use quorate_log::archive::PackedBundle;

/// `archive-unconfirmed`: drops the rows of a bundle first, and uploads its files afterwards.
pub(super) async fn drop_first(archive: &Archive, url: &str, bundle: u64) -> TaskResult {
    let packed = archive.replica.view(|kv| PackedBundle::read(kv, bundle))?;
    let (tag, seen_by) = (packed.tag(), archive.replica.consensus.voters());
    archive.propose(ArchiveStep::DropRows { url: url.into(), bundle, tag, seen_by }).await?;
    let folder = archive.open(url).await?;
    quorate_net::failpoint!("custodian-archive-before-upload");
    for (name, bytes) in packed.files() {
        folder.put(&name, bytes.into()).await?;
    }
    Ok(())
}
