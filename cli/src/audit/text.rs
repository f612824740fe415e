//! Formats audit results for a terminal.

use super::case::Case;
use crate::output::time;
use quorate_review::{
    Audit, Change, CheckState, Claim, DrillView, Finding, FindingState, Inconclusive,
    ToleranceCount, TrackedFinding, span,
};

/// Findings printed per code and subject. `--json` has them all.
const SHOWN_MAX: usize = 5;
/// An older audit says how old it is.
const AGE_SHOWN_MS: u64 = 60 * 60 * 1000;

pub(super) fn entries(f: &Finding) -> String {
    let entries: Vec<String> = f.entries.iter().map(u64::to_string).collect();
    if entries.is_empty() { String::new() } else { format!(", entry {}", entries.join(", ")) }
}

fn finding(f: &Finding) -> String {
    let at = entries(f);
    let Finding { severity, code, whom, claim, id, what, .. } = f;
    format!("{severity} {code}  {whom}{at}  ({claim}, id {id})\n    {}", one_line(what))
}

/// Groups sorted findings by code and subject, each with its recommended action.
pub fn findings(all: &[Finding]) -> String {
    let group = |group: &[Finding]| {
        let shown = group.iter().take(SHOWN_MAX).map(|f| format!("\n  {}", finding(f)));
        let more = match group.len().saturating_sub(SHOWN_MAX) {
            0 => String::new(),
            n => format!("\n    and {n} more of this kind"),
        };
        format!("{}{more}\n    to do: {}", shown.collect::<String>(), group[0].next)
    };
    all.chunk_by(|a, b| a.code == b.code && a.whom == b.whom).map(group).collect()
}

pub fn audit(case: &Case, a: &Audit) -> String {
    let proof = match a.date.claim {
        Claim::Proven => "proven by cosignatures",
        Claim::Attested | Claim::Declared => "declared by the auditor",
    };
    let mut as_of = format!("as of {} ({proof})", time(a.date.ms));
    let age_ms = quorate_client::now_ms().saturating_sub(a.date.ms);
    if age_ms > AGE_SHOWN_MS {
        as_of += &format!(", {} ago by this machine's clock", span(age_ms));
    }
    let mut out = format!("deployment {}, {as_of}\n  rule: {}", a.about.deployment, a.rule);
    out.extend(case.id.as_ref().map(|id| format!("\n  bundle {id}")));
    for (name, fingerprint) in &case.to_compare {
        out += &format!("\n  compare with its owner: {name} has the fingerprint {fingerprint}");
    }
    for (custodian, log) in &a.logs {
        let read = if log.read && log.from == 0 { "all read" } else { "not all read" };
        let by: Vec<_> =
            log.cosigned.iter().filter_map(|(key, _)| key.rsplit('/').next()).collect();
        let by = if by.is_empty() { "nobody".into() } else { by.join(", ") };
        out += &format!("\n  {custodian}: {} entries, {read}, cosigned by {by}", log.size);
        out.extend(log.since.map(|n| format!("\n    the first {n} are those of the last audit")));
    }
    out += &margins(&a.margins);
    if let Some(p) = &a.possession {
        let sum =
            |of: fn(&quorate_review::FoundCount) -> u64| p.found.values().map(of).sum::<u64>();
        let (at, whole, asked) = (time(p.made_ms), sum(|n| n.whole), sum(|n| n.asked));
        out += &format!(
            "\n  possession check at {at}: {whole} of {asked} shares are intact (attested), {} confirmed with decoys",
            sum(|n| n.decoys)
        );
    }
    if let Some(d) = &a.drill {
        out += &format!("\n  drill at {}: {}", time(d.made_ms), drill(d));
    }
    if !a.changes.is_empty() {
        out += "\nchanges of who may do what:";
        out.extend(a.changes.iter().map(|c| format!("\n  {}", change(c))));
    }
    if a.changes.iter().any(|c| c.waited) {
        out += "\n  * in effect once the other custodians had cosigned it, unless it was cancelled before";
    }
    out += &checklist(a);
    if !a.findings.is_empty() {
        out += &format!("\nfindings:{}", findings(&a.findings));
    }
    if a.more > 0 {
        out += &format!("\n  and {} more findings", a.more);
    }
    let impossible = a.checklist.iter().filter(|item| item.state == CheckState::NotPossible);
    match impossible.count() {
        0 if a.clean() => {
            out + &format!("\nclean: everything was checked, and nothing is wrong, {as_of}")
        }
        0 => out,
        n => out + &format!("\nincomplete: {n} of {} checks were not possible", a.checklist.len()),
    }
}

pub fn change(c: &Change) -> String {
    let mut out = format!("{}  {}, entry {}: {}", time(c.time_ms), c.custodian, c.entry, c.what);
    out.extend(c.waited.then_some('*'));
    out.extend((!c.by.is_empty()).then(|| format!("; decided by {}", c.by.join(", "))));
    out.extend((!c.reason.is_empty()).then(|| format!(" (\"{}\")", c.reason)));
    one_line(&out)
}

/// Keeps text from a custodian from passing for lines of the audit.
fn one_line(text: &str) -> String {
    text.replace('\n', " ")
}

fn checklist(a: &Audit) -> String {
    let mut out = "\nchecklist:".to_owned();
    for item in &a.checklist {
        out += &format!("\n  {:<15} {}: {}", item.state, item.check.title(), item.detail);
        let own = a.inconclusive.iter().filter(|u| u.check == item.check);
        let lines = format!("\n  inputs: {}{}", item.inputs, inconclusive(own));
        out += &lines.replace('\n', &format!("\n{:18}", ""));
    }
    out
}

pub fn margins(all: &[ToleranceCount]) -> String {
    let line = |(n, m): (usize, &ToleranceCount)| match m.margin {
        Some(margin) => {
            let meaning = " (the number of custodians that may be lost without losing messages)";
            let meaning = if n + 1 == all.len() { meaning } else { "" };
            format!("\n  {} keys: fault tolerance {margin}{meaning}", m.keys)
        }
        None => format!("\n  {} keys cannot be combined any more", m.keys),
    };
    all.iter().enumerate().map(line).collect()
}

pub fn drill(d: &DrillView) -> String {
    format!(
        "{} of {} minimal authorised sets decrypted the chat (declared), {} of {} maximal unauthorised sets failed as they should",
        d.authorised.1, d.authorised.0, d.unauthorised.1, d.unauthorised.0
    )
}

pub fn inconclusive<'a>(all: impl IntoIterator<Item = &'a Inconclusive>) -> String {
    let line = |u: &Inconclusive| {
        let obvious = u.whom == "auditor" || u.what.starts_with(&format!("{} ", u.whom));
        let whom = if obvious { String::new() } else { format!("{}: ", u.whom) };
        format!("\n  could not tell: {whom}{}\n    next: {}", one_line(&u.what), one_line(&u.next))
    };
    all.into_iter().map(line).collect()
}

pub fn tracked(k: &TrackedFinding) -> String {
    let state = match &k.state {
        FindingState::Open => "open".to_owned(),
        FindingState::Acknowledged { by, why, at_ms } => {
            format!("acknowledged by {} at {}: {}", by, time(*at_ms), why)
        }
        FindingState::Remedied { at_ms } => format!("resolved at {}", time(*at_ms)),
    };
    let (first, last) = (time(k.first_ms), time(k.last_ms));
    format!("{}\n    first found at {first}, last at {last}; {state}", finding(&k.finding))
}
