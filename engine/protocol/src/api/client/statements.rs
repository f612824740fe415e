//! Signed statements about chats and accounts, which the home forwards to custodians.

pub use crate::api::registry::StatementAck;
use crate::api::{registry, schema};
use crate::code::StatementCode;
use crate::operation::{PageLimit, RequestBody};
use quorate_authz::envelope::PAYLOAD_BYTES_MAX;
use quorate_core::types::{AccountId, ChatId, DeviceId, Nonce};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};

/// Largest body with one signed statement. Escaping can double the size of the payload.
pub const ONE_STATEMENT_BODY_BYTES_MAX: usize = 2 * PAYLOAD_BYTES_MAX + (16 << 10);

/// `POST /v1/chats/{chat}/statements` and `POST /v1/accounts/{account}/statements`
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PostStatement {
    /// The next statement of the chain.
    pub statement: registry::Statement,
}

/// The custodians' answers to a statement. It is in force once the client has verified
/// acknowledgements from a blocking set.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StatementAcks {
    /// Custodians that accepted it.
    pub acks: Vec<StatementAck>,
    /// Custodians that refused it, each with code and reason.
    #[schema(value_type = Vec<(String, String, String)>)]
    pub refused: Vec<(String, StatementCode, String)>,
    /// Custodians that did not answer in time; they get it later.
    pub unreachable: Vec<String>,
}

/// An account chain as custodians store it. The client must verify its links and signed tips.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AccountChain {
    /// Number of the last statement that most custodians report; the genesis is 0.
    pub number: u64,
    /// Its hash, hex.
    pub hash: String,
    /// The statements that lead to it, starting at `from`, as many as fit into one reply.
    pub statements: Vec<registry::Statement>,
    /// Each custodian's signed tip.
    pub acks: Vec<StatementAck>,
    /// The account at each custodian, by its name. Its tip signs only the hash of `restrictions`.
    pub custodians: BTreeMap<String, registry::Account>,
    /// Custodians that did not answer in time.
    pub unreachable: Vec<String>,
}

impl RequestBody for PostStatement {
    const BYTES_MAX: usize = ONE_STATEMENT_BODY_BYTES_MAX;
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RetryQuery {
    /// 16 new random bytes, in hex. Send them with each retry, and count only `acks` that have them.
    #[param(value_type = Option<String>, pattern = "^[0-9a-f]{32}$")]
    pub challenge: Option<Nonce>,
}

operation! {
    /// Submit a signed statement about a chat's members to every custodian. Safe to repeat.
    SubmitChatStatement "chat_statement" POST "/v1/chats/{chat}/statements" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "members",
    query: RetryQuery,
    body: PostStatement,
    grant: Write, |_| Vec::new(),
    reply: 200 StatementAcks, "Enough custodians acknowledged it; verify their answers",
}

quorate_core::open_enum! {
    /// What a [`ListedStatement`] changed.
    pub enum ListedChange {
        Timer = "timer",
        Add = "add",
        AddAdmin = "add_admin",
        AddBot = "add_bot",
        Join = "join",
        Remove = "remove",
        Leave = "leave",
        Promote = "promote",
        Demote = "demote",
        Public = "public",
        Private = "private",
        Subscribers = "subscribers",
    }
}

/// The home's summary of a chat statement, with its place among the messages.
///
/// It has no signature, so a client cannot verify it, and nobody can use it as a credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedStatement {
    /// Its number in the chat's chain.
    pub number: u64,
    /// The id of the chat's last message when the home stored the statement; 0 if there was none.
    pub after: u64,
    /// When the home stored it, Unix milliseconds. This is not the date that its signer chose.
    pub at_ms: u64,
    /// The account that signed it.
    #[schema(value_type = schema::Hex32)]
    pub by: AccountId,
    #[schema(value_type = schema::ListedChange)]
    pub change: ListedChange,
    /// The accounts that it added, removed, promoted or demoted, at most 128. A join has the signer.
    #[schema(value_type = Vec<schema::Hex32>)]
    pub accounts: Vec<AccountId>,
    /// Whether the new members may read keys that are dated over 7 days before the statement.
    pub history: bool,
    /// For `timer`: seconds after which later messages are deleted, or `null` if it ended the timer.
    pub ttl_s: Option<u32>,
}

/// `GET /v1/chats/{chat}/statements?before=AFTER.NUMBER&limit=N`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedStatements {
    /// Newest first.
    pub statements: Vec<ListedStatement>,
    /// Pass as `before` for the next page; absent at the end.
    pub next: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct StatementsQuery {
    /// `AFTER.NUMBER` of a statement, as in `next`. `17.0` lists those before message 17.
    pub before: Option<String>,
    /// Statements in the page, 1 to 256; 50 when omitted.
    #[param(value_type = Option<usize>, minimum = 1, maximum = 256)]
    #[serde(default)]
    pub limit: PageLimit<50>,
}

operation! {
    /// List the changes of a chat's timer, members and visibility. Needs a member.
    ///
    /// It has those since the caller's addition, and those among the messages that it may read.
    /// It leaves out invites, and who joins or leaves a channel without an invite.
    ListChatStatements "chat_statements" GET "/v1/chats/{chat}/statements" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "members",
    query: StatementsQuery,
    grant: Read, |o| vec![o.chat],
    reply: 200 ListedStatements, "A page of statements",
}

operation! {
    /// Submit a signed statement about an account to every custodian. Safe to repeat.
    ///
    /// It needs no grant: the signatures of the account's devices or authorities authenticate it.
    SubmitAccountStatement "account_statement" POST "/v1/accounts/{account}/statements" {
        /// Account id, 64 hex characters
        account: AccountId,
    }
    tag: "members",
    body: PostStatement,
    reply: 200 StatementAcks, "Enough custodians acknowledged it; verify their answers",
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChainQuery {
    /// The first statement's number; 0, the genesis, when omitted.
    pub from: Option<u64>,
}

operation! {
    /// Get the caller's own account chain from the custodians.
    ///
    /// An expired or revoked device can call it, too, as long as it may veto.
    GetAccountChain "account_chain" GET "/v1/accounts/{account}/statements" {
        /// Account id, 64 hex characters
        account: AccountId,
    }
    tag: "members",
    query: ChainQuery,
    grant: Read, |_| Vec::new(),
    reply: 200 AccountChain, "The chain, and each custodian's signed tip",
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeviceChangesQuery {
    /// Use `next` from the previous page.
    pub after: Option<String>,
}

/// What one device has signed in this home's chats. Nothing proves that the list is complete.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeviceChanges {
    /// Its chat statements other than geneses, in order of chat and number.
    pub statements: Vec<registry::Statement>,
    /// Its deletion statements that can still be cancelled.
    pub pending_deletions: Vec<registry::Statement>,
    /// Pass as `after` for the next page; absent at the end.
    pub next: Option<String>,
}

operation! {
    /// List what a device of the caller's account changed in chats, also in those that it left.
    ListDeviceChanges "device_changes" GET "/v1/accounts/{account}/devices/{device}/changes" {
        /// Account id, 64 hex characters
        account: AccountId,
        /// Device id, 64 hex characters
        device: DeviceId,
    }
    tag: "members",
    query: DeviceChangesQuery,
    grant: Read, |_| Vec::new(),
    reply: 200 DeviceChanges, "A page of changes",
}
