//! Decides from the custodians' inventories how a restored chat must change.
//!
//! Only a report of a blocking set counts. Such a set could withhold the chat's keys anyway.
//! A statement about members can instead be [`adoptable`] by its vouchers.

use crate::command::RestoreStep;
use crate::deletion::pending::names_epoch;
use crate::deletion::read::rekey;
use crate::moderation::takedown;
use crate::read;
use crate::rows::{EpochRow, KvResult, RecordRow, table};
use crate::statements::adoptable;
use quorate_authz::deletion::RECORD_LIFE_MS;
use quorate_authz::deletion::pending::Cancellation;
use quorate_authz::envelope::Envelope;
use quorate_core::policy::Policy;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeploymentId, EpochNo, KeyId, PolicyId, StatementHash, WallMs,
};
use quorate_protocol::backup::{
    CHATS_PER_PAGE, DELETIONS_PER_PAGE, DeletionCursor, HeldChats, INVENTORY_KEYS_MAX, Inventory,
    InventoryRequest, RECENT_KEYS_MAX, SampledRecord, ShareState,
};
use quorate_protocol::reshare::{Generation, Holding};
use std::collections::{BTreeMap, BTreeSet};

/// Allows for custodians' clocks that are behind the home's.
const CLOCK_SLACK_MS: u64 = 3600 * 1000;

const LAST_DELETION: DeletionCursor =
    DeletionCursor { at_ms: WallMs::MAX, hash: StatementHash([0xff; 32]) };

pub type Answers<T> = BTreeMap<CustodianId, T>;

fn those<T>(answers: &Answers<T>, says: impl Fn(&T) -> bool) -> BTreeSet<CustodianId> {
    answers.iter().filter(|(_, answer)| says(answer)).map(|(id, _)| id.clone()).collect()
}

/// Whether the other custodians cannot open a key without `set`.
pub fn blocks(policy: &Policy, set: &BTreeSet<CustodianId>) -> bool {
    !policy.satisfied_by(&(&policy.custodians() - set))
}

/// Whether the answers of these custodians allow a decision.
pub fn suffice(policy: &Policy, answered: &BTreeSet<CustodianId>) -> bool {
    policy.satisfied_by(answered) && blocks(policy, answered)
}

/// Returns the custodians that list each item among their first `limit`.
fn listers<T, I: Ord + Copy>(
    answers: &Answers<T>,
    limit: usize,
    list: impl Fn(&T) -> &[I],
) -> BTreeMap<I, BTreeSet<CustodianId>> {
    let mut listed = BTreeMap::<I, BTreeSet<CustodianId>>::new();
    for (custodian, answer) in answers {
        for item in list(answer).iter().take(limit) {
            listed.entry(*item).or_default().insert(custodian.clone());
        }
    }
    listed
}

/// Returns the items that a blocking set lists among its first `limit`.
fn agreed<T, I: Ord + Copy>(
    policy: &Policy,
    answers: &Answers<T>,
    limit: usize,
    list: impl Fn(&T) -> &[I],
) -> Vec<I> {
    let listed = listers(answers, limit, list);
    listed.into_iter().filter(|(_, by)| blocks(policy, by)).map(|(item, _)| item).collect()
}

/// Merges the home's next chats, in order, with the custodians' pages.
pub fn next_chats(policy: &Policy, own: &[ChatId], answers: &Answers<HeldChats>) -> HeldChats {
    let is_covered = |until: &ChatId| suffice(policy, &those(answers, |page| page.until >= *until));
    let theirs = answers.values().map(|page| page.until).filter(is_covered).max();
    let until = theirs
        .into_iter()
        .chain(own.get(CHATS_PER_PAGE - 1).copied())
        .min()
        .unwrap_or(HeldChats::END);
    let mut chats =
        BTreeSet::from_iter(agreed(policy, answers, CHATS_PER_PAGE, |page| &page.chats[..]));
    chats.extend(own);
    HeldChats { chats: chats.range(..=until).copied().collect(), until }
}

