//! Honest revisions of the charter, as in `docs/operations/companies.md`.

use super::AUTHORITIES;
use super::waiting::end_incidents;
use crate::deployment::{DIR, HOMES, MINUTE_MS, SECOND_MS};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use quorate_deployment::pki::charter::Charter;
use std::path::Path;

const NEWEST_FILE: &str = "newest.charter";
/// The officers who sign. They are a quorum at every custodian.
const SIGNERS: [&str; 2] = ["anna", "bo"];
const EFFECT_MS_MAX: u64 = 2 * MINUTE_MS;

pub fn companies(w: &World) -> Vec<&'static str> {
    let all = w.custodians().into_iter().chain(HOMES).chain(AUTHORITIES);
    all.filter(|name| w.model.charters.newest().members.contains_key(*name)).collect()
}

/// Records the charter that all companies accepted when the deployment was created.
pub fn record_first(w: &mut World) {
    let first = Charter::in_dir(&Path::new(DIR).join(HOMES[0]).join("trust")).unwrap();
    w.model.charters.signed = w.custodians().into_iter().map(|at| (at, first.hash())).collect();
    w.model.charters.revisions.push(first);
}

/// Has a home write the next revision, with the `options` of `setup revise`.
pub fn write_revision(w: &mut World, options: &str) -> Reply {
    // A home knows only its own proposals, so the last author goes on until all have accepted.
    if w.model.charters.behind.is_empty() {
        w.model.charters.author = w.pick_any_home();
    }
    let (home, mut line) = (w.model.charters.author, format!("setup revise {options}"));
    if let Some(other) = w.other_home(home).filter(|_| options.contains("--remove")) {
        line += &format!(" --confirmed-by {other}");
    }
    let reply = w.as_company(home, format!("{line} --out {NEWEST_FILE}"));
    let what = format!("{home} revises the charter {options}");
    if w.tell_result(what.trim_end(), &reply).is_some() {
        w.model.charters.revisions.push(Charter::load(Path::new(NEWEST_FILE)).unwrap());
        w.model.charters.behind = companies(w).into_iter().collect();
    }
    reply
}

/// Has a company's officers and operator accept the newest revision.
pub fn accept(w: &mut World, company: &'static str) -> Reply {
    let newest = w.model.charters.newest().clone();
    let accept = format!("accept {NEWEST_FILE} --hash {}", newest.hash());
    let mut command = format!("setup {accept}");
    if w.custodians().contains(&company) {
        for officer in SIGNERS {
            let key = format!("--key {DIR}/officers/{company}/{officer}.key");
            let reply = w.quorate(format!("officer {accept} {key} --custodian {company}"));
            let Some(signature) = reply.field("signature") else { return reply };
            command += &format!(" --signature {signature}");
        }
        w.model.charters.signed.insert((company, newest.hash()));
    }
    let reply = w.as_company(company, command);
    if w.tell_result(format!("{company} accepts revision {}", newest.revision), &reply).is_some() {
        w.model.charters.behind.remove(company);
    }
    reply
}

/// Renews the charter without changes. One company does not accept it yet.
pub fn revise_charter(w: &mut World) -> Option<()> {
    (!w.model.has_rolled_back_home()).then_some(())?;
    let absent = w.pick(w.model.charters.behind.clone()).or_else(|| w.pick(companies(w)))?;
    write_revision(w, "").is_done.then_some(())?;
    for company in companies(w).into_iter().filter(|company| *company != absent) {
        accept(w, company);
    }
    Some(())
}

pub fn catch_up(w: &mut World) -> Option<()> {
    w.model.charters.behind.first()?;
    end_incidents(w);
    accept_everywhere(w)
}

/// Has all companies accept the newest revision, and waits for its effect.
pub fn accept_everywhere(w: &mut World) -> Option<()> {
    w.check_charters();
    while let Some(company) = w.pick(w.model.charters.behind.clone()) {
        let reply = w.insist(|w| accept(w, company));
        w.require_done(format!("{company} cannot accept a revision"), &reply)?;
    }
    let (newest, mut waiting) = (w.model.charters.newest().revision, w.custodians());
    waiting.retain(|at| companies(w).contains(at));
    let end_ms = w.uptime_ms() + EFFECT_MS_MAX;
    while w.uptime_ms() < end_ms || w.calm_ms() < Some(EFFECT_MS_MAX) {
        w.check_charters();
        waiting.retain(|at| w.model.charters.in_effect.get(at) != Some(&newest));
        if waiting.is_empty() {
            return Some(());
        }
        w.run_for(SECOND_MS);
        w.wait_for_calm(0);
    }
    let what = format!("revision {newest} does not take effect at {}", waiting.join(", "));
    w.violate(Invariant::Progress, None, what);
    None
}

/// Writes a revision, and puts it into effect at all companies.
pub fn revise_everywhere(w: &mut World, options: &str) -> Option<()> {
    let reply = w.insist(|w| write_revision(w, options));
    w.require_done("the charter cannot be revised", &reply)?;
    accept_everywhere(w)
}
