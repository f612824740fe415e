//! Chats: create, list and show them.

use super::content::{ContentText, ONE_CONTENT_BODY_BYTES_MAX, check_content};
use crate::api::{StatementAck, registry, schema};
use crate::operation::{InvalidRequest, PageLimit, RequestBody, check_idempotency_key};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership;
use quorate_core::types::{ChatId, PublicKey, StatementHash};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// `POST /v1/chats`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateChat {
    /// 1 to 64 printable characters, new for each chat. Repeating it returns the same chat.
    #[schema(value_type = schema::IdempotencyKey)]
    pub idempotency_key: String,
    /// The title and any other fields. Stored encrypted, as message 0.
    #[schema(value_type = schema::JsonObject)]
    pub profile: ContentText,
    /// The chat's genesis, signed by the creating device. The chat's id is the hash of its payload.
    pub genesis: registry::Statement,
}

/// A chat's unencrypted metadata, and its profile if that was requested and could be decrypted.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Chat {
    /// Hex id.
    #[schema(value_type = schema::Hex32)]
    pub id: String,
    /// `own`, `dialogue`, `group`, `channel`, `settings` or `archive`.
    #[schema(value_type = schema::ChatKind)]
    pub kind: ChatKindName,
    /// Whether anyone may join.
    pub public: bool,
    /// Whether every account may read it without joining.
    #[serde(default)]
    pub allows_subscribers: bool,
    /// Unix milliseconds.
    pub created_ms: u64,
    /// Messages ever written, not counting the profile. This is also the highest id.
    pub messages: u64,
    /// How many of them were deleted for everyone, have expired, or were lost in a restore.
    pub deleted: u64,
    /// How many of `messages` were written as annotations. Absent if none was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<u64>,
    /// When the next pending deletion begins to destroy content, Unix milliseconds.
    pub pending_until_ms: Option<u64>,
    /// The timer: seconds after which new messages and objects are deleted.
    pub ttl_s: Option<u32>,
    /// Whether admins can read a text for 48 hours after its author has deleted or edited it.
    #[serde(default)]
    pub keeps_removed: bool,
    /// Key epochs opened so far, without that of the profile.
    pub epochs: u32,
    /// Whether the current key or the profile's has less fault tolerance than the write margin.
    pub under_replicated: bool,
    /// The payload of the chat's genesis. Check that it has this id, and names this home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub genesis: Option<String>,
    /// The profile, when asked for with `?profile=true`.
    #[schema(value_type = Option<schema::JsonObject>)]
    #[serde(default)]
    pub profile: Option<ContentText>,
}

/// `GET /v1/chats?after=ID&limit=N&profile=BOOL`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChatList {
    /// In order of id.
    pub chats: Vec<Chat>,
    /// Pass as `after` for the next page; absent at the end.
    pub next: Option<String>,
}

/// `GET /v1/chats/{chat}/head?invite=KEY`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ChatHead)]
pub struct ChatTip {
    /// Number of the chat's last statement at this home.
    pub number: u64,
    /// Its hash, hex: the next statement's `previous`.
    #[schema(value_type = schema::Hex32)]
    pub hash: StatementHash,
    /// The first epoch that anyone who joins may read; absent unless the chat is public.
    pub public_from: Option<u32>,
    /// The payload of the chat's genesis. Check that it has this id, and names this home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub genesis: Option<String>,
    /// With `?signed=true`: each custodian's signed tip, which shows that the dialogue exists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acks: Vec<StatementAck>,
}

impl CreateChat {
    /// The chat's id: the hash of its genesis.
    pub fn chat(&self) -> ChatId {
        membership::chat_id(&Envelope::from(&self.genesis))
    }
}

impl RequestBody for CreateChat {
    const BYTES_MAX: usize = ONE_CONTENT_BODY_BYTES_MAX;
    fn check(&self) -> Result<(), InvalidRequest> {
        check_idempotency_key("idempotency_key", &self.idempotency_key)?;
        check_content("profile", &self.profile)
    }
}

operation! {
    /// Create a chat. Repeating the idempotency key returns the same chat.
    AddChat "create_chat" POST "/v1/chats" {}
    tag: "chats",
    body: CreateChat,
    grant: Write, |o| vec![o.body.chat()],
    reply: 201 Chat, "The chat",
    location: |chat| Some(format!("/v1/chats/{}", chat.id)),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChatsQuery {
    /// Start after this chat id. Use `next` from the previous page.
    #[param(value_type = Option<String>, pattern = "^[0-9a-f]{64}$")]
    pub after: Option<ChatId>,
    /// Chats in the page, 1 to 256; 50 when omitted.
    #[param(value_type = Option<usize>, minimum = 1, maximum = 256)]
    #[serde(default)]
    pub limit: PageLimit<50>,
    /// Also decrypt the profiles. Each needs a lease or a quorum of custodians.
    #[serde(default)]
    pub profile: bool,
}

operation! {
    /// List chats in order of id.
    ListChats "list_chats" GET "/v1/chats" {}
    tag: "chats",
    query: ChatsQuery,
    grant: Read, |_| Vec::new(),
    reply: 200 ChatList, "A page of chats",
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChatQuery {
    /// Also decrypt the profile. Needs a lease or a quorum of custodians.
    #[serde(default)]
    pub profile: bool,
}

operation! {
    /// Get a chat's metadata.
    GetChat "show_chat" GET "/v1/chats/{chat}" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "chats",
    query: ChatQuery,
    grant: Read, |o| vec![o.chat],
    reply: 200 Chat, "The chat",
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TipQuery {
    /// Public key of an invitation, with its algorithm. Not needed for a public chat.
    #[param(value_type = Option<String>, pattern = "^ed25519:[0-9a-f]{64}$")]
    pub invite: Option<PublicKey>,
    /// Also ask the custodians for their signed tips. Only for a dialogue.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub signed: bool,
}

operation! {
    /// Get the tip and the genesis of a chat chain, to join the chat or to check its home.
    GetChatTip "head" GET "/v1/chats/{chat}/head" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "members",
    query: TipQuery,
    grant: Read, |_| Vec::new(),
    reply: 200 ChatTip, "The tip that the next statement must follow",
}

quorate_core::open_enum! {
    /// The kind of a [`Chat`].
    pub enum ChatKindName {
        Own = "own",
        Dialogue = "dialogue",
        Group = "group",
        Channel = "channel",
        Settings = "settings",
        Archive = "archive",
    }
}
