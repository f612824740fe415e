//! Tests help, results, errors and exit codes of the real binary against an in-memory home.

#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests fail by panicking, and say what they skip"
)]

mod support;

use clap::CommandFactory;
use quorate_cli::commands::Cli;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use support::{FakeHome, keystore_in};

struct Shell {
    home: FakeHome,
    dir: tempfile::TempDir,
}

/// Exit code, standard output, standard error.
type Said = (i32, String, String);

impl Shell {
    fn new() -> Self {
        let (home, dir) = (FakeHome::start(), tempfile::tempdir().unwrap());
        home.deployment(dir.path(), &[]);
        Self { home, dir }
    }
    fn run(&self, args: &[&str]) -> Said {
        quorate(self.dir.path(), args)
    }
    /// Standard output of a command that succeeds.
    fn ok(&self, args: &[&str]) -> String {
        let (code, out, err) = self.run(args);
        assert_eq!(code, 0, "{args:?}: {err}");
        out.trim_end().to_owned()
    }
    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[&["--json"], args].concat())).unwrap()
    }
}

fn quorate(deployment: &Path, args: &[&str]) -> Said {
    let out = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(args)
        .env("QUORATE_DEPLOYMENT", deployment)
        .env("QUORATE_KEYSTORE", keystore_in(deployment))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = |b: Vec<u8>| String::from_utf8(b).unwrap();
    (out.status.code().unwrap(), text(out.stdout), text(out.stderr))
}

#[test]
fn an_output_never_replaces_a_key() {
    let shell = Shell::new();
    let key = shell.dir.path().join("identity.key");
    std::fs::write(&key, "secret").unwrap();
    let (code, _, err) = shell.run(&["setup", "revise", "--out", key.to_str().unwrap()]);
    assert!(code == 1 && err.contains("never overwritten"), "{err}");
}

#[test]
fn every_command_explains_itself() {
    fn walk(command: &mut clap::Command, path: &str, leaves: &mut Vec<String>) {
        assert!(command.get_about().is_some(), "{path} has no description");
        for argument in command.get_arguments() {
            assert!(
                argument.get_help().is_some() || argument.is_hide_set(),
                "{path}: {} has no help",
                argument.get_id()
            );
        }
        let help = command.render_long_help().to_string();
        assert!(help.contains("Usage:"), "{path}");
        let mut leaf = true;
        for sub in command.get_subcommands_mut() {
            leaf = false;
            let path = format!("{path} {}", sub.get_name());
            walk(sub, &path, leaves);
        }
        if leaf {
            leaves.push(path.to_owned());
        }
    }
    let mut root = Cli::command();
    root.build();
    let mut leaves = Vec::new();
    walk(&mut root, "quorate", &mut leaves);
    for known in [
        "chat create",
        "chat list",
        "chat show",
        "message send",
        "message edit",
        "message history",
        "message get",
        "import telegram",
        "export telegram",
        "status",
        "policy explain",
        "policy lint",
        "bench",
        "completions",
        "login",
        "device list",
        "device revoke",
        "recover begin",
        "identity enrol",
        "chat members",
        "chat join",
    ] {
        assert!(leaves.contains(&format!("quorate {known}")), "{known} is missing of {leaves:?}");
    }
    let (code, help, _) = quorate(Path::new("/"), &["--help"]);
    assert_eq!(code, 0);
    let table = help.split("Exit codes:\n").nth(1).unwrap();
    let expected = "  0  done
  1  failed
  2  wrong usage, file or configuration
  3  unavailable, or outcome unknown (repeating the command is safe)
  4  no quorum of custodians
  5  not found, or in conflict with what is there
  6  done, but parts of the input could not be read (they are named)
  7  not allowed: grant, device or membership was refused";
    assert_eq!(table.trim_end(), expected);
}

