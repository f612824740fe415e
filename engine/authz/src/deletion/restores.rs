//! Tells which message ids of a deletion statement mean the same messages in a restored chat.
//!
//! A restored home uses the ids after its backup again. So each chat lists the restores that it has
//! been through, and a statement names that list. Two lists differ from the first id at which their
//! clusters parted, like timelines in PostgreSQL.
//!
//! A restored home cannot skip the lost ids instead, because it does not know how many the lost
//! home gave out. Naming each message's hash would make a client read every message of a range that
//! it deletes.

use quorate_core::types::bound::AtMost;
use quorate_core::types::{MessageId, WallMs};
use serde::{Deserialize, Serialize};

pub const RESTORES_MAX: usize = 16;

/// The time of each restore of a chat, with the first message id that was given after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Restores(#[serde(with = "AtMost::<RESTORES_MAX>")] pub Vec<(WallMs, MessageId)>);

impl Restores {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether [`Self::shared_below`] may be too low, because restores were merged.
    pub fn is_full(&self) -> bool {
        self.0.len() >= RESTORES_MAX
    }

    /// Adds a restore after which ids begin at `next`.
    ///
    /// It replaces the last one if no message came in between, or if the list is full.
    pub fn push(&mut self, at_ms: WallMs, next: MessageId) {
        let is_full = self.is_full();
        match self.0.last_mut() {
            Some((last_ms, first)) if *first == next || is_full => *last_ms = at_ms,
            _ => self.0.push((at_ms, next)),
        }
    }

    /// Returns the first id that can mean different messages under the two lists.
    pub fn shared_below(&self, other: &Self) -> MessageId {
        let shared = self.0.iter().zip(&other.0).take_while(|(a, b)| a == b).count();
        let parted = [self, other].into_iter().filter_map(|list| list.0.get(shared));
        parted.map(|(_, first)| *first).min().unwrap_or(MessageId::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup: the chat's list, and the cluster that wrote each message.
    type Backup = (Restores, Vec<WallMs>);

    /// Restores each backup in turn, and backs the new cluster up before and after a write.
    fn restore_any(backups: &mut Vec<Backup>, restores_left: u64) {
        if restores_left == 0 {
            for (signed, restored) in
                backups.iter().flat_map(|a| backups.iter().map(move |b| (a, b)))
            {
                let below = signed.0.shared_below(&restored.0);
                for (id, (meant, found)) in (0..).zip(signed.1.iter().zip(&restored.1)) {
                    assert_eq!(id < below, meant == found, "{id}: {signed:?}, {restored:?}");
                }
            }
            return;
        }
        for at in 0..backups.len() {
            let (mut list, mut messages) = backups[at].clone();
            list.push(restores_left, messages.len() as u64);
            backups.push((list.clone(), messages.clone()));
            messages.push(restores_left);
            backups.push((list, messages));
            restore_any(backups, restores_left - 1);
            backups.truncate(backups.len() - 2);
        }
    }

    #[test]
    fn after_any_four_restores_exactly_the_same_messages_are_shared() {
        let first = |messages| (Restores::default(), vec![0; messages]);
        restore_any(&mut vec![first(1), first(2), first(3)], 4);
    }

    #[test]
    fn a_full_list_shares_too_little_and_never_too_much() {
        let mut list = Restores((1..=RESTORES_MAX as u64).map(|n| (n, 10 * n)).collect());
        let before = list.clone();
        list.push(99, 500);
        assert_eq!((list.0.len(), list.shared_below(&before)), (RESTORES_MAX, 160));
    }
}
