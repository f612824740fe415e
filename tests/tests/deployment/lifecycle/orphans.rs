//! What deletions do with the keys that a lost home made after its last backup.

use super::restore::{act, delete_until_backup, own_chat, restore, texts};
use crate::simulated;
use crate::world::{HOME, World, node, run, topology};
use quorate_client::accounts::Keystore;
use serde_json::Value;
use std::time::Duration;

fn keys_of(deletion: &Value) -> usize {
    deletion["keys"].as_array().unwrap().len()
}

#[test]
#[ignore = "slow"]
fn repeated_deletions_end_in_a_lost_chat_and_after_the_revocation_of_their_device() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, target) = (own_chat(&world), world.scratch().join("target").display().to_string());
    let phone = world.scratch().join("phone");
    let (dir, keystore) = (world.dir().to_str().unwrap(), phone.to_str().unwrap());
    world.quorate_ok(&["device", "add", "--to", keystore]);
    world.quorate_ok(&["home", "backup", &target]);

    // The phone is revoked within the collection window, so the new key is made afterwards.
    let with_phone = ["--deployment", dir, "--keystore", keystore, "--json"];
    let deleted = run("quorate", &[&with_phone[..], &["message", "delete", &chat, "1"]].concat());
    let deleted: Value = serde_json::from_str(&deleted.out).expect(&deleted.err);
    let device = Keystore::load(&phone).unwrap().device().unwrap().to_string();
    world.quorate_ok(&["device", "revoke", &device]);
    simulated::sleep(Duration::from_secs(40));
    let show = ["deletion", "show", &chat, deleted["id"].as_str().unwrap()];
    assert!(world.quorate(&show).out.contains("the home's next backup"));
    let lost = own_chat(&world);
    let in_lost = delete_until_backup(&world, &lost, 1);
    simulated::sleep(Duration::from_secs(2));

    simulated::kill(&node(HOME, 1));
    let config = &world.d.layout.home().nodes[0].config;
    super::restore::empty_for_restore(config);
    std::fs::create_dir(config.with_file_name("data")).unwrap();
    simulated::start_all();
    simulated::wait_ready();
    let restored = restore(&world, &target, &[]);
    assert!(restored.out.contains("created after the backup"), "{restored:?}");
    simulated::sleep(Duration::from_secs(40));
    assert_eq!(texts(&world, &chat), ["b"]);
    simulated::sleep(Duration::from_secs(20));
    world.quorate_ok(&["home", "backup", &target]);
    assert_eq!(keys_of(&act(&world, &[&show[..], &["--wait", "unreadable"]].concat())), 1);

    // The next deletion destroys the lost home's key too.
    world.quorate_ok(&["home", "backup", "--disable"]);
    let next = act(&world, &["message", "delete", &chat, "2", "--now", "--wait", "unreadable"]);
    assert_eq!(keys_of(&next), 3, "{next}");

    // The lost chat gets no new key, so custodians wait for a day.
    simulated::skip(Duration::from_secs(25 * 3_600));
    let ended = act(&world, &["deletion", "show", &lost, &in_lost, "--wait", "unreadable"]);
    assert_eq!(keys_of(&ended), 2, "{ended}");
}
