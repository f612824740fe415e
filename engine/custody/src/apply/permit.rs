//! Delays approved permissions until other custodians have cosigned their log entry.
//!
//! [`waiting`](mod@crate::state::log::waiting) lists which actions wait, and why.

use super::decisions::{ActionResult, conclude, impossible};
use super::officers::freeze_scope;
use super::{Draft, Run};
use crate::command::reply::Effect;
use crate::state::log::waiting::{WAITING_MAX, WaitsFor, outdates, waiting, waits_for, witnesses};
use crate::state::log::witness::lost;
use crate::state::rows::WaitingRow;
use crate::state::{tables, view};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::officers::{
    Action, ErasureScope, Proposal, ProposalId, ProposalOutcome, REPLACE_WITNESSES_MS, Roster,
    is_permission, revokes,
};
use quorate_core::types::WallMs;
use quorate_core::types::kv::KvError;
use quorate_log::{DisclosedKind, Entry, EntryRandomness, Event, HexBytes, OfficersStatement};
use std::collections::BTreeMap;

/// A permission that was signed before more decisions than this has to be signed again.
const LATER_DECISIONS_MAX: usize = 1_024;

/// Names the action's subject in the deciding entry. The entry of its effect does not repeat it.
fn record_subject(draft: &mut Draft<'_>, act: &Action) {
    if let Some(account) = act.budget_account() {
        draft.open(DisclosedKind::Account, account.0);
    }
    match act {
        Action::Thaw { scope } => draft.officers().scope = Some(draft.scope(&freeze_scope(scope))),
        Action::Hold { chat } | Action::EndHold { chat } => {
            draft.officers().change = Some(act.name().into());
            draft.chat(chat);
        }
        Action::CancelErasures { scope } => {
            draft.officers().change = Some(act.name().into());
            match scope {
                ErasureScope::Home(home) => draft.entry.home = Some(home.clone()),
                ErasureScope::Chat(chat) => _ = draft.chat(chat),
            }
        }
        Action::ApproveHome { home, .. }
        | Action::WithdrawHome { home }
        | Action::SetErasureBudget { home, .. } => draft.entry.home = Some(home.clone()),
        _ => {}
    }
}

