//! Checks that only valid grants give access, and that each refusal has the right code.
//!
//! A device must be able to read until its revocation is requested, and not after it is confirmed.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::{Kind, Value};
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("grants", judge);

/// The expected problem code for each form of invalid grant.
const REFUSALS: [(&str, &str); 7] = [
    ("over", "grant_expired"),
    ("early", "grant_not_yet"),
    ("stretched", "grant_signature"),
    ("elsewhere", "grant_chat"),
    ("nothing", "grant_chat"),
    ("other-home", "grant_other_home"),
    ("bare", "grant_secret"),
];

fn wrong(form: &str, answer: &Value) -> Option<String> {
    let refusal = REFUSALS.iter().find(|(f, _)| *f == form);
    let expected = match refusal {
        Some((_, code)) => Value::Text((*code).into()),
        None => Value::keyword("text"),
    };
    (*answer != expected)
        .then(|| format!("a grant that is {form} was answered {answer}, not {expected}"))
}

/// History indexes of the first request and the first confirmation of a device's revocation.
#[derive(Default)]
struct Revocation {
    asked: Option<u64>,
    done: Option<u64>,
}

fn judge(test: &TestRecord) -> Judgement {
    let mut revoked: BTreeMap<&Value, Revocation> = BTreeMap::new();
    for op in test.history.operations().filter(|op| op.invoked.f == "revoke") {
        let of = revoked.entry(&op.invoked.value).or_default();
        of.asked = of.asked.or(Some(op.invoked.index));
        let done = op.completed.filter(|c| c.kind == Kind::Ok);
        of.done = of.done.into_iter().chain(done.map(|c| c.index)).min();
    }
    let (mut found, mut opened, mut refused) = (Vec::new(), 0_u64, 0_u64);
    for (begun, end) in test.history.succeeded("show") {
        if let Some([_, Value::Keyword(form), answer]) = end.value.as_list() {
            match answer.is_keyword("text") {
                true => opened += 1,
                false => refused += 1,
            }
            let why = wrong(form, answer);
            found.extend(why.map(|why| Evidence::new(why, [begun.index, end.index])));
        }
    }
    for (begun, end) in test.history.succeeded("read-as") {
        let Some([device, answer]) = end.value.as_list() else {
            continue;
        };
        let of = revoked.get(device);
        let over = of.and_then(|r| r.done).is_some_and(|done| done < begun.index);
        let asked = of.and_then(|r| r.asked).is_some_and(|asked| asked < end.index);
        let why = match answer.is_keyword("text") {
            true if over => format!("device {device} could read after it was revoked"),
            false if !asked => format!("device {device} was refused: {answer}"),
            _ => continue,
        };
        found.push(Evidence::new(why, [begun.index, end.index]));
    }
    let details = json!({"opened": opened, "refused": refused, "revoked": revoked.len()});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(opened == 0 || refused == 0, "no grant was answered, or none was refused"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict;

    const USUAL: &str = "0 invoke show [1 :good]
        0 ok show [1 :good :text]
        0 invoke show [1 :over]
        0 ok show [1 :over \"grant_expired\"]\n";

    fn check(more: &str) -> Verdict {
        CHECKER.check(&record(&format!("{USUAL}{more}"))).verdict
    }

    #[test]
    fn every_answer_to_a_grant_is_right_or_the_run_is_false() {
        assert_eq!(check(""), Verdict::True);
        let show = |form: &str, answer: &str| {
            format!("1 invoke show [1 :{form}]\n1 ok show [1 :{form} {answer}]")
        };
        assert_eq!(check(&show("stretched", ":text")), Verdict::False);
        assert_eq!(check(&show("stretched", "\"grant_signature\"")), Verdict::True);
        assert_eq!(check(&show("early", "\"grant_expired\"")), Verdict::False);
        assert_eq!(check(&show("good", "\"grant_expired\"")), Verdict::False);
        assert_eq!(CHECKER.check(&record("")).verdict, Verdict::Unknown);
    }

    #[test]
    fn a_revoked_device_reads_nothing_from_its_confirmation_on() {
        let read = |answer: &str| format!("1 invoke read-as 2\n1 ok read-as [2 {answer}]\n");
        let revoke = "2 invoke revoke 2\n2 ok revoke 2\n";
        let (text, refused) = (read(":text"), read("\"device_revoked\""));
        assert_eq!(check(&[&text, revoke, &refused].concat()), Verdict::True);
        assert_eq!(check(&[revoke, &text].concat()), Verdict::False);
        assert_eq!(check(&[&refused, revoke].concat()), Verdict::False, "too early");
        let meanwhile =
            "2 invoke revoke 2\n1 invoke read-as 2\n2 ok revoke 2\n1 ok read-as [2 :text]";
        assert_eq!(check(meanwhile), Verdict::True);
    }
}
