//! Submits officers' statements and reads their state. The state machine makes every decision.
//!
//! An answer is given only after the commit, and after all earlier releases have left or timed out. If
//! cosignatures are missing, the answer says so. Reads show this node's applied state, which can be old.

use crate::custodian::Custodian;
use crate::custodian::operator::Recorded;
use crate::problem::OperatorProblem;
use crate::trust::messages::to_peer;
use quorate_authz::auditor::Auditor;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    Action, COOL_OFF_MS_MIN, ErasureScope, Floor, ProposalId, ProposalOutcome, ProposalState,
    Roster, Statement, Subject,
};
use quorate_authz::orders::{OrderState, OrderStatus};
use quorate_core::crypto::seal::Place;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, OrderId, WallMs};
use quorate_custody::{
    ChatEpochs, Command, Effect, Officers, OrderPage, RecoverOfficers, ShredOutcome,
};
use quorate_log::{Log, Operator};
use quorate_platform::boxed;
use quorate_platform::join_few;
use quorate_protocol::api::erasures::{ErasureState, PendingErasure};
use quorate_protocol::releases::ExtraBudgetView;
use quorate_protocol::reshare::LOST_WITNESS_ADVICE;
use std::collections::BTreeMap;

/// Pages of erasures that are read to say what a cancellation did.
const COUNTED_PAGES_MAX: usize = 4;

/// A value that was read, with the log size and time at which it was read.
#[derive(Clone, Debug)]
pub struct AtPosition<T> {
    pub position: u64,
    /// The time of the newest log entry, or this node's clock if that is later.
    pub now_ms: WallMs,
    pub value: T,
}

/// An order with the current roster and the epochs that it would open.
#[derive(Clone, Debug)]
pub struct ScopedOrder {
    pub state: OrderState,
    pub roster: Roster,
    pub scope: Vec<ChatEpochs>,
}

impl Custodian {
    pub fn place(&self) -> &Place {
        &self.replica.place
    }

    /// Returns the built-in floor, which officers can raise.
    pub fn floor() -> Floor {
        Floor::default()
    }

    /// Returns the built-in cool-off of approved orders, which officers can extend.
    pub fn cool_off_ms() -> u64 {
        COOL_OFF_MS_MIN
    }

    /// Submits a statement of officers, and describes the result.
    ///
    /// Once this returns, no share that the statement forbids can leave any more. A permission is
    /// either in effect, or [`Recorded::waits`] names the missing cosignatures.
    #[boxed]
    pub async fn submit_officer_statement(
        &self,
        operator: Operator,
        statement: Envelope,
    ) -> Result<Recorded<String>, OperatorProblem> {
        let (mut proposal, mut on_order, mut endorsed_by) = (None, false, None);
        match Statement::read(&statement) {
            Ok(Statement::Proposal(p)) => proposal = Some((ProposalId(statement.hash()), p.act)),
            Ok(Statement::Decision(d)) => match d.subject {
                Subject::Proposal(id) => {
                    let state = self.proposal(&id).ok().flatten();
                    proposal = state.and_then(|state| Some((id, state.proposal().ok()?.act)));
                }
                Subject::Order(_) => on_order = true,
            },
            Ok(Statement::Bootstrap(b)) if b.recovery.is_some() => {
                endorsed_by = Some(self.endorsers(b.hash()).await)
            }
            Ok(_) => {}
            // Nodes of two versions would log different reasons, and their logs must be equal.
            Err(why) => return Err(OperatorProblem::Invalid(why.to_string())),
        }
        let submitted = Officers { operator, statement };
        let command = match endorsed_by {
            Some(endorsed_by) => {
                Command::RecoverOfficers(RecoverOfficers { submitted, endorsed_by })
            }
            None => Command::Officers(submitted),
        };
        command.within_limits().map_err(|e| OperatorProblem::Invalid(e.to_string()))?;
        if matches!(proposal, Some((_, Action::Shred { .. }))) {
            quorate_net::failpoint!("custodian-shred-before-propose");
        }
        let cancelled_before = match &proposal {
            Some((_, Action::CancelErasures { scope })) => self.count_cancelled(scope),
            _ => None,
        };
        let recorded = self.record(command).await;
        // The statement may have ended a freeze.
        self.replica.restrictions.send_modify(|n| *n += 1);
        let recorded = recorded?;
        self.gate.confirmed(recorded.position.term).await;
        let ends_keys =
            recorded.value == Effect::Done && matches!(proposal, Some((_, Action::EndKeys { .. })));
        let waits = match on_order || !matches!(recorded.value, Effect::Decided { .. }) {
            _ if ends_keys => self.spread_end().await?,
            true => self.cosigning.cosigned_entry(recorded.entry).await,
            false => None,
        };
        // Audits read only cosigned entries. The next one must see that the permission took effect.
        if waits.is_none()
            && matches!(recorded.value, Effect::Waits { .. })
            && let Ok(log) = self.replica.view(quorate_log::Log::load)
        {
            self.cosigning.cosigned_entry(log.size().saturating_sub(1)).await;
        }
        if matches!(recorded.value, Effect::Shredded(_)) {
            quorate_net::failpoint!("custodian-shred-after-commit");
        }
        let detail = match (&recorded.value, proposal) {
            (Effect::Decided { detail }, _) => detail.clone(),
            (effect, Some((id, act))) => self.describe_outcome(&id, &act, effect, cancelled_before),
            (_, None) => "the proposal reached its quorum".into(),
        };
        Ok(recorded.with(detail, waits))
    }

