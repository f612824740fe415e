//! Three nodes with real raft, TLS and files answer a home node.

mod impostors;

use super::*;
use quorate_core::types::codec;
use quorate_deployment::config::{Config, RaftOptions};
use quorate_deployment::pki::Entity;
use quorate_deployment::pki::approvals;
use quorate_deployment::pki::testkit::{certs, entity, trust};
use quorate_net::clock::system_clock;
use quorate_net::peer::{
    PeerClient, PeerClientOptions, PeerServer, PeerTarget, ServerOptions, services,
};
use quorate_net::workers::Workers;
use quorate_protocol::PROTOCOL_VERSION;
use quorate_raft::cluster::{Cluster, ClusterOptions};
use quorate_raft::storage::{Storage, StorageOptions};
use quorate_raft::store::StoreKind;
use quorate_raft::wal::Fatal;
use tokio::net::TcpListener;

struct Node {
    cluster: Cluster,
    custodian: Custodian,
    stop: CancellationToken,
    _storage: Storage,
}

struct RaftWorld {
    dir: tempfile::TempDir,
    ch: Entity,
    addresses: BTreeMap<NodeId, String>,
    nodes: BTreeMap<NodeId, Node>,
    home: PeerClient,
    policy: PolicyId,
    log: [u8; 32],
}

const POLICY: &str = r#"
[policy.default]
threshold = 2
members = ["br", "ch", "is"]
"#;

async fn node(
    n: NodeId,
    listener: TcpListener,
    all: &BTreeMap<NodeId, String>,
    ch: &Entity,
    others: &[&Entity],
) -> Node {
    let stop = CancellationToken::new();
    let (trust, certs) = (trust(ch, others), certs(ch, n));
    let server = PeerServer::new(trust.clone(), certs.clone(), ServerOptions::default());
    let client = PeerClient::new(trust, certs, PeerClientOptions::default());
    let listen = listener.local_addr().unwrap();
    let config = Config::load(&ch.config_path(n)).unwrap();
    let storage = StorageOptions { store: StoreKind::Redb, ..StorageOptions::default() };
    let storage = Storage::open(&config.data_dir, storage).unwrap();
    let guard = PeerGuard::install(&config, &client, &server).unwrap();
    let machine = Arc::new(machine(&ch.descriptor).unwrap());
    let group = storage.group(GROUP, machine).unwrap();
    let options = ClusterOptions {
        workers: quorate_net::workers::Workers::new(Default::default()),
        name: "ch".into(),
        node: n,
        nodes: all.clone(),
        may_form: true,
        endpoints: Default::default(),
        listen,
        raft: RaftOptions::default(),
        data_dir: None,
        ended: Fatal::new(|_| {}),
        duplicate: Fatal::new(|_| {}),
        asks: true,
    };
    let started = Cluster::start(options, vec![(GROUP, group)], client.clone(), &server).await;
    let cluster = started.unwrap();
    let workers = Workers::new(stop.clone());
    let slots = Slots::open(&config, client.trust()).unwrap();
    let custodian =
        Custodian::open(&config, slots, &cluster, client, &server, &guard, &workers).unwrap();
    server.serve(listener, stop.clone());
    Node { cluster, custodian, stop, _storage: storage }
}

