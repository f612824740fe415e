//! Content of large objects: uploaded in chunks, downloaded whole or by range.
//!
//! A transfer keeps only a few chunks in memory. Ranges follow RFC 9110 section 14; a request for
//! several ranges gets the whole object. Browsers may display only images, audio and video inline.

use super::session::{Authentication, Credential};
use crate::home_api::{Caller, HomeApi, HomeError};
use crate::input::{self, Segments};
use crate::places::{Places, Pool};
use crate::problem::responses::{ChunkProblems, ReadProblems};
use crate::problem::{self, Failure, HttpResult};
use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use bytes::Bytes;
use futures::StreamExt;
use quorate_core::crypto::blob::CHUNK_BYTES_MAX;
use quorate_core::types::{BlobId, ChatId};
use quorate_platform::panics;
use quorate_protocol::api::objects::{GetObject, Object, is_media_type};
use std::fmt::Write as _;
use std::sync::Arc;
use tokio::sync::mpsc;

pub(super) fn routes<H: HomeApi>() -> Router<Arc<H>> {
    Router::new()
        .route("/v1/chats/{chat}/uploads/{object}/chunks/{chunk}", put(put_chunk::<H>))
        .route("/v1/chats/{chat}/objects/{object}/content", get(content::<H>))
}

/// Store the raw bytes of one chunk. Sending a chunk again replaces it.
#[utoipa::path(put, path = "/v1/chats/{chat}/uploads/{object}/chunks/{chunk}", tag = "objects",
    request_body(content = String, content_type = "application/octet-stream", description = "Exactly the bytes of this chunk"),
    params(("chat" = String, Path, pattern = "^[0-9a-f]{64}$", description = "Chat id, 64 hex characters"),
        ("object" = String, Path, pattern = "^[0-9a-f]{32}$", description = "The upload, 32 hex characters"),
        ("chunk" = u32, Path, description = "Index of the chunk, from 0"),
        ("authorization" = String, Header, description = "`Bearer GRANT~SECRET`: a grant signed by the caller's device, and its secret")),
    responses((status = 204, description = "A majority of the home's nodes stored it durably"), ChunkProblems))]
pub(super) async fn put_chunk<H: HomeApi>(
    State(home): State<Arc<H>>,
    request: Request,
) -> HttpResult<Response> {
    let (mut parts, body) = request.into_parts();
    let writer = Credential::of(&parts, &*home, Authentication::Grant).await?;
    let Segments((chat, id, index)) = Segments::from_request_parts(&mut parts, &()).await?;
    Places::of(&parts.extensions).acquire(Pool::Uploads).await?;
    let bytes = input::bytes(&parts.headers, body, CHUNK_BYTES_MAX).await?;
    let done = home.put_chunk(writer.caller, chat, id, index, bytes).await?;
    Ok((StatusCode::NO_CONTENT, done.position_header(), ()).into_response())
}

/// Download an object or one range of it. If the grant expires, the download stops; request the rest.
#[utoipa::path(get, path = "/v1/chats/{chat}/objects/{object}/content", tag = "objects",
    params(("chat" = String, Path, pattern = "^[0-9a-f]{64}$", description = "Chat id, 64 hex characters"),
        ("object" = String, Path, pattern = "^[0-9a-f]{32}$", description = "The object, 32 hex characters"),
        ("range" = Option<String>, Header, description = "One range of bytes, such as `bytes=0-1023` or `bytes=-500`"),
        ("if-range" = Option<String>, Header, description = "If the ETag differs from this one, the whole object is returned"),
        ("if-none-match" = Option<String>, Header, description = "ETags already known"),
        ("authorization" = Option<String>, Header, description = "`Bearer GRANT~SECRET`: a grant signed by the caller's device, and its secret")),
    responses((status = 200, content_type = "application/octet-stream", body = String, description = "All bytes",
            headers(("etag" = String, description = "The object's id, quoted: objects do not change"))),
        (status = 206, content_type = "application/octet-stream", body = String, description = "The range",
    headers(("content-range" = String, description = "The returned range and the total length"))),
        (status = 304, description = "If-None-Match lists the ETag"),
        (status = 416, description = "The range is outside the object"), ReadProblems))]
