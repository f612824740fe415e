//! Limits that operators set, and release budgets that officers decide.

use crate::audits::audit::{auditor, text, value};
use crate::custody::officers::wait_for_permissions;
use crate::world::{CUSTODIANS, HOME, World, content, eventually, node, offline, topology};
use anyhow::ensure;
use futures::future::select;
use quorate_cli::local::attacks::home_node::HomeNode;
use quorate_client::client::{Inbox, NewChat};
use quorate_client::operation::Access;
use quorate_custody::Held;
use quorate_deployment::config::{Config, Limits};
use quorate_protocol::peer::{KeyRef, Reason};
use serde_json::{Value, json};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(30);
/// The ordinary budget needs two minutes to refill this many keys.
const CHATS: usize = 32;

#[test]
#[ignore = "slow"]
fn a_node_keeps_the_limits_that_are_set_and_names_the_one_that_it_reaches() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let home = node(HOME, 1);
    let path = world.d.node(&home).config.clone();
    let set = |sync_streams_max| {
        let limits = Limits { sync_streams_max: Some(sync_streams_max), ..Limits::default() };
        std::fs::write(&path, Config { limits, ..Config::load(&path).unwrap() }.to_toml()).unwrap();
    };
    let says = |world: &World, words: &str| {
        let log = std::fs::read_to_string(world.d.log_of(&home)).unwrap();
        ensure!(log.contains(words), "{log}");
        Ok(())
    };
    set(2);
    world.d.start_all().unwrap();
    world.wait_ready();
    let client = world.client();
    // `Client::inbox` would open further streams, whose places the node frees only a moment later.
    let stream = || client.sync(Inbox::default());
    let mut streams = [stream(), stream(), stream()];
    for allowed in &mut streams[..2] {
        world.wait(allowed.until_synced()).unwrap();
    }
    assert!(says(&world, "limits.sync_streams_max").is_err());
    world.wait(async {
        let pause = Box::pin(tokio::time::sleep(Duration::from_secs(2)));
        drop(select(Box::pin(streams[2].until_synced()), pause).await);
    });
    assert!(!streams[2].is_open());
    eventually(WAIT, || says(&world, "reached limits.sync_streams_max = 2")).unwrap();
    assert!(world.metric(&home, "quorate_limit_reached_total") >= 1.0);

    world.d.kill(&home);
    world.d.open_files = Some((512, 512));
    world.d.start_node(&home).unwrap();
    eventually(WAIT, || says(&world, "limits.sync_streams_max need 4098")).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_home_at_its_limit_of_storage_reads_but_creates_no_chat_until_it_is_raised() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("before");
    world.send(&chat, &["kept".into()]);
    let (home, ch) = (node(HOME, 1), node("ch", 1));
    let restart_with = |world: &mut World, home_storage_bytes_max| {
        // The home forgets its leases, so that reading needs a release.
        world.d.stop(&home).unwrap();
        for name in CUSTODIANS.map(|cluster| node(cluster, 1)) {
            let path = world.d.node(&name).config.clone();
            let mut config = Config::load(&path).unwrap();
            config.limits.home_storage_bytes_max = home_storage_bytes_max;
            std::fs::write(&path, config.to_toml()).unwrap();
            world.d.stop(&name).unwrap();
            world.d.start_node(&name).unwrap();
        }
        world.d.start_node(&home).unwrap();
    };
    assert!(world.metric(&ch, "quorate_custodian_home_storage_bytes") > 1_000.0);
    restart_with(&mut world, Some(1_000));
    let is_named = eventually(WAIT, || {
        let ran = world.quorate(&["status"]);
        ensure!(ran.out.contains("limits.home_storage_bytes_max"), "{ran:?}");
        let ran = world.quorate(&["message", "history", &chat]);
        ensure!(ran.out.contains("kept"), "{ran:?}");
        Ok(())
    });
    is_named.unwrap();
    assert!(world.metric(&ch, "quorate_custodian_home_storage_used_ratio") > 1.0);
    let (client, request) = (world.client(), NewChat::new("ab".repeat(16), content("refused")));
    let created = world.wait(async {
        tokio::time::timeout(Duration::from_secs(3), client.create_chat(&request)).await
    });
    assert!(!matches!(created, Ok(Ok(_))));
    let log = std::fs::read_to_string(world.d.log_of(&ch)).unwrap();
    assert!(log.contains("must raise limits.home_storage_bytes_max"), "{log}");

    restart_with(&mut world, None);
    world.wait_ready();
    world.chat("after");
}

