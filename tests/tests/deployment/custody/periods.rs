//! Renewing and ending the periods of a custodian's log and witness keys.

use super::rotation::dir_of;
use crate::failures::old_disks::{image, log_checkpoint, not_ready, put_back};
use crate::simulated;
use crate::world::{CUSTODIANS, HOME, Ran, World, all, eventually, node, sleep, topology};
use anyhow::ensure;
use quorate_authz::standing::DeviceStanding;
use quorate_core::crypto::vault::KeyKind;
use quorate_custody::VersionState;
use quorate_deployment::pki::{Descriptor, enrolment};
use serde_json::Value;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);

impl World {
    /// Gives each node of `cluster` a new issuing key, and restarts it.
    pub fn renew_issuing_keys(&mut self, cluster: &str) {
        let role = self.d.layout.cluster(cluster).unwrap().role;
        for name in self.d.names().into_iter().filter(|name| name.0 == cluster) {
            let (dir, id) = (dir_of(self, &name), name.1);
            let address = enrolment::prepared(&dir).unwrap().address();
            let request = enrolment::prepare_new_key(&dir, &address).unwrap();
            self.d.stop(&name).unwrap();
            // This also enrols the node, whose directory is in its company's.
            let ran =
                run(self, &format!("{role} token DIR/{cluster} --node {id} --request {request}"));
            assert_eq!(ran.code, Some(0), "{ran:?}");
            self.d.start_node(&name).unwrap();
            self.wait_ready();
        }
    }

    /// Renews all keys of `custodian`. Returns the new period's number, once all nodes know it.
    pub fn renew_keys(&mut self, custodian: &str) -> u32 {
        self.renew_issuing_keys(custodian);
        let number = json(self, &format!("custodian renew-keys DIR/{custodian}"))["number"].clone();
        for name in self.d.names().iter().filter(|name| self.d.is_running(name)) {
            let file = dir_of(self, name).join(format!("trust/{custodian}.json"));
            let knows = || {
                ensure!(number == Descriptor::load(&file)?.last_period_number(), "{name:?}");
                Ok(())
            };
            eventually(WAIT, knows).unwrap();
        }
        serde_json::from_value(number).unwrap()
    }
}

/// Runs a command line in which `DIR/` stands for the deployment's directory.
fn run(world: &World, line: &str) -> Ran {
    let line = line.replace("DIR/", &format!("{}/", world.dir().display()));
    world.quorate(&Vec::from_iter(line.split(' ')))
}

/// Repeats a command until it succeeds, and returns its result.
#[track_caller]
fn json(world: &World, line: &str) -> Value {
    let attempt = || {
        let ran = run(world, &format!("--json {line}"));
        ensure!(ran.code == Some(0), "{line}: {ran:?}");
        Ok(serde_json::from_str(ran.out.lines().last().unwrap())?)
    };
    eventually(WAIT, attempt).unwrap()
}

#[track_caller]
fn assert_needs_issuing_keys(world: &World) {
    let ran = run(world, "custodian renew-keys DIR/ch");
    assert!(ran.code != Some(0) && ran.err.contains("needs a new issuing key"), "{ran:?}");
}

fn kept_chat(world: &World) -> String {
    let chat = world.chat("periods");
    world.send(&chat, &["kept".into()]);
    chat
}

/// Returns whether a home without leases reads `chat` while only `ch` and `is` run.
fn ch_releases(world: &mut World, chat: &str) -> bool {
    world.d.stop(&node("sg", 1)).unwrap();
    world.d.stop(&node(HOME, 1)).unwrap();
    world.d.start_node(&node(HOME, 1)).unwrap();
    let texts = eventually(WAIT / 2, || world.wait(all(&world.client(), chat)));
    world.d.start_node(&node("sg", 1)).unwrap();
    texts.is_ok_and(|texts| texts == ["kept"])
}

