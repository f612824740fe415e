//! Runs `docs/operations/upgrade.md`. Debug builds simulate the later versions.

use super::guide::Shell;
use super::restore::{assert_fails, lose_home, own_chat, restore, texts};
use crate::world::{HOME, World, eventually, node, topology};
use anyhow::ensure;
use quorate_core::types::codec;
use quorate_core::version::{Build, NEWEST_LEVEL};
use quorate_deployment::config::Config;
use quorate_deployment::layout::NodeLayout;
use quorate_deployment::pki::{CertSource, TrustStore};
use quorate_net::peer::{
    CallError, PeerClient, PeerClientOptions, PeerIdentity, ServiceError, services,
};
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::backup::{BACKUP_VERSION, SignedFile};
use quorate_protocol::peer::{CustodianReply, CustodianRequest};
use quorate_tests::deployment::{NodeName, tail};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);
const AHEAD: &str = "QUORATE_VERSIONS_AHEAD";

/// Unpacks three releases. `systemctl` only stops a node, and [`install`] starts it again.
const SET_UP: &str = r#"
for n in 0 1 2; do
    mkdir release-$n
    printf '#!/bin/sh\nQUORATE_VERSIONS_AHEAD=%s exec quorate-node "$@"\n' $n >release-$n/quorate-node
    chmod +x release-$n/quorate-node
done
mkdir bin
BIN=bin
systemctl() { cmp "$RELEASE/quorate-node" bin/quorate-node && kill "$PID"; }
"#;

fn select(world: &World, shell: &Shell, name: &NodeName, release: u32) {
    let NodeLayout { config, health, .. } = world.d.node(name);
    shell.set("CONFIG", config.display()).set("HEALTH", health).set("CLUSTER", &name.0);
    shell.set("RELEASE", format!("release-{release}")).set("PID", world.d.running[name].pid());
}

fn start(world: &mut World, name: &NodeName, release: u32) {
    world.d.start_node_with(name, &[(AHEAD, &release.to_string())]).unwrap();
}

fn exit_code(world: &mut World, name: &NodeName) -> Option<i32> {
    world.d.running.remove(name).unwrap().wait(WAIT).unwrap()
}

fn install(world: &mut World, shell: &Shell, name: &NodeName, release: u32) {
    select(world, shell, name, release);
    shell.run("upgrade#upgrade-one-node-at-a-time/1");
    assert_eq!(exit_code(world, name), Some(0));
    start(world, name, release);
    shell.run("upgrade#upgrade-one-node-at-a-time/2");
}

/// Checks that a stopped node refuses to run `release`, and names the next version.
fn assert_refuses(world: &mut World, name: &NodeName, release: u32, reason: &str) {
    std::fs::write(world.d.log_of(name), "").unwrap();
    start(world, name, release);
    let (code, log) = (exit_code(world, name), tail(&world.d.log_of(name)));
    let advice = format!("use version {}", Build::later(1).version);
    assert!(code == Some(73) && log.contains(reason) && log.contains(&advice), "{code:?}\n{log}");
}

fn wait_for_error(world: &World, args: &[&str], error: &str) {
    let failed = eventually(WAIT, || {
        let ran = world.quorate(args);
        assert_ne!(ran.code, Some(0), "{ran:?}");
        ensure!(ran.err.contains(error), "{ran:?}");
        Ok(())
    });
    failed.unwrap();
}

/// Whether the state of a stopped node has rows of the simulated next version.
fn has_new_rows(shell: &Shell, (cluster, id): &NodeName) -> bool {
    let grep = format!("grep -rq 'simulated format' {cluster}/node-{id}/data/group-*");
    shell.execute(&grep).code == Some(0)
}

/// Waits until a node that runs the next version has rewritten its rows, and restarts it.
fn assert_migrates(world: &mut World, shell: &Shell, name: &NodeName) {
    let migrated = eventually(WAIT, || {
        let metric = |metric| world.metric(name, metric);
        let (running, rows) =
            (metric("quorate_migration_running"), metric("quorate_migration_rows"));
        ensure!(running == 0.0 && rows > 0.0, "{running} groups migrate, {rows} rows are done");
        let shown = world.quorate(&["cluster", "show", &name.0]);
        ensure!(shown.out.contains(", migrated ") && !shown.out.contains("migrating"), "{shown:?}");
        Ok(())
    });
    migrated.unwrap();
    world.d.stop(name).unwrap();
    assert!(has_new_rows(shell, name));
    start(world, name, 1);
    world.wait_ready();
}

