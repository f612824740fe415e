//! Decides what a request to erase shares does, and when a destroyed share counts as purged.
//!
//! `apply` carries out the plan. The leader computes it too, to answer repetitions without raft.
//!
//! A frozen custodian stores nothing of a request, and beyond the budget it only lists the request.
//! An honest home asks again, and a home that was cleaned does not repeat an attacker's requests.
//!
//! A statement destroys no key in use that was made more than a day after it. The age of the epoch
//! would be a simpler test, but a home could make future epochs look old by storing junk keys for
//! them. A statement also destroys no key that was made after its device was revoked. If that keeps
//! a deletion from finishing, the revocation wins, and the content stays hidden.

pub(crate) mod announcements;
pub(crate) mod budget;
pub(crate) mod charges;
pub(crate) mod confirmations;
pub(crate) mod frozen_periods;
pub(crate) mod holds;
pub(crate) mod kept_deletions;
pub(crate) mod pending;
pub(crate) mod pending_deletions;
pub(crate) mod remaining;
pub(crate) mod timers;

use super::rows::AcceptedErasure;
use crate::command::Erase;
use crate::state::erasure::budget::{Affordable, Charge, Payer};
use crate::state::erasure::pending::{accepted, pending};
use crate::state::rows::{ShareRow, Tombstone, TombstoneCause, VersionState};
use crate::state::standings::Standings;
use crate::state::view::{self, Held};
use crate::state::{accounts, chains, epochs, homes, memberships, moves, tables};
use holds::hold;
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::deletion::pending::kept_until_ms;
use quorate_authz::deletion::{
    Deletion, DeletionScope, ERASURE_LIFE_MS, Mandate, MandateContext, MandateRefusal,
};
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::vault::KeyKind;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeploymentId, EpochNo, HomeId, KeyId, WallMs,
};
use quorate_log::HexBytes;
use quorate_protocol::erasure::{
    Attestation, ERASE_DELAY_MS, EraseCause, EraseKey, EraseOutcome, KeptReason,
};
use quorate_protocol::peer::FreezeScope;
use std::collections::BTreeSet;

/// What to do with one key.
#[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(crate) enum EraseStep {
    /// Nothing changes.
    Answer(EraseOutcome),
    Refuse(KeptReason),
    /// No share has arrived. A tombstone refuses a late one.
    Forbid,
    Delay {
        row: ShareRow,
        until_ms: WallMs,
        charge: Option<Charge>,
    },
    Erase {
        row: ShareRow,
        successor: Option<(KeyId, ShareRow)>,
        charge: Option<Charge>,
    },
    /// The budget is used up. The erasure is listed, and the home has to ask again.
    Wait(ShareRow),
}

pub(crate) enum ValidCause {
    Statement(Box<ValidDeletion>),
    AccountsClosed { creator: AccountId },
    Expiry,
}

/// One request, with its cause verified on first use.
pub(crate) struct ErasePlan<'a> {
    custodian: &'a CustodianId,
    deployment: Option<&'a DeploymentId>,
    standings: &'a dyn Standings,
    command: &'a Erase,
    now_ms: WallMs,
    cause: Option<Result<ValidCause, KeptReason>>,
}

impl<'a> ErasePlan<'a> {
    pub(crate) fn new(
        (custodian, deployment): (&'a CustodianId, Option<&'a DeploymentId>),
        standings: &'a dyn Standings,
        command: &'a Erase,
        now_ms: WallMs,
    ) -> Self {
        Self { custodian, deployment, standings, command, now_ms, cause: None }
    }

