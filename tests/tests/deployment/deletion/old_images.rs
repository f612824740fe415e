//! Attacks a deleted message of an imported chat with copies of every disk from before the deletion.
//!
//! A copy of a node's directory has its store, raft log and snapshots. A backup is stolen too.

use super::timers::{poll, restart_shifted};
use crate::custody::rotation::{Disk, copy, dir_of};
use crate::lifecycle::restore::{delete_until_backup, parts_of};
use crate::world::{CUSTODIANS, HOME, TESTER, World, eventually, node, offline, topology};
use quorate_cli::local::attacks::disk::StolenDisk;
use quorate_cli::local::attacks::home_node::HomeNode;
use quorate_cli::local::attacks::search;
use quorate_core::crypto::message::record_keys::{ListBinding, ListItem, ListKey, RecordKey};
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::sharing::combine;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, CustodianId, KeyEpoch, KeyId, Share};
use quorate_home::deletion::rows::ListPartRow;
use quorate_home::read;
use quorate_home::rows::table;
use quorate_protocol::operation::Access;
use quorate_protocol::peer::{KeyRef, Reason};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);

/// An attacker's shares, by key and custodian.
#[derive(Default)]
struct StolenShares(BTreeMap<KeyId, BTreeMap<CustodianId, Share>>);

impl StolenShares {
    fn add(&mut self, custodian: &str, shares: impl IntoIterator<Item = (KeyId, Share)>) {
        for (key_id, share) in shares {
            self.0.entry(key_id).or_default().insert(custodian.parse().unwrap(), share);
        }
    }

    /// Asks the running custodians for keys, as the home and with the user's valid grant.
    async fn request(&mut self, world: &World, target: &Target, keys: [KeyId; 2]) {
        let (home, chat) = (HomeNode::of(&world.d.layout).unwrap(), target.chat);
        let grant = world.person().token(&Access::read(vec![chat])).unwrap().expose().clone();
        let policy = target.disk.split_of(&chat).unwrap().policy.id();
        for (name, key_id) in CUSTODIANS.into_iter().flat_map(|c| keys.map(|key| (c, key))) {
            let (at, key) = (name.parse().unwrap(), KeyRef { chat, key_id });
            match home.release(&at, Reason::Read, &grant, vec![key]).await {
                Ok((_, reply)) => {
                    let shares = home.open(&at, &grant, &reply, policy, &[key]).unwrap();
                    self.add(name, shares.into_iter().map(|share| (key_id, share)));
                }
                Err(why) => assert_eq!(why, "the share was destroyed"),
            }
        }
    }
}

/// A chat on the home's old disk.
struct Target {
    disk: StolenDisk,
    chat: ChatId,
    /// From the home's present disk.
    list: Vec<ListPartRow>,
}

impl Target {
    /// Tries all data keys that the shares yield, and all keys in their lists, on two records.
    fn attack(&self, world: &World, shares: &StolenShares, ids: [u64; 2]) -> [Option<Value>; 2] {
        let (deployment, chat) = (world.d.layout.deployment, self.chat);
        let structure = self.disk.split_of(&self.chat).unwrap().policy.structure();
        let (mut data_keys, mut listed) = (Vec::new(), Vec::new());
        for (&key_id, shares) in &shares.0 {
            let shares: Vec<_> = shares.iter().map(|(c, share)| (c.clone(), share)).collect();
            let Ok(key) = combine(structure, &shares) else { continue };
            data_keys.push(Subkeys::derive(&key));
            for &ListPartRow { epoch, part, parts, removals, ref sealed } in &self.list {
                let at = ListBinding {
                    deployment,
                    chat,
                    epoch: KeyEpoch::Content(epoch),
                    key_id,
                    part,
                    parts,
                    removals,
                };
                let keys = ListKey::derive(&key).open(&at, sealed).unwrap_or_default();
                listed.extend(keys.into_iter().map(|(_, key)| key));
            }
        }
        ids.map(|id| {
            let (.., row) =
                self.disk.records.iter().find(|r| (r.0, r.1) == (self.chat, id)).unwrap();
            let binding = row.binding(deployment, chat, id);
            let derive = |keys| RecordKey::derive(keys, ListItem::Record(id, 0), &row.sealed);
            let derived: Vec<_> = data_keys.iter().map(derive).collect();
            let plain =
                derived.iter().chain(&listed).find_map(|k| k.open(&binding, &row.sealed).ok())?;
            Some(serde_json::from_slice(&plain).unwrap())
        })
    }
}

