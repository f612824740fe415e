//! Reads objects on the shard's leader.

use crate::access::AuthorizedCaller;
use crate::context::Context;
use crate::data_keys::DataKeys;
use crate::error::{OperationError, Result, denied, not_found};
use crate::objects::description::{self, Description};
use crate::objects::replicas::{self, ChunkCheck};
use crate::objects::{Objects, damaged, no_object};
use crate::shard::Shard;
use bytes::Bytes;
use quorate_authz::grant::GrantRefusal;
use quorate_core::crypto::blob::{BlobError, BlobKey, Manifest};
use quorate_core::types::{BlobId, ChatId};
use quorate_home::objects::placement::ChunkPlace;
use quorate_home::objects::{ChunkRef, FileState, ObjectRef, ObjectRow, Placement};
use quorate_home::read;

use quorate_protocol::api::objects::{Object, ObjectList};
use quorate_protocol::peer::Reason;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns an object that the caller gets.
pub fn find(shard: &Shard, who: &AuthorizedCaller, of: &ObjectRef) -> Result<ObjectRow> {
    shard.view_as((&of.chat, &who.account()), |_, view| {
        Ok(match view.object(of.blob)? {
            Some(row) => Ok(row),
            None if view.is_earlier_object(of.blob)? => {
                Err(denied(GrantRefusal::EpochBeforeMembership))
            }
            None => Err(no_object(of)),
        })
    })?
}

/// Returns an object's metadata with its decrypted description.
pub async fn describe(
    data_keys: &Arc<DataKeys>,
    who: &AuthorizedCaller,
    of: &ObjectRef,
    row: ObjectRow,
    reason: Reason,
) -> Result<Object> {
    let key = description::fetch_key(data_keys, who, of, &row.header, reason).await?;
    to_api(&data_keys.cx, of, &row, Some(key))
}

fn to_api(cx: &Context, of: &ObjectRef, row: &ObjectRow, key: Option<BlobKey>) -> Result<Object> {
    let header = &row.header;
    let about = key.map(|key| Description::open(&key, of, &header.about));
    let about = about.transpose().map_err(|e| damaged(of, &e))?;
    let opened = about.is_some();
    let about = about.unwrap_or_default();
    Ok(Object {
        id: of.blob.to_string(),
        length: header.layout.length(),
        chunk_bytes: header.layout.chunk_bytes(),
        account: header.account.to_string(),
        device: header.device.to_string(),
        epoch: header.epoch,
        key_ms: cx.key_facts(&of.chat, header.epoch)?.terms.date_ms,
        at_ms: header.at_ms,
        opened,
        name: about.name,
        media_type: about.media_type,
        seen_ttl_s: about.seen_ttl_s,
        message: match cx.shard(&of.chat).view(|kv| read::file_state(kv, of))? {
            Some(FileState::OfMessage(id)) => Some(id),
            _ => None,
        },
    })
}

/// Lists objects in order of id. An object has a description only if its key can be obtained.
pub async fn list(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    who: &AuthorizedCaller,
    chat: &ChatId,
    after: Option<BlobId>,
    limit: usize,
) -> Result<ObjectList> {
    let read::ObjectPage { rows, next } =
        shard.view_as((chat, &who.account()), |_, view| view.objects(after.as_ref(), limit))?;
    let epochs = rows.iter().map(|(_, row)| (row.header.key_id, row.header.epoch)).collect();
    let mut leases = BTreeMap::new();
    for (key_id, lease) in data_keys.keys(*chat, epochs, who).await {
        // Only a final error leaves a description out. The home retries others, such as a change of leader.
        if !matches!(lease, Err(OperationError::Home(_))) {
            leases.insert(key_id, lease?);
        }
    }
    let next = next.map(|blob| blob.to_string());
    let objects = rows.iter().map(|(blob, row)| {
        let of = ObjectRef { chat: *chat, blob: *blob };
        let lease = leases.get(&row.header.key_id);
        to_api(
            &data_keys.cx,
            &of,
            row,
            lease
                .map(|l| description::unwrap_key(&data_keys.cx, &of, &row.header, l))
                .transpose()?,
        )
    });
    Ok(ObjectList { objects: objects.collect::<Result<_>>()?, next })
}

/// Decrypts one chunk. A missing or damaged local copy is repaired from another node.
pub async fn chunk(
    objects: &Arc<Objects>,
    shard: &Shard,
    who: &AuthorizedCaller,
    (of, index): (ObjectRef, u32),
) -> Result<Bytes> {
    let _permit = objects.permits.acquire().await;
    let row = find(shard, who, &of)?;
    let manifest = shard.view(|kv| read::manifest(kv, &of))?.ok_or_else(|| no_object(&of))?;
    let key =
        description::fetch_key(&objects.data_keys, who, &of, &row.header, Reason::Read).await?;
    let manifest = Manifest::open(&key, &of.blob, &manifest).map_err(|e| damaged(&of, &e))?;
    let Some(tag) = manifest.tag(index) else {
        return Err(not_found(format!("chunk {index} of object {}", of.blob)));
    };
    let chunk = ChunkRef { of, index, tag };
    let open: ChunkCheck<Bytes> = Arc::new(move |sealed| {
        let opened = manifest.open_chunk(&key, &of.blob, index, sealed);
        // The plaintext goes to the client, so it is moved out instead of wiped.
        Some(Bytes::from(std::mem::take(&mut *opened.ok()?)))
    });
    metrics::counter!("quorate_home_chunks_read_total").increment(1);
    if let Some(plain) = replicas::read_local(objects, chunk, &open).await {
        return Ok(plain);
    }
    let found = replicas::fetch(objects, shard, chunk, &open).await?;
    let (plain, sealed) = found.ok_or_else(|| damaged(&of, &BlobError::Chunk { index }))?;
    if shard.view(Placement::read)?.place_of(&chunk) == ChunkPlace::Disks {
        super::repair::restore(objects, chunk, sealed, "read").await;
    }
    Ok(plain)
}
