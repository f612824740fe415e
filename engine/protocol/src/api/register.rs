//! A home's register of metadata disclosures, on the operator plane.

use crate::peer::DisclosureSeen;
use quorate_authz::officers::DocumentHash;
use quorate_core::crypto::labels;
use quorate_core::types::{CustodianId, DeploymentId, HomeId, StatementHash, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

const PAYLOAD_BYTES_MAX: usize = 8 << 10;
/// Longest certificate or signature of an entry.
const SIGNED_CHARS_MAX: usize = 16 << 10;
const BASIS_BYTES_MAX: usize = 500;
const CATEGORIES_MAX: usize = 32;
const CATEGORY_BYTES_MAX: usize = 64;
pub const DISCLOSURE_BODY_BYTES_MAX: usize = 16 << 10;

/// Consecutive entries of the register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RegisterPage {
    /// The total number of entries.
    pub number: u64,
    /// Hash of the newest entry, or zeros if there is none.
    #[schema(value_type = String)]
    pub hash: StatementHash,
    /// Up to 256 entries that follow `after`, in order.
    pub disclosures: Vec<SignedDisclosure>,
    /// The newest entry that each custodian has recorded.
    #[schema(value_type = BTreeMap<String, DisclosureSeen>)]
    pub seen: BTreeMap<CustodianId, DisclosureSeen>,
}

/// One entry of the register. Its JSON is signed and hashed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Disclosure {
    pub deployment: DeploymentId,
    pub home: HomeId,
    /// Starts at 1.
    pub number: u64,
    /// Hash of the previous entry, or zeros for the first.
    pub previous: StatementHash,
    /// When it was entered, by the home's clock.
    pub entered_ms: WallMs,
    /// The name in the operator's certificate.
    pub by: String,
    #[serde(rename = "told")]
    pub metadata: DisclosedMetadata,
}

/// A summary of a disclosure that identifies nobody.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DisclosedMetadata {
    /// When it was disclosed.
    #[schema(value_type = u64)]
    pub at_ms: WallMs,
    /// The law and the case number.
    pub legal_basis: String,
    /// Hash of the legal demand.
    #[schema(value_type = String)]
    pub document_hash: DocumentHash,
    /// The kinds of metadata, such as `times`, `addresses` or `members`.
    pub categories: BTreeSet<String>,
    /// The number of affected accounts.
    pub accounts: u64,
    pub records: u64,
}

/// An entry and the node that signed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SignedDisclosure {
    /// The exact JSON of the [`Disclosure`] that is signed.
    pub payload: String,
    /// Base64 of the certificate (DER) of the home's node that signed.
    pub certificate: String,
    /// Base64 of its ECDSA P-256 signature (ASN.1) over [`SignedDisclosure::signed_bytes`].
    pub signature: String,
}

impl DisclosedMetadata {
    /// Checks the limits of the legal basis and the categories.
    pub fn check(&self) -> Result<(), String> {
        let printable = |text: &str, max: usize| {
            (1..=max).contains(&text.len()) && !text.chars().any(char::is_control)
        };
        if !printable(&self.legal_basis, BASIS_BYTES_MAX) {
            return Err(format!("the legal basis must be 1 to {BASIS_BYTES_MAX} printable bytes"));
        }
        let named = |c: &String| printable(c, CATEGORY_BYTES_MAX);
        let count = self.categories.len();
        if !(1..=CATEGORIES_MAX).contains(&count) || !self.categories.iter().all(named) {
            return Err(format!(
                "1 to {CATEGORIES_MAX} categories of at most {CATEGORY_BYTES_MAX} printable bytes are needed"
            ));
        }
        Ok(())
    }
}

impl SignedDisclosure {
    pub fn signed_bytes(deployment: &DeploymentId, payload: &str) -> Vec<u8> {
        [labels::SIGN_METADATA.as_bytes(), &[0], &deployment.0, payload.as_bytes()].concat()
    }

    /// Returns the hash that the next entry links to and that custodians record.
    pub fn hash(&self) -> StatementHash {
        StatementHash(blake3::derive_key(labels::STATEMENT_HASH, self.payload.as_bytes()))
    }

    /// Parses the entry and checks its limits. Does not verify the signature.
    pub fn read(&self) -> Result<Disclosure, String> {
        let signed = [&self.certificate, &self.signature];
        let long = signed.iter().any(|s| s.len() > SIGNED_CHARS_MAX);
        if long || self.payload.len() > PAYLOAD_BYTES_MAX {
            return Err("it is too long".into());
        }
        let read: Disclosure = serde_json::from_str(&self.payload).map_err(|e| e.to_string())?;
        read.metadata.check()?;
        Ok(read)
    }
}

request_bodies!(DISCLOSURE_BODY_BYTES_MAX => DisclosedMetadata);

operation! {
    /// List entries of the register of metadata disclosures.
    GetRegister "disclosures" GET "/v1/disclosures/{after}" {
        /// The number of the last known entry; 0 for the first page
        after: u64,
    }
    tag: "home",
    reply: 200 RegisterPage, "A page of entries",
}

operation! {
    /// Add an entry to the register. It cannot be removed.
    RecordDisclosure "record_disclosure" POST "/v1/disclosures" {}
    tag: "home",
    body: DisclosedMetadata,
    reply: 200 RegisterPage, "A page that begins with the entry",
}
