//! Decides which shares may move. The leader asks before it computes, and `apply` asks again.
//!
//! A share is dealt or received only if all of this holds:
//!
//! - The officers' approval of the move is in force. A refresh needs only an approved policy.
//! - The key is not destroyed, expired or due for erasure, and its chat is not frozen.
//! - If the key is held here, the request names it with the same home, chat, epoch, terms and expiry.
//! - A received generation is not older than any that is held here, or that has moved away.
//!
//! If one key of a batch fails, the whole batch is refused.
//!
//! New custodians check the set of dealers before they store anything. A check at the retirement
//! would come too late: a refresh of wrong shares has spare dealers who all agree, and it retires
//! every older generation.

pub(crate) mod held_retirements;
pub(crate) mod inherited_freezes;

use crate::state::erasure::pending::pending;
use crate::state::erasure::remaining::precedes_erasure;
use crate::state::erasure::timers::has_erasure_begun;
use crate::state::log::waiting::{WaitsFor, waiting, waits_for};
use crate::state::rows::{MoveApproval, ShareRow, TombstoneCause};
use crate::state::tables;
use crate::state::view::{self, Held};
use quorate_authz::officers::Action;
use quorate_core::policy::Policy;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, HomeId, PolicyId, WallMs};
use quorate_protocol::limits::UNFINISHED_MOVES_MAX;
use quorate_protocol::peer::KeyRef;
use quorate_protocol::reshare::{
    Batch, GENERATIONS_MAX, Generation, Holding, Holdings, KeyRefusal, MoveRefusal, MovedKey,
};
use std::collections::{BTreeMap, BTreeSet};

