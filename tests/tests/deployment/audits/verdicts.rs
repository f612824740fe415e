//! Attempts to get a clean audit that is wrong, or a finding against somebody who is honest.

use super::audit::{auditor, text, value};
use super::forger::Forger;
use super::possession::edit_store;
use crate::custody::officers::{Officers, done};
use crate::custody::rotation::copy;
use crate::failures::old_disks::{image, log_checkpoint, not_ready, put_back};
use crate::world::{CUSTODIANS, Ran, World, eventually, node, sleep, topology};
use quorate_authz::officers::{Action, Officer};
use quorate_log::{Entry, EntryKind};
use quorate_review::{Bundle, DAY_MS, Files, ManifestEntry, Packer};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const WAIT: Duration = Duration::from_secs(90);
/// For audits that are expected to fail: they neither write nor wait.
const QUICK: [&str; 2] = ["--read-only", "--wait=0"];

/// Creates one chat, and makes a clean audit in the returned directory.
pub(super) fn first_audit(world: &World) -> PathBuf {
    world.send(&world.chat("audited"), &["a record".into()]);
    auditor(world);
    let kept = world.scratch().join("kept");
    clean(world, &kept);
    kept
}

pub(crate) fn run(world: &World, keep: &Path, more: &[&str]) -> Ran {
    let key = world.scratch().join("auditor.key");
    world.quorate(
        &[&["--json", "audit", "run", "--key", text(&key), "--keep", text(keep)], more].concat(),
    )
}

/// Repeats an audit until `expected` holds, because a busy machine can delay any input.
pub(super) fn until(
    audit: impl Fn() -> Ran,
    expected: impl Fn(Option<i32>, &Value) -> bool,
) -> Value {
    let found = eventually(WAIT, || {
        let ran = audit();
        let out: Value = serde_json::from_str(&ran.out).unwrap_or_else(|e| panic!("{e}: {ran:?}"));
        anyhow::ensure!(
            expected(ran.code, &out),
            "{}\n{}\n{}",
            out["findings"],
            out["inconclusive"],
            ran.err
        );
        Ok(out)
    });
    found.unwrap()
}

/// The control: an honest deployment has no finding at any time, and becomes clean.
pub(super) fn clean(world: &World, keep: &Path) -> Value {
    until(
        || run(world, keep, &[]),
        |code, audit| {
            assert_eq!(audit["findings"], json!([]));
            code == Some(0)
        },
    )
}

pub(crate) fn select<'a>(list: &'a Value, field: &str, wanted: &str) -> Vec<&'a Value> {
    list.as_array().unwrap().iter().filter(|item| item[field] == wanted).collect()
}

/// Whether `ch` has a finding of this code with all these words.
fn accuses(audit: &Value, code: &str, words: &[&str]) -> bool {
    let says = |f: &Value| words.iter().all(|w| f["what"].as_str().unwrap().contains(w));
    select(&audit["findings"], "code", code).into_iter().any(|f| f["whom"] == "ch" && says(f))
}

pub(crate) fn state_of<'a>(audit: &'a Value, check: &str) -> &'a Value {
    &select(&audit["checklist"], "check", check)[0]["state"]
}

/// Asserts that the audit blames nobody, and explains with `words` why `check` was not possible.
pub(crate) fn could_not_tell(ran: Ran, check: &str, words: &str) -> Value {
    let audit = value(ran, 2);
    assert_eq!((&audit["findings"], state_of(&audit, check)), (&json!([]), &json!("not_possible")));
    let reasons = select(&audit["inconclusive"], "check", check);
    let explains = |u: &&Value| u.to_string().contains(words) && u["next"] != "";
    assert!(reasons.iter().any(explains), "{words}: {}", audit["inconclusive"]);
    audit
}

/// Runs `quorate` with its clock moved by `offset`. Returns `None` if libfaketime is missing.
pub(crate) fn with_clock(world: &World, offset: &str, args: &[&str]) -> Option<Ran> {
    crate::world::libfaketime("an auditor with another clock")?;
    let mut command = crate::world::quorate_shifted(offset);
    let output = command.args(["--deployment", text(world.dir())]).args(args).output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|b| String::from_utf8(b).unwrap());
    Some(Ran { code: output.status.code(), out, err })
}

