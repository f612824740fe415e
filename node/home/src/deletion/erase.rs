//! Asks one custodian to destroy its shares of retired keys, until it attests that they are purged.

use crate::context::Context;
use crate::error::{Result, not_done};
use crate::shard::{Shard, sleep_ms};
use futures::StreamExt;
use quorate_core::types::{ChatId, CustodianId, EpochNo};
use quorate_home::Command;
use quorate_home::command::{DeletionStep, RetiredKeyId};
use quorate_home::deletion::read::{answer, deletion, erasure, rekey, retired, retired_ids};
use quorate_home::deletion::rows::{DeletionId, EraseQueue};
use quorate_protocol::erasure::{EraseCause, EraseKey, EraseOutcome, EraseRequest, KeptReason};
use quorate_protocol::peer::{CustodianReply, CustodianRequest, KEYS_PER_REQUEST_MAX, KeyRef};
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Shortest pause between two passes over keys that the custodian has not destroyed.
const RETRY_MS: u64 = 1_000;
/// Shortest pause between two passes over keys that wait for a purge.
const PURGE_POLL_MS: u64 = 10_000;
/// The pause as a multiple of the previous pass's duration, which limits polling to 2% of the time.
const PAUSE_FACTOR: u64 = 50;
const PAUSE_MS_MAX: u64 = 600_000;
/// Timeout for one request.
const ERASE_MS_MAX: u64 = 5_000;
const IN_FLIGHT_MAX: usize = 64;

type Answers = Vec<(RetiredKeyId, EraseOutcome)>;

struct Eraser<'a> {
    cx: &'a Context,
    shard: &'a Shard,
    custodian: CustodianId,
}

/// Runs until it is cancelled. `news` signals keys that have become erasable.
pub async fn run(
    cx: &Context,
    shard: &Shard,
    custodian: CustodianId,
    mut news: watch::Receiver<()>,
) {
    let eraser = Eraser { cx, shard, custodian };
    let new_keys = async {
        loop {
            eraser.pass(Some(EraseQueue::Unanswered)).await;
            tokio::select! {
                _ = news.changed() => {}
                () = sleep_ms(RETRY_MS) => {}
            }
        }
    };
    let kept = eraser.poll(EraseQueue::Kept, RETRY_MS);
    let unpurged = eraser.poll(EraseQueue::Unpurged, PURGE_POLL_MS);
    tokio::join!(new_keys, kept, unpurged, eraser.repeat_after_rollbacks());
}

/// The planted fault `erase-before-switch`.
pub async fn too_early(
    cx: &Context,
    shard: &Shard,
    KeyRef { chat, key_id }: KeyRef,
    epoch: EpochNo,
) -> Result<()> {
    let row = shard.view(|kv| rekey(kv, &chat, epoch))?;
    let key = EraseKey { epoch, key_id, successor: row.successor.map(|next| next.split.key_id) };
    let (id, causes) =
        (RetiredKeyId { chat, epoch, covers: 0, key_id }, row.pending.unwrap_or_default().causes);
    for custodian in cx.transport.custodians().into_keys() {
        Eraser { cx, shard, custodian }.ask(chat, Some(causes.clone()), vec![(id, key)]).await?;
    }
    Ok(())
}

