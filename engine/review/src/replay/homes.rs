//! What a custodian's log says about homes: their history, their shares and their chats.

use super::disclosed_fields::DisclosedFields;
use super::{Dated, Replay, ReplayedLogs, Share};
use crate::finding::{Code, Findings};
use quorate_core::types::{ChatId, HomeId, KeyId, WallMs};
use quorate_log::{Entry, Event};
use quorate_protocol::erasure::ERASE_DELAY_MS;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A custodian's record of an entry in a home's register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RegisterRecord {
    pub(crate) home: HomeId,
    pub(crate) number: u64,
    pub(crate) hash: [u8; 32],
    /// The hash of the summary, if the entry is a disclosure of metadata.
    pub(crate) disclosure: Option<[u8; 32]>,
    /// Index in the custodian's log.
    pub(crate) entry: u64,
    pub(crate) time_ms: WallMs,
}

pub(crate) struct DestroyedShare<'a> {
    pub(crate) key: KeyId,
    pub(crate) home: Option<&'a HomeId>,
    /// The entry that destroyed it.
    pub(crate) entry: u64,
    pub(crate) stored_ms: WallMs,
    /// When the home asked for its erasure.
    pub(crate) asked_ms: WallMs,
}

/// A step of a takeover that a custodian accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TakeoverRecord {
    pub(crate) home: HomeId,
    pub(crate) number: u64,
    pub(crate) is_confirmed: bool,
    pub(crate) entry: u64,
    pub(crate) time_ms: WallMs,
}

/// The home of each chat by one log, and the homes that its shares came from or went to.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ChatHomes {
    /// The home that a chat's genesis names, and the entry of that genesis.
    named: BTreeMap<ChatId, (HomeId, u64)>,
    /// The first entry that stored a share of a chat for a home.
    stored: BTreeMap<(ChatId, u16), Dated>,
    /// The first entry that released one to a home.
    released: BTreeMap<(ChatId, u16), Dated>,
}

impl ChatHomes {
    pub(super) fn forget_before(&mut self, kept: u64) {
        self.named.retain(|_, (_, entry)| *entry >= kept);
        self.stored.retain(|_, (entry, _)| *entry >= kept);
        self.released.retain(|_, (entry, _)| *entry >= kept);
    }

    /// Applies an accepted statement. The entry of a chat's genesis has the home that it names.
    pub(super) fn statement(&mut self, entry: &Entry, fields: &DisclosedFields) {
        let is_genesis = matches!(&entry.event, Event::ChatStatement(link) if link.number == 0);
        let Some((home, chat)) = entry.home.as_ref().zip(fields.chat(0)) else { return };
        if is_genesis && !self.named.contains_key(&chat) {
            self.named.insert(chat, (home.clone(), entry.index));
            // Until now, the custodian could not know the chat's home.
            let earlier = self.stored.range((chat, 0)..=(chat, u16::MAX)).map(|(key, _)| *key);
            for key in Vec::from_iter(earlier) {
                self.stored.remove(&key);
            }
        }
    }

    /// Counts a share only after the chat's genesis, which a pruned log may have had.
    pub(super) fn stored(&mut self, entry: &Entry, chat: ChatId, home: u16, is_pruned: bool) {
        if is_pruned || self.named.contains_key(&chat) {
            self.stored.entry((chat, home)).or_insert((entry.index, entry.time_ms));
        }
    }

    pub(super) fn released(&mut self, entry: &Entry, chat: ChatId, home: u16) {
        self.released.entry((chat, home)).or_insert((entry.index, entry.time_ms));
    }
}

impl Replay {
    pub(super) fn index_of(&self, home: &HomeId) -> Option<u16> {
        self.homes.iter().position(|known| known == home).and_then(|at| at.try_into().ok())
    }

    pub(super) fn home_at(&self, index: u16) -> Option<&HomeId> {
        self.homes.get(usize::from(index))
    }

    pub(crate) fn home_of(&self, share: &Share) -> Option<&HomeId> {
        self.home_at(share.home)
    }

    /// Returns the share of a key, if `home` stored it. Another home can choose the same key id.
    pub(crate) fn share_of(&self, home: &HomeId, key: &KeyId) -> Option<&Share> {
        self.shares.get(key).map(Box::as_ref).filter(|share| self.home_of(share) == Some(home))
    }

    pub(crate) fn shares_of(&self, home: &HomeId) -> impl Iterator<Item = (&KeyId, &Share)> {
        let index = self.index_of(home);
        let all = self.shares.iter().map(|(key, share)| (key, share.as_ref()));
        all.filter(move |(_, share)| Some(share.home) == index)
    }

    /// Lists the homes that this custodian has served. A refused request does not count.
    pub(crate) fn served_homes(&self) -> BTreeSet<&HomeId> {
        let indexes = self.shares.values().map(|share| share.home);
        let indexes = BTreeSet::from_iter(indexes.chain(self.last_releases.keys().copied()));
        let with_shares = indexes.into_iter().filter_map(|index| self.home_at(index));
        with_shares.chain(self.registers.iter().map(|record| &record.home)).collect()
    }

    /// Returns when a share was last released to `home`.
    pub(crate) fn last_release_ms(&self, home: &HomeId) -> Option<WallMs> {
        self.last_releases.get(&self.index_of(home)?).copied()
    }

    /// Lists the shares that were destroyed although no share of a new key arrived.
    pub(crate) fn destroyed_without_successor(&self) -> impl Iterator<Item = DestroyedShare<'_>> {
        self.shares.iter().filter(|(_, share)| share.lacks_successor).filter_map(|(key, share)| {
            let asked_ms = share.due_ms?.saturating_sub(ERASE_DELAY_MS);
            let (home, entry) = (self.home_of(share), share.destroyed?);
            Some(DestroyedShare { key: *key, home, entry, stored_ms: share.stored_ms, asked_ms })
        })
    }
}

/// Returns a chat's home as most logs state it. One other log is not enough to contradict `own`.
fn home_of_chat<'a>(chat: &ChatId, own: &'a Replay, logs: &ReplayedLogs<'a>) -> Option<&'a HomeId> {
    let stated = own.chat_homes.named.get(chat).map(|(home, _)| home);
    let mut votes = BTreeMap::<&HomeId, usize>::new();
    for (home, _) in logs.values().filter_map(|&(log, _)| log.chat_homes.named.get(chat)) {
        *votes.entry(home).or_default() += 1;
    }
    votes.retain(|home, count| *count > 1 || Some(*home) == stated);
    let best =
        votes.into_iter().min_by_key(|(home, count)| (Reverse(*count), Some(*home) != stated));
    best.map(|(home, _)| home)
}

/// Finds shares that were stored for, or released to, a home that is not the chat's.
pub(crate) fn find_wrong_homes(logs: &ReplayedLogs<'_>, found: &mut Findings) {
    for (custodian, &(log, _)) in logs {
        let ChatHomes { stored, released, .. } = &log.chat_homes;
        for (served, action) in [(stored, "stored a share from"), (released, "released a share to")]
        {
            for ((chat, index), entry) in served {
                let homes = log.home_at(*index).zip(home_of_chat(chat, log, logs));
                if let Some((other, own)) = homes.filter(|(other, own)| other != own) {
                    let what = format!(
                        "it {action} home {other}, but the chat's genesis names home {own}"
                    );
                    found.add_at(Code::WrongHome, custodian.as_str(), *entry, what);
                }
            }
        }
    }
}
