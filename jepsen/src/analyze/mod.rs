//! Checks a finished run. Only its directory is read, so it can be checked on another machine.
//!
//! | file | content |
//! |---|---|
//! | `spec.json` | the run's options; `workload` selects the checkers |
//! | `history.jsonl`, else `history.edn` | operations of clients and the nemesis |
//! | `own.json` | the harness's own findings: `[{"name", "verdict", "why": []}]` |
//! | `logs/`, `records/`, `attack.json` | additional input for some checkers |

mod report;
mod summary;

pub(crate) use report::{PLOTS, escape};
pub(crate) use summary::Summary;

pub(crate) use crate::checker::Analysis;
use crate::checker::{self, CheckResult, Checker, Evidence, TestRecord};
use crate::history::{edn, jsonl};
use crate::store::{HISTORY_EDN, HISTORY_JSONL, OWN, SPEC, read_json};
use crate::verdict::Verdict;
use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

fn load(dir: &Path) -> anyhow::Result<TestRecord> {
    let spec = read_json(&dir.join(SPEC))?;
    let (lines, clojure) = (dir.join(HISTORY_JSONL), dir.join(HISTORY_EDN));
    let path = if lines.exists() { &lines } else { &clojure };
    let reading = || format!("read {}", path.display());
    let file = BufReader::new(File::open(path).with_context(reading)?);
    let history = if path == &lines { jsonl::read(file) } else { edn::read(file) };
    let history = history.map_err(anyhow::Error::msg).with_context(reading)?;
    Ok(TestRecord { spec, history, dir: dir.to_owned() })
}

pub(crate) fn check(test: &TestRecord, checkers: &[Checker]) -> Analysis {
    Analysis::of(checkers.iter().map(|c| (c.name.to_owned(), c.check(test))).collect())
}

/// A finding of the harness itself, for example about fault coverage, recovery or stalls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnFinding {
    pub(crate) name: String,
    pub(crate) verdict: Verdict,
    pub(crate) why: Vec<String>,
}

/// Runs the checkers that the spec selects, and writes the reports into `dir`.
pub(crate) fn analyze(dir: &Path) -> anyhow::Result<(Analysis, Summary)> {
    let test = load(dir)?;
    let workload = test.spec.get("workload").and_then(|w| w.as_str());
    let workload = workload.context("spec.json names no workload")?;
    let mut checkers = checker::for_workload(workload);
    ensure!(!checkers.is_empty(), "there is no workload {workload:?}");
    // Node logs of an attached deployment are not available.
    let attached = test.spec.get("attach").is_some_and(|a| !a.is_null());
    checkers.retain(|c| !attached || c.name != "node-logs");
    checkers.extend(checker::asked_for(&test.spec).map_err(anyhow::Error::msg)?);
    let mut results = check(&test, &checkers).results;
    // An imported history has no such file.
    if dir.join(OWN).exists() {
        let own: Vec<OwnFinding> = read_json(&dir.join(OWN))?;
        results.extend(own.into_iter().map(|own| {
            let evidence = own.why.into_iter().map(Evidence::from).collect();
            let details = serde_json::Value::Null;
            (own.name, CheckResult { verdict: own.verdict, evidence, details })
        }));
    }
    let analysis = Analysis::of(results);
    report::write(&test, &analysis)
        .with_context(|| format!("write results to {}", dir.display()))?;
    Ok((analysis, Summary::of(&test.history)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::simulate::{Registers, plant_stale_read};
    use crate::checker::testing::Directory;
    use crate::history::History;

    fn run_of(dir: &Directory, spec: &str, history: &History) {
        dir.write("spec.json", spec);
        dir.write("logs/home-1.log", "INFO ready\n");
        let file = File::create(dir.0.join("history.jsonl")).unwrap();
        jsonl::write(history, file).unwrap();
    }

    const SHAPE: Registers =
        Registers { operations: 300, clients: 4, keys: 3, info_per_mille: 5, seed: 3 };

    #[test]
    fn a_good_run_is_true_and_a_stale_read_is_false_with_all_files_written() {
        let dir = Directory::new("analyze");
        let history = SHAPE.history();
        run_of(&dir, r#"{"workload": "register"}"#, &history);
        let good = analyze(&dir.0).unwrap().0;
        assert_eq!(good.verdict, Verdict::True, "{:?}", good.shortest());
        assert_eq!(good.shortest(), None);
        run_of(&dir, r#"{"workload": "register"}"#, &plant_stale_read(&history, 300).unwrap());
        let bad = analyze(&dir.0).unwrap().0;
        assert_eq!(bad.verdict, Verdict::False);
        let (checker, evidence) = bad.shortest().unwrap();
        assert_eq!(checker, "linearizable-register");
        assert!(evidence.what.contains("fits nowhere"));
        for name in
            ["results.json", "results.edn", "junit.xml", "latency.svg", "rate.svg", "timeline.html"]
        {
            assert!(dir.0.join(name).metadata().unwrap().len() > 100, "{name}");
        }
        let text = std::fs::read_to_string(dir.0.join("results.json")).unwrap();
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(json["valid?"], false);
        assert_eq!(json["checkers"]["linearizable-register"]["valid?"], false);
        assert_eq!(json["checkers"]["stats"]["valid?"], true);
    }

    #[test]
    fn edn_is_read_when_there_is_no_jsonl() {
        let dir = Directory::new("analyze-edn");
        run_of(&dir, r#"{"workload": "register"}"#, &SHAPE.history());
        std::fs::remove_file(dir.0.join("history.jsonl")).unwrap();
        edn::write(&SHAPE.history(), File::create(dir.0.join("history.edn")).unwrap()).unwrap();
        assert_eq!(analyze(&dir.0).unwrap().0.verdict, Verdict::True);
    }

    #[test]
    fn what_is_no_run_is_a_failure_of_the_harness_and_not_a_verdict() {
        let dir = Directory::new("analyze-bad");
        for spec in [
            "{",
            "{}",
            r#"{"workload": "cooking"}"#,
            r#"{"workload": "register", "checks": ["cooking"]}"#,
        ] {
            run_of(&dir, spec, &SHAPE.history());
            assert!(analyze(&dir.0).is_err(), "{spec}");
        }
        dir.write("spec.json", r#"{"workload": "register"}"#);
        dir.write("history.jsonl", "nonsense\n");
        let failed = format!("{:#}", analyze(&dir.0).unwrap_err());
        assert!(failed.contains("history.jsonl"), "{failed}");
    }
}