    pub(crate) fn step(&mut self, kv: &dyn KvRead, key: &EraseKey) -> Result<EraseStep, KvError> {
        let keep = |why| Ok(EraseStep::Answer(EraseOutcome::Kept(why)));
        let c = self.command;
        if chains::home_row(kv, &c.home)?.is_none_or(|home| home.ca != c.ca) {
            return Ok(EraseStep::Refuse(KeptReason::HomeNotApproved));
        }
        let is_of_epoch =
            |row: &ShareRow| (&row.home, row.chat, row.epoch) == (&c.home, c.chat, key.epoch);
        let row = match view::share(kv, &key.key_id)? {
            Held::Tombstone(stone) if stone.cause != TombstoneCause::Moved => {
                return Ok(self.attest(key, &stone));
            }
            Held::Tombstone(Tombstone { held: Some(moved), .. })
                if (moved.chat, moved.epoch) != (c.chat, key.epoch) =>
            {
                return Ok(EraseStep::Refuse(KeptReason::OtherKey));
            }
            Held::Share(row) if is_of_epoch(&row) => Some(*row),
            Held::Share(_) => return Ok(EraseStep::Refuse(KeptReason::OtherKey)),
            Held::Nothing | Held::Tombstone(_) => None,
        };
        // The home may be breached, so nothing is stored. An honest home asks again after the thaw.
        if is_frozen(kv, &c.chat)? {
            return keep(KeptReason::Frozen);
        }
        let Some(row) = row else {
            return match self.permit(kv, key)? {
                Err(why @ (KeptReason::Pending { .. } | KeptReason::Unannounced)) => keep(why),
                cause => Ok(cause.map_or_else(EraseStep::Refuse, |_| EraseStep::Forbid)),
            };
        };
        let delayed_until = pending(kv, &key.key_id)?.map(|pending| pending.due_ms);
        if delayed_until.or(row.expires_ms).is_some_and(|at| at <= self.now_ms) {
            let erase = Ok(EraseStep::Erase { row, successor: None, charge: None });
            return blocked(kv, &c.chat, self.now_ms)?.map_or(erase, keep);
        }
        let times_ms = (made_ms(key.key_id, row.stored_ms), self.now_ms);
        let (payer, ends_epoch) = match self.permit(kv, key)? {
            // Neither is an attack: this custodian's clock may be a little behind the home's.
            Ok(ValidCause::Expiry) | Err(KeptReason::NoCause) => return keep(KeptReason::NoCause),
            Err(why @ (KeptReason::Cancelled | KeptReason::Pending { .. })) => return keep(why),
            // The announcement may have arrived here later than at the others.
            Err(why @ KeptReason::Unannounced) => return keep(why),
            Err(why) => return Ok(EraseStep::Refuse(why)),
            Ok(ValidCause::AccountsClosed { creator }) => (Payer::creator(*creator), true),
            Ok(ValidCause::Statement(valid)) => {
                if let Some(why) = valid.predates(kv, key.key_id, &row)? {
                    return Ok(EraseStep::Refuse(KeptReason::Statement(why)));
                }
                let d = valid.mandate.deletion();
                (Payer::signer(d, valid.revoked_ms.is_some(), times_ms), d.what.ends_epochs())
            }
        };
        let end = |row: &ShareRow| row.expires_ms.unwrap_or(WallMs::MAX);
        let mut successor = None;
        if let Some(id) = key.successor.filter(|id| !ends_epoch && *id != key.key_id)
            && let Held::Share(next) = view::share(kv, &id)?
            && is_of_epoch(&next)
            // A key that is about to be destroyed replaces nothing.
            && end(&next) >= end(&row)
            && pending(kv, &id)?.is_none()
        {
            if end(&next) > end(&row) {
                return Ok(EraseStep::Refuse(KeptReason::SuccessorExpiresLater));
            }
            successor = Some((id, *next));
        }
        // New keys are split among the new custodians, so no successor would ever arrive here.
        let is_replaced_elsewhere = key.successor.is_some_and(|id| id != key.key_id)
            && moves::is_leaving(kv, self.custodian, &row)?;
        let is_at_once = ends_epoch || successor.is_some() || is_replaced_elsewhere;
        if let Some(until_ms) = delayed_until.filter(|_| !is_at_once) {
            let why = blocked(kv, &c.chat, self.now_ms)?;
            return keep(why.unwrap_or(KeptReason::Delayed { until_ms }));
        }
        let due_ms = end(&row).min(self.now_ms + if is_at_once { 0 } else { ERASE_DELAY_MS });
        // A scheduled erasure has been paid for, and an expiry costs nothing.
        let is_paid = delayed_until.is_some_and(|at_ms| at_ms < end(&row));
        let affordable = match is_paid || due_ms == end(&row) {
            true => Affordable::Yes(None),
            false => Charge::check(kv, &row, payer, (due_ms, self.now_ms))?,
        };
        Ok(match affordable {
            Affordable::Yes(charge) if is_at_once => EraseStep::Erase { row, successor, charge },
            Affordable::Yes(charge) => EraseStep::Delay { row, until_ms: due_ms, charge },
            Affordable::No { is_marked: true }
                if accepted(kv, &key.key_id, self.now_ms)?
                    .is_some_and(|known| !known.needs_renewal(self.now_ms)) =>
            {
                EraseStep::Answer(EraseOutcome::Kept(KeptReason::Budget))
            }
            Affordable::No { .. } => EraseStep::Wait(row),
        })
    }

