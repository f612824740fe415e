//! The checklist of docs/operations/join.md, as `setup status` checks it.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, eventually, topology};
use anyhow::ensure;
use quorate_client::deployment::ClientFile;
use quorate_tests::source::read;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// Waits until a company's checks have these results, and requires that the page lists all checks.
#[track_caller]
fn expect_checks(world: &World, company: &str, expected: &Value) {
    let page = read(Path::new("docs/operations/join.md"));
    let found = eventually(Duration::from_secs(90), || {
        let ran = world.setup(company, &["status"]);
        ensure!(ran.code == Some(0), "{ran:?}");
        let status: Value = serde_json::from_str(&ran.out)?;
        let checks = status["production"].as_array().unwrap();
        for check in checks {
            assert!(page.contains(&format!("| `{}` |", check["id"].as_str().unwrap())), "{check}");
        }
        for (id, is_met) in expected.as_object().unwrap() {
            let check = checks.iter().find(|check| check["id"] == id.as_str());
            ensure!(check.is_some_and(|check| check["is_met"] == *is_met), "{id}: {status}");
        }
        Ok(())
    });
    found.unwrap();
}

#[test]
#[ignore = "slow"]
fn setup_status_says_what_production_still_needs_and_what_it_could_not_check() {
    let world = World::start(&topology(1, [3, 1, 1], ""));
    let (shell, ch) = (Shell::new(world.scratch()), world.dir().join("ch"));
    shell.set("QUORATE_DEPLOYMENT", ch.display());
    shell.run_until("join#checklist", "missing: an auditor is admitted");
    let trial = json!({
        "root_keys": false, "contact": false, "key_file": false, "emergency_slot": false,
        "voters": true, "officers": true, "auditor": false,
    });
    expect_checks(&world, "ch", &trial);
    expect_checks(&world, HOME, &json!({"voters": false, "backup": false, "warnings": false}));

    let chat = world.chat("saved");
    world.send(&chat, &["hello".into()]);
    world.quorate_ok(&["home", "backup", world.scratch().join("backups").to_str().unwrap()]);
    expect_checks(&world, HOME, &json!({"backup": true}));

    let public = shell.execute("quorate --json audit init-key --out eva.key | jq -j .public").out;
    world.decide("ch", &["admit-auditor", &format!("eva={public}")]);
    world.quorate_ok(&["custodian", "set-contact", ch.to_str().unwrap(), "+41 44 555 0100"]);
    std::fs::remove_file(ch.join("ca.key")).unwrap();
    expect_checks(&world, "ch", &json!({"auditor": true, "contact": true, "root_keys": false}));
    std::fs::remove_file(ch.join("identity.key")).unwrap();
    expect_checks(&world, "ch", &json!({"root_keys": true}));

    // Two nodes cannot answer for the third. `set-contact` has written this file.
    let path = ch.join("client.toml");
    let mut file: ClientFile = toml::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    file.operator.get_mut("ch").unwrap().endpoints.truncate(2);
    std::fs::write(&path, toml::to_string(&file).unwrap()).unwrap();
    expect_checks(&world, "ch", &json!({"voters": null, "auditor": null, "contact": true}));
}
