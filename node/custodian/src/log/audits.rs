//! What is recorded here for the sake of audits: that an auditor signed for the
//! log, what is pruned after that, and what homes say they disclosed of metadata.
//!
//! Whatever would change nothing is answered without a proposal: an entry for
//! each repetition would fill the log that it is about.

use crate::consensus::internal::{Ask, Told, ask};
use crate::consensus::{SubmitError, view};
use crate::requests::service::{Answered, busy, invalid};
use crate::{Custodian, ms};
use quorate_authz::Authorised;
use quorate_custody::{AuditSigned, AuditedRow, Audits, Command, Effect, PrunedRow, RegisterHead};
use quorate_http::audit::{AuditError, AuditResult};
use quorate_log::publish::{Checkpoint, Note};
use quorate_protocol::peer::{CustodianReply, DisclosureRequest};

/// Steps of pruning in one round of the leader's.
const PRUNE_STEPS_MAX: usize = 8;

/// What became of an auditor's statement.
type Taken = Result<Result<(), String>, SubmitError>;

impl Custodian {
    /// Records that an auditor signed for the beginning of this log, on whichever node it was told.
    pub(crate) async fn audit_signed_anywhere(&self, note: String) -> AuditResult<()> {
        let taken = match self.audit_signed(note.clone()).await {
            Err(SubmitError::NotLeader { leader: Some(leader) }) => {
                match ask(&*self.0.peers, leader, &Ask::AuditSigned { note }).await {
                    Ok(Told::AuditSigned { refused }) => Ok(refused.map_or(Ok(()), Err)),
                    Ok(_) => Err(SubmitError::Busy("the leader answered another thing".into())),
                    Err(why) => Err(SubmitError::Busy(why)),
                }
            }
            taken => taken,
        };
        match taken {
            Ok(Ok(())) => Ok(()),
            Ok(Err(why)) => Err(AuditError::Refused(why)),
            Err(e) => Err(AuditError::Unavailable(e.to_string())),
        }
    }

    /// The same on the leader; why the statement is refused, if so.
    pub(crate) async fn audit_signed(&self, note: String) -> Taken {
        let lead = self.0.consensus.lead();
        if !lead.is_leader {
            let leader = lead.leader;
            return Err(SubmitError::NotLeader { leader });
        }
        let read = Note::parse(note.as_bytes()).and_then(|n| Checkpoint::parse(n.text()));
        let size = match read {
            Ok(head) => head.size,
            Err(e) => return Ok(Err(e.to_string())),
        };
        let known = view(&*self.0.consensus, |kv| quorate_custody::audited(kv));
        let known = known.map_err(|e| SubmitError::Busy(e.0))?;
        if known.is_some_and(|k| k.head.size >= size) {
            return Ok(Ok(()));
        }
        let command = Command::Audits(Audits::Signed(AuditSigned { note }));
        if let Err(why) = command.within_limits() {
            return Ok(Err(why));
        }
        Ok(match self.submit(command).await?.into_value().effect {
            Effect::Refused { reason } => Err(reason),
            _ => Ok(()),
        })
    }

    /// Prunes what is old enough and was audited.
    pub(crate) async fn prune_old(&self) -> Result<(), String> {
        let keep_ms = ms(self.0.options.keep_entries);
        for _ in 0..PRUNE_STEPS_MAX {
            let now_ms = self.now();
            let due = view(&*self.0.consensus, |kv| {
                quorate_custody::due_for_pruning(kv, now_ms, keep_ms)
            });
            let Some(due) = due.map_err(|e| e.to_string())? else {
                break;
            };
            self.done(Command::Audits(Audits::Prune(due))).await?;
            tracing::info!(kept_from = due.kept_from, "old log entries pruned");
        }
        Ok(())
    }

    /// What an auditor signed for last, and what was pruned.
    ///
    /// # Errors
    /// In words, when the store cannot be read.
    pub fn last_audit(&self) -> Result<(Option<AuditedRow>, Option<PrunedRow>), String> {
        let read = view(&*self.0.consensus, |kv| {
            Ok((quorate_custody::audited(kv)?, quorate_custody::pruned(kv)?))
        });
        read.map_err(|e| e.to_string())
    }

    /// Whether the entries from `first` on are to be had; else what became of them.
    pub(crate) fn still_there(&self, first: u64) -> AuditResult<()> {
        let pruned = view(&*self.0.consensus, |kv| quorate_custody::pruned(kv));
        let pruned = pruned.map_err(|e| AuditError::Unavailable(e.to_string()))?;
        let Some(row) = pruned.filter(|p| first < p.kept_from) else {
            return Ok(());
        };
        Err(AuditError::Pruned(format!(
            "the entries before {} were pruned, after {} had signed an audit of the first {}; their hashes are here, and proofs hold as before",
            row.kept_from, row.audit.name, row.audit.head.size
        )))
    }

    /// Records what a home entered into its register, if it is news and follows.
    pub(crate) async fn disclosure(
        &self,
        who: &Authorised,
        r: DisclosureRequest,
    ) -> Answered<CustodianReply> {
        let read = || {
            let row = view(&*self.0.consensus, |kv| quorate_custody::register_row(kv, &r.home));
            row.map_err(|e| busy(e.0))
        };
        self.0.consensus.read_index().await?;
        let known = read()?;
        let (number, hash) = known.map_or((0, [0; 32]), |k| (k.number, k.hash));
        let next = |h: &quorate_protocol::peer::DisclosureHead| {
            number.checked_add(1) == Some(h.number) && h.previous == hash
        };
        let Some(head) = r.head.filter(next) else {
            return Ok(CustodianReply::Disclosure(known));
        };
        let grew = RegisterHead { home: r.home.clone(), ca: *who.ca(), head };
        let command = Command::Audits(Audits::Register(grew));
        match self.submit(command).await?.into_value().effect {
            Effect::Refused { reason } => Err(invalid(reason)),
            Effect::OverBudget { .. } => Err(busy("the budget for entries of registers is spent")),
            _ => Ok(CustodianReply::Disclosure(read()?)),
        }
    }
}