#[test]
#[ignore = "slow"]
fn an_account_without_quota_reads_and_deletes_while_others_write_until_it_is_raised() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, home) = (world.chat("full"), node(HOME, 1));
    world.send(&chat, &Vec::from_iter((0..200).map(|n| format!("text {n}"))));
    let restart_with = |world: &mut World, account_quota_bytes| {
        let path = world.d.node(&home).config.clone();
        let mut config = Config::load(&path).unwrap();
        config.limits.account_quota_bytes = account_quota_bytes;
        std::fs::write(&path, config.to_toml()).unwrap();
        world.d.stop(&home).unwrap();
        world.d.start_node(&home).unwrap();
        world.wait_ready();
        let is_set = eventually(WAIT, || {
            let log = std::fs::read_to_string(world.d.log_of(&home))?;
            let mut lines = log.lines().filter(|line| line.contains("quota set"));
            ensure!(lines.any(|line| line.contains(&account_quota_bytes.to_string())), "{log}");
            Ok(())
        });
        is_set.unwrap();
    };
    restart_with(&mut world, 1 << 20);
    let refused = world.quorate(&["message", "send", &chat, "refused"]);
    assert!(refused.err.contains("quota") && refused.err.contains("operator"), "{refused:?}");
    world.quorate_ok(&["message", "delete", &chat, "1", "--now", "--wait", "unreadable"]);
    assert_eq!(world.wait(world.client().page(&chat, 1, 1)).unwrap().messages[0].id, 2);
    world.quorate_ok(&["login", "--name", "bo"]);
    let other = world.quorate_as("bo", &["chat", "create", "other"]);
    assert_eq!(other.code, Some(0), "{other:?}");
    // With its deposit, this file takes more than is left. It has paid, so its upload must finish.
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, vec![7; 1_032_000]).unwrap();
    let as_bo = |args: &[&str]| world.quorate_as("bo", args).code == Some(0);
    let own = other.out.trim();
    assert!(as_bo(&["object", "put", own, file.path().to_str().unwrap()]));
    assert!(!as_bo(&["message", "send", own, "refused"]));
    let status = world.quorate_ok(&["custodian", "status", "ch"]);
    assert!(status.contains("budget `erasures` of home"), "{status}");

    restart_with(&mut world, 4 << 20);
    world.quorate_ok(&["message", "send", &chat, "accepted"]);
}

/// Reads the same keys at each custodian until it refuses, and returns how many it released.
fn drain(world: &World, keys: &[KeyRef]) -> [usize; 3] {
    let claims = world.person().claims(&Access::read(keys.iter().map(|key| key.chat).collect()));
    let token = world.person().sign_token(claims).unwrap();
    let home = HomeNode::of(&world.d.layout).unwrap();
    CUSTODIANS.map(|name| {
        let custodian = name.parse().unwrap();
        let ask =
            || world.wait(home.release(&custodian, Reason::Read, token.expose(), keys.to_vec()));
        let refusal = (0..200).find_map(|rounds| Some((rounds, ask().err()?)));
        let (rounds, why) = refusal.expect("a budget ends");
        assert!(why.contains("budget"), "{why}");
        rounds * keys.len()
    })
}

fn decide(world: &World, action: &[&str]) {
    for custodian in CUSTODIANS {
        world.decide(custodian, action);
        wait_for_permissions(world, custodian);
    }
}