/// Checks that a custodian refuses a later version's requests as not done, and answers the next one.
async fn send_unknown_requests(home: &Config) -> anyhow::Result<()> {
    let trust = TrustStore::load(&home.trust.own, &home.trust.dir)?;
    let certs = CertSource::load("peer", &home.tls.cert, &home.tls.key)?;
    let client = PeerClient::new(trust, certs, PeerClientOptions { in_flight_max: 8 });
    let role = quorate_deployment::config::ClusterRole::Custodian;
    let to = PeerIdentity { role, cluster: "sg".into(), node: 1 };
    let call =
        |service, variant| client.call(&to, service, vec![PROTOCOL_VERSION, variant, 0], WAIT);
    let reply: CustodianReply =
        codec::decode("reply", PROTOCOL_VERSION, &call(services::CUSTODIAN, 250).await?)?;
    ensure!(matches!(reply, CustodianReply::Invalid { .. }), "{reply:?}");
    let refused = call(999, 0).await;
    ensure!(matches!(refused, Err(CallError::Refused(ServiceError::NoService(_)))), "{refused:?}");
    client.call(&to, services::CUSTODIAN, CustodianRequest::SealingKey.encode(None), WAIT).await?;
    Ok(())
}

#[test]
#[ignore = "slow"]
fn nodes_can_go_back_until_the_upgrade_is_finalized() {
    let world = &mut World::start(&topology(3, [1, 1, 1], ""));
    let (chat, mut texts) = (world.chat("upgrade"), Vec::new());
    let mut write_and_read = |world: &World| {
        texts.push(format!("message {}", texts.len()));
        let (client, message) = (world.client(), crate::world::message(&texts[texts.len() - 1]));
        let read = eventually(WAIT, || {
            world.wait(client.append(&chat, vec![message.clone()]))?;
            world.wait(crate::world::all(&client, &chat))
        });
        assert_eq!(read.unwrap(), texts);
    };
    let shell = &Shell::of(world);
    assert_eq!(shell.execute(SET_UP).code, Some(0));
    let (old, new, third) = (NEWEST_LEVEL, NEWEST_LEVEL + 1, node(HOME, 3));
    let finalize = ["cluster", "finalize-upgrade", HOME];
    // New clusters need no finalizing.
    shell.set("CLUSTER", HOME);
    shell.run_until("upgrade#before-you-begin", &format!("ae {old}, ch {old}, is {old}, sg {old}"));

    // One custodian and the whole home run the next version, and write only old formats.
    for name in [node("ch", 1), node(HOME, 1), node(HOME, 2), third.clone()] {
        install(world, shell, &name, 1);
        write_and_read(world);
    }
    shell.run_until("upgrade#before-you-begin", &format!("raises it to {new}"));
    install(world, shell, &third, 0);
    write_and_read(world);
    world.wait_equal_states(HOME, WAIT);
    wait_for_error(world, &finalize, "node 3 still runs version");

    // Skipping a version fails before anything is installed, and at the start.
    select(world, shell, &third, 2);
    let checked = shell.try_run("upgrade#upgrade-one-node-at-a-time/1");
    assert!(checked.code == Some(2) && format!("{checked:?}").contains("too new"), "{checked:?}");
    world.d.stop(&third).unwrap();
    assert_refuses(world, &third, 2, "too new");
    wait_for_error(world, &finalize, "node 3 does not answer");
    assert!(!has_new_rows(shell, &third));

    assert_eq!(shell.execute("cp -a --sparse=always ae/node-3/data old-data").code, Some(0));
    start(world, &third, 1);
    for cluster in ["ch", HOME] {
        shell.set("CLUSTER", cluster).run_until("upgrade#finalize", "feature level");
    }
    write_and_read(world);
    assert_migrates(world, shell, &node("ch", 1));
    assert_migrates(world, shell, &node(HOME, 2));
    write_and_read(world);
    world.wait_equal_states(HOME, WAIT);
    shell.run_until("upgrade#before-you-begin", &format!("ae {new}, ch {new}, is {old}, sg {old}"));

    // Only a company that has finalized can sign the level, and a charter needs all of them.
    let as_company = |name| {
        let shell = Shell::of(world);
        shell.set("QUORATE_DEPLOYMENT", world.dir().join(name).display()).set("LEVEL", new);
        shell.set("AUTHORITY_DESCRIPTORS", "");
        shell
    };
    as_company("ch").run("upgrade#raise-the-level-of-the-deployment/1");
    for (company, block, reason) in [
        ("is", "upgrade#raise-the-level-of-the-deployment/1", "nothing was signed"),
        (HOME, "upgrade#raise-the-level-of-the-deployment/2", "is, sg; a company signs"),
    ] {
        let ran = as_company(company).try_run(block);
        assert!(ran.code == Some(5) && ran.err.contains(reason), "{ran:?}");
    }
    let config = Config::load(&world.d.node(&third).config).unwrap();
    eventually(WAIT, || world.wait(send_unknown_requests(&config))).unwrap();

    // The old version is refused on upgraded data, on an older disk, and as a new node.
    world.d.kill(&third);
    assert_refuses(world, &third, 0, "/data: version");
    assert_eq!(shell.execute("rm -r ae/node-3/data; mv old-data ae/node-3/data").code, Some(0));
    assert_refuses(world, &third, 0, "upgrade was finalized");
    let address = format!("127.0.0.1:{}", config.listen.peer.port() + 100);
    let created = shell.execute(&format!(
        "quorate home new-node ae --node 4=$(quorate-node prepare {address} --dir ae/node-4)"
    ));
    assert_eq!(created.code, Some(0), "{created:?}");
    let config = world.dir().join("ae/node-4/config.toml");
    let fourth = NodeLayout { id: 4, config, ..world.d.node(&third).clone() };
    world.d.layout.clusters[0].nodes.push(fourth);
    start(world, &node(HOME, 4), 0);
    wait_for_error(
        world,
        &["cluster", "add-node", HOME, "--node", "4", "--address", &address],
        "too old",
    );
    write_and_read(world);
}

