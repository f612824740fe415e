//! Signed deletion statements about messages.

use super::statements::ONE_STATEMENT_BODY_BYTES_MAX;
use crate::api::registry;
use crate::operation::RequestBody;
use quorate_core::types::ChatId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /v1/chats/{chat}/deletions`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PostDeletion {
    /// The deletion statement (`docs/grants.md`).
    pub statement: registry::Statement,
    /// Also test that custodians honour the mandate: fetch the keys, decrypt the messages and
    /// discard both. This uses one of the eight releases that each custodian allows.
    #[serde(default)]
    pub check: bool,
}

/// A recorded deletion statement. Recording it erases nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deletion {
    /// The hash of the statement, 64 hex characters.
    pub id: String,
    /// How many messages it names.
    pub messages: u64,
    /// Their key epochs.
    pub epochs: Vec<u32>,
    /// When it was recorded, Unix milliseconds.
    pub recorded_ms: u64,
    /// When the mandate expires, Unix milliseconds.
    pub mandate_ends_ms: u64,
    /// Whether an earlier request already recorded it.
    pub repeated: bool,
    /// The result of `check`, if it was requested.
    pub checked: Option<Vec<CheckedEpoch>>,
}

/// An epoch whose key custodians released under the mandate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckedEpoch {
    pub epoch: u32,
    /// How many of the statement's messages this key decrypted.
    pub messages: u64,
    /// The custodians whose shares opened it.
    pub custodians: Vec<String>,
}

impl RequestBody for PostDeletion {
    const BYTES_MAX: usize = ONE_STATEMENT_BODY_BYTES_MAX;
}

operation! {
    /// Record a signed request to delete messages. This erases nothing, and is safe to repeat.
    SubmitDeletion "delete" POST "/v1/chats/{chat}/deletions" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "messages",
    body: PostDeletion,
    grant: Write, |o| vec![o.chat],
    reply: 201 Deletion, "The recorded statement",
}
