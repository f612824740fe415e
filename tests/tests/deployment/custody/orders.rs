//! Disclosure orders through the CLI, from approval to decryption by the recipient.
//!
//! To skip the one-hour cool-off, real custodians restart with the failpoint `custodian-clock` set
//! ahead.

use crate::audits::verdicts::{could_not_tell, state_of, with_clock};
use crate::custody::officers::{Officers, done, refused};
use crate::simulated;
use crate::world::{World, eventually, message, node, offline, sleep, topology};
use quorate_client::client::NewChat;
use quorate_home::EPOCH_RECORDS_MAX;
use quorate_log::{Entry, EntryKind};
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const NO_QUORUM: Option<i32> = Some(4);
const BATCH: usize = 256;
/// Timeout for the home to reconnect to a restarted custodian.
const BACK_MAX: Duration = Duration::from_secs(60);

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Returns a timestamp that separates earlier writes from later ones.
fn moment() -> String {
    let pause = Duration::from_millis(30);
    sleep(pause);
    let now = quorate_net::clock::system_clock()();
    sleep(pause);
    now.to_string()
}

/// Fills the chat's first epoch so that it closes.
pub(crate) fn fill(world: &World, chat: &str) {
    let client = world.client();
    for _ in 0..=EPOCH_RECORDS_MAX as usize / BATCH {
        let batch = (0..BATCH).map(|_| message("later")).collect();
        world.wait(client.append(chat, batch)).unwrap();
    }
}

/// Has two officers approve the order. On simulated machines, it also skips the cool-off.
pub(crate) fn approve(world: &mut World, custodian: &str, order: &str) {
    for key in ["anna", "bo"].map(|name| world.officer_key(custodian, name)) {
        let yes = ["--key", &key, "--reason", "lawful here", "--yes"];
        let args = [&["order", "approve", custodian, order][..], &yes].concat();
        world.quorate_ok(&args);
    }
    if simulated::is_active() {
        simulated::skip(Duration::from_secs(2 * 3_600));
    }
}

/// Restarts the real custodians with their clocks ahead. One alone would not move its time.
fn pass_hours(world: &mut World, hours: i64) {
    crate::deletion::timers::restart_shifted(world, &["ch", "is", "sg"], hours);
    world.wait_ready();
    let serves = eventually(BACK_MAX, || {
        let is_wrong = |name| world.metric(&node(name, 1), "quorate_custodian_time_wrong");
        anyhow::ensure!(["ch", "is", "sg"].map(is_wrong) == [0.0; 3]);
        Ok(())
    });
    serves.unwrap();
}

fn copied(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let (from, name) = (file.as_ref().unwrap().path(), file.unwrap().file_name());
        match from.is_dir() {
            true => copied(&from, &to.join(name)),
            false => drop(std::fs::copy(from, to.join(name)).unwrap()),
        }
    }
}

/// Writes a sample court ruling.
fn ruling_of(dir: &Path) -> PathBuf {
    let path = dir.join("ruling.pdf");
    std::fs::write(&path, b"the ruling").unwrap();
    path
}

/// Returns the only file in the tree under `dir`.
fn only_file(dir: &Path) -> PathBuf {
    let mut inside = std::fs::read_dir(dir).unwrap();
    let first = inside.next().unwrap().unwrap().path();
    assert!(inside.next().is_none(), "{}", dir.display());
    match first.is_dir() {
        true => only_file(&first),
        false => first,
    }
}

