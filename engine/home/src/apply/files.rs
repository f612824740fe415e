//! Ties files to their messages, and gives them their timers.
//!
//! ```text
//!  Uploading ─complete─▶ Alone
//!      └─for a message─▶ Unsent ─named─▶ OfMessage ─kept when the message goes─▶ Kept
//!                         │  ▲──dropped by an edit─┘
//!                         └─a day─▶ Expired
//! ```
//!
//! Invariant: a file with a timer is under a key that expires with it, and has a [`Timer::Object`].

use crate::apply::context::Context;
use crate::deletion::rows::{Cause, Deadline, Timer};
use crate::deletion::timers::expiry_fits;
use crate::limits::{EXTRA_EPOCHS_MAX, IDEMPOTENCY_MS_MAX};
use crate::objects::{FileRow, FileState, ObjectHeader, ObjectRef, SentFile, UPLOAD_MS_MAX};
use crate::read;
use crate::rows::{ChatRow, KvResult, missing, table};
use crate::view::withheld::shown_object;
use quorate_core::crypto::blob::WRAPPED_KEY_LEN;
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::types::{AccountId, BlobId, ChatId, EpochNo, MessageId, StatementHash, WallMs};
use std::collections::BTreeSet;

/// Returns how many places in the open epoch the files may need.
pub(super) fn count(files: &[SentFile]) -> u32 {
    u32::try_from(files.len()).unwrap_or(u32::MAX - 1)
}

fn key_expires_ms(cx: &Context<'_>, chat: &ChatId, epoch: EpochNo) -> KvResult<Option<WallMs>> {
    Ok(read::epoch(cx.kv, chat, epoch)?.and_then(|row| row.expires_ms))
}

/// Whether the key of `epoch` may hold an object with this deadline.
pub(super) fn key_fits(
    cx: &Context<'_>,
    chat: &ChatId,
    epoch: EpochNo,
    deadline: Option<Deadline>,
) -> KvResult<bool> {
    Ok(expiry_fits(key_expires_ms(cx, chat, epoch)?, deadline))
}

pub(super) fn set_state(cx: &mut Context<'_>, of: &ObjectRef, state: FileState) -> KvResult<()> {
    let former_epochs =
        table::FILE.get(cx.kv, of)?.map(|row| row.former_epochs).unwrap_or_default();
    table::FILE.put(cx.kv, of, &FileRow { state, former_epochs })
}

/// Makes an object private, until a message names it, a day is over, or its key expires.
pub(super) fn await_message(
    cx: &mut Context<'_>,
    (of, epoch): (&ObjectRef, EpochNo),
    dropped_by: Option<StatementHash>,
) -> KvResult<()> {
    let key_ms = key_expires_ms(cx, &of.chat, epoch)?.unwrap_or(WallMs::MAX);
    let until_ms = key_ms.min(cx.now.saturating_add(UPLOAD_MS_MAX));
    set_state(cx, of, FileState::Unsent { until_ms, dropped_by })?;
    Timer::Unsent(*of).start(cx.kv, until_ms)
}

