//! The operator plane's JSON for officers, proposals and disclosure orders.
//!
//! Statements are passed on unchanged. An officer must read the statement itself before signing,
//! because the other fields are only the node's claims. Ids are hex, and times are Unix milliseconds.

use super::operator::OperatorReply;
use super::registry::Statement;
use crate::releases::ExtraBudgetView;
use quorate_authz::officers::{Floor, ProposalId, ProposalOutcome};
use quorate_authz::orders::OrderStatus;
use quorate_core::types::OrderId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

pub const STATEMENT_BODY_BYTES_MAX: usize = 40 << 10;

/// A custodian's officers, and what they have decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OfficersView {
    pub deployment: String,
    pub custodian: String,
    /// The size of the custodian's log that this reply reflects.
    pub position: u64,
    /// `None` until the first officers are appointed. The custodian then serves no home.
    pub roster: Option<RosterView>,
    /// The minimum requirements for policies: built in, or raised by the officers.
    #[schema(value_type = Object)]
    pub floor: Floor,
    /// Minimum wait between an order's approval and its first release.
    pub cool_off_ms: u64,
    /// Minimum wait for an account recovery that starts now.
    pub recovery_wait_ms: u64,
    /// Open proposals, in order of expiry.
    pub proposals: Vec<ProposalView>,
    /// Auditors who may read the log's entries and disclosed fields.
    pub auditors: Vec<AuditorView>,
    /// Homes, identity authorities and peer custodians, whether approved or not.
    pub trusted: Vec<TrustedView>,
    /// The revision in effect. One that waits for cosignatures is not shown here.
    pub charter: Option<CharterView>,
    /// The overall release budget.
    pub release_keys_per_hour: u64,
    /// The extra release budgets that are in force.
    pub extra_budgets: Vec<ExtraBudgetView>,
}

/// A revision of the charter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CharterView {
    pub number: u64,
    /// The charter's hash, hex.
    pub hash: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrustedRole {
    Home,
    Authority,
    Custodian,
}

impl std::fmt::Display for TrustedRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Home => "home",
            Self::Authority => "authority",
            Self::Custodian => "custodian",
        })
    }
}

/// Whether the custodian trusts an entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrustedState {
    InEffect,
    /// Its descriptor is in the trust directory, but the officers have not approved it.
    Waits,
    /// It is approved, but this node does not have its descriptor.
    NoDescriptor,
}

/// A home, an identity authority or another custodian, as one node of the custodian sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TrustedView {
    pub role: TrustedRole,
    pub id: String,
    /// The legal entity that runs it.
    pub entity: String,
    /// The hex value that officers approve: the hash of a home's CA, an authority's identity key,
    /// or the hash of a custodian's identity key.
    pub key: String,
    pub state: TrustedState,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditorView {
    /// Hex id: the hash of the key.
    pub id: String,
    pub name: String,
    /// The public key.
    pub public: String,
    pub expires_ms: u64,
}

/// A custodian's officers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RosterView {
    /// Grows with every change. A recovery of the officers names the version that it replaces.
    pub version: u64,
    /// How many must agree.
    pub quorum: usize,
    pub officers: Vec<OfficerView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OfficerView {
    /// Hex id: the hash of the key.
    pub id: String,
    pub name: String,
    /// The public key.
    pub public: String,
}

/// A proposal and its votes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProposalView {
    /// Hex id: the hash of the statement's payload.
    pub id: String,
    pub statement: Statement,
    #[schema(value_type = String)]
    pub outcome: ProposalOutcome,
    pub expires_ms: u64,
    pub approvals: Vec<String>,
    pub rejections: Vec<String>,
}

/// A page of the disclosure orders at one custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OrdersView {
    /// The size of the custodian's log that this reply reflects.
    pub position: u64,
    /// In order of id.
    pub orders: Vec<OrderView>,
    /// The `after` of the next page. Absent on the last one.
    #[schema(value_type = Option<String>)]
    pub next: Option<OrderId>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct OrdersQuery {
    /// Start after this order id. Use `next` from the previous page.
    #[param(value_type = Option<String>, pattern = "^[0-9a-f]{64}$")]
    pub after: Option<OrderId>,
}

/// The state of an order at one custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OrderView {
    /// Hex id: the hash of the statement's payload, the same everywhere.
    pub id: String,
    pub statement: Statement,
    #[schema(schema_with = super::any_json)]
    pub status: OrderStatus,
    pub submitter: String,
    pub submitted_ms: u64,
    pub expires_ms: u64,
    /// The officers who approved, each with the time.
    pub approvals: Vec<(String, u64)>,
    /// The officers who rejected, each with the reason.
    pub rejections: Vec<(String, String)>,
    /// Log entry of the first release.
    pub executed: Option<u64>,
}

/// An order and the epochs that it covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OrderDetail {
    /// The size of the custodian's log that this reply reflects.
    pub position: u64,
    pub order: OrderView,
    /// The chats and epochs whose shares this custodian would release.
    pub scope: Vec<ChatScope>,
}

/// The epochs of one chat that an order covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChatScope {
    pub chat: String,
    /// The home that has to deliver it. Absent if this custodian does not know the chat.
    pub home: Option<String>,
    /// Whether the order names the chat. If not, it covers only the records of its accounts.
    pub named: bool,
    /// Epochs that overlap the order's dates and whose share is still held, oldest first.
    pub epochs: Vec<EpochView>,
    /// Whether the list is truncated.
    pub more: bool,
}

/// One key epoch in an order's scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EpochView {
    pub epoch: u32,
    pub key: String,
    pub from_ms: u64,
    pub to_ms: u64,
}

/// Any statement that officers signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubmitStatement {
    pub statement: Statement,
}

request_bodies!(STATEMENT_BODY_BYTES_MAX => SubmitStatement);

operation! {
    /// List the officers, their open proposals, auditors and trusted entities.
    GetOfficers "officers" GET "/v1/officers" {}
    tag: "custodian",
    reply: 200 OfficersView, "The state as this node has applied it",
}

operation! {
    /// Submit a statement of officers. Its signatures decide, not the sender.
    SubmitOfficerStatement "submit_statement" POST "/v1/officers/statements" {}
    tag: "custodian",
    body: SubmitStatement,
    reply: 200 OperatorReply, "The statement is recorded",
}

operation! {
    /// Get a proposal, also one that is no longer open.
    GetProposal "proposal" GET "/v1/officers/proposals/{proposal}" {
        /// Proposal id, 64 hex characters
        proposal: ProposalId,
    }
    tag: "custodian",
    reply: 200 ProposalView, "The proposal",
}

operation! {
    /// List the disclosure orders that were submitted here.
    ListOrders "orders" GET "/v1/orders" {}
    tag: "custodian",
    query: OrdersQuery,
    reply: 200 OrdersView, "A page of the orders",
}

operation! {
    /// Get a disclosure order, with every epoch that it would open.
    GetOrder "order" GET "/v1/orders/{order}" {
        /// Order id, 64 hex characters
        order: OrderId,
    }
    tag: "custodian",
    reply: 200 OrderDetail, "The order",
}
