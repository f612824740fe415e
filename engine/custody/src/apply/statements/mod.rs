//! Signed statements about authorities, accounts and chats.
//!
//! `quorate_authz` checks them. This module stores them and commits to their subjects in the log.

mod accounts;
mod budget;
mod closing;
mod refusals;
mod settlements;

use super::trust::shares_a_key;
use super::{Draft, Run};
use crate::command::Chained;
use crate::command::reply::Effect;
use crate::leader::time::OFF_MS_MAX;
use crate::state::erasure::timers::{has_ended, start_timer};
use crate::state::rows::{ChatRow, ForkRow, LinkRow};
use crate::state::{chains, memberships, tables, view};
use quorate_authz::chain::{ChainId, SequenceError, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::evidence;
use quorate_authz::identity::{AuthorityKeys, Intent};
use quorate_authz::membership::{
    self, ChatChange, ChatPayload, ChatSummary, INVITES_MAX, IssuedInvite, Member,
    MembershipContext, MembershipDelta, MembershipReads, MembershipRefusal, Succession, chat_id,
};
use quorate_authz::standing::DeviceStanding;
use quorate_core::crypto::labels::{SIGN_AUTHORITY, SIGN_MEMBERSHIP};
use quorate_core::types::kv::{Kv, KvError};
use quorate_core::types::{AccountId, ChatId, DeviceId, PublicKey, StatementHash, WallMs};
use quorate_log::{ChainLink, DisclosedKind, Event, Signer};
use quorate_protocol::code::StatementCode;

const NO_DEPLOYMENT: &str = "cannot verify statements: the state machine has no deployment id";

struct Reads<'a> {
    kv: &'a dyn Kv,
    chat: ChatId,
}

impl MembershipReads for Reads<'_> {
    fn succession(&self) -> Result<Option<Succession>, KvError> {
        tables::CLOSURES.succession(self.kv, &self.chat)
    }
    fn is_closed(&self, account: &AccountId) -> Result<bool, KvError> {
        tables::CLOSURES.is_closed(self.kv, account)
    }
    fn is_stalled(&self, account: &AccountId) -> Result<bool, KvError> {
        tables::STALLED.contains(self.kv, account)
    }
    fn member(&self, account: &AccountId) -> Result<Option<Member>, KvError> {
        tables::MEMBER.get(self.kv, (self.chat, account))
    }
    fn invite(&self, key: &PublicKey) -> Result<Option<IssuedInvite>, KvError> {
        tables::INVITE.get(self.kv, (self.chat, key))
    }
    fn invites(&self) -> Result<Vec<(PublicKey, IssuedInvite)>, KvError> {
        let found = tables::INVITE.under(self.chat).rows(self.kv, INVITES_MAX as usize)?;
        Ok(found.into_iter().map(|((_, key), invite)| (key, invite)).collect())
    }
    fn device(
        &self,
        account: &AccountId,
        device: &DeviceId,
        at_ms: WallMs,
        ever: bool,
    ) -> Result<DeviceStanding, KvError> {
        let row = tables::ACCOUNT.get(self.kv, account)?;
        Ok(row.map_or(DeviceStanding::Unknown, |r| {
            if ever { r.state.device_ever(device) } else { r.state.device(device, at_ms) }
        }))
    }
    fn standing(&self, number: u64) -> Result<Option<StatementHash>, KvError> {
        chains::chat_statement_hash(self.kv, &self.chat, number)
    }
    fn is_ripe(&self, id: &AccountId, device: &DeviceId, now_ms: WallMs) -> Result<bool, KvError> {
        let intent = Intent::chat(id, &self.chat);
        Ok(chains::account(self.kv, id)?
            .is_some_and(|state| state.is_ripe(device, &intent, now_ms)))
    }
    fn depends_on(&self, chat: &ChatSummary, id: &AccountId) -> Result<bool, KvError> {
        tables::CLOSURES.depends_on(self.kv, chat, id)
    }
}

