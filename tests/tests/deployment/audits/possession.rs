//! Possession checks, decoys and drills, and how each detects a lost share.

use crate::audits::audit::{auditor, value};
use crate::world::{World, eventually, node, topology};
use quorate_core::types::table::{Key, RowFormat, Table};
use quorate_core::types::{KeyEpoch, KeyId, kv::KvRead};
use quorate_custodian_node::GROUP;
use quorate_custody::{Held, ShareRow, tables};
use quorate_deployment::config::Config;
use quorate_raft::storage::group_dir;
use quorate_raft::store::{self, Changes, Store, StoreKind, View};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const CACHE_BYTES: usize = 8 << 20;
/// Timeout for one scan of the shares, including the pause before it.
const ROUND_MAX: Duration = Duration::from_secs(90);

/// Writes rows of one table of a stopped custodian node. A value of `None` removes the row.
pub(crate) fn edit_store<K: Key, R: RowFormat<Borrowed = R>>(
    config: &Path,
    table: Table<K, R>,
    rows: impl FnOnce(&dyn KvRead) -> Vec<(K, Option<R>)>,
) {
    let config = Config::load(config).unwrap();
    let dir = group_dir(&config.data_dir, GROUP);
    let store: Arc<dyn Store> = store::open(StoreKind::Redb, &dir, CACHE_BYTES, false).unwrap();
    let view: Arc<dyn View> = store.view().unwrap();

    let mut changes = Changes::default();
    for (key, row) in rows(&*view) {
        changes.rows.insert(table.key(&key), row.map(|row| table.encode_row(&row).into_owned()));
    }
    assert!(!changes.rows.is_empty(), "there was nothing to change");
    store.commit(changes, true).unwrap();
    store.close().unwrap();
}

/// Edits a stopped node's shares. `to` returns `None` to keep, `Some(None)` to remove.
fn alter(config: &Path, mut to: impl FnMut(&KeyId, ShareRow) -> Option<Option<ShareRow>>) {
    edit_store(config, tables::SHARE, |view| {
        let (held, _) = quorate_custody::stored_after(view, None, 10_000).unwrap();
        let altered = held.into_iter().filter_map(|(key, held)| {
            let Held::Share(row) = held else { return None };
            Some((key, to(&key, *row)?))
        });
        altered.collect()
    });
}

/// Removes the share of a chat's first epoch to simulate disk corruption.
fn lose(config: &Path, chat: &str) -> KeyId {
    let mut lost = None;
    alter(config, |key, row| {
        let first = row.epoch == KeyEpoch::Content(0) && row.chat.to_string() == chat;
        first.then(|| {
            lost = Some(*key);
            None
        })
    });
    lost.unwrap()
}

fn codes(value: &Value) -> Vec<&str> {
    let all = value["findings"].as_array().unwrap().iter();
    all.map(|f| f["code"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn a_share_that_a_disk_lost_is_found_before_somebody_needs_it() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("to be lost");
    world.send(&chat, &["a record".into()]);
    let key = auditor(&world);
    let keep = world.scratch().join("kept");
    let (key, keep) = (key.to_str().unwrap(), keep.to_str().unwrap());
    let with = ["--key", key, "--keep", keep];
    let check = [&["--json", "audit", "possession", "--all", "--decoys", "2"][..], &with].concat();
    let whole = value(world.quorate(&check), 0);
    for custodian in ["ch", "is", "sg"] {
        let found = &whole["possession"]["found"][custodian];
        assert_eq!((&found["asked"], &found["decoys"]), (&json!(6), &json!(2)), "{whole}");
    }
    let drill = ["--json", "audit", "drill", "--keep", keep];
    let open = value(world.quorate(&drill), 0);
    assert_eq!(open["drill"]["authorised"], json!([3, 3]), "{open}");
    assert_eq!(open["drill"]["unauthorised"], json!([3, 3]), "{open}");
    // The next audit verifies both again, along with their log entries.
    let run = [&["--json", "audit", "run"][..], &with].concat();
    let audit = value(world.quorate(&run), 0);
    // ch is in two minimal sets, and may also be tried alone as an insufficient set.
    let released = &audit["logs"]["ch"]["tally"]["released"]["drill"];
    assert!(released.as_u64().unwrap() >= 2, "{audit}");
    value(world.quorate(&["--json", "audit", "placement"]), 0);

    let at = node("ch", 1);
    world.d.stop(&at).unwrap();
    let lost = lose(&world.d.node(&at).config.clone(), &chat);
    world.d.start_node(&at).unwrap();
    world.wait_ready();
    let found = value(world.quorate(&check), 1);
    assert!(codes(&found).contains(&"share_lost"), "{found}");
    let first = &found["possession"]["lost"][0];
    assert_eq!(first["key"], json!(lost.to_string()), "{found}");
    assert_eq!(first["lacking"], json!(["ch"]), "{found}");
    // The other two custodians still open the key. The drill reports the failing sets.
    let shut = value(world.quorate(&[&drill[..], &["--chat", &chat]].concat()), 1);
    assert_eq!(codes(&shut), ["drill_failed"; 2], "{shut}");
    assert_eq!(shut["drill"]["authorised"], json!([3, 1]), "{shut}");
    // The node's background scan also finds the loss.
    let warned = eventually(ROUND_MAX, || {
        let status = world.quorate_ok(&["custodian", "status", "ch"]);
        anyhow::ensure!(status.contains("gone or do not open"), "{status}");
        Ok(())
    });
    warned.unwrap();
}

/// The custodian keeps only commitments but claims to hold every share. It cannot tell decoys from
/// real keys, so it does not know which answers will be verified.
#[test]
#[ignore = "slow"]
fn a_custodian_that_answers_from_its_notes_is_caught_by_decoys() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    world.send(&world.chat("of somebody"), &["a record".into()]);
    let key = auditor(&world);
    let keep = world.scratch().join("kept");
    let (key, keep) = (key.to_str().unwrap(), keep.to_str().unwrap());
    let check = ["--json", "audit", "possession", "--all", "--decoys", "2"];
    let check = [&check[..], &["--key", key, "--keep", keep]].concat();
    value(world.quorate(&check), 0);

    let at = node("ch", 1);
    world.d.stop(&at).unwrap();
    alter(&world.d.node(&at).config.clone(), |_, mut row| {
        row.wrapped.0.iter_mut().for_each(|byte| *byte ^= 0x55);
        Some(Some(row))
    });
    let lies = ("QUORATE_PLANTED", "possession-from-notes");
    world.d.start_node_with(&at, &[lies]).unwrap();
    world.wait_ready();
    let found = value(world.quorate(&check), 1);
    assert!(codes(&found).contains(&"possession_false"), "{found}");
    let said = &found["possession"]["found"]["ch"];
    assert_eq!(said["whole"], said["asked"], "it said that all is well: {found}");
    // An honest node with the same disk only reports lost shares.
    world.d.stop(&at).unwrap();
    world.d.start_node(&at).unwrap();
    world.wait_ready();
    let found = value(world.quorate(&check), 1);
    let codes = codes(&found);
    assert!(codes.contains(&"share_lost") && !codes.contains(&"possession_false"), "{found}");
}
