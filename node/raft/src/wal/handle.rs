//! One group's handle to the log, used by raft's log store.

use super::error::{WalError, WriteCallback};
use super::format::{self, EntriesBody, EntryHeader, EntryKind, Kind, LogPos};
use super::group::{Cell, Floor, GroupLog};
use super::writer::{GroupSlot, Op};
use super::{Fatal, GroupId, QUEUE_BYTES_MAX, RECORD_BYTES_MAX, Shared, Wal};
use bytes::Bytes;

pub type NewEntry = (LogPos, EntryKind, Vec<u8>);

/// After the log has failed or closed, every write returns [`WalError::Stopped`].
#[derive(Clone)]
pub struct GroupWal {
    pub(super) wal: Wal,
    pub(super) id: GroupId,
    pub(super) slot: GroupSlot,
}

impl std::fmt::Debug for GroupWal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "GroupWal({})", self.id)
    }
}

impl GroupWal {
    fn shared(&self) -> &Shared {
        &self.wal.0.shared
    }

    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Waits while too much is queued for the disk.
    pub async fn ready(&self) {
        loop {
            let room = self.shared().room.notified();
            tokio::pin!(room);
            room.as_mut().enable();
            {
                let q = self.shared().queue.lock();
                if q.bytes < QUEUE_BYTES_MAX || q.failed.is_some() || q.closed {
                    return;
                }
            }
            room.await;
        }
    }

    /// Appends consecutive entries. They are readable at once, and durable when `done` runs.
    ///
    /// # Errors
    /// [`WalError::Order`] if they do not continue the log, or [`WalError::TooLarge`].
    pub fn append(&self, entries: Vec<NewEntry>, done: WriteCallback) -> Result<(), WalError> {
        let mut bodies = Vec::new();
        let mut body = EntriesBody::new(&[]);
        let payload_bytes: usize = entries.iter().map(|(_, _, payload)| payload.len()).sum();
        body.reserve(entries.len(), payload_bytes.min(RECORD_BYTES_MAX));
        for (pos, kind, payload) in &entries {
            if payload.len() > RECORD_BYTES_MAX {
                return Err(WalError::TooLarge { bytes: payload.len() });
            }
            if !body.is_empty() && body.len() + payload.len() > RECORD_BYTES_MAX {
                bodies.push(std::mem::replace(&mut body, EntriesBody::new(&[])));
            }
            body.push(*pos, *kind, payload);
        }
        bodies.push(body);
        let mut ops: Vec<Op> = bodies.into_iter().map(|b| entries_op(self.id, b)).collect();
        if let Some(last) = ops.last_mut() {
            last.done = Some(done);
        }
        let mut g = self.slot.lock();
        if let Some((first, ..)) = entries.first() {
            // The log was purged past its end, but the floor delayed that on disk. The new entries
            // cannot follow the old ones, so write the purge now.
            if let Some(p) = g.purged
                && g.check_append(first.index).is_err()
                && first.index == p.index + 1
            {
                self.purge_on_disk(&mut g, p)?;
            }
            g.check_append(first.index)?;
        }
        for op in ops {
            let cells: Vec<_> = op.cells.iter().map(|(c, _)| c.clone()).collect();
            self.shared().submit(&mut g, op)?;
            g.push(&cells);
        }
        Ok(())
    }

    /// Sets the vote; `done` is called when it is durable.
    pub fn set_vote(&self, vote: Vec<u8>, done: WriteCallback) -> Result<(), WalError> {
        let mut g = self.slot.lock();
        let op = Op::small(self.id, Kind::Vote, vote.clone(), Some(done));
        self.shared().submit(&mut g, op)?;
        g.vote = Some(vote);
        Ok(())
    }

    /// Notes the newest committed position. It becomes durable with what is written next.
    pub fn set_committed(&self, committed: Option<LogPos>) -> Result<(), WalError> {
        let mut g = self.slot.lock();
        if !g.committed_dirty {
            self.shared().submit(&mut g, Op::small(self.id, Kind::Committed, Vec::new(), None))?;
            g.committed_dirty = true;
        }
        g.committed = committed;
        Ok(())
    }