impl Run<'_> {
    /// Refuses a permission that would undo something which happened after it was proposed.
    ///
    /// Operators carry signed proposals, and auditors read them. Without this check, they could use
    /// one that was held back, or that a rollback made this custodian forget.
    pub(super) fn require_no_later_restriction(
        &self,
        proposal: &Proposal,
        roster: &Roster,
    ) -> ActionResult<()> {
        let reopens = matches!(proposal.act, Action::AcceptCheckpoint { .. });
        // It names the log's time instead, by which every recent event seems to be later.
        let sets_time = matches!(proposal.act, Action::SetTimeBack { .. });
        if sets_time || !reopens && !is_permission(&proposal.act, roster) {
            return Ok(());
        }
        // This custodian's clock may be ahead of the officer's.
        let since_ms = proposal.signed_ms.saturating_add(STATEMENT_AHEAD_MS_MAX);
        let next = match proposal.act {
            Action::AcceptCharter(_) => "ask the home for a new revision (`quorate setup revise`)",
            _ => "propose it again if it still applies",
        };
        let outdated =
            |event: &str| Err(impossible(format!("{event} after this was proposed; {next}")));
        if lost(self.kv)?.is_some_and(|lost| lost.noticed_ms >= since_ms) {
            return outdated("this custodian lost a part of its log");
        }
        if let Action::Thaw { scope } = &proposal.act {
            let (scope, freezes) = (freeze_scope(scope), view::freezes(self.kv)?);
            if freezes.iter().any(|(frozen, row)| *frozen == scope && row.newest_ms >= since_ms) {
                return outdated("the scope was frozen");
            }
        }
        let later = tables::DECIDED.all().from(since_ms).keys(self.kv, LATER_DECISIONS_MAX)?;
        if later.len() == LATER_DECISIONS_MAX {
            return outdated("the officers made many other decisions");
        }
        for (_, id) in later {
            let state = view::proposal(self.kv, &id)?;
            let decided = state.and_then(|state| state.proposal().ok());
            if decided.is_none_or(|decided| outdates(&decided.act, &proposal.act)) {
                return outdated("the officers decided otherwise");
            }
        }
        Ok(())
    }

    /// Carries out an approved action now or, if it is a permission, once this entry is cosigned.
    pub(super) fn permit(
        &mut self,
        draft: &mut Draft<'_>,
        roster: &Roster,
        Proposal { act, signed_ms, .. }: &Proposal,
        proposal: ProposalId,
    ) -> ActionResult {
        self.check_action(draft, roster, act)?;
        record_subject(draft, act);
        if !is_permission(act, roster) {
            self.record_withdrawal(act, draft.time_ms())?;
            self.cancel_waiting(|_, waiting| revokes(act, waiting))?;
            return self.perform(draft, roster, act, *signed_ms);
        }
        let in_effect = match act {
            Action::Thaw { scope } => {
                !crate::state::view::has_freeze(self.kv, &freeze_scope(scope))?
            }
            Action::ApproveAuthority { record } => {
                tables::AUTHORITY.contains(self.kv, &record.id)?
            }
            _ => false,
        };
        if in_effect {
            return Ok(Effect::Unchanged);
        }
        let mut witnesses = match (waits_for(self.kv)?, act) {
            (WaitsFor::Witnesses(witnesses), _) => witnesses,
            // Only a cosignature gives the new time.
            (_, Action::SetTimeBack { .. }) => witnesses(self.kv)?,
            _ => return self.perform(draft, roster, act, *signed_ms),
        };
        let text = serde_json::to_string(act).map_err(|e| KvError(e.to_string()))?;
        let (all, time_ms) = (waiting(self.kv)?, draft.time_ms());
        let overdue = |(_, row): &(u64, WaitingRow)| {
            row.act == text && row.time_ms.saturating_add(REPLACE_WITNESSES_MS) <= time_ms
        };
        if matches!(act, Action::ApproveCustodians { .. }) && all.iter().any(overdue) {
            // The custodians that should have cosigned it are gone.
            let effect = self.perform(draft, roster, act, *signed_ms)?;
            self.perform_cosigned(draft.randomness, time_ms)?;
            return Ok(effect);
        }
        if let Action::AcceptCharter(revision) = act
            && self.repeats_overdue_custodians(revision, time_ms)?
        {
            // Only the witnesses change now. The rest of the revision waits for the new ones.
            self.cancel_waiting(|_, waiting| matches!(waiting, Action::AcceptCharter(_)))?;
            self.perform(draft, roster, &revision.approve_custodians(), *signed_ms)?;
            if let WaitsFor::Witnesses(new) = waits_for(self.kv)? {
                witnesses = new;
            }
        } else if all.len() >= WAITING_MAX {
            return Err(impossible(format!(
                "{WAITING_MAX} permissions wait for cosignatures already"
            )));
        }
        let row = WaitingRow { act: text, proposal, time_ms };
        tables::WAITING.put(self.kv, draft.entry.index, &row)?;
        Ok(Effect::Waits { needed: witnesses.needed, of: witnesses.seen.len() })
    }

    /// Cancels the matching waiting permissions, and returns whether there were any.
    pub(super) fn cancel_waiting(
        &mut self,
        matches: impl Fn(ProposalId, &Action) -> bool,
    ) -> Result<bool, KvError> {
        let mut any = false;
        for (entry, row) in waiting(self.kv)? {
            if matches(row.proposal, &row.act()?) {
                any = true;
                self.end_waiting(entry, row.proposal, ProposalOutcome::Failed)?;
            }
        }
        Ok(any)
    }

    pub(super) fn revokes_waiting(&self, act: &Action) -> Result<bool, KvError> {
        waiting(self.kv)?.iter().try_fold(false, |any, (_, row)| {
            Ok(any
                || match row.act()? {
                    Action::AcceptCharter(revision) => {
                        revision.parts().iter().any(|part| revokes(act, part))
                    }
                    waiting => revokes(act, &waiting),
                })
        })
    }

    /// Carries out the waiting permissions that have enough cosignatures, oldest first.
    pub(super) fn perform_cosigned(
        &mut self,
        randomness: &EntryRandomness,
        time_ms: WallMs,
    ) -> Result<(), KvError> {
        for (entry, row) in waiting(self.kv)? {
            // Read it each time: a permission may change who has to cosign the next one.
            if !waits_for(self.kv)?.saw(entry) {
                break;
            }
            let act = row.act()?;
            if matches!(act, Action::SetTimeBack { .. }) {
                continue;
            }
            // This draft is never appended. Its index is the deciding entry's, which rows refer to.
            let event = Event::OfficerDecision(OfficersStatement::default());
            let mut draft = self.draft(randomness, entry, time_ms, event);
            let result = self.current_roster().and_then(|roster| {
                let signed_ms = self.check_approvals(&row.proposal, &roster)?;
                self.check_action(&mut draft, &roster, &act)?;
                self.perform(&mut draft, &roster, &act, signed_ms)
            });
            let outcome = match conclude(&mut draft, result)? {
                Effect::Refused { .. } => ProposalOutcome::Failed,
                _ => ProposalOutcome::Carried,
            };
            let (proposal, action) = (HexBytes(row.proposal.0), act.name().into());
            let event = Event::PermissionEffective { proposal, action };
            self.ended_waits.push((event, draft.entry.refused));
            self.end_waiting(entry, row.proposal, outcome)?;
        }
        Ok(())
    }

    /// Appends an entry for each permission that the last command has carried out, or has tried to.
    pub(super) fn log_ended_waits(&mut self, randomness: &EntryRandomness) -> Result<(), KvError> {
        for (event, refused) in std::mem::take(&mut self.ended_waits) {
            let (index, time_ms) = (self.log.size(), self.log.time_for(self.clock_ms));
            let randomness = randomness.for_entry(index);
            let refused = refused.as_deref().map(super::shortened);
            let entry = Entry { refused, ..self.draft(&randomness, index, time_ms, event).entry };
            self.log.append(self.kv, &entry, &[])?;
        }
        Ok(())
    }

    /// Counts the approvals again: officers may have left, or the quorum may have risen.
    ///
    /// Returns the proposal's date.
    pub(super) fn check_approvals(&self, id: &ProposalId, roster: &Roster) -> ActionResult<WallMs> {
        match view::proposal(self.kv, id)? {
            Some(state) if state.has_quorum(roster)? => Ok(state.proposal()?.signed_ms),
            _ => Err(impossible("the officers who approved it are no longer a quorum")),
        }
    }

    pub(super) fn end_waiting(
        &mut self,
        entry: u64,
        id: ProposalId,
        outcome: ProposalOutcome,
    ) -> Result<(), KvError> {
        tables::WAITING.delete(self.kv, entry)?;
        let Some(mut state) = view::proposal(self.kv, &id)? else { return Ok(()) };
        state.outcome = outcome;
        tables::PROPOSAL.put(self.kv, id, &state)
    }

    /// Starts a log entry.
    pub(super) fn draft<'b>(
        &self,
        randomness: &'b EntryRandomness,
        index: u64,
        time_ms: WallMs,
        event: Event,
    ) -> Draft<'b> {
        let custodian = self.custody.custodian.clone();
        Draft {
            entry: Entry::new(custodian, index, time_ms, event, randomness.blinding),
            randomness,
            chats: BTreeMap::new(),
            disclosed_fields: Vec::new(),
        }
    }
}
