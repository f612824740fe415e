//! Records the steps that move shares: dealing, storing a new generation, retiring older ones.
//!
//! ```text
//! old custodian:  share ─ deal ─▶ share ─ retire ─▶ only newer generations, or a tombstone `Moved`
//! new custodian:  nothing ─ store ─▶ share of the new generation
//! ```
//!
//! - Dealing and storing destroy nothing, so a move can stop after either.
//! - A stored generation never changes: storing it from other dealings is refused.
//! - Retiring keeps the shares of a frozen or held chat. A custodian that stays also keeps them if it
//!   lacks the new generation.
//! - `Moved` is the only tombstone that a share can replace, and only one of a later generation.
//!
//! The leader has verified the other custodians' signatures. `apply` checks the state again.
//!
//! A dealer records the new policy with each share, and attests it at a deletion. Attesting all
//! approved moves would save that write, but an unused approval would then block proofs.

use super::{Draft, Run, planted};
use crate::command::reply::Effect;
use crate::command::{
    FREEZES_MAX, InheritFreeze, Move, MoveStep, MovedShare, NewerShare, PeerFreezes,
};
use crate::state::erasure::{frozen_periods, holds};
use crate::state::moves::held_retirements::{remember_held, take_held};
use crate::state::moves::inherited_freezes::{Reports, stored_report};
use crate::state::moves::{MoveError, Route, chains_end, is_same_key, is_source};
use crate::state::rows::{
    DestroyedShare, FreezeKind, FreezeOrigin, FreezeReport, FreezeRow, ShareRow, Tombstone,
    TombstoneCause,
};
use crate::state::view::{self, Held};
use crate::state::{epochs, tables};
use quorate_authz::budget::MOVE_BUDGET;
use quorate_authz::orders::StoredEpoch;
use quorate_core::crypto::vault::KeyKind;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::KvError;
use quorate_core::types::{CustodianId, HomeId, KeyId, PolicyId, WallMs};
use quorate_log::{Event, HexBytes, InheritedFreeze, KeyOutcome, MoveBatch};
use quorate_protocol::peer::FreezeScope;
use quorate_protocol::reshare::{Batch, Generation, KeyRefusal, MoveRefusal, MovedKey};
use std::collections::{BTreeMap, BTreeSet};

fn step_event(c: &Move, route: &Route) -> Event {
    let batch = MoveBatch {
        hash: HexBytes(c.batch.hash()),
        generation: c.batch.generation,
        from: route.from.id(),
        to: route.to.id(),
    };
    match &c.step {
        MoveStep::Deal(to) => {
            let sealed_to = to.iter().map(|(id, key)| (id.clone(), HexBytes(*key))).collect();
            Event::MoveDeal { batch, absent: None, sealed_to }
        }
        MoveStep::RepairParts(absent, key) => {
            let sealed_to = [(absent.clone(), HexBytes(*key))].into();
            Event::MoveDeal { batch, absent: Some(absent.clone()), sealed_to }
        }
        MoveStep::Store { version, .. } => Event::MoveStore { batch, version: *version },
        MoveStep::Retire { confirmed, .. } => {
            Event::MoveRetire { batch, confirmed: confirmed.clone() }
        }
        MoveStep::Refuse(_) => Event::MoveRefused { batch },
    }
}

