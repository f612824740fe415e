//! A kept directory over time: nightly events, acknowledged findings, and its end date.

use super::audit::{text, value};
use super::verdicts::{
    BundleFiles, WAIT, assert_private, clean, first_audit, run, select, until, verify_edited,
};
use crate::custody::officers::refused;
use crate::failures::old_disks::{image, log_checkpoint, not_ready, put_back};
use crate::world::{CUSTODIANS, World, eventually, node, topology};
use quorate_audit::AuditorKey;
use quorate_review::{ACKNOWLEDGEMENTS, Finding};
use quorate_tests::deployment::{binary, http_get};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// Freezes `ch`, calls `frozen`, restores an older disk, and has all officers accept the loss.
pub(super) fn lose_a_freeze(world: &mut World, frozen: impl FnOnce(&World)) {
    let ch = node("ch", 1);
    let cosigned = |world: &World| {
        let confirmed = eventually(WAIT, || {
            let status = world.quorate(&["--json", "custodian", "status", "ch"]);
            let status: serde_json::Value = serde_json::from_str(&status.out)?;
            let witnesses = status[0]["witnesses"].as_array().unwrap().iter();
            anyhow::ensure!(witnesses.filter(|w| w["lag_entries"] == 0).count() == 2, "{status}");
            Ok(())
        });
        confirmed.unwrap();
    };
    cosigned(world);
    let old = image(world, &ch);
    world.quorate_ok(&["custodian", "freeze", "ch", "--reason", "an exercise"]);
    cosigned(world);
    frozen(world);
    put_back(world, &ch, &old);
    not_ready(world, &ch, "closed");
    for custodian in CUSTODIANS {
        let [size, root] = log_checkpoint(world, "ch");
        world.decide(custodian, &["accept-checkpoint", "ch", &size, &root]);
    }
    world.wait_ready();
    cosigned(world);
}

/// Repeats a command until it ends with `code`.
pub(super) fn until_exit(world: &World, args: &[&str], code: i32) {
    let ended = eventually(WAIT, || {
        let ran = world.quorate(args);
        anyhow::ensure!(ran.code == Some(code), "{ran:?}");
        Ok(())
    });
    ended.unwrap();
}

/// Counts the delivered events of one type and kind.
fn events(file: &Path, event: &str, kind: &str) -> usize {
    let all = fs::read_to_string(file).unwrap_or_default();
    let all = all.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    all.filter(|e| e["event"] == event && e["kind"] == kind).count()
}

#[test]
#[ignore = "slow"]
fn an_accepted_rollback_is_reported_once_and_closed_by_a_signed_acknowledgement() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let kept = first_audit(&world);
    let [key, log, bundle] =
        ["auditor.key", "events.jsonl", "audit.bundle"].map(|f| kept.with_file_name(f));
    let here = ["--key", text(&key), "--keep", text(&kept)];
    // With a later journal, a reply that a busy machine lost would be one more finding.
    let journal = kept.with_file_name("journal.json");
    world.quorate_ok(&["audit", "journal", "--out", text(&journal)]);
    let inputs = ["--read-only", "--journal", text(&journal)];
    let watch = [&["audit", "watch", "--events", text(&log)][..], &here, &inputs].concat();
    let watch_until =
        |world: &World, code, more: &str| until_exit(world, &[&watch[..], &[more]].concat(), code);
    // Events that could not be delivered come in the next round.
    let nowhere = ["audit", "watch", "--once", "--read-only", "--syslog", "/no/such/socket"];
    refused(world.quorate(&[&nowhere[..], &here].concat()), "cannot send events");
    lose_a_freeze(&mut world, |world| watch_until(world, 0, "--once"));

    let complete = |world: &World, code| {
        until(
            || run(world, &kept, &inputs),
            |c, audit| {
                let trusted = CUSTODIANS.iter().all(|log| audit["logs"][log]["trusted"] == true);
                c == Some(code) && trusted && audit["inconclusive"] == json!([])
            },
        )
    };
    let found = complete(&world, 1);
    watch_until(&world, 1, "--exit-on-finding");

    // The ids from before more traffic are still the right ones.
    world.send(&world.chat("one more"), &["more".into()]);
    complete(&world, 1);
    let acknowledge = |finding: &str, key: &Path| {
        let answer = ["--by=Ada", "--reason=<b>a disk failed", "--key", text(key)];
        world.quorate(
            &[&["--json", "audit", "acknowledge", finding][..], &answer, &here[2..]].concat(),
        )
    };
    let stranger = kept.with_file_name("stranger.key");
    world.quorate_ok(&["audit", "init-key", "--no-passphrase", "--out", text(&stranger)]);
    let stranger_key = AuditorKey::load(&stranger).unwrap();
    refused(acknowledge("log_rolled_back", &stranger), "only 0 of 3 custodians");
    let findings: Vec<Finding> = serde_json::from_value(found["findings"].clone()).unwrap();
    for finding in &findings {
        value(acknowledge(&finding.id, &key), 0);
    }
    world.send(&world.chat("and another"), &["more".into()]);
    let export =
        [&["--json", "audit", "export", "--force", "--out", text(&bundle)][..], &here, &inputs]
            .concat();
    until(|| world.quorate(&export), |code, _| code == Some(0));
    let verified = value(verify_edited(&world, &bundle, |_| {}), 0);
    for code in ["log_rolled_back", "log_rewritten"] {
        let answer = &select(&verified["findings"], "code", code)[0]["acknowledged"];
        assert_eq!([&answer["by"], &answer["auditor"]], ["Ada", "Treuhand"]);
    }
    let page = bundle.with_extension("html");
    let report = ["audit", "report", "--from=2020-01-01", "--to=2100-01-01"];
    world.quorate_ok(&[&report[..], &["--bundle", text(&bundle), "--html", text(&page)]].concat());
    assert!(fs::read_to_string(&page).unwrap().contains("&lt;b&gt;a disk failed"));

    // A bundle's author can neither change an acknowledgement nor sign one.
    let deployment = serde_json::from_value(found["about"]["deployment"].clone()).unwrap();
    let mut changed = verified["findings"][0]["acknowledged"].clone();
    changed["by"] = json!("Eve");
    let own = stranger_key.acknowledge(&deployment, &findings[0], ("Eve", "harmless")).unwrap();
    for forged in [changed, json!(own)] {
        let forge = |files: &mut BundleFiles| {
            let mut all: Value = serde_json::from_slice(&files[ACKNOWLEDGEMENTS]).unwrap();
            all[&findings[0].id] = forged;
            files.insert(ACKNOWLEDGEMENTS.into(), all.to_string().into());
        };
        assert_eq!(value(verify_edited(&world, &bundle, forge), 1)["waiting"], 1);
    }

    // The next audit compares with the new history.
    assert!(complete(&world, 0)["logs"]["ch"]["since"].is_u64());
    watch_until(&world, 0, "--once");
    for (event, kind, count) in [
        ("entry", "admit_auditor", 3),
        ("entry", "freeze", 1),
        ("entry", "store", 0),
        ("finding", "log_rewritten", 1),
        ("resolved", "log_rewritten", 1),
        (
            "acknowledged",
            "log_rolled_back",
            select(&found["findings"], "code", "log_rolled_back").len(),
        ),
    ] {
        assert_eq!(events(&log, event, kind), count, "{event} {kind}");
    }
    assert_private(&log);
}

