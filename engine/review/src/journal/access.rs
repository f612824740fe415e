//! Finds out who had the keys of which chat released, when, why and by whom.
//!
//! A home also knows each key that it makes, without any release. So new keys are listed, too.

use super::entries::{each_entry, gaps};
use crate::checklist::Check;
use crate::examine::Audit;
use crate::input::{Files, Period};
use crate::replay::disclosed_fields::DisclosedFields;
use quorate_authz::grant::GRANT_LIFE_S_MAX;
use quorate_core::types::{AccountId, ChatId, CustodianId, DeviceId, KeyId, OrderId, WallMs};
use quorate_log::{Entry, EntryKind, KeyOutcome};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// Requests under one grant, mandate or order count as one access within this time.
const ACCESS_MS_MAX: u64 = GRANT_LIFE_S_MAX * 1000;

/// The reason of an access in which the home made keys.
const NEW_KEY: &str = "new key";

/// Selects accesses. Ids are prefixes in lowercase hex, and `None` selects all.
#[derive(Clone, Debug)]
pub struct AccessQuery {
    pub chat: Option<String>,
    pub account: Option<String>,
    pub order: Option<String>,
    pub period: Period,
}

/// Who asked for which chat, and why. Erased fields are `None`, and an order has no account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct AccessRequest {
    pub chat: Option<ChatId>,
    pub account: Option<AccountId>,
    pub device: Option<DeviceId>,
    pub order: Option<OrderId>,
    /// `read`, `write`, `deletion`, `order`, `drill` or `new key`.
    pub reason: String,
    /// Whether the home made the keys. Nobody asked for them, and nobody released them.
    pub is_new_key: bool,
    #[serde(skip)]
    authority: Option<[u8; 32]>,
}

/// One request for the keys of a chat, with the answers of all custodians.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Access {
    /// Time of the first entry.
    pub time_ms: WallMs,
    #[serde(flatten)]
    pub request: AccessRequest,
    /// The keys of which at least one share was released, or newly stored.
    pub keys: BTreeSet<KeyId>,
    pub released_by: BTreeSet<CustodianId>,
    /// The reason of each custodian that refused a share.
    pub refused_by: BTreeMap<CustodianId, String>,
    pub entries: BTreeSet<(CustodianId, u64)>,
}

/// The answer to an [`AccessQuery`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct Accesses {
    /// Oldest first.
    pub accesses: Vec<Access>,
    /// Reasons why the list may be incomplete.
    pub gaps: Vec<String>,
}

/// Returns `None` if the answer depends on an unknown id.
fn selects(prefix: Option<&str>, id: Option<impl Display>) -> Option<bool> {
    prefix.map_or(Some(true), |prefix| Some(id?.to_string().starts_with(prefix)))
}

struct Search<'a> {
    query: &'a AccessQuery,
    found: BTreeMap<AccessRequest, Vec<Access>>,
    /// The chat that each key was stored for.
    chats: BTreeMap<KeyId, ChatId>,
    /// Entries that may match, but whose account or chat is not disclosed.
    undisclosed: BTreeSet<(CustodianId, u64)>,
    /// Whether any entry mentions the query's chat, account and order.
    mentioned: [bool; 3],
}