/// Checks that an audit of an order's result counts two messages and a photo.
fn report_counts(world: &World, result: &Path) {
    let scratch = world.scratch();
    let (key, keep) = (scratch.join("auditor.key"), scratch.join("audit"));
    let made =
        world.quorate_ok(&["--json", "audit", "init-key", "--no-passphrase", "--out", text(&key)]);
    let made: Value = serde_json::from_str(&made).unwrap();
    let named = format!("Treuhand={}", made["public"].as_str().unwrap());
    for custodian in ["ch", "is"] {
        let act = ["--reason", "the yearly audit", "admit-auditor", &named];
        world.quorate_ok(&[&["officer", "propose", custodian][..], &act].concat());
    }
    let run = ["audit", "run", "--key", text(&key), "--keep", text(&keep)];
    let ran = world.quorate(&[&run[..], &["--result", text(result)]].concat());
    // The third custodian has no officers who could admit anybody.
    assert!(matches!(ran.code, Some(1 | 2)), "{ran:?}");
    let report = scratch.join("report.json");
    let of = ["audit", "report", "--bundle", text(&keep), "--out", text(&report)];
    let dates = ["--from", "2020-01-01", "--to", "2100-01-01"];
    let made = world.quorate(&[&of[..], &dates].concat());
    assert!(matches!(made.code, Some(0..=2)), "{made:?}");
    let report: Value = serde_json::from_slice(&std::fs::read(report).unwrap()).unwrap();
    let group = &report["orders"][0];
    assert!(group["country"] == "CH" && group["basis_kind"] == "national-security", "{group}");
    assert!(group["executed"] == 1 && !report.to_string().contains("file 7"), "{report:#}");
    let disclosed = &report["disclosed"];
    assert_eq!(disclosed["messages"]["records"], 2, "{report:#}");
    let files = &disclosed["files"];
    let (records, bytes) = (&files["records"], &files["bytes"]);
    assert_eq!((records, bytes), (&1.into(), &3_000_000.into()), "{report:#}");
}

