//! Runs uploads on the shard's leader.

use crate::access::{Author, AuthorizedCaller, require_quota, require_right};
use crate::data_keys::{DataKeys, create_epoch};
use crate::error::{OperationError, Result, invalid, no_chat, not_done, rejected};
use crate::objects::description::{self, Description};
use crate::objects::store::SealedChunk;
use crate::objects::{Objects, damaged, download, no_object, no_upload, replicas};
use crate::shard::{Shard, blocking};
use bytes::Bytes;
use quorate_authz::membership::{ChatAction, ChatRefusal};
use quorate_core::crypto::authorship::Authorship;
use quorate_core::crypto::blob::{
    self, BlobBinding, BlobKey, CHUNK_BYTES_MAX, CHUNKS_MAX, Layout, Manifest,
};
use quorate_core::types::{BlobId, ChatId};
use quorate_home::command::Reply;
use quorate_home::deletion::timers::Writing;
use quorate_home::objects::{
    self, ChunkRef, ChunksStored, CompleteUpload, ObjectHeader, ObjectRef, Placement, RewrapUpload,
    UploadReply, UploadRow, UploadStep,
};
use quorate_home::view::is_deleted_upload;
use quorate_home::view::withheld::shown_object;
use quorate_home::{Command, read};
use quorate_http::home_api::{HomeError, UploadRefusal};
use quorate_platform::system_rng;
use quorate_protocol::api::objects::{BeginUpload, CHUNK_BYTES, CHUNK_BYTES_MIN, Object, Upload};
use quorate_protocol::peer::{KeyRef, Reason};
use std::sync::Arc;

/// Consecutive conflicts before an attempt fails.
const ATTEMPTS_MAX: usize = 12;

/// Requires the right to write, but no quota: the upload's beginning has paid for each chunk once.
async fn require_right_to_continue(
    shard: &Shard,
    who: &AuthorizedCaller,
    of: &ObjectRef,
) -> Result<()> {
    match require_right(shard, &of.chat, who.account(), ChatAction::Write).await {
        // The quota is checked last, so no other refusal applies.
        Err(OperationError::Home(HomeError::Forbidden { why: ChatRefusal::QuotaExhausted })) => {
            Ok(())
        }
        checked => checked,
    }
}

fn refusal(why: UploadRefusal, detail: impl Into<String>) -> OperationError {
    OperationError::Home(HomeError::Upload { why, detail: detail.into() })
}

/// Uses the requested chunk size, or picks one that stays within [`CHUNKS_MAX`].
fn layout(request: &BeginUpload) -> Result<Layout> {
    let fits = request.length.div_ceil(CHUNKS_MAX as u64);
    let fits = u32::try_from(fits).unwrap_or(u32::MAX);
    let chunk = request.chunk_bytes.unwrap_or(CHUNK_BYTES.max(fits));
    let layout = Layout::new(request.length, chunk).ok();
    layout.filter(|_| chunk >= CHUNK_BYTES_MIN).ok_or_else(|| {
        invalid(format!(
            "{} bytes in chunks of {chunk}: a chunk has {CHUNK_BYTES_MIN} to {CHUNK_BYTES_MAX} bytes, an object at most {CHUNKS_MAX} chunks",
            request.length
        ))
    })
}

