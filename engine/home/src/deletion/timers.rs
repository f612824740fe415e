//! Timers: when content is hidden, and which epochs may hold it.
//!
//! Content with a timer is written only under a key that expires shortly after it, and other content
//! only under a key that never expires. So custodians end a timer even if the home does nothing.
//! They refuse a share whose expiry does not fit the timer in the chat's chain.

use super::rows::{Deadline, Timer};
use crate::objects::UPLOAD_KEY_MS_MIN;
use crate::rows::{ChatRow, KvResult, has_level_4, table};
use quorate_authz::membership::key_slack_ms;
use quorate_core::types::kv::{Kv, KvRead};
use quorate_core::types::{ChatId, MessageId, WallMs};

/// What is about to be encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writing {
    /// This many new records or objects.
    New(u32),
    /// A record that exists already, with this many new files. It keeps its deadline.
    Again(MessageId, u32),
    /// An upload, which has no deadline yet. Its key must fit the timer, and last for a while.
    Upload,
}

impl Writing {
    /// Any revision of the profile. It has a key of its own, and no deadline.
    pub const PROFILE: Self = Self::Again(0, 0);

    /// Returns what a new upload is. Below level 4, its timer starts at once.
    pub fn upload(kv: &dyn KvRead) -> KvResult<Self> {
        Ok(if has_level_4(kv)? { Self::Upload } else { Self::New(1) })
    }

    pub fn count(self) -> u32 {
        match self {
            Self::New(count) => count,
            Self::Again(_, files) => 1 + files,
            Self::Upload => 1,
        }
    }

    pub fn deadline(
        self,
        kv: &dyn KvRead,
        chat: &ChatRow,
        now_ms: WallMs,
    ) -> KvResult<Option<Deadline>> {
        if let Self::Again(id, _) = self {
            return table::DEADLINE.get(kv, (chat.summary.chat, id));
        }
        Ok(chat.summary.ttl_s().map(|ttl_s| {
            let ttl_ms = u64::from(ttl_s) * 1000;
            let life_ms = if self == Self::Upload { ttl_ms.max(UPLOAD_KEY_MS_MIN) } else { ttl_ms };
            let slack_ms = ttl_ms + key_slack_ms(ttl_ms) - life_ms;
            Deadline { at_ms: now_ms.saturating_add(life_ms), slack_ms }
        }))
    }
}

/// Whether a key with this expiry may encrypt content with this deadline.
pub fn expiry_fits(expires_ms: Option<WallMs>, deadline: Option<Deadline>) -> bool {
    match deadline {
        None => expires_ms.is_none(),
        Some(d) => expires_ms.is_some_and(|at| (d.at_ms..=d.key_expires_ms()).contains(&at)),
    }
}

impl Timer {
    pub(crate) fn start(&self, kv: &mut dyn Kv, at_ms: WallMs) -> KvResult<()> {
        if let Some(chat) = self.hides_content_of() {
            table::CHAT_TIMER.insert(kv, (chat, at_ms, self))?;
        }
        table::TIMER.insert(kv, (at_ms, self))
    }

    /// Removes the timer that was started for `at_ms`.
    pub(crate) fn stop(&self, kv: &mut dyn Kv, at_ms: WallMs) -> KvResult<()> {
        if let Some(chat) = self.hides_content_of() {
            table::CHAT_TIMER.delete(kv, (chat, at_ms, self))?;
        }
        table::TIMER.delete(kv, (at_ms, self))
    }

    fn hides_content_of(&self) -> Option<&ChatId> {
        match self {
            Self::Message(chat, _) => Some(chat),
            Self::Object(of) | Self::Seen(of) => Some(&of.chat),
            Self::Epoch(..)
            | Self::Hold(_)
            | Self::AdminKey(_)
            | Self::Retired(_)
            | Self::Row(_)
            | Self::Orphaned(_)
            | Self::Subscriptions(_)
            | Self::Pending(..)
            | Self::Unsent(_)
            | Self::Unseen(..) => None,
        }
    }
}

/// Returns up to `limit` timers that end at or before `time_ms`, each with its time.
///
/// With `chat`, they are those of its messages and objects.
pub(crate) fn due(
    kv: &dyn KvRead,
    chat: Option<&ChatId>,
    time_ms: WallMs,
    limit: usize,
) -> KvResult<Vec<(WallMs, Timer)>> {
    let end_ms = time_ms.saturating_add(1);
    let Some(chat) = chat else { return table::TIMER.all().before(end_ms).keys(kv, limit) };
    let keys = table::CHAT_TIMER.between(chat, (chat, end_ms)).keys(kv, limit)?;
    Ok(keys.into_iter().map(|(_, at_ms, timer)| (at_ms, timer)).collect())
}

/// Whether a timer of the shard, or of the content of `chat`, ends at or before `time_ms`.
pub fn any_due(kv: &dyn KvRead, chat: Option<&ChatId>, time_ms: WallMs) -> KvResult<bool> {
    Ok(!due(kv, chat, time_ms, 1)?.is_empty())
}
