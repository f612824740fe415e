//! Queries about shares, key versions, freezes, officers and orders.
//!
//! Nothing here writes. A key id is in exactly one state of [`Held`]. A chat counts as frozen if it has
//! a freeze, if everything has one, or while the custodian is closed after a rollback.

use super::erasure::holds::holds;
use super::rows::{EpochKey, HomeChat};
use crate::command::{FREEZES_MAX, VOTERS_MAX};
use crate::state::chains::chat_home;
use crate::state::epochs;
use crate::state::log::waiting::order_status;
use crate::state::log::witness::lost;
use crate::state::rows::{
    FreezeKind, FreezeRow, KeyPeriodRow, PolicyRow, ShareRow, Tombstone, VersionRow, VersionState,
};
use crate::state::tables;
use quorate_authz::auditor::{AUDITORS_MAX, Auditor};
use quorate_authz::identity::AuthorityRecord;
use quorate_authz::officers::{
    Order, OrderScope, PROPOSALS_OPEN_MAX, ProposalId, ProposalState, Roster,
};
use quorate_authz::orders::{
    EPOCH_RUN_MS_MAX, FirstStore, OrderState, ScopedEpoch, SealedDates, StoredEpoch,
    dated_in_scope, in_scope,
};
use quorate_core::crypto::seal::RecipientPublic;
use quorate_core::crypto::vault::KeyKind;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{
    AuditorId, AuthorityId, ChatId, DeviceId, EpochNo, HomeId, KeyEpoch, KeyId, NodeId, OrderId,
    PROFILE_EPOCH, PolicyId, WallMs,
};
use quorate_log::Log;
use quorate_protocol::limits::HOLDS_MAX;
use quorate_protocol::order_chats::{ChatHomes, ORDER_CHATS_MAX};
use quorate_protocol::peer::Holds;
use quorate_protocol::peer::{Feed, FreezeScope, SealingKeyStatement};
use quorate_protocol::program::StartedRow;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Limit for lists of policies and key versions.
pub(crate) const LIST_MAX: usize = 4096;
/// A page of the largest orders must fit into a reply.
pub const ORDERS_PER_PAGE: usize = 256;
/// Per chat, when computing an order's scope.
pub(crate) const EPOCHS_READ_MAX: usize = 65_536;
/// Per chat, in an order's scope.
pub const EPOCHS_LISTED_MAX: usize = 4096;

/// The state of a key id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Held {
    Share(Box<ShareRow>),
    Tombstone(Tombstone),
    Nothing,
}

/// A summary of the state for `status`. It contains nothing confidential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    pub log_size: u64,
    pub log_root: [u8; 32],
    pub log_time_ms: WallMs,
    /// The wrapping version in use.
    pub wrapping: Option<u32>,
    /// The sealing version in use.
    pub sealing: Option<u32>,
    pub sealing_expires_ms: Option<WallMs>,
    /// Share counts by wrapping version, without dropped versions.
    pub live: Vec<(u32, u64)>,
    /// Voters that lack the current wrapping version. Older versions stay until this is empty.
    pub wrapping_lacking: BTreeSet<NodeId>,
    pub freezes: usize,
    pub frozen_all: bool,
    pub policies: Vec<PolicyId>,
    pub voters: BTreeSet<NodeId>,
}

impl Overview {
    /// Counts the shares that still need rewrapping.
    pub fn under_former_versions(&self) -> u64 {
        let other = |(version, _): &&(u32, u64)| Some(*version) != self.wrapping;
        self.live.iter().filter(other).map(|(_, n)| n).sum()
    }
}

pub fn share(kv: &dyn KvRead, id: &KeyId) -> Result<Held, KvError> {
    if let Some(row) = tables::SHARE.get(kv, id)? {
        return Ok(Held::Share(Box::new(row)));
    }
    Ok(tables::TOMBSTONE.get(kv, id)?.map_or(Held::Nothing, Held::Tombstone))
}

/// A page of shares, and the cursor of the next page if there is one.
pub type SharePage = (Vec<(KeyId, ShareRow)>, Option<KeyId>);

