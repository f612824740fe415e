//! Releases under a disclosure order. No grant or release budget applies to them.
//!
//! An order opens a key only while its status here allows releases, and only for a chat and dates in
//! its scope. Those dates must have ended before it was submitted. No other permission opens a deleted
//! or expired key that a legal hold keeps.
//!
//! An epoch needs no successor to be released. Storing one would prove nothing, because a hostile
//! home stores junk. An epoch is not dated by the earliest id among its keys, because a home could
//! add a backdated key to a later epoch. A replacement that was stored after the order is still
//! released, or one deleted message would hide a week from the court.
//!
//! A key is refused unless all keys of its epoch and of the next one were read. Otherwise a home
//! could push the real first key beyond the limit of that read, and so move the epoch into the
//! order's dates.

use super::release::{Denial, Permission, ReleaseCall};
use super::{Draft, Run};
use crate::command::OrderRelease;
use crate::command::reply::Effect;
use crate::state::log::waiting::order_status;
use crate::state::rows::ShareRow;
use crate::state::{tables, view};
use quorate_authz::officers::Order;
use quorate_authz::orders::OrderState;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, KeyId, OrderId, WallMs};
use quorate_log::Event;
use quorate_protocol::peer::Refusal;

impl Run<'_> {
    pub(super) fn order_release(
        &mut self,
        draft: &mut Draft<'_>,
        c: &OrderRelease,
    ) -> Result<Effect, KvError> {
        let OrderRelease { order, request, ref home, ca, node, lease_key, ref keys } = *c;
        draft.entry.reason = Some("order".to_owned());
        let call = ReleaseCall { request, home, ca, node, authority: order.0, lease_key, keys };
        self.release_shares(draft, Event::OrderRelease, &call, |run, draft| {
            run.verify_order(order, draft.time_ms())
        })
    }

    fn verify_order(&self, id: OrderId, now_ms: WallMs) -> Result<ValidOrder, Denial> {
        let Some((state, roster)) = view::order(self.kv, &id)?.zip(view::roster(self.kv)?) else {
            return Err(Denial::Order(format!("order {id} was never submitted here")));
        };
        let status = order_status(self.kv, &state, &roster, self.custody.cool_off_ms, now_ms)?;
        if !status.releases() {
            return Err(Denial::Order(format!("the order is {} here", status.name())));
        }
        let order = state.order().map_err(|e| KvError(e.to_string()))?;
        // The time may have been set back since.
        if !order.scope.has_ended(state.submitted_ms) {
            return Err(Denial::Order("its dates had not ended when it was submitted".into()));
        }
        Ok(ValidOrder { id, state, order })
    }
}

struct ValidOrder {
    id: OrderId,
    state: OrderState,
    order: Order,
}

impl Permission for ValidOrder {
    fn check_chat(&self, kv: &dyn KvRead, chat: &ChatId) -> Result<(), Denial> {
        let covered = self.order.scope.chats.contains(chat)
            || tables::ORDER_CHAT.contains(kv, (self.id, chat))?;
        if covered { Ok(()) } else { Err(Denial::Key(Refusal::NotAuthorised)) }
    }

    fn reaches_held_keys(&self) -> bool {
        true
    }

    /// Allows the keys of an epoch that overlaps the order's dates.
    fn charge(&mut self, kv: &dyn KvRead, id: KeyId, row: &ShareRow) -> Result<(), Denial> {
        let dates = (&self.order.scope, self.state.submitted_ms);
        let scoped = view::scoped_epoch(kv, (&row.home, &row.chat), (row.epoch, id), dates)?;
        let covered = scoped.is_some() && !self.order.scope.ends_before(&row.terms);
        if covered { Ok(()) } else { Err(Denial::Key(Refusal::NotAuthorised)) }
    }

    fn save(&mut self, kv: &mut dyn Kv, draft: &mut Draft<'_>) -> Result<(), KvError> {
        if self.state.executed.is_none() {
            self.state.executed = Some(draft.entry.index);
            tables::ORDER.put(kv, self.id, &self.state)?;
        }
        Ok(())
    }
}
