//! File names from other people harm no export, download or import, and imports account for every file.

use crate::world::{TESTER, World, topology};
use quorate_tests::deployment::binary;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Runs `quorate` in `dir`, expects the exit `code`, and returns the result.
fn quorate(world: &World, dir: &Path, code: i32, args: &[&str]) -> Value {
    fs::create_dir_all(dir).unwrap();
    let mut command = Command::new("timeout");
    command.arg("120").arg(binary("quorate").unwrap()).arg("--deployment").arg(world.dir());
    command.args(["--identity", TESTER, "--json"]).args(args).arg("--quiet");
    let output = command.current_dir(dir).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

fn write(path: PathBuf, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Returns mode and content of everything below `dir`, without following links.
fn tree(dir: &Path) -> BTreeMap<PathBuf, (u32, Option<String>)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let about = entry.metadata().unwrap();
        all.insert(
            entry.path(),
            (about.mode() & 0o777, about.is_file().then(|| read(entry.path()))),
        );
        if about.is_dir() {
            all.extend(tree(&entry.path()));
        }
    }
    all
}

fn column<'a>(list: &'a Value, key: &str) -> Vec<&'a str> {
    list.as_array().unwrap().iter().map(|row| row[key].as_str().unwrap()).collect()
}

#[test]
fn hostile_file_names_change_nothing_outside_an_export() {
    let world = World::start(&topology(1, [1; 3], ""));
    let (chat, root) = (world.chat("group"), world.scratch().join("machine"));
    let home = root.join("home");
    write(root.join("payload"), "payload");
    let used = root.join("used");
    write(used.join("Documents/thesis.txt"), "mine");
    symlink(&root, used.join("link")).unwrap();
    fs::create_dir(&home).unwrap();
    let put = |name: &str| {
        let key = quorate_client::idempotency_key();
        let args = ["object", "put", &chat, "payload", "--name", name, "--key", &key];
        quorate(&world, &root, 0, &args)["id"].as_str().unwrap().to_owned()
    };
    let send = |contents: Vec<Value>| {
        let message =
            |c| json!({"idempotency_key": quorate_client::idempotency_key(), "content": c});
        let messages = serde_json::from_value(contents.into_iter().map(message).collect());
        world.wait(world.client().append(&chat, messages.unwrap())).unwrap();
    };
    let naming = |path: &str, id: &str| json!({"file": path, "quorate:files": {"file": id}});
    let export = ["export", "telegram", &chat, "--out", "result.json", "--force"];
    let (before, id, longest) = (tree(&root), put(".profile"), "n".repeat(255));

    // Control: plain paths stay as they are.
    let plain = ["photos/a (1).jpg", &format!("files/{longest}")];
    send(plain.map(|path| naming(path, &id)).into());
    assert_eq!(quorate(&world, &home, 0, &export)["files"], 2);
    fs::remove_file(home.join("result.json")).unwrap();
    ["photos", "files"].iter().for_each(|name| fs::remove_dir_all(home.join(name)).unwrap());
    // Not even plain paths go into a directory with other files.
    quorate(&world, &used, 5, &export);

    let absolute = root.join("absolute");
    let hostile = [
        ".bashrc",
        ".ssh/authorized_keys",
        "../up",
        absolute.to_str().unwrap(),
        "result.json",
        "result.json/x",
        "photos",
        "quorate-renamed",
        "-rf",
        "a\0\nb",
        &"n".repeat(256),
    ];
    let invalid_part = json!({"quorate:part": 1});
    send(vec![naming("unknown", &"0".repeat(32)), naming("invalid", "../x"), invalid_part]);
    send(hostile.map(|path| naming(path, &id)).into());
    let summary = quorate(&world, &home, 6, &export);
    assert_eq!(column(&summary["renamed"], "from"), hostile);
    assert_eq!(
        column(&summary["skipped"], "item"),
        ["unknown", "invalid", &format!("chat {chat}")]
    );
    let result: Value = serde_json::from_str(&read(home.join("result.json"))).unwrap();
    let renamed = column(&summary["renamed"], "to");
    let expected = [&plain[..], &["unknown", "invalid"], &renamed].concat();
    assert_eq!(column(&result["messages"], "file"), expected);
    assert!(plain.iter().chain(&renamed).all(|path| read(home.join(path)) == "payload"));

    quorate(&world, &home, 0, &["object", "get", &chat, &id]);
    quorate(&world, &home, 0, &["object", "get", &chat, &put(&longest)]);
    let clash = put("result.json");
    quorate(&world, &home, 5, &["object", "get", &chat, &clash]);
    quorate(&world, &home, 2, &["object", "get", &chat, &clash, "--force"]);

    let mut after = tree(&root);
    for (path, entry) in before {
        assert_eq!(after.remove(&path), Some(entry), "{}", path.display());
    }
    let download = format!("{id}-.profile");
    let allowed = ["photos", "files", "quorate-renamed", "result.json", &download, &longest];
    for (path, (mode, content)) in after {
        assert!(allowed.iter().any(|name| path.starts_with(home.join(name))), "{}", path.display());
        assert_eq!(mode, if content.is_some() { 0o600 } else { 0o700 }, "{}", path.display());
    }
}

