//! End-to-end audits through the CLI: run, export, offline verification, reports, forged receipts.

use crate::custody::officers::{Officers, done, refused, wait_for_permissions};
use crate::world::{CUSTODIANS, HOME, Ran, World, eventually, node, topology};
use quorate_audit::AuditorKey;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for the home to obtain proofs of its receipts.
const PROVED_MAX: Duration = Duration::from_secs(60);

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Asserts the exit code and parses the command's JSON output.
pub(crate) fn value(ran: Ran, code: i32) -> Value {
    assert_eq!(ran.code, Some(code), "{ran:?}");
    serde_json::from_str(&ran.out).unwrap_or_else(|e| panic!("{e}: {ran:?}"))
}

/// Admits an auditor at every custodian and returns the key file.
pub(crate) fn auditor(world: &World) -> PathBuf {
    let officers = Officers::new(world);
    let key = world.scratch().join("auditor.key");
    let made = officers.json(&["audit", "init-key", "--no-passphrase", "--out", text(&key)]);
    let named = format!("Treuhand={}", made["public"].as_str().unwrap());
    for custodian in world.d.layout.custodians().map(|cluster| cluster.name.as_str()) {
        let officers = Officers::of(world, custodian);
        let by = ["--key", officers.file("anna"), "--also", officers.file("bo")];
        let act = ["--reason", "the yearly audit", "admit-auditor", &named];
        let said = world.quorate_ok(&[&["officer", "propose", custodian][..], &by, &act].concat());
        if said.contains("is decided") {
            wait_for_permissions(world, custodian);
        }
    }
    key
}

