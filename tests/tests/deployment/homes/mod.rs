//! Deployments with several homes over the same custodians.

mod accounts;
mod attacks;
mod audits;
mod false_claims;
mod moves;
mod orders;
mod restores;
mod setup;
mod users;

use crate::world::{self, SECOND_HOME};
use quorate_node::embedded::topology::Topology;

/// Builds two homes and three custodians (2 of 3), with one node each.
pub fn topology(options: &str) -> Topology {
    let mut topology = world::topology(1, [1, 1, 1], options);
    topology.add_home(SECOND_HOME);
    topology
}
