//! What is recorded for the sake of audits: signed ones, pruned entries, and
//! the heads of homes' registers.

use super::{Draft, Run};
use crate::command::reply::Effect;
use crate::state::audits::{
    self, AuditSigned, AuditedRow, Audits, PRUNE_ENTRIES_MAX, Prune, PrunedRow, RegisterHead,
};
use crate::state::budget::REGISTER_BUDGET;
use crate::state::rows::{self, AUDITED, PRUNED};
use crate::state::{view, witness};
use quorate_authz::auditor::Auditor;
use quorate_core::types::kv::KvError;
use quorate_core::types::{LogHead, LogRoot};
use quorate_log::publish::{Checkpoint, Note, WIDTH, auditor_vkey, log_name};
use quorate_log::{HexBytes, prune};
use quorate_protocol::peer::DisclosureSeen;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

impl Run<'_> {
    pub(super) fn audits(&mut self, draft: &mut Draft<'_>, c: &Audits) -> Result<Effect, KvError> {
        match c {
            Audits::Signed(c) => self.audit_signed(draft, c),
            Audits::Prune(c) => self.prune(draft, *c),
            Audits::Register(c) => self.register_grew(draft, c),
        }
    }

    /// An auditor whom the officers admitted answers for the beginning of this log.
    fn audit_signed(&mut self, draft: &mut Draft<'_>, c: &AuditSigned) -> Result<Effect, KvError> {
        let read = Note::parse(c.note.as_bytes()).and_then(|note| {
            let head = Checkpoint::parse(note.text())?;
            Ok((note, head))
        });
        let (note, head) = match read {
            Ok(read) => read,
            Err(e) => return Ok(draft.refuse(e.to_string())),
        };
        let own = self.custody.custodian.clone();
        let deployment = self.custody.deployment.as_ref();
        if deployment.is_none_or(|d| head.origin != log_name(d, &own).as_str()) {
            return Ok(draft.refuse("the checkpoint is of another log"));
        }
        let now_ms = draft.time_ms();
        let mut admitted: Vec<Auditor> = view::auditors(self.kv)?;
        admitted.retain(|a| now_ms < a.expires_ms);
        let keys: Vec<_> = (admitted.iter()).map(|a| auditor_vkey(&a.id(), a.public.0)).collect();
        let signed = note.verify(&keys).unwrap_or_default();
        let Some(by) = signed.first().map(|s| &admitted[s.key]) else {
            return Ok(draft.refuse("no auditor whom the officers admitted signed it"));
        };
        let head = LogHead { log: own, size: head.size, root: LogRoot(head.root) };
        draft.entry.auditor = Some(by.id());
        draft.entry.reason = Some(by.name.clone());
        draft.entry.head = Some(head.clone());
        if head.size == 0 || !witness::has_head(self.kv, head.size, &head.root.0)? {
            return Ok(draft.refuse("this log has no such head"));
        }
        if audits::audited(self.kv)?.is_some_and(|a| a.head.size >= head.size) {
            return Ok(Effect::Unchanged);
        }
        let row = AuditedRow { head, auditor: by.id(), name: by.name.clone(), time_ms: now_ms };
        rows::put(self.kv, &[AUDITED], &row)?;
        Ok(Effect::Done)
    }

    /// Never past what an auditor signed for, whatever the leader thinks.
    fn prune(&mut self, draft: &mut Draft<'_>, c: Prune) -> Result<Effect, KvError> {
        draft.entry.number = Some(c.kept_from);
        draft.entry.reason = Some(format!("kept for {} days", c.keep_ms / DAY_MS));
        let Some(audit) = audits::audited(self.kv)? else {
            return Ok(draft.refuse("no auditor has signed for this log"));
        };
        draft.entry.head = Some(audit.head.clone());
        let first = audits::kept_from(self.kv)?;
        let whole = c.kept_from.is_multiple_of(u64::from(WIDTH));
        let count = c.kept_from.saturating_sub(first);
        if !whole || !(1..=PRUNE_ENTRIES_MAX).contains(&count) {
            return Ok(draft.refuse("whole bundles go, the oldest first, four at once"));
        }
        if c.kept_from > audit.head.size {
            return Ok(draft.refuse("it goes beyond what an auditor signed for"));
        }
        let newest_ms = audits::entry_time(self.kv, c.kept_from - 1)?;
        if newest_ms.saturating_add(c.keep_ms) > draft.time_ms() {
            return Ok(draft.refuse("its newest entry is younger than entries are kept"));
        }
        for index in first..c.kept_from {
            prune(self.kv, index)?;
        }
        let row = PrunedRow { kept_from: c.kept_from, time_ms: draft.time_ms(), audit };
        rows::put(self.kv, &[PRUNED], &row)?;
        Ok(Effect::Done)
    }

    /// What a home entered stands here for ever: its register can only go on from it.
    fn register_grew(
        &mut self,
        draft: &mut Draft<'_>,
        c: &RegisterHead,
    ) -> Result<Effect, KvError> {
        draft.entry.home = Some(c.home.clone());
        draft.entry.number = Some(c.head.number);
        draft.entry.statement = Some(HexBytes(c.head.hash));
        if self.turned_away(draft, (&c.home, &c.ca))? {
            let reason = draft.entry.refused.clone().unwrap_or_default();
            return Ok(Effect::Refused { reason });
        }
        let known = audits::register_row(self.kv, &c.home)?;
        let (number, hash) = known.map_or((0, [0; 32]), |k| (k.number, k.hash));
        if (c.head.number, c.head.hash) == (number, hash) {
            return Ok(Effect::Unchanged);
        }
        if number.checked_add(1) != Some(c.head.number) || c.head.previous != hash {
            return Ok(draft.refuse("it does not follow what the home entered before"));
        }
        let spent = REGISTER_BUDGET.spend(self.kv, draft.time_ms(), 1)?;
        if let Err(retry_ms) = spent {
            draft.refuse("the budget for entries of registers is spent");
            return Ok(Effect::OverBudget { retry_ms });
        }
        let row =
            DisclosureSeen { number: c.head.number, hash: c.head.hash, entry: draft.entry.index };
        rows::put(self.kv, &rows::register_key(&c.home), &row)?;
        Ok(Effect::Done)
    }
}
