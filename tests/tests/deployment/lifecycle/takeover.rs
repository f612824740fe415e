//! Restores a backup beside the running home: custodians serve one cluster at a time.

use super::guide::Shell;
use super::restore::{assert_fails, files_in, restore_args};
use crate::custody::officers::done;
use crate::nodes::Nodes;
use crate::simulated;
use crate::world::{HOME, Ran, TESTER, World, eventually, node, run, topology};
use anyhow::ensure;
use quorate_deployment::layout::Layout;
use quorate_deployment::pki::enrolment;
use quorate_tests::deployment::{Deployment, READY_WAIT};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);
pub(super) const REPLACED: &str = "another cluster has taken this home over";

/// An empty home with the certificates of the world's home, on other ports.
pub(super) struct OtherCluster(Nodes);

impl OtherCluster {
    pub(super) fn start(world: &World, port_offset: u16) -> Self {
        let mut cluster = Self::lay_out(world, port_offset);
        cluster.restart(&[]);
        cluster
    }

    /// Copies the world's files. They change as soon as another cluster spreads its descriptor.
    fn lay_out(world: &World, port_offset: u16) -> Self {
        let dir = world.scratch().join(format!("other-{port_offset}"));
        let place = world.d.node(&node(HOME, 1));
        let old = [place.peer, place.operator, place.health, place.client.unwrap()];
        let new = [0, 1, 2, 3].map(|n| simulated::new_address(place.peer.port() + port_offset + n));
        let edits = old.iter().zip(new).map(|(old, new)| format!("s/{old}\"/{new}\"/;"));
        let (edits, shell) = (String::from_iter(edits), Shell::of(world));
        done(shell.set("OTHER", dir.display()).execute(
            "mkdir $OTHER; tar -c --exclude=data --exclude=process.log . | tar -xp -C $OTHER",
        ));
        let request = enrolment::prepare(&dir.join("ae/node-1"), &new[0].to_string()).unwrap();
        done(shell.execute(&format!(
            "quorate home move-node $OTHER/ae --node 1={request} --no-push
             sed -i '{edits}' $OTHER/layout.toml
             rm -f $OTHER/client.toml"
        )));
        // Unlike the nodes of a restore, a new home serves users at once.
        enrolment::FirstStart::New.save(&dir.join("ae/node-1")).unwrap();
        Self(Nodes(Deployment::of(Layout::load(&dir).unwrap())))
    }

    fn restart(&mut self, env: &[(&str, &str)]) {
        self.0.kill(&node(HOME, 1));
        self.0.start_node_with(&node(HOME, 1), env).unwrap();
        self.0.wait_ready(READY_WAIT).unwrap();
    }

    pub(super) fn quorate(&self, args: &[impl AsRef<str>]) -> Ran {
        let dir = self.0.layout.dir.to_str().unwrap();
        let own = ["--deployment", dir, "--identity", TESTER].into_iter();
        run("quorate", &Vec::from_iter(own.chain(args.iter().map(AsRef::as_ref))))
    }
}

#[track_caller]
fn until(command: impl Fn() -> Ran, is_done: bool, text: &str) -> Ran {
    let attempt = || {
        let ran = command();
        ensure!((ran.code == Some(0)) == is_done, "{ran:?}");
        ensure!(ran.out.contains(text) || ran.err.contains(text), "no {text:?} in {ran:?}");
        Ok(ran)
    };
    eventually(WAIT, attempt).unwrap()
}

fn back_up_a_chat(world: &World) -> (String, String) {
    let (chat, target) = (world.chat("takeover"), world.scratch().join("target"));
    world.send(&chat, &["first".into(), "second".into()]);
    let target = target.display().to_string();
    world.quorate_ok(&["home", "backup", &target]);
    (chat, target)
}

fn restart(world: &mut World, cluster: &str) {
    world.d.kill(&node(cluster, 1));
    world.d.start_node(&node(cluster, 1)).unwrap();
    world.wait_ready();
}

