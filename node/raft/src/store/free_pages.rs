//! Reads the list of free pages from a redb file, because redb has no function that returns it.
//!
//! A commit with *quick repair* stores the state of redb's page allocator in a system table. The
//! layout is file format 3, which `docs/design.md` in redb's repository specifies. Numbers are
//! little-endian. Any other format is an error, so that no page is mistaken for a free one.
//!
//! Check this module whenever you upgrade redb. A test compares its result with redb's own count.

use quorate_core::types::kv::Row;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

pub(super) const PAGE_BYTES: u64 = 4096;

const MAGIC: &[u8] = b"redb\x1a\x0a\xa9\x0d\x0a";
const FORMAT: u8 = 3;
const HEADER_BYTES: usize = 320;
/// The offset of the transaction id in each of the header's two commit slots.
const TRANSACTION_AT: usize = 104;
/// Flags in the header.
const SECOND_SLOT: u8 = 1;
const RECOVERY_REQUIRED: u8 = 2;
const TWO_PHASE_COMMIT: u8 = 4;
/// The first byte of a page of a B-tree.
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
const ALLOCATOR_TABLE: &[u8] = b"allocator_state";
/// A key of that table is one of these bytes, and the number of a region.
const REGION_KEY: u8 = 3;
const TRANSACTION_KEY: u8 = 5;
const ALLOCATOR_KEY_BYTES: usize = 5;
/// A node of this order has 64 MiB, which is more than any row.
const NODE_ORDER_MAX: u64 = 14;
pub(super) const DEPTH_MAX: usize = 16;

/// Pages of a file, by their offset divided by [`PAGE_BYTES`].
#[derive(Debug, Default)]
pub(super) struct PageSet(Vec<u64>);

impl PageSet {
    pub(super) fn insert(&mut self, pages: Range<u64>) {
        self.0.resize(self.0.len().max(pages.end.div_ceil(64) as usize), 0);
        for page in pages {
            self.0[(page / 64) as usize] |= 1 << (page % 64);
        }
    }

    pub(super) fn contains(&self, page: u64) -> bool {
        self.0.get((page / 64) as usize).is_some_and(|word| word & (1 << (page % 64)) != 0)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum::<u64>() * PAGE_BYTES
    }

    /// Returns the first page of the set at or after `page`.
    pub(super) fn next_from(&self, page: u64) -> Option<u64> {
        (page..self.0.len() as u64 * 64).find(|page| self.contains(*page))
    }
}

/// The allocator's state at the last durable commit.
#[derive(Debug, Default)]
pub(super) struct Allocation {
    /// Needed neither by that commit, nor by a reader of an earlier one.
    pub(super) free: PageSet,
    pub(super) used_pages: u64,
    /// The page after the last one that the allocator knows.
    pub(super) end_page: u64,
    pub(super) region_pages: u64,
    /// The root of that commit's list of tables.
    pub(super) user_root: NodePlace,
}

fn number(bytes: &[u8], at: usize, len: usize) -> Option<u64> {
    Some(bytes.get(at..at + len)?.iter().rev().fold(0, |n, byte| (n << 8) | u64::from(*byte)))
}

fn offset(bytes: &[u8], at: usize) -> Option<usize> {
    number(bytes, at, 4).map(|n| n as usize)
}

fn selected_slot(header: &[u8; HEADER_BYTES]) -> &[u8] {
    &header[if header[MAGIC.len()] & SECOND_SLOT == 0 { 64 } else { 192 }..]
}

/// Returns the low 32 bits of the transaction id that a restart would begin with.
pub(super) fn selected_commit(file: &File) -> std::io::Result<u32> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0)?;
    Ok(number(selected_slot(&header), TRANSACTION_AT, 4).unwrap_or(0) as u32)
}

/// Checks the pages that were read at an offset.
type IsIntact<'a> = &'a dyn Fn(u64, &[u8]) -> bool;

/// The first page and the order of a node of a B-tree.
pub(super) type NodePlace = (u64, u64);

pub(super) enum TreeNode {
    /// The keys of child *n* are above separator *n* - 1, and not above separator *n*.
    Branch {
        children: Vec<NodePlace>,
        separators: Vec<Vec<u8>>,
    },
    Leaf(Vec<Row>),
}

pub(super) struct TreeReader<'a> {
    file: &'a File,
    is_intact: IsIntact<'a>,
    region_pages: u64,
    /// The first page of each node that was located.
    located: Vec<u64>,
}

impl<'a> TreeReader<'a> {
    pub(super) fn new(file: &'a File, is_intact: IsIntact<'a>, region_pages: u64) -> Self {
        Self { file, is_intact, region_pages, located: Vec::new() }
    }

    /// Returns the first page and the order of the node whose page number is at `at`.
    fn locate(&mut self, bytes: &[u8], at: usize) -> Option<(u64, u64)> {
        let id = number(bytes, at, 8)?;
        let (order, region) = (id >> 59, (id >> 20) & 0xf_ffff);
        let page = 1 + region * self.region_pages + ((id & (0xf_ffff >> order)) << order);
        self.located.push(page);
        Some((page, order))
    }

    /// Returns the root of a table that has rows, from the list of tables at `list`.
    pub(super) fn table_root(&mut self, list: NodePlace, name: &[u8]) -> Option<NodePlace> {
        let (_, table) = self.rows(list, None, 0)?.into_iter().find(|(key, _)| key == name)?;
        (*table.get(9)? != 0).then(|| self.locate(&table, 10))?
    }

