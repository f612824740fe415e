//! Renders the transparency report as one self-contained HTML page.
//!
//! Its content security policy forbids scripts and external resources. Untrusted text is escaped.

mod charts;
mod markup;
mod verify;

pub use verify::{PageInputs, SignedStatement, difference};

use crate::output::time;
use charts::{REASONS, Tree};
use markup::{date, esc, grouped, table};
use quorate_review::{
    CheckState, Claim, Code, DAY_MS, Figure, Finding, FreezeSpan, Period, Report, Severity,
    counted, short,
};
use std::fmt::Write as _;
use std::iter::once;

const STYLE: &str = include_str!("page.css");
/// Further findings appear only in the JSON report.
const FINDINGS_MAX: usize = 200;

const EVIDENCE: &str = "<p class=\"none\"><b>Proven</b>: anyone can recompute it from signed logs. <b>Attested</b>: an accountable party signed it. <b>Declared</b>: a party reported it.</p>\n";
const UNKNOWN: &str = "not known";

fn claim(claim: Claim) -> String {
    format!("<span class=\"claim {claim}\">{claim}</span>")
}

/// Renders the page. `bundle` is the hash of the bundle that the report was computed from.
///
/// The result depends only on the arguments, so a page is verified by rendering it again.
pub fn render(r: &Report, bundle: Option<&str>, signed: Option<SignedStatement>) -> String {
    let Period { from_ms, to_ms } = r.period;
    let period = match from_ms.is_multiple_of(DAY_MS) && to_ms.is_multiple_of(DAY_MS) {
        true => format!("{} to {} (UTC)", date(from_ms), date(to_ms.saturating_sub(1))),
        false => format!("{} to {}", time(from_ms), time(to_ms)),
    };
    let inputs = PageInputs { period: r.period, signed };
    let (meta, as_of, proof) = (inputs.element(), time(r.date.ms), r.date.claim);
    let mut out = format!(
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width, initial-scale=1">
{meta}
<title>Transparency report, {period}</title>
<style>{STYLE}@page{{@bottom-left{{content:"Transparency report, {period}"}}}}</style>
</head>
<body>
<header>
<h1>Transparency report</h1>
<p>{period}</p>
<p>The keys of this service's chats are split into shares, which independent custodians hold. This report shows how the custodians used them, computed from their logs as of {as_of} ({proof}).</p>
</header>
<main>
"#
    );
    verdict(r, &mut out);
    highlights(r, &mut out);
    out.push_str(EVIDENCE);
    findings(r, &mut out);
    out.push_str("<section>\n<h2>Keys released over time</h2>\n");
    out.push_str(&charts::releases(r));
    by_time(r, &mut out);
    out.push_str("</section>\n");
    disclosed(r, &mut out);
    figures(r, &mut out);
    custodians(r, &mut out);
    freezes(r, &mut out);
    checklist(r, &mut out);
    basis(r, &mut out);
    signature(bundle, inputs.signed.as_ref(), &mut out);
    out.push_str("</main>\n</body>\n</html>\n");
    out
}

