//! The members and invites of a chat.

use crate::api::schema;
use crate::operation::PageLimit;
use quorate_core::types::{AccountId, ChatId, StatementHash};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// `GET /v1/chats/{chat}/members?after=ACCOUNT&limit=N`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Members {
    /// Number of the chat's last statement at this home.
    pub number: u64,
    /// Its hash, hex: the next statement's `previous`.
    #[schema(value_type = schema::Hex32)]
    pub hash: StatementHash,
    /// In order of account.
    pub members: Vec<Member>,
    /// Pass as `after` for the next page; absent at the end.
    pub next: Option<String>,
}

/// One member of a chat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// Account, 64 hex characters.
    #[schema(value_type = schema::Hex32)]
    pub account: String,
    /// `creator`, `admin` or `member`; `closed` for a closed account, which has no rights.
    #[schema(value_type = schema::MemberRole)]
    pub role: String,
    /// First key epoch the account may read. A bot has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_epoch: Option<u32>,
    /// Whether it is a bot, which may read no epoch.
    pub bot: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct MembersQuery {
    /// Start after this account id. Use `next` from the previous page.
    #[param(value_type = Option<String>, pattern = "^[0-9a-f]{64}$")]
    pub after: Option<AccountId>,
    /// Members in the page, 1 to 256; 256 when omitted.
    #[param(value_type = Option<usize>, minimum = 1, maximum = 256)]
    #[serde(default)]
    pub limit: PageLimit<256>,
}

operation! {
    /// List a chat's members, with the tip of its chain.
    ListMembers "members" GET "/v1/chats/{chat}/members" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "members",
    query: MembersQuery,
    grant: Read, |o| vec![o.chat],
    reply: 200 Members, "A page of members",
}

/// `GET /v1/chats/{chat}/invites`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Invites {
    /// In order of key, at most 256. Expired invites are listed until they are revoked.
    pub invites: Vec<ListedInvite>,
}

/// An invite, without the secret that its link contains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedInvite {
    /// Its public key, with the algorithm.
    pub key: String,
    /// The account that created it.
    pub issuer: String,
    /// Whether the device that created it was revoked, so that nobody can join with it.
    pub device_revoked: bool,
    /// First key epoch that it lets a new member read.
    pub from_epoch: u32,
    /// Whether a new member may read keys that are dated over 7 days before the join.
    pub history: bool,
    /// Unix milliseconds.
    pub expires_ms: u64,
    /// How many more accounts can join with it.
    pub uses: u32,
}

operation! {
    /// List a chat's invites. Needs an admin.
    ListInvites "invites" GET "/v1/chats/{chat}/invites" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "members",
    grant: Read, |o| vec![o.chat],
    reply: 200 Invites, "All invites",
}
