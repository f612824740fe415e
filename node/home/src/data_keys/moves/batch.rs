//! Carries one batch from the old custodians to the new ones, and verifies what they sign.

use super::ROWS_AT_ONCE;
use super::repair::Repairer;
use super::requests::{BatchError, STEP_MS_MAX, ask_each, refusal};
use crate::context::Context;
use crate::data_keys::openings::Openings;
use crate::error::{OperationError, Result, not_done, rejected};
use crate::shard::Shard;
use parking_lot::Mutex;
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, KeyId, Mono, PolicyId};
use quorate_home::Command;
use quorate_home::command::{MoveStep, Reply, SwitchBatch};
use quorate_home::moves::decide::{KeyVerdict, NewerSplits, Source, judge_key, may_leave_out};
use quorate_home::moves::rows::MoveRow;
use quorate_home::moves::state;
use quorate_home::quorum::join_names;
use quorate_home::rows::EpochRow;
use quorate_protocol::peer::{DealRequest, KeyRef, reshare_step};
use quorate_protocol::reshare::{
    self, Batch, BatchStatement, Check, Dealt, Delivery, Generation, KeyRefusal, Lie, MoveRefusal,
    MovedKey, Signed, StoredBatch, Transcript,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Timeout for storing. It is long, because each abandoned attempt leaves shares behind.
const STORE_MS_MAX: u64 = 120_000;
/// Pause after a key's first unfinished store. Each further one makes it four times as long.
const STORE_PAUSE_MS: u64 = 250;
/// Batches into which refusals may divide one. The rest of its keys wait for the next pass.
const ATTEMPTS_MAX: usize = 16;

type Set = BTreeSet<CustodianId>;
/// Keys by their policy, the custodians that lack their shares, and [`Source::is_doubtful`].
type Groups = BTreeMap<(PolicyId, Set, bool), Vec<Candidate>>;

/// A key that has to move.
pub struct Candidate {
    pub key: MovedKey,
    policy: PolicyId,
    former_policies: BTreeSet<PolicyId>,
    /// Only for generation 0.
    commitments: Vec<[u8; 32]>,
    /// The custodians that have confirmed their shares.
    holders: Set,
    /// The other generations that custodians hold. `None` until they are asked.
    others: Option<NewerSplits>,
    /// The generation that opened the key, if a move had made wrong shares.
    opened: Option<Generation>,
    /// See [`Source::is_doubtful`].
    is_doubtful: bool,
}

impl Candidate {
    pub fn new(key: MovedKey, row: &EpochRow) -> Self {
        let leaves = row.leaves.iter().filter(|_| key.generation == 0);
        let commitments = leaves.map(|leaf| leaf.commitment).collect();
        Self {
            key,
            policy: row.policy,
            former_policies: row.history.former_policies.clone(),
            commitments,
            holders: row.acked(),
            others: None,
            opened: row.history.opened,
            is_doubtful: false,
        }
    }

    fn change_to(&mut self, Source { split, is_doubtful }: Source) {
        (self.key.generation, self.policy) = (split.generation, split.policy);
        (self.commitments, self.holders) = (Vec::new(), split.commitments.into_keys().collect());
        self.is_doubtful |= is_doubtful;
    }

    fn add_to(self, groups: &mut Groups, lacking: Set) {
        groups.entry((self.policy, lacking, self.is_doubtful)).or_default().push(self);
    }
}

pub struct Mover<'a> {
    pub cx: &'a Arc<Context>,
    pub openings: &'a Openings,
    pub shard: &'a Shard,
    pub number: u32,
    to: Arc<Policy>,
    receivers: Vec<CustodianId>,
    lost: Set,
    generation: Mutex<Generation>,
    /// For each key with unfinished stores: when the last one began, and the pause in milliseconds.
    unfinished: Mutex<BTreeMap<KeyId, (Mono, u64)>>,
}

fn frozen_at(id: &CustodianId) -> OperationError {
    not_done(format!("{id} refuses some keys: {}", KeyRefusal::Frozen))
}

fn no_answer_from(custodians: &Set) -> OperationError {
    not_done(format!("no answer from {}", join_names(custodians)))
}

impl<'a> Mover<'a> {
    pub fn new(
        cx: &'a Arc<Context>,
        openings: &'a Openings,
        shard: &'a Shard,
        job: &MoveRow,
        number: u32,
    ) -> Result<Self> {
        let to = cx.known_policy(shard, &job.to)?;
        let receivers = to.structure().leaves().into_iter().cloned().collect();
        Ok(Self {
            cx,
            openings,
            shard,
            number,
            to,
            receivers,
            lost: job.start.lost.clone(),
            generation: 0.into(),
            unfinished: Mutex::default(),
        })
    }

