//! Detects rolled-back nodes, which have lost entries or votes that they acknowledged.
//!
//! ```text
//!  leader ── every second: Acknowledged(end of each log) ──▶ all members (kept in memory)
//!  starting node ── Rejoin(its own ends) ──▶ all members ──▶ admitted or excluded
//! ```
//!
//! After a restore from backup, or with a disk that ignores fsync, a node could help to elect a
//! leader that lacks committed entries. A node with data therefore stays out of raft until a peer
//! has checked its log. If all nodes restart at once, the loss cannot be detected.
//!
//! Leaders also filter such a node's replies, which openraft would treat as a fatal storage bug.

use super::{GroupId, LeaderId, LogId};
use crate::plain::{PlainLogEnd, to_log_id, to_pos};
use crate::planted;
use parking_lot::Mutex;
use quorate_core::types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A node's last log entry in one group, and the newest leader it followed or voted for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "PlainLogEnd", into = "PlainLogEnd")]
pub struct LogEnd {
    pub log: Option<LogId>,
    pub leader: Option<LeaderId>,
}

impl From<LogEnd> for PlainLogEnd {
    fn from(end: LogEnd) -> Self {
        Self { log: end.log.map(to_pos), leader: end.leader.map(Into::into) }
    }
}

impl From<PlainLogEnd> for LogEnd {
    fn from(end: PlainLogEnd) -> Self {
        Self { log: end.log.map(to_log_id), leader: end.leader.map(Into::into) }
    }
}

pub type LogEnds = BTreeMap<GroupId, LogEnd>;

impl LogEnd {
    /// `known` covers only committed entries, because others may legitimately be replaced.
    fn lacks(&self, known: &Self) -> bool {
        self.log < known.log || self.leader < known.leader
    }
    fn grow(&mut self, other: &Self) {
        self.log = self.log.max(other.log);
        self.leader = self.leader.max(other.leader);
    }
}

/// The evidence that a node was rolled back, from the first affected group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    pub group: GroupId,
    /// What the node had acknowledged.
    pub had: LogEnd,
    /// What it has now.
    pub has: LogEnd,
}

impl fmt::Display for Rollback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = |e: &LogEnd| e.log.map_or(0, |l| l.index);
        let term = |e: &LogEnd| e.leader.map_or(0, |l| l.term);
        let (had, has, group) = (&self.had, &self.has, self.group);
        if has.log < had.log {
            let (had, has) = (index(had), index(has));
            write!(f, "it had acknowledged entry {had} of group {group} and comes back with {has}")
        } else {
            let (had, has) = (term(had), term(has));
            write!(f, "it had voted in term {had} of group {group} and comes back with term {has}")
        }
    }
}

/// Returns the instructions for the operators of a rolled-back node.
pub fn advice(cluster: &str, node: NodeId) -> String {
    format!(
        "restore its latest disk, or start a new node and run `quorate cluster replace-node \
         {cluster} --node {node} --with ID --address HOST:PORT` (docs/operations/nodes.md, a node \
         comes back with an old disk)"
    )
}

/// Whether this node takes part in raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has just started and waits for a peer to check its log.
    Asking,
    Member,
    /// Another running process counts as this node.
    Duplicate,
    RolledBack(Rollback),
}

#[derive(Debug, Default)]
struct PeerProgress {
    ends: BTreeMap<(NodeId, GroupId), LogEnd>,
    /// Mirrors openraft's replication progress during this node's latest leadership.
    matched: BTreeMap<(NodeId, GroupId), (LeaderId, Option<LogId>)>,
    rolled_back: BTreeMap<NodeId, Rollback>,
}

/// Tracks what each node has acknowledged, and this node's own standing.
#[derive(Debug)]
pub struct Acknowledged {
    cluster: String,
    own: NodeId,
    standing: Mutex<Standing>,
    known: Mutex<PeerProgress>,
}

impl Acknowledged {
    pub fn new(cluster: &str, own: NodeId, standing: Standing) -> Self {
        Self {
            cluster: cluster.into(),
            own,
            standing: Mutex::new(standing),
            known: Mutex::default(),
        }
    }

