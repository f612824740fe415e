//! This custodian's own checkpoints: cosigned by the others, kept, and compared
//! with what the others saw.
//!
//! ```text
//!  leader ──at its start──▶ each other custodian: which of my checkpoints did you see last?
//!     │ this log has that head ─▶ go on
//!     │ it has not ─────────────▶ LoseHead, committed: closed, until people act
//!     └──once a second, when there is something new──▶ checkpoint, proof ─▶ cosignatures ─▶ Cosigned, committed ─▶ every node serves it
//! ```
//!
//! Releases wait for none of it, except that a new leader first asks whoever
//! answers within a second. Permissions and confirmations do (`waiting`): while one is waited for,
//! rounds follow one another at once. Checkpoints are served in every state, so that no
//! two custodians wait for each other.

use crate::consensus::view;
use crate::log::publish::Head;
use crate::statements::exchange::{ExchangeAsk, ExchangeTold, Neighbour};
use crate::{Custodian, log::witness::Cosignature};
use futures::future::join_all;
use quorate_core::types::kv::KvError;
use quorate_core::types::{CustodianId, NodeId, WallMs};
use quorate_custody::{Command, Cosigned, LoseHead};
use quorate_log::publish::{
    Checkpoint, Note, SignatureLine, Submission, WitnessRefusal, log_vkey, signature_lines,
};
use quorate_log::{Log, NodeRows, consistency_proof};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Least time between two rounds of cosigning.
pub const COSIGN_EVERY: Duration = Duration::from_secs(1);
/// A witness that cosigned nothing newer for so long, while there was something newer, is warned of.
pub const COSIGNING_LAG_WARN: Duration = Duration::from_secs(60);
/// The same while somebody waits for cosignatures.
const ASKED_EVERY: Duration = Duration::from_millis(20);
/// How often something new is looked for.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Longest wait for one custodian in a round.
const ROUND_MAX: Duration = Duration::from_secs(1);
/// One that refused or was silent is asked again after so long.
const AGAIN_AFTER: Duration = Duration::from_secs(5);
/// The checkpoint of a log that does not grow is cosigned anew after so long, so that its age says something.
const RENEW_AFTER: Duration = Duration::from_secs(600);
/// Longest that whoever reads the checkpoint waits for cosignatures of what is new.
const READER_WAIT_MAX: Duration = Duration::from_secs(2);
/// Readers that wait at once; more are answered with what there is.
const READERS_MAX: usize = 16;

/// What a leader knows of one witness.
#[derive(Default)]
struct Other {
    /// The node that led it.
    leader: Option<NodeId>,
    /// The size that it recorded last.
    seen: Option<u64>,
    /// What it cosigned last, and when.
    done: Option<(u64, Instant)>,
    /// Since when it has not cosigned, and why; how often it was asked since.
    failed: Option<(Instant, String, usize)>,
}

pub(crate) struct Cosigning {
    /// The term in which this node, as leader, compared its log with the others; 0: none.
    term: AtomicU64,
    others: Mutex<BTreeMap<CustodianId, Other>>,
    readers: Semaphore,
    /// Who waits for cosignatures.
    pub(crate) asked: crate::log::waiting::Asked,
}

impl Default for Cosigning {
    fn default() -> Self {
        Self {
            term: AtomicU64::new(0),
            others: Mutex::default(),
            readers: Semaphore::new(READERS_MAX),
            asked: crate::log::waiting::Asked::default(),
        }
    }
}

impl Cosigning {
    fn others(&self) -> MutexGuard<'_, BTreeMap<CustodianId, Other>> {
        self.others.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub(crate) fn compared(&self, term: u64) -> bool {
        self.term.load(Ordering::Acquire) == term
    }
}

/// How far one witness is with this log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessLag {
    /// Which custodian.
    pub witness: CustodianId,
    /// The size that it cosigned last; `None`: never.
    pub size: Option<u64>,
    /// When, in Unix seconds.
    pub time_s: Option<u64>,
    /// Entries that it has not cosigned.
    pub entries: u64,
    /// How old the first of them is, in milliseconds.
    pub age_ms: u64,
    /// What it said last, where this node asked and it did not cosign.
    pub why: Option<String>,
}