fn copy_of(kept: &Path, name: &str) -> PathBuf {
    let to = kept.with_file_name(name);
    let _ = fs::remove_dir_all(&to);
    copy(kept, &to);
    to
}

#[test]
#[ignore = "slow"]
fn a_custodian_cannot_hide_a_release_a_freeze_or_an_officer_behind_a_second_log() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let kept = first_audit(&world);
    let last_year = copy_of(&kept, "last-year");
    let mut officers = Officers::new(&world);
    let named = format!("mallory={}", officers.key("mallory"));
    world.decide("ch", &["--also", officers.file("mallory"), "add-officer", &named]);
    world.send(&world.chat("more traffic"), &["more".into()]);
    world.quorate_ok(&["custodian", "freeze", "ch", "--reason", "a raid"]);
    let audit = clean(&world, &kept);
    for (kind, words) in
        [("add_officer", "added officer mallory"), ("admit_auditor", "admitted auditor Treuhand")]
    {
        let change = select(&audit["changes"], "kind", kind)[0];
        assert!(change["what"].as_str().unwrap().starts_with(words), "{change}");
        assert_eq!(change["by"], json!(["anna", "bo"]));
    }
    let accepted = select(&audit["changes"], "kind", "accept_charter")[0];
    for words in ["accepted revision 1", "approved home ae", "approved identity authority"] {
        assert!(accepted["what"].as_str().unwrap().contains(words), "{accepted}");
    }
    assert_eq!(accepted["by"], json!(["anna", "bo", "cy"]));
    assert_eq!(select(&audit["changes"], "kind", "freeze")[0]["reason"], "a raid");

    // Control: the second server is not noticed while it serves the true log.
    let forger = Forger::start(&world);
    let deceived = || forger.deceive(|| run(&world, &copy_of(&last_year, "deceived"), &QUICK));
    let truthful = || {
        run(&world, &kept, &[]);
        forger.serve(&kept);
        deceived()
    };
    until(truthful, |code, _| code == Some(0));

    // The old log has valid cosignatures, and extends the last audit.
    forger.serve(&last_year);
    let words = ["is had cosigned", "sg had cosigned", " more)"];
    until(deceived, |code, audit| code == Some(1) && accuses(audit, "log_outdated", &words));
    let offline =
        world.quorate(&["--json", "audit", "verify", text(&kept.with_file_name("deceived"))]);
    assert!(accuses(&value(offline, 1), "log_outdated", &words), "the answers are kept");

    let uncosigned =
        |audit: &Value| accuses(audit, "log_not_believed", &["0 of", "missing: is, sg"]);
    for kind in [EntryKind::Release, EntryKind::Freeze, EntryKind::OfficerProposal] {
        forger.serve(&kept);
        forger.rewrite(|log| drop(log.remove(log.iter().rposition(|e| e.kind() == kind).unwrap())));
        until(deceived, |code, audit| code == Some(1) && uncosigned(audit));
    }
    forger.serve(&kept);
    forger.rewrite(|log| {
        let freeze = log.iter_mut().find(|e| e.kind() == EntryKind::Freeze).unwrap();
        let harmless = quorate_log::Event::Expire {};
        *freeze =
            Entry::new(freeze.custodian.clone(), freeze.index, freeze.time_ms, harmless, [0; 16]);
        // The log must not be shorter than the one that the witnesses know.
        let time_ms = quorate_client::now_ms();
        let filler = Entry { time_ms, ..freeze.clone() };
        log.extend(vec![filler; 20]);
    });
    until(deceived, |_, audit| uncosigned(audit) && accuses(audit, "log_forked", &[]));
    // The custodian cannot withdraw entries that only the auditor has seen.
    let withdrawn = value(run(&world, &kept.with_file_name("deceived"), &QUICK), 1);
    assert!(accuses(&withdrawn, "log_rewritten", &[]), "{withdrawn}");
}

