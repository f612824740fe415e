//! Counts orders by country and kind of legal basis. No free text of an order is published.

use crate::examine::Audit;
use crate::replay::orders::OrderProgress;
use quorate_authz::officers::BasisKind;
use quorate_core::types::{OrderId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The orders of one country and kind of legal basis. Each counts once for all custodians.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderGroup {
    /// `None` if the orders do not state it or their texts are missing, like `basis_kind`.
    pub country: Option<String>,
    pub basis_kind: Option<BasisKind>,
    pub received: u64,
    /// The sum over the received orders. `None` if the text of one is missing, like `chats`.
    pub accounts: Option<u64>,
    pub chats: Option<u64>,
    /// Includes orders that were received before the period, like `executed`.
    pub approved: u64,
    pub executed: u64,
}

pub(super) fn groups(audit: &Audit) -> Vec<OrderGroup> {
    let mut steps = BTreeMap::<OrderId, Vec<&OrderProgress>>::new();
    for (id, progress) in audit.logs.values().flat_map(|log| &log.tally.orders) {
        steps.entry(*id).or_default().push(progress);
    }
    let texts = BTreeMap::from_iter(audit.orders.iter().map(|view| (view.order, view)));
    let mut groups = BTreeMap::new();
    for (id, at_custodians) in steps {
        let in_period = |when: fn(&OrderProgress) -> Option<WallMs>| {
            at_custodians.iter().filter_map(|at| when(at)).any(|ms| audit.period.has(ms))
        };
        let is_received = in_period(|o| Some(o.received_ms));
        let (is_approved, is_executed) =
            (in_period(|o| o.approved_ms), in_period(|o| o.executed_ms));
        if !(is_received || is_approved || is_executed) {
            continue;
        }
        let text = texts.get(&id);
        let (country, basis_kind) =
            text.map_or((None, None), |o| (o.country.clone(), o.basis_kind));
        // A dishonest custodian can have accepted any text.
        let country = country.filter(|code| code.len() == 2);
        let group = groups.entry((country.clone(), basis_kind)).or_insert(OrderGroup {
            country,
            basis_kind,
            received: 0,
            accounts: Some(0),
            chats: Some(0),
            approved: 0,
            executed: 0,
        });
        if is_received {
            group.received += 1;
            group.accounts = group.accounts.zip(text).map(|(sum, o)| sum + o.accounts);
            group.chats = group.chats.zip(text).map(|(sum, o)| sum + o.chats);
        }
        group.approved += u64::from(is_approved);
        group.executed += u64::from(is_executed);
    }
    groups.into_values().collect()
}
