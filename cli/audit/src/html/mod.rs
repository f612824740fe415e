//! Renders the transparency report as one self-contained HTML page.
//!
//! Its content security policy forbids scripts and external resources. Untrusted text is escaped.

mod charts;
mod markup;
mod summary;
mod verify;

pub use summary::{country_of, operator, service};
pub use verify::{PageInputs, SignedStatement, difference};

use super::text::{self, AUTHORSHIP};
use charts::{REASONS, Tree};
use markup::{date, esc, grouped, moment, prose, table};
use quorate_review::{
    Claim, DAY_MS, Decision, Figure, FreezeSpan, HomeChange, Report, RevisionView, Topic, short,
};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::iter::once;

const STYLE: &str = include_str!("page.css");
/// Further findings appear only in the JSON report.
const FINDINGS_MAX: usize = 200;
/// Further decisions and events appear only in the JSON report.
const ROWS_MAX: usize = 500;
const NONE: &str = "<p class=\"none\">The logs show none in this period.</p>\n";
/// More custodians in one table would not fit on a printed page.
const COLUMNS_MAX: usize = 5;
const UNKNOWN: &str = "not known";

const TERMS: [(&str, &str); 11] = [
    ("Finding", "A broken rule, or an event that somebody has to explain."),
    ("Acknowledged", "A named person has explained a finding. It stays in the report."),
    ("Proven", "Anyone can compute it again from the signed logs."),
    ("Attested", "A party signed it and is responsible for it. Nobody else can check it."),
    ("Declared", "A party reported it."),
    (
        "Home",
        "An operator's servers in one country, which store encrypted messages. Each chat is at one home.",
    ),
    ("Share", "One custodian's part of a key. One share alone opens nothing."),
    ("Officer", "A person who decides for a custodian. A decision needs at least two."),
    (
        "Charter, policy",
        "The charter lists the companies. Its policy says which custodians together can open a chat.",
    ),
    ("Freeze", "A custodian stops releasing shares, for example after a break-in."),
    ("Legal hold", "A custodian keeps the keys of a chat although users delete its messages."),
];

fn claim(claim: Claim) -> String {
    format!("<span class=\"claim {claim}\">{claim}</span>")
}

/// Renders the page. `bundle` is the hash of the bundle that the report was computed from.
///
/// The result depends only on the arguments, so a page is verified by rendering it again.
pub fn render(r: &Report, bundle: Option<&str>, signed: Option<SignedStatement>) -> String {
    let inputs = PageInputs { period: r.period, signed };
    let title = format!("{}: transparency report, {}", service(r), summary::period(r.period));
    // CSS has its own escapes, and the service's name is untrusted.
    let footer: String = title.chars().map(|c| format!("\\{:x} ", u32::from(c))).collect();
    let (meta, title) = (inputs.element(), esc(&title));
    let mut out = format!(
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width, initial-scale=1">
{meta}
<title>{title}</title>
<style>{STYLE}@page{{@bottom-left{{content:"{footer}"}}}}</style>
</head>
<body>
"#
    );
    summary::write(r, inputs.signed.as_ref(), &mut out);
    out.push_str("<main>\n");
    for section in [
        findings,
        authorities,
        access,
        protection,
        custodians,
        revisions,
        decisions,
        home,
        checklist,
    ] {
        section(r, &mut out);
    }
    shares(r, &mut out);
    basis(r, &mut out);
    terms(&mut out);
    signature(bundle, inputs.signed.as_ref(), &mut out);
    out.push_str("</main>\n</body>\n</html>\n");
    out
}

fn total(f: &Figure) -> String {
    match f.all {
        None => UNKNOWN.into(),
        Some(n) if f.is_lower_bound => format!("<small>at&nbsp;least</small>&nbsp;{}", grouped(n)),
        Some(n) => grouped(n),
    }
}

fn label(f: &Figure) -> String {
    match f.what.strip_prefix("… ") {
        Some(part) => format!("<span class=\"part\">{}</span>", esc(part)),
        None => esc(&f.what),
    }
}

