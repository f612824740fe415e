//! An order for an account that has chats at two homes.

use super::audits::{at, trust_dir};
use crate::audits::audit::{auditor, text, value};
use crate::audits::verdicts::select;
use crate::custody::officers::{Officers, refused};
use crate::custody::orders::approve;
use crate::simulated;
use crate::world::{CUSTODIANS, HOME, SECOND_HOME, World, message, run};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

#[test]
#[ignore = "slow"]
fn the_recipient_learns_which_home_has_yet_to_deliver_and_the_other_home_does_not() {
    let Some(mut world) = World::simulated(&super::topology("")) else { return };
    let account = world.person().account().to_string();
    let send = |world: &World, home: &str, chat: &str, text: &str| {
        world.wait(world.client_of(home).append(chat, vec![message(text)])).unwrap();
    };
    let chats = [HOME, SECOND_HOME].map(|home| {
        let chat =
            at(&world, home, &["chat", "create", "ordered"])["id"].as_str().unwrap().to_owned();
        send(&world, home, &chat, &format!("written at {home}"));
        (home, chat)
    });
    let to = (quorate_client::now_ms() + 1_000).to_string();
    // A later message begins an epoch that the order does not cover.
    simulated::skip(Duration::from_secs(8 * 86_400));
    chats.iter().for_each(|(home, chat)| send(&world, home, chat, "later"));

    let [key, order, served, ae, us] =
        ["court.key", "order.json", "served", "result-ae", "result-us"]
            .map(|n| world.scratch().join(n));
    let (ruling, recipient) = (served.join("ruling.pdf"), format!("{}.pub", text(&key)));
    std::fs::create_dir(&served).unwrap();
    std::fs::write(&ruling, "the ruling").unwrap();
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", text(&key)]);
    let id = {
        let mut o = Officers::new(&world);
        o.key("clerk");
        let mut open = vec!["order", "open", "ch", "is", "--key", o.file("clerk")];
        open.extend(["--issuer", "a court", "--legal-basis", "file 7", "--reason", "served"]);
        open.extend(["--document", text(&ruling), "--recipient", &recipient]);
        // Custodians forget memberships after a year, so earlier dates would be a gap.
        let from = (quorate_client::now_ms() - 30 * 86_400_000).to_string();
        open.extend(["--account", &account, "--from", &from, "--to", &to]);
        let opened = o.json(&[&open[..], &["--out", text(&order)]].concat());
        let id = opened["order"].as_str().unwrap().to_owned();
        let shown = o.json(&["order", "show", "ch", &id]);
        for (home, chat) in &chats {
            assert_eq!(select(&shown["scope"], "chat", chat)[0]["home"], *home);
        }
        id
    };
    for custodian in ["ch", "is"] {
        approve(&mut world, custodian, &id);
    }
    for (home, dir) in [(HOME, &ae), (SECOND_HOME, &us)] {
        at(&world, home, &["order", "execute", text(&order), "--out", text(dir)]);
    }
    let (own, other) = (&chats[0].1, &chats[1].1);
    let listing = std::fs::read_to_string(ae.join("part-000001.json")).unwrap();
    assert!(listing.contains(own) && !listing.contains(other), "{listing}");

    // The court has the charter and the descriptors, and no deployment.
    let (trust, nowhere) = (trust_dir(&world), world.scratch().join("nowhere"));
    let open = |dirs: &[&PathBuf], out: &str| {
        let out = world.scratch().join(out);
        let mut args = vec!["--json", "--deployment", text(&nowhere), "--trust", text(&trust)];
        args.extend(["order", "open-result", "--key", text(&key), "--out", text(&out)]);
        args.extend(dirs.iter().map(|dir| text(dir)));
        run("quorate", &args)
    };
    let read = |name: &str| {
        let file = std::fs::read(world.scratch().join(name)).unwrap();
        let file: Value = serde_json::from_slice(&file).unwrap();
        let records = file["records"].as_array().unwrap().iter().filter(|r| r["message"] != 0);
        json!([file["complete"], Value::from_iter(records.map(|r| r["content"]["text"].clone()))])
    };
    let half = value(open(&[&ae], "half.json"), quorate_client::exit::Exit::Partial as i32);
    assert_eq!(half["missing"], json!({SECOND_HOME: [other]}));
    assert_eq!(read("half.json"), json!([false, ["written at ae"]]));
    refused(open(&[&ae, &ae], "twice.json"), "two of the results are from home ae");
    assert_eq!(value(open(&[&ae, &us], "whole.json"), 0)["missing"], json!({}));
    assert_eq!(read("whole.json"), json!([true, ["written at ae", "written at us"]]));

    // The audit wants the result of each home, too.
    let (auditor, keep) = (auditor(&world), world.scratch().join("kept"));
    let audit = |result: &PathBuf| {
        let run = ["--json", "audit", "run", "--key", text(&auditor), "--keep", text(&keep)];
        world.quorate(
            &[&run[..], &["--documents", text(&served), "--result", text(result)]].concat(),
        )
    };
    let gaps = value(audit(&ae), 2)["inconclusive"].take();
    assert_eq!(gaps.as_array().unwrap().len(), 1, "{gaps}");
    assert_eq!(select(&gaps, "check", "order_results")[0]["whom"], SECOND_HOME);
    assert_eq!(value(audit(&us), 0)["disclosed"]["messages"]["records"], 2);

    // Whoever gets the keys of a home that has left could sign any result.
    for custodian in CUSTODIANS {
        world.decide(custodian, &["withdraw-home", SECOND_HOME]);
    }
    let without = world.revise(&["--remove", SECOND_HOME, "--abandon-chats"]);
    let accepted = world.accept("ch", &without);
    assert_eq!(accepted.code, Some(0), "{accepted:?}");
    let (today, out) = (world.dir().join("ch/trust"), world.scratch().join("late.json"));
    let mut args = vec!["--json", "--trust", text(&today), "order", "open-result"];
    args.extend([text(&ae), text(&us), "--key", text(&key), "--out", text(&out)]);
    assert_eq!(value(world.quorate(&args), 6)["retired"], json!([SECOND_HOME]));
}
