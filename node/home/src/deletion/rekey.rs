//! Replaces the keys of epochs whose collection window has ended.

use super::{admin_keys, planted};
use crate::context::LedShard;
use crate::data_keys::DataKeys;
use crate::data_keys::collect::{Authority, KeySplit, gather, new_lease_key};
use crate::data_keys::create_epoch::{ShareSends, record_late_acks};
use crate::data_keys::openings::DeliveryGuard;
use crate::error::{Result, not_done, rejected};
use crate::shard::{Shard, blocking, sleep_ms};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::deletion::Mandate;
use quorate_authz::envelope::Envelope;
use quorate_core::policy::{Margins, Policy};
use quorate_core::types::{ChatId, EpochNo, KeyEpoch, KeyId, Mono, PROFILE_EPOCH, WallMs};
use quorate_home::command::{DeletionStep, EpochAck, Reply};
use quorate_home::deletion::Opener;
use quorate_home::deletion::admin_list::UnsealedKeys;
use quorate_home::deletion::list::Survivors;
use quorate_home::deletion::read::{can_switch, deletion, due, rekey, suffice};
use quorate_home::deletion::rows::{DeletionId, PendingRekey};
use quorate_home::opening::{self, EpochTarget};
use quorate_home::quorum::NoQuorum;
use quorate_home::rows::{EpochRow, LeafState, has_level_4, table};
use quorate_home::{Command, read};
use quorate_net::workers::{Next, Step, Wakeup, WorkResult, Worker, Workers};
use quorate_platform::system_rng;
use quorate_protocol::peer::{KeyRef, Refusal};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Pause between two passes while epochs are due, unless an urgent deletion ends it.
const PASS_MS: u64 = 1_000;
/// Epochs that are re-keyed at once. They share commits at the home and at the custodians.
const JOBS_MAX: usize = 64;
/// Limits the processors and memory for making lists. Each reads up to 4,096 small rows.
static LIST_MAKERS: Semaphore = Semaphore::const_new(2);
/// Longest pause between two requests for an old key. Each is an entry in the custodians' logs.
const ASK_MS_MAX: u64 = 3_600_000;
/// Pause before another key is split, after custodians refused the shares of a new one.
const RESPLIT_MS: u64 = 60_000;

/// For each old key, how often it was requested and when it may be requested again.
///
/// The count belongs to the newest cause, so that a retry need not wait for the next attempt.
type Attempts = Mutex<HashMap<KeyId, (u32, Mono, Option<DeletionId>)>>;

/// Returns to zero when this node stops leading, so that no alert stays on.
struct LeaderGauge(metrics::Gauge);

impl Drop for LeaderGauge {
    fn drop(&mut self) {
        self.0.set(0.0);
    }
}

struct Rekeyer {
    led: LedShard<DataKeys>,
    urgent: Wakeup,
    attempts: Attempts,
    overdue: LeaderGauge,
}

pub fn start(data_keys: &Arc<DataKeys>, shard: &Shard, workers: &Workers) {
    let labels = [("shard", shard.number.to_string())];
    let overdue = LeaderGauge(metrics::gauge!("quorate_home_rekey_overdue_seconds", &labels));
    let due = shard.group.signals().tables(&[table::REKEY_DUE.id], PASS_MS);
    let urgent = || data_keys.deleters.urgent.wakeup(0);
    let rekeyer = Rekeyer {
        led: (data_keys.clone(), shard.clone()),
        urgent: urgent(),
        attempts: Attempts::default(),
        overdue,
    };
    workers.add("replace-keys").woken_by(due).woken_by([urgent()]).spawn(rekeyer);
}