pub(super) async fn content<H: HomeApi>(
    State(home): State<Arc<H>>,
    mut parts: Parts,
) -> HttpResult<Response> {
    let reader = Credential::of(&parts, &*home, Authentication::GrantOrCookie).await?;
    let Segments((chat, id)) = Segments::from_request_parts(&mut parts, &()).await?;
    let Parts { method, headers, extensions, .. } = parts;
    let found = home.perform(reader.caller.clone(), GetObject { chat, object: id }).await?;
    let object = &found.value;
    let tag = format!("\"{id}\"");
    let whole = (0, object.length);
    let text = |name| input::header_text(&headers, name);
    let same = text(header::IF_RANGE).is_none_or(|t| t.trim() == tag);
    let range = text(header::RANGE).filter(|_| same && method == Method::GET);
    let (status, span) = if input::is_cached(&headers, &tag) {
        (StatusCode::NOT_MODIFIED, (0, 0))
    } else {
        match range.map_or(ByteRange::Whole, |range| parse_range(range, object.length)) {
            ByteRange::Whole => (StatusCode::OK, whole),
            ByteRange::Part(from, to) => (StatusCode::PARTIAL_CONTENT, (from, to)),
            ByteRange::Unsatisfiable => return Err(unsatisfiable(object.length)),
        }
    };
    let body = match status == StatusCode::NOT_MODIFIED || method == Method::HEAD {
        true => Body::empty(),
        false => {
            Places::of(&extensions).acquire(Pool::Downloads).await?;
            stream(home, reader.caller.clone(), (chat, id, object.chunk_bytes), span).await?
        }
    };
    let headers = content_headers(object, &tag, status, span);
    Ok(reader.protect((status, headers, found.position_header(), body).into_response()))
}

fn content_headers(object: &Object, tag: &str, status: StatusCode, span: (u64, u64)) -> HeaderMap {
    let (from, to) = span;
    let mut headers = HeaderMap::new();
    let text = |t: &str| HeaderValue::from_str(t).expect("printable ASCII is a valid header value");
    headers.insert(header::ETAG, text(tag));
    headers.insert(header::ACCEPT_RANGES, text("bytes"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, text("nosniff"));
    headers.insert(header::CONTENT_SECURITY_POLICY, text("sandbox"));
    if status == StatusCode::NOT_MODIFIED {
        return headers;
    }
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(to - from));
    if status == StatusCode::PARTIAL_CONTENT {
        let range = format!("bytes {from}-{}/{}", to - 1, object.length);
        headers.insert(header::CONTENT_RANGE, text(&range));
    }
    let shown = object.media_type.as_deref().filter(|t| is_shown(t));
    let kind = shown.unwrap_or("application/octet-stream");
    headers.insert(header::CONTENT_TYPE, text(kind));
    let disposition = disposition(shown.is_some(), object.name.as_deref());
    headers.insert(header::CONTENT_DISPOSITION, text(&disposition));
    headers
}

/// Whether browsers may display this type inline. SVG is excluded, because it can contain scripts.
fn is_shown(media_type: &str) -> bool {
    let kind = media_type.to_ascii_lowercase();
    let media = ["image/", "video/", "audio/"];
    is_media_type(&kind) && media.iter().any(|m| kind.starts_with(m)) && !kind.contains("xml")
}

/// Formats `Content-Disposition` (RFC 6266), with the name encoded as in RFC 8187.
fn disposition(inline: bool, name: Option<&str>) -> String {
    let mut out = if inline { "inline" } else { "attachment" }.to_owned();
    if let Some(name) = name {
        out.push_str("; filename*=UTF-8''");
        for byte in name.bytes() {
            match byte {
                b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' => {
                    out.push(char::from(byte));
                }
                _ => write!(out, "%{byte:02X}").expect("writing to a String cannot fail"),
            }
        }
    }
    out
}

