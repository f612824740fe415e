//! Deletions: submit a signed statement, follow its progress, and get its proof.

mod levels;
mod pending;
mod proof;
#[cfg(test)]
mod tests;
mod unfinished;

pub use levels::{DeletionLevel, KeyStage, OldKey, OtherSplit, ShareStatus, level_of};
pub use pending::*;
pub use proof::{DeletionProof, DeletionProofError, IgnoredAttestation, ReportSignature};
pub use unfinished::*;

use super::statements::{ONE_STATEMENT_BODY_BYTES_MAX, PostStatement};
use crate::api::registry;
use crate::api::schema;
use crate::operation::{InvalidRequest, PageLimit, RequestBody};
use quorate_authz::deletion::restores::Restores;
use quorate_authz::deletion::{DELETION_MESSAGES_MAX, DELETION_OBJECTS_MAX, DeletionScope};
use quorate_core::types::{AccountId, BlobId, ChatId, StatementHash};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// What is to be deleted. The fields are those of the statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeletionTarget {
    /// `own`, `anyone`, `me`, `former`, `rekey`, `clear` or `chat`.
    #[schema(value_type = schema::DeletionKind)]
    pub what: DeletionScope,
    /// At most 512 message ids, ascending.
    #[serde(default)]
    #[schema(max_items = 512)]
    pub messages: Vec<u64>,
    /// Only for `me` and with `hide_only`, instead of `messages`: the first and the last message.
    #[serde(default)]
    #[schema(value_type = Option<Vec<u64>>, min_items = 2, max_items = 2)]
    pub range: Option<(u64, u64)>,
    /// At most 32 object ids, ascending.
    #[serde(default)]
    #[schema(value_type = Vec<schema::Hex16>, max_items = 32)]
    pub objects: Vec<BlobId>,
    /// Only for `anyone`, `clear` and `chat`: destroy nothing for 24 hours. It must agree with the plan.
    #[serde(default)]
    pub pending: bool,
    /// Only for `own`: hide the content for everybody, but name no epoch, and so open no key.
    #[serde(default)]
    pub hide_only: bool,
    /// Only in a plan, and no field of the statement: the deletion will have `keep_files`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_files: bool,
}

impl DeletionTarget {
    /// Names messages, in any order. `clear` and `chat` name none.
    pub fn new(what: DeletionScope, messages: &[u64]) -> Self {
        Self {
            what,
            messages: ascending(messages),
            range: None,
            objects: Vec::new(),
            pending: false,
            hide_only: false,
            keep_files: false,
        }
    }

    /// Names these objects, too.
    #[must_use]
    pub fn with_objects(self, objects: &[BlobId]) -> Self {
        Self { objects: ascending(objects), ..self }
    }
}

fn ascending<T: Ord + Copy>(items: &[T]) -> Vec<T> {
    std::collections::BTreeSet::from_iter(items).into_iter().copied().collect()
}

impl RequestBody for DeletionTarget {
    const BYTES_MAX: usize = ONE_STATEMENT_BODY_BYTES_MAX;
    fn check(&self) -> Result<(), InvalidRequest> {
        if self.messages.len() > DELETION_MESSAGES_MAX || self.objects.len() > DELETION_OBJECTS_MAX
        {
            let detail = format!(
                "a deletion names at most {DELETION_MESSAGES_MAX} messages and {DELETION_OBJECTS_MAX} objects"
            );
            return Err(InvalidRequest::body(detail, "split it into several deletions"));
        }
        if let Some((first, last)) = self.range.filter(|(first, last)| first > last) {
            let detail = format!("the range {first}-{last} runs backwards");
            return Err(InvalidRequest::body(detail, "put the lower id first"));
        }
        if self.hide_only && self.what != DeletionScope::Own {
            let detail = "only `own` can hide content without naming an epoch";
            return Err(InvalidRequest::body(detail, "leave out `hide_only`"));
        }
        let profile = self.messages.contains(&0) || matches!(self.range, Some((0, _)));
        if profile && self.what != DeletionScope::Former {
            let detail = "message 0 is the chat's profile, and cannot be deleted";
            return Err(InvalidRequest::body(detail, "edit the profile, or delete the chat"));
        }
        Ok(())
    }
}