/// Scans `rows_max` shares and returns those not wrapped under version `current`.
pub fn under_other_versions(
    kv: &dyn KvRead,
    current: u32,
    after: Option<KeyId>,
    rows_max: usize,
) -> Result<SharePage, KvError> {
    let found = tables::SHARE.all().resume(after).rows(kv, rows_max)?;
    let full = found.len() == rows_max;
    let (mut out, mut last) = (Vec::new(), None);
    for (id, row) in found {
        last = Some(id);
        out.extend(row.generations().filter(|r| r.version != current).map(|r| (id, r)));
    }
    Ok((out, last.filter(|_| full)))
}

/// A page of key states, and the cursor of the next page if there is one.
pub type HeldPage = (Vec<(KeyId, Held)>, Option<EpochKey>);

/// Returns the state of up to `rows_max` stored keys, in the order of the chats' index.
///
/// The keys come from a separate index, so a lost share shows up as [`Held::Nothing`].
pub fn stored_after(
    kv: &dyn KvRead,
    after: Option<EpochKey>,
    rows_max: usize,
) -> Result<HeldPage, KvError> {
    let found = tables::CHAT_EPOCH.all().resume(after).keys(kv, rows_max)?;
    let held = found.iter().map(|(.., key)| Ok((*key, share(kv, key)?)));
    let next = found.last().cloned().filter(|_| found.len() == rows_max);
    Ok((held.collect::<Result<_, KvError>>()?, next))
}

pub fn freezes(kv: &dyn KvRead) -> Result<Vec<(FreezeScope, FreezeRow)>, KvError> {
    let found = tables::FREEZE.all().rows(kv, FREEZES_MAX)?;
    Ok(found.into_iter().map(|((_, scope), row)| (scope, row)).collect())
}

/// Returns the admitted auditors, including expired ones.
pub fn auditors(kv: &dyn KvRead) -> Result<Vec<Auditor>, KvError> {
    tables::AUDITOR.all().values(kv, AUDITORS_MAX)
}

pub fn auditor(kv: &dyn KvRead, id: &AuditorId) -> Result<Option<Auditor>, KvError> {
    tables::AUDITOR.get(kv, id)
}

/// Returns the active freezes and holds. Positions are log indices, like a receipt's `entry`.
pub fn feed(kv: &dyn KvRead) -> Result<Feed, KvError> {
    let mut all: Vec<_> = freezes(kv)?.into_iter().map(|(scope, row)| (scope, row.entry)).collect();
    // To homes, a custodian that closed after a rollback looks completely frozen.
    let frozen = all.iter().any(|(scope, _)| *scope == FreezeScope::All);
    let closed = lost(kv)?.and_then(|l| l.closed);
    if let Some(entry) = closed.filter(|_| !frozen) {
        all.push((FreezeScope::All, entry));
    }
    let log = Log::load(kv)?;
    let chats = Vec::from_iter(holds(kv, log.time_ms())?.into_iter().map(|(chat, _)| chat));
    Ok(Feed {
        position: log.size(),
        freezes: all,
        holds: Holds { is_partial: closed.is_some() || chats.len() == HOLDS_MAX, chats },
        rolled_back_ms: lost(kv)?.map_or(0, |lost| lost.noticed_ms),
        ..Feed::default()
    })
}

/// Returns the version that new shares use.
pub fn version_in_use(kv: &dyn KvRead, kind: KeyKind) -> Result<Option<u32>, KvError> {
    tables::CURRENT.get(kv, kind)
}

pub fn key_version(
    kv: &dyn KvRead,
    kind: KeyKind,
    version: u32,
) -> Result<Option<VersionRow>, KvError> {
    tables::VERSION.get(kv, (kind, version))
}

pub fn key_period(kv: &dyn KvRead) -> Result<KeyPeriodRow, KvError> {
    let first = KeyPeriodRow { number: 1, ..KeyPeriodRow::default() };
    Ok(tables::KEY_PERIOD.get(kv, ())?.unwrap_or(first))
}

