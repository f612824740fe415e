//! Custodians enforce a chat's signed timer, and an honest home can still do all its work.

use super::taken::{Dealt, Hostile, now_ms};
use crate::audits::audit::value;
use crate::world::{CUSTODIANS, TESTER, World, content, eventually, node, topology};
use anyhow::ensure;
use quorate_authz::deletion::DeletionScope;
use quorate_core::types::{KeyEpoch, KeyId};
use quorate_protocol::api::timers::GetChatTimer;
use quorate_protocol::api::{DeletionTarget, Edit, EditMessage};
use quorate_protocol::peer::StoreOutcome::{self, Stored, TimerMismatch};
use std::time::Duration;

const DAY_MS: u64 = 24 * 3_600_000;

/// Offers each custodian a key for a late epoch, which expires after `life_ms`.
fn offer(world: &World, chat: &str, life_ms: Option<u64>) -> [StoreOutcome; 3] {
    let (h, key) = (Hostile::new(world), KeyId::generate(now_ms(), &mut rand::rng()));
    let (chat, expires_ms) = (chat.parse().unwrap(), life_ms.map(|ms| now_ms() + ms));
    CUSTODIANS.map(|name| {
        Dealt::meet(&h, name).store_key(&h, chat, (key, KeyEpoch::Content(99)), expires_ms)
    })
}

#[test]
#[ignore = "slow"]
fn custodians_refuse_a_key_whose_expiry_does_not_fit_the_signed_timer() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = &world.chat("notes");
    assert_eq!(offer(&world, chat, Some(DAY_MS)), [TimerMismatch; 3], "it has no timer");
    let set = value(world.quorate(&["--json", "chat", "ttl", chat, "24h"]), 0);
    assert_eq!(set["custodians"].as_array().unwrap().len(), 3, "{set}");
    for life_ms in [None, Some(2 * DAY_MS), Some(DAY_MS / 2)] {
        assert_eq!(offer(&world, chat, life_ms), [TimerMismatch; 3], "{life_ms:?}");
    }
    assert_eq!(offer(&world, chat, Some(DAY_MS)), [Stored; 3], "control");
}

#[test]
#[ignore = "slow"]
fn a_custodian_that_missed_timers_and_edits_gets_all_its_shares() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    world.wait(world.d.log_in("bo")).unwrap();
    let chat = &world.chat("title");
    world.send(chat, &["before".into()]);
    world.d.kill(&node("sg", 1));
    for command in [
        &["chat", "ttl", chat, "1h"][..],
        &["message", "send", chat, "timed"],
        // This one needs an epoch that does not expire.
        &["message", "edit", chat, "1", "edited"],
        &["message", "send", chat, "timed too"],
        &["chat", "add", chat, "bo"],
        &["chat", "ttl", chat, "off"],
        &["message", "send", chat, "after"],
        // This one needs an epoch that expires.
        &["message", "edit", chat, "2", "timed!"],
    ] {
        let ran = world.quorate_as(TESTER, command);
        assert_eq!(ran.code, Some(0), "{command:?}: {ran:?}");
    }
    let shown = world.quorate_as("bo", &["chat", "show", chat]);
    assert!(shown.out.contains("title"), "{shown:?}");
    assert_eq!(world.texts(chat), ["edited", "timed!", "timed too", "after"]);

    world.d.start_node(&node("sg", 1)).unwrap();
    let shares = |name| {
        let status = world.quorate(&["--json", "custodian", "status", name]).out;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        status[0]["versions"]["shares"].as_u64()
    };
    let caught_up = eventually(Duration::from_secs(120), || {
        let (sg, ch) = (shares("sg"), shares("ch"));
        ensure!(sg.is_some() && sg == ch, "{sg:?} of {ch:?}");
        Ok(())
    });
    caught_up.unwrap();
}

#[test]
#[ignore = "slow"]
fn an_edit_that_will_be_refused_opens_no_exempt_epoch() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let name = &world.chat("notes");
    world.send(name, &["before".into()]);
    world.quorate_ok(&["chat", "ttl", name, "24h"]);
    world.send(name, &["timed".into()]);
    let (client, chat) = (world.client(), name.parse().unwrap());
    let next_epoch = || world.wait(client.call(&GetChatTimer { chat })).unwrap().next_epoch;
    let edit = |epoch, revision| {
        let target = DeletionTarget::new(DeletionScope::Former, &[1]);
        let former = (&world
            .person()
            .deletion(chat, &target, (vec![(epoch, 1)], Default::default()), None)
            .unwrap())
            .into();
        let idempotency_key = quorate_client::idempotency_key();
        let body = Edit {
            idempotency_key,
            content: content("edited").into(),
            former,
            now: false,
            keep_files: false,
        };
        world.wait(client.call(&EditMessage { chat, id: 1, revision, body })).is_ok()
    };
    assert_eq!((edit(7, 0), edit(0, 3), next_epoch()), (false, false, 2));
    assert_eq!((edit(0, 0), next_epoch()), (true, 3), "control");
}
