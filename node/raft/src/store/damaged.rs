//! Reads the intact rows of a damaged redb file, without redb and without changing the file.
//!
//! The parent of a damaged page says which keys that page could have had. So a read either gives
//! the same result as on the intact file, or knows that it may not.

use super::View;
use super::checksums::{self, Checksums};
use super::free_pages::{Allocation, DEPTH_MAX, NodePlace, PAGE_BYTES, TreeNode, TreeReader};
use quorate_core::types::kv::{KvError, KvRead, Row};
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// It sorts after all keys, because no table has this number.
const END: &[u8] = &[u8::MAX];

pub(crate) struct DamagedStore {
    file: File,
    checksums: Checksums,
    allocation: Allocation,
    root: NodePlace,
    meta: Vec<u8>,
    /// The keys that each damaged page could have had.
    pub(crate) gaps: BTreeMap<u64, Range<Vec<u8>>>,
    skips_gaps: AtomicBool,
}

/// A node, its depth, and the keys that can be below it.
type Subtree = (NodePlace, usize, Range<Vec<u8>>);

fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Implements [`View::rows_after`] with a scan.
pub(crate) fn scan_after(
    kv: &dyn KvRead,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<Row>, KvError> {
    kv.scan(&after.map_or(Vec::new(), successor), END, limit, false)
}

impl DamagedStore {
    /// Reads the whole file to find its gaps.
    ///
    /// Returns `None` without the checksums, the header, the allocator's state or the metadata.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        let file = File::open(path).ok()?;
        let checksums = Checksums::new(File::open(checksums::path_for(path)).ok()?, path);
        checksums.verify_commit(&file).ok()?;
        let is_intact = |offset, pages: &[u8]| checksums.verify(offset, pages).is_ok();
        // This shows that the header leads to a tree in use, and not to the remains of an old one.
        let allocation = Allocation::read(&file, &is_intact)?;
        let mut trees = TreeReader::new(&file, &is_intact, allocation.region_pages);
        let root = trees.table_root(allocation.user_root, b"rows")?;
        let meta = trees.table_root(allocation.user_root, b"meta")?;
        let (_, meta) = trees.rows(meta, None, 0)?.into_iter().find(|(key, _)| key == b"state")?;
        let (gaps, skips_gaps) = Default::default();
        let mut store = Self { file, checksums, allocation, root, meta, gaps, skips_gaps };
        let mut todo = vec![(root, 0, Vec::new()..END.to_vec())];
        while let Some(tree) = todo.pop() {
            match store.read(&tree) {
                Some((children, _)) => todo.extend(children),
                None => drop(store.gaps.insert(tree.0.0, tree.2)),
            }
        }
        Some(store)
    }

    /// From now on, the gaps have no rows. Until now, a read that touched one has failed.
    pub(crate) fn skip_gaps(&self) {
        self.skips_gaps.store(true, Ordering::Relaxed);
    }

    /// Returns the children or the rows of an intact node.
    fn read(&self, (place, depth, keys): &Subtree) -> Option<(Vec<Subtree>, Vec<Row>)> {
        let is_intact = |offset: u64, pages: &[u8]| {
            self.allocation.is_used(offset / PAGE_BYTES)
                && self.checksums.verify(offset, pages).is_ok()
        };
        let mut trees = TreeReader::new(&self.file, &is_intact, self.allocation.region_pages);
        match trees.node(*place, None).filter(|_| *depth <= DEPTH_MAX)? {
            TreeNode::Leaf(rows) => {
                rows.iter().all(|(key, _)| keys.contains(key)).then_some((Vec::new(), rows))
            }
            TreeNode::Branch { children, separators } => {
                let inner = || separators.iter().map(|key| successor(key));
                let starts = [keys.start.clone()].into_iter().chain(inner());
                let ranges = starts.zip(inner().chain([keys.end.clone()]));
                let below = children.into_iter().zip(ranges);
                Some((
                    below.map(|(at, (from, to))| (at, depth + 1, from..to)).collect(),
                    Vec::new(),
                ))
            }
        }
    }
}

impl KvRead for DamagedStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Ok(self.scan(key, &successor(key), 1, false)?.pop().map(|(_, value)| value))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        let (mut found, mut todo) = (Vec::new(), vec![(self.root, 0, Vec::new()..END.to_vec())]);
        while let Some(tree) = todo.pop().filter(|_| from < to && found.len() < limit) {
            let ((page, _), _, keys) = &tree;
            let is_skipped =
                self.gaps.contains_key(page) && self.skips_gaps.load(Ordering::Relaxed);
            if is_skipped || *keys.end <= *from || *to <= *keys.start {
                continue;
            }
            // A page that fails only now is never skipped, because nobody would report its rows.
            let damaged = || KvError(format!("page {page} is damaged"));
            let (mut children, mut rows) = self.read(&tree).ok_or_else(damaged)?;
            if reverse {
                rows.reverse()
            } else {
                children.reverse()
            }
            todo.extend(children);
            found.extend(rows.into_iter().filter(|(key, _)| (from..to).contains(&key.as_slice())));
        }
        found.truncate(limit);
        Ok(found)
    }
}

impl View for DamagedStore {
    fn meta(&self) -> Result<Option<Vec<u8>>, KvError> {
        Ok(Some(self.meta.clone()))
    }

    fn rows_after(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, KvError> {
        scan_after(self, after, limit)
    }
}
