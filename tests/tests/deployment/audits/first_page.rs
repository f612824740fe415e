//! Events that the first page of a report and the last line of an audit must not pass over.

use super::audit::{auditor, text, value};
use super::retention::enter_dated;
use super::verdicts::run;
use crate::custody::officers::{Officers, wait_for_permissions};
use crate::custody::shred::key_of;
use crate::simulated;
use crate::world::{World, topology};
use serde_json::Value;
use std::time::Duration;

/// Audits. Returns the codes of the findings, and the first page of the report from 2020 on.
fn audit(world: &World, code: i32) -> (Vec<String>, String) {
    simulated::sleep(Duration::from_secs(5));
    let [kept, page] = ["kept", "report.html"].map(|name| world.scratch().join(name));
    let audit = value(run(world, &kept, &[]), code);
    let report = ["audit", "report", "--keep", text(&kept), "--html", text(&page)];
    let made = world.quorate(&[&report[..], &["--from=2020-01-01", "--to=2100-01-01"]].concat());
    let shown = world.quorate(&["audit", "verify", text(&kept)]);
    let html = std::fs::read_to_string(page).unwrap();
    let first_page = html.split_once("</header>").unwrap().0.to_owned();
    for said in [made.out.lines().last().unwrap(), shown.out.lines().last().unwrap(), &first_page] {
        assert!(said.contains("checks found no broken rule"), "{said}");
        assert!(said.contains("Not made, because not applicable"), "{said}");
        assert_eq!(said.contains("With findings"), code == 1, "{said}");
    }
    let codes = audit["findings"].as_array().unwrap().iter().map(|f| f["code"].as_str().unwrap());
    (codes.map(String::from).collect(), first_page)
}

#[test]
#[ignore = "slow"]
fn a_shredded_key_is_found_and_is_on_the_first_page() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("shredded");
    world.send(&chat, &["hello".into()]);
    simulated::sleep(Duration::from_secs(5));
    let key = key_of(&mut world, &chat);
    auditor(&world);
    assert_eq!(audit(&world, 0).0, [""; 0]);
    for (custodian, code, lost) in
        [("ch", "margin_lost", "0</b> keys"), ("is", "key_lost", "1</b> key")]
    {
        world.decide(custodian, &["shred", "--share", &format!("{chat}:{key}"), "--yes"]);
        let (codes, page) = audit(&world, 1);
        assert_eq!(codes, [code]);
        assert!(page.contains(&format!("{lost} lost")), "{page}");
        assert!(page.contains("1</b> key of which a custodian chose to destroy"), "{page}");
    }
}

#[test]
#[ignore = "slow"]
fn two_people_who_are_officers_at_two_custodians_are_found() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    world.send(&world.chat("theirs"), &["hello".into()]);
    auditor(&world);
    let of_ch = Officers::new(&world);
    for name in ["anna", "bo"] {
        let key: Value = serde_json::from_slice(&std::fs::read(of_ch.file(name)).unwrap()).unwrap();
        let named = format!("guest-{name}=ed25519:{}", key["public"].as_str().unwrap());
        world.decide("is", &["--also", of_ch.file(name), "add-officer", &named]);
        wait_for_permissions(&world, "is");
    }
    let (codes, page) = audit(&world, 1);
    assert_eq!(codes, ["same_officers"]);
    assert!(page.contains("verdict bad") && page.contains("With findings: independence"), "{page}");
}

#[test]
#[ignore = "slow"]
fn a_disclosure_that_is_dated_back_is_found_and_counts_in_the_present_period() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    world.send(&world.chat("asked for"), &["hello".into()]);
    auditor(&world);
    enter_dated(&world, "5000", "2019-06-01");
    let (codes, page) = audit(&world, 1);
    assert_eq!(codes, ["disclosure_misdated"]);
    assert!(page.contains("1</b> disclosure of who wrote when"), "{page}");
}