#[test]
#[ignore = "slow"]
fn shares_moves_and_proofs_of_deletions_outlast_key_periods() {
    let Some(mut world) = World::simulated(&topology(1, [3, 1, 1], "")) else { return };
    let (chat, other) = (kept_chat(&world), kept_chat(&world));
    let deletion = json(&world, &format!("message delete {other} 1 --now --wait unreadable"));
    assert_needs_issuing_keys(&world);
    assert_eq!(["ch", "is", "ch"].map(|name| world.renew_keys(name)), [2, 2, 3]);
    assert_needs_issuing_keys(&world);

    // Without new attestations of `ch` or `is`, their shares would still open the key.
    let id = deletion["id"].as_str().unwrap();
    assert_eq!(world.setup(HOME, &["push"]).code, Some(0));
    sleep(Duration::from_secs(10));
    json(&world, &format!("deletion show {other} {id} --proof DIR/proof"));
    assert_eq!(json(&world, "deletion verify DIR/proof")["level"], "unreadable");

    let refreshed = world.quorate_ok(&["custodian", "refresh", "--yes"]);
    assert!(refreshed.contains("Finished") && !refreshed.contains("moved 0"), "{refreshed}");
    let seeds = simulated::custodian_state("ch", |kv| {
        quorate_custody::versions(kv, KeyKind::Signing).unwrap()
    });
    assert_eq!(seeds.iter().filter(|(_, row)| row.state != VersionState::Dropped).count(), 1);
    let leader = node("ch", world.leader("ch"));
    world.d.kill(&leader);
    assert!(ch_releases(&mut world, &chat));
}

#[test]
#[ignore = "slow"]
fn a_renewal_of_keys_can_be_repeated_after_a_crash_at_each_step() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, ch) = (kept_chat(&world), node("ch", 1));
    let points = ["key-drawn", "key-attested", "period-before-propose", "period-after-commit"];
    for (number, point) in (2_u32..).zip(points) {
        world.renew_issuing_keys("ch");
        sleep(Duration::from_secs(10));
        simulated::crash_at(&ch, &format!("custodian-{point}"), 0);
        let ran = run(&world, "custodian renew-keys DIR/ch");
        assert!(ran.code != Some(0) && !world.d.is_running(&ch), "{point}: {ran:?}");
        world.d.start_node(&ch).unwrap();
        assert_eq!(json(&world, "custodian renew-keys DIR/ch")["number"], number, "{point}");
    }
    assert!(ch_releases(&mut world, &chat));
}

#[test]
#[ignore = "slow"]
fn officers_end_a_key_period_and_its_offers_until_all_issuing_keys_are_new() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = kept_chat(&world);
    world.renew_issuing_keys("ch");
    json(&world, "custodian renew-keys DIR/ch --write-offer DIR/offer");
    // The others connect to the restarted node meanwhile.
    sleep(Duration::from_secs(10));
    for custodian in CUSTODIANS {
        let said = world.decide(custodian, &["end-keys", "1"]);
        assert!(said.contains("end_keys") && !said.contains("not confirmed"), "{said}");
    }
    // A thief may have both the issuing key and the seed from before the decision.
    assert_needs_issuing_keys(&world);
    assert_eq!(json(&world, "custodian renew-keys DIR/ch --offer DIR/offer")["number"], 2);
    assert_eq!(world.setup("ch", &["push"]).code, Some(0));
    assert_eq!(["is", "sg"].map(|name| world.renew_keys(name)), [2, 2]);
    assert!(!ch_releases(&mut world, &chat));
    let status = run(&world, "custodian status ch");
    assert!(status.out.contains("its key period has ended"), "{status:?}");
    assert_eq!(world.renew_keys("ch"), 3);
    assert!(ch_releases(&mut world, &chat));
}

#[test]
#[ignore = "slow"]
fn a_renewal_of_keys_does_not_hide_a_rollback() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, ch) = (kept_chat(&world), node("ch", 1));
    let old = image(&mut world, &ch);
    world.renew_keys("ch");
    // The witnesses' last checkpoint has the key of period 2, which the image lacks.
    sleep(Duration::from_secs(20));
    put_back(&mut world, &ch, &old);
    assert_eq!(world.renew_keys("ch"), 3);
    not_ready(&world, &ch, "closed");
    assert!(!ch_releases(&mut world, &chat));
    let [size, root] = log_checkpoint(&world, "ch");
    run(&world, &format!("officer propose ch --reason lost accept-checkpoint ch {size} {root}"));
    assert!(ch_releases(&mut world, &chat));
}