    /// Removes the entries after `keep`, and calls `done` when that is durable.
    ///
    /// Wait for it before installing a snapshot over the same indexes. Otherwise a crash could
    /// bring back entries that contradict the snapshot.
    pub fn truncate_after(
        &self,
        keep: Option<LogPos>,
        done: WriteCallback,
    ) -> Result<(), WalError> {
        let mut g = self.slot.lock();
        if g.range(keep.map_or(0, |k| k.index + 1), u64::MAX).is_empty() {
            drop(g);
            done(Ok(()));
            return Ok(());
        }
        let op = Op::small(self.id, Kind::Truncate, format::encode_body(&keep), Some(done));
        self.shared().submit(&mut g, op)?;
        g.truncate_after(keep);
        Ok(())
    }

    /// Removes entries up to `upto`. On disk, the purge waits until the floor allows it.
    pub fn purge(&self, upto: LogPos) -> Result<(), WalError> {
        let mut g = self.slot.lock();
        match g.purge(upto) {
            Some(p) => self.purge_on_disk(&mut g, p),
            None => Ok(()),
        }
    }

    /// Sets the index up to which the state machine is durable.
    pub fn set_floor(&self, floor: Floor) -> Result<(), WalError> {
        let mut g = self.slot.lock();
        g.floor = floor;
        match g.purge_allowed() {
            Some(p) => self.purge_on_disk(&mut g, p),
            None => Ok(()),
        }
    }

    fn purge_on_disk(&self, g: &mut GroupLog, upto: LogPos) -> Result<(), WalError> {
        let op = Op::small(self.id, Kind::Purge, format::encode_body(&upto), None);
        self.shared().submit(g, op)?;
        g.purge_on_disk(upto);
        Ok(())
    }

    pub fn vote(&self) -> Option<Vec<u8>> {
        self.slot.lock().vote.clone()
    }

    pub fn committed(&self) -> Option<LogPos> {
        self.slot.lock().committed
    }

    /// Positions of the last purged and of the last entry.
    pub fn bounds(&self) -> (Option<LogPos>, Option<LogPos>) {
        let g = self.slot.lock();
        (g.purged, g.last())
    }

    /// The handler for disk errors, which all groups share.
    pub fn fatal(&self) -> &Fatal {
        &self.shared().options.fatal
    }

    /// Payload bytes of the entries after the index `after`.
    pub fn bytes_after(&self, after: u64) -> u64 {
        let g = self.slot.lock();
        g.on_disk().filter(|c| c.header.pos.index > after).map(|c| u64::from(c.header.len)).sum()
    }

    /// Counts back from the index `last`, and returns the first entry beyond `bytes_max`.
    pub fn overflow(&self, last: u64, bytes_max: u64) -> Option<u64> {
        let g = self.slot.lock();
        if g.live_bytes <= bytes_max {
            return None;
        }
        let mut bytes = 0;
        g.on_disk().rev().filter(|c| c.header.pos.index <= last).find_map(|c| {
            bytes += u64::from(c.header.len);
            (bytes > bytes_max).then_some(c.header.pos.index)
        })
    }

    /// Whether all of `start..end` that the log holds is in memory.
    pub fn in_memory(&self, start: u64, end: u64) -> bool {
        self.slot.lock().range(start, end).iter().all(|c| c.place().data.is_some())
    }

    /// Reads the entries in `start..end`, up to `bytes_max` bytes but at least one.
    pub fn read(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<(EntryHeader, Bytes)>, WalError> {
        let cells = self.slot.lock().range(start, end);
        let mut out = Vec::with_capacity(cells.len());
        let mut bytes = 0;
        for c in cells {
            if !out.is_empty() && bytes + c.header.len as usize > bytes_max {
                break;
            }
            bytes += c.header.len as usize;
            out.push((c.header, self.shared().payload(&c)?));
        }
        Ok(out)
    }
}

fn entries_op(group: GroupId, body: EntriesBody) -> Op {
    let (bytes, headers) = body.finish(0);
    let crc = crc32fast::hash(&bytes);
    let bytes = Bytes::from(bytes);
    let cells = headers
        .into_iter()
        .map(|(h, at)| (Cell::pending(h, bytes.slice(at..at + h.len as usize)), at))
        .collect();
    Op { group, kind: Kind::Entries, body: bytes, crc, cells, done: None }
}
