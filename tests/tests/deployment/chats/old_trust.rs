//! Clients whose trust files are older than the custodians' keys and the charter.

use crate::world::{CUSTODIANS, HOME, Ran, TESTER, World, node, run, sleep, topology};
use quorate_authz::chain::ChainId;
use quorate_client::deployment::{ClientFile, Deployment};
use quorate_protocol::api::StatementAck;
use quorate_protocol::known_trust::KnownTrust;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);

/// Makes a user's directory with a copy of the present charter and descriptors.
fn user_dir(world: &World, name: &str) -> PathBuf {
    let dir = world.scratch().join(name);
    fs::create_dir_all(dir.join("trust")).unwrap();
    for file in fs::read_dir(world.dir().join(HOME).join("trust")).unwrap().flatten() {
        fs::copy(file.path(), dir.join("trust").join(file.file_name())).unwrap();
    }
    let mut file = ClientFile::from_layout(&world.d.layout);
    file.trust = Some("trust".into());
    file.operator.clear();
    file.write(&dir).unwrap();
    dir
}

fn quorate(world: &World, dir: &Path, args: &[&str]) -> Ran {
    let keystore = world.dir().join("keystores").join(TESTER);
    let place = ["--deployment", dir.to_str().unwrap(), "--keystore", keystore.to_str().unwrap()];
    run("quorate", &[&place[..], args].concat())
}

#[track_caller]
fn assert_ok(ran: Ran) {
    assert_eq!(ran.code, Some(0), "{ran:?}");
}

#[test]
#[ignore = "slow"]
fn a_client_whose_trust_file_is_three_key_periods_old_still_works() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("old");
    world.send(&chat, &["goes".into(), "stays".into()]);
    let [active, absent] = ["active", "absent"].map(|name| user_dir(&world, name));
    assert_ok(quorate(&world, &active, &["device", "fetch"]));

    let answer = world.join_custodian("nz");
    let revision = world.revise(&[answer.to_str().unwrap(), "--replace", "sg=nz"]);
    for company in [HOME, "nz", "ch", "is", "sg"] {
        assert_ok(world.accept(company, &revision));
    }
    world.start_joined("nz");
    sleep(WAIT);
    for period in 2..=4 {
        assert_eq!(CUSTODIANS.map(|name| world.renew_keys(name)), [period; 3]);
    }
    sleep(WAIT);

    // One has asked today already, so only the unknown signatures make it ask again.
    assert_ok(quorate(&world, &active, &["device", "fetch"]));
    let delete = ["message", "delete", &chat, "1", "--now", "--wait", "unreadable"];
    assert_ok(quorate(&world, &absent, &delete));
    for dir in [&active, &absent] {
        let stored = Deployment::find(Some(dir.as_path())).unwrap().known(None).unwrap().unwrap();
        assert!(stored.policies()[0].custodians().iter().any(|id| id.as_str() == "nz"));
    }
}

#[test]
#[ignore = "slow"]
fn a_client_learns_of_an_ended_key_without_the_home_and_remembers_it() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("old").parse().unwrap();
    let (tip, acks) = world.wait(world.client().set_timer(chat, Some(86_400))).unwrap();
    let (dir, chain) = (user_dir(&world, "user"), ChainId::Chat(chat));
    let load = || Deployment::find(Some(dir.as_path())).unwrap().known(None).unwrap().unwrap();
    let signer = &acks.acks[0].custodian;
    let counts = || load().judge(chain, tip, &acks).signed.contains(signer);
    assert!(counts());

    world.decide(signer, &["end-keys", "1"]);
    sleep(Duration::from_secs(30));
    let of_node = world.dir().join(HOME).join("node-1/trust");
    for source in [&[][..], &["--trust", of_node.to_str().unwrap()][..]] {
        let file = world.quorate_ok(&[source, &["trust", "export"][..]].concat());
        let keys = serde_json::from_str::<KnownTrust>(&file).unwrap().keys(0);
        assert!(keys.iter().all(|(id, of)| of.present.is_none() == (id.as_str() == signer)));
    }
    for name in [HOME, signer.as_str()] {
        world.d.kill(&node(name, 1));
    }
    let unknown = [StatementAck { entry: u64::MAX, ..acks.acks[0].clone() }];
    world.wait(async { load().updated(chain, &unknown).await });
    assert!(!counts());
}
