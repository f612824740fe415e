//! Personal certificates from request to revocation, following docs/operations/keys.md.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, Ran, World, eventually, libfaketime, node, quorate_shifted, topology};
use quorate_client::deployment::Deployment;
use quorate_protocol::backup::{
    BackupPurpose, BackupRequest, Manifest, RunBackupStep, SnapshotRequest,
};
use std::time::Duration;

const USAGE: i32 = 2;
const UNAVAILABLE: i32 = 3;
const DENIED: i32 = 7;
const FREEZE: &str = "quorate custodian freeze ch --reason seizure";

/// Returns a shell in which `quorate` runs as a new person.
pub fn add(world: &World, company: &str, name: &str, roles: &str) -> Shell {
    let shell = Shell::new(world.scratch());
    shell.set("COMPANY_DIR", world.dir().join(company).display()).set("OWN_DIR", name);
    shell.set("PERSON", name).set("ROLES", roles).set("QUORATE_DEPLOYMENT", name);
    shell.run("keys#add-a-person");
    shell
}

#[track_caller]
fn expect(ran: Ran, code: i32, text: &str) {
    assert!(
        ran.code == Some(code) && (ran.out.contains(text) || ran.err.contains(text)),
        "{ran:?}"
    );
}

#[test]
#[ignore = "slow"]
fn people_act_only_in_their_roles_until_they_expire_or_are_revoked() {
    let Some(faketime) = libfaketime("personal certificates") else { return };
    let mut world = World::start(&topology(1, [1, 2, 1], ""));
    dangerous_steps_ask_first(&world);
    a_backup_machine_only_backs_up(&world);

    let (ada, ch) = (add(&world, "ch", "ada", "freeze"), node("ch", 1));
    expect(ada.execute("quorate cluster finalize-upgrade ch"), DENIED, "needs the role operate");
    expect(ada.execute("quorate setup status"), 0, "is: has revision 1 in effect");
    let later = quorate_shifted("+91d")
        .arg("--deployment")
        .arg(world.scratch().join("ada"))
        .args(FREEZE.split(' ').skip(1))
        .output()
        .unwrap();
    for part in ["of ada at ch expired at 2", "nothing was done", "person renew ada"] {
        assert!(String::from_utf8_lossy(&later.stderr).contains(part), "{later:?}");
    }

    // With a certificate that is 85 days old, both the program and the node warn.
    let renew = format!(
        r#"LD_PRELOAD={faketime} FAKETIME=-85d quorate --deployment "$COMPANY_DIR" person renew ada --no-push --out ada.person
        quorate --deployment "$COMPANY_DIR" setup push; quorate person install ada.person"#
    );
    expect(ada.execute(&renew), 0, "Installed");
    let (status, warning) = (ada.execute("quorate custodian status ch"), "ada at ch expires at 2");
    assert!(status.out.contains(warning) && status.err.contains(warning), "{status:?}");
    let left_s = world.metric(&ch, r#"quorate_credential_expires_seconds{kind="person"}"#);
    assert!((4.0..=5.0).contains(&(left_s / 86_400.0)), "{left_s}");
    expect(ada.execute("cp -a ada stolen; cp -a ada foreign"), 0, "");
    ada.run("keys#renew-a-certificate");
    ada.run("keys#add-a-person/3");
    assert!(!format!("{:?}", ada.execute("quorate custodian status ch")).contains(warning));

    let foreign = format!("cp cron/operator.* foreign; {FREEZE} --deployment foreign");
    expect(ada.execute(&foreign), DENIED, "refused your certificate");
    expect(ada.execute(FREEZE), 0, "Froze all chats");
    let public = ada.execute("quorate --json audit init-key --out auditor.key | jq -j .public").out;
    world.decide("ch", &["admit-auditor", &format!("eva={public}"), "--for-days", "3"]);
    let key = world.scratch().join("auditor.key");
    let show = ["--json", "log", "show", "ch", "--key", key.to_str().unwrap(), "--count", "1000"];
    let named = eventually(Duration::from_secs(60), || {
        let entries = world.quorate(&show);
        anyhow::ensure!(entries.out.contains(r#""name":"ada""#), "{entries:?}");
        Ok(())
    });
    named.unwrap();
    expect(ada.execute("quorate custodian status ch"), 4, "auditor eva expires at 2");
    let log = std::fs::read_to_string(world.d.log_of(&ch)).unwrap();
    assert!(log.lines().any(|line| line.contains("\"ada\"") && line.contains("role")), "{log}");

    world.d.stop(&ch).unwrap();
    expect(ada.try_run("keys#revoke-a-person"), UNAVAILABLE, "may still work");
    world.d.start_node(&ch).unwrap();
    ada.run_until("keys#revoke-a-person", "Revoked ada");
    for dir in ["ada", "stolen"] {
        expect(ada.execute(&format!("{FREEZE} --deployment {dir}")), DENIED, "was revoked");
    }
    assert!(world.metric(&ch, r#"quorate_operator_refused_total{reason="revoked"}"#) >= 2.0);

    // The root key can replace even the last operator.
    let company = world.dir().join("ch");
    let first = quorate_deployment::pki::Entity::open(&company).unwrap().local_operator().unwrap();
    ada.set("PERSON", first.name).set("QUORATE_DEPLOYMENT", company.display());
    expect(ada.try_run("keys#revoke-a-person"), USAGE, "last person who can operate");
    for _ in 0..2 {
        expect(ada.execute(r#"quorate person revoke "$PERSON" --yes"#), 0, "Revoked");
    }
    expect(world.quorate(&["cluster", "show", "ch"]), DENIED, "was revoked");
    ada.set("PERSON", "bo").set("ROLES", "operate").set("OWN_DIR", company.display());
    ada.run("keys#add-a-person");
    expect(world.quorate(&["cluster", "show", "ch"]), 0, "voter");
}

fn dangerous_steps_ask_first(world: &World) {
    let shell = Shell::of(world);
    expect(shell.execute("quorate cluster remove-node is --node 2"), USAGE, "the only voter of is");
    // Id 0 is refused at once, while an unreachable node would be retried.
    let replace = "quorate cluster replace-node is --node 2 --with 0 --address 127.0.0.1:1";
    assert!(shell.execute(replace).err.contains("no node was removed"));
    assert_eq!(world.quorate_ok(&["cluster", "show", "is"]).matches(": voter").count(), 2);
    // Node 1 stands for a replacement that an interrupted command has already added.
    let address = world.d.node(&node("is", 1)).peer;
    let replace = format!("quorate cluster replace-node is --node 2 --with 1 --address {address}");
    expect(shell.execute(&replace), USAGE, "the only voter of is");
    expect(shell.execute(&format!("{replace} --yes")), 0, "Removed node 2");
}

fn a_backup_machine_only_backs_up(world: &World) {
    world.chat("backed up");
    let cron = add(world, HOME, "cron", "backup");
    let backup =
        "mkdir backups; quorate home backup $PWD/backups; quorate home backup verify $PWD/backups";
    expect(cron.execute(backup), 0, "");
    expect(cron.execute("quorate home backup --disable"), DENIED, "needs the role operate");
    expect(cron.execute("quorate status"), DENIED, "needs the role view");

    let home =
        Deployment::find(Some(&world.scratch().join("cron"))).unwrap().operator(HOME).unwrap();
    let send = |body| world.wait(home.call(&RunBackupStep { body }));
    let begun =
        send(BackupRequest::Begin { first_ms: None, reached_ms: 0, purpose: BackupPurpose::Once });
    let empty: Manifest = serde_json::from_value(begun.unwrap()).unwrap();
    let invented = Manifest { shards: vec![vec![[7; 32]]; empty.shards.len()], ..empty.clone() };
    for (step, why) in [
        (SnapshotRequest::Sign(invented), "differs from the pages"),
        (SnapshotRequest::Sign(empty.clone()), "differs from the pages"),
        (SnapshotRequest::Complete(empty.at_ms), "no signed manifest"),
    ] {
        let refusal = send(BackupRequest::Snapshot(empty.at_ms, step)).unwrap_err();
        assert!(refusal.to_string().contains(why), "{refusal}");
    }

    let issue =
        "quorate home service-credential issue --name bot --everybody --days 3 --out bot.key";
    let status = Shell::of(world).execute(&format!("{issue}; quorate status"));
    expect(status, 0, "the service credential bot expires at 2");
}