#[test]
#[ignore = "slow"]
fn a_rollback_and_an_officer_written_into_the_database_are_reported() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let kept = first_audit(&world);
    let ch = node("ch", 1);
    let old = image(&mut world, &ch);
    world.quorate_ok(&["custodian", "freeze", "ch", "--reason", "a raid"]);
    let before = clean(&world, &kept);
    let freeze = select(&before["changes"], "kind", "freeze")[0]["entry"].as_u64().unwrap();
    put_back(&mut world, &ch, &old);
    not_ready(&world, &ch, "closed");
    for custodian in CUSTODIANS {
        let [size, root] = log_checkpoint(&world, "ch");
        world.decide(custodian, &["accept-checkpoint", "ch", &size, &root]);
    }
    // A first audit has no earlier copy to compare with.
    let first = kept.with_file_name("first");
    let words = ["accepted at ch by anna, bo", "at is by anna, bo", "at sg by", "\"agreed\""];
    let reported = |code, audit: &Value| {
        code == Some(1)
            && accuses(audit, "log_rolled_back", &words)
            && audit["logs"]["ch"]["trusted"] == true
    };
    let audit = until(|| run(&world, &first, &["--read-only"]), reported);
    let finding = select(&audit["findings"], "code", "log_rolled_back")[0];
    let words = finding["what"].as_str().unwrap().split([' ', ',']);
    let lost: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
    assert!(lost[0] > 0 && (lost[0]..=lost[1]).contains(&freeze), "{freeze}: {finding}");
    // The earlier copy stays as evidence, and does not make the new log look damaged.
    let again = until(|| run(&world, &kept, &QUICK), reported);
    assert!(accuses(&again, "log_rewritten", &[]) && !accuses(&again, "log_broken", &[]));
    assert!(kept.join("superseded").exists() && !accuses(&again, "decision_unauthorised", &[]));

    let public = Officers::new(&world).key("mallory").parse().unwrap();
    world.d.stop(&ch).unwrap();
    edit_store(&world.d.node(&ch).config, quorate_custody::tables::ROSTER, |view| {
        let officer = Officer { name: "mallory".into(), public };
        let roster = quorate_custody::roster(view).unwrap().unwrap();
        let roster = roster.after(&Action::AddOfficer { officer }).unwrap().unwrap();
        vec![((), Some(roster))]
    });
    world.d.start_node(&ch).unwrap();
    world.wait_ready();
    let (mallory, officers) = (world.scratch().join("mallory.key"), Officers::new(&world));
    world.decide("ch", &["--key", officers.file("anna"), "--also", text(&mallory), "thaw"]);
    until(
        || run(&world, &first, &QUICK),
        |_, audit| accuses(audit, "decision_unauthorised", &["not an officer"]),
    );
}

pub(super) type BundleFiles = BTreeMap<String, Vec<u8>>;

/// Edits a bundle, recomputes its hashes, and verifies the result.
pub(super) fn verify_edited(
    world: &World,
    bundle: &Path,
    edit: impl FnOnce(&mut BundleFiles),
) -> Ran {
    let open = Bundle::open(fs::read(bundle).unwrap()).unwrap();
    let file = |name: &str| (name.to_owned(), open.read(name).unwrap().unwrap());
    let mut files: BundleFiles = open.names().map(file).collect();
    edit(&mut files);
    let listed = files.iter().map(|(name, bytes)| ManifestEntry::of(name.clone(), bytes));
    let (mut packer, mut out) = Packer::begin(listed.collect(), None).unwrap();
    for bytes in files.values() {
        packer.file(bytes).unwrap();
        out.extend(bytes);
    }
    out.extend(packer.end());
    let edited = bundle.with_extension("edited");
    fs::write(&edited, out).unwrap();
    world.quorate(&["--json", "audit", "verify", text(&edited)])
}

fn edit_about(files: &mut BundleFiles, edit: impl FnOnce(&mut Value)) {
    let mut about = serde_json::from_slice(&files["about.json"]).unwrap();
    edit(&mut about);
    files.insert("about.json".into(), about.to_string().into());
}

pub(super) fn assert_private(path: &Path) {
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    fs::read_dir(path)
        .into_iter()
        .flatten()
        .for_each(|entry| assert_private(&entry.unwrap().path()));
}

const NO_SG: &str = "sg is part of the policy, and its log is not here";