/// Returns the custodians that report news about `keys`, if they are a blocking set.
///
/// `is_news` gets a key's row, and the generation and policy of a custodian's newest share of it.
pub fn newer_holders(
    policy: &Policy,
    keys: &[EpochRow],
    answers: &Answers<Vec<Option<Holding>>>,
    is_news: impl Fn(&EpochRow, Generation, PolicyId) -> bool,
) -> Option<BTreeSet<CustodianId>> {
    let reports = |(row, held): (&EpochRow, &Option<Holding>)| {
        let newest = held.as_ref().and_then(|held| held.shares.last());
        newest.is_some_and(|&(generation, under, _)| is_news(row, generation, under))
    };
    let holders = those(answers, |held| keys.iter().zip(held).any(reports));
    blocks(policy, &holders).then_some(holders)
}

/// Finds the policy that the lost home used last, from the holdings of a sample of `keys`.
///
/// `charter` lists the charter's policies, oldest first. The home may have accepted the last one
/// without starting the move to it. Returns an index, or `None` if too few custodians answered.
pub fn last_used_policy(
    charter: &[&Policy],
    restored: &Policy,
    keys: &[EpochRow],
    answers: &Answers<Vec<Option<Holding>>>,
) -> Option<usize> {
    let at = charter.iter().position(|policy| *policy == restored);
    let has_keys = |n: &usize| {
        let is_news = |row: &EpochRow, newest, under| {
            newest > row.history.generation && under == charter[*n].id()
        };
        newer_holders(charter[*n], keys, answers, is_news).is_some()
    };
    let moved_to = (at.map_or(0, |at| at + 1)..charter.len()).rfind(has_keys);
    let newest = charter.len().checked_sub(1);
    if moved_to.is_some() || at.is_none() {
        return moved_to.or(newest);
    }
    let holders = those(answers, |held| {
        let latest = |(row, held): (&EpochRow, &Option<Holding>)| {
            let &(_, under, _) = held.as_ref()?.shares.last()?;
            Some(under == row.policy || under == restored.id())
        };
        let unmoved = Vec::from_iter(keys.iter().zip(held).filter_map(latest));
        keys.is_empty() || (!unmoved.is_empty() && !unmoved.contains(&false))
    });
    if restored.satisfied_by(&holders) {
        return at;
    }
    newest.filter(|_| keys.is_empty() || suffice(restored, &answers.keys().cloned().collect()))
}

/// Returns the keys that a blocking set has stored since the backup.
pub fn later_keys(policy: &Policy, answers: &Answers<Inventory>) -> Vec<(EpochNo, KeyId)> {
    agreed(policy, answers, RECENT_KEYS_MAX, |answer| &answer.recent[..])
}

/// Whether a blocking set of `policy` reports a share that was moved to it.
pub fn has_moved_to(policy: &Policy, answers: &Answers<Vec<Option<Holding>>>) -> bool {
    let is_moved = |held: &Holding| {
        held.shares
            .last()
            .is_some_and(|&(generation, under, _)| generation > 0 && under == policy.id())
    };
    blocks(policy, &those(answers, |held| held.iter().flatten().any(is_moved)))
}

/// Returns the cursor before all deletions that a backup may lack.
pub fn first_deletion(backup_ms: WallMs) -> DeletionCursor {
    // A home accepts a statement for a day after its date.
    let at_ms = backup_ms.saturating_sub(RECORD_LIFE_MS + CLOCK_SLACK_MS);
    DeletionCursor { at_ms, hash: StatementHash([0; 32]) }
}

/// One page of a chat's deletions and cancellations.
#[derive(Debug)]
pub struct MergedDeletions {
    /// The statements that a blocking set lists, in order.
    pub agreed: Vec<Envelope>,
    /// Whether another listed statement would count if the silent custodians had it, too.
    pub is_undecided: bool,
    /// The cancellations that too few custodians list. The others can check and store them.
    pub unconfirmed: Vec<Envelope>,
    /// The next cursor, unless this was the last page.
    pub next: Option<DeletionCursor>,
}

