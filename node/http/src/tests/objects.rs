//! Uploads and ranges over TLS, against objects in a `Mutex`.

use super::fixture::{Bench, FakeHome, GRANT, Reply};
use crate::client::session::SESSION_COOKIE;
use crate::home_api::{At, Caller, HomeError, HomeResult, Perform, UploadRefusal};
use bytes::Bytes;
use quorate_core::types::BlobId;
use quorate_protocol::api::objects::*;
use quorate_protocol::operation::Nothing;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Bytes of a chunk here.
const CHUNK: u32 = 4;

#[derive(Clone)]
struct Item {
    request: BeginUpload,
    chunks: BTreeMap<u32, Bytes>,
    complete: bool,
}

/// Objects without sealing, holders or chats.
#[derive(Default)]
pub(super) struct Shelf(Mutex<BTreeMap<BlobId, Item>>);

impl Shelf {
    fn on<T>(
        &self,
        id: BlobId,
        work: impl FnOnce(&mut Item) -> Result<T, HomeError>,
    ) -> HomeResult<T> {
        let mut items = self.0.lock().unwrap();
        let found =
            items.get_mut(&id).ok_or_else(|| HomeError::NotFound { what: format!("object {id}") });
        Ok(At { shard: 3, index: 42, value: found.and_then(work)? })
    }
}

fn upload(id: BlobId, item: &Item) -> Upload {
    Upload {
        id: id.to_string(),
        length: item.request.length,
        chunk_bytes: CHUNK,
        chunks: item.request.length.div_ceil(u64::from(CHUNK)).max(1) as u32,
        stored: item.chunks.keys().map(|i| (*i, *i)).collect(),
        expires_ms: (!item.complete).then_some(9),
        complete: item.complete,
    }
}

fn object(id: BlobId, item: &Item) -> Object {
    Object {
        id: id.to_string(),
        length: item.request.length,
        chunk_bytes: CHUNK,
        account: "anna".into(),
        device: "phone".into(),
        epoch: 0,
        key_ms: None,
        at_ms: 5,
        opened: true,
        name: item.request.name.clone(),
        media_type: item.request.media_type.clone(),
        seen_ttl_s: None,
        message: None,
    }
}

impl Shelf {
    pub(super) fn put_chunk(&self, id: BlobId, index: u32, bytes: Bytes) -> HomeResult<()> {
        self.on(id, |item| {
            item.chunks.insert(index, bytes);
            Ok(())
        })
    }
    pub(super) fn chunk(&self, id: BlobId, index: u32) -> HomeResult<Bytes> {
        self.on(id, |item| {
            let chunk = item.chunks.get(&index).cloned();
            chunk.ok_or_else(|| HomeError::Damaged {
                what: format!("object {id}"),
                detail: "gone".into(),
            })
        })
    }
}

impl Perform<StartUpload> for FakeHome {
    async fn perform(&self, _: Caller, o: StartUpload) -> HomeResult<Upload> {
        let hash = blake3::hash(o.body.idempotency_key.as_bytes());
        let id = BlobId(hash.as_bytes()[..16].try_into().unwrap());
        let new = Item { request: o.body, chunks: BTreeMap::new(), complete: false };
        self.shelf.0.lock().unwrap().entry(id).or_insert(new);
        self.shelf.on(id, |item| Ok(upload(id, item)))
    }
}

impl Perform<GetUpload> for FakeHome {
    async fn perform(&self, _: Caller, o: GetUpload) -> HomeResult<Upload> {
        self.shelf.on(o.object, |item| Ok(upload(o.object, item)))
    }
}

impl Perform<CompleteUpload> for FakeHome {
    async fn perform(&self, _: Caller, o: CompleteUpload) -> HomeResult<Object> {
        self.shelf.on(o.object, |item| {
            if item.chunks.len() < upload(o.object, item).chunks as usize {
                let (why, detail) = (UploadRefusal::Incomplete, "some are missing".into());
                return Err(HomeError::Upload { why, detail });
            }
            item.complete = true;
            Ok(object(o.object, item))
        })
    }
}

