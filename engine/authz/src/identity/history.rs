//! All accepted statements of an account, and the state that follows from them.
//!
//! The statements form a tree, which is a single chain unless the account forked. The devices and
//! the tip depend on the set of statements, not on their order of arrival, so custodians agree once
//! they have exchanged them. No branch is ever dropped: a stolen device could otherwise undo
//! changes by starting a branch before them.
//!
//! 1. Revocations, vetoes, closings and renewals count on every branch. Renewals have least weight.
//! 2. A revocation also covers devices that its target added on other branches.
//! 3. Other changes are *disputed* if they are on different branches. A disputed device has no
//!    access. Revoking it ends its dispute.
//! 4. A revocation or closing is disputed, but stays in force, if another branch revoked its signer.
//!    An undisputed revocation of the same devices ends the dispute about a revocation.
//! 5. Officers settle the remaining disputes by discarding statements.
//! 6. Statements about the recovery code count on every branch, and are never disputed.

use super::state::{
    AccountState, DeviceRecord, ForkStatus, ForkedStatement, INACTIVITY_MONTHS, Recovery,
    RevokedDevice, absence_ms,
};
use super::statement::{AccountChange, AccountGenesis, device_id};
use super::{AnnouncedCode, RECOVERY_WAIT_MS_MIN};
use crate::chain::{STATEMENT_AGE_MS_MAX, Tip};
use quorate_core::refusal::require;
use quorate_core::types::{
    AccountId, AuthorityId, DeviceId, HomeId, PublicKey, StatementHash, WallMs,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// An accepted statement, without its signatures. The genesis counts as adding its device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) tip: Tip,
    pub(super) previous: Option<StatementHash>,
    pub(super) change: AccountChange,
    /// The devices that it relies on, other than the one that it is about.
    pub(super) signers: BTreeSet<DeviceId>,
    /// When this custodian accepted it.
    pub(super) accepted_ms: WallMs,
    /// This custodian's waiting period for recoveries at that time.
    pub(super) recovery_wait_ms: u64,
    pub(super) ruling: Option<Ruling>,
}

/// The officers' decision about a disputed statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ruling {
    Kept,
    Discarded,
}

impl Link {
    fn counts(&self) -> bool {
        self.ruling != Some(Ruling::Discarded)
    }

    fn added(&self) -> Option<(DeviceId, DeviceRecord)> {
        let (public, expires_ms) = self.change.added()?;
        Some((device_id(&public), DeviceRecord { public, expires_ms, added_ms: self.tip.at_ms }))
    }

    fn is_revocation(&self) -> bool {
        self.counts() && matches!(self.change, AccountChange::Revoke { .. })
    }

    /// Returns the end of the waiting period that this statement starts.
    pub(super) fn ready_ms(&self) -> WallMs {
        self.accepted_ms.saturating_add(self.recovery_wait_ms.max(RECOVERY_WAIT_MS_MIN))
    }
}

