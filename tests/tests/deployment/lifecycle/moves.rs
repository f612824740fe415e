//! Moves of shares, with the commands of `docs/operations/companies.md`.

mod restored;

use super::guide::Shell;
use super::restore::lose_home;
use crate::audits::audit::{auditor, value};
use crate::world::{CUSTODIANS, HOME, World, eventually, node, offline, topology, topology_text};
use anyhow::{Context, ensure};
use quorate_authz::membership::ChatChange;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::charter::{Charter, Terms};
use quorate_deployment::pki::entity::Entity;
use quorate_home_node::shard::shard_of;
use quorate_net::failpoints::EXIT_FAILPOINT;
use quorate_node::embedded::topology::Topology;
use quorate_protocol::api::drills::{DrilledKey, PostDrill};
use quorate_protocol::api::moves::{MoveProgress, MoveState};
use quorate_protocol::api::{Deletion, DeletionLevel, ShareStatus};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);
const NEXT: &str = "next.charter";
const LAST: &str = "last.charter";
const ALL: [&str; 4] = ["ch", "is", "nz", "sg"];

/// Builds four custodians, of which any two of `members` open a key.
fn four(members: &[&str]) -> Topology {
    with_spares(members, &["nz"])
}

/// Like [`four`], with these custodians beside the usual three.
fn with_spares(members: &[&str], spares: &[&str]) -> Topology {
    Topology::parse("custodians with spares", &text_with_spares(members, spares)).unwrap()
}

fn text_with_spares(members: &[&str], spares: &[&str]) -> String {
    let mut text =
        topology_text(1, [1; 3], "").replace(&format!("{CUSTODIANS:?}"), &format!("{members:?}"));
    for spare in spares {
        let fields = ["name", "jurisdiction", "entity", "provider", "network"]
            .map(|f| format!("{f} = \"{spare}\"\n"));
        text += &format!("[[custodian]]\nnodes = 1\n{}", fields.concat());
    }
    text
}

fn start(world: &mut World, custodians: &[&str]) {
    custodians.iter().chain([&HOME]).for_each(|name| world.d.start_node(&node(name, 1)).unwrap());
    world.wait_ready();
}

fn restart(world: &mut World, name: &str, env: &[(&str, &str)]) {
    world.d.kill(&node(name, 1));
    world.d.start_node_with(&node(name, 1), env).unwrap();
}

/// Creates chats with two keys each: that of the profile, and that of the messages.
fn chats<const N: usize>(world: &World) -> [String; N] {
    std::array::from_fn(|_| {
        let chat = world.chat("moved");
        world.send(&chat, &["goes".into(), "stays".into()]);
        chat
    })
}

#[track_caller]
fn sh(shell: &Shell, script: &str) -> String {
    let ran = shell.execute(script);
    assert_eq!(ran.code, Some(0), "{script}: {ran:?}");
    ran.out
}

/// Runs a block at each of several entities.
fn at_each(shell: &Shell, names: &[&str], block: &str) {
    names.iter().for_each(|name| _ = shell.set("NAME", name).run(block));
    shell.set("NAME", HOME);
}

/// Opens a shell of one company's operator, who has the revision in the file `charter`.
fn company(world: &World, name: &str, charter: &str) -> Shell {
    let shell = Shell::of(world);
    shell.set("QUORATE_DEPLOYMENT", world.dir().join(name).display());
    shell.set("NAME", name).set("CHARTER", charter);
    shell
}

/// Writes the revision `next.charter`.
fn revise(world: &World, change: &str) {
    company(world, HOME, NEXT).set("CHANGE", change).run("companies#revise-the-charter");
}

