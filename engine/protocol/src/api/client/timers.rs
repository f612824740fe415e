//! Timers: chats that delete their messages, view-limited media, and the admin list.

use super::messages::{Message, MessageText};
use super::statements::PostStatement;
use crate::operation::{InvalidRequest, PageLimit};
use quorate_core::types::ChatId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

pub use quorate_authz::membership::CHAT_TTL_S_MAX;

/// Short, because the deletion that the viewer signs must still be recent when it is carried out.
pub const SEEN_TTL_S_MAX: u32 = 3600;

/// How long a chat keeps new messages and objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChatTimer {
    /// Seconds, from 1 to 365 days. `null` keeps them until somebody deletes them.
    pub ttl_s: Option<u32>,
    /// The `from_epoch` that a statement `set_timer` must name now.
    pub next_epoch: u32,
}

pub(super) fn check_ttl(name: &str, ttl_s: Option<u32>, max: u32) -> Result<(), InvalidRequest> {
    match ttl_s {
        Some(s) if s == 0 || s > max => Err(InvalidRequest::body(
            format!("{name} is {s}, it must be 1 to {max} seconds"),
            "choose a time in this range, or no timer",
        )),
        _ => Ok(()),
    }
}

operation! {
    /// Get how long the chat keeps new messages and objects. A statement `set_timer` changes it.
    GetChatTimer "ttl" GET "/v1/chats/{chat}/ttl" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "chats",
    grant: Read, |o| vec![o.chat],
    reply: 200 ChatTimer, "The timer",
}

/// The running timer of an object that its recipient has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SeenTimer {
    /// When the home deletes the object, Unix milliseconds.
    pub expires_ms: u64,
}

operation! {
    /// Start the timer of an object with `seen_ttl_s`. A repetition does not restart it.
    /// The statement is the recipient's deletion (`anyone`) of this object alone.
    MarkSeen "seen" POST "/v1/chats/{chat}/seen" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "objects",
    body: PostStatement,
    grant: Write, |o| vec![o.chat],
    reply: 200 SeenTimer, "When the object is deleted",
}

/// A text that its author deleted or replaced.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RemovedText {
    #[schema(value_type = Message)]
    pub message: MessageText,
    /// When it leaves the list, Unix milliseconds.
    pub until_ms: u64,
}

/// A page of the admin list.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RemovedTexts {
    /// In order of message id and revision.
    pub texts: Vec<RemovedText>,
    /// Pass as `after` for the next page; absent at the end.
    pub next: Option<String>,
    /// If the page leaves out texts outside the grant's dates: the newest date of their keys.
    pub older_ms: Option<u64>,
    /// Whether the chat keeps such texts. If not, the list is empty.
    #[serde(default)]
    pub keeps_removed: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RemovedQuery {
    /// Use `next` from the previous page.
    pub after: Option<String>,
    /// Texts in the page, 1 to 256; 50 when omitted.
    #[param(value_type = Option<usize>, minimum = 1, maximum = 256)]
    #[serde(default)]
    pub limit: PageLimit<50>,
}

operation! {
    /// List the texts that their authors deleted or edited in the last 48 hours. Needs an admin.
    /// Only a group or channel that has turned this on keeps them.
    ListRemovedTexts "removed" GET "/v1/chats/{chat}/removed" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "messages",
    query: RemovedQuery,
    grant: Read, |o| vec![o.chat],
    reply: 200 RemovedTexts, "A page of texts",
}

/// The setting of a chat's admin list. All members see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemovedSetting {
    /// Whether admins can read a text for 48 hours after its author has deleted or edited it.
    pub keeps_removed: bool,
}

request_bodies!(256 => RemovedSetting);

operation! {
    /// Turn the admin list of a group or channel on or off. Needs an admin. Safe to repeat.
    SetRemovedSetting "keep_removed" PUT "/v1/chats/{chat}/removed" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "chats",
    body: RemovedSetting,
    grant: Write, |o| vec![o.chat],
    reply: 200 RemovedSetting, "The setting",
}
