//! Passes deletions from the requests that record them to the tasks that replace keys.

use crate::access::AuthorizedCaller;
use parking_lot::Mutex;
use quorate_core::types::{ChatId, WallMs};
use std::collections::HashMap;
use tokio::sync::watch;

/// Without a remembered grant, the statement's mandate releases the key.
const GRANTS_MAX: usize = 4_096;

/// The latest caller who deleted something in each chat.
#[derive(Default)]
pub struct Deleters {
    callers: Mutex<HashMap<ChatId, AuthorizedCaller>>,
    news: watch::Sender<()>,
}

impl Deleters {
    pub fn insert(&self, chat: ChatId, who: &AuthorizedCaller) {
        let mut callers = self.callers.lock();
        if callers.len() < GRANTS_MAX || callers.contains_key(&chat) {
            callers.insert(chat, who.clone());
        }
    }

    pub fn get(&self, chat: &ChatId) -> Option<AuthorizedCaller> {
        self.callers.lock().get(chat).cloned()
    }

    pub fn remove_expired(&self, now_ms: WallMs) {
        self.callers.lock().retain(|_, who| now_ms < who.grant.expires_ms());
    }

    /// Tells the tasks that a key is due or was retired.
    pub fn wake(&self) {
        self.news.send_replace(());
    }

    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }
}
