//! Looks up devices and memberships at the custodians, and caches the answers.
//!
//! An answer counts when the custodians that agree on it satisfy the policy. They could release the
//! chat's keys to anyone, so this adds no trust. An answer is cached until the device expires, until
//! the feed of an agreeing custodian names the account or chat or falls silent, or until a statement
//! that can change it passes through this home. Chat statements pass through the shard's leader, so
//! a new leader clears its cache.

use crate::context::Context;
use crate::context::locks::{Lock, LockMap};
use crate::error::{OperationError, Result, no_quorum};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::GrantRefusal;
use quorate_authz::identity::device_id;
use quorate_authz::membership::{ChatChange, ChatPayload};
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, ChatId, CustodianId, DeviceId, EpochNo, PublicKey, WallMs};
use quorate_home::FEED_GRACE_MS;
use quorate_home::quorum::join_names;
use quorate_http::home_api::HomeError;
use quorate_protocol::peer::{
    CHATS_PER_LOOKUP_MAX, ChainId, LookupReply, LookupRequest, to_custodian,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

/// How long an answer is used without a feed that confirms it. It is well below [`FEED_GRACE_MS`].
pub const STANDING_MS: u64 = 5_000;
/// Lookup timeout. It allows for an election at the custodian and a second attempt.
const LOOKUP_MS_MAX: u64 = 6_000;
/// Lookup timeout if there is a stale answer to fall back on.
const RENEWAL_MS_MAX: u64 = 1_000;
/// How long a missing quorum is cached, so that queued callers do not time out one by one.
const FAILURE_MS: u64 = 500;

/// The device, and optionally the chat, that a lookup is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Subject {
    pub account: AccountId,
    pub device: DeviceId,
    pub chat: Option<ChatId>,
}

/// Confirms a live device and, if a chat was named, its account's right to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The device's public key.
    pub public: [u8; 32],
    /// The first epoch that the account may read.
    pub from_epoch: Option<EpochNo>,
    /// It may read no key with an earlier date.
    pub since_ms: WallMs,
    /// Whether the account may read without being a member.
    pub is_subscriber: bool,
}

/// A cached answer. Times are on the monotonic clock.
struct CachedStanding {
    who: Subject,
    standing: Standing,
    /// The agreeing custodians, each with the log position of its answer.
    by: Vec<(CustodianId, u64)>,
    /// When the device expires, on the wall clock.
    expires_ms: WallMs,
    /// When the successful lookup began: the answer is at least this recent.
    confirmed: u64,
    /// The time of the last lookup, successful or not.
    asked: u64,
}

impl CachedStanding {
    /// Evaluates the answers about the `nth` chat of a lookup that began at `asked`.
    fn of(
        cx: &Context,
        who: Subject,
        replies: &LookupReplies,
        nth: usize,
        asked: u64,
    ) -> Result<Self, HomeError> {
        let standing = evaluate(cx, replies, nth)?;
        let agree = replies.iter().filter(|(_, reply)| standing_of(reply, nth) == Some(standing));
        let expires_ms = agree.clone().map(|(_, reply)| reply.expires_ms).min().unwrap_or(0);
        let by = agree.map(|(id, reply)| (id.clone(), reply.position)).collect();
        Ok(Self { who, standing, by, expires_ms, confirmed: asked, asked })
    }

    /// Returns the latest time at which the answer was true, unless it is outdated.
    fn valid_at(&self, cx: &Context) -> Option<u64> {
        let chains = self
            .who
            .chat
            .map(ChainId::Chat)
            .into_iter()
            .chain([ChainId::Account(self.who.account)]);
        let changes = cx.changes.read();
        let times = self.by.iter().map(|(id, position)| {
            changes.valid_at(id, (self.confirmed, *position), chains.clone())
        });
        times.min()?.filter(|_| cx.clock.wall() < self.expires_ms)
    }
}

#[derive(Default)]
struct CacheEntry {
    cached: Option<CachedStanding>,
    /// Time and error of the last lookup, if it found no quorum.
    failed: Option<(u64, HomeError)>,
}

