//! Reads the entries of audited logs again, and says where they are incomplete.

use crate::checklist::Check;
use crate::examine::Audit;
use crate::finding::Code;
use crate::input::{Files, LogFiles};
use quorate_core::types::CustodianId;
use quorate_log::publish::{LogRange, check_bundle};
use quorate_log::{DisclosedField, Entry};
use std::collections::{BTreeMap, BTreeSet};

/// Passes each entry to `each`, with its unverified fields. Skips logs whose hashes are wrong.
///
/// Begins each log at `from`, if that has it.
pub(super) fn each_entry(
    files: &dyn Files,
    audit: &Audit,
    from: &BTreeMap<CustodianId, u64>,
    mut each: impl FnMut(&Entry, &[DisclosedField]),
) {
    for (custodian, log) in &audit.logs {
        if audit.findings.iter().any(|f| f.code == Code::LogBroken && f.whom == custodian.as_str())
        {
            continue;
        }
        let files = LogFiles { files, custodian };
        let from = log.from.max(from.get(custodian).copied().unwrap_or(0));
        let range = LogRange { custodian, size: log.size, from, previous_ms: 0 };
        for bundle in range.bundles() {
            let mut fields = files.fields(bundle).unwrap_or_default();
            for checked in check_bundle(&range, &files, bundle).0 {
                each(&checked.entry, &fields.remove(&checked.index).unwrap_or_default());
            }
        }
    }
}

/// Lists the reasons why the logs of an audit may not show everything that happened.
pub fn gaps(audit: &Audit) -> Vec<String> {
    let needed = [Check::Entries, Check::Cosignatures, Check::Witnesses];
    let missing = audit.inconclusive.iter().filter(|u| needed.iter().any(|c| c.needs(u.check)));
    let mut out: BTreeSet<_> =
        missing.map(|u| format!("{}: {}; {}", u.whom, u.what, u.next)).collect();
    let doubtful = [
        Code::LogRolledBack,
        Code::ReceiptContradicted,
        Code::ReceiptUnproven,
        Code::ReleaseConcealed,
        Code::DecisionUnauthorised,
        Code::IdentityOther,
    ];
    // An acknowledgement does not bring lost entries back.
    let found = audit.findings.iter().filter(|f| f.code.is_of_logs() || doubtful.contains(&f.code));
    out.extend(
        found.map(|f| format!("{} has the finding {}; see `quorate audit verify`", f.whom, f.code)),
    );
    for (id, tenure) in audit.custodians.iter().filter(|(_, t)| t.overlaps(&audit.period)) {
        let unknown = tenure.end.iter().flat_map(|end| &end.unknown);
        out.extend(unknown.map(|what| format!("{id}: {what}")));
    }
    if audit.period.from_ms > audit.date.ms {
        out.insert("the period begins after the audit; run `quorate audit run` again".to_owned());
    }
    out.extend((audit.more > 0).then(|| "the audit has too many findings to list".to_owned()));
    out.into_iter().collect()
}