impl Worker for Rekeyer {
    /// Runs passes until no job is left. Each pass starts a job for every due epoch that has none.
    async fn work(&mut self, step: &Step) -> WorkResult {
        let Self { led: (data_keys, shard), urgent, attempts, overdue } = self;
        let (data_keys, shard, attempts) = (&*data_keys, &*shard, &*attempts);
        let cx = &data_keys.cx;
        let (mut jobs, mut running) = (FuturesUnordered::new(), HashSet::new());
        let (mut pass_ms, mut after) = (Some(cx.clock.wall()), None);
        let (mut pause, mut error) = (Box::pin(sleep_ms(PASS_MS)), None);
        let forget_old = || {
            attempts.lock().retain(|_, (_, next, _)| cx.clock.mono() < *next + ASK_MS_MAX);
        };
        forget_old();
        urgent.take();
        loop {
            while let Some(now_ms) = pass_ms.filter(|_| jobs.len() < JOBS_MAX) {
                let page = shard.view(|kv| due(kv, now_ms, after, JOBS_MAX - jobs.len()))?;
                if after.is_none() {
                    let late_ms =
                        page.first().map_or(0, |(due_ms, ..)| now_ms.saturating_sub(*due_ms));
                    overdue.0.set(late_ms as f64 / 1e3);
                }
                after = page.last().copied();
                pass_ms = after.and(pass_ms);
                for (_, chat, epoch) in page {
                    if running.insert((chat, epoch)) {
                        jobs.push(async move {
                            (chat, epoch, advance(data_keys, shard, chat, epoch, attempts).await)
                        });
                    }
                }
            }
            if jobs.is_empty() {
                break;
            }
            tokio::select! {
                Some((chat, epoch, result)) = jobs.next() => {
                    running.remove(&(chat, epoch));
                    error = result.err().or(error);
                    continue;
                }
                () = urgent.wait(), if pass_ms.is_none() => {}
                () = &mut pause, if pass_ms.is_none() => {
                    pause.set(sleep_ms(PASS_MS));
                    forget_old();
                    error.take().map_or_else(|| step.progressed(), |e| _ = step.failed(e));
                }
            }
            pass_ms = Some(cx.clock.wall());
        }
        // A backoff for one epoch would delay the deletions in all others.
        if let Some(e) = error {
            step.failed(e);
        }
        let next = shard.view(|kv| read::earliest_ms(kv, table::REKEY_DUE))?;
        let wait = |at: u64| Next::within_ms(PASS_MS.max(at.saturating_sub(cx.clock.wall())));
        Ok(next.map_or(Next::Idle, wait))
    }
}

/// The replacement of one key.
struct RekeyJob<'a> {
    data_keys: &'a Arc<DataKeys>,
    shard: &'a Shard,
    old: KeyRef,
    epoch: EpochNo,
    row: EpochRow,
    pending: PendingRekey,
}

async fn advance(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    chat: ChatId,
    epoch: EpochNo,
    attempts: &Attempts,
) -> Result<()> {
    let cx = &data_keys.cx;
    let (state, row) =
        shard.view(|kv| Ok((rekey(kv, &chat, epoch)?, read::epoch(kv, &chat, epoch)?)))?;
    let (Some(pending), Some(row)) = (state.pending.clone(), row) else { return Ok(()) };
    let job = RekeyJob {
        data_keys,
        shard,
        old: KeyRef { chat, key_id: row.key_id },
        epoch,
        row,
        pending,
    };
    if shard.view(|kv| can_switch(kv, &state))? {
        return job.switch().await;
    }
    if let Some(next) = &state.successor {
        let live = next
            .split
            .leaves
            .iter()
            .filter(|l| matches!(l.state, LeafState::Pending | LeafState::Acked));
        let live = live.map(|leaf| leaf.custodian.clone()).collect();
        let policy = shard.view(|kv| cx.policy(kv, &next.split.policy))?;
        // The outbox delivers the remaining shares. Only a key that can never open is given up.
        let is_recent = cx.clock.wall().abs_diff(next.split.intent_ms) < RESPLIT_MS;
        // Under a former policy, it might wait for a custodian that was replaced.
        let is_current = shard.view(read::meta)?.policy == Some(next.split.policy);
        if is_current && (is_recent || policy.is_some_and(|policy| policy.satisfied_by(&live))) {
            return Ok(());
        }
    }
    job.replace(attempts).await
}

