//! `quorate bench` on a small deployment.

use crate::world::{World, run_within, topology};
use serde_json::Value;
use std::time::Duration;

/// In a debug build, one run takes up to half a minute of processor time, which other tests share.
fn bench(world: &World, arguments: &[&str]) -> String {
    let arguments = [&["--deployment", world.dir().to_str().unwrap()], arguments].concat();
    let ran = run_within(Duration::from_secs(300), "quorate", &arguments);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    ran.out
}

#[test]
#[ignore = "nightly: fills a deployment twice"]
fn scale_fills_a_deployment_and_the_next_run_continues() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let table = bench(&world, &["bench", "scale", "--messages", "100"]);
    assert!(table.contains("open cold") && table.contains("1.00 ×"), "{table}");
    let first_account = || {
        let kept = std::fs::read(world.dir().join("scale.json")).unwrap();
        serde_json::from_slice::<Value>(&kept).unwrap()["probes"].get(0).unwrap().clone()
    };
    let before = first_account();

    let json = bench(&world, &["--json", "bench", "scale", "--messages", "200"]);
    let steps: Vec<Value> = serde_json::from_str(&json).unwrap();
    let accounts: Vec<_> = steps.iter().map(|step| &step["size"]["accounts"]).collect();
    assert_eq!(accounts, [1, 2]);
    assert!(steps[1]["ratios"]["page"].as_f64().unwrap() > 0.0);
    assert_eq!(first_account(), before, "the second run started over");
}
