//! Decides which holders of a node certificate count as nodes of this custodian.
//!
//! Each node pins one [`NodeKey`] for each peer. Before the first share, it pins the first key that
//! it sees. Then it is *strict*, and pins only keys that officers approved, or that a pinned peer
//! has endorsed.
//!
//! Operators issue certificates alone, so a certificate cannot stand for the officers' consent. The
//! pins are in a file and not in the replicated state, because the peers write that state. A node
//! carries its own endorsements, so a node that was down accepts a new leader even if no endorser
//! runs.
//!
//! A new node has no state, and must believe whoever reaches it first. It becomes strict when it
//! meets a node that knows of a share. The others accept it only after that, and only if all its
//! pins are theirs, too.

use quorate_core::crypto::node_key::{NodeClaim, NodeKey, NodePublic};
use quorate_core::types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Limits what holders of certificates can add before a node is strict.
const FIRST_USE_PINS_MAX: usize = 64;

/// What a node knows about the keys of its peers. It must survive a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeers {
    /// Set for good once this node, or a pinned peer, has seen a share.
    is_strict: bool,
    /// A pin never changes or ends, so the list names everybody who could have written the state.
    pinned: BTreeMap<NodeId, NodePublic>,
    /// Removed nodes. They get no new pin, and their endorsements do not count.
    pub removed: BTreeSet<NodeId>,
    /// The peers' endorsements of this node.
    endorsements: BTreeMap<NodeId, Vec<u8>>,
}

/// What each end of a new connection sends.
#[derive(Clone, Serialize, Deserialize)]
pub struct NodeIntroduction {
    pub public: NodePublic,
    /// The signature of [`NodeClaim::Session`].
    proof: Vec<u8>,
    /// The sender's endorsement of the receiver.
    endorsement: Option<Vec<u8>>,
    known: KnownPeers,
}

/// What the receiver's own state says about a peer that it has not pinned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerStanding {
    Unknown,
    /// The peer may be pinned on first use, unless the receiver is strict.
    Expected,
    /// The officers have approved its keys.
    Approved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    #[error("has not proved its node key")]
    Unproven,
    #[error("has another node key than before; if it lost `data/`, replace it under a new id")]
    OtherKey,
    #[error("was removed from the cluster; node ids are never reused")]
    Removed,
    #[error("needs the officers' approval")]
    Unapproved,
    #[error("has not met this cluster before; it is accepted at the next attempt")]
    NotStrict,
    #[error(
        "has accepted an unknown key as node {0}, which may have changed its state; empty its `data/`, start it again, and approve its new key"
    )]
    TrustsStranger(NodeId),
}

impl KnownPeers {
    /// Introduces this node to `to`, on the connection with this channel binding.
    pub fn introduce(&self, key: &NodeKey, to: NodeId, binding: &[u8; 32]) -> NodeIntroduction {
        let endorse = |public| key.sign(NodeClaim::Endorsement(to, public));
        NodeIntroduction {
            public: key.public(),
            proof: key.sign(NodeClaim::Session(binding)),
            endorsement: self.pinned.get(&to).map(endorse),
            known: self.clone(),
        }
    }

    /// Decides about node `from`. Its connection may be used once the new value is stored.
    pub fn admit(
        &mut self,
        own: (NodeId, NodePublic),
        (from, peer): (NodeId, &NodeIntroduction),
        binding: &[u8; 32],
        standing: PeerStanding,
    ) -> Result<(), PeerRefusal> {
        if !peer.public.has_signed(NodeClaim::Session(binding), &peer.proof) {
            return Err(PeerRefusal::Unproven);
        }
        match self.key_of(own, from) {
            Some(pinned) if pinned != peer.public => return Err(PeerRefusal::OtherKey),
            // Raft tells a removed node why it is refused.
            Some(_) if from == own.0 || self.removed.contains(&from) => return Ok(()),
            Some(_) => {}
            None => self.check_new(own, (from, peer), standing)?,
        }
        self.pinned.insert(from, peer.public);
        self.is_strict |= peer.known.is_strict;
        self.removed.extend(&peer.known.removed);
        let claim = NodeClaim::Endorsement(own.0, &own.1);
        let endorsement = peer.endorsement.clone().filter(|e| peer.public.has_signed(claim, e));
        self.endorsements.extend(endorsement.map(|signature| (from, signature)));
        Ok(())
    }

    pub fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Ends pinning on first use, for good.
    pub fn set_strict(&mut self) {
        self.is_strict = true;
    }

    /// Returns whether `node` has a pin.
    pub fn has_pinned(&self, node: NodeId) -> bool {
        self.pinned.contains_key(&node)
    }

    fn key_of(&self, own: (NodeId, NodePublic), node: NodeId) -> Option<NodePublic> {
        if node == own.0 { Some(own.1) } else { self.pinned.get(&node).copied() }
    }

