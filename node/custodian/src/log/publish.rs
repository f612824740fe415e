//! Publishes the log: signed checkpoints, tiles and disclosed fields.
//!
//! Each node signs its own applied state on demand, so releases never wait for this. All nodes apply the
//! same log and Ed25519 is deterministic, so their signatures never conflict. A lagging node just
//! publishes a smaller tree.

use crate::consensus::{RequestResult, busy, invalid};
use crate::custodian::Custodian;
use crate::task_state::SignedCheckpoint;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_authz::auditor::{AuditorContext, AuditorRefusal, AuditorToken, decide_auditor};
use quorate_authz::envelope::Envelope;
use quorate_core::types::AuditorId;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_custody::{PossessionAnswer, PossessionRequest};
use quorate_http::audit::{AuditApi, AuditError, AuditResult};
use quorate_http::registry::RegistryResult;
use quorate_log::publish::{
    Checkpoint, PathHashes, Tile, TileKind, WIDTH, WitnessRefusal, encode_bundle, log_name,
    tile_hashes,
};
use quorate_log::{Log, NodeRows, entry_bytes, openings};
use quorate_protocol::api::audit::{BundleOpenings, EntryOpenings, SubmittedOrders};
use quorate_protocol::api::registry::AccountTip;
use quorate_protocol::peer::{KEYS_PER_REQUEST_MAX, LogProof};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Full tiles kept in memory, 8 KiB each.
const TILES_KEPT_MAX: usize = 1_024;

impl Custodian {
    /// Returns the newest checkpoint, signing a new one if the log has grown.
    pub(crate) fn publish(&self) -> Result<Arc<SignedCheckpoint>, KvError> {
        let (log, lost) = self.view(|kv| Ok((Log::load(kv)?, quorate_custody::lost(kv)?)))?;
        let known = self.0.publisher.head.read().clone();
        if let Some(known) = known.filter(|h| h.checkpoint.size >= log.size()) {
            return Ok(known);
        }
        let name = log_name(&self.0.place.deployment, &self.0.place.custodian);
        let checkpoint = Checkpoint::new(&name, log.size(), log.root())
            .reopened_at(lost.and_then(|lost| lost.reopened_ms));
        let mut note = checkpoint.to_note().map_err(|e| KvError(e.to_string()))?;
        let line = note.sign(&name, &self.0.signing.log);
        note.add(line).map_err(|e| KvError(e.to_string()))?;
        let head = Arc::new(SignedCheckpoint { checkpoint, note });
        let mut newest = self.0.publisher.head.write();
        let size = |h: &Arc<SignedCheckpoint>| h.checkpoint.size;
        if newest.as_ref().is_none_or(|h| size(h) < size(&head)) {
            *newest = Some(head.clone());
        }
        Ok(newest.clone().unwrap_or(head))
    }

    async fn tile_bytes(&self, tile: Tile) -> AuditResult<Bytes> {
        let size = self.publish().map_err(unavailable)?.checkpoint.size;
        if !tile.fits(size) {
            return Err(AuditError::Unknown(format!(
                "{tile} is not in the tree of {size} entries"
            )));
        }
        if let Some(bytes) = self.0.publisher.full.lock().get(&tile) {
            return Ok(bytes.clone());
        }
        if tile.kind == TileKind::Entries {
            self.require_not_pruned(tile.start())?;
        }
        let bytes = self.blocking(move |kv| read_tile(kv, &tile)).await?;
        // Entry bundles are large and rarely requested, so they are not cached.
        if tile.width == WIDTH && tile.kind != TileKind::Entries {
            let mut full = self.0.publisher.full.lock();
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
        let alone = self.0.trust_directory.custodians().is_empty();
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
    async fn blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn KvRead) -> Result<T, KvError> + Send + 'static,
    ) -> AuditResult<T> {
        let this = self.clone();
        let work = quorate_net::platform::spawn_blocking(move || this.view(read));
        let done = work.await.map_err(|e| AuditError::Unavailable(e.to_string()))?;
        done.map_err(unavailable)
    }
}

