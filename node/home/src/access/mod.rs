//! Checks callers' grants and service credentials.
//!
//! Custodians check a grant themselves before they release shares. The checks here protect reads
//! and writes under a leased key, which involve no release.

pub mod directory;
pub mod sessions;

use crate::context::Context;
use crate::error::{OperationError, Result, denied};
use crate::shard::Shard;
use directory::{Directory, Subject};
use quorate_authz::grant::{
    Grant, GrantAction, GrantContext, GrantRefusal, KeyFacts, KnownGrants, decide_grant, decide_key,
};
use quorate_authz::membership::{ChatAction, ChatRefusal};
use quorate_authz::service::{ServiceContext, ServiceRefusal, ServiceToken, decide_service};
use quorate_authz::standing::{DeviceStanding, MemberStanding, Role};
use quorate_core::planted::{Fault, planted};
use quorate_core::types::{AccountId, ChatId, DeviceId, EpochNo, PublicKey, ServiceId};
use quorate_home::apply::rights;
use quorate_home::dates::OpenDates;
use quorate_home::{moderation, read};
use quorate_http::home_api::{Caller, GrantText, HomeError};
use quorate_net::grants::GrantCache;
use quorate_protocol::peer::Reason;
use std::sync::Arc;

/// The default keeps at least 10,000 grants for single chats verified.
const GRANTS_BYTES_MAX: usize = 40 << 20;

/// The caches for checking callers: their devices, memberships and grants.
pub struct Access {
    pub cx: Arc<Context>,
    pub directory: Directory,
    grants: GrantCache,
}

impl Access {
    pub fn new(cx: Arc<Context>) -> Self {
        // An alert on an increase misses the first event unless the counter starts at zero.
        for has_known_signer in [false, true] {
            refused_replays(has_known_signer).increment(0);
        }
        let directory = Directory::new(cx.config.limits.directory_entries_max);
        let grants =
            GrantCache::new(cx.config.limits.grant_cache_bytes_max.unwrap_or(GRANTS_BYTES_MAX));
        Self { cx, directory, grants }
    }
}

/// A grant whose caller has shown its secret.
#[derive(Clone)]
pub struct HeldGrant {
    pub parsed: Arc<Grant>,
    /// Has the secret, without which custodians release nothing.
    pub token: GrantText,
}

/// A caller whose grant, device and membership have been checked.
#[derive(Clone, Debug)]
pub struct AuthorizedCaller {
    pub grant: Arc<Grant>,
    token: GrantText,
    /// The device's key.
    pub public: PublicKey,
    pub dates: OpenDates,
    /// Its `from_epoch` follows all epochs that are dated before its `since_ms`.
    member: Option<(ChatId, MemberStanding)>,
}

impl AuthorizedCaller {
    pub fn held_grant(&self) -> HeldGrant {
        HeldGrant { parsed: self.grant.clone(), token: self.token.clone() }
    }

    pub fn account(&self) -> AccountId {
        self.grant.claims().account
    }

    pub fn device(&self) -> DeviceId {
        *self.grant.device()
    }

    /// Whether the caller's right to read begins after `epoch`.
    pub fn joined_after(&self, epoch: EpochNo) -> bool {
        self.member.and_then(|(_, member)| member.first_epoch()).is_some_and(|first| epoch < first)
    }

    /// Fails if the caller reads the chat as a subscriber.
    pub fn require_member(&self) -> Result<()> {
        match self.member {
            Some((_, MemberStanding::Subscriber { .. })) => {
                Err(HomeError::Forbidden { why: ChatRefusal::Subscriber }.into())
            }
            _ => Ok(()),
        }
    }

    /// Adds the membership that follows from a genesis which a quorum has just acknowledged.
    pub fn into_creator_of(self, chat: ChatId) -> Self {
        let creator = MemberStanding::Member { role: Role::Creator, from_epoch: 0, since_ms: 0 };
        Self { member: Some((chat, creator)), ..self }
    }

    /// Checks that the grant and the membership cover this epoch of the chat.
    pub fn may(&self, cx: &Context, chat: &ChatId, epoch: EpochNo) -> Result<()> {
        self.may_use(&cx.key_facts(chat, epoch)?, Reason::Read)
    }

