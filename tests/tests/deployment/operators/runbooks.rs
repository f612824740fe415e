//! The runbooks' shell function, with this system's `curl`.

use crate::lifecycle::guide::Shell;
use crate::world::{World, eventually, topology};
use anyhow::ensure;
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

/// Freezes `scope` with the function `op` from docs/operations/reference.md.
fn freeze(world: &World, custodian: &str, scope: &str) {
    let body = json!({ "scope": scope, "reason": "machines were seized" });
    let ran =
        Shell::at(world, custodian, 1).execute(&format!("op $OPERATOR POST /v1/freeze '{body}'"));
    assert_eq!(ran.code, Some(0), "{ran:?}");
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
    Shell::at(&world, "is", 1).run("incidents#a-custodian-is-seized-or-may-be");
    public_status_becomes(false);
}
