//! Companies move to the simulated next version, as in `docs/operations/upgrade.md`.

use super::AUTHORITIES;
use super::charter::{accept, companies, write_revision};
use super::waiting::wait_until_ready;
use crate::deployment::{CLIENT, DIR, FIRST_CUSTODIANS, MINUTE_MS};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use quorate_core::version::NEWEST_LEVEL;

pub const NEXT_LEVEL: u32 = NEWEST_LEVEL + 1;
/// The custodian that upgrades last, and accepts the higher level last.
const LAGGARD: &str = FIRST_CUSTODIANS[2];

/// Replaces the program on each node in turn, finalizes, and signs the level.
fn upgrade(w: &mut World, company: &'static str) -> Option<()> {
    for host in w.deployment.hosts_of(company) {
        let began_ms = w.uptime_ms();
        w.deployment.stop(host);
        w.deployment.machines.upgrade(host);
        w.start_nodes(&[host]);
        w.note_disruption(vec![host], began_ms);
        wait_until_ready(w)?;
    }
    if !AUTHORITIES.contains(&company) {
        let reply = w.insist(|w| w.quorate(format!("cluster finalize-upgrade {company}")));
        w.require_done(format!("{company} cannot finalize its upgrade"), &reply)?;
    }
    let reply = w.insist(|w| w.as_company(company, format!("setup sign-level {NEXT_LEVEL}")));
    w.tell_result(format!("{company} runs the next version, and signs its level"), &reply);
    w.require_done(format!("{company} cannot sign its level"), &reply)
}

/// Has a home write a revision with the next level.
fn propose_level(w: &mut World) -> Reply {
    w.run_for(MINUTE_MS);
    for home in w.homes() {
        w.as_company(home, "setup push");
    }
    // Authorities have no nodes that could spread their descriptors.
    let files = AUTHORITIES.map(|name| format!("{DIR}/{name}/descriptor.json")).join(" ");
    write_revision(w, &format!("{files} --level {NEXT_LEVEL}"))
}

/// Everybody but one custodian upgrades, and a home tries to raise the level without it.
pub fn upgrade_two_custodians(w: &mut World) -> Option<()> {
    w.deployment.machines.upgrade(CLIENT);
    for company in companies(w).into_iter().filter(|company| *company != LAGGARD) {
        upgrade(w, company)?;
    }
    let signed = w.as_company(LAGGARD, format!("setup sign-level {NEXT_LEVEL}"));
    let proposed = propose_level(w);
    if signed.is_done || proposed.is_done {
        w.violate(Invariant::Charter, None, format!("{LAGGARD} counts as upgraded, but is not"));
    }
    proposed.text.contains(&format!("that level for {LAGGARD};")).then_some(())
}

/// The last custodian upgrades. All others accept the next level, and it has yet to catch up.
pub fn raise_level(w: &mut World) -> Option<()> {
    upgrade(w, LAGGARD)?;
    let reply = w.insist(propose_level);
    w.require_done("the level cannot be raised", &reply)?;
    for company in companies(w).into_iter().filter(|company| *company != LAGGARD) {
        let reply = w.insist(|w| accept(w, company));
        w.require_done(format!("{company} cannot accept the level"), &reply)?;
    }
    Some(())
}
