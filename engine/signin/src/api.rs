//! Requests and replies of the sign-in service. See `docs/sign-in-protocol.md`.

use quorate_authz::envelope::Envelope;
use quorate_core::types::{
    AccountId, AuthorityId, DeploymentId, DeviceId, PublicKey, WallMs, write_hex,
};
use quorate_protocol::api::StatementAcks;
use quorate_protocol::api::registry::Account;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// `GET` answers with [`ServiceInfo`].
pub const SERVICE_PATH: &str = "/v1/service";
/// `POST` takes a signed [`Request`].
pub const CALLS_PATH: &str = "/v1/calls";
/// Most accounts in one [`Call::Names`].
pub const NAMES_MAX: usize = 100;
/// Longest wait of [`Call::Pairings`]. Some proxies end a request after 15 seconds.
pub const WAIT_MS_MAX: u64 = 10_000;

/// A hash or nonce, written as 64 hex characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bytes32(pub [u8; 32]);

/// The hash of a login's issuer and subject.
pub type LoginId = Bytes32;

impl fmt::Display for Bytes32 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(f, &self.0)
    }
}

impl std::str::FromStr for Bytes32 {
    type Err = hex::FromHexError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        hex::FromHex::from_hex(text).map(Self)
    }
}

impl Serialize for Bytes32 {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
    }
}

impl<'de> Deserialize<'de> for Bytes32 {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match from.is_human_readable() {
            true => String::deserialize(from)?.parse().map_err(serde::de::Error::custom),
            false => Deserialize::deserialize(from).map(Self),
        }
    }
}

/// What a service says about itself. It is not signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceInfo {
    pub url: String,
    pub deployment: DeploymentId,
    pub authority: AuthorityId,
    pub providers: Vec<ProviderInfo>,
    /// Whether [`Call::Start`] works without `return_to`.
    pub code_login: bool,
    pub now_ms: WallMs,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderInfo {
    pub name: String,
    /// The name to show to people.
    pub title: String,
    pub issuer: String,
    /// Whether this is the built-in login, which believes any name.
    pub trial: bool,
}

/// The payload that the calling device signs under the label `SIGN_SIGN_IN`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// The service's URL from the client's own settings, without a final `/`.
    pub service: String,
    pub at_ms: WallMs,
    /// The account that the device acts for.
    pub account: Option<AccountId>,
    /// [`Redeemed::proof`] of the same device.
    pub proof: Option<String>,
    pub call: Call,
}

/// What a device asks for. Each variant names its reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    /// Begins a login: [`Started`].
    Start {
        provider: Option<String>,
        return_to: Option<String>,
        state: Option<String>,
        hint: Option<String>,
    },
    /// Exchanges a ticket for a proof, once: [`Redeemed`].
    Redeem { ticket: String },
    /// Reads the account: [`AccountInfo`].
    Account {},
    /// Asks for the authority's signature: [`Signed`].
    Sign { statement: Envelope },
    /// The same, for a bot that the calling account owns or creates: [`Signed`].
    SignForBot { statement: Envelope },
    /// Adds the login of a second proof: [`Logins`].
    Link { other: String },
    /// Removes a login: [`Logins`].
    Unlink { login: LoginId },
    /// Replaces both names: [`Name`].
    SetName { username: Option<String>, display_name: Option<String> },
    /// Finds an account by its exact username: [`Name`].
    Find { username: String },
    /// Reads the names of accounts: [`Names`].
    Names { accounts: Vec<AccountId> },
    /// Asks a device of the account to approve the calling one: [`Pairing`].
    PairRequest { commitment: Bytes32, label: Option<String> },
    /// Lists requests, and waits while their version is `after`: [`Pairings`].
    Pairings { after: Option<u64>, wait_ms: Option<u64> },
    /// Gives the approver's nonce: [`Pairing`].
    PairAnswer { device: DeviceId, nonce: Bytes32 },
    /// Gives the nonce behind the commitment: [`Pairing`].
    PairReveal { nonce: Bytes32 },
    /// Passes on the approver's `add_device`: [`Pairing`].
    PairApprove { device: DeviceId, statement: Envelope },
    /// Ends a request: [`Pairing`].
    PairReject { device: DeviceId },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    /// The page that the person opens.
    pub url: String,
    pub expires_ms: WallMs,
    /// Without `return_to`: what the person enters there.
    pub code: Option<String>,
    /// Without `return_to`: the ticket to poll with.
    pub ticket: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redeemed {
    /// Proves the login in calls of the same device.
    pub proof: String,
    pub expires_ms: WallMs,
    pub login: Login,
    /// The account that the login belongs to.
    pub account: Option<AccountId>,
    pub name: Option<Name>,
    pub suggested: Suggested,
}

/// Names from the provider's claims.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suggested {
    pub username: Option<String>,
    pub display_name: Option<String>,
}

/// A person at a provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub id: LoginId,
    /// The provider's name at this service.
    pub provider: String,
    pub issuer: String,
    /// When it was added to its account.
    pub linked_ms: Option<WallMs>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logins {
    pub logins: Vec<Login>,
}

/// An account's names. They are only the authority's word.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    pub account: AccountId,
    pub username: Option<String>,
    pub display_name: Option<String>,
    pub bot: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names {
    pub names: Vec<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountInfo {
    pub account: AccountId,
    /// What custodians who can open a key agree on. It is not signed.
    pub state: Account,
    pub logins: Vec<Login>,
    pub name: Name,
    pub bots: Vec<Name>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Signed {
    pub account: AccountId,
    /// The statement with the authority's signature.
    pub statement: Envelope,
    /// For a genesis: the custodians' answers.
    pub acks: Option<StatementAcks>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PairingState {
    Requested,
    Answered,
    Revealed,
    Approved,
    Rejected,
}

/// A new device's request for approval. Clients trust no field of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairing {
    pub device: DeviceId,
    pub public: PublicKey,
    /// What the new device calls itself.
    pub label: Option<String>,
    pub commitment: Bytes32,
    pub expires_ms: WallMs,
    pub state: PairingState,
    pub approver_nonce: Option<Bytes32>,
    /// The new device's nonce.
    pub nonce: Option<Bytes32>,
    /// `add_device`, signed by the approver.
    pub statement: Option<Envelope>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairings {
    /// Differs whenever the list does. Versions have no order.
    pub version: u64,
    pub pairings: Vec<Pairing>,
}
