//! openraft's log storage on the node's write-ahead log.
//!
//! Votes, truncations and appends complete only when they are durable. Committed positions and
//! purges are synced with the next write. That is safe: the leader repeats a lost committed
//! position, and a lost purge only leaves extra entries.

use crate::plain::{PlainMembers, PlainVote, to_log_id, to_pos};
use crate::planted;
use crate::wal::{EntryHeader, EntryKind, GroupWal, LogPos, WalError};
use crate::{Command, Entry, LeaderId, LogId, TypeConfig, Vote};
use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use quorate_core::planted::{Fault, planted};
use quorate_core::types::codec;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tokio::sync::Notify;

/// Version byte of votes and entry payloads in the log.
const PAYLOAD_VERSION: u8 = 1;
/// Payload bytes that one limited read returns at most.
pub const READ_BYTES_MAX: usize = 4 << 20;
/// The codec's limit, less room for framing.
pub const COMMAND_BYTES_MAX: usize = codec::DECODE_BYTES_MAX - 1024;

/// The log of one raft group.
#[derive(Clone, Debug)]
pub struct LogStore {
    wal: GroupWal,
    appended: Arc<Notify>,
}

fn decode_entry((header, bytes): (EntryHeader, Bytes)) -> io::Result<Entry> {
    let payload = match header.kind {
        // Commands are stored without further encoding.
        EntryKind::Command => EntryPayload::Normal(Command(bytes.to_vec())),
        EntryKind::Blank => EntryPayload::Blank,
        EntryKind::Membership => {
            let members: PlainMembers = codec::decode("membership entry", PAYLOAD_VERSION, &bytes)
                .map_err(io::Error::other)?;
            EntryPayload::Membership(members.try_into()?)
        }
    };
    Ok(openraft::Entry { log_id: to_log_id(header.pos), payload })
}

fn encode_entry(e: Entry) -> io::Result<(LogPos, EntryKind, Vec<u8>)> {
    let pos = to_pos(e.log_id);
    let (kind, bytes) = match e.payload {
        EntryPayload::Blank => (EntryKind::Blank, Vec::new()),
        EntryPayload::Normal(c) => (EntryKind::Command, c.0),
        EntryPayload::Membership(m) => {
            (EntryKind::Membership, codec::encode(PAYLOAD_VERSION, &PlainMembers::from(&m)))
        }
    };
    if bytes.len() > COMMAND_BYTES_MAX {
        return Err(WalError::TooLarge { bytes: bytes.len() }.into());
    }
    Ok((pos, kind, bytes))
}

/// Submits a write and waits until it is durable.
async fn durably(
    submit: impl FnOnce(crate::wal::WriteCallback) -> Result<(), WalError>,
) -> io::Result<()> {
    let (tx, rx) = tokio::sync::oneshot::channel();
    submit(Box::new(move |result| drop(tx.send(result))))?;
    Ok(rx.await.map_err(|_| WalError::Stopped("the writer ended".into()))??)
}

impl LogStore {
    pub fn new(wal: GroupWal) -> Self {
        Self { wal, appended: Arc::default() }
    }

    pub fn wal(&self) -> &GroupWal {
        &self.wal
    }

    pub fn vote(&self) -> io::Result<Option<Vote>> {
        let Some(bytes) = self.wal.vote() else { return Ok(None) };
        let vote: PlainVote =
            codec::decode("vote", PAYLOAD_VERSION, &bytes).map_err(io::Error::other)?;
        Ok(Some(vote.into()))
    }

    /// Returns the newest leader that this node followed or voted for, even if not yet durably.
    pub fn voted_for(&self) -> Option<LeaderId> {
        // An unreadable vote has already stopped the group.
        Some(self.vote().ok()??.leader_id)
    }

    /// Waits until the last entry satisfies `is_enough`. It need not be durable yet.
    pub(crate) async fn wait_for_end(&self, is_enough: impl Fn(Option<LogId>) -> bool) {
        loop {
            let appended = self.appended.notified();
            if is_enough(self.wal.bounds().1.map(to_log_id)) {
                return;
            }
            appended.await;
        }
    }

    async fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let read = move |wal: &GroupWal| -> io::Result<Vec<Entry>> {
            wal.read(start, end, bytes_max)?.into_iter().map(decode_entry).collect()
        };
        if self.wal.in_memory(start, end) {
            return read(&self.wal);
        }
        let wal = self.wal.clone();
        quorate_platform::spawn_blocking(move || read(&wal)).await.map_err(io::Error::other)?
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(i) => *i,
            Bound::Excluded(i) => i.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(i) => i.saturating_add(1),
            Bound::Excluded(i) => *i,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start, end, usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.vote()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, READ_BYTES_MAX).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (purged, last) = self.wal.bounds();
        Ok(LogState { last_purged_log_id: purged.map(to_log_id), last_log_id: last.map(to_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if planted(Fault::VoteNotKept) {
            return Ok(());
        }
        let bytes = codec::encode(PAYLOAD_VERSION, &PlainVote::from(*vote));
        durably(|done| self.wal.set_vote(bytes, done)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        Ok(self.wal.set_committed(committed.map(to_pos))?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.wal.committed().map(to_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(encode_entry).collect::<io::Result<Vec<_>>>()?;
        self.wal.ready().await;
        let done = Box::new(move |r: Result<(), WalError>| {
            callback.io_completed(r.map_err(io::Error::from));
        });
        self.wal.append(entries, planted::report_early(done))?;
        self.appended.notify_waiters();
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        durably(|done| self.wal.truncate_after(last_log_id.map(to_pos), done)).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        Ok(self.wal.purge(to_pos(log_id))?)
    }
}
