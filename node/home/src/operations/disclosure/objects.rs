//! Large objects under a disclosure order.
//!
//! The recipient gets each object's own key, which opens nothing else, and its encrypted chunks.

use crate::context::Context;
use crate::error::{Result, unavailable};
use crate::objects::description::Description;
use crate::objects::{Objects, damaged, no_object, replicas};
use crate::operations::disclosure::keys::{
    NeededKey, Openers, OrderKeys, list_opened, obtain_keys,
};
use crate::operations::disclosure::scope::{OrderScope, in_force, resolve_scope, view_with_hold};
use crate::shard::{Shard, blocking};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_core::crypto::blob::{self, Manifest};
use quorate_core::crypto::disclosure::{PartBinding, PartSender, hash};
use quorate_core::crypto::seal::RecipientPublic;
use quorate_core::types::{BlobId, ChatId, WallMs};
use quorate_home::deletion::holds::stored_object;
use quorate_home::deletion::list::Ciphertext;
use quorate_home::deletion::pending::next_due_ms;
use quorate_home::objects::{ChunkRef, ObjectRef, ObjectRow};
use quorate_home::read;
use quorate_home::view::withheld::shown_object;
use quorate_log::HexBytes;
use quorate_platform::system_rng;
use quorate_protocol::api::disclosure::objects::{
    DisclosedObject, ListedObject, ObjectsManifest, ObjectsOf, PART_OBJECTS_MAX,
};
use quorate_protocol::api::disclosure::{ExecuteOrder, PART_BYTES_MAX, Part, Withheld};
use quorate_protocol::api::keys::SecretText;
use std::sync::Arc;

/// An object in scope, with its encrypted manifest. That is empty if a restore has lost the object.
type ObjectInScope = (BlobId, ObjectRow, Vec<u8>, NeededKey);

/// Builds a part with either the keys of a chat's objects or one chunk.
pub async fn disclose(
    objects: &Arc<Objects>,
    shard: &Shard,
    request: &ExecuteOrder,
    chat: ChatId,
    of: &ObjectsOf,
) -> Result<Part> {
    let cx = &objects.cx;
    match *of {
        ObjectsOf::After(after) => {
            let scope = resolve_scope(cx, request, &chat).await?;
            part(objects, shard, scope, chat, after).await
        }
        ObjectsOf::Chunk { object, index } => {
            in_force(cx, request)?;
            chunk(objects, shard, ObjectRef { chat, blob: object }, index).await
        }
    }
}

async fn part(
    objects: &Arc<Objects>,
    shard: &Shard,
    scope: OrderScope,
    chat: ChatId,
    after: Option<BlobId>,
) -> Result<Part> {
    let cx = &objects.cx;
    let ScannedObjects { found, next, preserved_since_ms, pending_until_ms } =
        scan(shard, &scope, &chat, after)?;
    let (found, unconfirmed): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|(_, row, ..)| scope.confirms(&row.header.device));
    let needed = found.iter().filter(|(_, _, chunks, _)| !chunks.is_empty()).map(|(.., key)| *key);
    let (opened, mut withheld) = obtain_keys(cx, scope.id, chat, needed.collect()).await?;
    for (.., key) in unconfirmed {
        key.withhold(Withheld::UnconfirmedDevice, &mut withheld);
    }
    let place = scope.binding(cx, chat, 0);
    let manifest = ObjectsManifest {
        deployment: place.deployment,
        home: place.home.clone(),
        order: scope.id,
        chat,
        records_of: scope.records_of(),
        preserved_since_ms,
        pending_until_ms,
        after,
        next,
        made_ms: scope.made_ms,
        encapsulated: HexBytes([0; 32]),
        opened: list_opened(&opened),
        withheld,
        objects: Vec::new(),
    };
    let (id, cx) = (scope.id, cx.clone());
    let sealed = blocking(move || seal(&cx, place, manifest, found, &opened, &scope.recipient));
    let part = sealed.await??;
    tracing::warn!(order = %id, objects = part.records.len(), "large objects were disclosed under an order");
    Ok(part)
}

/// One part's objects, and what its manifest says about the same state of the chat.
struct ScannedObjects {
    found: Vec<ObjectInScope>,
    next: Option<BlobId>,
    preserved_since_ms: Option<WallMs>,
    pending_until_ms: Option<WallMs>,
}

