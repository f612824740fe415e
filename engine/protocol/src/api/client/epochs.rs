//! The key epochs of a chat, and the custodians that hold their shares.

use crate::api::schema;
use crate::operation::PageLimit;
use quorate_core::types::{ChatId, PolicyId};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A key epoch, as the home reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChatEpoch {
    pub epoch: u32,
    /// The chat's next message id when the epoch opened. An edit moves a message to a later epoch.
    pub first: u64,
    /// Unix milliseconds.
    pub opened_ms: u64,
    /// The id of the policy under which the key is split. The trust file has its rule.
    #[schema(value_type = schema::Hex32)]
    pub policy: PolicyId,
    /// The custodians that have confirmed that they store a share.
    pub holders: Vec<String>,
}

/// `GET /v1/chats/{chat}/epochs?before=EPOCH&limit=N`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChatEpochs {
    /// Newest first. Epochs whose content was all deleted are left out, so a page can be short.
    pub epochs: Vec<ChatEpoch>,
    /// Pass as `before` for the next page; absent at the end.
    pub next: Option<u32>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct EpochsQuery {
    /// List the epochs before this one. Use `next` from the previous page.
    pub before: Option<u32>,
    /// Epochs in the page, 1 to 256; 50 when omitted.
    #[param(value_type = Option<usize>, minimum = 1, maximum = 256)]
    #[serde(default)]
    pub limit: PageLimit<50>,
}

operation! {
    /// List the key epochs that the caller may read, and who holds their shares. Needs no key.
    ListEpochs "epochs" GET "/v1/chats/{chat}/epochs" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "chats",
    query: EpochsQuery,
    grant: Read, |o| vec![o.chat],
    reply: 200 ChatEpochs, "A page of epochs",
}