/// What a device must know to sign a deletion statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeletionPlan {
    /// The epochs that the statement must name, ascending, each with its round.
    #[schema(value_type = Vec<Vec<u64>>)]
    pub epochs: Vec<(u32, u64)>,
    /// The statement's `restores`. Absent unless the target has messages, and the home was restored.
    #[schema(value_type = Vec<Vec<u64>>, max_items = 16)]
    #[serde(default, skip_serializing_if = "Restores::is_empty")]
    pub restores: Restores,
    /// The dates of those keys that the grant does not open, Unix milliseconds.
    pub needs_ms: Vec<u64>,
    /// With `hide_only`: the caller's messages that the statement can name.
    pub messages: Vec<u64>,
    /// With `hide_only`: the caller's objects that the statement can name.
    #[schema(value_type = Vec<schema::Hex16>)]
    pub objects: Vec<BlobId>,
    /// With `hide_only` and a range: the target to plan after these are hidden. Absent at the end.
    pub next: Option<DeletionTarget>,
    /// Whether the caller may sign `anyone` for this target.
    pub is_admin: bool,
    /// Whether the statement must have `"pending": true`.
    pub pending: bool,
    /// Whether it would be refused, because the device has no ripe announcement for the chat.
    pub needs_announcement: bool,
}

operation! {
    /// Get the epochs that a deletion statement must name. This changes nothing.
    PlanDeletion "plan_deletion" POST "/v1/chats/{chat}/deletions/plan" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "deletions",
    body: DeletionTarget,
    grant: Write, |o| vec![o.chat],
    reply: 200 DeletionPlan, "The epochs",
}

/// `POST /v1/chats/{chat}/deletions`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PostDeletion {
    /// The deletion statement (`docs/grants.md`).
    pub statement: registry::Statement,
    /// Replace the keys at once, without waiting for further deletions in the same epochs.
    #[serde(default)]
    pub now: bool,
    /// Keep the messages' files that the statement does not name, as objects without a message.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_files: bool,
}

/// A deletion, and how far it has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deletion {
    /// The hash of the statement, 64 hex characters.
    #[schema(value_type = schema::Hex32)]
    pub id: StatementHash,
    /// The account that signed it.
    #[schema(value_type = schema::Hex32)]
    pub account: AccountId,
    pub target: DeletionTarget,
    /// When the content was hidden, Unix milliseconds.
    pub recorded_ms: u64,
    /// Whether an earlier request already recorded it.
    pub repeated: bool,
    /// Whether another member may still see some of the messages. Only after `me`.
    pub kept_by_others: bool,
    /// Until when admins can still read the deleted texts, Unix milliseconds. Absent afterwards.
    pub admins_until_ms: Option<u64>,
    /// At the level `pending`: when the destruction begins, Unix milliseconds.
    pub pending_until_ms: Option<u64>,
    /// At the level `cancelled`: when that happened, Unix milliseconds.
    pub cancelled_ms: Option<u64>,
    pub level: DeletionLevel,
    /// What the next level waits for, in words.
    pub waits_for: Vec<String>,
    /// The keys that have to be destroyed. Empty in lists.
    pub keys: Vec<OldKey>,
    /// What goes with the content although the level does not apply to it, in words.
    #[serde(default)]
    pub not_covered: Vec<String>,
    /// After a verification: what the level rests on although custodians cannot confirm it.
    #[serde(default)]
    pub reported_by_home: Vec<String>,
    /// After the verification of a `clear`: no key of messages or files that was made before this
    /// time can be opened, in any epoch. Unix milliseconds.
    pub cleared_before_ms: Option<u64>,
    /// After a verification: the custodians with an attestation that did not count.
    #[serde(default)]
    pub ignored: Vec<IgnoredAttestation>,
}

impl Deletion {
    /// Describes a statement. Set the other facts, then call [`Deletion::with_keys`].
    pub fn new(mandate: &quorate_authz::deletion::Mandate, recorded_ms: u64) -> Self {
        let d = mandate.deletion();
        let (messages, objects) = (d.messages.clone(), d.objects.clone());
        Self {
            id: mandate.id(),
            account: d.account,
            target: DeletionTarget {
                what: d.what,
                messages,
                range: d.range,
                objects,
                pending: d.pending,
                hide_only: d.what == DeletionScope::Own && d.epochs.is_empty(),
                keep_files: false,
            },
            recorded_ms,
            repeated: false,
            kept_by_others: false,
            admins_until_ms: None,
            pending_until_ms: None,
            cancelled_ms: None,
            level: DeletionLevel::Hidden,
            waits_for: Vec::new(),
            keys: Vec::new(),
            not_covered: Vec::new(),
            reported_by_home: Vec::new(),
            cleared_before_ms: None,
            ignored: Vec::new(),
        }
    }