#[test]
fn chats_and_messages_from_the_beginning() {
    let s = Shell::new();
    let chat = s.ok(&["chat", "create", "tea", "--key", "k1"]);
    assert_eq!(chat.len(), 64);
    assert_eq!(s.ok(&["chat", "create", "tea", "--key", "k1"]), chat, "one key, one chat");
    assert_eq!(
        s.ok(&["message", "send", &chat, "green or black?"]),
        "Sent message 1 revision 0 at 2023-11-14 22:13:20Z"
    );
    let content = r#"{"type":"service","actor":"Mo","action":"grew_wings","newer":{"deep":[1]}}"#;
    s.ok(&["message", "send", &chat, "--content", content, "--key", "k2"]);
    assert_eq!(
        s.ok(&["message", "send", &chat, "--content", content, "--key", "k2"]),
        "Sent message 2 revision 0 at 2023-11-14 22:13:20Z (it was there already)"
    );
    s.ok(&["message", "send", &chat, "black", "--reply-to", "1"]);
    s.ok(&["message", "edit", &chat, "3", "green"]);
    assert_eq!(
        s.ok(&["message", "history", &chat]),
        "     1  2023-11-14 22:13:20Z  you: green or black?
     2  2023-11-14 22:13:20Z  [imported by you on 2023-11-14] Mo: [Mo: grew wings]
     3  2023-11-14 22:13:20Z  you: [reply to 1] green (edited, revision 1)"
    );
    assert_eq!(s.ok(&["message", "history", &chat, "--limit", "1"]).lines().count(), 1);
    let edited = s.json(&["message", "get", &chat, "3"]);
    assert_eq!(edited["content"]["reply_to_message_id"], 1, "an edit keeps the rest");
    assert_eq!(
        s.json(&["message", "get", &chat, "2"])["content"],
        serde_json::from_str::<Value>(content).unwrap()
    );
    let (code, _, err) = s.run(&["message", "edit", &chat, "3", "blue", "--revision", "0"]);
    assert_eq!(
        (code, err.as_str()),
        (5, "error: the message is at revision 1\n  next: do as the test says\n")
    );
    assert_eq!(
        s.ok(&["chat", "show", &chat]),
        format!(
            "chat:     {chat}\nkind:     group\nhome:     ae\ncreated:  2023-11-14 22:13:20Z\nmessages: 3\nepochs:   1\ntimer:    off\nprofile:  {{\n            \"name\": \"tea\"\n          }}"
        )
    );
    let list = s.ok(&["chat", "list", "--profile"]);
    assert!(list.contains(&chat) && list.contains("tea"), "{list}");
    for i in 0..4 {
        s.ok(&["chat", "create", &format!("more {i}")]);
    }
    let some = s.json(&["chat", "list", "--limit", "2"]);
    let rest = s.json(&["chat", "list", "--after", some["next"].as_str().unwrap()]);
    assert_eq!(
        (some["chats"].as_array().unwrap().len(), rest["chats"].as_array().unwrap().len()),
        (2, 3)
    );
    // A chat that no import made can be exported as well.
    let (code, out, _) = s.run(&["export", "telegram", &chat, "--out", "-"]);
    let out: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(
        (code, &out["name"], out["messages"].as_array().unwrap().len()),
        (0, &"tea".into(), 3)
    );
}

