//! `quorate bench` on a small deployment.

use crate::world::{World, topology};
use serde_json::Value;

#[test]
fn scale_fills_a_deployment_and_the_next_run_continues() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let table = world.quorate_ok(&["bench", "scale", "--messages", "100"]);
    assert!(table.contains("open cold") && table.contains("1.00 ×"), "{table}");
    let first_account = || {
        let kept = std::fs::read(world.dir().join("scale.json")).unwrap();
        serde_json::from_slice::<Value>(&kept).unwrap()["probes"].get(0).unwrap().clone()
    };
    let before = first_account();

    let json = world.quorate_ok(&["--json", "bench", "scale", "--messages", "200"]);
    let steps: Vec<Value> = serde_json::from_str(&json).unwrap();
    let accounts: Vec<_> = steps.iter().map(|step| &step["size"]["accounts"]).collect();
    assert_eq!(accounts, [1, 2]);
    assert!(steps[1]["ratios"]["page"].as_f64().unwrap() > 0.0);
    assert_eq!(first_account(), before, "the second run started over");
}
