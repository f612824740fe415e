//! Nodes that move to other addresses.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, all, eventually, node, topology};
use quorate_deployment::pki::enrolment;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Replaces an address everywhere in a configuration.
pub(crate) fn edit_config(path: &Path, from: SocketAddr, to: SocketAddr) {
    let text = std::fs::read_to_string(path).unwrap();
    std::fs::write(path, text.replace(&format!("\"{from}\""), &format!("\"{to}\""))).unwrap();
}

#[test]
#[ignore = "slow"]
fn one_node_and_then_the_whole_home_move_to_new_addresses() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let chat = world.chat("moving");
    let places = world.d.layout.home().nodes.clone();
    let on_host = |host: u8, at: SocketAddr| SocketAddr::from(([127, 0, 0, host], at.port()));
    let start_and_check = |world: &mut World, host: u8| {
        world.d.start_all().unwrap();
        world.wait_ready();
        world.send(&chat, &[format!("host {host}")]);
        world.wait_equal_states(HOME, WAIT);
        eventually(WAIT, || {
            let shown = world.quorate(&["cluster", "show", HOME]).out;
            anyhow::ensure!(shown.contains(&format!("node 3 at 127.0.0.{host}:")), "{shown}");
            Ok(())
        })
        .unwrap();
    };

    // Only the node's own configuration changes, and the others keep running.
    world.d.stop(&node(HOME, 3)).unwrap();
    edit_config(&places[2].config, places[2].peer, on_host(2, places[2].peer));
    start_and_check(&mut world, 2);

    let dir = world.dir().join(HOME);
    for place in &places {
        world.d.kill(&node(HOME, place.id));
        let new = on_host(3, place.peer);
        let request = enrolment::prepare(place.config.parent().unwrap(), &new.to_string());
        let to = format!("{}={}", place.id, request.unwrap());
        world.quorate_ok(&["home", "move-node", dir.to_str().unwrap(), "--node", &to, "--no-push"]);
        // On one machine, a wildcard would also answer at the old address.
        edit_config(&place.config, ([0, 0, 0, 0], new.port()).into(), new);
    }
    start_and_check(&mut world, 3);
    assert_eq!(world.texts(&chat), ["host 2", "host 3"]);
}

#[test]
#[ignore = "slow"]
fn new_node_skips_a_directory_that_it_cannot_read_or_write() {
    let world = World::lay_out(&topology(1, [1; 3], ""));
    let dir = world.dir().join(HOME);
    let new_node = |id: u64| {
        let ran = Shell::of(&world).set("N", id).execute(
            r#"REQUEST=$(quorate-node prepare "[fd00::$N]:7001" --dir ae/node-$N)
            quorate home new-node ae --node "$N=$REQUEST" --no-push"#,
        );
        assert_eq!(ran.code, Some(0), "{ran:?}");
        ran.err
    };
    assert_eq!(new_node(2), "");
    // File modes would not stop root.
    std::fs::create_dir(dir.join("node-1/descriptor.json.new")).unwrap();
    std::fs::remove_file(dir.join("node-1/config.toml")).unwrap();
    let warning = new_node(3);
    assert!(warning.contains("node-1/descriptor.json"), "{warning}");
    let read = |file: &str| std::fs::read_to_string(dir.join(file)).unwrap();
    assert!(read("node-2/descriptor.json").contains("[fd00::3]:7001"));
    assert!(read("node-3/config.toml").contains("[::]:7001"));
}

#[test]
#[ignore = "slow"]
fn a_custodian_moves_to_a_new_address_and_still_releases_its_shares() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, ch, dir) = (world.chat("moving"), node("ch", 1), world.dir().to_owned());
    world.send(&chat, &["before".into()]);
    let stored = || {
        anyhow::ensure!(!world.wait(world.client().chat(&chat, false))?.under_replicated);
        Ok(())
    };
    eventually(WAIT, stored).unwrap();
    world.d.running.clear();
    let new = SocketAddr::from(([127, 0, 0, 2], world.d.node(&ch).peer.port()));
    Shell::at(&world, "ch", 1)
        .on_node(&dir.join("ch/node-1"))
        .set("ADDRESS", new)
        .run("nodes#a-node-gets-a-new-address");
    edit_config(&world.d.node(&ch).config, ([0, 0, 0, 0], new.port()).into(), new);
    // Without `sg`, the key needs the share of `ch`.
    for other in [HOME, "is"] {
        world.d.start_node(&node(other, 1)).unwrap();
    }
    world.d.start_node(&ch).unwrap();
    world.wait_ready();
    assert!(TcpStream::connect(world.d.node(&ch).peer).is_err(), "the old address answers");
    assert_eq!(eventually(WAIT, || world.wait(all(&world.client(), &chat))).unwrap(), ["before"]);
}
