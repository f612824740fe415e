//! The kinds of key slot that a cluster allows, and the slots that its new nodes get.
//!
//! The allowed kinds are in the descriptor and not in raft, because a node makes its first slot
//! before raft runs. The list only grows: a disk from the time of a key file has keys that are
//! still in use, so a shorter list would hide that risk.
//!
//! A new node brings no kind that its peers lack. So the identity key alone cannot put a
//! custodian's keys under a key file. These checks prevent mistakes; they do not stop somebody who
//! controls a running node.

use super::slot::{SlotError, SlotKind, SlotPublic};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use strum::VariantArray;

/// The kinds of slot in a descriptor. New nodes are configured for the first one.
///
/// Nothing is weaker than a key file, so a list with it allows every kind. So does an empty list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<SlotKind>")]
pub struct AllowedSlots(Vec<SlotKind>);

impl From<Vec<SlotKind>> for AllowedSlots {
    fn from(mut kinds: Vec<SlotKind>) -> Self {
        let mut seen = BTreeSet::new();
        kinds.retain(|kind| seen.insert(*kind));
        Self(kinds)
    }
}

impl AllowedSlots {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns at least one kind.
    pub fn kinds(&self) -> &[SlotKind] {
        if self.is_empty() { &[SlotKind::KeyFile] } else { &self.0 }
    }

    pub fn allows(&self, kind: SlotKind) -> bool {
        self.kinds().contains(&kind) || self.kinds().contains(&SlotKind::KeyFile)
    }

    /// Returns whether it allows everything that `older` allows.
    pub fn includes(&self, older: &Self) -> bool {
        SlotKind::VARIANTS.iter().all(|kind| self.allows(*kind) || !older.allows(*kind))
    }

    /// Returns a list that begins with `kinds`, and keeps all present ones.
    pub fn with_first(&self, kinds: &[SlotKind]) -> Self {
        [kinds, self.kinds()].concat().into()
    }

    pub fn check(&self, slot: &SlotPublic) -> Result<(), SlotError> {
        match slot.provider.kind() {
            kind if self.allows(kind) => Ok(()),
            kind => Err(SlotError::Forbidden { slot: slot.name.clone(), kind }),
        }
    }
}

impl SlotPublic {
    /// Returns whether it is one of `slots`, or a node's own slot of a kind that they have.
    pub fn fits(&self, slots: &[SlotPublic]) -> bool {
        let kind = self.provider.kind();
        slots.iter().any(|other| other == self || kind.is_own() && other.provider.kind() == kind)
    }
}

/// Returns the slots of a joining node: its peer's that people open, and its own other ones.
///
/// An own slot that does not fit is refused. Dropping it would hide that the node's keys were
/// made under it.
pub fn slots_after_joining(
    own: &[SlotPublic],
    of_peer: &[SlotPublic],
) -> Result<Vec<SlotPublic>, SlotError> {
    let kept = own.iter().filter(|slot| slot.provider.kind().is_own());
    let taken = of_peer.iter().filter(|slot| !slot.provider.kind().is_own());
    let all = Vec::from_iter(kept.chain(taken).cloned());
    if all.is_empty() || !all.iter().all(|slot| slot.fits(of_peer)) {
        let kinds = |slots: &[SlotPublic]| {
            Vec::from_iter(slots.iter().map(|slot| slot.provider.as_str())).join(", ")
        };
        return Err(SlotError::OtherKinds { own: kinds(own), of_peer: kinds(of_peer) });
    }
    Ok(all)
}

/// What the nodes of a cluster compare, to find one that missed a change of slots.
///
/// It leaves out tokens and commands, because a cluster may have those on only some machines.
#[derive(Debug, Serialize, Deserialize)]
pub struct SlotSummary {
    is_changed: bool,
    has_key_file: bool,
    /// Only fingerprints, because a whole slot allows guessing its passphrase.
    of_people: BTreeSet<[u8; 32]>,
}

