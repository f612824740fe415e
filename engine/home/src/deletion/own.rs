//! Lists an account's messages and objects, so that it can hide them without reading the chat.

use crate::limits::{COMMAND_BYTES_MAX, EXTRA_EPOCHS_MAX};
use crate::objects::ObjectRef;
use crate::read;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::{DELETION_MESSAGES_MAX, DELETION_OBJECTS_MAX};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, BlobId, ChatId, MessageId};
use quorate_protocol::api::{DeletionPlan, DeletionTarget};
use std::collections::BTreeSet;

/// Messages, and objects, that one page passes over.
const PASSED_MAX: usize = 2048;

/// Lists as much as one statement can name: messages of the range, and objects after the target's.
pub fn list_own(
    kv: &dyn KvRead,
    (chat, account): (ChatId, AccountId),
    target: &DeletionTarget,
) -> KvResult<DeletionPlan> {
    let mut plan = DeletionPlan::default();
    let Some((first, last)) = target.range else { return Ok(plan) };
    let next_message = add_messages(kv, (chat, account), (first, last), &mut plan.messages)?;
    // Objects follow the messages. Their pages pass over the range's last message again.
    plan.next = match next_message {
        Some(id) => Some(DeletionTarget { range: Some((id, last)), ..target.clone() }),
        None => {
            let after = target.objects.last().copied();
            add_objects(kv, (chat, account), after, &mut plan.objects)?.map(|blob| DeletionTarget {
                range: Some((last, last)),
                objects: vec![blob],
                ..target.clone()
            })
        }
    };
    Ok(plan)
}

/// Returns the first message that it has left for the next page.
fn add_messages(
    kv: &dyn KvRead,
    (chat, account): (ChatId, AccountId),
    (first, last): (MessageId, MessageId),
    found: &mut Vec<MessageId>,
) -> KvResult<Option<MessageId>> {
    let headers = read::headers(kv, &chat, first..last.saturating_add(1), PASSED_MAX + 1)?;
    let (mut bytes, mut epochs) = (0, BTreeSet::new());
    for (id, header) in headers.iter().take(PASSED_MAX).filter(|(_, h)| h.account == account) {
        bytes += header.bytes;
        epochs.insert(header.epoch);
        if found.len() == DELETION_MESSAGES_MAX
            || bytes > COMMAND_BYTES_MAX
            || epochs.len() > EXTRA_EPOCHS_MAX
        {
            return Ok(Some(*id));
        }
        found.push(*id);
    }
    Ok(headers.get(PASSED_MAX).map(|(id, _)| *id))
}

/// Returns the last object that it has looked at, if more may follow.
fn add_objects(
    kv: &dyn KvRead,
    (chat, account): (ChatId, AccountId),
    after: Option<BlobId>,
    found: &mut Vec<BlobId>,
) -> KvResult<Option<BlobId>> {
    let after = after.map(|blob| ObjectRef { chat, blob });
    let all = table::OBJECT.under::<ChatId>(&chat).resume(after).keys(kv, PASSED_MAX)?;
    for of in &all {
        if read::object(kv, of)?.is_some_and(|row| row.header.account == account) {
            found.push(of.blob);
        }
        if found.len() == DELETION_OBJECTS_MAX {
            return Ok(Some(of.blob));
        }
    }
    Ok(all.get(PASSED_MAX - 1).map(|of| of.blob))
}
