//! The audit plane's JSON. Checkpoints, tiles and bundles use the C2SP formats instead.

pub use quorate_log::publish::{BundleOpenings, EntryOpenings};

use quorate_authz::envelope::Envelope;
use serde::{Deserialize, Serialize};

/// `GET /orders` at a custodian: every disclosure order submitted there, as it was signed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubmittedOrders {
    /// In order of id.
    pub orders: Vec<Envelope>,
}
