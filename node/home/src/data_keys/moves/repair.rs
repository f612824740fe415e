//! Has the other custodians give one the shares that never reached it. The home opens no key.

use super::requests::{BatchError, STEP_MS_MAX, ask_each, refusal};
use crate::context::{Context, CustodianStanding};
use crate::data_keys::openings::Openings;
use crate::error::{Result, not_done};
use crate::queue::{Page, Queue, Recipient, Sent};
use crate::shard::Shard;
use quorate_core::policy::Policy;
use quorate_core::sharing::reshare::can_repair;
use quorate_core::types::{CustodianId, KeyId, PolicyId};
use quorate_home::Command;
use quorate_home::command::EpochAck;
use quorate_home::deletion::holds::stored_key;
use quorate_home::moves::repair::{is_owed, missing_shares, outcome_of};
use quorate_home::moves::state::live_split;
use quorate_home::rows::EpochRow;
use quorate_protocol::peer::{
    DealRequest, KeyRef, SHARES_PER_REQUEST_MAX, StoreOutcome, reshare_step,
};
use quorate_protocol::reshare::{Batch, Delivery, KeyRefusal, MoveRefusal, MovedKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Attempts for one batch. Each leaves out the keys that were refused in the one before.
const ATTEMPTS_MAX: usize = 3;

type Set = BTreeSet<CustodianId>;
type OwedKey = (MovedKey, EpochRow);

pub struct MissingShares {
    openings: Arc<Openings>,
    standings: Vec<CustodianStanding>,
}

impl MissingShares {
    pub fn new(openings: Arc<Openings>) -> Self {
        Self { openings, standings: Vec::new() }
    }
}

impl Queue for MissingShares {
    type Item = MovedKey;
    type Cursor = Option<KeyId>;
    const PAGE: usize = SHARES_PER_REQUEST_MAX;

    /// Each attempt may be an entry in the custodians' logs.
    fn repeat_ms(&self) -> (u64, u64) {
        (2_000, 3_600_000)
    }

    /// A dealer that returns or thaws also ends the pause.
    fn restarts(&mut self, to: &Recipient, _: bool) -> Result<bool> {
        let all = Vec::from_iter(to.cx.transport.custodians().keys().map(|id| to.cx.standing(id)));
        Ok(std::mem::replace(&mut self.standings, all) != self.standings)
    }

    fn read(&mut self, to: &Recipient, after: &mut Option<KeyId>) -> Result<Page<MovedKey>> {
        let keys = to.shard.view(|kv| missing_shares(kv, &to.custodian, *after, Self::PAGE))?;
        *after = keys.last().map(|key| key.key_id).or(*after);
        Ok(Page::up_to(Self::PAGE, keys))
    }

    async fn send(&mut self, to: &Recipient, keys: Vec<MovedKey>) -> Result<Sent> {
        let Recipient { cx, shard, custodian: absent } = to;
        Repairer { cx, openings: &self.openings, shard, absent }.repair(&keys).await
    }
}

pub struct Repairer<'a> {
    pub cx: &'a Arc<Context>,
    pub openings: &'a Openings,
    pub shard: &'a Shard,
    /// The custodian that lacks shares.
    pub absent: &'a CustodianId,
}

fn key_ref(key: &MovedKey) -> KeyRef {
    KeyRef { chat: key.chat, key_id: key.key_id }
}

