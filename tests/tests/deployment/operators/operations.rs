//! Operator tasks: renewing certificates, adding and removing nodes, recovering from a lost majority.

use crate::lifecycle::guide::Shell;
use crate::load::{Load, check};
use crate::operators::entities::free_ports;
use crate::world::{HOME, World, all, eventually, node, run, topology};
use quorate_deployment::config::{Config, Listen};
use quorate_deployment::pki::entity::NodeSpec;
use quorate_deployment::pki::{CertSource, Entity, TrustStore, enrolment, renewal, tls};
use quorate_node::embedded::layout::NodeLayout;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// Timeout for a certificate reload. Nodes poll the files every 1.5 s.
const ROTATION_MAX: Duration = Duration::from_secs(5);

/// Connects with `config` and returns the listener's certificate.
fn shown(
    world: &World,
    at: SocketAddr,
    config: Arc<tokio_rustls::rustls::ClientConfig>,
) -> Vec<u8> {
    world.wait(async {
        let tcp = tokio::net::TcpStream::connect(at).await.unwrap();
        let name = ServerName::IpAddress(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST).into());
        let stream = TlsConnector::from(config).connect(name, tcp).await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
    })
}

fn in_file(path: &std::path::Path) -> Vec<u8> {
    CertificateDer::from_pem_file(path).unwrap().to_vec()
}

#[test]
#[ignore = "slow"]
fn renewed_certificates_are_shown_within_seconds_and_connections_live_on() {
    let world = World::start(&topology(3, [1; 3], ""));
    let chats = [world.chat("rotation")];
    let load = Load::start(&world, &chats);
    load.wait_for(10, Duration::from_secs(60));
    let connects = || -> f64 {
        let of = |id| world.metric(&node(HOME, id), "quorate_peer_connects_total");
        (1..=3).map(of).sum()
    };
    // Each node connects to both of its peers within seconds after the start.
    for place in &world.d.layout.home().nodes {
        let connected = eventually(Duration::from_secs(60), || {
            let (_, page) =
                quorate_tests::deployment::http_get(&place.health.to_string(), "/metrics")?;
            let series = "quorate_peer_connects_total{cluster=\"ae\"} ";
            let count = page.lines().find_map(|line| line.strip_prefix(series)?.parse().ok());
            anyhow::ensure!(count >= Some(2u64), "{count:?} connections");
            Ok(())
        });
        connected.unwrap();
    }
    let before = connects();

    let home_dir = world.dir().join(HOME).join("node-1");
    let peer_of = |cluster: &str| world.d.node(&node(cluster, 1)).peer;
    let trust = TrustStore::load(&home_dir.join("descriptor.json"), &home_dir.join("trust"));
    let (trust, source) = (trust.unwrap(), {
        let (cert, key) = (home_dir.join("node.crt"), home_dir.join("node.key"));
        CertSource::load("peer", &cert, &key).unwrap()
    });
    let ch_dir = world.dir().join("ch").join("node-1");
    let ch = CertSource::load("peer", &ch_dir.join("node.crt"), &ch_dir.join("node.key"));
    let peer = tls::peer_client(&trust, &source, ch.unwrap().identity());
    let ca = std::fs::read_to_string(&world.d.layout.home().ca).unwrap();
    let client = tls::client_plane_client(&ca).unwrap();
    let client_plane = world.d.layout.client_endpoints()[0];
    let files = [ch_dir.join("node.crt"), home_dir.join("client-plane.crt")];
    let now = || {
        [shown(&world, peer_of("ch"), peer.clone()), shown(&world, client_plane, client.clone())]
    };
    let old = files.each_ref().map(|f| in_file(f));
    assert_eq!(now(), old);

    for cluster in ["ch", HOME] {
        renewal::issue_leaves(&world.dir().join(cluster).join("node-1")).unwrap();
    }
    let new = files.each_ref().map(|f| in_file(f));
    assert!(old[0] != new[0] && old[1] != new[1]);
    let taken = eventually(ROTATION_MAX, || {
        anyhow::ensure!(now() == new, "the old certificates are still shown");
        Ok(())
    });
    taken.unwrap();
    load.wait_for(10, Duration::from_secs(60));
    let ledgers = load.stop(&world);
    assert!(check(&world, &ledgers) >= 20);
    assert_eq!(connects(), before, "connections were made anew");
}

