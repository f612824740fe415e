//! Tests the commands that create people's keys, and `quorate passphrase`, with the real program.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use serde_json::Value;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};

const FIRST: &str = "six words in a safe";
const SECOND: &str = "other words in a safe";
const CREATORS: [&str; 4] =
    ["officer init-key", "audit init-key", "release init-key", "order recipient-key"];

/// A directory in which commands run without a terminal.
struct Desk(tempfile::TempDir);

#[derive(Debug)]
struct Ran {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Ran {
    #[track_caller]
    fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    #[track_caller]
    fn fails(self, why: &str) {
        assert!(self.code != Some(0) && self.out.is_empty() && self.err.contains(why), "{self:?}");
    }
}

impl Desk {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn file_count(&self) -> usize {
        fs::read_dir(&self.0).unwrap().count()
    }

    /// Runs `quorate`, which is told `passphrase` when it asks. Its standard input has [`SECOND`].
    fn run(&self, passphrase: Option<&str>, line: &str) -> Ran {
        let mut command = Command::new("setsid");
        command.args(["--wait", "sh", "-c", &format!("echo {SECOND} | \"$0\" {line}")]);
        command.arg(env!("CARGO_BIN_EXE_quorate")).current_dir(&self.0).stdin(Stdio::null());
        let script = passphrase.map(|words| format!("echo {words}")).unwrap_or_default();
        command.env("QUORATE_PASSPHRASE_COMMAND", script).env_remove("QUORATE_NO_PASSPHRASE");
        let output = command.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Ran { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }

    fn create_plain(&self, name: &str) {
        self.run(None, &format!("audit init-key --no-passphrase --out {name}")).ok();
    }
}

#[test]
fn each_key_gets_a_passphrase_that_can_be_changed_and_removed() {
    for creator in CREATORS {
        let (desk, init) = (Desk::new(), format!("--json {creator} --out a.key"));
        let key = desk.run(Some(FIRST), &init).ok();
        assert!(desk.read("a.key").starts_with("quorate-encrypted-1 "), "{creator}");
        let refused = desk.run(None, &format!("{creator} --out a.key"));
        refused.fails("QUORATE_PASSPHRASE_COMMAND");

        desk.run(Some(FIRST), "passphrase a.key --passphrase-stdin").ok();
        desk.run(Some(FIRST), "passphrase --remove a.key").fails("wrong passphrase");
        desk.run(Some(SECOND), "passphrase --remove a.key").ok();
        assert_eq!(desk.run(None, &init).ok(), key);
    }
}

#[test]
fn a_script_has_to_ask_for_a_plain_key_and_gets_only_the_result_on_standard_output() {
    for creator in CREATORS {
        let (desk, init) = (Desk::new(), format!("{creator} --out a.key"));
        desk.run(None, &init).fails("--no-passphrase");
        assert_eq!(desk.file_count(), 0);

        fs::set_permissions(&desk.0, Permissions::from_mode(0o775)).unwrap();
        let created = desk.run(None, &format!("{init} --no-passphrase"));
        assert!(created.err.starts_with("Created key file a.key."), "{created:?}");
        assert_eq!(desk.path("").metadata().unwrap().mode() & 0o777, 0o775);
        let file: Value = serde_json::from_str(&desk.read("a.key")).unwrap();
        let public = file["public"].as_str().unwrap();
        if creator.starts_with("order") {
            assert_eq!(created.out, "a.key.pub\n");
            assert_eq!(desk.read("a.key.pub"), public);
        } else {
            assert_eq!(created.out, format!("ed25519:{public}\n"));
        }

        let again = desk.run(None, &init);
        assert!(again.err.starts_with("Kept the existing key file a.key."), "{again:?}");
        assert_eq!(again.ok(), created.ok());
    }
}

#[test]
fn the_key_of_another_role_is_neither_shown_nor_replaced() {
    let desk = Desk::new();
    desk.create_plain("a.key");
    let before = desk.read("a.key");
    desk.run(None, "release init-key --out a.key").fails("not a key file of the maintainer");
    assert_eq!(desk.read("a.key"), before);
}

#[test]
fn a_file_with_another_hard_link_is_refused_before_any_file_changes() {
    let desk = Desk::new();
    desk.create_plain("a.key");
    desk.create_plain("b.key");
    let before = ["a.key", "b.key"].map(|name| desk.read(name));
    fs::hard_link(desk.path("b.key"), desk.path("link")).unwrap();
    let encrypt = "passphrase a.key b.key link --passphrase-stdin";
    desk.run(None, encrypt).fails("has another hard link");
    assert_eq!(["a.key", "b.key"].map(|name| desk.read(name)), before);

    fs::remove_file(desk.path("link")).unwrap();
    symlink("b.key", desk.path("link")).unwrap();
    desk.run(None, encrypt).ok();
    assert!(desk.path("link").is_symlink());
    // A check changes nothing, so it accepts any number of links.
    fs::hard_link(desk.path("a.key"), desk.path("second")).unwrap();
    desk.run(None, "passphrase --check a.key b.key --passphrase-stdin").ok();
}

#[test]
fn a_new_passphrase_keeps_owner_and_mode_and_leaves_no_plain_file() {
    let desk = Desk::new();
    desk.create_plain("a.key");
    let key = desk.path("a.key");
    // An interrupted `passphrase --remove` leaves such a file.
    fs::copy(&key, desk.path("a.key.quorate-partial-x1Y2z3")).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o400)).unwrap();
    let access = || key.metadata().map(|file| (file.uid(), file.gid(), file.mode())).unwrap();
    // Only root can give a file away, or read the key of another user.
    if access().0 == 0 {
        chown(&key, Some(4711), Some(4712)).unwrap();
    }
    let before = access();
    desk.run(None, "passphrase a.key --passphrase-stdin").ok();
    assert!(desk.read("a.key").starts_with("quorate-encrypted-1 "));
    assert_eq!((access(), desk.file_count()), (before, 1));
}