impl Run<'_> {
    /// Returns the time by which a statement is judged, given its date if it takes a right away.
    ///
    /// By a wrong entry time, such a statement would seem postdated, or its signer expired.
    fn judged_ms(&self, draft: &Draft<'_>, restricts_ms: Option<WallMs>) -> WallMs {
        match restricts_ms {
            Some(at_ms) if self.clock_ms == 0 => draft.time_ms().max(at_ms),
            Some(_) if draft.time_ms().saturating_sub(self.clock_ms) > OFF_MS_MAX => self.clock_ms,
            _ => draft.time_ms(),
        }
    }

    pub(super) fn rotate_authority(
        &mut self,
        draft: &mut Draft<'_>,
        envelope: &Envelope,
    ) -> Result<Effect, KvError> {
        let Some(deployment) = self.custody.deployment else {
            return Ok(draft.refuse(NO_DEPLOYMENT));
        };
        let s: AuthorityKeys = match envelope.read("statement of an authority's keys") {
            Ok(s) => s,
            Err(e) => return Ok(draft.refuse(e.to_string())),
        };
        let event =
            |signed| Event::RotateAuthority { identity_authority: s.authority.clone(), signed };
        draft.record(event(None));
        let known = view::authorities(self.kv)?;
        let Some(record) = known.get(&s.authority) else {
            return Ok(draft.refuse(format!("authority {} is not registered here", s.authority)));
        };
        if record.keys.last() == Some(&s.key) {
            return Ok(Effect::Unchanged);
        }
        let next = match record.rotate(envelope, &deployment) {
            Ok(next) => next,
            Err(e) => return Ok(draft.refuse(e.to_string())),
        };
        let mut others = known.values().filter(|o| o.id != next.id);
        if let Some(other) = others.find(|o| shares_a_key(o, &next)) {
            return Ok(draft.refuse(format!("authority {} has this key", other.id)));
        }
        tables::AUTHORITY.put(self.kv, &next.id, &next)?;
        draft.record(event(Some(evidence::of_statement(envelope, SIGN_AUTHORITY, &deployment))));
        Ok(Effect::Done)
    }

    pub(super) fn chat_statement(
        &mut self,
        draft: &mut Draft<'_>,
        c: &Chained,
    ) -> Result<Effect, KvError> {
        let Some(deployment) = self.custody.deployment else {
            return Ok(draft.refuse(NO_DEPLOYMENT));
        };
        let payload: ChatPayload = match c.envelope.read("chat statement") {
            Ok(payload) => payload,
            Err(e) => return Ok(draft.refuse(e.to_string())),
        };
        let (chat, number, change, restricts_ms) = match &payload {
            ChatPayload::Genesis(_) => (chat_id(&c.envelope), 0, "genesis", None),
            ChatPayload::Statement(s) => {
                (s.chat, s.number, s.change.name(), s.change.restricts().then_some(s.at_ms))
            }
        };
        let chain = ChainId::Chat(chat);
        draft.record(Event::ChatStatement(ChainLink::new(number, change)));
        draft.chat(&chat);
        record_accounts(draft, &payload);
        if let ChatPayload::Genesis(g) = &payload {
            draft.entry.home = Some(g.home.clone());
        }
        if let Some(refused) = self.refuse_unapproved_relay(draft, c)? {
            return Ok(refused);
        }
        let kept = chains::kept_statement(self.kv, &chat, number)?;
        if kept.is_some_and(|hash| hash.0 != c.envelope.hash()) {
            draft.refuse("fork: the officers kept another statement with this number");
            return Ok(Effect::Forked { marked: false });
        }
        if kept.is_none() && tables::FORK.contains(self.kv, chat)? {
            return Ok(forked(draft));
        }
        let row = tables::CHAT_SUMMARY.get(self.kv, chat)?;
        let reads = Reads { kv: &*self.kv, chat };
        let source = if kept.is_some() { Source::Held } else { c.source };
        let now_ms = self.judged_ms(draft, restricts_ms);
        let ctx = MembershipContext { deployment: &deployment, now_ms, source, reads: &reads };
        let next = match (&row, number) {
            (Some(_), _) if matches!(payload, ChatPayload::Genesis(_)) => {
                return Ok(Effect::Unchanged);
            }
            (None, 0) => membership::genesis(&c.envelope, &ctx)?,
            (None, got) => return Ok(behind(draft, None, got)),
            (Some(row), _) => membership::advance(&row.summary, &c.envelope, &ctx)?,
        };
        let delta = match next {
            Ok(delta) => delta,
            Err(ref e @ MembershipRefusal::SequenceError(ref how)) => {
                return self.misplaced(draft, chat, c, how, format!("{}: {e}", e.code()));
            }
            Err(e) => return Ok(draft.refuse_statement(e.code().into(), e)),
        };
        if !self.charge_statement((&c.envelope, &payload), source, draft.time_ms())? {
            let why = "the account's statement budget is exhausted";
            return Ok(draft.refuse_statement(StatementCode::Budget, why));
        }
        self.save_undo(&delta)?;
        match &payload {
            ChatPayload::Genesis(g) => tables::HOME_CHAT.insert(self.kv, (&g.home, chat))?,
            ChatPayload::Statement(s) => memberships::record_change(self.kv, s, now_ms)?,
        }
        memberships::keep_former_writers(self.kv, &delta)?;
        let is_leave =
            matches!(&payload, ChatPayload::Statement(s) if s.change == ChatChange::Leave);
        self.write_membership(draft, &delta, is_leave)?;
        if kept.is_some() {
            self.reopen_if_complete(&chat, number)?;
        }
        if restricts_ms.is_some() {
            self.announce(&chain)?;
        }
        self.append_link(draft, (&chain, number), c)?;
        let (signers, judged_ms) = ([Signer::Device].into(), other_time(draft, now_ms));
        let link = ChainLink { signers, judged_ms, ..ChainLink::new(number, change) };
        draft.record(Event::ChatStatement(link));
        let text = evidence::of_statement(&c.envelope, SIGN_MEMBERSHIP, &deployment);
        draft.attach(c.envelope.hash(), text);
        Ok(Effect::Chained { chain, number, hash: delta.summary.tip.hash })
    }

    fn write_membership(
        &mut self,
        draft: &Draft<'_>,
        delta: &MembershipDelta,
        is_leave: bool,
    ) -> Result<(), KvError> {
        let chat = delta.summary.chat;
        let now_ms = draft.time_ms().max(self.judged_ms(draft, Some(delta.summary.tip.at_ms)));
        if chains::chat(self.kv, &chat)?.is_some_and(|old| old.loses_subscribers(&delta.summary)) {
            memberships::record_departure(self.kv, &chat, now_ms)?;
            tables::LAST_REMOVAL.put(self.kv, chat, &now_ms)?;
        }
        // Leaving last must end a chat no sooner than deleting it, which waits after any departure.
        if delta.summary.members == 0
            && let Some(at_ms) = tables::DEPARTED.get(self.kv, chat)?
        {
            tables::LAST_REMOVAL.put(self.kv, chat, &at_ms)?;
        }
        for (who, member) in &delta.members {
            let loses_role =
                memberships::keep_former_role(self.kv, (who, &chat), member.as_ref(), now_ms)?;
            tables::CLOSURES.set_member(self.kv, (&chat, who), member.as_ref())?;
            // Imported messages can be of any date, so orders must find the chat for all dates.
            let is_import =
                delta.summary.tip.number == 0 && delta.summary.import_floor_ms.is_some();
            let is_importer = is_import && *who == delta.summary.founder;
            let times = (if is_importer { 0 } else { delta.summary.tip.at_ms }, now_ms);
            let restricted_by = (loses_role && !is_leave).then_some(draft.entry.index);
            memberships::moved(self.kv, (who, &chat), member.is_some(), times, restricted_by)?;
        }
        for (key, invite) in &delta.invites {
            match invite {
                Some(i) => tables::INVITE.put(self.kv, (chat, key), i)?,
                None => tables::INVITE.delete(self.kv, (chat, key))?,
            }
        }
        let row = ChatRow { summary: delta.summary, entry: draft.entry.index };
        tables::CHAT_SUMMARY.put(self.kv, chat, &row)?;
        if has_ended(self.kv, &chat)? {
            start_timer(self.kv, ChainId::Chat(chat), now_ms)?;
        }
        Ok(())
    }

    /// Stores the statement for peers and moves its chain to the end of the change list.
    fn append_link(
        &mut self,
        draft: &Draft<'_>,
        (chain, position): (&ChainId, u64),
        c: &Chained,
    ) -> Result<(), KvError> {
        let entry = draft.entry.index;
        if let Some(previous) = position.checked_sub(1)
            && let Some(before) = tables::CHAIN.get(self.kv, (chain, previous))?
        {
            tables::CHANGED.delete(self.kv, before.entry)?;
        }
        let (envelope, vouchers) = (c.envelope.clone(), c.vouchers.clone());
        let row = LinkRow { entry, time_ms: draft.time_ms(), envelope, vouchers };
        tables::CHAIN.put(self.kv, (chain, position), &row)?;
        tables::CHANGED.put(self.kv, entry, chain)
    }

    /// Handles a chat statement that does not follow the tip.
    ///
    /// A fork is marked only if a blocking set of peers holds the conflicting statement. Two clients
    /// that sign at the same time merely race, and the loser signs again.
    fn misplaced(
        &mut self,
        draft: &mut Draft<'_>,
        chat: ChatId,
        c: &Chained,
        how: &SequenceError,
        reason: String,
    ) -> Result<Effect, KvError> {
        match *how {
            SequenceError::AlreadyApplied { .. } => Ok(Effect::Unchanged),
            SequenceError::Behind { have, got } => Ok(behind(draft, Some(have), got)),
            SequenceError::Fork { number, ours, .. } if c.source == Source::Held => {
                let row = ForkRow {
                    number,
                    ours,
                    entry: draft.entry.index,
                    time_ms: draft.time_ms(),
                    theirs: c.envelope.clone(),
                };
                tables::FORK.put(self.kv, chat, &row)?;
                self.announce(&ChainId::Chat(chat))?;
                draft.refuse(format!("{reason}; marked"));
                Ok(Effect::Forked { marked: true })
            }
            SequenceError::Fork { .. } => {
                draft.refuse(reason);
                Ok(Effect::Forked { marked: false })
            }
        }
    }
}

/// Discloses a statement's signer, and then the accounts that it names.
fn record_accounts(draft: &mut Draft<'_>, payload: &ChatPayload) {
    let (account, device, others) = payload.parties();
    draft.open(DisclosedKind::Account, account.0);
    draft.open(DisclosedKind::Device, device.0);
    for other in others {
        draft.open(DisclosedKind::Account, other.0);
    }
}

/// Returns the time by which a statement was judged, unless it is that of the entry.
fn other_time(draft: &Draft<'_>, judged_ms: WallMs) -> Option<WallMs> {
    (judged_ms != draft.time_ms()).then_some(judged_ms)
}

fn forked(draft: &mut Draft<'_>) -> Effect {
    draft.refuse("forked: this chat accepts no changes until officers settle it");
    Effect::Forked { marked: true }
}

fn behind(draft: &mut Draft<'_>, have: Option<u64>, got: u64) -> Effect {
    draft.refuse("behind: statements before this one are missing here");
    Effect::Behind { have, got }
}