#[test]
fn an_approved_order_gives_its_recipient_what_it_names_and_nobody_anything_else() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, other) = (world.chat("asked for"), world.chat("not asked for"));
    world.send(&other, &["of somebody else".into()]);
    world.send(&chat, &["before the dates".into()]);
    let from = moment();
    world.send(&chat, &["one in scope".into(), "two in scope".into()]);
    let scratch = world.scratch().to_owned();
    let photo = scratch.join("a cat.jpg");
    std::fs::write(&photo, vec![7; 3_000_000]).unwrap();
    world.quorate_ok(&["object", "put", &chat, text(&photo)]);
    let to = moment();
    world.quorate_ok(&["object", "put", &chat, text(&ruling_of(&scratch))]);
    fill(&world, &chat);

    let key = scratch.join("court.key");
    let (signed_statement, dir) = (scratch.join("order.json"), scratch.join("result"));
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", text(&key)]);
    let mode = std::fs::metadata(&key).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let ruling = ruling_of(&scratch);
    let id = {
        let mut o = Officers::new(&world);
        o.key("clerk");
        let recipient = format!("{}.pub", text(&key));
        let mut open = vec!["order", "open", "ch", "is", "--key", o.file("clerk")];
        open.extend(["--issuer", "a court", "--legal-basis", "file 7"]);
        open.extend(["--document", text(&ruling), "--reason", "served"]);
        open.extend(["--chat", &chat, "--from", &from, "--to", &to]);
        open.extend(["--country", "ch", "--basis-kind", "national-security"]);
        open.extend(["--recipient", &recipient, "--out", text(&signed_statement)]);
        let answer = o.json(&open);
        assert_eq!(o.json(&open)["order"], answer["order"], "a repetition makes no second order");
        answer["order"].as_str().unwrap().to_owned()
    };

    // With one of two required custodians, execution fails and names the missing ones.
    let execute = ["order", "execute", text(&signed_statement), "--out", text(&dir)];
    approve(&mut world, "ch", &id);
    // The home may still be reconnecting to the restarted custodian.
    let alone = eventually(BACK_MAX, || {
        let ran = world.quorate(&execute);
        assert_eq!(ran.code, NO_QUORUM, "{ran:?}");
        anyhow::ensure!(!ran.err.contains("not reached"), "{ran:?}");
        Ok(ran)
    });
    let alone = alone.unwrap();
    for said in [
        "1 more legal system must release",
        "is (the order is not in force there)",
        "sg (the order is not in force there)",
        "{is} or {sg}",
        "only after its cool-off",
    ] {
        assert!(alone.err.contains(said), "{said} is not in {alone:?}");
    }
    assert!(!dir.exists() && !scratch.join("result.quorate-partial").exists());

    approve(&mut world, "is", &id);
    let answer = eventually(BACK_MAX, || {
        let ran = world.quorate(&execute);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(ran.out)
    });
    let answer = answer.unwrap();
    assert!(answer.contains("2 records"), "{answer}");
    refused(world.quorate(&execute), "is there already");
    let sealed = std::fs::read_to_string(dir.join("part-000002.json")).unwrap();
    assert!(!sealed.contains("in scope"), "the home's operator reads it");

    report_counts(&world, &dir);

    // The recipient gets only the records within the order's chat and dates.
    let open =
        |dir: &Path| world.quorate(&["order", "open-result", text(dir), "--key", text(&key)]);
    let answer = done(open(&dir));
    assert!(answer.contains("fingerprint"), "{answer}");
    let read = std::fs::read(dir.join("records.json")).unwrap();
    assert!(String::from_utf8_lossy(&read).contains("vouches for who wrote a message"));
    let read: Value = serde_json::from_slice(&read).unwrap();
    let records = read["records"].as_array().unwrap();
    let found: Vec<_> = records.iter().map(|r| &r["content"]["text"]).collect();
    assert_eq!(found, ["one in scope", "two in scope"]);
    let opened = read["manifests"][0]["opened"].as_array().unwrap();
    assert_eq!((opened.len(), &opened[0]["epoch"]), (1, &Value::from(0)));
    assert_eq!(read["manifests"][0]["withheld"], Value::Array(Vec::new()));

    // The result includes the photo from those dates, but no later upload.
    let opened = only_file(&dir.join("records.files"));
    assert_eq!(std::fs::read(&opened).unwrap(), std::fs::read(&photo).unwrap());
    let named = opened.file_name().unwrap().to_string_lossy().into_owned();
    assert!(named.ends_with("-a_cat.jpg"), "{named}");
    assert_eq!(read["objects"][0]["file"], named);

    // Any tampering makes opening the result fail.
    std::fs::remove_file(dir.join("records.json")).unwrap();
    std::fs::remove_dir_all(dir.join("records.files")).unwrap();
    let change = |name: &str, change: &dyn Fn(&Path), why: &str| {
        let altered = scratch.join(name);
        copied(&dir, &altered);
        change(&altered);
        refused(open(&altered), why);
        assert!(!altered.join("records.json").exists());
        assert!(!altered.join("records.files").exists());
    };
    let rewritten = |dir: &Path, from: &str, to: &str| {
        let part = dir.join("part-000002.json");
        let text = std::fs::read_to_string(&part).unwrap();
        assert!(text.contains(from), "{from}");
        std::fs::write(&part, text.replacen(from, to, 1)).unwrap();
    };
    let signature = "the signature is not by";
    let dates = |d: &Path| rewritten(d, "\\\"epoch\\\":0", "\\\"epoch\\\":1");
    change("another-epoch", &dates, signature);
    let gone = |d: &Path| std::fs::remove_file(d.join("part-000002.json")).unwrap();
    change("a-part-less", &gone, "incomplete");
    let part: Value = serde_json::from_str(&sealed).unwrap();
    let record = part["part"]["records"][0].as_str().unwrap();
    let flipped = if record.starts_with('A') { "B" } else { "A" };
    let flipped = format!("{flipped}{}", &record[1..]);
    let bits = |d: &Path| rewritten(d, record, &flipped);
    change("another-record", &bits, "not the record that was signed");
    let chunk = |d: &Path| {
        let chunks = d.join("chunks");
        let object = std::fs::read_dir(&chunks).unwrap().next().unwrap().unwrap();
        let path = object.path().join("000001");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[100] ^= 1;
        std::fs::write(&path, bytes).unwrap();
    };
    change("another-photo", &chunk, "is not the chunk that the object has there");
    let by_custodian = |d: &Path| {
        let listing = d.join("part-000001.json");
        let text = std::fs::read_to_string(&listing).unwrap();
        std::fs::write(listing, text.replace(r#"\"home\":\"ae"#, r#"\"home\":\"ch"#)).unwrap();
    };
    change("another-home", &by_custodian, "the result is refused");

    // With retired keys, the result still opens, but proves nothing.
    for custodian in ["ch", "is"] {
        world.renew_keys(custodian);
    }
    world.renew_issuing_keys("ae");
    let late = world.quorate(&["order", "open-result", text(&dir), "--key", text(&key)]);
    assert!(late.code == Some(6) && dir.join("records.json").exists(), "{late:?}");
    assert!(late.out.contains("UNPROVEN: ae") && late.out.contains("UNPROVEN: ch"), "{late:?}");

    // The custodians' logs name the order. Without a quorum, the home asked for no key.
    for custodian in ["ch", "is"] {
        let at = node(custodian, 1);
        world.d.stop(&at).unwrap();
        let config = world.d.node(&at).config.clone();
        let under = offline(&config, 0, |kv| {
            let size = quorate_log::Log::load(kv).unwrap().size();
            let entry = |i| {
                let bytes = quorate_log::entry_bytes(kv, i).unwrap().unwrap();
                serde_json::from_slice::<Entry>(&bytes).unwrap()
            };
            let all = (0..size).map(entry);
            all.filter(|e| e.kind() == EntryKind::OrderRelease).collect::<Vec<_>>()
        });
        assert!(under.iter().all(|e| e.event.order().unwrap().to_string() == id));
        let (released, refused): (Vec<_>, Vec<_>) = under.iter().partition(|e| e.refused.is_none());
        assert!(!released.is_empty(), "{custodian} did not release");
        assert!(refused.is_empty(), "{under:?}");
    }
}

#[test]
#[ignore = "slow"]
fn an_order_gets_the_last_words_of_a_quiet_chat_and_nothing_that_follows() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("quiet");
    world.send(&chat, &["the last words".into()]);
    let to = moment();
    let [key, order] = ["court.key", "order.json"].map(|name| world.scratch().join(name));
    let (ruling, recipient) = (ruling_of(world.scratch()), format!("{}.pub", text(&key)));
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", text(&key)]);
    let id = {
        let mut o = Officers::new(&world);
        o.key("clerk");
        let mut open = vec!["order", "open", "ch", "is", "--key", o.file("clerk")];
        open.extend(["--issuer", "a court", "--legal-basis", "file 7", "--reason", "served"]);
        open.extend(["--document", text(&ruling), "--recipient", &recipient]);
        open.extend(["--chat", &chat, "--from", "2020-01-01", "--to", &to, "--out", text(&order)]);
        o.json(&open)["order"].as_str().unwrap().to_owned()
    };
    for custodian in ["ch", "is"] {
        approve(&mut world, custodian, &id);
    }
    // Returns whether the result is complete, and its messages.
    let execute = |name: &str, code: i32| {
        let dir = world.scratch().join(name);
        let ran = world.quorate(&["order", "execute", text(&order), "--out", text(&dir)]);
        assert_eq!(ran.code, Some(code), "{ran:?}");
        let ran = world.quorate(&["order", "open-result", text(&dir), "--key", text(&key)]);
        assert_eq!(ran.code, Some(code), "{ran:?}");
        let read = std::fs::read(dir.join("records.json")).unwrap();
        let read: Value = serde_json::from_slice(&read).unwrap();
        let messages = read["records"].as_array().unwrap().iter().filter(|r| r["message"] != 0);
        let texts = Value::from_iter(messages.map(|r| r["content"]["text"].clone()));
        serde_json::json!([read["complete"], texts])
    };
    let whole = serde_json::json!([true, ["the last words"]]);
    assert_eq!(execute("first", 0), whole);
    world.send(&chat, &["after the order".into()]);
    assert_eq!(execute("second", 0), whole);
    world.quorate_ok(&["message", "edit", &chat, "1", "other words"]);
    assert_eq!(execute("third", 6), serde_json::json!([false, []]));
}

