//! Keys and files of one legal entity, on its own machine and without a network. The commands
//! are the same for a home and a custodian.

use crate::commands::Context;
use crate::output::remark;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::{CustodianId, DeploymentId, NodeId};
use quorate_custody::unlock::propose_command;
use quorate_net::config::{
    ClusterRole, Config, HomeOptions, KeyProvider, Listen, RaftOptions, StoreKind,
};
use quorate_net::pki::entity::{self, Entity, EntityError, EntitySpec, NodeSpec};
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// The next step after creating a descriptor.
pub(crate) const SEND_DESCRIPTOR: &str = "Send the descriptor to whoever runs `quorate trust bundle`. Before the others import it, they compare\n\
     the fingerprint with you over another channel, such as a phone call.";

/// A node: its id, host, and port of the peer plane.
type NodeAddress = (NodeId, String, u16);

#[derive(Debug, clap::Subcommand)]
pub enum EntityCommand {
    /// Create keys, certificates and configurations, and print the descriptor's fingerprint
    Init(Init),
    /// Renew certificates before they expire
    Renew {
        /// This entity's own directory, made by `init`; its ca.key is needed
        dir: PathBuf,
        /// A node; repeat for more [default: all]
        #[arg(long = "node", value_name = "ID")]
        nodes: Vec<NodeId>,
        /// Renew the operator's certificate, too
        #[arg(long)]
        operator: bool,
    },
    /// Replace the CA and all certificates. The cluster is unreachable until the others have its new descriptor
    ReplaceCa {
        /// This entity's own directory, made by `init`; its identity.key is needed
        dir: PathBuf,
        /// Confirm: the old CA's key is overwritten
        #[arg(long, required = true)]
        yes: bool,
    },
    /// Create the directory of a new node, for `cluster add-node`
    NewNode {
        /// This entity's own directory, made by `init`; its ca.key and identity.key are needed
        dir: PathBuf,
        /// The node, as ID=HOST:PORT of its peer plane; an id that this cluster never used
        #[arg(long = "node", value_name = "ID=HOST:PORT", value_parser = node)]
        node: NodeAddress,
    },
    /// Give a node a new address; it keeps its id and its data
    MoveNode {
        /// This entity's own directory, made by `init`; its ca.key and identity.key are needed
        dir: PathBuf,
        /// The node and the new address of its peer plane. The other planes keep their ports
        #[arg(long = "node", value_name = "ID=HOST:PORT", value_parser = node)]
        node: NodeAddress,
    },
}