    /// Shows in the progress why keys do not move.
    pub fn wait_for(&self, why: &OperationError) {
        let text = Some(why.to_string());
        let mut notes = self.cx.move_notes[self.shard.number as usize].lock();
        if notes.waits_for != text {
            tracing::warn!(shard = self.shard.number, "the move waits: {why}");
        }
        notes.waits_for = text;
    }

    /// Moves as many of the keys as it can now. Returns whether there was any progress.
    pub async fn move_keys(&self, keys: Vec<Candidate>, cursor: &[u8]) -> bool {
        let (mut groups, mut progressed) = (Groups::new(), false);
        keys.into_iter().for_each(|one| one.add_to(&mut groups, Set::new()));
        for _ in 0..ATTEMPTS_MAX {
            let Some(((from, lacking, _), keys)) = groups.pop_first() else { break };
            match self.move_group(from, &lacking, keys, cursor, &mut groups).await {
                Ok(done) => progressed |= done,
                Err(e) => self.wait_for(&e),
            }
        }
        let refusers = Set::from_iter(groups.into_keys().flat_map(|(_, lacking, _)| lacking));
        if !progressed && !refusers.is_empty() {
            let names = join_names(&refusers);
            self.wait_for(&not_done(format!(
                "no batch succeeds, because each attempt gets new refusals from {names}"
            )));
        }
        progressed
    }

    /// Makes one attempt. Keys that need another one are added to `groups`.
    async fn move_group(
        &self,
        from: PolicyId,
        lacking: &Set,
        mut keys: Vec<Candidate>,
        cursor: &[u8],
        groups: &mut Groups,
    ) -> Result<bool> {
        let (cx, from) = (self.cx, self.cx.known_policy(self.shard, &from)?);
        let mut holders = &(&from.custodians() - &self.lost) - lacking;
        holders.retain(|id| cx.custodians.descriptor(id).is_ok());
        keys.retain(|one| self.may_store(&one.key.key_id));
        let freezers = self.freezers(&from);
        keys.retain(|one| {
            let freezer = freezers.iter().find(|id| cx.leases.frozen(id, &one.key.chat));
            freezer.inspect(|id| self.wait_for(&frozen_at(id))).is_none()
        });
        if keys.is_empty() {
            return Ok(false);
        }
        let silent = |id: &CustodianId| !cx.custodians.answers(id);
        let absent =
            Set::from_iter(holders.iter().chain(&self.receivers).filter(|id| silent(id)).cloned());
        let (dealers, suffice) = (&holders - &absent, from.satisfied_by(&holders));
        // Custodians would refuse, and advise officers to declare the silent ones lost.
        let lacks_dealers = suffice && dealers != holders && !from.exposes_liars(&dealers);
        if lacks_dealers || self.receivers.iter().any(|id| absent.contains(id)) {
            return Err(no_answer_from(&absent));
        }
        if !suffice {
            let missing = self.find_elsewhere(keys, false, groups).await?;
            return self.skip_unless_awaited(missing, &(&from.custodians() - &holders)).await;
        }
        // A lost home may have begun to destroy this generation. Its custodians have then lost nothing.
        if !lacking.is_empty() && !from.exposes_liars(&holders) {
            keys = self.find_elsewhere(keys, true, groups).await?;
            if keys.is_empty() {
                return Ok(false);
            }
        }
        if lacking.is_empty() {
            self.repair_first(&dealers, &keys).await;
        }
        let refusals = match self.attempt(&from, &Vec::from_iter(dealers), &keys, cursor).await {
            Ok(()) => return Ok(true),
            Err(BatchError::Other(e)) => return Err(e),
            Err(BatchError::Keys(refusals)) => refusals,
        };
        let mut shredded = BTreeMap::<_, Vec<_>>::new();
        for one in keys {
            let of_key =
                refusals.iter().filter_map(|(id, all)| Some((id, *all.get(&one.key.key_id)?)));
            match judge_key(of_key) {
                KeyVerdict::Without(more) if more.is_subset(&holders) => {
                    one.add_to(groups, lacking | &more);
                }
                KeyVerdict::Without(more) => self.wait_for(&not_done(format!(
                    "{} cannot store key {}",
                    join_names(&more),
                    one.key.key_id
                ))),
                KeyVerdict::Wait(id, why) => {
                    self.wait_for(&not_done(format!("{id} refuses some keys: {why}")))
                }
                KeyVerdict::Shredded(id) => shredded.entry(id).or_default().push(one.key),
            }
        }
        let mut skipped = false;
        for (id, keys) in shredded {
            skipped |= self
                .skip(keys, format!("{id} has shredded shares of keys that are in use"))
                .await?;
        }
        Ok(skipped)
    }

