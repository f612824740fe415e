//! A file is private until its message is stored, and then shares that message's fate.

use super::scene::{Scene, signed};
use super::statements::{change_members, group, rows_of};
use crate::command::{Command, ConflictReason, DeletionStep, EditMessage, Reply};
use crate::objects::{
    BeginUpload, EditedFiles, ObjectRef, RewrapUpload, SentFile, UPLOAD_MS_MAX, UploadReply,
    UploadStep,
};
use crate::read;
use crate::rows::table;
use crate::tests::fixtures::account;
use crate::tests::objects::{finish_small, small, upload};
use quorate_authz::deletion::DeletionScope::{Former, Own};
use quorate_authz::membership::ChatChange;
use quorate_authz::standing::Role;
use quorate_core::crypto::blob::WRAPPED_KEY_LEN;
use quorate_core::types::{BlobId, MessageId};

const HOUR_MS: u64 = 3_600_000;

/// Uploads a file for a message.
pub(super) fn declare(s: &mut Scene, by: u8, n: u8) -> BlobId {
    let begin = BeginUpload { account: account(by), ..small(s.open_key(), n) };
    let of = ObjectRef { chat: s.chat, blob: begin.blob };
    let reply = s.apply(Command::Upload(UploadStep::BeginForMessage(begin)));
    assert!(
        matches!(reply, Reply::Upload(UploadReply::Begun { repeated: false, .. })),
        "{reply:?}"
    );
    assert_eq!(finish_small(&mut s.shard, s.now, of), Reply::Upload(UploadReply::Complete));
    of.blob
}

pub(super) fn send(s: &mut Scene, by: u8, text: &str, blobs: &[BlobId]) -> Reply {
    let Command::WriteMessages(write) = s.write_command(by, text) else { unreachable!() };
    let files = blobs.iter().map(|&blob| SentFile {
        message: write.first,
        blob,
        wrapped_key: Some(vec![1; WRAPPED_KEY_LEN].into()),
    });
    let files = files.collect();
    s.apply(Command::WriteWithFiles(write, files))
}

pub(super) fn pass(s: &mut Scene, ms: u64) {
    s.now += ms;
    (0..8).for_each(|_| _ = s.apply(Command::Sweep));
}

fn sent(s: &mut Scene, blobs: &[BlobId]) -> MessageId {
    match send(s, 1, &s.shard.index.to_string(), blobs) {
        Reply::Written(results) => results[0].id,
        other => panic!("{other:?}"),
    }
}

fn readers(s: &Scene, blob: BlobId) -> Vec<u8> {
    (1..=3).filter(|n| s.view(*n).object(blob).unwrap().is_some()).collect()
}

fn is_refused(reply: &Reply) -> bool {
    matches!(reply, Reply::Conflict(c) if c.why == ConflictReason::File)
}

#[test]
fn an_unsent_file_is_private_and_expires_but_a_plain_object_stays() {
    let mut s = group();
    let (file, key) = (declare(&mut s, 1, 1), s.open_key());
    let object = upload(&mut s.shard, s.now, key, 2);
    assert!(is_refused(&send(&mut s, 2, "not the uploader", &[file])));
    pass(&mut s, UPLOAD_MS_MAX - 1);
    assert_eq!((readers(&s, file), readers(&s, object)), (vec![1], vec![1, 2]));
    pass(&mut s, 1);
    assert_eq!((readers(&s, file), readers(&s, object)), (vec![], vec![1, 2]));
    assert!(is_refused(&send(&mut s, 1, "late", &[file])));
}

