//! The event stream and the sync stream, as server-sent events (WHATWG HTML, section 9.2).

use super::session::{Authentication, Credential};
use crate::home_api::{HomeApi, Notification};
use crate::input;
use crate::places::{Places, Pool};
use crate::problem::{self, HttpResult, responses::ReadProblems};
use axum::extract::State;
use axum::http::request::Parts;
use axum::response::sse::{Event as Line, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt};
use quorate_protocol::api::HEARTBEAT_HEADER;
use quorate_protocol::api::events::Event;
use quorate_protocol::api::sync::{SyncCursor, SyncEvent};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Interval of keep-alive comments on an idle stream.
const HEARTBEAT_MS: u64 = 15_000;
/// The shortest interval that a client can ask for.
const HEARTBEAT_MS_MIN: u64 = 250;

/// Stream the events of the grant's chats. Send `Last-Event-ID` to resume.
///
/// The events are `opened`, `message`, `missed`, `members`, `unavailable` and `end`. They contain no message content.
/// By default, a comment is sent every 15 seconds. The stream ends when its grant expires, unless the client renews it.
#[utoipa::path(get, path = "/v1/events", tag = "events",
    params(("last-event-id" = Option<String>, Header, description = "Id of the last event that was received, from any node"),
        ("quorate-heartbeat-ms" = Option<u64>, Header, description = "Milliseconds between comments on an idle stream, 250 to 15000"),
        ("authorization" = Option<String>, Header, description = "`Bearer GRANT~SECRET`: a grant signed by the caller's device, and its secret. A session cookie can replace it")),
    responses((status = 200, body = Event, content_type = "text/event-stream", description = "Events until the stream ends"), ReadProblems))]
pub(super) async fn events<H: HomeApi>(
    State(home): State<Arc<H>>,
    parts: Parts,
) -> HttpResult<Response> {
    let reader = Credential::of(&parts, &*home, Authentication::GrantOrCookie).await?;
    let after = parts.headers.get("last-event-id").map(|id| id.to_str()).transpose();
    let after =
        after.map_err(|_| problem::EVENT_ID_INVALID.because("last-event-id is not text"))?;
    // Some browsers send an empty id before the first event.
    let after = after.filter(|id| !id.is_empty()).map(str::to_owned);
    let notifications = home.events(reader.caller.clone(), after).await?;
    Places::of(&parts.extensions).move_to(Pool::EventStreams).await?;
    Ok(reader.protect(reply(&parts, notifications.map(|n| line(&n)))))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SyncQuery {
    cursor: Option<String>,
}

/// Stream the account's inbox: the rows that differ from the cursor, and then each change.
///
/// The events are `opened`, `slice`, `synced`, `chat`, `left` and `end`. They contain no message content.
/// The grant need not name a chat. The stream ends when it expires.
#[utoipa::path(get, path = "/v1/sync", tag = "events",
    params(("cursor" = Option<String>, Query, description = "The hash of each slice of the rows that you have (`docs/format.md`). Omit it if you have none"),
        ("quorate-heartbeat-ms" = Option<u64>, Header, description = "Milliseconds between comments on an idle stream, 250 to 15000"),
        ("authorization" = String, Header, description = "`Bearer GRANT~SECRET`: a grant signed by the caller's device, and its secret")),
    responses((status = 200, body = SyncEvent, content_type = "text/event-stream", description = "Events until the stream ends"), ReadProblems))]
pub(super) async fn sync<H: HomeApi>(
    State(home): State<Arc<H>>,
    parts: Parts,
) -> HttpResult<Response> {
    let reader = Credential::of(&parts, &*home, Authentication::Grant).await?;
    let cursor = input::query::<SyncQuery>(&parts)?.cursor.map(|text| text.parse::<SyncCursor>());
    let cursor = cursor.transpose().map_err(|why| problem::QUERY_INVALID.because(why))?;
    let events = home.sync(reader.caller, cursor.unwrap_or_default()).await?;
    let places = Places::of(&parts.extensions);
    places.move_to(Pool::SyncStreams).await?;
    let extra = places.enlarge_listener();
    let lines = events.map(move |event| {
        let _kept_with_the_stream = &extra;
        named(event.name(), &event)
    });
    Ok(reply(&parts, lines))
}

/// Sends `lines`, and comments while there are none.
fn reply(parts: &Parts, lines: impl Stream<Item = Line> + Send + 'static) -> Response {
    let asked = parts.headers.get(HEARTBEAT_HEADER).and_then(|ms| ms.to_str().ok()?.parse().ok());
    let interval_ms = asked.unwrap_or(HEARTBEAT_MS).clamp(HEARTBEAT_MS_MIN, HEARTBEAT_MS);
    let beat = KeepAlive::new().interval(Duration::from_millis(interval_ms)).text("still here");
    Sse::new(lines.map(Ok::<_, Infallible>)).keep_alive(beat).into_response()
}

fn named(name: &str, event: &impl Serialize) -> Line {
    Line::default().event(name).data(serde_json::to_string(event).expect("an event is plain JSON"))
}

fn line(notification: &Notification) -> Line {
    let line = named(notification.event.name(), &notification.event);
    match &notification.id {
        Some(id) => line.id(id),
        None => line,
    }
}