/// Begins an upload. The log index is 0 for a retry.
pub async fn begin(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    who: &AuthorizedCaller,
    chat: ChatId,
    request: BeginUpload,
) -> Result<(u64, Upload)> {
    let layout = layout(&request)?;
    let (device, author) = (who.device(), Author::Person(who.clone()));
    let idempotency = request.idempotency_key;
    let about = Description {
        name: request.name,
        media_type: request.media_type,
        seen_ttl_s: request.seen_ttl_s,
    };
    for _ in 0..ATTEMPTS_MAX {
        let named = shard.view(|kv| read::upload_id(kv, &chat, &device, &idempotency))?;
        if let Some(of) = named.map(|blob| ObjectRef { chat, blob })
            && let Some(header) = find_header(shard, &of)?
        {
            compare(data_keys, &author, &of, &header, (layout, &about)).await?;
            return Ok((0, show(shard, who, &of)?));
        }
        if shard.view(|kv| is_deleted_upload(kv, &chat, &device, &idempotency))? {
            let detail = "the object with this idempotency key was uploaded, and then deleted";
            return Err(refusal(UploadRefusal::Deleted, detail));
        }
        if shard.chat(&chat)?.next == 0 {
            return Err(no_chat(&chat));
        }
        require_right(shard, &chat, who.account(), ChatAction::Write).await?;
        require_quota(shard, who.account(), layout.length())?;
        if about.seen_ttl_s.is_some() && shard.chat(&chat)?.summary.kind.partner().is_none() {
            return Err(invalid("only objects in a dialogue can expire after being seen"));
        }
        let what = shard.view(Writing::upload)?;
        let (key, lease) =
            create_epoch::writable_key(data_keys, shard, &chat, what, &author).await?;
        let blob = BlobId(rand::random());
        let of = ObjectRef { chat, blob };
        let blob_key = BlobKey::generate(&mut system_rng());
        let (deployment, at_ms) = (data_keys.cx.config.deployment, shard.content_time_ms().await?);
        let authorship = Authorship::new(who.account(), device, at_ms);
        let place = BlobBinding { deployment, chat, key_id: key.key_id, blob, authorship };
        let wrapped = blob::wrap_key(&lease.subkeys(), &place, rand::random(), &blob_key);
        let step = match request.for_message && what == Writing::Upload {
            true => UploadStep::BeginForMessage,
            false => UploadStep::Begin,
        };
        let step = step(objects::BeginUpload {
            key,
            blob,
            account: who.account(),
            device,
            at_ms,
            idempotency: idempotency.clone(),
            layout,
            wrapped_key: wrapped.to_vec(),
            about: about.seal(&blob_key, &of),
        });
        match shard.propose(Command::Upload(step)).await? {
            (index, Reply::Upload(UploadReply::Begun { repeated: false, .. })) => {
                return Ok((index, show(shard, who, &of)?));
            }
            // A concurrent retry began the upload, or the epoch changed. The next turn finds out.
            (_, Reply::Upload(UploadReply::Begun { .. }) | Reply::Conflict(_)) => {}
            (_, Reply::Upload(UploadReply::TooMany)) => {
                let detail = "this device, account or chat has too many uploads in progress";
                return Err(refusal(UploadRefusal::TooMany, detail));
            }
            (_, reply) => return Err(rejected("upload", reply)),
        }
    }
    Err(not_done(format!("uploads to chat {chat} keep conflicting")))
}

/// Moves an upload under a key that fits the chat's timer, and that lasts for a while.
async fn rewrap(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    who: &AuthorizedCaller,
    (of, header): (&ObjectRef, &ObjectHeader),
) -> Result<()> {
    let author = Author::Person(who.clone());
    let (key, lease) =
        create_epoch::writable_key(data_keys, shard, &of.chat, Writing::Upload, &author).await?;
    let wrapped_key =
        description::wrap_again(data_keys, &author, (of, header), (key, &lease)).await?;
    let step = UploadStep::Rewrap(RewrapUpload { blob: of.blob, key, wrapped_key });
    match shard.propose(Command::Upload(step)).await?.1 {
        // The caller finds out itself if the upload has ended.
        Reply::Done | Reply::NotFound => Ok(()),
        other => Err(rejected("new key of an upload", other)),
    }
}

/// Returns an upload that has not expired.
fn live_upload(shard: &Shard, of: &ObjectRef) -> Result<Option<UploadRow>> {
    let (row, time) = shard.view(|kv| Ok((read::upload(kv, of)?, read::meta(kv)?.time_ms)))?;
    Ok(row.filter(|row| time < row.expires_ms))
}

/// Looks up an id as an object, then as an upload.
fn find_header(shard: &Shard, of: &ObjectRef) -> Result<Option<ObjectHeader>> {
    let object = shard.view(|kv| read::object(kv, of))?;
    Ok(match object {
        Some(object) => Some(object.header),
        None => live_upload(shard, of)?.map(|upload| upload.header),
    })
}

