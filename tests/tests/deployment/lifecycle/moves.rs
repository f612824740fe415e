//! Moves of shares, with the commands of `docs/operations/replace.md` and `leave.md`.

use super::guide::Shell;
use crate::audits::audit::{auditor, value};
use crate::world::{CUSTODIANS, HOME, World, eventually, node, offline, topology_text};
use anyhow::{Context, ensure};
use quorate_authz::membership::ChatChange;
use quorate_net::failpoints::EXIT_FAILPOINT;
use quorate_node::embedded::topology::Topology;
use quorate_protocol::api::drills::{DrilledKey, PostDrill};
use quorate_protocol::api::moves::{MoveProgress, MoveState};
use quorate_protocol::api::{Deletion, DeletionLevel, ShareStatus};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);
const ALL: [&str; 4] = ["ch", "is", "nz", "sg"];

/// Lays out four custodians, of which any two of `members` open a key.
fn lay_out(members: &[&str]) -> World {
    let text =
        topology_text(1, [1; 3], "").replace(&format!("{CUSTODIANS:?}"), &format!("{members:?}"));
    let fields = ["name", "jurisdiction", "entity", "provider", "network"]
        .map(|f| format!("{f} = \"nz\"\n"));
    let text = format!("{text}[[custodian]]\nnodes = 1\n{}", fields.concat());
    World::lay_out(&Topology::parse("four custodians", &text).unwrap())
}

fn start(world: &mut World, custodians: &[&str]) {
    custodians.iter().chain([&HOME]).for_each(|name| world.d.start_node(&node(name, 1)).unwrap());
    world.wait_ready();
}

fn restart(world: &mut World, name: &str, env: &[(&str, &str)]) {
    world.d.kill(&node(name, 1));
    world.d.start_node_with(&node(name, 1), env).unwrap();
}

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