/// Returns the output of the operators' commands.
fn accept(world: &World, names: &[&str], charter: &str) -> String {
    let mut out = String::new();
    let hash = Charter::load(&world.dir().join(charter)).unwrap().hash();
    for name in names {
        let shell = company(world, name, charter);
        shell.set("HASH", hash).run("companies#accept-the-revision/1");
        let sign = |officer: &&str| {
            shell.set("OFFICER_KEY", format!("officers/{name}/{officer}.key"));
            let shown = shell.run("companies#accept-the-revision/2");
            let line = shown.split_whitespace().rfind(|word| word.starts_with("accepted:"));
            format!(" --signature {}", line.unwrap())
        };
        let signatures: String =
            ["anna", "bo"].iter().filter(|_| *name != HOME).map(sign).collect();
        out += &shell.set("SIGNATURES", signatures).run("companies#accept-the-revision/3");
    }
    out
}

/// Has the home sign a bundle with `charter`, without the checks of `setup accept`.
fn force(home: &Entity, charter: &Charter) {
    let mut draft = home.draft().unwrap();
    draft.members.clear();
    charter.members.values().for_each(|member| draft.add(member).unwrap());
    draft.charter = Some(charter.clone());
    home.accept(draft).unwrap();
}

/// Checks that neither the command nor the home's node drops a custodian.
fn assert_needed(world: &World, name: &str) {
    let shell = company(world, HOME, LAST);
    let refused = shell.set("OLD", name).try_run("companies#end-the-trust");
    assert!(refused.err.contains("keys still depend on it"), "{refused:?}");
    sh(&shell, "mkdir copy; tar -c -C ae --exclude=./node-1 . | tar -x -C copy");
    let mut terms = Charter::in_dir(&world.dir().join("copy/trust")).unwrap().next(1);
    terms.remove(name);
    force(&Entity::open(&world.dir().join("copy")).unwrap(), &terms.try_into().unwrap());
    let pushed = shell.execute("quorate --deployment copy setup push");
    assert!(pushed.err.contains("keys still depend on that custodian"), "{pushed:?}");
}

fn warns_of_unused_policy(world: &World) -> bool {
    world.quorate(&["status"]).out.contains("run `quorate move start`")
}

/// Waits until the start of the move is refused for this reason.
#[track_caller]
fn assert_refused(shell: &Shell, reason: &str) {
    let refused = eventually(WAIT, || {
        let ran = shell.try_run("companies#move-the-shares/1");
        assert_ne!(ran.code, Some(0), "{ran:?}");
        ensure!(ran.err.contains(reason), "{ran:?}");
        Ok(())
    });
    refused.unwrap();
}

#[track_caller]
fn wait_for(world: &World, reached: impl Fn(&MoveProgress) -> bool) -> MoveProgress {
    let home = quorate_client::Deployment::find(Some(world.dir())).unwrap().operator(HOME).unwrap();
    let progress = eventually(WAIT, || {
        let progress: MoveProgress = world.wait(home.get("/v1/move"))?;
        ensure!(reached(&progress), "{progress:?}");
        Ok(progress)
    });
    progress.unwrap()
}

#[track_caller]
fn until(holds: impl Fn() -> bool) {
    eventually(WAIT, || holds().then_some(()).context("not yet")).unwrap();
}

fn is_finished(progress: &MoveProgress) -> bool {
    progress.state == MoveState::Finished
}

/// Reads a chat through only these custodians, without a lease.
fn read(world: &World, chat: &str, custodians: &[&str]) -> anyhow::Result<DrilledKey> {
    let request = PostDrill {
        custodians: custodians.iter().map(|c| (*c).into()).collect(),
        ..PostDrill::default()
    };
    let mut drilled = world.wait(world.client().drill(chat, &request))?;
    ensure!(
        drilled.messages.last().is_some_and(|m| m.parse().unwrap().content["text"] == "stays"),
        "{:?}",
        drilled.keys
    );
    Ok(drilled.keys.remove(0))
}

#[track_caller]
fn read_all(world: &World, chats: &[String], custodians: &[&str]) -> Vec<DrilledKey> {
    let keys = chats.iter().map(|chat| eventually(WAIT, || read(world, chat, custodians)));
    keys.collect::<Result<_, _>>().unwrap()
}

