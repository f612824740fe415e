//! Messages: append, read and edit them.

use super::content::{
    APPEND_BODY_BYTES_MAX, Content, ContentText, MESSAGES_PER_CALL_MAX, ONE_CONTENT_BODY_BYTES_MAX,
    check_content,
};
use super::statements::ONE_STATEMENT_BODY_BYTES_MAX;
use crate::api::registry;
use crate::api::schema;
use crate::code::ErrorCode;
use crate::operation::{InvalidRequest, PageLimit, RequestBody, check_idempotency_key};
use quorate_core::crypto::message::RecordKind;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{AccountId, ChatId, MessageId};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};

/// `POST /v1/chats/{chat}/messages`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Append {
    /// 1 to 256 messages, appended in this order, all or none.
    #[schema(min_items = 1, max_items = 256)]
    #[serde(with = "AtMost::<MESSAGES_PER_CALL_MAX>")]
    pub messages: Vec<NewMessage>,
    /// Appends all of them as annotations. The content of each then has at most 2,000 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotation: Option<Annotation>,
}

impl From<Vec<NewMessage>> for Append {
    fn from(messages: Vec<NewMessage>) -> Self {
        Self { messages, annotation: None }
    }
}

/// Begins an idempotency key that all devices of an account share. Its first content counts.
pub const DRAFT_KEY_PREFIX: &str = "quorate:draft-";

/// Limit for the content of an annotation, as JSON.
pub const ANNOTATION_BYTES_MAX: usize = 2_000;

/// Marks a record that is not a message, such as a reaction, a pin or a vote.
///
/// It is never unread or a chat's last message, and cannot be edited. Skip it unless you know its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Annotation {
    /// The message with which it is hidden and dropped. No key is replaced for that.
    pub target: Option<u64>,
}

impl Annotation {
    /// Returns `None` for a message or profile.
    pub fn of(kind: RecordKind) -> Option<Self> {
        kind.is_annotation().then_some(Self { target: kind.target() })
    }
}

impl From<Annotation> for RecordKind {
    fn from(Annotation { target }: Annotation) -> Self {
        Self::Annotation { target }
    }
}

/// One message to append.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    /// 1 to 64 printable characters, unique per device and chat for seven days.
    /// A key that begins with `quorate:draft-` is unique per account, and its first content counts.
    #[schema(value_type = schema::IdempotencyKey)]
    pub idempotency_key: String,
    #[schema(value_type = schema::JsonObject)]
    pub content: ContentText,
}

/// The appended messages.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Appended {
    /// One per message, in order.
    pub messages: Vec<Written>,
}

/// The id and revision of a written message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Written {
    pub id: u64,
    /// Revision; also its `ETag`.
    pub revision: u32,
    /// When this revision was written, Unix milliseconds.
    pub at_ms: u64,
    /// True when an earlier request with this idempotency key had written it.
    pub repeated: bool,
    /// True when that message has been deleted since. It is not written again.
    pub deleted: bool,
}

/// `PUT /v1/chats/{chat}/messages/{id}` with `If-Match: "REVISION"`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    /// 1 to 64 printable characters.
    #[schema(value_type = schema::IdempotencyKey)]
    pub idempotency_key: String,
    /// The whole new content.
    #[schema(value_type = schema::JsonObject)]
    pub content: ContentText,
    /// The deletion statement `former` for the content that is replaced.
    pub former: registry::Statement,
    /// Replace the key of the former content at once, as in a deletion.
    #[serde(default)]
    pub now: bool,
    /// Keep the message's files that the new content does not name, as objects without a message.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_files: bool,
}

/// A decrypted message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Message {
    /// Message id; 0 is the profile.
    pub id: u64,
    /// Revision; also its `ETag`.
    pub revision: u32,
    /// Unix milliseconds when first written.
    pub sent_ms: u64,
    /// Unix milliseconds of the last edit.
    pub edited_ms: Option<u64>,
    /// The account that wrote this revision. Show it as the sender: any member can put a name into `content`.
    #[schema(value_type = schema::Hex32)]
    pub account: AccountId,
    /// The device or service that wrote this revision.
    pub device: String,
    /// The epoch whose key encrypts this revision.
    pub epoch: u32,
    /// The date of that key, Unix milliseconds. Profiles and settings have none.
    #[serde(default)]
    pub key_ms: Option<u64>,
    /// In a page of a channel, how many read marks have passed it. Absent if none has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub views: Option<u64>,
    /// Set if the record is not a message. Only a page that asks for annotations has such records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotation: Option<Annotation>,
    #[schema(value_type = schema::JsonObject)]
    #[serde(deserialize_with = "super::content::deserialize_content")]
    pub content: Content,
}

/// A [`Message`] as finished JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RawMessage {
    pub revision: u32,
    pub json: JsonText,
}

/// The JSON of a [`Message`]. A home sends it without parsing the content.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MessageText(pub JsonText);

impl MessageText {
    pub fn parse(&self) -> serde_json::Result<Message> {
        serde_json::from_slice(&self.0.0)
    }
}

