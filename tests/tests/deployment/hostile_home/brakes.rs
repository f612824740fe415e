//! Freezes, cancellations and budgets stop a compromised home, and only delay real deletions.

use super::taken::{Hostile, home};
use crate::audits::audit::{auditor, text, value};
use crate::lifecycle::guide::Shell;
use crate::world::{CUSTODIANS, HOME, World, all, eventually, node, topology};
use anyhow::ensure;
use quorate_authz::deletion::DeletionScope;
use quorate_core::types::{ChatId, KeyEpoch};
use quorate_protocol::api::DeletionTarget;
use quorate_protocol::backup::InventoryRequest;
use quorate_protocol::erasure::*;
use quorate_protocol::peer::{CustodianReply, CustodianRequest};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);

/// Asks a custodian to erase a chat's first key without a successor, with a statement of the tester.
fn attack(world: &World, custodian: &str, chat: &str, what: DeletionScope) -> Vec<EraseOutcome> {
    let (h, chat) = (Hostile::new(world), chat.parse::<ChatId>().unwrap());
    let request = InventoryRequest { chat, keys: Vec::new(), since_ms: 0, from_statement: 0 };
    let found = eventually(WAIT, || {
        match h.ask(custodian, &CustodianRequest::Inventory(request.clone())) {
            CustodianReply::Inventory(found) if !found.recent.is_empty() => Ok(found.recent),
            other => anyhow::bail!("{other:?}"),
        }
    });
    let keys = found.unwrap().into_iter().min().into_iter();
    let keys = keys
        .map(|(epoch, key_id)| EraseKey {
            epoch: KeyEpoch::Content(epoch),
            key_id,
            successor: None,
        })
        .collect();
    let (messages, epochs) =
        if what.ends_epochs() { (vec![], vec![]) } else { (vec![1], vec![(0, 1)]) };
    let statement = world.person().deletion(
        chat,
        &DeletionTarget::new(what, &messages),
        (epochs, Default::default()),
        None,
    );
    let cause = EraseCause::Statement(statement.unwrap());
    let request = EraseRequest { home: home(), deployment: h.deployment, chat, cause, keys };
    match h.ask(custodian, &CustodianRequest::Erase(request)) {
        CustodianReply::Erased(outcomes) => outcomes,
        other => panic!("{other:?}"),
    }
}

/// Waits until a command prints `words`, and returns its output.
#[track_caller]
fn says(world: &World, command: &[&str], words: &str) -> String {
    let found = eventually(WAIT, || {
        let ran = world.quorate(command);
        ensure!(ran.out.contains(words), "{ran:?}");
        Ok(ran.out)
    });
    found.unwrap()
}

fn delete(world: &World, command: &[&str]) -> String {
    let deletion = value(world.quorate(&[&["--json"], command, &["--now"]].concat()), 0);
    deletion["id"].as_str().unwrap().to_owned()
}

#[test]
#[ignore = "slow"]
fn a_freeze_and_a_cancellation_save_the_keys_and_lose_no_deletion() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let auditor_key = auditor(&world);
    let [early, late, waiting, ended] = ["early", "late", "waiting", "ended"].map(|title| {
        let chat = world.chat(title);
        world.send(&chat, &["first".into(), "second".into()]);
        chat
    });
    // Before anybody notices, the attacker has erasures scheduled. A real one waits for a hold.
    for custodian in CUSTODIANS {
        let outcomes = attack(&world, custodian, &early, DeletionScope::Anyone);
        assert!(matches!(outcomes[..], [EraseOutcome::Kept(KeptReason::Delayed { .. })]));
        world.quorate_ok(&["custodian", "hold", custodian, "--chat", &ended, "--reason", "file 7"]);
        says(&world, &["custodian", "status", custodian], "legal hold for");
    }
    let ending = delete(&world, &["chat", "delete", &ended, "--yes"]);
    for custodian in CUSTODIANS {
        says(&world, &["custodian", "erasures", custodian], "legal hold");
        world.quorate_ok(&["custodian", "freeze", custodian, "--reason", "a breach"]);
        let outcomes = attack(&world, custodian, &late, DeletionScope::Chat);
        assert_eq!(outcomes, [EraseOutcome::Kept(KeptReason::Frozen)]);
    }
    world.d.kill(&node(HOME, 1));
    world.d.start_node(&node(HOME, 1)).unwrap();
    let deletion = delete(&world, &["message", "delete", &waiting, "2"]);
    says(&world, &["deletion", "show", &waiting, &deletion], "ch, is, sg (frozen)");

    for custodian in CUSTODIANS {
        let shell = Shell::at(&world, custodian, 1);
        let listed = shell.set("HOME_NAME", HOME).run("incidents#stop-the-destruction-of-keys");
        assert!(listed.contains(&early) && listed.contains("scheduled for"), "{listed}");
        assert!(!listed.contains(&late), "{listed}");
        let listed = says(&world, &["custodian", "erasures", custodian], "cancelled");
        assert!(!listed.contains("scheduled"), "{listed}");
        let end = ["custodian", "hold", custodian, "--chat", &ended, "--reason", "done", "--end"];
        world.quorate_ok(&end);
        world.decide(custodian, &["thaw"]);
    }
    for chat in [&early, &late] {
        let texts = eventually(WAIT, || world.wait(all(&world.client(), chat)));
        assert_eq!(texts.unwrap(), ["first", "second"]);
    }
    world.quorate_ok(&["deletion", "show", &waiting, &deletion, "--wait", "unreadable"]);

    says(&world, &["deletion", "show", &ended, &ending], "ch, is, sg (cancelled by its officers");
    let retry = ["deletion", "retry", &ended, &ending, "--wait", "unreadable"];
    // A home can list any statement as the deletion of one message.
    for believed in [&[][..], &["--deletes", "own:1"]] {
        let unconfirmed = world.quorate(&[&retry, believed].concat());
        assert!(unconfirmed.code == Some(2) && unconfirmed.err.contains("deletes the chat"));
    }
    assert_eq!(world.quorate(&[&retry[..], &["--yes"]].concat()).code, Some(2));
    says(&world, &["deletion", "show", &ended, &ending], "ch, is, sg (cancelled by its officers");
    world.quorate_ok(&[&retry[..], &["--deletes", "chat"]].concat());
    delete(&world, &["message", "delete", &early, "2", "--wait", "unreadable"]);

    let kept = world.scratch().join("kept");
    let clean = eventually(WAIT, || {
        let audit =
            world.quorate(&["audit", "run", "--key", text(&auditor_key), "--keep", text(&kept)]);
        ensure!(audit.code == Some(0), "{audit:?}");
        Ok(())
    });
    clean.unwrap();
}

