//! Finds the uploads that new content names, and wraps their keys under that of the content.
//!
//! Only the leader sees the plaintext, so it tells the shard which files belong to which message.

use crate::access::Author;
use crate::context::leases::LeasedKey;
use crate::data_keys::DataKeys;
use crate::error::{OperationError, Result, invalid};
use crate::objects::description::wrap_again;
use crate::shard::Shard;
use quorate_core::types::content::named_files;
use quorate_core::types::{AccountId, BlobId, ChatId, MessageId};
use quorate_home::deletion::timers::{Writing, expiry_fits};
use quorate_home::objects::{FileState, ObjectHeader, ObjectRef, SentFile};
use quorate_home::read;
use quorate_home::view::withheld::shown_object;
use quorate_http::home_api::{HomeError, UploadRefusal};
use quorate_protocol::api::objects::FILES_OF_MESSAGE_MAX;
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeSet;

/// An object that waits for its message.
pub struct UnsentFile {
    pub of: ObjectRef,
    header: ObjectHeader,
}

/// Returns the files that `content` names, and that wait for a message of `author`.
///
/// Fails if one is incomplete or has expired, so that no message arrives without its file.
pub fn unsent(
    shard: &Shard,
    chat: ChatId,
    author: AccountId,
    content: &[u8],
) -> Result<Vec<UnsentFile>> {
    let refusal = |why, detail| Err(OperationError::Home(HomeError::Upload { why, detail }));
    let mut files = Vec::new();
    for blob in named_files(content) {
        let of = ObjectRef { chat, blob };
        match shard.view(|kv| Ok((read::file_state(kv, &of)?, shown_object(kv, &of)?)))? {
            (Some(FileState::Unsent { .. }), Some(row)) if row.header.account == author => {
                files.push(UnsentFile { of, header: row.header });
            }
            (Some(FileState::Expired | FileState::Unsent { .. }), None) => {
                let detail = format!("file {blob} has expired or was deleted; upload it again");
                return refusal(UploadRefusal::Deleted, detail);
            }
            (Some(FileState::Uploading { for_message: true }), _) => {
                let detail = format!("file {blob} must be complete before a message names it");
                return refusal(UploadRefusal::Incomplete, detail);
            }
            _ => {}
        }
    }
    require_few(files.len()).map(|()| files)
}

/// Fails if one message cannot have this many files.
pub fn require_few(count: usize) -> Result<()> {
    match count <= FILES_OF_MESSAGE_MAX {
        true => Ok(()),
        false => Err(invalid(format!("a message can have at most {FILES_OF_MESSAGE_MAX} files"))),
    }
}

/// Returns the files that message `id` has, split into those that `content` names and the others.
pub fn kept_and_dropped(
    shard: &Shard,
    (chat, id): (ChatId, MessageId),
    content: &[u8],
) -> Result<(Vec<BlobId>, Vec<BlobId>)> {
    let own = shard.view(|kv| read::files_of(kv, &chat, id))?;
    let named = if own.is_empty() { BTreeSet::new() } else { named_files(content) };
    Ok(own.into_iter().partition(|blob| named.contains(blob)))
}

impl UnsentFile {
    /// Prepares the file for a message that is written under `key`.
    ///
    /// It moves to that key's epoch, so that it expires with the message and has the same readers.
    pub async fn send(
        &self,
        data_keys: &DataKeys,
        who: &Author,
        (message, what): (MessageId, Writing),
        (key, lease): (KeyRef, &LeasedKey),
    ) -> Result<SentFile> {
        let (Self { of, header }, cx) = (self, &data_keys.cx);
        let mut sent = SentFile { message, blob: of.blob, wrapped_key: None };
        if lease.facts.epoch.content() == Some(header.epoch) {
            return Ok(sent);
        }
        match wrap_again(data_keys, who, (of, header), (key, lease)).await {
            Ok(wrapped) => sent.wrapped_key = Some(wrapped.into()),
            // A bot cannot fetch the former key. Its file may stay there, if that fits the timer.
            Err(e) => {
                let (shard, now_ms) = (cx.shard(&of.chat), cx.clock.wall());
                let row = shard.chat(&of.chat)?;
                let fits = shard.view(|kv| {
                    let expires_ms =
                        read::epoch(kv, &of.chat, header.epoch)?.and_then(|it| it.expires_ms);
                    let is_bot =
                        read::member(kv, &of.chat, &who.account())?.is_some_and(|it| it.is_bot());
                    Ok((is_bot || who.is_service())
                        && expiry_fits(expires_ms, what.deadline(kv, &row, now_ms)?))
                })?;
                if !fits {
                    return Err(e);
                }
            }
        }
        Ok(sent)
    }
}
