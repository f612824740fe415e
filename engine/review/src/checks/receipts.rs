//! Checks that every receipt has a log entry, and that every logged release has a receipt.
//!
//! It gets only the receipts and releases that `batches` could not match.

use super::PROOF_MS_MAX;
use super::restores::Losses;
use crate::checklist::{Check, DESCRIPTOR_NEXT};
use crate::finding::{Code, Finding, Notes, disputants};
use crate::input::{AuditInfo, Party, ReceiptLine};
use crate::replay::{Replay, ReplayedLogs};
use crate::saved::{ReleaseRecord, Remainder};
use quorate_authz::periods::{CustodianKeys, KeyStanding};
use quorate_core::types::{CustodianId, DeploymentId, HomeId, WallMs};
use quorate_protocol::api::journal::RECEIPT_MS_MAX;
use quorate_protocol::peer::Receipt;
use std::collections::{BTreeMap, BTreeSet};

/// How long a home keeps receipts, less one day for clock skew.
pub(super) const KEPT_MS: u64 = RECEIPT_MS_MAX - 24 * 60 * 60 * 1000;

/// Returns `None` unless one of the custodian's keys signed the receipt.
///
/// A descriptor names only the last few periods, and its custodian writes that list. So the keys
/// that are `logged` count, too.
pub(super) fn standing(
    deployment: &DeploymentId,
    line: &ReceiptLine,
    keys: &CustodianKeys,
    logged: &[[u8; 32]],
) -> Option<KeyStanding> {
    let receipt = Receipt::from(line);
    let is_by =
        |key: &[u8; 32]| receipt.verify(deployment, &line.custodian, &line.request, key).is_ok();
    let described = keys.signer(|period| is_by(&period.log_key.0)).map(|(_, standing)| standing);
    described.or_else(|| logged.iter().any(is_by).then_some(KeyStanding::Retired))
}

/// Judges delays as of `made_ms`, and missing receipts as of the journal's date.
pub(crate) fn compare(
    (about, made_ms): (&AuditInfo, WallMs),
    (home, losses): (&HomeId, &mut Losses),
    remainders: &[(&CustodianId, &Remainder)],
    parties: &[Party],
    logs: &ReplayedLogs<'_>,
    notes: &mut Notes,
) {
    let complete = !notes.is_inconclusive(Check::Receipts, home.as_str());
    let mut seen: BTreeSet<(&CustodianId, u64)> = BTreeSet::new();
    let mut ahead: BTreeMap<&CustodianId, u64> = BTreeMap::new();
    for (line, release) in remainders.iter().flat_map(|(_, left)| &left.receipts) {
        let party = parties.iter().find(|p| p.name == line.custodian.as_str());
        let by = &line.custodian;
        let Some(Party { keys, .. }) = party.filter(|p| !p.home) else {
            // The note about a former custodian says that its releases are unknown.
            if !about.ended.contains(by) && !notes.is_inconclusive(Check::Receipts, by.as_str()) {
                let what =
                    format!("home {home} has receipts of {by}, whose descriptor is not here");
                notes.inconclusive(Check::Receipts, by.as_str(), what, DESCRIPTOR_NEXT);
            }
            continue;
        };
        let logged = logs.get(by).map_or(&[][..], |(log, _)| &log.log_keys);
        let standing = match standing(&about.deployment, line, keys, logged) {
            Some(standing) => standing,
            // The key may be newer than the descriptor. The audit reports the missing log.
            None if notes.is_inconclusive(Check::Logs, by.as_str()) => continue,
            None => {
                let what = format!("{by} did not sign the receipt for its entry {}", line.entry);
                let whom =
                    if keys.retired.is_empty() { home.to_string() } else { disputants(home, by) };
                notes.found.add_about(Code::ReceiptInvented, &whom, line, what);
                continue;
            }
        };
        seen.insert((&line.custodian, line.entry));
        let Some((log, size)) = logs.get(&line.custodian) else {
            continue;
        };
        let is_foreign = |r: &ReleaseRecord| {
            let may_be_forged = standing == KeyStanding::Retired && r.request != line.request;
            r.leaf == line.leaf.0 && (may_be_forged || !r.is_to(home))
        };
        if release.as_ref().is_some_and(is_foreign) {
            let what = format!(
                "home {home} shows a receipt for entry {} of {by}, which answered another home or request",
                line.entry
            );
            notes.found.add_about(Code::ReceiptInvented, &disputants(home, by), line, what);
            continue;
        }
        match contradiction((line, release.as_ref()), log, *size, made_ms) {
            Some((code, what)) => {
                let what = format!("{what} (in the journal of home {home})");
                let finding = Finding::new(code, by.as_str(), vec![line.entry], what);
                let finding = finding.identified_by((line.entry, line.time_ms));
                notes.found.push(finding.signed_with(standing));
            }
            None if line.entry >= *size && !log.is_former => {
                *ahead.entry(&line.custodian).or_default() += 1
            }
            None => {}
        }
    }
    let journal_ms = made_ms.min(about.journals_ms.get(home).copied().unwrap_or(0));
    let (from, to) = (made_ms.saturating_sub(KEPT_MS), journal_ms.saturating_sub(PROOF_MS_MAX));
    for (custodian, left) in remainders.iter().filter(|(id, _)| logs.contains_key(id)) {
        for &(entry, time_ms) in &left.releases {
            if complete
                && (from..to).contains(&time_ms)
                && !seen.contains(&(*custodian, entry))
                && !losses.explain_receipt(custodian, entry, time_ms)
            {
                let what = format!(
                    "home {home} shows no receipt for shares that {custodian} released to it"
                );
                notes.found.add_at(Code::ReceiptHidden, custodian.as_str(), (entry, time_ms), what);
            }
        }
    }
    for (custodian, count) in ahead {
        let what = format!("it has not published {count} releases of the last minute");
        let next = "run `quorate audit run` again in two minutes";
        notes.inconclusive(Check::Receipts, custodian.as_str(), what, next);
    }
}

fn contradiction(
    (line, release): (&ReceiptLine, Option<&ReleaseRecord>),
    log: &Replay,
    size: u64,
    made_ms: WallMs,
) -> Option<(Code, String)> {
    let entry = line.entry;
    let found =
        |code, but| Some((code, format!("it signed a receipt for entry {entry}, but {but}")));
    let contradicted = |but| found(Code::ReceiptContradicted, but);
    match release {
        Some(r) if r.leaf != line.leaf.0 || r.request != line.request => {
            contradicted("the log has a different entry there")
        }
        Some(r) if r.released => None,
        // A home journals a receipt only if shares came with it.
        Some(_) => found(Code::ReleaseConcealed, "that entry denies the shares that the home got"),
        // The entry was pruned, and only its hash remains.
        None if entry < log.from => None,
        None if entry < size => contradicted("that entry is not a release"),
        // Entry times never decrease.
        None if line.time_ms < log.time_ms => contradicted("published later entries without it"),
        None if log.is_former && log.governance.left.is_some() => {
            found(Code::ReleaseConcealed, "it had ended its log without any share")
        }
        None if log.is_former => None,
        None if line.time_ms.saturating_add(PROOF_MS_MAX) < made_ms => {
            found(Code::ReceiptUnproven, "did not publish it within a minute")
        }
        None => None,
    }
}