#[test]
#[ignore = "slow"]
fn a_result_without_the_file_of_a_message_is_incomplete() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, scratch) = (world.chat("files"), world.scratch().to_owned());
    let run = |world: &World, line: &str| {
        world.quorate(&Vec::from_iter(line.replace('@', text(&scratch)).split_whitespace()))
    };
    let json = |world: &World, line: &str| -> Value {
        let printed = done(run(world, &format!("--json {line}")));
        serde_json::from_str(printed.lines().last().unwrap()).unwrap()
    };
    ruling_of(&scratch);
    let file = json(&world, &format!("object put {chat} @/ruling.pdf --quiet"))["id"].clone();
    let after_upload = moment();
    let content = serde_json::json!({quorate_core::types::content::FILES: {"file": file}});
    done(run(&world, &format!("message send {chat} --content {content}")));
    let to = moment();
    done(run(&world, "order recipient-key --no-passphrase --out @/court.key"));
    done(run(&world, "officer init-key --no-passphrase --out @/clerk.key"));

    let missing = serde_json::json!([{"kind": "missing_file", "chat": chat}]);
    let cases = [("2020-01-01", serde_json::json!([])), (after_upload.as_str(), missing)];
    for (n, (from, gaps)) in cases.into_iter().enumerate() {
        let open = format!(
            "order open ch is --key @/clerk.key --issuer court --legal-basis law --reason served \
             --document @/ruling.pdf --recipient @/court.key.pub --chat {chat} \
             --from {from} --to {to} --out @/order-{n}"
        );
        let opened = json(&world, &open);
        for custodian in ["ch", "is"] {
            approve(&mut world, custodian, opened["order"].as_str().unwrap());
        }
        done(run(&world, &format!("order execute @/order-{n} --out @/result-{n}")));
        let ran = run(&world, &format!("--json order open-result @/result-{n} --key @/court.key"));
        assert_eq!(serde_json::from_str::<Value>(&ran.out).unwrap()["gaps"], gaps, "{ran:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_failed_execution_keeps_the_parts_that_audits_ask_for() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let mut chats = ["one", "two"].map(|title| world.chat(title));
    chats.sort();
    let (to, scratch) = (moment(), world.scratch().to_owned());
    let run = |world: &World, line: &str| {
        world.quorate(&Vec::from_iter(line.replace('@', text(&scratch)).split_whitespace()))
    };
    ruling_of(&scratch);
    done(run(&world, "order recipient-key --no-passphrase --out @/court.key"));
    done(run(&world, "officer init-key --no-passphrase --out @/clerk.key"));
    let [first, frozen] = &chats;
    let open = format!(
        "--json order open ch is --key @/clerk.key --issuer court --legal-basis law --reason served \
         --document @/ruling.pdf --recipient @/court.key.pub --chat {first} --chat {frozen} \
         --from 2020-01-01 --to {to} --out @/order"
    );
    let opened: Value = serde_json::from_str(&done(run(&world, &open))).unwrap();
    for custodian in ["ch", "is"] {
        approve(&mut world, custodian, opened["order"].as_str().unwrap());
    }
    done(run(&world, &format!("custodian freeze is --chat {frozen} --reason doubt")));

    let failed = run(&world, "order execute @/order --out @/result");
    assert!(failed.code == Some(4) && !scratch.join("result").exists(), "{failed:?}");
    assert!(failed.err.contains(&format!("in chat {frozen}")), "{failed:?}");
    let kept = failed.err.split_whitespace().find(|word| word.contains("result.failed-"));
    let part = std::fs::read_to_string(Path::new(kept.unwrap()).join("part-000002.json"));
    assert!(part.unwrap().contains(first));
}

#[test]
#[ignore = "slow"]
fn an_order_for_the_old_dates_of_an_imported_chat_is_incomplete_among_many_orders() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let scratch = world.scratch().to_owned();
    let run = |world: &World, line: &str, code| {
        let line = format!("--json {}", line.replace('@', text(&scratch)));
        let ran = world.quorate(&Vec::from_iter(line.split_whitespace()));
        assert_eq!(ran.code, Some(code), "{ran:?}");
        serde_json::from_str::<Value>(&ran.out).unwrap()
    };
    // The importer does not run on simulated machines, so this creates a chat as it would.
    let archive = Some(world.chat("archive").parse().unwrap());
    let new = NewChat { archive, ..NewChat::new("imported".into(), crate::world::content("old")) };
    let chat = world.wait(world.client().create_chat(&new)).unwrap().id;
    world.send(&chat, &["of 2015".into()]);
    let account = world.person().account();
    run(&world, "order recipient-key --no-passphrase --out @/court.key", 0);
    run(&world, "officer init-key --no-passphrase --out @/clerk.key", 0);
    ruling_of(&scratch);
    let open = |world: &World, more: &str| {
        let line = format!(
            "order open ch --key @/clerk.key --issuer court --legal-basis law --document @/ruling.pdf \
             --recipient @/court.key.pub --account {account} --from 2015-01-01 --to 2016-01-01 {more}"
        );
        run(world, &line, 0)["order"].as_str().unwrap().to_owned()
    };
    let unknown = "ab".repeat(32);
    let id = open(
        &world,
        &format!("is --reason served --chat {unknown} --chat-range 0-f --out @/order"),
    );
    ["ch", "is"].into_iter().for_each(|custodian| approve(&mut world, custodian, &id));
    for line in ["execute @/order --out @/result", "open-result @/result --key @/court.key"] {
        let said = run(&world, &format!("order {line}"), 6);
        let kinds = Vec::from_iter(said["gaps"].as_array().unwrap().iter().map(|gap| &gap["kind"]));
        assert_eq!(kinds, ["imported_later", "unknown_chat", "forgotten_memberships"], "{said}");
        assert!(said["complete"] == false && said["records"] == 0, "{said}");
    }

    // Officers and auditors get the orders beyond the first page.
    for n in 0..256 {
        if n % 60 == 0 {
            simulated::skip(Duration::from_secs(3_600));
        }
        open(&world, &format!("--reason {n}"));
    }
    assert_eq!(run(&world, "order list ch", 0).as_array().unwrap().len(), 257);
    let (key, keep) = (crate::audits::audit::auditor(&world), scratch.join("audit"));
    world.quorate(&["audit", "run", "--read-only", "--key", text(&key), "--keep", text(&keep)]);
    let kept = std::fs::read(keep.join("logs/ch/orders")).unwrap();
    let kept: Value = serde_json::from_slice(&kept).unwrap();
    assert_eq!((kept["orders"].as_array().unwrap().len(), kept.get("next")), (257, None));
}

