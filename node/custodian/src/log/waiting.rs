//! Waits a limited time for cosignatures before an answer, and reports missing ones.
//!
//! `quorate-custody` decides when a decision takes effect.

use crate::log::cosigning::{COSIGNING_LAG_WARN, Cosigning, WitnessLag};
use quorate_core::types::kv::KvError;
use quorate_core::types::{CustodianId, WallMs};
use quorate_custody::{WaitsFor, Witnesses};
use quorate_protocol::reshare::LOST_WITNESS_ADVICE;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait for cosignatures. It is below the five seconds that homes wait for an answer.
pub const COSIGNED_WAIT_MAX: Duration = Duration::from_secs(3);

/// An approved permission that waits for cosignatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    pub entry: u64,
    /// The name of the officers' action.
    pub what: &'static str,
    pub since_ms: WallMs,
    pub age_ms: u64,
    /// How many custodians have cosigned the entry.
    pub have: usize,
    pub needed: usize,
    pub missing: BTreeSet<CustodianId>,
}

impl Cosigning {
    fn waits_for(&self) -> Result<WaitsFor, KvError> {
        self.replica.view(quorate_custody::waits_for)
    }

    /// Waits up to [`COSIGNED_WAIT_MAX`] for cosignatures of `entry`, and describes missing ones.
    pub(crate) async fn cosigned_entry(&self, entry: u64) -> Option<String> {
        let asked = &self.asked;
        let mut rounds = asked.rounds.subscribe();
        let (mut _asking, until) = (None, Instant::now() + COSIGNED_WAIT_MAX);
        loop {
            rounds.mark_unchanged();
            let missing = match self.waits_for() {
                Ok(waits) if waits.saw(entry) => return None,
                Ok(WaitsFor::Witnesses(w)) => self.missing(&w, entry),
                Ok(_) => return None,
                Err(e) => e.0,
            };
            if Instant::now() >= until || !self.replica.consensus.lead().is_leader {
                return Some(missing);
            }
            _asking.get_or_insert_with(|| asked.ask());
            let _ = tokio::time::timeout_at(until, rounds.changed()).await;
        }
    }

    fn missing(&self, w: &Witnesses, entry: u64) -> String {
        let missing = w.missing(entry);
        let lags = self.witness_lags().unwrap_or_default();
        let have = w.seen.len() - missing.len();
        format!(
            "{have} of {} other custodians have cosigned log entry {entry}, {} must; missing: {}",
            w.seen.len(),
            w.needed,
            named(&missing, &lags)
        )
    }

    /// Returns the waiting permissions, oldest first.
    pub(crate) fn waiting(&self) -> Result<Vec<Waiting>, KvError> {
        let now = self.replica.now();
        self.replica.view(|kv| {
            let waits = quorate_custody::waits_for(kv)?;
            let one = |(entry, row): (u64, quorate_custody::WaitingRow)| {
                let (have, needed, missing) = match &waits {
                    WaitsFor::Witnesses(w) => {
                        let missing = w.missing(entry);
                        (w.seen.len() - missing.len(), w.needed, missing)
                    }
                    _ => (0, 0, BTreeSet::new()),
                };
                Ok(Waiting {
                    entry,
                    what: row.act()?.name(),
                    since_ms: row.time_ms,
                    age_ms: now.saturating_sub(row.time_ms),
                    have,
                    needed,
                    missing,
                })
            };
            quorate_custody::waiting(kv)?.into_iter().map(one).collect()
        })
    }

    /// Describes for `status` whose cosignatures are needed.
    pub(crate) fn cosignatures(&self) -> Result<String, KvError> {
        Ok(match self.waits_for()? {
            WaitsFor::Nobody => "not needed: no other custodian is approved".into(),
            WaitsFor::NothingYet => "not waited for before the first share is stored here".into(),
            WaitsFor::Witnesses(w) => format!(
                "of {} of {} other custodians, complete up to entry {}; permissions take effect and restrictions are confirmed with them; releases do not wait{}",
                w.needed,
                w.seen.len(),
                w.size(),
                self.describe_losses(&w)?
            ),
        })
    }

    fn describe_losses(&self, witnesses: &Witnesses) -> Result<String, KvError> {
        let mut text = String::new();
        if !witnesses.lost.is_empty() {
            text += &format!("; declared lost and not counted: {}", named(&witnesses.lost, &[]));
        }
        let mut own =
            self.replica.view(|kv| quorate_custody::declared_lost(kv, self.replica.now()))?;
        own.retain(|id| witnesses.seen.contains_key(id));
        if !own.is_empty() {
            text += &format!(
                "; declared lost here, but by too few other custodians: {}",
                named(&own, &[])
            );
        }
        if !self.replica.view(quorate_custody::waiting)?.is_empty() {
            text += &format!(". {LOST_WITNESS_ADVICE}");
        }
        Ok(text)
    }

    /// Warns of permissions that have waited too long, and of too few witnesses.
    pub(crate) fn waiting_warnings(&self, waiting: &[Waiting], lags: &[WitnessLag]) -> Vec<String> {
        let limit = u64::try_from(COSIGNING_LAG_WARN.as_millis()).unwrap_or(u64::MAX);
        let one = |w: &Waiting| {
            format!(
                "{} of entry {} waits for {} s: {} of {} custodians that must have cosigned it; missing: {}. {LOST_WITNESS_ADVICE}",
                w.what,
                w.entry,
                w.age_ms / 1000,
                w.have,
                w.needed,
                named(&w.missing, lags)
            )
        };
        let late = waiting.iter().filter(|w| w.age_ms > limit);
        let mut warnings: Vec<_> = late.map(one).collect();
        if let Ok(WaitsFor::Witnesses(Witnesses { needed, seen, .. })) = self.waits_for()
            && needed <= seen.len() / 2
        {
            warnings.push(format!(
                "decisions need only {needed} of {} witnesses, which is no majority: two different logs could both be cosigned. Officers restore the majority with `set-witnesses`",
                seen.len()
            ));
        }
        warnings
    }
}

/// Lists the custodians, each with the reason for its delay if that is known.
fn named(missing: &BTreeSet<CustodianId>, lags: &[WitnessLag]) -> String {
    let one = |id: &CustodianId| {
        let why = lags.iter().find(|l| l.witness == *id);
        match why.and_then(|l| l.why.as_ref()) {
            Some(why) => format!("{id} ({why})"),
            None => id.to_string(),
        }
    };
    missing.iter().map(one).collect::<Vec<_>>().join(", ")
}