    pub fn standing(&self) -> Standing {
        *self.standing.lock()
    }

    /// Lets this node take part, unless it has been excluded.
    pub fn admit(&self) {
        let mut standing = self.standing.lock();
        if *standing == Standing::Asking {
            *standing = Standing::Member;
        }
    }

    /// Takes this process out of raft, because another one counts as this node.
    pub fn suspend(&self) {
        let mut standing = self.standing.lock();
        if matches!(*standing, Standing::Asking | Standing::Member) {
            *standing = Standing::Duplicate;
        }
    }

    /// Ends a suspension. The log is checked again: the other process may have acknowledged more.
    pub fn resume(&self) {
        let mut standing = self.standing.lock();
        if *standing == Standing::Duplicate {
            *standing = Standing::Asking;
        }
    }

    /// Excludes this node from raft until the process ends.
    pub fn exclude(&self, why: Rollback) {
        *self.standing.lock() = Standing::RolledBack(why);
        self.mark(self.own, why);
    }

    /// Returns the rolled-back nodes, possibly including this one.
    pub fn rolled_back(&self) -> BTreeMap<NodeId, Rollback> {
        self.known.lock().rolled_back.clone()
    }

    pub fn ends(&self, node: NodeId) -> LogEnds {
        let known = self.known.lock();
        let of = known.ends.range((node, 0)..=(node, GroupId::MAX));
        of.map(|((_, group), end)| (*group, *end)).collect()
    }

    /// Records a leader's report that `node` acknowledged `end`.
    pub fn learn(&self, node: NodeId, group: GroupId, end: &LogEnd) {
        let mut known = self.known.lock();
        known.ends.entry((node, group)).or_default().grow(end);
    }

    /// Compares `has` with what `node` acknowledged, and marks or clears it as rolled back.
    pub fn check_rollback(&self, node: NodeId, has: &LogEnds) -> Option<Rollback> {
        let known = self.ends(node);
        let lost = known.into_iter().find_map(|(group, had)| {
            // Skip groups that the node does not run.
            let has = *has.get(&group)?;
            has.lacks(&had).then_some(Rollback { group, had, has })
        });
        let lost = lost.filter(|_| !planted::loses_data());
        match lost {
            Some(why) => self.mark(node, why),
            None => {
                self.known.lock().rolled_back.remove(&node);
            }
        }
        lost
    }

    /// Marks `node` as rolled back, and logs it once. The chaos harness matches this text.
    pub fn mark(&self, node: NodeId, why: Rollback) {
        if self.known.lock().rolled_back.insert(node, why).is_some() {
            return;
        }
        let advice = advice(&self.cluster, node);
        if node == self.own {
            tracing::error!("CLOSED: this node lost what it had acknowledged: {why}; {advice}");
        } else {
            tracing::error!(node, "a node lost what it had acknowledged: {why}; {advice}");
        }
    }

    /// Records that `node` confirmed all entries up to `upto` to this node as `leader`.
    ///
    /// Returns the other nodes that have confirmed them before.
    pub(super) fn matched(
        &self,
        node: NodeId,
        group: GroupId,
        leader: LeaderId,
        upto: Option<LogId>,
    ) -> Vec<NodeId> {
        let mut known = self.known.lock();
        let at = known.matched.entry((node, group)).or_insert((leader, upto));
        // Like openraft, start from scratch in each new leadership.
        if at.0 != leader {
            *at = (leader, upto);
        }
        at.1 = at.1.max(upto);
        let faster = known.matched.iter().filter(|((other, of), (by, end))| {
            *other != node && *of == group && *by == leader && *end >= upto
        });
        faster.map(|((other, _), _)| *other).collect()
    }

    /// Returns the last committed entry that `node` is known to have acknowledged.
    pub(super) fn committed(&self, node: NodeId, group: GroupId) -> Option<LogId> {
        self.known.lock().ends.get(&(node, group))?.log
    }