    /// Signs the end of a period, and names the companies that do not confirm it.
    ///
    /// No cosignature can confirm it, because the ended key signs no further checkpoint.
    async fn spread_end(&self) -> Result<Option<String>, OperatorProblem> {
        self.rotation.follow_period().await.map_err(|e| OperatorProblem::Unknown(e.to_string()))?;
        let missing = self.trust.directory.confirm_ends().await;
        Ok((!missing.is_empty()).then(|| format!("the end has not reached {}", missing.join(", "))))
    }

    /// Counts the cancelled erasures of a scope. Returns `None` if there are too many to read.
    fn count_cancelled(&self, scope: &ErasureScope) -> Option<usize> {
        let in_scope = |erasure: &&PendingErasure| match scope {
            ErasureScope::Home(home) => erasure.home == *home,
            ErasureScope::Chat(chat) => erasure.chat == *chat,
        };
        let (mut count, mut after) = (0, None);
        for _ in 0..COUNTED_PAGES_MAX {
            let page = self.pending_erasures(after).ok()?;
            let erasures = page.erasures.iter().filter(in_scope);
            count += erasures.filter(|erasure| erasure.state == ErasureState::Cancelled).count();
            after = page.next;
            if after.is_none() {
                return Some(count);
            }
        }
        None
    }

    fn describe_cancellation(&self, scope: &ErasureScope, before: Option<usize>) -> String {
        let list = format!("`quorate custodian erasures {}`", self.place().custodian);
        match before.and_then(|before| Some(self.count_cancelled(scope)?.saturating_sub(before))) {
            Some(0) => format!("NO erasure was cancelled, because none was pending; see {list}"),
            Some(1) => "1 erasure was cancelled".to_owned(),
            Some(count) => format!("{count} erasures were cancelled"),
            None => format!("the erasures were not counted; {list} shows the cancelled ones"),
        }
    }

    fn describe_outcome(
        &self,
        id: &ProposalId,
        act: &Action,
        effect: &Effect,
        cancelled_before: Option<usize>,
    ) -> String {
        let name = match act {
            Action::ApproveSlot { keys, .. } if keys.is_empty() => "approve_slot_removal",
            _ => act.name(),
        };
        let advice = match act {
            Action::AcceptCharter(revision) if !revision.lost.is_empty() => {
                "It waits for the other custodians to accept this revision too; the lost ones are then not needed"
            }
            _ => LOST_WITNESS_ADVICE,
        };
        let carried = format!("proposal {id} was carried out: {name}");
        match (effect, self.proposal(id).ok().flatten().map(|state| state.outcome)) {
            (Effect::Shredded(outcomes), _) => {
                let words = outcomes.iter().map(|outcome| match outcome {
                    ShredOutcome::Destroyed => "destroyed",
                    ShredOutcome::NotHeld => "not held",
                    ShredOutcome::AlreadyTombstoned => "already destroyed",
                    ShredOutcome::WrongChat => "wrong chat",
                });
                format!("{carried}; shares: {}", words.collect::<Vec<_>>().join(", "))
            }
            (_, Some(ProposalOutcome::Failed | ProposalOutcome::Withdrawn)) => {
                format!("proposal {id} was cancelled while it waited for cosignatures: {name}")
            }
            (Effect::Waits { needed, of }, None | Some(ProposalOutcome::Decided)) => format!(
                "proposal {id} is decided: {name}; it is carried out once {needed} of {of} other custodians have cosigned this. {advice}"
            ),
            _ => match act {
                Action::CancelErasures { scope } => {
                    format!("{carried}; {}", self.describe_cancellation(scope, cancelled_before))
                }
                _ => carried,
            },
        }
    }

