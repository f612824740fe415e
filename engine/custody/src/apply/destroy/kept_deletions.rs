//! Logs a home's deletion statements for audits, and keeps them so that a restore can repeat them.
//!
//! Cancellations are treated alike. Storing a pending deletion begins its 24 hours.
//! Each statement gets one log entry, when it is first stored. Entries stay for ever, so an account
//! that exceeds its budget has its statements kept without one.
//!
//! The home names the keys that a statement must destroy, because a custodian cannot derive them: a
//! statement also names epochs whose keys an earlier edit has replaced. The entry lists these keys
//! because, after a year, the log does not say to which chat a key belongs. Without this entry, a
//! home that never asks for the erasure would leave no trace.

use crate::apply::{Draft, Run};
use crate::command::KeepDeletions;
use crate::command::reply::Effect;
use crate::state::erasure::announcements::is_unannounced;
use crate::state::erasure::charges::DAY_MS;
use crate::state::erasure::pending::accepted;
use crate::state::erasure::pending_deletions::{PERIOD_KEPT_MS, cancel, obstacle};
use crate::state::erasure::{ValidDeletion, frozen_ms, verify_deletion};
use crate::state::homes::is_foreign_chat;
use crate::state::retention::remove_listed;
use crate::state::rows::{KeptDeletion, KeptDeletionKey, PendingPeriod, PeriodKey};
use crate::state::view::{self, Held};
use crate::state::{chains, tables};
use quorate_authz::budget::{KEPT_DELETION_BUDGET, LOGGED_DELETION_BUDGET, Spender};
use quorate_authz::deletion::pending::Cancellation;
use quorate_authz::deletion::{ERASURE_LIFE_MS, Mandate};
use quorate_authz::envelope::Envelope;
use quorate_authz::evidence;
use quorate_authz::standing::MemberStanding;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{StatementHash, WallMs};
use quorate_log::{DisclosedKind, EntryRandomness, Event, HexBytes, KeyOutcome};
use quorate_protocol::backup::{DeletionCursor, HandedStatement};
use quorate_protocol::erasure::KeptReason;
use std::collections::BTreeSet;

/// The approximate size of a deletion's entry with its fields, and of each key in it.
const ENTRY_BYTES: usize = 1536;
const LINE_BYTES: usize = 80;
/// Statements, and pending deletions, that one command forgets.
const FORGOTTEN_MAX: usize = 2048;

/// Returns the bytes that a statement's entry costs.
fn cost(HandedStatement { statement, keys }: &HandedStatement) -> u64 {
    (ENTRY_BYTES + statement.payload.len() + LINE_BYTES * keys.len()) as u64
}

/// Begins the 24 hours of a valid statement that is pending, unless they have begun.
fn begin_period(kv: &mut dyn Kv, mandate: &Mandate, now_ms: WallMs) -> Result<(), KvError> {
    if obstacle(&*kv, mandate, now_ms)? != Some(KeptReason::Pending { until_ms: None }) {
        return Ok(());
    }
    let d = mandate.deletion();
    let key = PeriodKey { chat: d.chat, statement: mandate.id() };
    tables::PENDING_PERIOD_AGE.insert(kv, (now_ms + PERIOD_KEPT_MS, key))?;
    tables::PENDING_PERIOD.put(
        kv,
        key,
        &PendingPeriod { signed_ms: d.at_ms, since_ms: now_ms, is_cancelled: false },
    )
}

/// Returns the deletion that a statement cancels, if that is pending and not cancelled yet.
fn newly_cancelled(
    kv: &dyn KvRead,
    statement: &Envelope,
) -> Result<Option<StatementHash>, KvError> {
    let Ok(c) = Cancellation::read(statement) else { return Ok(None) };
    let period =
        tables::PENDING_PERIOD.get(kv, PeriodKey { chat: c.chat, statement: c.cancels })?;
    Ok(period.filter(|period| !period.is_cancelled).map(|_| c.cancels))
}

fn record_cancellation(draft: &mut Draft<'_>, statement: &Envelope) {
    let Ok(c) = Cancellation::read(statement) else { return };
    let (authority, cancels) = (HexBytes(statement.hash()), HexBytes(c.cancels.0));
    draft.record(Event::DeletionCancelled { authority, cancels });
    draft.open(DisclosedKind::Account, c.account.0);
    draft.open(DisclosedKind::Device, c.device.0);
    draft.chat(&c.chat);
    if let Some(text) = evidence::of_cancellation(statement) {
        draft.attach(statement.hash(), text);
    }
}

