//! Log retention: pruning after a signed audit, its effect on later audits, and the append-only
//! disclosure register.

use crate::audits::audit::{auditor, text, value};
use crate::world::{Ran, World, eventually, node, topology};
use quorate_deployment::pki::charter::Charter;
use serde_json::Value;
use std::io::Write;
use std::time::Duration;

/// Entries per bundle.
const BUNDLE: u64 = 256;

fn log_of(world: &World, custodian: &str) -> Value {
    let status = world.quorate_ok(&["--json", "custodian", "status", custodian]);
    let status: Value = serde_json::from_str(&status).unwrap();
    status[0]["log"].clone()
}

/// Enters a disclosure from the deployment's first day, so that a repetition has the same date.
pub(super) fn enter(world: &World, accounts: &str) -> Value {
    let charter = Charter::in_dir(&world.dir().join("ch/trust")).unwrap();
    enter_dated(world, accounts, &charter.issued_ms.to_string())
}

pub(super) fn enter_dated(world: &World, accounts: &str, date: &str) -> Value {
    let signed_statement = world.scratch().join("demand.pdf");
    std::fs::write(&signed_statement, "a court's paper").unwrap();
    let what = [
        "--json",
        "home",
        "disclosure",
        "enter",
        "--legal-basis",
        "Art. 1, file 7",
        "--category",
        "times",
        "--category",
        "members",
        "--records",
        "12",
        "--date",
        date,
    ];
    let rest = ["--document", text(&signed_statement), "--accounts", accounts];
    value(world.quorate(&[&what[..], &rest].concat()), 0)
}

#[test]
#[ignore = "slow"]
fn audited_entries_go_and_whoever_kept_them_can_still_tell() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    world.d.stop(&node("ch", 1)).unwrap();
    let config = world.d.node(&node("ch", 1)).config.clone();
    let mut file = std::fs::OpenOptions::new().append(true).open(&config).unwrap();
    writeln!(file, "\n[retention]\nentries_days = 0").unwrap();
    world.d.start_all().unwrap();
    world.wait_ready();

    // Register two metadata disclosures. Repeating one adds no entry.
    assert_eq!(enter(&world, "3")["number"], 1);
    let second = enter(&world, "1");
    assert_eq!(second["number"], 2);
    assert_eq!(second["recorded_by"].as_array().unwrap().len(), 3, "{second}");
    assert_eq!(enter(&world, "1")["number"], 2);

    let key = auditor(&world);
    let client = world.client();
    while log_of(&world, "ch")["size"].as_u64().unwrap() <= BUNDLE {
        for _ in 0..16 {
            let id = hex::encode(rand::random::<[u8; 16]>());
            let chat = quorate_client::client::NewChat::new(id, crate::world::content("filler"));
            world.wait(client.create_chat(&chat)).unwrap();
        }
    }
    let scratch = world.scratch().to_owned();
    let (keep, bundle) = (scratch.join("kept"), scratch.join("audit.bundle"));
    let run = |keep: &std::path::Path| -> Ran {
        let args = ["--json", "audit", "run", "--key", text(&key), "--keep", text(keep)];
        world.quorate(&args)
    };
    let first = value(run(&keep), 0);
    assert_eq!(first["metadata"]["accounts"], 4, "{}", first["metadata"]);
    let export = ["audit", "export", "--key", text(&key), "--keep", text(&keep)];
    world.quorate_ok(&[&export[..], &["--out", text(&bundle)]].concat());
    assert_eq!(log_of(&world, "ch")["kept_from"], 0, "nobody signed yet");
    let note = scratch.join("audit.signed");
    let sign =
        ["audit", "sign", text(&bundle), "--key", text(&key), "--out", text(&note), "--tell"];
    world.quorate_ok(&sign);
    let pruned = eventually(Duration::from_secs(30), || {
        let log = log_of(&world, "ch");
        anyhow::ensure!(log["kept_from"] == BUNDLE, "{log}");
        Ok(log)
    });
    assert_eq!(pruned.unwrap()["audited"]["by"], "Treuhand");
    assert_eq!(log_of(&world, "is")["kept_from"], 0, "kept for a year there");

    // An auditor who requests pruned entries is told that they are gone.
    let show = ["log", "show", "ch", "--key", text(&key), "--from", "0", "--count", "1"];
    let gone = world.quorate(&show);
    assert_eq!(gone.code, Some(5), "{gone:?}");
    assert!(gone.err.contains("Treuhand had signed"), "{gone:?}");
    // An audit with a saved copy of the log is clean. Without one it is inconclusive.
    let second = value(run(&keep), 0);
    assert_eq!(second["logs"]["ch"]["from"], 0);
    let late = value(run(&scratch.join("late")), 2);
    assert_eq!(late["logs"]["ch"]["from"], BUNDLE);
    let inconclusive = late["inconclusive"].as_array().unwrap();
    assert!(inconclusive.iter().all(|u| u["whom"] == "ch"), "{inconclusive:?}");
    assert_eq!(
        late["findings"].as_array().map(Vec::len),
        second["findings"].as_array().map(Vec::len)
    );
    let verify = world.quorate(&["log", "verify", "ch", "--key", text(&key)]);
    assert_eq!(verify.code, Some(2), "{verify:?}");
}
