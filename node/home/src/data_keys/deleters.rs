//! Passes deletions from the requests that record them to the worker that replaces keys.

use crate::context::locks::LockMap;
use quorate_core::types::ChatId;
use quorate_net::workers::Signal;

const LOCKS_MAX: usize = 4_096;

#[derive(Default)]
pub struct Deleters {
    /// Held while an edit or a deletion is proposed.
    pub chats: LockMap<ChatId, (), LOCKS_MAX>,
    /// Raised when a deletion has no collection window.
    pub urgent: Signal,
}
