//! The few pages that people see. They have no script, and load only their style sheet.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use quorate_signin::api::{ProviderInfo, ServiceInfo};

/// It has no `form-action`, because browsers apply that to the redirect to the provider, too.
const POLICY: &str =
    "default-src 'none'; style-src 'self'; img-src data:; base-uri 'none'; frame-ancestors 'none'";

/// Adds the headers of every reply.
pub(crate) async fn protect(mut reply: Response) -> Response {
    let all: [(HeaderName, _); 4] = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    reply.headers_mut().extend(all.map(|(name, value)| (name, HeaderValue::from_static(value))));
    reply
}

pub(crate) async fn style() -> Response {
    ([(header::CONTENT_TYPE, "text/css")], include_str!("style.css")).into_response()
}

fn escape(text: &str) -> String {
    let escaped = text.chars().map(|c| match c {
        '&' | '<' | '>' | '"' | '\'' => format!("&#{};", u32::from(c)),
        other => other.into(),
    });
    escaped.collect()
}

fn page(status: StatusCode, title: &str, body: &str) -> Response {
    let html = format!(
        r#"<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title><link rel="icon" href="data:,"><link rel="stylesheet" href="/style.css">
<main><h1>{title}</h1>{body}</main></html>"#
    );
    (status, Html(html)).into_response()
}

/// Shows a form, with status 400 if its last input had a `problem`.
fn form(title: &str, problem: Option<&str>, body: &str) -> Response {
    let alert =
        problem.map(|text| format!(r#"<p class="warning" role="alert">{}</p>"#, escape(text)));
    let status = if alert.is_some() { StatusCode::BAD_REQUEST } else { StatusCode::OK };
    page(status, title, &(alert.unwrap_or_default() + body))
}

pub(crate) fn failed(status: StatusCode, why: &str) -> Response {
    let body =
        format!("<p>{}</p><p>Go back to your app or terminal, and start again.</p>", escape(why));
    page(status, "You are not logged in", &body)
}

pub(crate) fn trial(state: &str, name: &str, problem: Option<&str>) -> Response {
    let (state, name) = (escape(state), escape(name));
    let body = format!(
        r#"<p class="warning">This login is only for trials. It has no password: anybody here can enter any name.</p>
<form method="post" action="/trial"><input type="hidden" name="state" value="{state}">
<label>Name <input name="name" value="{name}" required maxlength="64" autofocus autocomplete="off" autocapitalize="none"></label>
<button>Log in</button></form>"#
    );
    form("Trial login", problem, &body)
}

pub(crate) fn choose_provider(providers: &[ProviderInfo]) -> Response {
    let button = |p: &ProviderInfo| {
        let (name, title) = (escape(&p.name), escape(&p.title));
        format!(r#"<button name="provider" value="{name}">Continue with {title}</button>"#)
    };
    let buttons = String::from_iter(providers.iter().map(button));
    let body = format!(
        r#"<p>Log in first. Then enter the code that your device shows.</p>
<form action="/code">{buttons}</form>"#
    );
    form("Log in on another device", None, &body)
}

pub(crate) fn confirm(service: &ServiceInfo, ticket: &str, problem: Option<&str>) -> Response {
    let (authority, url) = (escape(&service.authority.to_string()), escape(&service.url));
    let ticket = escape(ticket);
    let body = format!(
        r#"<p>The device whose code you enter gets your login at <strong>{authority}</strong>.</p>
<p class="warning">Go on only if that device is in front of you, you started this yourself, and it shows <strong>{url}</strong>.
If it shows another address, or you got the code in a message or a call, somebody is trying to use your login: close this page.</p>
<form method="post" action="/confirm"><input type="hidden" name="ticket" value="{ticket}">
<label>Code <input name="code" required maxlength="20" autofocus autocomplete="off" autocapitalize="characters" spellcheck="false"></label>
<button>Yes, this is my device</button></form>"#
    );
    form("Is this your device?", problem, &body)
}

pub(crate) fn confirmed() -> Response {
    page(StatusCode::OK, "You are logged in", "<p>Close this page, and go on at your device.</p>")
}
