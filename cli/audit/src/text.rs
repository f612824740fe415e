//! Formats audit results for a terminal.

use super::case::Case;
use quorate_authz::unlock::key_file_notice;
use quorate_review::{
    Audit, Change, Claim, DrillView, Finding, FindingState, HomeAudit, HomeView, Inconclusive,
    Tenure, ToleranceCount, TrackedFinding, Verdict, counted, one_line, short, span,
};
use quorate_terminal::output::time;

/// Goes with every result of an order, because a court could take the signatures for the writers' own.
pub const AUTHORSHIP: &str = "Only the home, which is the service's operator, vouches for who wrote a message or file, and when. Users do not sign their messages, and custodians never see them. The signatures on a result show that the home produced it, not that the named person wrote its content.";

/// Findings printed per code and subject. `--json` has them all.
const SHOWN_MAX: usize = 5;
/// An older audit says how old it is.
const AGE_SHOWN_MS: u64 = 60 * 60 * 1000;
/// The journal is fetched before the logs, so it is always a little older.
const JOURNAL_LAG_SHOWN_MS: u64 = 60 * 1000;

pub fn entries(f: &Finding) -> String {
    let entries: Vec<String> = f.entries.iter().map(u64::to_string).collect();
    if entries.is_empty() { String::new() } else { format!(", entry {}", entries.join(", ")) }
}

fn finding(f: &Finding) -> String {
    let at = entries(f);
    let Finding { severity, code, whom, claim, id, what, .. } = f;
    let text = format!("{code}  {whom}{at}  ({claim}, id {id})\n    {}", one_line(what));
    match &f.acknowledged {
        Some(answer) => format!("{} {text}\n    {answer}", severity.to_string().to_lowercase()),
        None => format!("{severity} {text}"),
    }
}

/// Groups sorted findings by code and subject, each with its recommended action.
pub fn findings(all: &[Finding]) -> String {
    let group = |group: &[Finding]| {
        let shown = group.iter().take(SHOWN_MAX).map(|f| format!("\n  {}", finding(f)));
        let more = match group.len().saturating_sub(SHOWN_MAX) {
            0 => String::new(),
            n => format!("\n    and {n} more of this kind"),
        };
        let next =
            group[0].acknowledged.is_none().then(|| format!("\n    to do: {}", group[0].next));
        shown.chain([more]).chain(next).collect::<String>()
    };
    all.chunk_by(|a, b| (a.code, &a.whom, a.is_open()) == (b.code, &b.whom, b.is_open()))
        .map(group)
        .collect()
}

/// Returns a line of warning for each home whose journal is clearly older than the logs.
pub fn receipts_limit(a: &Audit) -> Option<String> {
    let lines = a.present_homes().filter_map(|(id, home)| {
        let ms = home.journal_ms.filter(|ms| a.date.ms.saturating_sub(*ms) > JOURNAL_LAG_SHOWN_MS)?;
        Some(format!(
            "\nThe receipts of home {id} end at {}. If a log hides a later release, only a newer journal shows it.",
            time(ms)
        ))
    });
    lines.reduce(|all, line| all + &line)
}

fn membership(case: &Case, name: &str, of: &HomeAudit) -> String {
    let party = case.parties.iter().find(|party| party.name == name);
    let mut out = format!("\n  home {name}");
    out.extend(party.map(|p| format!(" ({}, {})", one_line(&p.entity), one_line(&p.jurisdiction))));
    out += &of.journal_ms.map_or(": no journal".into(), |ms| format!(": journal of {}", time(ms)));
    out.extend(of.since_ms.map(|ms| format!(", member from {}", time(ms))));
    out.extend(of.until_ms.map(|ms| format!(" to {}", time(ms))));
    out
}

