//! Runs a custodian's own rules on the statements of accounts, chats and authorities in its log.
//!
//! The log has no vouchers. So a statement is a finding only if the rules refuse it even with the
//! word of all peers. If it is valid only with that word, it is counted.
//!
//! A statement that no other log has is no finding, because a home can give a valid statement to
//! one honest custodian only. Withdrawals of authorities are not followed: the audit would have to
//! imitate the custodian's rules for dates, and one mistake would blame an honest custodian.

use super::Replay;
use super::disclosed_fields::DisclosedFields;
use crate::finding::Code;
use quorate_authz::chain::Source;
use quorate_authz::evidence::ProvenStatement;
use quorate_authz::identity::{
    AccountPayload, AuthorityRecord, IdentityContext, account_id, device_id,
};
use quorate_authz::membership::{ChatPayload, chat_id};
use quorate_authz::officers::Action;
use quorate_core::crypto::labels::{SIGN_ACCOUNT, SIGN_AUTHORITY, SIGN_MEMBERSHIP};
use quorate_core::refusal::require;
use quorate_core::types::{AuthorityId, HomeId, WallMs};
use quorate_log::{ChainLink, Entry, EntryKind, LoggedName, OfficersStatement, Signer};
use quorate_protocol::signers;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const DIFFERS: &str = "the entry differs from the signed statement";
const OTHER_SIGNERS: &str = "the entry names other signers than the statement has";
const NO_EVIDENCE: &str = "the log does not have its signed text";
const NOT_PROVEN: &str = "the proof of a signature is invalid";

/// How far a statement without a finding was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checked {
    Fully,
    /// It is valid only if other custodians vouched for it.
    IfVouched,
    /// The log no longer has it, or something that the rules read.
    NotFully,
}

/// The error says why the custodian had to refuse the statement.
pub(super) type Verdict = Result<Checked, String>;

/// Counts the accepted statements of accounts and chats that rest on the custodian's word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UncheckedStatements {
    /// Their fields, or those of earlier entries, have expired or are missing.
    pub without_fields: u64,
    /// They are valid only if other custodians vouched for them.
    pub without_vouchers: u64,
}

impl UncheckedStatements {
    fn count(&mut self, checked: Checked) {
        self.without_fields += u64::from(checked == Checked::NotFully);
        self.without_vouchers += u64::from(checked == Checked::IfVouched);
    }
}

/// Runs `rules` without the word of peers, and then with it.
pub(super) fn judge<T, E>(rules: impl Fn(Source) -> Result<T, E>) -> Result<(T, Checked), E> {
    match rules(Source::Attested) {
        Ok(next) => Ok((next, Checked::Fully)),
        Err(_) => rules(Source::Held).map(|next| (next, Checked::IfVouched)),
    }
}

/// The identity authorities and homes that officers have approved.
///
/// A custodian ignores those parts of a revision that its officers had withdrawn. So that this
/// blames no honest one, an authority keeps all its keys here, and a withdrawn home never returns.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Approved {
    authorities: BTreeMap<AuthorityId, AuthorityRecord>,
    /// The entity of each home, or `None` once it was withdrawn.
    homes: BTreeMap<HomeId, Option<String>>,
}

impl Approved {
    pub(super) fn add_authority(&mut self, mut record: AuthorityRecord) {
        if let Some(known) = self.authorities.remove(&record.id) {
            record.keys.retain(|key| !known.keys.contains(key));
            record.keys.extend(known.keys);
        }
        self.authorities.insert(record.id.clone(), record);
    }

    pub(super) fn set_home(&mut self, home: HomeId, entity: Option<String>) {
        if self.homes.get(&home) != Some(&None) {
            self.homes.insert(home, entity);
        }
    }

    /// Returns the authorities, with keys only for those that the entry names.
    ///
    /// So the rules refuse a statement if its entry hides an authority that it needs.
    fn named_by(&self, link: &ChainLink) -> BTreeMap<AuthorityId, AuthorityRecord> {
        let mut all = self.authorities.clone();
        for (id, record) in &mut all {
            if !link.authorities().any(|named| named == id) {
                record.keys.clear();
            }
        }
        all
    }

    /// The empty name belongs to nobody. It tells the rules that the homes are known.
    fn home_entities(&self) -> BTreeSet<String> {
        self.homes.values().flatten().cloned().chain([String::new()]).collect()
    }
}