/// Returns the voters that have not attested `version`.
pub(crate) fn lacking(
    kv: &dyn KvRead,
    kind: KeyKind,
    version: Option<u32>,
) -> Result<BTreeSet<NodeId>, KvError> {
    let Some(version) = version else {
        return Ok(BTreeSet::new());
    };
    let row = key_version(kv, kind, version)?;
    let attested = row.map(|r| r.attested).unwrap_or_default();
    Ok(voters(kv)?.difference(&attested).copied().collect())
}

/// Returns all versions of `kind`, oldest first.
pub fn versions(kv: &dyn KvRead, kind: KeyKind) -> Result<Vec<(u32, VersionRow)>, KvError> {
    // Newest first, so that the limit never hides the versions in use.
    let found = tables::VERSION.under(kind).reverse().rows(kv, LIST_MAX)?;
    Ok(found.into_iter().rev().map(|((_, version), row)| (version, row)).collect())
}

/// Returns the statement of the current sealing key. The caller checks its expiry.
pub fn sealing_statement(kv: &dyn KvRead) -> Result<Option<SealingKeyStatement>, KvError> {
    let Some(version) = version_in_use(kv, KeyKind::Sealing)? else {
        return Ok(None);
    };
    let row = key_version(kv, KeyKind::Sealing, version)?;
    Ok(row.filter(|r| r.state == VersionState::InUse).and_then(|r| r.statement))
}

/// Returns whether exactly this scope has a freeze, be it an operator's or an inherited one.
pub(crate) fn has_freeze(kv: &dyn KvRead, scope: &FreezeScope) -> Result<bool, KvError> {
    let has = |kind: FreezeKind| tables::FREEZE.contains(kv, (kind, scope));
    Ok(has(FreezeKind::Own)? || has(FreezeKind::Inherited)?)
}

/// Returns whether everything is frozen, by a freeze or after a rollback.
pub(crate) fn is_all_frozen(kv: &dyn KvRead) -> Result<bool, KvError> {
    Ok(has_freeze(kv, &FreezeScope::All)? || lost(kv)?.is_some_and(|lost| lost.closed.is_some()))
}

/// Returns the chats whose shares must not leave.
pub(crate) fn frozen_among(
    kv: &dyn KvRead,
    chats: impl Iterator<Item = ChatId>,
) -> Result<BTreeSet<ChatId>, KvError> {
    // A custodian that lost part of its log may have lost a freeze or a shred with it.
    if lost(kv)?.is_some_and(|l| l.closed.is_some()) {
        return Ok(chats.collect());
    }
    let mut frozen = BTreeSet::new();
    if !tables::FREEZE.all().any(kv)? || planted(Fault::FreezeUnchecked) {
        return Ok(frozen);
    }
    let all = has_freeze(kv, &FreezeScope::All)?;
    for chat in chats.collect::<BTreeSet<_>>() {
        if all || has_freeze(kv, &FreezeScope::Chat(chat))? {
            frozen.insert(chat);
        }
    }
    Ok(frozen)
}

/// Returns whether a sweep of expired shares has work to do at `now_ms`.
pub fn due(kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
    Ok(tables::EXPIRY.all().through(now_ms).any(kv)? && !is_all_frozen(kv)?)
}

pub fn approved_policy(kv: &dyn KvRead, id: &PolicyId) -> Result<Option<PolicyRow>, KvError> {
    tables::POLICY.get(kv, id)
}

pub fn approved_policies(kv: &dyn KvRead) -> Result<Vec<PolicyId>, KvError> {
    tables::POLICY.all().keys(kv, LIST_MAX)
}

pub fn voters(kv: &dyn KvRead) -> Result<BTreeSet<NodeId>, KvError> {
    Ok(tables::VOTERS.get(kv, ())?.unwrap_or_default())
}

/// Returns the program that each node reported at its last start, ordered by node.
pub fn programs(kv: &dyn KvRead) -> Result<Vec<(NodeId, StartedRow)>, KvError> {
    // There can be as many learners as voters.
    tables::STARTED.all().rows(kv, 2 * VOTERS_MAX)
}

pub fn roster(kv: &dyn KvRead) -> Result<Option<Roster>, KvError> {
    tables::ROSTER.get(kv, ())
}

pub fn proposal(kv: &dyn KvRead, id: &ProposalId) -> Result<Option<ProposalState>, KvError> {
    tables::PROPOSAL.get(kv, id)
}

