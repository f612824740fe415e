//! Formats audit results for a terminal.

use super::case::Case;
use crate::output::time;
use quorate_review::{Audit, DrillView, Finding, FindingState, ToleranceCount, TrackedFinding};

/// Findings printed per code and subject. `--json` has them all.
const SHOWN_MAX: usize = 5;

pub(super) fn entries(f: &Finding) -> String {
    let entries: Vec<String> = f.entries.iter().map(u64::to_string).collect();
    if entries.is_empty() { String::new() } else { format!(", entry {}", entries.join(", ")) }
}

fn finding(f: &Finding) -> String {
    let at = entries(f);
    let Finding { severity, code, whom, claim, id, what, .. } = f;
    format!("{severity} {code}  {whom}{at}  ({claim}, id {id})\n    {what}")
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
    let mut out = format!("deployment {}, as of {}", a.about.deployment, time(a.about.made_ms));
    out.extend(case.id.as_ref().map(|id| format!("\n  bundle {id}")));
    for (name, fingerprint) in &case.to_compare {
        out += &format!("\n  compare with its owner: {name} has the fingerprint {fingerprint}");
    }
    for (custodian, log) in &a.logs {
        let read = if log.read { "all read" } else { "not read" };
        let root = hex::encode(log.root.0);
        out += &format!("\n  {custodian}: {} entries, {read}, root {root}", log.size);
        out.extend(log.since.map(|n| format!("\n    the first {n} are those of the last audit")));
        for (who, at_s) in &log.cosigned {
            out += &format!("\n    cosigned by {who} at {}", time(at_s * 1000));
        }
    }
    out.extend(a.receipts.map(|n| format!("\n  compared {n} receipts of the home with the logs")));
    out += &margins(&a.margins);
    if let Some(p) = &a.possession {
        let (at, lost) = (time(p.made_ms), p.lost.len());
        out += &format!("\n  possession check at {at}: {lost} keys are missing shares");
    }
    if let Some(d) = &a.drill {
        out += &format!("\n  drill at {}: {}", time(d.made_ms), drill(d));
    }
    out += &findings(&a.findings);
    if a.more > 0 {
        out += &format!("\n  and {} more findings", a.more);
    }
    out += &inconclusive(a);
    if a.clean() {
        out += "\nclean: everything was checked, and nothing is wrong";
    }
    out
}

pub fn margins(all: &[ToleranceCount]) -> String {
    let line = |m: &ToleranceCount| match m.margin {
        Some(margin) => format!("\n  {} keys: fault tolerance {margin}", m.keys),
        None => format!("\n  {} keys cannot be combined any more", m.keys),
    };
    all.iter().map(line).collect()
}

pub fn drill(d: &DrillView) -> String {
    format!(
        "{} of {} minimal authorised sets decrypted the chat (declared), {} of {} maximal unauthorised sets failed as they should",
        d.authorised.1, d.authorised.0, d.unauthorised.1, d.unauthorised.0
    )
}

pub fn inconclusive(a: &Audit) -> String {
    a.inconclusive.iter().map(|u| format!("\n  INCONCLUSIVE  {}: {}", u.whom, u.what)).collect()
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
