//! Checks the replies and rows of uploads, and compares them with a simple model.

use super::fixtures::*;
use crate::command::{Command, ConflictReason, Reply};
use crate::objects::{
    ABOUT_BYTES_MAX, BeginUpload, CHUNK_RECORD_MS_MAX, ChangePlacement, ChunksStored,
    CompleteUpload, ObjectRef, Placement, UPLOAD_MS_MAX, UPLOADS_OF_ACCOUNT_MAX,
    UPLOADS_OF_DEVICE_MAX, UploadReply, UploadStep,
};
use crate::rows::table;
use crate::view::View;
use crate::{EPOCH_RECORDS_MAX, apply, read};
use proptest::prelude::*;
use quorate_core::crypto::blob::{Layout, WRAPPED_KEY_LEN};
use quorate_core::types::kv::MemKv;
use quorate_core::types::machine::Position;
use quorate_core::types::{AccountId, BlobId, ChatId, DeviceId};
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeMap;

const CHUNK: u32 = 16;

fn ready() -> (Shard, KeyRef) {
    let mut shard = Shard::new(MARGINS);
    let chat = shard.chat("a");
    shard.sessions();
    let key = shard.open(20, chat, 1);
    (shard, key)
}

fn of(chat: ChatId, n: u8) -> ObjectRef {
    let blob = BlobId([n; 16]);
    ObjectRef { chat, blob }
}

/// An upload of `chunks` chunks under the idempotency key `name`.
fn new(key: KeyRef, n: u8, name: &str, chunks: u32) -> BeginUpload {
    BeginUpload {
        key,
        account: account(1),
        blob: BlobId([n; 16]),
        device: DeviceId([1; 32]),
        at_ms: 0,
        idempotency: name.into(),
        layout: Layout::new(u64::from(chunks * CHUNK - 3), CHUNK).unwrap(),
        wrapped_key: vec![n; WRAPPED_KEY_LEN],
        about: vec![n; 60],
    }
}

fn apply(shard: &mut Shard, now: u64, step: UploadStep) -> Reply {
    shard.apply(now, Command::Upload(step))
}

fn begin(shard: &mut Shard, now: u64, c: BeginUpload) -> Reply {
    apply(shard, now, UploadStep::Begin(c))
}

fn store(shard: &mut Shard, now: u64, upload: ObjectRef, chunks: &[(u32, u8)]) -> Reply {
    let step = ChunksStored {
        generation: 0,
        upload,
        sealed_ms: now,
        chunks: chunks.iter().map(|(i, tag)| (*i, [*tag; 16])).collect(),
    };
    apply(shard, now, UploadStep::Stored(step))
}

fn complete(shard: &mut Shard, now: u64, upload: ObjectRef, changes: u64, chunks: u32) -> Reply {
    let layout = Layout::new(u64::from(chunks * CHUNK - 3), CHUNK).unwrap();
    let step = CompleteUpload { upload, changes, manifest: vec![9; layout.manifest_len()] };
    apply(shard, now, UploadStep::Complete(step))
}

/// Stores a whole object of account 1.
pub(super) fn upload(shard: &mut Shard, now: u64, key: KeyRef, n: u8) -> BlobId {
    let at = of(key.chat, n);
    assert_eq!(begin(shard, now, small(key, n)), begun(n, false));
    assert_eq!(finish_small(shard, now, at), Reply::Upload(UploadReply::Complete));
    at.blob
}

/// An upload of one chunk.
pub(super) fn small(key: KeyRef, n: u8) -> BeginUpload {
    new(key, n, &n.to_string(), 1)
}

pub(super) fn finish_small(shard: &mut Shard, now: u64, at: ObjectRef) -> Reply {
    store(shard, now, at, &[(0, 1)]);
    complete(shard, now, at, 1, 1)
}

fn begun(n: u8, repeated: bool) -> Reply {
    let blob = BlobId([n; 16]);
    Reply::Upload(UploadReply::Begun { blob, repeated })
}

/// Rows of uploads and objects, by table.
fn rows(kv: &MemKv) -> BTreeMap<u8, usize> {
    let mut out = BTreeMap::new();
    for key in
        kv.0.keys()
            .filter(|k| (table::UPLOAD.id.number..=table::MANIFEST.id.number).contains(&k[0]))
    {
        *out.entry(key[0]).or_default() += 1;
    }
    out
}

