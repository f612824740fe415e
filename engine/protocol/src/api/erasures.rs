//! The operator plane's JSON for the erasures that a custodian has accepted and not carried out.

use quorate_authz::officers::ErasureBudget;
use quorate_core::types::{ChatId, HomeId, KeyEpoch, KeyId, StatementHash};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A page of pending erasures, with the budgets of the homes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasuresView {
    /// The size of the custodian's log that this reply reflects.
    pub position: u64,
    /// One for each home that has stored shares.
    pub budgets: Vec<ErasureBudgetView>,
    /// In order of key id.
    pub erasures: Vec<PendingErasure>,
    /// Pass as `after` for the next page; absent at the end.
    #[schema(value_type = Option<String>)]
    pub next: Option<KeyId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureBudgetView {
    #[schema(value_type = String)]
    pub home: HomeId,
    /// What the officers set, or the default.
    #[schema(value_type = Object)]
    pub setting: ErasureBudget,
    /// The keys in a day that follow from it.
    pub limit: u64,
    /// The cost, in keys, of the erasures that were carried out in the last day or are scheduled.
    pub used: u64,
    /// The same for recent keys that the accounts' own budgets paid for. It is not part of `used`.
    pub used_by_accounts: u64,
    /// Whether an erasure had to wait for it in the last day.
    pub is_exceeded: bool,
}

/// A share that a home asked to destroy, with a valid cause, and that still exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingErasure {
    #[schema(value_type = String)]
    pub key: KeyId,
    #[schema(value_type = String)]
    pub home: HomeId,
    #[schema(value_type = String)]
    pub chat: ChatId,
    /// A number, or `{"admin": NUMBER}` for an admin key.
    #[schema(schema_with = super::any_json)]
    pub epoch: KeyEpoch,
    /// The log entry of the request. Its disclosed fields name the signer, or else the chat's creator.
    pub entry: u64,
    /// The time of that entry, Unix milliseconds.
    pub since_ms: u64,
    /// Absent if the chat's accounts are closed.
    #[schema(value_type = Option<String>)]
    pub statement: Option<StatementHash>,
    pub state: ErasureState,
    /// When the custodian destroys it by itself, unless a hold or freeze lasts longer.
    pub due_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErasureState {
    /// It waits for a share of the new key, or for the end of a freeze.
    Scheduled,
    /// It waits for the end of a legal hold.
    Held,
    /// It is carried out only if the home asks again when the budget has room.
    OverBudget,
    Cancelled,
}

operation! {
    /// List the first pending erasures.
    ListErasures "erasures" GET "/v1/erasures" {}
    tag: "custodian",
    reply: 200 ErasuresView, "The first page",
}

operation! {
    /// List the pending erasures that follow a key.
    ListErasuresAfter "erasures_after" GET "/v1/erasures/{after}" {
        /// `next` of the previous page
        after: KeyId,
    }
    tag: "custodian",
    reply: 200 ErasuresView, "The next page",
}