impl CacheEntry {
    fn is_fresh(&self, cx: &Context, now: u64) -> bool {
        let checked = self.cached.as_ref().and_then(|c| Some(c.valid_at(cx)?.max(c.asked)));
        checked.is_some_and(|at| now.saturating_sub(at) < STANDING_MS)
    }

    /// While custodians are unreachable, their last answer has the same grace period as leases.
    fn has_fallback(&self, cx: &Context, now: u64) -> bool {
        let valid = self.cached.as_ref().and_then(|cached| cached.valid_at(cx));
        valid.is_some_and(|at| now.saturating_sub(at) < FEED_GRACE_MS)
    }

    /// Caches the result of a lookup that began at `asked`, and returns the caller's answer.
    fn cache_result(
        &mut self,
        cx: &Context,
        result: Result<CachedStanding, HomeError>,
        asked: u64,
    ) -> Result<Standing, HomeError> {
        let (has_fallback, now) = (self.has_fallback(cx, asked), cx.clock.mono());
        match (result, std::mem::take(self).cached.filter(|_| has_fallback)) {
            (Ok(cached), _) => Ok(self.cached.insert(cached).standing),
            (Err(HomeError::Quorum { .. }), Some(fallback)) => {
                Ok(self.cached.insert(CachedStanding { asked: now, ..fallback }).standing)
            }
            (Err(e @ HomeError::Quorum { .. }), None) => {
                self.failed = Some((now, e.clone()));
                Err(e)
            }
            (Err(e), _) => Err(e),
        }
    }
}

/// Another chat that is added to a lookup, with its locked cache entry.
type ExtraChat = (ChatId, tokio::sync::OwnedMutexGuard<CacheEntry>);

/// The cache entry for the creator of a chat whose genesis is on its way to the custodians.
pub struct CreatorEntry {
    slot: Lock<CacheEntry>,
    /// The answer to cache if the custodians accept the genesis.
    expected: Option<CachedStanding>,
}

pub struct Directory {
    entries_max: usize,
    slots: LockMap<Subject, CacheEntry>,
    /// Keys of devices that were confirmed before. A device's id is derived from its key.
    devices: Mutex<HashMap<(AccountId, DeviceId), [u8; 32]>>,
}

impl Directory {
    pub fn new(entries_max: usize) -> Self {
        Self { entries_max, slots: LockMap::with_limit(entries_max), devices: Mutex::default() }
    }

    /// Records the key of a device that custodians confirmed, to this node or to another.
    pub fn remember(&self, account: AccountId, device: DeviceId, public: [u8; 32]) {
        let mut devices = self.devices.lock();
        if devices.len() >= self.entries_max {
            quorate_net::limits::warn_at_limit("limits.directory_entries_max", self.entries_max);
            devices.clear();
        }
        devices.insert((account, device), public);
    }

    /// Returns the key of a previously confirmed device, which may no longer be live.
    pub fn device_key(&self, account: AccountId, device: DeviceId) -> Option<[u8; 32]> {
        self.devices.lock().get(&(account, device)).copied()
    }

    /// Returns the cached standing, unless it needs a new lookup.
    pub fn fresh_standing(&self, cx: &Context, who: &Subject) -> Option<Standing> {
        let slot = self.slots.get(*who);
        // A locked entry means a lookup in progress, perhaps for another chat of the same grant.
        let entry = slot.try_lock().ok()?;
        let standing = entry.cached.as_ref()?.standing;
        entry.is_fresh(cx, cx.clock.mono()).then_some(standing)
    }

    /// Invalidates the cache for an account or chat.
    pub fn forget(&self, chain: &ChainId) {
        if let ChainId::Account(account) = chain {
            self.devices.lock().retain(|(of, _), _| of != account);
        }
        self.slots.retain(|who| match chain {
            ChainId::Account(account) => who.account != *account,
            ChainId::Chat(chat) => who.chat != Some(*chat),
        });
    }

