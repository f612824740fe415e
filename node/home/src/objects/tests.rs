//! Objects over shards and custodians in memory, and two nodes' chunks in directories.

use super::{copies, repair};
use crate::operations::leader::Parts;
use crate::tests::accounts::{ANNA, BORIS};
use crate::tests::world::{World, append, caller};
use bytes::Bytes;
use quorate_authz::grant::GrantRefusal;
use quorate_core::types::{BlobId, ChatId};
use quorate_home::Command;
use quorate_home::objects::copies::VoterChange;
use quorate_home::objects::{CHUNK_RECORD_MS_MAX, UPLOAD_MS_MAX};
use quorate_home::read;
use quorate_http::home_api::{HomeApi, HomeError, HomeResult, UploadRefusal};
use quorate_protocol::api::objects::{BeginUpload, CHUNK_BYTES_MIN, Object, Upload};
use std::path::{Path, PathBuf};

const CHUNK: usize = CHUNK_BYTES_MIN as usize;

/// Two whole chunks and a part of one, unlike each other.
fn bytes() -> Vec<u8> {
    (0..2 * CHUNK + 1_000).map(|i| (i / 251 + i) as u8).collect()
}

fn named(key: &str, length: usize) -> BeginUpload {
    BeginUpload {
        for_message: false,
        idempotency_key: key.into(),
        length: length as u64,
        chunk_bytes: Some(CHUNK_BYTES_MIN),
        name: Some("cat.jpg".into()),
        media_type: Some("image/jpeg".into()),
        seen_ttl_s: None,
    }
}

fn id(upload: &Upload) -> BlobId {
    upload.id.parse().unwrap()
}

async fn begin(w: &World, node: usize, chat: ChatId, request: BeginUpload) -> Upload {
    let begun = w.homes[node].begin(caller(), chat, request);
    begun.await.unwrap().value
}

async fn send(w: &World, node: usize, chat: ChatId, id: BlobId, index: u32, all: &[u8]) {
    let from = index as usize * CHUNK;
    let chunk = Bytes::copy_from_slice(&all[from..all.len().min(from + CHUNK)]);
    let sent = w.homes[node].put_chunk(caller(), chat, id, index, chunk);
    sent.await.unwrap();
}

async fn put(w: &World, chat: ChatId, key: &str, all: &[u8]) -> Object {
    let upload = begin(w, 1, chat, named(key, all.len())).await;
    for index in 0..upload.chunks {
        send(w, index as usize % 2, chat, id(&upload), index, all).await;
    }
    let done = w.homes[1].complete(caller(), chat, id(&upload));
    done.await.unwrap().value
}

async fn read_back(w: &World, node: usize, chat: ChatId, object: &Object) -> Vec<u8> {
    let mut out = Vec::new();
    for index in 0..object.length.div_ceil(CHUNK as u64).max(1) {
        let id = object.id.parse().unwrap();
        let chunk = w.homes[node].chunk(caller(), chat, id, index as u32);
        out.extend_from_slice(&chunk.await.unwrap().value);
    }
    out
}

fn refused<T: std::fmt::Debug>(result: HomeResult<T>) -> UploadRefusal {
    match result {
        Err(HomeError::Upload { why, .. }) => why,
        other => panic!("{other:?}"),
    }
}

/// Files of chunks on a node's disk.
fn files(w: &World, node: usize) -> Vec<PathBuf> {
    fn below(dir: &Path, out: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => below(&path, out),
                false => out.push(path),
            }
        }
    }
    let mut out = Vec::new();
    below(&w.dir.path().join(node.to_string()), &mut out);
    out.sort();
    out
}

/// Checks once whether `node` may leave `voters`, or join them.
async fn check_change(w: &World, chat: ChatId, voters: &[u64], node: u64) -> Result<(), String> {
    let Parts { cx, objects, .. } = &w.homes[0].parts;
    let change = VoterChange { voters: voters.iter().copied().collect(), node, skip_lost: false };
    copies::wait_for_copies(objects, cx.shard(&chat), &change, 0).await.map_err(|e| e.to_string())
}

