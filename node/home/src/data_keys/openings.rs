//! Tracks the epochs that this node is opening.

use crate::context::locks::LockMap;
use parking_lot::Mutex;
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_core::types::{AccountId, ChatId, KeyId, WallMs};
use quorate_home::rows::ChatRow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Locks remembered before unused ones are swept.
const LOCKS_MAX: usize = 4_096;

#[derive(Default)]
pub struct Openings {
    /// Held while an epoch of the chat is being opened.
    pub chats: LockMap<ChatId, (), LOCKS_MAX>,
    /// Taken before [`Self::chats`] for an edit, so that each account has one place in that queue.
    pub editors: LockMap<(ChatId, AccountId), (), LOCKS_MAX>,
    running: Mutex<BTreeSet<KeyId>>,
    /// See [`Home::backdate_keys`](crate::Home::backdate_keys).
    pub backdate_ms: AtomicU64,
}

impl Openings {
    /// Returns the time by which a chat's epochs are dated, and age.
    ///
    /// A new member's history begins 7 days before its statement, whose signer's clock may be ahead.
    pub fn key_time_ms(&self, chat: &ChatRow, wall_ms: WallMs) -> WallMs {
        let now_ms = chat.summary.tip.at_ms.clamp(wall_ms, wall_ms + STATEMENT_AHEAD_MS_MAX);
        quorate_net::failpoint!("home::key_date", |by_ms: Option<String>| {
            now_ms.saturating_sub(by_ms.and_then(|ms| ms.parse().ok()).unwrap_or(0))
        });
        now_ms.saturating_sub(self.backdate_ms.load(Ordering::Relaxed))
    }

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
