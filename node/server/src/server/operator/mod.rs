//! The routes of the operator plane. `quorate_http::operator` authenticates the caller.
//!
//! A node answers the routes of the other role with the problem `not_here`.

mod cluster;
mod custodian;
mod handler;
mod home;
mod status;
#[cfg(test)]
mod tests;

use super::state::NodeState;
use axum::Router;
use axum::routing::{get, post};
use std::sync::Arc;

pub(super) fn routes(node: Arc<NodeState>) -> Router {
    Router::new()
        .route("/v1/status", get(status::node_status))
        .route("/v1/cluster", get(status::cluster_status))
        .route("/v1/cluster/add-node", post(cluster::add_node))
        .route("/v1/cluster/remove-node", post(cluster::remove_node))
        .route("/v1/cluster/finalize-upgrade", post(cluster::finalize_upgrade))
        .route("/v1/cluster/transfer-leader", post(cluster::transfer_leader))
        .route("/v1/trust", post(cluster::install_trust))
        .merge(custodian::routes())
        .merge(home::routes())
        .with_state(node)
}
