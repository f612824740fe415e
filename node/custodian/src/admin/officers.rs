//! Officers and disclosure orders on one node: what was handed in is proposed,
//! what stands is read. Everything is decided in `apply`.

use crate::Custodian;
use crate::admin::operator::{OperatorProblem, Recorded};
use crate::consensus::view;
use quorate_authz::auditor::Auditor;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    Floor, ProposalId, ProposalOutcome, ProposalState, Roster, Statement, Subject,
};
use quorate_authz::orders::{COOL_OFF_MS_MIN, OrderState, OrderStatus};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{OrderId, WallMs};
use quorate_custody::{ChatEpochs, Command, Effect, Officers, Operator, Place};
use quorate_log::Log;
use quorate_protocol::peer::OrderTold;

/// What is read of officers and orders, and when that is true.
#[derive(Clone, Debug)]
pub struct Seen<T> {
    /// Entries in the log.
    pub position: u64,
    /// The time that statements are judged by: the log's newest, or this node's clock if it is later.
    pub now_ms: WallMs,
    /// What was read.
    pub value: T,
}

/// An order, the roster it is judged by, and what it would open here.
#[derive(Clone, Debug)]
pub struct OrderHere {
    /// The order.
    pub state: OrderState,
    /// Who the officers are.
    pub roster: Roster,
    /// Every chat and epoch that would open.
    pub scope: Vec<ChatEpochs>,
}

impl Custodian {
    /// Which custodian of which deployment this is.
    pub fn place(&self) -> &Place {
        &self.0.place
    }

    /// The floor this build's custodians have before officers raise it.
    pub fn floor() -> Floor {
        Floor::default()
    }

    /// How long an approved order waits at this build's custodians, in milliseconds.
    pub fn cool_off_ms() -> u64 {
        COOL_OFF_MS_MIN
    }

    /// Takes what officers signed in; what became of it, in words. When this returns, no share
    /// that it forbids leaves any more, and what it permits is in effect or says whom it waits for.
    ///
    /// # Errors
    /// [`OperatorProblem`]; what officers' rules refuse is recorded as refused.
    pub async fn hand_in(
        &self,
        operator: Operator,
        statement: Envelope,
    ) -> Result<Recorded<String>, OperatorProblem> {
        let (proposal, on_order) = match Statement::read(&statement) {
            Ok(Statement::Proposal(_)) => (Some(ProposalId(statement.hash())), false),
            Ok(Statement::Decision(d)) => match d.subject {
                Subject::Proposal(id) => (Some(id), false),
                Subject::Order(_) => (None, true),
            },
            _ => (None, false),
        };
        let command = Command::Officers(Officers { operator, statement });
        let within = command.within_limits();
        within.map_err(OperatorProblem::Invalid)?;
        let r = self.record(command).await;
        // It may have carried a thaw.
        self.0.restrictions.send_modify(|n| *n += 1);
        let r = r?;
        self.0.gate.confirmed(r.position.term).await;
        let Effect::Decided { mut detail, carried } = r.value else {
            let why = format!("the statement was answered by {:?}", r.value);
            return Err(OperatorProblem::Unknown(why));
        };
        let waiting = self.waiting().unwrap_or_default();
        let decides = carried || on_order || waiting.iter().any(|w| w.entry == r.entry);
        let waits = match decides {
            true => self.cosigned_entry(r.entry).await,
            false => None,
        };
        if let Some(id) = proposal
            && let Ok(Some(state)) = self.proposal(&id)
            && let (ProposalOutcome::Carried, Ok(p)) = (state.outcome, state.proposal())
        {
            detail = format!("proposal {id} was carried out: {}", p.act.name());
        }
        Ok(Recorded {
            entry: r.entry,
            position: r.position,
            changed: r.changed,
            value: detail,
            waits,
        })
    }

    fn seen<T>(
        &self,
        read: impl Fn(&dyn KvRead, WallMs) -> Result<T, KvError>,
    ) -> Result<Seen<T>, String> {
        let clock_ms = self.now();
        let read = |kv: &dyn KvRead| {
            let log = Log::load(kv)?;
            let now_ms = log.time_for(clock_ms);
            Ok(Seen { position: log.size(), now_ms, value: read(kv, now_ms)? })
        };
        view(&*self.0.consensus, read).map_err(|e| e.to_string())
    }

    /// The officers, if there are any, and the proposals that take decisions.
    ///
    /// # Errors
    /// In words, when the store cannot be read.
    pub fn officers(&self) -> Result<Seen<(Option<Roster>, Vec<ProposalState>)>, String> {
        self.seen(|kv, now_ms| {
            Ok((quorate_custody::roster(kv)?, quorate_custody::proposals_open(kv, now_ms)?))
        })
    }

    /// The auditors that the officers admitted.
    ///
    /// # Errors
    /// In words, when the store cannot be read.
    pub fn auditors(&self) -> Result<Vec<Auditor>, String> {
        Ok(self.seen(|kv, _| quorate_custody::auditors(kv))?.value)
    }

    /// One proposal, whatever became of it.
    ///
    /// # Errors
    /// In words, when the store cannot be read.
    pub fn proposal(&self, id: &ProposalId) -> Result<Option<ProposalState>, String> {
        let seen = self.seen(|kv, _| quorate_custody::proposal(kv, id))?;
        Ok(seen.value)
    }

    /// Every order submitted here, and the roster they are judged by.
    ///
    /// # Errors
    /// In words, when the store cannot be read.
    pub fn orders(&self) -> Result<Seen<(Option<Roster>, Vec<OrderState>)>, String> {
        self.seen(|kv, _| Ok((quorate_custody::roster(kv)?, quorate_custody::orders(kv)?)))
    }

    /// Where an order stands here.
    ///
    /// # Errors
    /// In words, when the store cannot be read.
    pub fn order_status(
        &self,
        state: &OrderState,
        roster: &Roster,
        now_ms: WallMs,
    ) -> Result<OrderStatus, String> {
        let cool_off_ms = Self::cool_off_ms();
        let status = view(&*self.0.consensus, |kv| {
            quorate_custody::order_status(kv, state, roster, cool_off_ms, now_ms)
        });
        status.map_err(|e| e.to_string())
    }

    /// What an order's accounts are here, while shares may go out under it.
    pub(crate) fn order_told(&self, id: &OrderId) -> Result<Option<OrderTold>, String> {
        let seen = self
            .seen(|kv, now_ms| quorate_custody::order_told(kv, id, Self::cool_off_ms(), now_ms))?;
        Ok(seen.value)
    }

    /// One order, and what it would open here.
    ///
    /// # Errors
    /// In words, when the store cannot be read.
    pub fn order(&self, id: &OrderId) -> Result<Option<Seen<OrderHere>>, String> {
        let seen = self.seen(|kv, _| {
            // Orders are taken in from a roster on, and rosters never go.
            let (Some(state), Some(roster)) =
                (quorate_custody::order(kv, id)?, quorate_custody::roster(kv)?)
            else {
                return Ok(None);
            };
            let order = state.order().map_err(|e| KvError(e.to_string()))?;
            let scope = quorate_custody::order_scope(kv, id, &order)?;
            Ok(Some(OrderHere { state, roster, scope }))
        })?;
        Ok(seen.value.map(|value| Seen { position: seen.position, now_ms: seen.now_ms, value }))
    }
}