/// Returns the proposals that are open at `now_ms`, ordered by expiry.
pub fn proposals_open(kv: &dyn KvRead, now_ms: WallMs) -> Result<Vec<ProposalState>, KvError> {
    let open = tables::PROPOSAL_OPEN.all().from(now_ms.saturating_add(1));
    let mut out = Vec::new();
    for (_, id) in open.keys(kv, PROPOSALS_OPEN_MAX)? {
        out.extend(proposal(kv, &id)?);
    }
    Ok(out)
}

pub fn order(kv: &dyn KvRead, id: &OrderId) -> Result<Option<OrderState>, KvError> {
    tables::ORDER.get(kv, id)
}

/// A page of orders, and the cursor of the next page if there is one.
pub type OrderPage = (Vec<OrderState>, Option<OrderId>);

/// Returns the submitted orders that follow `after`, in order of id.
pub fn orders(kv: &dyn KvRead, after: Option<OrderId>) -> Result<OrderPage, KvError> {
    let found = tables::ORDER.all().resume(after).rows(kv, ORDERS_PER_PAGE)?;
    let next = found.get(ORDERS_PER_PAGE - 1).map(|(id, _)| *id);
    Ok((found.into_iter().map(|(_, state)| state).collect(), next))
}

/// Returns all keys of `epoch`, or else of the next known one. `None` if too many.
///
/// Every deletion adds a key to an epoch, and the rows of destroyed keys stay. Only one home's keys
/// count, because any approved home can store keys under any chat's id.
fn keys_from(
    kv: &dyn KvRead,
    chat: HomeChat<'_>,
    epoch: EpochNo,
) -> Result<Option<Vec<StoredEpoch>>, KvError> {
    let Some(first) = epochs::scan(kv, chat, epochs::in_time_from(epoch), 1, false)?.pop() else {
        return Ok(Some(Vec::new()));
    };
    let keys = epochs::scan(kv, chat, first.epoch..=first.epoch, EPOCHS_READ_MAX, false)?;
    Ok((keys.len() < EPOCHS_READ_MAX).then_some(keys))
}

/// Returns the period of a key's epoch, if it overlaps the dates of an order.
///
/// `dates` has the order's scope, and the time of its submission.
pub(crate) fn scoped_epoch(
    kv: &dyn KvRead,
    chat: HomeChat<'_>,
    (epoch, key): (KeyEpoch, KeyId),
    dates: (&OrderScope, WallMs),
) -> Result<Option<ScopedEpoch>, KvError> {
    let Some(number) = epoch.content() else { return Ok(None) };
    if number == PROFILE_EPOCH {
        // No other key dates the profile's, and each edit adds one.
        let own = StoredEpoch { epoch, stored_ms: WallMs::MAX, key };
        return Ok(in_scope(&own, (WallMs::MAX, key), None, dates));
    }
    // A home chooses key ids, so it could push the keys that date the epoch out of a partial list.
    let Some(keys) = keys_from(kv, chat, number)? else { return Ok(None) };
    let Some(next) =
        number.checked_add(1).map_or(Ok(Some(Vec::new())), |next| keys_from(kv, chat, next))?
    else {
        return Ok(None);
    };
    let Some(first) = keys.iter().map(|e| (e.stored_ms, e.key)).min() else { return Ok(None) };
    let stored_ms = keys.iter().find(|e| e.key == key).map_or(WallMs::MAX, |e| e.stored_ms);
    let next = next.iter().map(|e| (e.stored_ms, e.key)).min();
    scoped_key(kv, &StoredEpoch { epoch, stored_ms, key }, first, next, dates)
}

