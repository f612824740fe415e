//! Cookies in place of grants, over TLS.

use super::fixture::{Bench, GRANT};
use crate::client::session::SESSION_COOKIE;

#[tokio::test]
async fn a_grant_is_traded_for_a_cookie_that_scripts_and_other_sites_cannot_use() {
    let bench = Bench::new().await;
    let none = bench.call_with("POST", "/v1/session", "", &[]).await;
    none.problem(401, "grant_missing");
    let made = bench.call("POST", "/v1/session", "").await;
    assert_eq!(made.status, 204, "{made:?}");
    assert_eq!(
        made.header("set-cookie"),
        format!(
            "{SESSION_COOKIE}=1.ab; Path=/v1/chats; Max-Age=7; HttpOnly; Secure; SameSite=Strict"
        )
    );
    let all: Vec<_> = made.headers.get_all("set-cookie").iter().collect();
    assert_eq!(all.len(), 2);
    assert!(all[1].to_str().unwrap().contains("; Path=/v1/events; "));
    assert_eq!(made.header("cache-control"), "no-store");
    // A cookie alone cannot create a new session.
    let cookie = format!("{SESSION_COOKIE}=1.ab");
    let headers = [("cookie", cookie.as_str())];
    let again = bench.call_with("POST", "/v1/session", "", &headers).await;
    again.problem(401, "grant_missing");
}

#[tokio::test]
async fn a_cookie_reads_messages_and_does_nothing_else() {
    let bench = Bench::new().await;
    let chat = bench.chat(1).await;
    let cookie = format!("a=b; {SESSION_COOKIE}=1.ab");
    let with = [("cookie", cookie.as_str())];
    let base = format!("/v1/chats/{chat}");
    for path in [format!("{base}/messages"), format!("{base}/messages/1")] {
        let read = bench.call_with("GET", &path, "", &with).await;
        assert_eq!(read.status, 200, "{read:?}");
        assert_eq!(read.header("cache-control"), "no-store");
        assert_eq!(read.header("cross-origin-resource-policy"), "same-origin");
        let caller = bench.home.callers.lock().unwrap().pop().unwrap();
        assert_eq!(caller.grant.as_str(), "phone", "the grant behind it decides");
        let by_grant = bench.call("GET", &path, "").await;
        assert_eq!(by_grant.header("cache-control"), "no-store");
        assert_eq!(by_grant.header("cross-origin-resource-policy"), "");
        // Only the page's own origin is accepted.
        for (site, status) in [
            ("same-origin", 200),
            ("none", 200),
            ("same-site", 403),
            ("cross-site", 403),
            ("", 403),
        ] {
            let headers = [with[0], ("sec-fetch-site", site)];
            let read = bench.call_with("GET", &path, "", &headers).await;
            assert_eq!(read.status.as_u16(), status, "{site}");
            if status == 403 {
                read.problem(403, "session_elsewhere");
            }
            // A cross-site page cannot set this header, so the origin does not matter.
            let headers = [GRANT, ("sec-fetch-site", site)];
            let read = bench.call_with("GET", &path, "", &headers).await;
            assert_eq!(read.status, 200);
        }
    }
    let calls = [
        ("GET", "/v1/chats".to_owned()),
        ("POST", "/v1/chats".to_owned()),
        ("GET", base.clone()),
        ("POST", format!("{base}/messages")),
        ("PUT", format!("{base}/messages/1")),
        ("GET", format!("{base}/members")),
        ("GET", format!("{base}/head")),
        ("POST", format!("{base}/statements")),
        ("GET", format!("/v1/accounts/{chat}/statements")),
    ];
    let before = bench.home.callers.lock().unwrap().len();
    for (method, path) in &calls {
        let refused = bench.call_with(method, path, "", &with).await;
        refused.problem(401, "grant_missing");
    }
    assert_eq!(bench.home.callers.lock().unwrap().len(), before);
}

#[tokio::test]
async fn a_cookie_that_leads_nowhere_is_refused() {
    let bench = Bench::new().await;
    let chat = bench.chat(0).await;
    let path = format!("/v1/chats/{chat}/messages");
    let twice = format!("{SESSION_COOKIE}=1.ab; {SESSION_COOKIE}=1.ab");
    let long = format!("{SESSION_COOKIE}={}", "a".repeat(129));
    for (cookie, code) in [
        (format!("{SESSION_COOKIE}=1.cd"), "session_unknown"),
        (format!("{SESSION_COOKIE}="), "session_unknown"),
        (twice, "session_malformed"),
        (long, "session_malformed"),
        ("another=1.ab".to_owned(), "grant_missing"),
    ] {
        let headers = [("cookie", cookie.as_str())];
        let refused = bench.call_with("GET", &path, "", &headers).await;
        refused.problem(401, code);
    }
    // A grant in the header takes precedence over the cookie.
    let cookie = format!("{SESSION_COOKIE}=1.cd");
    let headers = [GRANT, ("cookie", cookie.as_str())];
    let read = bench.call_with("GET", &path, "", &headers).await;
    assert_eq!(read.status, 200);
}

#[tokio::test]
async fn events_are_a_stream_for_headers_and_cookies_alike() {
    let bench = Bench::new().await;
    let cookie = format!("{SESSION_COOKIE}=1.ab");
    for credential in [GRANT, ("cookie", cookie.as_str())] {
        let headers = [credential, ("last-event-id", "x:1")];
        let answer = bench.call_with("GET", "/v1/events", "", &headers).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        assert_eq!(answer.header("content-type"), "text/event-stream");
        let text = String::from_utf8(answer.body.clone()).unwrap();
        let first = "event: unavailable\ndata: {\"event\":\"unavailable\",\"chat\":\"phone\",\"unavailable\":true}\nid: x:1\n\n";
        assert!(text.starts_with(first), "{text}");
        // The second one has no id: the one before still counts.
        assert_eq!(text.matches("id: ").count(), 1, "{text}");
    }
    let none = bench.call_with("GET", "/v1/events", "", &[]).await;
    none.problem(401, "grant_missing");
    let renewed = bench.call("POST", "/v1/events/1.ab/grant", "").await;
    assert_eq!(renewed.json()["ends_ms"], 9);
    let unknown = bench.call("POST", "/v1/events/1.cd/grant", "").await;
    unknown.problem(404, "not_found");
    let with = [("cookie", cookie.as_str())];
    let by_cookie = bench.call_with("POST", "/v1/events/1.ab/grant", "", &with);
    by_cookie.await.problem(401, "grant_missing");
}

#[tokio::test]
async fn sync_takes_a_cursor_of_the_right_length_or_none() {
    let bench = Bench::new().await;
    // The fake home says `more` if the cursor describes any row.
    for (query, more) in [(String::new(), false), (format!("?cursor={}", "A".repeat(1366)), true)] {
        let answer = bench.call("GET", &format!("/v1/sync{query}"), "").await;
        let expected = format!("event: synced\ndata: {{\"event\":\"synced\",\"more\":{more}}}\n\n");
        assert_eq!(String::from_utf8_lossy(&answer.body), expected);
    }
    bench.call("GET", "/v1/sync?cursor=AAAA", "").await.problem(400, "query_invalid");
    let cookie = format!("{SESSION_COOKIE}=1.ab");
    let with = [("cookie", cookie.as_str())];
    bench.call_with("GET", "/v1/sync", "", &with).await.problem(401, "grant_missing");
}