/// Stops a custodian, and lists the generations on its disk for each key.
fn generations(world: &mut World, name: &str, keys: &[DrilledKey]) -> Vec<Vec<u64>> {
    world.d.stop(&node(name, 1)).unwrap();
    offline(&world.d.node(&node(name, 1)).config, 0, |kv| {
        let held = |key: &DrilledKey| match quorate_custody::share(kv, &key.key).unwrap() {
            quorate_custody::Held::Share(row) => row.generations().map(|r| r.generation).collect(),
            _ => Vec::new(),
        };
        keys.iter().map(held).collect()
    })
}

fn delete_first(world: &World, chat: &str) -> Deletion {
    let ran =
        world.quorate(&["--json", "message", "delete", chat, "1", "--now", "--wait", "unreadable"]);
    let deletion: Deletion = serde_json::from_value(value(ran, 0)).unwrap();
    assert_eq!(deletion.level, DeletionLevel::Unreadable);
    deletion
}

#[test]
#[ignore = "slow"]
fn a_lost_custodian_is_replaced_and_then_another_one_can_be_lost() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chats, shell) = (chats::<3>(&world), Shell::at(&world, HOME, 1));
    for change in [ChatChange::SetPublic { public: true }, ChatChange::AllowSubscribers] {
        world.wait(world.client().change_chat(chats[2].parse().unwrap(), &change, None)).unwrap();
    }
    world.wait(world.d.log_in("subscriber")).unwrap();
    world.d.kill(&node("sg", 1));

    company(&world, HOME, NEXT).run("companies#invite-the-new-custodian");
    let answer = world.join_custodian("nz");
    let unanswered = world.setup(HOME, &["revise", "--replace", "sg=nz"]);
    assert!(
        unanswered.code != Some(0) && format!("{unanswered:?}").contains("nz"),
        "{unanswered:?}"
    );
    assert!(shell.execute("quorate move start --lost gs").err.contains("gs cannot be lost"));
    let revision = world.revise(&[answer.to_str().unwrap(), "--replace", "sg=nz"]);
    assert_eq!(world.accept(HOME, &revision).code, Some(0));
    assert_refused(&shell, "quorate setup revise --lost sg");
    let without_loss = revision;
    let revision = world.revise(&["--lost", "sg"]);
    accept(&world, &[HOME], revision.0.to_str().unwrap());
    assert!(shell.run("companies#make-a-plan").contains("no redundancy"));
    assert_refused(&shell, "ch refuses: its officers have not");
    let accepted = world.accept("nz", &revision);
    assert_eq!(accepted.code, Some(0), "{accepted:?}");
    world.start_joined("nz");
    // Both revisions wait at `ch`, so `nz` cosigns the second before the first makes it a witness.
    accept(&world, &["ch"], without_loss.0.to_str().unwrap());
    let out = accept(&world, &["ch", "is"], revision.0.to_str().unwrap());
    assert!(out.contains("waits for the other custodians to accept"), "{out}");
    let plan_has = |filter: &str| {
        let script = format!("quorate --json move start | jq -e '.obstacles | {filter}'");
        until(|| shell.execute(&script).code == Some(0));
    };
    plan_has("length == 0");
    // The approval does not cover an impostor that the home takes for `nz`.
    let home = Entity::open(&world.dir().join(HOME)).unwrap();
    let charter = Charter::load(&revision.0).unwrap();
    let (mut forged, key) =
        (Terms::from(charter.clone()), ed25519_dalek::SigningKey::from_bytes(&[7; 32]));
    let mut fake = (*forged.members["nz"]).clone();
    fake.identity_key.0 = key.verifying_key().to_bytes();
    fake.first_period.as_mut().unwrap().identity_key = fake.identity_key;
    forged.members.insert("nz".into(), Descriptor::sign(fake, &key).unwrap());
    force(&home, &forged.try_into().unwrap());
    plan_has(r#"any(startswith("ch refuses"))"#);
    force(&home, &charter);

    assert!(read(&world, &chats[0], &["is", "nz"]).is_err(), "the control");
    shell.run_until("companies#move-the-shares/1", "");
    assert!(shell.run("companies#move-the-shares/2").contains("Finished: moved 6 keys"));
    assert_eq!(wait_for(&world, is_finished).unproven, 6);
    read_all(&world, &chats[..2], &["is", "nz"]);
    wait_for(&world, |p| p.unproven == 4 && is_finished(p));
    let shares = delete_first(&world, &chats[0]).keys.remove(0).shares;
    assert_eq!((shares.len(), shares[&"sg".parse().unwrap()]), (4, ShareStatus::Lost));

    // The node starts with a charter that no longer knows a custodian of its first policy.
    company(&world, HOME, LAST).set("OLD", "sg").run_until("companies#end-the-trust", "");
    accept(&world, &[HOME], LAST);
    restart(&mut world, HOME, &[]);
    world.wait_ready();
    assert!(!warns_of_unused_policy(&world));

    world.d.stop(&node("ch", 1)).unwrap();
    let keys = read_all(&world, &chats, &[]);
    // This needs the new custodian, which has learned who may read from its peers.
    let history = |chat: &str| world.quorate_as("subscriber", &["message", "history", chat]).out;
    until(|| history(&chats[2]).contains("stays"));
    assert!(!history(&chats[1]).contains("stays"));
    let held = generations(&mut world, "ch", &keys[1..]);
    assert!(
        matches!((&held[0][..], &held[1][..]), ([(1..)], [0, (1..)])),
        "only a read ends old shares: {held:?}"
    );
}

