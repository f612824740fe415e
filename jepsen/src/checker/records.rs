//! Reads the harness's observations from `records/NAME.jsonl`. Times are relative to the start.
//!
//! Each checker defines its record types. They reject unknown fields, so that a typo is noticed.
//!
//! | record | source |
//! |---|---|
//! | `start` | the start of the run by the custodians' clocks, in Unix milliseconds |
//! | `heads` | checkpoints of all custodian nodes during the run, and the root of the final log |
//! | `log`, `entries`, `counts` | the logs on the custodians' disks |
//! | `releases`, `epochs` | receipts and key splits on the home's disks |
//! | `shares`, `placements` | shares, tombstones and generations on the custodians' disks |
//! | `keys`, `memory` | each key's holders and times of erasure; the files with the home's memory |
//! | `move-steps` | the log entries that stored or destroyed moved shares |
//! | `hashes` | state hashes after the last read |
//! | `freezes` | freezes of everything, their ends and releases, in the order of each log |
//! | `liars` | how many altered shares a custodian gave, and how many the home reports |
//! | `views` | the checkpoint that a forked log showed, and whether the auditor accepted it |
//! | `minorities`, `answers` | metrics of the node that was cut off while the home asked it |
//! | `fsync` | when a node's fsync failed, and when its process ended |
//! | `rollbacks` | how many entries a custodian lost, and when it reported that it is closed |

use super::TestRecord;
use serde::de::DeserializeOwned;
use std::io::{BufRead, BufReader, Read};

const LINE_BYTES_MAX: u64 = 1 << 20;
const LINES_MAX: usize = 5_000_000;

/// Like [`read`], but a missing file gives an empty list.
pub(crate) fn read_optional<T: DeserializeOwned>(
    test: &TestRecord,
    name: &str,
) -> Result<Vec<T>, String> {
    match test.dir.join(format!("records/{name}.jsonl")).exists() {
        true => read(test, name),
        false => Ok(Vec::new()),
    }
}

/// Reads a record file. Fails if it is missing or empty, because then nothing can be checked.
pub(crate) fn read<T: DeserializeOwned>(test: &TestRecord, name: &str) -> Result<Vec<T>, String> {
    let file = format!("records/{name}.jsonl");
    let path = test.dir.join(&file);
    let from = std::fs::File::open(&path)
        .map_err(|e| format!("{file}: {e}: the run did not record it"))?;
    let mut from = BufReader::new(from);
    let mut out = Vec::new();
    for number in 1_usize.. {
        let mut line = Vec::new();
        let mut limited = from.by_ref().take(LINE_BYTES_MAX + 1);
        let read = limited.read_until(b'\n', &mut line).map_err(|e| format!("{file}: {e}"))?;
        if read == 0 {
            break;
        }
        if read as u64 > LINE_BYTES_MAX || out.len() == LINES_MAX {
            return Err(format!("{file}:{number}: over the limit"));
        }
        out.push(serde_json::from_slice(&line).map_err(|e| format!("{file}:{number}: {e}"))?);
    }
    if out.is_empty() {
        return Err(format!("{file} is empty"));
    }
    Ok(out)
}
