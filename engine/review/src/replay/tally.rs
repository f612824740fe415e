//! Statistics of one log over a period.

use super::alarms::Alarms;
use super::chains::UncheckedStatements;
use super::orders::OrderProgress;
use crate::input::Period;
use quorate_core::types::{AuthorityId, KeyId, NodeId, OrderId, WallMs};
use quorate_log::{ChainLink, Entry, Event, HexBytes, KeyOutcome, LoggedName, Signer};
use quorate_protocol::limits::APPROVED_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const REASONS: [&str; 6] = ["read", "write", "search", "deletion", "order", "drill"];
/// Limit for the authorities of one period, so that invented names cannot flood a report.
const AUTHORITIES_MAX: usize = 4 * APPROVED_MAX;

/// Counts by the reason of a request.
pub type ByReason = BTreeMap<String, u64>;

/// The software that a node declared at startup. Nothing proves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSoftware {
    pub build: String,
    /// SHA-256 of the program.
    pub binary: HexBytes<32>,
    /// SHA-256 of its configuration file.
    pub config: HexBytes<32>,
    pub since_ms: WallMs,
    pub entry: u64,
}

/// The statements of accounts that one identity authority signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthorityTally {
    /// Includes the kinds below.
    pub signed: u64,
    pub accounts: u64,
    /// Devices added to an existing account, also by a recovery.
    pub devices: u64,
    /// Recoveries begun, or made with the code.
    pub recoveries: u64,
    pub revocations: u64,
    /// The revocations that no device of the account signed.
    pub revocations_alone: u64,
}

impl AuthorityTally {
    fn count(&mut self, ChainLink { change, signers, .. }: &ChainLink) {
        use LoggedName::{
            AddDevice, Genesis, RecoverBegin, RecoverFinish, RecoverWithCode, Revoke,
        };
        self.signed += 1;
        self.accounts += u64::from(*change == Genesis);
        self.devices += u64::from(matches!(change, AddDevice | RecoverFinish | RecoverWithCode));
        self.recoveries += u64::from(matches!(change, RecoverBegin | RecoverWithCode));
        self.revocations += u64::from(*change == Revoke);
        self.revocations_alone +=
            u64::from(*change == Revoke && !signers.contains(&Signer::Device));
    }
}

/// One custodian's statistics. `refused`, `stored` and `destroyed` count shares.
// A field with `serde(skip)` must be in `with_hidden_fields`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tally {
    /// First and last entry of the period.
    pub entries: Option<(u64, u64)>,
    pub released: ByReason,
    /// Shares released without an order, of keys dated over 30 days earlier.
    pub released_old: u64,
    /// The same for keys without a date: those of profiles and settings.
    pub released_undated: u64,
    pub refused: u64,
    pub stored: u64,
    pub destroyed: u64,
    /// The destroyed shares that a deletion covered.
    pub erased: u64,
    /// Hashes of the deletion statements that first erased a share in the period.
    #[serde(skip)]
    pub(crate) deletions: BTreeSet<HexBytes<32>>,
    /// The same, from any period.
    #[serde(skip)]
    pub(super) deletions_seen: BTreeSet<HexBytes<32>>,
    /// The keys whose shares the officers destroyed in the period.
    #[serde(skip)]
    pub(crate) shredded: BTreeSet<KeyId>,
    /// Legal holds decided or renewed.
    pub holds: u64,
    pub freezes: u64,
    pub thaws: u64,
    /// Account recoveries started.
    pub recoveries: u64,
    /// Account recoveries completed.
    pub recovered: u64,
    /// Accounts recovered at once, with their recovery code.
    pub recovered_with_code: u64,
    pub authorities: BTreeMap<AuthorityId, AuthorityTally>,
    pub unchecked: UncheckedStatements,
    /// Shares released under orders for epochs that extend beyond the order's dates.
    pub order_keys_beyond: u64,
    /// All orders, including those outside the period.
    pub orders: BTreeMap<OrderId, OrderProgress>,
    /// The state at the end of the period.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub running: BTreeMap<NodeId, NodeSoftware>,
    /// From any period.
    #[serde(skip)]
    pub alarms: Alarms,
    #[serde(skip)]
    voters: BTreeSet<NodeId>,
}