/// Returns the time by which the custodian judged a statement, given its date if it restricts.
fn judged_ms(entry: &Entry, link: &ChainLink, restricts_ms: Option<WallMs>) -> WallMs {
    let claimed = link.judged_ms.zip(restricts_ms);
    claimed.map_or(entry.time_ms, |(judged_ms, at_ms)| judged_ms.min(entry.time_ms.max(at_ms)))
}

/// Whether a field has this value, unless it is erased.
fn shows<T: PartialEq>(field: Option<T>, value: T) -> bool {
    field.is_none_or(|shown| shown == value)
}

impl Replay {
    /// Applies a statement that the custodian did not refuse. An invalid one has no effect.
    pub(super) fn statement(&mut self, entry: &Entry, link: &ChainLink, fields: &DisclosedFields) {
        let (noun, verdict) = match entry.kind() {
            EntryKind::ChatStatement => ("a chat", self.chat_statement(entry, link, fields)),
            _ => ("an account", self.account_statement(entry, link, fields)),
        };
        match verdict {
            Ok(checked) => {
                self.unchecked.count(checked);
                if self.period.has(entry.time_ms) {
                    self.tally.unchecked.count(checked);
                }
            }
            Err(why) => {
                let what = format!("it accepted an invalid statement of {noun}: {why}");
                self.find(Code::StatementInvalid, entry, what);
            }
        }
    }

    fn account_statement(
        &mut self,
        entry: &Entry,
        link: &ChainLink,
        fields: &DisclosedFields,
    ) -> Verdict {
        let checked = match (entry.evidence, fields.evidence()) {
            (None, _) => {
                let is_known = link.signers.is_empty() && self.accounts.may_repeat(link, fields);
                require(is_known, NO_EVIDENCE)?;
                Checked::Fully
            }
            (Some(_), None) => {
                self.accounts.forget(fields.account(0));
                Checked::NotFully
            }
            (Some(_), Some(text)) => self.check_account_statement(entry, link, fields, text)?,
        };
        self.accounts.note(entry, link, fields);
        Ok(checked)
    }

    fn check_account_statement(
        &mut self,
        entry: &Entry,
        link: &ChainLink,
        fields: &DisclosedFields,
        evidence: &str,
    ) -> Verdict {
        let deployment = &self.deployment;
        let proven = ProvenStatement::read(evidence, SIGN_ACCOUNT, deployment).ok_or(NOT_PROVEN)?;
        let payload: AccountPayload =
            proven.envelope().read("account statement").map_err(|e| e.to_string())?;
        let (account, number, change, device, restricts_ms) = match &payload {
            AccountPayload::Genesis(g) => {
                (account_id(proven.envelope()), 0, "genesis", Some(device_id(&g.device)), None)
            }
            AccountPayload::Statement(s) => {
                let restricts_ms = s.change.removes_rights().then_some(s.at_ms);
                (s.account, s.number, s.change.name(), s.change.device(), restricts_ms)
            }
            AccountPayload::Restriction(r) => {
                (r.account, 0, r.change.name(), r.change.device(), Some(r.at_ms))
            }
        };
        let change = LoggedName::from(change);
        let is_void = change == LoggedName::Close && link.change == LoggedName::from("void_close");
        let is_same = link.number == number
            && (link.change == change || is_void)
            && shows(fields.account(0), account)
            && device.is_none_or(|device| shows(fields.device(0), device));
        require(is_same, DIFFERS)?;
        // The approval of an authority may be among the pruned entries.
        if self.from > 0 {
            return Ok(Checked::NotFully);
        }
        let (approved, keys) = (&self.governance.approved, proven.signers());
        let (authorities, before) = (&approved.named_by(link), self.accounts.history(&account));
        if before.is_none() && !matches!(payload, AccountPayload::Genesis(_)) {
            require(self.accounts.is_partial(), "the log does not have the account")?;
            let signed = signers::authorities_among(&keys, authorities).len();
            let is_named = !link.signers.is_empty() && signed == link.authorities().count();
            require(is_named, OTHER_SIGNERS)?;
            return Ok(Checked::NotFully);
        }
        let ctx = IdentityContext {
            deployment,
            now_ms: judged_ms(entry, link, restricts_ms),
            source: Source::Held,
            authorities,
            home_entities: &approved.home_entities(),
            // The word of peers shortens the wait to its minimum anyway.
            recovery_wait_ms: 0,
        };
        let rules = |source| proven.apply_to_account(before, &IdentityContext { source, ..ctx });
        let (after, checked) = judge(rules).map_err(|why| why.to_string())?;
        let signed = signers::of_account(&keys, (before, &after), authorities);
        require(signed == link.signers, OTHER_SIGNERS)?;
        require(change != LoggedName::Close || is_void == after.closed_ms.is_none(), DIFFERS)?;
        self.accounts.store(after, entry.index);
        Ok(checked)
    }