/// Audits an executed order while all custodians' clocks are two hours ahead.
fn audit_needs_result_and_document(world: &World, result: &Path) {
    let key = crate::audits::audit::auditor(world);
    let [keep, served] = ["audit", "served"].map(|name| world.scratch().join(name));
    let run = ["--json", "audit", "run", "--read-only", "--key", text(&key), "--keep", text(&keep)];
    could_not_tell(world.quorate(&run), "date", "your clock differs from the custodians' by");
    std::fs::create_dir(&served).unwrap();
    ruling_of(&served);
    let given = ["--result", text(result), "--documents", text(&served)];
    // The third run has what the second one kept, and the fourth counts nothing twice.
    for (n, more) in [&[][..], &given, &[], &given].into_iter().enumerate() {
        let Some(ran) = with_clock(world, "+2h", &[&run[..], more].concat()) else { return };
        let audit: Value = serde_json::from_str(&ran.out).unwrap();
        let missing = audit["inconclusive"].to_string();
        for (check, flag) in [("order_results", "--result"), ("order_documents", "--documents")] {
            assert_eq!(state_of(&audit, check) == "done", n > 0, "{n}: {missing}");
            assert_eq!(missing.contains(flag), n == 0, "{n}: {missing}");
        }
        assert_eq!(audit["disclosed"]["messages"]["records"].as_u64(), (n > 0).then_some(2));
        assert!(!ran.out.contains("\"breach\""), "{}", audit["findings"]);
    }
    let listed = world.quorate(&["audit", "access", "--keep", text(&keep)]);
    assert!(listed.out.contains("a court, "), "{listed:?}");
}

