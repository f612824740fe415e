//! Checks that every receipt has a log entry, and that every logged release has a receipt.

use crate::finding::{Code, Notes};
use crate::input::{AuditInfo, Party, ReceiptLine};
use crate::replay::{Replay, ReplayedLogs};
use quorate_core::types::{CustodianId, HomeId, WallMs};
use quorate_home::RECEIPT_MS_MAX;
use quorate_protocol::peer::Receipt;
use std::collections::{BTreeMap, BTreeSet};

/// A custodian must publish a receipt's entry within this time.
pub const PROOF_MS_MAX: u64 = 60_000;
/// How long a home keeps receipts, less one day for clock skew.
const KEPT_MS: u64 = RECEIPT_MS_MAX - 24 * 60 * 60 * 1000;

pub(crate) fn compare(
    about: &AuditInfo,
    home: &HomeId,
    receipts: &BTreeSet<ReceiptLine>,
    parties: &[Party],
    logs: &ReplayedLogs<'_>,
    notes: &mut Notes,
) {
    let (found, made_ms) = (&mut notes.found, about.made_ms);
    let mut seen: BTreeSet<(&CustodianId, u64)> = BTreeSet::new();
    let mut ahead: BTreeMap<&CustodianId, u64> = BTreeMap::new();
    for line in receipts {
        let party = parties.iter().find(|p| p.name == line.custodian.as_str());
        let (receipt, by) = (Receipt::from(line), &line.custodian);
        let signed = |key| receipt.verify(&about.deployment, by, &line.request, &key).is_ok();
        if !party.and_then(|p| p.log).is_some_and(signed) {
            let what = format!("{by} did not sign the receipt for its entry {}", line.entry);
            found.add(Code::ReceiptInvented, "home", Vec::new(), what);
            continue;
        }
        seen.insert((&line.custodian, line.entry));
        let Some((log, size)) = logs.get(&line.custodian) else {
            continue;
        };
        match contradiction(line, log, *size, made_ms) {
            Some((code, what)) => found.add(code, line.custodian.as_str(), vec![line.entry], what),
            None if line.entry >= *size => *ahead.entry(&line.custodian).or_default() += 1,
            None => {}
        }
    }
    let (from, to) = (made_ms.saturating_sub(KEPT_MS), made_ms.saturating_sub(PROOF_MS_MAX));
    for (custodian, (log, _)) in logs {
        for (entry, release) in &log.releases {
            let due = release.released && (from..to).contains(&release.time_ms);
            if due && log.is_to(release, home) && !seen.contains(&(*custodian, *entry)) {
                let what = "shares were released, but the home has no receipt for them";
                found.add(Code::ReceiptHidden, custodian.as_str(), vec![*entry], what);
            }
        }
    }
    for (custodian, count) in ahead {
        let what = format!("it has not published {count} releases of the last minute: audit again");
        notes.inconclusive(custodian.as_str(), what);
    }
}

fn contradiction(
    line: &ReceiptLine,
    log: &Replay,
    size: u64,
    made_ms: WallMs,
) -> Option<(Code, String)> {
    let entry = line.entry;
    let found =
        |code, but| Some((code, format!("it signed a receipt for entry {entry}, but {but}")));
    let contradicted = |but| found(Code::ReceiptContradicted, but);
    match log.releases.get(&entry) {
        Some(r) if r.leaf == line.leaf.0 && r.request == Some(line.request) => None,
        Some(_) => contradicted("the log has a different entry there"),
        // The entry was pruned, and only its hash remains.
        None if entry < log.from => None,
        None if entry < size => contradicted("that entry is not a release"),
        // Entry times never decrease.
        None if line.time_ms < log.time_ms => contradicted("published later entries without it"),
        None if line.time_ms.saturating_add(PROOF_MS_MAX) < made_ms => {
            found(Code::ReceiptUnproven, "did not publish it within a minute")
        }
        None => None,
    }
}
