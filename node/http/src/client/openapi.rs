//! The parts of the client plane's OpenAPI document that no operation describes.

use super::session::SESSION_COOKIE;
use crate::problem::responses::ReadProblems;
use quorate_protocol::api;
use serde_json::{Value, json};
use utoipa::OpenApi;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quorate client plane",
        version = "1",
        description = "Chats, messages and large objects. The home stores them encrypted, and the keys are split among custodians. \
Every reply has the header `quorate-request`. Replies that reflect a log position also have `quorate-position` (`shard:index`). \
A home with one shard adds `quorate-leader`: `false` means that another node answers faster. \
Errors are problem documents (RFC 9457): branch on `code`, follow `next_step`, and read `outcome` to learn whether the request had an effect. \
Except for the status and this document, every request needs a grant signed by the caller's device (`docs/grants.md`)."
    ),
    paths(
        super::objects::put_chunk,
        super::objects::content,
        super::session::open_session,
        super::events::events,
        super::events::sync,
        serve,
    ),
    components(schemas(api::Problem, api::QuorumProblem)),
    tags(
        (name = "chats", description = "Chats and their profiles"),
        (name = "deletions", description = "Delete messages, objects and chats, and prove it"),
        (name = "events", description = "The inbox, read marks, and live notifications about chats"),
        (name = "members", description = "Signed statements about chats and accounts"),
        (name = "messages", description = "Append, read and edit messages"),
        (name = "moderation", description = "Block accounts, and ban them from chats"),
        (name = "objects", description = "Photos, videos, documents: uploaded in chunks, read by range"),
        (name = "session", description = "Cookies that let browsers read messages and objects"),
        (name = "status", description = "The state of the deployment")
    )
)]
struct ClientDocument;

/// Get this document.
#[utoipa::path(get, path = "/v1/openapi.json", tag = "status", operation_id = "openapi",
    responses((status = 200, body = api::schema::JsonObject, description = "OpenAPI 3.1"), ReadProblems))]
#[expect(dead_code, reason = "only describes the route; the router serves the finished document")]
fn serve() {}

/// The client plane's document without the operations.
pub(super) fn client_plane() -> utoipa::openapi::OpenApi {
    ClientDocument::openapi()
}

/// Adds the security schemes, and rewrites what generators of clients do not understand.
pub(super) fn publish(document: &utoipa::openapi::OpenApi) -> Value {
    let mut document = serde_json::to_value(document).expect("the document is plain JSON");
    document["components"]["securitySchemes"] = json!({
        "grant": {
            "type": "http",
            "scheme": "bearer",
            "bearerFormat": "GRANT~SECRET",
            "description": "A grant signed by the caller's device, a tilde, and its secret (`docs/grants.md`)",
        },
        "session": {
            "type": "apiKey",
            "in": "cookie",
            "name": SESSION_COOKIE,
            "description": "From `POST /v1/session`. It works only in pages of the home's own origin",
        },
    });
    children(&mut document["paths"]).flat_map(children).for_each(finish_operation);
    simplify(&mut document);
    document
}

/// Returns the values of an object, or the items of an array.
fn children(value: &mut Value) -> Box<dyn Iterator<Item = &mut Value> + '_> {
    match value {
        Value::Object(fields) => Box::new(fields.values_mut()),
        Value::Array(items) => Box::new(items.iter_mut()),
        _ => Box::new(std::iter::empty()),
    }
}

/// Turns the parameter `authorization` into a security requirement. A cookie makes it optional.
fn finish_operation(operation: &mut Value) {
    let mut security = json!([]);
    if let Some(parameters) = operation.get_mut("parameters").and_then(Value::as_array_mut) {
        if let Some(header) = parameters.extract_if(.., |p| p["name"] == "authorization").next() {
            security = match header["required"] == true {
                true => json!([{ "grant": [] }]),
                false => json!([{ "grant": [] }, { "session": [] }]),
            };
        }
        // A parameter can be absent, but not null.
        for kind in parameters.iter_mut().filter_map(|p| p.pointer_mut("/schema/type")) {
            if let Some(first) = kind.get(0) {
                *kind = first.clone();
            }
        }
    }
    operation["security"] = security;
}

fn simplify(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        // All tuples have items of one type.
        if let Some(Value::Array(items)) = fields.remove("prefixItems") {
            fields.insert("items".into(), items[0].clone());
            fields.extend(["minItems", "maxItems"].map(|bound| (bound.into(), items.len().into())));
        }
        // No integer is signed, but utoipa gives each the format of a signed one.
        if let Some(format) = fields.get_mut("format") {
            if format == "int64" {
                *format = json!("uint64");
            } else if format == "int32" {
                *format = json!("uint32");
                fields.entry("maximum").or_insert(json!(u32::MAX));
            }
        }
        if let Some(bytes) = fields.get_mut("application/octet-stream") {
            bytes["schema"] = json!({ "type": "string", "format": "binary" });
        }
    }
    children(value).for_each(simplify);
}
