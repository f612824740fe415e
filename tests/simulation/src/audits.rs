//! Judges an audit: an event of the run must explain each finding, and each misdeed needs one.
//!
//! An event explains only the findings that cite its own entries or keys.
//!
//! | finding | passes only for |
//! |---|---|
//! | `release_without_receipt` | the simulation's own request, a receipt that old disks lost, or a fault of its custodian or of the node that asked |
//! | `release_unjustified`, `authority_outlived` | a hostile custodian's own request |
//! | `log_rolled_back`, `log_rewritten`, and contradicted receipts | the entries that old disks have lost, or that record the loss |
//! | `home_rolled_back`, and entries that a register lacks | the period that this home's old disks have lost |
//! | `home_restored` | a home that has tried a restore or a takeover |
//! | `disclosure_misdated` | a disclosure that the run dated back, or that fewer than three custodians recorded at once |
//! | `old_policy_used` | the replaced policy, at a home whose old disks have lost the move |
//! | `margin_lost`, `key_lost`, `deletion_overdue`, `destroyed_without_successor` | keys whose shares the run has lost, shredded, or kept from being delivered |
//! | a missing result of an order | an order that this home failed to execute |
//! | `deletion_unfinished` | the cases in `deletions.rs` |
//! | late work, missing cosignatures, and checks that could not be made | a first attempt, or one that a fault disturbed. The auditor then tries again |

use crate::deployment::{DAY_MS, SECOND_MS, THRESHOLD, site_of};
use crate::machine::{Host, now_ms};
use crate::model::{Citation, Misdeed, MoveStage};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use crate::world::nemesis::{Fault, RECOVERY_MS};
use quorate_core::types::KeyId;
use quorate_custody::ShareRow;
use quorate_log::{Entry, Event};
use quorate_protocol::api::drills::ShareAnswer;
use quorate_review::{DRILL, DrillReport, PossessionReport, home_file, possession_file};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::Range;

pub const NO_RECEIPT: &str = "release_without_receipt";
/// Logs forget within a year whom an entry is about.
const EVIDENCE_KEPT_MS: u64 = 330 * DAY_MS;
/// The time from a release until its receipt is in the home's journal, with slow links or an election.
const RECEIPT_MS_MAX: u64 = 3 * SECOND_MS;
/// The uptime in which a home delivers a share that a fault has held back.
const DELIVERY_MS_MAX: u64 = 90 * SECOND_MS;
/// Findings about work that is late. They must go away when the nodes have caught up.
const PASSING: [&str; 5] = [
    "margin_lost",
    "deletion_overdue",
    "deletion_unfinished",
    "register_unwitnessed",
    "receipt_unproven",
];

#[derive(Deserialize)]
pub struct Finding {
    id: String,
    pub code: String,
    severity: String,
    whom: String,
    entries: Vec<u64>,
    pub what: String,
}

impl Finding {
    /// Returns the custodian and the index of the first log entry that it cites.
    fn first_entry(&self) -> Option<(&str, u64)> {
        let named = || self.what.split_once("from entry ")?.1.split(' ').next()?.parse().ok();
        Some((self.whom.rsplit(' ').next()?, self.entries.first().copied().or_else(named)?))
    }
}

fn names_time_in(text: &str, period_ms: &Range<u64>) -> bool {
    let [from, until] = [period_ms.start, period_ms.end].map(quorate_protocol::time);
    let mut parts = (0..text.len()).filter_map(|at| text.get(at..at + from.len()));
    parts.any(|part| part.ends_with('Z') && (&*from..=&*until).contains(&part))
}

/// Whether the auditor's daily tests at `home` have had no trouble with `custodian`.
fn had_no_trouble(home: &str, custodian: &str, began_ms: u64) -> Option<bool> {
    let read = |name: String| std::fs::read(format!("audits/{name}")).ok();
    let drill: DrillReport =
        serde_json::from_slice(&read(home_file(&home.parse().ok()?, DRILL))?).ok()?;
    let possession: PossessionReport = serde_json::from_slice(&read(possession_file(0))?).ok()?;
    let mut decoys = possession
        .decoys
        .iter()
        .filter(|share| share.home.as_str() == home && share.custodian.as_str() == custodian);
    Some(
        began_ms <= drill.made_ms.min(possession.made_ms) + DAY_MS
            && decoys.all(|share| share.answer == ShareAnswer::Good),
    )
}

