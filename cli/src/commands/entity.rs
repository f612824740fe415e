//! Commands for a company's nodes and CA. They need its root keys.

use crate::commands::Context;
use crate::output::remark;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::NodeId;
use quorate_custody::unlock::propose_command;
use quorate_net::config::ClusterRole;
use quorate_net::pki::enrolment::{NodeRequest, TOKEN_HOURS};
use quorate_net::pki::entity::{Entity, EntityError, NodeSpec};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum EntityCommand {
    /// Announce a new node under an unused id, and write its token
    NewNode(NodeChange),
    /// Give a node a new address, and write its token. It keeps its id and its data
    MoveNode(NodeChange),
    /// Write a fresh token for a node, for `quorate-node enrol`
    Token {
        /// The company's directory, with ca.key and identity.key
        dir: PathBuf,
        /// The node
        #[arg(long = "node", value_name = "ID")]
        node: NodeId,
        /// The output of `quorate-node prepare`, if the node has a new key
        #[arg(long)]
        request: Option<NodeRequest>,
    },
    /// Replace the CA. All nodes enrol again, and the other companies accept a revised charter
    ReplaceCa {
        /// The company's directory, with ca.key and identity.key
        dir: PathBuf,
        /// Confirm: the old CA's key is overwritten
        #[arg(long, required = true)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct NodeChange {
    /// The company's directory, with ca.key and identity.key
    dir: PathBuf,
    /// The node's id, and the output of `quorate-node prepare` on its machine
    #[arg(long = "node", value_name = "ID=REQUEST", value_parser = parse_node)]
    node: (NodeId, NodeRequest),
    /// Do not contact the running nodes; `quorate setup push` does that later
    #[arg(long)]
    no_push: bool,
}

fn parse_node(text: &str) -> Result<(NodeId, NodeRequest), String> {
    let usage = "write ID=REQUEST, with the output of `quorate-node prepare HOST`; ids start at 1";
    let (id, request) = text.split_once('=').ok_or(usage)?;
    let id = id.parse().ok().filter(|id| *id > 0).ok_or(usage)?;
    Ok((id, request.parse::<NodeRequest>().map_err(|e| e.to_string())?))
}

/// Reports the nodes' directories that could not be updated.
pub(crate) fn warn_skipped(skipped: &[EntityError], remedy: &str) {
    for error in skipped {
        remark(format!(
            "warning: skipped {error}; if that node stays in use, repair its directory and {remedy}"
        ));
    }
}

pub(crate) fn failed(e: impl std::fmt::Display) -> Failure {
    let next = "fix the error and run the command again";
    Failure::new(Exit::Failed, "entity", e.to_string(), next)
}

/// The entity in `dir`, which must have this role.
pub(crate) fn open(role: ClusterRole, dir: &Path) -> Result<Entity, Failure> {
    let next = "name the entity's own directory, which has ca.key and identity.key";
    let entity =
        Entity::open(dir).map_err(|e| Failure::new(Exit::Failed, "entity", e.to_string(), next))?;
    if entity.descriptor.role != role {
        let what = format!("{} belongs to a {}", dir.display(), entity.descriptor.role);
        return Err(Failure::usage(what, next));
    }
    Ok(entity)
}

pub(crate) async fn run(
    role: ClusterRole,
    command: EntityCommand,
    context: &Context,
) -> CommandResult {
    match command {
        EntityCommand::NewNode(change) => new_node(role, change, context).await,
        EntityCommand::MoveNode(NodeChange { dir, node: (id, request), no_push }) => {
            let (mut entity, node) = (open(role, &dir)?, NodeSpec::of_request(role, id, request));
            let skipped = entity.move_node(&node).map_err(failed)?;
            announce(&entity, &skipped, no_push, context).await?;
            report_token(&entity, id, &format!("Moved node {id} to {}.", node.peer), "", context)
        }
        EntityCommand::Token { dir, node, request } => {
            let entity = open(role, &dir)?;
            require_charter(&entity)?;
            if let Some(request) = request {
                entity.rekey_node(node, request).map_err(failed)?;
            }
            report_token(&entity, node, &format!("Wrote a token for node {node}."), "", context)
        }
        EntityCommand::ReplaceCa { dir, .. } => replace_ca(role, &dir, context),
    }
}

/// Refuses to make a token with which a node could not start.
fn require_charter(entity: &Entity) -> Result<(), Failure> {
    if entity.accepted().map_err(failed)?.charter.is_some() {
        return Ok(());
    }
    let (name, dir) = (&entity.descriptor.id, entity.dir.display());
    let next = format!("run `quorate --deployment {dir} setup status` to see the next step");
    Err(Failure::new(Exit::Failed, "entity", format!("{name} has accepted no charter yet"), next))
}

/// Sends the new descriptor to the company's nodes, which pass it on to the other companies.
async fn announce(
    entity: &Entity,
    skipped: &[EntityError],
    no_push: bool,
    context: &Context,
) -> Result<(), Failure> {
    warn_skipped(skipped, "run `quorate setup push`");
    super::setup::write_client_file(entity)?;
    if no_push {
        return Ok(());
    }
    // The token has the descriptor too, and it is needed most when no node runs.
    match super::setup::push_bundle(&entity.dir, context).await {
        Ok(lines) => lines.into_iter().for_each(remark),
        Err(e) => remark(format!(
            "warning: {}; when the nodes run, use `quorate --deployment {} setup push`",
            e.what,
            entity.dir.display()
        )),
    }
    Ok(())
}

fn report_token(
    entity: &Entity,
    node: NodeId,
    done: &str,
    next: &str,
    context: &Context,
) -> CommandResult {
    let token = entity.write_token(node).map_err(failed)?;
    let address = entity.descriptor.endpoints.get(&node);
    context.done(&json!({ "node": node, "address": address, "token": token }), || {
        format!(
            "{done}\nWithin {TOKEN_HOURS} hours, copy {} to the node and run there: quorate-node enrol node-{node}.token{next}",
            token.display()
        )
    })
}

async fn new_node(role: ClusterRole, change: NodeChange, context: &Context) -> CommandResult {
    let NodeChange { dir, node: (id, request), no_push } = change;
    let (mut entity, node) = (open(role, &dir)?, NodeSpec::of_request(role, id, request));
    require_charter(&entity)?;
    let like = entity.node_settings().map_err(failed)?;
    let skipped = entity.add_node(&node, &like).map_err(failed)?;
    announce(&entity, &skipped, no_push, context).await?;
    let (cluster, address) = (&entity.descriptor.id, &node.peer);
    let approval = match role {
        ClusterRole::Custodian => {
            let propose = propose_command(cluster, &format!("approve-node {id} FINGERPRINT"));
            format!(
                "\nThe officers must decide {propose}, with the new node's transfer key from `quorate custodian keys show {cluster}`."
            )
        }
        _ => String::new(),
    };
    let next = format!(
        "{approval}\nThen run: quorate --deployment {} cluster add-node {cluster} --node {id} --address {address}",
        dir.display()
    );
    report_token(&entity, id, &format!("Created node {id} at {address}."), &next, context)
}

fn replace_ca(role: ClusterRole, dir: &Path, context: &Context) -> CommandResult {
    let mut entity = open(role, dir)?;
    warn_skipped(&entity.replace_ca().map_err(failed)?, "enrol it with a new key");
    entity.reissue_local_operator().map_err(failed)?;
    let descriptor = dir.join("descriptor.json");
    let mut remote = entity.descriptor.endpoints.clone();
    remote.retain(|id, _| !entity.is_local(*id));
    context.done(&json!({ "descriptor": descriptor, "nodes_to_enrol": remote }), || {
        let steps = remote.iter().map(|(id, address)| {
            format!(
                "\nOn node {id}: quorate-node prepare {address} --new-key\n  \
                 here: quorate {role} token {} --node {id} --request REQUEST\n  \
                 on node {id}: quorate-node enrol node-{id}.token",
                dir.display()
            )
        });
        format!(
            "Replaced the CA and operator.crt. Other people need `quorate person renew NAME`.\n\
             Send {} to the home, which runs `quorate setup revise descriptor.json`. All companies accept that revision.{}",
            descriptor.display(),
            steps.collect::<String>()
        )
    })
}
