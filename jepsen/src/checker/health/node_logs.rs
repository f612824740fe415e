//! Searches the nodes' log files for panics and crashes.
//!
//! Lines that contain a text from `spec.expected_log` are skipped, because some faults cause them.

use crate::checker::{CheckResult, Checker, Judgement, TestRecord};
use serde_json::json;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

pub const CHECKER: Checker = Checker::new("node-logs", judge);

/// Texts that indicate a bug rather than an injected fault.
const PATTERNS: [&str; 5] = [
    "panicked at",
    "internal error: entered unreachable code",
    "stack backtrace:",
    "AddressSanitizer",
    "has overflowed its stack",
];

const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 6;

fn logs_below(dir: &Path, depth: usize, out: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        match entry.file_type() {
            Ok(t) if t.is_dir() && depth < DEPTH_MAX => logs_below(&path, depth + 1, out),
            Ok(t) if t.is_file() && path.extension().is_some_and(|e| e == "log") => out.push(path),
            _ => {}
        }
    }
}

fn judge(test: &TestRecord) -> Judgement {
    let expected = test.spec.get("expected_log").and_then(|e| e.as_array());
    let expected: Vec<&str> = expected.into_iter().flatten().filter_map(|e| e.as_str()).collect();
    let (mut files, mut found, mut lines) = (Vec::new(), Vec::new(), 0_u64);
    logs_below(&test.dir.join("logs"), 0, &mut files);
    files.sort();
    for path in &files {
        let name = path.strip_prefix(&test.dir).unwrap_or(path).display();
        let failed = |e: std::io::Error| format!("{name}: {e}");
        let mut reader = BufReader::new(std::fs::File::open(path).map_err(failed)?);
        let mut line = Vec::new();
        for number in 1_u64.. {
            line.clear();
            let mut limited = reader.by_ref().take(LINE_BYTES_MAX);
            if limited.read_until(b'\n', &mut line).map_err(failed)? == 0 {
                break;
            }
            lines += 1;
            let text = String::from_utf8_lossy(&line);
            let hit = PATTERNS.iter().any(|p| text.contains(p));
            if hit && !expected.iter().any(|e| text.contains(e)) {
                let text: String = text.trim().chars().take(300).collect();
                found.push(format!("{name}:{number}: {text}").into());
            }
        }
    }
    let details = json!({"files": files.len(), "lines": lines, "findings": found.len()});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(lines == 0, "no node wrote a log below logs/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, record};
    use crate::verdict::Verdict;

    #[test]
    fn a_panic_is_found_unless_it_was_planted_and_no_logs_are_unknown() {
        let dir = Directory::new("node-logs");
        let mut test = record("");
        test.dir = dir.0.clone();
        assert_eq!(CHECKER.check(&test).verdict, Verdict::Unknown);
        dir.write("logs/home-1/node.log", "INFO started\n");
        assert_eq!(CHECKER.check(&test).verdict, Verdict::True);
        dir.write(
            "logs/home-2/node.log",
            "INFO started\nthread 'main' panicked at src/x.rs:1:1: failpoint a::b\n",
        );
        let found = CHECKER.check(&test);
        assert_eq!(found.verdict, Verdict::False);
        assert!(found.evidence[0].what.starts_with("logs/home-2/node.log:2: thread"));
        test.spec = json!({"expected_log": ["failpoint a::b"]});
        assert_eq!(CHECKER.check(&test).verdict, Verdict::True);
    }
}
