//! Generates the tables of docs/operations/metrics.md from the help texts that nodes serve.

use crate::generated::check_page;

const EVERY_NODE: &str = "Every node";
const HOME: &str = "A home's nodes";
const CUSTODIAN: &str = "A custodian's nodes";

fn heading_of(metric: &str) -> &'static str {
    if metric.starts_with("quorate_home_") {
        HOME
    } else if metric.starts_with("quorate_custodian_") {
        CUSTODIAN
    } else {
        EVERY_NODE
    }
}

#[test]
fn the_reference_of_metrics_is_current() {
    let mut metrics = Vec::from_iter(quorate_net::metrics::help());
    metrics.sort_unstable();
    let mut tables = String::new();
    for heading in [EVERY_NODE, HOME, CUSTODIAN] {
        tables += &format!("\n## {heading}\n\n| metric | meaning |\n|---|---|\n");
        for (name, text) in &metrics {
            if heading_of(name) == heading {
                tables += &format!("| `{name}` | {text} |\n");
            }
        }
    }
    check_page("docs/operations/metrics.md", "metrics", &tables);
}