impl Run<'_> {
    /// Records a deletion with those of `keys` that it may destroy, and that await the home's request.
    fn record_deletion(
        &mut self,
        draft: &mut Draft<'_>,
        valid: &ValidDeletion,
        HandedStatement { keys, .. }: &HandedStatement,
    ) -> Result<(), KvError> {
        let d = valid.mandate.deletion();
        draft.record(Event::Deletion {
            what: d.what.name().into(),
            authority: HexBytes(valid.mandate.id().0),
            pending_until_ms: d.pending.then(|| d.begins_ms()),
        });
        draft.open(DisclosedKind::Account, d.account.0);
        draft.open(DisclosedKind::Device, d.device.0);
        draft.chat(&d.chat);
        draft.attach_deletion(self.kv, &valid.mandate)?;
        for id in BTreeSet::from_iter(keys) {
            if let Held::Share(row) = view::share(self.kv, id)?
                && valid.may_destroy(self.kv, *id, &row)?
                && accepted(self.kv, id, draft.time_ms())?.is_none()
            {
                draft.key(&d.chat, *id, KeyOutcome::Due, None);
                draft.last_key().due_ms = row.expires_ms;
            }
        }
        Ok(())
    }

    /// Returns the signer's status in the chat, if its device could sign the statement now.
    fn present_rights(
        &self,
        mandate: &Mandate,
        now_ms: WallMs,
    ) -> Result<Option<MemberStanding>, KvError> {
        let (d, standings) = (mandate.deletion(), &self.custody.standings);
        let device = standings.device(&*self.kv, &d.account, &d.device, now_ms)?;
        let member = standings.member(&*self.kv, &d.chat, &d.account)?;
        let kind = chains::chat(&*self.kv, &d.chat)?.map(|chat| chat.kind).unwrap_or_default();
        let may_sign = device.live().is_some() && mandate.decide_member(kind, member).is_ok();
        Ok(may_sign.then_some(member))
    }

    /// Skips invalid statements, so that a home cannot make a restore delete what nobody deleted.
    pub(in crate::apply) fn keep_deletions(
        &mut self,
        c: &KeepDeletions,
        randomness: &EntryRandomness,
        now_ms: WallMs,
    ) -> Result<Effect, KvError> {
        let home = Spender::Home(c.home.clone());
        let all = if c.only_cancels() { 0 } else { c.statements.iter().map(cost).sum() };
        if let Err(retry_ms) = KEPT_DELETION_BUDGET.spend_for(self.kv, &home, now_ms, all)? {
            return Ok(Effect::OverBudget { retry_ms });
        }
        let (standings, deployment) = (&*self.custody.standings, self.custody.deployment.as_ref());
        let mut kept = Vec::new();
        for handed @ HandedStatement { statement, .. } in &c.statements {
            let place = DeletionCursor::of(statement);
            if matches!(&place, Some((chat, _)) if is_foreign_chat(self.kv, &c.home, chat)?) {
                kept.push(false);
                continue;
            }
            let shown = (deployment, &c.home, now_ms);
            let deletion = verify_deletion(self.kv, standings, shown, statement)?.ok();
            let cancelled = newly_cancelled(self.kv, statement)?;
            let is_valid = match &deletion {
                Some(valid) if is_unannounced(self.kv, &valid.mandate, now_ms)? => false,
                Some(valid) => {
                    begin_period(self.kv, &valid.mandate, now_ms)?;
                    !valid.exceeds_history(self.kv, now_ms)?
                }
                None => cancel(self.kv, standings, shown, statement)?,
            };
            let place = place.filter(|(_, at)| is_valid && now_ms < at.at_ms + ERASURE_LIFE_MS);
            kept.push(place.is_some());
            let Some((chat, at)) = place else { continue };
            let key = KeptDeletionKey::new(&c.home, &chat, at);
            // A deletion pays for one cancellation, and a restore needs no more.
            let is_cancelled_again = deletion.is_none() && cancelled.is_none();
            if is_cancelled_again || tables::KEPT_DELETION.contains(self.kv, &key)? {
                continue;
            }
            let rights = match &deletion {
                Some(valid) => self.present_rights(&valid.mandate, now_ms)?,
                None => None,
            };
            let row =
                KeptDeletion { statement: statement.clone(), rights, log_size: self.log.size() };
            tables::KEPT_DELETION_AGE.insert(self.kv, (at.at_ms + ERASURE_LIFE_MS, &key))?;
            tables::KEPT_DELETION.put(self.kv, key, &row)?;
            let is_logged = match &deletion {
                Some(valid) => {
                    let signer = Spender::Account(valid.mandate.deletion().account);
                    LOGGED_DELETION_BUDGET
                        .spend_for(self.kv, &signer, now_ms, cost(handed))?
                        .is_ok()
                }
                // It needs no budget: without its entry, audits would report the home.
                None => cancelled.map_or(Ok(false), |id| tables::EVIDENCE.contains(self.kv, id))?,
            };
            if !is_logged {
                continue;
            }
            let randomness = randomness.for_entry(self.log.size());
            let mut draft = self.draft(&randomness, self.log.size(), now_ms, Event::Invalid {});
            draft.entry.home = Some(c.home.clone());
            match &deletion {
                Some(valid) => self.record_deletion(&mut draft, valid, handed)?,
                None => record_cancellation(&mut draft, statement),
            }
            self.log.append(self.kv, &draft.entry, &draft.disclosed_fields)?;
        }
        Ok(Effect::DeletionsKept(kept))
    }

    pub(in crate::apply) fn forget_deletions(&mut self, now_ms: WallMs) -> Result<Effect, KvError> {
        let expired = tables::KEPT_DELETION_AGE.all().before::<WallMs>(now_ms);
        for listed in expired.keys(self.kv, FORGOTTEN_MAX)? {
            let key = &listed.1;
            self.remove_paid(&key.home, &tables::KEPT_DELETION_AGE.key(&listed))?;
            let end_ms =
                key.at_ms + ERASURE_LIFE_MS + frozen_ms(self.kv, &key.chat, (key.at_ms, now_ms))?;
            if now_ms < end_ms {
                // The end of a freeze that is in force is not known yet.
                tables::KEPT_DELETION_AGE.insert(self.kv, (end_ms.min(now_ms + DAY_MS), key))?;
            } else {
                self.remove_paid(&key.home, &tables::KEPT_DELETION.key(key))?;
            }
        }
        let periods = (tables::PENDING_PERIOD, tables::PENDING_PERIOD_AGE);
        remove_listed(self.kv, periods, now_ms, FORGOTTEN_MAX)?;
        Ok(Effect::Done)
    }
}