/// What the genesis sets, besides its device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct InitialSettings {
    home: HomeId,
    authorities: BTreeSet<AuthorityId>,
    secret: Option<PublicKey>,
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
        let AccountGenesis { home, authorities, secret, code, .. } = genesis;
        let genesis = InitialSettings { home, authorities, secret, code };
        let links = vec![Link {
            tip: Tip { number: 0, hash, at_ms: created_ms },
            previous: None,
            change: AccountChange::AddDevice { public, expires_ms },
            signers: BTreeSet::new(),
            accepted_ms: now_ms,
            recovery_wait_ms: 0,
            ruling: None,
        }];
        let state = Tree::of(&links).state(account, &genesis);
        Self { genesis, links, final_ms: None, state }
    }

    fn with_links(&self, links: Vec<Link>) -> Self {
        let mut state = Tree::of(&links).state(self.account, &self.genesis);
        if let Some(at_ms) = self.final_ms {
            state.close(at_ms);
        }
        Self { genesis: self.genesis.clone(), links, final_ms: self.final_ms, state }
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
        let cap = |link: &Link| Link { accepted_ms: link.accepted_ms.min(max_ms), ..link.clone() };
        let is_ahead = self.links.iter().any(|link| link.accepted_ms > max_ms);
        is_ahead.then(|| self.with_links(self.links.iter().map(cap).collect()))
    }

    /// Returns when the account closes by this custodian's clock, or 0 if it is closed.
    pub fn closes_ms(&self) -> WallMs {
        // An authority can revoke a device without the owner.
        let by_owner = self.links.iter().filter(|link| !link.is_revocation());
        let seen_ms = by_owner.map(|link| link.accepted_ms).max().unwrap_or(0);
        self.closed_ms.map_or(seen_ms.saturating_add(absence_ms(self.inactivity_months)), |_| 0)
    }

    /// Returns the changes that are dated after `after_ms`.
    pub(super) fn changes_after(&self, after_ms: WallMs) -> impl Iterator<Item = &AccountChange> {
        self.links.iter().filter(move |link| link.tip.at_ms > after_ms).map(|link| &link.change)
    }

    /// Counts the revocations and vetoes beyond one for each named device and each recovery.
    pub(super) fn repeated_restrictions(&self) -> usize {
        let changes = || self.links.iter().map(|link| &link.change);
        let recoveries = changes().filter(|c| matches!(c, AccountChange::RecoverBegin { .. }));
        let named = changes().filter(|change| change.restricts()).filter_map(AccountChange::device);
        let needed = named.collect::<BTreeSet<_>>().len() + recoveries.count();
        changes().filter(|change| change.restricts()).count().saturating_sub(needed)
    }

    /// Whether `next` has the same devices and recovery, and ends no dispute.
    pub(super) fn is_unaffected_in(&self, next: &Self) -> bool {
        let disputed: BTreeSet<_> = next.disputed().map(|s| s.hash).collect();
        (&self.devices, &self.recovery) == (&next.devices, &next.recovery)
            && self.revoked.keys().eq(next.revoked.keys())
            && self.disputed().all(|s| disputed.contains(&s.hash))
    }

    pub(super) fn with(&self, link: Link) -> Self {
        self.with_links(self.links.iter().cloned().chain([link]).collect())
    }

    /// Returns the statements' hashes in order of arrival.
    pub fn hashes(&self) -> impl ExactSizeIterator<Item = StatementHash> + '_ {
        self.links.iter().map(|link| link.tip.hash)
    }

    /// Returns all that the account stores about its statements, except their order of arrival.
    #[cfg(test)]
    pub(super) fn sorted_links(&self) -> Vec<&Link> {
        Tree::of(&self.links).links
    }

    /// Returns a hash of the set of statements, by which custodians compare them.
    pub fn digest(&self) -> [u8; 32] {
        let sorted: BTreeSet<[u8; 32]> = self.hashes().map(|hash| hash.0).collect();
        blake3::hash(&sorted.into_iter().flatten().collect::<Vec<u8>>()).into()
    }

    /// Returns the chain from the genesis to `tip`, unless one of its statements is missing.
    pub fn branch(&self, tip: &StatementHash) -> Option<Self> {
        let tree = Tree::of(&self.links);
        let end = tree.links.iter().position(|link| link.tip.hash == *tip)?;
        let mut links: Vec<Link> = tree.path(end).map(|n| tree.links[n].clone()).collect();
        links.reverse();
        links[0].previous.is_none().then(|| self.with_links(links))
    }

    pub(super) fn without_revocations(&self) -> Self {
        let mut links = self.links.clone();
        for link in &mut links {
            match &mut link.change {
                AccountChange::Revoke { .. } | AccountChange::Close => {
                    link.ruling = Some(Ruling::Discarded);
                }
                AccountChange::RecoverWithCode { revoke, .. } => revoke.clear(),
                _ => {}
            }
        }
        Self { final_ms: None, ..self.clone() }.with_links(links)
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
        let mut links = self.links.clone();
        for link in links.iter_mut().filter(|link| disputed.contains(&link.tip.hash)) {
            let discarded = discard.contains(&link.tip.hash);
            link.ruling = Some(if discarded { Ruling::Discarded } else { Ruling::Kept });
        }
        let next = self.with_links(links);
        // Discarding a revocation can uncover another dispute, which needs its own decision.
        let remains = next.disputed().any(|s| disputed.contains(&s.hash));
        require(!remains, SettlementError::Incomplete)?;
        Ok(next)
    }
}