    /// Returns all keys and values below a node.
    pub(super) fn rows(
        &mut self,
        at: NodePlace,
        key_bytes: Option<usize>,
        depth: usize,
    ) -> Option<Vec<Row>> {
        match self.node(at, key_bytes).filter(|_| depth <= DEPTH_MAX)? {
            TreeNode::Leaf(rows) => Some(rows),
            TreeNode::Branch { children, .. } => {
                let below =
                    children.into_iter().map(|child| self.rows(child, key_bytes, depth + 1));
                Some(below.collect::<Option<Vec<_>>>()?.concat())
            }
        }
    }

    /// Reads a node, unless it is damaged. Without `key_bytes`, keys differ in length.
    pub(super) fn node(
        &mut self,
        (page, order): NodePlace,
        key_bytes: Option<usize>,
    ) -> Option<TreeNode> {
        (order <= NODE_ORDER_MAX).then_some(())?;
        let mut node = vec![0; (PAGE_BYTES << order) as usize];
        self.file.read_exact_at(&mut node, page * PAGE_BYTES).ok()?;
        (self.is_intact)(page * PAGE_BYTES, &node).then_some(())?;
        let count = number(&node, 2, 2)? as usize;
        // Reads `count` items from `start` on. Without a `width`, their ends are listed at `ends`.
        let items = |ends: usize, width: Option<usize>, start: &mut usize| {
            let item = |n: usize| {
                let end =
                    width.map(|bytes| *start + bytes).or_else(|| offset(&node, ends + 4 * n))?;
                Some(node.get(std::mem::replace(start, end)..end)?.to_vec())
            };
            (0..count).map(item).collect::<Option<Vec<_>>>()
        };
        let key_ends_bytes = if key_bytes.is_some() { 0 } else { 4 * count };
        match node[0] {
            // Checksums of the children, their page numbers, the ends of the keys, keys.
            BRANCH => {
                let (links, ends) = (8 + 16 * (count + 1), 8 + 24 * (count + 1));
                let children = (0..=count).map(|n| self.locate(&node, links + 8 * n));
                let separators = items(ends, key_bytes, &mut (ends + key_ends_bytes))?;
                Some(TreeNode::Branch { children: children.collect::<Option<_>>()?, separators })
            }
            // The ends of the keys, the ends of the values, keys, values.
            LEAF if count > 0 => {
                let mut start = 4 + key_ends_bytes + 4 * count;
                let keys = items(4, key_bytes, &mut start)?;
                let values = items(4 + key_ends_bytes, None, &mut start)?;
                Some(TreeNode::Leaf(keys.into_iter().zip(values).collect()))
            }
            _ => None,
        }
    }
}

impl Allocation {
    pub(super) fn is_used(&self, page: u64) -> bool {
        page < self.end_page && !self.free.contains(page)
    }

    /// Returns `None` if the file is unreadable, or not as expected. No commit may be running.
    pub(super) fn read(file: &File, is_intact: IsIntact<'_>) -> Option<Self> {
        let mut header = [0; HEADER_BYTES];
        file.read_exact_at(&mut header, 0).ok()?;
        let flags = header[MAGIC.len()];
        let slot = selected_slot(&header);
        // Only after a two-phase commit does a recovery never return to the commit before.
        // Any further flag may mean that the commit is not on disk yet.
        let is_expected = header.starts_with(MAGIC)
            && flags & !(SECOND_SLOT | RECOVERY_REQUIRED) == TWO_PHASE_COMMIT
            && (number(&header, 12, 4)?, number(&header, 16, 4)?) == (PAGE_BYTES, 0)
            && slot[..3] == [FORMAT, 1, 1];
        if !is_expected {
            return None;
        }
        let region_pages = number(&header, 20, 4)?;
        let mut trees = TreeReader::new(file, is_intact, region_pages);
        let (user_root, system_root) = (trees.locate(slot, 8)?, trees.locate(slot, 40)?);
        let root = trees.table_root(system_root, ALLOCATOR_TABLE)?;
        let (mut all, mut transaction) =
            (Self { region_pages, user_root, ..Self::default() }, None);
        for (key, value) in trees.rows(root, Some(ALLOCATOR_KEY_BYTES), 0)? {
            match key[0] {
                REGION_KEY => all.add_region(1 + number(&key, 1, 4)? * region_pages, &value)?,
                TRANSACTION_KEY => transaction = number(&value, 0, 8),
                _ => {}
            }
        }
        let is_current = transaction? == number(slot, TRANSACTION_AT, 8)?;
        (is_current && !trees.located.iter().any(|page| all.free.contains(*page))).then_some(all)
    }

    /// Adds a buddy allocator. For each order, it has a bitmap in which 0 marks a free block.
    fn add_region(&mut self, first_page: u64, allocator: &[u8]) -> Option<()> {
        let (orders, pages) = (usize::from(*allocator.first()?) + 1, number(allocator, 4, 4)?);
        let (mut start, mut used) = (8 + 4 * orders, pages);
        for order in 0..orders {
            let end = offset(allocator, 8 + 4 * order)?;
            let bitmap = allocator.get(start..end)?;
            start = end;
            // The levels before the last one are only an index.
            let level = match offset(bitmap, 0)? {
                0 | 1 => bitmap.get(8..)?,
                height => bitmap.get(offset(bitmap, 4 * (height - 1))?..)?,
            };
            let block_pages = 1u64.checked_shl(order as u32)?;
            for block in 0..number(level, 0, 4)?.min(pages / block_pages) {
                if *level.get(4 + (block / 8) as usize)? & (1 << (block % 8)) == 0 {
                    let first = first_page + block * block_pages;
                    self.free.insert(first..first + block_pages);
                    used = used.checked_sub(block_pages)?;
                }
            }
        }
        self.used_pages += used;
        self.end_page = self.end_page.max(first_page + pages);
        Some(())
    }
}