#[test]
#[ignore = "slow"]
fn a_restore_replaces_the_running_home_and_can_be_reversed() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, target) = back_up_a_chat(&world);
    let (copy, restore) = (OtherCluster::start(&world, 100), restore_args(&world, &target));
    let history = ["message", "history", &chat];

    // The operator's certificate and the backup are not enough.
    assert_fails(&copy.quorate(&restore[..3]), "--identity-key FILE and --yes");
    assert_fails(&copy.quorate(&restore[..5]), "--identity-key FILE and --yes");
    let mut forged = restore.clone();
    forged[4] = world.dir().join("ch/identity.key").display().to_string();
    // The identity key is not enough for a cluster that has restored nothing.
    let take_over = ["home", "take-over", &restore[3], &restore[4], "--yes"];
    assert_fails(&copy.quorate(&take_over), "this cluster has no chats");
    assert_fails(&copy.quorate(&forged), "not the identity key");
    assert_fails(&copy.quorate(&take_over), "this cluster has no chats");
    world.send(&chat, &["third".into()]);

    // One custodian misses the takeover.
    world.d.kill(&node("sg", 1));
    let restored = copy.quorate(&restore);
    assert!(restored.out.contains("(takeover 1): ch, is serve only"), "{restored:?}");
    until(|| copy.quorate(&history), true, "second");
    let refused =
        until(|| world.quorate(&["--json", "message", "history", &chat]), false, REPLACED);
    assert!(format!("{refused:?}").contains("home_replaced"), "{refused:?}");
    assert_fails(&world.quorate(&["message", "delete", &chat, "1", "--now"]), REPLACED);
    assert!(world.quorate(&["status"]).out.contains(REPLACED));
    assert_eq!(world.metric(&node(HOME, 1), "quorate_home_replaced"), 1.0);
    assert!(world.metrics(&node(HOME, 1)).contains(r#"quorate_ready{scope="cluster"} 0"#));
    restart(&mut world, "sg");
    let status = || Ran { code: Some(0), ..world.quorate(&["status"]) };
    until(status, true, "custodian sg serves another cluster");

    // The old home leaves the target alone, also when it reaches no custodian that could tell it.
    let before = files_in(target.as_ref());
    let back_up = ["home", "backup", &target, "--keep-days=0"];
    assert_fails(&world.quorate(&back_up), REPLACED);
    for custodian in ["ch", "is", "sg"] {
        world.d.kill(&node(custodian, 1));
    }
    restart(&mut world, HOME);
    let alone = world.quorate(&back_up);
    assert_fails(&alone, "cannot rule out that a restore has taken over");
    assert_fails(&alone, "check that these custodians run");
    assert_eq!(files_in(target.as_ref()), before);
    world.d.start_all().unwrap();
    world.wait_ready();

    let shell = Shell::of(&world);
    shell.set("NAME", HOME).run_until("restore#reverse-a-takeover", "too few shares: 0");
    until(|| world.quorate(&history), true, "third");
    until(|| copy.quorate(&history), false, REPLACED);
    assert_fails(&copy.quorate(&["message", "delete", &chat, "2", "--now"]), REPLACED);
    assert_fails(&copy.quorate(&restore), REPLACED);
    world.quorate_ok(&back_up);
    restart(&mut world, HOME);
    until(|| world.quorate(&history), true, "second");
}

#[test]
#[ignore = "slow"]
fn of_two_racing_restores_one_is_served_and_a_reversal_names_what_it_destroyed() {
    let world = World::start(&topology(1, [1; 3], ""));
    let (chat, target) = back_up_a_chat(&world);
    let [mut winner, mut loser] = [100, 110].map(|offset| OtherCluster::lay_out(&world, offset));
    winner.restart(&[]);
    let restore = &restore_args(&world, &target);
    // The loser begins first, and is interrupted while it loads the files.
    loser.restart(&[("FAILPOINTS", "home::restore_after_part=panic")]);
    assert_eq!(loser.quorate(restore).code, Some(3));
    world.send(&chat, &["the home still works".into()]);
    until(|| winner.quorate(restore), true, "Restored");
    loser.restart(&[]);
    assert_fails(&loser.quorate(restore), REPLACED);
    until(|| winner.quorate(&["message", "history", &chat]), true, "second");

    assert_fails(&loser.quorate(&["home", "backup", &target]), REPLACED);
    let deleted = winner.quorate(&["chat", "delete", &chat, "--yes", "--wait", "unreadable"]);
    assert_eq!(deleted.code, Some(0), "{deleted:?}");
    std::thread::scope(|scope| {
        // The winner's backup service runs during the reversal, and must end with the reason.
        let (followed, dir) = (world.scratch().join("followed"), winner.0.layout.dir.clone());
        let url = followed.display().to_string();
        assert_eq!(winner.quorate(&["home", "backup", &url, "--new-target"]).code, Some(0));
        let before = files_in(&followed);
        let service = scope.spawn(move || {
            let dir = dir.to_str().unwrap();
            run("quorate", &["--deployment", dir, "home", "backup", &url, "--follow"])
        });
        let has_begun = || {
            ensure!(files_in(&followed).iter().any(|file| !before.contains(file)));
            Ok(())
        };
        eventually(WAIT, has_begun).unwrap();
        let reversed = world.quorate(&["home", "take-over", &restore[3], &restore[4], "--yes"]);
        assert!(reversed.code == Some(6) && reversed.out.contains(&chat), "{reversed:?}");
        let ended = service.join().unwrap();
        assert!(ended.code == Some(3) && ended.err.contains(REPLACED), "{ended:?}");
    });
}
