//! Import and export through the real binary against a home in memory.

#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests fail by panicking, and say what they skip"
)]

#[path = "../../tests/src/exports.rs"]
mod exports;
mod support;

use quorate_authz::grant::{Grant, split_token};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::Ordering;
use support::{FakeHome, data};

struct Bench {
    home: FakeHome,
    dir: tempfile::TempDir,
}

impl Bench {
    fn new() -> Self {
        let (home, dir) = (FakeHome::start(), tempfile::tempdir().unwrap());
        home.deployment(dir.path(), &[]);
        Self { home, dir }
    }
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
    fn file(&self, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
        std::fs::write(self.path(name), text).unwrap();
        self.path(name)
    }
    fn command(&self, args: &[&str]) -> Command {
        let mut c = Command::new(env!("CARGO_BIN_EXE_quorate"));
        c.args(args)
            .env("QUORATE_DEPLOYMENT", self.dir.path())
            .env("QUORATE_KEYSTORE", support::keystore_in(self.dir.path()));
        c
    }
    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }
    /// Imports and gives the summary and the exit code.
    fn import(&self, file: &Path, more: &[&str]) -> (Value, i32) {
        let out =
            self.run(&[&["--json", "import", "telegram", file.to_str().unwrap()], more].concat());
        let code = out.status.code().unwrap();
        // Failures go to standard error, with no preceding events.
        let text = if matches!(code, 0 | 6) { &out.stdout } else { &out.stderr };
        let last =
            String::from_utf8_lossy(text).trim_end().lines().last().unwrap_or_default().to_owned();
        let last = serde_json::from_str(&last).unwrap_or_else(|e| panic!("{e}: {last} {out:?}"));
        (last, code)
    }
    fn export(&self, chat: &str, name: &str, more: &[&str]) -> Vec<u8> {
        let file = self.path(name);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        let out = self
            .run(&[&["export", "telegram", chat, "--out", file.to_str().unwrap()], more].concat());
        assert!(
            out.status.success() || !more.is_empty(),
            "{}",
            String::from_utf8_lossy(&out.stderr)
        );
        std::fs::read(file).unwrap()
    }
    /// Returns the journal of the only import.
    fn journal(&self) -> PathBuf {
        // Each account has one journal directory.
        let accounts = std::fs::read_dir(self.path("client/imports")).unwrap();
        let files = std::fs::read_dir(accounts.last().unwrap().unwrap().path()).unwrap();
        files.flatten().map(|e| e.path()).find(|path| path.extension().unwrap() == "json").unwrap()
    }
    /// import → export → import → export; the first export.
    fn around(&self, file: &Path) -> Vec<u8> {
        let (first, expected) = self.import(file, &[]);
        assert_eq!(expected, if lacks_media(file) { 6 } else { 0 }, "{first}");
        assert_eq!(first["unread_total"], 0);
        let out = self.export(first["archive"].as_str().unwrap(), "one/result.json", &[]);
        // A second round would repeat the first.
        if out.trim_ascii() == std::fs::read(file).unwrap().trim_ascii() {
            return out;
        }
        let copy = self.path("one/result.json");
        let (second, code) = self.import(&copy, &["--copy", "1"]);
        assert_eq!(code, expected, "{second}");
        assert_ne!(first["archive"], second["archive"]);
        let again = self.export(second["archive"].as_str().unwrap(), "two/result.json", &[]);
        assert!(again == out, "the second export differs from the first");
        out
    }
}

