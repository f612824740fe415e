//! `quorate home|custodian revoke-node`: makes all companies refuse a node's certificate.

use crate::commands::entity::{open, outdated_copies, warn_skipped};
use crate::commands::{Context, setup};
use crate::prompt;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::NodeId;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Entity;
use quorate_platform::join_few;
use quorate_protocol::api::operator::GetCluster;
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct RevokeNodeArgs {
    /// This company's own directory; its root keys are needed
    dir: PathBuf,
    /// The node; its id is never used again
    #[arg(long, value_name = "ID")]
    node: NodeId,
    /// Revoke it even if it is still a member, for example after a theft
    #[arg(long)]
    yes: bool,
    /// Only sign the revocation; `quorate setup push` sends it later
    #[arg(long)]
    no_push: bool,
}

pub async fn run(role: ClusterRole, args: RevokeNodeArgs, context: &Context) -> CommandResult {
    let RevokeNodeArgs { dir, node, yes, no_push } = args;
    let mut entity = open(role, &dir)?;
    let (own, name) = (&entity.descriptor, entity.descriptor.id.clone());
    if !own.removed_nodes.contains(&node) {
        if !own.endpoints.contains_key(&node) {
            let all: Vec<_> = own.endpoints.keys().map(u64::to_string).collect();
            let next = format!("name one of its nodes: {}", all.join(", "));
            return Err(Failure::usage(format!("{name} has no node {node}"), next));
        }
        if own.endpoints.len() == 1 {
            let next = format!("first add another one with `quorate {role} new-node`");
            return Err(Failure::usage(format!("node {node} is the only node of {name}"), next));
        }
        if !yes {
            confirm_if_member(&entity, node).await?;
        }
    }
    let again = "remove the cause, and run the command again";
    let revoked = entity.revoke_node(node);
    let skipped = revoked.map_err(|e| Failure::new(Exit::Failed, "entity", e, again))?;
    warn_skipped(&skipped, "run this command again");
    // First, so that the revoked node is not the only one that gets the revocation.
    setup::write_client_file(&entity)?;
    let pushed = if no_push { Vec::new() } else { setup::push_bundle(&dir, context).await? };
    let value = json!({"node": node, "revision": entity.descriptor.revision, "pushed": pushed});
    let copies = outdated_copies(&entity)?;
    context.done(&value, || match no_push {
        true => format!(
            "Signed the revocation of node {node} of {name}. It takes effect with `quorate --deployment {} setup push`.{copies}",
            dir.display()
        ),
        false => format!(
            "{}\nRevoked node {node} of {name}. Your nodes now tell the other companies.{copies}",
            pushed.join("\n")
        ),
    })
}

async fn confirm_if_member(entity: &Entity, node: NodeId) -> Result<(), Failure> {
    let name = &entity.descriptor.id;
    let clients = setup::deployment_of(&entity.dir)?.operator_of_each(name)?;
    let views = join_few(clients.iter().map(|client| client.call(&GetCluster {}))).await;
    let error = views.iter().find_map(|view| view.as_ref().err()).map(ToString::to_string);
    // A removed node may not have heard of its removal.
    let newest =
        views.into_iter().flatten().max_by_key(|view| view.groups.last().map(|g| g.applied));
    let risk = match newest {
        Some(view) if view.members.iter().all(|member| member.node != node) => return Ok(()),
        Some(_) => {
            format!("node {node} is still a member of {name}, which may need it for a majority")
        }
        None => {
            format!("cannot check that node {node} has left {name}: {}", error.unwrap_or_default())
        }
    };
    if prompt::confirm(format!("Warning: {risk}. Revoke it permanently?")) {
        return Ok(());
    }
    let next =
        format!("first run `quorate cluster remove-node {name} --node {node}`, or add --yes");
    Err(Failure::usage(risk, next))
}
