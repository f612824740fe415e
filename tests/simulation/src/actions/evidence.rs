//! Reports, proofs of deletions and results of orders, which must verify for good.

use crate::violation::Invariant;
use crate::world::World;

use super::operators::{AUDITOR_DIR, update_auditor};

/// Stands for a new file in a command that verifies evidence.
pub const NEW_FILE: &str = "NEW-FILE";

/// Checks that `line` accepts new evidence, and remembers it for later days.
pub fn keep(w: &mut World, what: &str, line: String) {
    update_auditor(w);
    if verify(w, &format!("a new {what}"), &line).is_some() {
        w.model.evidence.push((format!("an earlier {what}"), line));
    }
}

fn verify(w: &mut World, what: &str, line: &str) -> Option<()> {
    let line = line.replace(NEW_FILE, &w.new_name("verified"));
    let reply = w.quorate(format!("--deployment {AUDITOR_DIR} {line}"));
    if !reply.is_done {
        let what = format!("{what} does not verify: {}", reply.last_line());
        w.violate(Invariant::Evidence, None, what);
    }
    reply.is_done.then_some(())
}

/// Verifies all earlier evidence with the charter and the descriptors of today.
pub fn verify_all(w: &mut World) -> Option<()> {
    w.model.evidence.first()?;
    update_auditor(w);
    w.tell("the auditor verifies all earlier reports, proofs and results");
    let mut all = std::mem::take(&mut w.model.evidence);
    all.retain(|(what, line)| verify(w, what, line).is_some());
    w.model.evidence = all;
    Some(())
}

/// Has the auditor write a report about everything that the last audit has fetched.
pub fn write_report(w: &mut World) -> Option<()> {
    let bundle = w.new_name("bundle");
    let journals =
        String::from_iter(w.homes().iter().map(|home| format!(" --journal journal-{home}.json")));
    for line in [
        format!("export --key auditor.key --keep audits --read-only --out {bundle}{journals}"),
        format!("report --bundle {bundle} --from 2029-01-01 --to 2040-01-01 --html {bundle}.html"),
    ] {
        // The exit code is that of the audit's verdict.
        w.quorate(format!("--deployment {AUDITOR_DIR} audit {line}"));
    }
    std::fs::metadata(format!("{bundle}.html")).ok()?;
    w.tell(format!("the auditor writes a report about {bundle}"));
    keep(w, "report", format!("audit report verify {bundle}.html --bundle {bundle}"));
    Some(())
}
