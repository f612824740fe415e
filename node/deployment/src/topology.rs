//! `topology.toml`: a whole deployment in one file, for tests and demos.
//!
//! In production every entity makes its own keys with `quorate setup new` or `quorate setup join`,
//! and accepts the charter with `quorate setup accept`. A topology makes all keys on one
//! machine, which is what Quorate exists to avoid.

use quorate_authz::officers::HOMES_MAX;
use quorate_authz::unlock::Passphrase;
use quorate_core::types::{AuthorityId, CustodianId, HomeId};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

pub const NODES_MAX: usize = 128;
pub const NODES_PER_CLUSTER_MAX: usize = 9;
pub const AUTHORITIES_MAX: usize = 16;
pub const TOPOLOGY_BYTES_MAX: u64 = 256 << 10;

/// The deployment of `quorate demo` and `quorate dev`.
pub const DEFAULT_TOPOLOGY: &str = include_str!("default_topology.toml");

#[derive(Debug, thiserror::Error)]
#[error("{path}: {reason}")]
pub struct TopologyError {
    path: String,
    reason: String,
}

/// One legal entity and its cluster.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSpec {
    /// Cluster name, unique in the deployment.
    pub name: String,
    /// Jurisdiction, as a short lowercase code.
    pub jurisdiction: String,
    /// Legal entity that runs it.
    pub entity: String,
    /// Hosting provider. Default: `undeclared`.
    #[serde(default = "undeclared")]
    pub provider: String,
    /// Network operator. Default: `undeclared`.
    #[serde(default = "undeclared")]
    pub network: String,
    /// How the other companies reach its operators. Statuses and alerts show it.
    pub contact: Option<String>,
    /// Number of nodes, 1 to 9. Default: 3.
    #[serde(default = "default_nodes")]
    pub nodes: usize,
    /// One IP address per node, if the nodes do not share `options.host`.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// Unlocks the nodes. Without it, they use key files.
    #[serde(skip)]
    pub passphrase: Option<Arc<Passphrase>>,
}

/// Descriptors do not allow empty fields.
fn undeclared() -> String {
    "undeclared".into()
}

fn default_nodes() -> usize {
    3
}

/// An identity authority: keys and a descriptor, no nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthoritySpec {
    /// The authority's name, unique in the deployment.
    pub name: String,
    /// Jurisdiction, as a short lowercase code.
    pub jurisdiction: String,
    /// Legal entity that runs it.
    pub entity: String,
    /// How the other companies reach its operators.
    pub contact: Option<String>,
}

fn default_authorities() -> Vec<AuthoritySpec> {
    [("id-ee", "ee", "Isikutuvastus OU"), ("id-jp", "jp", "Honnin Kakunin KK")]
        .map(|(name, jurisdiction, entity)| AuthoritySpec {
            name: name.into(),
            jurisdiction: jurisdiction.into(),
            entity: entity.into(),
            contact: None,
        })
        .into()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The name by which users know the chat service. Transparency reports show it.
    service_name: Option<String>,
    #[serde(deserialize_with = "one_or_more")]
    home: Vec<ClusterSpec>,
    custodian: Vec<ClusterSpec>,
    authority: Option<Vec<AuthoritySpec>>,
    /// The policies, as in a policy file.
    policy: toml::Table,
    /// The failure domains, as in a policy file.
    #[serde(default)]
    bloc: toml::Table,
    #[serde(default)]
    options: Options,
}

/// Reads `[[home]]` tables, or a single `[home]`.
fn one_or_more<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<ClusterSpec>, D::Error> {
    let all = match toml::Value::deserialize(from)? {
        toml::Value::Array(all) => all,
        one => vec![one],
    };
    all.into_iter().map(|home| home.try_into().map_err(serde::de::Error::custom)).collect()
}

/// Settings that go into every node's configuration.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    /// Number of each home's raft groups. Default: 1.
    pub shards: Option<u32>,
    /// The database for replicated state. Default: `redb`.
    pub store: Option<String>,
    /// First TCP port; 0 or absent takes free ones.
    pub base_port: Option<u16>,
    /// The address to listen on. Default: 127.0.0.1.
    pub host: Option<String>,
    /// Raft snapshot after this many entries of a group.
    pub snapshot_entries: Option<u64>,
    /// The longest time for which the home keeps a data key in memory.
    pub lease_ms_max: Option<u64>,
    /// Gives every cluster longer election timeouts, for overloaded machines.
    pub slow_elections: Option<bool>,
    /// The origins whose pages may call the homes.
    #[serde(default)]
    pub origins: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Topology {
    pub service_name: Option<String>,
    /// At least one. New accounts default to the first.
    pub homes: Vec<ClusterSpec>,
    pub custodians: Vec<ClusterSpec>,
    /// Defaults to those of [`DEFAULT_TOPOLOGY`]. With `authority = []`, no user can enrol.
    pub authorities: Vec<AuthoritySpec>,
    /// The `[policy]` and `[bloc]` tables, verbatim: the policy file of every entity.
    pub policy_toml: String,
    pub options: Options,
}