impl Perform<AbandonUpload> for FakeHome {
    async fn perform(&self, _: Caller, o: AbandonUpload) -> HomeResult<Nothing> {
        self.shelf.on(o.object, |item| match item.complete {
            false => Ok(Nothing),
            true => {
                let (why, detail) = (UploadRefusal::Complete, "too late".into());
                Err(HomeError::Upload { why, detail })
            }
        })
    }
}

impl Perform<GetObject> for FakeHome {
    async fn perform(&self, _: Caller, o: GetObject) -> HomeResult<Object> {
        self.shelf.on(o.object, |item| Ok(object(o.object, item)))
    }
}

impl Perform<ListObjects> for FakeHome {
    async fn perform(&self, _: Caller, o: ListObjects) -> HomeResult<ObjectList> {
        let items = self.shelf.0.lock().unwrap();
        let later = items.iter().filter(|(id, _)| o.query.after.is_none_or(|a| **id > a));
        let objects = later.take(o.query.limit.0).map(|(id, item)| object(*id, item));
        let value = ObjectList { objects: objects.collect(), next: None };
        Ok(At { shard: 3, index: 42, value })
    }
}

const BEGIN: &str =
    r#"{"idempotency_key":"k","length":10,"name":"ü.png","media_type":"image/png"}"#;

/// An object of the bytes `0123456789` in three chunks: its path below `/v1/chats/…/`.
async fn uploaded(bench: &Bench, base: &str) -> String {
    let begun = bench.call("POST", &format!("{base}/uploads"), BEGIN).await;
    assert_eq!(begun.status, 201, "{begun:?}");
    let id = begun.json()["id"].as_str().unwrap().to_owned();
    let path = format!("{base}/uploads/{id}");
    let early = bench.call("POST", &format!("{path}/complete"), "").await;
    early.problem(409, "upload_incomplete");
    for (index, bytes) in ["0123", "4567", "89"].iter().enumerate() {
        let chunk = format!("{path}/chunks/{index}");
        let stored = bench.call("PUT", &chunk, bytes).await;
        assert_eq!((stored.status.as_u16(), stored.body.len()), (204, 0));
        assert_eq!(stored.header("quorate-position"), "3:42");
    }
    let shown = bench.call("GET", &path, "").await.json();
    assert_eq!(shown["stored"].to_string(), "[[0,0],[1,1],[2,2]]");
    let done = bench.call("POST", &format!("{path}/complete"), "").await;
    assert_eq!(done.json()["name"], "ü.png", "{done:?}");
    let late = bench.call("DELETE", &path, "").await;
    late.problem(409, "upload_complete");
    format!("{base}/objects/{id}")
}