#[test]
#[ignore = "slow"]
fn a_new_home_restores_the_level_before_and_a_later_one_only_once_it_is_finalized() {
    let world = &mut World::start(&topology(1, [1, 1, 1], ""));
    let (chat, home, shell) = (own_chat(world), node(HOME, 1), &Shell::of(world));
    let target = &world.scratch().join("backup").display().to_string();
    let replace_home = |world: &mut World, release| {
        world.quorate_ok(&["home", "backup", target]);
        lose_home(world);
        start(world, &home, release);
        world.wait_ready();
    };
    let restart_with_next_version = |world: &mut World| {
        world.d.stop(&home).unwrap();
        let had_new_rows = has_new_rows(shell, &home);
        start(world, &home, 1);
        world.wait_ready();
        had_new_rows
    };
    let assert_restores = |world: &World| {
        let ran = restore(world, target, &[]);
        assert_eq!(ran.code, Some(0), "{ran:?}");
        assert_eq!(texts(world, &chat), ["a", "b"]);
    };

    // A new cluster begins at the level of its version, although its company has signed a lower one.
    replace_home(world, 1);
    assert_restores(world);
    assert!(restart_with_next_version(world));

    replace_home(world, 0);
    let needs = format!("the backup needs feature level {}", NEWEST_LEVEL + 1);
    assert_fails(&restore(world, target, &[]), &needs);
    assert!(!restart_with_next_version(world));
    assert_fails(&restore(world, target, &[]), &needs);
    shell.set("CLUSTER", HOME).run_until("upgrade#finalize", "feature level");
    assert_restores(world);
}

#[test]
fn data_and_backups_of_earlier_versions_are_refused_with_the_way_over() {
    let mut world = World::start(&topology(1, [1, 1, 1], ""));
    let home = node(HOME, 1);
    let config = Config::load(&world.d.node(&home).config).unwrap();
    let assert_refused = |ran: crate::world::Ran, code| {
        let says_why = ran.err.contains(quorate_core::version::UNREADABLE);
        assert!(ran.code == Some(code) && says_why, "{ran:?}");
    };

    let target = world.scratch().join("backup");
    let target = target.to_str().unwrap();
    world.chat("backed up");
    world.quorate_ok(&["home", "backup", target]);
    let certs = CertSource::load("peer", &config.tls.cert, &config.tls.key).unwrap();
    let manifests = format!("{target}/{HOME}-{}/manifests", config.deployment);
    for path in std::fs::read_dir(&manifests).unwrap().map(|entry| entry.unwrap().path()) {
        let bytes = std::fs::read(&path).unwrap();
        let mut file: SignedFile = codec::decode("file", BACKUP_VERSION, &bytes).unwrap();
        // The version byte of the manifests of rc.4 to rc.7.
        file.payload.0[0] = 2;
        let signed = certs.attest(&file.signed_bytes(&config.deployment, None)).unwrap();
        file.signature.0 = signed.signature;
        std::fs::write(path, codec::encode(BACKUP_VERSION, &file)).unwrap();
    }
    for command in ["restore", "backup"] {
        assert_refused(world.quorate(&["home", command, target]), 1);
    }

    world.d.stop(&home).unwrap();
    let rc_7 = "written by 0.2.0-rc.7\n";
    for (level, last_line) in [(1, ""), (2, ""), (3, ""), (3, rc_7)] {
        let format = format!("quorate data directory\nlevel {level}\nsince 0.2.0\nstore redb\n");
        std::fs::write(config.data_dir.join("FORMAT"), format + last_line).unwrap();
        assert_refused(crate::world::run_node(&world.d.node(&home).config), 73);
    }
}