/// Merges the custodians' pages of a chat's deletions after `after`.
///
/// `accepted` has the cancellations that each custodian found valid since it listed its page.
pub fn next_deletions(
    policy: &Policy,
    (chat, after): (ChatId, DeletionCursor),
    answers: &Answers<Vec<Envelope>>,
    accepted: &Answers<Vec<Envelope>>,
) -> MergedDeletions {
    let by_cursor = |page: &Vec<Envelope>| {
        let valid = page.iter().take(DELETIONS_PER_PAGE).filter_map(|statement| {
            let (of, at) = DeletionCursor::of(statement)?;
            (of == chat && at > after).then(|| (at, statement.clone()))
        });
        BTreeMap::from_iter(valid)
    };
    let pages = Answers::from_iter(answers.iter().map(|(id, page)| (id.clone(), by_cursor(page))));
    let end_of = |page: &BTreeMap<_, _>| {
        page.keys().nth(DELETIONS_PER_PAGE - 1).copied().unwrap_or(LAST_DELETION)
    };
    let is_covered = |end: &_| suffice(policy, &those(&pages, |page| end_of(page) >= *end));
    let end = pages.values().map(end_of).filter(is_covered).max().unwrap_or(LAST_DELETION);
    let silent = &policy.custodians() - &those(answers, |_| true);
    let (mut agreed, mut unconfirmed, mut is_undecided) = (BTreeMap::new(), Vec::new(), false);
    for (at, statement) in pages.values().flat_map(|page| page.range(..=end)) {
        let mut listers = those(&pages, |page| page.get(at) == Some(statement));
        listers.extend(those(accepted, |valid| valid.contains(statement)));
        if blocks(policy, &listers) {
            agreed.insert(at, statement);
        } else {
            is_undecided |= blocks(policy, &(&listers | &silent));
            if Cancellation::read(statement).is_ok() && !unconfirmed.contains(statement) {
                unconfirmed.push(statement.clone());
            }
        }
    }
    let agreed = agreed.into_values().cloned().collect();
    MergedDeletions {
        agreed,
        is_undecided,
        unconfirmed,
        next: (end != LAST_DELETION).then_some(end),
    }
}

/// Whether the restore has a deletion that explains why the lost home gave an epoch a new key.
pub(crate) fn is_repeated(kv: &dyn KvRead, chat: &ChatId, epoch: EpochNo) -> KvResult<bool> {
    Ok(rekey(kv, chat, epoch)?.pending.is_some() || names_epoch(kv, chat, epoch)?)
}

/// Returns a page of the chats that a restore must compare, in order, after `after`.
///
/// A deleted chat is among them if a legal hold has kept its content.
pub fn restored_chats(kv: &dyn KvRead, after: Option<&ChatId>) -> KvResult<Vec<ChatId>> {
    let mut chats = BTreeSet::from_iter(table::CHAT.all().resume(after).keys(kv, CHATS_PER_PAGE)?);
    chats.extend(
        table::HOLD.all().resume(after).filter_map(kv, CHATS_PER_PAGE, |chat, _| {
            Ok(read::cleared(kv, &chat)?.map(|_| chat))
        })?,
    );
    Ok(page_of_chats(chats).0)
}

/// Returns at least a page of a shard's chats after `after`, with those that were deleted.
pub fn known_chats(kv: &dyn KvRead, after: Option<&ChatId>) -> KvResult<Vec<ChatId>> {
    let mut chats = table::CHAT.all().resume(after).keys(kv, CHATS_PER_PAGE)?;
    chats.extend(table::CLEARED.all().resume(after).keys(kv, CHATS_PER_PAGE)?);
    Ok(chats)
}

/// Merges the [`known_chats`] of all shards. Returns one page, and the cursor of the next.
pub fn page_of_chats(chats: BTreeSet<ChatId>) -> (Vec<ChatId>, Option<ChatId>) {
    let page = Vec::from_iter(chats.into_iter().take(CHATS_PER_PAGE));
    let next = page.get(CHATS_PER_PAGE - 1).copied();
    (page, next)
}

/// What the custodians' inventories say about the keys that another cluster split for one chat.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ForeignKeys {
    /// A blocking set of some policy lists each of these.
    pub keys: Vec<(EpochNo, KeyId)>,
    /// The custodians that did not answer, if their answers could have added a key.
    pub unanswered: BTreeSet<CustodianId>,
}