fn figures(r: &Report, topic: Topic) -> String {
    let own = r.figures.iter().filter(|f| f.topic == topic);
    let rows = own.map(|f| vec![label(f), total(f), claim(f.claim)]);
    table("figures", &["in the period", "number", "evidence"], rows)
}

fn authorities(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Demands of courts and authorities</h2>\n<p>Content can be disclosed only with keys, and a custodian releases its share only after its officers have approved the order. An order that went to several custodians counts once.</p>\n");
    out.push_str(&figures(r, Topic::Authorities));
    orders(r, out);
    let content = r.disclosed.iter().flatten();
    let content =
        Vec::from_iter(content.map(|(kind, v)| format!("{} ({})", esc(kind), grouped(v.records))));
    if !content.is_empty() {
        let _ = writeln!(out, "<p>Content handed over: {}.</p>", content.join(", "));
    }
    let metadata = r.metadata.iter().flat_map(|m| &m.by_category);
    let metadata =
        Vec::from_iter(metadata.map(|(kind, n)| format!("{} ({})", esc(kind), grouped(*n))));
    if !metadata.is_empty() {
        let _ =
            writeln!(out, "<p>Disclosures of metadata by category: {}.</p>", metadata.join(", "));
    }
    let _ = writeln!(out, "<p>{}</p>", esc(AUTHORSHIP));
    out.push_str("<p>Metadata needs no keys. The operator records its disclosures in a register that the custodians witness, so it cannot remove an entry. A disclosure counts in the period in which they recorded it. Only the operator knows whether the register is complete.</p>\n</section>\n");
}

fn orders(r: &Report, out: &mut String) {
    if r.orders.is_empty() {
        return;
    }
    let count = |n: Option<u64>| n.map_or(UNKNOWN.into(), grouped);
    let rows = r.orders.iter().map(|group| {
        let country = group.country.as_deref().map_or("country not stated", markup::country);
        let kind = group.basis_kind.map_or("basis not stated".into(), |kind| kind.to_string());
        vec![
            format!("{}, {}", esc(country), kind.replace('-', " ")),
            grouped(group.received),
            count(group.accounts),
            count(group.chats),
            grouped(group.approved),
            grouped(group.executed),
        ]
    });
    let header = [
        "issuing country, legal basis",
        "received",
        "accounts named",
        "chats named",
        "approved",
        "with released shares",
    ];
    out.push_str(&table("orders", &header, rows));
    out.push_str("<p>Country and legal basis are as each order states them. An account that several orders name counts for each. An order that names a chat covers all its members.</p>\n");
}

fn access(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Why chats were opened</h2>\n<p>The operator must ask the custodians whenever it needs the keys of a chat, and may then keep them for ten minutes. So these are requests, not messages read. A request counts as granted if at least one custodian released a share. The tests of this audit are not included.</p>\n");
    out.push_str(&figures(r, Topic::Access));
    out.push_str(&charts::releases(r));
    by_time(r, out);
    out.push_str("</section>\n");
}

fn protection(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Deletions, losses, freezes and recoveries</h2>\n");
    out.push_str(&figures(r, Topic::Protection));
    freezes(r, out);
    out.push_str("</section>\n");
    out.push_str("<section>\n<h2>Accounts, devices and members</h2>\n<p>An identity authority is a company that confirms who owns an account. It can revoke a device without the owner, but cannot add one alone. Each number is the highest of any custodian.</p>\n");
    out.push_str(&figures(r, Topic::Identity));
    out.push_str("</section>\n");
}