    /// Gives dealers the shares that they missed, because the move may need each of them.
    async fn repair_first(&self, dealers: &Set, keys: &[Candidate]) {
        for absent in dealers {
            let missed = keys.iter().filter(|one| !one.holders.contains(absent));
            let missed = Vec::from_iter(missed.map(|one| one.key));
            // If this fails, the keys move without that dealer.
            let Self { cx, openings, shard, .. } = *self;
            _ = Repairer { cx, openings, shard, absent }.repair(&missed).await;
        }
    }

    /// Delays the next attempt to store these keys.
    ///
    /// The pause has no limit, because a key with [`reshare::GENERATIONS_MAX`] generations cannot move.
    fn note_store(&self, keys: &[Candidate]) {
        let (now, mut unfinished) = (self.cx.clock.mono(), self.unfinished.lock());
        for one in keys {
            let last = unfinished.entry(one.key.key_id).or_insert((now, 0));
            *last = (now, last.1.saturating_mul(4).max(STORE_PAUSE_MS));
        }
    }

    fn may_store(&self, key: &KeyId) -> bool {
        let last = self.unfinished.lock().get(key).copied();
        last.is_none_or(|(began, pause_ms)| self.cx.clock.mono().saturating_sub(began) >= pause_ms)
    }

    /// Lists the custodians of the move that have any freeze.
    fn freezers(&self, from: &Policy) -> Set {
        let mut all = &(&from.custodians() | &self.to.custodians()) - &self.lost;
        all.retain(|id| {
            self.cx.custodians.descriptor(id).is_ok() && !self.cx.leases.freezes(id).is_empty()
        });
        all
    }

    /// Adds the keys of which custodians hold a better generation to `groups`, and returns the others.
    ///
    /// `is_usable` says whether the holders of the present generation satisfy its policy.
    async fn find_elsewhere(
        &self,
        mut keys: Vec<Candidate>,
        is_usable: bool,
        groups: &mut Groups,
    ) -> Result<Vec<Candidate>> {
        let unasked = Vec::from_iter(keys.iter_mut().filter(|one| one.others.is_none()));
        if !unasked.is_empty() {
            let asked = Vec::from_iter(unasked.iter().map(|one| one.key));
            let former = unasked.iter().flat_map(|one| &one.former_policies).copied().collect();
            let found = self.cx.newer_splits(self.shard, &asked, &former).await?;
            unasked.into_iter().zip(found).for_each(|(one, found)| one.others = Some(found));
        }
        let mut rest = Vec::new();
        for mut one in keys {
            let own = is_usable.then_some(one.key.generation);
            match one.others.get_or_insert_default().take_source(own, one.opened) {
                Some(source) => {
                    one.change_to(source);
                    one.add_to(groups, Set::new());
                }
                None => rest.push(one),
            }
        }
        Ok(rest)
    }

    /// Gives up keys with too few shares, unless custodians that did not answer may have enough.
    ///
    /// A key that is given up no longer counts in the fault tolerance, so silence must not cause that.
    async fn skip_unless_awaited(&self, keys: Vec<Candidate>, lacking: &Set) -> Result<bool> {
        let (mut awaited, mut hopeless) = (Set::new(), Vec::new());
        for Candidate { key, others, .. } in keys {
            let silent = others.unwrap_or_default().awaited;
            hopeless.extend(silent.is_empty().then_some(key));
            awaited.extend(silent);
        }
        if !awaited.is_empty() {
            self.wait_for(&no_answer_from(&awaited));
        }
        let names = join_names(lacking);
        self.skip(hopeless, format!("some keys have too few shares: {names} cannot give theirs"))
            .await
    }