fn scan(
    shard: &Shard,
    scope: &OrderScope,
    chat: &ChatId,
    after: Option<BlobId>,
) -> Result<ScannedObjects> {
    view_with_hold(shard, chat, |kv, hold| {
        let find = if hold.is_some() { read::object } else { shown_object };
        let live = read::objects_by(kv, chat, after.as_ref(), PART_OBJECTS_MAX, find)?;
        let preserved = hold.map_or(Ok(Vec::new()), |h| h.objects(kv, after, PART_OBJECTS_MAX))?;
        // Beyond the end of either page, that kind of object would be missing.
        let ends = [live.next, preserved.get(PART_OBJECTS_MAX - 1).map(|(blob, _)| *blob)];
        let mut next = ends.into_iter().flatten().min();
        let mut all = Vec::new();
        for (blob, row) in live.rows {
            all.push((blob, row, hold.map_or(Ok(None), |hold| hold.era_of_hidden(kv, blob))?));
        }
        all.extend(preserved.into_iter().map(|(blob, p)| (blob, p.row, Some(p.era))));
        all.retain(|(blob, ..)| next.is_none_or(|last| *blob <= last));
        all.sort_by_key(|(blob, ..)| *blob);
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (blob, row, era) in all {
            if !scope.names(&row.header.account, &row.header.device)
                || !scope.has_date(row.date_ms())
            {
                continue;
            }
            let (epoch, own) = (row.header.epoch, row.header.key_id);
            let key = match hold.zip(era) {
                Some(of) => NeededKey::of_preserved(kv, of, epoch, own)?,
                None => NeededKey::of_live(kv, chat, epoch, own)?,
            };
            let of = ObjectRef { chat: *chat, blob };
            let manifest = read::manifest(kv, &of)?.unwrap_or_default();
            bytes += manifest.len();
            found.push((blob, row, manifest, key));
            if bytes >= PART_BYTES_MAX || found.len() == PART_OBJECTS_MAX {
                next = Some(blob);
                break;
            }
        }
        Ok(ScannedObjects {
            found,
            next,
            preserved_since_ms: hold.map(|hold| hold.since_ms(kv)).transpose()?,
            pending_until_ms: next_due_ms(kv, chat)?.filter(|_| hold.is_none()),
        })
    })
}

/// Seals each object key that can be unwrapped to the recipient.
fn seal(
    cx: &Context,
    place: PartBinding,
    mut manifest: ObjectsManifest,
    found: Vec<ObjectInScope>,
    opened: &OrderKeys,
    recipient: &RecipientPublic,
) -> Result<Part> {
    let mut rng = system_rng();
    let (sender, encapsulated) =
        PartSender::new(recipient, place.clone(), &mut rng).map_err(unavailable)?;
    let (mut records, mut openers) = (Vec::new(), Openers::new(cx, place.chat, opened));
    for (blob, row, chunks, needed) in found {
        if chunks.is_empty() {
            needed.withhold(Withheld::Lost, &mut manifest.withheld);
            continue;
        }
        let header = &row.header;
        let item = (needed, Ciphertext::object(blob, header));
        let Some(key) = openers.record_key(cx, item, &mut manifest.withheld)? else {
            continue;
        };
        let of = ObjectRef { chat: place.chat, blob };
        let binding = header.binding(place.deployment, &of);
        let opened = key.unwrap_blob_key(&binding, &header.wrapped_key).and_then(|key| {
            // Detect damage here, not at the recipient.
            Manifest::open(&key, &blob, &chunks)?;
            Ok((Description::open(&key, &of, &header.about)?, key))
        });
        let Ok((about, key)) = opened else {
            tracing::error!(chat = %of.chat, object = %blob, "an order lacks a damaged object");
            needed.withhold(Withheld::Damaged, &mut manifest.withheld);
            continue;
        };
        let value = DisclosedObject {
            chat: place.chat,
            object: blob,
            at_ms: row.date_ms(),
            preserved: needed.is_preserved,
            device: header.device.to_string(),
            name: about.name,
            media_type: about.media_type,
            key: SecretText(hex::encode(key.0.expose())),
            manifest: STANDARD.encode(&chunks),
        };
        let value = serde_json::to_vec(&value).map(zeroize::Zeroizing::new);
        let value = value.map_err(unavailable)?;
        let sealed = sender.seal_object(&blob, rand::random(), &value);
        manifest.objects.push(ListedObject {
            object: blob,
            epoch: header.epoch,
            at_ms: row.date_ms(),
            length: header.layout.length(),
            chunk_bytes: header.layout.chunk_bytes(),
            sealed: HexBytes(hash(&sealed)),
        });
        records.push(STANDARD.encode(sealed));
    }
    manifest.encapsulated = HexBytes(hash(&encapsulated));
    let manifest = serde_json::to_string(&manifest).map_err(unavailable)?;
    Ok(Part { manifest, encapsulated: STANDARD.encode(encapsulated), records })
}

/// Returns an encrypted chunk. No scope check is needed, since operators can read the file anyway.
async fn chunk(objects: &Arc<Objects>, shard: &Shard, of: ObjectRef, index: u32) -> Result<Part> {
    let tag = shard.view(|kv| match read::object(kv, &of)?.or(stored_object(kv, &of)?) {
        Some(_) => read::tag(kv, &of, index),
        None => Ok(None),
    })?;
    let tag = tag.ok_or_else(|| no_object(&of))?;
    let chunk = ChunkRef { of, index, tag };
    let right: replicas::ChunkCheck<Vec<u8>> =
        Arc::new(move |sealed| (blob::chunk_tag(sealed) == Some(tag)).then(|| sealed.to_vec()));
    let sealed = match replicas::read_local(objects, chunk, &right).await {
        Some(sealed) => sealed,
        None => {
            let found =
                replicas::fetch(objects, shard, chunk, &right).await.map_err(unavailable)?;
            found.ok_or_else(|| damaged(&of, &blob::BlobError::Chunk { index }))?.0
        }
    };
    let records = vec![STANDARD.encode(sealed)];
    Ok(Part { manifest: String::new(), encapsulated: String::new(), records })
}