impl RekeyJob<'_> {
    async fn replace(&self, attempts: &Attempts) -> Result<()> {
        let Self { data_keys, shard, old, epoch, .. } = *self;
        let cx = &data_keys.cx;
        let policy =
            shard.view(read::current_policy)?.ok_or_else(|| not_done("no policy is set"))?;
        let sessions = data_keys.sessions.ensure(cx, shard, &policy.0).await?;
        // A custodian without a session would never get a share.
        let sealable = sessions.keys().cloned().collect();
        if !shard.view(|kv| suffice(kv, &policy, &sealable, &self.pending))? {
            return Err(not_done("too few custodians can store a new key"));
        }
        let opener = self.old_key(attempts).await?;
        quorate_net::failpoint!("home::rekey_opened");
        // Writers that find the epoch paused wait for this lock, instead of opening the next one.
        let mut _writers = None;
        if self.row.closed_ms.is_none() {
            _writers = Some(data_keys.openings.chats.get(old.chat).lock_owned().await);
        }
        // The key's id must not be newer than any deletion that its list misses. Otherwise
        // custodians could refuse to destroy it for that deletion.
        // It must not be older than a deletion that its list covers, or that proof would fail.
        let wall_ms = cx.clock.wall();
        shard.propose(Command::Deletion(DeletionStep::Pause(old))).await?;
        quorate_net::failpoint!("home::rekey_paused");
        let (survivors, unsealed, listed_ms) = self.survivors(opener).await?;
        let now_ms = listed_ms.clamp(wall_ms, wall_ms + STATEMENT_AHEAD_MS_MAX);
        let (deployment, expires_ms) = (cx.config.deployment, self.row.expires_ms);
        let target = EpochTarget {
            home: cx.config.home.tag(),
            now_ms,
            deployment,
            chat: old.chat,
            epoch: KeyEpoch::Content(epoch),
            previous: None,
            terms: survivors.terms,
            expires_ms,
        };
        admin_keys::seal(data_keys, shard, target, &policy.0, unsealed).await?;
        let exemption = self.exemption()?;
        let intent = {
            let sessions = sessions.iter().map(|(c, s)| (c.clone(), &**s)).collect();
            let prepared = opening::prepare(&target, &policy.0, &sessions, &mut system_rng());
            prepared
                .map_err(not_done)?
                .exempted_by(exemption)
                .into_rekey(survivors, &mut system_rng())
        };
        let running = DeliveryGuard::new(&data_keys.openings, intent.split.key_id);
        let new = match shard.propose(Command::Deletion(DeletionStep::Intent(intent))).await?.1 {
            Reply::Intent(new) => new,
            other => return Err(rejected("new key", other)),
        };
        quorate_net::failpoint!("home::rekey_intent");
        attempts.lock().remove(&old.key_id);
        self.deliver(new, &policy, running).await?;
        self.switch().await
    }

    /// Returns a statement for custodians that lack the old key, and so do not know its expiry.
    fn exemption(&self) -> Result<Option<Envelope>> {
        let chat = &self.old.chat;
        let row = self.shard.view(|kv| read::chat(kv, chat))?;
        let has_timer =
            self.epoch != PROFILE_EPOCH && row.is_some_and(|row| row.summary.timer.is_some());
        let Some(id) = self.pending.causes.last().filter(|_| has_timer) else { return Ok(None) };
        Ok(self.shard.view(|kv| deletion(kv, chat, id))?.map(|row| row.statement))
    }

    /// Also returns the time of the newest log entry that the list reflects.
    async fn survivors(&self, mut opener: Opener) -> Result<(Survivors, UnsealedKeys, WallMs)> {
        let (shard, epoch) = (self.shard.clone(), self.epoch);
        let collect = move || {
            shard.view(|kv| {
                let Some(survivors) = Survivors::collect(kv, &mut opener)? else { return Ok(None) };
                let unsealed = UnsealedKeys::collect(kv, &mut opener, epoch)?;
                Ok(Some((survivors, unsealed, read::meta(kv)?.time_ms)))
            })
        };
        let _permit = LIST_MAKERS.acquire().await;
        blocking(collect).await??.ok_or_else(|| not_done("the epoch has changed"))
    }

    /// Gets the old key from a lease, or else under the mandate of one of its deletions.
    async fn old_key(&self, attempts: &Attempts) -> Result<Opener> {
        let Self { data_keys, shard, old, epoch, .. } = *self;
        let cx = &data_keys.cx;
        if let Some(lease) = cx.leases.get(&old) {
            return Ok(cx.opener(&lease));
        }
        let split = KeySplit::load(cx, old)?;
        let mut reachable = cx.leases.usable(&old.chat);
        reachable.retain(|custodian| cx.custodians.answers(custodian));
        let newest = self.pending.causes.last().copied();
        let known = attempts.lock().get(&old.key_id).copied();
        let (attempt, next, _) = known.filter(|(.., cause)| *cause == newest).unwrap_or_default();
        // A mandate allows few releases, so do not spend them without a quorum.
        if !split.policy.satisfied_by(&reachable) || cx.clock.mono() < next {
            return Err(not_done("the old key cannot be requested now"));
        }
        let next = cx.clock.mono() + ASK_MS_MAX.min(PASS_MS << attempt.min(16));
        attempts.lock().insert(old.key_id, (attempt + 1, next, newest));
        let mandates = self.pending.causes.iter().rev().filter_map(|id| {
            let row = shard.view(|kv| deletion(kv, &old.chat, id)).ok()??;
            let d = Mandate::read(&row.statement).ok()?.deletion().clone();
            // The causes of the previous key are still listed.
            d.reach(epoch, &self.row.terms).is_ok().then_some(row.statement)
        });
        let mandates = Vec::from_iter(mandates);
        let Some(mandate) = mandates.iter().cycle().nth(attempt as usize).cloned() else {
            self.note_stall().await?;
            return Err(not_done("a member must retry a deletion"));
        };
        let authority = Authority::Mandate(Arc::new(mandate));
        let found = gather(cx, new_lease_key(), authority, vec![split]).await.pop();
        let (split, quorum) = found.ok_or_else(|| not_done("no custodian was asked"))?;
        if let Err(NoQuorum { refused, .. }) = &quorum {
            let mut willing = split.policy.custodians();
            willing.retain(|c| {
                !refused.iter().any(|(by, why)| by == c && matches!(why, Refusal::Mandate(_)))
            });
            if attempt as usize + 1 >= mandates.len() && !split.policy.satisfied_by(&willing) {
                self.note_stall().await?;
            }
        }
        let key = split.combine(cx, &quorum?).await?;
        Ok(Opener::new(cx.config.deployment, old, &key.data_key))
    }

    /// Lets the members' inboxes show that the epoch needs a new statement.
    async fn note_stall(&self) -> Result<()> {
        let key = (self.old.chat, self.epoch);
        if self.shard.view(|kv| Ok(has_level_4(kv)? && !table::UNNAMED_EPOCH.contains(kv, key)?))? {
            self.shard.propose(Command::Deletion(DeletionStep::Stalled(self.old))).await?;
        }
        Ok(())
    }

    /// Sends the new key's shares, and records the answers once they suffice or all are in.
    async fn deliver(
        &self,
        new: KeyRef,
        policy: &(Policy, Margins),
        running: DeliveryGuard,
    ) -> Result<()> {
        let (shard, number) = (self.shard, self.shard.number);
        let next = shard.view(|kv| rekey(kv, &new.chat, self.epoch))?.successor;
        let next = next.filter(|next| next.split.key_id == new.key_id);
        let split = next.ok_or_else(|| not_done("the epoch has changed"))?.split;
        let mut sends = ShareSends::new();
        for (custodian, (session, item)) in shard.view(|kv| read::undelivered(kv, &split))? {
            let Some(session) = shard.view(|kv| read::session(kv, &session))? else { continue };
            let data_keys = self.data_keys.clone();
            sends.push(Box::pin(async move {
                (
                    custodian,
                    data_keys.stores.send(&data_keys.cx, number, Arc::new(session), item).await,
                )
            }));
        }
        let mut ack = EpochAck::new(new);
        while let Some((custodian, sent)) = sends.next().await {
            let Some(outcome) = sent else { continue };
            ack.add(custodian, outcome);
            let holders = ack.acked.iter().cloned().collect();
            if shard.view(|kv| suffice(kv, policy, &holders, &self.pending))? {
                break;
            }
        }
        tokio::spawn(record_late_acks(shard.clone(), new, sends, running));
        shard.propose(Command::EpochAcks(vec![ack])).await.map(drop)
    }

    async fn switch(&self) -> Result<()> {
        planted::erase_too_early(&self.data_keys.cx, self.shard, self.old, self.epoch).await?;
        quorate_net::failpoint!("home::before_switch");
        let step = DeletionStep::Switch { chat: self.old.chat, epoch: self.epoch };
        match self.shard.propose(Command::Deletion(step)).await?.1 {
            Reply::Done => metrics::counter!("quorate_home_rekeys_total").increment(1),
            other => return Err(rejected("switch to a new key", other)),
        }
        quorate_net::failpoint!("home::after_switch");
        self.data_keys.cx.leases.remove_retired(&self.old.key_id);
        Ok(())
    }
}