/// Generations are times. Without this limit, a home could use up all larger numbers.
const GENERATION_AHEAD_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Ends a step of a move early.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error(transparent)]
    Refused(#[from] MoveRefusal),
    #[error(transparent)]
    Store(#[from] KvError),
}

/// The old and the new policy of a move.
#[derive(Clone, Debug)]
pub struct Route {
    pub from: Policy,
    pub to: Policy,
}

/// Returns the end of the officers' approval of a move. A refresh needs only the policy's.
fn approved_until(
    kv: &dyn KvRead,
    from: &PolicyId,
    to: &PolicyId,
) -> Result<Option<WallMs>, KvError> {
    if from == to {
        return Ok(tables::POLICY.contains(kv, to)?.then_some(WallMs::MAX));
    }
    Ok(tables::MOVE.get(kv, (from, to))?.map(|approval| approval.end_ms))
}

/// Returns each approved move with its old policy, also after the approval has ended.
pub(crate) fn approvals(kv: &dyn KvRead) -> Result<Vec<(PolicyId, MoveApproval)>, KvError> {
    let found = tables::MOVE.all().rows(kv, view::LIST_MAX)?;
    Ok(found.into_iter().map(|((from, _), approval)| (from, approval)).collect())
}

/// Returns whether the officers approved a move away from `policy` that lasts beyond `at_ms`.
pub fn is_source(kv: &dyn KvRead, policy: &PolicyId, at_ms: WallMs) -> Result<bool, KvError> {
    Ok(approvals(kv)?.iter().any(|(from, approval)| from == policy && at_ms < approval.end_ms))
}

/// Returns the homes that have moved keys away from `policy` since it was last approved.
///
/// They may store no new share under it. The custodians of the old policy no longer get each
/// statement, so they could not enforce a timer or a deletion for such a key. A late share of an
/// older key is refused too, because a home can backdate a key id; a repair delivers that share.
pub(crate) fn homes_that_left(
    kv: &dyn KvRead,
    policy: &PolicyId,
) -> Result<BTreeSet<HomeId>, KvError> {
    let approved_in = view::approved_policy(kv, policy)?.map_or(0, |row| row.entry);
    let later = approvals(kv)?
        .into_iter()
        .filter(|(from, approval)| from == policy && approval.entry > approved_in);
    Ok(later.flat_map(|(_, approval)| approval.used_by).collect())
}

/// Returns whether a home has moved keys from `policy` to another one that is approved here.
///
/// The officers have entrusted all keys of `policy` to the custodians of the new one. A move
/// approves its new policy again, so the newest policy is never superseded.
pub fn is_superseded(kv: &dyn KvRead, policy: &PolicyId) -> Result<bool, KvError> {
    let approved_in = view::approved_policy(kv, policy)?.map_or(0, |row| row.entry);
    for ((_, to), approval) in tables::MOVE.under(policy).rows(kv, view::LIST_MAX)? {
        let is_used = approval.entry > approved_in && !approval.used_by.is_empty();
        if is_used && tables::POLICY.contains(kv, to)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the officers approved a move that takes this share's key away from `custodian`.
///
/// The approval may have ended, because a hold or an outage can keep an old share for longer.
pub(crate) fn is_leaving(
    kv: &dyn KvRead,
    custodian: &CustodianId,
    row: &ShareRow,
) -> Result<bool, KvError> {
    Ok(approvals(kv)?.iter().any(|(from, approval)| {
        !approval.receivers.contains(custodian)
            && row.stored_ms < approval.end_ms
            && row.generations().any(|share| share.policy == *from)
    }))
}

/// Returns the log index after the newest statement of any account or chat.
pub(crate) fn chains_end(kv: &dyn KvRead) -> Result<u64, KvError> {
    Ok(tables::CHANGED.all().reverse().first(kv)?.map_or(0, |(entry, _)| entry + 1))
}

pub(crate) fn is_same_key(row: &ShareRow, home: &HomeId, key: &MovedKey) -> bool {
    (&row.home, row.chat, row.epoch, row.origin) == (home, key.chat, key.epoch, key.origin)
        && row.terms == key.terms
}

/// Returns the refusal for a step whose permission is decided, and waits for cosignatures.
fn uncosigned(
    kv: &dyn KvRead,
    permits: impl Fn(&Action) -> bool,
) -> Result<Option<MoveRefusal>, KvError> {
    for (entry, row) in waiting(kv)? {
        let is_decided = match row.act()? {
            Action::AcceptCharter(revision) => revision.parts().iter().any(&permits),
            act => permits(&act),
        };
        if is_decided && let WaitsFor::Witnesses(witnesses) = waits_for(kv)? {
            return Ok(Some(MoveRefusal::Uncosigned { missing: witnesses.missing(entry) }));
        }
    }
    Ok(None)
}

impl Route {
    /// Parses two canonical policies.
    pub fn parse(from: &[u8], to: &[u8]) -> Result<Self, MoveRefusal> {
        let parse = |p| Policy::from_canonical(p).map_err(|e| MoveRefusal::Invalid(e.to_string()));
        Ok(Self { from: parse(from)?, to: parse(to)? })
    }

    pub fn require_approval(&self, kv: &dyn KvRead, at_ms: WallMs) -> Result<(), MoveError> {
        match approved_until(kv, &self.from.id(), &self.to.id())? {
            Some(end_ms) if at_ms < end_ms => Ok(()),
            _ => {
                let (old, new) = (self.from.id(), hex::encode(self.to.canonical()));
                let approves = |act: &Action| match act {
                    Action::ApproveMove { from, canonical, .. } => {
                        (*from, canonical) == (old, &new)
                    }
                    Action::ApprovePolicy { canonical, .. } => {
                        self.from == self.to && *canonical == new
                    }
                    _ => false,
                };
                Err(uncosigned(kv, approves)?.unwrap_or(MoveRefusal::NotApproved).into())
            }
        }
    }

    /// Refuses dealers who cannot expose liars, unless all the others are declared lost.
    ///
    /// The home chooses the dealers, and could leave out honest ones. Not even a failed check
    /// excuses a dealer, because two liars can make it name an honest one.
    /// Dealers who do not satisfy the old policy pass here: nobody can use their parts.
    pub fn require_dealers(
        &self,
        kv: &dyn KvRead,
        dealers: &BTreeSet<CustodianId>,
        at_ms: WallMs,
    ) -> Result<(), MoveError> {
        if !self.from.satisfied_by(dealers) || self.from.exposes_liars(dealers) {
            return Ok(());
        }
        let (policy, absent) = (self.from.id(), &self.from.custodians() - dealers);
        let declared = tables::DECLARED_LOST.get(kv, policy)?;
        let lost = declared.filter(|row| at_ms < row.end_ms).unwrap_or_default().custodians;
        if absent.is_subset(&lost) {
            return Ok(());
        }
        let declares = |act: &Action| {
            matches!(act, Action::DeclareLost { policy: of, custodians }
                if of.is_none_or(|of| of == policy) && absent.is_subset(custodians))
        };
        if let Some(waits) = uncosigned(kv, declares)? {
            return Err(waits.into());
        }
        let declare = &(&absent | &lost) & &self.from.custodians();
        Err(MoveRefusal::NotDeclaredLost { policy, custodians: declare }.into())
    }

    /// Refuses a repair for a custodian that the officers declared lost: a thief may run it.
    pub(crate) fn require_not_lost(
        &self,
        kv: &dyn KvRead,
        id: &CustodianId,
        at_ms: WallMs,
    ) -> Result<(), MoveError> {
        let declared = tables::DECLARED_LOST.get(kv, self.from.id())?;
        if declared.is_some_and(|row| at_ms < row.end_ms && row.custodians.contains(id)) {
            return Err(MoveRefusal::Invalid(format!("the officers declared {id} lost")).into());
        }
        Ok(())
    }

    /// Whether this move may destroy a share under `policy`: that of an earlier or failed move.
    ///
    /// Otherwise the custodians of a weak policy could "refresh" any key into garbage.
    pub(crate) fn replaces(&self, kv: &dyn KvRead, policy: &PolicyId) -> Result<bool, KvError> {
        let (from, to) = (&self.from.id(), &self.to.id());
        let approved = |a, b| approved_until(kv, a, b).map(|end| end.is_some());
        Ok(policy == from
            || approved(policy, to)?
            || approved(policy, from)?
            || from != to && approved(from, policy)?)
    }

    /// Returns the entries of [`ShareRow::dealt_into`] that outlast the confirmed `generation`.
    ///
    /// A refresh needs no approval, so it must not make a dealer forget another policy.
    pub(crate) fn unfinished(
        &self,
        kv: &dyn KvRead,
        row: &ShareRow,
        generation: Generation,
    ) -> Result<BTreeMap<PolicyId, Generation>, KvError> {
        let (to, mut left) = (self.to.id(), BTreeMap::new());
        for (&policy, &dealt) in row.dealt_into.iter().filter(|(policy, _)| **policy != to) {
            let is_replaced = self.from != self.to || approved_until(kv, &policy, &to)?.is_some();
            if dealt >= generation || !is_replaced {
                left.insert(policy, dealt);
            }
        }
        Ok(left)
    }

    /// Returns the generation of each key that this custodian would deal.
    pub(crate) fn dealt(
        &self,
        kv: &dyn KvRead,
        batch: &Batch,
        now_ms: WallMs,
    ) -> Result<Vec<ShareRow>, MoveError> {
        self.each_key(kv, batch, now_ms, |key, held| {
            let Held::Share(row) = held else { return Err(KeyRefusal::NotHeld) };
            // An attestation has to list all targets.
            let is_full = row.dealt_into.len() >= UNFINISHED_MOVES_MAX;
            if is_full && self.from != self.to && !row.dealt_into.contains_key(&self.to.id()) {
                return Err(KeyRefusal::Conflict);
            }
            let named = |r: &ShareRow| (r.generation, r.policy) == (key.generation, self.from.id());
            row.generations().find(named).ok_or(KeyRefusal::NotHeld)
        })
    }

    /// Returns the state of each key, if this custodian would store the new generation.
    pub fn received(
        &self,
        kv: &dyn KvRead,
        batch: &Batch,
        now_ms: WallMs,
    ) -> Result<Vec<Held>, MoveError> {
        if tables::LEFT.contains(kv, ())? {
            return Err(MoveRefusal::NotApproved.into());
        }
        self.each_key(kv, batch, now_ms, |_, held| {
            let fits = match &held {
                Held::Nothing => true,
                Held::Tombstone(stone) => {
                    stone.held.as_ref().is_none_or(|gone| gone.generation < batch.generation)
                }
                Held::Share(row) => {
                    let newest = row.newer.last().map_or(row.generation, |n| n.generation);
                    newest == batch.generation
                        || newest < batch.generation && row.newer.len() + 1 < GENERATIONS_MAX
                }
            };
            fits.then_some(held).ok_or(KeyRefusal::Conflict)
        })
    }

    /// Applies the rules that dealers and receivers share, then `decide`.
    fn each_key<T>(
        &self,
        kv: &dyn KvRead,
        batch: &Batch,
        now_ms: WallMs,
        decide: impl Fn(&MovedKey, Held) -> Result<T, KeyRefusal>,
    ) -> Result<Vec<T>, MoveError> {
        self.require_approval(kv, now_ms)?;
        if batch.generation > now_ms.saturating_add(GENERATION_AHEAD_MS_MAX) {
            return Err(
                MoveRefusal::Invalid("its generation is a time in the future".into()).into()
            );
        }
        let frozen = view::frozen_among(kv, batch.keys.iter().map(|key| key.chat))?;
        let any_pending = tables::PENDING.all().any(kv)?;
        let (mut out, mut refused) = (Vec::new(), BTreeMap::new());
        for key in &batch.keys {
            let is_due = key.expires_ms.is_some_and(|at| at <= now_ms)
                || any_pending && pending(kv, &key.key_id)?.is_some()
                || has_erasure_begun(kv, &key.chat)?;
            let is_late = batch.is_repair()
                && precedes_erasure(kv, (&batch.home, &key.chat, key.epoch), &key.key_id)?;
            let result = match view::share(kv, &key.key_id)? {
                _ if is_due => Err(KeyRefusal::Destroyed),
                // An attestation has listed the keys that remain of this epoch.
                Held::Nothing if is_late => Err(KeyRefusal::Destroyed),
                Held::Tombstone(stone) if stone.cause != TombstoneCause::Moved => {
                    Err(KeyRefusal::Destroyed)
                }
                Held::Share(row)
                    if !is_same_key(&row, &batch.home, key) || row.expires_ms != key.expires_ms =>
                {
                    Err(KeyRefusal::Conflict)
                }
                _ if frozen.contains(&key.chat) => Err(KeyRefusal::Frozen),
                held => decide(key, held),
            };
            match result {
                Ok(value) => out.push(value),
                Err(why) => _ = refused.insert(key.key_id, why),
            }
        }
        MoveRefusal::if_any(refused)?;
        Ok(out)
    }
}

/// Lists the generations that this custodian holds of a home's keys.
pub fn holdings(kv: &dyn KvRead, home: &HomeId, asked: &[KeyRef]) -> Result<Holdings, KvError> {
    let holding = |key: &KeyRef| {
        Ok(match view::share(kv, &key.key_id)? {
            Held::Share(row) if (&row.home, row.chat) == (home, key.chat) => Some(Holding {
                origin: row.origin,
                shares: row.generations().map(|r| (r.generation, r.policy, r.commitment)).collect(),
            }),
            _ => None,
        })
    };
    Ok(Holdings { keys: asked.iter().map(holding).collect::<Result<_, KvError>>()? })
}
