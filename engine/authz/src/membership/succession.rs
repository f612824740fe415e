//! What closed accounts mean for their chats: who acts as admin, and whether anybody is left.
//!
//! Custodians and the home learn of a closing at different points of a chat's chain. So a closing
//! never changes the rows that the chain wrote. The acting admin is stored beside them, and follows
//! from the members and the closed accounts in whatever order they arrived.

use super::Member;
use crate::standing::Role;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const ROW_VERSION: u8 = 1;
const MEMBERS_PER_READ: usize = 1024;

/// Exists for each chat that has, or had, a closed account as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// An admin whose account is open, or else the longest-standing such member.
    pub acting_admin: Option<AccountId>,
}

impl Succession {
    /// Returns `member` with the role that it acts in.
    pub fn promote(&self, account: &AccountId, member: Member) -> Member {
        let least = if self.acting_admin == Some(*account) { Role::Admin } else { Role::Member };
        Member { role: member.role.max(least), ..member }
    }
}

/// The first key bytes of the tables that a home or custodian uses for closed accounts.
#[derive(Clone, Copy, Debug)]
pub struct ClosureTables {
    /// chat, account → [`Member`].
    pub members: u8,
    /// account → nothing.
    pub closed: u8,
    /// chat → [`Succession`].
    pub successions: u8,
}

fn key(table: u8, first: &[u8], second: &[u8]) -> Vec<u8> {
    [&[table], first, second].concat()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, KvError> {
    codec::decode("membership row", ROW_VERSION, bytes).map_err(|e| KvError(e.to_string()))
}

impl ClosureTables {
    pub fn is_closed(&self, kv: &dyn KvRead, account: &AccountId) -> Result<bool, KvError> {
        Ok(kv.get(&key(self.closed, &account.0, &[]))?.is_some())
    }

    /// Marks an account as closed. Call [`Self::update`] for each of its chats afterwards.
    pub fn close(&self, kv: &mut dyn Kv, account: &AccountId) -> Result<(), KvError> {
        kv.put(&key(self.closed, &account.0, &[]), &[])
    }

    pub fn succession(
        &self,
        kv: &dyn KvRead,
        chat: &ChatId,
    ) -> Result<Option<Succession>, KvError> {
        kv.get(&key(self.successions, &chat.0, &[]))?.as_deref().map(decode).transpose()
    }

    /// Whether a member closed its account, and no member with an open account remains.
    pub fn is_deserted(&self, kv: &dyn KvRead, chat: &ChatId) -> Result<bool, KvError> {
        Ok(self.succession(kv, chat)?.is_some_and(|s| s.acting_admin.is_none()))
    }

    /// Updates a chat's succession after `account` closed, or after its member row changed.
    ///
    /// It reads all members only at the chat's first closing, and when the acting admin changes.
    pub fn update(
        &self,
        kv: &mut dyn Kv,
        chat: &ChatId,
        account: &AccountId,
    ) -> Result<(), KvError> {
        let acting_admin = match self.succession(kv, chat)? {
            None if !self.is_closed(kv, account)? => return Ok(()),
            Some(Succession { acting_admin }) if acting_admin != Some(*account) => {
                let rank = |id: &AccountId| -> Result<_, KvError> {
                    let row = kv.get(&key(self.members, &chat.0, &id.0))?;
                    row.as_deref().map(rank_of).transpose()
                };
                let Some(new) = rank(account)? else { return Ok(()) };
                let present = acting_admin.as_ref().map(rank).transpose()?.flatten();
                if present.is_some_and(|present| present <= new) || self.is_closed(kv, account)? {
                    return Ok(());
                }
                Some(*account)
            }
            _ => self.first_in_rank(kv, chat)?,
        };
        let row = codec::encode(ROW_VERSION, &Succession { acting_admin });
        kv.put(&key(self.successions, &chat.0, &[]), &row)
    }

    fn first_in_rank(&self, kv: &dyn KvRead, chat: &ChatId) -> Result<Option<AccountId>, KvError> {
        let mut from = key(self.members, &chat.0, &[]);
        let end = key(self.members, &chat.0, &[0xff; AccountId::LEN + 1]);
        let mut best = None;
        loop {
            let page = kv.scan(&from, &end, MEMBERS_PER_READ, false)?;
            for (key, row) in &page {
                let id = key.last_chunk().ok_or_else(|| KvError("a member's key is short".into()));
                let (rank, account) = (rank_of(row)?, AccountId(*id?));
                if best.is_none_or(|(best, _)| rank < best) && !self.is_closed(kv, &account)? {
                    best = Some((rank, account));
                }
            }
            match (page.last(), best) {
                (None, _) | (_, Some((None, _))) => return Ok(best.map(|(_, account)| account)),
                (Some((last, _)), _) => from = [last, &[0][..]].concat(),
            }
        }
    }
}

/// Sorts admins first, and other members in the order in which they joined.
fn rank_of(row: &[u8]) -> Result<Option<u64>, KvError> {
    decode(row).map(|member: Member| (member.role == Role::Member).then_some(member.since))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_core::types::kv::MemKv;
    use std::collections::{BTreeMap, BTreeSet};

    proptest! {
        #[test]
        fn the_acting_admin_does_not_depend_on_the_order_of_events(events in prop::collection::vec((0u8..6, 0u8..4), 0..40)) {
            let (tables, chat) = (ClosureTables { members: 1, closed: 2, successions: 3 }, ChatId([7; 32]));
            let (mut kv, mut members, mut closed) = (MemKv::default(), BTreeMap::new(), BTreeSet::new());
            for (n, event) in events {
                let id = AccountId([n; 32]);
                let row = key(1, &chat.0, &id.0);
                match event {
                    0 => { closed.insert(id); tables.close(&mut kv, &id).unwrap() }
                    1 => { members.remove(&id); kv.delete(&row).unwrap() }
                    _ => {
                        let role = if event == 2 { Role::Admin } else { Role::Member };
                        let member = Member { since: u64::from(n) * 5 % 7, ..Member::new(role, 0) };
                        members.insert(id, member);
                        kv.put(&row, &codec::encode(ROW_VERSION, &member)).unwrap();
                    }
                }
                tables.update(&mut kv, &chat, &id).unwrap();
                let succession = tables.succession(&kv, &chat).unwrap();
                prop_assert_eq!(succession.is_none(), closed.is_empty());
                let Some(Succession { acting_admin }) = succession else { continue };
                let open = members.iter().filter(|(id, _)| !closed.contains(id));
                let admins: Vec<_> = open.clone().filter(|m| m.1.role == Role::Admin).map(|m| Some(*m.0)).collect();
                let oldest = open.min_by_key(|m| m.1.since).map(|m| *m.0);
                prop_assert!(admins.contains(&acting_admin) || (admins.is_empty() && acting_admin == oldest));
            }
        }
    }
}
