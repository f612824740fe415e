//! Applies upload steps and deletes expired uploads.

use crate::apply::context::{Context, conflict};
use crate::apply::{files, messages};
use crate::command::{ConflictReason, Reply};
use crate::deletion::rows::Timer;
use crate::deletion::timers::Writing;
use crate::limits::BATCH_ITEMS_MAX;
use crate::objects::{
    ABOUT_BYTES_MAX, BeginUpload, CHUNK_RECORD_MS_MAX, ChunksStored, CompleteUpload, FileState,
    ObjectHeader, ObjectRef, ObjectRow, Placement, RewrapUpload, UPLOAD_MS_MAX,
    UPLOADS_OF_ACCOUNT_MAX, UPLOADS_OF_CHAT_MAX, UPLOADS_OF_DEVICE_MAX, UploadReply, UploadRow,
    UploadStep,
};
use crate::quota::{self, DEPOSIT_BYTES, SMALL_ROW_BYTES};
use crate::read;
use crate::rows::{ChatRow, KvResult, table};
use quorate_core::crypto::blob::WRAPPED_KEY_LEN;
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::types::{ChatId, WallMs};

pub(crate) fn step(cx: &mut Context<'_>, step: UploadStep) -> KvResult<Reply> {
    match step {
        UploadStep::Begin(c) => begin(cx, c, false),
        UploadStep::BeginForMessage(c) => begin(cx, c, true),
        UploadStep::Rewrap(c) => rewrap(cx, c),
        UploadStep::Stored(c) => stored(cx, &c),
        UploadStep::Complete(c) => complete(cx, &c),
        UploadStep::Abandon(upload) => abandon(cx, &upload),
        UploadStep::Place(change) => change.apply(cx.kv),
    }
}

/// Returns an upload that has not expired. The result must not depend on whether a sweep has run.
fn live(cx: &Context<'_>, of: &ObjectRef) -> KvResult<Option<UploadRow>> {
    Ok(read::upload(cx.kv, of)?.filter(|row| cx.now < row.expires_ms))
}

fn begin(cx: &mut Context<'_>, c: BeginUpload, for_message: bool) -> KvResult<Reply> {
    if let Some(reason) = validate(&c) {
        return Ok(Reply::invalid(reason));
    }
    let Some(mut chat) = cx.chat(&c.key.chat)? else {
        return Ok(Reply::NotFound);
    };
    let name = (c.key.chat, c.device, &c.idempotency);
    if let Some(blob) = table::UPLOAD_KEY.get(cx.kv, name)? {
        let first = ObjectRef { chat: c.key.chat, blob };
        match read::upload(cx.kv, &first)?.filter(|row| row.expires_ms <= cx.now) {
            Some(over) => end(cx, &first, &over)?,
            None => return Ok(Reply::Upload(UploadReply::Begun { blob, repeated: true })),
        }
    }
    let (chat_id, blob) = (c.key.chat, c.blob);
    let of = ObjectRef { chat: chat_id, blob };
    if is_used(cx, &of)? {
        return Ok(Reply::invalid("the object id is already in use"));
    }
    if !has_room(cx, &chat_id, &c)? {
        return Ok(Reply::Upload(UploadReply::TooMany));
    }
    if let Some(why) = quota::refusal(cx.kv, &c.account, c.layout.length())? {
        return Ok(Reply::Forbidden(why));
    }
    let what = Writing::upload(cx.kv)?;
    let deadline = what.deadline(cx.kv, &chat, cx.now)?;
    let epoch = match messages::writable_epoch(cx, &chat, &c.key, what, deadline)? {
        Ok(epoch) => epoch,
        Err(why) => return Ok(conflict(&chat, why)),
    };
    let texts = (c.about.len() + 3 * c.idempotency.len()) as u64;
    let rows = DEPOSIT_BYTES + texts + SMALL_ROW_BYTES * u64::from(c.layout.chunks());
    cx.pay(&c.account, c.layout.length() + rows)?;
    let mut row = UploadRow {
        header: ObjectHeader {
            account: c.account,
            device: c.device,
            at_ms: c.at_ms,
            epoch,
            key_id: c.key.key_id,
            layout: c.layout,
            wrapped_key: c.wrapped_key,
            about: c.about,
        },
        idempotency: c.idempotency,
        expires_ms: cx.now.saturating_add(UPLOAD_MS_MAX),
        stored: 0,
        changes: 0,
    };
    if what == Writing::Upload {
        row.expires_ms = row.expires_ms.min(open_key_ms(&chat));
        files::set_state(cx, &of, FileState::Uploading { for_message })?;
    } else if let Some(deadline) = deadline {
        Timer::Object(of).start(cx.kv, deadline.at_ms)?;
    }
    table::UPLOAD_KEY.put(cx.kv, (chat_id, c.device, &row.idempotency), &blob)?;
    table::EPOCH_ITEM.insert(cx.kv, (chat_id, epoch, ListItem::Object(blob)))?;
    table::UPLOAD.put(cx.kv, of, &row)?;
    table::UPLOAD_TIME.insert(cx.kv, (row.expires_ms, of))?;
    chat.count_records(epoch, 1);
    cx.put_chat(&chat_id, &chat)?;
    Ok(Reply::Upload(UploadReply::Begun { blob, repeated: false }))
}