    /// Builds an attestation. The leader sets `purged` and `remaining`, and signs it.
    fn attest(&self, key: &EraseKey, stone: &Tombstone) -> EraseStep {
        let (chat, epoch) = (self.command.chat, key.epoch);
        if stone.held.as_ref().is_some_and(|share| (share.chat, share.epoch) != (chat, epoch)) {
            return EraseStep::Refuse(KeptReason::OtherKey);
        }
        EraseStep::Answer(EraseOutcome::Destroyed(Attestation {
            custodian: self.custodian.clone(),
            chat,
            epoch,
            key_id: key.key_id,
            policy: stone.held.as_ref().map(|share| share.policy),
            earlier: stone.held.iter().flat_map(|share| share.earlier.clone()).collect(),
            dealt_into: stone.held.iter().flat_map(|s| s.dealt_into.keys().copied()).collect(),
            entry: stone.entry,
            time_ms: stone.time_ms,
            purged: false,
            remaining: Default::default(),
            signature: HexBytes([0; 64]),
        }))
    }

    /// Returns the request's cause if it is valid and covers the key's epoch.
    fn permit(
        &mut self,
        kv: &dyn KvRead,
        key: &EraseKey,
    ) -> Result<Result<&ValidCause, KeptReason>, KvError> {
        let cause = match (self.cause.take(), &self.command.cause) {
            (Some(known), _) => known,
            (None, EraseCause::Statement(s)) => {
                let shown = (self.deployment, &self.command.home, self.now_ms);
                verify_deletion(kv, self.standings, shown, s)?
                    .map(|valid| ValidCause::Statement(Box::new(valid)))
                    .map_err(KeptReason::Statement)
            }
            (None, EraseCause::AccountsClosed) => {
                verify_orphan(kv, &self.command.chat, self.now_ms)?
            }
            (None, EraseCause::Expiry) => Ok(ValidCause::Expiry),
        };
        let cause = self.cause.insert(cause).as_ref().map_err(|why| *why);
        if let Ok(ValidCause::Statement(valid)) = cause {
            let ValidDeletion { mandate, from_epoch, .. } = &**valid;
            if let Err(why) = mandate.decide_destruction(*from_epoch, &self.command.chat, key.epoch)
            {
                return Ok(Err(KeptReason::Statement(why)));
            }
            if let Some(why) = outdated(kv, mandate, &key.key_id, self.now_ms)? {
                return Ok(Err(why));
            }
            if announcements::is_unannounced(kv, mandate, self.now_ms)? {
                return Ok(Err(KeptReason::Unannounced));
            }
            if let Some(why) = pending_deletions::obstacle(kv, mandate, self.now_ms)? {
                return Ok(Err(why));
            }
        }
        Ok(cause)
    }
}

/// Checks that a chat has ended, because its members have left or closed their accounts.
pub(crate) fn verify_orphan(
    kv: &dyn KvRead,
    chat: &ChatId,
    now_ms: WallMs,
) -> Result<Result<ValidCause, KeptReason>, KvError> {
    let is_orphaned = accounts::chat_is_orphaned(kv, chat)?;
    let until_ms = kept_until_ms(tables::LAST_REMOVAL.get(kv, chat)?, now_ms);
    Ok(match chains::creator(kv, chat)?.filter(|_| is_orphaned) {
        None => Err(KeptReason::NoCause),
        Some(_) if until_ms.is_some() => Err(KeptReason::Pending { until_ms }),
        Some(creator) => Ok(ValidCause::AccountsClosed { creator }),
    })
}