#[test]
fn an_import_stays_in_its_directory_lists_the_rest_and_repairs() {
    let world = World::start(&topology(1, [1; 3], ""));
    world.person();
    let from = world.scratch().join("from");
    let longest = format!("files/{}", "n".repeat(255));
    let good = ["files/a", "files/b", &longest, "profile_pictures/p", "stories/s", "emoji/e (2)"];
    for path in good.iter().chain(&["files/stray", "other/x", ".ssh/key", "../secret"]) {
        write(from.join(path), path);
    }
    write(from.join(OsStr::from_bytes(b"files/\xfe")), "FE");
    write(from.join(OsStr::from_bytes(b"files/\xff")), "FF");
    symlink("../../secret", from.join("files/link")).unwrap();
    symlink("..", from.join("up")).unwrap();
    assert!(Command::new("mkfifo").arg(from.join("files/pipe")).status().unwrap().success());
    let refused = ["../secret", ".ssh/key", "/etc/passwd", "files/link", "files/pipe", "up/secret"];
    let paths =
        refused.iter().chain(&good[..3]).chain(&[r"files/\xfe", r"files/\xff", "video/late"]);
    let messages: Vec<_> = paths.map(|path| format!(r#"{{"file": "{path}"}}"#)).collect();
    let text = r#"{"profile_pictures": [{"photo": "profile_pictures/p"}], "stories": [{"media": "stories/s"}],
        "chats": {"list": [{"name": "n", "messages": [{"text": ["at eight", {"document_id": emoji/e (2)
        }]}, MESSAGES]}]}}"#;
    write(from.join("result.json"), text.replace("MESSAGES", &messages.join(",")));

    let import = || quorate(&world, &from, 6, &["import", "telegram", "result.json"]);
    let first = import();
    assert_eq!(column(&first["files_failed"], "item"), [&refused[..], &["video/late"]].concat());
    assert_eq!(column(&first["files_ignored"], "item"), ["files/stray", "other/", "up"]);
    assert!(first["files_stored"] == 8 && first["unread_total"] == 0, "{first}");
    let export = |name: &str| {
        let (to, archive) = (world.scratch().join(name), first["archive"].as_str().unwrap());
        let summary =
            quorate(&world, &to, 0, &["export", "telegram", archive, "-o", "result.json"]);
        assert_eq!(summary["messages"], messages.len() + 1);
        (to, summary["files"].clone())
    };
    let (back, files) = export("back");
    assert_eq!(files, 8);
    assert!(good.iter().all(|path| read(back.join(path)) == *path));
    assert!(["FE", "FF"].iter().all(|hex| read(back.join(format!("files/\u{fffd}{hex}"))) == *hex));
    assert!(read(back.join("result.json")).contains("at eight"));
    // Control: without changes, nothing is repaired.
    assert_eq!(import()["files_repaired"], 0);

    fs::remove_file(from.join("files/b")).unwrap();
    let changed = ["files/a", "stories/s", "emoji/e (2)", "video/late"];
    // The first content is as long as that of files/a. Without the journal, all messages are sent again.
    for (content, lose_journal) in [("1234567", false), ("longer than before", true)] {
        changed.iter().for_each(|path| write(from.join(path), content));
        if lose_journal {
            fs::remove_dir_all(world.dir().join("client/imports")).unwrap();
        }
        let again = import();
        assert!(again["files_repaired"] == 4 && again["archive"] == first["archive"], "{again}");
        assert_eq!(column(&again["files_failed"], "item"), refused);
        let (back, _) = export(content);
        assert!(changed.iter().all(|path| read(back.join(path)) == content));
        assert_eq!(read(back.join("files/b")), "files/b");
    }
}
