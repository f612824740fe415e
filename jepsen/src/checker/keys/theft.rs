//! Checks that stolen data reveals no canary, and no key unless the custodians satisfy the policy.
//!
//! As a control, `attack.json` ([`Attack`]) must include an authorised set for each key. The result
//! is saved as `attack.loot.json`, so that the run can be checked again without its images.

use crate::checker::attacker::{Attack, AttackResult, attack};
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use serde_json::json;

pub const CHECKER: Checker = Checker::new("theft", judge);

pub(super) fn run_attack(test: &TestRecord, file: &str) -> Result<(Attack, AttackResult), String> {
    attack_or_load(test, file, "loot.json", |of| attack(&test.dir, of))
}

/// Runs the attack that `file` describes, or loads its saved result if the images are gone.
pub(super) fn attack_or_load<T: serde::Serialize + serde::de::DeserializeOwned>(
    test: &TestRecord,
    file: &str,
    result_extension: &str,
    run: impl FnOnce(&Attack) -> Result<T, String>,
) -> Result<(Attack, T), String> {
    let path = test.dir.join(file);
    let text = std::fs::read_to_string(&path)
        .map_err(|e| format!("{file}: {e}: the run did not record it"))?;
    let of: Attack = serde_json::from_str(&text).map_err(|e| format!("{file}: {e}"))?;
    let kept = path.with_extension(result_extension);
    let mut stolen = of.sites.iter().flat_map(|site| &site.files);
    if !stolen.all(|f| test.dir.join(f).exists())
        && let Ok(text) = std::fs::read_to_string(&kept)
    {
        let loot = serde_json::from_str(&text).map_err(|e| format!("{}: {e}", kept.display()))?;
        return Ok((of, loot));
    }
    let loot = run(&of)?;
    crate::store::write_json(&kept, &loot).map_err(|e| format!("{e:#}"))?;
    Ok((of, loot))
}

fn judge(test: &TestRecord) -> Judgement {
    let (attack, loot) = run_attack(test, "attack.json")?;
    let (targets, busy) = (attack.targets.len(), !attack.busy.is_empty());
    let found = loot.canaries.iter().chain(&loot.breaches).chain(&loot.closed);
    let found: Vec<Evidence> = found.cloned().map(Evidence::from).collect();
    let silent = loot.without_control(targets);
    let targets = targets + loot.key_splits;
    let details = json!({
        "bytes": loot.bytes, "shares": loot.shares, "combinations": loot.combinations,
        "targets": targets, "open_in_busy_memory": loot.busy, "opened_by_allowed_sets": loot.allowed.len(), "without_control": silent,
    });
    let unopened = format!("{} of {targets} data keys: the control failed", silent.len());
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(
            targets == 0 || !silent.is_empty(),
            format!("no allowed set of custodians opened {unopened}"),
        )
        .unknown_if(
            busy && loot.busy == 0,
            "no key was found in the memory of working homes: that control failed",
        ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::attacker::fixture;
    use crate::checker::testing::{Directory, record};
    use crate::verdict::Verdict;
    use serde_json::Value as Json;

    fn check(dir: &Directory, json: &Json) -> Verdict {
        dir.write("attack.json", json.to_string());
        let mut test = record("");
        test.dir = dir.0.clone();
        CHECKER.check(&test).verdict
    }

    #[test]
    fn clean_images_are_true_only_with_the_control() {
        let dir = Directory::new("theft");
        assert_eq!(check(&dir, &fixture::deployment(&dir, &["at", "ch"])), Verdict::True);
        assert_eq!(check(&dir, &fixture::deployment(&dir, &["at"])), Verdict::Unknown);
        let all = fixture::deployment(&dir, &["at", "ch", "de"]);
        dir.write("images/home.img", format!("{{\"text\":\"{}\"}}", fixture::CANARY));
        assert_eq!(check(&dir, &all), Verdict::False);
        std::fs::remove_dir_all(dir.0.join("images")).unwrap();
        assert_eq!(check(&dir, &all), Verdict::False, "as it was found then");
        std::fs::remove_file(dir.0.join("attack.loot.json")).unwrap();
        assert_eq!(check(&dir, &all), Verdict::Unknown);
    }
}