/// Encodes a [`Tally`] for a saved replay, with the fields that its JSON leaves out.
pub(super) mod with_hidden_fields {
    use super::Tally;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

    pub(crate) fn serialize<S: Serializer>(t: &Tally, s: S) -> Result<S::Ok, S::Error> {
        let json = serde_json::to_string(t).map_err(ser::Error::custom)?;
        (json, &t.deletions, &t.deletions_seen, &t.shredded, &t.alarms, &t.voters).serialize(s)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Tally, D::Error> {
        let (json, deletions, deletions_seen, shredded, alarms, voters): (String, _, _, _, _, _) =
            Deserialize::deserialize(d)?;
        let shown = serde_json::from_str(&json).map_err(de::Error::custom)?;
        Ok(Tally { deletions, deletions_seen, shredded, alarms, voters, ..shown })
    }
}

impl Tally {
    pub(super) fn with_orders(&self, orders: BTreeMap<OrderId, OrderProgress>) -> Self {
        Self { orders, ..self.clone() }
    }

    pub(super) fn entry(&mut self, period: &Period, entry: &Entry) {
        if entry.is_done() && entry.time_ms < period.to_ms {
            self.nodes(entry);
        }
        if !period.has(entry.time_ms) {
            return;
        }
        let first = self.entries.map_or(entry.index, |(first, _)| first);
        self.entries = Some((first, entry.index));
        if let Event::AccountStatement(link) = &entry.event
            && entry.is_done()
            && !link.signers.is_empty()
        {
            self.statement(link);
        }
        let release = entry.event.release().is_some();
        for line in &entry.keys {
            if line.outcome == KeyOutcome::Destroyed && entry.event.officers().is_some() {
                self.shredded.insert(line.key);
            }
            match line.outcome {
                KeyOutcome::Released => self.release(entry),
                KeyOutcome::Stored | KeyOutcome::Received => self.stored += 1,
                KeyOutcome::Destroyed | KeyOutcome::Retired | KeyOutcome::MovedAway => {
                    self.destroyed += 1
                }
                _ if release => self.refused += 1,
                _ => {}
            }
        }
    }

    fn nodes(&mut self, entry: &Entry) {
        if let Event::Voters { voters } = &entry.event {
            let now: BTreeSet<_> = voters.iter().copied().collect();
            for gone in self.voters.difference(&now) {
                self.running.remove(gone);
            }
            self.voters = now;
        }
        if let Event::NodeStarted { node, ref build, binary, config } = entry.event {
            let running = NodeSoftware {
                build: build.clone(),
                binary,
                config,
                since_ms: entry.time_ms,
                entry: entry.index,
            };
            self.running.insert(node, running);
        }
    }

    /// Counts a statement about an account that took effect.
    fn statement(&mut self, link: &ChainLink) {
        for id in link.authorities() {
            if self.authorities.len() < AUTHORITIES_MAX || self.authorities.contains_key(id) {
                self.authorities.entry(id.clone()).or_default().count(link);
            }
        }
        match link.change {
            LoggedName::RecoverBegin => self.recoveries += 1,
            LoggedName::RecoverFinish => self.recovered += 1,
            LoggedName::RecoverWithCode => self.recovered_with_code += 1,
            _ => {}
        }
    }

    fn release(&mut self, entry: &Entry) {
        let said = entry.reason.as_deref().unwrap_or_default();
        let said = if super::is_drill_release(entry) { "drill" } else { said };
        let reason = REASONS.iter().find(|r| **r == said).unwrap_or(&"other");
        *self.released.entry((*reason).to_owned()).or_default() += 1;
    }
}