#[test]
fn an_upload_becomes_an_object_when_its_manifest_is_of_the_chunks_that_are_there() {
    let (mut shard, key) = ready();
    let at = of(key.chat, 1);
    assert_eq!(begin(&mut shard, 30, new(key, 1, "k", 2)), begun(1, false));
    let incomplete = Reply::Upload(UploadReply::Incomplete);
    assert_eq!(store(&mut shard, 31, at, &[(1, 5)]), Reply::Done);
    assert_eq!(complete(&mut shard, 32, at, 1, 2), incomplete);
    assert_eq!(store(&mut shard, 33, at, &[(0, 4), (1, 5)]), Reply::Done);
    let row = read::upload(&shard.kv, &at).unwrap().unwrap();
    assert_eq!((row.stored, row.changes), (2, 2), "a repetition changes nothing");
    // Sealed again after the manifest was made: that manifest names a chunk that is gone.
    assert_eq!(store(&mut shard, 34, at, &[(1, 6)]), Reply::Done);
    let changed = Reply::Upload(UploadReply::Changed);
    assert_eq!(complete(&mut shard, 35, at, 2, 2), changed);
    assert!(matches!(complete(&mut shard, 35, at, 3, 3), Reply::Invalid { .. }));
    assert_eq!(read::manifest(&shard.kv, &at).unwrap(), None);
    let done = Reply::Upload(UploadReply::Complete);
    for now in [36, 37] {
        assert_eq!(complete(&mut shard, now, at, 3, 2), done);
    }
    let object = read::object(&shard.kv, &at).unwrap().unwrap();
    assert_eq!((object.header.at_ms, object.header.epoch), (30, 0));
    assert_eq!(
        View::of_all(&shard.kv, &key.chat).objects(None, 9).unwrap().rows,
        [(at.blob, object)]
    );
    assert_eq!(View::of_all(&shard.kv, &key.chat).objects(Some(&at.blob), 9).unwrap().rows, []);
    assert_eq!(read::chunks(&shard.kv, &at, 0, 9).unwrap(), [(0, [4; 16]), (1, [6; 16])]);
    assert_eq!(read::tag(&shard.kv, &at, 1).unwrap(), Some([6; 16]));
    assert_eq!(read::tag(&shard.kv, &at, 2).unwrap(), None);
    // A complete object is immutable, and its idempotency key always resolves to it.
    let over = Reply::Upload(UploadReply::AlreadyComplete);
    assert_eq!(store(&mut shard, 38, at, &[(1, 7)]), over);
    assert_eq!(apply(&mut shard, 38, UploadStep::Abandon(at)), over);
    let later = 40 + 2 * UPLOAD_MS_MAX;
    shard.apply(later, Command::Sweep);
    assert_eq!(begin(&mut shard, later, new(key, 2, "k", 1)), begun(1, true));
    let tables = [
        (table::UPLOAD_KEY.id.number, 1),
        (table::CHUNK.id.number, 2),
        (table::OBJECT.id.number, 1),
        (table::MANIFEST.id.number, 1),
    ];
    assert_eq!(rows(&shard.kv), BTreeMap::from(tables));
}

#[test]
fn an_upload_ends_by_its_time_whether_or_not_it_was_swept() {
    let (mut shard, key) = ready();
    let at = of(key.chat, 1);
    begin(&mut shard, 30, new(key, 1, "k", 1));
    store(&mut shard, 31, at, &[(0, 4)]);
    let last = 30 + UPLOAD_MS_MAX - 1;
    assert_eq!(begin(&mut shard, last, new(key, 2, "k", 1)), begun(1, true));
    assert_eq!(store(&mut shard, last + 1, at, &[(0, 5)]), Reply::NotFound);
    assert_eq!(complete(&mut shard, last + 1, at, 1, 1), Reply::NotFound);
    assert_eq!(begin(&mut shard, last + 1, new(key, 2, "k", 1)), begun(2, false));
    shard.apply(last + 2, Command::Sweep);
    assert_eq!(read::chunks(&shard.kv, &at, 0, 9).unwrap(), []);
    assert!(read::upload(&shard.kv, &of(key.chat, 2)).unwrap().is_some());
}

