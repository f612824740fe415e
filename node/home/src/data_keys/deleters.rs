//! Passes deletions from the requests that record them to the worker that replaces keys.

use crate::access::AuthorizedCaller;
use crate::context::locks::LockMap;
use crate::error::Result;
use parking_lot::Mutex;
use quorate_core::types::{ChatId, DeviceId, EpochNo, KeyId, WallMs};
use quorate_net::workers::Signal;
use std::collections::{BTreeMap, HashMap};

/// Without a remembered grant, the statement's mandate releases the key.
const GRANTS_MAX: usize = 4_096;
/// Beyond this, keys displace each other until their next attempt.
const WANTED_MAX: usize = 65_536;
const LOCKS_MAX: usize = 4_096;
/// Devices that are asked for one key between two attempts to replace it.
const ASKED_MAX: usize = 8;
/// A grant with a smaller ceiling, such as that for a title, needs its keys for its own request.
const CEILING_MIN: u32 = 8;

/// An old key that a deletion cannot get by itself.
struct WantedKey {
    id: KeyId,
    /// The devices that were told to name its epoch.
    asked: Vec<DeviceId>,
}

/// Whether the home may use the caller's grant for a wanted key.
///
/// Anybody is a subscriber, and could take each key first with a grant that releases nothing.
fn can_lend(who: &AuthorizedCaller) -> bool {
    who.require_member().is_ok() && who.grant.claims().ceiling >= CEILING_MIN
}

#[derive(Default)]
pub struct Deleters {
    /// Held while an edit or a deletion is proposed.
    pub chats: LockMap<ChatId, (), LOCKS_MAX>,
    /// Old keys that wait for any member's grant.
    wanted: Mutex<BTreeMap<(ChatId, EpochNo), WantedKey>>,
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
        wanted.insert((chat, epoch), WantedKey { id: key_id, asked: Vec::new() });
    }

    /// Removes and returns the chat's wanted keys that `who` may get.
    pub fn take_wanted(&self, chat: ChatId, who: &AuthorizedCaller) -> Vec<(EpochNo, KeyId)> {
        if !can_lend(who) {
            return Vec::new();
        }
        let (mut wanted, all) = (self.wanted.lock(), (chat, 0)..=(chat, EpochNo::MAX));
        let allowed = wanted.extract_if(all, |(_, epoch), _| who.may(&chat, *epoch).is_ok());
        allowed.map(|((_, epoch), key)| (epoch, key.id)).collect()
    }

    /// Refuses a member whose grant lacks wanted epochs, and names them.
    ///
    /// Clients then repeat the request with a grant for these epochs. One that cannot sign such a
    /// grant succeeds when it repeats the request, because each attempt asks a device only once.
    pub fn ask_for_wanted(&self, chat: ChatId, who: &AuthorizedCaller) -> Result<()> {
        if !can_lend(who) {
            return Ok(());
        }
        let (mut wanted, mut needed) = (self.wanted.lock(), Vec::new());
        for ((_, epoch), key) in wanted.range_mut((chat, 0)..=(chat, EpochNo::MAX)) {
            let is_new = key.asked.len() < ASKED_MAX && !key.asked.contains(&who.device());
            if is_new && !who.joined_after(*epoch) && who.may(&chat, *epoch).is_err() {
                key.asked.push(who.device());
                needed.push(*epoch);
            }
        }
        who.may_all(&chat, needed)
    }

    pub fn remove_expired(&self, now_ms: WallMs) {
        self.callers.lock().retain(|_, who| now_ms < who.grant.expires_ms());
    }
}