/// Returns when the key of the open epoch expires, and with it the uploads under it.
fn open_key_ms(chat: &ChatRow) -> WallMs {
    chat.open.as_ref().and_then(|open| open.expires_ms).unwrap_or(WallMs::MAX)
}

fn rewrap(cx: &mut Context<'_>, c: RewrapUpload) -> KvResult<Reply> {
    let of = ObjectRef { chat: c.key.chat, blob: c.blob };
    let Some((mut chat, mut row)) = cx.chat(&of.chat)?.zip(live(cx, &of)?) else {
        return Ok(Reply::NotFound);
    };
    if c.wrapped_key.len() != WRAPPED_KEY_LEN || read::file_state(cx.kv, &of)?.is_none() {
        return Ok(Reply::invalid(
            "the wrapped key has the wrong length, or the upload has a timer",
        ));
    }
    let deadline = Writing::Upload.deadline(cx.kv, &chat, cx.now)?;
    if let Err(why) = messages::writable_epoch(cx, &chat, &c.key, Writing::Upload, deadline)? {
        return Ok(conflict(&chat, why));
    }
    files::move_to_open_epoch(cx, &mut chat, (&of, &mut row.header), c.wrapped_key)?;
    table::UPLOAD_TIME.delete(cx.kv, (row.expires_ms, of))?;
    row.expires_ms = row.header.at_ms.saturating_add(UPLOAD_MS_MAX).min(open_key_ms(&chat));
    table::UPLOAD_TIME.insert(cx.kv, (row.expires_ms, of))?;
    table::UPLOAD.put(cx.kv, of, &row)?;
    cx.put_chat(&of.chat, &chat).map(|()| Reply::Done)
}

/// Returns why an upload is invalid regardless of the state.
fn validate(c: &BeginUpload) -> Option<&'static str> {
    if let Some(reason) = messages::check_idempotency(&c.idempotency) {
        return Some(reason);
    }
    if c.wrapped_key.len() != WRAPPED_KEY_LEN {
        return Some("the wrapped key has the wrong length");
    }
    (c.about.len() > ABOUT_BYTES_MAX).then_some("the description is too long")
}

/// Reusing an id would mix the chunks of two objects.
fn is_used(cx: &Context<'_>, of: &ObjectRef) -> KvResult<bool> {
    Ok(read::upload(cx.kv, of)?.is_some()
        || read::object(cx.kv, of)?.is_some()
        || table::MANIFEST.contains(cx.kv, of)?
        || !read::chunks(cx.kv, of, 0, 1)?.is_empty())
}

fn has_room(cx: &Context<'_>, chat: &ChatId, c: &BeginUpload) -> KvResult<bool> {
    let found = table::UPLOAD.under::<ChatId>(chat).values(cx.kv, UPLOADS_OF_CHAT_MAX)?;
    let own = found.iter().filter(|row| row.header.device == c.device).count();
    let of_account = found.iter().filter(|row| row.header.account == c.account).count();
    Ok(found.len() < UPLOADS_OF_CHAT_MAX
        && of_account < UPLOADS_OF_ACCOUNT_MAX
        && own < UPLOADS_OF_DEVICE_MAX)
}

fn stored(cx: &mut Context<'_>, c: &ChunksStored) -> KvResult<Reply> {
    if c.chunks.is_empty() || c.chunks.len() > BATCH_ITEMS_MAX {
        return Ok(Reply::invalid("no chunks, or too many, in one command"));
    }
    let Some(mut row) = live(cx, &c.upload)? else {
        let complete = read::object(cx.kv, &c.upload)?.is_some();
        return Ok(if complete {
            Reply::Upload(UploadReply::AlreadyComplete)
        } else {
            Reply::NotFound
        });
    };
    let chunks = row.header.layout.chunks();
    if c.chunks.iter().any(|(index, _)| *index >= chunks) {
        return Ok(Reply::invalid("a chunk index is out of range"));
    }
    if cx.now > c.sealed_ms.saturating_add(CHUNK_RECORD_MS_MAX)
        || c.generation != Placement::read(cx.kv)?.generation
    {
        return Ok(Reply::Upload(UploadReply::Late));
    }
    for (index, tag) in &c.chunks {
        match table::CHUNK.get(cx.kv, (c.upload, index))? {
            Some(there) if there == *tag => continue,
            // The file of the replaced version stays for a while.
            Some(_) => cx.pay(
                &row.header.account,
                row.header.layout.chunk_len(*index).unwrap_or(0) as u64,
            )?,
            None => row.stored += 1,
        }
        table::CHUNK.put(cx.kv, (c.upload, index), tag)?;
        row.changes += 1;
    }
    table::UPLOAD.put(cx.kv, c.upload, &row)?;
    Ok(Reply::Done)
}