#[test]
fn an_abandoned_upload_leaves_nothing_however_many_chunks_it_had() {
    let (mut shard, key) = ready();
    let at = of(key.chat, 1);
    begin(&mut shard, 30, new(key, 1, "k", 1_000));
    let all: Vec<(u32, u8)> = (0..1_000).map(|i| (i, 1)).collect();
    store(&mut shard, 31, at, &all);
    for _ in 0..2 {
        assert_eq!(apply(&mut shard, 32, UploadStep::Abandon(at)), Reply::Done);
    }
    assert!(matches!(begin(&mut shard, 32, new(key, 1, "other", 1)), Reply::Invalid { .. }));
    assert_eq!(begin(&mut shard, 32, new(key, 2, "k", 1)), begun(2, false));
    for _ in 0..3 {
        shard.apply(33, Command::Sweep);
    }
    let of_second = [
        (table::UPLOAD.id.number, 1),
        (table::UPLOAD_KEY.id.number, 1),
        (table::UPLOAD_TIME.id.number, 1),
    ];
    assert_eq!(rows(&shard.kv), BTreeMap::from(of_second));
}

#[test]
fn a_chunk_is_recorded_soon_after_its_sealing_or_never() {
    let (mut shard, key) = ready();
    let at = of(key.chat, 1);
    begin(&mut shard, 30, new(key, 1, "k", 1));
    let sealed = |sealed_ms| {
        UploadStep::Stored(ChunksStored {
            generation: 0,
            upload: at,
            sealed_ms,
            chunks: vec![(0, [1; 16])],
        })
    };
    let now = 40 + CHUNK_RECORD_MS_MAX;
    let late = Reply::Upload(UploadReply::Late);
    assert_eq!(apply(&mut shard, now, sealed(39)), late);
    // Entry time never decreases, regardless of the next leader's clock.
    assert_eq!(apply(&mut shard, 39, sealed(39)), late);
    assert_eq!(apply(&mut shard, now, sealed(40)), Reply::Done);
}

#[test]
fn what_cannot_be_an_upload_changes_nothing() {
    let (mut shard, key) = ready();
    shard.apply(30, Command::Sweep);
    let before = shard.kv.clone();
    let good = new(key, 1, "k", 1);
    let bad: [fn(&mut BeginUpload); 3] = [
        |c| c.idempotency = "x".repeat(1_000),
        |c| c.wrapped_key.push(0),
        |c| c.about = vec![0; ABOUT_BYTES_MAX + 1],
    ];
    for spoil in bad {
        let mut c = good.clone();
        spoil(&mut c);
        assert!(matches!(begin(&mut shard, 30, c), Reply::Invalid { .. }));
    }
    let mut elsewhere = good.clone();
    elsewhere.key.chat.0[0] ^= 1;
    assert_eq!(begin(&mut shard, 30, elsewhere), Reply::NotFound);
    let mut other = good.clone();
    other.key.key_id.0[0] ^= 1;
    let reply = begin(&mut shard, 30, other);
    assert!(matches!(reply, Reply::Conflict(c) if c.why == ConflictReason::NotOpen));
    let at = of(key.chat, 1);
    assert_eq!(store(&mut shard, 30, at, &[(0, 1)]), Reply::NotFound);
    assert!(matches!(store(&mut shard, 30, at, &[]), Reply::Invalid { .. }));
    assert!(shard.kv == before);
    begin(&mut shard, 30, good);
    assert!(matches!(store(&mut shard, 30, at, &[(0, 1), (1, 1)]), Reply::Invalid { .. }));
    assert_eq!(read::chunks(&shard.kv, &at, 0, 9).unwrap(), []);
}

#[test]
fn one_device_cannot_take_the_room_of_others_and_uploads_wear_an_epoch_out() {
    let (mut shard, key) = ready();
    for n in 0..UPLOADS_OF_DEVICE_MAX {
        let reply = begin(&mut shard, 30, new(key, n as u8, &format!("k{n}"), 1));
        assert_eq!(reply, begun(n as u8, false));
    }
    let full = Reply::Upload(UploadReply::TooMany);
    assert_eq!(begin(&mut shard, 30, new(key, 99, "more", 1)), full);
    let mut other = new(key, 99, "more", 1);
    other.device = DeviceId([2; 32]);
    assert_eq!(begin(&mut shard, 30, other), begun(99, false));
    let chat = crate::read::chat(&shard.kv, &key.chat).unwrap().unwrap();
    let sealed = chat.open.unwrap().records;
    assert_eq!(sealed as usize, UPLOADS_OF_DEVICE_MAX + 1);
    assert!(sealed < EPOCH_RECORDS_MAX);
}

#[test]
fn one_account_with_many_devices_cannot_use_up_the_uploads_of_a_chat() {
    let (mut shard, key) = ready();
    let upload = |n: u8| BeginUpload { device: DeviceId([n; 32]), ..new(key, n, "k", 1) };
    let accepted = (0..=255).filter(|n| begin(&mut shard, 30, upload(*n)) == begun(*n, false));
    assert_eq!(accepted.count(), UPLOADS_OF_ACCOUNT_MAX);
    let other = BeginUpload { account: AccountId([2; 32]), ..upload(255) };
    assert_eq!(begin(&mut shard, 30, other), begun(255, false));
}