    /// Asks the other custodians, and returns those whose officers endorsed this appointment.
    async fn endorsers(&self, appointment: [u8; 32]) -> BTreeMap<CustodianId, [u8; 32]> {
        let asked = self.trust.approved_peers().into_iter().map(|other| async move {
            let answer = self.trust.ask_leader(&other, &mut None, to_peer::Endorsed).await?;
            (answer == Some(appointment)).then_some((other.id, other.identity))
        });
        join_few(asked).await.into_iter().flatten().collect()
    }

    fn seen<T>(
        &self,
        read: impl Fn(&dyn KvRead, WallMs) -> Result<T, KvError>,
    ) -> Result<AtPosition<T>, KvError> {
        let clock_ms = self.replica.now();
        let read = |kv: &dyn KvRead| {
            let log = Log::load(kv)?;
            let now_ms = log.time_for(clock_ms);
            Ok(AtPosition { position: log.size(), now_ms, value: read(kv, now_ms)? })
        };
        self.replica.view(read)
    }

    /// Returns the roster and the open proposals.
    pub fn officers(&self) -> Result<AtPosition<(Option<Roster>, Vec<ProposalState>)>, KvError> {
        self.seen(|kv, now_ms| {
            Ok((quorate_custody::roster(kv)?, quorate_custody::proposals_open(kv, now_ms)?))
        })
    }

    /// Returns the revision of the charter that is in effect.
    pub fn charter(&self) -> Result<Option<quorate_custody::CharterRow>, KvError> {
        Ok(self.seen(|kv, _| quorate_custody::charter(kv))?.value)
    }

    pub fn auditors(&self) -> Result<Vec<Auditor>, KvError> {
        Ok(self.seen(|kv, _| quorate_custody::auditors(kv))?.value)
    }

    /// Returns the overall release budget in keys per hour, and the extra budgets of accounts.
    pub fn release_budgets(&self) -> Result<(u64, Vec<ExtraBudgetView>), KvError> {
        let seen = self.seen(|kv, now_ms| {
            let overall = quorate_authz::budget::overall_budget(kv)?;
            let overall = overall.map_or(quorate_authz::budget::OVERALL_BUDGET.per_hour, u64::from);
            Ok((overall, quorate_custody::extra_budgets(kv, now_ms)?))
        })?;
        Ok(seen.value)
    }

    pub fn proposal(&self, id: &ProposalId) -> Result<Option<ProposalState>, KvError> {
        let seen = self.seen(|kv, _| quorate_custody::proposal(kv, id))?;
        Ok(seen.value)
    }

    pub fn orders(
        &self,
        after: Option<OrderId>,
    ) -> Result<AtPosition<(Option<Roster>, OrderPage)>, KvError> {
        self.seen(|kv, _| Ok((quorate_custody::roster(kv)?, quorate_custody::orders(kv, after)?)))
    }

    pub fn order_status(
        &self,
        state: &OrderState,
        roster: &Roster,
        now_ms: WallMs,
    ) -> Result<OrderStatus, KvError> {
        let cool_off_ms = Self::cool_off_ms();
        self.replica
            .view(|kv| quorate_custody::order_status(kv, state, roster, cool_off_ms, now_ms))
    }

    pub fn order(&self, id: &OrderId) -> Result<Option<AtPosition<ScopedOrder>>, KvError> {
        let seen = self.seen(|kv, _| {
            // There is no order without a roster.
            let (Some(state), Some(roster)) =
                (quorate_custody::order(kv, id)?, quorate_custody::roster(kv)?)
            else {
                return Ok(None);
            };
            let order = state.order().map_err(|e| KvError(e.to_string()))?;
            let scope = quorate_custody::order_scope(kv, id, &order)?;
            Ok(Some(ScopedOrder { state, roster, scope }))
        })?;
        Ok(seen.value.map(|value| AtPosition {
            position: seen.position,
            now_ms: seen.now_ms,
            value,
        }))
    }
}