/// Audits a second time, so that there is a history, and exports a bundle beside `kept`.
fn export_bundle(world: &World, kept: &Path) -> PathBuf {
    clean(world, kept);
    let [key, bundle] = ["auditor.key", "bundle"].map(|name| kept.with_file_name(name));
    let (key, keep, out) = (text(&key), text(kept), text(&bundle));
    world.quorate_ok(&["audit", "export", "--key", key, "--keep", keep, "--out", out]);
    bundle
}

#[test]
#[ignore = "slow"]
fn a_bundle_with_missing_files_is_never_clean_and_blames_nobody() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let kept = first_audit(&world);
    let bundle = export_bundle(&world, &kept);
    let [key, signed] = ["auditor.key", "signed"].map(|name| kept.with_file_name(name));
    assert_private(&kept);
    assert_private(&bundle);
    let control = value(verify_edited(&world, &bundle, |_| {}), 0);
    let states = ["history", "possession", "drill", "order_results"].map(|c| state_of(&control, c));
    assert_eq!(json!(states), json!(["done", "done", "done", "not_applicable"]));
    let statement = world.quorate_ok(&[
        "audit",
        "sign",
        text(&bundle),
        "--key",
        text(&key),
        "--out",
        text(&signed),
    ]);
    assert!(statement.contains("(proven)\nrule: 2 of (ch, is, sg) must cosign"), "{statement}");

    for (removed, check, words) in [
        ("logs/ch/former", "history", "--keep DIR"),
        ("possession/", "possession", "quorate audit possession"),
        ("homes/ae/drill.json", "drill", "quorate audit drill"),
        ("homes/ae/receipts/", "receipts", "quorate audit journal"),
        ("homes/ae/register.json", "register", "quorate audit journal"),
        ("logs/ch/witnessed/", "witnesses", "no valid answer"),
        ("logs/sg/", "logs", NO_SG),
        ("descriptors/sg.json", "logs", NO_SG),
    ] {
        let remove = |files: &mut BundleFiles| files.retain(|name, _| !name.starts_with(removed));
        could_not_tell(verify_edited(&world, &bundle, remove), check, words);
    }
    let both = verify_edited(&world, &bundle, |files| {
        files.get_mut("logs/ch/checkpoint").unwrap().clear();
        files.remove("homes/ae/drill.json");
    });
    value(both, 1);
    let shown = world.quorate(&["audit", "verify", text(&bundle.with_extension("edited"))]).out;
    let last = shown.lines().last().unwrap();
    assert!(last.contains("open finding") && last.contains("not possible"), "{shown}");
    let without_sg = verify_edited(&world, &bundle, |files| {
        files.retain(|name, _| !name.contains("/sg"));
        edit_about(files, |about| {
            (about["parties"], about["inputs"]) = (json!(["ae", "ch", "is"]), json!({}))
        });
    });
    could_not_tell(without_sg, "logs", NO_SG);
    let called_former = |files: &mut BundleFiles| edit_about(files, |a| a["ended"] = json!(["sg"]));
    could_not_tell(verify_edited(&world, &bundle, called_former), "logs", "sg is left out");
}

#[test]
#[ignore = "slow"]
fn an_audit_with_a_wrong_date_is_never_clean_and_blames_nobody() {
    let world = World::start(&topology(1, [1; 3], ""));
    let kept = first_audit(&world);
    let (bundle, key) = (export_bundle(&world, &kept), kept.with_file_name("auditor.key"));
    let control = value(verify_edited(&world, &bundle, |_| {}), 0);
    let later = control["about"]["made_ms"].as_u64().unwrap() + 60 * DAY_MS;
    let redated =
        verify_edited(&world, &bundle, |f| edit_about(f, |about| about["made_ms"] = later.into()));
    assert_eq!(could_not_tell(redated, "date", "by 60 days")["date"], control["date"]);
    if let Some(old) = with_clock(&world, "+50d", &["audit", "verify", text(&bundle)]) {
        assert!(done(old).contains("(proven by cosignatures), 50 days ago"));
    }
    let ahead = copy_of(&kept, "ahead");
    let args = ["--json", "audit", "run", "--key", text(&key), "--keep", text(&ahead)];
    if let Some(ran) = with_clock(&world, "+3h", &args) {
        could_not_tell(ran, "date", "your clock differs from the custodians' by 3 hours");
    }
}

