//! Reports, proofs of deletions and results of orders, which verify until a key is retired.

use super::operators::{AUDITOR_DIR, audit, update_auditor};
use crate::machine::empty_dir;
use crate::model::{MoveStage, UserNo};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use quorate_deployment::pki::Descriptor;
use std::path::Path;

/// Stands for a new file in a command that verifies evidence.
pub const NEW_FILE: &str = "NEW-FILE";

/// Checks that `line` accepts new evidence, and remembers it for later days.
pub fn keep(w: &mut World, what: &str, line: String) {
    update_auditor(w);
    if verify(w, &format!("a new {what}"), &line, false).is_some() {
        w.model.evidence.push((format!("an earlier {what}"), line));
    }
}

/// Saves the proof of the deletion that the command `show` calls unreadable.
pub fn keep_proof(w: &mut World, user: UserNo, show: &str) -> Option<()> {
    let mut proof = String::new();
    let reply = w.insist(|w| {
        proof = w.new_name("proof");
        w.as_user(user, format!("{show} --proof {proof}"))
    });
    w.require_done("an unreadable deletion has no proof", &reply)?;
    keep(w, "proof of a deletion", format!("deletion verify {proof}"));
    Some(())
}

fn verify(w: &mut World, what: &str, line: &str, may_be_retired: bool) -> Option<()> {
    let line = line.replace(NEW_FILE, &w.new_name("verified"));
    let reply = w.quorate(format!("--deployment {AUDITOR_DIR} {line}"));
    let answer = reply.json();
    let is_retired = answer["unproven"] == true
        || answer["retired"].get(0).is_some()
        || reply.text.contains("files are retired");
    let is_expected = if is_retired { may_be_retired } else { reply.is_done };
    if !is_expected {
        let what = format!("{what} does not verify: {}", reply.last_line());
        w.violate(Invariant::Evidence, None, what);
    }
    reply.is_done.then_some(())
}

/// Verifies all earlier evidence with the charter and the descriptors of today.
pub fn verify_all(w: &mut World) -> Option<()> {
    w.model.evidence.first()?;
    empty_dir(&Path::new(AUDITOR_DIR).join("trust"));
    update_auditor(w);
    w.tell("the auditor verifies all earlier reports, proofs and results");
    let mut all = std::mem::take(&mut w.model.evidence);
    let has_revoked = w.homes().iter().any(|home| {
        let file = Path::new(AUDITOR_DIR).join(format!("trust/{home}.json"));
        Descriptor::load(&file).is_ok_and(|home| !home.removed_nodes.is_empty())
    });
    let has_removed_lost =
        w.model.replacement.as_ref().is_some_and(|r| r.is_lost && r.stage == MoveStage::Left);
    let may_be_retired = has_revoked || has_removed_lost;
    all.retain(|(what, line)| verify(w, what, line, may_be_retired).is_some());
    w.model.evidence = all;
    Some(())
}

/// Checks that a renewal makes `earlier` evidence inconclusive at worst, and never false.
pub fn verify_after_renewal(w: &mut World, earlier: Vec<(String, String)>) {
    for (what, line) in earlier {
        update_auditor(w);
        verify(w, &format!("after a renewal, {what}"), &line, true);
    }
}

/// Audits, and writes a report about everything that the audit has fetched.
pub fn report(w: &mut World) -> Option<()> {
    audit(w);
    let bundle = w.new_name("bundle");
    let journals =
        String::from_iter(w.homes().iter().map(|home| format!(" --journal journal-{home}.json")));
    let export = format!("export --key auditor.key --keep audits --read-only{journals} --out");
    let report = format!("report --bundle {bundle} --from 2029-01-01 --to 2040-01-01 --html");
    for (line, file) in [(export, bundle.clone()), (report, format!("{bundle}.html"))] {
        // The exit code is that of the audit's verdict.
        let reply = w.insist(|w| {
            let reply = w.quorate(format!("--deployment {AUDITOR_DIR} audit {line} {file}"));
            Reply { is_done: Path::new(&file).exists(), ..reply }
        });
        w.require_done(format!("the auditor cannot write {file}"), &reply)?;
    }
    w.tell(format!("the auditor writes a report about {bundle}"));
    keep(w, "report", format!("audit report verify {bundle}.html --bundle {bundle}"));
    Some(())
}
