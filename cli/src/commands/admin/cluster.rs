//! `quorate cluster`: the nodes of a cluster and who leads them.

use crate::commands::Context;
use crate::commands::custodian::status::group;
use crate::commands::operator::operate;
use crate::prompt::require_consent;
use quorate_client::exit::{CommandResult, Failure};
use quorate_deployment::pki::Descriptor;
use quorate_protocol::api::operator::{
    AddClusterNode, AddNode, ChangeLeader, ClusterView, FinalizeUpgrade, GetCluster, GetTrust,
    RaiseFeatureLevel, RemoveClusterNode, RemoveNode, TransferLeader,
};
use quorate_terminal::output::remark;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum ClusterCommand {
    /// Show nodes, their versions, and raft groups
    Show {
        /// The cluster: a custodian's name, or the home's
        cluster: String,
    },
    /// Add a running node; it votes once it has caught up
    AddNode {
        /// The cluster
        cluster: String,
        /// A node id that this cluster never used
        #[arg(long)]
        node: u64,
        /// HOST:PORT of its peer plane [default: the one in the descriptor]
        #[arg(long)]
        address: Option<String>,
    },
    /// Remove a node; its id is never used again
    RemoveNode {
        /// The cluster
        cluster: String,
        /// The node to remove
        #[arg(long)]
        node: u64,
        /// Give up the chunks of large objects that only this node may have, if it does not answer
        #[arg(long)]
        skip_lost: bool,
        /// Do not ask, even if only one voter remains
        #[arg(long)]
        yes: bool,
    },
    /// Replace a node whose disk is lost or outdated with a running new node
    ///
    /// The old node is removed only after the new one has copied the data and votes.
    ReplaceNode {
        /// The cluster
        cluster: String,
        /// The node to remove; its id is never used again
        #[arg(long)]
        node: u64,
        /// The new node's id, never used before in this cluster
        #[arg(long, value_name = "NODE")]
        with: u64,
        /// HOST:PORT of the new node's peer plane [default: the one in the descriptor]
        #[arg(long)]
        address: Option<String>,
        /// Do not ask, even if only one voter remains
        #[arg(long)]
        yes: bool,
    },
    /// Restart a cluster from one node after its majority is lost permanently
    ///
    /// Run it on that node's own machine while the node is stopped. Writes that the other nodes acknowledged
    /// without it are lost.
    Recover {
        /// The node's config.toml
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Confirm that acknowledged writes may be lost
        #[arg(long)]
        i_accept_losing_acknowledged_writes: bool,
    },
    /// Allow the formats of the version that all nodes now run; this cannot be undone
    ///
    /// Until then, every node can go back to the previous version.
    FinalizeUpgrade {
        /// The cluster
        cluster: String,
    },
    /// Transfer a raft group's leadership to another voter
    TransferLeader {
        /// The cluster
        cluster: String,
        /// The raft group (a home's shard; 0 at a custodian)
        #[arg(long, default_value_t = 0)]
        group: u32,
        /// The new leader
        #[arg(long)]
        to: u64,
    },
}

pub async fn run(command: ClusterCommand, context: &Context) -> CommandResult {
    match command {
        ClusterCommand::Show { cluster } => {
            let operator = context.deployment()?.operator(&cluster)?;
            let view = operator.call(&GetCluster {}).await?;
            context.done(&view, || text(&view))
        }
        ClusterCommand::AddNode { cluster, node, address } => {
            let address = address_of(&cluster, node, address, context).await?;
            if !context.output.json {
                remark(format!(
                    "Waiting for node {node}. It must run and, at a custodian, be approved by the officers."
                ));
            }
            operate(&cluster, &AddClusterNode { body: AddNode { node, address } }, context).await
        }
        ClusterCommand::RemoveNode { cluster, node, skip_lost, yes } => {
            let view = context.deployment()?.operator(&cluster)?.call(&GetCluster {}).await?;
            confirm_removal(&view, node, None, yes)?;
            operate(&cluster, &RemoveClusterNode { body: RemoveNode { node, skip_lost } }, context)
                .await
        }
        ClusterCommand::ReplaceNode { cluster, node, with, address, yes } => {
            if with == node {
                let what = format!("node {node} cannot replace itself");
                return Err(Failure::usage(what, "give --with the id of the new node"));
            }
            let operator = context.deployment()?.operator(&cluster)?;
            let view = operator.call(&GetCluster {}).await?;
            let address = address_of(&cluster, with, address, context).await?;
            let add = AddClusterNode { body: AddNode { node: with, address } };
            confirm_removal(&view, node, Some(with), yes)?;
            // Adding fails for a node that is unreachable or not approved. It can be repeated.
            let added = operator.call(&add).await.map_err(|e| {
                let e = Failure::from(e);
                Failure { what: format!("no node was removed: {}", e.what), ..e }
            })?;
            remark(added.detail);
            operate(
                &cluster,
                &RemoveClusterNode { body: RemoveNode { node, skip_lost: false } },
                context,
            )
            .await
        }
        ClusterCommand::Recover { config, i_accept_losing_acknowledged_writes: accepted } => {
            recover(&config, accepted, context).await
        }
        ClusterCommand::FinalizeUpgrade { cluster } => {
            operate(&cluster, &RaiseFeatureLevel { body: FinalizeUpgrade {} }, context).await
        }
        ClusterCommand::TransferLeader { cluster, group, to } => {
            operate(&cluster, &ChangeLeader { body: TransferLeader { group, to } }, context).await
        }
    }
}

