//! Describes each log entry in one sentence.

use super::names::Labels;
use crate::replay::changes::{self, appointed, list};
use crate::replay::disclosed_fields::DisclosedFields;
use crate::replay::governance::{completes_quorum, verified};
use crate::words::{counted, one_line, short};
use quorate_authz::officers::{Action, OfficerKey, Statement};
use quorate_core::types::DeploymentId;
use quorate_log::{
    ChainLink, DisclosedField, Entry, EntryKind, Event, HexBytes, KeyOutcome, LoggedName,
    OfficersStatement, Signer, Subject,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// More chats in one entry are only counted.
const CHATS_MAX: usize = 3;

/// Describes entries in log order. It learns names and proposals from the entries that it sees.
pub struct Narrator {
    deployment: DeploymentId,
    names: Labels,
    pub(super) seen: Seen,
}

/// The officers, auditors and proposals of earlier entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Seen {
    admitted: changes::Names,
    proposals: BTreeMap<HexBytes<32>, String>,
}

impl Narrator {
    pub fn new(deployment: DeploymentId, names: Labels) -> Self {
        Self { deployment, names, seen: Seen::default() }
    }

    /// Returns one line. Disclosed fields that do not match the entry are not shown.
    pub fn describe(&mut self, entry: &Entry, fields: &[DisclosedField]) -> String {
        let (fields, valid) = DisclosedFields::verify(entry, fields);
        let mut out = self.action(entry, &fields);
        // The sentence about a release has the reason already.
        let is_described = entry.event.release().is_some();
        out.extend(
            entry
                .reason
                .as_ref()
                .filter(|_| !is_described)
                .map(|reason| format!(" (\"{reason}\")")),
        );
        if let Some(why) = &entry.refused {
            out = format!("refused, {why}: {out}");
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
            None if entry.event.freeze_scope() == Some(Subject::All) => "all chats".into(),
            None => counted(entry.chats.len(), "chat"),
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn action(&mut self, entry: &Entry, fields: &DisclosedFields) -> String {
        let operator = entry
            .operator
            .as_ref()
            .map_or("the custodian".into(), |o| format!("operator {}", o.name));
        let (chats, account) =
            (self.chats(entry, fields), self.named("account", fields.account(0)));
        let shares = format!("{} of {chats}", outcomes(entry));
        let (home, order) = (list(&entry.home), self.named("order", entry.event.order()));
        match &entry.event {
            Event::Invalid {} => "received an invalid command".into(),
            Event::Store { .. } => format!("{shares} from home {home}"),
            Event::Release(_) | Event::MandateRelease(_) => {
                format!("{shares} for a {} by {account}", list(&entry.reason).replace('_', " "))
            }
            Event::OrderRelease(_) => format!("{shares} under {order}"),
            Event::MoveDeal { absent: Some(absent), .. } => {
                format!("{shares} to repair those of custodian {absent}")
            }
            Event::MoveDeal { batch, .. }
            | Event::MoveStore { batch, .. }
            | Event::MoveRetire { batch, .. }
            | Event::MoveRefused { batch } => match batch.generation {
                0 => format!("{shares} in a repair of missing shares"),
                _ => format!("{shares} in a move to {}", self.named("policy", Some(batch.to))),
            },
            Event::Abandon {} => format!("{shares}, which the home never used"),
            Event::Expire {} => format!("{shares} at their expiry"),
            Event::Erase { cause: LoggedName::AccountsClosed, .. } => {
                let asked = entry.home.as_ref().map(|home| format!("as home {home} asked"));
                let why = asked.unwrap_or_else(|| "by its own timer".into());
                format!("{shares}, whose members have all left or closed their accounts, {why}")
            }
            Event::Erase { cause, .. } if entry.accounts.is_empty() => {
                format!("{shares} for home {home} (\"{cause}\")")
            }
            Event::Erase { cause, .. } => {
                format!("{shares} for a deletion by {account} (\"{cause}\")")
            }
            Event::Deletion { what, authority, pending_until_ms, .. } => format!(
                "received the {}deletion {} (\"{what}\") by {account} in {chats}, which must destroy {}",
                if pending_until_ms.is_some() { "pending " } else { "" },
                short(authority),
                counted(entry.keys.len(), "share")
            ),
            Event::DeletionCancelled { cancels, .. } => {
                format!("{account} cancelled the pending deletion {} in {chats}", short(cancels))
            }
            Event::Archive { is_on: true } => format!("{operator} started the archive of the log"),
            Event::Archive { is_on: false } => format!("{operator} stopped the archive of the log"),
            Event::FieldsExpired { kept_from } => {
                format!("erased the year-old disclosed fields before entry {kept_from}")
            }
            Event::AccountClosed { agreed } => {
                format!("closed {account} for good, as agreed by {}", list(agreed))
            }
            Event::PermissionEffective { proposal, action } => {
                match self.seen.proposals.get(proposal) {
                    Some(what) => format!("put the decision \"{what}\" into effect"),
                    None => format!("put the decision {action} into effect"),
                }
            }
            Event::TimeSetBack { .. } => {
                "set the time of its log back to that of its witnesses".into()
            }
            Event::Freeze { .. } => format!("{operator} froze {chats}"),
            Event::MoveFreeze(freeze) => {
                format!(
                    "inherited the freeze of {chats} from {} in a move",
                    list(&freeze.reported_by)
                )
            }
            Event::MoveThaw(freeze) => {
                let by = list(&freeze.reported_by);
                format!("ended the inherited freeze of {chats}, not frozen at {by}")
            }
            Event::Takeover { number, is_confirmed, .. } => {
                changes::takeover(entry, *number, *is_confirmed)
            }
            Event::AttestKey { key_kind, version, node } => {
                format!("node {node} stored {key_kind} key version {version}")
            }
            Event::UseVersion { key_kind, version, .. } => {
                format!("began to use {key_kind} key version {version}")
            }
            Event::DropVersion { key_kind, version } => {
                format!("retired {key_kind} key version {version}")
            }
            Event::KeyPeriod { period, .. } => format!("key period {period} began"),
            Event::KeyRotation { .. } => format!("{operator} started a key rotation"),
            Event::Rewrap { rewrapped, .. } => {
                format!("re-encrypted {}", counted(*rewrapped, "share"))
            }
            Event::KeySlots { node } => format!("{operator} changed who can unlock node {node}"),
            Event::NodeUnlocked { node } => format!("{operator} unlocked node {node}"),
            Event::NodeLocked { node } => format!("{operator} locked node {node}"),
            Event::NodeStarted { node, build, .. } => {
                format!("node {node} started with version {build}")
            }
            Event::Voters { voters } => format!("set the voting nodes to {}", list(voters)),
            Event::EraseFields { entries, .. } => {
                format!("{operator} erased disclosed fields of entries {}", list(entries))
            }
            Event::RegisterAuthority { identity_authority } => {
                format!("{operator} added identity authority {identity_authority}")
            }
            Event::RegisterHome {} => format!("{operator} added home {home}"),
            Event::RegisterCustodians {} => format!("{operator} added custodians"),
            Event::RotateAuthority { identity_authority, .. } => {
                format!("accepted a new key of identity authority {identity_authority}")
            }
            Event::ChatStatement(link) if link.change == LoggedName::ReplaceTip => {
                format!("discarded statement {} of {chats} for that of its peers", link.number)
            }
            Event::AccountStatement(link) | Event::ChatStatement(link) => {
                let what = self.signed_statement(entry, link, fields, (&account, &chats));
                match entry.is_done() && link.signers.is_empty() {
                    true => format!("repeated, without effect: {what}"),
                    false => what,
                }
            }
            Event::OfficerBootstrap(logged)
            | Event::OfficerRecovery(logged)
            | Event::OfficerProposal(logged)
            | Event::OfficerDecision(logged) => self.officers(entry, logged, &chats),
            Event::Order(_) => format!("received {order} for {chats}"),
            Event::CheckpointLost { checkpoint: None, .. } => {
                "recovered without a majority of its nodes".into()
            }
            Event::CheckpointLost { checkpoint: Some(lost), .. } => {
                format!("noticed a rollback: its log once had {} entries", lost.size)
            }
            Event::Possession { checked, .. } => {
                format!("checked {} for an auditor", counted(*checked, "share"))
            }
            Event::AuditSigned { name, checkpoint, .. } => {
                format!("auditor {name} signed for the first {} entries", checkpoint.size)
            }
            Event::Pruned { kept_from, .. } => {
                format!("deleted the entries before entry {kept_from}")
            }
            Event::HomeCheckpoint { number, disclosure, .. } => {
                let what =
                    if disclosure.is_some() { "a disclosure of metadata" } else { "a checkpoint" };
                format!("home {home} registered {what} as entry {number} of its register")
            }
        }
    }

    fn signed_statement(
        &self,
        entry: &Entry,
        link: &ChainLink,
        fields: &DisclosedFields,
        (account, chat): (&str, &str),
    ) -> String {
        let by = if link.signers.is_empty() { "somebody".into() } else { list(&link.signers) };
        if link.change == LoggedName::Revoke && !link.signers.contains(&Signer::Device) {
            return format!("{by} revoked {} of {account}", self.named("device", fields.device(0)));
        }
        let what = self.statement(entry, &link.change, fields, chat);
        match link.signers.iter().all(|signer| *signer == Signer::Device) {
            true => format!("{account} {what}"),
            false => format!("{account} {what} (signed by {by})"),
        }
    }

    fn statement(
        &self,
        entry: &Entry,
        change: &LoggedName,
        fields: &DisclosedFields,
        chat: &str,
    ) -> String {
        let (device, other) =
            (self.named("device", fields.device(0)), self.named("account", fields.account(1)));
        match (entry.kind() == EntryKind::ChatStatement, change) {
            (false, LoggedName::Genesis) => format!("enrolled with {device}"),
            (false, LoggedName::AddDevice) => format!("added {device}"),
            (false, LoggedName::Renew) => format!("renewed {device}"),
            (false, LoggedName::Revoke) => format!("revoked {device}"),
            (false, LoggedName::RecoverBegin) => format!("is being recovered for {device}"),
            (false, LoggedName::RecoverFinish) => format!("was recovered for {device}"),
            (false, LoggedName::RecoverWithCode) => match entry.devices.len().saturating_sub(1) {
                0 => format!("was recovered with its code for {device}"),
                n => format!(
                    "was recovered with its code for {device}, and revoked {n} of its devices"
                ),
            },
            (false, LoggedName::Announce) => {
                format!("announced a permanent change from {device}")
            }
            (false, LoggedName::SetCode) => "replaced its recovery code".into(),
            (false, LoggedName::Close) => "was closed by its owner".into(),
            (false, LoggedName::Veto) => "stopped a recovery or an announced change".into(),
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
                self.seen
                    .admitted
                    .officers
                    .entry(officer.public.id())
                    .or_insert(officer.name.clone());
            }
            Action::ReplaceKey { officer, public } => {
                let name = self.seen.admitted.officer(officer);
                self.seen.admitted.officers.entry(public.id()).or_insert(name);
            }
            Action::AdmitAuditor { auditor } => {
                self.seen.admitted.auditors.entry(auditor.id()).or_insert(auditor.name.clone());
            }
            _ => {}
        }
    }

    fn officers(&mut self, entry: &Entry, logged: &OfficersStatement, chats: &str) -> String {
        let act = logged.acts.first();
        let proposed = match verified(logged, &self.deployment).ok().flatten() {
            Some((Statement::Bootstrap(new), _)) => {
                self.seen
                    .admitted
                    .officers
                    .extend(new.officers.iter().map(|o| (o.public.id(), o.name.clone())));
                let how = if entry.kind() == EntryKind::OfficerRecovery {
                    " without the former ones"
                } else {
                    ""
                };
                return format!("appointed officers{how}: {}", appointed(&new));
            }
            Some((Statement::Proposal(proposal), _)) => {
                self.learn(&proposal.act);
                self.seen.admitted.describe(&proposal.act)
            }
            _ if logged.officer.is_none() => return "received a statement of officers".into(),
            _ => act.map(LoggedName::to_string).unwrap_or_default().replace('_', " "),
        };
        let keys = logged.signatures.iter().filter_map(|(key, _)| key.parse::<OfficerKey>().ok());
        let ids = keys.map(|key| key.id()).chain(logged.officer);
        let by = list(ids.map(|id| self.seen.admitted.officer(&id)).collect::<BTreeSet<_>>());
        let verb = match act {
            Some(LoggedName::Approve) => "approved",
            Some(LoggedName::Reject) => "rejected",
            Some(LoggedName::Withdraw) => "withdrew",
            _ => {
                self.seen.proposals.extend(logged.proposal.map(|id| (id, proposed)));
                "signed"
            }
        };
        let mut subject = match logged.proposal.and_then(|id| self.seen.proposals.get(&id)) {
            Some(what) => format!("the proposal \"{what}\""),
            None if logged.order.is_some() => self.named("order", logged.order),
            None => self.named("proposal", logged.proposal),
        };
        subject.extend((!entry.chats.is_empty()).then(|| format!(" for {chats}")));
        let outcome = if completes_quorum(logged) { ", which decided it" } else { "" };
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