fn decisions(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Decisions at the custodians</h2>\n");
    if r.decisions.is_empty() {
        return out.extend([NONE, "</section>\n"]);
    }
    out.push_str("<p>What officers and operators decided in the period. Their reasons are in the logs, because they can name a user.</p>\n");
    let row = |d: &Decision| {
        let mut same: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for (custodian, people) in &d.by {
            same.entry(people).or_default().push(custodian.as_str());
        }
        let by = same.iter().map(|(people, custodians)| match people.is_empty() {
            true => custodians.join(", "),
            false => format!("{} at {}", esc(&people.join(", ")), custodians.join(", ")),
        });
        vec![date(d.time_ms), esc(&d.what).replace("; ", ";<br>"), Vec::from_iter(by).join("<br>")]
    };
    let rows = r.decisions.iter().take(ROWS_MAX).map(row);
    out.push_str(&table("words dated decisions", &["date", "decision", "decided by"], rows));
    out.push_str(&omitted(r.decisions.len()));
    out.push_str("</section>\n");
}

fn revisions(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Changes of custodians</h2>\n");
    let row = |revision: &RevisionView| {
        let RevisionView { joined, lost, removed, .. } = revision;
        let mut lines = Vec::new();
        for (ids, event) in
            [(joined, "joined"), (lost, "was declared lost"), (removed, "was removed")]
        {
            lines.extend(ids.iter().map(|id| match r.custodians.get(id) {
                Some(tenure) => format!("{} ({id}) {event}", esc(&tenure.entity)),
                None => format!("{id} {event}"),
            }));
        }
        let change =
            if lines.is_empty() { "the same companies".into() } else { lines.join("<br>") };
        vec![date(revision.time_ms), revision.number.to_string(), change, esc(&revision.policy)]
    };
    let header = ["date", "charter", "change", "opening a chat then needs"];
    out.push_str(&match r.revisions.is_empty() {
        true => NONE.into(),
        false => table("words dated", &header, r.revisions.iter().map(row)),
    });
    for (tenure, unknown) in summary::unknown_ends(r) {
        let _ = writeln!(out, "<p><b>{}:</b> {}.</p>", esc(&tenure.entity), esc(unknown));
    }
    out.push_str("</section>\n");
}

fn home(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Events at the operator</h2>\n<p>Restores, gaps in backups, and credentials of programs that write for users. They come from the register that the operator signs and the custodians witness.</p>\n");
    for (id, home) in &r.homes {
        if r.homes.len() > 1 {
            let _ = writeln!(out, "<h3>{}</h3>", esc(&operator(id.as_str(), home)));
            if let Some((metadata, takedowns)) = home.metadata.as_ref().zip(home.takedowns) {
                let (disclosures, takedowns) = (grouped(metadata.disclosures), grouped(takedowns));
                let _ = writeln!(
                    out,
                    "<p>Disclosures of metadata: {disclosures}. Public chats taken down: {takedowns}.</p>"
                );
            }
        }
        match home.events.as_deref() {
            None => out.push_str("<p>Not known: the audit has no journal of the operator.</p>\n"),
            Some([]) => {
                out.push_str("<p class=\"none\">The register shows none in this period.</p>\n");
            }
            Some(events) => {
                let row =
                    |e: &HomeChange| vec![date(e.time_ms), format!("The home {}.", esc(&e.what))];
                let rows = events.iter().take(ROWS_MAX).map(row);
                out.push_str(&table("words dated", &["date", "event"], rows));
                out.push_str(&omitted(events.len()));
            }
        }
    }
    out.push_str("</section>\n");
}

fn omitted(rows: usize) -> String {
    match rows.saturating_sub(ROWS_MAX) {
        0 => String::new(),
        more => format!("<p>The JSON report has {more} more.</p>\n"),
    }
}

fn terms(out: &mut String) {
    out.push_str("<section>\n<h2>Terms</h2>\n<dl>\n");
    out.extend(TERMS.map(|(term, meaning)| format!("<dt>{term}</dt><dd>{}</dd>\n", esc(meaning))));
    out.push_str("</dl>\n</section>\n");
}

