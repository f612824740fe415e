//! Describes each log entry in one sentence.

use super::names::Labels;
use crate::replay::changes::{self, appointed, list};
use crate::replay::disclosed_fields::DisclosedFields;
use crate::replay::governance::{completes_quorum, verified};
use crate::words::{counted, one_line};
use quorate_authz::officers::{Action, OfficerKey, Statement};
use quorate_core::types::DeploymentId;
use quorate_log::{DisclosedField, Entry, EntryKind, Hash, KeyOutcome, LoggedName, Subject};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// More chats in one entry are only counted.
const CHATS_MAX: usize = 3;

/// Describes entries in log order. It learns names and proposals from the entries that it sees.
pub struct Narrator {
    deployment: DeploymentId,
    names: Labels,
    admitted: changes::Names,
    proposals: BTreeMap<Hash, String>,
}

impl Narrator {
    pub fn new(deployment: DeploymentId, names: Labels) -> Self {
        Self { deployment, names, admitted: changes::Names::default(), proposals: BTreeMap::new() }
    }

    /// Returns one line. Disclosed fields that do not match the entry are not shown.
    pub fn describe(&mut self, entry: &Entry, fields: &[DisclosedField]) -> String {
        let (fields, valid) = DisclosedFields::verify(entry, fields);
        let mut out = self.action(entry, &fields);
        // In these entries the sentence has the reason already.
        let is_described = entry.lease_key.is_some() || entry.kind == EntryKind::AuditSigned;
        out.extend(
            entry
                .reason
                .as_ref()
                .filter(|_| !is_described)
                .map(|reason| format!(" (\"{reason}\")")),
        );
        if !entry.done {
            out = format!(
                "refused, {}: {out}",
                entry.refused.as_deref().unwrap_or("no reason given")
            );
        }
        if !valid {
            out += "; WARNING: the custodian disclosed a false account or chat";
        }
        one_line(&out)
    }

    fn named(&self, noun: &str, id: Option<impl Display>) -> String {
        match id {
            Some(id) => format!("{noun} {}", self.names.label(&id)),
            None => format!("an undisclosed {noun}"),
        }
    }