    /// Like [`Self::may`], for a key that this node has. Writing reveals nothing, so any date does.
    pub fn may_use(&self, key: &KeyFacts, reason: Reason) -> Result<()> {
        let member = match &self.member {
            Some((of, standing)) if *of == key.chat => *standing,
            _ => MemberStanding::UnknownChat,
        };
        match decide_key(&self.grant, member, key, self.dates.at_ms) {
            Ok(_) => Ok(()),
            Err(GrantRefusal::DateNotGranted) if reason == Reason::Write => Ok(()),
            Err(why) => {
                let date_ms = key.terms.date_ms.filter(|_| why == GrantRefusal::DateNotGranted);
                Err(HomeError::Denied { why, detail: why.to_string(), date_ms }.into())
            }
        }
    }
}

/// Checks that the account's role and the chat's kind allow `action`.
pub async fn require_right(
    shard: &Shard,
    chat: &ChatId,
    account: AccountId,
    action: ChatAction,
) -> Result<()> {
    let refusal = || shard.view(|kv| rights::refusal(kv, chat, &account, action));
    if refusal()?.is_none() {
        return Ok(());
    }
    // A new or deposed leader may not have applied the statement that gave the right.
    shard.read_index().await?;
    refusal()?.map_or(Ok(()), |why| Err(HomeError::Forbidden { why }.into()))
}

/// Fails unless the account has more than `bytes` of its quota left.
pub fn require_quota(shard: &Shard, account: AccountId, bytes: u64) -> Result<()> {
    let refusal = shard.view(|kv| quorate_home::quota::refusal(kv, &account, bytes))?;
    refusal.map_or(Ok(()), |why| Err(HomeError::Forbidden { why }.into()))
}

pub fn require_chat(grant: &Grant, chat: &ChatId) -> Result<()> {
    let named = grant.claims().chats.contains(chat);
    named.then_some(()).ok_or_else(|| denied(GrantRefusal::ChatNotGranted))
}

/// Fails with the operator's reason if the chat is taken down. Admit the caller first.
pub fn require_no_takedown(cx: &Context, chat: &ChatId) -> Result<()> {
    quorate_net::failpoint!("home::check_takedown", |_| Ok(()));
    match cx.shard(chat).view(|kv| moderation::takedown(kv, chat))? {
        Some(takedown) => Err(HomeError::TakenDown { reason: takedown.reason }.into()),
        None => Ok(()),
    }
}

/// Checks a caller's grant. If `chat` is given, the grant must name it and come from a member.
///
/// A subscriber is admitted, too, unless the action is writing. It refuses a chat that is taken down.
pub async fn admit(
    access: &Access,
    caller: &Caller,
    action: GrantAction,
    chat: Option<ChatId>,
) -> Result<AuthorizedCaller> {
    let who = admit_despite_takedown(access, caller, action, chat).await?;
    chat.map_or(Ok(()), |chat| require_no_takedown(&access.cx, &chat)).map(|()| who)
}

/// Like [`admit`], for what members need in order to delete and to leave.
pub async fn admit_despite_takedown(
    access: &Access,
    caller: &Caller,
    action: GrantAction,
    chat: Option<ChatId>,
) -> Result<AuthorizedCaller> {
    admit_under(access, caller, parse_grant(access, caller)?, action, chat, |_| {}).await
}

/// Admits a live device, or an expired or revoked one that may veto. Returns its account.
///
/// Such a device may read only its account's chain, which names what there is to veto.
pub async fn admit_for_veto(access: &Access, caller: &Caller) -> Result<AccountId> {
    use GrantRefusal::{DeviceExpired, DeviceRevoked};
    let refusal = match admit(access, caller, GrantAction::Read, None).await {
        Err(
            e @ OperationError::Home(HomeError::Denied {
                why: DeviceExpired | DeviceRevoked, ..
            }),
        ) => e,
        other => return other.map(|who| who.account()),
    };
    let grant = parse_grant(access, caller)?;
    let account = grant.claims().account;
    match directory::veto_key(&access.cx, (account, *grant.device())).await? {
        Some(key) if access.grants.verify(&grant, &key.0).is_ok() => Ok(account),
        _ => Err(refusal),
    }
}

