//! Serves `quorate home backup` and `quorate home restore`. Any node can do so.

mod files;
mod restore;
mod served;
mod shards;
mod snapshot;
mod takeover;

use crate::error::Result;
use crate::forward::Home;
use crate::objects::replicas::{self, ChunkCheck};
use crate::operations::leader::Parts;
use files::{chunk_ref, sign, verify};
use quorate_core::crypto::blob::chunk_tag;
use quorate_core::types::codec;
use quorate_home::command::BackupStep;
use quorate_home::objects::ChunkRef;
use quorate_home::read;
use quorate_home::rows::ShardPhase;
use quorate_http::home_api::HomeError;
use quorate_platform::boxed;
use quorate_protocol::backup::{
    BackupRequest, ChunkName, MANIFEST_VERSION, Manifest, SnapshotRequest,
};
use quorate_protocol::binary::Binary;
use serde_json::{Value, json};
use std::sync::Arc;

pub(crate) use restore::update_drill_chat;

impl Home {
    /// Tells the shards that are still forming whether this home is new, or waits for a restore.
    #[boxed]
    pub async fn found(&self, awaits_restore: bool) -> Result<(), HomeError> {
        if self.parts.cx.has_phase(ShardPhase::Forming) {
            Box::pin(shards::commit_everywhere(self, &BackupStep::Found { awaits_restore }))
                .await?;
        }
        Ok(())
    }
}

/// The state of the backup routes on one node.
#[derive(Default)]
pub struct Backups {
    snapshot: snapshot::Slot,
}

impl Backups {
    #[boxed]
    pub async fn answer(&self, home: &Home, request: BackupRequest) -> Result<Value, HomeError> {
        let (snapshot, level) = (&self.snapshot, home.parts.cx.shards[0].group.feature_level());
        snapshot.keep_alive();
        takeover::admit(home, &request).await?;
        let first_ms = || {
            Ok::<_, HomeError>(
                home.parts.cx.shards[0].view(read::meta)?.backup.first_ms.unwrap_or(0),
            )
        };
        Ok(match request {
            BackupRequest::Begin { first_ms: of_target, reached_ms, purpose } => {
                snapshot::require_same_home(home, of_target).await?;
                snapshot::require_no_rollback(home, reached_ms)?;
                let (at_ms, shards) =
                    (snapshot.begin(home, purpose).await?, home.parts.cx.shards.len());
                json!(Manifest {
                    at_ms,
                    first_ms: first_ms()?,
                    shards: vec![Vec::new(); shards],
                    ..Manifest::default()
                })
            }
            BackupRequest::Newest => {
                shards::catch_up_with(home, 0).await?;
                json!(
                    home.parts.cx.shards[0].view(read::meta)?.backup.newest.map(|(at_ms, _)| at_ms)
                )
            }
            BackupRequest::Snapshot(begun_ms, request) => {
                let is_pruning = matches!(request, SnapshotRequest::IsNewest);
                snapshot::require_newest(home, begun_ms, is_pruning).await?;
                match request {
                    SnapshotRequest::Advance { since_ms, keep_ms } => {
                        json!(snapshot.advance(home, begun_ms, since_ms, keep_ms).await?)
                    }
                    SnapshotRequest::Index { of, after } => {
                        json!(snapshot.read(begun_ms, of, after, true).await?)
                    }
                    SnapshotRequest::Part { of, after } => {
                        json!(snapshot.read(begun_ms, of, after, false).await?)
                    }
                    SnapshotRequest::Sign(manifest) => {
                        let manifest = snapshot.approve(begun_ms, &manifest)?;
                        let manifest = Manifest { level, first_ms: first_ms()?, ..manifest };
                        json!(sign(
                            &home.parts.cx,
                            None,
                            codec::encode(MANIFEST_VERSION, &manifest)
                        )?)
                    }
                    SnapshotRequest::Complete(at_ms) => {
                        json!(snapshot.complete(home, begun_ms, at_ms).await?)
                    }
                    SnapshotRequest::IsNewest => Value::Null,
                }
            }
            BackupRequest::Chunk(name) => json!(Self::chunk(home, name).await?),
            BackupRequest::Verify(chunk, file, former) => {
                json!(verify(&home.parts.cx, chunk, &file, &former))
            }
            BackupRequest::Disable => {
                json!(shards::commit_everywhere(home, &BackupStep::Disable).await?)
            }
            BackupRequest::Takeover(request) => takeover::answer(home, request).await?,
            BackupRequest::Restore(backup_ms, request) => {
                restore::Restore { home, backup_ms }.answer(request, level).await?
            }
        })
    }

    /// A node that is behind does not know a new chunk either, so it catches up before it says yes.
    async fn is_deleted(home: &Home, chunk: &ChunkRef) -> Result<bool> {
        let shard = home.parts.cx.shard(&chunk.of.chat);
        if replicas::is_named(shard, chunk)? {
            return Ok(false);
        }
        shards::catch_up_with(home, shard.number).await?;
        Ok(!replicas::is_named(shard, chunk)?)
    }

    async fn chunk(home: &Home, name: ChunkName) -> Result<Option<Binary>> {
        let (Parts { cx, objects, .. }, chunk) = (&home.parts, chunk_ref(name));
        let shard = cx.shard(&name.chat);
        let check: ChunkCheck<Vec<u8>> =
            Arc::new(move |bytes| (chunk_tag(bytes) == Some(name.tag)).then(|| bytes.to_vec()));
        let bytes = match replicas::read_local(objects, chunk, &check).await {
            Some(bytes) => bytes,
            None if Self::is_deleted(home, &chunk).await? => return Ok(None),
            None => match replicas::fetch(objects, shard, chunk, &check).await? {
                Some((bytes, _)) => bytes,
                None if Self::is_deleted(home, &chunk).await? => return Ok(None),
                None => return Err(crate::objects::no_object(&chunk.of)),
            },
        };
        sign(cx, Some(name), bytes).map(Some)
    }
}