/// The statements sorted by number. All `usize` values are indexes into `links`.
struct Tree<'a> {
    links: Vec<&'a Link>,
    /// `None` for the genesis, and for a revocation whose predecessor has not arrived.
    parents: Vec<Option<usize>>,
    /// The positions of each statement and its descendants in a depth-first walk.
    subtrees: Vec<Range<usize>>,
}

/// Numbers a forest depth first, and returns the numbers in each subtree. Parents must come first.
fn subtrees(parents: &[Option<usize>]) -> Vec<Range<usize>> {
    let mut sizes = vec![1; parents.len()];
    for (n, parent) in parents.iter().enumerate().rev() {
        if let Some(parent) = *parent {
            sizes[parent] += sizes[n];
        }
    }
    let (mut next_root, mut next_child) = (0, vec![0; parents.len()]);
    let mut all = Vec::with_capacity(parents.len());
    for (n, parent) in parents.iter().enumerate() {
        let next = parent.map_or(&mut next_root, |parent| &mut next_child[parent]);
        let start = std::mem::replace(next, *next + sizes[n]);
        next_child[n] = start + 1;
        all.push(start..start + sizes[n]);
    }
    all
}

impl<'a> Tree<'a> {
    fn of(links: &'a [Link]) -> Self {
        let mut links: Vec<&Link> = links.iter().collect();
        // Under one number, a veto cancels a recovery that begins, and one that finishes.
        let rank = |change: &AccountChange| match change {
            AccountChange::RecoverFinish { .. } => 2,
            AccountChange::RecoverWithCode { .. } => 1,
            other => u8::from(other.restricts()),
        };
        links.sort_by_key(|link| (link.tip.number, rank(&link.change), link.tip.hash));
        let index: BTreeMap<_, usize> =
            links.iter().enumerate().map(|(n, l)| ((l.tip.number, l.tip.hash), n)).collect();
        let parent = |l: &&Link| index.get(&(l.tip.number.checked_sub(1)?, l.previous?)).copied();
        let parents: Vec<_> = links.iter().map(parent).collect();
        Self { subtrees: subtrees(&parents), parents, links }
    }

    /// Whether `ancestor` is on the path of `end`. It takes constant time, however long that is.
    fn precedes(&self, ancestor: usize, end: usize) -> bool {
        self.subtrees[ancestor].contains(&self.subtrees[end].start)
    }