fn complete(cx: &mut Context<'_>, c: &CompleteUpload) -> KvResult<Reply> {
    if read::object(cx.kv, &c.upload)?.is_some() {
        return Ok(Reply::Upload(UploadReply::Complete));
    }
    let Some(row) = live(cx, &c.upload)? else {
        return Ok(Reply::NotFound);
    };
    if row.stored < row.header.layout.chunks() {
        return Ok(Reply::Upload(UploadReply::Incomplete));
    }
    if row.changes != c.changes {
        return Ok(Reply::Upload(UploadReply::Changed));
    }
    if c.manifest.len() != row.header.layout.manifest_len() {
        return Ok(Reply::invalid("the manifest has the wrong length"));
    }
    if let Some(FileState::Uploading { for_message }) = read::file_state(cx.kv, &c.upload)? {
        let (of, epoch) = (&c.upload, row.header.epoch);
        let Some(chat) = cx.chat(&of.chat)? else { return Ok(Reply::NotFound) };
        let deadline = Writing::New(1).deadline(cx.kv, &chat, cx.now)?;
        if for_message {
            files::await_message(cx, (of, epoch), None)?;
        } else if files::key_fits(cx, &of.chat, epoch, deadline)? {
            files::set_state(cx, of, FileState::Alone { statement: chat.summary.tip.number })?;
            deadline.map_or(Ok(()), |deadline| Timer::Object(*of).start(cx.kv, deadline.at_ms))?;
        } else {
            return Ok(conflict(&chat, ConflictReason::File));
        }
    }
    table::UPLOAD_TIME.delete(cx.kv, (row.expires_ms, c.upload))?;
    table::UPLOAD.delete(cx.kv, c.upload)?;
    let object =
        ObjectRow { header: row.header, idempotency: row.idempotency, completed_ms: cx.now };
    table::OBJECT.put(cx.kv, c.upload, &object)?;
    table::MANIFEST.put(cx.kv, c.upload, &c.manifest)?;
    Ok(Reply::Upload(UploadReply::Complete))
}

fn abandon(cx: &mut Context<'_>, upload: &ObjectRef) -> KvResult<Reply> {
    if read::object(cx.kv, upload)?.is_some() {
        return Ok(Reply::Upload(UploadReply::AlreadyComplete));
    }
    if let Some(row) = read::upload(cx.kv, upload)? {
        end(cx, upload, &row)?;
    }
    Ok(Reply::Done)
}

pub(super) fn end_uploads(cx: &mut Context<'_>, chat: &ChatId) -> KvResult<()> {
    let all = table::UPLOAD.under::<ChatId>(chat).keys(cx.kv, UPLOADS_OF_CHAT_MAX)?;
    all.iter().try_for_each(|upload| abandon(cx, upload).map(drop))
}

fn end(cx: &mut Context<'_>, of: &ObjectRef, row: &UploadRow) -> KvResult<()> {
    let name = (of.chat, row.header.device, &row.idempotency);
    table::UPLOAD_KEY.delete(cx.kv, name)?;
    table::UPLOAD.delete(cx.kv, of)?;
    files::forget(cx, of)?;
    table::UPLOAD_TIME.delete(cx.kv, (row.expires_ms, of))?;
    table::EPOCH_ITEM.delete(cx.kv, (of.chat, row.header.epoch, ListItem::Object(of.blob)))?;
    discard(cx, of)
}

/// Deletes the manifest of an upload or object that is gone. Later sweeps delete its chunk rows.
pub(super) fn discard(cx: &mut Context<'_>, of: &ObjectRef) -> KvResult<()> {
    table::MANIFEST.delete(cx.kv, of)?;
    table::UPLOAD_TIME.insert(cx.kv, (0, of))
}

/// Ends expired uploads, and deletes up to `limit` chunk rows of ended ones.
pub(crate) fn sweep(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    let mut left = limit;
    for key @ (_, of) in table::UPLOAD_TIME.all().through(cx.meta.sweep_ms).keys(cx.kv, limit)? {
        let upload = read::upload(cx.kv, &of)?;
        if let Some(over) = upload.as_ref().filter(|row| row.expires_ms <= cx.meta.sweep_ms) {
            end(cx, &of, over)?;
        } else if upload.is_some() || read::object(cx.kv, &of)?.is_some() {
            // The id was reused, so the chunks belong to the newer upload.
            table::UPLOAD_TIME.delete(cx.kv, key)?;
            continue;
        }
        for (index, _) in read::chunks(cx.kv, &of, 0, left + 1)? {
            if left == 0 {
                return Ok(());
            }
            left -= 1;
            table::CHUNK.delete(cx.kv, (of, index))?;
        }
        table::UPLOAD_TIME.delete(cx.kv, key)?;
        table::UPLOAD_TIME.delete(cx.kv, (0, of))?;
    }
    Ok(())
}
