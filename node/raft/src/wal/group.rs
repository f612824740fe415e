//! The in-memory index of one raft group's log.
//!
//! An operation updates the index and enters the writer's queue under the group's lock. Entries are
//! therefore readable as soon as `append` returns, and the file has the same order.

use super::format::{EntryHeader, LogPos, MetaBody};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// The location of a payload on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loc {
    pub segment: u64,
    pub offset: u64,
}

/// One entry: its header, and where its payload is (memory, file, or both).
#[derive(Debug)]
pub struct Cell {
    pub header: EntryHeader,
    place: Mutex<Place>,
}

#[derive(Clone, Debug, Default)]
pub struct Place {
    /// Location on disk, once written.
    pub loc: Option<Loc>,
    /// In memory, until evicted.
    pub data: Option<Bytes>,
}

impl Cell {
    pub fn pending(header: EntryHeader, data: Bytes) -> Arc<Self> {
        Arc::new(Self { header, place: Mutex::new(Place { loc: None, data: Some(data) }) })
    }
    pub fn on_disk(header: EntryHeader, loc: Loc) -> Arc<Self> {
        Arc::new(Self { header, place: Mutex::new(Place { loc: Some(loc), data: None }) })
    }
    pub fn place(&self) -> Place {
        self.place.lock().clone()
    }
    pub fn set_loc(&self, loc: Loc) {
        self.place.lock().loc = Some(loc);
    }
    /// Forgets the copy in memory, if there is one in a file.
    pub fn evict(&self) {
        let mut p = self.place.lock();
        if p.loc.is_some() {
            p.data = None;
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogOrderError {
    #[error("group {group}: append at index {got}, the log continues at {expected}")]
    Gap { group: u32, got: u64, expected: u64 },
}

/// How far a group's log may be purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Floor {
    /// No state machine is attached, so any purge is allowed.
    Unbounded,
    /// Only up to what the attached state machine holds durably.
    Applied(Option<u64>),
}

impl Floor {
    fn allows(self, index: u64) -> bool {
        match self {
            Self::Unbounded => true,
            Self::Applied(a) => a.is_some_and(|a| index <= a),
        }
    }
}

#[derive(Debug)]
pub struct GroupLog {
    pub group: u32,
    entries: VecDeque<Arc<Cell>>,
    /// Entries up to here are hidden from readers.
    pub purged: Option<LogPos>,
    /// Entries up to here are also purged on disk. `floor` limits this.
    pub purged_on_disk: Option<LogPos>,
    pub floor: Floor,
    pub vote: Option<Vec<u8>>,
    pub committed: Option<LogPos>,
    /// Whether `committed` is newer than what is queued for the file.
    pub committed_dirty: bool,
    /// Segments that hold the newest vote, committed and purge records.
    pub meta_segments: [Option<u64>; 3],
    /// Operations submitted and not yet in the file.
    pub queued: usize,
    /// Queued truncations and purges. Their entries must stay on disk until they are written.
    pub cuts_queued: usize,
    /// Payload bytes of the entries on disk that are still needed.
    pub live_bytes: u64,
}

impl GroupLog {
    pub fn new(group: u32) -> Self {
        Self {
            group,
            entries: VecDeque::new(),
            purged: None,
            purged_on_disk: None,
            floor: Floor::Unbounded,
            vote: None,
            committed: None,
            committed_dirty: false,
            meta_segments: [None; 3],
            queued: 0,
            cuts_queued: 0,
            live_bytes: 0,
        }
    }

    pub fn meta(&self) -> MetaBody {
        MetaBody { vote: self.vote.clone(), committed: self.committed, purged: self.purged_on_disk }
    }

    /// Forgets the committed position unless the log has that entry. The leader repeats it.
    ///
    /// A record has the position that was newest when it was written, so it can precede the entry,
    /// and outlive it in a crash. An equal position implies an equal log up to there (Raft, §5.3).
    pub fn forget_commit_of_lost_entry(&mut self) {
        let mut stored = self.entries.iter().rev().map(|c| c.header.pos).chain(self.purged);
        self.committed = self.committed.filter(|committed| stored.any(|pos| pos == *committed));
    }

    fn next_index(&self) -> Option<u64> {
        self.entries.back().map(|c| c.header.pos.index + 1)
    }

    /// Position of the last entry, or of the last purged one.
    pub fn last(&self) -> Option<LogPos> {
        let last = self.entries.back().map(|c| c.header.pos);
        last.into_iter().chain(self.purged).max_by_key(|p| p.index)
    }

    /// Whether entries starting at `first` would continue the log.
    pub fn check_append(&self, first: u64) -> Result<(), LogOrderError> {
        match self.next_index() {
            Some(expected) if expected != first => {
                Err(LogOrderError::Gap { group: self.group, got: first, expected })
            }
            _ => Ok(()),
        }
    }

    /// Adds entries. They must continue the log.
    pub fn push(&mut self, cells: &[Arc<Cell>]) {
        for c in cells {
            self.live_bytes += u64::from(c.header.len);
            self.entries.push_back(c.clone());
        }
    }

    /// Removes the entries after `keep`, and returns whether there were any.
    pub fn truncate_after(&mut self, keep: Option<LogPos>) -> bool {
        let mut any = false;
        while let Some(c) = self.entries.back() {
            if keep.is_some_and(|k| c.header.pos.index <= k.index) {
                break;
            }
            self.live_bytes -= u64::from(c.header.len);
            self.entries.pop_back();
            any = true;
        }
        any
    }

    /// Hides entries up to `upto` from readers, and returns [`Self::purge_allowed`].
    pub fn purge(&mut self, upto: LogPos) -> Option<LogPos> {
        if self.purged.is_none_or(|p| p.index < upto.index) {
            self.purged = Some(upto);
        }
        self.purge_allowed()
    }

    /// Returns the pending purge, if the floor allows writing it to disk.
    pub fn purge_allowed(&self) -> Option<LogPos> {
        let p = self.purged?;
        let new = self.purged_on_disk.is_none_or(|d| d.index < p.index);
        (new && self.floor.allows(p.index)).then_some(p)
    }

    pub fn purge_on_disk(&mut self, upto: LogPos) {
        if self.purged_on_disk.is_none_or(|p| p.index < upto.index) {
            self.purged_on_disk = Some(upto);
        }
        if self.purged.is_none_or(|p| p.index < upto.index) {
            self.purged = Some(upto);
        }
        while let Some(c) = self.entries.front() {
            if c.header.pos.index > upto.index {
                break;
            }
            self.live_bytes -= u64::from(c.header.len);
            self.entries.pop_front();
        }
    }

    /// Readable entries with `start <= index < end`.
    pub fn range(&self, start: u64, end: u64) -> Vec<Arc<Cell>> {
        let start = self.purged.map_or(start, |p| start.max(p.index + 1));
        let Some(front) = self.entries.front().map(|c| c.header.pos.index) else {
            return Vec::new();
        };
        let from = usize::try_from(start.saturating_sub(front)).unwrap_or(usize::MAX);
        let to = usize::try_from(end.saturating_sub(front)).unwrap_or(usize::MAX);
        let to = to.min(self.entries.len());
        if end <= start || from >= to {
            return Vec::new();
        }
        self.entries.range(from..to).cloned().collect()
    }

    /// Every entry that the disk still has to keep.
    pub fn on_disk(&self) -> impl DoubleEndedIterator<Item = &Arc<Cell>> {
        self.entries.iter()
    }

    /// Oldest segment that holds a live entry; entries still queued count as `active`.
    pub fn oldest_entry_segment(&self, active: u64) -> u64 {
        self.entries.front().and_then(|c| c.place().loc).map_or(active, |l| l.segment)
    }

    /// Oldest segment with a current vote, committed or purge record.
    pub fn oldest_meta_segment(&self, active: u64) -> u64 {
        self.meta_segments.iter().flatten().copied().min().unwrap_or(active)
    }

    pub fn replay_entries(&mut self, cells: &[Arc<Cell>]) -> Result<(), LogOrderError> {
        if let Some(first) = cells.first() {
            self.check_append(first.header.pos.index)?;
        }
        self.push(cells);
        Ok(())
    }

    /// Replays a checkpoint: everything is replaced.
    pub fn replace(&mut self, meta: MetaBody, cells: &[Arc<Cell>]) {
        self.entries.clear();
        self.live_bytes = 0;
        self.set_meta(meta);
        self.push(cells);
    }

    pub fn set_meta(&mut self, meta: MetaBody) {
        self.vote = meta.vote;
        self.committed = meta.committed;
        if let Some(p) = meta.purged {
            self.purge_on_disk(p);
        }
    }
}