/// Returns why a statement is too old for a key: its age, or a cancellation after it was signed.
///
/// It does not age during a freeze, or while the home keeps asking for an accepted erasure.
fn outdated(
    kv: &dyn KvRead,
    mandate: &Mandate,
    id: &KeyId,
    now_ms: WallMs,
) -> Result<Option<KeptReason>, KvError> {
    let (d, mut asked_ms) = (mandate.deletion(), now_ms);
    if let Some(accepted) = AcceptedErasure::load(kv, id)? {
        match accepted.cancelled_ms(kv)? {
            None if accepted.has_lapsed(kv, now_ms)? => {}
            None => asked_ms = accepted.since_ms,
            // The cancelled statement may be dated ahead.
            Some(at_ms) if d.at_ms <= at_ms || accepted.statement == Some(mandate.id()) => {
                return Ok(Some(KeptReason::Cancelled));
            }
            Some(_) => {}
        }
    }
    let age_ms = frozen_periods::unfrozen_ms(kv, &d.chat, (d.at_ms, asked_ms))?;
    Ok((age_ms >= ERASURE_LIFE_MS).then_some(KeptReason::Statement(MandateRefusal::HorizonOver)))
}

/// A deletion statement whose signer has, or had at its date, the right to it.
pub(crate) struct ValidDeletion {
    pub(crate) mandate: Mandate,
    /// The first epoch whose keys it may destroy.
    from_epoch: EpochNo,
    /// When the signing device was revoked.
    revoked_ms: Option<WallMs>,
}

impl ValidDeletion {
    /// Returns why the statement is older than a key allows.
    fn predates(
        &self,
        kv: &dyn KvRead,
        id: KeyId,
        row: &ShareRow,
    ) -> Result<Option<MandateRefusal>, KvError> {
        // The thief of a revoked device can choose any date before the revocation.
        if self.revoked_ms.is_some_and(|at_ms| at_ms < made_ms(id, row.stored_ms)) {
            return Ok(Some(MandateRefusal::DeviceRevoked));
        }
        Ok(is_too_new(kv, id, row, self.mandate.deletion())?.then_some(MandateRefusal::HorizonOver))
    }
}

/// Checks a statement by the rights that its signer has now, or had at its date.
///
/// The caller checks its age.
pub(crate) fn verify_deletion(
    kv: &dyn KvRead,
    standings: &dyn Standings,
    (deployment, home, now_ms): (Option<&DeploymentId>, &HomeId, WallMs),
    statement: &Envelope,
) -> Result<Result<ValidDeletion, MandateRefusal>, KvError> {
    let (mandate, deployment) = match (Mandate::read(statement), deployment) {
        (Ok(mandate), Some(deployment)) => (mandate, deployment),
        (read, _) => return Ok(Err(read.err().unwrap_or(MandateRefusal::OtherDeployment))),
    };
    let d = mandate.deletion();
    let (mut device, mut revoked_ms) =
        (standings.device(kv, &d.account, &d.device, d.at_ms)?, None);
    if device.live().is_none()
        && let Some(account) = chains::account(kv, &d.account)?
    {
        device = account.device_then(&d.device, d.at_ms);
        // A statement that arrived before its account closed is not backdated.
        if kept_deletions::kept_rights(kv, &mandate)?.is_none() {
            revoked_ms = account.revoked.get(&d.device).map(|revoked| revoked.revoked_ms);
        }
    }
    let kind = chains::chat(kv, &d.chat)?.map(|chat| chat.kind).unwrap_or_default();
    let wrote_from = memberships::wrote_from(kv, (&d.account, &d.chat))?;
    let decide = |member| mandate.decide_author(kind, member, wrote_from);
    let then = memberships::former_role(kv, (&d.account, &d.chat), d.at_ms)?.map(decide);
    let from_epoch = match (decide(standings.member(kv, &d.chat, &d.account)?), then) {
        (Ok(now), Some(Ok(then))) => Ok(now.min(then)),
        (Err(MandateRefusal::NotMember | MandateRefusal::RoleMissing), Some(then)) => then,
        (now, _) => now,
    };
    let valid = mandate.decide_signer(&MandateContext { deployment, home, device, now_ms });
    Ok(valid.and(from_epoch).map(|from_epoch| ValidDeletion { mandate, from_epoch, revoked_ms }))
}

