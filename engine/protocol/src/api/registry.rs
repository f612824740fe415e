//! The registry plane's operations: signed statements, and accounts as identity authorities see them.

use crate::api::schema;
use crate::peer::SignedTip;
use quorate_authz::envelope::{Envelope, PAYLOAD_BYTES_MAX, SIGNATURES_MAX, Signature};
use quorate_authz::identity::{
    AccountState, Announcement, DeviceRecord, ForkStatus, ForkedStatement, Restrictions,
};
use quorate_core::crypto::sign::SIGNATURE_LEN;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{AccountId, DeviceId, Nonce};
use quorate_log::LoggedName;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

pub const REGISTRY_BODY_BYTES_MAX: usize = 32 << 10;

/// A signed statement. `docs/format.md` describes the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    /// The exact JSON text that was signed.
    #[serde(with = "AtMost::<PAYLOAD_BYTES_MAX>")]
    pub payload: String,
    /// At most one for each key.
    #[serde(with = "AtMost::<SIGNATURES_MAX>")]
    pub signatures: Vec<StatementSignature>,
}

/// One signature of a [`Statement`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StatementSignature {
    /// The signer's public key.
    #[schema(value_type = schema::PublicKeyText)]
    #[serde(with = "AtMost::<{ quorate_core::types::PublicKey::TEXT_BYTES_MAX }>")]
    pub key: String,
    /// Ed25519 signature, 128 hex characters.
    #[schema(value_type = schema::HexSignature)]
    #[serde(with = "AtMost::<{ 2 * SIGNATURE_LEN }>")]
    pub signature: String,
}

impl From<&Statement> for Envelope {
    fn from(s: &Statement) -> Self {
        let signature = |s: &StatementSignature| Signature {
            key: s.key.clone(),
            signature: s.signature.clone(),
        };
        Self {
            payload: s.payload.clone(),
            signatures: s.signatures.iter().map(signature).collect(),
        }
    }
}

impl From<&Envelope> for Statement {
    fn from(e: &Envelope) -> Self {
        let signature = |s: &Signature| StatementSignature {
            key: s.key.clone(),
            signature: s.signature.clone(),
        };
        Self {
            payload: e.payload.clone(),
            signatures: e.signatures.iter().map(signature).collect(),
        }
    }
}

/// The tip of a chain, or the acknowledgement of one statement, signed by one custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StatementAck {
    pub custodian: String,
    /// Number of the statement. It is 0 for a genesis, a revocation and a veto.
    pub number: u64,
    /// Its hash, hex.
    pub hash: String,
    /// In an account's tip, the hash of its revocations and vetoes, hex. Otherwise zeros.
    pub restrictions: String,
    /// An entry of the custodian's log at which the statement was in force.
    pub entry: u64,
    /// Unix milliseconds of that entry.
    pub time_ms: u64,
    /// In an account's tip, when the custodian knew it to be the newest, in Unix milliseconds. Otherwise 0.
    pub signed_ms: u64,
    /// The request's `challenge`, if the chat's statement is still in effect at this custodian.
    #[schema(value_type = Option<schema::Hex16>)]
    pub challenge: Option<Nonce>,
    /// Ed25519 by the custodian's log key, hex.
    pub signature: String,
}

impl From<&SignedTip> for StatementAck {
    fn from(tip: &SignedTip) -> Self {
        Self {
            custodian: tip.custodian.to_string(),
            number: tip.number,
            hash: hex::encode(tip.hash),
            restrictions: hex::encode(tip.restrictions),
            entry: tip.entry,
            time_ms: tip.time_ms,
            signed_ms: tip.signed_ms,
            challenge: tip.challenge,
            signature: hex::encode(&tip.signature),
        }
    }
}

/// The tip of an account chain, signed by a custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccountTip {
    /// The account, hex.
    pub account: String,
    #[serde(flatten)]
    pub tip: StatementAck,
}

/// An account as one custodian stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Account {
    /// Hex id.
    pub id: String,
    /// Number of the last statement; the genesis is 0.
    pub number: u64,
    /// Hash of the last statement, hex. The next statement has it as `previous`.
    pub hash: String,
    /// Its date, Unix milliseconds. The next statement must not be dated earlier.
    pub at_ms: u64,
    /// Statements that are disputed, discarded or on another branch. Empty without a fork.
    pub fork: Vec<AccountFork>,
    /// The authorities the account relies on.
    pub authorities: Vec<String>,
    /// All devices, including expired and revoked ones.
    pub devices: Vec<AccountDevice>,
    /// `revoked` maps each revoked device to whether its veto has ended. `vetoed` lists hashes.
    /// `keeps_unknown` lists the devices whose revocation keeps one that this custodian does not know.
    #[schema(value_type = Object)]
    pub restrictions: Restrictions,
    /// Whether every recovery needs the code.
    pub code_only: bool,
    /// The key of the recovery code, if there is one.
    pub code: Option<String>,
    /// The announcements, including expired ones. `docs/identity.md` describes them.
    #[schema(value_type = Vec<Object>)]
    pub announced: Vec<Announcement>,
    /// A pending recovery.
    pub recovery: Option<AccountRecovery>,
    /// When it was closed, Unix milliseconds.
    pub closed_ms: Option<u64>,
    /// The absence after which it closes.
    pub inactivity_months: u8,
    /// Whether custodians refuse its keys for searches.
    pub restricted: bool,
    /// The homes that the custodian serves. Only a home's answer lists them.
    #[serde(default)]
    pub homes: Vec<String>,
}