fn unsatisfiable(length: u64) -> Failure {
    let range = HeaderValue::from_str(&format!("bytes */{length}"));
    problem::RANGE_UNSATISFIABLE
        .because(format!("the object has {length} bytes"))
        .header(header::CONTENT_RANGE, range.expect("digits are a valid header value"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ByteRange {
    Whole,
    /// The start is inclusive, the end is exclusive.
    Part(u64, u64),
    Unsatisfiable,
}

/// Parses a `Range` header. Malformed and multiple ranges select the whole object.
fn parse_range(range: &str, length: u64) -> ByteRange {
    let number = |text: &str| {
        let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        digits.then(|| text.parse().unwrap_or(u64::MAX))
    };
    let spec = range
        .split_once('=')
        .filter(|(unit, _)| unit.trim().eq_ignore_ascii_case("bytes"))
        .and_then(|(_, spec)| spec.trim().split_once('-'));
    let Some((first, last)) = spec else {
        return ByteRange::Whole;
    };
    match (number(first), number(last)) {
        (None, Some(0)) if first.is_empty() => ByteRange::Unsatisfiable,
        (None, Some(_)) if first.is_empty() && length == 0 => ByteRange::Whole,
        (None, Some(n)) if first.is_empty() => ByteRange::Part(length.saturating_sub(n), length),
        (Some(first), None) if last.is_empty() && first < length => ByteRange::Part(first, length),
        (Some(_), None) if last.is_empty() => ByteRange::Unsatisfiable,
        (Some(first), Some(last)) if first > last => ByteRange::Whole,
        (Some(first), Some(last)) if first < length => {
            ByteRange::Part(first, last.saturating_add(1).min(length))
        }
        (Some(_), Some(_)) => ByteRange::Unsatisfiable,
        _ => ByteRange::Whole,
    }
}

/// Streams a range of an object, reading one chunk ahead of the client.
///
/// Waits for the first chunk, so that its failure gets a status and an explanation.
async fn stream<H: HomeApi>(
    home: Arc<H>,
    caller: Caller,
    (chat, id, chunk_bytes): (ChatId, BlobId, u32),
    (from, to): (u64, u64),
) -> HttpResult<Body> {
    let (ready, mut pieces) = mpsc::channel::<Result<Bytes, HomeError>>(1);
    panics::spawn_caught(async move {
        let mut next = from;
        while next < to {
            let (index, start) = (next / u64::from(chunk_bytes), next % u64::from(chunk_bytes));
            let index = u32::try_from(index).unwrap_or(u32::MAX);
            let chunk = home.chunk(caller.clone(), chat, id, index).await;
            let piece = chunk.and_then(|found| part(id, &found.value, start, to - next));
            next += piece.as_ref().map_or(0, |p| p.len() as u64);
            if let Err(e) = &piece {
                quorate_net::warn_throttled!(blob = %id, "download aborted: {e}");
            }
            let failed = piece.is_err();
            if ready.send(piece).await.is_err() || failed {
                return;
            }
        }
    });
    let first = pieces.recv().await.transpose()?;
    let rest = futures::stream::poll_fn(move |context| pieces.poll_recv(context));
    // Because of `Content-Length`, the client sees an early end as an error, not as a short file.
    Ok(Body::from_stream(futures::stream::iter(first.map(Ok)).chain(rest)))
}

/// Returns up to `most` bytes of a chunk, beginning at `start`.
fn part(id: BlobId, chunk: &Bytes, start: u64, most: u64) -> Result<Bytes, HomeError> {
    let start = usize::try_from(start).unwrap_or(usize::MAX);
    if start >= chunk.len() {
        let detail = "a chunk is shorter than it should be".into();
        return Err(HomeError::Damaged { what: format!("object {id}"), detail });
    }
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    Ok(chunk.slice(start..chunk.len().min(start.saturating_add(most))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read_as_rfc_9110_has_them() {
        for (range, length, expected) in [
            ("bytes=0-0", 10, ByteRange::Part(0, 1)),
            ("bytes=2-5", 10, ByteRange::Part(2, 6)),
            ("Bytes = 2-5", 10, ByteRange::Part(2, 6)),
            ("bytes=2-99", 10, ByteRange::Part(2, 10)),
            ("bytes=9-", 10, ByteRange::Part(9, 10)),
            ("bytes=-3", 10, ByteRange::Part(7, 10)),
            ("bytes=-99", 10, ByteRange::Part(0, 10)),
            ("bytes=0-99999999999999999999999", 10, ByteRange::Part(0, 10)),
            ("bytes=10-", 10, ByteRange::Unsatisfiable),
            ("bytes=10-11", 10, ByteRange::Unsatisfiable),
            ("bytes=-0", 10, ByteRange::Unsatisfiable),
            ("bytes=0-", 0, ByteRange::Unsatisfiable),
            ("bytes=-5", 0, ByteRange::Whole),
            ("bytes=5-2", 10, ByteRange::Whole),
            ("bytes=0-1,3-4", 10, ByteRange::Whole),
            ("bytes=-", 10, ByteRange::Whole),
            ("bytes=a-b", 10, ByteRange::Whole),
            ("bytes=+1-2", 10, ByteRange::Whole),
            ("lines=1-2", 10, ByteRange::Whole),
            ("", 10, ByteRange::Whole),
        ] {
            assert_eq!(parse_range(range, length), expected, "{range} of {length}");
        }
    }

    #[test]
    fn only_media_without_scripts_is_shown_in_place() {
        for shown in ["image/jpeg", "VIDEO/mp4", "audio/ogg"] {
            assert!(is_shown(shown), "{shown}");
        }
        for saved in [
            "image/svg+xml",
            "text/html",
            "application/pdf",
            "image/",
            "image/x\r\nset-cookie: a",
            "image/png; charset=x",
        ] {
            assert!(!is_shown(saved), "{saved}");
        }
        let name = Some("a \"ü\r\n.jpg");
        let expected = "attachment; filename*=UTF-8''a%20%22%C3%BC%0D%0A.jpg";
        assert_eq!(disposition(false, name), expected);
        assert_eq!(disposition(true, None), "inline");
    }
}