    /// Invalidates the answers that a statement of `chain` can make wrong.
    ///
    /// Most chat statements change only the rights of the accounts that they name. So repeating
    /// one, which anybody can do in a public chat, costs the other readers nothing.
    pub fn forget_affected(&self, chain: &ChainId, statement: &Envelope) {
        match (chain, statement.read("chat statement")) {
            (ChainId::Chat(chat), Ok(ChatPayload::Statement(s)))
                if s.change != (ChatChange::SetPublic { public: false }) =>
            {
                let is_own = matches!(s.change, ChatChange::Join { .. } | ChatChange::Leave);
                let named = s.change.added().iter().copied().chain(s.change.subject());
                let named = BTreeSet::from_iter(named.chain(is_own.then_some(s.account)));
                self.slots.retain(|who| who.chat != Some(*chat) || !named.contains(&who.account));
            }
            _ => self.forget(chain),
        }
    }

    /// Invalidates the answer about one device in one chat.
    pub fn forget_subject(&self, who: &Subject) {
        self.slots.remove(who);
    }

    pub fn clear(&self) {
        self.slots.retain(|_| false);
        self.devices.lock().clear();
    }

    /// Picks chats from `along` that this node leads and that need a lookup too.
    ///
    /// They must match in having a `fallback`, because that determines the timeout.
    fn extra_chats(
        &self,
        cx: &Context,
        who: &Subject,
        along: &[ChatId],
        fallback: bool,
    ) -> Vec<ExtraChat> {
        let now = cx.clock.mono();
        let of = |chat: ChatId| {
            let who = Subject { chat: Some(chat), ..*who };
            let entry = self.slots.get(who).try_lock_owned().ok()?;
            let alike = !entry.is_fresh(cx, now) && entry.has_fallback(cx, now) == fallback;
            alike.then_some((chat, entry))
        };
        let others = along.iter().copied();
        let here =
            others.filter(|chat| who.chat != Some(*chat) && cx.shard(chat).group.leading().here);
        here.filter_map(of).take(CHATS_PER_LOOKUP_MAX - 1).collect()
    }

    /// Returns the cached standing, or looks it up together with the grant's other chats, `along`.
    ///
    /// Concurrent callers share one lookup. Fails with [`HomeError::Denied`] or [`HomeError::Quorum`].
    pub async fn standing(&self, cx: &Context, who: Subject, along: &[ChatId]) -> Result<Standing> {
        let slot = self.slots.get(who);
        let mut entry = slot.lock().await;
        let now = cx.clock.mono();
        if let Some(cached) = &entry.cached
            && entry.is_fresh(cx, now)
        {
            return Ok(cached.standing);
        }
        if let Some((at, e)) = &entry.failed
            && now.saturating_sub(*at) < FAILURE_MS
        {
            return Err(OperationError::Home(e.clone()));
        }
        let fallback = entry.has_fallback(cx, now);
        let wait_ms = if fallback { RENEWAL_MS_MAX } else { LOOKUP_MS_MAX };
        let extra_chats = match who.chat {
            Some(_) => self.extra_chats(cx, &who, along, fallback),
            None => Vec::new(),
        };
        let others = extra_chats.iter().map(|(chat, _)| *chat);
        let chats: Vec<ChatId> = who.chat.into_iter().chain(others).collect();
        // The extra chats must not delay the caller.
        let enough = |replies: &LookupReplies| is_decided(&cx.current_policy(), replies, 0);
        let replies = look_up(cx, who.account, who.device, &chats, wait_ms, enough).await;
        let result = CachedStanding::of(cx, who, &replies, 0, now);
        let silence = matches!(result, Err(HomeError::Quorum { .. }));
        for (n, (chat, mut entry)) in extra_chats.into_iter().enumerate() {
            match CachedStanding::of(cx, Subject { chat: Some(chat), ..who }, &replies, n + 1, now)
            {
                // The lookup ended before this chat was decided, so there is no failure to cache.
                Err(HomeError::Quorum { .. }) if !silence => {}
                result => drop(entry.cache_result(cx, result, now)),
            }
        }
        if let Ok(CachedStanding { standing, .. }) = &result {
            self.remember(who.account, who.device, standing.public);
        }
        entry.cache_result(cx, result, now).map_err(OperationError::Home)
    }