#[test]
fn mistakes_are_told_with_the_way_out() {
    let s = Shell::new();
    let none = "0".repeat(64);
    for (args, code, says) in [
        (
            vec!["chat", "show", &none],
            5,
            &*format!("error: chat {none} not found\n  next: do as the test says\n"),
        ),
        (
            vec!["message", "send", &none, "--content", "[1]"],
            2,
            "error: the content is not valid: invalid type: sequence, expected a JSON object at line 1 column 0\n  next: give an object such as '{\"text\": \"hello\"}', @FILE, or - for standard input\n",
        ),
        (
            vec!["message", "send", &none, "--content", "@/dev/zero"],
            2,
            "error: /dev/zero is over the limit of 1 MiB for one message\n  next: split it over several messages\n",
        ),
        (
            vec!["message", "send", &none, "--content", "@/none"],
            1,
            "error: cannot read /none: No such file or directory (os error 2)\n  next: check the path\n",
        ),
    ] {
        let (got, out, err) = s.run(&args);
        assert_eq!((got, out.as_str(), err.as_str()), (code, "", says), "{args:?}");
    }
    for args in [
        vec!["chat", "list", "--after", "xyz"],
        vec!["message", "send", &none],
        vec!["frobnicate"],
        vec!["import", "telegram"],
        vec!["bench", "--clients", "0"],
    ] {
        let (code, _, err) = s.run(&args);
        assert!(code == 2 && err.contains("error:"), "{args:?}: {code} {err}");
    }
    let (code, out, err) = s.run(&["--json", "chat", "show", &none]);
    let error: Value = serde_json::from_str(&err).unwrap();
    assert_eq!(
        (code, out.as_str(), &error["error"]["code"], &error["error"]["exit"]),
        (5, "", &"not_found".into(), &5.into())
    );
}

