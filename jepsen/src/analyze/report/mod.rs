//! Writes a run's reports.
//!
//! | file | for |
//! |---|---|
//! | `results.json`, `results.edn` | verdict, evidence and details of every checker |
//! | `junit.xml` | CI systems |
//! | `latency.svg`, `quantiles.svg`, `rate.svg` | performance over time, with a band for each fault |
//! | `timeline.html` | every operation by process; the evidence first |
//!
//! The files load no external scripts or styles.

mod plots;
mod timeline;

use super::summary::Summary;
use crate::checker::Analysis;
use crate::checker::{Evidence, TestRecord};
use crate::history::{History, Op};
use crate::verdict::Verdict;
use serde_json::{Map, Value as Json, json};
use std::fmt::Write as _;

type Draw = fn(&History) -> String;

pub const PLOTS: [(&str, Draw); 3] = [
    ("quantiles.svg", plots::quantiles),
    ("rate.svg", plots::rate),
    ("latency.svg", plots::latency),
];

pub fn write(test: &TestRecord, analysis: &Analysis) -> std::io::Result<()> {
    let mut results = results(analysis);
    results["summary"] = json!(Summary::of(&test.history));
    let text = serde_json::to_string_pretty(&results)? + "\n";
    for (name, text) in [
        ("results.json", text),
        ("results.edn", as_edn(&results) + "\n"),
        ("junit.xml", junit(test, analysis)),
        ("timeline.html", timeline::page(test, analysis)),
    ] {
        std::fs::write(test.dir.join(name), text)?;
    }
    PLOTS
        .iter()
        .try_for_each(|(name, draw)| std::fs::write(test.dir.join(name), draw(&test.history)))
}

/// Uses Jepsen's format, with `valid?` at every level.
fn results(analysis: &Analysis) -> Json {
    let mut checkers = Map::new();
    for (name, result) in &analysis.results {
        checkers.insert(
            name.clone(),
            json!({"valid?": result.verdict, "evidence": result.evidence, "details": result.details}),
        );
    }
    let shortest = analysis
        .shortest()
        .map(|(checker, e)| json!({"checker": checker, "what": e.what, "ops": e.ops}));
    json!({
        "valid?": analysis.verdict, "exit_code": analysis.verdict.exit_code(),
        "shortest": shortest, "checkers": checkers,
    })
}

/// Converts JSON to EDN. Keys become keywords where EDN allows that.
fn as_edn(json: &Json) -> String {
    let field = |(name, value): (&String, &Json)| {
        let keyword = name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_?".contains(c));
        let key = if keyword { format!(":{name}") } else { json!(name).to_string() };
        format!("{key} {}", as_edn(value))
    };
    match json {
        Json::Null => "nil".into(),
        Json::String(text) if text == "unknown" => ":unknown".into(),
        // EDN has the same string escapes as JSON.
        Json::Bool(_) | Json::Number(_) | Json::String(_) => json.to_string(),
        Json::Array(all) => format!("[{}]", Vec::from_iter(all.iter().map(as_edn)).join(" ")),
        Json::Object(all) => format!("{{{}}}", Vec::from_iter(all.iter().map(field)).join(", ")),
    }
}

/// Writes one test case per checker. `false` is a failure, and `unknown` is skipped.
fn junit(test: &TestRecord, analysis: &Analysis) -> String {
    let count = |v: Verdict| analysis.results.iter().filter(|(_, r)| r.verdict == v).count();
    let name = test.spec.get("name").or(test.spec.get("workload"));
    let name = escape(name.and_then(|n| n.as_str()).unwrap_or("run"));
    let mut out = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"quorate-jepsen.{name}\" tests=\"{}\" failures=\"{}\" skipped=\"{}\" errors=\"0\">\n",
        analysis.results.len(),
        count(Verdict::False),
        count(Verdict::Unknown)
    );
    for (checker, result) in &analysis.results {
        let _ = write!(out, "  <testcase classname=\"{name}\" name=\"{}\"", escape(checker));
        let what = |e: &[Evidence]| escape(e.first().map_or("", |e| &e.what));
        let inner = match result.verdict {
            Verdict::True => String::new(),
            Verdict::False => format!("<failure message=\"{}\"/>", what(&result.evidence)),
            Verdict::Unknown => format!("<skipped message=\"{}\"/>", what(&result.evidence)),
        };
        let _ = writeln!(out, ">{inner}</testcase>");
    }
    out + "</testsuite>\n"
}

