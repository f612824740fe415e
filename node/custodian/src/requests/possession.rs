//! Verifies that shares are intact: for auditors, and continuously in the background.
//!
//! An auditor's request is logged first, and the leader answers from its own disk. In addition,
//! every node scrubs its disk at a limited rate, to find a damaged share before it is needed.
//! Scrubbing writes no log entry; `status` and the metrics show its results.

use crate::consensus::submit::{Proposer, Replica};
use crate::consensus::{RequestResult, SubmitError};
use crate::key_versions::loaded::LoadedKeys;
use crate::metrics::UNSOUND;
use crate::options::{CustodianOptions, TaskResult};
use crate::requests::pool::Pool;
use crate::requests::readiness::Readiness;
use crate::signing::Signing;
use parking_lot::Mutex;
use quorate_authz::auditor::{AuditorRefusal, AuditorToken};
use quorate_core::types::KeyId;
use quorate_custody::{CheckPossession, Command, Effect, Held, is_whole, look_for};
use quorate_http::audit::{AuditError, AuditResult};
use quorate_protocol::possession::{PossessionAnswer, PossessionRequest};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// The pause between two passes: one minute with the default tick.
const REST_TICKS: u32 = 60;
/// Limit for the damaged keys remembered per pass. Further ones are only counted.
const NAMED_MAX: usize = 1_000;

#[derive(Default)]
pub(crate) struct ScrubProgress {
    /// The cursor of the current pass.
    pub at: Option<quorate_custody::EpochKey>,
    pub rest_until: Option<Instant>,
    /// Keys whose shares are missing or damaged, in the current pass and in the previous one.
    pub unsound: BTreeSet<KeyId>,
    pub unsound_before: BTreeSet<KeyId>,
}

impl From<SubmitError> for AuditError {
    fn from(e: SubmitError) -> Self {
        Self::Unavailable(match e {
            SubmitError::NotLeader { leader: Some(node) } => {
                format!("ask node {node}, the leader")
            }
            other => other.to_string(),
        })
    }
}

/// Verifies the shares that an auditor names.
pub(crate) struct PossessionChecks {
    pub signing: Arc<Signing>,
    pub pool: Arc<Pool>,
    pub replica: Arc<Replica>,
    pub proposer: Arc<Proposer>,
    pub keys: Arc<LoadedKeys>,
    pub readiness: Arc<Readiness>,
}

impl PossessionChecks {
    /// Logs an auditor's request, verifies the shares and signs the result.
    pub(crate) async fn run(
        self: &Arc<Self>,
        token: &str,
        asked: PossessionRequest,
    ) -> AuditResult<Result<PossessionAnswer, AuditorRefusal>> {
        let auditor = match AuditorToken::parse(token) {
            Ok(token) => *token.auditor(),
            Err(why) => return Ok(Err(why)),
        };
        if !self.readiness.serves() {
            // On a follower, this fails and names the leader.
            self.replica.consensus.read_index().await?;
            let why = "this node is still checking its keys";
            return Err(AuditError::Unavailable(why.into()));
        }
        let command = CheckPossession {
            auditor,
            asked: asked.hash(),
            keys: u32::try_from(asked.keys.len()).unwrap_or(u32::MAX),
        };
        let committed = self.proposer.submit(Command::CheckPossession(command)).await?;
        let applied = committed.into_value();
        match applied.effect {
            Effect::Done => {}
            Effect::OverBudget { retry_ms } => {
                let why = format!("too many possession checks; try again in {retry_ms} ms");
                return Err(AuditError::Unavailable(why));
            }
            // The auditor was dismissed after the token was verified.
            _ => return Ok(Err(AuditorRefusal::Unknown)),
        }
        let this = self.clone();
        let work = move || -> RequestResult<_> {
            let held: Vec<_> = this.replica.view(|kv| {
                asked.keys.iter().map(|key| Ok((*key, quorate_custody::share(kv, key)?))).collect()
            })?;
            let (place, key, entry) =
                (&this.replica.place, &this.signing.keys()?.log, &applied.entry);
            let found = look_for(place, &*this.keys.ring(), &asked.nonce, &held);
            let (custodian, asked) = (place.custodian.clone(), (auditor, &asked));
            Ok(PossessionAnswer::sign(&place.deployment, custodian, asked, entry, found, key))
        };
        Ok(Ok(self
            .pool
            .run(false, work)
            .await
            .map_err(|e| AuditError::Unavailable(e.to_string()))??))
    }
}

/// Verifies all shares on this node's disk, in passes.
pub(crate) struct Scrubber {
    pub options: Arc<CustodianOptions>,
    pub pool: Arc<Pool>,
    pub replica: Arc<Replica>,
    pub keys: Arc<LoadedKeys>,
    pub scrub: Mutex<ScrubProgress>,
}

impl Scrubber {
    /// Verifies the next shares on this node's disk.
    pub(crate) async fn scrub(self: &Arc<Self>) -> TaskResult {
        let most = self.options.rechecks_per_tick;
        let at = {
            let scrub = self.scrub.lock();
            let rests = scrub.rest_until.is_some_and(|at| at > Instant::now());
            if most == 0 || rests {
                return Ok(());
            }
            scrub.at.clone()
        };
        let (held, next) = self.replica.view(|kv| quorate_custody::stored_after(kv, at, most))?;
        let this = self.clone();
        let work = move || {
            let (mut sound, mut unsound) = (0, Vec::new());
            for (key, held) in held {
                match held {
                    Held::Tombstone(_) => {}
                    held if this.opens(&key, &held) || this.opens_now(&key) => sound += 1,
                    _ => unsound.push(key),
                }
            }
            (sound, unsound)
        };
        let (sound, unsound) = self.pool.run(false, work).await?;
        self.replica.metrics.rechecked(sound, unsound.len());
        self.record_scrub(unsound, next);
        Ok(())
    }

    fn opens(&self, key: &KeyId, held: &Held) -> bool {
        match held {
            Held::Share(row) => is_whole(&self.replica.place, &*self.keys.ring(), key, row),
            Held::Tombstone(_) => true,
            Held::Nothing => false,
        }
    }

    /// Reads the share again, because it may have been rewrapped or destroyed in the meantime.
    fn opens_now(&self, key: &KeyId) -> bool {
        let held = self.replica.view(|kv| quorate_custody::share(kv, key));
        held.is_ok_and(|held| self.opens(key, &held))
    }

    fn record_scrub(&self, unsound: Vec<KeyId>, next: Option<quorate_custody::EpochKey>) {
        let mut scrub = self.scrub.lock();
        for key in unsound {
            if scrub.unsound.len() < NAMED_MAX && scrub.unsound.insert(key) {
                tracing::error!(%key, "a share on this node's disk is missing or damaged");
            }
        }
        scrub.at = next;
        if scrub.at.is_none() {
            self.replica.metrics.set(UNSOUND, scrub.unsound.len() as f64);
            scrub.unsound_before = std::mem::take(&mut scrub.unsound);
            scrub.rest_until = Some(Instant::now() + self.options.tick * REST_TICKS);
        }
    }

    pub(crate) fn possession_warnings(&self) -> Option<String> {
        let scrub = self.scrub.lock();
        let all = &scrub.unsound_before | &scrub.unsound;
        let first = all.first()?;
        Some(format!(
            "{}{} shares on this node's disk are gone or do not open, key {first} first: replace the node only if other nodes have them (docs/operations/keys.md, check for damaged shares)",
            if all.len() >= NAMED_MAX { "at least " } else { "" },
            all.len()
        ))
    }
}
