//! Page 1 of the report: whom it is about, who vouches for it, and its result.

use super::markup::{country, date, esc, moment, table};
use super::{SignedStatement, UNKNOWN, total};
use quorate_authz::unlock::key_file_notice;
use quorate_review::{
    Company, DAY_MS, Finding, HomeReport, Period, Report, Severity, Tenure, TenureState, Verdict,
    counted,
};
use std::fmt::Write as _;

/// Names the service, or else its operator's service.
pub fn service(r: &Report) -> String {
    let oldest = r.homes.values().min_by_key(|home| home.since_ms.unwrap_or(u64::MAX));
    match (&r.service, oldest.and_then(|home| home.operator.as_ref())) {
        (Some(name), _) => name.clone(),
        (None, Some(operator)) => format!("Chat service of {}", operator.entity),
        (None, None) => "Unknown service".into(),
    }
}

/// Names a home's operator and country, and says if the home has been removed.
pub fn operator(name: &str, home: &HomeReport) -> String {
    let company =
        home.operator.as_ref().map_or("Not known: its descriptor is missing".into(), company);
    let removed = home.until_ms.map(|ms| format!(", removed on {}", date(ms))).unwrap_or_default();
    format!("{company} (home {name}{removed})")
}

fn company(company: &Company) -> String {
    format!("{}, {}", company.entity, country(&company.jurisdiction))
}

pub(super) fn period(Period { from_ms, to_ms }: Period) -> String {
    match from_ms.is_multiple_of(DAY_MS) && to_ms.is_multiple_of(DAY_MS) {
        true => format!("{} to {} (UTC)", date(from_ms), date(to_ms.saturating_sub(1))),
        false => format!(
            "{} to {}",
            quorate_terminal::output::time(from_ms),
            quorate_terminal::output::time(to_ms)
        ),
    }
}

pub(super) fn write(r: &Report, signed: Option<&SignedStatement>, out: &mut String) {
    let auditor = match signed.map(|s| &s.name) {
        Some(Some(name)) => {
            format!("{}, admitted by the custodians, signed the evidence", esc(name))
        }
        Some(None) => "Not confirmed: the logs do not show the signer as an auditor".into(),
        None => "None: no auditor has signed this report".into(),
    };
    let operators =
        Vec::from_iter(r.homes.iter().map(|(id, home)| esc(&operator(id.as_str(), home))));
    let term = if operators.len() > 1 { "Operators" } else { "Operator" };
    let _ = writeln!(
        out,
        "<header>\n<h1>Transparency report</h1>\n<dl class=\"facts\">\n\
         <dt>Service</dt><dd><b>{}</b></dd>\n<dt>{term}</dt><dd>{}</dd>\n\
         <dt>Period</dt><dd>{}</dd>\n<dt>Auditor</dt><dd>{auditor}</dd>\n\
         <dt>Audited at</dt><dd>{} ({})</dd>\n</dl>",
        esc(&service(r)),
        if operators.is_empty() { UNKNOWN.into() } else { operators.join("<br>") },
        period(r.period),
        moment(r.date.ms),
        r.date.claim
    );
    verdict(r, out);
    out.push_str("<p><b>The operator can read a chat while it is in use.</b> Its servers then have the key, for up to ten minutes at a time. They always see who writes to whom, and when. No audit shows what the operator does with that.</p>\n");
    out.push_str("<h2>Disclosed or frozen</h2>\n");
    highlights(r, &DEMANDS, out);
    out.push_str("<h2>Lost, destroyed or withheld</h2>\n");
    highlights(r, &LOSSES, out);
    out.push_str("<h2>Custodians</h2>\n<p>The operator stores all messages encrypted. Their keys are split among the companies below. To open a chat, several of them must release their share, and each records that in a signed log. This report is computed from those logs.</p>\n");
    let rows = r.custodians.iter().map(|(id, tenure)| {
        vec![esc(&tenure.entity), esc(country_of(tenure)), id.to_string(), role(tenure, r.period)]
    });
    out.push_str(&table("words", &["company", "country", "short name", "role"], rows));
    out.push_str("<p class=\"none\">Each company signed its own name and country. The audit compares the keys of their officers, not the people.");
    out.extend(key_file_notice(&r.key_files).map(|text| format!(" <b>Note: {}.</b>", esc(&text))));
    out.push_str("</p>\n</header>\n");
}

pub fn country_of(tenure: &Tenure) -> &str {
    tenure.jurisdiction.as_deref().map_or(UNKNOWN, country)
}