/// Returns when a key was made. Its share may arrive much later, or in a move.
fn made_ms(id: KeyId, stored_ms: WallMs) -> WallMs {
    id.made_ms().min(stored_ms)
}

/// Whether a key was made after the last moment at which a home records this statement.
///
/// A device signs the epochs that its home plans, and cannot tell whether they exist yet.
fn is_too_new(kv: &dyn KvRead, id: KeyId, row: &ShareRow, d: &Deletion) -> Result<bool, KvError> {
    let last_ms = d.recordable_until_ms().saturating_add(STATEMENT_AHEAD_MS_MAX);
    let is_new = |id, stored_ms| made_ms(id, stored_ms) > last_ms;
    // A key of the named round can be split much later, for example after a freeze.
    let is_named = row.epoch.content().is_some_and(|epoch| d.reach(epoch, &row.terms).is_ok());
    if d.what == DeletionScope::Chat {
        // Its date alone would let a thief backdate it to a time when the chat was not guarded.
        let at_ms = made_ms(id, row.stored_ms).saturating_sub(last_ms - d.at_ms);
        return Ok(d.at_ms < at_ms && !announcements::was_allowed(kv, d, at_ms, WallMs::MAX)?);
    }
    if is_named || !is_new(id, row.stored_ms) {
        return Ok(false);
    }
    // A slow replacement of an older key may leave new keys that were never used, or that only a
    // lost cluster used. A home can store an old junk key in advance, so the key in use stays safe.
    let is_in_use = row.released && row.stored_ms >= homes::taken_over_ms(kv, &row.home)?;
    let epoch = row.epoch..=row.epoch;
    let oldest = epochs::scan(kv, (&row.home, &row.chat), epoch, 1, false)?;
    Ok(is_in_use || oldest.iter().all(|first| is_new(first.key, first.stored_ms)))
}

pub(crate) fn is_frozen(kv: &dyn KvRead, chat: &ChatId) -> Result<bool, KvError> {
    Ok(view::is_all_frozen(kv)? || view::has_freeze(kv, &FreezeScope::Chat(*chat))?)
}

/// Returns for how long a statement of this date has not aged. During a freeze, none expires.
pub(crate) fn frozen_ms(
    kv: &dyn KvRead,
    chat: &ChatId,
    (at_ms, now_ms): (WallMs, WallMs),
) -> Result<u64, KvError> {
    let age_ms = match is_frozen(kv, chat)? {
        true => 0,
        false => frozen_periods::unfrozen_ms(kv, chat, (at_ms, now_ms))?,
    };
    Ok(now_ms.saturating_sub(at_ms).saturating_sub(age_ms))
}

/// Returns why no share of `chat` may be destroyed now.
pub(crate) fn blocked(
    kv: &dyn KvRead,
    chat: &ChatId,
    now_ms: WallMs,
) -> Result<Option<KeptReason>, KvError> {
    if let Some(until_ms) = hold(kv, chat, now_ms)? {
        return Ok(Some(KeptReason::Held { until_ms }));
    }
    Ok(is_frozen(kv, chat)?.then_some(KeptReason::Frozen))
}

/// Returns the log index before which destroyed shares are purged.
///
/// Raft logs, snapshots and the home's outbox keep encrypted copies of a share. They are useless
/// once every key version that was in use before its destruction is gone. `in_vaults` lists the
/// versions that any node still stores.
pub fn purged_before(
    kv: &dyn KvRead,
    in_vaults: &BTreeSet<(KeyKind, u32)>,
) -> Result<u64, KvError> {
    let mut first = u64::MAX;
    for kind in [KeyKind::Wrapping, KeyKind::Sealing] {
        for (version, row) in view::versions(kv, kind)? {
            if row.state != VersionState::Dropped || in_vaults.contains(&(kind, version)) {
                first = first.min(row.used_from.unwrap_or(first));
            }
        }
    }
    Ok(first)
}
