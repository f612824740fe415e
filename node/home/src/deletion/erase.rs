//! Asks one custodian to destroy its shares of retired keys, until it attests that they are purged.

use crate::context::Context;
use crate::error::{Result, not_done};
use crate::queue::{Page, Queue, Recipient, Sent};
use crate::shard::{Shard, blocking};
use futures::StreamExt;
use quorate_authz::deletion::MandateRefusal;
use quorate_core::types::{ChatId, CustodianId, KeyId};
use quorate_home::Command;
use quorate_home::command::{DeletionStep, RetiredKeyId};
use quorate_home::deletion::holds::delays_erasure;
use quorate_home::deletion::later_statements::later_statements;
use quorate_home::deletion::read::{answer, erase_causes, erasure, retired, retired_ids};
use quorate_home::deletion::rows::{DeletionId, EraseQueue};
use quorate_home::rows::table;
use quorate_net::workers::Workers;
use quorate_platform::join_few;
use quorate_protocol::erasure::{
    Attestation, EraseCause, EraseKey, EraseOutcome, EraseRequest, KeptReason,
};
use quorate_protocol::peer::{KEYS_PER_REQUEST_MAX, to_custodian};
use std::collections::{BTreeMap, BTreeSet};

/// Delay before a key that the custodian has kept is sent again.
const KEPT_MS: u64 = 1_000;
/// Pause between two passes over keys that wait for a purge.
const PURGE_POLL_MS: u64 = 10_000;
/// Timeout for one request.
const ERASE_MS_MAX: u64 = 5_000;
const IN_FLIGHT_MAX: usize = 64;
/// Retired keys of an epoch whose statements can replace one that is too old.
const EARLIER_KEYS_MAX: usize = 8;

type Answers = Vec<(RetiredKeyId, EraseOutcome)>;
/// For each key, the answer with the most progress among those to different statements.
type BestAnswers = BTreeMap<KeyId, (RetiredKeyId, EraseOutcome)>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Refused,
    Cancelled,
    /// Another statement may not be pending.
    Pending,
    /// Another signer may have budget left.
    OverBudget,
    /// Another statement would get the same answer.
    Final,
}

fn progress(outcome: &EraseOutcome) -> Progress {
    match outcome {
        EraseOutcome::Kept(KeptReason::Statement(_) | KeptReason::NoCause) => Progress::Refused,
        EraseOutcome::Kept(KeptReason::CancelledByAdmin | KeptReason::Unannounced) => {
            Progress::Refused
        }
        EraseOutcome::Kept(KeptReason::Unrecognised) => Progress::Refused,
        EraseOutcome::Kept(KeptReason::Cancelled) => Progress::Cancelled,
        EraseOutcome::Kept(KeptReason::Pending { .. }) => Progress::Pending,
        EraseOutcome::Kept(KeptReason::Budget) => Progress::OverBudget,
        _ => Progress::Final,
    }
}

/// Whether a statement, or the revocation of its device, is too old for a key.
fn is_too_old(outcome: &EraseOutcome) -> bool {
    use MandateRefusal::{DeviceRevoked, HorizonOver};
    matches!(outcome, EraseOutcome::Kept(KeptReason::Statement(DeviceRevoked | HorizonOver)))
}

fn is_final(best: &BestAnswers, key: &EraseKey) -> bool {
    best.get(&key.key_id).is_some_and(|(_, outcome)| progress(outcome) == Progress::Final)
}

pub(super) struct Eraser<'a> {
    pub(super) cx: &'a Context,
    pub(super) shard: &'a Shard,
    pub(super) custodian: CustodianId,
}

/// The retired keys in one stage of their destruction.
struct RetiredKeys {
    /// With `None`, all keys after each rollback: an old disk may hold any of them again.
    stage: Option<EraseQueue>,
    /// Set by a rollback of the custodian, until a whole pass has finished.
    is_rolled_back: bool,
}

