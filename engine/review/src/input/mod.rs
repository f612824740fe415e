//! The input of an audit: file names and formats.
//!
//! | name | content |
//! |---|---|
//! | `about.json` | [`AuditInfo`] |
//! | `descriptors/NAME.json` | each cluster's signed descriptor |
//! | `logs/CUSTODIAN/…` | `checkpoint`, `tile/…` and `openings/N` as the audit plane serves them, `orders`, and `former`: the checkpoint of the last audit |
//! | `logs/CUSTODIAN/witnessed/NAME` | [`WitnessAnswer`](crate::WitnessAnswer) |
//! | `homes/HOME/policies.json` | [`HomePolicies`] |
//! | `homes/HOME/receipts.json` | [`ReceiptIndex`] |
//! | `homes/HOME/receipts/CUSTODIAN/N.json` | the [`ReceiptLine`]s of [`BATCH_ENTRIES`] entries of that log |
//! | `possession/N.json` | [`PossessionReport`](crate::PossessionReport) |
//! | `logs/CUSTODIAN/expired` | [`Expiry`](crate::Expiry) |
//! | `logs/CUSTODIAN/refetched` | [`Refetched`]; never in a bundle |
//! | `acknowledgements.json` | [`Acknowledgements`](crate::Acknowledgements) |
//! | `releases.json` | the [`SignedManifest`](crate::SignedManifest)s that the auditor trusts |
//! | `homes/HOME/drill.json` | [`DrillReport`](crate::DrillReport) |
//! | `test-chats.json` | the chats that the auditor created for drills and as decoys |
//! | `documents.json` | the [`Document`](crate::Document)s behind disclosure orders |
//! | `homes/HOME/takedowns.json` | the home's number of takedowns, by the start of their hour |
//! | `homes/HOME/register.json` | the home's register |
//! | `homes/HOME/journal.json` | the home's signatures of its policies, takedowns and register |

pub(crate) mod bundle;
pub(crate) mod expiry;

use crate::checklist::{Check, Inconclusive};
use quorate_authz::periods::CustodianKeys;
use quorate_core::policy::Policy;
use quorate_core::types::{
    CustodianId, DeploymentId, HomeId, KeyId, OrderId, PolicyId, PublicKey, WallMs,
};
use quorate_log::DisclosedField;
use quorate_log::publish::{
    BundleFields, PublishedLog, Tile, TileKind, TileReadError, TileReader, TlogPolicy, tiles_of,
};
pub use quorate_protocol::api::journal::{HomePolicies, PolicyLine, ReceiptLine};
use quorate_protocol::api::register::RegisterEntry;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const ABOUT: &str = "about.json";
pub const TEST_CHATS: &str = "test-chats.json";
// These five are in each home's folder; see `home_file`.
pub const HOME_POLICIES: &str = "policies.json";
pub const REGISTER: &str = "register.json";
pub const JOURNAL_HEADERS: &str = "journal.json";
pub const RECEIPTS: &str = "receipts.json";
pub const TAKEDOWNS: &str = "takedowns.json";
const HOMES: &str = "homes/";
/// Batch `n` has the receipts for this many entries of one log, from entry `n * BATCH_ENTRIES` on.
pub const BATCH_ENTRIES: u64 = 1024;

/// The number of receipts in each batch of a home, by custodian. A batch only grows.
pub type ReceiptIndex = BTreeMap<CustodianId, BTreeMap<u64, u64>>;

pub struct AuditRequest<'a> {
    pub files: &'a dyn Files,
    pub parties: &'a [Party],
    /// The signatures that a checkpoint needs.
    pub trust: &'a TlogPolicy,
    /// Results of executed disclosure orders, if provided.
    pub results: Option<&'a [ResultPart]>,
    /// The registers that were provided. The caller has verified their links and signatures.
    pub registers: &'a BTreeMap<HomeId, Vec<RegisterEntry>>,
    /// Limits the statistics. Findings always cover the whole log.
    pub period: Period,
    /// How many threads may verify signatures. The result does not depend on it.
    pub threads: usize,
}