/// An account's order covers every chat it belonged to within the order's dates.
#[test]
#[ignore = "slow"]
fn an_order_of_an_account_gives_what_it_wrote_and_nobody_elses_words() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let own = world.chat("his own");
    let json = |ran: crate::world::Ran| -> Value {
        assert_eq!(ran.code, Some(0), "{ran:?}");
        serde_json::from_str(&ran.out).unwrap()
    };
    let anna = json(world.quorate(&["--json", "login", "--name", "anna"]));
    let anna = anna["account"].as_str().unwrap();
    let as_anna = |args: &[&str]| json(world.quorate_as("anna", &[&["--json"], args].concat()));
    let chat_of = |title: &str| {
        let made = as_anna(&["chat", "create", title]);
        made["id"].as_str().unwrap().to_owned()
    };
    let (hers, alone) = (chat_of("hers"), chat_of("hers alone"));
    let account = world.person().account().to_string();
    as_anna(&["chat", "add", &hers, &account]);
    world.quorate_ok(&["chat", "add", &own, anna]);
    world.send(&own, &["his, before".into()]);
    let from = moment();
    world.send(&own, &["his, at home".into()]);
    let forged = r#"{"from": "Anna", "text": "his, at hers"}"#;
    world.quorate_ok(&["message", "send", &hers, "--content", forged]);
    for chat in [&own, &hers, &alone] {
        as_anna(&["message", "send", chat, "hers"]);
    }
    let to = moment();
    // The order also covers chats that the account has left.
    fill(&world, &hers);
    fill(&world, &own);
    as_anna(&["chat", "remove", &hers, &account]);

    let scratch = world.scratch().to_owned();
    let key = scratch.join("court.key");
    let (signed_statement, dir) = (scratch.join("order.json"), scratch.join("result"));
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", text(&key)]);
    let ruling = ruling_of(&scratch);
    let id = {
        let mut o = Officers::new(&world);
        o.key("clerk");
        let recipient = format!("{}.pub", text(&key));
        let mut open = vec!["order", "open", "ch", "is", "sg", "--key", o.file("clerk")];
        open.extend(["--issuer", "a court", "--legal-basis", "file 7"]);
        open.extend(["--document", text(&ruling), "--reason", "served"]);
        open.extend(["--account", &account, "--from", &from, "--to", &to]);
        open.extend(["--recipient", &recipient, "--out", text(&signed_statement)]);
        let answer = o.json(&open);
        let id = answer["order"].as_str().unwrap().to_owned();
        // Before signing, officers see the affected chats, epochs and account.
        let shown = o.json(&["order", "show", "ch", &id]);
        let chats = shown["scope"].as_array().unwrap();
        let mut found: Vec<_> = chats.iter().map(|c| c["chat"].as_str().unwrap()).collect();
        let mut want = [own.as_str(), hers.as_str()];
        found.sort_unstable();
        want.sort_unstable();
        assert_eq!(found, want, "{shown}");
        for chat in chats {
            assert_eq!(chat["named"], false, "{chat}");
            assert_eq!(chat["epochs"][0]["epoch"], 0, "{chat}");
        }
        let words = world.quorate_ok(&["order", "show", "ch", &id]);
        assert!(words.contains("its records only"), "{words}");
        id
    };

    let execute = ["order", "execute", text(&signed_statement), "--out", text(&dir)];
    approve(&mut world, "ch", &id);
    pass_hours(&mut world, 1);
    let alone_answer = eventually(BACK_MAX, || {
        let ran = world.quorate(&execute);
        assert_eq!(ran.code, NO_QUORUM, "{ran:?}");
        anyhow::ensure!(!ran.err.contains("not reached"), "{ran:?}");
        Ok(ran)
    });
    let alone_answer = alone_answer.unwrap();
    assert!(alone_answer.err.contains("1 more legal system must release"), "{alone_answer:?}");
    assert!(!dir.exists());
    for custodian in ["is", "sg"] {
        approve(&mut world, custodian, &id);
    }
    pass_hours(&mut world, 2);
    let answer = eventually(BACK_MAX, || {
        let ran = world.quorate(&execute);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(ran.out)
    });
    assert!(answer.unwrap().contains("2 records"));
    audit_needs_result_and_document(&world, &dir);

    let open =
        |dir: &Path| world.quorate(&["order", "open-result", text(dir), "--key", text(&key)]);
    done(open(&dir));
    let read = std::fs::read(dir.join("records.json")).unwrap();
    let read: Value = serde_json::from_slice(&read).unwrap();
    let records = read["records"].as_array().unwrap();
    let mut found: Vec<_> = records
        .iter()
        .map(|r| (r["chat"].as_str().unwrap(), r["content"]["text"].as_str().unwrap()))
        .collect();
    found.sort_unstable();
    let mut want = [(own.as_str(), "his, at home"), (&hers, "his, at hers")];
    want.sort_unstable();
    assert_eq!(found, want);
    for record in records {
        let claimed = if record["chat"] == hers { "Anna, imported by " } else { "" };
        assert_eq!(record["account"], account);
        assert_eq!(record["sender"], format!("{claimed}account {account}"));
    }
    for manifest in read["manifests"].as_array().unwrap() {
        assert_eq!(manifest["records_of"], "accounts", "{manifest}");
        assert_eq!(manifest["withheld"], Value::Array(Vec::new()), "{manifest}");
    }

    // The chat list is authenticated too. Removing it, or one of its chats, makes opening fail.
    std::fs::remove_file(dir.join("records.json")).unwrap();
    for (name, gone) in [("no-list", 1), ("a-chat-less", 3)] {
        let altered = scratch.join(name);
        copied(&dir, &altered);
        std::fs::remove_file(altered.join(format!("part-{gone:06}.json"))).unwrap();
        refused(open(&altered), "the result is refused");
        assert!(!altered.join("records.json").exists());
    }
}
