//! The directory of a run: `store/TEST/TIME/`; `latest` links to the newest.
//!
//! | file | content |
//! |---|---|
//! | `spec.json`, `schedule.toml` | options and faults, and the command that repeats the run |
//! | `history.edn`, `history.jsonl` | every operation and every fault |
//! | `audit.json`, `audit/kept` | the result of the final audit, and the auditor's directory |
//! | `seen.json`, `own.json` | the harness's own observations, such as whether each fault had an effect |
//! | `logs/`, `wire/` | each node's output, and with `--capture` its network traffic |
//! | `records/` | facts beside the history, which `checker/records.rs` lists |
//! | `attack.json` | what the thief has stolen |
//! | `attack.loot.json` | what the thief found, which stays when the disks are deleted |
//! | `disks/`, `stolen/` | every node's disk, if a check failed or with `--keep` |
//!
//! `analyze/report` lists the results and plots.

use crate::history::{History, edn, jsonl};
use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

/// The run's options.
pub const SPEC: &str = "spec.json";
pub const HISTORY_JSONL: &str = "history.jsonl";
pub const HISTORY_EDN: &str = "history.edn";
/// The harness's observations besides the history.
pub const SEEN: &str = "seen.json";
/// The harness's own findings.
pub const OWN: &str = "own.json";
/// What `quorate audit run --json` printed at the end of the run.
pub const AUDIT: &str = "audit.json";
/// The same before the load, for an attached deployment.
pub const AUDIT_BEFORE: &str = "audit-before.json";
pub const RESULTS: &str = "results.json";

/// Makes the directory of a new run of `test`, and links to it.
pub fn new_run(store: &Path, test: &str) -> anyhow::Result<PathBuf> {
    let of_test = store.join(test);
    std::fs::create_dir_all(&of_test).with_context(|| format!("make {}", of_test.display()))?;
    let now = time::OffsetDateTime::now_utc();
    let (day, (hour, minute, second)) = (now.date().to_string().replace('-', ""), now.to_hms());
    let stamp = format!("{day}T{hour:02}{minute:02}{second:02}Z");
    let mut name = stamp.clone();
    let mut again = 1;
    // Two runs may begin in one second.
    while let Err(e) = std::fs::create_dir(of_test.join(&name)) {
        let exists = e.kind() == std::io::ErrorKind::AlreadyExists;
        anyhow::ensure!(exists, "{}: {e}", of_test.display());
        again += 1;
        name = format!("{stamp}-{again}");
    }
    link(&of_test, Path::new(&name))?;
    link(store, &Path::new(test).join(&name))?;
    std::fs::canonicalize(of_test.join(name)).context("the run's directory")
}

/// Replaces the link `latest` atomically. The temporary name is random, because runs may overlap.
fn link(dir: &Path, to: &Path) -> anyhow::Result<()> {
    let (fresh, latest) =
        (dir.join(format!(".latest-{:x}", rand::random::<u64>())), dir.join("latest"));
    std::os::unix::fs::symlink(to, &fresh)?;
    std::fs::rename(&fresh, latest)?;
    Ok(())
}

pub fn read_json<T: DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    let text = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("read {}", path.display()))
}

pub fn write_json<T: Serialize>(path: &Path, value: &T) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(value)? + "\n";
    std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

pub fn write_history(dir: &Path, history: &History) -> anyhow::Result<()> {
    edn::write(history, BufWriter::new(File::create(dir.join(HISTORY_EDN))?))?;
    jsonl::write(history, BufWriter::new(File::create(dir.join(HISTORY_JSONL))?))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_run_has_a_directory_of_its_own_and_latest_is_the_last() {
        let dir = tempfile::tempdir().unwrap();
        let first = new_run(dir.path(), "set-kill").unwrap();
        let second = new_run(dir.path(), "set-kill").unwrap();
        assert_ne!(first, second);
        for latest in [dir.path().join("latest"), dir.path().join("set-kill/latest")] {
            assert_eq!(std::fs::canonicalize(latest).unwrap(), second);
        }
    }
}