/// Checks that a retry describes the same object. Without the key, only the length is compared.
async fn compare(
    data_keys: &Arc<DataKeys>,
    who: &Author,
    of: &ObjectRef,
    header: &ObjectHeader,
    (layout, about): (Layout, &Description),
) -> Result<()> {
    let other = || OperationError::Home(HomeError::IdempotencyMismatch);
    if header.layout.length() != layout.length() {
        return Err(other());
    }
    let key = KeyRef { chat: of.chat, key_id: header.key_id };
    match data_keys.key_to_write(key, header.epoch, who).await {
        Ok(lease) => {
            let opened = Description::open(
                &description::unwrap_key(&data_keys.cx, of, header, &lease)?,
                of,
                &header.about,
            );
            let same = opened.map_err(|e| damaged(of, &e))? == *about;
            same.then_some(()).ok_or_else(other)
        }
        Err(e) => {
            tracing::info!(blob = %of.blob, "accepted a retried upload without comparing it: {e}");
            Ok(())
        }
    }
}

/// Returns the progress of one of the caller's uploads.
pub fn show(shard: &Shard, who: &AuthorizedCaller, of: &ObjectRef) -> Result<Upload> {
    let upload = live_upload(shard, of)?;
    let object = shard.view(|kv| read::object(kv, of))?;
    let (header, expires_ms) = match (object, upload) {
        (Some(object), _) => (object.header, None),
        (None, Some(upload)) => (upload.header, Some(upload.expires_ms)),
        (None, None) => return Err(no_upload(of)),
    };
    if header.device != who.device() {
        return Err(no_upload(of));
    }
    let chunks = shard.view(|kv| read::chunks(kv, of, 0, CHUNKS_MAX))?;
    let mut stored: Vec<(u32, u32)> = Vec::new();
    for (index, _) in chunks {
        match stored.last_mut() {
            Some((_, last)) if *last + 1 == index => *last = index,
            _ => stored.push((index, index)),
        }
    }
    Ok(Upload {
        id: of.blob.to_string(),
        length: header.layout.length(),
        chunk_bytes: header.layout.chunk_bytes(),
        chunks: header.layout.chunks(),
        stored,
        complete: expires_ms.is_none(),
        expires_ms,
    })
}

/// Returns an incomplete upload of the caller's device.
fn own_upload(shard: &Shard, who: &AuthorizedCaller, of: &ObjectRef) -> Result<UploadRow> {
    match live_upload(shard, of)? {
        Some(row) if row.header.device == who.device() => Ok(row),
        Some(_) => Err(no_upload(of)),
        None => match shard.view(|kv| read::object(kv, of))? {
            Some(object) if object.header.device == who.device() => Err(complete_already(of)),
            _ => Err(no_upload(of)),
        },
    }
}

fn complete_already(of: &ObjectRef) -> OperationError {
    let detail = format!("object {} is complete and cannot be changed", of.blob);
    refusal(UploadRefusal::Complete, detail)
}

/// Encrypts a chunk with a fresh nonce, stores it durably, and commits its tag.
pub async fn put_chunk(
    objects: &Arc<Objects>,
    shard: &Shard,
    who: &AuthorizedCaller,
    (of, index): (ObjectRef, u32),
    plain: Bytes,
) -> Result<u64> {
    require_right_to_continue(shard, who, &of).await?;
    if shard.view(|kv| read::chunks(kv, &of, index, 1))?.iter().any(|stored| stored.0 == index) {
        require_quota(shard, who.account(), 0)?;
    }
    let mut row = own_upload(shard, who, &of)?;
    if row.needs_new_key(objects.cx.clock.wall()) {
        Box::pin(rewrap(&objects.data_keys, shard, who, (&of, &row.header))).await?;
        row = own_upload(shard, who, &of)?;
    }
    let layout = row.header.layout;
    if layout.chunk_len(index) != Some(plain.len()) {
        let detail = match layout.chunk_len(index) {
            Some(len) => format!("chunk {index} has {len} bytes, {} were sent", plain.len()),
            None => format!("chunk {index} does not exist, there are {}", layout.chunks()),
        };
        return Err(invalid(detail));
    }
    let permit = objects.permits.clone().acquire_owned().await.map_err(not_done)?;
    let blob_key =
        description::fetch_key(&objects.data_keys, who, &of, &row.header, Reason::Write).await?;
    let sealed = blocking(move || {
        let last = layout.is_last(index);
        blob::seal_chunk(&blob_key, &of.blob, index, last, rand::random(), &plain)
    });
    let bytes = sealed.await?;
    let tag = blob::chunk_tag(&bytes).ok_or_else(|| not_done("the encrypted chunk has no tag"))?;
    // Use at least the entry time, because a former leader's clock may have been ahead.
    let time = shard.view(read::meta)?.time_ms;
    let sealed_ms = objects.cx.clock.wall().max(time);
    let chunk = ChunkRef { of, index, tag };
    let generation = shard.view(Placement::read)?.generation;
    let voters = shard.group.members().voters;
    replicas::store(objects, shard, chunk, SealedChunk { sealed_ms, bytes }, permit).await?;
    quorate_net::failpoint!("home::chunk_stored");
    let step = UploadStep::Stored(ChunksStored {
        upload: of,
        sealed_ms,
        generation,
        chunks: vec![(index, tag)],
    });
    match shard.propose(Command::Upload(step)).await? {
        // A change checks only the chunks that are recorded already.
        (_, Reply::Done) if shard.group.members().voters != voters => {
            Err(not_done("the home's nodes changed while the chunk was stored"))
        }
        (at, Reply::Done) => {
            metrics::counter!("quorate_home_chunks_written_total").increment(1);
            Ok(at)
        }
        (_, Reply::Upload(UploadReply::AlreadyComplete)) => Err(complete_already(&of)),
        (_, Reply::Upload(UploadReply::Late)) => Err(not_done("storing the chunk took too long")),
        (_, Reply::NotFound) => Err(no_upload(&of)),
        (_, reply) => Err(rejected("upload", reply)),
    }
}