impl Run<'_> {
    pub(super) fn move_shares(
        &mut self,
        draft: &mut Draft<'_>,
        c: &Move,
    ) -> Result<Effect, KvError> {
        match self.move_step(draft, c) {
            Ok(effect) => Ok(effect),
            Err(MoveError::Store(e)) => Err(e),
            Err(MoveError::Refused(why)) => {
                draft.refuse(why.to_string());
                Ok(Effect::NotMoved(why))
            }
        }
    }

    pub(super) fn store_peer_freezes(&mut self, c: &PeerFreezes) -> Result<Effect, KvError> {
        let known = stored_report(self.kv, &c.peer)?.unwrap_or_default().scopes;
        let scopes = (&(&known - &c.thawed) | &c.frozen).into_iter().take(FREEZES_MAX).collect();
        let report = FreezeReport { policies: c.policies.clone(), scopes };
        tables::PEER_FREEZES.put(self.kv, &c.peer, &report).map(|()| Effect::Done)
    }

    /// Ends the operators' freeze, and an inherited one unless the old custodians still cause it.
    pub(super) fn thaw(&mut self, scope: &FreezeScope, now_ms: WallMs) -> Result<(), KvError> {
        self.end_freeze(FreezeKind::Own, scope, now_ms)?;
        if tables::FREEZE.contains(self.kv, (FreezeKind::Inherited, scope))?
            && Reports::load(self.kv, &self.custody.custodian, now_ms)?.blocked(scope).is_none()
        {
            self.end_freeze(FreezeKind::Inherited, scope, now_ms)?;
        }
        Ok(())
    }

    fn end_freeze(
        &mut self,
        kind: FreezeKind,
        scope: &FreezeScope,
        now_ms: WallMs,
    ) -> Result<(), KvError> {
        if let Some(row) = tables::FREEZE.get(self.kv, (kind, scope))? {
            frozen_periods::record(self.kv, scope, (row.time_ms, now_ms))?;
        }
        tables::FREEZE.delete(self.kv, (kind, scope))
    }

    pub(super) fn inherit_freeze(
        &mut self,
        draft: &mut Draft<'_>,
        c: &InheritFreeze,
    ) -> Result<Effect, KvError> {
        let names = Vec::from_iter(c.by.iter().map(CustodianId::as_str)).join(", ");
        let event = if c.is_frozen { Event::MoveFreeze } else { Event::MoveThaw };
        let (scope, reported_by) = (draft.scope(&c.scope), c.by.iter().cloned().collect());
        draft.record(event(InheritedFreeze { scope, from_policy: c.from, reported_by }));
        let kind = FreezeKind::Inherited;
        if !c.is_frozen {
            return self.end_freeze(kind, &c.scope, draft.time_ms()).map(|()| Effect::Done);
        }
        if !is_source(self.kv, &c.from, draft.time_ms())? {
            return Ok(draft.refuse("no move from this policy is approved"));
        }
        let row = FreezeRow {
            entry: draft.entry.index,
            time_ms: draft.time_ms(),
            newest_ms: draft.time_ms(),
            origin: FreezeOrigin::Move { from: c.from },
            reason: format!("inherited in a move from {names}; it ends when enough of them thaw"),
        };
        tables::FREEZE.put(self.kv, (kind, c.scope), &row).map(|()| Effect::Done)
    }

    fn move_step(&mut self, draft: &mut Draft<'_>, c: &Move) -> Result<Effect, MoveError> {
        let batch = &c.batch;
        draft.entry.home = Some(batch.home.clone());
        let route = Route::parse(&batch.from, &batch.to)?;
        draft.record(step_event(c, &route));
        if self.refuse_unapproved_home(draft, (&batch.home, &c.ca))? {
            // What a home asked for under a former CA is not carried out.
            take_held(self.kv, batch)?;
            return Err(MoveRefusal::NotApproved.into());
        }
        if let Some(refused) = self.spend(draft, MOVE_BUDGET, 1)? {
            return Ok(refused);
        }
        match &c.step {
            MoveStep::Refuse(why) => Err(why.clone().into()),
            MoveStep::Deal(_) => self.deal(draft, &route, batch),
            MoveStep::RepairParts(absent, _) => {
                route.require_not_lost(self.kv, absent, draft.time_ms())?;
                self.deal(draft, &route, batch)
            }
            MoveStep::Store { version, shares } => {
                self.receive(draft, &route, batch, *version, shares)
            }
            MoveStep::Retire { keep, dealers, .. } => {
                let reason = "the dealers had no redundancy; the home reports a first read";
                draft.entry.reason =
                    (route.from.margin_of(dealers) < Some(1)).then(|| reason.to_owned());
                let waited = take_held(self.kv, batch)?;
                // Officers may have withdrawn their declaration during a hold.
                route.require_dealers(self.kv, dealers, 0)?;
                let effect = self.retire(draft, &route, batch, keep)?;
                if let Effect::Retired(kept) = &effect {
                    remember_held(self.kv, (draft.entry.index, c), kept, &waited)?;
                }
                Ok(effect)
            }
        }
    }

    fn deal(
        &mut self,
        draft: &mut Draft<'_>,
        route: &Route,
        batch: &Batch,
    ) -> Result<Effect, MoveError> {
        let shares = route.dealt(self.kv, batch, draft.time_ms())?;
        let target = (route.from != route.to).then(|| route.to.id());
        for key in &batch.keys {
            draft.key(&key.chat, key.key_id, KeyOutcome::Dealt, None);
            if let Some(policy) = target
                && let Held::Share(mut row) = view::share(self.kv, &key.key_id)?
            {
                let newest = row.dealt_into.entry(policy).or_default();
                *newest = batch.generation.max(*newest);
                tables::SHARE.put(self.kv, key.key_id, &row)?;
            }
            planted::destroy_too_early(self, draft, &key.key_id)?;
        }
        let dealt =
            |ShareRow { version, commitment, wrapped, epoch_ms: stored_ms, transcript, .. }| {
                (version, MovedShare { transcript, commitment, wrapped, stored_ms })
            };
        Ok(Effect::Dealt {
            shares: shares.into_iter().map(dealt).collect(),
            chains_end: chains_end(self.kv)?,
        })
    }

    fn receive(
        &mut self,
        draft: &mut Draft<'_>,
        route: &Route,
        batch: &Batch,
        version: u32,
        shares: &[MovedShare],
    ) -> Result<Effect, MoveError> {
        let current = view::version_in_use(self.kv, KeyKind::Wrapping)?;
        if current != Some(version) {
            draft.refuse("the wrapping version is not in use");
            return Ok(Effect::WrapAgain { current });
        }
        let (generation, policy) = (batch.generation, route.to.id());
        let (mut new, mut conflicts) = (Vec::new(), BTreeMap::new());
        let held = route.received(self.kv, batch, draft.time_ms())?;
        for ((key, share), held) in batch.keys.iter().zip(shares).zip(held) {
            let stored = match &held {
                Held::Share(row) => row.generations().find(|r| r.generation == generation),
                _ => None,
            };
            match stored {
                None => new.push((key, share, held)),
                Some(row) if row.transcript == share.transcript => {}
                Some(_) => _ = conflicts.insert(key.key_id, KeyRefusal::Conflict),
            }
        }
        MoveRefusal::if_any(conflicts)?;
        let mut indexed = Vec::new();
        for (key, share, held) in new {
            let MovedKey { chat, epoch, terms, key_id, expires_ms, origin, .. } = *key;
            let MovedShare { transcript, commitment, wrapped, stored_ms } = share.clone();
            let (stored_ms, home) = (stored_ms.min(draft.time_ms()), batch.home.clone());
            draft.key(&chat, key_id, KeyOutcome::Received, None);
            let row = if let Held::Share(mut row) = held {
                row.newer.push(NewerShare {
                    transcript,
                    generation,
                    policy,
                    commitment,
                    version,
                    wrapped,
                });
                ShareRow { released: true, ..*row }
            } else {
                let line = draft.last_key();
                (line.epoch, line.due_ms, line.stored_ms) =
                    (Some(epoch), expires_ms, Some(stored_ms));
                line.terms = Some(terms);
                self.admit_key(&home, key, &held)?;
                self.count_key(&home, policy, 1);
                indexed.push((chat, StoredEpoch { epoch, stored_ms, key: key_id }));
                let (released, newer) = (true, Vec::new());
                let dealt_into = match &held {
                    Held::Tombstone(Tombstone { held: Some(gone), .. }) => gone.dealt_into.clone(),
                    _ => BTreeMap::new(),
                };
                ShareRow {
                    home,
                    chat,
                    epoch,
                    policy,
                    commitment,
                    version,
                    wrapped,
                    stored_ms: draft.time_ms(),
                    epoch_ms: stored_ms,
                    transcript,
                    expires_ms,
                    released,
                    origin,
                    generation,
                    newer,
                    dealt_into,
                    terms,
                }
            };
            tables::SHARE.put(self.kv, key_id, &row)?;
            *self.live.entry(version).or_default() += 1;
        }
        epochs::insert(self.kv, &batch.home, &indexed)?;
        Ok(Effect::Received(shares.iter().map(|share| share.commitment).collect()))
    }

    /// Schedules the expiry of a key that is new here, and forgets that it once moved away.
    fn admit_key(&mut self, home: &HomeId, key: &MovedKey, held: &Held) -> Result<(), KvError> {
        if matches!(held, Held::Tombstone(_)) {
            tables::TOMBSTONE.delete(self.kv, key.key_id)?;
            epochs::remove(self.kv, (home, &key.chat), key.epoch, &key.key_id)?;
        }
        key.expires_ms.map_or(Ok(()), |at| tables::EXPIRY.insert(self.kv, (at, key.key_id)))
    }

    fn retire(
        &mut self,
        draft: &mut Draft<'_>,
        route: &Route,
        batch: &Batch,
        keep: &BTreeSet<KeyId>,
    ) -> Result<Effect, MoveError> {
        // A first read may come long after the approval has ended.
        route.require_approval(self.kv, 0)?;
        self.end_old_policy(route, &batch.home)?;
        let frozen = view::frozen_among(self.kv, batch.keys.iter().map(|key| key.chat))?;
        let stays = route.to.identities().contains_key(&self.custody.custodian);
        let mut kept = BTreeMap::new();
        for key in &batch.keys {
            let why = match view::share(self.kv, &key.key_id)? {
                Held::Tombstone(_) => None,
                Held::Nothing => self.leave(draft, route, batch, key, [].into()).map(|()| None)?,
                Held::Share(row) if row.generation >= batch.generation => None,
                _ if keep.contains(&key.key_id) => Some(KeyRefusal::Kept),
                Held::Share(row) if !is_same_key(&row, &batch.home, key) => {
                    Some(KeyRefusal::Conflict)
                }
                _ if frozen.contains(&key.chat) => Some(KeyRefusal::Frozen),
                _ if holds::hold(self.kv, &key.chat, draft.time_ms())?.is_some() => {
                    Some(KeyRefusal::Held)
                }
                // A rollback has taken the share that this custodian confirmed.
                Held::Share(row)
                    if stays && row.newer.iter().all(|n| n.generation != batch.generation) =>
                {
                    Some(KeyRefusal::NotHeld)
                }
                Held::Share(row) => self.retire_key(draft, route, batch, key, &row)?,
            };
            kept.extend(why.map(|why| (key.key_id, why)));
        }
        Ok(Effect::Retired(kept))
    }

    /// Refuses the home's new keys under the old policy from now on. A refresh ends nothing.
    fn end_old_policy(&mut self, route: &Route, home: &HomeId) -> Result<(), KvError> {
        if route.from != route.to
            && let Some(mut approval) =
                tables::MOVE.get(self.kv, (route.from.id(), route.to.id()))?
            && approval.used_by.insert(home.clone())
        {
            tables::MOVE.put(self.kv, (route.from.id(), route.to.id()), &approval)?;
        }
        Ok(())
    }

    fn retire_key(
        &mut self,
        draft: &mut Draft<'_>,
        route: &Route,
        batch: &Batch,
        key: &MovedKey,
        row: &ShareRow,
    ) -> Result<Option<KeyRefusal>, KvError> {
        let (old, new): (Vec<_>, Vec<_>) =
            row.generations().partition(|r| r.generation < batch.generation);
        for share in &old {
            if !route.replaces(self.kv, &share.policy)? {
                return Ok(Some(KeyRefusal::Conflict));
            }
        }
        let outcome = if new.is_empty() { KeyOutcome::MovedAway } else { KeyOutcome::Retired };
        draft.key(&key.chat, key.key_id, outcome, None);
        if planted(Fault::OldShareKept) {
            return Ok(None);
        }
        let dealt_into = route.unfinished(self.kv, row, batch.generation)?;
        if let Some(oldest) = new.into_iter().next() {
            old.iter().for_each(|share| *self.live.entry(share.version).or_default() -= 1);
            self.count_key(&row.home, row.policy, -1);
            self.count_key(&row.home, oldest.policy, 1);
            // The home pays for the smaller row instead.
            self.remove_paid(&row.home, &tables::SHARE.key(key.key_id))?;
            let row = ShareRow { newer: row.newer[old.len()..].to_vec(), dealt_into, ..oldest };
            tables::SHARE.put(self.kv, key.key_id, &row)?;
        } else {
            self.destroy(draft, &key.key_id, Some(row), TombstoneCause::Moved)?;
            self.leave(draft, route, batch, key, dealt_into)?;
        }
        Ok(None)
    }

    /// Refuses late shares of older generations, and lets attestations name the key's new policy.
    fn leave(
        &mut self,
        draft: &Draft<'_>,
        route: &Route,
        batch: &Batch,
        key: &MovedKey,
        dealt_into: BTreeMap<PolicyId, Generation>,
    ) -> Result<(), KvError> {
        let held = Some(DestroyedShare {
            chat: key.chat,
            epoch: key.epoch,
            policy: route.to.id(),
            generation: batch.generation,
            earlier: Vec::new(),
            dealt_into,
            date_ms: key.terms.date_ms,
        });
        let (entry, time_ms) = (draft.entry.index, draft.time_ms());
        let stone = Tombstone { cause: TombstoneCause::Moved, entry, time_ms, held };
        tables::TOMBSTONE.put(self.kv, key.key_id, &stone)
    }
}
