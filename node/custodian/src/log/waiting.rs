//! Waiting for cosignatures: what a leader's answers to operators, officers
//! and people wait for, and what `status` says of it.
//!
//! What acts when is the engine's (`quorate_custody`, module `waiting`). Here is only patience,
//! and it has an end: an answer that comes before the cosignatures says who is missing.

use crate::Custodian;
use crate::consensus::view;
use crate::log::cosigning::{COSIGNING_LAG_WARN, WitnessLag};
use quorate_authz::chain::ChainId;
use quorate_authz::officers::Act;
use quorate_core::types::kv::KvError;
use quorate_core::types::{CustodianId, WallMs};
use quorate_custody::{REPLACE_WITNESSES_MS, WaitsFor, Witnesses};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Longest that an answer waits for cosignatures. Homes wait five seconds for a custodian's word.
pub const COSIGNED_WAIT_MAX: Duration = Duration::from_secs(3);

/// Who waits for cosignatures on this node.
#[derive(Default)]
pub(crate) struct Asked {
    waiting: AtomicUsize,
    asked: Notify,
    rounds: watch::Sender<u64>,
}

/// One who waits; dropped when it is over.
struct Asking<'a>(&'a Asked);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Asked {
    fn ask(&self) -> Asking<'_> {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        self.asked.notify_one();
        Asking(self)
    }
    /// Whether anybody waits.
    pub(crate) fn any(&self) -> bool {
        self.waiting.load(Ordering::Acquire) > 0
    }
    /// Until somebody begins to wait.
    pub(crate) async fn next(&self) {
        self.asked.notified().await;
    }
    /// Cosignatures were kept.
    pub(crate) fn told(&self) {
        self.rounds.send_modify(|n| *n += 1);
    }
}

/// A permission that was decided and is not carried out yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The log entry that says so.
    pub entry: u64,
    /// What it permits, as officers' acts are called.
    pub what: &'static str,
    /// Entry time of the decision.
    pub since_ms: WallMs,
    /// How long ago that is.
    pub age_ms: u64,
    /// How many have cosigned the entry.
    pub have: usize,
    /// How many must.
    pub needed: usize,
    /// Who has not.
    pub missing: BTreeSet<CustodianId>,
}

impl Custodian {
    fn waits_for(&self) -> Result<WaitsFor, KvError> {
        view(&*self.0.consensus, |kv| quorate_custody::waits_for(kv))
    }

    /// Waits until enough other custodians have cosigned `entry`, for [`COSIGNED_WAIT_MAX`] at most;
    /// who is missing then, in words.
    pub(crate) async fn cosigned_entry(&self, entry: u64) -> Option<String> {
        let asked = &self.0.cosigning.asked;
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
            if Instant::now() >= until || !self.0.consensus.lead().is_leader {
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

    /// Waits until the end of `chain` may be signed: whatever was taken away in it is cosigned. Who
    /// is missing otherwise.
    pub(crate) async fn chain_cosigned(&self, chain: &ChainId) -> Option<String> {
        let at = view(&*self.0.consensus, |kv| quorate_custody::restricted_at(kv, chain));
        match at {
            Ok(Some(entry)) => self.cosigned_entry(entry).await,
            Ok(None) => None,
            Err(e) => Some(e.0),
        }
    }

    /// Permissions that wait here, the oldest first.
    pub(crate) fn waiting(&self) -> Result<Vec<Waiting>, KvError> {
        let now = self.now();
        view(&*self.0.consensus, |kv| {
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

    /// Whether `act` was decided and waits: to decide it again would only fill the log. A set of
    /// custodians that waits for those who are gone may be.
    pub(crate) fn waits_already(&self, act: &Act) -> Result<bool, KvError> {
        let now = self.now();
        let long = |at: WallMs| at.saturating_add(REPLACE_WITNESSES_MS) <= now;
        for (_, row) in view(&*self.0.consensus, |kv| quorate_custody::waiting(kv))? {
            let replaces = matches!(act, Act::ApproveCustodians { .. }) && long(row.time_ms);
            if row.act()? == *act && !replaces {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// What `status` says of whom things wait for.
    pub(crate) fn cosignatures(&self) -> Result<String, KvError> {
        Ok(match self.waits_for()? {
            WaitsFor::Nobody => {
                "nobody's: no other custodian counts here, so nothing waits for them".into()
            }
            WaitsFor::NothingYet => "not waited for before the first share is stored here".into(),
            WaitsFor::Witnesses(w) => format!(
                "of {} of {} other custodians, who have them up to entry {}; orders, thaws, policies, officers and whom to believe \
                 take effect with them, freezes, shreds, removals and revocations are confirmed with them; releases wait for none",
                w.needed,
                w.seen.len(),
                w.size()
            ),
        })
    }

    /// Of permissions that wait too long.
    pub(crate) fn waiting_warnings(&self, waiting: &[Waiting], lags: &[WitnessLag]) -> Vec<String> {
        let limit = u64::try_from(COSIGNING_LAG_WARN.as_millis()).unwrap_or(u64::MAX);
        let one = |w: &Waiting| {
            format!(
                "{} of entry {} waits for {} s: {} of {} custodians that must have cosigned it; missing: {}",
                w.what,
                w.entry,
                w.age_ms / 1000,
                w.have,
                w.needed,
                named(&w.missing, lags)
            )
        };
        let late = waiting.iter().filter(|w| w.age_ms > limit);
        late.map(one).collect()
    }
}

/// Names, each with the reason where this node knows it.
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
