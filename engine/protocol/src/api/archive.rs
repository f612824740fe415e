//! The operator plane's JSON for the archive of a custodian's log.

use super::operator::{OPERATOR_BODY_BYTES_MAX, OperatorReply};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ArchiveState {
    Off,
    On,
    /// The entries are coming back.
    Stopping,
}

/// The archive, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ArchiveView {
    pub state: ArchiveState,
    pub url: Option<String>,
    pub keep_hours: Option<u64>,
    /// The size of the log.
    pub entries: u64,
    /// The entries that every witness has cosigned. Later ones are not archived.
    pub cosigned: u64,
    /// The entries that are only in the archive.
    pub archived: u64,
    /// The oldest bundle that a stop has left out, because officers declared it lost.
    pub first_lost_bundle: Option<u64>,
    pub problems: Vec<String>,
}

/// Where old entries go.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ArchiveTarget {
    /// `s3://BUCKET/PREFIX` or a directory that all nodes share. `null` brings all entries back.
    pub url: Option<String>,
    /// Younger entries stay on the nodes.
    pub keep_hours: u32,
}

/// The result of reading the files of some bundles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerifiedBundles {
    /// The bundle after the last one that was read.
    pub end: u64,
    /// The number of archived bundles.
    pub total: u64,
    /// One for each file that is missing or damaged.
    pub problems: Vec<String>,
}

request_bodies!(OPERATOR_BODY_BYTES_MAX => ArchiveTarget);

operation! {
    /// Show the archive of the log, and check that this node reaches it.
    GetArchive "archive" GET "/v1/archive" {}
    tag: "custodian",
    reply: 200 ArchiveView, "The archive",
}

operation! {
    /// Start or stop the archive of the log.
    SetArchiveTarget "set_archive" POST "/v1/archive/target" {}
    tag: "custodian",
    body: ArchiveTarget,
    reply: 200 OperatorReply, "The change is recorded",
}

operation! {
    /// Read and verify the files of some archived bundles.
    VerifyArchive "verify_archive" GET "/v1/archive/verify/{bundle}" {
        /// The first bundle
        bundle: u64,
    }
    tag: "custodian",
    reply: 200 VerifiedBundles, "The result",
}