impl SlotSummary {
    /// `generation` is 1 for a node's first slot.
    pub fn new(slots: &[SlotPublic], generation: u32) -> Self {
        let of_people = slots.iter().filter(|slot| !slot.provider.kind().is_own());
        Self {
            is_changed: generation > 1,
            has_key_file: slots.iter().any(|slot| slot.provider.kind() == SlotKind::KeyFile),
            of_people: of_people.map(|slot| slot.fingerprint().0).collect(),
        }
    }

    /// Founding nodes agree until the first change, although each made its own slot.
    pub fn agrees_with(&self, other: &Self) -> bool {
        let is_same = self.has_key_file == other.has_key_file && self.of_people == other.of_people;
        is_same || !(self.is_changed || other.is_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unlock::{PassphraseParams, Provider};
    use quorate_core::crypto::seal::RecipientPublic;

    fn subsets<T: Clone>(all: &[T]) -> Vec<Vec<T>> {
        let subset = |bits: u32| (0..all.len()).filter(move |i| (bits >> i) & 1 == 1);
        (0..1 << all.len()).map(|bits| subset(bits).map(|i| all[i].clone()).collect()).collect()
    }

    /// Returns a key file's slot, a command's and a passphrase's.
    fn slots(node: u8) -> [SlotPublic; 3] {
        let params = PassphraseParams { salt: [node; 16], memory_kib: 0, passes: 0, lanes: 0 };
        [Provider::KeyFile, Provider::Command(vec![node]), Provider::Passphrase(params)].map(
            |provider| SlotPublic {
                name: provider.as_str().parse().unwrap(),
                provider,
                public: RecipientPublic(vec![node]),
            },
        )
    }

    #[test]
    fn no_later_list_hides_a_key_file() {
        let lists = Vec::from_iter(subsets(SlotKind::VARIANTS).into_iter().map(AllowedSlots::from));
        for (old, new) in lists.iter().flat_map(|old| lists.iter().map(move |new| (old, new))) {
            let hides = old.allows(SlotKind::KeyFile) && !new.allows(SlotKind::KeyFile);
            assert!(!(hides && new.includes(old)));
            let both = old.with_first(new.kinds());
            assert!(both.includes(old) && both.includes(new) && both.0[0] == new.kinds()[0]);
        }
        let only: AllowedSlots = serde_json::from_str(r#"["command", "command"]"#).unwrap();
        assert_eq!(serde_json::to_string(&only).unwrap(), r#"["command"]"#);
        assert_eq!(slots(1).map(|slot| only.check(&slot).is_ok()), [false, true, false]);
    }

    #[test]
    fn nodes_disagree_after_a_missed_passphrase_or_a_missed_removal_of_the_key_file() {
        let (own, mut other, of) = (slots(1), slots(2), SlotSummary::new);
        assert!(of(&own[2..], 1).agrees_with(&of(&other[2..], 1)));
        for (here, there) in [(1, 2), (2, 1), (2, 2)] {
            assert!(!of(&own, here).agrees_with(&of(&other, there)));
        }
        other[2] = own[2].clone();
        assert!(of(&own, 2).agrees_with(&of(&other, 5)));
        assert!(!of(&own[1..], 3).agrees_with(&of(&other, 2)));
    }

    #[test]
    fn a_joining_node_brings_no_passphrase_and_no_new_kind() {
        let (new, old, mut accepted) = (slots(1), slots(2), 0);
        for own in subsets(&new) {
            for of_peer in subsets(&old) {
                let Ok(after) = slots_after_joining(&own, &of_peer) else { continue };
                accepted += 1;
                for kind in 0..2 {
                    assert!(!own.contains(&new[kind]) || of_peer.contains(&old[kind]));
                    assert_eq!(after.contains(&new[kind]), own.contains(&new[kind]));
                }
                assert!(!after.is_empty() && !after.contains(&new[2]));
                assert_eq!(after.contains(&old[2]), of_peer.contains(&old[2]));
                assert_eq!(slots_after_joining(&after, &of_peer).as_ref(), Ok(&after));
            }
        }
        assert_eq!(accepted, 28);
    }
}