#[test]
#[ignore = "slow"]
fn a_running_watch_serves_metrics_and_expired_requests_stay_erased() {
    let world = World::start(&topology(1, [1; 3], ""));
    let kept = first_audit(&world);
    let [key, log] = ["auditor.key", "events.jsonl"].map(|name| kept.with_file_name(name));
    let mut watch = Command::new(binary("quorate").unwrap());
    watch.args([
        "audit",
        "watch",
        "--every=1",
        "--read-only",
        "--expire",
        "--metrics-listen=127.0.0.1:0",
    ]);
    watch.args(["--key", text(&key), "--keep", text(&kept), "--events", text(&log)]);
    watch.env("QUORATE_DEPLOYMENT", world.dir()).stderr(Stdio::piped());
    let mut watch = watch.spawn().unwrap();
    let first = BufReader::new(watch.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    let scraped = eventually(WAIT, || {
        let (_, text) = http_get(first.rsplit(' ').next().unwrap(), "/metrics")?;
        anyhow::ensure!(text.contains("\nquorate_audit_inconclusive_checks 0"), "{text}");
        Ok(text)
    });
    let froze = world.quorate(&["custodian", "freeze", "is", "--reason", "an exercise"]);
    let reported = eventually(WAIT, || {
        anyhow::ensure!(events(&log, "entry", "freeze") == 1, "{froze:?}");
        Ok(())
    });
    watch.kill().and_then(|()| watch.wait()).unwrap();
    let scraped = scraped.unwrap();
    assert!(scraped.contains("quorate_audit_open_findings{severity=\"breach\"} 0"));
    assert!(scraped.contains("quorate_audit_alarms{custodian=\"is\",kind=\"refusals\"} 0"));
    reported.unwrap();

    let audit = clean(&world, &kept);
    let left_ms = audit["keep_until_ms"].as_u64().unwrap() - quorate_client::now_ms();
    assert_eq!(left_ms / quorate_review::DAY_MS, 364);
    let offline = |command: &[&str], code| {
        value(
            world.quorate(&[&["--json", "audit"], command, &["--keep", text(&kept)]].concat()),
            code,
        )
    };
    let person = world.person().account().to_string();
    assert_eq!(offline(&["expire"], 0)["requests"], 0);
    assert_ne!(offline(&["access", "--person", &person], 0)["accesses"], json!([]));
    assert_ne!(offline(&["expire", "--before=2100-01-01"], 0)["requests"], 0);
    // The custodians still serve the fields, and they are not blamed for the early erasure.
    let later = value(run(&world, &kept, &["--read-only"]), 2);
    assert_eq!((&later["findings"], &later["keep_until_ms"]), (&json!([]), &Value::Null));
    assert_eq!(offline(&["access", "--person", &person], 2)["accesses"], json!([]));
}
