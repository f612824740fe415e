//! Carries out a choice between the branches of a chat, by officers or by a quorum of peers.
//!
//! Officers name statements by hash. The statements themselves still arrive from a peer or the
//! home, and must be signed by a member with the right to make the change.

use crate::apply::decisions::{ActionResult, impossible};
use crate::apply::{Draft, Run};
use crate::command::reply::Effect;
use crate::command::{ChainKind, ChainPosition, Chained};
use crate::state::rows::{ForkRow, LinkRow};
use crate::state::{chains, memberships, tables};
use quorate_authz::chain::ChainId;
use quorate_authz::membership::MembershipDelta;
use quorate_authz::officers::{ChatBranch, KEPT_STATEMENTS_MAX};
use quorate_core::types::kv::KvError;
use quorate_core::types::{ChatId, StatementHash};
use quorate_log::{ChainLink, Event, LoggedName};

/// Statements that one decision can discard.
const DISCARDED_MAX: u64 = 4_096;

impl Run<'_> {
    /// Returns the number of the chat's tip, if the officers can choose this branch.
    pub(in crate::apply) fn check_branch(
        &self,
        draft: &mut Draft<'_>,
        branch: &ChatBranch,
    ) -> ActionResult<u64> {
        draft.officers().change = Some(LoggedName::SettleChat);
        draft.chat(&branch.chat);
        let chat = chains::chat(self.kv, &branch.chat)?;
        let tip = chat.ok_or_else(|| impossible("the chat is not known here"))?.tip.number;
        let (first, last) = (tip.saturating_sub(DISCARDED_MAX) + 1, tip + 1);
        if !(first..=last).contains(&branch.from) {
            return Err(impossible(format!(
                "the branch must begin at statement {first} to {last}"
            )));
        }
        if !(1..=KEPT_STATEMENTS_MAX).contains(&branch.keep.len()) {
            return Err(impossible(format!("name 1 to {KEPT_STATEMENTS_MAX} statements to keep")));
        }
        Ok(tip)
    }

    /// Reserves the branch's numbers for its statements, and discards conflicting ones.
    pub(in crate::apply) fn keep_branch(
        &mut self,
        draft: &mut Draft<'_>,
        branch: &ChatBranch,
    ) -> ActionResult<()> {
        let (chat, mut tip) = (&branch.chat, self.check_branch(draft, branch)?);
        // This decision replaces earlier ones about the same and later numbers.
        let replaced = tables::KEPT.under(chat).from((chat, branch.from));
        for key in replaced.keys(self.kv, 2 * DISCARDED_MAX as usize)? {
            tables::KEPT.delete(self.kv, key)?;
        }
        for (number, hash) in (branch.from..).zip(&branch.keep) {
            tables::KEPT.put(self.kv, (chat, number), hash)?;
            if number <= tip && self.chat_link(chat, number)?.envelope.hash() != hash.0 {
                (number..=tip).rev().try_for_each(|n| self.discard_tip(draft, chat, n))?;
                tip = number - 1;
            }
        }
        Ok(self.reopen_if_complete(chat, tip)?)
    }

    /// Discards a chat's newest statement, if `both` can then be applied. The caller applies them.
    pub(in crate::apply) fn make_way_for(
        &mut self,
        draft: &mut Draft<'_>,
        both: &[Chained; 2],
    ) -> Result<Effect, KvError> {
        let [first, second] =
            both.each_ref().map(|c| ChainPosition::read(ChainKind::Chat, &c.envelope));
        let Ok(ChainPosition { chain: ChainId::Chat(chat), number: number @ 1.., hash, .. }) =
            first
        else {
            return Ok(draft.refuse("only a later statement of a chat can replace a tip"));
        };
        draft.record(Event::ChatStatement(ChainLink::new(number, LoggedName::ReplaceTip)));
        draft.chat(&chat);
        let is_rival = chains::chat(self.kv, &chat)?
            .is_some_and(|own| own.tip.number == number && own.tip.hash != hash);
        if !is_rival || !second.is_ok_and(|at| at.previous == Some(hash)) {
            return Ok(draft.refuse("the statements are not a rival of the tip and its successor"));
        }
        let discard = |run: &mut Run<'_>| {
            run.discard_tip(draft, &chat, number)?;
            // The mark stays if officers have chosen a statement with this number.
            run.reopen_if_complete(&chat, number - 1)
        };
        let tried = self.custody.try_step(&*self.kv, self.clock_ms, &|trial| {
            discard(trial)?;
            for c in both {
                let (index, time_ms) = (draft.entry.index, draft.time_ms());
                let mut unlogged = trial.draft(draft.randomness, index, time_ms, Event::Invalid {});
                match trial.chat_statement(&mut unlogged, c)? {
                    Effect::Chained { .. } => {}
                    refused => return Ok(refused),
                }
            }
            Ok(Effect::Done)
        })?;
        if tried != Effect::Done {
            return Ok(draft.refuse("the statements that would replace the tip are not valid here"));
        }
        discard(self).map(|()| Effect::Done)
    }

    /// Ends a settlement, unless a kept statement after `tip` has yet to arrive.
    pub(super) fn reopen_if_complete(&mut self, chat: &ChatId, tip: u64) -> Result<(), KvError> {
        if chains::kept_statement(self.kv, chat, tip + 1)?.is_some() {
            return tables::SETTLING.insert(self.kv, chat);
        }
        tables::SETTLING.delete(self.kv, chat)?;
        tables::FORK.delete(self.kv, chat)
    }

    /// Stores the present values of the rows that `delta` is about to change.
    pub(super) fn save_undo(&mut self, delta: &MembershipDelta) -> Result<(), KvError> {
        let chat = &delta.summary.chat;
        let Some(summary) = chains::chat(self.kv, chat)? else { return Ok(()) };
        let mut undo = MembershipDelta { summary, ..delta.clone() };
        for (account, member) in &mut undo.members {
            *member = tables::MEMBER.get(self.kv, (chat, *account))?;
        }
        for (key, invite) in &mut undo.invites {
            *invite = tables::INVITE.get(self.kv, (chat, *key))?;
        }
        tables::CHAT_UNDO.put(self.kv, (chat, delta.summary.tip.number), &undo)
    }

    fn discard_tip(
        &mut self,
        draft: &Draft<'_>,
        chat: &ChatId,
        number: u64,
    ) -> Result<(), KvError> {
        let chain = ChainId::Chat(*chat);
        let (link, previous) = (self.chat_link(chat, number)?, self.chat_link(chat, number - 1)?);
        let undo =
            tables::CHAT_UNDO.get(self.kv, (chat, number))?.ok_or_else(|| missing(number))?;
        self.write_membership(draft, &undo, false)?;
        // A role from a discarded statement was never valid, so it authorises no deletion.
        for (account, member) in &undo.members {
            tables::FORMER_WRITER.delete(self.kv, (chat, account, number))?;
            let restored = member.as_ref().map(|member| member.role);
            memberships::retain_former_roles(self.kv, (account, chat), |role| {
                Some(role) <= restored
            })?;
        }
        tables::CHAT_UNDO.delete(self.kv, (chat, number))?;
        tables::CHAIN.delete(self.kv, (chain, number))?;
        tables::CHANGED.delete(self.kv, link.entry)?;
        tables::CHANGED.put(self.kv, previous.entry, &chain)?;
        self.announce(&chain)?;
        // The chat may now have members that both branches removed, so nobody is served.
        let (ours, entry) = (StatementHash(link.envelope.hash()), draft.entry.index);
        let mark = ForkRow { number, ours, entry, time_ms: draft.time_ms(), theirs: link.envelope };
        tables::FORK.put(self.kv, chat, &mark)
    }

    fn chat_link(&self, chat: &ChatId, number: u64) -> Result<LinkRow, KvError> {
        let link = tables::CHAIN.get(self.kv, (ChainId::Chat(*chat), number))?;
        link.ok_or_else(|| missing(number))
    }
}

fn missing(number: u64) -> KvError {
    KvError(format!("a row of a chat's statement {number} is missing"))
}