#[derive(Clone, Debug)]
enum ObjectOp {
    Begin { name: u8, device: bool },
    Store { name: u8, index: u32, tag: u8, aged: bool },
    Complete { name: u8, stale: bool },
    Abandon { name: u8 },
    Sweep { wait: u64 },
}

fn op() -> impl Strategy<Value = ObjectOp> {
    let name = || 0u8..3;
    prop_oneof![
        3 => (name(), any::<bool>()).prop_map(|(name, device)| ObjectOp::Begin { name, device }),
        8 => (name(), 0u32..3, 0u8..3, prop::bool::weighted(0.1))
            .prop_map(|(name, index, tag, aged)| ObjectOp::Store { name, index, tag, aged }),
        3 => (name(), prop::bool::weighted(0.2)).prop_map(|(name, stale)| ObjectOp::Complete { name, stale }),
        1 => name().prop_map(|name| ObjectOp::Abandon { name }),
        2 => prop_oneof![Just(1), Just(UPLOAD_MS_MAX / 2)].prop_map(|wait| ObjectOp::Sweep { wait }),
    ]
}

/// One upload or object: when it ends, its chunks, how often they changed.
#[derive(Clone, Debug, Default)]
struct ModelObject {
    blob: u8,
    ends: Option<u64>,
    chunks: BTreeMap<u32, u8>,
    changes: u64,
}

const CHUNKS: u32 = 2;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]
    #[test]
    fn uploads_are_their_model(ops in prop::collection::vec(op(), 1..80)) {
        let (mut shard, key) = ready();
        // By idempotency key and device.
        let mut model: BTreeMap<(u8, bool), ModelObject> = BTreeMap::new();
        let (mut now, mut fresh) = (100, 0u8);
        let mut log = Vec::new();
        let start = shard.clone();
        for op in ops {
            now += 1;
            model.retain(|_, k| k.ends.is_none_or(|ends| now < ends));
            let step = match op {
                ObjectOp::Begin { name, device } => {
                    fresh += 1;
                    let mut c = new(key, fresh, &name.to_string(), CHUNKS);
                    if device { c.device = DeviceId([2; 32]) }
                    UploadStep::Begin(c)
                }
                ObjectOp::Store { name, index, tag, aged } => UploadStep::Stored(ChunksStored { generation: 0,
                    upload: of(key.chat, model.get(&(name, false)).map_or(0, |k| k.blob)),
                    sealed_ms: if aged { 0 } else { now },
                    chunks: vec![(index, [tag; 16])],
                }),
                ObjectOp::Complete { name, stale } => {
                    let known = model.get(&(name, false)).cloned().unwrap_or_default();
                    let layout = Layout::new(u64::from(CHUNKS * CHUNK - 3), CHUNK).unwrap();
                    UploadStep::Complete(CompleteUpload {
                        upload: of(key.chat, known.blob),
                        changes: known.changes + u64::from(stale),
                        manifest: vec![1; layout.manifest_len()],
                    })
                }
                ObjectOp::Abandon { name } =>
                    UploadStep::Abandon(of(key.chat, model.get(&(name, false)).map_or(0, |k| k.blob))),
                ObjectOp::Sweep { wait } => {
                    now += wait;
                    model.retain(|_, k| k.ends.is_none_or(|ends| now < ends));
                    log.push((now, Command::Sweep));
                    shard.apply(now, Command::Sweep);
                    continue;
                }
            };
            log.push((now, shard.proposal(now, Command::Upload(step.clone())).command));
            let reply = apply(&mut shard, now, step);
            let expected = expect(&mut model, now, fresh, &op);
            prop_assert_eq!(reply, expected, "{:?}", op);
            for known in model.values() {
                let found = read::chunks(&shard.kv, &of(key.chat, known.blob), 0, 9).unwrap();
                let chunks: Vec<_> = known.chunks.iter().map(|(i, t)| (*i, [*t; 16])).collect();
                prop_assert_eq!(found, chunks);
            }
            let objects = View::of_all(&shard.kv, &key.chat).objects(None, 99).unwrap().rows.len();
            prop_assert_eq!(objects, model.values().filter(|k| k.ends.is_none()).count());
        }
        // Replay the serialised commands on another node.
        let (mut kv, mut index) = (start.kv, start.index);
        for (now_ms, command) in log {
            index += 1;
            let at = Position { term: 1, index };
            let bytes = crate::Proposal { now_ms, command }.encode();
            let proposal = crate::Proposal::decode(&bytes).unwrap();
            apply::apply(&mut kv, at, proposal).unwrap();
        }
        prop_assert!(kv == shard.kv);
        // After all uploads expire, only complete objects remain.
        shard.apply(now + 2 * UPLOAD_MS_MAX, Command::Sweep);
        let objects = model.values().filter(|k| k.ends.is_none()).count();
        let left = rows(&shard.kv);
        prop_assert_eq!(left.get(&table::CHUNK.id.number).copied().unwrap_or(0), objects * CHUNKS as usize);
        prop_assert!(!left.contains_key(&table::UPLOAD.id.number) && !left.contains_key(&table::UPLOAD_TIME.id.number));
    }
}