/// Like [`admit`] for reading, but calls `meanwhile` before a known device is looked up again.
///
/// The caller can then fetch keys in parallel and save a round trip. This is safe because
/// custodians check the grant before they release anything.
pub async fn admit_reader(
    access: &Access,
    caller: &Caller,
    chat: ChatId,
    meanwhile: impl FnOnce(&HeldGrant),
) -> Result<AuthorizedCaller> {
    let grant = parse_grant(access, caller)?;
    let available = require_no_takedown(&access.cx, &chat);
    let meanwhile = |grant: &HeldGrant| {
        if available.is_ok() {
            meanwhile(grant);
        }
    };
    let who = admit_under(access, caller, grant, GrantAction::Read, Some(chat), meanwhile).await?;
    available.map(|()| who)
}

/// Parses a grant, and checks that the caller knows its secret, which custodians never see.
///
/// A forwarded request is checked, too, so a node's key is no substitute for the secret. It asks
/// nobody, so a replayed grant causes no work on other nodes.
pub fn parse_grant(access: &Access, caller: &Caller) -> Result<Arc<Grant>> {
    let grant =
        access.grants.read(caller.grant.as_str(), caller.grant.grant_hash()).map_err(denied)?;
    let has_secret = caller.grant.secret_hash() == Some(grant.claims().secret_hash);
    if has_secret || planted(Fault::BareGrantAccepted) {
        return Ok(grant);
    }
    let is_genuine = has_known_signer(access, &grant);
    refused_replays(is_genuine).increment(1);
    if is_genuine {
        let (device, request) = (grant.device(), caller.request);
        quorate_net::warn_throttled!(%device, %request, "refused a real grant without its secret");
    }
    Err(HomeError::GrantSecret.into())
}

/// Anybody can invent a grant, so the label tells those apart that a real device signed.
fn refused_replays(has_known_signer: bool) -> metrics::Counter {
    let signer = if has_known_signer { "known" } else { "unknown" };
    metrics::counter!("quorate_home_grant_replays_total", "signer" => signer)
}

/// Checks all of a grant except its device and signature.
pub fn check_claims(cx: &Context, grant: &Grant, action: GrantAction) -> Result<()> {
    let assuming_live_device = GrantContext {
        deployment: &cx.config.deployment,
        home: &cx.config.home,
        device: DeviceStanding::Live { public: [0; 32] },
        signature_holds: true,
        action,
        now_ms: cx.clock.wall(),
    };
    decide_grant(grant, &assuming_live_device).map_err(denied)
}

/// Whether a previously confirmed device signed the grant. Asks no custodian.
pub fn has_known_signer(access: &Access, grant: &Arc<Grant>) -> bool {
    let public = access.directory.device_key(grant.claims().account, *grant.device());
    public.is_some_and(|public| access.grants.verify(grant, &public).is_ok())
}

async fn admit_under(
    access: &Access,
    caller: &Caller,
    grant: Arc<Grant>,
    action: GrantAction,
    chat: Option<ChatId>,
    meanwhile: impl FnOnce(&HeldGrant),
) -> Result<AuthorizedCaller> {
    let cx = &access.cx;
    let claims = grant.claims();
    cx.require_not_replaced()?;
    cx.require_checked_clock().await?;
    // Run the local checks first, so that an expired grant causes no load on custodians.
    check_claims(cx, &grant, action)?;
    if let Some(chat) = &chat {
        require_chat(&grant, chat)?;
    }
    let who = Subject { account: claims.account, device: *grant.device(), chat };
    let fresh = access.directory.fresh_standing(cx, &who);
    if fresh.is_none() && has_known_signer(access, &grant) {
        meanwhile(&HeldGrant { parsed: grant.clone(), token: caller.grant.clone() });
    }
    // Readers often go on to the grant's other chats, so look those up too.
    let look_up = || cx.unless_cut_off(Box::pin(access.directory.standing(cx, who, &claims.chats)));
    let mut standing = match fresh {
        Some(standing) if !cx.shards.iter().all(|shard| shard.group.is_cut_off()) => standing,
        _ => look_up().await?,
    };
    access.grants.verify(&grant, &standing.public).map_err(denied)?;
    let writes = action == GrantAction::Write;
    // No feed reports a join, and custodians can learn of one from each other.
    if writes && standing.is_subscriber {
        access.directory.forget_subject(&who);
        standing = look_up().await?;
    }
    let (mut member, since_ms) = (None, standing.since_ms);
    if let Some((chat, mut from_epoch)) = chat.zip(standing.from_epoch) {
        if since_ms > 0 {
            from_epoch =
                cx.shard(&chat).view(|kv| read::first_epoch(kv, &chat, from_epoch, since_ms))?;
        }
        member = Some(match standing.is_subscriber {
            true => (chat, MemberStanding::Subscriber { from_epoch, since_ms }),
            // The role does not affect access to keys.
            false => (chat, MemberStanding::Member { role: Role::Member, from_epoch, since_ms }),
        });
    }
    let (public, dates) = (PublicKey(standing.public), OpenDates::new(cx.clock.wall(), claims.old));
    let caller = AuthorizedCaller { grant, token: caller.grant.clone(), public, dates, member };
    if writes {
        caller.require_member()?;
    }
    Ok(caller)
}

