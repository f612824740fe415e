//! Finds what is destroyed together with messages: their files and their annotations.
//!
//! Other accounts choose the epochs of annotations. So a statement names only those that its
//! signer opens anyway, and the others [wait for a later one](super::unfinished).

use super::read::rekey;
use crate::limits::{ANNOTATIONS_AT_ONCE_MAX, DELETED_AT_ONCE_MAX};
use crate::objects::ObjectRef;
use crate::read;
use crate::rows::{KvResult, has_level_4, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{BlobId, ChatId, EpochNo, MessageId};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct Dependents {
    /// The number of the messages' files. Counting ends a little beyond [`DELETED_AT_ONCE_MAX`].
    pub files: usize,
    /// At most [`ANNOTATIONS_AT_ONCE_MAX`].
    pub annotations: Vec<MessageId>,
    /// The epochs whose keys open one of them, or an earlier copy of a named object's key.
    pub epochs: BTreeSet<EpochNo>,
}

impl Dependents {
    /// Looks at `messages`, and at the `objects` that a statement names itself.
    pub fn find(
        kv: &dyn KvRead,
        chat: &ChatId,
        (messages, objects): (&[MessageId], &[BlobId]),
        with_files: bool,
    ) -> KvResult<Self> {
        let mut found = Self::default();
        if !has_level_4(kv)? {
            return Ok(found);
        }
        for &blob in objects {
            found.add_file(kv, ObjectRef { chat: *chat, blob })?;
        }
        if with_files && table::MESSAGE_FILE.under(chat).any(kv)? {
            for &id in messages {
                if found.files > DELETED_AT_ONCE_MAX {
                    break;
                }
                for blob in read::files_of(kv, chat, id)? {
                    found.files += 1;
                    found.add_file(kv, ObjectRef { chat: *chat, blob })?;
                }
            }
        }
        if table::ANNOTATION.under(chat).any(kv)? {
            for &target in messages {
                let left = ANNOTATIONS_AT_ONCE_MAX - found.annotations.len();
                for (.., id) in table::ANNOTATION.under((chat, target)).keys(kv, left)? {
                    found.annotations.push(id);
                    found.epochs.extend(read::header(kv, chat, id)?.map(|header| header.epoch));
                }
            }
        }
        Ok(found)
    }

    fn add_file(&mut self, kv: &dyn KvRead, of: ObjectRef) -> KvResult<()> {
        self.epochs.extend(read::object(kv, &of)?.map(|row| row.header.epoch));
        for epoch in table::FILE.get(kv, of)?.into_iter().flat_map(|row| row.former_epochs) {
            let row = rekey(kv, &of.chat, epoch)?;
            self.epochs.extend((row.covers < row.removals).then_some(epoch));
        }
        Ok(())
    }
}