impl Topology {
    pub fn load(path: &Path) -> Result<Self, TopologyError> {
        let name = path.display().to_string();
        let read = |e| TopologyError { path: name.clone(), reason: format!("cannot read it: {e}") };
        let len = std::fs::metadata(path).map_err(read)?.len();
        if len > TOPOLOGY_BYTES_MAX {
            let reason = format!("{len} bytes, the limit is {TOPOLOGY_BYTES_MAX}");
            return Err(TopologyError { path: name, reason });
        }
        Self::parse(&name, &std::fs::read_to_string(path).map_err(read)?)
    }

    pub fn default_deployment() -> Self {
        Self::parse("built-in topology", DEFAULT_TOPOLOGY).expect("the built-in topology is tested")
    }

    /// Parses and checks `text`; `path` names it in errors.
    pub fn parse(path: &str, text: &str) -> Result<Self, TopologyError> {
        let invalid = |reason: String| TopologyError { path: path.to_owned(), reason };
        let file: File = toml::from_str(text).map_err(|e| invalid(e.to_string()))?;
        let mut policy = toml::Table::new();
        policy.insert("policy".into(), toml::Value::Table(file.policy));
        if !file.bloc.is_empty() {
            policy.insert("bloc".into(), toml::Value::Table(file.bloc));
        }
        let topology = Self {
            service_name: file.service_name,
            homes: file.home,
            custodians: file.custodian,
            authorities: file.authority.unwrap_or_else(default_authorities),
            policy_toml: toml::to_string(&policy).map_err(|e| invalid(format!("policy: {e}")))?,
            options: file.options,
        };
        topology.check().map_err(invalid)?;
        Ok(topology)
    }

    /// Adds a home that is like the first one, in the jurisdiction `name`.
    pub fn add_home(&mut self, name: &str) {
        self.homes.push(self.home_like_first(name));
    }

    /// Makes these the only homes. Names that are new get a home as from [`Self::add_home`].
    pub fn set_homes(&mut self, names: &[HomeId]) -> Result<(), TopologyError> {
        let home = |name: &HomeId| {
            let known = self.homes.iter().find(|home| home.name == name.as_str());
            known.cloned().unwrap_or_else(|| self.home_like_first(name.as_str()))
        };
        self.homes = names.iter().map(home).collect();
        self.check().map_err(|reason| TopologyError { path: "the list of homes".into(), reason })
    }

    fn home_like_first(&self, name: &str) -> ClusterSpec {
        let (name, jurisdiction) = (name.to_owned(), name.to_owned());
        let (provider, network) = (format!("dc-{name}"), format!("net-{name}"));
        ClusterSpec {
            name,
            jurisdiction,
            provider,
            network,
            hosts: Vec::new(),
            ..self.homes[0].clone()
        }
    }

