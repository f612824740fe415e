//! All accepted statements of an account, and the state that follows from them.
//!
//! The numbered statements form a tree, which is a single chain unless the account forked.
//! Revocations and vetoes are a set beside it. The devices and the tip do not depend on the order
//! of arrival, so custodians agree once they have the same statements. Only the recovery code can
//! drop a branch: a stolen device could otherwise undo changes by starting a branch before them.
//!
//! 1. Renewals and changes of the code count on every branch.
//! 2. A recovery with the code makes all other statements on other branches *void*, unless they
//!    follow a rival recovery. Their new devices are revoked.
//! 3. Otherwise closings and announcements count on every branch.
//! 4. Other changes are *disputed* if they are on different branches. A disputed device has no
//!    access. Revoking it ends its dispute.
//! 5. Officers settle the remaining disputes by discarding statements.

use super::state::{
    AccountState, Announcement, DAY_MS, DeviceRecord, ForkStatus, ForkedStatement,
    INACTIVITY_MONTHS, Recovery, RevokedDevice, absence_ms,
};
use super::statement::{AccountChange, AccountGenesis, Intent, Restrict, device_id};
use super::{ANNOUNCEMENT_WAIT_MS, RECOVERY_OPEN_MS, RECOVERY_WAIT_MS_MAX, RECOVERY_WAIT_MS_MIN};
use crate::chain::{STATEMENT_AGE_MS_MAX, Tip};
use quorate_core::refusal::require;
use quorate_core::types::{
    AccountId, AuthorityId, DeviceId, HomeId, PublicKey, StatementHash, WallMs, codec,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A numbered statement, without its signatures. The genesis counts as adding its device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) tip: Tip,
    pub(super) previous: Option<StatementHash>,
    pub(super) change: AccountChange,
    /// When this custodian accepted it.
    pub(super) accepted_ms: WallMs,
    /// This custodian's waiting period for recoveries at that time.
    pub(super) recovery_wait_ms: u64,
    /// Whether officers decided that it has no effect.
    pub(super) is_discarded: bool,
}

impl Link {
    fn added(&self) -> Option<(DeviceId, DeviceRecord)> {
        let (public, expires_ms) = self.change.added()?;
        let by = match self.change {
            AccountChange::AddDevice { by, .. } if self.previous.is_some() => Some(by),
            _ => None,
        };
        let record = DeviceRecord { public, expires_ms, added_ms: self.tip.at_ms, by };
        Some((device_id(&public), record))
    }

    fn recovers_with_code(&self) -> bool {
        matches!(self.change, AccountChange::RecoverWithCode { .. })
    }
}

/// The accepted revocations and vetoes, merged so that their order does not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestrictionSet {
    /// For each named device, the additions that keep their access (`false`) or veto (`true`).
    pub(super) keeps: BTreeMap<(DeviceId, bool), BTreeSet<DeviceId>>,
    pub(super) vetoed: BTreeSet<StatementHash>,
}

impl RestrictionSet {
    pub(super) fn with(&self, change: &Restrict) -> Self {
        let mut next = self.clone();
        match change {
            Restrict::Revoke { device, keeps, ends_veto } => {
                for of_veto in [false, *ends_veto] {
                    let entry = next.keeps.entry((*device, of_veto));
                    entry.or_insert_with(|| keeps.clone()).retain(|id| keeps.contains(id));
                }
            }
            Restrict::Veto { statement } => next.vetoed.extend([*statement]),
        }
        next
    }
}

/// What the genesis sets, besides its device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct InitialSettings {
    home: HomeId,
    authorities: BTreeSet<AuthorityId>,
    code: Option<PublicKey>,
}

/// Why officers cannot settle a fork in the proposed way.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettlementError {
    #[error("no statement of this account is disputed here")]
    NoDispute,
    #[error("statement {0} is not disputed here; `quorate custodian status` lists those that are")]
    NotDisputed(StatementHash),
    #[error("statements on different branches would remain; discard all but those of one branch")]
    Incomplete,
}

/// An account at one custodian. It dereferences to the resulting state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountHistory {
    genesis: InitialSettings,
    /// In order of arrival.
    pub(super) links: Vec<Link>,
    pub(super) set: RestrictionSet,
    /// The restrictions that changed `set`, by their position among all arrivals.
    set_hashes: BTreeMap<usize, StatementHash>,
    /// When the custodians agreed to close the account. No statement or ruling undoes that.
    final_ms: Option<WallMs>,
    state: AccountState,
}

