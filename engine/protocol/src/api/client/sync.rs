//! The inbox of an account, the events of `GET /v1/sync`, and read marks.
//!
//! A client describes the rows that it has with a [`SyncCursor`], and the home sends what differs.

use super::chats::ChatKindName;
use crate::api::schema;
use crate::code::ErrorCode;
use crate::operation::Nothing;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use quorate_core::types::{AccountId, ChatId, MessageId, Revision};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use utoipa::ToSchema;

/// The path of the sync stream. Its query parameter `cursor` is a [`SyncCursor`].
pub const SYNC_PATH: &str = "/v1/sync";
/// The number of slices of an inbox.
pub const SLICES: u8 = 64;
/// Chats with a read mark in one inbox.
pub const MARKED_CHATS_MAX: usize = 10_000;
/// Chats without a read mark in one inbox. Anybody can add an account to a chat.
pub const UNMARKED_CHATS_MAX: usize = 256;
/// The payload of a new chat's genesis. Rows carry it, so its creator must not inflate it.
pub const GENESIS_BYTES_MAX: usize = 1 << 10;

/// The first 16 bytes of a BLAKE3 hash.
pub type Tag = [u8; 16];

/// One chat in the inbox of one account. It has no content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InboxRow {
    #[schema(value_type = schema::Hex32)]
    pub chat: ChatId,
    /// As in the chat's metadata.
    #[schema(value_type = schema::ChatKind)]
    pub kind: ChatKindName,
    /// The other account of a dialogue.
    #[schema(value_type = Option<schema::Hex32>)]
    pub partner: Option<AccountId>,
    /// Whether the partner has left the dialogue. Nobody can return to one.
    pub partner_left: bool,
    /// `creator`, `admin`, `member` or `subscriber`.
    #[schema(value_type = schema::RoleInInbox)]
    pub role: InboxRole,
    /// Whether an admin has banned the account.
    pub banned: bool,
    /// The reason, if an operator has taken the chat down.
    pub takedown: Option<String>,
    /// Changes with each message, edit, deletion and statement. See `GET /v1/chats/{chat}/events`.
    pub position: String,
    pub profile_revision: Revision,
    /// The account has read up to this id. Absent until it accepts the chat.
    pub mark: Option<u64>,
    /// The partner has read up to this id; 0 outside dialogues, or if they have blocked the account.
    pub partner_mark: u64,
    /// The first message that the account can read; 0 if there is none.
    pub first: u64,
    /// The last message that the account can read; 0 if there is none.
    pub last: u64,
    /// When that message was sent, or else when the chat was created. Unix milliseconds.
    /// The start of a `pending_deletion` counts like a message, as does `deletion_cancelled_by`.
    pub last_ms: u64,
    /// The date of that message's key, Unix milliseconds.
    pub last_key_ms: Option<u64>,
    /// How many ids after the mark, from `first` to `last`, are not unread: annotations, and
    /// messages that were deleted, hidden or lost, or have expired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<u64>,
    /// The timer: seconds after which new messages and objects are deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_s: Option<u32>,
    /// Whether anyone may join the chat, and read its earlier messages. Absent means false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    /// The payload of the chat's genesis. Check that it has this id, and names this home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub genesis: Option<String>,
    /// Whether admins can read a text for 48 hours after its author has deleted or edited it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_removed: bool,
    /// Set while an admin can still cancel the deletion of the chat, or of all its messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_deletion: Option<InboxDeletion>,
    /// The other account that cancelled this account's last `clear` or `chat`. It counts as one
    /// unread message for three days, or until this account writes or reads a later message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<schema::Hex32>)]
    pub deletion_cancelled_by: Option<AccountId>,
    /// Whether the key of hidden content waits for a statement `rekey` that the account may sign.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfinished_deletion: bool,
}

/// A pending `clear` or `chat` in an [`InboxRow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InboxDeletion {
    /// The account that signed it.
    #[schema(value_type = schema::Hex32)]
    pub account: AccountId,
    /// Whether that is the inbox's own account. Otherwise the deletion counts as one unread message.
    pub own: bool,
    /// Whether it deletes the chat itself.
    pub ends_chat: bool,
    /// When the destruction begins, Unix milliseconds.
    pub until_ms: u64,
}

