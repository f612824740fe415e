//! Passes deletions from the requests that record them to the worker that replaces keys.

use crate::access::AuthorizedCaller;
use crate::context::locks::LockMap;
use crate::error::OperationError;
use parking_lot::Mutex;
use quorate_core::types::{ChatId, EpochNo, KeyId, WallMs};
use quorate_http::home_api::HomeError;
use quorate_net::workers::Signal;
use quorate_protocol::api::EpochRange;
use std::collections::{BTreeMap, HashMap};

/// Without a remembered grant, the statement's mandate releases the key.
const GRANTS_MAX: usize = 4_096;
/// Beyond this, keys displace each other until their next attempt.
const WANTED_MAX: usize = 65_536;
const LOCKS_MAX: usize = 4_096;

#[derive(Default)]
pub struct Deleters {
    /// Held while an edit or a deletion is proposed.
    pub chats: LockMap<ChatId, (), LOCKS_MAX>,
    /// Old keys that wait for any member's grant.
    wanted: Mutex<BTreeMap<(ChatId, EpochNo), KeyId>>,
    /// The latest caller who deleted something in each chat.
    callers: Mutex<HashMap<ChatId, AuthorizedCaller>>,
    /// Raised when a deletion has no collection window, after its caller was inserted.
    pub urgent: Signal,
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

    pub fn want(&self, chat: ChatId, epoch: EpochNo, key_id: KeyId) {
        let mut wanted = self.wanted.lock();
        if wanted.len() >= WANTED_MAX {
            wanted.pop_first();
        }
        wanted.insert((chat, epoch), key_id);
    }

    /// Removes and returns the chat's wanted keys that `who` may get.
    pub fn take_wanted(&self, chat: ChatId, who: &AuthorizedCaller) -> Vec<(EpochNo, KeyId)> {
        // Anybody is a subscriber, and could take each key first with a grant that releases nothing.
        if who.require_member().is_err() {
            return Vec::new();
        }
        let (mut wanted, all) = (self.wanted.lock(), (chat, 0)..=(chat, EpochNo::MAX));
        let allowed = wanted.extract_if(all, |(_, epoch), _| who.may(&chat, *epoch).is_ok());
        allowed.map(|((_, epoch), key_id)| (epoch, key_id)).collect()
    }

    /// Adds the chat's wanted epochs to those that a refused reader is told to name.
    pub fn ask_for_wanted(
        &self,
        chat: ChatId,
        who: &AuthorizedCaller,
        mut error: OperationError,
    ) -> OperationError {
        if let OperationError::Home(HomeError::Denied { epochs: Some(needed), .. }) = &mut error
            && who.require_member().is_ok()
        {
            let wanted = self.wanted.lock();
            let epochs = wanted.range((chat, 0)..=(chat, EpochNo::MAX)).map(|((_, e), _)| *e);
            let readable = epochs.filter(|epoch| !who.joined_after(*epoch));
            *needed = readable.map(EpochRange::only).fold(*needed, EpochRange::join);
        }
        error
    }

    pub fn remove_expired(&self, now_ms: WallMs) {
        self.callers.lock().retain(|_, who| now_ms < who.grant.expires_ms());
    }
}