#[test]
#[ignore = "slow"]
fn a_refresh_that_waits_for_a_hold_ends_after_a_renewal_of_keys() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let hold = format!("custodian hold ch --chat {} --reason court", kept_chat(&world));
    let is_finished = |world: &World| {
        sleep(Duration::from_secs(30));
        run(world, "move status").out.contains("Finished")
    };
    json(&world, &hold);
    json(&world, "custodian refresh --yes --no-wait");
    assert!(!is_finished(&world));
    world.renew_keys("is");
    json(&world, &format!("{hold} --end"));
    // The home's pause between two attempts has grown meanwhile.
    assert!((0..20).any(|_| is_finished(&world)), "{:?}", run(&world, "move status"));
}

#[test]
#[ignore = "slow"]
fn a_new_period_uses_no_key_that_was_in_a_vault_before_and_keeps_a_repeated_offer() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, ch) = (kept_chat(&world), node("ch", 1));
    sleep(Duration::from_secs(30));
    // This leaves wrapping version 2 in the vault, as a thief's node could.
    simulated::crash_at(&ch, "custodian-key-drawn", 0);
    run(&world, "custodian keys rotate ch --reason routine");
    assert!(!world.d.is_running(&ch));
    world.renew_issuing_keys("ch");
    for copy in 0..6 {
        json(&world, &format!("custodian renew-keys DIR/ch --write-offer DIR/offer-{copy}"));
    }
    sleep(Duration::from_secs(10));
    json(&world, "custodian renew-keys DIR/ch --offer DIR/offer-0");
    assert_eq!(world.setup("ch", &["push"]).code, Some(0));
    sleep(Duration::from_secs(10));
    let overview = simulated::custodian_state("ch", |kv| quorate_custody::overview(kv).unwrap());
    assert_eq!((overview.wrapping, overview.sealing), (Some(3), Some(2)));
    let rotated = world.quorate_ok(&["custodian", "keys", "rotate", "ch", "--reason=theft"]);
    assert!(!rotated.contains("nothing to do"), "{rotated}");
    assert!(ch_releases(&mut world, &chat));
}

#[test]
#[ignore = "slow"]
fn an_overdue_custodian_releases_nothing_until_it_renews_its_keys() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = kept_chat(&world);
    world.renew_issuing_keys("ch");
    json(&world, "custodian renew-keys DIR/ch --days 1");
    sleep(Duration::from_secs(10));
    simulated::skip(Duration::from_secs(25 * 3_600));
    sleep(Duration::from_secs(30));
    let status = run(&world, "--json status");
    assert!(status.out.contains(r#""not_ready""#), "{status:?}");
    assert!(!ch_releases(&mut world, &chat));
    assert_eq!(world.renew_keys("ch"), 3);
    assert!(ch_releases(&mut world, &chat));
}

#[test]
#[ignore = "slow"]
fn a_custodian_whose_period_has_ended_takes_and_keeps_a_freeze_and_a_revocation() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let person = world.person();
    let (account, device) = (person.account(), person.device());
    let restrictions = || {
        simulated::custodian_state("ch", |kv| {
            let standing = quorate_custody::device(kv, &account, &device, quorate_client::now_ms());
            (
                quorate_custody::overview(kv).unwrap().frozen_all,
                matches!(standing, Ok(DeviceStanding::Revoked)),
            )
        })
    };
    world.d.stop(&node(HOME, 1)).unwrap();
    let said = world.decide("ch", &["end-keys", "1"]);
    assert!(said.contains("the end has not reached ae"), "{said}");
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    sleep(Duration::from_secs(10));
    assert_eq!(restrictions(), (false, false));
    // Neither is confirmed, because `ch` signs nothing. It gets the revocation from its peers.
    run(&world, "custodian freeze ch --reason theft");
    run(&world, &format!("device revoke {device} --yes"));
    sleep(Duration::from_secs(60));
    assert_eq!(restrictions(), (true, true));
    world.renew_keys("ch");
    assert_eq!(restrictions(), (true, true));
}