/// Turns an upload into an object. The log index is 0 for a retry.
pub async fn complete(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    who: &AuthorizedCaller,
    of: &ObjectRef,
) -> Result<(u64, Object)> {
    let mut at = 0;
    for _ in 0..ATTEMPTS_MAX {
        if let Some(object) = shard.view(|kv| shown_object(kv, of))? {
            if object.header.device != who.device() {
                return Err(no_object(of));
            }
            return Ok((at, download::describe(data_keys, who, of, object, Reason::Write).await?));
        }
        require_right_to_continue(shard, who, of).await?;
        let row = own_upload(shard, who, of)?;
        let chunks = row.header.layout.chunks();
        if row.stored < chunks {
            let detail = format!("only {} of {chunks} chunks are stored", row.stored);
            return Err(refusal(UploadRefusal::Incomplete, detail));
        }
        let key = description::fetch_key(data_keys, who, of, &row.header, Reason::Write).await?;
        let manifest = manifest(shard, of, row.header.layout)?.seal(&key, &of.blob, rand::random());
        let step =
            UploadStep::Complete(CompleteUpload { upload: *of, changes: row.changes, manifest });
        match shard.propose(Command::Upload(step)).await? {
            (index, Reply::Upload(UploadReply::Complete)) => at = index,
            (_, Reply::Upload(UploadReply::Changed | UploadReply::Incomplete)) => {}
            (_, Reply::Conflict(_)) => {
                Box::pin(rewrap(data_keys, shard, who, (of, &row.header))).await?
            }
            (_, Reply::NotFound) => return Err(no_upload(of)),
            (_, reply) => return Err(rejected("upload", reply)),
        }
    }
    Err(not_done("chunks of the upload keep changing"))
}

/// Builds the manifest from the chunks' current tags.
fn manifest(shard: &Shard, of: &ObjectRef, layout: Layout) -> Result<Manifest> {
    let chunks = shard.view(|kv| read::chunks(kv, of, 0, CHUNKS_MAX))?;
    let tags = chunks.into_iter().map(|(_, tag)| tag).collect();
    Manifest::new(layout.length(), layout.chunk_bytes(), tags).map_err(|e| damaged(of, &e))
}

/// Ends an upload. Succeeds if it does not exist.
pub async fn abandon(shard: &Shard, who: &AuthorizedCaller, of: &ObjectRef) -> Result<u64> {
    if let Some(header) = find_header(shard, of)?
        && header.device != who.device()
    {
        return Err(no_upload(of));
    }
    match shard.propose(Command::Upload(UploadStep::Abandon(*of))).await? {
        (at, Reply::Done) => Ok(at),
        (_, Reply::Upload(UploadReply::AlreadyComplete)) => Err(complete_already(of)),
        (_, reply) => Err(rejected("upload", reply)),
    }
}
