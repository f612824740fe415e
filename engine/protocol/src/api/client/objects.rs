//! The JSON of large objects: photos, videos, documents.

use super::timers::{SEEN_TTL_S_MAX, check_ttl};
use crate::api::schema;
use crate::operation::{InvalidRequest, Nothing, PageLimit, RequestBody, check_idempotency_key};
use quorate_core::types::{BlobId, ChatId};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The default chunk size.
pub const CHUNK_BYTES: u32 = 1 << 20;
/// The smallest chunk size for an object with several chunks.
pub const CHUNK_BYTES_MIN: u32 = 64 << 10;
pub const NAME_CHARS_MAX: usize = 255;
/// Uploads with `for_message` that one message can name.
pub const FILES_OF_MESSAGE_MAX: usize = 64;
/// The same for all messages of one request.
pub const FILES_OF_REQUEST_MAX: usize = 1024;
pub const MEDIA_TYPE_CHARS_MAX: usize = 127;
pub use crate::operation::PAGE_ITEMS_MAX as OBJECTS_PER_PAGE_MAX;
const BEGIN_BODY_BYTES_MAX: usize = 16 << 10;

/// `POST /v1/chats/{chat}/uploads`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginUpload {
    /// 1 to 64 printable characters, unique per device and chat. Repeating it returns the same
    /// upload, for as long as the upload or its object exists.
    #[schema(value_type = schema::IdempotencyKey)]
    pub idempotency_key: String,
    /// Bytes of the whole object.
    pub length: u64,
    /// Bytes of a chunk, 65,536 to 4,194,304; a mebibyte when omitted, more for objects over 64 GiB.
    #[serde(default)]
    #[schema(minimum = 65536, maximum = 4194304)]
    pub chunk_bytes: Option<u32>,
    /// File name, at most 255 characters. Stored encrypted.
    #[serde(default)]
    #[schema(min_length = 1, max_length = 255)]
    pub name: Option<String>,
    /// Media type, such as `image/jpeg`. Stored encrypted.
    #[serde(default)]
    #[schema(max_length = 127)]
    pub media_type: Option<String>,
    /// In a dialogue: delete the object 1 to 3,600 seconds after its recipient has seen it.
    #[serde(default)]
    #[schema(minimum = 1, maximum = 3600)]
    pub seen_ttl_s: Option<u32>,
    /// The object is for a message of this account, which will name it in `quorate:files`.
    /// Until then nobody else sees it, and it expires after at most a day. It then shares the message's timer and deletion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub for_message: bool,
}

/// An upload in progress, or one that became an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Upload {
    /// Id of the upload and of the resulting object, 32 hex characters.
    pub id: String,
    /// Bytes of the whole object.
    pub length: u64,
    /// Bytes of a chunk; the last may be shorter.
    pub chunk_bytes: u32,
    /// How many chunks there are, at least one.
    pub chunks: u32,
    /// The stored chunks, as ranges of first and last index.
    #[schema(value_type = Vec<Vec<u32>>)]
    pub stored: Vec<(u32, u32)>,
    /// When an incomplete upload expires, Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// Whether the upload has become an object.
    pub complete: bool,
}

impl Upload {
    /// Whether chunk `index` is stored.
    pub fn has(&self, index: u32) -> bool {
        self.stored.iter().any(|(first, last)| (*first..=*last).contains(&index))
    }
}

/// The metadata of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StoredObject)]
pub struct Object {
    /// Its id, 32 hex characters.
    pub id: String,
    /// Size in bytes.
    pub length: u64,
    /// Bytes of a chunk: reads that begin and end at multiples of it are the cheapest.
    pub chunk_bytes: u32,
    /// Account that uploaded it.
    pub account: String,
    /// Device that uploaded it.
    pub device: String,
    /// Key epoch it is sealed under.
    pub epoch: u32,
    /// The date of that key, Unix milliseconds. Settings have none.
    #[serde(default)]
    pub key_ms: Option<u64>,
    /// When its upload began, Unix milliseconds.
    pub at_ms: u64,
    /// Whether name and media type were decrypted. In a list, a missing grant or quorum prevents it.
    /// Only then has the key confirmed `account`, `device` and `at_ms`.
    pub opened: bool,
    /// File name, if the uploader gave one.
    pub name: Option<String>,
    /// Media type, if the uploader gave one.
    pub media_type: Option<String>,
    /// If set, the recipient's client must call `POST …/seen` when it shows the object.
    pub seen_ttl_s: Option<u32>,
    /// The message with which it is deleted. Only an upload with `for_message` gets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<u64>,
}