impl std::ops::Deref for AccountHistory {
    type Target = AccountState;
    fn deref(&self) -> &AccountState {
        &self.state
    }
}

impl AccountHistory {
    pub(super) fn new(
        account: AccountId,
        genesis: AccountGenesis,
        hash: StatementHash,
        now_ms: WallMs,
    ) -> Self {
        let AccountGenesis { device: public, expires_ms, created_ms, .. } = genesis;
        let AccountGenesis { home, authorities, code, .. } = genesis;
        let genesis = InitialSettings { home, authorities, code };
        let links = vec![Link {
            tip: Tip { number: 0, hash, at_ms: created_ms },
            previous: None,
            change: AccountChange::AddDevice { public, expires_ms, by: device_id(&public) },
            accepted_ms: now_ms,
            recovery_wait_ms: 0,
            is_discarded: false,
        }];
        let set = RestrictionSet::default();
        let state = Tree::of(&links).state(account, &genesis, &set, now_ms);
        Self { genesis, links, set, set_hashes: BTreeMap::new(), final_ms: None, state }
    }

    /// Returns a changed copy. Devices that the change revokes count as revoked since `now_ms`.
    fn changed(&self, now_ms: WallMs, change: impl FnOnce(&mut Self)) -> Self {
        let mut next = self.clone();
        change(&mut next);
        next.update_state(now_ms);
        next
    }

    fn update_state(&mut self, now_ms: WallMs) {
        let mut state = Tree::of(&self.links).state(self.account, &self.genesis, &self.set, now_ms);
        for (device, before) in self.revoked.iter().filter(|(_, r)| !r.by_closing) {
            state.revoked.entry(*device).and_modify(|r| r.revoked_ms = before.revoked_ms);
        }
        if let Some(at_ms) = state.closed_ms.or(self.final_ms) {
            state.close(at_ms);
        }
        self.state = state;
    }

    /// Returns the home that the genesis names.
    pub fn home(&self) -> &HomeId {
        &self.genesis.home
    }

    /// Returns the account closed for good.
    #[must_use]
    pub fn closed_at(mut self, at_ms: WallMs) -> Self {
        self.state.close(*self.final_ms.get_or_insert(at_ms));
        self
    }

    /// Returns the account with no arrival later than `max_ms`, or `None` if it has none.
    pub fn capped_at(&self, max_ms: WallMs) -> Option<Self> {
        let is_ahead = self.links.iter().any(|link| link.accepted_ms > max_ms)
            || self.revoked.values().any(|r| !r.by_closing && r.revoked_ms > max_ms);
        let cap = |next: &mut Self| {
            let accepted = next.links.iter_mut().map(|link| &mut link.accepted_ms);
            for at_ms in accepted.chain(next.state.revoked.values_mut().map(|r| &mut r.revoked_ms))
            {
                *at_ms = max_ms.min(*at_ms);
            }
        };
        is_ahead.then(|| self.changed(max_ms, cap))
    }

    /// Returns when the account closes by this custodian's clock, or 0 if it is closed.
    pub fn closes_ms(&self) -> WallMs {
        let seen_ms = self.links.iter().map(|link| link.accepted_ms).max().unwrap_or(0);
        self.closed_ms.map_or(seen_ms.saturating_add(absence_ms(self.inactivity_months)), |_| 0)
    }

    /// Returns the changes that are dated after `after_ms`.
    pub(super) fn changes_after(&self, after_ms: WallMs) -> impl Iterator<Item = &AccountChange> {
        self.links.iter().filter(move |link| link.tip.at_ms > after_ms).map(|link| &link.change)
    }

    pub(super) fn with(&self, link: Link) -> Self {
        self.changed(link.accepted_ms, |next| next.links.push(link))
    }

    /// Returns the account with the `set` that results from the restriction `hash`.
    pub(super) fn with_set(
        &self,
        set: RestrictionSet,
        hash: StatementHash,
        now_ms: WallMs,
    ) -> Self {
        self.changed(now_ms, |next| {
            next.set = set;
            next.set_hashes.insert(self.hashes().len(), hash);
        })
    }