/// The text of one JSON value. It becomes the body of a reply without a copy.
#[derive(Clone, Debug)]
pub struct JsonText(pub Vec<u8>);

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value: &RawValue =
            serde_json::from_slice(&self.0).map_err(<S::Error as serde::ser::Error>::custom)?;
        value.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Box::<RawValue>::deserialize(deserializer)?;
        Ok(Self(Box::<str>::from(value).into_string().into_bytes()))
    }
}

/// `GET /v1/chats/{chat}/messages?from=ID&limit=N`
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Page {
    /// In order of id, also when going backwards. Deleted messages and annotations leave gaps.
    pub messages: Vec<Message>,
    /// Messages that this page has passed over, because they were sent before the membership began.
    pub skipped: u64,
    /// Pass as `from` for the next page, or as `before` if the request had that. Absent at the end.
    pub next: Option<u64>,
    /// Messages of this page that are left out, because they were edited at a date outside the grant.
    #[serde(default)]
    pub closed: Vec<Closed>,
    /// The message at which the grant's dates end this page. `next` is then absent.
    pub beyond: Option<Closed>,
    /// Comes with `beyond` if the grant opens messages past it. Use it like `next`.
    pub next_open: Option<u64>,
}

/// A message whose key the grant does not open. Sign for its date only if the user asks for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Closed {
    pub id: u64,
    /// The date of its key, Unix milliseconds.
    pub date_ms: u64,
}

impl RequestBody for Append {
    const BYTES_MAX: usize = APPEND_BODY_BYTES_MAX;
    fn check(&self) -> Result<(), InvalidRequest> {
        let count = self.messages.len();
        if !(1..=MESSAGES_PER_CALL_MAX).contains(&count) {
            return Err(InvalidRequest::body(
                format!("messages has {count} items, it must have 1 to {MESSAGES_PER_CALL_MAX}"),
                "send fewer messages in each request",
            ));
        }
        let mut seen = BTreeMap::new();
        for (i, message) in self.messages.iter().enumerate() {
            let key = message.idempotency_key.as_str();
            check_idempotency_key(&format!("messages[{i}].idempotency_key"), key)?;
            check_content(&format!("messages[{i}].content"), &message.content)?;
            if let Some(first) = seen.insert(key, i) {
                return Err(InvalidRequest {
                    code: ErrorCode::IdempotencyKeyInvalid,
                    detail: format!("messages[{i}] has the idempotency key of messages[{first}]"),
                    next_step: "give every message an idempotency key of its own",
                });
            }
        }
        Ok(())
    }
}

operation! {
    /// Append messages in this order, all or none.
    AppendMessages "append" POST "/v1/chats/{chat}/messages" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "messages",
    body: Append,
    grant: Write, |o| vec![o.chat],
    reply: 201 Appended, "The id of each message",
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct PageQuery {
    /// First message id; 1 when omitted. 0 is the profile.
    #[param(value_type = Option<u64>)]
    pub from: Option<MessageId>,
    /// Go backwards: list the last messages before this id, but none before `from`.
    #[param(value_type = Option<u64>)]
    pub before: Option<MessageId>,
    /// Messages in the page, 1 to 256; 50 when omitted.
    #[param(value_type = Option<usize>, minimum = 1, maximum = 256)]
    #[serde(default)]
    pub limit: PageLimit<50>,
    /// Also list annotations: records that are not messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub annotations: bool,
}

operation! {
    /// List messages in order of id.
    ListMessages "page" GET "/v1/chats/{chat}/messages" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "messages",
    query: PageQuery,
    grant: Read, |o| vec![o.chat],
    cookie: true,
    reply: 200 Page, "A page of messages",
    sent: JsonText, |page| page.0,
}

operation! {
    /// Get a message, but no annotation. The `ETag` is its revision, and can be used in `If-None-Match`.
    GetMessage "message" GET "/v1/chats/{chat}/messages/{id}" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// Message id; 0 is the profile
        id: MessageId,
    }
    tag: "messages",
    grant: Read, |o| vec![o.chat],
    cookie: true,
    reply: 200 Message, "The message",
    sent: RawMessage, |message| message.json.0,
    revision: |message| Some(message.revision),
}

impl RequestBody for Edit {
    const BYTES_MAX: usize = ONE_CONTENT_BODY_BYTES_MAX + ONE_STATEMENT_BODY_BYTES_MAX;
    fn check(&self) -> Result<(), InvalidRequest> {
        check_idempotency_key("idempotency_key", &self.idempotency_key)?;
        check_content("content", &self.content)
    }
}

operation! {
    /// Replace a message's content, if it is still at the revision that `If-Match` names.
    /// Only its author can edit a message, and only admins the profile.
    EditMessage "edit" PUT "/v1/chats/{chat}/messages/{id}" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// Message id; 0 is the profile
        id: MessageId,
    }
    tag: "messages",
    replaces: revision,
    body: Edit,
    grant: Write, |o| vec![o.chat],
    reply: 200 Written, "The new revision",
    revision: |written| Some(written.revision),
}
