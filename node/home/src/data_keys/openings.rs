//! Tracks the epochs that this node is opening.

use crate::context::locks::LockMap;
use parking_lot::Mutex;
use quorate_core::types::{AccountId, ChatId, KeyId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Locks remembered before unused ones are swept.
const LOCKS_MAX: usize = 4_096;

#[derive(Default)]
pub struct Openings {
    /// Held while an epoch of the chat is being opened.
    pub chats: LockMap<ChatId, (), LOCKS_MAX>,
    /// Taken before [`Self::chats`] for an edit, so that each account has one place in that queue.
    pub editors: LockMap<(ChatId, AccountId), (), LOCKS_MAX>,
    running: Mutex<BTreeSet<KeyId>>,
}

impl Openings {
    /// Whether this node is delivering shares of this key split itself.
    pub fn is_running(&self, key_id: &KeyId) -> bool {
        self.running.lock().contains(key_id)
    }
}

/// Marks a key split as being delivered, until dropped.
pub struct DeliveryGuard {
    openings: Arc<Openings>,
    key_id: KeyId,
}

impl DeliveryGuard {
    pub fn new(openings: &Arc<Openings>, key_id: KeyId) -> Self {
        openings.running.lock().insert(key_id);
        Self { openings: openings.clone(), key_id }
    }
}

impl Drop for DeliveryGuard {
    fn drop(&mut self) {
        self.openings.running.lock().remove(&self.key_id);
    }
}