impl ForeignKeys {
    pub fn find(
        kv: &dyn KvRead,
        policies: &[&Policy],
        answers: &Answers<Inventory>,
    ) -> KvResult<Self> {
        let (mut found, answered) = (Self::default(), those(answers, |_| true));
        let missing = |by: &BTreeSet<CustodianId>| {
            let mut missing = BTreeSet::new();
            for policy in policies {
                let silent = &policy.custodians() - &answered;
                if blocks(policy, &(by | &silent)) {
                    missing.extend(silent);
                }
            }
            missing
        };
        // There may be keys that no answer lists.
        found.unanswered.extend(missing(&BTreeSet::new()));
        let listed = listers(answers, RECENT_KEYS_MAX, |answer| &answer.recent[..]);
        for key in unknown_keys(kv, listed.keys().copied())? {
            let by = &listed[&key];
            match policies.iter().any(|policy| blocks(policy, by)) {
                true => found.keys.push(key),
                false => found.unanswered.extend(missing(by)),
            }
        }
        Ok(found)
    }
}

/// Returns the keys that this cluster has not split. It stores a split before it sends any share.
pub fn unknown_keys(
    kv: &dyn KvRead,
    keys: impl IntoIterator<Item = (EpochNo, KeyId)>,
) -> KvResult<Vec<(EpochNo, KeyId)>> {
    let mut unknown = Vec::new();
    for (epoch, key_id) in keys {
        if read::key_split(kv, &key_id)?.is_none() {
            unknown.push((epoch, key_id));
        }
    }
    Ok(unknown)
}

/// Whether a lost home may have put shares under `policy` that the backup's rows do not show.
///
/// `last` is the policy that it used last. `charter` lists the charter's policies in the order of
/// their last adoption.
pub fn is_missed(
    kv: &dyn KvRead,
    policy: PolicyId,
    last: PolicyId,
    charter: &[PolicyId],
) -> KvResult<bool> {
    let place = |id: Option<PolicyId>| charter.iter().position(|listed| Some(*listed) == id);
    let (own, last) = (place(Some(policy)), place(Some(last)));
    let restored = place(read::meta(kv)?.policy);
    let is_between = own < last && (own > restored || read::policy(kv, &policy)?.is_none());
    // A move to the backup's policy or to the last one may have gone on after the backup. The shard
    // must remember that policy, because after its next move it is no longer the current one.
    let is_target = own == last || own == restored;
    Ok(is_between || is_target && crate::moves::state::last_move_outside(kv, policy)?.is_some())
}

/// The comparison of one chat.
pub struct Comparison {
    pub request: InventoryRequest,
    epochs: Vec<(EpochNo, EpochRow)>,
    tip: Option<[u8; 32]>,
    /// Whether an epoch is dropped if it got a new key for a deletion that was not repeated.
    drops_changed: bool,
}

impl Comparison {
    pub fn new(
        kv: &dyn KvRead,
        chat: ChatId,
        backup_ms: WallMs,
        drops_changed: bool,
    ) -> KvResult<Self> {
        let epochs =
            table::EPOCH.under(chat).filter_map(kv, INVENTORY_KEYS_MAX, |(_, epoch), row| {
                Ok((row.opened_ms.is_some() && !row.ended).then_some((epoch, row)))
            })?;
        let tip = read::chat(kv, &chat)?.map(|row| row.summary.tip);
        let request = InventoryRequest {
            chat,
            keys: epochs.iter().map(|(_, row)| row.key_id).collect(),
            since_ms: backup_ms.saturating_sub(CLOCK_SLACK_MS),
            from_statement: tip.map_or(u64::MAX, |tip| tip.number),
        };
        Ok(Self { request, epochs, drops_changed, tip: tip.map(|tip| tip.hash.0) })
    }

    /// Returns the keys that the lost home split after the backup.
    pub fn orphans(
        &self,
        kv: &dyn KvRead,
        policy: &Policy,
        answers: &Answers<Inventory>,
    ) -> KvResult<Vec<(EpochNo, KeyId)>> {
        let (mut orphans, restored_ms) = (Vec::new(), read::meta(kv)?.backup.restored_ms);
        for (epoch, key_id) in later_keys(policy, answers) {
            // An earlier restore has dealt with these.
            if key_id.made_ms() < restored_ms {
                continue;
            }
            let is_opening = read::epoch(kv, &self.request.chat, epoch)?
                .is_some_and(|row| row.opened_ms.is_none());
            if is_opening
                || read::key_split(kv, &key_id)?.is_none_or(|split| split.abandoned_ms.is_some())
            {
                orphans.push((epoch, key_id));
            }
        }
        Ok(orphans)
    }

