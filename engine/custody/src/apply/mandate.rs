//! Releases under a deletion's mandate, which let a home give the remaining records a new key.
//!
//! The user's device is offline by then, so the signed deletion statement gives the permission.

use super::release::{Denial, Permission, ReleaseCall};
use super::{Draft, Run};
use crate::command::MandateRelease;
use crate::command::reply::Effect;
use crate::state::allowances::record_budgets;
use crate::state::erasure::charges::DAY_MS;
use crate::state::erasure::frozen_ms;
use crate::state::erasure::kept_deletions::kept_rights;
use crate::state::erasure::pending_deletions::obstacle;
use crate::state::retention::{EndingKey, prune_ended};
use crate::state::rows::{MandateRow, ShareRow};
use crate::state::{chains, memberships, tables};
use quorate_authz::budget::ReleaseBudget;
use quorate_authz::deletion::{MANDATE_RELEASES_MAX, Mandate, MandateContext, MandateRefusal};
use quorate_authz::membership::ChatKind;
use quorate_authz::standing::MemberStanding;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, EpochNo, KeyAge, KeyId};
use quorate_log::{DisclosedKind, Event};
use quorate_protocol::erasure::KeptReason;

impl Run<'_> {
    pub(super) fn mandate_release(
        &mut self,
        draft: &mut Draft<'_>,
        c: &MandateRelease,
    ) -> Result<Effect, KvError> {
        let MandateRelease { request, ref home, ca, node, lease_key, ref keys, .. } = *c;
        let authority = c.statement.hash();
        draft.entry.reason = Some("deletion".to_owned());
        let call = ReleaseCall { request, home, ca, node, authority, lease_key, keys };
        self.release_shares(draft, Event::MandateRelease, &call, |run, draft| {
            run.verify_mandate(draft, c)
        })
    }

    fn verify_mandate(
        &mut self,
        draft: &mut Draft<'_>,
        c: &MandateRelease,
    ) -> Result<ValidMandate, Denial> {
        let mandate = Mandate::read(&c.statement)?;
        let d = mandate.deletion();
        draft.open(DisclosedKind::Account, d.account.0);
        draft.open(DisclosedKind::Device, d.device.0);
        let deployment = self.custody.deployment.as_ref().ok_or(MandateRefusal::OtherDeployment)?;
        let now_ms = draft.time_ms();
        let standings = &self.custody.standings;
        let (device, member) = match kept_rights(self.kv, &mandate)? {
            Some(kept) => kept,
            None => (
                standings.device(self.kv, &d.account, &d.device, now_ms)?,
                standings.member(self.kv, &d.chat, &d.account)?,
            ),
        };
        let shown = MandateContext { deployment, home: &c.home, device, now_ms };
        mandate.decide(&shown, frozen_ms(self.kv, &d.chat, (d.at_ms, now_ms))?)?;
        if obstacle(self.kv, &mandate, now_ms)? == Some(KeptReason::CancelledByAdmin) {
            return Err(MandateRefusal::HorizonOver.into());
        }
        let kind = chains::chat(self.kv, &d.chat)?.map(|chat| chat.kind).unwrap_or_default();
        let wrote_from = memberships::wrote_from(self.kv, (&d.account, &d.chat))?;
        let budget = ReleaseBudget::open(self.kv, now_ms, &d.account, &c.home, c.node)?;
        let (today, lease_key) = (((now_ms / DAY_MS + 1) * DAY_MS, mandate.id().0), c.lease_key);
        let row = tables::MANDATE.get(self.kv, today)?.unwrap_or_default();
        Ok(ValidMandate { mandate, kind, member, wrote_from, lease_key, today, row, budget })
    }
}

struct ValidMandate {
    mandate: Mandate,
    kind: ChatKind,
    member: MemberStanding,
    wrote_from: Option<EpochNo>,
    lease_key: [u8; 32],
    /// The key of `row`.
    today: EndingKey,
    row: MandateRow,
    budget: ReleaseBudget,
}

impl Permission for ValidMandate {
    fn check_chat(&self, _: &dyn KvRead, chat: &ChatId) -> Result<(), Denial> {
        let named = self.mandate.deletion().chat == *chat;
        if named { Ok(()) } else { Err(MandateRefusal::ChatNotNamed.into()) }
    }

    fn charge(&mut self, _: &dyn KvRead, _: KeyId, row: &ShareRow) -> Result<(), Denial> {
        self.mandate.decide_author(self.kind, self.member, self.wrote_from)?;
        self.mandate.decide_key(self.kind, self.member, &row.facts())?;
        let epoch = row.epoch.content().ok_or(MandateRefusal::EpochNotNamed)?;
        // Counted by epoch, so a home gains nothing by storing several keys for one epoch.
        if let Some(served) = self.row.served.get(&epoch) {
            if served.contains(&self.lease_key) {
                return Err(MandateRefusal::LeaseKeyUsed.into());
            }
            if served.len() >= MANDATE_RELEASES_MAX {
                return Err(MandateRefusal::ReleasesSpent.into());
            }
        }
        // A deletion of old messages must not wait for an export.
        self.budget.take(KeyAge::Recent)?;
        self.row.served.entry(epoch).or_default().insert(self.lease_key);
        Ok(())
    }

    fn save(&mut self, kv: &mut dyn Kv, draft: &mut Draft<'_>) -> Result<(), KvError> {
        draft.attach_deletion(kv, &self.mandate)?;
        self.budget.save(kv)?;
        record_budgets(&self.budget, &mut draft.entry.event);
        prune_ended(kv, tables::MANDATE, draft.time_ms())?;
        tables::MANDATE.put(kv, self.today, &self.row)
    }
}