/// Looks up the dates that are sealed with these keys, and compares them with an order's.
fn scoped_key(
    kv: &dyn KvRead,
    own: &StoredEpoch,
    first: FirstStore,
    next: Option<FirstStore>,
    dates: (&OrderScope, WallMs),
) -> Result<Option<ScopedEpoch>, KvError> {
    let date_of = |key: KeyId| {
        share(kv, &key).map(|held| match held {
            Held::Share(row) => row.terms.date_ms,
            Held::Tombstone(stone) => stone.held.and_then(|share| share.date_ms),
            Held::Nothing => None,
        })
    };
    let Some(own_ms) = date_of(own.key)? else { return Ok(in_scope(own, first, next, dates)) };
    let (first_ms, next_ms) = (date_of(first.1)?, next.map_or(Ok(None), |(_, key)| date_of(key))?);
    Ok(dated_in_scope(own, first, next, dates, SealedDates { own_ms, first_ms, next_ms }))
}

/// The epochs of one chat that an order covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatEpochs {
    pub chat: ChatId,
    /// `None` if its genesis is not known here.
    pub home: Option<HomeId>,
    /// Whether the order names the chat. If not, it covers only the records of its accounts.
    pub named: bool,
    /// Epochs that overlap the order's dates and whose share is still held.
    pub epochs: Vec<ScopedEpoch>,
    /// Whether the list is truncated.
    pub more: bool,
}

/// Returns the chats that the order's accounts resolved to at submission.
pub fn order_chats(kv: &dyn KvRead, id: &OrderId) -> Result<BTreeSet<ChatId>, KvError> {
    let found = tables::ORDER_CHAT.under(id).keys(kv, ORDER_CHATS_MAX)?;
    Ok(found.into_iter().map(|(_, chat)| chat).collect())
}

/// What an order covers at all homes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderCoverage {
    pub homes: ChatHomes,
    pub recipient: RecipientPublic,
    /// The chats that the order names.
    named: BTreeSet<ChatId>,
    /// The devices of its accounts, including revoked ones.
    devices: BTreeSet<DeviceId>,
}

impl OrderCoverage {
    /// Returns a home's own chats, and the devices if it needs them to select records.
    pub fn part_of(&self, home: &HomeId) -> (BTreeSet<ChatId>, BTreeSet<DeviceId>) {
        let own = self.homes.iter().filter(|(_, of)| *of == home);
        let chats = BTreeSet::from_iter(own.map(|(chat, _)| *chat));
        let devices =
            if chats.is_subset(&self.named) { BTreeSet::new() } else { self.devices.clone() };
        (chats, devices)
    }
}

/// Returns the order's chats and the devices of its accounts, if the order is in force.
pub fn order_accounts(
    kv: &dyn KvRead,
    id: &OrderId,
    cool_off_ms: u64,
    now_ms: WallMs,
) -> Result<Option<OrderCoverage>, KvError> {
    let (Some(state), Some(roster)) = (order(kv, id)?, roster(kv)?) else {
        return Ok(None);
    };
    if !order_status(kv, &state, &roster, cool_off_ms, now_ms)?.releases() {
        return Ok(None);
    }
    let order = state.order().map_err(|e| KvError(e.to_string()))?;
    let mut devices = BTreeSet::new();
    for account in &order.scope.accounts {
        if let Some(account) = crate::state::chains::account(kv, account)? {
            devices.extend(account.devices.into_keys());
            devices.extend(account.revoked.into_keys());
        }
    }
    let (named, mut homes) = (order.scope.chats, ChatHomes::new());
    for chat in order_chats(kv, id)?.union(&named) {
        homes.extend(chat_home(kv, chat)?.map(|home| (*chat, home)));
    }
    let recipient = RecipientPublic(hex::decode(&order.recipient).unwrap_or_default());
    Ok(Some(OrderCoverage { homes, recipient, named, devices }))
}

/// Lists the chats and epochs that an order covers, for officers to review before signing.
pub fn order_scope(
    kv: &dyn KvRead,
    id: &OrderId,
    order: &Order,
) -> Result<Vec<ChatEpochs>, KvError> {
    let scope = &order.scope;
    let submitted_ms = tables::ORDER.get(kv, id)?.map_or(0, |state| state.submitted_ms);
    let mut chats = order_chats(kv, id)?;
    chats.extend(&scope.chats);
    let mut out = Vec::with_capacity(chats.len());
    for chat in &chats {
        let (mut epochs, mut more) = (Vec::new(), false);
        let home = chat_home(kv, chat)?;
        let homes = match home.clone() {
            Some(home) => BTreeSet::from([home]),
            None => epochs::homes(kv, chat)?,
        };
        for home in homes {
            let (of_home, is_truncated) =
                epochs_in_scope(kv, (&home, chat), (scope, submitted_ms))?;
            epochs.extend(of_home);
            more |= is_truncated;
        }
        out.push(ChatEpochs { chat: *chat, home, named: scope.chats.contains(chat), epochs, more });
    }
    Ok(out)
}

