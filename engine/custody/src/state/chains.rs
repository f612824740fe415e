//! Queries about account chains and chat chains.
//!
//! Nothing here writes. The answers are this custodian's own state, which can be behind that of its
//! peers. The leader compares the two before it releases a share.

use crate::state::rows::{CustodiansRow, ForkRow, HomeRow, LinkRow};
use crate::state::tables;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountState;
use quorate_authz::membership::{ChatChange, ChatGenesis, ChatPayload, ChatSummary};
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, DeviceId, HomeId, StatementHash, WallMs};
use quorate_protocol::peer::Vouched;
use serde::{Deserialize, Serialize};

/// Limit for one read of statements. The first statement is returned whatever its size.
pub const STATEMENTS_BYTES_MAX: usize = 1 << 20;
const STATEMENTS_MAX: usize = 1024;
const _: () = assert!(STATEMENTS_MAX <= quorate_protocol::limits::STATEMENTS_PER_REPLY_MAX);
/// Limit for one read of forked chats or accounts.
pub const FORKS_READ_MAX: usize = 4096;

/// The tip of a chain at this custodian.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainTip {
    pub chain: ChainId,
    pub number: u64,
    pub hash: StatementHash,
    /// The log entry that recorded the newest statement.
    pub entry: u64,
    pub time_ms: WallMs,
    /// Whether a chat has forked.
    pub forked: bool,
    /// Equal at two custodians if they have the same statements on all branches, and restrictions.
    pub digest: [u8; 32],
}

pub fn account(kv: &dyn KvRead, id: &AccountId) -> Result<Option<AccountState>, KvError> {
    Ok(tables::ACCOUNT.get(kv, id)?.map(|row| row.state))
}

pub fn device(
    kv: &dyn KvRead,
    of: &AccountId,
    id: &DeviceId,
    now_ms: WallMs,
) -> Result<DeviceStanding, KvError> {
    let state = account(kv, of)?;
    Ok(state.map_or(DeviceStanding::Unknown, |s| s.device(id, now_ms)))
}

pub fn chat(kv: &dyn KvRead, id: &ChatId) -> Result<Option<ChatSummary>, KvError> {
    Ok(tables::CHAT_SUMMARY.get(kv, id)?.map(|row| row.summary))
}

/// Returns the account that created a chat, also if it has left.
pub(crate) fn creator(kv: &dyn KvRead, chat: &ChatId) -> Result<Option<AccountId>, KvError> {
    Ok(genesis(kv, chat)?.map(|genesis| genesis.creator))
}

/// Returns the home that a chat's genesis names.
pub fn chat_home(kv: &dyn KvRead, chat: &ChatId) -> Result<Option<HomeId>, KvError> {
    Ok(genesis(kv, chat)?.map(|genesis| genesis.home))
}

fn genesis(kv: &dyn KvRead, chat: &ChatId) -> Result<Option<ChatGenesis>, KvError> {
    let first = tables::CHAIN.get(kv, (ChainId::Chat(*chat), 0))?;
    Ok(match first.map(|link| link.envelope.read("chat statement")) {
        Some(Ok(ChatPayload::Genesis(genesis))) => Some(genesis),
        _ => None,
    })
}

/// Whether the account became an admin too recently for its announcements to count.
pub fn is_new_admin(
    kv: &dyn KvRead,
    member: (&ChatId, &AccountId),
    now_ms: WallMs,
) -> Result<bool, KvError> {
    Ok(tables::MEMBER.get(kv, member)?.is_some_and(|member| member.is_new_admin(now_ms)))
}

pub fn member(
    kv: &dyn KvRead,
    id: &ChatId,
    account: &AccountId,
) -> Result<MemberStanding, KvError> {
    if tables::FORK.contains(kv, id)? {
        return Ok(MemberStanding::Forked);
    }
    if !tables::CHAT_SUMMARY.contains(kv, id)? {
        return Ok(MemberStanding::UnknownChat);
    }
    let mut row = tables::MEMBER.get(kv, (id, account))?;
    if let Some(succession) = tables::CLOSURES.succession(kv, id)? {
        row = row.map(|member| succession.promote(account, member));
    }
    if let Some(member) = row {
        return Ok(member.standing());
    }
    Ok(chat(kv, id)?.map_or(MemberStanding::NotMember, |summary| summary.outsider_standing()))
}

pub fn home_row(kv: &dyn KvRead, id: &HomeId) -> Result<Option<HomeRow>, KvError> {
    tables::HOME.get(kv, id)
}

pub fn custodians(kv: &dyn KvRead) -> Result<Option<CustodiansRow>, KvError> {
    tables::CUSTODIANS.get(kv, ())
}