#[test]
fn a_deployment_is_audited_live_and_from_a_bundle() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("audited");
    world.send(&chat, &["a record".into()]);
    let key = auditor(&world);
    // A restart drops the home's leases, so the next read causes releases.
    let home = node(HOME, 1);
    world.d.stop(&home).unwrap();
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    assert_eq!(world.texts(&chat), ["a record"]);

    let scratch = world.scratch().to_owned();
    let (keep, bundle) = (scratch.join("kept"), scratch.join("audit.bundle"));
    let run = ["--json", "audit", "run", "--key", text(&key), "--keep", text(&keep)];
    let first = value(world.quorate(&run), 0);
    assert_eq!((&first["clean"], &first["inconclusive"]), (&true.into(), &Value::Array(vec![])));
    assert_eq!(first["logs"].as_object().unwrap().len(), 3);
    let released = |v: &Value| {
        let logs = v["logs"].as_object().unwrap().values();
        logs.filter_map(|l| l["tally"]["released"]["read"].as_u64()).sum::<u64>()
    };
    assert!(released(&first) >= 2, "{first}");
    world.send(&world.chat("one more"), &["more".into()]);
    let second = value(world.quorate(&run), 0);
    assert_eq!(second["logs"]["ch"]["since"], first["logs"]["ch"]["size"]);

    // The exported bundle alone is enough to repeat the audit.
    let export = ["audit", "export", "--key", text(&key), "--keep", text(&keep), "--out"];
    done(world.quorate(&[&export[..], &[text(&bundle)]].concat()));
    let exported = std::fs::read(&bundle).unwrap();
    let again = world.quorate(&[&export[..], &[text(&bundle)]].concat());
    assert_eq!(again.code, Some(2), "a second export must not replace the first");
    assert_eq!(std::fs::read(&bundle).unwrap(), exported);
    let alone = |args: &[&str]| {
        let nowhere = scratch.join("nowhere");
        crate::world::run("quorate", &[&["--json", "--deployment", text(&nowhere)], args].concat())
    };
    let offline = value(alone(&["audit", "verify", text(&bundle)]), 0);
    for (log, field) in CUSTODIANS.iter().flat_map(|c| ["root", "since", "tally"].map(|f| (c, f))) {
        assert_eq!(offline["logs"][log][field], second["logs"][log][field]);
    }
    assert_eq!(offline["to_compare"].as_object().unwrap().len(), 4);
    // The auditor's signature is valid only for this audit.
    let note = scratch.join("audit.signed");
    let sign = ["audit", "sign", text(&bundle), "--key", text(&key), "--out", text(&note)];
    value(alone(&sign), 0);
    let public = AuditorKey::load(&key).unwrap().public().to_string();
    let with = ["--signed", text(&note), "--auditor", &public];
    value(alone(&[&["audit", "verify", text(&bundle)][..], &with].concat()), 0);
    let said = std::fs::read_to_string(&note).unwrap();
    std::fs::write(&note, said.replace("0 findings", "1 findings")).unwrap();
    let changed = alone(&[&["audit", "verify", text(&bundle)][..], &with].concat());
    assert_eq!(changed.code, Some(1), "{changed:?}");
    let mut bytes = std::fs::read(&bundle).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let damaged = scratch.join("damaged.bundle");
    std::fs::write(&damaged, bytes).unwrap();
    let found = alone(&["audit", "verify", text(&damaged)]);
    assert_eq!(found.code, Some(1), "{found:?}");
    refused(found, "damaged");

    // The report is reproducible.
    let (report, page) = (scratch.join("report.json"), scratch.join("report.html"));
    let of = ["--bundle", text(&bundle), "--from", "2020-01-01", "--to", "2100-01-01"];
    let to = ["--out", text(&report), "--html", text(&page)];
    value(alone(&[&["audit", "report"][..], &of, &to].concat()), 0);
    let html = std::fs::read_to_string(&page).unwrap();
    assert!(!html.contains("src=") && !html.contains("href="));
    for claim in [
        "verdict good",
        "checks found no broken rule.",
        "Not made, because not applicable: ",
        "The operator can read a chat while it is in use",
        "<b>0</b> keys lost",
    ] {
        assert!(html.split_once("</header>").unwrap().0.contains(claim), "{claim}");
    }
    let again = ["audit", "report", "verify", text(&report), "--bundle", text(&bundle)];
    assert_eq!(value(alone(&again), 0)["to_compare"], offline["to_compare"]);
    let lie = std::fs::read_to_string(&report).unwrap();
    let lie = lie.replacen("\"all\": 0", "\"all\": 1", 1);
    std::fs::write(&report, lie).unwrap();
    value(alone(&again), 1);

    // A receipt's proof can be verified offline with only a policy.
    let (proof, policy) = (scratch.join("ch.tlog-proof"), scratch.join("log-policy.txt"));
    std::fs::write(&policy, world.quorate_ok(&["log", "policy"])).unwrap();
    let journal = scratch.join("journal.json");
    world.quorate_ok(&["audit", "journal", "--out", text(&journal)]);
    // A journal replaces an earlier one, but no other file.
    world.quorate_ok(&["audit", "journal", "--out", text(&journal)]);
    assert_eq!(world.quorate(&["audit", "journal", "--out", text(&policy)]).code, Some(2));
    let receipts = std::fs::read_dir(keep.join(format!("homes/{HOME}/receipts"))).unwrap();
    let receipts = receipts.map(|of| of.unwrap().path()).min().unwrap().join("000000.json");
    let mut content: Value = serde_json::from_slice(&std::fs::read(&receipts).unwrap()).unwrap();
    let of = content[0]["custodian"].as_str().unwrap().to_owned();
    world.quorate_ok(&["receipt", "save", &of, "--out", text(&proof)]);
    // The home fetches proofs by itself and reports its progress, with cosignatures.
    let proved = eventually(PROVED_MAX, || {
        let status = value(world.quorate(&["--json", "status"]), 0);
        let clusters = status["clusters"].as_array().unwrap();
        let log = &clusters.iter().find(|c| c["name"] == of).unwrap()["log"];
        let (size, cosigned) = (log["size"].as_u64(), log["cosigned_ms"].as_u64());
        anyhow::ensure!(size > Some(0) && cosigned > Some(0), "{status}");
        Ok(())
    });
    proved.unwrap();
    value(alone(&["receipt", "verify", text(&proof), "--policy", text(&policy)]), 0);

    // The kept directory has a forged receipt.
    let mut invented = content[0].clone();
    invented["entry"] = (invented["entry"].as_u64().unwrap() + 1).into();
    content.as_array_mut().unwrap().push(invented);
    std::fs::write(&receipts, content.to_string()).unwrap();
    let with = [&run[..], &["--journal", text(&journal)]].concat();
    let found = value(world.quorate(&with), 1);
    assert_eq!(found["findings"][0]["code"], "receipt_invented");
    assert_eq!(found["findings"][0]["claim"], "declared");
    let say = ["--by", "Ada", "--reason", "a test", "--key", text(&key), "--keep", text(&keep)];
    world.quorate_ok(&[&["audit", "acknowledge", "receipt_invented"][..], &say].concat());
    value(world.quorate(&with), 0);
    std::fs::write(keep.join("findings.json"), "[]").unwrap();
    let listed = world.quorate_ok(&["audit", "findings", "--keep", text(&keep)]);
    assert!(listed.contains("acknowledged by Ada"), "{listed}");
    // Without the entries the audit is inconclusive.
    let blind = scratch.join("blind");
    value(world.quorate(&["--json", "audit", "run", "--keep", text(&blind)]), 2);
    assert_eq!(world.quorate(&["audit", "findings", "--keep", text(&blind)]).code, Some(2));
    // It has not read the charter, so it must not say who is missing from it.
    let said = world.quorate(&["audit", "run", "--keep", text(&blind)]).out;
    assert!(said.contains("role unknown") && !said.contains("not in the charter"), "{said}");
}