/// Whether an export names a media file that is not beside it.
fn lacks_media(export: &Path) -> bool {
    let text = std::fs::read_to_string(export).unwrap();
    let keys = [r#""photo": ""#, r#""file": ""#, r#""thumbnail": ""#];
    let values = keys.into_iter().flat_map(|key| text.split(key).skip(1));
    let mut paths = values.filter_map(|rest| rest.split('"').next());
    paths.any(|path| !path.starts_with('(') && !export.with_file_name(path).exists())
}

fn value(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap()
}

#[test]
fn a_full_export_comes_back_equal_as_text() {
    let b = Bench::new();
    let file = exports::full(b.dir.path());
    assert!(b.around(&file).trim_ascii() == std::fs::read(&file).unwrap().trim_ascii());
}

#[test]
fn exports_in_other_layouts_come_back_equal_as_json() {
    let dir = tempfile::tempdir().unwrap();
    let sample = dir.path().join("sample.json");
    std::fs::write(&sample, quorate_cli::sample::sample_export().to_string()).unwrap();
    for file in exports::named().into_iter().skip(1).chain([sample]) {
        let out = Bench::new().around(&file);
        assert!(value(&out) == value(&std::fs::read(&file).unwrap()), "{}", file.display());
    }
}

/// Generates distinct content that is longer than one chunk.
fn media(n: u8, length: usize) -> Vec<u8> {
    (0..length).map(|i| (i / 7) as u8 ^ n).collect()
}

#[test]
fn media_files_beside_the_export_come_back_beside_it() {
    let b = Bench::new();
    let export = |name: &str| b.path(name).join("result.json");
    let from = export("from");
    let files = [
        ("photos/photo_1.jpg", media(1, 5_000)),
        ("photos/photo_1_thumb.jpg", media(2, 10)),
        ("files/empty.bin", Vec::new()),
    ];
    for (path, bytes) in &files {
        let path = from.with_file_name(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
    std::fs::write(b.path("secret.txt"), "not part of the export").unwrap();
    let text = r#"{"name":"n","messages":[
        {"id":1,"photo":"photos/photo_1.jpg","thumbnail":"photos/photo_1_thumb.jpg","text":""},
        {"id":2,"file":"(File not included. Change data exporting settings to download.)"},
        {"id":3,"file":"files/gone.pdf"},
        {"id":4,"file":"../secret.txt","quorate:files":{"file":"(own)"}},
        {"id":5,"file":"files/empty.bin","photo":"photos/photo_1.jpg"}]}"#;
    std::fs::write(&from, text).unwrap();
    // Interrupted in the middle of a file.
    b.home.shared.objects.lock().unwrap().refuse_after = 3;
    let (failure, code) = b.import(&from, &[]);
    assert_eq!(code, 3, "{failure}");
    b.home.shared.objects.lock().unwrap().refuse_after = 0;
    let (summary, code) = b.import(&from, &[]);
    assert_eq!((code, &summary["files_stored"]), (6, &3.into()), "{summary}");
    let said =
        String::from_utf8(b.run(&["import", "telegram", from.to_str().unwrap()]).stdout).unwrap();
    assert!(said.contains("not be stored (2):\n  ../secret.txt: "), "{said}");
    assert!(said.contains("files/gone.pdf: the file is missing"), "{said}");
    assert_eq!(b.home.shared.objects.lock().unwrap().items.len(), 4, "one for each use");

    let mut archive = summary["archive"].as_str().unwrap().to_owned();
    for (copy, name) in ["0", "1"].into_iter().zip(["to", "again"]) {
        let out = b.export(&archive, &format!("{name}/result.json"), &[]);
        assert_eq!(value(&out), value(text.as_bytes()));
        for (path, bytes) in &files {
            assert!(std::fs::read(export(name).with_file_name(path)).unwrap() == *bytes, "{path}");
        }
        let (summary, code) = b.import(&export(name), &["--copy", copy]);
        assert_eq!((code, &summary["files_stored"]), (6, &3.into()), "{summary}");
        archive = summary["archive"].as_str().unwrap().to_owned();
    }
    // A directory with other files gets none, also if they are of a finished export.
    let out = export("to").with_file_name("other.json");
    let args = ["export", "telegram", &archive, "--out", out.to_str().unwrap(), "--force"];
    let entries = || std::fs::read_dir(b.path("to")).unwrap().count();
    let (before, refused) = (entries(), b.run(&args));
    assert_eq!((refused.status.code(), entries()), (Some(5), before), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("empty directory"));
    assert_eq!(b.run(&[&args[..], &["--no-files"]].concat()).status.code(), Some(0));
}

#[test]
fn a_file_that_expires_before_its_message_is_uploaded_again() {
    let b = Bench::new();
    std::fs::create_dir(b.path("from")).unwrap();
    let names = ["chat.jpg", "a.jpg", "b.jpg"];
    for name in names {
        b.file(&format!("from/{name}"), name);
    }
    let text = r#"{"name":"n","photo":"chat.jpg","messages":[
        {"id":1,"photo":"a.jpg"},{"id":2,"text":"between"},{"id":3,"photo":"b.jpg"}]}"#;
    b.home.shared.objects.lock().unwrap().to_expire = 3;
    let (summary, code) = b.import(&b.file("from/result.json", text), &[]);
    assert_eq!((code, &summary["files_stored"]), (0, &3.into()), "{summary}");
    let out = b.export(summary["archive"].as_str().unwrap(), "to/result.json", &[]);
    assert_eq!(value(&out), value(text.as_bytes()));
    for name in names {
        assert_eq!(std::fs::read(b.path("to").join(name)).unwrap(), name.as_bytes());
    }
    let objects = b.home.shared.objects.lock().unwrap();
    assert_eq!(objects.to_expire, 0);
    for request in objects.items.values().map(|item| &item.request) {
        assert_eq!(request.for_message, request.name.as_deref() != Some("chat.jpg"));
    }
}

#[test]
fn an_import_stops_in_a_chat_to_which_somebody_is_added() {
    let b = Bench::new();
    let count = 3 * quorate_protocol::api::MESSAGES_PER_CALL_MAX as u64;
    let messages = Vec::from_iter((1..=count).map(|id| json!({"id": id, "text": "same"})));
    let file = b.file("chat.json", json!({"id": 2, "messages": messages}).to_string());
    b.home.shared.faults.share_at_records.store(count / 3, Ordering::SeqCst);
    let (summary, code) = b.import(&file, &[]);
    assert_eq!((code, &summary["messages"]), (6, &(count / 3).into()), "{summary}");
    assert_eq!(summary["chats_shared"].as_array().unwrap().len(), 1);
    assert_eq!(added(&b, &file, &["--into-shared"]), (0, count / 3 * 2, 1));
}

