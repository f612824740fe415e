//! Chat membership: members, roles, invitations, and who may change them.
//!
//! ```text
//!  device ──┐                    ┌─ genesis ─▶ ChatId ─┐
//!  invite ──┴─ sign ─▶ Envelope ─┤                     ├─▶ MembershipDelta: the tip,
//!           reads of one member ─┴─ advance ───────────┘   changed members and invites
//! ```
//!
//! A statement reads and writes only a few rows and the invites, so its cost is independent of
//! the number of members.
//!
//! The creator and admins can add, remove and invite members, and appoint admins. Only the creator
//! can demote or remove an admin; after the creator has left, any admin can. Nobody can remove the
//! creator. The last account with admin rights cannot leave while other members remain, because
//! nobody could then remove an account whose device was stolen. Anyone can join a public chat, even
//! after being removed: only the home knows of bans.
//!
//! A bot with the role of an admin writes in a channel. It signs nothing but its own departure, so
//! it does not count as an admin here.
//!
//! An admin of a public chat can allow subscribers: every account may then read what it could read
//! after joining. That ends when nobody can join any more, because the chat is private or empty.
//!
//! Nobody grants more than they hold: an addition, an invite or a public chat opens no epoch that
//! the admin behind it may not read, and an invite ends with its issuer's admin rights.
//!
//! Handing a chat over or leaving it last cannot be undone, so the device has to announce it first.
//!
//! Subscribers exist because each change of members takes the next number in the chain, which
//! allows only a few joins a second. A chain that merged concurrent joins would be faster, but
//! custodians could then not tell a race from a home that shows them different histories. A
//! subscriber has no role, so every rule that asks for a member refuses it. A public chat does not
//! allow subscribers by itself, because its admins could then not see who reads.
//!
//! An import stores years of messages under the keys of one day. So the genesis of an imported chat
//! names its archive, and a member who is added there without history gets no key that exists
//! already. Giving the keys Telegram's dates would close a fresh import to its own importer, and
//! only the home knows the first epoch after an import. A mere mark for imported chats would let
//! the export of one archive open the chats of all others.

mod rights;
mod statement;
mod succession;
#[cfg(test)]
mod tests;
mod timer;

pub use rights::{ChatAction, ChatKind, ChatRefusal};
pub use statement::{
    ADD_MANY_MAX, ChatChange, ChatGenesis, ChatPayload, ChatStatement, Invite, MEMBERS_MAX, chat_id,
};
pub use succession::{ClosureTables, Succession};
pub use timer::{ADMIN_KEY_MS_MAX, CHAT_TTL_S_MAX, SignedTimer, key_slack_ms};

use self::MembershipRefusal as Refusal;
use super::chain::{
    BadDate, STATEMENT_AGE_MS_MAX, SequenceError, Source, Tip, check_date, check_position,
};
use super::envelope::{Envelope, EnvelopeError, VerifiedSigners};
use super::identity::{ANNOUNCEMENT_WAIT_MS, device_id};
use super::standing::{DeviceStanding, MemberStanding, Role};
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::planted::{Fault, planted};
use quorate_core::refusal::require;
use quorate_core::types::kv::KvError;
use quorate_core::types::{
    AccountId, ChatId, DeploymentId, DeviceId, EPOCHS_MAX, EpochNo, PROFILE_EPOCH, PublicKey,
    StatementHash, WallMs,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of active invitations per chat.
pub const INVITES_MAX: u32 = 256;
/// Epochs between two timers. A home names the first one, and must not use up all numbers with it.
const TIMER_EPOCHS_MAX: EpochNo = 1 << 20;
/// The start of an empty range of epochs: no key has this number. It is never stored or sent.
pub const NO_EPOCH: EpochNo = EPOCHS_MAX;
/// How far back a member without history reads.
///
/// An epoch takes writes for a week. The extra hour is for clocks that differ.
pub const WITHOUT_HISTORY_MS: u64 = (7 * 24 + 1) * 60 * 60 * 1000;
/// In an imported chat, how long after its statement a member without history begins to read.
///
/// A statement can be older than keys that exist when it arrives. The rest is for clocks that differ.
pub const IMPORT_MARGIN_MS: u64 = 2 * STATEMENT_AGE_MS_MAX;
/// For this long, nothing in a new chat needs an announcement.
pub const NEW_CHAT_MS: u64 = 24 * 60 * 60 * 1000;
pub const INVITE_LIFE_MS_MAX: u64 = 90 * 24 * 60 * 60 * 1000;

/// The epochs that a member may read. A wider right sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReadRight {
    /// This epoch and all later ones.
    From(EpochNo),
    /// None. Only `add_bot` makes such a member.
    Bot,
}

impl ReadRight {
    pub fn first_epoch(self) -> Option<EpochNo> {
        match self {
            Self::From(epoch) => Some(epoch),
            Self::Bot => None,
        }
    }

