//! Lets pages of listed origins call a plane (CORS, in the WHATWG Fetch standard).
//!
//! Credentials are never allowed. A page sends its grant in `authorization`, and a browser shows
//! it no reply to a request with the session cookie.

use axum::http::{HeaderName, HeaderValue, Method, header};
use quorate_protocol::api::{HEARTBEAT_HEADER, LEADER_HEADER, POSITION_HEADER, REQUEST_HEADER};
use std::time::Duration;
use tower_http::cors::{AllowOrigin, CorsLayer};

/// How long a browser may reuse the reply to a preflight. Chromium shortens it to two hours.
const PREFLIGHT_AGE: Duration = Duration::from_secs(24 * 3_600);

/// Returns the layer for `origins`, which must have passed [`quorate_deployment::config::check_origin`].
///
/// Put it outside all other layers, so that errors have its headers, too.
pub fn layer(origins: &[String]) -> CorsLayer {
    let origins = origins.iter().filter_map(|origin| HeaderValue::from_str(origin).ok());
    CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_methods([Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE])
        .allow_headers([
            header::AUTHORIZATION,
            header::CONTENT_TYPE,
            header::IF_MATCH,
            header::IF_NONE_MATCH,
            header::IF_RANGE,
            header::RANGE,
            HeaderName::from_static("last-event-id"),
            HeaderName::from_static(HEARTBEAT_HEADER),
            HeaderName::from_static(REQUEST_HEADER),
        ])
        .expose_headers([
            header::ACCEPT_RANGES,
            header::CONTENT_DISPOSITION,
            header::CONTENT_RANGE,
            header::DATE,
            header::ETAG,
            header::LOCATION,
            header::RETRY_AFTER,
            header::WWW_AUTHENTICATE,
            HeaderName::from_static(LEADER_HEADER),
            HeaderName::from_static(POSITION_HEADER),
            HeaderName::from_static(REQUEST_HEADER),
        ])
        .max_age(PREFLIGHT_AGE)
}