#[test]
#[ignore = "slow"]
fn officers_speed_up_an_export_and_a_bot_and_the_audit_follows_them() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    for n in 0..CHATS {
        world.chat(&format!("chat {n}"));
    }
    // The home forgets its leases, and the custodian's store tells the keys' ids.
    let [home, ch] = [HOME, "ch"].map(|cluster| node(cluster, 1));
    world.d.stop(&home).unwrap();
    world.d.stop(&ch).unwrap();
    let stored = offline(&world.d.node(&ch).config, 0, |kv| {
        quorate_custody::stored_after(kv, None, CHATS).unwrap().0
    });
    let keys = Vec::from_iter(stored.into_iter().filter_map(|(key_id, held)| match held {
        Held::Share(row) => Some(KeyRef { chat: row.chat, key_id }),
        _ => None,
    }));
    world.d.start_node(&ch).unwrap();
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    let (world, key) = (&world, auditor(&world));
    let account = world.person().account().to_string();
    let estimate = || value(world.quorate(&["--json", "account", "export", "--estimate"]), 0);
    let rested = estimate();
    assert_eq!([&rested["chats"], &rested["keys"]], [&json!(CHATS); 2]);
    assert_eq!([&rested["wait_s"], &rested["ask_officers"]], [&json!(0), &json!({})]);

    assert_eq!(drain(world, &keys), [4_096; 3]);
    let slow = estimate();
    assert!(slow["wait_s"].as_u64().is_some_and(|s| (3_630..=3_713).contains(&s)), "{slow}");
    for custodian in CUSTODIANS {
        let command = slow["ask_officers"][custodian].as_str().unwrap();
        world.quorate_ok(&Vec::from_iter(command.split(' ').skip(1)));
        wait_for_permissions(world, custodian);
    }
    assert_eq!(estimate()["wait_s"], 0);
    assert!(world.quorate_ok(&["officer", "list", "ch"]).contains("296 keys left for an export"));
    let dir = world.scratch().join("export");
    let ran = world.quorate(&["account", "export", text(&dir)]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert!(ran.err.contains("It takes about") && !ran.err.contains("exhausted"), "{ran:?}");
    let left = CUSTODIANS.map(|custodian| {
        let listed = value(world.quorate(&["--json", "officer", "list", custodian]), 0);
        listed["extra_budgets"][0]["keys"].as_u64().unwrap() as usize
    });
    assert!(left.iter().sum::<usize>() <= 3 * 296 - 2 * CHATS, "{left:?}");
    // The rest can be used once. Meanwhile the ordinary budget has refilled a little.
    for (released, left) in drain(world, &keys).into_iter().zip(left) {
        assert!(released + CHATS > left && released <= left + 2 * CHATS, "{released} of {left}");
    }
    assert_eq!(drain(world, &keys), [0; 3]);

    let raise = ["raise-account-budget", &account, "--keys-per-hour", "320"];
    decide(world, &raise);
    assert_eq!(drain(world, &keys), [320; 3]);
    decide(world, &raise);
    decide(world, &["withdraw-budget", "--account", &account]);
    assert_eq!(drain(world, &keys), [0; 3]);

    // One node of a home gets an eighth of the hourly number at once.
    decide(world, &["raise-account-budget", &account, "--keys-per-hour", "100000"]);
    decide(world, &["set-release-budget", "--keys-per-hour", "8192"]);
    assert!(drain(world, &keys).iter().all(|n| (1_024..=1_056).contains(n)));
    assert!(world.quorate_ok(&["officer", "list", "ch"]).contains("budget: 8192 keys an hour"));

    // The home has no receipts for what `drain` took, so the audit is not clean.
    let kept = world.scratch().join("kept");
    let run = ["--json", "audit", "run", "--read-only", "--key", text(&key), "--keep", text(&kept)];
    let ran = world.quorate(&run);
    let audit: Value = serde_json::from_str(&ran.out).unwrap_or_else(|_| panic!("{ran:?}"));
    let findings = audit["findings"].to_string();
    assert!(!findings.contains("budget_exceeded") && !findings.contains("decision_unauthorised"));
    let page = world.scratch().join("report.html");
    let report = ["audit", "report", "--from=2020-01-01", "--to=2100-01-01", "--keep", text(&kept)];
    let reported = world.quorate(&[&report[..], &["--html", text(&page)]].concat());
    let page = std::fs::read_to_string(page).unwrap_or_else(|_| panic!("{reported:?}"));
    for (kind, waited, words) in [
        ("allow_export", true, "release budget for an export of 296 keys"),
        ("raise_account_budget", true, "of one account by 320 keys an hour"),
        ("set_release_budget", true, "overall release budget to 8192"),
        ("withdraw_budget", false, "withdrew the extra release budgets"),
    ] {
        let change = audit["changes"].as_array().unwrap().iter().find(|c| c["kind"] == kind);
        assert_eq!(change.map(|change| &change["waited"]), Some(&json!(waited)), "{kind}");
        assert!(page.contains(words) && !page.contains(&account), "{words}");
    }
}
