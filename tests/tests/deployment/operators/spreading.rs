//! A company changes its nodes or keys, and nobody at another company has to act.

use crate::lifecycle::guide::Shell;
use crate::operators::entities::free_ports;
use crate::world::{HOME, World, eventually, node, run, topology};
use quorate_client::accounts::keystore::Keystore;
use quorate_client::deployment::Deployment;
use quorate_deployment::config::Config;
use quorate_deployment::layout::NodeLayout;
use quorate_deployment::pki::{CertSource, Descriptor, TrustStore};
use quorate_net::peer::{CallError, PeerClient, services};
use quorate_protocol::api::operator::GetTrust;
use quorate_tests::deployment::http_get;
use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls;

/// Shorter than the regular exchange, so only an immediate one passes.
const WAIT: Duration = Duration::from_secs(40);
const OTHERS: [&str; 3] = [HOME, "is", "sg"];

/// Waits until the other companies' nodes have the newest descriptor of `name`.
fn wait_spread(world: &World, name: &str) {
    let newest = Descriptor::load(&world.dir().join(name).join("descriptor.json")).unwrap();
    for other in OTHERS {
        let operator = Deployment::find(Some(world.dir())).unwrap().operator(other).unwrap();
        let has_it = || {
            let all = world.wait(operator.call(&GetTrust {}))?.descriptors;
            let mut all = all.iter().flat_map(|d| serde_json::from_str::<Descriptor>(d.0.get()));
            anyhow::ensure!(all.any(|d| d == newest), "{other} lacks the descriptor of {name}");
            Ok(())
        };
        eventually(WAIT, has_it).unwrap();
    }
}

/// Runs a script until it succeeds.
fn insist(shell: &Shell, script: &str) -> String {
    let succeeds = || {
        let ran = shell.execute(script);
        anyhow::ensure!(ran.code == Some(0), "{script}: {ran:?}");
        Ok(ran.out)
    };
    eventually(WAIT, succeeds).unwrap()
}

/// Adds node 2 to `ch`. It gets the log key only after the officers' approval.
fn add_node(world: &mut World, shell: &Shell) {
    let address = format!("127.0.0.1:{}", free_ports());
    shell.set("ADDRESS", &address);
    insist(
        shell,
        "quorate custodian new-node ch --node 2=$(quorate-node prepare $ADDRESS --dir ch/node-2)",
    );
    insist(shell, "quorate-node --check --config ch/node-2/config.toml");
    let config = world.dir().join("ch/node-2/config.toml");
    let (log_key, listen) =
        (config.with_file_name("log.key"), Config::load(&config).unwrap().listen);
    world.d.layout.clusters[1].nodes.push(NodeLayout {
        id: 2,
        config,
        peer: address.parse().unwrap(),
        operator: ([127, 0, 0, 1], listen.operator.port()).into(),
        health: listen.health,
        client: None,
        registry: listen.registry,
        audit: listen.audit,
    });
    world.d.start_node(&node("ch", 2)).unwrap();
    let (_, why) = eventually(WAIT, || http_get(&listen.health.to_string(), "/readyz")).unwrap();
    assert!(why.contains("log and witness keys"), "{why}");
    let key = insist(&Shell::at(world, "ch", 2), "op $OPERATOR GET /v1/keys | jq -r .transfer_key");
    assert!(!log_key.exists());
    world.decide("ch", &["approve-node", "2", key.trim()]);
    insist(shell, "quorate --deployment ch setup status | grep 'add-node ch --node 2'");
    insist(shell, "quorate cluster add-node ch --node 2 --address $ADDRESS");
    world.wait_ready();
    assert!(log_key.exists());
}

/// Removes and revokes node 1 of `ch`, while a thief uses its certificate.
fn revoke_first_node(world: &mut World, shell: &Shell) {
    let Config { trust, tls, .. } = Config::load(&world.d.node(&node("ch", 1)).config).unwrap();
    let trust = TrustStore::load(&trust.own, &trust.dir).unwrap();
    let certs = CertSource::load("peer", &tls.cert, &tls.key).unwrap();
    let thief = PeerClient::new(trust, certs.clone(), Default::default());
    let call = |world: &World, other| {
        let to = thief.target(other, 1).unwrap();
        world.wait(thief.call(&to, services::FEATURE_LEVEL, vec![], WAIT))
    };
    let ada = super::people::add(world, "ch", "ada", "operate,freeze");
    let early = shell.try_run("nodes#revoke-a-node");
    assert!(early.code == Some(2) && early.err.contains("still a member"), "{early:?}");
    insist(shell, "quorate cluster transfer-leader ch --to 2");
    let removed = insist(shell, "quorate cluster remove-node ch --node 1 --yes");
    assert!(removed.contains("revoke-node"), "{removed}");
    world.d.kill(&node("ch", 1));
    let (second, status) = (Shell::at(world, "ch", 2), "op $OPERATOR GET /v1/status");
    insist(&second, &format!("{status} | grep revoke-node"));
    assert!(OTHERS.iter().all(|other| call(world, other).is_ok()));

    shell.run("nodes#revoke-a-node");
    shell.run("nodes#revoke-a-node");
    wait_spread(world, "ch");
    for other in OTHERS {
        call(world, other).unwrap_err();
        assert!(matches!(call(world, other), Err(CallError::NotSent(_))));
    }
    assert!(!insist(&second, status).contains("revoke-node"));
    let own = Deployment::find(Some(&world.dir().join("ch"))).unwrap();
    assert_eq!(own.file.operator["ch"].endpoints.len(), 1);
    people_refuse_the_thief(world, &ada, &certs);
}