    /// Returns the start of the range of readable epochs, which is empty for a bot.
    pub fn start(self) -> EpochNo {
        self.first_epoch().unwrap_or(NO_EPOCH)
    }

    /// Returns the standing of a member with this right.
    pub fn standing(self, role: Role, since_ms: WallMs) -> MemberStanding {
        match self {
            Self::From(from_epoch) => MemberStanding::Member { role, from_epoch, since_ms },
            Self::Bot => MemberStanding::Bot { role },
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub role: Role,
    pub reads: ReadRight,
    /// The earliest date of a key that it may read. Unlike the first epoch, no home proposes it.
    pub since_ms: WallMs,
    /// The invite that the member joined with.
    pub invite: Option<PublicKey>,
    /// The number of the statement that added the member.
    pub since: u64,
    /// Whether it joined a channel without an invite. Anybody can, so it never inherits the channel.
    pub is_audience: bool,
    /// When it was made an admin, unless the chat was new then.
    pub appointed_ms: Option<WallMs>,
}

impl Member {
    /// Creates a member who did not use an invite, and whom no date limits.
    pub fn new(role: Role, from_epoch: EpochNo) -> Self {
        Self {
            role,
            reads: ReadRight::From(from_epoch),
            since_ms: 0,
            invite: None,
            since: 0,
            is_audience: false,
            appointed_ms: None,
        }
    }

    /// Creates a member who may read no epoch.
    pub fn bot() -> Self {
        Self { reads: ReadRight::Bot, ..Self::new(Role::Member, 0) }
    }

    pub fn standing(&self) -> MemberStanding {
        self.reads.standing(self.role, self.since_ms)
    }

    pub fn is_bot(&self) -> bool {
        self.reads == ReadRight::Bot
    }

    /// Whether its announcements allow no deletion yet. A thief can appoint an account of its own.
    pub fn is_new_admin(&self, now_ms: WallMs) -> bool {
        self.appointed_ms.is_some_and(|at_ms| now_ms < at_ms.saturating_add(ANNOUNCEMENT_WAIT_MS))
    }

    /// Whether the member may sign the statements of an admin.
    pub fn administers(&self) -> bool {
        self.role >= Role::Admin && !self.is_bot()
    }
}

/// An invite, with the admin who issued it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedInvite {
    pub issuer: AccountId,
    /// The device that signed it. Its revocation ends the invite.
    pub device: DeviceId,
    pub limits: Invite,
    /// The issuer's [`Member::since_ms`].
    pub since_ms: WallMs,
}

/// The fixed-size summary of a chat's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatSummary {
    pub chat: ChatId,
    /// Its time is the latest that any statement so far has claimed.
    pub tip: Tip,
    pub kind: ChatKind,
    /// If set, anyone may join and read from this epoch on.
    pub public_from: Option<EpochNo>,
    /// The [`Member::since_ms`] of the admin who made the chat public. It also limits subscribers.
    pub public_since_ms: WallMs,
    /// If set, every account may read from this epoch on without joining.
    pub subscribers_from: Option<EpochNo>,
    /// Whether a member has the creator's role.
    pub creator: bool,
    /// Includes the creator and admins.
    pub members: u32,
    /// Excludes the creator and bots.
    pub admins: u32,
    /// Invites that were not revoked or used up.
    pub invites: u32,
    /// `None` if the chat never had a timer.
    pub timer: Option<SignedTimer>,
    pub created_ms: WallMs,
    /// The account that signed the genesis.
    pub founder: AccountId,
    /// When the chat last got or lost an admin. `None` while it has those of its genesis.
    pub admins_changed_ms: Option<WallMs>,
    /// Where the newest member without history begins, or 0. `None` unless an import made the chat.
    ///
    /// The home writes under no key that is dated before it, so that every member can read.
    pub import_floor_ms: Option<WallMs>,
}

impl ChatSummary {
    /// Whether the chat can have enough content that losing it needs an announcement.
    pub fn is_established(&self, now_ms: WallMs) -> bool {
        self.kind != ChatKind::Settings && now_ms >= self.created_ms.saturating_add(NEW_CHAT_MS)
    }

    /// Returns how long new messages and objects are kept.
    pub fn ttl_s(&self) -> Option<u32> {
        self.timer.and_then(|timer| timer.ttl_s)
    }

    /// Returns the status of an account that is not a member.
    pub fn outsider_standing(&self) -> MemberStanding {
        match self.subscribers_from {
            Some(from_epoch) => {
                MemberStanding::Subscriber { from_epoch, since_ms: self.public_since_ms }
            }
            None => MemberStanding::NotMember,
        }
    }

    /// Whether the subscribers lose their access when the chat becomes `next`.
    pub fn loses_subscribers(&self, next: &Self) -> bool {
        self.subscribers_from.is_some() && next.subscribers_from.is_none()
    }
}