fn verdict(r: &Report, out: &mut String) {
    let is_breach = |f: &&Finding| f.severity == Severity::Breach;
    let breaches = || r.findings.iter().filter(is_breach);
    let acknowledged = r.findings.iter().filter(|f| f.acknowledged.is_some()).count();
    let impossible = r.checklist.iter().filter(|c| c.state == CheckState::NotPossible).count();
    let mut text = match impossible {
        0 if r.open_findings == 0 && acknowledged == 0 => {
            "Everything was checked, and nothing is wrong.".into()
        }
        0 => "Everything was checked.".into(),
        n => format!("{n} of {} checks could not be made.", r.checklist.len()),
    };
    if r.open_findings > 0 || acknowledged > 0 {
        let broken = counted(breaches().count(), "broken rule");
        let _ = write!(text, " Findings: {} open, {acknowledged} acknowledged", r.open_findings);
        text += &if breaches().next().is_some() {
            format!(", including {broken}.")
        } else {
            ".".into()
        };
    }
    if r.date.ms < r.period.to_ms {
        let _ = write!(text, " The period is covered only until {}.", time(r.date.ms));
    }
    let class = match (r.open_findings, impossible) {
        _ if breaches().any(Finding::is_open) => "bad",
        (0, 0) if breaches().next().is_none() => "good",
        _ => "open",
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

/// Formats a figure's total, which is only a lower bound if a log was not read completely, or lost entries.
fn total(r: &Report, f: &Figure) -> String {
    let lost = r.findings.iter().any(|f| f.code == Code::LogRolledBack);
    let partly = !f.each.is_empty() && (lost || r.logs.values().any(|l| !l.read || l.from > 0));
    match f.all {
        None => UNKNOWN.into(),
        Some(n) if partly => format!("<small>at&nbsp;least</small>&nbsp;{}", grouped(n)),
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
        return out.push_str(
            "<p class=\"none\">The logs show no freeze in this period.</p>\n</section>\n",
        );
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
    let header = ["first freeze", "scope", "effective after", "until", "frozen by"];
    out.push_str(&charts::freezes(&r.unavailable));
    out.push_str(&collapsed(&table("freezes", &header, r.unavailable.iter().map(row))));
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
    let header: Vec<_> = once("from").chain(used.clone().map(|(_, name)| *name)).collect();
    let rows = bars.iter().map(|(day, bar)| {
        let counts = used.clone().map(|(key, _)| grouped(bar.get(*key).copied().unwrap_or(0)));
        once(date(day * DAY_MS)).chain(counts).collect()
    });
    out.push_str(&collapsed(&table("times", &header, rows)));
}

fn figures(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>All figures</h2>\n");
    let read = r.logs.iter().filter(|(_, l)| l.read).map(|(c, _)| c);
    let mut header = vec!["figure", "total"];
    header.extend(read.clone().map(|c| c.as_str()).chain(["evidence"]));
    let rows = r.figures.iter().map(|f| {
        let each = read.clone().map(|c| f.each.get(c).map_or("–".into(), |n| grouped(*n)));
        [esc(&f.what), total(r, f)].into_iter().chain(each).chain([claim(f.claim)]).collect()
    });
    out.push_str(&table("figures", &header, rows));
    out.push_str(
        "<p>An order submitted to several custodians counts once in the total.</p>\n</section>\n",
    );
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
    let (open, rest): (Vec<_>, Vec<_>) = r.findings.iter().partition(|f| f.is_open());
    for f in open.iter().chain(&rest).take(FINDINGS_MAX) {
        let at = super::text::entries(f);
        let severity = f.severity.to_string().to_lowercase();
        let (state, answer) = match &f.acknowledged {
            Some(answer) => ("acknowledged ", format!("This was {answer}.")),
            None => ("", format!("To do: {}.", f.next)),
        };
        let _ = writeln!(
            out,
            "<article class=\"{state}{severity}\"><h3>{state}{severity}: {}{at}</h3><p>{} {}</p><p>{}</p><p class=\"code\">{}, id {}</p></article>",
            esc(&f.whom),
            esc(&f.what),
            claim(f.claim),
            esc(&answer),
            f.code,
            esc(&f.id)
        );
    }
    if r.findings.len() > FINDINGS_MAX {
        let _ = writeln!(out, "<p>And {} more.</p>", r.findings.len() - FINDINGS_MAX);
    }
    if !r.inconclusive.is_empty() {
        out.push_str("<h3>Could not tell</h3>\n<ul>\n");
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

fn checklist(r: &Report, out: &mut String) {
    let rows =
        r.checklist.iter().map(|c| vec![esc(c.check.title()), c.state.to_string(), esc(&c.detail)]);
    let table = table("checks", &["check", "state", "detail"], rows);
    let _ = writeln!(
        out,
        "<section>\n<h2>What was checked</h2>\n{table}<p>Rule: {}.</p>\n</section>",
        esc(&r.rule)
    );
}

fn signature(bundle: Option<&str>, signed: Option<&SignedStatement>, out: &mut String) {
    out.push_str("<section>\n<h2>Signature and verification</h2>\n");
    let _ = match signed {
        Some(signed) => writeln!(
            out,
            "<p>The evidence and its conclusion were signed by <b>{}</b>, with the public key<br><code>{}</code></p>",
            esc(&signed.signer()),
            signed.key
        ),
        None => writeln!(out, "<p>This page has no auditor's signature.</p>"),
    };
    out.extend(
        bundle.map(|id| format!("<p>The evidence is the bundle<br><code>{id}</code></p>\n")),
    );
    out.push_str("<p>To check every word and figure of this page, run this command on the HTML file:<br><code>quorate audit report verify FILE --bundle BUNDLE</code></p>\n</section>\n");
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
        let header = ["node", "version", "since entry", "program", "configuration"];
        out.push_str(&table("basis", &header, rows));
        out.push_str("<p><b>Declared</b>: SHA-256 of each node's program and configuration file, as reported at startup.</p>\n");
    }
}

fn hash(bytes: [u8; 32]) -> String {
    format!("<code>{}</code>", short(&hex::encode(bytes)))
}

fn basis(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Sources</h2>\n");
    let rows = r.logs.iter().map(|(custodian, log)| {
        let mut range = log.entries.map_or("none".into(), |(a, b)| format!("{a} to {b}"));
        if log.from > 0 {
            let _ = write!(range, "; entries before {} were pruned", log.from);
        }
        range.extend(
            log.expired_ms.map(|ms| format!("; who requested keys up to {} has expired", time(ms))),
        );
        let by: Vec<_> = log.cosigned.iter().filter_map(|key| key.rsplit('/').next()).collect();
        let by = if by.is_empty() { "nobody".into() } else { by.join(", ") };
        vec![custodian.to_string(), grouped(log.size), range, esc(&by), hash(log.root.0)]
    });
    out.push_str(&table(
        "basis",
        &["log", "entries", "in period", "cosigned by", "root hash"],
        rows,
    ));
    running(r, out);
    let _ = writeln!(
        out,
        "<p>Deployment <code>{}</code>. The JSON report has the full ids and hashes.</p>",
        short(&r.deployment)
    );
    out.push_str("<p>A log shows only recorded releases. Unrecorded ones are detected through the home's receipts, as far as the home keeps them.</p>\n</section>\n");
}
