//! Entities for tests: made by the same `entity::init` as real ones.
#![expect(clippy::unwrap_used, reason = "for tests only")]

use super::descriptor::public_key;
use super::enrolment::{self, NodeRequest};
use super::entity::{self, Entity, EntitySpec, NodeSpec};
use super::{CertIdentity, CertRole, CertSource, Descriptor, Issued, TrustStore};
use crate::config::{ClusterRole, Listen, RaftOptions, StoreKind};
use quorate_core::types::DeploymentId;
use rcgen::PublicKeyData;
use std::path::Path;
use std::sync::Arc;

pub const DEPLOYMENT: DeploymentId = DeploymentId([0x51; 16]);

fn node_spec(role: ClusterRole, id: u64, request: NodeRequest) -> NodeSpec {
    let any: std::net::SocketAddr = "127.0.0.1:0".parse().unwrap();
    let listen = Listen {
        peer: any,
        client: (role == ClusterRole::Home).then_some(any),
        registry: (role == ClusterRole::Custodian).then_some(any),
        audit: (role == ClusterRole::Custodian).then_some(any),
        operator: any,
        health: any,
    };
    NodeSpec { listen, ..NodeSpec::of_request(role, id, request) }
}

/// Prepares a node inside its entity's directory.
pub fn node(entity_dir: &Path, role: ClusterRole, id: u64) -> NodeSpec {
    let (dir, address) =
        (entity_dir.join(format!("node-{id}")), format!("127.0.0.1:{}", 20_000 + id));
    node_spec(role, id, enrolment::prepare(&dir, &address).unwrap())
}

/// Describes an entity whose nodes have no directories.
pub fn spec(role: ClusterRole, id: &str, nodes: u64) -> EntitySpec {
    let key = || public_key(&ed25519_dalek::SigningKey::from_bytes(&rand::random()));
    let request = |node: u64| NodeRequest {
        host: "127.0.0.1".into(),
        port: 20_000 + node as u16,
        issuer_key: super::ca::generate_key().unwrap().subject_public_key_info(),
        log_key: key(),
        witness_key: key(),
        is_sealed: false,
    };
    EntitySpec {
        key_slots: Default::default(),
        deployment: DEPLOYMENT,
        role,
        id: id.into(),
        jurisdiction: id.into(),
        legal_entity: format!("{id} foundation"),
        service_name: None,
        provider: format!("{id} hosting"),
        network: format!("{id} network"),
        contact: None,
        nodes: (1..=nodes).map(|n| node_spec(role, n, request(n))).collect(),
        first_officers: None,
        operator: "operator".into(),
        store: StoreKind::Memory,
        raft: RaftOptions::default(),
        home: None,
    }
}

pub fn entity(dir: &Path, role: ClusterRole, id: &str, nodes: u64) -> Entity {
    let dir = dir.join(id);
    let nodes = (1..=nodes).map(|n| node(&dir, role, n)).collect();
    let entity = entity::init(&dir, &EntitySpec { nodes, ..spec(role, id, 0) }).unwrap();
    entity.enrol_local_nodes().unwrap();
    entity
}

pub fn trust(own: &Entity, others: &[&Entity]) -> Arc<TrustStore> {
    let others: Vec<Descriptor> = others.iter().map(|e| e.descriptor.clone()).collect();
    TrustStore::of(own.descriptor.clone(), others).unwrap()
}

pub fn certs(e: &Entity, node: u64) -> Arc<CertSource> {
    let dir = e.node_dir(node);
    CertSource::load("peer", &dir.join("node.crt"), &dir.join("node.key")).unwrap()
}

/// A certificate for any identity at all, from `e`'s CA.
pub fn forged(e: &Entity, role: CertRole, cluster: &str, node: u64) -> Issued {
    let who = CertIdentity { deployment: DEPLOYMENT, role, cluster: cluster.into(), node };
    let now = std::time::SystemTime::now();
    e.authority().danger_issue(&who, &[], now, std::time::Duration::from_secs(3_600)).unwrap()
}

pub fn source(dir: &Path, name: &str, issued: &Issued) -> Arc<CertSource> {
    let (cert, key) = (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
    issued.write(&cert, &key).unwrap();
    CertSource::load("peer", &cert, &key).unwrap()
}