/// One round of repair of a chat's shard on a node.
async fn repair(w: &World, node: usize, chat: ChatId) {
    let Parts { cx, objects, .. } = &w.homes[node].parts;
    let mut checked = None;
    let round = repair::round(objects, cx.shard(&chat), &mut checked);
    round.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_is_read_at_any_node_by_whoever_may() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let all = bytes();
    let object = put(&w, chat, "k", &all).await;
    assert_eq!((object.name.as_deref(), object.length), (Some("cat.jpg"), all.len() as u64));
    assert_eq!((files(&w, 1).len(), files(&w, 2).len()), (3, 3));
    w.drop_leases();
    for node in [0, 1] {
        assert_eq!(read_back(&w, node, chat, &object).await, all);
    }
    let list = w.homes[0].list(caller(), chat, None, 9);
    assert_eq!(list.await.unwrap().value.objects, std::slice::from_ref(&object));
    let id = object.id.parse().unwrap();
    let stranger = BORIS.calls(&[chat]);
    let denied = w.homes[1].chunk(stranger, chat, id, 0).await;
    let why = GrantRefusal::NotMember;
    assert!(matches!(denied, Err(HomeError::Denied { why: w, .. }) if w == why), "{denied:?}");
    let elsewhere = ANNA.calls(&[]);
    let denied = w.home().object(elsewhere, chat, id).await;
    assert!(matches!(denied, Err(HomeError::Denied { .. })));
    let behind = w.home().chunk(caller(), chat, id, 3).await;
    assert!(matches!(behind, Err(HomeError::NotFound { .. })));
    let empty = put(&w, chat, "empty", &[]).await;
    assert!(read_back(&w, 1, chat, &empty).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_goes_on_under_the_next_leader_and_its_key_leads_to_it() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let all = bytes();
    let upload = begin(&w, 0, chat, named("k", all.len())).await;
    assert_eq!((upload.chunks, &upload.stored), (3, &vec![]));
    let blob = id(&upload);
    send(&w, 0, chat, blob, 1, &all).await;
    let early = w.home().complete(caller(), chat, blob).await;
    assert_eq!(refused(early), UploadRefusal::Incomplete);
    w.elect(2);
    let again = begin(&w, 0, chat, named("k", all.len())).await;
    assert_eq!((again.id, again.stored), (upload.id.clone(), vec![(1, 1)]));
    let other = w.home().begin(caller(), chat, named("k", 5)).await;
    assert!(matches!(other, Err(HomeError::IdempotencyMismatch)));
    let mut renamed = named("k", all.len());
    renamed.name = Some("dog.jpg".into());
    let other = w.home().begin(caller(), chat, renamed).await;
    assert!(matches!(other, Err(HomeError::IdempotencyMismatch)));
    let short = Bytes::from_static(b"short");
    let wrong = w.home().put_chunk(caller(), chat, blob, 0, short).await;
    assert!(matches!(wrong, Err(HomeError::Invalid { .. })), "{wrong:?}");
    // Chunk 1 is uploaded twice; the second ciphertext replaces the first.
    for index in [0, 1, 2] {
        send(&w, 0, chat, blob, index, &all).await;
    }
    assert_eq!(files(&w, 1).len(), 4);
    for _ in 0..2 {
        let object = w.home().complete(caller(), chat, blob).await.unwrap().value;
        assert_eq!(read_back(&w, 0, chat, &object).await, all);
    }
    let done = begin(&w, 1, chat, named("k", all.len())).await;
    assert!(done.complete && done.id == upload.id);
    let late = w.home().abandon(caller(), chat, blob).await;
    assert_eq!(refused(late), UploadRefusal::Complete);
    let chunk = Bytes::copy_from_slice(&all[..CHUNK]);
    let late = w.home().put_chunk(caller(), chat, blob, 0, chunk).await;
    assert_eq!(refused(late), UploadRefusal::Complete);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_read_around_and_put_right_and_what_is_missing_is_fetched() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let all = bytes();
    let object = put(&w, chat, "k", &all).await;
    let flip = |path: &Path| {
        let mut bytes = std::fs::read(path).unwrap();
        bytes[100] ^= 1;
        std::fs::write(path, bytes).unwrap();
    };
    let contents = |node| -> Vec<Vec<u8>> {
        let paths = files(&w, node);
        paths.iter().map(|p| std::fs::read(p).unwrap()).collect()
    };
    let good = contents(1);
    // A read detects corruption in the leader's copy.
    flip(&files(&w, 1)[0]);
    std::fs::remove_file(&files(&w, 1)[1]).unwrap();
    assert_eq!(read_back(&w, 0, chat, &object).await, all);
    assert_eq!(contents(1), good, "it is put right");
    // Only the follower's own scan detects corruption in its copy.
    flip(&files(&w, 2)[2]);
    std::fs::remove_file(&files(&w, 2)[0]).unwrap();
    assert!(check_change(&w, chat, &[1], 2).await.unwrap_err().contains("not confirmed a copy"));
    assert!(check_change(&w, chat, &[1, 2], 1).await.unwrap_err().contains("0 of the resulting"));
    repair(&w, 1, chat).await;
    assert_eq!(contents(2), good);
    check_change(&w, chat, &[1], 2).await.unwrap();
    check_change(&w, chat, &[1, 2], 1).await.unwrap();
    // Node 9 does not answer.
    check_change(&w, chat, &[1, 2, 9], 9).await.unwrap();
    // If both copies are corrupt, no data is returned.
    flip(&files(&w, 1)[0]);
    flip(&files(&w, 2)[0]);
    let id = object.id.parse().unwrap();
    let lost = w.home().chunk(caller(), chat, id, 0).await;
    assert!(matches!(lost, Err(HomeError::Damaged { .. })), "{lost:?}");
    check_change(&w, chat, &[1, 2], 1).await.unwrap();
    assert!(check_change(&w, chat, &[1, 2, 9], 9).await.unwrap_err().contains("the last copy"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_go_when_the_state_can_name_them_no_more_and_not_before() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let all = bytes();
    let kept = put(&w, chat, "kept", &all).await;
    let upload = begin(&w, 0, chat, named("left", all.len())).await;
    send(&w, 0, chat, id(&upload), 0, &all).await;
    send(&w, 0, chat, id(&upload), 0, &all).await;
    assert_eq!(files(&w, 2).len(), 5);
    let cx = &w.homes[0].parts.cx;
    let shard = cx.shard(&chat);
    let sweep = async |ahead_ms: u64| {
        let now = cx.clock.wall() + ahead_ms;
        loop {
            shard.propose_at(now, Command::Sweep).await.unwrap();
            repair(&w, 1, chat).await;
            // A worker notices that the shard's time is ahead, and may set it back before the round.
            if shard.view(read::meta).unwrap().sweep_ms >= now {
                return files(&w, 2).len();
            }
        }
    };
    assert_eq!(sweep(0).await, 5, "the former sealing might yet be recorded");
    assert_eq!(sweep(CHUNK_RECORD_MS_MAX + 1_000).await, 4);
    assert_eq!(sweep(UPLOAD_MS_MAX + 1_000).await, 3);
    let of = quorate_home::objects::ObjectRef { chat, blob: id(&upload) };
    assert_eq!(shard.view(|kv| read::chunks(kv, &of, 0, 9)).unwrap(), []);
    assert_eq!(read_back(&w, 1, chat, &kept).await, all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploads_are_their_devices_own() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x"])).await.unwrap();
    let upload = begin(&w, 0, chat, named("k", 10)).await;
    let blob = id(&upload);
    let stranger = BORIS.calls(&[chat]);
    let denied = w.home().upload(stranger, chat, blob).await;
    assert!(matches!(denied, Err(HomeError::Denied { .. })));
    for _ in 0..2 {
        w.homes[1].abandon(caller(), chat, blob).await.unwrap();
    }
    let gone = w.home().upload(caller(), chat, blob).await;
    assert!(matches!(gone, Err(HomeError::NotFound { .. })));
    let home = w.home();
    let next = home.begin(caller(), chat, named("k", 10)).await;
    assert_ne!(next.unwrap().value.id, upload.id);
}