fn expect(
    model: &mut BTreeMap<(u8, bool), ModelObject>,
    now: u64,
    fresh: u8,
    op: &ObjectOp,
) -> Reply {
    let of_name = |name: &u8| (*name, false);
    match op {
        ObjectOp::Begin { name, device } => {
            let repeated = model.contains_key(&(*name, *device));
            let known = model.entry((*name, *device)).or_insert(ModelObject {
                blob: fresh,
                ends: Some(now + UPLOAD_MS_MAX),
                ..ModelObject::default()
            });
            begun(known.blob, repeated)
        }
        ObjectOp::Store { name, index, tag, aged } => match model.get_mut(&of_name(name)) {
            None => Reply::NotFound,
            Some(k) if k.ends.is_none() => Reply::Upload(UploadReply::AlreadyComplete),
            Some(_) if *index >= CHUNKS => Reply::invalid("a chunk index is out of range"),
            Some(_) if *aged && now > CHUNK_RECORD_MS_MAX => Reply::Upload(UploadReply::Late),
            Some(k) => {
                if k.chunks.insert(*index, *tag) != Some(*tag) {
                    k.changes += 1;
                }
                Reply::Done
            }
        },
        ObjectOp::Complete { name, stale } => match model.get_mut(&of_name(name)) {
            None => Reply::NotFound,
            Some(k) if k.ends.is_none() => Reply::Upload(UploadReply::Complete),
            Some(k) if k.chunks.len() < CHUNKS as usize => Reply::Upload(UploadReply::Incomplete),
            Some(_) if *stale => Reply::Upload(UploadReply::Changed),
            Some(k) => {
                k.ends = None;
                Reply::Upload(UploadReply::Complete)
            }
        },
        ObjectOp::Abandon { name } => match model.get(&of_name(name)) {
            Some(k) if k.ends.is_none() => Reply::Upload(UploadReply::AlreadyComplete),
            _ => {
                model.remove(&of_name(name));
                Reply::Done
            }
        },
        ObjectOp::Sweep { .. } => Reply::Done,
    }
}

#[test]
fn the_start_of_a_move_refuses_chunks_and_progress_from_before_it() {
    let (mut shard, key) = ready();
    let at = of(key.chat, 1);
    begin(&mut shard, 30, new(key, 1, "k", 2));
    assert_eq!(store(&mut shard, 31, at, &[(0, 4)]), Reply::Done);
    let from = Placement::default();
    let to = from.start(Some("s3://a"), [1; 16]).unwrap();
    let start = UploadStep::Place(Box::new(ChangePlacement { from, to }));
    assert_eq!(apply(&mut shard, 32, start.clone()), Reply::Done);
    assert!(matches!(apply(&mut shard, 32, start), Reply::Invalid { .. }));
    assert_eq!(store(&mut shard, 33, at, &[(1, 5)]), Reply::Upload(UploadReply::Late));
}

#[test]
fn a_move_keeps_a_folder_that_has_chunks_and_never_reuses_an_emptied_one() {
    let there = Placement::default().start(Some("s3://a"), [1; 16]).unwrap();
    assert_eq!(there.start(Some("s3://a"), [2; 16]).unwrap(), there);
    let mut back = there.start(None, [2; 16]).unwrap();
    assert!(back.start(Some("s3://b"), [2; 16]).is_err());
    assert_eq!(back.start(Some("s3://a"), [2; 16]).unwrap().folder, there.folder);
    back.end_phase();
    assert_ne!(back.start(Some("s3://a"), [2; 16]).unwrap().folder, there.folder);
}