impl From<&AccountState> for Account {
    fn from(state: &AccountState) -> Self {
        let device = |id: &DeviceId, d: &DeviceRecord, revoked_ms| AccountDevice {
            id: id.to_string(),
            public: d.public.to_string(),
            by: d.by.map(|by| by.to_string()),
            added_ms: d.added_ms,
            expires_ms: d.expires_ms,
            revoked_ms,
        };
        let live = state.devices.iter().map(|(id, d)| device(id, d, None));
        let revoked = state.revoked.iter().map(|(id, r)| device(id, &r.record, Some(r.revoked_ms)));
        Self {
            id: state.account.to_string(),
            number: state.tip.number,
            hash: state.tip.hash.to_string(),
            at_ms: state.tip.at_ms,
            fork: state.fork.iter().map(AccountFork::from).collect(),
            authorities: state.authorities.iter().map(ToString::to_string).collect(),
            devices: live.chain(revoked).collect(),
            restrictions: state.restrictions(),
            code_only: state.code_only,
            closed_ms: state.closed_ms,
            inactivity_months: state.inactivity_months,
            restricted: state.restricted,
            homes: Vec::new(),
            code: state.code.map(|code| code.to_string()),
            announced: state.announced.clone(),
            recovery: state.recovery.as_ref().map(|r| AccountRecovery {
                statement: r.statement.to_string(),
                public: r.public.to_string(),
                begun_ms: r.begun_ms,
                ready_ms: r.ready_ms,
                providers: r.providers.iter().map(|(id, p)| (id.to_string(), p.clone())).collect(),
            }),
        }
    }
}

/// A statement that is part of a fork of an account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct AccountFork {
    pub number: u64,
    /// Its hash, hex.
    pub hash: String,
    /// The name of its change, such as `renew`.
    #[schema(value_type = String)]
    pub change: LoggedName,
    /// The device that it is about, hex.
    pub device: Option<String>,
    /// `merged` by rule, still `disputed`, or `discarded` by officers.
    #[schema(value_type = String)]
    pub status: ForkStatusName,
}

quorate_core::open_enum! {
    /// A [`ForkStatus`] in the API.
    pub enum ForkStatusName {
        Discarded = "discarded",
        Disputed = "disputed",
        Merged = "merged",
    }
}

impl AccountFork {
    pub fn is_disputed(&self) -> bool {
        self.status == ForkStatusName::Disputed
    }
}

impl From<&ForkedStatement> for AccountFork {
    fn from(s: &ForkedStatement) -> Self {
        Self {
            number: s.number,
            hash: s.hash.to_string(),
            change: s.change.name().into(),
            device: s.change.device().map(|device| device.to_string()),
            status: match s.status {
                ForkStatus::Merged => ForkStatusName::Merged,
                ForkStatus::Disputed => ForkStatusName::Disputed,
                ForkStatus::Discarded => ForkStatusName::Discarded,
            },
        }
    }
}

impl std::fmt::Display for AccountFork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let device = self.device.as_ref().map_or_else(String::new, |id| format!(" {id}"));
        write!(f, "statement {} ({}{device}) with hash {}", self.number, self.change, self.hash)
    }
}

/// A device of an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccountDevice {
    /// Hex id: the hash of its key.
    pub id: String,
    /// Its public key.
    pub public: String,
    /// The device that added it, hex. The genesis and recoveries name none.
    pub by: Option<String>,
    /// When it was added, Unix milliseconds.
    pub added_ms: u64,
    /// When it expires, Unix milliseconds.
    pub expires_ms: u64,
    /// When it was revoked, if it was.
    pub revoked_ms: Option<u64>,
}

/// An account recovery in its waiting period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccountRecovery {
    /// The hash of the statement that began it, hex. A veto names it.
    pub statement: String,
    /// The key of the device that is to be added.
    pub public: String,
    /// When it began here, Unix milliseconds.
    pub begun_ms: u64,
    /// When its wait ends here, Unix milliseconds.
    pub ready_ms: u64,
    /// For each authority that relied on a login: the issuer of that login.
    pub providers: std::collections::BTreeMap<String, String>,
}

/// The content of a `descriptor.json`. The receiver verifies its signature.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(value_type = Object)]
pub struct SignedDescriptor(pub Box<RawValue>);

/// The newest descriptor that a node has of each company.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TrustedDescriptors {
    pub descriptors: Vec<SignedDescriptor>,
}

request_bodies!(REGISTRY_BODY_BYTES_MAX => Statement, SignedDescriptor);

operation! {
    /// Submit the calling authority's newest descriptor. The node passes it on to all others.
    PublishDescriptor "publish_descriptor" POST "/v1/descriptor" {}
    tag: "authorities",
    body: SignedDescriptor,
    reply: 200 TrustedDescriptors, "The node has stored it",
}

operation! {
    /// Create an account from a genesis, signed by an authority and the device.
    CreateAccount "found" POST "/v1/accounts" {}
    tag: "accounts",
    body: Statement,
    reply: 200 AccountTip, "The tip, signed by the custodian",
}

operation! {
    /// Submit a revocation or veto that the home ignored. It is safe to repeat.
    AdvanceAccount "advance" POST "/v1/accounts/{account}/statements" {
        /// Account id, 64 hex characters
        account: AccountId,
    }
    tag: "accounts",
    body: Statement,
    reply: 200 AccountTip, "The tip, signed by the custodian",
}

operation! {
    /// Get an account that relies on the calling authority.
    GetAccount "show" GET "/v1/accounts/{account}" {
        /// Account id, 64 hex characters
        account: AccountId,
    }
    tag: "accounts",
    reply: 200 Account, "The account as this custodian stores it",
}