/// Collects results from all shards of the stopped home.
fn at_home<T>(world: &World, look: impl Fn(&dyn KvRead) -> Vec<T>) -> Vec<T> {
    (0..2).flat_map(|shard| offline(&world.d.node(&node(HOME, 1)).config, shard, &look)).collect()
}

/// Returns the present key of an epoch, and its sealed list of record keys.
fn present_key(world: &World, chat: &ChatId, epoch: u32) -> (KeyId, Vec<ListPartRow>) {
    let key_id =
        at_home(world, |kv| Vec::from_iter(read::epoch(kv, chat, epoch).unwrap()))[0].key_id;
    (key_id, at_home(world, |kv| table::KEY_LIST.under(key_id).values(kv, 1_000).unwrap()))
}

fn json(world: &World, args: &[&str]) -> Value {
    let out = world.quorate_ok(&[&["--json"], args].concat());
    serde_json::from_str(out.lines().last().unwrap()).unwrap()
}

fn stop_all(world: &mut World) {
    for name in world.d.names() {
        world.d.stop(&name).unwrap();
    }
}

/// Retries, because a custodian does not replace a key that is only seconds old.
fn rotate_all_keys(world: &World) {
    for (name, kind) in CUSTODIANS.into_iter().flat_map(|c| [(c, "sealing"), (c, "wrapping")]) {
        let rotate = ["custodian", "keys", "rotate", name, "--kind", kind, "--reason", "purge"];
        poll(world, (TESTER, 0), &rotate, |reply| reply.to_string().contains("is in use"));
    }
}

