//! Tracks findings across audits: open, acknowledged, remedied, and reopened if they recur.

use crate::checklist::Check;
use crate::examine::Audit;
use crate::finding::{Claim, Code, Finding, Severity};
use quorate_core::types::WallMs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Shortest id prefix that selects a finding.
const ID_CHARS_MIN: usize = 6;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum FindingState {
    Open,
    /// A person has taken responsibility. Later audits still check for it.
    Acknowledged,
    /// A later audit no longer found it.
    Remedied {
        at_ms: WallMs,
    },
    /// A later audit could not check it again, because the fields of its entries had expired.
    Expired {
        at_ms: WallMs,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrackedFinding {
    pub finding: Finding,
    pub first_ms: WallMs,
    pub last_ms: WallMs,
    pub state: FindingState,
}

impl TrackedFinding {
    pub fn is_remedied(&self) -> bool {
        matches!(self.state, FindingState::Remedied { .. })
    }
}

/// Whether `audit` would have reported this finding.
fn would_find(audit: &Audit, finding: &Finding) -> bool {
    let code = finding.code;
    let is_unaudited = |other: &Finding| {
        other.code == Code::HomeUnaudited && finding.whom.split(' ').next() == Some(&other.whom)
    };
    let is_needed = |check| match check {
        Check::OrderDocuments | Check::OrderResults => code.is_of_orders(),
        Check::Programs => code == Code::ProgramUnpublished,
        Check::Possession => code.is_of_possession(),
        Check::Drill => {
            matches!(code, Code::DrillFailed | Code::DrillOpened | Code::DrillContradicted)
        }
        _ => true,
    };
    audit.more == 0
        && audit.findings.iter().all(|f| f.code.can_be_acknowledged() && !is_unaudited(f))
        && !audit.inconclusive.iter().any(|u| is_needed(u.check))
}

/// Whether `audit` may have lacked disclosed fields that showed the finding.
fn needs_expired(audit: &Audit, finding: &Finding) -> bool {
    let log = audit.logs.iter().find(|(id, _)| id.as_str() == finding.whom);
    let Some(fields_from) = log.map(|(_, log)| log.fields_from) else { return false };
    // Nothing undoes what an entry proves. It may have depended on an older one, such as a removal.
    let is_final = (finding.severity, finding.claim) == (Severity::Breach, Claim::Proven)
        && !finding.code.is_of_logs();
    finding.entries.iter().any(|entry| *entry < fields_from || (is_final && fields_from > 0))
}

/// Merges a new audit into the tracked findings.
///
/// A finding does not become remedied while a check that it depends on is inconclusive, or because
/// its evidence has expired.
pub fn renew(mut kept: Vec<TrackedFinding>, audit: &Audit) -> Vec<TrackedFinding> {
    let now_ms = audit.about.made_ms;
    let seen = |finding: &Finding, first_ms| TrackedFinding {
        finding: finding.clone(),
        first_ms,
        last_ms: now_ms,
        state: if finding.acknowledged.is_some() {
            FindingState::Acknowledged
        } else {
            FindingState::Open
        },
    };
    let mut found: BTreeMap<_, _> = audit.findings.iter().map(|f| (f.id.as_str(), f)).collect();
    for one in &mut kept {
        let is_pending = matches!(one.state, FindingState::Open | FindingState::Acknowledged);
        if let Some(finding) = found.remove(one.finding.id.as_str()) {
            *one = seen(finding, one.first_ms);
        } else if is_pending && would_find(audit, &one.finding) {
            one.state = match needs_expired(audit, &one.finding) {
                true => FindingState::Expired { at_ms: now_ms },
                false => FindingState::Remedied { at_ms: now_ms },
            };
        }
    }
    let new = audit.findings.iter().filter_map(|f| found.remove(f.id.as_str()));
    kept.extend(new.map(|finding| seen(finding, now_ms)));
    kept
}

/// Selects the open findings that match an id prefix or a code. Fails if there is none.
pub fn select_open<'a>(audit: &'a Audit, which: &str) -> Result<Vec<&'a Finding>, String> {
    let named = |f: &Finding| {
        f.code.name() == which || which.len() >= ID_CHARS_MIN && f.id.starts_with(which)
    };
    let open: Vec<_> = audit.findings.iter().filter(|f| f.is_open() && named(f)).collect();
    match open.iter().find(|f| !f.code.can_be_acknowledged()) {
        Some(f) => Err(format!(
            "{} cannot be acknowledged, because the audit has not seen the true log of {}",
            f.code, f.whom
        )),
        None if open.is_empty() => {
            Err(format!("no open finding has the id or the code \"{which}\""))
        }
        None => Ok(open),
    }
}