quorate_core::open_enum! {
    /// What the account of an [`InboxRow`] is in its chat.
    pub enum InboxRole {
        Creator = "creator",
        Admin = "admin",
        Member = "member",
        Subscriber = "subscriber",
    }
}

impl InboxRow {
    /// Hashes the row's JSON, in the form in which the home sends it.
    pub fn tag(&self) -> Tag {
        let json = serde_json::to_vec(self).expect("a row is plain JSON");
        truncate(blake3::hash(&json))
    }

    /// Counts the messages after the mark, and another account's pending deletion or cancellation.
    ///
    /// A chat that is taken down has no unread message.
    pub fn unread(&self) -> u64 {
        let deletion = u64::from(self.pending_deletion.is_some_and(|pending| !pending.own))
            + u64::from(self.deletion_cancelled_by.is_some());
        if self.takedown.is_some() {
            return deletion;
        }
        let passed = self.mark.unwrap_or(0).max(self.first.saturating_sub(1));
        self.last
            .saturating_sub(passed)
            .saturating_sub(self.annotations.unwrap_or(0))
            .saturating_add(deletion)
    }
}

fn truncate(hash: blake3::Hash) -> Tag {
    std::array::from_fn(|i| hash.as_bytes()[i])
}

/// Returns the slice of a chat: the first 6 bits of its id.
pub fn slice_of(chat: &ChatId) -> u8 {
    chat.0[0] >> 2
}

/// Hashes the tags of one slice's rows, which must be in order of chat.
pub fn slice_hash(tags: impl IntoIterator<Item = Tag>) -> Tag {
    let mut hasher = blake3::Hasher::new();
    for tag in tags {
        hasher.update(&tag);
    }
    truncate(hasher.finalize())
}

/// The hash of each slice of the rows that a client has. It never expires.
///
/// Its text is the 1,024 bytes in base64url, without padding. The default describes no rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncCursor(Vec<Tag>);

impl SyncCursor {
    /// Describes `rows`, which may be in any order.
    pub fn of<'a>(rows: impl IntoIterator<Item = &'a InboxRow>) -> Self {
        let mut slices = vec![Vec::new(); SLICES.into()];
        for row in rows {
            slices[usize::from(slice_of(&row.chat))].push((row.chat, row.tag()));
        }
        let hash = |mut slice: Vec<(ChatId, Tag)>| {
            slice.sort_unstable();
            slice_hash(slice.into_iter().map(|(_, tag)| tag))
        };
        Self(slices.into_iter().map(hash).collect())
    }

    /// Whether the client's rows in `slice` have this [`slice_hash`].
    pub fn has(&self, slice: u8, hash: &Tag) -> bool {
        self.0.get(usize::from(slice)) == Some(hash)
    }
}

impl Default for SyncCursor {
    fn default() -> Self {
        Self(vec![slice_hash([]); SLICES.into()])
    }
}

impl fmt::Display for SyncCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(self.0.as_flattened()))
    }
}

impl FromStr for SyncCursor {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
        match bytes.as_chunks::<16>() {
            (hashes, []) if hashes.len() == usize::from(SLICES) => Ok(Self(hashes.to_vec())),
            _ => Err("a cursor must be 1,024 bytes in base64url, without padding"),
        }
    }
}

/// An event of the sync stream. The field `event` is also its name in the stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "most events are rows, and programs match on them")]
pub enum SyncEvent {
    /// The first event of a stream.
    Opened {
        /// When the grant expires, Unix milliseconds. Open a new stream then.
        ends_ms: u64,
        /// When the home was last restored, or 0. If it changes, drop all copies of content.
        restored_ms: u64,
    },
    /// All rows of a slice that differs from the cursor, in order of chat. Drop its other rows.
    Slice { slice: u8, rows: Vec<InboxRow> },
    /// The rows now cover every write that was acknowledged before the request.
    Synced {
        /// Whether the account has more chats than an inbox holds.
        more: bool,
    },
    /// A row is new or has changed.
    Chat { row: InboxRow },
    /// A chat is no longer in the inbox.
    Left {
        #[schema(value_type = schema::Hex32)]
        chat: ChatId,
    },
    /// The account has changed. Read its chain, which may take a moment to have the statement.
    Account {
        /// The number of the newest statement that this home has ordered.
        number: u64,
    },
    /// The last event of a stream.
    End {
        /// A stable code for the reason.
        #[schema(value_type = String)]
        code: ErrorCode,
        detail: String,
        next_step: String,
    },
}