/// A home or custodian, taken from its verified descriptor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Party {
    pub name: String,
    pub home: bool,
    pub jurisdiction: String,
    pub entity: String,
    /// The name of the chat service, if a home states one.
    pub service_name: Option<String>,
    pub provider: String,
    pub network: String,
    /// How to reach its operators, if it states that.
    pub contact: Option<String>,
    pub allows_key_file: bool,
    /// Hashes of its CA's public keys.
    pub ca: BTreeSet<[u8; 32]>,
    /// Its lasting id, as used in policies. Anybody can claim one.
    pub identity: [u8; 32],
    pub identity_key: PublicKey,
    /// Only custodians have log and witness keys.
    pub keys: CustodianKeys,
}

/// Part of a disclosure order's result, taken from a verified manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResultPart {
    /// The home that signed it.
    pub home: HomeId,
    pub order: OrderId,
    pub made_ms: WallMs,
    /// Whether the home says that it withholds content.
    pub is_incomplete: bool,
    /// The home's chats under the order, if this is the part that lists them.
    pub listed: Option<BTreeSet<quorate_core::types::ChatId>>,
    /// By record category.
    pub volumes: BTreeMap<String, Volume>,
    /// The keys that were opened for it.
    pub keys: BTreeSet<KeyId>,
    /// The log entries that released its keys.
    pub releases: BTreeSet<(CustodianId, u64)>,
}

/// An amount of disclosed data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Volume {
    pub records: u64,
    /// Plaintext size, or `None` if a manifest omits it.
    pub bytes: Option<u64>,
}

impl Volume {
    /// Sums volumes by category.
    pub fn totals<'a>(parts: impl Iterator<Item = (&'a str, Self)>) -> BTreeMap<String, Self> {
        let mut totals = BTreeMap::new();
        for (category, part) in parts {
            let sum = totals.entry(category.into()).or_insert(Self { records: 0, bytes: Some(0) });
            sum.records = sum.records.saturating_add(part.records);
            sum.bytes = sum.bytes.zip(part.bytes).map(|(a, b)| a.saturating_add(b));
        }
        totals
    }
}

#[derive(Clone)]
pub(crate) struct KnownPolicy {
    pub(crate) policy: Policy,
    pub(crate) write_margin: u8,
    pub(crate) in_use: bool,
}

/// The policies of each home whose journal is here. A home's word counts only for its own keys.
pub(crate) type PoliciesByHome = BTreeMap<HomeId, Vec<KnownPolicy>>;

impl KnownPolicy {
    pub(crate) fn name(&self) -> String {
        policy_name(&self.policy.id())
    }
}

/// Returns the name of a policy in findings.
pub(crate) fn policy_name(id: &PolicyId) -> String {
    format!("policy {}", &id.to_string()[..16])
}

/// A half-open time interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Period {
    pub from_ms: WallMs,
    pub to_ms: WallMs,
}

impl Period {
    pub const ALL: Self = Self { from_ms: 0, to_ms: WallMs::MAX };

    pub fn has(&self, at_ms: WallMs) -> bool {
        (self.from_ms..self.to_ms).contains(&at_ms)
    }
}

/// The source of an audit's files: a bundle or a directory.
pub trait Files: Sync {
    /// Returns `None` if the file does not exist. Fails if it is unreadable or corrupt.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String>;

    fn has(&self, name: &str) -> bool {
        !matches!(self.read(name), Ok(None))
    }
}

/// What the auditor found when it fetched the disclosed fields of one log again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Refetched {
    /// The custodian serves no fields for the bundles before this one.
    pub first_bundle: u64,
    /// For each download that lacked fields which the copy had: the last entry that lost some.
    pub losses: Vec<u64>,
}