/// Lists one home's held keys that overlap the dates of `scope`, and says if there are more.
fn epochs_in_scope(
    kv: &dyn KvRead,
    chat: HomeChat<'_>,
    dates @ (scope, _): (&OrderScope, WallMs),
) -> Result<(Vec<ScopedEpoch>, bool), KvError> {
    // Newest first, because most orders ask for recent messages.
    let mut found = epochs::scan(kv, chat, epochs::content_from(0), EPOCHS_READ_MAX, true)?;
    found.reverse();
    let (mut epochs, mut more) = (Vec::new(), found.len() == EPOCHS_READ_MAX);
    let profile = KeyEpoch::Content(PROFILE_EPOCH);
    // Looking up each epoch again would cost two more seeks.
    let first_store = |at: usize| {
        let keys = found[at..].chunk_by(|a, b| a.epoch == b.epoch).next()?;
        keys.iter().filter(|e| e.epoch != profile).map(|e| (e.stored_ms, e.key)).min()
    };
    for stored in found.iter().rev() {
        // Only old epochs can be ruled out here: a share may arrive long after its epoch.
        if stored.epoch != profile
            && stored.stored_ms.saturating_add(EPOCH_RUN_MS_MAX) <= scope.from_ms
        {
            continue;
        }
        if epochs.len() == EPOCHS_LISTED_MAX {
            more = true;
            break;
        }
        if matches!(share(kv, &stored.key)?, Held::Share(row) if !scope.ends_before(&row.terms)) {
            let own = found.partition_point(|e| e.epoch < stored.epoch);
            let next = found.partition_point(|e| e.epoch <= stored.epoch);
            let first = first_store(own).unwrap_or((stored.stored_ms, stored.key));
            epochs.extend(scoped_key(kv, stored, first, first_store(next), dates)?);
        }
    }
    epochs.reverse();
    Ok((epochs, more))
}

pub fn overview(kv: &dyn KvRead) -> Result<Overview, KvError> {
    let log = Log::load(kv)?;
    let frozen = freezes(kv)?;
    let mut live = Vec::new();
    for (version, row) in versions(kv, KeyKind::Wrapping)? {
        if row.state != VersionState::Dropped {
            live.push((version, tables::LIVE.get(kv, version)?.unwrap_or(0)));
        }
    }
    let wrapping = version_in_use(kv, KeyKind::Wrapping)?;
    Ok(Overview {
        log_size: log.size(),
        log_root: log.root(),
        log_time_ms: log.time_ms(),
        wrapping,
        wrapping_lacking: lacking(kv, KeyKind::Wrapping, wrapping)?,
        sealing: version_in_use(kv, KeyKind::Sealing)?,
        sealing_expires_ms: sealing_statement(kv)?.map(|s| s.expires_ms),
        live,
        freezes: frozen.len(),
        frozen_all: frozen.iter().any(|(s, _)| *s == FreezeScope::All),
        policies: approved_policies(kv)?,
        voters: voters(kv)?,
    })
}

/// Officers approve only a few authorities and homes, so these tables are read whole.
const REGISTERED_READ_MAX: usize = 256;

/// Returns the approved identity authorities.
pub fn authorities(kv: &dyn KvRead) -> Result<BTreeMap<AuthorityId, AuthorityRecord>, KvError> {
    Ok(tables::AUTHORITY.all().rows(kv, REGISTERED_READ_MAX)?.into_iter().collect())
}

/// Returns the legal entity that runs each approved home.
pub fn home_entities(kv: &dyn KvRead) -> Result<BTreeMap<HomeId, String>, KvError> {
    Ok(tables::HOME_ENTITY.all().rows(kv, REGISTERED_READ_MAX)?.into_iter().collect())
}
