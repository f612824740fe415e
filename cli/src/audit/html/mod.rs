//! Renders the transparency report as one self-contained HTML page.
//!
//! Its content security policy forbids scripts and external resources. Untrusted text is escaped.

mod charts;
mod markup;

use crate::output::time;
use charts::{REASONS, Tree};
use markup::{date, esc, grouped, table};
use quorate_review::{Claim, DAY_MS, Figure, FreezeSpan, Report, Severity};
use std::fmt::Write as _;
use std::iter::once;

const STYLE: &str = include_str!("page.css");
/// Further findings appear only in the JSON report.
const FINDINGS_MAX: usize = 200;

const UNKNOWN: &str = "not known";

fn claim(claim: Claim) -> String {
    format!("<span class=\"claim {claim}\">{claim}</span>")
}

/// Renders the page. `bundle` is the hash of the bundle that the report was computed from.
pub fn render(r: &Report, bundle: Option<&str>) -> String {
    let last = date(r.period.to_ms.saturating_sub(1));
    let title = format!("Transparency report, {} to {last}", date(r.period.from_ms));
    let mut out = format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<title>{title}</title>\n<style>{STYLE}</style>\n</head>\n<body>\n<header>\n<h1>Transparency report</h1>\n<p>{} to {last}. How this deployment's custodians used their key shares, computed from their logs as of {} ({}). Rule: {}.</p>\n</header>\n<main>\n",
        date(r.period.from_ms),
        time(r.date.ms),
        r.date.claim,
        esc(&r.rule)
    );
    verdict(r, &mut out);
    highlights(r, &mut out);
    out.push_str("<section>\n<h2>Keys released over time</h2>\n");
    out.push_str(&charts::releases(r));
    by_time(r, &mut out);
    out.push_str("</section>\n");
    disclosed(r, &mut out);
    figures(r, &mut out);
    custodians(r, &mut out);
    freezes(r, &mut out);
    findings(r, &mut out);
    basis(r, bundle, &mut out);
    out.push_str("</main>\n</body>\n</html>\n");
    out
}

fn verdict(r: &Report, out: &mut String) {
    let count = |s: Severity| r.findings.iter().filter(|f| f.severity == s).count();
    let (breaches, warnings) = (count(Severity::Breach), count(Severity::Warning));
    let (class, text) = match (breaches, warnings, r.inconclusive.len()) {
        (0, 0, 0) => ("good", "Everything was checked, and nothing is wrong.".to_owned()),
        (0, 0, 1) => {
            ("open", "Nothing wrong was found, but one thing could not be checked.".into())
        }
        (0, 0, n) => {
            ("open", format!("Nothing wrong was found, but {n} things could not be checked."))
        }
        (0, 1, _) => ("open", "No rule was broken. One finding has to be explained.".into()),
        (0, w, _) => ("open", format!("No rule was broken. {w} findings have to be explained.")),
        (1, _, _) => ("bad", "One finding shows that a rule was broken.".into()),
        (b, _, _) => ("bad", format!("{b} findings show that rules were broken.")),
    };
    let _ = writeln!(out, "<p class=\"verdict {class}\"><strong>{text}</strong></p>");
}

/// Lists the most requested figures.
fn highlights(r: &Report, out: &mut String) {
    let asked = [
        ("released", "shares of keys released"),
        ("orders_received", "disclosure orders received"),
        ("orders_executed", "orders executed"),
        ("records_disclosed", "records disclosed"),
        ("metadata_disclosures", "disclosures of metadata"),
        ("freezes", "freezes"),
    ];
    out.push_str("<ul class=\"highlights\">\n");
    for (name, what) in asked {
        let figure = r.figures.iter().find(|f| f.name == name);
        let n = figure.map_or(UNKNOWN.into(), |f| total(r, f));
        let _ = writeln!(out, "<li><b>{n}</b> {what}</li>");
    }
    out.push_str("</ul>\n");
}

/// Formats a figure's total, which is only a lower bound if a log was not read completely.
fn total(r: &Report, f: &Figure) -> String {
    let partly = !f.each.is_empty() && r.logs.values().any(|l| !l.read || l.from > 0);
    match f.all {
        None => UNKNOWN.into(),
        Some(n) if partly => format!("at least {}", grouped(n)),
        Some(n) => grouped(n),
    }
}