    /// Returns the hashes of the stored statements and restrictions, in order of arrival.
    pub fn hashes(&self) -> impl ExactSizeIterator<Item = StatementHash> + '_ {
        let mut numbered = 0;
        (0..self.links.len() + self.set_hashes.len()).map(move |position| {
            self.set_hashes.get(&position).copied().unwrap_or_else(|| {
                numbered += 1;
                self.links[numbered - 1].tip.hash
            })
        })
    }

    /// Whether a restriction would change nothing, whoever signed it.
    pub fn is_in_effect(&self, change: &Restrict) -> bool {
        self.set.with(change) == self.set
    }

    /// Returns a hash of the statements and merged restrictions, by which custodians compare them.
    pub fn digest(&self) -> [u8; 32] {
        let sorted = BTreeSet::from_iter(self.links.iter().map(|link| link.tip.hash));
        // Custodians of all versions must agree on these bytes (`docs/peer-protocol.md`).
        let RestrictionSet { keeps, vetoed } = &self.set;
        blake3::hash(&codec::encode(1, &(sorted, keeps, vetoed))).into()
    }

    /// Returns the chain from the genesis to `tip`, without restrictions.
    pub fn branch(&self, tip: &StatementHash) -> Option<Self> {
        let tree = Tree::of(&self.links);
        let end = tree.links.iter().position(|link| link.tip.hash == *tip)?;
        Some(self.changed(0, |next| {
            next.links = tree.path(end).map(|n| tree.links[n].clone()).collect();
            next.links.reverse();
            (next.set, next.set_hashes) = Default::default();
        }))
    }

    /// Returns the most permissive state that another custodian can have had with these statements.
    ///
    /// It knew of no restriction or closing, and got each statement on its date.
    pub(super) fn most_permissive(&self) -> Self {
        self.changed(0, |next| {
            (next.set, next.final_ms) = Default::default();
            for link in &mut next.links {
                link.accepted_ms = link.accepted_ms.min(link.tip.at_ms);
                link.recovery_wait_ms = 0;
                link.is_discarded |= link.change == AccountChange::Close;
            }
        })
    }

    /// Like [`AccountState::is_ripe`], but ignores a revocation, recovery or closing after `at_ms`.
    ///
    /// An announcement that arrived late counts from its date, once its wait here is over at `now_ms`.
    pub fn was_ripe(
        &self,
        device: &DeviceId,
        intent: &Intent,
        at_ms: WallMs,
        now_ms: WallMs,
    ) -> bool {
        if self.is_ripe(device, intent, at_ms) {
            return true;
        }
        let then = self.changed(0, |next| {
            (next.set.keeps, next.final_ms) = Default::default();
            // Dates never fall along a branch, so each remaining statement keeps its predecessor.
            next.links.retain(|link| link.previous.is_none() || link.tip.at_ms <= at_ms);
            for link in &mut next.links {
                if matches!(link.change, AccountChange::Announce { code: Some(_), .. })
                    || link.accepted_ms.saturating_add(ANNOUNCEMENT_WAIT_MS) <= now_ms
                {
                    link.accepted_ms = link.tip.at_ms;
                }
            }
        });
        self.device_then(device, at_ms).live().is_some() && then.is_ripe(device, intent, at_ms)
    }

    /// Whether a recovery with the code overrides the statement `hash`.
    pub(super) fn is_void(&self, hash: &StatementHash) -> bool {
        let tree = Tree::of(&self.links);
        tree.links.iter().position(|link| link.tip.hash == *hash).is_some_and(|n| tree.is_void(n))
    }

    /// Returns the authorities of all times and branches.
    pub(super) fn authorities_ever(&self) -> BTreeSet<AuthorityId> {
        let later = self.links.iter().filter_map(|link| match &link.change {
            AccountChange::SetAuthorities { authorities } => Some(authorities),
            _ => None,
        });
        later.flatten().chain(&self.genesis.authorities).cloned().collect()
    }

    /// Whether `key` was the recovery code at any time, on any branch.
    pub(super) fn ever_had_code(&self, key: &PublicKey) -> bool {
        let later = self.links.iter().filter_map(|link| link.change.replaced_code());
        later.map(|(_, next)| next).chain(self.genesis.code).any(|code| code == *key)
    }

    /// Returns the devices that `device` added on any branch.
    pub(super) fn additions_of(&self, device: DeviceId) -> BTreeSet<DeviceId> {
        let all = self.links.iter().filter_map(Link::added);
        all.filter(|(_, record)| record.by == Some(device)).map(|(id, _)| id).collect()
    }

    /// Whether any branch added this device.
    pub fn ever_had(&self, device: &DeviceId) -> bool {
        self.links.iter().filter_map(Link::added).any(|(id, _)| id == *device)
    }

    /// Discards some of the disputed statements and keeps the others.
    pub fn settle(&self, discard: &BTreeSet<StatementHash>) -> Result<Self, SettlementError> {
        let disputed: BTreeSet<StatementHash> = self.disputed().map(|s| s.hash).collect();
        require(!disputed.is_empty(), SettlementError::NoDispute)?;
        if let Some(other) = discard.difference(&disputed).next() {
            return Err(SettlementError::NotDisputed(*other));
        }
        // Discarding revokes no device, so it needs no time.
        let next = self.changed(0, |next| {
            next.links.iter_mut().for_each(|l| l.is_discarded |= discard.contains(&l.tip.hash));
        });
        require(next.disputed().next().is_none(), SettlementError::Incomplete)?;
        Ok(next)
    }
}