    /// Like [`Self::committed`], with the entries that `node` confirmed to this node as `leader`.
    pub(super) fn confirmed(
        &self,
        node: NodeId,
        group: GroupId,
        leader: LeaderId,
    ) -> Option<LogId> {
        let counted = self.known.lock().matched.get(&(node, group)).copied();
        let counted = counted.filter(|(of, _)| *of == leader).and_then(|(_, upto)| upto);
        counted.max(self.committed(node, group))
    }

    /// Checks whether `node` reports a conflict `at` an entry that it has acknowledged.
    ///
    /// `earlier` is [`Self::confirmed`] from before the request was sent.
    pub(super) fn check_conflict(
        &self,
        (node, group, leader): (NodeId, GroupId, LeaderId),
        at: Option<LogId>,
        earlier: Option<LogId>,
    ) -> Option<Rollback> {
        let had = self.confirmed(node, group, leader).filter(|had| at <= Some(*had));
        // The reply does not say where its log ends, only that it is before `at`.
        let has = at.and_then(|at| {
            let before = at.index.checked_sub(1)?;
            Some(LogId { index: before, ..at })
        });
        self.refuse((node, group), had, has, at <= earlier)
    }

    /// Checks whether `node`, whose log ends at `last`, has acknowledged more.
    ///
    /// `earlier` is [`Self::committed`] from before the node wrote its message, if that is known.
    pub(super) fn check_last_entry(
        &self,
        node: NodeId,
        group: GroupId,
        last: Option<LogId>,
        earlier: Option<LogId>,
    ) -> Option<Rollback> {
        let had = self.committed(node, group).filter(|had| last < Some(*had));
        self.refuse((node, group), had, last, last < earlier)
    }

