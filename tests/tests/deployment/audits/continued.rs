//! Audits, journals and bundles that continue earlier ones.

use super::audit::{text, value};
use super::verdicts::{clean, first_audit, run};
use crate::simulated;
use crate::world::{HOME, World, content, node, sleep, topology};
use quorate_client::client::NewChat;
use quorate_client::now_ms;
use quorate_review::{Bundle, Files};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// Returns a chat, and a directory whose logs have a full bundle of entries after that chat's.
fn audited_with_full_bundle(world: &World) -> (String, PathBuf) {
    let (chat, kept, client) = (world.chat("early"), first_audit(world), world.client());
    world.send(&chat, &["read later".into()]);
    for _ in 0..130 {
        let new = NewChat::new(hex::encode(rand::random::<[u8; 16]>()), content("filler"));
        world.wait(client.create_chat(&new)).unwrap();
    }
    assert!(clean(world, &kept)["logs"]["ch"]["size"].as_u64() > Some(256));
    (chat, kept)
}

#[test]
#[ignore = "slow"]
fn an_audit_continues_only_from_its_own_state() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let kept = first_audit(&world);
    let audit = |more: &[&str]| value(run(&world, &kept, &[more, &["--read-only"]].concat()), 0);
    let before = audit(&[]);
    world.send(&world.chat("later"), &["more".into()]);
    sleep(Duration::from_secs(5));
    let after = audit(&[]);
    assert_eq!(after["logs"]["ch"]["continued_at"], before["logs"]["ch"]["size"]);
    let whole = value(world.quorate(&["--json", "audit", "verify", text(&kept)]), 0);
    assert_eq!(whole["logs"]["ch"]["continued_at"], Value::Null);
    for field in ["findings", "receipts", "margins", "changes"] {
        assert_eq!(after[field], whole[field], "{field}");
    }
    assert_eq!(audit(&["--from-start"])["logs"]["ch"]["continued_at"], Value::Null);

    // Neither the note nor the state can be changed, and one log's state is not another's.
    let path = kept.join("logs/ch/state");
    let state = fs::read(&path).unwrap();
    let flipped = |at: usize| [&state[..at], &[state[at] ^ 1], &state[at + 1..]].concat();
    let of_other = fs::read(kept.join("logs/is/state")).unwrap();
    for changed in [flipped(100), flipped(state.len() - 1), of_other, Vec::new()] {
        fs::write(&path, changed).unwrap();
        assert_eq!(audit(&[])["logs"]["ch"]["continued_at"], Value::Null);
        assert_ne!(audit(&[])["logs"]["ch"]["continued_at"], Value::Null);
    }
}

#[test]
#[ignore = "slow"]
fn an_audit_from_the_start_fetches_damaged_entries_again() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (_, kept) = audited_with_full_bundle(&world);
    let path = kept.join("logs/ch/tile/entries/000");
    let whole = fs::read(&path).unwrap();
    let flipped = [&whole[..50], &[whole[50] ^ 1], &whole[51..]].concat();
    for damaged in [flipped, Vec::new()] {
        fs::write(&path, damaged).unwrap();
        assert_eq!(world.quorate(&["audit", "verify", text(&kept)]).code, Some(1));
        value(run(&world, &kept, &["--read-only", "--from-start"]), 0);
        assert_eq!(fs::read(&path).unwrap(), whole);
    }
}

#[test]
#[ignore = "slow"]
fn journals_and_bundles_leave_out_what_the_auditor_has() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, kept) = audited_with_full_bundle(&world);
    let [key, journal, first, second] =
        ["auditor.key", "journal", "first", "second"].map(|name| world.scratch().join(name));
    let export = |more: &[&str]| {
        let args = ["audit", "export", "--key", text(&key), "--keep", text(&kept), "--out"];
        world.quorate_ok(&[&args[..], more].concat());
    };
    let write_journal = |since_ms: u64| {
        let args = ["--json", "audit", "journal", "--out", text(&journal), "--since"];
        let written = world.quorate(&[&args[..], &[&since_ms.to_string()]].concat());
        value(written, 0)["receipts"].as_u64().unwrap()
    };
    let hours = |n: u64| Duration::from_secs(n * 3_600);
    simulated::skip(hours(3));
    sleep(Duration::from_secs(30));
    export(&[text(&first)]);
    let since_ms = now_ms() - 2 * 3_600_000;
    simulated::skip(hours(3));
    sleep(Duration::from_secs(30));
    // Without its leases, the home needs a release.
    simulated::stop(&node(HOME, 1));
    simulated::start_all();
    sleep(Duration::from_secs(30));
    world.texts(&chat);
    sleep(Duration::from_secs(90));

    let with = ["--journal", text(&journal)];
    write_journal(now_ms() - 3_600_000);
    let gap = run(&world, &kept, &with);
    assert!(gap.code == Some(2) && format!("{gap:?}").contains("--since before"), "{gap:?}");
    let (all, new) = (write_journal(1_700_000_000_000), write_journal(since_ms));
    assert!(0 < new && new < all, "{new} of {all}");
    assert_eq!(value(run(&world, &kept, &with), 0)["receipts"], all);
    let stranger = run(&world, &world.scratch().join("new"), &with);
    assert!(format!("{stranger:?}").contains("without --since"), "{stranger:?}");

    export(&[text(&second), "--after", text(&first)]);
    let own = Bundle::open(fs::read(&second).unwrap()).unwrap();
    assert!(!own.has("logs/ch/tile/entries/000") && !own.has("logs/ch/openings/0"));
    let verify = || world.quorate(&["--json", "audit", "verify", text(&second)]);
    let verified = value(verify(), 0);
    let whole = value(world.quorate(&["--json", "audit", "verify", text(&kept)]), 0);
    assert_eq!((&verified["receipts"], &verified["logs"]), (&whole["receipts"], &whole["logs"]));
    fs::remove_file(first).unwrap();
    let alone = verify();
    assert!(alone.code == Some(2) && format!("{alone:?}").contains("not beside it"), "{alone:?}");
}
