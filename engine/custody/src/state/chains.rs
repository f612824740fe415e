//! Queries about account chains and chat chains.

use crate::state::rows::{
    self, AccountRow, CHAIN, CHANGED, CUSTODIANS, ChatRow, CustodiansRow, DISPUTED, FORK, ForkRow,
    HomeRow, LinkRow, get,
};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountState;
use quorate_authz::membership::{ChatHead, ChatPayload, Member};
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, DeviceId, HomeId, StatementHash, WallMs};
use serde::{Deserialize, Serialize};

/// Limit for one read of statements. The first statement is returned whatever its size.
pub const STATEMENTS_BYTES_MAX: usize = 1 << 20;
const STATEMENTS_MAX: usize = 1024;
const FORKS_READ_MAX: usize = 4096;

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
    /// Equal at two custodians if they have the same statements, on all branches.
    pub digest: [u8; 32],
}

pub fn account(kv: &dyn KvRead, id: &AccountId) -> Result<Option<AccountState>, KvError> {
    Ok(get::<AccountRow>(kv, &rows::account_key(id))?.map(|row| row.state))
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

pub fn chat(kv: &dyn KvRead, id: &ChatId) -> Result<Option<ChatHead>, KvError> {
    Ok(get::<ChatRow>(kv, &rows::chat_key(id))?.map(|row| row.head))
}

/// Returns the account that created a chat, also if it has left.
pub(crate) fn creator(kv: &dyn KvRead, chat: &ChatId) -> Result<Option<AccountId>, KvError> {
    let first: Option<LinkRow> = rows::get(kv, &rows::link_key(&ChainId::Chat(*chat), 0))?;
    Ok(match first.map(|link| link.envelope.read("chat statement")) {
        Some(Ok(ChatPayload::Genesis(genesis))) => Some(genesis.creator),
        _ => None,
    })
}

pub fn member(
    kv: &dyn KvRead,
    id: &ChatId,
    account: &AccountId,
) -> Result<MemberStanding, KvError> {
    if kv.get(&rows::fork_key(&ChainId::Chat(*id)))?.is_some() {
        return Ok(MemberStanding::Forked);
    }
    if kv.get(&rows::chat_key(id))?.is_none() {
        return Ok(MemberStanding::UnknownChat);
    }
    let mut row: Option<Member> = get(kv, &rows::member_key(id, account))?;
    if let Some(succession) = rows::CLOSURES.succession(kv, id)? {
        row = row.map(|member| succession.promote(account, member));
    }
    Ok(row.map_or(MemberStanding::NotMember, |m| MemberStanding::Member {
        role: m.role,
        from_epoch: m.from_epoch,
    }))
}

pub fn home_row(kv: &dyn KvRead, id: &HomeId) -> Result<Option<HomeRow>, KvError> {
    get(kv, &rows::home_row_key(id))
}

pub fn custodians(kv: &dyn KvRead) -> Result<Option<CustodiansRow>, KvError> {
    get(kv, &[CUSTODIANS])
}

pub fn chain_tip(kv: &dyn KvRead, chain: &ChainId) -> Result<Option<ChainTip>, KvError> {
    let head = match chain {
        ChainId::Account(id) => {
            get::<AccountRow>(kv, &rows::account_key(id))?.map(|r| (r.state.head, r.last, r.digest))
        }
        ChainId::Chat(id) => self::chat(kv, id)?.map(|c| (c.head, c.head.number, c.head.hash.0)),
    };
    let Some((head, last, digest)) = head else { return Ok(None) };
    let link: Option<LinkRow> = get(kv, &rows::link_key(chain, last))?;
    let link = link.ok_or_else(|| KvError("a chain's newest statement is missing".into()))?;
    Ok(Some(ChainTip {
        chain: *chain,
        number: head.number,
        hash: head.hash,
        entry: link.entry,
        time_ms: link.time_ms,
        forked: kv.get(&rows::fork_key(chain))?.is_some(),
        digest,
    }))
}

/// Returns the tips of the chains that changed at or after log entry `since`, oldest first.
pub fn changed_since(kv: &dyn KvRead, since: u64, limit: usize) -> Result<Vec<ChainTip>, KvError> {
    let from = rows::changed_key(since);
    let mut out = Vec::new();
    for (_, value) in kv.scan(&from, &[CHANGED + 1], limit, false)? {
        let chain: ChainId = rows::decode(&value)?;
        let head = chain_tip(kv, &chain)?;
        out.push(head.ok_or_else(|| KvError("a changed chain has no tip".into()))?);
    }
    Ok(out)
}

/// Returns the statements from position `from` on, up to [`STATEMENTS_BYTES_MAX`].
pub fn statements(kv: &dyn KvRead, chain: &ChainId, from: u64) -> Result<Vec<Envelope>, KvError> {
    let start = rows::link_key(chain, from);
    let mut end = rows::link_key(chain, u64::MAX);
    end.push(0);
    debug_assert_eq!(start.first(), Some(&CHAIN));
    let (mut out, mut bytes) = (Vec::new(), 0);
    for (_, value) in kv.scan(&start, &end, STATEMENTS_MAX, false)? {
        bytes += value.len();
        if bytes > STATEMENTS_BYTES_MAX && !out.is_empty() {
            break;
        }
        let link: LinkRow = rows::decode(&value)?;
        out.push(link.envelope);
    }
    Ok(out)
}

pub fn chat_statement_hash(
    kv: &dyn KvRead,
    chat: &ChatId,
    number: u64,
) -> Result<Option<StatementHash>, KvError> {
    let row: Option<LinkRow> = get(kv, &rows::link_key(&ChainId::Chat(*chat), number))?;
    Ok(row.map(|r| StatementHash(r.envelope.hash())))
}

/// Returns the statement that officers chose for this number of a chat.
pub fn kept_statement(
    kv: &dyn KvRead,
    chat: &ChatId,
    number: u64,
) -> Result<Option<StatementHash>, KvError> {
    get(kv, &rows::kept_key(chat, number))
}

/// Whether officers ever chose a branch of this chat.
pub fn has_settlement(kv: &dyn KvRead, chat: &ChatId) -> Result<bool, KvError> {
    Ok(!rows::scan_pairs(kv, rows::KEPT, &chat.0, 1)?.is_empty())
}

/// Returns the chats that lack a statement which officers chose.
pub fn settling_chats(kv: &dyn KvRead) -> Result<Vec<ChatId>, KvError> {
    let found = rows::scan(kv, rows::SETTLING, FORKS_READ_MAX)?;
    found.iter().map(|(key, _)| rows::suffix(key, 1).map(ChatId)).collect()
}

/// Returns the forked chats.
pub fn forks(kv: &dyn KvRead) -> Result<Vec<(ChatId, ForkRow)>, KvError> {
    let found = kv.scan(&[FORK], &[FORK + 1], FORKS_READ_MAX, false)?;
    found.iter().map(|(k, v)| Ok((ChatId(rows::suffix(k, 2)?), rows::decode(v)?))).collect()
}

/// Returns the accounts with a fork that the rules could not settle.
pub fn disputed_accounts(kv: &dyn KvRead) -> Result<Vec<AccountState>, KvError> {
    let mut out = Vec::new();
    for (key, _) in rows::scan(kv, DISPUTED, FORKS_READ_MAX)? {
        out.extend(account(kv, &AccountId(rows::suffix(&key, 1)?))?);
    }
    Ok(out)
}
