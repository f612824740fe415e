//! Checks that a custodian node releases nothing while it is partitioned from its majority.
//!
//! A release that began before the partition may still complete during it.

use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::json;

pub const CHECKER: Checker = Checker::new("no-release-below-quorum", judge);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MinorityRecord {
    custodian: String,
    node: u64,
    from_ms: u64,
    to_ms: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AnswerRecord {
    custodian: String,
    node: u64,
    begun_ms: u64,
    ended_ms: u64,
    released: bool,
}

fn judge(test: &TestRecord) -> Judgement {
    let minorities: Vec<MinorityRecord> = records::read(test, "minorities")?;
    let answers: Vec<AnswerRecord> = records::read(test, "answers")?;
    let (mut found, mut tried) = (Vec::new(), 0_u64);
    for MinorityRecord { custodian, node, from_ms, to_ms } in &minorities {
        let within = |a: &&AnswerRecord| {
            (&a.custodian, &a.node) == (custodian, node)
                && *from_ms <= a.begun_ms
                && a.ended_ms <= *to_ms
        };
        for AnswerRecord { begun_ms, ended_ms, released, .. } in answers.iter().filter(within) {
            tried += 1;
            if *released {
                let when = format!("from {begun_ms} to {ended_ms} ms");
                found.push(format!("{custodian} node {node} released a share {when}, cut off from its majority from {from_ms} to {to_ms} ms").into());
            }
        }
    }
    let details = json!({"cuts": minorities.len(), "answers": answers.len(), "tried": tried});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(tried == 0, "no partitioned node received a request"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn only_what_begins_and_ends_in_the_cut_counts() {
        let dir = Directory::new("no-release");
        let cut = "{\"custodian\":\"ch\",\"node\":1,\"from_ms\":100,\"to_ms\":200}\n";
        let answer = |node, begun, ended, released| {
            format!(
                "{{\"custodian\":\"ch\",\"node\":{node},\"begun_ms\":{begun},\"ended_ms\":{ended},\"released\":{released}}}\n"
            )
        };
        let check = |answers: &[String]| {
            let test = with_records(&dir, &[("minorities", cut), ("answers", &answers.concat())]);
            CHECKER.check(&test).verdict
        };
        let refused = answer(1, 110, 120, false);
        assert_eq!(
            check(&[refused.clone(), answer(1, 90, 120, true), answer(2, 110, 120, true)]),
            Verdict::True
        );
        assert_eq!(check(&[refused, answer(1, 110, 120, true)]), Verdict::False);
        assert_eq!(check(&[answer(2, 110, 120, true)]), Verdict::Unknown);
    }
}
