//! A check that was not possible comes with advice that fits its cause.

use super::audit::{auditor, text};
use super::verdicts::{could_not_tell, run, select};
use crate::world::{World, topology};
use serde_json::{Value, json};

fn advice(audit: &Value, check: &str) -> String {
    select(&audit["inconclusive"], "check", check).iter().map(|u| u["next"].to_string()).collect()
}

#[test]
#[ignore = "slow"]
fn a_test_that_cannot_be_made_names_its_cause_and_accuses_nobody() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    world.send(&world.chat("tea"), &["green or black?".into()]);
    auditor(&world);
    let [kept, other, key] =
        ["kept", "other", "auditor.key"].map(|name| world.scratch().join(name));
    let args = ["--json", "audit", "run", "--key", text(&key), "--keep", text(&other)];
    let anonymous = world.quorate_as("nobody", &args);
    could_not_tell(anonymous, "drill", "quorate login");

    world.quorate_ok(&["custodian", "freeze", "ch", "--reason", "a raid"]);
    let audit = could_not_tell(run(&world, &kept, &[]), "drill", "ch is frozen");
    for check in ["drill", "possession"] {
        let next = advice(&audit, check);
        assert!(next.contains("when the freeze ends") && !next.contains("log in"), "{next}");
    }
    let drill = ["--json", "audit", "drill", "--keep", text(&kept)];
    let alone = super::audit::value(world.quorate(&drill), 2);
    assert_eq!(alone["findings"], json!([]));
    assert_eq!(advice(&alone, "drill"), advice(&audit, "drill"));

    let shown = world.quorate(&["audit", "verify", text(&kept)]).out;
    assert!(shown.contains("a freeze of all chats by ch began"), "{shown}");
    assert!(shown.contains("key files are allowed at ae, ch, is, sg,"), "{shown}");
    let typo = world.scratch().join("typo");
    let refused = world.quorate(&["audit", "expire", "--keep", text(&typo)]);
    assert!(refused.code == Some(2) && !typo.exists(), "{refused:?}");

    // Following the advice gives a clean audit.
    world.decide("ch", &["thaw"]);
    super::verdicts::clean(&world, &kept);
}
