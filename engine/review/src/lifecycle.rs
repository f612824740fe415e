//! Tracks findings across audits: open, acknowledged, remedied, and reopened if they recur.

use crate::examine::Audit;
use crate::finding::Finding;
use quorate_core::types::WallMs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Shortest id prefix that selects a finding.
const ID_CHARS_MIN: usize = 6;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum FindingState {
    Open,
    /// A person has taken responsibility. Later audits still check for it.
    Acknowledged {
        by: String,
        why: String,
        at_ms: WallMs,
    },
    /// A later audit no longer found it.
    Remedied {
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
    pub fn needs_attention(&self) -> bool {
        self.state == FindingState::Open && self.finding.counts()
    }
}

/// Merges a new audit into the tracked findings.
///
/// A finding does not become remedied while a check of its subject is inconclusive.
pub fn renew(kept: Vec<TrackedFinding>, audit: &Audit) -> Vec<TrackedFinding> {
    let now_ms = audit.about.made_ms;
    let mut found: BTreeSet<&str> = audit.findings.iter().map(|f| f.id.as_str()).collect();
    let looked = |whom: &str| !audit.inconclusive.iter().any(|u| u.whom == whom);
    let mut out = Vec::with_capacity(kept.len());
    for mut one in kept {
        let gone = matches!(one.state, FindingState::Remedied { .. });
        if found.remove(one.finding.id.as_str()) {
            one.last_ms = now_ms;
            if gone {
                one.state = FindingState::Open;
            }
        } else if !gone && looked(&one.finding.whom) {
            one.state = FindingState::Remedied { at_ms: now_ms };
        }
        out.push(one);
    }
    let new = audit.findings.iter().filter(|f| found.remove(f.id.as_str()));
    out.extend(new.map(|finding| TrackedFinding {
        finding: finding.clone(),
        first_ms: now_ms,
        last_ms: now_ms,
        state: FindingState::Open,
    }));
    out
}

/// Acknowledges the open findings that match an id prefix or a code.
///
/// Returns their number, and fails if there are none.
pub fn acknowledge(
    kept: &mut [TrackedFinding],
    which: &str,
    (by, why): (&str, &str),
    at_ms: WallMs,
) -> Result<usize, String> {
    let named = |f: &Finding| {
        f.code.name() == which || which.len() >= ID_CHARS_MIN && f.id.starts_with(which)
    };
    let open = kept.iter_mut().filter(|k| k.state == FindingState::Open && named(&k.finding));
    let mut count = 0;
    for one in open {
        count += 1;
        one.state = FindingState::Acknowledged { by: by.to_owned(), why: why.to_owned(), at_ms };
    }
    match count {
        0 => Err(format!("no open finding has the id or the code {which:?}")),
        n => Ok(n),
    }
}