impl Search<'_> {
    fn entry(&mut self, entry: &Entry, fields: &DisclosedFields) {
        let AccessQuery { chat, account, order, period } = self.query;
        let (of_chat, of_account) = (chat.as_deref(), account.as_deref());
        let is_order = selects(order.as_deref(), entry.event.order()) == Some(true);
        self.mentioned[0] |= fields.chats().any(|chat| selects(of_chat, chat) == Some(true));
        self.mentioned[1] |= selects(of_account, fields.account(0)) == Some(true);
        self.mentioned[2] |= is_order;
        let is_account = match entry.kind() {
            EntryKind::Release | EntryKind::MandateRelease => {
                selects(of_account, fields.account(0))
            }
            EntryKind::OrderRelease | EntryKind::Store => Some(of_account.is_none()),
            _ => Some(false),
        };
        for line in &entry.keys {
            let chat = fields.chat(line.chat.into()).or_else(|| self.chats.get(&line.key).copied());
            let is_new = line.outcome == KeyOutcome::Stored;
            if is_new {
                self.chats.extend(chat.map(|chat| (line.key, chat)));
            } else if entry.kind() == EntryKind::Store {
                continue;
            }
            let matches = [is_account, selects(of_chat, chat)];
            if !is_order || !period.has(entry.time_ms) || matches.contains(&Some(false)) {
                continue;
            }
            let place = (entry.custodian.clone(), entry.index);
            let released = line.outcome == KeyOutcome::Released;
            let anonymous = entry.event.order().is_none() && fields.account(0).is_none();
            if released && anonymous || (released || is_new) && chat.is_none() {
                self.undisclosed.insert(place.clone());
            }
            if matches.contains(&None) {
                continue;
            }
            let access = self.access(entry, fields, chat);
            access.entries.insert(place);
            if is_new {
                access.keys.insert(line.key);
            } else if released {
                access.keys.insert(line.key);
                access.released_by.insert(entry.custodian.clone());
            } else {
                access.refused_by.insert(entry.custodian.clone(), line.outcome.to_string());
            }
        }
    }

    /// Returns the access that an entry belongs to, and creates it if necessary.
    fn access(
        &mut self,
        entry: &Entry,
        fields: &DisclosedFields,
        chat: Option<ChatId>,
    ) -> &mut Access {
        let is_new_key = entry.kind() == EntryKind::Store;
        let request = AccessRequest {
            chat,
            account: fields.account(0),
            device: fields.device(0),
            order: entry.event.order(),
            reason: if is_new_key {
                NEW_KEY.into()
            } else {
                entry.reason.clone().unwrap_or_default()
            },
            is_new_key,
            authority: entry.event.authority().map(|hash| hash.0),
        };
        let same = self.found.entry(request.clone()).or_default();
        let near = same.iter().rposition(|a| a.time_ms.abs_diff(entry.time_ms) < ACCESS_MS_MAX);
        let at = near.unwrap_or_else(|| {
            same.push(Access {
                time_ms: entry.time_ms,
                request,
                keys: BTreeSet::new(),
                released_by: BTreeSet::new(),
                refused_by: BTreeMap::new(),
                entries: BTreeSet::new(),
            });
            same.len() - 1
        });
        same[at].time_ms = same[at].time_ms.min(entry.time_ms);
        &mut same[at]
    }
}

/// Lists the matching accesses in the logs of `audit`, which must be the audit of `files`.
pub fn accesses(files: &dyn Files, audit: &Audit, query: &AccessQuery) -> Accesses {
    let mut search = Search {
        query,
        found: BTreeMap::new(),
        chats: BTreeMap::new(),
        undisclosed: BTreeSet::new(),
        mentioned: [false; 3],
    };
    each_entry(files, audit, &BTreeMap::new(), |entry, fields| {
        search.entry(entry, &DisclosedFields::verify(entry, fields).0);
    });
    let mut gaps = gaps(audit);
    // Only a receipt reveals a release that a custodian removed from its log.
    let unchecked =
        audit.inconclusive.iter().find(|u| matches!(u.check, Check::Policies | Check::Receipts));
    gaps.extend(unchecked.map(|u| {
        format!("the home's receipts were not all checked: {}: {}; {}", u.whom, u.what, u.next)
    }));
    if !search.undisclosed.is_empty() {
        let count = search.undisclosed.len();
        gaps.push(format!(
            "the account or chat in {count} of the log entries was erased or not disclosed"
        ));
    }
    // A mistyped id must not look like a chat that nobody read.
    let asked = [("chat", &query.chat), ("account", &query.account), ("order", &query.order)];
    for ((what, id), mentioned) in asked.into_iter().zip(search.mentioned) {
        if let (Some(id), false) = (id, mentioned) {
            gaps.push(format!("no log mentions {what} {id}; check the id"));
        }
    }
    let mut accesses: Vec<Access> = search.found.into_values().flatten().collect();
    accesses.sort_by_key(|access| access.time_ms);
    Accesses { accesses, gaps }
}
