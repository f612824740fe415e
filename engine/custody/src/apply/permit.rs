//! Permissions: decided at commit, and carried out once enough other custodians have cosigned
//! the entry that says so. Which acts those are, and why: [`waiting`](crate::waiting).

use super::officers::about;
use super::{Draft, Run};
use crate::command::reply::Effect;
use crate::state::rows;
use crate::state::view;
use crate::state::waiting::{
    Forbids, REPLACE_WITNESSES_MS, WAITING_MAX, WaitingRow, WaitsFor, lets_more, waiting, waits_for,
};
use quorate_authz::officers::{Act, ProposalId, ProposalOutcome, ThawScope};
use quorate_core::types::WallMs;
use quorate_core::types::kv::KvError;
use quorate_log::{Blinds, Entry, EntryKind};
use quorate_protocol::peer::FreezeScope;
use std::collections::BTreeMap;

/// What stands in the entry of a permission that waits.
const DECIDED: &str = "decided";

pub(super) fn thaw_scope(scope: &FreezeScope) -> ThawScope {
    match scope {
        FreezeScope::All => ThawScope::All,
        FreezeScope::Chat(chat) => ThawScope::Chat(*chat),
    }
}

fn freeze_scope(scope: &ThawScope) -> FreezeScope {
    match scope {
        ThawScope::All => FreezeScope::All,
        ThawScope::Chat(chat) => FreezeScope::Chat(*chat),
    }
}

