//! Checks that no remaining key opens a removed text, and that no key was destroyed too early.
//!
//! The keys of admin lists are not attacked: they are meant to open removed texts for 48 hours.

use super::theft::attack_or_load;
use crate::checker::attacker::texts::{KeyRecord, recover};
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use serde_json::json;

pub const CHECKER: Checker = Checker::new("unreadable", judge);

/// How far the corrected clocks of home and custodian may differ in a run with clock faults.
const SKEW_MS: u64 = 3_000;

pub(super) fn skew_ms(test: &TestRecord) -> u64 {
    SKEW_MS * u64::from(test.history.faults().iter().any(|fault| fault.begun.f.contains("clock")))
}

fn judge(test: &TestRecord) -> Judgement {
    let (keys, cores) = (records::read::<KeyRecord>(test, "keys")?, records::read(test, "memory")?);
    let (_, loot) = attack_or_load(test, "attack.json", "texts.json", |attack| {
        recover(&test.dir, attack, &keys, &cores)
    })?;
    let leased = loot.destroyed_in_memory.iter();
    let mut found: Vec<Evidence> =
        leased.map(|at| format!("a destroyed key: {at}").into()).collect();
    for (begun, end) in test.history.succeeded("delete").chain(test.history.succeeded("edit")) {
        let Some(v) = begun.value.as_list().and_then(|list| list.get(1)?.as_int()) else {
            continue;
        };
        for (opened, how) in [(&loot.by_key, "a live key"), (&loot.by_list, "a live key's list")] {
            let what = format!("text {v} was removed, but {how} decrypts it");
            found
                .extend(opened.contains(&v).then(|| Evidence::new(what, [begun.index, end.index])));
        }
    }
    let skew_ms = skew_ms(test);
    let erased = Vec::from_iter(keys.iter().filter_map(|record| Some((record, record.erased_ms?))));
    for (record, erased_ms) in &erased {
        if record.retired_ms.is_none_or(|at| at > erased_ms + skew_ms) {
            found.push(format!("key {} was destroyed while its epoch used it", record.key).into());
        }
    }
    let controls = [erased.len(), loot.by_key.len(), loot.by_list.len(), loot.live_in_memory];
    let details = json!({
        "keys_destroyed": controls[0], "texts_opened_by_key": controls[1],
        "texts_opened_by_list": controls[2], "live_keys_in_memory": controls[3],
    });
    let why = format!("a control found nothing: {details}");
    Ok(CheckResult::from_findings(found, details).unknown_if(controls.contains(&0), why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, record, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn an_opened_text_a_kept_key_or_an_early_destruction_is_a_violation() {
        let (dir, id) = (Directory::new("unreadable"), "00".repeat(16));
        let sites = [json!({"name": "ae", "files": ["removed.img"]})];
        dir.write(
            "attack.json",
            json!({"deployment": id, "canaries": [], "sites": sites}).to_string(),
        );
        for (field, value, retired_ms, verdict) in [
            ("by_key", json!([2]), Some(5), Verdict::True),
            ("by_key", json!([2]), Some(6), Verdict::False),
            ("by_key", json!([2]), None, Verdict::False),
            ("by_key", json!([1]), Some(5), Verdict::False),
            ("by_list", json!([1]), Some(5), Verdict::False),
            ("by_list", json!([]), Some(5), Verdict::Unknown),
            ("destroyed_in_memory", json!(["ae/1"]), Some(5), Verdict::False),
        ] {
            let mut loot = json!({"by_key": [2], "by_list": [3], "destroyed_in_memory": [], "live_in_memory": 1});
            loot[field] = value;
            dir.write("attack.texts.json", loot.to_string());
            let key = json!({
                "key": id, "chat": id.repeat(2), "epoch": 0, "holders": [],
                "retired_ms": retired_ms, "erased_ms": 5,
            });
            let mut test =
                with_records(&dir, &[("keys", &key.to_string()), ("memory", "\"core\"")]);
            test.history = record("0 invoke edit [0 1 2]\n0 ok edit [0 1 2]").history;
            assert_eq!(CHECKER.check(&test).verdict, verdict, "{loot} {retired_ms:?}");
        }
    }
}