    /// Extends the cached answer about a device to its new chat. Call it before sending the genesis.
    ///
    /// The answer's log positions are then older than every later statement of the chat, so each
    /// of them outdates it. An invalidation while the genesis is on its way is not undone either.
    pub async fn creator_entry(&self, who: Subject) -> CreatorEntry {
        let slot = self.slots.get(who);
        let of_device = self.slots.get(Subject { chat: None, ..who });
        let of_device = of_device.lock().await;
        let expected = of_device.cached.as_ref().map(|known| {
            let standing = Standing { from_epoch: Some(0), ..known.standing };
            CachedStanding { who, standing, by: known.by.clone(), ..*known }
        });
        CreatorEntry { slot, expected }
    }

    /// Caches a creator's membership, which saves a lookup.
    ///
    /// The custodians in `signed` have signed that the chat has only its genesis.
    pub fn confirm_creator(&self, creator: CreatorEntry, signed: &BTreeSet<CustodianId>) {
        let CreatorEntry { slot, expected } = creator;
        if let Some(cached) = expected
            && cached.by.iter().all(|(id, _)| signed.contains(id))
            && let Ok(mut entry) = slot.try_lock()
            && entry.cached.is_none()
        {
            *entry = CacheEntry { cached: Some(cached), failed: None };
        }
    }

    /// Fills the cache for many chats of one account with few lookups.
    pub async fn warm(&self, cx: &Context, account: AccountId, device: DeviceId, chats: &[ChatId]) {
        for chats in chats.chunks(CHATS_PER_LOOKUP_MAX) {
            // Take the entries first, so that an invalidation during the lookup is not undone.
            let slot =
                |chat: &ChatId| self.slots.get(Subject { account, device, chat: Some(*chat) });
            let slots: Vec<_> = chats.iter().map(slot).collect();
            let now = cx.clock.mono();
            let replies = look_up(cx, account, device, chats, LOOKUP_MS_MAX, |replies| {
                (0..chats.len()).all(|n| is_decided(&cx.current_policy(), replies, n))
            });
            let replies = replies.await;
            for (n, slot) in slots.iter().enumerate() {
                let who = Subject { account, device, chat: Some(chats[n]) };
                // A locked entry has its own lookup in progress.
                if let Ok(cached) = CachedStanding::of(cx, who, &replies, n, now)
                    && let Ok(mut entry) = slot.try_lock()
                {
                    *entry = CacheEntry { cached: Some(cached), failed: None };
                }
            }
        }
    }
}

/// Whether a quorum says that a device has a ripe announcement about a chat.
///
/// It is never cached, because a veto must end it at once.
pub async fn is_announced(cx: &Context, who: (AccountId, DeviceId), chat: ChatId) -> Result<bool> {
    let ripe = agreed(cx, who, &[chat], &|reply| reply.ripe == [true]).await?;
    Ok(ripe.is_some())
}

/// Returns a device's key if a quorum says that it may veto.
pub async fn veto_key(cx: &Context, who: (AccountId, DeviceId)) -> Result<Option<PublicKey>> {
    let is_named = |reply: &LookupReply| reply.veto_key.is_some_and(|key| device_id(&key) == who.1);
    Ok(agreed(cx, who, &[], &is_named).await?.and_then(|reply| reply.veto_key))
}

/// Returns one of a quorum's answers that pass `test`, or `None` if there can be no such quorum.
async fn agreed(
    cx: &Context,
    (account, device): (AccountId, DeviceId),
    chats: &[ChatId],
    test: &(dyn Fn(&LookupReply) -> bool + Sync),
) -> Result<Option<LookupReply>> {
    let policy = cx.current_policy();
    let is_quorum = |replies: &LookupReplies, with_silent: bool| {
        let mut passing = policy.custodians();
        passing.retain(|id| replies.get(id).map_or(with_silent, test));
        policy.satisfied_by(&passing)
    };
    let enough = |replies: &LookupReplies| is_quorum(replies, false) == is_quorum(replies, true);
    let replies = look_up(cx, account, device, chats, LOOKUP_MS_MAX, enough).await;
    match (is_quorum(&replies, false), is_quorum(&replies, true)) {
        (true, _) => Ok(replies.into_values().find(test)),
        (false, true) => Err(undecided(&policy, &replies)),
        (false, false) => Ok(None),
    }
}

