//! Converts officers, proposals and orders into the operator API's views.

use quorate_authz::auditor::Auditor;
use quorate_authz::identity::RECOVERY_WAIT_MS;
use quorate_authz::officers::{ProposalId, ProposalState, Roster};
use quorate_authz::orders::{OrderState, OrderStatus};
use quorate_core::types::kv::KvError;
use quorate_core::types::{OrderId, Outcome, WallMs};
use quorate_custodian_node::{AtPosition, Custodian};
use quorate_custody::ChatEpochs;
use quorate_http::operator::{OperatorError, OperatorResult};
use quorate_protocol::api::officers::{
    AuditorView, CharterView, ChatScope, EpochView, OfficerView, OfficersView, OrderDetail,
    OrderView, OrdersView, ProposalView, RosterView,
};
use quorate_protocol::api::registry::Statement;

/// Suggested wait after the store could not be read.
const RETRY_MS: u64 = 1_000;

fn unreadable(e: KvError) -> OperatorError {
    let detail = e.to_string();
    OperatorError::Unavailable { detail, retry_ms: RETRY_MS, outcome: Outcome::NotDone }
}

fn roster_view(roster: &Roster) -> RosterView {
    let one = |(id, o): (&_, &quorate_authz::officers::Officer)| OfficerView {
        id: ToString::to_string(id),
        name: o.name.clone(),
        public: o.public.to_string(),
    };
    RosterView {
        version: roster.version(),
        quorum: roster.quorum(),
        officers: roster.officers().iter().map(one).collect(),
    }
}

fn auditor_view(a: &Auditor) -> AuditorView {
    AuditorView {
        id: a.id().to_string(),
        name: a.name.clone(),
        public: a.public.to_string(),
        expires_ms: a.expires_ms,
    }
}

fn proposal_view(p: &ProposalState) -> ProposalView {
    ProposalView {
        id: p.id().to_string(),
        statement: Statement::from(&p.envelope),
        outcome: p.outcome,
        expires_ms: p.expires_ms,
        approvals: p.approvals.iter().map(ToString::to_string).collect(),
        rejections: p.rejections.iter().map(ToString::to_string).collect(),
    }
}

fn order_view(o: &OrderState, status: OrderStatus) -> OrderView {
    let at = |(id, at): (&_, &WallMs)| (ToString::to_string(id), *at);
    let why = |(id, why): (&_, &String)| (ToString::to_string(id), why.clone());
    OrderView {
        id: o.id().to_string(),
        statement: Statement::from(&o.envelope),
        status,
        submitter: o.submitter.to_string(),
        submitted_ms: o.submitted_ms,
        expires_ms: o.expires_ms,
        approvals: o.approvals.iter().map(at).collect(),
        rejections: o.rejections.iter().map(why).collect(),
        executed: o.executed,
    }
}

fn scope_view(c: &ChatEpochs) -> ChatScope {
    let epoch = |e: &quorate_authz::orders::ScopedEpoch| EpochView {
        epoch: e.epoch,
        key: e.key.to_string(),
        from_ms: e.from_ms,
        to_ms: e.to_ms,
    };
    ChatScope {
        chat: c.chat.to_string(),
        home: c.home.as_ref().map(ToString::to_string),
        named: c.named,
        epochs: c.epochs.iter().map(epoch).collect(),
        more: c.more,
    }
}

pub(super) fn officers(c: &Custodian) -> OperatorResult<OfficersView> {
    let place = c.place();
    let seen = c.officers().map_err(unreadable)?;
    let (roster, proposals) = &seen.value;
    let own = Custodian::floor();
    let raised = roster.as_ref().and_then(Roster::floor);
    let waits = roster.as_ref().map(Roster::waits).unwrap_or_default();
    let (release_keys_per_hour, extra_budgets) = c.release_budgets().map_err(unreadable)?;
    Ok(OfficersView {
        release_keys_per_hour,
        extra_budgets,
        deployment: place.deployment.to_string(),
        custodian: place.custodian.to_string(),
        position: seen.position,
        floor: raised.map_or(own, |f| f.higher(&own)),
        cool_off_ms: waits.cool_off_ms.unwrap_or(0).max(Custodian::cool_off_ms()),
        recovery_wait_ms: waits.recovery_ms.unwrap_or(RECOVERY_WAIT_MS),
        roster: roster.as_ref().map(roster_view),
        proposals: proposals.iter().map(proposal_view).collect(),
        auditors: c.auditors().map_err(unreadable)?.iter().map(auditor_view).collect(),
        charter: c
            .charter()
            .map_err(unreadable)?
            .map(|row| CharterView { number: row.number, hash: row.hash.to_string() }),
        trusted: c.trusted().map_err(unreadable)?,
    })
}

pub(super) fn proposal(c: &Custodian, id: &ProposalId) -> OperatorResult<Option<ProposalView>> {
    let found = c.proposal(id).map_err(unreadable)?;
    Ok(found.as_ref().map(proposal_view))
}

pub(super) fn orders(c: &Custodian, after: Option<OrderId>) -> OperatorResult<OrdersView> {
    let seen = c.orders(after).map_err(unreadable)?;
    let (roster, (orders, next)) = &seen.value;
    // There is no order without a roster.
    let shown = roster.iter().flat_map(|roster| {
        orders.iter().map(|o| {
            let status = c.order_status(o, roster, seen.now_ms);
            Ok(order_view(o, status.map_err(unreadable)?))
        })
    });
    let orders = shown.collect::<OperatorResult<_>>()?;
    Ok(OrdersView { position: seen.position, orders, next: *next })
}

pub(super) fn order(c: &Custodian, id: &OrderId) -> OperatorResult<Option<OrderDetail>> {
    let Some(AtPosition { position, now_ms, value }) = c.order(id).map_err(unreadable)? else {
        return Ok(None);
    };
    let status = c.order_status(&value.state, &value.roster, now_ms).map_err(unreadable)?;
    let scope = value.scope.iter().map(scope_view).collect();
    Ok(Some(OrderDetail { position, order: order_view(&value.state, status), scope }))
}