impl SyncEvent {
    /// Returns the event's name in the stream.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Opened { .. } => "opened",
            Self::Slice { .. } => "slice",
            Self::Synced { .. } => "synced",
            Self::Chat { .. } => "chat",
            Self::Left { .. } => "left",
            Self::Account { .. } => "account",
            Self::End { .. } => "end",
        }
    }
}

/// How far an account has read in a chat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadMark {
    /// The last message that was read. 0 accepts the chat, and marks nothing as read.
    #[schema(value_type = u64)]
    pub id: MessageId,
}

request_bodies!(256 => ReadMark);

operation! {
    /// Raise the account's read mark. A lower id changes nothing, and one beyond the last is refused.
    /// Creating a chat, or writing a message, also sets the author's mark to that id.
    /// For an account that is not a member, a mark is a subscription.
    SetMark "set_mark" PUT "/v1/chats/{chat}/mark" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "events",
    body: ReadMark,
    grant: Read, |o| vec![o.chat],
    reply: 200 ReadMark, "The mark that is now stored",
}

operation! {
    /// End a subscription. A member's mark stays until the membership ends.
    DeleteMark "delete_mark" DELETE "/v1/chats/{chat}/mark" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "events",
    grant: Read, |o| vec![o.chat],
    reply: 204 Nothing, "The account does not subscribe to the chat",
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(first_byte: u8, last: u64) -> InboxRow {
        InboxRow {
            chat: ChatId([first_byte; 32]),
            kind: ChatKindName::Group,
            partner: None,
            partner_left: false,
            role: InboxRole::Member,
            banned: false,
            takedown: None,
            position: "0.0.0.00000000".into(),
            profile_revision: 0,
            mark: None,
            partner_mark: 0,
            genesis: None,
            first: last.min(5),
            last,
            last_ms: 0,
            last_key_ms: None,
            ttl_s: None,
            public: false,
            annotations: None,
            keeps_removed: false,
            pending_deletion: None,
            deletion_cancelled_by: None,
            unfinished_deletion: false,
        }
    }

    #[test]
    fn a_cursor_differs_in_exactly_the_slices_whose_rows_differ() {
        let before = SyncCursor::of(&[row(1, 9), row(2, 9), row(4, 9), row(255, 9)]);
        let after = SyncCursor::of(&[row(4, 10), row(2, 9), row(1, 9), row(8, 9)]);
        let differs = |slice: &u8| !before.has(*slice, &after.0[usize::from(*slice)]);
        assert_eq!(Vec::from_iter((0..SLICES).filter(differs)), [1, 2, 63]);
        assert_eq!(SyncCursor::of([]), SyncCursor::default());
    }

    #[test]
    fn only_a_cursor_of_the_right_length_is_read() {
        let cursor = SyncCursor::of(&[row(1, 9)]);
        let text = cursor.to_string();
        assert_eq!(text.parse(), Ok(cursor));
        for bad in ["", "!", &text[4..], &format!("AAAA{text}")] {
            assert!(bad.parse::<SyncCursor>().is_err(), "{bad}");
        }
    }

    #[test]
    fn unread_ids_lie_after_the_mark_and_among_the_messages() {
        let unread = |mark, last| InboxRow { mark, ..row(1, last) }.unread();
        assert_eq!([None, Some(2), Some(7), Some(12)].map(|mark| unread(mark, 9)), [5, 5, 2, 0]);
        assert_eq!(unread(None, 0), 0);
        let taken_down = InboxRow { takedown: Some("ruling".into()), ..row(1, 9) };
        assert_eq!(taken_down.unread(), 0);
    }
}