#[derive(Clone, Debug)]
pub enum Author {
    Person(AuthorizedCaller),
    /// A service, and the account that it writes for. The home never fetches a key on its behalf.
    Service(ServiceId, AccountId),
}

impl Author {
    pub fn account(&self) -> AccountId {
        match self {
            Self::Person(who) => who.account(),
            Self::Service(_, account) => *account,
        }
    }

    pub fn device(&self) -> DeviceId {
        match self {
            Self::Person(who) => who.device(),
            Self::Service(id, _) => DeviceId(id.0),
        }
    }

    /// Checks that the author may write under this key. A service is not limited to epochs.
    pub fn may_use(&self, key: &KeyFacts) -> Result<()> {
        match self {
            Self::Person(who) => who.may_use(key, Reason::Write),
            Self::Service(..) => Ok(()),
        }
    }

    pub fn is_service(&self) -> bool {
        matches!(self, Self::Service(..))
    }

    /// Whether both use the same credential, so that a refusal applies to both.
    pub fn same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Person(a), Self::Person(b)) => a.grant == b.grant,
            (Self::Service(a, _), Self::Service(b, _)) => a == b,
            _ => false,
        }
    }
}

/// Admits a writer that has either a grant or a service credential.
pub async fn author(
    access: &Access,
    shard: &Shard,
    caller: &Caller,
    chat: ChatId,
) -> Result<Author> {
    let author = match parse_grant(access, caller) {
        Ok(grant) => {
            let admitted =
                admit_under(access, caller, grant, GrantAction::Write, Some(chat), |_| {}).await;
            admitted.map(Author::Person)
        }
        Err(OperationError::Home(HomeError::Denied {
            why: GrantRefusal::ServiceCredential,
            ..
        })) => admit_service(&access.cx, shard, caller, &chat).await,
        Err(e) => Err(e),
    }?;
    require_no_takedown(&access.cx, &chat).map(|()| author)
}

/// Checks a service credential against this home's own member list.
///
/// That is enough: the home could forge the service's writes anyway, and nothing is decrypted.
async fn admit_service(
    cx: &Context,
    shard: &Shard,
    caller: &Caller,
    chat: &ChatId,
) -> Result<Author> {
    let token = ServiceToken::parse(caller.grant.as_str()).map_err(service_refused)?;
    cx.require_checked_clock().await?;
    // A revocation must take effect as soon as it is confirmed.
    shard.read_index().await?;
    let member = shard.view(|kv| read::member(kv, chat, &token.claims().account))?.is_some();
    Ok(Author::Service(check_service(cx, shard, &token, chat, member)?, token.claims().account))
}

/// Verifies a service token against this node's state, without regard to membership.
pub fn identify_service(cx: &Context, shard: &Shard, caller: &Caller) -> Result<ServiceId> {
    let token = ServiceToken::parse(caller.grant.as_str()).map_err(service_refused)?;
    let any_chat = token.claims().chats.first().copied().unwrap_or(ChatId([0; 32]));
    check_service(cx, shard, &token, &any_chat, true)
}

fn service_refused(why: ServiceRefusal) -> HomeError {
    HomeError::Service { why, detail: why.to_string() }
}

fn check_service(
    cx: &Context,
    shard: &Shard,
    token: &ServiceToken,
    chat: &ChatId,
    member: bool,
) -> Result<ServiceId> {
    let service = *token.service();
    let row = shard.view(|kv| read::service(kv, &service))?;
    let shown = ServiceContext {
        deployment: &cx.config.deployment,
        home: &cx.config.home,
        key: row.as_ref().map(|row| (&row.key, row.ended_ms)),
        chat,
        member,
        now_ms: cx.clock.wall(),
    };
    decide_service(token, &shown).map_err(service_refused)?;
    Ok(service)
}