#[tokio::test]
async fn an_object_goes_up_in_chunks_and_comes_back_whole_and_by_ranges() {
    let bench = Bench::new().await;
    let base = format!("/v1/chats/{}", bench.chat(0).await);
    let object = uploaded(&bench, &base).await;
    let path = format!("{object}/content");
    let ask = async |method: &str, headers: &[(&str, &str)]| -> Reply {
        let headers = [&[GRANT], headers].concat();
        bench.call_with(method, &path, "", &headers).await
    };
    let whole = ask("GET", &[]).await;
    assert_eq!((whole.status.as_u16(), &whole.body[..]), (200, &b"0123456789"[..]));
    let tag = whole.header("etag").to_owned();
    for (name, value) in [
        ("content-length", "10"),
        ("content-type", "image/png"),
        ("content-disposition", "inline; filename*=UTF-8''%C3%BC.png"),
        ("accept-ranges", "bytes"),
        ("x-content-type-options", "nosniff"),
    ] {
        assert_eq!(whole.header(name), value);
    }
    for (range, bytes, said) in [
        ("bytes=0-3", "0123", "bytes 0-3/10"),
        ("bytes=3-8", "345678", "bytes 3-8/10"),
        ("bytes=5-", "56789", "bytes 5-9/10"),
        ("bytes=-1", "9", "bytes 9-9/10"),
    ] {
        for more in [&[][..], &[("if-range", tag.as_str())]] {
            let part = ask("GET", &[&[("range", range)], more].concat()).await;
            assert_eq!((part.status.as_u16(), &part.body[..]), (206, bytes.as_bytes()));
            assert_eq!(part.header("content-range"), said);
            assert_eq!(part.header("content-length"), bytes.len().to_string());
        }
    }
    let other = ask("GET", &[("range", "bytes=0-1"), ("if-range", "\"x\"")]).await;
    assert_eq!((other.status.as_u16(), other.body.len()), (200, 10));
    let none = ask("GET", &[("range", "bytes=10-")]).await;
    none.problem(416, "range_unsatisfiable");
    assert_eq!(none.header("content-range"), "bytes */10");
    let known = ask("GET", &[("if-none-match", &tag)]).await;
    assert_eq!((known.status.as_u16(), known.body.len()), (304, 0));
    let head = ask("HEAD", &[("range", "bytes=0-1")]).await;
    assert_eq!((head.status.as_u16(), head.body.len()), (200, 0));
    assert_eq!(head.header("content-length"), "10");

    let listed = bench.call("GET", &format!("{base}/objects"), "").await;
    assert_eq!(listed.json()["objects"][0]["length"], 10);
    // A browser's cookie reads, and does not write.
    let cookie = format!("{SESSION_COOKIE}=1.ab");
    let with = [("cookie", cookie.as_str())];
    for path in [&path, &object, &format!("{base}/objects")] {
        let read = bench.call_with("GET", path, "", &with).await;
        assert_eq!(read.status, 200, "{read:?}");
        assert_eq!(read.header("cache-control"), "no-store");
    }
    let begin = bench.call_with("POST", &format!("{base}/uploads"), BEGIN, &with).await;
    begin.problem(401, "grant_missing");
}

#[tokio::test]
async fn what_is_no_upload_is_refused_with_what_is_wrong() {
    let bench = Bench::new().await;
    let base = format!("/v1/chats/{}/uploads", bench.chat(0).await);
    for (body, says) in [
        (r#"{"idempotency_key":"k","length":1,"name":""}"#, "name"),
        (r#"{"idempotency_key":"k","length":1,"media_type":"png"}"#, "media_type"),
        (r#"{"idempotency_key":"k","length":-1}"#, "-1"),
        (r#"{"idempotency_key":"k","length":1,"size":1}"#, "size"),
    ] {
        let refused = bench.call("POST", &base, body).await;
        let problem = refused.problem(400, "body_invalid");
        assert!(problem.detail.contains(says), "{problem:?}");
    }
    let id = "0".repeat(32);
    let missing = bench.call("GET", &format!("{base}/{id}"), "").await;
    missing.problem(404, "not_found");
    for path in ["1", &format!("{id}/chunks/x")] {
        let method = if path == "1" { "GET" } else { "PUT" };
        let wrong = bench.call(method, &format!("{base}/{path}"), "").await;
        wrong.problem(400, "path_invalid");
    }
    let chunk = format!("{base}/{id}/chunks/0");
    let large = "x".repeat((4 << 20) + 1);
    let refused = bench.call("PUT", &chunk, &large).await;
    refused.problem(413, "body_too_large");
}

#[tokio::test]
async fn a_body_that_cannot_be_had_whole_breaks_off() {
    let bench = Bench::new().await;
    let base = format!("/v1/chats/{}", bench.chat(0).await);
    let object = uploaded(&bench, &base).await;
    for item in bench.home.shelf.0.lock().unwrap().values_mut() {
        item.chunks.remove(&1);
    }
    let stream = super::fixture::connect(bench.running.address, bench.ca.connector(None));
    let io = hyper_util::rt::TokioIo::new(stream.await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
    tokio::spawn(connection);
    let path = format!("{object}/content");
    let request = super::fixture::request("GET", &path, "", &[GRANT]);
    let reply = sender.send_request(request).await.unwrap();
    assert_eq!(reply.status(), 200);
    let body = axum::body::Body::new(reply.into_body());
    assert!(axum::body::to_bytes(body, 100).await.is_err());
}