#[test]
#[ignore = "slow"]
fn sighup_reloads_certificates_and_trust_that_seem_unchanged() {
    let world = World::start(&topology(1, [1; 3], ""));
    let (home, chat) = (node(HOME, 1), world.chat("reload"));
    // The peer plane, the client plane, and the trust directory.
    let reloads = || {
        let log = std::fs::read_to_string(world.d.log_of(&home)).unwrap();
        ["certificate rotated", "reloaded the trusted descriptors"].map(|l| log.matches(l).count())
    };
    let [certificates, trust] = reloads();
    world.d.running[&home].signal("HUP").unwrap();
    let reloaded = eventually(Duration::from_secs(60), || {
        anyhow::ensure!(reloads() == [certificates + 2, trust + 1], "{:?}", reloads());
        Ok(())
    });
    reloaded.unwrap();
    world.send(&chat, &["still running".to_owned()]);
}

/// Lays out one more node of `cluster` and starts it.
pub(crate) fn join(world: &mut World, cluster: &str, id: u64) -> SocketAddr {
    let dir = world.dir().join(cluster);
    let like = Config::load(&dir.join("node-1/config.toml")).unwrap();
    let first = free_ports();
    let at = |offset: u16| SocketAddr::from(([127, 0, 0, 1], first + offset));
    let client = (cluster == HOME).then(|| at(3));
    let listen =
        Listen { peer: at(0), operator: at(1), health: at(2), client, registry: None, audit: None };
    let layout = NodeLayout {
        id,
        config: dir.join(format!("node-{id}")).join("config.toml"),
        peer: listen.peer,
        operator: listen.operator,
        health: listen.health,
        client,
        registry: None,
        audit: None,
    };
    let request = enrolment::prepare(&dir.join(format!("node-{id}")), &listen.peer.to_string());
    let spec = NodeSpec { listen, ..NodeSpec::of_request(like.role, id, request.unwrap()) };
    let mut entity = Entity::open(&dir).unwrap();
    entity.add_node(&spec, &like).unwrap();
    let (peer, health) = (layout.peer, layout.health);
    let clusters = world.d.layout.clusters.iter_mut();
    let mut found = clusters.filter(|c| c.name == cluster);
    found.next().unwrap().nodes.push(layout);
    world.d.start_node(&node(cluster, id)).unwrap();
    // The health plane opens after the peer plane, which `add-node` needs at once.
    eventually(Duration::from_secs(60), || Ok(std::net::TcpStream::connect(health)?)).unwrap();
    peer
}

/// Reads `chat` with nothing leased and custodian sg gone, so that ch has to release.
fn reads_only_with_ch(world: &mut World, chat: &str, texts: &[&str]) {
    world.d.kill(&node("sg", 1));
    world.d.stop(&node(HOME, 1)).unwrap();
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    let client = world.client();
    let read = eventually(Duration::from_secs(60), || world.wait(all(&client, chat)));
    assert_eq!(read.unwrap(), texts);
}

