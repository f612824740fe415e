//! The keys that a custodian released for one account, as its owner sees them.

use crate::limits::{KEYS_PER_REQUEST_MAX, RELEASES_PER_PAGE};
use quorate_core::types::bound::AtMost;
use quorate_core::types::{AccountId, CustodianId};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A page that is not full is continued with one from the archive.
const RELEASES_MAX: usize = 2 * RELEASES_PER_PAGE;
/// An id in hex, or a word.
const TEXT_BYTES_MAX: usize = 64;

/// A page of releases, the newest first. A page can be empty and still have a successor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyReleases {
    #[serde(with = "AtMost::<RELEASES_MAX>")]
    pub releases: Vec<KeyRelease>,
    /// Pass as `from` for the next page; absent at the end.
    pub next: Option<u64>,
    pub budget: AccountAllowance,
}

/// What is left of an account's release budget at one custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccountAllowance {
    /// The keys that can be released at once.
    pub keys: u64,
    pub keys_per_hour: u64,
    #[serde(with = "AtMost::<2>")]
    pub extra: Vec<ExtraBudgetView>,
}

/// A release budget that officers gave an account, besides its ordinary one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExtraBudgetView {
    #[serde(with = "AtMost::<TEXT_BYTES_MAX>")]
    pub account: String,
    /// The only device that can use it, if it is for an export.
    #[serde(default, with = "AtMost::<TEXT_BYTES_MAX>")]
    pub export_device: Option<String>,
    /// The keys that are left.
    pub keys: u64,
    pub keys_per_hour: u64,
    pub until_ms: u64,
}

/// One request for keys under a grant or a deletion statement of the account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyRelease {
    /// The entry of the custodian's log.
    pub entry: u64,
    /// Unix milliseconds.
    pub time_ms: u64,
    /// The purpose that the home stated, such as `read`.
    #[serde(default, with = "AtMost::<TEXT_BYTES_MAX>")]
    pub reason: Option<String>,
    /// The signing device, hex.
    #[serde(default, with = "AtMost::<TEXT_BYTES_MAX>")]
    pub device: Option<String>,
    /// The keys' chats, hex.
    #[serde(with = "AtMost::<{ KEYS_PER_REQUEST_MAX + 1 }, AtMost<TEXT_BYTES_MAX>>")]
    pub chats: Vec<String>,
    /// The number of released shares.
    pub released: usize,
    /// The number of refused shares.
    pub refused: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ReleasesQuery {
    /// The custodian's name; the first of the policy when omitted.
    #[param(value_type = Option<String>)]
    pub custodian: Option<CustodianId>,
    /// The `next` of the previous page; the newest releases when omitted.
    pub from: Option<u64>,
}

operation! {
    /// List the keys that one custodian released for the caller's own account.
    ListKeyReleases "key_releases" GET "/v1/accounts/{account}/releases" {
        /// Account id, 64 hex characters
        account: AccountId,
    }
    tag: "members",
    query: ReleasesQuery,
    grant: Read, |_| Vec::new(),
    reply: 200 KeyReleases, "A page of releases",
}
