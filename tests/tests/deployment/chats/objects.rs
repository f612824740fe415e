//! Large objects survive a crash during upload and disk corruption, and replicate to new nodes.

use crate::operators::operations::join;
use crate::world::{HOME, World, eventually, node, topology};
use quorate_client::objects::{self, Source};
use quorate_core::types::ChatId;
use quorate_home_node::shard::shard_of;
use quorate_protocol::api::objects::BeginUpload;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const CHUNK: usize = 1 << 20;
/// Timeout for chunk repair, which pauses 20 times as long as its last round took.
const REPAIR_MAX: Duration = Duration::from_secs(180);

/// Returns content for three full chunks and a partial one, all different.
fn film() -> Vec<u8> {
    let byte = |i: usize| (i.wrapping_mul(2_654_435_761) >> 13) as u8;
    (0..3 * CHUNK + 12_345).map(byte).collect()
}

fn below(dir: &Path, out: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.path() {
            path if path.is_dir() => below(&path, out),
            path => out.push(path),
        }
    }
}

/// Returns a home node's chunk files by name.
fn held(world: &World, id: u64) -> BTreeMap<String, Vec<u8>> {
    let data = world.dir().join(HOME).join(format!("node-{id}/data/objects"));
    let mut files = Vec::new();
    below(&data, &mut files);
    let named = |path: &PathBuf| {
        let name = path.file_name()?.to_string_lossy().into_owned();
        // Skip temporary files, which have other names and may disappear.
        name.contains('-').then(|| Some((name, std::fs::read(path).ok()?)))?
    };
    files.iter().filter_map(named).collect()
}

/// Waits until these nodes hold the same file for each of the four chunks. A chunk that was sealed
/// twice may have left an extra file on some node.
fn wait_held(world: &World, ids: &[u64]) -> BTreeMap<String, Vec<u8>> {
    let found = eventually(REPAIR_MAX, || {
        let mut all = ids.iter().map(|id| held(world, *id));
        let mut common = all.next().unwrap();
        for other in all {
            common.retain(|name, bytes| other.get(name) == Some(bytes));
        }
        let indexes: BTreeSet<&str> = common.keys().map(|name| &name[..8]).collect();
        anyhow::ensure!(indexes.len() == 4, "all have {:?}", common.keys());
        Ok(common)
    });
    found.unwrap()
}

#[test]
#[ignore = "slow"]
fn an_object_outlives_a_killed_node_flipped_bytes_and_a_replaced_node() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let (chat, film) = (world.chat("films"), film());
    let path = world.scratch().join("film.mp4");
    std::fs::write(&path, &film).unwrap();
    let client = world.client();
    let source = Source {
        path: path.clone(),
        key: "the film".into(),
        is_key_derived: false,
        name: Some("film.mp4".into()),
        media_type: Some("video/mp4".into()),
        seen_ttl_s: None,
        is_for_message: false,
    };

    // Begin an upload, then kill the node that seals it.
    let begin = BeginUpload {
        idempotency_key: source.key.clone(),
        length: film.len() as u64,
        chunk_bytes: None,
        name: source.name.clone(),
        media_type: source.media_type.clone(),
        seen_ttl_s: None,
        for_message: false,
    };
    let upload = world.wait(client.begin_upload(&chat, &begin)).unwrap();
    let second = bytes::Bytes::copy_from_slice(&film[CHUNK..2 * CHUNK]);
    world.wait(client.put_chunk(&chat, &upload.id, 1, second)).unwrap();
    let shown = world.quorate_ok(&["--json", "cluster", "show", HOME]);
    let view: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let shard = shard_of(&chat.parse::<ChatId>().unwrap(), 2) as usize;
    let leader = view["groups"][shard]["leader"].as_u64().unwrap();
    world.d.kill(&node(HOME, leader));
    let again = world.wait(client.begin_upload(&chat, &begin)).unwrap();
    assert_eq!((&again.id, &again.stored[..]), (&upload.id, &[(1, 1)][..]));
    let sent = AtomicU64::new(0);
    let progress = |bytes| {
        sent.fetch_add(bytes, Ordering::Relaxed);
    };
    let object = world.wait(objects::put(&client, &chat, &source, &progress)).unwrap();
    assert_eq!((&object.id, sent.into_inner()), (&upload.id, film.len() as u64));

    // The restarted node fetches the chunks that it missed.
    world.d.start_node(&node(HOME, leader)).unwrap();
    world.wait_ready();
    let good = wait_held(&world, &[1, 2, 3]);

    let out = world.scratch().join("back.mp4");
    let get = ["object", "get", &chat, &object.id, "--out", out.to_str().unwrap()];
    world.quorate_ok(&get);
    assert!(std::fs::read(&out).unwrap() == film);
    let length = film.len();
    for (from, to) in [(0, 1), (CHUNK - 1, CHUNK + 1), (CHUNK, 3 * CHUNK), (length - 7, length)] {
        let span = (from as u64, to as u64);
        let bytes = world.wait(client.object_bytes(&chat, &object.id, span)).unwrap();
        assert!(bytes[..] == film[from..to], "{from} to {to}");
    }
    assert!(world.quorate_ok(&["object", "list", &chat]).contains("film.mp4"));

    // Corrupt one byte of every chunk on two of the three nodes.
    for id in [1, 2] {
        let dir = world.dir().join(HOME).join(format!("node-{id}/data/objects"));
        let mut files = Vec::new();
        below(&dir, &mut files);
        for file in files {
            let mut bytes = std::fs::read(&file).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            std::fs::write(&file, bytes).unwrap();
        }
    }
    std::fs::remove_file(&out).unwrap();
    world.quorate_ok(&get);
    assert!(std::fs::read(&out).unwrap() == film, "damage was returned as data");
    assert!(wait_held(&world, &[1, 2, 3]) == good, "it is not put right");

    // A new node has all chunks before it becomes a voter, so an old node can be removed.
    let address = join(&mut world, HOME, 4).to_string();
    let add = ["cluster", "add-node", HOME, "--node", "4", "--address", &address];
    world.quorate_ok(&add);
    assert!(held(&world, 4) == good, "it votes before it was repaired");
}
