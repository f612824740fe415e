//! Decides whether a chunk has enough copies for a promotion or a removal of a voter.
//!
//! Raft does not know the files of chunks, so a removed node could take the last copy with it. At
//! least half of the resulting voters must therefore confirm a copy, and a new voter must be among
//! them. The change names the voters for which it was checked, so that two commands cannot each
//! rely on the node that the other removes.

use quorate_core::types::NodeId;
use std::collections::BTreeSet;

/// Removes `node` if it is among `voters`, and promotes it otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterChange {
    pub voters: BTreeSet<NodeId>,
    pub node: NodeId,
    /// The operator gives up the chunks that only a silent leaving node may have.
    pub skip_lost: bool,
}

/// Why a chunk stops a change of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkObstacle {
    #[error("the new node has not confirmed a copy yet")]
    NotCopied,
    #[error("{copies} of the resulting voters confirm a copy, and {needed} must")]
    TooFew { copies: usize, needed: usize },
    #[error(
        "the leaving node does not answer, and may have the last copy; start it, or give such chunks up with `quorate cluster remove-node --skip-lost`"
    )]
    LastCopy,
}

impl VoterChange {
    /// Returns the voters before and after the change.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        &self.voters | &[self.node].into()
    }

    /// Checks one chunk. Of the nodes that `answered`, the `holders` have its file.
    ///
    /// After an allowed change, the chunk survives the loss of any minority of the voters.
    pub fn check(
        &self,
        answered: &BTreeSet<NodeId>,
        holders: &BTreeSet<NodeId>,
    ) -> Result<(), ChunkObstacle> {
        let after = &self.voters ^ &[self.node].into();
        let (copies, needed) = ((holders & &after).len(), after.len().div_ceil(2));
        let joins = after.contains(&self.node);
        let staying = &self.voters & &after;
        // A majority includes a holder. A chunk that is lost already must not stop changes for ever.
        if holders.is_empty() && 2 * (answered & &staying).len() > staying.len() {
            return match answered.contains(&self.node) || self.skip_lost {
                true => Ok(()),
                false if joins => Err(ChunkObstacle::NotCopied),
                false => Err(ChunkObstacle::LastCopy),
            };
        }
        if joins && !holders.contains(&self.node) {
            return Err(ChunkObstacle::NotCopied);
        }
        if copies < needed { Err(ChunkObstacle::TooFew { copies, needed }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subsets(of: &BTreeSet<NodeId>) -> Vec<BTreeSet<NodeId>> {
        let pick = |bits: u32| of.iter().copied().filter(|id| (bits >> id) & 1 == 1).collect();
        Vec::from_iter(BTreeSet::from_iter((0..128).map(pick)))
    }

    #[test]
    fn no_allowed_change_leaves_a_chunk_on_a_minority() {
        for (size, node) in (1..=5).flat_map(|size| [(size, size), (size, size + 1)]).skip(1) {
            let change = VoterChange { voters: (1..=size).collect(), node, skip_lost: false };
            let (all, after) = (change.nodes(), &change.voters ^ &[node].into());
            assert_eq!(change.check(&all, &all), Ok(()), "control");
            for (files, answered) in subsets(&all)
                .iter()
                .flat_map(|files| subsets(&all).into_iter().map(move |answered| (files, answered)))
            {
                let was_safe = 2 * (files & &change.voters).len() >= change.voters.len();
                let holders = files & &answered;
                if change.check(&answered, &holders).is_ok() && (was_safe || !holders.is_empty()) {
                    let is_safe = 2 * (files & &after).len() >= after.len();
                    assert!(is_safe, "{change:?} {files:?} {answered:?}");
                }
            }
        }
    }

    #[test]
    fn a_lost_chunk_stops_only_the_removal_of_a_silent_node() {
        let check = |node, answered: &[NodeId], skip_lost| {
            let change = VoterChange { voters: [1, 2, 3].into(), node, skip_lost };
            change.check(&answered.iter().copied().collect(), &BTreeSet::new())
        };
        assert_eq!([check(3, &[1, 2, 3], false), check(4, &[1, 2, 4], false)], [Ok(()); 2]);
        assert_eq!(check(3, &[1, 2], false), Err(ChunkObstacle::LastCopy));
        assert_eq!(check(3, &[1, 2], true), Ok(()));
        assert!(check(3, &[1], true).is_err(), "node 2 may have a copy");
    }
}
