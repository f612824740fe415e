//! Shredding makes an epoch permanently unreadable and leaves other epochs intact.

use crate::world::{CUSTODIANS, HOME, World, node, offline, run, topology};
use quorate_core::types::ChatId;
use quorate_home::read;
use quorate_tests::deployment::NodeName;

/// Exit code for too few custodians.
const NO_QUORUM: Option<i32> = Some(4);

/// Returns the newest key id of `chat`. Restarts the home, dropping its leases.
pub(crate) fn key_of(world: &mut World, chat: &str) -> String {
    world.d.stop(&node(HOME, 1)).unwrap();
    let config = world.d.node(&node(HOME, 1)).config.clone();
    let id: ChatId = chat.parse().unwrap();
    let look = |shard| {
        offline(&config, shard, |kv| {
            let row = read::chat(kv, &id).unwrap()?;
            row.last.map(|(_, key)| key.to_string())
        })
    };
    let key = (0..2).find_map(look).unwrap();
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    key
}

#[test]
fn what_a_blocking_set_has_shredded_is_refused_for_ever_and_the_rest_is_read() {
    let mut world = World::start(&topology(1, [3, 1, 1], ""));
    let (gone, stays) = (world.chat("to be shredded"), world.chat("stays"));
    world.send(&gone, &["secret".into()]);
    world.send(&stays, &["kept".into()]);
    let key = format!("{gone}:{}", key_of(&mut world, &gone));
    let get = ["message", "get", &gone, "1"];
    assert!(world.quorate_ok(&get).contains("secret"));

    let shred = |world: &World, c: &str, more: &[&str]| {
        let args = ["officer", "propose", c, "--reason", "asked", "shred", "--share", &key];
        world.quorate(&[&args[..], more].concat())
    };
    let unasked = shred(&world, "ch", &[]);
    assert_eq!(unasked.code, Some(2), "{unasked:?}");
    assert!(unasked.err.contains("--yes"), "{unasked:?}");
    assert!(world.quorate_ok(&get).contains("secret"));
    for custodian in CUSTODIANS {
        let done = shred(&world, custodian, &["--yes"]);
        assert_eq!(done.code, Some(0), "{done:?}");
        assert!(
            done.out.contains("shares: destroyed") && done.out.contains(" (log entry "),
            "{done:?}"
        );
        let again = shred(&world, custodian, &["--yes"]);
        assert!(again.out.contains("shares: already destroyed"), "{again:?}");
    }
    let refused = |world: &World| {
        let ran = world.quorate(&get);
        assert_eq!(ran.code, NO_QUORUM, "{ran:?}");
        let said = |c: &&str| ran.err.contains(&format!("{c} refused"));
        assert!(CUSTODIANS.iter().filter(|c| said(c)).count() >= 2, "{ran:?}");
        assert!(!ran.out.contains("secret"), "{ran:?}");
    };
    key_of(&mut world, &stays); // The home is restarted: nothing is leased.
    refused(&world);
    assert_eq!(world.texts(&stays), ["kept"]);
    // The key stays shredded after a leader change and a restart of every node.
    for name in world.d.names() {
        world.d.kill(&name);
    }
    world.d.start_all().unwrap();
    world.wait_ready();
    refused(&world);
    assert_eq!(world.texts(&stays), ["kept"]);
    named_by_dump(&mut world, &key);
}

/// With real processes, the cosignatures can come after the command has ended.
#[test]
fn a_shred_is_cosigned_before_its_command_ends() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("to be shredded");
    world.send(&chat, &["secret".into()]);
    let key = format!("{chat}:{}", key_of(&mut world, &chat));
    for custodian in CUSTODIANS {
        let done = world.decide(custodian, &["shred", "--share", &key, "--yes"]);
        assert!(done.contains("shares: destroyed (log entry "), "{done}");
    }
}

/// Checks that `quorate-node dump` shows the key only with `--names`, on all clusters.
fn named_by_dump(world: &mut World, key: &str) {
    let id = key.split_once(':').unwrap().1;
    for name in world.d.names() {
        world.d.stop(&name).unwrap();
    }
    let dump = |name: &NodeName, more: &[&str]| {
        let data = world.d.node(name).config.with_file_name("data");
        let out = run("quorate-node", &[&["dump", data.to_str().unwrap()], more].concat());
        assert_eq!(out.code, Some(0), "{out:?}");
        out.out
    };
    let mut releases = 0;
    for custodian in CUSTODIANS {
        let named = dump(&node(custodian, 1), &["--names", "--json"]);
        let line = named.lines().find(|l| l.contains("\"key\"") && l.contains(id));
        let line: serde_json::Value = serde_json::from_str(line.unwrap()).unwrap();
        assert_eq!((&line["state"], &line["cause"]), (&"tombstone".into(), &"shredded".into()));
        releases += named.matches("\"kind\":\"release\"").count();
        assert!(!dump(&node(custodian, 1), &[]).contains(id));
    }
    assert!(releases > 0, "no log names a release");
    let home = dump(&node(HOME, 1), &["--names", "--json"]);
    let dealt = home.lines().find(|l| l.contains("\"key_split\"") && l.contains(id));
    assert!(dealt.is_some_and(|l| l.contains("\"opened\"")), "{home}");
    assert!(home.contains("\"receipt\"") && !home.contains("secret"), "{home}");
}