fn disclosed(r: &Report, out: &mut String) {
    let number = |n: Option<u64>| n.map_or(UNKNOWN.into(), grouped);
    let content = |category: &str, records, bytes| {
        let what = format!("{}, under disclosure orders", esc(category));
        vec![what, number(records), number(bytes), String::new(), claim(Claim::Attested)]
    };
    let metadata = |what, records, times| {
        vec![what, records, String::new(), number(times), claim(Claim::Declared)]
    };
    let volumes = r.disclosed.iter().flatten();
    let mut rows: Vec<_> = volumes.map(|(c, v)| content(c, Some(v.records), v.bytes)).collect();
    if rows.is_empty() {
        let zero = r.disclosed.is_some().then_some(0);
        rows.push(content("content", zero, zero));
    }
    let (records, times) = r.metadata.as_ref().map(|m| (m.records, m.disclosures)).unzip();
    rows.push(metadata("metadata: who wrote when".to_owned(), number(records), times));
    for (category, n) in r.metadata.iter().flat_map(|m| &m.by_category) {
        rows.push(metadata(format!("… {}", esc(category)), String::new(), Some(*n)));
    }
    out.push_str("<section>\n<h2>Disclosed data</h2>\n");
    out.push_str(&table("disclosed", &["category", "records", "bytes", "times", "evidence"], rows));
    out.push_str("<p>Disclosing content requires keys, and the custodians log every release. Metadata requires no keys. The home records its disclosures in a register that the custodians witness, so it cannot remove an entry. Only the home knows whether the register is complete.</p>\n</section>\n");
}

fn freezes(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Freezes</h2>\n<p>The time from the first custodian's freeze until keys became unavailable, by the custodians' own clocks. The home then drops its cached keys within a second, or within 31 seconds if it is disconnected.</p>\n");
    if r.unavailable.is_empty() {
        return out
            .push_str("<p class=\"none\">Nothing was frozen in this period.</p>\n</section>\n");
    }
    let row = |span: &FreezeSpan| {
        let delay = charts::delay_s(span).map_or("never".into(), |s| format!("{s:.1} s"));
        let until = span.to_ms.map_or("still frozen".into(), time);
        vec![
            time(span.from_ms),
            charts::scope(span).into(),
            delay,
            until,
            quorate_review::names(&span.by),
        ]
    };
    let head = ["first freeze", "scope", "effective after", "until", "frozen by"];
    out.push_str(&charts::freezes(&r.unavailable));
    out.push_str(&collapsed(&table("freezes", &head, r.unavailable.iter().map(row))));
    out.push_str("</section>\n");
}

fn collapsed(table: &str) -> String {
    format!("<details><summary>Show as a table</summary>\n{table}</details>\n")
}

fn by_time(r: &Report, out: &mut String) {
    let (_, bars) = charts::bars(r);
    if bars.is_empty() {
        return;
    }
    let used = REASONS.iter().filter(|(key, _)| bars.iter().any(|(_, b)| b.contains_key(*key)));
    let head: Vec<_> = once("from").chain(used.clone().map(|(_, name)| *name)).collect();
    let rows = bars.iter().map(|(day, bar)| {
        let counts = used.clone().map(|(key, _)| grouped(bar.get(*key).copied().unwrap_or(0)));
        once(date(day * DAY_MS)).chain(counts).collect()
    });
    out.push_str(&collapsed(&table("times", &head, rows)));
}

fn figures(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>All figures</h2>\n");
    let read = r.logs.iter().filter(|(_, l)| l.read).map(|(c, _)| c);
    let mut head = vec!["figure", "total"];
    head.extend(read.clone().map(|c| c.as_str()).chain(["evidence"]));
    let rows = r.figures.iter().map(|f| {
        let each = read.clone().map(|c| f.each.get(c).map_or("–".into(), |n| grouped(*n)));
        [esc(&f.what), total(r, f)].into_iter().chain(each).chain([claim(f.claim)]).collect()
    });
    out.push_str(&table("figures", &head, rows));
    out.push_str("<p>An order submitted to several custodians counts once in the total. <b>Proven</b>: anyone can recompute it from signed logs. <b>Attested</b>: an accountable party signed it. <b>Declared</b>: a party reported it.</p>\n</section>\n");
}

