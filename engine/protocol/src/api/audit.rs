//! The audit plane's routes and JSON. Checkpoints, tiles and bundles use the C2SP formats instead.

pub use quorate_log::publish::{BundleFields, EntryFields};

use super::registry::{AccountTip, Statement};
use super::{TrustNews, TrustQuery};
use crate::erasure::AccountAttestation;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{AccountId, OrderId};
use quorate_log::publish::CHECKPOINT_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// Limit for a checkpoint with the signature of its log and of one auditor.
pub const AUDIT_NOTE_BYTES_MAX: usize = CHECKPOINT_BYTES_MAX + 1024;

/// The path of a route that is no operation, because it has its own format or takes a token.
///
/// A [`Tile`](quorate_log::publish::Tile) displays as its path, so tiles have no constant.
#[derive(Clone, Copy, Debug)]
pub struct AuditRoute(pub &'static str);

pub const CHECKPOINT: AuditRoute = AuditRoute("/checkpoint");
pub const ADD_CHECKPOINT: AuditRoute = AuditRoute("/add-checkpoint");
pub const WITNESSED: AuditRoute = AuditRoute("/witnessed/{log}");
pub const DISCLOSED_FIELDS: AuditRoute = AuditRoute("/openings/{bundle}");
pub const ORDERS: AuditRoute = AuditRoute("/orders");
pub const DESCRIPTORS: AuditRoute = AuditRoute("/descriptors");
pub const POSSESSION: AuditRoute = AuditRoute("/possession");
pub const AUDITED: AuditRoute = AuditRoute("/audited");

impl AuditRoute {
    /// Returns the path without its first slash, as auditors name the files of a log.
    pub fn relative(self) -> &'static str {
        self.0.trim_start_matches('/')
    }

    /// Returns the relative path with `value` for the parameter at its end.
    pub fn with(self, value: impl std::fmt::Display) -> String {
        let (start, _) = self.relative().split_once('{').expect("the route has a parameter");
        format!("{start}{value}")
    }
}

/// Disclosure orders that were submitted to a custodian, as they were signed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubmittedOrders {
    /// In order of id.
    pub orders: Vec<Envelope>,
    /// If set, more orders may follow this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<OrderId>,
}

operation! {
    /// Submit a revocation or veto. Its signatures are the only authentication.
    SubmitRevocation "revocation" POST "/revocations" {}
    tag: "accounts",
    body: Statement,
    reply: 200 AccountTip, "The tip, signed by the custodian",
}

/// A custodian's answer about the erasure of an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AccountErasure {
    /// Absent until the erasure is complete, and also for an account that is open or unknown.
    pub attestation: Option<AccountAttestation>,
}

operation! {
    /// Get the custodian's attestation that it has erased a closed account.
    GetAccountErasure "account_erasure" GET "/erasures/{account}" {
        /// Account id, 64 hex characters
        account: AccountId,
    }
    tag: "accounts",
    reply: 200 AccountErasure, "The attestation, if the erasure is complete",
}

/// How far a custodian's node has come with the charter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CharterProgress {
    pub in_effect: Option<super::officers::CharterView>,
    /// Whether the officers have accepted a revision that waits for cosignatures.
    pub is_waiting: bool,
    /// Whether the node has the keys to store shares.
    pub is_ready: bool,
}

operation! {
    /// Get the number and hash of the charter that is in effect. They are public.
    GetCharter "charter" GET "/charter" {}
    tag: "custodian",
    reply: 200 CharterProgress, "The charter as this node has applied it",
}

operation! {
    /// Get later revisions of the charter, and the custodians' present keys, without a home.
    GetNews "news" GET "/trust" {}
    tag: "custodian",
    query: TrustQuery,
    reply: 200 TrustNews, "What this node knows",
}
