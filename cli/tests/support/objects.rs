//! The fake home's objects: chunks in a map.

use super::{Answer, RAW, problem};
use bytes::Bytes;
use hyper::{Method, http::request::Parts};
use quorate_core::types::content::ContentView;
use quorate_protocol::api::Append;
use quorate_protocol::api::objects::*;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of a chunk here: small, so that small files have several.
pub const CHUNK: u32 = 1 << 10;

pub struct Item {
    pub request: BeginUpload,
    pub chunks: BTreeMap<u32, Bytes>,
    pub complete: bool,
}

/// Objects by chat and id.
#[derive(Default)]
pub struct Shelf {
    pub items: BTreeMap<(String, String), Item>,
    /// Number of chunks received, including retries.
    pub chunks: u64,
    /// After this many chunks, every one is refused. 0: never.
    pub refuse_after: u64,
    /// So many uploads for a message expire just before it arrives.
    pub to_expire: usize,
    expired: BTreeSet<String>,
}

fn upload(id: &str, item: &Item) -> Upload {
    Upload {
        id: id.to_owned(),
        length: item.request.length,
        chunk_bytes: CHUNK,
        chunks: item.request.length.div_ceil(u64::from(CHUNK)).max(1) as u32,
        stored: item.chunks.keys().map(|i| (*i, *i)).collect(),
        expires_ms: (!item.complete).then_some(4_000_000_000_000),
        complete: item.complete,
    }
}

fn object(id: &str, item: &Item) -> Object {
    Object {
        id: id.to_owned(),
        length: item.request.length,
        chunk_bytes: CHUNK,
        account: "a".into(),
        device: "d".into(),
        epoch: 0,
        key_ms: None,
        at_ms: 1_700_000_000_000,
        opened: true,
        name: item.request.name.clone(),
        media_type: item.request.media_type.clone(),
        seen_ttl_s: None,
        message: None,
    }
}

impl Shelf {
    /// Whether a message names a file that has expired.
    pub fn names_expired(&mut self, chat: &str, request: &Append) -> bool {
        let mut found = false;
        for content in request.messages.iter().map(|new| new.content.to_content()) {
            for (_, id) in ContentView::new(&content).files() {
                let at = (chat.to_owned(), id.to_string());
                if self.to_expire > 0
                    && self.items.get(&at).is_some_and(|item| item.request.for_message)
                {
                    self.to_expire -= 1;
                    self.items.remove(&at);
                    self.expired.insert(id.to_string());
                }
                found |= self.expired.contains(&at.1);
            }
        }
        found
    }

    pub fn answer(&mut self, parts: &Parts, chat: &str, path: &[&str], body: Bytes) -> Answer {
        let missing = || problem(404, "not_found", "no such object", None);
        let at = |id: &str| (chat.to_owned(), id.to_owned());
        if let (&Method::POST, ["uploads"]) = (&parts.method, path) {
            let request: BeginUpload = serde_json::from_slice(&body).unwrap();
            super::check_key(&request.idempotency_key);
            let mut hash = blake3::hash(format!("{chat}{}", request.idempotency_key).as_bytes());
            while self.expired.contains(&hash.to_hex()[..32]) {
                hash = blake3::hash(hash.as_bytes());
            }
            let id = hash.to_hex()[..32].to_owned();
            let new = Item { request, chunks: BTreeMap::new(), complete: false };
            let item = self.items.entry(at(&id)).or_insert(new);
            return Ok(json!(upload(&id, item)));
        }
        if let ["objects"] = path {
            let of_chat = self.items.iter().filter(|((c, _), i)| c == chat && i.complete);
            let objects = of_chat.map(|((_, id), item)| object(id, item)).collect();
            return Ok(json!(ObjectList { objects, next: None }));
        }
        let id = path.get(1).copied().unwrap_or_default();
        let item = self.items.get_mut(&at(id)).ok_or_else(missing)?;
        match (&parts.method, path) {
            (&Method::PUT, ["uploads", _, "chunks", index]) => {
                self.chunks += 1;
                if self.refuse_after > 0 && self.chunks > self.refuse_after {
                    return Err(problem(503, "unavailable", "no leader", None));
                }
                assert!(body.len() <= CHUNK as usize);
                item.chunks.insert(index.parse().unwrap(), body);
                Ok(json!({RAW: ""}))
            }
            (&Method::POST, ["uploads", _, "complete"]) => {
                let whole = item.chunks.values().map(|c| c.len() as u64).sum::<u64>();
                assert_eq!(whole, item.request.length, "the client completes too early");
                item.complete = true;
                Ok(json!(object(id, item)))
            }
            (&Method::GET, ["objects", _]) => Ok(json!(object(id, item))),
            (&Method::GET, ["objects", _, "content"]) => {
                let range = parts.headers["range"].to_str().unwrap();
                let (from, last) = range.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
                let (from, last): (usize, usize) = (from.parse().unwrap(), last.parse().unwrap());
                let whole: Vec<u8> = item.chunks.values().flatten().copied().collect();
                Ok(json!({RAW: hex::encode(&whole[from..=last])}))
            }
            _ => Err(missing()),
        }
    }
}
