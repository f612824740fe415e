//! `cluster recover`: continues with one node after a majority is permanently lost.
//!
//! Runs offline and appends a single-node membership to each group's log. Writes that were
//! committed without this node are lost. The other members' ids are refused from then on, and
//! `status` always shows that a recovery took place.

use super::network::known_nodes::KnownNodes;
use super::{Command, Entry, GroupId, LeaderId, LogId, Vote};
use crate::storage::Storage;
use crate::storage::log_store::LogStore;
use crate::storage::snapshot::AppliedState;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{BasicNode, EntryPayload, Membership, RaftLogReader};
use quorate_core::types::NodeId;
use quorate_core::types::machine::Machine;
use quorate_deployment::pki::files::{self, Access};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

const NOTE_FILE: &str = "recovered.json";

/// The record of a recovery, stored in the data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// Unix time in seconds.
    pub at_s: u64,
    /// The members that were removed.
    pub given_up: BTreeSet<NodeId>,
    /// The log index at which each group resumed.
    pub groups: BTreeMap<GroupId, u64>,
    /// The groups that have lost rows in a [salvage](crate::salvage).
    #[serde(default)]
    pub salvaged: BTreeSet<GroupId>,
}

#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("group {group}: {reason}; nothing of this group was changed")]
    Group { group: GroupId, reason: String },
    #[error("group {group}: node {node} is not among the voters {members:?}; recover on a voter")]
    NoVoter { group: GroupId, node: NodeId, members: BTreeSet<NodeId> },
    #[error("{path}: {reason}")]
    Note { path: PathBuf, reason: String },
}

/// Reads the record of an earlier recovery.
pub fn note(data_dir: &Path) -> Option<Recovered> {
    let bytes = files::read(&data_dir.join(NOTE_FILE)).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// Makes `node` the only member of every group. The node must be stopped. Safe to repeat.
///
/// `salvaged` has the state of each group whose store is about to be replaced, and does not open.
/// Each group applies `command` after all entries that it has, and before any new one.
pub async fn recover(
    data_dir: &Path,
    storage: &Storage,
    groups: &[GroupId],
    salvaged: &BTreeMap<GroupId, AppliedState>,
    machine: impl Fn(GroupId) -> Arc<dyn Machine>,
    (node, address): (NodeId, &str),
    command: Option<&[u8]>,
) -> Result<Recovered, RecoverError> {
    let mut done = Recovered {
        at_s: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs()),
        given_up: note(data_dir).map(|n| n.given_up).unwrap_or_default(),
        groups: BTreeMap::new(),
        salvaged: note(data_dir).map(|n| n.salvaged).unwrap_or_default(),
    };
    done.salvaged.extend(salvaged.keys());
    for &group in groups {
        let bad = |reason: String| RecoverError::Group { group, reason };
        let applied = match salvaged.get(&group) {
            Some(applied) => applied.clone(),
            None => {
                let open = storage.group(group, machine(group)).map_err(|e| bad(e.to_string()))?;
                AppliedState { applied: open.reader.applied(), members: open.reader.members() }
            }
        };
        let log = LogStore::new(storage.wal().group(group));
        let (last, voters) = make_sole_member(log, applied, group, node, address, command).await?;
        done.groups.insert(group, last);
        done.given_up.extend(voters.into_iter().filter(|v| *v != node));
    }
    let known = KnownNodes::open(Some(data_dir))
        .map_err(|e| RecoverError::Note { path: data_dir.to_owned(), reason: e.to_string() })?;
    known.mark_removed(&done.given_up);
    let path = data_dir.join(NOTE_FILE);
    let text = serde_json::to_vec_pretty(&done).expect("numbers only");
    files::replace(&path, &text, Access::Public)
        .map_err(|e| RecoverError::Note { path, reason: e.to_string() })?;
    tracing::error!(
        node,
        given_up = ?done.given_up,
        "RECOVERED without a majority: writes committed without this node are lost"
    );
    Ok(done)
}

async fn make_sole_member(
    mut log: LogStore,
    AppliedState { applied, members }: AppliedState,
    group: GroupId,
    node: NodeId,
    address: &str,
    command: Option<&[u8]>,
) -> Result<(u64, BTreeSet<NodeId>), RecoverError> {
    let bad = |reason: String| RecoverError::Group { group, reason };
    let io = |e: std::io::Error| bad(e.to_string());
    let state = log.get_log_state().await.map_err(io)?;
    let last: Option<LogId> = state.last_log_id;
    let vote: Option<Vote> = log.read_vote().await.map_err(io)?;
    let mut voters: BTreeSet<NodeId> = members.membership().voter_ids().collect();
    // The log may contain a newer membership that has not been applied.
    let from = applied.map_or(0, |l| l.index + 1);
    if let Some(last) = last.filter(|l| l.index >= from) {
        let from = from.max(state.last_purged_log_id.map_or(0, |l| l.index + 1));
        for entry in log.try_get_log_entries(from..=last.index).await.map_err(io)? {
            if let EntryPayload::Membership(m) = entry.payload {
                voters = m.voter_ids().collect();
            }
        }
    }
    if !voters.contains(&node) {
        return Err(RecoverError::NoVoter { group, node, members: voters });
    }
    let term = 1 + vote.map_or(0, |v| v.leader_id.term).max(last.map_or(0, |l| l.leader_id.term));
    let next = last.map_or(0, |l| l.index + 1);
    let leader_id = LeaderId { term, node_id: node };
    log.save_vote(&Vote { leader_id, committed: true }).await.map_err(io)?;
    let members = Membership::new(
        vec![BTreeSet::from([node])],
        BTreeMap::from([(node, BasicNode::new(address))]),
    )
    .map_err(|e| bad(e.to_string()))?;
    // The command comes first, so that no crash leaves a sole member without it.
    let command = command.map(|bytes| EntryPayload::Normal(Command(bytes.to_vec())));
    let resumed = next + u64::from(command.is_some());
    let payloads = command.into_iter().chain([EntryPayload::Membership(members)]);
    let entry = |(index, payload)| Entry { log_id: LogId { leader_id, index }, payload };
    let entries = Vec::from_iter((next..).zip(payloads).map(entry));
    log.blocking_append(entries).await.map_err(|e| bad(e.to_string()))?;
    Ok((resumed, voters))
}
