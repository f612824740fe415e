//! Whether the shares are still there: asked by auditors, and by this node itself.
//!
//! An auditor's question is an entry in the log before a share is opened for it;
//! the leader answers from its own disk. Besides, every node goes through its own
//! disk, a bounded number of shares a second, over and over: a share that rots
//! there is noticed before somebody needs it. Nothing of that leaves the node, so
//! it leaves no entry; `status` and metrics say what it found.

use crate::Custodian;
use crate::consensus::{SubmitError, view};
use quorate_authz::auditor::{AuditorRefusal, AuditorToken};
use quorate_core::types::KeyId;
use quorate_core::types::kv::KvRead;
use quorate_custody::{
    CheckPossession, Command, Effect, Held, PossessionAnswer, PossessionAsked, is_whole, look_for,
};
use quorate_http::audit::{AuditError, AuditResult};
use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Instant;

/// After a pass over everything, the next one begins so many ticks later: a minute.
const REST_TICKS: u32 = 60;
/// Most keys of a pass that are remembered as unsound; more are only counted.
const NAMED_MAX: usize = 1_000;

/// How far this node has come with its own disk.
#[derive(Default)]
pub(crate) struct Rounds {
    /// Behind which place of the list this pass goes on; `None`: it begins.
    at: Option<Vec<u8>>,
    rest_until: Option<Instant>,
    /// Shares of this pass that were opened, and keys whose share is gone or does not open.
    sound: u64,
    unsound: BTreeSet<KeyId>,
    /// The same of the last whole pass.
    last: Option<(u64, BTreeSet<KeyId>)>,
}

impl From<SubmitError> for AuditError {
    fn from(e: SubmitError) -> Self {
        Self::Unavailable(match e {
            SubmitError::NotLeader { leader: Some(node) } => {
                format!("node {node} leads, and answers this")
            }
            other => other.to_string(),
        })
    }
}

impl Custodian {
    /// Records an auditor's question, opens the shares that it names, and signs what was found.
    pub(crate) async fn possession(
        &self,
        token: &str,
        asked: PossessionAsked,
    ) -> AuditResult<Result<PossessionAnswer, AuditorRefusal>> {
        let auditor = match AuditorToken::parse(token) {
            Ok(token) => *token.auditor(),
            Err(why) => return Ok(Err(why)),
        };
        if !self.serves() {
            // Whoever does not lead is told who does.
            self.0.consensus.read_index().await?;
            let why = "this node is locked, or is making sure of its keys";
            return Err(AuditError::Unavailable(why.into()));
        }
        let command = CheckPossession {
            auditor,
            asked: asked.hash(),
            keys: u32::try_from(asked.keys.len()).unwrap_or(u32::MAX),
        };
        let committed = self.submit(Command::CheckPossession(command)).await?;
        let applied = committed.into_value();
        match applied.effect {
            Effect::Done => {}
            Effect::OverBudget { retry_ms } => {
                let why = format!("auditors asked too much; come back in {retry_ms} ms");
                return Err(AuditError::Unavailable(why));
            }
            // Dismissed since its token was looked at.
            _ => return Ok(Err(AuditorRefusal::Unknown)),
        }
        let this = self.clone();
        let work = move || {
            let found = this.find(&asked)?;
            let (place, log_key) = (&this.0.place, &this.0.signing.log);
            let (custodian, asked) = (place.custodian.clone(), (auditor, &asked));
            let entry = &applied.entry;
            Ok::<_, String>(PossessionAnswer::sign(
                &place.deployment,
                custodian,
                asked,
                entry,
                found,
                log_key,
            ))
        };
        let done = self.0.pool.run(false, work).await;
        let answer: Result<PossessionAnswer, String> = done.map_err(AuditError::Unavailable)?;
        answer.map(Ok).map_err(AuditError::Unavailable)
    }

    fn find(&self, asked: &PossessionAsked) -> Result<Vec<quorate_custody::ShareFound>, String> {
        let held = |kv: &dyn KvRead| {
            let one = |key: &KeyId| Ok((*key, quorate_custody::share(kv, key)?));
            asked.keys.iter().map(one).collect::<Result<Vec<_>, _>>()
        };
        let held = view(&*self.0.consensus, held).map_err(|e| e.to_string())?;
        let (place, ring) = (&self.0.place, self.ring());
        Ok(look_for(place, &*ring, &asked.nonce, &held))
    }

    fn rounds(&self) -> MutexGuard<'_, Rounds> {
        let lock = self.0.rounds.lock();
        lock.unwrap_or_else(PoisonError::into_inner)
    }

    /// One tick of going through this node's own shares.
    pub(crate) async fn look_at_own_shares(&self) -> Result<(), String> {
        let most = self.0.options.rechecks_per_tick;
        let at = {
            let rounds = self.rounds();
            let rests = rounds.rest_until.is_some_and(|at| at > Instant::now());
            if most == 0 || rests {
                return Ok(());
            }
            rounds.at.clone()
        };
        let page = |kv: &dyn KvRead| quorate_custody::stored_after(kv, at.as_deref(), most);
        let (held, next) = view(&*self.0.consensus, page).map_err(|e| e.to_string())?;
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
        let (sound, unsound) = self.0.pool.run(false, work).await?;
        self.0.figures.rechecked(sound, unsound.len());
        self.looked(sound, unsound, next);
        Ok(())
    }

    fn opens(&self, key: &KeyId, held: &Held) -> bool {
        match held {
            Held::Share(row) => is_whole(&self.0.place, &*self.ring(), key, row),
            Held::Tombstone(_) => true,
            Held::Nothing => false,
        }
    }

    /// Looks again: it may have been wrapped anew, or destroyed, since it was read.
    fn opens_now(&self, key: &KeyId) -> bool {
        let held = view(&*self.0.consensus, |kv| quorate_custody::share(kv, key));
        held.is_ok_and(|held| self.opens(key, &held))
    }

    fn looked(&self, sound: u64, unsound: Vec<KeyId>, next: Option<Vec<u8>>) {
        let mut rounds = self.rounds();
        rounds.sound += sound;
        for key in unsound {
            if rounds.unsound.len() < NAMED_MAX && rounds.unsound.insert(key) {
                tracing::error!(%key, "a share on this node's disk is gone or does not open");
            }
        }
        rounds.at = next;
        if rounds.at.is_none() {
            let found = (std::mem::take(&mut rounds.sound), std::mem::take(&mut rounds.unsound));
            self.0.figures.unsound(found.1.len());
            rounds.last = Some(found);
            rounds.rest_until = Some(Instant::now() + self.0.options.tick * REST_TICKS);
        }
    }

    /// What people should know of the shares on this node's disk.
    pub(crate) fn possession_warnings(&self) -> Option<String> {
        let rounds = self.rounds();
        let before = rounds.last.iter().flat_map(|(_, unsound)| unsound);
        let all: BTreeSet<&KeyId> = before.chain(&rounds.unsound).collect();
        let first = all.first()?;
        Some(format!(
            "{} shares on this node's disk are gone or do not open, key {first} first: replace the node, or its disk",
            all.len()
        ))
    }
}