/// Says what a custodian is at the time of the audit, and when it joined if that is in the period.
fn role(tenure: &Tenure, period: Period) -> String {
    let state = match tenure.state {
        TenureState::Serving => "holds shares",
        TenureState::Spare => "in reserve",
        TenureState::Replaced => "replaced",
        TenureState::Left => "left",
        TenureState::Removed => "removed",
        TenureState::Lost => "declared lost",
        TenureState::Unlisted => "unknown, because this audit has read no charter that lists it",
    };
    let mut out = state.to_owned();
    let day = |ms| format!("<time>{}</time>", date(ms));
    out.extend(tenure.until_ms.map(|ms| format!(" on {}", day(ms))));
    out.extend(
        tenure.since_ms.filter(|ms| period.has(*ms)).map(|ms| format!("; joined {}", day(ms))),
    );
    out
}

/// Lists the former custodians whose last actions the audit does not know, and why.
pub(super) fn unknown_ends(r: &Report) -> impl Iterator<Item = (&Tenure, &String)> {
    r.custodians
        .values()
        .filter_map(|tenure| Some((tenure, tenure.end.as_ref()?.unknown.as_ref()?)))
}

fn verdict(r: &Report, out: &mut String) {
    let is_breach = |f: &&Finding| f.severity == Severity::Breach;
    let breaches = || r.findings.iter().filter(is_breach);
    let acknowledged = r.findings.iter().filter(|f| f.acknowledged.is_some()).count();
    let verdict = Verdict::new(&r.checklist, &r.findings, r.open_findings);
    let unknown = unknown_ends(r).count();
    let mut text = verdict.count();
    if r.open_findings > 0 || acknowledged > 0 {
        let broken = counted(breaches().count(), "broken rule");
        let _ = write!(text, " Findings: {} open, {acknowledged} acknowledged", r.open_findings);
        text += &if breaches().next().is_some() {
            format!(", including {broken}.")
        } else {
            ".".into()
        };
    }
    if unknown > 0 {
        let former = counted(unknown, "former custodian");
        let _ = write!(text, " The audit does not know everything that {former} did.");
    }
    if r.complete_ms < r.period.to_ms {
        let _ = write!(text, " Events after {} may be missing.", moment(r.complete_ms));
    }
    let class = match (r.open_findings, verdict.not_possible.len()) {
        _ if breaches().any(Finding::is_open) => "bad",
        (0, 0) if breaches().next().is_none() && unknown == 0 => "good",
        _ => "open",
    };
    let rest = String::from_iter(verdict.exceptions().iter().map(|s| format!("<br>{}", esc(s))));
    let _ = writeln!(out, "<p class=\"verdict {class}\"><strong>{text}</strong>{rest}</p>");
}

/// A figure's name, its noun in the singular and the plural, and the rest of its label.
type Highlight = (&'static str, &'static str, &'static str, &'static str);

const DEMANDS: [Highlight; 6] = [
    ("orders_received", "order", "orders", "to disclose content received"),
    ("orders_executed", "order", "orders", "for which custodians released shares"),
    ("chats_disclosed", "chat", "chats", "opened under orders"),
    ("records_disclosed", "record", "records", "handed over, counting chat titles"),
    ("metadata_disclosures", "disclosure", "disclosures", "of who wrote when"),
    ("freeze_periods", "freeze", "freezes", "of access by custodians"),
];

const LOSSES: [Highlight; 6] = [
    ("keys_lost", "key", "keys", "lost so far, leaving messages unreadable"),
    ("keys_shredded", "key", "keys", "of which a custodian chose to destroy its share"),
    ("restores", "restore", "restores", "of older data, losing newer messages"),
    ("rollbacks", "finding", "findings", "of other data that servers lost"),
    ("results_incomplete", "answer", "answers", "to orders that may lack content"),
    ("fields_withheld", "finding", "findings", "of log details withheld or erased"),
];

fn highlights(r: &Report, asked: &[Highlight], out: &mut String) {
    out.push_str("<ul class=\"highlights\">\n");
    for &(name, one, many, what) in asked {
        let Some(figure) = r.figures.iter().find(|f| f.name == name) else { continue };
        let noun = if figure.all == Some(1) { one } else { many };
        let _ = writeln!(out, "<li><b>{}</b> {noun} {what}</li>", total(figure));
    }
    out.push_str("</ul>\n");
}
