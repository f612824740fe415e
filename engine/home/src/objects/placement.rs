//! Whether a shard's chunks are on the nodes' disks or in a bucket.
//!
//! ```text
//!   Disks ──▶ ToBucket ──▶ Bucket
//!     ▲         ▲  │         │
//!     │         │  ▼         │
//!   Emptying ◀─ ToDisks ◀────┘
//! ```
//!
//! New chunks go to the target from the start of a move, and the others are copied in order. The
//! source is emptied only after the last one. A chunk that was stored before the start is refused
//! after it, by its generation, so none appears behind the cursor.

use super::{BucketFolder, ChangePlacement, ChunkRef, CopyProgress, Placement};
use crate::command::Reply;
use crate::rows::{KvResult, table};
use quorate_core::types::kv::{Kv, KvRead};
pub use quorate_protocol::api::operator::PlacementPhase as Phase;

/// Where a chunk must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkPlace {
    Disks,
    Bucket,
    Either,
}

impl Placement {
    pub fn read(kv: &dyn KvRead) -> KvResult<Self> {
        Ok(table::PLACEMENT.get(kv, ())?.unwrap_or_default())
    }

    /// Returns the URL of the bucket that takes new chunks.
    pub fn target(&self) -> Option<&str> {
        matches!(self.phase, Phase::ToBucket | Phase::Bucket).then_some(self.folder.url.as_str())
    }

    /// Whether the bucket may have the only copy of a chunk.
    pub fn needs_bucket(&self) -> bool {
        !matches!(self.phase, Phase::Disks | Phase::Emptying)
    }

    pub fn place_of(&self, chunk: &ChunkRef) -> ChunkPlace {
        match self.phase {
            Phase::ToBucket | Phase::ToDisks if Some(*chunk) > self.progress.cursor => {
                ChunkPlace::Either
            }
            Phase::ToBucket | Phase::Bucket => ChunkPlace::Bucket,
            Phase::ToDisks | Phase::Emptying | Phase::Disks => ChunkPlace::Disks,
        }
    }

    /// Starts a move to a bucket, or to the disks. Changes nothing if that is the target already.
    pub fn start(&self, url: Option<&str>, random: [u8; 16]) -> Result<Self, String> {
        let (phase, folder) = match url {
            _ if url == self.target() => return Ok(self.clone()),
            None => (Phase::ToDisks, self.folder.clone()),
            Some(url) if !self.needs_bucket() => {
                (Phase::ToBucket, BucketFolder { url: url.to_owned(), id: random })
            }
            Some(url) if url == self.folder.url => (Phase::ToBucket, self.folder.clone()),
            Some(_) => {
                return Err(format!(
                    "objects are in {}; move them to the disks first",
                    self.folder.url
                ));
            }
        };
        let generation = self.generation.wrapping_add(1);
        Ok(Self { generation, phase, folder, progress: CopyProgress::default() })
    }

    /// Enters the next phase, once the current one has no work left.
    pub fn end_phase(&mut self) {
        self.phase = match self.phase {
            Phase::ToBucket | Phase::Bucket => Phase::Bucket,
            Phase::ToDisks => Phase::Emptying,
            Phase::Emptying | Phase::Disks => Phase::Disks,
        };
    }
}

impl ChangePlacement {
    pub(crate) fn apply(&self, kv: &mut dyn Kv) -> KvResult<Reply> {
        if Placement::read(kv)? != self.from {
            return Ok(Reply::invalid("another command changed the move meanwhile"));
        }
        table::PLACEMENT.put(kv, (), &self.to)?;
        Ok(Reply::Done)
    }
}
