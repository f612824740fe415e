//! Records which index pages a run has served, so that the node signs no other manifest.
//!
//! A valid manifest has all pages of one full backup, and then all pages of each later snapshot's
//! changes. A missing or reordered page would also let the caller choose the rows of a restore.

use quorate_core::types::WallMs;
use quorate_protocol::backup::{BACKUP_FILE_BYTES_MAX, Manifest, PartHash, PartInfo, SnapshotRows};
use quorate_protocol::binary::Binary;
use std::collections::BTreeMap;

/// More pages do not fit into a manifest's file.
const PAGES_MAX: usize = BACKUP_FILE_BYTES_MAX / size_of::<PartHash>();
/// Rounds build on one full backup until the caller has checked the files of the next one.
const FINISHED_MAX: usize = 2;

/// The consecutive pages that were served of one snapshot's rows, or of its changes.
#[derive(Default)]
struct PageList {
    manifest: Manifest,
    /// For each shard, the key before its next page, or `None` after its last page.
    cursors: Vec<Option<Binary>>,
}

impl PageList {
    fn new(at_ms: WallMs, shards: usize) -> Self {
        let manifest = Manifest { at_ms, shards: vec![Vec::new(); shards], ..Manifest::default() };
        Self { manifest, cursors: vec![Some(Binary::default()); shards] }
    }

    fn finished(&self) -> Option<&Manifest> {
        self.cursors.iter().all(Option::is_none).then_some(&self.manifest)
    }
}

struct FullBackup {
    pages: PageList,
    /// The later changes. They end before the latest snapshot until all its pages were served.
    changes: Manifest,
}

#[derive(Default)]
pub struct ServedPages {
    /// By the time of their snapshot.
    full: BTreeMap<WallMs, FullBackup>,
    latest_changes: PageList,
}

impl ServedPages {
    /// Adds the next snapshot. An unfinished full backup can continue only if it is `keep_ms`.
    pub fn add_snapshot(&mut self, at_ms: WallMs, shards: usize, keep_ms: Option<WallMs>) {
        let previous_ms = self.latest_changes.manifest.at_ms;
        let finished = self.full.values().rev().filter_map(|full| full.pages.finished());
        let kept = Vec::from_iter(finished.take(FINISHED_MAX).map(|m| m.at_ms).chain(keep_ms));
        self.full.retain(|full_ms, FullBackup { changes, .. }| {
            let pages: usize = changes.shards.iter().map(Vec::len).sum();
            kept.contains(full_ms) && changes.at_ms == previous_ms && pages <= PAGES_MAX
        });
        let empty = || PageList::new(at_ms, shards);
        self.full.insert(at_ms, FullBackup { pages: empty(), changes: empty().manifest });
        self.latest_changes = empty();
    }

    /// Records the page after the key `after`, unless it is repeated or out of order.
    pub fn add_page(
        &mut self,
        of: SnapshotRows,
        after: &Binary,
        page: &[PartInfo],
        hash: PartHash,
    ) {
        let list = match of.only_changes {
            true => Some(&mut self.latest_changes).filter(|list| list.manifest.at_ms == of.at_ms),
            false => self.full.get_mut(&of.at_ms).map(|full| &mut full.pages),
        };
        let (Some(PageList { manifest, cursors }), shard) = (list, of.shard as usize) else {
            return;
        };
        let Some(cursor) = cursors.get_mut(shard).filter(|at| at.as_ref() == Some(after)) else {
            return;
        };
        *cursor = page.last().map(|info| info.last_key.clone());
        if !page.is_empty() {
            manifest.add_page(of.shard, page, hash);
        } else if let Some(changes) = self.latest_changes.finished().filter(|_| of.only_changes) {
            self.full.range_mut(..of.at_ms).for_each(|(_, full)| full.changes.extend(changes));
        }
    }

    /// Returns the node's own manifest with the time and the pages of `claimed`, if there is one.
    pub fn manifest(&self, claimed: &Manifest) -> Option<Manifest> {
        self.full.values().find_map(|full| {
            let mut own = full.pages.finished()?.clone();
            own.extend(&full.changes);
            (own.at_ms == claimed.at_ms && own.shards == claimed.shards).then_some(own)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Serves pages and then the end. A page's number is both its last key and its hash.
    fn serve(
        served: &mut ServedPages,
        at_ms: WallMs,
        only_changes: bool,
        from: &[u8],
        pages: &[u8],
    ) {
        let (of, mut after) = (SnapshotRows { at_ms, shard: 0, only_changes }, Binary(from.into()));
        for &n in pages {
            let (hash, last_key) = ([n; 32], Binary(vec![n]));
            let info = PartInfo { hash, bytes: 1, last_key, records: vec![], chunks: vec![] };
            served.add_page(of, &after, &[info], hash);
            after = Binary(vec![n]);
        }
        served.add_page(of, &after, &[], [0; 32]);
    }

    fn signs(served: &ServedPages, at_ms: WallMs, pages: &[u8]) -> bool {
        let shards = vec![pages.iter().map(|n| [*n; 32]).collect()];
        served.manifest(&Manifest { at_ms, shards, ..Manifest::default() }).is_some()
    }

    #[test]
    fn a_manifest_has_a_whole_full_backup_and_all_later_changes() {
        let served = &mut ServedPages::default();
        served.add_snapshot(10, 1, None);
        serve(served, 10, false, &[1], &[2]);
        assert!(!signs(served, 10, &[]) && !signs(served, 10, &[2]));
        served.add_snapshot(20, 1, Some(10));
        for _ in 0..2 {
            serve(served, 20, true, &[], &[3]);
            serve(served, 10, false, &[], &[1, 2]);
        }
        assert!(signs(served, 20, &[1, 2, 3]));
        for wrong in [&[1, 2][..], &[3], &[1, 3], &[1, 3, 2], &[1, 2, 9], &[1, 2, 3, 1]] {
            assert!(!signs(served, 20, wrong), "{wrong:?}");
        }

        serve(served, 20, false, &[], &[4]);
        served.add_snapshot(30, 1, None);
        assert!(!signs(served, 30, &[4]));
        serve(served, 30, true, &[], &[5]);
        assert!(signs(served, 30, &[1, 2, 3, 5]) && signs(served, 30, &[4, 5]));

        // The changes of snapshot 40 are never read.
        served.add_snapshot(40, 1, None);
        served.add_snapshot(50, 1, None);
        serve(served, 50, true, &[], &[6]);
        assert!(!signs(served, 50, &[4, 5, 6]));
    }
}
