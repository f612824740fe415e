//! Serves `quorate home backup` and `quorate home restore`. Any node can do so.

mod files;
mod restore;
mod shards;
mod snapshot;
mod takeover;

use crate::error::Result;
use crate::forward::Home;
use crate::objects::replicas::{self, ChunkCheck};
use files::{chunk_ref, sign, verify};
use quorate_core::crypto::blob::chunk_tag;
use quorate_core::types::codec;
use quorate_home::command::BackupStep;
use quorate_home::read;
use quorate_http::home_api::HomeError;
use quorate_protocol::backup::{
    BACKUP_VERSION, BackupRequest, Binary, ChunkName, Manifest, SnapshotRequest,
};
use serde_json::{Value, json};
use std::sync::Arc;

/// The state of the backup routes on one node.
#[derive(Default)]
pub struct Backups {
    snapshot: snapshot::Slot,
}

impl Backups {
    pub async fn answer(&self, home: &Home, request: BackupRequest) -> Result<Value, HomeError> {
        let (snapshot, level) = (&self.snapshot, home.parts.shards[0].feature_level());
        snapshot.keep_alive();
        takeover::admit(home, &request).await?;
        let first_ms = || {
            Ok::<_, HomeError>(home.parts.shards[0].view(read::meta)?.backup.first_ms.unwrap_or(0))
        };
        Ok(match request {
            BackupRequest::Begin { first_ms: of_target } => {
                snapshot::require_same_home(home, of_target).await?;
                let (at_ms, shards) = (snapshot.begin(home).await?, home.parts.shards.len());
                json!(Manifest {
                    at_ms,
                    first_ms: first_ms()?,
                    shards: vec![Vec::new(); shards],
                    ..Manifest::default()
                })
            }
            BackupRequest::Snapshot(at_ms, request) => {
                snapshot::require_newest(&home.parts, at_ms)?;
                match request {
                    SnapshotRequest::Index { shard, after } => {
                        json!(snapshot.read(at_ms, shard, after, true).await?)
                    }
                    SnapshotRequest::Part { shard, after } => {
                        json!(snapshot.read(at_ms, shard, after, false).await?)
                    }
                    SnapshotRequest::Sign(manifest) => {
                        let manifest = Manifest { level, at_ms, first_ms: first_ms()?, ..manifest };
                        json!(sign(&home.parts, None, codec::encode(BACKUP_VERSION, &manifest))?)
                    }
                    SnapshotRequest::Complete => json!(snapshot.complete(home, at_ms).await?),
                    SnapshotRequest::IsNewest => Value::Null,
                }
            }
            BackupRequest::Chunk(name) => json!(Self::chunk(home, name).await?),
            BackupRequest::Verify(chunk, file, former) => {
                json!(verify(&home.parts, chunk, &file, &former))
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

    async fn chunk(home: &Home, name: ChunkName) -> Result<Option<Binary>> {
        let (cx, chunk) = (&home.parts.objects, chunk_ref(name));
        let shard = cx.shard(&name.chat);
        let check: ChunkCheck<Vec<u8>> =
            Arc::new(move |bytes| (chunk_tag(bytes) == Some(name.tag)).then(|| bytes.to_vec()));
        let bytes = match replicas::read_local(cx, chunk, &check).await {
            Some(bytes) => bytes,
            None if shard.view(|kv| read::tag(kv, &chunk.of, name.index))? != Some(name.tag) => {
                return Ok(None);
            }
            None => match replicas::fetch(cx, shard, chunk, &check).await? {
                Some((bytes, _)) => bytes,
                None => return Err(crate::objects::no_object(&chunk.of)),
            },
        };
        sign(cx, Some(name), bytes).map(Some)
    }
}