type LookupReplies = BTreeMap<CustodianId, LookupReply>;

/// Collects answers until they are `enough`, or every custodian has answered or timed out.
async fn look_up(
    cx: &Context,
    account: AccountId,
    device: DeviceId,
    chats: &[ChatId],
    wait_ms: u64,
    enough: impl Fn(&LookupReplies) -> bool,
) -> LookupReplies {
    let request = to_custodian::Lookup(LookupRequest {
        home: cx.config.home.clone(),
        deployment: cx.config.deployment,
        account,
        device,
        chats: chats.to_vec(),
    });
    let mut asked = FuturesUnordered::from_iter(cx.ask_all(&request, wait_ms));
    let mut replies = LookupReplies::new();
    while let Some((custodian, reply)) = asked.next().await {
        match reply {
            Ok(reply) if reply.chats.len() == chats.len() => {
                replies.insert(custodian, reply);
                if enough(&replies) {
                    break;
                }
            }
            Ok(_) => tracing::warn!(%custodian, "a device lookup has the wrong number of chats"),
            Err(e) => tracing::debug!("device lookup failed: {e}"),
        }
    }
    replies
}

/// Whether further answers can no longer change the result.
fn is_decided(policy: &Policy, replies: &LookupReplies, nth: usize) -> bool {
    agreed_standing(policy, replies, nth).is_some() || refusal(policy, replies, nth).is_some()
}

/// Evaluates the answers for the `nth` chat, or for the device if the lookup named no chat.
fn evaluate(cx: &Context, replies: &LookupReplies, nth: usize) -> Result<Standing, HomeError> {
    let policy = &cx.current_policy();
    agreed_standing(policy, replies, nth).ok_or_else(|| {
        refusal(policy, replies, nth).unwrap_or_else(|| undecided(policy, replies).into())
    })
}

fn undecided(policy: &Policy, replies: &LookupReplies) -> OperationError {
    let answered = replies.keys().cloned().collect();
    let silent = &policy.custodians() - &answered;
    no_quorum(policy, answered, silent).into()
}

/// Returns the standing that a quorum agrees on.
fn agreed_standing(policy: &Policy, replies: &LookupReplies, nth: usize) -> Option<Standing> {
    let mut good = replies.values().filter_map(|reply| standing_of(reply, nth));
    good.find(|standing| {
        let agree = replies.iter().filter(|(_, reply)| standing_of(reply, nth) == Some(*standing));
        policy.satisfied_by(&agree.map(|(c, _)| c.clone()).collect())
    })
}

fn standing_of(reply: &LookupReply, nth: usize) -> Option<Standing> {
    let public = *reply.device.live()?;
    let member = reply.chats.get(nth);
    let (from_epoch, since_ms) = match member.copied() {
        None => (None, 0),
        Some(member) => member.history().map(|(first, since_ms)| (Some(first), since_ms))?,
    };
    let is_subscriber = matches!(member, Some(MemberStanding::Subscriber { .. }));
    Some(Standing { public, from_epoch, since_ms, is_subscriber })
}

/// Returns the most common refusal, unless the outstanding answers could still form a quorum.
fn refusal(policy: &Policy, replies: &LookupReplies, nth: usize) -> Option<HomeError> {
    let mut reasons: BTreeMap<GrantRefusal, BTreeSet<CustodianId>> = BTreeMap::new();
    for (custodian, reply) in replies {
        if let Some(why) = denial(reply, nth) {
            reasons.entry(why).or_default().insert(custodian.clone());
        }
    }
    let remaining = &policy.custodians() - &reasons.values().flatten().cloned().collect();
    let silent = policy.custodians().len() - replies.len();
    let (why, who) = reasons.iter().max_by_key(|(_, who)| who.len())?;
    if silent > 0 && policy.satisfied_by(&remaining) {
        return None;
    }
    Some(HomeError::Denied {
        why: *why,
        detail: format!("{why} (reported by {})", join_names(who)),
        date_ms: None,
    })
}

