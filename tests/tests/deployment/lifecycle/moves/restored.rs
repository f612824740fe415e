//! A restored home finds its keys in generations that only the lost home knew.

use super::{
    NEXT, accept, chats, company, is_finished, read_all, replace, restart, restore_from_before,
    revise, sh, start, text_with_spares, until, wait_for,
};
use crate::audits::audit::auditor;
use crate::lifecycle::guide::Shell;
use crate::world::{CUSTODIANS, HOME, World, node};
use quorate_net::failpoints::EXIT_FAILPOINT;
use quorate_node::embedded::topology::Topology;

const REFRESH: &str = "quorate custodian refresh --yes";
const WITH_SPARES: [&str; 5] = ["br", "ch", "is", "nz", "sg"];

/// Starts a deployment with one chat, and backs it up. With one shard, a move has one batch.
fn backed_up(spares: &[&str]) -> (World, Shell, [String; 1]) {
    let text = text_with_spares(&CUSTODIANS, spares).replace("shards = 2", "shards = 1");
    let mut world = World::lay_out(&Topology::parse("one shard", &text).unwrap());
    start(&mut world, &[&CUSTODIANS, spares].concat());
    let (chats, shell) = (chats(&world), Shell::at(&world, HOME, 1));
    until(|| shell.execute("quorate status").out.contains("fault tolerance: 1"));
    sh(&shell, "quorate home backup before");
    (world, shell, chats)
}

/// Starts a refresh in which these custodians crash, after they have logged `steps` of its steps.
fn crash_in_refresh(world: &mut World, shell: &Shell, names: &[&str], steps: usize) {
    let point = format!("custodian-move-before-propose={steps}*off->panic");
    names.iter().for_each(|name| restart(world, name, &[("FAILPOINTS", &point)]));
    world.wait_ready();
    until(|| shell.execute(&format!("{REFRESH} --no-wait")).code == Some(0));
    for name in names {
        let process = world.d.running.get_mut(&node(name, 1)).unwrap();
        assert_eq!(process.wait(super::WAIT).unwrap(), Some(EXIT_FAILPOINT));
    }
}

/// Accepts a revision whose policy is any two of `members`.
fn accept_policy(world: &World, members: [&str; 3]) {
    let text =
        format!("[policy.default]\nthreshold = 2\nmembers = {members:?}\nwrite_margin = 1\n");
    std::fs::write(world.dir().join("next.toml"), text).unwrap();
    sh(&Shell::at(world, HOME, 1), &format!("rm -f {NEXT}"));
    revise(world, "--policy next.toml");
    accept(world, &[&[HOME], &WITH_SPARES[..]].concat(), NEXT);
}

#[test]
#[ignore = "slow"]
fn a_refresh_after_a_restore_keeps_the_shares_from_before_an_undetected_lie() {
    let (mut world, shell, chats) = backed_up(&["nz"]);
    until(|| shell.execute(REFRESH).code == Some(0));
    world.d.kill(&node("sg", 1));
    restart(&mut world, "ch", &[("QUORATE_PLANTED", "dealer-lies")]);
    until(|| shell.execute("quorate custodian status ch").code == Some(0));
    replace(&world, &["ch", "is", "nz"], "sg=nz --lost sg", "");
    assert_eq!(wait_for(&world, is_finished).unproven, 2);
    restart(&mut world, "ch", &[]);

    // The custodians now hold a right generation, and a newer, wrong one that looks better.
    restore_from_before(&mut world);
    // Each refresh adds another wrong one, which a read has to get past.
    for _ in 0..4 {
        until(|| shell.execute(REFRESH).code == Some(0));
        assert_eq!(wait_for(&world, is_finished).unproven, 2);
    }
    read_all(&world, &chats, &[]);
    wait_for(&world, |p| p.moved == 3 && p.findings.iter().any(|f| f.contains("a custodian lied")));
    read_all(&world, &chats, &["is", "nz"]);
}