/// The directory of `ada` is older than the revocation, and lists the thief first.
fn people_refuse_the_thief(world: &World, ada: &Shell, stolen: &Arc<CertSource>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let Deployment { dir, mut file, .. } =
        Deployment::find(Some(&world.scratch().join("ada"))).unwrap();
    file.operator.get_mut("ch").unwrap().endpoints[0] =
        format!("https://{}", listener.local_addr().unwrap());
    file.write(&dir).unwrap();
    let config = quorate_deployment::pki::tls::client_plane_server(stolen);
    std::thread::spawn(move || {
        for tcp in listener.incoming().flatten() {
            let mut tls = rustls::StreamOwned::new(
                rustls::ServerConnection::new(config.clone()).unwrap(),
                tcp,
            );
            while tls.read(&mut [0; 4096]).is_ok_and(|bytes| bytes > 0) {
                let _ = tls.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}");
            }
        }
    });
    let refused = "2>&1 || true; } | grep 'has revoked this node'";
    insist(ada, &format!("{{ quorate custodian unlock ch --own {refused}"));
    // The thief's answer would fail the command.
    let freeze = format!("quorate custodian freeze ch --reason theft --chat {}", "07".repeat(32));
    assert!(insist(ada, &format!("rm -rf ada/client; {freeze}")).contains("Froze chat"));

    // The directory remembers the revocation when only the thief answers.
    insist(ada, &format!("{{ quorate custodian keys show ch {refused}"));
    file.operator.get_mut("ch").unwrap().endpoints.truncate(1);
    file.write(&dir).unwrap();
    insist(ada, &format!("{{ {freeze} {refused}"));
}

#[test]
#[ignore = "slow"]
fn new_nodes_revocations_and_rotations_reach_all_companies() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("spreading");
    world.send(&chat, &["before".into()]);
    let replicated = || {
        anyhow::ensure!(!world.wait(world.client().chat(&chat, false))?.under_replicated);
        Ok(())
    };
    eventually(WAIT, replicated).unwrap();
    let shell = Shell::at(&world, "ch", 1);
    shell.set("QUORATE_DEPLOYMENT", "ch");
    add_node(&mut world, &shell);
    wait_spread(&world, "ch");
    revoke_first_node(&mut world, &shell);

    let name = &world.d.layout.authorities[0].name.clone();
    shell.set("QUORATE_DEPLOYMENT", name).run("sign-in#replace-the-statement-key/1");
    wait_spread(&world, name);
    insist(&shell, &format!("rm {name}/ca.key {name}/identity.key"));
    let sent = shell.run("sign-in#replace-the-statement-key/2");
    assert!(sent.contains("ch, is, sg"), "the authority has found the new node: {sent}");
    let (outside, keystore) = (world.dir().join("ch"), world.scratch().join("user"));
    let user =
        ["--deployment", outside.to_str().unwrap(), "--keystore", keystore.to_str().unwrap()];
    let ran =
        run("quorate", &[&user[..], &["login", "--name", "eva", "--authority", name]].concat());
    assert_eq!(ran.code, Some(0), "{ran:?}");
    std::fs::copy(keystore.join("request.json"), world.dir().join("request.json")).unwrap();
    shell.set("DEVICE", Keystore::load(&keystore).unwrap().device().unwrap());
    shell.run_until("sign-in#enrol-a-person", "Confirmed by ch, is, sg");

    // Without `sg` and the home's lease, a read needs the new node and the stored descriptor.
    world.d.kill(&node("sg", 1));
    world.d.kill(&node(HOME, 1));
    insist(&shell, "quorate-node --check --config ae/node-1/config.toml");
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    assert_eq!(world.texts(&chat), ["before"]);
}