    /// Returns the steps to commit, in order. `policy` is the one for new epochs.
    ///
    /// The vouchers in `answers` must be verified.
    pub fn decide(
        &self,
        kv: &dyn KvRead,
        (deployment, policy): (DeploymentId, &Policy),
        answers: &Answers<Inventory>,
    ) -> KvResult<Vec<RestoreStep>> {
        let (chat, mut steps, mut unconfirmed_epochs) = (self.request.chat, Vec::new(), 0);
        let mut missed = Vec::new();
        for id in crate::moves::state::missed_policies(kv)? {
            missed.extend(read::policy(kv, &id)?.map(|(policy, _)| policy));
        }
        for (n, (epoch, row)) in self.epochs.iter().enumerate() {
            let [held, destroyed] = [ShareState::Held, ShareState::Destroyed]
                .map(|state| those(answers, |answer| answer.keys.get(n) == Some(&state)));
            // The shares may have moved to the present policy after the backup.
            let former = read::policy(kv, &row.policy)?.map(|(policy, _)| policy);
            let either = || former.iter().chain([policy]);
            if either().chain(&missed).any(|policy| policy.satisfied_by(&held)) {
                continue;
            }
            match either().any(|policy| blocks(policy, &destroyed)) {
                true => steps.push(RestoreStep::DropEpoch(chat, *epoch)),
                false => unconfirmed_epochs += 1,
            }
        }
        let is_all_destroyed = !steps.is_empty() && steps.len() == self.epochs.len();
        if is_all_destroyed && blocks(policy, &those(answers, |answer| !answer.holds_any)) {
            return Ok(vec![RestoreStep::DropChat(chat)]);
        }
        let shown = answers.iter().map(|(id, answer)| (id.clone(), answer.statements.clone()));
        let mut statements = adoptable(policy, &shown.collect());
        statements.retain(|statement| Some(statement.envelope.hash()) != self.tip);
        if !statements.is_empty() {
            steps.push(RestoreStep::Statements(chat, deployment, statements));
        }
        let orphans = self.orphans(kv, policy, answers)?;
        for (epoch, _) in self.epochs.iter().filter(|_| self.drops_changed) {
            if orphans.iter().any(|(of, _)| of == epoch) && !is_repeated(kv, &chat, *epoch)? {
                steps.push(RestoreStep::DropEpoch(chat, *epoch));
            }
        }
        if !steps.is_empty() && !orphans.is_empty() {
            steps.insert(0, RestoreStep::Orphans(chat, orphans.clone()));
        }
        steps.push(RestoreStep::PrepareChat { chat, orphans, unconfirmed_epochs });
        Ok(steps)
    }
}

/// Compares a backup's row with the stored record, unless that was removed or edited.
pub fn sample(
    kv: &dyn KvRead,
    (key, value): (&[u8], &[u8]),
    reader: Option<AccountId>,
) -> KvResult<Option<SampledRecord>> {
    let (chat, id) = table::RECORD.decode_key(key)?;
    let saved = table::RECORD.decode_row(value)?;
    let is_unedited = |row: &RecordRow| (row.revision, row.epoch) <= (saved.revision, saved.epoch);
    let Some(row) = read::record(kv, &chat, id)?.filter(is_unedited) else { return Ok(None) };
    let mut is_readable = false;
    if let Some(reader) = reader
        && takedown(kv, &chat)?.is_none()
        && let Some(member) = read::member(kv, &chat, &reader)?
    {
        is_readable = read::first_epoch(kv, &chat, member.reads.start(), member.since_ms)?
            <= row.epoch
            && crate::view::View::of(kv, &chat, &reader)?.header(id)?.is_some();
    }
    Ok(Some(SampledRecord { chat, id, is_equal: row == saved, is_readable }))
}