impl Run<'_> {
    /// Has `act`, which was found possible, done now; or, if it lets more happen than before, when
    /// this entry is cosigned.
    pub(super) fn permit(
        &mut self,
        draft: &mut Draft<'_>,
        act: &Act,
        proposal: Option<ProposalId>,
    ) -> Result<Effect, KvError> {
        if !lets_more(act, view::roster(self.kv)?.as_ref()) {
            self.overrule(&Forbids::By(act))?;
            return self.perform(draft, act);
        }
        let waits = match waits_for(self.kv)? {
            WaitsFor::Witnesses(w) => w,
            WaitsFor::Nobody | WaitsFor::NothingYet => return self.perform(draft, act),
        };
        if self.so_already(act)? {
            return Ok(Effect::Unchanged);
        }
        let text = serde_json::to_string(act).map_err(|e| KvError(e.to_string()))?;
        let all = waiting(self.kv)?;
        let mut same = all.iter().filter(|(_, row)| row.act == text);
        let long = |at: WallMs| at.saturating_add(REPLACE_WITNESSES_MS) <= draft.time_ms();
        if matches!(act, Act::ApproveCustodians { .. }) && same.any(|(_, row)| long(row.time_ms)) {
            // Those who should cosign it are gone.
            let effect = self.perform(draft, act)?;
            self.act_on_cosigned(draft.blinds, draft.time_ms())?;
            return Ok(effect);
        }
        if all.len() >= WAITING_MAX {
            return Ok(
                draft.refuse(format!("{WAITING_MAX} permissions wait for cosignatures already"))
            );
        }
        draft.entry.acts.push(DECIDED.into());
        // Carrying it out leaves no entry: this one says what it is about.
        match act {
            Act::Thaw { scope } => about(draft, &freeze_scope(scope)),
            Act::ApproveHome { home, .. } => draft.entry.home = Some(home.clone()),
            Act::ApproveAuthority { record } => {
                draft.entry.identity_authority = Some(record.id.clone());
            }
            _ => {}
        }
        // What an operator says again needs no second row.
        if proposal.is_some() || !all.iter().any(|(_, row)| row.act == text) {
            let row = WaitingRow { act: text, proposal, time_ms: draft.time_ms() };
            rows::put(self.kv, &rows::waiting_key(draft.entry.index), &row)?;
        }
        Ok(Effect::Waits { needed: waits.needed, of: waits.seen.len() })
    }

    fn so_already(&self, act: &Act) -> Result<bool, KvError> {
        let Act::Thaw { scope } = act else {
            return Ok(false);
        };
        let key = rows::freeze_key(&freeze_scope(scope));
        Ok(self.kv.get(&key)?.is_none())
    }

    /// Ends the permissions that wait and that a restriction contradicts; whether there was one.
    pub(super) fn overrule(&mut self, forbids: &Forbids<'_>) -> Result<bool, KvError> {
        let mut any = false;
        for (entry, row) in waiting(self.kv)? {
            if !forbids.contradicts(&row.act()?) {
                continue;
            }
            any = true;
            self.kv.delete(&rows::waiting_key(entry))?;
            self.became(row.proposal, ProposalOutcome::Failed)?;
        }
        Ok(any)
    }

    /// Whether `act` takes away what only waits.
    pub(super) fn would_overrule(&self, act: &Act) -> Result<bool, KvError> {
        for (_, row) in waiting(self.kv)? {
            if Forbids::By(act).contradicts(&row.act()?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Ends what operators decided alone and what waits: from now on it takes officers.
    pub(super) fn forget_operators(&mut self) -> Result<(), KvError> {
        self.forget(|proposal| proposal.is_none())
    }

    /// Ends a proposal's permission that waits.
    pub(super) fn forget_proposal(&mut self, id: ProposalId) -> Result<(), KvError> {
        self.forget(|proposal| proposal == Some(id))
    }

    fn forget(&mut self, which: impl Fn(Option<ProposalId>) -> bool) -> Result<(), KvError> {
        for (entry, row) in waiting(self.kv)? {
            if which(row.proposal) {
                self.kv.delete(&rows::waiting_key(entry))?;
            }
        }
        Ok(())
    }

    /// Carries out the permissions whose entries enough others have cosigned, in their order. It
    /// leaves no entry: their own say what they are.
    pub(super) fn act_on_cosigned(
        &mut self,
        blinds: &Blinds,
        time_ms: WallMs,
    ) -> Result<(), KvError> {
        for (entry, row) in waiting(self.kv)? {
            // Each may change who has to cosign the next, or end it.
            if !waits_for(self.kv)?.saw(entry) {
                return Ok(());
            }
            if self.kv.get(&rows::waiting_key(entry))?.is_none() {
                continue;
            }
            self.kv.delete(&rows::waiting_key(entry))?;
            let act = row.act()?;
            let mut draft = self.draft(blinds, entry, time_ms, EntryKind::OfficerDecision);
            let possible = match (row.proposal, view::roster(self.kv)?) {
                (Some(_), Some(roster)) => self.possible(&mut draft, &roster, &act)?,
                _ => Ok(()),
            };
            let done = match possible {
                Ok(()) => self.perform(&mut draft, &act)?,
                Err(reason) => Effect::Refused { reason },
            };
            let outcome = match done {
                Effect::Refused { .. } => ProposalOutcome::Failed,
                _ => ProposalOutcome::Carried,
            };
            self.became(row.proposal, outcome)?;
        }
        Ok(())
    }

    fn became(
        &mut self,
        proposal: Option<ProposalId>,
        outcome: ProposalOutcome,
    ) -> Result<(), KvError> {
        let Some(id) = proposal else { return Ok(()) };
        let Some(mut state) = view::proposal(self.kv, &id)? else {
            return Ok(());
        };
        state.outcome = outcome;
        rows::put(self.kv, &rows::proposal_key(&id), &state)
    }

    /// The beginnings of an entry; one that is never appended serves to carry something out.
    pub(super) fn draft<'b>(
        &self,
        blinds: &'b Blinds,
        index: u64,
        time_ms: WallMs,
        kind: EntryKind,
    ) -> Draft<'b> {
        let custodian = self.custody.custodian.clone();
        Draft {
            entry: Entry::new(custodian, index, time_ms, kind, blinds.blinding),
            blinds,
            chats: BTreeMap::new(),
            openings: Vec::new(),
        }
    }
}
