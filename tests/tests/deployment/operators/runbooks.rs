//! The runbooks' shell function, with this system's `curl`.

use crate::world::{World, eventually, node, topology};
use anyhow::ensure;
use quorate_tests::source::{read, root};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

/// Freezes `scope` with the function `op` from docs/operations/reference.md.
fn freeze(world: &World, custodian: &str, scope: &str) {
    let page = read(&root().join("docs/operations/reference.md"));
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let function = blocks.find(|block| block.starts_with("op()")).unwrap();
    let at = world.d.node(&node(custodian, 1)).operator;
    let body = json!({ "scope": scope, "reason": "machines were seized" });
    let script = format!("{function}\nop {at} POST /v1/freeze '{body}'");
    let dir = world.d.layout.cluster(custodian).unwrap().operator_cert.parent().unwrap();
    let mut shell = Command::new("sh");
    let ran = shell.args(["-c", &script]).current_dir(dir).env("no_proxy", "*").output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
}

#[test]
fn curl_freezes_a_chat_and_only_operators_learn_which() {
    if Command::new("curl").arg("--version").output().is_err() {
        return quorate_tests::shared::skip("the runbooks' function", "curl is not installed");
    }
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let (chat, client) = (world.chat("watched"), world.client());
    let patience = Duration::from_secs(60);
    let public_status_becomes = |available: bool| {
        let seen = eventually(patience, || {
            let status: Value = world.wait(client.get("/v1/status"))?;
            ensure!(status == json!({ "available": available }), "{status}");
            Ok(())
        });
        seen.unwrap();
    };

    freeze(&world, "ch", &chat);
    let named = eventually(patience, || {
        let status = world.quorate(&["--json", "status"]);
        ensure!(status.out.contains(&chat), "{status:?}");
        Ok(())
    });
    named.unwrap();
    let of_user = json!(world.wait(client.status()).unwrap()).to_string();
    assert!(of_user.contains("one chat") && !of_user.contains(&chat), "{of_user}");
    public_status_becomes(true);

    freeze(&world, "ch", "all");
    freeze(&world, "is", "all");
    public_status_becomes(false);
}