#[test]
#[ignore = "slow"]
fn no_old_image_opens_a_deleted_message_and_the_rest_is_unchanged() {
    if crate::world::libfaketime("old images").is_none() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = quorate_tests::exports::full(dir.path());
    let original = std::fs::read(&file).unwrap();
    let mut expected: Value = serde_json::from_slice(&original).unwrap();
    let mut world = World::start(&topology(1, [1; 3], "snapshot_entries = 20\n"));
    let client = world.client();
    let summary = json(&world, &["import", "telegram", file.to_str().unwrap(), "--quiet"]);
    let archive = summary["archive"].as_str().unwrap();
    let first = world.wait(client.message(archive, 2)).unwrap().content;
    let chat = first["quorate:chat"]["chat"].as_str().unwrap();

    let messages = expected["chats"]["list"][0]["messages"].as_array_mut().unwrap();
    let is_long = |m: &Value| m["text"].as_str().is_some_and(|text| text.len() > 60);
    let index = messages.iter().position(is_long).unwrap();
    let (deleted, neighbour) = (messages.remove(index), Some(messages[index].clone()));
    let ids = [index as u64 + 1, index as u64 + 2];

    let delivered = || {
        anyhow::ensure!(world.wait(client.status())?.outbox == 0, "shares are on their way");
        Ok(())
    };
    eventually(WAIT, delivered).unwrap();
    let images = world.scratch().join("images");
    let backups = images.join("backups");
    let back_up = ["home", "backup", backups.to_str().unwrap(), "--keep-days=0"];
    world.quorate_ok(&back_up);
    stop_all(&mut world);
    let home = node(HOME, 1);
    copy(&dir_of(&world, &home), &images.join(HOME));
    let disks = CUSTODIANS.map(|name| {
        let today = Disk::of(&world, &node(name, 1));
        (name, today.image(&images.join(name)), today)
    });
    let needles = search::needles(deleted.to_string().as_bytes());
    assert_eq!(search::find(&original, &needles).len(), 1);
    assert_eq!(search::search(&images, &needles).unwrap().hits, 0);
    let disk = StolenDisk::read(&images.join(HOME).join("config.toml")).unwrap();
    world.d.start_all().unwrap();
    world.wait_ready();

    // The backup has the same ciphertext as the disk, so each attack below covers both.
    let (of, _, row) =
        disk.records.iter().find(|r| r.1 == ids[0] && r.0.to_string() == chat).unwrap();
    let in_backups = || {
        let mut all =
            parts_of(&backups, table::RECORD.id.number).into_iter().flat_map(|(_, rows)| rows);
        let (_, value) = all.find(|(key, _)| key.0 == table::RECORD.key((of, ids[0])))?;
        table::RECORD.decode_row(value.0).ok()
    };
    let id = &*delete_until_backup(&world, chat, ids[0]);
    assert_eq!(in_backups().as_ref(), Some(row));
    world.quorate_ok(&back_up);
    assert_eq!(in_backups(), None, "retention removes even the ciphertext");
    let deletion = json(&world, &["deletion", "show", chat, id, "--wait", "unreadable"]);
    let show = ["deletion", "show", chat, id];
    poll(&world, (TESTER, 0), &show, |status| {
        CUSTODIANS.iter().all(|c| status["keys"][0]["shares"][c]["state"] == "destroyed")
    });
    world.d.stop(&home).unwrap();
    let old_key = deletion["keys"][0]["key_id"].as_str().unwrap().parse().unwrap();
    let split = &disk.splits[&old_key];
    let (new_key, list) = present_key(&world, &split.key.chat, split.epoch);
    let target = Target { chat: split.key.chat, disk, list };

    // Unreadable: one custodian's image and root key, and all that the custodians still release.
    // The neighbour opens, which shows that the attacker has the new key and its list.
    for (name, image, _) in &disks {
        let mut shares = StolenShares::default();
        shares.add(name, image.shares(&image.vault()));
        world.wait(shares.request(&world, &target, [old_key, new_key]));
        assert_eq!(target.attack(&world, &shares, ids), [None, neighbour.clone()], "{name}");
    }

    // The home has restarted, so it has no lease.
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    rotate_all_keys(&world);
    let export = world.quorate_ok(&["export", "telegram", archive, "--out", "-", "--quiet"]);
    let export = serde_json::from_str::<Value>(&export).unwrap().to_string();
    assert!(export.as_bytes() == expected.to_string().as_bytes(), "other messages changed");
    let destroyed = |nodes: &Value| nodes[0]["versions"]["wrapping_here"][0].as_u64() > Some(1);
    for name in CUSTODIANS {
        poll(&world, (TESTER, 0), &["custodian", "status", name], destroyed);
    }
    // Old sealing keys stay for half an hour, for shares that are on their way.
    assert_eq!(json(&world, &show)["level"], "unreadable");
    restart_shifted(&mut world, &["ch", "is", "sg", HOME], 1);
    poll(&world, (TESTER, 1), &show, |status| status["level"] == "purged");
    stop_all(&mut world);

    // Purged: also all present disks with their root keys, as if no old row was ever overwritten.
    for (n, (name, image, today)) in disks.iter().enumerate() {
        let mut shares = StolenShares::default();
        shares.add(name, image.shares(&image.vault()));
        for (name, image, today) in &disks {
            shares.add(name, today.shares(&today.vault()));
            shares.add(name, image.shares(&today.vault()));
        }
        assert_eq!(target.attack(&world, &shares, ids), [None, neighbour.clone()], "{name}");
        // The home's old raft log has the shares, too, encrypted to the old sealing keys.
        let (old, new) = (image.vault(), today.vault());
        assert!(old.keys().all(|(kind, version, _)| new.get(kind, version).is_none()), "{name}");

        // Control: a second old image completes an authorised set.
        let (second, image, _) = &disks[(n + 1) % disks.len()];
        shares.add(second, image.shares(&image.vault()));
        assert_eq!(target.attack(&world, &shares, ids)[0].as_ref(), Some(&deleted));
    }
}