pub fn start(to: &Recipient, workers: &Workers) {
    let keys = |stage| RetiredKeys { stage, is_rolled_back: false };
    let (erasable, kept) = (&[table::ERASE_QUEUE.id, table::RETIRED.id], &[table::ERASE_QUEUE.id]);
    to.deliver(workers, "erase-keys", (erasable, 0), keys(Some(EraseQueue::Unanswered)));
    to.deliver(workers, "erase-kept-keys", (kept, KEPT_MS), keys(Some(EraseQueue::Kept)));
    to.deliver(workers, "confirm-purges", (&[], 0), keys(Some(EraseQueue::Unpurged)));
    to.deliver(workers, "erase-after-rollback", (&[], 0), keys(None));
}

impl Queue for RetiredKeys {
    type Item = RetiredKeyId;
    type Cursor = Option<RetiredKeyId>;
    const PAGE: usize = KEYS_PER_REQUEST_MAX;

    fn repeat_ms(&self) -> (u64, u64) {
        match self.stage {
            Some(EraseQueue::Unpurged) => (PURGE_POLL_MS, PURGE_POLL_MS),
            _ => (KEPT_MS, 4 * KEPT_MS),
        }
    }

    fn read(&mut self, to: &Recipient, after: &mut Self::Cursor) -> Result<Page<RetiredKeyId>> {
        if self.stage.is_none() && !self.is_rolled_back {
            return Ok(Page::last(Vec::new()));
        }
        let of = self.stage.map(|stage| (stage, &to.custodian));
        let ids = to.shard.view(|kv| retired_ids(kv, of, after.as_ref(), Self::PAGE))?;
        *after = ids.last().copied().or(*after);
        Ok(Page::up_to(Self::PAGE, ids))
    }

    async fn send(&mut self, to: &Recipient, page: Vec<RetiredKeyId>) -> Result<Sent> {
        let mut ids = Vec::new();
        for id in &page {
            if !to.shard.view(|kv| delays_erasure(kv, id, &to.custodian))? {
                ids.push(*id);
            }
        }
        let eraser = Eraser { cx: &to.cx, shard: &to.shard, custodian: to.custodian.clone() };
        // A first refusal is normal at a custodian that lacks the chat's newest statements.
        let is_repeated = self.stage == Some(EraseQueue::Kept);
        let error = match eraser.erase(&ids).await {
            Ok(refusal) => refusal.filter(|_| is_repeated).map(|why| {
                not_done(format!("cannot destroy a deleted key: {} {why}", to.custodian))
            }),
            Err(e) => Some(e),
        };
        let may_stay = matches!(self.stage, Some(EraseQueue::Kept | EraseQueue::Unpurged));
        let done = if may_stay || error.is_some() { 0 } else { ids.len() };
        Ok(Sent { left: page.len() - done, error })
    }

    fn rolled_back(&mut self) {
        self.is_rolled_back = true;
    }

    fn finished(&mut self) {
        self.is_rolled_back = false;
    }
}

/// Replaces attestations by a retired log key, as far as their custodians sign them again.
pub(crate) async fn renew_attestations(
    cx: &Context,
    chat: ChatId,
    mut all: Vec<Attestation>,
) -> Result<Vec<Attestation>> {
    let mut renewals = Vec::new();
    for custodian in cx.transport.custodians().into_keys() {
        let period = cx.custodians.key_period(&custodian).filter(|p| p.number > 1);
        let Some(period) = period.filter(|_| cx.custodians.answers(&custodian)) else {
            continue;
        };
        let mut old = Vec::from_iter(all.iter().cloned().enumerate());
        let deployment = cx.config.deployment;
        let find_retired = move || {
            old.retain(|(_, a)| {
                a.custodian == period.custodian && a.verify(&deployment, &period.log_key.0).is_err()
            });
            old
        };
        let old = blocking(find_retired).await?;
        renewals.push(Eraser { cx, shard: cx.shard(&chat), custodian }.attest_again(chat, old));
    }
    for (index, new) in join_few(renewals).await.into_iter().flatten() {
        all[index] = new;
    }
    Ok(all)
}

