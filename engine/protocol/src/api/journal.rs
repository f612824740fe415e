//! A home's journal of receipts, on its operator plane. Audits keep the same JSON in files.

use crate::peer::Receipt;
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, HomeId, PolicyId, RequestId, WallMs};
use quorate_log::HexBytes;
use serde::{Deserialize, Serialize};

/// All policies that a home reports to have split keys under.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HomePolicies {
    pub home: HomeId,
    pub policies: Vec<PolicyLine>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyLine {
    pub id: PolicyId,
    /// Canonical form, hex.
    pub canonical: String,
    /// The required fault tolerance right after a write.
    pub write_margin: u8,
    /// Whether new epochs use it.
    pub in_use: bool,
}

impl PolicyLine {
    pub fn decode(&self) -> Result<Policy, String> {
        let bytes = hex::decode(&self.canonical).map_err(|e| e.to_string())?;
        Policy::from_canonical(&bytes).map_err(|e| e.to_string())
    }
}

/// The JSON form of a [`Receipt`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReceiptLine {
    pub custodian: CustodianId,
    pub entry: u64,
    pub leaf: HexBytes<32>,
    pub time_ms: WallMs,
    pub request: RequestId,
    /// Ed25519.
    pub signature: HexBytes<64>,
}

impl From<&ReceiptLine> for Receipt {
    fn from(r: &ReceiptLine) -> Self {
        Self {
            custodian: r.custodian.clone(),
            entry: r.entry,
            leaf: r.leaf.0,
            time_ms: r.time_ms,
            request: r.request,
            signature: r.signature.0.to_vec(),
        }
    }
}

impl From<&Receipt> for ReceiptLine {
    /// A signature of the wrong length becomes zeros, which fail verification.
    fn from(r: &Receipt) -> Self {
        let signature = <[u8; 64]>::try_from(r.signature.as_slice()).unwrap_or([0; 64]);
        Self {
            custodian: r.custodian.clone(),
            entry: r.entry,
            leaf: HexBytes(r.leaf),
            time_ms: r.time_ms,
            request: r.request,
            signature: HexBytes(signature),
        }
    }
}

/// `GET /v1/receipts/{custodian}/{entry}` at a home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReceiptView {
    /// The receipt as a C2SP tlog-proof, if the home has stored one.
    pub proof: Option<String>,
}

/// `GET /v1/journal/{shard}/{after}` at a home: receipts of one shard, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JournalPage {
    pub shards: u32,
    pub policies: HomePolicies,
    /// Up to 4,096.
    pub receipts: Vec<ReceiptLine>,
    /// The `after` value for the next page, or `None` on the last page.
    pub next: Option<String>,
}
