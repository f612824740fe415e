//! Keys and files of one legal entity, on its own machine and without a network. `init`, `renew` and
//! `new-node` are the same for a home and a custodian.

use crate::commands::Context;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::{CustodianId, DeploymentId, NodeId};
use quorate_net::config::{
    ClusterRole, Config, HomeOptions, KeyProvider, Listen, RaftOptions, StoreKind,
};
use quorate_net::pki::entity::{self, Entity, EntitySpec, NodeSpec};
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// The next step after creating a descriptor.
pub(crate) const SEND_DESCRIPTOR: &str = "Send the descriptor to every other entity. Before they run `quorate trust add`, they compare\n\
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
    /// Create the directory of a new node, for `cluster add-node`
    NewNode {
        /// This entity's own directory, made by `init`; its ca.key and identity.key are needed
        dir: PathBuf,
        /// The node, as ID=HOST:PORT of its peer plane; an id that this cluster never used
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
        Some((id, host.to_owned(), port))
    };
    parse().ok_or_else(|| "write ID=HOST:PORT, such as 1=ch1.example:7101; ids start at 1".into())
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
        EntityCommand::NewNode { dir, node } => new_node(role, &dir, &node, context),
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
        raft: RaftOptions::default(),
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
    vec![host.to_owned(), "localhost".into(), "127.0.0.1".into()]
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
        nodes = endpoints.keys().copied().collect();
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

fn new_node(role: ClusterRole, dir: &Path, node: &NodeAddress, context: &Context) -> CommandResult {
    let mut entity = open(role, dir)?;
    let first = entity.descriptor.endpoints.keys().next().copied();
    let like = Config::load(&entity.config_path(first.unwrap_or(1))).map_err(failed)?;
    entity.add_node(&node_spec(role, node), &like).map_err(failed)?;
    let (id, host, port) = node;
    let (dir, cluster) = (entity.node_dir(*id), &entity.descriptor.id);
    context.done(&dir, || {
        format!(
            "Created node {id} in {}\n\
             Copy the directory to its machine and start it. Then run: quorate cluster add-node {cluster} --node {id} --address {host}:{port}\n\
             The other entities need the new descriptor.json (`quorate trust add`, same fingerprint).",
            dir.display()
        )
    })
}

fn node_spec(role: ClusterRole, (id, host, port): &NodeAddress) -> NodeSpec {
    let any = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port);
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
