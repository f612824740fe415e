//! Tells the other nodes which processes run, and finds nodes that moved.
//!
//! An address is only a hint, because a node proves its id with its certificate. If a node cannot
//! be reached, all addresses known for it are tried in turn. This needs no leader, so it also works
//! after a whole cluster has moved.

use super::protocol::RequestError;
use super::router::Router;
use super::service::{Groups, other_members};
use crate::wal::Fatal;
use quorate_core::types::NodeId;
use quorate_net::peer::CallError;
use quorate_platform::join_few;
use std::collections::BTreeMap;
use std::time::Duration;

const ROUND: Duration = Duration::from_secs(1);
/// Long enough for a slow connection, and for the pause after a failed one.
const ROUNDS_PER_ADDRESS: usize = 3;

/// The addresses in the configuration and in the descriptor.
pub type AddressLists = [BTreeMap<NodeId, String>; 2];

/// Runs until the cluster stops. Calls `duplicate` if another process counts as this node.
pub async fn run(groups: Groups, router: Router, lists: AddressLists, duplicate: Fatal) {
    let mut failures: BTreeMap<NodeId, usize> = BTreeMap::new();
    loop {
        let next_round = tokio::time::sleep(ROUND);
        let others = other_members(&groups);
        let answers = join_few(others.iter().map(|(node, address)| {
            router.set_default_address(*node, address);
            router.exchange_presence(*node, ROUND)
        }));
        for ((node, joined_at), answer) in others.iter().zip(answers.await) {
            let failures = failures.entry(*node).or_default();
            // Either nothing listens there, or the wrong process does.
            let missed = matches!(
                answer,
                Err(RequestError::Call(CallError::NotSent(_)) | RequestError::Answer(_))
            );
            let addresses =
                if missed { candidates(&router, *node, &lists, joined_at) } else { Vec::new() };
            if addresses.is_empty() {
                *failures = 0;
                continue;
            }
            router.set_address(*node, &addresses[*failures / ROUNDS_PER_ADDRESS % addresses.len()]);
            *failures += 1;
        }
        if let Some(conflict) = router.processes.lost_conflict() {
            duplicate.report(&conflict.to_string());
        }
        next_round.await;
    }
}

/// Returns the addresses to try for `node`, the most likely first.
fn candidates(router: &Router, node: NodeId, lists: &AddressLists, joined_at: &str) -> Vec<String> {
    let reported = match router.processes.current(node) {
        Some(process) => {
            let listen = Some(process.listen).filter(|at| !at.ip().is_unspecified());
            [process.address, listen.map(|at| at.to_string())]
        }
        None if router.processes.history(node).is_empty() => [None, None],
        // The node has stopped. It reports its address when it starts again.
        None => return Vec::new(),
    };
    let listed = lists.iter().map(|list| list.get(&node).cloned());
    let listed = [router.updated_address(node)].into_iter().chain(listed);
    let mut distinct = Vec::new();
    for address in reported.into_iter().chain(listed).flatten().chain([joined_at.to_owned()]) {
        if !distinct.contains(&address) {
            distinct.push(address);
        }
    }
    distinct
}