#[test]
fn an_interrupted_export_continues_beside_its_own_files_only() {
    let b = Bench::new();
    ["a", "b"].iter().for_each(|name| drop(b.file(name, name)));
    let (summary, _) =
        b.import(&b.file("s.json", r#"{"messages":[{"file":"a"},{"file":"b"}]}"#), &[]);
    std::fs::create_dir(b.path("to")).unwrap();
    let (archive, out) = (summary["archive"].as_str().unwrap(), b.path("to/result.json"));
    let export = || b.run(&["export", "telegram", archive, "--out", out.to_str().unwrap()]).status;
    // The second file cannot be written, because a directory has the name of its partial file.
    let obstacle = {
        let objects = b.home.shared.objects.lock().unwrap();
        let is_second = |name: &Option<String>| name.as_deref() == Some("b");
        let (chat, id) = objects.items.iter().find(|(_, i)| is_second(&i.request.name)).unwrap().0;
        let hash = blake3::hash(format!("object {chat} {id}").as_bytes()).to_hex();
        b.path(&format!("to/.quorate-{}.partial", &hash[..24]))
    };
    std::fs::create_dir(&obstacle).unwrap();
    assert!(!export().success() && b.path("to/a").exists());
    std::fs::remove_dir(obstacle).unwrap();
    let foreign = b.file("to/main.c", "");
    assert_eq!(export().code(), Some(5));
    std::fs::remove_file(foreign).unwrap();
    assert!(export().success());
    assert_eq!(std::fs::read_dir(b.path("to")).unwrap().count(), 3);
}

#[test]
fn utf16_is_imported_like_utf8() {
    let text = exports::synthetic(2, 200).replace("fox", "лиса 🦊");
    for (mark, bytes) in [("\u{feff}", u16::to_le_bytes as fn(u16) -> _), ("", u16::to_be_bytes)] {
        let b = Bench::new();
        let encoded = Vec::from_iter(format!("{mark}{text}").encode_utf16().flat_map(bytes));
        let (summary, code) = b.import(&b.file("s.json", encoded), &[]);
        assert_eq!(code, 0, "{summary}");
        assert!(b.export(summary["archive"].as_str().unwrap(), "out.json", &[]) == text.as_bytes());
    }
}

#[test]
fn a_file_is_found_in_either_unicode_form() {
    let b = Bench::new();
    std::fs::create_dir_all(b.path("in/cafe\u{301}")).unwrap();
    b.file("in/cafe\u{301}/\u{438}\u{306}.txt", "decomposed");
    b.file("in/\u{fc}.txt", "composed");
    let text = r#"{"messages":[{"file":"caf\u00e9/\u0439.txt"},{"file":"u\u0308.txt"}]}"#;
    let (summary, code) = b.import(&b.file("in/result.json", text), &[]);
    assert_eq!((code, &summary["files_stored"]), (0, &2.into()), "{summary}");
    assert_eq!(summary["files_ignored"], json!([]));
}

/// The export of Telegram chat 2 with these messages, sent on the days of `month`.
fn dialogue(b: &Bench, month: u8, ids: &[u64]) -> PathBuf {
    let message = |id| json!({"id": id, "date": format!("2024-{month}-{id}"), "text": "same"});
    let text = json!({"id": 2, "messages": Vec::from_iter(ids.iter().map(message))});
    b.file(&format!("{month}-{ids:?}.json"), text.to_string())
}

/// Imports a file. Returns the exit code, the messages that were new, and the chats at the home.
fn added(b: &Bench, file: &Path, more: &[&str]) -> (i32, u64, usize) {
    let (summary, code) = b.import(file, more);
    let count = |name: &str| summary[name].as_u64().unwrap_or(0);
    let store = b.home.shared.store.lock().unwrap();
    let chats = store.rooms.values().filter(|room| room.messages[0].content.contains_key("id"));
    (code, count("messages") - count("already"), chats.count())
}

#[test]
fn a_second_export_of_a_chat_adds_only_its_new_messages() {
    let b = Bench::new();
    let [january, february] = [&[1, 2, 3][..], &[2, 3, 4, 5]].map(|ids| dialogue(&b, 1, ids));
    assert_eq!(added(&b, &january, &[]), (0, 3, 1));
    // The run is interrupted after it has written the archive.
    let appends = b.home.shared.appends.load(Ordering::SeqCst);
    b.home.shared.faults.refuse_after.store(appends + 1, Ordering::SeqCst);
    assert_eq!(added(&b, &february, &[]).0, 3);
    b.home.shared.faults.refuse_after.store(0, Ordering::SeqCst);
    assert_eq!(added(&b, &february, &[]), (0, 2, 1));
    assert_eq!(added(&b, &dialogue(&b, 1, &[1, 5, 6]), &[]), (0, 1, 1));
    for file in [&january, &february] {
        assert_eq!(added(&b, file, &[]), (0, 0, 1));
    }
    let edited = r#"{"id":2,"messages":[{"id":1,"date":"2024-1-1","edited":"later"}]}"#;
    let (summary, _) = b.import(&b.file("edited.json", edited), &[]);
    assert_eq!((&summary["edits_ignored"], &summary["warnings"]), (&1.into(), &json!([])));
    let all = value(&b.export(summary["archive"].as_str().unwrap(), "out.json", &[]));
    let ids = all["messages"].as_array().unwrap().iter().map(|m| m["id"].as_u64().unwrap());
    assert_eq!(Vec::from_iter(ids), [1, 2, 3, 4, 5, 6]);

    // Another account's dialogue with the same person has the same ids, but other dates.
    assert_eq!(added(&b, &dialogue(&b, 7, &[1, 2, 3]), &[]), (0, 3, 2));
    assert_eq!(added(&b, &february, &["--copy", "1"]), (0, 4, 3));

    // Newer versions of Telegram Desktop add a second date.
    let old = r#"{"id":8,"messages":[{"id":1,"date":"2020-1-1"}]}"#;
    let new = b.file("new.json", old.replace("}]", r#","date_unixtime":"1577836800"}]"#));
    assert_eq!(added(&b, &b.file("old.json", old), &[]), (0, 1, 4));
    let journals = std::fs::read_dir(b.path("client/imports")).unwrap().last().unwrap().unwrap();
    let other_import = std::fs::File::create(journals.path().join("continuing.lock")).unwrap();
    other_import.lock().unwrap();
    assert_eq!(b.run(&["import", "telegram", new.to_str().unwrap()]).status.code(), Some(5));
    other_import.unlock().unwrap();
    assert_eq!(added(&b, &new, &[]), (0, 0, 4));
}

#[test]
fn a_chats_own_export_adds_nothing_to_it() {
    let b = Bench::new();
    let (summary, _) = b.import(&dialogue(&b, 1, &[1, 2]), &[]);
    let archive = summary["archive"].as_str().unwrap();
    let chat = {
        let mut store = b.home.shared.store.lock().unwrap();
        let (chat, room) = store.rooms.iter_mut().find(|(id, _)| *id != archive).unwrap();
        for (id, text) in [(3, "mine"), (4, "mine"), (5, "theirs")] {
            let mut written = room.messages[1].clone();
            (written.id, written.content) = (id, quorate_client::content::text_message(text));
            written.account.0[0] ^= u8::from(text == "theirs");
            room.messages.push(written);
        }
        chat.clone()
    };
    let mut exported = value(&b.export(&chat, "own/result.json", &[]));
    for _ in 0..2 {
        assert_eq!(added(&b, &b.path("own/result.json"), &[]), (0, 0, 1));
    }
    // The export of a copy of the chat has messages that only look as if they were written here.
    exported["messages"][3]["text"] = "only in the copy".into();
    exported["messages"][4]["text"] = "also only in the copy".into();
    assert_eq!(added(&b, &b.file("copy.json", exported.to_string()), &[]), (0, 2, 1));
}

#[test]
fn an_import_reads_all_levels_that_a_home_stores() {
    let b = Bench::new();
    let nested = |levels: usize, inner: &str| "[".repeat(levels) + inner + &"]".repeat(levels);
    let deepest = nested(111, "1");
    let text = format!(r#"{{"a":{deepest},"messages":[{{"a":{deepest}}},{deepest}]}}"#);
    assert_eq!(value(&b.around(&b.file("deep.json", &text))), value(text.as_bytes()));

    // Each of these would need one level more in its record, which the home refuses.
    let (deeper, long) = (nested(112, ""), nested(111, &"9".repeat(30)));
    let messages = format!(r#"[{{"a":{deeper}}},{deeper},{{"a":{long}}},{{"id":1}}]"#);
    let text = format!(r#"{{"a":{deeper},"b":{},"b":1,"messages":{messages}}}"#, nested(110, ""));
    let (summary, code) = b.import(&b.file("deeper.json", text), &[]);
    assert_eq!((code, &summary["unread_total"], &summary["messages"]), (6, &5.into(), &4.into()));
}

#[test]
fn an_export_opens_dates_only_in_the_chats_of_its_archive() {
    let b = Bench::new();
    // Imports a chat, and returns the archive and the chat.
    let import = |id: u64, messages: Value| {
        let text = json!({"chats": {"list": [{"id": id, "messages": messages}]}}).to_string();
        let (summary, _) = b.import(&b.file("in.json", text), &[]);
        let archive = summary["archive"].as_str().unwrap().to_owned();
        let store = b.home.shared.store.lock().unwrap();
        let chat = store.rooms[&archive].messages[2].content["quorate:chat"]["chat"].clone();
        (archive, chat.as_str().unwrap().to_owned())
    };
    // Returns the exit code, and whether a grant has opened old dates of `chat`.
    let export = |archive: &str, chat: &str| {
        b.home.shared.grants.lock().unwrap().clear();
        let out = b.run(&["export", "telegram", archive, "--out", "-", "--since", "2020-01-01"]);
        let is_opened = b.home.shared.grants.lock().unwrap().iter().any(|token| {
            let grant = Grant::parse(split_token(token).0).unwrap();
            grant.claims().old.is_some() && grant.claims().chats.contains(&chat.parse().unwrap())
        });
        (out.status.code().unwrap(), is_opened)
    };
    let (first, chat) = import(1, json!([{"id": 1}]));
    let (second, continued) = import(1, json!([{"id": 1}, {"id": 2}]));
    let (forged, _) = import(2, json!([{"id": 1}]));
    assert_eq!(continued, chat);
    {
        let mut store = b.home.shared.store.lock().unwrap();
        let entry = &mut store.rooms.get_mut(&forged).unwrap().messages[2];
        entry.content["quorate:chat"]["chat"] = chat.as_str().into();
    }
    let all = || [&first, &second, &forged].map(|archive| export(archive, &chat));
    assert_eq!(all(), [(0, true), (0, true), (6, false)]);
    // Another device has only the geneses.
    std::fs::remove_dir_all(b.path("client/imports")).unwrap();
    assert_eq!(all(), [(0, true), (6, false), (6, false)]);
}

#[test]
fn an_import_claims_no_message_that_the_home_has_lost() {
    type Loss = fn(&mut support::Store, &str);
    fn room<'a>(store: &'a mut support::Store, chat: &str) -> &'a mut support::Room {
        store.rooms.get_mut(chat).unwrap()
    }
    let losses: [(&str, i32, Loss); 5] = [
        ("restore before the import", 5, |store, _| store.rooms.clear()),
        ("chat delete", 6, |store, chat| drop(store.rooms.remove(chat))),
        ("restore during the import", 6, |store, chat| room(store, chat).messages.truncate(2)),
        ("ids used again", 6, |store, chat| room(store, chat).messages[3].sent_ms += 1),
        ("chat clear", 6, |store, chat| room(store, chat).deleted = 3),
    ];
    for (name, expected, lose) in losses {
        let b = Bench::new();
        let file = dialogue(&b, 1, &[1, 2, 3]);
        assert_eq!(added(&b, &file, &[]), (0, 3, 1));
        {
            let mut store = b.home.shared.store.lock().unwrap();
            let chat =
                store.rooms.iter().find(|(_, room)| room.messages.len() == 4).unwrap().0.clone();
            lose(&mut store, &chat);
        }
        let out = b.run(&["import", "telegram", file.to_str().unwrap()]);
        let said = String::from_utf8([out.stdout, out.stderr].concat()).unwrap();
        assert_eq!(out.status.code(), Some(expected), "{name}: {said}");
        assert!(said.contains("--copy 1") && !said.contains("Imported 3"), "{name}: {said}");
        // A newer export gets a new chat. It brings back no single message that was deleted.
        let (code, new, _) = added(&b, &dialogue(&b, 1, &[1, 2, 3, 4]), &[]);
        assert_eq!((code, new), if name == "chat clear" { (6, 1) } else { (0, 4) }, "{name}");
    }
}

#[test]
fn an_export_skips_a_damaged_message() {
    let b = Bench::new();
    let (summary, _) = b.import(&b.file("s.json", r#"{"messages":[1,2,3,4,5]}"#), &[]);
    b.home.shared.faults.corrupt.store(4, Ordering::SeqCst);
    let out = b.run(&["export", "telegram", summary["archive"].as_str().unwrap(), "--out", "-"]);
    assert_eq!(out.status.code(), Some(6), "{out:?}");
    assert_eq!(value(&out.stdout), value(br#"{"messages":[1,2,3,5]}"#));
    assert!(out.stderr.starts_with(b"Skipped message 4 of chat"), "{out:?}");
}

/// JSON text without white space, so that digits and repeated keys are compared too.
fn squeeze(text: &str) -> String {
    let mut out = String::new();
    let (mut string, mut escaped) = (false, false);
    for c in text.chars() {
        if string || !c.is_whitespace() {
            out.push(c);
        }
        (string, escaped) = match c {
            '"' if !escaped => (!string, false),
            '\\' => (string, string && !escaped),
            _ => (string, false),
        };
    }
    out
}

#[test]
fn everything_odd_comes_back() {
    let b = Bench::new();
    let file = b.file("odd.json", format!("\u{feff}{}", data::ODD));
    let out = String::from_utf8(b.around(&file)).unwrap();
    let expected = data::ODD
        .replace("\\x07", "\\u0007")
        .replace("\\x01", "\\u0001")
        .replace("-0,", "-0.0,")
        .replace("50.4500", "50.45")
        // The values of a repeated key come back side by side.
        .replace("\"user_id\": 1, \"bio\": \"b\",", "\"user_id\": 1,")
        .replace("\"user_id\": 2}", "\"user_id\": 2, \"bio\": \"b\"}");
    assert_eq!(squeeze(&out), squeeze(&expected));
    let (summary, _) = b.import(&file, &["--copy", "1"]);
    assert_eq!(summary["notes"]["control_bytes"], 2, "{summary}");
    assert_eq!(summary["notes"]["long_numbers"], 4);
    assert_eq!(summary["notes"]["duplicate_keys"], 2);
    assert_eq!((&summary["chats"], &summary["messages"]), (&4.into(), &9.into()));
}

#[test]
fn long_messages_and_a_long_root_travel_in_pieces() {
    let b = Bench::new();
    let contacts: Vec<_> =
        (0..8000).map(|i| format!("{{\"user_id\":{i},\"first_name\":\"é\\n{i}\"}}")).collect();
    let text = format!(
        "{{\"contacts\":{{\"list\":[{}]}},\"chats\":{{\"list\":[{{\"id\":1,\"bio\":\"{}\",\"messages\":[{{\"id\":1,\"text\":\"{}\"}},{{\"id\":2}},[\"{}\"]],\"z\":1}}]}}}}",
        contacts.join(","),
        "b".repeat(1 << 20),
        "\\\"é".repeat(1 << 18),
        "x".repeat(1 << 20)
    );
    let file = b.file("long.json", &text);
    let (summary, code) = b.import(&file, &[]);
    assert_eq!(code, 0, "{summary}");
    let out = b.export(summary["archive"].as_str().unwrap(), "out.json", &[]);
    assert!(value(&out) == value(text.as_bytes()));
}

#[test]
fn unreadable_messages_are_named_kept_and_counted() {
    let b = Bench::new();
    let file = b.file("bad.json", r#"{"name":"n","messages":[{"id":1},{"id":2,"text":"\q"},{"id":3,"text":"\ud800"},{"id":4}]}"#);
    let out = b.run(&["import", "telegram", file.to_str().unwrap()]);
    assert_eq!(out.status.code(), Some(6));
    let text = String::from_utf8(out.stdout).unwrap();
    assert!(text.contains("Imported 4 messages of 1 chats"), "{text}");
    assert!(
        text.contains(
            "Could not read 2 parts of the file:\n  messages[1] at byte 33: invalid escape"
        ),
        "{text}"
    );
    assert!(text.contains("messages[2] at byte 54: unexpected end of hex escape"), "{text}");
    let archive = text.split("archive ").nth(1).unwrap().split_whitespace().next().unwrap();
    let exported = value(&b.export(archive, "out.json", &[]));
    assert_eq!(exported["messages"].as_array().unwrap().len(), 4);
    let kept = &exported["messages"][1]["quorate:unreadable"];
    assert_eq!(kept["base64"], "eyJpZCI6MiwidGV4dCI6IlxxIn0=");
    // The placeholder survives a round trip like any other message.
    let around = b.around(&b.path("out.json"));
    assert_eq!(value(&around), exported);
}

#[test]
fn lost_answers_double_nothing() {
    let b = Bench::new();
    b.home.shared.faults.lose_answer_every.store(3, Ordering::SeqCst);
    b.home.shared.faults.page_max.store(100, Ordering::SeqCst);
    let text = exports::synthetic(3, 900);
    let file = b.file("s.json", &text);
    let (summary, code) = b.import(&file, &[]);
    assert_eq!(code, 0, "{summary}");
    assert_eq!(summary["warnings"], Value::Array(vec![]));
    // 3 profiles and the archive's; 3 chat records, the top level and the end; the messages.
    assert_eq!(b.home.stored(), 3 + 1 + 3 + 2 + 900);
    let out = b.export(summary["archive"].as_str().unwrap(), "out.json", &[]);
    assert!(out == text.as_bytes());
}

#[test]
#[ignore = "slow"]
fn an_interrupted_import_goes_on_where_it_stopped() {
    for lose_journal in [false, true] {
        let b = Bench::new();
        let text = exports::synthetic(3, 1800);
        let file = b.file("s.json", &text);
        b.home.shared.faults.refuse_after.store(5, Ordering::SeqCst);
        let (failure, code) = b.import(&file, &[]);
        assert_eq!(code, 3, "{failure}");
        assert!(
            failure["error"]["next_step"].as_str().unwrap().contains("run the same command again"),
            "{failure}"
        );
        b.home.shared.faults.refuse_after.store(0, Ordering::SeqCst);
        let stored = b.home.stored();
        assert!(stored > 500 && stored < 1800, "{stored}");
        let journal = b.journal();
        let archive = value(&std::fs::read(&journal).unwrap())["archive"]["chat"]
            .as_str()
            .unwrap()
            .to_owned();
        let out =
            b.run(&["export", "telegram", &archive, "--out", b.path("no.json").to_str().unwrap()]);
        assert_eq!(out.status.code(), Some(5));
        assert!(!b.path("no.json").exists());
        if lose_journal {
            std::fs::remove_file(journal).unwrap();
        }
        let before = b.home.shared.appends.load(Ordering::SeqCst);
        let (summary, code) = b.import(&file, &[]);
        assert_eq!(code, 0, "{summary}");
        assert_eq!(b.home.stored(), 3 + 1 + 3 + 2 + 1800);
        let sent = b.home.shared.appends.load(Ordering::SeqCst) - before;
        assert!(lose_journal || sent < 9, "{sent} appends on resuming");
        assert!(summary["already"].as_u64().unwrap() > 500, "{summary}");
        assert_eq!(summary["archive"], archive);
        assert!(b.export(&archive, "out.json", &[]) == text.as_bytes());
        let (again, code) = b.import(&file, &[]);
        assert_eq!((code, &again["already"]), (0, &1800.into()), "{again}");
        assert_eq!(b.home.stored(), 3 + 1 + 3 + 2 + 1800);
    }
}

#[test]
fn a_killed_import_resumes_without_doubling() {
    let b = Bench::new();
    let text = exports::synthetic(4, 4000);
    let file = b.file("s.json", &text);
    let mut kills = 0;
    for after in [2, 5, 9] {
        let target = b.home.shared.appends.load(Ordering::SeqCst) + after;
        let mut child = b
            .command(&["import", "telegram", file.to_str().unwrap(), "--quiet"])
            .stdout(std::process::Stdio::null())
            .spawn()
            .unwrap();
        while child.try_wait().unwrap().is_none()
            && b.home.shared.appends.load(Ordering::SeqCst) < target
        {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        kills += u32::from(child.try_wait().unwrap().is_none());
        let _ = child.kill();
        child.wait().unwrap();
    }
    assert!(kills > 0, "every import ended before it was killed");
    let (summary, code) = b.import(&file, &[]);
    assert_eq!(code, 0, "{summary}");
    assert_eq!(b.home.stored(), 4 + 1 + 4 + 2 + 4000);
    assert!(b.export(summary["archive"].as_str().unwrap(), "out.json", &[]) == text.as_bytes());
}

#[test]
fn a_file_cut_short_is_imported_as_far_as_it_goes_and_continued_when_whole() {
    let b = Bench::new();
    let text = exports::synthetic(3, 900)
        .replace("\n  ]\n }\n}\n", "\n  ],\n  \"after\": 1\n },\n \"last\": [1]\n}\n");
    let cut = &text[..text.len() * 5 / 9];
    let file = b.file("cut.json", cut);
    let (summary, code) = b.import(&file, &[]);
    assert_eq!(code, 6, "{summary}");
    assert_eq!(summary["complete"], false);
    let path = summary["unread"][0]["path"].as_str().unwrap();
    assert!(path.starts_with("chats.list[1].messages["), "{path}");
    assert_eq!(summary["unread"][0]["offset"].as_u64().unwrap(), cut.len() as u64);
    let archive = summary["archive"].as_str().unwrap().to_owned();
    let partial = value(&b.export(&archive, "partial.json", &["--partial"]));
    let count = |v: &Value| {
        v["chats"]["list"]
            .as_array()
            .unwrap()
            .iter()
            .map(|c| c["messages"].as_array().map_or(0, Vec::len))
            .sum::<usize>()
    };
    assert_eq!(count(&partial) as u64, summary["messages"].as_u64().unwrap());
    assert!(count(&partial) > 300);
    let whole = b.file("whole.json", &text);
    let (summary, code) = b.import(&whole, &[]);
    assert_eq!(code, 0, "{summary}");
    assert_eq!(summary["archive"], archive.as_str());
    assert!(value(&b.export(&archive, "out.json", &[])) == value(text.as_bytes()));
    assert_eq!(b.home.stored(), 3 + 1 + 3 + 2 + 900);
}

#[test]
fn files_that_are_no_export_are_refused_with_the_place() {
    let b = Bench::new();
    for (text, says) in [
        ("", "is not JSON: the file ends at byte 0"),
        ("hello", "at byte 0: expected '{' at the beginning, found 'h'"),
        ("{\"a\": 1}", "not a Telegram export"),
        (r#"{"account": "b0ad", "chats": 3}"#, "has no chats, messages or personal data"),
        (r#"{"about": "", "contacts": {"list": []}, "chats": {"list": [7]}}"#, "has no chats"),
        (r#"{"messages": []}"#, "has no chats"),
        (r#"{"about": "", "contacts": ["#, "before byte 27, where it is cut off"),
        ("{\"about\" 1}", "at byte 9: expected ':' after a key, found '1'"),
    ] {
        let file = b.file("no.json", text);
        let out = b.run(&["import", "telegram", file.to_str().unwrap()]);
        let error = String::from_utf8(out.stderr).unwrap();
        assert_eq!(out.status.code(), Some(2), "{error}");
        assert!(
            error.contains(says) && error.contains("\n  next: give the result.json"),
            "{error}"
        );
    }
    assert_eq!(b.home.rooms(), 0);
    let out = b.run(&["import", "telegram", "/dev/null"]);
    assert_eq!(out.status.code(), Some(2));
    let out = b.run(&["import", "telegram", "/does/not/exist"]);
    assert_eq!(out.status.code(), Some(1));
}

#[test]
fn an_empty_chat_or_only_contacts_are_something_to_import() {
    let b = Bench::new();
    for text in [
        r#"{"name": "Dora", "type": "personal_chat", "id": 1, "messages": []}"#,
        r#"{"about": "", "contacts": {"about": "", "list": [{"first_name": "Dora"}]}}"#,
    ] {
        let (summary, code) = b.import(&b.file("s.json", text), &[]);
        assert_eq!((code, &summary["messages"]), (0, &0.into()), "{summary}");
    }
}

#[test]
fn the_top_of_an_accounts_export_is_refused_with_the_files_to_import() {
    let b = Bench::new();
    std::fs::create_dir_all(b.path("all/chats")).unwrap();
    for path in [b.path("all"), b.file("all/account.json", "{}"), b.file("all.zip", "PK")] {
        let (failure, code) = b.import(&path, &[]);
        let says_how = failure.to_string().contains("chats/ID/telegram/result.json");
        assert!(code == 2 && says_how, "{failure}");
    }
    assert_eq!(b.home.rooms(), 0);
}

#[test]
#[ignore = "slow"]
fn a_large_export_is_imported_in_windows_and_continues_after_a_crash_between_them() {
    let b = Bench::new();
    let text = exports::synthetic(1030, 1030);
    let file = b.file("s.json", &text);
    b.home.shared.faults.refuse_after.store(20, Ordering::SeqCst);
    assert_eq!(b.import(&file, &[]).1, 3);
    assert_eq!(b.home.shared.store.lock().unwrap().rooms.len(), 1 + 1024);
    b.home.shared.faults.refuse_after.store(0, Ordering::SeqCst);

    // The second run completes the first window, and creates the chats of the second.
    b.home.shared.faults.refuse_above_chats.store(1 + 1024, Ordering::SeqCst);
    assert_eq!(b.import(&file, &[]).1, 3);
    assert_eq!(b.home.stored(), 2 + 1030 + 2 * 1024);
    b.home.shared.faults.refuse_above_chats.store(0, Ordering::SeqCst);
    // After a crash, the journal can lack the newest chats.
    let mut journal = value(&std::fs::read(b.journal()).unwrap());
    journal["chats"].as_array_mut().unwrap().truncate(1024 + 2);
    std::fs::write(b.journal(), journal.to_string()).unwrap();

    let (summary, code) = b.import(&file, &[]);
    assert_eq!(code, 0, "{summary}");
    // Each chat has a profile, a message and a record in the archive, which has three more.
    assert_eq!(b.home.stored(), 3 * 1030 + 3);
    assert_eq!((&summary["already"], &summary["warnings"]), (&1024.into(), &json!([])));
    assert!(b.export(summary["archive"].as_str().unwrap(), "out.json", &[]) == text.as_bytes());
}

#[test]
fn several_chats_travel_at_once() {
    let b = Bench::new();
    let file = b.file("s.json", exports::synthetic(6, 600));
    b.home.shared.faults.pair_appends.store(true, Ordering::SeqCst);
    let (summary, code) = b.import(&file, &[]);
    assert_eq!(code, 0, "{summary}");
    assert!(b.home.shared.paired.load(Ordering::SeqCst));
}

/// 100,000 messages and 43 MB: the client stays under 200 MiB both ways.
#[test]
#[ignore = "nightly: a smaller export would fit into memory without streaming"]
fn a_large_export_streams_in_little_memory() {
    const LIMIT_KIB: u64 = 200 << 10;
    let b = Bench::new();
    let text = exports::synthetic(5, 100_000);
    assert!(text.len() > 40_000_000, "{}", text.len());
    let file = b.file("large.json", &text);
    let (out, peak) =
        watched(b.command(&["--json", "import", "telegram", file.to_str().unwrap(), "--quiet"]));
    let summary = value(&out.stdout);
    assert_eq!(out.status.code(), Some(0), "{summary}");
    assert_eq!(summary["messages"], 100_000);
    assert!(peak > 1024 && peak < LIMIT_KIB, "import: VmHWM {peak} KiB");
    let target = b.path("out.json");
    let archive = summary["archive"].as_str().unwrap();
    let (out, export_peak) = watched(b.command(&[
        "export",
        "telegram",
        archive,
        "--out",
        target.to_str().unwrap(),
        "--quiet",
    ]));
    assert_eq!(out.status.code(), Some(0));
    assert!(export_peak > 1024 && export_peak < LIMIT_KIB, "export: VmHWM {export_peak} KiB");
    assert!(std::fs::read(target).unwrap() == text.as_bytes());
    eprintln!("peak memory: import {peak} KiB, export {export_peak} KiB");
}

/// Runs a command and reads its peak resident memory, in KiB, while it lives.
fn watched(mut command: Command) -> (Output, u64) {
    let child = command
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let status = format!("/proc/{}/status", child.id());
    let done = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let stop = done.clone();
    let watcher = std::thread::spawn(move || {
        let mut peak = 0;
        while !stop.load(Ordering::SeqCst) {
            let text = std::fs::read_to_string(&status).unwrap_or_default();
            let line = text.lines().find_map(|l| l.strip_prefix("VmHWM:"));
            let kib =
                line.and_then(|l| l.trim().strip_suffix(" kB")).and_then(|n| n.trim().parse().ok());
            peak = peak.max(kib.unwrap_or(0));
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        peak
    });
    let out = child.wait_with_output().unwrap();
    done.store(true, Ordering::SeqCst);
    (out, watcher.join().unwrap())
}