#[test]
#[ignore = "slow"]
fn a_custodian_that_hides_a_generation_cannot_keep_a_restored_home_from_reading() {
    let (mut world, shell, chats) = backed_up(&[]);
    let key = auditor(&world);
    until(|| shell.execute(REFRESH).code == Some(0));
    // `is` then has only the second refresh's generation, and `sg` only that of the first.
    // That fault changes what a command does. After a kill, the node would replay its log differently.
    let restart_is_with = |world: &mut World, fault| {
        world.d.stop(&node("is", 1)).unwrap();
        restart(world, "is", &[("QUORATE_PLANTED", fault)]);
    };
    restart_is_with(&mut world, "destroyed-too-early");
    crash_in_refresh(&mut world, &shell, &["sg"], 1);
    for name in ["ch", "is"] {
        let show = format!("quorate --json log show {name} --key {} --count 1000", key.display());
        until(|| shell.execute(&show).out.matches(r#""move_store""#).count() == 2);
    }
    world.d.kill(&node(HOME, 1));
    restart(&mut world, "sg", &[]);
    restart_is_with(&mut world, "share-altered");

    restore_from_before(&mut world);
    read_all(&world, &chats, &[]);
}

#[test]
#[ignore = "slow"]
fn a_restored_home_refreshes_keys_whose_old_shares_are_half_destroyed() {
    let (mut world, shell, chats) = backed_up(&[]);
    crash_in_refresh(&mut world, &shell, &["is", "sg"], 2);
    wait_for(&world, |p| p.remaining == 0 && !p.waits_for.iter().any(|w| w.starts_with("ch")));
    world.d.kill(&node(HOME, 1));
    ["is", "sg"].iter().for_each(|name| restart(&mut world, name, &[]));

    restore_from_before(&mut world);
    until(|| shell.execute(&format!("{REFRESH} --no-wait")).code == Some(0));
    assert_eq!(wait_for(&world, is_finished).moved, 2);
    read_all(&world, &chats, &["ch", "is"]);
}

#[test]
#[ignore = "slow"]
fn a_restored_home_needs_the_custodians_that_only_the_lost_home_used() {
    let (mut world, shell, chats) = backed_up(&["br", "nz"]);
    accept_policy(&world, ["br", "ch", "nz"]);
    until(|| shell.execute("quorate move start --yes").code == Some(0));
    accept_policy(&world, CUSTODIANS);

    restore_from_before(&mut world);
    let status = || shell.execute("quorate status").out;
    until(|| status().contains("fault tolerance: 1"));
    assert!(status().contains("may have moved after the restored backup"));
    let removal =
        company(&world, HOME, "last.charter").set("OLD", "br").try_run("companies#end-the-trust");
    assert!(removal.err.contains("keys still depend on it"), "{removal:?}");
    world.d.kill(&node("br", 1));
    until(|| status().contains("fault tolerance: 0"));

    // `ch` alone claims the moved shares now. That must not count as their loss.
    world.d.kill(&node("nz", 1));
    let refresh = shell.execute(&format!("{REFRESH} --no-wait"));
    assert_eq!(refresh.code, Some(0), "{refresh:?}");
    let waiting = wait_for(&world, |p| {
        p.unmovable > 0 || p.waits_for.iter().any(|why| why.contains("no answer from br, nz"))
    });
    assert_eq!((waiting.remaining, waiting.unmovable), (2, 0), "{waiting:?}");
    assert!((refresh.out + &refresh.err).contains("would have to wait"));

    ["br", "nz"].iter().for_each(|name| restart(&mut world, name, &[]));
    wait_for(&world, |p| p.remaining == 0 && p.unmovable == 0);
    read_all(&world, &chats, &["is", "sg"]);
}

#[test]
#[ignore = "slow"]
fn a_restored_home_refreshes_keys_although_the_custodians_of_its_backup_have_left() {
    let (mut world, shell, chats) = backed_up(&["br", "nz"]);
    accept_policy(&world, ["br", "ch", "nz"]);
    until(|| shell.execute("quorate move start --yes").code == Some(0));
    for (gone, staying) in [("is", &["br", "ch", "nz", "sg"][..]), ("sg", &["br", "ch", "nz"])] {
        sh(&shell, &format!("rm {NEXT}"));
        revise(&world, &format!("--remove {gone}"));
        accept(&world, &[&[HOME], staying].concat(), NEXT);
    }
    ["is", "sg"].iter().for_each(|name| world.d.kill(&node(name, 1)));

    restore_from_before(&mut world);
    until(|| {
        let ran = shell.execute(&format!("{REFRESH} --no-wait"));
        ran.code == Some(0) && (ran.out + &ran.err).contains("under each later policy")
    });
    assert_eq!(wait_for(&world, is_finished).moved, 2);
    read_all(&world, &chats, &["br", "nz"]);
}

/// Loses a home after its keys have moved to `members`, and restores it from before that move.
fn restored_from_before_move_to(members: [&str; 3]) -> (World, Shell, [String; 1]) {
    let (mut world, shell, chats) = backed_up(&["br", "nz"]);
    accept_policy(&world, members);
    until(|| shell.execute("quorate move start --yes").code == Some(0));
    restore_from_before(&mut world);
    (world, shell, chats)
}

/// Starts a move to `members` that cannot finish, because `liar` signs wrong checks.
fn start_stuck_move(world: &mut World, shell: &Shell, members: [&str; 3], liar: &str) {
    accept_policy(world, members);
    restart(world, liar, &[("QUORATE_PLANTED", "receiver-lies")]);
    until(|| shell.execute("quorate move start --yes --no-wait").code == Some(0));
    wait_for(world, |p| p.findings.iter().any(|f| f.contains("signed a wrong check")));
}

#[test]
#[ignore = "slow"]
fn a_restored_home_remembers_the_last_policy_of_the_lost_one_through_further_moves() {
    let (mut world, shell, chats) = restored_from_before_move_to(["br", "ch", "nz"]);
    start_stuck_move(&mut world, &shell, CUSTODIANS, "sg");
    // Neither the rows nor the move's target name `br`, but the keys need it.
    let status = || shell.execute("quorate status").out;
    until(|| status().contains("fault tolerance: 1"));
    world.d.kill(&node("br", 1));
    until(|| status().contains("fault tolerance: 0"));
    restart(&mut world, "br", &[]);

    accept_policy(&world, ["ch", "is", "nz"]);
    until(|| shell.execute("quorate move start --yes --no-wait").code == Some(0));
    assert_eq!(wait_for(&world, |p| p.remaining == 0).unmovable, 0);
    read_all(&world, &chats, &["is", "nz"]);
}

#[test]
#[ignore = "slow"]
fn a_freeze_ends_a_restored_homes_lease_of_a_key_whose_row_is_outdated() {
    let (mut world, shell, chats) = restored_from_before_move_to(["ch", "is", "nz"]);
    start_stuck_move(&mut world, &shell, ["br", "ch", "nz"], "br");
    restart(&mut world, HOME, &[]);
    let is_readable = || world.wait(world.client().message(&chats[0], 1)).is_ok();
    until(is_readable);
    // These two block the policy that the shares are under, but not the one in the key's row.
    for name in ["ch", "nz"] {
        sh(&shell, &format!("quorate custodian freeze {name} --chat {} --reason test", chats[0]));
    }
    until(|| !is_readable());
}

#[test]
#[ignore = "slow"]
fn a_restored_home_reads_although_all_custodians_of_its_backup_are_down() {
    let (mut world, _, chats) = restored_from_before_move_to(["br", "ch", "nz"]);
    CUSTODIANS.iter().for_each(|name| world.d.kill(&node(name, 1)));
    restart(&mut world, HOME, &[]);
    until(|| world.wait(world.client().message(&chats[0], 1)).is_ok());
}

#[test]
#[ignore = "slow"]
fn the_custodians_of_an_abandoned_move_are_not_needed_with_or_without_a_restore() {
    for is_restored in [false, true] {
        let (mut world, shell, chats) = backed_up(&["br", "nz"]);
        // While old shares stay, the home remembers each policy that it has replaced.
        sh(&shell, &format!("quorate custodian hold ch --chat {} --reason test", chats[0]));
        until(|| shell.execute(&format!("{REFRESH} --no-wait")).code == Some(0));
        wait_for(&world, |p| p.waits_for.iter().any(|why| why.contains("under a legal hold")));
        if is_restored {
            restore_from_before(&mut world);
        }
        start_stuck_move(&mut world, &shell, ["br", "ch", "nz"], "nz");
        // The liar keeps the move back from its first batch, after which nobody would ask `br` or `nz`.
        start_stuck_move(&mut world, &shell, CUSTODIANS, "sg");
        ["br", "nz"].iter().for_each(|name| world.d.kill(&node(name, 1)));
        restart(&mut world, HOME, &[]);
        until(|| world.wait(world.client().message(&chats[0], 1)).is_ok());

        restart(&mut world, "sg", &[]);
        wait_for(&world, |p| p.remaining == 0 && p.unmovable == 0);
        read_all(&world, &chats, &["is", "sg"]);
    }
}