/// Yields the history lines that a finding refers to.
fn lines<'a>(test: &'a TestRecord, evidence: &'a Evidence) -> impl Iterator<Item = &'a Op> {
    let all = evidence.ops.iter();
    all.filter_map(|i| test.history.ops().get(usize::try_from(*i).ok()?))
}

const VALUE_CHARS_MAX: usize = 200;

/// Formats a history line for display.
fn line(op: &Op) -> String {
    let mut value = op.value.to_string();
    if let Some((end, _)) = value.char_indices().nth(VALUE_CHARS_MAX) {
        value.truncate(end);
        value.push('…');
    }
    let error = op.error.as_ref().map_or(String::new(), |e| format!("  ; {e}"));
    format!(
        "{:>7}  {:>11.3} ms  {:>7}  {:<6}  :{} {value}{error}",
        op.index,
        op.time as f64 / 1_000_000.0,
        op.process,
        op.kind.name(),
        op.f
    )
}

/// Escapes XML or HTML text and attributes. Control characters become U+FFFD.
pub fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let invalid = |c: char| c.is_control() && !"\n\t".contains(c);
    text.replace('"', "&quot;").replace('\'', "&#39;").replace(invalid, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analyze::check;
    use crate::checker::testing::record;
    use crate::checker::{for_workload, health::responses};

    fn bad() -> (TestRecord, Analysis) {
        let test = record("0 invoke add 1\n0 info add 1 !unexpected: <b>&\"x\"");
        let analysis = check(&test, &[responses::CHECKER]);
        (test, analysis)
    }

    #[test]
    fn the_shortest_evidence_is_shown_with_its_lines() {
        let (test, analysis) = bad();
        let (checker, evidence) = analysis.shortest().unwrap();
        assert_eq!((checker, &*evidence.what), ("responses", "unexpected: <b>&\"x\""));
        let shown: Vec<String> = lines(&test, evidence).map(line).collect();
        assert_eq!(shown.len(), 2);
        assert!(shown[1].contains("1.000 ms") && shown[1].contains("info    :add 1"));
    }

    #[test]
    fn long_values_are_cut_between_characters() {
        let test = record(&format!("0 invoke add \"{}\"", "é".repeat(400)));
        let shown = line(&test.history.ops()[0]);
        assert!(shown.ends_with("é…") && shown.chars().count() < 280, "{shown}");
    }

    #[test]
    fn what_others_wrote_cannot_become_markup() {
        let (test, analysis) = bad();
        assert!(junit(&test, &analysis).contains("unexpected: &lt;b&gt;&amp;&quot;x&quot;"));
        let page = timeline::page(&test, &analysis);
        assert!(page.contains("&lt;b&gt;") && !page.contains("<b>"));
        assert_eq!(escape("a\u{1b}[0m"), "a\u{fffd}[0m");
    }

    #[test]
    fn results_are_the_same_in_json_and_edn() {
        let (_, analysis) = bad();
        let out = as_edn(&results(&analysis));
        assert!(out.starts_with("{:valid? false, :exit_code 1, :shortest {:checker \"responses\""));
        let empty = check(&record(""), &for_workload("set"));
        assert_eq!(results(&empty)["valid?"], "unknown");
        let out = as_edn(&json!({"a b": [1, null], "v": "unknown"}));
        assert_eq!(out, "{\"a b\" [1 nil], :v :unknown}");
    }
}