fn tenure(name: &str, of: &Tenure) -> String {
    let mut out = format!("\n  custodian {name} ({}): {}", one_line(&of.entity), of.state);
    out.extend(of.since_ms.map(|ms| format!(", member from {}", time(ms))));
    out.extend(of.until_ms.map(|ms| format!(" to {}", time(ms))));
    out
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
    let mut out = format!("deployment {}, {as_of}\n  rule: {}", short(&a.about.deployment), a.rule);
    out.extend(case.id.as_ref().map(|id| format!("\n  bundle {id}")));
    for (name, fingerprint) in &case.to_compare {
        out += &format!("\n  compare with its owner: {name} has the fingerprint {fingerprint}");
    }
    out.extend(a.homes.iter().map(|(home, of)| membership(case, home.as_str(), of)));
    out.extend(a.custodians.iter().map(|(custodian, of)| tenure(custodian.as_str(), of)));
    for party in case.parties.iter().filter(|_| !a.clean()) {
        let (name, entity) = (&party.name, one_line(&party.entity));
        out.extend(
            party.contact.iter().map(|at| format!("\n  to reach {name}, call {entity} ({at})")),
        );
    }
    out.extend(key_file_notice(&a.key_files).map(|text| format!("\n  {text}")));
    for (custodian, log) in &a.logs {
        let read = if log.read && log.from == 0 { "all read" } else { "not all read" };
        let by: Vec<_> =
            log.cosigned.iter().filter_map(|(key, _)| key.rsplit('/').next()).collect();
        let by = if by.is_empty() { "nobody".into() } else { by.join(", ") };
        let source = match a.about.ended.contains(custodian) {
            true => "from the kept copy".to_owned(),
            false => format!("cosigned by {by}"),
        };
        out += &format!("\n  {custodian}: {} entries, {read}, {source}", log.size);
        out.extend(log.since.map(|n| format!("\n    the first {n} are those of the last audit")));
        let continued = |n| format!("\n    continued after the first {n}, from the saved state");
        out.extend(log.continued_at.map(continued));
        let expired = |ms| {
            format!(
                "\n    who requested keys up to {} has expired, and was not checked again",
                time(ms)
            )
        };
        out.extend(log.retention.expired_ms.map(expired));
    }
    for freeze in a.unavailable.iter().filter(|freeze| freeze.to_ms.is_none()) {
        let scope = if freeze.everything { "all chats" } else { "one chat" };
        let (by, since) = (quorate_review::names(&freeze.by), time(freeze.from_ms));
        out += &format!("\n  a freeze of {scope} by {by} began at {since}, and has not ended");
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
    for (id, d) in a.homes.iter().filter_map(|(id, home)| Some((id, home.drill.as_ref()?))) {
        out += &format!("\n  drill of home {id} at {}: {}", time(d.made_ms), drill(d));
    }
    if !a.changes.is_empty() {
        out += &format!("\nchanges of who may do what:{}", changes(&a.changes));
    }
    out.extend(
        a.homes.iter().filter_map(|(id, of)| Some(register(id.as_str(), of.register.as_ref()?))),
    );
    out += &checklist(a);
    if !a.findings.is_empty() {
        out += &format!("\nfindings:{}", findings(&a.findings));
    }
    if a.more > 0 {
        out += &format!("\n  and {} more findings", a.more);
    }
    out.extend(a.keep_until_ms().map(|ms| end_date(case, ms)));
    out.extend(receipts_limit(a));
    let verdict = Verdict::new(&a.checklist, &a.findings, a.open());
    let state = match a.open() {
        0 if !verdict.not_possible.is_empty() => "incomplete:".into(),
        0 if a.clean() => "clean:".into(),
        0 => "settled: every finding is acknowledged.".into(),
        n => format!("{}; see `quorate audit acknowledge --help`.", counted(n, "open finding")),
    };
    out += &format!("\n{state} {verdict}");
    if a.has_unknown_entries() {
        out += " The note log_ended says what is unknown about a former custodian.";
    }
    out + &format!(" This is {as_of}.")
}

fn register(home: &str, view: &HomeView) -> String {
    let mut out = match view.witnessed_ms {
        Some(ms) => {
            format!("\nthe register of home {home}, which custodians recorded up to {}:", time(ms))
        }
        None => format!("\nthe register of home {home}, which custodians have not recorded yet:"),
    };
    let programs = view.software.iter().map(|p| {
        (
            p.since_ms,
            format!("node {} began to run version {} ({})", p.node, p.build, short(&p.binary)),
        )
    });
    let events = view.events.iter().map(|e| (e.time_ms, format!("the home {}", e.what)));
    let mut lines = Vec::from_iter(programs.chain(events));
    lines.sort_by_key(|(ms, _)| *ms);
    out.extend(lines.iter().map(|(ms, what)| format!("\n  {}  {what}", time(*ms))));
    out
}

fn end_date(case: &Case, until_ms: u64) -> String {
    let next = if case.id.is_some() { "delete this bundle" } else { "run `quorate audit expire`" };
    let until = time(until_ms);
    match quorate_client::now_ms() < until_ms {
        true => format!(
            "\nend date: {next} by {until}, because who read what may be kept for 12 months"
        ),
        false => {
            format!("\nOVERDUE: {next}, because who read what could be kept only until {until}")
        }
    }
}

pub fn changes(all: &[Change]) -> String {
    let line = |c: &Change| {
        let mark = match c.effective_ms {
            None => "; NOT in effect".to_owned(),
            Some(ms) if c.waited => format!("; in effect from {}", time(ms)),
            Some(_) => String::new(),
        };
        format!("\n  {}  {}, entry {}: {c}{mark}", time(c.time_ms), c.custodian, c.entry)
    };
    all.iter().map(line).collect()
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
            format!("\n  {}: fault tolerance {margin}{meaning}", counted(m.keys, "key"))
        }
        None => format!("\n  {} cannot be combined any more", counted(m.keys, "key")),
    };
    all.iter().enumerate().map(line).collect()
}

pub fn drill(d: &DrillView) -> String {
    format!(
        "the test chat opened for {} of {} sets of custodians that are enough, and stayed closed for {} of {} that are not (declared)",
        d.authorised.1, d.authorised.0, d.unauthorised.1, d.unauthorised.0
    )
}

/// Says why a check was not possible, and at whom unless that is obvious.
pub fn cause(u: &Inconclusive) -> String {
    let obvious = u.whom == "auditor" || u.what.starts_with(&format!("{} ", u.whom));
    one_line(&if obvious { u.what.clone() } else { format!("{}: {}", u.whom, u.what) })
}

pub fn inconclusive<'a>(all: impl IntoIterator<Item = &'a Inconclusive>) -> String {
    let line = |u: &Inconclusive| {
        format!("\n  could not tell: {}\n    next: {}", cause(u), one_line(&u.next))
    };
    all.into_iter().map(line).collect()
}

pub fn tracked(k: &TrackedFinding) -> String {
    let state = match &k.state {
        FindingState::Open => "open".to_owned(),
        FindingState::Acknowledged => "acknowledged".to_owned(),
        FindingState::Remedied { at_ms } => format!("resolved at {}", time(*at_ms)),
        FindingState::Expired { at_ms } => {
            format!("not checked since {}, because its evidence has expired", time(*at_ms))
        }
    };
    let (first, last) = (time(k.first_ms), time(k.last_ms));
    format!("{}\n    first found at {first}, last at {last}; {state}", finding(&k.finding))
}