#[test]
fn content_that_a_parser_would_change_is_refused() {
    let s = Shell::new();
    let chat = s.ok(&["chat", "create", "tea"]);
    let id = s.json(&["message", "send", &chat, "--content", r#"{"a":1}"#])["id"].to_string();
    let stored = s.home.stored();
    for (content, why) in [
        (r#"{"a":{"$serde_json::private::RawValue":"[1,2]"}}"#, "no key may begin"),
        (r#"{"a":[{"\u0024serde_json::private::RawValue":"true"}]}"#, "no key may begin"),
        (r#"{"a":1,"a":2}"#, "the same key twice"),
    ] {
        for args in [
            vec!["message", "send", &chat, "--content", content],
            vec!["message", "edit", &chat, &id, "--content", content],
            vec!["chat", "create", "--profile", content],
        ] {
            let (code, _, err) = s.run(&args);
            assert!(code == 2 && err.contains(why), "{args:?}: {code} {err}");
        }
    }
    assert_eq!(s.home.stored(), stored);
}

#[test]
fn nothing_is_written_to_a_chat_of_a_later_version() {
    let s = Shell::new();
    let chat = s.ok(&["chat", "create", "tea"]);
    for (from, to) in [("\"group\"", "\"forum\""), ("[]", "[\"sealed\"]")] {
        let (later, stored) = (s.home.copy_room(&chat, from, to), s.home.stored());
        let (code, _, err) = s.run(&["message", "send", &later, "hello"]);
        assert!(code != 0 && err.contains("update this program"), "{err}");
        // A home must not switch the check off by failing one request.
        s.home.shared.faults.hide_genesis.store(true, Ordering::SeqCst);
        let (code, _, err) = s.run(&["message", "send", &later, "hello"]);
        assert_eq!(code, 5, "{err}");
        s.home.shared.faults.hide_genesis.store(false, Ordering::SeqCst);
        assert_eq!(s.home.stored(), stored);
    }
}

#[test]
fn a_missing_quorum_names_who_and_what_would_suffice() {
    let s = Shell::new();
    let chat = s.ok(&["chat", "create", "tea"]);
    s.home.shared.requests.store(0, Ordering::SeqCst);
    s.home.shared.faults.no_quorum.store(true, Ordering::SeqCst);
    let (code, _, err) = s.run(&["chat", "show", &chat]);
    let expected = "error: 2 of 3 shares are missing
  is refused: frozen
  br sent a share that does not match its commitment
  unreachable: sg
  would suffice: is + sg
  next: do as the test says
";
    assert_eq!((code, err.as_str()), (4, expected));
    assert_eq!(s.home.shared.requests.load(Ordering::SeqCst), 1, "it is told at once");
}

#[test]
fn an_error_of_a_proxy_leaves_only_the_outcome_of_a_write_unknown() {
    let s = Shell::new();
    let chat = s.ok(&["chat", "create", "tea"]);
    s.home.shared.faults.bad_gateway.store(true, Ordering::SeqCst);
    for (verb, said) in [("get", "no node answered"), ("send", "the outcome is unknown")] {
        let (code, _, err) = s.run(&["message", verb, &chat, "1"]);
        assert!(code == 3 && err.contains(said), "{err}");
    }
}

#[test]
fn deployments_that_are_not_there() {
    let dir = tempfile::tempdir().unwrap();
    let (code, _, err) = quorate(dir.path(), &["chat", "list", "--by-id"]);
    assert_eq!(code, 2);
    assert!(
        err.contains(
            "it has neither client.toml nor layout.toml\n  next: start one with `quorate dev`"
        ),
        "{err}"
    );
    let s = Shell::new();
    // A listener that never accepts still completes TCP handshakes; a closed port refuses them.
    // This port is below the ephemeral range, so no other test can get it.
    let closed = "127.0.0.1:1";
    s.home.deployment(dir.path(), &[format!("https://{closed}")]);
    let (code, _, err) = quorate(dir.path(), &["chat", "list", "--by-id"]);
    assert_eq!(code, 0, "the second node answers: {err}");
    let toml = format!(
        "deployment = \"{}\"\n[[home]]\nname = \"ae\"\nendpoints = [\"https://{closed}\"]\nca = \"ca.pem\"\n",
        "00".repeat(16)
    );
    std::fs::write(dir.path().join("client.toml"), toml).unwrap();
    let (code, _, err) = quorate(dir.path(), &["chat", "list", "--by-id"]);
    assert_eq!(code, 3, "{err}");
    assert!(
        err.starts_with(&format!("error: no node can be reached: {closed}: Connection refused")),
        "{err}"
    );
    // The client sends nothing to a server with another deployment's CA.
    let other = FakeHome::start();
    other.deployment(dir.path(), &[]);
    let stranger = s.home.address.to_string();
    let toml = format!(
        "deployment = \"{}\"\n[[home]]\nname = \"ae\"\nendpoints = [\"https://{stranger}\"]\nca = \"ca.pem\"\n",
        "00".repeat(16)
    );
    std::fs::write(dir.path().join("client.toml"), toml).unwrap();
    let before = s.home.shared.requests.load(Ordering::SeqCst);
    let (code, _, err) = quorate(dir.path(), &["chat", "list", "--by-id"]);
    assert_eq!(code, 3);
    assert!(err.contains("TLS: invalid peer certificate"), "{err}");
    assert!(err.contains("this machine's clock"), "{err}");
    assert_eq!(s.home.shared.requests.load(Ordering::SeqCst), before);
}

#[test]
fn status_shows_what_an_operator_must_see() {
    let s = Shell::new();
    let text = s.ok(&["status"]);
    for part in [
        "keys are released on: the home's certificate alone",
        "custodian is",
        "DOWN",
        "2/3",
        "1: 0 1, 2: 2",
        "1.2 ms",
        "fault tolerance: 0 (losing any one more custodian makes messages unreadable); UNDER-REPLICATED",
        "under-replicated epochs: 2   shares to deliver: 5   keys in memory: 3 of 100 (oldest 61 s, at most 10 min; MEMORY NOT LOCKED, raise RLIMIT_MEMLOCK)",
        "warning: custodian is does not answer",
    ] {
        assert!(text.contains(part), "{part:?} is missing in\n{text}");
    }
    assert_eq!(s.json(&["status"])["outbox"], 5);
    let mut watching = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["--json", "status", "--watch", "--interval", "1"])
        .env("QUORATE_DEPLOYMENT", s.dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(watching.stdout.take().unwrap()));
    assert_eq!(lines.take(2).filter(|l| l.is_ok()).count(), 2);
    watching.kill().unwrap();
    watching.wait().unwrap();
}

#[test]
fn policies_are_explained_and_checked() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("topology.toml");
    std::fs::write(&file, quorate_deployment::topology::DEFAULT_TOPOLOGY).unwrap();
    let path = file.to_str().unwrap();
    let (code, out, err) =
        quorate(dir.path(), &["policy", "explain", path, "--availability", "0.99"]);
    assert_eq!(code, 0, "{err}");
    assert!(out.contains("any 3 of br, ch, eu(any 1 of de, nl), is, sg"), "{out}");
    assert_eq!(err, "", "a topology has its facts");
    let (code, out, _) = quorate(dir.path(), &["--json", "policy", "lint", path]);
    let found: Value = serde_json::from_str(&out).unwrap();
    assert_eq!((code, &found["policy"]), (0, &"default".into()));
    let alone = dir.path().join("policy.toml");
    std::fs::write(&alone, "[policy.default]\nthreshold = 2\nmembers = [\"a\", \"b\", \"c\"]\n")
        .unwrap();
    let (code, out, err) = quorate(dir.path(), &["policy", "lint", alone.to_str().unwrap()]);
    assert_eq!(code, 0, "{err}");
    assert!(out.contains("any 2 of a, b, c") && err.contains("count as independent"), "{out}{err}");
    let (code, _, err) =
        quorate(dir.path(), &["policy", "explain", alone.to_str().unwrap(), "--policy", "x"]);
    assert!(code == 5 && err.contains("it has: default"), "{err}");
    std::fs::write(&alone, "[policy.default]\nthreshold = 1\nmembers = [\"a\", \"b\", \"c\"]\n")
        .unwrap();
    let (code, out, err) = quorate(dir.path(), &["policy", "lint", alone.to_str().unwrap()]);
    assert_eq!((code, out.as_str()), (1, ""));
    assert!(err.contains("is refused:\n- "), "{err}");
}

#[test]
fn a_bench_measures_every_case() {
    let s = Shell::new();
    let bench = |cases: &str| {
        let line = format!("--json bench {cases} --clients 2 --chats 2 --batch 5");
        let (code, out, err) = s.run(&Vec::from_iter(line.split(' ')));
        assert_eq!(code, 0, "{err}");
        (out, err)
    };
    // A slow machine gets more time for the same number of operations.
    let has_enough =
        |line: &str| serde_json::from_str::<Value>(line).unwrap()["operations"].as_u64() > Some(5);
    let warm = [1, 4, 16]
        .into_iter()
        .map(|seconds| bench(&format!("writes reads pages --time {seconds}")).0)
        .find(|out| out.lines().all(has_enough))
        .expect("each case makes more than five operations");
    // Cold reads end as soon as each chat was read once.
    let (cold, err) = bench("cold --cold-chats 7 --time 60");
    let lines = warm.lines().chain(cold.lines());
    let all: Vec<Value> = lines.map(|l| serde_json::from_str(l).unwrap()).collect();
    let names: Vec<_> = all.iter().map(|m| m["case"].as_str().unwrap()).collect();
    assert_eq!(names, ["message writes", "warm single reads", "warm page reads", "cold reads"]);
    for m in &all {
        let number = |key: &str| m[key].as_f64().unwrap();
        assert!(number("operations") > 5.0 && number("failed") == 0.0, "{m}");
        assert!(
            number("p50_ms") > 0.0
                && number("p50_ms") <= number("p99_ms")
                && number("p99_ms") <= number("max_ms"),
            "{m}"
        );
    }
    assert_eq!(all[3]["operations"], 7);
    assert!(err.contains("3 keys leased before"), "{err}");
    let ratio = all[0]["items_per_second"].as_f64().unwrap()
        / all[0]["operations_per_second"].as_f64().unwrap();
    assert!((ratio - 5.0).abs() < 1e-6);
}

#[test]
fn a_bench_reuses_listed_chats_and_notices_other_messages_in_them() {
    let s = Shell::new();
    let files = ["contents", "chats"].map(|name| s.dir.path().join(name));
    let [contents, chats] = files.each_ref().map(|file| file.to_str().unwrap());
    let bench = |case: &str, lines: &str| {
        std::fs::write(contents, lines).unwrap();
        let line = format!("bench {case} --clients 1 --chats 2 --history 3 --page 2 --time 1");
        let mut args = Vec::from_iter(line.split(' '));
        args.extend(["--contents", contents, "--chats-file", chats]);
        s.run(&args)
    };
    let (code, _, err) = bench("writes --total 1", "{\"text\":\"a\"}\n{\"text\":\"b\"}\n");
    assert_eq!(code, 0, "{err}");
    for case in ["reads", "pages"] {
        let (code, _, err) = bench(case, "{\"text\":\"a\"}\n");
        assert!(code == 1 && err.contains("expected messages"), "{case}: {err}");
    }
}

#[test]
fn completions_name_the_commands() {
    let (code, out, _) = quorate(Path::new("/"), &["completions", "bash"]);
    assert_eq!(code, 0);
    assert!(out.contains("_quorate()") && out.contains("telegram"));
}

#[test]
fn without_a_wallet_the_next_step_is_said() {
    let s = Shell::new();
    std::fs::remove_dir_all(keystore_in(s.dir.path())).unwrap();
    let (code, _, err) = s.run(&["chat", "list"]);
    assert_eq!(code, 2, "{err}");
    assert!(err.contains("no keystore in "), "{err}");
    assert!(err.contains("next: log in with `quorate login --name NAME`"), "{err}");
    let (_, _, err) = s.run(&["--json", "chat", "list"]);
    let error: Value = serde_json::from_str(&err).unwrap();
    assert_eq!(error["error"]["code"], "no_keystore");
    assert_eq!(s.home.shared.requests.load(Ordering::SeqCst), 0);
    assert_eq!(s.ok(&["status"]), "The service is available.");
}

#[test]
fn a_wallet_that_others_may_read_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let s = Shell::new();
    let file = keystore_in(s.dir.path()).join("device.json");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    let (code, _, err) = s.run(&["chat", "list"]);
    assert_eq!(code, 2, "{err}");
    assert!(err.contains(&format!("next: run chmod 600 {}", file.display())), "{err}");
    assert_eq!(s.home.shared.requests.load(Ordering::SeqCst), 0);
}

#[test]
fn a_wallet_of_another_deployment_signs_nothing() {
    let s = Shell::new();
    let path = s.dir.path().join("client.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let other = text.replace(&"00".repeat(16), &"11".repeat(16));
    assert_ne!(other, text);
    std::fs::write(&path, other).unwrap();
    let (code, _, err) = s.run(&["chat", "list"]);
    assert_eq!(code, 2, "{err}");
    assert!(err.contains("is for deployment 0000"), "{err}");
    assert_eq!(s.home.shared.requests.load(Ordering::SeqCst), 0);
}

#[test]
fn a_grant_that_is_over_is_signed_anew_once() {
    let s = Shell::new();
    let chat = s.ok(&["chat", "create", "tea"]);
    s.home.shared.faults.expire_every.store(2, Ordering::SeqCst);
    s.ok(&["message", "send", &chat, "one"]);
    s.ok(&["message", "send", &chat, "two"]);
    s.home.shared.faults.expire_every.store(1, Ordering::SeqCst);
    let before = s.home.shared.requests.load(Ordering::SeqCst);
    let (code, _, err) = s.run(&["message", "send", &chat, "three"]);
    assert_eq!(code, 7, "{err}");
    assert!(err.starts_with("error: the grant has expired"), "{err}");
    assert_eq!(s.home.shared.requests.load(Ordering::SeqCst), before + 2);
}
