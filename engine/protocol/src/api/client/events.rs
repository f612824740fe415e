//! The events of `GET /v1/events`. They never contain message content.

use crate::code::ErrorCode;
use quorate_core::types::ChatId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Longest `Last-Event-ID`. It has a position for each of up to 64 chats.
pub const EVENT_ID_BYTES_MAX: usize = 8 << 10;

/// An event. The field `event` is also its name in the stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The first event of a stream.
    Opened {
        /// Names the stream for `POST /v1/events/{stream}/grant`.
        stream: String,
        /// The chats that the stream covers.
        chats: Vec<String>,
        /// When the stream ends unless it is renewed, Unix milliseconds.
        ends_ms: u64,
        /// When the home was last restored, or 0. If it changes, drop all copies of content.
        restored_ms: u64,
    },
    /// A message was written or edited.
    Message {
        chat: String,
        /// The message; 0 is the chat's profile.
        id: u64,
        /// 0 when it was written, higher when it was edited.
        revision: u32,
        /// The chat's position after this event: its counts of messages, edits and statements.
        position: String,
    },
    /// Messages or objects were deleted. Remove your copies of them.
    Deleted {
        chat: String,
        /// Ranges of messages, each with its first and its last id.
        #[schema(value_type = Vec<Vec<u64>>)]
        messages: Vec<(u64, u64)>,
        objects: Vec<String>,
        /// The chat's position after this event.
        position: String,
    },
    /// A deletion is pending. The event `deleted` before this one names what it hides.
    DeletionPending {
        chat: String,
        deletion: String,
        /// The account that signed it.
        account: String,
        /// When the destruction begins unless an admin cancels it, Unix milliseconds.
        until_ms: u64,
        /// The chat's position after this event.
        position: String,
    },
    /// An admin cancelled a pending deletion. Read the chat again.
    DeletionCancelled {
        chat: String,
        deletion: String,
        /// The account that cancelled it.
        account: String,
        /// The chat's position after this event.
        position: String,
    },
    /// There were too many edits or deletions to list. Read the chat again.
    Missed {
        chat: String,
        /// The chat's position after the edits.
        position: String,
    },
    /// The members or the rules for joining changed.
    Members {
        chat: String,
        /// Number of the newest statement.
        number: u64,
        /// The chat's position after this event.
        position: String,
    },
    /// Freezes made the chat unreadable, or thaws made it readable again.
    Unavailable { chat: String, unavailable: bool },
    /// The last event of a stream.
    End {
        /// A stable code for the reason.
        #[schema(value_type = String)]
        code: ErrorCode,
        detail: String,
        next_step: String,
    },
}

impl Event {
    /// Returns the event's name in the stream.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Opened { .. } => "opened",
            Self::Message { .. } => "message",
            Self::Deleted { .. } => "deleted",
            Self::DeletionPending { .. } => "deletion_pending",
            Self::DeletionCancelled { .. } => "deletion_cancelled",
            Self::Missed { .. } => "missed",
            Self::Members { .. } => "members",
            Self::Unavailable { .. } => "unavailable",
            Self::End { .. } => "end",
        }
    }
}

/// A renewed stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StreamRenewed {
    /// When the stream ends unless it is renewed again, Unix milliseconds.
    pub ends_ms: u64,
}

operation! {
    /// Renew a stream, on any node. The grant must be from the same device and cover the same chats.
    RenewStream "renew" POST "/v1/events/{stream}/grant" {
        /// Stream id from the event `opened`
        stream: String,
    }
    tag: "events",
    grant: Read, |_| Vec::new(),
    authorization: "`Bearer GRANT~SECRET`: the new grant and its secret",
    reply: 200 StreamRenewed, "The new end of the stream",
}

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChatEventsQuery {
    /// The chat's position when your copies were current, from an inbox row or an event.
    pub after: String,
}

/// `GET /v1/chats/{chat}/events?after=POSITION`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChatEvents {
    /// In order. New messages have no event here. After `missed`, read the chat again.
    pub events: Vec<Event>,
    /// Pass as `after` in the next request.
    pub position: String,
    /// Whether there are more events after `position`.
    pub more: bool,
    /// When the home was last restored, or 0. If it changes, drop all copies of content.
    pub restored_ms: u64,
}

operation! {
    /// List a chat's edits and deletions after a position.
    ListChatEvents "chat_events" GET "/v1/chats/{chat}/events" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "events",
    query: ChatEventsQuery,
    grant: Read, |o| vec![o.chat],
    reply: 200 ChatEvents, "The events",
}