    fn check(&self) -> Result<(), String> {
        if !(1..=HOMES_MAX).contains(&self.homes.len()) {
            return Err(format!("{} homes, but it needs 1 to {HOMES_MAX}", self.homes.len()));
        }
        let mut names = BTreeSet::new();
        let mut claim = |name: &String| match names.insert(name.clone()) {
            true => Ok(()),
            false => Err(format!("the name {name:?} is used twice; names must be unique")),
        };
        let mut nodes = 0;
        for spec in self.homes.iter().chain(&self.custodians) {
            if !(1..=NODES_PER_CLUSTER_MAX).contains(&spec.nodes) {
                return Err(format!(
                    "{}: nodes = {}, must be 1 to {NODES_PER_CLUSTER_MAX}; use 3 to survive the loss of one",
                    spec.name, spec.nodes
                ));
            }
            if !spec.hosts.is_empty() && spec.hosts.len() != spec.nodes {
                return Err(format!(
                    "{}: {} hosts for {} nodes; give one address for each node, or none",
                    spec.name,
                    spec.hosts.len(),
                    spec.nodes
                ));
            }
            nodes += spec.nodes;
            claim(&spec.name)?;
        }
        if nodes > NODES_MAX {
            return Err(format!("{nodes} nodes in all, the limit is {NODES_MAX}"));
        }
        for spec in &self.homes {
            HomeId::new(&spec.name).map_err(|e| format!("home.name: {e}"))?;
        }
        for spec in &self.custodians {
            CustodianId::new(&spec.name).map_err(|e| format!("custodian.name: {e}"))?;
        }
        if self.authorities.len() > AUTHORITIES_MAX {
            let count = self.authorities.len();
            return Err(format!("{count} authorities, the limit is {AUTHORITIES_MAX}"));
        }
        for spec in &self.authorities {
            AuthorityId::new(&spec.name).map_err(|e| format!("authority.name: {e}"))?;
            claim(&spec.name)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_topology_is_the_one_the_docs_describe() {
        let t = Topology::default_deployment();
        assert_eq!((t.homes.len(), t.homes[0].name.as_str(), t.homes[0].nodes), (1, "ae", 3));
        let names: Vec<_> = t.custodians.iter().map(|c| (c.name.as_str(), c.nodes)).collect();
        assert_eq!(names, [("ch", 3), ("is", 3), ("sg", 3), ("br", 3), ("de", 3), ("nl", 3)]);
        assert!(t.policy_toml.contains("threshold = 3") && t.policy_toml.contains("eu"));
    }

    #[test]
    fn two_authorities_that_are_nobody_elses_unless_told_otherwise() {
        let t = Topology::default_deployment();
        assert_eq!(t.authorities, default_authorities());
        let mut seen = BTreeSet::new();
        for (jurisdiction, entity) in t
            .authorities
            .iter()
            .map(|a| (&a.jurisdiction, &a.entity))
            .chain(t.homes.iter().chain(&t.custodians).map(|c| (&c.jurisdiction, &c.entity)))
        {
            assert!(seen.insert(jurisdiction.clone()), "{jurisdiction} twice");
            assert!(seen.insert(entity.clone()), "{entity} twice");
        }
        let silent = &DEFAULT_TOPOLOGY[..DEFAULT_TOPOLOGY.find("[[authority]]").unwrap()];
        let policy = &DEFAULT_TOPOLOGY[DEFAULT_TOPOLOGY.find("[policy.").unwrap()..];
        let t = Topology::parse("t.toml", &format!("{silent}{policy}")).unwrap();
        assert_eq!(t.authorities, default_authorities());
        let none = format!("authority = []\n{silent}{policy}");
        assert!(Topology::parse("t.toml", &none).unwrap().authorities.is_empty());
    }

    #[test]
    fn homes_come_from_tables_or_from_a_list() {
        let names = |t: &Topology| Vec::from_iter(t.homes.iter().map(|home| home.name.clone()));
        let parse = |text: &str| Topology::parse("t.toml", text).unwrap();
        assert_eq!(names(&parse(&DEFAULT_TOPOLOGY.replace("\n[[home]]", "\n[home]"))), ["ae"]);
        let us = "[[home]]\nname = 'us'\njurisdiction = 'us'\nentity = 'US Inc'";
        let mut t = parse(&format!("{DEFAULT_TOPOLOGY}{us}"));
        assert_eq!(names(&t), ["ae", "us"]);
        let ids = |names: [&str; 2]| names.map(|name| HomeId::new(name).unwrap());
        t.set_homes(&ids(["us", "in"])).unwrap();
        assert_eq!(names(&t), ["us", "in"]);
        assert_eq!((&*t.homes[0].entity, &*t.homes[1].jurisdiction), ("US Inc", "in"));
        assert!(t.set_homes(&ids(["us", "ch"])).unwrap_err().to_string().contains("used twice"));
    }

    #[test]
    fn mistakes_are_named() {
        let err = |text: &str| Topology::parse("t.toml", text).unwrap_err().to_string();
        assert!(err("nonsense").contains("t.toml"));
        let unknown = DEFAULT_TOPOLOGY.replace("provider = \"dc-dubai\"", "provder = \"x\"");
        assert!(err(&unknown).contains("provder"));
        let twice = DEFAULT_TOPOLOGY.replace("name = \"is\"", "name = \"ch\"");
        assert!(err(&twice).contains("used twice"));
        let twice = DEFAULT_TOPOLOGY.replace("name = \"id-ee\"", "name = \"nl\"");
        assert!(err(&twice).contains("used twice"));
        let few = DEFAULT_TOPOLOGY.replacen("nodes = 3", "nodes = 3\nhosts = [\"10.0.0.1\"]", 1);
        assert!(err(&few).contains("1 hosts for 3 nodes"));
        let none = DEFAULT_TOPOLOGY.replacen("nodes = 3", "nodes = 0", 1);
        assert!(err(&none).contains("nodes = 0"));
    }
}