#[test]
#[ignore = "slow"]
fn a_node_is_added_an_old_one_replaced_and_no_id_used_twice() {
    let mut world = World::start(&topology(1, [3, 1, 1], ""));
    let chat = world.chat("membership");
    world.send(&chat, &["one".into()]);
    let address = join(&mut world, "ch", 4).to_string();
    let add = ["cluster", "add-node", "ch", "--node", "4", "--address", &address];
    let hint = "quorate officer propose ch --key FILE --reason TEXT approve-node 4 FINGERPRINT";
    // A node that is slow to answer is refused too, but as unreachable.
    let hinted = eventually(Duration::from_secs(60), || {
        let refused = world.quorate(&add);
        assert_ne!(refused.code, Some(0), "{refused:?}");
        anyhow::ensure!(refused.err.contains(hint), "{refused:?}");
        Ok(())
    });
    hinted.unwrap();
    // Node 3 is down while node 4 is approved, joins and becomes the leader.
    world.d.stop(&node("ch", 3)).unwrap();
    crate::lifecycle::guide::Shell::at(&world, "ch", 4)
        .set("NEW_NODE", 4)
        .run("nodes#approve-a-custodians-new-node");
    let succeeds = |args: &[&str]| {
        let ran = world.quorate(args);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(())
    };
    eventually(Duration::from_secs(60), || succeeds(&add)).unwrap();
    let lead = ["cluster", "transfer-leader", "ch", "--to", "4"];
    eventually(Duration::from_secs(60), || succeeds(&lead)).unwrap();
    world.d.start_node(&node("ch", 3)).unwrap();
    world.wait_ready();
    world.wait_equal_states("ch", Duration::from_secs(60));

    world.d.kill(&node("ch", 1));
    world.quorate_ok(&["cluster", "remove-node", "ch", "--node", "1"]);
    // The node that answers may be a follower.
    world.wait_equal_states("ch", Duration::from_secs(60));
    let shown = world.quorate_ok(&["--json", "cluster", "show", "ch"]);
    let view: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let mut voters: Vec<_> = view["groups"][0]["voters"].as_array().unwrap().to_vec();
    voters.sort_by_key(|v| v.as_u64());
    assert_eq!(serde_json::json!(voters), serde_json::json!([2, 3, 4]));

    // A removed node id cannot rejoin, either by `add-node` or by restarting.
    let again = world.quorate(&["cluster", "add-node", "ch", "--node", "1", "--address", &address]);
    assert!(!matches!(again.code, Some(0) | None), "{again:?}");
    world.d.start_node(&node("ch", 1)).unwrap();
    let old = world.d.node(&node("ch", 1)).health.to_string();
    let ready = eventually(Duration::from_secs(4), || {
        let (status, _) = quorate_tests::deployment::http_get(&old, "/readyz?scope=node")?;
        anyhow::ensure!(status == 200, "{status}");
        Ok(())
    });
    assert!(ready.is_err(), "a removed node calls itself ready");
    world.d.kill(&node("ch", 1));

    // Kill another voter, so that the majority depends on the new node.
    world.d.kill(&node("ch", 2));
    world.send(&chat, &["two".into()]);
    reads_only_with_ch(&mut world, &chat, &["one", "two"]);
}

#[test]
#[ignore = "slow"]
fn a_lost_majority_is_given_up_only_when_told_so_and_status_alarms() {
    let mut world = World::start(&topology(1, [3, 1, 1], ""));
    let chat = world.chat("recovery");
    world.send(&chat, &["before".into()]);
    world.wait_equal_states("ch", Duration::from_secs(60));
    for id in 1..=3 {
        world.d.kill(&node("ch", id));
    }
    let config = world.d.node(&node("ch", 3)).config.clone();
    let config = config.to_str().unwrap();
    let without = run("quorate-node", &["recover", "--config", config]);
    assert_eq!(without.code, Some(2), "{without:?}");
    let flag = "--i-accept-losing-acknowledged-writes";
    assert!(without.err.contains(flag), "{without:?}");
    let done = Shell::at(&world, "ch", 3).try_run("nodes#majority-lost");
    assert_eq!(done.code, Some(0), "{done:?}");
    assert!(done.out.contains("without nodes 1, 2"), "{done:?}");

    world.d.start_node(&node("ch", 3)).unwrap();
    // No witness can show a loss, and yet the officers must approve.
    let closed = || {
        let status = world.quorate(&["custodian", "status", "ch"]).out;
        anyhow::ensure!(status.contains("CLOSED since"), "{status}");
        Ok(())
    };
    eventually(Duration::from_secs(60), closed).unwrap();
    Shell::at(&world, "ch", 3)
        .set("CLOSED", "ch")
        .run_until("incidents#a-custodian-is-closed-after-a-rollback", "");
    world.wait_ready();
    let status = world.quorate(&["custodian", "status", "ch"]);
    assert!(status.out.contains("RECOVERED without a majority"), "{status:?}");
    // A former member that restarts is rejected and does not disrupt the cluster.
    world.d.start_node(&node("ch", 1)).unwrap();
    world.send(&chat, &["after".into()]);
    world.d.kill(&node("ch", 1));
    reads_only_with_ch(&mut world, &chat, &["before", "after"]);
}
