//! What closed accounts mean for their chats: who acts as admin, and whether anybody is left.
//!
//! Custodians and the home learn of a closing at different points of a chat's chain. So a closing
//! never changes the rows that the chain wrote. The acting admin is stored beside them, and follows
//! from the members and the closed accounts in whatever order they arrived.

use super::Member;
use crate::standing::Role;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::table::{Nothing, Table};
use quorate_core::types::{AccountId, ChatId};
use serde::{Deserialize, Serialize};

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

/// The tables that a home or custodian uses for closed accounts.
#[derive(Clone, Copy, Debug)]
pub struct ClosureTables {
    pub members: Table<(ChatId, AccountId), Member>,
    pub closed: Table<AccountId, Nothing>,
    pub successions: Table<ChatId, Succession>,
}

impl ClosureTables {
    pub fn is_closed(&self, kv: &dyn KvRead, account: &AccountId) -> Result<bool, KvError> {
        self.closed.contains(kv, account)
    }

    /// Marks an account as closed. Call [`Self::update`] for each of its chats afterwards.
    pub fn close(&self, kv: &mut dyn Kv, account: &AccountId) -> Result<(), KvError> {
        self.closed.insert(kv, account)
    }

    pub fn succession(
        &self,
        kv: &dyn KvRead,
        chat: &ChatId,
    ) -> Result<Option<Succession>, KvError> {
        self.successions.get(kv, chat)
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
                    Ok(self.members.get(kv, (chat, id))?.map(rank_of))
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
        self.successions.put(kv, chat, &Succession { acting_admin })
    }

    fn first_in_rank(&self, kv: &dyn KvRead, chat: &ChatId) -> Result<Option<AccountId>, KvError> {
        let (mut members, mut best) = (self.members.under(chat), None);
        loop {
            let page = members.next_page(kv, MEMBERS_PER_READ)?;
            for &((_, account), member) in &page {
                let rank = rank_of(member);
                if best.is_none_or(|(best, _)| rank < best) && !self.is_closed(kv, &account)? {
                    best = Some((rank, account));
                }
            }
            if page.is_empty() || matches!(best, Some((None, _))) {
                return Ok(best.map(|(_, account)| account));
            }
        }
    }
}

/// Sorts admins first, and other members in the order in which they joined.
fn rank_of(member: Member) -> Option<u64> {
    (member.role == Role::Member).then_some(member.since)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_core::types::kv::MemKv;
    use std::collections::{BTreeMap, BTreeSet};

    const TABLES: ClosureTables = ClosureTables {
        members: Table::new(1, "member"),
        closed: Table::new(2, "closed"),
        successions: Table::new(3, "succession"),
    };

    proptest! {
        #[test]
        fn the_acting_admin_does_not_depend_on_the_order_of_events(events in prop::collection::vec((0u8..6, 0u8..4), 0..40)) {
            let (tables, chat) = (TABLES, ChatId([7; 32]));
            let (mut kv, mut members, mut closed) = (MemKv::default(), BTreeMap::new(), BTreeSet::new());
            for (n, event) in events {
                let id = AccountId([n; 32]);
                match event {
                    0 => { closed.insert(id); tables.close(&mut kv, &id).unwrap() }
                    1 => { members.remove(&id); tables.members.delete(&mut kv, (chat, id)).unwrap() }
                    _ => {
                        let role = if event == 2 { Role::Admin } else { Role::Member };
                        let member = Member { since: u64::from(n) * 5 % 7, ..Member::new(role, 0) };
                        members.insert(id, member);
                        tables.members.put(&mut kv, (chat, id), &member).unwrap();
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