impl RaftWorld {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let make = |role, id, nodes| entity(dir.path(), role, id, nodes);
        let ch = make(ClusterRole::Custodian, "ch", 3);
        let ae = make(ClusterRole::Home, "ae", 4);
        let (is, br) =
            (make(ClusterRole::Custodian, "is", 1), make(ClusterRole::Custodian, "br", 1));
        let facts = quorate_deployment::pki::charter::facts(
            [&ch, &ae, &is, &br].map(|e| &e.descriptor).into_iter(),
        );
        let file = quorate_core::policy::load(POLICY, &facts).unwrap();
        let policy = &file.policies["default"].policy;
        let actions = vec![
            kit::approve_home("ae", &ae.descriptor.legal_entity, ae.descriptor.ca_hash()),
            kit::approve_policy(policy),
        ];
        let signed =
            kit::keyring(place().deployment, &place().custodian).set_up(actions, system_clock()());
        for n in 1..=3 {
            std::fs::write(
                ch.node_dir(n).join(approvals::FIRST_STATEMENTS_FILE),
                serde_json::to_vec(&signed).unwrap(),
            )
            .unwrap();
        }
        // Only the node that starts last has both keys. Node 2 was interrupted while it stored them.
        for (n, file) in [(1, "log.key"), (1, "witness.key"), (2, "witness.key")] {
            std::fs::remove_file(ch.node_dir(n).join(file)).unwrap();
        }
        let mut listeners = Vec::new();
        let mut all = BTreeMap::new();
        for n in 1..=3 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            all.insert(n, listener.local_addr().unwrap().to_string());
            listeners.push((n, listener));
        }
        let home = PeerClient::new(trust(&ae, &[&ch]), certs(&ae, 4), PeerClientOptions::default());
        let mut nodes = BTreeMap::new();
        for (n, listener) in listeners {
            home.set_address(target(n), all[&n].clone());
            nodes.insert(n, node(n, listener, &all, &ch, &[&ae, &is, &br]).await);
        }
        let log = ch.descriptor.newest_period().unwrap().log_key.0;
        Self { dir, ch, addresses: all, nodes, home, policy: policy.id(), log }
    }

    /// Asks as a home does: follows the leader, waits while the cluster is busy.
    async fn ask(&self, request: &CustodianRequest) -> CustodianReply {
        let body = codec::encode(PROTOCOL_VERSION, request);
        let mut to = *self.nodes.keys().next().unwrap();
        for _ in 0..200 {
            let wait = Duration::from_secs(5);
            let asked = target(to);
            // No other custodian runs, so only the home's clock can confirm the time.
            let clock = system_clock()().to_be_bytes().to_vec();
            let _ = self.home.call(&asked, services::CONDITION, clock, wait).await;
            let call = self.home.call(&asked, services::CUSTODIAN, body.clone(), wait);
            let next = self.nodes.keys().copied().find(|n| *n > to);
            let next = next.unwrap_or(*self.nodes.keys().next().unwrap());
            match call.await.map(|b| codec::decode("reply", PROTOCOL_VERSION, &b).unwrap()) {
                Ok(CustodianReply::NotLeader { leader, .. }) => {
                    to = leader.filter(|l| self.nodes.contains_key(l)).unwrap_or(next);
                }
                Ok(CustodianReply::Busy { .. } | CustodianReply::Unknown { .. }) => {}
                Ok(reply) => return reply,
                Err(_) => to = next,
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("no answer in twenty seconds")
    }

    async fn store_shares(&self) -> Home {
        let home = self.meet().await;
        let reply = self.ask(&home.store(&[1, 2], None)).await;
        // The policy may be approved a moment after the first key is in use.
        let reply = match reply {
            CustodianReply::Store(o) if o.contains(&StoreOutcome::PolicyNotApproved) => {
                tokio::time::sleep(Duration::from_secs(3)).await;
                self.ask(&home.store(&[1, 2], None)).await
            }
            reply => reply,
        };
        assert_eq!(reply, CustodianReply::Store(vec![StoreOutcome::Stored; 2]));
        home
    }

    async fn meet(&self) -> Home {
        let CustodianReply::SealingKey(s) = self.ask(&CustodianRequest::SealingKey).await else {
            panic!("a statement")
        };
        let Place { deployment, custodian } = place();
        s.verify(&deployment, &custodian, &self.log, system_clock()()).unwrap();
        let leader = loop {
            match self.nodes.values().find(|n| {
                n.custodian.serves() && !n.custodian.status().unwrap().overview.policies.is_empty()
            }) {
                Some(n) => break &n.custodian,
                None => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        };
        let now = system_clock()();
        introduce(leader, now).await;
        let account = account_id(&people::founded_at(now, 1, 20 * DAY));
        let chat = chat_id(&chat_at(now, 1, 9));
        let grant = sign(1, claims(account, chat, now));
        Home::of(s, self.policy, self.log, chat, grant)
    }
}

fn target(node: NodeId) -> PeerTarget {
    PeerIdentity { role: ClusterRole::Custodian, cluster: "ch".into(), node }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shares_survive_their_leader() {
    let mut world = RaftWorld::new().await;
    let home = world.store_shares().await;
    let release = CustodianRequest::Release(home.release(1, &[1, 2, 3]));
    let want = [Ok(true), Ok(true), Err(Refusal::NotHeld)];
    let CustodianReply::Release(first) = world.ask(&release).await else { panic!("a release") };
    assert_eq!(home.open(&[1, 2, 3], &first), want);

    let serving =
        |w: &RaftWorld| w.nodes.iter().find(|(_, n)| n.custodian.serves()).map(|(n, _)| *n);
    let leader = serving(&world).unwrap();
    let gone = world.nodes.remove(&leader).unwrap();
    gone.stop.cancel();
    gone.cluster.shutdown().await;
    let CustodianReply::Release(second) = world.ask(&release).await else { panic!("a release") };
    assert_eq!(home.open(&[1, 2, 3], &second), want);
    assert!(second.receipt.entry > first.receipt.entry, "a new entry");
    assert_ne!(serving(&world), Some(leader));
    for node in world.nodes.values() {
        node.stop.cancel();
        node.cluster.shutdown().await;
    }
}

#[test]
fn a_node_stores_only_the_signing_keys_of_its_descriptor() {
    let dir = tempfile::tempdir().unwrap();
    let ch = entity(dir.path(), ClusterRole::Custodian, "ch", 1);
    let config = Config::load(&ch.config_path(1)).unwrap();
    let paths = ["log.key", "witness.key"].map(|file| ch.node_dir(1).join(file));
    let seeds =
        paths.each_ref().map(|path| quorate_deployment::pki::files::read_secret32(path).unwrap());
    paths.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    assert!(check_files(&config, Some(&ch.descriptor)).is_empty());

    let load = || Signing::load(&config, &ch.descriptor).unwrap();
    let signing = load();
    for seed in &seeds {
        signing.store(&[seed.duplicate(), seed.duplicate()]).unwrap_err();
        assert!(signing.keys().is_err() && load().keys().is_err());
    }
    signing.store(&seeds).unwrap();
    assert!(signing.keys().is_ok() && load().keys().is_ok());
}