/// utoipa takes a field of a type named `Object` for any JSON object.
type StoredObject = Object;

/// `GET /v1/chats/{chat}/objects?after=ID&limit=N`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectList {
    /// In order of id.
    pub objects: Vec<StoredObject>,
    /// Pass as `after` for the next page; absent at the end.
    pub next: Option<String>,
}

impl RequestBody for BeginUpload {
    const BYTES_MAX: usize = BEGIN_BODY_BYTES_MAX;
    fn check(&self) -> Result<(), InvalidRequest> {
        check_idempotency_key("idempotency_key", &self.idempotency_key)?;
        check_ttl("seen_ttl_s", self.seen_ttl_s, SEEN_TTL_S_MAX)?;
        let named = |n: &String| (1..=NAME_CHARS_MAX).contains(&n.chars().count());
        if !self.name.as_ref().is_none_or(named) {
            return Err(InvalidRequest::body(
                format!("name must have 1 to {NAME_CHARS_MAX} characters"),
                "shorten the name, or leave it out",
            ));
        }
        if !self.media_type.as_deref().is_none_or(is_media_type) {
            return Err(InvalidRequest::body(
                "media_type is not a valid media type",
                "send a type and a subtype such as image/jpeg, without parameters, or leave it out",
            ));
        }
        Ok(())
    }
}

/// Whether a text is type and subtype as in RFC 6838, section 4.2.
pub fn is_media_type(text: &str) -> bool {
    let name = |n: &str| {
        n.starts_with(|c: char| c.is_ascii_alphanumeric())
            && n.chars().all(|c| c.is_ascii_alphanumeric() || "!#$&-^_.+".contains(c))
    };
    text.len() <= MEDIA_TYPE_CHARS_MAX
        && text.split_once('/').is_some_and(|(a, b)| name(a) && name(b))
}

operation! {
    /// Start an upload. Repeat the idempotency key to resume an interrupted one.
    StartUpload "begin" POST "/v1/chats/{chat}/uploads" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "objects",
    body: BeginUpload,
    grant: Write, |o| vec![o.chat],
    reply: 201 Upload, "The upload and its stored chunks",
}

operation! {
    /// Get the progress of an upload that the caller's device started.
    GetUpload "upload" GET "/v1/chats/{chat}/uploads/{object}" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// The upload, 32 hex characters
        object: BlobId,
    }
    tag: "objects",
    grant: Write, |o| vec![o.chat],
    reply: 200 Upload, "The upload and its stored chunks",
}

operation! {
    /// Turn an upload into an object. Safe to repeat.
    CompleteUpload "complete" POST "/v1/chats/{chat}/uploads/{object}/complete" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// The upload, 32 hex characters
        object: BlobId,
    }
    tag: "objects",
    grant: Write, |o| vec![o.chat],
    reply: 200 Object, "The object",
}

operation! {
    /// Cancel an incomplete upload and delete its chunks. Safe to repeat.
    AbandonUpload "abandon" DELETE "/v1/chats/{chat}/uploads/{object}" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// The upload, 32 hex characters
        object: BlobId,
    }
    tag: "objects",
    grant: Write, |o| vec![o.chat],
    reply: 204 Nothing, "The upload no longer exists",
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ObjectsQuery {
    /// Start after this object id. Use `next` from the previous page.
    #[param(value_type = Option<String>, pattern = "^[0-9a-f]{32}$")]
    pub after: Option<BlobId>,
    /// Objects in the page, 1 to 256; 50 when omitted.
    #[param(value_type = Option<usize>, minimum = 1, maximum = 256)]
    #[serde(default)]
    pub limit: PageLimit<50>,
}

operation! {
    /// List a chat's objects in order of id.
    ListObjects "objects" GET "/v1/chats/{chat}/objects" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "objects",
    query: ObjectsQuery,
    grant: Read, |o| vec![o.chat],
    cookie: true,
    reply: 200 ObjectList, "A page of objects",
}

operation! {
    /// Get an object's name, media type and size.
    GetObject "object" GET "/v1/chats/{chat}/objects/{object}" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// The object, 32 hex characters
        object: BlobId,
    }
    tag: "objects",
    grant: Read, |o| vec![o.chat],
    cookie: true,
    reply: 200 Object, "The object, without its bytes",
}