#[test]
#[ignore = "slow"]
fn an_audit_that_cannot_read_every_log_is_never_clean_and_blames_nobody() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let kept = first_audit(&world);
    let trust = copy_of(&kept.join("descriptors"), "trust");
    fs::remove_file(trust.join("sg.json")).unwrap();
    let other = copy_of(&kept, "other");
    could_not_tell(run(&world, &other, &["--trust", text(&trust)]), "logs", NO_SG);

    // A key that nobody admitted still gets the public part, and is told what to do.
    let [stranger, public] = ["stranger.key", "public"].map(|name| kept.with_file_name(name));
    world.quorate_ok(&["audit", "init-key", "--no-passphrase", "--out", text(&stranger)]);
    let refused = world.quorate(&[
        "--json",
        "audit",
        "run",
        "--key",
        text(&stranger),
        "--keep",
        text(&public),
    ]);
    let audit = could_not_tell(refused, "entries", "have not admitted this key");
    assert!(["logs", "cosignatures", "witnesses"].iter().all(|c| state_of(&audit, c) == "done"));
    let printed = world.quorate(&["audit", "verify", text(&public)]).out;
    let count = |words| printed.matches(words).count();
    assert!(
        count("could not tell: ") >= 3 && count("could not tell: ") == count("next: "),
        "{printed}"
    );
    let one_log =
        value(world.quorate(&["--json", "log", "verify", "ch", "--key", text(&stranger)]), 2);
    assert_eq!(one_log["findings"], json!([]));

    // The kept copy of a custodian that is down is not compared with today's logs.
    world.send(&world.chat("since the copy"), &["more".into()]);
    world.d.stop(&node("sg", 1)).unwrap();
    let down = until(|| run(&world, &kept, &["--wait=0"]), |code, _| code == Some(2));
    assert_eq!((&down["findings"], state_of(&down, "logs")), (&json!([]), &json!("not_possible")));
}

/// Receipts and fault tolerance are judged only after a minute, by a date that lags a minute.
#[test]
#[ignore = "slow"]
fn an_honest_deployment_stays_clean_under_traffic() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let kept = first_audit(&world);
    let until_ms = quorate_client::now_ms() + 70_000;
    while clean(&world, &kept)["date"]["ms"].as_u64().unwrap() < until_ms {
        world.quorate_ok(&["audit", "drill", "--keep", text(&kept)]);
        sleep(Duration::from_secs(10));
    }
    assert_eq!(clean(&world, &kept)["margins"][0]["margin"], 1);
}

#[test]
#[ignore = "slow"]
fn an_old_descriptor_of_the_auditor_hides_no_key_file() {
    use quorate_authz::unlock::SlotKind;
    use quorate_deployment::pki::{Descriptor, files::read_signing_key};

    let world = World::start(&topology(1, [1; 3], ""));
    let [trust, kept] = ["old-trust", "kept"].map(|name| world.scratch().join(name));
    let mut copy = std::process::Command::new("cp");
    assert!(
        copy.arg("-r").arg(world.dir().join("ae/trust")).arg(&trust).status().unwrap().success()
    );
    let mut old = (*Descriptor::load(&trust.join("sg.json")).unwrap()).clone();
    old.revision -= 1;
    old.key_slots = vec![SlotKind::Shares].into();
    let identity = read_signing_key(&world.dir().join("sg/identity.key")).unwrap();
    Descriptor::sign(old, &identity).unwrap().save(&trust.join("sg.json")).unwrap();
    let options = [QUICK[0], QUICK[1], "--trust", text(&trust)];

    // Control: only an admitted auditor gets the newest descriptors.
    let anonymous = [&["--json", "audit", "run", "--keep", text(&kept)][..], &options[..]].concat();
    until(|| world.quorate(&anonymous), |_, audit| audit["key_files"] == json!(["ae", "ch", "is"]));
    auditor(&world);
    until(|| run(&world, &kept, &options), |_, audit| audit["key_files"][3] == "sg");
}