#[test]
fn a_file_goes_with_its_message_unless_it_is_kept() {
    let mut s = group();
    let [first, second] = [1, 2].map(|n| declare(&mut s, 1, n));
    let ids = [first, second].map(|blob| sent(&mut s, &[blob]));
    assert!(is_refused(&send(&mut s, 1, "again", &[first])));
    pass(&mut s, 2 * UPLOAD_MS_MAX);
    assert_eq!(readers(&s, first), [1, 2]);
    s.delete(1, Own, &ids[..1]);
    let keeping = signed(&s.statement(1, Own, &ids[1..]), 1, true);
    s.step(DeletionStep::RecordKeepingFiles(keeping));
    let role = Role::Member;
    change_members(
        &mut s,
        ChatChange::Add { account: account(3), role, from_epoch: 1, history: false },
    );
    pass(&mut s, 2 * UPLOAD_MS_MAX);
    assert_eq!(s.texts(2), ["profile", "b", "c"]);
    assert_eq!((readers(&s, first), readers(&s, second)), (vec![], vec![1, 2]));
    assert_eq!(rows_of(&s, table::MESSAGE_FILE.id), 0);
}

#[test]
fn a_file_that_an_edit_drops_is_private_at_once_and_then_removed() {
    let mut s = group();
    let file = declare(&mut s, 1, 1);
    let message = sent(&mut s, &[file]);
    let former = signed(&s.statement(1, Former, &[message]), 1, true);
    let (key, record) = (s.open_key(), s.seal(1, (message, 1), "without"));
    let edit = Box::new(EditMessage { key, message, revision: 0, record });
    let files = EditedFiles { dropped: vec![file], ..EditedFiles::default() };
    assert!(matches!(s.step(DeletionStep::EditWithFiles(edit, former, files)), Reply::Written(_)));
    assert_eq!(readers(&s, file), [1]);
    s.finish();
    pass(&mut s, UPLOAD_MS_MAX);
    assert!(readers(&s, file).is_empty());
    assert!(super::unfinished::is_offered(&s, 1), "its key must still be replaced");
}

#[test]
fn a_slow_upload_outlasts_a_short_timer_and_then_lives_as_long_as_its_message() {
    let mut s = group();
    s.set_timer(Some(60));
    let next_key = |s: &mut Scene| {
        s.expires_ms = Some(s.now + HOUR_MS);
        s.next_epoch()
    };
    let begin = small(next_key(&mut s), 1);
    let of = ObjectRef { chat: s.chat, blob: begin.blob };
    s.apply(Command::Upload(UploadStep::BeginForMessage(begin)));
    for _ in 0..3 {
        pass(&mut s, HOUR_MS * 3 / 4);
        assert!(read::upload(&s.shard.kv, &of).unwrap().unwrap().needs_new_key(s.now));
        let (key, wrapped_key) = (next_key(&mut s), vec![2; WRAPPED_KEY_LEN]);
        let rewrap = UploadStep::Rewrap(RewrapUpload { blob: of.blob, key, wrapped_key });
        assert_eq!(s.apply(Command::Upload(rewrap)), Reply::Done);
    }
    assert_eq!(finish_small(&mut s.shard, s.now, of), Reply::Upload(UploadReply::Complete));
    pass(&mut s, HOUR_MS / 4);
    sent(&mut s, &[of.blob]);
    pass(&mut s, 59_999);
    assert_eq!(readers(&s, of.blob), [1, 2]);
    pass(&mut s, 1);
    assert!(readers(&s, of.blob).is_empty());
}

#[test]
fn an_upload_that_began_before_a_timer_does_not_escape_it() {
    let mut s = group();
    let begin = small(s.open_key(), 1);
    let of = ObjectRef { chat: s.chat, blob: begin.blob };
    s.apply(Command::Upload(UploadStep::Begin(begin)));
    s.set_timer(Some(60));
    assert!(is_refused(&finish_small(&mut s.shard, s.now, of)), "its key would never expire");
    s.expires_ms = Some(s.now + HOUR_MS);
    let (key, wrapped_key) = (s.next_epoch(), vec![2; WRAPPED_KEY_LEN]);
    s.apply(Command::Upload(UploadStep::Rewrap(RewrapUpload { blob: of.blob, key, wrapped_key })));
    assert_eq!(finish_small(&mut s.shard, s.now, of), Reply::Upload(UploadReply::Complete));
    assert!(super::unfinished::is_offered(&s, 1), "the first key has a copy of the file's key");
    pass(&mut s, 60_000);
    assert!(readers(&s, of.blob).is_empty());
}
