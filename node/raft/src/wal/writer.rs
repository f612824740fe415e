//! The one thread that writes the log.
//!
//! It writes all queued records and syncs once (group commit). The order of steps matters:
//!
//! - Batch: records, fdatasync, acknowledgements, ledger.
//! - New segment: fdatasync of the old one, header, fdatasync, directory.
//! - Garbage collection: rewritten records, fdatasync, both ledger slots, fdatasync, removal.

use super::disk::DiskFile;
use super::error::{WalError, WriteCallback};
use super::format::{
    self, EntriesBody, Kind, LEDGER_SLOT_STRIDE_BYTES, Ledger, RECORD_HEADER_BYTES, RecordHeader,
    SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::group::{Cell, GroupLog, Loc};
use super::recovery::{LEDGER_FILE, segment_path};
use super::{GroupId, Shared};
use crate::planted;
use crate::space::Reservation;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::planted::{Fault, planted};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Bytes that are written before one fdatasync, at most.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Space is preallocated for this many batches of the size just written.
const AHEAD_BATCHES: u64 = 16;
/// For larger batches, writing every byte twice costs more than extending the file.
const AHEAD_BATCH_BYTES_MAX: usize = 64 << 10;
/// Above either limit for old segments, live entries are rewritten so that they can be deleted.
const PINNED_SEGMENTS_MAX: u64 = 3;
const PINNED_BYTES_MAX: u64 = 8 << 20;
/// Entries are rewritten only if that frees more than this many bytes for each byte that it writes.
const GARBAGE_FACTOR: u64 = 2;
/// Larger groups are not rewritten: they are busy enough to purge soon.
pub const CHECKPOINT_BYTES_MAX: u64 = 64 << 20;

/// Decides which groups to rewrite, from each one's oldest segment and live bytes.
///
/// Returns the segment before which all entries should move, and the bytes of those groups. An idle
/// group can pin many segments, and that is no reason to also rewrite a busy one.
pub(super) fn plan_rewrite(
    mut logs: Vec<(u64, u64)>,
    active: u64,
    segment_bytes: u64,
) -> (u64, u64) {
    logs.push((active, 0));
    logs.sort_unstable();
    let ((mut wanted, _), mut rewritten_bytes, mut further_bytes) = (logs[0], 0, 0);
    for (segment, live_bytes) in logs {
        if (segment - wanted) * segment_bytes > GARBAGE_FACTOR * further_bytes {
            wanted = segment;
            rewritten_bytes += std::mem::take(&mut further_bytes);
        }
        further_bytes += live_bytes;
    }
    (wanted, rewritten_bytes)
}

/// One record to be written.
pub struct Op {
    pub group: GroupId,
    pub kind: Kind,
    pub body: Bytes,
    /// CRC-32 of the body, computed by the submitter.
    pub crc: u32,
    /// Entries in it, with each payload's offset in the body.
    pub cells: Vec<(Arc<Cell>, usize)>,
    /// Without a callback, the record does not trigger a sync.
    pub done: Option<WriteCallback>,
}

impl Op {
    /// A record without entries.
    pub fn small(group: GroupId, kind: Kind, body: Vec<u8>, done: Option<WriteCallback>) -> Self {
        let crc = crc32fast::hash(&body);
        Self { group, kind, body: Bytes::from(body), crc, cells: Vec::new(), done }
    }
}

pub struct Writer {
    shared: Arc<Shared>,
    ledger_file: Arc<dyn DiskFile>,
    ledger_turn: u64,
    oldest: u64,
    active: u64,
    file: Arc<dyn DiskFile>,
    len: u64,
    /// Length of the active file: `len`, and the zeros written ahead.
    file_len: u64,
    next_seq: u64,
    durable: u64,
    /// Copies in memory, oldest first.
    cached: VecDeque<(Arc<Cell>, usize)>,
    cached_bytes: usize,
    collect_due: bool,
}

pub fn create_ledger(shared: &Shared) -> Result<(), WalError> {
    let path = shared.dir.join(LEDGER_FILE);
    let io = |e| WalError::io("create", &path, e);
    let file = shared.disk.create(&path).map_err(io)?;
    let l = Ledger { wal_id: shared.wal_id, durable: 0, oldest: 1, turn: 1 };
    file.write_all_at(&l.encode(), 0).map_err(io)?;
    file.write_all_at(&l.encode(), LEDGER_SLOT_STRIDE_BYTES).map_err(io)?;
    file.sync_data().map_err(io)?;
    shared.disk.sync_dir(&shared.dir).map_err(io)
}

/// The position at which recovery ended.
pub struct Start {
    pub ledger_turn: u64,
    pub oldest: u64,
    /// Newest segment, if there is one.
    pub active: Option<u64>,
    pub len: u64,
    pub next_seq: u64,
}

impl Writer {
    pub fn new(shared: Arc<Shared>, start: &Start) -> Result<Self, WalError> {
        let path = shared.dir.join(LEDGER_FILE);
        let ledger_file = shared.disk.open(&path).map_err(|e| WalError::io("open", &path, e))?;
        let (active, file, len) = match start.active.and_then(|n| Some((n, shared.file(n)?))) {
            Some((n, f)) => (n, f, start.len),
            None => {
                let f = create_segment(&shared, start.oldest, start.next_seq)?;
                (start.oldest, f, SEGMENT_HEADER_BYTES as u64)
            }
        };
        let mut w = Self {
            shared,
            ledger_file,
            ledger_turn: start.ledger_turn,
            oldest: start.oldest,
            active,
            file,
            len,
            file_len: len,
            next_seq: start.next_seq,
            durable: start.next_seq - 1,
            cached: VecDeque::new(),
            cached_bytes: 0,
            collect_due: true,
        };
        w.write_ledger(true)?;
        Ok(w)
    }

    /// Writes until the queue is closed and empty. The first failure ends it.
    pub fn run(mut self) {
        while let Some(batch) = self.shared.next_batch() {
            if self.turn(batch).is_err() {
                return;
            }
        }
        let end = self.sync().and_then(|()| self.trim());
        if let Err(e) = end.and_then(|()| self.write_ledger(true)) {
            self.shared.fail(&e);
        }
    }

    /// Writes as a task of a simulation, until the simulated process ends or a write fails.
    pub async fn run_as_task(mut self, simulator: &dyn quorate_platform::Simulator) {
        loop {
            simulator.wait_for_disk().await;
            let batch = self.shared.take_batch(self.shared.queue.lock());
            if batch.is_empty() {
                self.shared.queued.notified().await;
            } else if self.turn(batch).is_err() {
                return;
            }
        }
    }

    /// Writes one batch. After an error, the log and everything in its queue have failed.
    ///
    /// An empty batch tests the disk by syncing the ledger. A hung write to another file can block
    /// the threads that feed this log, and the watcher sees only this log's writes.
    fn turn(&mut self, mut batch: Vec<Op>) -> Result<(), WalError> {
        self.shared.turns.fetch_add(1, Ordering::AcqRel);
        let written = match batch.is_empty() {
            true => self.write_ledger(true),
            false => self.batch(&mut batch).and_then(|()| self.after_batch()),
        };
        if let Err(e) = written {
            self.shared.fail(&e);
            for done in batch.into_iter().chain(self.shared.drain()).filter_map(|op| op.done) {
                done(Err(e.clone()));
            }
            return Err(e);
        }
        self.shared.turns.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    fn batch(&mut self, batch: &mut [Op]) -> Result<(), WalError> {
        for op in batch.iter_mut().filter(|op| op.kind == Kind::Committed) {
            // The newest value at the time of writing: many updates, one record.
            let slot = self.shared.group_slot(op.group);
            let mut g = slot.lock();
            g.committed_dirty = false;
            op.body = Bytes::from(format::encode_body(&g.committed));
            op.crc = crc32fast::hash(&op.body);
        }
        let waited_for = batch.iter().any(|op| op.done.is_some());
        self.write(batch)?;
        if waited_for {
            self.sync()?;
        }
        let acks = batch.iter().filter(|op| op.done.is_some()).count() as u64;
        self.shared.count(|s| s.acks += acks);
        for op in batch.iter_mut() {
            if let Some(done) = op.done.take() {
                done(Ok(()));
            }
        }
        self.cache(batch);
        Ok(())
    }

    fn after_batch(&mut self) -> Result<(), WalError> {
        if self.durable + 1 == self.next_seq {
            self.write_ledger(false)?;
        }
        if self.len >= self.shared.options.segment_bytes {
            self.roll()?;
        }
        if self.collect_due {
            self.collect()?;
        }
        Ok(())
    }

    /// Writes `ops` at the end of the active segment without syncing.
    fn write(&mut self, ops: &[Op]) -> Result<(), WalError> {
        quorate_net::failpoint!("wal::write", |_| Err(WalError::io(
            "write",
            &segment_path(&self.shared.dir, self.active),
            std::io::Error::other("failpoint")
        )));
        let bytes: usize = ops.iter().map(|op| RECORD_HEADER_BYTES + op.body.len()).sum();
        let mut buf = Vec::with_capacity(bytes);
        let mut seq = self.next_seq;
        for op in ops {
            let header = RecordHeader {
                kind: op.kind,
                seq,
                durable: self.durable,
                group: op.group,
                len: op.body.len() as u32,
                body_crc: op.crc,
            };
            buf.extend_from_slice(&header.encode(&self.shared.wal_id, self.active));
            buf.extend_from_slice(&op.body);
            seq += 1;
        }
        let path = || segment_path(&self.shared.dir, self.active);
        self.file.write_all_at(&buf, self.len).map_err(|e| WalError::io("write", &path(), e))?;
        let mut at = self.len;
        for op in ops {
            at += RECORD_HEADER_BYTES as u64;
            self.record_location(op, at);
            at += op.body.len() as u64;
        }
        self.next_seq = seq;
        self.len = at;
        self.shared.count(|s| {
            s.records += ops.len() as u64;
            s.bytes += buf.len() as u64;
        });
        self.write_ahead(buf.len())
    }

    /// Preallocates zeros once the previous ones are used up. They are synced with the records.
    ///
    /// The amount follows the batch size, so that a full disk is noticed soon.
    fn write_ahead(&mut self, batch: usize) -> Result<(), WalError> {
        if self.len <= self.file_len {
            return Ok(());
        }
        if batch > AHEAD_BATCH_BYTES_MAX {
            self.file_len = self.len;
            return Ok(());
        }
        let options = &self.shared.options;
        let ahead = (batch as u64 * AHEAD_BATCHES).min(options.ahead_bytes);
        let to = (self.len + ahead).min(options.segment_bytes);
        self.file_len = self.len.max(to);
        // The cast is safe: the length is at most `ahead_bytes`.
        let zeros = vec![0; (self.file_len - self.len) as usize];
        self.file
            .write_all_at(&zeros, self.len)
            .map_err(|e| WalError::io("extend", &segment_path(&self.shared.dir, self.active), e))
    }

    /// Removes the zeros from a finished segment. Needs no sync, as recovery accepts them.
    fn trim(&mut self) -> Result<(), WalError> {
        if self.file_len > self.len {
            let path = || segment_path(&self.shared.dir, self.active);
            self.file.set_len(self.len).map_err(|e| WalError::io("trim", &path(), e))?;
            self.file_len = self.len;
        }
        Ok(())
    }

    /// Records where an operation was written.
    fn record_location(&mut self, op: &Op, body_at: u64) {
        let slot = self.shared.group_slot(op.group);
        let mut g = slot.lock();
        for (cell, at) in &op.cells {
            cell.set_loc(Loc { segment: self.active, offset: body_at + *at as u64 });
        }
        match op.kind {
            Kind::Vote => g.meta_segments[0] = Some(self.active),
            Kind::Committed => g.meta_segments[1] = Some(self.active),
            Kind::Purge => {
                g.meta_segments[2] = Some(self.active);
                self.collect_due = true;
            }
            Kind::Meta | Kind::Checkpoint => {
                g.meta_segments = [Some(self.active); 3];
                return;
            }
            Kind::Entries | Kind::Truncate => {}
        }
        g.queued -= 1;
        g.cuts_queued -= usize::from(op.kind.is_cut());
    }

    fn sync(&mut self) -> Result<(), WalError> {
        if self.durable + 1 == self.next_seq {
            return Ok(());
        }
        let path = || segment_path(&self.shared.dir, self.active);
        quorate_net::failpoint!("wal::sync", |_| Err(WalError::io(
            "sync",
            &path(),
            std::io::Error::other("failpoint")
        )));
        let began = std::time::Instant::now();
        planted::delay_sync();
        if !planted(Fault::SkipFsync) {
            self.file.sync_data().map_err(|e| WalError::io("sync", &path(), e))?;
        }
        metrics::histogram!("quorate_wal_fsync_seconds").record(began.elapsed());
        self.durable = self.next_seq - 1;
        self.shared.count(|s| s.syncs += 1);
        Ok(())
    }

    fn write_ledger(&mut self, both: bool) -> Result<(), WalError> {
        let io = |e| WalError::io("write", &self.shared.dir.join(LEDGER_FILE), e);
        for _ in 0..if both { 2 } else { 1 } {
            self.ledger_turn += 1;
            let l = Ledger {
                wal_id: self.shared.wal_id,
                durable: self.durable,
                oldest: self.oldest,
                turn: self.ledger_turn,
            };
            let at = (self.ledger_turn % 2) * LEDGER_SLOT_STRIDE_BYTES;
            self.ledger_file.write_all_at(&l.encode(), at).map_err(io)?;
            if both {
                self.ledger_file.sync_data().map_err(io)?;
            }
        }
        Ok(())
    }

    fn roll(&mut self) -> Result<(), WalError> {
        self.sync()?;
        self.trim()?;
        let next = self.active + 1;
        self.file = create_segment(&self.shared, next, self.next_seq)?;
        self.active = next;
        self.len = SEGMENT_HEADER_BYTES as u64;
        self.file_len = self.len;
        self.collect_due = true;
        Ok(())
    }

    fn cache(&mut self, batch: &[Op]) {
        for (cell, _) in batch.iter().flat_map(|op| &op.cells) {
            let len = cell.header.len as usize;
            self.cached_bytes += len;
            self.cached.push_back((cell.clone(), len));
        }
        while self.cached_bytes > self.shared.options.cache_bytes {
            let Some((cell, len)) = self.cached.pop_front() else {
                break;
            };
            cell.evict();
            self.cached_bytes -= len;
        }
    }

    /// Deletes old segments, after rewriting the few records that are still needed.
    fn collect(&mut self) -> Result<(), WalError> {
        self.collect_due = false;
        if self.oldest == self.active {
            return Ok(());
        }
        let groups = self.shared.all_groups();
        let (active, segment_bytes) = (self.active, self.shared.options.segment_bytes);
        let logs = groups.iter().map(|(_, slot)| {
            let g = slot.lock();
            (g.oldest_entry_segment(active), g.live_bytes)
        });
        let (wanted, rewritten_bytes) = plan_rewrite(logs.collect(), active, segment_bytes);
        let old = active - self.oldest;
        let over_limit = old > PINNED_SEGMENTS_MAX || old * segment_bytes > PINNED_BYTES_MAX;
        let worthwhile = over_limit && wanted > self.oldest;
        let space =
            worthwhile.then(|| Reservation::new(&self.shared.dir, rewritten_bytes)).flatten();
        let mut target = active;
        let (mut move_all, mut move_meta) = (Vec::new(), Vec::new());
        for (id, slot) in groups {
            let g = slot.lock();
            // A truncation or purge is not written yet, so recovery would still need its entries.
            // Try again after the next batch.
            if g.cuts_queued != 0 {
                self.collect_due = true;
                return Ok(());
            }
            let e = g.oldest_entry_segment(active);
            if e < active {
                let rewrite = space.is_some() && e < wanted && g.live_bytes <= CHECKPOINT_BYTES_MAX;
                if rewrite && g.queued == 0 {
                    move_all.push((id, e));
                } else {
                    target = target.min(e);
                    // The group has queued operations. Retry in the next round.
                    self.collect_due |= rewrite;
                }
            }
            move_meta.push((id, g.oldest_meta_segment(active)));
        }
        if target <= self.oldest {
            return Ok(());
        }
        // Rewrite only records that would keep a segment from being deleted.
        move_all.retain(|(_, e)| *e < target);
        move_meta.retain(|(id, m)| *m < target && !move_all.iter().any(|(i, _)| i == id));
        for (id, _) in &move_all {
            if !self.move_group(*id)? {
                self.collect_due = true;
                return Ok(());
            }
        }
        for (id, _) in &move_meta {
            let slot = self.shared.group_slot(*id);
            let meta = slot.lock().meta();
            let op = Op::small(*id, Kind::Meta, format::encode_body(&meta), None);
            self.write(&[op])?;
        }
        self.sync()?;
        self.remove_below(target)
    }

    /// Writes a checkpoint of a group. Returns false if it has queued operations.
    fn move_group(&mut self, id: GroupId) -> Result<bool, WalError> {
        let slot = self.shared.group_slot(id);
        // Operations submitted after this lock is released follow the checkpoint in the file, so a
        // replay gives the same log.
        let (prefix, cells) = {
            let g = slot.lock();
            if g.queued != 0 {
                return Ok(false);
            }
            let cells: Vec<_> = g.on_disk().cloned().collect();
            (format::encode_checkpoint_prefix(&g.meta()), cells)
        };
        let mut body = EntriesBody::new(&prefix);
        for c in &cells {
            body.push(c.header.pos, c.header.kind, &self.shared.payload(c)?);
        }
        let (bytes, headers) = body.finish(prefix.len());
        let crc = crc32fast::hash(&bytes);
        let cells = cells.into_iter().zip(headers).map(|(c, (_, at))| (c, at)).collect();
        let op = Op {
            group: id,
            kind: Kind::Checkpoint,
            body: Bytes::from(bytes),
            crc,
            cells,
            done: None,
        };
        self.write(&[op])?;
        Ok(true)
    }

    fn remove_below(&mut self, target: u64) -> Result<(), WalError> {
        let from = self.oldest;
        self.oldest = target;
        self.write_ledger(true)?;
        for n in from..target {
            let path = segment_path(&self.shared.dir, n);
            self.shared.forget_file(n);
            self.shared.disk.remove(&path).map_err(|e| WalError::io("remove", &path, e))?;
        }
        let dir = &self.shared.dir;
        self.shared.disk.sync_dir(dir).map_err(|e| WalError::io("sync", dir, e))?;
        self.shared.count(|s| s.segments_removed += target - from);
        Ok(())
    }
}

fn create_segment(
    shared: &Shared,
    number: u64,
    first_seq: u64,
) -> Result<Arc<dyn DiskFile>, WalError> {
    let path = segment_path(&shared.dir, number);
    let io = |e| WalError::io("create", &path, e);
    quorate_net::failpoint!("wal::segment", |_| Err(io(std::io::Error::other("failpoint"))));
    let header =
        SegmentHeader { segment: number, first_seq, durable: first_seq - 1, wal_id: shared.wal_id };
    let file = shared.disk.create(&path).map_err(io)?;
    file.write_all_at(&header.encode(), 0).map_err(io)?;
    file.sync_data().map_err(io)?;
    shared.disk.sync_dir(&shared.dir).map_err(io)?;
    shared.add_file(number, file.clone());
    Ok(file)
}

pub type GroupSlot = Arc<Mutex<GroupLog>>;
