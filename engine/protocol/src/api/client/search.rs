//! Search in one chat.

use crate::api::schema;
use crate::code::ErrorCode;
use crate::operation::{InvalidRequest, RequestBody};
use quorate_core::types::{AccountId, ChatId, EpochNo, MessageId};
use quorate_core::words::Query;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Most hits in one reply.
pub const SEARCH_HITS_MAX: usize = 100;
/// Hits in a reply if the request names no limit.
pub const SEARCH_HITS_DEFAULT: usize = 20;
/// Most keys that one request fetches from custodians.
pub const SEARCH_KEYS_MAX: usize = 256;

/// `POST /v1/chats/{chat}/search`
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchRequest {
    /// 1 to 8 words in at most 256 bytes. All must occur in the text or the file name.
    #[schema(min_length = 1, max_length = 256)]
    pub words: String,
    /// Find only messages of this account, except those that the caller imported itself.
    #[schema(value_type = Option<schema::Hex32>)]
    pub sender: Option<AccountId>,
    /// Find only imported messages whose sender's name has these words. With `sender`, either suffices.
    pub sender_name: Option<String>,
    /// Find only messages whose `at_ms` is this or later.
    pub since_ms: Option<u64>,
    /// Find only messages whose `at_ms` is earlier than this.
    pub until_ms: Option<u64>,
    /// Return `next` instead of searching epochs that closed before this time. It is no filter.
    pub horizon_ms: Option<u64>,
    /// Most hits, 1 to 100; 20 when omitted.
    #[schema(minimum = 1, maximum = 100)]
    pub limit: Option<usize>,
    /// Most keys to fetch from custodians, 0 to 256; 256 when omitted.
    #[schema(maximum = 256)]
    pub keys_max: Option<usize>,
    /// The `next` of the previous reply.
    #[schema(value_type = Option<String>, pattern = "^[0-9]+:[0-9]+$")]
    pub after: Option<SearchCursor>,
    /// The `edits` of the previous reply, if it had any. The home then reports edits since that step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edits: Option<u64>,
}

impl std::fmt::Debug for SearchRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SearchRequest").field("after", &self.after).finish_non_exhaustive()
    }
}

impl SearchRequest {
    /// Parses `words` and `sender_name`.
    pub fn queries(&self) -> Result<(Query, Option<Query>), InvalidRequest> {
        let parse = |field: &str, text: &str| {
            let next_step = "send 1 to 8 words in at most 256 bytes";
            Query::parse(text).map_err(|e| InvalidRequest::body(format!("{field}: {e}"), next_step))
        };
        let name = self.sender_name.as_deref().map(|name| parse("sender_name", name));
        Ok((parse("words", &self.words)?, name.transpose()?))
    }
}

impl RequestBody for SearchRequest {
    const BYTES_MAX: usize = 16 << 10;
    fn check(&self) -> Result<(), InvalidRequest> {
        self.queries()?;
        let paging = "ask for less, and continue with `next`";
        if self.limit.is_some_and(|limit| !(1..=SEARCH_HITS_MAX).contains(&limit)) {
            let detail = format!("limit must be 1 to {SEARCH_HITS_MAX}");
            return Err(InvalidRequest::body(detail, paging));
        }
        if self.keys_max.is_some_and(|keys| keys > SEARCH_KEYS_MAX) {
            let detail = format!("keys_max must be 0 to {SEARCH_KEYS_MAX}");
            return Err(InvalidRequest::body(detail, paging));
        }
        if self.since_ms.zip(self.until_ms).is_some_and(|(since, until)| since > until) {
            return Err(InvalidRequest::body("since_ms is after until_ms", "swap the two times"));
        }
        Ok(())
    }
}

/// Where a search continues: in `epoch` below the id `before`, then in earlier epochs.
///
/// Its JSON is a string that clients need not understand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SearchCursor {
    pub epoch: EpochNo,
    pub before: MessageId,
}

impl From<SearchCursor> for String {
    fn from(cursor: SearchCursor) -> Self {
        format!("{}:{}", cursor.epoch, cursor.before)
    }
}

impl TryFrom<String> for SearchCursor {
    type Error = &'static str;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        let parse = |(epoch, before): (&str, &str)| {
            Some(Self { epoch: epoch.parse().ok()?, before: before.parse().ok()? })
        };
        text.split_once(':').and_then(parse).ok_or("this is not the `next` of a search")
    }
}

/// A message that matches. Read it to get its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SearchHit {
    pub id: u64,
    /// The revision that matches.
    pub revision: u32,
    /// The account that wrote this revision.
    #[schema(value_type = schema::Hex32)]
    pub account: AccountId,
    /// The epoch whose key encrypts this revision.
    pub epoch: u32,
    /// Unix milliseconds when this revision was stored.
    pub stored_ms: u64,
    /// An imported message's own date if that is earlier, and otherwise `stored_ms`.
    pub at_ms: u64,
}

/// An epoch that was not searched, or not completely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SkippedEpoch {
    pub epoch: u32,
    /// Unix milliseconds when the epoch opened.
    pub opened_ms: u64,
    /// Why, as the code of a problem: `corrupt`, `quorum_refused`, `quorum_unreachable`, …
    /// With `revision_mismatch`, a message was edited into this epoch during the search.
    #[schema(value_type = String)]
    pub code: ErrorCode,
}

/// Why a search cannot fetch further keys now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SearchStop {
    /// `account_budget` or `custodian_budget`.
    #[schema(value_type = String)]
    pub code: ErrorCode,
    pub detail: String,
    /// If present, continuing after this many milliseconds may succeed.
    pub retry_ms: Option<u64>,
}

/// One step of a search. It is complete only when `next` is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SearchPage {
    /// The newest epoch first, and in it the highest id first. An edit moves a message to a new epoch.
    pub hits: Vec<SearchHit>,
    /// Epochs that this step passed, and that may have further hits.
    pub skipped: Vec<SkippedEpoch>,
    /// Pass as `after` to continue. A step can end with few hits or none, when its time or keys run out.
    #[schema(value_type = Option<String>)]
    pub next: Option<SearchCursor>,
    /// Comes with `next`: the search has passed all that was stored after this time.
    pub reached_ms: Option<u64>,
    /// Keys that this step asked custodians for.
    pub keys_fetched: usize,
    /// Present if a budget ended the step.
    pub stopped: Option<SearchStop>,
    /// The latest date that this step left out, as the grant does not open it. Unix milliseconds.
    pub older_ms: Option<u64>,
    /// Pass as `edits` with `next`: how many edits and deletions the chat has had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edits: Option<u64>,
}

operation! {
    /// Search a chat's messages within the grant's dates, newest first.
    SearchMessages "search" POST "/v1/chats/{chat}/search" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "messages",
    body: SearchRequest,
    grant: Search, |o| vec![o.chat],
    reply: 200 SearchPage, "The hits, and where to continue",
}