#[derive(Debug, clap::Args)]
pub struct Init {
    /// A new directory on this entity's own machine
    dir: PathBuf,
    /// Cluster name, unique in the deployment (ch, is, ae, ...)
    #[arg(long)]
    name: String,
    /// Deployment id from `home init` [default for a home: a new one]
    #[arg(long, value_name = "HEX")]
    deployment_id: Option<DeploymentId>,
    /// Jurisdiction, as a short code
    #[arg(long)]
    jurisdiction: String,
    /// The legal entity that runs it
    #[arg(long)]
    entity: String,
    /// Hosting provider
    #[arg(long, default_value = "undeclared")]
    provider: String,
    /// Network that it is connected to
    #[arg(long, default_value = "undeclared")]
    network: String,
    /// A node, as ID=HOST:PORT of its peer plane; repeat for each. The other planes use the
    /// next ports; edit config.toml to change them
    #[arg(long = "node", value_name = "ID=HOST:PORT", required = true, value_parser = node)]
    nodes: Vec<NodeAddress>,
    /// What unlocks each node. All but `key-file` start locked; set them up with
    /// `quorate custodian keys replace-slot`
    #[arg(long, value_enum, default_value = "key-file")]
    keys: Keys,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Keys {
    /// A file next to the configuration, for development
    KeyFile,
    /// One person's passphrase
    Passphrase,
    /// Key shares of several operators
    Shares,
}

fn node(text: &str) -> Result<NodeAddress, String> {
    let parse = || {
        let (id, at) = text.split_once('=')?;
        let (host, port) = at.rsplit_once(':')?;
        let port = port.parse::<u16>().ok().filter(|p| *p > 0 && *p < u16::MAX - 3)?;
        let id = id.parse().ok().filter(|id| *id > 0)?;
        let plain = !host.is_empty() && !host.contains([':', '[', ']']);
        (plain || ipv6(host).is_some()).then(|| (id, host.to_owned(), port))
    };
    parse().ok_or_else(|| {
        "write ID=HOST:PORT, such as 1=ch1.example:7101 or 1=[fd00::1]:7101; ids start at 1".into()
    })
}

/// Parses an IPv6 address in brackets.
fn ipv6(host: &str) -> Option<Ipv6Addr> {
    host.strip_prefix('[')?.strip_suffix(']')?.parse().ok()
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
    let next = "no existing file was changed; fix the error and run the command again";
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

pub(crate) fn run(role: ClusterRole, command: EntityCommand, context: &Context) -> CommandResult {
    match command {
        EntityCommand::Init(args) => init(role, args, context),
        EntityCommand::Renew { dir, nodes, operator } => {
            renew(role, &dir, nodes, operator, context)
        }
        EntityCommand::ReplaceCa { dir, .. } => {
            let next = "fix the error and run the command again";
            let skipped = open(role, &dir)?
                .replace_ca()
                .map_err(|e| Failure::new(Exit::Failed, "entity", e, next))?;
            warn_skipped(&skipped, "run this command again");
            remark(
                "Replaced the CA. Nodes, clients and the other entities need the new descriptor.json and ca.crt.",
            );
            renew(role, &dir, Vec::new(), true, context)
        }
        EntityCommand::NewNode { dir, node } => new_node(role, &dir, &node, context),
        EntityCommand::MoveNode { dir, node } => move_node(role, &dir, &node, context),
    }
}

fn init(role: ClusterRole, args: Init, context: &Context) -> CommandResult {
    let home = role == ClusterRole::Home;
    if home && args.keys != Keys::KeyFile {
        return Err(Failure::usage("--keys applies only to custodians", "omit --keys"));
    }
    CustodianId::new(&args.name)
        .map_err(|e| Failure::usage(format!("--name: {e}"), "choose a short lowercase name"))?;
    let deployment = match args.deployment_id {
        Some(id) => id,
        None if home => entity::new_deployment().map_err(failed)?,
        None => {
            let next = "give --deployment-id with the id that `home init` printed";
            return Err(Failure::usage(format!("a {role} needs the id of its deployment"), next));
        }
    };
    let spec = EntitySpec {
        key_provider: match args.keys {
            Keys::KeyFile => KeyProvider::KeyFile,
            Keys::Passphrase => KeyProvider::Passphrase,
            Keys::Shares => KeyProvider::Shares,
        },
        deployment,
        role,
        id: args.name.clone(),
        jurisdiction: args.jurisdiction,
        legal_entity: args.entity,
        provider: args.provider,
        network: args.network,
        nodes: args.nodes.iter().map(|n| node_spec(role, n)).collect(),
        store: StoreKind::Redb,
        raft: RaftOptions::for_new_cluster(),
        home: home.then(HomeOptions::default),
    };
    let made = entity::init(&args.dir, &spec).map_err(failed)?;
    let (name, fingerprint) = (args.name, made.descriptor.fingerprint());
    let descriptor = args.dir.join("descriptor.json");
    let nodes: Vec<PathBuf> = args.nodes.iter().map(|n| made.node_dir(n.0)).collect();
    let value = json!({
        "name": name, "deployment": deployment, "fingerprint": fingerprint,
        "descriptor": descriptor, "nodes": nodes,
    });
    context.done(&value, || {
        let policy = match home {
            true => "\nPut the policy into policy.toml in each node's directory (`quorate policy lint` checks it).",
            false => "\nThe custodian serves no home until it has officers and they approve one: `quorate officer bootstrap`, docs/lawful-access.md.",
        };
        format!(
            "Created {role} {name} of deployment {deployment}\n\
             descriptor {}\n  fingerprint {fingerprint}\n{SEND_DESCRIPTOR}\n\
             Copy each node's directory to its machine, and start `quorate-node --config config.toml` there:{}\n\
             Do not copy ca.key and identity.key to the nodes.{policy}",
            descriptor.display(),
            listed(&nodes)
        )
    })
}

fn listed(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| format!("\n  {}", path.display())).collect()
}

fn names(host: &str) -> Vec<String> {
    let host = ipv6(host).map_or_else(|| host.to_owned(), |ip| ip.to_string());
    vec![host, "localhost".into(), "127.0.0.1".into()]
}

fn renew(
    role: ClusterRole,
    dir: &Path,
    mut nodes: Vec<NodeId>,
    operator: bool,
    context: &Context,
) -> CommandResult {
    let entity = open(role, dir)?;
    let endpoints = &entity.descriptor.endpoints;
    if nodes.is_empty() {
        // The descriptor also lists removed nodes, whose directories may be gone.
        nodes = endpoints.keys().copied().filter(|id| entity.node_dir(*id).exists()).collect();
    }
    let host = |node: NodeId| {
        let host = endpoints.get(&node).and_then(|at| at.rsplit_once(':'));
        let what = || format!("{} has no node {node}", entity.descriptor.id);
        let none = || Failure::usage(what(), "name one of the nodes in descriptor.json");
        host.map(|(host, _)| (node, host)).ok_or_else(none)
    };
    // Look up all nodes first, so that a wrong id renews nothing.
    let hosts = nodes.into_iter().map(host).collect::<Result<Vec<_>, _>>()?;
    let mut renewed = Vec::new();
    for (node, host) in hosts {
        entity.renew(node, &names(host)).map_err(failed)?;
        renewed.push(entity.node_dir(node));
    }
    if operator {
        entity.issue_operator(1, "operator").map_err(failed)?;
        renewed.push(dir.join("operator.crt"));
    }
    context.done(&renewed, || {
        let list = listed(&renewed);
        format!("Renewed. Copy certificates and keys over the old ones; running nodes load them within seconds:{list}")
    })
}

/// Loads the first readable configuration. That of a node that is being replaced may be lost.
pub(crate) fn any_config(entity: &Entity) -> Result<Config, Failure> {
    let configs =
        entity.descriptor.endpoints.keys().map(|id| Config::load(&entity.config_path(*id)));
    let any = configs.reduce(Result::or).ok_or_else(|| failed("the descriptor names no node"))?;
    any.map_err(failed)
}

fn new_node(role: ClusterRole, dir: &Path, node: &NodeAddress, context: &Context) -> CommandResult {
    let mut entity = open(role, dir)?;
    let like = any_config(&entity)?;
    let skipped = entity.add_node(&node_spec(role, node), &like).map_err(failed)?;
    warn_skipped(&skipped, "copy descriptor.json there");
    let (id, host, port) = node;
    let (dir, cluster) = (entity.node_dir(*id), &entity.descriptor.id);
    let approval = match role {
        ClusterRole::Custodian => {
            let propose = propose_command(cluster, &format!("approve-node {id} FINGERPRINT"));
            format!(" The officers must decide {propose}.")
        }
        _ => String::new(),
    };
    context.done(&dir, || {
        format!(
            "Created node {id} in {}\n\
             Copy the directory to its machine and start it.{approval} Then run: quorate cluster add-node {cluster} --node {id} --address {host}:{port}\n\
             The other entities need the new descriptor.json (`quorate trust add`, same fingerprint).",
            dir.display()
        )
    })
}

fn move_node(
    role: ClusterRole,
    dir: &Path,
    node: &NodeAddress,
    context: &Context,
) -> CommandResult {
    let (mut entity, spec) = (open(role, dir)?, node_spec(role, node));
    let next = "fix the error and run the command again";
    let skipped =
        entity.move_node(&spec).map_err(|e| Failure::new(Exit::Failed, "entity", e, next))?;
    warn_skipped(&skipped, "run this command again");
    let dir = entity.node_dir(spec.id);
    context.done(&dir, || {
        format!(
            "Moved node {} to {}\n\
             Stop the node, copy config.toml, descriptor.json, certificates and keys from {} over its own, and start it at the new address.\n\
             The other entities need the new descriptor.json (`quorate trust add`, same fingerprint).",
            spec.id, spec.peer, dir.display()
        )
    })
}

fn node_spec(role: ClusterRole, (id, host, port): &NodeAddress) -> NodeSpec {
    let wildcard = match ipv6(host) {
        Some(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        None => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    };
    let any = |port| SocketAddr::new(wildcard, port);
    let local = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
    let custodian = role == ClusterRole::Custodian;
    let listen = Listen {
        peer: any(*port),
        operator: local(port + 1),
        health: local(port + 2),
        client: (role == ClusterRole::Home).then(|| any(port + 3)),
        registry: custodian.then(|| any(port + 3)),
        audit: custodian.then(|| any(port + 4)),
    };
    NodeSpec { id: *id, peer: format!("{host}:{port}"), listen, names: names(host) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_listens_in_the_family_of_its_address_and_its_certificate_names_it() {
        for (host, listen, name) in [("[fd00::1]", "[::]", "fd00::1"), ("ae1", "0.0.0.0", "ae1")] {
            let spec = node_spec(ClusterRole::Home, &node(&format!("1={host}:7001")).unwrap());
            assert_eq!(spec.listen.peer.to_string(), format!("{listen}:7001"));
            assert_eq!(spec.listen.client.unwrap().to_string(), format!("{listen}:7004"));
            assert_eq!(spec.names[0], name);
        }
        assert!(["1=fd00::1:7001", "1=[ae1]:7001", "1=:7001"].iter().all(|n| node(n).is_err()));
    }
}