impl Repairer<'_> {
    /// Repairs as many of the shares as it can now, and commits the results.
    pub async fn repair(&self, keys: &[MovedKey]) -> Result<Sent> {
        let Self { cx, openings, shard, absent } = *self;
        let (mut sent, mut owed) = (Sent::default(), Vec::new());
        for key in keys {
            let row = shard.view(|kv| match live_split(kv, key)? {
                None => Ok(stored_key(kv, &key_ref(key))?.map(|(_, preserved)| preserved.row)),
                live => Ok(live.filter(|row| row.opened_ms.is_some())),
            })?;
            match row.filter(|_| !openings.is_running(&key.key_id)) {
                Some(row) => owed.extend(is_owed(&row, absent).then_some((*key, row))),
                None => sent.left += 1,
            }
        }
        let mut groups = BTreeMap::<(PolicyId, Set), Vec<OwedKey>>::new();
        for (key, row) in self.without_held(owed).await? {
            let is_ready =
                |id: &CustodianId| cx.custodians.answers(id) && !cx.leases.frozen(id, &key.chat);
            let dealers = Set::from_iter(row.acked().into_iter().filter(is_ready));
            let policy = cx.known_policy(shard, &row.policy)?;
            match is_ready(absent) && can_repair(policy.structure(), &dealers, absent) {
                true => groups.entry((row.policy, dealers)).or_default().push((key, row)),
                false => sent.left += 1,
            }
        }
        for ((policy, dealers), keys) in groups {
            let (policy, count) = (cx.known_policy(shard, &policy)?, keys.len());
            if let Err(e) = self.repair_group(&policy, &Vec::from_iter(dealers), keys).await {
                sent.left += count;
                sent.error = Some(not_done(format!("cannot repair shares of {absent}: {e}")));
            }
        }
        Ok(sent)
    }

    /// Records the keys that the custodian holds after all, because only its answer was lost.
    async fn without_held(&self, keys: Vec<OwedKey>) -> Result<Vec<OwedKey>> {
        if keys.is_empty() {
            return Ok(keys);
        }
        let request = reshare_step::Holdings(keys.iter().map(|(key, _)| key_ref(key)).collect());
        let holdings = match self.cx.ask_reshare(self.absent, request, STEP_MS_MAX).await? {
            Ok(held) if held.keys.len() == keys.len() => held.keys,
            _ => return Err(not_done(format!("{} sent an invalid reply", self.absent))),
        };
        let (mut outcomes, mut left) = (Vec::new(), Vec::new());
        for ((key, row), held) in keys.into_iter().zip(holdings) {
            match held {
                Some(held) => outcomes.push((key, outcome_of(&row, self.absent, &held))),
                None => left.push((key, row)),
            }
        }
        self.record(outcomes).await.map(|()| left)
    }

    async fn record(&self, outcomes: Vec<(MovedKey, StoreOutcome)>) -> Result<()> {
        let acks = Vec::from_iter(outcomes.iter().map(|(key, outcome)| {
            let mut ack = EpochAck::new(key_ref(key));
            ack.add(self.absent.clone(), *outcome);
            ack
        }));
        if !acks.is_empty() {
            self.shard.propose(Command::EpochAcks(acks)).await?;
        }
        Ok(())
    }

    /// Fails if any of the shares is still missing.
    async fn repair_group(
        &self,
        policy: &Policy,
        dealers: &[CustodianId],
        mut keys: Vec<OwedKey>,
    ) -> Result<()> {
        let (mut outcomes, mut result) = (Vec::new(), Ok(()));
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(policy, dealers, &keys).await {
                Ok(()) => {
                    metrics::counter!("quorate_home_shares_repaired_total")
                        .increment(keys.len() as u64);
                    outcomes.extend(keys.drain(..).map(|(key, _)| (key, StoreOutcome::Stored)));
                }
                Err(BatchError::Other(e)) => {
                    result = Err(e);
                    break;
                }
                Err(BatchError::Keys(refusals)) => keys.retain(|(key, _)| {
                    let refused =
                        refusals.iter().find_map(|(id, all)| Some((id, *all.get(&key.key_id)?)));
                    let Some((id, why)) = refused else { return true };
                    // Dealers also pass on the refusals of the absent custodian.
                    if why == KeyRefusal::Destroyed {
                        outcomes.push((*key, StoreOutcome::Tombstoned));
                    }
                    result = Err(not_done(format!("{id} refuses some keys: {why}")));
                    false
                }),
            }
            if keys.is_empty() {
                break;
            }
        }
        self.record(outcomes).await.and(result)
    }

    async fn attempt(
        &self,
        policy: &Policy,
        dealers: &[CustodianId],
        keys: &[OwedKey],
    ) -> Result<(), BatchError> {
        let (cx, mut sealing_keys) = (self.cx, Vec::new());
        let absent = cx.custodians.sealing_key(self.absent).await.map_err(not_done)?;
        for id in dealers {
            sealing_keys.push(cx.custodians.sealing_key(id).await.map_err(not_done)?);
        }
        let batch = Batch {
            deployment: cx.config.deployment,
            home: cx.config.home.clone(),
            from: policy.canonical(),
            to: policy.canonical(),
            generation: 0,
            keys: keys.iter().map(|(key, _)| *key).collect(),
        };
        let commitments = Vec::from_iter(
            keys.iter().map(|(_, row)| Vec::from_iter(row.leaves.iter().map(|l| l.commitment))),
        );
        let deal =
            DealRequest { batch: batch.clone(), sealing_keys, commitments: commitments.clone() };
        let (mut dealt, mut dealings) = (Vec::new(), Vec::new());
        let request = |_: &CustodianId| reshare_step::Deal(deal.clone());
        for (id, reply) in ask_each(cx, self.shard, dealers, &batch, STEP_MS_MAX, &request).await? {
            dealt.push(reply?.map_err(|why| self.refusal(&id, why))?);
        }
        let request = |id: &CustodianId| {
            reshare_step::RepairParts(Delivery::new(&batch, &dealt, id), absent.clone())
        };
        let replies = ask_each(cx, self.shard, dealers, &batch, STEP_MS_MAX, &request).await?;
        for ((id, reply), own) in replies.into_iter().zip(&dealt) {
            dealings.push((own.dealing.clone(), reply?.map_err(|why| self.refusal(&id, why))?));
        }
        let store = reshare_step::Repair(Delivery { batch: batch.clone(), dealings }, commitments);
        let (to, request) = (std::slice::from_ref(self.absent), |_: &CustodianId| store.clone());
        for (id, reply) in ask_each(cx, self.shard, to, &batch, STEP_MS_MAX, &request).await? {
            reply?.map_err(|why| self.refusal(&id, why))?;
        }
        Ok(())
    }

    fn refusal(&self, id: &CustodianId, why: MoveRefusal) -> BatchError {
        // Either may have replaced its sealing key.
        self.cx.custodians.forget_sealing_key(id);
        self.cx.custodians.forget_sealing_key(self.absent);
        refusal(id, Some(why))
    }
}