    /// Gives up keys, except those that a deletion or their expiry has just ended.
    async fn skip(&self, mut keys: Vec<MovedKey>, finding: String) -> Result<bool> {
        keys.retain_mut(|key| {
            let row = self.shard.view(|kv| state::live_split(kv, key)).ok().flatten();
            let Some(row) = row.filter(|row| row.is_unmoved(self.number)) else { return false };
            key.generation = row.history.generation;
            key.expires_ms.is_none_or(|at| at > self.cx.clock.wall() + STEP_MS_MAX)
        });
        if keys.is_empty() {
            return Ok(false);
        }
        self.report(finding).await?;
        self.propose(MoveStep::Skip { move_number: self.number, keys }).await.map(|()| true)
    }

    async fn propose(&self, step: MoveStep) -> Result<()> {
        match self.shard.propose(Command::Move(step)).await?.1 {
            Reply::Done => Ok(()),
            other => Err(rejected("step of the move", other)),
        }
    }

    async fn report(&self, finding: String) -> Result<()> {
        if self.shard.view(state::latest)?.is_some_and(|job| !job.findings.contains(&finding)) {
            tracing::error!("moving shares: {finding}");
            self.shard.propose(Command::Move(MoveStep::Finding(finding))).await?;
        }
        Ok(())
    }

    fn is_signed<T: BatchStatement>(
        &self,
        signed: &Signed<T>,
        batch: &[u8; 32],
        by: &CustodianId,
    ) -> bool {
        let key = self.cx.custodians.log_key(by);
        signed.custodian == *by && key.is_some_and(|key| signed.is_valid(batch, &key))
    }

    /// Numbers follow the clock, so that they also grow across leaders and restores.
    fn next_generation(&self, keys: &[Candidate]) -> Generation {
        let mut last = self.generation.lock();
        let newest = keys.iter().map(|one| one.key.generation).fold(*last, u64::max);
        *last = self.cx.clock.wall().max(newest.saturating_add(1));
        *last
    }

    async fn attempt(
        &self,
        from: &Policy,
        dealers: &[CustodianId],
        keys: &[Candidate],
        cursor: &[u8],
    ) -> Result<(), BatchError> {
        let cx = self.cx;
        cx.require_checked_clock().await?;
        let batch = Batch {
            deployment: cx.config.deployment,
            home: cx.config.home.clone(),
            from: from.canonical(),
            to: self.to.canonical(),
            generation: self.next_generation(keys),
            keys: keys.iter().map(|one| one.key).collect(),
        };
        let mut dealt = self.deal(from, dealers, &batch, keys).await?;
        quorate_net::failpoint!("home::move_dealt");
        let checks = self.check(from, &batch, &mut dealt).await?;
        if self.shard.view(state::latest)?.is_none_or(|job| !job.attempted.contains(&self.to.id()))
        {
            self.propose(MoveStep::Attempt(self.to.id())).await?;
        }
        self.note_store(keys);
        let is_doubtful = keys.iter().any(|one| one.is_doubtful);
        let stored = self.store(batch, &dealt, &checks, cursor, is_doubtful).await?;
        quorate_net::failpoint!("home::move_stored");
        self.load_rows(keys).await?;
        for id in self.freezers(from) {
            if keys.iter().any(|one| cx.leases.frozen(&id, &one.key.chat)) {
                return Err(frozen_at(&id).into());
            }
        }
        // A task of its own, because a pause must not end this between the switch and the leases.
        let (context, shard) = (cx.clone(), self.shard.clone());
        let dealt = stored.batch.keys.clone();
        let switch = tokio::spawn(async move {
            let reply = shard.propose(Command::Move(MoveStep::Switch(Box::new(stored)))).await;
            quorate_net::failpoint!("home::move_switched");
            for MovedKey { chat, key_id, generation, .. } in dealt {
                let key = KeyRef { chat, key_id };
                if context.leases.get_for_search(&key).is_some() {
                    _ = context.check_lease(&key, generation);
                }
            }
            reply
        });
        match switch.await.map_err(not_done)??.1 {
            Reply::Done => {
                metrics::counter!("quorate_home_keys_moved_total").increment(keys.len() as u64)
            }
            other => return Err(rejected("switch to the new shares", other).into()),
        }
        keys.iter().for_each(|one| _ = self.unfinished.lock().remove(&one.key.key_id));
        cx.move_notes[self.shard.number as usize].lock().waits_for = None;
        Ok(())
    }

