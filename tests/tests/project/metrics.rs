//! Generates the tables of docs/operations/metrics.md from the help texts in the code.

use crate::generated::check_page;
use crate::page;

const EVERY_NODE: &str = "Every node";
const HOME: &str = "A home's nodes";
const CUSTODIAN: &str = "A custodian's nodes";
const SIGN_IN: &str = "A sign-in service";

/// Returns the name and the help text of each metric in the source of the sign-in service.
fn sign_in_metrics(source: &str) -> Vec<(&str, &str)> {
    let (_, rest) = source.split_once("\nconst METRICS: ").unwrap();
    let (list, _) = rest.split_once("\n];").unwrap();
    let mut literals = list.split('"').skip(1).step_by(2);
    let mut metrics = Vec::new();
    while let Some(name) = literals.next() {
        metrics.push((name, literals.next().unwrap().trim_end_matches('.')));
    }
    metrics
}

fn heading_of(metric: &str) -> &'static str {
    if metric.starts_with("quorate_home_") {
        HOME
    } else if metric.starts_with("quorate_custodian_") {
        CUSTODIAN
    } else if metric.starts_with("quorate_sign_in_") {
        SIGN_IN
    } else {
        EVERY_NODE
    }
}

#[test]
fn the_reference_of_metrics_is_current() {
    let source = page("cli/signin/src/server.rs");
    let mut metrics = sign_in_metrics(&source);
    for (name, text) in quorate_net::metrics::help() {
        metrics.push((name, text));
    }
    metrics.sort_unstable();
    let mut tables = String::new();
    for heading in [EVERY_NODE, HOME, CUSTODIAN, SIGN_IN] {
        tables += &format!("\n## {heading}\n\n| metric | meaning |\n|---|---|\n");
        for (name, text) in &metrics {
            if heading_of(name) == heading {
                tables += &format!("| `{name}` | {text} |\n");
            }
        }
    }
    check_page("docs/operations/metrics.md", "metrics", &tables);
}