/// The statements sorted by number. All `usize` values are indexes into `links`.
struct Tree<'a> {
    links: Vec<&'a Link>,
    /// `None` for the genesis.
    parents: Vec<Option<usize>>,
    /// For each statement, the last recovery with the code on its path, or else the genesis.
    last_recovery: Vec<usize>,
    /// For each statement, how many of its descendants are such recoveries.
    later_recoveries: Vec<usize>,
}

impl<'a> Tree<'a> {
    fn of(links: &'a [Link]) -> Self {
        let mut links: Vec<&Link> = links.iter().collect();
        // Under one number, a completed recovery comes last, so that it cancels what waits.
        links.sort_by_key(|link| (link.tip.number, link.change.added().is_some(), link.tip.hash));
        let index: BTreeMap<_, usize> = links.iter().map(|link| link.tip.hash).zip(0..).collect();
        let parents = links.iter().map(|link| index.get(&link.previous?).copied()).collect();
        let mut tree = Self { links, parents, last_recovery: vec![], later_recoveries: vec![] };
        tree.later_recoveries = tree.count_below(&|n| tree.links[n].recovers_with_code());
        for (n, link) in tree.links.iter().enumerate() {
            let parent = tree.parents[n].filter(|_| !link.recovers_with_code());
            let last = parent.map_or(n, |parent| tree.last_recovery[parent]);
            tree.last_recovery.push(last);
        }
        tree
    }