fn custodians(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Custodians</h2>\n");
    for policy in r.policies.iter().filter(|p| p.in_use) {
        let _ =
            writeln!(out, "<p>Recovering a key needs the shares of {}.</p>", esc(&policy.words));
        out.push_str(&Tree::draw(&policy.structure, &r.logs));
    }
    if r.policies.is_empty() {
        out.push_str("<p class=\"none\">The home did not report its policies.</p>");
    }
    out.push_str("\n<h3>Fault tolerance</h3>\n<p>How many custodians may be lost before a key becomes unrecoverable.</p>\n");
    out.push_str(&charts::margins(&r.margins));
    out.push_str("</section>\n");
}

fn findings(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Findings</h2>\n");
    if r.findings.is_empty() {
        out.push_str("<p class=\"none\">None.</p>\n");
    }
    for f in r.findings.iter().take(FINDINGS_MAX) {
        let at = super::text::entries(f);
        let class = f.severity.to_string().to_lowercase();
        let _ = writeln!(
            out,
            "<article class=\"{class}\"><h3>{class}: {}{at}</h3><p>{} {}</p><p>To do: {}.</p><p class=\"code\">{} {}</p></article>",
            esc(&f.whom),
            esc(&f.what),
            claim(f.claim),
            esc(&f.next),
            f.code,
            esc(&f.id)
        );
    }
    if r.findings.len() > FINDINGS_MAX {
        let _ = writeln!(out, "<p>And {} more.</p>", r.findings.len() - FINDINGS_MAX);
    }
    if !r.inconclusive.is_empty() {
        out.push_str("<h3>Inconclusive checks</h3>\n<ul>\n");
        for u in &r.inconclusive {
            let _ = writeln!(
                out,
                "<li>{}: {}. Next: {}</li>",
                esc(&u.whom),
                esc(&u.what),
                esc(&u.next)
            );
        }
        out.push_str("</ul>\n");
    }
    out.push_str("</section>\n");
}

fn running(r: &Report, out: &mut String) {
    let mut rows = Vec::new();
    for (custodian, log) in &r.logs {
        for (node, runs) in &log.running {
            let node = format!("{custodian} {node}");
            let (binary, config) = (hash(runs.binary.0), hash(runs.config.0));
            rows.push(vec![node, esc(&runs.build), grouped(runs.entry), binary, config]);
        }
    }
    if !rows.is_empty() {
        out.push_str("<h3>Node software</h3>\n");
        let head = ["node", "version", "since entry", "program", "configuration"];
        out.push_str(&table("basis", &head, rows));
        out.push_str("<p><b>Declared</b>: SHA-256 of each node's program and configuration file, as reported at startup.</p>\n");
    }
}

fn hash(bytes: [u8; 32]) -> String {
    format!("<code>{}</code>", hex::encode(bytes))
}

fn basis(r: &Report, bundle: Option<&str>, out: &mut String) {
    out.push_str("<section>\n<h2>Sources</h2>\n");
    let rows = r.logs.iter().map(|(custodian, log)| {
        let mut range = log.entries.map_or("none".into(), |(a, b)| format!("{a} to {b}"));
        if log.from > 0 {
            let _ = write!(range, "; entries before {} were pruned", log.from);
        }
        let by = if log.cosigned.is_empty() { "nobody".into() } else { log.cosigned.join(", ") };
        vec![custodian.to_string(), grouped(log.size), range, esc(&by), hash(log.root.0)]
    });
    out.push_str(&table("basis", &["log", "entries", "in period", "cosigned by", "root"], rows));
    running(r, out);
    let _ = writeln!(out, "<p>Deployment <code>{}</code>.", r.deployment);
    if let Some(id) = bundle {
        let _ = writeln!(out, " Computed from the bundle <code>{id}</code>.");
    }
    out.push_str("Anyone with the bundle and the JSON report can check it with <code>quorate audit report verify</code>.</p>\n<p>A log shows only recorded releases. Unrecorded ones are detected through the home's receipts, as far as the home keeps them.</p>\n</section>\n");
}