impl Eraser<'_> {
    async fn poll(&self, queue: EraseQueue, pause_ms_min: u64) {
        loop {
            let began = self.cx.clock.mono();
            let keys = self.pass(Some(queue)).await.unwrap_or(0) as u64;
            // One slow answer about a few keys must not delay the next pass.
            let busy_ms = (self.cx.clock.mono() - began).min(keys);
            sleep_ms((busy_ms * PAUSE_FACTOR).clamp(pause_ms_min, PAUSE_MS_MAX)).await;
        }
    }

    /// A custodian that was restored from an old disk may hold any retired key again.
    async fn repeat_after_rollbacks(&self) {
        let mut handled_ms = 0;
        loop {
            sleep_ms(RETRY_MS).await;
            let rolled_back_ms = self.cx.custodians.state(&self.custodian).rolled_back_ms;
            if rolled_back_ms != handled_ms && self.pass(None).await.is_some() {
                handled_ms = rolled_back_ms;
            }
        }
    }

    /// Asks about the keys of a queue, or about all. Returns their number if all were answered.
    async fn pass(&self, queue: Option<EraseQueue>) -> Option<usize> {
        let (custodian, mut after) = (&self.custodian, None);
        let (mut count, mut is_complete) = (0, true);
        while self.cx.custodians.answers(custodian) {
            let of = queue.map(|queue| (queue, custodian));
            let ids = self
                .shard
                .view(|kv| retired_ids(kv, of, after.as_ref(), KEYS_PER_REQUEST_MAX))
                .ok()?;
            if ids.is_empty() {
                return is_complete.then_some(count);
            }
            (after, count) = (ids.last().copied(), count + ids.len());
            if let Err(e) = self.erase(&ids).await {
                tracing::debug!(%custodian, "could not have retired keys destroyed: {e}");
                is_complete = false;
            }
        }
        None
    }

    /// Sends one request for each chat and cause, and records the answers that are new.
    async fn erase(&self, ids: &[RetiredKeyId]) -> Result<()> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for id in ids {
            if let Some((key, causes)) = self.shard.view(|kv| erasure(kv, id))? {
                let expired = self.shard.view(|kv| retired(kv, id))?.is_some_and(|row| row.expired);
                groups.entry((id.chat, (!expired).then_some(causes))).or_default().push((*id, key));
            }
        }
        quorate_net::failpoint!("home::before_erase");
        let asks = Vec::from_iter(
            groups.into_iter().map(|((chat, causes), keys)| self.ask(chat, causes, keys)),
        );
        let replies: Vec<_> =
            futures::stream::iter(asks).buffer_unordered(IN_FLIGHT_MAX).collect().await;
        quorate_net::failpoint!("home::after_erase");
        let mut answers = Answers::new();
        for (id, outcome) in replies.iter().flatten().flatten() {
            if self.shard.view(|kv| answer(kv, &id.key_id, &self.custodian))?.as_ref()
                != Some(outcome)
            {
                self.count(outcome);
                answers.push((*id, outcome.clone()));
            }
        }
        if !answers.is_empty() {
            let step = DeletionStep::Erased { custodian: self.custodian.clone(), answers };
            self.shard.propose(Command::Deletion(step)).await?;
        }
        replies.into_iter().try_for_each(|reply| reply.map(drop))
    }

    fn count(&self, outcome: &EraseOutcome) {
        let outcome = match outcome {
            EraseOutcome::Destroyed(attested) if attested.purged => "purged",
            EraseOutcome::Destroyed(_) => "destroyed",
            EraseOutcome::Kept(_) => "kept",
        };
        let labels = [("custodian", self.custodian.to_string()), ("outcome", outcome.into())];
        metrics::counter!("quorate_home_erasures_total", &labels).increment(1);
    }

    /// Presents one statement after the other, until the custodian accepts one. Expired keys have none.
    async fn ask(
        &self,
        chat: ChatId,
        causes: Option<Vec<DeletionId>>,
        keys: Vec<(RetiredKeyId, EraseKey)>,
    ) -> Result<Answers> {
        let Some(causes) = causes else { return self.send(chat, EraseCause::Expiry, &keys).await };
        let is_refusal =
            |(_, outcome): &(_, _)| matches!(outcome, EraseOutcome::Kept(KeptReason::Statement(_)));
        let mut answers = None;
        for id in &causes {
            let Some(row) = self.shard.view(|kv| deletion(kv, &chat, id))? else { continue };
            let reply = self.send(chat, EraseCause::Statement(row.statement), &keys).await?;
            if !answers.insert(reply).iter().any(is_refusal) {
                break;
            }
        }
        match answers {
            Some(answers) => Ok(answers),
            // After its statement is gone, a destroyed key is attested under any cause.
            None => self.send(chat, EraseCause::AccountsClosed, &keys).await,
        }
    }

    async fn send(
        &self,
        chat: ChatId,
        cause: EraseCause,
        keys: &[(RetiredKeyId, EraseKey)],
    ) -> Result<Answers> {
        let Self { cx, custodian, .. } = self;
        let (home, deployment) = (cx.config.home.clone(), cx.config.deployment);
        let (ids, keys): (Vec<_>, _) = keys.iter().copied().unzip();
        let request = CustodianRequest::Erase(EraseRequest { home, deployment, chat, cause, keys });
        let outcomes =
            match cx.custodians.ask(custodian, &request, ERASE_MS_MAX).await.map_err(not_done)? {
                CustodianReply::Erased(outcomes) if outcomes.len() == ids.len() => outcomes,
                _ => return Err(not_done("unexpected reply")),
            };
        let log_key = cx.custodians.log_key(custodian).unwrap_or_default();
        for (id, outcome) in ids.iter().zip(&outcomes) {
            if let EraseOutcome::Destroyed(a) = outcome
                && ((&a.custodian, a.chat, a.key_id) != (custodian, chat, id.key_id)
                    || a.verify(&deployment, &log_key).is_err())
            {
                tracing::warn!(%custodian, key = %id.key_id, "invalid attestation of a destruction");
                return Err(not_done("invalid attestation"));
            }
        }
        Ok(ids.into_iter().zip(outcomes).collect())
    }
}