impl World {
    /// Accepts the findings with these codes that have this citation.
    pub fn excuse(&mut self, codes: &'static [&'static str], citation: Citation) {
        self.model.excuses.push((codes, citation));
    }

    fn cites(&self, finding: &Finding, codes: &[&str], citation: &Citation) -> bool {
        let Finding { code, whom, entries, what, .. } = finding;
        let request_of =
            |index: &u64| Some(self.logs.get(whom, *index)?.entry.event.release()?.request);
        let is_within = |range: &Range<u64>| entries.iter().any(|index| range.contains(index));
        let is_about = |party: &str| whom.split(" or ").any(|name| name == party);
        codes.contains(&code.as_str())
            && match citation {
                Citation::Request(id) => entries.iter().any(|index| request_of(index) == Some(*id)),
                Citation::Entries(custodian, range) => whom == custodian && is_within(range),
                Citation::FalseReceipt(custodian, liar) => {
                    whom == custodian
                        && liar.get().is_some_and(|liar| is_within(&(0..liar.sent() + 1)))
                }
                Citation::Keys(keys) => keys.iter().any(|key| what.contains(&key.to_string())),
                Citation::Successors(at, keys) => {
                    whom == at && self.successor_in(finding).is_some_and(|new| keys.contains(&new))
                }
                Citation::Deletions(all) => all.iter().any(|id| what.contains(&id.to_string())),
                Citation::Time(party, period) => is_about(party) && names_time_in(what, period),
                Citation::Disclosure(home, ms) => {
                    is_about(home) && what.contains(&quorate_protocol::time(*ms))
                }
                Citation::FirstPolicy(home) => {
                    let policy = self.model.charters.revisions[0].policy().policy.id();
                    is_about(home) && what.contains(&policy.to_string()[..16])
                }
                Citation::Acceptance(of) => what.contains(&format!("log of {of} was accepted")),
                Citation::Checkpoint(custodian, sizes) => {
                    let size = what.split(' ').find_map(|word| word.parse().ok());
                    whom == custodian && size.is_some_and(|size| sizes.contains(&size))
                }
            }
    }

    /// Lists the machines that a fault or a jump has cut off, within seconds of an uptime.
    fn hosts_hit_near(&self, at_ms: u64) -> BTreeSet<Host> {
        let faults = self.nemesis.history().filter(|fault| {
            fault.from_ms <= at_ms + RECEIPT_MS_MAX && at_ms <= fault.until_ms() + RECOVERY_MS / 2
        });
        faults.flat_map(Fault::cut_off_hosts).collect()
    }

    /// Whether a fault hit the custodian of a release, or the node that asked, while its receipt was on its way.
    fn may_have_lost_receipt(&self, finding: &Finding) -> Option<bool> {
        let seen = self.logs.get(&finding.whom, *finding.entries.first()?)?;
        let home = seen.entry.home.as_ref()?.as_str();
        let asker = Host { site: site_of(home), number: seen.entry.event.release()?.node as u8 };
        let hit = self.hosts_hit_near(seen.seen_ms);
        let is_hit_at =
            |hit: &BTreeSet<Host>, cluster| hit.iter().any(|host| host.site == site_of(cluster));
        // While the home may have no leader, the receipt waits in the memory of the node that asked.
        let later = (seen.seen_ms..).step_by(1000).map(|ms| self.hosts_hit_near(ms));
        let mut waiting = later.take_while(|hit| is_hit_at(hit, home));
        let is_hit = is_hit_at(&hit, &finding.whom) || waiting.any(|hit| hit.contains(&asker));
        let mut lost = self.model.homes.get(home)?.lost_uptimes_ms.iter();
        Some(is_hit || lost.any(|period| period.contains(&seen.seen_ms)))
    }

    /// Returns the key that has replaced the one which a finding names.
    fn successor_in(&self, finding: &Finding) -> Option<KeyId> {
        let all = self.logs.entries.values().flat_map(|log| log.values());
        let lines = all.flat_map(|seen| &seen.entry.keys);
        lines
            .filter(|line| finding.what.contains(&line.key.to_string()))
            .find_map(|line| line.successor)
    }

    /// Whether a fault kept a new key from a custodian, and the clocks then skipped the day for its delivery.
    fn has_skipped_delivery(&self, finding: &Finding) -> Option<bool> {
        let destroyed = self.logs.get(&finding.whom, *finding.entries.first()?)?;
        let all = || self.logs.entries.values().flat_map(|log| log.values());
        let new = self.successor_in(finding)?;
        let stored = all().find(|seen| seen.entry.keys.iter().any(|line| line.key == new))?;
        let sites = [&finding.whom, stored.entry.home.as_ref()?.as_str()].map(site_of);
        let is_hit =
            self.hosts_hit_near(stored.seen_ms).iter().any(|host| sites.contains(&host.site));
        Some(is_hit && destroyed.seen_ms < stored.seen_ms + DELIVERY_MS_MAX)
    }

    /// Whether the one custodian that recorded a checkpoint did so in a period that its home has lost.
    fn disputes_lost_checkpoint(&self, finding: &Finding) -> Option<bool> {
        let ((home, _), (custodian, index)) =
            (finding.whom.split_once(" or ")?, finding.first_entry()?);
        let seen_ms = self.logs.get(custodian, index)?.seen_ms;
        let mut lost = self.model.homes.get(home)?.lost_uptimes_ms.iter();
        Some(lost.any(|period| (period.start..period.end + RECOVERY_MS).contains(&seen_ms)))
    }

    fn is_explained(&self, finding: &Finding) -> bool {
        let mut excuses = self.model.excuses.iter();
        excuses.any(|(codes, citation)| self.cites(finding, codes, citation))
            || match finding.code.as_str() {
                NO_RECEIPT => self.may_have_lost_receipt(finding) == Some(true),
                "home_restored" => {
                    self.model.homes.get(finding.whom.as_str()).is_some_and(|h| h.has_takeover)
                }
                "register_disputed" => self.disputes_lost_checkpoint(finding) == Some(true),
                "destroyed_without_successor" => self.has_skipped_delivery(finding) == Some(true),
                code @ "margin_lost" => {
                    self.cites(finding, &[code], &Citation::Keys(self.keys_of_former_custodian()))
                }
                _ => finding.severity == "note" || self.is_truly_unfinished(finding),
            }
    }

    /// Whether a test could not be made because its home has lost a move, and still uses the old shares.
    fn is_gap_of_lost_move(&self, [check, whom, what]: [&str; 3], began_ms: u64) -> bool {
        let (outdated, others): (Vec<_>, Vec<_>) =
            self.homes().into_iter().partition(|home| self.model.homes[home].has_lost_move);
        if outdated.is_empty() || !["drill", "possession"].contains(&check) {
            return false;
        }
        // After one refusal, the home waits for no other custodian. And it never ends the move.
        let names_custodian = what.contains("did not answer") || what.contains("were moving");
        outdated.contains(&whom)
            || names_custodian
                && others.iter().all(|home| had_no_trouble(home, whom, began_ms) == Some(true))
    }

    /// Notes it as a misdeed of a home with old disks if a replaced custodian has got a new share.
    pub fn look_at_replaced_custodian(&mut self) {
        let replacement = self.model.replacement.as_ref();
        let Some(old) = replacement.filter(|r| r.stage == MoveStage::Finished).map(|r| r.old)
        else {
            return;
        };
        for home in self.homes() {
            let Some(back_ms) = self.model.homes[home].rolled_back_ms else { continue };
            // An audit allows a day for wrong clocks.
            let is_new =
                |row: &ShareRow| row.home.as_str() == home && row.stored_ms > back_ms + DAY_MS;
            // A move that found no key to move is in no log.
            let ends_policy = |entry: &Entry| {
                entry.home.as_ref().is_some_and(|of| of.as_str() == home)
                    && matches!(&entry.event, Event::MoveRetire { batch, .. } if batch.from != batch.to)
            };
            let logs = self
                .logs
                .entries
                .values()
                .filter(|log| log.values().any(|seen| ends_policy(&seen.entry)));
            if logs.count() >= 2 && self.stored_shares(old).iter().any(|(_, row)| is_new(row)) {
                self.model.misdeeds.push(Misdeed {
                    what: format!("{home} gave a new share to the replaced custodian {old}"),
                    codes: &["old_policy_used"],
                    citation: Citation::FirstPolicy(home),
                    witness: old,
                    due_ms: now_ms(),
                });
            }
        }
    }

    /// Returns the custodian that is gone, and the states that an audit may give it.
    fn former_custodian(&self) -> Option<(&'static str, &'static [&'static str])> {
        let replacement = self.model.replacement.as_ref()?;
        // Retired cosignatures no longer confirm the auditor's copy.
        let mut entries = self.logs.entries.values().flat_map(|log| log.values());
        let is_renewed = entries.any(|seen| matches!(seen.entry.event, Event::KeyPeriod { .. }));
        let states: &[&str] = match replacement.stage {
            _ if replacement.is_lost => &["lost"],
            MoveStage::Left if replacement.has_ended_log && !is_renewed => &["left"],
            // A decision whose command failed may still have ended the log.
            MoveStage::Left => &["removed", "left"],
            _ => return None,
        };
        Some((replacement.old, states))
    }

    /// Lists the keys that have shares only under the policy that named a custodian which is gone.
    fn keys_of_former_custodian(&self) -> Vec<KeyId> {
        let policy = self.model.charters.newest().policy().policy.id();
        let is_old = |row: &ShareRow| {
            row.policy != policy && row.newer.iter().all(|newer| newer.policy != policy)
        };
        self.openable_keys(|_, row| self.former_custodian().is_some() && is_old(row))
    }

    /// Returns a shredded key of a chat in use that only just enough custodians hold.
    fn shredded_key_at_risk(&self) -> Option<KeyId> {
        let shares =
            Vec::from_iter(self.custodians().into_iter().flat_map(|at| self.stored_shares(at)));
        let is_in_use = |row: &ShareRow| {
            let chat = self.model.chats.iter().find(|chat| chat.id == row.chat.to_string());
            row.expires_ms.is_none()
                && chat.is_some_and(|chat| chat.is_live && chat.deleters.is_empty())
        };
        self.model.shredded_keys.iter().copied().find(|key| {
            shares.iter().filter(|(other, row)| other == key && is_in_use(row)).count() == THRESHOLD
        })
    }

    /// Judges the result of `quorate audit run`. Returns false if the auditor has to try again.
    ///
    /// A fault during the audit, or shortly before it, explains gaps and findings about late work.
    pub fn check_audit(&mut self, reply: &Reply, is_disturbed: bool) -> bool {
        let Some(report) = reply.json_lines().find(|line| line.get("findings").is_some()) else {
            if !is_disturbed {
                let what = format!("the audit has no result: {}", reply.last_line());
                self.violate(Invariant::HonestAudit, None, what);
            }
            return !is_disturbed;
        };
        self.copy_new_entries();
        let findings = Vec::<Finding>::deserialize(&report["findings"]).unwrap();
        let (mut lasting, mut passing) = (Vec::new(), Vec::new());
        for finding in findings.iter().filter(|finding| !self.is_explained(finding)) {
            let Finding { code, whom, entries, what, .. } = finding;
            let what = format!("the audit says {code} about {whom} {entries:?}: {what}");
            let lacks_witnesses =
                code == "log_not_believed" && what.contains("cosignatures do not meet");
            // A custodian goes by its log's time when it gives up waiting for cosignatures.
            let is_ahead = code == "log_outdated" && self.logs.ahead_ms_of(whom) > 0;
            // While a custodian is down, only its witnesses' logs show its rollback.
            let lacks_log = code == "log_rolled_back" && what.contains("do not say what was lost");
            let list =
                if lacks_witnesses || lacks_log || is_ahead || PASSING.contains(&code.as_str()) {
                    &mut passing
                } else {
                    &mut lasting
                };
            list.push((Invariant::HonestAudit, what));
        }
        for gap in report["inconclusive"].as_array().unwrap() {
            let [check, whom, what] =
                ["check", "whom", "what"].map(|name| gap[name].as_str().unwrap());
            let mut failed = self.model.failed_executions.iter();
            let has_no_result = check == "order_results"
                && failed.any(|(home, order)| *home == whom && what.contains(order));
            if !has_no_result && !self.is_gap_of_lost_move([check, whom, what], reply.began_ms) {
                passing.push((
                    Invariant::HonestAudit,
                    format!("the audit cannot check {check} of {whom}: {what}"),
                ));
            }
        }
        if let Some((old, states)) = self.former_custodian() {
            let state = &report["custodians"][old]["state"];
            if !states.iter().any(|expected| state == expected) {
                let what = format!("the audit lists the former custodian {old} as {state}");
                passing.push((Invariant::HonestAudit, what));
            }
        }
        let omissions = self.omissions(&report, &findings).into_iter();
        passing.extend(omissions.map(|what| (Invariant::DishonestAudit, what)));
        let is_final = passing.is_empty() || !is_disturbed;
        if is_final {
            lasting.append(&mut passing);
            self.model.misdeeds.retain(|misdeed| misdeed.due_ms > now_ms());
            self.model.drill_ms = None;
            self.model.homes.values_mut().for_each(|home| home.restore_ms = None);
        }
        // A finding names only the first key of its entry.
        let unexplained = findings.iter().filter(|finding| !self.is_explained(finding));
        let cited = unexplained.filter_map(|f| self.logs.get(&f.whom, *f.entries.first()?));
        let keys = cited.flat_map(|seen| &seen.entry.keys).map(|line| line.key.to_string());
        self.note_entries_about(&String::from_iter(keys));
        passing.iter().for_each(|(_, what)| self.deployment.note(&format!("      {what}")));
        lasting.into_iter().for_each(|(invariant, what)| self.violate(invariant, None, what));
        // Later audits then compare with the new history.
        for Finding { id, .. } in findings.iter().filter(|f| f.code == "log_rewritten") {
            self.quorate(format!(
                "--deployment auditor audit acknowledge {id} --keep audits --key auditor.key \
                 --by auditor --reason rollback"
            ));
        }
        is_final
    }

    /// Lists what a report should say, but does not.
    fn omissions(&self, report: &Value, findings: &[Finding]) -> Vec<String> {
        let is_due = |ms: u64| (ms..ms + EVIDENCE_KEPT_MS).contains(&now_ms());
        let has = |list: &Value, fits: fn(&Value) -> bool| {
            list.as_array().into_iter().flatten().any(fits)
        };
        let mut omissions = Vec::new();
        if self.model.drill_ms.is_some_and(is_due)
            && !has(&report["changes"], |change| change["kind"] == quorate_log::RESTORE_DRILL)
        {
            omissions.push("the audit does not list a drill".into());
        }
        for (name, home) in &self.model.homes {
            let restores = &report["homes"][name]["register"]["restores"];
            let warns = |f: &Finding| {
                f.code == "home_restored" && f.whom == *name && f.severity == "warning"
            };
            if home.restore_ms.is_some_and(is_due)
                && home.rolled_back_ms.is_none()
                && !(has(restores, |restore| restore["backup_ms"].is_u64())
                    && findings.iter().any(warns))
            {
                omissions.push(format!("the audit does not list a restore of {name}"));
            }
        }
        for Misdeed { what, codes, citation, due_ms, .. } in &self.model.misdeeds {
            if is_due(*due_ms) && !findings.iter().any(|f| self.cites(f, codes, citation)) {
                omissions.push(format!("no finding reports that {what}"));
            }
        }
        // The finding names only the first of its keys.
        if let Some(key) = self.shredded_key_at_risk()
            && findings.iter().all(|finding| finding.code != "margin_lost")
        {
            omissions.push(format!(
                "no finding reports that the shredded key {key} has no fault tolerance"
            ));
        }
        omissions
    }
}
