//! An auditor who operates no home audits two of them, with and without their journals.

use crate::audits::audit::{auditor, text, value};
use crate::audits::verdicts::{could_not_tell, select};
use crate::simulated;
use crate::world::{HOME, SECOND_HOME, World, run};
use quorate_client::deployment::ClientFile;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Copies the charter and all descriptors into a new directory, as an outsider gets them.
pub(super) fn trust_dir(world: &World) -> PathBuf {
    let (dir, charter) = (world.scratch().join("trust"), "deployment.charter");
    std::fs::create_dir(&dir).unwrap();
    std::fs::copy(world.dir().join(HOME).join("trust").join(charter), dir.join(charter)).unwrap();
    for name in world.d.layout.clusters.iter().map(|cluster| &cluster.name) {
        let descriptor = world.dir().join(name).join("descriptor.json");
        std::fs::copy(descriptor, dir.join(format!("{name}.json"))).unwrap();
    }
    dir
}

/// Runs a command as the tester at `home`, and returns its JSON.
pub(super) fn at(world: &World, home: &str, args: &[&str]) -> Value {
    value(world.quorate(&[&["--json", "--home", home], args].concat()), 0)
}

#[test]
#[ignore = "slow"]
fn an_audit_is_clean_only_with_one_journal_of_each_home() {
    let Some(world) = World::simulated(&super::topology("")) else { return };
    let (key, scratch) = (auditor(&world), world.scratch());
    world.person();
    let ruling = scratch.join("demand.pdf");
    std::fs::write(&ruling, "the demand").unwrap();
    for home in [HOME, SECOND_HOME] {
        let chat = at(&world, home, &["chat", "create", "audited"]);
        let (chat, client) = (chat["id"].as_str().unwrap(), world.client_of(home));
        // The lease ends, so that the read needs a release.
        simulated::skip(Duration::from_secs(3_600));
        world.wait(client.page(chat, 0, 1)).unwrap();
        let today = quorate_client::now_ms().to_string();
        let mut enter = vec!["home", "disclosure", "enter", "--legal-basis", "file 7"];
        enter.extend(["--document", text(&ruling), "--category", "times", "--date", &today]);
        at(&world, home, &[&enter[..], &["--accounts", "1", "--records", "5"]].concat());
    }
    // Releases of the last minute need no receipt.
    simulated::sleep(Duration::from_secs(70));
    let guessed = world.quorate(&["audit", "journal", "--out", text(&scratch.join("any.json"))]);
    assert!(guessed.code == Some(2) && guessed.err.contains("--home"), "{guessed:?}");
    let [ae, us] = [HOME, SECOND_HOME].map(|home| {
        let file = scratch.join(format!("{home}.journal"));
        assert_eq!(at(&world, home, &["audit", "journal", "--out", text(&file)])["home"], home);
        file
    });

    let (outside, keep) = (scratch.join("outside"), scratch.join("kept"));
    let mut file = ClientFile::from_layout(&world.d.layout);
    (file.operator, file.trust) = (Default::default(), Some(trust_dir(&world)));
    std::fs::create_dir(&outside).unwrap();
    file.write(&outside).unwrap();
    let keystore = world.dir().join("keystores/tester");
    let quorate = |args: &[&str]| {
        let own = ["--json", "--deployment", text(&outside), "--keystore", text(&keystore)];
        run("quorate", &[&own[..], args].concat())
    };
    let audit = |journals: &[&PathBuf]| {
        let mut args = vec!["audit", "run", "--key", text(&key), "--keep", text(&keep)];
        args.extend(journals.iter().flat_map(|file| ["--journal", text(file)]));
        quorate(&args)
    };

    let partial = could_not_tell(audit(&[&ae]), "policies", "quorate audit journal --home us");
    assert_eq!(select(&partial["inconclusive"], "check", "policies")[0]["whom"], SECOND_HOME);
    assert_eq!(select(&partial["checklist"], "check", "receipts")[0]["state"], "not_possible");
    assert_eq!(partial["metadata"], Value::Null);
    let twice = audit(&[&ae, &ae]);
    assert!(
        twice.code == Some(2) && format!("{twice:?}").contains("two of the journals"),
        "{twice:?}"
    );
    let renamed = scratch.join("renamed.journal");
    let content = std::fs::read_to_string(&ae).unwrap();
    std::fs::write(&renamed, content.replace(r#"\"home\":\"ae"#, r#"\"home\":\"us"#)).unwrap();
    let forged = audit(&[&ae, &renamed]);
    assert!(
        forged.code == Some(2) && format!("{forged:?}").contains("no node of home us"),
        "{forged:?}"
    );

    let whole = value(audit(&[&ae, &us]), 0);
    assert_eq!((&whole["clean"], &whole["metadata"]["disclosures"]), (&json!(true), &json!(2)));
    for home in [HOME, SECOND_HOME].map(|name| &whole["homes"][name]) {
        assert!(home["receipts"].as_u64() >= Some(2), "{home}");
        assert_eq!(home["drill"]["authorised"], json!([3, 3]), "{home}");
    }

    // A bundle has both journals, and its report names both operators.
    let (bundle, page) = (scratch.join("audit.bundle"), scratch.join("report.html"));
    let export = ["audit", "export", "--key", text(&key), "--keep", text(&keep), "--out"];
    value(quorate(&[&export[..], &[text(&bundle)]].concat()), 0);
    let report = ["audit", "report", "--bundle", text(&bundle), "--html", text(&page)];
    let report =
        value(quorate(&[&report[..], &["--from", "2020-01-01", "--to", "2100-01-01"]].concat()), 0);
    let page = std::fs::read_to_string(page).unwrap();
    for (home, country) in [(HOME, "United Arab Emirates"), (SECOND_HOME, "United States")] {
        let entity = report["homes"][home]["operator"]["entity"].as_str().unwrap();
        assert!(page.contains(&format!("{entity}, {country}")), "{entity}, {country}");
    }

    // A receipt that the second home loses is reported, and the finding names that home.
    std::fs::write(keep.join("homes/us/receipts.json"), "{}").unwrap();
    let found = value(quorate(&["audit", "verify", text(&keep)]), 1);
    let hidden = select(&found["findings"], "code", "release_without_receipt");
    let names_us = |f: &&Value| f["what"].as_str().unwrap().starts_with("home us");
    assert!(!hidden.is_empty() && hidden.iter().all(names_us), "{}", found["findings"]);
}
