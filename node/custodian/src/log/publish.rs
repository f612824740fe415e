//! Publishes the log: signed checkpoints, tiles and disclosed fields.
//!
//! Each node signs its own applied state on demand, so releases never wait for this. All nodes apply the
//! same log and Ed25519 is deterministic, so their signatures never conflict. A lagging node just
//! publishes a smaller tree.

use crate::consensus::submit::Replica;
use crate::consensus::{RequestResult, busy, invalid};
use crate::signing::Signing;
use crate::trust::approved::Trust;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_http::audit::{AuditError, AuditResult};
use quorate_log::publish::{
    Checkpoint, Note, PathHashes, Tile, TileKind, WIDTH, encode_bundle, log_name, tile_hashes,
};
use quorate_log::{Log, NodeRows, entry_bytes};
use quorate_protocol::peer::{KEYS_PER_REQUEST_MAX, LogProof};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Full tiles kept in memory, 8 KiB each.
const TILES_KEPT_MAX: usize = 1_024;

pub(crate) struct SignedCheckpoint {
    pub checkpoint: Checkpoint,
    /// Signed by the log key.
    pub note: Note,
}

/// Signs checkpoints of the log, and serves its tiles and proofs.
pub(crate) struct Publisher {
    pub signing: Arc<Signing>,
    pub replica: Arc<Replica>,
    pub trust: Arc<Trust>,
    pub newest: RwLock<Option<Arc<SignedCheckpoint>>>,
    pub full: Mutex<BTreeMap<Tile, Bytes>>,
}

impl Publisher {
    /// Returns the newest checkpoint, signing a new one if the log has grown.
    pub(crate) fn publish(&self) -> Result<Arc<SignedCheckpoint>, KvError> {
        let (log, lost) =
            self.replica.view(|kv| Ok((Log::load(kv)?, quorate_custody::lost(kv)?)))?;
        let known = self.newest.read().clone();
        if let Some(known) = known.filter(|h| h.checkpoint.size >= log.size()) {
            return Ok(known);
        }
        let name = log_name(&self.replica.place.deployment, &self.replica.place.custodian);
        let checkpoint = Checkpoint::new(&name, log.size(), log.root())
            .reopened_at(lost.and_then(|lost| lost.reopened_ms));
        let mut note = checkpoint.to_note().map_err(|e| KvError(e.to_string()))?;
        let line = note.sign(&name, &self.signing.keys()?.log);
        note.add(line).map_err(|e| KvError(e.to_string()))?;
        let published = Arc::new(SignedCheckpoint { checkpoint, note });
        let mut newest = self.newest.write();
        let size = |h: &Arc<SignedCheckpoint>| h.checkpoint.size;
        if newest.as_ref().is_none_or(|h| size(h) < size(&published)) {
            *newest = Some(published.clone());
        }
        Ok(newest.clone().unwrap_or(published))
    }

    pub(crate) async fn tile_bytes(&self, tile: Tile) -> AuditResult<Bytes> {
        let size = self.publish().map_err(unavailable)?.checkpoint.size;
        if !tile.fits(size) {
            return Err(AuditError::Unknown(format!(
                "{tile} is not in the tree of {size} entries"
            )));
        }
        if let Some(bytes) = self.full.lock().get(&tile) {
            return Ok(bytes.clone());
        }
        if tile.kind == TileKind::Entries {
            self.require_not_pruned(tile.start())?;
        }
        let bytes = self.blocking(move |kv| read_tile(kv, &tile)).await?;
        // Entry bundles are large and rarely requested, so they are not cached.
        if tile.width == WIDTH && tile.kind != TileKind::Entries {
            let mut full = self.full.lock();
            if full.len() >= TILES_KEPT_MAX {
                // Evicts the oldest tile of the lowest level.
                full.pop_first();
            }
            full.insert(tile, bytes.clone());
        }
        Ok(bytes)
    }

    /// Proves the inclusion of `entries` in the newest cosigned checkpoint.
    pub(crate) async fn log_proof(&self, entries: Vec<u64>) -> RequestResult<Option<LogProof>> {
        if entries.len() > KEYS_PER_REQUEST_MAX {
            let n = entries.len();
            return Err(invalid(format!("{n} entries, at most {KEYS_PER_REQUEST_MAX} per proof")));
        }
        let alone = self.trust.directory.custodians().is_empty();
        let plain = alone.then(|| self.publish()).transpose()?;
        let read = move |kv: &dyn KvRead| {
            let cosigned = quorate_custody::cosigned(kv)?.map(|row| (row.note, row.size));
            let plain = plain.map(|h| (h.note.to_string(), h.checkpoint.size));
            let Some((note, size)) = plain.or(cosigned) else {
                return Ok(None);
            };
            let there = entries.iter().copied().filter(|entry| *entry < size);
            let hashes = PathHashes::of(&NodeRows(kv), there, size);
            let hashes = hashes.map_err(|e| KvError(e.to_string()))?;
            Ok(Some(LogProof { note, hashes }))
        };
        self.blocking(read).await.map_err(busy)
    }

    /// Runs a slow read on a blocking thread.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn KvRead) -> Result<T, KvError> + Send + 'static,
    ) -> AuditResult<T> {
        let replica = self.replica.clone();
        let work = quorate_net::platform::spawn_blocking(move || replica.view(read));
        let done = work.await.map_err(|e| AuditError::Unavailable(e.to_string()))?;
        done.map_err(unavailable)
    }

    /// Fails if entry `first` was pruned.
    pub(crate) fn require_not_pruned(&self, first: u64) -> AuditResult<()> {
        let pruned = self.replica.view(quorate_custody::pruned);
        let pruned = pruned.map_err(|e| AuditError::Unavailable(e.to_string()))?;
        let Some(row) = pruned.filter(|p| first < p.kept_from) else {
            return Ok(());
        };
        Err(AuditError::Pruned(format!(
            "the entries before {} were pruned, after {} had signed an audit of the first {}; their hashes remain, so proofs are still valid",
            row.kept_from, row.audit.name, row.audit.checkpoint.size
        )))
    }
}

pub(crate) fn unavailable(e: KvError) -> AuditError {
    AuditError::Unavailable(e.to_string())
}

fn read_tile(kv: &dyn KvRead, tile: &Tile) -> Result<Bytes, KvError> {
    if tile.kind != TileKind::Entries {
        let hashes = tile_hashes(&NodeRows(kv), tile).map_err(|e| KvError(e.to_string()))?;
        return Ok(hashes.into());
    }
    let one = |index: u64| {
        entry_bytes(kv, index)?.ok_or_else(|| KvError(format!("entry {index} is missing")))
    };
    let range = tile.start()..tile.start() + u64::from(tile.width);
    let entries = range.map(one).collect::<Result<Vec<_>, _>>()?;
    Ok(encode_bundle(entries.iter().map(Vec::as_slice)).into())
}