    fn chat_statement(
        &mut self,
        entry: &Entry,
        link: &ChainLink,
        fields: &DisclosedFields,
    ) -> Verdict {
        if link.change == LoggedName::ReplaceTip {
            return self.chats.replace_tip(fields.chat(0), link.number);
        }
        if entry.evidence.is_none() {
            let is_known = |chat| self.chats.may_have(&chat, link.number);
            require(link.signers.is_empty() && fields.chat(0).is_none_or(is_known), NO_EVIDENCE)?;
            return Ok(Checked::Fully);
        }
        let Some(evidence) = fields.evidence() else {
            self.chats.forget(fields.chat(0));
            return Ok(Checked::NotFully);
        };
        let proven =
            ProvenStatement::read(evidence, SIGN_MEMBERSHIP, &self.deployment).ok_or(NOT_PROVEN)?;
        let payload: ChatPayload =
            proven.envelope().read("chat statement").map_err(|e| e.to_string())?;
        let (chat, number, change, restricts_ms) = match &payload {
            ChatPayload::Genesis(g) => {
                require(entry.home.as_ref() == Some(&g.home), DIFFERS)?;
                (chat_id(proven.envelope()), 0, "genesis", None)
            }
            ChatPayload::Statement(s) => {
                (s.chat, s.number, s.change.name(), s.change.restricts().then_some(s.at_ms))
            }
        };
        let (account, device, others) = payload.parties();
        let accounts = [account].into_iter().chain(others.iter().copied());
        let is_same = (link.number, &link.change) == (number, &LoggedName::from(change))
            && shows(fields.chat(0), chat)
            && shows(fields.device(0), device)
            && entry.accounts.len() == 1 + others.len()
            && fields.accounts().zip(accounts).all(|(field, account)| shows(field, account));
        require(is_same, DIFFERS)?;
        require(link.signers == BTreeSet::from([Signer::Device]), OTHER_SIGNERS)?;
        let at = (&self.deployment, judged_ms(entry, link, restricts_ms));
        self.chats.statement((chat, entry.index), (&proven, &payload), at, &self.accounts)
    }

    /// Learns an authority's next key. `signed` is `None` for a repeated statement.
    pub(super) fn rotate_authority(
        &mut self,
        entry: &Entry,
        id: &AuthorityId,
        signed: Option<&str>,
    ) {
        let Some(evidence) = signed.filter(|_| self.from == 0) else { return };
        let rotate = || -> Result<AuthorityRecord, String> {
            let known = self.governance.approved.authorities.get(id);
            let known = known.ok_or("the officers did not approve it")?;
            let proven = ProvenStatement::read(evidence, SIGN_AUTHORITY, &self.deployment);
            // The custodian may have another newest key, so the version proves nothing.
            let keyless = AuthorityRecord { keys: Vec::new(), ..known.clone() };
            proven.ok_or(NOT_PROVEN)?.apply_to_authority(&keyless).map_err(|why| why.to_string())
        };
        match rotate() {
            Ok(record) => self.governance.approved.add_authority(record),
            Err(why) => {
                let what = format!("it accepted an invalid key of identity authority {id}: {why}");
                self.find(Code::StatementInvalid, entry, what);
            }
        }
    }

    pub(super) fn close_account(&mut self, entry: &Entry, fields: &DisclosedFields) {
        let Some(account) = fields.account(0) else {
            self.accounts.forget(None);
            self.chats.miss_closing();
            return;
        };
        if !self.accounts.close(account, entry) {
            let what = "an account was closed without its owner's statement or absence";
            self.find(Code::DecisionUnauthorised, entry, what);
        }
        self.chats.close(&account, entry.index);
    }

    /// Applies a decision of the officers, if it settles a fork.
    pub(super) fn settle(
        &mut self,
        entry: &Entry,
        logged: &OfficersStatement,
        fields: &DisclosedFields,
    ) {
        match (self.governance.proposal_of(entry).and_then(|(_, action)| action), &logged.change) {
            (Some(Action::SettleChat(branch)), _) => self.chats.settle(branch),
            (Some(Action::SettleFork { account, discard }), _) => {
                self.accounts.settle(account, discard);
            }
            (None, Some(LoggedName::SettleChat)) => self.chats.forget(fields.chat(0)),
            (None, Some(LoggedName::SettleFork)) => self.accounts.forget(fields.account(0)),
            _ => {}
        }
    }
}