impl Eraser<'_> {
    /// Returns the new attestations, each with the index of the old one.
    async fn attest_again(
        self,
        chat: ChatId,
        old: Vec<(usize, Attestation)>,
    ) -> Vec<(usize, Attestation)> {
        let mut renewed = Vec::new();
        for page in old.chunks(KEYS_PER_REQUEST_MAX) {
            let keys = Vec::from_iter(page.iter().map(|(index, a)| {
                (*index, EraseKey { epoch: a.epoch, key_id: a.key_id, successor: None })
            }));
            // A tombstone answers before the cause is checked.
            let Ok(answers) = self.send(chat, EraseCause::Expiry, &keys).await else { break };
            if let Err(e) = self.store_renewed(page, &answers).await {
                quorate_net::warn_throttled!("cannot store renewed attestations: {e}");
            }
            for (index, outcome) in answers {
                match outcome {
                    EraseOutcome::Destroyed(new) => renewed.push((index, new)),
                    EraseOutcome::Kept(why) => {
                        let custodian = &self.custodian;
                        quorate_net::warn_throttled!(
                            "{custodian} has attested an erasure, but now {why}"
                        );
                    }
                }
            }
        }
        renewed
    }

    /// Stores those that say no less, so that a custodian cannot take its word back by a renewal.
    async fn store_renewed(
        &self,
        asked: &[(usize, Attestation)],
        outcomes: &[(usize, EraseOutcome)],
    ) -> Result<()> {
        let mut answers = Answers::new();
        for ((_, old), (_, outcome)) in asked.iter().zip(outcomes) {
            let EraseOutcome::Destroyed(new) = outcome else { continue };
            let (remaining, signature) = (new.remaining.clone(), new.signature);
            let purged = old.purged || new.purged;
            if *new == (Attestation { remaining, signature, purged, ..old.clone() }) {
                let ids = self.shard.view(|kv| {
                    table::RETIRED.under((&old.chat, old.epoch)).keys(kv, KEYS_PER_REQUEST_MAX)
                })?;
                let id = ids.into_iter().find(|id| id.key_id == old.key_id);
                answers.extend(id.map(|id| (id, outcome.clone())));
            }
        }
        if !answers.is_empty() {
            let step = DeletionStep::Erased { custodian: self.custodian.clone(), answers };
            self.shard.propose(Command::Deletion(step)).await?;
        }
        Ok(())
    }

    /// Sends one request for each chat and cause, and records the answers that are new.
    ///
    /// Returns one of the refusals, if there are any.
    async fn erase(&self, ids: &[RetiredKeyId]) -> Result<Option<KeptReason>> {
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
        let (mut answers, mut refusal) = (Answers::new(), None);
        for (id, outcome) in replies.iter().flatten().flatten() {
            if let EraseOutcome::Kept(why) = outcome {
                refusal = refusal.or(why.is_refusal().then_some(*why));
            }
            let known = self.shard.view(|kv| answer(kv, &id.key_id, &self.custodian))?;
            if known.as_ref() != Some(outcome) {
                self.count(known.as_ref(), outcome);
                answers.push((*id, outcome.clone()));
            }
        }
        if !answers.is_empty() {
            let step = DeletionStep::Erased { custodian: self.custodian.clone(), answers };
            self.shard.propose(Command::Deletion(step)).await?;
        }
        replies.into_iter().try_for_each(|reply| reply.map(drop)).map(|()| refusal)
    }

    fn count(&self, known: Option<&EraseOutcome>, outcome: &EraseOutcome) {
        // An attestation also changes with the keys that the custodian still holds.
        if let (Some(EraseOutcome::Destroyed(old)), EraseOutcome::Destroyed(new)) = (known, outcome)
            && (old.entry, old.purged) == (new.entry, new.purged)
        {
            return;
        }
        let outcome = match outcome {
            EraseOutcome::Destroyed(attested) if attested.purged => "purged",
            EraseOutcome::Destroyed(_) => "destroyed",
            EraseOutcome::Kept(why) if why.is_refusal() => "refused",
            EraseOutcome::Kept(_) => "kept",
        };
        let labels = [("custodian", self.custodian.to_string()), ("outcome", outcome.into())];
        metrics::counter!("quorate_home_erasures_total", &labels).increment(1);
    }

    /// Presents one statement after the other, until the custodian accepts one for each key.
    ///
    /// Expired keys need none.
    pub(super) async fn ask(
        &self,
        chat: ChatId,
        causes: Option<Vec<DeletionId>>,
        keys: Vec<(RetiredKeyId, EraseKey)>,
    ) -> Result<Answers> {
        let Some(causes) = causes else { return self.send(chat, EraseCause::Expiry, &keys).await };
        let offers = self.shard.view(|kv| erase_causes(kv, &chat, &causes))?;
        let mut best = BestAnswers::new();
        for cause in offers {
            self.present(chat, cause, &keys, &mut best).await?;
        }
        let mut left = keys;
        left.retain(|(_, key)| !is_final(&best, key));
        self.present_others(chat, (&causes, 1), &left, &mut best).await?;
        // A key that was made while a deletion was pending can be too new for its statement. The
        // statement that the key was made for covers it too. That one must not replace a statement
        // that only waits, because its signer would pay for the erasure.
        left.retain(|(_, key)| best.get(&key.key_id).is_some_and(|(_, answer)| is_too_old(answer)));
        self.present_others(chat, (&causes, EARLIER_KEYS_MAX), &left, &mut best).await?;
        Ok(best.into_values().collect())
    }

    /// Presents retried deletions, and the causes of the epochs' latest `keys_max` retired keys.
    async fn present_others(
        &self,
        chat: ChatId,
        (tried, keys_max): (&[DeletionId], usize),
        keys: &[(RetiredKeyId, EraseKey)],
        best: &mut BestAnswers,
    ) -> Result<()> {
        let epochs = BTreeSet::from_iter(keys.iter().map(|(id, _)| id.epoch));
        if epochs.is_empty() {
            return Ok(());
        }
        for mandate in self.shard.view(|kv| later_statements(kv, &chat, &epochs, keys_max))? {
            if tried.iter().all(|id| id.hash != mandate.id()) {
                let named = keys.iter().filter(|(id, _)| mandate.deletion().covers_key(id.epoch));
                let named = Vec::from_iter(named.copied());
                let cause = EraseCause::Statement(mandate.envelope().clone());
                self.present(chat, cause, &named, best).await?;
            }
        }
        Ok(())
    }

    /// Sends `cause` for the keys whose answer it may improve.
    async fn present(
        &self,
        chat: ChatId,
        cause: EraseCause,
        keys: &[(RetiredKeyId, EraseKey)],
        best: &mut BestAnswers,
    ) -> Result<()> {
        let mut left = keys.to_vec();
        left.retain(|(_, key)| !is_final(best, key));
        if left.is_empty() {
            return Ok(());
        }
        for (id, outcome) in self.send(chat, cause, &left).await? {
            if best.get(&id.key_id).is_none_or(|(_, known)| progress(known) < progress(&outcome)) {
                best.insert(id.key_id, (id, outcome));
            }
        }
        Ok(())
    }

    async fn send<Id: Copy>(
        &self,
        chat: ChatId,
        cause: EraseCause,
        asked: &[(Id, EraseKey)],
    ) -> Result<Vec<(Id, EraseOutcome)>> {
        let Self { cx, custodian, .. } = self;
        let (home, deployment) = (cx.config.home.clone(), cx.config.deployment);
        let (ids, keys): (Vec<_>, _) = asked.iter().copied().unzip();
        let request = to_custodian::Erase(EraseRequest { home, deployment, chat, cause, keys });
        let outcomes =
            cx.custodians.ask(custodian, request, ERASE_MS_MAX).await.map_err(not_done)?;
        if outcomes.len() != ids.len() {
            return Err(not_done("the reply has the wrong number of outcomes"));
        }
        let log_key = cx.custodians.log_key(custodian).unwrap_or_default();
        for ((_, key), outcome) in asked.iter().zip(&outcomes) {
            if let EraseOutcome::Destroyed(a) = outcome
                && ((&a.custodian, a.chat, a.key_id) != (custodian, chat, key.key_id)
                    || a.verify(&deployment, &log_key).is_err())
            {
                tracing::warn!(%custodian, key = %key.key_id, "invalid attestation of a destruction");
                return Err(not_done("invalid attestation"));
            }
        }
        Ok(ids.into_iter().zip(outcomes).collect())
    }
}
