//! Stores account statements, and the officers' settlement of a fork.

use super::{NO_DEPLOYMENT, behind};
use crate::apply::decisions::{ActionResult, impossible};
use crate::apply::{Draft, Run};
use crate::command::Chained;
use crate::command::reply::Effect;
use crate::state::accounts::{account_history, check_account_statement};
use crate::state::rows::AccountRow;
use crate::state::tables;
use quorate_authz::chain::{ChainId, SequenceError};
use quorate_authz::identity::{
    AccountHistory, AccountPayload, AccountState, IdentityRefusal, account_id, device_id,
};
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, StatementHash};
use quorate_log::{ChainLink, DisclosedKind, Event, LoggedName};
use std::collections::BTreeSet;

/// The log entry of a settlement names each restored device, and must stay within its size limit.
const RESTORED_DEVICES_MAX: usize = 256;

impl Run<'_> {
    pub(in crate::apply) fn account_statement(
        &mut self,
        draft: &mut Draft<'_>,
        c: &Chained,
    ) -> Result<Effect, KvError> {
        let Some(deployment) = self.custody.deployment else {
            return Ok(draft.refuse(NO_DEPLOYMENT));
        };
        let (mut revoked, mut at_ms) = (BTreeSet::new(), 0);
        let (account, number, change, device, restricts) = match c
            .envelope
            .read("account statement")
        {
            Ok(AccountPayload::Genesis(g)) => {
                (account_id(&c.envelope), 0, "genesis", Some(device_id(&g.device)), false)
            }
            Ok(AccountPayload::Statement(s)) => {
                (revoked, at_ms) = (s.change.revoked(), s.at_ms);
                (s.account, s.number, s.change.name(), s.change.device(), s.change.removes_rights())
            }
            Err(e) => return Ok(draft.refuse(e.to_string())),
        };
        draft.record(Event::AccountStatement(ChainLink { number, change: change.into() }));
        draft.open(DisclosedKind::Account, account.0);
        if let Some(device) = device {
            draft.open(DisclosedKind::Device, device.0);
        }
        if let Some(refused) = self.refuse_unapproved_relay(draft, c)? {
            return Ok(refused);
        }
        let now_ms = self.judged_ms(draft, restricts.then_some(at_ms));
        let checked = check_account_statement(self.kv, &deployment, now_ms, c.source, &c.envelope);
        let history = match checked? {
            Ok(history) => history,
            Err(e) if e.is_repetition() => return Ok(Effect::Unchanged),
            Err(IdentityRefusal::SequenceError(SequenceError::Behind { have, got })) => {
                return Ok(behind(draft, Some(have), got));
            }
            Err(e) => return Ok(draft.refuse_statement(e.code().into(), e)),
        };
        // Audits need the devices that a recovery revokes. Only now is their number checked.
        for other in revoked.into_iter().filter(|other| Some(*other) != device) {
            draft.open(DisclosedKind::Device, other.0);
        }
        let chain = ChainId::Account(account);
        let position = self.store_account(&history)?;
        self.append_link(draft, (&chain, position), &c.envelope, restricts)?;
        Ok(Effect::Chained { chain, number, hash: StatementHash(c.envelope.hash()) })
    }

    /// Returns the position of the statement that arrived last.
    pub(in crate::apply) fn store_account(
        &mut self,
        history: &AccountHistory,
    ) -> Result<u64, KvError> {
        let (account, last) = (&history.account, history.hashes().len() as u64 - 1);
        let closes_ms = history.closes_ms();
        if let Some(before) = tables::ACCOUNT.get(self.kv, account)? {
            tables::CLOSES.delete(self.kv, (before.closes_ms, account))?;
            self.announce(&ChainId::Account(*account))?;
        }
        tables::CLOSES.put(self.kv, (closes_ms, account), &None)?;
        let row = AccountRow {
            state: AccountState::clone(history),
            last,
            digest: history.digest(),
            closes_ms,
        };
        tables::ACCOUNT.put(self.kv, account, &row)?;
        tables::HISTORY.put(self.kv, account, history)?;
        match history.disputed().next() {
            Some(_) => tables::DISPUTED.insert(self.kv, account)?,
            None => tables::DISPUTED.delete(self.kv, account)?,
        }
        Ok(last)
    }

    /// Returns the account as it would be after the officers discarded these statements.
    ///
    /// The entry names the devices that are no longer revoked, so that audits accept their releases.
    pub(in crate::apply) fn settled(
        &self,
        draft: &mut Draft<'_>,
        account: &AccountId,
        discard: &BTreeSet<StatementHash>,
    ) -> ActionResult<AccountHistory> {
        let before = account_history(self.kv, account)?;
        let before = before.ok_or_else(|| impossible("the account is not known here"))?;
        let after = before.settle(discard).map_err(impossible)?;
        let restored =
            Vec::from_iter(before.revoked.keys().filter(|d| !after.revoked.contains_key(d)));
        if restored.len() > RESTORED_DEVICES_MAX {
            return Err(impossible(format!(
                "it would restore {} revoked devices, and at most {RESTORED_DEVICES_MAX} are allowed; keep the statements that revoke them",
                restored.len()
            )));
        }
        // One entry can check the action several times.
        if draft.officers().change.replace(LoggedName::SettleFork).is_none() {
            draft.open(DisclosedKind::Account, account.0);
            for device in restored {
                draft.open(DisclosedKind::Device, device.0);
            }
        }
        Ok(after)
    }
}
