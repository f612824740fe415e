//! Adds, runs and removes a home, with the commands of `docs/operations/companies.md`.

use super::users::{json, ok, run};
use crate::lifecycle::guide::Shell;
use crate::world::{CUSTODIANS, HOME, Ran, SECOND_HOME, World, eventually, node, topology};
use anyhow::ensure;
use quorate_client::deployment::ClientFile;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::charter::Charter;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);

/// A revision's file and its hash.
type Revision = (PathBuf, String);

#[track_caller]
fn done(ran: Ran) -> String {
    assert_eq!(ran.code, Some(0), "{ran:?}");
    ran.out
}

#[track_caller]
fn assert_refused(ran: Ran, why: &str) {
    assert!(ran.code != Some(0) && ran.err.contains(why), "expected {why:?}: {ran:?}");
}

fn revision(file: PathBuf) -> Revision {
    let hash = Charter::load(&file).unwrap().hash().to_string();
    (file, hash)
}

#[track_caller]
fn revise(world: &World, home: &str, args: &[&str]) -> Revision {
    let written = done(world.setup(home, &[&["revise"], args].concat()));
    revision(serde_json::from_str::<Value>(&written).unwrap()["charter"].as_str().unwrap().into())
}

/// Has the companies accept a revision, and waits until it is in effect at the custodians.
fn accept(world: &World, companies: &[&str], revision: &Revision) {
    companies.iter().for_each(|name| _ = done(world.accept(name, revision)));
    let custodians = world.d.layout.custodians().filter(|c| companies.contains(&c.name.as_str()));
    wait_in_effect(world, Charter::load(&revision.0).unwrap().revision, custodians.count());
}

/// Waits until `count` custodians have a revision with this number in effect.
fn wait_in_effect(world: &World, number: u64, count: usize) {
    let expected = format!("has revision {number} in effect");
    let in_effect = eventually(WAIT, || {
        let status = world.setup("ch", &["status"]);
        ensure!(status.out.matches(&expected).count() == count, "{status:?}");
        Ok(())
    });
    in_effect.unwrap();
}

/// Creates a chat with one message at `home`, as soon as that works.
fn chat_at(world: &World, home: &str) -> String {
    world.person();
    let created = eventually(WAIT, || {
        let ran = world.quorate(&["--json", "--home", home, "chat", "create", home]);
        ensure!(ran.code == Some(0), "{ran:?}");
        Ok(serde_json::from_str::<Value>(&ran.out)?["id"].as_str().unwrap().to_owned())
    });
    let chat = created.unwrap();
    world.quorate_ok(&["--home", home, "message", "send", &chat, "hello"]);
    chat
}

#[track_caller]
fn assert_readable(world: &World, home: &str, chat: &str) {
    assert!(world.quorate_ok(&["--home", home, "message", "get", chat, "1"]).contains("hello"));
}

fn company(world: &World, name: &str) -> Shell {
    let shell = Shell::of(world);
    shell.set("QUORATE_DEPLOYMENT", world.dir().join(name).display());
    shell
}

