//! Pending deletions: all members see them, and admins cancel them.

use super::{DeletionTarget, DeletionsQuery, PostStatement};
use crate::api::registry;
use crate::api::schema;
use quorate_core::types::{AccountId, ChatId, DeviceId, StatementHash};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A deletion that is pending, or that was cancelled within the last year.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingDeletion {
    /// The hash of the statement, 64 hex characters.
    #[schema(value_type = schema::Hex32)]
    pub id: StatementHash,
    /// The account that signed it.
    #[schema(value_type = schema::Hex32)]
    pub account: AccountId,
    /// The device that signed it.
    #[schema(value_type = schema::Hex32)]
    pub device: DeviceId,
    pub target: DeletionTarget,
    /// The statement's date, Unix milliseconds. A cancellation must have a later one.
    pub signed_ms: u64,
    /// When the destruction begins, Unix milliseconds. Absent after a cancellation.
    pub until_ms: Option<u64>,
    pub cancelled: Option<CancelledBy>,
}

/// Who cancelled a deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CancelledBy {
    #[schema(value_type = schema::Hex32)]
    pub account: AccountId,
    /// When the home recorded it, Unix milliseconds.
    pub at_ms: u64,
    /// The signed cancellation (`docs/grants.md`).
    pub statement: registry::Statement,
}

/// `GET /v1/chats/{chat}/pending-deletions?after=ID&limit=N`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingDeletionList {
    /// In order of id.
    pub deletions: Vec<PendingDeletion>,
    /// Pass as `after` for the next page; absent at the end.
    #[schema(value_type = Option<schema::Hex32>)]
    pub next: Option<StatementHash>,
}

operation! {
    /// List a chat's pending and cancelled deletions, whoever signed them.
    ListPendingDeletions "pending_deletions" GET "/v1/chats/{chat}/pending-deletions" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "deletions",
    query: DeletionsQuery,
    grant: Read, |o| vec![o.chat],
    reply: 200 PendingDeletionList, "A page of deletions",
}

operation! {
    /// Cancel a pending deletion with an admin's signed statement. Safe to repeat.
    CancelDeletion "cancel_deletion" POST "/v1/chats/{chat}/deletions/{deletion}/cancel" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// Deletion id, 64 hex characters
        deletion: StatementHash,
    }
    tag: "deletions",
    body: PostStatement,
    grant: Write, |o| vec![o.chat],
    reply: 200 PendingDeletion, "The cancelled deletion",
}
