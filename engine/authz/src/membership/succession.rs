//! What closed accounts mean for their chats: who acts as admin, and whether anybody is left.
//!
//! Custodians and the home learn of a closing at different points of a chat's chain. So a closing
//! never changes the rows that the chain wrote. The acting admin is stored beside them, and follows
//! from the members and the closed accounts in whatever order they arrived.
//!
//! A chat ends when its last member leaves, because nobody could read or delete it afterwards.
//! Refusing that departure would trap a later admin, since only the creator can delete a group.

use super::{ChatSummary, Member};
use crate::identity::ANNOUNCEMENT_WAIT_MS;
use crate::standing::Role;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::table::{Nothing, Table};
use quorate_core::types::{AccountId, ChatId, WallMs};
use serde::{Deserialize, Serialize};

/// The rank of members who keep a chat from being deserted, but never act as its admin.
const AUDIENCE_RANK: u64 = u64::MAX;

/// Exists for each chat that has, or had, a closed account as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// An admin whose account is open, or else the longest-standing such member.
    ///
    /// Never a bot, or a member of a channel's audience.
    pub acting_admin: Option<AccountId>,
    is_deserted: bool,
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
    /// The members in the order of succession, so that no command has to read all of them.
    pub ranks: Table<(ChatId, u64, AccountId), Nothing>,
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

    /// Whether a member closed its account, and only closed accounts and bots remain.
    pub fn is_deserted(&self, kv: &dyn KvRead, chat: &ChatId) -> Result<bool, KvError> {
        Ok(self.succession(kv, chat)?.is_some_and(|s| s.is_deserted))
    }

    /// Whether no open account can read the chat, and nobody can join it.
    pub fn is_orphaned(&self, kv: &dyn KvRead, chat: &ChatSummary) -> Result<bool, KvError> {
        Ok(chat.members == 0 || (chat.public_from.is_none() && self.is_deserted(kv, &chat.chat)?))
    }

    /// Whether the chat would be orphaned, or lose its last acting admin, if `account` left.
    pub fn depends_on(
        &self,
        kv: &dyn KvRead,
        chat: &ChatSummary,
        account: &AccountId,
    ) -> Result<bool, KvError> {
        let ranked = self.ranks.under(chat.chat).keys(kv, 2)?;
        let is_alone = matches!(ranked[..], [(_, _, only)] if only == *account);
        let acts =
            self.succession(kv, &chat.chat)?.is_some_and(|s| s.acting_admin == Some(*account));
        Ok(chat.members == 1
            || (acts && !has_two_admins(&ranked))
            || (chat.public_from.is_none() && is_alone))
    }

    /// Whether a large deletion needs an announcement, because no second admin could cancel it.
    ///
    /// A thief can appoint that admin, so a chat stays guarded for a while after its admins change.
    pub fn is_guarded(
        &self,
        kv: &dyn KvRead,
        chat: &ChatSummary,
        now_ms: WallMs,
    ) -> Result<bool, KvError> {
        let ranked = self.ranks.under(chat.chat).keys(kv, 2)?;
        let is_recent = |at_ms: WallMs| now_ms < at_ms.saturating_add(ANNOUNCEMENT_WAIT_MS);
        let is_shared = has_two_admins(&ranked) && !chat.admins_changed_ms.is_some_and(is_recent);
        Ok(chat.is_established(now_ms) && !is_shared)
    }

    /// Writes or deletes a member's row, and updates the chat's succession.
    pub fn set_member(
        &self,
        kv: &mut dyn Kv,
        (chat, account): (&ChatId, &AccountId),
        member: Option<&Member>,
    ) -> Result<(), KvError> {
        self.remove_rank(kv, chat, account)?;
        match member {
            Some(member) => {
                self.members.put(kv, (chat, account), member)?;
                if !member.is_bot() {
                    self.ranks.insert(kv, (chat, rank_of(member), account))?;
                }
            }
            None => self.members.delete(kv, (chat, account))?,
        }
        self.update(kv, chat, account)
    }

    /// Updates a chat's succession after `account` closed.
    pub fn update(
        &self,
        kv: &mut dyn Kv,
        chat: &ChatId,
        account: &AccountId,
    ) -> Result<(), KvError> {
        let before = self.succession(kv, chat)?;
        if self.is_closed(kv, account)? {
            self.remove_rank(kv, chat, account)?;
        } else if before.is_none() {
            return Ok(());
        }
        let first = self.first_in_rank(kv, chat)?;
        let acting_admin = first.filter(|(rank, _)| *rank != AUDIENCE_RANK).map(|(_, id)| id);
        let next = Succession { acting_admin, is_deserted: first.is_none() };
        if before == Some(next) { Ok(()) } else { self.successions.put(kv, chat, &next) }
    }

    fn remove_rank(
        &self,
        kv: &mut dyn Kv,
        chat: &ChatId,
        account: &AccountId,
    ) -> Result<(), KvError> {
        match self.members.get(kv, (chat, account))? {
            Some(member) => self.ranks.delete(kv, (chat, rank_of(&member), account)),
            None => Ok(()),
        }
    }

    fn first_in_rank(
        &self,
        kv: &mut dyn Kv,
        chat: &ChatId,
    ) -> Result<Option<(u64, AccountId)>, KvError> {
        let mut ranks = self.ranks.under(chat);
        while let Some(((_, rank, account), _)) = ranks.next_page(kv, 1)?.pop() {
            if !self.is_closed(kv, &account)? {
                return Ok(Some((rank, account)));
            }
            // The closing of this account is in progress, and has not reached this chat.
            self.ranks.delete(kv, (chat, rank, account))?;
        }
        Ok(None)
    }
}

fn has_two_admins(ranked: &[(ChatId, u64, AccountId)]) -> bool {
    matches!(ranked, [_, (_, 0, _), ..])
}

/// Sorts admins first, and other members in the order in which they joined.
fn rank_of(member: &Member) -> u64 {
    match member.role {
        Role::Admin | Role::Creator => 0,
        Role::Member if member.is_audience => AUDIENCE_RANK,
        Role::Member => member.since.saturating_add(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_core::types::kv::MemKv;
    use std::collections::{BTreeMap, BTreeSet};

    const TABLES: ClosureTables = ClosureTables {
        members: Table::new(1, "member"),
        ranks: Table::new(4, "member-rank"),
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
                    0 => { closed.insert(id); tables.close(&mut kv, &id).unwrap(); tables.update(&mut kv, &chat, &id).unwrap() }
                    1 => { members.remove(&id); tables.set_member(&mut kv, (&chat, &id), None).unwrap() }
                    _ => {
                        let role = if event == 2 { Role::Admin } else { Role::Member };
                        let member = Member { since: u64::from(n) * 5 % 4, ..Member::new(role, 0) };
                        members.insert(id, member);
                        tables.set_member(&mut kv, (&chat, &id), Some(&member)).unwrap();
                    }
                }
                let succession = tables.succession(&kv, &chat).unwrap();
                prop_assert_eq!(succession.is_none(), closed.is_empty());
                let Some(Succession { acting_admin, .. }) = succession else { continue };
                let open = members.iter().filter(|(id, _)| !closed.contains(id));
                let admins: Vec<_> = open.clone().filter(|m| m.1.role == Role::Admin).map(|m| Some(*m.0)).collect();
                let oldest = open.min_by_key(|m| m.1.since).map(|m| *m.0);
                prop_assert!(admins.contains(&acting_admin) || (admins.is_empty() && acting_admin == oldest));
            }
        }
    }
}
