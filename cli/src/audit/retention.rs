//! Erases who requested which chat from a kept directory.

use super::files::{Dir, SUPERSEDED, damaged};
use crate::output::time;
use quorate_client::exit::Failure;
use quorate_core::types::{CustodianId, WallMs};
use quorate_log::publish::{BundleFields, WIDTH};
use quorate_review::{Audit, Expiry, counted, expiry_file, log_file, read_json};
use serde::Serialize;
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
        let name = expiry_file(custodian);
        let former: Expiry = read_json(dir, &name).map_err(damaged)?.unwrap_or_default();
        let findings = audit.findings.iter().filter(|f| f.whom == custodian.as_str());
        let evidence = findings.flat_map(|f| f.entries.clone()).chain(former.evidence).collect();
        let before_ms = before_ms.min(log.last_ms.saturating_add(1)).max(former.before_ms);
        // The record comes first: without it, the custodian would be blamed for the missing fields.
        dir.write_json(&name, &Expiry { before_ms, size: log.size.max(former.size), evidence })?;
        out.requests += erase(dir, custodian)?;
    }
    Ok(out)
}

/// Applies a log's recorded expiry to all copies of its fields, and counts the affected entries.
pub fn erase(dir: &Dir, custodian: &CustodianId) -> Result<usize, Failure> {
    let expiry: Option<Expiry> = read_json(dir, &expiry_file(custodian)).map_err(damaged)?;
    let Some(expiry) = expiry else { return Ok(0) };
    let expired = expiry.commitments(dir, custodian);
    let copies = superseded(dir)?.into_iter().map(|ms| format!("{SUPERSEDED}/{ms}/"));
    let mut erased = 0;
    for prefix in copies.chain([String::new()]) {
        let folder = prefix + &log_file(custodian, "openings");
        if !dir.path(&folder).exists() {
            continue;
        }
        for name in (0..expiry.size.div_ceil(WIDTH.into())).map(|n| format!("{folder}/{n}")) {
            // A custodian's malformed file is for the audit to report.
            let Ok(Some(mut file)) = read_json::<BundleFields>(dir, &name) else { continue };
            let before = file.entries.len();
            file.entries
                .retain(|e| !e.disclosed_fields.iter().any(|f| expired.contains(&f.commitment())));
            if file.entries.len() < before {
                erased += before - file.entries.len();
                dir.write_json(&name, &file)?;
            }
        }
    }
    Ok(erased)
}
