//! The objects of a view.

use super::View;
use super::withheld::shown_object;
use crate::objects::{FileState, ObjectRef, ObjectRow};
use crate::read::{self, ObjectPage};
use crate::rows::KvResult;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{BlobId, ChatId, DeviceId};

impl View<'_> {
    pub fn object(&self, blob: BlobId) -> KvResult<Option<ObjectRow>> {
        let of = ObjectRef { chat: self.chat, blob };
        let Some(row) = shown_object(self.kv, &of)? else { return Ok(None) };
        let is_shown = match read::file_state(self.kv, &of)? {
            Some(FileState::OfMessage(id)) => !self.hides(id)?,
            Some(FileState::Unsent { .. }) => self.reader.is_none_or(|id| id == row.header.account),
            state => !self.is_earlier_state(state),
        };
        Ok(is_shown.then_some(row))
    }

    /// Returns a page of objects in order of id, after `after`.
    pub fn objects(&self, after: Option<&BlobId>, limit: usize) -> KvResult<ObjectPage> {
        read::objects_by(self.kv, &self.chat, after, limit, |_, of| self.object(of.blob))
    }

    /// Whether an object exists, and was sent before the reader's start.
    pub fn is_earlier_object(&self, blob: BlobId) -> KvResult<bool> {
        let of = ObjectRef { chat: self.chat, blob };
        Ok(read::object(self.kv, &of)?.is_some()
            && self.is_earlier_state(read::file_state(self.kv, &of)?))
    }

    fn is_earlier_state(&self, state: Option<FileState>) -> bool {
        match state {
            None => self.start.statement > 0,
            Some(FileState::Alone { statement }) => statement < self.start.statement,
            Some(FileState::OfMessage(id) | FileState::Kept(id)) => self.is_earlier(id),
            Some(FileState::Uploading { .. } | FileState::Unsent { .. } | FileState::Expired) => {
                false
            }
        }
    }
}

/// Whether an idempotency key belongs to an object that was deleted.
pub fn is_deleted_upload(
    kv: &dyn KvRead,
    chat: &ChatId,
    device: &DeviceId,
    idempotency: &str,
) -> KvResult<bool> {
    let Some(blob) = read::upload_id(kv, chat, device, idempotency)? else { return Ok(false) };
    let of = ObjectRef { chat: *chat, blob };
    Ok(read::upload(kv, &of)?.is_none() && shown_object(kv, &of)?.is_none())
}