pub fn refetched_file(custodian: &CustodianId) -> String {
    log_file(custodian, "refetched")
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditInfo {
    pub deployment: DeploymentId,
    /// When the checkpoints were fetched, by the auditor's clock. Nothing proves it.
    pub made_ms: WallMs,
    /// Clusters whose descriptors are among the files.
    pub parties: BTreeSet<String>,
    /// Former custodians, whose logs were not fetched. The audit checks this against the other logs.
    #[serde(default)]
    pub ended: BTreeSet<CustodianId>,
    /// When each home's journal was read, if it ever was.
    pub journals_ms: BTreeMap<HomeId, WallMs>,
    /// Collected files whose absence nothing else would show, and the check that reads each.
    pub inputs: BTreeMap<String, Check>,
    /// What could not be collected, and why.
    pub missing: Vec<Inconclusive>,
}

impl AuditInfo {
    /// Whether the cluster `name` is among the former custodians.
    pub fn has_ended(&self, name: &str) -> bool {
        self.ended.iter().any(|id| id.as_str() == name)
    }

    /// Returns the homes and the present custodians.
    pub fn present(&self, parties: &[Party]) -> Vec<Party> {
        parties.iter().filter(|party| !self.has_ended(&party.name)).cloned().collect()
    }
}

pub fn log_file(custodian: &CustodianId, rest: &str) -> String {
    format!("logs/{custodian}/{rest}")
}

pub fn witness_file(log: &CustodianId, witness: &str) -> String {
    log_file(log, &format!("witnessed/{witness}"))
}

pub fn descriptor_file(cluster: &str) -> String {
    format!("descriptors/{cluster}.json")
}

pub fn home_file(home: &HomeId, rest: &str) -> String {
    format!("{HOMES}{home}/{rest}")
}

/// Returns the home whose folder has this file.
pub(crate) fn home_of_file(name: &str) -> Option<HomeId> {
    HomeId::new(name.strip_prefix(HOMES)?.split_once('/')?.0).ok()
}

pub fn receipts_file(home: &HomeId, custodian: &CustodianId, batch: u64) -> String {
    home_file(home, &format!("receipts/{custodian}/{batch:06}.json"))
}

/// Returns the name of the disclosed fields of a bundle of entries.
pub fn fields_file(custodian: &CustodianId, bundle: u64) -> String {
    log_file(custodian, &format!("openings/{bundle}"))
}

/// Lists the file names that a log of `size` entries can have.
pub fn log_files(custodian: &CustodianId, size: u64) -> impl Iterator<Item = String> {
    let own = ["checkpoint", "expired", "former", "orders"].map(str::to_owned);
    let entries = entry_tiles(size).flat_map(|t| [t.to_string(), format!("openings/{}", t.index)]);
    let hashes = tiles_of(size).map(|tile| tile.to_string());
    own.into_iter().chain(hashes).chain(entries).map(move |rest| log_file(custodian, &rest))
}

/// Lists the tiles that hold the entries of a log.
pub fn entry_tiles(size: u64) -> impl Iterator<Item = Tile> {
    let leaves = tiles_of(size).take_while(|t| t.kind == TileKind::Hashes(0));
    leaves.map(|t| Tile { kind: TileKind::Entries, ..t })
}

#[derive(Clone, Copy)]
pub(crate) struct LogFiles<'a> {
    pub(crate) files: &'a dyn Files,
    pub(crate) custodian: &'a CustodianId,
}

/// The unverified disclosed fields of one bundle, by entry.
pub(crate) type FieldsByEntry = BTreeMap<u64, Vec<DisclosedField>>;

impl LogFiles<'_> {
    pub(crate) fn hashes(&self, size: u64) -> TileReader<'_> {
        TileReader { log: self, size }
    }

    pub(crate) fn fields(&self, bundle: u64) -> Result<FieldsByEntry, String> {
        let read: BundleFields = required_json(self.files, &fields_file(self.custodian, bundle))?;
        Ok(read.entries.into_iter().map(|e| (e.entry, e.disclosed_fields)).collect())
    }
}

impl PublishedLog for LogFiles<'_> {
    fn tile(&self, tile: &Tile) -> Result<Vec<u8>, TileReadError> {
        let name = log_file(self.custodian, &tile.to_string());
        self.files.read(&name).map_err(TileReadError::Failed)?.ok_or(TileReadError::Absent)
    }
}

/// Parses a JSON file, or returns `None` if it does not exist.
pub fn read_json<T: DeserializeOwned>(files: &dyn Files, name: &str) -> Result<Option<T>, String> {
    let parsed = files.read(name)?.map(|bytes| serde_json::from_slice(&bytes));
    parsed.transpose().map_err(|e| format!("{name}: {e}"))
}

/// Reads a file that must exist.
fn required(files: &dyn Files, name: &str) -> Result<Vec<u8>, String> {
    files.read(name)?.ok_or_else(|| format!("{name} is not here"))
}

/// Parses a JSON file that must exist.
pub(crate) fn required_json<T: DeserializeOwned>(
    files: &dyn Files,
    name: &str,
) -> Result<T, String> {
    serde_json::from_slice(&required(files, name)?).map_err(|e| format!("{name}: {e}"))
}
