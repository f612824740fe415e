//! Checks that a node stops after a failed fsync, and acknowledges nothing more.
//!
//! A retry could report data as durable that the kernel has already dropped. The loss of earlier
//! acknowledged writes is checked by `set-full` and `lists`.

use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::json;

pub const CHECKER: Checker = Checker::new("fsync-discipline", judge);

/// Leaves the node time to log why it stops.
const STOP_MS_MAX: u64 = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FsyncFailure {
    node: String,
    failed_ms: u64,
    stopped_ms: Option<u64>,
    acknowledged_after: u64,
}

fn judge(test: &TestRecord) -> Judgement {
    let failed: Vec<FsyncFailure> = records::read(test, "fsync")?;
    let mut found = Vec::new();
    for f in &failed {
        let mut add = |what: String| {
            found.push(format!("{}: fsync failed at {} ms, {what}", f.node, f.failed_ms).into())
        };
        if f.acknowledged_after > 0 {
            add(format!("then it acknowledged {} operations", f.acknowledged_after));
        }
        match f.stopped_ms {
            None => add("and it kept running".into()),
            Some(at) if at > f.failed_ms + STOP_MS_MAX => {
                add(format!("and it stopped only at {at} ms"));
            }
            Some(_) => {}
        }
    }
    let details = json!({"failures": failed.len(), "findings": found.len()});
    Ok(CheckResult::from_findings(found, details))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;
    use serde_json::Value as Json;

    #[test]
    fn a_node_stops_at_once_and_says_nothing_more() {
        let dir = Directory::new("fsync");
        let check = |stopped: Json, after: u64| {
            let line = json!({"node": "home-1", "failed_ms": 100, "stopped_ms": stopped, "acknowledged_after": after});
            CHECKER.check(&with_records(&dir, &[("fsync", &line.to_string())])).verdict
        };
        assert_eq!(check(json!(150), 0), Verdict::True);
        assert_eq!(check(json!(150), 1), Verdict::False);
        assert_eq!(check(Json::Null, 0), Verdict::False);
        assert_eq!(check(json!(60_000), 0), Verdict::False);
    }
}
