//! Generates the table of docs/audit/findings.md, and checks that it is current.

use crate::generated::check_page;
use quorate_review::Code;

const HEADER: &str = "\n| code | severity | evidence | meaning | to do |\n|---|---|---|---|---|\n";

fn row(code: Code) -> String {
    let (severity, claim) = (code.severity(), code.claim());
    let (meaning, next) = (code.meaning(), code.next());
    assert!(meaning.ends_with('.'), "{code}: write its doc comment in full sentences");
    let remark = if code.can_be_acknowledged() { "" } else { " Nobody can acknowledge it." };
    format!("| `{code}` | {severity} | {claim} | {meaning}{remark} | {next} |\n")
}

/// Auditors must be able to look up every finding code.
#[test]
fn the_reference_of_findings_is_current() {
    let mut codes = Code::ALL.to_vec();
    codes.sort_by_key(|code| code.name());
    let mut table = String::from(HEADER);
    for code in codes {
        table.push_str(&row(code));
    }
    check_page("docs/audit/findings.md", "findings", &table);
}