pub(crate) async fn run(custodian: Custodian, stop: CancellationToken) {
    let mut round: Option<Instant> = None;
    let mut counted: Option<Instant> = None;
    loop {
        let lead = custodian.0.consensus.lead();
        let fresh = lead.is_leader && !custodian.0.cosigning.compared(lead.term);
        let every = match custodian.0.cosigning.asked.any() {
            true => ASKED_EVERY,
            false => COSIGN_EVERY,
        };
        if fresh || (lead.is_leader && round.is_none_or(|at| at.elapsed() >= every)) {
            let began = Instant::now();
            match custodian.cosign_round(lead.term, fresh).await {
                Ok(true) => round = Some(began),
                Ok(false) => {}
                Err(e) => tracing::debug!("checkpoints are not cosigned now: {e}"),
            }
        }
        if counted.is_none_or(|at| at.elapsed() >= COSIGN_EVERY) {
            counted = Some(Instant::now());
            if let (Ok(lags), Ok(closed)) = (custodian.witness_lags(), custodian.closed()) {
                custodian.0.figures.cosigning(&lags, closed.is_some());
            }
            if let Ok(waiting) = custodian.waiting() {
                custodian.0.figures.waiting(&waiting);
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = custodian.0.cosigning.asked.next() => {}
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    }
}

impl Custodian {
    /// Asks every witness that lacks something; whether there was one. A new leader asks all of them.
    async fn cosign_round(&self, term: u64, fresh: bool) -> Result<bool, String> {
        if fresh {
            // What earlier leaders committed is compared, too.
            let index = self.0.consensus.read_index().await;
            index.map_err(|e| e.to_string())?;
            self.0.cosigning.others().clear();
        }
        let head = self.publish().map_err(|e| e.0)?;
        let mut others = self.0.neighbours.custodians();
        others.retain(|n| fresh || self.is_due(&n.id, head.checkpoint.size));
        let asked = join_all(others.iter().map(|n| self.cosigned_by(n, &head))).await;
        if fresh {
            self.0.cosigning.term.store(term, Ordering::Release);
        }
        let lines: Vec<_> =
            others.iter().zip(asked).filter_map(|(n, line)| Some((n.id.clone(), line?))).collect();
        if !lines.is_empty() {
            self.keep_cosigned(&head, lines).await?;
        }
        Ok(!others.is_empty())
    }

    fn is_due(&self, witness: &CustodianId, size: u64) -> bool {
        let others = self.0.cosigning.others();
        let Some(other) = others.get(witness) else {
            return true;
        };
        if let Some((at, ..)) = &other.failed {
            let again = match self.0.cosigning.asked.any() {
                true => COSIGN_EVERY,
                false => AGAIN_AFTER,
            };
            return at.elapsed() >= again;
        }
        let newest = |(done, at): &(u64, Instant)| *done >= size && at.elapsed() < RENEW_AFTER;
        !other.done.as_ref().is_some_and(newest)
    }

    /// One witness's cosignature of `head`, verified, and its time.
    async fn cosigned_by(&self, n: &Neighbour, head: &Head) -> Option<(SignatureLine, u64)> {
        let (mut leader, seen, tried) = {
            let others = self.0.cosigning.others();
            let known = others.get(&n.id);
            let tried = known.and_then(|o| o.failed.as_ref()).map_or(0, |f| f.2);
            (known.and_then(|o| o.leader), known.and_then(|o| o.seen), tried)
        };
        let mut n = n.clone();
        if tried > 0 {
            // Whom it was asked before may be what is silent.
            let nodes = n.nodes.len().max(1);
            n.nodes.rotate_left(tried % nodes);
        }
        let asking = self.ask_cosignature(&n, &mut leader, seen, head);
        let told = tokio::time::timeout(ROUND_MAX, asking).await;
        let told = told.unwrap_or_else(|_| {
            leader = None;
            Err("it does not answer".into())
        });
        let mut others = self.0.cosigning.others();
        let other = others.entry(n.id.clone()).or_default();
        other.leader = leader;
        match told {
            Ok(signed) => {
                let size = head.checkpoint.size;
                other.seen = Some(size);
                other.done = Some((size, Instant::now()));
                other.failed = None;
                Some(signed)
            }
            Err(why) => {
                if other.failed.as_ref().is_none_or(|f| f.1 != why) {
                    tracing::warn!(witness = %n.id, "does not cosign this log: {why}");
                }
                other.seen = None;
                other.failed = Some((Instant::now(), why, tried + 1));
                None
            }
        }
    }

    async fn ask_cosignature(
        &self,
        n: &Neighbour,
        leader: &mut Option<NodeId>,
        seen: Option<u64>,
        head: &Head,
    ) -> Result<(SignatureLine, u64), String> {
        let mut old = match seen {
            Some(seen) => seen,
            None => self.compare(n, leader).await?,
        };
        let size = head.checkpoint.size;
        // Twice: the first answer may say which size it has.
        for _ in 0..2 {
            if old > size {
                return Err(format!("it saw {old} entries, this checkpoint has {size}"));
            }
            let proof = view(&*self.0.consensus, |kv| {
                let proof = consistency_proof(&NodeRows(kv), old, size);
                proof.map_err(|e| KvError(e.to_string()))
            });
            let asked = Submission { old, proof: proof.map_err(|e| e.0)?, note: head.note.clone() };
            let asked = ExchangeAsk::AddCheckpoint(asked.to_string());
            match self.ask_leader(n, leader, &asked).await {
                Some(ExchangeTold::Cosigned(Err(WitnessRefusal::OldSize { seen })))
                    if seen != old =>
                {
                    old = seen;
                }
                Some(ExchangeTold::Cosigned(answer)) => return verified(n, &head.note, answer),
                _ => return Err("it does not answer".into()),
            }
        }
        Err("its newest checkpoint changes as it is asked".into())
    }

    /// The size of this log's newest checkpoint that `n` recorded; 0 when it shows none. One that this log
    /// does not have closes this custodian.
    async fn compare(&self, n: &Neighbour, leader: &mut Option<NodeId>) -> Result<u64, String> {
        let told = self.ask_leader(n, leader, &ExchangeAsk::Witnessed).await;
        let Some(ExchangeTold::Witnessed(shown)) = told else {
            return Err("it does not answer".into());
        };
        let Some(shown) = shown else { return Ok(0) };
        let Some(Checkpoint { size, root, .. }) = self.own_checkpoint(&shown) else {
            return Err("it shows a checkpoint that this log's key did not sign".into());
        };
        let read = view(&*self.0.consensus, |kv| {
            Ok((quorate_custody::has_head(kv, size, &root)?, quorate_custody::lost(kv)?))
        });
        let (has, lost) = read.map_err(|e| e.0)?;
        if has {
            return Ok(size);
        }
        if !lost.is_some_and(|l| l.heads.contains(&(size, root))) {
            let witness = n.id.clone();
            tracing::error!(%witness, size, "it cosigned a head of this log that this log does not have: nothing is released any more");
            let lose = LoseHead { witness, size, root };
            self.done(Command::LoseHead(lose)).await?;
        }
        Err(format!(
            "it saw {size} entries of a history that this log does not have; its people must accept the new one"
        ))
    }

    fn own_checkpoint(&self, text: &str) -> Option<Checkpoint> {
        let place = &self.0.place;
        let public = self.0.signing.log.public();
        let own = log_vkey(&place.deployment, &place.custodian, public);
        let note = Note::parse(text.as_bytes()).ok()?;
        let head = Checkpoint::parse(note.text()).ok()?;
        let signed = note.verify(std::slice::from_ref(&own)).ok()?;
        (!signed.is_empty() && head.origin == own.name().as_str()).then_some(head)
    }

    /// Commits what was gathered, with what others said of the same checkpoint before.
    async fn keep_cosigned(
        &self,
        head: &Head,
        lines: Vec<(CustodianId, (SignatureLine, u64))>,
    ) -> Result<(), String> {
        let known =
            view(&*self.0.consensus, |kv| quorate_custody::cosigned(kv)).map_err(|e| e.0)?;
        let (mut note, mut by) = (head.note.clone(), BTreeMap::new());
        if let Some(known) = known.filter(|k| k.size == head.checkpoint.size)
            && let Ok(kept) = Note::parse(known.note.as_bytes())
        {
            let renewed =
                |l: &&SignatureLine| lines.iter().any(|(_, (new, _))| new.name() == l.name());
            for line in kept.signatures().iter().filter(|l| !renewed(l)) {
                note.add(line.clone()).map_err(|e| e.to_string())?;
            }
            let same = known.by.iter().filter(|(_, b)| b.size == known.size);
            by.extend(same.map(|(id, b)| (id.clone(), b.time_s)));
        }
        for (id, (line, time_s)) in lines {
            note.add(line).map_err(|e| e.to_string())?;
            by.insert(id, time_s);
        }
        let note = note.to_string();
        // Whoever signs under the name of a custodian that officers meant by another key counts for nobody.
        let believed = self.believed();
        by.retain(|id, _| believed.iter().any(|n| n.id == *id));
        let command = Command::Cosigned(Cosigned { note, by });
        self.done(command).await?;
        self.0.cosigning.asked.told();
        // A thaw may have been among what waited.
        self.0.restrictions.send_modify(|n| *n += 1);
        Ok(())
    }

    /// The newest checkpoint with cosignatures. What is new is waited for a moment, so that whoever reads the
    /// log after something happened finds it there; where nobody cosigns, the plain one is served.
    pub(crate) async fn served_checkpoint(&self) -> Result<String, KvError> {
        let newest = self.publish()?;
        if self.0.neighbours.custodians().is_empty() {
            return Ok(newest.note.to_string());
        }
        let waits = self.0.cosigning.readers.try_acquire();
        let until = Instant::now() + READER_WAIT_MAX;
        loop {
            let (row, since) = view(&*self.0.consensus, |kv| {
                let row = quorate_custody::cosigned(kv)?;
                let size = row.as_ref().map_or(0, |r| r.size);
                Ok((row, quorate_custody::uncosigned_since(kv, size)?))
            })?;
            if let Some(row) = row.as_ref().filter(|r| r.size >= newest.checkpoint.size) {
                return Ok(row.note.clone());
            }
            let late =
                |at: WallMs| at.saturating_add(quorate_custody::COSIGNED_AGAIN_MS) <= self.now();
            let late = since.is_some_and(late);
            if late || waits.is_err() || Instant::now() >= until {
                let kept = row.filter(|_| !late).map(|r| r.note);
                return Ok(kept.unwrap_or_else(|| newest.note.to_string()));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Whether this custodian lost a part of its log and waits for its people; since which entry.
    pub(crate) fn closed(&self) -> Result<Option<u64>, KvError> {
        let lost = view(&*self.0.consensus, |kv| quorate_custody::lost(kv))?;
        Ok(lost.and_then(|l| l.closed))
    }

    /// Why nothing may be released yet under a new leader, if so.
    pub(crate) fn log_not_compared(&self) -> Option<String> {
        let lead = self.0.consensus.lead();
        let compared = self.0.cosigning.compared(lead.term);
        (!compared).then(|| "the new leader compares its log with what others cosigned".into())
    }

    /// Why this node, as leader, does not know whether its log is whole, or knows that it is not.
    pub(crate) fn log_in_doubt(&self) -> Option<String> {
        if let Some(why) = self.log_not_compared() {
            return Some(why);
        }
        match self.closed() {
            Ok(None) => None,
            Ok(Some(_)) => Some("this custodian lost a part of its log and is closed".into()),
            Err(e) => Some(e.0),
        }
    }

    /// How far each witness is.
    pub(crate) fn witness_lags(&self) -> Result<Vec<WitnessLag>, KvError> {
        let others = self.believed();
        let now = self.now();
        let mut out = view(&*self.0.consensus, |kv| {
            let size = Log::load(kv)?.size();
            let by = quorate_custody::cosigned(kv)?.map(|r| r.by).unwrap_or_default();
            let one = |n: Neighbour| {
                let last = by.get(&n.id);
                let seen = last.map_or(0, |b| b.size);
                let since = quorate_custody::uncosigned_since(kv, seen)?;
                Ok(WitnessLag {
                    witness: n.id,
                    size: last.map(|b| b.size),
                    time_s: last.map(|b| b.time_s),
                    entries: size.saturating_sub(seen),
                    age_ms: since.map_or(0, |at| now.saturating_sub(at)),
                    why: None,
                })
            };
            others.into_iter().map(one).collect::<Result<Vec<_>, _>>()
        })?;
        if self.0.consensus.lead().is_leader {
            let known = self.0.cosigning.others();
            for lag in &mut out {
                let failed = known.get(&lag.witness).and_then(|o| o.failed.as_ref());
                lag.why = failed.map(|(_, why, _)| why.clone());
            }
        }
        Ok(out)
    }

    /// What `status` says of cosigning and of a loss.
    pub(crate) fn cosigning_warnings(&self, lags: &[WitnessLag]) -> Result<Vec<String>, KvError> {
        let mut out = Vec::new();
        if let Some(entry) = self.closed()? {
            out.push(format!(
                "CLOSED since log entry {entry}: other custodians cosigned entries of this log that it no longer has. It was \
                 rolled back, and may have forgotten freezes and shreds: nothing is released until its people accept the loss \
                 (`quorate officer propose … accept-checkpoint`, docs/operations.md)"
            ));
        }
        let limit = u64::try_from(COSIGNING_LAG_WARN.as_millis()).unwrap_or(u64::MAX);
        for lag in lags.iter().filter(|l| l.age_ms > limit) {
            out.push(format!(
                "{} has not cosigned {} entries of this log, the first of them {} s old{}",
                lag.witness,
                lag.entries,
                lag.age_ms / 1000,
                lag.why.as_ref().map_or(String::new(), |w| format!(": {w}"))
            ));
        }
        Ok(out)
    }
}

/// A witness's answer, if it is its own signature of this very checkpoint.
fn verified(
    n: &Neighbour,
    note: &Note,
    answer: Cosignature,
) -> Result<(SignatureLine, u64), String> {
    let lines = answer.map_err(|why| why.to_string())?;
    let forged = || "its answer is no cosignature of this checkpoint by its key".to_owned();
    for line in signature_lines(&lines).map_err(|_| forged())? {
        if !line.is_of(&n.witness) {
            continue;
        }
        let mut alone = Note::unsigned(note.text().to_owned()).map_err(|e| e.to_string())?;
        alone.add(line.clone()).map_err(|e| e.to_string())?;
        let signed = alone.verify(std::slice::from_ref(&n.witness));
        let signed = signed.map_err(|_| forged())?;
        if let Some(time_s) = signed.first().and_then(|s| s.time_s) {
            return Ok((line, time_s));
        }
    }
    Err(forged())
}
