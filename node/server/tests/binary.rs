//! `quorate-node` as its users start it: help, version, and configurations it refuses.
//!
//! That this package has an integration test also makes `cargo test --workspace`
//! build the binary, which the whole-deployment tests run.

use std::process::{Command, Output};

fn run(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorate-node"))
        .args(args)
        .output()
        .expect("the binary was just built")
}

#[test]
fn help_and_version_tell_what_it_is() {
    let help = run(&["--help"]);
    let text = String::from_utf8_lossy(&help.stdout).into_owned();
    assert!(help.status.success());
    for word in ["--config", "dump", "recover", "Exit codes", "SIGTERM"] {
        assert!(text.contains(word), "{word} is missing in:\n{text}");
    }
    let version = run(&["--version"]);
    assert!(String::from_utf8_lossy(&version.stdout).contains(env!("CARGO_PKG_VERSION")));
}

#[test]
fn a_configuration_that_is_missing_or_wrong_is_exit_code_2() {
    let none = run(&[]);
    assert_eq!(none.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&none.stderr).contains("--config"));
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("config.toml");
    let good = quorate_deployment::config::example_custodian();
    let path = file.to_str().expect("a plain path");
    std::fs::write(&file, good.replace("snapshot_entries", "snapshot_entires")).expect("written");
    let typo = run(&["--config", path]);
    assert_eq!(typo.status.code(), Some(2));
    let said = String::from_utf8_lossy(&typo.stderr).into_owned();
    assert!(said.contains("snapshot_entires") && said.contains(path), "{said}");
    std::fs::write(&file, good).expect("written");
    let check = run(&["--config", path, "--check"]);
    let said = String::from_utf8_lossy(&check.stderr);
    assert_eq!(check.status.code(), Some(2));
    assert!(said.contains("node.crt") && !said.contains(path), "{said}");
}

#[test]
fn a_new_node_gets_no_plain_keys_if_its_passphrase_is_missing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-node"))
        .args(["run", "node.example", "--dir", "node", "--token-file", "token"])
        .args(["--passphrase-file", "missing"])
        .env("QUORATE_LOG_FORMAT", "json")
        .current_dir(dir.path())
        .output()
        .expect("the binary was just built");
    assert_eq!(output.status.code(), Some(2));
    assert!(!dir.path().join("node").exists());
    let line: serde_json::Value = serde_json::from_slice(&output.stderr).expect("a JSON line");
    let message = line["fields"]["message"].as_str().expect("a message");
    assert!(message.contains("needs its passphrase"), "{line}");
}