fn denial(reply: &LookupReply, nth: usize) -> Option<GrantRefusal> {
    match reply.device {
        DeviceStanding::Live { .. } => {}
        DeviceStanding::Expired => return Some(GrantRefusal::DeviceExpired),
        DeviceStanding::Revoked => return Some(GrantRefusal::DeviceRevoked),
        DeviceStanding::Unknown => return Some(GrantRefusal::DeviceUnknown),
    }
    match reply.chats.get(nth)? {
        MemberStanding::Member { .. }
        | MemberStanding::Subscriber { .. }
        | MemberStanding::Bot { .. } => None,
        MemberStanding::NotMember => Some(GrantRefusal::NotMember),
        MemberStanding::UnknownChat => Some(GrantRefusal::ChatUnknown),
        MemberStanding::Forked => Some(GrantRefusal::ChatForked),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::policy;
    use quorate_authz::standing::Role;

    fn custodian(name: &str) -> CustodianId {
        CustodianId::new(name).unwrap()
    }

    fn says(device: DeviceStanding, chat: Option<MemberStanding>) -> LookupReply {
        LookupReply {
            veto_key: None,
            ripe: Vec::new(),
            position: 1,
            expires_ms: u64::MAX,
            device,
            chats: chat.into_iter().collect(),
        }
    }

    fn member(key: u8, from_epoch: EpochNo) -> LookupReply {
        let public = [key; 32];
        let role = Role::Member;
        says(
            DeviceStanding::Live { public },
            Some(MemberStanding::Member { role, from_epoch, since_ms: 0 }),
        )
    }

    /// Tries every combination of honest and false answers under the test policy.
    #[test]
    fn only_what_a_satisfying_set_says_alike_is_believed() {
        let policy = policy();
        let all: Vec<CustodianId> = policy.custodians().into_iter().collect();
        let answers = [
            None,
            Some(member(1, 0)),
            Some(member(2, 0)),
            Some(says(DeviceStanding::Live { public: [1; 32] }, Some(MemberStanding::NotMember))),
        ];
        let mut seen = BTreeSet::new();
        for n in 0..answers.len().pow(all.len() as u32) {
            let pick = |i: usize| answers[n / answers.len().pow(i as u32) % answers.len()].clone();
            let replies: BTreeMap<_, _> =
                all.iter().enumerate().filter_map(|(i, c)| Some((c.clone(), pick(i)?))).collect();
            let of = |wanted: &LookupReply| -> BTreeSet<CustodianId> {
                let of = replies.iter().filter(|(_, r)| *r == wanted);
                of.map(|(c, _)| c.clone()).collect()
            };
            let found = agreed_standing(&policy, &replies, 0);
            for (key, reply) in [(1, member(1, 0)), (2, member(2, 0))] {
                let believes = found.is_some_and(|s| s.public == [key; 32]);
                seen.insert((key, believes));
                if believes {
                    assert!(policy.satisfied_by(&of(&reply)), "{replies:?}");
                }
            }
            let any = [member(1, 0), member(2, 0)];
            let should = any.iter().any(|r| policy.satisfied_by(&of(r)));
            assert_eq!(found.is_some(), should, "{replies:?}");
        }
        assert_eq!(seen.len(), 4, "both keys were believed and not believed");
    }

    #[test]
    fn a_refusal_needs_those_who_stand_in_the_way() {
        let policy = policy();
        let all = policy.custodians();
        let revoked = || says(DeviceStanding::Revoked, Some(MemberStanding::NotMember));
        let everyone: BTreeMap<_, _> = all.iter().map(|c| (c.clone(), revoked())).collect();
        let Some(HomeError::Denied { why, detail, .. }) = refusal(&policy, &everyone, 0) else {
            panic!("everyone refuses");
        };
        assert_eq!(why, GrantRefusal::DeviceRevoked);
        assert!(all.iter().all(|c| detail.contains(c.as_str())), "{detail}");
        let one = BTreeMap::from([(custodian(all.first().unwrap().as_str()), revoked())]);
        assert!(
            refusal(&policy, &one, 0).is_none(),
            "one custodian alone denies nothing while the others are silent"
        );
    }
}