    /// Returns `end` and its ancestors.
    fn path(&self, end: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(end), |n| self.parents[*n])
    }

    fn counting(&self) -> impl Iterator<Item = (usize, &'a Link)> {
        self.links.iter().copied().enumerate().filter(|(_, link)| link.counts())
    }

    /// Returns each revoked device with the revocations that cover it.
    fn revocations(&self) -> BTreeMap<DeviceId, Vec<usize>> {
        let mut added_by = BTreeMap::<DeviceId, Vec<(usize, DeviceId)>>::new();
        for (n, link) in self.counting() {
            for signer in &link.signers {
                added_by.entry(*signer).or_default().extend(link.added().map(|(id, _)| (n, id)));
            }
        }
        let additions_of = |signer: &DeviceId| added_by.get(signer).into_iter().flatten().copied();
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (n, revocation) in self.counting() {
            let mut covered = revocation.change.revoked();
            let mut additions: BTreeSet<_> = covered.iter().flat_map(additions_of).collect();
            while let Some((m, device)) = additions.pop_first() {
                let concurrent = match self.precedes(0, n) {
                    true => !self.precedes(m, n),
                    // Its predecessors have not arrived, so only the numbers can tell.
                    false => self.links[m].tip.number >= revocation.tip.number,
                };
                if concurrent && covered.insert(device) {
                    additions.extend(additions_of(&device).filter(|(later, _)| *later > m));
                }
            }
            for device in covered {
                all.entry(device).or_default().push(n);
            }
        }
        all
    }

    /// Returns the tip, and the members of `ordered` that do not share a branch with all others.
    ///
    /// The tip is on the branch with most of them, so that its successor starts no dispute. Among
    /// equal branches, statements about the code decide, because devices read only the tip's branch.
    fn compare_branches(&self, ordered: &BTreeSet<usize>) -> (usize, BTreeSet<usize>) {
        let count = self.links.len();
        let weight = |n| usize::from(ordered.contains(&n));
        // For each statement that descends from the genesis: the weight of its path.
        let mut above = vec![None; count];
        let mut about_code = vec![0; count];
        above[0] = Some(weight(0));
        for (n, parent) in self.parents.iter().enumerate().skip(1) {
            above[n] = parent.and_then(|parent| above[parent]).map(|sum| sum + weight(n));
            about_code[n] = parent.map_or(0, |parent| about_code[parent])
                + usize::from(self.links[n].change.is_about_code());
        }
        let mut below = vec![0; count];
        for (n, parent) in self.parents.iter().enumerate().rev() {
            if let Some(parent) = *parent {
                below[parent] += below[n] + weight(n);
            }
        }
        let tip = (0..count).max_by_key(|n| (above[*n], about_code[*n], *n)).unwrap_or(0);
        let conflicts = |n: &usize| above[*n].unwrap_or(0) + below[*n] != ordered.len();
        (tip, ordered.iter().copied().filter(conflicts).collect())
    }

    /// Returns the revocations of the devices that no uncontested revocation covers.
    ///
    /// Discarding any other revocation would change nothing, so it needs no decision.
    fn doubtful_revocations(&self, all: &BTreeMap<DeviceId, Vec<usize>>) -> BTreeSet<usize> {
        let contested = |n: &usize| self.links[*n].ruling.is_none() && self.is_contested(*n, all);
        all.values().filter(|by| by.iter().all(contested)).flatten().copied().collect()
    }

    /// Whether other branches had revoked the signers of statement `n` when it arrived.
    fn is_contested(&self, n: usize, revocations: &BTreeMap<DeviceId, Vec<usize>>) -> bool {
        let link = self.links[n];
        let latest_ms = link.accepted_ms.saturating_add(STATEMENT_AGE_MS_MAX);
        let rival =
            |other: &usize| self.links[*other].tip.at_ms <= latest_ms && !self.precedes(n, *other);
        let revoked = |signer| revocations.get(signer).is_some_and(|by| by.iter().any(rival));
        !link.signers.is_empty() && link.signers.iter().all(revoked)
    }

    fn state(&self, account: AccountId, genesis: &InitialSettings) -> AccountState {
        let revocations = self.revocations();
        let adds_revoked = |l: &Link| l.added().is_some_and(|(d, _)| revocations.contains_key(&d));
        let ordered = self.counting().filter(|(_, l)| !l.change.merges() && !adds_revoked(l));
        let (tip, mut disputed) = self.compare_branches(&ordered.map(|(n, _)| n).collect());
        let mut state = AccountState {
            account,
            tip: self.links[tip].tip,
            authorities: genesis.authorities.clone(),
            devices: BTreeMap::new(),
            revoked: BTreeMap::new(),
            secret: genesis.secret,
            code: genesis.code,
            announced_code: None,
            recovery: None,
            closed_ms: None,
            inactivity_months: INACTIVITY_MONTHS[2],
            restricted: false,
            fork: Vec::new(),
        };
        let doubtful = self.doubtful_revocations(&revocations);
        let mut renewals = Vec::new();
        for (n, link) in self.counting() {
            let mut contested = false;
            match &link.change {
                AccountChange::AddDevice { .. }
                | AccountChange::AnnounceCode { .. }
                | AccountChange::SetCode { .. } => {}
                AccountChange::Renew { device, expires_ms } => {
                    renewals.push((link.tip.at_ms, n, device, *expires_ms));
                }
                AccountChange::Revoke { .. } => contested = doubtful.contains(&n),
                AccountChange::RecoverBegin { public, providers } => {
                    state.recovery = Some(Recovery {
                        public: *public,
                        begun_ms: link.accepted_ms,
                        ready_ms: link.ready_ms(),
                        providers: providers.clone(),
                    });
                }
                AccountChange::Veto | AccountChange::RecoverWithCode { .. } => {
                    state.recovery = None
                }
                AccountChange::RecoverFinish { public, .. } => {
                    let vetoed = state.recovery.take().is_none_or(|r| r.public != *public);
                    contested = vetoed && !adds_revoked(link);
                }
                AccountChange::Close => {
                    contested = self.is_contested(n, &revocations);
                    state.closed_ms.get_or_insert(link.tip.at_ms.max(link.accepted_ms));
                }
                // While disputed, a setting can only protect the account's data.
                AccountChange::SetInactivity { months } => {
                    let least = if disputed.contains(&n) { state.inactivity_months } else { 0 };
                    state.inactivity_months = least.max(*months);
                }
                AccountChange::SetRestricted { restricted } => {
                    state.restricted = *restricted || (state.restricted && disputed.contains(&n));
                }
                // A device signed these two, so the account needs no recovery.
                AccountChange::SetSecret { public } => {
                    state.secret = *public;
                    state.recovery = None;
                }
                AccountChange::SetAuthorities { authorities } => {
                    state.authorities = match disputed.contains(&n) {
                        true => &state.authorities & authorities,
                        false => authorities.clone(),
                    };
                    state.recovery = None;
                }
            }
            if contested && link.ruling.is_none() {
                disputed.insert(n);
            }
            state.devices.extend(link.added().filter(|_| !disputed.contains(&n)));
        }
        renewals.sort_unstable();
        for (_, _, device, expires_ms) in renewals {
            state.devices.entry(*device).and_modify(|record| record.expires_ms = expires_ms);
        }
        for (device, added) in self.links.iter().filter_map(|link| link.added()) {
            let by = revocations.get(&device).into_iter().flatten().map(|n| self.links[*n]);
            // A backdated revocation must not invalidate chat statements from before it arrived.
            if let Some(revoked_ms) = by.map(|link| link.tip.at_ms.max(link.accepted_ms)).min() {
                let record = state.devices.remove(&device).unwrap_or(added);
                let revoked = RevokedDevice { record, revoked_ms, by_closing: false };
                state.revoked.entry(device).or_insert(revoked);
            }
        }
        apply_codes(&mut state, &self.links);
        if let Some(at_ms) = state.closed_ms {
            state.close(at_ms);
        }
        state.fork = self.forked(tip, &disputed);
        state
    }

    fn forked(&self, tip: usize, disputed: &BTreeSet<usize>) -> Vec<ForkedStatement> {
        let chain: BTreeSet<usize> = self.path(tip).collect();
        let describe = |(n, link): (usize, &&Link)| {
            let status = match (link.counts(), disputed.contains(&n)) {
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

/// Sets the code and the announcement of a state that has the genesis's code and all its devices.
///
/// `links` are in the order of the tree, which does not depend on their arrival.
fn apply_codes(state: &mut AccountState, links: &[&Link]) {
    let mut successors = BTreeMap::<_, VecDeque<_>>::new();
    // Only a recovery is certain to have the code's signature, so it comes before a rival.
    let is_recovery = |link: &&&Link| matches!(link.change, AccountChange::RecoverWithCode { .. });
    let (recoveries, others): (Vec<&&Link>, Vec<_>) = links.iter().partition(is_recovery);
    for link in recoveries.into_iter().chain(others) {
        if let Some((code, next_code)) = link.change.replaced_code() {
            successors.entry(code).or_default().push_back(next_code);
        }
    }
    while let Some(next_code) = successors.get_mut(&state.code).and_then(VecDeque::pop_front) {
        state.code = Some(next_code);
    }
    state.announced_code = links.iter().rev().find_map(|link| match link.change {
        AccountChange::AnnounceCode { device, code, next_code }
            if code == state.code && state.devices.contains_key(&device) =>
        {
            let (begun_ms, ready_ms) = (link.accepted_ms, link.ready_ms());
            Some(AnnouncedCode { device, public: next_code, begun_ms, ready_ms })
        }
        _ => None,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_statement_precedes_exactly_those_whose_path_it_is_on(choices in prop::collection::vec(0..20usize, 1..20)) {
            let parents = Vec::from_iter(choices.iter().enumerate().map(|(n, choice)| (choice % (n + 1)).checked_sub(1)));
            let tree = Tree { links: Vec::new(), subtrees: subtrees(&parents), parents };
            for end in 0..choices.len() {
                let found = (0..choices.len()).rev().filter(|n| tree.precedes(*n, end));
                prop_assert!(found.eq(tree.path(end)));
            }
        }
    }
}