#[test]
#[ignore = "slow"]
fn a_member_who_rejoins_blocks_no_deletion_and_a_refusal_raises_an_alert() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("rejoined");
    let mallory =
        |command: &[&str]| value(world.quorate_as("mallory", &[&["--json"], command].concat()), 0);
    mallory(&["login", "--name", "mallory"]);
    let invite = value(world.quorate(&["--json", "chat", "invite", &chat, "--uses", "9"]), 0);
    let link = invite["link"].as_str().unwrap();
    world.send(&chat, &["secret".into()]);
    mallory(&["chat", "join", link]);
    for text in ["first", "second"] {
        mallory(&["message", "send", &chat, text]);
    }
    // Within the collection window, she joins again with a later first epoch.
    mallory(&["message", "delete", &chat, "2"]);
    mallory(&["chat", "leave", &chat]);
    mallory(&["chat", "join", &link.replacen(":0:", ":9:", 1)]);
    mallory(&["message", "delete", &chat, "3", "--now"]);
    eventually(WAIT, || {
        ensure!(world.metric(&node(HOME, 1), "quorate_home_rekeys_total") >= 1.0);
        Ok(())
    })
    .unwrap();
    delete(&world, &["message", "delete", &chat, "1", "--wait", "unreadable"]);

    // Control: a custodian that does refuse shows in the home's status.
    world.send(&chat, &["fourth".into()]);
    world.quorate_ok(&["custodian", "freeze", "ch", "--reason", "keeps the old key"]);
    delete(&world, &["message", "delete", &chat, "4", "--wait", "unreadable"]);
    world.decide("ch", &["withdraw-home", HOME]);
    says(&world, &["status"], "cannot destroy a deleted key: ch has not approved this home");
    says(&world, &["status"], "custodian ch has not approved this home; call");
}

#[test]
#[ignore = "slow"]
fn beyond_the_budget_erasures_wait_and_an_alert_fires() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    // Before the first share, decisions wait for no cosignatures.
    for custodian in CUSTODIANS {
        world.decide(custodian, &["set-erasure-budget", HOME, "--keys", "2", "--recent", "0"]);
    }
    let [first, second, attacked] = ["first", "second", "attacked"].map(|title| world.chat(title));
    delete(&world, &["chat", "delete", &first, "--yes", "--wait", "unreadable"]);
    says(&world, &["custodian", "erasures", "ch"], "Home ae has used 2 of its budget of 2 keys");
    let alert = || world.metric(&node("ch", 1), "quorate_custodian_erasure_budget_exceeded");
    assert_eq!(alert(), 0.0);

    let outcomes = attack(&world, "ch", &attacked, DeletionScope::Chat);
    assert_eq!(outcomes, [EraseOutcome::Kept(KeptReason::Budget)]);
    let deletion = delete(&world, &["chat", "delete", &second, "--yes"]);
    let show = ["deletion", "show", &second, &deletion];
    says(&world, &show, "ch, is, sg (the daily budget for erasures is used up)");
    says(&world, &["custodian", "status", "ch"], "erasures of home ae had to wait");
    let fired = eventually(WAIT, || {
        ensure!(alert() == 1.0);
        Ok(())
    });
    fired.unwrap();

    for custodian in CUSTODIANS {
        world.decide(custodian, &["set-erasure-budget", HOME]);
    }
    world.quorate_ok(&[&show[..], &["--wait", "unreadable"]].concat());
    let listed = says(&world, &["custodian", "erasures", "ch"], "waits for the budget");
    assert!(listed.contains(&attacked), "nobody asked for it again: {listed}");
}

#[test]
#[ignore = "slow"]
fn edits_and_drafts_take_nothing_from_the_budget_of_the_home() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("title");
    world.quorate_ok(&["draft", "save", &chat, "first"]);
    world.quorate_ok(&["draft", "send", &chat]);
    world.quorate_ok(&["message", "edit", &chat, "1", "second"]);
    let used = "Home ae has used 0 of its budget of 1000 keys, and its accounts 3 of their own";
    says(&world, &["custodian", "erasures", "ch"], used);
    let shown = eventually(WAIT, || {
        ensure!(
            world.metric(&node("ch", 1), "quorate_custodian_erasure_budget_recent_keys") == 3.0
        );
        Ok(())
    });
    shown.unwrap();
}