    fn check_new(
        &self,
        own: (NodeId, NodePublic),
        (from, peer): (NodeId, &NodeIntroduction),
        standing: PeerStanding,
    ) -> Result<(), PeerRefusal> {
        if self.removed.contains(&from) {
            return Err(PeerRefusal::Removed);
        }
        let claim = NodeClaim::Endorsement(from, &peer.public);
        let is_endorsed = peer.known.endorsements.iter().any(|(signer, signature)| {
            let key = self.key_of(own, *signer).filter(|_| !self.removed.contains(signer));
            key.is_some_and(|key| key.has_signed(claim, signature))
        });
        let is_first_use = !self.is_strict
            && standing != PeerStanding::Unknown
            && self.pinned.len() < FIRST_USE_PINS_MAX;
        if is_endorsed || is_first_use {
            return Ok(());
        }
        if standing != PeerStanding::Approved {
            return Err(PeerRefusal::Unapproved);
        }
        // A new node accepts its first peers unchecked. So check them here, once it has stopped.
        let mut pins = peer.known.pinned.iter();
        match pins.find(|(node, public)| self.key_of(own, **node) != Some(**public)) {
            Some((stranger, _)) => Err(PeerRefusal::TrustsStranger(*stranger)),
            None if peer.known.is_strict => Ok(()),
            None => Err(PeerRefusal::NotStrict),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PeerRefusal::*;
    use super::PeerStanding::*;
    use super::*;
    use quorate_core::crypto::seal::RecipientKey;
    use quorate_core::types::Secret;

    const SESSION: [u8; 32] = [7; 32];

    struct Node {
        id: NodeId,
        key: NodeKey,
        known: KnownPeers,
    }

    fn node(id: NodeId, seed: u8) -> Node {
        let key = NodeKey::of(&RecipientKey::from_seed(&Secret::take(&mut [seed; 32])));
        Node { id, key, known: KnownPeers::default() }
    }

    impl Node {
        fn admit(&mut self, peer: &Node, standing: PeerStanding) -> Result<(), PeerRefusal> {
            let introduction = peer.known.introduce(&peer.key, self.id, &SESSION);
            let own = (self.id, self.key.public());
            self.known.admit(own, (peer.id, &introduction), &SESSION, standing)
        }
    }

    /// Lets `member` admit `new`, and gives each the other's endorsement.
    fn join(member: &mut Node, new: &mut Node, standing: PeerStanding) {
        new.admit(member, Expected).unwrap();
        member.admit(new, standing).unwrap();
        new.admit(member, Unknown).unwrap();
    }

    /// Two nodes that met before the first share.
    fn cluster() -> (Node, Node) {
        let (mut one, mut two) = (node(1, 1), node(2, 2));
        join(&mut one, &mut two, Expected);
        (one.known.is_strict, two.known.is_strict) = (true, true);
        (one, two)
    }

    #[test]
    fn a_strict_node_accepts_no_key_on_first_use() {
        let (mut one, two) = cluster();
        assert_eq!(one.admit(&node(3, 3), Expected), Err(Unapproved));
        for id in [1, 2] {
            assert_eq!(one.admit(&node(id, 9), Approved), Err(OtherKey));
        }
        assert_eq!(node(5, 5).admit(&node(3, 3), Unknown), Err(Unapproved));
        assert_eq!(one.admit(&two, Unknown), Ok(()));
    }

    #[test]
    fn an_introduction_counts_only_in_its_session() {
        let (mut one, two) = cluster();
        let relayed = two.known.introduce(&two.key, 1, &[8; 32]);
        let own = (1, one.key.public());
        assert_eq!(one.known.admit(own, (2, &relayed), &SESSION, Approved), Err(Unproven));
    }

    #[test]
    fn a_node_that_was_down_accepts_a_new_one_without_its_endorser() {
        let ((mut one, mut down), mut new) = (cluster(), node(3, 3));
        join(&mut one, &mut new, Approved);
        let thief = Node { known: new.known.clone(), ..node(3, 9) };
        assert_eq!(down.admit(&thief, Unknown), Err(Unapproved));
        assert_eq!(down.admit(&new, Unknown), Ok(()));
        assert_eq!(new.admit(&down, Unknown), Ok(()));
    }

    #[test]
    fn an_approved_node_is_refused_if_a_stranger_reached_it_first() {
        let ((mut one, _), mut new) = (cluster(), node(3, 3));
        assert_eq!(one.admit(&new, Approved), Err(NotStrict));
        new.admit(&node(2, 9), Expected).unwrap();
        new.admit(&one, Expected).unwrap();
        assert_eq!(one.admit(&new, Approved), Err(TrustsStranger(2)));
        assert_eq!(new.admit(&node(4, 9), Expected), Err(Unapproved), "it has become strict");
    }

    #[test]
    fn the_disk_of_a_removed_node_lets_nobody_in() {
        let ((mut one, mut removed), mut new) = (cluster(), node(3, 3));
        one.known.removed.insert(2);
        join(&mut one, &mut new, Approved);
        assert_eq!(new.admit(&removed, Unknown), Err(Removed));
        let mut accomplice = node(4, 9);
        join(&mut removed, &mut accomplice, Approved);
        assert_eq!(one.admit(&accomplice, Unknown), Err(Unapproved));
    }
}
