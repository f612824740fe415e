//! `quorate dev --homes` starts after a long pause in a moved directory, and commands end with their reader.

use crate::world::{Slot, eventually, quorate_shifted, topology_text};
use anyhow::Context;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);
/// Longer ago than the life of certificates, devices and statement keys.
const LONG_AGO: &str = "-400d";
const NOW: &str = "+0d";

fn start(clock: &str, dir: &Path, args: &[&str]) -> Child {
    let mut command = quorate_shifted(clock);
    command.arg("--deployment").arg(dir).args(args);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Repeats a command until it succeeds, and returns its output.
fn succeed(clock: &str, dir: &Path, args: &[&str]) -> String {
    let attempt = || {
        let output = start(clock, dir, args).wait_with_output()?;
        anyhow::ensure!(output.status.success(), "{args:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    eventually(WAIT, attempt).unwrap()
}

fn after_first_line(mut child: Child) -> Child {
    let read = BufReader::new(child.stdout.as_mut().unwrap()).skip_until(b'\n').unwrap();
    assert!(read > 0, "{:?}", child.wait_with_output());
    child
}

/// Closes the pipe of a running command and expects exit code 0. Returns its standard error.
fn stop_reading(mut child: Child) -> String {
    assert_eq!(child.try_wait().unwrap(), None, "it ended before its reader");
    drop(child.stdout.take());
    eventually(WAIT, || child.try_wait()?.context("it outlives its reader")).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
#[ignore = "slow"]
fn an_old_and_moved_dev_deployment_works_and_commands_end_with_their_reader() {
    if crate::world::libfaketime("an old dev deployment").is_none() {
        return;
    }
    let (slot, tmp) = (Slot::acquire(), tempfile::tempdir().unwrap());
    let [file, old, new] = ["topology.toml", "old", "new"].map(|name| tmp.path().join(name));
    let options = format!("base_port = {}\n", slot.base_port());
    std::fs::write(&file, topology_text(1, [1; 3], &options)).unwrap();
    let dev =
        start(LONG_AGO, &old, &["dev", "--topology", file.to_str().unwrap(), "--homes", "ae,us"]);
    let dev = after_first_line(dev);
    succeed(LONG_AGO, &old, &["login", "--name", "anna"]);
    let chat = succeed(LONG_AGO, &old, &["chat", "create", "tea"]);
    succeed(LONG_AGO, &old, &["message", "send", &chat, "long ago"]);
    let far = succeed(LONG_AGO, &old, &["chat", "create", "coffee", "--home", "us"]);
    succeed(LONG_AGO, &old, &["message", "send", &far, "far away"]);
    assert!(!stop_reading(dev).contains("Renewed"));

    std::fs::rename(&old, &new).unwrap();
    // Control: the certificates really have expired.
    let certificate = new.join("ch/node-1/node.crt");
    let mut openssl = std::process::Command::new("openssl");
    let checked =
        openssl.args(["x509", "-checkend", "0", "-in"]).arg(certificate).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&checked.stdout).trim(), "Certificate will expire");

    let dev = after_first_line(start(NOW, &new, &["dev"]));
    let idle = start(NOW, &new, &["message", "watch", &chat]);
    succeed(NOW, &new, &["message", "send", &chat, "today"]);
    let history = succeed(NOW, &new, &["message", "history", &chat, "--since=2020-01-01"]);
    assert!(history.contains("long ago") && history.contains("today"), "{history}");
    succeed(NOW, &new, &["custodian", "status", "ch"]);
    assert!(
        succeed(NOW, &new, &["message", "history", &far, "--since=2020-01-01"])
            .contains("far away")
    );
    let inbox = succeed(NOW, &new, &["inbox"]);
    assert!(inbox.contains("tea") && inbox.contains("at home us"), "{inbox}");

    // Both are larger than a pipe's buffer.
    let lines = "line\n".repeat(20_000);
    std::fs::write(&file, &lines).unwrap();
    let large = succeed(NOW, &new, &["chat", "create", "large"]);
    let object = succeed(NOW, &new, &["object", "put", &large, file.to_str().unwrap()]);
    succeed(NOW, &new, &["message", "send", &large, &lines]);
    for args in [
        &["status", "--watch", "--interval", "3600"][..],
        &["export", "telegram", &large, "--out", "-"],
        &["object", "get", &large, &object, "--out", "-"],
    ] {
        assert_eq!(stop_reading(after_first_line(start(NOW, &new, args))), "", "{args:?}");
    }
    assert_eq!(stop_reading(idle), "");
    let remarks = stop_reading(dev);
    for renewed in
        ["certificates of ae, us, ch, is, sg", "statement key", "keys of ch", "device of anna"]
    {
        assert!(remarks.contains(&format!("Renewed the {renewed}")), "{remarks}");
    }
    assert!(!old.exists());
}