pub fn chain_tip(kv: &dyn KvRead, chain: &ChainId) -> Result<Option<ChainTip>, KvError> {
    let tip = match chain {
        ChainId::Account(id) => {
            tables::ACCOUNT.get(kv, id)?.map(|r| (r.state.tip, r.last, r.digest))
        }
        ChainId::Chat(id) => self::chat(kv, id)?.map(|c| (c.tip, c.tip.number, c.tip.hash.0)),
    };
    let Some((tip, last, digest)) = tip else { return Ok(None) };
    let link = tables::CHAIN.get(kv, (chain, last))?;
    let link = link.ok_or_else(|| KvError("a chain's newest statement is missing".into()))?;
    Ok(Some(ChainTip {
        chain: *chain,
        number: tip.number,
        hash: tip.hash,
        entry: link.entry,
        time_ms: link.time_ms,
        forked: matches!(chain, ChainId::Chat(chat) if tables::FORK.contains(kv, chat)?),
        digest,
    }))
}

/// Returns the tips of the chains that changed at or after log entry `since`, oldest first.
pub fn changed_since(kv: &dyn KvRead, since: u64, limit: usize) -> Result<Vec<ChainTip>, KvError> {
    let mut out = Vec::new();
    for chain in tables::CHANGED.all().from(since).values(kv, limit)? {
        let tip = chain_tip(kv, &chain)?;
        out.push(tip.ok_or_else(|| KvError("a changed chain has no tip".into()))?);
    }
    Ok(out)
}

/// Returns the statements from position `from` on, up to [`STATEMENTS_BYTES_MAX`].
pub fn statements(kv: &dyn KvRead, chain: &ChainId, from: u64) -> Result<Vec<Vouched>, KvError> {
    let links = tables::CHAIN.under(chain).from((chain, from));
    let (mut out, mut bytes) = (Vec::new(), 0);
    for (_, value) in links.raw(kv, STATEMENTS_MAX)? {
        bytes += value.len();
        if bytes > STATEMENTS_BYTES_MAX && !out.is_empty() {
            break;
        }
        let LinkRow { envelope, vouchers, .. } = tables::CHAIN.decode_row(value)?;
        out.push(Vouched { envelope, vouchers });
    }
    Ok(out)
}

pub fn chat_statement_hash(
    kv: &dyn KvRead,
    chat: &ChatId,
    number: u64,
) -> Result<Option<StatementHash>, KvError> {
    let row = tables::CHAIN.get(kv, (ChainId::Chat(*chat), number))?;
    Ok(row.map(|r| StatementHash(r.envelope.hash())))
}

/// Whether a chat's chain has this statement, and no later one has undone it.
///
/// A change that can be signed again without a refusal counts only as the newest statement.
pub fn is_in_effect(kv: &dyn KvRead, statement: &Envelope) -> Result<bool, KvError> {
    use ChatChange::*;
    let Ok(ChatPayload::Statement(s)) = statement.read("chat statement") else { return Ok(false) };
    let Some(summary) = chat(kv, &s.chat)? else { return Ok(false) };
    if chat_statement_hash(kv, &s.chat, s.number)? != Some(StatementHash(statement.hash())) {
        return Ok(false);
    }
    let member = tables::MEMBER.get(kv, (&s.chat, &s.change.subject().unwrap_or(s.account)))?;
    Ok(match s.change {
        Remove { .. } | Leave => member.is_none(),
        Add { role, .. } => member.is_some_and(|m| (m.since, m.role) == (s.number, role)),
        AddBot { .. } | Join { .. } => member.is_some_and(|m| m.since == s.number),
        SetRole { role, .. } => member.is_some_and(|m| m.role == role),
        RevokeInvite { key } => !tables::INVITE.contains(kv, (&s.chat, &key))?,
        SetPublic { public } => summary.public_from.is_some() == public,
        AddMany { .. } | AllowSubscribers | Invite { .. } | SetTimer { .. } => false,
    } || summary.tip.number == s.number)
}

/// Returns the statement that officers chose for this number of a chat.
pub fn kept_statement(
    kv: &dyn KvRead,
    chat: &ChatId,
    number: u64,
) -> Result<Option<StatementHash>, KvError> {
    tables::KEPT.get(kv, (chat, number))
}

/// Whether officers ever chose a branch of this chat.
pub fn has_settlement(kv: &dyn KvRead, chat: &ChatId) -> Result<bool, KvError> {
    tables::KEPT.under(chat).any(kv)
}

/// Returns the chats that lack a statement which officers chose.
pub fn settling_chats(kv: &dyn KvRead) -> Result<Vec<ChatId>, KvError> {
    tables::SETTLING.all().keys(kv, FORKS_READ_MAX)
}

/// Returns the forked chats.
pub fn forks(kv: &dyn KvRead) -> Result<Vec<(ChatId, ForkRow)>, KvError> {
    tables::FORK.all().rows(kv, FORKS_READ_MAX)
}

/// Returns the accounts with a fork that the rules could not settle.
pub fn disputed_accounts(kv: &dyn KvRead) -> Result<Vec<AccountState>, KvError> {
    let mut out = Vec::new();
    for id in tables::DISPUTED.all().keys(kv, FORKS_READ_MAX)? {
        out.extend(account(kv, &id)?);
    }
    Ok(out)
}