    /// Returns `end` and its ancestors.
    fn path(&self, end: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(end), |n| self.parents[*n])
    }

    /// Counts for each statement the matching ones on its path.
    fn count_on_path(&self, matches: &dyn Fn(usize) -> bool) -> Vec<usize> {
        let mut counts = vec![0; self.links.len()];
        for (n, parent) in self.parents.iter().enumerate() {
            counts[n] = parent.map_or(0, |parent| counts[parent]) + usize::from(matches(n));
        }
        counts
    }

    /// Counts for each statement its matching descendants.
    fn count_below(&self, matches: &dyn Fn(usize) -> bool) -> Vec<usize> {
        let mut counts = vec![0; self.links.len()];
        for (n, parent) in self.parents.iter().enumerate().rev() {
            if let Some(parent) = *parent {
                counts[parent] += counts[n] + usize::from(matches(n));
            }
        }
        counts
    }

    /// Whether a recovery with the code follows the same recovery as `n`, but not `n` itself.
    fn is_void(&self, n: usize) -> bool {
        use AccountChange::{Renew, SetCode};
        self.later_recoveries[n] < self.later_recoveries[self.last_recovery[n]]
            && !matches!(self.links[n].change, Renew { .. } | SetCode { .. })
    }

    fn counts(&self, n: usize) -> bool {
        !self.links[n].is_discarded && !self.is_void(n)
    }

    /// Returns the devices that have lost their access, or with `of_veto` their veto.
    fn revoked(&self, set: &RestrictionSet, of_veto: bool) -> BTreeSet<DeviceId> {
        let mut additions = BTreeMap::<DeviceId, Vec<DeviceId>>::new();
        let (mut all, mut unwanted) = (BTreeSet::new(), Vec::new());
        let mut recoveries = Vec::<(u64, DeviceId)>::new();
        for (n, link) in self.links.iter().enumerate().rev() {
            let Some((device, DeviceRecord { by, .. })) = link.added() else { continue };
            // A recovery that was tried twice adds the same device on two branches.
            if recoveries.iter().any(|(number, own)| *number > link.tip.number && *own != device) {
                all.insert(device);
            }
            if let AccountChange::RecoverWithCode { revoke_others: true, .. } = link.change {
                recoveries.push((link.tip.number, device));
            }
            let keeps = by.and_then(|by| set.keeps.get(&(by, of_veto)));
            if self.is_void(n) || keeps.is_some_and(|keeps| !keeps.contains(&device)) {
                unwanted.push(device);
            }
            if let Some(by) = by {
                additions.entry(by).or_default().push(device);
            }
        }
        all.extend(set.keeps.keys().filter(|key| key.1 == of_veto).map(|key| key.0));
        while let Some(device) = unwanted.pop() {
            all.insert(device);
            unwanted.extend(additions.remove(&device).unwrap_or_default());
        }
        all
    }

    /// Returns the tip and the disputed statements.
    ///
    /// A successor of the tip must be neither void nor disputed. Among such branches, renewals have
    /// least weight, because devices read only the tip's branch. A revocation changes the choice
    /// only if the branches were in dispute.
    fn compare_branches(&self, revoked: &BTreeSet<DeviceId>) -> (usize, BTreeSet<usize>) {
        let all = || 0..self.links.len();
        let is_ordered = |n: usize| self.counts(n) && !self.links[n].change.merges();
        let can_conflict = |n: usize| {
            is_ordered(n) && self.links[n].added().is_none_or(|(id, _)| !revoked.contains(&id))
        };
        let is_notice = |n: usize| {
            self.counts(n) && !matches!(self.links[n].change, AccountChange::Renew { .. })
        };
        let (above, below) = (self.count_on_path(&can_conflict), self.count_below(&can_conflict));
        let (ordered, notices) = (self.count_on_path(&is_ordered), self.count_on_path(&is_notice));
        let is_open = |n: usize| self.later_recoveries[self.last_recovery[n]] == 0;
        let tip = all().max_by_key(|&n| (is_open(n), above[n], ordered[n], notices[n], n));
        let conflicts =
            |n: &usize| can_conflict(*n) && above[*n] + below[*n] != above[0] + below[0];
        (tip.unwrap_or(0), all().filter(conflicts).collect())
    }

    /// Returns the state before a closing has revoked its devices.
    fn state(
        &self,
        account: AccountId,
        genesis: &InitialSettings,
        set: &RestrictionSet,
        revoked_ms: WallMs,
    ) -> AccountState {
        let (revoked, without_veto) = (self.revoked(set, false), self.revoked(set, true));
        let (tip, disputed) = self.compare_branches(&revoked);
        let mut state = AccountState {
            account,
            tip: self.links[tip].tip,
            authorities: genesis.authorities.clone(),
            devices: BTreeMap::new(),
            revoked: BTreeMap::new(),
            code: last_code(genesis.code, &self.links),
            code_only: false,
            announced: Vec::new(),
            vetoed: set.vetoed.clone(),
            recovery: None,
            closed_ms: None,
            inactivity_months: INACTIVITY_MONTHS[2],
            restricted: false,
            fork: self.forked(tip, &disputed),
        };
        let mut renewals = Vec::new();
        for (n, link) in self.links.iter().enumerate().filter(|(n, _)| self.counts(*n)) {
            if let AccountChange::Renew { device, expires_ms } = link.change {
                renewals.push((link.tip.at_ms, n, device, expires_ms));
            }
            apply(&mut state, link, disputed.contains(&n));
        }
        renewals.sort_unstable();
        for (_, _, device, expires_ms) in renewals {
            state.devices.entry(device).and_modify(|record| record.expires_ms = expires_ms);
        }
        let added = self.links.iter().filter_map(|link| link.added());
        for (device, added) in added.filter(|(device, _)| revoked.contains(device)) {
            let record = state.devices.remove(&device).unwrap_or(added);
            let ends_veto = without_veto.contains(&device);
            let lists = set.keeps.range((device, false)..=(device, true));
            let mut kept = lists.flat_map(|(_, keeps)| keeps);
            let keeps_unknown =
                kept.any(|id| !state.devices.contains_key(id) && !revoked.contains(id));
            let entry =
                RevokedDevice { record, revoked_ms, by_closing: false, ends_veto, keeps_unknown };
            state.revoked.entry(device).or_insert(entry);
        }
        let AccountState { recovery, announced, devices, code_only, .. } = &mut state;
        recovery.take_if(|r| *code_only || set.vetoed.contains(&r.statement));
        announced.retain(|a| devices.contains_key(&a.device) && !set.vetoed.contains(&a.statement));
        state
    }

    fn forked(&self, tip: usize, disputed: &BTreeSet<usize>) -> Vec<ForkedStatement> {
        let chain: BTreeSet<usize> = self.path(tip).collect();
        let describe = |(n, link): (usize, &&Link)| {
            let status = match (!link.is_discarded, disputed.contains(&n)) {
                (false, _) => ForkStatus::Discarded,
                (true, true) => ForkStatus::Disputed,
                (true, false) if chain.contains(&n) => return None,
                (true, false) => ForkStatus::Merged,
            };
            let Tip { number, hash, .. } = link.tip;
            Some(ForkedStatement { number, hash, change: link.change.clone(), status })
        };
        self.links.iter().enumerate().filter_map(describe).collect()
    }
}