/// Returns `given`, or the node's address in the newest descriptor here or at the nodes.
async fn address_of(
    cluster: &str,
    node: u64,
    given: Option<String>,
    context: &Context,
) -> Result<String, Failure> {
    if let Some(address) = given {
        return Ok(address);
    }
    let deployment = context.deployment()?;
    let view = deployment.operator(cluster)?.call(&GetTrust {}).await?;
    let remote =
        view.descriptors.iter().flat_map(|d| serde_json::from_str::<Descriptor>(d.0.get()));
    let local = deployment.trust(None)?.and_then(|trust| trust.get(cluster).as_deref().cloned());
    let newest = remote.chain(local).filter(|d| d.id == cluster).max_by_key(|d| d.revision);
    newest.and_then(|d| d.endpoints.get(&node).cloned()).ok_or_else(|| {
        let next = "create it with `new-node`, and run `quorate setup push` if you gave --no-push";
        Failure::usage(format!("the descriptor of {cluster} has no node {node}"), next)
    })
}

/// Asks before the removal of `node` leaves any group with one voter.
fn confirm_removal(
    view: &ClusterView,
    node: u64,
    replacement: Option<u64>,
    yes: bool,
) -> Result<(), Failure> {
    let mut groups = view.groups.iter().filter(|group| group.voters.contains(&node));
    let alone = groups.find_map(|group| {
        let others = group.voters.iter().copied().filter(|id| *id != node);
        let left: BTreeSet<_> = others.chain(replacement).collect();
        left.first().copied().filter(|_| left.len() == 1)
    });
    let (Some(last), cluster) = (alone, &view.cluster) else { return Ok(()) };
    let risk = format!(
        "without node {node}, node {last} is the only voter of {cluster}, and its disk has the only copy of the data"
    );
    require_consent(yes, &risk)
}

#[cfg(not(feature = "embedded"))]
async fn recover(config: &Path, _accepted: bool, _context: &Context) -> CommandResult {
    let next = format!("run `quorate-node recover --config {}` instead", config.display());
    Err(Failure::usage("this build of quorate cannot open a node's disk", next))
}

#[cfg(feature = "embedded")]
async fn recover(path: &Path, accepted: bool, context: &Context) -> CommandResult {
    let config = quorate_deployment::config::Config::load(path)
        .map_err(|e| Failure::usage(e, "name the stopped node's config.toml"))?;
    let (node, cluster) = (config.node, &config.cluster);
    if !accepted {
        let what = format!(
            "node {node} of {cluster} would continue alone, and writes that the other nodes acknowledged without it would be lost"
        );
        let next = "if you are sure, repeat with --i-accept-losing-acknowledged-writes";
        return Err(Failure::usage(what, next));
    }
    let done = quorate_node::server::recover_alone(&config).await.map_err(|e| {
        let next = "stop the node first; repeating is safe";
        Failure::new(quorate_client::exit::Exit::Failed, "recover", e.to_string(), next)
    })?;
    context.done(&done, || {
        let lost: Vec<_> = done.given_up.iter().map(u64::to_string).collect();
        let lost = lost.join(", ");
        let next = quorate_node::server::after_recovery(config.role);
        format!("Node {node} continues alone, without nodes {lost}. {next}")
    })
}

fn text(view: &ClusterView) -> String {
    let cluster = &view.cluster;
    let mut out = format!("cluster {cluster}, feature level {}", view.feature_level);
    let supported = view.members.iter().map(|m| m.feature_level_max).min().flatten();
    if let Some(level) = supported.filter(|level| *level > view.feature_level) {
        out += &format!("; `quorate cluster finalize-upgrade {cluster}` raises it to {level}");
    }
    for m in &view.members {
        let (node, kind) = (m.node, if m.voter { "voter" } else { "learner" });
        out += &format!("\n  node {node} at {}: {kind}", m.address);
        out += &m.version.as_ref().map_or(", does not answer".into(), |v| format!(", version {v}"));
        if let Some(why) = &m.rolled_back {
            out += &format!(
                "\n    OUT: {why}; put back the disk that it had last, or replace it: start a new node and run \
                 `quorate cluster replace-node {cluster} --node {node} --with ID`"
            );
        }
    }
    out + &view.groups.iter().map(|g| format!("\n  {}", group(g))).collect::<String>()
}