fn freezes(r: &Report, out: &mut String) {
    if r.unavailable.is_empty() {
        return;
    }
    out.push_str("<h3>Freezes</h3>\n<p>Chats become unreadable once enough custodians have frozen. The operator then drops the keys in its memory within a second, or within 31 seconds if it is disconnected. Times are from the custodians' own clocks.</p>\n");
    let row = |span: &FreezeSpan| {
        let delay = span
            .unavailable_ms
            .map(|at| at.saturating_sub(span.from_ms) as f64 / 1000.0)
            .map_or("stayed readable".into(), |s| format!("{s:.1} s"));
        let until = span.to_ms.map_or("still frozen".into(), moment);
        vec![
            moment(span.from_ms),
            if span.everything { "all chats" } else { "one chat" }.into(),
            delay,
            until,
            quorate_review::names(&span.by),
        ]
    };
    let header = ["first freeze", "scope", "unreadable after", "until", "frozen by"];
    out.push_str(&table("words dated", &header, r.unavailable.iter().map(row)));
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
    let rows = bars.iter().filter(|(_, bar)| !bar.is_empty()).map(|(day, bar)| {
        let counts = used.clone().map(|(key, _)| grouped(bar.get(*key).copied().unwrap_or(0)));
        once(date(day * DAY_MS)).chain(counts).collect()
    });
    out.push_str(&collapsed(&table("times", &header, rows)));
}

fn shares(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Figures of each custodian</h2>\n<p>These count shares, so one request appears several times. They include the tests of this audit.</p>\n");
    let own = || r.figures.iter().filter(|f| f.topic == Topic::Shares);
    out.push_str(&figures(r, Topic::Shares));
    let read = Vec::from_iter(r.logs.iter().filter(|(_, l)| l.read).map(|(c, _)| c));
    for custodians in read.chunks(COLUMNS_MAX) {
        let header = Vec::from_iter(once("at").chain(custodians.iter().map(|c| c.as_str())));
        let rows = own().map(|f| {
            let each =
                custodians.iter().map(|c| f.each.get(*c).map_or("–".into(), |n| grouped(*n)));
            once(label(f)).chain(each).collect()
        });
        out.push_str(&table("shares", &header, rows));
    }
    out.push_str("</section>\n");
}

fn custodians(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Who can open a chat</h2>\n");
    for policy in r.policies.iter().filter(|p| p.in_use) {
        let homes = Vec::from_iter(policy.used_by.iter().map(|home| home.as_str())).join(", ");
        let at = if r.homes.len() > 1 { format!(" at {homes}") } else { String::new() };
        let _ = writeln!(
            out,
            "<p>At the time of the audit, opening a chat{at} needed the shares of {}.</p>",
            esc(&policy.words)
        );
        out.push_str(&Tree::draw(&policy.structure, r));
    }
    if r.policies.is_empty() {
        out.push_str("<p class=\"none\">The operator did not report its policies.</p>");
    }
    out.push_str("\n<h3>Fault tolerance</h3>\n<p>How many custodians may be lost before messages become unreadable for good. Keys of the last minutes are not counted.</p>\n");
    out.push_str(&charts::margins(&r.margins));
    out.push_str("</section>\n");
}

/// Adds the company's name to the subject of a finding.
fn subject(r: &Report, whom: &str) -> String {
    let custodian = r.custodians.iter().find(|(id, _)| id.as_str() == whom);
    let home = r.homes.iter().find(|(id, _)| id.as_str() == whom);
    let operator = home.and_then(|(_, home)| home.operator.as_ref());
    match custodian.map(|(_, tenure)| &tenure.entity).or(operator.map(|company| &company.entity)) {
        Some(entity) => format!("{entity} ({whom})"),
        None => whom.to_owned(),
    }
}