#[test]
#[ignore = "slow"]
fn a_home_joins_a_running_deployment_and_is_removed_again() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let old = chat_at(&world, HOME);
    for name in ["anna", "bo"] {
        ok(&world, name, &format!("login --name {name}"));
    }
    ok(&world, "anna", "account block bo");
    let (ae, us, both) = (company(&world, HOME), company(&world, SECOND_HOME), Shell::of(&world));
    assert!(Shell::new(world.scratch()).run("companies#run-several-homes").contains("us/node-3"));

    let invited = ae.run("companies#add-a-home/1");
    us.set("INVITATION", invited.lines().find(|line| line.starts_with("invitation:")).unwrap());
    us.set("NODES", world.prepare_cluster(ClusterRole::Home, SECOND_HOME));
    us.set("ENTITY", "Second Home Inc").set("PROVIDER", "us").set("NETWORK", "us");
    let beside_custodian = "quorate --deployment zz setup join $INVITATION zz --as-home --entity Z --keys key-file \
        --jurisdiction ch --nodes $NODES; quorate --deployment ae setup revise zz/zz.answer";
    assert_refused(us.execute(beside_custodian), "ch is in the home's jurisdiction");
    us.set("KEYS", "key-file").run("companies#add-a-home/2");
    assert_refused(us.execute("quorate setup charter"), "the home that invited you");
    done(ae.set("CHARTER", "second.charter").execute("cp us/us.answer ."));
    assert!(ae.run("companies#add-a-home/3").contains("NEW: home us"));
    let second = revision(world.dir().join("second.charter"));
    accept(&world, &[SECOND_HOME, HOME, "ch", "is", "sg", "id-ee", "id-jp"], &second);
    world.start_joined(SECOND_HOME);
    let new = chat_at(&world, SECOND_HOME);
    assert_readable(&world, SECOND_HOME, &new);
    assert_readable(&world, HOME, &old);
    check_that_an_earlier_block_holds(&world);
    ok(&world, "dora", "login --name dora --home us");
    us.run("companies#tell-clients-and-auditors");
    let file = std::fs::read(world.dir().join("app-trust.json")).unwrap();
    let homes = &serde_json::from_slice::<Value>(&file).unwrap()["homes"];
    assert_eq!([0, 1].map(|n| homes[n]["name"].as_str().unwrap()), [HOME, SECOND_HOME]);
    assert_eq!(homes[1]["urls"][0], "https://us.chat.example");
    assert_refused(us.execute("quorate trust export --home-url https://a.example"), "HOME=URL");

    // Its own directory reaches both homes as a user, and needs no --home as an operator.
    let listed = done(us.execute("quorate --home ae status"));
    assert!(listed.contains("The service is available"), "{listed}");
    let own = us.run_until("companies#choose-the-home-for-a-command/1", "seen from us/1");
    assert!(!own.contains("seen from ae/1"), "{own}");
    done(us.execute("quorate move status"));
    assert_refused(both.execute("quorate move status"), "--home");
    let all = both.run("companies#choose-the-home-for-a-command");
    assert!(all.contains("seen from ae/1") && all.contains("seen from us/1"), "{all}");
    let bundle =
        done(both.execute("quorate support-bundle --out s.json; jq '.parts | keys' s.json"));
    assert_eq!(bundle.matches("/deployment\"").count(), 2, "{bundle}");

    // The new home writes a revision that drops the first one.
    assert_refused(us.execute("quorate setup revise --remove ae"), "--abandon-chats");
    assert_refused(us.execute("quorate setup revise --remove us --abandon-chats"), "itself");
    let hostile = revise(&world, SECOND_HOME, &["--remove", HOME, "--abandon-chats"]);
    assert_refused(world.accept("ch", &hostile), "withdraw-home ae");
    assert_readable(&world, HOME, &old);

    world.d.kill(&node(SECOND_HOME, 1));
    let status = both.try_run("companies#choose-the-home-for-a-command/1");
    assert!(status.out.contains("seen from ae/1"), "{status:?}");
    assert_refused(status, "home us");
    for name in CUSTODIANS {
        Shell::at(&world, name, 1).set("OLD", SECOND_HOME).run("companies#remove-a-home/1");
    }
    // The officers of `ch` have signed the other revision 3.
    ae.set("OLD", SECOND_HOME).set("CHARTER", "third.charter");
    assert!(ae.run("companies#remove-a-home/2").contains("UNREADABLE: all chats of home us"));
    assert_refused(try_sign(&ae, "third.charter"), "contradicts revision 3");
    ae.set("OTHER", hostile.0.display()).set("CHARTER", "fourth.charter");
    ae.run("companies#agree-on-who-writes-a-revision");
    done(try_sign(&ae, "fourth.charter"));
    assert!(ae.run("companies#remove-a-home/2").contains("revision 5"));
    accept(&world, &[HOME, "ch", "is", "sg"], &revision(world.dir().join("fourth.charter")));
    assert!(!world.dir().join("ch/trust/us.json").exists());
    assert_readable(&world, HOME, &old);
    check_that_an_account_outlives_its_home(&world);

    ae.set("OTHER", "third.charter").set("CHARTER", "merged.charter");
    let merged = ae.run("companies#merge-competing-revisions");
    assert!(merged.contains("MERGED: the competing revision 3"), "{merged}");
}

/// Anna has blocked bo before the second home joined.
fn check_that_an_earlier_block_holds(world: &World) {
    // Control: the new home cannot know of the block before she connects.
    let dialogue = ok(world, "bo", "chat create --with anna --home us");
    let send = format!("message send {dialogue} spam");
    ok(world, "bo", &send);
    assert_eq!(json(world, "anna", 0, "inbox")["requests"][0], Value::Null);
    run(world, "bo", 7, &send);
    ok(world, "anna", "account unblock bo");
    assert_eq!(json(world, "anna", 0, "inbox")["requests"][0]["unread"], 1);
    ok(world, "bo", &send);
}