    /// Refuses a message that shows less than `had`, and marks its node if the loss `is_proven`.
    ///
    /// Otherwise the message may only be late: its node may have caught up since it wrote it.
    fn refuse(
        &self,
        (node, group): (NodeId, GroupId),
        had: Option<LogId>,
        has: Option<LogId>,
        is_proven: bool,
    ) -> Option<Rollback> {
        let end = |log| LogEnd { log, leader: None };
        let had = had.filter(|_| !planted::loses_data())?;
        let why = Rollback { group, had: end(Some(had)), has: end(has) };
        if is_proven {
            metrics::counter!("quorate_raft_answers_refused_total").increment(1);
            self.mark(node, why);
        }
        Some(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Option<LogId> {
        let leader = LeaderId { term, node_id: 1 };
        Some(openraft::LogId::new(leader, index))
    }

    fn end(term: u64, index: u64) -> LogEnd {
        LogEnd { log: at(term, index), leader: Some(LeaderId { term, node_id: 1 }) }
    }

    #[test]
    fn less_than_was_acknowledged_is_found_and_as_much_is_not() {
        let a = Acknowledged::new("ch", 1, Standing::Member);
        a.learn(2, 0, &end(3, 100));
        a.learn(2, 0, &end(3, 90));
        let shown = |e: LogEnd| LogEnds::from([(0, e)]);
        assert_eq!(a.check_rollback(2, &shown(end(3, 100))), None);
        assert_eq!(a.check_rollback(2, &shown(end(4, 101))), None);
        let lost = a.check_rollback(2, &shown(end(3, 99))).unwrap();
        assert!(lost.to_string().contains("entry 100"), "{lost}");
        assert_eq!(a.rolled_back().len(), 1);
        // The log alone is not enough: it may have forgotten whom it voted for.
        let forgot = LogEnd { log: at(3, 100), leader: Some(LeaderId { term: 2, node_id: 1 }) };
        let lost = a.check_rollback(2, &shown(forgot)).unwrap();
        assert!(lost.to_string().contains("term 3"), "{lost}");
        // The operators restored the right disk.
        assert_eq!(a.check_rollback(2, &shown(end(3, 100))), None);
        assert!(a.rolled_back().is_empty());
        // Nothing is recorded for node 3, or for a group that a node does not run.
        assert_eq!(a.check_rollback(3, &shown(LogEnd::default())), None);
        assert_eq!(a.check_rollback(2, &LogEnds::new()), None);
    }

    #[test]
    fn an_answer_that_openraft_would_die_of_is_told_from_one_that_is_behind() {
        let a = Acknowledged::new("ch", 1, Standing::Member);
        let leader = |term| LeaderId { term, node_id: 1 };
        let conflict =
            |term, at| a.check_conflict((2, 0, leader(term)), at, a.confirmed(2, 0, leader(term)));
        // A node without recorded acknowledgements never counts as rolled back.
        assert_eq!(conflict(5, at(5, 50)), None);
        a.matched(2, 0, leader(5), at(5, 50));
        a.matched(2, 0, leader(5), at(5, 40));
        assert_eq!(conflict(5, at(5, 51)), None);
        assert!(conflict(5, at(5, 50)).is_some());
        assert!(conflict(5, at(4, 7)).is_some());
        // Uncommitted entries of an earlier term may have been replaced.
        assert_eq!(conflict(6, at(5, 50)), None);
        a.matched(2, 0, leader(6), at(5, 30));
        assert_eq!(conflict(6, at(5, 40)), None);
        // Committed entries may not.
        a.learn(2, 0, &end(5, 45));
        assert!(conflict(6, at(5, 40)).is_some());
        assert!(a.check_last_entry(2, 0, at(5, 44), a.committed(2, 0)).is_some());
        assert_eq!(a.check_last_entry(2, 0, at(5, 45), a.committed(2, 0)), None);
        assert_eq!(a.check_last_entry(2, 1, None, a.committed(2, 1)), None);
    }

    #[test]
    fn a_late_message_of_a_node_that_has_caught_up_is_refused_and_accuses_nobody() {
        let (a, leader) =
            (Acknowledged::new("ch", 1, Standing::Member), LeaderId { term: 5, node_id: 1 });
        a.matched(2, 0, leader, at(5, 10));
        a.learn(2, 0, &end(5, 10));
        let (confirmed, committed) = (a.confirmed(2, 0, leader), a.committed(2, 0));
        a.matched(2, 0, leader, at(5, 50));
        a.learn(2, 0, &end(5, 50));
        assert!(a.check_conflict((2, 0, leader), at(5, 50), confirmed).is_some());
        assert!(a.check_last_entry(2, 0, at(5, 10), committed).is_some());
        assert!(a.check_last_entry(2, 0, at(5, 10), None).is_some());
        assert!(a.rolled_back().is_empty());
        // The same replies to later requests prove a loss.
        a.check_conflict((2, 0, leader), at(5, 50), a.confirmed(2, 0, leader));
        a.learn(3, 0, &end(5, 50));
        a.check_last_entry(3, 0, at(5, 10), a.committed(3, 0));
        assert_eq!(a.rolled_back().len(), 2);
    }

    #[test]
    fn only_the_later_of_two_answers_finds_a_faster_node() {
        let a = Acknowledged::new("ch", 1, Standing::Member);
        let leader = |term| LeaderId { term, node_id: 1 };
        assert!(a.matched(2, 0, leader(5), at(5, 10)).is_empty());
        assert_eq!(a.matched(3, 0, leader(5), at(5, 10)), [2]);
        assert!(a.matched(3, 0, leader(5), at(5, 11)).is_empty());
        assert!(a.matched(2, 1, leader(5), at(5, 11)).is_empty());
        assert!(a.matched(2, 0, leader(6), at(5, 11)).is_empty());
    }

    #[test]
    fn a_closed_node_stays_closed() {
        let a = Acknowledged::new("ch", 1, Standing::Asking);
        let why = Rollback { group: 0, had: end(1, 2), has: end(1, 1) };
        a.exclude(why);
        a.admit();
        assert_eq!(a.standing(), Standing::RolledBack(why));
        assert_eq!(a.rolled_back(), BTreeMap::from([(1, why)]));
    }
}