fn findings(r: &Report, out: &mut String) {
    out.push_str("<section>\n<h2>Findings</h2>\n");
    if r.findings.is_empty() {
        out.push_str("<p class=\"none\">None.</p>\n");
    }
    let (open, rest): (Vec<_>, Vec<_>) = r.findings.iter().partition(|f| f.is_open());
    for f in open.iter().chain(&rest).take(FINDINGS_MAX) {
        let at = text::entries(f);
        let severity = f.severity.to_string().to_lowercase();
        let (state, answer) = match &f.acknowledged {
            Some(answer) => ("acknowledged ", format!("This was {answer}.")),
            None => ("", format!("To do: {}.", f.next)),
        };
        let _ = writeln!(
            out,
            "<article class=\"{state}{severity}\"><h3>{state}{severity}: {}{at}</h3><p>{} {}</p><p>{}</p><p class=\"code\">{}, id {}</p></article>",
            esc(&subject(r, &f.whom)),
            prose(&f.what),
            claim(f.claim),
            prose(&answer),
            f.code,
            esc(&f.id)
        );
    }
    if r.findings.len() > FINDINGS_MAX {
        let _ = writeln!(out, "<p>And {} more.</p>", r.findings.len() - FINDINGS_MAX);
    }
    if !r.inconclusive.is_empty() {
        out.push_str("<h3>What could not be checked</h3>\n<ul class=\"gaps\">\n");
        for u in &r.inconclusive {
            let _ = writeln!(
                out,
                "<li><b>{}:</b> {}. To do: {}.</li>",
                esc(u.check.title()),
                prose(&text::cause(u)),
                prose(&u.next)
            );
        }
        out.push_str("</ul>\n");
    }
    out.push_str("</section>\n");
}

fn checklist(r: &Report, out: &mut String) {
    let rows =
        r.checklist.iter().map(|c| vec![esc(c.check.title()), c.state.to_string(), esc(&c.detail)]);
    let table = table("words checks", &["check", "state", "detail"], rows);
    let _ = writeln!(
        out,
        "<section>\n<h2>What was checked</h2>\n{table}<h3>The tests of this audit</h3>\n<p>The auditor opens test chats of its own, to see that the custodians still have their shares, and that too few of them open nothing.</p>"
    );
    for (id, drill) in r.homes.iter().filter_map(|(id, home)| Some((id, home.drill.as_ref()?))) {
        let (at, result) = (moment(drill.made_ms), text::drill(drill));
        let _ = writeln!(out, "<p>In the last drill of home {id}, at {at}, {result}.</p>");
    }
    out.push_str(&figures(r, Topic::Tests));
    out.push_str("</section>\n");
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
    for (id, home) in &r.homes {
        for (node, runs) in &home.software {
            let (since, binary) = (date(runs.since_ms), hash(runs.binary.0));
            rows.push(vec![format!("{id} {node}"), esc(&runs.build), since, binary, "–".into()]);
        }
    }
    for (custodian, log) in &r.logs {
        for (node, runs) in &log.running {
            let node = format!("{custodian} {node}");
            let (binary, config) = (hash(runs.binary.0), hash(runs.config.0));
            rows.push(vec![node, esc(&runs.build), date(runs.since_ms), binary, config]);
        }
    }
    if !rows.is_empty() {
        out.push_str("<h3>Node software</h3>\n");
        let header = ["node", "version", "since", "program", "configuration"];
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
            log.expired_ms
                .map(|ms| format!("; who requested keys up to {} has expired", moment(ms))),
        );
        let by: Vec<_> = log.cosigned.iter().filter_map(|key| key.rsplit('/').next()).collect();
        let by = match r.custodians.get(custodian).and_then(|tenure| tenure.end.as_ref()) {
            Some(end) if end.size == log.size => quorate_review::names(&end.cosigned_by),
            _ => by.join(", "),
        };
        let by = if by.is_empty() { "nobody".into() } else { by };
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
        "<p>Deployment <code>{}</code>. Rule for each log: {}. The JSON report has the full ids and hashes.</p>",
        short(&r.deployment),
        esc(&r.rule)
    );
    out.push_str("<p>A log shows only recorded releases. Unrecorded ones are detected through the home's receipts, as far as the home keeps them.</p>\n</section>\n");
}
