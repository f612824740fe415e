//! Disclosed fields as served to auditors.

use crate::entry::DisclosedField;
use serde::{Deserialize, Serialize};

/// The response of `GET /openings/{bundle}`, which covers 256 entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BundleFields {
    /// The entries that still have disclosed fields, ordered by index.
    pub entries: Vec<EntryFields>,
}

/// An entry's disclosed fields, in the order of its commitments. Erased ones are omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EntryFields {
    pub entry: u64,
    #[serde(rename = "openings")]
    pub disclosed_fields: Vec<DisclosedField>,
}