    /// Brings the keys' rows back into the store's cache, if other work has pushed them out.
    ///
    /// Reads wait while a switch is applied, so it should not have to fetch a page for each key.
    async fn load_rows(&self, keys: &[Candidate]) -> Result<()> {
        for piece in keys.chunks(ROWS_AT_ONCE) {
            self.shard.view(|kv| {
                piece.iter().try_for_each(|one| state::live_split(kv, &one.key).map(drop))
            })?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn deal(
        &self,
        from: &Policy,
        dealers: &[CustodianId],
        batch: &Batch,
        keys: &[Candidate],
    ) -> Result<Vec<Dealt>, BatchError> {
        let mut sealing_keys = Vec::new();
        for id in &self.receivers {
            sealing_keys.push(self.cx.custodians.sealing_key(id).await.map_err(not_done)?);
        }
        let commitments = keys.iter().map(|one| one.commitments.clone()).collect();
        let request =
            reshare_step::Deal(DealRequest { batch: batch.clone(), sealing_keys, commitments });
        let (hash, mut dealt, mut failure) = (batch.hash(), Vec::new(), None);
        for (id, reply) in
            ask_each(self.cx, self.shard, dealers, batch, STEP_MS_MAX, &|_| request.clone()).await?
        {
            match reply {
                Ok(Ok(one)) if self.is_signed(&one.dealing, &hash, &id) => dealt.push(one),
                Ok(other) => failure = Some(refusal(&id, other.err())),
                Err(e) => failure = Some(e.into()),
            }
        }
        match failure {
            Some(e) if !from.exposes_liars(&transcript(&dealt).dealers) => Err(e),
            _ => Ok(dealt),
        }
    }

    /// Has the new custodians check the parts, and removes lying dealers until the checks pass.
    async fn check(
        &self,
        from: &Policy,
        batch: &Batch,
        dealt: &mut Vec<Dealt>,
    ) -> Result<Vec<Signed<Check>>, BatchError> {
        let hash = batch.hash();
        loop {
            let request = |id: &CustodianId| reshare_step::Check(Delivery::new(batch, dealt, id));
            let (mut checks, mut accused) = (Vec::new(), None);
            for (id, reply) in
                ask_each(self.cx, self.shard, &self.receivers, batch, STEP_MS_MAX, &request).await?
            {
                match reply? {
                    Ok(check) if self.is_signed(&check, &hash, &id) => checks.push(check),
                    Err(ref why @ MoveRefusal::BadParts(ref dealer)) => {
                        accused =
                            Some((Set::from([dealer.clone()]), format!("{id} reports: {why}")));
                    }
                    other => {
                        // It may have replaced its sealing key.
                        self.cx.custodians.forget_sealing_key(&id);
                        return Err(refusal(&id, other.err()));
                    }
                }
            }
            let before = transcript(dealt);
            let (liars, finding) =
                match (accused, reshare::verify(from, &self.to, &before, &checks)) {
                    (Some(accused), _) => accused,
                    (None, Ok(())) => return Ok(checks),
                    (None, Err(ref lie @ Lie::Dealer(ref liars))) => {
                        (liars.clone(), lie.to_string())
                    }
                    (None, Err(lie)) => (Set::new(), lie.to_string()),
                };
            self.report(finding.clone()).await?;
            if !may_leave_out(from, &before.dealers, &liars) {
                return Err(not_done(finding).into());
            }
            dealt.retain(|one| !liars.contains(&one.dealing.custodian));
        }
    }

    async fn store(
        &self,
        batch: Batch,
        dealt: &[Dealt],
        checks: &[Signed<Check>],
        cursor: &[u8],
        is_doubtful: bool,
    ) -> Result<SwitchBatch, BatchError> {
        let request = |id: &CustodianId| {
            reshare_step::Store(Delivery::new(&batch, dealt, id), checks.to_vec())
        };
        let (hash, transcript) = (batch.hash(), transcript(dealt));
        let (mut confirmations, mut commitments) = (Vec::new(), Vec::new());
        for (id, reply) in
            ask_each(self.cx, self.shard, &self.receivers, &batch, STORE_MS_MAX, &request).await?
        {
            match reply? {
                Ok(StoredBatch { confirmation, commitments: own })
                    if self.is_signed(&confirmation, &hash, &id)
                        && confirmation.body.transcript == transcript
                        && own.len() == batch.keys.len() =>
                {
                    confirmations.push(confirmation);
                    commitments.push(own.into_flattened().into());
                }
                other => return Err(refusal(&id, other.err())),
            }
        }
        Ok(SwitchBatch {
            move_number: self.number,
            batch,
            confirmations,
            commitments,
            cursor: cursor.to_vec(),
            is_doubtful,
        })
    }
}

fn transcript(dealt: &[Dealt]) -> Transcript {
    Transcript::of(dealt.iter().map(|one| &one.dealing))
}