/// Dora's account belongs to `us`, which a revision has removed.
fn check_that_an_account_outlives_its_home(world: &World) {
    let mut file = ClientFile::from_layout(&world.d.layout);
    file.homes.retain(|home| home.name == HOME);
    file.trust = Some(world.dir().join("ae/trust"));
    file.write(world.dir()).unwrap();
    let dialogue = json(world, "dora", 0, "chat create --with anna");
    assert_eq!(dialogue["home"], HOME);
    let dialogue = dialogue["id"].as_str().unwrap();
    ok(world, "dora", &format!("message send {dialogue} still-here"));
    assert_eq!(json(world, "dora", 0, "search still")["hits"], 1);
    ok(world, "dora", "account block bo");
    assert!(run(world, "dora", 5, "contact list").err.contains("not in the charter"));
    let dir = world.scratch().join("export-of-dora");
    let exported = json(world, "dora", 0, &format!("account export {}", dir.display()));
    assert!(exported["chats"] == 1 && !dir.join("INCOMPLETE.json").exists(), "{exported}");
    std::fs::remove_file(world.dir().join("client.toml")).unwrap();
}

/// Has the officers of `ch` sign a revision.
fn try_sign(shell: &Shell, file: &str) -> Ran {
    shell.execute(&format!(
        "hash=$(quorate --json setup show {file} | jq -r .hash)
         for key in officers/ch/*.key; do
             quorate officer accept {file} --key $key --custodian ch --hash $hash
         done"
    ))
}

/// Divides the custodians, as companies do that accept two revisions 4 at the same moment.
fn check_that_a_merge_reunites(world: &World) {
    let of_ae = revise(world, HOME, &[]);
    let of_us = revise(world, SECOND_HOME, &["--readmit", "ch"]);
    accept(world, &[HOME, "ch"], &of_ae);
    for company in [SECOND_HOME, "is", "nz"] {
        done(world.accept_with(company, &of_us, &["--ignore-custodian", "ch"]));
    }
    wait_in_effect(world, 4, 3);
    let step = "quorate setup revise --merge";
    assert!(done(world.setup("ch", &["status"])).contains(step));
    assert_refused(world.setup(HOME, &["revise"]), step);
    assert_refused(world.accept(SECOND_HOME, &of_ae), step);

    let merge = ["--merge", of_us.0.to_str().unwrap()];
    let merged = revise(world, HOME, &merge);
    assert_eq!(revise(world, HOME, &merge), merged, "a repeated command writes the same file");
    accept(world, &[HOME, SECOND_HOME, "ch", "is", "nz"], &merged);
    assert!(!done(world.setup("ch", &["status"])).contains(step));
}

#[test]
#[ignore = "slow"]
fn competing_revisions_do_not_divide_custodians_and_none_drops_one_too_early() {
    let mut four = super::topology("");
    let mut nz = four.custodians[0].clone();
    for field in
        [&mut nz.name, &mut nz.jurisdiction, &mut nz.entity, &mut nz.provider, &mut nz.network]
    {
        *field = "nz".into();
    }
    four.custodians.push(nz);
    let Some(world) = World::simulated(&four) else { return };
    let chats = [HOME, SECOND_HOME].map(|home| chat_at(&world, home));

    let of_ae = revise(&world, HOME, &[]);
    let of_us = revise(&world, SECOND_HOME, &["--replace", "sg=nz"]);
    accept(&world, &["ch"], &of_us);
    let rival = "ch has another revision 2 in effect";
    assert_refused(
        world.setup(HOME, &["accept", of_ae.0.to_str().unwrap(), "--hash", &of_ae.1]),
        rival,
    );
    assert_refused(world.setup(HOME, &["revise"]), rival);
    assert_refused(world.accept("is", &of_ae), rival);
    // As the guide says, these officers forget the revision that lost.
    for officer in ["anna", "bo", "cy"] {
        std::fs::remove_file(world.dir().join(format!("officers/is/{officer}.key.is.charter")))
            .unwrap();
    }
    accept(&world, &[HOME, SECOND_HOME, "ch", "is", "sg", "nz"], &of_us);

    let move_keys = |home| {
        let moved = eventually(WAIT, || {
            let ran = world.quorate(&["--home", home, "move", "start", "--yes"]);
            ensure!(ran.code == Some(0), "{ran:?}");
            Ok(())
        });
        moved.unwrap();
    };
    move_keys(HOME);
    let needed = "home us: sg cannot be removed";
    assert_refused(world.setup(HOME, &["revise", "--remove", "sg"]), needed);
    let without = revise(&world, HOME, &["--remove", "sg", "--confirmed-by", SECOND_HOME]);
    assert_refused(world.setup(SECOND_HOME, &["show", without.0.to_str().unwrap()]), needed);
    assert_refused(world.accept(SECOND_HOME, &without), needed);
    move_keys(SECOND_HOME);
    accept(&world, &[HOME, SECOND_HOME, "ch", "is", "nz"], &without);
    check_that_a_merge_reunites(&world);
    for (home, chat) in [HOME, SECOND_HOME].into_iter().zip(&chats) {
        assert_readable(&world, home, chat);
    }
}