/// The rows that one statement changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipDelta {
    pub summary: ChatSummary,
    /// `None` removes the member.
    pub members: Vec<(AccountId, Option<Member>)>,
    /// `None` removes the invitation.
    pub invites: Vec<(PublicKey, Option<IssuedInvite>)>,
}

/// Read access to the stored rows of one chat.
pub trait MembershipReads {
    /// Returns `None` unless a member of the chat has closed its account.
    fn succession(&self) -> Result<Option<Succession>, KvError> {
        Ok(None)
    }
    fn is_closed(&self, _: &AccountId) -> Result<bool, KvError> {
        Ok(false)
    }
    /// Whether the account may have devices that this custodian cannot learn of.
    fn is_stalled(&self, _: &AccountId) -> Result<bool, KvError> {
        Ok(false)
    }
    fn member(&self, account: &AccountId) -> Result<Option<Member>, KvError>;
    fn invite(&self, key: &PublicKey) -> Result<Option<IssuedInvite>, KvError>;
    /// Returns all invites, of which there are at most [`INVITES_MAX`].
    fn invites(&self) -> Result<Vec<(PublicKey, IssuedInvite)>, KvError>;
    /// Returns a device's status at `at_ms`. With `ever`, each device that the account had is live.
    fn device(
        &self,
        account: &AccountId,
        device: &DeviceId,
        at_ms: WallMs,
        ever: bool,
    ) -> Result<DeviceStanding, KvError>;
    /// Returns the hash of the stored statement `number`.
    fn standing(&self, number: u64) -> Result<Option<StatementHash>, KvError>;
    /// Whether the device has a ripe announcement for this chat.
    fn is_ripe(
        &self,
        account: &AccountId,
        device: &DeviceId,
        now_ms: WallMs,
    ) -> Result<bool, KvError>;
    /// See [`ClosureTables::depends_on`].
    fn depends_on(&self, chat: &ChatSummary, _: &AccountId) -> Result<bool, KvError> {
        Ok(chat.members == 1)
    }
}

#[derive(Clone, Copy)]
pub struct MembershipContext<'a> {
    pub deployment: &'a DeploymentId,
    /// The time of the log entry.
    pub now_ms: WallMs,
    pub source: Source,
    pub reads: &'a dyn MembershipReads,
}

impl MembershipContext<'_> {
    /// Returns the time at which devices and invites must be valid. Backdating revives neither.
    fn valid_ms(&self, at_ms: WallMs) -> WallMs {
        let oldest_ms = self.now_ms.saturating_sub(STATEMENT_AGE_MS_MAX);
        if self.source == Source::Attested { at_ms.max(oldest_ms) } else { at_ms }
    }
}