    fn chats(&self, entry: &Entry, fields: &DisclosedFields) -> String {
        let all: Option<BTreeSet<_>> = fields.chats().collect();
        match all.filter(|all| (1..=CHATS_MAX).contains(&all.len())) {
            Some(all) => list(all.iter().map(|chat| self.named("chat", Some(chat)))),
            None if entry.scope == Some(Subject::All) => "all chats".into(),
            None => counted(entry.chats.len(), "chat"),
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn action(&mut self, entry: &Entry, fields: &DisclosedFields) -> String {
        use EntryKind as K;
        let operator = entry
            .operator
            .as_ref()
            .map_or("the custodian".into(), |o| format!("operator {}", o.name));
        let (chats, account) =
            (self.chats(entry, fields), self.named("account", fields.account(0)));
        let shares = format!("{} of {chats}", outcomes(entry));
        let (home, node, number) = (list(&entry.home), list(entry.node), list(entry.number));
        let key = format!("{} key version {}", list(&entry.key_kind), list(entry.version));
        let (order, reason) = (self.named("order", entry.order), list(&entry.reason));
        let (size, authority) =
            (list(entry.checkpoint.as_ref().map(|h| h.size)), list(&entry.identity_authority));
        match entry.kind {
            K::Store => format!("{shares} from home {home}"),
            K::Release | K::MandateRelease => {
                format!("{shares} for a {} by {account}", reason.replace('_', " "))
            }
            K::OrderRelease => format!("{shares} under {order}"),
            K::MoveDeal if entry.reason.is_some() => {
                format!("{shares} to repair those of custodian {reason}")
            }
            K::MoveDeal | K::MoveStore | K::MoveRefused if entry.number == Some(0) => {
                format!("{shares} in a repair of missing shares")
            }
            K::MoveDeal | K::MoveStore | K::MoveRetire | K::MoveRefused => {
                format!("{shares} in a move to {}", self.named("policy", entry.policy))
            }
            K::Abandon => format!("{shares}, which the home never used"),
            K::Expire => format!("{shares} at their expiry"),
            K::Erase if entry.accounts.is_empty() => format!("{shares} for home {home}"),
            K::Erase => format!("{shares} for a deletion by {account}"),
            K::FieldsExpired => {
                format!("erased the year-old disclosed fields before entry {number}")
            }
            K::AccountClosed => format!("closed {account} for good, as agreed by {reason}"),
            K::Freeze => format!("{operator} froze {chats}"),
            K::MoveFreeze => format!("inherited the freeze of {chats} from {reason} in a move"),
            K::MoveThaw => format!("ended the inherited freeze of {chats}, not frozen at {reason}"),
            K::Takeover => {
                format!("accepted the {} of takeover {number} of home {home}", list(&entry.change))
            }
            K::AttestKey => format!("node {node} stored {key}"),
            K::UseVersion => format!("began to use {key}"),
            K::DropVersion => format!("retired {key}"),
            K::KeyRotation => format!("{operator} started a key rotation"),
            K::Rewrap => format!("re-encrypted {}", counted(entry.rewrapped.unwrap_or(0), "share")),
            K::KeyHandover => format!("handed keys over to node {node}"),
            K::KeySlots => format!("{operator} changed who can unlock node {node}"),
            K::NodeUnlocked => format!("{operator} unlocked node {node}"),
            K::NodeLocked => format!("{operator} locked node {node}"),
            K::NodeStarted => format!("node {node} started with version {}", list(&entry.build)),
            K::Voters => format!("set the voting nodes to {}", list(&entry.voters)),
            K::EraseFields => {
                format!("{operator} erased disclosed fields of entries {}", list(&entry.entries))
            }
            K::RegisterAuthority => format!("{operator} added identity authority {authority}"),
            K::RegisterHome => format!("{operator} added home {home}"),
            K::RegisterCustodians => format!("{operator} added custodians"),
            K::RotateAuthority => format!("accepted a new key of identity authority {authority}"),
            K::AccountStatement | K::ChatStatement => {
                format!("{account} {}", self.statement(entry, fields, &chats))
            }
            K::OfficerBootstrap | K::OfficerRecovery | K::OfficerProposal | K::OfficerDecision => {
                self.officers(entry, &chats)
            }
            K::Order => format!("received {order} for {chats}"),
            K::CheckpointLost if entry.checkpoint.is_none() => {
                "recovered without a majority of its nodes".into()
            }
            K::CheckpointLost => format!("noticed a rollback: its log once had {size} entries"),
            K::Possession => {
                format!("checked {} for an auditor", counted(entry.checked.unwrap_or(0), "share"))
            }
            K::AuditSigned => format!("auditor {reason} signed for the first {size} entries"),
            K::Pruned => format!("deleted the entries before entry {number}"),
            K::MetadataDisclosed => format!("home {home} registered metadata disclosure {number}"),
        }
    }

    fn statement(&self, entry: &Entry, fields: &DisclosedFields, chat: &str) -> String {
        let (device, other) =
            (self.named("device", fields.device(0)), self.named("account", fields.account(1)));
        match (
            entry.kind == EntryKind::ChatStatement,
            entry.change.clone().unwrap_or_else(|| "unreadable".into()),
        ) {
            (false, LoggedName::Genesis) => format!("enrolled with {device}"),
            (false, LoggedName::AddDevice) => format!("added {device}"),
            (false, LoggedName::Renew) => format!("renewed {device}"),
            (false, LoggedName::Revoke) => format!("revoked {device}"),
            (false, LoggedName::RecoverBegin) => format!("is being recovered for {device}"),
            (false, LoggedName::RecoverFinish) => format!("was recovered for {device}"),
            (false, LoggedName::Close) => "was closed by its owner".into(),
            (false, LoggedName::Veto) => "stopped its recovery".into(),
            (false, change) => {
                format!("changed its settings: {}", change.to_string().replace('_', " "))
            }
            (true, LoggedName::Genesis) if entry.accounts.len() > 1 => {
                format!("created {chat} with {other}")
            }
            (true, LoggedName::Genesis) => format!("created {chat}"),
            (true, LoggedName::Join) => format!("joined {chat}"),
            (true, LoggedName::Leave) => format!("left {chat}"),
            (true, LoggedName::Add) => format!("added {other} to {chat}"),
            (true, LoggedName::AddMany) => {
                let count = entry.accounts.len().saturating_sub(1);
                format!("added {} to {chat}", counted(count, "account"))
            }
            (true, LoggedName::AllowSubscribers) => format!("let every account read {chat}"),
            (true, LoggedName::AddBot) => format!("added {other} to {chat} as a bot"),
            (true, LoggedName::Remove) => format!("removed {other} from {chat}"),
            (true, LoggedName::SetRole) => format!("changed the role of {other} in {chat}"),
            (true, change) => format!("changed {chat}: {}", change.to_string().replace('_', " ")),
        }
    }

    fn learn(&mut self, action: &Action) {
        match action {
            Action::AddOfficer { officer } => {
                self.admitted.officers.entry(officer.public.id()).or_insert(officer.name.clone());
            }
            Action::ReplaceKey { officer, public } => {
                let name = self.admitted.officer(officer);
                self.admitted.officers.entry(public.id()).or_insert(name);
            }
            Action::AdmitAuditor { auditor } => {
                self.admitted.auditors.entry(auditor.id()).or_insert(auditor.name.clone());
            }
            _ => {}
        }
    }

    fn officers(&mut self, entry: &Entry, chats: &str) -> String {
        let act = entry.acts.first();
        let proposed = match verified(entry, &self.deployment).ok().flatten() {
            Some((Statement::Bootstrap(new), _)) => {
                self.admitted
                    .officers
                    .extend(new.officers.iter().map(|o| (o.public.id(), o.name.clone())));
                let how = if entry.kind == EntryKind::OfficerRecovery {
                    " without the former ones"
                } else {
                    ""
                };
                return format!("appointed officers{how}: {}", appointed(&new));
            }
            Some((Statement::Proposal(proposal), _)) => {
                self.learn(&proposal.act);
                self.admitted.describe(&proposal.act)
            }
            _ if entry.officer.is_none() => return "received a statement of officers".into(),
            _ => act.map(LoggedName::to_string).unwrap_or_default().replace('_', " "),
        };
        let keys = entry.signatures.iter().filter_map(|(key, _)| key.parse::<OfficerKey>().ok());
        let ids = keys.map(|key| key.id()).chain(entry.officer);
        let by = list(ids.map(|id| self.admitted.officer(&id)).collect::<BTreeSet<_>>());
        let verb = match act {
            Some(LoggedName::Approve) => "approved",
            Some(LoggedName::Reject) => "rejected",
            Some(LoggedName::Withdraw) => "withdrew",
            _ => {
                self.proposals.extend(entry.proposal.map(|id| (id.0, proposed)));
                "signed"
            }
        };
        let mut subject = match entry.proposal.and_then(|id| self.proposals.get(&id.0)) {
            Some(what) => format!("the proposal \"{what}\""),
            None if entry.order.is_some() => self.named("order", entry.order),
            None => self.named("proposal", entry.proposal),
        };
        subject.extend((!entry.chats.is_empty()).then(|| format!(" for {chats}")));
        let outcome = if completes_quorum(entry) { ", which decided it" } else { "" };
        format!("{by} {verb} {subject}{outcome}")
    }
}

/// Summarises what happened to the shares of an entry.
fn outcomes(entry: &Entry) -> String {
    let mut counts: BTreeMap<(&str, String), usize> = BTreeMap::new();
    for line in &entry.keys {
        let words = match line.outcome {
            KeyOutcome::Dealt => ("dealt", String::new()),
            KeyOutcome::Stored | KeyOutcome::Received => ("stored", String::new()),
            KeyOutcome::AlreadyStored => ("already had", String::new()),
            KeyOutcome::Released => ("released", String::new()),
            KeyOutcome::Destroyed | KeyOutcome::Retired | KeyOutcome::MovedAway => {
                ("destroyed", String::new())
            }
            KeyOutcome::Scheduled => ("scheduled the destruction of", String::new()),
            KeyOutcome::NotHeld => ("did not have", String::new()),
            why => ("refused", format!(" ({why})").replace('_', " ")),
        };
        *counts.entry(words).or_default() += 1;
    }
    match counts.is_empty() {
        true => "handled no share".into(),
        false => list(
            counts.iter().map(|((verb, why), n)| format!("{verb} {}{why}", counted(n, "share"))),
        ),
    }
}