/// Whether each file waits for a message, is its author's, and will be under a key that fits.
pub(super) fn can_attach(
    cx: &Context<'_>,
    chat: &ChatId,
    files: &[SentFile],
    deadline: Option<Deadline>,
    author_of: impl Fn(MessageId) -> Option<AccountId>,
) -> KvResult<bool> {
    let mut seen = BTreeSet::new();
    for SentFile { message, blob, wrapped_key } in files {
        let of = ObjectRef { chat: *chat, blob: *blob };
        let Some(row) = shown_object(cx.kv, &of)? else { return Ok(false) };
        let has_key = match wrapped_key {
            Some(wrapped) => wrapped.len() == WRAPPED_KEY_LEN,
            None => key_fits(cx, chat, row.header.epoch, deadline)?,
        };
        let waits = matches!(read::file_state(cx.kv, &of)?, Some(FileState::Unsent { .. }));
        let is_own = *message > 0 && author_of(*message) == Some(row.header.account);
        if !(has_key && waits && is_own && seen.insert(blob)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Gives files to their messages, after [`can_attach`]. The caller stores `chat`.
pub(super) fn attach(
    cx: &mut Context<'_>,
    chat: &mut ChatRow,
    files: Vec<SentFile>,
    deadline: Option<Deadline>,
) -> KvResult<()> {
    for SentFile { message, blob, wrapped_key } in files {
        let of = ObjectRef { chat: chat.summary.chat, blob };
        if let Some(FileState::Unsent { until_ms, .. }) = read::file_state(cx.kv, &of)? {
            Timer::Unsent(of).stop(cx.kv, until_ms)?;
        }
        set_state(cx, &of, FileState::OfMessage(message))?;
        table::MESSAGE_FILE.insert(cx.kv, (of.chat, message, blob))?;
        if let Some(wrapped) = wrapped_key {
            let mut row =
                table::OBJECT.get(cx.kv, of)?.ok_or_else(|| missing("object", &of.chat))?;
            move_to_open_epoch(cx, chat, (&of, &mut row.header), wrapped.into_vec())?;
            table::OBJECT.put(cx.kv, of, &row)?;
        }
        if let Some(deadline) = deadline {
            Timer::Object(of).start(cx.kv, deadline.at_ms)?;
        }
    }
    Ok(())
}

/// Gives an upload or object its key under that of the open epoch. The caller stores both rows.
pub(super) fn move_to_open_epoch(
    cx: &mut Context<'_>,
    chat: &mut ChatRow,
    (of, header): (&ObjectRef, &mut ObjectHeader),
    wrapped_key: Vec<u8>,
) -> KvResult<()> {
    let open = chat.open.clone().ok_or_else(|| missing("open epoch", &of.chat))?;
    let (former, item) = (header.epoch, ListItem::Object(of.blob));
    if former == open.epoch {
        return Ok(());
    }
    (header.epoch, header.key_id, header.wrapped_key) = (open.epoch, open.key_id, wrapped_key);
    table::EPOCH_ITEM.delete(cx.kv, (of.chat, former, item))?;
    table::EPOCH_ITEM.insert(cx.kv, (of.chat, open.epoch, item))?;
    chat.count_records(open.epoch, 1);
    cx.count_removal(&of.chat, former, None)?;
    let mut file = table::FILE.get(cx.kv, of)?.ok_or_else(|| missing("file", &of.chat))?;
    if file.former_epochs.insert(former) && file.former_epochs.len() > EXTRA_EPOCHS_MAX {
        file.former_epochs.pop_first();
    }
    table::FILE.put(cx.kv, of, &file)?;
    // The timer was set or shortened during the upload, so the former key would outlive the file.
    let former_ms = key_expires_ms(cx, &of.chat, former)?.unwrap_or(WallMs::MAX);
    if open.expires_ms.is_some_and(|expires_ms| expires_ms < former_ms) {
        cx.await_statement(&of.chat, former, Cause::Unsigned)?;
    }
    Ok(())
}

/// Takes a file from message `id`. With `dropped_by`, it becomes private, and otherwise it stays.
pub(super) fn detach(
    cx: &mut Context<'_>,
    (chat, id): (&ChatId, MessageId),
    blob: BlobId,
    dropped_by: Option<StatementHash>,
) -> KvResult<()> {
    let of = ObjectRef { chat: *chat, blob };
    let is_attached = table::MESSAGE_FILE.contains(cx.kv, (chat, id, blob))?;
    let Some(row) = read::object(cx.kv, &of)?.filter(|_| is_attached) else { return Ok(()) };
    table::MESSAGE_FILE.delete(cx.kv, (chat, id, blob))?;
    match dropped_by {
        Some(_) => await_message(cx, (&of, row.header.epoch), dropped_by),
        None => set_state(cx, &of, FileState::Kept(id)),
    }
}

/// Keeps all files of these messages when they go.
pub(super) fn keep_all(
    cx: &mut Context<'_>,
    chat: &ChatId,
    messages: &[MessageId],
) -> KvResult<()> {
    for &id in messages {
        for blob in read::files_of(cx.kv, chat, id)? {
            detach(cx, (chat, id), blob, None)?;
        }
    }
    Ok(())
}

/// Removes the rows of an upload or object that is gone.
pub(super) fn forget(cx: &mut Context<'_>, of: &ObjectRef) -> KvResult<()> {
    match read::file_state(cx.kv, of)? {
        None => return Ok(()),
        Some(FileState::OfMessage(id)) => {
            table::MESSAGE_FILE.delete(cx.kv, (of.chat, id, of.blob))?
        }
        // Its message may still come, and must not be stored without it.
        Some(FileState::Unsent { until_ms, .. }) => {
            Timer::Unsent(*of).stop(cx.kv, until_ms)?;
            set_state(cx, of, FileState::Expired)?;
            return cx.forget_at(cx.now.saturating_add(IDEMPOTENCY_MS_MAX), table::FILE, of);
        }
        Some(_) => {}
    }
    table::FILE.delete(cx.kv, of)
}