/// Why a chat statement is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum MembershipRefusal {
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error(transparent)]
    SequenceError(#[from] SequenceError),
    #[strum(serialize = "bad_date")]
    #[error(transparent)]
    BadDate(#[from] BadDate),
    #[strum(serialize = "wrong_kind")]
    #[error("expected {0}")]
    Expected(&'static str),
    #[strum(serialize = "other_deployment")]
    #[error("the chat belongs to deployment {0}")]
    Deployment(DeploymentId),
    #[error("the statement is about chat {0}")]
    OtherChat(ChatId),
    #[error("device {device} cannot act for account {account}: {why}")]
    Device { account: AccountId, device: DeviceId, why: &'static str },
    #[error("the statement also needs the signature of {0}")]
    Unsigned(&'static str),
    #[error("the statement has a signature that it does not need; submit it without that one")]
    UnneededSignature,
    #[error("account {0} is not in the chat")]
    NotAMember(AccountId),
    #[error("only {0} can make this change")]
    Role(&'static str),
    #[error("account {0} is in the chat already")]
    AlreadyMember(AccountId),
    #[error("account {0} has that role already")]
    SameRole(AccountId),
    #[error("the creator's role cannot be given or changed; appoint an admin instead")]
    OneCreator,
    #[error("an account cannot remove itself; leave the chat instead")]
    LeaveInstead,
    #[error("a chat with members needs an admin who is not a bot; appoint another admin first")]
    LastAdmin,
    #[error("a chat has at most {limit} {what}")]
    Full { what: &'static str, limit: u32 },
    #[error("the invite {0}; ask for another")]
    Invite(&'static str),
    #[error("all members have left the chat; create a new one")]
    Empty,
    #[error("the chat is not public; ask an admin for an invite")]
    NotPublic,
    #[error("the chat already has this visibility")]
    SamePublic,
    #[error("a chat of the kind `{0}` has fixed members; create a group instead")]
    FixedMembers(&'static str),
    #[error("a dialogue needs a second account; create a chat of the kind `own` instead")]
    NoPartner,
    #[error("the signer has no right to epochs before {first}; name epoch {first} or a later one")]
    EpochNotHeld { first: EpochNo },
    #[error("a timer must run from 1 second to 365 days")]
    Timer,
    /// An honest device gets this after it has lost a race. The code tells it to sign again.
    #[strum(serialize = "epochs")]
    #[error("a timer must begin with the chat's next epoch; sign it again")]
    TimerEpoch,
    #[strum(serialize = "malformed")]
    #[error("add_many must name 1 to {ADD_MANY_MAX} accounts, each once")]
    AccountList,
    #[strum(serialize = "not_public")]
    #[error("only a public chat can have subscribers; create one with `--public`")]
    PrivateSubscribers,
    #[error(
        "handing a chat over, leaving it last or leaving a long dialogue cannot be undone; use the recovery code, or announce it and wait 14 days; a newly appointed admin must wait 14 days even with the code"
    )]
    Unannounced,
}

impl MembershipRefusal {
    pub const INVITE_OF_REVOKED_DEVICE: Self = Self::Invite("was created by a revoked device");
    pub const INVITE_UNKNOWN: Self = Self::Invite("was revoked, used up, or never created");
    pub const INVITE_EXPIRED: Self = Self::Invite("has expired");

    /// Returns the stable code for metrics, log entries and clients.
    pub fn code(&self) -> &'static str {
        match self {
            Self::SequenceError(reason) => reason.into(),
            other => other.into(),
        }
    }
}

/// A decision about a statement. The outer error is a failure of the store.
pub type MembershipDecision = Result<Result<MembershipDelta, MembershipRefusal>, KvError>;

/// Lets `?` propagate both refusals and failures of the store.
enum Abort {
    Refused(MembershipRefusal),
    Store(KvError),
}

impl<E: Into<MembershipRefusal>> From<E> for Abort {
    fn from(refusal: E) -> Self {
        Self::Refused(refusal.into())
    }
}

impl From<KvError> for Abort {
    fn from(error: KvError) -> Self {
        Self::Store(error)
    }
}

type Checked<T = ()> = Result<T, Abort>;

fn into_decision(result: Checked<MembershipDelta>) -> MembershipDecision {
    match result {
        Ok(delta) => Ok(Ok(delta)),
        Err(Abort::Refused(refusal)) => Ok(Err(refusal)),
        Err(Abort::Store(error)) => Err(error),
    }
}

/// Creates a chat from its genesis statement, whose signatures the caller has verified.
///
/// Only the node that receives a genesis verifies it, as with a grant. Replicas need not repeat
/// that, because a genesis changes no existing chat and gives access to no stored key.
pub fn genesis(envelope: &Envelope, ctx: &MembershipContext<'_>) -> MembershipDecision {
    into_decision(check_genesis(envelope, ctx))
}

/// Returns the changes made by the next statement of a chat's chain.
pub fn advance(
    chat: &ChatSummary,
    envelope: &Envelope,
    ctx: &MembershipContext<'_>,
) -> MembershipDecision {
    advance_by(chat, envelope, envelope.signers(SIGN_MEMBERSHIP, ctx.deployment), ctx)
}

pub(crate) fn advance_by(
    chat: &ChatSummary,
    envelope: &Envelope,
    signers: VerifiedSigners,
    ctx: &MembershipContext<'_>,
) -> MembershipDecision {
    into_decision(check_statement(chat, envelope, signers, ctx))
}

/// Checks that `device` is a live device of `account` and signed the statement.
fn check_signer(
    account: AccountId,
    device: DeviceId,
    at_ms: WallMs,
    signers: &BTreeSet<[u8; 32]>,
    ctx: &MembershipContext<'_>,
) -> Checked {
    let at_ms = ctx.valid_ms(at_ms);
    let why = match ctx.reads.device(&account, &device, at_ms, ctx.source.is_vouched())? {
        DeviceStanding::Live { public } if signers.contains(&public) => return Ok(()),
        DeviceStanding::Live { .. } => return Err(Refusal::Unsigned("the device it names").into()),
        DeviceStanding::Expired => "it has expired; renew it",
        DeviceStanding::Revoked => "it was revoked",
        DeviceStanding::Unknown => "it is not known here; submit the account's statements first",
    };
    Err(Refusal::Device { account, device, why }.into())
}

fn check_genesis(envelope: &Envelope, ctx: &MembershipContext<'_>) -> Checked<MembershipDelta> {
    let ChatPayload::Genesis(g) = envelope.read("chat statement")? else {
        return Err(Refusal::Expected("the genesis of a chat").into());
    };
    let signers = envelope.claimed_signers();
    require(g.deployment == *ctx.deployment, Refusal::Deployment(g.deployment))?;
    check_date(g.created_ms, 0, ctx.now_ms, ctx.source, false)?;
    check_signer(g.creator, g.device, g.created_ms, &signers, ctx)?;
    require(envelope.signatures.len() == 1, Refusal::UnneededSignature)?;
    require(!(g.public && g.kind.has_fixed_members()), Refusal::FixedMembers(g.kind.name()))?;
    require(g.kind.partner() != Some(g.creator), Refusal::NoPartner)?;
    let (role, accounts) = match g.kind.partner() {
        Some(partner) => (Role::Admin, vec![g.creator, partner]),
        None => (Role::Creator, vec![g.creator]),
    };
    let count = accounts.len() as u32;
    let summary = ChatSummary {
        chat: chat_id(envelope),
        tip: Tip { number: 0, hash: StatementHash(envelope.hash()), at_ms: g.created_ms },
        kind: g.kind,
        public_from: g.public.then_some(0),
        public_since_ms: 0,
        subscribers_from: None,
        creator: role == Role::Creator,
        members: count,
        admins: if role == Role::Admin { count } else { 0 },
        invites: 0,
        timer: None,
        created_ms: g.created_ms,
        founder: g.creator,
        admins_changed_ms: None,
        import_floor_ms: g.archive.map(|_| 0),
    };
    let members = accounts.into_iter().map(|id| (id, Some(Member::new(role, 0)))).collect();
    Ok(MembershipDelta { summary, members, invites: Vec::new() })
}

fn check_statement(
    chat: &ChatSummary,
    envelope: &Envelope,
    signers: VerifiedSigners,
    ctx: &MembershipContext<'_>,
) -> Checked<MembershipDelta> {
    let ChatPayload::Statement(s) = envelope.read("chat statement")? else {
        return Err(Refusal::Expected("a later statement of a chat").into());
    };
    let signers = signers?;
    // The rules below require each needed signer, so counting is enough.
    require(signers.len() <= s.signers_needed(), Refusal::UnneededSignature)?;
    require(s.chat == chat.chat, Refusal::OtherChat(s.chat))?;
    let hash = StatementHash(envelope.hash());
    let position =
        check_position(&chat.tip, s.number, s.previous, hash, ctx.reads.standing(s.number)?);
    if let Err(e @ (SequenceError::AlreadyApplied { .. } | SequenceError::Behind { .. })) = position
    {
        return Err(e.into());
    }
    let actor = ctx.reads.member(&s.account)?;
    let joins = matches!(s.change, ChatChange::Join { .. });
    // Any member can make custodians disagree about its own account, and must not stop the chain
    // with that. Each release still checks the account.
    let is_ordinary =
        joins || (s.change == ChatChange::Leave && !actor.is_some_and(|a| a.administers()));
    let is_excused = is_ordinary
        && ctx.source == Source::Attested
        && (joins || !ctx.reads.depends_on(chat, &s.account)?);
    // Checked before a fork is reported: a conflict signed by an outsider proves nothing.
    if (is_ordinary && ctx.source.is_vouched())
        || (is_excused && ctx.reads.is_stalled(&s.account)?)
    {
        let has_signed = signers.iter().any(|key| device_id(&PublicKey(*key)) == s.device);
        require(has_signed, Refusal::Unsigned("the device it names"))?;
    } else {
        // One custodian's word excuses a revocation, but never proves whose key it is.
        let source = if is_excused { Source::Vouched } else { ctx.source };
        check_signer(
            s.account,
            s.device,
            s.at_ms,
            &signers,
            &MembershipContext { source, ..*ctx },
        )?;
    }
    require(actor.is_some() || joins, Refusal::NotAMember(s.account))?;
    position?;
    // Numbers order the chain. If dates had to ascend, a post-dated statement would block all others.
    check_date(s.at_ms, 0, ctx.now_ms, ctx.source, false)?;
    // A vouched join was accepted before the others learned of the revocation.
    if let ChatChange::Join { invite: Some(key), .. } = s.change
        && !ctx.source.is_vouched()
        && let Some(invite) = ctx.reads.invite(&key)?
    {
        let issuer = ctx.reads.device(&invite.issuer, &invite.device, s.at_ms, false)?;
        require(issuer != DeviceStanding::Revoked, Refusal::INVITE_OF_REVOKED_DEVICE)?;
        require(ctx.valid_ms(s.at_ms) < invite.limits.expires_ms, Refusal::INVITE_EXPIRED)?;
    }
    let at_ms = s.at_ms.max(chat.tip.at_ms);
    let summary = ChatSummary { tip: Tip { number: s.number, hash, at_ms }, ..*chat };
    let delta = MembershipDelta { summary, members: Vec::new(), invites: Vec::new() };
    let mut step = ChatStep { statement: &s, actor, signers: &signers, reads: ctx.reads, delta };
    step.promote_acting_admin(ctx.source)?;
    let before = step.delta.summary;
    let mut delta = step.apply()?;
    let after = &mut delta.summary;
    if after.creator != chat.creator || after.admins != chat.admins || after.admins != before.admins
    {
        after.admins_changed_ms = Some(at_ms);
    }
    if after.admins > before.admins
        && chat.is_established(at_ms)
        && let Some((_, Some(appointed))) = delta.members.last_mut()
    {
        appointed.appointed_ms = Some(at_ms);
    }
    if !ctx.source.is_vouched()
        && chat.is_established(ctx.now_ms)
        && is_final(&s, &before, after, ctx)?
    {
        require(ctx.reads.is_ripe(&s.account, &s.device, ctx.now_ms)?, Refusal::Unannounced)?;
    }
    Ok(delta)
}

/// Whether the signer can lose the chat for good through this statement.
fn is_final(
    s: &ChatStatement,
    before: &ChatSummary,
    after: &ChatSummary,
    ctx: &MembershipContext<'_>,
) -> Result<bool, KvError> {
    Ok(match s.change {
        // It may be declining a request. Only the home knows that, so the home decides.
        ChatChange::Leave if before.founder != s.account => false,
        ChatChange::Leave => {
            before.creator != after.creator || ctx.reads.depends_on(before, &s.account)?
        }
        // A closed admin lets the last open one resign, and another member then acts as admin.
        ChatChange::SetRole { account, role: Role::Member } if account == s.account => {
            ctx.reads.depends_on(before, &account)?
        }
        // Without a creator, nobody can overrule a new admin.
        _ => {
            after.admins > before.admins
                && (!before.creator || ctx.reads.is_closed(&before.founder)?)
        }
    })
}

/// Checks that a right that begins at epoch `first` includes one that begins at `granted`.
fn require_held(first: EpochNo, granted: EpochNo) -> Result<(), Refusal> {
    require(granted >= first, Refusal::EpochNotHeld { first })
}

/// Checks one statement against the stored rows and collects its changes.
struct ChatStep<'a> {
    statement: &'a ChatStatement,
    actor: Option<Member>,
    signers: &'a BTreeSet<[u8; 32]>,
    reads: &'a dyn MembershipReads,
    delta: MembershipDelta,
}

impl ChatStep<'_> {
    fn apply(mut self) -> Checked<MembershipDelta> {
        let signer = self.statement.account;
        let kind = self.delta.summary.kind;
        let fits_kind = match self.statement.change {
            ChatChange::SetTimer { .. } => true,
            ChatChange::Leave => {
                !matches!(kind, ChatKind::Own | ChatKind::Settings | ChatKind::Archive)
            }
            _ => !kind.has_fixed_members(),
        };
        require(fits_kind, Refusal::FixedMembers(kind.name()))?;
        match self.statement.change {
            ChatChange::Add { account, role, from_epoch, history } => {
                let member = self.new_member(role, from_epoch, history)?;
                require(role != Role::Creator, Refusal::OneCreator)?;
                self.add(account, member)?;
            }
            ChatChange::AddBot { account, from_epoch } => {
                require_held(self.require_admin()?.reads.start(), from_epoch)?;
                self.add(account, Member::bot())?;
            }
            ChatChange::Remove { account } => {
                let member = self.reads.member(&account)?.ok_or(Refusal::NotAMember(account))?;
                require(account != signer, Refusal::LeaveInstead)?;
                let role = if self.reads.is_closed(&account)? { Role::Member } else { member.role };
                self.require_rank_over(Member { role, ..member })?;
                self.remove(account, member)?;
                // The removed member still has the link, and could return with it.
                if let Some(key) = member.invite
                    && self.reads.invite(&key)?.is_some_and(|invite| invite.issuer != account)
                {
                    self.remove_invite(key);
                }
            }
            ChatChange::SetRole { account, role } => self.set_role(account, role)?,
            ChatChange::Leave => {
                self.remove(signer, self.actor.ok_or(Refusal::NotAMember(signer))?)?
            }
            ChatChange::Invite { key, invite } => self.invite(key, invite)?,
            ChatChange::RevokeInvite { key } => {
                self.require_admin()?;
                require(self.reads.invite(&key)?.is_some(), Refusal::Invite("does not exist"))?;
                self.remove_invite(key);
            }
            ChatChange::Join { invite, from_epoch } => {
                require(self.delta.summary.members > 0, Refusal::Empty)?;
                let since_ms = match invite {
                    Some(key) => self.use_invite(key, from_epoch)?,
                    None => {
                        let first = self.delta.summary.public_from.ok_or(Refusal::NotPublic)?;
                        require_held(first, from_epoch)?;
                        self.delta.summary.public_since_ms
                    }
                };
                let is_audience = kind == ChatKind::Channel && invite.is_none();
                let member = Member::new(Role::Member, from_epoch);
                self.add(signer, Member { since_ms, invite, is_audience, ..member })?;
            }
            ChatChange::SetPublic { public } => {
                let admin = self.require_admin()?;
                require(self.delta.summary.public_from.is_some() != public, Refusal::SamePublic)?;
                self.delta.summary.public_from = public.then_some(admin.reads.start());
                self.delta.summary.public_since_ms = admin.since_ms;
                if !planted(Fault::SubscriberReadsPrivate) {
                    self.delta.summary.subscribers_from = None;
                }
            }
            ChatChange::SetTimer { ttl_s, from_epoch } => self.set_timer(ttl_s, from_epoch)?,
            ChatChange::AddMany { ref accounts, from_epoch, history } => {
                let member = self.new_member(Role::Member, from_epoch, history)?;
                self.add_many(accounts, member)?
            }
            ChatChange::AllowSubscribers => {
                self.require_admin()?;
                let first = self.delta.summary.public_from.ok_or(Refusal::PrivateSubscribers)?;
                self.delta.summary.subscribers_from = Some(first);
            }
        }
        Ok(self.delta)
    }

    /// Returns a member that the actor may add.
    fn new_member(&mut self, role: Role, from_epoch: EpochNo, history: bool) -> Checked<Member> {
        let admin = self.require_admin()?;
        require_held(admin.reads.start(), from_epoch)?;
        let since_ms = self.given_since_ms(admin.since_ms, history);
        Ok(Member { since_ms, ..Member::new(role, from_epoch) })
    }

    /// Returns where a new member's history begins, if that of its admin begins at `held_ms`.
    ///
    /// One key of an imported chat can hold years, so a member without history gets none that exists.
    fn given_since_ms(&mut self, held_ms: WallMs, history: bool) -> WallMs {
        if history {
            return held_ms;
        }
        let summary = &mut self.delta.summary;
        let at_ms = summary.tip.at_ms;
        // The floor always rises, because a key may have the last one as its date.
        let raise = |ms: WallMs| ms.saturating_add(1).max(at_ms.saturating_add(IMPORT_MARGIN_MS));
        summary.import_floor_ms = summary.import_floor_ms.map(raise);
        held_ms.max(summary.import_floor_ms.unwrap_or(at_ms.saturating_sub(WITHOUT_HISTORY_MS)))
    }

    fn add_many(&mut self, accounts: &[AccountId], member: Member) -> Checked {
        let is_distinct = BTreeSet::from_iter(accounts).len() == accounts.len();
        require(is_distinct && (1..=ADD_MANY_MAX).contains(&accounts.len()), Refusal::AccountList)?;
        for account in accounts {
            if self.reads.member(account)?.is_none() {
                self.add(*account, member)?;
            }
        }
        Ok(())
    }

    fn set_timer(&mut self, ttl_s: Option<u32>, from_epoch: EpochNo) -> Checked {
        self.require_admin()?;
        let is_in_range = ttl_s.is_none_or(|s| (1..=CHAT_TTL_S_MAX).contains(&s));
        require(is_in_range, Refusal::Timer)?;
        let first = self.delta.summary.timer.map_or(0, |timer| timer.from_epoch);
        let is_next = (first..PROFILE_EPOCH.min(first + TIMER_EPOCHS_MAX)).contains(&from_epoch);
        require(is_next, Refusal::TimerEpoch)?;
        let (number, at_ms) = (self.statement.number, self.statement.at_ms);
        self.delta.summary.timer = Some(SignedTimer { number, at_ms, ttl_s, from_epoch });
        Ok(())
    }

    /// Writes the role of an acting admin into the chain, with the first statement that needs it.
    fn promote_acting_admin(&mut self, source: Source) -> Checked {
        let ChatStatement { account, change, .. } = self.statement;
        let about_self = change.subject() == Some(*account)
            || matches!(change, ChatChange::Leave | ChatChange::Join { .. });
        // Since the peers accepted the statement, the signer may have closed its account, too.
        if let Some(actor) = self.actor.as_mut().filter(|a| a.role == Role::Member && !about_self)
            && !actor.is_bot()
            && let Some(succession) = self.reads.succession()?
            && (succession.acting_admin == Some(*account)
                || (source.is_vouched() && self.reads.is_closed(account)?))
        {
            actor.role = Role::Admin;
            self.delta.summary.admins += 1;
            self.delta.members.push((*account, Some(*actor)));
        }
        Ok(())
    }

    fn require_admin(&self) -> Result<Member, Refusal> {
        let is_bot = self.actor.is_some_and(|actor| actor.is_bot());
        let who = if is_bot { "an admin who is not a bot" } else { "an admin" };
        self.actor.filter(Member::administers).ok_or(Refusal::Role(who))
    }

    /// Checks that the actor may take rights from `other`.
    fn require_rank_over(&self, other: Member) -> Result<(), Refusal> {
        self.require_admin()?;
        let by_creator = self.actor.is_some_and(|a| a.role == Role::Creator);
        match other.role {
            Role::Member => Ok(()),
            Role::Admin if by_creator || !self.delta.summary.creator => Ok(()),
            Role::Admin | Role::Creator => Err(Refusal::Role("the creator")),
        }
    }

    fn require_remaining_admin(&self) -> Result<(), Refusal> {
        let chat = &self.delta.summary;
        require(chat.members == 0 || chat.admins > 0 || chat.creator, Refusal::LastAdmin)
    }

    fn add(&mut self, account: AccountId, member: Member) -> Checked {
        let is_epoch = member.reads.first_epoch().is_none_or(|first| first < EPOCHS_MAX);
        require(is_epoch, Refusal::Expected("a first epoch that a key can have"))?;
        let chat = &mut self.delta.summary;
        require(self.reads.member(&account)?.is_none(), Refusal::AlreadyMember(account))?;
        require(chat.members < MEMBERS_MAX, Refusal::Full { what: "members", limit: MEMBERS_MAX })?;
        chat.members += 1;
        chat.admins += u32::from(member.role == Role::Admin);
        self.delta.members.push((account, Some(Member { since: self.statement.number, ..member })));
        Ok(())
    }

    fn remove(&mut self, account: AccountId, member: Member) -> Checked {
        let chat = &mut self.delta.summary;
        chat.members = chat.members.saturating_sub(1);
        // Nobody can join an empty chat, or make it private.
        if chat.members == 0 {
            chat.subscribers_from = None;
        }
        match member.role {
            Role::Creator => chat.creator = false,
            Role::Admin if !member.is_bot() => chat.admins = chat.admins.saturating_sub(1),
            Role::Admin | Role::Member => {}
        }
        self.delta.members.push((account, None));
        if member.role >= Role::Admin {
            self.end_invites_of(account)?;
        }
        Ok(self.require_remaining_admin()?)
    }

    fn end_invites_of(&mut self, issuer: AccountId) -> Checked {
        let issued = self.reads.invites()?.into_iter().filter(|(_, i)| i.issuer == issuer);
        issued.for_each(|(key, _)| self.remove_invite(key));
        Ok(())
    }

    fn set_role(&mut self, account: AccountId, role: Role) -> Checked {
        let member = self.reads.member(&account)?.ok_or(Refusal::NotAMember(account))?;
        self.require_admin()?;
        require(member.role != Role::Creator && role != Role::Creator, Refusal::OneCreator)?;
        require(member.role != role, Refusal::SameRole(account))?;
        let people = u32::from(!member.is_bot());
        if role == Role::Admin {
            self.delta.summary.admins += people;
        } else {
            // Admins may demote themselves.
            if account != self.statement.account {
                self.require_rank_over(member)?;
            }
            self.delta.summary.admins = self.delta.summary.admins.saturating_sub(people);
            self.require_remaining_admin()?;
            self.end_invites_of(account)?;
        }
        self.delta.members.push((account, Some(Member { role, ..member })));
        Ok(())
    }

    fn invite(&mut self, key: PublicKey, invite: Invite) -> Checked {
        let admin = self.require_admin()?;
        require_held(admin.reads.start(), invite.from_epoch)?;
        require(self.reads.invite(&key)?.is_none(), Refusal::Invite("already exists"))?;
        let life_ms = invite.expires_ms.saturating_sub(self.statement.at_ms);
        let expires_in_time = (1..=INVITE_LIFE_MS_MAX).contains(&life_ms);
        require(expires_in_time, Refusal::Invite("must expire within the next 90 days"))?;
        require(invite.uses > 0, Refusal::Invite("must allow at least one use"))?;
        let chat = &mut self.delta.summary;
        require(chat.invites < INVITES_MAX, Refusal::Full { what: "invites", limit: INVITES_MAX })?;
        chat.invites += 1;
        let issued = IssuedInvite {
            issuer: self.statement.account,
            device: self.statement.device,
            limits: invite,
            since_ms: admin.since_ms,
        };
        self.delta.invites.push((key, Some(issued)));
        Ok(())
    }

    /// Counts a use of the invite, and returns where the joining member's history begins.
    fn use_invite(&mut self, key: PublicKey, from_epoch: EpochNo) -> Checked<WallMs> {
        let mut issued = self.reads.invite(&key)?.ok_or(Refusal::INVITE_UNKNOWN)?;
        let invite = &mut issued.limits;
        require(self.signers.contains(&key.0), Refusal::Unsigned("the invite"))?;
        require(self.delta.summary.tip.at_ms < invite.expires_ms, Refusal::INVITE_EXPIRED)?;
        require(from_epoch >= invite.from_epoch, Refusal::Invite("begins with a later epoch"))?;
        invite.uses -= 1;
        match invite.uses {
            0 => self.remove_invite(key),
            _ => self.delta.invites.push((key, Some(issued))),
        }
        Ok(self.given_since_ms(issued.since_ms, issued.limits.history))
    }

    fn remove_invite(&mut self, key: PublicKey) {
        self.delta.summary.invites = self.delta.summary.invites.saturating_sub(1);
        self.delta.invites.push((key, None));
    }
}
