//! A key's split as a reader needs it, and what to try next if its shares have moved.
//!
//! A reader tries the generation in the key's row, then the row's fallback, and then each later
//! generation that custodians claim to hold. Only the key's check value says which one is right.
//!
//! After a restore, several generations can have a quorum, and a custodian can lie about what it
//! holds. So claims only put the generations in order. The newest can be wrong, and the oldest can
//! be half destroyed. If a move had several to choose from, all shares stay until a read has opened
//! the new ones.

use crate::context::Context;
use crate::error::{Result, not_done};
use quorate_core::crypto::subkeys;
use quorate_core::policy::Policy;
use quorate_core::sharing;
use quorate_core::types::{ChatId, CustodianId, DataKey, EpochNo, KeyEpoch, PolicyId};
use quorate_home::backup::compare::blocks;
use quorate_home::moves::decide::HeldSplit;
use quorate_home::moves::state::{describe, live_split, missed_policies_at};
use quorate_home::quorum::{NoQuorum, Quorum, WantedKey};
use quorate_home::rows::{EpochRow, LeafRow, LeafState, MoveMark, SplitRow};
use quorate_protocol::peer::{KeyRef, Refusal};
use quorate_protocol::reshare::{Generation, MovedKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Sets of custodians that are tried when shares fit their commitments, but not the key.
const QUORUMS_MAX: usize = 8;
/// Collections for one generation. A limit for all together could end before the right one.
const ROUNDS_MAX: usize = 16;

type Set = BTreeSet<CustodianId>;

/// A key to collect.
pub struct KeySplit {
    pub key: KeyRef,
    pub epoch: KeyEpoch,
    pub policy: Arc<Policy>,
    pub generation: Generation,
    /// The custodians that may be asked. Empty means all.
    pub only: Set,
    /// The log entry of each custodian's answer.
    pub entries: BTreeMap<CustodianId, u64>,
    /// The custodians to which the home has yet to deliver their shares.
    pub undelivered: Set,
    commitments: BTreeMap<CustodianId, [u8; 32]>,
    check: [u8; 32],
    /// The key as the shard's row described it.
    stored: MovedKey,
    mark: MoveMark,
    former_policies: BTreeSet<PolicyId>,
    fallback: Option<SplitRow>,
    /// The untried generations that custodians hold, the best last. `None` until they are asked.
    found: Option<Vec<HeldSplit>>,
    /// The collections that were made for this generation.
    rounds: usize,
    /// Sets whose shares combined to a wrong key.
    wrong: Vec<Set>,
    /// Custodians that gave no share while another set was tried.
    failed: Set,
}

/// A content key that is not leased. Dropping it wipes it.
pub struct UnleasedKey {
    pub epoch: EpochNo,
    pub data_key: DataKey,
    /// Custodian and log entry of each share.
    pub releases: Vec<(CustodianId, u64)>,
}

fn commitments(leaves: Vec<LeafRow>) -> BTreeMap<CustodianId, [u8; 32]> {
    leaves.into_iter().map(|leaf| (leaf.custodian, leaf.commitment)).collect()
}

impl KeySplit {
    pub fn load(cx: &Context, key: KeyRef) -> Result<Self> {
        let (epoch, row) = cx.shard(&key.chat).epoch_of(&key)?;
        Self::of(cx, key.chat, KeyEpoch::Content(epoch), row)
    }

    pub fn of(cx: &Context, chat: ChatId, epoch: KeyEpoch, row: EpochRow) -> Result<Self> {
        let (only, entries, wrong, failed) = Default::default();
        let undelivered = row
            .leaves
            .iter()
            .filter(|leaf| matches!(leaf.state, LeafState::Pending | LeafState::Expired));
        Ok(Self {
            key: KeyRef { chat, key_id: row.key_id },
            epoch,
            policy: cx.known_policy(cx.shard(&chat), &row.policy)?,
            generation: row.history.generation,
            stored: describe(chat, epoch, &row),
            undelivered: undelivered.map(|leaf| leaf.custodian.clone()).collect(),
            commitments: commitments(row.leaves),
            check: row.check,
            mark: row.history.mark,
            former_policies: row.history.former_policies,
            fallback: row.history.fallback.filter(|old| old.generation < row.history.generation),
            found: None,
            rounds: 0,
            only,
            entries,
            wrong,
            failed,
        })
    }

    pub(super) fn wanted(&self) -> WantedKey {
        let asked = if self.wrong.is_empty() { None } else { self.next_quorum() };
        let (asked, mut commitments) =
            (asked.as_ref().unwrap_or(&self.only), self.commitments.clone());
        commitments.retain(|custodian, _| asked.is_empty() || asked.contains(custodian));
        WantedKey { key: self.key, policy: self.policy.clone(), commitments }
    }

    /// Picks the untried set that overlaps least with the wrong ones.
    fn next_quorum(&self) -> Option<Set> {
        let mut sets = self.policy.what_would_suffice(&Set::new(), &self.failed);
        sets.retain(|set| {
            set.iter().all(|c| self.commitments.contains_key(c))
                && (self.only.is_empty() || set.is_subset(&self.only))
                && !self.wrong.contains(set)
        });
        let overlap =
            |set: &Set| self.wrong.iter().map(|w| w.intersection(set).count()).sum::<usize>();
        sets.into_iter().min_by_key(overlap).filter(|_| self.wrong.len() < QUORUMS_MAX)
    }

    fn data_key(&self, quorum: &Quorum) -> Result<DataKey> {
        let shares: Vec<_> = quorum.shares.iter().map(|(c, s)| (c.clone(), s)).collect();
        let data_key = sharing::combine(self.policy.structure(), &shares)
            .map_err(|e| not_done(format!("the shares do not combine: {e}")))?;
        if !subkeys::key_check_holds(&data_key, &self.check) {
            let why = if self.generation == 0 {
                "the home's state is damaged"
            } else {
                "a custodian lied about a moved share"
            };
            return Err(
                not_done(format!("key {} fails its check: {why}", self.key.key_id)).without_retry()
            );
        }
        Ok(data_key)
    }

    /// Returns the epoch of a content key, and fails for any other key.
    pub fn content_epoch(&self) -> Result<EpochNo> {
        self.epoch
            .content()
            .ok_or_else(|| not_done(format!("key {} is not a content key", self.key.key_id)))
    }

    /// Combines the shares of a key of any purpose, and checks the result.
    pub async fn open(&self, cx: &Context, quorum: &Quorum) -> Result<DataKey> {
        let data_key = self.data_key(quorum)?;
        // A freeze that arrived meanwhile overrides any grant, order or mandate.
        cx.wait_usable(&self.policy, &self.key.chat).await?;
        Ok(data_key)
    }

    /// Like [`Self::open`], for a content key.
    pub async fn combine(&self, cx: &Context, quorum: &Quorum) -> Result<UnleasedKey> {
        let (epoch, data_key) = (self.content_epoch()?, self.open(cx, quorum).await?);
        let releases =
            quorum.shares.iter().filter_map(|(c, _)| Some((c.clone(), *self.entries.get(c)?)));
        Ok(UnleasedKey { epoch, data_key, releases: releases.collect() })
    }

    /// Changes to other shares if `result` does not open the key and they might. Returns whether it did.
    pub(super) async fn try_other_shares(
        &mut self,
        cx: &Context,
        result: &Result<Quorum, NoQuorum>,
    ) -> Result<bool> {
        self.rounds += 1;
        match result {
            Ok(quorum) => {
                let set = quorum.shares.iter().map(|(custodian, _)| custodian.clone()).collect();
                // Only after a move are the commitments the custodians' own claims.
                if self.generation == 0 || self.data_key(quorum).is_ok() {
                    self.note_opened(cx, &set);
                    return Ok(false);
                }
                self.wrong.push(set);
            }
            Err(e) if self.wrong.is_empty() => return self.follow_move(cx, e).await,
            Err(e) => {
                let refusers = e.refused.iter().map(|(custodian, _)| custodian);
                self.failed.extend(refusers.chain(&e.lied).chain(&e.unreachable).cloned());
            }
        }
        if self.rounds < ROUNDS_MAX && self.next_quorum().is_some() {
            return Ok(true);
        }
        match self.fallback.take() {
            Some(old) => self.change_to(cx, old.policy, old.generation, commitments(old.leaves)),
            None => self.try_next_found(cx).await,
        }
    }

    /// Finds the generation that replaced this one: in the shard's row, or else at the custodians.
    async fn follow_move(&mut self, cx: &Context, e: &NoQuorum) -> Result<bool> {
        let shard = cx.shard(&self.key.chat);
        // A key that a legal hold preserves has no live row.
        let row = shard.view(|kv| live_split(kv, &self.stored))?;
        if let Some(row) = row.filter(|row| row.history.generation != self.stored.generation) {
            let (only, rounds) = (self.only.clone(), self.rounds);
            *self = Self { only, rounds, ..Self::of(cx, self.key.chat, self.epoch, row)? };
            return Ok(rounds < ROUNDS_MAX);
        }
        let (lacking, denying): (Vec<_>, Vec<_>) =
            e.refused.iter().partition(|(_, why)| *why == Refusal::NotHeld);
        let is_denied = blocks(&self.policy, &denying.iter().map(|(id, _)| id.clone()).collect());
        let may_be_elsewhere = match self.found {
            // One liar can spoil a generation that few hold. But a blocking set's refusal is final.
            Some(_) => !is_denied,
            None => {
                // After a restore, the row's custodians may be switched off because they were replaced.
                let made_ms = self.key.key_id.made_ms();
                let missed = shard.view(|kv| missed_policies_at(kv, self.mark, made_ms))?;
                !lacking.is_empty()
                    || !missed.is_empty() && !is_denied
                    || !self.policy.satisfied_by(&cx.transport.custodians().into_keys().collect())
            }
        };
        Ok(may_be_elsewhere && self.try_next_found(cx).await?)
    }

    /// Changes to the next generation that custodians hold, and that the row does not name.
    async fn try_next_found(&mut self, cx: &Context) -> Result<bool> {
        if self.found.is_none() {
            let after = MovedKey { generation: self.generation, ..self.stored };
            let shard = cx.shard(&self.key.chat);
            let found = cx.newer_splits(shard, &[after], &self.former_policies).await?.pop();
            let untried = found
                .unwrap_or_default()
                .usable
                .into_iter()
                .filter(|s| s.generation != self.stored.generation);
            self.found = Some(untried.rev().collect());
        }
        let Some(next) = self.found.as_mut().and_then(Vec::pop) else { return Ok(false) };
        self.change_to(cx, next.policy, next.generation, next.commitments)
    }

    fn change_to(
        &mut self,
        cx: &Context,
        policy: PolicyId,
        generation: Generation,
        commitments: BTreeMap<CustodianId, [u8; 32]>,
    ) -> Result<bool> {
        self.policy = cx.known_policy(cx.shard(&self.key.chat), &policy)?;
        (self.generation, self.commitments) = (generation, commitments);
        (self.rounds, self.wrong, self.failed) = Default::default();
        Ok(true)
    }

    fn note_opened(&self, cx: &Context, honest: &Set) {
        let suspects = self.wrong.iter().map(|set| set - honest).filter(|set| set.len() == 1);
        Set::from_iter(suspects.flatten()).iter().for_each(|liar| cx.custodians.blame(liar));
        let mut notes = cx.move_notes[cx.shard(&self.key.chat).number as usize].lock();
        if self.generation < self.stored.generation {
            notes.disproven.add(self.stored, self.generation);
            notes.first_read.raise();
        } else if self.fallback.is_some() && self.generation == self.stored.generation {
            notes.proven.add(self.stored, self.generation);
            notes.first_read.raise();
        }
        if notes.since.is_some() {
            notes.in_use.add(self.stored, self.generation);
        }
    }
}