/// A patched node releases shares, then overwrites the record with the next entry. Its log is
/// internally consistent but contradicts the receipts that it signed.
#[test]
#[ignore = "slow"]
fn a_custodian_that_releases_without_a_lasting_entry_is_found_by_its_receipts() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let chats: Vec<String> = (0..6).map(|i| world.chat(&format!("read {i}"))).collect();
    for chat in &chats {
        world.send(chat, &["a record".into()]);
    }
    let key = auditor(&world);
    let (ch, home) = (node("ch", 1), node(HOME, 1));
    world.d.stop(&ch).unwrap();
    let patched = ("QUORATE_PLANTED", "share-before-entry");
    world.d.start_node_with(&ch, &[patched]).unwrap();
    // Drop the home's leases and stop sg, so that reads need the patched custodian.
    for stopped in [&home, &node("sg", 1)] {
        world.d.stop(stopped).unwrap();
    }
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    for chat in &chats {
        assert_eq!(world.texts(chat), ["a record"]);
    }
    // The home writes receipts to its journal a moment after the reads, or when it stops.
    world.d.stop(&home).unwrap();
    world.d.start_all().unwrap();
    world.wait_ready();
    let scratch = world.scratch().to_owned();
    let (keep, journal) = (scratch.join("kept"), scratch.join("journal.json"));
    world.quorate_ok(&["audit", "journal", "--out", text(&journal)]);
    let run = ["--json", "audit", "run", "--key", text(&key)];
    let with = ["--keep", text(&keep), "--journal", text(&journal), "--read-only", "--wait=10"];
    // A missing entry at the end of the log may still appear, but the audit must not be clean.
    let early = world.quorate(&[&run[..], &with].concat());
    assert!(matches!(early.code, Some(1 | 2)), "{early:?}");
    world.chat("one more");
    let found = value(world.quorate(&[&run[..], &with].concat()), 1);
    let contradicted = |f: &&Value| f["code"] == "receipt_contradicted";
    let all = found["findings"].as_array().unwrap();
    let ours = all.iter().find(contradicted);
    assert_eq!(ours.unwrap_or_else(|| panic!("{found}"))["whom"], "ch", "{found}");
}
