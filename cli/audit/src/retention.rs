//! Erases who requested which chat from a kept directory.

use super::files::{Dir, SUPERSEDED, damaged};
use super::saved;
use quorate_client::exit::Failure;
use quorate_core::types::{CustodianId, WallMs};
use quorate_log::Hash;
use quorate_log::publish::{BundleFields, EntryFields};
use quorate_protocol::erasure::DELETION_EVIDENCE_MS;
use quorate_review::{
    Audit, DAY_MS, Expiry, counted, expiry_file, fields_file, log_file, read_json,
};
use quorate_terminal::output::time;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;

/// The result of [`expire`].
#[derive(Debug, Serialize)]
pub struct Expired {
    pub before_ms: WallMs,
    /// Log entries whose disclosed fields were erased.
    pub requests: usize,
    /// Folders that were deleted from [`SUPERSEDED`].
    pub superseded: usize,
}

impl fmt::Display for Expired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (requests, before) = (counted(self.requests, "request"), time(self.before_ms));
        let folders = counted(self.superseded, "folder");
        write!(
            f,
            "Erased who made {requests} for keys before {before}, and deleted {folders} of superseded evidence"
        )
    }
}

/// Lists the times at which evidence was set aside.
fn superseded(dir: &Dir) -> Result<Vec<WallMs>, Failure> {
    let path = dir.path(SUPERSEDED);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let all = path.read_dir().map_err(|e| Failure::file("read", &path, &e))?;
    Ok(all.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// Erases the requests that `audit` has read and that are older than `before_ms`.
pub fn expire(dir: &Dir, audit: &Audit, before_ms: WallMs) -> Result<Expired, Failure> {
    let mut out = Expired { before_ms, requests: 0, superseded: 0 };
    for ms in superseded(dir)?.into_iter().filter(|ms| *ms < before_ms) {
        let path = dir.path(&format!("{SUPERSEDED}/{ms}"));
        std::fs::remove_dir_all(&path).map_err(|e| Failure::file("remove", &path, &e))?;
        out.superseded += 1;
    }
    for (custodian, log) in &audit.logs {
        if log.retention.oldest_ms.is_none_or(|ms| ms >= before_ms) {
            continue;
        }
        let former = read_expiry(dir, custodian)?.unwrap_or_default();
        let findings = audit.findings.iter().filter(|f| f.whom == custodian.as_str());
        let evidence = findings.flat_map(|f| f.entries.clone()).chain(former.evidence).collect();
        let before_ms = before_ms.min(log.last_ms.saturating_add(1)).max(former.before_ms);
        // The saved state knows who made the requests of the log's last weeks.
        if before_ms.saturating_add(DELETION_EVIDENCE_MS + DAY_MS) > log.last_ms {
            saved::discard(dir, custodian)?;
        }
        let (size, next_bundle) = (log.size.max(former.size), former.next_bundle);
        // The record comes first: without it, the custodian would be blamed for the missing fields.
        dir.write_json(
            &expiry_file(custodian),
            &Expiry { before_ms, size, evidence, next_bundle },
        )?;
        out.requests += erase(dir, custodian)?;
    }
    Ok(out)
}

/// Erases the entries that have one of the `expired` commitments, and counts them.
pub fn erase_from(file: &mut BundleFields, expired: &BTreeSet<Hash>) -> usize {
    let is_expired =
        |e: &mut EntryFields| e.disclosed_fields.iter().any(|f| expired.contains(&f.commitment()));
    file.entries.extract_if(.., is_expired).count()
}

pub fn read_expiry(dir: &Dir, custodian: &CustodianId) -> Result<Option<Expiry>, Failure> {
    read_json(dir, &expiry_file(custodian)).map_err(damaged)
}

/// Applies a log's recorded expiry to all copies of its fields, and counts the affected entries.
pub fn erase(dir: &Dir, custodian: &CustodianId) -> Result<usize, Failure> {
    let Some(mut expiry) = read_expiry(dir, custodian)? else { return Ok(0) };
    let copies = superseded(dir)?.into_iter().map(|ms| format!("{SUPERSEDED}/{ms}/"));
    let mut copies = Vec::from_iter(copies.chain([String::new()]));
    copies.retain(|prefix| dir.path(&(prefix.clone() + &log_file(custodian, "openings"))).exists());
    let (log, mut erased) = ((custodian, dir.log_size(custodian)?), 0);
    for bundle in expiry.next_bundle.. {
        let Some(expired) = expiry.commitments(dir, log, bundle) else { break };
        for name in copies.iter().map(|prefix| prefix.clone() + &fields_file(custodian, bundle)) {
            // A custodian's malformed file is for the audit to report.
            let Ok(Some(mut file)) = read_json::<BundleFields>(dir, &name) else { continue };
            let count = erase_from(&mut file, &expired);
            if count > 0 {
                erased += count;
                dir.write_json(&name, &file)?;
            }
        }
        // Without its entries, nothing says which fields of a bundle are due.
        if !expired.is_empty() {
            expiry.next_bundle = bundle;
        }
    }
    dir.write_json(&expiry_file(custodian), &expiry)?;
    Ok(erased)
}