    /// Sets the keys, and computes the level and what it waits for.
    #[must_use]
    pub fn with_keys(self, keys: Vec<OldKey>) -> Self {
        if self.cancelled_ms.is_some() {
            return Self { level: DeletionLevel::Cancelled, ..self };
        }
        if self.pending_until_ms.is_some() {
            let waits_for = vec!["the end of the 24 hours in which an admin can cancel it".into()];
            return Self { level: DeletionLevel::Pending, waits_for, ..self };
        }
        let level = if self.has_readers() { DeletionLevel::Hidden } else { level_of(&keys) };
        let mut waits_for = levels::obstacles(&keys, level);
        if self.kept_by_others {
            waits_for.push("the others to delete their copy".into());
        }
        if self.admins_until_ms.is_some() {
            waits_for.push("the end of the 48 hours in which admins can read it".into());
        }
        Self { level, waits_for, keys, ..self }
    }

    /// Whether someone is still allowed to read the content.
    pub fn has_readers(&self) -> bool {
        self.kept_by_others || self.admins_until_ms.is_some()
    }
}

impl RequestBody for PostDeletion {
    const BYTES_MAX: usize = ONE_STATEMENT_BODY_BYTES_MAX;
}

operation! {
    /// Delete what a signed statement names. It is hidden when this returns. Safe to repeat.
    SubmitDeletion "delete" POST "/v1/chats/{chat}/deletions" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "deletions",
    body: PostDeletion,
    grant: Write, |o| vec![o.chat],
    reply: 201 Deletion, "The deletion and its level",
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeletionsQuery {
    /// Start after this deletion. Use `next` from the previous page.
    #[param(value_type = Option<String>, pattern = "^[0-9a-f]{64}$")]
    pub after: Option<StatementHash>,
    /// Most deletions in the page, 1 to 256; 50 when omitted.
    #[param(value_type = Option<usize>, minimum = 1, maximum = 256)]
    #[serde(default)]
    pub limit: PageLimit<50>,
}

/// `GET /v1/chats/{chat}/deletions?after=ID&limit=N`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeletionList {
    /// In order of id.
    pub deletions: Vec<Deletion>,
    /// Pass as `after` for the next page; absent at the end.
    #[schema(value_type = Option<schema::Hex32>)]
    pub next: Option<StatementHash>,
}

operation! {
    /// List the deletions that the caller's account signed in a chat.
    ListDeletions "deletions" GET "/v1/chats/{chat}/deletions" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "deletions",
    query: DeletionsQuery,
    grant: Read, |o| vec![o.chat],
    reply: 200 DeletionList, "A page of deletions",
}

operation! {
    /// Get a deletion that the caller's account signed, also after the chat has ended.
    GetDeletion "deletion" GET "/v1/chats/{chat}/deletions/{deletion}" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// Deletion id, 64 hex characters
        deletion: StatementHash,
    }
    tag: "deletions",
    grant: Read, |o| vec![o.chat],
    reply: 200 Deletion, "The deletion and its level",
}

operation! {
    /// Get a deletion's statement and the custodians' attestations, to verify them offline.
    GetDeletionProof "deletion_proof" GET "/v1/chats/{chat}/deletions/{deletion}/proof" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// Deletion id, 64 hex characters
        deletion: StatementHash,
    }
    tag: "deletions",
    grant: Read, |o| vec![o.chat],
    reply: 200 DeletionProof, "The proof",
}

operation! {
    /// Give a deletion a new statement, after a custodian cancelled or refused it. Safe to repeat.
    RetryDeletion "retry_deletion" POST "/v1/chats/{chat}/deletions/{deletion}/retry" {
        /// Chat id, 64 hex characters
        chat: ChatId,
        /// Deletion id, 64 hex characters
        deletion: StatementHash,
    }
    tag: "deletions",
    body: PostStatement,
    grant: Write, |o| vec![o.chat],
    reply: 200 Deletion, "The deletion and its level",
}
