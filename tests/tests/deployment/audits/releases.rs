//! Signs a manifest, and compares files and running nodes with it, as `docs/audit.md` says.

use super::audit::{auditor, text, value};
use super::verdicts::{run, select, state_of, until};
use crate::world::{CUSTODIANS, World, topology};
use quorate_tests::deployment::binary;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Makes a release in the directory `version`, whose only file is `program`.
fn release(world: &World, version: &str, program: &Path) -> PathBuf {
    let dir = world.scratch().join(version);
    std::fs::create_dir(&dir).unwrap();
    std::os::unix::fs::symlink(program, dir.join("quorate-node")).unwrap();
    let sums = Command::new("sha256sum").arg("quorate-node").current_dir(&dir).output().unwrap();
    let sums = String::from_utf8(sums.stdout).unwrap();
    let (manifest, key) = (dir.join("MANIFEST"), world.scratch().join("release.key"));
    let unsigned = format!("quorate-release-manifest 1\nversion: {version}\ncommit: 3f2a\n{sums}");
    std::fs::write(&manifest, unsigned).unwrap();
    world.quorate_ok(&["release", "sign", text(&manifest), "--key", text(&key)]);
    manifest
}

fn unpublished(audit: &Value) -> BTreeSet<&str> {
    let found = select(&audit["findings"], "code", "program_unpublished");
    found.into_iter().map(|finding| finding["whom"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn an_audit_names_every_party_whose_program_is_in_no_release() {
    let world = World::start(&topology(1, [1; 3], ""));
    auditor(&world);
    let [key, other, kept] = ["release.key", "other", "kept"].map(|n| world.scratch().join(n));
    let made = value(
        world.quorate(&["--json", "release", "init-key", "--no-passphrase", "--out", text(&key)]),
        0,
    );
    let (public, wrong) =
        (made["public"].as_str().unwrap(), format!("ed25519:{}", "11".repeat(32)));
    std::fs::write(&other, "another program").unwrap();
    let older = release(&world, "0.8.0", &other);
    let current = release(&world, "0.9.0", &binary("quorate-node").unwrap());

    let verify = |manifest: &Path, key: &str| {
        world
            .quorate(&["release", "verify", text(manifest), "--release-key", key, text(&other)])
            .code
    };
    assert_eq!(verify(&older, public), Some(0));
    assert_eq!(verify(&older, &wrong), Some(1));
    assert_eq!(verify(&current, public), Some(1));
    std::fs::write(&other, "changed after the build").unwrap();
    let signed = world.quorate(&["release", "sign", text(&older), "--key", text(&key)]);
    assert!(signed.code == Some(1) && signed.err.contains("differs"), "{signed:?}");

    let with = |manifest, key| run(&world, &kept, &["--releases", manifest, "--release-key", key]);
    assert_eq!(with(text(&current), &wrong).code, Some(2));
    let everybody = BTreeSet::from_iter(CUSTODIANS.into_iter().chain(["ae"]));
    until(
        || with(text(&older), public),
        |code, audit| code == Some(1) && unpublished(audit) == everybody,
    );
    until(|| with(text(&current), public), |code, _| code == Some(0));
    let remembered = until(|| run(&world, &kept, &[]), |code, _| code == Some(0));
    assert_eq!(state_of(&remembered, "programs"), "done");
}