/// Waits until the start of the move is refused for this reason.
#[track_caller]
fn assert_refused(shell: &Shell, reason: &str) {
    let refused = eventually(WAIT, || {
        let ran = shell.try_run("replace#move-the-shares/1");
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
        drilled.messages.last().is_some_and(|m| m.content["text"] == "stays"),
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
fn a_lost_custodian_is_replaced_and_then_another_one_can_be_lost() {
    let mut world = lay_out(&CUSTODIANS);
    let shell = Shell::at(&world, HOME, 1);
    shell.set("DEPLOYMENT_ID", world.d.layout.deployment).set("CUSTODIANS", ALL.join(" "));
    sh(
        &shell,
        r#"quorate custodian init fake --name nz --jurisdiction nz --entity nz --provider nz --network nz \
            --node 1=127.0.0.1:1 --deployment-id "$DEPLOYMENT_ID"
        trust() { quorate trust bundle ae "$1/descriptor.json" --out "$1.bundle"; quorate trust import ae "$1.bundle" --yes; }
        quorate trust remove ae nz"#,
    );
    start(&mut world, &CUSTODIANS);
    let chats = chats::<3>(&world);
    for change in [ChatChange::SetPublic { public: true }, ChatChange::AllowSubscribers] {
        world.wait(world.client().change_chat(chats[2].parse().unwrap(), &change, None)).unwrap();
    }
    world.wait(world.d.log_in("subscriber")).unwrap();
    world.d.kill(&node("sg", 1));
    world.d.start_node(&node("nz", 1)).unwrap();

    shell.set("MOVE", "custodian replace sg --with nz");
    assert_refused(&shell, "no descriptor of custodian nz");
    sh(&shell, "trust nz");
    assert_refused(&shell, "declare that with --lost");
    shell.set("MOVE", "policy migrate ae/node-1/policy.toml --lost gs");
    assert_refused(&shell, "gs cannot be lost");
    shell.set("MOVE", "custodian replace sg --with nz --lost");
    assert!(shell.run("replace#make-a-plan").contains("no redundancy"));
    assert_refused(&shell, "ch refuses: its officers have not approved");
    at_each(&shell, &["ch", "is", "nz"], "replace#approve-it");
    assert_refused(&shell, "ch refuses: no spare dealer");
    at_each(shell.set("LOST", "sg"), &["ch", "is", "nz"], "replace#declare-custodians-lost");
    let plan_has = |filter: &str| {
        let script = format!("quorate --json $MOVE | jq -e '.obstacles | {filter}'");
        until(|| shell.execute(&script).code == Some(0));
    };
    plan_has("length == 0");
    // The approval does not cover an impostor that the home takes for `nz`.
    sh(&shell, "quorate trust remove ae nz; trust fake");
    plan_has(r#"any(startswith("ch refuses"))"#);
    sh(&shell, "quorate trust remove ae nz; rm nz.bundle; trust nz");

    assert!(read(&world, &chats[0], &["is", "nz"]).is_err(), "the control");
    shell.run_until("replace#move-the-shares/1", "");
    assert!(shell.run("replace#move-the-shares/2").contains("Finished: moved 3 keys"));
    shell.run("replace#install-the-new-policy");
    assert_eq!(wait_for(&world, is_finished).unproven, 3);
    read_all(&world, &chats[..2], &["is", "nz"]);
    wait_for(&world, |p| p.unproven == 1 && is_finished(p));
    let shares = delete_first(&world, &chats[0]).keys.remove(0).shares;
    assert_eq!((shares.len(), shares[&"sg".parse().unwrap()]), (4, ShareStatus::Lost));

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
#[ignore = "nightly: 18 s of processor time"]
fn a_custodian_leaves_and_a_freeze_a_deletion_and_a_revocation_from_meanwhile_hold() {
    let mut world = lay_out(&ALL);
    start(&mut world, &ALL);
    let (chats, shell) = (chats::<3>(&world), Shell::at(&world, HOME, 1));
    shell.set("AUDITOR_KEY", auditor(&world).display()).set("CUSTODIANS", ALL.join(" "));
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
    shell.set("MOVE", "policy migrate three.toml").run("replace#make-a-plan");
    at_each(&shell, &ALL, "replace#approve-it");
    assert_refused(&shell, "fault tolerance falls from 2 to 1");
    shell.set("MOVE", "policy migrate three.toml --lower-fault-tolerance");
    shell.run_until("replace#move-the-shares/1", "");
    wait_for(&world, |p| p.remaining == 1 && p.waits_for.iter().any(|why| why.contains("frozen")));

    assert!(shell.run("replace#pause-and-resume/1").contains("2 keys moved, 1 remaining"));
    assert_ne!(shell.try_run("leave#hand-over-your-shares").code, Some(0));
    sh(&shell, r#"NAME=sg decide thaw --chat "$FROZEN"; quorate device revoke "$PHONE""#);
    let mut keys = read_all(&world, &chats, &[]);
    delete_first(&world, &chats[0]);
    assert!(world.quorate(&["status"]).out.contains("unfinished (keys left: 1)"));
    shell.run("replace#pause-and-resume/2");
    shell.run("replace#move-the-shares/2");
    shell.run("replace#install-the-new-policy");

    // These two block only the new policy. The home still has the lease from before the move.
    assert_eq!(world.texts(&chats[1]).len(), 2);
    sh(
        &shell,
        r#"for c in ch is; do quorate custodian freeze $c --chat "$CHAT" --reason test; done"#,
    );
    until(|| world.wait(world.client().message(&chats[1], 2)).is_err());
    sh(&shell, r#"for c in ch is; do NAME=$c decide thaw --chat "$CHAT"; done"#);

    shell.run("leave#hand-over-your-shares");
    shell.run_until("leave#save-your-log", "");
    at_each(shell.set("CUSTODIANS", "ch is nz"), &ALL[..3], "leave#end-the-trust/1");
    at_each(&shell, &[HOME, "ch", "is", "nz"], "leave#end-the-trust/2");
    assert_eq!(generations(&mut world, "sg", &keys).concat(), [0; 0]);
    keys = read_all(&world, &chats, &["is", "nz"]);
    assert!(keys.windows(2).all(|pair| pair[0].policy == pair[1].policy));
    assert!(shell.execute(r#"phone message get "$CHAT" 2"#).err.contains("revoked"));
    assert_eq!(world.quorate(&["message", "get", &chats[0], "1"]).code, Some(5));
}

#[test]
fn a_freeze_that_blocks_the_old_policy_also_holds_for_keys_that_have_moved() {
    let mut world = lay_out(&CUSTODIANS);
    restart(&mut world, "nz", &[]);
    // It is not ready before it has approved a policy.
    let idle = world.d.running.remove(&node("nz", 1));
    start(&mut world, &CUSTODIANS);
    world.d.running.extend(idle.map(|process| (node("nz", 1), process)));
    let (chats, shell) = (chats::<2>(&world), Shell::at(&world, HOME, 1));
    shell.set("MOVE", "custodian replace sg --with nz").run("replace#make-a-plan");
    at_each(shell.set("CUSTODIANS", ALL.join(" ")), &ALL, "replace#approve-it");
    shell.run_until("replace#move-the-shares", "Finished");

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
    assert_eq!(inherits(), 1);

    // A freeze still counts when its custodian is switched off and the new one has restarted.
    shell.set("CHAT", &chats[1]);
    freeze("sg");
    world.d.kill(&node("sg", 1));
    restart(&mut world, "nz", &[]);
    until(|| !freeze("ch").contains("did not answer"));
    assert_eq!(inherits(), 2);
}

#[test]
fn a_refresh_survives_crashes_liars_and_a_home_from_before_it() {
    let mut world = lay_out(&ALL);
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
    assert_eq!(wait_for(&world, is_finished).moved, 2);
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
    let shown = shell.run_until("replace#refresh-all-shares", "Finished: moved 2 keys");
    assert!(shown.contains("  sg dealt wrong shares"), "{shown}");
    read_all(&world, &chats, &["is", "sg"]);
}

#[test]
#[ignore = "nightly: three moves and a restore"]
fn neither_an_undetected_lie_nor_a_backup_from_before_a_move_loses_a_key() {
    let mut world = lay_out(&CUSTODIANS);
    restart(&mut world, "ch", &[("QUORATE_PLANTED", "dealer-lies")]);
    restart(&mut world, "nz", &[]);
    // It cosigns, but is not ready before it has approved a policy.
    let idle = world.d.running.remove(&node("nz", 1));
    start(&mut world, &["is"]);
    world.d.running.extend(idle.map(|process| (node("nz", 1), process)));
    let (chats, shell) = (chats::<1>(&world), Shell::at(&world, HOME, 1));
    sh(&shell, "quorate home backup before");
    shell.set("MOVE", "custodian replace sg --with nz --lost").run("replace#make-a-plan");
    at_each(shell.set("CUSTODIANS", ALL.join(" ")), &ALL[..3], "replace#approve-it");
    at_each(shell.set("LOST", "sg"), &ALL[..3], "replace#declare-custodians-lost");
    shell.run_until("replace#move-the-shares", "Finished");
    assert!(read(&world, &chats[0], &["is", "nz"]).is_err(), "the new shares are wrong");
    restart(&mut world, "ch", &[]);
    read_all(&world, &chats, &[]);
    wait_for(&world, |p| p.moved == 2 && p.findings.iter().any(|f| f.contains("a custodian lied")));
    read_all(&world, &chats, &["is", "nz"]);
    wait_for(&world, |p| p.unproven == 0 && is_finished(p));

    world.d.kill(&node(HOME, 1));
    sh(&shell, "rm -r ae/node-1/data");
    start(&mut world, &[]);
    let restore = "quorate home restore before --identity-key ae/identity.key --yes";
    let refused = eventually(WAIT, || {
        let ran = shell.execute(restore);
        assert_ne!(ran.code, Some(0), "{ran:?}");
        ensure!(ran.err.contains("policy.toml is from before a move"), "{ran:?}");
        Ok(())
    });
    refused.unwrap();
    shell.run("replace#install-the-new-policy");
    restart(&mut world, HOME, &[]);
    until(|| shell.execute(restore).code == Some(0));
    let asks_for_refresh =
        || shell.execute("quorate status").out.contains("moved after the restored backup");
    until(asks_for_refresh);
    read_all(&world, &chats, &[]);
    // The replaced custodian runs, is still trusted, and has approved only the move away from it.
    restart(&mut world, "sg", &[]);
    world.wait_ready();
    at_each(&shell, &["sg"], "replace#approve-it");
    shell.run_until("replace#refresh-all-shares", "Finished: moved 1 key to");
    assert!(!asks_for_refresh());
    read_all(&world, &chats, &["is", "nz"]);
}