fn unavailable(e: KvError) -> AuditError {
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

impl AuditApi for Custodian {
    fn revocation(&self, statement: Envelope) -> BoxFuture<'_, RegistryResult<AccountTip>> {
        Box::pin(self.submit_restriction(statement))
    }

    fn checkpoint(&self) -> BoxFuture<'_, AuditResult<String>> {
        Box::pin(async move {
            // After a power cut, an only node applies its last entries again when it elects itself.
            // A smaller tree would look like a rollback. A locked node does not stand for election.
            if self.0.open.load(Ordering::Acquire) && self.0.consensus.voters().len() == 1 {
                let applied = self.0.consensus.read_index().await;
                applied.map_err(|e| AuditError::Unavailable(e.to_string()))?;
            }
            self.served_checkpoint().await.map_err(unavailable)
        })
    }

    fn add_checkpoint(
        &self,
        body: Bytes,
    ) -> BoxFuture<'_, AuditResult<Result<String, WitnessRefusal>>> {
        Box::pin(async move {
            let answer = self.add_checkpoint_anywhere(body.into()).await;
            answer.map_err(|e| AuditError::Unavailable(e.to_string()))
        })
    }

    fn witnessed(&self, log: String) -> BoxFuture<'_, AuditResult<Option<String>>> {
        Box::pin(async move {
            self.confirm_witnessed(&log).await.map_err(|e| AuditError::Unavailable(e.to_string()))
        })
    }

    fn admits(&self, token: &str) -> AuditResult<Result<AuditorId, AuditorRefusal>> {
        let token = match AuditorToken::parse(token) {
            Ok(token) => token,
            Err(why) => return Ok(Err(why)),
        };
        let (admitted, now_ms) = self
            .view(|kv| {
                let now_ms = Log::load(kv)?.time_for(self.now());
                Ok((quorate_custody::auditor(kv, token.auditor())?, now_ms))
            })
            .map_err(unavailable)?;
        let shown = AuditorContext {
            deployment: &self.0.place.deployment,
            custodian: &self.0.place.custodian,
            admitted: admitted.as_ref(),
            now_ms,
        };
        Ok(decide_auditor(&token, &shown).map(|()| *token.auditor()))
    }

    fn possession(
        &self,
        token: String,
        asked: PossessionRequest,
    ) -> BoxFuture<'_, AuditResult<Result<PossessionAnswer, AuditorRefusal>>> {
        Box::pin(async move { self.possession(&token, asked).await })
    }

    fn tile(&self, tile: Tile) -> BoxFuture<'_, AuditResult<Bytes>> {
        Box::pin(self.tile_bytes(tile))
    }

    fn openings(&self, bundle: u64) -> BoxFuture<'_, AuditResult<BundleOpenings>> {
        Box::pin(async move {
            let size = self.publish().map_err(unavailable)?.checkpoint.size;
            let from = bundle.saturating_mul(WIDTH.into());
            if from >= size {
                return Err(AuditError::Unknown(format!(
                    "bundle {bundle} is not in the tree of {size} entries"
                )));
            }
            self.require_not_pruned(from)?;
            let to = size.min(from + u64::from(WIDTH));
            let read = move |kv: &dyn KvRead| {
                let mut out = Vec::new();
                for entry in from..to {
                    let openings = openings(kv, entry)?;
                    if !openings.is_empty() {
                        out.push(EntryOpenings { entry, openings });
                    }
                }
                Ok(out)
            };
            let entries = self.blocking(read).await?;
            Ok(BundleOpenings { entries })
        })
    }

    fn audit_signed(&self, note: String) -> BoxFuture<'_, AuditResult<()>> {
        Box::pin(self.audit_signed_anywhere(note))
    }

    fn orders(&self) -> AuditResult<SubmittedOrders> {
        let orders = self.view(quorate_custody::orders).map_err(unavailable)?;
        Ok(SubmittedOrders { orders: orders.into_iter().map(|o| o.envelope).collect() })
    }
}
