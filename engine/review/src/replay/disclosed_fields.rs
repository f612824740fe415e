//! Verifies an entry's disclosed fields against its commitments.

use quorate_core::types::{AccountId, ChatId, DeviceId};
use quorate_log::{
    DisclosedField, DisclosedKind, Entry, EntryKind, Event, HexBytes, KeyOutcome, LoggedName,
};
use serde::{Deserialize, Serialize};

/// Whether an entry leaves out an account, device or chat that a custodian always commits to.
///
/// The replay would treat that field as erased, and skip the checks that need it.
pub(super) fn lacks_commitment(entry: &Entry) -> bool {
    let releases = entry.keys.iter().any(|line| line.outcome == KeyOutcome::Released);
    let change = match &entry.event {
        Event::AccountStatement(link) | Event::ChatStatement(link) => Some(&link.change),
        other => other.officers().and_then(|statement| statement.change.as_ref()),
    };
    let (accounts, devices, chats) = match (entry.kind(), change) {
        // A release without an account has its own finding.
        (EntryKind::Release | EntryKind::MandateRelease, _) if releases => {
            (0, entry.accounts.len().min(1), 1)
        }
        _ if !entry.is_done() => (0, 0, 0),
        (EntryKind::Deletion | EntryKind::DeletionCancelled, _) => (1, 1, 1),
        (
            EntryKind::AccountStatement,
            Some(
                LoggedName::Genesis
                | LoggedName::AddDevice
                | LoggedName::Renew
                | LoggedName::RecoverFinish
                | LoggedName::RecoverWithCode
                | LoggedName::Revoke,
            ),
        ) => (1, 1, 0),
        (EntryKind::AccountStatement | EntryKind::AccountClosed, _) => (1, 0, 0),
        (
            EntryKind::ChatStatement,
            Some(LoggedName::Add | LoggedName::AddMany | LoggedName::AddBot | LoggedName::Remove),
        ) => (2, 0, 1),
        (EntryKind::ChatStatement, Some(LoggedName::ReplaceTip)) => (0, 0, 1),
        (EntryKind::ChatStatement, _) => (1, 0, 1),
        (_, Some(LoggedName::SettleFork)) => (1, 0, 0),
        (_, Some(LoggedName::SettleChat)) => (0, 0, 1),
        _ => (0, 0, 0),
    };
    entry.accounts.len() < accounts
        || entry.devices.len() < devices
        || entry.chats.len() < chats
        || entry.keys.iter().any(|line| usize::from(line.chat) >= entry.chats.len())
}

/// The values behind an entry's commitments, in their order; erased ones are `None`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DisclosedFields {
    accounts: Vec<Option<[u8; 32]>>,
    devices: Vec<Option<[u8; 32]>>,
    chats: Vec<Option<[u8; 32]>>,
    /// `None` if the entry has no commitment to evidence.
    evidence: Option<Option<String>>,
}

impl DisclosedFields {
    /// Returns the verified fields, and whether every field matched a commitment.
    pub(crate) fn verify(entry: &Entry, disclosed_fields: &[DisclosedField]) -> (Self, bool) {
        let mut out = Self {
            accounts: vec![None; entry.accounts.len()],
            devices: vec![None; entry.devices.len()],
            chats: vec![None; entry.chats.len()],
            evidence: entry.evidence.map(|_| None),
        };
        let mut from = [0; 3];
        let mut all = true;
        for field in disclosed_fields {
            let commitment = HexBytes(field.commitment());
            let (kind, commitments, values) = match field.kind {
                DisclosedKind::Account => (0, &entry.accounts, &mut out.accounts),
                DisclosedKind::Device => (1, &entry.devices, &mut out.devices),
                DisclosedKind::Chat => (2, &entry.chats, &mut out.chats),
                DisclosedKind::Evidence => {
                    match entry.evidence == Some(commitment) {
                        true => out.evidence = Some(Some(field.text.clone())),
                        false => all = false,
                    }
                    continue;
                }
            };
            // Fields are ordered like the commitments, so search after the last match.
            let rest = commitments.get(from[kind]..).unwrap_or_default();
            match rest.iter().position(|c| *c == commitment) {
                None => all = false,
                Some(n) => {
                    values[from[kind] + n] = Some(field.value.0);
                    from[kind] += n + 1;
                }
            }
        }
        (out, all)
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        let all = [&self.accounts, &self.devices, &self.chats];
        all.into_iter().flatten().any(Option::is_none) || self.evidence == Some(None)
    }

    pub(crate) fn evidence(&self) -> Option<&str> {
        self.evidence.as_ref()?.as_deref()
    }

    pub(crate) fn account(&self, n: usize) -> Option<AccountId> {
        self.accounts.get(n).copied().flatten().map(AccountId)
    }
    pub(crate) fn accounts(&self) -> impl Iterator<Item = Option<AccountId>> + '_ {
        self.accounts.iter().map(|a| a.map(AccountId))
    }
    pub(crate) fn device_count(&self) -> usize {
        self.devices.len()
    }

    pub(crate) fn device(&self, n: usize) -> Option<DeviceId> {
        self.devices.get(n).copied().flatten().map(DeviceId)
    }
    pub(crate) fn chat(&self, n: usize) -> Option<ChatId> {
        self.chats.get(n).copied().flatten().map(ChatId)
    }
    pub(crate) fn chats(&self) -> impl Iterator<Item = Option<ChatId>> + '_ {
        self.chats.iter().map(|c| c.map(ChatId))
    }
}
