//! A custodian's leader that no descriptor names yet, over real TLS.

use crate::context::custodians::Custodians;
use crate::shard::Clock;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_core::types::{CustodianId, codec};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::testkit::{DEPLOYMENT, certs, entity, forged, source, trust};
use quorate_deployment::pki::{CertRole, Entity, Issued};
use quorate_net::peer::{
    Allow, PeerClient, PeerClientOptions, PeerIdentity, PeerServer, ServerOptions, Service,
    ServiceError, services,
};
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::peer::{CustodianReply, Feed, to_custodian};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

struct RaftWorld {
    dir: tempfile::TempDir,
    ae: Entity,
    ch: Entity,
    is: Entity,
}

impl RaftWorld {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ae = entity(dir.path(), ClusterRole::Home, "ae", 1);
        let ch = entity(dir.path(), ClusterRole::Custodian, "ch", 2);
        let is = entity(dir.path(), ClusterRole::Custodian, "is", 1);
        Self { dir, ae, ch, is }
    }
}

/// A custodian node that either leads or redirects to the leader.
struct Node(CustodianReply);

#[async_trait]
impl Service for Node {
    async fn call(&self, _: PeerIdentity, _: Bytes) -> Result<Vec<u8>, ServiceError> {
        let reply = codec::encode(PROTOCOL_VERSION, &self.0);
        Ok(reply)
    }
}

/// Starts a node of `ch` with this certificate and reply; returns its address.
async fn node(
    w: &RaftWorld,
    cert: &Issued,
    reply: CustodianReply,
    stop: &CancellationToken,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let certs = source(w.dir.path(), &address.replace(':', "-"), cert);
    let trust = trust(&w.ch, &[&w.ae, &w.is]);
    let server = PeerServer::new(trust, certs, ServerOptions::default());
    server.register(services::CUSTODIAN, Allow::Homes, 8, Arc::new(Node(reply)));
    server.serve(listener, stop.clone());
    address
}

/// After `cluster add-node`, a new node may lead before homes have the new descriptor. Homes follow the
/// redirect and authenticate the node by its certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_no_descriptor_names_is_found_and_proves_itself() {
    let w = RaftWorld::new();
    let stop = CancellationToken::new();
    let feed = CustodianReply::Feed(Feed { position: 7, freezes: Vec::new(), ..Feed::default() });
    let role = CertRole::Custodian;
    let believed = [
        (forged(&w.ch, role, "ch", 9), true),
        (forged(&w.ch, role, "ch", 8), false),
        (forged(&w.is, role, "ch", 9), false),
        (forged(&w.is, role, "is", 9), false),
    ];
    for (cert, good) in believed {
        let address = node(&w, &cert, feed.clone(), &stop).await;
        let elsewhere = CustodianReply::NotLeader { leader: Some(9), address: Some(address) };
        let own = trust(&w.ae, &[&w.ch, &w.is]);
        let home = PeerClient::new(own, certs(&w.ae, 1), PeerClientOptions::default());
        for n in [1, 2] {
            let cert = forged(&w.ch, role, "ch", n);
            let address = node(&w, &cert, elsewhere.clone(), &stop).await;
            home.set_address(home.target("ch", n).unwrap(), address);
        }
        let custodians = Custodians::new(DEPLOYMENT, Arc::new(home.clone()), Clock::default());
        let ch = CustodianId::new("ch").unwrap();
        let ask = to_custodian::Feed { since: 0 };
        let wait = if good { 5_000 } else { 600 };
        let reply = custodians.ask(&ch, ask, wait).await;
        assert_eq!(reply.is_ok(), good, "{reply:?}");
        if good {
            assert_eq!(reply.map(CustodianReply::Feed), Ok(feed.clone()));
            assert_eq!(custodians.state(&ch).leader, Some(9));
        }
        // An address in the descriptor takes precedence over a redirect.
        let named = home.target("ch", 1).unwrap();
        assert!(home.learn_address(&named, "127.0.0.1:1"));
        assert_ne!(home.address(&named).as_deref(), Some("127.0.0.1:1"));
    }
    stop.cancel();
}