#[test]
#[ignore = "slow"]
fn a_custodian_leaves_and_a_freeze_a_deletion_and_a_revocation_from_meanwhile_hold() {
    let mut world = World::lay_out(&four(&ALL));
    start(&mut world, &ALL);
    let (chats, shell) = (chats::<3>(&world), Shell::at(&world, HOME, 1));
    shell.set("AUDITOR_KEY", auditor(&world).display());
    shell.set("FROZEN", &chats[2]).set("CHAT", &chats[1]).set("OLD", "sg");
    sh(
        &shell,
        r#"phone() { env -u QUORATE_IDENTITY quorate --json --keystore phone "$@"; }
        quorate device card --out card.json
        PHONE=$(phone device request --card card.json --name tester --out request.json | jq -r .device)
        quorate device add --request request.json --device "$PHONE"
        phone login --complete request.json
        phone message get "$CHAT" 2
        quorate custodian freeze sg --chat "$FROZEN" --reason test
        printf '[policy.default]\nthreshold = 2\nmembers = ["ch", "is", "nz"]\n' >three.toml"#,
    );
    revise(&world, "--policy three.toml --lower-fault-tolerance");
    accept(&world, &[HOME, "ch", "is", "nz", "sg"], NEXT);
    assert_refused(&shell, "fault tolerance falls from 2 to 1");
    let start = "quorate move start --yes --no-wait --lower-fault-tolerance";
    until(|| shell.execute(start).code == Some(0));
    wait_for(&world, |p| p.remaining == 2 && p.waits_for.iter().any(|why| why.contains("frozen")));

    assert!(shell.run("companies#pause-and-resume/1").contains("4 keys moved, 2 remaining"));
    assert_ne!(shell.try_run("companies#hand-over-your-shares").code, Some(0));
    assert!(shell.try_run("companies#end-your-log").err.contains("still holds shares"));
    let home = company(&world, HOME, LAST);
    assert!(home.set("OLD", "sg").try_run("companies#end-the-trust").err.contains("is unfinished"));
    sh(&shell, r#"NAME=sg decide thaw --chat "$FROZEN"; quorate device revoke "$PHONE""#);
    let mut keys = read_all(&world, &chats, &[]);
    delete_first(&world, &chats[0]);
    assert!(world.quorate(&["status"]).out.contains("unfinished (keys left: 2)"));
    shell.run("companies#pause-and-resume/2");
    shell.run("companies#move-the-shares/2");

    // These two block only the new policy. The home still has the lease from before the move.
    assert_eq!(world.texts(&chats[1]).len(), 2);
    sh(
        &shell,
        r#"for c in ch is; do quorate custodian freeze $c --chat "$CHAT" --reason test; done"#,
    );
    until(|| world.wait(world.client().message(&chats[1], 2)).is_err());
    sh(&shell, r#"for c in ch is; do NAME=$c decide thaw --chat "$CHAT"; done"#);

    shell.run("companies#hand-over-your-shares");
    shell.run_until("companies#end-your-log", "");
    shell.run_until("companies#save-your-log", "");
    home.run("companies#end-the-trust");
    accept(&world, &[HOME, "ch", "is", "nz"], LAST);
    assert_eq!(generations(&mut world, "sg", &keys).concat(), [0; 0]);
    sh(&shell, "cp -r ae/trust auditor; cp sg/descriptor.json auditor/sg.json");
    sh(&shell, "quorate --trust auditor audit verify before-leaving.bundle");
    world.d.stop(&node("sg", 1)).unwrap();
    // With and without the descriptor, and with and without a copy of the log.
    for (trust, keep, state) in [
        ("auditor", "audits", "left"),
        ("ae/trust", "audits", "left"),
        ("ae/trust", "first-audit", "removed"),
    ] {
        let audit = format!(
            r#"quorate --json --trust {trust} audit run --key "$AUDITOR_KEY" --keep {keep} --wait 5 |
            jq -e '.custodians.sg.state == "{state}"'"#
        );
        until(|| shell.execute(&audit).code == Some(0));
    }
    keys = read_all(&world, &chats, &["is", "nz"]);
    assert!(keys.windows(2).all(|pair| pair[0].policy == pair[1].policy));
    assert!(shell.execute(r#"phone message get "$CHAT" 2"#).err.contains("revoked"));
    assert_eq!(world.quorate(&["message", "get", &chats[0], "1"]).code, Some(5));
}

#[test]
#[ignore = "slow"]
fn a_freeze_that_blocks_the_old_policy_also_holds_for_keys_that_have_moved() {
    let Some(mut world) = World::simulated(&four(&CUSTODIANS)) else { return };
    let ([before], shell) = (chats(&world), Shell::at(&world, HOME, 1));
    revise(&world, "--replace sg=nz");
    assert!(sh(&shell, "quorate policy explain next.charter").contains("any 2 of ch, is, nz"));
    accept(&world, &[HOME], NEXT);

    // No custodian knows the new policy yet, so a new leader must keep to the old one.
    restart(&mut world, HOME, &[]);
    until(|| warns_of_unused_policy(&world));
    read_all(&world, std::slice::from_ref(&before), &[]);
    let [after] = chats(&world);
    let chats = [before, after];
    read_all(&world, &chats, &["is", "sg"]);
    assert_needed(&world, "sg");

    accept(&world, &ALL, NEXT);
    shell.run_until("companies#move-the-shares", "Finished");
    assert!(!warns_of_unused_policy(&world));

    // `is` and `nz` satisfy the new policy without the two that freeze.
    shell.set("CHAT", &chats[0]);
    let freeze = |name| {
        sh(&shell, &format!(r#"quorate custodian freeze {name} --chat "$CHAT" --reason test"#))
    };
    freeze("ch");
    read_all(&world, &chats, &["is", "nz"]);
    until(|| !freeze("sg").contains("not confirmed"));
    let frozen_at = |name| world.metric(&node(name, 1), "quorate_custodian_freezes") > 0.0;
    assert!(read(&world, &chats[0], &["is", "nz"]).is_err());
    read_all(&world, &chats[1..], &["is", "nz"]);
    until(|| frozen_at("is") && frozen_at("nz"));

    // A new custodian that missed the thaw asks for it, and so does one that misses a freeze.
    world.d.kill(&node("nz", 1));
    sh(&shell, r#"NAME=sg decide thaw --chat "$CHAT""#);
    restart(&mut world, "nz", &[]);
    read_all(&world, &chats, &["is", "nz"]);
    world.d.kill(&node("nz", 1));
    assert!(freeze("sg").contains("a move of shares to nz is approved, but they did not answer"));
    restart(&mut world, "nz", &[]);
    read_all(&world, &chats[1..], &["is", "nz"]);
    let inherits = || {
        sh(&shell, "quorate custodian status nz").matches("inherited in a move from ch, sg").count()
    };
    // It asks in the background, and serves reads meanwhile.
    until(|| inherits() == 1);

    // A freeze still counts when its custodian is switched off and the new one has restarted.
    shell.set("CHAT", &chats[1]);
    until(|| !freeze("sg").contains("did not answer"));
    world.d.kill(&node("sg", 1));
    restart(&mut world, "nz", &[]);
    until(|| !freeze("ch").contains("did not answer"));
    assert_eq!(inherits(), 2);
}

#[test]
#[ignore = "slow"]
fn a_refresh_survives_crashes_liars_and_a_home_from_before_it() {
    let mut world = World::lay_out(&four(&ALL));
    start(&mut world, &ALL);
    let (chats, shell, home) = (chats::<2>(&world), Shell::at(&world, HOME, 1), node(HOME, 1));
    read_all(&world, &chats, &["ch", "is"]);
    let keys = read_all(&world, &chats, &["nz", "sg"]);
    world.d.stop(&home).unwrap();
    sh(&shell, "cp -a ae/node-1/data old-data");
    restart(&mut world, "nz", &[("QUORATE_PLANTED", "receiver-lies")]);
    start(&mut world, &[]);
    until(|| world.quorate(&["custodian", "refresh", "--yes", "--no-wait"]).code == Some(0));
    let stuck =
        wait_for(&world, |p| p.findings.contains("nz signed a wrong check of the new shares"));
    assert_eq!((stuck.moved, stuck.findings.len()), (0, 1));

    world.d.kill(&home);
    restart(&mut world, "nz", &[]);
    world.wait_ready();
    for step in ["dealt", "stored", "switched", "retired"] {
        // Another batch may reach the last step first, and must not get through it.
        let points = format!("home::move_{step}=panic;home::move_retired=panic");
        restart(&mut world, HOME, &[("FAILPOINTS", &points)]);
        assert_eq!(
            world.d.running.get_mut(&home).unwrap().wait(WAIT).expect(step),
            Some(EXIT_FAILPOINT)
        );
    }
    start(&mut world, &[]);
    assert_eq!(wait_for(&world, is_finished).moved, 4);
    read_all(&world, &chats, &["ch", "nz"]);
    let held = generations(&mut world, "sg", &keys);
    assert!(
        held.iter().all(|all| matches!(all[..], [(1..)])),
        "no old or abandoned share stays: {held:?}"
    );

    world.d.kill(&home);
    sh(&shell, "rm -r ae/node-1/data; mv old-data ae/node-1/data");
    restart(&mut world, "sg", &[("QUORATE_PLANTED", "dealer-lies")]);
    start(&mut world, &[]);
    read_all(&world, &chats, &[]);
    let shown = shell.run_until("companies#refresh-all-shares", "Finished: moved 4 keys");
    assert!(shown.contains("  sg dealt wrong shares"), "{shown}");
    read_all(&world, &chats, &["is", "sg"]);
}

#[test]
#[ignore = "slow"]
fn neither_an_undetected_lie_nor_a_backup_from_before_a_move_loses_a_key() {
    let mut world = World::lay_out(&four(&CUSTODIANS));
    restart(&mut world, "ch", &[("QUORATE_PLANTED", "dealer-lies")]);
    start(&mut world, &["is", "nz"]);
    let (chats, shell) = (chats::<1>(&world), Shell::at(&world, HOME, 1));
    sh(&shell, "quorate home backup before; cp -a ae/trust first-trust");
    revise(&world, "--replace sg=nz");
    accept(&world, &[HOME], NEXT);

    // A home that is lost before its move comes back with the old policy.
    let restore = "quorate home restore before --identity-key ae/identity.key --yes";
    lose_home(&mut world);
    restart(&mut world, HOME, &[]);
    until(|| shell.execute(restore).code == Some(0));
    until(|| warns_of_unused_policy(&world));
    read_all(&world, &chats, &[]);

    accept(&world, &ALL[..3], NEXT);
    let start_move = || shell.execute("quorate move start --lost sg --yes");
    until(|| start_move().err.contains("ch refuses: too few dealers"));
    sh(&shell, "OLD_POLICIES=$(quorate --json move start | jq -r '.from[].id')");
    at_each(shell.set("LOST", "sg"), &ALL[..3], "companies#declare-custodians-lost");
    until(|| start_move().out.contains("Finished"));
    assert!(read(&world, &chats[0], &["is", "nz"]).is_err(), "the new shares are wrong");
    restart(&mut world, "ch", &[]);
    read_all(&world, &chats, &[]);
    let fetch_profile = |world: &mut World| {
        restart(world, HOME, &[]);
        until(|| world.wait(world.client().message(&chats[0], 0)).is_ok());
    };
    wait_for(&world, |p| p.moved == 3 && p.findings.iter().any(|f| f.contains("a custodian lied")));
    read_all(&world, &chats, &["is", "nz"]);
    wait_for(&world, |p| p.unproven == 1);
    fetch_profile(&mut world);
    wait_for(&world, |p| p.moved == 4);
    fetch_profile(&mut world);
    wait_for(&world, |p| p.unproven == 0 && is_finished(p));

    lose_home(&mut world);
    sh(&shell, "rm -r ae/node-1/trust; mv first-trust ae/node-1/trust");
    start(&mut world, &[]);
    let refused = eventually(WAIT, || {
        let ran = shell.execute(restore);
        assert_ne!(ran.code, Some(0), "{ran:?}");
        ensure!(ran.err.contains("charter is from before a move"), "{ran:?}");
        Ok(())
    });
    refused.unwrap();
    assert_eq!(world.setup(HOME, &["push"]).code, Some(0));
    until(|| shell.execute(restore).code == Some(0));
    let asks_for_refresh =
        || shell.execute("quorate status").out.contains("moved after the restored backup");
    until(asks_for_refresh);
    read_all(&world, &chats, &[]);
    // The replaced custodian runs, is still trusted, and has approved only the move away from it.
    restart(&mut world, "sg", &[]);
    world.wait_ready();
    accept(&world, &["sg"], NEXT);
    shell.run_until("companies#refresh-all-shares", "Finished: moved 2 keys to");
    assert!(!asks_for_refresh());
    read_all(&world, &chats, &["is", "nz"]);
}

/// Revises the charter with `--replace`, and starts the move.
fn replace(world: &World, custodians: &[&str], change: &str, options: &str) {
    let shell = Shell::at(world, HOME, 1);
    sh(&shell, &format!("rm -f {NEXT}"));
    revise(world, &format!("--replace {change}"));
    accept(world, &[&[HOME], custodians].concat(), NEXT);
    until(|| shell.execute(&format!("quorate move start --yes {options}")).code == Some(0));
}

fn restore_from_before(world: &mut World) {
    lose_home(world);
    restart(world, HOME, &[]);
    let restore = "quorate home restore before --identity-key ae/identity.key --yes";
    let shell = Shell::at(world, HOME, 1);
    until(|| shell.execute(restore).code == Some(0));
    // Otherwise deletions wait for the next backup.
    sh(&shell, "quorate home backup --disable");
}

/// Loses the home during the second of two moves after its backup. `last` must then open all keys.
fn restore_from_before_two_moves(second: &str, last: &[&str]) {
    let all = ["br", "ch", "is", "nz", "sg"];
    let mut world = World::lay_out(&with_spares(&CUSTODIANS, &["br", "nz"]));
    start(&mut world, &all);
    let (chats, shell) = (chats::<8>(&world), Shell::at(&world, HOME, 1));
    sh(&shell, "quorate home backup before");
    replace(&world, &all, "sg=nz", "");
    wait_for(&world, is_finished);
    replace(&world, &all, second, "--no-wait --rate 1");
    wait_for(&world, |p| p.moved > 2 && p.remaining > 4);
    // One key gets its new shares, and its old ones are certainly not destroyed yet.
    restart(&mut world, HOME, &[("FAILPOINTS", "home::move_stored=panic")]);
    let home = world.d.running.get_mut(&node(HOME, 1)).unwrap();
    assert_eq!(home.wait(WAIT).unwrap(), Some(EXIT_FAILPOINT));

    restore_from_before(&mut world);
    read_all(&world, &chats, &[]);
    // The second move has not reached the last chat of the larger shard.
    let (zero, one): (Vec<_>, Vec<_>) =
        chats.iter().partition(|chat| shard_of(&chat.parse().unwrap(), 2) == 0);
    delete_first(&world, std::cmp::max_by_key(zero, one, Vec::len).last().unwrap());
    sh(&shell, "quorate custodian refresh --yes --no-wait");
    // The interrupted key had two generations, so both stay until a read without a lease.
    assert!(wait_for(&world, |p| p.remaining == 0).unproven > 0);
    restart(&mut world, HOME, &[]);
    read_all(&world, &chats, &[]);
    for chat in &chats {
        until(|| world.wait(world.client().message(chat, 0)).is_ok());
    }
    wait_for(&world, |p| p.unproven == 0);
    // The custodian that was being replaced still has shares, and a refresh cannot destroy them.
    let advice = format!("quorate move start --lost {} --yes", second.split('=').next().unwrap());
    until(|| shell.execute("quorate move status").out.contains(&advice));
    sh(&shell, &advice);
    assert_eq!(wait_for(&world, is_finished).unmovable, 0);
    read_all(&world, &chats, last);
}

#[test]
#[ignore = "slow"]
fn a_backup_from_before_two_moves_finds_the_keys_that_only_the_first_has_moved() {
    restore_from_before_two_moves("is=br", &["br", "nz"]);
}

#[test]
#[ignore = "slow"]
fn a_backup_from_before_a_move_can_be_restored_during_the_move_back() {
    restore_from_before_two_moves("nz=sg", &["is", "sg"]);
}

#[test]
#[ignore = "slow"]
fn a_backup_from_before_a_move_back_gets_the_policy_that_it_had_left() {
    let mut world = World::lay_out(&four(&CUSTODIANS));
    start(&mut world, &ALL);
    let (chats, shell) = (chats::<2>(&world), Shell::at(&world, HOME, 1));
    replace(&world, &ALL, "sg=nz", "");
    wait_for(&world, is_finished);
    sh(&shell, "quorate home backup before");
    replace(&world, &ALL, "nz=sg", "");
    wait_for(&world, is_finished);

    restore_from_before(&mut world);
    let policy = sh(&shell, "(quorate status || true) | grep ^policy");
    assert!(policy.contains("sg") && !policy.contains("nz"), "{policy}");
    delete_first(&world, &chats[0]);
    shell.run_until("companies#refresh-all-shares", "Finished");
    assert_eq!(wait_for(&world, is_finished).unmovable, 0);
    read_all(&world, &chats, &["is", "sg"]);
}