/// Applies a statement that counts. While it is disputed, a setting can only protect the account.
fn apply(state: &mut AccountState, link: &Link, is_disputed: bool) {
    let (statement, begun_ms) = (link.tip.hash, link.accepted_ms);
    // What has expired elsewhere must not begin again at a custodian that gets it late.
    let timely_ms = begun_ms.min(link.tip.at_ms.saturating_add(STATEMENT_AGE_MS_MAX));
    state.devices.extend(link.added().filter(|_| !is_disputed));
    match &link.change {
        AccountChange::AddDevice { .. } | AccountChange::Renew { .. } => {}
        AccountChange::RecoverBegin { public, providers } => {
            let wait_ms = link.recovery_wait_ms.clamp(RECOVERY_WAIT_MS_MIN, RECOVERY_WAIT_MS_MAX);
            let (public, providers) = (*public, providers.clone());
            let has_expired = begun_ms - timely_ms > wait_ms + RECOVERY_OPEN_MS;
            let begun_ms = if has_expired { timely_ms } else { begun_ms };
            let ready_ms = begun_ms.saturating_add(wait_ms);
            state.recovery = Some(Recovery { statement, public, begun_ms, ready_ms, providers });
        }
        AccountChange::RecoverFinish { .. } => (state.recovery, state.announced) = (None, vec![]),
        AccountChange::RecoverWithCode { drop, .. } => {
            (state.recovery, state.announced) = (None, vec![]);
            // Rival recoveries must not drop each other's last authority.
            if !state.authorities.is_subset(drop) {
                state.authorities = &state.authorities - drop;
            }
        }
        AccountChange::Announce { device, intent, code } => {
            // With the code it expires soon, so that a later thief does not inherit it.
            let (wait_ms, open_ms) =
                if code.is_some() { (0, DAY_MS) } else { (ANNOUNCEMENT_WAIT_MS, RECOVERY_OPEN_MS) };
            let (device, intent) = (*device, intent.clone());
            let ready_ms = begun_ms.saturating_add(wait_ms);
            let until_ms = timely_ms.saturating_add(wait_ms + open_ms);
            state.announced.push(Announcement { statement, device, intent, ready_ms, until_ms });
        }
        AccountChange::SetCode { .. } => {
            state.announced.retain(|a| !matches!(a.intent, Intent::Code { .. }));
        }
        AccountChange::Close => {
            state.closed_ms.get_or_insert(link.tip.at_ms.max(link.accepted_ms));
        }
        AccountChange::SetInactivity { months } => {
            let least = if is_disputed { state.inactivity_months } else { 0 };
            state.inactivity_months = least.max(*months);
        }
        AccountChange::SetRestricted { restricted } => {
            state.restricted = *restricted || (state.restricted && is_disputed);
        }
        // A device signed these two, so the account needs no recovery.
        AccountChange::SetRecovery { code_only } => {
            state.code_only = *code_only || (state.code_only && is_disputed);
            state.recovery = None;
        }
        AccountChange::SetAuthorities { authorities } => {
            state.authorities = match is_disputed {
                true => &state.authorities & authorities,
                false => authorities.clone(),
            };
            state.recovery = None;
            state.announced.retain(|a| !matches!(a.intent, Intent::Authorities { .. }));
        }
    }
}

/// Follows the replacements of the genesis's `code`.
///
/// `links` are in the order of the tree, which does not depend on their arrival.
fn last_code(mut code: Option<PublicKey>, links: &[&Link]) -> Option<PublicKey> {
    let mut successors = BTreeMap::<_, VecDeque<_>>::new();
    // Only a recovery is certain to have the code's signature, so it comes before a rival.
    let (recoveries, others): (Vec<&&Link>, Vec<_>) =
        links.iter().partition(|link| link.recovers_with_code());
    for link in recoveries.into_iter().chain(others) {
        if let Some((code, next_code)) = link.change.replaced_code() {
            successors.entry(code).or_default().push_back(next_code);
        }
    }
    while let Some(next_code) = successors.get_mut(&code).and_then(VecDeque::pop_front) {
        code = Some(next_code);
    }
    code
}
